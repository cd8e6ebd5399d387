//! The Raft log, as far as it can be put together from the segments of a damaged WAL.
//!
//! Only the positions of the entries are kept in memory. As in an ordinary replay, an entry replaces all earlier entries
//! with the same or a higher index.

mod broken;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use types::{ConfState, Entry, LogPosition};
use wal::{SegmentName, WalSnapshot};

use crate::Error;
use crate::frames::{self, Found};
use crate::reader::Reader;
use crate::report::{Code, Finding, Report};
pub use broken::BROKEN_SUFFIX;

/// The most that is read of one segment. Segments are cut at 64 MB.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// Greater indexes are damage.
const MAX_INDEX: u64 = 1 << 56;

enum Stored {
    /// `crc` is the checksum of these bytes alone, which shows if a second read differs from the first.
    InSegment {
        segment: usize,
        offset: u64,
        len: u64,
        crc: u32,
    },
    Corrected(Box<Entry>),
}

/// The readable entries, and what the other records say about them.
#[derive(Default)]
pub struct Log {
    segments: Vec<Reader>,
    /// The term and the place of each entry.
    entries: BTreeMap<u64, (u64, Stored)>,
    /// The highest index that is known to be committed.
    pub commit: u64,
    /// The configuration in the newest snapshot record.
    pub conf_state: Option<ConfState>,
    /// Why entries after the last readable one may have existed.
    pub doubtful_end: Option<&'static str>,
    /// Uncommitted entries before a damaged region, which a new leader may have replaced in that region.
    pub maybe_replaced: Vec<RangeInclusive<u64>>,
    /// Whether the member may have started from a restored database instead of an empty one.
    may_be_restored: bool,
    /// Whether a region was skipped since the last entry.
    is_after_damage: bool,
    /// The index of the last entry before the first damaged region, if there is such a region.
    last_before_damage: Option<u64>,
}

/// What follows the last record of a segment.
#[derive(PartialEq, Eq)]
enum SegmentEnd {
    /// Preallocated space, as in the segment that a member is writing.
    Preallocated,
    /// Nothing. A member truncates a segment to its records only when it starts the next one.
    Truncated,
}

/// The damage that was found in the segments, in words for the report.
#[derive(Default)]
struct Damage {
    unreadable: Vec<String>,
    corrected: Vec<String>,
    has_uncertain_correction: bool,
}

impl Damage {
    fn report(self, report: &mut Report) {
        if !self.corrected.is_empty() {
            let what = "a flipped bit was corrected with the record's checksum";
            let places = first_few(&self.corrected);
            report.add(if self.has_uncertain_correction {
                Finding::doubt(
                    Code::WalDamaged,
                    format!("{what}, which can be wrong for a long record: {places}"),
                )
            } else {
                Finding::note(Code::WalDamaged, format!("{what}: {places}"))
            });
        }
        if !self.unreadable.is_empty() {
            report.add(Finding::note(Code::WalDamaged, first_few(&self.unreadable)));
        }
    }
}

impl Log {
    /// Reads the segments, which must be in ascending order.
    pub fn read(segments: Vec<(SegmentName, Reader)>, report: &mut Report) -> Self {
        Self::read_files(segments, "", report)
    }

    fn read_files(segments: Vec<(SegmentName, Reader)>, suffix: &str, report: &mut Report) -> Self {
        let mut log = Self::default();
        let mut damage = Damage::default();
        let mut previous: Option<SegmentName> = None;
        let mut last_end = None;

        for (name, reader) in segments {
            let file = name.file_name() + suffix;
            if previous.is_some_and(|previous| previous.sequence.wrapping_add(1) != name.sequence) {
                damage.unreadable.push(format!("the segment before {file} is missing"));
                log.skip_damage();
            }
            last_end = Some(log.read_segment(&file, reader, &mut damage));
            previous = Some(name);
        }

        if log.is_after_damage {
            log.doubtful_end = Some("the WAL ends in damage or in a torn write");
        } else if last_end == Some(SegmentEnd::Truncated) {
            log.doubtful_end = Some("the last WAL segment is truncated, or the next one is missing");
        }
        damage.report(report);
        log
    }

    /// Adds the records of one segment.
    fn read_segment(&mut self, file: &str, reader: Reader, damage: &mut Damage) -> SegmentEnd {
        let mut bytes = reader.read(0, MAX_SEGMENT_BYTES);
        let end = frames::scan(&mut bytes, |found| match found {
            Found::Entry { entry, is_corrected: true, .. } => {
                self.add(position(&entry), Stored::Corrected(Box::new(entry)));
            }
            Found::Entry { entry, data, crc, .. } => {
                let segment = self.segments.len();
                let stored =
                    Stored::InSegment { segment, offset: data.start as u64, len: data.len() as u64, crc };
                self.add(position(&entry), stored);
            }
            Found::State(state) => self.commit = self.commit.max(state.commit.min(MAX_INDEX)),
            Found::Snapshot(snapshot) => self.add_snapshot(snapshot),
            Found::Corrected { offset, is_certain } => {
                damage.corrected.push(format!("{file} at byte {offset}"));
                damage.has_uncertain_correction |= !is_certain;
            }
            Found::Damage(bytes) => {
                damage
                    .unreadable
                    .push(format!("{file} is unreadable from byte {} to {}", bytes.start, bytes.end));
                self.skip_damage();
            }
        });

        if end == 0 || reader.len > MAX_SEGMENT_BYTES {
            let problem = if end == 0 { "empty" } else { "too long to be read" };
            damage.unreadable.push(format!("{file} is {problem}"));
            self.skip_damage();
        }
        // Unreadable blocks look like the zeros after the last record.
        if reader.has_failed() {
            damage.unreadable.push(format!("the disk failed to read parts of {file}"));
            self.skip_damage();
        }

        self.segments.push(reader);
        if end < bytes.len() { SegmentEnd::Preallocated } else { SegmentEnd::Truncated }
    }

    /// Notes that unreadable records follow those that were read so far.
    fn skip_damage(&mut self) {
        self.is_after_damage = true;
        self.last_before_damage = self.last_before_damage.or(Some(self.last().index));
        // The snapshot record of a restore precedes the first election, and may have been in this region.
        self.may_be_restored |= self.last().term <= 1;
    }

    /// Adds an entry, which replaces those at its index and after it.
    fn add(&mut self, new: LogPosition, stored: Stored) {
        if !(1..MAX_INDEX).contains(&new.index) {
            return self.skip_damage();
        }

        // After damage, the scan can resume inside a value that holds a copy of a WAL. A true entry never replaces a
        // committed one.
        let replaces_committed_entry = new.index <= self.commit && new.index <= self.last().index;
        if self.is_after_damage && replaces_committed_entry {
            return;
        }

        while self.last().index >= new.index {
            self.entries.pop_last();
        }
        if self.is_after_damage {
            self.resume_after_damage(new.term);
        }
        self.entries.insert(new.index, (new.term, stored));
    }

    /// Ends a damaged region, which an entry of `term` follows.
    fn resume_after_damage(&mut self, term: u64) {
        self.is_after_damage = false;

        // A leader that was elected within the region may have overwritten the uncommitted entries before it.
        let last = self.last();
        let has_new_leader = last.term != term;
        let has_uncommitted_entries = last.index > self.commit;
        if has_new_leader && has_uncommitted_entries {
            self.maybe_replaced.push(self.commit + 1..=last.index);
        }
    }

    fn add_snapshot(&mut self, snapshot: WalSnapshot) {
        let LogPosition { index, term } = snapshot.position;
        // Only a restore writes a snapshot of term 1, because the first elected leader has term 2.
        self.may_be_restored |= index > 0 && term == 1;
        // A snapshot from the leader replaces the uncommitted entries, unless they lead up to it.
        if self.last().index < index || self.term_of(index).is_some_and(|own| own != term) {
            self.entries.split_off(&(self.commit + 1));
        }
        self.commit = self.commit.max(index.min(MAX_INDEX));
        self.conf_state = snapshot.conf_state.or(self.conf_state.take());
    }

    /// Takes note of a `.snap` file, which shows that the entries up to its index were committed.
    pub fn add_snapshot_file(&mut self, position: LogPosition) {
        self.commit = self.commit.max(position.index.min(MAX_INDEX));
        self.may_be_restored |= position.term == 1;
    }

    pub fn has_segments(&self) -> bool {
        !self.segments.is_empty()
    }

    pub fn indexes(&self) -> impl Iterator<Item = u64> {
        self.entries.keys().copied()
    }

    pub fn last(&self) -> LogPosition {
        let last = self.entries.last_key_value();
        last.map_or_else(LogPosition::default, |(index, (term, _))| LogPosition {
            index: *index,
            term: *term,
        })
    }

    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.entries.get(&index).map(|(term, _)| *term)
    }

    /// Returns whether the log starts at the first entry of a cluster that began with an empty database.
    pub fn starts_empty(&self) -> bool {
        !self.may_be_restored && self.entries.contains_key(&1)
    }

    /// Returns the entries after `applied` that are missing, although they are committed or precede a readable entry.
    pub fn missing_after(&self, applied: u64) -> Vec<RangeInclusive<u64>> {
        assert!(self.commit <= MAX_INDEX, "every source of the commit index must limit it");
        let mut next = applied.saturating_add(1);
        let mut missing = Vec::new();

        // The index after the commit index acts as one more entry, which reveals those that are missing at the end.
        for index in self.entries.range(next..).map(|(index, _)| *index).chain([self.commit + 1]) {
            if index > next {
                missing.push(next..=index - 1);
            }
            next = index + 1;
        }
        missing
    }

    /// Treats an entry as missing.
    pub fn forget(&mut self, index: u64) {
        self.entries.remove(&index);
        // At the end of the log, `missing_after` reports only committed entries. This one may have been acknowledged.
        self.commit = self.commit.max(index);
    }

    /// Reads an entry again. Fails if the segment no longer has the same bytes.
    pub fn entry(&self, index: u64) -> Result<Entry, Error> {
        match self.entries.get(&index).ok_or(Error::Unstable)? {
            (_, Stored::Corrected(entry)) => Ok(Entry::clone(entry)),
            (_, Stored::InSegment { segment, offset, len, crc }) => {
                let data = self.segments[*segment].read(*offset, *len);
                if crc32c::crc32c(&data) != *crc {
                    return Err(Error::Unstable);
                }
                wal::format::decode_entry(&data).map_err(|_| Error::Unstable)
            }
        }
    }
}

fn position(entry: &Entry) -> LogPosition {
    LogPosition { index: entry.index, term: entry.term }
}

fn first_few(texts: &[String]) -> String {
    const SHOWN: usize = 5;
    match texts.split_at_checked(SHOWN) {
        Some((shown, rest @ [_, ..])) => format!("{}; and {} more", shown.join("; "), rest.len()),
        _ => texts.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Result};
    use std::sync::Arc;

    use types::{EntryKind, HardState};
    use wal::format::Encoder;

    use super::*;
    use crate::report::Severity;

    /// A read-only file of which all bytes from `bad_from` on are unreadable.
    struct Failing {
        bytes: Vec<u8>,
        bad_from: usize,
    }

    macro_rules! unsupported {
        ($($name:ident($($parameter:ty),*) -> $result:ty;)*) => {$(
            fn $name(&self, $(_: $parameter),*) -> Result<$result> {
                Err(ErrorKind::Unsupported.into())
            }
        )*};
    }

    impl env::File for Failing {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
            let readable = &self.bytes[..self.bad_from.min(self.bytes.len())];
            let range = offset as usize..offset as usize + buffer.len();
            buffer.copy_from_slice(readable.get(range).ok_or(ErrorKind::Other)?);
            Ok(buffer.len())
        }

        fn len(&self) -> Result<u64> {
            Ok(self.bytes.len() as u64)
        }

        fn avoid_cache(&self) {}

        unsupported! {
            write_at(&[u8], u64) -> ();
            set_len(u64) -> ();
            allocate(u64) -> ();
            write_out() -> ();
            sync_data() -> ();
            sync_all() -> ();
            try_lock(env::LockKind) -> bool;
            map(usize) -> Arc<dyn env::Mapping>;
        }

        fn is_at(&self, _path: &std::path::Path) -> Result<bool> {
            Ok(true)
        }

        fn has_name(&self) -> bool {
            true
        }

        fn is_open_elsewhere(&self) -> Option<bool> {
            Some(false)
        }
    }

    /// Returns a preallocated segment with one committed entry for each item of `data`.
    fn segment(data: &[&[u8]]) -> Vec<u8> {
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        encoder.metadata(b"\x08\x01\x10\x02");
        for (data, index) in data.iter().zip(1..) {
            encoder.entry(&Entry { index, term: 2, kind: EntryKind::Normal, data: data.to_vec().into() });
            encoder.state(&HardState { term: 2, vote: 7, commit: index });
        }
        [encoder.bytes(), &[0; 8192]].concat()
    }

    fn read(bytes: Vec<u8>, bad_from: usize) -> (Log, Report) {
        let reader = Reader::new(Arc::new(Failing { bytes, bad_from })).unwrap();
        let mut report = Report::default();
        (Log::read(vec![(SegmentName { sequence: 0, first_index: 0 }, reader)], &mut report), report)
    }

    #[test]
    fn an_unreadable_block_is_not_taken_for_the_end() {
        assert_eq!(read(segment(&[b"one"]), usize::MAX).0.doubtful_end, None);
        let (log, _) = read(segment(&[b"one"]), 4096);
        assert!(log.last().index == 1 && log.doubtful_end.is_some());
    }

    #[test]
    fn a_correction_in_a_long_record_is_a_doubt() {
        for (len, severity) in [(1000, Severity::Note), (10_000, Severity::Doubt)] {
            let mut bytes = segment(&[&vec![1; len]]);
            bytes[500] ^= 8;
            let (log, report) = read(bytes, usize::MAX);
            assert_eq!((log.entry(1).unwrap().data, report.severity()), (vec![1; len].into(), severity));
        }
    }

    #[test]
    fn a_wal_inside_a_value_replaces_no_committed_entry() {
        for alignment in 0..8 {
            let inner = [&[9; 600][alignment..], &segment(&[b"inner", b"inner"])].concat();
            let mut bytes = segment(&[b"one", b"two", &inner, b"four"]);
            let header = segment(&[b"one", b"two"]).len() - 8192;
            bytes[header..][..64].fill(0);
            let (log, _) = read(bytes, usize::MAX);
            assert_eq!([1, 2].map(|index| log.entry(index).unwrap().data), ["one", "two"], "{alignment}");
        }
    }
}
