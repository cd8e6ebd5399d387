//! Collects what the requests in a WAL have tried to do to each key, and under which conditions. It keeps no values.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest};
use proto::mvccpb::KeyValue;
use types::KeyRange;

use super::writes::{Branch, Operation, writes};
use crate::churn::TRANSIENT;
use crate::{Scope, Selector};

pub struct Attempt {
    /// Its [entry](crate::Revisions::at_wal_index).
    pub at: i64,
    /// Its position among the writes of that entry.
    pub position: usize,
    pub effect: Effect,
    /// It has failed unless all of these held. Comparisons of other keys are left out.
    pub conditions: Box<[Condition]>,
}

#[derive(Clone, Copy)]
pub enum Effect {
    Put {
        /// `None` keeps the key's value.
        checksum: Option<i64>,
        /// `None` keeps the key's lease.
        lease: Option<i64>,
        /// Whether the value is terminating or encrypted.
        may_begin_deletion: bool,
    },
    Delete,
    /// The revocation or expiry of the key's lease.
    Expire,
}

#[derive(Clone, Copy)]
pub struct Condition {
    pub target: CompareTarget,
    pub result: CompareResult,
    /// For a value, its checksum.
    pub operand: i64,
}

#[derive(Default)]
pub(crate) struct Attempts {
    pub by_key: BTreeMap<Bytes, Vec<Attempt>>,
    /// The first entry.
    pub first: i64,
    /// The entries that may have deleted selected keys without naming them, each with a description.
    pub unnamed: Vec<(i64, &'static str)>,
    /// The entries that may have deleted a selected key, unless that would be churn whatever else has happened.
    pub deletions: Vec<i64>,
    scope: Scope,
    /// The keys that were put since their last range deletion. Visiting only these keeps the time linear.
    written: BTreeSet<Bytes>,
    attached: HashMap<i64, BTreeSet<Bytes>>,
    granted: HashSet<i64>,
    revoked: HashSet<i64>,
}

impl Attempts {
    /// `older` are keys that a snapshot shows to have existed, so that a range deletion may have removed them.
    pub fn new(scope: &Scope, older: BTreeSet<Bytes>) -> Self {
        Self { scope: scope.clone(), written: older, ..Self::default() }
    }

    pub fn add(&mut self, at: i64, request: &InternalRaftRequest) {
        self.first = self.first.min(at);
        if let Some(grant) = &request.lease_grant {
            self.revoked.remove(&grant.id);
            self.granted.insert(grant.id);
        }
        if let Some(revoke) = request.lease_revoke.as_ref().filter(|revoke| revoke.id != 0) {
            self.revoke(at, revoke.id);
        }

        for (position, write) in writes(request).iter().enumerate() {
            match write.operation {
                Operation::Put(put) => self.put(at, position, put, &write.branches),
                Operation::Delete(delete) => self.delete(at, position, delete, &write.branches),
            }
        }
    }

    /// Returns the revision that the entry `at` expected the key to have, if it expected the key to exist.
    pub fn expected_revision(&self, key: &Bytes, at: i64) -> Option<i64> {
        let attempts = self.by_key.get(key)?;
        let later = &attempts[attempts.partition_point(|attempt| attempt.at < at)..];
        let of_entry = later.iter().take_while(|attempt| attempt.at == at);
        of_entry.filter_map(Attempt::expected_revision).find(|revision| *revision > 0)
    }

    fn put(&mut self, at: i64, position: usize, put: &PutRequest, branches: &[Branch<'_>]) {
        if !self.scope.follows(&put.key) || self.revoked.contains(&put.lease) {
            return;
        }

        let key = Bytes::copy_from_slice(&put.key);
        if put.lease != 0 {
            self.attached.entry(put.lease).or_default().insert(key.clone());
        }
        self.written.insert(key.clone());

        let kv = KeyValue { key: key.clone(), value: put.value.clone(), ..KeyValue::default() };
        let object = self.scope.object(&kv);
        let effect = Effect::Put {
            checksum: (!put.ignore_value).then(|| checksum(&put.value)),
            lease: (!put.ignore_lease).then_some(put.lease),
            may_begin_deletion: object.is_some_and(|object| object.is_terminating || object.is_encrypted),
        };
        self.push(key, Attempt { at, position, effect, conditions: conditions(branches, &put.key) });
    }

    fn delete(&mut self, at: i64, position: usize, delete: &DeleteRangeRequest, branches: &[Branch<'_>]) {
        let attempt = |conditions| Attempt { at, position, effect: Effect::Delete, conditions };
        if delete.range_end.is_empty() {
            if self.scope.follows(&delete.key) {
                self.push(Bytes::copy_from_slice(&delete.key), attempt(conditions(branches, &delete.key)));
            }
            return;
        }

        let range = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
        let keys = self.written.range(range.start().clone()..).take_while(|key| range.contains(key));
        let keys = Vec::from_iter(keys.cloned());
        if self.may_hide_keys(&range) {
            self.unnamed.push((at, "a range deletion"));
        }

        for key in keys {
            self.written.remove(&key);
            self.push(key, attempt(Box::default()));
        }
    }

    fn revoke(&mut self, at: i64, lease: i64) {
        // All keys of a lease are known if the WAL has its grant. Otherwise, they matter only if they are no churn.
        let keys = self.attached.remove(&lease).unwrap_or_default();
        let is_namespace = |selector: &Selector| matches!(selector, Selector::Namespace(_));
        let has_plain_keys = !self.scope.selection.0.iter().all(is_namespace);
        if self.scope.includes_expired && has_plain_keys && !self.granted.contains(&lease) {
            self.unnamed.push((at, "the revocation or expiry of a lease"));
        }
        self.revoked.insert(lease);

        let is_attached =
            Condition { target: CompareTarget::Lease, result: CompareResult::Equal, operand: lease };
        for key in keys {
            let conditions = [is_attached].into();
            self.push(key, Attempt { at, position: 0, effect: Effect::Expire, conditions });
        }
    }

    fn push(&mut self, key: Bytes, attempt: Attempt) {
        let is_ignored_expiry = matches!(attempt.effect, Effect::Expire) && !self.scope.includes_expired;
        let is_churn = is_ignored_expiry || self.scope.is_any_of(&key, &TRANSIENT);
        if attempt.is_deletion() && self.scope.selects(&key) && (!is_churn || self.scope.singles_out(&key)) {
            self.deletions.push(attempt.at);
        }
        self.by_key.entry(key).or_default().push(attempt);
    }

    /// Returns whether the range may have selected keys that the WAL does not name.
    fn may_hide_keys(&self, range: &KeyRange) -> bool {
        let overlaps = |prefix: &[u8]| range.contains(prefix) || range.start().starts_with(prefix);
        self.scope.selection.0.iter().any(|selector| match selector {
            Selector::Key(key) => range.contains(key) && !self.by_key.contains_key(key),
            // A printed command stands for a whole incident, although it can name only the keys that are known.
            Selector::Single(key) => range.contains(key),
            Selector::Prefix(prefix) => overlaps(prefix),
            Selector::Namespace(_) => self.scope.roots.iter().any(|root| overlaps(root.as_bytes())),
        })
    }
}

impl Attempt {
    pub fn is_deletion(&self) -> bool {
        matches!(self.effect, Effect::Delete | Effect::Expire)
    }

    pub fn needs_earlier_value(&self) -> bool {
        !matches!(self.effect, Effect::Put { checksum: Some(_), may_begin_deletion: false, .. })
    }

    /// Returns the modification revision that the client expected the key to have. It is 0 for an absent key.
    pub fn expected_revision(&self) -> Option<i64> {
        let mut equalities = self.conditions.iter().filter(|one| one.result == CompareResult::Equal);
        equalities.find_map(|one| match (one.target, one.operand) {
            (CompareTarget::Mod, _) | (CompareTarget::Create | CompareTarget::Version, 0) => {
                Some(one.operand)
            }
            _ => None,
        })
    }
}

impl Condition {
    /// Returns `None` if the comparison says nothing about this key.
    fn of(compare: &Compare, key: &[u8]) -> Option<Self> {
        if compare.key != key || !compare.range_end.is_empty() {
            return None;
        }

        let target = CompareTarget::try_from(compare.target).ok()?;
        let result = CompareResult::try_from(compare.result).ok()?;
        let operand = match (target, &compare.target_union) {
            (CompareTarget::Version, Some(TargetUnion::Version(number)))
            | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
            | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
            | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
            (CompareTarget::Value, Some(TargetUnion::Value(value)))
                if matches!(result, CompareResult::Equal | CompareResult::NotEqual) =>
            {
                checksum(value)
            }
            (CompareTarget::Value, _) => return None,
            _ => 0,
        };
        Some(Self { target, result, operand })
    }

    /// Every comparison of a value fails for an absent key, so `!=` on a value has no negation here.
    fn negated(self) -> Option<Self> {
        let (result, operand) = match self.result {
            CompareResult::NotEqual if self.target == CompareTarget::Value => return None,
            CompareResult::NotEqual => (CompareResult::Equal, self.operand),
            CompareResult::Equal => (CompareResult::NotEqual, self.operand),
            CompareResult::Greater => (CompareResult::Less, self.operand.checked_add(1)?),
            CompareResult::Less => (CompareResult::Greater, self.operand.checked_sub(1)?),
        };
        Some(Self { result, operand, ..self })
    }
}

/// Never returns 0, which stands for an absent key.
fn checksum(value: &[u8]) -> i64 {
    i64::from(crc32c::crc32c(value)) + 1
}

fn conditions(branches: &[Branch<'_>], key: &[u8]) -> Box<[Condition]> {
    let mut all = Vec::new();
    for branch in branches {
        match branch {
            Branch::Success(compares) => {
                all.extend(compares.iter().filter_map(|one| Condition::of(one, key)))
            }
            Branch::Failure([only]) => all.extend(Condition::of(only, key).and_then(Condition::negated)),
            Branch::Failure(_) => {}
        }
    }
    all.into()
}
