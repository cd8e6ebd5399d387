//! Keeps members from running on volumes that come from another namespace.
//!
//! Their data holds the member IDs and peer URLs of the original cluster, so they would displace its connections.
//! A promotion or a restore gives the data new IDs and URLs.

use super::report::Problem;
use super::step::{Step, Why, doing};
use super::world::{Member, PodState, World};
use super::{Constraints, Decision, pods};

pub(super) const OTHER_NAMESPACE: &str = "OtherNamespace";

fn copies<'a>(world: &'a World, constraints: &'a Constraints) -> impl Iterator<Item = &'a Member> {
    world
        .current()
        .filter(|member| member.begun && !member.raising && constraints.origins.contains_key(&member.name))
}

/// Returns a copy that already runs, and has turned out to be the only voter. It needs just a new peer URL.
pub(super) fn moved_voter<'a>(world: &'a World, constraints: &Constraints) -> Option<&'a Member> {
    let voters = Vec::from_iter(world.roster.as_ref()?.voters());
    let [only] = voters[..] else { return None };

    world.member_of(only).filter(|member| constraints.origins.contains_key(&member.name))
}

/// Returns the member that has no peer and is not about to get one. Its PVC names no namespace, so that it can be moved.
pub fn single_member(world: &World) -> Option<&Member> {
    let [only] = world.roster.as_ref()?.peers.as_slice() else { return None };
    let stays_single = world.wanted.size <= 1 && world.current().count() == 1;

    world.member_of(only).filter(|member| stays_single && member.voted)
}

/// Stops the copies that run, because their pods were copied too or their PVCs named no namespace.
pub(super) fn stop(world: &World, constraints: &Constraints) -> Option<Decision> {
    // A PVC's annotation alone is no reason to stop members that seem to serve.
    let is_unconfirmed = world.roster.is_none() && !world.is_without_quorum();
    if is_unconfirmed || moved_voter(world, constraints).is_some() {
        return None;
    }

    copies(world, constraints).find_map(|member| {
        let pod = member.created_pod().filter(|pod| !matches!(pod.state, PodState::Leaving { .. }))?;
        let text = format!("stopping {}, whose data belongs to another namespace", member.name);
        Some(Decision::Do(pods::delete(member, pod), doing(Why::Waiting, text)))
    })
}

/// Keeps other members from joining a copy, and fails a promotion that has left the copy's identity unchanged.
pub(super) fn hold(world: &World, constraints: &Constraints) -> Option<Decision> {
    let member = copies(world, constraints).next()?;

    if let Some(order) = world.order.as_ref().filter(|order| member.restore.as_ref() == Some(&order.id))
        && let Some(error) = &member.raise_failure
    {
        let text = format!(
            "{} is not started, because its data could not be copied for this namespace ({error}). Next: correct the \
             cause and promote it again, or promote another member",
            member.name
        );
        let step = Step::EndRestore { id: order.id.clone(), outcome: Err(text.clone()) };
        return Some(Decision::Do(step, doing(Why::Recovering, text)));
    }

    let text = format!("the data of {} belongs to another namespace", member.name);
    Some(Decision::Hold(doing(Why::Waiting, text)))
}

pub(super) fn problem(world: &World, constraints: &Constraints) -> Option<Problem> {
    if moved_voter(world, constraints).is_some() {
        return None;
    }

    let names = Vec::from_iter(copies(world, constraints).map(|member| member.name.as_str()));
    let origin = &constraints.origins[*names.first()?];
    let promotion = copies(world, constraints).find(|member| member.has_data()).map(|member| {
        format!(
            "run `kubectl etcd promote {}` to start a separate cluster from that member's data, or ",
            member.name
        )
    });

    let message = format!(
        "These PVCs come from the namespace {origin}, and members on them could disturb the cluster there: {}. Next: keep \
         the PVCs. If the original cluster still uses spec.backup.url, change it here. Then {}create an EtcdRestore with \
         the url of the original's archive",
        names.join(", "),
        promotion.unwrap_or_default()
    );
    Some(Problem { reason: OTHER_NAMESPACE, message })
}
