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

/// The state of the trial. The rules read this, and not `status.lastMove.trial`.
#[derive(Clone, Copy)]
pub(super) enum Trial<'a> {
    /// The status says that no member is on trial.
    Idle,
    /// The status names this voter.
    Running(&'a Member),
    /// The status names a member that no longer votes. The record must end, because a replacement may get that name.
    Abandoned(&'a str),
    /// The status says nothing, as in a new cluster or after an operator up to 0.8.0, and no voter has got a change.
    Unrecorded,
    /// The status says nothing, but voters have got a change. This is the least proven of them.
    Inferred(&'a Member),
}

impl<'a> Trial<'a> {
    pub(super) fn of(world: &'a World) -> Self {
        match &world.noted.last_move {
            Some(Move { trial: Some(false), .. }) => Self::Idle,
            Some(Move { trial: Some(true), member: name, .. }) => {
                voters(world).find(|voter| voter.name == *name).map_or(Self::Abandoned(name), Self::Running)
            }
            Some(Move { trial: None, .. }) | None => Self::infer(world),
        }
    }

    fn infer(world: &'a World) -> Self {
        let is_incomplete = is_incomplete(world);
        let has_got_change = |voter: &&Member| {
            has_unproven_settings(world, voter)
                || is_move_pending(world, voter)
                || rejection(world, voter).is_some()
                || (is_incomplete && has_settings_of_spec(world, voter))
        };

        let least_proven = voters(world).filter(has_got_change).min_by_key(|voter| ready_for(voter));
        least_proven.map_or(Self::Unrecorded, Self::Inferred)
    }

    /// Returns the member on trial.
    pub(super) fn member(self) -> Option<&'a Member> {
        match self {
            Self::Running(member) | Self::Inferred(member) => Some(member),
            Self::Idle | Self::Abandoned(_) | Self::Unrecorded => None,
        }
    }
}

fn voters(world: &World) -> impl Iterator<Item = &Member> {
    world.current().filter(move |member| member.voted && member.may_vote() && !world.was_removed(member))
}

/// Returns the member on trial, or else the first voter that `must_be_awaited` although it has no trial.
fn awaited(world: &World, must_be_awaited: impl Fn(&World, &Member) -> bool) -> Option<&Member> {
    Trial::of(world).member().or_else(|| voters(world).find(|voter| must_be_awaited(world, voter)))
}

pub(super) fn is_on_trial(world: &World, voter: &Member) -> bool {
    Trial::of(world).member().is_some_and(|tried| tried.name == voter.name)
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
fn has_passed(member: &Member) -> bool {
    ready_for(member) >= TRIAL_PERIOD && !was_oom_killed(member)
}

/// Returns whether the settings of a serving member's pod may become its own. Those that replace other ones must first
/// pass the trial period.
pub(super) fn may_keep_settings(member: &Member) -> bool {
    !member.has_served_with_other_settings() || has_passed(member)
}

/// Returns whether a change waits for another spec, because this voter was OOM-killed with the current one.
pub(super) fn has_failed(world: &World, voter: &Member) -> bool {
    was_oom_killed(voter)
        && has_settings_of_spec(world, voter)
        && (has_unproven_settings(world, voter) || is_incomplete(world))
}

/// Records the settings that have proved to work, and then the end of the trial.
pub(super) fn record_outcome(world: &World) -> Option<Decision> {
    settings::record(world).or_else(|| record_idle(world))
}

/// Records that no member is on trial, once that is due.
fn record_idle(world: &World) -> Option<Decision> {
    let ended = |name: &str| note_idle(name, format!("the trial of {name} has ended"));

    match Trial::of(world) {
        Trial::Idle => None,
        Trial::Running(tried) | Trial::Inferred(tried) if cannot_end(world, tried) => None,
        // A reverted spec has been proved too. That is not known of an inferred trial, because earlier operators took one
        // ready probe as proof of settings.
        Trial::Running(tried) if !is_spec_new(world, tried) => Some(ended(&tried.name)),
        Trial::Running(tried) | Trial::Inferred(tried) => {
            (ready_for(tried) >= TRIAL_PERIOD && world.serves(tried)).then(|| ended(&tried.name))
        }
        Trial::Abandoned(name) => Some(ended(name)),
        // A new member gets a change without a trial. Unless the status says so, one is inferred as soon as it votes.
        Trial::Unrecorded => {
            Some(note_idle(&new_member_in_change(world)?.name, "updating the status".to_owned()))
        }
    }
}

fn note_idle(name: &str, text: String) -> Decision {
    let idle = Move { member: name.to_owned(), pending: false, trial: Some(false) };
    Decision::Do(Step::Note(Note::Move(Some(idle))), doing(Why::Waiting, text))
}

fn cannot_end(world: &World, tried: &Member) -> bool {
    is_move_pending(world, tried) || rejection(world, tried).is_some() || has_failed(world, tried)
}

fn new_member_in_change(world: &World) -> Option<&Member> {
    // The status holds one move, and a pending one must stay.
    let is_moving = world.noted.last_move.as_ref().is_some_and(|last| last.pending);
    if is_moving || !is_incomplete(world) {
        return None;
    }

    world.current().find(|member| !member.voted && member.pod.is_some())
}

/// Returns the member on trial, if the failing `voter` must keep its settings because of it.
pub(super) fn blocking_repair<'a>(world: &'a World, voter: &Member) -> Option<&'a Member> {
    // Such a member has no working settings that the spec could take away.
    let loses_nothing =
        !voter.voted || has_unproven_settings(world, voter) || has_settings_of_spec(world, voter);
    if loses_nothing || safety::is_allowed(world, &voter.name) {
        return None;
    }

    Trial::of(world).member().filter(|tried| tried.name != voter.name)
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

    let awaited = awaited(world, delays_restart)?;
    (awaited.name != voter.name).then(|| describe_wait(world, awaited))
}

/// A repaired or new member has had no trial, but a rolling restart gives it the same time to fail.
fn delays_restart(world: &World, voter: &Member) -> bool {
    has_settings_of_spec(world, voter) && !has_passed(voter)
}

/// Describes the wait for the last member of a change.
pub(super) fn progress(world: &World) -> Option<String> {
    Some(describe_wait(world, awaited(world, has_unproven_settings)?))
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

    // No trial begins while a voter has no node, or for an edit that leaves the pods as they are.
    let is_untried =
        voters(world).all(|voter| is_spec_new(world, voter) && !world.is_updated(voter) && has_node(voter));
    let cause = match awaited(world, delays_switch) {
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

/// A repaired member delays a restore or a promotion too, unless it has no node on which to try its settings.
fn delays_switch(world: &World, voter: &Member) -> bool {
    has_failed(world, voter) || (has_unproven_settings(world, voter) && has_node(voter))
}

fn has_node(voter: &Member) -> bool {
    !voter.is_on_lost_node()
        && voter.pod_failure().is_none_or(|failure| failure.kind != PodFailureKind::Schedule)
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
