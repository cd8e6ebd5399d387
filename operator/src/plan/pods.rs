//! Changes to pods that need no membership change.

use doctor::state::Action;

use super::step::{Change, Step, Why, doing};
use super::world::{Member, Peer, Pod, PodFailureKind, PodState, Roster, Run, World};
use super::{Constraints, Decision, admission, last_copy, problems, safety, scheduling};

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
    let mut running: Vec<_> = world
        .members
        .iter()
        .filter_map(|member| Some((member, member.pod.as_ref()?)))
        .filter(|(_, pod)| !matches!(pod.state, PodState::Leaving { .. }))
        .collect();
    running.sort_by_key(|(member, _)| leads(member));
    Some(match running.first() {
        Some((member, pod)) => {
            Decision::Do(delete(member, pod), doing(Why::Hibernated, format!("stopping {}", member.name)))
        }
        None => {
            let stopping: Vec<_> = world.members.iter().filter(|member| member.pod.is_some()).collect();
            Decision::Hold(match problems::awaited_stops(&stopping) {
                Some(text) => doing(Why::Waiting, text),
                None => doing(Why::Hibernated, "all members are stopped, their volumes are kept"),
            })
        }
    })
}

/// Ensures that every member with data has a pod, and replaces pods that the kubelet will not restart. Also replaces
/// outdated pods that fail or find no quorum, because the new settings may fix the problem.
pub fn ensure_pods(world: &World, constraints: &Constraints) -> Option<Decision> {
    let mut members: Vec<_> =
        world.current().filter(|member| member.begun && !world.is_fenced(member)).collect();
    members.retain(|member| !constraints.origins.contains_key(&member.name));
    // Voters first, because the quorum depends on them. Missing pods next, because their rejection holds the restarts.
    // Then pods that cannot start, because they try new settings without stopping a member.
    members.sort_by_key(|member| (!member.voted, member.pod.is_some(), !member.has_useless_pod()));

    for member in members {
        let name = &member.name;
        if member.alone && world.peer(member).is_some_and(|peer| peer.serves) {
            let step = Step::ChangeMember { name: name.clone(), change: Change::Joinable };
            return Some(Decision::Do(
                step,
                doing(Why::Recovering, format!("{name} is serving as a single-member cluster")),
            ));
        }
        // Skip members that need no pod. A voter that is being removed still gets a pod, because the quorum may depend
        // on it until it is out of the member list.
        if member.is_lost() || (member.leaving && !member.voted) || world.was_removed(member) {
            continue;
        }
        match &member.pod {
            None if world.wanted.template.is_some() => {
                let run = member.run();
                let voter = run != Run::First && world.peer(member).is_none_or(|peer| !peer.learner);
                let as_before =
                    starts_as_before(world, member) || constraints.fallback_cause(member).is_some();
                let step = Step::CreatePod { name: name.clone(), run, voter, as_before };
                return Some(Decision::Do(step, doing(Why::Starting, format!("starting {name}"))));
            }
            Some(_) if keeps_pod(world, constraints, member) => {}
            Some(pod) if has_to_go(world, member, pod) => {
                return Some(Decision::Do(
                    delete(member, pod),
                    doing(Why::Starting, format!("restarting {name}")),
                ));
            }
            _ => {}
        }
    }
    None
}

/// Returns whether a pod that could keep running stays, because its replacement might not start.
fn keeps_pod(world: &World, constraints: &Constraints, member: &Member) -> bool {
    awaits_restart(world, member)
        && (admission::holds_restart(world, constraints, member)
            || scheduling::awaited(world, member).is_some())
}

/// Returns whether the member has a pod that could keep running, and that the operator wants to replace.
pub(super) fn awaits_restart(world: &World, member: &Member) -> bool {
    let Some(pod) = member.created_pod().filter(|pod| !pod.run.is_job()) else { return false };
    if member.alone || member.is_lost() || world.was_removed(member) {
        return false;
    }

    match pod.state {
        PodState::Running { .. } => needs_rolling_restart(world, pod),
        PodState::Down(_) => {
            pod.run == member.run() && (is_outdated(world, pod) || starts_as_before(world, member))
        }
        PodState::Ended { .. } | PodState::Leaving { .. } => false,
    }
}

/// Returns whether the member's next pod gets `status.lastSettings`.
pub(super) fn starts_as_before(world: &World, member: &Member) -> bool {
    world.noted.template.is_some() && are_in_doubt(world, member)
}

fn has_to_go(world: &World, member: &Member, pod: &Pod) -> bool {
    let (is_outdated, are_in_doubt) = (is_outdated(world, pod), are_in_doubt(world, member));
    let may_get_on = is_outdated && !are_in_doubt;
    // This pod has the new settings, but another member is failing with them. If this pod is down too, it is re-created
    // with the last settings that worked.
    let goes_back = !is_outdated && !pod.uid.is_empty() && are_in_doubt && world.noted.template.is_some();
    match pod.state {
        PodState::Leaving { .. } => false,
        PodState::Ended { rested, .. } => rested || pod.run.is_job(),
        PodState::Down(_) => pod.run != member.run() || may_get_on || goes_back,
        PodState::Running { .. } if pod.run != Run::Alone && member.run() == Run::Alone => true,
        PodState::Running { .. } if safety::start_obstacle(world, member).is_some() => false,
        // An outdated pod that is not ready serves no clients, so it need not wait for the rolling restart. It may still
        // vote. Do not replace a learner's pod, because it may be unready only while it downloads its data.
        PodState::Running { ready: false } if may_get_on => match (&world.roster, world.peer(member)) {
            (Some(roster), Some(peer)) => {
                !peer.serves
                    && !peer.learner
                    && roster.can_spare(peer.id)
                    && safety::stop_obstacle(world, peer, Action::Stop).is_none()
            }
            _ => world.is_without_quorum(),
        },
        PodState::Running { .. } => false,
    }
}

/// Returns whether the current settings may be broken: another member fails with them, and no member has served with
/// them yet. In that case, missing pods are re-created with the previous settings.
fn are_in_doubt(world: &World, member: &Member) -> bool {
    let mut others = world.current().filter(|other| other.name != member.name && !world.was_removed(other));
    let is_stuck = |member: &Member| {
        let is_new = member.created_pod().is_some_and(|pod| !is_outdated(world, pod));
        // Check whether the new settings may have caused the failure. Damaged data and a full disk are unrelated to
        // them. An unschedulable pod counts only if the cluster has a quorum; without a quorum, a missing node is the
        // likelier cause.
        is_new
            && member.pod_failure().is_some_and(|failure| match failure.kind {
                PodFailureKind::Data | PodFailureKind::Refused | PodFailureKind::DiskFull => false,
                PodFailureKind::Schedule => world.roster.is_some(),
                _ => true,
            })
    };
    world.noted.template != world.wanted.template && others.any(is_stuck)
}

pub(super) fn is_outdated(world: &World, pod: &Pod) -> bool {
    world.wanted.template.as_ref().is_some_and(|template| *template != pod.template)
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

/// A pod must be replaced in two cases:
///
/// - It has outdated settings.
/// - It was created for a first start or a promotion, so the kubelet would never restart it. This case applies only if
///   the cluster has more than two voters, and so keeps its quorum during the restart.
fn needs_rolling_restart(world: &World, pod: &Pod) -> bool {
    let voters = world.roster.as_ref().map_or(0, |roster| roster.voters().count());
    is_outdated(world, pod) || (pod.run != Run::Member && voters > 2)
}

/// Returns the members whose pods must be replaced, with the leader last.
fn outdated<'a>(world: &'a World, roster: &Roster) -> Vec<(&'a Member, &'a Pod, &'a Peer)> {
    let mut outdated: Vec<_> = world
        .current()
        .filter_map(|member| Some((member, member.pod.as_ref()?, world.peer(member)?)))
        // Skip members whose data counts as lost. For example, if a member's PVC is being deleted, deleting its pod
        // would let Kubernetes remove the volume from which the member is still serving.
        .filter(|(member, pod, _)| needs_rolling_restart(world, pod) && !member.is_lost())
        .collect();
    outdated.sort_by_key(|(_, _, peer)| peer.id == roster.leader);
    outdated
}

/// Returns the number of members that are outdated or not serving, or `None` without a quorum.
pub(super) fn left(world: &World) -> Option<usize> {
    let roster = world.roster.as_ref()?;
    Some(outdated(world, roster).len() + roster.peers.iter().filter(|peer| !peer.serves).count())
}

/// Performs a rolling restart: replaces one outdated pod at a time, only while all members are serving, and only
/// if the others can commit writes without it.
pub fn roll(world: &World, constraints: &Constraints) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let outdated = outdated(world, roster);
    let is_going = |name: &str| {
        let pod = world.member(name).and_then(|member| member.pod.as_ref());
        pod.is_some_and(|pod| matches!(pod.state, PodState::Leaving { .. }))
    };
    if let Some(away) = roster.peers.iter().find(|peer| !peer.serves || is_going(&peer.name)) {
        let doing = doing(Why::Waiting, format!("waiting for {}", away.name));
        return Some(if outdated.is_empty() { Decision::Background(doing) } else { Decision::Hold(doing) });
    }
    let (_, _, first) = outdated.first()?;
    if !world.wanted.may_roll {
        return Some(Decision::Background(doing(
            Why::Waiting,
            "waiting for the rolling restarts of other clusters",
        )));
    }

    let text = format!("rolling restart: {} of {} members remaining", outdated.len(), roster.peers.len());
    let obstacle = |peer: &Peer| {
        if world.member_of(peer).is_some_and(|member| admission::holds_restart(world, constraints, member)) {
            return Some("the API server has not accepted a pod with the new settings".to_owned());
        }
        safety::stop_obstacle(world, peer, Action::Restart)
    };
    let is_due = |peer: &Peer| {
        peer.id != roster.leader || outdated.len() == 1 || safety::is_allowed(world, &peer.name)
    };

    Some(match outdated.iter().find(|(_, _, peer)| is_due(peer) && obstacle(peer).is_none()) {
        Some((_, pod, peer)) => {
            Decision::Do(safety::stop_step(world, roster, peer, pod), doing(Why::Rolling, text))
        }
        None => Decision::Hold(doing(
            Why::Waiting,
            format!("{text}. The restart of {} is held: {}", first.name, obstacle(first)?),
        )),
    })
}

pub(super) fn delete(member: &Member, pod: &Pod) -> Step {
    Step::DeletePod { name: member.name.clone(), uid: pod.uid.clone() }
}
