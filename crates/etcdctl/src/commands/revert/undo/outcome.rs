//! Decides what becomes of each deleted key. There is no I/O here, apart from reading the old values.
//!
//! Invariants:
//! - Each deleted key is counted once: as restored, skipped, present again, outside the revisions, or churn.
//! - No key is deleted. A key that exists is written only to remove the marks of its deletion.
//! - An unverified deletion only leads to the creation of a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::proto::mvccpb::KeyValue;
use history::{Deletion, Deletions, Keys, Revisions, Scope, escaped, find_marks};
use kubeobject::{Location, Owner, without_deletion_marks};
use prefix_quota::is_rule_key;

use super::object_checks;
use crate::commands::revert::plan::{Account, Alternative, Change, Plan, Skip};

const UNVERIFIED: &str = "A WAL records requests without their results, so an unverified value may come from a write \
    that failed or was denied.";
const OUTDATED: &str = "Some values are from an older snapshot, and may be outdated. After a range deletion, its keys \
    return even if they were rightly deleted earlier.";

/// The deleted keys, divided by a range of revisions.
pub struct Choice<'a> {
    pub scope: &'a Scope,
    /// In the order of their deletion, so that owners come first.
    pub keys: Vec<Chosen<'a>>,
    outside: Vec<&'a Deletion>,
    shares_revisions: bool,
    /// The number of objects outside the range that have come back already.
    undone: usize,
    churn: usize,
    /// The key of each deleted object.
    pub keys_by_uid: BTreeMap<&'a str, &'a Bytes>,
    /// The start of a `history` command that reads the same sources.
    pub history_command: String,
}

pub struct Chosen<'a> {
    pub deletion: &'a Deletion,
    pub value: KeyValue,
    /// Whether the key came back, and was deleted again after the range.
    is_deleted_again: bool,
    /// Other deletions of the key, whose values do not return.
    others: Vec<&'a Deletion>,
    /// Whether the object was edited while it was terminating.
    pub has_late_edit: bool,
}

enum Outcome {
    Write(KeyValue),
    Present { differs: bool },
    Skipped(Skip),
}

impl<'a> Choice<'a> {
    pub fn new(deletions: &'a Deletions, revisions: Revisions) -> Result<Self, history::Error> {
        let Deletions { scope, all } = deletions;
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        all.iter().for_each(|deletion| by_key.entry(&deletion.key).or_default().push(deletion));

        let keys_by_uid = all.iter().filter_map(|deletion| Some((deletion.uid()?, &deletion.key))).collect();
        let mut choice = Self {
            scope,
            keys: Vec::new(),
            outside: Vec::new(),
            shares_revisions: false,
            undone: 0,
            churn: 0,
            keys_by_uid,
            history_command: String::new(),
        };
        let is_chosen = |deletion: &&Deletion| !deletion.is_churn && deletions.is_chosen(deletion, revisions);
        for of_key in by_key.into_values() {
            let Some(first) = of_key.iter().copied().find(is_chosen) else {
                match of_key.into_iter().rfind(|deletion| !deletion.is_churn) {
                    Some(deletion) if deletion.is_undone() => choice.undone += 1,
                    Some(deletion) => choice.outside.push(deletion),
                    None => choice.churn += 1,
                }
                continue;
            };

            // An object with another UID, or an unknown one, is probably a copy. The original is wanted.
            let is_comparable = first.object.as_ref().is_none_or(|object| !object.is_encrypted);
            let is_same = |other: &Deletion| is_comparable && other.uid() == first.uid();
            let deletion =
                of_key.iter().copied().rfind(|other| is_same(other) && is_chosen(other)).unwrap_or(first);
            let others =
                Vec::from_iter(of_key.into_iter().filter(|other| other.sequence() != deletion.sequence()));
            let mut later =
                others.iter().filter(|other| other.sequence() > deletion.sequence() && !is_chosen(other));

            // Removing the copy of a whole namespace is no decision against its original objects.
            let is_deliberate =
                |other: &Deletion| !other.is_churn && !scope.is_container(&deletions.origin(other).key);
            let is_settled = |other: &Deletion| other.sequence() < deletion.sequence() && other.is_undone();
            let value = deletion.value(revisions)?;
            choice.keys.push(Chosen {
                deletion,
                is_deleted_again: later.any(|other| is_same(other) || is_deliberate(other)),
                others: others.into_iter().filter(|other| !other.is_churn && !is_settled(other)).collect(),
                has_late_edit: deletion
                    .last_value()?
                    .is_some_and(|last| object_checks::is_edited(&value, &last)),
                value,
            });
        }

        choice.shares_revisions = revisions.first < 0
            || choice.outside.iter().any(|other| revisions.contains(deletions.origin(other).began));
        choice.keys.sort_by_key(|chosen| chosen.deletion.sequence());
        Ok(choice)
    }

    /// Returns the keys whose current values a plan needs.
    pub fn required_keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::from_iter(self.open_outside().map(|deletion| deletion.key.clone()));
        for chosen in &self.keys {
            keys.push(chosen.value.key.clone());
            keys.extend(self.locate(chosen).and_then(|object| object.namespace_key()).map(Bytes::from));
            keys.extend(
                owners(chosen).iter().filter_map(|owner| self.keys_by_uid.get(&*owner.uid).copied().cloned()),
            );
        }
        keys
    }

    /// Returns the keys that may hold the CRDs, the volumes and the other owners of the objects.
    pub fn related_keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for (chosen, object) in self.keys.iter().filter_map(|chosen| Some((chosen, self.locate(chosen)?))) {
            keys.extend(object.definition_key());
            keys.extend(object_checks::volume_key(&object, &chosen.value));
            keys.extend(owners(chosen).iter().flat_map(|owner| owner.likely_keys(&object)));
        }
        keys.into_iter().map(Bytes::from).collect()
    }

    fn open_outside(&self) -> impl Iterator<Item = &'a Deletion> {
        self.outside
            .iter()
            .copied()
            .filter(|deletion| deletion.ended.is_none() && !self.is_pod(&deletion.key))
    }

    fn is_pod(&self, key: &[u8]) -> bool {
        self.scope.is_any_of(key, &["pods"])
    }

    fn locate(&self, chosen: &Chosen<'a>) -> Option<Location<'a>> {
        chosen.deletion.object.as_ref().and(self.scope.roots.locate(&chosen.deletion.key))
    }

    pub fn plan(&self, now: &Keys, leases: &BTreeSet<i64>, is_forced: bool) -> Plan {
        let mut outcomes = Vec::from_iter(
            self.keys.iter().map(|chosen| self.decide(chosen, now.get(&chosen.value.key), leases, is_forced)),
        );
        let afterwards = self.skip_orphans(&mut outcomes, now, is_forced);

        let mut plan = Plan::default();
        let mut account = Account {
            present: self.undone,
            different: Vec::new(),
            alternatives: Vec::new(),
            outside: self.outside.iter().map(|deletion| deletion.key.clone()).collect(),
            shares_revisions: self.shares_revisions,
            churn: self.churn,
        };
        let marks = find_marks(&Vec::from_iter(self.keys.iter().map(|chosen| chosen.deletion)));
        for ((chosen, outcome), mark) in self.keys.iter().zip(outcomes).zip(marks) {
            let key = chosen.value.key.clone();
            self.note_other_deletions(chosen, &mut plan);
            if matches!(outcome, Outcome::Write(_) | Outcome::Present { differs: false }) {
                account
                    .alternatives
                    .extend(mark.map(|mark| self.alternative(chosen, Some(mark), &afterwards)));
            }

            match outcome {
                Outcome::Skipped(skip) => plan.skipped.push((key, skip)),
                Outcome::Present { differs: false } => account.present += 1,
                Outcome::Present { differs: true } => {
                    if let Some(object) = self.locate(chosen) {
                        object_checks::check_replaced_claim(&object, &chosen.value, &now[&key], &mut plan);
                    }
                    account.present += 1;
                    account.alternatives.extend(
                        chosen.deletion.has_value.then(|| self.alternative(chosen, None, &afterwards)),
                    );
                    account.different.push(key);
                }
                Outcome::Write(value) => {
                    if chosen.deletion.is_unverified() {
                        assert!(!now.contains_key(&key), "an unverified value replaces no key");
                        plan.warnings.add("unverified", UNVERIFIED);
                        plan.unverified.insert(key.clone());
                    }
                    if chosen.deletion.is_in_gap {
                        plan.doubts.add(
                            "gap",
                            if chosen.deletion.is_unverified() { OUTDATED } else { super::GAP_WARNING },
                        );
                    }
                    if let Some(object) = self.locate(chosen) {
                        let written = object_checks::Written {
                            chosen,
                            object,
                            value: &value,
                            is_created: !now.contains_key(&key),
                        };
                        written.check(self, &afterwards, &mut plan);
                    }

                    let mod_revision = now.get(&key).map_or(0, |kv| kv.mod_revision);
                    plan.changes.push(Change {
                        key,
                        then: Some(value),
                        mod_revision,
                        is_forced: chosen.is_deleted_again,
                    });
                }
            }
        }

        let terminating = self
            .open_outside()
            .filter_map(|deletion| now.get(&deletion.key))
            .filter(|kv| self.scope.is_terminating(kv));
        for key in terminating.map(|kv| escaped(&kv.key)) {
            let text = format!(
                "The deletion of {key} is not part of this undo, and continues when its controller runs."
            );
            plan.warnings.add("terminating", text);
        }
        object_checks::check_helm_records(self, &mut plan);
        Plan { account: Some(account), ..plan }
    }

    fn note_other_deletions(&self, Chosen { deletion, others, .. }: &Chosen<'_>, plan: &mut Plan) {
        let has_later = others.iter().any(|other| other.sequence() > deletion.sequence());
        if deletion.is_repeated || !others.is_empty() {
            let notes = if has_later { &mut plan.doubts } else { &mut plan.unchecked };
            let (key, began) = (escaped(&deletion.key), Revisions::only(deletion.began).in_words());
            notes.add(
                "repeated",
                format!(
                    "{key} was deleted more than once. Only its value from before {began} is considered."
                ),
            );
        }
    }

    /// Describes the value from before `mark`, or else the deleted value of a key that was created again.
    fn alternative(&self, chosen: &Chosen<'a>, mark: Option<i64>, afterwards: &Keys) -> Alternative {
        let Deletion { key, began, ended, uninstall_began, .. } = chosen.deletion;
        let first = mark.or(*uninstall_began).unwrap_or(*began);
        let revisions =
            (!chosen.deletion.is_unverified()).then(|| Revisions { first, last: ended.unwrap_or(*began) });

        // Most other objects can own something, which Kubernetes deletes when their UID changes.
        let is_only_data =
            chosen.deletion.object.is_none() || self.scope.is_any_of(key, &["secrets", "configmaps"]);
        let is_safe = (mark.is_some() || is_only_data) && self.why_orphaned(chosen, afterwards).is_none();
        Alternative {
            key: key.clone(),
            is_marked: mark.is_some(),
            revisions,
            is_reversible: is_safe && ended.is_some(),
        }
    }

    fn decide(
        &self,
        chosen: &Chosen<'_>,
        now: Option<&KeyValue>,
        leases: &BTreeSet<i64>,
        is_forced: bool,
    ) -> Outcome {
        let Chosen { deletion, value, is_deleted_again, .. } = chosen;
        let current = now.and_then(|kv| self.scope.object(kv)).unwrap_or_default();
        let is_same_object = current.uid.as_deref() == deletion.uid();
        if let Some(now) = now.filter(|_| !current.is_terminating) {
            // Controllers update the status of a restored object at once.
            let is_back = is_same_object
                && current.uid.is_some()
                && (now.create_revision == value.create_revision || !object_checks::is_edited(value, now));
            return Outcome::Present {
                differs: !deletion.has_value || (now.value != value.value && !is_back),
            };
        }

        let written = match now {
            _ if is_rule_key(&value.key) => Err(Skip::QuotaRule),
            _ if !deletion.has_value => Err(Skip::NoValue),
            _ if *is_deleted_again && !is_forced => Err(Skip::Deleted),
            Some(_) if !is_same_object => Err(Skip::NameInUse),
            Some(now) if deletion.is_unverified() => Err(Skip::Written { revision: now.mod_revision }),
            Some(now) => self.cancel(chosen, now),
            None if self.scope.is_terminating(value) => self.cancel(chosen, value).or(Err(Skip::Terminating)),
            None if value.lease == 0 || leases.contains(&value.lease) => Ok(value.clone()),
            None if self.scope.includes_expired => Ok(KeyValue { lease: 0, ..value.clone() }),
            None => Err(Skip::LeaseGone),
        };
        written.map_or_else(Outcome::Skipped, Outcome::Write)
    }

    fn cancel(&self, chosen: &Chosen<'_>, terminating: &KeyValue) -> Result<KeyValue, Skip> {
        if self.is_pod(&terminating.key) {
            return Err(Skip::TerminatingPod);
        }

        let before = chosen.deletion.object.as_ref().filter(|object| !object.is_terminating);
        let value =
            match without_deletion_marks(&terminating.value, before.map_or(&[], |object| &object.finalizers))
            {
                Some(value) => value.into(),
                // The request to delete it is its only change.
                None if before.is_some()
                    && (terminating.create_revision, terminating.version)
                        == (chosen.value.create_revision, chosen.value.version + 1) =>
                {
                    chosen.value.value.clone()
                }
                None => return Err(Skip::CannotCancel),
            };
        Ok(KeyValue { value, ..terminating.clone() })
    }

    /// Skips the objects that Kubernetes would delete again. Returns the keys as they will be after the undo.
    fn skip_orphans(&self, outcomes: &mut [Outcome], now: &Keys, is_forced: bool) -> Keys {
        loop {
            let mut afterwards = now.clone();
            for outcome in &*outcomes {
                if let Outcome::Write(kv) = outcome {
                    afterwards.insert(kv.key.clone(), kv.clone());
                }
            }

            let mut is_settled = true;
            for (chosen, outcome) in self.keys.iter().zip(&mut *outcomes) {
                if matches!(outcome, Outcome::Write(_))
                    && let Some(skip) = self.why_orphaned(chosen, &afterwards)
                    && (skip == Skip::NamespaceGone || !is_forced)
                {
                    (*outcome, is_settled) = (Outcome::Skipped(skip), false);
                }
            }
            if is_settled {
                return afterwards;
            }
        }
    }

    pub fn is_gone(&self, key: &[u8], keys: &Keys) -> bool {
        keys.get(key).is_none_or(|kv| self.scope.is_terminating(kv))
    }

    fn why_orphaned(&self, chosen: &Chosen<'a>, afterwards: &Keys) -> Option<Skip> {
        let object = self.locate(chosen)?;
        if object.namespace_key().is_some_and(|key| self.is_gone(key.as_bytes(), afterwards)) {
            return Some(Skip::NamespaceGone);
        }

        let why_lost = |owner: &Owner| {
            let stored = match self.keys_by_uid.get(&*owner.uid) {
                Some(key) if self.is_gone(key, afterwards) => return Some(Skip::OwnerGone),
                Some(key) => &afterwards[*key],
                None => owner.likely_keys(&object).iter().find_map(|key| afterwards.get(key.as_bytes()))?,
            };
            match self.scope.object(stored)? {
                found if found.is_terminating => Some(Skip::OwnerGone),
                found => (found.uid? != owner.uid).then_some(Skip::OwnerReplaced),
            }
        };
        // One remaining owner is enough.
        owners(chosen).iter().map(why_lost).collect::<Option<Vec<_>>>()?.pop()
    }
}

fn owners<'a>(chosen: &Chosen<'a>) -> &'a [Owner] {
    chosen.deletion.object.as_ref().map_or(&[], |object| &object.owners)
}
