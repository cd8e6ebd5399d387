//! Watch-based caches of Kubernetes objects, and the mapping from a changed object to the cluster to reconcile.

use futures_util::stream::{SelectAll, select_all};
use futures_util::{Stream, StreamExt as _};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::PartialObjectMeta;
use kube::runtime::reflector::{ObjectRef, Store, store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

use super::context::Operator;
use super::{log, unreadable};
use crate::api::{EtcdBackup, EtcdCluster, EtcdMember, EtcdRestore, names};

type Queue<K> = Pin<Box<dyn Stream<Item = Result<ObjectRef<K>, Infallible>> + Send>>;
type Writer<K> = kube::runtime::reflector::store::Writer<K>;

pub struct Caches {
    pub clusters: Store<EtcdCluster>,
    pub backups: Store<EtcdBackup>,
    pub restores: Store<EtcdRestore>,
    pub members: Store<EtcdMember>,
    pub pods: Store<Pod>,
    pub volumes: Store<PersistentVolumeClaim>,
    /// Only the metadata of Secrets is cached.
    pub secrets: Store<PartialObjectMeta<Secret>>,
    pub services: Store<PartialObjectMeta<Service>>,
    pub budgets: Store<PartialObjectMeta<PodDisruptionBudget>>,
    writers: Mutex<Option<Writers>>,
}

struct Writers {
    clusters: Writer<EtcdCluster>,
    backups: Writer<EtcdBackup>,
    restores: Writer<EtcdRestore>,
    members: Writer<EtcdMember>,
    pods: Writer<Pod>,
    volumes: Writer<PersistentVolumeClaim>,
    secrets: Writer<PartialObjectMeta<Secret>>,
    services: Writer<PartialObjectMeta<Service>>,
    budgets: Writer<PartialObjectMeta<PodDisruptionBudget>>,
}

impl Default for Caches {
    fn default() -> Self {
        let (clusters, clusters_in) = store();
        let (backups, backups_in) = store();
        let (restores, restores_in) = store();
        let (members, members_in) = store();
        let (pods, pods_in) = store();
        let (volumes, volumes_in) = store();
        let (secrets, secrets_in) = store();
        let (services, services_in) = store();
        let (budgets, budgets_in) = store();
        let writers = Writers {
            clusters: clusters_in,
            backups: backups_in,
            restores: restores_in,
            members: members_in,
            pods: pods_in,
            volumes: volumes_in,
            secrets: secrets_in,
            services: services_in,
            budgets: budgets_in,
        };
        Self {
            clusters,
            backups,
            restores,
            members,
            pods,
            volumes,
            secrets,
            services,
            budgets,
            writers: Mutex::new(Some(writers)),
        }
    }
}

impl Caches {
    /// Waits until all caches have their initial contents.
    pub async fn wait(&self) {
        let _ = tokio::join!(
            self.restores.wait_until_ready(),
            self.members.wait_until_ready(),
            self.pods.wait_until_ready(),
            self.volumes.wait_until_ready(),
            self.secrets.wait_until_ready(),
            self.services.wait_until_ready(),
            self.budgets.wait_until_ready(),
        );
    }
}

/// Starts the watches. Returns the streams of clusters and backups to reconcile.
///
/// # Panics
/// Panics if it is called twice.
pub fn follow(operator: &Arc<Operator>) -> (SelectAll<Queue<EtcdCluster>>, Queue<EtcdBackup>) {
    let caches = &operator.caches;
    let writers = caches.writers.lock().unwrap_or_else(PoisonError::into_inner).take();
    let writers = writers.expect("the caches are followed once");
    let (client, namespace) = (&operator.client, operator.settings.namespace.as_deref());
    let all = watcher::Config::default;
    let with_cluster_label = || all().labels(names::CLUSTER);
    let clusters = caches.clusters.clone();
    let users = move |secret: &PartialObjectMeta<Secret>| users_of(&clusters, secret);
    // The last-applied annotation of `kubectl apply` contains the Secret's data, so annotations are dropped.
    let secrets = watcher(api(client, namespace), all())
        .modify(|secret: &mut PartialObjectMeta<Secret>| secret.annotations_mut().clear());
    let ordered = |restore: &EtcdRestore| {
        vec![ObjectRef::new(&restore.spec.cluster).within(&restore.namespace().unwrap_or_default())]
    };
    let queue = select_all([
        watch(
            unreadable::watch(operator, api(client, namespace), caches.clusters.clone()),
            writers.clusters,
            itself,
        ),
        watch(
            unreadable::watch(operator, api(client, namespace), caches.restores.clone()),
            writers.restores,
            ordered,
        ),
        watch(
            unreadable::watch(operator, api(client, namespace), caches.members.clone()),
            writers.members,
            owner,
        ),
        watch(watcher(api(client, namespace), with_cluster_label()), writers.pods, owner),
        watch(watcher(api(client, namespace), with_cluster_label()), writers.volumes, owner),
        watch(watcher(api(client, namespace), with_cluster_label()), writers.services, owner),
        watch(watcher(api(client, namespace), with_cluster_label()), writers.budgets, owner),
        watch(secrets, writers.secrets, users),
    ]);
    let backups = watch(
        unreadable::watch(operator, api(client, namespace), caches.backups.clone()),
        writers.backups,
        itself,
    );
    (queue, backups)
}

fn api<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

fn itself<K: Resource<DynamicType = ()>>(object: &K) -> Vec<ObjectRef<K>> {
    vec![ObjectRef::from_obj(object)]
}

/// Returns the cluster named by an object's label.
fn owner<K: Resource>(object: &K) -> Vec<ObjectRef<EtcdCluster>> {
    let name = object.labels().get(names::CLUSTER);
    let cluster = name.map(|name| ObjectRef::new(name).within(&object.namespace().unwrap_or_default()));
    cluster.into_iter().collect()
}

/// Returns the clusters that use or own a Secret.
fn users_of(
    clusters: &Store<EtcdCluster>,
    secret: &PartialObjectMeta<Secret>,
) -> Vec<ObjectRef<EtcdCluster>> {
    let (name, namespace) = (secret.name_any(), secret.namespace());
    let uses = |cluster: &EtcdCluster| {
        cluster.namespace() == namespace && super::secrets::names_of(cluster).contains(&name)
    };
    clusters.state_filter(uses).iter().map(|cluster| ObjectRef::from_obj(&**cluster)).collect()
}

fn watch<K, T>(
    events: impl Stream<Item = watcher::Result<watcher::Event<K>>> + Send + 'static,
    writer: Writer<K>,
    whom: impl Fn(&K) -> Vec<ObjectRef<T>> + Send + 'static,
) -> Queue<T>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
    T: Resource<DynamicType = ()> + Send + 'static,
{
    // Managed fields are about half of an object's size, and are never read from the cache.
    let events = events.default_backoff().modify(|object| object.managed_fields_mut().clear());
    queue(events.reflect(writer).touched_objects(), whom)
}

/// Maps changed objects to reconcile requests. Errors are logged and do not end the watch.
fn queue<K, T>(
    touched: impl Stream<Item = watcher::Result<K>> + Send + 'static,
    whom: impl Fn(&K) -> Vec<ObjectRef<T>> + Send + 'static,
) -> Queue<T>
where
    K: Send + 'static,
    T: Resource<DynamicType = ()> + Send + 'static,
{
    let affected = touched.map(move |touched| match touched {
        Ok(object) => whom(&object),
        Err(error) => {
            log::warn("", &format!("a watch was interrupted: {error}"));
            Vec::new()
        }
    });
    Box::pin(affected.flat_map(futures_util::stream::iter).map(Ok))
}
