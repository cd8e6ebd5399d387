//! Keeps members from running on volumes that come from another namespace.
//!
//! Their data holds the member IDs and peer URLs of the original cluster, so they would displace its connections,
//! and would upload to its archive.
//! A promotion or a restore gives the data new IDs and URLs.
//!
//! | The copy (first match) | Its pod |
//! |---|---|
//! | Is being promoted | Is left to `promotion`, whose pod gives the data new IDs and starts no member |
//! | Runs as the only voter | Stays. It has no peer to disturb, and `origins` corrects its peer URL |
//! | Seems to serve, but the member list cannot be read | Stays, because a PVC's annotation alone is no proof |
//! | Any other | Is deleted by [`stop`], and `pods` creates no new one |
//!
//! In the last three cases, [`block_later_rules`] keeps other members from joining it.

use super::report::Problem;
use super::step::{Step, Why, doing};
use super::world::{Member, World};
use super::{Constraints, Decision, pods};

pub(super) const OTHER_NAMESPACE: &str = "OtherNamespace";

fn copies<'a>(world: &'a World, constraints: &'a Constraints) -> impl Iterator<Item = &'a Member> {
    world
        .current()
        .filter(|member| member.begun && !member.raising && constraints.origins.contains_key(&member.name))
}

/// Returns a copy that already runs, and has turned out to be the only voter. It needs just a new peer URL.
pub(super) fn sole_copied_voter<'a>(world: &'a World, constraints: &Constraints) -> Option<&'a Member> {
    let voters = Vec::from_iter(world.roster.as_ref()?.voters());
    let [only] = voters[..] else { return None };

    world.member_of(only).filter(|member| constraints.origins.contains_key(&member.name))
}

/// Returns the member whose copy could disturb nothing: it has no archive and no peer, and is not about to get a peer. Its
/// PVC names no namespace, so that it can be used in another.
pub fn single_member(world: &World) -> Option<&Member> {
    let [only] = world.roster.as_ref()?.peers.as_slice() else { return None };
    let stays_single = world.wanted.size <= 1 && world.current().count() == 1;
    if !stays_single || world.wanted.settings.backup.is_some() {
        return None;
    }

    world.member_of(only).filter(|member| member.voted)
}

/// Stops the copies that run, because their pods were copied too or their PVCs named no namespace.
pub(super) fn stop(world: &World, constraints: &Constraints) -> Option<Decision> {
    let is_unconfirmed = world.roster.is_none() && !world.is_without_quorum();
    if is_unconfirmed || sole_copied_voter(world, constraints).is_some() {
        return None;
    }

    copies(world, constraints).filter(|member| !member.is_stopping()).find_map(|member| {
        let text = format!("stopping {}, whose data belongs to another namespace", member.name);
        Some(Decision::Do(pods::delete(member, member.created_pod()?), doing(Why::Waiting, text)))
    })
}

/// Makes the planner wait while any member is a copy. This rule precedes those that change the member list.
pub(super) fn block_later_rules(world: &World, constraints: &Constraints) -> Option<Decision> {
    let member = copies(world, constraints).next()?;
    if let Some(failure) = end_failed_promotion(world, member) {
        return Some(failure);
    }

    let text = format!("the data of {} belongs to another namespace", member.name);
    Some(Decision::Hold(doing(Why::Waiting, text)))
}

/// Fails the promotion of a copy whose data did not get new IDs. Any other member would start on its original data.
fn end_failed_promotion(world: &World, copy: &Member) -> Option<Decision> {
    let (Some(request), Some(error)) = (&world.order, &copy.raise_failure) else { return None };
    // The failure is that of an earlier request.
    if copy.restore.as_ref() != Some(&request.id) {
        return None;
    }

    let text = format!(
        "{} is not started, because its data could not be copied for this namespace ({error}). Next: correct the cause \
         and promote it again, or promote another member",
        copy.name
    );
    let step = Step::EndRestore { id: request.id.clone(), outcome: Err(text.clone()) };
    Some(Decision::Do(step, doing(Why::Recovering, text)))
}

/// Reports the copies that need the user.
pub(super) fn problem(world: &World, constraints: &Constraints) -> Option<Problem> {
    if sole_copied_voter(world, constraints).is_some() {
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
