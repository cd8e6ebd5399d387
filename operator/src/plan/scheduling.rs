//! Keeps the operator from stopping further members while no node takes a new pod.
//!
//! The cause may be the new settings, or nodes that are cordoned, tainted or full. No dry run shows that, so the first
//! member that is restarted stays down. A rolling restart then waits. But a member that crashes or finds no quorum is
//! replaced outside the rolling restart, and would stay down too.
//!
//! The scheduler reports a lost node and a taint on all nodes in the same words, so its reason makes no difference here.

use super::report::Problem;
use super::world::{Member, PodFailureKind, PodState, World};
use super::{pods, safety};

/// If a member must keep its outdated pod, returns the member whose new pod has to start first.
pub(super) fn awaited<'a>(world: &'a World, member: &Member) -> Option<&'a Member> {
    let is_at_risk = member.pod.as_ref().is_some_and(|pod| pods::is_outdated(world, pod))
        && !member.has_useless_pod()
        && !safety::is_allowed(world, &member.name);

    world.current().filter(|_| is_at_risk).find(|other| is_pending(world, other))
}

/// Returns whether the member is getting the current settings, and no node has started it yet.
fn is_pending(world: &World, member: &Member) -> bool {
    let Some(pod) = member.created_pod() else { return false };
    if member.is_lost() || world.was_removed(member) {
        return false;
    }
    // A terminating pod is about to be replaced, unless its node is lost.
    if pods::is_outdated(world, pod) {
        return matches!(pod.state, PodState::Leaving { .. }) && !member.is_on_lost_node();
    }

    match member.pod_failure() {
        Some(failure) => failure.kind == PodFailureKind::Schedule,
        // The scheduler's verdict on a young pod is not reported yet.
        None => pod.state == PodState::Down(None) && pod.node.is_none(),
    }
}

/// Explains why new settings, which may be meant to end an outage or a member's failure, do not reach a member.
pub(super) fn problem(world: &World) -> Option<Problem> {
    let may_restart = |member: &&Member| {
        let may_be_repaired = member.pod_failure().is_some() && !pods::starts_as_before(world, member);

        (world.is_without_quorum() || may_be_repaired)
            && pods::awaits_restart(world, member)
            && safety::start_obstacle(world, member).is_none()
    };
    let held =
        world.current().filter(may_restart).filter_map(|member| Some((member, awaited(world, member)?)));
    // Deleting a pod that fails risks less than deleting one that runs.
    let (member, pending) = held.min_by_key(|(member, _)| member.pod_failure().is_none())?;
    pending.pod_failure()?;

    let message = format!(
        "{} keeps its earlier settings, because the new pod of {} has not started. Next: correct that. Only if a node \
         can take a new pod of this member, delete the pod {}",
        member.name, pending.name, member.name
    );
    Some(Problem { reason: "Unschedulable", message })
}
