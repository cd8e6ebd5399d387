//! The interface through which the transport calls the local member.

use std::io::Read;

use futures_util::future::BoxFuture;
use membership::Member;
use proto::raftpb;
use types::{ClusterId, LeaseId, MemberId, Version};

use crate::repair::{CopyError, OutgoingCopy};

/// The callbacks from a transport into the local member.
///
/// Unless documented otherwise, methods are called on the `peer` thread. `report_unreachable` and `report_snapshot` are
/// also called on the thread that calls [`crate::Transport::send`]. Methods must not block and must not call back into
/// the transport.
///
/// Returned futures are polled on the `peer` thread too. If the work belongs on another thread, the implementation must
/// start it there and await the result through a channel.
pub trait Handler: Send + Sync + 'static {
    /// Queues a message for the Raft thread without blocking.
    ///
    /// # Errors
    /// Fails if the message cannot be queued. The message is then dropped, and Raft retransmits it if necessary.
    fn step(&self, message: raftpb::Message) -> Result<(), StepError>;

    /// Follows the [`Handler::step`] calls for the messages that arrived together. Unlike the other methods, it may call
    /// [`crate::Transport::send`].
    fn end_batch(&self) {}

    /// Returns whether the local member knows that member `id` was removed from the cluster.
    fn is_removed(&self, id: MemberId) -> bool;

    /// Reports that a message to member `id` was lost.
    fn report_unreachable(&self, id: MemberId);

    /// Reports that the process of member `id` appears to be gone: all streams with it have ended, and all of its URLs
    /// refuse connections. Called once per outage, after the last message of those streams was passed to
    /// [`Handler::step`]. A firewall can cause a false report.
    fn report_down(&self, _id: MemberId) {}

    /// Reports whether a snapshot reached member `id`. Called once for each `MsgSnap`.
    ///
    /// The implementation must not drop this report, even if the Raft thread's queue is full: Raft sends the member no
    /// entries until it receives the report.
    fn report_snapshot(&self, id: MemberId, arrived: bool);

    /// Called when a peer reports that the local member was removed from the cluster, which means that it must stop.
    /// Called repeatedly until the transport is stopped.
    fn removed_from_cluster(&self);

    /// Reports that a member of this cluster runs a release older than [`crate::MIN_CLUSTER`]. The transport exchanges
    /// no Raft messages with such a member. Called for each incoming or outgoing connection attempt.
    fn report_old_peer(&self, _id: MemberId, _version: Version) {}

    /// Returns whether the member holds so many unprocessed entries that it wants no more for now. The transport then
    /// pauses the streams that carry entries from a leader. Heartbeats and all other messages use other streams.
    fn is_backlogged(&self) -> bool;

    /// Opens the database to send with a `MsgSnap` from Raft. Called on a dedicated thread, so it may block. It
    /// typically asks the apply thread to commit the backend and to open a read view of it.
    ///
    /// The returned message is sent instead of Raft's. Its index, term and configuration must match `content` exactly,
    /// and its data is the v2 store.
    ///
    /// # Errors
    /// Returns a description for the server log. The transport reports the snapshot to Raft as failed.
    fn open_snapshot(&self, message: raftpb::Message) -> Result<OutgoingSnapshot, String>;

    /// Returns the cluster ID and the members, sorted by ID.
    fn members(&self) -> (ClusterId, Vec<Member>);

    /// Returns the cluster version and the storage version, if known.
    fn versions(&self) -> (Option<Version>, Option<Version>);

    /// Renews a lease and returns its TTL in seconds. Only the leader can do this. The transport applies a timeout.
    fn renew_lease(&self, id: LeaseId) -> BoxFuture<'static, Result<i64, LeaseError>>;

    /// Returns the TTL of a lease, and its keys if `keys` is set. Only the leader can do this.
    fn lease_times(&self, id: LeaseId, keys: bool) -> BoxFuture<'static, Result<LeaseTimes, LeaseError>>;

    /// Promotes a learner, for a request forwarded by a member that is not the leader. `token` is the client's auth
    /// token.
    fn promote(
        &self,
        id: MemberId,
        token: Option<String>,
    ) -> BoxFuture<'static, Result<Vec<Member>, PromoteError>>;

    /// Hashes the key-value store at `revision`, or at the current revision if it is 0.
    fn hash_kv(&self, revision: i64) -> BoxFuture<'static, Result<HashKv, HashKvError>>;

    /// Returns this member's applied index. Every response that the member builds after this call includes the entries
    /// up to that index. Upstream etcd members do not report such an index.
    fn applied_index(&self) -> Option<u64>;

    /// Returns this member's settings for automatic compaction near the backend quota (`--space-recovery`), formatted
    /// as an HTTP header value.
    fn space_settings(&self) -> Option<String>;

    /// Returns whether to abandon the snapshot that is being received, because this member's disk is stalled. An etcd leader
    /// has no timeout for a transfer, and its database and Raft log grow until the transfer ends.
    fn abandons_snapshot(&self) -> bool;

    /// Returns the number of keys in this member's store.
    fn key_count(&self) -> Option<u64>;

    /// Identifies the data from which this member began, as an HTTP header value.
    fn origin(&self) -> Option<String>;

    /// Returns whether this member knows of damage to its data.
    fn is_damaged(&self) -> bool;

    /// Opens a copy of the database for the member that a request names as its sender. See
    /// [`crate::CopyRequest::after_barrier`].
    fn open_copy(
        &self,
        _to: MemberId,
        _after_barrier: bool,
    ) -> BoxFuture<'static, Result<OutgoingCopy, CopyError>> {
        Box::pin(async { Err(CopyError::Refused("this member sends no copy of its database".to_owned())) })
    }

    /// Called when a peer suspects that this member's data differ from those of the others.
    fn compare_data(&self) {}

    /// Returns whether a cluster downgrade is in progress, using a linearizable read.
    ///
    /// The error describes why the linearizable read failed.
    fn downgrade_enabled(&self) -> BoxFuture<'static, Result<bool, String>>;
}

/// The reason why a message could not be queued for the Raft thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// The Raft thread's queue is full.
    #[error("receiving buffer is full")]
    Full,
    #[error("raft: stopped")]
    Stopped,
}

/// A snapshot to send.
pub struct OutgoingSnapshot {
    /// The Raft message that is sent before the content.
    pub message: raftpb::Message,
    /// The length of the content in bytes.
    pub bytes: u64,
    /// The backend database. It is read on a dedicated thread and dropped when the transfer succeeds or fails.
    pub content: Box<dyn Read + Send>,
}

impl std::fmt::Debug for OutgoingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OutgoingSnapshot").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// The state of a lease, as returned to another member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimes {
    /// The TTL with which the lease was granted, in seconds.
    pub granted_seconds: i64,
    /// The remaining TTL, in whole seconds.
    pub remaining_seconds: i64,
    /// The keys attached to the lease, if they were requested.
    pub keys: Vec<bytes::Bytes>,
}

/// An error renewing or looking up a lease. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// No lease has this ID.
    #[error("lease not found")]
    NotFound,
    /// The member is not the leader.
    #[error("not a primary lessor")]
    NotPrimary,
    /// The member did not apply its committed entries in time.
    #[error("waiting for node to catch up its applied index has timed out")]
    Timeout,
    #[error("{0}")]
    Other(String),
}

/// An error promoting a learner. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PromoteError {
    /// No member has this ID.
    #[error("membership: ID not found")]
    NotFound,
    #[error("membership: can only promote a learner member")]
    NotLearner,
    /// The learner lags too far behind the leader.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    NotReady,
    /// The request timed out.
    #[error("etcdserver: request timed out")]
    Timeout,
    #[error("{0}")]
    Other(String),
}

/// The hash of a member's key-value store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// The revision of the last compaction before the hash was computed.
    pub compact_revision: i64,
    /// The revision that was hashed. Members older than 3.6 report 0.
    pub hash_revision: i64,
    /// The member's current revision.
    pub current_revision: i64,
}

/// An error computing or fetching a hash. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashKvError {
    /// The revision has been compacted.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// The remote member belongs to another cluster.
    #[error("cluster ID mismatch")]
    ClusterIdMismatch,
    #[error("{0}")]
    Other(String),
}
