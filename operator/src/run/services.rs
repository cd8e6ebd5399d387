//! Applies the Services and the PodDisruptionBudget when they are missing or their desired state has changed.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, PartialObjectMeta, Patch, PatchParams};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Operator;
use super::observe::is_of;
use super::secrets::Missing;
use crate::api::{EtcdCluster, names};
use crate::objects::{self, fingerprint};
use crate::plan::report::Problem;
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
    let wanted = fingerprint(&[&text]);
    let caches = &operator.caches;
    let are_there = has(&caches.services, cluster, &names::peers(&name))
        && has(&caches.services, cluster, &name)
        && has(&caches.budgets, cluster, &name) == budget.is_some();
    if are_there && operator.remember(&uid, |memory| memory.standing == wanted) {
        return Ok(());
    }

    // A Service that is rejected, as for an invalid label, must not keep the budget from closing.
    let mut applied = Ok(());
    for service in &services {
        applied = applied.and(apply(operator, cluster, service).await);
    }
    match &budget {
        Some(budget) => apply(operator, cluster, budget).await?,
        None if has(&caches.budgets, cluster, &name) => {
            let budgets: Api<PodDisruptionBudget> = api(operator, cluster);
            budgets.delete_opt(&name, &DeleteParams::default()).await?;
        }
        None => {}
    }
    applied?;

    operator.remember(&uid, |memory| memory.standing = wanted);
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

fn api<K>(operator: &Operator, cluster: &EtcdCluster) -> Api<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default())
}

fn has<K>(store: &Store<PartialObjectMeta<K>>, cluster: &EtcdCluster, name: &str) -> bool
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    store.get(&ObjectRef::new(name).within(&cluster.namespace().unwrap_or_default())).is_some()
}

async fn apply<K>(operator: &Operator, cluster: &EtcdCluster, object: &K) -> Result<(), Missing>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned,
{
    let (api, name) = (api::<K>(operator, cluster), object.name_any());
    if let Some(old) = api.get_metadata_opt(&name).await?
        && !is_of(&old, cluster)
    {
        let kind = K::kind(&());
        let message = format!(
            "The {kind} {name} already exists and does not belong to this cluster. Next: rename the cluster, or delete that {kind} if nothing uses it"
        );
        return Err(Missing::Problem(Problem { reason: "NameTaken", message }));
    }
    let parameters = PatchParams::apply(names::MANAGER).force();
    api.patch(&name, &parameters, &Patch::Apply(object)).await?;
    Ok(())
}
