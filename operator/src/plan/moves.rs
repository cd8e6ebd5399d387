//! Carries out the *move* of a member, which replaces its pod with one that has the spec.
//!
//! `rollout` chooses serving members, `repair` chooses failing ones, and `trial` makes both wait. A move is recorded in
//! the cluster's status before the pod is stopped, because a pod that is lost otherwise keeps its `settings`.

use std::time::Duration;

use super::report::Problem;
use super::settings::{has_settings_of_spec, has_unproven_settings, is_move_pending, keeps_own, rejection};
use super::step::{Doing, Note, Step};
use super::trial::Trial;
use super::world::{Member, World};
use super::{Decision, pods, problems, trial};
use crate::api::Move;

/// A change is stalled when a moved member has been down for this long.
const STALL_LIMIT: Duration = Duration::from_secs(180);

/// Returns whether a member serves. One whose pod with the spec was rejected does so only because it lacks the spec.
pub(super) fn is_up(world: &World, member: &Member) -> bool {
    world.serves(member) && member.answer.is_some() && rejection(world, member).is_none()
}

pub(super) fn other_voters<'a>(world: &'a World, member: &'a Member) -> impl Iterator<Item = &'a Member> {
    world.current().filter(|other| other.voted && other.name != member.name && !world.was_removed(other))
}

/// Returns whether a member is still to be moved to the spec. One whose pod with the spec was rejected has had its move.
pub(super) fn is_outdated(world: &World, member: &Member) -> bool {
    let (Some(pod), Some(template)) = (&member.pod, &world.wanted.template) else { return false };

    pod.template != *template && !pod.run.is_job() && rejection(world, member).is_none()
}

pub(super) fn is_last_moved(world: &World, member: &Member) -> bool {
    world.noted.last_move.as_ref().is_some_and(|last| last.member == member.name)
}

/// Returns the next step in replacing a member's pod with one that has the spec. `stop` ends the current pod.
pub(super) fn move_member(world: &World, member: &Member, stop: Step, doing: Doing) -> Option<Decision> {
    let trial = Trial::of(world);
    let begins_trial = world.serves(member) && !has_settings_of_spec(world, member);
    let needs_trial = begins_trial || trial.member().is_some();

    // A failing member may have begun to serve since its move was recorded. The record must then be corrected.
    let lacks_trial = needs_trial && matches!(trial, Trial::Idle);
    let needs_record = if is_move_pending(world, member) { lacks_trial } else { keeps_own(world, member) };
    if !needs_record {
        return Some(Decision::Do(stop, doing));
    }

    // The status holds one move, and a stopping member needs it until its next pod is created.
    let holds_move =
        |other: &Member| is_move_pending(world, other) && other.is_stopping() && !other.is_on_lost_node();
    if world.current().any(holds_move) {
        return None;
    }

    let note =
        Note::Move(Some(Move { member: member.name.clone(), pending: true, trial: Some(needs_trial) }));
    Some(Decision::Do(Step::Note(note), doing))
}

/// Ends a pending move whose pod has been created, or whose stop is no longer planned.
pub(super) fn end_move(world: &World) -> Option<Step> {
    let last = world.noted.last_move.as_ref().filter(|last| last.pending)?;
    let member = world.current().find(|member| member.name == last.member && pods::needs_pod(world, member));

    let trial = match member {
        Some(member) if member.created_pod().is_none() || member.is_stopping() => return None,
        // The member was not stopped after all.
        Some(member) if is_outdated(world, member) && !has_unproven_settings(world, member) => Some(false),
        _ => last.trial,
    };
    Some(Step::Note(Note::Move(Some(Move { member: last.member.clone(), pending: false, trial }))))
}

/// Returns whether a change waits for this member, which is moved and not up, or new and not running.
pub(super) fn delays_change(world: &World, member: &Member) -> bool {
    let has_never_run = !member.voted && !member.joined && !member.runs();

    pods::needs_pod(world, member) && !is_up(world, member) && (is_moved(world, member) || has_never_run)
}

/// Returns whether a member has been moved in a change that is not complete.
fn is_moved(world: &World, member: &Member) -> bool {
    if has_unproven_settings(world, member) || is_move_pending(world, member) {
        return true;
    }

    let has_spec = member.pod.is_some() && !is_outdated(world, member);
    has_spec && world.current().any(|other| is_outdated(world, other))
}

/// Reports a change that waiting will not complete.
pub(super) fn stall(world: &World) -> Option<Problem> {
    // Without a quorum no member serves, so one with a failure of its own says more.
    let overdue = world.current().filter(|member| member.delay >= STALL_LIMIT);
    let Some(member) = overdue.min_by_key(|member| member.pod_failure().is_none()) else {
        return trial::problem(world);
    };
    let Problem { reason, message } = problems::cause(world, member);

    let message = format!(
        "{} has not served for {} seconds since a change. Next: correct or revert the change, unless you know another \
         cause. {message}",
        member.name,
        STALL_LIMIT.as_secs()
    );
    Some(Problem { reason, message })
}
