//! New settings are tried on one member.
//!
//! - A *trial* begins when a serving voter is stopped for a change. `status.lastMove` names that member. A restart with
//!   unchanged settings needs no trial, and the repair of a member that was already failing is none.
//! - It ends when the member has been ready for [`TRIAL_PERIOD`], when the member is removed, or when the change is
//!   reverted. Readiness with earlier settings ends it too: while another voter is down, the member cannot be restarted
//!   with the spec, and that voter would wait for ever.
//! - Until then, no other voter gives up settings with which it has served, unless the user sets `allow-stop`. That
//!   voter then takes over the trial. A corrected spec goes to the member on trial. A new member always gets the spec.
//! - After an OOM kill with the settings of the spec, the change waits for another spec. `allow-stop` gives the killed
//!   member a new pod instead. Kubernetes remembers only a container's last exit, so another failure erases the kill.
//! - While a quorum serves, restores and promotions wait too, because they stop all members for one with the spec. They
//!   also wait for a trial that has not begun, or whose member was removed.
//!
//! Nothing here asks why a member fails. So a bad edit during an outage reaches every member that stays down, and needs
//! a revert.

use std::time::Duration;

use super::repair::is_failing_learner;
use super::report::Problem;
use super::settings::{has_settings_of_spec, has_unproven_settings, is_move_pending, is_spec_new, rejection};
use super::step::{Note, Step, Why, doing};
use super::world::{Member, PodFailureKind, World};
use super::{Decision, admission, safety, settings};
use crate::api::{Move, names};

/// For how long a member must be ready with new settings before they count as working.
const TRIAL_PERIOD: Duration = Duration::from_secs(60);

fn voters(world: &World) -> impl Iterator<Item = &Member> {
    world.current().filter(move |member| member.voted && member.may_vote() && !world.was_removed(member))
}

/// Returns the member on trial.
pub(super) fn member(world: &World) -> Option<&Member> {
    match &world.noted.last_move {
        Some(Move { trial: Some(false), .. }) => None,
        Some(Move { trial: Some(true), member: name, .. }) => voters(world).find(|voter| voter.name == *name),
        _ => unrecorded_member(world),
    }
}

/// Operators up to 0.8.0 recorded no trials. Of the voters that have got a change, the least proven one is on trial.
fn unrecorded_member(world: &World) -> Option<&Member> {
    let is_incomplete = is_incomplete(world);
    let has_got_change = |voter: &&Member| {
        has_unproven_settings(world, voter)
            || is_move_pending(world, voter)
            || rejection(world, voter).is_some()
            || (is_incomplete && has_settings_of_spec(world, voter))
    };

    voters(world).filter(has_got_change).min_by_key(|voter| ready_for(voter))
}

pub(super) fn is_on_trial(world: &World, voter: &Member) -> bool {
    member(world).is_some_and(|tried| tried.name == voter.name)
}

/// Returns whether a voter still has other settings than the spec.
fn is_incomplete(world: &World) -> bool {
    voters(world).any(|voter| voter.pod.is_some() && !has_settings_of_spec(world, voter))
}

fn ready_for(member: &Member) -> Duration {
    match &member.pod {
        Some(pod) if member.is_ready() => pod.ready_for,
        _ => Duration::ZERO,
    }
}

fn was_oom_killed(member: &Member) -> bool {
    member.pod.as_ref().is_some_and(|pod| pod.was_oom_killed)
}

/// Returns whether the settings of a member's pod count as working.
pub(super) fn has_passed(member: &Member) -> bool {
    ready_for(member) >= TRIAL_PERIOD && !was_oom_killed(member)
}

/// Returns whether a change waits for another spec, because this voter was OOM-killed with the current one.
pub(super) fn has_failed(world: &World, voter: &Member) -> bool {
    was_oom_killed(voter)
        && has_settings_of_spec(world, voter)
        && (has_unproven_settings(world, voter) || is_incomplete(world))
}

/// Records the settings that have proved to work, and then the end of the trial.
pub(super) fn record_outcome(world: &World) -> Option<Decision> {
    settings::record(world).or_else(|| end(world)).or_else(|| exempt_new_member(world))
}

/// A new member gets a change without a trial. Unless the status says so, [`unrecorded_member`] would infer one.
fn exempt_new_member(world: &World) -> Option<Decision> {
    let is_recorded = world.noted.last_move.as_ref().is_some_and(|last| last.pending || last.trial.is_some());
    if is_recorded || member(world).is_some() || !is_incomplete(world) {
        return None;
    }

    let new = world.current().find(|member| !member.voted && member.pod.is_some())?;
    let note = Note::Move(Some(Move { member: new.name.clone(), pending: false, trial: Some(false) }));
    Some(Decision::Do(Step::Note(note), doing(Why::Waiting, "updating the status")))
}

fn end(world: &World) -> Option<Decision> {
    let name = match (member(world), &world.noted.last_move) {
        (Some(tried), _) if is_over(world, tried) => &tried.name,
        // The member is gone, and its replacement may get the same name.
        (None, Some(Move { trial: Some(true), member: name, .. })) => name,
        _ => return None,
    };

    let ended = Move { member: name.clone(), pending: false, trial: Some(false) };
    let doing = doing(Why::Waiting, format!("the trial of {name} has ended"));
    Some(Decision::Do(Step::Note(Note::Move(Some(ended))), doing))
}

fn is_over(world: &World, tried: &Member) -> bool {
    if is_move_pending(world, tried) || rejection(world, tried).is_some() || has_failed(world, tried) {
        return false;
    }

    // A reverted spec has been proved too. But earlier operators took one ready probe as proof of settings.
    let is_recorded = world.noted.last_move.as_ref().is_some_and(|last| last.trial.is_some());
    let has_proved_spec = is_recorded && !is_spec_new(world, tried);

    has_proved_spec || (ready_for(tried) >= TRIAL_PERIOD && world.serves(tried))
}

/// Returns the member on trial, if the failing `voter` must keep its settings because of it.
pub(super) fn blocking_repair<'a>(world: &'a World, voter: &Member) -> Option<&'a Member> {
    // Such a member has no working settings that the spec could take away.
    let loses_nothing =
        !voter.voted || has_unproven_settings(world, voter) || has_settings_of_spec(world, voter);
    if loses_nothing || safety::is_allowed(world, &voter.name) {
        return None;
    }

    member(world).filter(|tried| tried.name != voter.name)
}

/// Returns why the serving `voter` must not be restarted with the spec.
pub(super) fn restart_obstacle(world: &World, voter: &Member) -> Option<String> {
    if safety::is_allowed(world, &voter.name) {
        return None;
    }

    // A new member has the spec. If it keeps failing, this voter may fail too, so the quorum must be able to do without it.
    if let Some(roster) = world.roster.as_ref().filter(|roster| roster.voters().count() <= 2)
        && let Some(learner) = roster.peers.iter().find(|peer| is_failing_learner(world, peer))
    {
        return Some(format!("the new member {} keeps failing", learner.name));
    }

    let tries_nothing = has_settings_of_spec(world, voter) || !is_spec_new(world, voter);
    if tries_nothing {
        return None;
    }

    // A repaired or new member has had no trial, but a rolling restart gives it the same time to fail.
    let is_in_doubt = |other: &&Member| has_settings_of_spec(world, other) && !has_passed(other);
    let awaited = member(world).or_else(|| voters(world).find(is_in_doubt))?;

    (awaited.name != voter.name).then(|| describe_wait(world, awaited))
}

/// Describes the wait for the last member of a change.
pub(super) fn progress(world: &World) -> Option<String> {
    let awaited =
        member(world).or_else(|| voters(world).find(|voter| has_unproven_settings(world, voter)))?;
    Some(describe_wait(world, awaited))
}

fn describe_wait(world: &World, awaited: &Member) -> String {
    let name = &awaited.name;

    if has_failed(world, awaited) {
        format!("{name} was OOM-killed with the settings in the spec")
    } else {
        format!("{name} must be ready for {} seconds with the new settings", TRIAL_PERIOD.as_secs())
    }
}

/// Postpones the decision to replace a serving cluster with a member whose settings may not work.
pub(super) fn check_switch(world: &World, decision: Decision) -> Decision {
    let Decision::Do(Step::ChangeMember { change, .. }, _) = &decision else { return decision };
    let protects_quorum = admission::replaces_cluster(change)
        && voters(world).any(|voter| world.serves(voter))
        && voters(world).any(|voter| is_spec_new(world, voter) || has_failed(world, voter));
    if !protects_quorum {
        return decision;
    }

    // A repaired member counts too, unless it has no node on which to try its settings.
    let has_node = |voter: &Member| {
        !voter.is_on_lost_node()
            && voter.pod_failure().is_none_or(|failure| failure.kind != PodFailureKind::Schedule)
    };
    let is_in_doubt = |voter: &&Member| {
        has_failed(world, voter) || (has_unproven_settings(world, voter) && has_node(voter))
    };
    // No trial begins while a voter has no node, or for an edit that leaves the pods as they are.
    let is_untried =
        voters(world).all(|voter| is_spec_new(world, voter) && !world.is_updated(voter) && has_node(voter));
    let cause = match member(world).or_else(|| voters(world).find(is_in_doubt)) {
        Some(awaited) => describe_wait(world, awaited),
        None if is_untried => "a member must first be ready with the new settings".to_owned(),
        None => return decision,
    };

    let text = format!(
        "the serving members are not stopped yet, because {cause}. Next: wait, or revert the change to the spec. If an \
         upgrade of the operator has changed the default image, set spec.image to the earlier one"
    );
    Decision::Background(doing(Why::Waiting, text))
}

/// Reports a change that waits because of an OOM kill.
pub(super) fn problem(world: &World) -> Option<Problem> {
    let name = &voters(world).find(|voter| has_failed(world, voter))?.name;

    let message = format!(
        "The change is paused, because {name} was OOM-killed with the settings in the spec. Next: raise \
         pod.resources.limits.memory, or revert the change. To restart {name} and try the same settings again, run \
         `kubectl annotate pod {name} {}=true`",
        names::ALLOW_STOP
    );
    Some(Problem { reason: "OutOfMemory", message })
}
