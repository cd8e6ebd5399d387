//! Tests of objects that the operator cannot decode.

use kube::core::DeserializeGuard;
use kube::runtime::watcher::Event;

use super::*;

/// Waits for the event with which a background task reports an object.
async fn event(server: &Server) -> Value {
    loop {
        if let Some(event) = server.all("events").into_values().find(|event| event["reason"] == "Unreadable")
        {
            return event;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn an_unreadable_object_is_reported_and_affects_no_other_cluster() {
    let huge = 9_999_999_999_i64;
    for (kind, spec) in [
        ("etcdclusters", json!({"pod": {"topologySpreadConstraints": [{"maxSkew": huge}]}})),
        ("etcdclusters", json!({"pod": {"volumes": [{"name": "a", "secret": {"defaultMode": huge}}]}})),
        ("etcdmembers", json!({"cluster": "other", "epoch": huge, "start": "New"})),
        ("etcdrestores", json!({"cluster": "demo", "toRevision": 1e30})),
        ("etcdbackups", json!({"cluster": "demo", "kind": "Later"})),
    ] {
        let server = server(json!({"restore": {"url": "s3://b/p"}}));
        server.put(kind, json!({"metadata": {"name": "bad", "namespace": "shop"}, "spec": spec}));

        assert!(reconcile_once(&server).await, "{spec}");
        assert_eq!(made(&server)["pods"], ["demo-1"]);
        assert_eq!(event(&server).await["regarding"]["name"], "bad");
        assert_eq!(server.all(kind)["bad"]["status"]["summary"] == "Unreadable", kind == "etcdclusters");
    }
}

#[tokio::test]
async fn a_cluster_that_becomes_unreadable_leaves_the_cache() {
    let server = server(json!({}));
    let operator = operator(&server).await;
    server.change("etcdclusters", "demo", &json!({"spec": {"program": "later"}}));

    let changed = Event::Apply(serde_json::from_value(server.all("etcdclusters")["demo"].clone()).unwrap());
    assert!(matches!(
        crate::run::unreadable::readable(changed, &operator.caches.clusters),
        Some(Event::Delete(_))
    ));
}

#[tokio::test]
async fn an_unreadable_member_keeps_its_pod_and_is_reported_once() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);
    let pods = server.all("pods");
    server.change("etcdmembers", "demo-1", &json!({"spec": {"start": "Later"}}));

    assert!(!reconcile_once(&server).await);
    assert_eq!(condition(&server, "Degraded").0, "Unreadable");
    let clusters = server.all("etcdclusters");

    assert!(!reconcile_once(&server).await);
    assert_eq!((server.all("pods"), server.all("etcdclusters")), (pods, clusters));
}

/// Such a restore used to count as cancelled, and its download was deleted.
#[tokio::test]
async fn a_restore_that_becomes_unreadable_keeps_its_pod_and_its_pvc() {
    let server = server(json!({"restore": {"url": "s3://b/p"}}));
    assert!(reconcile_once(&server).await);

    let spec = json!({"cluster": "demo", "toRevision": 1e30});
    server.put("etcdrestores", json!({"metadata": {"name": "back", "namespace": "shop"}, "spec": spec}));
    let uid = &server.all("etcdrestores")["back"]["metadata"]["uid"];
    server.change("etcdmembers", "demo-1", &json!({"spec": {"restore": uid}}));
    let objects = || ["etcdmembers", "pods", "persistentvolumeclaims"].map(|kind| server.all(kind));
    let before = objects();

    assert!(reconcile_once(&server).await);
    assert_eq!(objects(), before);
    assert!(condition(&server, "Degraded").1.contains("cannot read the EtcdRestore back"));
    assert_eq!(condition(&server, "Stalled").0, "Unreadable");

    server.remove("etcdrestores", "back");
    assert!(reconcile_once(&server).await);
    assert_ne!(objects(), before);
}

#[tokio::test]
async fn a_member_gets_a_new_pod_while_a_restore_is_unreadable() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);

    let spec = json!({"cluster": "demo", "toRevision": 1e30});
    server.put("etcdrestores", json!({"metadata": {"name": "back", "namespace": "shop"}, "spec": spec}));
    let uid = &server.all("etcdrestores")["back"]["metadata"]["uid"];
    let mut download = server.all("etcdmembers")["demo-1"].clone();
    download["metadata"]["name"] = json!("demo-2");
    download["spec"] =
        json!({"cluster": "demo", "epoch": 2, "start": "Restore", "filling": true, "restore": uid});
    server.put("etcdmembers", download.clone());
    server.remove("pods", "demo-1");

    assert!(reconcile_once(&server).await);
    assert_eq!(made(&server)["pods"], ["demo-1"]);
    assert_eq!(server.all("etcdmembers")["demo-2"]["spec"], download["spec"]);
}

const DEGRADED: &str = "retcd_operator_cluster_degraded{etcd_namespace=\"shop\",etcd_cluster=\"demo\"} 1\n";

#[tokio::test]
async fn an_unreadable_cluster_is_degraded_until_it_is_corrected_or_deleted() {
    let object = |program| {
        let cluster = server(json!({"program": program})).all("etcdclusters")["demo"].clone();
        serde_json::from_value::<DeserializeGuard<EtcdCluster>>(cluster).unwrap()
    };

    for end in [Event::Apply(object("retcd")), Event::Delete(object("later")), Event::Init] {
        let operator = operator(&server(json!({"program": "later"}))).await;
        // The controller does this for every cluster that is not in its cache.
        operator.counters.lose("shop", "demo");
        assert!(operator.counters.page().contains(DEGRADED));

        crate::run::unreadable::count(&operator.counters, &end);
        assert!(!operator.counters.page().contains("demo"));
    }
}

#[tokio::test]
async fn a_cluster_with_an_unreadable_member_is_degraded() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);
    server.change("etcdmembers", "demo-1", &json!({"spec": {"start": "Later"}}));

    let operator = operator(&server).await;
    assert!(cluster::reconcile(&operator, &demo(&operator)).await.is_err());
    assert!(operator.counters.page().contains(DEGRADED));
}
