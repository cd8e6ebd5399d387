//! Decides when a leader transfers leadership automatically: away from a slow disk, or to a preferred member.
//!
//! **Slow disks.** The leader compares itself with the quorum, never with a fixed latency. Once per tick it picks a new
//! entry as a sample, and measures two times: until the entry is committed, and until it is also durable in the local
//! WAL. They differ only if the other voters form a quorum without this member. If all disks are slow, or if the quorum
//! needs this member, the times are similar and the leader stays, because a transfer would gain nothing.
//!
//! **Priorities.** A follower reports its priority in the otherwise unused `reject_hint` field of heartbeat responses,
//! which etcd ignores. A member that reports none has [`DEFAULT_LEADER_PRIORITY`]. Priorities never affect votes, so they
//! cannot prevent an election, and members need not agree on them.
//!
//! Slowness overrides priority in two ways. A member is preferred only while it keeps up with the quorum, and a member
//! that gave up leadership because of its disk reports priority 0 for a while. So does a quarantined member.
//!
//! A transfer that fails blocks writes for an election timeout, so further attempts back off exponentially.
//! [`TransferBackoff`] remembers across terms which targets have failed. It delays transfers to a preferred member. For
//! a leader with a slow disk it only ranks the targets, because that transfer must not wait for minutes.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use consensus::Consensus;
use proto::raftpb::{Message, MessageType};
use types::MemberId;

use crate::transfer_backoff::TransferBackoff;

/// The priority of a member that does not set one, and of etcd members.
pub const DEFAULT_LEADER_PRIORITY: u32 = 1;

/// A sample is slow if the local WAL takes this many times as long as the quorum, plus `SLOW_MARGIN`. Group commit alone
/// can double the time between equal disks, because an entry may first have to wait for the previous fsync.
const SLOW_FACTOR: u32 = 4;
const SLOW_MARGIN: Duration = Duration::from_millis(50);
/// No further samples are taken while this many wait for the local WAL.
const MAX_SAMPLES: usize = 1024;

// The following durations are in election timeouts.

/// How long one slow sample may wait for the local WAL.
const STALLED_FOR: usize = 2;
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

#[derive(Debug)]
struct Sample {
    index: u64,
    appended: Instant,
    /// The leader's tick count when the entry was appended.
    tick: usize,
    committed_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    priority: u32,
    /// The leader's tick count at the peer's last heartbeat response.
    heard_at: usize,
    /// For how many consecutive ticks the peer has had the entries that were committed one tick earlier.
    current_ticks: usize,
}

/// What a leader has observed during its term.
#[derive(Debug, Default)]
struct Observations {
    term: u64,
    ticks: usize,
    last_index: u64,
    commit_at_last_tick: u64,
    wants_sample: bool,
    /// The samples that are not yet durable in the local WAL.
    samples: VecDeque<Sample>,
    /// The number of consecutive slow samples that have become durable.
    slow_samples: usize,
    peers: BTreeMap<u64, Peer>,
    /// The number of attempts to transfer leadership away from a slow disk.
    attempts: u32,
    /// The tick count and the target of the last such attempt.
    last_attempt: Option<(usize, u64)>,
}

/// The transfer policy of one member. See the module documentation.
#[derive(Debug)]
pub(crate) struct LeaderPlacement {
    pub(crate) priority: u32,
    pub(crate) is_quarantined: bool,
    election_ticks: usize,
    /// The remaining ticks during which this member reports priority 0.
    demoted_ticks: usize,
    backoff: TransferBackoff,
    seen: Observations,
}

impl LeaderPlacement {
    pub(crate) fn new(election_ticks: usize) -> Self {
        Self {
            priority: DEFAULT_LEADER_PRIORITY,
            is_quarantined: false,
            election_ticks,
            demoted_ticks: 0,
            backoff: TransferBackoff::new(election_ticks),
            seen: Observations::default(),
        }
    }

    /// Adds this member's priority to its heartbeat responses. The field holds the priority plus one, so that 0 means
    /// the default.
    pub(crate) fn report_priority(&self, messages: &mut [Message]) {
        let priority = if self.demoted_ticks > 0 || self.is_quarantined { 0 } else { self.priority };
        if priority != DEFAULT_LEADER_PRIORITY {
            for response in
                messages.iter_mut().filter(|message| message.r#type() == MessageType::MsgHeartbeatResp)
            {
                response.reject_hint = Some(u64::from(priority) + 1);
            }
        }
    }

    /// Records a heartbeat response that this member received as the leader.
    pub(crate) fn hear(&mut self, response: &Message) {
        let reported = response.reject_hint().checked_sub(1).and_then(|priority| priority.try_into().ok());
        let (priority, heard_at) = (reported.unwrap_or(DEFAULT_LEADER_PRIORITY), self.seen.ticks);
        let peer =
            self.seen.peers.entry(response.from()).or_insert(Peer { priority, heard_at, current_ticks: 0 });
        (peer.priority, peer.heard_at) = (priority, heard_at);
    }

    /// Updates the samples. Call this on the leader after each group of inputs.
    pub(crate) fn observe(&mut self, consensus: &Consensus, now: Instant) {
        let (state, last_index) = (consensus.hard_state(), consensus.last_index());
        let seen = self.observations_of(state.term);
        if std::mem::replace(&mut seen.last_index, last_index) < last_index
            && seen.samples.len() < MAX_SAMPLES
            && std::mem::take(&mut seen.wants_sample)
        {
            seen.samples.push_back(Sample {
                index: last_index,
                appended: now,
                tick: seen.ticks,
                committed_after: None,
            });
        }
        let uncommitted = seen.samples.iter_mut().rev().take_while(|sample| sample.committed_after.is_none());
        for sample in uncommitted.filter(|sample| sample.index <= state.commit) {
            sample.committed_after = Some(now - sample.appended);
        }
        while let Some(sample) = seen.samples.pop_front_if(|sample| sample.index <= consensus.durable_index())
        {
            let was_slow = is_slow(now - sample.appended, sample.committed_after.unwrap_or_default());
            seen.slow_samples = if was_slow { seen.slow_samples + 1 } else { 0 };
        }
    }

    fn observations_of(&mut self, term: u64) -> &mut Observations {
        if self.seen.term != term {
            self.seen = Observations { term, ..Observations::default() };
        }
        &mut self.seen
    }

    /// Counts one tick, and returns the transfer that should start now, if there is one.
    pub(crate) fn tick(&mut self, consensus: &Consensus, now: Option<Instant>) -> Option<Transfer> {
        self.demoted_ticks = self.demoted_ticks.saturating_sub(1);
        self.backoff.tick(consensus.soft_state().leader);
        if !consensus.is_leader() {
            return None;
        }
        let (status, election_ticks) = (consensus.status(), self.election_ticks);
        let seen = self.observations_of(status.term);
        seen.ticks += 1;
        seen.wants_sample = true;
        let earlier_commit = std::mem::replace(&mut seen.commit_at_last_tick, status.commit);
        let matched = |id| status.progress.iter().find(|peer| peer.id == id).map_or(0, |peer| peer.matched);
        let voters = &consensus.conf_state().voters;
        seen.peers
            .retain(|id, peer| voters.contains(id) && seen.ticks - peer.heard_at <= election_ticks / 2 + 1);
        for (id, peer) in &mut seen.peers {
            peer.current_ticks = if matched(*id) >= earlier_commit { peer.current_ticks + 1 } else { 0 };
        }

        // A leader that is blocked by its WAL cannot renew leases, so its attempts do not back off.
        let is_blocked = consensus.is_blocked_by_wal();
        let doublings = if is_blocked { 0 } else { seen.attempts.min(MAX_DOUBLINGS) };
        let pause = (RETRY_AFTER * election_ticks) << doublings;
        if status.transferee != 0 || seen.last_attempt.is_some_and(|(tick, _)| seen.ticks - tick < pause) {
            return None;
        }
        let has_slow_disk = now.is_some_and(|now| self.has_slow_disk(now, is_blocked));
        let seen = &mut self.seen;
        let is_eligible = |id, peer: &Peer| match has_slow_disk {
            true => peer.current_ticks > 0,
            false => {
                peer.priority > self.priority
                    && peer.current_ticks >= PREFERRED_FOR * election_ticks
                    && self.backoff.allows(id)
            }
        };
        let failed = seen.last_attempt.map(|(_, target)| target);
        let eligible = seen.peers.iter().filter(|(id, peer)| is_eligible(**id, peer));
        let (&to, _) = eligible.max_by_key(|&(&id, peer)| {
            (failed != Some(id), self.backoff.allows(id), peer.priority, matched(id))
        })?;
        self.backoff.attempted(to);
        if has_slow_disk {
            (seen.attempts, seen.last_attempt) = (seen.attempts + 1, Some((seen.ticks, to)));
            self.demoted_ticks = DEMOTED_FOR * election_ticks;
        }
        let reason = if has_slow_disk { TransferReason::SlowDisk } else { TransferReason::Priority };
        Some(Transfer { to: MemberId(to), reason })
    }

    /// Returns whether the local WAL has been much slower than the quorum for long enough.
    fn has_slow_disk(&self, now: Instant, is_blocked: bool) -> bool {
        let seen = &self.seen;
        // The stall is counted in ticks, so that a pause of the whole process does not look like one.
        let is_stalled = seen.samples.front().is_some_and(|oldest| {
            let quorum =
                seen.samples.iter().map(|sample| sample.committed_after.unwrap_or(now - sample.appended));
            (is_blocked || seen.ticks - oldest.tick > STALLED_FOR * self.election_ticks)
                && is_slow(now - oldest.appended, quorum.max().unwrap_or_default())
        });
        // A blocked leader refuses its own clients' writes, so it may never get a sample.
        is_stalled
            || (is_blocked && seen.samples.is_empty())
            || seen.slow_samples >= SLOW_FOR * self.election_ticks
    }
}

fn is_slow(local: Duration, quorum: Duration) -> bool {
    local >= quorum * SLOW_FACTOR + SLOW_MARGIN
}
