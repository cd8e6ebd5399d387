//! Keeps the operator from stopping further members for settings that fit on no node.
//!
//! No dry run shows that, so the first member that gets such settings stays down. A rolling restart then waits. But a
//! member that crashes or finds no quorum is replaced outside the rolling restart, and would stay down too.

use super::report::Problem;
use super::world::{Member, PodFailureKind, PodState, World};
use super::{Constraints, pods, problems, safety};

/// If a member must keep its outdated pod, returns the member whose new pod has to start first.
pub(super) fn awaited<'a>(
    world: &'a World,
    constraints: &Constraints,
    member: &Member,
) -> Option<&'a Member> {
    let is_at_risk = constraints.new_placements.contains(&member.name)
        && member.pod.as_ref().is_some_and(|pod| pods::is_outdated(world, pod))
        && !member.has_useless_pod()
        && !safety::is_allowed(world, &member.name);

    world.current().filter(|_| is_at_risk).find(|other| is_pending(world, constraints, other))
}

/// Returns whether the member is getting the current settings, and they may be why no node starts it.
fn is_pending(world: &World, constraints: &Constraints, member: &Member) -> bool {
    let Some(pod) = member.created_pod() else { return false };
    if member.is_lost() || world.was_removed(member) {
        return false;
    }
    // A terminating pod is about to be replaced, unless its node is lost.
    if pods::is_outdated(world, pod) {
        return matches!(pod.state, PodState::Leaving { .. }) && !member.is_on_lost_node();
    }

    match member.pod_failure() {
        Some(failure) if failure.kind != PodFailureKind::Schedule => false,
        // The scheduler reports a lost node and a missing toleration in the same words.
        Some(failure) => {
            !problems::lacks_only_its_node(failure) || constraints.lost_tolerations.contains(&member.name)
        }
        // The scheduler's verdict on a young pod is not reported yet.
        None => pod.state == PodState::Down(None) && pod.node.is_none(),
    }
}

/// Explains why new settings, which may be meant to end an outage, do not reach a member.
pub(super) fn problem(world: &World, constraints: &Constraints) -> Option<Problem> {
    let mut held =
        world.current().filter(|member| world.is_without_quorum() && pods::awaits_restart(world, member));
    let (member, pending) = held.find_map(|member| Some((member, awaited(world, constraints, member)?)))?;
    pending.pod_failure()?;

    let message = format!(
        "{} keeps its earlier spec.pod, because the new pod of {} has not started. Next: correct that. Only if the new \
         settings are not its cause, delete the pod {}",
        member.name, pending.name, member.name
    );
    Some(Problem { reason: "Unschedulable", message })
}
