//! The state that all reconciles share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Api, Client, Resource, ResourceExt as _};

use super::caches::Caches;
use super::members::Link;
use super::metrics::Metrics;
use super::secrets::Known;
use crate::api::{EtcdCluster, names};
use crate::objects::certificate::Pair;
use crate::plan::versions::Images;
use crate::plan::{self, Constraints, Next, RolloutSlots, Timers, Why, World};

/// A step that etcd has refused for longer than this is reported to the user.
const LONG: Duration = Duration::from_secs(60);

/// The operator's command-line settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The only namespace to manage, or `None` for all.
    pub namespace: Option<String>,
    /// The address of the health and metrics endpoints.
    pub listen: String,
    /// The namespace of the leader election Lease.
    pub lease_namespace: String,
    /// This process's identity in the Lease.
    pub identity: String,
    pub images: Images,
    /// The DNS domain of the Kubernetes cluster.
    pub domain: String,
    pub certificate_lifetime: Duration,
    pub ca_lifetime: Duration,
    /// The directory for the certificate files used to connect to members.
    pub scratch_dir: PathBuf,
}

impl Settings {
    /// Returns the name of the Lease. It includes the watched namespace, so that operators for different namespaces do
    /// not block each other.
    pub fn lease_name(&self) -> String {
        match &self.namespace {
            None => names::MANAGER.to_owned(),
            Some(namespace) => format!("{}-{namespace}", names::MANAGER),
        }
    }

    /// Returns `namespace/name` of the Lease, which identifies this installation.
    pub fn lease(&self) -> String {
        format!("{}/{}", self.lease_namespace, self.lease_name())
    }
}

pub struct Operator {
    pub client: Client,
    pub settings: Settings,
    pub caches: Caches,
    pub counters: Arc<Metrics>,
    memories: Mutex<BTreeMap<String, Memory>>,
    /// Limits how many clusters do a rolling restart at the same time. `None` until it is first used.
    rollout_slots: Mutex<Option<RolloutSlots>>,
}

/// Cached state of one cluster. Losing it is harmless.
#[derive(Default)]
pub struct Memory {
    pub link: Option<Arc<Link>>,
    /// The fingerprint of the Services and the PodDisruptionBudget that were last applied, with their resource versions.
    pub standing: String,
    /// Why the PodDisruptionBudget was closed when the members last answered.
    pub drain_obstacle: Option<String>,
    pub timers: Timers,
    /// The expansions of PVCs that were rejected, with the time and the reason.
    pub refused: BTreeMap<String, (Instant, String)>,
    /// The step that etcd currently refuses, the reason, and the time of the first refusal.
    refusal: Option<(&'static str, String, Instant)>,
    /// Whether the image's `etcdutl` accepts a new password only as an argument.
    pub has_old_tools: bool,
    /// The current wait message, and the time when it first appeared.
    pub waits: Option<(String, Instant)>,
    /// Secrets by name.
    pub secrets: BTreeMap<String, Known>,
    /// The fingerprint of the CA, and the operator's client certificate from that CA.
    pub own: Option<(String, Pair)>,
    /// The fingerprint of the cert-manager Certificates that were last applied.
    pub requested: String,
    /// If set, reconciles of the cluster are skipped until this time.
    pub rests_until: Option<Instant>,
    /// Set if another operator installation manages the cluster. It holds the renewal time in that installation's
    /// Lease, and the time at which this process first saw that value.
    pub other: Option<(Option<MicroTime>, Instant)>,
    /// The last logged message about a refused step, so that it is not logged again.
    pub not_yet: String,
    /// The message of the last warning event.
    pub told: String,
}

impl Memory {
    /// Records the message of a warning event. Returns whether it differs from the previous one.
    pub(super) fn record_warning(&mut self, message: &str) -> bool {
        std::mem::replace(&mut self.told, message.to_owned()) != message
    }

    /// Records the log message about a refused step. Returns whether it differs from the previous one.
    pub(super) fn record_not_yet(&mut self, message: &str) -> bool {
        std::mem::replace(&mut self.not_yet, message.to_owned()) != message
    }

    /// Records why etcd refused a step. `None` clears the record.
    pub fn record_refusal(&mut self, step: &'static str, refusal: Option<&str>) {
        let is_same =
            |(name, reason, _): &(&str, String, Instant)| *name == step && Some(reason.as_str()) == refusal;
        let new = || refusal.map(|reason| (step, reason.to_owned(), Instant::now()));
        self.refusal = self.refusal.take().filter(is_same).or_else(new);
    }

    /// Returns the reason, if etcd has refused this step for long enough to report it.
    pub fn lasting_refusal(&self, step: &str) -> Option<String> {
        let (name, reason, since) = self.refusal.as_ref()?;
        (*name == step && since.elapsed() > LONG).then(|| reason.clone())
    }
}

/// Returns whether the cluster's status reports a rolling restart.
fn says_rolling(cluster: &EtcdCluster) -> bool {
    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| condition.type_ == "Progressing" && condition.reason == Why::Rolling.name())
}

impl Operator {
    pub fn new(client: Client, settings: Settings, metrics: Arc<Metrics>) -> Self {
        Self {
            client,
            settings,
            caches: Caches::default(),
            counters: metrics,
            memories: Mutex::default(),
            rollout_slots: Mutex::default(),
        }
    }

    /// Returns the API for objects in the cluster's namespace.
    pub(super) fn api<K>(&self, cluster: &EtcdCluster) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.client.clone(), &cluster.namespace().unwrap_or_default())
    }

    /// Runs `action` on the cached state of the cluster with this UID.
    pub fn remember<R>(&self, uid: &str, action: impl FnOnce(&mut Memory) -> R) -> R {
        let mut memories = self.memories.lock().unwrap_or_else(PoisonError::into_inner);
        action(memories.entry(uid.to_owned()).or_default())
    }

    pub fn forget(&self, uid: &str) {
        self.memories.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
        if let Some(rollout_slots) = &mut *self.rollout_slots.lock().unwrap_or_else(PoisonError::into_inner) {
            rollout_slots.forget(uid);
        }
    }

    /// Returns the number of occupied rollout slots.
    #[cfg(test)]
    pub fn rollout_slots(&self) -> usize {
        self.rollout_slots.lock().expect("the lock is not poisoned").as_ref().map_or(0, RolloutSlots::count)
    }

    /// Plans the next step for a cluster, subject to the limit on concurrent rolling restarts.
    pub fn next(&self, cluster: &EtcdCluster, world: &mut World) -> Next {
        self.decide(cluster, world, &Constraints::default())
    }

    pub(super) fn decide(&self, cluster: &EtcdCluster, world: &mut World, constraints: &Constraints) -> Next {
        if cluster.spec.paused {
            return plan::decide(world, constraints);
        }
        let now = Instant::now();
        let mut rollout_slots = self.rollout_slots.lock().unwrap_or_else(PoisonError::into_inner);
        let rollout_slots = rollout_slots.get_or_insert_with(|| {
            let clusters = self.caches.clusters.state_filter(says_rolling);
            RolloutSlots::after(clusters.iter().filter_map(|cluster| cluster.uid()), now)
        });
        rollout_slots.decide(&cluster.uid().unwrap_or_default(), world, constraints, now)
    }

    /// Publishes an event on `object`. A failure is only logged.
    pub async fn publish_event<K: Resource<DynamicType = ()>>(
        &self,
        object: &K,
        is_bad: bool,
        reason: &str,
        text: &str,
    ) {
        let event = Event {
            type_: if is_bad { EventType::Warning } else { EventType::Normal },
            reason: reason.to_owned(),
            note: Some(text.chars().take(1000).collect()),
            action: reason.to_owned(),
            secondary: None,
        };
        // Use a new recorder for each event. A recorder merges events that have the same reason, and keeps only the
        // first text.
        let instance = Some(self.settings.identity.clone());
        let recorder =
            Recorder::new(self.client.clone(), Reporter { controller: names::MANAGER.to_owned(), instance });
        if let Err(error) = recorder.publish(&event, &object.object_ref(&())).await {
            super::log::warn("", &format!("cannot publish an event: {}", super::explain(&error)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_refusal_is_reported_until_it_ends() {
        let mut memory = Memory::default();
        memory.record_refusal("AddLearner", Some("unhealthy cluster"));
        assert_eq!(memory.lasting_refusal("AddLearner"), None);
        memory.refusal.as_mut().expect("it is noted").2 -= 2 * LONG;
        memory.record_refusal("AddLearner", Some("unhealthy cluster"));
        assert_eq!(memory.lasting_refusal("AddLearner").as_deref(), Some("unhealthy cluster"));
        assert_eq!(memory.lasting_refusal("Promote"), None);
        memory.record_refusal("AddLearner", None);
        assert_eq!(memory.lasting_refusal("AddLearner"), None);
    }
}
