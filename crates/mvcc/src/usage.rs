//! Reports how much space each key takes, from the index alone.

use std::ops::{AddAssign, ControlFlow};

use env::scheduler::YieldTimer;

use crate::store::Store;

/// The store's read lock is released after this many keys, or after keys with this many records in all.
const CHUNK_KEYS: usize = 256;
const CHUNK_RECORDS: usize = 8192;
/// The size of a tombstone record without its key.
const TOMBSTONE_OVERHEAD_BYTES: usize = 2;

/// The size of the stored records of one or more keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyUsage {
    /// The number of keys that currently exist.
    pub live_keys: u64,
    /// The size of their newest records.
    pub live_bytes: u64,
    /// The size of all other records, including tombstones.
    pub history_bytes: u64,
}

impl AddAssign for KeyUsage {
    fn add_assign(&mut self, other: Self) {
        self.live_keys += other.live_keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
    }
}

impl Store {
    /// Visits all keys in ascending order, including deleted keys that are not compacted yet. `visit` receives the first
    /// `head_bytes` bytes of each key, and runs without the store's lock.
    ///
    /// Writes continue meanwhile, so the result is not the state at one revision.
    pub fn visit_usage(&self, head_bytes: usize, mut visit: impl FnMut(&[u8], KeyUsage)) {
        let (mut heads, mut chunk) = (Vec::new(), Vec::new());
        let mut yield_timer = YieldTimer::default();
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let mut records = 0;
            let walked = self.state.read().index.walk_entries(&from, |key, entry| {
                let (start, mut usage) = (heads.len(), KeyUsage::default());
                entry.for_each_stamp(|stamp| {
                    let is_tombstone = stamp.is_tombstone();
                    let len =
                        if is_tombstone { key.len() + TOMBSTONE_OVERHEAD_BYTES } else { stamp.record_len() };
                    usage.history_bytes += len as u64;
                    records += 1;
                });
                if entry.is_live() {
                    (usage.live_keys, usage.live_bytes) = (1, entry.last().record_len() as u64);
                    usage.history_bytes = usage.history_bytes.saturating_sub(usage.live_bytes);
                }
                key.append_head(head_bytes, &mut heads);
                chunk.push((start..heads.len(), usage));
                match chunk.len() < CHUNK_KEYS && records < CHUNK_RECORDS {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(key.successor()),
                }
            });
            next = walked.break_value();
            chunk.drain(..).for_each(|(head, usage)| visit(&heads[head], usage));
            heads.clear();
            yield_timer.yield_if_due();
        }
    }
}
