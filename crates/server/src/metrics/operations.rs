//! Latency histograms by operation.

use apply::RequestKind;
use telemetry::metrics::kinds::{Bounds, Histogram};

/// Latencies by operation and success. An observation costs two additions and takes no lock.
#[derive(Debug)]
pub(crate) struct OperationHistograms {
    /// One pair of histograms per operation. Each pair holds failures first, then successes.
    cells: Box<[[Histogram; 2]]>,
}

impl OperationHistograms {
    pub(super) fn new(bounds: &'static Bounds) -> Self {
        Self {
            cells: RequestKind::ALL
                .iter()
                .map(|_| [Histogram::new(bounds), Histogram::new(bounds)])
                .collect(),
        }
    }

    /// Records one operation.
    pub fn observe(&self, operation: RequestKind, success: bool, took: std::time::Duration) {
        self.cells[operation as usize][usize::from(success)].observe(took);
    }

    /// Records `times` operations that took `nanos` nanoseconds each.
    pub fn observe_many(&self, operation: RequestKind, success: bool, nanos: u64, times: u64) {
        self.cells[operation as usize][usize::from(success)].observe_many(nanos, times);
    }

    /// Calls `action` with the operation, the `success` label and the histogram of each non-empty series.
    pub(super) fn for_each(&self, mut action: impl FnMut(RequestKind, &'static str, &Histogram)) {
        for (operation, cells) in RequestKind::ALL.iter().zip(&self.cells) {
            for (success, histogram) in ["false", "true"].into_iter().zip(cells) {
                if !histogram.is_empty() {
                    action(*operation, success, histogram);
                }
            }
        }
    }
}
