//! Decides when a member saves a Raft snapshot to disk.
//!
//! retcd applies far more entries per second than etcd, so the entry count alone would trigger many snapshots per
//! second. Each one costs several fsyncs, and its only benefit is a shorter WAL replay at startup. Their rate is
//! therefore limited.

use std::time::Duration;

/// The minimum average interval between two snapshots.
const INTERVAL: Duration = Duration::from_secs(2);
/// How far snapshots may run ahead of their average rate. This allows 16 snapshots in quick succession.
const BURST: Duration = INTERVAL.saturating_mul(16);
/// A snapshot is also due after this many bytes of entries, regardless of their number. This bounds memory use at
/// startup, which reads all entries since the last snapshot.
const MAX_BYTES: usize = 256 << 20;

pub(super) struct SnapshotSchedule {
    /// `--snapshot-count`.
    max_entries: u64,
    last_index: u64,
    /// The payload bytes applied since the last snapshot.
    bytes: usize,
    is_forced: bool,
    /// The time of the next snapshot at the average rate.
    next_at: Duration,
}

impl SnapshotSchedule {
    pub(super) fn new(max_entries: u64, last_index: u64) -> Self {
        Self { max_entries, last_index, bytes: 0, is_forced: false, next_at: Duration::ZERO }
    }

    /// Returns the index of the last snapshot.
    pub(super) fn last_index(&self) -> u64 {
        self.last_index
    }

    pub(super) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Makes the next snapshot due, and exempts it from the rate limit.
    pub(super) fn force(&mut self) {
        self.is_forced = true;
    }

    pub(super) fn is_due(&self, applied: u64) -> bool {
        self.is_forced
            || applied.saturating_sub(self.last_index()) > self.max_entries
            || self.bytes > MAX_BYTES
    }

    pub(super) fn is_rate_limited(&self, now: Duration) -> bool {
        !self.is_forced && now + BURST <= self.next_at
    }

    /// Records that this member has taken a snapshot.
    pub(super) fn taken(&mut self, index: u64, now: Duration) {
        self.is_forced = false;
        self.next_at = self.next_at.max(now) + INTERVAL;
        self.restart_at(index);
    }

    /// Counts entries and bytes from the snapshot at `index`.
    pub(super) fn restart_at(&mut self, index: u64) {
        self.last_index = index;
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_for_entries_and_for_bytes() {
        let mut schedule = SnapshotSchedule::new(10, 5);
        assert_eq!([15, 16].map(|applied| schedule.is_due(applied)), [false, true]);

        schedule.add_bytes(256 << 20);
        assert!(!schedule.is_due(6));
        schedule.add_bytes(1);
        assert!(schedule.is_due(7));

        schedule.taken(7, Duration::ZERO);
        assert_eq!([17, 18].map(|applied| schedule.is_due(applied)), [false, true]);
    }

    #[test]
    fn a_burst_of_snapshots_is_followed_by_one_every_two_seconds() {
        let mut schedule = SnapshotSchedule::new(0, 0);
        for (seconds, allowed) in [(100, 16), (102, 1), (108, 3), (1000, 16)] {
            let now = Duration::from_secs(seconds);
            for _ in 0..allowed {
                assert!(!schedule.is_rate_limited(now), "at {now:?}");
                schedule.taken(1, now);
            }
            assert!(schedule.is_rate_limited(now), "at {now:?}");
        }
    }
}
