//! Moves failing members to the spec, which may be meant to repair them. `moves` has the rule and the stages.
//!
//! - A member that fails with its own settings moves before those that serve.
//! - While no peer runs, two members can move before a fault of their connections shows. If they then bring no quorum,
//!   only the last keeps the spec. The other is taken back, and keeps only its image.

use std::cmp::Reverse;
use std::time::Duration;

use doctor::state::Action;
use types::quorum;

use super::moves::{
    STALL_LIMIT, blocking_voter, delays_change, has_settings_of_spec, is_last_moved, is_outdated,
    move_member, other_voters,
};
use super::report::Problem;
use super::settings::{has_fallback_settings, is_move_pending, is_on_trial};
use super::step::{Why, doing};
use super::world::{Member, World};
use super::{Constraints, Decision, admission, pods, safety};
use crate::api::names;

/// A member that is down for this long keeps failing. The kubelet restarts a container sooner after its first crashes.
pub(super) const FAILURE_LIMIT: Duration = Duration::from_secs(40);

/// Moves a member that fails, because the spec may repair it.
pub(super) fn move_failing(world: &World, constraints: &Constraints) -> Option<Decision> {
    let due = world.current().filter(|member| {
        needs_repair(world, member)
            && blocking_voter(world, member).is_none()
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
    /// A further move of a member that is on trial puts no second member at risk.
    is_on_trial: bool,
    /// The quorum needs voters.
    is_voter: bool,
    /// A member without a node is the least likely to start, and would then hold the others.
    has_node: bool,
    /// It may be failing because of the previous change, although it has served with it.
    is_last_moved: bool,
}

impl Precedence {
    fn of(world: &World, member: &Member) -> Self {
        Self {
            is_move_pending: is_move_pending(world, member),
            is_on_trial: is_on_trial(world, member),
            is_voter: member.voted,
            has_node: !member.has_useless_pod() && !member.is_on_lost_node(),
            is_last_moved: is_last_moved(world, member),
        }
    }
}

/// Deletes the pod of a voter on trial, so that it returns with its own settings and forms a quorum with a member that
/// still has its own.
pub(super) fn take_back(world: &World) -> Option<Decision> {
    let voters = || world.current().filter(|member| member.voted && !member.is_stopping());

    // An added or restored member is on trial too, but has no settings of its own to return to.
    let can_return = Vec::from_iter(voters().filter(|member| member.has_served_with_other_settings()));
    let own_settings_work = voters().any(|member| member.answer.is_some() && !is_on_trial(world, member));
    if can_return.len() < 2 || !own_settings_work || !world.is_without_quorum() {
        return None;
    }

    // Each one that is down gets the full time since its first move, which later edits do not reset. The outage may be
    // older, and that move may be about to end it.
    let down = Vec::from_iter(can_return.into_iter().filter(|member| delays_change(world, member)));
    if down.iter().any(|member| member.total_delay < STALL_LIMIT) {
        return None;
    }

    // The last moved member keeps the spec, so that a correction has a member to go to.
    let is_due = |member: &&Member| !is_last_moved(world, member) && !has_fallback_settings(world, member);
    let member = down.into_iter().find(is_due)?;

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
        // A member that reports that it might not start again keeps its pod, unless new settings may cause that report.
        let may_stop =
            member.has_served_with_other_settings() || safety::start_obstacle(world, member).is_none();
        may_stop && runs_in_vain(world, member)
    } else {
        will_not_start(world, member)
    }
}

/// Returns whether the kubelet's further attempts to start a member are not worth waiting for.
fn will_not_start(world: &World, member: &Member) -> bool {
    if is_on_trial(world, member) || safety::is_allowed(world, &member.name) {
        return true;
    }
    // New settings seldom cure damage. Once moved, this member would block the others, which they may repair.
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
    let has_bad_settings = keeps_failing && is_on_trial(world, member);

    // A member with its own settings may only lack a quorum, so it keeps them. A restart with the same settings is
    // harmless, and gives it the new CAs that it may lack.
    if world.is_without_quorum() {
        let only_lacks_cas = keeps_failing && has_settings_of_spec(world, member);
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

/// Explains why the spec, which may be meant to repair a member, does not reach it.
pub(super) fn held_repair(world: &World) -> Option<Problem> {
    let failing = world.current().filter(|member| member.created_pod().and(member.pod_failure()).is_some());
    let mut due = failing.filter(|member| needs_repair(world, member));
    let (name, moved) = due.find_map(|member| Some((&member.name, &blocking_voter(world, member)?.name)))?;

    let message = format!(
        "{name} keeps its earlier settings until {moved} serves with the new ones. Next: correct or revert the change. \
         Only if the change is not why {moved} is down, run `kubectl annotate pod {name} {}=true`",
        names::ALLOW_STOP
    );
    Some(Problem { reason: "NotServing", message })
}
