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

use backend::BufferedCrc;
use types::{RecordKey, Revision};

use crate::store::{ReadError, Store};

/// The number of compaction hashes that are cached.
const CACHED_HASHES: usize = 10;
/// The number of keys visited per lock acquisition.
const CHUNK_KEYS: usize = 256;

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
    crc: BufferedCrc,
    compact_revision: i64,
    revision: i64,
    /// Whether a compaction at `revision` would delete all records up to that revision.
    pub(crate) keep_is_empty: bool,
}

impl Hasher {
    pub(crate) fn new(compact_revision: i64, revision: i64) -> Self {
        let mut crc = BufferedCrc::default();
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
        let mut kept = if compacted > 0 { self.find_kept(&mut hasher, epoch)? } else { Vec::new() };
        kept.sort_unstable();
        let mut kept = kept.into_iter().peekable();

        for record in view.records(Revision::default(), Revision::new(revision, i64::MAX))? {
            let (key, value) = record?;
            hasher.feed(key, &value, || {
                while kept.next_if(|kept| *kept < key.revision).is_some() {}
                kept.peek() == Some(&key.revision)
            });
        }

        Ok(HashKv {
            hash: hasher.finish(),
            compact_revision: compacted,
            hash_revision: revision,
            current_revision: current,
        })
    }

    /// Returns the records at or below the compacted revision that a compaction at the hash revision would keep, and
    /// sets [`Hasher::keep_is_empty`]. The result takes up to 16 bytes per key, but one walk over the index is much
    /// cheaper than a search for the key of each record.
    fn find_kept(&self, hasher: &mut Hasher, epoch: u64) -> Result<Vec<Revision>, ReadError> {
        let mut kept = Vec::new();
        hasher.keep_is_empty = true;

        let mut next = Some(Vec::new());
        while let Some(from) = next {
            // Growing a large list must not delay writes.
            kept.reserve(CHUNK_KEYS);

            let state = self.state.read();
            if state.epoch != epoch || state.compacted > hasher.revision {
                return Err(ReadError::Compacted);
            }
            next = state.index.walk_kept_for_hash(&from, hasher.revision, CHUNK_KEYS, |record| {
                hasher.keep_is_empty = false;
                if record.main <= hasher.compact_revision {
                    kept.push(record);
                }
            });
        }
        Ok(kept)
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
