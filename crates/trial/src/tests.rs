//! Tests the verdicts with a scripted member. The tests in `interop` use real etcd members.

use std::sync::Arc;
use std::time::Duration;

use apply::replay::Replayer;
use backend::{Backend, BucketId, Change, WriteSet};
use prost::Message as _;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use types::{Entry, EntryKind, HardState};

use super::*;
use crate::online::{Member, Schedule, Writer};

/// Runs before each snapshot, with the number of earlier snapshots.
type Script = fn(&mut Scripted, usize) -> Result<(), Error>;

struct Scripted {
    dir: PathBuf,
    wal: wal::Wal,
    machine: Replayer,
    script: Script,
    snapshots: usize,
}

impl Scripted {
    fn next_entry(&self, data: Vec<u8>) -> Entry {
        let index = self.machine.backend().consistent_position().index + 1;
        Entry { index, term: 2, kind: EntryKind::Normal, data: data.into() }
    }

    /// As in etcd, the commit index in the WAL lags behind.
    fn log(&mut self, entry: &Entry) {
        let hard_state = Some(HardState { term: 2, vote: 1, commit: entry.index - 1 });
        self.wal.append(&wal::Batch { entries: std::slice::from_ref(entry), hard_state }).unwrap();
        self.wal.sync().unwrap();
    }

    fn commit(&mut self, data: Vec<u8>) {
        let entry = self.next_entry(data);
        self.log(&entry);
        self.machine.apply(&entry).unwrap();
    }
}

impl Member for Scripted {
    fn find(&mut self, _: u64, _: u64) -> Result<(), Error> {
        Ok(())
    }

    fn status(&mut self) -> Result<pb::StatusResponse, Error> {
        Ok(pb::StatusResponse {
            version: "3.5.30".to_owned(),
            raft_applied_index: u64::MAX,
            ..Default::default()
        })
    }

    fn snapshot(&mut self, file: &mut Writer<'_>) -> Result<(), Error> {
        self.snapshots += 1;
        (self.script)(self, self.snapshots - 1)?;
        self.machine.backend().commit()?;
        Ok(file.append(&std::fs::read(self.dir.join("db")).unwrap())?)
    }
}

fn put(key: &'static str) -> Vec<u8> {
    let put = pb::PutRequest { key: key.into(), value: "secret".repeat(200).into(), ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }.encode_to_vec()
}

fn run(min_revisions: u64, script: Script) -> Report {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings {
        wal_dir: dir.path().join("wal"),
        space: Space::new(dir.path(), 0),
        minimum_ttl_seconds: 2,
        persist_checkpoints: false,
    };

    let metadata = wal::format::encode_metadata(&wal::Metadata::default());
    let wal = wal::Wal::create(
        Arc::new(RealDisk),
        &settings.wal_dir,
        &metadata,
        wal::Options { no_sync: true, segment_bytes: 4096 },
    )
    .unwrap();
    let backend = Backend::open(
        Arc::new(RealDisk),
        &dir.path().join("db"),
        backend::Options { no_sync: true, ..Default::default() },
    )
    .unwrap();
    let rules = apply::replay::Settings {
        compat: CompatVersion::V3_5,
        leases: lease::Options { minimum_ttl_seconds: 8, ..Default::default() },
        max_learners: 1,
        bcrypt_cost: 4,
    };
    let machine = Replayer::open(backend, rules).unwrap();
    let mut member = Scripted { dir: dir.path().to_owned(), wal, machine, script, snapshots: 0 };
    member.commit(put("first"));

    let schedule = Schedule { duration: Duration::ZERO, compare_every: Some(Duration::ZERO), min_revisions };
    online::run(&settings, schedule, &mut member, &|_| {}, &|_| {})
}

fn expect(report: &Report, verdict: Verdict, reason: &str) {
    assert!(report.verdict == verdict && report.reason.contains(reason), "{report}");
    assert!(!report.json().contains("secret"), "{report}");
}

#[test]
fn overwritten_entries_and_a_failed_download_cause_no_difference() {
    let report = run(10, |member, number| {
        member.commit(put("committed"));
        member.log(&Entry { term: 1, ..member.next_entry(put("overwritten")) });
        if number == 3 { Err(Error::Unavailable("restarting".to_owned())) } else { Ok(()) }
    });

    expect(&report, Verdict::Identical, "over 11 revisions");
    assert!(report.intervals.windows(2).all(|pair| pair[0].to_index == pair[1].from_index));
}

#[test]
fn a_trial_without_writes_does_not_pass() {
    let report = run(0, |member, _| {
        member.commit(Vec::new());
        Ok(())
    });

    expect(&report, Verdict::Inconclusive, "no key was written");
}

#[test]
fn a_trial_whose_writes_were_all_compacted_does_not_pass() {
    let report = run(0, |member, _| {
        let delete = pb::DeleteRangeRequest { key: "key".into(), ..Default::default() };
        let compaction = pb::CompactionRequest { revision: member.machine.revision() + 2, physical: false };
        member.commit(put("key"));
        member
            .commit(InternalRaftRequest { delete_range: Some(delete), ..Default::default() }.encode_to_vec());
        member.commit(
            InternalRaftRequest { compaction: Some(Box::new(compaction)), ..Default::default() }
                .encode_to_vec(),
        );
        Ok(())
    });

    expect(&report, Verdict::Inconclusive, "all writes were compacted");
}

#[test]
fn a_gap_starts_a_new_interval_and_prevents_a_pass() {
    let report = run(1, |member, number| {
        (0..10).for_each(|_| member.commit(put("key")));
        let dir = member.dir.join("wal");
        for purged in wal::segments(&RealDisk, &dir)?.iter().rev().skip(1).filter(|_| number == 1) {
            std::fs::remove_file(dir.join(purged.file_name())).unwrap();
        }
        Ok(())
    });

    expect(&report, Verdict::Inconclusive, "purged");
    assert!(report.gaps.len() == 1 && report.intervals[0].equal, "{report}");
}

#[test]
fn a_record_that_only_the_member_has_is_named() {
    let report = run(0, |member, number| {
        let value = (number == 1).then(|| "secret".into());
        let changes = vec![Change { bucket: BucketId::AuthUsers, key: "ann".into(), value }];
        member.machine.backend().append(WriteSet { changes, ..WriteSet::default() });
        Ok(())
    });

    expect(&report, Verdict::Different, "user \"ann\" exists only in etcd");
}

#[test]
fn another_minimum_ttl_is_named_and_is_no_difference() {
    let report = run(0, |member, number| {
        let grant = pb::LeaseGrantRequest { id: number as i64 + 1, ttl: 5 };
        member.commit(InternalRaftRequest { lease_grant: Some(grant), ..Default::default() }.encode_to_vec());
        Ok(())
    });

    expect(&report, Verdict::Inconclusive, "--min-lease-ttl=8");
}

#[test]
fn a_write_through_the_v2_api_is_a_difference() {
    let report = run(0, |member, _| {
        let [method, path, val] = ["PUT", "/1/old", "secret"].map(|text| Some(text.to_owned()));
        member.commit(pb::legacy::Request { method, path, val, ..Default::default() }.encode_to_vec());
        Ok(())
    });

    expect(&report, Verdict::Different, "v2 API");
}
