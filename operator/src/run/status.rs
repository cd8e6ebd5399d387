//! Writes the status of a cluster and its members when it has changed.

use std::time::Duration;

use doctor::state::{Quarantine, State};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::context::Operator;
use super::observe::{Objects, Seen};
use super::{Failed, accounts};
use crate::api::{Accounts, EtcdCluster, EtcdMember, EtcdMemberStatus, names};
use crate::plan::report::{Finding, summary};
use crate::plan::{Member, PodState, World};

const LEFT_BEHIND: &str = "LeftBehind";
/// The step of `status.revisionCeiling`. The exact revision would change the status with every write.
const REVISION_STEP: i64 = 1_000_000;

/// Returns the current time in whole seconds, as resources store it.
pub fn now() -> Time {
    Time(Timestamp::from_second(Timestamp::now().as_second()).unwrap_or_default())
}

/// The reason of a condition as it was last written.
pub fn reason<'a>(cluster: &'a EtcdCluster, kind: &str) -> Option<&'a str> {
    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    conditions.find(|condition| condition.type_ == kind).map(|condition| condition.reason.as_str())
}

/// Adds transition times to the findings. A condition whose status is unchanged keeps its time.
pub fn dated(old: &[Condition], findings: &[Finding], generation: Option<i64>) -> Vec<Condition> {
    let now = now();
    let condition = |finding: &Finding| {
        let status = if finding.holds { "True" } else { "False" };
        let before = old.iter().find(|old| old.type_ == finding.kind && old.status == status);
        Condition {
            type_: finding.kind.to_owned(),
            status: status.to_owned(),
            reason: finding.reason.to_owned(),
            message: finding.message.clone(),
            observed_generation: generation,
            last_transition_time: before.map_or_else(|| now.clone(), |old| old.last_transition_time.clone()),
        }
    };
    findings.iter().map(condition).collect()
}

/// Writes the status of the cluster. Returns the updated cluster, or `None` if nothing changed.
pub async fn write(
    operator: &Operator,
    cluster: &EtcdCluster,
    seen: &Seen,
    findings: &[Finding],
    oldest_restorable_time: Option<Time>,
) -> Result<Option<EtcdCluster>, Failed> {
    let (name, world) = (cluster.name_any(), &seen.world);
    let old = cluster.status.clone().unwrap_or_default();
    let mut new = old.clone();
    new.observed_generation = cluster.metadata.generation;
    new.summary = summary(findings);
    new.selector = format!("{},{}=voter", names::selector(&name), names::ROLE);
    new.conditions = dated(&old.conditions, findings, cluster.metadata.generation);
    new.members = count(world.current().count());
    new.ready = 0;
    new.leader = None;
    if let Some(roster) = &world.roster {
        new.ready = count(roster.peers.iter().filter(|peer| peer.serves && !peer.foreign).count());
        new.leader = roster.peers.iter().find(|peer| peer.id == roster.leader).map(|peer| peer.name.clone());
    }
    let versions = world.current().filter_map(|member| Some(member.answer.as_ref()?.version.clone()));
    new.version = versions.min_by_key(|version| types::Version::parse_lenient(version)).or(new.version);

    let revision = world.current().filter_map(|member| Some(member.answer.as_ref()?.revision)).max();
    new.revision_ceiling =
        revision.map(|revision| (revision / REVISION_STEP + 1) * REVISION_STEP).max(old.revision_ceiling);
    new.oldest_restorable_time = oldest_restorable_time;
    new.manual_auth_epoch = accounts::manual_auth_epoch(cluster, world.state.is_auth_enabled);

    // Write the cluster ID only once, and with a resource version precondition. It must not be overwritten, because the
    // operator uses it to detect responses from members of other clusters.
    let is_known = old.cluster_id.is_some();
    if !is_known && world.conflicting_volumes.is_empty() {
        new.cluster_id = seen.cluster_id.map(|id| format!("{id:x}"));
    }
    if new != old {
        // Patch only the observed fields. The others are written by planner steps.
        let mut status = json!({
            "observedGeneration": new.observed_generation,
            "summary": new.summary,
            "selector": new.selector,
            "conditions": new.conditions,
            "members": new.members,
            "ready": new.ready,
            "leader": new.leader,
            "version": new.version,
        });
        // `old` may come from an outdated cache, so do not write back what it says about the past.
        if new.revision_ceiling != old.revision_ceiling {
            status["revisionCeiling"] = json!(new.revision_ceiling);
        }
        if new.manual_auth_epoch != old.manual_auth_epoch {
            status["manualAuthEpoch"] = json!(new.manual_auth_epoch);
        }
        if new.oldest_restorable_time != old.oldest_restorable_time {
            status["oldestRestorableTime"] = json!(new.oldest_restorable_time);
        }
        let mut metadata = json!({});
        if !is_known && new.cluster_id.is_some() {
            status["clusterId"] = json!(new.cluster_id);
            metadata["resourceVersion"] = json!(cluster.resource_version());
        }
        let clusters: Api<EtcdCluster> =
            Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default());
        let patch = Patch::Merge(json!({"metadata": metadata, "status": status}));
        return Ok(Some(clusters.patch_status(&name, &PatchParams::default(), &patch).await?));
    }
    Ok(None)
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

/// Writes the status of each member.
pub async fn write_members(operator: &Operator, objects: &Objects, world: &World) -> Result<(), Failed> {
    for record in &objects.members {
        let Some(member) = world.member(&record.name_any()) else { continue };
        let new = member_status(world, member, record.status.as_ref());
        if record.status.as_ref() == Some(&new) {
            continue;
        }
        let records: Api<EtcdMember> =
            Api::namespaced(operator.client.clone(), &record.namespace().unwrap_or_default());
        let status = json!({
            "summary": new.summary,
            "role": new.role,
            "memberId": new.member_id,
            "version": new.version,
            "revision": new.revision,
            "raftIndex": new.raft_index,
            "leftAt": new.left_at,
            "notServingSince": new.not_serving_since,
        });
        let patch = Patch::Merge(json!({"status": status}));
        match records.patch_status(&member.name, &PatchParams::default(), &patch).await {
            // The EtcdMember has just been deleted.
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            written => drop(written?),
        }
    }
    Ok(())
}

fn member_status(world: &World, member: &Member, old: Option<&EtcdMemberStatus>) -> EtcdMemberStatus {
    let peer = world.peer(member);
    let leader = world.roster.as_ref().map_or(0, |roster| roster.leader);
    let role = peer.map(|peer| match peer {
        peer if peer.id == leader => "leader",
        peer if peer.learner => "learner",
        _ => "voter",
    });
    // The revision and Raft index change with every write, so they are reported only when a user may have to choose a
    // member to promote.
    let held = member.answer.as_ref().filter(|_| world.roster.is_none());
    let summary = summary_of(world, member);
    let left_at = match old {
        Some(old) if summary == LEFT_BEHIND && old.summary == LEFT_BEHIND => old.left_at.clone(),
        Some(_) if summary == LEFT_BEHIND => Some(now()),
        // Either the member is not `LeftBehind`, or its EtcdMember has no status yet because it was re-created from its
        // PVC. In the second case, the time at which it left the cluster is unknown.
        _ => None,
    };
    EtcdMemberStatus {
        summary: summary.to_owned(),
        left_at,
        not_serving_since: member.absence.map(|absence| {
            old.and_then(|old| old.not_serving_since.clone())
                .unwrap_or_else(|| Time(now().0 - Duration::from_secs(absence.as_secs())))
        }),
        role: role.map(str::to_owned),
        member_id: peer.map(|peer| format!("{:x}", peer.id)),
        version: member.answer.as_ref().map(|answer| answer.version.clone()),
        revision: held.map(|answer| answer.revision),
        raft_index: held.map(|answer| i64::try_from(answer.raft_index).unwrap_or(i64::MAX)),
    }
}

fn summary_of(world: &World, member: &Member) -> &'static str {
    if member.filling {
        return "Restoring";
    }
    if world.is_left(member) || (world.was_removed(member) && !member.leaving) {
        return LEFT_BEHIND;
    }
    if member.is_lost() {
        return "DataLost";
    }

    let reported = world.state_of(member);
    let health = reported.and_then(|reported| reported.health());
    match member.pod.as_ref().map(|pod| &pod.state) {
        _ if health.is_some_and(|health| health.quarantine() != Quarantine::None) => "Quarantined",
        _ if reported
            .is_some_and(|reported| matches!(reported.state(), State::Damaged | State::Repairing)) =>
        {
            "Damaged"
        }
        _ if world.serves(member) => "Serving",
        None if world.is_fenced(member) => "Fenced",
        None if world.wanted.size == 0 => "Hibernated",
        None => "Waiting",
        _ if member.leaving => "Stopping",
        Some(PodState::Down(None)) => "Starting",
        Some(PodState::Down(Some(_))) => "Down",
        Some(PodState::Running { .. }) if member.is_overdue() || world.state.alarm() == Some("CORRUPT") => {
            "NotServing"
        }
        Some(PodState::Running { .. }) => "Joining",
        Some(PodState::Ended { .. } | PodState::Leaving { .. }) => "Stopping",
    }
}

/// Records the applied users and roles. `None` means that authentication is disabled.
pub async fn write_accounts(
    operator: &Operator,
    cluster: &EtcdCluster,
    accounts: Option<&Accounts>,
) -> Result<(), Failed> {
    let clusters: Api<EtcdCluster> =
        Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default());

    // A merge patch keeps what it does not name. Two writes would lose the names of the users if only the first succeeded.
    let mut new = json!(accounts);
    if let Some(accounts) = accounts {
        let old = cluster.status.iter().flat_map(|status| &status.accounts).flat_map(|old| old.users.keys());
        for user in old.filter(|user| !accounts.users.contains_key(*user)) {
            new["users"][user] = Value::Null;
        }
        new["roles"] = json!(accounts.roles);
        new["unconfirmedUsers"] = json!(accounts.unconfirmed_users);
        new["unconfirmedRoles"] = json!(accounts.unconfirmed_roles);
    }

    let patch = Patch::Merge(json!({"status": {"accounts": new}}));
    clusters.patch_status(&cluster.name_any(), &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Lets the client Service select members again. An outdated `cluster` must not end the wait of a later epoch.
pub async fn admit_clients(operator: &Operator, cluster: &EtcdCluster) -> Result<(), Failed> {
    let metadata = json!({"resourceVersion": cluster.resource_version()});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"awaitsAccounts": null}}));

    match operator
        .api::<EtcdCluster>(cluster)
        .patch_status(&cluster.name_any(), &PatchParams::default(), &patch)
        .await
    {
        // The cluster has changed, which causes another reconcile.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        written => Ok(written.map(drop)?),
    }
}
