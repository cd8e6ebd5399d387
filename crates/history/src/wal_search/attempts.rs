//! Collects what the requests in a WAL have tried to do to each key, and under which conditions. It keeps no values.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use kubeobject::Lifecycle;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest};
use proto::mvccpb::KeyValue;
use types::KeyRange;

use super::writes::{Branch, Write, WriteId, visit_writes};
use crate::area::Area;
use crate::churn::TRANSIENT;
use crate::segment::Object;
use crate::{Scope, Selector, helm};

pub struct Attempt {
    pub id: WriteId,
    pub effect: Effect,
    /// It has failed unless all of these held. Comparisons of other keys are left out.
    pub conditions: Box<[Condition]>,
}

#[derive(Clone, Copy)]
pub enum Effect {
    /// `None` keeps the key's value or lease.
    Put {
        value: Option<PutValue>,
        lease: Option<i64>,
    },
    Delete,
    /// The revocation or expiry of the key's lease.
    Expire,
}

#[derive(Clone, Copy)]
pub struct PutValue {
    pub checksum: i64,
    /// Whether it has the mark with which Kubernetes or Helm begins a deletion.
    pub is_terminating: bool,
    pub object: Option<Object>,
}

#[derive(Clone, Copy)]
pub struct Condition {
    pub target: CompareTarget,
    pub result: CompareResult,
    /// For a value, its checksum.
    pub operand: i64,
}

pub struct Attempts<'a> {
    pub by_key: BTreeMap<Bytes, Vec<Attempt>>,
    pub first_index: u64,
    /// The indexes of the puts that [separate incidents](crate::segment::Edit::separates_incidents), in ascending order.
    pub separators: HashMap<Area, Vec<u64>>,
    scope: &'a Scope,
    /// The keys that were put since their last range deletion. Visiting only these keeps the time linear.
    written: BTreeSet<Bytes>,
    attached: HashMap<i64, BTreeSet<Bytes>>,
    granted: HashSet<i64>,
    revoked: HashSet<i64>,
    has_range_deletion: bool,
    has_revocation: bool,
}

impl<'a> Attempts<'a> {
    /// `older` are keys that a snapshot shows to have existed, so that a range deletion may have removed them.
    pub fn new(scope: &'a Scope, older: BTreeSet<Bytes>) -> Self {
        Self {
            by_key: BTreeMap::new(),
            first_index: u64::MAX,
            separators: HashMap::new(),
            scope,
            written: older,
            attached: HashMap::new(),
            granted: HashSet::new(),
            revoked: HashSet::new(),
            has_range_deletion: false,
            has_revocation: false,
        }
    }

    pub fn add(&mut self, index: u64, request: &InternalRaftRequest) {
        self.first_index = self.first_index.min(index);
        if let Some(grant) = &request.lease_grant {
            self.revoked.remove(&grant.id);
            self.granted.insert(grant.id);
        }
        if let Some(revoke) = request.lease_revoke.as_ref().filter(|revoke| revoke.id != 0) {
            self.revoke(WriteId { index, position: 0 }, revoke.id);
        }

        visit_writes(index, request, &mut |id, write, branches| match write {
            Write::Put(put) => self.put(id, put, branches),
            Write::Delete(delete) => self.delete(id, delete, branches),
        });
    }

    pub fn problems(&self) -> impl Iterator<Item = String> + use<> {
        let causes = [
            self.has_range_deletion.then_some("a range deletion"),
            self.has_revocation.then_some("the revocation or expiry of a lease"),
        ];
        causes.into_iter().flatten().map(|cause| {
            format!("the list may be incomplete: the WAL has {cause}, which does not name the keys that it deleted")
        })
    }

    fn put(&mut self, id: WriteId, put: &PutRequest, branches: &[Branch<'_>]) {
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
        let value = PutValue {
            checksum: checksum(&kv.value),
            is_terminating: object.as_ref().is_some_and(|object| object.is_terminating)
                || helm::is_uninstalling(&kv),
            object: object.as_ref().map(Object::of),
        };
        let effect = Effect::Put {
            value: (!put.ignore_value).then_some(value),
            lease: (!put.ignore_lease).then_some(put.lease),
        };
        let attempt = Attempt { id, effect, conditions: conditions(branches, &put.key) };

        if put.lease == 0
            && let Some(area) = self.separated_area(&key, object.as_ref(), &attempt)
        {
            self.separators.entry(area).or_default().push(id.index);
        }
        self.push(key, attempt);
    }

    /// Returns the area in which a put shows that a client has gone on with other work.
    fn separated_area(&self, key: &[u8], object: Option<&Lifecycle>, put: &Attempt) -> Option<Area> {
        let Some(object) = object else { return self.scope.selects(key).then_some(Area::Keys) };

        // Controllers and GitOps tools create objects again while an accident is still going on.
        let is_new = put.expected_revision() == Some(0) && !self.by_key.contains_key(key);
        let is_separator = is_new
            && object.owners.is_empty()
            && self.scope.selects(key)
            && !self.scope.is_any_of(key, &TRANSIENT);
        is_separator.then(|| Area::of_object(self.scope, key))
    }

    fn delete(&mut self, id: WriteId, delete: &DeleteRangeRequest, branches: &[Branch<'_>]) {
        if delete.range_end.is_empty() {
            if self.scope.follows(&delete.key) {
                let conditions = conditions(branches, &delete.key);
                self.push(
                    Bytes::copy_from_slice(&delete.key),
                    Attempt { id, effect: Effect::Delete, conditions },
                );
            }
            return;
        }

        let range = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
        let keys = self.written.range(range.start().clone()..).take_while(|key| range.contains(key));
        let keys = Vec::from_iter(keys.cloned());
        self.has_range_deletion |= self.may_hide_keys(&range);

        for key in keys {
            self.written.remove(&key);
            self.push(key, Attempt { id, effect: Effect::Delete, conditions: Box::default() });
        }
    }

    fn revoke(&mut self, id: WriteId, lease: i64) {
        // All keys of a lease are known if the WAL has its grant. Otherwise, they matter only if they are no churn.
        let keys = self.attached.remove(&lease).unwrap_or_default();
        let is_namespace = |selector: &Selector| matches!(selector, Selector::Namespace(_));
        self.has_revocation |= self.scope.includes_expired
            && !self.granted.contains(&lease)
            && !self.scope.selection.0.iter().all(is_namespace);
        self.revoked.insert(lease);

        let is_attached =
            Condition { target: CompareTarget::Lease, result: CompareResult::Equal, operand: lease };
        for key in keys {
            self.push(key, Attempt { id, effect: Effect::Expire, conditions: [is_attached].into() });
        }
    }

    fn push(&mut self, key: Bytes, attempt: Attempt) {
        self.by_key.entry(key).or_default().push(attempt);
    }

    /// Returns whether the range may have selected keys that the WAL does not name.
    fn may_hide_keys(&self, range: &KeyRange) -> bool {
        let overlaps = |prefix: &[u8]| range.contains(prefix) || range.start().starts_with(prefix);
        self.scope.selection.0.iter().any(|selector| match selector {
            Selector::Key(key) => range.contains(key) && !self.by_key.contains_key(key),
            Selector::Prefix(prefix) => overlaps(prefix),
            Selector::Namespace(_) => self.scope.roots.iter().any(|root| overlaps(root.as_bytes())),
        })
    }
}

impl Attempt {
    pub fn is_deletion(&self) -> bool {
        matches!(self.effect, Effect::Delete | Effect::Expire)
    }

    pub fn is_terminating(&self) -> bool {
        matches!(self.effect, Effect::Put { value: Some(value), .. } if value.is_terminating)
    }

    /// Returns the modification revision that the client expected the key to have.
    pub fn expected_revision(&self) -> Option<i64> {
        let is_expectation = |condition: &&Condition| {
            condition.target == CompareTarget::Mod && condition.result == CompareResult::Equal
        };
        self.conditions.iter().find(is_expectation).map(|condition| condition.operand)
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
