//! The output and status types of [`crate::Consensus`].

use proto::raftpb;
use types::raft::{Entry, HardState, Snapshot};

/// The work produced by the inputs since the previous `Ready`.
///
/// The caller must follow these rules:
/// - Persist `snapshot`, then `entries`, then `hard_state`, and fsync if `must_sync` is set. Then call
///   [`crate::Consensus::persisted`], and only after that send `messages_after_persist`. Several `Ready`s may be in
///   flight, but they must be persisted in order. Reporting is optional for a `Ready` that needs no fsync and has no
///   such messages.
/// - Send `messages` immediately, even if writes are in flight.
/// - Apply `committed` in order, then call [`crate::Consensus::applied`]. These entries are durable on a quorum and on
///   this member. Entries that [`crate::Consensus::take_committed_ahead`] has returned are omitted.
#[derive(Debug, Default)]
pub struct Ready {
    /// A sequence number that increases by one with each `Ready`.
    pub number: u64,
    /// A snapshot from the leader that replaces the Raft log.
    pub snapshot: Option<Snapshot>,
    /// Entries to append. They replace any existing entries from the index of the first one onward.
    pub entries: Vec<Entry>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Whether the write needs an fsync. If only the commit index changed, the hard state is written without one.
    pub must_sync: bool,
    /// Messages to send now.
    pub messages: Vec<raftpb::Message>,
    /// Messages to send once this `Ready` and all earlier ones are persisted.
    pub messages_after_persist: Vec<raftpb::Message>,
    pub committed: Vec<Entry>,
    pub read_states: Vec<ReadState>,
    /// The leader and this member's role, if either changed.
    pub soft_state: Option<SoftState>,
}

/// The response to a ReadIndex request. The read is linearizable once `index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// The context of the request.
    pub ctx: u64,
    /// The index that must be applied before the read is served.
    pub index: u64,
}

/// The Raft role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Replicates the leader's entries.
    #[default]
    Follower,
    /// Runs a pre-vote to find out whether it could win an election.
    PreCandidate,
    Candidate,
    Leader,
}

/// The current leader and this member's role. This state is not persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The leader's ID, or 0 if there is no leader.
    pub leader: u64,
    /// The role of this member.
    pub role: Role,
}

/// The mode in which the leader replicates to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// The leader sends one append per heartbeat until it knows where the peer's Raft log matches its own.
    Probe,
    /// The leader sends entries without waiting for acknowledgements.
    Replicate,
    /// The leader is sending a snapshot.
    Snapshot,
}

/// The leader's view of one member, which may be the leader itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub id: u64,
    /// The highest index known to be replicated on the member; `matched < next`.
    pub matched: u64,
    /// The index of the next entry to send.
    pub next: u64,
    /// The replication mode.
    pub state: ProgressState,
    /// Whether the member is a learner.
    pub learner: bool,
    /// Whether the leader heard from the member within the last election timeout.
    pub recent_active: bool,
}

/// The replication state of a follower, which the leader uses to decide which entries it can compact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub id: u64,
    /// The last index that the follower is believed to have. The leader still has to send it all later entries.
    pub has: u64,
    /// Whether a snapshot at index `has` is being sent to the follower.
    pub receives_snapshot: bool,
    /// Whether the leader heard from the follower recently. Raft resets this flag for all followers once per election
    /// timeout, so it is briefly `false` even for healthy ones.
    pub recent_active: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub term: u64,
    /// The member that this member voted for in the current term.
    pub vote: u64,
    pub commit: u64,
    /// The highest index reported as applied.
    pub applied: u64,
    pub soft_state: SoftState,
    /// The target of the leadership transfer in progress, or 0 if there is none.
    pub transferee: u64,
    /// The progress of all members, sorted by ID. Empty unless this member is the leader.
    pub progress: Vec<PeerProgress>,
}
