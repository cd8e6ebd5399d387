//! The only module that holds a `raft::RawNode`, and that reads or changes its internals.
//!
//! Those internals are not a stable interface, so the crate's version is pinned. Before you upgrade it, compare the last
//! `impl` block with the new source. No method there changes a term, a vote, a commit index or a `matched` index, so the
//! crate's rules for voting and commitment are untouched.

use bytes::Bytes;
use env::{Random, SeededRandom};
use raft::eraftpb::{self, EntryType, Message, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use types::raft::{ConfState, Entry, HardState};

use crate::config::Config;
use crate::convert::{conf_state_from_crate, hard_state_from_crate, role_from_crate};
use crate::log_lines::logger;
use crate::ready::{Follower, PeerProgress, ProgressState, Role, SoftState, Status};
use crate::store::Store;

/// `ConfChange { node_id: 1 }` in the `raft` crate's encoding.
const PLACEHOLDER_CHANGE: &[u8] = &[0x18, 1];

pub(crate) struct RaftNode {
    raw: RawNode<Store>,
    random: SeededRandom,
    /// The term and the role at the last call of [`RaftNode::update_election_timeout`].
    seen_term: u64,
    seen_role: Role,
    /// The last committed entry that has been part of a `Ready`.
    last_returned: u64,
}

/// The crate's regular interface.
impl RaftNode {
    pub(crate) fn new(config: &Config, store: Store, applied: u64, seed: u64) -> raft::Result<Self> {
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
        let logger = logger(config.id, config.log_level, config.log.clone());
        let raw = RawNode::new(&crate_config, store, &logger)?;

        let mut node = Self {
            seen_term: raw.raft.term,
            seen_role: Role::Follower,
            last_returned: applied,
            raw,
            random: SeededRandom::new(seed),
        };
        node.draw_election_timeout();
        Ok(node)
    }

    pub(crate) fn store(&self) -> &Store {
        self.raw.store()
    }

    pub(crate) fn store_mut(&mut self) -> &mut Store {
        self.raw.mut_store()
    }

    pub(crate) fn tick(&mut self) {
        self.raw.tick();
    }

    /// Makes a leader send heartbeats without advancing its timers.
    pub(crate) fn send_heartbeats(&mut self) {
        self.raw.ping();
    }

    pub(crate) fn step(&mut self, message: Message) -> raft::Result<()> {
        self.raw.step(message)
    }

    /// Starts an election, if this member is a voter and its Raft log is fully persisted.
    pub(crate) fn campaign(&mut self) {
        if self.is_voter() && !self.has_unpersisted_entries() {
            // The only possible error is that the request is dropped.
            let _ = self.raw.campaign();
        }
    }

    pub(crate) fn transfer_leader(&mut self, to: u64) {
        self.raw.transfer_leader(to);
    }

    pub(crate) fn report_unreachable(&mut self, id: u64) {
        self.raw.report_unreachable(id);
    }

    pub(crate) fn report_snapshot(&mut self, id: u64, delivered: bool) {
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(id, status);
    }

    pub(crate) fn apply_conf_change(&mut self, change: &eraftpb::ConfChange) -> raft::Result<ConfState> {
        Ok(conf_state_from_crate(&self.raw.apply_conf_change(change)?))
    }

    pub(crate) fn take_ready(&mut self) -> Option<raft::Ready> {
        let ready = self.raw.has_ready().then(|| self.raw.ready())?;
        if let Some(last) = ready.committed_entries().last() {
            self.last_returned = last.index;
        }
        Some(ready)
    }

    /// Reports that the entries and the snapshot of `ready` are in the in-memory store.
    pub(crate) fn stored(&mut self, ready: raft::Ready) {
        self.raw.advance_append_async(ready);
        debug_assert_eq!(
            self.first_unstored_index(),
            self.store().last_index() + 1,
            "the store lacks entries"
        );
    }

    pub(crate) fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Tells the crate the applied index, but never an index above its committed or persisted index. The applied index
    /// is higher than the persisted index while entries are applied ahead of the WAL, and when a snapshot from the
    /// leader has been applied but is not yet reported as persisted.
    pub(crate) fn applied(&mut self, index: u64) {
        let log = &self.raw.raft.raft_log;
        let reachable = index.min(log.committed).min(log.persisted);
        if reachable > log.applied {
            self.raw.advance_apply_to(reachable);
            self.store_mut().set_applied(reachable);
        }
    }
}

/// Reading the crate's state.
impl RaftNode {
    pub(crate) fn id(&self) -> u64 {
        self.raw.raft.id
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn role(&self) -> Role {
        role_from_crate(self.raw.raft.state)
    }

    /// Returns the leader's ID, or 0.
    pub(crate) fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.raw.raft.promotable()
    }

    pub(crate) fn uses_pre_vote(&self) -> bool {
        self.raw.raft.pre_vote
    }

    /// Returns the minimum election timeout.
    pub(crate) fn election_ticks(&self) -> usize {
        self.raw.raft.election_timeout()
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn last_term(&self) -> u64 {
        self.raw.raft.raft_log.last_term()
    }

    /// Returns the first index that has not been part of a `Ready`.
    pub(crate) fn first_unstored_index(&self) -> u64 {
        self.raw.raft.raft_log.unstable.offset
    }

    /// Returns whether the crate has accepted a snapshot that has not been part of a `Ready`.
    pub(crate) fn has_unstored_snapshot(&self) -> bool {
        self.raw.raft.raft_log.unstable.snapshot.is_some()
    }

    /// Returns the next index that this leader will send to `peer`, if it is probing that peer.
    pub(crate) fn next_probe_index(&self, peer: u64) -> Option<u64> {
        self.probed(peer).map(|progress| progress.next_idx)
    }

    /// Returns the next index that this leader will send to `peer`, unless flow control or a snapshot holds it back.
    pub(crate) fn next_to_send(&self, peer: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(peer)?;
        (self.is_leader() && !progress.is_paused()).then_some(progress.next_idx)
    }

    /// Returns whether a leader's next index for each peer is above the one that the peer has acknowledged.
    pub(crate) fn sends_only_unacknowledged(&self) -> bool {
        !self.is_leader() || self.raw.raft.prs().iter().all(|(_, peer)| peer.next_idx > peer.matched)
    }

    fn probed(&self, peer: u64) -> Option<&raft::Progress> {
        self.raw.raft.prs().get(peer).filter(|progress| progress.state == raft::ProgressState::Probe)
    }

    /// Returns whether this member is the leader, and would step down at the next tick for lack of a quorum.
    pub(crate) fn fails_quorum_check(&self) -> bool {
        let raft = &self.raw.raft;
        if !self.is_leader() || !raft.check_quorum || raft.election_elapsed + 1 < self.election_ticks() {
            return false;
        }

        let active = raft.prs().iter().filter(|(id, peer)| peer.recent_active || **id == raft.id);
        !raft.prs().has_quorum(&active.map(|(id, _)| *id).collect())
    }

    /// Returns the highest index that a voter has acknowledged, if it is neither committed nor in this leader's WAL.
    pub(crate) fn overtaken_until(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        let voters = self.store().conf_state.voters.iter().filter_map(|id| raft.prs().get(*id));
        let highest = voters.map(|voter| voter.matched).max()?;
        (highest > raft.raft_log.persisted.max(self.commit())).then_some(highest)
    }

    pub(crate) fn first_index(&self) -> u64 {
        self.raw.raft.raft_log.first_index()
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn has_commit_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    pub(crate) fn is_transferring_leadership(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_some()
    }

    pub(crate) fn soft_state(&self) -> SoftState {
        let raft = &self.raw.raft;
        SoftState { leader: raft.leader_id, role: role_from_crate(raft.state) }
    }

    pub(crate) fn hard_state(&self) -> HardState {
        hard_state_from_crate(&self.raw.raft.hard_state())
    }

    pub(crate) fn status(&self) -> Status {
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

    pub(crate) fn followers(&self) -> impl Iterator<Item = Follower> {
        let own = self.raw.raft.id;
        let first = self.first_index();
        let all = self.is_leader().then(|| self.raw.raft.prs().iter()).into_iter().flatten();
        all.filter(move |(id, _)| **id != own).map(move |(id, peer)| Follower {
            id: *id,
            has: match peer.state {
                // Use the last acknowledged index, not the last sent one, because entries in flight may be lost and
                // have to be sent again.
                raft::ProgressState::Replicate => peer.matched,
                // Receipts advance the next index, but a rejection that they have overtaken can set it back this far.
                raft::ProgressState::Probe if peer.matched > 0 && peer.matched + 1 >= first => peer.matched,
                raft::ProgressState::Probe => peer.next_idx - 1,
                raft::ProgressState::Snapshot => peer.pending_snapshot,
            },
            receives_snapshot: peer.state == raft::ProgressState::Snapshot,
            recent_active: peer.recent_active,
        })
    }

    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        let held = log.first_index() - 1..=log.last_index();
        if held.contains(&index) { log.term(index).ok() } else { None }
    }

    /// Returns whether some entries, or a received snapshot, are not yet persisted. No election may start in that
    /// state.
    pub(crate) fn has_unpersisted_entries(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted != log.last_index()
    }
}

/// Workarounds, which change the crate's state directly or depend on how it is implemented.
impl RaftNode {
    /// Replaces the timeout that the crate draws on a change of term or role with one from the seeded generator. Call
    /// this after every input.
    pub(crate) fn update_election_timeout(&mut self) {
        // Raft keeps the timeout for a pre-vote.
        let has_new_role = self.role() != self.seen_role && self.role() != Role::PreCandidate;
        if has_new_role || self.term() != self.seen_term {
            self.draw_election_timeout();
        }

        self.seen_term = self.term();
        self.seen_role = self.role();
    }

    fn draw_election_timeout(&mut self) {
        let minimum = self.election_ticks();
        let ticks = minimum + self.random.below(minimum as u64) as usize;
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    /// Adds a message to the next `Ready`.
    pub(crate) fn queue(&mut self, message: Message) {
        debug_assert!(
            matches!(
                message.msg_type,
                MessageType::MsgRequestPreVote
                    | MessageType::MsgHeartbeatResponse
                    | MessageType::MsgReadIndexResp
            ),
            "only the raft crate may vote, append or acknowledge"
        );
        let from = self.id();
        self.raw.raft.msgs.push(Message { from, ..message });
    }

    /// Removes the response to the empty append that was just accepted.
    pub(crate) fn withdraw_acknowledgement(&mut self) {
        let is_acknowledgement =
            |message: &mut Message| message.msg_type == MessageType::MsgAppendResponse && !message.reject;
        let withdrawn = self.raw.raft.msgs.pop_if(is_acknowledgement);
        debug_assert!(withdrawn.is_some(), "the append was not acknowledged");
    }

    /// Returns unsent messages of an earlier `Ready` to the front of the queue.
    pub(crate) fn requeue(&mut self, messages: Vec<Message>) {
        self.raw.raft.msgs.splice(..0, messages);
    }

    /// Makes a follower forget its leader, which ends its refusal to vote.
    pub(crate) fn forget_leader(&mut self) {
        debug_assert_eq!(self.role(), Role::Follower);
        self.raw.raft.leader_id = 0;
    }

    /// Turns a pre-candidate into a follower without restarting its election timer.
    pub(crate) fn abandon_pre_vote(&mut self) {
        debug_assert_eq!(self.role(), Role::PreCandidate);
        let raft = &mut self.raw.raft;
        let elapsed = raft.election_elapsed;
        raft.become_follower(raft.term, 0);
        raft.election_elapsed = elapsed;
    }

    /// Lets a leader send `peer` the entries after `index`, although the earlier ones are not acknowledged.
    pub(crate) fn continue_after(&mut self, peer: u64, index: u64) {
        let Some(progress) = self.raw.raft.mut_prs().get_mut(peer) else { return };
        match progress.state {
            raft::ProgressState::Replicate => progress.ins.free_to(index),
            raft::ProgressState::Probe => progress.next_idx = progress.next_idx.max(index + 1),
            raft::ProgressState::Snapshot => {}
        }
    }

    /// Evicts entries, except those that the crate has yet to return as committed. It reads them even if they were applied
    /// ahead of the WAL, and would panic if they were unavailable.
    pub(crate) fn evict(&mut self, index: u64, batch_bytes: u64) {
        self.raw.mut_store().evict(index, self.last_returned, batch_bytes);
    }

    /// Makes the crate send appends to `peer` while the store holds these evicted entries. If they do not include the
    /// peer's next entry, it sends one empty append.
    pub(crate) fn send_evicted(&mut self, peer: u64, entries: Vec<Entry>) {
        let last = entries.last().map_or(0, |entry| entry.index);
        self.store_mut().loaded = Some(entries);

        while let Some(before) = self.next_to_send(peer) {
            self.raw.raft.send_append(peer);
            if self.next_to_send(peer).is_some_and(|next| next == before || next > last) {
                break;
            }
        }

        self.store_mut().loaded = None;
    }

    /// Steps a follower's rejection of an append on the leader. The rejection has a hint that says where to retry. The
    /// crate would follow a hint even to entries that the follower has acknowledged, which breaks its invariant
    /// `matched < next`. Such a hint is raised to `matched`, and a rejection of acknowledged entries is ignored.
    pub(crate) fn step_rejection(&mut self, mut rejection: Message) -> raft::Result<()> {
        // The crate follows hints while it probes a peer, and while it sends that peer a snapshot.
        let progress = self
            .raw
            .raft
            .prs()
            .get(rejection.from)
            .filter(|peer| peer.state != raft::ProgressState::Replicate);
        let Some(progress) = progress.filter(|_| rejection.term == self.term()) else {
            return self.step(rejection);
        };
        if rejection.index <= progress.matched {
            return Ok(());
        }

        let mut hint = rejection.reject_hint;
        if rejection.log_term > 0 {
            hint = self.raw.raft.raft_log.find_conflict_by_term(hint, rejection.log_term).0;
        }
        rejection.reject_hint = hint.max(progress.matched);
        rejection.log_term = 0;
        self.step(rejection)
    }

    /// Steps a proposal, hiding the payloads of configuration changes from the crate.
    ///
    /// On the leader, the crate parses these payloads. It would drop etcd's "add learner" change, because its own enum
    /// of change types has no variant with that number. The crate only needs to know that the entry holds a single
    /// change, so it is given a placeholder.
    pub(crate) fn step_proposal(&mut self, mut proposal: Message) -> raft::Result<()> {
        let mut payloads = Vec::new();
        if self.is_leader() {
            for (entry, index) in proposal.entries.iter_mut().zip(self.last_index() + 1..) {
                if entry.entry_type == EntryType::EntryConfChange {
                    let payload = std::mem::replace(&mut entry.data, Bytes::from_static(PLACEHOLDER_CHANGE));
                    payloads.push((index, payload));
                }
            }
        }

        self.step(proposal)?;

        for (index, payload) in payloads {
            self.restore_payload(index, &payload);
        }
        Ok(())
    }

    /// Replaces the placeholder at `index` in the unstable Raft log and in the queued messages.
    fn restore_payload(&mut self, index: u64, payload: &Bytes) {
        let raft = &mut self.raw.raft;
        let queued = raft.msgs.iter_mut().flat_map(|message| message.entries.iter_mut());
        for entry in raft.r.raft_log.unstable.entries.iter_mut().chain(queued) {
            // If another change was pending, the crate has made this an empty normal entry, which must stay empty.
            if entry.index == index && entry.entry_type == EntryType::EntryConfChange {
                entry.data = payload.clone();
            }
        }
    }
}
