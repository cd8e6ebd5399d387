//! Tests with a data directory written by etcd 3.5.1. See `tests/fixtures/README.md`.

use env::OpenMode;
use env::sim::SimDisk;
use membership::ConfChange;
use prost::Message;
use types::CompatVersion;

use super::*;
use crate::repair::NoSources;

const SNAP: &str = "d/member/snap/0000000000000002-0000000000000015.snap";
const WAL: &str = "d/member/wal/0000000000000000-0000000000000000.wal";

/// Decodes a run-length encoded fixture. Each run is a count, that many literal bytes, another count, and a byte to
/// repeat.
fn decode_rle(mut encoded: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let number = |bytes: &[u8]| u32::from_le_bytes(bytes.try_into().unwrap()) as usize;
    while let Some((count, rest)) = encoded.split_at_checked(4) {
        let (literal, rest) = rest.split_at(number(count));
        bytes.extend_from_slice(literal);
        bytes.resize(bytes.len() + number(&rest[..4]), rest[4]);
        encoded = &rest[5..];
    }
    bytes
}

fn write_file(disk: &SimDisk, path: &str, bytes: &[u8]) {
    let path = Path::new(path);
    disk.create_dir_all(&disk.parent_of(path), 0o700).unwrap();
    disk.open(path, OpenMode::Truncate(0o600)).unwrap().write_at(bytes, 0).unwrap();
}

fn database() -> Vec<u8> {
    decode_rle(include_bytes!("../../tests/fixtures/etcd-3.5.1/db.rle"))
}

fn left_by_etcd() -> SimDisk {
    let disk = SimDisk::new();
    let log = include_bytes!("../../tests/fixtures/etcd-3.5.1/0000000000000000-0000000000000000.wal.rle");
    write_file(&disk, "d/member/snap/db", &database());
    write_file(
        &disk,
        SNAP,
        include_bytes!("../../tests/fixtures/etcd-3.5.1/0000000000000002-0000000000000015.snap"),
    );
    write_file(&disk, WAL, &decode_rle(log));
    disk
}

fn open(disk: &SimDisk, compat: CompatVersion, change: impl FnOnce(&mut Options)) -> Result<Parts, Error> {
    let mut options = Options { compat, wal_segment_bytes: wal::SEGMENT_BYTES, ..Options::example() };
    change(&mut options);
    open_with(disk, &options)
}

pub(super) fn open_with(disk: &SimDisk, options: &Options) -> Result<Parts, Error> {
    let clock: Arc<dyn Clock> = Arc::new(env::real::RealClock::default());
    let settings =
        Settings { options, integrity: Integrity::default(), sources: &NoSources, memory: None, cores: 1 };
    super::open(Arc::new(disk.clone()), &clock, settings, None, Arc::new(|| {}))
}

fn members(parts: &Parts) -> Vec<String> {
    let cluster = parts.shared.cluster();
    let text = |member: &membership::Member| {
        let vote = if member.is_learner { "learner" } else { "voter" };
        let membership::Attributes { name, client_urls } = &member.attributes;
        format!("{name} {vote} {} {}", member.peer_urls.join(","), client_urls.join(","))
    };
    cluster.members().map(text).collect()
}

const MEMBERS: [&str; 3] = [
    "n3 voter http://127.0.0.1:41023 http://127.0.0.1:41013",
    "n1 voter http://127.0.0.1:41021 http://127.0.0.1:41011",
    "n2 voter http://localhost:41022 http://127.0.0.1:41012",
];

#[test]
fn a_member_of_etcd_3_5_keeps_its_cluster() {
    for compat in [CompatVersion::V3_5, CompatVersion::V3_7] {
        let disk = left_by_etcd();
        for start in ["first", "second"] {
            let parts = open(&disk, compat, |_| {}).unwrap();
            assert_eq!(members(&parts), MEMBERS, "{start} start");
            let removed: Vec<_> = parts.shared.cluster().removed().map(|id| id.to_string()).collect();
            assert_eq!(removed, ["97413e2530628fc8"]);
            assert_eq!(parts.backend.pending() > 0, start == "first", "it is corrected once");
            parts.backend.commit().unwrap();
        }
    }
}

#[test]
fn starting_over_removes_the_members_that_there_are() {
    let disk = left_by_etcd();
    let parts = open(&disk, CompatVersion::V3_5, |options| options.force_new_cluster = true).unwrap();
    let applied = parts.applied;
    drop(parts);
    let (_, log) = Wal::open(
        Arc::new(disk),
        Path::new("d/member/wal"),
        types::LogPosition { index: 21, term: 2 },
        wal::Options::default(),
    )
    .unwrap();
    let added = log.entries.iter().filter(|entry| entry.index > applied);
    let changes: Vec<_> = added
        .map(|entry| {
            ConfChange::decode(&proto::raftpb::ConfChange::decode(&entry.data[..]).unwrap()).unwrap()
        })
        .collect();
    let ids = [0x3fde_5f65_2b0d_95f0, 0xb5dc_754b_e7ae_047a];
    assert_eq!(changes, ids.map(|id| ConfChange::Remove(MemberId(id))));
}

/// The new member receives a copy of the leader's database.
#[test]
fn a_member_that_joins_etcd_3_5_gets_its_cluster() {
    let leader = open(&left_by_etcd(), CompatVersion::V3_5, |_| {}).unwrap();
    let position = leader.backend.consistent_position();
    let conf_state = apply::members::conf_state(&leader.shared.cluster());
    let data = leader.shared.cluster().to_v2_store().into();

    let disk = SimDisk::new();
    let mut joined = open(&disk, CompatVersion::V3_5, |options| {
        (options.name, options.initial_cluster) = ("n4".into(), "n4=http://127.0.0.1:41024".into());
    })
    .unwrap();
    write_file(&disk, "d/received", &database());
    joined.applier.install(Path::new("d/received"), &Snapshot { position, conf_state, data }).unwrap();
    assert_eq!(members(&joined), MEMBERS);
    joined.backend.commit().unwrap();
    let stored = apply::restore::cluster(&joined.backend.view(), ClusterId(0), 1, &[]).unwrap();
    assert_eq!(stored.voters().count(), 3, "for the next start");
}

#[test]
fn an_unreadable_member_list_prevents_the_start() {
    let refusal =
        |disk: &SimDisk| open(disk, CompatVersion::V3_5, |_| {}).err().expect("no start").to_string();
    let disk = left_by_etcd();
    disk.remove_file(Path::new(SNAP)).unwrap();
    let text = refusal(&disk);
    assert!(text.contains("the Raft snapshot at index 21 with the correct list is missing"), "{text}");

    let disk = left_by_etcd();
    let mut snapshot = wal::snap::load(&disk, Path::new(SNAP)).unwrap().unwrap();
    snapshot.data = r#"{"Root":{"Children":{"0":{"Children":{"members":{"Children":{"zz":{}}}}}}}}"#.into();
    disk.remove_file(Path::new(SNAP)).unwrap();
    wal::snap::save(&disk, Path::new("d/member/snap"), &snapshot).unwrap();
    let text = refusal(&disk);
    assert!(text.contains("the members in the raft snapshot of index 21 cannot be read"), "{text}");
}

#[test]
fn the_memory_map_covers_a_large_quota_within_bounds() {
    for (flag, gib) in [(-1, 10), (0, 10), (8 << 30, 10), (30 << 30, 33), (i64::MAX, 64)] {
        assert_eq!(super::initial_map_bytes(apply::Quota::from_flag(flag)), gib << 30, "{flag}");
    }
}

/// Returns the disk of a member that has stored the snapshot of the fixture, and has received its database, which is ahead.
fn after_receipt() -> (SimDisk, Snapshot) {
    let snapshot = wal::snap::load(&left_by_etcd(), Path::new(SNAP)).unwrap().unwrap();
    let disk = SimDisk::new();
    let mut parts = open(&disk, CompatVersion::V3_5, |_| {}).unwrap();

    let Snapshot { position, conf_state, .. } = snapshot.clone();
    let snap_dir = Path::new("d/member/snap");
    wal::snap::save_db(&disk, snap_dir, position.index, &mut &database()[..]).unwrap();
    wal::snap::save(&disk, snap_dir, &snapshot).unwrap();
    parts.wal.save_snapshot(&wal::WalSnapshot { position, conf_state: Some(conf_state) }).unwrap();

    let hard_state = Some(HardState { term: position.term, vote: 0, commit: position.index });
    parts.wal.append(&wal::Batch { entries: &[], hard_state }).unwrap();
    parts.wal.sync().unwrap();
    (disk, snapshot)
}

#[test]
fn a_member_starts_before_it_has_the_entries_of_a_received_database() {
    let (disk, snapshot) = after_receipt();
    let log = wal::read(&left_by_etcd(), Path::new("d/member/wal"), snapshot.position).unwrap().entries;

    // The first start finishes the installation.
    for start in ["first", "second"] {
        let mut parts = open(&disk, CompatVersion::V3_5, |_| {}).unwrap();
        let index = parts.backend.consistent_position().index;
        assert!(index > snapshot.position.index);
        assert_eq!(parts.applied, snapshot.position.index, "{start} start");
        assert_eq!(
            apply::members::conf_state(&parts.shared.cluster()).sorted(),
            snapshot.conf_state.clone().sorted()
        );

        for entry in log.iter().filter(|entry| entry.index <= index) {
            parts.applier.apply(entry, std::time::Duration::ZERO).unwrap();
        }
        assert_eq!(members(&parts), MEMBERS, "{start} start");
    }
}

#[test]
fn a_wal_that_ends_before_the_database_is_refused_without_the_record_of_its_receipt() {
    let (disk, _) = after_receipt();
    open(&disk, CompatVersion::V3_5, |_| {}).unwrap();

    let forced = open(&disk, CompatVersion::V3_5, |options| options.force_new_cluster = true);
    assert!(matches!(forced, Err(Error::LogBehind { .. })));

    disk.remove_file(Path::new("d/member/snap/ahead-of-wal")).unwrap();
    assert!(matches!(open(&disk, CompatVersion::V3_5, |_| {}), Err(Error::LogBehind { .. })));
}
