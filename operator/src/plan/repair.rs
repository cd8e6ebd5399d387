//! Gives the spec to failing members, because it may be meant to repair them. During a `trial`, other voters wait.
//!
//! | The member | Gets the spec |
//! |---|---|
//! | Has crashed, and the quorum does not need it | At once |
//! | Has crashed, and the quorum needs it | After [`FAILURE_LIMIT`], because the kubelet may still restart it |
//! | Does not run, and has never served with the settings of its pod | At once |
//! | Runs, but does not serve | After [`FAILURE_LIMIT`], if the quorum does not need it |
//! | Runs with settings that have served, and there is no quorum | Only by `allow-stop` |

use std::time::Duration;

use types::quorum;

use super::moves::{is_outdated, move_member, other_voters};
use super::report::Problem;
use super::settings::{has_settings_of_spec, has_unproven_settings, is_move_pending};
use super::step::{Why, doing};
use super::world::{Member, Peer, World};
use super::{Constraints, Decision, admission, pods, safety, stops, trial};
use crate::api::names;

/// A member that is down for this long keeps failing. The kubelet restarts a container sooner after its first crashes.
const FAILURE_LIMIT: Duration = Duration::from_secs(40);

pub(super) fn is_failing_learner(world: &World, peer: &Peer) -> bool {
    peer.learner && world.member_of(peer).is_some_and(|member| member.down_for >= FAILURE_LIMIT)
}

/// Moves a member that fails.
pub(super) fn move_failing(world: &World, constraints: &Constraints) -> Option<Decision> {
    let due = world.current().filter(|member| {
        needs_repair(world, member)
            && trial::blocking_repair(world, member).is_none()
            && !constraints.origins.contains_key(&member.name)
            && !admission::holds_restart(world, constraints, member)
    });
    // A recorded move is finished before another begins.
    let member = due.min_by_key(|member| (!is_move_pending(world, member), !member.voted))?;

    let stop = pods::delete(member, member.pod.as_ref()?);
    move_member(world, member, stop, doing(Why::Starting, format!("restarting {}", member.name)))
}

/// Returns whether an outdated member fails, so that stopping it costs nothing.
fn needs_repair(world: &World, member: &Member) -> bool {
    if !is_outdated(world, member) || !pods::needs_pod(world, member) || member.is_stopping() {
        return false;
    }
    if !member.runs() {
        return will_not_start(world, member);
    }

    // A member that reports that it might not start again keeps its pod, unless new settings may cause that report.
    let would_start =
        member.has_served_with_other_settings() || safety::start_obstacle(world, member).is_none();
    would_start && runs_in_vain(world, member) && stops::quorum_obstacle(world, member).is_none()
}

/// Returns whether the kubelet's further attempts to start a member are not worth waiting for.
fn will_not_start(world: &World, member: &Member) -> bool {
    if has_unproven_settings(world, member) || safety::is_allowed(world, &member.name) {
        return true;
    }
    // New settings seldom cure damage, and would make the report of it doubtful, so that the member is not replaced.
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

    // It has only just failed with settings that work. A new member can wait, because nothing depends on it.
    let others = other_voters(world, member).count();
    let all_others_run = other_voters(world, member).all(|other| other.answer.is_some());
    let others_suffice = world.roster.is_some() || (all_others_run && quorum::is_reached(others, others + 1));
    member.voted && others_suffice
}

/// Returns whether a running member does not serve, and a new pod may change that.
fn runs_in_vain(world: &World, member: &Member) -> bool {
    if world.serves(member) {
        return false;
    }
    if safety::is_allowed(world, &member.name) {
        return true;
    }
    if member.down_for < FAILURE_LIMIT {
        return false;
    }
    if has_unproven_settings(world, member) {
        return true;
    }

    match world.roster.as_ref().zip(world.peer(member)) {
        // A learner may only be downloading its data.
        Some((roster, peer)) => !peer.learner && roster.can_spare(peer.id),
        // A restart with the same settings gives it the new CAs, whose lack may be why the members do not connect.
        None => {
            world.is_without_quorum() && has_settings_of_spec(world, member) && do_enough_voters_run(world)
        }
    }
}

fn do_enough_voters_run(world: &World) -> bool {
    let voters = || world.current().filter(|member| member.voted);
    let running = voters().filter(|member| member.runs() && !member.is_on_lost_node());

    quorum::is_reached(running.count(), voters().count())
}

/// Explains why the spec, which may be meant to repair a member, does not reach it.
pub(super) fn held_repair(world: &World) -> Option<Problem> {
    let failing = world.current().filter(|member| member.created_pod().and(member.pod_failure()).is_some());
    let mut due = failing.filter(|member| needs_repair(world, member));
    let (name, tried) =
        due.find_map(|member| Some((&member.name, &trial::blocking_repair(world, member)?.name)))?;

    let message = format!(
        "{name} keeps its earlier settings until the new ones have worked on {tried}. Next: if they fail there, correct \
         or revert the change. Only if you know that they work, run `kubectl annotate pod {name} {}=true`",
        names::ALLOW_STOP
    );
    Some(Problem { reason: "NotServing", message })
}
