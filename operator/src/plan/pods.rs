//! Starts and stops pods, apart from the restarts for new settings.

use super::step::{Change, Step, Why, doing};
use super::world::{Member, Pod, PodState, Run, World};
use super::{Constraints, Decision, last_copy, moves, problems, safety, settings};

/// With size 0, stops all members, the leader last, and keeps their PVCs.
pub fn hibernate(world: &World) -> Option<Decision> {
    if world.wanted.size > 0 {
        return None;
    }
    if let Some(reason) = last_copy::any_obstacle(world) {
        let text = format!(
            "the members are not stopped: {reason}. Next: set spec.size back until the data is on new volumes"
        );
        return Some(Decision::Hold(doing(Why::Waiting, text)));
    }

    let mut serving = world.current().filter(|member| world.serves(member));
    if let Some(reason) = serving.find_map(|member| safety::start_obstacle(world, member)) {
        return Some(Decision::Hold(doing(Why::Waiting, format!("the members are not stopped: {reason}"))));
    }

    let leader = world.roster.as_ref().map_or(0, |roster| roster.leader);
    let leads = |member: &Member| world.peer(member).is_some_and(|peer| peer.id == leader);
    let with_pod = Vec::from_iter(world.members.iter().filter(|member| member.pod.is_some()));
    if let Some(member) =
        with_pod.iter().filter(|member| !member.is_stopping()).min_by_key(|member| leads(member))
    {
        let stop = delete(member, member.pod.as_ref()?);
        return Some(Decision::Do(stop, doing(Why::Hibernated, format!("stopping {}", member.name))));
    }

    Some(Decision::Hold(match problems::awaited_stops(&with_pod) {
        Some(text) => doing(Why::Waiting, text),
        None => doing(Why::Hibernated, "all members are stopped, their volumes are kept"),
    }))
}

/// Returns whether a member of the current epoch should run. A voter that is being removed should, because the quorum
/// may depend on it until it is out of the member list. One that reports damage should, until a quorum can replace it.
pub(super) fn needs_pod(world: &World, member: &Member) -> bool {
    let is_given_up = !member.has_volume() || (member.is_lost() && !world.is_without_quorum());
    let is_gone = is_given_up || (member.leaving && !member.voted) || world.was_removed(member);
    member.begun && !is_gone && !world.is_fenced(member)
}

/// Returns the members that should run, voters first, because the quorum depends on them.
fn running_members<'a>(world: &'a World, constraints: &Constraints) -> Vec<&'a Member> {
    let mut members = Vec::from_iter(world.current().filter(|member| needs_pod(world, member)));
    members.retain(|member| !constraints.origins.contains_key(&member.name));
    members.sort_by_key(|member| !member.voted);
    members
}

/// Lets other members join a promoted one, once it serves.
pub fn open_promoted(world: &World) -> Option<Decision> {
    let serves = |member: &Member| world.peer(member).is_some_and(|peer| peer.serves);
    let name = &world.current().find(|member| member.alone && serves(member))?.name;

    let step = Step::ChangeMember { name: name.clone(), change: Change::Joinable };
    Some(Decision::Do(step, doing(Why::Recovering, format!("{name} is serving as a single-member cluster"))))
}

pub fn create_missing(world: &World, constraints: &Constraints) -> Option<Decision> {
    world.wanted.template.as_ref()?;
    let member = running_members(world, constraints).into_iter().find(|member| member.pod.is_none())?;

    let run = member.run();
    let is_voter = run != Run::First && world.peer(member).is_none_or(|peer| !peer.learner);
    let voter = is_voter && !world.holds_clients();
    let as_before = settings::keeps_own(world, member) || constraints.fallback_cause(world, member).is_some();
    let step = Step::CreatePod { name: member.name.clone(), run, voter, as_before };
    Some(Decision::Do(step, doing(Why::Starting, format!("starting {}", member.name))))
}

/// Replaces the pods that the kubelet will not restart, and those that were created for another purpose.
pub fn replace_finished(world: &World, constraints: &Constraints) -> Option<Decision> {
    running_members(world, constraints).into_iter().find_map(|member| {
        let pod = member.created_pod()?;
        let is_finished = match pod.state {
            PodState::Leaving { .. } => false,
            PodState::Ended { rested, .. } => rested || pod.run.is_job(),
            PodState::Down(_) => pod.run != member.run(),
            PodState::Running { .. } => pod.run != Run::Alone && member.run() == Run::Alone,
        };
        if !is_finished || member.is_lost() {
            return None;
        }

        let doing = doing(Why::Starting, format!("restarting {}", member.name));
        // Otherwise settings that end a pod would alternate with the member's own for ever.
        if settings::has_unproven_settings(world, member) {
            return moves::move_member(world, member, delete(member, pod), doing);
        }
        Some(Decision::Do(delete(member, pod), doing))
    })
}

/// The kubelet never restarts the pod that bootstrapped the cluster. Replaces that pod with one that the kubelet
/// restarts after a crash.
pub fn replace_first_pod(world: &World) -> Option<Decision> {
    let (member, pod) = world.beginner()?;
    Some(Decision::Do(
        delete(member, pod),
        doing(Why::Starting, format!("restarting {} after bootstrap", member.name)),
    ))
}

pub(super) fn delete(member: &Member, pod: &Pod) -> Step {
    Step::DeletePod { name: member.name.clone(), uid: pod.uid.clone() }
}
