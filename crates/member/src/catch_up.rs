//! Lets a follower catch up from the leader's WAL, if the entries that it needs do not fit into memory.
//!
//! The caller sets how much of the WAL may be kept, does not purge what [`CatchUp::needed_from`] names, and performs each
//! [`WalRead`] off the Raft thread. If it fails at any of that, the follower gets another snapshot.

use std::collections::BTreeSet;

use consensus::{EvictedBatch, LoadedBatch};
use types::MemberId;
use wal::EntryLookup;

use crate::machine::Machine;

/// A request to read evicted entries for a follower.
#[derive(Debug)]
pub struct WalRead {
    follower: u64,
    batch: EvictedBatch,
}

/// The outcome of a [`WalRead`], for [`crate::machine::Event::WalRead`].
#[derive(Debug)]
pub struct CompletedWalRead {
    read: WalRead,
    result: Result<LoadedBatch, String>,
}

impl WalRead {
    /// Reads and verifies the entries. This blocks on the disk.
    pub fn perform(self, wal: &mut EntryLookup) -> CompletedWalRead {
        let indexes = self.batch.indexes();
        let result = match wal.read(&indexes, self.batch.term()) {
            Ok(entries) => self
                .batch
                .verify(entries)
                .ok_or_else(|| format!("the WAL does not hold the entries {indexes:?}")),
            Err(error) => Err(types::error_chain(&error)),
        };
        CompletedWalRead { read: self, result }
    }
}

/// What a leader keeps for its followers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatchUp {
    /// The first index that must stay in the WAL.
    pub needed_from: Option<u64>,
    /// The size of the entries that followers need and that are no longer in memory.
    pub wal_bytes: u64,
    /// The followers that need such entries.
    pub followers: Vec<MemberId>,
}

#[derive(Debug, Default)]
pub(crate) struct WalRetention {
    pub(crate) max_bytes: u64,
    /// The smallest size of the evicted entries since the time for installing the last snapshot ended.
    lowest_bytes: u64,
    /// The followers for which a read is in progress.
    reading_for: BTreeSet<u64>,
}

impl Machine {
    /// See [`crate::LogWindow::limited_to`].
    pub fn limit_log_window(&mut self, bytes: u64, catch_up_bytes: u64) {
        self.window = self.window.clone().limited_to(bytes, catch_up_bytes);
    }

    pub fn catch_up(&self) -> CatchUp {
        let lagging =
            self.consensus.followers().filter(|follower| self.consensus.is_evicted(follower.has + 1));
        // A batch is read as a whole, even if the follower has its first entries.
        let needed_from = match self.consensus.evicted_bytes() {
            0 => self.compactable_index().checked_add(1),
            _ => Some(self.consensus.first_index()),
        };

        CatchUp {
            needed_from: needed_from.filter(|_| self.retention.max_bytes > 0),
            wal_bytes: self.consensus.evicted_bytes(),
            followers: lagging.map(|follower| MemberId(follower.id)).collect(),
        }
    }

    /// Returns whether this leader no longer has the next entry for `follower`.
    pub fn has_left_behind(&self, follower: MemberId) -> bool {
        self.consensus
            .followers()
            .any(|other| other.id == follower.0 && other.has + 1 < self.consensus.first_index())
    }

    /// Returns the reads to start now.
    pub(crate) fn take_wal_reads(&mut self) -> Vec<WalRead> {
        if self.consensus.evicted_bytes() == 0 {
            return Vec::new();
        }

        let wanted = self.consensus.wanted_batches().filter(|(id, _)| self.retention.reading_for.insert(*id));
        wanted.map(|(follower, batch)| WalRead { follower, batch: batch.clone() }).collect()
    }

    /// Sends the entries of a completed read.
    ///
    /// # Errors
    /// Entries that a follower still needs could not be read. They are compacted, and the member can continue.
    pub(crate) fn complete_wal_read(
        &mut self,
        CompletedWalRead { read, result }: CompletedWalRead,
    ) -> Result<(), String> {
        self.retention.reading_for.remove(&read.follower);
        let last = *read.batch.indexes().end();
        if !self.consensus.is_evicted(last) {
            return Ok(());
        }

        let batch = result.inspect_err(|_| self.consensus.compact_evicted(last, u64::MAX))?;
        self.consensus.send_batch(read.follower, batch);
        Ok(())
    }

    /// Frees the memory of the entries up to `index`. They stay in the Raft log if a follower needs them.
    pub(crate) fn evict_or_compact(&mut self, index: u64) {
        let unneeded = if self.retention.max_bytes > 0 { self.compactable_index() } else { u64::MAX };
        self.consensus.compact(index.min(unneeded));
        self.consensus.evict(index, self.window.eviction_batch_bytes());
    }

    /// Compacts the evicted entries that no follower needs, or that exceed the limit.
    pub(crate) fn release_evicted(&mut self) {
        let evicted = self.consensus.evicted_bytes();
        if evicted < self.retention.lowest_bytes || self.followers.awaits_installation() {
            self.retention.lowest_bytes = evicted;
        }

        // A follower that keeps falling behind is better served by a snapshot. If another voter failed, the quorum would
        // have to wait until it had received everything.
        let useful_bytes = self.retention.lowest_bytes + self.followers.snapshot_bytes;
        self.consensus.compact_evicted(self.compactable_index(), self.retention.max_bytes.min(useful_bytes));
    }

    fn compactable_index(&self) -> u64 {
        self.followers.compactable_index(self.consensus.followers(), self.consensus.first_index())
    }
}
