//! One cluster member as a state machine without I/O.
//!
//! [`Member::handle`] takes an [`Input`], such as a tick, a peer's message, proposals, or a report that entries were
//! persisted or applied. [`Member::effects`] returns the resulting work as [`Effect`]s: write to the WAL, send
//! messages, apply entries, answer reads. The member reads no clock, draws no random numbers, opens no files and takes
//! no locks. The caller supplies the time with [`Member::set_time`]. The server drives it with threads, and the
//! simulator drives the same code from one seeded loop.
//!
//! Invariants:
//! - Effects are returned in the order in which they must *start*. A leader may send entries before its own WAL write
//!   completes, but votes and acknowledgements wait for that write.
//! - An entry is returned for applying only after it is committed, exactly once and in order.
//! - An entry may be applied, and its result given to clients, before it is durable in the local WAL, because a quorum has
//!   it on disk. Its effects must stay in memory until [`Member::durable_index`] reaches it. The caller passes that index
//!   to [`backend::Backend::set_durable_index`], which holds back every commit of the database. Snapshots, backups and
//!   defragmentation start with a commit, so a crash always leaves files that etcd accepts.
//! - The in-memory Raft log is never compacted beyond the applied index or the durable index.
//! - A proposal is neither appended nor forwarded after its deadline.
//!
//! ```text
//!            Propose ┐                      ┌▶ Persist ──(disk)──▶ Input::Persisted
//!   Input::  Message ├─▶ consensus ─ready─▶ ┼▶ Send
//!            Tick    ┘                      ├▶ Apply ──(state machine)──▶ Input::Applied
//!                                           ├▶ ReadReady, Forward, Leadership
//! ```
//!
//! The server and the simulator share four more modules. [`log`] groups WAL writes per fsync and orders their steps,
//! [`applying`] orders the side effects of entries and snapshots, [`leases`] finds expired leases and due checkpoints,
//! and [`health`] decides whether a member with damaged data is quarantined.
//!
//! **Source**: the observable behaviour of etcd `server/etcdserver/raft.go`.

#![forbid(unsafe_code)]

pub mod applying;
mod bugs;
#[doc(hidden)]
pub mod catch_up;
mod followers;
pub mod health;
mod held_messages;
mod leader_placement;
pub mod leases;
pub mod log;
mod log_window;
mod membership_check;
mod proposals;
mod raft_status;
mod released_names;
mod successors;
mod transfer_backoff;
mod wal_latency;

use std::time::{Duration, Instant};

use consensus::{Consensus, Injected, Ready, Role, StepError};
use proto::raftpb::{EntryType, Message, MessageType};
use types::{ConfState, Entry, EntryKind, HardState, LogPosition, MemberId, RequestId};

pub use bugs::Bug;
pub use consensus::{Config, LogState, ReadState};
use followers::Followers;
use held_messages::HeldMessages;
use leader_placement::LeaderPlacement;
pub use leader_placement::{Transfer, TransferReason};
pub use log_window::LogWindow;
use proposals::Proposals;
pub use proposals::{Forwarded, Proposal};
pub use raft_status::RaftStatus;
#[doc(hidden)]
pub use released_names::Standing;
pub use successors::DEFAULT_LEADER_PRIORITY;

/// The time allowed for forwarding a peer's proposal to the new leader after a leadership transfer. The original
/// deadline of such a proposal is unknown.
const FORWARD_AFTER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for [`Member::handle`].
#[derive(Debug)]
pub enum Input {
    /// One heartbeat interval has passed.
    Tick,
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
    /// Report each change once, in order, and before [`Input::Applied`] reaches it: the order determines its index.
    ConfChangeApplied(proto::raftpb::ConfChange),
    /// Requests a read index for a linearizable read. The response is an [`Effect::ReadReady`] with the same context.
    ReadIndex(u64),
    /// Starts an election immediately.
    Campaign,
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
}

/// Work that the caller must perform.
#[derive(Debug)]
pub enum Effect {
    /// Write to the WAL on any thread, then report [`Input::Persisted`].
    Persist(Persist),
    /// Write to the WAL and fsync on the calling thread, and report [`Input::Persisted`] before doing anything else.
    /// This avoids the thread switch of [`Effect::Persist`]. It is requested only if no earlier write is pending and
    /// the member has no peers, so blocking the thread delays no Raft messages.
    Write(Persist),
    /// Reports whether this is the only member of the cluster, in which case reads need no ReadIndex request. After
    /// the last other member is removed, the value stays `false` until this member has applied all entries that were
    /// committed at that time. The removed member may have acknowledged those entries to clients.
    OnlyMember(bool),
    Send(Vec<Message>),
    /// Send these proposals to the leader, unless their deadline has passed.
    Forward(Forwarded),
    /// Apply these committed entries in order, then report [`Input::Applied`].
    Apply(Vec<Entry>),
    /// The read with this context may be served once `index` is applied.
    ReadReady(ReadState),
    /// The leader, the role or the term changed.
    Leadership(Leadership),
    /// This member has started to transfer leadership automatically. The caller only has to report that.
    Transferring(Transfer),
    /// A peer's message was rejected and dropped.
    Dropped(StepError),
}

/// A write to the WAL.
#[derive(Debug, Default)]
pub struct Persist {
    /// The number to report in [`Input::Persisted`].
    pub number: u64,
    /// The entries to append. They may overwrite the tail of the Raft log.
    pub entries: Vec<Entry>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// A snapshot from the leader that replaces the Raft log, if there is one.
    pub snapshot: Option<types::Snapshot>,
}

/// The current term and leader, as seen by this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader's ID, or 0 if no leader is known.
    pub leader: MemberId,
    /// Whether this member is the leader.
    pub is_leader: bool,
}

/// The Raft indexes that the server reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The highest index known to be committed.
    pub commit: u64,
    pub applied: u64,
    /// The first and last index of the Raft log.
    pub log: (u64, u64),
}

/// The Raft state machine of a member, with its proposal queue and Raft log retention. See the crate documentation.
pub struct Member {
    consensus: Consensus,
    id: MemberId,
    proposals: Proposals,
    window: LogWindow,
    followers: Followers,
    retention: catch_up::WalRetention,
    leadership: Leadership,
    applied: u64,
    /// The time last passed to [`Member::set_time`].
    now: Option<Instant>,
    awaiting_persist: HeldMessages,
    placement: LeaderPlacement,
    /// The number of the last write returned as an effect.
    last_write: u64,
    /// The sequence number of the last WAL write that was requested with [`Effect::Persist`], or `None` if that write
    /// has been reported as complete.
    pending_persist: Option<u64>,
    is_only_member: bool,
    /// The index that this member must apply before it may serve reads as the only member of the cluster. Former
    /// members may have acknowledged writes up to this index to clients. The value is `u64::MAX` while there are
    /// other members, and becomes the commit index when the last of them is removed.
    shared_until: u64,
    effects: Vec<Effect>,
    /// The configuration at startup, or that of the last snapshot from the leader.
    base_conf_state: ConfState,
    /// The index that must be applied before the stored membership corresponds to `base_conf_state` or a later one.
    base_index: u64,
    /// The hard state of the last write.
    written_state: HardState,
    /// See [`Member::take_lease_pause`].
    lease_pause_ticks: usize,
    planted: Injected<Bug>,
}

impl Member {
    /// Creates a member from its persisted Raft state. `seed` determines its election timeouts.
    ///
    /// # Errors
    /// Fails if the persisted state is inconsistent.
    pub fn new(
        config: Config,
        log: LogState,
        seed: u64,
        window: LogWindow,
    ) -> Result<Self, consensus::Error> {
        let id = MemberId(config.id);
        let Config { applied, election_ticks, .. } = config;
        let mut window = window;
        window.appended(&log.entries);
        let consensus = Consensus::new(config, log, seed)?;

        let mut member = Self {
            base_conf_state: consensus.conf_state().clone(),
            // The founders of a new cluster are voters before the committed entries that add them are applied.
            base_index: consensus.hard_state().commit,
            written_state: consensus.hard_state(),
            lease_pause_ticks: 0,
            consensus,
            id,
            proposals: Proposals::default(),
            window,
            followers: Followers::default(),
            retention: catch_up::WalRetention::default(),
            leadership: Leadership::default(),
            applied,
            now: None,
            awaiting_persist: HeldMessages::default(),
            placement: LeaderPlacement::new(election_ticks),
            last_write: 0,
            pending_persist: None,
            is_only_member: false,
            // At startup, no entry needs to be awaited on account of former members. They can only have acknowledged
            // entries of earlier terms, and this member applies all of those before it serves a read without
            // ReadIndex.
            shared_until: 0,
            effects: Vec::new(),
            planted: Injected::NONE,
        };

        member.update_membership();
        member.update_leadership();
        Ok(member)
    }

    /// Injects a deliberate bug.
    ///
    /// # Panics
    /// Panics in a build without debug assertions.
    pub fn plant(&mut self, bug: Bug) {
        self.planted = Injected::new(bug);
        match bug {
            Bug::RepeatReadContext => self.consensus.plant_repeated_read_contexts(),
            Bug::AckAheadOfWal => self.consensus.plant_early_acknowledgements(),
            _ => {}
        }
    }

    /// Sets how far the local WAL may lag behind the quorum, in bytes of committed entries, while this member keeps
    /// applying entries. The default is 0, with which every entry waits for the local fsync. With any other value, the
    /// caller must follow [`Member::durable_index`].
    pub fn set_max_unsynced_bytes(&mut self, bytes: u64) {
        self.consensus.set_max_unsynced_bytes(bytes);
    }

    /// Sets this member's priority. A leader transfers leadership to a healthy voter with a higher one.
    pub fn set_leader_priority(&mut self, priority: u32) {
        self.placement.own.priority = priority;
    }

    /// Sets whether this member is quarantined. It then reports priority 0, so that it does not get back the leadership
    /// that it has given up.
    pub fn set_quarantined(&mut self, is_quarantined: bool) {
        self.placement.own.is_quarantined = is_quarantined;
    }

    /// Sets the number of voters to which this member has no connection. A leader does not volunteer to transfer
    /// leadership while another voter reaches fewer than itself.
    #[doc(hidden)]
    pub fn set_unreachable_voters(&mut self, count: usize) {
        self.placement.own.unreachable_voters = count as u64;
    }

    /// See [`Consensus::abstain_through`].
    #[doc(hidden)]
    pub fn abstain_through(&mut self, term: u64) {
        self.consensus.abstain_through(term);
    }

    /// See [`Consensus::abstains_through`].
    #[doc(hidden)]
    pub fn abstains_through(&self) -> Option<u64> {
        self.consensus.abstains_through()
    }

    /// Sets whether [`Input::PeerDown`] can start an election. The default is `false`. It has no effect without
    /// pre-vote.
    pub fn set_fast_failover(&mut self, is_enabled: bool) {
        self.consensus.set_fast_failover(is_enabled);
    }

    /// Sets the current time. After sleeping, call this before passing any input, because proposals may have expired.
    pub fn set_time(&mut self, now: Instant) {
        self.now = Some(now);
    }

    /// Sets the size of the database, from which the size limit of the in-memory Raft log is derived. A follower that
    /// needs discarded entries is sent the whole database, so a larger database makes it worthwhile to retain more
    /// entries.
    pub fn set_database_bytes(&mut self, bytes: u64) {
        self.followers.snapshot_bytes = bytes;
        self.window.set_snapshot_bytes(if self.has_peers() { bytes } else { 0 });
    }

    /// Processes one input. Call [`Member::effects`] after one or more inputs.
    ///
    /// # Errors
    /// Fails on an invalid configuration change, which indicates a bug or a corrupt Raft log. The member must then
    /// stop.
    pub fn handle(&mut self, input: Input) -> Result<(), consensus::Error> {
        match input {
            Input::Tick => self.tick(),
            Input::Propose(proposals) => self.proposals.push(EntryKind::Normal, proposals),
            Input::ProposeLeading { term, payloads } => self.propose_leading(term, payloads),
            Input::ProposeConfChange(change) => self.proposals.push(EntryKind::ConfChange, [change]),
            Input::Withdraw(id) => self.proposals.withdraw(id),
            Input::Message(message) => {
                // A peer must not be able to stop this member, so an invalid message is only dropped.
                if let Err(error) = self.step(*message) {
                    self.effects.push(Effect::Dropped(error));
                }
            }
            Input::Persisted(number) => self.persisted(number),
            Input::Applied(index) => {
                debug_assert!(index <= self.consensus.hard_state().commit, "entry {index} is not committed");
                self.applied = index;
                self.consensus.applied(index);
                self.update_membership();
            }
            Input::ConfChangeApplied(change) => {
                self.consensus.apply_conf_change(&change)?;
                // If this change added a member, report immediately that this member is no longer alone, before any
                // message is sent. The new member could become the leader as soon as it learns of the change, and
                // reads without ReadIndex would then be stale.
                self.update_membership();
            }
            Input::ReadIndex(context) => {
                // Without a leader there is no response, and the caller retries.
                self.consensus.read_index(context);
            }
            Input::Campaign => self.consensus.campaign(),
            Input::TransferLeader(to) => self.consensus.transfer_leader(to.0),
            Input::PeerUnreachable(peer) => self.consensus.report_unreachable(peer.0),
            Input::PeerDown(peer) => self.consensus.report_down(peer.0),
            Input::SnapshotReport { to, delivered } => self.consensus.report_snapshot(to.0, delivered),
        }

        self.restore_invariants();
        Ok(())
    }

    fn tick(&mut self) {
        self.consensus.tick();
        self.followers.tick(self.consensus.followers(), self.window.kept_from(self.applied), |index| {
            self.consensus.is_evicted(index)
        });
        self.release_evicted();

        let transfer = self.placement.tick(&mut self.consensus);
        self.effects.extend(transfer.map(Effect::Transferring));

        // Unlike in etcd, a renewal needs a quorum. Leases must not expire while their renewals wait for one.
        let waits_for_wal = self.consensus.is_leader() && self.consensus.is_unavailable();
        if waits_for_wal || self.placement.lacks_quorum(&self.consensus) {
            self.lease_pause_ticks += 1;
        }
    }

    /// Returns for how long a stalled WAL or a missing quorum has kept this leader from renewing leases since the last
    /// call. Pass the result to [`lease::Lessor::postpone`] before looking for expired leases. `heartbeat` is the length
    /// of a tick.
    #[doc(hidden)]
    pub fn take_lease_pause(&mut self, heartbeat: Duration) -> Duration {
        duration_of(std::mem::take(&mut self.lease_pause_ticks), heartbeat)
    }

    fn propose_leading(&mut self, term: u64, payloads: Vec<bytes::Bytes>) {
        if self.consensus.is_leader() && self.term() == term {
            // Proposing fails during a leadership transfer. The error can be ignored, because callers must already cope
            // with Raft losing a proposal.
            let _ = self.consensus.propose_batch(payloads);
        } else if self.planted.is(Bug::DeposedLeaderEndsLeases)
            && let Some(now) = self.now
        {
            let deadline = now + FORWARD_AFTER_TRANSFER_TIMEOUT;
            let proposals =
                payloads.into_iter().map(|payload| Proposal { id: RequestId::default(), payload, deadline });
            self.proposals.push(EntryKind::Normal, proposals);
        }
    }

    /// Does the work that may be due after any input. A sole voter without a leader starts an election once it has
    /// applied all committed entries. Queued proposals are submitted if there is a leader. The in-memory Raft log is
    /// compacted if it is too long.
    fn restore_invariants(&mut self) {
        if self.consensus.soft_state().leader == 0 {
            self.campaign_if_sole_voter();
        }

        self.proposals.drop_expired(self.now);
        let has_leader = self.consensus.soft_state().leader != 0;
        if has_leader && !self.consensus.is_transferring_leadership() {
            let effects = &mut self.effects;
            let forward = |forwarded| effects.push(Effect::Forward(forwarded));
            self.proposals.submit(&mut self.consensus, forward);
        }
        self.proposals.drop_excess();

        self.compact_raft_log();
    }

    /// Processes a peer's message.
    fn step(&mut self, message: Message) -> Result<(), StepError> {
        match message.r#type() {
            MessageType::MsgProp => return self.step_proposal(message),
            MessageType::MsgHeartbeatResp => self.placement.hear(&message),
            MessageType::MsgPreVote if self.planted.is(Bug::TrustPeerEvidence) => {
                self.consensus.report_down(self.consensus.soft_state().leader);
            }
            _ => {}
        }
        self.consensus.step(message)
    }

    /// Processes a peer's proposals.
    ///
    /// A follower can receive proposals from peers that still consider it the leader. If it has just transferred
    /// leadership, it forwards them to the new leader, and proposals that arrive during the transfer wait for its
    /// outcome. In all other cases a follower drops them, because they may be old:
    /// they may have waited in a socket while this member was paused or partitioned, and their clients may have been
    /// told that they failed.
    fn step_proposal(&mut self, mut message: Message) -> Result<(), StepError> {
        if let Some(now) = self.now.filter(|_| self.consensus.awaits_transferee()) {
            return self.queue_peer_proposals(message, now + FORWARD_AFTER_TRANSFER_TIMEOUT);
        }
        if self.consensus.is_leader() {
            return self.consensus.step(message);
        }

        let Some(now) = self.now.filter(|_| self.consensus.has_just_transferred_leadership()) else {
            return Err(StepError::ProposalDropped);
        };
        message.to = Some(self.consensus.soft_state().leader);
        let deadline = now + FORWARD_AFTER_TRANSFER_TIMEOUT;
        self.effects.push(Effect::Forward(Forwarded { messages: vec![message], deadline }));
        Ok(())
    }

    /// Queues a peer's proposals like those of this member's clients.
    fn queue_peer_proposals(&mut self, message: Message, deadline: Instant) -> Result<(), StepError> {
        for entry in message.entries {
            let kind = match EntryType::try_from(entry.r#type.unwrap_or_default()) {
                Ok(EntryType::EntryNormal) => EntryKind::Normal,
                Ok(EntryType::EntryConfChange) => EntryKind::ConfChange,
                _ => return Err(StepError::ProposalDropped),
            };
            let payload = entry.data.unwrap_or_default();
            self.proposals.push(kind, [Proposal { id: RequestId::default(), payload, deadline }]);
        }
        Ok(())
    }

    /// Makes a sole voter campaign immediately. Waiting for an election timeout would only delay startup.
    fn campaign_if_sole_voter(&mut self) {
        if self.is_sole_voter() && self.applied >= self.consensus.hard_state().commit {
            self.consensus.campaign();
        }
    }

    /// Returns the work that the caller must perform now, in order.
    pub fn effects(&mut self) -> Vec<Effect> {
        // The state machine must know the leader before it applies that leader's first entry.
        self.update_leadership();
        while let Some(ready) = self.consensus.ready() {
            self.process_ready(ready);
        }

        let ahead = self.consensus.take_committed_ahead();
        match self.effects.last_mut() {
            Some(Effect::Apply(entries)) => entries.extend(ahead),
            _ if ahead.is_empty() => {}
            _ => self.effects.push(Effect::Apply(ahead)),
        }

        if let Some(now) = self.now.filter(|_| self.consensus.is_leader()) {
            self.placement.observe(&self.consensus, now);
        }
        std::mem::take(&mut self.effects)
    }

    fn persisted(&mut self, number: u64) {
        if self.pending_persist == Some(number) {
            self.pending_persist = None;
        }
        self.consensus.persisted(number);
        self.effects.extend(self.awaiting_persist.release(number).map(Effect::Send));
    }

    fn process_ready(&mut self, mut ready: Ready) {
        let report = self.placement.report();
        report.write(&mut ready.messages);
        report.write(&mut ready.messages_after_persist);
        if !ready.messages.is_empty() {
            self.effects.push(Effect::Send(ready.messages));
        }
        self.effects.extend(ready.read_states.into_iter().map(Effect::ReadReady));

        if let Some(snapshot) = &ready.snapshot {
            self.base_conf_state = snapshot.conf_state.clone();
            self.base_index = snapshot.position.index;
            self.window.clear();
            self.update_membership();
        }
        self.window.appended(&ready.entries);
        if !ready.entries.is_empty() || ready.hard_state.is_some() || ready.snapshot.is_some() {
            let Ready { number, entries, hard_state, snapshot, .. } = ready;
            self.request_write(Persist { number, entries, hard_state, snapshot });
        }

        if !ready.messages_after_persist.is_empty() {
            // Hold these messages until the most recently requested WAL write is complete. That is this `Ready`'s own
            // write or, if it has nothing to write, the write of an earlier `Ready`.
            self.awaiting_persist.hold(self.last_write, ready.messages_after_persist);
        }
        if !ready.committed.is_empty() {
            self.effects.push(Effect::Apply(ready.committed));
        }
    }

    fn request_write(&mut self, write: Persist) {
        if let Some(new) = write.hard_state {
            let old = std::mem::replace(&mut self.written_state, new);
            assert!(
                new.term >= old.term && new.commit >= old.commit,
                "{new:?} would replace the later {old:?}"
            );
            assert!(
                new.term > old.term || old.vote == 0 || new.vote == old.vote,
                "a second vote in term {}",
                new.term
            );
        }

        self.last_write = write.number;
        if self.pending_persist.is_none() && write.snapshot.is_none() && !self.has_peers() {
            self.effects.push(Effect::Write(write));
        } else {
            self.pending_persist = Some(write.number);
            self.effects.push(Effect::Persist(write));
        }
    }

    fn is_sole_voter(&self) -> bool {
        self.consensus.conf_state().voters == [self.id.0]
    }

    fn update_membership(&mut self) {
        let has_peers = self.has_peers();
        self.window.set_has_followers(has_peers);
        if has_peers {
            self.shared_until = u64::MAX;
        } else if self.shared_until == u64::MAX {
            self.shared_until = self.consensus.hard_state().commit;
        }

        let is_only_member = self.applied >= self.shared_until;
        if is_only_member != self.is_only_member {
            self.is_only_member = is_only_member;
            self.effects.push(Effect::OnlyMember(is_only_member));
        }
    }

    fn update_leadership(&mut self) {
        let state = self.consensus.soft_state();
        let current = Leadership {
            term: self.consensus.hard_state().term,
            leader: MemberId(state.leader),
            is_leader: state.role == Role::Leader,
        };
        if current != self.leadership {
            self.leadership = current;
            self.effects.push(Effect::Leadership(current));
        }
    }

    fn compact_raft_log(&mut self) {
        let limit = self.applied.min(self.consensus.durable_index());
        let passed =
            || self.followers.compactable_index(self.consensus.followers(), self.consensus.first_index());
        let Some(index) = self.window.cut(limit, passed) else { return };

        debug_assert!(index <= limit, "entry {index} is not applied or not durable");
        self.evict_or_compact(index);
    }

    /// Returns the ID of this member.
    pub fn id(&self) -> MemberId {
        self.id
    }

    pub fn progress(&self) -> Progress {
        let log = (self.consensus.first_index(), self.consensus.last_index());
        Progress { commit: self.consensus.hard_state().commit, applied: self.applied, log }
    }

    /// Returns the size in memory of the entries that are not applied yet. It takes time linear in their number. Entries
    /// that are applied but not durable do not count, because [`Member::set_max_unsynced_bytes`] limits them.
    pub fn unapplied_bytes(&self) -> u64 {
        self.window.bytes_after(self.applied)
    }

    /// Returns whether entries are being written to the WAL or applied. That work ends without any further message.
    pub fn has_local_work(&self) -> bool {
        self.pending_persist.is_some() || self.applied < self.consensus.hard_state().commit
    }

    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Returns the current term. It can be ahead of [`Member::leadership`], which only [`Member::effects`] updates.
    pub fn term(&self) -> u64 {
        self.consensus.hard_state().term
    }

    /// Returns the value for [`RaftStatus::early_term`].
    pub fn early_term(&self) -> u64 {
        self.consensus.early_term()
    }

    /// Returns the Raft configuration.
    pub fn conf_state(&self) -> ConfState {
        self.consensus.conf_state().clone()
    }

    /// Returns `false` if Raft's voters differ from the stored ones because a snapshot disagreed with its own database.
    /// `stored` is the state machine's current membership. Nothing is compared while the state machine may be changing
    /// it, so both sides are as of the same index. Call this directly after [`Member::effects`].
    ///
    /// # Panics
    /// Panics on any other difference, because a minority could then commit writes.
    #[doc(hidden)]
    pub fn check_membership(&self, stored: &ConfState) -> bool {
        let is_changing = self.applied < self.base_index || self.consensus.has_unapplied_conf_change();
        is_changing || membership_check::compare(&self.base_conf_state, self.consensus.conf_state(), stored)
    }

    /// Returns the other voters, with the best next leader first. The list is empty unless this member has been the
    /// leader for two ticks, in which it learns about them.
    #[doc(hidden)]
    pub fn successors(&self) -> Vec<MemberId> {
        self.placement.successors(&self.consensus).iter().map(|successor| MemberId(successor.id)).collect()
    }

    /// Returns all other voters and learners in the configuration.
    pub fn peers(&self) -> impl Iterator<Item = MemberId> {
        let conf = self.consensus.conf_state();
        let all =
            conf.voters.iter().chain(&conf.learners).chain(&conf.voters_outgoing).chain(&conf.learners_next);
        all.map(|member| MemberId(*member)).filter(|member| *member != self.id)
    }

    /// Returns whether the configuration contains any other member.
    pub fn has_peers(&self) -> bool {
        self.peers().next().is_some()
    }

    /// Returns the index up to which committed entries are durable in the local WAL. Pass it to
    /// [`backend::Backend::set_durable_index`] after each call of [`Member::effects`], before performing the effects.
    pub fn durable_index(&self) -> u64 {
        match self.planted.get() {
            Some(Bug::DatabaseAheadOfWal) => self.consensus.hard_state().commit,
            _ => self.consensus.durable_index(),
        }
    }

    /// Returns the size of the committed entries that are not yet durable in the local WAL.
    pub fn unsynced_bytes(&self) -> u64 {
        self.consensus.unsynced_bytes()
    }

    /// Returns whether the WAL has stalled, and this member cannot apply further entries until it resumes. Requests
    /// should then fail at once, so that clients use another member.
    pub fn is_blocked_by_wal(&self) -> bool {
        self.consensus.is_blocked_by_wal()
    }

    /// Returns whether this member is still the leader although the quorum has left its stalled WAL behind.
    pub fn has_stalled(&self) -> bool {
        self.consensus.has_stalled()
    }

    /// Returns whether this member has stopped sending or answering heartbeats, because its WAL is stalled.
    #[doc(hidden)]
    pub fn is_silent(&self) -> bool {
        self.consensus.is_silent()
    }

    /// Returns the age of the oldest WAL write that is not durable yet. `heartbeat` is the length of a tick.
    #[doc(hidden)]
    pub fn pending_write_age(&self, heartbeat: Duration) -> Option<Duration> {
        // The first tick can come immediately after the write.
        self.consensus.pending_write_ticks().map(|ticks| duration_of(ticks.saturating_sub(1), heartbeat))
    }

    /// Returns the detailed Raft status. On the leader, it includes the progress of each peer.
    pub fn status(&self) -> consensus::Status {
        self.consensus.status()
    }

    /// Returns the index and term of the entry at `index`, if it is in memory.
    pub fn position_of(&self, index: u64) -> Option<LogPosition> {
        self.consensus.term(index).map(|term| LogPosition { index, term })
    }
}

fn duration_of(ticks: usize, heartbeat: Duration) -> Duration {
    heartbeat.saturating_mul(ticks.try_into().unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
