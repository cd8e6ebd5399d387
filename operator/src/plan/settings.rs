//! Settings belong to a member: its next pod gets those with which it last served, unless it is being moved to the spec.
//!
//! A new member gets the spec, because its first pod decides on which node its volume is.

use std::sync::Arc;

use super::step::{Change, Step, Why, doing};
use super::world::{Member, World};
use super::{Decision, trial};
use crate::api::{Settings, Start};

/// Why a pod has earlier settings.
#[derive(Clone, Debug)]
pub struct Rejection {
    /// The fingerprint of the rejected pod template.
    pub template: String,
    pub message: String,
}

/// Returns the settings with which a member last served. Without a record of them, these are the settings with which
/// another one has served. A restored or promoted member has none.
fn own_settings<'a>(world: &'a World, member: &'a Member) -> Option<&'a Arc<Settings>> {
    let is_newly_restored =
        member.start == Start::Restore && !member.voted && member.served_settings.is_none();
    if member.alone || is_newly_restored {
        return None;
    }

    member.served_settings.as_ref().or(world.noted.settings.as_ref())
}

/// Returns whether the member's next pod gets the spec, because it has been moved.
pub(super) fn is_move_pending(world: &World, member: &Member) -> bool {
    world.noted.last_move.as_ref().is_some_and(|last| last.pending && last.member == member.name)
}

/// Returns why a member that has been moved to the current spec runs with its own settings.
pub(super) fn rejection<'a>(world: &World, member: &'a Member) -> Option<&'a Rejection> {
    let rejection = member.pod.as_ref()?.rejection.as_ref();
    rejection.filter(|rejection| Some(&rejection.template) == world.wanted.template.as_ref())
}

/// Returns whether the member's next pod gets the member's own settings.
pub(super) fn keeps_own(world: &World, member: &Member) -> bool {
    member.voted && own_settings(world, member).is_some() && !is_move_pending(world, member)
}

/// Returns whether the member's pod has other settings than the member's own, or the member has none yet.
pub(super) fn has_unproven_settings(world: &World, member: &Member) -> bool {
    member.pod_settings().is_some_and(|in_pod| !are_its_own(world, member, in_pod))
}

/// Returns whether the spec has other settings than the member's own.
pub(super) fn is_spec_new(world: &World, member: &Member) -> bool {
    !are_its_own(world, member, &world.wanted.settings)
}

fn are_its_own(world: &World, member: &Member, settings: &Settings) -> bool {
    own_settings(world, member).is_some_and(|own| own.is_equivalent(settings))
}

/// Returns whether a member's pod has the settings of the spec. If such a pod is outdated, it lacks only a requested
/// restart or what belongs to no member, such as the trusted CAs, so its move tries nothing new.
pub(super) fn has_settings_of_spec(world: &World, member: &Member) -> bool {
    // Different settings can give the same pod, for example if one of them spells out a default.
    world.is_updated(member)
        || member.pod_settings().is_some_and(|in_pod| in_pod.is_equivalent(&world.wanted.settings))
}

/// Returns the settings of a member's next pod: its own if `as_before` is set, and otherwise the spec.
pub fn for_pod(world: &World, member: &Member, as_before: bool) -> Arc<Settings> {
    if as_before { fallback(world, member) } else { world.wanted.settings.clone() }
}

/// Returns the member's own settings with the last image on its volume, or the spec if it has none.
pub(super) fn fallback(world: &World, member: &Member) -> Arc<Settings> {
    let Some(own) = own_settings(world, member) else { return world.wanted.settings.clone() };

    match &member.release {
        // An earlier release than the last one on the volume might not open the data.
        Some(release) if own.release != *release => {
            Arc::new(Settings { release: release.clone(), ..Settings::clone(own) })
        }
        _ => own.clone(),
    }
}

/// Makes the settings with which a member serves its own.
pub(super) fn record(world: &World) -> Option<Decision> {
    let mut serving = world.current().filter(|member| world.peer(member).is_some_and(|peer| peer.serves));

    serving.find_map(|member| {
        let settings = member.pod_settings()?;
        if member.served_settings.as_ref() == Some(settings) || !trial::may_keep_settings(member) {
            return None;
        }

        let step = Step::ChangeMember { name: member.name.clone(), change: Change::Served(settings.clone()) };
        Some(Decision::Do(step, doing(Why::Waiting, format!("recording the settings of {}", member.name))))
    })
}
