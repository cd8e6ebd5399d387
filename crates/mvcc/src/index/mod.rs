//! The key index, which maps a key and a revision to the record that holds its value.
//!
//! The index exists only in memory and is rebuilt from the `key` bucket at startup. A read at a revision ignores newer
//! records, so the writer can add records of a transaction that is not visible yet.
//!
//! [`crate::Store`] owns the index and guards it with its lock.

pub(crate) mod bulk;
mod entry;
mod keys;
mod tree;

use std::ops::ControlFlow;

use types::{KeyRange, Revision};

pub(crate) use entry::{Entry, Found, MAX_SUB, Stamp};
pub(crate) use keys::Key;
use tree::{Keep, Tree};

/// The smallest key that a client can address. The empty key may be in the index (see [`crate::record`]), but no range
/// includes it.
const FIRST_KEY: &[u8] = b"\0";

#[derive(Debug, Default)]
pub(crate) struct Index {
    tree: Tree,
}

/// The state of a key after a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Indexed {
    pub(crate) created: i64,
    pub(crate) version: i64,
    /// The previous record, if the key existed.
    pub(crate) previous: Option<Stamp>,
}

/// The progress of pruning the index, which proceeds leaf by leaf.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pruning {
    next: Vec<u8>,
    /// Whether the compaction has kept a record at or below its revision for any of the keys visited so far.
    pub(crate) kept_any: bool,
}

impl Index {
    /// Returns the number of keys that currently exist.
    pub(crate) fn live_keys(&self) -> usize {
        self.tree.live()
    }

    /// Returns the number of keys that currently exist in `range`, in logarithmic time.
    pub(crate) fn count_live(&self, range: &KeyRange) -> usize {
        let start: &[u8] = range.start();
        let from = start.max(FIRST_KEY);
        match range {
            KeyRange::Single(key) => usize::from(!key.is_empty() && self.get(key, i64::MAX).is_some()),
            KeyRange::Span(_, end) => self.tree.count_live(from, Some(end)),
            KeyRange::From(_) => self.tree.count_live(from, None),
        }
    }

    /// Returns the number of keys in the index, including deleted keys that are not compacted yet.
    pub(crate) fn known_keys(&self) -> usize {
        self.tree.len()
    }

    /// Returns the memory used by the tree in bytes, excluding the histories of keys with several records.
    pub(crate) fn memory(&self) -> usize {
        self.tree.memory()
    }

    pub(crate) fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.tree.get(key)
    }

    /// Returns the state of `key` at revision `at`.
    pub(crate) fn get(&self, key: &[u8], at: i64) -> Option<Found> {
        self.tree.get(key)?.at(at)
    }

    /// Prefetches the index data that writes to these keys will touch into the CPU cache.
    pub(crate) fn prefetch(&self, keys: &[&[u8]]) {
        self.tree.prefetch(keys);
    }

    /// Adds a put at `revision`. The `record_len` callback computes the length of its record.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        revision: Revision,
        leased: bool,
        record_len: impl FnOnce(&Indexed) -> usize,
    ) -> Indexed {
        let stamp = Stamp::put(revision, leased);
        self.tree.upsert(key, |entry| match entry {
            None => {
                let indexed = Indexed { created: revision.main, version: 1, previous: None };
                let stamp = stamp.with_record_len(record_len(&indexed));
                (indexed, Some(Entry::created(stamp)))
            }
            Some(entry) => {
                let previous = Some(entry.last()).filter(|last| !last.is_tombstone());
                let (created, version) = entry.put(stamp);
                let indexed = Indexed { created, version, previous };
                entry.set_last_record_len(record_len(&indexed));
                (indexed, None)
            }
        })
    }

    /// Adds a tombstone at `revision`. Returns the key's previous record, or `None` if the key does not exist.
    pub(crate) fn tombstone(&mut self, key: &[u8], revision: Revision) -> Option<Stamp> {
        self.tree.update(key, |entry| {
            let last = entry.last();
            (entry.tombstone(Stamp::tombstone(revision)).then_some(last), Keep::Yes)
        })?
    }

    /// Removes the newest record of a key, to roll back a transaction.
    pub(crate) fn undo(&mut self, key: &[u8], revision: Revision) {
        self.tree.update(key, |entry| ((), if entry.undo(revision) { Keep::No } else { Keep::Yes }));
    }

    /// Adds a stored record. `created` and `version` are used only for the first record of a key. Returns `false` and
    /// changes nothing if the record is not newer than the key's other records. [`bulk`] is faster for many records.
    pub(crate) fn restore(&mut self, key: &[u8], stamp: Stamp, created: i64, version: i64) -> bool {
        self.tree.upsert(key, |entry| match entry {
            None => (true, Some(Entry::restored(stamp, created, version))),
            Some(entry) if stamp.is_tombstone() && !entry.is_live() => (true, None),
            Some(entry) if stamp.revision() <= entry.last().revision() => (false, None),
            Some(entry) => {
                if stamp.is_tombstone() {
                    entry.tombstone(stamp);
                } else {
                    entry.put(stamp);
                }
                (true, None)
            }
        })
    }

    /// Visits the keys in `range`, starting at `from` if that is given. The visitor receives each key's state at
    /// revision `at`, or `None` if the key did not exist then. For a single-key range, `from` is ignored.
    pub(crate) fn walk<B>(
        &self,
        range: &KeyRange,
        from: Option<&[u8]>,
        at: i64,
        mut visit: impl FnMut(Key<'_>, Option<Found>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if let KeyRange::Single(key) = range {
            return visit(Key::whole(key), self.get(key, at).filter(|_| !key.is_empty()));
        }
        let end: Option<&[u8]> = match range {
            KeyRange::Span(_, end) => Some(end),
            _ => None,
        };
        let start = from.unwrap_or(range.start()).max(FIRST_KEY);
        self.tree.walk(start, end, |key, entry| visit(key, entry.at(at)))
    }

    /// Visits the entries of all keys from `from` on, including deleted keys that are not compacted yet.
    pub(crate) fn walk_entries<B>(
        &self,
        from: &[u8],
        visit: impl FnMut(Key<'_>, &Entry) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        self.tree.walk(from.max(FIRST_KEY), None, visit)
    }

    /// Removes the records that a compaction at revision `at` discards from the next leaf of the index. Returns whether
    /// that was the last leaf.
    pub(crate) fn prune(&mut self, at: i64, pruning: &mut Pruning) -> bool {
        let kept_any = &mut pruning.kept_any;
        let next = self.tree.retain_leaf(&pruning.next, |entry| {
            let compacted = entry.compact(at);
            *kept_any |= compacted.kept;
            if compacted.empty { Keep::No } else { Keep::Yes }
        });
        match next {
            Some(next) => {
                pruning.next = next;
                false
            }
            None => true,
        }
    }

    /// Visits the put records at or below `at` that a compaction at `at` would keep. They decide which records HashKV
    /// skips. One call examines up to `limit` keys, starting at `from`. Returns the key at which to resume, or `None`
    /// when the walk is complete.
    pub(crate) fn walk_kept_for_hash(
        &self,
        from: &[u8],
        at: i64,
        limit: usize,
        mut visit: impl FnMut(Revision),
    ) -> Option<Vec<u8>> {
        let mut seen = 0;
        let end = self.tree.walk(from, None, |key, entry| {
            if let Some(record) = entry.kept_for_hash(at) {
                visit(record);
            }

            seen += 1;
            if seen == limit { ControlFlow::Break(key.successor()) } else { ControlFlow::Continue(()) }
        });
        end.break_value()
    }
}
