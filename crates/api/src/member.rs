//! The interface between the services and the member.
//!
//! The server implements [`Member`], and tests implement it with an in-memory store. Services read the shared state
//! directly and send every change through [`Member::propose`].

use std::sync::Arc;
use std::time::Duration;

use apply::{Quota, Reply, Shared};
use backend::Backend;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mvcc::Store;
use mvcc::watch::Hub;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use proto::etcdserverpb::{self as pb, InternalRaftRequest, ResponseHeader};
use proto::retcdpb::{
    BackupMarkResponse, BackupNowResponse, BackupReadRequest, BackupReadResponse, BackupStatusResponse,
    MemberReport,
};
use types::{ClusterId, CompatVersion, LeaseId, MemberId, Version};

use crate::error::Error;
use crate::grpc::{Bounds, Budget, Stages, Status};
use crate::services::{Isolation, Passwords};
use crate::top::Accounting;

/// The interface through which the services use the local cluster member. The services share the member through an
/// [`Arc`].
///
/// The returned futures are not `Send`; each is polled on the worker thread that created it. A future may be dropped at
/// any time. Dropping it does not cancel work that was already passed to the member.
pub trait Member: Send + Sync + 'static {
    /// Proposes a request to Raft and waits until this member has applied it. The caller puts the authenticated user,
    /// if any, into the request's header, and the member adds a request ID. Fails if the request is too large or too
    /// many are pending.
    ///
    /// In the reply's response headers, only the revision may be set; the caller fills in the other fields. A
    /// compaction is answered when it has been applied; use [`Member::compaction_finished`] to wait for the physical
    /// compaction.
    fn propose(&self, request: InternalRaftRequest) -> impl Future<Output = Result<Reply, Error>>;

    /// Returns what the response to an applied put, deletion, transaction or lease revocation must wait for. The wait
    /// ends well before `deadline`.
    fn response_delay(
        &self,
        reply: &Reply,
        request_bytes: usize,
        deadline: Option<Instant>,
    ) -> Option<BoxFuture<'static, ()>> {
        let _ = (reply, request_bytes, deadline);
        None
    }

    /// Like [`Member::propose`], but delivers the result to `waiter`, so that the caller does not need a task to wait
    /// for it. If there is no result by `deadline`, `waiter` receives an error at the deadline or shortly after it.
    fn propose_then(
        self: &Arc<Self>,
        request: InternalRaftRequest,
        deadline: Option<Instant>,
        waiter: impl Waiter,
    ) where
        Self: Sized,
    {
        let this = self.clone();
        tokio::task::spawn_local(async move {
            let answer = this.propose(request);
            let outcome = match deadline {
                None => answer.await,
                Some(deadline) => tokio::time::timeout_at(deadline, answer)
                    .await
                    .unwrap_or_else(|_| Err(Status::deadline_exceeded().into())),
            };
            waiter.answer(outcome, Stages::default());
        });
    }

    /// Waits until this member has applied everything that was committed before the call.
    fn read_index(&self) -> impl Future<Output = Result<(), Error>>;

    /// Waits until no physical compaction is scheduled or running, and the deletions of the last compaction have been
    /// added to a backend transaction.
    fn compaction_finished(&self) -> impl Future<Output = Result<(), Error>>;

    /// Renews a lease on the leader and returns its TTL, or 0 if the lease does not exist. If the lease has expired but
    /// has not been revoked yet, this waits for the revocation.
    fn renew_lease(&self, id: LeaseId) -> impl Future<Output = Result<i64, Error>>;

    /// Asks the leader for a lease's remaining time. Returns `None` if the lease does not exist.
    fn lease_times(&self, id: LeaseId, keys: bool)
    -> impl Future<Output = Result<Option<LeaseTimes>, Error>>;

    /// Returns a unique positive lease ID, for a client that did not choose one.
    fn new_lease_id(&self) -> LeaseId;

    /// Transfers leadership. It is called only on the leader, with a voting member as the target.
    fn move_leader(&self, to: MemberId) -> impl Future<Output = Result<(), Error>>;

    /// Proposes a membership change and waits until this member has applied it. A promotion is forwarded to the leader
    /// with the caller's token. Rejects a change that could cause a loss of quorum.
    fn change_members(
        &self,
        change: membership::ConfChange,
        token: Option<&str>,
    ) -> impl Future<Output = Result<(), Error>>;

    /// Waits until this member has applied the entry at `index`.
    fn wait_applied(&self, index: u64) -> impl Future<Output = Result<(), Error>>;

    /// Returns the password hasher.
    fn passwords(&self) -> &Passwords;

    /// Returns the current time on the monotonic clock that is also used when Raft entries are applied.
    fn now(&self) -> Duration;

    /// Returns the wall-clock time in seconds since the Unix epoch. It is an input to the IDs of new members.
    fn unix_seconds(&self) -> u64;

    /// Returns the MVCC key-value store.
    fn store(&self) -> &Arc<Store>;

    /// Returns the watch hub, which delivers the store's events to watchers.
    fn hub(&self) -> &Hub;

    /// Returns the storage backend.
    fn backend(&self) -> &Backend;

    /// Returns the shared state: membership, alarms, leases and auth.
    fn shared(&self) -> &Shared;

    /// Returns the current Raft status. It is called several times per request, so it must be cheap.
    fn raft(&self) -> RaftStatus;

    /// Returns the settings that are fixed while the member runs.
    fn config(&self) -> &Config;

    /// Returns the storage version of the backend, once it is known.
    fn storage_version(&self) -> Option<Version>;

    /// Counts a call in `etcd_server_client_requests_total`. `version` is its `client-api-version`, or `unknown`.
    fn count_client(&self, kind: ClientCall, version: &str) {
        let _ = (kind, version);
    }

    /// Rewrites the backend file to release its free space.
    fn defragment(&self) -> impl Future<Output = Result<(), Error>> {
        let backend = self.backend().clone();
        async move {
            let done = tokio::task::spawn_blocking(move || backend.defragment()).await;
            Ok(done.map_err(|_| Error::Stopped)?.map(drop)?)
        }
    }

    /// Returns the channel to the backup task, if backups are enabled.
    fn backups(&self) -> Option<&Backups>;

    /// Returns the accounting state behind `etcdctl top`. Without it, calls are not counted.
    fn accounting(&self) -> Option<&Arc<Accounting>>;

    /// Returns whether the member is quarantined: its data are damaged, so it serves none of them.
    fn is_quarantined(&self) -> bool;

    /// Returns the state that says whether the member sends its clients to the other members.
    fn isolation(&self) -> Option<&Arc<Isolation>>;

    /// Returns a value that delays the member's stop briefly, until it is dropped. It changes shortly before the stop
    /// closes the connections.
    fn delay_stop(&self) -> Option<watch::Receiver<()>>;

    /// Returns the age of the oldest WAL write that is not durable yet, or zero if there is none.
    fn pending_write_age(&self) -> Duration;

    /// Returns whether the member refuses requests because its WAL is stalled.
    fn is_blocked_by_wal(&self) -> bool;

    /// Returns the member's account of its own state.
    fn report(&self, with_rollback: bool) -> impl Future<Output = Option<MemberReport>>;

    /// Completes when the member is quarantined.
    fn quarantined(&self) -> impl Future<Output = ()>;

    /// Returns the budget for large requests and responses, if the member has a memory limit.
    fn budget(&self) -> Option<&Arc<Budget>>;

    /// Returns the bounds on what clients can accumulate.
    fn bounds(&self) -> Option<&Arc<Bounds>>;

    /// Returns a channel with the status that the gRPC health service reports: whether the server is serving.
    fn serving(&self) -> watch::Receiver<bool>;

    /// Records the duration of a maintenance operation in its histogram.
    fn count_work(&self, work: Work, took: Duration) {
        let _ = (work, took);
    }

    /// Records a batch of sent watch responses in `etcd_debugging_server_watch_send_loop_*_duration_seconds`.
    fn count_sent(&self, sent: &WatchSent, took: Duration) {
        let _ = (sent, took);
    }

    /// Counts a failure to receive from a stream in `etcd_network_server_stream_failures_total`.
    fn count_broken_stream(&self, api: &'static str) {
        let _ = api;
    }

    /// Records a finished read in `etcd_server_request_duration_seconds` and `etcd_server_range_duration_seconds`.
    fn count_read(&self, times: &ReadTimes) {
        let _ = times;
    }

    /// Reports a read that took longer than [`Config::slow_apply`].
    fn slow_read(&self, read: &SlowRead<'_>) {
        let _ = read;
    }
}

/// A callback that receives the result of a proposal, so that no task has to wait for the result. Its methods run on
/// the thread that made the proposal, and must not block.
pub trait Waiter: 'static {
    /// Called with the data of the Raft entry when the request is proposed.
    fn proposed(&mut self, entry: &Bytes);

    /// Called with the result and the timings of the request.
    fn answer(self, outcome: Result<Reply, Error>, stages: Stages);
}

/// The channel to the backup task.
pub type Backups = mpsc::UnboundedSender<BackupCall>;

/// The channel for the result of a backup request, or for its error message.
pub type BackupAnswer<T> = oneshot::Sender<Result<T, String>>;

/// A request to the backup task.
#[derive(Debug)]
pub enum BackupCall {
    /// Report the backup status.
    Status(BackupAnswer<BackupStatusResponse>),
    /// Take a full backup now.
    Now(BackupAnswer<BackupNowResponse>),
    /// Give the current point in time a name, so that a restore can refer to it.
    Mark(String, BackupAnswer<BackupMarkResponse>),
    /// Read keys from a past state, page by page.
    Read(BackupReadRequest, mpsc::Sender<Result<BackupReadResponse, String>>),
}

/// A report about a slow read.
#[derive(Clone, Copy, Debug)]
pub struct SlowRead<'a> {
    /// The request that was slow.
    pub request: ReadRequest<'a>,
    /// The duration of the read.
    pub took: Duration,
    /// The result or the error.
    pub outcome: Result<ReadOutcome<'a>, &'a Error>,
}

/// A read-only request.
#[derive(Clone, Copy, Debug)]
pub enum ReadRequest<'a> {
    /// A `KV.Range` request.
    Range(&'a pb::RangeRequest),
    /// A read-only `KV.Txn` request.
    Txn(&'a pb::TxnRequest),
}

/// The result of a successful read.
#[derive(Clone, Copy, Debug)]
pub enum ReadOutcome<'a> {
    /// The size of a range response.
    Range {
        /// The number of key-value pairs.
        count: usize,
        /// The encoded size of the response.
        bytes: usize,
    },
    /// The response to a transaction.
    Txn(&'a pb::TxnResponse),
}

/// A maintenance operation whose duration is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Hashing the backend.
    Hash,
    /// Hashing keys and values up to a revision.
    HashRevision,
    /// Streaming the backend to a client.
    Snapshot,
}

/// Counts of the watch responses that were sent in one batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchSent {
    /// The number of responses with events.
    pub batches: u64,
    /// The number of events in those responses.
    pub events: u64,
    /// The number of responses that report the creation or cancellation of a watch.
    pub controls: u64,
    /// The number of progress notifications.
    pub progress: u64,
}

/// The kinds of requests that are served without a Raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// A `KV.Range` request.
    Range,
    /// A read-only `KV.Txn` request.
    ReadonlyTxn,
}

impl ReadKind {
    /// Returns the name used in metric labels.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Range => "Range",
            Self::ReadonlyTxn => "ReadonlyTxn",
        }
    }
}

/// The timings of a read.
#[derive(Clone, Copy, Debug)]
pub struct ReadTimes {
    /// The kind of request.
    pub kind: ReadKind,
    /// Whether the read succeeded.
    pub success: bool,
    /// The time from the start of the handler to the result.
    pub total: Duration,
    /// The time from the confirmation of the read index to the result, or `None` if the read failed before the read
    /// index was confirmed.
    pub in_store: Option<Duration>,
}

/// The call types in `etcd_server_client_requests_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCall {
    /// The label value `unary`.
    Unary,
    /// The label value `stream`.
    Stream,
}

/// A member's view of its Raft state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The leader, if there is one.
    pub leader: Option<MemberId>,
    /// Raft's current term.
    pub term: u64,
    /// The term of the last applied entry, which is used in response headers.
    pub applied_term: u64,
    /// The index of the last entry known to be committed.
    pub commit_index: u64,
    /// The index of the last applied entry. It never exceeds `commit_index`.
    pub applied_index: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
}

/// The settings of a member that the services need.
#[derive(Clone, Debug)]
pub struct Config {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The ID of this member.
    pub member_id: MemberId,
    /// The etcd release that the member emulates.
    pub compat: CompatVersion,
    /// The size limit of a request (`--max-request-bytes`).
    pub max_request_bytes: usize,
    /// The maximum number of operations in a transaction (`--max-txn-ops`).
    pub max_txn_ops: usize,
    /// The size limit of the database (`--quota-backend-bytes`).
    pub quota: Quota,
    /// The interval between progress notifications (`--watch-progress-notify-interval`).
    pub progress_notify_interval: Duration,
    /// The time limit of a request: 5 seconds plus two election timeouts.
    pub request_timeout: Duration,
    /// Whether local callers may use the Auth service without credentials. This recovery mode is for operators who have
    /// lost the root password, and requires an empty `--auth-token`.
    pub auth_recovery: bool,
    /// If set, only local callers that present this password get recovery access to the Auth service.
    pub recovery_password: Option<auth::recovery::RecoveryPassword>,
    /// Whether the common name of a client certificate identifies the user (`--client-cert-auth`).
    pub client_cert_auth: bool,
    /// Reads that take longer than this are logged (`--warning-apply-duration`).
    pub slow_apply: Duration,
    /// The election timeout. It is also the interval at which a stream checks that the cluster still has a leader, if
    /// the client asked for that with `WithRequireLeader`.
    pub election_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster_id: ClusterId::default(),
            member_id: MemberId::default(),
            compat: CompatVersion::default(),
            max_request_bytes: 1_572_864,
            max_txn_ops: 128,
            quota: Quota::from_flag(0),
            progress_notify_interval: Duration::from_secs(600),
            request_timeout: Duration::from_secs(7),
            auth_recovery: false,
            recovery_password: None,
            client_cert_auth: false,
            slow_apply: Duration::MAX,
            election_timeout: Duration::from_secs(1),
        }
    }
}

/// The TTL and the keys of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimes {
    /// The granted TTL in seconds.
    pub granted_seconds: i64,
    /// The remaining time in whole seconds.
    pub remaining_seconds: i64,
    /// The attached keys, if they were requested.
    pub keys: Vec<bytes::Bytes>,
}

/// Builds response headers.
pub(crate) trait Headers: Member {
    /// Returns a complete header for `revision`.
    fn header_at(&self, revision: i64) -> ResponseHeader {
        let config = self.config();
        ResponseHeader {
            cluster_id: config.cluster_id.0,
            member_id: config.member_id.0,
            revision,
            raft_term: self.raft().applied_term,
        }
    }

    /// Returns a complete header for the store's current revision.
    fn header(&self) -> ResponseHeader {
        self.header_at(self.store().current_revision())
    }

    /// Completes the header that was produced when a request was applied: adds the cluster ID, member ID and term. If
    /// the header has no revision, the store's current revision is used.
    fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = match header {
            Some(header) if header.revision != 0 => header.revision,
            _ => self.store().current_revision(),
        };
        *header = Some(self.header_at(revision));
    }
}

impl<M: Member> Headers for M {}
