//! Selects the `EtcdRestore` that a cluster executes, and reports its progress.
//!
//! The planner performs the restore itself. Restores run one at a time, the oldest first.
//!
//! While a cluster is serving, a restore from an archive fails if it would have to wait for another restore or for an
//! archive to be configured. If it ran later, it would roll back the writes that were acknowledged in the meantime.
//!
//! A restore that cannot start expires after ten minutes, or after an hour if the cluster is unavailable. It never
//! expires during `QuorumLost` or `DataLost`. Without a quorum, an unreadable archive is retried.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::context::Operator;
use super::observe::Objects;
use super::repeated_restores::{self, is_reapplied};
use super::{Failed, log, pod_status, status};
use crate::api::{EtcdCluster, EtcdRestore, EtcdRestoreStatus, NoQuorumPeriod, Restore, names};
use crate::objects::job::{Archive, is_own_newest_state};
use crate::plan::report::{Finding, Problem};
use crate::plan::{RestoreRequest, Roster, Source, World, restore_text};

/// How long the quorum must be missing before a promotion discards writes that only other members hold.
const QUORUM_TIMEOUT_SECONDS: i64 = 60;
/// After this long without an observation, the quorum may have returned unnoticed, so the wait starts again.
const GAP_SECONDS: i64 = 30;
/// A restore can supersede an earlier one only if it was created more than this many seconds later.
const LATER_SECONDS: i64 = 60;
const DOWN_SECONDS: i64 = 180;
/// A restore that has not run for this long expires.
const OLD_SECONDS: i64 = 3600;
/// The same for a cluster that is available, and so acknowledges writes that the restore would discard.
const OLD_WHILE_SERVING_SECONDS: i64 = 600;
const COMPLETE: &str = "Complete";

/// Returns whether the restore names a member or has an archive.
fn has_source(cluster: &EtcdCluster, restore: &EtcdRestore) -> bool {
    restore.spec.member.is_some() || Archive::of(cluster, Some(&restore.spec.point())).is_some()
}

fn seconds(time: Option<&Time>) -> i64 {
    time.map_or(0, |time| time.0.as_second())
}

/// Returns the creation time in seconds since 1970.
pub(super) fn created_at(object: &impl kube::Resource) -> i64 {
    seconds(object.creation_timestamp().as_ref())
}

/// Returns whether a restore has waited too long for its download to begin, or for the operator to use the result.
fn has_expired(restore: &EtcdRestore, objects: &Objects, is_serving: bool) -> bool {
    let limit = if is_serving { OLD_WHILE_SERVING_SECONDS } else { OLD_SECONDS };
    let created = created_at(restore);
    let now = Timestamp::now();

    let mut members =
        objects.members.iter().filter(|member| member.spec.restore == restore.uid() && !member.spec.leaving);
    let pod = members.find_map(|member| objects.pods.iter().find(|pod| pod.name_any() == member.name_any()));
    match pod.and_then(|pod| pod_status::download(pod, now)) {
        Some(download) => {
            download.start.as_second() - created > limit || now.as_second() - download.end.as_second() > limit
        }
        None => now.as_second() - created > limit,
    }
}

/// Returns whether a member has stopped being ready since the restore was created. A time in the future comes from a wrong
/// clock, and would refuse every restore until then.
fn has_served_since(restore: &EtcdRestore, objects: &Objects) -> bool {
    let period = created_at(restore) + 1..=Timestamp::now().as_second();
    let members =
        objects.pods.iter().filter(|pod| pod.labels().get(names::ROLE).is_none_or(|role| role != "job"));

    members.filter_map(|pod| pod_status::last_ready(pod)).any(|time| period.contains(&time.as_second()))
}

/// Returns the restore to execute now.
pub fn current<'a>(cluster: &EtcdCluster, restores: &'a [Arc<EtcdRestore>]) -> Option<&'a EtcdRestore> {
    let is_runnable = |restore: &EtcdRestore| {
        restore.is_open() && has_source(cluster, restore) && !is_reapplied(cluster, restore)
    };
    let open = restores.iter().filter(|restore| is_runnable(restore));
    let age =
        |restore: &&Arc<EtcdRestore>| (restore.creation_timestamp().map(|time| time.0), restore.name_any());
    open.min_by_key(age).map(|restore| &**restore)
}

/// Describes the restore to execute now. `roster` is the member list that has just been read.
pub fn order(cluster: &EtcdCluster, objects: &Objects, roster: Option<&Roster>) -> Option<RestoreRequest> {
    let restores = &objects.restores;
    let restore = current(cluster, restores)?;
    let waited = no_quorum_period(restore)
        .map_or(0, |period| seconds(Some(&period.until)) - seconds(Some(&period.from)));
    let source = match &restore.spec.member {
        Some(name) => Source::Member { name: name.clone(), has_waited: waited >= QUORUM_TIMEOUT_SECONDS },
        None => Source::Archive,
    };
    let is_later = |other: &Arc<EtcdRestore>| {
        other.is_open() && created_at(&**other) - created_at(restore) > LATER_SECONDS
    };

    // The status is outdated if the quorum has returned while the operator was down.
    let is_serving = roster.is_some() || status::reason(cluster, "Available") == Some("Serving");

    Some(RestoreRequest {
        id: restore.uid().unwrap_or_default(),
        source,
        is_old: has_expired(restore, objects, is_serving),
        is_newest: is_own_newest_state(cluster, &restore.spec.point()),
        has_served_since: has_served_since(restore, objects),
        may_be_inherited: repeated_restores::may_be_inherited(cluster, restore),
        is_followed: is_down(cluster) && restores.iter().any(is_later),
    })
}

/// Returns whether the cluster has been unavailable for more than `DOWN_SECONDS`. Only then may a later restore
/// supersede the current one.
fn is_down(cluster: &EtcdCluster) -> bool {
    let now = Timestamp::now().as_second();
    let is_long_outage = |condition: &Condition| {
        let since = now - seconds(Some(&condition.last_transition_time));
        condition.type_ == "Available" && condition.status == "False" && since > DOWN_SECONDS
    };
    cluster.status.iter().flat_map(|status| &status.conditions).any(is_long_outage)
}

/// Returns the period during which the cluster has had no quorum, as recorded in the restore's status. Returns `None`
/// if the last observation is `GAP_SECONDS` old or older, because the quorum may have returned in between.
fn no_quorum_period(restore: &EtcdRestore) -> Option<NoQuorumPeriod> {
    let period = restore.status.as_ref()?.without_majority.clone()?;
    let gap = Timestamp::now().as_second() - seconds(Some(&period.until));
    (0..GAP_SECONDS).contains(&gap).then_some(period)
}

/// Extends the recorded period without a quorum, or begins a new one.
fn no_quorum_period_until_now(restore: &EtcdRestore) -> NoQuorumPeriod {
    let until = status::now();
    let from = no_quorum_period(restore).map_or_else(|| until.clone(), |period| period.from);
    NoQuorumPeriod { from, until }
}

/// Returns the archive and recovery target of the current restore.
pub fn point(cluster: &EtcdCluster, objects: &Objects, epoch: i32) -> Option<Restore> {
    match epoch {
        0 => cluster.spec.restore.clone(),
        _ => current(cluster, &objects.restores).map(|restore| restore.spec.point()),
    }
}

/// Reports a promotion that could not raise the revision. Only a person knows when all clients have been restarted, and
/// confirms that by deleting the EtcdRestore.
pub fn unraised_revision(objects: &Objects, epoch: i32) -> Option<Problem> {
    let member = objects
        .members
        .iter()
        .find(|member| member.spec.epoch == epoch && member.spec.raise_failure.is_some())?;
    let restore = objects.restores.iter().find(|restore| restore.uid() == member.spec.restore)?;
    let has_succeeded =
        restore.status.as_ref()?.conditions.iter().any(|condition| condition.reason == "Done");
    if !has_succeeded {
        return None;
    }

    let message = format!(
        "The promotion of {} could not raise the revision, so watches may miss events, and caches may be stale. Next: \
         restart all clients that have run since before it. Then run `kubectl delete etcdrestore {}`",
        member.name_any(),
        restore.name_any()
    );
    Some(Problem { reason: "RevisionNotRaised", message })
}

/// Updates the status of all open restores.
pub async fn report(
    operator: &Operator,
    cluster: &EtcdCluster,
    restores: &[Arc<EtcdRestore>],
    world: &World,
) -> Result<(), Failed> {
    let current = current(cluster, restores);
    let is_running_without_quorum =
        !cluster.spec.paused && world.wanted.size > 0 && world.is_without_quorum();

    for restore in restores.iter().filter(|restore| restore.is_open()) {
        let earlier = current.filter(|current| current.uid() != restore.uid());
        let finding = progress(cluster, restore, earlier, world);

        // A promotion waits until the quorum has been missing for a while.
        let is_current = current.is_some_and(|current| current.uid() == restore.uid());
        let counts_outage = is_current && restore.spec.member.is_some() && is_running_without_quorum;
        let period = if counts_outage { Some(no_quorum_period_until_now(restore)) } else { None };

        write(operator, restore, finding, period).await?;
    }
    Ok(())
}

/// Returns the condition `Complete` of an open restore. `earlier` is another restore that runs first.
fn progress(
    cluster: &EtcdCluster,
    restore: &EtcdRestore,
    earlier: Option<&EtcdRestore>,
    world: &World,
) -> Finding {
    let incomplete = |reason, message| Finding { kind: COMPLETE, holds: false, reason, message };
    let name = cluster.name_any();
    // Such a restore fails instead of waiting: see the top of this file.
    let would_roll_back = restore.spec.member.is_none() && !world.is_without_quorum();

    if is_reapplied(cluster, restore) {
        let message = format!(
            "{} is skipped, because it looks like a re-applied manifest: either it was created together with its \
             cluster, or the cluster has already had an EtcdRestore with this name. Next: if the manifest is old, \
             delete it. Otherwise create an EtcdRestore with a new name",
            restore.name_any()
        );
        return incomplete("Failed", message);
    }

    if !has_source(cluster, restore) {
        if Timestamp::now().as_second() - created_at(restore) > OLD_SECONDS {
            let message = format!(
                "the restore has expired, because {name} had no backup configured for an hour. Next: create a new \
                 EtcdRestore if it is still needed"
            );
            return incomplete("Failed", message);
        }
        if would_roll_back {
            return incomplete(
                "Failed",
                format!("{name} has no backup. Next: create an EtcdRestore with spec.url"),
            );
        }
        let message = format!(
            "{name} has no backup. Next: set its spec.backup.url, or create an EtcdRestore with spec.url"
        );
        return incomplete("NoArchive", message);
    }

    if let Some(other) = earlier.map(|earlier| earlier.name_any()) {
        if would_roll_back {
            let message = format!(
                "this restore was not started, because the restore {other} was still in progress. Next: wait for \
                 {other} to finish, or delete {other}, then start a new restore"
            );
            return incomplete("Failed", message);
        }
        return incomplete("Waiting", format!("waiting for {other} to finish"));
    }

    if cluster.spec.paused {
        return incomplete("Waiting", format!("{name} is paused. Next: remove spec.paused"));
    }
    if world.wanted.size == 0 {
        return incomplete("Waiting", format!("{name} is stopped. Next: set spec.size to 1 or more"));
    }
    incomplete("Running", restore_text(world))
}

/// Reports `NoCluster` on the open restores of a cluster that does not exist.
pub async fn without_cluster(operator: &Operator, namespace: &str, cluster: &str) -> Result<(), Failed> {
    let is_its = |restore: &EtcdRestore| {
        restore.namespace().as_deref() == Some(namespace)
            && restore.spec.cluster == cluster
            && restore.is_open()
    };
    for restore in operator.caches.restores.state_filter(is_its) {
        let message = format!("There is no readable EtcdCluster {cluster}");
        write(
            operator,
            &restore,
            Finding { kind: COMPLETE, holds: false, reason: "NoCluster", message },
            None,
        )
        .await?;
    }
    Ok(())
}

/// Marks a restore as completed or failed. On success the other open restores fail, because they were meant for the
/// replaced data.
pub async fn end(
    operator: &Operator,
    cluster: &EtcdCluster,
    restores: &[Arc<EtcdRestore>],
    restore: &EtcdRestore,
    outcome: &Result<String, String>,
) -> Result<(), Failed> {
    if outcome.is_ok() && !repeated_restores::has_completed(cluster, restore) {
        let is_other = |other: &&Arc<EtcdRestore>| other.is_open() && other.uid() != restore.uid();
        for other in restores.iter().filter(is_other) {
            let (cluster, name) = (cluster.name_any(), restore.name_any());
            let text = format!(
                "{cluster} was restored by {name} in the meantime. Next: create a new EtcdRestore if it is still needed"
            );
            write_outcome(operator, other, &Err(text)).await?;
        }
        repeated_restores::record_completion(operator, cluster, restore).await?;
    }
    write_outcome(operator, restore, outcome).await
}

/// Writes the final status of a restore, and reports it in the log and an event.
async fn write_outcome(
    operator: &Operator,
    restore: &EtcdRestore,
    outcome: &Result<String, String>,
) -> Result<(), Failed> {
    let (holds, reason, message) = match outcome {
        Ok(text) => (true, "Done", text.clone()),
        Err(text) => (false, "Failed", text.clone()),
    };
    write(operator, restore, Finding { kind: COMPLETE, holds, reason, message: message.clone() }, None)
        .await?;
    log::info(&log::name(restore), &message);
    operator.publish_event(restore, !holds, reason, &message).await;
    Ok(())
}

async fn write(
    operator: &Operator,
    restore: &EtcdRestore,
    finding: Finding,
    without_majority: Option<NoQuorumPeriod>,
) -> Result<(), Failed> {
    let old = restore.status.clone().unwrap_or_default();
    let has_failed = finding.reason == "Failed";

    // `restore` may come from an outdated cache, and a finished restore must never be reopened. So a status that is not
    // final is written only if the resource version still matches.
    let is_final = finding.holds || has_failed;
    let metadata = if is_final { json!({}) } else { json!({"resourceVersion": restore.resource_version()}) };

    let mut findings = vec![finding.clone()];
    if has_failed {
        // Tools that follow the kstatus convention, such as Flux, stop waiting at `Stalled`.
        findings.push(Finding { kind: "Stalled", holds: true, ..finding });
    }
    let conditions = status::dated(&old.conditions, &findings, restore.metadata.generation);
    let new = EtcdRestoreStatus { without_majority, conditions };
    if new == old {
        return Ok(());
    }

    let restores: Api<EtcdRestore> =
        Api::namespaced(operator.client.clone(), &restore.namespace().unwrap_or_default());
    let status = json!({"conditions": new.conditions, "withoutMajority": new.without_majority});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": status}));
    match restores.patch_status(&restore.name_any(), &PatchParams::default(), &patch).await {
        // The EtcdRestore was deleted or changed in the meantime.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        written => Ok(written.map(drop)?),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::super::mock::Server;
    use super::super::tests::{condition, demo, operator, reconcile_once, secret, server};

    fn order(server: &Server, spec: Value) {
        let now = super::Timestamp::now().to_string();
        let metadata = json!({"name": "back", "namespace": "shop", "creationTimestamp": now});
        let object =
            json!({"apiVersion": "retcd.io/v1", "kind": "EtcdRestore", "metadata": metadata, "spec": spec});
        server.put("etcdrestores", object);
    }

    /// Returns the reason and message of the restore's condition.
    fn said(server: &Server) -> (String, String) {
        let condition = server.all("etcdrestores")["back"]["status"]["conditions"][0].clone();
        let text = |name: &str| condition[name].as_str().unwrap_or_default().to_owned();
        (text("reason"), text("message"))
    }

    /// Returns a cluster that has served before, and whose members are all unreachable.
    fn born(spec: Value) -> Arc<Server> {
        let server = server(spec);
        let mut cluster = server.all("etcdclusters")["demo"].clone();
        server.remove("etcdclusters", "demo");
        cluster["status"] = json!({"clusterId": "1", "epoch": 1, "release": {
            "program": "retcd", "version": "3.7", "image": "retcd:1"
        }});
        server.put("etcdclusters", cluster);
        server
    }

    #[tokio::test]
    async fn a_restore_creates_its_pod_and_reports_running() {
        let server = born(json!({"backup": {"url": "s3://b/p"}, "auth": {}}));
        order(&server, json!({"cluster": "demo", "toMark": "m$(X)"}));
        assert!(reconcile_once(&server).await);
        let pod = &server.all("pods")["demo-1"];
        let restore = pod["spec"]["initContainers"][0]["args"].to_string();
        for word in ["s3://b/p", "--to-mark=m$$(X)", "--data-dir=/var/lib/etcd/restored-2", "-2\""] {
            assert!(restore.contains(word), "{word}: {restore}");
        }
        let password = pod["spec"]["containers"][0]["args"].to_string();
        assert!(
            password.contains("reset-root") && password.contains("/var/lib/etcd/restored-2"),
            "{password}"
        );
        // Arguments are visible to every process on the node.
        assert!(!password.contains("$("), "{password}");
        assert_eq!(said(&server).0, "Running");
    }

    #[tokio::test]
    async fn a_restore_disables_authentication_only_if_the_user_has_done_so() {
        for (had_spec, manual_epoch, url, disables) in [
            (false, None, None, false),
            (true, Some(1), None, false),
            (true, None, Some("s3://b/other"), false),
            (true, None, None, true),
            (true, None, Some("s3://b/p"), true),
        ] {
            let server = born(json!({"backup": {"url": "s3://b/p"}}));
            server.change("etcdclusters", "demo", &json!({"status": {"manualAuthEpoch": manual_epoch}}));
            if had_spec {
                let mut kept = secret("demo-operator", &[("endedInEpoch", "1")]);
                kept["metadata"]["labels"] =
                    json!({"retcd.io/cluster": "demo", "app.kubernetes.io/managed-by": "retcd-operator"});
                server.put("secrets", kept);
            }
            order(&server, json!({"cluster": "demo", "url": url}));

            assert!(reconcile_once(&server).await);
            assert_eq!(server.all("pods")["demo-1"].to_string().contains("disable"), disables);
        }
    }

    #[tokio::test]
    async fn a_restore_continues_above_revisions_that_its_archive_may_lack() {
        for url in [None, Some("s3://b/other")] {
            let server = born(json!({"backup": {"url": "s3://b/p"}}));
            server.change("etcdclusters", "demo", &json!({"status": {"revisionCeiling": 7_000_000_000_i64}}));
            order(&server, json!({"cluster": "demo", "url": url}));

            assert!(reconcile_once(&server).await);
            let pod = server.all("pods")["demo-1"].to_string();
            assert!(pod.contains(r#""--bump-revision=8000000000","--mark-compacted""#), "{pod}");
        }
    }

    /// The planner refuses such a restore while the cluster serves. `secret` or `url` used to bypass that.
    #[test]
    fn a_restore_without_a_target_is_recognised_however_it_names_the_own_archive() {
        let cluster = json!({"metadata": {}, "spec": {"backup": {"url": "s3://b/p"}}});
        let cluster = serde_json::from_value(cluster).unwrap();

        for (spec, is_newest) in [
            (json!({"cluster": "demo"}), true),
            (json!({"cluster": "demo", "secret": "keys"}), true),
            (json!({"cluster": "demo", "url": "s3://b/p"}), true),
            (json!({"cluster": "demo", "url": "s3://b/other"}), false),
            (json!({"cluster": "demo", "line": 2}), false),
            (json!({"cluster": "demo", "toMark": "m"}), false),
        ] {
            let restore = json!({"metadata": {"creationTimestamp": "2026-12-20T10:00:00Z"}, "spec": spec});
            let objects = super::Objects {
                members: Vec::new(),
                pods: Vec::new(),
                volumes: Vec::new(),
                restores: vec![Arc::new(serde_json::from_value(restore).unwrap())],
                unreadable_restore: None,
            };

            assert_eq!(super::order(&cluster, &objects, None).unwrap().is_newest, is_newest, "{spec}");
        }
    }

    #[tokio::test]
    async fn a_restore_may_run_beside_a_member() {
        let term =
            json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"retcd.io/cluster": "demo"}}});
        let pod = json!({
            "affinity": {"nodeAffinity": {}, "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}},
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
        });
        let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}, "pod": pod})).await;
        order(&server, json!({"cluster": "demo", "toMark": "m"}));
        assert!(reconcile_once(&server).await);

        let pods = server.all("pods");
        assert_eq!(pods["demo-2"]["spec"]["affinity"], json!({"nodeAffinity": {}}));
        assert_eq!(pods["demo-2"]["spec"]["topologySpreadConstraints"], Value::Null);
        assert!(pods["demo-1"]["spec"]["affinity"].to_string().contains(r#""NotIn","values":["job"]"#));
    }

    #[tokio::test]
    async fn a_restore_has_the_shorter_limit_as_soon_as_a_quorum_is_seen() {
        let server = born(json!({"backup": {"url": "s3://b/p"}}));
        order(&server, json!({"cluster": "demo", "toMark": "m"}));
        let created = (super::Timestamp::now() - std::time::Duration::from_secs(1800)).to_string();
        server.change("etcdrestores", "back", &json!({"metadata": {"creationTimestamp": created}}));

        let operator = operator(&server).await;
        let cluster = demo(&operator);
        let objects = super::Objects::cached(&operator, &cluster);
        let is_old = |roster: Option<&super::Roster>| {
            super::order(&cluster, &objects, roster).expect("it is open").is_old
        };

        assert!(!is_old(None));
        assert!(is_old(Some(&super::Roster::default())));
    }

    #[tokio::test]
    async fn a_restore_expires_unless_its_download_began_in_time_and_is_recent() {
        let ago = |minutes: u64| {
            (super::Timestamp::now() - std::time::Duration::from_secs(minutes * 60)).to_string()
        };
        for (state, expected) in [
            (json!({"waiting": {}}), "Failed"),
            (json!({"running": {"startedAt": ago(1)}}), "Failed"),
            (json!({"terminated": {"exitCode": 0, "startedAt": ago(29), "finishedAt": ago(20)}}), "Failed"),
            (json!({"running": {"startedAt": ago(29)}}), "Running"),
        ] {
            let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
            order(&server, json!({"cluster": "demo", "toMark": "m"}));
            assert!(reconcile_once(&server).await);

            let restore = json!({"name": "restore", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            server.change("pods", "demo-2", &json!({"status": {"initContainerStatuses": [restore]}}));
            server.change("etcdrestores", "back", &json!({"metadata": {"creationTimestamp": ago(30)}}));

            assert!(reconcile_once(&server).await);
            assert_eq!(said(&server).0, expected, "{state}");
        }
    }

    #[tokio::test]
    async fn every_restore_refuses_gaps() {
        let in_place = born(json!({"backup": {"url": "s3://b/p"}}));
        order(&in_place, json!({"cluster": "demo", "toTime": "2026-12-20T09:42:07Z"}));
        let new = server(json!({"backup": {"url": "s3://b/p"}, "restore": {"ifArchiveHasData": true}}));
        for server in [in_place, new] {
            assert!(reconcile_once(&server).await);
            let variables = server.all("pods")["demo-1"]["spec"]["initContainers"][0]["env"].clone();
            let expected = json!({"name": "ETCDUTL_REFUSE_GAPS", "value": "true"});
            assert!(variables.as_array().is_some_and(|all| all.contains(&expected)), "{variables}");
        }
    }

    /// Returns whether the operator has begun to download data for the only EtcdRestore.
    async fn runs(server: &Arc<Server>) -> bool {
        assert!(reconcile_once(server).await);
        let uid =
            server.all("etcdrestores").into_values().next().expect("it exists")["metadata"]["uid"].clone();

        server.all("etcdmembers").values().any(|member| member["spec"]["restore"] == uid)
    }

    #[tokio::test]
    async fn a_restore_that_has_failed_or_was_cancelled_runs_again_only_with_another_spec() {
        for has_failed in [true, false] {
            let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
            order(&server, json!({"cluster": "demo", "toMark": "m"}));
            assert!(runs(&server).await);
            if has_failed {
                fail(&server, "demo-2", Some("permanent"));
                assert!(!runs(&server).await);
            }

            for (mark, is_run) in [("m", false), ("corrected", true), ("m", false)] {
                server.remove("etcdrestores", "back");
                order(&server, json!({"cluster": "demo", "toMark": mark}));
                assert_eq!(runs(&server).await, is_run, "{mark}");
            }
        }
    }

    #[tokio::test]
    async fn a_restore_with_a_generated_name_runs_once() {
        let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;

        for (name, mark, is_run) in [("hook-a", "m", true), ("hook-b", "m", false), ("hook-c", "n", true)] {
            let now = super::Timestamp::now().to_string();
            let metadata =
                json!({"name": name, "generateName": "hook-", "namespace": "shop", "creationTimestamp": now});
            server.put(
                "etcdrestores",
                json!({"metadata": metadata, "spec": {"cluster": "demo", "toMark": mark}}),
            );

            assert_eq!(runs(&server).await, is_run, "{name}");
            server.remove("etcdrestores", name);
        }
    }

    /// The first entry is as release 0.9.0 has written it.
    #[tokio::test]
    async fn no_number_of_later_restores_makes_a_cluster_forget_a_completed_one() {
        let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
        let later = (0..60).map(|number| json!({"name": format!("later-{number}"), "uid": "other"}));
        let known = Vec::from_iter([json!({"name": "back", "uid": "first"})].into_iter().chain(later));
        server.change("etcdclusters", "demo", &json!({"status": {"restores": known}}));

        let operator = operator(&server).await;
        let last = json!({"metadata": {"name": "last", "uid": "last"}, "spec": {"cluster": "demo"}});
        let last = serde_json::from_value(last).unwrap();
        assert!(
            super::repeated_restores::record_completion(&operator, &demo(&operator), &last).await.is_ok()
        );

        order(&server, json!({"cluster": "demo", "toMark": "m"}));
        assert!(!runs(&server).await);
    }

    #[tokio::test]
    async fn a_recreated_cluster_runs_only_a_restore_with_its_own_uid() {
        for (annotation, is_run) in [(None, false), (Some("earlier"), false), (Some("own"), true)] {
            let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
            let mut cluster = server.all("etcdclusters")["demo"].clone();
            assert_eq!(cluster["status"]["inheritedData"], Value::Null);
            let earlier = cluster["metadata"]["uid"].clone();

            delete_cluster(&server);
            cluster["status"] = Value::Null;
            server.put("etcdclusters", cluster);
            assert!(reconcile_once(&server).await);
            server.change("etcdmembers", "demo-1", &json!({"spec": {"voted": true}}));

            let own = server.all("etcdclusters")["demo"]["metadata"]["uid"].clone();
            order(&server, json!({"cluster": "demo", "toMark": "m"}));
            if let Some(annotation) = annotation {
                let annotations =
                    json!({"retcd.io/cluster-uid": if annotation == "own" { own } else { earlier }});
                server.change("etcdrestores", "back", &json!({"metadata": {"annotations": annotations}}));
            }
            assert_eq!(runs(&server).await, is_run, "{annotation:?}");
        }
    }

    #[tokio::test]
    async fn a_restore_without_a_target_fails_if_a_pod_was_ready_while_the_operator_was_down() {
        let at = |seconds: i64| {
            super::Timestamp::from_second(super::Timestamp::now().as_second() + seconds).unwrap()
        };

        // The restore was created 100 seconds ago.
        for (started, unready, is_run) in
            [(-900, -50, false), (-900, -200, true), (-50, -50, true), (-900, 600, true)]
        {
            let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
            let ready =
                json!({"type": "Ready", "status": "False", "lastTransitionTime": at(unready).to_string()});
            let status =
                json!({"startTime": at(started).to_string(), "conditions": [ready], "containerStatuses": []});
            server.change("pods", "demo-1", &json!({"status": status}));

            order(&server, json!({"cluster": "demo"}));
            server.change(
                "etcdrestores",
                "back",
                &json!({"metadata": {"creationTimestamp": at(-100).to_string()}}),
            );
            assert_eq!(runs(&server).await, is_run, "{started} {unready}");
        }
    }

    #[tokio::test]
    async fn a_restored_member_gets_no_voter_label_before_its_accounts() {
        for (auth, role) in [(json!({}), "learner"), (Value::Null, "voter")] {
            let server = born(json!({"backup": {"url": "s3://b/p"}, "auth": auth}));
            order(&server, json!({"cluster": "demo", "toMark": "m"}));
            assert!(runs(&server).await);

            server.change("pods", "demo-1", &json!({"status": {"phase": "Succeeded"}}));
            assert!(reconcile_once(&server).await);

            let metadata = &server.all("pods")["demo-1"]["metadata"];
            assert_eq!(metadata["annotations"]["retcd.io/run"], "member");
            assert_eq!(metadata["labels"]["retcd.io/role"], role);
        }
    }

    #[tokio::test]
    async fn an_unraised_revision_is_reported_until_its_restore_is_deleted() {
        let server = serving(json!({"size": 1})).await;
        order(&server, json!({"cluster": "demo", "member": "demo-1"}));
        let uid = server.all("etcdrestores")["back"]["metadata"]["uid"].clone();
        server.change(
            "etcdmembers",
            "demo-1",
            &json!({"spec": {"restore": uid, "raiseFailure": "no space"}}),
        );

        for _ in 0..2 {
            assert!(reconcile_once(&server).await);
        }
        assert_eq!(
            (said(&server).0, condition(&server, "Degraded").0),
            ("Done".into(), "RevisionNotRaised".into())
        );

        server.remove("etcdrestores", "back");
        assert!(reconcile_once(&server).await);
        assert_eq!(condition(&server, "Degraded").0, "Healthy");
    }

    #[tokio::test]
    async fn impossible_restores_are_reported() {
        let server = born(json!({}));
        order(&server, json!({"cluster": "demo"}));
        assert!(reconcile_once(&server).await);
        assert_eq!(said(&server).0, "NoArchive");
        let server = super::super::tests::server(json!({}));
        order(&server, json!({"cluster": "demo", "url": "s3://b/p"}));
        assert!(reconcile_once(&server).await);
        let (reason, message) = said(&server);
        assert!(reason == "Failed" && message.contains("has not served yet"), "{reason}: {message}");
    }

    /// A cluster of one member, which is ready.
    async fn serving(spec: Value) -> Arc<Server> {
        let server = server(spec);
        assert!(reconcile_once(&server).await);
        server.change("etcdmembers", "demo-1", &json!({"spec": {"voted": true}}));
        server.change("etcdclusters", "demo", &json!({"status": {"clusterId": "1"}}));
        let etcd = json!({"name": "etcd", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "state": {"running": {}}});
        let status = json!({"phase": "Running", "containerStatuses": [etcd],
            "conditions": [{"type": "Ready", "status": "True"}]});
        server.change("pods", "demo-1", &json!({"status": status}));
        server
    }

    /// Makes the restore in a pod fail as etcdutl does. Older releases print no class.
    fn fail(server: &Server, pod: &str, class: Option<&str>) {
        let line =
            class.map(|class| json!({"error": "the cause", "reason": "r", "class": class}).to_string());
        let message = format!("Error: the cause\n{}\n", line.unwrap_or_default());
        let restore = json!({"name": "restore", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": 1, "message": message}}});
        let is_retried = server.all("pods")[pod]["spec"]["restartPolicy"] == "OnFailure";
        let status = json!({"phase": if is_retried { "Pending" } else { "Failed" }, "initContainerStatuses": [restore]});
        server.change("pods", pod, &json!({"status": status}));
    }

    #[tokio::test]
    async fn a_failed_restore_of_a_serving_cluster_is_never_tried_again() {
        for class in [Some("permanent"), Some("empty"), Some("transient"), None] {
            let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
            order(&server, json!({"cluster": "demo", "toMark": "befor"}));
            assert!(reconcile_once(&server).await);
            assert_eq!(server.all("pods")["demo-2"]["spec"]["restartPolicy"], "Never");
            fail(&server, "demo-2", class);
            for _ in 0..2 {
                assert!(reconcile_once(&server).await);
                let (reason, message) = said(&server);
                assert!(
                    reason == "Failed" && message.contains("the cause"),
                    "{class:?}: {reason}: {message}"
                );
                assert_eq!(condition(&server, "Degraded").0, "Healthy");
                for kind in ["pods", "persistentvolumeclaims", "etcdmembers"] {
                    assert_eq!(server.all(kind).keys().collect::<Vec<_>>(), ["demo-1"], "{class:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn without_a_quorum_only_permanent_errors_end_a_restore() {
        for (class, expected) in
            [(Some("permanent"), "Failed"), (Some("transient"), "Running"), (None, "Running")]
        {
            let server = born(json!({"backup": {"url": "s3://b/p"}}));
            order(&server, json!({"cluster": "demo"}));
            assert!(reconcile_once(&server).await);
            fail(&server, "demo-1", class);
            assert!(reconcile_once(&server).await);
            assert_eq!(said(&server).0, expected, "{class:?}");
        }
    }

    #[tokio::test]
    async fn a_restore_of_a_serving_cluster_does_not_wait_for_its_turn_or_for_an_archive() {
        let server = serving(json!({"size": 1})).await;
        order(&server, json!({"cluster": "demo", "toMark": "m"}));
        assert!(reconcile_once(&server).await);
        assert_eq!(said(&server).0, "Failed");

        let server = serving(json!({"size": 1, "backup": {"url": "s3://b/p"}})).await;
        let earlier = (super::Timestamp::now() - std::time::Duration::from_secs(30)).to_string();
        let metadata = json!({"name": "first", "namespace": "shop", "creationTimestamp": earlier});
        server.put("etcdrestores", json!({"metadata": metadata, "spec": {"cluster": "demo", "toMark": "m"}}));
        order(&server, json!({"cluster": "demo", "toMark": "n"}));
        assert!(reconcile_once(&server).await);
        let (reason, message) = said(&server);
        assert!(reason == "Failed" && message.contains("first was still in progress"), "{reason}: {message}");
    }

    #[tokio::test]
    async fn a_new_cluster_starts_empty_only_if_allowed_and_the_archive_is_known_to_be_empty() {
        for (allowed, class, degraded) in [
            (true, Some("empty"), "Healthy"),
            (true, Some("transient"), "RestoreRetrying"),
            (true, None, "RestoreRetrying"),
            (true, Some("permanent"), "RestoreFailed"),
            (false, Some("empty"), "RestoreFailed"),
        ] {
            let server =
                server(json!({"backup": {"url": "s3://b/p"}, "restore": {"ifArchiveHasData": allowed}}));
            assert!(reconcile_once(&server).await);
            fail(&server, "demo-1", class);
            assert!(reconcile_once(&server).await);
            assert_eq!(condition(&server, "Degraded").0, degraded, "{allowed} {class:?}");
            let members = server.all("etcdmembers");
            let starts: Vec<_> = members.values().map(|member| &member["spec"]["start"]).collect();
            assert_eq!(
                starts,
                [if degraded == "Healthy" { "New" } else { "Restore" }],
                "{allowed} {class:?}"
            );
        }
    }

    #[tokio::test]
    async fn an_empty_archive_says_nothing_about_a_corrected_url() {
        let server = server(json!({"restore": {"url": "s3://b/typo", "ifArchiveHasData": true}}));
        assert!(reconcile_once(&server).await);
        fail(&server, "demo-1", Some("empty"));
        server.change("etcdclusters", "demo", &json!({"spec": {"restore": {"url": "s3://b/p"}}}));
        assert!(reconcile_once(&server).await);
        assert_eq!(server.all("etcdmembers").keys().collect::<Vec<_>>(), ["demo-1"]);
        assert_eq!(server.all("pods")["demo-1"]["spec"]["initContainers"][0]["args"][2], "s3://b/p");
    }

    /// Deletes the objects that Kubernetes garbage-collects with an EtcdCluster.
    fn delete_cluster(server: &Server) {
        for (collection, name) in [("etcdclusters", "demo"), ("etcdmembers", "demo-1"), ("pods", "demo-1")] {
            server.remove(collection, name);
        }
    }

    #[tokio::test]
    async fn a_recreated_cluster_resumes_from_its_pvcs() {
        let server = server(json!({"size": 1}));
        assert!(reconcile_once(&server).await);
        let (cluster, claims) =
            (server.all("etcdclusters")["demo"].clone(), server.all("persistentvolumeclaims"));
        let metadata = &claims["demo-1"]["metadata"];
        assert!(metadata["ownerReferences"].is_null(), "{metadata}");
        delete_cluster(&server);
        let again = |spec: Value| {
            let mut cluster = cluster.clone();
            (cluster["status"], cluster["spec"]) = (Value::Null, spec);
            server.put("etcdclusters", cluster);
        };
        again(json!({"size": 1, "tls": {}}));
        reconcile_once(&server).await;
        let status = server.all("etcdclusters")["demo"]["status"].to_string();
        assert!(status.contains("from a cluster without tls"), "{status}");
        delete_cluster(&server);
        again(json!({"size": 1}));
        assert!(reconcile_once(&server).await);
        let record = &server.all("etcdmembers")["demo-1"]["spec"];
        assert_eq!((&record["volume"], &record["begun"]), (&metadata["uid"], &json!(true)), "{record}");
        assert_eq!(server.all("persistentvolumeclaims").len(), 1);
    }
}
