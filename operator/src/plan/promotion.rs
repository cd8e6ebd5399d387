//! Restarts a cluster from the data of one member.

use super::step::{Change, Step, Why, doing};
use super::world::{Pod, PodFailureKind, PodState, RestoreRequest, Run, Source, World};
use super::{Decision, fencing, pods};
use crate::api::{Program, names};

/// Restarts the cluster from one member's data, as a single-member cluster (`kubectl etcd promote`).
///
/// A member that was left behind is promoted immediately. A current member is promoted only if the cluster has no
/// quorum. The operator may be partitioned from the members, so the members' readiness probes must also show
/// that the quorum is missing.
pub fn recover(world: &World) -> Option<Decision> {
    let RestoreRequest { id, source: Source::Member { name, has_waited }, .. } = world.order.as_ref()? else {
        return None;
    };
    let member = world.member(name).filter(|member| member.restore.as_ref() != Some(id))?;
    let wait = |text: &str| Some(Decision::Background(doing(Why::Recovering, text)));
    if world.is_fenced(member) && !world.is_without_quorum() {
        return wait(&format!("{name} is fenced. Next: remove it from the annotation {}", names::FENCED));
    }
    if world.is_current(member) {
        if !world.is_without_quorum() {
            return wait("the members may have a quorum, but the operator cannot reach it");
        }
        if !has_waited && !world.has_lost_quorum() {
            return wait("waiting one minute before the promotion, in case the cluster regains its quorum");
        }
    }
    let change = Change::Alone(world.epoch() + 1, id.clone());
    let step = Step::ChangeMember { name: name.clone(), change };
    Some(Decision::Do(step, doing(Why::Recovering, format!("{name} restarts as a single-member cluster"))))
}

/// Raises the revision of a promoted member before it starts. Clients have seen revisions that it lacks, and their
/// watches would otherwise get neither events nor an error.
///
/// A failure does not stop the recovery: the member starts on its original data, and the EtcdRestore reports that.
pub fn raise_revision(world: &World) -> Option<Decision> {
    let member = world.current().find(|member| member.raising && !member.is_lost())?;
    let name = member.name.clone();
    if world.is_fenced(member) {
        let text =
            format!("{name} is promoted, but fenced. Next: remove it from the annotation {}", names::FENCED);
        let stop = fencing::stop(world).filter(|decision| matches!(decision, Decision::Do(..)));
        return stop.or(Some(Decision::Hold(doing(Why::Recovering, text))));
    }

    let doing = doing(Why::Recovering, format!("raising the revision of {name}"));
    let Some(template) = &world.wanted.template else { return Some(Decision::Hold(doing)) };
    let Some(pod) = &member.pod else {
        let step = Step::CreatePod { name, run: Run::Raise, voter: false, as_before: false };
        return Some(Decision::Do(step, doing));
    };

    if member.is_stopping() {
        return Some(Decision::Hold(doing));
    }

    let is_outdated =
        member.created_pod().is_some() && pod.template != raise_template(template, member.epoch);
    if pod.run != Run::Raise || is_outdated {
        return Some(Decision::Do(pods::delete(member, pod), doing));
    }

    if let Some(outcome) = raise_outcome(world, pod) {
        return Some(Decision::Do(Step::ChangeMember { name, change: Change::Raised(outcome) }, doing));
    }
    // The pod has ended without an outcome, because it was evicted or killed. The next one tries again.
    if matches!(pod.state, PodState::Ended { rested: true, .. }) {
        return Some(Decision::Do(pods::delete(member, pod), doing));
    }
    Some(Decision::Hold(doing))
}

/// Returns whether the pod has raised the revision or has failed for good, or `None` if that is still open.
fn raise_outcome(world: &World, pod: &Pod) -> Option<Result<(), String>> {
    let is_upstream = world.noted.release.as_ref().is_some_and(|release| release.program == Program::Etcd);

    let (failure, is_final) = match &pod.state {
        PodState::Ended { trouble: None, .. } => return Some(Ok(())),
        PodState::Ended { trouble: Some(failure), .. } => (failure, failure.kind != PodFailureKind::Schedule),
        PodState::Down(Some(failure)) => match failure.kind {
            // The container has failed, and an injected sidecar keeps the pod from ending.
            PodFailureKind::Crash | PodFailureKind::Memory | PodFailureKind::DiskFull => (failure, true),
            // A member of upstream etcd can start without the image that has retcd's tools.
            PodFailureKind::Image => (failure, is_upstream),
            _ => return None,
        },
        _ => return None,
    };
    is_final.then(|| Err(failure.text.clone()))
}

/// Returns the fingerprint of the pod that raises the revision. The result of an earlier promotion's pod does not count.
pub fn raise_template(member_template: &str, epoch: i32) -> String {
    format!("{member_template} for epoch {epoch}")
}
