//! Membership changes. They are made one at a time, and never at the cost of the quorum.

use std::time::Duration;

use doctor::state::Quarantine;

use super::step::{Change, Doing, Step, Why, doing};
use super::world::{Member, Peer, Pod, PodState, Roster, Run, Volume, World};
use super::{Decision, adoption, pods, safety};
use crate::api::Start;

/// How long a quarantined member has to begin a repair that succeeds.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);
/// Substrings of the scheduler's message which mean that other pods keep a pod off the nodes.
const CROWDED: [&str; 2] = ["anti-affinity", "topology spread"];

/// Removes members that are marked as leaving. Each is first removed from the member list, and then its pod, PVC and
/// EtcdMember are deleted.
pub fn leave(world: &World) -> Option<Decision> {
    let mut beside = None;
    for member in world.members.iter().filter(|member| member.leaving) {
        match remove_leaving(world, member) {
            Some(Decision::Background(doing)) => beside = beside.or(Some(Decision::Background(doing))),
            None => {}
            say => return say,
        }
    }
    beside
}

fn remove_leaving(world: &World, member: &Member) -> Option<Decision> {
    let name = &member.name;
    let why = if member.epoch > world.epoch() { Why::Restoring } else { Why::Shrinking };
    let say = |step| Some(Decision::Do(step, doing(why, format!("{name} is being removed"))));
    let wait = |text: &str| Some(Decision::Background(doing(why, format!("{name} {text}"))));
    if let (Some(roster), Some(peer)) = (&world.roster, world.peer(member)) {
        return Some(
            remove(world, roster, peer, why, "is being removed").unwrap_or_else(Decision::Background),
        );
    }
    // Stop here, and so keep the PVC, if its data may still be needed. The steps below delete the PVC, which is safe
    // only if a quorum confirms that the member was removed, or if the member was never part of the cluster.
    if member.begun && member.epoch <= world.epoch() && !world.was_removed(member) {
        return None;
    }

    match (member.created_pod(), &member.volume) {
        (Some(_), _) if member.is_stopping() => wait("is stopping"),
        (Some(_), Volume::Leaving { .. }) if member.voted && !safety::has_serving_voter(world) => {
            wait("keeps its pod until another voter serves")
        }
        (Some(pod), _) => say(pods::delete(member, pod)),
        (None, Volume::Leaving { .. }) => wait("is waiting for its PVC to be deleted"),
        (None, Volume::Here { .. } | Volume::Other { .. }) if world.is_fenced(member) => wait("is fenced"),
        (None, Volume::Here { .. } | Volume::Other { .. })
            if member.voted && !safety::has_lasting_copies(world) =>
        {
            wait("keeps its PVC until the voters serve from lasting volumes")
        }
        (None, Volume::Here { uid, .. } | Volume::Other { uid }) => {
            say(Step::DeleteVolume { name: name.clone(), uid: uid.clone() })
        }
        (None, Volume::None) => say(Step::DeleteMember { name: name.clone() }),
    }
}

/// Marks a member as leaving in its EtcdMember, provided that the other members keep a quorum without it. The mark is
/// written before the member is removed from the member list. It later proves that the operator made the removal, and
/// only then does the operator delete the member's PVC.
fn dismiss(world: &World, roster: &Roster, peer: &Peer, why: Why, reason: &str) -> Result<Decision, Doing> {
    let removal = remove(world, roster, peer, why, reason)?;
    let Some(member) = world.member_of(peer).filter(|member| !member.leaving) else { return Ok(removal) };

    let step = Step::ChangeMember { name: member.name.clone(), change: Change::Leave };
    Ok(Decision::Do(step, doing(why, format!("{} {reason}", peer.name))))
}

/// Removes a member, transferring leadership first if needed. The error says what the removal waits for.
fn remove(world: &World, roster: &Roster, peer: &Peer, why: Why, reason: &str) -> Result<Decision, Doing> {
    let obstacle =
        adoption::client_obstacle(world, roster, peer).or_else(|| safety::removal_obstacle(world, peer));
    if let Some(obstacle) = obstacle {
        return Err(doing(why, format!("{} cannot be removed yet: {obstacle}", peer.name)));
    }

    let step = safety::transfer_leadership(world, roster, peer)
        .unwrap_or_else(|| Step::RemoveMember { name: peer.name.clone(), id: peer.id });
    Ok(Decision::Do(step, doing(why, format!("{} {reason}", peer.name))))
}

/// Prepares a new member for its first start: creates its PVC and adds it to the member list.
pub fn enter(world: &World) -> Option<Decision> {
    let member = world.current().find(|member| !member.begun && !member.leaving)?;
    let name = &member.name;
    let why = match (member.start, world.wanted.adopt) {
        (Start::Join, true) => Why::Adopting,
        (Start::Join, false) => Why::Growing,
        _ => Why::Starting,
    };
    let say = |step, text: &str| Some(Decision::Do(step, doing(why, format!("{name} {text}"))));
    let change = |change| Step::ChangeMember { name: name.clone(), change };
    let peer = world.peer(member);
    // According to its EtcdMember this member has no data yet, but the member list has it as a voter. Remove it,
    // because a voter that starts without its data could undo acknowledged writes.
    if peer.is_some_and(|peer| !peer.learner) {
        return say(change(Change::Leave), "has lost its data");
    }
    if peer.is_none() && member.start == Start::Join && is_surplus(world, member) {
        return say(change(Change::Leave), "is no longer needed");
    }
    match member.volume {
        Volume::None => return say(Step::CreateVolume { name: name.clone() }, "gets a volume"),
        Volume::Leaving { .. } => {
            return Some(Decision::Background(doing(why, format!("{name} is waiting for its volume"))));
        }
        Volume::Here { .. } | Volume::Other { .. } => {}
    }
    if member.start != Start::Join {
        return say(change(Change::Begin(None)), "bootstraps the cluster");
    }
    let roster = world.roster.as_ref()?;
    if let Some(peer) = peer {
        return say(change(Change::Begin(Some(peer.id))), "is in the member list and can start");
    }
    if roster.peers.iter().any(|peer| peer.learner) {
        return None;
    }
    // Wait while any voter is down, because etcd refuses to add a member then. If that voter has lost its data, another
    // planning rule removes it.
    if let Some(away) = roster.voters().find(|peer| !peer.serves) {
        return Some(Decision::Background(doing(
            why,
            format!("{name} cannot join until {} is serving again or has been removed", away.name),
        )));
    }
    say(Step::AddLearner { name: name.clone() }, "joins as a learner")
}

/// Returns whether the cluster has the desired size even without `member`, which is a new member that has not started
/// yet.
fn is_surplus(world: &World, member: &Member) -> bool {
    let stays = |other: &&Member| {
        other.name != member.name && !other.is_lost() && !other.leaving && !world.was_removed(other)
    };
    world.current().filter(stays).count() >= world.wanted.size
}

/// While there is no quorum, makes the planner wait and skip all planning rules that follow this one.
pub fn need_quorum(world: &World) -> Option<Decision> {
    match world.roster {
        Some(_) => None,
        None if world.is_without_quorum() => {
            Some(Decision::Hold(doing(Why::Waiting, "waiting for a quorum")))
        }
        None => Some(Decision::Hold(doing(Why::Waiting, "waiting until the operator reaches a quorum"))),
    }
}

/// Returns whether a member that the operator manages has lost its data. A member without an EtcdMember counts as lost:
/// if its PVC still existed, the EtcdMember would have been re-created from it.
fn is_lost(world: &World, peer: &Peer) -> bool {
    let has_data = |member: &Member| !member.is_lost() && (member.begun || peer.learner);
    !peer.foreign && !world.current().any(|member| world.peer(member) == Some(peer) && has_data(member))
}

/// Removes a member that has lost its data, so that a new one replaces it. A member that is still serving stays until
/// its replacement has joined.
pub fn replace_lost(world: &World) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    // Find a member that a user has removed from the member list by hand and whose PVC is gone too. Mark it as leaving,
    // so that its remaining objects are deleted.
    let is_finished = |member: &&Member| world.was_removed(member) && !member.leaving && !member.has_volume();
    if let Some(member) = world.current().find(is_finished) {
        let step = Step::ChangeMember { name: member.name.clone(), change: Change::Leave };
        return Some(Decision::Do(step, doing(Why::Shrinking, format!("{} was removed", member.name))));
    }

    let absent = roster.peers.iter().filter(|peer| !peer.serves);
    let decisions = absent.filter_map(|peer| {
        let reason = match world.member_of(peer) {
            _ if is_lost(world, peer) => "has lost its data",
            Some(member) if is_beyond_repair(world, member) => "could not repair its damaged database",
            _ => return None,
        };
        Some(dismiss(world, roster, peer, Why::Replacing, reason))
    });
    Some(decisions.min_by_key(Result::is_err)?.unwrap_or_else(Decision::Background))
}

/// Returns whether a member stays quarantined for damage. A member whose data only differs may be the correct one.
fn is_beyond_repair(world: &World, member: &Member) -> bool {
    let health = world.state_of(member).and_then(|state| state.health());
    let is_damaged =
        health.is_some_and(|health| health.quarantine() == Quarantine::Damage && !health.is_repairing);
    is_damaged && !member.tries_settings() && member.absence >= Some(REPAIR_TIMEOUT)
}

/// Returns the maximum number of members: the desired size, plus one while a serving member is being replaced.
fn room(world: &World, roster: &Roster) -> usize {
    world.wanted.size + usize::from(roster.peers.iter().any(|peer| retires(world, peer)))
}

/// Returns whether a member is to be replaced.
fn retires(world: &World, peer: &Peer) -> bool {
    if peer.foreign { world.wanted.adopt } else { is_lost(world, peer) }
}

/// Promotes a learner that has caught up. No other member joins until then.
pub fn promote(world: &World) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let Some(learner) = roster.peers.iter().find(|peer| peer.learner) else {
        return mark_voters(world);
    };
    // While all voters are on terminating PVCs, the learner has the only lasting volume, whatever the size.
    let is_needed = roster.voters().all(|peer| is_lost(world, peer));
    let is_surplus = !is_needed && roster.peers.len() > room(world, roster).max(1) && !world.wanted.adopt;
    if !learner.foreign && (is_surplus || is_lost(world, learner)) {
        return Some(
            dismiss(world, roster, learner, Why::Shrinking, "is no longer needed")
                .unwrap_or_else(Decision::Hold),
        );
    }
    if let Some(say) = replace_first_pod(world, learner).or_else(|| free_a_node(world, roster, learner)) {
        return Some(say);
    }
    if let Some(reason) = safety::promotion_obstacle(world, roster, learner) {
        let health = world.state.member(learner.id).and_then(|state| state.health());
        let decision = match health.is_some_and(|health| health.quarantine() == Quarantine::Damage) {
            true => dismiss(world, roster, learner, Why::Replacing, "has a damaged database"),
            false => Err(doing(Why::Growing, format!("{} is not promoted yet: {reason}", learner.name))),
        };
        return Some(decision.unwrap_or_else(Decision::Hold));
    }
    if learner.serves && roster.can_promote(learner.id) {
        let step = Step::Promote { name: learner.name.clone(), id: learner.id };
        return Some(Decision::Do(
            step,
            doing(Why::Growing, format!("promoting {} to voter once it has caught up", learner.name)),
        ));
    }
    Some(Decision::Hold(doing(Why::Growing, format!("{} is catching up", learner.name))))
}

/// Removes a member before its replacement has joined, if that is the only way to give the replacement a node.
fn free_a_node(world: &World, roster: &Roster, learner: &Peer) -> Option<Decision> {
    let failure = world.member_of(learner).filter(|member| member.created_pod().is_some())?.pod_failure()?;
    if !CROWDED.iter().any(|words| failure.text.contains(words)) {
        return None;
    }
    if let Some(scale_down) = leave_behind(world, roster) {
        return Some(scale_down);
    }
    if roster.voters().count() < world.wanted.size.max(3)
        || world.current().any(|member| is_going(world, member))
    {
        return None;
    }

    let old = roster.voters().filter(|peer| retires(world, peer)).max_by_key(|peer| peer.place)?;
    let reason = format!("is removed first, because {} needs its node", learner.name);
    Some(dismiss(world, roster, old, Why::Replacing, &reason).unwrap_or_else(Decision::Hold))
}

/// Replaces the pod of a learner's first start, which the kubelet never restarts, with a pod that the kubelet restarts
/// after a crash. This is done before the learner is promoted, while the quorum does not depend on it yet.
fn replace_first_pod(world: &World, learner: &Peer) -> Option<Decision> {
    let member = world.member_of(learner)?;
    let pod = member.pod.as_ref().filter(|pod| pod.run == Run::First)?;
    let name = member.name.clone();
    let has_data = member.answer.as_ref().is_some_and(|answer| answer.raft_index > 0);
    let step = match member.run() {
        Run::First if !learner.serves || !has_data => return None,
        Run::First => Step::ChangeMember { name, change: Change::Joined },
        _ if member.is_stopping() => return None,
        _ => pods::delete(member, pod),
    };
    Some(Decision::Do(step, doing(Why::Growing, format!("{} has joined", member.name))))
}

/// Labels the pods of voters. The client Service and the PodDisruptionBudget select that label.
fn mark_voters(world: &World) -> Option<Decision> {
    let is_unmarked = |member: &&Member| {
        world.peer(member).is_some_and(|peer| !peer.learner)
            && member.created_pod().is_some_and(|pod| !pod.voter)
    };
    let member = world.current().find(is_unmarked)?;
    let step = Step::MarkVoter { name: member.name.clone() };
    Some(Decision::Do(step, doing(Why::Growing, format!("{} is now a voter", member.name))))
}

/// Scales the cluster to the desired size. It also replaces two kinds of members: those of an adopted StatefulSet, and
/// those that still serve although their PVC was deleted. Such a member is removed only after its replacement has
/// joined.
pub fn resize(world: &World) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let size = world.wanted.size;
    // Members that the operator did not create are replaced only during the adoption of a StatefulSet. At other times
    // they were added by hand, and are ignored.
    let is_foreign = |peer: &&Peer| peer.foreign && world.wanted.adopt;
    let is_leaving =
        |peer: &Peer| world.current().any(|member| member.leaving && world.peer(member) == Some(peer));
    let staying: Vec<_> = roster.peers.iter().filter(|peer| !peer.foreign && !is_leaving(peer)).collect();
    let good = staying.iter().filter(|peer| !is_lost(world, peer)).count();
    if let Some(say) = leave_behind(world, roster) {
        return Some(say);
    }
    let last_foreign = roster.peers.iter().filter(is_foreign).max_by_key(|peer| (!peer.serves, peer.place));
    if good < size && (roster.peers.len() < room(world, roster) || good == 0) {
        // Finish adding or removing one member before adding the next.
        let next = || doing(Why::Growing, "waiting for the previous membership change");
        if world.current().any(|member| is_going(world, member)) {
            return Some(Decision::Hold(next()));
        }
        if world.current().any(|member| !member.begun && !member.leaving) {
            return Some(Decision::Background(next()));
        }
        let name = world.free_name();
        let why = if last_foreign.is_some() { Why::Adopting } else { Why::Growing };
        let doing = doing(why, format!("adding {name} as member {} of {size}", good + 1));
        let step = Step::CreateMember { name, epoch: world.epoch(), start: Start::Join, restore: None };
        return Some(Decision::Do(step, doing));
    }
    if let Some(last) = last_foreign {
        return Some(
            remove(world, roster, last, Why::Adopting, "was replaced by a new member")
                .unwrap_or_else(Decision::Hold),
        );
    }
    if staying.len() > size {
        // Prefer removing a member that has lost its volume, then one that is not serving, and then one on the fullest
        // node. The order matters: a replacement is not ready until the first probe after its promotion.
        let node = |peer: &Peer| world.member_of(peer).and_then(Member::node);
        let on_same_node = |peer: &Peer| staying.iter().filter(|other| node(other) == node(peer)).count();
        let loss =
            |peer: &&&Peer| (is_lost(world, peer), !peer.serves, on_same_node(peer), ordinal(&peer.name));
        let last = staying.iter().max_by_key(loss)?;
        let dismiss = |peer: &Peer| dismiss(world, roster, peer, Why::Shrinking, "is removed to scale down");

        // The quorum may need that member until a voter that stays down is gone. One that is only unready still votes.
        let is_down = |member: &Member| member.is_overdue() && !member.knows_leader();
        let stays_down = |peer: &&&Peer| !peer.serves && world.member_of(peer).is_some_and(is_down);
        let instead = || staying.iter().filter(stays_down).find_map(|peer| dismiss(peer).ok());
        return Some(dismiss(last).unwrap_or_else(|wait| instead().unwrap_or(Decision::Hold(wait))));
    }
    None
}

/// Returns whether the operator should still wait for a member's removal to finish. It does not wait for a pod that is
/// stuck terminating or for a terminating PVC, because their deletion may never finish.
fn is_going(world: &World, member: &Member) -> bool {
    let stops = |pod: &Pod| pod.state != PodState::Leaving { stuck: true };
    member.leaving && (world.peer(member).is_some() || member.pod.as_ref().is_some_and(stops))
}

/// Scales the adopted StatefulSet down to the pods that are still members. If a member cannot be matched to a pod, all
/// pods are kept.
fn leave_behind(world: &World, roster: &Roster) -> Option<Decision> {
    let pods = world.adopted_pods.filter(|_| world.wanted.adopt)?;
    let mut needed = 0;
    for peer in roster.peers.iter().filter(|peer| peer.foreign) {
        needed = needed.max(peer.place? + 1);
    }
    let needed = i32::try_from(needed).unwrap_or(i32::MAX);
    let step = Step::ScaleAdopted { replicas: needed };
    (pods > needed).then(|| {
        Decision::Do(
            step,
            doing(Why::Adopting, format!("scaling the adopted StatefulSet down to {needed} pods")),
        )
    })
}

/// Returns the number at the end of a name.
fn ordinal(name: &str) -> Option<u32> {
    name.rsplit('-').next()?.parse().ok()
}
