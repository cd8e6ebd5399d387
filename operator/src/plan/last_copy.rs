//! Protects the data on terminating PVCs. Kubernetes deletes such a volume as soon as its pod is gone, so stopping the
//! pod is a deletion.
//!
//! While the cluster has a quorum, such members are replaced one at a time. A restore or a promotion is refused
//! while the data depends on them.

use super::safety;
use super::world::{Member, Volume, World};
use crate::api::{Start, names};

/// Checks that a member's pod can be stopped, and says how to proceed if not.
pub(super) fn stop_obstacle(world: &World, member: &Member) -> Option<String> {
    Some(format!("{}. Next: {}", obstacle(world, member)?, release_advice(member)))
}

/// Checks that every member's pod can be stopped.
pub(crate) fn any_obstacle(world: &World) -> Option<String> {
    world.members.iter().find_map(|member| obstacle(world, member))
}

/// Checks that the current data would outlast a restore or a promotion, so that the user can undo it.
pub(super) fn restore_obstacle(world: &World) -> Option<String> {
    let mut running = world.current().filter(|member| member.may_vote());
    let (member, reason) = running.find_map(|member| Some((member, obstacle(world, member)?)))?;

    let has_quorum = world.roster.is_some();
    let is_copied =
        if has_quorum { safety::has_lasting_copies(world) } else { has_lasting_newest_data(world) };
    if is_copied {
        return None;
    }

    // Only a quorum can copy the data to new members.
    let next =
        if has_quorum { "wait until the data is on new volumes".to_owned() } else { release_advice(member) };
    Some(format!("{} is unchanged, because {reason}. Next: {next}. Then repeat the request", world.cluster))
}

/// Returns whether a member with a lasting volume answers, and has the newest data of the voters that do. The PVC of
/// any other member may be outdated, or on a node that never returns.
fn has_lasting_newest_data(world: &World) -> bool {
    let position = |member: &Member| member.answer.as_ref().map(|answer| answer.raft_index);
    let newest = world.current().filter(|member| member.voted).filter_map(position).max();

    newest.is_some() && world.current().any(|member| member.has_data() && position(member) == newest)
}

/// Checks that stopping a member's pod deletes no data that is still needed.
fn obstacle(world: &World, member: &Member) -> Option<String> {
    let pod = member.pod.as_ref()?;
    let pod_keeps_volume = matches!(member.volume, Volume::Leaving { .. }) && !member.is_stopping();
    if !pod_keeps_volume {
        return None;
    }

    // A restored member serves before it is recorded as a voter.
    let has_served = member.voted || (member.start == Start::Restore && !pod.run.is_job());
    if !has_served || is_superseded(world, member) || safety::is_allowed(world, &member.name) {
        return None;
    }

    Some(format!("the PVC {} is terminating, and its data lasts only as long as its pod", member.name))
}

/// Returns whether the cluster continues on other data than the member's.
fn is_superseded(world: &World, member: &Member) -> bool {
    if world.is_left(member) {
        // An epoch begins only when its data is complete, so any of its members that has not lost it will do.
        return world.current().any(|successor| successor.begun && !successor.is_lost());
    }

    world.was_removed(member) && safety::has_serving_voter(world)
}

fn release_advice(member: &Member) -> String {
    format!(
        "set the reclaim policy of its PersistentVolume to Retain, and then run `kubectl annotate pod {} {}=true`",
        member.name,
        names::ALLOW_STOP
    )
}
