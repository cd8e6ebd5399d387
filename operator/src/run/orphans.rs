//! Gives objects back to their cluster after `kubectl delete --cascade=orphan` or a namespace restore has removed their
//! owner references.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use kube::api::{Patch, PatchParams};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::context::Operator;
use super::{Failed, log};
use crate::api::{EtcdCluster, EtcdMember, names};
use crate::objects::volume::VolumeRecord;

/// Makes `cluster` the owner of the ownerless objects that the operator created for a cluster with its name.
pub async fn reclaim(operator: &Operator, cluster: &EtcdCluster) -> Result<(), Failed> {
    let caches = &operator.caches;

    for member in orphans(&caches.members, cluster) {
        claim(operator, cluster, &*member, restored_volume(operator, &member).unwrap_or(json!({}))).await?;
    }
    for pod in orphans(&caches.pods, cluster).iter().filter(|pod| pod.annotations().contains_key(names::RUN))
    {
        claim(operator, cluster, &**pod, json!({})).await?;
    }
    for service in orphans(&caches.services, cluster) {
        claim(operator, cluster, &*service, json!({})).await?;
    }
    for budget in orphans(&caches.budgets, cluster) {
        claim(operator, cluster, &*budget, json!({})).await?;
    }
    Ok(())
}

/// Returns whether the operator created this object for a cluster with this name, and it has no owner.
pub fn is_orphan<K: Resource>(object: &K, cluster: &EtcdCluster) -> bool {
    let labels = object.labels();
    object.owner_references().is_empty()
        && object.namespace() == cluster.namespace()
        && labels.get(names::CLUSTER) == Some(&cluster.name_any())
        && labels.get("app.kubernetes.io/managed-by").is_some_and(|manager| manager == names::MANAGER)
}

/// Only the operator's own names count, because users copy labels to their Services and debug pods.
fn orphans<K: Resource<DynamicType = ()> + Clone>(store: &Store<K>, cluster: &EtcdCluster) -> Vec<Arc<K>> {
    let own = cluster.name_any();
    let is_own_name =
        |name: String| name == own || name == names::peers(&own) || names::number(&own, &name).is_some();
    store.state_filter(|object| is_orphan(object, cluster) && is_own_name(object.name_any()))
}

/// Returns the patch that accepts the member's PVC under the new UID that a namespace restore has given it.
fn restored_volume(operator: &Operator, member: &EtcdMember) -> Option<Value> {
    let volume =
        operator.caches.volumes.get(&ObjectRef::new(&member.name_any()).within(&member.namespace()?))?;
    let is_same_member =
        member.spec.volume.is_some() && VolumeRecord::of(&volume)?.record.member_id == member.spec.member_id;
    is_same_member.then(|| json!({"spec": {"volume": volume.uid()}}))
}

async fn claim<K>(
    operator: &Operator,
    cluster: &EtcdCluster,
    object: &K,
    mut patch: Value,
) -> Result<(), Failed>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let namespace = cluster.namespace().unwrap_or_default();

    // The cache may not show yet that this very cluster is being deleted. It would then take the object with it.
    let clusters: Api<EtcdCluster> = Api::namespaced(operator.client.clone(), &namespace);
    let current = clusters.get(&cluster.name_any()).await?;
    if current.uid() != cluster.uid() || current.metadata.deletion_timestamp.is_some() {
        return Err(Failed::Other("the cluster was deleted during the reconcile".to_owned()));
    }

    patch["metadata"] = json!({"resourceVersion": object.resource_version(), "ownerReferences": [cluster.controller_owner_ref(&())]});
    let objects: Api<K> = Api::namespaced(operator.client.clone(), &namespace);
    objects.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;

    log::info(&log::name(cluster), &format!("reclaimed the {} {}", K::kind(&()), object.name_any()));
    Ok(())
}
