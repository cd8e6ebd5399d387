//! Applies the verdict of `etcdctl member safe-to-stop` to the operator's steps and advice.
//!
//! Each check returns the reason to wait, or `None` if the action is safe.

use doctor::state::{Action, Cluster, Obstacle, Risks, State};
use types::quorum;

use super::last_copy;
use super::step::Step;
use super::world::{Member, Peer, Pod, PodFailureKind, Roster, Volume, World};

/// Checks that a member can be stopped or restarted while it stays in the member list.
pub(super) fn stop_obstacle(world: &World, peer: &Peer, action: Action) -> Option<String> {
    if is_allowed(world, &peer.name) || peer.learner {
        return None;
    }
    if tolerates_failure(world) {
        return verdict(&world.state, peer.id, action);
    }
    if quorum::tolerated_failures(world.wanted.size) > 0 {
        return Some(format!(
            "the cluster has not reached its size, and has no quorum without {}",
            peer.name
        ));
    }

    // A cluster of size 1 or 2 is unavailable during any stop, and its owner has accepted that. Only a restart, which
    // the operator itself chooses for a serving member, needs the proof that all members can start again.
    if action != Action::Restart {
        return None;
    }
    // The operator has no pod to restart for this entry.
    let member = world.member_of(peer)?;

    if world.state_of(member).and_then(|state| state.health()).is_none() {
        return Some(format!("{} has not reported the health of its data", member.name));
    }
    world.current().find_map(|member| start_obstacle(world, member))
}

/// Checks that a running member knows no reason why it would not start again. One without a report passes.
pub(super) fn start_obstacle(world: &World, member: &Member) -> Option<String> {
    let reason = &world.state_of(member)?.health()?.restart_obstacle;
    if reason.is_empty() || is_allowed(world, &member.name) {
        return None;
    }

    Some(format!("{} might not start again, because {reason}", member.name))
}

/// Checks that a learner reaches the leader, and reports no fault if the quorum would depend on it as a voter. etcd checks
/// only that its Raft index is within 10 % of the leader's, which stays true for long after a cut or a stall of its disk.
pub(super) fn promotion_obstacle(world: &World, roster: &Roster, learner: &Peer) -> Option<String> {
    // A learner never campaigns, so it still names the leader when it is cut off.
    if let Some((state, leader)) = world.state.member(learner.id).zip(world.state.member(roster.leader))
        && learner.serves
        && state.is_linked_with(leader) == Some(false)
    {
        let leader = &leader.name;
        return Some(format!(
            "it is not connected to {leader}. Next: if this lasts, check the network between them"
        ));
    }

    let serving = roster.voters().filter(|peer| peer.serves).count();
    if quorum::is_reached(serving, roster.voters().count() + 1) {
        return None;
    }

    // A learner without a report passes here. It is still promoted only if it serves.
    let member = world.member_of(learner)?;
    let summary = world.state_of(member)?.summary();
    match summary.state {
        State::Quarantined | State::Damaged | State::Repairing | State::Stalled => Some(summary.text),
        _ => start_obstacle(world, member),
    }
}

/// Checks that a member can be removed from the member list, after which the operator deletes its PVC.
pub(super) fn removal_obstacle(world: &World, peer: &Peer) -> Option<String> {
    let member = world.member_of(peer);
    let deletes_pvc =
        member.is_some_and(|member| matches!(member.volume, Volume::Here { .. } | Volume::Other { .. }));

    if deletes_pvc && member.is_some_and(|member| world.is_fenced(member)) {
        return Some(format!("{} is fenced", peer.name));
    }
    if peer.learner {
        return None;
    }

    // A refused member exits at once, so the verdict below has no report from it.
    let failure = member.and_then(Member::pod_failure);
    if deletes_pvc && failure.is_some_and(|failure| failure.kind == PodFailureKind::Refused) {
        return Some(format!("the data of {} differs from that of its peers", peer.name));
    }
    if !world.roster.as_ref().is_some_and(|roster| roster.can_do_without(peer.id)) {
        return Some("the other members would have no quorum".to_owned());
    }

    // No annotation stands in for the proof that the data is not needed.
    if deletes_pvc {
        return verdict_after_removal(world, peer, Action::Replace);
    }

    // A member that is not ready may still vote.
    let runs = peer.serves || member.is_some_and(|member| member.answer.is_some());
    if runs && !is_allowed(world, &peer.name) {
        return verdict_after_removal(world, peer, Action::Stop);
    }

    // The removal deletes no data, and stops no member without the user's consent.
    None
}

/// A removed member stops only after its removal, when the quorum counts it no more than a learner.
fn verdict_after_removal(world: &World, peer: &Peer, action: Action) -> Option<String> {
    let mut after = world.state.clone();
    for member in &mut after.members {
        member.is_learner |= member.id == peer.id;
    }

    verdict(&after, peer.id, action)
}

/// Returns whether the status may advise deleting the PVC of a member, or promise its replacement.
pub(super) fn can_replace(world: &World, member: &Member) -> bool {
    has_all_volumes(world) && world.peer(member).is_some_and(|peer| removal_obstacle(world, peer).is_none())
}

/// Returns whether the status may advise deleting the PVCs of former members.
pub(super) fn is_sound(world: &World) -> bool {
    world.is_complete() && has_all_volumes(world) && world.state.faults(&Risks::default()).is_empty()
}

/// Returns what is wrong or unknown about the serving voters and their links. Absent voters have their own timers.
pub(super) fn fault(world: &World) -> Option<String> {
    if let Some(link) = broken_link(world) {
        return Some(link);
    }
    if !world.roster.as_ref()?.voters().all(|peer| peer.serves || peer.foreign) {
        return None;
    }

    let mut voters = world.state.clone();
    voters.members.retain(|member| !member.is_learner);
    voters.faults(&Risks::default()).first().map(finding)
}

/// Names two voters that follow a leader, but are not connected. A failed readiness probe must not restart the timer.
pub(super) fn broken_link(world: &World) -> Option<String> {
    let follows = |peer: &&Peer| peer.serves || world.member_of(peer).is_some_and(Member::knows_leader);
    let following = world.roster.as_ref()?.voters().filter(follows);
    let members: Vec<_> = following.filter_map(|peer| world.state.member(peer.id)).collect();

    members.iter().find_map(|one| {
        let other =
            members.iter().find(|other| one.id < other.id && one.is_linked_with(other) == Some(false))?;
        Some(format!("{} and {} are not connected", one.name, other.name))
    })
}

/// Returns whether the PVC of a removed member can be deleted, because enough other copies will last.
pub(super) fn has_lasting_copies(world: &World) -> bool {
    let Some(roster) = &world.roster else { return false };
    let serving = roster.voters().filter(|peer| peer.serves).filter_map(|peer| world.member_of(peer));
    let lasting = serving.filter(|member| !member.is_lost()).count();

    (has_serving_voter(world) && has_all_volumes(world))
        || quorum::is_reached(lasting, roster.voters().count())
}

pub(super) fn has_serving_voter(world: &World) -> bool {
    world.roster.as_ref().is_some_and(|roster| roster.voters().any(|peer| peer.serves))
}

/// A member whose PVC is terminating or has lost its PersistentVolume reports no fault, but loses its data when its pod ends.
fn has_all_volumes(world: &World) -> bool {
    // A voter that is stopping no longer serves, but may still be part of the quorum.
    let mut voters = world.current().filter(|member| world.peer(member).is_some_and(|peer| !peer.learner));
    voters.all(Member::has_volume)
}

/// Checks that a node drain may evict any ready voter. A PodDisruptionBudget alone counts only ready pods, and a pod is
/// ready as soon as it reaches the leader.
///
/// An obstacle closes the budget. Otherwise the *ordinary* budget applies, which keeps a quorum of the desired size ready.
pub fn drain_obstacle(world: &World) -> Option<String> {
    if let Some(reason) = last_copy::any_obstacle(world) {
        return Some(reason);
    }

    // Without a member list, there are no verdicts.
    let roster = world.roster.as_ref()?;
    let voters = roster.voters().count();
    let serving = || roster.voters().filter(|peer| peer.serves);

    // Any eviction interrupts this cluster, so it only matters that its members can start again.
    if !tolerates_failure(world) {
        return world.current().find_map(|member| start_obstacle(world, member));
    }
    // With fewer ready pods than a quorum, the ordinary budget allows no eviction, not even of the unready ones.
    if !quorum::is_reached(serving().count(), voters) {
        return None;
    }
    if let Some(reason) = serving().find_map(|peer| stop_obstacle(world, peer, Action::Stop)) {
        return Some(reason);
    }

    // The ordinary budget would refuse the operator's own evictions too. The operator gets past only a closed one.
    let kept_by_budget = quorum::size(voters.max(world.wanted.size));
    let own_voters = roster.voters().filter(|peer| !peer.foreign).count();
    if own_voters <= kept_by_budget {
        return Some("the cluster has not reached its size".to_owned());
    }
    None
}

/// Returns the next step towards stopping a member whose stop is safe.
pub(super) fn stop_step(world: &World, roster: &Roster, peer: &Peer, pod: &Pod) -> Step {
    let name = peer.name.clone();
    let uid = pod.uid.clone();
    let evicts = peer.serves && tolerates_failure(world) && !is_allowed(world, &name);
    let stop = if evicts { Step::EvictPod { name, uid } } else { Step::DeletePod { name, uid } };

    transfer_leadership(world, roster, peer).unwrap_or(stop)
}

/// If `peer` is the leader, returns the step that makes another voter the leader, preferably a reliable one.
pub(super) fn transfer_leadership(world: &World, roster: &Roster, peer: &Peer) -> Option<Step> {
    if roster.leader != peer.id {
        return None;
    }

    let is_reliable = |id| world.state.member(id).is_some_and(|member| world.state.can_rely_on(member));
    let reliable = roster.voters().find(|other| other.id != peer.id && other.serves && is_reliable(other.id));
    let to = reliable.or(roster.transferee(peer.id))?;

    Some(Step::MoveLeader { to: to.id, name: to.name.clone() })
}

/// Returns whether the user has put the annotation `allow-stop` on the pod.
pub(super) fn is_allowed(world: &World, pod: &String) -> bool {
    world.wanted.allowed_stops.contains(pod)
}

fn tolerates_failure(world: &World) -> bool {
    world.roster.as_ref().is_some_and(|roster| quorum::tolerated_failures(roster.voters().count()) > 0)
}

fn verdict(state: &Cluster, id: u64, action: Action) -> Option<String> {
    state.obstacles(id, action, &Risks::default()).first().map(finding)
}

/// Returns an obstacle's first sentence. The others recommend commands and flags of etcdctl.
fn finding(obstacle: &Obstacle) -> String {
    obstacle.text.split(". ").next().unwrap_or_default().to_owned()
}
