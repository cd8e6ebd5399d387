//! Maintains the cluster version and the storage version, and completes downgrades.
//!
//! ```text
//!  servers' versions ──(leader, 4 s)──▶ cluster version ──(each member, 4 s)──▶ storage version
//!        ▲                                    ▲
//!        └── administrator replaces binaries  └── a downgrade job lowers it by one minor version
//! ```
//!
//! Upgrades are automatic: the cluster version follows the oldest server. For a downgrade, an administrator starts a
//! job. The leader lowers the cluster version, then each member lowers its storage version and logs that it is ready.
//! When all servers run the target version, the leader ends the job. If the job is cancelled before that, both versions
//! rise again. An upgrade that would skip a minor version is not automatic: see `node/version_hold.rs`.
//!
//! A member counts as a server of the release that it emulates (`--compat-version`). So restarting it with a lower
//! value is equivalent to replacing the binary.
//!
//! **Source**: etcd `server/etcdserver/version/monitor.go`, `server/etcdserver/server.go`.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use apply::RequestKind;
use backend::Backend;
use backend::schema::{self, VersionError};
use peer::{Client, MIN_CLUSTER};
use proto::{etcdserverpb as pb, membershippb};
use types::{CompatVersion, MemberId, Version};

use crate::joining::v2_entries;
use crate::log;
use crate::node::Node;
use crate::node::version_hold::minor;

/// The interval between two checks of the cluster version.
pub const VERSION_INTERVAL: Duration = Duration::from_secs(4);
/// The timeout for asking a member for its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The placeholder cluster version that a new cluster has until the leader has learned the versions of all members.
const LOWEST: Version = Version::new(3, 0, 0);

/// On the leader, raises the cluster version to the highest one that all members support, or lowers it for a downgrade
/// job.
pub(crate) async fn settle_cluster_version(node: Rc<Node>, settling: Rc<tokio::sync::Semaphore>) {
    // Skip this check if the previous one is still running, which happens when a member is slow to report its
    // version.
    let Ok(_permit) = settling.try_acquire() else { return };
    if !node.progress().leads_and_caught_up.load(Acquire) {
        return;
    }
    let servers = server_versions(&node, &node.parts().client).await;
    warn_of_newer(&node, &servers);
    let cluster = node.shared().cluster();
    let current = cluster.version();
    let target = match cluster.next_version(servers.iter().map(|(_, version)| *version)) {
        Ok(Some(target)) => target,
        Ok(None) => return,
        Err(error) => {
            return log::error!("Failed to monitor cluster version",
                "error" => error.to_string(), "downgrade-target" => &cluster.downgrade().target_version,
                "cluster-version" => current.map(|version| version.to_string()).unwrap_or_default());
        }
    };
    // Never lower the cluster version below 3.5. An etcd 3.5 member accepts a request to downgrade to 3.4, but exits
    // when the cluster version actually becomes 3.4.
    if target < MIN_CLUSTER && current.is_some_and(|current| target < current) {
        return log::warn!(
            "ignoring a downgrade below 3.5; etcd 3.5 members cannot restart until you run etcdctl downgrade cancel",
            "target-version" => target.to_string());
    }
    if current.is_some_and(|current| node.parts().version_hold.holds(current, target, node.clock().now())) {
        return;
    }
    let is_v2 = v2_entries::is_needed(current, &servers);
    let api = if is_v2 { "v2" } else { "v3" };
    match current {
        None => log::info(
            &format!("setting up initial cluster version using {api} API"),
            &[("cluster-version", minor(target).into())],
        ),
        Some(current) => log::info(
            &format!("updating cluster version using {api} API"),
            &[("from", minor(current).into()), ("to", minor(target).into())],
        ),
    }
    let proposed = if is_v2 {
        node.propose_v2(v2_entries::version_change(target), RequestKind::ClusterVersionSet).await
    } else {
        node.propose_internal(membership::version_change(target)).await
    };
    if let Err(error) = proposed {
        log::warn!("failed to update cluster version", "error" => error.to_string());
    }
}

/// Whether this member must propose its name, client URLs and the cluster version as v2 requests, because the cluster
/// may have an etcd 3.4 member that cannot apply the v3 form.
pub(super) async fn needs_v2_entries(node: &Node) -> bool {
    let cluster = node.shared().cluster().version();
    cluster.is_none_or(|version| version < MIN_CLUSTER)
        && v2_entries::is_needed(cluster, &server_versions(node, &node.parts().client.quiet()).await)
}

fn warn_of_newer(node: &Node, servers: &[(MemberId, Option<Version>)]) {
    let own = node.compat().server_version();
    let known = servers.iter().filter_map(|(id, version)| Some((*id, (*version)?)));
    for (id, version) in known.filter(|(_, version)| *version > own) {
        log::warn!("leader found higher-versioned member",
            "local-member-version" => own.to_string(), "remote-member-id" => id,
            "remote-member-version" => version.to_string());
    }
}

/// Returns the versions of all members, with `None` for those that did not answer.
async fn server_versions(node: &Node, client: &Client) -> Vec<(MemberId, Option<Version>)> {
    let members: Vec<_> = node.shared().cluster().members().cloned().collect();
    let ask = members.into_iter().map(|member| async move {
        if member.id == node.id() {
            return (member.id, Some(node.compat().server_version()));
        }
        let reported = client.versions(member.id, &member.peer_urls, VERSION_TIMEOUT).await;
        (member.id, reported.ok().and_then(|versions| versions.server_version()))
    });
    futures_util::future::join_all(ask).await
}

/// Logs that the cluster version was set.
pub(crate) fn log_cluster_version(node: &Node, previous: Option<Version>, current: Version) {
    let (cluster, member) = (node.cluster_id(), node.id());
    match previous {
        None => log::info!("set initial cluster version",
            "cluster-id" => cluster, "local-member-id" => member, "cluster-version" => minor(current)),
        Some(previous) => log::info!("updated cluster version",
            "cluster-id" => cluster, "local-member-id" => member,
            "from" => minor(previous), "to" => minor(current)),
    }
    log::info!("enabled capabilities for version", "cluster-version" => minor(current));
    log::info!("cluster version is updated", "cluster-version" => minor(current));
}

/// Moves the storage version up or down to the cluster version. It never exceeds the storage version of the emulated
/// release. Does nothing while another migration is running.
pub(crate) fn follow_cluster_version(node: &Rc<Node>, moving: &Arc<tokio::sync::Semaphore>) {
    let Some(cluster) = node.shared().cluster().version() else { return };
    let Some(target) = due_storage_version(node.backend(), node.compat(), cluster) else { return };
    let Ok(permit) = moving.clone().try_acquire_owned() else { return };
    let node = node.clone();
    tokio::task::spawn_local(async move {
        // Commits block, so they must not run on a worker thread.
        let (backend, compat) = (node.backend().clone(), node.compat());
        let moved = tokio::task::spawn_blocking(move || {
            let moved = migrate(&backend, compat, target);
            drop(permit);
            moved
        });
        match moved.await {
            Ok(Ok(true)) => log_ready_to_downgrade(&node),
            // There was nothing to do, or the member is stopping.
            Ok(Ok(false)) | Err(_) => {}
            Ok(Err(error)) => log::error!("failed to update storage version",
                "cluster-version" => cluster.to_string(), "error" => error.to_string()),
        }
    });
}

/// Returns the storage version to migrate to, or `None` if no migration is needed.
pub fn due_storage_version(backend: &Backend, compat: CompatVersion, cluster: Version) -> Option<Version> {
    let target = cluster.min(compat.storage_version()?);
    let stored = schema::storage_version(&backend.view());
    let is_there = matches!(stored, Ok(Some(stored)) if stored == target);
    (cluster != LOWEST && !is_there).then_some(target)
}

fn log_ready_to_downgrade(node: &Node) {
    let cluster = node.shared().cluster();
    if cluster.downgrade().enabled {
        log::info!("The server is ready to downgrade",
            "target-version" => &cluster.downgrade().target_version,
            "server-version" => node.compat().server_version().to_string());
    }
}

/// Migrates the storage schema to `target`, one minor version at a time. Returns whether anything changed.
///
/// Unlike in etcd, the WAL never prevents a downgrade: retcd writes only entries that the lowest storage version can
/// read.
///
/// # Errors
/// There is no migration to that version, or the commit failed.
pub fn migrate(backend: &Backend, compat: CompatVersion, target: Version) -> Result<bool, VersionError> {
    // Commit first, so that the Raft term is stored in the database. `detect_version` recognizes the 3.5 storage
    // format by the presence of that term.
    backend.commit()?;
    let mut current = schema::detect_version(&backend.view())?;
    if current == target {
        return Ok(false);
    }
    log::info!("cluster version differs from storage version.",
        "cluster-version" => target.to_string(), "storage-version" => current.to_string());
    while current != target {
        let next = if current < target { current.minor + 1 } else { current.minor.saturating_sub(1) };
        current = Version::new(current.major, next, 0);
        backend.migrate(current, compat, None)?;
        log::info!("updated storage version", "new-storage-version" => current.to_string());
    }
    Ok(true)
}

/// On the leader, ends a downgrade job once all servers run its target version.
pub(crate) async fn watch_downgrade(node: Node, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        if !node.progress().is_leader() || !node.shared().cluster().downgrade().enabled {
            continue;
        }
        let servers = server_versions(&node, &node.parts().client).await;
        let cluster = node.shared().cluster();
        let Some(target) = cluster.downgrade().target() else { continue };
        if !cluster.is_downgrade_complete(servers.iter().map(|(_, version)| *version)) {
            warn_of_others(&servers, target);
            continue;
        }
        log::info!("the cluster has been downgraded",
            "cluster-version" => &cluster.downgrade().target_version);
        let end = membershippb::DowngradeInfoSetRequest { enabled: false, ver: String::new() };
        let request =
            pb::InternalRaftRequest { downgrade_info_set: Some(Box::new(end)), ..Default::default() };
        if let Err(error) = node.propose_internal(request).await {
            log::warn!("failed to cancel downgrade", "error" => error.to_string());
        }
    }
}

/// Logs the first server that does not run the target version yet.
fn warn_of_others(servers: &[(MemberId, Option<Version>)], target: Version) {
    let mut known = servers.iter().filter_map(|(id, version)| Some((*id, (*version)?.without_patch())));
    if let Some((id, version)) = known.find(|(_, version)| *version != target) {
        log::warn!("remotes server has mismatching etcd version",
            "remote-member-id" => id, "current-server-version" => version.to_string(),
            "target-version" => target.to_string());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use backend::WriteSet;
    use env::sim::SimDisk;
    use types::LogPosition;

    use super::*;

    #[test]
    fn the_storage_version_goes_up_and_down() {
        let backend =
            Backend::open(Arc::new(SimDisk::new()), Path::new("db"), backend::Options::default()).unwrap();
        let version = |minor| Version::new(3, minor, 0);
        let go =
            |minor| migrate(&backend, CompatVersion::V3_7, version(minor)).map_err(|error| error.to_string());
        let stored = || schema::storage_version(&backend.view()).unwrap();
        assert_eq!(go(7).unwrap_err(), "cannot detect storage schema version: missing term information");
        backend.append(WriteSet { applied: Some(LogPosition { index: 3, term: 2 }), ..WriteSet::default() });
        assert_eq!((go(7), stored()), (Ok(true), Some(version(7))));
        assert_eq!((go(7), stored()), (Ok(false), Some(version(7))));
        assert_eq!((go(5), stored()), (Ok(true), None), "3.5 knows no storage version");
        assert_eq!((go(6), stored()), (Ok(true), Some(version(6))));
        assert!(go(4).is_err() && stored().is_none());
    }
}
