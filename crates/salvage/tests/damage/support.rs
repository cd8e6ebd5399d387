//! Generates the files of a member from a seed, together with the keys that it must hold.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use backup::chunk::{Rules, Timed};
use backup::{Moment, Replay, Target};
use bytes::Bytes;
use env::sim::SimDisk;
use env::{Disk, OpenMode, Random, SeededRandom};
use prost::Message as _;
use proto::etcdserverpb as pb;
use salvage::{Code, Finding, Report, Source};
use types::{CompatVersion, Entry, EntryKind, HardState, KeyRange, MemberId};
use wal::SegmentName;
use wal::format::Encoder;

pub const PAGE: usize = 4096;
pub const ENTRIES_PER_SEGMENT: usize = 100;
pub const ENTRIES_PER_COMMIT: usize = 60;

/// The value and the lease of each key.
pub type Keys = BTreeMap<Bytes, (Bytes, i64)>;

/// Builds a Raft log, and tracks what its requests do.
pub struct Workload {
    pub random: SeededRandom,
    pub entries: Vec<Entry>,
    pub keys: Keys,
    /// The revision of the last change to each key, including deleted keys.
    pub changed: BTreeMap<Bytes, i64>,
    pub revision: i64,
    pub user: &'static str,
    pub leases: Vec<i64>,
}

fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

impl Workload {
    pub fn new(seed: u64) -> Self {
        let member =
            membership::InitialCluster::parse("m=http://localhost:2380").unwrap().members("t").unwrap();
        let data = membership::ConfChange::Add(member[0].clone()).encode(0).encode_to_vec().into();
        let entries = vec![Entry { index: 1, term: 1, kind: EntryKind::ConfChange, data }];
        let (keys, changed, leases) = Default::default();
        Self { random: SeededRandom::new(seed), entries, keys, changed, revision: 1, user: "", leases }
    }

    pub fn push(&mut self, request: pb::InternalRaftRequest) {
        let index = self.entries.len() as u64 + 1;
        let auth_revision = if self.user.is_empty() { 0 } else { 1000 };
        let header =
            Some(pb::RequestHeader { id: 1 << 60 | index, username: self.user.into(), auth_revision });
        let data = pb::InternalRaftRequest { header, ..request }.encode_to_vec().into();
        self.entries.push(Entry { index, term: 2, kind: EntryKind::Normal, data });
    }

    fn new_put(&mut self, key: &Bytes, len: usize) -> pb::PutRequest {
        let mut value = format!("value {}", self.random.next_u64()).into_bytes();
        value.resize(len.max(value.len()), b'x');
        pb::PutRequest { key: key.clone(), value: value.into(), ..Default::default() }
    }

    fn store(&mut self, puts: &[pb::PutRequest]) {
        self.revision += 1;
        for put in puts {
            self.keys.insert(put.key.clone(), (put.value.clone(), put.lease));
            self.changed.insert(put.key.clone(), self.revision);
        }
    }

    fn remove(&mut self, chosen: impl Fn(&Bytes, i64) -> bool) {
        let removed: Vec<_> = self.keys.extract_if(.., |key, (_, lease)| chosen(key, *lease)).collect();
        self.revision += i64::from(!removed.is_empty());
        self.changed.extend(removed.into_iter().map(|(key, _)| (key, self.revision)));
    }

    pub fn put(&mut self, key: &str, len: usize, lease: i64) {
        let put = pb::PutRequest { lease, ..self.new_put(&key.to_owned().into(), len) };
        self.store(std::slice::from_ref(&put));
        self.push(pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    pub fn grant(&mut self) -> i64 {
        let id = self.entries.len() as i64;
        self.leases.push(id);
        self.push(pb::InternalRaftRequest {
            lease_grant: Some(pb::LeaseGrantRequest { ttl: 60, id }),
            ..Default::default()
        });
        id
    }

    pub fn revoke_oldest(&mut self) {
        let id = self.leases.remove(0);
        self.remove(|_, lease| lease == id);
        let lease_revoke = Some(pb::LeaseRevokeRequest { id });
        self.push(pb::InternalRaftRequest { lease_revoke, ..Default::default() });
    }

    pub fn compact(&mut self, revision: i64) {
        let compaction = pb::CompactionRequest { revision, physical: false };
        self.push(pb::InternalRaftRequest { compaction: Some(compaction.into()), ..Default::default() });
    }

    pub fn enable_auth(&mut self) {
        let options = Some(proto::authpb::UserAddOptions { no_password: true });
        let add = pb::InternalUserAddRequest { name: "root".into(), options, ..Default::default() };
        let grant = pb::InternalUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        self.push(pb::InternalRaftRequest { auth_user_add: Some(add.into()), ..Default::default() });
        self.push(pb::InternalRaftRequest { auth_user_grant_role: Some(grant.into()), ..Default::default() });
        self.push(pb::InternalRaftRequest { auth_enable: Some(Default::default()), ..Default::default() });
        self.user = "root";
    }

    /// Adds a request of the kinds that Kubernetes and ordinary clients send, including some that fail.
    fn step(&mut self) {
        use pb::request_op::Request::{RequestDeleteRange, RequestPut};
        let name = format!("key/{:03}", self.random.below(300));
        let key = Bytes::from(name.clone());
        let modified = if self.keys.contains_key(&key) { self.changed[&key] } else { 0 };
        let unchanged_since = |revision| pb::Compare {
            target: pb::compare::CompareTarget::Mod as i32,
            key: key.clone(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let put = self.new_put(&key, 150);
        let (compare, success) = match self.random.below(100) {
            0..20 => return self.put(&name, 150, 0),
            20..22 => return self.put(&name, 3 * PAGE, 0),
            22..28 => return self.put(&name, 150, self.leases.last().copied().unwrap_or(0)),
            28..30 => {
                self.grant();
                return;
            }
            30..32 if !self.leases.is_empty() => return self.revoke_oldest(),
            32 => {
                let range_end = Bytes::from(format!("{}:", &name[..6]));
                self.remove(|other, _| *other >= key && *other < range_end);
                let delete_range = Some(pb::DeleteRangeRequest { range_end, ..delete });
                return self.push(pb::InternalRaftRequest { delete_range, ..Default::default() });
            }
            33..43 => {
                self.remove(|other, _| *other == key);
                (vec![unchanged_since(modified)], vec![op(RequestDeleteRange(delete))])
            }
            43..48 if modified > 0 => (vec![unchanged_since(modified - 1)], vec![op(RequestPut(put))]),
            48..52 => {
                let puts = [put, self.new_put(&format!("{name}/twin").into(), 150)];
                self.store(&puts);
                (Vec::new(), puts.map(|put| op(RequestPut(put))).into())
            }
            _ => {
                self.store(std::slice::from_ref(&put));
                (vec![unchanged_since(modified)], vec![op(RequestPut(put))])
            }
        };
        let txn = pb::TxnRequest { compare, success, failure: Vec::new() };
        self.push(pb::InternalRaftRequest { txn: Some(txn), ..Default::default() });
    }

    pub fn extend(&mut self, requests: usize, compacts: bool) {
        for number in 1..=requests {
            self.step();
            if compacts && number % 300 == 0 {
                self.compact(self.revision - 100);
            }
        }
    }

    pub fn mixed(seed: u64, requests: usize, compacts: bool) -> Self {
        let mut workload = Self::new(seed);
        workload.extend(requests, compacts);
        workload
    }

    /// Returns the files of a member whose database lacks the last `unapplied` entries.
    pub fn files(&self, unapplied: usize) -> Files {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let rules = Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };
        // Commit often, so that free pages hold earlier copies of leaves and roots.
        for batch in self.entries[..self.entries.len() - unapplied].chunks(ENTRIES_PER_COMMIT) {
            let mut replay = Replay::open(disk.clone(), Path::new("db"), rules, Target::Newest).unwrap();
            let timed: Vec<_> =
                batch.iter().map(|entry| Timed { time: Moment(0), entry: entry.clone() }).collect();
            replay.apply(rules, &timed).unwrap();
            replay.finish().unwrap();
        }
        let options = bolt::Options { read_only: true, ..bolt::Options::default() };
        let size = bolt::Db::open(disk.clone(), Path::new("db"), options).unwrap().read().size_bytes();
        let mut db = vec![0; size as usize];
        disk.open(Path::new("db"), OpenMode::Read).unwrap().read_at(&mut db, 0).unwrap();

        let mut encoder = Encoder::new(0);
        let mut segments = Vec::new();
        for (batch, sequence) in self.entries.chunks(ENTRIES_PER_SEGMENT).zip(0..) {
            encoder.crc_record();
            encoder.metadata(b"\x08\x01\x10\x02");
            for entry in batch {
                encoder.entry(entry);
                encoder.state(&HardState { term: 2, vote: 1, commit: entry.index - 1 });
            }
            segments.push((SegmentName { sequence, first_index: batch[0].index }, encoder.bytes().to_vec()));
            encoder.clear(0);
        }
        segments.last_mut().unwrap().1.extend([0; PAGE]);
        Files { db: Some(db), segments }
    }
}

#[derive(Clone)]
pub struct Files {
    pub db: Option<Vec<u8>>,
    pub segments: Vec<(SegmentName, Vec<u8>)>,
}

pub struct Salvaged {
    pub report: Report,
    pub keys: Keys,
    pub leases: Vec<i64>,
    pub auth: auth::AuthStore,
}

impl Salvaged {
    pub fn finding(&self, code: Code) -> Option<&Finding> {
        self.report.findings.iter().find(|finding| finding.code == code)
    }
}

impl Files {
    pub fn db(&mut self) -> &mut Vec<u8> {
        self.db.as_mut().unwrap()
    }

    pub fn pages(&self) -> usize {
        self.db.as_ref().unwrap().len() / PAGE
    }

    pub fn zero(&mut self, page: usize) {
        self.db()[page * PAGE..][..PAGE].fill(0);
    }

    /// Returns the offsets of `bytes` in the database, including free pages.
    pub fn find(&self, bytes: &[u8]) -> Vec<usize> {
        let windows = self.db.as_ref().unwrap().windows(bytes.len()).enumerate();
        windows.filter(|(_, window)| *window == bytes).map(|(offset, _)| offset).collect()
    }

    pub fn disk(&self) -> Arc<dyn Disk> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        disk.create_dir_all(Path::new("d"), 0o700).unwrap();
        let segments = self.segments.iter().map(|(name, bytes)| (name.file_name(), bytes));
        for (name, bytes) in segments.chain(self.db.iter().map(|db| ("db".to_owned(), db))) {
            let file = disk.open(&Path::new("d").join(name), OpenMode::CreateNew(0o600)).unwrap();
            file.write_at(bytes, 0).unwrap();
        }
        disk
    }

    pub fn salvage(&self) -> Salvaged {
        salvage(self.disk()).unwrap()
    }
}

/// Salvages the files in the directory `d`, and checks and reads the new database.
pub fn salvage(disk: Arc<dyn Disk>) -> Result<Salvaged, salvage::Error> {
    let source = Source::member(&*disk, Path::new("d"), Path::new("d"))?;
    let report = salvage::salvage(source, &disk, Path::new("new"), MemberId(1))?;
    let backend = backend::Backend::open(disk, Path::new("new"), backend::Options::default()).unwrap();
    assert_eq!(backend.check(), Vec::<String>::new());
    let (store, _) = mvcc::Store::open(backend.clone()).unwrap();
    let all = store.range(&mvcc::RangeQuery::new(KeyRange::From(vec![0].into()))).unwrap();
    let keys: Keys = all.kvs.decode().unwrap().into_iter().map(|kv| (kv.key, (kv.value, kv.lease))).collect();
    assert_eq!((report.keys, report.revision), (keys.len(), store.current_revision()));
    let leases = apply::restore::leases(&backend.view()).unwrap().iter().map(|lease| lease.id.0).collect();
    Ok(Salvaged { report, keys, leases, auth: apply::restore::auth(&backend.view()).unwrap() })
}
