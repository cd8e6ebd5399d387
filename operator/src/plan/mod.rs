//! The planner: a pure function from the observed state of a cluster to the next step, without I/O, clock or memory.
//!
//! ```text
//! World (spec, status, members, member list) ──next──▶ Do(step) | Wait(why) | Settled
//! ```
//!
//! - A step is one write, to the API server or to etcd. The operator can crash before, during or after it: the next
//!   reconcile, by any operator, continues from the observed state.
//! - Facts that cannot be observed later are persisted first. A member has its `EtcdMember` before it has a PVC, and is
//!   marked as begun before it has a pod.
//! - No step removes a member that the quorum depends on: see [`Roster::can_do_without`] and [`Roster::can_spare`].
//!   Voluntary stops, deletions of data and the advice to delete data also pass the verdicts in [`safety`].
//! - No rule can stop a pod whose terminating PVC holds data that is still needed: [`next`] checks each step.
//! - A PVC that may hold data is deleted only after the operator has removed its member from a working cluster. PVCs
//!   left by a restore, a manual removal or the deletion of the cluster stay until the user deletes them.

mod adoption;
mod bootstrap;
mod fencing;
pub mod kstatus;
pub(crate) mod last_copy;
mod members;
mod old_members;
mod pods;
mod problems;
mod promotion;
pub mod report;
mod rollout_slots;
pub mod safety;
mod step;
mod timers;
pub mod versions;
mod volumes;
mod world;

pub use adoption::Adoption;
pub(crate) use bootstrap::BIRTH;
pub(crate) use problems::HEALTH_CHECK_FAILED;
pub use promotion::raise_template;
pub use rollout_slots::RolloutSlots;
pub use step::{Change, Doing, Next, Note, Step, Why};
pub(crate) use timers::FAULT_LIMIT;
pub use timers::Timers;
pub use world::*;

#[doc(hidden)]
pub use crate::released_names::{Order, Turns};

/// The decision of one planning rule.
enum Decision {
    Do(Step, Doing),
    /// Wait, and skip all later rules.
    Hold(Doing),
    /// Report that something is in progress, and continue with the later rules.
    Background(Doing),
}

type PlanRule = fn(&World) -> Option<Decision>;

/// The planning rules, in order of priority. The first `Do` or `Hold` wins.
const RULES: &[PlanRule] = &[
    bootstrap::refuse_other_data,
    bootstrap::find_records,
    bootstrap::record_observations,
    bootstrap::answer,
    old_members::stop,
    volumes::correct_claims,
    members::leave,
    versions::first,
    pods::hibernate,
    promotion::recover,
    bootstrap::restore,
    bootstrap::birth,
    versions::correct,
    promotion::raise_revision,
    pods::ensure_pods,
    pods::replace_first_pod,
    volumes::grow,
    fencing::stop,
    adoption::check,
    members::enter,
    members::need_quorum,
    members::replace_lost,
    members::promote,
    members::resize,
    versions::change,
    pods::roll,
    old_members::delete_records,
    volumes::await_expansion,
];

/// Returns the next step.
pub fn next(world: &World) -> Next {
    let mut beside = None;
    for concern in RULES {
        match concern(world) {
            None => {}
            Some(Decision::Do(step, doing)) => {
                return match last_copy::step_obstacle(world, &step) {
                    None => Next::Do(step, doing),
                    Some(text) => Next::Wait(Doing { why: Why::Waiting, text }),
                };
            }
            Some(Decision::Hold(doing)) => return Next::Wait(doing),
            Some(Decision::Background(doing)) => beside = beside.or(Some(doing)),
        }
    }
    beside.map_or(Next::Settled, Next::Wait)
}

/// Describes the progress of the current EtcdRestore.
pub fn restore_text(world: &World) -> String {
    let rules = [old_members::stop, promotion::recover, bootstrap::restore, promotion::raise_revision];
    let text = match rules.iter().find_map(|rule| rule(world)) {
        Some(Decision::Do(step, doing)) => last_copy::step_obstacle(world, &step).unwrap_or(doing.text),
        Some(Decision::Hold(doing) | Decision::Background(doing)) => doing.text,
        None => format!("{} is restarting from the selected data", world.cluster),
    };
    if text.contains("Next: ") {
        return text;
    }

    match problems::recovery_advice(world) {
        Some(advice) => format!("{text}. Next: {advice}"),
        None => text,
    }
}
