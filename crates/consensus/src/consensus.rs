//! The Raft state machine of one member: its inputs, its timers and its [`Ready`]s.
//!
//! Invariants:
//! - An entry is added to the in-memory store before the `raft` crate is told that its `Ready` was taken.
//! - Committed entries are returned once and in order, and are never overwritten.
//! - An election starts only when the whole Raft log is persisted and no snapshot is pending. The `raft` crate relies
//!   on this when it becomes leader.
//! - A leader sends no message until its term is durable. A sole voter is elected without waiting for any fsync, so
//!   after a crash it could lead the same term again, and give its learners other entries with the same index and term.
//! - A configuration change never takes effect after a snapshot that contains it.
//! - A slow local disk uses up no election timeout, and a stalled one prevents no election ([`crate::wal_health`]).
//!
//! One thread owns the state machine, and no method blocks.

mod abstention;
mod ahead;
mod catch_up;
mod proposals;
mod reads;

use std::collections::VecDeque;

use proto::raftpb;
use raft::eraftpb::{self, MessageType};
use types::raft::{ConfState, Entry, EntryKind, HardState};

use crate::check::{Receiver, StepError, check};
use crate::commit_notices::{self, Waiver};
use crate::config::{Config, Error, LogState};
use crate::convert::{
    conf_change_to_crate, entry_from_crate, hard_state_from_crate, message_from_crate, message_to_crate,
    role_from_crate, snapshot_from_crate,
};
use crate::failover::{EarlyElection, Verdict};
use crate::injected::Injected;
use crate::raft_node::RaftNode;
use crate::read_tags::{self, ReadTags};
use crate::ready::{Follower, ReadState, Ready, Role, SoftState, Status};
use crate::receipts;
use crate::store::Store;
use crate::unsynced::UnsyncedWrites;
use crate::wal_health::{Observation, WalHealth, WalMonitor};
use abstention::Abstention;

/// The Raft state machine of one member.
pub struct Consensus {
    node: RaftNode,
    max_size_per_msg: u64,
    max_inflight: usize,
    unsynced: UnsyncedWrites,
    wal: WalMonitor,
    /// For how many more ticks a candidate's election timer waits for the fsyncs of the voters.
    vote_wait_ticks: usize,
    /// For how many ticks a leader has put off stepping down for lack of a quorum.
    quorum_wait_ticks: usize,
    /// The messages of a silent leader. They wait only for the end of the silence, not for later writes.
    withheld: Vec<eraftpb::Message>,
    throttle: receipts::Throttle,
    waiver: Waiver,
    /// See [`Consensus::set_max_unsynced_bytes`].
    max_unsynced_bytes: u64,
    /// The index of the last entry that was returned for applying, or of a later snapshot.
    handed_out: u64,
    /// The indexes of the configuration changes that were returned for applying, and are not yet reported as applied.
    unapplied_changes: VecDeque<u64>,
    last_ready: u64,
    /// The highest index that the caller has reported as applied. The `raft` crate is told a lower index as long as
    /// some of these entries are not yet persisted in the local WAL.
    applied: u64,
    held_reads: Vec<eraftpb::Message>,
    read_tags: ReadTags,
    /// Set while this member is the leader although it was removed from the cluster.
    pending_removal: Option<PendingRemoval>,
    recent_transfer: RecentTransfer,
    /// Whether [`Consensus::report_down`] has any effect.
    fast_failover: bool,
    early_election: Option<EarlyElection>,
    /// See [`Consensus::early_term`].
    early_term: u64,
    /// The stored term at the start.
    first_term: u64,
    /// The last term in which this member has acknowledged entries since the start, or 0.
    acknowledged_term: u64,
    abstention: Abstention,
    injected: Injected<Bug>,
}

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    EarlyAcknowledgements,
    RepeatedReadContexts,
    ReceiptsAcknowledge,
    ReadShortcutWithoutQuorum,
}

/// The last leadership transfer that this member started. It counts as recent for two election timeouts.
#[derive(Default)]
struct RecentTransfer {
    to: u64,
    ticks_left: usize,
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
}

impl Consensus {
    /// Starts from persisted state. The same arguments and inputs always produce the same outputs.
    pub fn new(config: Config, state: LogState, seed: u64) -> Result<Self, Error> {
        let hard_state = state.checked_hard_state()?;
        let applied = config.applied.clamp(state.snapshot.index, hard_state.commit);
        let mut store = Store::new(state.snapshot, state.entries, hard_state, state.conf_state.sorted());
        store.set_applied(applied);

        Ok(Self {
            node: RaftNode::new(&config, store, applied, seed)?,
            max_size_per_msg: config.max_size_per_msg,
            max_inflight: config.max_inflight,
            unsynced: UnsyncedWrites::default(),
            wal: WalMonitor::new(config.election_ticks),
            vote_wait_ticks: 0,
            quorum_wait_ticks: 0,
            withheld: Vec::new(),
            throttle: receipts::Throttle::default(),
            waiver: Waiver::default(),
            max_unsynced_bytes: 0,
            handed_out: applied,
            unapplied_changes: VecDeque::new(),
            last_ready: 0,
            applied,
            held_reads: Vec::new(),
            read_tags: ReadTags::default(),
            pending_removal: None,
            recent_transfer: RecentTransfer::default(),
            fast_failover: false,
            early_election: None,
            early_term: 0,
            first_term: hard_state.term,
            acknowledged_term: 0,
            abstention: Abstention::default(),
            injected: Injected::NONE,
        })
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        if self.is_timer_running() {
            self.quorum_wait_ticks = 0;
            self.node.tick();
            self.after_input();
        } else if self.is_leader() {
            self.quorum_wait_ticks += 1;
            self.node.send_heartbeats();
        }

        if let Some(election) = &mut self.early_election {
            election.tick(&mut self.node);
            self.after_input();
        }

        if !self.is_silent() {
            self.probe_lagging_followers();
        }

        self.vote_wait_ticks = self.vote_wait_ticks.saturating_sub(1);
        self.recent_transfer.ticks_left = self.recent_transfer.ticks_left.saturating_sub(1);
        self.throttle.tick();
        self.unsynced.tick();
        self.wal.tick(Observation {
            has_pending_write: !self.unsynced.is_empty(),
            is_leader: self.is_leader(),
            applies_ahead: self.max_unsynced_bytes > 0,
            is_at_unsynced_limit: self.is_at_unsynced_limit(),
            overtaken_until: self.node.overtaken_until(),
            term: self.node.term(),
            last_index: self.last_index(),
            commit: self.node.commit(),
            durable: self.durable_index(),
            applied: self.applied,
        });
    }

    /// Returns whether this tick counts towards the election timeout, which is also a leader's time to hear from a
    /// quorum. As in etcd, the time of this member's own fsyncs does not count.
    fn is_timer_running(&self) -> bool {
        match self.node.role() {
            // An etcd follower answers no heartbeats during an fsync, so it gets the time of one local fsync in addition.
            Role::Leader => {
                !self.node.fails_quorum_check() || self.quorum_wait_ticks >= self.wal.fsync_ticks()
            }
            Role::Candidate => self.unsynced.is_empty() && self.vote_wait_ticks == 0,
            Role::Follower | Role::PreCandidate => {
                self.unsynced.is_empty()
                    && !self.node.has_unpersisted_entries()
                    && self.abstains_through().is_none()
            }
        }
    }

    /// Returns whether this member is the leader, and the quorum has been ahead of its stalled WAL for so long that the
    /// caller should use [`Consensus::transfer_leader`].
    pub fn has_stalled(&self) -> bool {
        self.is_leader()
            && match self.wal.health() {
                WalHealth::Sound | WalHealth::Delayed => false,
                WalHealth::Behind | WalHealth::Blocked => true,
                WalHealth::Silent { .. } => self.durable_index() < self.node.commit(),
            }
    }

    /// Returns whether this member has stopped sending or answering heartbeats, because its WAL is stalled.
    pub fn is_silent(&self) -> bool {
        self.wal.health().is_silent()
    }

    /// Returns whether linearizable requests on this member wait for its stalled WAL, or are refused because of it.
    pub fn is_unavailable(&self) -> bool {
        match self.wal.health() {
            WalHealth::Sound => false,
            WalHealth::Blocked => true,
            // A shorter silence does not count, because leases would then hardly expire on a lastingly slow disk.
            WalHealth::Silent { .. } if self.wal.is_overdue() => true,
            WalHealth::Delayed | WalHealth::Behind | WalHealth::Silent { .. } => {
                self.handed_out < self.node.commit()
            }
        }
    }

    /// Returns how many ticks an fsync of the local WAL takes.
    pub fn fsync_ticks(&self) -> usize {
        self.wal.fsync_ticks()
    }

    /// Returns the age in ticks of the oldest WAL write that is not durable yet.
    pub fn pending_write_ticks(&self) -> Option<usize> {
        self.unsynced.oldest_ticks()
    }

    /// Makes this member acknowledge entries before they are durable. This is a deliberate bug, which the simulator
    /// injects to verify that its checks detect it.
    ///
    /// # Panics
    /// Panics in a build without debug assertions.
    pub fn plant_early_acknowledgements(&mut self) {
        self.injected = Injected::new(Bug::EarlyAcknowledgements);
    }

    /// Makes this member, when it is the leader, count receipts as acknowledgements. This is a deliberate bug, like
    /// [`Consensus::plant_early_acknowledgements`].
    pub fn plant_acknowledging_receipts(&mut self) {
        self.injected = Injected::new(Bug::ReceiptsAcknowledge);
    }

    /// Makes this member, when it is the leader, take a voter's ReadIndex request as a confirmation in a cluster of any
    /// size. This is a deliberate bug, like [`Consensus::plant_early_acknowledgements`].
    pub fn plant_read_shortcut_without_quorum(&mut self) {
        self.injected = Injected::new(Bug::ReadShortcutWithoutQuorum);
    }

    /// Processes a message from a peer.
    pub fn step(&mut self, message: raftpb::Message) -> Result<(), StepError> {
        self.waiver.observe(&message);
        let message = message_to_crate(message)?;
        let receiver = Receiver {
            term: self.node.term(),
            last: self.last_index(),
            acknowledged_through: self.first_term.max(self.acknowledged_term),
            is_leader: self.is_leader(),
        };
        if let Err(error) = check(&message, receiver) {
            if matches!(error, StepError::LostEntries { .. }) {
                self.note_lost_entries(&message);
            }
            return Err(error);
        }

        let result = self.dispatch(message);
        self.after_input();

        result.map_err(|error| match error {
            raft::Error::StepPeerNotFound => StepError::UnknownPeer,
            raft::Error::StepLocalMsg => StepError::Local,
            raft::Error::ProposalDropped => StepError::ProposalDropped,
            other => StepError::Other(other.to_string()),
        })
    }

    /// Passes a valid message to the `raft` crate. The `match` lists every type that needs more than that.
    fn dispatch(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        if let Some(lost_term) = self.abstains_through()
            && !self.accepts_while_abstaining(&message, lost_term)?
        {
            return Ok(());
        }

        if let Some(election) = &mut self.early_election {
            match election.receive(&mut self.node, &message) {
                Verdict::Step => {}
                Verdict::Yield => self.early_election = None,
                Verdict::Consumed => return Ok(()),
            }
        }

        // A follower forwards these requests to the leader, and the `raft` crate panics if they have a term.
        if matches!(message.msg_type, MessageType::MsgPropose | MessageType::MsgReadIndex) {
            message.term = 0;
        }

        let is_leader = self.is_leader();
        match message.msg_type {
            MessageType::MsgPropose => self.step_proposal(message),
            MessageType::MsgReadIndex => self.step_read(message),
            MessageType::MsgAppend => self.dispatch_append(message),
            MessageType::MsgAppendResponse if is_leader && message.reject => {
                self.node.step_rejection(message)
            }
            MessageType::MsgAppendResponse if is_leader && receipts::is_superseded(&self.node, &message) => {
                Ok(())
            }
            // The stored entries may be those of an earlier leader, on a disk that was reverted. The next append shows
            // whether they match, and brings the commit index too.
            MessageType::MsgHeartbeat if message.term > self.acknowledged_term.max(self.node.last_term()) => {
                message.commit = 0;
                self.node.step(message)
            }
            MessageType::MsgHeartbeatResponse if is_leader => {
                if self.injected.is(Bug::ReceiptsAcknowledge) && message.index > 0 {
                    let msg_type = MessageType::MsgAppendResponse;
                    self.node.step(eraftpb::Message { msg_type, ..message.clone() })?;
                }
                receipts::accept(&mut self.node, &message);
                self.node.step(message)
            }
            MessageType::MsgTransferLeader if !is_leader => Ok(()),
            MessageType::MsgTimeoutNow if self.node.has_unpersisted_entries() => Ok(()),
            _ => self.node.step(message),
        }
    }

    fn dispatch_append(&mut self, append: eraftpb::Message) -> raft::Result<()> {
        let is_waived = self.waiver.covers(&append, &self.node);
        let commit = self.node.commit();

        if self.max_unsynced_bytes > 0 {
            self.step_append(append)?;
        } else {
            self.node.step(append)?;
        }

        if is_waived && self.node.commit() > commit {
            self.node.withdraw_acknowledgement();
        }
        Ok(())
    }

    /// Returns whether this member recently transferred leadership to the current leader. If so, proposals that still
    /// arrive here should be forwarded to the new leader.
    pub fn has_just_transferred_leadership(&self) -> bool {
        self.recent_transfer.ticks_left > 0 && self.recent_transfer.to == self.node.leader()
    }

    /// Returns whether this member has started to transfer leadership, and does not know the next leader yet.
    pub fn awaits_transferee(&self) -> bool {
        self.is_transferring_leadership() || (self.recent_transfer.ticks_left > 0 && self.node.leader() == 0)
    }

    /// Makes this member, when it is the leader, stop making the contexts of ReadIndex requests unique. This is a
    /// deliberate bug, which the simulator injects to verify that its checks detect it.
    ///
    /// # Panics
    /// Panics in a build without debug assertions.
    pub fn plant_repeated_read_contexts(&mut self) {
        self.injected = Injected::new(Bug::RepeatedReadContexts);
    }

    /// Starts an election immediately, if this member is a voter and its Raft log is fully persisted.
    pub fn campaign(&mut self) {
        if self.abstains_through().is_none() {
            self.node.campaign();
            self.after_input();
        }
    }

    /// Transfers leadership to `to` as soon as that member's Raft log is up to date. Does nothing unless this member is
    /// the leader.
    pub fn transfer_leader(&mut self, to: u64) {
        if self.is_leader() {
            self.recent_transfer = RecentTransfer { to, ticks_left: 2 * self.node.election_ticks() };
            self.node.transfer_leader(to);
            self.after_input();
        }
    }

    /// Reports that messages to a peer cannot be delivered.
    pub fn report_unreachable(&mut self, id: u64) {
        self.node.report_unreachable(id);
        self.after_input();
    }

    /// Sets whether [`Consensus::report_down`] starts an early election. The default is `false`. Without pre-vote the
    /// setting is ignored, because one false report would then depose the leader.
    pub fn set_fast_failover(&mut self, is_enabled: bool) {
        self.fast_failover = is_enabled && self.node.uses_pre_vote();
    }

    /// Reports that a peer's process appears to be gone. If fast failover is enabled and that peer is the leader, this
    /// member forgets the leader and starts a pre-vote. A false report is safe.
    pub fn report_down(&mut self, id: u64) {
        let may_campaign = self.fast_failover && self.abstains_through().is_none();
        if may_campaign && self.node.role() == Role::Follower && id != 0 && self.node.leader() == id {
            self.early_term = self.node.term() + 1;
            self.early_election = Some(EarlyElection::start(&mut self.node));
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
        self.node.report_snapshot(id, delivered);
        self.after_input();
    }

    /// Returns the work produced by the inputs since the last call, or `None` if there is none.
    pub fn ready(&mut self) -> Option<Ready> {
        if !self.withheld.is_empty() && !self.is_silent() {
            self.node.requeue(std::mem::take(&mut self.withheld));
        }

        let mut taken = self.node.take_ready()?;
        let mut ready = self.convert_ready(&mut taken);
        self.last_ready = ready.number;

        let replaces_from = ready.snapshot.as_ref().map(|_| self.handed_out + 1);
        self.hand_out(&ready.committed);
        if let Some(snapshot) = &ready.snapshot {
            self.handed_out = snapshot.position.index;
            self.applied = self.applied.max(snapshot.position.index);
            self.node.store_mut().restore(snapshot);
        }

        if let Some(first) = ready.entries.first() {
            assert!(first.index > self.handed_out, "entry {} would overwrite a committed entry", first.index);
        }
        self.node.store_mut().append(&ready.entries);
        self.node.stored(taken);

        if ready.must_sync {
            self.unsynced.push(
                ready.number,
                self.node.term(),
                &ready.entries,
                replaces_from,
                self.last_index(),
            );
        } else if self.unsynced.is_empty() {
            self.node.persisted(ready.number);
            ready.messages.append(&mut ready.messages_after_persist);
        }
        Some(ready)
    }

    /// Moves the contents out of the `raft` crate's `Ready`, and decides which messages wait for the WAL.
    fn convert_ready(&mut self, taken: &mut raft::Ready) -> Ready {
        let mut messages = taken.take_messages();
        let mut held = taken.take_persisted_messages();
        if let Some(acknowledgement) = held.iter().rfind(|message| is_acknowledgement(message)) {
            self.acknowledged_term = acknowledgement.term;
        }

        if self.max_unsynced_bytes > 0 && (taken.must_sync() || !self.unsynced.is_empty()) {
            self.send_before_fsync(&mut held, &mut messages);
        }
        if self.is_leader() && self.unsynced.durable_term() < self.node.term() {
            held.append(&mut messages);
        } else if self.is_leader() && self.is_silent() {
            // Heartbeats would pile up, and the first one after the silence replaces them all.
            messages.retain(|message| message.msg_type != MessageType::MsgHeartbeat);
            self.withheld.append(&mut messages);
        }

        let committed = taken.take_committed_entries().into_iter();
        Ready {
            number: taken.number(),
            snapshot: Some(taken.snapshot()).filter(|snapshot| !snapshot.is_empty()).map(snapshot_from_crate),
            entries: taken.take_entries().into_iter().map(entry_from_crate).collect(),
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
        }
    }

    /// Records that these entries are returned for applying.
    fn hand_out(&mut self, entries: &[Entry]) {
        for entry in entries {
            assert_eq!(entry.index, self.handed_out + 1, "entries must be applied once and in order");
            self.handed_out = entry.index;
            if entry.kind == EntryKind::ConfChange {
                self.unapplied_changes.push_back(entry.index);
            }
        }
        assert!(self.handed_out <= self.node.commit(), "entry {} is not committed", self.handed_out);
    }

    /// Reports that all `Ready`s up to `number` are persisted. Call this before sending their `messages_after_persist`.
    pub fn persisted(&mut self, number: u64) {
        assert!(number <= self.last_ready, "Ready {number} is reported as persisted but was never returned");

        let completed_writes = self.unsynced.complete(number);
        if completed_writes > 0 {
            if self.is_silent() {
                // The next silence can begin before the next regular heartbeat.
                self.node.send_heartbeats();
            }

            self.wal.write_completed();
            // A candidate asks for votes now, and the voters' disks are probably as slow as its own.
            self.vote_wait_ticks = self.wal.usual_ticks();
        }

        self.node.persisted(number);
        self.node.applied(self.applied);
        self.after_input();
    }

    /// Reports that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        self.unapplied_changes.retain(|change| *change > index);
        self.node.applied(self.applied);
        self.after_input();
    }

    /// Applies a committed configuration change and returns the new configuration. A URL update or a rejected change
    /// (`node_id` 0) leaves the configuration unchanged.
    ///
    /// Call this once for each such entry, in order, and before [`Consensus::applied`] reaches the entry.
    pub fn apply_conf_change(&mut self, change: &raftpb::ConfChange) -> Result<ConfState, Error> {
        // A snapshot from the leader may have arrived since the entry was returned. Its configuration is newer.
        let index = self.unapplied_changes.pop_front();
        if index.is_some_and(|index| index < self.first_index()) {
            return Ok(self.conf_state().clone());
        }

        let Some(change) = conf_change_to_crate(change) else {
            return Ok(self.conf_state().clone());
        };

        let id = self.node.id();
        let is_own_removal =
            change.change_type == eraftpb::ConfChangeType::RemoveNode && change.node_id == id;
        let has_other_voters = self.conf_state().voters.iter().any(|voter| *voter != id);
        if is_own_removal && has_other_voters && self.is_leader() {
            self.node.store_mut().conf_state.voters.retain(|voter| *voter != id);
            self.pending_removal = Some(PendingRemoval { change });
        } else {
            self.node.store_mut().conf_state = self.node.apply_conf_change(&change)?;
            self.after_input();
        }
        Ok(self.conf_state().clone())
    }

    /// Returns whether a configuration change was returned for applying, and is not yet reported as applied.
    pub fn has_unapplied_conf_change(&self) -> bool {
        !self.unapplied_changes.is_empty()
    }

    /// Returns whether this member is still the leader although it was removed from the cluster. The caller should then
    /// use [`Consensus::transfer_leader`].
    pub fn is_removed_leader(&self) -> bool {
        self.pending_removal.is_some()
    }

    /// Discards the in-memory entries up to `index`, but never unapplied ones. A follower that needs a discarded entry
    /// gets a snapshot.
    pub fn compact(&mut self, index: u64) {
        self.node.store_mut().compact(index);
    }

    /// Returns the index of the first entry that is not compacted.
    pub fn first_index(&self) -> u64 {
        self.node.first_index()
    }

    /// Returns the last index of the Raft log.
    pub fn last_index(&self) -> u64 {
        self.node.last_index()
    }

    /// Returns the term of an entry in the Raft log, or of the last compacted entry.
    pub fn term(&self, index: u64) -> Option<u64> {
        self.node.term_of(index)
    }

    /// Returns an entry that was part of an earlier [`Ready`], if it is still in memory.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.node.store().get(index)
    }

    /// Returns the configuration as of the last applied entry.
    pub fn conf_state(&self) -> &ConfState {
        &self.node.store().conf_state
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    /// Returns whether an entry of the current term is committed. Until then, a leader does not know the commit index.
    pub fn has_commit_in_term(&self) -> bool {
        self.node.has_commit_in_term()
    }

    /// Returns whether this member is the leader and is transferring leadership. It accepts no proposals during the
    /// transfer.
    pub fn is_transferring_leadership(&self) -> bool {
        self.node.is_transferring_leadership()
    }

    pub fn soft_state(&self) -> SoftState {
        self.node.soft_state()
    }

    /// Returns the current hard state, which may not be persisted yet.
    pub fn hard_state(&self) -> HardState {
        self.node.hard_state()
    }

    pub fn status(&self) -> Status {
        self.node.status()
    }

    /// Returns the replication progress of the other members. The result is empty unless this member is the leader.
    pub fn followers(&self) -> impl Iterator<Item = Follower> {
        self.node.followers()
    }

    /// Runs after every input and does the following where needed: advances an early election, chooses a new election
    /// timeout, completes this member's pending removal, and processes the ReadIndex requests that waited for the first
    /// commit of the term.
    #[inline]
    fn after_input(&mut self) {
        if let Some(election) = &mut self.early_election {
            if election.is_over(&self.node) {
                self.early_election = None;
            } else {
                election.begin(&mut self.node);
            }
        }

        self.node.update_election_timeout();
        debug_assert!(self.node.sends_only_unacknowledged(), "next_idx <= matched: {:?}", self.status());

        if let Some(removal) = &self.pending_removal
            && !self.is_leader()
        {
            // `apply_conf_change` fails only for joint changes, and removing a single member is not one.
            let _ = self.node.apply_conf_change(&removal.change);
            self.pending_removal = None;
        }

        if !self.held_reads.is_empty() {
            self.release_reads();
        }
    }
}

/// A response without an index only tells an outdated leader the current term.
fn is_acknowledgement(message: &eraftpb::Message) -> bool {
    message.msg_type == MessageType::MsgAppendResponse && !message.reject && message.index > 0
}

fn convert_messages(mut messages: Vec<eraftpb::Message>) -> Vec<raftpb::Message> {
    messages.iter_mut().for_each(read_tags::untag);
    let mut converted: Vec<_> = messages.into_iter().map(message_from_crate).collect();
    converted.iter_mut().for_each(commit_notices::waive);
    converted
}

fn read_state(state: raft::ReadState) -> Option<ReadState> {
    Some(ReadState { ctx: read_tags::own_context(&state.request_ctx)?, index: state.index })
}
