//! Rebuilds the store's state from the stored records, at startup and for a database received from the leader.
//!
//! The records are divided into slices of consecutive revisions. Each round has two steps, and both run in parallel:
//! 1. Read some slices, and sort each into a run ([`crate::index::bulk`]).
//! 2. Merge these runs with the result of the earlier rounds, separately for each range of keys.
//!
//! A key occupies memory once in every run that contains it, so merging only at the end would need too much memory for
//! keys with many revisions. Instead, a round ends when its runs take half as much memory as the leaves of the merged
//! result. That bounds the extra memory. It also keeps the time linear, because the cost of a merge is proportional to
//! the records that its round has read.
//!
//! This method requires readable records in ascending order. If a slice shows otherwise, the database is damaged, and
//! all records are read again and inserted one by one. That finds the first damaged record.
//!
//! The caller provides the threads ([`Threads`]). Their number and timing do not affect the contents of the result.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use backend::{Backend, View, schema};
use bytes::Bytes;
use parking_lot::Mutex;
use types::{LeaseId, RecordKey, Revision};

use crate::compact::CompactionJob;
use crate::index::bulk::{self, Batch, Run};
use crate::index::{Index, MAX_SUB, Stamp};
use crate::record::{self, RecordFields};
use crate::store::{ReadError, Restored, State};

/// The number of slices that each thread reads, on average, between two progress reports.
const SLICES_PER_REPORT: usize = 16;
/// The number of records between two progress reports when they are inserted one by one.
const RECORDS_PER_REPORT: usize = 1 << 16;
/// The most key bytes in a batch. Only a database with very long keys exceeds this. Its records are inserted one by
/// one, because a batch holds a copy of the key for each record.
const MAX_BATCH_KEY_BYTES: usize = 4 << 20;
/// The number of key ranges per thread in a merge. With several ranges each, the threads finish at about the same time.
const RANGES_PER_THREAD: usize = 4;
const LAST_REVISION: Revision = Revision::new(i64::MAX, i64::MAX);

/// The threads on which a store rebuilds its index.
pub trait Threads: std::fmt::Debug + Send + Sync {
    /// Returns the number of threads that can run at the same time.
    fn count(&self) -> usize;

    /// Calls `work` once on each of at most `count` threads, and returns when all calls have returned. It must make at
    /// least one call, for which it may use the calling thread.
    fn run(&self, count: usize, work: &(dyn Fn() + Sync));
}

/// Does all work on the calling thread.
#[derive(Debug)]
pub(crate) struct CallingThread;

impl Threads for CallingThread {
    fn count(&self) -> usize {
        1
    }

    fn run(&self, _: usize, work: &(dyn Fn() + Sync)) {
        work();
    }
}

/// The sizes of the units of work. Tests use small ones.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// The number of database leaf pages in a slice.
    slice_pages: usize,
    /// The maximum number of records that are sorted at once.
    batch_records: usize,
    /// The memory that the runs of a round may take while the merged result is still small. Must not be 0.
    round_bytes: usize,
    /// One thread is used for each this many slices. A thread needs a few megabytes, which a member with a small
    /// database and a tight memory limit may not have for every core of its machine.
    slices_per_thread: usize,
}

const SIZES: Sizes =
    Sizes { slice_pages: 512, batch_records: 1 << 14, round_bytes: 2 << 20, slices_per_thread: 16 };

/// A key, the lease of one of its records, and the revision of that record.
type Leased = (Bytes, LeaseId, Revision);

/// The key of a record and the address of its value. The key alone can occur twice in a damaged database.
type RecordIdentity = (RecordKey, usize);

/// The result of reading all records.
struct Loaded {
    index: Index,
    attachments: Vec<(Bytes, LeaseId)>,
    /// The revision of the last record.
    last: Option<Revision>,
}

/// The result of reading one slice.
#[derive(Default)]
struct Slice {
    runs: Vec<Run>,
    leased: Vec<Leased>,
    /// The record at which reading started, and the one at which it stopped, which belongs to the next slice.
    start: Option<RecordIdentity>,
    stop: Option<RecordIdentity>,
    last: Option<Revision>,
}

/// Builds the state from all records. `report_progress` receives the fraction of the records read so far.
pub(crate) fn restore(
    backend: &Backend,
    threads: &dyn Threads,
    report_progress: &mut dyn FnMut(f64),
) -> Result<(State, Restored), ReadError> {
    let view = backend.view();
    let compacted = schema::finished_compact_revision(&view)?.unwrap_or(-1);
    let scheduled = schema::scheduled_compact_revision(&view)?.unwrap_or(0);
    let Loaded { index, attachments, last } = load(&view, SIZES, threads, report_progress)?;
    let current = last.map_or(1, |last| last.main).max(compacted).max(scheduled);
    // A compaction is unfinished if it was scheduled but not completed. As in etcd, a compaction at revision 0 is not
    // resumed, because it would delete nothing.
    let unfinished = scheduled > compacted.max(0);
    let resume_compaction = unfinished.then(|| CompactionJob::new(scheduled, compacted, false, 0));
    let compacted = if unfinished { scheduled } else { compacted };
    Ok((
        State { index, current, compacted, epoch: 0, uncommitted: Vec::new(), bookmarks: Default::default() },
        Restored { attachments, resume_compaction },
    ))
}

fn load(
    view: &View,
    sizes: Sizes,
    threads: &dyn Threads,
    report_progress: &mut dyn FnMut(f64),
) -> Result<Loaded, ReadError> {
    match load_in_slices(view, sizes, threads, report_progress) {
        Some(loaded) => Ok(loaded),
        None => load_one_by_one(view, report_progress),
    }
}

/// Sorts and merges the records in parallel. Returns `None` if they must be inserted one by one instead.
fn load_in_slices(
    view: &View,
    sizes: Sizes,
    threads: &dyn Threads,
    report_progress: &mut dyn FnMut(f64),
) -> Option<Loaded> {
    let bounds = view.record_bounds(sizes.slice_pages).ok().filter(|bounds| bounds.is_sorted())?;
    let (count, mut done) = (bounds.len() + 1, 0);
    let pool = Pool { threads, count: threads.count().min(count / sizes.slices_per_thread).max(1) };
    let (mut merged, mut leased, mut stop, mut last) = (Run::default(), Vec::new(), None, None);
    let spare_batches = Mutex::new(Vec::new());
    while done < count {
        let (budget, used) = (sizes.round_bytes.max(merged.leaf_bytes() / 2), AtomicUsize::new(0));
        let is_within_budget = || used.load(Relaxed) < budget;
        let read = |number: usize| {
            let from = number.checked_sub(1).map_or_else(Revision::default, |before| bounds[before]);
            let mut batch = spare_batches.lock().pop().unwrap_or_default();
            let slice = read_slice(view, from, bounds.get(number).copied(), sizes, &mut batch)?;
            spare_batches.lock().push(batch);
            used.fetch_add(
                slice.runs.iter().map(|run| run.leaf_bytes() + run.history_bytes()).sum(),
                Relaxed,
            );
            Some(slice)
        };
        let mut runs = vec![merged];
        while done < count && is_within_budget() {
            let end = count.min(done + SLICES_PER_REPORT * pool.count);
            for slice in pool.map((done..end).take_while(|_| is_within_budget()), read) {
                // In a damaged database, the search for the start of a slice can arrive at the wrong record.
                let slice = slice.filter(|slice| done == 0 || slice.start == stop)?;
                runs.extend(slice.runs);
                leased.push(slice.leased);
                (stop, last) = (slice.stop, slice.last.or(last));
                done += 1;
            }
            report_progress(done as f64 / count as f64);
        }
        merged = merge(runs, pool);
    }
    Some(finish(merged.into_index(), leased, last, pool))
}

/// Inserts each record into the index in turn.
fn load_one_by_one(view: &View, report_progress: &mut dyn FnMut(f64)) -> Result<Loaded, ReadError> {
    let (mut index, mut leased, mut last) = (Index::default(), Vec::new(), None);
    let newest = view.last_committed()?.map_or(1, |revision| revision.main.max(1));
    for (count, item) in view.records(Revision::default(), LAST_REVISION)?.enumerate() {
        let (key, value) = item?;
        let revision = key.revision;
        if (count + 1).is_multiple_of(RECORDS_PER_REPORT) {
            report_progress((revision.main as f64 / newest as f64).min(1.0));
        }
        let (stamp, fields) = parse(key, &value)?;
        if !index.restore(fields.key, stamp, fields.create_revision, fields.version) {
            return Err(ReadError::ImpossibleRevision { revision });
        }
        if stamp.is_leased() {
            leased.push((Bytes::copy_from_slice(fields.key), LeaseId(fields.lease), revision));
        }
        last = Some(revision);
    }
    Ok(finish(index, vec![leased], last, Pool { threads: &CallingThread, count: 1 }))
}

/// Validates a record, and returns its index reference and its fields.
#[inline]
fn parse(key: RecordKey, value: &[u8]) -> Result<(Stamp, RecordFields<'_>), ReadError> {
    let RecordKey { revision, tombstone } = key;
    if revision.main <= 0 || !(0..=MAX_SUB).contains(&revision.sub) {
        return Err(ReadError::ImpossibleRevision { revision });
    }
    let fields = record::parse(value).map_err(|source| ReadError::Malformed { revision, source })?;
    let stamp = match tombstone {
        true => Stamp::tombstone(revision),
        false => Stamp::put(revision, fields.lease != 0).with_record_len(value.len()),
    };
    Ok((stamp, fields))
}

/// Reads the records from revision `from` up to, but excluding, revision `end`. Returns `None` if a record is damaged
/// or out of order, or if the keys are too long. `batch` must be empty, and is empty again after a success.
fn read_slice(
    view: &View,
    from: Revision,
    end: Option<Revision>,
    sizes: Sizes,
    batch: &mut Batch,
) -> Option<Slice> {
    let mut slice = Slice::default();
    for item in view.records(from, LAST_REVISION).ok()? {
        let (key, value) = item.ok()?;
        let identity = (key, value.as_ptr().addr());
        slice.start.get_or_insert(identity);
        if end.is_some_and(|end| key.revision >= end) {
            slice.stop = Some(identity);
            break;
        }
        if Some(key.revision) <= slice.last || batch.key_bytes() > MAX_BATCH_KEY_BYTES {
            return None;
        }
        let (stamp, fields) = parse(key, &value).ok()?;
        if batch.len() == sizes.batch_records {
            slice.add(batch);
        }
        batch.push(stamp, &fields);
        slice.last = Some(key.revision);
    }
    slice.add(batch);
    Some(slice)
}

impl Slice {
    fn add(&mut self, batch: &mut Batch) {
        let leased =
            |key: &[u8], lease, revision| self.leased.push((Bytes::copy_from_slice(key), lease, revision));
        self.runs.push(batch.sort(leased));
    }
}

/// Merges runs, which must be ordered from the oldest records to the newest.
fn merge(runs: Vec<Run>, pool: Pool<'_>) -> Run {
    if pool.count == 1 {
        return Run::merge(runs);
    }
    let parts = bulk::partition(runs, pool.count * RANGES_PER_THREAD);
    Run::concat(pool.map(parts.into_iter(), Run::merge))
}

fn finish(index: Index, leased: Vec<Vec<Leased>>, last: Option<Revision>, pool: Pool<'_>) -> Loaded {
    // Only the newest record of a key determines its lease.
    let leased = pool.map(leased.into_iter(), |mut leased| {
        leased.retain(|(key, _, revision)| {
            index.entry(key).is_some_and(|entry| entry.last().revision() == *revision)
        });
        leased
    });
    let mut attachments = Vec::with_capacity(leased.iter().map(Vec::len).sum());
    attachments.extend(leased.into_iter().flatten().map(|(key, lease, _)| (key, lease)));
    Loaded { index, attachments, last }
}

/// The threads of one rebuild.
#[derive(Clone, Copy)]
struct Pool<'a> {
    threads: &'a dyn Threads,
    count: usize,
}

impl Pool<'_> {
    /// Calls `work` for each job on any of the threads, and returns the results in the order of the jobs. A job is
    /// taken from `jobs` only when a thread is ready for it.
    fn map<J, R: Send>(self, jobs: impl Iterator<Item = J> + Send, work: impl Fn(J) -> R + Sync) -> Vec<R> {
        let (jobs, results) = (Mutex::new(jobs.fuse().enumerate()), Mutex::new(Vec::new()));
        let next = || jobs.lock().next();
        self.threads.run(self.count, &|| {
            while let Some((number, job)) = next() {
                let result = work(job);
                results.lock().push((number, result));
            }
        });
        assert!(next().is_none(), "`Threads::run` must call its argument");
        let mut results = results.into_inner();
        results.sort_unstable_by_key(|(number, _)| *number);
        results.into_iter().map(|(_, result)| result).collect()
    }
}

#[cfg(test)]
mod tests;
