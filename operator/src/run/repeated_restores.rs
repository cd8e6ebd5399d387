//! Recognises an EtcdRestore whose manifest is applied again, as by GitOps or from a backup of the namespace.
//!
//! | Since its first run | The evidence |
//! |---|---|
//! | Only the EtcdRestore was deleted | `status.restores` has its name |
//! | The EtcdCluster was re-created with it | Both were created at the same time |
//! | The EtcdCluster was re-created before it, with the earlier data | It lacks the UID of this EtcdCluster |
//!
//! A new EtcdRestore can lack the UID too, so in that case the planner still runs one that a recovery needs.

use std::sync::Arc;

use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::Failed;
use super::context::Operator;
use super::restore::created_at;
use crate::api::{EtcdCluster, EtcdRestore, KnownRestore, names};
use crate::objects::fingerprint;

/// An EtcdRestore that was created within this many seconds of its EtcdCluster comes from the same manifests.
const TOGETHER_SECONDS: i64 = 15;

/// Returns whether the restore must not run, for one of the first two reasons.
pub(super) fn is_reapplied(cluster: &EtcdCluster, restore: &EtcdRestore) -> bool {
    let is_together = created_at(restore) < created_at(cluster) + TOGETHER_SECONDS;
    let is_its_original = |earlier: &KnownRestore| {
        Some(&earlier.uid) != restore.metadata.uid.as_ref() && describes(earlier, restore)
    };

    is_together || known(cluster).iter().any(is_its_original)
}

/// Returns whether the restore may have run for the cluster from which this one has its data.
pub(super) fn may_be_inherited(cluster: &EtcdCluster, restore: &EtcdRestore) -> bool {
    cluster.status.as_ref().is_some_and(|status| status.inherited_data)
        && restore.annotations().get(names::CLUSTER_UID) != cluster.metadata.uid.as_ref()
}

/// Records the restores that are new, whatever becomes of them. Returns the cluster with its current status.
pub(super) async fn record(
    operator: &Operator,
    cluster: &EtcdCluster,
    restores: &[Arc<EtcdRestore>],
) -> Result<EtcdCluster, Failed> {
    let mut oldest_first = Vec::from_iter(restores);
    oldest_first.sort_by_key(|restore| created_at(restore.as_ref()));

    let mut all = known(cluster).to_vec();
    for restore in oldest_first {
        if !all.iter().any(|earlier| describes(earlier, restore)) {
            all.push(request_entry(restore));
        }
    }
    if all == known(cluster) {
        return Ok(cluster.clone());
    }

    match write(operator, cluster, &all).await {
        // The cluster has changed, which causes another reconcile.
        Err(failed) if failed.code() == 409 => Ok(cluster.clone()),
        written => written,
    }
}

pub(super) fn has_completed(cluster: &EtcdCluster, restore: &EtcdRestore) -> bool {
    known(cluster).contains(&completion_entry(restore))
}

pub(super) async fn record_completion(
    operator: &Operator,
    cluster: &EtcdCluster,
    restore: &EtcdRestore,
) -> Result<(), Failed> {
    let all = [known(cluster), &[completion_entry(restore)]].concat();
    write(operator, cluster, &all).await.map(drop)
}

fn known(cluster: &EtcdCluster) -> &[KnownRestore] {
    cluster.status.as_ref().map_or(&[], |status| &status.restores)
}

/// Returns whether an entry is about the same manifest. A spec is immutable, so a user corrects it by creating the
/// EtcdRestore again. That counts as another manifest, unless the first has completed.
fn describes(entry: &KnownRestore, restore: &EtcdRestore) -> bool {
    let own = if entry.fingerprint.is_some() { request_entry(restore) } else { completion_entry(restore) };
    entry.name == own.name && entry.fingerprint == own.fingerprint
}

fn request_entry(restore: &EtcdRestore) -> KnownRestore {
    // A hook of Argo CD or Helm can get a new name each time.
    let name = restore.metadata.generate_name.clone().unwrap_or_else(|| restore.name_any());
    let spec = serde_json::to_vec(&restore.spec).unwrap_or_default();

    KnownRestore { name, fingerprint: Some(fingerprint(&[&spec])), ..completion_entry(restore) }
}

fn completion_entry(restore: &EtcdRestore) -> KnownRestore {
    KnownRestore { name: restore.name_any(), uid: restore.uid().unwrap_or_default(), fingerprint: None }
}

/// The patch replaces the whole list, so it must not be based on an outdated one.
async fn write(
    operator: &Operator,
    cluster: &EtcdCluster,
    all: &[KnownRestore],
) -> Result<EtcdCluster, Failed> {
    let metadata = json!({"resourceVersion": cluster.resource_version()});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"restores": all}}));

    let clusters = operator.api::<EtcdCluster>(cluster);
    Ok(clusters.patch_status(&cluster.name_any(), &PatchParams::default(), &patch).await?)
}
