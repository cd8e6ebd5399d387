//! Decides which namespace the data of a member belongs to, and what its PVC is to record. `copies` acts on the result.

use std::collections::BTreeMap;

use super::step::Change;
use super::world::{Member, Volume, World};
use super::{Constraints, copies};

/// The evidence for the namespaces of the members' data.
#[derive(Clone, Debug)]
pub struct Origins {
    /// The cluster's own namespace.
    pub namespace: String,
    /// The namespace in each peer URL of the member list, by member ID.
    pub in_peer_urls: BTreeMap<u64, String>,
    pub volumes: BTreeMap<String, VolumeOrigin>,
}

/// The evidence that a PVC gives.
#[derive(Clone, Debug)]
pub struct VolumeOrigin {
    /// The namespace in its annotation.
    pub recorded: Option<String>,
    /// The namespace of the PVC that it was copied from, if the operator sees that PVC.
    pub of_original: Option<String>,
}

/// A write that precedes the next step.
#[derive(Debug, PartialEq, Eq)]
pub enum Update {
    /// Gives a member a peer URL in the cluster's namespace.
    PeerUrl { name: String, id: u64 },
    /// Sets or removes the annotation of a PVC.
    Volume { name: String, namespace: Option<String> },
}

impl Origins {
    /// Returns the namespace of a member's data, if there is evidence. The stored peer URL outranks the PVC.
    fn namespace_of(&self, world: &World, member: &Member) -> Option<&String> {
        let has_data = member.begun && !matches!(member.volume, Volume::Other { .. });
        if !has_data {
            return None;
        }

        let volume = self.volumes.get(&member.name)?;
        let stored = world.peer(member).and_then(|peer| self.in_peer_urls.get(&peer.id));

        stored.or(volume.recorded.as_ref()).or(volume.of_original.as_ref())
    }

    /// Returns the members whose data belongs to another namespace, and that namespace.
    pub(super) fn foreign(&self, world: &World) -> BTreeMap<String, String> {
        let foreign = |member: &Member| {
            let namespace =
                self.namespace_of(world, member).filter(|namespace| **namespace != self.namespace)?;
            Some((member.name.clone(), namespace.clone()))
        };
        world.members.iter().filter_map(foreign).collect()
    }

    /// Returns the writes that record the observed namespaces. A copy that is the only voter first gets a new peer URL.
    pub fn updates(&self, world: &World, constraints: &Constraints) -> Vec<Update> {
        if let Some(peer) =
            copies::sole_copied_voter(world, constraints).and_then(|member| world.peer(member))
        {
            return vec![Update::PeerUrl { name: peer.name.clone(), id: peer.id }];
        }

        let mut updates = Vec::new();
        for member in &world.members {
            let Some(observed) = self.namespace_of(world, member) else { continue };
            let volume = &self.volumes[&member.name];

            // The annotation keeps a copy of the PVC from starting in another namespace. A sole member without an
            // archive has nothing that its copy could disturb, so it gets none. But if it is itself a copy, and the
            // original still exists, it needs the annotation to start again.
            let is_sole_member =
                copies::single_member(world).is_some_and(|single| single.name == member.name);
            let wanted =
                if is_sole_member && volume.of_original.is_none() { None } else { Some(observed.clone()) };

            if wanted != volume.recorded {
                updates.push(Update::Volume { name: member.name.clone(), namespace: wanted });
            }
        }
        updates
    }
}

/// Returns whether a member's data has peer URLs of the cluster's namespace after this change.
pub fn gives_own_urls(change: &Change) -> bool {
    matches!(change, Change::Begin(_) | Change::Filled | Change::Raised(Ok(())))
}
