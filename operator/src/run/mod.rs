//! The reconcile loop: observes each cluster, asks [`plan`](crate::plan) for the next step, and executes it.
//!
//! Observing is cheap, because Kubernetes objects come from watch caches. Before each step they are read again from the
//! API server, so that no step is based on stale data. Only the operator that holds the Lease acts.

mod accounts;
mod act;
mod admission;
mod adopted;
mod backup;
mod caches;
mod certificates;
mod cluster;
pub(crate) mod context;
mod credentials;
#[cfg(test)]
mod fake_member;
mod labels;
mod leader_election;
mod log;
pub(crate) mod members;
pub(crate) mod metrics;
#[cfg(test)]
pub(crate) mod mock;
mod observe;
mod origins;
mod orphans;
mod ownership;
mod placement;
mod pod_status;
mod pods;
mod quotas;
mod refusals;
mod repeated_restores;
mod reports;
mod restore;
mod secrets;
mod services;
mod settings;
mod status;
#[cfg(test)]
mod tests;
mod undeclared;
mod unreadable;
mod upgrade_check;
mod volumes;
mod web;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{FutureExt as _, StreamExt as _};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use kube::runtime::controller::{self, Action, applier};
use kube::runtime::reflector::ObjectRef;
use tokio::sync::watch;

use crate::api::{BackupKind, EtcdCluster};

pub use context::{Operator, Settings};

/// The maximum number of concurrent reconciles.
const MAX_CONCURRENT_RECONCILES: u16 = 16;
/// The requeue interval after an unexpected error.
const RETRY: Duration = Duration::from_secs(5);
/// The timeout of one reconcile. Without it, a request to an API server that died would block the cluster's reconciles
/// forever.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait before reconciling a cluster again if its namespace is being deleted. Such a namespace rejects new
/// objects and will soon be gone.
const TERMINATING_NAMESPACE_DELAY: Duration = Duration::from_secs(10);

/// Runs the operator until it loses the Lease or `stop` becomes true.
///
/// # Errors
/// Fails if the Kubernetes client cannot be configured, the port is in use, or the Lease is lost.
pub async fn run(settings: Settings, mut stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    // The client would repeat a refused eviction for minutes, long after the verdict that allowed it.
    let mut config = kube::Config::infer().await?;
    config.default_retry = false;
    let client = kube::Client::try_from(config)?;
    let metrics = Arc::new(metrics::Metrics::default());
    let web = web::serve(&settings.listen, metrics.clone()).await?;
    tokio::spawn(web);
    let mut lease = leader_election::Lease::new(client.clone(), &settings);
    log::info("", &format!("waiting for the leader election Lease {}", settings.lease_name()));
    tokio::select! {
        () = lease.acquire() => {}
        _ = stop.wait_for(|stop| *stop) => return Ok(()),
    }
    log::info("", "acquired the leader election Lease; starting to reconcile");
    metrics.lead(true);
    let operator = Arc::new(Operator::new(client, settings, metrics));
    let work = work(operator);
    let ended = tokio::select! {
        () = work => Err(anyhow::anyhow!("the watches of Kubernetes objects have ended unexpectedly")),
        () = lease.keep() => Err(anyhow::anyhow!("lost the leader election Lease: another operator takes over")),
        _ = stop.wait_for(|stop| *stop) => Ok(()),
    };
    if ended.is_ok() {
        lease.release().await;
    }
    ended
}

/// Runs the controllers for clusters and backups.
async fn work(operator: Arc<Operator>) {
    let (clusters, backups) = caches::follow(&operator);
    let config = || controller::Config::default().concurrency(MAX_CONCURRENT_RECONCILES);
    let clusters = applier(
        |cluster, operator: Arc<Operator>| async move { reconcile(&operator, &cluster).await }.boxed(),
        |cluster, error: &Failed, operator: Arc<Operator>| {
            log::warn(&log::name(&*cluster), &error.to_string());
            operator.counters.failed();
            Action::requeue(RETRY)
        },
        operator.clone(),
        operator.caches.clusters.clone(),
        clusters,
        config(),
    );
    let backups = applier(
        |backup, operator: Arc<Operator>| {
            // A full backup has no timeout, because its duration depends on the size of the database.
            let limit = (backup.spec.kind != BackupKind::Full).then_some(RECONCILE_TIMEOUT);
            async move { within(limit, backup::reconcile(&operator, &backup)).await }.boxed()
        },
        |backup, error: &Failed, operator: Arc<Operator>| {
            log::warn(&log::name(&*backup), &error.to_string());
            operator.counters.failed();
            Action::requeue(RETRY)
        },
        operator.clone(),
        operator.caches.backups.clone(),
        backups,
        config(),
    );
    // The controller reports a deleted cluster as an `ObjectNotFound` error.
    let clusters = clusters.for_each(|result| {
        let operator = operator.clone();
        async move {
            if let Err(controller::Error::ObjectNotFound(gone)) = result {
                forget_cluster(&operator, &gone).await;
            }
        }
    });
    tokio::join!(clusters, backups.for_each(|_| async {}));
}

/// Cleans up after a cluster that was deleted or never existed.
async fn forget_cluster(operator: &Operator, cluster: &ObjectRef<DynamicObject>) {
    let namespace = cluster.namespace.as_deref().unwrap_or_default();
    operator.counters.lose(namespace, &cluster.name);
    operator.forget(cluster.extra.uid.as_deref().unwrap_or_default());
    if let Err(error) = restore::without_cluster(operator, namespace, &cluster.name).await {
        log::warn(&format!("{namespace}/{}", cluster.name), &error.to_string());
    }
}

/// Reconciles a cluster, unless its namespace is terminating or another installation manages it.
async fn reconcile(operator: &Operator, cluster: &EtcdCluster) -> Result<Action, Failed> {
    let uid = cluster.uid().unwrap_or_default();
    let skipped_until = operator.remember(&uid, |memory| memory.rests_until);
    if let Some(remaining) = skipped_until.and_then(|until| until.checked_duration_since(Instant::now())) {
        return Ok(Action::requeue(remaining));
    }

    let result = within(Some(RECONCILE_TIMEOUT), async {
        match ownership::claim_or_find_other(operator, cluster).await? {
            None => cluster::reconcile(operator, cluster).await,
            Some(other) => {
                report_other_operator(operator, cluster, &other).await;
                Ok(Action::requeue(ownership::GONE_AFTER / 4))
            }
        }
    });
    match result.await {
        Err(failed) if failed.is_namespace_leaving() => {
            operator.remember(&uid, |memory| {
                memory.rests_until = Some(Instant::now() + TERMINATING_NAMESPACE_DELAY)
            });
            Ok(Action::requeue(TERMINATING_NAMESPACE_DELAY))
        }
        result => result,
    }
}

/// Reports once that another installation manages the cluster.
async fn report_other_operator(operator: &Operator, cluster: &EtcdCluster, other: &str) {
    let text = format!(
        "The operator with the lease {other} manages this cluster, so the operator with the lease {} ignores it. Next: remove one of \
         the two operators, or give each its own --namespace. If the managing operator is gone, this operator takes over within a minute. To force the takeover, run: kubectl \
         patch etcd {} --subresource status --type merge -p '{{\"status\":{{\"operator\":null}}}}'",
        operator.settings.lease(),
        cluster.name_any()
    );
    let uid = cluster.uid().unwrap_or_default();
    if operator.remember(&uid, |memory| memory.record_warning(&text)) {
        log::warn(&log::name(cluster), &text);
        operator.publish_event(cluster, true, "LookedAfterByOthers", &text).await;
    }
}

async fn within(
    limit: Option<Duration>,
    work: impl Future<Output = Result<Action, Failed>>,
) -> Result<Action, Failed> {
    let Some(limit) = limit else { return work.await };
    let late = |_| {
        Err(Failed::Other(format!(
            "the reconcile timed out after {} s: the API server may be unresponsive",
            limit.as_secs()
        )))
    };
    tokio::time::timeout(limit, work).await.unwrap_or_else(late)
}

/// The error of a failed reconcile.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("{}", explain(.0))]
    Api(#[from] kube::Error),
    #[error("{0}")]
    Other(String),
}

impl Failed {
    /// Returns whether the request failed because the namespace is terminating.
    pub fn is_namespace_leaving(&self) -> bool {
        let Self::Api(kube::Error::Api(status)) = self else { return false };
        let causes = status.details.iter().flat_map(|details| &details.causes);
        causes.into_iter().any(|cause| cause.reason == "NamespaceTerminating")
    }

    /// Returns whether the API server rejected the request, and will keep doing so until something is changed.
    pub fn is_refusal(&self) -> bool {
        matches!(self.code(), 400..=408 | 410..=428) && !self.is_namespace_leaving()
    }

    /// Returns whether a failed request has certainly not created its object. After a timeout or a server error it may
    /// have, except for the status 500 that an unreachable webhook causes.
    fn is_certainly_not_created(&self) -> bool {
        self.is_refusal() || (self.code() == 500 && self.to_string().contains("webhook"))
    }

    /// Returns the HTTP status of the API server's response, or 0 if there was none.
    pub fn code(&self) -> u16 {
        match self {
            Self::Api(kube::Error::Api(status)) => status.code,
            _ => 0,
        }
    }
}

/// Describes an API error, using the API server's own message if it responded.
pub(crate) fn explain(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.message.contains("page not found") => {
            "the CRDs are not installed: apply the CRDs of this release".to_owned()
        }
        kube::Error::Api(status) => status.message.clone(),
        other => format!("the API server does not answer: {other}"),
    }
}
