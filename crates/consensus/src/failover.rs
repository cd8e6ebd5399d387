//! Fast failover: elects a new leader at once when the transport reports that the leader's process is gone.
//!
//! A report is evidence, not proof, because a firewall can produce the same symptoms. It therefore has only the
//! effects that an election timeout would have a little later: the member forgets the leader, which ends its refusal
//! to vote, and starts a pre-vote. Each voter acts only on its own report, so a leader is replaced only if a quorum has
//! lost it. Any message from the leader ends the early election. No safety property depends on the delay that is
//! skipped, because reads and lease renewals are confirmed with ReadIndex and never with a leader lease.
//!
//! All followers get their reports at about the same time, so randomized timeouts cannot prevent a split vote. These
//! rules prevent it instead, using only etcd's messages:
//!
//! - Pre-candidates are ordered by their Raft logs, and then by the lowest ID.
//! - A member that is asked by a better pre-candidate grants the request and ends its own pre-vote.
//! - A member that is asked by a worse one does not grant the request, and repeats its own. The sender may have
//!   ignored the first one, because it did not have its report yet.
//! - A pre-candidate starts the election only when all remaining voters have granted its request, which only the best
//!   one achieves. After [`UNANIMITY_TICKS`], a quorum is enough.
//!
//! Requests are repeated on each tick. An etcd member, or a member without fast failover, therefore grants one as soon
//! as it has not heard from the leader for the minimum election timeout. The regular election timer keeps running
//! throughout, and takes over if the early election fails.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};

use crate::store::Store;

/// How many ticks a pre-candidate waits for voters that do not answer, although it has a quorum. The first tick can
/// come at any moment, so this is the smallest number that guarantees a whole heartbeat interval. In that time, the
/// request of a better pre-candidate arrives.
const UNANIMITY_TICKS: usize = 2;

/// How many ticks a granted pre-vote is counted. A voter that was wrong about the leader stops renewing its grant.
const GRANT_TICKS: usize = 2;

/// How many ticks an early election lasts beyond the minimum election timeout. This reaches the voters that protect
/// the leader for that whole timeout.
const EXTRA_TICKS: usize = 2;

/// A pre-vote that was started because the leader was reported down.
pub(crate) struct EarlyElection {
    /// The leader that was reported down, and its term.
    leader: u64,
    term: u64,
    /// The ticks since the report.
    ticks: usize,
    /// Whether the pre-vote has begun. It waits for pending WAL writes and configuration changes.
    has_begun: bool,
    /// The granted pre-votes that the `raft` crate has not seen yet, by voter, each with the tick of its arrival.
    grants: BTreeMap<u64, (usize, Message)>,
}

/// What to do with a peer's message during an early election.
pub(crate) enum Verdict {
    /// Pass the message to the `raft` crate.
    Step,
    /// Pass the message to the `raft` crate, and end the early election in favour of the sender.
    Yield,
    /// The message has been handled.
    Consumed,
}

impl EarlyElection {
    /// Makes a follower forget its leader.
    pub(crate) fn start(raw: &mut RawNode<Store>) -> Self {
        let leader = std::mem::take(&mut raw.raft.leader_id);
        Self { leader, term: raw.raft.term, ticks: 0, has_begun: false, grants: BTreeMap::new() }
    }

    /// Runs after every input, and begins the pre-vote as soon as that is possible. Returns `false` if the early
    /// election is over.
    pub(crate) fn advance(&mut self, raw: &mut RawNode<Store>) -> bool {
        let raft = &raw.raft;
        let has_lost = self.has_begun && raft.state != StateRole::PreCandidate;
        let has_expired = self.ticks > raft.election_timeout() + EXTRA_TICKS;
        if raft.term != self.term || raft.leader_id != 0 || has_lost || has_expired || !raft.promotable() {
            return false;
        }
        if raft.state == StateRole::Follower && raft.raft_log.persisted == raft.raft_log.last_index() {
            // The only possible error is that the request is dropped. The next input tries again.
            let _ = raw.campaign();
        }
        self.has_begun = raw.raft.state == StateRole::PreCandidate;
        true
    }

    /// Counts one tick, and repeats the pre-vote request.
    pub(crate) fn tick(&mut self, raw: &mut RawNode<Store>) {
        self.ticks += 1;
        self.release_grants(raw);
        self.grants.retain(|_, (tick, _)| self.ticks - *tick < GRANT_TICKS);
        for voter in other_voters(raw) {
            request_pre_vote(raw, voter);
        }
    }

    /// Applies the rules of the module documentation to a peer's message.
    pub(crate) fn receive(&mut self, raw: &mut RawNode<Store>, message: &Message) -> Verdict {
        match message.msg_type {
            MessageType::MsgRequestPreVote if message.term > self.term => self.compare(raw, message),
            MessageType::MsgRequestPreVoteResponse
                if self.has_begun && !message.reject && message.term == self.term + 1 =>
            {
                self.grants.insert(message.from, (self.ticks, message.clone()));
                self.release_grants(raw);
                Verdict::Consumed
            }
            _ => Verdict::Step,
        }
    }

    /// Decides between this member and the sender of a pre-vote request.
    fn compare(&self, raw: &mut RawNode<Store>, request: &Message) -> Verdict {
        let raft = &raw.raft;
        if !raft.raft_log.is_up_to_date(request.index, request.log_term) {
            // The `raft` crate rejects the request.
            request_pre_vote(raw, request.from);
            return Verdict::Step;
        }
        let own = (self.term + 1, raft.raft_log.last_term(), raft.raft_log.last_index(), Reverse(raft.id));
        let other = (request.term, request.log_term, request.index, Reverse(request.from));
        // Raft would grant a request with an equal log. Withhold that grant only before any regular election timeout
        // can expire, so that a member that cannot win never delays a regular election.
        if self.has_begun && own > other && self.ticks < raft.election_timeout() / 2 {
            request_pre_vote(raw, request.from);
            return Verdict::Consumed;
        }
        if self.has_begun {
            let elapsed = raw.raft.election_elapsed;
            raw.raft.become_follower(self.term, 0);
            raw.raft.election_elapsed = elapsed;
        }
        Verdict::Yield
    }

    /// Passes the granted pre-votes to the `raft` crate, which then starts the election, if there are enough of them.
    fn release_grants(&mut self, raw: &mut RawNode<Store>) {
        let others = other_voters(raw);
        let has_granted = |voter: &u64| self.grants.contains_key(voter);
        let is_unanimous = others.iter().all(|voter| *voter == self.leader || has_granted(voter));
        let votes = 1 + others.iter().filter(|voter| has_granted(voter)).count();
        let is_quorum = 2 * votes > others.len() + 1;
        if is_quorum && (is_unanimous || self.ticks >= UNANIMITY_TICKS) {
            for (_, grant) in std::mem::take(&mut self.grants).into_values() {
                // This fails only if the sender is no longer a member, in which case its grant does not count.
                let _ = raw.step(grant);
            }
        }
    }
}

fn other_voters(raw: &RawNode<Store>) -> Vec<u64> {
    raw.store().conf_state.voters.iter().copied().filter(|voter| *voter != raw.raft.id).collect()
}

/// Repeats the pre-vote request to one voter, if this member is a pre-candidate.
fn request_pre_vote(raw: &mut RawNode<Store>, to: u64) {
    let raft = &mut raw.raft;
    if raft.state == StateRole::PreCandidate {
        let request = Message {
            msg_type: MessageType::MsgRequestPreVote,
            from: raft.id,
            to,
            term: raft.term + 1,
            index: raft.raft_log.last_index(),
            log_term: raft.raft_log.last_term(),
            ..Default::default()
        };
        raft.msgs.push(request);
    }
}
