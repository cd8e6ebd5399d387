//! Replicating entries that were evicted from memory ([`crate::evicted`]).
//!
//! The `raft` crate sends nothing to a follower whose next entry is evicted. The caller reads that entry's batch on
//! another thread, and the batch is in the store only while the crate turns it into appends.
//!
//! Invariants:
//! - Only applied and durable entries are evicted. They never change, so a batch may arrive at any later time.
//! - A follower that replicates has at most [`MAX_UNACKNOWLEDGED_BATCHES`] in flight, which bounds the leader's memory.

use super::Consensus;
use crate::evicted::{EvictedBatch, LoadedBatch};

const MAX_UNACKNOWLEDGED_BATCHES: usize = 4;

impl Consensus {
    /// Like [`Consensus::compact`], but the entries stay in the Raft log. It evicts whole batches of `batch_bytes`.
    pub fn evict(&mut self, index: u64, batch_bytes: u64) {
        self.node.evict(index, batch_bytes);
    }

    /// Compacts the evicted entries up to `index`, and further ones until at most `max_bytes` are left.
    pub fn compact_evicted(&mut self, index: u64, max_bytes: u64) {
        self.node.store_mut().evicted.discard(index, max_bytes);
    }

    pub fn evicted_bytes(&self) -> u64 {
        self.node.store().evicted.bytes()
    }

    pub fn is_evicted(&self, index: u64) -> bool {
        self.node.store().evicted.batch_of(index).is_some()
    }

    /// Returns the followers that can take an evicted batch now, each with that batch.
    pub fn wanted_batches(&self) -> impl Iterator<Item = (u64, &EvictedBatch)> {
        let evicted = &self.node.store().evicted;
        self.followers().filter_map(|follower| {
            let next = self.node.next_to_send(follower.id)?;
            let batch = evicted.batch_of(next)?;
            let limit = evicted.batches_before(follower.has + 1) + MAX_UNACKNOWLEDGED_BATCHES;
            (evicted.batches_before(next) < limit).then_some((follower.id, batch))
        })
    }

    /// Sends a batch to a follower, as far as that follower still needs it.
    pub fn send_batch(&mut self, to: u64, batch: LoadedBatch) {
        self.node.send_evicted(to, batch.0);
    }

    /// Sends an empty append to each follower that waits for evicted entries. If earlier appends or their
    /// acknowledgements were lost, the response shows that.
    pub(super) fn probe_lagging_followers(&mut self) {
        let waits = |id: &u64| self.node.next_to_send(*id).is_some_and(|next| self.is_evicted(next));
        let waiting: Vec<u64> = self.followers().map(|follower| follower.id).filter(waits).collect();
        for id in waiting {
            self.node.send_evicted(id, Vec::new());
        }
    }
}
