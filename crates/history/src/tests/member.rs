//! A member's database and WAL, and beside them the naive history of the same requests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use apply::replay::{Replayer, Settings};
use bytes::Bytes;
use env::real::RealDisk;
use prost::Message as _;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use types::{CompatVersion, Entry, EntryKind, HardState};

use crate::{Findings, Purpose, Query, Scope, Selection, Selector, Snapshot, Sources};

const TERM: u64 = 2;

/// Each key's value and modification revision.
pub type State = BTreeMap<Bytes, (Bytes, i64)>;

pub struct Member {
    /// By revision.
    pub states: Vec<State>,
    /// The user who sends the next requests.
    pub user: &'static str,
    /// The committed entries, each with the revision after it.
    pub log: Vec<(Entry, i64)>,
    dir: tempfile::TempDir,
    wal: wal::Wal,
    machine: Replayer,
    /// The lease of each key's last put.
    leases: BTreeMap<Bytes, i64>,
}

impl Member {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let metadata = wal::format::encode_metadata(&wal::Metadata::default());
        let options = wal::Options { no_sync: true, segment_bytes: 1024 };
        let wal = wal::Wal::create(Arc::new(RealDisk), &dir.path().join("wal"), &metadata, options).unwrap();
        // With the usual memory map, the file would grow to 16 MiB, which every snapshot and restore would copy.
        let options = backend::Options { no_sync: true, initial_map_bytes: 0, ..backend::Options::default() };
        let backend = backend::Backend::open(Arc::new(RealDisk), &dir.path().join("db"), options).unwrap();
        let machine = Replayer::open(backend, Settings::offline(CompatVersion::V3_5)).unwrap();

        let mut member = Self {
            states: vec![State::new(); 2],
            user: "",
            log: Vec::new(),
            dir,
            wal,
            machine,
            leases: BTreeMap::new(),
        };
        member.commit(&membership::version_change(CompatVersion::V3_5.cluster_version()));
        member
    }

    pub fn revision(&self) -> i64 {
        self.states.len() as i64 - 1
    }

    pub fn state(&self) -> &State {
        self.states.last().unwrap()
    }

    pub fn index(&self) -> u64 {
        self.machine.backend().consistent_position().index
    }

    pub fn wal_dir(&self) -> PathBuf {
        self.dir.path().join("wal")
    }

    /// Puts or deletes a key, unless its modification revision differs from the expected one.
    pub fn write(&mut self, key: &str, value: Option<&str>, expected: Option<i64>) {
        let mut state = self.state().clone();
        let actual = state.get(key.as_bytes()).map_or(0, |(_, revision)| *revision);
        if expected.is_none_or(|expected| expected == actual) {
            state.remove(key.as_bytes());
            self.leases.remove(key.as_bytes());
            state.extend(value.map(|value| (bytes(key), (bytes(value), self.revision() + 1))));
        }

        self.commit(&transaction(key, value, expected));
        self.record(state);
    }

    pub fn put_with_lease(&mut self, key: &str, value: &str, lease: i64) {
        let mut state = self.state().clone();
        state.insert(bytes(key), (bytes(value), self.revision() + 1));
        self.leases.insert(bytes(key), lease);

        let put = pb::PutRequest { key: bytes(key), value: bytes(value), lease, ..Default::default() };
        self.commit(&InternalRaftRequest { put: Some(put), ..Default::default() });
        self.record(state);
    }

    pub fn grant(&mut self, id: i64) {
        let grant = pb::LeaseGrantRequest { id, ttl: 1000 };
        self.commit(&InternalRaftRequest { lease_grant: Some(grant), ..Default::default() });
    }

    pub fn revoke(&mut self, id: i64) {
        let mut state = self.state().clone();
        state.retain(|key, _| self.leases.get(key) != Some(&id));

        let revoke = pb::LeaseRevokeRequest { id };
        self.commit(&InternalRaftRequest { lease_revoke: Some(revoke), ..Default::default() });
        self.record(state);
    }

    pub fn delete_from(&mut self, first: &str) {
        let mut state = self.state().clone();
        state.retain(|key, _| key < first);

        let delete = pb::DeleteRangeRequest { key: bytes(first), range_end: bytes("\0"), prev_kv: false };
        self.commit(&InternalRaftRequest { delete_range: Some(delete), ..Default::default() });
        self.record(state);
    }

    pub fn compact(&mut self) {
        let compaction = pb::CompactionRequest { revision: self.revision(), physical: true };
        self.commit(&InternalRaftRequest { compaction: Some(compaction.into()), ..Default::default() });
    }

    /// Logs a put that the next entry overwrites.
    pub fn propose(&mut self, key: &str, value: &str) {
        self.append(&transaction(key, Some(value), None), TERM - 1);
    }

    pub fn segments(&self) -> Vec<PathBuf> {
        let names = wal::segments(&RealDisk, &self.wal_dir()).unwrap();
        names.iter().map(|name| self.wal_dir().join(name.file_name())).collect()
    }

    /// Begins a new segment.
    pub fn cut(&mut self) {
        let count = self.segments().len();
        while self.segments().len() == count {
            self.write("filler", Some(&"x".repeat(1024)), None);
        }
    }

    /// Removes all entries so far from the WAL.
    pub fn purge(&mut self) {
        self.cut();
        self.segments().iter().rev().skip(1).for_each(|path| std::fs::remove_file(path).unwrap());
    }

    pub fn snapshot(&mut self) -> Snapshot {
        let path = tempfile::tempdir_in(&self.dir).unwrap().keep().join("db");
        self.machine.backend().commit().unwrap();
        std::fs::copy(self.dir.path().join("db"), &path).unwrap();
        Snapshot::open(&path, "a snapshot").unwrap()
    }

    pub fn search(&self, sources: &Sources<'_>) -> Findings {
        let scope = Scope::new(query().selection);
        block_on(sources.search(&query(), scope, Purpose::Diff, self.dir.path(), &mut |_, _| {})).unwrap()
    }

    /// Compacts the history, and searches the WAL.
    pub fn search_wal(&mut self) -> Findings {
        self.search_wal_beside(Vec::new())
    }

    pub fn search_wal_beside(&mut self, snapshots: Vec<&Snapshot>) -> Findings {
        self.compact();
        self.search_wal_without_compacting(snapshots)
    }

    pub fn search_wal_without_compacting(&mut self, snapshots: Vec<&Snapshot>) -> Findings {
        let current = self.snapshot();
        let mut findings = self.search(&Sources { current: Some(&current), snapshots, ..Sources::default() });
        let scratch = tempfile::tempdir().unwrap();
        let wanted = (&query(), Purpose::Diff);
        block_on(findings.search_wal(&self.wal_dir(), &current, wanted, scratch.path(), &mut |_, _| {}))
            .unwrap();
        findings
    }

    fn commit(&mut self, request: &InternalRaftRequest) {
        let header = pb::RequestHeader { username: self.user.into(), ..Default::default() };
        let entry = self.append(&InternalRaftRequest { header: Some(header), ..request.clone() }, TERM);
        self.machine.apply(&entry).unwrap();
        self.log.push((entry, self.machine.revision()));
    }

    fn record(&mut self, state: State) {
        if state != *self.state() {
            self.states.push(state);
        }
        assert_eq!(self.revision(), self.machine.revision());
    }

    /// As in etcd, the commit index in the WAL lags behind.
    fn append(&mut self, request: &InternalRaftRequest, term: u64) -> Entry {
        let data = request.encode_to_vec().into();
        let entry = Entry { index: self.index() + 1, term, kind: EntryKind::Normal, data };
        let hard_state = Some(HardState { term: TERM, vote: 1, commit: self.index() });
        self.wal.append(&wal::Batch { entries: std::slice::from_ref(&entry), hard_state }).unwrap();
        self.wal.sync().unwrap();
        entry
    }
}

/// Selects the keys that begin with a slash.
pub fn query() -> Query {
    Query::of(Selection(vec![Selector::Prefix(bytes("/"))]), None)
}

fn transaction(key: &str, value: Option<&str>, expected: Option<i64>) -> InternalRaftRequest {
    let request = match value {
        Some(value) => {
            Request::RequestPut(pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() })
        }
        None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key: bytes(key), ..Default::default() }),
    };
    let compare = expected.map(|revision| pb::Compare {
        key: bytes(key),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    });

    let txn = pb::TxnRequest {
        compare: Vec::from_iter(compare),
        success: vec![pb::RequestOp { request: Some(request) }],
        failure: Vec::new(),
    };
    InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}
