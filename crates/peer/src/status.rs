//! Tracks whether a peer is reachable, based on the most recent success or failure on any of its connections.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::time::Instant;
use types::MemberId;

use crate::log::Log;
use crate::metrics::PeerMetrics;

/// Describes a failure for the server log: the kind of connection (a stream, the pipeline or the snapshot sender) and
/// the operation that failed on it. The names are the same as in etcd's log records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) source: &'static str,
    pub(crate) action: &'static str,
}

/// What this member has recently observed of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// Data is arriving from the peer.
    Heard,
    /// Nothing arrives. The peer may be running behind a network partition.
    Silent,
    /// The peer's process was gone, and the peer has not been reached since.
    Down,
}

/// The time that a peer has stated in its response to a probe.
#[derive(Clone, Copy, Debug)]
pub struct PeerClock {
    /// The peer's time.
    pub time: jiff::Timestamp,
    /// When the probe was sent.
    pub sent: std::time::Instant,
    /// When the response arrived.
    pub received: std::time::Instant,
}

#[derive(Debug)]
pub(crate) struct PeerStatus {
    id: MemberId,
    log: Log,
    metrics: Arc<PeerMetrics>,
    active_since: Mutex<Option<Instant>>,
    /// When data last arrived on a stream from this peer.
    last_heard: Mutex<Option<Instant>>,
    /// The number of incoming streams from this peer that are currently being read.
    incoming_streams: AtomicUsize,
    clock: Mutex<Option<PeerClock>>,
}

/// Counts an incoming stream as open until it is dropped.
pub(crate) struct IncomingStream<'a>(&'a PeerStatus);

impl Drop for IncomingStream<'_> {
    fn drop(&mut self) {
        self.0.incoming_streams.fetch_sub(1, Relaxed);
    }
}

impl PeerStatus {
    pub(crate) fn new(id: MemberId, log: Log, metrics: Arc<PeerMetrics>) -> Self {
        Self {
            id,
            log,
            metrics,
            active_since: Mutex::new(None),
            last_heard: Mutex::new(None),
            incoming_streams: AtomicUsize::new(0),
            clock: Mutex::new(None),
        }
    }

    pub(crate) fn activate(&self) {
        let mut since = self.active_since.lock();
        if since.is_none() {
            *since = Some(Instant::now());
            self.metrics.active.add(1);
            drop(since);
            self.log.info("peer became active", &[("peer-id", self.id.into())]);
        }
    }

    /// Records that an incoming stream has been established, and marks the peer as active.
    pub(crate) fn incoming_stream_opened(&self) -> IncomingStream<'_> {
        self.incoming_streams.fetch_add(1, Relaxed);
        self.activate();
        IncomingStream(self)
    }

    /// Records that a pipeline message or a snapshot could not be sent, and marks the peer as inactive unless a
    /// stream from it is open.
    ///
    /// An open incoming stream shows that the peer is up. A stream marks the peer as active only when it opens, so
    /// marking the peer as inactive here could leave it in that state while the stream keeps working.
    pub(crate) fn post_failed(&self, failure: Failure, reason: impl Display) {
        if self.incoming_streams.load(Relaxed) == 0 {
            self.deactivate(failure, reason);
        }
    }

    pub(crate) fn deactivate(&self, failure: Failure, reason: impl Display) {
        let was_active = self.active_since.lock().take().is_some();
        let Failure { source, action } = failure;
        let error = format!("failed to {action} {} on {source} ({reason})", self.id);
        let fields = [("peer-id", self.id.into()), ("error", error.into())];
        if was_active {
            self.metrics.active.add(-1);
            self.metrics.disconnected.inc();
            self.log.warn("peer became inactive (message send to peer failed)", &fields);
        } else {
            self.log.debug("peer deactivated again", &fields);
        }
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        *self.active_since.lock()
    }

    pub(crate) fn heard_at(&self, time: Instant) {
        *self.last_heard.lock() = Some(time);
    }

    pub(crate) fn last_heard(&self) -> Option<Instant> {
        *self.last_heard.lock()
    }

    pub(crate) fn set_clock(&self, clock: PeerClock) {
        *self.clock.lock() = Some(clock);
    }

    pub(crate) fn clock(&self) -> Option<PeerClock> {
        *self.clock.lock()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active_since().is_some()
    }
}

impl Drop for PeerStatus {
    /// Removes the peer from the gauge of active peers.
    fn drop(&mut self) {
        if self.active_since.get_mut().take().is_some() {
            self.metrics.active.add(-1);
        }
    }
}
