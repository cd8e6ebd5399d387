//! Finds out and records which namespace the data of a member belongs to. See [`crate::plan::copies`].

use std::collections::BTreeMap;

use client::proto::etcdserverpb as pb;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::Failed;
use super::act::StepContext;
use super::context::Operator;
use super::observe::Objects;
use crate::api::names;
use crate::objects::volume::VolumeRecord;
use crate::plan::{Member, Volume, World, copies};

/// Returns the namespace of each member for which there is evidence. The stored peer URL outranks the PVC.
pub fn observe(
    operator: &Operator,
    objects: &Objects,
    world: &World,
    list: &[pb::Member],
) -> BTreeMap<String, String> {
    let namespace = |member: &Member| {
        let entry = world.peer(member).and_then(|peer| list.iter().find(|entry| entry.id == peer.id));
        let stored = entry.and_then(|entry| in_peer_url(&world.cluster, entry.peer_ur_ls.first()?));
        let volume = objects.volumes.iter().find(|volume| volume.name_any() == member.name)?;

        stored
            .or_else(|| volume.annotations().get(names::NAMESPACE).cloned())
            .or_else(|| of_original(operator, volume))
    };

    let has_data = |member: &&Member| member.begun && !matches!(member.volume, Volume::Other { .. });
    world
        .members
        .iter()
        .filter(has_data)
        .filter_map(|member| Some((member.name.clone(), namespace(member)?)))
        .collect()
}

fn in_peer_url(cluster: &str, url: &str) -> Option<String> {
    let (_, rest) = url.split_once(&format!(".{}.", names::peers(cluster)))?;
    Some(rest.split_once(".svc")?.0.to_owned())
}

/// A PVC may name no namespace, but a copy still names the UID of its original.
fn of_original(operator: &Operator, volume: &PersistentVolumeClaim) -> Option<String> {
    let uid = VolumeRecord::of(volume)?.record.volume?;
    let is_original = |other: &PersistentVolumeClaim| {
        other.metadata.uid.as_ref() == Some(&uid) && other.metadata.namespace != volume.metadata.namespace
    };

    operator.caches.volumes.state_filter(is_original).first()?.namespace()
}

impl StepContext<'_> {
    /// Writes the observed namespaces to the PVCs. A moved sole voter first gets a peer URL in this namespace.
    pub async fn record_origins(&self) -> Result<(), Failed> {
        let world = &self.seen.world;
        if let Some(peer) =
            copies::moved_voter(world, &self.seen.constraints).and_then(|member| world.peer(member))
        {
            let request =
                pb::MemberUpdateRequest { id: peer.id, peer_ur_ls: vec![self.peer_url(&peer.name)] };
            return self
                .client()?
                .call(request)
                .await
                .map(drop)
                .map_err(|error| Failed::Other(error.to_string()));
        }

        for volume in &self.objects.volumes {
            let name = volume.name_any();
            let Some(namespace) = self.seen.namespaces.get(&name) else { continue };

            // Without the annotation, a copy whose original still exists would not start again.
            let is_movable = copies::single_member(world).is_some_and(|member| member.name == name)
                && of_original(self.operator, volume).is_none();
            let namespace = (!is_movable).then_some(namespace);
            if volume.annotations().get(names::NAMESPACE) == namespace {
                continue;
            }

            let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": {names::NAMESPACE: namespace}});
            match self.patch::<PersistentVolumeClaim>(&name, json!({"metadata": metadata})).await {
                // The PVC has changed, which causes another reconcile.
                Err(failed) if matches!(failed.code(), 404 | 409) => {}
                patched => patched?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_of_the_peer_service_shows_a_namespace() {
        for (url, namespace) in [
            ("http://demo-1.demo-peers.shop.svc:2380", Some("shop")),
            ("https://demo-1.demo-peers.svc.svc.cluster.local:2380", Some("svc")),
            ("http://old-0.old.shop.svc:2380", None),
            ("http://192.0.2.1:2380", None),
        ] {
            assert_eq!(in_peer_url("demo", url).as_deref(), namespace);
        }
    }
}
