//! The queue of messages for an outgoing stream, and the response body that drains it.
//!
//! The receiving member opens the connection, and the stream is the never-ending response to its request. Messages are
//! not queued while no stream is attached: [`Outbox::offer`] returns the message, and the caller sends it by another
//! route.
//!
//! ```text
//! raft thread ──offer──▶ queue (≤ 4096) ◀──poll_frame── StreamBody, driven by its connection
//! ```
//!
//! The outbox has no task of its own. When the connection can write, it polls the body and receives all queued messages
//! (up to [`BATCH_BYTES`]) as one batch. A new stream replaces the previous stream of the same kind. When a connection
//! fails, its body is dropped, which reports the queued messages as lost.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/stream.go` (streamWriter).

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use proto::raftpb;
use tokio::time::{Interval, MissedTickBehavior};
use types::MemberId;

use crate::codec::{AppendEncoder, Batch, encode_message, link_heartbeat};
use crate::context::Shared;
use crate::down::OpenStream;
use crate::metrics::PeerMetrics;
use crate::outgoing::Outgoing;
use crate::status::{Failure, PeerStatus};

/// The maximum number of queued messages per stream.
pub(crate) const QUEUE_MESSAGES: usize = 4096;
/// A batch is sent once it reaches this size, even if more messages are queued.
const BATCH_BYTES: usize = 512 << 10;

/// The two kinds of streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// Carries log entries from a leader.
    Append,
    Message,
}

impl StreamKind {
    /// Returns the name used in log records.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Append => "stream MsgApp v2",
            Self::Message => "stream Message",
        }
    }

    /// Returns the HTTP path at which peers serve this kind of stream.
    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Append => "/raft/stream/msgapp",
            Self::Message => "/raft/stream/message",
        }
    }
}

/// The result of [`Outbox::offer`].
pub(crate) enum Offer {
    /// The message was queued.
    Taken,
    /// No stream is attached.
    NoStream(Outgoing),
    /// A stream is attached, but its queue is full.
    Full(Outgoing),
}

#[derive(Default)]
struct State {
    queue: VecDeque<Outgoing>,
    /// The sequence number of the attached stream, or 0 if there is none.
    attached: u64,
    last: u64,
}

pub(crate) struct Outbox {
    kind: StreamKind,
    peer: MemberId,
    shared: Arc<Shared>,
    status: Arc<PeerStatus>,
    metrics: Arc<PeerMetrics>,
    state: Mutex<State>,
    waker: AtomicWaker,
}

impl Outbox {
    pub(crate) fn new(
        kind: StreamKind,
        peer: MemberId,
        shared: Arc<Shared>,
        status: Arc<PeerStatus>,
        metrics: Arc<PeerMetrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kind,
            peer,
            shared,
            status,
            metrics,
            state: Mutex::default(),
            waker: AtomicWaker::new(),
        })
    }

    /// Queues a message for the stream. Call [`Outbox::wake`] afterwards to have it sent.
    pub(crate) fn offer(&self, message: Outgoing) -> Offer {
        let mut state = self.state.lock();
        if state.attached == 0 {
            return Offer::NoStream(message);
        }
        if state.queue.len() >= QUEUE_MESSAGES {
            return Offer::Full(message);
        }
        state.queue.push_back(message);
        Offer::Taken
    }

    pub(crate) fn wake(&self) {
        self.waker.wake();
    }

    /// Returns the response body for a stream that the peer has requested. Any previous stream is closed.
    pub(crate) fn attach(self: &Arc<Self>, open: OpenStream) -> StreamBody {
        let (stream, replaced, lost) = {
            let mut state = self.state.lock();
            state.last += 1;
            let replaced = state.attached != 0;
            state.attached = state.last;
            // The queued messages were meant for the old stream, so they are discarded.
            (state.last, replaced, std::mem::take(&mut state.queue))
        };
        self.waker.wake();
        self.report_lost(&lost);
        self.status.activate();
        if replaced {
            self.log_stream("closed TCP streaming connection with remote peer");
        }
        self.shared.log().info(
            "established TCP streaming connection with remote peer",
            &[
                ("stream-writer-type", self.kind.name().into()),
                ("local-member-id", self.shared.id().into()),
                ("remote-peer-id", self.peer.into()),
            ],
        );
        let encoder = match self.kind {
            StreamKind::Append => Encoder::Append(AppendEncoder::default()),
            StreamKind::Message => Encoder::Message,
        };
        StreamBody {
            outbox: self.clone(),
            stream,
            encoder,
            heartbeat: link_ticks(self.shared.config.read_timeout),
            batch: Batch::new(),
            ready: VecDeque::new(),
            _open: open,
        }
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        if state.attached != 0 {
            state.attached = 0;
            state.queue.clear();
            drop(state);
            self.waker.wake();
            self.log_stream("closed TCP streaming connection with remote peer");
        }
    }

    /// Handles the loss of a stream's connection.
    fn detach(&self, stream: u64) {
        let lost = {
            let mut state = self.state.lock();
            if state.attached != stream {
                return;
            }
            state.attached = 0;
            std::mem::take(&mut state.queue)
        };
        self.report_lost(&lost);
        self.status.deactivate(
            Failure { source: self.kind.name(), action: "write" },
            "the connection was closed or a write timed out",
        );
        self.metrics.sent_failures.add((lost.len() as u64).max(1));
        self.log_stream("lost TCP streaming connection with remote peer");
    }

    fn report_lost(&self, lost: &VecDeque<Outgoing>) {
        if !lost.is_empty() {
            self.shared.handler().report_unreachable(self.peer);
        }
    }

    fn log_stream(&self, text: &str) {
        self.shared.log().warn(
            text,
            &[
                ("stream-writer-type", self.kind.name().into()),
                ("local-member-id", self.shared.id().into()),
                ("remote-peer-id", self.peer.into()),
            ],
        );
    }
}

/// Returns the timer for link heartbeats. It fires three times per read timeout.
fn link_ticks(read_timeout: Duration) -> Interval {
    // The peer may have etcd's default timeout, which takes effect from 3.7.5 on.
    let period = read_timeout.min(Duration::from_secs(5)) / 3;
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

enum Encoder {
    Append(AppendEncoder),
    Message,
}

impl Encoder {
    fn encode(&mut self, message: raftpb::Message, out: &mut Batch) {
        match self {
            Self::Append(encoder) => encoder.encode(message, out),
            Self::Message => encode_message(&message, out),
        }
    }
}

/// The never-ending response body that carries messages to a peer.
pub(crate) struct StreamBody {
    outbox: Arc<Outbox>,
    stream: u64,
    encoder: Encoder,
    heartbeat: Interval,
    batch: Batch,
    ready: VecDeque<Bytes>,
    _open: OpenStream,
}

impl StreamBody {
    /// Registers the task's waker, takes a batch of queued messages and encodes the batch outside the lock.
    ///
    /// Returns `false` if this stream was replaced or closed. In that case the waker is not registered, because it
    /// would overwrite the waker of a newer stream.
    fn fill(&mut self, cx: &Context<'_>) -> bool {
        let mut taken = {
            let mut state = self.outbox.state.lock();
            if state.attached != self.stream {
                return false;
            }
            // Register the waker even if there are messages to take. They may all have expired, in which case nothing
            // is sent, the poll returns `Pending`, and the task must be woken for the next message.
            self.outbox.waker.register(cx.waker());
            take_batch(&mut state.queue)
        };
        for outgoing in taken.drain(..).filter(|outgoing| !outgoing.is_expired()) {
            self.encoder.encode(outgoing.message, &mut self.batch);
        }
        true
    }

    fn next_chunk(&mut self) -> Option<Bytes> {
        if self.ready.is_empty() && !self.batch.is_empty() {
            self.outbox.metrics.sent_bytes.add(self.batch.len() as u64);
            self.ready.extend(self.batch.take());
        }
        self.ready.pop_front()
    }
}

/// Takes messages from the front of the queue until it is empty or the batch is full.
fn take_batch(queue: &mut VecDeque<Outgoing>) -> VecDeque<Outgoing> {
    let mut bytes = 0;
    let within = queue.iter().position(|outgoing| {
        bytes += payload_bytes(&outgoing.message);
        bytes >= BATCH_BYTES
    });
    match within {
        Some(last) if last + 1 < queue.len() => {
            let rest = queue.split_off(last + 1);
            std::mem::replace(queue, rest)
        }
        _ => std::mem::take(queue),
    }
}

fn payload_bytes(message: &raftpb::Message) -> usize {
    message.entries.iter().map(|entry| 32 + entry.data.as_ref().map_or(0, Bytes::len)).sum()
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        if this.ready.is_empty() {
            if !this.fill(cx) {
                return Poll::Ready(None);
            }
            while this.heartbeat.poll_tick(cx).is_ready() {
                this.encoder.encode(link_heartbeat(), &mut this.batch);
            }
        }
        match this.next_chunk() {
            Some(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            None => Poll::Pending,
        }
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        self.outbox.detach(self.stream);
    }
}
