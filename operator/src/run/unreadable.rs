//! Isolates and reports custom resources that the API server has accepted, but the operator cannot decode. Kubernetes
//! does not enforce every format in a schema, such as `int32`.

use std::fmt::Debug;
use std::future::ready;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::DeserializeGuard;
use kube::core::error_boundary::InvalidObject;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::context::Operator;
use super::metrics::Metrics;
use super::observe::is_of;
use super::{Failed, log, status};
use crate::api::{EtcdCluster, EtcdMember, EtcdRestore};
use crate::plan::report::{Finding, Problem};

const REASON: &str = "Unreadable";

/// Watches the readable objects of a kind. An object that becomes unreadable leaves `cache`, so that the operator does not
/// act on its earlier version.
pub fn watch<K>(
    operator: &Arc<Operator>,
    api: Api<DeserializeGuard<K>>,
    cache: Store<K>,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send + use<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    let operator = operator.clone();

    watcher(api, watcher::Config::default()).try_filter_map(move |event| {
        if let Event::Apply(DeserializeGuard(Err(invalid)))
        | Event::InitApply(DeserializeGuard(Err(invalid))) = &event
        {
            tokio::spawn(report::<K>(operator.clone(), invalid.clone()));
        }
        if K::kind(&()) == EtcdCluster::kind(&()) {
            count(&operator.counters, &event);
        }
        ready(Ok(readable(event, &cache)))
    })
}

/// Keeps the metrics of unreadable clusters up to date.
pub(super) fn count<K: Resource>(metrics: &Metrics, event: &Event<DeserializeGuard<K>>) {
    let (cluster, is_unreadable) = match event {
        // The list that follows does not mention the clusters that were deleted meanwhile.
        Event::Init => return metrics.clear_unreadable(),
        Event::InitDone => return,
        Event::Apply(cluster) | Event::InitApply(cluster) => (cluster, cluster.0.is_err()),
        Event::Delete(cluster) => (cluster, false),
    };
    metrics.set_unreadable(&cluster.namespace().unwrap_or_default(), &cluster.name_any(), is_unreadable);
}

pub(super) fn readable<K: Resource<DynamicType = ()> + Clone>(
    event: Event<DeserializeGuard<K>>,
    cache: &Store<K>,
) -> Option<Event<K>> {
    match event {
        Event::Init => Some(Event::Init),
        Event::InitDone => Some(Event::InitDone),
        Event::InitApply(object) => object.0.ok().map(Event::InitApply),
        Event::Apply(DeserializeGuard(Ok(object))) => Some(Event::Apply(object)),
        Event::Delete(DeserializeGuard(Ok(object))) => Some(Event::Delete(object)),
        Event::Apply(invalid) | Event::Delete(invalid) => {
            let earlier = cache.get(&ObjectRef::new(&invalid.name_any()).within(&invalid.namespace()?))?;
            Some(Event::Delete(K::clone(&earlier)))
        }
    }
}

/// Returns the members of `cluster`. Fails if one is unreadable, because no step is safe without its record.
pub async fn members(
    operator: &Operator,
    cluster: &EtcdCluster,
    listed: Vec<DeserializeGuard<EtcdMember>>,
) -> Result<Vec<EtcdMember>, Failed> {
    let mut members = Vec::new();

    for member in listed.into_iter().filter(|member| is_of(member, cluster)) {
        match member.0 {
            Ok(member) => members.push(member),
            Err(invalid) => return Err(halt(operator, cluster, describe::<EtcdMember>(&invalid)).await),
        }
    }
    Ok(members)
}

/// Returns the readable restores. Fails if one that is being downloaded is unreadable, because it would otherwise count as
/// cancelled, and its PVC would be deleted. Any other has no effect, and the watch reports it.
pub fn restores(
    members: &[EtcdMember],
    listed: Vec<DeserializeGuard<EtcdRestore>>,
) -> Result<Vec<EtcdRestore>, Problem> {
    let filling = || members.iter().filter(|member| member.spec.filling && !member.spec.leaving);
    let mut restores = Vec::new();

    for restore in listed {
        match restore.0 {
            Ok(restore) => restores.push(restore),
            Err(invalid) if filling().any(|member| member.spec.restore == invalid.metadata.uid) => {
                return Err(Problem { reason: REASON, message: describe::<EtcdRestore>(&invalid) });
            }
            Err(_) => {}
        }
    }
    Ok(restores)
}

/// Reports why the cluster is not reconciled, and returns the error that ends the reconcile.
async fn halt(operator: &Operator, cluster: &EtcdCluster, text: String) -> Failed {
    let namespace = cluster.namespace().unwrap_or_default();
    operator.counters.cluster(&namespace, &cluster.name_any(), &findings(&text));

    match write_status(operator, cluster, &text).await {
        Ok(_) => Failed::Other(text),
        Err(failed) => failed,
    }
}

fn describe<K: Resource<DynamicType = ()>>(invalid: &InvalidObject) -> String {
    let name = invalid.metadata.name.as_deref().unwrap_or_default();
    format!(
        "The operator cannot read the {} {name}, and does not act on it: {:.300}. Next: correct that value",
        K::kind(&()),
        invalid.error
    )
}

async fn report<K: Resource<DynamicType = ()>>(operator: Arc<Operator>, invalid: InvalidObject) {
    let text = describe::<K>(&invalid);
    let object = DeserializeGuard::<K>(Err(invalid));
    log::warn(&log::name(&object), &text);

    // The conditions of a backup or a restore record that it has run, and must stay.
    if K::kind(&()) == EtcdCluster::kind(&()) {
        match write_status(&operator, &object, &text).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(failed) => log::warn(&log::name(&object), &failed.to_string()),
        }
    }
    operator.publish_event(&object, true, REASON, &text).await;
}

fn findings(text: &str) -> [Finding; 3] {
    let finding = |(kind, holds)| Finding { kind, holds, reason: REASON, message: text.to_owned() };
    [("Degraded", true), ("Stalled", true), ("Ready", false)].map(finding)
}

/// Replaces the conditions of a cluster, which the operator can no longer confirm. Returns whether it has written them.
async fn write_status(operator: &Operator, cluster: &impl Resource, text: &str) -> Result<bool, Failed> {
    let kind = ApiResource::erase::<EtcdCluster>(&());
    let clusters: Api<DynamicObject> =
        Api::namespaced_with(operator.client.clone(), &cluster.namespace().unwrap_or_default(), &kind);
    let current = clusters.get(&cluster.name_any()).await?;

    let (old, generation) = (&current.data["status"], cluster.meta().generation);
    let is_reported =
        old["conditions"][0]["message"] == text && old["observedGeneration"].as_i64() == generation;
    let is_managed_elsewhere =
        old["operator"].as_str().is_some_and(|lease| lease != operator.settings.lease());
    if is_reported || is_managed_elsewhere {
        return Ok(false);
    }

    let conditions = status::dated(&[], &findings(text), generation);
    let status = json!({"observedGeneration": generation, "summary": REASON, "conditions": conditions});
    let patch = json!({"metadata": {"resourceVersion": cluster.resource_version()}, "status": status});

    clusters.patch_status(&cluster.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    Ok(true)
}
