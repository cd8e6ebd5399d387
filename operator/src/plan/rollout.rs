//! Moves members to the spec. The rule does not depend on why a pod fails:
//!
//! - A move is recorded in the cluster's status, and then the member's pod is replaced.
//! - No second member moves until the first is up. The first can move again, to a corrected or reverted spec.
//! - If two moved members bring no quorum all the same, only the last keeps the spec. The other keeps only its image.
//! - A member that fails moves first. The others wait for a rolling restart, which needs all voters.
//! - Only the annotation `allow-stop` overrides this.
//!
//! A member passes through these stages in a change:
//!
//! | Stage | Its pod has | [`is_outdated`] | [`is_moved`] |
//! |---|---|---|---|
//! | Waiting for its turn | Its own settings, with which it last served | Yes | No |
//! | The move is recorded | The same, until the pod is gone | Yes | Yes |
//! | On trial | The spec, with which it has not served: its settings are *unproven* | No | Yes |
//! | On trial, and the spec was edited again | The earlier spec, unproven | Yes | Yes |
//! | Done | The spec, which has become its own settings | No | While another member is outdated |

use std::cmp::Reverse;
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
    let (Some(answer), Some(pod)) = (&member.answer, &member.pod) else { return false };

    let voters = other_voters(world, member).count() + 1;
    let running_peers = other_voters(world, member).filter(|other| other.answer.is_some()).count();
    if quorum::is_reached(running_peers + 1, voters) {
        // Enough voters run, and still there is no quorum. This member's settings may be the cause.
        return false;
    }
    if running_peers > 0 {
        return answer.has_peer;
    }

    // No peer runs, so running is enough. The exception is a pod that has had a serving peer, and did not serve then.
    let has_served_beside_pod = |other: &Member| other.absence.is_none_or(|absence| absence < pod.age);
    let has_failed_trial =
        are_unproven(world, member) && other_voters(world, member).any(has_served_beside_pod);
    !has_failed_trial
}

fn other_voters<'a>(world: &'a World, member: &'a Member) -> impl Iterator<Item = &'a Member> {
    world.current().filter(|other| other.voted && other.name != member.name && !world.was_removed(other))
}

/// Returns whether a member has been moved in a change that is not complete.
fn is_moved(world: &World, member: &Member) -> bool {
    if are_unproven(world, member) {
        return true;
    }

    let is_done = member.pod.is_some() && !is_outdated(world, member);
    if is_done {
        return world.current().any(|other| is_outdated(world, other));
    }
    is_move_pending(world, member)
}

/// Returns whether a member is still to be moved to the spec. One whose pod with the spec was rejected has had its move.
fn is_outdated(world: &World, member: &Member) -> bool {
    let (Some(pod), Some(template)) = (&member.pod, &world.wanted.template) else { return false };

    pod.template != *template && !pod.run.is_job() && rejection(world, member).is_none()
}

/// Returns whether a member's pod has the settings of the spec. If such a pod is outdated, it lacks only what belongs to
/// no member, such as the trusted CAs, so its move tries nothing new.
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

    // If `member` only lacks new CAs, that may be why it is not connected to the moved voter, which then need only run.
    let only_lacks_cas = has_spec(world, member);
    let is_down = |other: &Member| !(is_up(world, other) || (only_lacks_cas && other.answer.is_some()));
    let mut moved_and_down =
        other_voters(world, member).filter(|other| is_moved(world, other) && is_down(other));

    if !are_unproven(world, member) {
        return moved_and_down.next();
    }

    // After `take_back`, it has only the spec's image. It must not get the rest while that fails on another voter.
    let has_new_image = member.release.as_ref() == Some(&world.wanted.settings.release);
    if has_new_image && is_as_before(world, member) {
        return moved_and_down.find(|other| !is_outdated(world, other));
    }

    // It is on trial already, so a corrected spec puts no further member at risk.
    None
}

/// Returns the next step in replacing a member's pod with one that has the spec. `stop` ends the current pod.
pub(super) fn move_member(world: &World, member: &Member, stop: Step, doing: Doing) -> Option<Decision> {
    if is_move_pending(world, member) {
        return Some(Decision::Do(stop, doing));
    }

    // The status holds one move, and a stopping member needs it until its next pod is created.
    let holds_move =
        |other: &Member| is_move_pending(world, other) && other.is_stopping() && !other.is_on_lost_node();
    if world.current().any(holds_move) {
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
    let member = due.min_by_key(|member| Reverse(Precedence::of(world, member)))?;

    let stop = pods::delete(member, member.pod.as_ref()?);
    move_member(world, member, stop, doing(Why::Starting, format!("restarting {}", member.name)))
}

/// Decides which failing member moves first. An earlier field outweighs all later ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Precedence {
    /// A recorded move is finished before another begins.
    is_move_pending: bool,
    /// A further move of a member that is on trial, or was moved last, puts no second member at risk.
    is_on_trial: bool,
    is_last_moved: bool,
    /// The quorum needs voters.
    is_voter: bool,
    /// A member without a node is the least likely to start, and would then hold the others.
    has_node: bool,
}

impl Precedence {
    fn of(world: &World, member: &Member) -> Self {
        Self {
            is_move_pending: is_move_pending(world, member),
            is_on_trial: are_unproven(world, member),
            is_last_moved: is_last_moved(world, member),
            is_voter: member.voted,
            has_node: !member.has_useless_pod() && !member.is_on_lost_node(),
        }
    }
}

/// Deletes the pod of one of two moved voters that bring no quorum, so that it returns with its own settings. While no
/// peer runs, only the second move can show that the spec breaks the links between members.
pub(super) fn take_back(world: &World) -> Option<Decision> {
    let voters = || world.current().filter(|member| member.voted && !member.is_stopping());
    // Only a member that has itself served with other settings has any to return to.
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
        // Its pod may never end, so only the record of the move is still to be written.
        member.is_on_lost_node() && !is_move_pending(world, member)
    } else if member.runs() {
        // If the member is on trial, its new settings may be why it expects not to start again.
        let may_stop = member.tries_settings() || safety::start_obstacle(world, member).is_none();
        may_stop && runs_in_vain(world, member)
    } else {
        will_not_start(world, member)
    }
}

/// Returns whether the kubelet's further attempts to start a member are not worth waiting for.
fn will_not_start(world: &World, member: &Member) -> bool {
    if are_unproven(world, member) || safety::is_allowed(world, &member.name) {
        return true;
    }
    // Settings seldom cure damage, and the member would then hold those that they do repair.
    if member.is_lost() && !world.has_lost_quorum() {
        return false;
    }
    // It is still starting.
    if member.pod_failure().is_none() {
        return false;
    }
    if member.down_for >= FAILURE_LIMIT {
        return true;
    }

    // It has only just failed with settings that work. A voter moves at once if the quorum does not depend on the
    // kubelet's next attempt. A new member can wait, because nothing depends on it.
    let others = other_voters(world, member).count();
    let all_others_run = other_voters(world, member).all(|other| other.answer.is_some());
    let others_suffice = world.roster.is_some() || (all_others_run && quorum::is_reached(others, others + 1));
    member.voted && others_suffice
}

/// Returns whether a running member does not serve, and may be stopped.
fn runs_in_vain(world: &World, member: &Member) -> bool {
    let keeps_failing = member.down_for >= FAILURE_LIMIT;
    let has_bad_settings = keeps_failing && are_unproven(world, member);

    // A member with its own settings may only lack a quorum, so it gets no others.
    if world.is_without_quorum() {
        let only_lacks_cas = keeps_failing && has_spec(world, member);
        return has_bad_settings || only_lacks_cas || safety::is_allowed(world, &member.name);
    }

    // Without its entry in a member list, only a sole member is known to be part of no other's quorum.
    let (Some(roster), Some(peer)) = (&world.roster, world.peer(member)) else {
        let is_sole_member = world.wanted.size == 1 && world.current().count() == 1 && !world.wanted.adopt;
        return has_bad_settings && is_sole_member;
    };

    if peer.serves {
        return false;
    }
    // A learner may only be downloading its data.
    if peer.learner {
        return has_bad_settings;
    }

    let is_worth_stopping = has_bad_settings || roster.can_spare(peer.id);
    is_worth_stopping && safety::stop_obstacle(world, peer, Action::Stop).is_none()
}

/// Returns whether a rolling restart must replace a member's pod. Besides outdated pods, those are the pods of a first
/// start or a promotion, which the kubelet would never restart, if the cluster keeps its quorum meanwhile.
pub(super) fn needs_restart(world: &World, member: &Member) -> bool {
    let voters = world.roster.as_ref().map_or(0, |roster| roster.voters().count());
    let starts_once = member.pod.as_ref().is_some_and(|pod| pod.run != Run::Member);

    // Deleting the pod of a lost member would let Kubernetes remove a terminating PVC from which it still serves.
    (is_outdated(world, member) || (starts_once && voters > 2)) && !member.is_lost()
}

/// Returns the members of a rolling restart in their order: the last moved one first, and the leader last.
fn remaining<'a>(world: &'a World, roster: &Roster) -> Vec<(&'a Member, &'a Pod, &'a Peer)> {
    let members = world.current().filter(|member| needs_restart(world, member));
    let mut members: Vec<_> =
        members.filter_map(|member| Some((member, member.pod.as_ref()?, world.peer(member)?))).collect();

    members.sort_by_key(|(member, _, peer)| (peer.id == roster.leader, !is_last_moved(world, member)));
    members
}

/// Returns the number of members that are outdated or not serving, or `None` without a quorum.
pub(super) fn unfinished_count(world: &World) -> Option<usize> {
    let roster = world.roster.as_ref()?;
    Some(remaining(world, roster).len() + roster.peers.iter().filter(|peer| !peer.serves).count())
}

fn is_failing_learner(world: &World, peer: &Peer) -> bool {
    peer.learner && world.member_of(peer).is_some_and(|member| member.down_for >= FAILURE_LIMIT)
}

/// Continues a change of the voters while `decision` waits for a new member that keeps failing.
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
