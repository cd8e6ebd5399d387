//! Finds out whether a leader's WAL, although it completes writes, is lastingly slower than the quorum's.
//!
//! The leader compares itself with the quorum, never with a fixed latency. Once per tick it picks a new entry as a
//! sample, and measures two times: until the entry is committed, and until it is also durable in the local WAL. They
//! differ only if the other voters form a quorum without this member. If all disks are slow, or if the quorum needs this
//! member, the times are similar.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A sample is slow if the local WAL takes this many times as long as the quorum, plus `SLOW_MARGIN`. Group commit alone
/// can double the time between equal disks, because an entry may first have to wait for the previous fsync.
const SLOW_FACTOR: u32 = 4;
const SLOW_MARGIN: Duration = Duration::from_millis(50);
/// No further samples are kept while this many wait for the local WAL.
const MAX_SAMPLES: usize = 1024;

/// How far the leader's Raft log has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Indexes {
    pub(crate) last: u64,
    pub(crate) commit: u64,
    pub(crate) durable: u64,
}

#[derive(Debug)]
struct Sample {
    index: u64,
    appended: Instant,
    committed_after: Option<Duration>,
}

#[derive(Debug, Default)]
pub(crate) struct WalLatency {
    last_index: u64,
    wants_sample: bool,
    /// The samples that are not yet durable in the local WAL.
    samples: VecDeque<Sample>,
    slow_samples: usize,
}

impl WalLatency {
    pub(crate) fn tick(&mut self) {
        self.wants_sample = true;
    }

    /// Returns how many consecutive samples were slow.
    pub(crate) fn slow_samples(&self) -> usize {
        self.slow_samples
    }

    /// Updates the samples. Call this after each group of inputs.
    pub(crate) fn observe(&mut self, indexes: Indexes, now: Instant) {
        if self.wants_sample && indexes.last > self.last_index {
            self.samples.push_back(Sample { index: indexes.last, appended: now, committed_after: None });
            self.samples.truncate(MAX_SAMPLES);
            self.wants_sample = false;
        }
        self.last_index = indexes.last;

        let uncommitted = self.samples.iter_mut().rev().take_while(|sample| sample.committed_after.is_none());
        for sample in uncommitted.filter(|sample| sample.index <= indexes.commit) {
            sample.committed_after = Some(now - sample.appended);
        }

        while let Some(sample) = self.samples.pop_front_if(|sample| sample.index <= indexes.durable) {
            let quorum = sample.committed_after.unwrap_or_default();
            let was_slow = now - sample.appended >= quorum * SLOW_FACTOR + SLOW_MARGIN;
            self.slow_samples = if was_slow { self.slow_samples + 1 } else { 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_slow_at_four_times_the_quorums_time_plus_a_margin() {
        let mut latency = WalLatency::default();
        let start = Instant::now();
        let mut counts = Vec::new();
        for (last, local_ms) in (1..).zip([90, 500, 89, 90]) {
            let at = |ms| start + Duration::from_millis(1000 * last + ms);
            let before = last - 1;
            latency.tick();
            latency.observe(Indexes { last: before, commit: before, durable: before }, at(0));
            latency.observe(Indexes { last, commit: before, durable: before }, at(0));
            latency.observe(Indexes { last, commit: last, durable: before }, at(10));
            latency.observe(Indexes { last, commit: last, durable: last }, at(local_ms));
            counts.push(latency.slow_samples());
        }
        assert_eq!(counts, [1, 2, 0, 1]);
    }
}
