//! The in-memory Raft log, which implements the `raft` crate's `Storage` trait.
//!
//! It holds every entry after `compacted`. The caller is responsible for writing them to the WAL. Entries are converted
//! to the crate's type on demand, without copying their payloads. On a leader, [`Evicted`] entries may precede them.

use std::collections::VecDeque;

use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use types::LogPosition;
use types::raft::{ConfState, Entry, HardState, Snapshot};

use crate::convert::{conf_state_to_crate, entry_to_crate, hard_state_to_crate, snapshot_to_crate};
use crate::evicted::{Evicted, EvictedBatch};

/// The approximate encoded size of an entry in a message, excluding its payload.
const ENTRY_OVERHEAD: u64 = 12;

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) evicted: Evicted,
    /// The evicted entries that are being sent.
    pub(crate) loaded: Option<Vec<Entry>>,
    /// The position of the last entry that was discarded or evicted.
    compacted: LogPosition,
    /// `entries[i]` has index `compacted.index + 1 + i`.
    entries: VecDeque<Entry>,
    /// The initial hard state. It is only read at startup.
    hard_state: HardState,
    /// The configuration at `applied`.
    pub(crate) conf_state: ConfState,
    /// The index and term of the last applied entry, which is where a snapshot would be taken now. It is never before
    /// `compacted`.
    applied: LogPosition,
}

impl Store {
    pub(crate) fn new(
        compacted: LogPosition,
        entries: Vec<Entry>,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> Self {
        Self {
            evicted: Evicted::default(),
            loaded: None,
            compacted,
            entries: entries.into(),
            hard_state,
            conf_state,
            applied: compacted,
        }
    }

    fn first_in_memory(&self) -> u64 {
        self.compacted.index + 1
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.compacted.index + self.entries.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.first_in_memory())?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.compacted.index {
            return Some(self.compacted.term);
        }
        self.get(index).map(|entry| entry.term).or_else(|| self.evicted.term(index))
    }

    /// Appends entries, first truncating the Raft log at the index of the first one.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            self.first_in_memory() <= first.index && first.index <= self.last_index() + 1,
            "entry {} cannot be appended to a Raft log with entries {}..={}",
            first.index,
            self.first_in_memory(),
            self.last_index()
        );

        self.entries.truncate((first.index - self.first_in_memory()) as usize);
        self.entries.extend(entries.iter().cloned());
    }

    /// Replaces the Raft log with a snapshot.
    pub(crate) fn restore(&mut self, snapshot: &Snapshot) {
        self.evicted = Evicted::default();
        self.entries.clear();
        self.compacted = snapshot.position;
        self.applied = snapshot.position;
        self.conf_state = snapshot.conf_state.clone();
    }

    /// Discards the entries up to `index`, but never unapplied ones.
    pub(crate) fn compact(&mut self, index: u64) {
        let index = index.min(self.applied.index);
        self.evicted.discard(index, u64::MAX);
        self.free(index);
    }

    /// Evicts whole batches until the entries up to `index` have left the memory, but never unapplied ones or
    /// those after `limit`.
    pub(crate) fn evict(&mut self, index: u64, limit: u64, batch_bytes: u64) {
        let limit = limit.min(self.applied.index);
        while self.compacted.index < index.min(limit) {
            let applied = self.entries.iter().take_while(|entry| entry.index <= limit);
            let batch = EvictedBatch::of(self.compacted, applied, batch_bytes);
            self.free(*batch.indexes().end());
            self.evicted.push(batch);
        }
    }

    fn free(&mut self, index: u64) {
        let Some(term) = self.term(index) else { return };
        if index > self.compacted.index {
            self.entries.drain(..(index - self.compacted.index) as usize);
            self.compacted = LogPosition { index, term };
            // A burst of writes leaves a large buffer behind. Shrink it once it is mostly empty.
            if self.entries.capacity() > 4096 && self.entries.len() < self.entries.capacity() / 4 {
                self.entries.shrink_to(self.entries.len() * 2);
            }
        }
    }

    pub(crate) fn set_applied(&mut self, index: u64) {
        if let Some(term) = self.term(index) {
            self.applied = LogPosition { index, term };
        }
    }
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: hard_state_to_crate(&self.hard_state),
            conf_state: conf_state_to_crate(&self.conf_state),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if high > self.last_index() + 1 {
            return Err(StorageError::Unavailable.into());
        }

        let limit = max_size.into().unwrap_or(u64::MAX);
        if low < self.first_in_memory() {
            self.evicted.batch_of(low).ok_or(StorageError::Compacted)?;
            let loaded = self.loaded.as_ref().ok_or(StorageError::LogTemporarilyUnavailable)?;
            let start = loaded.binary_search_by_key(&low, |entry| entry.index).unwrap_or(loaded.len());
            return Ok(convert_up_to(limit, loaded[start..].iter().take((high - low) as usize)));
        }

        let range = (low - self.first_in_memory()) as usize..(high - self.first_in_memory()) as usize;
        Ok(convert_up_to(limit, self.entries.range(range)))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing =
            if index < self.compacted.index { StorageError::Compacted } else { StorageError::Unavailable };
        Store::term(self, index).ok_or_else(|| missing.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.evicted.start().unwrap_or(self.compacted).index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(Store::last_index(self))
    }

    /// Returns the snapshot metadata for the applied index. The database is attached later, when the snapshot is sent,
    /// so it may contain entries after that index.
    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<eraftpb::Snapshot> {
        if self.applied.index == 0 || self.applied.index < request_index {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let conf_state = self.conf_state.clone();
        Ok(snapshot_to_crate(&Snapshot { position: self.applied, conf_state, data: Default::default() }))
    }
}

/// Converts entries up to a total of `limit` bytes, but at least one.
fn convert_up_to<'a>(limit: u64, entries: impl Iterator<Item = &'a Entry>) -> Vec<eraftpb::Entry> {
    if limit == u64::MAX {
        return entries.cloned().map(entry_to_crate).collect();
    }

    let mut size = 0u64;
    let mut found = Vec::new();
    for entry in entries {
        size += entry.data.len() as u64 + ENTRY_OVERHEAD;
        if size > limit && !found.is_empty() {
            break;
        }
        found.push(entry_to_crate(entry.clone()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_needs_an_applied_entry_at_or_after_the_requested_index() {
        for (index, requested, is_available) in [(0, 0, false), (5, 5, true), (5, 6, false)] {
            let store = Store::new(
                LogPosition { index, term: 1 },
                Vec::new(),
                HardState::default(),
                ConfState::default(),
            );
            assert_eq!(store.snapshot(requested, 2).is_ok(), is_available);
        }
    }
}
