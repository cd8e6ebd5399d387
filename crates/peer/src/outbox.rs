//! The queue of messages for an outgoing stream, and who drains it.
//!
//! The receiving member opens the connection, and the stream is the never-ending response to its request. Messages are
//! not queued while no stream is attached: [`Outbox::offer`] returns the message, and the caller sends it by another
//! route.
//!
//! ```text
//! sender ──offer──▶ queue (≤ 4096) ──batch──▶ StreamWriter ──▶ connection
//! ```
//!
//! The sender writes a small batch itself, which costs less than waking the `peer` thread ([`Outbox::flush`]). Everything
//! else is left to the stream's task: large batches, a connection that is busy or broken, and link heartbeats. Messages
//! leave the queue only under the writer's lock, so they stay in order.
//!
//! A new stream replaces the previous stream of the same kind. When a connection fails, the queued messages are reported
//! as lost.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/stream.go` (streamWriter).

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use proto::raftpb;
use tokio::time::{Interval, MissedTickBehavior};
use types::MemberId;

use crate::codec::link_heartbeat;
use crate::context::Shared;
use crate::down::OpenStream;
use crate::metrics::PeerMetrics;
use crate::outgoing::Outgoing;
use crate::status::{Failure, PeerStatus};
use crate::stream_writer::StreamWriter;

/// The maximum number of queued messages per stream.
pub(crate) const QUEUE_MESSAGES: usize = 4096;
/// A batch is sent once it reaches this size, even if more messages are queued.
const BATCH_BYTES: usize = 512 << 10;
/// The sender writes a batch itself up to this size. Encrypting a larger one would hold up Raft.
const SMALL_BATCH_BYTES: usize = 32 << 10;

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
    attached: Option<SharedWriter>,
}

/// Its lock is taken before that of [`State`].
type SharedWriter = Arc<Mutex<StreamWriter>>;

impl State {
    fn is_attached(&self, writer: &SharedWriter) -> bool {
        self.attached.as_ref().is_some_and(|attached| Arc::ptr_eq(attached, writer))
    }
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

    /// Queues a message for the stream. Call [`Outbox::flush`] afterwards to have it sent.
    pub(crate) fn offer(&self, message: Outgoing) -> Offer {
        let mut state = self.state.lock();
        if state.attached.is_none() {
            return Offer::NoStream(message);
        }
        if state.queue.len() >= QUEUE_MESSAGES {
            return Offer::Full(message);
        }
        state.queue.push_back(message);
        Offer::Taken
    }

    /// Has the queued messages sent, without blocking.
    pub(crate) fn flush(&self) {
        let small_batch_writer = {
            let state = self.state.lock();
            if state.queue.is_empty() {
                return;
            }
            state.attached.clone().filter(|_| batch_end(&state.queue, SMALL_BATCH_BYTES).is_none())
        };

        // No waker is needed here: after any obstacle, the stream's task tries again with its own.
        let mut no_task = Context::from_waker(Waker::noop());
        let sent = small_batch_writer.as_ref().and_then(|writer| {
            let mut locked = writer.try_lock().filter(|locked| !locked.is_behind())?;
            Some(self.poll_send_batch(writer, &mut locked, &mut no_task))
        });
        if !matches!(sent, Some(Poll::Ready(Ok(Remaining::Nothing)))) {
            self.waker.wake();
        }
    }

    /// Finishes the previous batch, and sends the next one. `locked` is the content of `writer`.
    fn poll_send_batch(
        &self,
        writer: &SharedWriter,
        locked: &mut StreamWriter,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Remaining>> {
        ready!(locked.poll_flush(cx))?;

        let mut state = self.state.lock();
        if !state.is_attached(writer) {
            return Poll::Ready(Ok(Remaining::Nothing));
        }
        let batch = take_batch(&mut state.queue);
        let remaining = if state.queue.is_empty() { Remaining::Nothing } else { Remaining::Messages };
        drop(state);

        for outgoing in batch.into_iter().filter(|outgoing| !outgoing.is_expired()) {
            locked.encode(outgoing.message);
        }
        self.metrics.sent_bytes.add(locked.end_chunk() as u64);
        locked.poll_flush(cx).map_ok(|()| remaining)
    }

    /// Attaches a stream that the peer has requested. Any previous stream is closed.
    pub(crate) fn attach(self: &Arc<Self>, writer: StreamWriter, open: OpenStream) -> OutgoingStream {
        let writer = Arc::new(Mutex::new(writer));
        let (replaced, lost) = {
            let mut state = self.state.lock();
            // The queued messages were meant for the old stream, so they are discarded.
            (state.attached.replace(writer.clone()).is_some(), std::mem::take(&mut state.queue))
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
        OutgoingStream { outbox: self.clone(), writer, heartbeat: link_ticks(&self.shared), _open: open }
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        if state.attached.take().is_some() {
            state.queue.clear();
            drop(state);
            self.waker.wake();
            self.log_stream("closed TCP streaming connection with remote peer");
        }
    }

    /// Handles the loss of a stream's connection.
    fn detach(&self, writer: &SharedWriter) {
        let lost = {
            let mut state = self.state.lock();
            if !state.is_attached(writer) {
                return;
            }
            state.attached = None;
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

/// Returns the timer for link heartbeats. It fires three times per read timeout, for all streams at once.
fn link_ticks(shared: &Shared) -> Interval {
    // The peer may have etcd's default timeout, which takes effect from 3.7.5 on.
    let period = shared.config.read_timeout.min(Duration::from_secs(5)) / 3;
    let elapsed_periods = shared.started.elapsed().div_duration_f64(period).floor();

    let mut ticks = tokio::time::interval_at(shared.started + period.mul_f64(elapsed_periods + 1.0), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// What is left in the queue after a batch.
enum Remaining {
    Nothing,
    Messages,
}

/// An attached stream. Dropping it detaches the stream.
pub(crate) struct OutgoingStream {
    outbox: Arc<Outbox>,
    writer: SharedWriter,
    heartbeat: Interval,
    _open: OpenStream,
}

impl OutgoingStream {
    /// Sends messages until the stream is replaced or closed, or its connection fails.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_send(cx)).await?;

        self.writer.lock().end_response();
        poll_fn(|cx| self.writer.lock().poll_shutdown(cx)).await
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        {
            let state = self.outbox.state.lock();
            // The waker of a replaced stream would overwrite that of the newer one.
            if !state.is_attached(&self.writer) {
                return Poll::Ready(Ok(()));
            }
            self.outbox.waker.register(cx.waker());
        }

        let mut writer = self.writer.lock();
        if writer.poll_closed(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        while self.heartbeat.poll_tick(cx).is_ready() {
            writer.encode(link_heartbeat());
            self.outbox.metrics.sent_bytes.add(writer.end_chunk() as u64);
        }

        // One batch per poll, so that the other streams get their turn.
        if let Remaining::Messages = ready!(self.outbox.poll_send_batch(&self.writer, &mut writer, cx))? {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for OutgoingStream {
    fn drop(&mut self) {
        self.outbox.detach(&self.writer);
    }
}

/// Returns the position of the message with which the queue reaches `limit` bytes.
fn batch_end(queue: &VecDeque<Outgoing>, limit: usize) -> Option<usize> {
    let mut bytes = 0;
    queue.iter().position(|outgoing| {
        bytes += payload_bytes(&outgoing.message);
        bytes >= limit
    })
}

/// Takes messages from the front of the queue until it is empty or the batch is full.
fn take_batch(queue: &mut VecDeque<Outgoing>) -> VecDeque<Outgoing> {
    match batch_end(queue, BATCH_BYTES) {
        Some(last) if last + 1 < queue.len() => {
            let rest = queue.split_off(last + 1);
            std::mem::replace(queue, rest)
        }
        _ => std::mem::take(queue),
    }
}

/// Estimates the encoded size of a message.
fn payload_bytes(message: &raftpb::Message) -> usize {
    32 + message.entries.iter().map(|entry| 32 + entry.data.as_ref().map_or(0, Bytes::len)).sum::<usize>()
}
