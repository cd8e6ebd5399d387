//! Counters, gauges and histograms. Updates use relaxed atomics, and never lock or allocate.
//!
//! A histogram stores integers in a raw unit, such as nanoseconds, so an observation is just two additions. Its bounds
//! and sum are converted to the exported unit when they are printed.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// A metric that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Overwrites the value, for a counter that mirrors a total kept elsewhere.
    pub fn set(&self, count: u64) {
        self.0.store(count, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A metric that can increase and decrease.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Sets the value from an unsigned integer, saturating at `i64::MAX`.
    pub fn set_count(&self, value: u64) {
        self.set(i64::try_from(value).unwrap_or(i64::MAX));
    }

    /// Adds `value`, which may be negative.
    pub fn add(&self, value: i64) {
        self.0.fetch_add(value, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The upper bounds of a histogram's buckets, in ascending order. They are stored as integers in a raw unit, such as
/// nanoseconds, and converted when they are exported.
#[derive(Debug)]
pub struct Bounds {
    raw: &'static [u64],
    /// The divisor that converts a stored value to the exported unit, for example 10^9 for nanoseconds to seconds.
    scale: f64,
}

const NANOS: f64 = 1e9;

const fn doubling<const COUNT: usize>(start: u64) -> [u64; COUNT] {
    let mut bounds = [0; COUNT];
    let mut position = 0;
    while position < COUNT {
        bounds[position] = start << position;
        position += 1;
    }
    bounds
}

/// Buckets for disk and commit latencies, doubling from 1 ms to 8.192 s.
pub static DISK: Bounds = Bounds { raw: &doubling::<14>(1_000_000), scale: NANOS };
/// Buckets for apply and range latencies, doubling from 0.1 ms to 52.4288 s.
pub static APPLY: Bounds = Bounds { raw: &doubling::<20>(100_000), scale: NANOS };
/// Buckets for round-trip times, doubling from 0.1 ms to 3.2768 s.
pub static ROUND_TRIP: Bounds = Bounds { raw: &doubling::<16>(100_000), scale: NANOS };
/// Buckets for snapshot transfers, doubling from 0.1 s to 51.2 s.
pub static TRANSFER: Bounds = Bounds { raw: &doubling::<10>(100_000_000), scale: NANOS };
/// Buckets for defragmentation, doubling from 0.1 s to 409.6 s.
pub(crate) static DEFRAG: Bounds = Bounds { raw: &doubling::<13>(100_000_000), scale: NANOS };
/// Buckets for streaming the database, doubling from 10 ms to 655.36 s.
pub static SNAPSHOT: Bounds = Bounds { raw: &doubling::<17>(10_000_000), scale: NANOS };
/// Buckets for hashing the database, doubling from 10 ms to 163.84 s.
pub static HASH: Bounds = Bounds { raw: &doubling::<15>(10_000_000), scale: NANOS };
/// Buckets for one step of a compaction, doubling from 1 ms to 4096 ms. Exported in milliseconds.
pub(crate) static COMPACTION_PAUSE: Bounds = Bounds { raw: &doubling::<13>(1_000_000), scale: 1e6 };
/// Buckets for a whole compaction, doubling from 100 ms to 819200 ms. Exported in milliseconds.
pub(crate) static COMPACTION_TOTAL: Bounds = Bounds { raw: &doubling::<14>(100_000_000), scale: 1e6 };
/// Buckets for compacting the index, doubling from 0.5 ms to 4096 ms. Exported in milliseconds.
pub(crate) static INDEX_PAUSE: Bounds = Bounds { raw: &doubling::<14>(500_000), scale: 1e6 };
/// Buckets for lease TTLs, doubling from 1 s to 8388608 s. The raw unit is seconds.
pub static TTL: Bounds = Bounds { raw: &doubling::<24>(1), scale: 1.0 };
/// Buckets for gRPC call latencies, from 5 ms to 10 s.
pub static CALL: Bounds = Bounds { raw: &HANDLING_BOUNDS, scale: NANOS };

/// The bucket bounds of `grpc_server_handling_seconds` in nanoseconds. They are the defaults of the Prometheus client
/// libraries.
pub const HANDLING_BOUNDS: [u64; 11] = [
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
    10_000_000_000,
];

impl Bounds {
    /// Returns the bounds in exported units.
    pub fn printed(&self) -> impl Iterator<Item = f64> {
        self.raw.iter().map(|raw| *raw as f64 / self.scale)
    }
}

/// A histogram that counts observations per bucket and tracks their sum.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static Bounds,
    /// One count per bound, plus one for values above the last bound.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Histogram {
    /// Creates an empty histogram.
    pub fn new(bounds: &'static Bounds) -> Self {
        let counts = (0..=bounds.raw.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0) }
    }

    /// Creates a histogram from existing data: the count per bucket, including the overflow bucket, and the sum in raw
    /// units.
    pub fn of(bounds: &'static Bounds, counts: &[u64], sum: u64) -> Self {
        let histogram = Self::new(bounds);
        for (cell, count) in histogram.counts.iter().zip(counts) {
            cell.store(*count, Ordering::Relaxed);
        }
        histogram.sum.store(sum, Ordering::Relaxed);
        histogram
    }

    /// Records one value in the unit that the histogram stores, such as nanoseconds.
    pub fn observe_raw(&self, raw: u64) {
        self.observe_many(raw, 1);
    }

    /// Records the same value `times` times, at the cost of a single observation.
    pub fn observe_many(&self, raw: u64, times: u64) {
        let bucket = self.bounds.raw.partition_point(|bound| *bound < raw);
        self.counts[bucket].fetch_add(times, Ordering::Relaxed);
        self.sum.fetch_add(raw.saturating_mul(times), Ordering::Relaxed);
    }

    /// Records a duration. The histogram's raw unit must be nanoseconds.
    pub fn observe(&self, span: Duration) {
        self.observe_raw(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Records a duration truncated to whole milliseconds, as etcd does for compactions.
    pub fn observe_whole_millis(&self, span: Duration) {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        self.observe_raw(millis.saturating_mul(1_000_000));
    }

    /// Adds all observations from another histogram, which must have the same bounds.
    pub fn merge(&self, other: &Self) {
        for (count, more) in self.counts.iter().zip(&other.counts) {
            count.fetch_add(more.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.sum.fetch_add(other.sum.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Returns the buckets (each bound with its cumulative count), the sum and the total count. The bounds and the sum
    /// are in exported units.
    pub fn read(&self) -> (Vec<(f64, u64)>, f64, u64) {
        let mut total = 0;
        let mut buckets = Vec::with_capacity(self.bounds.raw.len());
        for (bound, count) in self.bounds.printed().zip(&self.counts) {
            total += count.load(Ordering::Relaxed);
            buckets.push((bound, total));
        }
        total += self.counts[self.bounds.raw.len()].load(Ordering::Relaxed);
        (buckets, self.sum.load(Ordering::Relaxed) as f64 / self.bounds.scale, total)
    }

    /// Returns whether no value has been recorded yet.
    pub fn is_empty(&self) -> bool {
        self.counts.iter().all(|count| count.load(Ordering::Relaxed) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_match_the_known_ends() {
        for (bounds, first, last) in [
            (&DISK, 0.001, 8.192),
            (&APPLY, 0.0001, 52.4288),
            (&ROUND_TRIP, 0.0001, 3.2768),
            (&TRANSFER, 0.1, 51.2),
            (&DEFRAG, 0.1, 409.6),
            (&SNAPSHOT, 0.01, 655.36),
            (&HASH, 0.01, 163.84),
            (&COMPACTION_PAUSE, 1.0, 4096.0),
            (&COMPACTION_TOTAL, 100.0, 819_200.0),
            (&INDEX_PAUSE, 0.5, 4096.0),
            (&TTL, 1.0, 8_388_608.0),
            (&CALL, 0.005, 10.0),
        ] {
            let printed: Vec<f64> = bounds.printed().collect();
            assert_eq!((printed[0], printed[printed.len() - 1]), (first, last));
        }
    }

    #[test]
    fn a_value_on_a_bound_belongs_below_it() {
        let histogram = Histogram::new(&DISK);
        for span in [Duration::from_millis(1), Duration::from_nanos(1_000_001), Duration::from_secs(100)] {
            histogram.observe(span);
        }
        let (buckets, sum, count) = histogram.read();
        assert_eq!(buckets[..2], [(0.001, 1), (0.002, 2)]);
        assert_eq!(buckets[13], (8.192, 2));
        assert_eq!((sum, count), (100.002000001, 3));
    }
}
