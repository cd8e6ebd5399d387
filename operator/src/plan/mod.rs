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
//! - No member is stopped for a pod that the API server would reject: see `admission`.
//! - Each member keeps the settings with which it has served, and new settings are tried on one: see `trial`.
//! - No rule can stop a pod that the quorum needs, or whose terminating PVC holds needed data: see `stops`.
//! - A PVC that may hold data is deleted only after the operator has removed its member from a working cluster. PVCs
//!   left by a restore, a manual removal, a removal from a cluster of fewer than three, or the deletion of the cluster
//!   stay until the user deletes them.
//! - After a restore or a promotion, the client Service selects no member until `spec.auth` is applied.

pub mod admission;
mod adoption;
mod bootstrap;
pub(crate) mod certificates;
mod constraints;
pub mod copies;
mod fencing;
mod invariants;
pub mod kstatus;
pub(crate) mod last_copy;
mod members;
mod moves;
mod old_members;
pub mod origins;
mod pods;
mod problems;
mod promotion;
mod repair;
pub mod report;
mod restore_outcome;
mod rollout;
mod rollout_slots;
pub mod safety;
pub mod settings;
mod step;
mod stops;
mod timers;
mod trial;
pub mod versions;
mod volumes;
mod world;

pub use adoption::Adoption;
pub(crate) use bootstrap::BIRTH;
pub use constraints::{Constraints, Failures};
pub(crate) use problems::HEALTH_CHECK_FAILED;
pub use promotion::raise_template;
pub use rollout_slots::RolloutSlots;
pub use step::{Change, Doing, Next, Note, Step, Why};
pub(crate) use timers::FAULT_LIMIT;
pub use timers::Timers;
pub use world::*;

/// The decision of one planning rule.
enum Decision {
    Do(Step, Doing),
    /// Wait, and skip all later rules.
    Hold(Doing),
    /// Report that something is in progress, and continue with the later rules.
    Background(Doing),
}

type PlanRule<'a> = &'a dyn Fn(&World) -> Option<Decision>;

/// Returns the next step, provided that the API server rejects nothing and all volumes belong to this namespace.
pub fn next(world: &World) -> Next {
    decide(world, &Constraints::default())
}

/// Returns the next step. [`Constraints::apply`] must have prepared `world`.
pub fn decide(world: &World, constraints: &Constraints) -> Next {
    // Only the result of all rules shows that a member's stop is no longer planned.
    let next = match (apply_rules(world, constraints), moves::end_move(world)) {
        (Next::Wait(doing), Some(step)) => Next::Do(step, doing),
        (Next::Settled, Some(step)) => Next::Do(step, step::doing(Why::Waiting, "updating the status")),
        (next, _) => next,
    };

    let next = match next {
        Next::Do(_, doing) if constraints.failures.has_stopped_planning() => {
            match keep_members_running(world, constraints) {
                next @ (Next::Do(..) | Next::Wait(Doing { why: Why::Blocked, .. })) => next,
                Next::Wait(_) | Next::Settled => Next::Wait(doing),
            }
        }
        next => next,
    };

    debug_assert_eq!(invariants::problem(&next), None);
    next
}

/// Applies the rules for missing and failed pods ahead of those that normally come first. A step of those may keep
/// failing, and a member that gets no pod meanwhile could end the quorum.
fn keep_members_running(world: &World, constraints: &Constraints) -> Next {
    // No member may start while one of these has work to do.
    let preconditions: &[PlanRule<'_>] = &[
        &bootstrap::refuse_other_data,
        &|world| copies::stop(world, constraints),
        &old_members::stop,
        &versions::first,
        &pods::hibernate,
        &promotion::raise_revision,
    ];
    if world.has_incomplete_records() || preconditions.iter().any(|rule| rule(world).is_some()) {
        return Next::Settled;
    }

    let rules: &[PlanRule<'_>] = &[
        &|world| pods::create_missing(world, constraints),
        &trial::record_outcome,
        &|world| repair::move_failing(world, constraints),
        &|world| pods::replace_finished(world, constraints),
    ];
    first_decision(world, constraints, rules)
}

fn apply_rules(world: &World, constraints: &Constraints) -> Next {
    let rules: &[PlanRule<'_>] = &[
        &bootstrap::refuse_other_data,
        &bootstrap::find_records,
        &bootstrap::record_observations,
        &|world| copies::stop(world, constraints),
        &|world| restore_outcome::finish(world, constraints),
        &old_members::stop,
        &volumes::correct_claims,
        &members::finish_removals,
        &versions::first,
        &pods::hibernate,
        &promotion::recover,
        &|world| match &constraints.unreadable_restore {
            Some(problem) => Some(Decision::Background(step::doing(Why::Restoring, &problem.message))),
            None => bootstrap::restore(world),
        },
        &bootstrap::create_first_member,
        &versions::change_without_quorum,
        &promotion::raise_revision,
        &pods::open_promoted,
        &|world| pods::create_missing(world, constraints),
        &trial::record_outcome,
        &|world| repair::move_failing(world, constraints),
        &|world| pods::replace_finished(world, constraints),
        &|world| copies::block_later_rules(world, constraints),
        &pods::replace_first_pod,
        &volumes::grow,
        &fencing::stop,
        &|world| adoption::check(world, constraints),
        &members::enter,
        &members::need_quorum,
        &members::replace_lost,
        &|world| Some(rollout::pass_failing_learner(world, constraints, members::promote(world)?)),
        &members::resize,
        &versions::change,
        &|world| rollout::roll(world, constraints),
        &old_members::delete_records,
        &volumes::await_expansion,
    ];
    first_decision(world, constraints, rules)
}

/// The rules are in order of priority. The first `Do` or `Hold` wins.
fn first_decision(world: &World, constraints: &Constraints, rules: &[PlanRule<'_>]) -> Next {
    let mut first_wait = None;
    for rule in rules {
        match rule(world).map(|decision| check_switch(world, constraints, decision)) {
            None => {}
            Some(Decision::Do(step, doing)) => {
                if let Err(violation) = invariants::check(world, &step) {
                    return Next::Wait(violation);
                }
                return match stops::obstacle(world, constraints, &step) {
                    None => Next::Do(step, doing),
                    Some(text) => Next::Wait(Doing { why: Why::Waiting, text }),
                };
            }
            Some(Decision::Hold(doing)) => return Next::Wait(doing),
            Some(Decision::Background(doing)) => first_wait = first_wait.or(Some(doing)),
        }
    }

    let blocked =
        constraints.failures.release.as_ref().map(|problem| step::doing(Why::Upgrading, &problem.message));
    first_wait.or(blocked).map_or(Next::Settled, Next::Wait)
}

/// Postpones a restore or a promotion that would stop the serving members for one that may not start.
fn check_switch(world: &World, constraints: &Constraints, decision: Decision) -> Decision {
    trial::check_switch(world, admission::check_switch(constraints, decision))
}

/// Describes the progress of the current EtcdRestore.
pub fn restore_text(world: &World) -> String {
    let rules = [old_members::stop, promotion::recover, bootstrap::restore, promotion::raise_revision];
    let constraints = &Constraints::default();
    let decision = rules.iter().find_map(|rule| rule(world));

    let text = match decision.map(|decision| check_switch(world, constraints, decision)) {
        Some(Decision::Do(step, doing)) => stops::obstacle(world, constraints, &step).unwrap_or(doing.text),
        Some(Decision::Hold(doing) | Decision::Background(doing)) => doing.text,
        None if world.holds_clients() && !world.is_without_quorum() => members::awaited_accounts(world),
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

#[cfg(test)]
mod tests;
