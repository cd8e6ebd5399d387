//! Decodes the requests in the log, and collects in one pass what the later steps need to know about all of them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

use apply::replay::changes_auth;
use backend::BucketId;
use bytes::Bytes;
use membership::{ConfChange, EntryError};
use prost::Message as _;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{Compare, InternalRaftRequest, PutRequest, RequestOp};
use proto::raftpb;
use types::{Entry, EntryKind, MemberId, Version};

use crate::Error;
use crate::database::Database;
use crate::log::Log;
use crate::records::fingerprint;

/// A client can send any revision. No cluster reaches this one, so it and higher ones are ignored.
const IMPLAUSIBLE_REVISION: i64 = 1 << 48;

/// Passes the request of an entry to `read`. Returns `None` if the entry has none that concerns v3 data.
pub fn with_request<T>(entry: &Entry, read: impl FnOnce(&InternalRaftRequest) -> T) -> Option<T> {
    if entry.kind != EntryKind::Normal {
        return None;
    }
    // `Survey::new` has already treated an undecodable entry as missing.
    membership::with_request(&entry.data, |decoded| decoded.ok()?.as_ref().map(read))
}

/// Returns the operations of a put, delete or transaction, as a transaction would hold them.
pub fn operations(request: &InternalRaftRequest) -> Vec<RequestOp> {
    let operation = if let Some(put) = &request.put {
        Op::RequestPut(put.clone())
    } else if let Some(txn) = &request.txn {
        Op::RequestTxn(txn.clone())
    } else if let Some(delete) = &request.delete_range {
        Op::RequestDeleteRange(delete.clone())
    } else {
        return Vec::new();
    };
    vec![RequestOp { request: Some(operation) }]
}

/// Returns the puts among the operations, in all branches.
pub fn puts(operations: &[RequestOp]) -> Vec<&PutRequest> {
    let mut found = Vec::new();
    for operation in operations {
        match &operation.request {
            Some(Op::RequestPut(put)) => found.push(put),
            Some(Op::RequestTxn(txn)) => {
                found.extend(puts(&txn.success).into_iter().chain(puts(&txn.failure)))
            }
            _ => {}
        }
    }
    found
}

pub fn put_fingerprint(put: &PutRequest) -> u64 {
    fingerprint(&put.key, &put.value[..])
}

/// Returns whether any branch of the operations changes keys.
pub fn may_write(operations: &[RequestOp]) -> bool {
    operations.iter().any(|operation| match &operation.request {
        Some(Op::RequestPut(_) | Op::RequestDeleteRange(_)) => true,
        Some(Op::RequestTxn(txn)) => may_write(&txn.success) || may_write(&txn.failure),
        _ => false,
    })
}

/// Returns the revision of a comparison of the form `mod_revision == revision`.
pub fn expected_mod_revision(compare: &Compare) -> Option<i64> {
    match compare.target_union {
        Some(TargetUnion::ModRevision(revision)) if compare.result == CompareResult::Equal as i32 => {
            Some(revision)
        }
        _ => None,
    }
}

/// An entry that grants or revokes a lease.
pub struct LeaseChange {
    pub index: u64,
    pub id: i64,
    /// `None` for a revocation.
    pub granted_ttl: Option<i64>,
}

/// An entry that enables or disables authentication.
pub struct AuthSwitch {
    pub index: u64,
    pub enables: bool,
}

/// Facts about all requests in the log. An *entry* is given by its index, and lists of entries are in log order.
///
/// A *fingerprint* is a hash that stands for a key and a value, so that the values need not stay in memory.
#[derive(Default)]
pub struct Survey {
    /// The entry that holds each put, by fingerprint. It is `None` if several entries hold the same put.
    pub puts: HashMap<u64, Option<u64>>,
    /// The first and last entry that put a value of some length under some key, by the fingerprint of key and length.
    /// A damaged value no longer matches its own fingerprint, but still matches this one.
    pub value_lengths: HashMap<u64, RangeInclusive<u64>>,
    /// The keys of puts with `ignore_value`, whose stored values match no request.
    pub kept_values: HashSet<Bytes>,
    /// The entries that may have created a revision.
    pub writes: Vec<u64>,
    pub leases: Vec<LeaseChange>,
    /// The entries that change auth data or the cluster version.
    pub settings: Vec<u64>,

    /// The last entry that changes auth data: users, roles, or whether authentication is enabled.
    pub last_auth_change: Option<u64>,
    pub auth_switches: Vec<AuthSwitch>,
    /// The last entry with a login, which shows that authentication was enabled at that point.
    pub last_login: Option<u64>,
    /// The highest auth revision with which a request was sent. It counts the changes to users and roles, from 0.
    pub highest_auth_revision: u64,
    /// The entries that write without credentials after an entry that enabled authentication.
    pub anonymous_writes: Vec<u64>,
    /// The last entry that changes auth data without credentials after an entry that enabled authentication.
    pub last_anonymous_auth_change: Option<u64>,

    /// The alarms that an entry raises, as member and type.
    pub raised_alarms: HashSet<(u64, i32)>,
    /// The last cluster version that an entry sets.
    pub cluster_version: Option<Version>,
    /// The highest revision that a request mentions. The new member must not start below it.
    pub highest_revision: i64,
    /// The members of the cluster after the last entry. `None` if they are unknown.
    pub members: Option<BTreeSet<u64>>,
}

impl Survey {
    /// Reads all entries. Those that cannot be decoded are removed from the log.
    pub fn new(log: &mut Log, database: &Database) -> Result<Self, Error> {
        let mut survey = Self { members: initial_members(log, database), ..Self::default() };

        for index in log.indexes().collect::<Vec<_>>() {
            let entry = log.entry(index)?;
            if entry.kind != EntryKind::Normal {
                survey.add_conf_change(&entry);
                continue;
            }
            membership::with_request(&entry.data, |decoded| match decoded {
                Ok(Some(request)) => survey.add(index, &request),
                Err(EntryError::Undecodable { .. }) => log.forget(index),
                Ok(None) | Err(_) => {}
            });
        }
        Ok(survey)
    }

    fn add_conf_change(&mut self, entry: &Entry) {
        let Some(members) = &mut self.members else { return };
        let Ok(change) = raftpb::ConfChange::decode(entry.data.clone()) else { return };
        match ConfChange::decode(&change) {
            Ok(ConfChange::Add(member)) => drop(members.insert(member.id.0)),
            Ok(ConfChange::Remove(MemberId(id))) => drop(members.remove(&id)),
            _ => {}
        }
    }

    fn add(&mut self, index: u64, request: &InternalRaftRequest) {
        let operations = operations(request);
        for put in puts(&operations) {
            self.add_put(index, put);
        }
        if may_write(&operations) || request.lease_revoke.is_some() {
            self.writes.push(index);
            if self.lacks_credentials(request) {
                self.anonymous_writes.push(index);
            }
        }

        if let Some(grant) = &request.lease_grant {
            self.leases.push(LeaseChange { index, id: grant.id, granted_ttl: Some(grant.ttl) });
        }
        if let Some(revoke) = &request.lease_revoke {
            self.leases.push(LeaseChange { index, id: revoke.id, granted_ttl: None });
        }

        self.add_auth(index, request);
        if operations.is_empty() && (changes_auth(request) || request.cluster_version_set.is_some()) {
            self.settings.push(index);
        }
        if let Some(set) = &request.cluster_version_set
            && let Ok(version) = set.ver.parse()
        {
            self.cluster_version = Some(version);
        }
        if let Some(alarm) = &request.alarm
            && alarm.action == AlarmAction::Activate as i32
        {
            self.raised_alarms.insert((alarm.member_id, alarm.alarm));
        }

        let compared = request.txn.iter().flat_map(|txn| &txn.compare).filter_map(expected_mod_revision);
        let compacted = request.compaction.as_ref().map(|compaction| compaction.revision);
        for revision in compared.chain(compacted).filter(|revision| *revision < IMPLAUSIBLE_REVISION) {
            self.highest_revision = self.highest_revision.max(revision);
        }
    }

    fn add_put(&mut self, index: u64, put: &PutRequest) {
        if put.ignore_value {
            self.kept_values.insert(Bytes::copy_from_slice(&put.key));
            return;
        }

        let holder = self.puts.entry(put_fingerprint(put)).or_insert(Some(index));
        if *holder != Some(index) {
            *holder = None;
        }

        let similar =
            self.value_lengths.entry(fingerprint(&put.key, put.value.len())).or_insert(index..=index);
        *similar = *similar.start()..=index;
    }

    fn add_auth(&mut self, index: u64, request: &InternalRaftRequest) {
        if changes_auth(request) {
            self.last_auth_change = Some(index);
            if self.lacks_credentials(request) {
                self.last_anonymous_auth_change = Some(index);
            }
        }
        if request.auth_enable.is_some() || request.auth_disable.is_some() {
            self.auth_switches.push(AuthSwitch { index, enables: request.auth_enable.is_some() });
        }
        if let Some(header) = &request.header {
            self.highest_auth_revision = self.highest_auth_revision.max(header.auth_revision);
        }
        if request.authenticate.is_some() {
            self.last_login = Some(index);
        }
    }

    /// Returns whether the request names no user, although an earlier entry has enabled authentication.
    fn lacks_credentials(&self, request: &InternalRaftRequest) -> bool {
        let is_anonymous = request.header.as_ref().is_none_or(|header| header.username.is_empty());
        is_anonymous && self.auth_switches.last().is_some_and(|switch| switch.enables)
    }
}

/// Returns the members to which the log's configuration changes are applied, or `None` if no source has all of them.
fn initial_members(log: &Log, database: &Database) -> Option<BTreeSet<u64>> {
    let parse_id = |key: &Bytes| u64::from_str_radix(str::from_utf8(key).ok()?, 16).ok();
    let stored: BTreeSet<_> = database.rows(BucketId::Members).filter_map(|(key, _)| parse_id(key)).collect();
    if database.is_complete(BucketId::Members) && !stored.is_empty() {
        return Some(stored);
    }

    if let Some(state) = &log.conf_state
        && !state.voters.is_empty()
    {
        return Some(state.voters.iter().chain(&state.learners).copied().chain(stored).collect());
    }

    // A cluster's first entries add its first members.
    let has_every_entry = log.term_of(1).is_some() && log.missing_after(0).is_empty();
    if has_every_entry { Some(BTreeSet::new()) } else { None }
}
