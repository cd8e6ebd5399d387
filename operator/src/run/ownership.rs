//! Decides which installation manages a cluster when several operator installations watch it.
//!
//! Each installation has its own Lease, so leader election alone would let both act. The first one writes the name of
//! its Lease into the cluster's status. The others ignore the cluster as long as that Lease is renewed.

use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::Failed;
use super::context::Operator;
use crate::api::EtcdCluster;

/// An installation counts as gone when its Lease has not been renewed for this long. An operator restart takes less
/// time.
pub const GONE_AFTER: Duration = Duration::from_secs(60);

fn noted(cluster: &EtcdCluster) -> Option<&str> {
    cluster.status.as_ref()?.operator.as_deref()
}

/// Returns whether the cluster's status names this installation as its operator.
pub fn manages(operator: &Operator, cluster: &EtcdCluster) -> bool {
    noted(cluster) == Some(&operator.settings.lease())
}

/// If another running operator installation manages the cluster, returns the name of its Lease. Otherwise claims the
/// cluster for this installation and returns `None`.
pub async fn claim_or_find_other(
    operator: &Operator,
    cluster: &EtcdCluster,
) -> Result<Option<String>, Failed> {
    if manages(operator, cluster) {
        return Ok(None);
    }
    if let Some(other) = noted(cluster)
        && may_be_running(operator, cluster, other).await?
    {
        return Ok(Some(other.to_owned()));
    }
    // If two installations claim the cluster at once, the precondition rejects one of them.
    let version = cluster.resource_version();
    let status = json!({"operator": operator.settings.lease()});
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}, "status": status}));
    let clusters: Api<EtcdCluster> =
        Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default());
    clusters.patch_status(&cluster.name_any(), &PatchParams::default(), &patch).await?;
    Ok(None)
}

/// Returns false once this process has seen the same renewal time, or no Lease, for [`GONE_AFTER`]. It measures that
/// itself, because the clock of the other installation may differ.
async fn may_be_running(operator: &Operator, cluster: &EtcdCluster, lease: &str) -> Result<bool, Failed> {
    let Some((namespace, name)) = lease.split_once('/') else { return Ok(false) };
    let leases: Api<Lease> = Api::namespaced(operator.client.clone(), namespace);
    let renewed = match leases.get_opt(name).await {
        Ok(lease) => lease.and_then(|lease| lease.spec?.renew_time),
        // Without permission to read the Lease, assume that the other installation is alive.
        Err(kube::Error::Api(status)) if status.code == 403 => return Ok(true),
        Err(error) => return Err(error.into()),
    };
    let uid = cluster.uid().unwrap_or_default();
    Ok(operator.remember(&uid, |memory| match &memory.other {
        Some((known, since)) if *known == renewed => since.elapsed() < GONE_AFTER,
        _ => {
            memory.other = Some((renewed, Instant::now()));
            true
        }
    }))
}
