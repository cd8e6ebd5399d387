//! The background tasks of a member: publishing its attributes, updating the cluster and storage versions, expiring
//! leases, raising alarms, compacting and checking data.
//!
//! The tasks run on the first worker thread, because they propose requests and wait for the answers. Plain functions
//! and state machines in lower layers make the decisions; this file only schedules them.
//!
//! **Source**: etcd `server/etcdserver/server.go`: the monitors and `revokeExpiredLeases`.

pub(crate) mod abstention;
pub(crate) mod certificate_expiry;
mod compaction_hashes;
pub mod compactor;
mod consistency;
pub(crate) mod corruption;
mod divergence;
pub(crate) mod first_election;
mod health;
pub(crate) mod isolation;
mod lease_expiry;
mod memory;
mod prefix_quotas;
pub(crate) mod quota_file;
pub mod space;
pub mod versions;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::Workers;
use apply::{ApplyError, Reply, RequestKind};
use proto::etcdserverpb as pb;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::driver::Fatal;
use crate::driver::fatal::REMOVED;
use crate::driver::lanes::Answer;
use crate::joining::{restored, v2_entries};
use crate::log::{self, Field};
use crate::node::{Error, Node, etcd_pace};
use crate::options::Options;
use compactor::{Compactor, Retention};
use versions::{VERSION_INTERVAL, follow_cluster_version, log_cluster_version, settle_cluster_version};

pub use crate::driver::task_event::TaskEvent;

/// The interval at which a starting member checks whether it has applied an entry, or has a new leader.
const FIRST_ENTRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long a removed member keeps running, so that it can answer the request that removed it.
const REMOVED_DELAY: Duration = Duration::from_secs(1);

/// How often open file descriptors are counted.
pub(crate) const DESCRIPTOR_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The interval between two warnings about auth recovery mode.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Starts the background tasks that every member runs.
pub(crate) fn start(
    node: &Node,
    workers: &Workers,
    options: &Options,
    events: UnboundedReceiver<TaskEvent>,
    published: watch::Sender<bool>,
) {
    let (own, fatal) = (node.clone(), node.parts().common.fatal.clone());
    workers.spawn_on(0, move || run(own, events, published, fatal));
    let own = node.clone();
    if let Some(retention) = options.auto_compaction {
        workers.spawn_on(0, move || compact(own, retention));
    }
    let own = node.clone();
    workers.spawn_on(0, move || space::watch(own));
    let own = node.clone();
    workers.spawn_on(0, move || prefix_quotas::run(own));
    let own = node.clone();
    workers.spawn_on(0, move || etcd_pace::revocations::run(own));
    let own = node.clone();
    workers.spawn_on(0, move || etcd_pace::writes::run(own));
    let (own, settings) = (node.clone(), options.clone());
    workers.spawn_on(0, move || health::watch(own, settings));
    let (own, shares) = (node.clone(), options.memory);
    workers.spawn_on(0, move || memory::run(own, shares));
    if let Some(path) = options.config_file.clone() {
        let own = node.clone();
        workers.spawn_on(0, move || quota_file::watch(own, path));
    }
    let own = node.clone();
    workers.spawn_on(0, move || consistency::watch(own));
    let own = node.clone();
    workers.spawn_on(0, move || compaction_hashes::watch(own));
    let own = node.clone();
    if let Some(period) = options.corrupt_check_interval {
        workers.spawn_on(0, move || corruption::watch(own, period));
    }
    let own = node.clone();
    if let Some(period) = options.compact_hash_check_interval {
        workers.spawn_on(0, move || corruption::watch_compactions(own, period));
    }
    let own = node.clone();
    if let Some(period) = options.downgrade_check_interval {
        workers.spawn_on(0, move || versions::watch_downgrade(own, period));
    }
}

/// Runs the core background tasks and handles events from the apply thread until its queue is closed.
pub async fn run(
    node: Node,
    mut events: UnboundedReceiver<TaskEvent>,
    published: watch::Sender<bool>,
    fatal: Fatal,
) {
    let node = Rc::new(node);
    let settling = Rc::new(tokio::sync::Semaphore::new(1));
    let moving = Arc::new(tokio::sync::Semaphore::new(1));
    let mut leaving = false;
    tokio::task::spawn_local(lease_expiry::run(node.clone()));
    tokio::task::spawn_local(watch_descriptors(node.clone()));
    tokio::task::spawn_local(publish(node.clone(), published.subscribe()));
    tokio::task::spawn_local(warn_of_recovery(node.clone()));
    let mut version_check = interval(VERSION_INTERVAL);
    version_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let event = tokio::select! {
            event = events.recv() => match event {
                Some(event) => event,
                None => return,
            },
            _ = version_check.tick() => {
                tokio::task::spawn_local(settle_cluster_version(node.clone(), settling.clone()));
                follow_cluster_version(&node, &moving);
                continue;
            }
        };
        match event {
            TaskEvent::BecameLeader => {
                tokio::task::spawn_local(settle_cluster_version(node.clone(), settling.clone()));
            }
            TaskEvent::Removed => {
                if !std::mem::replace(&mut leaving, true) {
                    tokio::task::spawn_local(leave(fatal.clone()));
                }
            }
            TaskEvent::ClusterVersionSet { previous, current } => {
                node.metrics().agree_on_cluster_version(current);
                log_cluster_version(&node, previous, current);
                follow_cluster_version(&node, &moving);
            }
            TaskEvent::AttributesPublished { member } => {
                if member == node.id() {
                    published.send_replace(true);
                }
            }
            TaskEvent::StateReplaced => {
                // Check whether the snapshot already has this member's name and client URLs. If so, the Raft entry
                // that published them is part of the snapshot, and no `AttributesPublished` event will arrive for it.
                let cluster = node.shared().cluster();
                if cluster.member(node.id()).is_some_and(|own| own.attributes == *node.attributes()) {
                    published.send_replace(true);
                }
                follow_cluster_version(&node, &moving);
            }
            TaskEvent::RaiseNoSpace { answer } => {
                tokio::task::spawn_local(raise_no_space(node.clone(), answer));
            }
        }
    }
}

/// Stops a removed member after a delay. During the delay, the member answers the request that removed it. It also
/// sends the messages that the other members still need, such as the commit of the removal or a vote.
///
/// If the removed member is the leader, a leadership transfer at this point would not work. The other members refuse
/// to campaign until they have applied the removal, and after applying it they ignore the removed member's messages.
async fn leave(fatal: Fatal) {
    tokio::time::sleep(REMOVED_DELAY).await;
    fatal.stop(REMOVED.to_owned());
}

/// Runs automatic compaction on the schedule of [`Compactor`].
pub async fn compact(node: Node, retention: Retention) {
    let store = node.parts().store.clone();
    let mut compactor = Compactor::new(retention, node.clock().now(), store.current_revision());
    // The name of the mode, and the field that every compaction log record includes.
    let (mode, kept): (&str, Field<'static>) = match retention {
        Retention::Period(period) => ("periodic", ("compact-period", period.into())),
        Retention::Revisions(count) => ("revision", ("revision-compaction-retention", count.into())),
    };
    loop {
        tokio::time::sleep(compactor.interval()).await;
        let may_compact = node.progress().is_leader() && !node.progress().health.is_quarantined();
        if let Some(revision) = compactor.due(node.clock().now(), store.current_revision(), may_compact) {
            let target: Field<'static> = ("revision", revision.into());
            log::info(&format!("starting auto {mode} compaction"), &[target.clone(), kept.clone()]);
            let start = node.clock().now();
            let compaction = pb::CompactionRequest { revision, physical: false };
            let request =
                pb::InternalRaftRequest { compaction: Some(compaction.into()), ..Default::default() };
            match node.propose_internal(request).await {
                Ok(_) | Err(Error::Apply(ApplyError::Compacted)) => {
                    let now = node.clock().now();
                    let took = ("took", now.saturating_sub(start).into());
                    log::info(&format!("completed auto {mode} compaction"), &[target, kept.clone(), took]);
                    compactor.done(now, revision);
                }
                Err(error) => {
                    let retry = ("retry-interval", compactor.interval().into());
                    let error = ("error", error.to_string().into());
                    log::warn(
                        &format!("failed auto {mode} compaction"),
                        &[target, kept.clone(), retry, error],
                    );
                }
            }
        }
        compactor.note(store.current_revision());
    }
}

/// Warns if file descriptors are running out. Checks at startup and every 10 minutes.
async fn watch_descriptors(node: Rc<Node>) {
    let mut tick = interval(DESCRIPTOR_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if let Some((used, limit)) = node.metrics().refresh_descriptors() {
            log::warn!("80% of file descriptors are used", "used" => used, "limit" => limit);
        }
    }
}

/// Proposes this member's name and client URLs, and retries until the entry is applied.
async fn publish(node: Rc<Node>, mut published: watch::Receiver<bool>) {
    let attributes = node.attributes();
    while !restored::may_publish(node.progress()) {
        tokio::time::sleep(FIRST_ENTRY_INTERVAL).await;
    }
    while !*published.borrow_and_update() {
        let answered = tokio::select! {
            answered = propose_publication(&node) => answered.map(drop),
            // The proposal may have been lost with the old leader. Repeating it is harmless, so do not wait for a timeout.
            () = leader_replaced(&node, std::time::Instant::now()) => continue,
            done = published.wait_for(|done| *done) => match done {
                Ok(_) => Ok(()),
                Err(_) => return,
            },
        };
        match answered {
            Ok(()) => {
                log::info!(
                    "published local member to cluster through raft",
                    "local-member-id" => node.id(),
                    "local-member-attributes" => format!(
                        "{{Name:{} ClientURLs:[{}]}}", attributes.name, attributes.client_urls.join(" ")
                    ),
                    "cluster-id" => node.cluster_id(),
                    "publish-timeout" => node.request_timeout()
                );
                // The proposal has been applied, but the apply thread's `AttributesPublished` event may not have been
                // handled yet. Wait for it, so that the attributes are not proposed a second time.
                if published.wait_for(|done| *done).await.is_err() {
                    return;
                }
            }
            Err(error) => log::warn!(
                "failed to publish local member to cluster through raft",
                "local-member-id" => node.id(),
                "publish-timeout" => node.request_timeout(),
                "error" => error.to_string()
            ),
        }
    }
}

/// Waits until the member has lost a leader after `since`, and knows a leader again.
async fn leader_replaced(node: &Node, since: std::time::Instant) {
    let progress = node.progress();
    while !progress.lost_leader_after(since) || progress.leader().0 == 0 {
        tokio::time::sleep(FIRST_ENTRY_INTERVAL).await;
    }
}

async fn propose_publication(node: &Node) -> Result<Reply, Error> {
    if versions::needs_v2_entries(node).await {
        let request = v2_entries::publication(node.id(), node.attributes());
        return node.propose_v2(request, RequestKind::ClusterMemberAttrSet).await;
    }
    node.propose_internal(membership::publication(node.id(), node.attributes().clone())).await
}

/// Raises the NOSPACE alarm for this member. Only then sends `answer`, the response to the request that exceeded the
/// quota.
///
/// A quarantined member raises no alarm. Its compactions stop at the damaged page, so it would fill its quota and block
/// the writes of the sound members, which enforce their own quotas.
async fn raise_no_space(node: Rc<Node>, answer: Option<Answer>) {
    if !node.shared().alarms().is_active(pb::AlarmType::Nospace) && !node.progress().health.is_quarantined() {
        let quota = node.quota().reported_bytes();
        log::warn!("message exceeded backend quota; raising alarm",
            "quota-size-bytes" => quota,
            "quota-size" => gotext::size(quota.unsigned_abs()),
            "error" => "etcdserver: no space");
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: node.id().0,
            alarm: pb::AlarmType::Nospace as i32,
        };
        let request = pb::InternalRaftRequest { alarm: Some(Box::new(alarm)), ..Default::default() };
        if let Err(error) = node.propose_internal(request).await {
            log::warn!("failed to raise the NOSPACE alarm", "error" => error.to_string());
        }
    }
    if let Some(answer) = answer {
        node.lanes().answer(answer);
    }
}

/// Warns about auth recovery mode at startup, and every 10 minutes while authentication is enabled.
async fn warn_of_recovery(node: Rc<Node>) {
    let api = &node.parts().api;
    let warning = if api.auth_recovery {
        "auth token provider is empty: recovery mode; local callers without credentials may change users and roles, and \
         enable or disable authentication. With --auth-recovery=on, local callers include every account on this machine \
         and every remote caller behind a local forwarder"
    } else if api.recovery_password.is_some() {
        "auth token provider is empty: recovery mode; local callers without credentials may change users and roles, and \
         enable or disable authentication, if they can read the data directory"
    } else {
        return;
    };
    let mut tick = interval(RECOVERY_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut at_start = true;
    loop {
        tick.tick().await;
        if std::mem::take(&mut at_start) || node.shared().auth().is_enabled() {
            log::warn!(warning);
        }
    }
}
