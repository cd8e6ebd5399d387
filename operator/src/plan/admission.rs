//! Keeps the operator from stopping a member that the API server would not let it start again.
//!
//! - A restart, a restore and a promotion wait until the new pod has passed a dry run.
//! - If a pod is rejected all the same, its member returns with its own settings. That pod records the rejection, so
//!   that its `trial` does not end.

use super::report::Problem;
use super::step::{Change, Next, Step, Why, doing};
use super::world::{Member, Source, World};
use super::{Constraints, Decision, pods, rollout, safety, settings};
use crate::objects::resource_quota::Excess;

pub(crate) const QUOTA_EXCEEDED: &str = "QuotaExceeded";
pub(super) const REJECTED: &str = "Rejected";

/// A pod with the spec, to check with a dry run.
#[derive(Debug)]
pub struct Replacement {
    pub name: String,
    /// The pods that are gone by the time it is created.
    pub stopped: Vec<String>,
}

/// Describes the API server's rejection of `object`.
pub fn rejection(object: &str, error: &str) -> Problem {
    let reason = reason_of(error);
    let remedy = if reason == QUOTA_EXCEEDED { "raise the quota" } else { "correct the cause" };

    Problem {
        reason,
        message: format!("The API server rejects {object}: {error}. Next: {remedy}, or change the spec"),
    }
}

fn reason_of(message: &str) -> &'static str {
    if message.contains("exceeded quota") { QUOTA_EXCEEDED } else { REJECTED }
}

pub(super) fn is_rejection(reason: &str) -> bool {
    [QUOTA_EXCEEDED, REJECTED].contains(&reason)
}

/// Returns the pods to check before `next` is decided again. `degraded` is the last reason of that condition: a reported
/// rejection is checked even while nothing is about to stop, so that it stays in the status for as long as it is true.
pub fn replacements(world: &World, next: &Next, degraded: &str) -> Vec<Replacement> {
    let may_stop = match next {
        Next::Do(Step::ChangeMember { change, .. }, _) => replaces_cluster(change),
        Next::Do(step, _) => step.leads_to_stop(),
        Next::Wait(_) | Next::Settled => false,
    };
    if world.wanted.size == 0 || !(may_stop || is_rejection(degraded)) {
        return Vec::new();
    }

    let awaits_restart = |member: &&Member| {
        let is_replaceable = member.created_pod().is_some() && !member.is_stopping() && !member.alone;
        let lacks_spec =
            rollout::needs_restart(world, member) || settings::rejection(world, member).is_some();
        is_replaceable && pods::needs_pod(world, member) && lacks_spec
    };
    let restarts = world
        .current()
        .filter(awaits_restart)
        .map(|member| Replacement { name: member.name.clone(), stopped: vec![member.name.clone()] });
    let switch = successor(world).map(|member| Replacement {
        name: member.name.clone(),
        stopped: world.members.iter().map(|member| member.name.clone()).collect(),
    });
    restarts.chain(switch).collect()
}

/// Returns whether all other members are stopped after this change, because a new epoch begins.
pub(super) fn replaces_cluster(change: &Change) -> bool {
    matches!(change, Change::Filled | Change::Alone(..))
}

/// Returns the member for which an EtcdRestore is going to stop a serving cluster.
fn successor(world: &World) -> Option<&Member> {
    if world.is_without_quorum() {
        return None;
    }

    match &world.order.as_ref()?.source {
        Source::Archive => world.members.iter().find(|member| member.filling && !member.leaving),
        Source::Member { name, .. } => world.left().find(|member| member.name == *name),
    }
}

impl Constraints {
    /// Adds the result of a dry run. `freed` returns how many thousandths of a quota's resource the stopped pods hold.
    pub fn add_dry_run(&mut self, name: &str, result: Result<(), Problem>, freed: impl Fn(&str) -> i128) {
        let Err(problem) = result else { return };

        // A quota may be full only until the stopped pods are gone.
        let fits_once_stopped =
            Excess::parse(&problem.message).is_some_and(|excess| excess.fits_after(freed));
        if !fits_once_stopped {
            self.failed_dry_runs.insert(name.to_owned(), problem);
        }
    }
}

/// Returns whether a member's recorded rejection came from a quota. Only then does a dry run that passes disprove it,
/// because a policy may treat dry runs differently.
pub fn ends_rejection(world: &World, name: &str) -> bool {
    let rejection = world.member(name).and_then(|member| settings::rejection(world, member));
    rejection.is_some_and(|rejection| reason_of(&rejection.message) == QUOTA_EXCEEDED)
}

/// Returns whether a member must keep its pod, because it might not get another.
pub(super) fn holds_restart(world: &World, constraints: &Constraints, member: &Member) -> bool {
    // A rejected pod waits to take the part of a quota that a stop would free. A pod that cannot start is no loss.
    let could_lose_share = !constraints.failures.pods.is_empty() && !member.has_useless_pod();

    let is_at_risk = constraints.failed_dry_runs.contains_key(&member.name) || could_lose_share;
    is_at_risk && !safety::is_allowed(world, &member.name)
}

/// Postpones the decision to replace a serving cluster with a member that would get no pod.
pub(super) fn check_switch(constraints: &Constraints, decision: Decision) -> Decision {
    match decision {
        Decision::Do(Step::ChangeMember { name, change }, _)
            if replaces_cluster(&change) && constraints.failed_dry_runs.contains_key(&name) =>
        {
            Decision::Background(doing(
                Why::Waiting,
                format!("waiting until the API server accepts a pod for {name}"),
            ))
        }
        decision => decision,
    }
}

/// Returns why members are not stopped.
pub(super) fn problem(world: &World, constraints: &Constraints) -> Option<Problem> {
    let recorded =
        world.current().find_map(|member| Some((&member.name, &settings::rejection(world, member)?.message)));
    let Some((name, message)) = recorded else { return constraints.failed_dry_runs.values().next().cloned() };

    Some(Problem {
        reason: reason_of(message),
        message: format!(
            "{name} has its last working settings. {message}. If the rolling restart does not resume then, run \
             `kubectl etcd restart {}`",
            world.cluster
        ),
    })
}
