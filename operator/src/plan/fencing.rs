//! Stops fenced members, so that their volumes can be inspected or salvaged.

use super::step::{Step, Why, doing};
use super::world::{Member, PodState, Volume, World};
use super::{Decision, adoption, members, pods, safety, stops};

/// Stops a fenced member once the cluster can do without it. The other rules neither start it nor delete its PVC.
pub fn stop(world: &World) -> Option<Decision> {
    let fenced = world.current().filter(|member| world.is_fenced(member));
    let decisions = fenced.filter_map(|member| stop_member(world, member));
    decisions.min_by_key(|decision| !matches!(decision, Decision::Do(..)))
}

fn stop_member(world: &World, member: &Member) -> Option<Decision> {
    let name = &member.name;
    let pod = member.created_pod().filter(|pod| !matches!(pod.state, PodState::Leaving { .. }))?;
    if let Some(reason) = obstacle(world, member) {
        return Some(Decision::Background(doing(
            Why::Waiting,
            format!("{name} is not fenced yet: {reason}"),
        )));
    }

    let step = match world.roster.as_ref().zip(world.peer(member)) {
        Some((roster, peer)) => safety::stop_step(world, roster, peer, pod),
        None => pods::delete(member, pod),
    };

    // A budget may refuse the eviction for as long as a lost member counts as a voter.
    if matches!(step, Step::EvictPod { .. })
        && adoption::refusal(world).is_none()
        && let Some(removal @ Decision::Do(..)) = members::replace_lost(world)
    {
        return Some(removal);
    }
    Some(Decision::Do(step, doing(Why::Waiting, format!("fencing {name}"))))
}

/// Returns why a fenced member is left running.
pub(super) fn obstacle(world: &World, member: &Member) -> Option<String> {
    if matches!(member.volume, Volume::Leaving { .. }) && !safety::is_allowed(world, &member.name) {
        return Some("its PVC is terminating, and would be deleted with its pod".to_owned());
    }

    stops::quorum_obstacle(world, member)
}
