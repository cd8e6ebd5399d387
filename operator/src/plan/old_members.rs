//! Handles members of earlier epochs, which are the members from before the last restore or promotion, and retired
//! members. They must not run alongside the current cluster, but they keep their data until the user deletes their PVCs.

use super::step::{Change, Doing, Step, Why, doing};
use super::world::{Epoch, Member, PodState, Run, Volume, World};
use super::{Decision, pods, problems};
use crate::api::Start;

/// Records the leader before the epoch ends, because members of earlier epochs are not queried.
pub(super) fn record_leader(world: &World) -> Option<Step> {
    let leader = world.roster.as_ref()?.leader;
    let leads = |member: &Member| world.peer(member).is_some_and(|peer| peer.id == leader);
    let member = world.current().find(|member| member.is_last_leader != leads(member))?;

    Some(Step::ChangeMember { name: member.name.clone(), change: Change::LastLeader(leads(member)) })
}

/// Returns a sentence to append to a message, which names the member with the last writes before the restore.
pub(super) fn undo_hint(world: &World) -> String {
    let mut previous = world.left().filter(|member| member.epoch + 1 == world.epoch());
    let Some(leader) = previous.find(|member| member.is_last_leader && member.has_data()) else {
        return String::new();
    };

    format!(
        ". To undo the restore and discard all writes since, promote {}, which was stopped last",
        leader.name
    )
}

/// Stops the members from before the last restore or promotion (members of earlier epochs), and delays the start of the
/// new cluster until their pods are gone. A pod on an unreachable node may keep running. Such pods do not delay the
/// start if they are too few to form a quorum.
///
/// The leader runs until the others are too few to commit a write without it. Its volume then has every acknowledged
/// write. See [`replace_leader`] for a leader that fails first.
pub fn stop(world: &World) -> Option<Decision> {
    if let Some(step) = replace_leader(world) {
        return Some(Decision::Do(step, why(world, "choosing the old member that stops last".to_owned())));
    }

    let (leaders, followers): (Vec<_>, Vec<_>) = world.left().partition(|member| member.is_last_leader);

    let mut stopping = Vec::new();
    for member in followers.into_iter().chain(leaders) {
        let Some(pod) = member.created_pod() else { continue };

        if let PodState::Leaving { stuck } = pod.state {
            let is_harmless = stuck && !could_form_quorum(world, member.epoch, None);
            if !is_harmless {
                stopping.push(member);
            }
            continue;
        }

        let must_outlast_followers = member.is_last_leader
            && !stopping.is_empty()
            && could_form_quorum(world, member.epoch, Some(&member.name));
        if !must_outlast_followers {
            let text = format!("stopping {}", member.name);
            return Some(Decision::Do(pods::delete(member, pod), why(world, text)));
        }
    }

    if stopping.is_empty() {
        return None;
    }
    problems::awaited_stops(&stopping).map(|text| Decision::Hold(why(world, text)))
}

/// Corrects the result of [`record_leader`] if the old members can commit writes without that leader. A ready member takes
/// its place. If there is none, no member is named as having the last writes.
fn replace_leader(world: &World) -> Option<Step> {
    let epoch = world.epoch() - 1;
    let voters = || world.left().filter(|member| member.epoch == epoch && is_voter_of_its_epoch(member));
    let ready = voters().find(|member| member.is_ready() && !member.is_on_lost_node() && !member.leaving);
    let mark = |member: &Member, is_last| {
        Some(Step::ChangeMember { name: member.name.clone(), change: Change::LastLeader(is_last) })
    };

    let Some(leader) = voters().find(|member| member.is_last_leader) else { return mark(ready?, true) };
    let is_down = !leader.runs() || leader.is_on_lost_node();
    let is_passed_over = (is_down && could_form_quorum(world, epoch, Some(&leader.name)))
        || ((is_down || !leader.is_ready()) && ready.is_some());

    if is_passed_over { mark(leader, false) } else { None }
}

/// Returns whether the members of `epoch` that still have a pod could form a quorum, apart from the member `without`.
fn could_form_quorum(world: &World, epoch: Epoch, without: Option<&String>) -> bool {
    let voters = world.left().filter(|member| member.epoch == epoch && is_voter_of_its_epoch(member));
    let (running, absent): (Vec<_>, Vec<_>) =
        voters.partition(|member| member.pod.is_some() && Some(&member.name) != without);

    // A leaving member may be out of the member list already, which makes the quorum smaller.
    let absent_but_listed = absent.iter().filter(|member| !member.leaving).count();
    types::quorum::is_reached(running.len(), running.len() + absent_but_listed)
}

fn is_voter_of_its_epoch(member: &Member) -> bool {
    let run = member.pod.as_ref().map(|pod| pod.run);

    // Its pod was never restarted for the promotion, and still runs as a member of the epoch before.
    if member.alone && run.is_some_and(|run| run != Run::Alone) {
        return false;
    }

    // A restored member starts as a single-member cluster, so it is a voter even if the operator never saw it as one.
    let is_restored = member.start == Start::Restore && !run.is_some_and(Run::is_job);
    (member.voted || is_restored) && !member.is_retired
}

fn why(world: &World, text: String) -> Doing {
    doing(if was_restored(world) { Why::Restoring } else { Why::Recovering }, text)
}

/// Returns whether the current epoch began with a restore from an archive.
fn was_restored(world: &World) -> bool {
    world.current().any(|member| member.start == Start::Restore)
}

/// Deletes the EtcdMembers that were left behind, and whose PVCs are gone.
pub fn delete_records(world: &World) -> Option<Decision> {
    // `could_form_quorum` needs the number of voters for as long as any of them has a pod.
    let has_stopped = |epoch| world.left().all(|member| member.epoch != epoch || member.pod.is_none());
    let member = world.left().find(|member| has_stopped(member.epoch) && member.volume == Volume::None)?;
    let name = member.name.clone();
    let text = format!("deleting the EtcdMember {name}, whose PVC is gone");
    Some(Decision::Do(Step::DeleteMember { name }, doing(Why::Shrinking, text)))
}
