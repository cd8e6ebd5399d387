//! Passes applied entries from the apply thread to the shipper, one batch at a time.
//!
//! The cost for the apply thread is a reference count increment per entry, and a clock read and briefly held locks per
//! batch. The buffer is bounded: when it is full, the oldest batches are dropped, and the shipper later reads them from
//! the WAL. While another member is the shipper, the tap is closed and records only the times of revisions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use backup::Moment;
use mvcc::Store;
use parking_lot::Mutex;
use types::{Entry, LogPosition};

use crate::clocks::Dated;
use crate::entry_times::is_precise;
use crate::full_backup::DbSnapshot;
use crate::revision_times::RevisionTimes;
use crate::{Clocks, Host, panics};

/// The approximate memory that an entry needs in addition to its data, in bytes.
const ENTRY_BYTES: usize = 96;

/// Entries that were applied together.
#[derive(Clone, Debug)]
pub struct Batch {
    /// At least one entry, in log order.
    pub entries: Vec<Entry>,
    /// The store's revision after the last entry.
    pub revision: i64,
    /// When the entries were applied.
    pub time: Dated,
}

impl Batch {
    pub fn first_index(&self) -> u64 {
        self.entries.first().expect("a batch is never empty").index
    }

    pub fn last_index(&self) -> u64 {
        self.entries.last().expect("a batch is never empty").index
    }
}

/// A bounded buffer of applied entries that wait for upload. Clones share the buffer.
#[derive(Clone)]
pub struct Tap {
    shared: Arc<Shared>,
}

struct Shared {
    is_open: AtomicBool,
    /// The last Raft index that may have been applied before this process started. At startup, the apply thread replays
    /// the entries up to this index. They are not buffered for upload, because each batch is labeled with the store's
    /// current revision and the current time, which would be wrong for replayed entries.
    last_replayed_index: u64,
    max_bytes: usize,
    store: Arc<Store>,
    clocks: Arc<Clocks>,
    /// A snapshot of the database, taken at startup or, on a new member, after the first applied batch. It is kept for
    /// use as the archive's first full backup, so that every change since the snapshot can be restored.
    initial_snapshot: Mutex<Option<DbSnapshot>>,
    /// Whether the member has not applied its first entry yet.
    is_new: AtomicBool,
    waiting: Mutex<Waiting>,
    revision_times: Mutex<RevisionTimes>,
}

#[derive(Default)]
struct Waiting {
    batches: VecDeque<Batch>,
    bytes: usize,
}

impl Tap {
    /// Creates a tap that holds at most `max_bytes`. It buffers no entries until `open` is called.
    pub(crate) fn new(
        store: Arc<Store>,
        clocks: Arc<Clocks>,
        max_bytes: usize,
        recovered_index: u64,
    ) -> Self {
        let applied = store.backend().consistent_position().index;
        let is_new = applied == 0;
        // If this fails, the first full backup takes a snapshot of its own, and reports the error.
        let initial_snapshot = if is_new { None } else { DbSnapshot::take(store.backend(), &clocks).ok() };

        let shared = Shared {
            is_open: AtomicBool::new(false),
            last_replayed_index: applied.max(recovered_index),
            max_bytes,
            store,
            clocks,
            initial_snapshot: Mutex::new(initial_snapshot),
            is_new: AtomicBool::new(is_new),
            waiting: Mutex::default(),
            revision_times: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Records a batch of entries. The apply thread calls this after it has applied the whole batch, so that the
    /// store's current revision is the batch's revision.
    pub fn hand_over(&self, entries: &[Entry]) {
        // If recording panics, the panic hook logs it, and the shipper later reads these entries from the WAL.
        let _ = panics::contain(|| self.record(entries));
    }

    fn record(&self, entries: &[Entry]) {
        if entries.is_empty() {
            return;
        }
        self.take_snapshot_of_new_member();

        let Some(entries) = self.just_applied(entries) else { return };
        let time = self.shared.clocks.now();
        let revision = self.shared.store.current_revision();
        if is_precise(time.earliest, time.latest) {
            self.shared.revision_times.lock().record(time.latest, revision);
        } else {
            self.forget_revision_times();
        }

        if self.shared.is_open.load(Relaxed) {
            self.push(Batch { entries: entries.to_vec(), revision, time });
        }
    }

    /// A new member had no data at startup, so its initial snapshot follows its first batch.
    fn take_snapshot_of_new_member(&self) {
        if self.shared.is_new.load(Relaxed) {
            self.shared.is_new.store(false, Relaxed);
            *self.shared.initial_snapshot.lock() =
                DbSnapshot::take(self.shared.store.backend(), &self.shared.clocks).ok();
        }
    }

    /// Returns the entries to which the current time and the store's revision belong, if there are any. The shipper reads
    /// the others from the WAL.
    fn just_applied<'a>(&self, entries: &'a [Entry]) -> Option<&'a [Entry]> {
        let replayed = entries.partition_point(|entry| entry.index <= self.shared.last_replayed_index);
        let new = &entries[replayed..];

        // A database that was received from another member can be ahead of the entries.
        let is_database_ahead = new.last()?.index < self.shared.store.backend().consistent_position().index;
        if is_database_ahead { None } else { Some(new) }
    }

    /// Buffers a batch, and drops the oldest ones that exceed the limit.
    fn push(&self, batch: Batch) {
        let mut evicted = Vec::new();
        let mut waiting = self.shared.waiting.lock();
        waiting.bytes += size(&batch);
        waiting.batches.push_back(batch);
        while waiting.bytes > self.shared.max_bytes {
            let oldest = waiting.batches.pop_front().expect("`bytes` counts only buffered batches");
            waiting.bytes -= size(&oldest);
            evicted.push(oldest);
        }

        // Release the lock before the evicted entries are freed.
        drop(waiting);
    }

    /// Returns the log position and the time of the database snapshot that was taken at startup, or `None` if that
    /// snapshot is no longer held.
    pub(crate) fn initial_position(&self) -> Option<(LogPosition, Moment)> {
        self.shared
            .initial_snapshot
            .lock()
            .as_ref()
            .map(|initial| (initial.snapshot.position(), initial.time))
    }

    /// Removes and returns the initial snapshot, if the tap still holds it.
    pub(crate) fn take_initial_snapshot(&self) -> Option<DbSnapshot> {
        self.shared.initial_snapshot.lock().take()
    }

    /// Starts buffering entries.
    pub(crate) fn open(&self) {
        self.shared.is_open.store(true, Relaxed);
    }

    /// Stops buffering entries, and discards the buffered ones.
    pub(crate) fn close(&self) {
        self.shared.is_open.store(false, Relaxed);
        drop(self.take());
    }

    /// Returns the revision that this member had applied at a recent time.
    pub(crate) fn revision_at(&self, time: Moment) -> Option<i64> {
        self.shared.revision_times.lock().at(time)
    }

    /// Discards the times of the recent revisions, because this member may have applied them late.
    pub(crate) fn forget_revision_times(&self) {
        *self.shared.revision_times.lock() = RevisionTimes::default();
    }

    /// Discards all times that were recorded so far. The shipper then reads the buffered entries from the WAL.
    pub(crate) fn forget_times(&self) {
        drop(self.take());
        self.forget_revision_times();

        let now = self.shared.clocks.now().latest;
        if let Some(initial) = &mut *self.shared.initial_snapshot.lock() {
            initial.time = now;
        }
    }

    /// Returns the store's current revision.
    pub(crate) fn revision(&self) -> i64 {
        self.shared.store.current_revision()
    }

    /// Returns the size of the buffered entries in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.shared.waiting.lock().bytes
    }

    /// Returns the last applied entry and the revision after it, or `None` while an entry is being applied.
    pub(crate) fn applied_position(&self, host: &dyn Host) -> Option<(LogPosition, i64)> {
        // The apply thread updates the backend's position, then the revision, then the applied index. Reading them in
        // the reverse order detects an entry in progress.
        let applied = host.applied_index();
        let revision = self.shared.store.current_revision();
        let position = self.shared.store.backend().consistent_position();
        (position.index == applied).then_some((position, revision))
    }

    /// Removes and returns all buffered batches, in order. Entries may be missing before the first batch or between two
    /// batches.
    pub(crate) fn take(&self) -> VecDeque<Batch> {
        std::mem::take(&mut *self.shared.waiting.lock()).batches
    }
}

fn size(batch: &Batch) -> usize {
    batch.entries.iter().map(|entry| entry.data.len() + ENTRY_BYTES).sum()
}
