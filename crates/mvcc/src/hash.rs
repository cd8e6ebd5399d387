//! HashKV: a checksum of the `key` bucket up to a revision.
//!
//! Members compare hashes to check that they hold the same data, so the input must match etcd's byte for byte. The hash
//! is the CRC-32C of the string `key`, followed by the key and value of each record in order. These records are
//! skipped:
//! - Records above the hash revision.
//! - Records at or below the compacted revision, unless a compaction at the hash revision would keep them. Members
//!   delete such records at different times, so including them would make the hashes differ. This rule does not apply
//!   if a compaction at the hash revision would keep no record at all.
//! - A tombstone exactly at the compacted revision, because older etcd releases deleted it.
//!
//! **Source**: etcd `server/storage/mvcc/hash.go`.

use backend::RecordCrc;
use parking_lot::RwLockReadGuard;
use types::{RecordKey, Revision};

use crate::record;
use crate::store::{ReadError, State, Store};

/// The number of compaction hashes that are cached.
const CACHED_HASHES: usize = 10;
/// The number of keys visited per lock acquisition.
const CHUNK_KEYS: usize = 256;
/// The maximum length of a [`KeptList`], which then takes 16 MiB.
const MAX_LISTED: usize = 1 << 20;

/// A HashKV result and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// The compacted revision used for the hash, or -1 if the store was never compacted.
    pub compact_revision: i64,
    /// The highest revision that the hash covers.
    pub hash_revision: i64,
    /// The store's current revision at the time of the request.
    pub current_revision: i64,
}

/// Computes a hash incrementally, one record at a time.
#[derive(Clone, Debug)]
pub(crate) struct Hasher {
    crc: RecordCrc,
    compact_revision: i64,
    revision: i64,
    /// Whether a compaction at `revision` would delete all records up to that revision.
    pub(crate) keep_is_empty: bool,
}

impl Hasher {
    pub(crate) fn new(compact_revision: i64, revision: i64) -> Self {
        let mut crc = RecordCrc::default();
        crc.update(b"key");
        Self { crc, compact_revision, revision, keep_is_empty: false }
    }

    /// Returns whether the hash may have to skip this record because it is at or below the compacted revision. Such a
    /// record is hashed only if a compaction at the hash revision would keep it.
    fn depends_on_compaction(&self, key: RecordKey) -> bool {
        key.revision.main <= self.compact_revision && !self.keep_is_empty
    }

    /// Adds the next record. `kept` must return whether a compaction at the hash revision would keep the record, and is
    /// called only if needed.
    pub(crate) fn feed(&mut self, key: RecordKey, value: &[u8], kept: impl FnOnce() -> bool) {
        let main = key.revision.main;
        let skipped = main > self.revision
            || (self.depends_on_compaction(key) && !kept())
            || (key.tombstone && main == self.compact_revision);
        if !skipped {
            self.crc.update(&key.encode());
            self.crc.update(value);
        }
    }

    pub(crate) fn finish(&self) -> u32 {
        self.crc.finish()
    }
}

/// Records at or below the compacted revision that a compaction at the hash revision would keep. Listing them in one walk
/// over the index is much cheaper than a search for the key of each record.
#[derive(Default)]
struct KeptList {
    /// In ascending order.
    revisions: Vec<Revision>,
    /// Whether the walk has stopped early, so that a record that is not listed needs a search.
    is_partial: bool,
}

impl Store {
    /// Hashes the store at `revision`, or at the current revision if that is 0.
    ///
    /// If `revision` is the revision of a recent compaction, returns the hash that was cached during that compaction.
    /// In such a result, `compact_revision` is the revision of the compaction before it.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        let cached = self.hashes.lock().iter().find(|hash| hash.hash_revision == revision).copied();
        if let Some(cached) = cached.filter(|_| revision != 0) {
            return Ok(HashKv { current_revision: self.current_revision(), ..cached });
        }

        // Only one hash at a time has a long list. The others do not wait for it, but search the index.
        let permit = self.kept_list_permit.try_lock();
        self.compute_hash(revision, if permit.is_some() { MAX_LISTED } else { 0 })
    }

    fn compute_hash(&self, revision: i64, max_listed: usize) -> Result<HashKv, ReadError> {
        let state = self.state.read();
        let (current, compacted, epoch) = (state.current, state.compacted, state.epoch);
        if revision > 0 {
            state.resolve(revision)?;
        }
        let revision = if revision == 0 { current } else { revision };
        if revision < compacted {
            return Err(ReadError::Compacted);
        }
        let view = self.backend.view();
        drop(state);

        let mut hasher = Hasher::new(compacted, revision);
        let kept =
            if compacted > 0 { self.list_kept(&mut hasher, epoch, max_listed)? } else { KeptList::default() };
        let mut listed = kept.revisions.into_iter().peekable();

        for record in view.records(Revision::default(), Revision::new(revision, i64::MAX))? {
            let (key, value) = record?;
            while listed.next_if(|listed| *listed < key.revision).is_some() {}
            let mut is_kept = listed.peek() == Some(&key.revision);

            if !is_kept && kept.is_partial && hasher.depends_on_compaction(key) {
                // Parse the record before taking the store's lock, because reading it may require disk I/O.
                let malformed = |source| ReadError::Malformed { revision: key.revision, source };
                let name = record::key_of(&value).map_err(malformed)?;
                let state = self.state_for_hash(revision, epoch)?;
                is_kept = state.index.entry(name).and_then(|entry| entry.kept_for_hash(revision))
                    == Some(key.revision);
            }
            hasher.feed(key, &value, || is_kept);
        }

        Ok(HashKv {
            hash: hasher.finish(),
            compact_revision: compacted,
            hash_revision: revision,
            current_revision: current,
        })
    }

    /// Lists up to `max_listed` records, or those of one chunk if that is more, and sets [`Hasher::keep_is_empty`].
    fn list_kept(&self, hasher: &mut Hasher, epoch: u64, max_listed: usize) -> Result<KeptList, ReadError> {
        let mut revisions = Vec::new();
        hasher.keep_is_empty = true;

        let mut next = Some(Vec::new());
        while let Some(from) = &next
            && (hasher.keep_is_empty || revisions.len() + CHUNK_KEYS <= max_listed)
        {
            // Growing a large list must not delay writes.
            revisions.reserve(CHUNK_KEYS);

            let state = self.state_for_hash(hasher.revision, epoch)?;
            next = state.index.walk_kept_for_hash(from, hasher.revision, CHUNK_KEYS, |record| {
                hasher.keep_is_empty = false;
                if record.main <= hasher.compact_revision {
                    revisions.push(record);
                }
            });
        }

        revisions.sort_unstable();
        Ok(KeptList { revisions, is_partial: next.is_some() })
    }

    /// Locks the state. Fails if a snapshot has replaced it, or a compaction has passed `revision`.
    fn state_for_hash(&self, revision: i64, epoch: u64) -> Result<RwLockReadGuard<'_, State>, ReadError> {
        let state = self.state.read();
        if state.epoch != epoch || state.compacted > revision {
            return Err(ReadError::Compacted);
        }
        Ok(state)
    }

    /// Returns the hashes of up to ten recent compactions, in ascending order of revision.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.hashes.lock().clone()
    }

    pub(crate) fn store_hash(&self, hash: HashKv) {
        let mut hashes = self.hashes.lock();
        let at = hashes.partition_point(|other| other.hash_revision <= hash.hash_revision);
        hashes.insert(at, hash);
        if hashes.len() > CACHED_HASHES {
            hashes.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::{Backend, WriteSet};
    use env::sim::SimDisk;
    use types::LeaseId;

    use super::*;

    #[test]
    fn the_list_of_kept_records_is_bounded_and_its_length_changes_no_hash() {
        let backend = Backend::open(Arc::new(SimDisk::new()), "db".as_ref(), backend::Options::default());
        let store = Store::open(backend.unwrap()).unwrap().0;
        for step in [1, 3, 5] {
            let mut txn = store.write();
            for number in (0..5 * CHUNK_KEYS).rev().step_by(step) {
                txn.put(format!("k{number:05}").into(), "value".into(), LeaseId(0)).unwrap();
            }
            txn.commit(WriteSet::default());
        }
        let _compaction = store.compact(3).unwrap();
        let epoch = store.state.read().epoch;
        let expected = store.hash_kv(0).unwrap();

        for max_listed in [0, 2 * CHUNK_KEYS, MAX_LISTED] {
            let kept = store.list_kept(&mut Hasher::new(3, 4), epoch, max_listed).unwrap();
            assert!(kept.revisions.len() <= max_listed.max(CHUNK_KEYS));
            assert_eq!(kept.is_partial, max_listed < MAX_LISTED);
            assert_eq!(store.compute_hash(0, max_listed).unwrap(), expected);
        }

        let _other_hash = store.kept_list_permit.lock();
        assert_eq!(store.hash_kv(0).unwrap(), expected);
    }
}
