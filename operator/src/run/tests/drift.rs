//! Tests of objects that other tools have changed.

use super::*;

/// Changes an object, and reconciles as an operator that remembers what it has applied.
async fn edit(server: &Arc<Server>, kind: &str, name: &str, mut patch: Value) {
    let earlier = operator(server).await;
    cluster::reconcile(&earlier, &demo(&earlier)).await.unwrap();
    let uid = demo(&earlier).metadata.uid.clone().unwrap();

    patch["metadata"]["resourceVersion"] = json!("edited");
    server.change(kind, name, &patch);

    let later = operator(server).await;
    later.remember(&uid, |memory| *memory = earlier.remember(&uid, std::mem::take));
    cluster::reconcile(&later, &demo(&later)).await.unwrap();
}

#[tokio::test]
async fn changes_to_the_operators_fields_are_reverted_and_other_fields_stay() {
    for (kind, name, spec) in [
        ("services", "demo", json!({"selector": {"app": "etcd"}})),
        ("services", "demo", json!({"ports": [{"name": "client", "port": 80}]})),
        ("services", "demo-peers", json!({"publishNotReadyAddresses": false})),
        ("poddisruptionbudgets", "demo", json!({"minAvailable": 0})),
        ("poddisruptionbudgets", "demo", json!({"minAvailable": null, "maxUnavailable": 3})),
    ] {
        let server = server(json!({}));
        assert!(reconcile_once(&server).await);
        let before = server.all(kind)[name]["spec"].clone();
        edit(&server, kind, name, json!({"metadata": {"labels": {"team": "shop"}}, "spec": spec})).await;

        let after = &server.all(kind)[name];
        assert_eq!(after["spec"], before);
        assert_eq!(after["metadata"]["labels"]["team"], "shop");
    }
}

#[tokio::test]
async fn another_field_is_reported_only_if_it_breaks_the_service() {
    for (field, value, reason) in [
        ("type", "LoadBalancer", "Healthy"),
        ("type", "ExternalName", "ChangedByOthers"),
        ("internalTrafficPolicy", "Local", "ChangedByOthers"),
    ] {
        let server = server(json!({}));
        edit(&server, "services", "demo", json!({"spec": {field: value}})).await;

        assert_eq!(condition(&server, "Degraded").0, reason);
        assert_eq!(server.all("services")["demo"]["spec"][field], value);
    }
}

#[tokio::test]
async fn a_pvc_without_its_metadata_is_not_lost() {
    for (field, key) in [("labels", "retcd.io/cluster"), ("annotations", "retcd.io/member")] {
        let server = server(json!({}));
        edit(&server, "persistentvolumeclaims", "demo-1", json!({"metadata": {field: null}})).await;

        assert_eq!(condition(&server, "Degraded").0, "Healthy");
        assert!(server.all("persistentvolumeclaims")["demo-1"]["metadata"][field][key].is_string());
    }
}

#[tokio::test]
async fn a_secret_with_a_broken_key_is_renewed_and_keeps_the_annotations_of_other_tools() {
    let server = server(json!({"tls": {}}));
    let broken = json!({"metadata": {"annotations": {"copy-to": "web"}}, "data": {"tls.key": ""}});
    edit(&server, "secrets", "demo-client", broken).await;

    let secret = &server.all("secrets")["demo-client"];
    assert!(part(&server, "demo-client", "tls.key").contains("PRIVATE KEY"));
    assert_eq!(secret["metadata"]["annotations"]["copy-to"], "web");
}

#[tokio::test]
async fn the_ca_of_an_earlier_release_loses_its_owner_and_nothing_else() {
    let server = server(json!({"tls": {}}));
    assert!(reconcile_once(&server).await);
    let before = server.all("secrets");
    let owners = &before["demo-member"]["metadata"]["ownerReferences"];
    edit(&server, "secrets", "demo-authority", json!({"metadata": {"ownerReferences": owners}})).await;

    let after = server.all("secrets");
    assert!(after["demo-authority"]["metadata"]["ownerReferences"].is_null());
    assert!(before.iter().all(|(name, secret)| after[name]["data"] == secret["data"]));
}
