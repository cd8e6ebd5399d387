//! The store's state (the index and the revisions). [`crate::restore`] rebuilds it at startup.
//!
//! A read-write lock guards the state. It is held for one index operation or one chunk of a walk, and never during disk
//! I/O. There is at most one write transaction at a time. Its index entries are newer than the current revision, so
//! readers ignore them until that revision is published.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use backend::{Backend, Error as BackendError};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use types::{BytesArena, KeyRange, LeaseId, LogPosition, Revision};

use crate::compact::CompactionJob;
use crate::hash::HashKv;
use crate::index::{Found, Index};
use crate::range::{Bookmarks, Unread};
use crate::record::MalformedRecord;
use crate::restore::{CallingThread, Threads, restore};

/// After a transaction, the memory of `State::uncommitted` is reused for the next transaction if its capacity is at
/// most this many keys.
const KEPT_UNCOMMITTED: usize = 256;

/// The reason why a read or a compaction failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The revision is below the compacted revision.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision is above the current revision.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision {
        /// The requested revision.
        revision: i64,
        current: i64,
    },
    /// The result exceeds the size limit of the query.
    #[error("mvcc: the range result is larger than {most_bytes} bytes")]
    TooLong { most_bytes: usize },
    /// The index refers to a record that is not in the backend.
    #[error(
        "mvcc: record of revision {revision} is missing: the database is damaged; restore it from a peer or a snapshot"
    )]
    MissingRecord { revision: Revision },
    /// A record cannot be parsed.
    #[error(
        "mvcc: record of revision {revision}: {source}: the database is damaged; restore it from a peer or a snapshot"
    )]
    Malformed {
        revision: Revision,
        /// The parse error.
        source: MalformedRecord,
    },
    /// A record has a revision that is out of range, or not greater than that of an earlier record of the same key.
    #[error(
        "mvcc: record with invalid revision {revision}: the database is damaged; restore it from a peer or a snapshot"
    )]
    ImpossibleRevision { revision: Revision },
    /// A record that was fetched without full validation cannot be decoded as a `KeyValue`.
    #[error(
        "mvcc: a record cannot be decoded: {0}: the database is damaged; restore it from a peer or a snapshot"
    )]
    Undecodable(#[from] prost::DecodeError),
    #[error(transparent)]
    Backend(#[from] BackendError),
}

/// The metadata of a key that is available from the index, without reading its record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMeta {
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of the key's last modification.
    pub mod_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
}

impl From<Found> for KeyMeta {
    fn from(found: Found) -> Self {
        Self { create_revision: found.created, mod_revision: found.modified.main, version: found.version }
    }
}

/// The lease attachments and the unfinished compaction that were found while loading a database. The caller must act on
/// both.
#[derive(Debug, Default)]
pub struct Restored {
    /// The keys that have a lease, with its ID, in no particular order. Some of these leases may no longer exist.
    pub attachments: Vec<(Bytes, LeaseId)>,
    /// An interrupted compaction, which the caller must run again.
    pub resume_compaction: Option<CompactionJob>,
}

/// A database received from the leader. Its key index has been built, but it has not replaced the local database yet.
#[derive(Debug)]
pub struct Received {
    backend: Backend,
    state: State,
    restored: Restored,
}

impl Received {
    /// Returns the position of the last Raft entry applied to this database.
    pub fn position(&self) -> LogPosition {
        self.backend.consistent_position()
    }
}

/// The multi-version key-value store of one member.
#[derive(Debug)]
pub struct Store {
    pub(crate) backend: Backend,
    /// The threads that build the index of a received database.
    threads: Arc<dyn Threads>,
    pub(crate) state: RwLock<State>,
    /// The lock that a write transaction holds while it is open. The arena inside provides the memory for the
    /// transaction's records.
    pub(crate) writer: Mutex<BytesArena>,
    /// The hashes of recent compactions, in ascending order of revision.
    pub(crate) hashes: Mutex<Vec<HashKv>>,
    /// Held by the one hash that may use memory for a long list of records. Nobody waits for it.
    pub(crate) kept_list_permit: Mutex<()>,
    /// The range responses that are being streamed to clients and still have to look up records in the index.
    pub(crate) unread: Unread,
    pub(crate) counters: Counters,
}

/// Counts the operations since the store was opened, including those inside transactions.
#[derive(Debug, Default)]
pub struct Counters {
    pub ranges: AtomicU64,
    pub puts: AtomicU64,
    /// The total size of the keys and values of all puts.
    pub put_bytes: AtomicU64,
    /// The number of delete operations. A range deletion counts once, however many keys it deletes.
    pub deletes: AtomicU64,
    /// The number of transactions with more than one operation.
    pub txns: AtomicU64,
}

/// The state guarded by the store's lock.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) index: Index,
    /// The revision of the last committed transaction, or 1 for an empty store.
    pub(crate) current: i64,
    /// The compacted revision, below which reads fail, or -1 if the store was never compacted.
    pub(crate) compacted: i64,
    /// Incremented whenever a snapshot replaces the whole store.
    pub(crate) epoch: u64,
    /// The keys that the open write transaction has created or deleted, in order. The number is 1 for a creation and -1
    /// for a deletion.
    pub(crate) uncommitted: Vec<(Bytes, i8)>,
    /// The number of keys that each unfinished paginated list has left.
    pub(crate) bookmarks: Bookmarks,
}

impl State {
    /// Returns the number of keys in `range` at revision `at`, without walking the index. This works only for the
    /// current revision and for the revision of the open transaction; older revisions return `None`.
    pub(crate) fn count_now(&self, range: &KeyRange, at: i64) -> Option<usize> {
        if at < self.current {
            return None;
        }
        let uncommitted =
            self.uncommitted.iter().filter(|(key, _)| at == self.current && range.contains(key));
        let change: isize = uncommitted.map(|(_, change)| isize::from(*change)).sum();
        Some(self.index.count_live(range).strict_add_signed(-change))
    }

    /// Clears `uncommitted` after a commit or rollback. A large list is returned instead of being freed here. The
    /// caller must drop it after releasing the store's lock, because freeing millions of keys is slow.
    #[must_use]
    pub(crate) fn forget_uncommitted(&mut self) -> Vec<(Bytes, i8)> {
        if self.uncommitted.capacity() > KEPT_UNCOMMITTED {
            return std::mem::take(&mut self.uncommitted);
        }
        self.uncommitted.clear();
        Vec::new()
    }

    /// Resolves a requested revision, where 0 or less means the current one. Fails if it is compacted or in the future.
    pub(crate) fn resolve(&self, revision: i64) -> Result<i64, ReadError> {
        self.resolve_at(revision, self.current)
    }

    /// Like [`State::resolve`], for a reader that sees `current` as the newest revision.
    pub(crate) fn resolve_at(&self, revision: i64, current: i64) -> Result<i64, ReadError> {
        if revision > current {
            return Err(ReadError::FutureRevision { revision, current });
        }
        let at = if revision <= 0 { current } else { revision };
        if at < self.compacted { Err(ReadError::Compacted) } else { Ok(at) }
    }
}

impl Store {
    /// Opens the store and builds its index from the records in the backend.
    pub fn open(backend: Backend) -> Result<(Self, Restored), ReadError> {
        Self::open_with_progress(backend, &mut |_| {})
    }

    /// Like [`Store::open`], but periodically reports the fraction of records read so far, from 0 to 1.
    pub(crate) fn open_with_progress(
        backend: Backend,
        report_progress: &mut dyn FnMut(f64),
    ) -> Result<(Self, Restored), ReadError> {
        Self::open_in_parallel(backend, Arc::new(CallingThread), report_progress)
    }

    /// Like [`Store::open_with_progress`], but builds the index on `threads`, now and in [`Store::read_received`].
    pub fn open_in_parallel(
        backend: Backend,
        threads: Arc<dyn Threads>,
        report_progress: &mut dyn FnMut(f64),
    ) -> Result<(Self, Restored), ReadError> {
        let (state, restored) = restore(&backend, &*threads, report_progress)?;
        let store = Self {
            backend,
            threads,
            state: RwLock::new(state),
            writer: Mutex::default(),
            hashes: Mutex::default(),
            kept_list_permit: Mutex::default(),
            unread: Unread::default(),
            counters: Counters::default(),
        };
        Ok((store, restored))
    }

    /// Replaces the database with a received one. Combines [`Store::read_received`] and [`Store::replace_by`].
    pub fn replace(&self, new_db: &Path) -> Result<Restored, ReadError> {
        self.replace_by(self.read_received(new_db)?)
    }

    /// Builds the index of a received database, which can take minutes. The store keeps serving in the meantime and is
    /// not affected by a failure.
    ///
    /// # Errors
    /// Fails if the received database is unusable.
    pub fn read_received(&self, new_db: &Path) -> Result<Received, ReadError> {
        let backend = self.backend.open_other(new_db)?;
        let (state, restored) = restore(&backend, &*self.threads, &mut |_| {})?;
        // Building the index loaded every page of the database into memory. Release the pages, because few of them will
        // be needed soon.
        backend.release_resident();
        Ok(Received { backend, state, restored })
    }

    /// Replaces the database with a received one ([`Backend::replace_by`]). Reads see the old state until the switch.
    /// Compaction jobs of the old state then finish without effect.
    ///
    /// # Errors
    /// Fails on a disk error. The store must not be used afterwards.
    pub fn replace_by(&self, received: Received) -> Result<Restored, ReadError> {
        let Received { backend, state: mut new, mut restored } = received;
        let _writer = self.writer.lock();
        // Commit before taking the state lock. The commit has to wait if a defragmentation is running, and holding the
        // lock during that wait would block reads and health checks.
        self.backend.commit()?;
        let mut state = self.state.write();
        self.backend.replace_by(backend)?;
        new.epoch = state.epoch + 1;
        if let Some(job) = &mut restored.resume_compaction {
            job.epoch = new.epoch;
        }
        self.unread.keep_replaced(std::mem::replace(&mut *state, new));
        drop(state);
        self.release_replaced();
        Ok(restored)
    }

    /// Returns the operation counts since the store was opened.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns the metadata of a key at a revision, or `None` if the key did not exist then. No record is read. Below
    /// the compacted revision, the result may be `None` even for a key that existed.
    pub fn meta(&self, key: &[u8], revision: i64) -> Option<KeyMeta> {
        self.state.read().index.get(key, revision).map(KeyMeta::from)
    }

    /// Prefetches the index data of keys that are about to be written. This is only a performance hint; see
    /// [`env::cpu_cache`].
    pub fn prefetch(&self, keys: &[&[u8]]) {
        self.state.read().index.prefetch(keys);
    }

    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Returns the revision of the last committed transaction, or 1 for an empty store.
    pub fn current_revision(&self) -> i64 {
        self.state.read().current
    }

    /// Returns the compacted revision, or -1 if the store was never compacted.
    pub fn compacted_revision(&self) -> i64 {
        self.state.read().compacted
    }

    /// Returns the number of keys that currently exist.
    pub fn live_keys(&self) -> usize {
        self.state.read().index.live_keys()
    }

    /// Returns the number of keys in the index, including deleted keys that are not compacted yet.
    pub fn indexed_keys(&self) -> usize {
        self.state.read().index.known_keys()
    }

    /// Returns a lower bound on the memory used by the index, in bytes.
    pub fn index_memory(&self) -> usize {
        self.state.read().index.memory()
    }
}
