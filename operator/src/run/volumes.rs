//! Keeps the labels and annotations of the members' PVCs up to date.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};

use super::Failed;
use super::context::Operator;
use super::observe::Objects;
use crate::api::EtcdCluster;
use crate::objects::volume::metadata_patch;

pub async fn update_metadata(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
) -> Result<(), Failed> {
    let volumes: Api<PersistentVolumeClaim> =
        Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default());

    for volume in &objects.volumes {
        let name = volume.name_any();
        let has_member = objects.members.iter().any(|member| member.name_any() == name);
        let Some(patch) = metadata_patch(cluster, volume).filter(|_| has_member) else { continue };

        match volumes.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
            // The PVC has changed, which causes another reconcile.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            patched => drop(patched?),
        }
    }
    Ok(())
}
