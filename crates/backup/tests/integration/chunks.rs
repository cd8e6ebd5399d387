//! The chunk format: round trips, detection of damage, and compatibility with the first release.

use backup::Moment;
use backup::chunk::{Builder, Chunk, ChunkError, Chunks, Rules, Timed};
use bytes::Bytes;
use proptest::prelude::*;
use types::{ClusterId, CompatVersion, Entry, EntryKind, LogPosition, MemberId};

const RULES: Rules = Rules { compat: CompatVersion::V3_6, persist_checkpoints: true, minimum_ttl_seconds: 2 };

fn build(before: LogPosition, entries: &[Timed], revision: Option<i64>) -> Bytes {
    let mut builder = Builder::new(RULES, ClusterId(0xcafe), MemberId(7), 3, before);
    entries.iter().for_each(|timed| builder.push(timed.time, &timed.entry));
    builder.finish(revision, &[]).unwrap().1
}

fn read(object: Bytes) -> Result<Vec<Chunk>, ChunkError> {
    Chunks::new(object).collect()
}

fn entries_of(chunks: &[Chunk]) -> Vec<Timed> {
    chunks.iter().flat_map(|chunk| chunk.entries(&[]).unwrap()).collect()
}

/// Generates entries from index `first` on, with non-decreasing terms and times.
fn entries(first: u64) -> impl Strategy<Value = Vec<Timed>> {
    let kinds = prop_oneof![
        8 => Just(EntryKind::Normal),
        1 => Just(EntryKind::ConfChange),
        1 => Just(EntryKind::ConfChangeV2)
    ];
    let data = prop::collection::vec(any::<u8>(), 0..200);
    let one = (0..2_u64, 0..2_u64, kinds, data);
    prop::collection::vec(one, 1..40).prop_map(move |parts| {
        let (mut term, mut time) = (5, 1_797_751_503_123);
        let numbered = parts.into_iter().zip(first..);
        numbered
            .map(|((terms, times, kind, data), index)| {
                term += terms;
                time += times * 250;
                Timed { time: Moment(time), entry: Entry { index, term, kind, data: data.into() } }
            })
            .collect()
    })
}

proptest! {
    #[test]
    fn entries_round_trip_through_concatenated_chunks(all in entries(11), cut in any::<prop::sample::Index>()) {
        let cut = cut.index(all.len());
        let (front, back) = all.split_at(cut);
        let mut object = Vec::new();
        let mut before = LogPosition { index: 10, term: 5 };
        for part in [front, back].into_iter().filter(|part| !part.is_empty()) {
            object.extend_from_slice(&build(before, part, None));
            let last = &part.last().unwrap().entry;
            before = LogPosition { index: last.index, term: last.term };
        }
        let chunks = read(object.into()).unwrap();
        prop_assert_eq!(entries_of(&chunks), all);
        prop_assert!(chunks.windows(2).all(|pair| pair[0].header.last == pair[1].header.before));
    }

    /// Any changed byte and any truncation is detected.
    #[test]
    fn damage_is_noticed(all in entries(1), position in any::<prop::sample::Index>(), change in 1..=255_u8) {
        let whole = build(LogPosition::default(), &all, Some(9));
        let position = position.index(whole.len());
        let mut damaged = whole.to_vec();
        damaged[position] ^= change;
        prop_assert!(read(damaged.into()).is_err(), "byte {}", position);
        if position > 0 {
            prop_assert!(read(whole.slice(..position)).is_err(), "cut at {}", position);
        }
    }

    /// Arbitrary input does not cause a panic.
    #[test]
    fn junk_is_refused(junk in prop::collection::vec(any::<u8>(), 1..400)) {
        prop_assert!(read(junk.into()).is_err());
    }
}

#[test]
fn errors_describe_the_damage() {
    let entry = |index| Entry { index, term: 1, data: "x".into(), ..Entry::default() };
    let timed = |index| Timed { time: Moment(5), entry: entry(index) };
    let whole = build(LogPosition::default(), &[timed(1), timed(2)], None);
    let text = |object: Bytes| read(object).unwrap_err().to_string();
    let with = |position: usize, byte: u8| {
        let mut bytes = whole.to_vec();
        bytes[position] = byte;
        Bytes::from(bytes)
    };
    let second = [&whole[..], &b"other"[..]].concat();
    assert_eq!(text(second.into()), format!("there is no chunk of log entries at byte {}", whole.len()));
    assert_eq!(
        text(with(9, 4)),
        "format 4 is newer than format 3, which this version supports: use a newer retcd"
    );
    assert_eq!(text(with(70, 9)), "the header at byte 0 is damaged");
    let last = whole.len() - 1;
    assert_eq!(
        text(with(last, whole[last] ^ 1)),
        "entries 1 to 2 are damaged: their sha256 checksum does not match"
    );
    let (have, needed) = (whole.len() - 3, whole.len());
    assert_eq!(
        text(whole.slice(..have)),
        format!("the chunk at byte 0 is truncated: it has {have} of {needed} bytes")
    );
}

/// Reads an object written by version 0.1.0. Never regenerate this fixture: existing archives must stay readable.
#[test]
fn an_object_of_the_first_version_is_read() {
    let chunks = read(std::fs::read(GOLDEN).unwrap().into()).unwrap();
    let header = chunks[0].header;
    assert_eq!((header.rules, header.cluster, header.member), (RULES, ClusterId(0xcafe), MemberId(7)));
    assert_eq!((header.line, header.revision, header.fingerprint), (3, Some(594_549), GOLDEN_FINGERPRINT));
    assert_eq!((header.first_time, header.last_time), (Moment(1_797_751_503_123), Moment(1_797_751_503_373)));
    assert_eq!(entries_of(&chunks), golden_entries());
}

/// The fingerprint of the first three entries.
const GOLDEN_FINGERPRINT: u32 = 0x2a231b55;
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/log-format-2.log");

fn golden_entries() -> Vec<Timed> {
    let timed = |index, term, kind, data: &'static [u8], later: u64| {
        let entry = Entry { index, term, kind, data: Bytes::from_static(data) };
        Timed { time: Moment(1_797_751_503_123 + later), entry }
    };
    let long: &'static [u8] = Box::leak(vec![b'z'; 1000].into_boxed_slice());
    vec![
        timed(661_235, 5, EntryKind::Normal, b"", 0),
        timed(661_236, 5, EntryKind::Normal, long, 0),
        timed(661_237, 5, EntryKind::ConfChange, b"\x08\x01", 250),
        timed(661_238, 6, EntryKind::Normal, b"\0\xff", 250),
    ]
}

/// The compressor's output may change between versions, but an uncompressed chunk must always have the same bytes. The
/// golden file was created with `RETCD_GENERATE=1`.
#[test]
fn this_version_writes_what_the_first_one_wrote() {
    let entries = golden_entries();
    let (one, two) = entries.split_at(3);
    let first = build(LogPosition { index: 661_234, term: 5 }, one, Some(594_549));
    let second = build(LogPosition { index: 661_237, term: 5 }, two, Some(594_550));
    if std::env::var_os("RETCD_GENERATE").is_some() {
        std::fs::write(GOLDEN, [&first[..], &second[..]].concat()).unwrap();
    }
    assert!(std::fs::read(GOLDEN).unwrap().ends_with(&second));
}
