//! Reads the evidence for [`crate::plan::origins`], and makes the writes that it asks for.

use client::proto::etcdserverpb as pb;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::Failed;
use super::act::StepContext;
use super::context::Operator;
use super::observe::Objects;
use crate::api::{EtcdCluster, names};
use crate::objects::volume::VolumeRecord;
use crate::plan::origins::{Origins, Update, VolumeOrigin};

pub fn observe(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
    list: &[pb::Member],
) -> Origins {
    let name = cluster.name_any();
    let in_peer_urls =
        list.iter().filter_map(|entry| Some((entry.id, in_peer_url(&name, entry.peer_ur_ls.first()?)?)));

    let volumes = objects.volumes.iter().map(|volume| {
        let recorded = volume.annotations().get(names::NAMESPACE).cloned();
        (volume.name_any(), VolumeOrigin { recorded, of_original: of_original(operator, volume) })
    });

    Origins {
        namespace: cluster.namespace().unwrap_or_default(),
        in_peer_urls: in_peer_urls.collect(),
        volumes: volumes.collect(),
    }
}

fn in_peer_url(cluster: &str, url: &str) -> Option<String> {
    let (_, rest) = url.split_once(&format!(".{}.", names::peers(cluster)))?;
    Some(rest.split_once(".svc")?.0.to_owned())
}

/// A PVC may name no namespace, but a copy still names the UID of its original.
fn of_original(operator: &Operator, volume: &PersistentVolumeClaim) -> Option<String> {
    let uid =
        VolumeRecord::of(volume)?.record.volume.filter(|uid| volume.metadata.uid.as_ref() != Some(uid))?;
    let is_original = |other: &PersistentVolumeClaim| {
        other.metadata.uid.as_ref() == Some(&uid) && other.metadata.namespace != volume.metadata.namespace
    };

    operator.caches.volumes.state_filter(is_original).first()?.namespace()
}

impl StepContext<'_> {
    pub async fn record_origins(&self) -> Result<(), Failed> {
        for update in self.seen.origins.updates(&self.seen.world, &self.seen.constraints) {
            match update {
                Update::PeerUrl { name, id } => {
                    let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![self.peer_url(&name)] };
                    self.client()?.call(request).await.map_err(|error| Failed::Other(error.to_string()))?;
                }
                Update::Volume { name, namespace } => self.record_namespace(&name, namespace).await?,
            }
        }
        Ok(())
    }

    async fn record_namespace(&self, name: &str, namespace: Option<String>) -> Result<(), Failed> {
        let version = self.volume(name).expect("only observed PVCs are updated").resource_version();
        let metadata = json!({"resourceVersion": version, "annotations": {names::NAMESPACE: namespace}});

        match self.patch::<PersistentVolumeClaim>(name, json!({"metadata": metadata})).await {
            // The PVC has changed, which causes another reconcile.
            Err(failed) if matches!(failed.code(), 404 | 409) => Ok(()),
            patched => patched,
        }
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
