//! Guards every stop of a member's pod, whichever rule has chosen it.
//!
//! A stop that fails here makes the whole plan wait. So a rule that has other work to do asks [`quorum_obstacle`] first.

use doctor::state::Action;

use super::step::Step;
use super::world::{Member, World};
use super::{Constraints, last_copy, safety};

/// Returns why a step must not be taken, if it stops a pod.
pub(super) fn obstacle(world: &World, constraints: &Constraints, step: &Step) -> Option<String> {
    let (Step::DeletePod { name, .. } | Step::EvictPod { name, .. }) = step else { return None };
    let member = world.member(name)?;

    let reason = match last_copy::stop_obstacle(world, member) {
        Some(reason) => reason,
        None if may_end_quorum(world, constraints, member) => return None,
        None => quorum_obstacle(world, member)?,
    };
    Some(format!("{name} is not stopped: {reason}"))
}

/// Returns whether the member belongs to a cluster that is meant to stop, or that clients do not use.
fn may_end_quorum(world: &World, constraints: &Constraints, member: &Member) -> bool {
    let is_part_of_recovery = !world.is_current(member) || member.alone;
    let is_unused = !member.begun || world.beginner().is_some();
    let is_copy = constraints.origins.contains_key(&member.name);

    world.wanted.size == 0 || is_part_of_recovery || is_unused || is_copy
}

/// Checks that the cluster keeps its quorum without a member. One that is not ready may still vote.
pub(super) fn quorum_obstacle(world: &World, member: &Member) -> Option<String> {
    let adds_no_vote = !member.runs() || world.is_without_quorum() || world.was_removed(member);
    if adds_no_vote || safety::is_allowed(world, &member.name) {
        return None;
    }

    match world.peer(member) {
        // This exempts a cluster of one or two members.
        Some(peer) => safety::stop_obstacle(world, peer, Action::Stop),
        // Without its entry in a member list, only a sole member is known to be part of no other's quorum.
        None if world.wanted.size == 1 && world.current().count() == 1 && !world.wanted.adopt => None,
        None => Some("the operator cannot examine the members".to_owned()),
    }
}
