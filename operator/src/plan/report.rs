//! Derives the conditions of a cluster. Each message states the problem and the next step.

use super::step::{Next, Why};
use super::world::{DEFAULT_QUOTA_BYTES, Member, PodState, Roster, Volume, World};
use super::{copies, invariants, kstatus, members, old_members, problems, safety};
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
    let problems = &Vec::from_iter(invariants::problem(next).into_iter().chain(problems.iter().cloned()));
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

/// Derives `Ready`, the summary condition for generic tools. `others` begins with `Available`.
fn ready(world: &World, others: &[Finding]) -> Finding {
    let serving =
        world.roster.as_ref().map_or(0, |roster| roster.voters().filter(|peer| peer.serves).count());
    let is_stopped = world.wanted.size == 0 && !world.members.iter().any(|member| member.pod.is_some());
    let available = &others[0];
    let is_serving = world.wanted.size > 0 && available.holds && serving >= world.wanted.size;
    let holds = (is_stopped || is_serving) && world.conflicting_volumes.is_empty();
    let source = most_important(others);
    // `Ready` takes its reason and message from the most important condition. If that is `Degraded` although `Ready` is
    // true, take them from `Available` instead.
    let Finding { reason, message, .. } =
        if holds && source.kind == "Degraded" { available } else { source }.clone();
    Finding { kind: "Ready", holds, reason, message }
}

fn available(world: &World, paused: bool, problems: &[Problem]) -> Finding {
    if world.beginner().is_some() {
        return unavailable("Starting", "The first member is restarting after bootstrap");
    }
    if world.holds_clients() && !world.is_without_quorum() {
        return unavailable("Restoring", format!("A member runs, but {}", members::awaited_accounts(world)));
    }
    if let Some(roster) = &world.roster {
        return with_member_list(world, roster);
    }
    if world.wanted.size == 0 {
        return hibernated(world);
    }
    if !world.is_without_quorum() {
        return unconfirmed(world);
    }

    before_start(world, problems).unwrap_or_else(|| without_quorum(world, paused))
}

fn serving(message: impl Into<String>) -> Finding {
    Finding { kind: "Available", holds: true, reason: "Serving", message: message.into() }
}

fn unavailable(reason: &'static str, message: impl Into<String>) -> Finding {
    Finding { kind: "Available", holds: false, reason, message: message.into() }
}

fn with_member_list(world: &World, roster: &Roster) -> Finding {
    if world.state.alarm() == Some("CORRUPT") {
        return unavailable("NotServing", "The CORRUPT alarm makes the members refuse requests");
    }
    if !roster.voters().any(|peer| peer.serves) {
        let reason = if world.current().any(Member::is_overdue) { "NotServing" } else { "Starting" };
        return unavailable(reason, "The members have a quorum, but none of them is ready");
    }

    let count = roster.peers.iter().filter(|peer| peer.serves).count();
    serving(format!("{count} of {} members are serving", roster.peers.len()))
}

fn hibernated(world: &World) -> Finding {
    let text = if world.members.iter().any(|member| member.pod.is_some()) {
        "spec.size is 0, but some members have not stopped. Next: read the Progressing condition"
    } else {
        "All members are stopped. Next: set spec.size to start them"
    };
    unavailable("Hibernated", text)
}

/// The member list cannot be read, but a pod is ready or a member knows a leader.
fn unconfirmed(world: &World) -> Finding {
    // The pods of a failed node stay ready for a while, so a voter's own answer weighs more.
    let answering = Vec::from_iter(world.current().filter(|member| member.voted && member.answer.is_some()));
    let have_no_leader = answering.iter().all(|member| !member.is_ready() && !member.knows_leader());
    if !answering.is_empty() && have_no_leader {
        let text = "The members that answer have no leader. Next: check the nodes of the other members";
        return unavailable("NoQuorum", text);
    }

    serving("The members seem to have a quorum, but the operator cannot confirm it")
}

/// Explains the lack of a quorum if the cluster has not started from its current data yet.
fn before_start(world: &World, problems: &[Problem]) -> Option<Finding> {
    if world.has_incomplete_records() && (world.is_born() || !world.strays.is_empty()) {
        return Some(unavailable("Starting", "The cluster has not started from its PVCs yet"));
    }
    if let Some(problem) = problems.iter().find(|problem| problem.reason == copies::OTHER_NAMESPACE) {
        return Some(unavailable(problem.reason, &problem.message));
    }
    if !world.is_born() && !world.current().any(Member::is_lost) {
        return Some(unavailable("Starting", "The first member has not served yet"));
    }

    let seed = world.seed().filter(|seed| seed.pod_failure().is_none() && !seed.is_on_lost_node())?;
    let (reason, data) = if seed.alone { ("Recovering", "its own") } else { ("Restoring", "the restored") };
    let next = problems::recovery_advice(world).unwrap_or_else(|| "wait".to_owned());
    Some(unavailable(reason, format!("{} is starting with {data} data. Next: {next}", seed.name)))
}

/// Says whether the quorum can return, which depends on the members that still have their data.
fn without_quorum(world: &World, paused: bool) -> Finding {
    // A learner that has no data yet, or is being removed, cannot help to form a quorum.
    let is_idle_learner =
        |member: &Member| member.start == Start::Join && !member.voted && (!member.joined || member.leaving);
    let counted =
        world.current().filter(|member| member.begun && !is_idle_learner(member) && !member.may_be_removed());
    let (with_data, lost): (Vec<_>, Vec<_>) = counted.partition(|member| member.may_vote());
    let members = with_data.len() + lost.len();

    if with_data.is_empty() {
        return unavailable("DataLost", data_loss_text(world));
    }

    let held = with_data.iter().map(|member| held_by(world, member)).collect::<Vec<_>>().join("; ");
    let next = "recover from one member's data with `kubectl etcd promote MEMBER`, or create an EtcdRestore";
    if world.has_lost_quorum() {
        let text = format!(
            "{} of {members} members have lost their data, so the quorum cannot return. Remaining: {held}. Next: {next}",
            lost.len()
        );
        return unavailable("QuorumLost", text);
    }
    if !paused && may_serve_soon(world, &with_data, members) {
        let reason = if world.noted.is_starting { "Starting" } else { "NoQuorum" };
        return unavailable(reason, "There is no quorum yet, but enough members are starting. Next: wait");
    }

    let text = format!(
        "There is no quorum. Members: {held}. Next: fix the problems in the Degraded condition, or bring the nodes \
         back. If the nodes are permanently lost, {next}"
    );
    unavailable("NoQuorum", text)
}

fn data_loss_text(world: &World) -> &'static str {
    let has_pvc = |member: &Member| matches!(member.volume, Volume::Here { .. } | Volume::Other { .. });

    if !world.is_born() {
        "The first member lost its volume before it started serving. Next: delete the EtcdCluster and create it again"
    } else if world.current().any(has_pvc) {
        "No member can start on its volume. Next: keep the PVCs, and read the Degraded condition. Restore a backup with \
         an EtcdRestore, or fence a member and salvage its files"
    } else if world.left().any(Member::has_data) {
        "The volumes of all current members are lost. Next: promote a LeftBehind member, or restore a backup with an \
         EtcdRestore"
    } else {
        "All volumes are lost. Next: restore the data from a backup with an EtcdRestore"
    }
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

/// Returns a sentence for the status that names the PVCs from before a restore, a promotion or a removal. The cluster
/// does not need them, but they may hold the only copy of some data.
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
    let cause = if world.left().any(|member| member.is_retired) {
        "a removal or a restore"
    } else {
        "the last restore"
    };
    format!(". {} {hold} data from before {cause}{next}", names.join(", "))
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
    most_important(conditions).reason.to_owned()
}

fn most_important(conditions: &[Finding]) -> &Finding {
    let of = |kind: &str| conditions.iter().find(|finding| finding.kind == kind);
    let outage = of("Available").filter(|available| !available.holds);

    let by_priority = [
        of("Progressing").filter(|progressing| progressing.reason == "Hibernated"),
        outage.filter(|outage| !is_expected_pause(outage)),
        of("Degraded").filter(|degraded| degraded.holds),
        outage.filter(|outage| matches!(outage.reason, "Restoring" | "Recovering")),
        of("Progressing").filter(|progressing| progressing.holds),
        of("Available"),
    ];
    by_priority.into_iter().flatten().next().unwrap_or(&conditions[0])
}
