//! What a driver tells the [`Machine`], and what it must do in return.
//!
//! No type here has a default or is non-exhaustive. A driver that forgets a new setting, fact or action does not compile.

use std::time::Duration;

use consensus::StepError;
use proto::raftpb::Message;
use types::{Entry, MemberId, RequestId};

#[cfg(doc)]
use super::Machine;
use crate::catch_up::{CompletedWalRead, WalRead};
use crate::confirmation::Confirmation;
use crate::{Forwarded, Leadership, Persist, Proposal, ReadState, Transfer};

/// What a driver decides when it starts a member.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The length of a tick.
    pub heartbeat: Duration,
    /// Whether [`Event::PeerDown`] can start an election.
    pub fast_failover: bool,
    /// How far the local WAL may lag behind the quorum while entries are applied. With 0, each waits for the local fsync.
    pub max_unsynced_bytes: u64,
    /// See [`consensus::Consensus::abstain_through`].
    pub abstains_through: Option<u64>,
}

/// What a driver knows at a tick.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// A larger database makes it worthwhile to retain more entries for followers.
    pub database_bytes: u64,
    /// The size up to which entries that leave memory are kept in the WAL for followers.
    pub max_catch_up_bytes: u64,
    /// A leader transfers leadership to a healthy voter with a higher priority.
    pub leader_priority: u32,
    /// A quarantined member reports priority 0, so that it does not get back the leadership that it has given up.
    pub is_quarantined: bool,
    /// Whether the driver drops all messages from peers.
    pub is_frozen: bool,
    /// The number of voters to which this member has no connection.
    pub unreachable_voters: usize,
}

/// The result of [`Machine::actions`].
#[derive(Debug)]
pub struct Actions {
    /// Pass this to [`backend::Backend::set_durable_index`] before performing the actions.
    pub durable_index: u64,
    /// The actions, in the order in which they must start.
    pub list: Vec<Action>,
}

/// An event for [`Machine::step`].
#[derive(Debug)]
pub enum Event {
    /// One heartbeat interval has passed.
    Tick(Facts),
    /// Proposes normal entries.
    Propose(Vec<Proposal>),
    /// Proposes payloads only if this member is still the leader of `term`, and discards them otherwise. This is for
    /// decisions that a leader makes itself, such as expiring a lease. They must not be forwarded to a new leader,
    /// which may have renewed that lease in the meantime.
    ProposeLeading {
        /// The term in which the leader made the decision.
        term: u64,
        payloads: Vec<bytes::Bytes>,
    },
    /// Proposes an encoded `raftpb.ConfChange`.
    ProposeConfChange(Proposal),
    /// The client stopped waiting. Discards its proposal if that is still queued.
    Withdraw(RequestId),
    /// A message from a peer.
    Message(Box<Message>),
    /// The write with this number, and all earlier ones, are on disk.
    Persisted(u64),
    /// The state machine has applied all entries up to this index.
    Applied(u64),
    /// The state machine has applied this configuration change. A node ID of 0 means that it rejected the change.
    /// Report each change once, in order, and before [`Event::Applied`] reaches it: the order determines its index.
    ConfChangeApplied(proto::raftpb::ConfChange),
    /// Requests a read index for a linearizable read. The response is an [`Action::ReadReady`] with the same context.
    ReadIndex(u64),
    /// Starts an election immediately.
    Campaign,
    /// See [`consensus::Consensus::allow_votes_for`].
    AllowVotesFor(MemberId),
    /// Transfers leadership to another voter.
    TransferLeader(MemberId),
    /// Messages to this peer cannot be delivered.
    PeerUnreachable(MemberId),
    /// This peer's process appears to be gone: its connections have closed, and new ones are refused. If it is the
    /// leader and fast failover is enabled, an election starts without waiting for the election timeout.
    PeerDown(MemberId),
    /// The outcome of sending a snapshot to a peer.
    SnapshotReport {
        to: MemberId,
        /// Whether the peer received the snapshot.
        delivered: bool,
    },
    /// The outcome of an [`Action::ReadWal`].
    WalRead(Box<CompletedWalRead>),
}

/// Work that the caller must perform.
#[derive(Debug)]
pub enum Action {
    /// Write to the WAL on any thread, then report [`Event::Persisted`].
    Persist(Persist),
    /// Like [`Action::Persist`], for a write of only the commit index. No message waits for it. If the WAL's writer is
    /// waiting for a [`crate::log::WalPlanner::sync_deadline`], it need not be woken before then.
    PersistCommit(Persist),
    /// Write to the WAL and fsync on the calling thread, and report [`Event::Persisted`] before doing anything else.
    /// This avoids the thread switch of [`Action::Persist`]. It is requested only if no earlier write is pending and
    /// the member has no peers, so blocking the thread delays no Raft messages.
    Write(Persist),
    /// Reports whether this is the only member of the cluster, in which case reads need no ReadIndex request. After
    /// the last other member is removed, the value stays `false` until this member has applied all entries that were
    /// committed at that time. The removed member may have acknowledged those entries to clients.
    OnlyMember(bool),
    Send(Vec<Message>),
    /// Send these proposals to the leader, unless their deadline has passed.
    Forward(Forwarded),
    /// Apply these committed entries in order, then report [`Event::Applied`].
    Apply(Vec<Entry>),
    /// The read with this context may be served once `index` is applied.
    ReadReady(ReadState),
    /// The leader, the role or the term changed.
    Leadership(Leadership),
    /// This member has started to transfer leadership automatically. The caller only has to report that.
    Transferring(Transfer),
    /// A peer's message was rejected and dropped.
    Dropped(StepError),
    /// Perform this read off the Raft thread, then report [`Event::WalRead`].
    ReadWal(WalRead),
    /// Entries that a follower needs could not be read, so it will get a snapshot. The caller only has to report that.
    WalReadFailed(String),
    /// This leader could not renew leases during the last tick. Pass that time to
    /// [`crate::leases::host::LeaseState::pause`].
    PauseLeases,
    /// Lease renewals may use this confirmation, which comes from heartbeat responses.
    QuorumHeard(Confirmation),
}
