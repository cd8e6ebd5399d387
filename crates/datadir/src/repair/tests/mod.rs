//! Damages the database of a single member on a simulated disk, and starts the member again.

mod combined;
mod dead_history;
mod operators;
mod peers;
mod read_errors;

use std::time::Duration;

use apply::FollowUp;
use env::sim::{Fault, SimDisk, Survival};
use env::{Random, SeededRandom};
use membership::ConfChange;
use prost::Message;
use proto::etcdserverpb as pb;
use types::{Entry, EntryKind, HardState, LogPosition, MemberId};

use super::*;
use crate::bootstrap::{Parts, Settings};

const DB: &str = "d/member/snap/db";
const PAGE: u64 = 4096;
const MARKED_VALUE: [u8; 1500] = [b'#'; 1500];

/// The kinds of damage after which the database shows nothing.
const DESTRUCTIONS: [fn(&SimDisk); 3] = [
    |disk| disk.remove_file(db()).unwrap(),
    |disk| replace_db(disk, &[]),
    |disk| disk.overwrite(db(), 0, &[0; 2 * PAGE as usize]),
];

fn db() -> &'static Path {
    Path::new(DB)
}

fn start_with(disk: &SimDisk, integrity: Integrity) -> Result<Parts, bootstrap::Error> {
    start_from(disk, integrity, Options::example())
}

fn start_from(disk: &SimDisk, integrity: Integrity, options: Options) -> Result<Parts, bootstrap::Error> {
    start_beside(disk, integrity, options, &NoSources)
}

fn start_beside(
    disk: &SimDisk,
    integrity: Integrity,
    options: Options,
    sources: &dyn Sources,
) -> Result<Parts, bootstrap::Error> {
    let clock: Arc<dyn Clock> = Arc::new(env::real::RealClock::default());
    bootstrap::open(
        Arc::new(disk.clone()),
        &clock,
        Settings { options: &options, integrity, sources, memory: None, cores: 1 },
        None,
        Arc::new(|| {}),
    )
}

/// A member without Raft: each request is written to the WAL as committed, and applied.
struct Member {
    disk: SimDisk,
    parts: Parts,
}

impl Member {
    /// Starts a member and applies the entries in its WAL.
    fn start(disk: &SimDisk) -> Result<Self, bootstrap::Error> {
        Self::resume(disk, start_with(disk, Integrity::default())?)
    }

    fn resume(disk: &SimDisk, parts: Parts) -> Result<Self, bootstrap::Error> {
        let mut member = Self { disk: disk.clone(), parts };
        let dir = Path::new("d/member/wal");
        let snapshot = wal::newest_valid_snapshot(disk, dir, |_| true)?.unwrap().position;
        wal::read(disk, dir, snapshot)?.entries.iter().for_each(|entry| member.apply(entry));
        Ok(member)
    }

    fn apply(&mut self, entry: &Entry) {
        if let Some(FollowUp::Compact(mut job)) =
            self.parts.applier.apply(entry, Duration::ZERO).unwrap().follow_up
        {
            while !self.parts.store.compaction_step(&mut job).unwrap().finished {}
        }
    }

    /// Starts a new member, and writes a value that every state in its database contains.
    fn with_marked_value() -> Self {
        let mut member = Self::start(&SimDisk::new()).unwrap();
        member.put("marked", &MARKED_VALUE);
        (0..8).for_each(|_| member.put("filler", &[b'f'; 500]));
        let version = proto::membershippb::ClusterVersionSetRequest { ver: "3.7.0".into() };
        member.request(pb::InternalRaftRequest {
            cluster_version_set: Some(version.into()),
            ..Default::default()
        });
        member
    }

    fn stop(self) -> SimDisk {
        self.parts.backend.commit().unwrap();
        self.disk.crash(Survival::Everything)
    }

    /// Prepares a database for the next start, as if a page were damaged.
    fn prepare(&self) -> Result<u64, Refusal> {
        let Parts { backend, member_id, cluster_id, .. } = &self.parts;
        backend.commit().unwrap();
        let need = Need {
            cause: Cause::Pages,
            ids: wal::Metadata { member: *member_id, cluster: *cluster_id },
            applied: backend.consistent_position(),
            peer_urls: Vec::new(),
        };

        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let repair = Repair {
            disk: &disk,
            clock: &env::real::RealClock::default(),
            options: &Options::example(),
            integrity: Integrity::default(),
            sources: &NoSources,
        };
        repair.prepare_from(&need, &backend.committed_state())
    }

    fn put(&mut self, key: &'static str, value: &[u8]) {
        let put = pb::PutRequest { key: key.into(), value: value.to_vec().into(), ..Default::default() };
        self.request(pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    fn change(&mut self, change: &ConfChange) {
        self.append(EntryKind::ConfChange, change.encode(0).encode_to_vec());
    }

    fn request(&mut self, request: pb::InternalRaftRequest) {
        self.append(EntryKind::Normal, request.encode_to_vec());
    }

    fn append(&mut self, kind: EntryKind, data: Vec<u8>) {
        let index = self.parts.wal.last_index() + 1;
        self.append_entry(Entry { index, term: self.term(), kind, data: data.into() }, index);
    }

    fn term(&self) -> u64 {
        self.parts.applier.position().term.max(2)
    }

    /// Starts a member in a new term, as after a restart of the whole cluster.
    fn restart(disk: &SimDisk) -> Self {
        let mut member = Self::start(disk).unwrap();
        let index = member.parts.wal.last_index() + 1;
        member.append_entry(Entry { index, term: member.term() + 1, ..Entry::default() }, index);
        member
    }

    /// Writes `entry` and the commit index to the WAL, and applies the entry.
    fn append_entry(&mut self, entry: Entry, commit: u64) {
        let hard_state = Some(HardState { term: entry.term, vote: self.parts.member_id.0, commit });
        let entries = [entry];
        self.parts.wal.append(&wal::Batch { entries: &entries, hard_state }).unwrap();
        self.parts.wal.sync().unwrap();
        self.apply(&entries[0]);
    }

    /// Runs `commits` database commits of a few requests each, and takes a Raft snapshot after every fifth.
    fn work(&mut self, commits: u64) {
        for _ in 0..commits {
            for _ in 0..3 {
                let index = self.parts.wal.last_index();
                let revision = self.parts.store.current_revision();
                let mut request = pb::InternalRaftRequest::default();
                let key = format!("key {}", index % 23).into();
                match index % 50 {
                    2 => {
                        request.cluster_version_set =
                            Some(proto::membershippb::ClusterVersionSetRequest { ver: "3.7.0".into() }.into())
                    }
                    7 => request.lease_grant = Some(pb::LeaseGrantRequest { ttl: 100, id: index as i64 }),
                    20 => request.delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() }),
                    49 => {
                        request.compaction =
                            Some(pb::CompactionRequest { revision: revision - 30, physical: false }.into())
                    }
                    turn => {
                        let value =
                            vec![b'a' + (index % 26) as u8; if turn == 30 { 14_000 } else { 200 }].into();
                        request.put = Some(pb::PutRequest { key, value, ..Default::default() });
                    }
                }
                self.request(request);
            }
            self.parts.backend.commit().unwrap();
            if (self.parts.wal.last_index() / 3).is_multiple_of(5) {
                self.snapshot(self.parts.backend.stored_consistent_position());
            }
        }
    }

    fn snapshot(&mut self, position: LogPosition) {
        let conf_state = Some(apply::members::conf_state(&self.parts.shared.cluster()));
        self.parts.wal.save_snapshot(&wal::WalSnapshot { position, conf_state }).unwrap();
        self.parts.wal.release_to(position.index);
    }

    fn purge(&self, kept: usize) {
        assert!(
            !wal::purge(&self.disk, Path::new("d/member/wal"), ".wal", kept, None, &|| false)
                .unwrap()
                .is_empty()
        );
    }

    /// Returns the applied index, and a hash of all buckets.
    fn data(&self) -> (u64, u32) {
        (self.parts.backend.consistent_position().index, self.parts.backend.hash().unwrap())
    }
}

fn read(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

fn replace_db(disk: &SimDisk, bytes: &[u8]) {
    disk.open(db(), OpenMode::Truncate(0o600)).unwrap().write_at(bytes, 0).unwrap();
}

fn repairs(disk: &SimDisk) -> u64 {
    Ledger::load(disk, Path::new("d/member")).total()
}

fn peer(id: u64) -> membership::Member {
    membership::Member::new(MemberId(id), vec![format!("http://127.0.0.{id}:2380")])
}

/// Flips one bit in each copy of [`MARKED_VALUE`].
fn damage_marked_value(disk: &SimDisk, bit: u8) {
    let bytes = read(disk, db());
    let is_start = |at: &usize| bytes[at - 1] != b'#' && bytes[*at..].starts_with(&MARKED_VALUE[..1000]);
    let used_bytes = bolt::stored_states(disk, db()).unwrap()[0].size_bytes() as usize;
    let places: Vec<usize> = (1..used_bytes).filter(is_start).collect();
    assert!(!places.is_empty());
    places.iter().for_each(|at| disk.flip_bit(db(), *at as u64 + 1200, bit));
}

/// Asserts that the member does not start, and that the attempt changes no file.
#[track_caller]
fn assert_refused(disk: &SimDisk, sources: &dyn Sources) {
    let before = files(disk);
    assert!(start_beside(disk, Integrity::default(), Options::example(), sources).is_err(), "it has started");
    assert!(files(disk) == before, "a file was changed");
}

/// Returns the contents and paths of the database, the Raft snapshots and the WAL.
fn files(disk: &SimDisk) -> Vec<(Vec<u8>, PathBuf)> {
    let in_dir =
        |dir: &'static Path| disk.list(dir).unwrap().into_iter().map(move |entry| dir.join(entry.name));
    let paths = ["d/member/snap", "d/member/wal"].map(Path::new).into_iter().flat_map(in_dir);
    paths.map(|path| (read(disk, &path), path)).collect()
}

/// The files of a stopped member, its data, and its database as it was 12 commits before the end.
struct Used {
    disk: SimDisk,
    data: (u64, u32),
    older_db: Vec<u8>,
}

fn used(is_purged: bool) -> Used {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    member.work(70);
    let older_db = read(&member.disk, db());
    member.work(12);
    if is_purged {
        member.purge(4);
    }
    Used { data: member.data(), disk: member.disk.crash(Survival::Everything), older_db }
}

impl Used {
    fn copy(&self) -> SimDisk {
        self.disk.crash(Survival::Everything)
    }

    /// Returns a copy of the disk with random damage to the database.
    fn damaged(&self, seed: u64) -> SimDisk {
        let disk = self.copy();
        let mut random = SeededRandom::new(seed);
        let size = bolt::stored_states(&disk, db()).unwrap()[0].size_bytes();
        match seed % 10 {
            0 => disk.remove_file(db()).unwrap(),
            1 => disk.open(db(), OpenMode::ReadWrite).unwrap().set_len(random.below(size)).unwrap(),
            2 => replace_db(&disk, &self.older_db),
            3..=5 => (0..3)
                .for_each(|_| disk.overwrite(db(), random.below(size / PAGE) * PAGE, &[0; PAGE as usize])),
            _ => (0..3).for_each(|_| disk.flip_bit(db(), random.below(size), random.below(8) as u8)),
        }
        disk
    }
}

#[test]
fn any_damage_is_repaired_while_the_wal_is_complete() {
    let used = used(false);
    let mut repaired = 0;
    for seed in 0..100 {
        let disk = used.damaged(seed);
        let member = Member::start(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(member.data(), used.data, "seed {seed}");
        repaired += repairs(&disk);
    }
    assert!(repaired > 50, "{repaired}");
}

#[test]
fn with_a_purged_wal_a_member_has_all_its_data_or_changes_nothing() {
    let used = used(true);
    let mut repaired = 0;
    let mut refused = 0;
    for seed in 0..100 {
        let disk = used.damaged(seed);
        let before = disk.exists(db()).unwrap().then(|| read(&disk, db()));
        match Member::start(&disk) {
            Ok(member) => assert_eq!(member.data(), used.data, "seed {seed}"),
            Err(error) => {
                assert!(is_repairable(&error) && seed % 10 != 2, "seed {seed}: {error}");
                assert!(before == disk.exists(db()).unwrap().then(|| read(&disk, db())), "seed {seed}");
                refused += 1;
            }
        }
        repaired += repairs(&disk);
    }
    assert!(repaired > 10 && refused > 10, "{repaired} repaired, {refused} refused");
}

#[test]
fn commits_that_the_disk_lost_are_repeated_although_the_wal_is_purged() {
    let mut repaired = 0;
    for lost in 1..=20 {
        let mut member = Member::start(&SimDisk::new()).unwrap();
        member.work(110);
        member.disk.ignore_syncs(Some(db()));
        member.work(lost);
        member.purge(5);
        let data = member.data();
        for seed in 0..3 {
            let disk = member.disk.crash(Survival::Random(seed));
            let started =
                Member::start(&disk).unwrap_or_else(|error| panic!("{lost} commits, seed {seed}: {error}"));
            assert_eq!(started.data(), data, "{lost} commits, seed {seed}");
            repaired += repairs(&disk);
        }
    }
    assert!(repaired > 40, "{repaired}");
}

fn damage_root(disk: &SimDisk) {
    let root = bolt::stored_states(disk, db()).unwrap()[0].meta().root;
    disk.flip_bit(db(), root * PAGE + 4000, 0);
}

#[test]
fn a_flipped_bit_in_an_old_page_is_corrected_although_the_wal_is_purged() {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    let put = pb::PutRequest { key: "old".into(), value: vec![b'#'; 3000].into(), ..Default::default() };
    member.work(1);
    member.request(pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    member.work(130);
    member.purge(1);
    let data = member.data();
    let disk = member.disk.crash(Survival::Everything);
    let bytes = read(&disk, db());
    let is_start = |at: &usize| bytes[*at] != b'#' && bytes[at + 1..].starts_with(&[b'#'; 3000]);
    let places: Vec<usize> = (0..bytes.len() - 1).filter(is_start).collect();
    places.iter().for_each(|at| disk.flip_bit(db(), *at as u64 + 9, 0));
    let worse = disk.crash(Survival::Everything);
    assert_eq!((Member::start(&disk).unwrap().data(), repairs(&disk)), (data, 1));

    places.iter().for_each(|at| worse.flip_bit(db(), *at as u64 + 10, 0));
    assert!(Member::start(&worse).is_err_and(|error| is_repairable(&error)));
}

#[test]
fn a_power_loss_during_a_repair_loses_nothing() {
    let used = used(true);
    damage_root(&used.disk);
    let damaged = read(&used.disk, db());
    let complete = used.copy();
    drop(start_with(&complete, Integrity::default()).unwrap());
    for operation in 1..=complete.operations() {
        let disk = used.copy();
        disk.fail_after(operation, Fault::PowerLoss);
        drop(start_with(&disk, Integrity::default()));
        let disk = disk.crash(Survival::Random(operation));
        let member = Member::start(&disk).unwrap_or_else(|error| panic!("operation {operation}: {error}"));
        assert_eq!(member.data(), used.data, "operation {operation}");
        assert!(read(&disk, Path::new("d/member/snap/db.damaged.1")) == damaged, "operation {operation}");
    }
}

#[test]
fn repairs_are_limited_and_can_be_turned_off() {
    let used = used(false);
    let disk = used.copy();
    damage_root(&disk);
    assert!(start_with(&disk, Integrity { self_repair: false, ..Integrity::default() }).is_err());
    for count in 1..=3 {
        assert_eq!(Member::start(&disk).unwrap().data(), used.data);
        assert_eq!(repairs(&disk), count);
        damage_root(&disk);
    }
    assert!(Member::start(&disk).is_err());
    let names: Vec<_> =
        disk.list(Path::new("d/member/snap")).unwrap().into_iter().map(|entry| entry.name).collect();
    assert_eq!(names, ["db", "db.damaged.2", "db.damaged.3"]);
}

/// The damaged file may hold the only copy of the entries that the WAL lacks.
#[test]
fn nothing_is_repaired_from_a_wal_that_ends_too_early() {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    member.work(20);
    let disk = member.disk.crash(Survival::Everything);
    member.work(2);
    let mut newer_db = read(&member.disk, db());
    for at in (0..newer_db.len()).step_by(PAGE as usize) {
        if newer_db[at..at + PAGE as usize].windows(6).any(|window| window == b"key 10") {
            newer_db[at + 100] ^= 1;
        }
    }
    replace_db(&disk, &newer_db);
    assert!(Member::start(&disk).is_err_and(|error| is_repairable(&error)));
    assert_eq!(repairs(&disk), 0);
}

/// The WAL is long enough, but has lost the records with which a new leader overwrote its uncommitted entries.
#[test]
fn a_member_does_not_start_on_entries_that_were_overwritten() {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    member.work(2);
    let index = member.parts.wal.last_index() + 1;
    let outdated = [index, index + 1].map(|index| Entry { index, term: 2, ..Entry::default() });
    member.parts.wal.append(&wal::Batch { entries: &outdated, hard_state: None }).unwrap();
    member.parts.wal.sync().unwrap();
    member.apply(&Entry { index, term: 3, ..Entry::default() });
    member.parts.backend.commit().unwrap();
    let disk = member.disk.crash(Survival::Everything);
    assert!(matches!(Member::start(&disk), Err(bootstrap::Error::LogBehind { .. })));
    assert_eq!(repairs(&disk), 0);
}

/// This is what a wrong `--wal-dir` looks like.
#[test]
fn a_database_is_not_replaced_from_the_wal_of_another_history() {
    let mut other = Member::start(&SimDisk::new()).unwrap();
    (0..9).for_each(|_| {
        other.request(pb::InternalRaftRequest {
            put: Some(pb::PutRequest { key: "other".into(), ..Default::default() }),
            ..Default::default()
        })
    });
    other.parts.backend.commit().unwrap();
    let disk = used(false).disk;
    replace_db(&disk, &read(&other.disk, db()));
    assert!(matches!(Member::start(&disk), Err(bootstrap::Error::BackendBehind { .. })));
    assert_eq!(repairs(&disk), 0);
}

#[test]
fn the_data_of_a_restored_member_is_not_rebuilt_from_its_wal() {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    member.parts.backend.commit().unwrap();
    member.snapshot(LogPosition { index: 1, term: 1 });
    member.work(10);
    let disk = member.disk.crash(Survival::Everything);
    disk.remove_file(db()).unwrap();
    assert!(matches!(Member::start(&disk), Err(bootstrap::Error::BackendMissing { .. })));
}

#[test]
fn the_deleted_database_of_a_running_member_is_left_alone() {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    member.work(10);
    member.disk.remove_file(db()).unwrap();
    assert!(Member::start(&member.disk).is_err() && !member.disk.exists(db()).unwrap());
}

#[test]
fn a_forced_start_does_not_undo_an_older_database() {
    let used = used(false);
    let disk = used.copy();
    replace_db(&disk, &used.older_db);
    let forced = Options { force_new_cluster: true, ..Options::example() };
    let error = start_from(&disk, Integrity::default(), forced).err();
    assert!(matches!(error, Some(bootstrap::Error::BackendBehind { .. })), "{error:?}");
    assert_eq!(Member::start(&disk).unwrap().data(), used.data);
}

#[test]
fn recorded_damage_is_forgotten_with_the_data() {
    let member_dir = Path::new("d/member");
    for marker in [Marker::LostEntries, Marker::WrongHash(Vec::new())] {
        let disk = used(false).copy();
        marker.save(&disk, member_dir).unwrap();
        disk.remove_dir_all(&member_dir.join("wal")).unwrap();
        assert!(Member::start(&disk).is_err());
        assert!(Marker::load(&disk, member_dir).is_some(), "the WAL's volume may only be unmounted");
        disk.remove_dir_all(&member_dir.join("snap")).unwrap();
        start_with(&disk, Integrity::default()).unwrap();
        assert_eq!(Marker::load(&disk, member_dir), None);
    }
}

#[test]
fn a_database_is_rebuilt_with_checksums_turned_off() {
    let used = used(false);
    let disk = used.copy();
    replace_db(&disk, &used.older_db);
    start_with(&disk, Integrity { checksums: bolt::Checksums::Off, self_repair: true }).unwrap();
    assert_eq!((Member::start(&disk).unwrap().data(), repairs(&disk)), (used.data, 1));
}
