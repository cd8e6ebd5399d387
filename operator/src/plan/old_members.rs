//! Handles members of earlier epochs, which are the members from before the last restore or promotion. They must not
//! run alongside the current cluster, but they keep their data until the user deletes their PVCs.

use super::Decision;
use super::step::{Doing, Step, Why, doing};
use super::world::{Epoch, Member, PodState, Run, Volume, World};
use crate::api::Start;

/// Stops the members from before the last restore or promotion (members of earlier epochs), and delays the start of the
/// new cluster until their pods are gone. A pod on an unreachable node may keep running. Such pods do not delay the
/// start if they are too few to form a quorum.
pub fn stop(world: &World) -> Option<Decision> {
    let mut waits = None;
    for member in world.left() {
        let Some(pod) = &member.pod else { continue };
        match pod.state {
            PodState::Leaving { stuck: true } if !may_serve(world, member.epoch) => {}
            PodState::Leaving { .. } => {
                waits = Some(Decision::Hold(why(world, format!("{} is stopping", member.name))));
            }
            _ => {
                let step = Step::DeletePod { name: member.name.clone(), uid: pod.uid.clone() };
                return Some(Decision::Do(step, why(world, format!("stopping {}", member.name))));
            }
        }
    }
    waits
}

/// Returns whether the members of `epoch` that still have a pod could form a quorum.
fn may_serve(world: &World, epoch: Epoch) -> bool {
    // Do not count a member that was promoted into `epoch` but whose pod was never restarted for the promotion. That
    // pod still runs as a member of the epoch before.
    let ran = |member: &&Member| !member.alone || member.pod.as_ref().is_none_or(|pod| pod.run == Run::Alone);
    // Count a member that was restored from an archive as a voter, even if the operator never saw it as one. It starts
    // as a single-member cluster, so it forms a quorum by itself.
    let votes = |member: &&Member| {
        member.voted
            || (member.start == Start::Restore && member.pod.as_ref().is_none_or(|pod| !pod.run.is_job()))
    };
    let members = world.left().filter(|member| member.epoch == epoch).filter(votes).filter(ran);
    let (there, gone): (Vec<_>, Vec<_>) = members.partition(|member| member.pod.is_some());
    types::quorum::is_reached(there.len(), there.len() + gone.len())
}

fn why(world: &World, text: String) -> Doing {
    doing(if was_restored(world) { Why::Restoring } else { Why::Recovering }, text)
}

/// Returns whether the current epoch began with a restore from an archive.
fn was_restored(world: &World) -> bool {
    world.current().any(|member| member.start == Start::Restore)
}

/// Deletes the EtcdMembers of earlier epochs whose PVCs are gone.
pub fn delete_records(world: &World) -> Option<Decision> {
    let member = world.left().find(|member| member.pod.is_none() && member.volume == Volume::None)?;
    let name = member.name.clone();
    let text = format!("deleting the EtcdMember {name}, whose PVC is gone");
    Some(Decision::Do(Step::DeleteMember { name }, doing(Why::Shrinking, text)))
}
