//! Asserts what every step must satisfy, whichever rule has chosen it.
//!
//! A failure stops the operator for all clusters. So each assertion is about the planner's choice, and must hold for any
//! [`World`], even a contradictory one. Nothing here may assume that the observed state is plausible.

use super::step::{Note, Step};
use super::world::{Member, World};

pub(super) fn check(world: &World, step: &Step) {
    let member = |name: &str| -> &Member { world.member(name).expect("a step names an observed member") };
    let roster = || world.roster.as_ref().expect("a membership change needs a member list");

    match step {
        Step::CreatePod { name, .. } => {
            let member = member(name);
            assert!(member.pod.is_none(), "{name} would get a second pod");
            assert!(!member.begun || member.has_volume(), "{name} would start without its own volume");
        }
        Step::DeleteVolume { name, .. } => {
            let member = member(name);
            assert!(member.created_pod().is_none(), "the PVC {name} is in use");
            assert!(member.leaving || !member.begun, "the PVC {name} may hold data, and its member stays");
        }
        Step::RemoveMember { name, id } => {
            let is_learner = roster().peers.iter().any(|peer| peer.id == *id && peer.learner);
            assert!(is_learner || roster().can_do_without(*id), "removing {name} would end the quorum");
        }
        Step::Promote { name, id } => {
            assert!(roster().can_promote(*id), "promoting {name} would end the quorum");
        }
        Step::Note(Note::Epoch(epoch, _)) => assert!(*epoch > world.epoch(), "the epoch must increase"),
        _ => {}
    }
}
