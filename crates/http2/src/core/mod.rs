//! One endpoint of a connection as a state machine without I/O. It consumes and produces bytes, and identifies streams
//! by [`Key`].
//!
//! ```text
//! receive(bytes)  -> queues new streams for `accept`, wakes the stream handles, and appends
//!                    protocol replies to the output
//! send_*(key, ..) -> appends frames to the output as far as flow control allows, and buffers the
//!                    rest in the stream
//! output_slices, output_written -> the driver writes the output to the socket
//! ```
//!
//! - A protocol error by the peer never causes a panic, and [`Core::receive`] returns no `Result`. The error either
//!   resets a stream or closes the connection with a GOAWAY, after which [`Core::is_closed`] returns true.
//! - A stream that is reset while its handler is still running is an *orphan*. Orphans do not count as open streams, so
//!   they have a separate limit. It protects against a peer that opens streams and resets them immediately (rapid
//!   reset, CVE-2023-44487), or that provokes us into resetting them. The limit equals the limit of concurrent streams,
//!   clamped to a fixed range. Exceeding it closes the connection.
//! - A stream is reset at most once. Frames that were in flight when we reset it are discarded.
//! - Replies to PING, to SETTINGS and to frames on closed streams are appended to the output. The driver stops reading
//!   while the output is full ([`Core::wants_input`]).
//!
//! **Source**: RFC 9113.

mod bdp;
pub mod frame;
mod output;
mod receive;
mod send;
mod streams;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};

use self::bdp::BdpState;
use self::frame::*;
use self::output::Output;
use self::streams::{End, Streams, register};
use crate::Config;
use crate::head::Head;
use crate::hpack::{Decoder, Encoder};

pub use self::frame::Reason;
pub use self::streams::Key;

/// Buffered stream data is moved to the connection's output buffer until that buffer reaches this size. The remaining
/// data stays in the streams, where it counts against each stream's send buffer.
const OUTPUT_BYTES: usize = 256 << 10;
/// The connection stops reading from the socket while at least this many bytes are waiting to be written to it.
const OUTPUT_FULL_BYTES: usize = 1 << 20;
/// A connection is closed if it has too many orphans, which are streams that were reset while their handler is still
/// running. The limit is the maximum number of concurrent streams, but at least this value. This minimum lets a client
/// cancel all its watches at once: at most about 5,000 resets are read at a time, and their handlers notice them before
/// the next read.
const MIN_ORPHAN_LIMIT: usize = 8192;
/// A connection is closed if it has too many orphans, which are streams that were reset while their handler is still
/// running. The limit is the maximum number of concurrent streams, but at most this value. With the default settings,
/// this value is the limit.
const MAX_ORPHAN_LIMIT: usize = 32_768;
/// The limit on received data that no handler has read yet, summed over all streams of a connection. It is a multiple
/// of the connection's flow-control window.
const MAX_UNREAD_WINDOWS: i64 = 8;
/// A peer may skip stream IDs. This many ranges of skipped IDs are remembered, so that an ID that was never used can be
/// told apart from a closed stream.
const MAX_GAPS: usize = 16;
/// Limits the work that the peer's SETTINGS frames can cause over the life of a connection. When the peer changes the
/// initial window size, the window of every open stream must be adjusted, and each adjustment counts towards this
/// limit. Without the limit, a peer could open many streams and then cause a lot of work with a few small frames.
const MAX_WINDOW_CHANGES: usize = 10_000_000;
/// The connection remembers this many recently closed streams that the peer ended or reset. A further frame on such a
/// stream is a protocol error. A frame on any other closed stream is ignored, because it may have been in flight when
/// this endpoint reset the stream.
const ENDED_STREAMS: usize = 8;
const KEEPALIVE_PING: [u8; 8] = *b"alive?\0\0";
const SHUTDOWN_PING: [u8; 8] = *b"going!\0\0";

/// The reason why a stream was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// The peer reset the stream.
    #[error("stream reset by the other side: {0}")]
    ByPeer(Reason),
    #[error("stream reset: {0}")]
    ByUs(Reason),
    /// A GOAWAY frame ended the connection before the stream was processed.
    #[error("connection is going away: {0}")]
    GoAway(Reason),
    /// The connection was closed.
    #[error("connection lost")]
    Lost,
}

/// A protocol error caused by a frame from the peer. It affects either the whole connection or one stream.
enum Fault {
    Connection(Reason),
    Stream(u32, Reason),
}

/// The progress of our graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shutdown {
    NotStarted,
    /// The first GOAWAY was sent. Streams that the peer opened before it received that frame are still accepted.
    Announced,
    /// The final GOAWAY, which names the last accepted stream, was sent.
    Final,
}

/// The limits from the peer's SETTINGS frames.
struct PeerLimits {
    stream_window: i64,
    frame_bytes: usize,
    concurrent_streams: usize,
}

/// A header block whose first frames have arrived, and that is waiting for further CONTINUATION frames.
struct PartialBlock {
    stream: u32,
    end_stream: bool,
    block: Vec<u8>,
    frames: usize,
}

/// A closed stream that the peer itself ended or reset, so that any further DATA or HEADERS frame on it is an error.
#[derive(Clone, Copy, Default)]
struct Ended {
    id: u32,
    /// True if the peer sent END_STREAM, and false if it reset the stream.
    is_complete: bool,
    /// Whether this endpoint has sent RST_STREAM for the stream.
    is_reset_sent: bool,
}

/// A summary of the pings received from the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pings {
    pub count: u32,
    /// Whether this endpoint sent headers or data between the first of these pings and the ping that preceded it.
    pub forgiven: bool,
    /// Whether no stream was open when the first of these pings arrived.
    pub idle: bool,
}

/// One endpoint of an HTTP/2 connection.
pub struct Core {
    server: bool,
    config: Config,
    peer: PeerLimits,
    decoder: Decoder,
    encoder: Encoder,
    streams: Streams,
    output: Output,
    /// The start of a frame that has not been received completely.
    partial_frame: BytesMut,
    /// The number of preface bytes still expected.
    preface_left: usize,
    settings_seen: bool,
    /// Whether the peer has acknowledged our settings.
    settings_acknowledged: bool,
    window_changes: usize,
    partial_block: Option<PartialBlock>,
    receive_window: i64,
    /// The bytes that all streams have received and no handler has read yet.
    unread_bytes: usize,
    send_window: i64,
    /// The highest stream ID that the peer has opened.
    last_stream: u32,
    /// Ranges of IDs below `last_stream` that the peer skipped.
    gaps: VecDeque<(u32, u32)>,
    /// A ring buffer of the most recently closed streams that the peer had ended or reset.
    ended: [Ended; ENDED_STREAMS],
    ended_at: usize,
    next_stream: u32,
    accepted: VecDeque<Key>,
    /// The IDs of streams that are waiting for the connection window or for space in the output.
    queue: VecDeque<u32>,
    orphans: usize,
    shutdown: Shutdown,
    peer_goaway: Option<Reason>,
    pong: bool,
    pings: Pings,
    /// Whether we have sent headers or data since the last ping arrived.
    sent_since_ping: bool,
    bdp: BdpState,
    /// Set when the connection has ended. After that, only the remaining output is written.
    closed: Option<Broken>,
    /// The task that drives the connection. `woken` is true while that task is running or has a wake-up pending.
    task: Option<Waker>,
    woken: bool,
    /// The tasks that are waiting to open a stream.
    openers: Vec<Waker>,
}

impl Core {
    /// Creates a server endpoint, which accepts streams.
    pub fn server(config: Config) -> Self {
        Self::new(true, config)
    }

    /// Creates a client endpoint, which opens streams.
    pub fn client(config: Config) -> Self {
        Self::new(false, config)
    }

    fn new(server: bool, config: Config) -> Self {
        let mut core = Self {
            server,
            peer: PeerLimits {
                stream_window: DEFAULT_WINDOW_BYTES.into(),
                frame_bytes: DEFAULT_FRAME_BYTES as usize,
                concurrent_streams: usize::MAX,
            },
            decoder: Decoder::new(config.max_header_list_bytes as usize),
            encoder: Encoder::default(),
            streams: Streams::default(),
            output: Output::default(),
            partial_frame: BytesMut::new(),
            preface_left: if server { PREFACE.len() } else { 0 },
            settings_seen: false,
            settings_acknowledged: false,
            window_changes: 0,
            partial_block: None,
            receive_window: i64::from(config.connection_window_bytes.max(DEFAULT_WINDOW_BYTES)),
            unread_bytes: 0,
            send_window: DEFAULT_WINDOW_BYTES.into(),
            last_stream: 0,
            gaps: VecDeque::new(),
            ended: [Ended::default(); ENDED_STREAMS],
            ended_at: 0,
            next_stream: if server { 2 } else { 1 },
            accepted: VecDeque::new(),
            queue: VecDeque::new(),
            orphans: 0,
            shutdown: Shutdown::NotStarted,
            peer_goaway: None,
            pong: false,
            pings: Pings::default(),
            sent_since_ping: false,
            bdp: BdpState::default(),
            closed: None,
            task: None,
            woken: false,
            openers: Vec::new(),
            config,
        };
        core.send_preface();
        core
    }

    fn send_preface(&mut self) {
        if !self.server {
            self.output.append(|buffer| buffer.extend_from_slice(PREFACE));
        }
        let config = &self.config;
        let settings = [
            (ENABLE_PUSH, if self.server { None } else { Some(0) }),
            (
                MAX_CONCURRENT_STREAMS,
                (config.max_concurrent_streams < u32::MAX).then_some(config.max_concurrent_streams),
            ),
            (INITIAL_WINDOW_SIZE, Some(config.stream_window_bytes)),
            (
                MAX_FRAME_SIZE,
                (config.max_frame_bytes != DEFAULT_FRAME_BYTES).then_some(config.max_frame_bytes),
            ),
            (MAX_HEADER_LIST_SIZE, Some(config.max_header_list_bytes)),
        ];
        let mut payload = Vec::new();
        for (id, value) in settings {
            if let Some(value) = value {
                payload.extend_from_slice(&id.to_be_bytes());
                payload.extend_from_slice(&value.to_be_bytes());
            }
        }
        self.output.frame(SETTINGS, 0, 0, &payload);
        let more = self.config.connection_window_bytes.saturating_sub(DEFAULT_WINDOW_BYTES);
        if more > 0 {
            self.output.frame(WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        }
    }

    /// Returns the next stream that the peer has opened. The stream starts with two handles, one for receiving and one
    /// for sending. Call [`Core::release`] once for each.
    pub fn accept(&mut self) -> Option<Key> {
        self.accepted.pop_front()
    }

    /// Prefetches the connection's state into the CPU cache. Call this before reading from the socket, so that the
    /// memory is loaded while the system call runs.
    pub fn prefetch(&self) {
        env::cpu_cache::prefetch(self);
        self.streams.prefetch();
        self.decoder.prefetch();
    }

    /// Returns whether more bytes should be read from the socket. This is false if the connection has ended or too much
    /// output is waiting to be written.
    pub fn wants_input(&self) -> bool {
        self.closed.is_none() && self.output.len() < OUTPUT_FULL_BYTES
    }

    /// Returns whether the connection has ended. The output may still contain bytes to write.
    pub fn is_closed(&self) -> bool {
        let left = self.shutdown == Shutdown::Final || self.peer_goaway.is_some() && self.accepted.is_empty();
        self.closed.is_some() || left && self.streams.open() == 0
    }

    /// Returns whether a handler has finished sending on a stream, but the stream's last frames are still waiting for
    /// flow control or for space in the output buffer.
    pub fn has_unsent_ends(&self) -> bool {
        self.streams.slots().any(|stream| !stream.send_ended && !matches!(stream.end, End::Open))
    }

    /// Returns whether the final GOAWAY was sent, so that no further stream is accepted.
    pub fn has_gone_away(&self) -> bool {
        self.shutdown == Shutdown::Final
    }

    /// Returns the number of bytes waiting to be written.
    pub fn output_len(&self) -> usize {
        self.output.len()
    }

    /// Fills `slices` with up to `most` bytes from the start of the output. Returns the number of slices filled.
    pub fn output_slices<'a>(&'a self, slices: &mut [std::io::IoSlice<'a>], most: usize) -> usize {
        self.output.slices(slices, most)
    }

    /// Removes `count` written bytes from the output, and refills it from the streams.
    pub fn output_written(&mut self, count: usize) {
        self.output.advance(count);
        self.pump();
    }

    pub fn ping(&mut self) {
        self.output.frame(PING, 0, 0, &KEEPALIVE_PING);
        self.wake_task();
    }

    /// Returns whether the peer has answered a keepalive ping since the last call.
    pub fn take_pong(&mut self) -> bool {
        std::mem::take(&mut self.pong)
    }

    /// Returns the pings received since the last call, if any.
    pub fn take_pings(&mut self) -> Option<Pings> {
        match self.pings.count {
            0 => None,
            _ => Some(std::mem::take(&mut self.pings)),
        }
    }

    /// Starts a graceful shutdown. Open streams continue, and the connection closes when they have ended. The shutdown
    /// uses two GOAWAY frames, so that streams which the peer opens before it receives the first one are still served.
    pub fn go_away(&mut self) {
        if self.shutdown == Shutdown::NotStarted && self.closed.is_none() {
            self.shutdown = Shutdown::Announced;
            self.goaway_frame(MAX_STREAM_ID, Reason::NO_ERROR, &[]);
            self.output.frame(PING, 0, 0, &SHUTDOWN_PING);
            self.wake_task();
        }
    }

    /// Like [`Core::go_away`], but sends only the final GOAWAY. Streams that the peer opens from now on are ignored.
    pub fn finish(&mut self) {
        if self.shutdown != Shutdown::Final && self.closed.is_none() {
            self.shutdown = Shutdown::Final;
            self.goaway_frame(self.last_stream, Reason::NO_ERROR, &[]);
            self.wake_task();
        }
    }

    /// Closes the connection with a GOAWAY and aborts all its streams.
    pub fn shut_down(&mut self, reason: Reason) {
        self.shut_down_with_debug_data(reason, &[]);
    }

    /// Like [`Core::shut_down`], but includes `debug_data` as the debug data of the GOAWAY frame.
    pub fn shut_down_with_debug_data(&mut self, reason: Reason, debug_data: &[u8]) {
        if self.closed.is_none() {
            self.goaway_frame(self.last_stream, reason, debug_data);
            self.end(Broken::GoAway(reason));
        }
    }

    /// Records that the socket was closed. Aborts all streams and discards the output.
    pub fn lost(&mut self) {
        self.end(Broken::Lost);
        self.output = Output::default();
    }

    fn goaway_frame(&mut self, last: u32, reason: Reason, debug_data: &[u8]) {
        let mut payload = Vec::with_capacity(8 + debug_data.len());
        payload.extend_from_slice(&last.to_be_bytes());
        payload.extend_from_slice(&reason.0.to_be_bytes());
        payload.extend_from_slice(debug_data);
        self.output.frame(GOAWAY, 0, 0, &payload);
    }

    fn end(&mut self, broken: Broken) {
        if self.closed.is_some() {
            return;
        }
        self.closed = Some(broken);
        self.partial_frame = BytesMut::new();
        self.partial_block = None;
        for key in self.streams.keys() {
            self.break_stream(key, broken);
        }
        self.queue.clear();
        self.openers.drain(..).for_each(Waker::wake);
        self.wake_task();
    }

    /// Aborts a stream, so that no more frames are sent or received on it. If the peer had already ended its side, the
    /// received data stays readable.
    fn break_stream(&mut self, key: Key, broken: Broken) {
        let stream = &mut self.streams[key];
        stream.broken = Some(broken);
        stream.waiting = VecDeque::new();
        stream.waiting_bytes = 0;
        if !stream.receive_ended {
            self.discard(key);
        }
        let stream = &mut self.streams[key];
        stream.wake_all();
        if stream.handles > 0 && !stream.orphan {
            stream.orphan = true;
            self.orphans += 1;
        }
        self.close(key);
    }

    fn close(&mut self, key: Key) {
        let stream = &self.streams[key];
        if stream.receive_ended || matches!(stream.broken, Some(Broken::ByPeer(_))) {
            self.ended[self.ended_at % ENDED_STREAMS] = Ended {
                id: stream.id,
                is_complete: stream.receive_ended,
                is_reset_sent: matches!(stream.broken, Some(Broken::ByUs(_))),
            };
            self.ended_at = self.ended_at.wrapping_add(1);
        }
        self.streams.close(key);
        if !self.openers.is_empty() {
            self.openers.drain(..).for_each(Waker::wake);
        }
        if self.shutdown != Shutdown::NotStarted || self.peer_goaway.is_some() {
            // If this was the last open stream, the connection can now close.
            self.wake_task();
        }
    }

    /// Sends RST_STREAM.
    fn reset_frame(&mut self, id: u32, reason: Reason) {
        self.output.frame(RST_STREAM, 0, id, &reason.0.to_be_bytes());
        self.wake_task();
    }

    // The following methods are called by the task that does the connection's socket I/O (the driver), and by the
    // `Body` and `Sender` of each stream.

    /// Registers the waker of the task that does the connection's socket I/O. The task calls this at the start of each
    /// round of writing and reading (a turn). Until [`Core::end_turn`], new work does not wake the task, because the
    /// task is running and will see that work anyway.
    pub(crate) fn begin_turn(&mut self, cx: &Context<'_>) {
        self.woken = true;
        register(&mut self.task, cx);
    }

    /// Marks the end of a round of writing and reading. From now on, new work wakes the task that does the connection's
    /// socket I/O.
    pub fn end_turn(&mut self) {
        self.woken = false;
    }

    fn wake_task(&mut self) {
        if !self.woken {
            self.woken = true;
            if let Some(task) = &self.task {
                task.wake_by_ref();
            }
        }
    }

    /// Takes the request headers of an accepted stream.
    pub fn head(&mut self, key: Key) -> Rc<Head> {
        self.streams[key].head.take().unwrap_or_default()
    }

    /// Polls for the response headers.
    pub fn poll_head(&mut self, key: Key, cx: &Context<'_>) -> Poll<Result<Rc<Head>, Broken>> {
        let stream = &mut self.streams[key];
        match (stream.head.take(), stream.broken) {
            (Some(head), _) => Poll::Ready(Ok(head)),
            (None, Some(broken)) => Poll::Ready(Err(broken)),
            (None, None) => {
                register(&mut stream.on_receive, cx);
                Poll::Pending
            }
        }
    }

    /// Polls for the next received data, or `None` at the end of the stream. Reading data replenishes the stream's
    /// flow-control window.
    pub fn poll_data(&mut self, key: Key, cx: &Context<'_>) -> Poll<Option<Result<Bytes, Broken>>> {
        let stream = &mut self.streams[key];
        if let Some(data) = stream.take_data() {
            self.consumed(key, data.len());
            return Poll::Ready(Some(Ok(data)));
        }
        match stream.broken {
            _ if stream.receive_ended => Poll::Ready(None),
            Some(broken) => Poll::Ready(Some(Err(broken))),
            None => {
                register(&mut stream.on_receive, cx);
                Poll::Pending
            }
        }
    }

    /// Takes the trailers, which are available after the last data.
    pub fn take_trailers(&mut self, key: Key) -> Option<Rc<Head>> {
        self.streams[key].trailers.take()
    }

    /// Waits until the stream's send buffer has free space, and returns the number of free bytes.
    pub fn poll_room(&mut self, key: Key, cx: &Context<'_>) -> Poll<Result<usize, Broken>> {
        let limit = self.config.send_buffer_bytes;
        let stream = &mut self.streams[key];
        match (stream.broken, limit.saturating_sub(stream.waiting_bytes)) {
            (Some(broken), _) => Poll::Ready(Err(broken)),
            (None, 0) => {
                register(&mut stream.on_capacity, cx);
                Poll::Pending
            }
            (None, room) => Poll::Ready(Ok(room)),
        }
    }

    /// Waits until the stream is aborted.
    pub fn poll_reset(&mut self, key: Key, cx: &Context<'_>) -> Poll<Broken> {
        let stream = &mut self.streams[key];
        match stream.broken {
            Some(broken) => Poll::Ready(broken),
            None => {
                register(&mut stream.on_reset, cx);
                Poll::Pending
            }
        }
    }

    /// Resets the stream if it is still open.
    pub fn reset(&mut self, key: Key, reason: Reason) {
        if self.streams.is_open(key) {
            self.reset_frame(self.streams[key].id, reason);
            self.break_stream(key, Broken::ByUs(reason));
        }
    }

    /// Discards the stream's unread data and all data that arrives later.
    pub fn stop_reading(&mut self, key: Key) {
        self.streams[key].discarding = true;
        self.discard(key);
    }

    /// Releases one of the stream's two handles (its `Body` or its `Sender`). If both are released while the stream is
    /// still open, the stream is reset. The reset is postponed if the sender has ended the stream and its last frames
    /// are still waiting to be sent.
    pub fn release(&mut self, key: Key) {
        self.streams[key].handles -= 1;
        if self.streams[key].handles > 0 {
            return;
        }
        self.stop_reading(key);
        let stream = &mut self.streams[key];
        if std::mem::take(&mut stream.orphan) {
            self.orphans -= 1;
        }
        if self.streams.is_open(key) {
            let stream = &self.streams[key];
            if !stream.has_to_send() || matches!(stream.end, End::Open) {
                self.reset_abandoned(key);
            }
            return;
        }
        self.streams.free_if_unused(key);
    }

    /// Resets an open stream that has no handles left. A server that has sent its whole response uses the code
    /// NO_ERROR, because nothing failed: it just does not need the rest of the request. In all other cases the code is
    /// CANCEL.
    fn reset_abandoned(&mut self, key: Key) {
        let answered = self.server && self.streams[key].send_ended;
        self.reset(key, if answered { Reason::NO_ERROR } else { Reason::CANCEL });
    }

    /// Returns the number of bytes buffered in both directions. Tests use it to check memory limits.
    pub fn held_bytes(&self) -> usize {
        let streams = self.streams.slots().map(|stream| stream.received_bytes() + stream.waiting_bytes);
        let partial_block =
            self.partial_block.as_ref().map_or(0, |partial_block| partial_block.block.capacity());
        streams.sum::<usize>() + partial_block + self.partial_frame.capacity() + self.output.len()
    }

    /// Returns the number of open streams, and the number of orphans: streams that were reset but still have a handle.
    pub fn stream_counts(&self) -> (usize, usize) {
        (self.streams.open(), self.orphans)
    }
}
