//! Decides how a cluster gets its data: bootstrap, restore, recovery from one member or existing volumes, or adoption.

use super::step::{Change, Note, Step, Why, doing};
use super::world::{
    Member, PodFailure, PodFailureKind, PodState, RestoreRequest, Run, Source, Volume, World,
};
use super::{Constraints, Decision, adoption, last_copy, old_members, pods, versions};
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
    let say = |step| Some(Decision::Do(step, doing(Why::Waiting, "updating the status")));
    let is_lost_restore = |member: &&Member| {
        member.start == Start::Restore && !member.voted && member.epoch > world.epoch() && member.is_lost()
    };
    if let Some(member) = world.members.iter().filter(|member| !member.leaving).find(is_lost_restore) {
        let step = Step::ChangeMember { name: member.name.clone(), change: Change::Leave };
        return Some(Decision::Do(step, doing(Why::Restoring, format!("{} has lost its data", member.name))));
    }
    if world.newest_epoch() > world.epoch() {
        let switch = Step::Note(Note::Epoch(world.newest_epoch(), versions::for_restored(world)));
        return say(old_members::record_leader(world).unwrap_or(switch));
    }
    let new_voter = |member: &Member| {
        let is_recorded = member.voted && member.id.is_some();
        let peer = world.peer(member).filter(|peer| !peer.learner && member.begun && !is_recorded)?;
        Some(Step::ChangeMember { name: member.name.clone(), change: Change::Voted(peer.id) })
    };
    if let Some(step) = world.current().find_map(new_voter) {
        return say(step);
    }
    let serves = |member| world.is_updated(member) && world.peer(member).is_some_and(|peer| peer.serves);
    let is_noted = world.noted.release.is_none() || world.noted.template == world.wanted.template;
    if !is_noted && world.current().any(serves) {
        return say(Step::Note(Note::Served));
    }
    let peers = &world.roster.as_ref()?.peers;
    let is_taken_over = peers.iter().all(|peer| !peer.foreign) && world.adopted_pods.unwrap_or(0) == 0;
    (world.wanted.adopt && is_taken_over).then(|| say(Step::Note(Note::Adopted)))?
}

/// Finishes an EtcdRestore that has completed or can never complete.
pub fn answer(world: &World, constraints: &Constraints) -> Option<Decision> {
    let order = world.order.as_ref()?;
    let (id, source) = (&order.id, &order.source);
    let cluster = &world.cluster;
    let end = |outcome: Result<String, String>| {
        let (Ok(text) | Err(text)) = outcome.clone();
        Some(Decision::Do(Step::EndRestore { id: id.clone(), outcome }, doing(Why::Restoring, text)))
    };
    let is_its = |member: &&Member| member.restore.as_ref() == Some(id) && !member.filling && !member.leaving;
    if let Some(member) = world.members.iter().find(is_its) {
        let name = &member.name;
        return match world.peer(member) {
            _ if !member.raising && member.epoch == world.epoch() && world.serves(member) => {
                end(Ok(success(world, member)))
            }
            None if member.is_lost() => {
                end(Err(format!("{name} lost its data before {cluster} started serving")))
            }
            None if order.is_followed && does_not_run(member) => end(Err(format!(
                "{name} does not start, so this restore is abandoned in favor of a newer EtcdRestore"
            ))),
            _ => None,
        };
    }
    if let Some(reason) = last_copy::restore_obstacle(world) {
        return end(Err(reason));
    }

    let cannot_start = |member: &Member| member.is_lost() || constraints.origins.contains_key(&member.name);
    match source {
        _ if world.wanted.adopt => end(Err(format!(
            "{cluster} is adopting a StatefulSet. Next: retry after the adoption. If the StatefulSet's members are \
             permanently lost, scale the StatefulSet to 0 and remove spec.adopt"
        ))),
        Source::Archive if !world.is_born() && !world.current().any(cannot_start) => {
            end(Err(format!("{cluster} has not served yet, and an EtcdRestore applies only to a cluster that has. Next: create \
                the EtcdCluster with spec.restore")))
        }
        _ if order.is_old && !world.has_lost_quorum() => end(Err(
            "the restore has expired, because it could not run for ten minutes, or for an hour in a cluster that is not \
             available. Next: create a new EtcdRestore if it is still needed"
                .to_owned(),
        )),
        Source::Archive if order.is_newest && world.roster.is_some() && !is_begun(world, id) => {
            end(Err(format!(
                "{cluster} is serving, and the restore has no recovery target, which a serving cluster requires. \
                 Next: create an EtcdRestore with toTime, toRevision or toMark"
            )))
        }
        Source::Archive => end(Err(final_failure(world, id)?)),
        Source::Member { name, .. } => match world.member(name).filter(|member| member.has_data()) {
            None if world.member(name).is_some_and(|member| member.voted && member.has_volume()) => {
                end(Err(format!(
                    "{name} cannot be promoted, because it is damaged or is being removed. Next: keep its PVC, whose files may \
                     be salvaged, and promote another member or restore a backup"
                )))
            }
            None => {
                end(Err(format!("{name} is not a member, or has no data. Next: run `kubectl etcd members` to list the members")))
            }
            Some(member) if member.epoch == world.epoch() && world.roster.is_some() => {
                end(Err(format!("{cluster} has a quorum, so no promotion is needed: it does not have to restart from one member's data")))
            }
            Some(_) => None,
        },
    }
}

fn success(world: &World, member: &Member) -> String {
    let text = format!("{} is serving from the data of {}", world.cluster, member.name);
    let backup = "the cluster has a backup, follow its BackedUp condition: the archive may hold writes that this member lacked";

    match &member.raise_failure {
        None if member.start == Start::Recover => format!("{text}. Next: if {backup}"),
        None => text + &old_members::undo_hint(world),
        Some(error) => format!(
            "{text}, but its revision could not be raised ({error}). Next: restart all clients, because their watches and \
             caches may be stale. If {backup}"
        ),
    }
}

/// Returns the error message if a restore from an archive has failed and must not be retried.
///
/// A serving cluster keeps acknowledging writes, and a later attempt would roll them back. A restore is therefore
/// retried only if the cluster has no quorum and the cause of the failure is transient.
fn final_failure(world: &World, id: &String) -> Option<String> {
    let is_its = |member: &&Member| member.filling && !member.leaving && member.restore.as_ref() == Some(id);
    let PodFailure { kind, text } = world.members.iter().find(is_its)?.pod_failure()?;
    let is_final = match kind {
        PodFailureKind::RestoreRejected | PodFailureKind::ArchiveEmpty => true,
        PodFailureKind::RestoreInterrupted | PodFailureKind::Memory | PodFailureKind::DiskFull => {
            !world.is_without_quorum()
        }
        _ => false,
    };
    let cluster = &world.cluster;
    is_final.then(|| {
        format!(
            "{text}. {cluster} is unchanged, and this restore will not be retried. Next: correct the cause, and start a new restore"
        )
    })
}

/// Returns whether the member is not running and is unlikely to run soon.
fn does_not_run(member: &Member) -> bool {
    member.pod_failure().is_some() || member.is_on_lost_node()
}

fn is_begun(world: &World, id: &String) -> bool {
    world.members.iter().any(|member| member.restore.as_ref() == Some(id))
}

/// Returns the ID of the pending restore from an archive, if there is one.
fn open_restore(world: &World) -> Option<&str> {
    match &world.order {
        _ if world.epoch() == 0 => world.wanted.restore.then_some(BIRTH),
        Some(RestoreRequest { id, source: Source::Archive, .. }) => Some(id),
        _ => None,
    }
}

/// Restores an archive onto a new member's volume. The existing members keep serving until the new member replaces
/// them.
pub fn restore(world: &World) -> Option<Decision> {
    let open = open_restore(world);
    let Some(member) = world.members.iter().find(|member| member.filling && !member.leaving) else {
        let is_under_way = |member: &Member| member.restore.as_deref() == open && !member.leaving;
        let id = open.filter(|_| !world.members.iter().any(is_under_way))?;
        let (epoch, restore) = (world.epoch() + 1, Some(id.to_owned()));
        let step = Step::CreateMember { name: world.free_name(), epoch, start: Start::Restore, restore };
        return Some(Decision::Do(step, doing(Why::Restoring, "creating a member for the restored data")));
    };
    let name = member.name.clone();
    let say = |step, text: &str| Some(Decision::Do(step, doing(Why::Restoring, format!("{name}: {text}"))));
    let leave = Step::ChangeMember { name: name.clone(), change: Change::Leave };
    if member.restore.as_deref() != open {
        return say(
            leave,
            "discarding the partly restored member, because its restore is no longer requested",
        );
    }
    // The restore pod found data from an earlier pod on the volume. That data may be incomplete or from another
    // recovery target, so start again with a new member and volume.
    if member.pod_failure().is_some_and(|failure| failure.kind == PodFailureKind::Data) {
        return say(leave, "restarting the restore on a new volume");
    }
    if let Some(pod) = &member.pod {
        let is_other = pod.run != Run::Restore || !member.has_volume();
        // Re-create a failing pod when its settings change, so that a correction takes effect.
        let is_failing = matches!(pod.state, PodState::Down(_));
        // `spec.restore` can be edited during the download, so a finished pod may have restored another target.
        let may_have_other_target =
            open == Some(BIRTH) && matches!(pod.state, PodState::Ended { trouble: None, .. });
        let is_outdated = (is_failing || may_have_other_target) && pod.template != world.wanted.filler;
        if (is_other || is_outdated) && !member.is_stopping() {
            return say(pods::delete(member, pod), "re-creating the pod with new settings");
        }
    }
    if open == Some(BIRTH) && has_found_nothing(world, member) {
        // The archive is empty, so bootstrap an empty cluster with a new member. Creating that member in epoch 1 also
        // ends the restore.
        let step = Step::CreateMember { name: world.free_name(), epoch: 1, start: Start::New, restore: None };
        return Some(Decision::Do(
            step,
            doing(Why::Starting, "the archive holds no data: starting an empty cluster"),
        ));
    }
    match (&member.volume, &member.pod) {
        (Volume::None, None) => {
            say(Step::CreateVolume { name: name.clone() }, "creating the PVC for the restored data")
        }
        (Volume::Here { .. }, None) if world.wanted.template.is_some() => {
            let step =
                Step::CreatePod { name: name.clone(), run: Run::Restore, voter: false, as_before: false };
            say(step, "starting the restore pod")
        }
        (Volume::Here { .. }, Some(pod)) => match pod.state {
            PodState::Ended { trouble: None, .. } => {
                say(Step::ChangeMember { name: name.clone(), change: Change::Filled }, "the data is restored")
            }
            PodState::Ended { rested: true, .. } => say(pods::delete(member, pod), "retrying the restore"),
            _ => {
                let text = member.pod_failure().map_or("downloading the data", |failure| &failure.text);
                Some(Decision::Background(doing(Why::Restoring, format!("{name}: {text}"))))
            }
        },
        _ => Some(Decision::Background(doing(
            Why::Restoring,
            format!("{name} is waiting for its PVC or its certificates"),
        ))),
    }
}

/// Returns whether the cluster may start empty because its archive is empty. That requires a restore pod with the
/// current settings that reported `ArchiveEmpty`, which happens only if `restore.ifArchiveHasData` is set.
fn has_found_nothing(world: &World, member: &Member) -> bool {
    member.pod_failure().is_some_and(|failure| failure.kind == PodFailureKind::ArchiveEmpty)
        && member.pod.as_ref().is_some_and(|pod| pod.template == world.wanted.filler)
}

/// Creates the first member. A cluster that has ever served is never bootstrapped again automatically.
pub fn birth(world: &World) -> Option<Decision> {
    if world.current().next().is_some() {
        return None;
    }
    if open_restore(world).is_some() {
        return Some(Decision::Hold(doing(Why::Restoring, "waiting for the restored data")));
    }
    if let Some(reason) = adoption::refusal(world) {
        return Some(Decision::Hold(doing(Why::Adopting, reason)));
    }
    let has_others = world.roster.as_ref().is_some_and(|roster| roster.peers.iter().any(|peer| peer.foreign));
    let (start, why) = match world.wanted.adopt {
        true if has_others => (Start::Join, Why::Adopting),
        _ if world.is_born() => {
            return Some(Decision::Hold(doing(
                Why::Waiting,
                "no member is left. Next: restore the data from a backup with an EtcdRestore",
            )));
        }
        true => {
            let text = "waiting until the pods of the StatefulSet answer. If the StatefulSet's name is wrong, \
                 delete this EtcdCluster and create it again";
            return Some(Decision::Hold(doing(Why::Adopting, text)));
        }
        false => (Start::New, Why::Starting),
    };
    let name = world.free_name();
    let text = format!("{name} is the first member");
    Some(Decision::Do(Step::CreateMember { name, epoch: 1, start, restore: None }, doing(why, text)))
}
