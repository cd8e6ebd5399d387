//! Tests that what release 0.10.0 has stored keeps its meaning. The marks of users and roles are in `users`.

use super::*;
use crate::api::{EtcdClusterStatus, EtcdRestore};
use crate::objects::volume::VolumeRecord;
use crate::run::repeated_restores::{is_reapplied, may_be_inherited};

/// The stored formats of release 0.10.0.
const STATUS: &str = r#"{
    "inheritedData": true,
    "awaitsAccounts": true,
    "restores": [
        {"name": "back", "uid": "first", "fingerprint": "55f799a453f4ad56"},
        {"name": "promote-", "uid": "second", "fingerprint": "b36758bb9f9f4723"}
    ],
    "accounts": {"from": "a-b", "rootSecret": "demo-root", "unmarkedRoles": ["old"], "unconfirmedRoles": ["other"]}
}"#;
const RESTORE_ANNOTATIONS: &str = r#"{"retcd.io/cluster-uid": "own"}"#;
const RETIRED_VOLUME: &str = r#"{"name":"demo-1","record":{"cluster":"demo","epoch":1,"start":"New","begun":true,"voted":true,"leaving":true},"encrypted":false,"retired":1}"#;

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("it is JSON")
}

fn cluster() -> EtcdCluster {
    let metadata = json!({"uid": "own", "creationTimestamp": "2026-01-01T00:00:00Z"});
    serde_json::from_value(json!({"metadata": metadata, "spec": {}, "status": parse(STATUS)}))
        .expect("a cluster")
}

fn restore(mut metadata: Value, spec: &Value) -> EtcdRestore {
    metadata["creationTimestamp"] = json!("2026-02-01T00:00:00Z");
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a restore")
}

#[test]
fn a_stored_status_is_written_back_with_all_its_fields() {
    let status: EtcdClusterStatus = serde_json::from_str(STATUS).expect("a status");
    let written = serde_json::to_value(status).expect("it is JSON");

    for (name, stored) in parse(STATUS).as_object().expect("an object") {
        assert_eq!(&written[name], stored, "{name}");
    }
}

/// The fingerprint depends on the names and the order of the fields of `EtcdRestoreSpec`.
#[test]
fn a_stored_fingerprint_identifies_its_manifest() {
    let from_archive =
        json!({"cluster": "demo", "url": "s3://b/p", "secret": "keys", "toMark": "m", "line": 2});
    let from_member = json!({"cluster": "demo", "member": "demo-1"});

    for (metadata, own, other) in [
        (json!({"name": "back"}), &from_archive, &from_member),
        (json!({"name": "promote-x", "generateName": "promote-"}), &from_member, &from_archive),
    ] {
        assert!(is_reapplied(&cluster(), &restore(metadata.clone(), own)), "{own}");
        assert!(!is_reapplied(&cluster(), &restore(metadata, other)), "{other}");
    }
}

#[test]
fn stored_inherited_data_needs_the_stored_annotation() {
    let spec = json!({"cluster": "demo"});

    assert!(may_be_inherited(&cluster(), &restore(json!({}), &spec)));
    assert!(!may_be_inherited(
        &cluster(),
        &restore(json!({"annotations": parse(RESTORE_ANNOTATIONS)}), &spec)
    ));
}

#[tokio::test]
async fn the_planner_sees_a_stored_retirement_and_a_stored_wait_for_accounts() {
    let server = server(json!({"size": 1}));
    assert!(reconcile_once(&server).await);

    let annotations = json!({"retcd.io/member": RETIRED_VOLUME});
    server.change("persistentvolumeclaims", "demo-1", &json!({"metadata": {"annotations": annotations}}));
    server.change("etcdmembers", "demo-1", &json!({"spec": parse(RETIRED_VOLUME)["record"]}));
    server.change("etcdclusters", "demo", &json!({"status": parse(STATUS)}));

    let operator = &operator(&server).await;
    let cluster = &demo(operator);
    let objects = &Objects::cached(operator, cluster);
    let world = observe(operator, cluster, objects, None).await.unwrap().world;

    assert!(world.members[0].is_retired);
    assert!(world.noted.awaits_accounts);
    assert_eq!(VolumeRecord::of(&objects.volumes[0]).expect("a record").text(), RETIRED_VOLUME);
}
