//! The state machine of a member, and the only interface that the server and the simulator use.
//!
//! Everything enters through [`Machine::step`], and all work leaves through [`Machine::actions`]. Do not add a setter or
//! a method that takes work out: add a field to [`Facts`] or a variant to [`Action`], so that both drivers must handle it.

mod interface;
mod queries;

use std::time::{Duration, Instant};

use consensus::{Consensus, Injected, Ready, Role, StepError};
use proto::raftpb::{EntryType, Message, MessageType};
use types::{ConfState, EntryKind, HardState, MemberId, RequestId};

use crate::confirmation::HeartbeatResponses;
use crate::followers::Followers;
use crate::held_messages::HeldMessages;
use crate::leader_placement::LeaderPlacement;
use crate::proposals::Proposals;
use crate::{Bug, Config, Forwarded, Leadership, LogState, LogWindow, Persist, Proposal, RuleBug, catch_up};
pub use interface::{Action, Actions, Event, Facts, Settings};

/// The time allowed for forwarding a peer's proposal to the new leader after a leadership transfer. The original
/// deadline of such a proposal is unknown.
pub(crate) const FORWARD_AFTER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The Raft state machine of a member, with its proposal queue and Raft log retention. See the crate documentation.
pub struct Machine {
    pub(crate) consensus: Consensus,
    id: MemberId,
    proposals: Proposals,
    pub(crate) window: LogWindow,
    pub(crate) followers: Followers,
    pub(crate) retention: catch_up::WalRetention,
    leadership: Leadership,
    applied: u64,
    /// The time of the last event.
    now: Option<Instant>,
    awaiting_persist: HeldMessages,
    placement: LeaderPlacement,
    /// The number of the last write that needs an fsync.
    last_synced_write: u64,
    /// The sequence number of the last WAL write that was requested with [`Action::Persist`], or `None` if that write
    /// has been reported as complete.
    pending_persist: Option<u64>,
    is_only_member: bool,
    /// The index that this member must apply before it may serve reads as the only member of the cluster. Former
    /// members may have acknowledged writes up to this index to clients. The value is `u64::MAX` while there are
    /// other members, and becomes the commit index when the last of them is removed.
    shared_until: u64,
    actions: Vec<Action>,
    /// The configuration at startup, or that of the last snapshot from the leader.
    base_conf_state: ConfState,
    /// The index that must be applied before the stored membership corresponds to `base_conf_state` or a later one.
    base_index: u64,
    /// The hard state of the last write.
    written_state: HardState,
    responses: HeartbeatResponses,
    planted: Injected<Bug>,
    planted_rule: Injected<RuleBug>,
}

impl Machine {
    /// Creates a member from its persisted Raft state. `seed` determines its election timeouts. Call
    /// [`Machine::configure`] before the first event.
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
            responses: HeartbeatResponses::new(election_ticks),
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
            last_synced_write: 0,
            pending_persist: None,
            is_only_member: false,
            // At startup, no entry needs to be awaited on account of former members. They can only have acknowledged
            // entries of earlier terms, and this member applies all of those before it serves a read without
            // ReadIndex.
            shared_until: 0,
            actions: Vec::new(),
            planted: Injected::NONE,
            planted_rule: Injected::NONE,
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

    /// Like [`Machine::plant`].
    pub fn plant_rule(&mut self, bug: RuleBug) {
        self.planted_rule = Injected::new(bug);
    }

    /// Applies the settings that the driver decides once it has seen the persisted state.
    pub fn configure(&mut self, settings: Settings) {
        let Settings { heartbeat, fast_failover, max_unsynced_bytes, abstains_through } = settings;
        self.responses.set_heartbeat(heartbeat);
        self.consensus.set_fast_failover(fast_failover);
        self.consensus.set_max_unsynced_bytes(max_unsynced_bytes);
        self.placement.own.answers_before_fsync = max_unsynced_bytes > 0;
        if let Some(term) = abstains_through {
            self.consensus.abstain_through(term);
        }
    }

    fn learn(&mut self, facts: Facts) {
        self.followers.snapshot_bytes = facts.database_bytes;
        self.window.set_snapshot_bytes(if self.has_peers() { facts.database_bytes } else { 0 });
        self.retention.max_bytes = facts.max_catch_up_bytes;

        self.placement.own.priority = facts.leader_priority;
        self.placement.own.is_quarantined = facts.is_quarantined;
        self.placement.own.unreachable_voters = facts.unreachable_voters as u64;
    }

    /// Processes one event. Call [`Machine::actions`] after one or more events.
    ///
    /// # Errors
    /// Fails on an invalid configuration change, which indicates a bug or a corrupt Raft log. The member must then
    /// stop.
    pub fn step(&mut self, now: Instant, event: Event) -> Result<(), consensus::Error> {
        if let Some(last_event) = self.now.replace(now).filter(|last_event| *last_event != now) {
            self.responses.note_gap(last_event, now);
        }

        match event {
            Event::Tick(facts) => self.tick(facts),
            Event::Propose(proposals) => self.proposals.push(EntryKind::Normal, proposals),
            Event::ProposeLeading { term, payloads } => self.propose_leading(term, payloads),
            Event::ProposeConfChange(change) => self.proposals.push(EntryKind::ConfChange, [change]),
            Event::Withdraw(_) if self.planted_rule.is(RuleBug::IgnoreWithdrawal) => {}
            Event::Withdraw(id) => self.proposals.withdraw(id),
            Event::Message(message) => {
                // A peer must not be able to stop this member, so an invalid message is only dropped.
                if let Err(error) = self.step_message(*message) {
                    self.actions.push(Action::Dropped(error));
                }
            }
            Event::Persisted(number) => self.persisted(number),
            Event::Applied(index) => {
                debug_assert!(index <= self.consensus.hard_state().commit, "entry {index} is not committed");
                self.applied = index;
                self.consensus.applied(index);
                self.update_membership();
            }
            Event::ConfChangeApplied(change) => {
                self.consensus.apply_conf_change(&change)?;
                // If this change added a member, report immediately that this member is no longer alone, before any
                // message is sent. The new member could become the leader as soon as it learns of the change, and
                // reads without ReadIndex would then be stale.
                self.update_membership();
            }
            Event::ReadIndex(context) => {
                // Without a leader there is no response, and the caller retries.
                self.consensus.read_index(context);
            }
            Event::Campaign => self.consensus.campaign(),
            Event::AllowVotesFor(leader) => self.consensus.allow_votes_for(leader.0),
            Event::TransferLeader(to) => self.consensus.transfer_leader(to.0),
            Event::PeerUnreachable(peer) => self.consensus.report_unreachable(peer.0),
            Event::PeerDown(peer) => self.consensus.report_down(peer.0),
            Event::SnapshotReport { to, delivered } => self.consensus.report_snapshot(to.0, delivered),
            Event::WalRead(read) => {
                let error = self.complete_wal_read(*read).err();
                self.actions.extend(error.map(Action::WalReadFailed));
            }
        }

        self.restore_invariants();
        Ok(())
    }

    fn tick(&mut self, facts: Facts) {
        self.learn(facts);
        // A frozen member hears no leader, and must not disturb it with elections. A frozen leader must step down.
        if facts.is_frozen && !self.consensus.is_leader() {
            return;
        }

        self.consensus.tick();
        self.followers.tick(self.consensus.followers(), self.window.kept_from(self.applied), |index| {
            self.consensus.is_evicted(index)
        });
        self.release_evicted();

        let transfer = self.placement.tick(&mut self.consensus);
        self.actions.extend(transfer.map(Action::Transferring));

        // Unlike in etcd, a renewal needs a quorum. Leases must not expire while their renewals wait for one.
        let waits_for_wal = self.consensus.is_leader() && self.consensus.is_unavailable();
        if waits_for_wal || self.placement.lacks_quorum(&self.consensus) {
            self.actions.push(Action::PauseLeases);
        }

        if self.consensus.is_leader() && self.placement.has_voter_that_answers_after_fsync() {
            self.actions
                .extend(self.responses.confirmation(self.id, &self.consensus).map(Action::QuorumHeard));
        }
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

    /// Does the work that may be due after any event. A sole voter without a leader starts an election once it has
    /// applied all committed entries. Queued proposals are submitted if there is a leader. The in-memory Raft log is
    /// compacted if it is too long.
    fn restore_invariants(&mut self) {
        if self.consensus.soft_state().leader == 0 {
            self.campaign_if_sole_voter();
        }

        self.proposals.drop_expired(self.now);
        let has_leader = self.consensus.soft_state().leader != 0;
        if has_leader && !self.consensus.is_transferring_leadership() {
            let actions = &mut self.actions;
            let forward = |forwarded| actions.push(Action::Forward(forwarded));
            self.proposals.submit(&mut self.consensus, forward);
        }
        self.proposals.drop_excess();

        self.compact_raft_log();
    }

    /// Processes a peer's message.
    fn step_message(&mut self, message: Message) -> Result<(), StepError> {
        match message.r#type() {
            MessageType::MsgProp => return self.step_proposal(message),
            MessageType::MsgHeartbeatResp => {
                self.placement.hear(&message);
                if let Some(now) = self.now {
                    self.responses.hear(&message, now, &self.consensus);
                }
            }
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
        self.actions.push(Action::Forward(Forwarded { messages: vec![message], deadline }));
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
    pub fn actions(&mut self) -> Actions {
        // The state machine must know the leader before it applies that leader's first entry.
        self.update_leadership();
        while let Some(ready) = self.consensus.ready() {
            self.process_ready(ready);
        }

        let ahead = self.consensus.take_committed_ahead();
        match self.actions.last_mut() {
            Some(Action::Apply(entries)) => entries.extend(ahead),
            _ if ahead.is_empty() => {}
            _ => self.actions.push(Action::Apply(ahead)),
        }

        if let Some(now) = self.now.filter(|_| self.consensus.is_leader()) {
            self.placement.observe(&self.consensus, now);
        }

        let mut list = std::mem::take(&mut self.actions);
        for (at, read) in self.take_wal_reads().into_iter().enumerate() {
            list.insert(at, Action::ReadWal(read));
        }
        Actions { durable_index: self.durable_index(), list }
    }

    fn persisted(&mut self, number: u64) {
        if self.pending_persist == Some(number) {
            self.pending_persist = None;
        }
        self.consensus.persisted(number);
        self.actions.extend(self.awaiting_persist.release(number).map(Action::Send));
    }

    fn process_ready(&mut self, mut ready: Ready) {
        let report = self.placement.report();
        report.write(&mut ready.messages);
        report.write(&mut ready.messages_after_persist);
        if !ready.messages.is_empty() {
            self.actions.push(Action::Send(ready.messages));
        }
        self.actions.extend(ready.read_states.into_iter().map(Action::ReadReady));

        if let Some(snapshot) = &ready.snapshot {
            self.base_conf_state = snapshot.conf_state.clone();
            self.base_index = snapshot.position.index;
            self.window.clear();
            self.update_membership();
        }
        self.window.appended(&ready.entries);
        if !ready.entries.is_empty() || ready.hard_state.is_some() || ready.snapshot.is_some() {
            let Ready { number, entries, hard_state, snapshot, must_sync, .. } = ready;
            self.request_write(Persist { number, entries, hard_state, snapshot }, must_sync);
        }

        if !ready.messages_after_persist.is_empty() {
            // That write is this `Ready`'s own or, if it needs no fsync, that of an earlier `Ready`.
            self.awaiting_persist.hold(self.last_synced_write, ready.messages_after_persist);
        }
        if !ready.committed.is_empty() {
            self.actions.push(Action::Apply(ready.committed));
        }
    }

    fn request_write(&mut self, write: Persist, must_sync: bool) {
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

        if must_sync {
            self.last_synced_write = write.number;
        } else {
            assert!(write.entries.is_empty() && write.snapshot.is_none(), "these records need an fsync");
        }

        let has_peers = self.has_peers();
        if self.pending_persist.is_none() && write.snapshot.is_none() && !has_peers {
            return self.actions.push(Action::Write(write));
        }

        self.pending_persist = Some(write.number);
        let can_wait = has_peers && !must_sync;
        self.actions.push(if can_wait { Action::PersistCommit(write) } else { Action::Persist(write) });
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
            self.actions.push(Action::OnlyMember(is_only_member));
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
            self.actions.push(Action::Leadership(current));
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
}

pub(crate) fn duration_of(ticks: usize, heartbeat: Duration) -> Duration {
    heartbeat.saturating_mul(ticks.try_into().unwrap_or(u32::MAX))
}
