//! Divides the changes of a plan into transactions, and orders them. There is no I/O here.
//!
//! Invariants:
//! - A transaction has at most one object of each Kubernetes resource. A client whose watch ends within a revision
//!   resumes after it, and would never see the other objects.
//! - No object is written before its owner, which would let the garbage collector delete it. Nor is a volume written
//!   before its claim, which would release it.
//! - Keys with different leases return in separate revisions, in the order of their [`history::Seniority`]. They may be the
//!   candidates of an election, which the oldest key wins, and two keys of one revision would both win.
//! - Other keys are written in order, in as few transactions as a server accepts.

mod object;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use client::proto::mvccpb::KeyValue;
use history::{Keys, Scope, helm};
use object::{Object, Phase};

use super::plan::Change;

/// The maximum number of keys per transaction, below the default `--max-txn-ops`.
pub const MAX_TXN_KEYS: usize = 100;
/// The maximum size of a transaction, below the default `--max-request-bytes`.
const MAX_TXN_BYTES: usize = 1 << 20;

#[derive(Default)]
pub struct Schedule {
    /// A stage begins when the previous one is complete. Its transactions are independent of each other.
    pub stages: Vec<Vec<Transaction>>,
    /// Whether running controllers could do lasting harm between two transactions.
    pub needs_stopped_controllers: bool,
}

pub struct Transaction {
    /// Indexes into the changes of the plan.
    pub changes: Range<usize>,
    /// Whether nothing is lost if a controller writes these objects first.
    pub is_dispensable: bool,
}

impl Schedule {
    /// Also sorts the changes into the order of writing.
    pub fn new(changes: &mut Vec<Change>, scope: &Scope, now: &Keys) -> Self {
        let unsorted = std::mem::take(changes);
        let mut objects = Vec::new();
        for change in &unsorted {
            match Object::new(change, scope, now) {
                Some(object) => objects.push(object),
                None => changes.push(change.clone()),
            }
        }
        changes.sort_by_key(|change| leased(change).map(|kv| (change.seniority, kv.create_revision)));
        let order = object::order(&mut objects);

        if fit_into_transaction(&unsorted) && have_distinct_resources(&objects) {
            changes.extend(order.iter().map(|index| objects[*index].change.clone()));
            return Self::in_batches(changes);
        }

        let heads = combine(&objects, &order);
        let mut stages = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for index in order {
            let head = heads[index];
            stages.entry(objects[head].stage).or_default().entry(head).or_default().push(&objects[index]);
        }

        let mut schedule = Self::in_batches(changes);
        schedule.needs_stopped_controllers = separates_state_from_owner(&objects, &heads)
            || may_hide_owners(&objects)
            || may_write_token_early(&objects, &heads)
            || may_leave_orphans(&objects);
        for stage in stages.into_values() {
            let transactions = stage.into_values().map(|together| {
                let start = changes.len();
                changes.extend(together.iter().map(|object| object.change.clone()));
                Transaction {
                    changes: start..changes.len(),
                    is_dispensable: together.iter().all(|object| object.is_dispensable()),
                }
            });
            schedule.stages.push(transactions.collect());
        }
        assert_eq!(changes.len(), unsorted.len());
        schedule
    }

    /// Schedules an import, whose keys have no leases and may be written in any order. Moves the deletions to the end,
    /// where they wait until all values are written.
    pub fn concurrent(changes: &mut [Change]) -> Self {
        let is_deletion = |change: &Change| change.then.is_none();
        changes.sort_by_key(is_deletion);

        // The transaction that has both values and deletions gets a stage between the other two.
        let mut stages = BTreeMap::<_, Vec<_>>::new();
        for txn in Self::in_batches(changes).stages.into_iter().flatten() {
            let ends = [txn.changes.start, txn.changes.end - 1].map(|index| is_deletion(&changes[index]));
            stages.entry(ends).or_default().push(txn);
        }
        Self { stages: stages.into_values().collect(), ..Self::default() }
    }

    fn in_batches(changes: &[Change]) -> Self {
        let mut schedule = Self::default();
        let mut start = 0;
        for end in 1..=changes.len() {
            if !changes.get(start..=end).is_some_and(fit_into_transaction) {
                schedule.stages.push(vec![Transaction { changes: start..end, is_dispensable: false }]);
                start = end;
            }
        }
        schedule
    }

    pub fn is_atomic(&self) -> bool {
        self.stages.iter().flatten().count() <= 1
    }
}

/// A single change always fits, because it cannot be divided.
pub fn fit_into_transaction<'a>(changes: impl IntoIterator<Item = &'a Change>) -> bool {
    let mut keys = 0;
    let mut bytes = 0;
    let mut lease = None;
    for change in changes {
        if leased(change).is_some_and(|kv| *lease.get_or_insert(kv.lease) != kv.lease) {
            return false;
        }

        keys += 1;
        bytes += request_bytes(change);
    }
    keys == 1 || (keys <= MAX_TXN_KEYS && bytes <= MAX_TXN_BYTES)
}

/// The key counts twice, because it appears in both the transaction's comparison and its write.
pub fn request_bytes(Change { key, then, .. }: &Change) -> usize {
    2 * key.len() + then.as_ref().map_or(0, |then| then.value.len())
}

/// Returns the value to be written, if it has a lease.
fn leased(change: &Change) -> Option<&KeyValue> {
    change.then.as_ref().filter(|kv| kv.lease != 0)
}

/// Under an unknown key root, any two objects may be of the same resource.
fn have_distinct_resources<'a>(objects: impl IntoIterator<Item = &'a Object<'a>>) -> bool {
    let mut seen = HashSet::new();
    objects.into_iter().all(|object| seen.insert(object.location.map(|location| location.resource_id())))
}

/// Where possible, adds an object to the transaction of its only prerequisite, so that no controller can create a
/// substitute in between. For each object, returns the first one of its transaction.
fn combine(objects: &[Object<'_>], order: &[usize]) -> Vec<usize> {
    let mut heads = Vec::from_iter(0..objects.len());
    let mut transactions = vec![Vec::<&Object<'_>>::new(); objects.len()];
    for &index in order {
        let object = &objects[index];
        if let [first] = object.prerequisites[..]
            && object.is_created()
            && objects[first].stage.phase == object.stage.phase
            && objects[first].stage < object.stage
        {
            let together = || transactions[heads[first]].iter().copied().chain([object]);
            if have_distinct_resources(together()) && fit_into_transaction(together().map(|each| each.change))
            {
                heads[index] = heads[first];
            }
        }
        transactions[heads[index]].push(object);
    }
    heads
}

/// A controller that sees the owner alone may generate a new password, or an empty volume. In a cycle of owners, the
/// garbage collector sees the dependent alone.
fn separates_state_from_owner(objects: &[Object<'_>], heads: &[usize]) -> bool {
    objects.iter().zip(heads).filter(|(object, _)| object.is_created()).any(|(object, head)| {
        let mut apart = object.prerequisites.iter().filter(|first| heads[**first] != *head);
        apart.any(|first| object.holds_data() || object.is_custom() || objects[*first].stage >= object.stage)
    })
}

/// Encryption hides owner references. The usual owners of Secrets and ConfigMaps are custom resources.
fn may_hide_owners(objects: &[Object<'_>]) -> bool {
    let created = || objects.iter().filter(|object| object.is_created());
    let has_custom = created().any(Object::is_custom);
    created().filter(|object| helm::Record::of(&object.change.key).is_none()).any(|object| {
        object.lifecycle.is_encrypted && (has_custom || !object.is_any_of(&["secrets", "configmaps"]))
    })
}

/// A ServiceAccount can wait for its owner or its Namespace, and encryption hides which Secrets are its tokens.
fn may_write_token_early(objects: &[Object<'_>], heads: &[usize]) -> bool {
    let created = || objects.iter().zip(heads).filter(|(object, _)| object.is_created());
    let mut late_accounts = HashMap::<_, Vec<_>>::new();
    for (account, &head) in created().filter(|(object, _)| object.is_any_of(&["serviceaccounts"])) {
        if objects[head].stage.phase > Phase::ServiceAccounts {
            late_accounts.entry(account.namespace()).or_default().push((&account.change.key, head));
        }
    }

    created().filter(|(object, _)| object.is_any_of(&["secrets"])).any(|(secret, &head)| {
        let Some(accounts) = late_accounts.get(&secret.namespace()) else { return false };
        let may_be_any = secret.lifecycle.is_encrypted && helm::Record::of(&secret.change.key).is_none();
        let named = secret.service_account_key();
        accounts.iter().any(|&(key, other)| {
            let may_be_token = may_be_any || named.as_ref().is_some_and(|named| key == named);
            may_be_token && other != head && objects[other].stage >= objects[head].stage
        })
    })
}

/// Controllers may fill a Namespace again before it is deleted.
fn may_leave_orphans(objects: &[Object<'_>]) -> bool {
    let is_managed =
        |object: &Object<'_>| object.is_namespace_default() || !object.lifecycle.owners.is_empty();
    objects.iter().any(|object| object.stage.phase == Phase::DeleteContainers)
        && objects.iter().any(|object| object.change.then.is_none() && is_managed(object))
}
