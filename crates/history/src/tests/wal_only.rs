//! Searches a WAL whose beginning is purged.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use proptest::prelude::*;
use scratch::{OpenWal, Space};
use serde_json::json;

use super::member::Member;
use crate::{Deletion, Findings, Incident, Revisions, escaped};

const KEYS: &[&str] = &["/a", "/b", "/c"];

fn values(found: &Findings) -> BTreeMap<Bytes, Option<Bytes>> {
    let unverified = found.deletions.all.iter().filter(|deletion| deletion.is_unverified());
    let missing = unverified.filter(|deletion| !found.journal.end.keys.contains_key(&deletion.key));
    let value =
        |deletion: &Deletion| deletion.has_value().then(|| deletion.value(Revisions::ALL).unwrap().value);
    missing.map(|deletion| (deletion.key.clone(), value(deletion))).collect()
}

fn outline(found: &Findings) -> String {
    let pairs = values(found)
        .into_iter()
        .map(|(key, value)| format!("{}={}", escaped(key), escaped(value.unwrap_or("?".into()))));
    Vec::from_iter(pairs).join(" ")
}

/// The last key has revision 4, and the next write gets revision 6.
fn purged_member() -> Member {
    let mut member = Member::new();
    for key in ["/a", "/b", "/registry/secrets/shop/old"] {
        member.write(key, Some("purged"), None);
    }
    member.purge();
    assert_eq!(member.revision(), 5);
    member
}

proptest! {
    #![proptest_config(super::config())]

    /// Each step is a race between clients that have read the same revision, as API servers do.
    #[test]
    fn the_winners_of_races_are_offered(
        steps in prop::collection::vec((prop::sample::select(KEYS), prop::collection::vec(any::<bool>(), 1..4)), 1..25),
    ) {
        let mut member = purged_member();
        let mut lost = BTreeMap::new();
        for (key, clients) in steps {
            let before = member.state().get(key.as_bytes()).cloned();
            let expected = before.as_ref().map_or(0, |(_, revision)| *revision);
            for puts in clients {
                let value = (puts || before.is_none()).then(|| member.index().to_string());
                member.write(key, value.as_deref(), Some(expected));
            }
            lost.insert(Bytes::from(key), before.map(|(value, _)| value).filter(|value| value != "purged"));
        }
        lost.retain(|key, _| !member.state().contains_key(key));

        let found = member.search_wal();
        prop_assert_eq!(values(&found), lost);
        prop_assert!(found.wal_problems.unwrap().is_empty());
    }
}

#[test]
fn later_comparisons_expose_a_failed_write() {
    for stale in [0, 1, 5, 7, 9999] {
        let mut member = purged_member();
        member.write("/c", Some("right"), None);
        member.write("/d", Some("kept"), None);
        member.write("/c", Some("wrong"), Some(stale));
        member.write("/c", None, Some(6));

        assert_eq!(outline(&member.search_wal()), "/c=right", "{stale}");
    }
}

#[test]
fn a_wal_that_ends_early_offers_the_same_value() {
    let mut member = purged_member();
    member.write("/b", Some("first"), None);
    member.write("/c", Some("right"), None);
    member.write("/d", Some("kept"), None);
    member.write("/c", Some("wrong"), Some(6));
    member.write("/c", None, Some(7));
    member.cut();
    member.write("/b", Some("unread"), None);
    std::fs::remove_file(member.segments().pop().unwrap()).unwrap();

    let found = member.search_wal();
    assert_eq!(outline(&found), "/c=right");
    assert!(found.wal_problems.unwrap()[0].contains("the WAL ends at"));
}

#[test]
fn a_failed_creation_is_not_the_value_of_an_older_key() {
    for (key, revision) in [("/a", 2), ("/b", 3)] {
        let mut member = purged_member();
        member.write(key, Some("wrong"), Some(0));
        member.write(key, None, Some(revision));

        assert_eq!(outline(&member.search_wal()), format!("{key}=?"));
    }

    let key = "/registry/secrets/shop/old";
    let mut member = purged_member();
    (0..3).for_each(|_| member.purge());
    member.write(key, Some("wrong"), Some(0));
    member.write(key, Some("right"), Some(4));
    member.write(key, None, Some(member.revision()));
    assert_eq!(outline(&member.search_wal()), format!("{key}=right"));
}

#[test]
fn an_older_deletion_in_a_snapshot_does_not_hide_the_newer_value() {
    for key in ["/a", "/b", "/registry/secrets/shop/old"] {
        let mut member = purged_member();
        member.write(key, None, None);
        let earlier = member.snapshot();
        member.purge();
        member.write(key, Some("newer"), None);
        member.write(key, None, None);

        assert_eq!(outline(&member.search_wal_beside(vec![&earlier])), format!("{key}=newer"));
    }
}

#[test]
fn an_original_that_only_a_snapshot_has_is_listed_beside_its_deleted_copy() {
    let object =
        |uid: &str| json!({ "apiVersion": "v1", "kind": "Thing", "metadata": { "uid": uid } }).to_string();
    for (key, last_uid, incidents) in [
        ("/registry/secrets/shop/db", "original", 1),
        ("/registry/secrets/shop/db", "copy", 2),
        ("/registry/configmaps/shop/db", "copy", 2),
    ] {
        let mut member = purged_member();
        member.write(key, Some(&object("original")), None);
        let nightly = member.snapshot();
        member.write(key, None, None);
        member.purge();
        member.write(key, Some(&object(last_uid)), None);
        member.write(key, None, None);

        assert_eq!(member.search_wal_beside(vec![&nightly]).incidents.len(), incidents, "{key} {last_uid}");
    }
}

/// Each word creates an object under `/registry/`, or deletes it if it begins with `-`. `KEY<NAME` has an owner.
fn group_objects(words: &str) -> String {
    let mut member = purged_member();
    for word in words.split(' ') {
        let mut parts = word.trim_start_matches('-').split('<');
        let path = parts.next().unwrap();
        let owners = Vec::from_iter(parts.map(|uid| json!({ "uid": uid })));
        let metadata = json!({ "uid": path.rsplit('/').next(), "ownerReferences": owners });
        let object = json!({ "apiVersion": "v1", "kind": "Thing", "metadata": metadata }).to_string();

        let key = format!("/registry/{path}");
        match word.starts_with('-') {
            true => member.write(&key, None, None),
            false => member.write(&key, Some(&object), Some(0)),
        }
    }

    let found = member.search_wal();
    let incidents = found.incidents.iter().map(|Incident { selection, keys, .. }| {
        assert!(values(&found).keys().all(|key| selection.contains(key) == keys.contains(key)));
        Vec::from_iter(keys.iter().map(|key| escaped(key).rsplit('/').next().unwrap().to_owned())).join(" ")
    });
    Vec::from_iter(incidents).join(" | ")
}

#[test]
fn deletions_form_incidents_as_in_any_other_source() {
    for (words, expected) in [
        ("roles/n/a roles/n/b roles/m/c -roles/n/a -roles/m/c -roles/n/b", "c | a b"),
        ("roles/n/a roles/n/b roles/n/c -roles/n/a roles/n/new -roles/n/b -roles/n/c", "b c | a"),
        ("roles/n/a roles/n/b -roles/n/a roles/m/elsewhere roles/n/owned<x -roles/n/b", "a b"),
        ("roles/n/a roles/n/b<a -roles/n/a roles/n/new -roles/n/b", "a b"),
        ("secrets/n/a pods/ci/b pods/ci/c -secrets/n/a -pods/ci/b -pods/ci/c", "b c | a"),
    ] {
        assert_eq!(group_objects(words), expected, "{words}");
    }
}

/// The Pods were taken for ordinary churn, because the UID of their owner is older than the WAL.
#[test]
fn an_owner_without_a_value_is_found_by_its_name() {
    for (api_version, kind, deleted, is_listed) in [
        ("apps/v1", "ReplicaSet", "replicasets/n/web", true),
        ("apps/v1", "ReplicaSet", "replicasets/m/web", false),
        ("apps/v1", "ReplicaSet", "jobs/n/web", false),
        ("networking.k8s.io/v1", "Ingress", "ingress/n/web", true),
        ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies/n/web", true),
        ("v1", "Service", "services/specs/n/web", true),
        ("v1", "Node", "minions/web", true),
        ("example.com/v1", "Proxy", "example.com/proxies/n/web", true),
        ("example.com/v1", "Job", "jobs/n/web", false),
    ] {
        let mut member = purged_member();
        let owner =
            json!({ "apiVersion": api_version, "kind": kind, "name": "web", "uid": "1", "controller": true });
        let metadata = json!({ "uid": "2", "ownerReferences": [owner] });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata }).to_string();

        member.write("/registry/pods/n/web-a", Some(&pod), Some(0));
        member.write(&format!("/registry/{deleted}"), None, None);
        member.write("/registry/pods/n/web-a", None, None);

        let found = member.search_wal();
        let mut listed = found.incidents.iter().flat_map(|incident| &incident.keys);
        assert_eq!(listed.any(|key| key.ends_with(b"/web-a")), is_listed, "{kind} {deleted}");
    }
}

#[test]
fn an_overwritten_entry_is_ignored() {
    let mut member = purged_member();
    member.propose("/b", "uncommitted");
    member.write("/a", Some("committed"), None);
    member.propose("/a", "uncommitted");
    member.delete_from("/");

    let found = member.search_wal();
    assert_eq!(outline(&found), "/a=committed");
    assert!(found.wal_problems.unwrap()[0].contains("range deletion"));
}

#[test]
fn the_search_continues_after_a_damaged_segment() {
    let damages: [fn(&Path); 3] = [
        |path| std::fs::write(path, [0xff; 64]).unwrap(),
        |path| std::fs::write(path, &std::fs::read(path).unwrap()[..300]).unwrap(),
        |path| std::fs::remove_file(path).unwrap(),
    ];
    for damage in damages {
        let mut member = purged_member();
        member.cut();
        member.cut();
        member.write("/a", Some("last"), None);
        member.write("/a", None, None);
        damage(&member.segments()[1]);

        let found = member.search_wal();
        assert_eq!(outline(&found), "/a=last");
        assert!(
            found.wal_problems.as_ref().unwrap()[0].contains("keys may be missing"),
            "{:?}",
            found.wal_problems
        );
    }
}

#[test]
fn a_copy_grows_with_its_wal_and_outlives_a_purge() {
    let scratch = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let space = Space::new(scratch.path(), 0);
    let open = |dir: &Path| OpenWal::open(dir).unwrap();

    let mut member = purged_member();
    member.write("/a", Some("copied"), None);
    open(&member.wal_dir()).copy_to(copy.path(), &space).unwrap();

    let mut other = purged_member();
    other.write("/a", Some("differs"), None);
    assert!(!open(&other.wal_dir()).continues(&open(copy.path())));

    let mut source = open(&member.wal_dir());
    member.write("/a", None, None);
    member.purge();
    assert!(!open(&member.wal_dir()).continues(&open(copy.path())));

    source.open_new_segments().unwrap();
    assert!(source.continues(&open(copy.path())));
    source.copy_to(copy.path(), &space).unwrap();

    let purged = wal::segments(&env::real::RealDisk, copy.path()).unwrap()[0].file_name();
    std::fs::copy(copy.path().join(&purged), member.wal_dir().join(&purged)).unwrap();
    assert_eq!(outline(&member.search_wal()), "/a=copied");
}
