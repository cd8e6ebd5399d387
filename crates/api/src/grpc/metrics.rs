//! Per-method counters of gRPC calls and messages.
//!
//! Each worker thread is the only writer of its [`Shard`], so an increment is a plain load and store. [`Metrics`] sums
//! the shards when the metrics are read. Call durations are recorded only on request ([`Metrics::timed`]), because that
//! costs two clock reads per call.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use telemetry::metrics::grpc;
use telemetry::metrics::kinds::Histogram;

use super::handshakes::Handshakes;
use super::message::PREFIX_LEN;
use super::status::Code;

pub use telemetry::metrics::kinds::HANDLING_BOUNDS;

/// The index of a method in the service's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodId(pub u8);

/// The streaming type of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    ServerStream,
    Bidi,
}

impl Shape {
    /// Returns the value of the `grpc_type` label.
    pub const fn label(self) -> &'static str {
        match self {
            Shape::Unary => "unary",
            Shape::ServerStream => "server_stream",
            Shape::Bidi => "bidi_stream",
        }
    }
}

/// A row of a service's method table.
#[derive(Clone, Copy, Debug)]
pub struct MethodInfo {
    pub service: &'static str,
    pub method: &'static str,
    pub shape: Shape,
}

const STARTED: usize = 0;
const RECEIVED: usize = 1;
const SENT: usize = 2;
const HANDLED: usize = 3;
const CELLS: usize = HANDLED + Code::ALL.len();

/// The index of the histogram counter that holds the total duration in nanoseconds. It comes after the bucket counters:
/// one for each bound, and one for durations above the last bound.
const SUM: usize = HANDLING_BOUNDS.len() + 1;

/// A histogram of a method's call durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handling {
    /// The non-cumulative count for each of [`HANDLING_BOUNDS`], followed by the count of calls above the last bound.
    pub counts: [u64; HANDLING_BOUNDS.len() + 1],
    /// The total duration of all calls.
    pub sum_nanos: u64,
}

/// The gRPC counters of one worker thread.
#[derive(Debug)]
pub(crate) struct Shard {
    cells: Box<[[AtomicU64; CELLS]]>,
    /// The message bytes received and sent, for all methods together.
    bytes: [AtomicU64; 2],
    /// One duration histogram per method, or empty if durations are not recorded.
    times: Box<[[AtomicU64; SUM + 1]]>,
    pub(super) handshakes: Arc<Handshakes>,
}

impl Shard {
    fn new(methods: usize, timed: bool, handshakes: Arc<Handshakes>) -> Self {
        let times = if timed { methods } else { 0 };
        Self {
            cells: (0..methods).map(|_| [const { AtomicU64::new(0) }; CELLS]).collect(),
            bytes: Default::default(),
            times: (0..times).map(|_| [const { AtomicU64::new(0) }; SUM + 1]).collect(),
            handshakes,
        }
    }

    pub(crate) fn times_calls(&self) -> bool {
        !self.times.is_empty()
    }

    pub(crate) fn took(&self, method: MethodId, span: Duration) {
        let Some(cells) = self.times.get(usize::from(method.0)) else { return };
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        let bucket = HANDLING_BOUNDS.partition_point(|bound| *bound < nanos);
        for (cell, count) in [(bucket, 1), (SUM, nanos)] {
            let before = cells[cell].load(Ordering::Relaxed);
            cells[cell].store(before.saturating_add(count), Ordering::Relaxed);
        }
    }

    fn add(&self, method: MethodId, cell: usize, count: u64) {
        let Some(cells) = self.cells.get(usize::from(method.0)) else { return };
        // Only this shard's worker writes, so no read-modify-write is needed.
        cells[cell].store(cells[cell].load(Ordering::Relaxed) + count, Ordering::Relaxed);
    }

    pub(crate) fn bytes_received(&self, count: usize) {
        self.bytes[0].store(self.bytes[0].load(Ordering::Relaxed) + count as u64, Ordering::Relaxed);
    }

    /// Counts the bytes of `messages` framed messages, excluding their prefixes.
    pub(crate) fn frames_sent(&self, bytes: usize, messages: u64) {
        let bytes = (bytes as u64).saturating_sub(messages * PREFIX_LEN as u64);
        self.bytes[1].store(self.bytes[1].load(Ordering::Relaxed) + bytes, Ordering::Relaxed);
    }

    pub(crate) fn started(&self, method: MethodId) {
        self.add(method, STARTED, 1);
    }

    pub(crate) fn received(&self, method: MethodId) {
        self.add(method, RECEIVED, 1);
    }

    pub(crate) fn sent(&self, method: MethodId) {
        self.add(method, SENT, 1);
    }

    pub(crate) fn sent_many(&self, method: MethodId, count: u64) {
        self.add(method, SENT, count);
    }

    pub(crate) fn handled(&self, method: MethodId, code: Code) {
        self.add(method, HANDLED + code as usize, 1);
    }
}

/// The counters of one method.
#[derive(Clone, Copy, Debug)]
pub struct MethodCounts {
    pub info: MethodInfo,
    /// The number of calls started: `grpc_server_started_total`.
    pub started: u64,
    /// The number of messages received: `grpc_server_msg_received_total`.
    pub received: u64,
    /// The number of messages sent: `grpc_server_msg_sent_total`.
    pub sent: u64,
    /// The number of calls completed, indexed by status code: `grpc_server_handled_total`.
    pub handled: [u64; Code::ALL.len()],
    /// The call durations, if they are recorded: `grpc_server_handling_seconds`.
    pub handling: Option<Handling>,
}

impl MethodCounts {
    /// Converts the counters to the form that the metrics endpoint prints, with an optional latency histogram.
    pub fn printed<'m>(&'m self, handling: Option<&'m Histogram>) -> grpc::MethodCounts<'m> {
        grpc::MethodCounts {
            service: self.info.service,
            method: self.info.method,
            shape: self.info.shape.label(),
            started: self.started,
            received: self.received,
            sent: self.sent,
            handled: self.handled,
            handling,
        }
    }
}

/// The counters of a server. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    methods: &'static [MethodInfo],
    timed: bool,
    shards: Arc<Mutex<Vec<Arc<Shard>>>>,
    handshakes: Arc<Handshakes>,
}

impl Metrics {
    /// Creates counters for a table of methods.
    pub fn new(methods: &'static [MethodInfo]) -> Self {
        Self { methods, timed: false, shards: Arc::default(), handshakes: Arc::default() }
    }

    /// Enables or disables recording of call durations (`--metrics extensive`). Call this before serving starts.
    pub fn timed(self, timed: bool) -> Self {
        Self { timed, ..self }
    }

    /// Creates and registers the set of counters (a shard) for one more worker thread.
    pub(crate) fn shard(&self) -> Arc<Shard> {
        let shard = Arc::new(Shard::new(self.methods.len(), self.timed, self.handshakes.clone()));
        self.shards.lock().push(shard.clone());
        shard
    }

    /// Returns what the TLS listeners have seen of their clients.
    pub fn handshakes(&self) -> &Handshakes {
        &self.handshakes
    }

    /// Returns the total bytes of the messages received and of those sent, excluding their prefixes.
    pub fn bytes(&self) -> (u64, u64) {
        let shards = self.shards.lock();
        let sum = |direction: usize| {
            shards.iter().map(|shard| shard.bytes[direction].load(Ordering::Relaxed)).sum()
        };
        (sum(0), sum(1))
    }

    /// Returns each method's counters, summed over all workers, in table order.
    pub fn snapshot(&self) -> Vec<MethodCounts> {
        let shards = self.shards.lock().clone();
        let sum = |method: usize, cell: usize| -> u64 {
            shards.iter().map(|shard| shard.cells[method][cell].load(Ordering::Relaxed)).sum()
        };
        let time = |method: usize, cell: usize| -> u64 {
            shards.iter().map(|shard| shard.times[method][cell].load(Ordering::Relaxed)).sum()
        };
        let counts = |(method, info): (usize, &MethodInfo)| MethodCounts {
            info: *info,
            started: sum(method, STARTED),
            received: sum(method, RECEIVED),
            sent: sum(method, SENT),
            handled: std::array::from_fn(|code| sum(method, HANDLED + code)),
            handling: self.timed.then(|| Handling {
                counts: std::array::from_fn(|bucket| time(method, bucket)),
                sum_nanos: time(method, SUM),
            }),
        };
        self.methods.iter().enumerate().map(counts).collect()
    }
}
