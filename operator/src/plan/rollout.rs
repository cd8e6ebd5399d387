//! Moves members to the spec. The rule does not depend on why a pod fails:
//!
//! - A move is recorded in the cluster's status, and then the member's pod is replaced.
//! - No second member moves until the first is up. The first can move again, to a corrected or reverted spec.
//! - If two moved members bring no quorum all the same, only the last keeps the spec. The other keeps only its image.
//! - A member that fails moves first. The others wait for a rolling restart, which needs all voters.
//! - Only the annotation `allow-stop` overrides this.

use std::time::Duration;

use doctor::state::Action;
use types::quorum;

use super::report::Problem;
use super::settings::{are_unproven, is_as_before, is_move_pending, rejection};
use super::step::{Doing, Note, Step, Why, doing};
use super::world::{Member, Peer, Pod, Roster, Run, World};
use super::{Constraints, Decision, admission, pods, problems, safety, versions};
use crate::api::{Move, names};

/// A member that is down for this long keeps failing. The kubelet restarts a container sooner after its first crashes.
const FAILURE_LIMIT: Duration = Duration::from_secs(40);
/// A change is stalled when a moved member has been down for this long.
const STALL_LIMIT: Duration = Duration::from_secs(180);

/// Returns whether a member serves or, without a quorum, runs and answers its peers. A rejected pod does neither.
pub(super) fn is_up(world: &World, member: &Member) -> bool {
    if rejection(world, member).is_some() {
        return false;
    }
    if !world.is_without_quorum() {
        return world.serves(member) && member.answer.is_some();
    }
    let Some((answer, pod)) = member.answer.as_ref().zip(member.pod.as_ref()) else { return false };
    let others = other_voters(world, member).count();
    let running = other_voters(world, member).filter(|other| other.answer.is_some()).count();

    if quorum::is_reached(running + 1, others + 1) {
        // Enough members run, so they lack more than a quorum.
        false
    } else if running > 0 {
        answer.has_peer
    } else {
        // There is no peer to answer. But a pod that has had peers, and has not served with them, has failed.
        !are_unproven(world, member)
            || other_voters(world, member).all(|other| other.absence >= Some(pod.age))
    }
}

fn other_voters<'a>(world: &'a World, member: &'a Member) -> impl Iterator<Item = &'a Member> {
    world.current().filter(|other| other.voted && other.name != member.name && !world.was_removed(other))
}

/// Returns whether a member has been moved in a change that is not complete.
fn is_moved(world: &World, member: &Member) -> bool {
    match &member.pod {
        _ if are_unproven(world, member) => true,
        Some(_) if !is_outdated(world, member) => world.current().any(|other| is_outdated(world, other)),
        _ => is_move_pending(world, member),
    }
}

/// Returns whether a member is still to be moved to the spec.
fn is_outdated(world: &World, member: &Member) -> bool {
    let is_other = |pod: &Pod| world.wanted.template.as_ref().is_some_and(|wanted| *wanted != pod.template);
    member.pod.as_ref().is_some_and(|pod| is_other(pod) && !pod.run.is_job())
        && rejection(world, member).is_none()
}

/// Returns whether a member's pod is outdated only in what is always current, such as the trusted CAs.
fn has_spec(world: &World, member: &Member) -> bool {
    member.pod.as_ref().is_some_and(|pod| pod.settings.as_ref() == Some(&world.wanted.settings))
}

fn is_last_moved(world: &World, member: &Member) -> bool {
    world.noted.last_move.as_ref().is_some_and(|last| last.member == member.name)
}

/// Returns the moved voter that must be up before `member` moves.
fn awaited<'a>(world: &'a World, member: &'a Member) -> Option<&'a Member> {
    if is_last_moved(world, member) || safety::is_allowed(world, &member.name) {
        return None;
    }

    // A restarted member may be unable to answer peers that still trust an earlier CA.
    let suffices =
        |other: &Member| is_up(world, other) || (has_spec(world, member) && other.answer.is_some());
    let mut down = other_voters(world, member).filter(|other| is_moved(world, other) && !suffices(other));

    if !are_unproven(world, member) {
        down.next()
    } else if is_as_before(world, member) && member.release.as_ref() == Some(&world.wanted.settings.release) {
        // It has only the spec's image, as after `take_back`, and must not get the rest while that fails elsewhere.
        down.find(|other| !is_outdated(world, other))
    } else {
        None
    }
}

/// Returns the next step in replacing a member's pod with one that has the spec. `stop` ends the current pod.
pub(super) fn move_member(world: &World, member: &Member, stop: Step, doing: Doing) -> Option<Decision> {
    if is_move_pending(world, member) {
        return Some(Decision::Do(stop, doing));
    }
    // The status holds one move, and that one needs it until its pod is created.
    if world
        .current()
        .any(|other| is_move_pending(world, other) && other.is_stopping() && !other.is_on_lost_node())
    {
        return None;
    }

    let note = Note::Move(Some(Move { member: member.name.clone(), pending: true }));
    Some(Decision::Do(Step::Note(note), doing))
}

/// Ends a pending move whose pod has been created, or whose stop is no longer planned.
pub(super) fn end_move(world: &World) -> Option<Step> {
    let last = world.noted.last_move.as_ref().filter(|last| last.pending)?;
    let member = world.current().find(|member| member.name == last.member && pods::needs_pod(world, member));

    let ended = match member {
        Some(member) if member.created_pod().is_none() || member.is_stopping() => return None,
        Some(member) if !is_outdated(world, member) => Some(Move { pending: false, ..last.clone() }),
        // The member has not moved, so it must not get the precedence of the last moved one.
        _ => None,
    };
    Some(Step::Note(Note::Move(ended)))
}

/// Moves a member that fails, because the spec may repair it.
pub(super) fn repair(world: &World, constraints: &Constraints) -> Option<Decision> {
    let due = world.current().filter(|member| {
        needs_repair(world, member)
            && awaited(world, member).is_none()
            && !constraints.origins.contains_key(&member.name)
            && !admission::holds_restart(world, constraints, member)
    });
    // A member without a node comes last, because it is the least likely to start, and would then hold the others.
    let member = due.min_by_key(|member| {
        let lacks_node = member.has_useless_pod() || member.is_on_lost_node();
        (!is_move_pending(world, member), !are_unproven(world, member), !member.voted, lacks_node)
    })?;

    let stop = pods::delete(member, member.pod.as_ref()?);
    move_member(world, member, stop, doing(Why::Starting, format!("restarting {}", member.name)))
}

/// Deletes the pod of one of two moved voters that bring no quorum, so that it returns with its own settings. While no
/// peer runs, only the second move can show that the spec breaks the links between members.
pub(super) fn take_back(world: &World) -> Option<Decision> {
    let voters = || world.current().filter(|member| member.voted && !member.is_stopping());
    let moved = Vec::from_iter(voters().filter(|member| member.tries_settings()));
    let own_settings_work = voters().any(|member| member.answer.is_some() && !are_unproven(world, member));
    if moved.len() < 2 || !own_settings_work || !world.is_without_quorum() {
        return None;
    }

    // Each member has this long from its first move. The outage may be older, and that move may be about to end it.
    let down = Vec::from_iter(moved.into_iter().filter(|member| delays_change(world, member)));
    if down.iter().any(|member| member.total_delay < STALL_LIMIT) {
        return None;
    }
    let member =
        down.into_iter().find(|member| !is_last_moved(world, member) && !is_as_before(world, member))?;

    let text = format!("{} returns to the settings with which it last served", member.name);
    Some(Decision::Do(pods::delete(member, member.created_pod()?), doing(Why::Starting, text)))
}

/// Returns whether an outdated member fails, so that stopping it costs nothing.
fn needs_repair(world: &World, member: &Member) -> bool {
    if !is_outdated(world, member) || !pods::needs_pod(world, member) {
        return false;
    }
    if member.is_stopping() {
        return member.is_on_lost_node() && !is_move_pending(world, member);
    }
    if member.runs() {
        let may_stop = member.tries_settings() || safety::start_obstacle(world, member).is_none();
        return may_stop && runs_in_vain(world, member);
    }
    if are_unproven(world, member) || safety::is_allowed(world, &member.name) {
        return true;
    }
    // Settings seldom cure damage, and the member would then hold those that they do repair.
    if member.is_lost() && !world.has_lost_quorum() {
        return false;
    }

    // If another voter is down too, the quorum may depend on the kubelet's next attempt.
    let is_dispensable =
        world.roster.is_some() || other_voters(world, member).all(|other| other.answer.is_some());
    member.pod_failure().is_some() && (member.down_for >= FAILURE_LIMIT || (member.voted && is_dispensable))
}

/// Returns whether a running member does not serve, and may be stopped.
fn runs_in_vain(world: &World, member: &Member) -> bool {
    let keeps_failing = member.down_for >= FAILURE_LIMIT;
    let has_bad_settings = keeps_failing && are_unproven(world, member);

    match world.roster.as_ref().zip(world.peer(member)) {
        Some((_, peer)) if peer.serves => false,
        // A learner may only be downloading its data.
        Some((_, peer)) if peer.learner => has_bad_settings,
        Some((roster, peer)) => {
            (has_bad_settings || roster.can_spare(peer.id))
                && safety::stop_obstacle(world, peer, Action::Stop).is_none()
        }
        // A member with its own settings may only lack a quorum, so it gets no others.
        None if world.is_without_quorum() => {
            has_bad_settings
                || (keeps_failing && has_spec(world, member))
                || safety::is_allowed(world, &member.name)
        }
        // The operator cannot reach the members. Only a single member is known to be part of no other's quorum.
        None => {
            has_bad_settings && world.wanted.size == 1 && world.current().count() == 1 && !world.wanted.adopt
        }
    }
}

/// Returns whether a rolling restart must replace a member's pod. Besides outdated pods, those are the pods of a first
/// start or a promotion, which the kubelet would never restart, if the cluster keeps its quorum meanwhile.
pub(super) fn needs_restart(world: &World, member: &Member) -> bool {
    let voters = world.roster.as_ref().map_or(0, |roster| roster.voters().count());
    let starts_once = member.pod.as_ref().is_some_and(|pod| pod.run != Run::Member);

    // Deleting the pod of a lost member would let Kubernetes remove a terminating PVC from which it still serves.
    (is_outdated(world, member) || (starts_once && voters > 2)) && !member.is_lost()
}

/// Returns the members of a rolling restart in their order, with the leader last.
fn remaining<'a>(world: &'a World, roster: &Roster) -> Vec<(&'a Member, &'a Pod, &'a Peer)> {
    let members = world.current().filter(|member| needs_restart(world, member));
    let mut members: Vec<_> =
        members.filter_map(|member| Some((member, member.pod.as_ref()?, world.peer(member)?))).collect();

    members.sort_by_key(|(member, _, peer)| (peer.id == roster.leader, !is_last_moved(world, member)));
    members
}

/// Returns the number of members that are outdated or not serving, or `None` without a quorum.
pub(super) fn left(world: &World) -> Option<usize> {
    let roster = world.roster.as_ref()?;
    Some(remaining(world, roster).len() + roster.peers.iter().filter(|peer| !peer.serves).count())
}

fn is_failing_learner(world: &World, peer: &Peer) -> bool {
    peer.learner && world.member_of(peer).is_some_and(|member| member.down_for >= FAILURE_LIMIT)
}

/// Continues a change of the voters while `decision` waits for a new member that keeps failing.
pub(super) fn beside_learner(world: &World, constraints: &Constraints, decision: Decision) -> Decision {
    let mut peers = world.roster.iter().flat_map(|roster| &roster.peers);
    if !matches!(decision, Decision::Hold(_)) || !peers.any(|peer| is_failing_learner(world, peer)) {
        return decision;
    }

    let change = match versions::change(world) {
        None | Some(Decision::Background(_)) => roll(world, constraints),
        change => change,
    };
    change.filter(|change| matches!(change, Decision::Do(..))).unwrap_or(decision)
}

/// Performs a rolling restart: replaces one pod at a time, only while all members are serving, and only if the others
/// can commit writes without it.
pub(super) fn roll(world: &World, constraints: &Constraints) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let mut remaining = remaining(world, roster);
    remaining.retain(|(_, _, peer)| !is_failing_learner(world, peer));

    let is_moving = |member: &Member| member.is_stopping() || rejection(world, member).is_some();
    let is_away = |peer: &&Peer| !peer.serves || world.member(&peer.name).is_some_and(is_moving);
    if let Some(away) = roster.peers.iter().filter(|peer| !is_failing_learner(world, peer)).find(is_away) {
        let doing = doing(Why::Waiting, format!("waiting for {}", away.name));
        return Some(if remaining.is_empty() { Decision::Background(doing) } else { Decision::Hold(doing) });
    }
    let (first, _, first_peer) = remaining.first()?;
    if !world.wanted.may_roll {
        let text = "waiting for the rolling restarts of other clusters";
        return Some(Decision::Background(doing(Why::Waiting, text)));
    }

    let text = format!("rolling restart: {} of {} members remaining", remaining.len(), roster.peers.len());
    let obstacle = |member: &Member, peer: &Peer| {
        if admission::holds_restart(world, constraints, member) {
            return Some("the API server has not accepted a pod with the new settings".to_owned());
        }
        safety::stop_obstacle(world, peer, Action::Restart)
    };
    let is_due = |peer: &Peer| {
        peer.id != roster.leader || remaining.len() == 1 || safety::is_allowed(world, &peer.name)
    };

    match remaining.iter().find(|(member, _, peer)| is_due(peer) && obstacle(member, peer).is_none()) {
        Some((member, pod, peer)) => {
            move_member(world, member, safety::stop_step(world, roster, peer, pod), doing(Why::Rolling, text))
        }
        None => {
            let text =
                format!("{text}. The restart of {} is held: {}", first.name, obstacle(first, first_peer)?);
            Some(Decision::Hold(doing(Why::Waiting, text)))
        }
    }
}

/// Returns whether a change waits for this member, which is moved and not up, or new and not running.
pub(super) fn delays_change(world: &World, member: &Member) -> bool {
    let has_never_run = !member.voted && !member.joined && !member.runs();

    pods::needs_pod(world, member) && !is_up(world, member) && (is_moved(world, member) || has_never_run)
}

/// Reports a change that waiting will not complete.
pub(super) fn stall(world: &World) -> Option<Problem> {
    let member = world.current().find(|member| member.delay >= STALL_LIMIT)?;
    let Problem { reason, message } = problems::cause(world, member);

    let message = format!(
        "{} has not served for {} seconds since a change. Next: correct or revert the change. {message}",
        member.name,
        STALL_LIMIT.as_secs()
    );
    Some(Problem { reason, message })
}

/// Explains why the spec, which may be meant to repair a member, does not reach it.
pub(super) fn held_repair(world: &World) -> Option<Problem> {
    let failing = world.current().filter(|member| member.created_pod().and(member.pod_failure()).is_some());
    let mut due = failing.filter(|member| needs_repair(world, member));
    let (name, moved) = due.find_map(|member| Some((&member.name, &awaited(world, member)?.name)))?;

    let message = format!(
        "{name} keeps its earlier settings until {moved} serves with the new ones. Next: correct or revert the change. \
         Only if the change is not why {moved} is down, run `kubectl annotate pod {name} {}=true`",
        names::ALLOW_STOP
    );
    Some(Problem { reason: "NotServing", message })
}
