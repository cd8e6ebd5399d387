//! The outcome of applying one entry: a response, watch events and follow-up work.

use std::sync::Arc;

use mvcc::{ReadError, RevisionEvents};
use proto::etcdserverpb as pb;
use thiserror::Error;
use types::{LeaseId, RequestId, Version};

use crate::kind::RequestKind;

/// The outcome of applying one committed entry.
#[derive(Debug)]
pub struct Applied {
    /// The ID of the request to respond to, or `None` if no client waits for this entry.
    pub request: Option<RequestId>,
    /// The kind of request, or `None` if the entry is not a request or was already applied.
    pub kind: Option<RequestKind>,
    /// The response. For an entry without a request, it is `Ok(Reply::Empty)`.
    pub result: Result<Reply, ApplyError>,
    /// The changes to keys, for watchers.
    pub events: Option<Arc<RevisionEvents>>,
    /// Work that the caller must do next.
    pub follow_up: Option<FollowUp>,
    /// The server log record that describes an auth change.
    pub note: Option<Box<auth::Note>>,
}

/// The response to a request, as a protobuf message of the client API. Its header holds at most the revision. The
/// responding member adds the cluster ID, member ID and term.
#[derive(Debug, Default, PartialEq)]
pub enum Reply {
    /// The entry has no response.
    #[default]
    Empty,
    Put(pb::PutResponse),
    /// The response to a range request in the Raft log.
    Range(pb::RangeResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    /// The response to a compaction. The caller deletes the records later; see [`FollowUp::Compact`].
    Compaction(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    LeaseCheckpoint(pb::LeaseCheckpointResponse),
    Alarm(pb::AlarmResponse),
    /// The response to any auth change, which consists only of a header.
    AuthChange(Option<pb::ResponseHeader>),
    /// The response to a login. With JWTs, the token is empty here and the responding member signs one.
    Authenticate(pb::AuthenticateResponse),
    /// Whether authentication is enabled, and the auth revision.
    AuthStatus(pb::AuthStatusResponse),
    /// The roles of one user.
    AuthUser(pb::AuthUserGetResponse),
    /// The names of all users.
    AuthUsers(pb::AuthUserListResponse),
    /// The permissions of one role.
    AuthRole(pb::AuthRoleGetResponse),
    /// The names of all roles.
    AuthRoles(pb::AuthRoleListResponse),
}

/// Work that the applier's caller must do after an entry.
#[derive(Debug)]
pub enum FollowUp {
    /// A compaction was accepted. Run this job to delete the old records.
    Compact(mvcc::CompactionJob),
    /// The backend exceeded its quota. Raise the NOSPACE alarm for this member, and respond only after the alarm is
    /// committed.
    RaiseNoSpace,
    /// The cluster version was set. Update the capabilities and the storage version.
    ClusterVersionSet {
        /// The previous cluster version, if there was one.
        previous: Option<Version>,
        /// The new cluster version.
        current: Version,
    },
    /// A member published its attributes.
    AttributesPublished { member: types::MemberId },
    /// The empty entry that starts a leader's term was applied.
    FirstCommitInTerm { term: u64 },
    /// A configuration change must be passed to Raft.
    ConfChange {
        /// The change. Its node ID is 0 if it was rejected.
        change: proto::raftpb::ConfChange,
    },
    /// A client wrote through the v2 API of an etcd 3.5 member. This member skipped the write.
    V2WriteSkipped {
        /// Path of the key in the v2 store.
        path: String,
    },
}

/// The reason why a request was rejected when it was applied. All members reject a request for the same reason. The
/// exception is an exceeded quota, because members can have different quotas.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ApplyError {
    /// A CORRUPT alarm is active.
    #[error("corrupt cluster")]
    Corrupt,
    /// A NOSPACE alarm is active, or this request exceeded the quota.
    #[error("database space exceeded")]
    NoSpace,
    /// A put set `ignore_value` or `ignore_lease`, but the key does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The lease does not exist.
    #[error("requested lease {0} not found")]
    LeaseNotFound(LeaseId),
    /// A lease with the requested ID already exists.
    #[error("lease {0} already exists")]
    LeaseExists(LeaseId),
    /// The TTL is above the maximum.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// The revision is below the compacted revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above the current revision.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The membership change is invalid for the current membership.
    #[error(transparent)]
    Membership(#[from] membership::ChangeError),
    /// The request is not authorized, or it is an invalid change to users or roles.
    #[error(transparent)]
    Auth(#[from] auth::AuthError),
    /// The alarm action is not defined by the protocol. etcd crashes on such a request.
    #[error("unknown alarm action")]
    UnknownAlarmAction,
}

/// This member cannot apply an entry. It must stop, because continuing would make its state diverge from the other
/// members.
#[derive(Debug, Error)]
pub enum FatalApplyError {
    /// The payload cannot be decoded as a current or legacy request.
    #[error("Raft log entry {index}: {source}")]
    Undecodable {
        /// The index of the entry.
        index: u64,
        /// The decoding error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// This build does not know how to apply this kind of request.
    #[error(
        "Raft log entry {index}: this version cannot apply this kind of request; start the previous server \
         version once on this data directory so that it applies and saves the entry, then try again"
    )]
    Unsupported {
        /// The index of the entry.
        index: u64,
    },
    /// The entry is a `ConfChangeV2` (joint consensus), which etcd never writes.
    #[error("Raft log entry {index}: joint configuration changes are not supported")]
    ConfChangeV2 {
        /// The index of the entry.
        index: u64,
    },
    /// The store failed while applying the entry, because its data is damaged or cannot be written.
    #[error("Raft log entry {index}: {source}")]
    Store {
        /// The index of the entry.
        index: u64,
        /// The store's error.
        source: ReadError,
    },
}
