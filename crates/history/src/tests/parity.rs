//! Compares what a WAL that cannot be replayed shows with what exact sources show of the same random writes.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::json;

use super::member::Member;
use crate::{Deletion, Findings, Revisions, Sources};

/// The second key is a lock while it has the lease 1.
const PLAIN_KEYS: &[&str] = &["/a", "/lock/1"];
const JOB: &str = "/registry/jobs/n/job";
const SECRET: &str = "/registry/secrets/n/secret";

#[derive(Clone, Debug)]
enum Step {
    /// The lease 0 is none.
    Put {
        key: &'static str,
        value: &'static str,
        lease: i64,
    },
    /// A CronJob controls the Job, which owns the Secret.
    Create {
        key: &'static str,
        has_owner: bool,
    },
    Delete(&'static str),
    DeleteAll,
    /// The lease is then granted again.
    Expire(i64),
}

fn steps(max_len: usize) -> impl Strategy<Value = Vec<Step>> {
    let plain = || prop::sample::select(PLAIN_KEYS);
    let object = || prop::sample::select(vec![JOB, SECRET]);
    let value = prop::sample::select(vec!["on", "off"]);
    let step = prop_oneof![
        6 => (plain(), value, 0..3_i64).prop_map(|(key, value, lease)| Step::Put { key, value, lease }),
        3 => (object(), any::<bool>()).prop_map(|(key, has_owner)| Step::Create { key, has_owner }),
        3 => plain().prop_map(Step::Delete),
        2 => object().prop_map(Step::Delete),
        1 => Just(Step::DeleteAll),
        3 => (1..3_i64).prop_map(Step::Expire),
    ];
    prop::collection::vec(step, 0..max_len)
}

fn member_with_leases() -> Member {
    let mut member = Member::new();
    member.grant(1);
    member.grant(2);
    member
}

fn play(member: &mut Member, steps: &[Step]) {
    for step in steps {
        match *step {
            Step::Put { key, value, lease } => member.put_with_lease(key, value, lease),
            Step::Create { key, has_owner } => create(member, key, has_owner),
            Step::Delete(key) if member.state().contains_key(key.as_bytes()) => member.write(key, None, None),
            Step::Delete(_) => {}
            Step::DeleteAll => member.delete_from("/"),
            Step::Expire(lease) => {
                member.revoke(lease);
                member.grant(lease);
            }
        }
    }
}

/// An object's UID is the revision of its creation.
fn create(member: &mut Member, key: &str, has_owner: bool) {
    if member.state().contains_key(key.as_bytes()) {
        return;
    }

    let owner = match member.state().get(JOB.as_bytes()) {
        Some((_, revision)) => json!({ "kind": "Job", "uid": revision.to_string(), "controller": true }),
        None => json!({ "kind": "CronJob", "uid": "cron", "controller": true }),
    };
    let owners = if has_owner { vec![owner] } else { Vec::new() };
    let metadata = json!({ "uid": (member.revision() + 1).to_string(), "ownerReferences": owners });
    let object = json!({ "apiVersion": "v1", "kind": "Thing", "metadata": metadata });
    member.write(key, Some(&object.to_string()), Some(0));
}

/// Returns the search that knows every revision and request, and the one that has only a WAL for `compacted`.
fn search_both(compacted: &[Step], later: &[Step]) -> [Findings; 2] {
    let mut whole = member_with_leases();
    whole.cut();
    play(&mut whole, compacted);
    play(&mut whole, later);
    // Only a replay knows which deletions were expiries.
    whole.compact();
    let current = whole.snapshot();
    let wal_dir = whole.wal_dir();
    let exact =
        whole.search(&Sources { current: Some(&current), wal_dir: Some(&wal_dir), ..Sources::default() });

    let mut purged = member_with_leases();
    purged.purge();
    play(&mut purged, compacted);
    purged.compact();
    play(&mut purged, later);
    [exact, purged.search_wal_without_compacting(Vec::new())]
}

/// Returns each key's deleted values, the oldest first.
fn deleted_values(found: &Findings, is_wanted: fn(&Deletion) -> bool) -> Vec<(Bytes, Bytes)> {
    let wanted = found.deletions.all.iter().filter(|deletion| is_wanted(deletion));
    let mut values =
        Vec::from_iter(wanted.map(|one| (one.key.clone(), one.value(Revisions::ALL).unwrap().value)));
    values.sort_by_key(|(key, _)| key.clone());
    values
}

fn incidents(found: &Findings) -> Vec<(BTreeSet<Bytes>, usize)> {
    Vec::from_iter(found.incidents.iter().map(|incident| (incident.keys.clone(), incident.missing)))
}

proptest! {
    #![proptest_config(super::config())]

    #[test]
    fn a_wal_gives_the_incidents_and_the_churn_of_the_exact_history(steps in steps(40)) {
        let [exact, from_wal] = search_both(&steps, &[]);

        let is_listed = |deletion: &Deletion| !deletion.grouping.is_churn;
        prop_assert_eq!(deleted_values(&from_wal, is_listed), deleted_values(&exact, is_listed));
        prop_assert_eq!(incidents(&from_wal), incidents(&exact));
        prop_assert_eq!((from_wal.churn, from_wal.present_again), (exact.churn, exact.present_again));
    }

    #[test]
    fn a_wal_and_the_uncompacted_history_have_each_deletion_once(compacted in steps(25), later in steps(25)) {
        let [exact, joined] = search_both(&compacted, &later);

        prop_assert_eq!(deleted_values(&joined, |_| true), deleted_values(&exact, |_| true));
    }

    #[test]
    fn a_wal_hides_no_plain_key_that_a_snapshot_alone_lists(
        older in steps(10),
        purged in steps(6),
        newer in steps(12),
    ) {
        let mut member = member_with_leases();
        play(&mut member, &older);
        let nightly = member.snapshot();
        play(&mut member, &purged);
        member.purge();
        play(&mut member, &newer);
        let joined = member.search_wal_beside(vec![&nightly]);

        let current = member.snapshot();
        let alone = member.search(&Sources { current: Some(&current), snapshots: vec![&nightly], ..Sources::default() });
        let lists = |found: &Findings, key: &str| found.incidents.iter().any(|one| one.keys.contains(key.as_bytes()));
        for key in PLAIN_KEYS.iter().filter(|key| !member.state().contains_key(key.as_bytes())) {
            prop_assert!(lists(&joined, key) || !lists(&alone, key), "{key}");
        }
    }
}
