//! The interface through which the watch hub reads the store.

use std::sync::Arc;

use bytes::Bytes;
use types::RecordKey;

use crate::event::{Event, RevisionEvents};
use crate::record;
use crate::store::{ReadError, Store};

/// The reason why history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The first requested revision is compacted.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The store failed to read its records.
    #[error("watch: event history cannot be read; unsynced watchers are paused until a retry succeeds")]
    Unreadable(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The result of [`History::scan`].
#[derive(Debug)]
pub struct Scanned {
    /// All wanted events up to the revision `to`, and possibly others.
    pub(crate) revisions: Vec<Arc<RevisionEvents>>,
    pub(crate) to: i64,
    /// The number of revisions that were read, whether or not they were wanted, and the size of their records.
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// Read access to past revisions. It is used by the thread that delivers watch events and by the threads that create
/// watchers.
pub trait History: Send + Sync + 'static {
    /// Returns the revision of the last committed write.
    fn current_revision(&self) -> i64;

    /// Returns the compacted revision, or -1 if the store was never compacted. That revision itself is still readable.
    fn compacted_revision(&self) -> i64;

    /// Returns the events of revisions `from..=to`, oldest first, limited to `max_revisions` revisions. A result with
    /// fewer revisions is complete up to `to`.
    fn changes(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, HistoryError>;

    /// Like [`History::changes`], but may also stop after the revision with which the records reach `max_bytes`, which
    /// must not be 0. The second result is `true` if the first is known to be complete up to `to`.
    fn changes_within(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
        _max_bytes: usize,
    ) -> Result<(Vec<Arc<RevisionEvents>>, bool), HistoryError> {
        let revisions = self.changes(from, to, max_revisions)?;
        let is_complete = revisions.len() < max_revisions;
        Ok((revisions, is_complete))
    }

    /// Like [`History::changes_within`], but may leave out the events of keys that are not wanted. They still count
    /// towards the limits.
    fn scan(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
        max_bytes: usize,
        _is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Scanned, HistoryError> {
        let (revisions, is_complete) = self.changes_within(from, to, max_revisions, max_bytes)?;
        Ok(Scanned {
            to: revisions.last().filter(|_| !is_complete).map_or(to, |last| last.main),
            count: revisions.len(),
            bytes: revisions
                .iter()
                .flat_map(|revision| &revision.events)
                .map(|event| event.record.len())
                .sum(),
            revisions,
        })
    }

    /// Returns the encoded `KeyValue` of a key at a revision, or `None` if the key did not exist or the revision is
    /// compacted.
    fn record_at(&self, key: &[u8], revision: i64) -> Option<Bytes>;

    /// Like [`History::record_at`], but fails if the record exists and cannot be read.
    fn try_record_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, HistoryError> {
        Ok(self.record_at(key, revision))
    }

    /// Returns the encoded `KeyValue` that the key of `event` had before the event's transaction.
    fn previous_record(&self, event: &Event) -> Result<Option<Bytes>, HistoryError> {
        self.try_record_at(&event.key, event.revision.main - 1)
    }

    /// Returns the length of [`History::record_at`], or 0 if there is no record.
    fn record_len_at(&self, key: &[u8], revision: i64) -> usize {
        self.record_at(key, revision).map_or(0, |record| record.len())
    }

    /// Returns whether reading a record is likely to wait for the disk.
    fn is_cold(&self) -> bool {
        false
    }

    /// Brings the previous values of these events into the page cache, with overlapping reads.
    fn load_previous(&self, _events: &[&Event]) {}
}

impl History for Store {
    fn current_revision(&self) -> i64 {
        Self::current_revision(self)
    }

    fn compacted_revision(&self) -> i64 {
        Self::compacted_revision(self)
    }

    fn changes(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, HistoryError> {
        Ok(History::changes_within(self, from, to, max_revisions, usize::MAX)?.0)
    }

    fn changes_within(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
        max_bytes: usize,
    ) -> Result<(Vec<Arc<RevisionEvents>>, bool), HistoryError> {
        let scanned = History::scan(self, from, to, max_revisions, max_bytes, &|_| true)?;
        Ok((scanned.revisions, scanned.to == to))
    }

    fn scan(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
        max_bytes: usize,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Scanned, HistoryError> {
        Self::scan(self, from, to, max_revisions, max_bytes, is_wanted).map_err(|error| match error {
            ReadError::Compacted => HistoryError::Compacted,
            other => HistoryError::Unreadable(Box::new(other)),
        })
    }

    fn record_at(&self, key: &[u8], revision: i64) -> Option<Bytes> {
        Self::record_at(self, key, revision).ok().flatten()
    }

    fn try_record_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, HistoryError> {
        match Self::record_at(self, key, revision) {
            Err(error @ ReadError::Backend(_)) => Err(HistoryError::Unreadable(Box::new(error))),
            other => Ok(other.ok().flatten()),
        }
    }

    /// A live event names its previous record, so its delivery does not compete with writes and compactions for the
    /// index's lock. The index decides if that record is gone or unreadable, or if the database has been replaced.
    fn previous_record(&self, event: &Event) -> Result<Option<Bytes>, HistoryError> {
        let view = self.backend.view();
        let named = event.previous.and_then(|revision| view.record(RecordKey::put(revision)).ok()?);

        match named {
            Some(named) if record::key_of(&named).is_ok_and(|key| key == event.key) => {
                Ok(Some(named.into_bytes()))
            }
            _ => self.try_record_at(&event.key, event.revision.main - 1),
        }
    }

    fn record_len_at(&self, key: &[u8], revision: i64) -> usize {
        self.key_size(key, revision).map_or(0, |size| size.record_len as usize)
    }

    fn is_cold(&self) -> bool {
        self.backend.view().has_missed_cache()
    }

    fn load_previous(&self, events: &[&Event]) {
        let look_up = |event: &Event| self.state.read().index.get(&event.key, event.revision.main - 1);
        let previous = |event: &&Event| event.previous.or_else(|| Some(look_up(event)?.modified));
        let keys: Vec<_> = events.iter().filter_map(previous).map(RecordKey::put).collect();
        let view = self.backend.view();

        // The read that needs a value meets any error again.
        let _ = view.reader().and_then(|reader| reader.lend(&keys));
    }
}

/// A test history without events. Looking up a record returns a text that echoes the key and revision.
#[cfg(test)]
pub(crate) struct Echo;

#[cfg(test)]
impl History for Echo {
    fn current_revision(&self) -> i64 {
        1
    }

    fn compacted_revision(&self) -> i64 {
        -1
    }

    fn changes(&self, _: i64, _: i64, _: usize) -> Result<Vec<Arc<RevisionEvents>>, HistoryError> {
        Ok(Vec::new())
    }

    fn record_at(&self, key: &[u8], revision: i64) -> Option<Bytes> {
        Some(format!("{} at {revision}", String::from_utf8_lossy(key)).into())
    }
}

#[cfg(test)]
mod tests {
    use backend::{Backend, WriteSet};
    use env::sim::SimDisk;
    use types::{KeyRange, LeaseId};

    use super::*;
    use crate::watch::batch;

    fn open() -> Store {
        let backend = Backend::open(Arc::new(SimDisk::new()), "db".as_ref(), backend::Options::default());
        Store::open(backend.unwrap()).unwrap().0
    }

    /// Writes the values to `key` in one transaction. `None` deletes the key.
    fn write(store: &Store, key: &'static str, values: &[Option<&'static str>]) -> Arc<RevisionEvents> {
        let mut txn = store.write();
        for value in values {
            match value {
                Some(value) => _ = txn.put(key.into(), (*value).into(), LeaseId(0)).unwrap(),
                None => _ = txn.delete_range(&KeyRange::Single(key.into())).unwrap(),
            }
        }
        txn.commit(WriteSet::default()).events.unwrap()
    }

    fn previous_value(store: &Store, event: &Event) -> Option<Vec<u8>> {
        let previous = store.previous_record(event).unwrap();
        previous.map(|bytes| record::parse(&bytes).unwrap().value.to_vec())
    }

    #[test]
    fn the_previous_record_of_a_live_event_is_read_while_the_index_is_locked() {
        let store = open();
        write(&store, "key", &[Some("first")]);
        let put = write(&store, "key", &[Some("second")]);
        let delete = write(&store, "key", &[None]);

        let _index = store.state.write();
        store.load_previous(&[&put.events[0], &delete.events[0]]);
        assert_eq!(previous_value(&store, &put.events[0]).unwrap(), b"first");
        assert_eq!(previous_value(&store, &delete.events[0]).unwrap(), b"second");
    }

    #[test]
    fn the_previous_record_is_from_before_the_transaction() {
        let store = open();
        write(&store, "key", &[Some("before")]);
        let revision = write(&store, "key", &[Some("first"), Some("second"), None]);

        assert_eq!(revision.events.len(), 3);
        for event in &revision.events {
            assert_eq!(previous_value(&store, event).unwrap(), b"before");
        }
    }

    #[test]
    fn an_event_has_no_previous_record_once_a_compaction_has_deleted_it() {
        let store = open();
        write(&store, "key", &[Some("first")]);
        let put = write(&store, "key", &[Some("second")]);

        let mut job = store.compact(put.main).unwrap().job;
        while !store.compaction_step(&mut job).unwrap().finished {}
        store.backend.commit().unwrap();
        assert_eq!(previous_value(&store, &put.events[0]), None);
    }

    #[test]
    fn the_size_of_an_event_covers_a_previous_record_that_has_left_the_index() {
        let store = open();
        write(&store, "key", &[Some("a value that is longer than the framing of an event")]);
        let delete = write(&store, "key", &[None]);

        let mut job = store.compact(delete.main).unwrap().job;
        while !job.is_index_done() {
            store.compaction_step(&mut job).unwrap();
        }

        let event = &delete.events[0];
        let encoded = batch::single(&store, event, true).unwrap().encoded().len();
        assert!(previous_value(&store, event).is_some());
        assert!(batch::size(&store, event, true) >= encoded);
    }

    #[test]
    fn a_replaced_database_does_not_supply_the_record_of_another_key() {
        let (old, new) = (open(), open());
        write(&old, "key", &[Some("first")]);
        let put = write(&old, "key", &[Some("second")]);
        write(&new, "other", &[Some("secret")]);

        assert_eq!(previous_value(&new, &put.events[0]), None);
    }
}
