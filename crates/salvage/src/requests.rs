//! Decodes the requests in the log, and collects in one pass what the later steps need to know about all of them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

use apply::replay::changes_auth;
use backend::BucketId;
use bytes::Bytes;
use membership::{ConfChange, EntryError};
use prost::Message as _;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp};
use proto::raftpb;
use types::{Entry, EntryKind, MemberId, Version};

use crate::Error;
use crate::database::Database;
use crate::log::Log;
use crate::records::fingerprint;

/// Returns the request of an entry, or `None` if it has none that concerns v3 data.
pub fn request(entry: &Entry) -> Option<InternalRaftRequest> {
    membership::decode_entry(entry.data.clone()).ok().flatten().filter(|_| entry.kind == EntryKind::Normal)
}

/// Returns the operations of a put, delete or transaction, as a transaction would hold them.
pub fn operations(request: &InternalRaftRequest) -> Vec<RequestOp> {
    let put = request.put.clone().map(Op::RequestPut);
    let delete = || request.delete_range.clone().map(Op::RequestDeleteRange);
    let op = put.or_else(|| request.txn.clone().map(Op::RequestTxn)).or_else(delete);
    op.into_iter().map(|op| RequestOp { request: Some(op) }).collect()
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

/// Facts about all requests in the log.
#[derive(Default)]
pub struct Survey {
    /// The entry that holds each put, by fingerprint. It is `None` if several entries hold the same put.
    pub puts: HashMap<u64, Option<u64>>,
    /// The first and last entry that put a value of some length under some key, by the fingerprint of key and length.
    pub value_lengths: HashMap<u64, RangeInclusive<u64>>,
    /// The keys of puts with `ignore_value`, whose stored values match no request.
    pub kept_values: HashSet<Bytes>,
    /// The entries that may have created a revision.
    pub writes: Vec<u64>,
    /// The entries that grant a lease, with its ID and TTL, or that revoke one, with its ID.
    pub leases: Vec<(u64, i64, Option<i64>)>,
    /// The entries that change auth data or the cluster version.
    pub settings: Vec<u64>,
    pub last_auth_change: u64,
    /// The entries that enable or disable authentication.
    pub auth_switches: Vec<(u64, bool)>,
    /// The last login, which shows that authentication was enabled at that entry.
    pub last_login: u64,
    /// The highest auth revision with which a request was sent. It counts the changes to users and roles.
    pub highest_auth_revision: u64,
    /// The entries that write without credentials after an entry that enabled authentication.
    pub anonymous_writes: Vec<u64>,
    /// The last such entry that changes users or roles.
    pub last_anonymous_auth_change: Option<u64>,
    /// The alarms that an entry raises, as member and type.
    pub raised_alarms: HashSet<(u64, i32)>,
    pub cluster_version: Option<Version>,
    /// The highest revision that a request mentions.
    pub highest_revision: i64,
    /// The members of the cluster after the last entry. Empty if they are unknown.
    pub members: BTreeSet<u64>,
}

impl Survey {
    /// Reads all entries. Those that cannot be decoded are removed from the log.
    pub fn new(log: &mut Log, database: &Database) -> Result<Self, Error> {
        let mut survey = Self::default();
        let stored = database.rows(BucketId::Members);
        survey
            .members
            .extend(stored.filter_map(|(id, _)| u64::from_str_radix(str::from_utf8(id).ok()?, 16).ok()));
        if let Some(state) = log.conf_state.as_ref().filter(|_| survey.members.is_empty()) {
            survey.members.extend(state.voters.iter().chain(&state.learners));
        }
        for index in log.indexes().collect::<Vec<_>>() {
            let entry = log.entry(index)?;
            if entry.kind != EntryKind::Normal {
                survey.add_conf_change(&entry);
                continue;
            }
            match membership::decode_entry(entry.data) {
                Ok(Some(request)) => survey.add(index, &request),
                Err(EntryError::Undecodable { .. }) => log.forget(index),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(survey)
    }

    fn add_conf_change(&mut self, entry: &Entry) {
        let Ok(change) = raftpb::ConfChange::decode(entry.data.clone()) else { return };
        match ConfChange::decode(&change) {
            Ok(ConfChange::Add(member)) => drop(self.members.insert(member.id.0)),
            Ok(ConfChange::Remove(MemberId(id))) => drop(self.members.remove(&id)),
            _ => {}
        }
    }

    fn add(&mut self, index: u64, request: &InternalRaftRequest) {
        let operations = operations(request);
        for put in puts(&operations) {
            if put.ignore_value {
                self.kept_values.insert(Bytes::copy_from_slice(&put.key));
                continue;
            }
            let holder = self.puts.entry(put_fingerprint(put)).or_insert(Some(index));
            *holder = holder.filter(|holder| *holder == index);
            let similar =
                self.value_lengths.entry(fingerprint(&put.key, put.value.len())).or_insert(index..=index);
            *similar = *similar.start()..=index;
        }

        let is_anonymous = request.header.as_ref().is_none_or(|header| header.username.is_empty());
        let lacks_credentials =
            is_anonymous && self.auth_switches.last().is_some_and(|(_, enables)| *enables);
        if may_write(&operations) || request.lease_revoke.is_some() {
            self.writes.push(index);
            if lacks_credentials {
                self.anonymous_writes.push(index);
            }
        }
        if lacks_credentials && changes_auth(request) {
            self.last_anonymous_auth_change = Some(index);
        }

        self.leases.extend(request.lease_grant.as_ref().map(|grant| (index, grant.id, Some(grant.ttl))));
        self.leases.extend(request.lease_revoke.as_ref().map(|revoke| (index, revoke.id, None)));
        if changes_auth(request) {
            self.last_auth_change = index;
        }
        if operations.is_empty() && (changes_auth(request) || request.cluster_version_set.is_some()) {
            self.settings.push(index);
        }
        if request.auth_enable.is_some() || request.auth_disable.is_some() {
            self.auth_switches.push((index, request.auth_enable.is_some()));
        }
        if let Some(header) = &request.header {
            self.highest_auth_revision = self.highest_auth_revision.max(header.auth_revision);
        }
        if request.authenticate.is_some() {
            self.last_login = index;
        }
        if let Some(set) = &request.cluster_version_set {
            self.cluster_version = set.ver.parse().ok().or(self.cluster_version);
        }
        if let Some(alarm) = &request.alarm
            && alarm.action == proto::etcdserverpb::alarm_request::AlarmAction::Activate as i32
        {
            self.raised_alarms.insert((alarm.member_id, alarm.alarm));
        }
        // A client can send any number, so ignore those that no cluster reaches.
        let compared = request.txn.iter().flat_map(|txn| &txn.compare).filter_map(|compare| {
            use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
            match compare.target_union {
                Some(TargetUnion::ModRevision(revision)) if compare.result == CompareResult::Equal as i32 => {
                    Some(revision)
                }
                _ => None,
            }
        });
        let mentioned = compared.chain(request.compaction.as_ref().map(|compaction| compaction.revision));
        self.highest_revision =
            mentioned.filter(|revision| *revision < 1 << 48).fold(self.highest_revision, i64::max);
    }
}
