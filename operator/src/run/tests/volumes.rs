//! Tests of which PVCs a cluster resumes from, and which it must keep.

use super::*;

const PVCS: &str = "persistentvolumeclaims";

fn spec(restore: &Value) -> Value {
    json!({"size": 1, "backup": {"url": "s3://b/p"}, "restore": restore})
}

async fn finish_download(server: &Arc<Server>) {
    server.change("pods", "demo-1", &json!({"status": {"phase": "Succeeded"}}));
    assert!(reconcile_once(server).await);
}

async fn restored(restore: &Value) -> Arc<Server> {
    let server = server(spec(restore));
    assert!(reconcile_once(&server).await);
    finish_download(&server).await;
    server
}

/// Returns whether a new cluster starts on the PVC of an earlier one. Otherwise it must say why not.
async fn resumes(earlier: &Server, restore: &Value) -> bool {
    let server = server(spec(restore));
    server.put(PVCS, earlier.all(PVCS)["demo-1"].clone());
    assert!(reconcile_once(&server).await);

    let has_pod = !server.all("pods").is_empty();
    assert_eq!(condition(&server, "Stalled").0, if has_pod { "" } else { "NameTaken" });
    has_pod
}

#[tokio::test]
async fn a_new_cluster_does_not_resume_from_the_pvcs_of_another_target() {
    let first = restored(&json!({"toMark": "late"})).await;

    for restore in [json!({"toMark": "early"}), json!({"toRevision": 5}), json!({"url": "s3://b/other"})] {
        assert!(!resumes(&first, &restore).await, "{restore}");
    }
    for restore in [json!({"toMark": "late"}), json!({"ifArchiveHasData": true}), json!({}), Value::Null] {
        assert!(resumes(&first, &restore).await, "{restore}");
    }
}

#[tokio::test]
async fn a_target_that_is_edited_during_a_restore_takes_effect_or_is_refused() {
    let edit = |mark| json!({"spec": {"restore": {"toMark": mark}}});
    let server = server(spec(&json!({"toMark": "first"})));
    assert!(reconcile_once(&server).await);

    server.change("etcdclusters", "demo", &edit("second"));
    finish_download(&server).await;
    assert!(server.all("pods")["demo-1"].to_string().contains("--to-mark=second"));
    finish_download(&server).await;
    assert_eq!(condition(&server, "Degraded").0, "Healthy");

    server.change("etcdclusters", "demo", &edit("third"));
    assert!(reconcile_once(&server).await);
    assert_eq!(condition(&server, "Degraded").0, "NameTaken");
}

#[tokio::test]
async fn pod_settings_that_are_edited_during_a_restore_do_not_repeat_the_download() {
    let done = |name| json!([{"name": name, "state": {"terminated": {"exitCode": 0}}}]);
    let status = json!({"phase": "Succeeded", "initContainerStatuses": done("restore"), "containerStatuses": done("password")});

    for pod in [json!({"labels": {"a": "b"}}), json!({"resources": {"limits": {"memory": "1Gi"}}})] {
        let server = server(spec(&json!({"toMark": "first"})));
        assert!(reconcile_once(&server).await);
        let volume = server.all(PVCS)["demo-1"]["metadata"]["uid"].clone();

        server.change("etcdclusters", "demo", &json!({"spec": {"pod": pod}}));
        server.change("pods", "demo-1", &json!({"status": status}));
        assert!(reconcile_once(&server).await);
        assert!(!server.all("pods")["demo-1"].to_string().contains("--to-mark"));

        finish_download(&server).await;
        assert_eq!(server.all("pods")["demo-1"]["spec"]["containers"][0]["name"], "etcd");
        assert_eq!(server.all(PVCS)["demo-1"]["metadata"]["uid"], volume);
    }
}

#[tokio::test]
async fn a_pvc_of_release_0_5_gets_the_target_of_its_running_cluster() {
    let record = r#"{"name":"demo-1","record":{"cluster":"demo","epoch":1,"start":"Restore","begun":true},"encrypted":false}"#;
    let target = json!({"toMark": "m"});
    let server = restored(&target).await;
    server.change(PVCS, "demo-1", &json!({"metadata": {"annotations": {"retcd.io/member": record}}}));
    assert!(!resumes(&server, &target).await);

    let pods = server.all("pods");
    server.change("etcdclusters", "demo", &json!({"status": {"clusterId": "1"}}));
    assert!(reconcile_once(&server).await);
    assert_eq!(server.all("pods"), pods);
    assert!(resumes(&server, &target).await);
}

#[tokio::test]
async fn a_pod_on_a_terminating_pvc_outlasts_its_etcdmember_and_cannot_be_evicted() {
    let server = restored(&json!({})).await;
    let pods = server.all("pods");
    server.change(PVCS, "demo-1", &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    server.remove("etcdmembers", "demo-1");

    assert!(reconcile_once(&server).await);
    assert_eq!(server.all("pods"), pods);
    let budget = &server.all("poddisruptionbudgets")["demo"]["spec"];
    assert!(
        budget["minAvailable"] == 1 && budget["unhealthyPodEvictionPolicy"] == "IfHealthyBudget",
        "{budget}"
    );
}

#[tokio::test]
async fn a_pvc_from_another_namespace_gets_no_pod() {
    let earlier = restored(&json!({})).await;
    let original = &earlier.all(PVCS)["demo-1"];
    assert_eq!(original["metadata"]["annotations"]["retcd.io/namespace"], "shop");

    for (namespace, sees_original, starts) in
        [(Some("shop"), false, true), (Some("prod"), false, false), (None, false, true), (None, true, false)]
    {
        let server = server(spec(&Value::Null));
        server.put(PVCS, original.clone());
        server.change(
            PVCS,
            "demo-1",
            &json!({"metadata": {"annotations": {"retcd.io/namespace": namespace}}}),
        );
        if sees_original {
            server.put(PVCS, json!({"metadata": {"name": "original", "namespace": "prod"}}));
            server.change(PVCS, "original", &json!({"metadata": {"uid": original["metadata"]["uid"]}}));
        }
        assert!(reconcile_once(&server).await);

        assert_eq!(server.all("pods").len(), usize::from(starts));
        assert_eq!(condition(&server, "Stalled").0, if starts { "" } else { "OtherNamespace" });
        let recorded = &server.all(PVCS)["demo-1"]["metadata"]["annotations"]["retcd.io/namespace"];
        assert_eq!(recorded.as_str(), namespace.or(sees_original.then_some("prod")));
    }
}
