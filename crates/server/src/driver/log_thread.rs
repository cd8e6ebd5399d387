//! The wal thread appends to the WAL, calls fsync and reports back to the Raft thread. [`member::log`] decides which
//! writes are batched, and the order of the steps.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use backend::Backend;
use crossbeam_channel::{Receiver as Requests, bounded};
use member::Persist;
use member::log::{CommitWrite, Round, Step, WalPlanner};
use parking_lot::Mutex;
use types::Snapshot;
use wal::{Batch, Prepared, Preparer, Wal};

use super::apply_thread::ApplyWork;
use super::mailbox::{Receiver, RecvError};
use super::threads::{Threads, spawn};
use super::{Common, Input};
use crate::log;
use crate::metrics::Metrics;

/// The pause between two chunks when WAL space is preallocated by writing zeros. It limits preallocation to 32 MB per
/// second. Zeros that fall behind the WAL leave each fsync with a journal commit, whose further writes can exhaust a
/// volume's limit of writes per second. A higher rate would take too much of its throughput.
const PREPARE_PAUSE: Duration = Duration::from_millis(8);
/// No zeros are written while the batches exceed both of these sizes. The journal commit of each fsync then writes less
/// than the zeros would, and many clients share its delay.
const LARGE_BATCH_BYTES: u64 = 16 << 10;
const LARGE_BATCH_ENTRIES: usize = 8;
/// Nor are zeros written for batches of this size, even from one client. The zeros could not keep ahead of them.
const HUGE_BATCH_BYTES: u64 = 256 << 10;
/// An fsync that takes longer than this is logged.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Work for the wal thread.
#[derive(Debug)]
pub enum LogWork {
    /// Appends to the WAL and calls fsync.
    Persist(Persist),
    /// Saves a Raft snapshot: first the `.snap` file, then its record in the WAL.
    Snapshot(Snapshot),
    /// Closes the open segment, and reports the name of the new one.
    StartSegment(tokio::sync::oneshot::Sender<wal::SegmentName>),
    /// The Raft thread has exited. Every entry that it passed to the apply thread is in an earlier write, so the database
    /// no longer has to wait once those writes are durable.
    RaftStopped,
    /// Only wakes the wal thread.
    Wake,
    /// Finishes the queued work and stops the thread.
    Stop,
}

/// Writes the WAL. It is used under a lock by the wal thread, or by the Raft thread of a member without peers.
pub struct LogWriter {
    /// The open WAL.
    pub wal: Wal,
    /// Asks the preallocation thread for more space.
    pub prepare: crossbeam_channel::Sender<()>,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// Turns each WAL write or snapshot into an ordered list of steps, and decides when a commit index is due.
    rules: WalPlanner,
    /// Whether the wal thread will ask `rules` for the deadline again without being woken.
    is_watched: bool,
}

impl LogWriter {
    /// Wraps the WAL and starts the preallocation thread, which exits when the writer is dropped.
    pub(crate) fn start(
        wal: Wal,
        snapshot_index: u64,
        metrics: Arc<Metrics>,
    ) -> io::Result<(Arc<Mutex<Self>>, JoinHandle<()>)> {
        let preparer = wal.preparer();
        let (prepare, requests) = bounded(1);
        let thread = spawn("wal-prepare", move || prepare_space(preparer, &requests))?;
        let _ = prepare.try_send(());

        let rules = WalPlanner::new(snapshot_index);
        Ok((Arc::new(Mutex::new(Self { wal, prepare, metrics, rules, is_watched: false })), thread))
    }

    /// Performs [`member::machine::Action::Write`] as a round of its own. The wal thread writes the commit index that
    /// this leaves in the buffer.
    ///
    /// # Errors
    /// The write or the fsync failed, so the state on disk is unknown.
    pub(super) fn write_directly(&mut self, persist: &Persist, common: &Common) -> Result<(), wal::Error> {
        let start = common.clock.now();
        self.persist(persist)?;
        let end = common.clock.now();
        self.rules.round_ended(&self.wal, end.saturating_sub(start));

        if self.rules.sync_deadline(&self.wal, end).is_some() && !self.is_watched {
            self.is_watched = true;
            // A closed queue means that the member is stopping.
            let _ = common.to_log.send(LogWork::Wake);
        }
        Ok(())
    }

    /// Appends to the WAL and calls fsync. The contents of `persist` are durable when this returns.
    ///
    /// # Errors
    /// The write or the fsync failed, so the state on disk is unknown.
    fn persist(&mut self, persist: &Persist) -> Result<(), wal::Error> {
        member::log::assert_continues(&self.wal, persist);

        let start = Instant::now();
        let _write = env::pacing::WalWrite::begin(start);
        let batch = Batch { entries: &persist.entries, hard_state: persist.hard_state };
        let appended = self.wal.append(&batch)?;
        if appended.needs_sync {
            let written = start.elapsed();
            self.wal.sync()?;
            self.metrics.wal_write_duration.observe(written);
            self.report_fsync(start.elapsed().saturating_sub(written));
        }
        self.metrics.wal_written(appended.bytes);

        let is_due = self.wal.position().1 % Preparer::INTERVAL_BYTES < appended.bytes;
        let is_shared = appended.bytes > LARGE_BATCH_BYTES && persist.entries.len() > LARGE_BATCH_ENTRIES;
        let is_large = is_shared || appended.bytes >= HUGE_BATCH_BYTES;
        if !persist.entries.is_empty() {
            self.wal.skip_zeros(is_large);
        }
        if appended.cut.is_some() || (is_due && !is_large) {
            // A full channel means that a request is already pending.
            let _ = self.prepare.try_send(());
        }
        Ok(())
    }

    /// Returns the time until which the wal thread may sleep.
    fn watch(&mut self, now: Duration) -> Option<Duration> {
        let deadline = self.rules.sync_deadline(&self.wal, now);
        self.is_watched = deadline.is_some();
        deadline
    }

    /// Writes the buffered commit index if it is due at `time`. A direct write may have postponed the deadline.
    fn write_commit_index(&mut self, time: Duration) -> Result<(), wal::Error> {
        match self.rules.sync_deadline(&self.wal, time) {
            Some(deadline) if deadline <= time => self.write_buffer(self.rules.commit_write()),
            _ => Ok(()),
        }
    }

    fn write_buffer(&mut self, write: CommitWrite) -> Result<(), wal::Error> {
        let start = Instant::now();
        self.metrics.wal_written(self.wal.buffered_bytes());
        if write == CommitWrite::Flush {
            return self.wal.flush();
        }

        self.wal.sync()?;
        self.report_fsync(start.elapsed());
        Ok(())
    }

    fn report_fsync(&self, took: Duration) {
        self.metrics.wal_fsync(took);
        if took > SLOW_SYNC {
            log::warn!("slow fdatasync", "took" => took, "expected-duration" => SLOW_SYNC);
        }
    }
}

/// On each request, preallocates WAL space chunk by chunk until there is enough.
fn prepare_space(mut preparer: Preparer, requests: &Requests<()>) {
    let mut asked = requests.recv();
    let mut pacer = env::pacing::Pacer::default();
    while asked.is_ok() {
        pacer.pause();
        match preparer.step_if_needed() {
            Ok(Prepared::More) if pause_until(Instant::now() + PREPARE_PAUSE, requests) => continue,
            Ok(Prepared::More) => break,
            Ok(Prepared::Done) => {}
            Err(error) => log::warn!("failed to preallocate space for the WAL", "error" => error.to_string()),
        }
        asked = requests.recv();
    }
}

/// Waits until `end`, whatever requests arrive. Returns `false` at once if the writer is dropped.
fn pause_until(end: Instant, requests: &Requests<()>) -> bool {
    loop {
        if let Err(error) = requests.recv_deadline(end) {
            return error.is_timeout();
        }
    }
}

/// The state of the wal thread.
pub struct LogThread {
    /// The WAL writer, shared with the Raft thread.
    pub log: Arc<Mutex<LogWriter>>,
    /// The queue of incoming work.
    pub work: Receiver<LogWork>,
    /// Directory of `.snap` files.
    pub snap_dir: PathBuf,
    /// The database, whose commits wait for the WAL.
    pub backend: Backend,
    /// The state shared by all threads of the member.
    pub common: Common,
}

impl LogThread {
    pub(crate) fn start(self, threads: &mut Threads) -> io::Result<()> {
        let to_log = self.common.to_log.clone();
        threads.start_low_latency("wal", || self.run(), move || _ = to_log.send(LogWork::Stop))
    }

    /// Runs until it is asked to stop or a write fails.
    pub fn run(mut self) {
        if let Err(error) = self.run_inner() {
            self.common.fatal.fail(&error);
            self.backend.stop_waiting_for_wal();
        }
    }

    fn run_inner(&mut self) -> Result<(), LogError> {
        let mut later = None;
        while let Some(work) = self.next_work(later.take())? {
            let mut round = match work {
                LogWork::Wake => continue,
                LogWork::Stop => return Ok(self.log.lock().wal.sync()?),
                LogWork::StartSegment(answer) => {
                    // The requester may have stopped waiting.
                    let _ = answer.send(self.log.lock().wal.start_segment()?);
                    continue;
                }
                LogWork::RaftStopped => {
                    self.backend.set_durable_index(u64::MAX);
                    continue;
                }
                LogWork::Snapshot(snapshot) => self.log.lock().rules.save(snapshot),
                LogWork::Persist(first) => self.log.lock().rules.write(first),
            };
            later = self.gather(&mut round);

            let start = self.common.clock.now();
            let mut end = start;
            for step in round {
                // A report can include Raft's work, which says nothing about the disk.
                let is_report = matches!(step, Step::Report(_));
                self.execute(step)?;
                if !is_report {
                    end = self.common.clock.now();
                }
            }

            let LogWriter { wal, rules, .. } = &mut *self.log.lock();
            rules.round_ended(wal, end.saturating_sub(start));
        }
        Ok(())
    }

    /// Returns `taken`, which was already taken from the queue, or waits for more work. Fsyncs a buffered commit index
    /// if its deadline passes meanwhile, or a response waits for it.
    fn next_work(&mut self, taken: Option<LogWork>) -> Result<Option<LogWork>, wal::Error> {
        loop {
            if self.release_responses() && taken.is_none() {
                // The fsync of a queued write would serve the responses too.
                if let Some(work) = self.work.try_recv() {
                    return Ok(Some(work));
                }
                self.log.lock().write_buffer(CommitWrite::Sync)?;
                continue;
            }

            // The lock is taken first, because a direct write holds it during an fsync.
            let mut log = self.log.lock();
            let now = self.common.clock.now();
            let deadline = log.watch(now);
            drop(log);

            let Some(deadline) = deadline.filter(|_| taken.is_none()) else {
                return Ok(taken.or_else(|| self.work.recv()));
            };

            let asleep_at = Instant::now();
            let received = self.work.recv_until(asleep_at + deadline.saturating_sub(now));
            if let Some(queued_at) = self.work.take_deferred_at() {
                self.log.lock().rules.commit_queued(now + queued_at.saturating_duration_since(asleep_at));
            }

            match received {
                Err(RecvError::Timeout) => self.log.lock().write_commit_index(deadline)?,
                received => return Ok(received.ok()),
            }
        }
    }

    /// Releases the responses whose commit index is durable. Returns whether an fsync would release more.
    fn release_responses(&self) -> bool {
        let log = self.log.lock();
        let mut held = self.common.progress.held_responses.lock();
        for response in held.release(&log.wal) {
            // The client may have stopped waiting.
            let _ = response.send(());
        }
        held.needs_sync(&log.wal)
    }

    /// Adds queued writes to `round`, the batch of WAL work that is about to run. Returns the first queued item that
    /// cannot join the batch, if there is one.
    fn gather(&mut self, round: &mut Round) -> Option<LogWork> {
        loop {
            match self.work.try_recv() {
                Some(LogWork::Persist(next)) if round.takes(&next) => round.join(next),
                Some(LogWork::Wake) => {}
                other => return other,
            }
        }
    }

    fn execute(&mut self, step: Step) -> Result<(), LogError> {
        match step {
            Step::Write { persist, sync } => {
                let mut log = self.log.lock();
                log.persist(&persist)?;
                if sync {
                    log.wal.sync()?;
                }
            }
            // A send error means that the Raft thread has already stopped.
            Step::Report(number) => drop(self.common.to_raft.send_or_handle(Input::Persisted(number))),
            Step::Install(snapshot) => drop(self.common.to_apply.send(ApplyWork::Install(snapshot))),
            Step::SaveFile(snapshot) => {
                let start = Instant::now();
                let content = wal::snap::encode(&snapshot);
                let encoded = start.elapsed();
                wal::snap::save_encoded(&*self.common.disk, &self.snap_dir, snapshot.position, &content)?;
                self.common.metrics.snapshot_saved(encoded, start.elapsed());
            }
            Step::Record(record) => {
                let index = record.position.index;
                let mut log = self.log.lock();
                log.wal.save_snapshot(&record)?;
                log.wal.release_to(index);
                drop(log);
                // A received database that is still waiting to be installed has an index above the applied index.
                let progress = &self.common.progress;
                progress.obsolete_databases.extend_to(index.min(progress.applied.load(Acquire)));
                log::info!("saved snapshot to disk", "snapshot-index" => index);
            }
        }
        Ok(())
    }
}

/// The reason why the wal thread failed.
#[derive(Debug, thiserror::Error)]
enum LogError {
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Snap(#[from] wal::snap::Error),
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::AtomicU32;

    use env::sim::{SimDisk, Survival};
    use types::{Entry, HardState, LogPosition, MemberId};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// A clock on which every operation takes the same time.
    #[derive(Debug)]
    struct SteppingClock {
        step: Duration,
        readings: AtomicU32,
    }

    impl env::Clock for SteppingClock {
        fn now(&self) -> Duration {
            self.step * self.readings.fetch_add(1, Acquire)
        }

        fn unix(&self) -> Duration {
            Duration::ZERO
        }
    }

    /// The thread that writes the WAL.
    #[derive(Clone, Copy)]
    enum Writer {
        WalThread,
        RaftThread,
    }

    #[test]
    fn the_last_commit_index_survives_a_power_failure_without_another_write() {
        for by in [Writer::WalThread, Writer::RaftThread] {
            assert_eq!(commit_index_after_crash(by, Duration::from_millis(1), Survival::Nothing, |_| {}), 1);
        }
    }

    #[test]
    fn direct_writes_in_quick_succession_cause_no_extra_fsync() {
        let clock = SteppingClock { step: Duration::from_millis(10), readings: AtomicU32::new(0) };
        let (common, mut work) = Common::new(Arc::new(SimDisk::new()), Arc::new(clock), MemberId(1));
        let options = wal::Options { segment_bytes: 1 << 16, no_sync: false };
        let wal = Wal::create(common.disk.clone(), Path::new("wal"), b"", options).unwrap();
        let mut log = writer(wal, &common);

        let mut deadlines = Vec::new();
        for index in 1..=2 {
            for persist in entry_and_commit(index) {
                log.write_directly(&persist, &common).unwrap();
            }
            deadlines.push(log.watch(common.clock.now()).unwrap());
        }

        assert!(matches!(work.log.try_recv(), Some(LogWork::Wake)));
        assert!(work.log.try_recv().is_none());
        for (deadline, durable_commit) in deadlines.into_iter().zip([1, 2]) {
            log.write_commit_index(deadline).unwrap();
            assert_eq!(log.wal.durable_commit(), durable_commit);
        }
    }

    #[test]
    fn on_a_slow_disk_the_last_commit_index_is_written_without_an_fsync() {
        for by in [Writer::WalThread, Writer::RaftThread] {
            assert_eq!(commit_index_after_crash(by, Duration::from_secs(1), Survival::Everything, |_| {}), 1);
            assert_eq!(commit_index_after_crash(by, Duration::from_secs(1), Survival::Nothing, |_| {}), 0);
        }
    }

    #[test]
    fn a_commit_index_that_a_response_waits_for_is_durable_on_any_disk() {
        let respond = |common: &Common| {
            let mut uncommitted = common.sync_commit(2).unwrap();
            common.sync_commit(1).unwrap().blocking_recv().unwrap();
            assert!(uncommitted.try_recv().is_err());
        };

        for sync_time in [1, 1000].map(Duration::from_millis) {
            assert_eq!(commit_index_after_crash(Writer::WalThread, sync_time, Survival::Nothing, respond), 1);
        }
    }

    #[test]
    fn only_the_end_of_the_writer_shortens_the_pause() {
        let (prepare, requests) = bounded(1);
        prepare.send(()).unwrap();
        let end = Instant::now() + PREPARE_PAUSE;
        assert!(pause_until(end, &requests));
        assert!(Instant::now() >= end);

        drop(prepare);
        assert!(!pause_until(Instant::now() + TIMEOUT, &requests));
    }

    #[test]
    fn no_zeros_follow_a_shared_or_huge_batch() {
        for (count, len, expected) in [
            (9, 1 << 10, Prepared::More),
            (8, 4 << 10, Prepared::More),
            (9, 2 << 10, Prepared::Done),
            (1, 255 << 10, Prepared::More),
            (1, 256 << 10, Prepared::Done),
        ] {
            let clock = SteppingClock { step: Duration::ZERO, readings: AtomicU32::new(0) };
            let (common, _work) = Common::new(Arc::new(SimDisk::new()), Arc::new(clock), MemberId(1));
            let options = wal::Options { segment_bytes: 1 << 20, no_sync: false };
            let wal = Wal::create(common.disk.clone(), Path::new("wal"), b"", options).unwrap();
            let mut preparer = wal.preparer();
            let mut log = writer(wal, &common);

            let entry = |index| Entry { index, term: 1, data: vec![1u8; len].into(), ..Entry::default() };
            let batch: Vec<_> = (1..=count).map(entry).collect();
            // A write of only the commit index must not change the decision.
            for (number, entries, commit) in [(1, batch, 0), (2, Vec::new(), count)] {
                let hard_state = Some(HardState { term: 1, vote: 0, commit });
                log.persist(&Persist { number, entries, hard_state, snapshot: None }).unwrap();
            }

            assert_eq!(preparer.step_if_needed().unwrap(), expected, "{count} entries of {len} bytes");
        }
    }

    fn writer(wal: Wal, common: &Common) -> LogWriter {
        let prepare = bounded(1).0;
        let metrics = common.metrics.clone();
        LogWriter { wal, prepare, metrics, rules: WalPlanner::new(0), is_watched: false }
    }

    /// Returns the write of an entry, and the write of its commit index.
    fn entry_and_commit(index: u64) -> [Persist; 2] {
        let entry = Entry { index, term: 1, ..Entry::default() };
        [(vec![entry], index - 1), (Vec::new(), index)].map(|(entries, commit)| {
            let hard_state = Some(HardState { term: 1, vote: 0, commit });
            Persist { number: index + commit, entries, hard_state, snapshot: None }
        })
    }

    fn commit_index_after_crash(
        by: Writer,
        sync_time: Duration,
        survival: Survival,
        before_crash: fn(&Common),
    ) -> u64 {
        let clock = SteppingClock { step: sync_time, readings: AtomicU32::new(0) };
        let disk = SimDisk::new();
        let (common, mut work) = Common::new(Arc::new(disk.clone()), Arc::new(clock), MemberId(1));
        let options = wal::Options { segment_bytes: 1 << 16, no_sync: false };
        let wal = Wal::create(common.disk.clone(), Path::new("wal"), b"", options).unwrap();
        let log = Arc::new(Mutex::new(writer(wal, &common)));
        let thread = LogThread {
            log: log.clone(),
            work: work.log,
            snap_dir: PathBuf::new(),
            backend: Backend::open(common.disk.clone(), Path::new("db"), backend::Options::default())
                .unwrap(),
            common: common.clone(),
        };
        let thread = std::thread::spawn(|| thread.run());
        let deadline = Instant::now() + TIMEOUT;

        for persist in entry_and_commit(1) {
            match by {
                Writer::WalThread => {
                    common.to_log.send(LogWork::Persist(persist)).unwrap();
                    work.raft.recv_until(deadline).unwrap();
                }
                Writer::RaftThread => log.lock().write_directly(&persist, &common).unwrap(),
            }
        }
        while log.lock().wal.buffered_bytes() > 0 {
            assert!(Instant::now() < deadline, "the commit index stays in memory");
            std::thread::yield_now();
        }

        before_crash(&common);
        let restarted = Arc::new(disk.crash(survival));
        let (_, replayed) = Wal::open(restarted, Path::new("wal"), LogPosition::default(), options).unwrap();
        common.to_log.send(LogWork::Stop).unwrap();
        thread.join().unwrap();
        replayed.hard_state.commit
    }
}
