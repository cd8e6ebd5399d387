//! [`Node`], the handle through which services and background tasks use a running member.

pub(crate) mod damage;
mod damaged_keys;
mod defragment;
pub(crate) mod disk_watch;
pub(crate) mod etcd_pace;
pub(crate) mod hashing;
mod lease_host;
mod leases;
mod member;
mod members;
pub(crate) mod peers;
mod recovery_password;
pub(crate) mod report;
pub(crate) mod space_report;
pub mod state_dump;
pub(crate) mod version_hold;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Acquire;
use std::time::{Duration, Instant};

use ::member::durable_commit::{DurableChange, Wait};
use api::grpc::{Bounds, Budget, Stages, note_stages, wants_stages};
use api::member::Backups;
use api::services::{Isolation, Passwords};
use apply::{ApplyError, Quota, Reply, RequestKind, Shared};
use backend::Backend;
use bytes::Bytes;
use env::Clock;
use futures_util::future::join_all;
use membership::{Attributes, Payload};
use mvcc::Store;
use mvcc::watch::Hub;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use thiserror::Error;
use tokio::sync::{Notify, watch};
use types::{ClusterId, CompatVersion, MemberId, RequestId};

use crate::bootstrap::Parts;
use crate::config::Config;
use crate::config::gates::Gate;
use crate::driver::inbox::Inbox;
use crate::driver::progress::Progress;
use crate::driver::store_threads::BackendSignal;
use crate::driver::{Common, Input};
use crate::metrics::Metrics;
use crate::observe::slow;
use crate::options::Options;
use crate::tls_check::TlsCheck;
use disk_watch::DiskState;
use etcd_pace::revocations::RevocationPace;
use etcd_pace::writes::WritePace;
use lanes::{Answer, Lanes, Timeouts, Unanswered};
use peers::Peers;
use reads::{Unconfirmed, Until};
use version_hold::VersionHold;

pub use crate::driver::{lanes, reads};

/// The number of committed but unapplied entries above which writes are refused.
const MAX_COMMIT_APPLY_GAP: u64 = 5000;

/// Returns whether to accept a proposal while `gap` entries wait to be applied. Lease revocations have priority because
/// they free memory and locks, so their limit is twice as high.
fn is_admitted(gap: u64, has_priority: bool) -> bool {
    gap <= if has_priority { 2 * MAX_COMMIT_APPLY_GAP } else { MAX_COMMIT_APPLY_GAP }
}

/// A handle to a running member. Cloning it is cheap.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

/// The shared state of a [`Node`].
pub(crate) struct Inner {
    /// The IDs, limits and timeouts that the services need.
    pub api: api::member::Config,
    /// The traffic and space by prefix, user, client and call.
    pub accounting: Arc<api::top::Accounting>,
    /// The budget for large requests and responses, if the member has a memory limit.
    pub budget: Option<Arc<Budget>>,
    pub bounds: Arc<Bounds>,
    /// Written by `background::isolation`.
    pub isolation: Arc<Isolation>,
    /// A stop waits briefly until all receivers are dropped.
    pub stop_delays: watch::Sender<()>,
    /// What waits for the Raft thread and the apply thread.
    pub inbox: Arc<Inbox>,
    /// The name and client URLs that the member publishes.
    pub attributes: Attributes,
    pub store: Arc<Store>,
    pub backend: Backend,
    /// Requests commits of `backend`.
    commits: BackendSignal,
    wal_tail: wal::TailHandle,
    /// The path of the database file.
    pub db_path: PathBuf,
    /// The `member` subdirectory of the data directory.
    pub member_dir: PathBuf,
    pub started: jiff::Timestamp,
    /// The configuration with which the member has started.
    pub config: Config,
    pub tls_check: Arc<TlsCheck>,
    /// Whether the next start would be refused with `unknown-members`. Written by `joining::next_start`.
    pub has_unknown_members: AtomicBool,
    /// Written by [`disk_watch::watch`].
    disk_state: Mutex<DiskState>,
    /// Whether a sound database is being prepared, or waits to be installed. Written by the repair task.
    pub is_repairing: AtomicBool,
    /// Signalled by the repair task when a restart would install a sound database.
    pub repair_prepared: Notify,
    /// Signalled when a peer asks this member to compare its hash.
    pub comparison_wanted: Notify,
    /// Whether this member, as the leader, keeps the cluster version from skipping a minor version.
    pub version_hold: VersionHold,
    /// Replicated state other than keys: membership, leases, alarms and auth.
    pub shared: Arc<Shared>,
    /// The watch hub.
    pub hub: Hub,
    /// The revision of the last finished physical compaction.
    pub compacted: watch::Receiver<i64>,
    /// The state shared by all threads of the member.
    pub common: Common,
    /// Carries Raft messages to and from the peers.
    pub transport: peer::Transport,
    /// Sends other requests to the peers.
    pub client: peer::Client,
    /// Hashes and checks passwords.
    pub passwords: Passwords,
    /// The status that the gRPC health service reports.
    pub serving: watch::Sender<bool>,
    /// Whether to report `NOT_SERVING` during a defragmentation (feature gate `StopGRPCServiceOnDefrag`).
    pub stop_serving_on_defrag: bool,
    /// Whether lease revocations have priority (feature gate `PriorityRequest`).
    pub priority_requests: bool,
    /// Whether a lease may be renewed while applying lags (feature gate `FastLeaseKeepAlive`).
    pub fast_lease_keep_alive: bool,
    /// Whether to reject membership changes that would cause a loss of quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// The settings of space recovery at startup.
    space_settings: space_report::Settings,
    revocation_pace: RevocationPace,
    write_pace: WritePace,
    /// Handles backup requests, if continuous backup is configured.
    pub backups: Option<Backups>,
}

/// What a [`Node`] is made of, beside the parts of the data directory.
pub(crate) struct Extras {
    pub hub: Hub,
    pub commits: BackendSignal,
    pub compacted: watch::Receiver<i64>,
    pub backups: Option<Backups>,
    pub config: Config,
    pub tls_check: Arc<TlsCheck>,
}

/// Why a request failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Error {
    /// The member is overloaded.
    #[error("too many requests")]
    TooManyRequests,
    /// The encoded request is larger than allowed.
    #[error("request is too large")]
    TooLarge,
    /// No answer arrived in time.
    #[error("request timed out")]
    Timeout,
    /// No answer arrived, because the leader that received the request was lost.
    #[error("request timed out, possibly due to previous leader failure")]
    LeaderFailed,
    /// The request timed out, and a connection was down at some point while it was pending. On a follower, that is
    /// the connection to the leader. On the leader, it is the connections to so many members that it had no majority.
    #[error("request timed out, possibly due to connection lost")]
    ConnectionLost,
    /// There is no leader to take the request.
    #[error("no leader")]
    NoLeader,
    /// The WAL has stalled, and the member cannot apply entries until it resumes. The request had no effect.
    #[error("the disk of this member is stalled; use another member")]
    DiskStalled,
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
    /// The state machine rejected the request.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The backend failed, for example while committing a compaction.
    #[error("{0}")]
    Backend(String),
}

impl From<Unconfirmed> for Error {
    fn from(reason: Unconfirmed) -> Self {
        match reason {
            Unconfirmed::Timeout => Self::Timeout,
            Unconfirmed::Stopped => Self::Stopped,
        }
    }
}

impl From<Unanswered> for Error {
    fn from(reason: Unanswered) -> Self {
        match reason {
            Unanswered::TooManyRequests => Self::TooManyRequests,
            Unanswered::Timeout => Self::Timeout,
            Unanswered::LeaderLost => Self::LeaderFailed,
            Unanswered::Stopped => Self::Stopped,
        }
    }
}

/// Counts a proposal as pending until it is answered or its proposer stops waiting.
struct Pending {
    node: Node,
    kind: RequestKind,
    started: Instant,
    /// Whether to count the proposal as failed when this value is dropped.
    failed: bool,
}

impl Pending {
    fn new(node: &Node, kind: RequestKind, by: Proposer) -> Self {
        node.metrics().proposal_pending(1);
        // Decide how the proposal is counted if the proposer stops waiting for it. A client's proposal then counts as
        // failed. An internal proposal does not, because the member stops waiting only when it no longer needs the
        // result.
        Self { node: node.clone(), kind, started: Instant::now(), failed: by == Proposer::Client }
    }

    /// Records the outcome in the metrics. Returns the result, with the request's timing if it is slow or traced.
    fn end(mut self, outcome: lanes::Outcome) -> (Result<Reply, Error>, Option<Stages>) {
        match outcome {
            Ok((answer, took)) => {
                self.failed = false;
                self.node.metrics().request(self.kind, answer.result.is_ok(), took);
                let stages = wants_stages(took).then(|| self.node.stages(&answer, took));
                (answer.result.map_err(Error::from), stages)
            }
            Err(reason) => {
                self.failed = true;
                (Err(self.node.explain(reason, self.started)), None)
            }
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.node.metrics().proposal_pending(-1);
        if self.failed {
            self.node.metrics().proposal_failed();
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Proposer {
    Client,
    Member,
}

/// A request that is encoded for the Raft log.
struct Encoded {
    id: RequestId,
    payload: Bytes,
    kind: RequestKind,
}

impl Node {
    /// Creates the handle of a starting member.
    pub(crate) fn new(
        common: &Common,
        options: &Options,
        parts: &Parts,
        peers: &Peers,
        extras: Extras,
    ) -> Self {
        let Extras { hub, commits, compacted, backups, config, tls_check } = extras;
        let is_compat_chosen = config.is_given("compat-version");
        let setup = &options.bootstrap;
        let api = api::member::Config {
            cluster_id: parts.cluster_id,
            member_id: parts.member_id,
            compat: setup.compat,
            max_request_bytes: options.max_request_bytes,
            max_txn_ops: options.max_txn_ops,
            quota: setup.quota,
            progress_notify_interval: options.watch_progress_interval,
            request_timeout: setup.request_timeout(),
            client_cert_auth: options.client_cert_auth,
            auth_recovery: options.auth_recovery,
            recovery_password: recovery_password::renew(
                &*common.disk,
                &setup.member_dir(),
                options.auth_recovery_by_password,
            ),
            slow_apply: options.slow_apply,
            election_timeout: setup.election_timeout(),
        };
        let client_urls = options.advertise_client_urls.clone();
        let settings = space_report::Settings {
            recovery: options.space_recovery,
            quota: setup.quota,
            retention: options.auto_compaction,
        };
        let inner = Inner {
            api,
            accounting: Arc::default(),
            budget: options.memory.map(|shares| Arc::new(shares.budget())),
            bounds: Arc::new(Bounds::new(crate::memory::Shares::bounded_bytes(options.memory))),
            isolation: Arc::default(),
            stop_delays: watch::Sender::default(),
            inbox: peers.inbox.clone(),
            attributes: Attributes { name: setup.name.clone(), client_urls },
            store: parts.store.clone(),
            backend: parts.backend.clone(),
            commits,
            wal_tail: parts.wal.tail_handle(),
            member_dir: setup.member_dir(),
            started: jiff::Timestamp::now(),
            config,
            has_unknown_members: false.into(),
            tls_check,
            disk_state: Mutex::default(),
            is_repairing: false.into(),
            repair_prepared: Notify::new(),
            comparison_wanted: Notify::new(),
            version_hold: VersionHold::new(!is_compat_chosen),
            db_path: setup.snap_dir().join("db"),
            shared: parts.shared.clone(),
            hub,
            compacted,
            common: common.clone(),
            transport: peers.transport.clone(),
            client: peers.client.clone(),
            passwords: Passwords::new(setup.bcrypt_cost),
            serving: watch::Sender::new(true),
            stop_serving_on_defrag: options.feature_gates.enabled(Gate::StopGrpcServiceOnDefrag),
            priority_requests: options.feature_gates.enabled(Gate::PriorityRequest),
            fast_lease_keep_alive: options.feature_gates.enabled(Gate::FastLeaseKeepAlive),
            strict_reconfig_check: options.strict_reconfig_check,
            // `lowest_bytes` starts at `u64::MAX`, which tells the peers that this member has not observed any growth
            // of the database yet.
            space_settings: settings,
            revocation_pace: RevocationPace::default(),
            write_pace: WritePace::default(),
            backups,
        };
        Self { inner: Arc::new(inner) }
    }

    pub(crate) fn parts(&self) -> &Inner {
        &self.inner
    }

    /// Proposes a client's request and waits until it is applied. Fills in the request ID in the header.
    ///
    /// Call this on a worker thread, because the answer returns through the thread's lane. The request is encoded
    /// immediately, so the future holds only its bytes.
    pub fn propose(&self, request: pb::InternalRaftRequest) -> impl Future<Output = Result<Reply, Error>> {
        let change = DurableChange::of(&request, self.progress());
        let encoded = self.admit(request);

        async move {
            let result = self.wait_for_answer(encoded, Proposer::Client).await;
            match change {
                // The box keeps the futures of other requests small.
                Some(change) => Box::pin(self.once_durable(change, result)).await,
                None => result,
            }
        }
    }

    /// Returns the result of an applied `change` when this member's files hold it.
    async fn once_durable(
        &self,
        change: DurableChange,
        result: Result<Reply, Error>,
    ) -> Result<Reply, Error> {
        let is_applied = matches!(result, Ok(_) | Err(Error::Apply(_)));
        if !is_applied {
            return result;
        }

        let (index, in_database) = match change.wait(self.progress()) {
            Wait::Nothing => return result,
            Wait::DatabaseCommit(index) => (index, Some(self.inner.commits.commit_and_notify())),
            Wait::CommitIndex(index) => (index, None),
        };
        let in_wal = self.inner.common.sync_commit(index).map_err(|_| Error::Stopped)?;

        let stored = async {
            if let Some(in_database) = in_database {
                in_database.await?;
            }
            in_wal.await
        };
        match tokio::time::timeout(self.inner.api.request_timeout, stored).await {
            Ok(Ok(())) => result,
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::Timeout),
        }
    }

    /// Proposes a client's request with a callback, so that no async task is needed. `then` is called on this thread
    /// with the result and the request's timing. The result is `None` if the client's deadline has passed.
    fn wait_then(
        &self,
        encoded: Result<Encoded, Error>,
        wanted_until: Option<Instant>,
        then: impl FnOnce(Option<Result<Reply, Error>>, Stages) + 'static,
    ) {
        let Encoded { id, payload, kind } = match encoded {
            Ok(encoded) => encoded,
            Err(error) => return then(Some(Err(error)), Stages::default()),
        };
        let pending = Pending::new(self, kind, Proposer::Client);
        let timeout = self.inner.api.request_timeout;
        let timeouts = Timeouts { started: pending.started, timeout, wanted_until };
        lanes::propose_then(id, payload, timeouts, move |outcome| {
            let (result, stages) = outcome.map(|outcome| pending.end(outcome)).unzip();
            then(result, stages.flatten().unwrap_or_default());
        });
    }

    /// Encodes a client's request, unless too many entries wait to be applied.
    fn admit(&self, request: pb::InternalRaftRequest) -> Result<Encoded, Error> {
        self.check_disk()?;
        let progress = &self.inner.common.progress;
        let gap = progress.commit().saturating_sub(progress.applied.load(Acquire));
        let has_priority = self.inner.priority_requests && request.lease_revoke.is_some();
        if !is_admitted(gap, has_priority) {
            return Err(Error::TooManyRequests);
        }
        let encoded = self.encode(request)?;
        match &self.inner.inbox.backlog {
            Some(backlog) if !backlog.admits_write(encoded.payload.len()) => Err(Error::TooManyRequests),
            _ => Ok(encoded),
        }
    }

    /// Fails while a stalled WAL would make a request wait for its timeout.
    fn check_disk(&self) -> Result<(), Error> {
        if self.progress().is_blocked_by_wal() { Err(Error::DiskStalled) } else { Ok(()) }
    }

    /// Proposes an internal request. It is exempt from the limit on unapplied entries.
    pub async fn propose_internal(&self, request: pb::InternalRaftRequest) -> Result<Reply, Error> {
        let encoded = self.encode(request);
        self.wait_for_answer(encoded, Proposer::Member).await
    }

    /// Commits and applies a Raft entry that changes nothing. Every release of etcd understands it.
    pub(crate) async fn propose_barrier(&self) -> Result<(), Error> {
        // The default action lists the alarms.
        let request = pb::InternalRaftRequest { alarm: Some(Box::default()), ..Default::default() };
        self.propose_internal(request).await.map(drop)
    }

    /// Proposes an internal request in the legacy v2 format. Like [`Node::propose_internal`], it is exempt from the
    /// limit on unapplied entries.
    pub(crate) async fn propose_v2(
        &self,
        request: pb::legacy::Request,
        kind: RequestKind,
    ) -> Result<Reply, Error> {
        let id = lanes::next_id();
        let payload =
            prost::Message::encode_to_vec(&pb::legacy::Request { id: Some(id.0), ..request }).into();
        self.wait_for_answer(Ok(Encoded { id, payload, kind }), Proposer::Member).await
    }

    /// Proposes a request that this member created as the leader of `term`, such as a lease revocation. If the member
    /// is no longer the leader of that term, the request is dropped and times out.
    pub async fn propose_leading(&self, term: u64, request: pb::InternalRaftRequest) -> Result<Reply, Error> {
        self.propose_all_leading(term, vec![request]).await.pop().expect("each request has a result")
    }

    /// Like [`Node::propose_leading`], for requests that share their Raft messages and their fsync. Returns the result of
    /// each, in order.
    pub(crate) async fn propose_all_leading(
        &self,
        term: u64,
        requests: Vec<pb::InternalRaftRequest>,
    ) -> Vec<Result<Reply, Error>> {
        let mut payloads = Vec::new();
        let mut results = Vec::new();
        for request in requests {
            let answer = self.encode(request).map(|Encoded { id, payload, .. }| {
                payloads.push(payload);
                self.expect_answer(id)
            });
            results.push(async move { answer?.await?.result.map_err(Error::from) });
        }

        match self.inner.common.to_raft.send(Input::ProposeLeading { term, payloads }) {
            Ok(()) => join_all(results).await,
            Err(_) => results.iter().map(|_| Err(Error::Stopped)).collect(),
        }
    }

    /// Sends an input other than a client proposal to the Raft thread, and waits for its answer.
    pub async fn submit(&self, id: RequestId, input: Input) -> Result<Answer, Error> {
        let answer = self.expect_answer(id);
        self.inner.common.to_raft.send(input).map_err(|_| Error::Stopped)?;
        answer.await
    }

    /// Returns the answer to a request. Call this before the request is sent to the Raft thread.
    fn expect_answer(&self, id: RequestId) -> impl Future<Output = Result<Answer, Error>> {
        let start = Instant::now();
        let outcome = lanes::expect_outcome(id, self.inner.api.request_timeout);
        async move { outcome.await.map(|(answer, _)| answer).map_err(|reason| self.explain(reason, start)) }
    }

    /// Returns the error for the most likely reason why a request that began at `start` got no answer.
    fn explain(&self, reason: Unanswered, start: Instant) -> Error {
        if reason != Unanswered::Timeout {
            return reason.into();
        }
        let (progress, api) = (&self.inner.common.progress, &self.inner.api);
        if progress.leader_failed_after(start, 2 * api.election_timeout) {
            return Error::LeaderFailed;
        }
        match progress.leader() {
            MemberId(0) if progress.lost_leader_after(start) => Error::Timeout,
            MemberId(0) => Error::NoLeader,
            leader if leader == self.inner.api.member_id => match self.had_quorum_since(start) {
                true => Error::Timeout,
                false => Error::ConnectionLost,
            },
            leader => match self.was_connected_since(leader, start) {
                true => Error::Timeout,
                false => Error::ConnectionLost,
            },
        }
    }

    fn was_connected_since(&self, to: MemberId, start: Instant) -> bool {
        self.inner.transport.active_since(to).is_some_and(|since| since < start)
    }

    fn had_quorum_since(&self, start: Instant) -> bool {
        let cluster = self.inner.shared.cluster();
        let connected = |id: MemberId| id == self.inner.api.member_id || self.was_connected_since(id, start);
        let count = cluster.members().filter(|member| connected(member.id)).count();
        // This counts learners too, so it is not exactly the Raft quorum. That is acceptable, because the result only
        // selects which timeout message the client gets.
        count > cluster.members().len() / 2
    }

    fn encode(&self, mut request: pb::InternalRaftRequest) -> Result<Encoded, Error> {
        if self.progress().health.is_damaged() {
            damaged_keys::check(self, &request)?;
        }
        let id = lanes::next_id();
        request.header.get_or_insert_default().id = id.0;
        let kind = RequestKind::of(&request);
        let payload = Payload::new(&mut request);
        let length = payload.length();
        if length > self.inner.api.max_request_bytes {
            return Err(Error::TooLarge);
        }
        let payload = lanes::build_payload(length, |out| payload.write(out));
        assert_eq!(payload.len(), length, "the encoded payload must have the computed length");
        Ok(Encoded { id, payload, kind })
    }

    async fn wait_for_answer(&self, encoded: Result<Encoded, Error>, by: Proposer) -> Result<Reply, Error> {
        let Encoded { id, payload, kind } = encoded?;
        let pending = Pending::new(self, kind, by);
        let outcome = lanes::propose(id, payload, pending.started, self.inner.api.request_timeout).await;
        let (result, stages) = pending.end(outcome);
        if let Some(stages) = stages {
            note_stages(stages);
        }
        result
    }

    /// Returns the times at which a request was proposed and applied.
    fn stages(&self, answer: &Answer, took: Duration) -> Stages {
        let clock_now = self.inner.common.clock.now();
        let (begun, ended) = answer.applied;
        Stages {
            agreed: None,
            proposed: Instant::now().checked_sub(took),
            applied: slow::instant_of(begun, clock_now).zip(slow::instant_of(ended, clock_now)),
        }
    }

    /// Waits until a read would see every write that was acknowledged before this call.
    ///
    /// A leader that is the only voter returns immediately, because writes are acknowledged only after they are
    /// applied. Otherwise this requests a read index from the leader, with one request for all concurrent callers.
    pub async fn read_index(&self) -> Result<(), Error> {
        if self.inner.common.progress.reads_locally() {
            return Ok(());
        }
        self.check_disk()?;
        let node = self.clone();
        Ok(reads::share_turn(move || async move { node.read_point(Until::Applied).await }).await?)
    }

    /// Waits until this member has applied the entry at `index`.
    pub async fn wait_applied(&self, index: u64) -> Result<(), Error> {
        let answered = self.inner.common.reads.wait_applied(index, &self.inner.common.progress);
        match tokio::time::timeout(self.inner.api.request_timeout, answered).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::Timeout),
        }
    }

    /// Waits until the leader has confirmed a read index, and this member has applied as much of it as `until` needs.
    /// Concurrent reads share one ReadIndex request: this read joins the next one that is sent.
    async fn read_point(&self, until: Until) -> Result<(), Unconfirmed> {
        let (answered, begun) = self.inner.common.reads.join_until(until);
        if let Some(round) = begun {
            self.inner
                .common
                .to_raft
                .send_or_handle(Input::ReadIndex(round))
                .map_err(|_| Unconfirmed::Stopped)?;
        }
        match tokio::time::timeout(self.inner.api.request_timeout, answered).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(Unconfirmed::Stopped),
            Err(_) => {
                crate::log::warn!(
                    "timed out waiting for read index response (local node might have slow network)",
                    "timeout" => self.inner.api.request_timeout
                );
                self.inner.common.metrics.read_index_failed();
                Err(Unconfirmed::Timeout)
            }
        }
    }

    /// Waits until the physical compaction up to `revision` is finished and committed.
    pub(crate) async fn compaction_done(&self, revision: i64) -> Result<(), Error> {
        let mut compacted = self.inner.compacted.clone();
        let mut abandoned = self.progress().health.abandoned_compaction.subscribe();
        tokio::select! {
            biased;
            done = compacted.wait_for(|done| *done >= revision) => drop(done.map_err(|_| Error::Stopped)?),
            _ = abandoned.wait_for(|abandoned| *abandoned >= revision.max(1)) => {
                return Err(Error::Backend("the compaction stopped at a damaged page; see the server log".to_owned()));
            }
        }

        let backend = self.inner.backend.clone();
        match tokio::task::spawn_blocking(move || backend.commit()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(Error::Backend(error.to_string())),
            Err(_) => Err(Error::Stopped),
        }
    }

    /// Returns the ID of this member.
    pub fn id(&self) -> MemberId {
        self.inner.api.member_id
    }

    /// Returns the ID of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.inner.api.cluster_id
    }

    /// Returns the etcd release that this member emulates.
    pub fn compat(&self) -> CompatVersion {
        self.inner.api.compat
    }

    /// Returns the server-side timeout of a request.
    pub fn request_timeout(&self) -> Duration {
        self.inner.api.request_timeout
    }

    /// Returns the name and client URLs that this member publishes.
    pub fn attributes(&self) -> &Attributes {
        &self.inner.attributes
    }

    /// Returns the replicated state other than keys: membership, leases, alarms and auth.
    pub fn shared(&self) -> &Shared {
        &self.inner.shared
    }

    /// Returns the backend database.
    pub fn backend(&self) -> &Backend {
        &self.inner.backend
    }

    /// Returns the Raft indexes and the current leader.
    pub fn progress(&self) -> &Progress {
        &self.inner.common.progress
    }

    /// Returns the member's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.inner.common.metrics
    }

    /// Returns the member's clock.
    pub fn clock(&self) -> &dyn Clock {
        &*self.inner.common.clock
    }

    /// Returns the current settings of space recovery, which this member also reports to its peers.
    pub(crate) fn space_settings(&self) -> space_report::Settings {
        space_report::Settings { quota: self.quota(), ..self.inner.space_settings }
    }

    /// Returns the current backend quota.
    pub fn quota(&self) -> Quota {
        self.inner.shared.quota()
    }

    /// Returns the inboxes through which answers reach the worker threads.
    pub fn lanes(&self) -> &Lanes {
        &self.inner.common.lanes
    }
}

#[cfg(test)]
mod tests {
    use super::is_admitted;

    #[test]
    fn proposals_are_taken_up_to_a_gap() {
        assert!(is_admitted(5000, false) && !is_admitted(5001, false));
        assert!(is_admitted(10_000, true) && !is_admitted(10_001, true));
    }
}
