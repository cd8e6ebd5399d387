//! Handles the messages and requests that the peer transport receives.
//!
//! Raft messages go to the Raft thread. If too many are queued, further ones are dropped, and Raft resends those that
//! matter. Requests that need the [`Node`], such as lease renewals and promotions, run on a worker thread. Snapshots
//! are opened by the apply thread, because only it knows exactly what has been applied.

use std::io::{BufRead, BufReader};
use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Weak, mpsc};
use std::time::{Duration, Instant};

use api::error::Error as ApiError;
use api::grpc::Workers;
use api::member::Member as _;
use apply::Shared;
use datadir::admission::Origin;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use membership::Member;
use parking_lot::Mutex;
use peer::{
    Client, CopyError, Handler, HashKv, HashKvError, LeaseError, LeaseTimes, OutgoingCopy, OutgoingSnapshot,
    PromoteError, StepError, Transport,
};
use proto::raftpb;
use tokio::sync::oneshot;
use types::{ClusterId, LeaseId, MemberId, Version};

use super::space_report::Known;
use super::{Node, damage, hashing};
use crate::bootstrap::{self, Parts};
use crate::driver::apply_thread::ApplyWork;
use crate::driver::backlog::Backlog;
use crate::driver::fatal::REMOVED;
use crate::driver::inbox::Inbox;
use crate::driver::{Common, Input};
use crate::log;
use crate::metrics::catch_up::CountedSnapshot;
use crate::startup_gate::StartupGate;

/// After so many election timeouts without a completed WAL write, a member receives no snapshot.
const STALLED_AFTER: u32 = 3;

/// The running peer transport and its handler.
pub struct Peers {
    pub transport: Transport,
    pub client: Client,
    pub side: Arc<PeerSide>,
    pub inbox: Arc<Inbox>,
}

/// The handler of the peer transport. See the module documentation.
pub struct PeerSide {
    cluster_id: ClusterId,
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    common: Common,
    workers: Weak<Workers>,
    /// Drops incoming Raft messages during startup, until the peers have confirmed this member's identity.
    gate: StartupGate,
    origin: Option<Origin>,
    stalled_after: Duration,
    /// Set once the member is fully assembled, and cleared when it stops.
    node: Mutex<Option<Node>>,
}

impl PeerSide {
    pub fn new(
        common: &Common,
        setup: &bootstrap::Options,
        parts: &Parts,
        workers: &Arc<Workers>,
        gate: &StartupGate,
        inbox: &Arc<Inbox>,
        origin: Option<Origin>,
    ) -> Self {
        Self {
            cluster_id: parts.cluster_id,
            shared: parts.shared.clone(),
            inbox: inbox.clone(),
            common: common.clone(),
            workers: Arc::downgrade(workers),
            gate: gate.clone(),
            origin,
            stalled_after: STALLED_AFTER * setup.election_timeout(),
            node: Mutex::default(),
        }
    }

    /// Starts (`Some`) or stops (`None`) serving the peer requests that need the node.
    pub fn set_node(&self, node: Option<Node>) {
        let old = std::mem::replace(&mut *self.node.lock(), node);
        drop(old);
    }

    fn node(&self) -> Option<Node> {
        self.node.lock().clone()
    }

    /// Returns whether this member leads as the only voter, and another member leads too. A sole voter commits every
    /// addition and promotion itself, so that leader has another history, which Raft would mix with this one.
    fn has_rival_leader(&self, message: &raftpb::Message) -> bool {
        use raftpb::MessageType::{MsgApp, MsgAppResp, MsgHeartbeat, MsgHeartbeatResp, MsgSnap};
        let progress = &self.common.progress;

        let leadership = progress.leadership();
        let shows_leader = match message.r#type() {
            MsgApp | MsgHeartbeat | MsgSnap => true,
            // A learner gets its term only from a leader. Raft would take that term, and then win the next one.
            MsgAppResp | MsgHeartbeatResp => message.term() > leadership.term,
            _ => false,
        };
        if shows_leader && leadership.is_leader {
            let cluster = self.shared.cluster();
            let sender = MemberId(message.from());
            if cluster.voters().map(|voter| voter.id).eq([leadership.leader]) && !cluster.is_removed(sender) {
                progress.health.report_rival(sender);
            }
        }
        progress.health.is_quarantined() && progress.health.rival().is_some()
    }

    /// Runs `work` on a worker thread. Returns `gone` if the member is starting or stopping.
    fn on_worker<T, W>(&self, gone: T, work: impl FnOnce(Node) -> W + Send + 'static) -> BoxFuture<'static, T>
    where
        T: Send + 'static,
        W: Future<Output = T> + 'static,
    {
        let (Some(node), Some(workers)) = (self.node(), self.workers.upgrade()) else {
            return async move { gone }.boxed();
        };
        let (answer, answered) = oneshot::channel();
        workers.spawn_on(0, move || async move {
            // The peer may have disconnected.
            let _ = answer.send(work(node).await);
        });
        async move { answered.await.unwrap_or(gone) }.boxed()
    }
}

impl Handler for PeerSide {
    fn step(&self, mut message: raftpb::Message) -> Result<(), StepError> {
        if !self.gate.accepts_message() || self.common.progress.health.is_frozen() {
            return Ok(());
        }
        if self.inbox.has_abandoned_snapshot() && self.abandons_snapshot() {
            return Ok(());
        }
        if self.has_rival_leader(&message) {
            return Ok(());
        }
        if self.inbox.backlog.as_ref().is_some_and(|backlog| backlog.is_surplus_heartbeat(&message)) {
            return Ok(());
        }

        let has_memory = self.inbox.backlog.as_ref().is_none_or(|backlog| backlog.filter(&mut message));
        if !has_memory || !self.inbox.admit() {
            return Err(StepError::Full);
        }

        // A snapshot can change the membership, so only the Raft thread may handle it.
        let is_snapshot = message.r#type() == raftpb::MessageType::MsgSnap;
        let (to_raft, input) = (&self.common.to_raft, Input::Message(Box::new(message)));
        let sent = if is_snapshot { to_raft.send(input) } else { to_raft.send_without_waking(input) };
        sent.map_err(|_| StepError::Stopped)
    }

    fn end_batch(&self) {
        self.common.to_raft.handle_or_wake();
    }

    fn is_backlogged(&self) -> bool {
        self.inbox.backlog.as_ref().is_some_and(Backlog::should_pause)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.shared.cluster().is_removed(id)
    }

    fn report_unreachable(&self, id: MemberId) {
        // A send error means that the Raft thread has already stopped.
        let _ = self.common.to_raft.send(Input::PeerUnreachable(id));
    }

    fn report_down(&self, id: MemberId) {
        let _ = self.common.to_raft.send(Input::PeerDown(id));
    }

    fn report_snapshot(&self, id: MemberId, arrived: bool) {
        let _ = self.common.to_raft.send(Input::SnapshotReport { to: id, delivered: arrived });
    }

    fn removed_from_cluster(&self) {
        self.common.fatal.stop(REMOVED.to_owned());
    }

    fn report_old_peer(&self, id: MemberId, version: Version) {
        self.gate.report_old_peer(id, version);
    }

    fn open_snapshot(&self, mut message: raftpb::Message) -> Result<OutgoingSnapshot, String> {
        let (answer, answered) = mpsc::sync_channel(1);
        let stops = || "the member is stopping".to_owned();
        if let Some(node) = self.node() {
            // Commit the backend on this thread before asking the apply thread for the snapshot. A commit can block
            // for a long time during a defragmentation, and blocking the apply thread instead would stop all writes.
            node.backend().commit().map_err(|error| error.to_string())?;
        }
        self.common.to_apply.send(ApplyWork::OpenSnapshot(answer)).map_err(|_| stops())?;
        let image = answered.recv().map_err(|_| stops())?.map_err(|error| error.to_string())?;
        message.snapshot = Some(consensus::snapshot_to_wire(image.snapshot));

        let bytes = image.content.size();
        let mut content = BufReader::new(CountedSnapshot::new(image.content, self.common.metrics.clone()));
        // The first read visits every branch page. In a large database, that takes longer than a connected peer would wait.
        content.fill_buf().map_err(|error| error.to_string())?;
        Ok(OutgoingSnapshot { message, bytes, content: Box::new(content) })
    }

    fn members(&self) -> (ClusterId, Vec<Member>) {
        (self.cluster_id, self.shared.cluster().members().cloned().collect())
    }

    fn versions(&self) -> (Option<Version>, Option<Version>) {
        (self.shared.cluster().version(), self.node().and_then(|node| node.storage_version()))
    }

    fn renew_lease(&self, id: LeaseId) -> BoxFuture<'static, Result<i64, LeaseError>> {
        self.on_worker(Err(LeaseError::NotPrimary), move |node| async move {
            if !node.progress().is_leader() {
                return Err(LeaseError::NotPrimary);
            }
            match node.while_leader(node.renew_as_leader(id)).await? {
                Ok(Some(0)) => Err(LeaseError::NotFound),
                Ok(Some(ttl)) => Ok(ttl),
                Ok(None) => Err(LeaseError::NotPrimary),
                Err(ApiError::Timeout) => Err(LeaseError::Timeout),
                Err(error) => Err(LeaseError::Other(error.to_string())),
            }
        })
    }

    fn lease_times(&self, id: LeaseId, keys: bool) -> BoxFuture<'static, Result<LeaseTimes, LeaseError>> {
        self.on_worker(Err(LeaseError::NotPrimary), move |node| async move {
            if !node.progress().is_leader() {
                return Err(LeaseError::NotPrimary);
            }
            match node.while_leader(node.lease_times_as_leader(id, keys)).await? {
                Ok(Some(times)) => Ok(LeaseTimes {
                    granted_seconds: times.granted_seconds,
                    remaining_seconds: times.remaining_seconds,
                    keys: times.keys,
                }),
                Ok(None) => Err(LeaseError::NotFound),
                Err(ApiError::Timeout) => Err(LeaseError::Timeout),
                Err(error) => Err(LeaseError::Other(error.to_string())),
            }
        })
    }

    fn promote(
        &self,
        id: MemberId,
        token: Option<String>,
    ) -> BoxFuture<'static, Result<Vec<Member>, PromoteError>> {
        let gone = Err(PromoteError::Other("etcdserver: server stopped".to_owned()));
        self.on_worker(gone, move |node| async move {
            if let Err(error) = may_promote(&node, token).await {
                return Err(PromoteError::Other(error.to_string()));
            }
            match node.promote_as_leader(id).await {
                Ok(()) => Ok(node.shared().cluster().members().cloned().collect()),
                Err(ApiError::MemberNotFound) => Err(PromoteError::NotFound),
                Err(ApiError::MemberNotLearner) => Err(PromoteError::NotLearner),
                Err(ApiError::LearnerNotReady) => Err(PromoteError::NotReady),
                Err(ApiError::Timeout) => Err(PromoteError::Timeout),
                Err(error) => Err(PromoteError::Other(error.to_string())),
            }
        })
    }

    fn hash_kv(&self, revision: i64) -> BoxFuture<'static, Result<HashKv, HashKvError>> {
        let gone = Err(HashKvError::Other("etcdserver: server stopped".to_owned()));
        self.on_worker(gone, move |node| async move {
            let (store, started) = (node.parts().store.clone(), Instant::now());
            // The hash of an earlier compaction comes from the cache, and is no substitute for a full check.
            let hashed = if (1..store.compacted_revision()).contains(&revision) {
                Ok(store.hash_kv(revision))
            } else {
                let hashed =
                    tokio::task::spawn_blocking(move || hashing::hash_and_release(&store, revision)).await;
                hashing::suspend_checks(&node, started.elapsed());
                hashed
            };
            match hashed {
                Ok(Ok(hash)) => Ok(HashKv {
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    hash_revision: hash.hash_revision,
                    current_revision: hash.current_revision,
                }),
                Ok(Err(mvcc::ReadError::Compacted)) => Err(HashKvError::Compacted),
                Ok(Err(mvcc::ReadError::FutureRevision { .. })) => Err(HashKvError::FutureRevision),
                Ok(Err(error)) => Err(HashKvError::Other(error.to_string())),
                Err(error) => Err(HashKvError::Other(error.to_string())),
            }
        })
    }

    fn applied_index(&self) -> Option<u64> {
        Some(self.node()?.progress().applied.load(Acquire))
    }

    fn space_settings(&self) -> Option<String> {
        let known = self.node().map_or(Known::Unreported, |node| Known::Retcd(node.space_settings()));
        Some(known.to_string())
    }

    fn abandons_snapshot(&self) -> bool {
        let is_stalled =
            self.common.progress.pending_write_age() >= self.stalled_after || self.inbox.is_applying_late();
        self.inbox.set_abandoned_snapshot(is_stalled);
        is_stalled
    }

    fn origin(&self) -> Option<String> {
        self.origin.map(|origin| origin.to_string())
    }

    fn key_count(&self) -> Option<u64> {
        Some(self.node()?.parts().store.live_keys() as u64)
    }

    fn is_damaged(&self) -> bool {
        self.common.progress.health.is_damaged()
    }

    fn open_copy(
        &self,
        to: MemberId,
        after_barrier: bool,
    ) -> BoxFuture<'static, Result<OutgoingCopy, CopyError>> {
        let gone = Err(CopyError::Unavailable("the member is starting or stopping".to_owned()));
        self.on_worker(gone, move |node| async move { damage::open_copy(&node, to, after_barrier).await })
    }

    fn compare_data(&self) {
        if let Some(node) = self.node() {
            node.parts().comparison_wanted.notify_one();
        }
    }

    fn downgrade_enabled(&self) -> BoxFuture<'static, Result<bool, String>> {
        self.on_worker(Err("server stopped".to_owned()), move |node| async move {
            node.read_index().await.map_err(|error| error.to_string())?;
            Ok(node.shared().cluster().downgrade().enabled)
        })
    }
}

/// Returns a logger that writes the transport's records to the server log.
pub fn peer_logger() -> peer::Log {
    peer::Log::new(|level, text, fields| log::log(level, text, fields))
}

/// Checks that a forwarded promotion was requested by root. The forwarding member passes on its client's token.
async fn may_promote(node: &Node, token: Option<String>) -> Result<(), ApiError> {
    let auth = node.shared().auth();
    if !auth.is_enabled() {
        return Ok(());
    }
    let who = match &token {
        Some(token) => Some(api::services::access::identify(node, token).await?),
        None => None,
    };
    Ok(auth.store().may_administrate(who.as_ref())?)
}
