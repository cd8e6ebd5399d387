//! Moves serving members to the spec in a rolling restart. `trial` decides when the next one may follow.

use doctor::state::Action;

use super::moves::{is_last_moved, is_outdated, move_member};
use super::repair::is_failing_learner;
use super::settings::{has_unproven_settings, rejection};
use super::step::{Why, doing};
use super::world::{Member, Peer, Pod, Roster, Run, World};
use super::{Constraints, Decision, admission, safety, trial, versions};

/// Returns whether a rolling restart must replace a member's pod. Besides outdated pods, those are the pods of a first
/// start or a promotion, which the kubelet would never restart, if the cluster keeps its quorum meanwhile.
pub(super) fn needs_restart(world: &World, member: &Member) -> bool {
    let voters = world.roster.as_ref().map_or(0, |roster| roster.voters().count());
    let starts_once = member.pod.as_ref().is_some_and(|pod| pod.run != Run::Member);
    let repeats_trial = safety::is_allowed(world, &member.name) && trial::has_failed(world, member);

    // Deleting the pod of a lost member would let Kubernetes remove a terminating PVC from which it still serves.
    (is_outdated(world, member) || (starts_once && voters > 2) || repeats_trial) && !member.is_lost()
}

/// Returns whether a member goes first even if it is the leader, so that a corrected spec puts no second one at risk.
fn awaits_correction(world: &World, member: &Member) -> bool {
    has_unproven_settings(world, member) || trial::is_on_trial(world, member)
}

/// Returns the members of a rolling restart in their order, with the leader last.
fn remaining<'a>(world: &'a World, roster: &Roster) -> Vec<(&'a Member, &'a Pod, &'a Peer)> {
    let members = world.current().filter(|member| needs_restart(world, member));
    let mut members: Vec<_> =
        members.filter_map(|member| Some((member, member.pod.as_ref()?, world.peer(member)?))).collect();

    members.sort_by_key(|(member, _, peer)| {
        (!awaits_correction(world, member), peer.id == roster.leader, !is_last_moved(world, member))
    });
    members
}

/// Returns the number of members that are outdated or not serving, or `None` without a quorum.
pub(super) fn unfinished_count(world: &World) -> Option<usize> {
    let roster = world.roster.as_ref()?;
    Some(remaining(world, roster).len() + roster.peers.iter().filter(|peer| !peer.serves).count())
}

/// Continues a change while `decision` waits for a new member that keeps failing. The change may be what that member needs.
pub(super) fn pass_failing_learner(world: &World, constraints: &Constraints, decision: Decision) -> Decision {
    let mut peers = world.roster.iter().flat_map(|roster| &roster.peers);
    if !matches!(decision, Decision::Hold(_)) || !peers.any(|peer| is_failing_learner(world, peer)) {
        return decision;
    }

    let change = match versions::change(world) {
        None | Some(Decision::Background(_)) => roll(world, constraints),
        change => change,
    };
    match change {
        Some(step @ Decision::Do(..)) => step,
        _ => decision,
    }
}

/// Performs a rolling restart: replaces one pod at a time, only while all members are serving, and only if the others
/// can commit writes without it. `allow-stop` also restarts a member while others stay down.
pub(super) fn roll(world: &World, constraints: &Constraints) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let mut remaining = remaining(world, roster);
    remaining.retain(|(_, _, peer)| !is_failing_learner(world, peer));

    let is_moving = |member: &Member| member.is_stopping() || rejection(world, member).is_some();
    let is_away = |peer: &&Peer| !peer.serves || world.member(&peer.name).is_some_and(is_moving);
    let away =
        Vec::from_iter(roster.peers.iter().filter(|peer| !is_failing_learner(world, peer)).filter(is_away));
    if let Some(awaited) = away.first() {
        let doing = doing(Why::Waiting, format!("waiting for {}", awaited.name));
        if remaining.is_empty() {
            return Some(Decision::Background(doing));
        }

        let stay_down = away.iter().all(|peer| world.member_of(peer).is_some_and(Member::is_overdue));
        // The status advises `allow-stop` to repeat a trial, which is not worth a quorum.
        remaining.retain(|(member, _, peer)| {
            let needs_spec = is_outdated(world, member) && !trial::has_failed(world, member);
            stay_down && peer.serves && needs_spec && safety::is_allowed(world, &peer.name)
        });
        if remaining.is_empty() {
            return Some(Decision::Hold(doing));
        }
    }

    let Some((first, _, first_peer)) = remaining.first() else {
        return Some(Decision::Background(doing(Why::Waiting, trial::progress(world)?)));
    };
    if !world.wanted.may_roll {
        let text = "waiting for the rolling restarts of other clusters";
        return Some(Decision::Background(doing(Why::Waiting, text)));
    }

    let text = format!("rolling restart: {} of {} members remaining", remaining.len(), roster.peers.len());
    let obstacle = |member: &Member, peer: &Peer| {
        if admission::holds_restart(world, constraints, member) {
            return Some("the API server has not accepted a pod with the new settings".to_owned());
        }
        trial::restart_obstacle(world, member).or_else(|| safety::stop_obstacle(world, peer, Action::Restart))
    };
    let is_due = |member: &Member, peer: &Peer| {
        peer.id != roster.leader || member.name == first.name || safety::is_allowed(world, &peer.name)
    };

    match remaining.iter().find(|(member, _, peer)| is_due(member, peer) && obstacle(member, peer).is_none())
    {
        Some((member, pod, peer)) => {
            move_member(world, member, safety::stop_step(world, roster, peer, pod), doing(Why::Rolling, text))
        }
        None => {
            // The first member is always due, so it has an obstacle.
            let text =
                format!("{text}. The restart of {} is held: {}", first.name, obstacle(first, first_peer)?);
            Some(Decision::Hold(doing(Why::Waiting, text)))
        }
    }
}
