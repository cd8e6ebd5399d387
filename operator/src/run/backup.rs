//! Executes `EtcdBackup` resources, and derives the `BackedUp` condition of a cluster.

use std::time::Duration;

use client::proto::retcdpb;
use client::{Client, Code, Error};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, OwnerReference, Time};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::runtime::controller::Action;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource as _, ResourceExt as _};
use serde_json::json;

use super::context::Operator;
use super::observe::{Seen, has_backups};
use super::{Failed, credentials, log, ownership, pod_status, status};
use crate::api::{BackupKind, EtcdBackup, EtcdCluster};
use crate::member_texts::{OTHER_CLUSTER, UNACCEPTED_TIMELINE, UPLOAD_UNCERTAIN, mark_exists};
use crate::objects::credentials::ArchiveSecret;
use crate::objects::job::{self, Archive};
use crate::plan::PodState;
use crate::plan::report::Finding;

const SOON: Duration = Duration::from_secs(2);
const LATER: Duration = Duration::from_secs(10);
/// The timeout for creating a restore point. A member may need 15 seconds to find its position in the archive, and 4
/// for the upload.
const MARK_TIMEOUT: Duration = Duration::from_secs(25);
/// A backup that has stored nothing for this long is failing. Members upload every second, and fail over within half a
/// minute.
const LATE_AFTER: Duration = Duration::from_secs(60);
/// How long the pod of a failed verification is kept, so that users can read its log.
const FAILED_POD_RETENTION: Duration = Duration::from_secs(3600);

/// The progress of an EtcdBackup. It is stored as the reason of the condition `Complete`.
enum State {
    /// The request cannot be sent yet, for this reason.
    Waits(&'static str, String),
    /// The request was sent, and may have taken effect.
    Running(String),
    /// The last attempt had no effect, and is repeated.
    Refused(String),
    Done {
        revision: Option<i64>,
        object: Option<String>,
        message: String,
    },
    Failed(String),
}

impl State {
    fn finding(&self) -> Finding {
        let (holds, reason, message) = match self {
            Self::Waits(reason, text) => (false, *reason, text),
            Self::Running(text) => (false, "Running", text),
            Self::Refused(text) => (false, "Refused", text),
            Self::Done { message, .. } => (true, "Done", message),
            Self::Failed(text) => (false, "Failed", text),
        };
        Finding { kind: "Complete", holds, reason, message: message.clone() }
    }
}

pub async fn reconcile(operator: &Operator, cached: &EtcdBackup) -> Result<Action, Failed> {
    operator.caches.wait().await;
    if !has_reason(cached, "Running") {
        return advance(operator, cached).await;
    }

    // The cache may still say `Running` after the request has ended. A retry would then overwrite the result.
    let backups: Api<EtcdBackup> =
        Api::namespaced(operator.client.clone(), &cached.namespace().unwrap_or_default());
    match backups.get_opt(&cached.name_any()).await? {
        Some(backup) => advance(operator, &backup).await,
        None => Ok(Action::await_change()),
    }
}

/// Makes the next attempt, or cleans up after an EtcdBackup that has ended.
async fn advance(operator: &Operator, backup: &EtcdBackup) -> Result<Action, Failed> {
    let conditions = backup.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    if backup.metadata.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    if let Some(end) =
        conditions.iter().find(|condition| condition.status == "True" || condition.reason == "Failed")
    {
        return release_volume(operator, backup, end).await;
    }

    let key = ObjectRef::new(&backup.spec.cluster).within(&backup.namespace().unwrap_or_default());
    let cluster = operator.caches.clusters.get(&key);
    if cluster.as_ref().is_some_and(|cluster| !ownership::manages(operator, cluster)) {
        return Ok(Action::requeue(LATER));
    }

    let state = match cluster {
        None => {
            State::Waits("NoCluster", format!("There is no readable EtcdCluster {}", backup.spec.cluster))
        }
        Some(cluster) if !has_backups(&cluster) => {
            let text = format!("{} has no backup. Next: set its spec.backup.url", backup.spec.cluster);
            State::Waits("NoArchive", text)
        }
        Some(cluster) if backup.spec.kind == BackupKind::Proof => verify(operator, &cluster, backup).await?,
        Some(cluster) => send_request(operator, &cluster, backup).await?,
    };
    report(operator, backup, &state).await?;
    Ok(match state {
        State::Running(_) => Action::requeue(SOON),
        State::Waits(..) | State::Refused(_) => Action::requeue(LATER),
        State::Done { .. } | State::Failed(_) => Action::await_change(),
    })
}

fn has_reason(backup: &EtcdBackup, reason: &str) -> bool {
    backup.status.iter().flat_map(|status| &status.conditions).any(|condition| condition.reason == reason)
}

fn proof_pod(backup: &EtcdBackup) -> String {
    format!("{}-proof", backup.name_any())
}

fn is_owned_by(pod: &Pod, backup: &EtcdBackup) -> bool {
    pod.owner_references().iter().any(|owner| Some(&owner.uid) == backup.metadata.uid.as_ref())
}

/// Deletes the pod of a finished verification. Its ephemeral volume is as large as a member's, and stays as long as the pod exists.
async fn release_volume(operator: &Operator, backup: &EtcdBackup, end: &Condition) -> Result<Action, Failed> {
    let (name, namespace) = (proof_pod(backup), backup.namespace().unwrap_or_default());
    let pod = operator.caches.pods.get(&ObjectRef::new(&name).within(&namespace));
    let Some(pod) = pod.filter(|pod| is_owned_by(pod, backup)) else { return Ok(Action::await_change()) };
    let age = Timestamp::now().duration_since(end.last_transition_time.0).unsigned_abs();
    if end.reason == "Failed" && age < FAILED_POD_RETENTION {
        return Ok(Action::requeue(FAILED_POD_RETENTION - age));
    }
    let preconditions = Some(Preconditions { uid: pod.uid(), resource_version: None });
    let pods: Api<Pod> = Api::namespaced(operator.client.clone(), &namespace);
    pods.delete_opt(&name, &DeleteParams { preconditions, ..DeleteParams::default() }).await?;
    Ok(Action::await_change())
}

/// Updates the status and publishes an event, if the state has changed.
async fn report(operator: &Operator, backup: &EtcdBackup, state: &State) -> Result<(), Failed> {
    let conditions = backup.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let finding = state.finding();
    let old = conditions.iter().find(|condition| condition.type_ == finding.kind);
    if old.is_some_and(|old| old.message == finding.message && old.reason == finding.reason) {
        return Ok(());
    }
    log::info(&log::name(backup), &finding.message);
    operator.publish_event(backup, finding.reason == "Failed", finding.reason, &finding.message).await;
    let conditions = status::dated(conditions, &[finding], backup.metadata.generation);
    let (revision, object) = match state {
        State::Done { revision, object, .. } => (revision, object.as_ref()),
        _ => (&None, None),
    };
    let status = json!({"conditions": conditions, "revision": revision, "object": object});
    let backups: Api<EtcdBackup> =
        Api::namespaced(operator.client.clone(), &backup.namespace().unwrap_or_default());
    let patch = Patch::Merge(json!({"status": status}));
    backups.patch_status(&backup.name_any(), &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Asks a member to create a restore point or a full backup.
async fn send_request(
    operator: &Operator,
    cluster: &EtcdCluster,
    backup: &EtcdBackup,
) -> Result<State, Failed> {
    let link = operator.remember(&cluster.uid().unwrap_or_default(), |memory| memory.link.clone());
    let Some(link) = link else {
        return Ok(State::Waits("NoMembers", "No member is reachable yet".to_owned()));
    };

    let was_tried = has_reason(backup, "Running");
    if !was_tried && !has_reason(backup, "Refused") {
        // Set the status to `Running` before sending the request. If a retry then finds that the restore point already
        // exists, this status shows that an earlier attempt may have created it. `Refused` is left as it is, because
        // each change of the status triggers another attempt at once.
        report(operator, backup, &State::Running("The request was sent to a member".to_owned())).await?;
    }
    Ok(match backup.spec.kind {
        BackupKind::Full => create_full_backup(&link.client()).await,
        _ => create_mark(&link.client(), &backup.name_any(), was_tried).await,
    })
}

async fn create_full_backup(client: &Client) -> State {
    // A full backup has no timeout, because its duration depends on the size of the database.
    match client.without_timeout().call(retcdpb::BackupNowRequest::default()).await {
        Ok(made) => State::Done {
            revision: Some(made.revision),
            message: format!("The full backup is stored as {}", made.object),
            object: Some(made.object),
        },
        Err(error) => state_after_error(&error),
    }
}

async fn create_mark(client: &Client, name: &str, was_tried: bool) -> State {
    let request = retcdpb::BackupMarkRequest { name: name.to_owned() };
    let is_taken = |error: &Error| error.to_string().contains(&mark_exists(name));

    let revision = match client.with_timeout(MARK_TIMEOUT).call(request).await {
        Ok(made) => made.revision,
        // The response to an earlier request was lost. Members do not tell when a restore point was created.
        Err(error) if was_tried && is_taken(&error) => {
            let message = format!(
                "The restore point exists, but the response to an earlier request was lost. If the name {name} was \
                 used before, it is the older restore point. To return to it, create an EtcdRestore with `toMark: {name}`"
            );
            return State::Done { revision: None, object: None, message };
        }
        // This must be final. After a retry that timed out, the old restore point would count as this one.
        Err(error) if is_taken(&error) => {
            return State::Failed(format!(
                "The archive already has a restore point named {name}, which may be older than this request. Next: \
                 create an EtcdBackup with another name"
            ));
        }
        Err(error) => return state_after_error(&error),
    };
    State::Done {
        revision: Some(revision),
        object: None,
        message: format!(
            "The restore point was created. To return to it, create an EtcdRestore with `toMark: {name}`"
        ),
    }
}

/// Classifies an error. If the request may still have taken effect, the backup stays `Running`.
fn state_after_error(error: &Error) -> State {
    let text = error.to_string();
    let is_unanswered =
        matches!(error.code(), Some(Code::DeadlineExceeded | Code::Unavailable | Code::Cancelled));
    if is_unanswered || text.contains(UPLOAD_UNCERTAIN) {
        return State::Running(format!("The members have not answered yet: {text}"));
    }
    State::Refused(format!("The members refused the request: {text}"))
}

/// Runs a pod that verifies the archive on a temporary volume, and reports its result.
async fn verify(operator: &Operator, cluster: &EtcdCluster, backup: &EtcdBackup) -> Result<State, Failed> {
    let pods: Api<Pod> = Api::namespaced(operator.client.clone(), &backup.namespace().unwrap_or_default());
    let name = proof_pod(backup);
    let Some(pod) = pods.get_opt(&name).await? else {
        let Some(archive) = Archive::of(cluster, None) else {
            return Ok(State::Failed("there is no archive".to_owned()));
        };
        let secret = credentials::read(operator, cluster, Some(archive), true).await?;
        let has_identity = secret.as_ref().is_some_and(ArchiveSecret::has_identity);
        let image = job::Tools::of(cluster, &operator.settings.images, false).image;
        let mut pod = job::proof(cluster, &name, Archive { has_identity, ..archive }, image);
        if let Some(secret) = secret {
            secret.apply(&mut pod, archive.url);
        }
        // Make this EtcdBackup the pod's only owner, so that no other EtcdBackup mistakes the pod's result for its own.
        // Mark the owner as the controller, because `kubectl drain` refuses to evict a pod without a controller.
        let owner = backup.owner_ref(&()).map(|owner| OwnerReference { controller: Some(true), ..owner });
        pod.metadata.owner_references = Some(owner.into_iter().collect());
        pod.spec.get_or_insert_default().restart_policy = Some("Never".to_owned());
        return match pods.create(&PostParams::default(), &pod).await.map_err(Failed::from) {
            Ok(_) => Ok(State::Running(format!("The pod {name} is verifying the archive"))),
            Err(failed) if failed.is_refusal() => {
                Ok(State::Refused(format!("The API server rejected the verification pod: {failed}")))
            }
            Err(failed) => Err(failed),
        };
    };
    if !is_owned_by(&pod, backup) {
        let text = format!(
            "The pod {name} belongs to another object. Next: delete the pod if it is not removed automatically"
        );
        return Ok(State::Running(text));
    }
    Ok(match pod_status::state(&pod, Timestamp::now()) {
        PodState::Ended { trouble: None, .. } => State::Done {
            revision: None,
            object: None,
            message: "The whole archive can be restored".to_owned(),
        },
        PodState::Ended { trouble: Some(failure), .. } => {
            let text = format!(
                "The verification of the archive failed: {}. Next: run `kubectl logs {name}`; the pod is deleted after one hour",
                failure.text
            );
            State::Failed(text)
        }
        PodState::Down(Some(failure)) => {
            State::Running(format!("The pod {name} is not running yet: {}", failure.text))
        }
        _ => State::Running(format!("The pod {name} is verifying the archive")),
    })
}

type Answer = Result<retcdpb::BackupStatusResponse, Error>;

/// Asks all members for the state of the backup, because only the uploading member may know it.
pub async fn query(cluster: &EtcdCluster, seen: &Seen) -> Vec<Answer> {
    match seen.link.as_ref().filter(|_| has_backups(cluster) && seen.world.roster.is_some()) {
        Some(link) => link.ask_all(retcdpb::BackupStatusRequest::default()).await,
        None => Vec::new(),
    }
}

/// Returns the start of the recovery window. The last known value stays during an outage, when users need it most.
pub fn oldest_restorable_time(cluster: &EtcdCluster, answers: &[Answer]) -> Option<Time> {
    if has_backups(cluster) && answers.iter().all(Result::is_err) {
        return cluster.status.as_ref()?.oldest_restorable_time.clone();
    }

    // A member that does not upload may not know yet that a backup has expired, or that a new timeline has begun.
    let newest = answers.iter().flatten().max_by_key(|status| (status.line, status.window_start))?;
    let second = i64::try_from(newest.window_start.div_ceil(1000)).ok().filter(|second| *second > 0)?;
    Timestamp::from_second(second).ok().map(Time)
}

/// Returns the `BackedUp` condition, or `None` if the cluster has no backup.
pub fn backed_up(cluster: &EtcdCluster, seen: &Seen, answers: Vec<Answer>) -> Option<Finding> {
    if !has_backups(cluster) {
        return None;
    }
    // Report a missing or invalid Secret even if uploads work. Members may still use the credentials that they started
    // with, but a restore needs the Secret.
    if let Some(problem) = seen.credentials.backup.as_ref().and_then(credentials::problem) {
        return Some(Finding {
            kind: "BackedUp",
            holds: false,
            reason: problem.reason,
            message: problem.message,
        });
    }

    Some(judge(answers, Timestamp::now()))
}

fn judge(answers: Vec<Answer>, now: Timestamp) -> Finding {
    let finding = |holds, reason, message: String| Finding { kind: "BackedUp", holds, reason, message };
    let refusal = answers.iter().find_map(|answer| answer.as_ref().err()).map(Error::to_string);
    let known: Vec<_> = answers.into_iter().flatten().collect();
    if known.is_empty() {
        let reason = refusal.unwrap_or_else(|| "there is no quorum".to_owned());
        return finding(false, "Unknown", format!("The backup status is unavailable: {reason}"));
    }
    let mut errors: Vec<_> = known.iter().flat_map(|status| status.errors.iter().cloned()).collect();
    errors.sort();
    errors.dedup();
    if !errors.is_empty() {
        let errors = errors.join("; ");
        let next = match errors.contains(OTHER_CLUSTER) {
            true => {
                "to keep the cluster's current data, change spec.backup.url. To return to the archived data \
                 instead, run `kubectl etcd restore` with --to-time, --to-revision or --to-mark, which keeps the current \
                 PVCs. With `restore: {ifArchiveHasData: true}`, a re-created cluster gets its data back automatically"
            }
            false if errors.contains(UNACCEPTED_TIMELINE) => {
                "to keep the current data, use `kubectl exec` to run the `etcdutl backup accept` command above in a \
                 member's pod, with spec.backup.url as URL. To discard the current data and return to the archived \
                 data, run `kubectl etcd restore --timeline N` with --to-time, --to-revision or --to-mark. Copy N from \
                 the `etcdutl backup restore` command above, but do not run that command"
            }
            false => "correct spec.backup or its Secret",
        };
        return finding(false, "Failing", format!("{errors}. Next: {next}"));
    }
    let newest = known.iter().map(|status| status.stored_until).max().unwrap_or(0);
    let newest = i64::try_from(newest).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
    match newest.filter(|newest| *newest > Timestamp::UNIX_EPOCH) {
        None => finding(false, "Starting", "Nothing is in the archive yet".to_owned()),
        Some(newest) if now.duration_since(newest).unsigned_abs() > LATE_AFTER && newest < now => {
            let text =
                format!("Nothing has been uploaded since {newest:.0}. Next: see the logs of the members");
            finding(false, "Failing", text)
        }
        Some(_) if known.iter().all(|status| status.last_full == 0) => {
            let text = "The first full backup is not complete, so nothing can be restored yet";
            finding(false, "Starting", text.to_owned())
        }
        Some(_) => finding(true, "Continuous", "Every change is uploaded to the archive".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use client::Options;

    use super::super::fake_member::{FakeMember, LATE, REFUSED};
    use super::*;

    #[tokio::test]
    async fn an_existing_mark_counts_as_done_only_on_a_retry() {
        for (code, error, was_tried, expected) in [
            (LATE, "context deadline exceeded", false, "Running"),
            (REFUSED, "a mark named here already exists", false, "Failed"),
            (REFUSED, "a mark named here already exists", true, "Done"),
            (REFUSED, "s3://b/p/owner: it already exists", true, "Refused"),
            (REFUSED, "a mark named here-2 already exists", true, "Refused"),
            (REFUSED, "a full backup is already running", false, "Refused"),
        ] {
            let member = FakeMember::new(move |_, _| Err((code, error))).await;
            let client = Client::connect(Options::new([&member.url])).await.expect("a client");

            assert_eq!(create_mark(&client, "here", was_tried).await.finding().reason, expected, "{error}");
        }
    }

    #[test]
    fn backups_are_judged_by_the_newest_upload_and_all_errors() {
        let now = Timestamp::from_second(1_000_000).expect("a time");
        let status = |seconds_ago: u64, errors: &[&str]| {
            let errors = errors.iter().map(|error| (*error).to_owned()).collect();
            let stored_until = (1_000_000 - seconds_ago) * 1000;
            Ok(retcdpb::BackupStatusResponse { stored_until, errors, last_full: 1, ..Default::default() })
        };
        let check = |answers: Vec<_>, expected: &str| assert_eq!(judge(answers, now).reason, expected);
        check(vec![status(1_000_000, &[]), status(2, &[])], "Continuous");
        check(vec![status(300, &[]), status(200, &[])], "Failing");
        check(vec![status(2, &[]), status(2, &["no such bucket"])], "Failing");
        check(vec![Err(Error::DeadlineExceeded), status(1_000_000, &[])], "Starting");
        check(vec![Err(Error::DeadlineExceeded)], "Unknown");
        check(Vec::new(), "Unknown");
    }

    #[test]
    fn a_cluster_is_not_backed_up_before_its_first_full_backup() {
        let now = Timestamp::from_second(1_000_000).expect("a time");
        let status = |stored_until, last_full| {
            Ok(retcdpb::BackupStatusResponse { stored_until, last_full, ..Default::default() })
        };
        let recently = 999_999_000;
        assert!(!judge(vec![status(recently, 0)], now).holds);
        assert!(!judge(vec![status(0, 0), status(recently, 0), status(0, 0)], now).holds);
        assert!(!judge(vec![Err(Error::DeadlineExceeded), status(recently, 0)], now).holds);
        assert!(judge(vec![status(0, 0), status(recently, recently)], now).holds);
    }

    #[test]
    fn an_archive_of_another_cluster_comes_with_advice_on_restoring_it() {
        let errors = vec!["s3://b/p holds backups of cluster 7, and this is cluster 8".to_owned()];
        let status = retcdpb::BackupStatusResponse { errors, ..Default::default() };
        assert!(judge(vec![Ok(status)], Timestamp::now()).message.contains("ifArchiveHasData"));
    }

    #[test]
    fn an_unaccepted_timeline_is_not_blamed_on_the_secret() {
        let errors =
            vec!["timeline 3 is not accepted: run `etcdutl backup accept URL --timeline 3`".to_owned()];
        let status = retcdpb::BackupStatusResponse { errors, ..Default::default() };
        let message = judge(vec![Ok(status)], Timestamp::now()).message;
        assert!(message.contains("kubectl exec") && !message.contains("Secret"), "{message}");
    }

    #[test]
    fn the_oldest_restorable_time_is_never_too_early_and_outlasts_an_outage() {
        let cluster = json!({"metadata": {}, "spec": {"backup": {"url": "s3://b/p"}},
            "status": {"oldestRestorableTime": "1970-01-01T00:00:03Z"}});
        let mut cluster: EtcdCluster = serde_json::from_value(cluster).unwrap();
        let status = |line, window_start| {
            Ok(retcdpb::BackupStatusResponse { line, window_start, ..Default::default() })
        };
        let second =
            |answers: &[Answer]| oldest_restorable_time(&cluster, answers).map(|time| time.0.as_second());

        assert_eq!(second(&[status(1, 5000), status(1, 7001), status(0, 0)]), Some(8));
        assert_eq!(second(&[status(1, 5000), status(2, 0)]), None);
        assert_eq!(second(&[Err(Error::DeadlineExceeded)]), Some(3));

        cluster.spec.backup = None;
        assert_eq!(oldest_restorable_time(&cluster, &[]), None);
    }
}
