//! In-memory buffers, called segments, for changes that are not yet committed. They are unrelated to WAL segments.
//!
//! New changes are appended to the active segment. A commit seals it, writes it to bolt in one transaction and drops
//! it, although readers may still hold it. A segment only grows, so a reader that holds one never loses a record.
//!
//! Records are in ascending revision order, both within a segment and from one segment to the next. A reader that scans
//! bolt, then the sealed segment and then the active segment therefore sees them sorted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use types::{LogPosition, RecordKey, Revision};

use crate::BucketId;

/// A put or delete in a bucket other than `key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The bucket to modify.
    pub bucket: BucketId,
    /// The key to put or delete.
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
}

impl Change {
    /// Creates a change that sets a key.
    pub fn put(bucket: BucketId, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { bucket, key: key.into(), value: Some(value.into()) }
    }

    /// Creates a change that deletes a key.
    pub fn delete(bucket: BucketId, key: impl Into<Bytes>) -> Self {
        Self { bucket, key: key.into(), value: None }
    }
}

/// A group of changes that is committed atomically.
#[derive(Clone, Debug, Default)]
pub struct WriteSet {
    /// New records for the `key` bucket. They must be in ascending order and newer than all earlier records.
    pub records: Vec<(RecordKey, Bytes)>,
    /// Changes to the other buckets, in order.
    pub changes: Vec<Change>,
    /// The records that a compaction removes. They stay visible to readers until the commit.
    pub record_deletes: Vec<RecordKey>,
    /// The position of the Raft entry that caused these changes. Every applied entry produces a write set, even if the
    /// entry changes no data, so that the consistent index advances.
    pub applied: Option<LogPosition>,
    /// The new value of `meta/confState`.
    pub conf_state: Option<Bytes>,
}

impl WriteSet {
    /// Returns the number of puts and deletes, excluding the consistent index and conf state.
    pub fn operations(&self) -> usize {
        self.records.len() + self.changes.len() + self.record_deletes.len()
    }
}

#[derive(Debug, Default)]
pub(crate) struct SegmentData {
    /// The new records for the `key` bucket. Records are only ever appended to this list; the `unsafe` code in
    /// [`Segment::lend`] relies on that.
    pub(crate) records: Vec<(RecordKey, Bytes)>,
    pub(crate) changes: BTreeMap<(BucketId, Bytes), Option<Bytes>>,
    pub(crate) record_deletes: Vec<RecordKey>,
    /// The damaged leaves of the `key` bucket whose records a compaction removes.
    pub(crate) discarded_leaves: Vec<bolt::DamagedLeaf>,
    pub(crate) applied: Option<LogPosition>,
    pub(crate) conf_state: Option<Bytes>,
    pub(crate) operations: usize,
}

impl SegmentData {
    pub(crate) fn is_empty(&self) -> bool {
        self.operations == 0 && self.applied.is_none() && self.conf_state.is_none()
    }

    /// Returns the index of the first record at or after `revision`.
    fn position_of(&self, revision: Revision) -> usize {
        // Most transactions write exactly one record, so a record's index is usually its revision minus the first
        // record's revision.
        if let Some((first, _)) = self.records.first() {
            let guess = revision.main.saturating_sub(first.revision.main) as usize;
            if let Some((key, _)) = self.records.get(guess)
                && key.revision == revision
            {
                return guess;
            }
        }
        self.records.partition_point(|(key, _)| key.revision < revision)
    }
}

#[derive(Debug)]
pub(crate) struct Segment {
    data: RwLock<SegmentData>,
    /// The main revision of the first record, or `i64::MAX` if there are no records.
    first_main: AtomicI64,
}

impl Default for Segment {
    fn default() -> Self {
        Self { data: RwLock::default(), first_main: AtomicI64::new(i64::MAX) }
    }
}

impl Segment {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, SegmentData> {
        self.data.read()
    }

    /// Adds a leaf to discard. Returns the number of operations that the segment now holds.
    pub(crate) fn discard(&self, leaf: bolt::DamagedLeaf) -> usize {
        let mut data = self.data.write();
        data.discarded_leaves.push(leaf);
        data.operations += 1;
        data.operations
    }

    /// Appends a write set. Returns the number of operations that the segment now holds.
    pub(crate) fn append(&self, set: WriteSet, applied: Option<LogPosition>) -> usize {
        let mut data = self.data.write();
        data.operations += set.operations();
        if let Some((first, _)) = set.records.first() {
            match data.records.last() {
                Some((last, _)) => {
                    assert!(last < first, "record {} was appended after {}", first.revision, last.revision)
                }
                None => self.first_main.store(first.revision.main, Ordering::Release),
            }
        }
        assert!(
            set.records.is_sorted_by(|(left, _), (right, _)| left < right),
            "records must be appended in revision order"
        );
        data.records.extend(set.records);
        for Change { bucket, key, value } in set.changes {
            assert!(bucket != BucketId::Key, "changes to the key bucket belong in `WriteSet::records`");
            data.changes.insert((bucket, key), value);
        }
        data.record_deletes.extend(set.record_deletes);
        data.applied = applied.or(data.applied);
        data.conf_state = set.conf_state.or(data.conf_state.take());
        data.operations
    }

    /// Returns whether this segment could contain `revision`. It cannot if the main revision is older than the
    /// segment's first record.
    fn may_hold(&self, revision: Revision) -> bool {
        revision.main >= self.first_main.load(Ordering::Acquire)
    }

    pub(crate) fn record(&self, key: RecordKey) -> Option<Bytes> {
        if !self.may_hold(key.revision) {
            return None;
        }
        let data = self.data.read();
        let (found, value) = data.records.get(data.position_of(key.revision))?;
        (*found == key).then(|| value.clone())
    }

    /// For each `slots[i]` that is `None`, stores the record of `keys[i]` in it if this segment has that record. The
    /// values are borrowed instead of cloned. Cloning would update reference counts, and so write to memory that other
    /// cores use.
    pub(crate) fn lend<'a>(&'a self, keys: &[RecordKey], slots: &mut [Option<&'a [u8]>]) {
        let mut data = None;
        for (key, slot) in keys.iter().zip(slots) {
            if slot.is_some() || !self.may_hold(key.revision) {
                continue;
            }
            let data = data.get_or_insert_with(|| self.data.read());
            if let Some((_, value)) =
                data.records.get(data.position_of(key.revision)).filter(|(found, _)| found == key)
            {
                // SAFETY: records are never removed or replaced while the segment is alive. The data that a `Bytes`
                // points to neither moves nor changes when the `Vec` that holds it grows.
                *slot = Some(unsafe { std::slice::from_raw_parts(value.as_ptr(), value.len()) });
            }
        }
    }

    /// Returns up to `limit` records with revisions in `from..=to`.
    pub(crate) fn records(&self, from: Revision, to: Revision, limit: usize) -> Vec<(RecordKey, Bytes)> {
        if !self.may_hold(to) {
            return Vec::new();
        }
        let data = self.data.read();
        let rest = data.records[data.position_of(from)..].iter();
        rest.take_while(|(key, _)| key.revision <= to).take(limit).cloned().collect()
    }

    pub(crate) fn get(&self, bucket: BucketId, key: &Bytes) -> Option<Option<Bytes>> {
        let data = self.data.read();
        if data.changes.is_empty() {
            return None;
        }
        data.changes.get(&(bucket, key.clone())).cloned()
    }

    /// Returns all changes to a bucket, sorted by key.
    pub(crate) fn changes_of(&self, bucket: BucketId) -> Vec<(Bytes, Option<Bytes>)> {
        let data = self.data.read();
        let from = data.changes.range((bucket, Bytes::new())..);
        from.take_while(|((other, _), _)| *other == bucket)
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect()
    }
}
