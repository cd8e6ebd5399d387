//! The member's account of its own state, for `State.Report` and the metrics. It needs no quorum.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::member::Member as _;
use proto::etcdserverpb::AlarmType;
use proto::retcdpb::MemberReport;
use proto::retcdpb::member_report::{Health, Links, Product, Rollback, Tls};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use types::CompatVersion;

use super::Node;
use crate::config::{forces_next_start, rollback};

/// How long a report waits for the WAL. It is above the age from which the tools call a write stalled.
const WAL_TIMEOUT: Duration = Duration::from_millis(600);
const WAL_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The configuration file may be on a mount that hangs.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(2);
/// A starting member allocates a WAL segment of this size.
const START_BYTES: u64 = 64_000_000;

pub(super) async fn build(node: &Node, with_rollback: bool) -> MemberReport {
    let waited = await_wal(node).await;
    let mut health = health(node);
    health.wal_pending_seconds = health.wal_pending_seconds.max(waited.as_secs_f64());

    let rollback = if with_rollback { describe_rollback(node, &mut health).await } else { None };

    // A TLS problem is no `restart_obstacle`: the Kubernetes operator would take that for damaged data, and would not
    // restart the member with corrected files.
    let tls = if with_rollback { Some(Box::pin(check_tls(node)).await) } else { None };
    health.has_unusable_config |= tls.as_ref().is_some_and(|tls| !tls.problems.is_empty());

    let raft = node.raft();
    let cluster = node.shared().cluster();
    let connected = cluster.members().filter(|peer| node.parts().transport.active_since(peer.id).is_some());
    let alarms = [AlarmType::Nospace, AlarmType::Corrupt]
        .into_iter()
        .filter(|kind| node.shared().alarms().is_active(*kind));

    MemberReport {
        member_id: node.id().0,
        product: Product::Retcd.into(),
        product_version: stamp::VERSION.to_owned(),
        etcd_version: node.parts().api.compat.server_version().to_string(),
        cluster_version: cluster.version().map(|version| version.to_string()).unwrap_or_default(),
        start_time: Some(node.parts().started.as_second()),
        leader: raft.leader.unwrap_or_default().0,
        commit_index: raft.commit_index,
        applied_index: raft.applied_index,
        alarms: alarms.map(|kind| kind.as_str_name().to_owned()).collect(),
        is_auth_enabled: Some(node.shared().auth().is_enabled()),
        file_bytes: node.backend().size_bytes(),
        in_use_bytes: node.backend().size_in_use_bytes(),
        quota_bytes: Some(u64::try_from(node.quota().reported_bytes()).unwrap_or(u64::MAX)),
        free_disk_bytes: node.parts().disk_state.lock().free_bytes,
        health: Some(health),
        links: Some(Links { connected: connected.map(|peer| peer.id.0).collect() }),
        catch_up: Some(node.metrics().catch_up.remaining()),
        comparisons: node.metrics().comparisons(),
        backup: None,
        rollback,
        tls,
    }
}

async fn check_tls(node: &Node) -> Tls {
    let cluster = node.shared().cluster();
    let others = || cluster.members().filter(|member| member.id != node.id());
    let own = cluster.member(node.id()).filter(|_| others().next().is_some());
    let own_urls = own.map(|own| own.peer_urls.clone()).unwrap_or_default();

    // A member that works without some peer will also do so after a restart.
    let has_leader = node.raft().leader.is_some();
    let peers = others().filter(|peer| !has_leader || node.parts().transport.active_since(peer.id).is_some());
    let peers = peers.cloned().collect();

    node.parts().tls_check.clone().run(own_urls, peers).await
}

/// Waits until the applied entries are durable, so that a stall shows with its first write. Returns how long it has
/// waited in vain.
async fn await_wal(node: &Node) -> Duration {
    let started = Instant::now();
    let applied = node.raft().applied_index;

    while !node.backend().is_durable_in_wal(applied) {
        if started.elapsed().max(node.pending_write_age()) >= WAL_TIMEOUT {
            return started.elapsed();
        }
        sleep(WAL_POLL_INTERVAL).await;
    }
    Duration::ZERO
}

pub(crate) fn health(node: &Node) -> Health {
    let (known, metrics) = (&node.progress().health, node.metrics());
    let disk = node.parts().disk_state.lock().clone();
    let damaged_pages = node.backend().damage().len() as u64;
    let damaged_wal_segments = metrics.wal_damaged_segments.get().unsigned_abs();

    let restart_obstacle = if damaged_pages > 0 {
        "its database is damaged"
    } else if damaged_wal_segments > 0 {
        "its WAL is damaged"
    } else if !disk.lost_files.is_empty() {
        "its files have been deleted, moved or replaced"
    } else if disk.free_bytes.is_some_and(|free| free < START_BYTES) {
        "its disk is nearly full"
    } else if node.parts().has_unknown_members.load(Relaxed) {
        "a running member of its cluster lists other voters (unknown-members)"
    } else {
        ""
    };

    // A commit waits for a defragmentation, however fast the disk is.
    let commit_started = metrics.commit_pending_since.lock().filter(|_| !node.backend().is_defragmenting());

    Health {
        commit_pending_seconds: commit_started.map_or(0.0, |started| started.elapsed().as_secs_f64()),
        wal_pending_seconds: node.pending_write_age().as_secs_f64(),
        is_blocked_by_wal: node.is_blocked_by_wal(),
        damaged_pages,
        damaged_wal_segments,
        quarantine: known.quarantine().into(),
        is_repairing: node.parts().is_repairing.load(Relaxed),
        repairs: metrics.self_repairs.get(),
        kept_damaged_bytes: metrics.kept_damaged_bytes.get().unsigned_abs(),
        restart_obstacle: restart_obstacle.to_owned(),
        has_unusable_config: false,
    }
}

/// Returns the etcd release of the cluster version, to which a rollback leads.
pub(crate) fn rollback_release(node: &Node) -> Option<CompatVersion> {
    let version = node.shared().cluster().version()?;
    format!("{}.{}", version.major, version.minor).parse().ok()
}

pub(crate) fn has_other_voters(node: &Node) -> bool {
    node.shared().cluster().voters().any(|voter| voter.id != node.id())
}

/// Reads the configuration again. If the member must not start with it, that is also recorded in `health`.
async fn describe_rollback(node: &Node, health: &mut Health) -> Option<Rollback> {
    let release = rollback_release(node)?;
    let config = node.parts().config.clone();
    let reading =
        spawn_blocking(move || (rollback::current_changes(&config, release), forces_next_start(&config)));
    let Ok(Ok((mut changes, is_forced))) = timeout(CONFIG_TIMEOUT, reading).await else {
        health.has_unusable_config = true;
        return None;
    };
    health.has_unusable_config = changes.iter().any(|change| change.setting == "config-file");

    // This is no `restart_obstacle`, which would keep the Kubernetes operator from restarting the member without the flag.
    if is_forced && has_other_voters(node) {
        health.has_unusable_config = true;
        changes.push(rollback::Change {
            setting: "force-new-cluster",
            text: "remove --force-new-cluster".to_owned(),
        });
    }

    let warnings = [
        node.backups().is_some().then_some("etcd has no continuous backup: schedule snapshots instead"),
        node.shared().prefix_quotas().has_rules().then_some("etcd does not enforce the prefix quotas"),
    ];
    Some(Rollback {
        changes: changes.into_iter().map(|change| change.text).collect(),
        warnings: warnings.into_iter().flatten().map(str::to_owned).collect(),
    })
}
