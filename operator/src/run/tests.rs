//! Tests of the reconcile loop against an in-memory API server.

mod admission;
mod drift;
mod failed_calls;
mod metadata;
mod stored;
mod unreadable;
mod users;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use kube::runtime::reflector::ObjectRef;
use serde_json::{Value, json};

use super::act::{Outcome, StepContext};
use super::context::{Operator, Settings};
use super::mock::Server;
use super::observe::{Objects, observe};
use super::{caches, cluster, metrics, ownership, secrets};
use crate::api::EtcdCluster;
use crate::objects::ca::{Ca, CaBundle};
use crate::objects::certificate::{Holder, is_issued_by, issue};
use crate::plan::versions::Images;
use crate::plan::{Change, Step};

pub(super) fn settings() -> Settings {
    Settings {
        namespace: None,
        listen: String::new(),
        lease_namespace: "default".to_owned(),
        identity: "one".to_owned(),
        images: Images { retcd: "retcd:1".to_owned(), etcd: "etcd:{version}".to_owned() },
        domain: "cluster.local".to_owned(),
        certificate_lifetime: Duration::from_secs(86_400),
        ca_lifetime: Duration::from_secs(864_000),
        scratch_dir: std::env::temp_dir(),
    }
}

pub(super) fn server(spec: Value) -> Arc<Server> {
    let server = Arc::new(Server::default());
    let metadata = json!({"name": "demo", "namespace": "shop", "generation": 1});
    let kind = ("retcd.io/v1", "EtcdCluster");
    server.put(
        "etcdclusters",
        json!({"apiVersion": kind.0, "kind": kind.1, "metadata": metadata, "spec": spec}),
    );
    server
}

/// Starts an operator whose caches hold the server's current objects.
pub(super) async fn operator(server: &Arc<Server>) -> Arc<Operator> {
    follow(Operator::new(server.client(), settings(), Arc::default())).await
}

async fn follow(operator: Operator) -> Arc<Operator> {
    let operator = Arc::new(operator);
    let (clusters, backups) = caches::follow(&operator);
    tokio::spawn(clusters.for_each(|_| async {}));
    tokio::spawn(backups.for_each(|_| async {}));
    operator.caches.wait().await;
    operator.caches.clusters.wait_until_ready().await.expect("the watch is running");
    operator
}

/// Returns the cluster from the operator's cache.
pub(super) fn demo(operator: &Operator) -> Arc<EtcdCluster> {
    operator.caches.clusters.get(&ObjectRef::new("demo").within("shop")).expect("it exists")
}

/// Runs one reconcile with a newly started operator.
pub(super) async fn reconcile_once(server: &Arc<Server>) -> bool {
    let operator = operator(server).await;
    cluster::reconcile(&operator, &demo(&operator)).await.is_ok()
}

/// The reason and the message of one of the cluster's conditions.
pub(super) fn condition(server: &Server, kind: &str) -> (String, String) {
    let conditions = server.all("etcdclusters")["demo"]["status"]["conditions"].clone();
    let found = conditions.as_array().into_iter().flatten().find(|condition| condition["type"] == kind);
    let text = |name: &str| found.and_then(|found| found[name].as_str()).unwrap_or_default().to_owned();
    (text("reason"), text("message"))
}

/// Returns the names of the created objects, which do not vary between runs.
fn made(server: &Server) -> BTreeMap<&'static str, Vec<String>> {
    let kinds =
        ["etcdmembers", "persistentvolumeclaims", "pods", "services", "secrets", "poddisruptionbudgets"];
    kinds.map(|kind| (kind, server.all(kind).into_keys().collect())).into()
}

#[tokio::test]
async fn a_cluster_begins_with_one_member_and_says_so() {
    let server = server(json!({"tls": {}}));
    assert!(reconcile_once(&server).await);
    let made = made(&server);
    assert_eq!(made["pods"], ["demo-1"]);
    assert_eq!(made["persistentvolumeclaims"], ["demo-1"]);
    assert_eq!(made["services"], ["demo", "demo-peers"]);
    assert_eq!(made["secrets"], ["demo-authority", "demo-client", "demo-member"]);
    let pod = &server.all("pods")["demo-1"];
    let args = pod["spec"]["containers"][0]["args"].to_string();
    let url = "https://demo-1.demo-peers.shop.svc:2380";
    assert!(
        args.contains(&format!("--initial-cluster=demo-1={url}"))
            && args.contains("--initial-cluster-state=new")
    );
    assert_eq!(pod["spec"]["enableServiceLinks"], json!(false));
    let status = &server.all("etcdclusters")["demo"]["status"];
    assert_eq!(status["conditions"][0]["reason"], json!("Starting"), "{status}");
}

#[tokio::test]
async fn the_next_operator_resumes_after_a_crash_at_any_write() {
    let whole = server(json!({}));
    assert!(reconcile_once(&whole).await);
    let (_, writes) = whole.counts();
    assert!(writes > 8, "{writes}");
    for after in 0..writes {
        let server = server(json!({}));
        server.die_after(Some(after));
        reconcile_once(&server).await;
        server.die_after(None);
        assert!(reconcile_once(&server).await);
        assert_eq!(made(&server), made(&whole), "after {after} writes");
    }
}

#[tokio::test]
async fn a_cluster_of_size_0_has_no_pods_and_says_so() {
    let server = server(json!({"size": 0}));
    let operator = operator(&server).await;
    cluster::reconcile(&operator, &demo(&operator)).await.expect("the reconcile succeeds");
    let page = metrics::Metrics::page(&operator.counters);
    assert!(page.contains("retcd_operator_reconciles_total 1\n"), "{page}");
    let reason = server.all("etcdclusters")["demo"]["status"]["conditions"][1]["reason"].clone();
    assert_eq!(reason, json!("Hibernated"));
    assert!(server.all("pods").is_empty());
}

/// Only the cached spec used to be checked, so a reconcile that had begun took all its steps.
#[tokio::test]
async fn a_pause_stops_a_reconcile_that_has_begun() {
    let server = server(json!({}));
    let operator = operator(&server).await;
    server.change("etcdclusters", "demo", &json!({"spec": {"paused": true}}));

    cluster::reconcile(&operator, &demo(&operator)).await.expect("the reconcile succeeds");
    assert!(server.all("etcdmembers").is_empty());
}

#[tokio::test]
async fn a_namespace_that_is_being_deleted_is_left_alone() {
    let server = server(json!({"tls": {}}));
    let operator = operator(&server).await;
    server.leave();
    assert!(super::reconcile(&operator, &demo(&operator)).await.is_ok());
    let (requests, _) = server.counts();
    assert!(super::reconcile(&operator, &demo(&operator)).await.is_ok());
    assert_eq!(server.counts().0, requests);
}

#[tokio::test]
async fn rejected_requests_are_reported_and_retried() {
    for kind in ["services", "secrets", "persistentvolumeclaims", "pods"] {
        let server = server(json!({"tls": {}}));
        server.fill(Some(kind));
        assert!(reconcile_once(&server).await, "{kind}");
        let status = server.all("etcdclusters")["demo"]["status"].clone();
        let said = status["conditions"][2].to_string();
        assert!(said.contains("QuotaExceeded") && said.contains("exceeded quota: small"), "{kind}: {said}");
        server.fill(None);
        assert!(reconcile_once(&server).await, "{kind}");
        assert_eq!(made(&server)["pods"], ["demo-1"], "{kind}");
    }
}

#[tokio::test]
async fn a_step_that_keeps_failing_does_not_rewrite_the_status() {
    for kind in ["persistentvolumeclaims", "pods", "etcdmembers"] {
        let server = server(json!({}));
        server.fill(Some(kind));
        assert!(reconcile_once(&server).await);
        let before = server.all("etcdclusters");

        assert!(reconcile_once(&server).await);
        assert_eq!(server.all("etcdclusters"), before, "{kind}");

        server.fill(None);
        assert!(reconcile_once(&server).await);
        assert_eq!(condition(&server, "Degraded").0, "Healthy");
    }
}

#[tokio::test]
async fn a_refused_eviction_becomes_a_deletion_only_for_a_second_budget() {
    for (code, text, is_deleted) in [
        (500, "This pod has more than one PodDisruptionBudget", true),
        (500, "failed calling webhook", false),
        (429, "it would violate the pod's disruption budget", false),
    ] {
        let server = server(json!({}));
        assert!(reconcile_once(&server).await);
        server.refuse_evictions(code, text);

        let operator = &operator(&server).await;
        let cluster = &demo(operator);
        let objects = &Objects::cached(operator, cluster);
        let seen = &observe(operator, cluster, objects, None).await.unwrap();
        let step =
            Step::EvictPod { name: "demo-1".to_owned(), uid: objects.pods[0].metadata.uid.clone().unwrap() };
        let outcome = StepContext { operator, cluster, objects, seen, material: None }.act(&step).await;

        assert_eq!(matches!(outcome, Ok(Outcome::Done)), is_deleted, "{text}");
        assert_eq!(server.all("pods").is_empty(), is_deleted, "{text}");
    }
}

/// Such a StatefulSet used to look empty, so the adoption could end while its pods were running.
#[tokio::test]
async fn a_stateful_set_that_deletes_volumes_is_observed_but_not_scaled_down() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);
    server.change("etcdclusters", "demo", &json!({"spec": {"adopt": {"statefulSet": "old"}}}));
    let spec = json!({"replicas": 3, "selector": {}, "template": {},
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});
    server.put("statefulsets", json!({"metadata": {"name": "old", "namespace": "shop"}, "spec": spec}));

    let operator = &operator(&server).await;
    let cluster = &demo(operator);
    let objects = &Objects::cached(operator, cluster);
    let seen = &observe(operator, cluster, objects, None).await.unwrap();
    assert_eq!(seen.world.adopted_pods, Some(3));
    assert!(seen.problems.iter().any(|problem| problem.message.contains("whenScaled")));

    let step = Step::ScaleAdopted { replicas: 2 };
    assert!(StepContext { operator, cluster, objects, seen, material: None }.act(&step).await.is_err());
    assert_eq!(server.all("statefulsets")["old"]["spec"]["replicas"], 3);
}

#[tokio::test]
async fn the_next_operator_knows_the_last_leader() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);

    for leads in [true, false, true] {
        let operator = &operator(&server).await;
        let cluster = &demo(operator);
        let objects = &Objects::cached(operator, cluster);
        let seen = &observe(operator, cluster, objects, None).await.unwrap();
        assert_eq!(seen.world.members[0].is_last_leader, !leads);

        let step = Step::ChangeMember { name: "demo-1".to_owned(), change: Change::LastLeader(leads) };
        assert!(StepContext { operator, cluster, objects, seen, material: None }.act(&step).await.is_ok());
    }
}

#[tokio::test]
async fn a_mistyped_size_can_be_corrected_and_no_volume_shrinks() {
    for (status, expected) in [
        (json!({"phase": "Bound", "capacity": {"storage": "8Gi"}}), "16Gi"),
        (json!({"phase": "Pending"}), "16Gi"),
        (json!({"phase": "Bound", "capacity": {"storage": "160Ti"}}), "160Ti"),
    ] {
        let server = server(json!({"storage": {"size": "160Ti"}}));
        assert!(reconcile_once(&server).await);
        server.change("persistentvolumeclaims", "demo-1", &json!({"status": status}));
        server.change("etcdclusters", "demo", &json!({"spec": {"storage": {"size": "16Gi"}}}));

        assert!(reconcile_once(&server).await);
        assert_eq!(
            server.all("persistentvolumeclaims")["demo-1"]["spec"]["resources"]["requests"]["storage"],
            expected
        );
    }
}

#[tokio::test]
async fn objects_without_an_owner_are_reclaimed() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);
    let objects = [
        ("etcdmembers", "demo-1"),
        ("pods", "demo-1"),
        ("services", "demo"),
        ("poddisruptionbudgets", "demo"),
    ];
    for (kind, name) in objects {
        server.change(kind, name, &json!({"metadata": {"ownerReferences": null}}));
    }
    server.change("persistentvolumeclaims", "demo-1", &json!({"metadata": {"uid": "restored"}}));

    assert!(reconcile_once(&server).await);
    assert_eq!(condition(&server, "Degraded").0, "Healthy");
    for (kind, name) in objects {
        assert_eq!(server.all(kind)[name]["metadata"]["ownerReferences"][0]["name"], "demo", "{kind}");
    }
}

#[tokio::test]
async fn a_claim_that_never_got_a_disk_follows_the_class_that_is_wanted() {
    let class = |name: &str| json!({"storage": {"className": name}});
    let server = server(class("fsat"));
    assert!(reconcile_once(&server).await);
    server.change("persistentvolumeclaims", "demo-1", &json!({"status": {"phase": "Pending"}}));
    server.change("etcdclusters", "demo", &json!({"spec": class("fast")}));
    assert!(reconcile_once(&server).await);
    assert_eq!(made(&server)["pods"], ["demo-1"]);
    let claim = || server.all("persistentvolumeclaims")["demo-1"].clone();
    assert_eq!(claim()["spec"]["storageClassName"], json!("fast"));
    // The same applies when returning to the default class.
    server.change("persistentvolumeclaims", "demo-1", &json!({"status": {"phase": "Pending"}}));
    server.change("etcdclusters", "demo", &json!({"spec": {"storage": {"className": null}}}));
    assert!(reconcile_once(&server).await);
    assert_eq!(claim()["spec"]["storageClassName"], Value::Null);
    // A PVC that is bound or has a data source is kept.
    let source = json!({"spec": {"dataSource": {"kind": "VolumeSnapshot", "name": "s"}}, "status": {"phase": "Pending"}});
    server.change("persistentvolumeclaims", "demo-1", &source);
    server.change("etcdclusters", "demo", &json!({"spec": class("fast")}));
    assert!(reconcile_once(&server).await);
    assert_eq!(claim()["spec"]["storageClassName"], Value::Null);
    let bound = json!({"spec": {"volumeName": "disk"}, "status": {"phase": "Bound"}});
    server.change("persistentvolumeclaims", "demo-1", &bound);
    server.change("etcdclusters", "demo", &json!({"spec": class("other")}));
    assert!(reconcile_once(&server).await);
    assert_eq!(claim()["spec"]["storageClassName"], Value::Null);
}

/// Older operators did not record that they requested the default class.
#[tokio::test]
async fn a_claim_of_an_older_operator_goes_back_to_the_default_class() {
    let server = server(json!({"storage": {"className": "fsat"}}));
    assert!(reconcile_once(&server).await);
    let claim = || server.all("persistentvolumeclaims")["demo-1"].clone();
    let memo = claim()["metadata"]["annotations"]["retcd.io/member"].as_str().expect("it exists").to_owned();
    let mut memo: Value = serde_json::from_str(&memo).expect("it is one");
    memo["class"] = Value::Null;
    let older = json!({"metadata": {"annotations": {"retcd.io/member": memo.to_string()}}, "status": {"phase": "Pending"}});
    server.change("persistentvolumeclaims", "demo-1", &older);
    server.change("etcdclusters", "demo", &json!({"spec": {"storage": {"className": null}}}));
    assert!(reconcile_once(&server).await);
    assert_eq!(claim()["spec"]["storageClassName"], Value::Null);
}

/// Older images do not read the password from the environment. They fail after the download, which must not be
/// repeated.
#[tokio::test]
async fn a_volume_that_is_filled_gets_only_its_password_from_another_pod() {
    let server = server(json!({"auth": {}, "restore": {"url": "s3://bucket/demo"}}));
    assert!(reconcile_once(&server).await);
    let pod = || server.all("pods")["demo-1"].clone();
    assert_eq!(pod()["spec"]["initContainers"][0]["name"], json!("restore"));
    let container = |name: &str, state: Value| json!({"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
    let done = container("restore", json!({"terminated": {"exitCode": 0}}));
    let ended = json!({"terminated": {"exitCode": 1, "message": "Error: empty password"}});
    let status = json!({"phase": "Running", "initContainerStatuses": [done], "containerStatuses": [container("password", ended)]});
    server.change("pods", "demo-1", &json!({"status": status}));
    let operator = operator(&server).await;
    cluster::reconcile(&operator, &demo(&operator)).await.expect("the reconcile succeeds");
    assert_eq!(pod()["spec"]["initContainers"], Value::Null);
    let args = pod()["spec"]["containers"][0]["args"].to_string();
    assert!(args.contains("--new-password=$(ETCDUTL_NEW_PASSWORD)"), "{args}");
    // Later restores pass the password in the environment again.
    server.change("pods", "demo-1", &json!({"status": {"phase": "Succeeded"}}));
    cluster::reconcile(&operator, &demo(&operator)).await.expect("the reconcile succeeds");
    assert_eq!(server.all("etcdmembers")["demo-1"]["spec"]["filling"], Value::Null);
    let uid = demo(&operator).metadata.uid.clone().unwrap_or_default();
    assert!(!operator.remember(&uid, |memory| memory.has_old_tools));
}

/// Disabling authentication by mistake would give every client of a cluster without TLS full access.
#[tokio::test]
async fn a_promotion_disables_auth_only_if_the_operator_enabled_it() {
    for (kept, forgets) in [
        (None, false),
        (Some(("password", "secret")), true),
        // The member's data is from epoch 1.
        (Some(("endedInEpoch", "1")), false),
        (Some(("endedInEpoch", "2")), true),
    ] {
        let server = server(json!({}));
        assert!(reconcile_once(&server).await);
        let alone = json!({"voted": true, "alone": true, "start": "Recover", "epoch": 3, "dataEpoch": 1});
        server.change("etcdmembers", "demo-1", &json!({"spec": alone}));
        server.change("etcdclusters", "demo", &json!({"status": {"epoch": 3}}));
        server.remove("pods", "demo-1");
        if let Some(kept) = kept {
            let mut secret = secret("demo-operator", &[kept]);
            let labels =
                json!({"retcd.io/cluster": "demo", "app.kubernetes.io/managed-by": "retcd-operator"});
            secret["metadata"]["labels"] = labels;
            server.put("secrets", secret);
        }
        assert!(reconcile_once(&server).await);
        let pod = server.all("pods")["demo-1"].clone();
        assert_eq!(pod["spec"]["initContainers"].is_null(), !forgets, "{kept:?}");
    }
}

/// The version used to come from the watch cache. If it was newer than the password, the change was never applied.
#[tokio::test]
async fn the_recorded_version_of_a_secret_is_that_of_the_applied_password() {
    let server = server(json!({"auth": {"rootSecret": "given"}}));
    server.change("etcdclusters", "demo", &json!({"status": {"clusterId": "1"}}));
    server.put("secrets", secret("given", &[("password", "first")]));
    let operator = operator(&server).await;
    server.remove("secrets", "given");
    server.put("secrets", secret("given", &[("password", "second")]));

    let member = super::fake_member::FakeMember::new(|_, _| Ok(Vec::new())).await;
    let client = client::Client::connect(client::Options::new([&member.url])).await.expect("a client");
    let outcome =
        super::accounts::settle(&operator, &demo(&operator), &client, super::accounts::Login::Password).await;

    let Ok(super::accounts::AccountsOutcome::Applied(accounts)) = outcome else {
        panic!("the accounts were not applied")
    };
    assert_eq!(part(&server, "demo-operator", "password"), "second");
    assert_eq!(server.all("secrets")["given"]["metadata"]["resourceVersion"], accounts.users["root"]);
}

/// A restarted operator must rebuild the occupied rollout slots. Otherwise it would hand them all out a second time.
#[tokio::test]
async fn rollout_slots_survive_an_operator_restart() {
    let server = server(json!({}));
    for (number, reason) in ["Rolling", "Rolling", "Waiting"].iter().enumerate() {
        let condition = json!({"type": "Progressing", "status": "True", "reason": reason, "message": "",
            "lastTransitionTime": "2026-12-20T10:00:00Z"});
        let metadata = json!({"name": format!("other-{number}"), "namespace": "shop"});
        server.put(
            "etcdclusters",
            json!({"metadata": metadata, "spec": {}, "status": {"conditions": [condition]}}),
        );
    }
    let operator = operator(&server).await;
    cluster::reconcile(&operator, &demo(&operator)).await.expect("the reconcile succeeds");
    assert_eq!(operator.rollout_slots(), 2);
}

#[tokio::test]
async fn a_lost_pod_gets_the_previous_settings_while_new_ones_fail() {
    let server = server(json!({"flags": {"log-level": "new"}}));
    assert!(reconcile_once(&server).await);
    let waiting = json!({"name": "etcd", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"waiting": {"reason": "ErrImagePull"}}});
    server.change("pods", "demo-1", &json!({"status": {"phase": "Pending", "containerStatuses": [waiting]}}));
    // A second member, which has no pod.
    for kind in ["etcdmembers", "persistentvolumeclaims"] {
        let text = server.all(kind)["demo-1"].to_string().replace("demo-1", "demo-2");
        let mut other: Value = serde_json::from_str(&text).expect("it was one");
        other["spec"]["volume"] = Value::Null;
        other["spec"]["voted"] = json!(true);
        server.put(kind, other);
    }
    let release = server.all("etcdclusters")["demo"]["status"]["release"].clone();
    let before = json!({"release": release, "flags": {"log-level": "old"}});
    server.change("etcdclusters", "demo", &json!({"status": {"lastSettings": before.to_string()}}));
    assert!(reconcile_once(&server).await);
    let args = server.all("pods")["demo-2"]["spec"]["containers"][0]["args"].to_string();
    assert!(args.contains("--log-level=old"), "{args}");
}

#[tokio::test]
async fn events_with_the_same_reason_keep_their_own_texts() {
    let server = server(json!({}));
    let operator = operator(&server).await;
    let texts = ["demo-1 is removed", "demo-4 is removed", "demo-5 is removed"];
    for text in texts {
        operator.publish_event(&*demo(&operator), false, "DeleteMember", text).await;
    }
    let notes: Vec<_> = server.all("events").into_values().map(|event| event["note"].clone()).collect();
    assert_eq!(notes, texts);
}

#[tokio::test]
async fn the_pod_of_a_verification_is_deleted_with_its_volume_when_it_is_not_needed() {
    let now = jiff::Timestamp::now();
    for (status, reason, ended, stays) in [
        ("True", "Done", now, false),
        ("False", "Failed", now, true),
        ("False", "Failed", now - Duration::from_secs(7200), false),
    ] {
        let server = server(json!({"backup": {"url": "s3://b/p"}}));
        server.change("etcdclusters", "demo", &json!({"status": {"operator": settings().lease()}}));
        let metadata = json!({"name": "check", "namespace": "shop"});
        server
            .put("etcdbackups", json!({"metadata": metadata, "spec": {"cluster": "demo", "kind": "Proof"}}));
        let reconcile = async || {
            let backup =
                serde_json::from_value(server.all("etcdbackups")["check"].clone()).expect("a backup");
            super::backup::reconcile(&*operator(&server).await, &backup).await.expect("it is reconciled");
        };
        reconcile().await;
        assert_eq!(server.all("pods")["check-proof"]["metadata"]["ownerReferences"][0]["controller"], true);
        let end = json!({"type": "Complete", "status": status, "reason": reason, "message": "",
            "lastTransitionTime": ended.to_string()});
        server.change("etcdbackups", "check", &json!({"status": {"conditions": [end]}}));
        reconcile().await;
        assert_eq!(server.all("pods").contains_key("check-proof"), stays, "{reason} at {ended}");
    }
}

#[tokio::test]
async fn an_outdated_cache_does_not_reopen_a_failed_backup() {
    let server = server(json!({}));
    let backup = |reason: &str| {
        let condition = json!({"type": "Complete", "status": "False", "reason": reason, "message": "",
            "lastTransitionTime": "2026-12-20T10:00:00Z"});
        json!({"metadata": {"name": "before", "namespace": "shop"}, "spec": {"cluster": "gone"},
            "status": {"conditions": [condition]}})
    };
    server.put("etcdbackups", backup("Failed"));

    let cached = serde_json::from_value(backup("Running")).expect("a backup");
    super::backup::reconcile(&*operator(&server).await, &cached).await.expect("it is reconciled");
    assert_eq!(server.all("etcdbackups")["before"]["status"]["conditions"][0]["reason"], "Failed");
}

#[tokio::test]
async fn a_reconcile_times_out() {
    let soon = Some(Duration::from_millis(10));
    assert!(super::within(soon, std::future::pending()).await.is_err());
}

#[tokio::test]
async fn of_two_installations_one_acts_as_long_as_it_is_there() {
    let server = server(json!({}));
    let renewal = |time: &str| json!({"metadata": {"name": "retcd-operator", "namespace": "one"}, "spec": {"renewTime": time}});
    server.put("leases", renewal("2026-12-20T10:00:00.000000Z"));
    let installation = async |namespace: &str| {
        let settings = Settings { lease_namespace: namespace.to_owned(), ..settings() };
        follow(Operator::new(server.client(), settings, Arc::default())).await
    };
    let one = installation("one").await;
    assert_eq!(ownership::claim_or_find_other(&one, &demo(&one)).await.expect("an answer"), None);
    let other = installation("other").await;
    let seen = demo(&other);
    assert!(!ownership::manages(&other, &seen));
    assert_eq!(
        ownership::claim_or_find_other(&other, &seen).await.expect("an answer").as_deref(),
        Some("one/retcd-operator")
    );
    let uid = seen.metadata.uid.clone().unwrap_or_default();
    other.remember(&uid, |memory| {
        let (_, since) = memory.other.as_mut().expect("it was seen");
        *since -= ownership::GONE_AFTER;
    });
    assert_eq!(ownership::claim_or_find_other(&other, &seen).await.expect("an answer"), None);
    assert_eq!(server.all("etcdclusters")["demo"]["status"]["operator"], json!("other/retcd-operator"));
}

#[tokio::test]
async fn secret_annotations_are_not_cached() {
    let server = server(json!({}));
    let notes = json!({"kubectl.kubernetes.io/last-applied-configuration": "password"});
    let metadata = json!({"name": "keys", "namespace": "shop", "annotations": notes});
    server.put("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}));
    let operator = operator(&server).await;
    let kept = operator.caches.secrets.get(&ObjectRef::new("keys").within("shop")).expect("it exists");
    assert!(kept.metadata.annotations.as_ref().is_none_or(BTreeMap::is_empty));
}

/// Returns a TLS Secret as a user or cert-manager would provide it.
fn certificates(name: &str, ca: &str) -> Value {
    use std::time::SystemTime;
    let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
    let ca = Ca::new(ca, "", now, 90 * day).expect("a CA").signer;
    let leaf = issue(&ca, &Holder::members("demo", "shop", "cluster.local"), now, day).expect("a leaf");
    secret(name, &[("tls.crt", &leaf.certificate), ("tls.key", &leaf.key), ("ca.crt", &ca.certificate)])
}

pub(super) fn secret(name: &str, data: &[(&str, &str)]) -> Value {
    use k8s_openapi::ByteString;
    let data: BTreeMap<_, _> =
        data.iter().map(|(key, value)| (*key, ByteString(value.as_bytes().to_vec()))).collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "shop"}, "data": data})
}

/// Returns one value of a Secret.
fn part(server: &Server, name: &str, key: &str) -> String {
    let value = server.all("secrets")[name]["data"][key].clone();
    let bytes: k8s_openapi::ByteString = serde_json::from_value(value).expect("it exists");
    String::from_utf8(bytes.0).expect("a text")
}

#[tokio::test]
async fn certificates_are_read_as_windows_saves_them() {
    use k8s_openapi::ByteString;
    let reconciled = async |encode: fn(String) -> Vec<u8>| {
        let mut given = certificates("given", "one");
        for key in ["tls.crt", "tls.key", "ca.crt"] {
            let file: ByteString = serde_json::from_value(given["data"][key].take()).expect("it exists");
            let text = String::from_utf8(file.0).expect("a text").replace('\n', "\r\n");
            given["data"][key] = json!(ByteString(encode(text)));
        }

        let server = server(json!({"tls": {"secret": "given"}}));
        server.put("secrets", given);
        reconcile_once(&server).await;
        server
    };

    let readable: [fn(String) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{text}").into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| [b"# gr\xfcn\n", text.as_bytes()].concat(),
    ];
    for encode in readable {
        let server = reconciled(encode).await;
        let (shown, trusted) =
            (part(&server, "demo-member", "tls.crt"), part(&server, "demo-member", "ca.crt"));
        assert!(is_issued_by(&shown, &trusted, "demo-1.demo-peers.shop.svc", std::time::SystemTime::now()));
    }

    let server = reconciled(|text| text.encode_utf16().flat_map(u16::to_le_bytes).collect()).await;
    let status = server.all("etcdclusters")["demo"]["status"].to_string();
    assert!(status.contains("UTF-16 without a byte order mark"), "{status}");
}

/// Members load a new certificate immediately, but trust a new CA only after a restart.
#[tokio::test]
async fn a_new_ca_is_trusted_before_its_certificate_is_presented() {
    for spec in
        [json!({"tls": {"secret": "given"}}), json!({"tls": {"issuer": {"name": "ca"}}}), json!({"tls": {}})]
    {
        let is_own = spec["tls"] == json!({});
        let server = server(spec.clone());
        let source = if spec["tls"]["secret"].is_null() { "demo-member-issued" } else { "given" };
        server.put("secrets", certificates(source, "one"));
        assert!(reconcile_once(&server).await, "{spec}");
        let shown = || part(&server, "demo-member", "tls.crt");
        let trusted = || CaBundle::read(&part(&server, "demo-member", "ca.crt"));
        let before = (shown(), trusted());
        if is_own {
            server.remove("secrets", "demo-authority");
        } else {
            server.remove("secrets", source);
            server.put("secrets", certificates(source, "two"));
        }
        assert!(reconcile_once(&server).await, "{spec}");
        assert_eq!(shown(), before.0, "{spec}");
        let both = trusted();
        assert_ne!(both, before.1);
        assert!(both.text().contains(before.1.text().trim()), "{spec}");
        // All members have restarted with both CAs, so they may now present the new certificate.
        let operator = operator(&server).await;
        assert!(secrets::advance(&operator, &demo(&operator), &[], None).await.is_ok_and(|changed| changed));
        assert_ne!(shown(), before.0, "{spec}");
        assert_eq!(trusted(), both, "{spec}");
    }
}

/// A wrong file in the user's Secret must not take the cluster down.
#[tokio::test]
async fn an_invalid_certificate_does_not_reach_members() {
    let server = server(json!({"tls": {"secret": "given"}}));
    server.put("secrets", certificates("given", "one"));
    assert!(reconcile_once(&server).await);
    let before = part(&server, "demo-member", "tls.crt");
    let (good, other) = (certificates("given", "two"), certificates("given", "three"));
    for key in ["ca.crt", "tls.key"] {
        let mut mixed = good.clone();
        mixed["data"][key] = other["data"][key].clone();
        server.remove("secrets", "given");
        server.put("secrets", mixed);
        let operator = operator(&server).await;
        let material = secrets::prepare(&operator, &demo(&operator))
            .await
            .ok()
            .flatten()
            .expect("members keep their certificates");
        assert_eq!(material.problem.expect("a problem is reported").reason, "SecretInvalid");
        assert_eq!(part(&server, "demo-member", "tls.crt"), before);
    }
}

/// The Certificates must be created even if their Secrets exist, or they would never be renewed.
#[tokio::test]
async fn cert_manager_is_asked_though_the_secrets_of_an_earlier_cluster_are_there() {
    let server = server(json!({"tls": {"issuer": {"name": "ca"}}}));
    server.put("secrets", certificates("demo-member-issued", "one"));
    assert!(reconcile_once(&server).await);
    let asked = server.all("certificates");
    assert_eq!(asked.keys().collect::<Vec<_>>(), ["demo-client-issued", "demo-member-issued"]);
    assert_eq!(asked["demo-member-issued"]["spec"]["issuerRef"]["name"], json!("ca"));
}

/// A CA generated on a node whose clock is ahead would make the cluster unusable until that date.
#[tokio::test]
async fn a_ca_that_is_not_yet_valid_is_replaced() {
    use std::time::SystemTime;
    let server = server(json!({"tls": {}}));
    assert!(reconcile_once(&server).await);
    let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
    let early = Ca::new("early", "", now + 300 * day, 900 * day).expect("a CA");
    let holder = Holder::members("demo", "shop", "cluster.local");
    let leaf = issue(&early.signer, &holder, now + 300 * day, 90 * day).expect("a leaf");
    let trusted = CaBundle::read(&early.signer.certificate).text();
    let signer = [("tls.crt", early.signer.certificate.as_str()), ("tls.key", early.signer.key.as_str())];
    let shown = [
        ("tls.crt", leaf.certificate.as_str()),
        ("ca.crt", trusted.as_str()),
        ("common.crt", trusted.as_str()),
    ];
    server.change("secrets", "demo-authority", &secret("demo-authority", &signer));
    server.change("secrets", "demo-member", &secret("demo-member", &shown));
    assert!(reconcile_once(&server).await);
    let (shown, trusted) = (part(&server, "demo-member", "tls.crt"), part(&server, "demo-member", "ca.crt"));
    assert!(is_issued_by(&shown, &trusted, "demo-1.demo-peers.shop.svc", now));
}
