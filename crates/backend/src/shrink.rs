//! The policy for shrinking the file automatically, which makes manual defragmentation unnecessary. When the file is
//! much larger than its data, each commit moves a few pages from the end of the file into free space, and the end is
//! then truncated ([`bolt::Sweep`]).
//!
//! Page moves are added to regular commits, so they cost no extra fsync. Only an idle member commits just to move
//! pages. Moves can delay clients: a put waits for the WAL's fsync, and if the WAL is on the same disk, that fsync
//! waits for the moved pages to be written. A commit therefore moves only a few pages, and fewer if the disk is slow or
//! busy. Pages are also moved at most ten times per second, even during a compaction, which can commit far more
//! often.
//!
//! A plain copy (`cp`, `tar`) of an idle member's file must be valid, as it is with etcd. Pages are therefore not
//! moved, and the file is not truncated, while another process has it open. A commit that is already running when the
//! copy starts is harmless, because it leaves the previous state intact. A process that never closes the file only
//! prevents it from shrinking.

use std::sync::Arc;
use std::time::Duration;

use bolt::{CommitStats, Stats, Sweep, WriteTx};
use env::Clock;

/// Shrinking starts when the free space exceeds this fraction of the data size. Reclaiming less space is not
/// worthwhile: the space that a compaction frees is soon reused, and moving pages costs about as much as writing them.
const START_FREE_RATIO: f64 = 0.25;
/// The free space that shrinking leaves, as a fraction of the data size, so that the file does not immediately grow
/// again.
const TARGET_FREE_RATIO: f64 = 0.10;
/// After one pass has successfully emptied the end of the file, further passes follow as long as the free space exceeds
/// this fraction of the data size.
const CONTINUE_FREE_RATIO: f64 = 0.12;
/// No pages are moved while pending pages (freed, but still needed by open readers) exceed this fraction of the data
/// size. Those readers would also keep the old copy of each moved page in use, so moving pages would only increase the
/// size in use.
const MAX_PENDING_RATIO: f64 = 0.05;
/// One sweep (a pass that moves pages away from the end of the file) empties at most `1 / SWEEP_DIVISOR` of the file.
/// The file can only be truncated after all pages in that region have moved, so a smaller region frees disk space
/// sooner.
const SWEEP_DIVISOR: u64 = 5;
/// The maximum and minimum number of bytes that one commit moves to shrink the file. Writing the maximum takes 5 ms at
/// 100 MB/s.
const MAX_MOVE_BYTES: u64 = 512 << 10;
const MIN_MOVE_BYTES: u64 = 128 << 10;
/// The minimum interval between two commits that move pages to shrink the file. Commits within this interval move no
/// pages, and do not count towards `COMMITS_TO_SETTLE` or `BACKOFF_COMMITS`.
const MOVE_INTERVAL: Duration = Duration::from_millis(100);
/// If writing a commit takes this much longer than the fastest recent commit did, the disk is considered busy, and the
/// next commit moves half as many bytes.
const SLOW_COMMIT_MARGIN: Duration = Duration::from_millis(10);

/// How many commits to wait after a sweep (a pass that moves pages away from the end of the file) has finished. Open
/// readers need this time to release the old copies of the moved pages. If the database has not shrunk by then, the
/// sweep counts as failed.
const COMMITS_TO_SETTLE: u32 = 10;
/// After this many failed attempts to shrink the file, shrinking pauses for `BACKOFF_COMMITS` commits. That takes one
/// to ten minutes, depending on the commit rate. Each further pause is twice as long, up to eight times the first
/// pause.
const FAILURES_BEFORE_BACKOFF: u32 = 6;
const BACKOFF_COMMITS: u32 = 600;
const MAX_BACKOFF_DOUBLINGS: u32 = 3;

/// Decides when and how far one open file shrinks.
pub(crate) struct Shrink {
    /// The minimum free space in bytes at which shrinking starts.
    min_free_bytes: u64,
    clock: Option<Arc<dyn Clock>>,
    /// `counted_at` is the time of the last commit that was allowed to move pages. Only one commit per `MOVE_INTERVAL`
    /// is allowed to. `is_counted` says whether the current commit is allowed to move pages.
    counted_at: Option<Duration>,
    is_counted: bool,
    sweep: Option<Sweep>,
    /// Whether page moves are suspended because open readers still need too many freed pages.
    is_blocked_by_readers: bool,
    /// Whether moves are suspended because another process may be copying the file.
    is_paused: bool,
    /// The number of commits since the current sweep finished moving pages away from the end of the file.
    settling: u32,
    /// The number of pages that the last attempt to shrink the file could not move, because there were not enough
    /// contiguous free pages for them.
    unmoved_pages: u64,
    /// The number of failed attempts to shrink the file since the last successful attempt.
    failures: u32,
    /// The number of commits to wait before the next attempt to shrink the file.
    backoff: u32,
    last_sweep_succeeded: bool,
    /// The number of bytes that the next commit may move away from the end of the file.
    move_budget: u64,
    /// An estimate of how long a commit takes to write when the disk is idle.
    fastest_write: Duration,
}

impl Shrink {
    pub(crate) fn new(min_free_bytes: u64, clock: Option<Arc<dyn Clock>>) -> Self {
        Self {
            min_free_bytes,
            clock,
            counted_at: None,
            is_counted: true,
            sweep: None,
            is_blocked_by_readers: false,
            is_paused: false,
            settling: 0,
            unmoved_pages: 0,
            failures: 0,
            backoff: 0,
            last_sweep_succeeded: false,
            move_budget: MAX_MOVE_BYTES,
            fastest_write: Duration::from_secs(1),
        }
    }

    /// Decides whether the next commit should help to empty the end of the file. Call this before each commit. `file`
    /// must be statistics that were taken after `free_pending_pages`. `may_be_copied` reports whether another process
    /// may be copying the file, and is only called if there are pages to move.
    pub(crate) fn plan(&mut self, file: &Stats, may_be_copied: impl FnOnce() -> bool) -> bool {
        let has_work = self.sweep.is_some() || (self.backoff <= 1 && self.sweep_start(file).is_some());
        self.is_paused = has_work && may_be_copied();
        if self.is_paused {
            return false;
        }
        let now = self.clock.as_ref().map(|clock| clock.now()).unwrap_or_default();
        // In the simulator, or without a clock, time may not advance. In that case `MOVE_INTERVAL` is not enforced.
        self.is_counted = self.counted_at.is_none_or(|before| now == before || now >= before + MOVE_INTERVAL);
        if !self.is_counted {
            return self.is_in_progress();
        }
        self.counted_at = Some(now);
        if env::pacing::is_wal_slow() {
            self.move_budget = MIN_MOVE_BYTES;
        }

        let page_size = u64::from(file.page_size);
        let in_use = file.size_bytes / page_size - file.free_pages;
        self.is_blocked_by_readers = file.pending_pages as f64 > in_use as f64 * MAX_PENDING_RATIO;
        if self.is_blocked_by_readers {
            return false;
        }
        if let Some(sweep) = &self.sweep {
            self.settling += u32::from(sweep.is_finished());
            if file.size_bytes <= sweep.from() * page_size {
                (self.sweep, self.unmoved_pages, self.failures, self.last_sweep_succeeded) =
                    (None, 0, 0, true);
            } else if self.settling > COMMITS_TO_SETTLE {
                // The file did not shrink. If the sweep could not move some pages for lack of contiguous free space,
                // the next sweep empties a larger region to create that space. The sweep after that is a normal one
                // again, and moves the pages into the new space.
                self.unmoved_pages = if self.unmoved_pages == 0 { sweep.left_behind() } else { 0 };
                self.sweep = None;
                self.failures += 1;
                if self.failures.is_multiple_of(FAILURES_BEFORE_BACKOFF) {
                    self.backoff = BACKOFF_COMMITS
                        << (self.failures / FAILURES_BEFORE_BACKOFF - 1).min(MAX_BACKOFF_DOUBLINGS);
                }
            }
        }
        self.backoff = self.backoff.saturating_sub(1);
        if self.sweep.is_none() && self.backoff == 0 {
            self.sweep = self.sweep_start(file).map(Sweep::new);
            (self.settling, self.last_sweep_succeeded) = (0, false);
        }
        self.sweep.is_some()
    }

    /// Returns the first page of the region at the end of the file that should be emptied. Returns `None` if the file
    /// has too little free space for shrinking to be worthwhile.
    fn sweep_start(&self, file: &Stats) -> Option<u64> {
        let page_size = u64::from(file.page_size);
        let free = file.free_pages * page_size;
        let in_use = file.size_bytes - free;
        let part = |part: f64| (in_use as f64 * part) as u64;
        if free
            < self.min_free_bytes.max(part(if self.last_sweep_succeeded {
                CONTINUE_FREE_RATIO
            } else {
                START_FREE_RATIO
            }))
        {
            return None;
        }
        let (goal, size) =
            ((in_use + part(TARGET_FREE_RATIO)).div_ceil(page_size), file.size_bytes / page_size);
        Some(match self.unmoved_pages {
            0 => goal.max(size - size / SWEEP_DIVISOR),
            // The last sweep found no space for `unmoved_pages` pages, so enlarge the region by that many pages. Add
            // 25 %, because the freed pages will not all be contiguous.
            unmoved_pages => goal - (unmoved_pages + unmoved_pages / 4).min(goal / 2),
        })
    }

    /// Returns whether the next commit will continue to move pages away from the end of the file.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.sweep.is_some() && !self.is_blocked_by_readers && !self.is_paused
    }

    /// Returns whether the last call to `plan` moved nothing because another process may be copying the file.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Adds page moves to a transaction. Call this after the transaction's other changes.
    pub(crate) fn add_to(&mut self, tx: &mut WriteTx<'_>, file: &Stats) {
        if let Some(sweep) = &mut self.sweep {
            // Call `sweep` even if this commit may move no pages. The call also stops the commit from allocating pages
            // in the region that is being emptied.
            let pages =
                if self.is_counted { (self.move_budget / u64::from(file.page_size)).max(1) } else { 0 };
            // If a page is corrupt, stop moving pages but let the commit proceed. The error is reported when an
            // operation needs that page.
            let _ = tx.sweep(sweep, pages);
        }
    }

    /// Adjusts how many bytes the next commit may move to shrink the file, based on how long this commit took to write.
    pub(crate) fn adjust_budget(&mut self, commit: &CommitStats) {
        if commit.pages > 0 {
            self.fastest_write = (self.fastest_write + self.fastest_write / 256).min(commit.write);
        }
        self.move_budget = match commit.write > self.fastest_write + SLOW_COMMIT_MARGIN {
            true => self.move_budget / 2,
            false => self.move_budget * 2,
        };
        self.move_budget = self.move_budget.clamp(MIN_MOVE_BYTES, MAX_MOVE_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// While a reader is open, both the old and the new copy of a moved page count as in use. Shrinking must not push a
    /// database that is at 87 % of its quota over the limit in this way.
    #[test]
    fn nothing_is_moved_while_readers_pin_many_pages() {
        let file = |pending_pages| Stats {
            size_bytes: 10_000 * 4096,
            free_pages: 4000,
            pending_pages,
            page_size: 4096,
            open_readers: 1,
            txid: 1,
        };
        let mut shrink = Shrink::new(1 << 20, None);
        assert!(shrink.plan(&file(0), || false) && shrink.is_in_progress());
        for _ in 0..100 {
            assert!(!shrink.plan(&file(400), || false) && !shrink.is_in_progress());
        }
        assert!(shrink.plan(&file(100), || false) && shrink.is_in_progress(), "shrinking resumes");
    }
}
