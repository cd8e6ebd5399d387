use history::Selection;
use serde_json::json;

use super::*;

/// Each word is a key under `/registry/`. `-KEY` is deleted, `KEY<NAME` has an owner, and `KEY?` is encrypted. The result
/// has the names, with `+` within a transaction and `|` between stages.
#[track_caller]
fn check(words: &str, expected: &str) {
    let name = |key: &str| key.rsplit('/').next().unwrap().to_owned();
    let mut now = Keys::new();
    let mut changes = Vec::new();
    for word in words.split_whitespace() {
        let mut parts = word.trim_matches(['-', '?']).split('<');
        let key = format!("/registry/{}", parts.next().unwrap());
        let owners = Vec::from_iter(parts.map(|uid| json!({ "uid": uid, "controller": true })));
        let object = json!({
            "apiVersion": "v1",
            "kind": "Thing",
            "metadata": {
                "uid": name(&key),
                "ownerReferences": owners,
                "annotations": { "kubernetes.io/service-account.name": "robot" },
            },
            "spec": { "claimRef": { "namespace": "n", "name": "claim" } },
        });
        let value = if word.ends_with('?') { "k8s:enc:aescbc:v1:k:x".to_owned() } else { object.to_string() };
        let kv = KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() };

        let key = kv.key.clone();
        if word.starts_with('-') {
            now.insert(key.clone(), kv);
            changes.push(Change { key, then: None, mod_revision: 2, is_forced: false, seniority: None });
        } else {
            changes.push(Change { key, then: Some(kv), mod_revision: 0, is_forced: false, seniority: None });
        }
    }

    let schedule = Schedule::new(&mut changes, &Scope::new(Selection(Vec::new())), &now);
    let names = Vec::from_iter(changes.iter().map(|change| name(&history::escaped(&change.key))));
    let stages = schedule
        .stages
        .iter()
        .map(|stage| Vec::from_iter(stage.iter().map(|txn| names[txn.changes.clone()].join("+"))).join(" "));
    let verdict = if schedule.needs_stopped_controllers { " (stop)" } else { "" };
    assert_eq!(Vec::from_iter(stages).join(" | ") + verdict, expected);
}

#[test]
fn an_import_deletes_only_after_all_values_are_written() {
    let change = |number: usize| Change {
        key: number.to_string().into(),
        then: (number >= 250).then(KeyValue::default),
        mod_revision: 2,
        is_forced: false,
        seniority: None,
    };
    let mut changes = Vec::from_iter((0..500).map(change));

    let stages = Schedule::concurrent(&mut changes).stages;
    let starts = stages.iter().map(|stage| Vec::from_iter(stage.iter().map(|txn| txn.changes.start)));
    assert_eq!(Vec::from_iter(starts), [vec![0, 100], vec![200], vec![300, 400]]);
    assert!(changes[..250].iter().all(|change| change.then.is_some()));
}

#[test]
fn a_revision_has_one_object_of_each_resource() {
    check("rolebindings/n/a rolebindings/other/b", "a b");
    check("a.io/things/n/a -a.io/things/n/b -a.io/things/n/c", "a | b c");
    check("deployments/n/web secrets/n/key namespaces/n", "n+key+web");
    check("plain secrets/n/a? secrets/n/b? other", "plain+other | a b");
}

#[test]
fn workloads_follow_what_they_need() {
    check(
        "statefulsets/n/db persistentvolumes/disk persistentvolumeclaims/n/claim secrets/n/key \
         serviceaccounts/n/app serviceaccounts/n/default namespaces/n",
        "n+default | app | claim+disk key | db",
    );
    check(
        "pods/n/a<new pods/n/b<new replicasets/n/old<web replicasets/n/new<web deployments/n/web",
        "web+new+a | old | b",
    );
    check("deployments/n/web secrets/n/tls<cert a.io/certs/n/cert secrets/n/key", "key | cert+tls | web");
    check("-namespaces/n -secrets/n/a -secrets/n/b -deployments/n/web", "web | a b | n");
}

#[test]
fn a_token_never_precedes_its_service_account() {
    check("secrets/n/a secrets/n/b serviceaccounts/n/robot", "robot | a b");
    check(
        "secrets/n/a serviceaccounts/n/robot<db a.io/things/n/db a.io/things/n/other",
        "db+robot+a | other",
    );
    check("secrets/n/a secrets/n/b serviceaccounts/n/robot<web deployments/n/web", "web+robot+a | b (stop)");
}

#[test]
fn controllers_must_stop_if_a_token_may_precede_its_service_account() {
    check(
        "secrets/n/a? secrets/n/b? serviceaccounts/n/robot<web deployments/n/web",
        "a b | web+robot (stop)",
    );
    check(
        "secrets/other/a? secrets/other/b? serviceaccounts/n/robot<web deployments/n/web",
        "a b | web+robot",
    );
    check(
        "secrets/n/a serviceaccounts/n/robot<parent serviceaccounts/n/parent<web deployments/n/web",
        "a | web+parent | robot (stop)",
    );
}

#[test]
fn controllers_must_stop_if_no_order_is_safe() {
    check("secrets/n/a<db secrets/n/b<db a.io/databases/n/db", "db+a | b (stop)");
    check("secrets/n/a? secrets/n/b? a.io/databases/n/db", "a b | db (stop)");
    check("configmaps/n/a<b configmaps/n/b<a", "a | b (stop)");
    check("-namespaces/n -serviceaccounts/n/default -serviceaccounts/n/app", "default app | n (stop)");
}

#[test]
fn transactions_of_plain_keys_are_as_large_as_servers_take_them() {
    let lengths = |sizes: &[usize]| {
        let changes = Vec::from_iter(sizes.iter().map(|bytes| Change {
            key: "k".into(),
            then: Some(KeyValue { value: vec![0; *bytes].into(), ..KeyValue::default() }),
            mod_revision: 0,
            is_forced: false,
            seniority: None,
        }));
        Vec::from_iter(Schedule::in_batches(&changes).stages.iter().map(|stage| stage[0].changes.len()))
    };
    assert_eq!(lengths(&[1; 250]), [100, 100, 50]);
    assert_eq!(lengths(&[600_000, 600_000, 2_000_000, 1]), [1, 1, 1, 1]);
}
