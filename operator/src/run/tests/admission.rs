//! Tests of dry runs, and of the return to a member's last working settings.

use super::*;

/// The stored formats of release 0.7.0.
const LAST_SETTINGS: &str = r#"{"version":1,"settings":{"release":{"program":"retcd","version":"3.7","image":"retcd:0"},"flags":{"log-level":"old"}}}"#;
const REJECTED: &str = r#"{"version":1,"template":"TEMPLATE","message":"denied"}"#;
/// The stored format of release 0.8.0.
const POD_SETTINGS: &str =
    r#"{"version":1,"settings":{"release":{"program":"retcd","version":"3.7","image":"retcd:1"}}}"#;

fn pod(server: &Server) -> Value {
    server.all("pods")["demo-1"].clone()
}

fn crash(server: &Server) {
    let container = json!({"name": "etcd", "state": {"terminated": {"exitCode": 137}}});
    server.change(
        "pods",
        "demo-1",
        &json!({"status": {"phase": "Running", "containerStatuses": [container]}}),
    );
}

/// Returns a crashed voter with the image `retcd:1`, whose cluster has just got this change.
async fn changed(spec: Value) -> Arc<Server> {
    let server = server(json!({"size": 1}));
    assert!(reconcile_once(&server).await);
    let metadata = json!({"annotations": {"retcd.io/last-settings": LAST_SETTINGS}});
    server.change("etcdmembers", "demo-1", &json!({"metadata": metadata, "spec": {"voted": true}}));
    assert!(reconcile_once(&server).await);

    crash(&server);
    server.change("etcdclusters", "demo", &json!({"spec": spec}));
    server
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_deleted_only_if_its_replacement_passes_a_dry_run() {
    for (error, stalled) in [
        ("no PriorityClass with name hihg was found", "Rejected"),
        (
            "exceeded quota: q, requested: memory=2Gi, used: memory=256Mi, limited: memory=1Gi",
            "QuotaExceeded",
        ),
        ("exceeded quota: q, requested: memory=1Gi, used: memory=256Mi, limited: memory=1Gi", ""),
    ] {
        let server = changed(json!({"flags": {"log-level": "new"}})).await;
        let before = pod(&server);
        server.admit(move |_, is_dry_run| is_dry_run.then(|| error.to_owned()));
        assert!(reconcile_once(&server).await);

        let (reason, message) = condition(&server, "Stalled");
        assert_eq!(reason, stalled);
        assert_eq!(message.contains(error), !stalled.is_empty());
        assert_eq!(pod(&server) == before, !stalled.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_member_returns_with_its_settings_and_the_image_that_last_ran() {
    for spec in [json!({"image": "unwanted"}), json!({"pod": {"priorityClassName": "unwanted"}})] {
        let server = changed(spec).await;
        server.admit(|object, is_dry_run| {
            (!is_dry_run && object["spec"].to_string().contains("unwanted")).then(|| "denied".to_owned())
        });
        assert!(reconcile_once(&server).await);

        let container = &pod(&server)["spec"]["containers"][0];
        assert_eq!(container["image"], "retcd:1");
        assert!(container["args"].to_string().contains("--log-level=old"));

        crash(&server);
        let before = pod(&server);
        assert!(reconcile_once(&server).await);
        assert_eq!(pod(&server), before);
        assert_eq!(condition(&server, "Stalled").0, "Rejected");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_rejection_holds_only_for_its_settings() {
    let server = changed(json!({})).await;
    let template = &pod(&server)["metadata"]["annotations"]["retcd.io/template"];
    let rejected = REJECTED.replace("TEMPLATE", template.as_str().unwrap());
    let annotations = json!({"retcd.io/template": "earlier", "retcd.io/rejected": rejected});
    server.change("pods", "demo-1", &json!({"metadata": {"annotations": annotations}}));
    let before = pod(&server);

    assert!(reconcile_once(&server).await);
    assert_eq!(pod(&server), before);

    server.change("etcdclusters", "demo", &json!({"spec": {"flags": {"log-level": "new"}}}));
    assert!(reconcile_once(&server).await);
    assert_ne!(pod(&server), before);
}

/// Operators up to 0.7.0 put no settings on pods.
#[tokio::test(start_paused = true)]
async fn the_pod_of_an_earlier_operator_stays_and_counts_as_moved() {
    let server = changed(json!({})).await;
    assert_eq!(pod(&server)["metadata"]["annotations"]["retcd.io/settings"], POD_SETTINGS);

    let metadata =
        json!({"annotations": {"retcd.io/settings": null}, "creationTimestamp": "2026-01-01T00:00:00Z"});
    server.change("pods", "demo-1", &json!({"metadata": metadata}));
    server.change("etcdmembers", "demo-1", &json!({"status": {"notServingSince": "2026-01-01T00:00:00Z"}}));
    let before = pod(&server);
    assert!(reconcile_once(&server).await);

    let after = pod(&server);
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert_eq!(after["metadata"]["annotations"]["retcd.io/settings"], POD_SETTINGS);
    let (reason, message) = condition(&server, "Stalled");
    assert!(reason == "Crashing" && message.contains("exited with code 137"), "{reason}: {message}");
}

/// The correction used to make the pod's settings unknown, so that the member no longer counted as moved.
#[tokio::test(start_paused = true)]
async fn a_corrected_spec_reaches_the_waiting_pod_of_an_earlier_operator() {
    let server = changed(json!({})).await;
    let metadata = json!({"annotations": {"retcd.io/settings": null}});
    let status = json!({"phase": "Pending", "containerStatuses": null});
    server.change("pods", "demo-1", &json!({"metadata": metadata, "status": status}));
    assert!(reconcile_once(&server).await);

    server.change("etcdclusters", "demo", &json!({"spec": {"flags": {"log-level": "new"}}}));
    assert!(reconcile_once(&server).await);
    assert!(pod(&server)["spec"].to_string().contains("--log-level=new"));
}

#[tokio::test(start_paused = true)]
async fn a_missing_pod_gets_the_spec_only_during_a_recorded_move() {
    for (last_move, level) in [
        (json!(null), "old"),
        (json!({"member": "demo-1", "pending": false}), "old"),
        (json!({"member": "demo-1", "pending": true}), "new"),
    ] {
        let server = changed(json!({"flags": {"log-level": "new"}})).await;
        server.change("etcdclusters", "demo", &json!({"status": {"lastMove": last_move}}));
        server.remove("pods", "demo-1");
        // Only the first pod is of interest: the operator may move the member afterwards.
        server.admit(|_, is_dry_run| is_dry_run.then(|| "denied".to_owned()));
        assert!(reconcile_once(&server).await);

        assert!(pod(&server)["spec"].to_string().contains(&format!("--log-level={level}")));
    }
}
