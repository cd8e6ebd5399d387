//! Decides what to do with each key, from its state before a range of revisions, after it, and now.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use client::proto::mvccpb::KeyValue;
use etcdutl::json::Fields as _;
use history::{Keys, Overwrites, Revisions, Scope, Seniority};
use prefix_quota::is_rule_key;
use serde_json::{Value, json};

use super::schedule::Schedule;

pub struct Rules<'a> {
    pub scope: &'a Scope,
    /// The leases that exist now.
    pub leases: BTreeSet<i64>,
    /// Whether a key whose lease is gone is restored without one.
    pub drops_leases: bool,
    /// Whether a key that has changed since the range is restored anyway.
    pub overwrites: bool,
    /// Whether a Kubernetes object is skipped if its old value has a `deletionTimestamp`, and so is a terminating Pod.
    pub skips_terminating: bool,
    /// Whether the sources have a gap in the range. Any write in it may be later than the accident.
    pub spans_gap: bool,
    /// The keys that were created again after the range, and then deleted.
    pub deleted_again: BTreeSet<Bytes>,
    /// Whether no key is re-created, because a gap in or after the range may hide a newer value of it.
    pub skips_creations: bool,
}

/// A write that gives a key its earlier state.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub key: Bytes,
    /// `None` if the key did not exist then.
    pub then: Option<KeyValue>,
    /// The key's current modification revision; 0 if it does not exist.
    pub mod_revision: i64,
    /// Whether this discards a change that was made after the range.
    pub is_forced: bool,
    /// Set in an undo of deletions.
    pub seniority: Option<Seniority>,
}

/// Why a key does not get its earlier state.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Skip {
    Written {
        revision: i64,
    },
    Gap,
    Deleted,
    Unverified,
    LeaseGone,
    Lease,
    /// The key existed without a lease, and has one now.
    GainedLease,
    Terminating,
    TerminatingPod,
    CannotCancel,
    NameInUse,
    NamespaceGone,
    OwnerGone,
    OwnerReplaced,
    QuotaRule,
    NoValue,
    /// The key has a lease in the input of an import, or in the cluster.
    HasLease,
    /// An imported directory cannot have this key, because its hidden files are left out.
    Hidden,
}

/// Whether a key was written again after the value that an undo brings back.
#[derive(Clone, Copy, PartialEq)]
pub enum Outdated {
    /// The request that deleted the key expected another revision of it.
    Yes,
    Maybe,
}

/// Whether Kubernetes controllers can interfere with a plan.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Controllers {
    #[default]
    Unaffected,
    ShouldStop,
    MustStop,
}

/// The deleted keys that are neither restored nor skipped.
#[derive(Clone, Default)]
pub struct Account {
    /// The number of all deletions that were found, restored or not.
    pub deletions: usize,
    pub present: usize,
    /// Those of the present keys that have another value or UID.
    pub different: Vec<Bytes>,
    /// The keys that may be wanted with an earlier value than the undo leaves them.
    pub alternatives: Vec<Alternative>,
    /// The keys of the incidents that were not chosen.
    pub outside: Vec<Bytes>,
    pub churn: usize,
    /// Keys that were not deleted, but overwritten just before or during the deletions.
    pub overwrites: Vec<Overwrites>,
}

#[derive(Clone)]
pub struct Alternative {
    pub key: Bytes,
    /// True if the key was edited shortly before its deletion, and false if it was created again.
    pub is_marked: bool,
    /// The revisions before which it had that value. `None` if only a WAL has them.
    pub revisions: Option<Revisions>,
    /// Whether a forced reversal of those revisions discards no later write, and harms no other object.
    pub is_reversible: bool,
}

/// Warnings by their kind, so that many of one kind can be counted.
#[derive(Default, PartialEq)]
pub struct Notes(pub BTreeMap<&'static str, BTreeSet<String>>);

impl Notes {
    pub fn add(&mut self, kind: &'static str, text: impl Into<String>) {
        self.0.entry(kind).or_default().insert(text.into());
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Default)]
pub struct Plan {
    pub changes: Vec<Change>,
    pub schedule: Schedule,
    /// Whether keys are written even if they have changed since they were read.
    pub is_unguarded: bool,
    pub skipped: Vec<(Bytes, Skip)>,
    /// Whether quota rules differ. They are left alone.
    pub has_quota_rules: bool,
    /// Set if the plan only brings back deleted keys.
    pub account: Option<Account>,
    pub controllers: Controllers,
    /// The keys to be written whose deletions only a WAL shows.
    pub unverified: BTreeSet<Bytes>,
    /// The keys to be written with a value from before a gap, unless it is known to be their last.
    pub outdated: BTreeMap<Bytes, Outdated>,
    pub warnings: Notes,
    /// Why the undo may be incomplete even if no key is skipped.
    pub doubts: Notes,
    /// Where the accident may have deleted more, outside of what the user has chosen.
    pub unchecked: Notes,
}

impl Plan {
    pub fn new(before: &Keys, after: &Keys, now: &Keys, rules: &Rules<'_>) -> Self {
        let mut plan = Self::default();
        for key in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            match rules.decide(key, before.get(key), after.get(key), now.get(key)) {
                Ok(None) => {}
                _ if is_rule_key(key) => plan.has_quota_rules = true,
                Ok(Some(change)) => plan.changes.push(change),
                Err(skip) => plan.skipped.push((key.clone(), skip)),
            }
        }
        plan
    }

    /// Returns whether every key is known to get its earlier state.
    pub fn is_complete(&self) -> bool {
        self.skipped.is_empty()
            && !self.has_quota_rules
            && self.doubts.is_empty()
            && self.account.as_ref().is_none_or(|account| account.different.is_empty())
    }

    /// Returns whether a user who has confirmed `shown` has confirmed this plan too.
    pub fn is_same_as(&self, shown: &Self) -> bool {
        self.changes == shown.changes
            && self.doubts == shown.doubts
            && self.skipped.len() == shown.skipped.len()
    }

    /// Adds the fields `changes` and, if there are any, `skipped`. Keys are in base64, as for other commands.
    pub fn add_json_fields(&self, object: Value) -> Value {
        let record = |key: &Bytes| json!({"key": BASE64_STANDARD.encode(key)});
        let change = |one: &Change| {
            let outdated = self.outdated.get(&one.key).map(|outdated| match outdated {
                Outdated::Yes => "yes",
                Outdated::Maybe => "maybe",
            });
            let forced = one.is_forced.then_some(true);
            record(&one.key).and(json!({"action": one.action().1, "forced": forced, "outdated": outdated}))
        };
        let skip = |(key, skip): &(Bytes, Skip)| record(key).and(json!({"reason": skip.describe().0}));
        object.and(json!({
            "changes": Value::from_iter(self.changes.iter().map(change)),
            "skipped": (!self.skipped.is_empty()).then(|| Value::from_iter(self.skipped.iter().map(skip))),
        }))
    }
}

impl<'a> Rules<'a> {
    pub fn new(scope: &'a Scope) -> Self {
        Self {
            scope,
            leases: BTreeSet::new(),
            drops_leases: false,
            overwrites: false,
            skips_terminating: false,
            spans_gap: false,
            deleted_again: BTreeSet::new(),
            skips_creations: false,
        }
    }

    fn decide(
        &self,
        key: &Bytes,
        before: Option<&KeyValue>,
        after: Option<&KeyValue>,
        now: Option<&KeyValue>,
    ) -> Result<Option<Change>, Skip> {
        let has_lost_lease = before.is_some_and(|kv| kv.lease != 0 && !self.leases.contains(&kv.lease));
        let then = before.map(|kv| KeyValue {
            lease: if has_lost_lease && self.drops_leases { 0 } else { kv.lease },
            ..kv.clone()
        });
        if content(before) == content(after) || content(then.as_ref()) == content(now) {
            return Ok(None);
        }

        // Any such key may be a lock, or decide an election.
        if !self.scope.names(key) {
            let has_lease = |kv: &KeyValue| kv.lease != 0;
            if before.is_some_and(has_lease)
                || before.into_iter().chain(now).any(|kv| self.scope.is_election(kv))
            {
                return Err(Skip::Lease);
            }
            if now.is_some_and(has_lease) {
                return Err(if before.is_some() { Skip::GainedLease } else { Skip::Lease });
            }
        }

        let has_changed = now != after || self.deleted_again.contains(key);
        if has_changed && !self.overwrites {
            return Err(now.map_or(Skip::Deleted, |kv| Skip::Written { revision: kv.mod_revision }));
        }
        let may_be_later = self.spans_gap && now.is_some();
        if may_be_later && !self.overwrites {
            return Err(Skip::Gap);
        }
        if has_lost_lease && !self.drops_leases {
            return Err(Skip::LeaseGone);
        }
        if now.is_none() && self.skips_creations {
            return Err(Skip::Unverified);
        }
        if let (true, Some(before)) = (self.skips_terminating, before) {
            let scope = self.scope;
            if scope.is_terminating(before) {
                return Err(Skip::Terminating);
            }
            if scope.is_any_of(key, &["pods"]) && now.is_some_and(|pod| scope.is_terminating(pod)) {
                return Err(Skip::TerminatingPod);
            }
        }
        Ok(Some(Change {
            key: key.clone(),
            then,
            mod_revision: now.map_or(0, |kv| kv.mod_revision),
            is_forced: has_changed || may_be_later,
            seniority: None,
        }))
    }
}

fn content(kv: Option<&KeyValue>) -> Option<(&Bytes, i64)> {
    kv.map(|kv| (&kv.value, kv.lease))
}

impl Change {
    /// Returns the sign in the preview, and the name in JSON.
    pub fn action(&self) -> (char, &'static str) {
        match (&self.then, self.mod_revision) {
            (None, _) => ('-', "delete"),
            (Some(_), 0) => ('+', "create"),
            (Some(_), _) => ('~', "update"),
        }
    }
}

impl Skip {
    /// Returns the name in JSON, and the text in the preview.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Written { .. } => ("written-again", "kept: written again"),
            Self::Gap => ("gap", "kept: a gap may hide whether it was written after the accident"),
            Self::Deleted => {
                ("deleted-later", "skipped: deleted after these revisions, which --force overrules")
            }
            Self::LeaseGone => ("lease-gone", "skipped: its lease has expired or was revoked"),
            Self::Unverified => (
                "unverified",
                "skipped: a gap may hide a newer value, or a deletion on purpose. --allow-unverified accepts that",
            ),
            Self::Lease | Self::GainedLease => {
                ("lock", "skipped: its lease may hold a lock, so only `undo --exact-key` changes it")
            }
            Self::Terminating => {
                ("terminating", "skipped: its deletion was requested before these revisions")
            }
            Self::TerminatingPod => ("terminating-pod", "skipped: the deletion of a Pod cannot be cancelled"),
            Self::CannotCancel => (
                "cannot-cancel",
                "skipped: its format cannot be edited, and its old value would discard later changes",
            ),
            Self::NameInUse => ("name-in-use", "skipped: another object of this name is terminating"),
            Self::NamespaceGone => (
                "namespace-gone",
                "skipped: its namespace is missing or terminating, so undo that deletion first",
            ),
            Self::OwnerGone => {
                ("owner-gone", "skipped: its owner is deleted or terminating, and is not restored")
            }
            Self::OwnerReplaced => ("owner-replaced", "skipped: its owner now has another UID"),
            Self::NoValue => ("no-value", "skipped: no source has its value, which is older than the WAL"),
            Self::HasLease => ("lease", "skipped: it has a lease, in the input or in the cluster"),
            Self::Hidden => ("hidden", "skipped: it is named like a hidden file"),
            Self::QuotaRule => ("quota-rule", "skipped: it is a quota rule, which only `quota set` writes"),
        }
    }
}

#[cfg(test)]
mod tests {
    use history::{Selection, Selector, escaped};

    use super::*;

    /// Each key has a value, a lease and a modification revision.
    fn keys(keys: &[(&'static str, &'static str, i64, i64)]) -> Keys {
        let kvs = keys.iter().map(|&(key, value, lease, mod_revision)| KeyValue {
            key: key.into(),
            value: value.into(),
            lease,
            mod_revision,
            ..KeyValue::default()
        });
        kvs.map(|kv| (kv.key.clone(), kv)).collect()
    }

    fn outline(plan: &Plan) -> String {
        let changes = plan
            .changes
            .iter()
            .map(|change| format!("{}{}@{}", change.action().0, escaped(&change.key), change.mod_revision));
        Vec::from_iter(changes.chain(plan.skipped.iter().map(|(key, _)| format!("!{}", escaped(key)))))
            .join(" ")
    }

    fn naming(keys: &[&'static str]) -> Scope {
        Scope::new(Selection(keys.iter().map(|key| Selector::Key((*key).into())).collect()))
    }

    #[test]
    fn a_key_with_a_lease_is_changed_only_if_it_is_named() {
        let object = "/registry/leases/shop/leader";
        let then = keys(&[
            ("passed", "a", 7, 2),
            ("released", "a", 7, 3),
            ("seized", "a", 0, 4),
            (object, "a", 0, 5),
        ]);
        let now =
            keys(&[("passed", "b", 8, 6), ("seized", "b", 8, 7), ("taken", "b", 8, 8), (object, "b", 0, 9)]);
        let plan = |scope: &Scope| {
            let rules = Rules { leases: BTreeSet::from([7, 8]), overwrites: true, ..Rules::new(scope) };
            outline(&Plan::new(&then, &now, &now, &rules))
        };

        assert_eq!(plan(&naming(&[])), format!("!{object} !passed !released !seized !taken"));
        assert_eq!(
            plan(&naming(&[object, "released", "taken"])),
            format!("~{object}@9 +released@0 -taken@8 !passed !seized")
        );
    }

    #[test]
    fn only_what_differs_is_written() {
        let then = keys(&[
            ("a", "1", 0, 2),
            ("b", "1", 0, 3),
            ("gone", "1", 7, 4),
            ("over", "1", 8, 5),
            ("renewed", "1", 8, 6),
        ]);
        let now = keys(&[("a", "1", 0, 2), ("b", "2", 0, 9), ("new", "1", 0, 10), ("renewed", "1", 7, 11)]);
        let scope = naming(&["gone", "over", "renewed"]);
        let rules = Rules { leases: BTreeSet::from([7]), ..Rules::new(&scope) };
        assert_eq!(outline(&Plan::new(&then, &now, &now, &rules)), "~b@9 +gone@0 -new@10 !over !renewed");
    }

    #[test]
    fn later_changes_are_kept_unless_forced() {
        let before =
            keys(&[("deleted", "1", 0, 2), ("done", "1", 0, 2), ("outside", "1", 0, 2), ("same", "1", 0, 2)]);
        let after = keys(&[("deleted", "2", 0, 5), ("outside", "1", 0, 2), ("same", "2", 0, 5)]);
        let now =
            keys(&[("done", "1", 0, 9), ("later", "3", 0, 9), ("outside", "3", 0, 9), ("same", "2", 0, 9)]);

        let scope = naming(&[]);
        assert_eq!(outline(&Plan::new(&before, &after, &now, &Rules::new(&scope))), "!deleted !same");
        let forced = Rules { overwrites: true, ..Rules::new(&scope) };
        assert_eq!(outline(&Plan::new(&before, &after, &now, &forced)), "+deleted@0 ~same@9");
    }

    #[test]
    fn only_a_lease_that_is_gone_is_dropped() {
        let before = keys(&[("alive", "1", 7, 2), ("done", "1", 8, 2), ("gone", "1", 8, 2)]);
        let scope = naming(&["alive", "done", "gone"]);
        let rules = Rules { leases: BTreeSet::from([7]), drops_leases: true, ..Rules::new(&scope) };
        let plan = Plan::new(&before, &Keys::new(), &keys(&[("done", "1", 0, 9)]), &rules);

        assert_eq!(outline(&plan), "+alive@0 +gone@0");
        assert_eq!(
            Vec::from_iter(plan.changes.iter().flat_map(|change| &change.then).map(|kv| kv.lease)),
            [7, 0]
        );
    }
}
