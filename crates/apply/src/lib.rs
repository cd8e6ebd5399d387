//! The replicated state machine. It applies one committed entry at a time and returns the result, the watch events and
//! any follow-up work.
//!
//! It is the only writer of the backend's replicated data. It is deterministic: the same entries produce the same
//! results, records and hashes on every member, regardless of the time and of which member responds to the client.
//!
//! Invariants:
//! - Each entry appends exactly one write set to the backend, which includes the entry's position. The data and the
//!   consistent index are therefore always committed in the same transaction.
//! - An entry at or below the stored consistent index changes nothing.
//! - A rejected request changes no data, but still advances the consistent index. The quota is the one exception: a
//!   request that exceeds it is applied, yet its client receives a NOSPACE error.
//!
//! While authentication is enabled, each request is authorized here, against the users and roles as of its position in
//! the Raft log. The earlier check in the gRPC services only serves to fail fast.
//!
//! The applier runs on the apply thread. The time is passed in as an argument and only affects lease expiry, which is
//! not part of the replicated state.
//!
//! **Source**: etcd `server/etcdserver/apply`, `server/etcdserver/txn`.

#![forbid(unsafe_code)]

pub mod access;
mod alarms;
mod auth_requests;
mod kind;
mod kv;
pub mod members;
mod outcome;
mod overlap;
mod peek;
pub mod prefix_quotas;
pub mod quota;
pub mod range;
pub mod replay;
mod requests;
pub mod restore;
mod shared;
mod txn;

use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, WriteSet};
use membership::Decoded;
use mvcc::Store;
use proto::etcdserverpb as pb;
use types::{CompatVersion, Entry, EntryKind, LogPosition, MemberId, RequestId};

pub use alarms::Alarms;
pub use auth_requests::to_change as auth_change;
pub use kind::RequestKind;
pub use outcome::{Applied, ApplyError, FatalApplyError, FollowUp, Reply};
pub use peek::write_of;
pub use quota::Quota;
pub use shared::{Auth, Shared};
pub use txn::{
    ReadTxnError, is_read_only, is_serializable, read as read_txn, read_within as read_txn_within,
};

/// The settings of an [`Applier`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The ID of this member. The IDs of the requests that this member proposes start with the low 16 bits of the
    /// member ID, which lets the applier recognize them. For requests from other members, the applier skips work that
    /// is only needed for the response.
    pub member: MemberId,
    /// The etcd release that this member emulates.
    pub compat: CompatVersion,
    /// The backend space quota.
    pub quota: Quota,
    /// The value of `--bcrypt-cost`, used for plaintext passwords in entries written by etcd before 3.5.
    pub bcrypt_cost: u32,
}

/// Applies committed entries in order.
pub struct Applier {
    options: Options,
    backend: Backend,
    store: Arc<Store>,
    shared: Arc<Shared>,
    /// The position of the last applied entry.
    position: LogPosition,
    /// The consistent index and term that the backend had when it was opened or last replaced by a snapshot. Entries up
    /// to this position are already applied.
    restored: LogPosition,
    /// Set while Raft continues from a snapshot that is older than the database that came with it.
    overlap: Option<overlap::Overlap>,
}

/// The context of the entry being applied.
struct Context {
    position: LogPosition,
    now: Duration,
    /// Whether a client of this member may be waiting for the response to this entry.
    wanted: bool,
}

impl Context {
    fn write_set(&self) -> WriteSet {
        WriteSet { applied: Some(self.position), ..WriteSet::default() }
    }
}

impl Applier {
    /// Creates an applier that continues from the backend's consistent index.
    pub fn new(options: Options, backend: Backend, store: Arc<Store>, shared: Arc<Shared>) -> Self {
        let restored = backend.consistent_position();
        shared.set_quota(options.quota);
        shared.prefix_quotas().reset(&store);
        Self { options, backend, store, shared, position: restored, restored, overlap: None }
    }

    /// Returns the position of the last applied entry.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns whether this member has applied its own removal.
    pub fn is_removed(&self) -> bool {
        self.shared.cluster().is_removed(self.options.member)
    }

    /// Commits the database, so that a restart continues after the last applied entry. This waits for the disk.
    ///
    /// # Errors
    /// Fails if the commit fails. The member must then stop.
    pub fn commit(&self) -> Result<(), FatalApplyError> {
        match self.backend.commit() {
            Ok(_) => Ok(()),
            Err(error) => Err(FatalApplyError::Store { index: self.position.index, source: error.into() }),
        }
    }

    /// Applies one committed entry. `now` is the monotonic time.
    ///
    /// Entries that the backend already contained at startup are not applied again. If such an entry is a configuration
    /// change, the result still tells the caller to pass it to Raft. Raft restarts from an older configuration and
    /// needs to see every later change.
    ///
    /// # Errors
    /// Fails if this build cannot apply the entry. The member must then stop without advancing its consistent index.
    pub fn apply(&mut self, entry: &Entry, now: Duration) -> Result<Applied, FatalApplyError> {
        let position = LogPosition { index: entry.index, term: entry.term };
        assert!(
            position.index > self.position.index || position.index <= self.restored.index,
            "entry {} is applied out of order, after entry {}",
            position.index,
            self.position.index,
        );
        if let Some(overlap) = self.overlap.take_if(|_| entry.kind != EntryKind::ConfChangeV2) {
            return self.skip(overlap, entry);
        }

        let replayed = position.index <= self.restored.index;
        let mut context = Context { position, now, wanted: false };
        let applied = match entry.kind {
            EntryKind::Normal if replayed => Applied::nothing(),
            EntryKind::Normal if entry.data.is_empty() => {
                self.backend.append(context.write_set());
                // A new leader starts its term with an empty entry, but Raft also writes an empty entry in place of a
                // rejected configuration change. Compare the terms to tell the two cases apart.
                match self.position.term < entry.term {
                    true => Applied::follow_up(FollowUp::FirstCommitInTerm { term: entry.term }),
                    false => Applied::nothing(),
                }
            }
            EntryKind::Normal => {
                membership::with_request(&entry.data, |decoded| self.apply_normal(decoded, &mut context))?
            }
            EntryKind::ConfChange => self.apply_conf_change(&entry.data, &context, replayed)?,
            EntryKind::ConfChangeV2 => return Err(FatalApplyError::ConfChangeV2 { index: entry.index }),
        };

        if !replayed {
            debug_assert!(
                self.backend.consistent_position().index >= position.index,
                "entry {} did not advance the consistent index",
                position.index
            );
            self.position = position;
        }
        Ok(applied)
    }

    fn apply_normal(&mut self, decoded: Decoded, context: &mut Context) -> Result<Applied, FatalApplyError> {
        let index = context.position.index;
        let request = match decoded {
            Ok(Some(request)) => request,
            Ok(None) => {
                self.backend.append(context.write_set());
                return Ok(Applied::nothing());
            }
            // Skip a write that a client made through the v2 API of an etcd 3.5 member. If this error were fatal, the
            // entry would stop all retcd members at once, and stop them again at each restart.
            Err(membership::EntryError::V2Request { path, .. }) if self.may_be_v2_client_write(&path) => {
                self.backend.append(context.write_set());
                return Ok(Applied::follow_up(FollowUp::V2WriteSkipped { path }));
            }
            Err(source) => return Err(FatalApplyError::Undecodable { index, source: source.into() }),
        };
        let id = request_id(&request);
        context.wanted = self.is_own(id);
        let kind = RequestKind::of(&request);
        let mut applied = self.dispatch(request, context)?;
        if let Some(events) = &applied.events {
            self.shared.prefix_quotas().observe(&self.store, events);
        }
        applied.kind = Some(kind);
        applied.request = (id != RequestId::default()).then_some(id);
        Ok(applied)
    }

    /// Returns whether a v2 request for `path` may be a write by a v2 client, which is safe to skip. The cluster
    /// version must be below 3.6, because later releases do not serve the v2 API. The path must not be under `/0`,
    /// because requests for those paths change the membership and must never be skipped.
    fn may_be_v2_client_write(&self, path: &str) -> bool {
        let version = self.shared.cluster().version();
        !path.starts_with("/0") && version.is_none_or(|version| version < types::Version::new(3, 6, 0))
    }

    /// Returns whether the request may come from this member, meaning that its ID starts with the low 16 bits of the
    /// member ID.
    fn is_own(&self, id: RequestId) -> bool {
        id.0 >> 48 == self.options.member.0 & 0xffff
    }

    /// Returns a response header that holds only the store's current revision.
    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(range::header(self.store.current_revision()))
    }
}

/// Returns the ID under which a client may be waiting for the request.
fn request_id(request: &pb::InternalRaftRequest) -> RequestId {
    match (request.id, &request.header) {
        (0, Some(header)) => RequestId(header.id),
        (id, _) => RequestId(id),
    }
}

impl Applied {
    fn nothing() -> Self {
        Self {
            request: None,
            kind: None,
            result: Ok(Reply::Empty),
            events: None,
            follow_up: None,
            note: None,
        }
    }

    fn reply(reply: Reply) -> Self {
        Self { result: Ok(reply), ..Self::nothing() }
    }

    fn refuse(error: impl Into<ApplyError>) -> Self {
        Self { result: Err(error.into()), ..Self::nothing() }
    }

    fn follow_up(follow_up: FollowUp) -> Self {
        Self { follow_up: Some(follow_up), ..Self::nothing() }
    }

    fn with(self, follow_up: FollowUp) -> Self {
        Self { follow_up: Some(follow_up), ..self }
    }
}
