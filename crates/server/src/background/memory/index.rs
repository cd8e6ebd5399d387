//! Warns when the key index alone takes much of the memory limit. No backpressure can shrink the index.
//!
//! Measuring the keys walks the index under its lock, so it is repeated only after their number has changed noticeably.
//! The revisions that are not compacted yet are estimated from their number.

use std::time::{Duration, Instant};

use gotext::size;

use crate::log;
use crate::memory::Shares;
use crate::node::Node;

const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The keys are measured again when their number has changed by more than that number divided by this.
const REMEASURE_DIVISOR: usize = 16;
/// The memory that the index needs for an older revision of a key.
const REVISION_BYTES: u64 = 16;

/// The latest measurement of the key index.
#[derive(Default)]
pub(super) struct IndexSize {
    measured_keys: usize,
    key_bytes: u64,
    warned_at: Option<Instant>,
}

impl IndexSize {
    /// Updates the metric and logs the warning. Returns the size in bytes, or `None` if the member is stopping.
    pub(super) async fn update(&mut self, node: &Node, shares: Shares) -> Option<u64> {
        let store = &node.parts().store;
        let keys = store.indexed_keys();
        if keys.abs_diff(self.measured_keys) > self.measured_keys / REMEASURE_DIVISOR {
            let store = store.clone();
            self.key_bytes = tokio::task::spawn_blocking(move || store.index_memory()).await.ok()? as u64;
            self.measured_keys = keys;
        }

        let revisions = (store.current_revision() - store.compacted_revision().max(0)).max(0) as u64;
        let bytes = self.key_bytes + revisions.saturating_sub(keys as u64).saturating_mul(REVISION_BYTES);
        node.metrics().memory_index.set_count(bytes);
        if bytes > shares.index_warning_bytes()
            && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            self.warned_at = Some(Instant::now());
            log::warn!(
                "the key index takes more than half of the memory limit, and the member may run out of memory; raise the \
                 limit, or delete keys and compact the history",
                "index-bytes" => bytes,
                "index-size" => size(bytes),
                "memory-limit-bytes" => shares.limit_bytes(),
                "keys" => keys as u64,
                "uncompacted-revisions" => revisions
            );
        }
        Some(bytes)
    }
}
