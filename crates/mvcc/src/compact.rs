//! Compaction: deletes the records that are only needed for reads below the compaction revision.
//!
//! [`Store::compact`] advances the compacted revision, and reads below it fail from then on. [`Store::compaction_step`]
//! then does the physical work in bounded steps, which the caller spreads over time:
//!
//! 1. Prune the index, a few leaves per lock acquisition.
//! 2. Scan the records up to the compaction revision, 1000 or about 8 MiB per step by default, and delete those that
//!    are no longer in the index.
//! 3. In the last step, write `finishedCompactRev` and cache the hash.
//!
//! There is no separate set of records to keep: a record stays if and only if the pruned index contains it. The caller
//! commits the backend between steps, so that few deletions are pending at a time. It runs jobs one at a time, in the
//! order in which they were created.
//!
//! A damaged leaf is deleted unread if the index needs none of its records. Otherwise the job fails there. It must not
//! continue, because a repair may make the leaf readable again, and its records would then lack their successors.
//!
//! After a crash, `scheduledCompactRev` is greater than `finishedCompactRev`, and [`crate::Restored`] carries a job
//! that restarts the compaction. The scan simply does not find the records that were already deleted.
//!
//! **Source**: etcd `server/storage/mvcc/kvstore_compaction.go`.

use std::ops::ControlFlow;

use backend::{Change, DamagedRecords, WriteSet, schema};
use types::{RecordKey, Revision};

use crate::hash::{HashKv, Hasher};
use crate::index::Pruning;
use crate::record;
use crate::store::{ReadError, Store};

/// The number of index leaves pruned per lock acquisition.
const LEAVES_PER_LOCK: usize = 4;
/// The number of lock acquisitions in one pruning step.
const LOCKS_PER_STEP: usize = 16;
/// The number of records looked up in the index per lock acquisition.
const LOOKUPS_PER_LOCK: usize = 32;
/// The number of keys that are searched for damaged records per lock acquisition.
const KEYS_PER_LOCK: usize = 1000;
/// The default number of records scanned per step, the same as etcd's.
const DEFAULT_BATCH: usize = 1000;
/// A step also ends after this many bytes of records, because a commit rewrites the neighbours of each deleted record.
const MAX_STEP_BYTES: usize = 8 << 20;

/// A compaction that was accepted but whose records are not deleted yet.
#[derive(Debug)]
pub struct CompactionTicket {
    /// Stores `scheduledCompactRev`. Add it to the write set of the Raft entry that requested the compaction.
    pub change: Change,
    /// The job that deletes the records.
    pub job: CompactionJob,
}

/// The physical work of one compaction, and its progress.
#[derive(Clone, Debug)]
pub struct CompactionJob {
    revision: i64,
    previous: i64,
    /// Whether to cache the HashKV result that the job computes. The hash is only cached if the previous compaction
    /// finished, because only then does it cover all records since that compaction.
    store_hash: bool,
    pub(crate) epoch: u64,
    batch: usize,
    pruning: Pruning,
    pruned: bool,
    next: RecordKey,
    hasher: Hasher,
    scanned: usize,
    deleted: usize,
    rewritten_bytes: usize,
    blocking_keys: Vec<Vec<u8>>,
}

/// The result of one compaction step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Whether the job is complete.
    pub finished: bool,
    /// The number of records deleted by this step.
    pub deleted: usize,
    /// Whether this step made changes that need a backend commit.
    pub commit: bool,
}

impl CompactionJob {
    /// Returns whether the index is pruned, so that only the deletion of records remains.
    pub fn is_index_done(&self) -> bool {
        self.pruned
    }

    pub(crate) fn new(revision: i64, previous: i64, store_hash: bool, epoch: u64) -> Self {
        Self {
            revision,
            previous,
            store_hash,
            epoch,
            batch: DEFAULT_BATCH,
            pruning: Pruning::default(),
            pruned: false,
            next: RecordKey::put(Revision::default()),
            hasher: Hasher::new(previous, revision),
            scanned: 0,
            deleted: 0,
            rewritten_bytes: 0,
            blocking_keys: Vec::new(),
        }
    }

    /// Returns whether this job caches a hash that members can compare to detect corruption.
    pub fn leaves_hash(&self) -> bool {
        self.store_hash
    }

    /// Returns the compaction revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the number of records scanned so far.
    pub fn scanned(&self) -> usize {
        self.scanned
    }

    /// Returns the number of records deleted so far.
    pub fn deleted(&self) -> usize {
        self.deleted
    }

    /// Estimates how much the commits of all deletions so far have to write. That is the size of the records that stay
    /// near a deleted one, because a page is rewritten unless all of its records are deleted.
    pub fn rewritten_bytes(&self) -> usize {
        self.rewritten_bytes
    }

    /// Returns the keys that still need the damaged leaf at which the job has failed.
    pub fn blocking_keys(&self) -> &[Vec<u8>] {
        &self.blocking_keys
    }

    /// Sets the number of records per step (`--compaction-batch-limit`).
    #[must_use]
    pub fn with_batch(mut self, records: usize) -> Self {
        self.batch = records.max(1);
        self
    }
}

impl Store {
    /// Advances the compacted revision to `revision`. Reads below it fail from now on.
    pub fn compact(&self, revision: i64) -> Result<CompactionTicket, ReadError> {
        let view = self.backend.view();
        let scheduled = schema::scheduled_compact_revision(&view)?;
        let finished = schema::finished_compact_revision(&view)?;
        let mut state = self.state.write();
        if revision <= state.compacted {
            return Err(ReadError::Compacted);
        }
        if revision > state.current {
            return Err(ReadError::FutureRevision { revision, current: state.current });
        }
        let previous = std::mem::replace(&mut state.compacted, revision);
        let job = CompactionJob::new(revision, previous, scheduled == finished, state.epoch);
        Ok(CompactionTicket { change: schema::set_scheduled_compact_revision(revision), job })
    }

    /// Performs the next step of a job. This may run on any thread, concurrently with readers and the writer.
    pub fn compaction_step(&self, job: &mut CompactionJob) -> Result<Step, ReadError> {
        if !job.pruned {
            self.list_unread(job.revision);
            for _ in 0..LOCKS_PER_STEP {
                let mut state = self.state.write();
                if state.epoch != job.epoch {
                    return Ok(Step { finished: true, deleted: 0, commit: false });
                }
                job.pruned = (0..LEAVES_PER_LOCK).any(|_| state.index.prune(job.revision, &mut job.pruning));
                drop(state);
                if job.pruned {
                    job.hasher.keep_is_empty = !job.pruning.kept_any;
                    break;
                }
            }
            return Ok(Step { finished: false, deleted: 0, commit: false });
        }
        self.scan_step(job)
    }

    fn scan_step(&self, job: &mut CompactionJob) -> Result<Step, ReadError> {
        let view = self.backend.view();
        let mut set = WriteSet::default();
        let mut scanned = 0;
        let mut scanned_bytes = 0;
        let mut is_at_end = false;
        let (records, mut failure) = match view.records_from(job.next, Revision::new(job.revision, i64::MAX))
        {
            Ok(records) => (Some(records), None),
            Err(error) => (None, Some(error)),
        };
        let mut records = records.into_iter().flatten();
        while !is_at_end && scanned < job.batch && scanned_bytes < MAX_STEP_BYTES {
            let limit = LOOKUPS_PER_LOCK.min(job.batch - scanned);
            let batch = records.by_ref().take(limit);
            let batch: Vec<_> =
                batch.map_while(|record| record.map_err(|error| failure = Some(error)).ok()).collect();
            let user_keys = batch.iter().map(|(key, value)| {
                record::key_of(value)
                    .map_err(|source| ReadError::Malformed { revision: key.revision, source })
            });
            let user_keys = user_keys.collect::<Result<Vec<_>, _>>()?;

            let state = self.state.read();
            if state.epoch != job.epoch {
                return Ok(Step { finished: true, deleted: 0, commit: false });
            }
            state.index.prefetch(&user_keys);

            let deleted_before = set.record_deletes.len();
            let mut remaining_bytes = 0;
            let mut are_kept = [false; LOOKUPS_PER_LOCK];
            for (((key, value), user_key), is_kept) in batch.iter().zip(user_keys).zip(&mut are_kept) {
                let entry = state.index.entry(user_key);
                let kept = entry.and_then(|entry| entry.kept_by_compaction(job.revision));
                *is_kept = kept.is_some_and(|kept| kept.revision() == key.revision);
                if entry.is_some_and(|entry| entry.contains(key.revision)) {
                    remaining_bytes += value.len();
                } else {
                    set.record_deletes.push(*key);
                }
                job.next = RecordKey::put(Revision::new(key.revision.main, key.revision.sub + 1));
            }
            drop(state);
            if set.record_deletes.len() > deleted_before {
                job.rewritten_bytes += remaining_bytes;
            }

            // Hashing reads all of each value, possibly from the disk. Writes must not wait for that.
            for ((key, value), is_kept) in batch.iter().zip(are_kept) {
                job.hasher.feed(*key, value, || is_kept);
                scanned_bytes += value.len();
            }
            scanned += batch.len();
            is_at_end = batch.len() < limit;
        }

        let discarded = failure.map(|error| self.pass_damage(job, &view, error)).transpose()?;
        let finished = is_at_end && discarded.is_none();
        let deleted = set.record_deletes.len();
        job.scanned += scanned;
        job.deleted += deleted;
        if finished {
            set.changes.push(schema::set_finished_compact_revision(job.revision));
        }
        let commit = set.operations() > 0 || discarded.is_some();
        let state = self.state.read();
        if state.epoch != job.epoch {
            // A snapshot from the leader has replaced the store since this job started. The deletions refer to the old
            // database, so discard them and end the job.
            return Ok(Step { finished: true, deleted: 0, commit: false });
        }
        self.backend.append(set);
        if let Some(records) = discarded {
            self.backend.discard(records);
        }
        drop(state);
        if finished && job.store_hash {
            self.store_hash(HashKv {
                hash: job.hasher.finish(),
                compact_revision: job.previous,
                hash_revision: job.revision,
                current_revision: 0,
            });
        }
        Ok(Step { finished, deleted, commit })
    }

    /// Moves `job` past the leaf at which its scan has failed with `error`, if no record in that leaf is needed.
    fn pass_damage(
        &self,
        job: &mut CompactionJob,
        view: &backend::View,
        error: backend::Error,
    ) -> Result<DamagedRecords, backend::Error> {
        let damaged = error.damaged_page().and_then(|_| view.next_damaged_records(job.next));
        // The scan has handled all records before the leaf only if it has failed at this one.
        let is_cause =
            |records: &DamagedRecords| error.damaged_page().is_some_and(|cause| cause.page == records.page());
        let Some(damaged) = damaged.filter(is_cause) else { return Err(error) };

        job.blocking_keys = self.keys_that_need(&damaged);
        if !job.blocking_keys.is_empty() {
            return Err(error);
        }

        job.next = damaged.keys.end;
        // The hashes of the other members cover these records.
        job.store_hash = false;
        Ok(damaged)
    }

    fn keys_that_need(&self, damaged: &DamagedRecords) -> Vec<Vec<u8>> {
        let revisions = damaged.keys.start.revision..damaged.keys.end.revision;
        let mut keys = Vec::new();
        let mut from = Vec::new();
        loop {
            let mut seen = 0;
            let rest = self.state.read().index.walk_entries(&from, |key, entry| {
                let mut is_needed = false;
                entry.for_each_stamp(|stamp| is_needed |= revisions.contains(&stamp.revision()));
                keys.extend(is_needed.then(|| key.to_vec()));

                seen += 1;
                if seen == KEYS_PER_LOCK {
                    ControlFlow::Break(key.successor())
                } else {
                    ControlFlow::Continue(())
                }
            });
            let ControlFlow::Break(next) = rest else { return keys };
            from = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::Backend;
    use env::sim::SimDisk;
    use types::LeaseId;

    use super::*;

    #[test]
    fn a_step_covers_fewer_records_if_they_are_large() {
        let backend = Backend::open(Arc::new(SimDisk::new()), "db".as_ref(), backend::Options::default());
        let store = Store::open(backend.unwrap()).unwrap().0;
        for _ in 0..100 {
            let mut txn = store.write();
            txn.put("key".into(), vec![7; 150_000].into(), LeaseId(0)).unwrap();
            txn.commit(WriteSet::default());
        }

        let mut job = store.compact(101).unwrap().job;
        let steps = [(); 3].map(|()| store.compaction_step(&mut job).unwrap());
        assert_eq!(steps.map(|step| (step.deleted, step.finished)), [(0, false), (64, false), (35, true)]);
    }

    #[test]
    fn only_the_neighbours_of_deleted_records_count_as_rewritten() {
        // Each case overwrites every `stride`th of the first `count` keys.
        for (count, stride, rewritten) in [(0, 1, 0), (64, 1, 0), (1, 1, 31), (128, 2, 64)] {
            let backend = Backend::open(Arc::new(SimDisk::new()), "db".as_ref(), backend::Options::default());
            let store = Store::open(backend.unwrap()).unwrap().0;
            let mut revision = 1;
            for key in (0..128).chain((0..count).step_by(stride)) {
                let mut txn = store.write();
                txn.put(format!("{key:03}").into(), vec![7; 10_000].into(), LeaseId(0)).unwrap();
                txn.commit(WriteSet::default());
                revision += 1;
            }

            let mut job = store.compact(revision).unwrap().job;
            while !store.compaction_step(&mut job).unwrap().finished {}
            assert_eq!(job.rewritten_bytes() / 10_000, rewritten, "{count} keys");
        }
    }
}
