//! Decides how a cluster gets its data: bootstrap, restore, recovery from one member or existing volumes, or adoption.

use super::step::{Change, Note, Step, Why, doing};
use super::world::{Member, Pod, PodFailureKind, PodState, RestoreRequest, Run, Source, Volume, World};
use super::{Decision, adoption, old_members, pods, restore_outcome, versions};
use crate::api::Start;

/// The placeholder restore ID of a member that bootstraps a cluster from `spec.restore`. Other restores are identified
/// by the UID of their EtcdRestore, but this kind has no such object.
pub(crate) const BIRTH: &str = "birth";

/// Keeps a new cluster from resuming from existing PVCs when its spec asks for other data.
pub fn refuse_other_data(world: &World) -> Option<Decision> {
    Some(Decision::Hold(doing(Why::Waiting, conflict(world)?)))
}

pub(super) fn conflict(world: &World) -> Option<String> {
    (!world.conflicting_volumes.is_empty()).then(|| {
        format!(
            "Nothing is restored, because existing PVCs were not restored to the target in spec.restore: {}. Next: to \
             resume from their data, remove spec.restore. To restore the target, use another cluster name",
            world.conflicting_volumes.join(", ")
        )
    })
}

/// Re-creates missing EtcdMembers from their PVCs, after a user deleted an EtcdMember or re-created the cluster. Also
/// deletes pods that have neither an EtcdMember nor a PVC.
pub fn find_records(world: &World) -> Option<Decision> {
    if let Some(name) = world.strays.first() {
        let text = match world.epoch() {
            0 => format!("the cluster resumes from the existing PVC {name}"),
            _ => format!("re-creating the EtcdMember {name} from its PVC"),
        };
        return Some(Decision::Do(Step::RecallMember { name: name.clone() }, doing(Why::Starting, text)));
    }
    let (name, uid) = world.stray_pods.first()?;
    let step = Step::DeletePod { name: name.clone(), uid: uid.clone() };
    Some(Decision::Do(
        step,
        doing(Why::Shrinking, format!("deleting the pod {name}, which belongs to no member")),
    ))
}

/// Records newly observed facts in the cluster's status or in an EtcdMember: a new epoch, a member that has become a
/// voter, settings with which a member has served, and the end of an adoption.
pub fn record_observations(world: &World) -> Option<Decision> {
    let record = |step| Some(Decision::Do(step, doing(Why::Waiting, "updating the status")));

    // The cluster has not switched to this restored member yet, so it keeps its old ones.
    let awaits_switch = |member: &&Member| {
        member.start == Start::Restore && !member.voted && !member.leaving && member.epoch > world.epoch()
    };
    for member in world.members.iter().filter(awaits_switch) {
        let reason = if member.is_lost() {
            "has lost its data"
        } else if !member.filling && restore_outcome::is_outdated(world, member) {
            "may lack the newest writes"
        } else {
            continue;
        };

        let step = Step::ChangeMember { name: member.name.clone(), change: Change::Leave };
        return Some(Decision::Do(step, doing(Why::Restoring, format!("{} {reason}", member.name))));
    }

    if world.newest_epoch() > world.epoch() {
        let switch = Step::Note(Note::Epoch(world.newest_epoch(), versions::for_restored(world)));
        return record(old_members::record_leader(world).unwrap_or(switch));
    }

    for member in world.current().filter(|member| member.begun) {
        let is_recorded = member.voted && member.id.is_some();
        if !is_recorded && let Some(peer) = world.peer(member).filter(|peer| !peer.learner) {
            return record(Step::ChangeMember { name: member.name.clone(), change: Change::Voted(peer.id) });
        }
    }

    let serves_with_spec = |member: &Member| {
        world.is_updated(member)
            && !member.has_served_with_other_settings()
            && world.peer(member).is_some_and(|peer| peer.serves)
    };
    let is_spec_new = world.noted.release.is_some() && world.noted.template != world.wanted.template;
    if is_spec_new && world.current().any(serves_with_spec) {
        return record(Step::Note(Note::Served));
    }

    let peers = &world.roster.as_ref()?.peers;
    let is_taken_over = peers.iter().all(|peer| !peer.foreign) && world.adopted_pods.unwrap_or(0) == 0;
    if world.wanted.adopt && is_taken_over {
        return record(Step::Note(Note::Adopted));
    }
    None
}

/// Returns the ID of the pending restore from an archive, if there is one.
fn open_restore(world: &World) -> Option<&str> {
    if world.epoch() == 0 {
        return world.wanted.restore.then_some(BIRTH);
    }

    match &world.order {
        Some(RestoreRequest { id, source: Source::Archive, .. }) => Some(id),
        _ => None,
    }
}

/// Restores an archive onto a new member's volume. The existing members keep serving until the new member replaces
/// them.
pub fn restore(world: &World) -> Option<Decision> {
    let requested = open_restore(world);
    let Some(member) = world.members.iter().find(|member| member.filling && !member.leaving) else {
        return create_restore_member(world, requested?);
    };

    let discard = Step::ChangeMember { name: member.name.clone(), change: Change::Leave };
    if member.restore.as_deref() != requested {
        let text = "discarding the partly restored member, because its restore is no longer requested";
        return Some(restore_step(member, discard, text));
    }
    // The restore pod found data from an earlier pod on the volume. That data may be incomplete or from another
    // recovery target, so start again with a new member and volume.
    if member.pod_failure().is_some_and(|failure| failure.kind == PodFailureKind::Data) {
        return Some(restore_step(member, discard, "restarting the restore on a new volume"));
    }

    if let Some(pod) = &member.pod
        && needs_new_pod(world, member, pod)
    {
        return Some(restore_step(
            member,
            pods::delete(member, pod),
            "re-creating the pod with new settings",
        ));
    }

    // Creating a member in epoch 1 also ends the restore.
    if requested == Some(BIRTH) && has_found_nothing(world, member) {
        let step = Step::CreateMember { name: world.free_name(), epoch: 1, start: Start::New, restore: None };
        let text = "the archive holds no data: starting an empty cluster";
        return Some(Decision::Do(step, doing(Why::Starting, text)));
    }

    Some(continue_download(world, member))
}

fn restore_step(member: &Member, step: Step, text: &str) -> Decision {
    Decision::Do(step, doing(Why::Restoring, format!("{}: {text}", member.name)))
}

/// Creates the member for the restore `id`, unless its download is complete.
fn create_restore_member(world: &World, id: &str) -> Option<Decision> {
    if world.members.iter().any(|member| member.restore.as_deref() == Some(id) && !member.leaving) {
        return None;
    }

    let step = Step::CreateMember {
        name: world.free_name(),
        epoch: world.epoch() + 1,
        start: Start::Restore,
        restore: Some(id.to_owned()),
    };
    Some(Decision::Do(step, doing(Why::Restoring, "creating a member for the restored data")))
}

/// Returns whether the pod of a member that is being restored must be deleted, and created again.
fn needs_new_pod(world: &World, member: &Member, pod: &Pod) -> bool {
    if member.is_stopping() {
        return false;
    }
    if pod.run != Run::Restore || !member.has_volume() {
        return true;
    }
    if pod.template == world.wanted.filler {
        return false;
    }

    // The pod's settings are outdated.
    match pod.state {
        // They may have been corrected.
        PodState::Down(_) => true,
        // `spec.restore` can be edited during the download, so the pod may have restored another target.
        PodState::Ended { trouble: None, .. } => member.restore.as_deref() == Some(BIRTH),
        _ => false,
    }
}

/// Creates the PVC and the restore pod, and then follows that pod.
fn continue_download(world: &World, member: &Member) -> Decision {
    let name = member.name.clone();
    let wait = |text: String| Decision::Background(doing(Why::Restoring, text));

    match (&member.volume, &member.pod) {
        (Volume::None, None) => {
            restore_step(member, Step::CreateVolume { name }, "creating the PVC for the restored data")
        }
        (Volume::Here { .. }, None) if world.wanted.template.is_some() => {
            let step = Step::CreatePod { name, run: Run::Restore, voter: false, as_before: false };
            restore_step(member, step, "starting the restore pod")
        }
        (Volume::Here { .. }, Some(pod)) => match pod.state {
            PodState::Ended { trouble: None, .. } => restore_step(
                member,
                Step::ChangeMember { name, change: Change::Filled },
                "the data is restored",
            ),
            PodState::Ended { rested: true, .. } => {
                restore_step(member, pods::delete(member, pod), "retrying the restore")
            }
            _ => {
                let text = member.pod_failure().map_or("downloading the data", |failure| &failure.text);
                wait(format!("{name}: {text}"))
            }
        },
        _ => wait(format!("{name} is waiting for its PVC or its certificates")),
    }
}

/// Returns whether the cluster may start empty because its archive is empty. That requires a restore pod with the
/// current settings that reported `ArchiveEmpty`, which happens only if `restore.ifArchiveHasData` is set.
fn has_found_nothing(world: &World, member: &Member) -> bool {
    member.pod_failure().is_some_and(|failure| failure.kind == PodFailureKind::ArchiveEmpty)
        && member.pod.as_ref().is_some_and(|pod| pod.template == world.wanted.filler)
}

/// Creates the first member. A cluster that has ever served is never bootstrapped again automatically.
pub fn create_first_member(world: &World) -> Option<Decision> {
    if world.current().next().is_some() {
        return None;
    }
    if open_restore(world).is_some() {
        return Some(Decision::Hold(doing(Why::Restoring, "waiting for the restored data")));
    }
    if let Some(reason) = adoption::refusal(world) {
        return Some(Decision::Hold(doing(Why::Adopting, reason)));
    }

    let create = |start, why| {
        let name = world.free_name();
        let text = format!("{name} is the first member");
        Some(Decision::Do(Step::CreateMember { name, epoch: 1, start, restore: None }, doing(why, text)))
    };
    let sees_others =
        world.roster.as_ref().is_some_and(|roster| roster.peers.iter().any(|peer| peer.foreign));

    if world.wanted.adopt && sees_others {
        return create(Start::Join, Why::Adopting);
    }
    if world.is_born() {
        let text = "no member is left. Next: restore the data from a backup with an EtcdRestore";
        return Some(Decision::Hold(doing(Why::Waiting, text)));
    }
    if world.wanted.adopt {
        let text = "waiting until the pods of the StatefulSet answer. If the StatefulSet's name is wrong, delete this \
                    EtcdCluster and create it again";
        return Some(Decision::Hold(doing(Why::Adopting, text)));
    }
    create(Start::New, Why::Starting)
}
