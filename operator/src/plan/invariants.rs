//! Checks what every step must satisfy, whichever rule has chosen it.
//!
//! A violation is a bug in the planner. It blocks only the affected cluster, but panics in a debug build. So each check is
//! about the planner's choice, and must hold for any [`World`], even a contradictory one.

use super::report::Problem;
use super::step::{Doing, Next, Note, Step, Why, doing};
use super::world::World;

pub(super) const INTERNAL_ERROR: &str = "InternalError";

/// Returns the wait that replaces a step which must never be taken.
pub(super) fn check(world: &World, step: &Step) -> Result<(), Doing> {
    violation(world, step).map_or(Ok(()), |text| Err(doing(Why::Blocked, text)))
}

fn violation(world: &World, step: &Step) -> Option<String> {
    let roster = world.roster.as_ref();

    match step {
        Step::CreatePod { name, .. } => match world.member(name) {
            None => Some(format!("the pod {name} would have no member")),
            Some(member) if member.pod.is_some() => Some(format!("{name} would get a second pod")),
            Some(member) if member.begun && !member.has_volume() => {
                Some(format!("{name} would start without its own volume"))
            }
            Some(_) => None,
        },
        Step::DeleteVolume { name, .. } => match world.member(name) {
            None => Some(format!("the PVC {name} would be deleted, although its member is unknown")),
            Some(member) if member.created_pod().is_some() => {
                Some(format!("the PVC {name} would be deleted while it is in use"))
            }
            Some(member) if member.begun && (!member.leaving || member.is_retired) => {
                Some(format!("the PVC {name} would be deleted, although its member stays"))
            }
            Some(_) => None,
        },
        Step::RemoveMember { name, id } => {
            let is_safe = roster.is_some_and(|roster| {
                roster.peers.iter().any(|peer| peer.id == *id && peer.learner) || roster.can_do_without(*id)
            });
            (!is_safe).then(|| format!("removing {name} could end the quorum"))
        }
        Step::Promote { name, id } if !roster.is_some_and(|roster| roster.can_promote(*id)) => {
            Some(format!("promoting {name} could end the quorum"))
        }
        Step::Note(Note::Epoch(epoch, _)) if *epoch <= world.epoch() => {
            Some(format!("the epoch would not increase from {} to {epoch}", world.epoch()))
        }
        _ => None,
    }
}

/// Reports a violation that blocks the cluster.
pub(super) fn problem(next: &Next) -> Option<Problem> {
    let Next::Wait(Doing { why: Why::Blocked, text }) = next else { return None };

    let message = format!(
        "The operator has refused its own next step for this cluster, because {text}. Next: keep all pods and PVCs, and \
         report this bug with the output of `kubectl get etcd,etcdmembers,pods,pvc --output yaml`"
    );
    Some(Problem { reason: INTERNAL_ERROR, message })
}
