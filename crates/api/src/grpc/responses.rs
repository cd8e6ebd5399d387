//! Sends streamed and large responses, subject to flow control, and yields regularly so that other calls can run.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::poll_immediate;
use tokio::time::timeout;

use super::budget::{SMALL_RESPONSE_BYTES, Transfer};
use super::bulk::{self, BULK_TURN_BYTES};
use super::handle::ConnectionHandle;
use super::message::{PREFIX_LEN, Pieces, Reply, Rest};
use super::metrics::MethodId;
use super::pace::Pace;
use super::shared::Shared;
use super::status::{Code, Status};
use super::stream::{Sink, send_headers_only};

/// The number of bytes that an ordinary call (not a snapshot or a large range) sends before it yields to other tasks.
/// On a busy worker, a task that yields waits a long time to run again, so a lower value would make watch streams
/// fall behind.
pub(super) const TURN_BYTES: usize = 256 << 10;
/// Responses above this size are sent as [`bulk`] data, which means in small pieces with other tasks running in
/// between. Sending them without such pauses would delay other calls for too long.
const LARGE_BYTES: usize = 1 << 20;
/// The time after which a response is aborted if the client reads none of it. The timeout applies only to responses
/// that are generated while they are sent.
const STALLED_READER_TIMEOUT: Duration = Duration::from_secs(120);

/// The response stream of a call.
pub struct Responses {
    state: State,
    method: MethodId,
    shared: Rc<Shared>,
    is_bulk: bool,
    /// The number of bytes that the call may send in its current turn, that is, before it next yields to other tasks.
    turn_bytes: usize,
    /// The number of bytes that the call has sent since it last yielded.
    turn_sent_bytes: usize,
    /// The time limit for waiting for space in the send buffer, in addition to the client's deadline.
    send_timeout: Option<Duration>,
    /// Set while the call holds a permit of the member's budget.
    pace: Option<Pace>,
    /// A watch stream that holds memory only if its queue does.
    watch_queue: Option<Rc<mvcc::watch::Stream>>,
}

enum State {
    /// Nothing has been sent yet, so an error becomes a trailers-only response.
    Fresh(Sink),
    Streaming(Sink),
    /// The client has canceled the call or disconnected.
    Gone,
}

impl Responses {
    pub(super) fn new(respond: Sink, method: MethodId, shared: Rc<Shared>) -> Self {
        let (state, turn_bytes) = (State::Fresh(respond), TURN_BYTES);
        Self {
            state,
            method,
            shared,
            is_bulk: false,
            turn_bytes,
            turn_sent_bytes: 0,
            send_timeout: None,
            pace: None,
            watch_queue: None,
        }
    }

    pub(crate) fn connection(&self) -> ConnectionHandle {
        ConnectionHandle(self.shared.clone())
    }

    /// Declares whether the call holds a permit. If so, it fails if the client reads too slowly while other calls wait.
    pub(crate) fn set_pace(&mut self, pace: Option<Pace>) {
        self.pace = pace;
        self.watch_queue = None;
    }

    /// Requires a pace of a call that holds charged watch events. With `queue`, it applies only while that queue has some.
    pub(crate) fn pace_events(&mut self, queue: Option<Rc<mvcc::watch::Stream>>) {
        self.pace = self.shared.budget.clone().map(|budget| Pace::new(budget, None, Transfer::Events));
        self.watch_queue = queue;
    }

    /// Marks the rest of the response as bulk data, which yields to the worker's other calls more often.
    pub(crate) fn send_as_bulk(&mut self) {
        (self.is_bulk, self.turn_bytes, self.turn_sent_bytes) = (true, BULK_TURN_BYTES, 0);
    }

    /// Sends one message, waiting for flow control if necessary.
    pub async fn send(&mut self, reply: &impl Reply) -> Result<(), Status> {
        let mut buffer = BytesMut::new();
        reply.write_framed(&mut buffer);
        if let Some(budget) = self.shared.budget.as_ref().filter(|_| buffer.len() > SMALL_RESPONSE_BYTES) {
            // The caller holds the other copy.
            self.pace = Some(budget.admit_response(2 * buffer.len())?.pace(Transfer::Response));
        }

        self.send_frames(buffer.freeze(), 1).await?;
        self.pace = None;
        Ok(())
    }

    /// Sends `count` messages that are already framed and concatenated.
    pub async fn send_frames(&mut self, frames: Bytes, count: u64) -> Result<(), Status> {
        let whole = frames.len();
        self.send_in_turns(frames).await?;
        self.shared.metrics.sent_many(self.method, count);
        self.shared.metrics.frames_sent(whole, count);
        crate::top::note_sent(whole.saturating_sub(count as usize * PREFIX_LEN));
        Ok(())
    }

    /// Passes bytes to the connection as flow control allows, and yields to other tasks after about every `turn_bytes`
    /// bytes.
    async fn send_in_turns(&mut self, mut frames: Bytes) -> Result<(), Status> {
        let is_large = frames.len() > TURN_BYTES;
        while !frames.is_empty() {
            let most = if self.is_bulk { self.turn_bytes - self.turn_sent_bytes } else { TURN_BYTES };
            let part = frames.split_to(self.room().await?.min(frames.len()).min(most));
            let bytes = part.len();
            // The last parts stay in the send buffer after the permit is returned, and must not keep the whole message.
            let is_tail = self.pace.is_some() && is_large && frames.len() < SMALL_RESPONSE_BYTES;
            let part = if is_tail { Bytes::copy_from_slice(&part) } else { part };
            if self.stream()?.send_data(part).is_err() {
                self.state = State::Gone;
                return Err(Status::canceled());
            }
            self.turn_sent_bytes += bytes;
            if let Some(pace) = &mut self.pace {
                pace.advance(bytes);
            }
            // Yield a little early, at seven eighths of the byte budget. The pieces of a response rarely add up to
            // exactly `turn_bytes`, so waiting for the full budget would usually mean sending a small part of one
            // more piece.
            if self.turn_sent_bytes >= self.turn_bytes - self.turn_bytes / 8 {
                self.end_turn().await;
            }
        }
        Ok(())
    }

    /// Yields until the runtime has polled for I/O events, so that a fast reader of a large response cannot monopolize
    /// the thread.
    async fn end_turn(&mut self) {
        self.turn_sent_bytes = 0;
        match self.is_bulk {
            true => self.turn_bytes = bulk::next_turn().await,
            false => tokio::task::yield_now().await,
        }
    }

    /// Waits until the stream's send buffer has free space, and returns the number of free bytes.
    async fn room(&mut self) -> Result<usize, Status> {
        if self.pace.is_some()
            && let Some(room) = poll_immediate(self.room_before_timeout()).await
        {
            return room;
        }

        let Some(mut pace) = self.pace.take() else { return self.room_before_timeout().await };
        let watch_queue = self.watch_queue.clone();
        let gateway_waits = match self.stream()? {
            Sink::Inner(queue, _) => Some(queue.reader_lacks_memory()),
            Sink::Http2(_) => None,
        };
        let is_excused = move || {
            gateway_waits.as_ref().is_some_and(|waits| waits.get())
                || watch_queue.as_ref().is_some_and(|queue| !queue.has_charged_events())
        };

        // The box keeps the futures of other calls small.
        let room = Box::pin(pace.wait_unless(self.room_before_timeout(), is_excused)).await;
        self.pace = Some(pace);
        room?
    }

    async fn room_before_timeout(&mut self) -> Result<usize, Status> {
        let send_timeout = self.send_timeout;
        let stream = self.stream()?;
        let room = poll_fn(|cx| stream.poll_room(cx));
        let room = match send_timeout {
            None => room.await,
            Some(send_timeout) => timeout(send_timeout, room).await.map_err(|_| {
                Status::new(Code::Unavailable, "timed out waiting for the client to read the response")
            })?,
        };
        room.map_err(|_| {
            self.state = State::Gone;
            Status::canceled()
        })
    }

    /// Sends a large unary response piece by piece, and lets the thread's other calls run in between.
    pub(super) async fn send_long(mut self, pieces: Pieces, rest: Option<Rest>, bytes: usize) -> Code {
        if bytes > LARGE_BYTES {
            self.send_as_bulk();
        }
        let is_repeatable = rest.is_some();
        match (self.send_pieces(pieces, rest).await, self.state) {
            // The client canceled the call or disconnected. That is not a server error, so the metrics count the call
            // as successful.
            (_, State::Gone) => Code::Ok,
            (Err(status), State::Streaming(stream)) if is_repeatable && status.code == Code::Unavailable => {
                stream.abort_for_retry(status);
                Code::Unavailable
            }
            // The request may have been a write, so the client must not be told that it was not processed. Trailers would
            // wait behind the unsent data, which keeps the whole message in memory.
            (Err(status), State::Streaming(Sink::Http2(mut sender))) if status.code == Code::Unavailable => {
                sender.reset(http2::Reason::INTERNAL_ERROR);
                Code::Unavailable
            }
            (outcome, state) => Self { state, ..self }.finish(outcome),
        }
    }

    /// Sends `pieces`, which are already encoded, and then `rest`, which is generated while it is sent.
    ///
    /// If there is a `rest` and the client stops reading, the response is aborted after a timeout. `rest` may hold a
    /// database snapshot open, and the database grows as long as that snapshot's pages cannot be reused.
    async fn send_pieces(&mut self, pieces: Pieces, rest: Option<Rest>) -> Result<(), Status> {
        self.send_timeout = rest.is_some().then_some(STALLED_READER_TIMEOUT);
        if let Some(pace) = self.pace.take() {
            match self.stream()? {
                Sink::Http2(_) => self.set_pace(Some(pace)),
                // Only the JSON gateway can tell whether it waits for its client or for its own turn.
                Sink::Inner(queue, _) => queue.require_pace(pace),
            }
        }
        let begun = match pieces {
            Pieces::Whole(frame) => vec![frame],
            Pieces::Several(pieces) => pieces,
        };
        for piece in begun {
            self.send_in_turns(piece).await?;
        }
        if let Some(Rest { mut pieces, .. }) = rest {
            while let Some(piece) = pieces.next().await {
                self.send_in_turns(piece?).await?;
            }
        }
        Ok(())
    }

    /// Sends the response headers immediately, for clients that wait for them before they continue.
    pub fn send_headers(&mut self) -> Result<(), Status> {
        self.stream().map(|_| ())
    }

    /// Waits until the client cancels the call or disconnects.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.state {
            State::Fresh(stream) | State::Streaming(stream) => stream.poll_gone(cx),
            State::Gone => Poll::Ready(()),
        }
    }

    fn stream(&mut self) -> Result<&mut Sink, Status> {
        self.state = match std::mem::replace(&mut self.state, State::Gone) {
            State::Fresh(mut stream) => match stream.send_head(&self.shared.heads) {
                Ok(()) => State::Streaming(stream),
                Err(_) => State::Gone,
            },
            begun => begun,
        };
        match &mut self.state {
            State::Streaming(stream) => Ok(stream),
            _ => Err(Status::canceled()),
        }
    }

    pub(super) fn finish(mut self, outcome: Result<(), Status>) -> Code {
        let code = outcome.as_ref().err().map_or(Code::Ok, |status| status.code);
        if matches!(self.state, State::Fresh(_)) && outcome.is_ok() {
            // The call succeeded without sending any message. Send the response headers now, because only an error
            // may be sent as a trailers-only response. A failure to send is ignored, because it means that the client
            // has disconnected.
            let _ = self.stream();
        }
        match (self.state, outcome) {
            (State::Fresh(respond), Err(status)) => send_headers_only(respond, 200, &status),
            // A call that still holds its permit has stopped inside a message.
            (State::Streaming(stream), Err(status)) if self.pace.is_some() && code == Code::Unavailable => {
                stream.abort_for_retry(status);
            }
            (State::Streaming(stream), outcome) => stream.finish(&self.shared.heads, outcome),
            _ => {}
        }
        code
    }
}
