//! Tracks free pages, and pending pages that become free once no reader needs them.
//!
//! A page that a transaction has freed is at first *pending*, because earlier committed states still refer to it. If
//! transaction `a` allocated the page and transaction `f` freed it, only readers with a transaction id in `a..f` can
//! see the page. It becomes free as soon as all those readers have ended. bbolt releases the same pages: those freed
//! before the oldest reader started, and those both allocated and freed between two readers.
//!
//! Free pages are stored as maximal runs, indexed by position and by length, so allocating and freeing take logarithmic
//! time in the number of runs. Single pages are allocated from the lowest run until it is used up, which keeps the
//! writes of a commit close together. Larger allocations use the shortest run that fits.
//!
//! To shrink the file, a sweep ([`mod@crate::sweep`]) empties a region at its end. Pages in that region are only
//! allocated if there is no space earlier in the file.
//!
//! Freed pages that a recovery point needs are *held* before they become pending ([`crate::recovery`]).
//!
//! None of this state needs to survive a crash, because every unreachable page is free after a restart.
//!
//! Source: bbolt `internal/freelist`, `db.go` (`freePages`).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::format::{PageId, TxId};
use crate::recovery::RecoveryPoints;
use crate::snapshot::Snapshot;

/// A run of contiguous pages: the first page id and the number of pages.
pub(crate) type Span = (PageId, u64);

/// Free and pending pages. Owned by the writer.
#[derive(Default)]
pub(crate) struct Freelist {
    /// Maps the first page of each run of contiguous free pages to the run's length. Adjacent runs are always merged.
    runs: BTreeMap<PageId, u64>,
    /// The runs of free pages in `runs`, as (length, first page), so that they can be searched by length.
    by_length: BTreeSet<(u64, PageId)>,
    /// The run of contiguous free pages from which single pages are currently allocated. It is not in `runs`.
    current: Span,
    /// The first page of the region at the end of the file that is being emptied to shrink the file. `None` if the file
    /// is not being shrunk.
    end: Option<PageId>,
    free_count: u64,
    pending: Vec<Pending>,
    pending_count: u64,
    /// Maps the first page of each allocation to the id of the transaction that made it. Pages without an entry were
    /// allocated before the oldest open reader started.
    allocated_by: HashMap<PageId, TxId>,
    /// When `allocated_by` grows beyond this size, entries that are older than every open reader are removed.
    prune_threshold: usize,
    pub(crate) points: RecoveryPoints,
    /// The open readers at the last call of [`Freelist::release`]. Readers that started later see no freed page.
    readers: Vec<TxId>,
}

/// The map of page allocations (`Freelist::allocated_by`) is pruned when it grows too large. After it has been pruned
/// once, it may always grow to at least this many entries.
const MIN_PRUNE_THRESHOLD: usize = 4096;

/// The pages that one transaction freed, and that open readers may still need.
pub(crate) struct Pending {
    freed_by: TxId,
    /// Each run of freed pages, with the id of the transaction that allocated it. The id is 0 if the pages were
    /// allocated before the oldest open reader started.
    spans: Vec<(TxId, Span)>,
    /// The reader that kept these pages from being freed at the last check: the newest open reader that started before
    /// transaction `freed_by`. This reader can see all pages in `spans`, so they need not be checked again until it
    /// ends.
    newest_reader: Option<TxId>,
}

impl Pending {
    pub(crate) fn page_count(&self) -> u64 {
        self.spans.iter().map(|(_, (_, count))| count).sum()
    }

    /// Removes and returns the runs of pages for which `is_taken` returns `true`.
    pub(crate) fn split_off(&mut self, mut is_taken: impl FnMut(Span) -> bool) -> Self {
        let spans = self.spans.extract_if(.., |(_, span)| is_taken(*span)).collect();
        Self { freed_by: self.freed_by, spans, newest_reader: None }
    }
}

impl Freelist {
    /// Creates a freelist that contains the given runs.
    pub(crate) fn new(spans: impl Iterator<Item = Span>) -> Self {
        let mut list = Self::default();
        for (start, count) in spans {
            list.give(start, count);
        }
        list
    }

    /// Number of free pages, including those that are held for recovery points.
    pub(crate) fn free_count(&self) -> u64 {
        self.free_count + self.points.held_count()
    }

    /// Number of pending pages.
    pub(crate) fn pending_count(&self) -> u64 {
        self.pending_count
    }

    /// Allocates `count` contiguous pages. Returns `None` if no free run is long enough.
    pub(crate) fn take(&mut self, count: u64) -> Option<PageId> {
        loop {
            let taken = self.take_free(count);
            if taken.is_some() || !self.points.holds_too_much() {
                return taken;
            }
            self.give_up_recovery_point();
        }
    }

    /// Makes `state` a recovery point if one is due, and gives up the oldest one if there are then too many.
    pub(crate) fn advance_recovery_points(&mut self, state: &Snapshot) {
        self.points.add_if_due(state);
        if self.points.has_too_many() {
            self.give_up_recovery_point();
        }
    }

    /// Releases the pages that the oldest recovery point holds. Returns `false` if there is no recovery point.
    pub(crate) fn give_up_recovery_point(&mut self) -> bool {
        let Some(held) = self.points.remove_oldest() else { return false };
        self.pending_count += held.iter().map(Pending::page_count).sum::<u64>();
        self.pending.extend(held);
        self.release(&self.readers.clone());
        true
    }

    fn take_free(&mut self, count: u64) -> Option<PageId> {
        if count == 1 {
            return self.take_one();
        }
        self.put_back_current();
        let anywhere = || self.by_length.range((count, 0)..).next().copied();
        let (length, start) = self.run_before_end(count).or_else(anywhere)?;
        self.remove_run(start, length);
        if length > count {
            self.insert_run(start + count, length - count);
        }
        self.free_count -= count;
        Some(start)
    }

    fn take_one(&mut self) -> Option<PageId> {
        if self.current.1 == 0 {
            let (start, length) = self.runs.first_key_value().map(|(start, length)| (*start, *length))?;
            self.remove_run(start, length);
            self.current = (start, length);
        }
        let page = self.current.0;
        self.current = (page + 1, self.current.1 - 1);
        self.free_count -= 1;
        Some(page)
    }

    /// Finds the shortest run of free pages that can provide `count` contiguous pages outside the region being emptied
    /// at the end of the file. Returns the run's length and first page.
    fn run_before_end(&self, count: u64) -> Option<(u64, PageId)> {
        let mut min_length = count;
        loop {
            // Check only the first run of each length. Runs of equal length are sorted by position, so if the first one
            // reaches too far into the region being emptied, all later ones do too.
            let (length, start) = *self.by_length.range((min_length, 0)..).next()?;
            if self.end.is_none_or(|end| start + count <= end) {
                return Some((length, start));
            }
            min_length = length + 1;
        }
    }

    /// Sets the first page of the region to empty at the end of the file. While `end` is set, pages from `end` onwards
    /// are only allocated if there is no space earlier in the file.
    pub(crate) fn empty_from(&mut self, end: Option<PageId>) {
        self.put_back_current();
        self.end = end;
    }

    /// Returns whether there is enough free space for `others + 1` allocations of `count` contiguous pages each,
    /// without using the region being emptied at the end of the file.
    pub(crate) fn has_space_before_end(&self, count: u64, mut others: u64) -> bool {
        let mut from = (count, 0);
        while let Some((length, start)) = self.by_length.range(from..).next().copied() {
            let before_end = self.end.map_or(length, |end| end.saturating_sub(start).min(length));
            let fitting = before_end / count;
            if fitting > others {
                return true;
            }
            others -= fitting;
            // Runs of equal length are sorted by position. If this run is too close to the end of the file, so are the
            // remaining runs of this length, so skip to the next length.
            from = if fitting == 0 { (length + 1, 0) } else { (length, start + 1) };
        }
        false
    }

    /// Returns the free pages that can be cut off the end of a database of `high_water` pages. A page qualifies if it
    /// is in the region being emptied and no later page is in use.
    pub(crate) fn surplus(&mut self, high_water: PageId) -> Option<Span> {
        let end = self.end.filter(|end| *end < high_water)?;
        self.put_back_current();
        let (start, length) = self.runs.last_key_value()?;
        let first = end.max(*start);
        (start + length == high_water).then_some((first, high_water - first))
    }

    /// Removes pages from the freelist because they are being cut off the end of the file. The argument must be the
    /// result of [`Freelist::surplus`].
    pub(crate) fn forget(&mut self, (first, count): Span) {
        let Some((start, length)) = self.runs.last_key_value().map(|(start, length)| (*start, *length))
        else {
            return;
        };
        assert!(
            start <= first && start + length == first + count,
            "cannot drop the pages from {first} on: they are not the last pages in the freelist"
        );
        self.remove_run(start, length);
        if start < first {
            self.insert_run(start, first - start);
        }
        self.free_count -= count;
    }

    /// Adds a run of pages to the free pages.
    ///
    /// # Panics
    /// If any of them is already free.
    pub(crate) fn give(&mut self, start: PageId, count: u64) {
        self.put_back_current();
        self.free_count += count;
        self.merge_run(start, count);
    }

    fn merge_run(&mut self, mut start: PageId, mut count: u64) {
        let after = self.runs.range(start..).next().map(|(start, length)| (*start, *length));
        if let Some((next, length)) = after {
            assert!(next >= start + count, "page {next} is freed twice");
            if next == start + count {
                self.remove_run(next, length);
                count += length;
            }
        }
        let before = self.runs.range(..start).next_back().map(|(start, length)| (*start, *length));
        if let Some((previous, length)) = before {
            assert!(previous + length <= start, "page {start} is freed twice");
            if previous + length == start {
                self.remove_run(previous, length);
                start = previous;
                count += length;
            }
        }
        self.insert_run(start, count);
    }

    fn put_back_current(&mut self) {
        let (start, count) = std::mem::take(&mut self.current);
        if count > 0 {
            self.merge_run(start, count);
        }
    }

    fn insert_run(&mut self, start: PageId, length: u64) {
        self.runs.insert(start, length);
        self.by_length.insert((length, start));
    }

    fn remove_run(&mut self, start: PageId, length: u64) {
        self.runs.remove(&start);
        self.by_length.remove(&(length, start));
    }

    /// Records the pages that transaction `txid` freed and allocated.
    ///
    /// `oldest_reader` is the transaction id of the oldest open reader, if there is one. The freelist remembers the
    /// allocating transaction of a page only to find the readers that are too old to see the page. It can therefore
    /// forget allocations up to `oldest_reader`.
    pub(crate) fn commit(
        &mut self,
        txid: TxId,
        freed: Vec<Span>,
        allocated: &[Span],
        oldest_reader: Option<TxId>,
    ) {
        let spans: Vec<_> =
            freed.into_iter().map(|span| (self.allocated_by.remove(&span.0).unwrap_or(0), span)).collect();
        let mut freed = Pending { freed_by: txid, spans, newest_reader: None };
        self.points.commit(&mut freed, allocated);
        if !freed.spans.is_empty() {
            self.pending_count += freed.page_count();
            self.pending.push(freed);
        }
        let Some(oldest_reader) = oldest_reader else {
            self.allocated_by.clear();
            return;
        };
        self.allocated_by.extend(allocated.iter().map(|(start, _)| (*start, txid)));
        if self.allocated_by.len() > self.prune_threshold {
            self.allocated_by.retain(|_, allocated_by| *allocated_by > oldest_reader);
            self.prune_threshold = 2 * self.allocated_by.len() + MIN_PRUNE_THRESHOLD;
            self.allocated_by.shrink_to(self.prune_threshold);
        }
    }

    /// Makes freed pages reusable if no open reader can see them. `readers` holds the readers' transaction ids in
    /// ascending order.
    pub(crate) fn release(&mut self, readers: &[TxId]) {
        readers.clone_into(&mut self.readers);
        for mut pending in std::mem::take(&mut self.pending) {
            let before = readers.partition_point(|reader| *reader < pending.freed_by);
            let newest_reader = readers[..before].last().copied();
            if newest_reader.is_none() || newest_reader != pending.newest_reader {
                pending.newest_reader = newest_reader;
                let (kept, released): (Vec<_>, Vec<_>) =
                    std::mem::take(&mut pending.spans).into_iter().partition(|(allocated_by, _)| {
                        newest_reader.is_some_and(|reader| *allocated_by <= reader)
                    });
                for (_, (start, count)) in released {
                    self.pending_count -= count;
                    self.give(start, count);
                }
                pending.spans = kept;
            }
            if !pending.spans.is_empty() {
                self.pending.push(pending);
            }
        }
    }

    /// Returns the contents of a persisted freelist: all free, held and pending pages, plus `freed`, in ascending order.
    pub(crate) fn all_ids(&self, freed: &[Span]) -> Vec<PageId> {
        let pending = self
            .pending
            .iter()
            .chain(self.points.held())
            .flat_map(|pending| pending.spans.iter().map(|(_, span)| *span));
        let free = self.runs.iter().map(|(start, length)| (*start, *length)).chain([self.current]);
        let spans = free.chain(pending).chain(freed.iter().copied());
        let mut ids: Vec<PageId> = spans.flat_map(|(start, count)| start..start + count).collect();
        ids.sort_unstable();
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_merge_and_the_shortest_fitting_one_is_taken() {
        let mut list = Freelist::new([(10, 3), (20, 5), (40, 2)].into_iter());
        assert_eq!(list.take(2), Some(40));
        assert_eq!(list.take(4), Some(20));
        assert_eq!(list.take(4), None);
        list.give(23, 1);
        list.give(21, 2);
        list.give(20, 1);
        assert_eq!(list.take(5), Some(20));
        assert_eq!(
            [list.take(1), list.take(1), list.take(1), list.take(1)],
            [Some(10), Some(11), Some(12), None]
        );
        assert_eq!(list.free_count(), 0);
    }

    #[test]
    fn a_partly_used_run_takes_part_in_merges() {
        let mut list = Freelist::new([(10, 10)].into_iter());
        assert_eq!(list.take(1), Some(10));
        list.give(10, 1);
        assert_eq!(list.take(10), Some(10));
    }

    #[test]
    #[should_panic(expected = "freed twice")]
    fn freeing_twice_is_a_bug() {
        let mut list = Freelist::new([(10, 10)].into_iter());
        list.give(12, 1);
    }

    #[test]
    fn pages_wait_for_the_readers_that_see_them() {
        let mut list = Freelist::default();
        // Page 7 predates all readers and is freed by transaction 5. Page 8 is allocated by 4 and freed by 6.
        list.commit(4, vec![], &[(8, 1)], Some(2));
        list.commit(5, vec![(7, 1)], &[], Some(2));
        list.commit(6, vec![(8, 1)], &[], Some(2));
        list.release(&[2, 3, 6]);
        assert_eq!(
            (list.take(1), list.take(1)),
            (Some(8), None),
            "neither reader 3 nor reader 6 can see page 8"
        );
        list.release(&[2, 6]);
        assert_eq!(list.take(1), None, "reader 2 can still see page 7");
        list.release(&[6]);
        assert_eq!(list.take(1), Some(7));
        assert_eq!(list.pending_count(), 0);
    }

    /// A server has a reader of the newest state open during every commit. That must not make `allocated_by` grow
    /// without bound.
    #[test]
    fn no_more_allocations_are_remembered_than_readers_need() {
        let mut list = Freelist::default();
        for txid in 1..50_000 {
            list.commit(txid, vec![], &[(txid, 1)], Some(txid - 1));
        }
        assert!(list.allocated_by.len() <= 2 * MIN_PRUNE_THRESHOLD, "{}", list.allocated_by.len());
        // Page 49,999 is newer than the remaining reader. All other pages are older.
        list.commit(50_000, vec![(49_999, 1), (49_998, 1), (7, 1)], &[], Some(49_998));
        list.release(&[49_998]);
        assert_eq!((list.free_count(), list.take(1)), (1, Some(49_999)));
    }

    /// A snapshot transfer pins many pages for minutes. Commits during that time must not iterate over all of them.
    #[test]
    fn pages_that_a_long_reader_keeps_cost_no_time() {
        let mut list = Freelist::default();
        for txid in 2..102 {
            list.commit(txid, (0..2000).map(|page| (txid * 2000 + page, 1)).collect(), &[], Some(1));
        }
        for txid in 102..20_000 {
            list.release(&[1, txid]);
        }
        assert_eq!((list.free_count(), list.pending_count()), (0, 200_000));
        list.release(&[20_000]);
        assert_eq!((list.free_count(), list.pending_count()), (200_000, 0));
    }

    #[test]
    fn the_end_is_not_allocated_while_there_is_space_before_it() {
        let mut list = Freelist::new([(10, 3), (20, 2), (30, 2), (40, 10)].into_iter());
        list.empty_from(Some(30));
        assert_eq!([0, 1, 2].map(|others| list.has_space_before_end(2, others)), [true, true, false]);
        assert_eq!(
            (list.take(2), list.take(2)),
            (Some(20), Some(10)),
            "the run at page 30 is in the region being emptied"
        );
        assert!(!list.has_space_before_end(2, 0) && list.has_space_before_end(1, 0));
        assert!(!list.has_space_before_end(1, 1), "only page 12 is free before page 30");
        assert_eq!(list.surplus(51), None, "page 50 is in use");
        assert_eq!(list.surplus(50), Some((40, 10)));
        list.forget((40, 10));
        assert_eq!((list.free_count(), list.surplus(40)), (3, None));
        assert_eq!([list.take(1), list.take(1), list.take(1)], [Some(12), Some(30), Some(31)]);
        list.give(20, 20);
        assert_eq!(list.surplus(40), Some((30, 10)), "pages before the region are kept");
        list.forget((30, 10));
        list.empty_from(None);
        assert_eq!((list.surplus(30), list.take(10)), (None, Some(20)));
    }

    #[test]
    fn many_runs_stay_fast() {
        let mut list = Freelist::new((0..100_000).map(|index| (index * 3, 2)));
        for _ in 0..100_000 {
            assert!(list.take(3).is_none());
            assert!(list.take(2).is_some());
        }
        assert_eq!(list.free_count(), 0);
    }
}
