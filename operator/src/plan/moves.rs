//! The rule by which members move to the spec. It does not depend on why a pod fails:
//!
//! - A move is recorded in the cluster's status, and then the member's pod is replaced.
//! - No member with its own settings moves while another moved voter is down, unless the user sets `allow-stop`.
//! - A member that was moved last, or is on trial, can move again. That is how a corrected spec reaches it.
//!
//! Only two planning rules choose a member to move. `repair` chooses a failing one, and asks [`blocking_voter`] first.
//! `rollout` chooses a serving one, and waits until all voters serve, which is stricter.
//!
//! A member passes through these stages in a change:
//!
//! | Stage | Its pod has | [`is_outdated`] | [`is_moved`] |
//! |---|---|---|---|
//! | Waiting for its turn | Its own settings, with which it last served | Yes | No |
//! | The move is recorded | The same, until the pod is gone | Yes | Yes |
//! | On trial | The spec, with which it has not served | No | Yes |
//! | On trial, and the spec was edited again | The earlier spec | Yes | Yes |
//! | Taken back after a failed trial | Its own settings with the spec's image, which is still on trial | Yes | Yes |
//! | Rejected: the API server refused its new pod | Its own settings. It never counts as up | No | While another is outdated |
//! | Done | The spec, which has become its own settings | No | While another is outdated |

use std::time::Duration;

use types::quorum;

use super::report::Problem;
use super::settings::{has_fallback_settings, is_move_pending, is_on_trial, rejection};
use super::step::{Doing, Note, Step};
use super::world::{Member, Pod, World};
use super::{Decision, pods, problems, safety};
use crate::api::Move;

/// A change is stalled when a moved member has been down for this long.
pub(super) const STALL_LIMIT: Duration = Duration::from_secs(180);

/// What a move of a member would put at risk.
enum Risk {
    None,
    /// It would be a second member on trial.
    SecondTrial,
    /// It would repeat a trial that has failed.
    RepeatedTrial,
}

/// Returns a moved voter that must be up before the outdated `member` moves, or `None` if it may move.
pub(super) fn blocking_voter<'a>(world: &'a World, member: &'a Member) -> Option<&'a Member> {
    other_voters(world, member).find(|other| must_wait_for(world, member, other))
}

fn must_wait_for(world: &World, waiting: &Member, other: &Member) -> bool {
    if !is_moved(world, other) || is_up(world, other) {
        return false;
    }

    // An outdated pod with the spec's settings lacks only what belongs to no member, such as new CAs. That may be why
    // the two are not connected, so it is enough that `other` runs.
    if has_settings_of_spec(world, waiting) && other.answer.is_some() {
        return false;
    }

    match risk_of_move(world, waiting) {
        Risk::None => false,
        Risk::SecondTrial => true,
        // The trial is pointless while the current spec fails on `other`. An outdated pod says nothing about that spec.
        Risk::RepeatedTrial => !is_outdated(world, other),
    }
}

fn risk_of_move(world: &World, member: &Member) -> Risk {
    if is_last_moved(world, member) || safety::is_allowed(world, &member.name) {
        Risk::None
    } else if !is_on_trial(world, member) {
        Risk::SecondTrial
    } else if was_taken_back(world, member) {
        Risk::RepeatedTrial
    } else {
        // It is on trial already, so a corrected spec puts no further member at risk.
        Risk::None
    }
}

/// Returns whether a member on trial has its own settings again, apart from the spec's image.
fn was_taken_back(world: &World, member: &Member) -> bool {
    has_fallback_settings(world, member) && member.release.as_ref() == Some(&world.wanted.settings.release)
}

/// Returns whether a member works as well as the cluster allows. With a quorum, it must serve.
pub(super) fn is_up(world: &World, member: &Member) -> bool {
    // Its pod works, but only because it does not have the spec.
    if rejection(world, member).is_some() {
        return false;
    }

    if world.is_without_quorum() {
        return only_lacks_quorum(world, member);
    }
    world.serves(member) && member.answer.is_some()
}

/// Returns whether nothing but the missing quorum is known to keep a member from serving.
///
/// | Who runs (first match) | Result |
/// |---|---|
/// | Not the member | No |
/// | Enough voters for a quorum | No: its settings may be why there is none |
/// | Some of its peers | Only if it is connected to one |
/// | None of its peers | Yes, unless it is on trial, and did not serve while a peer did |
fn only_lacks_quorum(world: &World, member: &Member) -> bool {
    let (Some(answer), Some(pod)) = (&member.answer, &member.pod) else { return false };

    let voters = other_voters(world, member).count() + 1;
    let running_peers = other_voters(world, member).filter(|other| other.answer.is_some()).count();
    if quorum::is_reached(running_peers + 1, voters) {
        return false;
    }
    if running_peers > 0 {
        return answer.has_peer;
    }

    let has_had_chance = other_voters(world, member).any(|other| has_served_beside(other, pod));
    let has_failed_trial = is_on_trial(world, member) && has_had_chance;
    !has_failed_trial
}

/// Returns whether `voter` has served at some time since `pod` was created.
fn has_served_beside(voter: &Member, pod: &Pod) -> bool {
    match voter.absence {
        Some(absence) => absence < pod.age,
        // It serves now, or the cluster has size 0, in which no member moves.
        None => true,
    }
}

pub(super) fn other_voters<'a>(world: &'a World, member: &'a Member) -> impl Iterator<Item = &'a Member> {
    world.current().filter(|other| other.voted && other.name != member.name && !world.was_removed(other))
}

/// Returns whether a member has been moved in a change that is not complete.
fn is_moved(world: &World, member: &Member) -> bool {
    if is_on_trial(world, member) {
        return true;
    }

    let is_done = member.pod.is_some() && !is_outdated(world, member);
    if is_done {
        return world.current().any(|other| is_outdated(world, other));
    }
    is_move_pending(world, member)
}

/// Returns whether a member is still to be moved to the spec. One whose pod with the spec was rejected has had its move.
pub(super) fn is_outdated(world: &World, member: &Member) -> bool {
    let (Some(pod), Some(template)) = (&member.pod, &world.wanted.template) else { return false };

    pod.template != *template && !pod.run.is_job() && rejection(world, member).is_none()
}

/// Returns whether a member's pod has the settings of the spec. If such a pod is outdated, it lacks only what belongs to
/// no member, such as the trusted CAs, so its move tries nothing new.
pub(super) fn has_settings_of_spec(world: &World, member: &Member) -> bool {
    member.pod.as_ref().is_some_and(|pod| pod.settings.as_ref() == Some(&world.wanted.settings))
}

pub(super) fn is_last_moved(world: &World, member: &Member) -> bool {
    world.noted.last_move.as_ref().is_some_and(|last| last.member == member.name)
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
