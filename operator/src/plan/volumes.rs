//! Changes to PVCs that need no membership change.

use super::Decision;
use super::pods::delete;
use super::step::{Change, Step, Why, doing};
use super::world::{Grow, Member, Volume, World};

/// Re-creates an unbound PVC after `spec.storage` has changed. This is safe because an unbound PVC holds
/// no data. The PVC of a member that once had data is kept even if it is unbound, because a user must have re-created
/// it in order to bind it to the old volume.
pub fn correct_claims(world: &World) -> Option<Decision> {
    let is_wrong = |member: &&Member| matches!(member.volume, Volume::Here { grow: Grow::Never, .. });
    let may_go = |member: &&Member| !member.leaving && !member.joined && !member.voted;
    let member = world.members.iter().filter(may_go).find(is_wrong)?;
    let Volume::Here { uid, .. } = &member.volume else { return None };

    let name = member.name.clone();
    let uid = uid.clone();
    let doing = doing(Why::Replacing, format!("re-creating the PVC {name} with the new storage settings"));

    // One step in each reconcile: delete the pod, reset the member to "never started", and delete the PVC.
    let step = match member.created_pod() {
        Some(_) if member.is_stopping() => return Some(Decision::Background(doing)),
        Some(pod) => delete(member, pod),
        None if member.begun => Step::ChangeMember { name, change: Change::Anew },
        None => Step::DeleteVolume { name, uid },
    };
    Some(Decision::Do(step, doing))
}

/// Requests `storage.size` for volumes that are smaller.
pub fn grow(world: &World) -> Option<Decision> {
    let small = |member: &&Member| matches!(member.volume, Volume::Here { grow: Grow::Wanted, .. });
    let member = world.current().find(small)?;
    let step = Step::GrowVolume { name: member.name.clone() };
    Some(Decision::Do(step, doing(Why::Expanding, format!("expanding the volume of {}", member.name))))
}

/// Reports an expansion until the volume has its new capacity.
pub fn await_expansion(world: &World) -> Option<Decision> {
    let is_small = |member: &&Member| {
        matches!(member.volume, Volume::Here { grow: Grow::UnderWay | Grow::Refused(_), .. })
    };
    let name = &world.current().find(is_small)?.name;

    let text = format!(
        "the volume of {name} has not reached the requested size. Next: run `kubectl describe pvc {name}`. If the size is wrong, \
         set storage.size to a smaller one above the current capacity"
    );
    Some(Decision::Background(doing(Why::Expanding, text)))
}
