//! Rebuilds the store's state from the stored records, at startup and for a database received from the leader.
//!
//! The records are divided into slices of consecutive revisions. Each round has two steps, and both run in parallel:
//! 1. Read some slices, and sort each into a run ([`crate::index::bulk`]).
//! 2. Merge these runs with the result of the earlier rounds, separately for each range of keys.
//!
//! A key occupies memory once in every run that contains it, so merging only at the end would need too much memory for
//! keys with many revisions. Instead, each round reads half as many slices as all earlier rounds together. An entry is
//! then merged three times on average, whatever the size of the database.
//!
//! The caller provides the threads ([`Threads`]). Their number and timing do not affect the contents of the result.

use backend::{Backend, View, schema};
use bytes::Bytes;
use parking_lot::Mutex;
use types::{LeaseId, RecordKey, Revision};

use crate::compact::CompactionJob;
use crate::index::bulk::{self, Batch, Run};
use crate::index::{Index, MAX_SUB, Stamp};
use crate::record;
use crate::store::{ReadError, Restored, State};

/// The number of slices that each thread reads, on average, between two progress reports.
const SLICES_PER_REPORT: usize = 16;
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
    /// The minimum number of slices in a round.
    round_slices: usize,
}

const SIZES: Sizes = Sizes { slice_pages: 512, batch_records: 1 << 15, round_slices: 32 };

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
        State { index, current, compacted, epoch: 0, uncommitted: Vec::new() },
        Restored { attachments, resume_compaction },
    ))
}

fn load(
    view: &View,
    sizes: Sizes,
    threads: &dyn Threads,
    report_progress: &mut dyn FnMut(f64),
) -> Result<Loaded, ReadError> {
    let bounds = view.record_bounds(sizes.slice_pages).unwrap_or_default();
    if let Some(loaded) = load_slices(view, &bounds, sizes, threads, report_progress)? {
        return Ok(loaded);
    }
    // In a damaged database, a search for the start of a slice can arrive at the wrong record. Read all records as one
    // slice, which needs no search.
    let whole = read_slice(view, Revision::default(), None, sizes)?;
    Ok(finish(merge(whole.runs, threads), vec![whole.leased], whole.last, threads))
}

/// Reads the slices between `bounds`. Returns `None` if a slice does not start where the previous one stopped.
fn load_slices(
    view: &View,
    bounds: &[Revision],
    sizes: Sizes,
    threads: &dyn Threads,
    report_progress: &mut dyn FnMut(f64),
) -> Result<Option<Loaded>, ReadError> {
    let read = |number: usize| {
        let from = number.checked_sub(1).map_or_else(Revision::default, |before| bounds[before]);
        read_slice(view, from, bounds.get(number).copied(), sizes)
    };
    let (count, mut done) = (bounds.len() + 1, 0);
    let (mut merged, mut leased, mut stop, mut last) = (Run::default(), Vec::new(), None, None);
    while done < count {
        let round_end = count.min(done + sizes.round_slices.max(done / 2));
        let mut runs = vec![merged];
        while done < round_end {
            let end = round_end.min(done + SLICES_PER_REPORT * threads.count().max(1));
            for slice in map(threads, (done..end).collect(), read) {
                let slice = match slice {
                    Ok(slice) if done == 0 || slice.start == stop => slice,
                    Err(error) if count == 1 => return Err(error),
                    // An error may hide a wrong start, so only a sequential read finds the first damaged record.
                    _ => return Ok(None),
                };
                runs.extend(slice.runs);
                leased.push(slice.leased);
                (stop, last) = (slice.stop, slice.last.or(last));
                done += 1;
            }
            report_progress(done as f64 / count as f64);
        }
        merged = merge(runs, threads);
    }
    Ok(Some(finish(merged, leased, last, threads)))
}

/// Reads the records from revision `from` up to, but excluding, revision `end`.
fn read_slice(view: &View, from: Revision, end: Option<Revision>, sizes: Sizes) -> Result<Slice, ReadError> {
    let (mut slice, mut batch) = (Slice::default(), Batch::default());
    for item in view.records(from, LAST_REVISION)? {
        let (key, value) = item?;
        let RecordKey { revision, tombstone } = key;
        let identity = (key, value.as_ptr().addr());
        slice.start.get_or_insert(identity);
        if end.is_some_and(|end| revision >= end) {
            slice.stop = Some(identity);
            break;
        }
        if revision.main <= 0 || !(0..=MAX_SUB).contains(&revision.sub) {
            return Err(ReadError::ImpossibleRevision { revision });
        }
        let fields = record::parse(&value).map_err(|source| ReadError::Malformed { revision, source })?;
        let stamp = match tombstone {
            true => Stamp::tombstone(revision),
            false => Stamp::put(revision, fields.lease != 0).with_record_len(value.len()),
        };
        if batch.len() == sizes.batch_records {
            slice.add(&mut batch);
        }
        batch.push(stamp, &fields);
        slice.last = Some(revision);
    }
    slice.add(&mut batch);
    Ok(slice)
}

impl Slice {
    fn add(&mut self, batch: &mut Batch) {
        let leased =
            |key: &[u8], lease, revision| self.leased.push((Bytes::copy_from_slice(key), lease, revision));
        self.runs.push(batch.sort(leased));
    }
}

/// Merges runs, which must be ordered from the oldest records to the newest.
fn merge(runs: Vec<Run>, threads: &dyn Threads) -> Run {
    // Two runs occur only in a small database, or at the very end of a large one.
    if threads.count() <= 1 || runs.len() <= 2 {
        return Run::merge(runs);
    }
    Run::concat(map(threads, bulk::partition(runs, threads.count() * RANGES_PER_THREAD), Run::merge))
}

fn finish(merged: Run, leased: Vec<Vec<Leased>>, last: Option<Revision>, threads: &dyn Threads) -> Loaded {
    let index = merged.into_index();
    // Only the newest record of a key determines its lease.
    let leased = map(threads, leased, |mut leased| {
        leased.retain(|(key, _, revision)| {
            index.entry(key).is_some_and(|entry| entry.last().revision() == *revision)
        });
        leased
    });
    let attachments = leased.into_iter().flatten().map(|(key, lease, _)| (key, lease)).collect();
    Loaded { index, attachments, last }
}

/// Calls `work` for each job on any of the threads, and returns the results in the order of the jobs.
fn map<J: Send, R: Send>(threads: &dyn Threads, jobs: Vec<J>, work: impl Fn(J) -> R + Sync) -> Vec<R> {
    let count = jobs.len();
    let (jobs, results) = (Mutex::new(jobs.into_iter().enumerate()), Mutex::new(Vec::with_capacity(count)));
    let next = || jobs.lock().next();
    threads.run(threads.count().min(count).max(1), &|| {
        while let Some((number, job)) = next() {
            let result = work(job);
            results.lock().push((number, result));
        }
    });
    let mut results = results.into_inner();
    assert_eq!(results.len(), count, "`Threads::run` must call its argument");
    results.sort_unstable_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests;
