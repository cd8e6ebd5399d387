//! The state machine that wraps `raft::RawNode`.
//!
//! Invariants:
//! - An entry is added to the in-memory store before the `raft` crate is told that its `Ready` was taken
//!   (`advance_append_async`).
//! - An election starts only when the whole Raft log is persisted and no snapshot is pending. The `raft` crate relies
//!   on this when it becomes leader.
//! - A leader sends no message until its term is durable. A sole voter is elected without waiting for any fsync, so
//!   after a crash it could lead the same term again, and give its learners other entries with the same index and term.
//! - After each input, the election timeout comes from this module's seeded random generator. The `raft` crate picks
//!   its own random timeout whenever the term or role changes, so this module detects these changes and overrides the
//!   timeout.
//!
//! A committed entry is durable on a quorum, so this member may apply it before its own fsync completes
//! ([`Consensus::set_max_unsynced_bytes`]). These invariants keep that safe:
//! - Votes and acknowledgements of entries still wait for the fsync, so commitment means what it means in Raft.
//!   [`crate::receipts`] lists the messages that do not wait.
//! - Nothing that is derived from an entry after [`Consensus::durable_index`] may be written to disk. A crash then loses
//!   the entry together with its effects, and the member receives it again.
//! - A configuration change is applied only when it is durable locally. So is every entry after a snapshot from the
//!   leader, until that snapshot is durable.
//! - The same holds for all entries until the member has made one entry durable since it started. Otherwise a member
//!   that was restored from a backup could become known to its peers while its WAL still looks unused.
//! - The `raft` crate is never told an applied index above its persisted index, so unsynced entries stay in memory.
//! - When the committed but unsynced entries reach the limit, no more entries are applied ahead, and a follower with a
//!   stalled WAL accepts no more entries. The quorum does not depend on that follower, because it has committed those
//!   entries without it.
//!
//! One thread owns the state machine, and no method blocks.

use std::collections::VecDeque;
use std::convert::Infallible;

use bytes::Bytes;
use env::{Random, SeededRandom};
use proto::raftpb;
use raft::eraftpb::{self, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use types::raft::{ConfState, Entry, EntryKind, HardState};
use types::{Level, LogPosition};

use crate::check::{Receiver, StepError, check};
use crate::convert::{
    conf_change_to_crate, conf_state_from_crate, entry_from_crate, entry_to_crate, hard_state_from_crate,
    message_from_crate, message_to_crate, role_from_crate, snapshot_from_crate,
};
use crate::failover::{EarlyElection, Verdict};
use crate::log_lines::{LogLine, logger};
use crate::read_tags::{self, ReadTags};
use crate::ready::{Follower, PeerProgress, ProgressState, ReadState, Ready, Role, SoftState, Status};
use crate::receipts;
use crate::store::Store;
use crate::unsynced::UnsyncedWrites;

/// A new leader cannot answer ReadIndex requests until it has committed an entry of its own term. This is the maximum
/// number of requests that it holds until then. Further requests are dropped, and their senders retry.
const MAX_HELD_READS: usize = 4096;

/// For flow control, a WAL is stalled once it has completed no write for this many ticks. The first tick can come at any
/// moment, so this is the smallest number that guarantees a whole heartbeat interval.
const STALLED_AFTER_TICKS: usize = 2;

/// See [`Consensus::has_stalled`].
const LEADER_STALLED_AFTER_ELECTIONS: usize = 2;

/// A follower stops answering heartbeats if the cluster may be waiting for its WAL, and neither the WAL nor the commit
/// index has advanced for this many election timeouts. It would otherwise keep a leader in office that can reach no
/// quorum with working disks.
const SILENT_AFTER_ELECTIONS: usize = 10;

/// The Raft settings of this member.
#[derive(Clone)]
pub struct Config {
    /// The ID of this member. Must not be 0.
    pub id: u64,
    /// The election timeout in ticks. For a value of n, the actual timeout is drawn at random from n..2n.
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    /// Enables pre-vote: a member checks that it could win an election before it starts one.
    pub pre_vote: bool,
    /// Makes the leader step down if it does not hear from a quorum.
    pub check_quorum: bool,
    /// The approximate limit on payload bytes per message. A message can always carry one entry.
    pub max_size_per_msg: u64,
    /// The maximum number of unacknowledged append messages per peer.
    pub max_inflight: usize,
    /// The index of the last applied entry. It is clamped to lie between the snapshot index and the commit index.
    /// Committed entries after it are returned to the caller to be applied. [`LogState::conf_state`] must be the
    /// configuration at this index.
    pub applied: u64,
    /// Receives the `raft` crate's messages for the server log.
    pub log: Option<LogLine>,
    /// The minimum level of the messages passed to `log`.
    pub log_level: Level,
}

impl Config {
    pub fn new(id: u64) -> Self {
        Self {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            max_inflight: 512,
            applied: 0,
            log: None,
            log_level: Level::Info,
        }
    }
}

/// The persisted Raft state to start from. A member that joins an existing cluster uses [`Default`].
#[derive(Clone, Debug, Default)]
pub struct LogState {
    /// The entries after the snapshot, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The term, vote and commit index.
    pub hard_state: HardState,
    /// The configuration at `Config::applied`, or at the snapshot if that is later.
    pub conf_state: ConfState,
    /// The position of the snapshot, after which the Raft log starts.
    pub snapshot: LogPosition,
}

/// The persisted state is invalid, or a configuration change cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is a gap between two entries, or between the snapshot and the first entry.
    #[error("raft: entry {index} follows entry {last}: the Raft log has a gap")]
    Hole {
        /// The index of the entry after the gap.
        index: u64,
        /// The last index before the gap.
        last: u64,
    },
    /// The commit index in the hard state is greater than the last index of the Raft log.
    #[error(
        "raft: commit index {commit} is greater than the last Raft log index {last}: the WAL is damaged or was truncated"
    )]
    CommitBehindLog {
        commit: u64,
        /// The last index of the Raft log.
        last: u64,
    },
    /// An error from the `raft` crate.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
}

/// The reason why a proposal was dropped. The caller may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("etcdserver: no leader")]
    NoLeader,
    /// A leadership transfer is in progress.
    #[error("raft: proposal dropped during a leadership transfer")]
    Transferring,
    /// This member is still the leader, but it was removed from the cluster.
    #[error("raft: proposal dropped because this member was removed from the cluster")]
    Removed,
}

/// The Raft state machine of one member.
pub struct Consensus {
    raw: RawNode<Store>,
    random: SeededRandom,
    election_ticks: usize,
    max_size_per_msg: u64,
    /// The term and role at the time the current randomized election timeout was chosen.
    timeout_of: (u64, StateRole),
    max_inflight: usize,
    unsynced: UnsyncedWrites,
    throttle: receipts::Throttle,
    /// See [`Consensus::set_max_unsynced_bytes`].
    max_unsynced_bytes: u64,
    /// The index of the last entry that was returned for applying, or of a later snapshot.
    handed_out: u64,
    /// The indexes of the configuration changes that were returned for applying, and are not yet reported as applied.
    unapplied_changes: VecDeque<u64>,
    /// The applied index and the commit index at the previous tick.
    at_last_tick: (u64, u64),
    /// The number of ticks that count towards [`SILENT_AFTER_ELECTIONS`].
    ticks_without_progress: usize,
    /// The number of ticks during which committed entries were waiting and none was applied.
    ticks_without_applying: usize,
    is_blocked_by_wal: bool,
    /// A bug injected by the simulator: acknowledgements do not wait for the fsync.
    acknowledges_early: bool,
    last_ready: u64,
    /// The highest index that the caller has reported as applied. The `raft` crate is told a lower index as long as
    /// some of these entries are not yet persisted in the local WAL.
    applied: u64,
    held_reads: Vec<eraftpb::Message>,
    read_tags: ReadTags,
    /// Set while this member is the leader although it was removed from the cluster.
    pending_removal: Option<PendingRemoval>,
    /// The member to which leadership was last transferred, and a countdown in ticks that starts at two election
    /// timeouts. The transfer is considered recent until the countdown reaches 0.
    last_transfer: (u64, usize),
    /// Whether [`Consensus::report_down`] has any effect.
    fast_failover: bool,
    early_election: Option<EarlyElection>,
    /// See [`Consensus::early_term`].
    early_term: u64,
}

/// A committed configuration change that removes this member while it is the leader. The change is withheld from the
/// `raft` crate until this member has stepped down.
///
/// The crate panics if the leader is missing from its progress tracker. Also, the other members need this member's vote
/// until they learn that the removal is committed. The member therefore keeps leading in the old configuration,
/// transfers leadership, and applies the removal once it is a follower.
///
/// This is safe because every quorum of the old configuration overlaps every quorum of the new one, and this leader
/// accepts no further configuration change in the meantime.
struct PendingRemoval {
    change: eraftpb::ConfChange,
    ticks: usize,
}

impl Consensus {
    /// Starts from persisted state. The same arguments and inputs always produce the same outputs.
    pub fn new(config: Config, state: LogState, seed: u64) -> Result<Self, Error> {
        let mut last = state.snapshot.index;
        for entry in &state.entries {
            if entry.index != last + 1 {
                return Err(Error::Hole { index: entry.index, last });
            }
            last = entry.index;
        }
        // Raise the stored commit index and term to at least those of the snapshot. The stored commit index can be
        // lower after a crash, because a change of only the commit index is written without fsync.
        let mut hard_state = state.hard_state;
        if hard_state != HardState::default() || state.snapshot.index > 0 {
            hard_state.commit = hard_state.commit.max(state.snapshot.index);
            hard_state.term = hard_state.term.max(state.snapshot.term);
        }
        if hard_state.commit > last {
            return Err(Error::CommitBehindLog { commit: hard_state.commit, last });
        }
        let applied = config.applied.clamp(state.snapshot.index, hard_state.commit);
        let mut store = Store::new(state.snapshot, state.entries, hard_state, state.conf_state.sorted());
        store.set_applied(applied);
        let crate_config = raft::Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied,
            max_size_per_msg: config.max_size_per_msg,
            max_inflight_msgs: config.max_inflight,
            check_quorum: config.check_quorum,
            pre_vote: config.pre_vote,
            read_only_option: raft::ReadOnlyOption::Safe,
            ..raft::Config::default()
        };
        let logger = logger(config.id, config.log_level, config.log);
        let raw = RawNode::new(&crate_config, store, &logger)?;
        let mut consensus = Self {
            timeout_of: (raw.raft.term, raw.raft.state),
            raw,
            random: SeededRandom::new(seed),
            election_ticks: config.election_ticks,
            max_size_per_msg: config.max_size_per_msg,
            max_inflight: config.max_inflight,
            unsynced: UnsyncedWrites::default(),
            throttle: receipts::Throttle::default(),
            max_unsynced_bytes: 0,
            handed_out: applied,
            unapplied_changes: VecDeque::new(),
            at_last_tick: (applied, applied),
            ticks_without_progress: 0,
            ticks_without_applying: 0,
            is_blocked_by_wal: false,
            acknowledges_early: false,
            last_ready: 0,
            applied,
            held_reads: Vec::new(),
            read_tags: ReadTags::default(),
            pending_removal: None,
            last_transfer: (0, 0),
            fast_failover: false,
            early_election: None,
            early_term: 0,
        };
        consensus.draw_timeout();
        Ok(consensus)
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        let raft = &self.raw.raft;
        let would_campaign = raft.state != StateRole::Leader
            && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if !(would_campaign && self.has_unpersisted_entries()) {
            self.raw.tick();
            self.after_input();
        }
        if let Some(election) = &mut self.early_election {
            election.tick(&mut self.raw);
            self.after_input();
        }
        self.last_transfer.1 = self.last_transfer.1.saturating_sub(1);
        self.transfer_after_removal();
        self.throttle.tick();
        self.check_wal_progress();
    }

    /// Counts a tick for the pending WAL writes, and decides whether they block this member.
    fn check_wal_progress(&mut self) {
        self.unsynced.tick();
        let commit = self.raw.raft.raft_log.committed;
        let (applied_before, commit_before) =
            std::mem::replace(&mut self.at_last_tick, (self.applied, commit));
        let is_idle = commit == self.last_index() && !self.is_at_unsynced_limit();
        let has_progress = self.unsynced.is_empty() || commit > commit_before || is_idle;
        self.ticks_without_progress = if has_progress { 0 } else { self.ticks_without_progress + 1 };
        // This covers every reason to wait for the disk: a configuration change, a snapshot, or a full write buffer of
        // the database.
        let is_stuck = self.applied == applied_before && self.applied < commit_before;
        self.ticks_without_applying = if is_stuck { self.ticks_without_applying + 1 } else { 0 };
        // A blocked member refuses requests. Shorter delays also occur on a machine that is merely busy, and its clients
        // are better served by waiting.
        self.is_blocked_by_wal = self.max_unsynced_bytes > 0
            && self.unsynced.stalled_ticks() > self.election_ticks
            && self.durable_index() < commit
            && (self.ticks_without_applying > self.election_ticks / 2 || self.is_at_unsynced_limit());
    }

    /// Returns whether this member is the leader, and its WAL has completed no write for two election timeouts although it
    /// lacks committed entries. The caller should then use [`Consensus::transfer_leader`].
    pub fn has_stalled(&self) -> bool {
        self.is_leader()
            && self.unsynced.stalled_ticks() >= LEADER_STALLED_AFTER_ELECTIONS * self.election_ticks
            && self.durable_index() < self.raw.raft.raft_log.committed
    }

    /// Sets how far the local WAL may lag behind the quorum, in bytes of committed entries, while this member keeps
    /// applying entries. With 0, which is the default, entries are applied and messages are sent only after the local
    /// fsync, and a follower accepts as many entries as the leader sends.
    pub fn set_max_unsynced_bytes(&mut self, bytes: u64) {
        self.max_unsynced_bytes = bytes;
    }

    /// Returns the size of the committed entries that are not yet durable in the local WAL.
    pub fn unsynced_bytes(&self) -> u64 {
        self.unsynced.committed_bytes(self.raw.raft.raft_log.committed)
    }

    fn is_at_unsynced_limit(&self) -> bool {
        self.max_unsynced_bytes > 0 && self.unsynced_bytes() >= self.max_unsynced_bytes
    }

    /// Returns whether this follower drops the entries of appends. While its WAL completes writes, it takes the leader's
    /// whole window beyond the limit. Otherwise a follower that is catching up would need most entries several times.
    fn drops_entries(&self) -> bool {
        let window_bytes = self.max_size_per_msg.saturating_mul(self.max_inflight as u64);
        self.is_at_unsynced_limit()
            && (self.unsynced.stalled_ticks() >= STALLED_AFTER_TICKS
                || self.unsynced_bytes() - self.max_unsynced_bytes >= window_bytes)
    }

    /// Returns whether the local WAL has been stalled for an election timeout, and this member cannot apply the
    /// entries that the quorum commits until it resumes.
    pub fn is_blocked_by_wal(&self) -> bool {
        self.is_blocked_by_wal
    }

    /// Returns the index up to which the entries are committed and would be in the local WAL after a crash.
    pub fn durable_index(&self) -> u64 {
        self.committed_in_store().min(self.unsynced.untouched_until())
    }

    /// Returns the index up to which the committed entries have been part of a [`Ready`].
    fn committed_in_store(&self) -> u64 {
        let log = &self.raw.raft.raft_log;
        match log.unstable.snapshot {
            Some(_) => self.handed_out,
            None => log.committed.min(log.unstable.offset - 1),
        }
    }

    /// Returns the committed entries that may be applied although they are not yet durable in the local WAL. They follow
    /// the entries of all earlier [`Ready`]s, and later `Ready`s omit them. Call this when there is no `Ready` left.
    pub fn take_committed_ahead(&mut self) -> Vec<Entry> {
        let indexes = self.handed_out + 1..=self.committed_in_store();
        if indexes.is_empty()
            || self.max_unsynced_bytes == 0
            || self.unsynced.synced_term() == 0
            || self.unsynced.has_snapshot()
            || self.is_at_unsynced_limit()
        {
            return Vec::new();
        }
        let is_normal = |entry: &&Entry| entry.kind == EntryKind::Normal;
        let entries: Vec<_> =
            indexes.map_while(|index| self.entry(index).filter(is_normal).cloned()).collect();
        self.handed_out += entries.len() as u64;
        entries
    }

    /// Makes this member acknowledge entries before they are durable. This is a deliberate bug, which the simulator
    /// injects to verify that its checks detect it.
    pub fn plant_early_acknowledgements(&mut self) {
        self.acknowledges_early = true;
    }

    /// Processes a message from a peer.
    pub fn step(&mut self, message: raftpb::Message) -> Result<(), StepError> {
        let mut message = message_to_crate(message)?;
        let (term, last, is_leader) = (self.raw.raft.term, self.last_index(), self.is_leader());
        check(&message, Receiver { term, last, is_leader })?;
        if message.msg_type == MessageType::MsgAppendResponse && !self.guard_rejection(&mut message) {
            return Ok(());
        }
        match message.msg_type {
            // Clear the term of a proposal or read request that a peer forwarded. If this member is not the leader,
            // the `raft` crate forwards the request again, and it panics if such a request has a term.
            MessageType::MsgPropose | MessageType::MsgReadIndex => message.term = 0,
            MessageType::MsgTransferLeader if !self.is_leader() => return Ok(()),
            MessageType::MsgTimeoutNow if self.has_unpersisted_entries() => return Ok(()),
            MessageType::MsgHeartbeatResponse if is_leader => receipts::accept(&mut self.raw, &message),
            MessageType::MsgAppendResponse
                if is_leader && !message.reject && receipts::is_superseded(&self.raw, &message) =>
            {
                return Ok(());
            }
            _ => {}
        }
        if message.msg_type == MessageType::MsgReadIndex && self.must_hold_reads() {
            self.hold_read(message);
            return Ok(());
        }
        match self.early_election.as_mut().map(|election| election.receive(&mut self.raw, &message)) {
            None | Some(Verdict::Step) => {}
            Some(Verdict::Yield) => self.early_election = None,
            Some(Verdict::Consumed) => {
                self.after_input();
                return Ok(());
            }
        }
        let result = match message.msg_type {
            MessageType::MsgPropose => self.step_proposal(message),
            MessageType::MsgReadIndex => self.step_read(message),
            MessageType::MsgAppend if self.max_unsynced_bytes > 0 => self.step_append(message),
            _ => self.raw.step(message),
        };
        self.after_input();
        result.map_err(|error| match error {
            raft::Error::StepPeerNotFound => StepError::UnknownPeer,
            raft::Error::StepLocalMsg => StepError::Local,
            raft::Error::ProposalDropped => StepError::ProposalDropped,
            other => StepError::Other(other.to_string()),
        })
    }

    /// Steps an append on a member that applies ahead of its WAL, and sends a receipt if the leader may need one.
    fn step_append(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        self.throttle.observe(&message, self.raw.raft.raft_log.last_index());
        if self.drops_entries() {
            // The leader sends these entries again after a later append has been rejected.
            message.entries = Default::default();
        }
        receipts::skip_committed(&mut message, self.raw.raft.raft_log.committed);
        let last_entry =
            |raw: &RawNode<Store>| (raw.raft.raft_log.last_index(), raw.raft.raft_log.last_term());
        let before = last_entry(&self.raw);
        self.raw.step(message)?;
        if last_entry(&self.raw) != before {
            self.unsynced.count_append();
            // A new leader waits for the first acknowledgement of its term. Later it waits only when its window is full.
            let is_awaited = self.unsynced.synced_term() != self.raw.raft.term
                || self.unsynced.stalled_ticks() >= STALLED_AFTER_TICKS
                || self.unsynced.appends() >= self.max_inflight / 2;
            if is_awaited && self.wants_entries() {
                receipts::queue(&mut self.raw);
            }
        }
        Ok(())
    }

    /// Returns whether this follower asks for entries beyond the leader's flow control. Uncommitted entries count too, so
    /// that its memory stays bounded when all disks stall.
    fn wants_entries(&self) -> bool {
        self.unsynced.bytes() < self.max_unsynced_bytes
    }

    /// Moves the messages that need not wait for the pending WAL writes from `held` to `now`.
    fn send_before_fsync(&mut self, held: &mut Vec<eraftpb::Message>, now: &mut Vec<eraftpb::Message>) {
        let is_silent = self.ticks_without_progress >= SILENT_AFTER_ELECTIONS * self.election_ticks;
        let (drops_entries, wants_entries) = (self.drops_entries(), self.wants_entries());
        let is_early = |message: &mut eraftpb::Message| match message.msg_type {
            MessageType::MsgHeartbeatResponse if is_silent || !self.throttle.admits_response() => false,
            MessageType::MsgAppendResponse if self.acknowledges_early => true,
            // A rejection makes the leader send entries again at once, which this follower would only drop.
            MessageType::MsgAppendResponse if message.reject && drops_entries => false,
            _ => receipts::promises_nothing(message),
        };
        for mut message in held.extract_if(.., is_early) {
            if wants_entries {
                receipts::fill_in(&self.raw, &mut message);
            }
            now.push(message);
        }
    }

    /// Corrects a follower's rejection of an append before the `raft` crate sees it. The rejection has a hint that
    /// says where the leader should retry. The crate would follow a hint even to entries that the follower has
    /// already acknowledged, which breaks its invariant `matched < next`. Such a hint is raised to `matched` here.
    ///
    /// Returns `false` if the rejection is stale and should be ignored.
    fn guard_rejection(&self, message: &mut eraftpb::Message) -> bool {
        let raft = &self.raw.raft;
        let Some(progress) = raft.prs().get(message.from).filter(|_| self.is_leader()) else { return true };
        if !message.reject || message.term != raft.term || progress.state != raft::ProgressState::Probe {
            return true;
        }
        let mut hint = message.reject_hint;
        if message.log_term > 0 {
            hint = raft.raft_log.find_conflict_by_term(hint, message.log_term).0;
        }
        if hint < progress.matched {
            (message.reject_hint, message.log_term) = (progress.matched, 0);
        }
        message.index > progress.matched
    }

    /// Proposes a payload. The proposal may be lost; it has succeeded only when it is returned as a committed entry.
    pub fn propose(&mut self, data: Bytes) -> Result<(), ProposeError> {
        self.propose_entries(vec![proposal(EntryKind::Normal, data)])
    }

    /// Proposes several payloads in order, using few messages. Either all of them are accepted or none.
    pub fn propose_batch(&mut self, payloads: impl IntoIterator<Item = Bytes>) -> Result<(), ProposeError> {
        // The leader turns each proposal message into one append message per follower. Split the payloads into
        // batches, so that those append messages stay within the size limit.
        let limit = self.max_size_per_msg;
        in_batches(limit, EntryKind::Normal, payloads, |entries| self.propose_entries(entries))
    }

    /// Builds the messages that forward payloads to the leader. Call this only on a follower that knows the leader.
    ///
    /// This is faster than [`Consensus::propose`], whose messages on a follower wait for any pending WAL fsync. That
    /// wait is needed only for messages that acknowledge entries or grant votes, so the returned messages can be sent
    /// at once.
    pub fn forward(
        &self,
        kind: EntryKind,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Vec<raftpb::Message> {
        let (from, to) = (self.raw.raft.id, self.raw.raft.leader_id);
        let mut messages = Vec::new();
        let Ok(()) = in_batches(self.max_size_per_msg, kind, payloads, |entries| {
            let msg_type = MessageType::MsgPropose;
            let message =
                eraftpb::Message { msg_type, from, to, entries: entries.into(), ..Default::default() };
            messages.push(message_from_crate(message));
            Ok::<_, Infallible>(())
        });
        messages
    }

    /// Returns whether this member recently transferred leadership to the current leader. If so, proposals that still
    /// arrive here should be forwarded to the new leader.
    pub fn has_just_transferred_leadership(&self) -> bool {
        let (transferee, ticks_left) = self.last_transfer;
        ticks_left > 0 && transferee == self.raw.raft.leader_id
    }

    /// Returns whether this member has started to transfer leadership, and does not know the next leader yet.
    pub fn awaits_transferee(&self) -> bool {
        self.is_transferring_leadership() || (self.last_transfer.1 > 0 && self.raw.raft.leader_id == 0)
    }

    /// Proposes a configuration change, given as an encoded `raftpb.ConfChange`. If another change is still pending,
    /// Raft replaces the new change with an empty entry.
    pub fn propose_conf_change(&mut self, change: Bytes) -> Result<(), ProposeError> {
        self.propose_entries(vec![proposal(EntryKind::ConfChange, change)])
    }

    fn propose_entries(&mut self, entries: Vec<eraftpb::Entry>) -> Result<(), ProposeError> {
        let message = eraftpb::Message {
            msg_type: MessageType::MsgPropose,
            from: self.raw.raft.id,
            entries: entries.into(),
            ..Default::default()
        };
        let result = self.step_proposal(message);
        self.after_input();
        let raft = &self.raw.raft;
        result.map_err(|_| match raft.state {
            StateRole::Leader if raft.lead_transferee.is_some() => ProposeError::Transferring,
            StateRole::Leader => ProposeError::Removed,
            _ => ProposeError::NoLeader,
        })
    }

    /// Steps a proposal, hiding the payloads of configuration changes from the `raft` crate.
    ///
    /// On the leader, the crate parses these payloads. It would drop etcd's "add learner" change, because its own enum
    /// of change types has no variant with that number. The crate only needs to know that the entry holds a single
    /// change, so it is given a placeholder. The real payload is then restored in the unstable Raft log and in the
    /// queued messages.
    fn step_proposal(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        let is_change = |entry: &eraftpb::Entry| entry.entry_type == eraftpb::EntryType::EntryConfChange;
        if self.pending_removal.is_some() && message.entries.iter().any(is_change) {
            return Err(raft::Error::ProposalDropped);
        }
        let mut changes = Vec::new();
        if self.is_leader() {
            for (entry, index) in message.mut_entries().iter_mut().zip(self.last_index() + 1..) {
                if entry.entry_type == eraftpb::EntryType::EntryConfChange {
                    changes.push((index, std::mem::replace(&mut entry.data, placeholder_change())));
                }
            }
        }
        self.raw.step(message)?;
        let raft = &mut self.raw.raft;
        for (index, data) in changes {
            let put = |entry: &mut eraftpb::Entry| {
                // Put the real configuration change back in place of the placeholder. Check the entry type first: if
                // another change was pending, the `raft` crate has turned this entry into an empty normal entry,
                // which must stay empty.
                if entry.index == index && entry.entry_type == eraftpb::EntryType::EntryConfChange {
                    entry.data = data.clone();
                }
            };
            raft.r
                .raft_log
                .unstable
                .entries
                .iter_mut()
                .rev()
                .take_while(|entry| entry.index >= index)
                .for_each(put);
            raft.msgs.iter_mut().flat_map(|message| message.entries.iter_mut()).for_each(put);
        }
        Ok(())
    }

    /// Requests a read index for a linearizable read. Returns `false` if there is no leader.
    ///
    /// The response is a [`ReadState`] with the same `ctx`. If the leader changes, there may be no response. Retry with
    /// a new `ctx` in that case, because an etcd leader relies on contexts being unique.
    pub fn read_index(&mut self, ctx: u64) -> bool {
        if self.raw.raft.leader_id == 0 {
            return false;
        }
        let entry = proposal(EntryKind::Normal, Bytes::copy_from_slice(&ctx.to_be_bytes()));
        let message = eraftpb::Message {
            msg_type: MessageType::MsgReadIndex,
            entries: vec![entry].into(),
            ..Default::default()
        };
        if self.must_hold_reads() {
            self.hold_read(message);
        } else {
            let _ = self.step_read(message);
            self.after_input();
        }
        true
    }

    /// Steps a ReadIndex request. If the requesting follower and this leader form a quorum, the request itself confirms
    /// the leadership, and no round of heartbeats is needed.
    ///
    /// This is safe because a leader of a later term would need the vote of one of these two members, and neither had
    /// voted in a later term:
    /// - The follower was still in this term when it sent the request. Otherwise it would not have sent it to this
    ///   leader.
    /// - This member is still in this term now.
    ///
    /// So when the request was sent, no other leader could have committed an entry that this leader does not have.
    fn step_read(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        if !self.is_leader() {
            return self.raw.raft.step(message);
        }
        self.read_tags.tag(&mut message);
        if !self.is_quorum_with(message.from) {
            return self.raw.raft.step(message);
        }
        let raft = &mut self.raw.raft;
        let answer = eraftpb::Message {
            msg_type: MessageType::MsgReadIndexResp,
            from: raft.id,
            to: message.from,
            term: raft.term,
            index: raft.raft_log.committed,
            entries: message.entries,
            ..Default::default()
        };
        raft.msgs.push(answer);
        Ok(())
    }

    /// Makes this member, when it is the leader, stop making the contexts of ReadIndex requests unique. This is a
    /// deliberate bug, which the simulator injects to verify that its checks detect it.
    pub fn plant_repeated_read_contexts(&mut self) {
        self.read_tags.is_constant = true;
    }

    /// Returns whether this member and `other` are both voters and together form a quorum.
    fn is_quorum_with(&self, other: u64) -> bool {
        let voters = &self.conf_state().voters;
        let own = self.raw.raft.id;
        (2..=3).contains(&voters.len()) && other != own && voters.contains(&own) && voters.contains(&other)
    }

    /// Returns whether reads must wait. A leader does not know the commit index until it has committed an entry of its
    /// own term.
    fn must_hold_reads(&self) -> bool {
        self.is_leader() && !self.raw.raft.commit_to_current_term()
    }

    fn hold_read(&mut self, message: eraftpb::Message) {
        if self.held_reads.len() < MAX_HELD_READS {
            self.held_reads.push(message);
        }
    }

    /// Starts an election immediately, if this member is a voter and its Raft log is fully persisted.
    pub fn campaign(&mut self) {
        if self.raw.raft.promotable() && !self.has_unpersisted_entries() {
            // The only possible error is that the request is dropped.
            let _ = self.raw.campaign();
            self.after_input();
        }
    }

    /// Transfers leadership to `to` as soon as that member's Raft log is up to date. Does nothing unless this member is
    /// the leader.
    pub fn transfer_leader(&mut self, to: u64) {
        if self.is_leader() {
            self.last_transfer = (to, 2 * self.election_ticks);
            self.raw.transfer_leader(to);
            self.after_input();
        }
    }

    /// Reports that messages to a peer cannot be delivered.
    pub fn report_unreachable(&mut self, id: u64) {
        self.raw.report_unreachable(id);
        self.after_input();
    }

    /// Sets whether [`Consensus::report_down`] starts an early election. The default is `false`. Without pre-vote the
    /// setting is ignored, because one false report would then depose the leader.
    pub fn set_fast_failover(&mut self, is_enabled: bool) {
        self.fast_failover = is_enabled && self.raw.raft.pre_vote;
    }

    /// Reports that a peer's process appears to be gone. If fast failover is enabled and that peer is the leader, this
    /// member forgets the leader and starts a pre-vote. A false report is safe.
    pub fn report_down(&mut self, id: u64) {
        let raft = &self.raw.raft;
        if self.fast_failover && raft.state == StateRole::Follower && id != 0 && raft.leader_id == id {
            self.early_term = raft.term + 1;
            self.early_election = Some(EarlyElection::start(&mut self.raw));
            self.after_input();
        }
    }

    /// Returns the term that follows the term of the last leader that was reported down, or 0 if there was none. The
    /// leader of that term may have been elected before an election timeout had passed.
    pub fn early_term(&self) -> u64 {
        self.early_term
    }

    /// Reports whether a snapshot was delivered to a peer.
    pub fn report_snapshot(&mut self, id: u64, delivered: bool) {
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(id, status);
        self.after_input();
    }

    /// Returns the work produced by the inputs since the last call, or `None` if there is none.
    pub fn ready(&mut self) -> Option<Ready> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut taken = self.raw.ready();
        let number = taken.number();
        let entries: Vec<_> = taken.take_entries().into_iter().map(entry_from_crate).collect();
        let snapshot =
            Some(taken.snapshot()).filter(|snapshot| !snapshot.is_empty()).map(snapshot_from_crate);
        let (mut messages, mut held) = (taken.take_messages(), taken.take_persisted_messages());
        if self.max_unsynced_bytes > 0 && (taken.must_sync() || !self.unsynced.is_empty()) {
            self.send_before_fsync(&mut held, &mut messages);
        }
        if self.is_leader() && self.unsynced.durable_term() < self.raw.raft.term {
            held.append(&mut messages);
        }
        let committed = taken.take_committed_entries().into_iter();
        let mut ready = Ready {
            number,
            hard_state: taken.hs().map(hard_state_from_crate),
            must_sync: taken.must_sync(),
            messages: convert_messages(messages),
            messages_after_persist: convert_messages(held),
            committed: committed
                .filter(|entry| entry.index > self.handed_out)
                .map(entry_from_crate)
                .collect(),
            read_states: taken.take_read_states().into_iter().filter_map(read_state).collect(),
            soft_state: taken
                .ss()
                .map(|state| SoftState { leader: state.leader_id, role: role_from_crate(state.raft_state) }),
            snapshot,
            entries,
        };
        let changes = ready.committed.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
        self.unapplied_changes.extend(changes.map(|entry| entry.index));
        let replaces_from = ready.snapshot.as_ref().map(|_| self.handed_out + 1);
        self.handed_out = ready.committed.last().map_or(self.handed_out, |entry| entry.index);
        let store = self.raw.mut_store();
        if let Some(snapshot) = &ready.snapshot {
            self.handed_out = snapshot.position.index;
            store.restore(snapshot);
            self.applied = self.applied.max(snapshot.position.index);
        }
        store.append(&ready.entries);
        self.raw.advance_append_async(taken);
        self.last_ready = number;
        if ready.must_sync {
            self.unsynced.push(number, self.raw.raft.term, &ready.entries, replaces_from, self.last_index());
        } else if self.unsynced.is_empty() {
            self.raw.on_persist_ready(number);
            ready.messages.append(&mut ready.messages_after_persist);
        }
        Some(ready)
    }

    /// Reports that all `Ready`s up to `number` are persisted. Call this before sending their `messages_after_persist`.
    pub fn persisted(&mut self, number: u64) {
        assert!(number <= self.last_ready, "Ready {number} is reported as persisted but was never returned");
        if self.unsynced.complete(number) {
            (self.ticks_without_progress, self.is_blocked_by_wal) = (0, false);
        }
        self.raw.on_persist_ready(number);
        self.advance_applied();
        self.after_input();
    }

    /// Reports that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        self.unapplied_changes.retain(|change| *change > index);
        self.advance_applied();
        self.after_input();
    }

    /// Tells the `raft` crate the applied index, but never an index above its committed or persisted index. The
    /// applied index is higher than the persisted index while entries are applied ahead of the WAL, and when a snapshot
    /// from the leader has been applied but is not yet reported as persisted.
    fn advance_applied(&mut self) {
        let log = &self.raw.raft.raft_log;
        let reachable = self.applied.min(log.committed).min(log.persisted);
        if reachable > log.applied {
            self.raw.advance_apply_to(reachable);
            self.raw.mut_store().set_applied(reachable);
        }
    }

    /// Applies a committed configuration change and returns the new configuration. A URL update or a rejected change
    /// (`node_id` 0) leaves the configuration unchanged.
    pub fn apply_conf_change(&mut self, change: &raftpb::ConfChange) -> Result<ConfState, Error> {
        // A snapshot from the leader may have arrived since the entry was returned. Its configuration is newer.
        let index = self.unapplied_changes.pop_front();
        if index.is_some_and(|index| index < self.first_index()) {
            return Ok(self.conf_state().clone());
        }

        let Some(change) = conf_change_to_crate(change) else {
            return Ok(self.raw.store().conf_state.clone());
        };
        let id = self.raw.raft.id;
        let own_removal = change.change_type == eraftpb::ConfChangeType::RemoveNode && change.node_id == id;
        let others = self.conf_state().voters.iter().any(|voter| *voter != id);
        if own_removal && others && self.is_leader() {
            let conf_state = &mut self.raw.mut_store().conf_state;
            conf_state.voters.retain(|voter| *voter != id);
            self.pending_removal = Some(PendingRemoval { change, ticks: 0 });
        } else {
            let conf_state = conf_state_from_crate(&self.raw.apply_conf_change(&change)?);
            self.raw.mut_store().conf_state = conf_state;
            self.after_input();
        }
        Ok(self.raw.store().conf_state.clone())
    }

    /// Called on each tick. If this member is the leader but was removed from the cluster, tries to transfer
    /// leadership, and retries once per election timeout.
    ///
    /// The first attempt is made on the second tick after the removal. The other members cannot campaign until they
    /// have applied the removal, and they learn that it is committed from the heartbeat of the first tick.
    fn transfer_after_removal(&mut self) {
        let Some(pending_removal) = &mut self.pending_removal else { return };
        pending_removal.ticks += 1;
        if pending_removal.ticks < 2 || !(pending_removal.ticks - 2).is_multiple_of(self.election_ticks) {
            return;
        }
        self.transfer_to_best_voter();
    }

    /// Transfers leadership to the voter with the most up-to-date Raft log. Avoids the target of a recent attempt,
    /// which may be down.
    fn transfer_to_best_voter(&mut self) {
        let (id, voters) = (self.raw.raft.id, &self.raw.store().conf_state.voters);
        let peers = self.raw.raft.prs().iter().filter(|(peer, _)| **peer != id && voters.contains(peer));
        let recent_target = Some(self.last_transfer.0).filter(|_| self.last_transfer.1 > 0);
        let transferee =
            peers.max_by_key(|(peer, progress)| (recent_target != Some(**peer), progress.matched, **peer));
        if let Some(transferee) = transferee.map(|(peer, _)| *peer) {
            self.transfer_leader(transferee);
        }
    }

    /// Discards the in-memory entries up to `index`, but never unapplied ones. A follower that needs a discarded entry
    /// gets a snapshot.
    pub fn compact(&mut self, index: u64) {
        self.raw.mut_store().compact(index);
    }

    /// Returns the index of the first entry that is still in memory.
    pub fn first_index(&self) -> u64 {
        self.raw.raft.raft_log.first_index()
    }

    /// Returns the last index of the Raft log.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the term of an entry that is still in memory, or of the last compacted entry.
    pub fn term(&self, index: u64) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        let held = log.first_index() - 1..=log.last_index();
        if held.contains(&index) { log.term(index).ok() } else { None }
    }

    /// Returns an entry that was part of an earlier [`Ready`], if it is still in memory.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.raw.store().get(index)
    }

    /// Returns the configuration as of the last applied entry.
    pub fn conf_state(&self) -> &ConfState {
        &self.raw.store().conf_state
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether an entry of the current term is committed. Until then, a leader does not know the commit index.
    pub fn has_commit_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Returns whether this member is the leader and is transferring leadership. It accepts no proposals during the
    /// transfer.
    pub fn is_transferring_leadership(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_some()
    }

    pub fn soft_state(&self) -> SoftState {
        let raft = &self.raw.raft;
        SoftState { leader: raft.leader_id, role: role_from_crate(raft.state) }
    }

    /// Returns the current hard state, which may not be persisted yet.
    pub fn hard_state(&self) -> HardState {
        hard_state_from_crate(&self.raw.raft.hard_state())
    }

    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let soft_state = self.soft_state();
        let mut progress = Vec::new();
        if soft_state.role == Role::Leader {
            let learners = raft.prs().conf().learners();
            progress.extend(raft.prs().iter().map(|(id, peer)| PeerProgress {
                id: *id,
                matched: peer.matched,
                next: peer.next_idx,
                state: match peer.state {
                    raft::ProgressState::Probe => ProgressState::Probe,
                    raft::ProgressState::Replicate => ProgressState::Replicate,
                    raft::ProgressState::Snapshot => ProgressState::Snapshot,
                },
                learner: learners.contains(id),
                recent_active: peer.recent_active,
            }));
            progress.sort_by_key(|peer| peer.id);
        }
        Status {
            id: raft.id,
            term: raft.term,
            vote: raft.vote,
            commit: raft.raft_log.committed,
            applied: raft.raft_log.applied,
            soft_state,
            transferee: raft.lead_transferee.unwrap_or(0),
            progress,
        }
    }

    /// Returns the replication progress of the other members. The result is empty unless this member is the leader.
    pub fn followers(&self) -> impl Iterator<Item = Follower> {
        let own = self.raw.raft.id;
        let all = self.is_leader().then(|| self.raw.raft.prs().iter()).into_iter().flatten();
        all.filter(move |(id, _)| **id != own).map(|(id, peer)| Follower {
            id: *id,
            has: match peer.state {
                // Use the last acknowledged index, not the last sent one, because entries in flight may be lost and
                // have to be sent again.
                raft::ProgressState::Replicate => peer.matched,
                raft::ProgressState::Probe => peer.next_idx - 1,
                raft::ProgressState::Snapshot => peer.pending_snapshot,
            },
            receives_snapshot: peer.state == raft::ProgressState::Snapshot,
            recent_active: peer.recent_active,
        })
    }

    /// Returns whether some entries, or a received snapshot, are not yet persisted. No election may start in that
    /// state.
    fn has_unpersisted_entries(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted != log.last_index()
    }

    /// Runs after every input and does the following where needed: advances an early election, chooses a new election
    /// timeout, completes this member's pending removal, and processes the ReadIndex requests that waited for the first
    /// commit of the term.
    #[inline]
    fn after_input(&mut self) {
        self.early_election.take_if(|election| !election.advance(&mut self.raw));
        let now = (self.raw.raft.term, self.raw.raft.state);
        if now != self.timeout_of {
            // Keep the current election timeout if this member has only become a pre-candidate in the same term,
            // because Raft does not reset the timeout for a pre-vote.
            let same_timeout = now.0 == self.timeout_of.0 && now.1 == StateRole::PreCandidate;
            self.timeout_of = now;
            if !same_timeout {
                self.draw_timeout();
            }
        }
        if !self.is_leader()
            && let Some(PendingRemoval { change, .. }) = self.pending_removal.take()
        {
            // `apply_conf_change` fails only for joint changes, and removing a single member is not one.
            let _ = self.raw.apply_conf_change(&change);
        }
        if !self.held_reads.is_empty() && !self.must_hold_reads() {
            let held = std::mem::take(&mut self.held_reads);
            if self.is_leader() {
                for message in held {
                    let _ = self.step_read(message);
                }
            }
        }
    }

    fn draw_timeout(&mut self) {
        let ticks = self.election_ticks as u64 + self.random.below(self.election_ticks as u64);
        self.raw.raft.set_randomized_election_timeout(ticks as usize);
    }
}

/// Converts payloads to entries and passes them to `take` in batches of at most `limit` bytes. A batch always holds at
/// least one entry.
fn in_batches<E>(
    limit: u64,
    kind: EntryKind,
    payloads: impl IntoIterator<Item = Bytes>,
    mut take: impl FnMut(Vec<eraftpb::Entry>) -> Result<(), E>,
) -> Result<(), E> {
    let payloads = payloads.into_iter();
    let mut entries = Vec::with_capacity(payloads.size_hint().0);
    let mut size = 0;
    for data in payloads {
        if size + data.len() as u64 > limit && !entries.is_empty() {
            take(std::mem::take(&mut entries))?;
            size = 0;
        }
        size += data.len() as u64;
        entries.push(proposal(kind, data));
    }
    if entries.is_empty() { Ok(()) } else { take(entries) }
}

fn proposal(kind: EntryKind, data: Bytes) -> eraftpb::Entry {
    entry_to_crate(Entry { kind, data, ..Entry::default() })
}

/// Returns `ConfChange { node_id: 1 }` in the `raft` crate's encoding.
fn placeholder_change() -> Bytes {
    Bytes::from_static(&[0x18, 1])
}

fn convert_messages(mut messages: Vec<eraftpb::Message>) -> Vec<raftpb::Message> {
    messages.iter_mut().for_each(read_tags::untag);
    messages.into_iter().map(message_from_crate).collect()
}

fn read_state(state: raft::ReadState) -> Option<ReadState> {
    Some(ReadState { ctx: read_tags::own_context(&state.request_ctx)?, index: state.index })
}
