//! Fast failover: elects a new leader at once when the transport reports that the leader's process is gone.
//!
//! A report is evidence, not proof, because a firewall can produce the same symptoms. It therefore has only the
//! effects that an election timeout would have a little later: the member forgets the leader, which ends its refusal
//! to vote, and starts a pre-vote. Each voter acts only on its own report, so a leader is replaced only if a quorum has
//! lost it. Any message from the leader ends the early election. No safety property depends on the delay that is
//! skipped, because reads are confirmed with ReadIndex, and a new leader extends all leases by an election timeout.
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

use crate::raft_node::RaftNode;
use crate::ready::Role;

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
    /// The granted pre-votes that the `raft` crate has not seen yet, by voter.
    grants: BTreeMap<u64, Grant>,
}

struct Grant {
    /// The tick of its arrival.
    tick: usize,
    message: Message,
}

/// The rank of a pre-candidate. The fields are compared in order, and the greater rank is the better one.
#[derive(PartialEq, PartialOrd)]
struct Rank {
    term: u64,
    log: LogEnd,
    id: Reverse<u64>,
}

/// The last entry of a Raft log. The greater one is more up to date.
#[derive(PartialEq, PartialOrd)]
struct LogEnd {
    term: u64,
    index: u64,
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
    pub(crate) fn start(node: &mut RaftNode) -> Self {
        let leader = node.leader();
        node.forget_leader();
        Self { leader, term: node.term(), ticks: 0, has_begun: false, grants: BTreeMap::new() }
    }

    pub(crate) fn is_over(&self, node: &RaftNode) -> bool {
        let has_lost = self.has_begun && node.role() != Role::PreCandidate;
        let has_expired = self.ticks > node.election_ticks() + EXTRA_TICKS;
        node.term() != self.term || node.leader() != 0 || has_lost || has_expired || !node.is_voter()
    }

    /// Begins the pre-vote if that is possible by now. Call this after every input.
    pub(crate) fn begin(&mut self, node: &mut RaftNode) {
        if node.role() == Role::Follower {
            node.campaign();
        }
        self.has_begun = node.role() == Role::PreCandidate;
    }

    /// Counts one tick, and repeats the pre-vote request.
    pub(crate) fn tick(&mut self, node: &mut RaftNode) {
        self.ticks += 1;
        self.release_grants(node);
        self.grants.retain(|_, grant| self.ticks - grant.tick < GRANT_TICKS);
        for voter in other_voters(node) {
            request_pre_vote(node, voter);
        }
    }

    /// Applies the rules of the module documentation to a peer's message.
    pub(crate) fn receive(&mut self, node: &mut RaftNode, message: &Message) -> Verdict {
        match message.msg_type {
            MessageType::MsgRequestPreVote if message.term > self.term => self.compare(node, message),
            MessageType::MsgRequestPreVoteResponse
                if self.has_begun && !message.reject && message.term == self.term + 1 =>
            {
                self.grants.insert(message.from, Grant { tick: self.ticks, message: message.clone() });
                self.release_grants(node);
                Verdict::Consumed
            }
            _ => Verdict::Step,
        }
    }

    /// Decides between this member and the sender of a pre-vote request.
    fn compare(&self, node: &mut RaftNode, request: &Message) -> Verdict {
        let own = Rank {
            term: self.term + 1,
            log: LogEnd { term: node.last_term(), index: node.last_index() },
            id: Reverse(node.id()),
        };
        let other = Rank {
            term: request.term,
            log: LogEnd { term: request.log_term, index: request.index },
            id: Reverse(request.from),
        };

        if own.log > other.log {
            // The `raft` crate rejects the request.
            request_pre_vote(node, request.from);
            return Verdict::Step;
        }

        // Raft would grant a request with an equal log. Withhold that grant only before any regular election timeout
        // can expire, so that a member that cannot win never delays a regular election.
        if self.has_begun && own > other && self.ticks < node.election_ticks() / 2 {
            request_pre_vote(node, request.from);
            return Verdict::Consumed;
        }

        if self.has_begun {
            node.abandon_pre_vote();
        }
        Verdict::Yield
    }

    /// Passes the granted pre-votes to the `raft` crate, which then starts the election, if there are enough of them.
    fn release_grants(&mut self, node: &mut RaftNode) {
        let others = other_voters(node);
        let has_granted = |voter: &u64| self.grants.contains_key(voter);
        let is_unanimous = others.iter().all(|voter| *voter == self.leader || has_granted(voter));
        let votes = 1 + others.iter().filter(|voter| has_granted(voter)).count();
        let is_quorum = 2 * votes > others.len() + 1;

        if is_quorum && (is_unanimous || self.ticks >= UNANIMITY_TICKS) {
            for grant in std::mem::take(&mut self.grants).into_values() {
                // This fails only if the sender is no longer a member, in which case its grant does not count.
                let _ = node.step(grant.message);
            }
        }
    }
}

fn other_voters(node: &RaftNode) -> Vec<u64> {
    node.store().conf_state.voters.iter().copied().filter(|voter| *voter != node.id()).collect()
}

/// Repeats the pre-vote request to one voter, if this member is a pre-candidate.
fn request_pre_vote(node: &mut RaftNode, to: u64) {
    if node.role() == Role::PreCandidate {
        node.queue(Message {
            msg_type: MessageType::MsgRequestPreVote,
            to,
            term: node.term() + 1,
            index: node.last_index(),
            log_term: node.last_term(),
            ..Default::default()
        });
    }
}
