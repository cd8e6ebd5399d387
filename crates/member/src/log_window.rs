//! Decides how much of the applied Raft log stays in memory.
//!
//! A follower that lags slightly catches up from these entries. A follower that lags further gets a snapshot, which is
//! the whole database. As in etcd, the number of retained entries is limited. Unlike in etcd, their size is limited
//! too, because 5,000 entries of the maximum size would take 7 GiB. The byte limit is the size of a snapshot, clamped
//! between [`MIN_WINDOW_BYTES`] and [`MAX_WINDOW_BYTES`]. A restart reloads the Raft log from the WAL, so compacting it
//! in memory does not require a disk snapshot.
//!
//! A member without followers retains no applied entries once its first entry has been compacted, because a new member
//! would then need a snapshot anyway. Freeing entries early is also faster, since memory that is reused soon is still
//! in the CPU cache.
//!
//! For a follower that is catching up, the byte limit grows by [`CATCH_UP_FACTOR`], up to [`MAX_WINDOW_BYTES`], and the
//! number of entries is not limited. Older entries that it needs are read from the WAL ([`crate::catch_up`]).
//!
//! A member with a memory limit lowers both byte limits with [`LogWindow::limited_to`].

use std::collections::VecDeque;

use types::Entry;

/// The limit on the size of the retained Raft log is at least this many bytes, however small the database is.
const MIN_WINDOW_BYTES: u64 = 64 << 20;
/// The limit on the size of the retained Raft log is at most this many bytes, however large the database is.
const MAX_WINDOW_BYTES: u64 = 512 << 20;
/// The factor by which the size limit of the retained Raft log grows while a follower catches up.
const CATCH_UP_FACTOR: u64 = 4;
/// On a member without followers, the in-memory Raft log is compacted once at least this many entries can be
/// discarded.
const STEP_WITHOUT_FOLLOWERS: u64 = 256;
/// The most that is evicted, and read back from the WAL, at a time.
const MAX_EVICTION_BATCH_BYTES: u64 = 4 << 20;
/// The memory used by an entry in addition to its payload.
const ENTRY_OVERHEAD_BYTES: u32 = 64;

/// The compaction policy for the in-memory Raft log.
#[derive(Clone, Debug)]
pub struct LogWindow {
    catch_up_entries: u64,
    step_entries: u64,
    max_bytes: u64,
    /// Upper bounds from the member's memory limit: in normal operation, and while a follower catches up.
    budget_bytes: u64,
    catch_up_budget_bytes: u64,
    has_followers: bool,
    /// The size in bytes of each entry, starting at index `first`.
    sizes: VecDeque<u32>,
    first: u64,
    bytes: u64,
}

impl LogWindow {
    /// Creates a policy that keeps the last `catch_up_entries` applied entries in memory
    /// (`--snapshot-catchup-entries`), or fewer if they exceed the byte limit. As long as the byte limit is not
    /// exceeded, compaction waits until at least `step_entries` entries can be discarded at once.
    pub fn new(catch_up_entries: u64, step_entries: u64) -> Self {
        Self {
            catch_up_entries,
            step_entries,
            max_bytes: MIN_WINDOW_BYTES,
            budget_bytes: MAX_WINDOW_BYTES,
            catch_up_budget_bytes: MAX_WINDOW_BYTES,
            has_followers: true,
            sizes: VecDeque::new(),
            first: 0,
            bytes: 0,
        }
    }

    /// Lowers the byte limit to at most `bytes`, or to `catch_up_bytes` while a follower catches up.
    #[must_use]
    pub fn limited_to(self, bytes: u64, catch_up_bytes: u64) -> Self {
        Self {
            max_bytes: self.max_bytes.min(bytes),
            budget_bytes: bytes,
            catch_up_budget_bytes: catch_up_bytes.min(MAX_WINDOW_BYTES),
            ..self
        }
    }

    /// Returns the size of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let count = (self.first + self.sizes.len() as u64).saturating_sub(index + 1);
        self.sizes.iter().rev().take(count as usize).map(|size| u64::from(*size)).sum()
    }

    /// Returns the size of a batch of evicted entries. Several batches are in flight at a time.
    pub(crate) fn eviction_batch_bytes(&self) -> u64 {
        MAX_EVICTION_BATCH_BYTES.min(self.max_bytes / 8)
    }

    /// Sets whether there are other members that could need applied entries.
    pub(crate) fn set_has_followers(&mut self, has_followers: bool) {
        self.has_followers = has_followers;
    }

    /// Sets the current size of a snapshot, which determines the byte limit. Pass 0 if there are no followers.
    pub(crate) fn set_snapshot_bytes(&mut self, bytes: u64) {
        self.max_bytes = bytes.clamp(MIN_WINDOW_BYTES, MAX_WINDOW_BYTES).min(self.budget_bytes);
    }

    /// Returns the index that lies `--snapshot-catchup-entries` entries before `applied`. The entries after it are
    /// kept in memory for slow followers, as far as the byte limit allows.
    pub fn kept_from(&self, applied: u64) -> u64 {
        applied.saturating_sub(self.catch_up_entries)
    }

    /// Records entries appended to the Raft log. An entry whose index was already recorded replaces the earlier entry
    /// and all entries after it.
    pub fn appended(&mut self, entries: &[Entry]) {
        for entry in entries {
            if self.sizes.is_empty() || entry.index < self.first {
                self.sizes.clear();
                self.bytes = 0;
                self.first = entry.index;
            }
            while self.first + self.sizes.len() as u64 > entry.index {
                self.bytes -= self.sizes.pop_back().map_or(0, u64::from);
            }

            let size =
                u32::try_from(entry.data.len()).unwrap_or(u32::MAX).saturating_add(ENTRY_OVERHEAD_BYTES);
            self.sizes.push_back(size);
            self.bytes += u64::from(size);
        }
    }

    /// Forgets all entries, after a snapshot has replaced the Raft log.
    pub fn clear(&mut self) {
        self.sizes.clear();
        self.bytes = 0;
    }

    /// Returns the index up to which the Raft log should be compacted now, or `None` if compaction is not worthwhile.
    /// `passed` must return the highest index that no lagging follower still needs.
    pub fn cut(&mut self, applied: u64, passed: impl FnOnce() -> u64) -> Option<u64> {
        let retains_entries = self.has_followers || self.first <= 1;
        let last_gone = if retains_entries { self.kept_from(applied) } else { applied };
        let step = if retains_entries { self.step_entries } else { STEP_WITHOUT_FOLLOWERS };
        let is_worthwhile = last_gone + 1 >= self.first + step;
        if !is_worthwhile && self.bytes <= self.max_bytes {
            return None;
        }

        let before = self.first;
        let passed = passed();
        while self.first <= applied {
            let must_go = if self.first <= passed {
                self.first <= last_gone || self.bytes > self.max_bytes
            } else {
                self.bytes > (self.max_bytes * CATCH_UP_FACTOR).min(self.catch_up_budget_bytes)
            };
            let Some(size) = self.sizes.pop_front_if(|_| must_go) else { break };
            self.bytes -= u64::from(size);
            self.first += 1;
        }

        (self.first > before).then(|| self.first - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const NO_FOLLOWERS: fn() -> u64 = || u64::MAX;

    fn entries(indexes: std::ops::RangeInclusive<u64>, bytes: u64) -> Vec<Entry> {
        let data = bytes::Bytes::from(vec![0; (bytes - u64::from(ENTRY_OVERHEAD_BYTES)) as usize]);
        indexes.map(|index| Entry { index, data: data.clone(), ..Entry::default() }).collect()
    }

    #[test]
    fn entries_before_the_window_are_compacted() {
        let mut window = LogWindow::new(10, 5);
        window.appended(&entries(1..=100, 80));
        assert_eq!(window.cut(13, NO_FOLLOWERS), None, "three entries are too few to compact");
        assert_eq!(window.cut(50, NO_FOLLOWERS), Some(40));
        assert_eq!(window.cut(50, NO_FOLLOWERS), None);
    }

    #[test]
    fn without_followers_only_a_complete_raft_log_is_retained() {
        let mut window = LogWindow::new(1000, 5);
        window.set_has_followers(false);
        window.appended(&entries(1..=5000, 80));
        assert_eq!(window.cut(900, NO_FOLLOWERS), None, "a complete Raft log is kept for new members");
        assert_eq!(window.cut(1100, NO_FOLLOWERS), Some(100));
        assert_eq!(window.cut(1200, NO_FOLLOWERS), Some(1200));
        assert_eq!(window.cut(1300, NO_FOLLOWERS), None);
        window.set_has_followers(true);
        assert_eq!(window.cut(1500, NO_FOLLOWERS), None);
        assert_eq!(window.cut(2300, NO_FOLLOWERS), Some(1300));
    }

    #[test]
    fn entries_are_retained_until_a_follower_has_them() {
        let mut window = LogWindow::new(10, 5);
        window.appended(&entries(1..=10_000, 80));
        assert_eq!(window.cut(10_000, || 20), Some(20));
        assert_eq!(window.cut(10_000, || 20), None);
        assert_eq!(window.cut(10_000, || 9_000), Some(9_000));
        assert_eq!(window.cut(10_000, || 9_995), Some(9_990), "the default window is retained");
    }

    #[test]
    fn a_follower_that_needs_too_much_is_not_waited_for() {
        let mut window = LogWindow::new(10, 5);
        window.appended(&entries(1..=300, MIB));
        assert_eq!(window.cut(300, || 20), Some(44), "up to four times the bytes");
        assert_eq!(window.cut(300, NO_FOLLOWERS), Some(290));
    }

    #[test]
    fn large_entries_are_cut_earlier_but_never_before_they_are_applied() {
        let mut window = LogWindow::new(1000, 5);
        window.appended(&entries(1..=70, MIB));
        assert_eq!(window.cut(4, NO_FOLLOWERS), Some(4));
        assert_eq!(window.cut(70, NO_FOLLOWERS), Some(6));
    }

    /// Regression test. A follower that missed 65 values of 1 MiB had to receive a database of 2 GiB.
    #[test]
    fn the_byte_limit_follows_the_snapshot_size() {
        let mut window = LogWindow::new(5000, 1000);
        window.appended(&entries(1..=600, MIB));
        window.set_snapshot_bytes(2 << 30);
        assert_eq!(window.cut(600, NO_FOLLOWERS), Some(600 - 512), "the window is capped at 512 MiB");
        window.set_snapshot_bytes(100 * MIB);
        assert_eq!(window.cut(600, NO_FOLLOWERS), Some(500));
        window.set_snapshot_bytes(0);
        assert_eq!(window.cut(600, NO_FOLLOWERS), Some(600 - 64));
    }

    #[test]
    fn a_memory_limit_lowers_both_byte_limits() {
        let mut window = LogWindow::new(5000, 1000).limited_to(8 * MIB, 20 * MIB);
        window.set_snapshot_bytes(2 << 30);
        window.appended(&entries(1..=100, MIB));
        assert_eq!(window.cut(100, || 0), Some(80));
        assert_eq!(window.cut(100, NO_FOLLOWERS), Some(92));
        assert_eq!([0, 92, 97, 100, 200].map(|index| window.bytes_after(index) / MIB), [8, 8, 3, 0, 0]);
    }

    #[test]
    fn an_overwritten_tail_is_counted_once() {
        let mut window = LogWindow::new(0, 1);
        window.appended(&entries(1..=10, 150));
        window.appended(&entries(6..=7, 100));
        assert_eq!((window.bytes, window.sizes.len()), (950, 7));
    }
}
