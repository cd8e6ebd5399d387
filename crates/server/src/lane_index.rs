//! The index of the calling worker thread's lane. The driver sets it, and the metrics select their histograms by it.

use std::cell::Cell;

/// The maximum number of lanes. A lane is the request queue of one worker thread, so this also limits the number of
/// worker threads. The low bits of a request ID hold the index of its lane.
pub(crate) const LANE_COUNT: u16 = 16;

thread_local! {
    static INDEX: Cell<u8> = const { Cell::new(0) };
}

/// Records that the calling thread serves lane `index`.
pub(crate) fn set(index: u8) {
    INDEX.set(index);
}

/// Returns the index of this worker thread's lane (its request queue), for per-worker metrics. Returns 0 on a thread
/// that is not a worker.
pub fn current() -> usize {
    INDEX.get().into()
}
