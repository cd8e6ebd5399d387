//! Applies the Services and the PodDisruptionBudget whenever they or their desired state have changed.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, PartialObjectMeta, Patch, PatchParams};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::context::Operator;
use super::observe::is_of;
use super::secrets::{Missing, name_taken, problem};
use crate::api::{EtcdCluster, names};
use crate::objects::drift::Desired;
use crate::objects::{self, fingerprint};
use crate::plan::{Next, Step, World, last_copy, safety};

pub async fn keep(
    operator: &Operator,
    cluster: &EtcdCluster,
    world: &World,
    next: &Next,
) -> Result<(), Missing> {
    let (name, uid) = (cluster.name_any(), cluster.uid().unwrap_or_default());
    let services = [objects::services::peers(cluster), objects::services::clients(cluster)];
    let budget = budget(operator, cluster, world, next);
    let text = serde_json::to_vec(&(&services, &budget)).unwrap_or_default();
    let state = |versions: &[Option<String>]| fingerprint(&[&text, format!("{versions:?}").as_bytes()]);

    let caches = &operator.caches;
    let cached = [
        version(&caches.services, cluster, &names::peers(&name)),
        version(&caches.services, cluster, &name),
        version(&caches.budgets, cluster, &name),
    ];
    if operator.remember(&uid, |memory| memory.standing == state(&cached)) {
        return Ok(());
    }

    // A Service that is rejected, as for an invalid label, must not keep the budget from closing.
    let peers = apply(operator, cluster, &services[0]).await;
    let clients = apply(operator, cluster, &services[1]).await;
    let budget = match &budget {
        Some(budget) => apply(operator, cluster, budget).await?,
        None if version(&caches.budgets, cluster, &name).is_some() => {
            operator.api::<PodDisruptionBudget>(cluster).delete_opt(&name, &DeleteParams::default()).await?;
            None
        }
        None => None,
    };

    let applied = [peers?, clients?, budget];
    operator.remember(&uid, |memory| memory.standing = state(&applied));
    Ok(())
}

fn budget(
    operator: &Operator,
    cluster: &EtcdCluster,
    world: &World,
    next: &Next,
) -> Option<PodDisruptionBudget> {
    let voters = world.roster.as_ref().map_or(0, |roster| roster.voters().count());
    let obstacle = operator.remember(&cluster.uid().unwrap_or_default(), |memory| {
        // A failed request for the member list is no reason to open the budget.
        if world.roster.is_some() || world.is_without_quorum() {
            memory.drain_obstacle = safety::drain_obstacle(world);
        }
        memory.drain_obstacle.clone()
    });
    let last_copy = last_copy::any_obstacle(world);
    let Some(reason) = last_copy.clone().or(obstacle) else {
        return objects::services::budget(cluster, voters);
    };

    // The verdict for the operator's own eviction covers only that pod.
    let exempt = if let Next::Do(Step::EvictPod { name, .. }, _) = next { Some(name) } else { None };
    let mut budget =
        objects::services::closed_budget(cluster, voters.max(world.current().count()), &reason, exempt);

    // A pod keeps its terminating PVC even if it is not ready.
    if last_copy.is_some() {
        budget.spec.get_or_insert_default().unhealthy_pod_eviction_policy =
            Some("IfHealthyBudget".to_owned());
    }
    Some(budget)
}

fn version<K>(store: &Store<PartialObjectMeta<K>>, cluster: &EtcdCluster, name: &str) -> Option<String>
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    store.get(&ObjectRef::new(name).within(&cluster.namespace().unwrap_or_default()))?.resource_version()
}

/// Returns the resource version of the applied object.
async fn apply<K>(operator: &Operator, cluster: &EtcdCluster, object: &K) -> Result<Option<String>, Missing>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Desired
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned,
{
    let api = operator.api::<K>(cluster);
    let name = object.name_any();
    let kind = K::kind(&());

    if let Some(old) = api.get_opt(&name).await? {
        if !is_of(&old, cluster) {
            let message = format!(
                "The {kind} {name} already exists and does not belong to this cluster. Next: rename the cluster, or delete that {kind} if nothing uses it"
            );
            return Err(name_taken(&old, cluster, message));
        }
        revert_changes(operator, cluster, object, &old).await?;
    }

    let parameters = PatchParams::apply(names::MANAGER).force();
    let applied = api.patch(&name, &parameters, &Patch::Apply(object)).await?;
    if let Some(defect) = object.defect(&applied) {
        let message = format!("The {kind} {name} has {defect}. Next: take that change back");
        return Err(problem("ChangedByOthers", message));
    }
    Ok(applied.resource_version())
}

async fn revert_changes<K>(
    operator: &Operator,
    cluster: &EtcdCluster,
    object: &K,
    old: &K,
) -> Result<(), Missing>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Desired
        + Clone
        + Debug
        + DeserializeOwned,
{
    let Some(spec) = object.repair(old) else { return Ok(()) };
    let name = object.name_any();

    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": old.resource_version()}, "spec": spec}));
    let repaired = operator.api::<K>(cluster).patch(&name, &PatchParams::default(), &patch).await?;

    if object.repair(&repaired).is_none() {
        let text = format!("reverted a change to the {} {name} with the patch {spec}", K::kind(&()));
        operator.publish_event(cluster, true, "ChangeReverted", &text).await;
    }
    Ok(())
}
