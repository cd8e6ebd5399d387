//! Range reads.
//!
//! A read runs at one fixed revision, in two phases:
//!
//! 1. Select the matching records from the index. This proceeds in chunks of [`CHUNK_KEYS`] keys and releases the lock
//!    in between, so that a large range does not delay writes. Concurrent writes have newer revisions and are not seen.
//!    If a compaction passes the read revision, the read restarts at the new current revision. After [`MAX_RESTARTS`]
//!    restarts, it holds the lock throughout.
//! 2. Fetch the records, without any lock, from a backend view taken at the start. They are copied into the response
//!    unchanged.
//!
//! Filtering and sorting use only the index, except for sorting by value. So only the records in the response are
//! fetched.
//!
//! A large response does not have to be in memory all at once: see [`parts`]. The pages of a list do not each
//! count the rest of the range: see [`bookmarks`].
//!
//! **Source**: etcd `server/etcdserver/txn/range.go`, `server/storage/mvcc/kvstore_txn.go`.

mod bookmarks;
mod parts;

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

use backend::{RecordReader, RecordValue, View};
use bytes::Bytes;
use env::cpu_cache;
use env::scheduler::YieldTimer;
use parking_lot::RwLock;
use types::{KeyRange, RecordKey, Revision};

use crate::index::Found;
use crate::kvs::{EncodedKvs, KvsBuilder};
use crate::record::{self, RecordFields};
use crate::store::{ReadError, State, Store};

pub(crate) use bookmarks::Bookmarks;
use bookmarks::Page;
pub(crate) use parts::Unread;
pub use parts::{Portion, UnreadRange};

/// The number of keys visited per lock acquisition.
const CHUNK_KEYS: usize = 256;
/// The number of records fetched from the backend in one batch.
const GROUP_RECORDS: usize = 64;
/// The number of records prefetched into the CPU cache ahead of the one being copied.
const RECORDS_AHEAD: usize = 8;
/// [`Store::range_within`] gives up on a range if its records total more than this many bytes.
const MAX_BYTES_WITHIN: usize = 1 << 20;
/// A range read normally releases the store's lock between chunks of keys, and restarts if its revision is compacted
/// meanwhile. After this many attempts, it holds the lock for the whole read, so that it is sure to finish.
const MAX_RESTARTS: usize = 3;

/// The field by which results are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    #[default]
    Key,
    /// The version of the key.
    Version,
    Create,
    /// The revision of the key's last modification.
    Mod,
    Value,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// The request specifies no order, so results are sorted in ascending order. If the sort target is not the key, the
    /// limit is applied first, in key order, and only the remaining results are sorted.
    #[default]
    None,
    Ascend,
    Descend,
}

#[derive(Clone, Debug)]
pub struct RangeQuery {
    pub range: KeyRange,
    /// The revision to read at. 0 or less means the current revision.
    pub revision: i64,
    /// The maximum number of results. 0 or less means no limit.
    pub limit: i64,
    pub count_only: bool,
    /// Whether to stop counting keys when the limit is reached. The result's `count` then covers only the keys that
    /// were visited, not the whole range.
    pub without_total: bool,
    pub keys_only: bool,
    /// Whether a `keys_only` read uses only the key index, as in etcd 3.7. The index has no lease IDs, so every key is
    /// then reported with lease 0. If this is false, the actual lease IDs are returned.
    pub keys_only_from_index: bool,
    /// The field by which results are sorted.
    pub sort_target: SortTarget,
    pub sort_order: SortOrder,
    /// Excludes keys with a lower mod revision. 0 disables the filter.
    pub min_mod_revision: i64,
    /// Excludes keys with a higher mod revision. 0 disables the filter.
    pub max_mod_revision: i64,
    /// Excludes keys with a lower create revision. 0 disables the filter.
    pub min_create_revision: i64,
    /// Excludes keys with a higher create revision. 0 disables the filter.
    pub max_create_revision: i64,
    /// The maximum encoded size of the results. A read that exceeds it stops and fails with [`ReadError::TooLong`].
    pub most_bytes: usize,
}

impl RangeQuery {
    /// Creates a query for all keys in `range` at the current revision.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            revision: 0,
            limit: 0,
            count_only: false,
            without_total: false,
            keys_only: false,
            keys_only_from_index: false,
            sort_target: SortTarget::Key,
            sort_order: SortOrder::None,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
            most_bytes: usize::MAX,
        }
    }

    /// Creates a query for one key at the current revision.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::Single(key.into()))
    }

    /// Returns whether the results are the first `limit` keys in key order, so that the index walk can stop at the
    /// limit. This is also true for [`SortOrder::None`] with any sort target, because such results are limited first
    /// and sorted afterwards.
    fn has_index_order(&self) -> bool {
        match self.sort_order {
            SortOrder::None => true,
            SortOrder::Ascend => self.sort_target == SortTarget::Key,
            SortOrder::Descend => false,
        }
    }

    fn has_filters(&self) -> bool {
        let filters = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        filters.iter().any(|filter| *filter != 0)
    }

    fn passes(&self, found: &Found) -> bool {
        let within =
            |value: i64, min: i64, max: i64| (max == 0 || value <= max) && (min == 0 || value >= min);
        within(found.modified.main, self.min_mod_revision, self.max_mod_revision)
            && within(found.created, self.min_create_revision, self.max_create_revision)
    }

    fn limit(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Returns the number of results to select from the index. One record more than the limit is selected, to find out
    /// whether the response must set `more`.
    fn take(&self) -> usize {
        // With filters, etcd sorts all matching keys before it applies the limit, even for `SortOrder::None`.
        let is_limited_first = self.sort_target == SortTarget::Key || !self.has_filters();
        if self.has_index_order() && is_limited_first { self.limit().saturating_add(1) } else { usize::MAX }
    }

    /// Returns `true` if the query is certain to visit more than `keys` keys. This is a quick check that does not walk
    /// the index. It also returns `true` if the open write transaction has created or deleted more than `keys` keys,
    /// because computing `count` scans all those keys.
    fn visits_more_than(&self, keys: usize, state: &State, at: i64) -> bool {
        let is_long = || state.count_now(&self.range, at).is_some_and(|total| total > keys);
        state.uncommitted.len() > keys || (!self.count_only && self.take() > keys && is_long())
    }

    fn needs_keys(&self) -> bool {
        self.keys_only && self.sort_target != SortTarget::Value
    }
}

#[derive(Clone, Debug, Default)]
pub struct RangeResult {
    /// The matching key-value pairs, already encoded.
    pub kvs: EncodedKvs,
    /// The number of keys in the range at the read revision, ignoring the limit and the filters.
    pub count: i64,
    /// Whether the limit excluded some results.
    pub more: bool,
    /// The store's current revision at the time of the read.
    pub revision: i64,
}

/// A record selected from the index.
struct Selected {
    found: Found,
    /// The record's key, if the response is built from the index (`keys_only`). Otherwise it is empty, because the
    /// fetched record contains the key.
    key: Box<[u8]>,
}

/// The progress of the first phase of a range read, which walks the index to select the matching records.
#[derive(Default)]
struct Selection {
    /// The records that are selected but not fetched yet.
    records: Vec<Selected>,
    taken: usize,
    /// The number of existing keys visited so far.
    count: usize,
    /// The number of existing keys in the whole range, once it is known without visiting each key. It comes from the
    /// index for a read at the current revision, and from a bookmark otherwise.
    total: Option<usize>,
    page: Option<Page>,
    /// The number of keys visited, including deleted keys. The read uses it to release the store's lock after a fixed
    /// number of keys.
    visited: usize,
}

/// Fetches records from the backend, or from the uncommitted records of the current transaction.
pub(crate) struct RecordSource<'a> {
    reader: RecordReader<'a>,
    own: &'a [(RecordKey, Bytes)],
}

impl<'a> RecordSource<'a> {
    pub(crate) fn new(view: &'a View, own: &'a [(RecordKey, Bytes)]) -> Result<Self, ReadError> {
        Ok(Self { reader: view.reader()?, own })
    }

    /// Returns the record of the put at `revision`.
    pub(crate) fn record(&self, revision: Revision) -> Result<RecordValue<'_>, ReadError> {
        if let Some(own) = self.own(revision) {
            return Ok(RecordValue::Pending(own.clone()));
        }
        self.reader.record(RecordKey::put(revision))?.ok_or(ReadError::MissingRecord { revision })
    }

    /// Returns the records of several puts.
    fn records(&self, revisions: impl Iterator<Item = Revision>) -> Result<Vec<&[u8]>, ReadError> {
        let keys: Vec<RecordKey> = revisions.map(RecordKey::put).collect();
        let records = self.reader.lend(&keys)?.into_iter().zip(&keys);
        records
            .map(|(record, RecordKey { revision, .. })| {
                let own = self.own(*revision).map(|own| &own[..]);
                own.or(record).ok_or(ReadError::MissingRecord { revision: *revision })
            })
            .collect()
    }

    fn own(&self, revision: Revision) -> Option<&Bytes> {
        let (first, _) = self.own.first()?;
        // `own` holds this transaction's records in order, so a record's sub-revision is its index in `own`.
        (revision.main == first.revision.main).then(|| &self.own[revision.sub as usize].1)
    }

    /// Returns the lease ID stored in the record of a put.
    pub(crate) fn lease(&self, revision: Revision) -> Result<i64, ReadError> {
        let record = self.record(revision)?;
        Ok(record::parse(&record).map_err(|source| ReadError::Malformed { revision, source })?.lease)
    }
}

impl Store {
    /// Reads a range. This may be called from any thread.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, ReadError> {
        self.counters.ranges.fetch_add(1, Relaxed);
        if let KeyRange::Single(key) = &query.range {
            return self.range_single(key, query);
        }
        for attempt in 0.. {
            let state = self.state.read();
            let at = state.resolve(query.revision)?;
            let (epoch, revision, view) = (state.epoch, state.current, self.backend.view());
            let selection = if attempt >= MAX_RESTARTS {
                let selection = select_all(&state, query, at);
                drop(state);
                selection
            } else {
                let mut selection = Selection::default();
                let next = select(&state, query, at, None, CHUNK_KEYS, &mut selection);
                drop(state);
                if query.has_index_order() && query.sort_target == SortTarget::Key {
                    let walk = Walk { at, epoch, next, selection };
                    match self.fetch_as_selected(query, walk, &RecordSource::new(&view, &[])?)? {
                        Some(result) => return Ok(RangeResult { revision, ..result }),
                        None => continue,
                    }
                }
                if self.select_rest(query, at, epoch, next, &mut selection).is_break() {
                    continue;
                }
                selection
            };
            return finish(query, selection, &RecordSource::new(&view, &[])?, revision);
        }
        unreachable!("a read that holds the lock throughout never restarts")
    }

    /// Reads a range only if it is cheap: the read must visit at most `keys` index keys, and its records must total at
    /// most 1 MiB. Otherwise returns `None` without fetching any record.
    ///
    /// The store's lock is held while those keys are visited. Computing `count` may also scan up to `keys` uncommitted
    /// changes of an open transaction under that lock.
    pub fn range_within(&self, query: &RangeQuery, keys: usize) -> Result<Option<RangeResult>, ReadError> {
        if matches!(query.range, KeyRange::Single(_)) {
            return self.range(query).map(Some);
        }
        let state = self.state.read();
        let at = state.resolve(query.revision).inspect_err(|_| {
            self.counters.ranges.fetch_add(1, Relaxed);
        })?;
        if query.visits_more_than(keys, &state, at) {
            return Ok(None);
        }
        let mut selection = Selection::default();
        let mut next = select(&state, query, at, None, keys, &mut selection);
        while let Some(from) = next {
            if selection.visited >= keys {
                return Ok(None);
            }
            next = select(&state, query, at, Some(&from), keys - selection.visited, &mut selection);
        }
        if selection.records.iter().map(|one| one.found.record_len as usize).sum::<usize>() > MAX_BYTES_WITHIN
        {
            return Ok(None);
        }
        let (revision, view) = (state.current, self.backend.view());
        drop(state);
        self.counters.ranges.fetch_add(1, Relaxed);
        finish(query, selection, &RecordSource::new(&view, &[])?, revision).map(Some)
    }

    /// The fast path for a single key, the most common read. It needs no sorting and no limit.
    fn range_single(&self, key: &Bytes, query: &RangeQuery) -> Result<RangeResult, ReadError> {
        let state = self.state.read();
        let at = state.resolve(query.revision)?;
        let revision = state.current;
        let found = state.index.get(key, at).filter(|_| !key.is_empty());
        let wanted = found.filter(|found| !query.count_only && query.passes(found));
        let count = i64::from(found.is_some());
        let Some(found) = wanted else {
            return Ok(RangeResult { count, revision, ..RangeResult::default() });
        };
        let view = self.backend.view();
        drop(state);
        let mut builder = KvsBuilder::new(1);
        push(query, key, &found, &RecordSource::new(&view, &[])?, &mut builder)?;
        Ok(RangeResult { kvs: builder.finish(), count, more: false, revision })
    }

    /// Finishes a range read chunk by chunk. The records of each chunk of keys are fetched before the next chunk is
    /// selected, so a large range needs no memory besides its response. Returns `None` if the revision was compacted or
    /// a snapshot replaced the store in the meantime.
    fn fetch_as_selected(
        &self,
        query: &RangeQuery,
        walk: Walk,
        source: &RecordSource<'_>,
    ) -> Result<Option<RangeResult>, ReadError> {
        let Walk { at, epoch, mut next, mut selection } = walk;
        let mut builder = KvsBuilder::new(if next.is_some() { usize::MAX } else { selection.taken });
        let mut yield_timer = YieldTimer::default();
        loop {
            // One record beyond the limit may have been selected, only to find out whether the response must set
            // `more`. Drop that record.
            selection.records.truncate(query.limit() - builder.len());
            push_all(query, &selection.records, source, &mut builder)?;
            selection.records.clear();
            let Some(from) = next else { break };
            yield_timer.yield_if_due();
            let state = self.state.read();
            if state.epoch != epoch || state.compacted > at {
                return Ok(None);
            }
            next = select(&state, query, at, Some(&from), CHUNK_KEYS, &mut selection);
        }
        let more = selection.taken > query.limit();
        let count = selection.count as i64;
        Ok(Some(RangeResult { kvs: builder.finish(), count, more, revision: 0 }))
    }

    /// Selects the remaining records from the index, releasing the store's lock between chunks of keys. Returns `Break`
    /// if the revision was compacted or a snapshot replaced the store in the meantime.
    fn select_rest(
        &self,
        query: &RangeQuery,
        at: i64,
        epoch: u64,
        mut next: Option<Vec<u8>>,
        selection: &mut Selection,
    ) -> ControlFlow<()> {
        let mut yield_timer = YieldTimer::default();
        while let Some(from) = next {
            let state = self.state.read();
            if state.epoch != epoch || state.compacted > at {
                return ControlFlow::Break(());
            }
            next = select(&state, query, at, Some(&from), CHUNK_KEYS, selection);
            drop(state);
            yield_timer.yield_if_due();
        }
        ControlFlow::Continue(())
    }

    /// Returns the raw record of `key` at revision `at`, or `None` if the key did not exist then.
    pub fn record_at(&self, key: &[u8], at: i64) -> Result<Option<Bytes>, ReadError> {
        let state = self.state.read();
        let at = state.resolve(at)?;
        let Some(found) = state.index.get(key, at) else { return Ok(None) };
        let view = self.backend.view();
        drop(state);
        RecordSource::new(&view, &[])?.record(found.modified).map(|record| Some(record.into_bytes()))
    }
}

/// Reads a range inside a transaction. `current` is the newest revision that the transaction sees.
///
/// The store's lock is released before the records are fetched. Fetching gigabytes of records takes a long time. A
/// writer would have to wait for the lock during that time, and a waiting writer blocks all new readers.
pub(crate) fn range_in_txn(
    state: &RwLock<State>,
    query: &RangeQuery,
    current: i64,
    source: &RecordSource<'_>,
) -> Result<RangeResult, ReadError> {
    let state = state.read();
    let at = state.resolve_at(query.revision, current)?;
    let selection = select_all(&state, query, at);
    drop(state);
    finish(query, selection, source, current)
}

/// Walks up to `chunk` keys of the index and adds the matching records to `selection`. Keys that did not exist at
/// revision `at` count towards `chunk` too. Returns the key at which to resume, or `None` when the walk is complete.
///
/// The response must include the number of keys in the whole range. For a read at the current revision, the index can
/// compute that number directly, so the walk can stop at the limit. The number is computed in the first call, because
/// writes between calls may make `at` an older revision. At an older revision, the walk continues past the limit until
/// it reaches a bookmark or the end of the range.
fn select(
    state: &State,
    query: &RangeQuery,
    at: i64,
    from: Option<&[u8]>,
    chunk: usize,
    selection: &mut Selection,
) -> Option<Vec<u8>> {
    let (take, filters) = (if query.count_only { 0 } else { query.take() }, query.has_filters());
    let ends_early = query.without_total && !query.count_only;
    if take == 0
        && let Some(total) = selection.total.or_else(|| state.count_now(&query.range, at))
    {
        selection.count = total;
        return None;
    }
    if from.is_none() {
        selection.page = Page::begin(state, query, at);
    }

    let bound = selection.visited.saturating_add(chunk);
    let end = state.index.walk(&query.range, from, at, |key, found| {
        selection.visited += 1;
        if selection.total.is_none()
            && let Some(rest) = selection.page.as_ref().and_then(|page| page.count_from(key))
        {
            selection.total = Some(selection.count + rest);
            if selection.taken == take {
                return ControlFlow::Break(Some(key.successor()));
            }
        }

        if let Some(found) = found {
            selection.count += 1;
            if selection.taken < take {
                if !filters || query.passes(&found) {
                    let key = if query.needs_keys() { key.to_vec().into() } else { Box::default() };
                    selection.records.push(Selected { found, key });
                    selection.taken += 1;
                }
                if selection.taken == take {
                    return ControlFlow::Break(if ends_early { None } else { Some(key.successor()) });
                }
            }
        }
        match selection.visited >= bound {
            true => ControlFlow::Break(Some(key.successor())),
            false => ControlFlow::Continue(()),
        }
    });

    let next = end.break_value().flatten();
    if ends_early {
        return next;
    }

    if let Some(next) = next {
        selection.total = selection.total.or_else(|| state.count_now(&query.range, at));
        if selection.taken < take {
            return Some(next);
        }
        if let Some(page) = &mut selection.page {
            page.reach_limit(&next, selection.count);
        }
        let Some(total) = selection.total else { return Some(next) };
        selection.count = total;
    }

    if let Some(page) = selection.page.take() {
        page.finish(state, &query.range, selection.count);
    }
    None
}

/// Runs the whole selection without releasing the lock.
fn select_all(state: &State, query: &RangeQuery, at: i64) -> Selection {
    let mut selection = Selection::default();
    let mut next = select(state, query, at, None, usize::MAX, &mut selection);
    while let Some(from) = next {
        next = select(state, query, at, Some(&from), usize::MAX, &mut selection);
    }
    selection
}

fn finish(
    query: &RangeQuery,
    selection: Selection,
    source: &RecordSource<'_>,
    revision: i64,
) -> Result<RangeResult, ReadError> {
    let Selection { mut records, count, .. } = selection;
    let more = records.len() > query.limit();
    let kvs = if query.sort_target == SortTarget::Value && !query.count_only {
        sorted_by_value(query, &records, source)?
    } else {
        sort(query, &mut records);
        records.truncate(query.limit());
        let mut builder = KvsBuilder::new(records.len());
        push_all(query, &records, source, &mut builder)?;
        builder.finish()
    };
    Ok(RangeResult { kvs, count: count as i64, more, revision })
}

/// An index walk in progress.
struct Walk {
    /// The revision being read.
    at: i64,
    /// The value of `State::epoch` when the walk started. It changes if a snapshot replaces the store.
    epoch: u64,
    /// The key at which to resume, or `None` if the walk is complete.
    next: Option<Vec<u8>>,
    /// The records selected so far.
    selection: Selection,
}

/// Sorts the records by a field that the index stores. Ties stay in key order.
fn sort(query: &RangeQuery, records: &mut [Selected]) {
    let compare = |left: &Selected, right: &Selected| match query.sort_target {
        SortTarget::Key | SortTarget::Value => Ordering::Equal,
        SortTarget::Version => left.found.version.cmp(&right.found.version),
        SortTarget::Create => left.found.created.cmp(&right.found.created),
        SortTarget::Mod => left.found.modified.main.cmp(&right.found.modified.main),
    };
    match (query.sort_target, query.sort_order) {
        (SortTarget::Key, SortOrder::Descend) => records.reverse(),
        (SortTarget::Key, _) => {}
        (_, SortOrder::Descend) => records.sort_by(|left, right| compare(right, left)),
        _ => records.sort_by(compare),
    }
}

fn sorted_by_value(
    query: &RangeQuery,
    records: &[Selected],
    source: &RecordSource<'_>,
) -> Result<EncodedKvs, ReadError> {
    let mut fetched = Vec::with_capacity(records.len());
    for group in records.chunks(GROUP_RECORDS) {
        let revisions = group.iter().map(|selected| selected.found.modified);
        fetched.extend(revisions.clone().zip(source.records(revisions)?));
    }
    let mut parsed = Vec::with_capacity(fetched.len());
    for (revision, record) in &fetched {
        let fields =
            record::parse(record).map_err(|source| ReadError::Malformed { revision: *revision, source })?;
        parsed.push((fields, record));
    }
    match query.sort_order {
        SortOrder::Descend => parsed.sort_by(|(left, _), (right, _)| right.value.cmp(left.value)),
        _ => parsed.sort_by(|(left, _), (right, _)| left.value.cmp(right.value)),
    }
    let mut builder = KvsBuilder::new(parsed.len().min(query.limit()));
    for (fields, record) in parsed.iter().take(query.limit()) {
        match query.keys_only {
            true => builder.push_fields(&RecordFields { value: b"", ..*fields }),
            false => builder.push_record(record),
        }
        check_length(query, &builder)?;
    }
    Ok(builder.finish())
}

fn push_all(
    query: &RangeQuery,
    selected: &[Selected],
    source: &RecordSource<'_>,
    builder: &mut KvsBuilder,
) -> Result<(), ReadError> {
    for group in selected.chunks(GROUP_RECORDS) {
        if query.keys_only {
            group.iter().try_for_each(|one| push(query, &one.key, &one.found, source, builder))?;
        } else {
            let revisions = group.iter().map(|selected| selected.found.modified);
            for record in with_prefetch(&source.records(revisions)?) {
                builder.push_record(record);
                check_length(query, builder)?;
            }
        }
        check_length(query, builder)?;
    }
    Ok(())
}

/// Iterates over the records, prefetching the following ones into the CPU cache while the caller copies each.
fn with_prefetch<'a>(records: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
    cpu_cache::ahead(records, RECORDS_AHEAD, |record| cpu_cache::prefetch(*record)).copied()
}

fn check_length(query: &RangeQuery, builder: &KvsBuilder) -> Result<(), ReadError> {
    match builder.bytes() > query.most_bytes {
        true => Err(ReadError::TooLong { most_bytes: query.most_bytes }),
        false => Ok(()),
    }
}

fn push(
    query: &RangeQuery,
    key: &[u8],
    found: &Found,
    source: &RecordSource<'_>,
    builder: &mut KvsBuilder,
) -> Result<(), ReadError> {
    let Found { modified, created, version, leased, .. } = *found;
    if !query.keys_only {
        builder.push_record(&source.record(modified)?);
        return Ok(());
    }
    // A `keys_only` result can be built from the index, except for the lease ID. The index knows whether the key has a
    // lease, so the record is only read if there is a lease ID to report.
    let from_index = query.keys_only_from_index && query.sort_target != SortTarget::Value;
    let lease = if leased && !from_index { source.lease(modified)? } else { 0 };
    builder.push_fields(&RecordFields {
        key,
        create_revision: created,
        mod_revision: modified.main,
        version,
        value: b"",
        lease,
    });
    Ok(())
}
