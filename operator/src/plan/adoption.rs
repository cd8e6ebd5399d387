//! Checks that the new members can take over from an adopted StatefulSet without changing what its clients get.
//!
//! An adoption waits while `flags` lacks a setting of the old pods, a database exceeds 90 % of the new quota or
//! half of `storage.size`, an alarm is active, or an old member runs a patch release whose data can diverge from
//! retcd's.

use super::step::{Why, doing};
use super::world::{DEFAULT_QUOTA_BYTES, Peer, Roster, World};
use super::{Constraints, Decision, rollout, safety};
use crate::api::Program;

/// What the StatefulSet has, and the new members would lack.
#[derive(Clone, Debug, Default)]
pub struct Adoption {
    /// The settings of the old members that `spec.flags` does not name, as `name: "value"`.
    pub missing_flags: Vec<String>,
    /// Whether the old members have settings that the operator cannot read, such as a configuration file.
    pub has_hidden_settings: bool,
    /// The clients' Services that select only old members.
    pub services: Vec<String>,
    /// The Services that have the client port, but may also be the peer address of an old member.
    pub member_services: Vec<String>,
}

/// Stops all membership changes while the adoption is refused.
pub(super) fn check(world: &World, constraints: &Constraints) -> Option<Decision> {
    let reason = refusal(world)?;

    // Members that have joined already may need the corrected flags.
    let restart = rollout::roll(world, constraints).filter(|decision| matches!(decision, Decision::Do(..)));
    restart.or(Some(Decision::Hold(doing(Why::Adopting, reason))))
}

/// Returns why the adoption must not begin or continue.
pub(super) fn refusal(world: &World) -> Option<String> {
    let roster = world.roster.as_ref().filter(|_| world.wanted.adopt)?;
    let mut old = roster.peers.iter().filter(|peer| peer.foreign).peekable();
    old.peek()?;

    if let Some(alarm) = world.state.alarm() {
        return Some(format!(
            "The adoption waits for the end of the {alarm} alarm. Next: run `etcdctl doctor`"
        ));
    }
    if world.wanted.release.program == Program::Retcd
        && let Some((member, fixed, _)) = world.state.outdated_members().next()
    {
        return Some(format!(
            "The data of retcd members can diverge from that of {}. Next: upgrade the StatefulSet to etcd {fixed} or later",
            member.name
        ));
    }
    lost_settings(world).or_else(|| old.find_map(|peer| lack_of_space(world, peer)))
}

fn lost_settings(world: &World) -> Option<String> {
    let Adoption { missing_flags, has_hidden_settings, .. } = &world.adoption;
    if !missing_flags.is_empty() {
        return Some(format!(
            "The new members would lose settings of the StatefulSet. Next: add these to spec.flags, with the same or \
             other values: {}",
            missing_flags.join(", ")
        ));
    }

    let text = "The StatefulSet takes settings from a file or from envFrom, which the operator does not read. Next: \
                copy those that you need to spec.flags, and confirm that by setting quota-backend-bytes there";
    (*has_hidden_settings && world.wanted.quota_bytes.is_none()).then(|| text.to_owned())
}

/// A single member that exceeds its quota stops the writes of the whole cluster.
fn lack_of_space(world: &World, old: &Peer) -> Option<String> {
    let report = world.state.member(old.id)?.report.as_ref()?;
    let (name, wanted) = (&old.name, &world.wanted);

    if wanted.quota_bytes.is_none()
        && let Some(quota) = report.quota_bytes.filter(|quota| *quota != DEFAULT_QUOTA_BYTES)
    {
        return Some(format!(
            "The new members would not have the quota of {name}. Next: add quota-backend-bytes: \"{}\" to spec.flags",
            quota.cast_signed()
        ));
    }

    let quota = wanted.quota_bytes.unwrap_or(DEFAULT_QUOTA_BYTES);
    if report.file_bytes >= quota / 10 * 9 {
        return Some(format!(
            "The database of {name} needs over 90 % of the new members' quota of {quota} bytes. Next: raise \
             quota-backend-bytes in spec.flags"
        ));
    }
    (report.file_bytes > wanted.volume_bytes / 2)
        .then(|| format!("The database of {name} needs over half of a new volume. Next: raise storage.size"))
}

/// Returns why the last old member must stay: clients would have no member left.
pub(super) fn client_obstacle(world: &World, roster: &Roster, peer: &Peer) -> Option<String> {
    let is_last = roster.peers.iter().filter(|other| other.foreign).eq([peer]);
    if !is_last || safety::is_allowed(world, &peer.name) {
        return None;
    }

    let cluster = &world.cluster;
    if let Some(service) = world.adoption.services.first() {
        return Some(format!(
            "the Service {service} reaches only old members. Next: set the targetPort of its client port to 2379, and then run \
             `kubectl set selector service {service} retcd.io/cluster={cluster},retcd.io/role=voter`"
        ));
    }

    let service = world.adoption.member_services.first()?;
    Some(format!(
        "the Service {service} reaches only old members. Next: point its clients at the Service {cluster}. Then remove the \
         client port from {service}, or delete it if it has no other port. Do not change its selector, which peers may need"
    ))
}
