//! Streaming ranges, whose records are fetched while the response is being sent.
//!
//! The index stores the length of each record, so [`Store::begin_range`] can compute the size of the response without
//! reading the backend. It fetches only the first part and leaves the others to [`UnreadRange::next`]. However large
//! the response is, only one part has to be in memory at a time.
//!
//! A record is *listed* once its index reference (its `Stamp`) has been copied into the range's own queue. Fetching a
//! listed record no longer needs the index.
//!
//! - All parts come from one backend view, whose pages are not reused while the [`UnreadRange`] exists.
//! - A compaction removes old revisions from the index. It first copies the index references that are still needed into
//!   the queue of each range that reads below the compaction revision ([`Store::list_unread`]). This costs 16 bytes per
//!   record.
//! - When a snapshot from the leader replaces the store, the old index is kept until the remaining records are listed.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use backend::View;
use env::scheduler::YieldTimer;
use parking_lot::Mutex;

use super::{
    CHUNK_KEYS, GROUP_RECORDS, MAX_RESTARTS, Page, RangeQuery, RangeResult, RecordSource, Selection,
    SortTarget, select, with_prefetch,
};
use crate::index::Stamp;
use crate::kvs::{EncodedKvs, KvsBuilder, entry_len};
use crate::record::MalformedRecord;
use crate::store::{ReadError, State, Store};

/// While a streaming range computes its response size, it remembers the revisions of about this many records. Any
/// further records must be looked up in the index again when they are sent.
const LISTED: usize = 16 << 10;

/// The part of a range that has not been fetched yet.
pub struct UnreadRange {
    store: Arc<Store>,
    view: Arc<View>,
    len: usize,
    bytes: usize,
    plan: Arc<Plan>,
    /// Yields the CPU periodically while records are fetched. The timer is kept from one part of the response to the
    /// next, because a single part takes less time than the interval between two yields.
    yield_timer: YieldTimer,
}

/// Limits how much one call fetches from a streaming range, for a caller that must not block for long.
#[derive(Clone, Copy, Debug)]
pub struct Portion {
    pub records: usize,
    /// The maximum total size of the records, as counted by [`EncodedKvs::range_response_len`].
    pub bytes: usize,
    /// The size limit for the first record of the fetch. If that record is larger than `bytes` but within this limit,
    /// it is fetched on its own.
    pub lone_bytes: usize,
}

/// How the store's lock is held while the size of a range is computed.
#[derive(Clone, Copy)]
enum LockMode {
    InChunks,
    /// The lock is held for the whole walk, which is abandoned after `keys` keys.
    Throughout {
        keys: usize,
    },
}

/// The query of a streaming range, and how far it has been read. A compaction accesses it too, to look up the range's
/// remaining records before it removes them from the index.
#[derive(Debug)]
struct Plan {
    query: RangeQuery,
    rest: Mutex<Rest>,
}

#[derive(Debug)]
struct Rest {
    /// The revision being read.
    at: i64,
    /// The value of `State::epoch` when the range started. It changes if a snapshot replaces the store.
    epoch: u64,
    /// The index references of the records to fetch next, in key order.
    listed: VecDeque<Stamp>,
    /// The number of remaining records that are not in `listed` yet and must still be looked up in the index.
    unlisted: usize,
    /// The key at which to resume the index walk for the records that are not in `listed` yet.
    from: Option<Vec<u8>>,
}

/// The registry of streaming ranges that still have to look up some of their records in the index.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    plans: Mutex<Vec<Weak<Plan>>>,
    /// The state of the store before a snapshot replaced it. It is kept until the ranges that started on that state
    /// have looked up all their remaining records in its index.
    replaced: Mutex<Option<Arc<State>>>,
}

impl RangeQuery {
    /// Returns whether the response can be streamed. That requires the query to return whole records, exactly as
    /// stored, in key order.
    pub fn is_streamable(&self) -> bool {
        let is_in_order = self.has_index_order() && self.sort_target == SortTarget::Key;
        is_in_order && !self.keys_only && !self.count_only
    }
}

impl Store {
    /// Like [`Store::range`], but returns only the first part of a large result. The [`UnreadRange`] fetches the rest.
    pub fn begin_range(
        self: &Arc<Self>,
        query: &RangeQuery,
    ) -> Result<(RangeResult, Option<UnreadRange>), ReadError> {
        if !query.is_streamable() {
            return Ok((self.range(query)?, None));
        }
        self.counters.ranges.fetch_add(1, Relaxed);
        for attempt in 0.. {
            let lock_mode = if attempt < MAX_RESTARTS {
                LockMode::InChunks
            } else {
                LockMode::Throughout { keys: usize::MAX }
            };
            if let Some((result, mut unread)) = self.measure(query, lock_mode)? {
                let kvs = unread.next()?;
                return Ok(unread.with_first_part(RangeResult { kvs, ..result }));
            }
        }
        unreachable!("a read that holds the lock throughout never restarts")
    }

    /// Like [`Store::begin_range`], but only if computing the size of the range visits at most `keys` index keys, and
    /// its first part fits in `portion`. Otherwise returns `None` without fetching any record.
    pub fn begin_range_within(
        self: &Arc<Self>,
        query: &RangeQuery,
        keys: usize,
        portion: Portion,
    ) -> Result<Option<(RangeResult, Option<UnreadRange>)>, ReadError> {
        let begin = || {
            let Some((result, mut unread)) = self.measure(query, LockMode::Throughout { keys })? else {
                return Ok(None);
            };
            Ok(unread.next_within(portion)?.map(|kvs| unread.with_first_part(RangeResult { kvs, ..result })))
        };
        let begun = if query.is_streamable() { begin() } else { Ok(None) };
        if !matches!(begun, Ok(None)) {
            self.counters.ranges.fetch_add(1, Relaxed);
        }
        begun
    }

    /// Computes the number and total size of the records in a range. Returns `None` in these cases:
    /// - The walk would visit more keys than `lock_mode` allows.
    /// - While the lock was released, the revision was compacted or a snapshot replaced the store.
    fn measure(
        self: &Arc<Self>,
        query: &RangeQuery,
        lock_mode: LockMode,
    ) -> Result<Option<(RangeResult, UnreadRange)>, ReadError> {
        let mut state = self.state.read();
        let at = state.resolve(query.revision)?;
        if let LockMode::Throughout { keys } = lock_mode {
            // For a read at an older revision, computing `count` requires a walk to a bookmark or to the end of the
            // range. That walk visits at least the keys that exist now, so give up early if there are too many of them.
            let is_counted = at < state.current && !query.without_total;
            let before_bookmark =
                Page::begin(&state, query, at).and_then(|page| page.before_bookmark(&query.range));
            let counted = before_bookmark.as_ref().unwrap_or(&query.range);
            if query.visits_more_than(keys, &state, at)
                || (is_counted && state.index.count_live(counted) > keys)
            {
                return Ok(None);
            }
        }
        let (epoch, revision, view) = (state.epoch, state.current, self.backend.view());
        let mut rest = Rest { at, epoch, listed: VecDeque::new(), unlisted: 0, from: None };
        let (mut len, mut bytes) = (0, 0);
        let (mut selection, mut yield_timer) = (Selection::default(), YieldTimer::default());
        let mut from = None;
        loop {
            let next = select(&state, query, at, from.as_deref(), CHUNK_KEYS, &mut selection);
            // One record beyond the limit may have been selected, only to find out whether the response must set
            // `more`. Drop that record.
            selection.records.truncate(query.limit() - len);
            len += selection.records.len();
            bytes +=
                selection.records.iter().map(|one| entry_len(one.found.record_len as usize)).sum::<usize>();
            if bytes > query.most_bytes {
                return Err(ReadError::TooLong { most_bytes: query.most_bytes });
            }
            if rest.listed.len() >= LISTED && rest.from.is_none() {
                rest.from = from;
            }
            match rest.from {
                None => rest.listed.extend(selection.records.drain(..).map(|one| one.found.stamp())),
                Some(_) => rest.unlisted += selection.records.drain(..).len(),
            }
            if next.is_none() {
                break;
            }
            from = next;
            let gives_up = match lock_mode {
                LockMode::Throughout { keys } => selection.visited >= keys,
                LockMode::InChunks => {
                    drop(state);
                    yield_timer.yield_if_due();
                    state = self.state.read();
                    state.epoch != epoch || state.compacted > at
                }
            };
            if gives_up {
                return Ok(None);
            }
        }
        let needs_index = rest.unlisted > 0;
        let plan = Arc::new(Plan { query: query.clone(), rest: Mutex::new(rest) });
        if needs_index {
            // Register this range before releasing the store's lock. A later compaction then finds the range, and looks
            // up its remaining records before removing them from the index.
            self.unread.add(&plan);
        }
        drop(state);
        let (count, more) = (selection.count as i64, selection.taken > query.limit());
        let result = RangeResult { kvs: EncodedKvs::default(), count, more, revision };
        Ok(Some((result, UnreadRange { store: self.clone(), view, len, bytes, plan, yield_timer })))
    }

    /// Returns how many records the streaming ranges that read below `revision` still have to look up in the index. A
    /// compaction at `revision` must do these lookups for them before it prunes the index.
    pub fn unread_below(&self, revision: i64) -> usize {
        let unlisted = |plan: &Arc<Plan>| {
            let rest = plan.rest.lock();
            if rest.at < revision { rest.unlisted } else { 0 }
        };
        self.unread.all().iter().map(unlisted).sum()
    }

    /// Looks up all remaining records of each streaming range that reads below `revision`, and stores their revisions
    /// in that range's own queue. Call this before a compaction removes those revisions from the index.
    pub(crate) fn list_unread(&self, revision: i64) {
        for plan in self.unread.all() {
            loop {
                let mut rest = plan.rest.lock();
                if rest.at >= revision || rest.unlisted == 0 || rest.list_more(self, &plan.query).is_err() {
                    // This range needs no more lookups, or the lookup failed. The error can be ignored here, because
                    // the code that sends the range will repeat the lookup and get the same error.
                    break;
                }
            }
        }
    }

    /// Frees the index that a snapshot from the leader has replaced (see [`Unread::keep_replaced`]). Streaming ranges
    /// may still need that index, so their remaining records are looked up first.
    pub(crate) fn release_replaced(&self) {
        self.list_unread(i64::MAX);
        let replaced = self.unread.replaced.lock().take();
        // Freeing an index is slow, so it happens outside the lock.
        drop(replaced);
    }
}

impl UnreadRange {
    /// The approximate number of bytes of a streamed response that are fetched at a time. It is chosen so that one part
    /// fits into two of the 256 KiB buffers of [`EncodedKvs`].
    pub const PART_BYTES: usize = 500 << 10;

    /// Returns the number of key-value pairs of the range that have not been fetched yet.
    pub fn count(&self) -> usize {
        self.len
    }

    /// Returns the size of the remaining key-value pairs, as counted by [`EncodedKvs::range_response_len`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Fetches the next part. The result is empty if nothing remains.
    #[allow(
        clippy::should_implement_trait,
        reason = "unlike `Iterator::next`, it can fail and cannot continue after an error"
    )]
    pub fn next(&mut self) -> Result<EncodedKvs, ReadError> {
        let source = RecordSource::new(&self.view, &[])?;
        let mut builder = KvsBuilder::new(self.len);
        while builder.len() < self.len && builder.bytes() < Self::PART_BYTES {
            let bytes = Self::PART_BYTES - builder.bytes();
            let group =
                self.take_listed(Portion { records: GROUP_RECORDS, bytes, lone_bytes: usize::MAX })?;
            fetch(&source, &group, &mut builder)?;
            if builder.len() < self.len {
                self.yield_timer.yield_if_due();
            }
        }
        Ok(self.finish_part(builder))
    }

    /// Fetches as many records as fit in `portion`, with a bounded amount of work. Returns `None` if the next record is
    /// too large, or if finding it would take more than one chunk of index keys. The caller must then use
    /// [`UnreadRange::next`].
    pub fn next_within(&mut self, portion: Portion) -> Result<Option<EncodedKvs>, ReadError> {
        let group = self.take_listed(portion)?;
        if group.is_empty() && self.len > 0 {
            return Ok(None);
        }
        let bytes = group.iter().map(|stamp| entry_len(stamp.record_len())).sum();
        let mut builder = KvsBuilder::with_bytes(bytes);
        fetch(&RecordSource::new(&self.view, &[])?, &group, &mut builder)?;
        Ok(Some(self.finish_part(builder)))
    }

    /// Takes the revisions of the next records to fetch from the range's queue, as many as fit in `portion`. If the
    /// queue is too short, it is first refilled by walking at most one chunk of index keys.
    fn take_listed(&self, portion: Portion) -> Result<Vec<Stamp>, ReadError> {
        let mut rest = self.plan.rest.lock();
        if rest.listed.len() < portion.records && rest.unlisted > 0 {
            rest.list_more(&self.store, &self.plan.query)?;
        }
        let mut bytes = 0;
        let fits = |(before, stamp): &(usize, &Stamp)| {
            bytes += entry_len(stamp.record_len());
            bytes <= if *before == 0 { portion.lone_bytes } else { portion.bytes }
        };
        let count = rest.listed.iter().take(portion.records).enumerate().take_while(fits).count();
        Ok(rest.listed.drain(..count).collect())
    }

    fn finish_part(&mut self, builder: KvsBuilder) -> EncodedKvs {
        self.len -= builder.len();
        self.bytes -= builder.bytes();
        builder.finish()
    }

    /// Returns the first part of a range, together with `self` for fetching the remaining parts. The second result is
    /// `None` if no records remain.
    fn with_first_part(self, begun: RangeResult) -> (RangeResult, Option<Self>) {
        (begun, Some(self).filter(|unread| unread.len > 0))
    }
}

fn fetch(source: &RecordSource<'_>, group: &[Stamp], builder: &mut KvsBuilder) -> Result<(), ReadError> {
    let records = source.records(group.iter().map(|stamp| stamp.revision()))?;
    for (stamp, record) in group.iter().zip(with_prefetch(&records)) {
        check_len(*stamp, record)?;
        builder.push_record(record);
    }
    Ok(())
}

/// Checks that a record has the length stored in the index. A mismatch is an error, because the response length was
/// computed from the index and has already been sent.
fn check_len(stamp: Stamp, record: &[u8]) -> Result<(), ReadError> {
    if record.len() == stamp.record_len() {
        return Ok(());
    }
    let source = MalformedRecord {
        reason: "its length differs from the length stored in the key index",
        offset: 0,
        len: record.len(),
    };
    Err(ReadError::Malformed { revision: stamp.revision(), source })
}

impl Rest {
    /// Walks the next chunk of index keys and appends their matching records to `listed`.
    fn list_more(&mut self, store: &Store, query: &RangeQuery) -> Result<(), ReadError> {
        let current = store.state.read();
        let replaced = if current.epoch == self.epoch { None } else { store.unread.replaced.lock().clone() };
        let state = replaced.as_deref().unwrap_or(&current);
        let from = self.from.take().filter(|_| state.epoch == self.epoch).ok_or(ReadError::Compacted)?;
        let mut visited = 0;
        let end = state.index.walk(&query.range, Some(&from), self.at, |key, found| {
            visited += 1;
            if let Some(found) = found.filter(|found| query.passes(found)) {
                self.listed.push_back(found.stamp());
                self.unlisted -= 1;
            }
            match self.unlisted == 0 || visited == CHUNK_KEYS {
                true => ControlFlow::Break(key.successor()),
                false => ControlFlow::Continue(()),
            }
        });
        self.from = end.break_value();
        Ok(())
    }
}

impl Unread {
    /// Keeps the store's old index after a snapshot has replaced it, because streaming ranges may still need it. Call
    /// this while holding the write lock under which the state is replaced. Afterwards, call
    /// [`Store::release_replaced`].
    pub(crate) fn keep_replaced(&self, state: State) {
        *self.replaced.lock() = Some(Arc::new(state));
    }

    fn add(&self, plan: &Arc<Plan>) {
        let mut plans = self.plans.lock();
        plans.retain(|plan| plan.strong_count() > 0);
        plans.push(Arc::downgrade(plan));
    }

    /// Returns a copy of the list of streaming ranges, so that the caller can process them without locking the list. A
    /// new range holds the store's lock while it adds itself to the list, so locking the list for long would block the
    /// whole store.
    fn all(&self) -> Vec<Arc<Plan>> {
        self.plans.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
