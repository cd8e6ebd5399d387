//! Tracks the WAL writes that have been requested and are not yet reported as durable.
//!
//! The `raft` crate's own `persisted` index is not enough to decide what a crash would leave in the WAL. It advances
//! when a write completes whose last entry matches the Raft log, even if a later pending write overwrites that entry
//! and a third one restores it. [`UnsyncedWrites::untouched_until`] takes every pending write into account.
//!
//! `--max-unsynced-bytes` is not an exact bound on memory, because the member also holds the applied changes. A
//! follower whose WAL is behind but not stalled takes up to 512 more messages of 1 MiB, or fewer under a memory
//! limit. A leader accepts entries until it has transferred leadership.

use std::collections::VecDeque;

use types::raft::Entry;

/// The memory that an unsynced entry needs in addition to its payload, in the Raft log and in the queues.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

/// Running totals since the member started.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    bytes: u64,
    /// The append messages from a leader that added entries.
    appends: usize,
}

#[derive(Debug)]
struct Write {
    number: u64,
    /// The lowest index that this write or a later one changes.
    first: u64,
    /// The highest index up to which the Raft log is durable once this write is.
    last: u64,
    /// The member's term when it requested the write.
    term: u64,
    has_entries: bool,
    /// The tick count when the member requested the write.
    tick: usize,
    /// The totals including this write.
    totals: Totals,
}

/// The pending writes that need an fsync, in order. Their `first` and `last` indexes never decrease.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedWrites {
    writes: VecDeque<Write>,
    requested: Totals,
    completed: Totals,
    /// The number of the last write that contains a snapshot from the leader.
    last_snapshot: u64,
    synced_term: u64,
    durable_term: u64,
    /// The ticks since the member started.
    ticks: usize,
}

impl UnsyncedWrites {
    /// Counts an append message whose entries will be part of the next write.
    pub(crate) fn count_append(&mut self) {
        self.requested.appends += 1;
    }

    /// Records a write after which the Raft log ends at `last`. If the write contains a snapshot, `replaces_from` is the
    /// first index that the snapshot replaces.
    pub(crate) fn push(
        &mut self,
        number: u64,
        term: u64,
        entries: &[Entry],
        replaces_from: Option<u64>,
        last: u64,
    ) {
        debug_assert!(self.writes.back().is_none_or(|write| write.number < number && write.term <= term));

        let first = replaces_from.or(entries.first().map(|entry| entry.index)).unwrap_or(last + 1);
        for earlier in self.writes.iter_mut().rev().take_while(|write| write.last >= first) {
            earlier.first = earlier.first.min(first);
            earlier.last = first - 1;
        }
        if replaces_from.is_some() {
            self.last_snapshot = number;
        }

        self.requested.bytes +=
            entries.iter().map(|entry| entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES).sum::<u64>();
        let has_entries = !entries.is_empty();
        self.writes.push_back(Write {
            number,
            first,
            last,
            term,
            has_entries,
            tick: self.ticks,
            totals: self.requested,
        });
    }

    /// Removes the writes up to `number`, and returns how many there were.
    pub(crate) fn complete(&mut self, number: u64) -> usize {
        let pending = self.writes.len();
        while let Some(write) = self.writes.pop_front_if(|write| write.number <= number) {
            self.completed = write.totals;
            self.durable_term = write.term;
            if write.has_entries {
                self.synced_term = write.term;
            }
        }
        pending - self.writes.len()
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the highest index up to which no pending write changes the WAL.
    pub(crate) fn untouched_until(&self) -> u64 {
        self.writes.front().map_or(u64::MAX, |write| write.first - 1)
    }

    /// Returns whether a snapshot from the leader is among the pending writes.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.writes.front().is_some_and(|write| write.number <= self.last_snapshot)
    }

    /// Returns the size of all pending writes.
    pub(crate) fn bytes(&self) -> u64 {
        self.requested.bytes - self.completed.bytes
    }

    /// Returns the size of the pending writes whose entries are all committed. This is how far the WAL lags behind the
    /// quorum.
    pub(crate) fn committed_bytes(&self, commit: u64) -> u64 {
        let committed = self.writes.partition_point(|write| write.last <= commit);
        committed.checked_sub(1).map_or(0, |last| self.writes[last].totals.bytes - self.completed.bytes)
    }

    /// Returns the number of the leader's append messages whose acknowledgement waits for an fsync.
    pub(crate) fn appends(&self) -> usize {
        self.requested.appends - self.completed.appends
    }

    /// Returns the latest term in which this member wrote entries that are now durable, or 0 if it has not done so since
    /// it started.
    pub(crate) fn synced_term(&self) -> u64 {
        self.synced_term
    }

    /// Returns the member's term as of the last completed write, or 0 if none has completed since it started.
    pub(crate) fn durable_term(&self) -> u64 {
        self.durable_term
    }

    /// Returns the age of the oldest pending write in ticks.
    pub(crate) fn oldest_ticks(&self) -> Option<usize> {
        self.writes.front().map(|write| self.ticks - write.tick)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(writes: &mut UnsyncedWrites, number: u64, indexes: std::ops::RangeInclusive<u64>) {
        let entries: Vec<_> = indexes.clone().map(|index| Entry { index, ..Entry::default() }).collect();
        writes.push(number, 2, &entries, None, *indexes.end());
    }

    #[test]
    fn an_entry_is_not_durable_while_any_pending_write_overwrites_it() {
        let mut writes = UnsyncedWrites::default();
        push(&mut writes, 1, 5..=9);
        push(&mut writes, 2, 10..=12);
        push(&mut writes, 3, 8..=8);
        push(&mut writes, 4, 8..=12);
        let mut untouched = vec![writes.untouched_until()];
        for number in 1..=4 {
            assert_eq!(writes.complete(number), 1);
            untouched.push(writes.untouched_until());
        }
        assert_eq!(untouched, [4, 7, 7, 7, u64::MAX]);
    }

    #[test]
    fn only_committed_writes_count_as_lag() {
        let mut writes = UnsyncedWrites::default();
        push(&mut writes, 1, 1..=2);
        push(&mut writes, 2, 3..=5);
        let entries = |bytes| bytes / ENTRY_OVERHEAD_BYTES;
        assert_eq!([1, 2, 4, 5].map(|commit| entries(writes.committed_bytes(commit))), [0, 2, 2, 5]);
        writes.complete(1);
        assert_eq!((entries(writes.committed_bytes(5)), entries(writes.bytes())), (3, 3));
    }

    #[test]
    fn an_overwritten_write_counts_as_lag_once_its_remaining_entries_are_committed() {
        let mut writes = UnsyncedWrites::default();
        push(&mut writes, 1, 1..=5);
        push(&mut writes, 2, 3..=4);
        assert_eq!(
            [1, 2, 3, 4].map(|commit| writes.committed_bytes(commit) / ENTRY_OVERHEAD_BYTES),
            [0, 5, 5, 7]
        );
    }
}
