//! The storage threads: backend commits, Raft snapshots and physical compaction.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use backend::Backend;
use crossbeam_channel::RecvTimeoutError;
use member::applying::DueSnapshot;
use mvcc::{CompactionJob, Store};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::log_thread::LogWork;
use super::mailbox::Receiver;
use super::threads::Threads;
use super::{Common, Fatal};
use crate::log;
use crate::memory::Shares;
use crate::metrics::Metrics;

/// Limits how far the apply thread may run ahead of backend commits. If the uncommitted operations exceed this many
/// times `--backend-batch-limit`, it waits for a commit.
const MAX_BATCHES_AHEAD: usize = 16;
/// The apply thread waits for a backend commit if the entries applied since the last commit exceed this size. The
/// limit bounds memory use: their changes stay in memory until they are committed, and are held twice during the
/// commit.
const MAX_BYTES_AHEAD: usize = 128 << 20;
/// The higher limit that applies instead of `MAX_BYTES_AHEAD` during a defragmentation. No commit is possible then,
/// possibly for minutes, so the normal limit would soon block all writes.
const MAX_BYTES_AHEAD_OF_DEFRAGMENTATION: usize = 1 << 30;
/// This many bytes of uncommitted entries trigger a commit immediately.
const BATCH_BYTES: usize = 16 << 20;
/// The writes that are buffered for the next database commit may take up the quota divided by this number. With the
/// default quota, that equals `MAX_BYTES_AHEAD`.
const QUOTA_DIVISOR: u64 = 16;
/// If the entries applied since the last backend commit total less than this many bytes, the load is considered light
/// and the backend is committed less often. That saves disk writes, because even a small commit writes several whole
/// pages.
const LIGHT_LOAD_BYTES: usize = 1 << 20;
/// The minimum time between two log records that say that the database file is not being shrunk.
const PAUSE_LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// Limits the memory that a compaction can force long-running reads to use. Before a compaction deletes records that
/// such a read has not reached yet, the read must list those records in memory, at 16 bytes each. If more than this
/// many records are affected, the compaction first waits for the reads to advance.
const MAX_LISTED_RECORDS: usize = 4 << 20;
/// A compaction commits its deletions once they rewrite this much. A commit after each step would cost more fsyncs, and
/// a larger commit would keep the disk from the WAL for longer.
const MAX_UNCOMMITTED_REWRITE_BYTES: usize = 1 << 20;
/// The longest pause for the scan of a compaction, so that it can use most of a slow disk's read throughput.
const MAX_SCAN_PAUSE: Duration = Duration::from_millis(10);
/// A compaction pauses for its scan only while it has scanned this many records for each new revision. It also scans the
/// records that stay, and the database grows without a limit if compactions remove less than clients write.
const MIN_SCANNED_PER_REVISION: usize = 2;
/// A compaction pauses for this many times as long as its commit has written, to leave the disk to the WAL.
const WRITE_PAUSE_FACTOR: u32 = 3;
/// The longest pause for a commit. A commit that took longer has met a stall, which says nothing about its cost.
const MAX_WRITE_PAUSE: Duration = Duration::from_millis(500);
/// The longest time that a compaction waits for long-running reads.
const LONG_READ_TIMEOUT: Duration = Duration::from_secs(60);
const LONG_READ_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The apply thread's handle to the backend thread. It requests commits, and blocks the caller if the commits fall far
/// behind.
#[derive(Clone, Debug)]
pub struct BackendSignal {
    backend: Backend,
    batch_limit: usize,
    /// [`MAX_BYTES_AHEAD`] and [`MAX_BYTES_AHEAD_OF_DEFRAGMENTATION`], or less if the member has a memory limit.
    max_bytes: usize,
    max_bytes_during_defragmentation: usize,
    state: Arc<SignalState>,
}

#[derive(Debug, Default)]
struct SignalState {
    wanted: Mutex<Wanted>,
    changed: Condvar,
    /// Bytes of the entries that were applied since the last commit.
    entry_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Wanted {
    commit_now: bool,
    commit_soon: bool,
    stop: bool,
    /// The responses that wait for the next commit to begin and end.
    responses: Vec<oneshot::Sender<()>>,
}

impl BackendSignal {
    /// Creates a handle that requests a commit after every `batch_limit` operations.
    pub fn new(backend: Backend, batch_limit: usize) -> Self {
        Self {
            backend,
            batch_limit,
            max_bytes: MAX_BYTES_AHEAD,
            max_bytes_during_defragmentation: MAX_BYTES_AHEAD_OF_DEFRAGMENTATION,
            state: Arc::default(),
        }
    }

    /// Lowers the limits on uncommitted bytes to their shares of the memory limit, if there is one.
    pub(crate) fn within(mut self, memory: Option<Shares>) -> Self {
        if let Some(shares) = memory {
            self.max_bytes = self.max_bytes.min(shares.uncommitted_bytes());
            self.max_bytes_during_defragmentation =
                self.max_bytes_during_defragmentation.min(shares.uncommitted_bytes_during_defragmentation());
        }
        self
    }

    /// Returns whether the writes that wait for a defragmentation to end take more than half of their limit.
    pub(crate) fn is_held_up(&self) -> bool {
        self.backend.is_defragmenting()
            && self.state.entry_bytes.load(Relaxed) > self.max_bytes_during_defragmentation / 2
    }

    /// Called after changes were written to the backend's buffer. Requests a commit if a full batch is pending.
    /// Normally this does not block. But if more than [`MAX_BATCHES_AHEAD`] batches or [`MAX_BYTES_AHEAD`] bytes are
    /// uncommitted, the calling thread does the commit itself, so that memory use stays bounded.
    pub fn pending(&self) {
        let pending = self.backend.pending();
        let bytes = self.state.entry_bytes.load(Relaxed);
        if pending < self.batch_limit && bytes < BATCH_BYTES.min(self.max_bytes / 2) {
            return;
        }
        self.commit_now();
        let max_bytes = match self.backend.is_defragmenting() {
            true => self.max_bytes_during_defragmentation,
            false => self.max_bytes,
        };
        if pending > MAX_BATCHES_AHEAD * self.batch_limit || bytes > max_bytes {
            self.commit_on_this_thread();
        }
    }

    /// Commits the database on the calling thread if the buffered writes exceed 1/16 of `quota`. The quota check does
    /// not see buffered writes, so a burst could otherwise grow the database to several times a small quota.
    pub(crate) fn limit_overshoot(&self, quota: apply::Quota) {
        if let apply::Quota::Bytes(limit) = quota
            && self.state.entry_bytes.load(Relaxed) as u64 > limit / QUOTA_DIVISOR
            && !self.backend.is_defragmenting()
        {
            self.commit_on_this_thread();
        }
    }

    fn commit_on_this_thread(&self) {
        self.state.entry_bytes.store(0, Relaxed);
        // Ignore a failed commit here. The backend thread gets the same error and reports it.
        let _ = self.backend.commit();
    }

    /// Adds the size of applied entries to the total that [`BackendSignal::pending`] checks.
    pub fn add_bytes(&self, entry_bytes: usize) {
        let before = self.state.entry_bytes.fetch_add(entry_bytes, Relaxed);
        if before < LIGHT_LOAD_BYTES && before + entry_bytes >= LIGHT_LOAD_BYTES {
            // The next commit is now due earlier. With the lock, the backend thread cannot miss that.
            let _wanted = self.state.wanted.lock();
            self.state.changed.notify_all();
        }
    }

    /// Returns a snapshot that contains all appended changes.
    ///
    /// # Errors
    /// The preceding commit failed.
    pub fn snapshot(&self) -> Result<backend::Snapshot, backend::Error> {
        self.backend.snapshot()
    }

    /// Returns a read view of the current backend.
    pub fn view(&self) -> Arc<backend::View> {
        self.backend.view()
    }

    /// Commits the deletions of a compaction on the calling thread, which slows the compaction down. Without that,
    /// uncommitted deletions would pile up until the apply thread had to wait for them. Returns the time spent writing
    /// and fsyncing.
    fn commit_deletions(&self, metrics: &Metrics) -> Duration {
        let start = Instant::now();
        // Ignore a failed commit here. The backend thread gets the same error and reports it.
        let stats = self.backend.commit().unwrap_or_default();
        if stats.committed {
            metrics.backend_commit(start.elapsed(), &stats.bolt);
        }
        stats.bolt.write
    }

    /// Asks for a commit without waiting for it.
    pub(crate) fn commit_now(&self) {
        self.state.wanted.lock().commit_now = true;
        self.state.changed.notify_all();
    }

    /// Asks for a commit of everything that has been applied. The result completes when the database file holds it.
    pub(crate) fn commit_and_notify(&self) -> oneshot::Receiver<()> {
        let (release, released) = oneshot::channel();
        self.state.wanted.lock().responses.push(release);
        self.commit_now();
        released
    }

    /// Asks for a commit as soon as the batch interval has passed, even under light load. Unlike
    /// [`BackendSignal::commit_now`], frequent calls cannot keep the disk busy.
    pub(crate) fn commit_soon(&self) {
        self.state.wanted.lock().commit_soon = true;
        self.state.changed.notify_all();
    }

    /// Stops the backend thread after a final commit.
    pub fn stop(&self) {
        self.state.wanted.lock().stop = true;
        self.state.changed.notify_all();
    }

    pub(crate) fn start(
        self,
        intervals: CommitIntervals,
        common: &Common,
        threads: &mut Threads,
    ) -> io::Result<()> {
        let (signal, metrics, fatal) = (self.clone(), common.metrics.clone(), common.fatal.clone());
        threads.start("backend", move || signal.run(intervals, &metrics, &fatal), move || self.stop())
    }

    /// Commits at these intervals, and immediately on request. Runs until stopped.
    fn run(
        &self,
        CommitIntervals { interval, light_load_interval }: CommitIntervals,
        metrics: &Metrics,
        fatal: &Fatal,
    ) {
        let (mut last_commit, mut is_shrinking) = (Instant::now(), false);
        let mut pause_logged_at: Option<Instant> = None;
        loop {
            *metrics.commit_pending_since.lock() = None;
            let earliest = Instant::now() + interval;
            let under_light_load =
                if is_shrinking { earliest } else { earliest.max(last_commit + light_load_interval) };
            let stop = self.wait_for_commit(earliest, under_light_load);
            let responses = std::mem::take(&mut self.state.wanted.lock().responses);

            let start = Instant::now();
            *metrics.commit_pending_since.lock() = Some(start);
            last_commit = start;
            self.state.entry_bytes.store(0, Relaxed);
            match self.backend.commit() {
                Ok(stats) => {
                    is_shrinking = stats.is_shrinking;
                    if stats.committed {
                        metrics.backend_commit(start.elapsed(), &stats.bolt);
                    }
                }
                Err(error) => return fatal.fail(&error),
            }
            for response in responses {
                // The client may have stopped waiting.
                let _ = response.send(());
            }

            if self.backend.is_shrinking_paused()
                && pause_logged_at.is_none_or(|logged| start - logged >= PAUSE_LOG_INTERVAL)
            {
                pause_logged_at = Some(start);
                log::info!(
                    "not shrinking the database file: another process has it open, or retcd cannot check for such processes; \
                     etcdctl defrag still frees the space",
                    "size-bytes" => self.backend.size_bytes(),
                    "size-in-use-bytes" => self.backend.size_in_use_bytes()
                );
            }
            if stop {
                return;
            }
        }
    }

    /// Waits until a commit is requested or due. Returns whether it is the last one.
    fn wait_for_commit(&self, earliest: Instant, under_light_load: Instant) -> bool {
        let mut wanted = self.state.wanted.lock();
        while !wanted.commit_now && !wanted.stop {
            let is_light_load = self.state.entry_bytes.load(Relaxed) < LIGHT_LOAD_BYTES;
            let due = if is_light_load && !wanted.commit_soon { under_light_load } else { earliest };
            if self.state.changed.wait_until(&mut wanted, due).timed_out() {
                break;
            }
        }

        wanted.commit_now = false;
        wanted.commit_soon = false;
        wanted.stop
    }
}

/// The intervals between periodic backend commits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitIntervals {
    pub interval: Duration,
    /// The interval that applies while little has changed.
    pub light_load_interval: Duration,
}

/// A request to run a physical compaction.
#[derive(Debug)]
pub struct CompactionWork {
    /// The compaction and its progress.
    pub job: CompactionJob,
}

/// Runs compactions one at a time.
pub struct CompactionThread {
    /// The key-value store to compact.
    pub store: Arc<Store>,
    /// Requests commits of the deletions.
    pub backend: BackendSignal,
    /// The queue of compactions.
    pub work: Receiver<CompactionWork>,
    /// With a fixed pause, each step is followed by a commit and that pause, as in etcd. Without one, steps share their
    /// commits, and each pause is in proportion to the work before it.
    pub fixed_pause: Option<Duration>,
    /// Closing this channel stops the thread. An interrupted compaction resumes at the next start.
    pub ending: crossbeam_channel::Receiver<()>,
    /// Publishes the revision of the last finished compaction.
    pub finished: tokio::sync::watch::Sender<i64>,
    /// The state shared by all threads of the member.
    pub common: Common,
}

/// How a compaction ended.
enum Ending {
    Finished,
    /// It cannot continue, but later compactions may be tried.
    Abandoned,
    /// The thread must stop.
    Stop,
}

impl CompactionThread {
    /// Starts the thread. It exits after the apply thread, which is the only sender on its queue.
    pub(crate) fn start(self, threads: &mut Threads) -> io::Result<()> {
        threads.start("compaction", || self.run(), || {})
    }

    /// Runs until the queue or `ending` is closed, or a compaction fails.
    pub fn run(mut self) {
        while let Some(CompactionWork { job }) = self.work.recv() {
            let mut job = without_superseded(job, &mut self.work);
            let start = Instant::now();
            log::info!("compact tree index", "revision" => job.revision());
            match self.compact(&mut job) {
                Ending::Finished => {}
                Ending::Abandoned => continue,
                Ending::Stop => return,
            }
            self.common.metrics.compaction(start.elapsed(), job.deleted() as u64);
            log::info!(
                "finished scheduled compaction",
                "compact-revision" => job.revision(),
                "took" => start.elapsed(),
                "number-of-keys-compacted" => job.deleted() as i64
            );
            self.finished.send_modify(|last| *last = (*last).max(job.revision()));
        }
    }

    /// Runs one compaction.
    fn compact(&self, job: &mut CompactionJob) -> Ending {
        let deadline = Instant::now() + LONG_READ_TIMEOUT;
        while self.store.unread_below(job.revision()) > MAX_LISTED_RECORDS && Instant::now() < deadline {
            if !self.sleep(LONG_READ_POLL_INTERVAL) {
                return Ending::Stop;
            }
        }

        let mut in_index = Duration::ZERO;
        let mut pacer = env::pacing::Pacer::default();
        let mut committed_bytes = 0;
        let first_revision = self.store.current_revision();
        loop {
            pacer.pause();
            let start = Instant::now();
            let had_index = !job.is_index_done();
            let step = match self.store.compaction_step(job) {
                Ok(step) => step,
                // Only old revisions are affected, so the member can keep serving. The compaction stays unfinished.
                Err(mvcc::ReadError::Backend(error)) if error.damaged_page().is_some() => {
                    self.abandon(job, &error);
                    return Ending::Abandoned;
                }
                Err(error) => {
                    self.common.fatal.stop(format!("compaction to revision {}: {error}", job.revision()));
                    return Ending::Stop;
                }
            };

            let scanning = start.elapsed();
            if had_index {
                in_index += scanning;
                if job.is_index_done() {
                    self.common.metrics.index_compaction_pause.observe_whole_millis(in_index);
                }
            } else {
                self.common.metrics.compaction_step(scanning);
            }

            let has_many = self.backend.backend.pending() >= self.backend.batch_limit
                || job.rewritten_bytes() - committed_bytes >= MAX_UNCOMMITTED_REWRITE_BYTES;
            let mut writing = Duration::ZERO;
            if step.commit && has_many {
                writing = self.backend.commit_deletions(&self.common.metrics);
                committed_bytes = job.rewritten_bytes();
            } else if step.commit && (step.finished || self.fixed_pause.is_some()) {
                self.backend.commit_now();
            }

            if step.finished {
                return Ending::Finished;
            }

            let new_revisions = (self.store.current_revision() - first_revision).max(0) as usize;
            let is_behind = !had_index && job.scanned() < MIN_SCANNED_PER_REVISION * new_revisions;
            let pause = proportional_pause(if is_behind { Duration::ZERO } else { scanning }, writing);
            if !self.sleep(self.fixed_pause.unwrap_or(pause)) {
                return Ending::Stop;
            }
        }
    }

    /// Reports a compaction that has stopped at a damaged page.
    fn abandon(&self, job: &CompactionJob, error: &backend::Error) {
        let keys: Vec<String> =
            job.blocking_keys().iter().map(|key| key.escape_ascii().to_string()).collect();
        log::error!("stopped a compaction at a damaged page; the space of later revisions is not freed. If keys are \
                     listed, a later compaction removes the page once they have been overwritten",
            "compact-revision" => job.revision(), "keys" => &keys, "error" => error.to_string());

        // The next job must not repeat these deletions, whose keys would then be looked for in the damaged page. The
        // backend thread reports a failed commit.
        let _ = self.store.backend().commit();
        self.common.progress.health.abandoned_compaction.send_replace(job.revision());
    }

    /// Sleeps for `length`. Returns `false` if the thread must stop.
    fn sleep(&self, length: Duration) -> bool {
        self.ending.recv_timeout(length) == Err(RecvTimeoutError::Timeout)
    }
}

/// Returns the pause after a step of a compaction, given the times that its scan and its commit's writes have taken.
fn proportional_pause(scanning: Duration, writing: Duration) -> Duration {
    scanning.min(MAX_SCAN_PAUSE) + (writing * WRITE_PAUSE_FACTOR).min(MAX_WRITE_PAUSE)
}

/// Skips `job` in favour of later compactions in the queue, and returns the job to run. A later compaction deletes
/// everything that an earlier one would, and skipping keeps the queue from growing when compactions are requested
/// faster than they finish. A job is never skipped if it must produce a hash for the corruption check.
fn without_superseded(mut job: CompactionJob, work: &mut Receiver<CompactionWork>) -> CompactionJob {
    while !job.leaves_hash()
        && let Some(later) = work.try_recv()
    {
        job = later.job;
    }
    job
}

/// Takes Raft snapshots. It commits the backend up to the snapshot's index, then has the wal thread write the `.snap`
/// file and the WAL record.
pub struct SnapshotThread {
    /// The queue of snapshots to take.
    pub work: Receiver<DueSnapshot>,
    /// The backend to commit before each snapshot.
    pub backend: Backend,
    /// The state shared by all threads of the member.
    pub common: Common,
}

impl SnapshotThread {
    /// Starts the thread. It exits after the apply thread, which is the only sender on its queue.
    pub(crate) fn start(self, threads: &mut Threads) -> io::Result<()> {
        threads.start("snapshot", || self.run(), || {})
    }

    fn run(mut self) {
        while let Some(due) = self.work.recv() {
            match due.settle(&self.backend) {
                Ok(snapshot) => drop(self.common.to_log.send(LogWork::Snapshot(snapshot))),
                Err(error) => return self.common.fatal.fail(&error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use backend::WriteSet;
    use env::sim::SimDisk;
    use types::{LeaseId, LogPosition, RecordKey, Revision};

    use super::super::mailbox::mailbox;
    use super::*;

    #[test]
    fn compactions_do_not_pile_up() {
        let backend = Backend::open(Arc::new(SimDisk::new()), Path::new("db"), backend::Options::default());
        let store = Store::open(backend.unwrap()).unwrap().0;
        let (send, mut work) = mailbox();
        for revision in 2..=5 {
            let mut txn = store.write();
            txn.put("k".into(), "v".into(), LeaseId(0)).unwrap();
            txn.commit(WriteSet::default());
            let ticket = store.compact(revision).unwrap();
            store.backend().append(WriteSet { changes: vec![ticket.change], ..WriteSet::default() });
            send.send(CompactionWork { job: ticket.job }).unwrap();
        }
        let mut next = || work.recv().map(|next| without_superseded(next.job, &mut work).revision()).unwrap();
        assert_eq!([next(), next()], [2, 5], "nothing was unfinished when the first began");
    }

    #[test]
    fn an_urgent_change_waits_only_for_the_batch_interval() {
        let backend =
            Backend::open(Arc::new(SimDisk::new()), Path::new("db"), backend::Options::default()).unwrap();
        let signal = BackendSignal::new(backend, 10_000);
        let earliest = Instant::now() + Duration::from_millis(20);
        let under_light_load = earliest + Duration::from_secs(60);

        signal.commit_soon();
        signal.wait_for_commit(earliest, under_light_load);

        assert!((earliest..under_light_load).contains(&Instant::now()));
        assert!(!signal.state.wanted.lock().commit_soon);
    }

    #[test]
    fn a_compaction_pauses_in_proportion_to_its_work_up_to_a_limit() {
        for case in [[0, 0, 0], [1, 0, 1], [1, 4, 13], [50, 0, 10], [1, 60_000, 501]] {
            let [scanning, writing, pause] = case.map(Duration::from_millis);
            assert_eq!(proportional_pause(scanning, writing), pause);
        }
    }

    #[test]
    fn large_values_wait_for_the_disk_before_they_fill_the_memory() {
        let backend =
            Backend::open(Arc::new(SimDisk::new()), Path::new("db"), backend::Options::default()).unwrap();
        // The backend thread is not running, so only `pending` commits.
        let signal = BackendSignal::new(backend.clone(), 10_000);
        let value = bytes::Bytes::from(vec![7; 8 << 20]);
        for index in 1..=40 {
            let key = RecordKey::put(Revision::new(index as i64 + 1, 0));
            let applied = Some(LogPosition { index, term: 1 });
            backend.append(WriteSet { records: vec![(key, value.clone())], applied, ..WriteSet::default() });
            signal.add_bytes(value.len());
            signal.pending();
            let waiting = (index - backend.stored_consistent_position().index) as usize * value.len();
            assert!(waiting <= MAX_BYTES_AHEAD, "{waiting} bytes wait");
        }
    }
}
