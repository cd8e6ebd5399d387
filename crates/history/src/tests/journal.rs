//! Joins snapshots and a WAL.

use proptest::prelude::*;

use super::member::{Member, State, query};
use crate::{Cause, Findings, Lineage, Sources};

const KEYS: &[&str] = &["/a", "/b", "/c", "/d", "unselected"];

#[derive(Clone, Debug)]
enum Step {
    Put(&'static str),
    Delete(&'static str),
    DeleteFrom(&'static str),
    Compact,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || prop::sample::select(KEYS);
    prop_oneof![
        8 => key().prop_map(Step::Put),
        3 => key().prop_map(Step::Delete),
        1 => key().prop_map(Step::DeleteFrom),
        2 => Just(Step::Compact),
        1 => Just(Step::Snapshot),
    ]
}

proptest! {
    #![proptest_config(super::config())]

    #[test]
    fn a_search_reports_the_naive_history(steps in prop::collection::vec(step(), 1..40), has_wal: bool) {
        check(&steps, has_wal);
    }
}

fn check(steps: &[Step], has_wal: bool) {
    let mut member = Member::new();
    let mut snapshots = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        match step {
            Step::Put(key) => member.write(key, Some(&number.to_string()), None),
            Step::Delete(key) => member.write(key, None, None),
            Step::DeleteFrom(key) => member.delete_from(key),
            Step::Compact => member.compact(),
            Step::Snapshot => snapshots.push(member.snapshot()),
        }
    }

    let current = member.snapshot();
    let findings = member.search(&Sources {
        current: Some(&current),
        snapshots: snapshots.iter().collect(),
        wal_dir: has_wal.then(|| member.wal_dir()).as_deref(),
        ..Sources::default()
    });
    check_rows(&member, &findings);

    // A revision is known exactly if, and only if, a source has it.
    let journal = &findings.journal;
    for revision in 2..=member.revision() {
        let mut all = snapshots.iter().chain([&current]);
        let has_source = has_wal || all.any(|one| one.compacted < revision && revision <= one.revision);
        let is_in_gap = journal.gaps().any(|gap| gap.contains(revision));
        assert_eq!(journal.revisions().contains(revision) && !is_in_gap, has_source, "revision {revision}");
        assert!(!is_in_gap || !findings.coverage.problems.is_empty());
    }

    for earlier in &snapshots {
        assert_ne!(Lineage::of(earlier, &current).unwrap(), Lineage::Foreign);
    }
}

/// The rows must lead from state to state, and each key that stays deleted must be in an incident.
fn check_rows(member: &Member, findings: &Findings) {
    let selected = |revision: i64| -> State {
        member.states[revision as usize]
            .clone()
            .into_iter()
            .filter(|(key, _)| key.starts_with(b"/"))
            .collect()
    };

    let mut state = selected(findings.journal.start.revision);
    let mut last = 0;
    for row in findings.rows(&query()) {
        assert!(last < row.revisions.first);
        last = row.revisions.last;
        assert!(row.cause == Cause::Gap || row.revisions.first == last);
        assert_eq!(state, selected(row.revisions.first - 1));

        for change in &row.changes {
            let key = &change.key;
            assert_eq!(row.before(change).unwrap().map(|kv| (kv.value, kv.mod_revision)), state.remove(key));
            state.extend(row.after(change).unwrap().map(|kv| (kv.key, (kv.value, kv.mod_revision))));

            let is_listed = findings.incidents.iter().any(|incident| incident.keys.contains(key));
            assert!(is_listed || member.state().contains_key(key));
        }
        assert_eq!(state, selected(last));
    }
    assert_eq!(state, selected(member.revision()));
}
