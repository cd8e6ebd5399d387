//! Applying ahead of the WAL: stalled WALs, power cuts during a stall, and the settings that differ between members.
//!
//! A stall delays only the WAL. The database stays writable, so nothing but the member's own rules keeps it from getting
//! ahead. Most stalls hit the leader, and some hit all members at once.
//!
//! These choices come from a separate random generator, so `--without apply-ahead` changes nothing else in a run.

use std::collections::VecDeque;

use env::{Random, SeededRandom};
use member::{DEFAULT_LEADER_PRIORITY, Persist};

use crate::context::{Context, Event};
use crate::node::{Action, Node};
use crate::oracle::CheckResult;
use crate::profile::{MS, SECOND};
use crate::random::Draw;
use crate::trace::mix;

/// The number of nodes that get their own settings. Further nodes reuse them.
const DISTINCT_SETTINGS: usize = 8;

/// The settings and the random choices of stalls in one run.
pub(crate) struct Stalls {
    random: SeededRandom,
    /// The values of `--max-unsynced-bytes` and `--leader-priority`, by slot.
    settings: [(u64, u32); DISTINCT_SETTINGS],
    /// The mean interval between stalls, or 0 for none.
    stall_every: u64,
}

impl Stalls {
    pub(crate) fn draw(seed: u64, is_enabled: bool) -> Self {
        let mut random = SeededRandom::new(mix(seed, 38));
        let has_priorities = random.percent(25);
        let settings = std::array::from_fn(|_| {
            // The two small limits are reached within a stall.
            let limit = random.pick(&[0, 1 << 10, 16 << 10, 64 << 20, 64 << 20, 64 << 20]);
            let priority = if has_priorities { random.pick(&[0, 1, 2, 3]) } else { DEFAULT_LEADER_PRIORITY };
            if is_enabled { (limit, priority) } else { (0, DEFAULT_LEADER_PRIORITY) }
        });
        let stall_every = if is_enabled { random.pick(&[0, 0, 2 * SECOND, 5 * SECOND]) } else { 0 };
        Self { random, settings, stall_every }
    }
}

/// Returns `--max-unsynced-bytes` of the member in this slot. With 0, it answers heartbeats after its fsyncs, like etcd.
pub(crate) fn max_unsynced_bytes(ctx: &Context, slot: usize) -> u64 {
    ctx.stalls.settings[slot % DISTINCT_SETTINGS].0
}

/// Returns `--leader-priority` of the member in this slot. Priorities apply only during the fault phase, because the final
/// checks expect all leases to have expired, and each new leader extends them.
pub(crate) fn leader_priority(ctx: &Context, slot: usize) -> u32 {
    if ctx.in_fault_phase() {
        ctx.stalls.settings[slot % DISTINCT_SETTINGS].1
    } else {
        DEFAULT_LEADER_PRIORITY
    }
}

/// Schedules the next stall.
pub(crate) fn schedule(ctx: &mut Context) {
    let every = ctx.stalls.stall_every * ctx.profile.time_scale;
    if every > 0 && ctx.in_fault_phase() && !ctx.profile.episodes {
        let delay = ctx.stalls.random.between(every / 4, every * 2);
        ctx.after(delay, Event::Stall);
    }
}

/// Stalls the WAL of one node or of all nodes, and sometimes cuts the power before the stall ends.
pub(crate) fn inject(ctx: &mut Context, nodes: &mut [Node]) {
    schedule(ctx);
    let random = &mut ctx.stalls.random;
    let leader = nodes
        .iter()
        .position(|node| node.running.as_ref().is_some_and(|running| running.leadership.is_leader));
    let victim = leader.filter(|_| random.percent(50)).unwrap_or(random.below(nodes.len() as u64) as usize);
    let (stalls_all, length) = (random.percent(10), random.between(200 * MS, 5 * SECOND));
    let (cuts_victim, cuts_all) = (random.percent(40), random.percent(15));
    let (cut_after, rest) = (random.below(length), random.between(10 * MS, SECOND));
    ctx.note("stall", &[victim as u64, length], || {
        format!("n{victim} (all: {stalls_all}) for {} ms", length / MS)
    });
    for node in nodes {
        if stalls_all || node.slot == victim {
            node.wal_stalled_until = (ctx.now + length).min(ctx.profile.faults_until);
        }
        if cuts_all || (cuts_victim && node.slot == victim) {
            node.after(ctx, cut_after, Action::PowerCut(rest));
        }
    }
}

/// Checks that the database file contains no entry whose WAL write is still pending. It relies only on what the WAL writer
/// has been asked to do and has finished, not on the member's own bookkeeping.
#[derive(Debug, Default)]
pub(crate) struct DurabilityCheck {
    /// The number and the first index of each pending write with entries.
    pending: VecDeque<(u64, u64)>,
}

impl DurabilityCheck {
    pub(crate) fn requested(&mut self, write: &Persist) {
        self.pending.extend(write.entries.first().map(|entry| (write.number, entry.index)));
    }

    pub(crate) fn completed(&mut self, number: u64) {
        while self.pending.pop_front_if(|(pending, _)| *pending <= number).is_some() {}
    }

    /// Returns whether a pending write contains an entry up to `index`.
    pub(crate) fn is_pending(&self, index: u64) -> bool {
        self.pending.iter().any(|(_, first)| *first <= index)
    }

    pub(crate) fn check(&self, name: &str, stored: u64) -> CheckResult {
        match self.is_pending(stored) {
            true => Err(format!("the database of {name} is ahead of its WAL: entry {stored} is not durable")),
            false => Ok(()),
        }
    }
}
