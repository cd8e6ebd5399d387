//! A simulated member that applies generated requests, takes full backups, and writes its Raft log to chunks.

pub mod s3;

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apply::{Alarms, Applier, FollowUp, Quota, Shared};
use auth::Tokens;
use backend::{Backend, BucketId};
use backup::Moment;
use backup::age::Recipient;
use backup::chunk::{Builder, Header, Rules};
use bytes::Bytes;
use env::sim::SimDisk;
use lease::Lessor;
use membership::Cluster;
use mvcc::{CompactionJob, Store};
use pb::request_op::Request;
use proptest::prelude::*;
use prost::Message as _;
use proto::{authpb, etcdserverpb as pb};
use types::{ClusterId, CompatVersion, Entry, EntryKind, LogPosition, MemberId};

pub const FILE: &str = "db";

pub fn rules(minimum_ttl_seconds: u32) -> Rules {
    Rules { compat: CompatVersion::V3_7, persist_checkpoints: true, minimum_ttl_seconds }
}

/// Reads the state of the database on `disk`.
pub fn state_of(disk: SimDisk) -> State {
    let options = backend::Options { initial_map_bytes: 1 << 24, ..Default::default() };
    let backend = Backend::open(Arc::new(disk), Path::new(FILE), options).unwrap();
    State::of(&Store::open(backend).unwrap().0)
}

/// The part of a member's state that a client can observe.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    pub revision: i64,
    pub hash: u32,
    pub compacted: i64,
    pub others: Vec<Vec<(Bytes, Bytes)>>,
}

impl State {
    pub fn of(store: &Store) -> Self {
        let (hash, view) = (store.hash_kv(0).unwrap(), store.backend().view());
        let buckets = [
            BucketId::Alarm,
            BucketId::Auth,
            BucketId::AuthRoles,
            BucketId::AuthUsers,
            BucketId::Cluster,
            BucketId::Lease,
        ];
        Self {
            revision: store.current_revision(),
            hash: hash.hash,
            compacted: hash.compact_revision,
            others: buckets.map(|bucket| view.scan(bucket).unwrap()).into(),
        }
    }
}

#[derive(Clone, Debug)]
pub enum Step {
    Put {
        key: u8,
        lease: i64,
    },
    Delete {
        from: u8,
        to: u8,
    },
    /// Puts a key if another key exists, and otherwise deletes it.
    Txn {
        key: u8,
        other: u8,
    },
    Grant {
        lease: i64,
        ttl: i64,
    },
    Revoke {
        lease: i64,
    },
    Checkpoint {
        lease: i64,
    },
    /// Compacts to `back` revisions before the current one, and defers the deletion work.
    Compact {
        back: i64,
    },
    CompactionsEnd,
    Alarm {
        on: bool,
    },
    Role {
        name: u8,
    },
    User {
        name: u8,
    },
    Empty,
    /// Restarts the member with another minimum TTL.
    Restart {
        ttl: u32,
    },
    Copy,
    Ship,
}

pub fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => (0..20_u8, 0..4_i64).prop_map(|(key, lease)| Step::Put { key, lease }),
        3 => (0..20_u8, 0..20_u8).prop_map(|(from, to)| Step::Delete { from, to }),
        4 => (0..20_u8, 0..20_u8).prop_map(|(key, other)| Step::Txn { key, other }),
        3 => (1..4_i64, 1..60_i64).prop_map(|(lease, ttl)| Step::Grant { lease, ttl }),
        1 => (1..4_i64).prop_map(|lease| Step::Revoke { lease }),
        1 => (1..4_i64).prop_map(|lease| Step::Checkpoint { lease }),
        2 => (0..10_i64).prop_map(|back| Step::Compact { back }),
        1 => Just(Step::CompactionsEnd),
        1 => any::<bool>().prop_map(|on| Step::Alarm { on }),
        1 => (0..3_u8).prop_map(|name| Step::Role { name }),
        1 => (0..3_u8).prop_map(|name| Step::User { name }),
        1 => Just(Step::Empty),
        1 => (1..9_u32).prop_map(|ttl| Step::Restart { ttl }),
        1 => Just(Step::Copy),
        2 => Just(Step::Ship),
    ]
}

fn key(number: u8) -> Bytes {
    vec![b'k', number].into()
}

fn request(step: &Step, revision: i64) -> Option<pb::InternalRaftRequest> {
    let mut request = pb::InternalRaftRequest::default();
    let put = |number: u8, lease| pb::PutRequest {
        key: key(number),
        value: "v".into(),
        lease,
        ..Default::default()
    };
    match step {
        Step::Put { key, lease } => request.put = Some(put(*key, *lease)),
        Step::Delete { from, to } => {
            let (key, range_end) = (key(*from), key(*to));
            request.delete_range = Some(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
        }
        Step::Txn { key: number, other } => {
            let compare = pb::Compare {
                key: key(*other),
                target: pb::compare::CompareTarget::Version as i32,
                result: pb::compare::CompareResult::Greater as i32,
                target_union: Some(pb::compare::TargetUnion::Version(0)),
                ..Default::default()
            };
            let delete = pb::DeleteRangeRequest { key: key(*number), ..Default::default() };
            let operation = |request| vec![pb::RequestOp { request: Some(request) }];
            request.txn = Some(pb::TxnRequest {
                compare: vec![compare],
                success: operation(Request::RequestPut(put(*number, 0))),
                failure: operation(Request::RequestDeleteRange(delete)),
            });
        }
        Step::Grant { lease, ttl } => {
            request.lease_grant = Some(pb::LeaseGrantRequest { id: *lease, ttl: *ttl });
        }
        Step::Revoke { lease } => request.lease_revoke = Some(pb::LeaseRevokeRequest { id: *lease }),
        Step::Checkpoint { lease } => {
            let checkpoints = vec![pb::LeaseCheckpoint { id: *lease, remaining_ttl: 7 }];
            request.lease_checkpoint = Some(Box::new(pb::LeaseCheckpointRequest { checkpoints }));
        }
        Step::Compact { back } => {
            // A compaction at revision 0 deletes nothing, and does not survive a restart.
            let revision = (revision - back).max(1);
            let compaction = pb::CompactionRequest { revision, physical: false };
            request.compaction = Some(Box::new(compaction));
        }
        Step::Alarm { on } => {
            let (action, alarm) = (if *on { 1 } else { 2 }, pb::AlarmType::Nospace as i32);
            request.alarm = Some(Box::new(pb::AlarmRequest { action, member_id: 7, alarm }));
        }
        Step::Role { name } => {
            request.auth_role_add =
                Some(Box::new(pb::InternalRoleAddRequest { name: format!("role{name}").into() }));
        }
        Step::User { name } => {
            let options = Some(authpb::UserAddOptions { no_password: true });
            let user = pb::InternalUserAddRequest {
                name: format!("user{name}").into(),
                options,
                ..Default::default()
            };
            request.auth_user_add = Some(Box::new(user));
        }
        Step::Empty | Step::CompactionsEnd | Step::Restart { .. } | Step::Copy | Step::Ship => return None,
    }
    Some(request)
}

pub struct Member {
    disk: SimDisk,
    pub store: Arc<Store>,
    applier: Applier,
    pub rules: Rules,
    jobs: Vec<CompactionJob>,
    pub last: LogPosition,
    chunk: Option<Builder>,
    /// The Raft log, as uploaded chunks.
    pub shipped: Vec<(Header, Bytes)>,
    /// The full backups, as position, revision and file content.
    pub copies: Vec<(LogPosition, i64, Vec<u8>)>,
    /// The public keys that the chunks are encrypted to.
    pub recipients: Vec<Recipient>,
    /// The state after each entry, starting with the first.
    pub states: Vec<State>,
}

impl Member {
    pub fn new() -> Self {
        Self::open(SimDisk::new(), rules(2))
    }

    fn open(disk: SimDisk, rules: Rules) -> Self {
        let options = backend::Options { initial_map_bytes: 1 << 24, ..Default::default() };
        let backend = Backend::open(Arc::new(disk.clone()), Path::new(FILE), options).unwrap();
        let (store, restored) = Store::open(backend.clone()).unwrap();
        let (store, view) = (Arc::new(store), backend.view());
        let mut lessor = Lessor::new(lease::Options {
            minimum_ttl_seconds: rules.minimum_ttl_seconds.into(),
            persist_checkpoints: rules.persist_checkpoints,
            ..Default::default()
        });
        lessor.restore(apply::restore::leases(&view).unwrap(), restored.attachments);
        let alarms: Alarms = apply::restore::alarms(&view).unwrap();
        let mut users = apply::restore::auth(&view).unwrap();
        if let Some(record) = users.begin() {
            let changes = vec![apply::auth_change(record)];
            backend.append(backend::WriteSet { changes, ..Default::default() });
        }
        let shared =
            Shared::new(Cluster::new(ClusterId(1), 1), alarms, lessor).with_auth(users, Tokens::None);
        let options =
            apply::Options { member: MemberId(7), compat: rules.compat, quota: Quota::Off, bcrypt_cost: 4 };
        let applier = Applier::new(options, backend.clone(), store.clone(), Arc::new(shared));
        let last = backend.consistent_position();
        let jobs = restored.resume_compaction.into_iter().collect();
        let (chunk, shipped, copies, recipients, states) = (None, vec![], vec![], vec![], vec![]);
        Self { disk, store, applier, rules, jobs, last, chunk, shipped, copies, recipients, states }
    }

    pub fn step(&mut self, step: &Step) {
        match step {
            Step::CompactionsEnd => self.end_compactions(),
            Step::Copy => self.copy(),
            Step::Ship => self.ship(),
            Step::Restart { ttl } => {
                self.ship();
                self.store.backend().commit().unwrap();
                let (disk, rules) = (self.disk.clone(), rules(*ttl));
                let (shipped, copies, states) = (
                    std::mem::take(&mut self.shipped),
                    std::mem::take(&mut self.copies),
                    std::mem::take(&mut self.states),
                );
                // The file cannot be open twice.
                *self = Self::new();
                *self = Self { shipped, copies, states, ..Self::open(disk, rules) };
            }
            step => {
                let request = request(step, self.store.current_revision());
                self.apply(request.map_or_else(Bytes::new, |request| request.encode_to_vec().into()));
            }
        }
    }

    fn apply(&mut self, data: Bytes) {
        let entry = Entry { index: self.last.index + 1, term: 2, kind: EntryKind::Normal, data };
        let applied = self.applier.apply(&entry, Duration::ZERO).unwrap();
        if let Some(FollowUp::Compact(job)) = applied.follow_up {
            self.jobs.push(job);
        }
        let (rules, before) = (self.rules, self.last);
        let chunk =
            self.chunk.get_or_insert_with(|| Builder::new(rules, ClusterId(1), MemberId(7), 1, before));
        // Entries are one second apart.
        chunk.push(Moment(entry.index * 1000), &entry);
        self.last = LogPosition { index: entry.index, term: entry.term };
        self.states.push(State::of(&self.store));
    }

    fn end_compactions(&mut self) {
        for mut job in self.jobs.drain(..) {
            while !self.store.compaction_step(&mut job).unwrap().finished {}
        }
    }

    pub fn enable_auth(&mut self) {
        let options = Some(authpb::UserAddOptions { no_password: true });
        let add = pb::InternalUserAddRequest { name: "root".into(), options, ..Default::default() };
        let grant = pb::InternalUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        for request in [
            pb::InternalRaftRequest { auth_user_add: Some(add.into()), ..Default::default() },
            pb::InternalRaftRequest { auth_user_grant_role: Some(grant.into()), ..Default::default() },
            pb::InternalRaftRequest { auth_enable: Some(Default::default()), ..Default::default() },
        ] {
            self.apply(request.encode_to_vec().into());
        }
    }

    pub fn ship(&mut self) {
        self.ship_with(Some(self.store.current_revision()));
    }

    pub fn ship_with(&mut self, revision: Option<i64>) {
        if let Some(chunk) = self.chunk.take() {
            self.shipped.push(chunk.finish(revision, &self.recipients).unwrap());
        }
    }

    pub fn copy(&mut self) {
        let mut image = self.store.backend().snapshot().unwrap();
        let (position, mut file) = (image.position(), Vec::new());
        image.read_to_end(&mut file).unwrap();
        self.copies.push((position, self.store.current_revision(), file));
    }
}
