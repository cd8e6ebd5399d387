//! Finds the objects of members after another tool has removed the metadata by which the operator lists them. Such a PVC
//! would otherwise count as lost.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Patch, PatchParams};
use kube::{Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::context::Operator;
use super::observe::{Objects, is_of};
use super::{Failed, log};
use crate::api::{EtcdCluster, names};
use crate::objects::volume;

/// Looks up the missing PVCs and pods by name, repairs them, and adds them to `objects`.
pub async fn find_unlisted(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &mut Objects,
) -> Result<(), Failed> {
    let epoch = cluster.status.as_ref().map_or(0, |status| status.epoch);

    for member in &objects.members {
        let name = member.name_any();
        repair(operator, cluster, &**member, None).await;

        if member.spec.volume.is_some()
            && !objects.volumes.iter().any(|volume| volume.name_any() == name)
            && let Some(found) = operator.api::<PersistentVolumeClaim>(cluster).get_opt(&name).await?
            && found.uid() == member.spec.volume
        {
            let record = volume::volume(cluster, &name, &member.spec).annotations_mut().remove(names::MEMBER);
            let missing = record.filter(|_| !found.annotations().contains_key(names::MEMBER));
            objects.volumes.push(Arc::new(repair(operator, cluster, &found, missing).await.unwrap_or(found)));
        }

        if member.spec.begun
            && member.spec.epoch == epoch
            && !objects.pods.iter().any(|pod| pod.name_any() == name)
            && let Some(found) = operator.api::<Pod>(cluster).get_opt(&name).await?
            && is_of(&found, cluster)
        {
            objects.pods.push(Arc::new(repair(operator, cluster, &found, None).await.unwrap_or(found)));
        }
    }
    Ok(())
}

/// Puts back the cluster's label, and the annotation of a PVC. Returns the object if it was changed.
async fn repair<K>(
    operator: &Operator,
    cluster: &EtcdCluster,
    object: &K,
    record: Option<String>,
) -> Option<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let is_intact = object.labels().get(names::CLUSTER) == Some(&cluster.name_any()) && record.is_none();
    if is_intact || cluster.spec.paused {
        return None;
    }

    let mut metadata =
        json!({"resourceVersion": object.resource_version(), "labels": {names::CLUSTER: cluster.name_any()}});
    if let Some(record) = record {
        metadata["annotations"] = json!({names::MEMBER: record});
    }

    let name = object.name_any();
    let what = format!("the retcd.io metadata of the {} {name}", K::kind(&()));
    let patch = Patch::Merge(json!({"metadata": metadata}));
    match operator.api::<K>(cluster).patch(&name, &PatchParams::default(), &patch).await {
        Ok(repaired) => {
            operator.publish_event(cluster, true, "ChangeReverted", &format!("restored {what}")).await;
            Some(repaired)
        }
        Err(error) => {
            log::warn(&log::name(cluster), &format!("cannot restore {what}: {}", Failed::from(error)));
            None
        }
    }
}
