//! The progress of followers that are catching up, as their leader sees it.

use std::io::{self, Read};
use std::sync::Arc;

use proto::retcdpb::member_report::CatchUp;
use telemetry::metrics::kinds::{Counter, Gauge};
use telemetry::metrics::{Exposition, Families};

use super::Metrics;

/// The values of [`Families::CATCH_UP`].
#[derive(Debug, Default)]
pub(crate) struct CatchUpMetrics {
    snapshot_bytes: Gauge,
    pub(crate) wal_bytes: Gauge,
    pub(crate) abandoned: Counter,
}

impl CatchUpMetrics {
    pub(crate) fn remaining(&self) -> CatchUp {
        CatchUp {
            snapshot_bytes: self.snapshot_bytes.get().unsigned_abs(),
            wal_bytes: self.wal_bytes.get().unsigned_abs(),
        }
    }

    pub(super) fn print(&self, out: &mut Exposition) {
        let values =
            [self.snapshot_bytes.get() as f64, self.wal_bytes.get() as f64, self.abandoned.get() as f64];
        for (family, value) in Families::CATCH_UP.iter().zip(values) {
            out.value(family.name, family.kind, family.help, &[], value);
        }
    }
}

/// A snapshot for a follower, whose unread part is counted in the metrics.
pub(crate) struct CountedSnapshot {
    content: backend::Snapshot,
    unread: i64,
    metrics: Arc<Metrics>,
}

impl CountedSnapshot {
    pub(crate) fn new(content: backend::Snapshot, metrics: Arc<Metrics>) -> Self {
        let unread = content.size() as i64;
        metrics.catch_up.snapshot_bytes.add(unread);
        Self { content, unread, metrics }
    }
}

impl Read for CountedSnapshot {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        self.unread -= count as i64;
        self.metrics.catch_up.snapshot_bytes.add(-(count as i64));
        Ok(count)
    }
}

impl Drop for CountedSnapshot {
    fn drop(&mut self) {
        self.metrics.catch_up.snapshot_bytes.add(-self.unread);
    }
}
