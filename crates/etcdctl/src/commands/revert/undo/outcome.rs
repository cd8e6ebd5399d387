//! Decides what becomes of each deleted key. There is no I/O here, apart from reading the old values.
//!
//! Invariants:
//! - Each deleted key is counted once: as restored, skipped, present again, outside the revisions, or churn.
//! - No key is deleted. A key that exists is written only to remove the marks of its deletion.
//! - A key is re-created only if its history is known from its deletion until now, or the user accepts that it is not.
//! - An unverified deletion only leads to the creation of a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::proto::mvccpb::KeyValue;
use history::{Deletion, Deletions, Keys, Position, Revisions, Scope, escaped, find_marks};
use kubeobject::{Location, Owner, without_deletion_marks};
use prefix_quota::is_rule_key;

use super::later::LaterHistory;
use super::{Undo, object_checks};
use crate::commands::revert::plan::{Account, Alternative, Change, Outdated, Plan, Skip};

const UNVERIFIED: &str = "A WAL records requests without their results, so an unverified value may come from a write \
    that failed or was denied.";
const FROM_SNAPSHOT: &str = "Some values are from an older snapshot. The list marks those that may be outdated. After a \
    range deletion, the snapshot's keys return even if they were rightly deleted earlier.";

/// The deleted keys, divided by a range of revisions.
pub struct Choice<'a> {
    pub scope: &'a Scope,
    pub undo: &'a Undo,
    /// In the order of their deletion, so that owners come first.
    pub keys: Vec<Chosen<'a>>,
    /// The other deleted keys.
    account: Account,
    /// Those of them that may still be terminating.
    open_outside: Vec<Bytes>,
    /// The key of each deleted object.
    pub keys_by_uid: BTreeMap<&'a str, &'a Bytes>,
}

pub struct Chosen<'a> {
    pub deletion: &'a Deletion,
    pub value: KeyValue,
    /// Whether the key came back, and was deleted again after the range.
    is_deleted_again: bool,
    /// Whether the key has a later deletion, or a chosen one with another value. Those values do not return.
    may_be_wrong: bool,
    /// Whether an earlier deletion was not undone. The user has seen that incident.
    has_earlier: bool,
    /// The object's last value, if it was written while it was terminating.
    pub last_value: Option<KeyValue>,
}

enum Outcome {
    Write(KeyValue),
    Present { differs: bool },
    Skipped(Skip),
}

impl<'a> Choice<'a> {
    pub fn new(
        undo: &'a Undo,
        deletions: &'a Deletions,
        revisions: Revisions,
    ) -> Result<Self, history::Error> {
        let Deletions { scope, all } = deletions;
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        all.iter().for_each(|deletion| by_key.entry(&deletion.key).or_default().push(deletion));

        let keys_by_uid = all.iter().filter_map(|deletion| Some((deletion.uid()?, &deletion.key))).collect();
        let mut choice = Self {
            scope,
            undo,
            keys: Vec::new(),
            account: Account { deletions: all.len(), ..Account::default() },
            open_outside: Vec::new(),
            keys_by_uid,
        };
        let is_chosen =
            |deletion: &&Deletion| !deletion.grouping.is_churn && deletions.is_chosen(deletion, revisions);
        for mut of_key in by_key.into_values() {
            of_key.sort_by_key(|deletion| deletion.end());
            let Some(first) = of_key.iter().copied().find(is_chosen) else {
                match of_key.into_iter().rfind(|deletion| !deletion.grouping.is_churn) {
                    Some(deletion) if deletion.is_undone() => choice.account.present += 1,
                    Some(deletion) => {
                        choice.account.outside.push(deletion.key.clone());
                        if deletion.ended.is_none() && !scope.is_any_of(&deletion.key, &["pods"]) {
                            choice.open_outside.push(deletion.key.clone());
                        }
                    }
                    None => choice.account.churn += 1,
                }
                continue;
            };

            // An object with another UID, or an unknown one, is probably a copy. The original is wanted.
            // But --accept-wal-values chooses all incidents, however old, and promises the last values.
            let is_wanted = |other: &Deletion| undo.accepts_wal_values || is_same(other, first);
            let deletion = *of_key.iter().rfind(|one| is_chosen(one) && is_wanted(one)).unwrap_or(&first);
            let mut earlier =
                of_key.iter().filter(|other| other.end() < deletion.end() && !other.is_undone());
            let mut later = of_key.iter().filter(|other| other.end() > deletion.end());

            // Removing the copy of a whole namespace is no decision against its original objects.
            let is_deliberate = |other: &Deletion| {
                !other.grouping.is_churn && !scope.is_container(&deletions.origin(other).key)
            };
            let is_against = |other: &Deletion| is_same(other, deletion) || is_deliberate(other);
            let is_rival =
                |other: &&Deletion| is_chosen(other) && other.before.identity != deletion.before.identity;
            choice.keys.push(Chosen {
                deletion,
                is_deleted_again: later.clone().any(|other| !is_chosen(other) && is_against(other)),
                may_be_wrong: later.any(|other| !other.grouping.is_churn) || earlier.clone().any(is_rival),
                has_earlier: earlier.any(|other| !other.grouping.is_churn),
                value: deletion.value(revisions)?,
                last_value: deletion.last_value()?,
            });
        }

        choice.keys.sort_by_key(|chosen| chosen.deletion.sequence());
        Ok(choice)
    }

    /// Returns the keys whose current values a plan needs.
    pub fn required_keys(&self) -> Vec<Bytes> {
        let mut keys = self.open_outside.clone();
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

    pub fn locate(&self, chosen: &Chosen<'a>) -> Option<Location<'a>> {
        chosen.deletion.before.object.as_ref().and(self.scope.roots.locate(&chosen.deletion.key))
    }

    pub fn plan(&self, now: &Keys, leases: &BTreeSet<i64>, later: &LaterHistory) -> Plan {
        let crosses_gap =
            |chosen: &Chosen<'_>| !now.contains_key(&chosen.value.key) && self.crosses_gap(chosen, later);
        let decide = |chosen: &Chosen<'_>| match self.decide(chosen, now.get(&chosen.value.key), leases) {
            Outcome::Write(_) if crosses_gap(chosen) && !self.undo.may_cross_gaps() => {
                Outcome::Skipped(Skip::Unverified)
            }
            outcome => outcome,
        };
        let mut outcomes = Vec::from_iter(self.keys.iter().map(decide));
        let afterwards = self.skip_orphans(&mut outcomes, now);

        let mut plan = Plan::default();
        let mut account = self.account.clone();
        let marks = find_marks(&Vec::from_iter(self.keys.iter().map(|chosen| chosen.deletion)));
        for ((chosen, outcome), mark) in self.keys.iter().zip(outcomes).zip(marks) {
            let key = chosen.value.key.clone();
            note_other_deletions(chosen, self.undo, &mut plan);
            let is_kept = matches!(outcome, Outcome::Present { differs: true });
            if is_kept && chosen.deletion.has_value() {
                account.alternatives.push(self.alternative(chosen, None, &afterwards));
            } else if mark.is_some() && !is_kept && !matches!(outcome, Outcome::Skipped(_)) {
                account.alternatives.push(self.alternative(chosen, mark, &afterwards));
            }

            match outcome {
                Outcome::Skipped(skip) => plan.skipped.push((key, skip)),
                Outcome::Present { differs: false } => account.present += 1,
                Outcome::Present { differs: true } => {
                    if let Some(object) = self.locate(chosen) {
                        object_checks::check_replaced_claim(&object, &chosen.value, &now[&key], &mut plan);
                    }
                    account.present += 1;
                    account.different.push(key);
                }
                Outcome::Write(value) => {
                    let mod_revision = now.get(&key).map_or(0, |kv| kv.mod_revision);
                    if chosen.deletion.is_unverified() {
                        assert!(!now.contains_key(&key), "an unverified value replaces no key");
                        plan.warnings.add("unverified", UNVERIFIED);
                        plan.unverified.insert(key.clone());
                    }
                    if chosen.deletion.is_in_gap && mod_revision == 0 {
                        note_value_from_before_gap(chosen, &mut plan);
                    } else if chosen.deletion.is_in_gap {
                        plan.doubts.add("gap", super::GAP_WARNING);
                    } else if crosses_gap(chosen) {
                        plan.unchecked.add("later gap", super::LATER_GAP_WARNING);
                        plan.outdated.insert(key.clone(), Outdated::Maybe);
                    }
                    object_checks::check_written(self, chosen, &value, now, &afterwards, &mut plan);

                    let is_forced = chosen.is_deleted_again;
                    let seniority = Some(chosen.deletion.seniority());
                    plan.changes.push(Change { key, then: Some(value), mod_revision, is_forced, seniority });
                }
            }
        }

        let outside = self.open_outside.iter().filter_map(|key| now.get(key));
        for key in outside.filter(|kv| self.scope.is_terminating(kv)).map(|kv| escaped(&kv.key)) {
            let text = format!(
                "The deletion of {key} is not part of this undo, and continues when its controller runs."
            );
            plan.warnings.add("terminating", text);
        }
        object_checks::check_helm_records(self, &mut plan);
        Plan { account: Some(account), ..plan }
    }

    /// Returns whether a gap may hide a newer value of the key. A WAL's deletion needs a consent of its own.
    fn crosses_gap(&self, Chosen { deletion, .. }: &Chosen<'_>, later: &LaterHistory) -> bool {
        let removed = deletion.ended.map_or(later.sources_end + 1, Position::number);
        let may_be_deleted_again = removed <= later.unknown_until && !self.undo.is_forced;
        !deletion.is_unverified() && (deletion.is_in_gap || may_be_deleted_again)
    }

    /// Describes the value from before `mark`, or else the deleted value of a key that was created again.
    fn alternative(&self, chosen: &Chosen<'a>, mark: Option<i64>, afterwards: &Keys) -> Alternative {
        let Deletion { key, began, ended, grouping, .. } = chosen.deletion;
        let revisions = match *began {
            Position::Revision(revision) => Some(Revisions {
                first: mark.or(grouping.uninstall_began).unwrap_or(revision),
                last: ended.unwrap_or(*began).number(),
            }),
            Position::WalIndex(_) => None,
        };

        // A key that was created again may have been repaired, so no command is suggested that replaces it.
        let is_safe = mark.is_some() && self.why_orphaned(chosen, afterwards).is_none();
        let is_reversible = is_safe && ended.is_some();
        Alternative { key: key.clone(), is_marked: mark.is_some(), revisions, is_reversible }
    }

    fn decide(&self, chosen: &Chosen<'_>, now: Option<&KeyValue>, leases: &BTreeSet<i64>) -> Outcome {
        let Chosen { deletion, value, is_deleted_again, .. } = chosen;
        let current = now.and_then(|kv| self.scope.object(kv)).unwrap_or_default();
        let is_same_object = current.uid.as_deref() == deletion.uid();
        if let Some(now) = now.filter(|_| !current.is_terminating) {
            // Controllers update the status of a restored object at once.
            let is_back = is_same_object
                && current.uid.is_some()
                && (now.create_revision == value.create_revision || !object_checks::is_edited(value, now));
            let is_equal = deletion.has_value() && (now.value == value.value || is_back);
            return Outcome::Present { differs: !is_equal || (value.lease == 0 && now.lease != 0) };
        }

        let written = match now {
            _ if is_rule_key(&value.key) => Err(Skip::QuotaRule),
            _ if !deletion.has_value() => Err(Skip::NoValue),
            _ if *is_deleted_again && !self.undo.is_forced => Err(Skip::Deleted),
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
        if self.scope.is_any_of(&terminating.key, &["pods"]) {
            return Err(Skip::TerminatingPod);
        }

        let before = chosen.deletion.before.object.as_ref().filter(|object| !object.is_terminating);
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
    fn skip_orphans(&self, outcomes: &mut [Outcome], now: &Keys) -> Keys {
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
                    && (skip == Skip::NamespaceGone || !self.undo.is_forced)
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

fn is_same(other: &Deletion, one: &Deletion) -> bool {
    one.before.object.as_ref().is_none_or(|object| !object.is_encrypted) && other.uid() == one.uid()
}

fn note_value_from_before_gap(Chosen { deletion, value, .. }: &Chosen<'_>, plan: &mut Plan) {
    plan.doubts.add("gap", if deletion.is_unverified() { FROM_SNAPSHOT } else { super::GAP_WARNING });

    let outdated = match deletion.wal.expected_revision {
        Some(expected) if expected == value.mod_revision => return,
        Some(expected) if expected > value.mod_revision => {
            plan.doubts.add("outdated", format!(
                "{} returns with its OUTDATED value of revision {}. It was changed in revision {expected}, which no source has.",
                escaped(&value.key),
                value.mod_revision
            ));
            Outdated::Yes
        }
        Some(_) | None => Outdated::Maybe,
    };
    plan.outdated.insert(value.key.clone(), outdated);
}

fn note_other_deletions(chosen @ Chosen { deletion, .. }: &Chosen<'_>, undo: &Undo, plan: &mut Plan) {
    let notes = match (chosen.may_be_wrong, chosen.has_earlier) {
        (true, _) => &mut plan.doubts,
        (false, true) => &mut plan.unchecked,
        (false, false) => return,
    };
    notes.add("repeated", format!(
        "{} was deleted more than once. Only its value from before {} is considered. `{}` shows the others.",
        escaped(&deletion.key),
        Revisions::only(deletion.began.number()).in_words(),
        undo.history_of(&[&deletion.key], None)
    ));
}

fn owners<'a>(chosen: &Chosen<'a>) -> &'a [Owner] {
    chosen.deletion.before.object.as_ref().map_or(&[], |object| &object.owners)
}
