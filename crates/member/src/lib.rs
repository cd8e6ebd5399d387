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
mod followers;
pub mod health;
mod held_messages;
mod leader_placement;
pub mod leases;
pub mod log;
mod log_window;
mod proposals;
mod raft_status;
mod released_names;
mod transfer_backoff;

use std::time::{Duration, Instant};

use consensus::{Consensus, Ready, Role, StepError};
use proto::raftpb::{EntryType, Message, MessageType};
use types::{ConfState, Entry, EntryKind, HardState, LogPosition, MemberId, RequestId};

pub use bugs::Bug;
pub use consensus::{Config, LogState, ReadState};
use followers::Followers;
use held_messages::HeldMessages;
use leader_placement::LeaderPlacement;
pub use leader_placement::{DEFAULT_LEADER_PRIORITY, Transfer, TransferReason};
pub use log_window::LogWindow;
use proposals::Proposals;
pub use proposals::{Forwarded, Proposal};
pub use raft_status::RaftStatus;
#[doc(hidden)]
pub use released_names::Standing;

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
    /// The first and last index of the in-memory Raft log.
    pub log: (u64, u64),
}

/// The Raft state machine of a member, with its proposal queue and Raft log retention. See the crate documentation.
pub struct Member {
    consensus: Consensus,
    id: MemberId,
    proposals: Proposals,
    window: LogWindow,
    followers: Followers,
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
    planted: Option<Bug>,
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
        let (id, applied) = (MemberId(config.id), config.applied);
        let placement = LeaderPlacement::new(config.election_ticks);
        let mut window = window;
        window.appended(&log.entries);
        let consensus = Consensus::new(config, log, seed)?;
        let mut member = Self {
            consensus,
            id,
            proposals: Proposals::default(),
            window,
            followers: Followers::default(),
            leadership: Leadership::default(),
            applied,
            now: None,
            awaiting_persist: HeldMessages::default(),
            placement,
            last_write: 0,
            pending_persist: None,
            is_only_member: false,
            // At startup, no entry needs to be awaited on account of former members. They can only have acknowledged
            // entries of earlier terms, and this member applies all of those before it serves a read without
            // ReadIndex.
            shared_until: 0,
            effects: Vec::new(),
            planted: None,
        };
        member.update_membership();
        member.update_leadership();
        Ok(member)
    }

    pub fn plant(&mut self, bug: Bug) {
        self.planted = Some(bug);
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
        self.placement.priority = priority;
    }

    /// Sets whether this member is quarantined. It then reports priority 0, so that it does not get back the leadership
    /// that it has given up.
    pub fn set_quarantined(&mut self, is_quarantined: bool) {
        self.placement.is_quarantined = is_quarantined;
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
        self.window.set_snapshot_bytes(if self.has_peers() { bytes } else { 0 });
    }

    /// Processes one input. Call [`Member::effects`] after one or more inputs.
    ///
    /// # Errors
    /// Fails on an invalid configuration change, which indicates a bug or a corrupt Raft log. The member must then
    /// stop.
    pub fn handle(&mut self, input: Input) -> Result<(), consensus::Error> {
        match input {
            Input::Tick => {
                self.consensus.tick();
                let kept_from = self.window.kept_from(self.applied);
                self.followers.tick(self.consensus.followers(), kept_from);
                if let Some(transfer) = self.placement.tick(&self.consensus, self.now) {
                    self.consensus.transfer_leader(transfer.to.0);
                    self.effects.push(Effect::Transferring(transfer));
                }
            }
            Input::Propose(proposals) => self.proposals.push(EntryKind::Normal, proposals),
            // A blocked leader cannot take renewals, so it must not expire leases.
            Input::ProposeLeading { .. } if self.consensus.is_blocked_by_wal() => {}
            Input::ProposeLeading { term, payloads } => {
                if self.consensus.is_leader() && self.consensus.hard_state().term == term {
                    // Proposing fails during a leadership transfer. The error can be ignored, because callers must
                    // already cope with Raft losing a proposal.
                    let _ = self.consensus.propose_batch(payloads);
                } else if let (Some(Bug::DeposedLeaderEndsLeases), Some(now)) = (self.planted, self.now) {
                    let (id, deadline) = (RequestId::default(), now + FORWARD_AFTER_TRANSFER_TIMEOUT);
                    let proposals = payloads.into_iter().map(|payload| Proposal { id, payload, deadline });
                    self.proposals.push(EntryKind::Normal, proposals);
                }
            }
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

    /// Does the work that may be due after any input. A sole voter without a leader starts an election once it has
    /// applied all committed entries. Queued proposals are submitted if there is a leader. The in-memory Raft log is
    /// compacted if it is too long.
    fn restore_invariants(&mut self) {
        let leader = self.consensus.soft_state().leader;
        if leader == 0 {
            self.campaign_if_sole_voter();
        }
        self.proposals.drop_expired(self.now);
        let has_leader = leader != 0 || self.consensus.soft_state().leader != 0;
        if has_leader && !self.consensus.is_transferring_leadership() {
            let effects = &mut self.effects;
            let forward = |forwarded| effects.push(Effect::Forward(forwarded));
            self.proposals.submit(&mut self.consensus, forward);
        }
        self.proposals.drop_excess();
        self.compact_raft_log();
    }

    /// Processes a peer's message.
    ///
    /// A follower can receive proposals from peers that still consider it the leader. If it has just transferred
    /// leadership, it forwards them to the new leader, and proposals that arrive during the transfer wait for its
    /// outcome. In all other cases a follower drops them, because they may be old:
    /// they may have waited in a socket while this member was paused or partitioned, and their clients may have been
    /// told that they failed.
    fn step(&mut self, mut message: Message) -> Result<(), StepError> {
        if self.planted == Some(Bug::TrustPeerEvidence) && message.r#type() == MessageType::MsgPreVote {
            self.consensus.report_down(self.consensus.soft_state().leader);
        }
        if message.r#type() == MessageType::MsgHeartbeatResp && self.consensus.is_leader() {
            self.placement.hear(&message);
        }
        if message.r#type() == MessageType::MsgProp
            && let Some(now) = self.now.filter(|_| self.consensus.awaits_transferee())
        {
            return self.queue_peer_proposals(message, now + FORWARD_AFTER_TRANSFER_TIMEOUT);
        }
        if message.r#type() != MessageType::MsgProp || self.consensus.is_leader() {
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
        self.update_leadership();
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
        self.placement.report_priority(&mut ready.messages);
        self.placement.report_priority(&mut ready.messages_after_persist);
        if !ready.messages.is_empty() {
            self.effects.push(Effect::Send(ready.messages));
        }
        self.effects.extend(ready.read_states.into_iter().map(Effect::ReadReady));
        if ready.snapshot.is_some() {
            self.window.clear();
            self.update_membership();
        }
        self.window.appended(&ready.entries);
        if !ready.entries.is_empty() || ready.hard_state.is_some() || ready.snapshot.is_some() {
            self.last_write = ready.number;
            let Ready { number, entries, hard_state, snapshot, .. } = ready;
            let write_inline = self.pending_persist.is_none() && snapshot.is_none() && !self.has_peers();
            let persist = Persist { number, entries, hard_state, snapshot };
            self.effects.push(if write_inline {
                Effect::Write(persist)
            } else {
                self.pending_persist = Some(number);
                Effect::Persist(persist)
            });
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
        let (consensus, followers) = (&self.consensus, &self.followers);
        let passed = || followers.compactable_index(consensus.followers(), consensus.first_index());
        if let Some(index) = self.window.cut(self.applied.min(consensus.durable_index()), passed) {
            self.consensus.compact(index);
        }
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
        match self.planted {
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

    /// Returns whether this member is still the leader although its WAL has been stalled for two election timeouts.
    pub fn has_stalled(&self) -> bool {
        self.consensus.has_stalled()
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

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: u64 = 1;
    const PEER: u64 = 2;
    const THIRD: u64 = 3;

    fn member_of(voters: &[u64]) -> Member {
        let log = LogState {
            hard_state: HardState { term: 1, vote: 0, commit: 0 },
            conf_state: ConfState::new(voters.to_vec(), Vec::new()),
            ..LogState::default()
        };
        Member::new(Config::new(MEMBER), log, 7, LogWindow::new(100, 10)).unwrap()
    }

    /// Returns a sole voter that is the leader and has persisted and applied all entries.
    fn leader() -> Member {
        let mut member = member_of(&[MEMBER]);
        member.handle(Input::Tick).unwrap();
        settle(&mut member);
        assert!(member.leadership().is_leader);
        member
    }

    /// A learner may apply and acknowledge an entry before the only voter does, so reads on that voter need a read
    /// index.
    #[test]
    fn a_sole_voter_with_a_learner_is_not_the_only_member() {
        use proto::raftpb::{ConfChange, ConfChangeType};
        let change = |kind: ConfChangeType| {
            let (r#type, node_id) = (Some(kind as i32), Some(THIRD));
            Input::ConfChangeApplied(ConfChange { r#type, node_id, ..ConfChange::default() })
        };
        // Returns the values of the `OnlyMember` effects, and the index of the last entry to apply.
        let observe = |member: &mut Member| {
            let (mut reported, mut last) = (Vec::new(), None);
            for _ in 0..4 {
                for effect in member.effects() {
                    match effect {
                        Effect::OnlyMember(only) => reported.push(only),
                        Effect::Apply(entries) => last = entries.last().map(|entry| entry.index),
                        Effect::Persist(write) | Effect::Write(write) => {
                            member.handle(Input::Persisted(write.number)).unwrap();
                        }
                        _ => {}
                    }
                }
            }
            (reported, last)
        };
        let mut member = leader();
        member.handle(change(ConfChangeType::ConfChangeAddLearnerNode)).unwrap();
        assert_eq!(observe(&mut member), (vec![false], None));
        let later = Instant::now() + Duration::from_secs(7);
        member.handle(Input::Propose(vec![proposal(1, later)])).unwrap();
        let (reported, last) = observe(&mut member);
        assert!(reported.is_empty());
        member.handle(change(ConfChangeType::ConfChangeRemoveNode)).unwrap();
        assert!(observe(&mut member).0.is_empty(), "the removed learner may have applied more");
        member.handle(Input::Applied(last.unwrap())).unwrap();
        assert_eq!(observe(&mut member).0, [true]);
    }

    /// Performs the member's effects and returns the applied payloads.
    fn settle(member: &mut Member) -> Vec<bytes::Bytes> {
        run_effects(member).0
    }

    /// Performs the member's effects and returns the applied payloads and the sent messages.
    fn run_effects(member: &mut Member) -> (Vec<bytes::Bytes>, Vec<Message>) {
        let (mut payloads, mut sent) = (Vec::new(), Vec::new());
        loop {
            let effects = member.effects();
            if effects.is_empty() {
                return (payloads, sent);
            }
            for effect in effects {
                match effect {
                    Effect::Persist(persist) | Effect::Write(persist) => {
                        member.handle(Input::Persisted(persist.number)).unwrap();
                        if let Some(snapshot) = persist.snapshot {
                            member.handle(Input::Applied(snapshot.position.index)).unwrap();
                        }
                    }
                    Effect::Apply(entries) => {
                        let last = entries.last().unwrap().index;
                        payloads.extend(entries.into_iter().map(|entry| entry.data));
                        member.handle(Input::Applied(last)).unwrap();
                    }
                    Effect::Send(messages) => sent.extend(messages),
                    _ => {}
                }
            }
        }
    }

    /// Returns a message from a peer whose Raft log is empty.
    fn message(kind: MessageType, from: u64, term: u64) -> Input {
        let (from, to, term) = (Some(from), Some(MEMBER), Some(term));
        Input::Message(Message { r#type: Some(kind as i32), from, to, term, ..Message::default() }.into())
    }

    /// Returns a heartbeat from the leader of `term`.
    fn heartbeat(from: u64, term: u64) -> Input {
        message(MessageType::MsgHeartbeat, from, term)
    }

    /// Returns a proposal from the third member, which considers this member the leader.
    fn proposal_from_third() -> Input {
        let entries = vec![proto::raftpb::Entry { data: Some("other".into()), ..Default::default() }];
        let kind = Some(MessageType::MsgProp as i32);
        let (from, to) = (Some(THIRD), Some(MEMBER));
        Input::Message(Message { r#type: kind, from, to, entries, ..Message::default() }.into())
    }

    fn proposal(id: u64, deadline: Instant) -> Proposal {
        Proposal { id: RequestId(id), payload: format!("write {id}").into(), deadline }
    }

    /// Returns the recipient, payload and deadline of each forwarded proposal.
    fn forwarded(member: &mut Member) -> Vec<(u64, String, Instant)> {
        let effects = member.effects().into_iter();
        let forwarded = effects.filter_map(|effect| match effect {
            Effect::Forward(forwarded) => Some(forwarded),
            _ => None,
        });
        forwarded
            .flat_map(|Forwarded { messages, deadline }| {
                messages.into_iter().flat_map(move |message| {
                    let to = message.to();
                    let text = |data: Option<bytes::Bytes>| {
                        String::from_utf8(data.unwrap_or_default().to_vec()).unwrap()
                    };
                    message.entries.into_iter().map(move |entry| (to, text(entry.data), deadline))
                })
            })
            .collect()
    }

    /// Regression test. A write on a member without a leader timed out, but was applied up to a minute later and
    /// overwrote newer data.
    #[test]
    fn a_proposal_expires_with_its_request() {
        let mut member = member_of(&[MEMBER, PEER]);
        let begun = Instant::now();
        let after = |seconds| begun + Duration::from_secs(seconds);
        member.set_time(begun);
        let writes = vec![proposal(1, after(7)), proposal(2, after(9)), proposal(3, after(9))];
        member.handle(Input::Propose(writes)).unwrap();
        member.handle(Input::ProposeConfChange(proposal(4, after(7)))).unwrap();
        member.handle(Input::ProposeConfChange(proposal(5, after(9)))).unwrap();
        member.handle(Input::Withdraw(RequestId(3))).unwrap();
        assert_eq!(forwarded(&mut member), [], "there is no leader");
        // The process was paused, and the leader's heartbeat arrives before the next tick.
        member.set_time(after(7));
        member.handle(heartbeat(PEER, 2)).unwrap();
        let due = after(9);
        assert_eq!(forwarded(&mut member), [(PEER, "write 2".into(), due), (PEER, "write 5".into(), due)]);
        // Proposal 6 expired while it waited in a queue of the server.
        member.handle(Input::Propose(vec![proposal(6, after(6)), proposal(7, after(8))])).unwrap();
        assert_eq!(forwarded(&mut member), [(PEER, "write 7".into(), after(8))]);
    }

    #[test]
    fn proposals_wait_for_the_successor_of_a_leader_that_is_down() {
        let mut member = member_of(&[MEMBER, PEER, THIRD]);
        member.set_fast_failover(true);
        member.handle(heartbeat(PEER, 2)).unwrap();
        member.handle(Input::PeerDown(MemberId(PEER))).unwrap();
        let later = Instant::now() + Duration::from_secs(7);
        member.handle(Input::Propose(vec![proposal(1, later)])).unwrap();
        assert_eq!((forwarded(&mut member), member.early_term()), (vec![], 3));
        member.handle(heartbeat(THIRD, 3)).unwrap();
        assert_eq!(forwarded(&mut member), [(THIRD, "write 1".into(), later)]);
    }

    /// The queue limit applies only to proposals that wait for a leader.
    #[test]
    fn the_queue_limit_does_not_apply_on_a_leader() {
        let mut member = member_of(&[MEMBER]);
        settle(&mut member);
        let due = Instant::now() + Duration::from_secs(7);
        member.handle(Input::Propose((1..=6000).map(|id| proposal(id, due)).collect())).unwrap();
        assert_eq!(settle(&mut member).iter().filter(|payload| payload.starts_with(b"write")).count(), 6000);
    }

    /// A follower's acknowledgements wait for its WAL write. A forwarded proposal acknowledges nothing and need not
    /// wait.
    #[test]
    fn a_proposal_is_forwarded_at_once() {
        let mut member = member_of(&[MEMBER, PEER]);
        let append = Message {
            r#type: Some(MessageType::MsgApp as i32),
            from: Some(PEER),
            to: Some(MEMBER),
            term: Some(1),
            index: Some(0),
            log_term: Some(0),
            commit: Some(0),
            entries: vec![proto::raftpb::Entry { term: Some(1), index: Some(1), ..Default::default() }],
            ..Message::default()
        };
        member.handle(Input::Message(append.into())).unwrap();
        let is_write = |effect: &Effect| matches!(effect, Effect::Persist(_));
        assert!(member.effects().iter().any(is_write), "a WAL write is in progress");
        let later = Instant::now() + Duration::from_secs(7);
        member.handle(Input::Propose(vec![proposal(1, later)])).unwrap();
        assert_eq!(forwarded(&mut member), [(PEER, "write 1".into(), later)]);
    }

    /// A peer's proposal that reaches a former leader may be very old, because that member may have been paused or
    /// partitioned.
    #[test]
    fn old_proposals_of_peers_are_not_forwarded() {
        let mut member = member_of(&[MEMBER, PEER, THIRD]);
        member.set_time(Instant::now());
        for leader in [None, Some(PEER)] {
            if let Some(leader) = leader {
                member.handle(heartbeat(leader, 2)).unwrap();
            }
            member.handle(proposal_from_third()).unwrap();
            let effects = member.effects();
            let is_dropped = |effect: &Effect| matches!(effect, Effect::Dropped(StepError::ProposalDropped));
            assert!(effects.iter().any(is_dropped), "{effects:?}");
            assert!(!effects.iter().any(|effect| matches!(effect, Effect::Forward(_))), "{effects:?}");
        }
    }

    #[test]
    fn a_leadership_transfer_loses_no_proposals() {
        let mut member = member_of(&[MEMBER, PEER, THIRD]);
        let now = Instant::now();
        member.set_time(now);
        member.handle(Input::Campaign).unwrap();
        settle(&mut member);
        for vote in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
            member.handle(message(vote, PEER, 2)).unwrap();
            settle(&mut member);
        }
        assert!(member.leadership().is_leader);
        member.handle(Input::TransferLeader(MemberId(PEER))).unwrap();
        let later = now + Duration::from_secs(7);
        member.handle(Input::Propose(vec![proposal(1, later)])).unwrap();
        assert_eq!(forwarded(&mut member), []);
        member.handle(heartbeat(PEER, 3)).unwrap();
        member.handle(proposal_from_third()).unwrap();
        let soon = now + FORWARD_AFTER_TRANSFER_TIMEOUT;
        assert_eq!(forwarded(&mut member), [(PEER, "write 1".into(), later), (PEER, "other".into(), soon)]);
    }

    #[test]
    fn a_decision_of_an_older_term_is_forgotten() {
        let mut member = leader();
        let term = member.leadership().term;
        let decide = |term| Input::ProposeLeading { term, payloads: vec!["revoke".into()] };
        member.handle(decide(term - 1)).unwrap();
        assert!(settle(&mut member).is_empty());
        member.handle(decide(term)).unwrap();
        assert_eq!(settle(&mut member), ["revoke"]);
    }

    /// A cluster of three members. The first is the leader, and the last can be partitioned. Snapshots are held until
    /// the test delivers them.
    struct Trio {
        members: [Member; 3],
        is_partitioned: bool,
        snapshots: Vec<Message>,
        written: u64,
    }

    impl Trio {
        fn start() -> Self {
            let member = |id| {
                let conf_state = ConfState::new(vec![MEMBER, PEER, THIRD], Vec::new());
                let log = LogState { conf_state, ..LogState::default() };
                Member::new(Config::new(id), log, id, LogWindow::new(100, 10)).unwrap()
            };
            let members = [MEMBER, PEER, THIRD].map(member);
            let mut trio = Self { members, is_partitioned: false, snapshots: Vec::new(), written: 0 };
            trio.members[0].handle(Input::Campaign).unwrap();
            trio.exchange_messages();
            assert!(trio.members[0].leadership().is_leader);
            trio
        }

        /// Exchanges messages until there are none left.
        fn exchange_messages(&mut self) {
            loop {
                let sent: Vec<_> = self.members.iter_mut().flat_map(|member| run_effects(member).1).collect();
                if sent.is_empty() {
                    return;
                }
                for message in sent {
                    match message.r#type() {
                        MessageType::MsgSnap => self.snapshots.push(message),
                        _ => self.deliver(message),
                    }
                }
            }
        }

        fn deliver(&mut self, message: Message) {
            if !(self.is_partitioned && [message.from(), message.to()].contains(&THIRD)) {
                let to = message.to() as usize - 1;
                self.members[to].handle(Input::Message(message.into())).unwrap();
            }
        }

        /// Proposes `count` writes of `bytes` bytes each, with a heartbeat after every tenth write.
        fn write(&mut self, count: u64, bytes: usize) {
            let payload = bytes::Bytes::from(vec![7; bytes]);
            for _ in 0..count {
                self.written += 1;
                let (id, deadline) = (RequestId(self.written), Instant::now() + Duration::from_secs(600));
                let proposal = Proposal { id, payload: payload.clone(), deadline };
                self.members[0].handle(Input::Propose(vec![proposal])).unwrap();
                if self.written.is_multiple_of(10) {
                    self.members[0].handle(Input::Tick).unwrap();
                }
                self.exchange_messages();
            }
        }

        /// Returns the number of snapshots that the last member needs to catch up. `count` writes happen during each
        /// transfer, and again during each installation.
        fn catch_up(&mut self, count: u64, bytes: usize) -> usize {
            let mut delivered = 0;
            self.write(20, bytes);
            while let Some(snapshot) = self.snapshots.pop() {
                delivered += 1;
                assert!(delivered < 5, "the follower keeps needing snapshots");
                self.write(count, bytes);
                let report = Input::SnapshotReport { to: MemberId(THIRD), delivered: true };
                self.members[0].handle(report).unwrap();
                // Writes continue while the follower installs the snapshot.
                self.is_partitioned = true;
                self.write(count, bytes);
                self.is_partitioned = false;
                self.deliver(snapshot);
                self.write(20, bytes);
            }
            assert_eq!(self.members[2].progress().applied, self.members[0].progress().applied);
            delivered
        }
    }

    /// Regression test. As soon as a snapshot was delivered, the leader compacted the entries that the follower needed
    /// next. Under steady load, the follower received one snapshot after another and never caught up.
    #[test]
    fn a_lagging_follower_needs_at_most_one_snapshot_under_load() {
        const MIB: usize = 1 << 20;
        for (missed, during, bytes, snapshots) in [
            (1000, 600, 100, 1),
            // Values close to the maximum size, so the byte limit retains fewer entries.
            (200, 40, MIB, 1),
            // A short absence, such as a restart for an upgrade: the retained Raft log is long enough.
            (60, 600, 100, 0),
        ] {
            let mut trio = Trio::start();
            trio.is_partitioned = true;
            trio.write(missed, bytes);
            trio.is_partitioned = false;
            assert_eq!(trio.catch_up(during, bytes), snapshots, "{missed} missed writes of {bytes} bytes");
        }
    }
}
