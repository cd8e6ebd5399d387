//! Membership changes. They are made one at a time, and never at the cost of the quorum.
//!
//! A member is added in these stages:
//!
//! 1. [`resize`] creates its EtcdMember.
//! 2. [`enter`] creates its PVC, adds it to the member list as a learner, and allows it to start.
//! 3. [`promote`] makes it a voter.
//!
//! It is removed in these:
//!
//! 1. [`mark_leaving`] records the decision in its EtcdMember.
//! 2. [`remove_from_list`] removes it from the member list.
//! 3. [`delete_objects`] deletes its pod, its PVC and its EtcdMember. In a small cluster, a former voter is *retired*
//!    instead: it loses only its pod.
//!
//! If anti-affinity leaves no node for a replacement, a cluster of three or more removes the old member first. A
//! member that reports damage with new settings is not replaced until those are reverted.

use std::time::Duration;

use doctor::state::Quarantine;

use super::settings::is_move_pending;
use super::step::{Change, Doing, Step, Why, doing};
use super::world::{Member, Peer, Pod, PodState, Roster, Run, Volume, World};
use super::{Decision, adoption, pods, safety};
use crate::api::{Start, names};

/// How long a quarantined member has to begin a repair that succeeds.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);
/// A voter is removed before its replacement runs only if the cluster has this many, so that at least two copies remain.
const MIN_VOTERS_FOR_EARLY_REMOVAL: usize = 3;
/// Substrings of the scheduler's message which mean that other pods keep a pod off the nodes.
const CROWDED: [&str; 2] = ["anti-affinity", "topology spread"];

/// Continues the removal of the members that are marked as leaving. One that must wait does not delay the others.
pub fn finish_removals(world: &World) -> Option<Decision> {
    let leaving = world.members.iter().filter(|member| member.leaving && !member.is_retired);

    let mut first_wait = None;
    for decision in leaving.filter_map(|member| continue_removal(world, member)) {
        match decision {
            Decision::Background(_) => first_wait = first_wait.or(Some(decision)),
            Decision::Do(..) | Decision::Hold(_) => return Some(decision),
        }
    }
    first_wait
}

fn continue_removal(world: &World, member: &Member) -> Option<Decision> {
    // The cluster never switched to this member's epoch, so it holds no write.
    let is_abandoned_restore = member.epoch > world.epoch();
    let why = if is_abandoned_restore { Why::Restoring } else { Why::Shrinking };

    if let (Some(roster), Some(peer)) = (&world.roster, world.peer(member)) {
        let removal = remove_from_list(world, roster, peer, why, "is being removed");
        return Some(removal.unwrap_or_else(Decision::Background));
    }

    // Any other member may still be part of the cluster, and keeps its PVC until a quorum confirms its removal.
    let may_delete_data = !member.begun || is_abandoned_restore || world.was_removed(member);
    if !may_delete_data {
        return None;
    }
    Some(delete_objects(world, member, why))
}

/// Returns the next step in deleting the pod, the PVC and the EtcdMember of a member that is not part of the cluster.
fn delete_objects(world: &World, member: &Member, why: Why) -> Decision {
    let name = &member.name;
    let perform = |step| Decision::Do(step, doing(why, format!("{name} is being removed")));
    let wait = |text: &str| Decision::Background(doing(why, format!("{name} {text}")));

    match (member.created_pod(), &member.volume) {
        (Some(_), _) if member.is_stopping() => wait("is stopping"),
        (Some(_), Volume::Leaving { .. }) if member.voted && !safety::has_serving_voter(world) => {
            wait("keeps its pod until another voter serves")
        }
        (Some(pod), _) => perform(pods::delete(member, pod)),
        (None, Volume::Leaving { .. }) => wait("is waiting for its PVC to be deleted"),
        (None, Volume::Here { .. }) if member.voted && has_few_copies(world) => Decision::Do(
            Step::ChangeMember { name: name.clone(), change: Change::Retire },
            doing(why, format!("{name} keeps its PVC, because fewer than three voters remain")),
        ),
        (None, Volume::Here { .. } | Volume::Other { .. }) if world.is_fenced(member) => wait("is fenced"),
        (None, Volume::Here { .. } | Volume::Other { .. })
            if member.voted && !safety::has_lasting_copies(world) =>
        {
            wait("keeps its PVC until the voters serve from lasting volumes")
        }
        (None, Volume::Here { uid, .. } | Volume::Other { uid }) => {
            perform(Step::DeleteVolume { name: name.clone(), uid: uid.clone() })
        }
        (None, Volume::None) => perform(Step::DeleteMember { name: name.clone() }),
    }
}

/// Returns whether the remaining voters cannot outvote damage that one of them has not found yet. Two voters are enough
/// while a third is being replaced.
fn has_few_copies(world: &World) -> bool {
    let voters = world.roster.as_ref().map_or(0, |roster| roster.voters().count());

    match world.wanted.size {
        // This size only stops the members, and says nothing about their number.
        0 => voters < 3,
        1 | 2 => true,
        _ => voters < 2,
    }
}

/// Marks a member as leaving in its EtcdMember, provided that the other members keep a quorum without it. The mark is
/// written before the member is removed from the member list. It later proves that the operator made the removal, and
/// only then does the operator delete the member's PVC.
fn mark_leaving(
    world: &World,
    roster: &Roster,
    peer: &Peer,
    why: Why,
    reason: &str,
) -> Result<Decision, Doing> {
    let removal = remove_from_list(world, roster, peer, why, reason)?;
    let Some(member) = world.member_of(peer).filter(|member| !member.leaving) else { return Ok(removal) };

    let step = Step::ChangeMember { name: member.name.clone(), change: Change::Leave };
    Ok(Decision::Do(step, doing(why, format!("{} {reason}", peer.name))))
}

/// Removes a member, transferring leadership first if needed. The error says what the removal waits for.
fn remove_from_list(
    world: &World,
    roster: &Roster,
    peer: &Peer,
    why: Why,
    reason: &str,
) -> Result<Decision, Doing> {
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
    let perform = |step, text: &str| Some(Decision::Do(step, doing(why, format!("{name} {text}"))));
    let change = |change| Step::ChangeMember { name: name.clone(), change };
    let peer = world.peer(member);
    // According to its EtcdMember this member has no data yet, but the member list has it as a voter. Remove it,
    // because a voter that starts without its data could undo acknowledged writes.
    if peer.is_some_and(|peer| !peer.learner) {
        return perform(change(Change::Leave), "has lost its data");
    }
    if peer.is_none() && member.start == Start::Join && is_surplus(world, member) {
        return perform(change(Change::Leave), "is no longer needed");
    }
    match member.volume {
        Volume::None => return perform(Step::CreateVolume { name: name.clone() }, "gets a volume"),
        Volume::Leaving { .. } => {
            return Some(Decision::Background(doing(why, format!("{name} is waiting for its volume"))));
        }
        Volume::Here { .. } | Volume::Other { .. } => {}
    }
    if member.start != Start::Join {
        return perform(change(Change::Begin(None)), "bootstraps the cluster");
    }
    let roster = world.roster.as_ref()?;
    if let Some(peer) = peer {
        return perform(change(Change::Begin(Some(peer.id))), "is in the member list and can start");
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
    perform(Step::AddLearner { name: name.clone() }, "joins as a learner")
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

/// Returns whether a member that the operator manages has lost its data, or will lose it with its pod. That includes one
/// without an EtcdMember: if its PVC still existed, the EtcdMember would have been re-created from it.
fn lacks_lasting_data(world: &World, peer: &Peer) -> bool {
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

    let mut first_obstacle = None;
    for peer in roster.peers.iter().filter(|peer| !peer.serves) {
        let reason = if lacks_lasting_data(world, peer) {
            "has lost its data"
        } else if world.member_of(peer).is_some_and(|member| is_beyond_repair(world, member)) {
            "could not repair its damaged database"
        } else {
            continue;
        };

        match mark_leaving(world, roster, peer, Why::Replacing, reason) {
            Ok(decision) => return Some(decision),
            Err(obstacle) => first_obstacle = first_obstacle.or(Some(obstacle)),
        }
    }
    first_obstacle.map(Decision::Background)
}

/// Returns whether a member stays quarantined for damage. A member whose data only differs may be the correct one.
fn is_beyond_repair(world: &World, member: &Member) -> bool {
    let health = world.state_of(member).and_then(|state| state.health());
    let is_damaged =
        health.is_some_and(|health| health.quarantine() == Quarantine::Damage && !health.is_repairing);
    is_damaged && !member.has_served_with_other_settings() && member.absence >= Some(REPAIR_TIMEOUT)
}

/// Returns the maximum number of members: the desired size, plus one while a serving member is being replaced.
fn max_members(world: &World, roster: &Roster) -> usize {
    world.wanted.size + usize::from(roster.peers.iter().any(|peer| needs_replacement(world, peer)))
}

/// Returns whether a member is to be replaced.
fn needs_replacement(world: &World, peer: &Peer) -> bool {
    if peer.foreign { world.wanted.adopt } else { lacks_lasting_data(world, peer) }
}

/// Promotes a learner that has caught up. No other member joins until then.
pub fn promote(world: &World) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let Some(learner) = roster.peers.iter().find(|peer| peer.learner) else {
        return mark_voters(world);
    };

    if !learner.foreign && (is_learner_surplus(world, roster) || lacks_lasting_data(world, learner)) {
        let removal = mark_leaving(world, roster, learner, Why::Shrinking, "is no longer needed");
        return Some(removal.unwrap_or_else(Decision::Hold));
    }
    if let Some(decision) = replace_first_pod(world, learner).or_else(|| free_a_node(world, roster, learner))
    {
        return Some(decision);
    }

    if let Some(reason) = safety::promotion_obstacle(world, roster, learner) {
        let health = world.state.member(learner.id).and_then(|state| state.health());
        if health.is_some_and(|health| health.quarantine() == Quarantine::Damage) {
            let removal = mark_leaving(world, roster, learner, Why::Replacing, "has a damaged database");
            return Some(removal.unwrap_or_else(Decision::Hold));
        }
        return Some(Decision::Hold(doing(
            Why::Growing,
            format!("{} is not promoted yet: {reason}", learner.name),
        )));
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

/// Returns whether the member list is too long with the learner, because the size was lowered after it was added.
fn is_learner_surplus(world: &World, roster: &Roster) -> bool {
    // While all voters are leaving or on terminating PVCs, the learner has the only lasting volume, whatever the size.
    let is_leaving = |peer| world.member_of(peer).is_some_and(|member| member.leaving);
    let has_only_lasting_volume =
        roster.voters().all(|peer| lacks_lasting_data(world, peer) || is_leaving(peer));
    // An adopted StatefulSet may be larger than the size, and is replaced all the same.
    if has_only_lasting_volume || world.wanted.adopt {
        return false;
    }

    // A size of 0 only stops the members, and never empties the list.
    roster.peers.len() > max_members(world, roster).max(1)
}

/// Removes a member before its replacement has joined, if that is the only way to give the replacement a node.
fn free_a_node(world: &World, roster: &Roster, learner: &Peer) -> Option<Decision> {
    let failure = world.member_of(learner).filter(|member| member.created_pod().is_some())?.pod_failure()?;
    if !CROWDED.iter().any(|words| failure.text.contains(words)) {
        return None;
    }
    if let Some(scale_down) = scale_down_adopted(world, roster) {
        return Some(scale_down);
    }

    let has_enough_voters = roster.voters().count() >= world.wanted.size.max(MIN_VOTERS_FOR_EARLY_REMOVAL);
    if !has_enough_voters || world.current().any(|member| is_removal_pending(world, member)) {
        return None;
    }

    let old = roster.voters().filter(|peer| needs_replacement(world, peer)).max_by_key(|peer| peer.place)?;
    let reason = format!("is removed first, because {} needs its node", learner.name);
    Some(mark_leaving(world, roster, old, Why::Replacing, &reason).unwrap_or_else(Decision::Hold))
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
    if world.holds_clients() {
        return Some(Decision::Hold(doing(Why::Restoring, awaited_accounts(world))));
    }

    let step = Step::MarkVoter { name: member.name.clone() };
    Some(Decision::Do(step, doing(Why::Growing, format!("{} is now a voter", member.name))))
}

/// Describes the wait of [`World::holds_clients`], and how to end it.
pub(super) fn awaited_accounts(world: &World) -> String {
    let name = world.current().find(|member| member.runs()).map_or("POD", |member| &member.name);

    format!(
        "the Service selects no member until spec.auth is applied to the data. Next: wait, and fix what the Degraded \
         condition reports. Only if clients may have the users, passwords and permissions that the data had, run `kubectl \
         label pod {name} {}=voter --overwrite`",
        names::ROLE
    )
}

/// Scales the cluster to the desired size. It also replaces two kinds of members: those of an adopted StatefulSet, and
/// those that still serve although their PVC was deleted. Such a member is removed only after its replacement has
/// joined.
pub fn resize(world: &World) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    if let Some(decision) = scale_down_adopted(world, roster) {
        return Some(decision);
    }

    let is_leaving =
        |peer: &Peer| world.current().any(|member| member.leaving && world.peer(member) == Some(peer));
    let staying = Vec::from_iter(roster.peers.iter().filter(|peer| !peer.foreign && !is_leaving(peer)));
    let lasting = staying.iter().filter(|peer| !lacks_lasting_data(world, peer)).count();

    // While no member has a lasting volume, none can be removed to make room, so one is added in any case.
    let has_room = roster.peers.len() < max_members(world, roster) || lasting == 0;
    if lasting < world.wanted.size && has_room {
        return Some(add_member(world, roster, lasting + 1));
    }

    if let Some(adopted) = next_adopted(world, roster) {
        let removal = remove_from_list(world, roster, adopted, Why::Adopting, "was replaced by a new member");
        return Some(removal.unwrap_or_else(Decision::Hold));
    }

    if staying.len() > world.wanted.size {
        return scale_down(world, roster, &staying);
    }
    None
}

/// Creates the EtcdMember of the `number`th member, once the previous membership change is complete.
fn add_member(world: &World, roster: &Roster, number: usize) -> Decision {
    let waiting = doing(Why::Growing, "waiting for the previous membership change");
    // The removal of the last voter needs the new member.
    let is_last_voter = |member: &Member| roster.voters().all(|voter| world.peer(member) == Some(voter));
    if world.current().any(|member| is_removal_pending(world, member) && !is_last_voter(member)) {
        return Decision::Hold(waiting);
    }
    if world.current().any(|member| !member.begun && !member.leaving) {
        return Decision::Background(waiting);
    }

    let name = world.free_name();
    let why = if next_adopted(world, roster).is_some() { Why::Adopting } else { Why::Growing };
    let doing = doing(why, format!("adding {name} as member {number} of {}", world.wanted.size));
    Decision::Do(Step::CreateMember { name, epoch: world.epoch(), start: Start::Join, restore: None }, doing)
}

/// Returns the member of the adopted StatefulSet to replace next: one that is down, or else that of its last pod.
fn next_adopted<'a>(world: &World, roster: &'a Roster) -> Option<&'a Peer> {
    // At other times, members that the operator did not create were added by hand, and are left alone.
    if !world.wanted.adopt {
        return None;
    }

    roster.peers.iter().filter(|peer| peer.foreign).max_by_key(|peer| (!peer.serves, peer.place))
}

/// Marks one of the `staying` members as leaving.
fn scale_down(world: &World, roster: &Roster, staying: &[&Peer]) -> Option<Decision> {
    let mark = |peer: &Peer| mark_leaving(world, roster, peer, Why::Shrinking, "is removed to scale down");
    let node = |peer: &Peer| world.member_of(peer).and_then(Member::node);
    let on_same_node = |peer: &Peer| staying.iter().filter(|other| node(other) == node(peer)).count();

    // Prefer removing a member that has lost its volume, then one that is not serving, and then one on the fullest
    // node. The order matters: a replacement is not ready until the first probe after its promotion.
    let preferred = staying.iter().max_by_key(|peer| {
        (lacks_lasting_data(world, peer), !peer.serves, on_same_node(peer), ordinal(&peer.name))
    })?;
    let obstacle = match mark(preferred) {
        Ok(decision) => return Some(decision),
        Err(obstacle) => obstacle,
    };

    // The quorum may need that member until a voter that stays down is gone. One that is only unready still votes.
    // One that new settings keep down returns when they are corrected.
    let is_moving =
        |member: &Member| is_move_pending(world, member) || member.has_served_with_other_settings();
    let stays_down = |member: &Member| {
        member.is_overdue() && !member.knows_leader() && (member.is_on_lost_node() || !is_moving(member))
    };
    for peer in staying.iter().filter(|peer| !peer.serves) {
        if world.member_of(peer).is_some_and(stays_down)
            && let Ok(decision) = mark(peer)
        {
            return Some(decision);
        }
    }
    Some(Decision::Hold(obstacle))
}

/// Returns whether the operator should still wait for a member's removal to finish. It does not wait for a pod that is
/// stuck terminating or for a terminating PVC, because their deletion may never finish.
fn is_removal_pending(world: &World, member: &Member) -> bool {
    let stops = |pod: &Pod| pod.state != PodState::Leaving { stuck: true };
    member.leaving && (world.peer(member).is_some() || member.pod.as_ref().is_some_and(stops))
}

/// Scales the adopted StatefulSet down to the pods that are still members. If a member cannot be matched to a pod, all
/// pods are kept.
fn scale_down_adopted(world: &World, roster: &Roster) -> Option<Decision> {
    if !world.wanted.adopt {
        return None;
    }

    let mut needed = 0;
    for peer in roster.peers.iter().filter(|peer| peer.foreign) {
        needed = needed.max(peer.place? + 1);
    }
    let needed = i32::try_from(needed).unwrap_or(i32::MAX);
    if world.adopted_pods? <= needed {
        return None;
    }

    let text = format!("scaling the adopted StatefulSet down to {needed} pods");
    Some(Decision::Do(Step::ScaleAdopted { replicas: needed }, doing(Why::Adopting, text)))
}

/// Returns the number at the end of a name.
fn ordinal(name: &str) -> Option<u32> {
    name.rsplit('-').next()?.parse().ok()
}
