//! Derives the conditions of a cluster. Each message states the problem and the next step.

use super::step::{Next, Why};
use super::world::{DEFAULT_QUOTA_BYTES, Member, PodState, Volume, World};
use super::{copies, kstatus, old_members, problems, safety};
use crate::api::Start;

/// A condition without its timestamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: &'static str,
    pub holds: bool,
    pub reason: &'static str,
    pub message: String,
}

/// A problem to report in the `Degraded` condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

/// Returns the conditions of a cluster, `Available` first.
pub fn conditions(world: &World, next: &Next, paused: bool, problems: &[Problem]) -> Vec<Finding> {
    let available = available(world, paused, problems);
    let degraded = degraded(world, problems, &available);

    let mut all = vec![available, progressing(world, next, paused), degraded];
    all.push(ready(world, &all));
    all.extend(small_volume(world));
    all
}

/// Warns of volumes that can fill up before the quota is reached. All members hold the same data, so they stop together.
fn small_volume(world: &World) -> Option<Finding> {
    let quota = world.wanted.quota_bytes.unwrap_or(DEFAULT_QUOTA_BYTES);
    let message = "storage.size is less than twice the quota, so all volumes can fill up at once. Next: raise storage.size";

    (world.wanted.volume_bytes / 2 < quota).then(|| Finding {
        kind: "SmallVolume",
        holds: true,
        reason: "BelowTwiceTheQuota",
        message: message.to_owned(),
    })
}

/// Derives `Ready`, the summary condition for generic tools.
fn ready(world: &World, others: &[Finding]) -> Finding {
    let serving =
        world.roster.as_ref().map_or(0, |roster| roster.voters().filter(|peer| peer.serves).count());
    let is_stopped = world.wanted.size == 0 && !world.members.iter().any(|member| member.pod.is_some());
    let is_serving = world.wanted.size > 0 && others[0].holds && serving >= world.wanted.size;
    let holds = (is_stopped || is_serving) && world.conflicting_volumes.is_empty();
    let chosen = chosen(others);
    // `Ready` takes its reason and message from the most important condition. If that is `Degraded` although `Ready` is
    // true, take them from `Available` instead.
    let Finding { reason, message, .. } =
        if holds && chosen.kind == "Degraded" { &others[0] } else { chosen }.clone();
    Finding { kind: "Ready", holds, reason, message }
}

fn available(world: &World, paused: bool, problems: &[Problem]) -> Finding {
    let finding = |holds, reason, message: String| Finding { kind: "Available", holds, reason, message };
    if world.beginner().is_some() {
        return finding(false, "Starting", "The first member is restarting after bootstrap".to_owned());
    }
    if let Some(roster) = &world.roster {
        if world.state.alarm() == Some("CORRUPT") {
            return finding(
                false,
                "NotServing",
                "The CORRUPT alarm makes the members refuse requests".to_owned(),
            );
        }
        if !roster.voters().any(|peer| peer.serves) {
            let reason = if world.current().any(Member::is_overdue) { "NotServing" } else { "Starting" };
            return finding(false, reason, "The members have a quorum, but none of them is ready".to_owned());
        }

        let serving = roster.peers.iter().filter(|peer| peer.serves).count();
        let text = format!("{serving} of {} members are serving", roster.peers.len());
        return finding(true, "Serving", text);
    }
    if world.wanted.size == 0 {
        let text = match world.members.iter().any(|member| member.pod.is_some()) {
            true => "spec.size is 0, but some members have not stopped. Next: read the Progressing condition",
            false => "All members are stopped. Next: set spec.size to start them",
        };
        return finding(false, "Hibernated", text.to_owned());
    }
    if !world.is_without_quorum() {
        // The pods of a failed node stay ready for a while, so a voter's own answer weighs more.
        let answering = || world.current().filter(|member| member.voted && member.answer.is_some());
        let has_no_leader = |member: &Member| {
            !member.is_ready() && member.answer.as_ref().is_some_and(|answer| answer.leader == 0)
        };
        if answering().next().is_some() && answering().all(has_no_leader) {
            let text = "The members that answer have no leader. Next: check the nodes of the other members";
            return finding(false, "NoQuorum", text.to_owned());
        }

        let text = "The members seem to have a quorum, but the operator cannot confirm it";
        return finding(true, "Serving", text.to_owned());
    }
    if world.has_incomplete_records() && (world.is_born() || !world.strays.is_empty()) {
        return finding(false, "Starting", "The cluster has not started from its PVCs yet".to_owned());
    }
    if let Some(problem) = problems.iter().find(|problem| problem.reason == copies::OTHER_NAMESPACE) {
        return finding(false, problem.reason, problem.message.clone());
    }
    if !world.is_born() && !world.current().any(Member::is_lost) {
        return finding(false, "Starting", "The first member has not served yet".to_owned());
    }
    if let Some(seed) = world.seed().filter(|seed| seed.pod_failure().is_none() && !seed.is_on_lost_node()) {
        let (reason, data) =
            if seed.alone { ("Recovering", "its own") } else { ("Restoring", "the restored") };
        let next = problems::recovery_advice(world).unwrap_or_else(|| "wait".to_owned());
        return finding(false, reason, format!("{} is starting with {data} data. Next: {next}", seed.name));
    }
    // A learner that has no data yet, or is being removed, cannot help to form a quorum.
    let is_idle_learner =
        |member: &Member| member.start == Start::Join && !member.voted && (!member.joined || member.leaving);
    let counted = || {
        world.current().filter(|member| member.begun && !is_idle_learner(member) && !member.may_be_removed())
    };
    let good: Vec<_> = counted().filter(|member| member.may_vote()).collect();
    if good.is_empty() {
        let has_volume =
            |member: &Member| matches!(member.volume, Volume::Here { .. } | Volume::Other { .. });
        let text = match world.is_born() {
            true if world.current().any(has_volume) => {
                "No member can start on its volume. Next: keep the PVCs, and read the Degraded condition. Restore a \
                 backup with an EtcdRestore, or fence a member and salvage its files"
            }
            true if world.left().any(Member::has_data) => {
                "The volumes of all current members are lost. Next: promote a LeftBehind member, or restore a backup with \
                 an EtcdRestore"
            }
            true => "All volumes are lost. Next: restore the data from a backup with an EtcdRestore",
            false => {
                "The first member lost its volume before it started serving. Next: delete the EtcdCluster and \
                 create it again"
            }
        };
        return finding(false, "DataLost", text.to_owned());
    }
    let held = good.iter().map(|member| held_by(world, member)).collect::<Vec<_>>().join("; ");
    let next = "recover from one member's data with `kubectl etcd promote MEMBER`, or create an EtcdRestore";
    let members = counted().count();
    if world.has_lost_quorum() {
        let text = format!(
            "{} of {members} members have lost their data, so the quorum cannot return. Remaining: {held}. Next: {next}",
            members - good.len()
        );
        return finding(false, "QuorumLost", text);
    }
    if !paused && may_serve_soon(world, &good, members) {
        let reason = if world.noted.is_starting { "Starting" } else { "NoQuorum" };
        let text = "There is no quorum yet, but enough members are starting. Next: wait";
        return finding(false, reason, text.to_owned());
    }
    let text = format!(
        "There is no quorum. Members: {held}. Next: fix the problems in the Degraded condition, or bring the nodes \
         back. If the nodes are permanently lost, {next}"
    );
    finding(false, "NoQuorum", text)
}

/// Returns whether the starting and running members could form a quorum, and at least one is still starting.
fn may_serve_soon(world: &World, members: &[&Member], voters: usize) -> bool {
    let (mut starting, mut running) = (0, 0);
    for member in members {
        match member.pod.as_ref().map(|pod| &pod.state) {
            _ if world.is_fenced(member) || member.is_on_lost_node() => {}
            None if world.wanted.template.is_none() => {}
            None | Some(PodState::Down(None) | PodState::Leaving { stuck: false }) => starting += 1,
            Some(PodState::Running { .. }) => running += 1,
            _ => {}
        }
    }
    starting > 0 && types::quorum::is_reached(starting + running, voters)
}

fn held_by(world: &World, member: &Member) -> String {
    match &member.answer {
        Some(answer) => {
            format!("{} revision {}, raft index {}", member.name, answer.revision, answer.raft_index)
        }
        None if world.is_fenced(member) => format!("{} is fenced", member.name),
        None => format!("{} is unreachable", member.name),
    }
}

fn progressing(world: &World, next: &Next, paused: bool) -> Finding {
    let finding = |holds, reason, message: &str| Finding {
        kind: "Progressing",
        holds,
        reason,
        message: message.to_owned(),
    };
    match next {
        _ if paused => {
            finding(false, "Paused", "Reconciliation is paused. Next: remove spec.paused to resume")
        }
        Next::Settled => finding(
            false,
            "Settled",
            &format!("The cluster matches its spec{}{}", left_behind(world), old_members::undo_hint(world)),
        ),
        Next::Wait(doing) if doing.why == Why::Hibernated => finding(false, "Hibernated", &doing.text),
        // Users check restored data as soon as it is served, while the cluster is still growing.
        Next::Do(_, doing) | Next::Wait(doing)
            if world.roster.as_ref().is_some_and(|roster| roster.voters().count() < world.wanted.size) =>
        {
            let hint = old_members::undo_hint(world);
            finding(
                true,
                doing.why.name(),
                &format!("{}{hint}", doing.text.strip_suffix(&hint).unwrap_or(&doing.text)),
            )
        }
        Next::Do(_, doing) | Next::Wait(doing) => finding(true, doing.why.name(), &doing.text),
    }
}

/// Returns a sentence for the status that names the PVCs from before the last restore or promotion. The cluster does
/// not need them, but they may hold the only copy of some data.
fn left_behind(world: &World) -> String {
    let names: Vec<_> = world.left().map(|member| member.name.as_str()).collect();
    if names.is_empty() {
        return String::new();
    }

    let next = match safety::is_sound(world) {
        true => ". Next: when that data is no longer needed, delete the PVCs with these names",
        false => "",
    };
    let hold = if names.len() == 1 { "holds" } else { "hold" };
    format!(". {} {hold} data from before the last restore{next}", names.join(", "))
}

fn degraded(world: &World, problems: &[Problem], available: &Finding) -> Finding {
    let finding = |holds, reason, message| Finding { kind: "Degraded", holds, reason, message };
    let mut all = [problems, &problems::all(world)].concat();
    if available.reason == copies::OTHER_NAMESPACE {
        all.retain(|problem| problem.reason != "NotServing");
    }

    // Other problems describe the faults of a member better, but none covers a link.
    if all.is_empty() || safety::broken_link(world).is_some() {
        all.extend(problems::lasting_fault(world));
    }

    match all.first() {
        None if kstatus::LOST.contains(&available.reason) => {
            finding(true, "VolumeLost", available.message.clone())
        }
        None => finding(false, "Healthy", "No problems found".to_owned()),
        Some(first) => {
            let message = all.iter().map(|problem| problem.message.as_str()).collect::<Vec<_>>().join(". ");
            finding(true, first.reason, message)
        }
    }
}

/// Returns whether `Available` is false only because the cluster is starting: for the first time, from a restore, or
/// from a promoted member.
pub fn is_expected_pause(available: &Finding) -> bool {
    matches!(available.reason, "Starting" | "Restoring" | "Recovering")
}

/// Returns the value of the STATUS column.
pub fn summary(conditions: &[Finding]) -> String {
    chosen(conditions).reason.to_owned()
}

/// Returns the most important condition.
fn chosen(conditions: &[Finding]) -> &Finding {
    let of = |kind: &str| conditions.iter().find(|finding| finding.kind == kind);
    let (available, progressing, degraded) = (of("Available"), of("Progressing"), of("Degraded"));
    let chosen = match (available, progressing, degraded) {
        (_, Some(progressing), _) if progressing.reason == "Hibernated" => Some(progressing),
        (Some(available), _, _) if !available.holds && !is_expected_pause(available) => Some(available),
        (_, _, Some(degraded)) if degraded.holds => Some(degraded),
        (Some(available), _, _) if !available.holds && available.reason != "Starting" => Some(available),
        (_, Some(progressing), _) if progressing.holds => Some(progressing),
        (available, _, _) => available,
    };
    chosen.unwrap_or(&conditions[0])
}
