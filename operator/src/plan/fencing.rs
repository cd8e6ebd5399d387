//! Stops fenced members, so that their volumes can be inspected or salvaged.

use doctor::state::Action;

use super::step::{Step, Why, doing};
use super::world::{Member, PodState, Volume, World};
use super::{Decision, adoption, members, safety};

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
        None => Step::DeletePod { name: name.clone(), uid: pod.uid.clone() },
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
    match world.peer(member) {
        _ if safety::is_allowed(world, &member.name) => None,
        _ if matches!(member.volume, Volume::Leaving { .. }) => {
            Some("its PVC is terminating, and would be deleted with its pod".to_owned())
        }
        _ if !member.runs() || world.is_without_quorum() || world.was_removed(member) => None,
        // A member that is not ready may still vote.
        Some(peer) => safety::stop_obstacle(world, peer, Action::Stop),
        None => Some("the operator cannot examine the members".to_owned()),
    }
}
