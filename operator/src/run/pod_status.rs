//! Interprets a pod's status: whether it is running and, if not, why.

use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateTerminated, ContainerStatus, Pod, PodCondition, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;
use serde_json::Value;

use crate::api::names;
use crate::member_texts::NO_ROOT_USER;
use crate::objects::pod::run_of;
use crate::plan::{PodFailure, PodFailureKind, PodState, Run};

/// A pod that is still terminating this long after its grace period is stuck.
const TERMINATION_TIMEOUT_SECONDS: i64 = 60;
/// Until a pod is this old, the operator does not report it as unschedulable, and does not replace it if it has exited.
const YOUNG_SECONDS: i64 = 15;
/// Pulling an image and attaching a volume normally take less time than this.
const SLOW_SECONDS: i64 = 180;
/// After a container has run for this long, its previous exit is ignored.
const STABLE_SECONDS: i64 = 60;

/// A termination message of this length may be truncated: the kubelet keeps 2048 bytes, in whole characters.
const TRUNCATED_MESSAGE_BYTES: usize = 2040;

/// The exit codes of a container after SIGKILL, SIGTERM and a reboot of its node.
const KILLED_EXIT_CODES: [i32; 3] = [137, 143, 255];

const SLOW_START: &str = "the node has not started the pod yet: run `kubectl describe pod` to see why";
/// The containers that the operator puts into pods.
const OWN_CONTAINERS: [&str; 5] = ["restore", "raise", "password", "verify", "etcd"];

/// The reason codes of a member whose data does not fit that of its peers.
const REFUSAL_CODES: [&str; 11] = [
    "address-in-use",
    "cluster-running",
    "corruption-check",
    "directory-in-use",
    "left-out",
    "other-cluster",
    "other-data",
    "outvoted",
    "removed",
    "restored-alone",
    "unknown-members",
];
/// Parts of the errors which mean that a member's data is damaged or missing. They apply only to an exit without a reason
/// code, as of upstream etcd and older retcd releases.
const LOST_DATA_ERRORS: [&str; 11] = [
    "has already been bootstrapped",
    "the database is damaged",
    "database file is damaged",
    "was the log of this member corrupted, truncated or lost",
    "the WAL has lost entries that this member acknowledged",
    "checksum mismatch",
    "crc mismatch",
    "failed to find database snapshot file",
    "failed to recover v3 backend from snapshot",
    "is out of range [lastIndex",
    "invalid database",
];
/// Part of the error of a member that has found damage while running. Its data is lost only if its next start fails too.
const REPAIRABLE_ERROR: &str = "it then tries to repair itself";
/// Part of the error of a member whose volume was reverted. Its files are sound, and may hold the wanted data.
const REVERTED_VOLUME_ERROR: &str = "it catches up from the next leader";
/// Part of the error that a restore prints if its data directory is not empty. This happens if an earlier pod wrote the
/// data and the operator did not see that pod complete.
const DIRECTORY_NOT_EMPTY_ERROR: &str = "not empty or could not be read";
/// The error of a member that has no data and no peers in `--initial-cluster`.
const NO_PEERS_ERROR: &str = "cannot fetch cluster info from peer urls";
/// The error of a member whose release is older than the cluster version.
const NEWER_CLUSTER_ERROR: &str = "server version is lower than determined cluster version";

pub fn state(pod: &Pod, now: Timestamp) -> PodState {
    if let Some(deletion) = &pod.metadata.deletion_timestamp {
        return PodState::Leaving { stuck: seconds_since(deletion, now) > TERMINATION_TIMEOUT_SECONDS };
    }
    let Some(status) = &pod.status else { return PodState::Down(None) };

    let run = run_of(pod.annotations().get(names::RUN).map_or("", String::as_str));
    let age_seconds = pod.metadata.creation_timestamp.as_ref().map(|created| seconds_since(created, now));
    let is_young = age_seconds.is_some_and(|age| age < YOUNG_SECONDS);
    let is_slow = age_seconds.is_some_and(|age| age > SLOW_SECONDS);

    if let Some(ended) = ended_state(status, run, is_young) {
        return ended;
    }

    let state = match current_container(status) {
        Some(container) => container_state(status, container, run, now),
        None if is_young => PodState::Down(None),
        None => PodState::Down(scheduling_failure(status)),
    };
    if is_slow && state == PodState::Down(None) {
        let text = SLOW_START.to_owned();
        return PodState::Down(Some(PodFailure { kind: PodFailureKind::Schedule, text }));
    }
    state
}

/// Returns the state of a pod that has nothing left to run, or `None` if it has.
fn ended_state(status: &PodStatus, run: Run, is_young: bool) -> Option<PodState> {
    let ended = |failure| Some(PodState::Ended { trouble: failure, rested: !is_young });
    let phase = status.phase.as_deref();
    if phase == Some("Succeeded") || has_completed_job(status) {
        return ended(None);
    }

    let container = current_container(status);
    let failure = container.and_then(|container| last_failure(container, run));

    // The data is restored, and has no root password that would need a reset.
    if run == Run::Restore && failure.as_ref().is_some_and(|failure| failure.text.contains(NO_ROOT_USER)) {
        return ended(None);
    }

    // The planner retries only a failure of the kind `Schedule`, as after an eviction. A killed copy needs another pod
    // too, which repeats the copy or frees its space. The script limits the attempts.
    let was_killed =
        container.and_then(failed_exit).is_some_and(|end| KILLED_EXIT_CODES.contains(&end.exit_code));
    if run == Run::Raise && was_killed {
        return ended(failure.map(|failure| PodFailure { kind: PodFailureKind::Schedule, ..failure }));
    }

    if phase == Some("Failed") {
        return ended(Some(failure.unwrap_or_else(|| kubelet_failure(status))));
    }
    None
}

/// Returns whether the operator's containers in a restore or verification pod have all succeeded. The pod's phase is
/// not enough, because an injected sidecar may keep the pod running.
fn has_completed_job(status: &PodStatus) -> bool {
    let is_job = own_containers(status).next_back().is_some_and(|last| last.name != "etcd");
    is_job && own_containers(status).all(has_succeeded)
}

/// Returns the state of a pod that has not ended, from its current container.
fn container_state(status: &PodStatus, container: &ContainerStatus, run: Run, now: Timestamp) -> PodState {
    let failure = last_failure(container, run);
    let Some(running) = container.state.as_ref().and_then(|state| state.running.as_ref()) else {
        return PodState::Down(failure.or_else(|| waiting_failure(container)));
    };

    let ready = condition(status, "Ready").is_some_and(|condition| condition.status == "True");
    let is_stable =
        running.started_at.as_ref().is_some_and(|start| seconds_since(start, now) > STABLE_SECONDS);
    if ready || is_stable {
        return PodState::Running { ready };
    }

    // The container has just started. If it is crash-looping, it usually fails again for the same reason, so keep
    // reporting that. An exit without a known cause, such as a kill, says nothing about this attempt.
    let has_known_cause =
        failed_exit(container).is_some_and(|end| is_out_of_memory(&end) || exit_cause(&end, run).is_some());
    if has_known_cause { PodState::Down(failure) } else { PodState::Running { ready: false } }
}

/// Returns the operator's containers in the order in which they run. Webhooks may inject others before and after them.
fn own_containers(status: &PodStatus) -> impl DoubleEndedIterator<Item = &ContainerStatus> {
    let all = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    all.filter(|container| OWN_CONTAINERS.contains(&container.name.as_str()))
}

/// Returns the first of the operator's containers that has not succeeded, or else the last one.
fn current_container(status: &PodStatus) -> Option<&ContainerStatus> {
    let unfinished = own_containers(status).find(|container| !has_succeeded(container));
    unfinished.or_else(|| own_containers(status).next_back())
}

fn condition<'a>(status: &'a PodStatus, kind: &str) -> Option<&'a PodCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

fn seconds_since(time: &Time, now: Timestamp) -> i64 {
    now.as_second() - time.0.as_second()
}

/// Returns whether the pod's node is unreachable: the containers were ready at its last report, but the pod is now
/// marked unready.
pub fn is_cut_off(pod: &Pod) -> bool {
    let Some(status) = pod.status.as_ref() else {
        return false;
    };
    // Look for a `Ready` condition that is not true and has no reason. Such a condition comes from the node controller,
    // which marks the pods of an unreachable node; the kubelet always sets a reason.
    let is_unready = |condition: &PodCondition| {
        condition.type_ == "Ready" && condition.status != "True" && condition.reason.is_none()
    };
    let mut containers = status.container_statuses.iter().flatten().peekable();
    containers.peek().is_some()
        && containers.all(|container| container.ready)
        && status.conditions.iter().flatten().any(is_unready)
}

/// Returns for how long the pod has been ready. The condition can miss a quick restart of the container.
pub fn ready_for(pod: &Pod, now: Timestamp) -> Duration {
    let since = pod.status.as_ref().and_then(|status| {
        let ready = condition(status, "Ready").filter(|condition| condition.status == "True")?;
        let running = current_container(status)?.state.as_ref()?.running.as_ref()?;
        ready.last_transition_time.iter().chain(&running.started_at).map(|time| time.0).max()
    });

    since.and_then(|since| now.duration_since(since).try_into().ok()).unwrap_or_default()
}

/// Returns when a pod that is not ready was last ready. The kubelet records that even while the operator is down.
pub fn last_ready(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let since =
        condition(status, "Ready").filter(|ready| ready.status != "True")?.last_transition_time.as_ref()?;

    // A pod gets its first conditions together with its start time, and both are rounded to seconds.
    let was_ready = seconds_since(status.start_time.as_ref()?, since.0) > 1;
    was_ready.then_some(since.0)
}

/// Returns whether the last exit of the pod's container was an OOM kill, even if it runs again.
pub fn was_oom_killed(pod: &Pod) -> bool {
    let container = pod.status.as_ref().and_then(current_container);
    container.and_then(failed_exit).is_some_and(|end| is_out_of_memory(&end))
}

/// Returns whether the pod's restore container completed, whatever happened to the pod afterwards.
pub fn has_fetched(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|status| status.init_container_statuses.iter().flatten());
    containers.any(|container| container.name == "restore" && has_succeeded(container))
}

/// Returns the period in which the pod's restore container has run so far.
pub fn download(pod: &Pod, now: Timestamp) -> Option<Range<Timestamp>> {
    let mut containers = pod.status.as_ref()?.init_container_statuses.iter().flatten();
    let state = containers.find(|container| container.name == "restore")?.state.as_ref()?;

    match &state.terminated {
        Some(end) => Some(end.started_at.as_ref()?.0..end.finished_at.as_ref()?.0),
        None => Some(state.running.as_ref()?.started_at.as_ref()?.0..now),
    }
}

fn has_succeeded(container: &ContainerStatus) -> bool {
    let terminated = container.state.as_ref().and_then(|state| state.terminated.as_ref());
    terminated.is_some_and(|end| end.exit_code == 0)
}

/// Returns the scheduler's reason for not assigning the pod to a node.
fn scheduling_failure(status: &PodStatus) -> Option<PodFailure> {
    let unscheduled = condition(status, "PodScheduled").filter(|condition| condition.status == "False")?;
    Some(PodFailure { kind: PodFailureKind::Schedule, text: unscheduled.message.clone().unwrap_or_default() })
}

/// Returns the kubelet's reason for rejecting or evicting a pod.
fn kubelet_failure(status: &PodStatus) -> PodFailure {
    let text = status.message.clone().or_else(|| status.reason.clone());
    let text = text.unwrap_or_else(|| "the kubelet terminated the pod".to_owned());
    PodFailure { kind: PodFailureKind::Schedule, text: shortened(&text) }
}

/// Returns why the kubelet cannot start a container.
fn waiting_failure(container: &ContainerStatus) -> Option<PodFailure> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref()?;
    let kind = match reason {
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => {
            PodFailureKind::Image
        }
        "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => PodFailureKind::Config,
        _ => return None,
    };
    let text = waiting.message.clone().unwrap_or_else(|| reason.to_owned());
    Some(PodFailure { kind, text: shortened(&text) })
}

/// Returns the container's last termination, if it was a failure.
fn failed_exit(container: &ContainerStatus) -> Option<ContainerStateTerminated> {
    let terminated = |state: &Option<ContainerState>| state.as_ref()?.terminated.clone();
    let end = terminated(&container.state).or_else(|| terminated(&container.last_state))?;
    (end.exit_code != 0).then_some(end)
}

/// Describes the container's last termination, if it was a failure.
fn last_failure(container: &ContainerStatus, run: Run) -> Option<PodFailure> {
    let end = failed_exit(container)?;
    let mut failure = exit_failure(&end, run);
    if container.name == "restore" && failure.kind == PodFailureKind::Crash {
        failure.kind = restore_failure_kind(&end);
    }
    Some(failure)
}

/// Classifies the failure of a container that has exited.
fn exit_failure(end: &ContainerStateTerminated, run: Run) -> PodFailure {
    if is_out_of_memory(end) {
        let text = "OOMKilled: it exceeded its memory limit".to_owned();
        return PodFailure { kind: PodFailureKind::Memory, text };
    }
    let Some(cause) = exit_cause(end, run) else {
        let text = format!("the container exited with code {}", end.exit_code);
        return PodFailure { kind: PodFailureKind::Crash, text };
    };

    let code = reason_code(end.message.as_deref().unwrap_or_default());
    let is_disk_full =
        code.as_deref() == Some("disk-full") || cause.to_lowercase().contains("no space left on device");
    let kind = if is_disk_full {
        PodFailureKind::DiskFull
    } else if run.is_job() {
        job_failure_kind(&cause, run)
    } else if let Some(code) = code {
        kind_from_reason_code(&code, &cause, run)
    } else {
        kind_from_text(&cause, run)
    };
    PodFailure { kind, text: shortened(&cause) }
}

fn is_out_of_memory(end: &ContainerStateTerminated) -> bool {
    end.reason.as_deref() == Some("OOMKilled")
}

/// Returns the error with which a container has exited, if its output shows one.
fn exit_cause(end: &ContainerStateTerminated, run: Run) -> Option<String> {
    // These codes mean SIGKILL and SIGTERM. The last output of a killed process does not explain its exit.
    if matches!(end.exit_code, 137 | 143) {
        return None;
    }

    let output = end.message.as_deref().unwrap_or_default();
    if run.is_job() { tool_error(output) } else { member_error(output) }
}

fn job_failure_kind(cause: &str, run: Run) -> PodFailureKind {
    let has_earlier_data = run == Run::Restore && cause.contains(DIRECTORY_NOT_EMPTY_ERROR);
    if has_earlier_data { PodFailureKind::Data } else { PodFailureKind::Crash }
}

/// Classifies the exit of a member that has logged a reason code.
fn kind_from_reason_code(code: &str, cause: &str, run: Run) -> PodFailureKind {
    match code {
        "damaged" => PodFailureKind::Data,
        "emptied" => PodFailureKind::Empty,
        code if REFUSAL_CODES.contains(&code) => PodFailureKind::Refused,
        // The codes for these two errors also cover other causes.
        _ if cause.contains(NEWER_CLUSTER_ERROR) => PodFailureKind::Newer,
        "join-failed" if has_empty_volume(cause, run) => PodFailureKind::Empty,
        _ => PodFailureKind::Crash,
    }
}

/// Classifies the exit of a member without reason codes: upstream etcd, or an older retcd release.
fn kind_from_text(cause: &str, run: Run) -> PodFailureKind {
    if cause.contains(NEWER_CLUSTER_ERROR) {
        return PodFailureKind::Newer;
    }

    if has_empty_volume(cause, run) {
        return PodFailureKind::Empty;
    }

    let reports_lost_data = LOST_DATA_ERRORS.iter().any(|text| cause.contains(text));
    let may_recover = cause.contains(REPAIRABLE_ERROR) || cause.contains(REVERTED_VOLUME_ERROR);
    if reports_lost_data && !may_recover {
        return PodFailureKind::Data;
    }
    PodFailureKind::Crash
}

/// Returns whether a member that should have data has tried to join, which it does only on an empty volume.
fn has_empty_volume(cause: &str, run: Run) -> bool {
    run == Run::Member && cause.contains(NO_PEERS_ERROR)
}

/// Returns the reason code in the record with which a member has exited.
fn reason_code(output: &str) -> Option<String> {
    Some(exit_record(output)?["reason-code"].as_str()?.to_owned())
}

fn exit_record(output: &str) -> Option<Value> {
    let mut records = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.rfind(|record| {
        matches!(record["level"].as_str(), Some("fatal" | "panic"))
            || record["msg"] == "failed to verify flags"
            || record.get("exit-status").is_some()
    })
}

/// Classifies a failed restore by the JSON line that `etcdutl backup restore` prints last. Only the end of that line is
/// matched, because the kubelet may have truncated its start. Older releases and killed processes do not print the
/// line.
fn restore_failure_kind(end: &ContainerStateTerminated) -> PodFailureKind {
    let output = end.message.as_deref().unwrap_or_default();
    let has_class = |class: &str| {
        output.lines().any(|line| line.trim_end().ends_with(&format!(r#""class":"{class}"}}"#)))
    };

    if has_class("permanent") {
        PodFailureKind::RestoreRejected
    } else if has_class("empty") {
        PodFailureKind::ArchiveEmpty
    } else {
        PodFailureKind::RestoreInterrupted
    }
}

/// Extracts the cause of an exit from a member's output. The cause is the last fatal log record or, if there is none,
/// the first line that is not JSON. Later lines are usage text or a stack trace.
///
/// Other log records are never used. They may contain keys, and the result goes into a condition, which more people can
/// read than the pod's log.
fn member_error(output: &str) -> Option<String> {
    // The kubelet keeps the end of the output, so the first line may be incomplete.
    let output = if output.len() < TRUNCATED_MESSAGE_BYTES { output } else { output.split_once('\n')?.1 };
    if let Some(record) = exit_record(output) {
        let parts = ["msg", "error"].into_iter().filter_map(|name| record[name].as_str());
        return Some(parts.collect::<Vec<_>>().join(": "));
    }

    let plain = || output.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('{'));
    // A Rust panic prints its location first, and its message on the next line.
    let rust_panic = plain().skip_while(|line| !line.contains(" panicked at ")).nth(1);
    // Beside a Go stack trace, only the line with the panic is a cause.
    let has_go_stack_trace = plain().any(|line| line.starts_with('\t'));
    let first = plain().find(|line| line.starts_with("panic: ") || !has_go_stack_trace);
    rust_panic.or(first).map(|line| line.trim().to_owned())
}

/// Returns a tool's plain output as one line, without its JSON log records.
fn tool_error(output: &str) -> Option<String> {
    let lines: Vec<_> = output.lines().map(str::trim).filter(|line| !line.starts_with('{')).collect();
    Some(lines.join(" ")).filter(|text| !text.trim().is_empty())
}

/// Truncates a message for a condition. The limit leaves room for both commands that a restore advises if a timeline is
/// not accepted.
fn shortened(text: &str) -> String {
    text.chars().take(450).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(status: serde_json::Value, expected: &PodState) {
        let pod = json!({"metadata": {"name": "demo-1"}, "spec": {"containers": []}, "status": status});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        assert_eq!(state(&pod, Timestamp::now()), *expected);
    }

    fn ended(reason: &str, message: &str) -> serde_json::Value {
        json!({"phase": "Running", "containerStatuses": [{
            "name": "etcd", "image": "", "imageID": "", "ready": false, "restartCount": 3,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "reason": reason, "message": message}},
        }]})
    }

    fn down(kind: PodFailureKind, text: &str) -> PodState {
        PodState::Down(Some(PodFailure { kind, text: text.to_owned() }))
    }

    #[test]
    fn lost_data_are_told_from_crashes_and_from_lack_of_memory() {
        let line =
            r#"{"level":"fatal","msg":"discovery failed","error":"member 1 has already been bootstrapped"}"#;
        let text = "discovery failed: member 1 has already been bootstrapped";
        check(ended("Error", line), &down(PodFailureKind::Data, text));
        check(ended("Error", "unknown flag: --x\n"), &down(PodFailureKind::Crash, "unknown flag: --x"));
        check(
            ended("OOMKilled", ""),
            &down(PodFailureKind::Memory, "OOMKilled: it exceeded its memory limit"),
        );
        let full = "write: no space left on device";
        check(ended("Error", full), &down(PodFailureKind::DiskFull, full));
        let panic = "panic: invalid downgrade; server version is lower than determined cluster version";
        check(
            ended("Error", &format!("{panic}\n\ngoroutine 1 [running]:\nmain.go:1\n")),
            &down(PodFailureKind::Newer, panic),
        );
    }

    #[test]
    fn only_a_killed_copy_counts_as_interrupted() {
        for (phase, code, reason, expected) in [
            ("Failed", 137, "OOMKilled", PodFailureKind::Schedule),
            ("Running", 255, "Unknown", PodFailureKind::Schedule),
            ("Failed", 1, "OOMKilled", PodFailureKind::Memory),
            ("Failed", 1, "Error", PodFailureKind::Crash),
        ] {
            let container =
                json!({"name": "raise", "state": {"terminated": {"exitCode": code, "reason": reason}}});
            let status = json!({"phase": phase, "containerStatuses": [container]});
            let pod = json!({"metadata": {"annotations": {names::RUN: "raise"}}, "status": status});

            let found = state(&serde_json::from_value(pod).expect("a pod"), Timestamp::now());
            let PodState::Ended { trouble: Some(failure), .. } = found else { panic!("{found:?}") };
            assert_eq!(failure.kind, expected);
        }
    }

    #[test]
    fn a_member_that_may_repair_itself_has_not_lost_its_data() {
        let output =
            "member stopped: checksum mismatch. First start it again: it then tries to repair itself";
        let record = r#"{"level":"error","msg":"member stopped","error":"checksum mismatch. First start it again: it then tries to repair itself","exit-status":1}"#;
        check(ended("Error", record), &down(PodFailureKind::Crash, output));
    }

    #[test]
    fn a_reason_code_decides_instead_of_the_text() {
        for (code, error, kind) in [
            ("damaged", "wal: unexpected EOF", PodFailureKind::Data),
            ("damaged", "file size too small", PodFailureKind::Data),
            ("emptied", "it has run before", PodFailureKind::Empty),
            ("disk-full", "disk quota exceeded", PodFailureKind::DiskFull),
            ("damage-found", "checksum mismatch", PodFailureKind::Crash),
            ("of-a-later-release", "invalid database", PodFailureKind::Crash),
            ("cluster-running", "member 1 has already been bootstrapped", PodFailureKind::Refused),
            ("removed", "the cluster has removed that member", PodFailureKind::Refused),
            ("corruption-check", "checksum mismatch", PodFailureKind::Refused),
        ] {
            let record = json!({"level": "fatal", "error": error, "reason-code": code});
            check(ended("Error", &record.to_string()), &down(kind, error));
        }
    }

    #[test]
    fn a_reverted_member_has_not_lost_its_data() {
        let error =
            "was the log of this member corrupted, truncated or lost? it catches up from the next leader";
        let record =
            format!(r#"{{"level":"error","msg":"member stopped","error":"{error}","exit-status":1}}"#);
        check(ended("Error", &record), &down(PodFailureKind::Crash, &format!("member stopped: {error}")));
    }

    /// The condition must show the error, and not the usage text that follows it.
    #[test]
    fn the_cause_is_reported_without_usage_text_or_stack_trace() {
        let check = |output: &str, kind, text| check(ended("Error", output), &down(kind, text));
        let usage = "flag provided but not defined: -x\nUsage:\n\n  etcd [flags]\n    Run a member.\n";
        check(usage, PodFailureKind::Crash, "flag provided but not defined: -x");
        let rust_panic = "thread 'main' panicked at src/a.rs:1:2:\nchecksum mismatch\nnote: run with\n";
        check(rust_panic, PodFailureKind::Data, "checksum mismatch");
        let flags = r#"{"level":"warn","msg":"failed to verify flags","error":"too short"}"#;
        check(flags, PodFailureKind::Crash, "failed to verify flags: too short");
        let refusal = r#"{"level":"error","msg":"refused to start","error":"weak key","exit-status":1}"#;
        check(refusal, PodFailureKind::Crash, "refused to start: weak key");
        let places = "\ngoroutine 1 [running]:\nzap.Panic(0x2)\n\t/zap/logger.go:285 +0x4b\n";
        let panic = r#"{"level":"panic","msg":"failed to open database","error":"invalid database"}"#;
        let output = format!("{panic}\npanic: failed to open database\n{places}");
        check(&output, PodFailureKind::Data, "failed to open database: invalid database");
        check(places, PodFailureKind::Crash, "the container exited with code 1");
        let cut = format!("{}\"}}\n{flags}", "x".repeat(2000));
        check(&cut, PodFailureKind::Crash, "failed to verify flags: too short");
    }

    #[test]
    fn earlier_log_records_and_exits_do_not_mark_data_as_lost() {
        let output = "{\"level\":\"warn\",\"msg\":\"checksum mismatch\"}\n{\"level\":\"fatal\",\"msg\":\"address in use\"}";
        check(ended("Error", output), &down(PodFailureKind::Crash, "address in use"));
        let mut killed = ended("Error", "checksum mismatch");
        killed["containerStatuses"][0]["lastState"]["terminated"]["exitCode"] = json!(137);
        check(killed, &down(PodFailureKind::Crash, "the container exited with code 137"));
        let mut running = ended("Error", "checksum mismatch");
        running["containerStatuses"][0]["state"] = json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}});
        check(running, &PodState::Running { ready: false });
    }

    #[test]
    fn a_node_that_is_silent_is_told_from_a_member_that_is_not_ready() {
        let check = |container: bool, pod: &str, expected| {
            let etcd =
                json!({"name": "etcd", "image": "", "imageID": "", "ready": container, "restartCount": 0});
            let status = json!({"phase": "Running", "containerStatuses": [etcd],
                "conditions": [{"type": "Ready", "status": pod}]});
            for metadata in [json!({}), json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})] {
                let pod = json!({"metadata": metadata, "spec": {"containers": []}, "status": status});
                assert_eq!(is_cut_off(&serde_json::from_value(pod).expect("a pod")), expected);
            }
        };
        check(true, "True", false);
        check(false, "False", false);
        check(true, "False", true);
    }

    #[test]
    fn readiness_counts_from_the_last_start_and_an_oom_kill_outlasts_it() {
        let time = |second| Timestamp::from_second(second).expect("a time");

        for (is_ready, ready_since, started, last_exit, expected) in [
            ("True", 30, 20, "Error", (70, false)),
            ("True", 30, 90, "OOMKilled", (10, true)),
            ("False", 30, 20, "OOMKilled", (0, true)),
            ("True", 130, 120, "Error", (0, false)),
        ] {
            let container = json!({"name": "etcd", "state": {"running": {"startedAt": Time(time(started))}},
                "lastState": {"terminated": {"exitCode": 137, "reason": last_exit}}});
            let ready =
                json!({"type": "Ready", "status": is_ready, "lastTransitionTime": Time(time(ready_since))});
            let pod =
                json!({"metadata": {}, "status": {"containerStatuses": [container], "conditions": [ready]}});
            let pod = serde_json::from_value(pod).expect("a pod");

            assert_eq!((ready_for(&pod, time(100)).as_secs(), was_oom_killed(&pod)), expected);
        }
    }

    #[test]
    fn a_pod_that_ended_says_why() {
        let end = |failure| PodState::Ended { trouble: failure, rested: true };
        check(json!({"phase": "Succeeded"}), &end(None));
        check(json!({"phase": "Pending"}), &PodState::Down(None));
        let text = "The node was low on resource: memory.".to_owned();
        let evicted = json!({"phase": "Failed", "reason": "Evicted", "message": text});
        check(evicted, &end(Some(PodFailure { kind: PodFailureKind::Schedule, text })));
    }
}
