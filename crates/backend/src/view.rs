//! Read views, which combine the file as of the last commit with the changes that are not yet committed.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use bolt::ReadTx;
use bytes::Bytes;
use types::{LogPosition, RecordKey, Revision};

use crate::segment::Segment;
use crate::{BucketId, Error, schema};

/// The number of uncommitted records that an iterator fetches each time it locks an in-memory segment.
const SEGMENT_CHUNK: usize = 256;

/// A consistent view of the backend.
///
/// It contains every record that was appended before [`crate::Backend::view`] was called, and neither commits nor
/// compactions remove anything from it. Records and changes that are appended later are also visible, until the next
/// commit starts. A record that a compaction deletes disappears only from views that are taken after the deletion is
/// committed.
#[derive(Clone)]
pub struct View {
    pub(crate) base: ReadTx,
    pub(crate) sealed: Option<Arc<Segment>>,
    pub(crate) active: Arc<Segment>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("txid", &self.base.txid()).finish_non_exhaustive()
    }
}

/// Reads records of a [`View`] by their keys.
pub struct RecordReader<'a> {
    view: &'a View,
    bucket: Option<bolt::Bucket<'a>>,
}

impl<'a> RecordReader<'a> {
    pub fn record(&self, key: RecordKey) -> Result<Option<RecordValue<'a>>, Error> {
        if let Some(value) = self.pending(key) {
            return Ok(Some(value));
        }
        match self.bucket {
            Some(bucket) => Ok(bucket.get(&key.encode())?.map(RecordValue::Mapped)),
            None => Ok(None),
        }
    }

    /// Returns the record for each key, in the order of `keys`. This is faster than separate lookups; see
    /// [`bolt::Bucket::get_all`].
    pub fn records(&self, keys: &[RecordKey]) -> Result<Vec<Option<RecordValue<'a>>>, Error> {
        let lent = self.lend(keys)?.into_iter().zip(keys);
        Ok(lent.map(|(value, key)| self.pending(*key).or(value.map(RecordValue::Mapped))).collect())
    }

    /// Like [`RecordReader::records`], but borrows all values from the view, including uncommitted ones, which is
    /// cheaper.
    pub fn lend(&self, keys: &[RecordKey]) -> Result<Vec<Option<&'a [u8]>>, Error> {
        let mut values = vec![None; keys.len()];
        self.view.segments_newest_first().for_each(|segment| segment.lend(keys, &mut values));
        if let Some(bucket) = self.bucket {
            let mut missing = Vec::with_capacity(keys.len());
            missing.extend(
                keys.iter().zip(&values).filter(|(_, value)| value.is_none()).map(|(key, _)| key.encode()),
            );
            let slots = values.iter_mut().filter(|value| value.is_none());
            slots.zip(bucket.get_all(&missing)?).for_each(|(slot, value)| *slot = value);
        }
        Ok(values)
    }

    /// Looks up a record that has not been committed yet.
    fn pending(&self, key: RecordKey) -> Option<RecordValue<'a>> {
        self.view.segments_newest_first().find_map(|segment| segment.record(key)).map(RecordValue::Pending)
    }
}

/// The bytes of a record, either borrowed from the database file or shared with the buffer of uncommitted changes.
#[derive(Clone, Debug)]
pub enum RecordValue<'a> {
    Mapped(&'a [u8]),
    /// A record that has not been committed yet.
    Pending(Bytes),
}

impl RecordValue<'_> {
    /// Converts to an owned value. The bytes are copied only if they are borrowed from the file.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Mapped(bytes) => Bytes::copy_from_slice(bytes),
            Self::Pending(bytes) => bytes,
        }
    }
}

impl Deref for RecordValue<'_> {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        match self {
            Self::Mapped(bytes) => bytes,
            Self::Pending(bytes) => bytes,
        }
    }
}

impl View {
    /// Returns one record. To read several, use [`View::reader`].
    pub fn record(&self, key: RecordKey) -> Result<Option<RecordValue<'_>>, Error> {
        self.reader()?.record(key)
    }

    /// See [`ReadTx::has_missed_cache`].
    pub fn has_missed_cache(&self) -> bool {
        self.base.has_missed_cache()
    }

    /// Returns a reader that opens the `key` bucket once for many lookups.
    pub fn reader(&self) -> Result<RecordReader<'_>, Error> {
        Ok(RecordReader { view: self, bucket: self.base.bucket(BucketId::Key.name())? })
    }

    /// Iterates over the records with revisions in `from..=to`, in ascending order.
    pub fn records(&self, from: Revision, to: Revision) -> Result<Records<'_>, Error> {
        self.records_from(RecordKey::put(from), to)
    }

    /// Like [`View::records`]. If `from` is the first key of a leaf, the leaf before it is not read.
    pub fn records_from(&self, from: RecordKey, to: Revision) -> Result<Records<'_>, Error> {
        let mut cursor = self.base.bucket(BucketId::Key.name())?.map(|bucket| bucket.cursor());
        let first = match &mut cursor {
            Some(cursor) => cursor.seek(&from.encode())?,
            None => None,
        };
        let segments = self.sealed.iter().chain([&self.active]);
        Ok(Records {
            cursor: cursor.filter(|_| first.is_some()),
            first,
            to,
            segments: segments.cloned().collect::<Vec<_>>().into_iter(),
            from: from.revision,
            chunk: Vec::new().into_iter(),
            segment: None,
        })
    }

    /// Returns revisions that divide the committed records into ranges of `pages` leaf pages each. The revisions are in
    /// ascending order unless the file is corrupt.
    pub fn record_bounds(&self, pages: usize) -> Result<Vec<Revision>, Error> {
        let Some(bucket) = self.base.bucket(BucketId::Key.name())? else { return Ok(Vec::new()) };
        let keys = bucket.dividing_keys(pages)?.into_iter();
        Ok(keys.filter_map(|key| RecordKey::decode(key).ok()).map(|key| key.revision).collect())
    }

    /// Returns the newest revision that is committed to the file, if there is one.
    pub fn last_committed(&self) -> Result<Option<Revision>, Error> {
        let Some(bucket) = self.base.bucket(BucketId::Key.name())? else { return Ok(None) };
        let last = bucket.cursor().last()?;
        Ok(last.and_then(|(key, _)| RecordKey::decode(key).ok()).map(|key| key.revision))
    }

    /// Returns the revision that the MVCC store would have after opening the file. The view must have no uncommitted
    /// changes.
    pub(crate) fn stored_revision(&self) -> Result<i64, Error> {
        let marks = [schema::scheduled_compact_revision(self)?, schema::finished_compact_revision(self)?];
        let newest = self.last_committed()?.map_or(1, |revision| revision.main);
        Ok(marks.into_iter().flatten().fold(newest, i64::max))
    }

    /// Returns the value of a key in a bucket other than `key`.
    pub fn get(&self, bucket: BucketId, key: &[u8]) -> Result<Option<Bytes>, Error> {
        assert!(bucket != BucketId::Key, "records are read with `record`");
        let wanted = Bytes::copy_from_slice(key);
        for segment in self.segments_newest_first() {
            if let Some(value) = segment.get(bucket, &wanted) {
                return Ok(value);
            }
        }
        let Some(bucket) = self.base.bucket(bucket.name())? else { return Ok(None) };
        Ok(bucket.get(key)?.map(Bytes::copy_from_slice))
    }

    /// Returns all keys and values of a bucket other than `key`, sorted by key.
    pub fn scan(&self, bucket: BucketId) -> Result<Vec<(Bytes, Bytes)>, Error> {
        assert!(bucket != BucketId::Key, "records are read with `records`");
        let mut merged = BTreeMap::new();
        if let Some(stored) = self.base.bucket(bucket.name())? {
            let mut cursor = stored.cursor();
            let mut next = cursor.first()?;
            while let Some((key, value)) = next {
                if let bolt::Value::Data(value) = value {
                    merged.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                }
                next = cursor.next()?;
            }
        }
        for segment in self.sealed.iter().chain([&self.active]) {
            for (key, value) in segment.changes_of(bucket) {
                match value {
                    Some(value) => drop(merged.insert(key, value)),
                    None => drop(merged.remove(&key)),
                }
            }
        }
        Ok(merged.into_iter().collect())
    }

    /// Returns the log position that the next commit will write, or `None` if no applied entry is waiting to be
    /// committed.
    pub(crate) fn pending_position(&self) -> Option<LogPosition> {
        self.segments_newest_first().find_map(|segment| segment.read().applied)
    }

    fn segments_newest_first(&self) -> impl Iterator<Item = &Segment> {
        [Some(&*self.active), self.sealed.as_deref()].into_iter().flatten()
    }
}

/// Iterator over the records of a [`View`]. Ends after an error.
pub struct Records<'a> {
    cursor: Option<bolt::Cursor<'a>>,
    /// The first key and value, which were read when the cursor was positioned. `None` once the iterator has returned
    /// them.
    first: Option<(&'a [u8], bolt::Value<'a>)>,
    to: Revision,
    segments: std::vec::IntoIter<Arc<Segment>>,
    segment: Option<Arc<Segment>>,
    /// The revision at which to resume reading from the in-memory buffers of uncommitted records.
    from: Revision,
    chunk: std::vec::IntoIter<(RecordKey, Bytes)>,
}

impl<'a> Records<'a> {
    fn next_stored(&mut self) -> Result<Option<(RecordKey, RecordValue<'a>)>, Error> {
        let Some(cursor) = &mut self.cursor else { return Ok(None) };
        let item = match self.first.take() {
            Some(item) => Some(item),
            None => cursor.next()?,
        };
        if let Some((key, value)) = item {
            let key = RecordKey::decode(key).map_err(Error::RecordKey)?;
            if key.revision <= self.to {
                let bolt::Value::Data(value) = value else { return Err(Error::NestedBucket) };
                return Ok(Some((key, RecordValue::Mapped(value))));
            }
            // The range ends within the committed records. Uncommitted records are all newer, so skip them.
            self.segments = Vec::new().into_iter();
        }
        self.cursor = None;
        Ok(None)
    }

    fn next_pending(&mut self) -> Option<(RecordKey, RecordValue<'a>)> {
        loop {
            if let Some((key, value)) = self.chunk.next() {
                self.from = Revision::new(key.revision.main, key.revision.sub + 1);
                return Some((key, RecordValue::Pending(value)));
            }
            let segment = match self.segment.take() {
                Some(segment) => segment,
                None => self.segments.next()?,
            };
            let chunk = segment.records(self.from, self.to, SEGMENT_CHUNK);
            if chunk.len() == SEGMENT_CHUNK {
                self.segment = Some(segment);
            }
            self.chunk = chunk.into_iter();
        }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<(RecordKey, RecordValue<'a>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.next_stored() {
            Ok(Some(item)) => Some(Ok(item)),
            Ok(None) => self.next_pending().map(Ok),
            Err(error) => {
                (self.cursor, self.segment, self.segments) = (None, None, Vec::new().into_iter());
                Some(Err(error))
            }
        }
    }
}
