//! The write transaction.
//!
//! All changes of a transaction share the next main revision and have consecutive sub-revisions. They are added to the
//! index immediately, but only the transaction itself reads at that revision. The commit passes them to the backend and
//! then publishes the revision. Dropping the transaction without a commit rolls them back.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use backend::{View, WriteSet};
use bytes::Bytes;
use parking_lot::MutexGuard;
use types::{BytesArena, KeyRange, LeaseId, RecordKey, Revision};

use crate::event::{Event, RevisionEvents};
use crate::index::{Indexed, Stamp};
use crate::range::{RangeQuery, RangeResult, RecordSource, range_in_txn};
use crate::record::{self, RecordFields};
use crate::store::{Counters, KeyMeta, ReadError, Store};

/// The number of keys deleted per lock acquisition.
const DELETE_CHUNK: usize = 256;

/// The result of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put {
    /// The main revision of the transaction.
    pub revision: i64,
    /// The key's previous lease, or 0 if it had none. If the put has a different lease, the caller must detach the key
    /// from the previous lease and attach it to the new one.
    pub previous_lease: LeaseId,
    /// Whether the put created the key.
    pub created: bool,
}

/// A key that was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedKey {
    pub key: Bytes,
    /// The key's lease, or 0 if it had none. The caller detaches the key from it.
    pub lease: LeaseId,
}

/// The result of a committed transaction.
#[derive(Clone, Debug)]
pub struct TxnOutcome {
    /// The store's current revision after the transaction.
    pub revision: i64,
    /// The transaction's events, or `None` if it changed nothing.
    pub events: Option<Arc<RevisionEvents>>,
}

/// A write transaction. Only one can be open at a time. In the server, only the apply thread opens them.
pub struct WriteTxn<'s> {
    store: &'s Store,
    /// The memory for new records. Holding this guard also excludes other write transactions.
    arena: MutexGuard<'s, BytesArena>,
    /// The store's current revision when the transaction started.
    begin: i64,
    view: Arc<View>,
    records: Vec<(RecordKey, Bytes)>,
    events: Vec<Event>,
    counts: OperationCounts,
}

/// The operation counts of one transaction. They are added to the store's counters when it ends.
#[derive(Default)]
struct OperationCounts {
    ranges: Cell<u64>,
    puts: u64,
    put_bytes: u64,
    deletes: u64,
}

impl OperationCounts {
    fn add_to(&self, counters: &Counters) {
        let ranges = self.ranges.get();
        for (counter, count) in [
            (&counters.ranges, ranges),
            (&counters.puts, self.puts),
            (&counters.put_bytes, self.put_bytes),
            (&counters.deletes, self.deletes),
            (&counters.txns, u64::from(ranges + self.puts + self.deletes > 1)),
        ] {
            if count > 0 {
                counter.fetch_add(count, Relaxed);
            }
        }
    }
}

impl Store {
    /// Starts a write transaction, after waiting for the previous one to end.
    pub fn write(&self) -> WriteTxn<'_> {
        let arena = self.writer.lock();
        let begin = self.state.read().current;
        let view = self.backend.view();
        WriteTxn {
            store: self,
            arena,
            begin,
            view,
            records: Vec::new(),
            events: Vec::new(),
            counts: OperationCounts::default(),
        }
    }
}

impl WriteTxn<'_> {
    /// Returns the newest revision that this transaction can read. This is the store's revision until the transaction
    /// makes its first change, and the transaction's own revision afterwards.
    pub fn revision(&self) -> i64 {
        self.begin + i64::from(!self.records.is_empty())
    }

    fn next(&self) -> Revision {
        Revision::new(self.begin + 1, self.records.len() as i64)
    }

    fn source(&self) -> Result<RecordSource<'_>, ReadError> {
        RecordSource::new(&self.view, &self.records)
    }

    /// Creates or overwrites a key.
    ///
    /// The caller must check that `lease` exists. This fails only if the key's previous record has a lease and is
    /// damaged. In that case, nothing is changed.
    pub fn put(&mut self, key: Bytes, value: Bytes, lease: LeaseId) -> Result<Put, ReadError> {
        let revision = self.next();
        let fields = |indexed: &Indexed| RecordFields {
            key: &key,
            create_revision: indexed.created,
            mod_revision: revision.main,
            version: indexed.version,
            value: &value,
            lease: lease.0,
        };
        let record_len = |indexed: &Indexed| record::encoded_len(&fields(indexed));
        let mut state = self.store.state.write();
        let indexed = state.index.put(&key, revision, lease.0 != 0, record_len);
        let created = indexed.previous.is_none();
        if created {
            state.uncommitted.push((key.clone(), 1));
        }
        drop(state);
        let previous_lease = self.lease_of(indexed.previous).inspect_err(|_| {
            // The key's previous record could not be read, so undo the put in the index. `uncommitted` needs no change:
            // the key already existed, so this put did not add it there.
            self.store.state.write().index.undo(&key, revision);
        })?;
        self.counts.puts += 1;
        self.counts.put_bytes += (key.len() + value.len()) as u64;
        let record = record::encode_in(&mut self.arena, &fields(&indexed));
        env::cpu_cache::prefetch(self.arena.spare_capacity(record.len()));
        if self.events.is_empty() {
            // Most transactions have only one event.
            self.events.reserve_exact(1);
        }
        self.records.push((RecordKey::put(revision), record.clone()));
        self.events.push(Event::put(revision, key, record, created).replacing(indexed.previous));
        Ok(Put { revision: revision.main, previous_lease, created })
    }

    /// Deletes all existing keys in a range and returns them in key order.
    pub fn delete_range(&mut self, range: &KeyRange) -> Result<Vec<DeletedKey>, ReadError> {
        self.counts.deletes += 1;
        let at = self.revision();
        let mut deleted = Vec::new();
        let mut from: Option<Vec<u8>> = None;
        loop {
            let (keys, next) = self.existing_keys(range, from.as_deref(), at);
            self.delete_keys(keys, &mut deleted)?;
            match next {
                Some(next) => from = Some(next),
                None => return Ok(deleted),
            }
        }
    }

    /// Returns up to [`DELETE_CHUNK`] existing keys in the range, and the key at which to resume.
    fn existing_keys(
        &self,
        range: &KeyRange,
        from: Option<&[u8]>,
        at: i64,
    ) -> (Vec<Vec<u8>>, Option<Vec<u8>>) {
        let mut keys = Vec::new();
        let end = self.store.state.read().index.walk(range, from, at, |key, found| {
            if found.is_none() {
                return ControlFlow::Continue(());
            }
            keys.push(key.to_vec());
            match keys.len() {
                DELETE_CHUNK => ControlFlow::Break(key.successor()),
                _ => ControlFlow::Continue(()),
            }
        });
        (keys, end.break_value())
    }

    fn delete_keys(&mut self, keys: Vec<Vec<u8>>, deleted: &mut Vec<DeletedKey>) -> Result<(), ReadError> {
        let mut ended = Vec::with_capacity(keys.len());
        let mut state = self.store.state.write();
        for key in keys {
            let revision = self.next();
            // Skip the key if this transaction has already deleted it.
            let Some(stamp) = state.index.tombstone(&key, revision) else { continue };
            let record = record::encode_tombstone_in(&mut self.arena, &key);
            // A tombstone record ends with its key, so the key can be a slice of the record instead of a copy. This
            // saves one allocation per key, and a deletion may cover millions of keys.
            let key = record.slice(record.len() - key.len()..);
            state.uncommitted.push((key.clone(), -1));
            self.records.push((RecordKey::tombstone(revision), record));
            self.events.push(Event::delete_in(&mut self.arena, revision, key.clone()).replacing(Some(stamp)));
            ended.push((key, stamp));
        }
        drop(state);
        for (key, stamp) in ended {
            deleted.push(DeletedKey { key, lease: self.lease_of(Some(stamp))? });
        }
        Ok(())
    }

    fn lease_of(&self, previous: Option<Stamp>) -> Result<LeaseId, ReadError> {
        match previous.filter(|stamp| stamp.is_leased()) {
            Some(stamp) => Ok(LeaseId(self.source()?.lease(stamp.revision())?)),
            None => Ok(LeaseId(0)),
        }
    }

    /// Reads a range, including the changes made by this transaction.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, ReadError> {
        self.counts.ranges.set(self.counts.ranges.get() + 1);
        range_in_txn(&self.store.state, query, self.revision(), &self.source()?)
    }

    /// Returns the metadata of a key as this transaction sees it.
    pub fn meta(&self, key: &[u8]) -> Option<KeyMeta> {
        self.store.meta(key, self.revision())
    }

    /// Returns the store's compacted revision, or -1 if it was never compacted.
    pub fn compacted_revision(&self) -> i64 {
        self.store.compacted_revision()
    }

    /// Returns the raw record of a key as this transaction sees it.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let found = self.store.state.read().index.get(key, self.revision());
        let Some(found) = found else { return Ok(None) };
        self.source()?.record(found.modified).map(|record| Some(record.into_bytes()))
    }

    /// Passes the changes to the backend and publishes the revision, without waiting for the disk. `set` is written
    /// atomically with them; it carries the Raft log position and changes to other buckets.
    ///
    /// # Panics
    /// Panics if `set` already contains records.
    pub fn commit(mut self, mut set: WriteSet) -> TxnOutcome {
        assert!(set.records.is_empty(), "only the transaction may add records to the write set");
        set.records = std::mem::take(&mut self.records);
        let events = std::mem::take(&mut self.events);
        let changed = !set.records.is_empty();
        let revision = self.begin + i64::from(changed);
        self.store.backend.append(set);
        if !changed {
            return TxnOutcome { revision, events: None };
        }
        let mut state = self.store.state.write();
        state.current = revision;
        let forgotten = state.forget_uncommitted();
        drop(state);
        drop(forgotten);
        TxnOutcome { revision, events: Some(Arc::new(RevisionEvents { main: revision, events })) }
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        self.counts.add_to(&self.store.counters);
        if self.events.is_empty() {
            return;
        }
        let mut state = self.store.state.write();
        for event in self.events.drain(..).rev() {
            state.index.undo(&event.key, event.revision);
        }
        let forgotten = state.forget_uncommitted();
        drop(state);
        drop(forgotten);
    }
}
