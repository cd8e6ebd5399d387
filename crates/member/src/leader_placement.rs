//! Decides when a leader transfers leadership automatically: after its removal, away from a stalled or slow disk, or to a
//! preferred member. [`crate::successors`] decides to which member.
//!
//! Slowness overrides priority in two ways. A member is preferred only while it keeps up with the quorum, and a member
//! that gave up leadership because of its disk reports priority 0 for a while. So does a quarantined member.
//!
//! A transfer that fails blocks writes for an election timeout, so further attempts back off exponentially.
//! [`TransferBackoff`] remembers across terms which targets have failed. It delays transfers to a preferred member. For
//! a leader with a slow disk it only ranks the targets, because that transfer must not wait for minutes.

use std::time::Instant;

use consensus::Consensus;
use proto::raftpb::Message;
use types::MemberId;

use crate::successors::{Report, Successor, Successors};
use crate::transfer_backoff::TransferBackoff;
use crate::wal_latency::{Indexes, WalLatency};

/// After this many ticks, the followers have had a whole heartbeat interval to answer a heartbeat.
const HEARTBEAT_ROUND_TICKS: usize = 2;

// The following durations are in election timeouts.

/// How long all samples must have been slow. Ticks without writes do not count.
const SLOW_FOR: usize = 3;
/// How long a preferred member must have kept up with the quorum.
const PREFERRED_FOR: usize = 5;
/// How long a member reports priority 0 after it gave up leadership because of its disk.
const DEMOTED_FOR: usize = 600;
/// The time between the starts of two transfers away from a slow disk. It doubles with each attempt in a term, up to
/// `MAX_DOUBLINGS` times.
const RETRY_AFTER: usize = 2;
const MAX_DOUBLINGS: u32 = 6;

/// A leadership transfer that the leader has started automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub to: MemberId,
    pub reason: TransferReason,
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferReason {
    /// The leader's WAL is stalled, or lastingly slower than the quorum's.
    SlowDisk,
    /// The target has a higher priority.
    Priority,
}

/// What a leader has observed and tried during its term.
#[derive(Debug)]
struct Term {
    number: u64,
    ticks: usize,
    ticks_since_removal: usize,
    latency: WalLatency,
    successors: Successors,
    /// The number of attempts to transfer leadership away from a slow disk.
    attempts: u32,
    /// The tick count from which the next attempt is allowed.
    next_attempt: usize,
}

impl Term {
    fn new(number: u64, election_ticks: usize) -> Self {
        Self {
            number,
            ticks: 0,
            ticks_since_removal: 0,
            latency: WalLatency::default(),
            successors: Successors::new(election_ticks),
            attempts: 0,
            next_attempt: 0,
        }
    }
}

/// The transfer policy of one member. See the module documentation.
#[derive(Debug)]
pub(crate) struct LeaderPlacement {
    pub(crate) own: Report,
    election_ticks: usize,
    /// The remaining ticks during which this member reports priority 0.
    demoted_ticks: usize,
    backoff: TransferBackoff,
    term: Term,
}

impl LeaderPlacement {
    pub(crate) fn new(election_ticks: usize) -> Self {
        Self {
            own: Report::default(),
            election_ticks,
            demoted_ticks: 0,
            backoff: TransferBackoff::new(election_ticks),
            term: Term::new(0, election_ticks),
        }
    }

    /// Returns what this member tells the leader.
    pub(crate) fn report(&self) -> Report {
        let is_demoted = self.demoted_ticks > 0 || self.own.is_quarantined;
        if is_demoted { Report { priority: 0, ..self.own } } else { self.own }
    }

    /// Records a heartbeat response.
    pub(crate) fn hear(&mut self, response: &Message) {
        self.term.successors.hear(response);
    }

    /// Measures the WAL's latency. Call this on the leader after each group of inputs.
    pub(crate) fn observe(&mut self, consensus: &Consensus, now: Instant) {
        let state = consensus.hard_state();
        self.enter_term(state.term);

        let indexes = Indexes {
            last: consensus.last_index(),
            commit: state.commit,
            durable: consensus.durable_index(),
        };
        self.term.latency.observe(indexes, now);
    }

    fn enter_term(&mut self, number: u64) {
        if self.term.number != number {
            self.term = Term::new(number, self.election_ticks);
        }
    }

    /// See [`crate::machine::Machine::successors`].
    pub(crate) fn successors(&self, consensus: &Consensus) -> Vec<Successor> {
        if self.is_informed(consensus) {
            self.term.successors.ranked(self.own, &self.backoff)
        } else {
            Vec::new()
        }
    }

    /// Returns whether this member is the leader, and no quorum has answered its recent heartbeats.
    pub(crate) fn lacks_quorum(&self, consensus: &Consensus) -> bool {
        self.is_informed(consensus) && !self.term.successors.have_quorum()
    }

    pub(crate) fn has_voter_that_answers_after_fsync(&self) -> bool {
        self.term.successors.any_answers_after_fsync()
    }

    /// Returns whether this member has been the leader for long enough to have heard from its followers.
    fn is_informed(&self, consensus: &Consensus) -> bool {
        consensus.is_leader()
            && self.term.number == consensus.hard_state().term
            && self.term.ticks >= HEARTBEAT_ROUND_TICKS
    }

    /// Counts one tick, and starts a transfer if one is due. Returns the transfer, unless a removal caused it.
    pub(crate) fn tick(&mut self, consensus: &mut Consensus) -> Option<Transfer> {
        self.demoted_ticks = self.demoted_ticks.saturating_sub(1);
        self.backoff.tick(consensus.soft_state().leader);
        if !consensus.is_leader() {
            return None;
        }

        let status = consensus.status();
        self.enter_term(status.term);
        self.term.ticks += 1;
        self.term.latency.tick();
        self.term.successors.tick(&status);

        // The target would not hear from a silent leader. The other voters elect a successor themselves.
        if consensus.is_transferring_leadership() || consensus.is_silent() {
            return None;
        }

        if consensus.is_removed_leader() {
            self.leave_cluster(consensus);
            return None;
        }

        // The other end of a broken link may be an etcd member, which reports nothing. No target is safe then.
        if self.successors(consensus).iter().any(|voter| voter.is_reachable && !voter.is_well_connected) {
            return None;
        }

        // A blocked leader cannot renew leases, so its attempts do not back off.
        if self.term.ticks < self.term.next_attempt && !consensus.is_blocked_by_wal() {
            return None;
        }

        if consensus.has_stalled() || self.term.latency.slow_samples() >= SLOW_FOR * self.election_ticks {
            self.leave_slow_disk(consensus)
        } else {
            self.follow_priority(consensus)
        }
    }

    fn leave_cluster(&mut self, consensus: &mut Consensus) {
        // The other members cannot campaign until they have applied the removal. A heartbeat tells them that it is
        // committed. After that they stop answering this member, so every voter is eligible.
        self.term.ticks_since_removal += 1;
        if self.term.ticks_since_removal >= HEARTBEAT_ROUND_TICKS {
            self.transfer(consensus, |_| true);
        }
    }

    fn leave_slow_disk(&mut self, consensus: &mut Consensus) -> Option<Transfer> {
        let to = self.transfer(consensus, |voter| voter.is_sound && voter.current_ticks > 0)?;

        self.term.attempts += 1;
        let pause = (RETRY_AFTER * self.election_ticks) << self.term.attempts.min(MAX_DOUBLINGS);
        self.term.next_attempt = self.term.ticks + pause;
        self.demoted_ticks = DEMOTED_FOR * self.election_ticks;
        Some(Transfer { to, reason: TransferReason::SlowDisk })
    }

    fn follow_priority(&mut self, consensus: &mut Consensus) -> Option<Transfer> {
        let own_priority = self.own.priority;
        let required_ticks = PREFERRED_FOR * self.election_ticks;
        let to = self.transfer(consensus, |voter| {
            voter.priority > own_priority && voter.current_ticks >= required_ticks && voter.is_past_backoff
        })?;
        Some(Transfer { to, reason: TransferReason::Priority })
    }

    /// Starts a transfer to the best eligible successor, if there is one.
    fn transfer(
        &mut self,
        consensus: &mut Consensus,
        is_eligible: impl Fn(&Successor) -> bool,
    ) -> Option<MemberId> {
        let target = self.successors(consensus).into_iter().find(is_eligible)?.id;

        self.backoff.attempted(target);
        self.term.successors.attempted(target);
        consensus.transfer_leader(target);
        Some(MemberId(target))
    }
}
