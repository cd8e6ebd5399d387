//! A minimal HTTP/2 client for unary calls, without I/O and without per-stream handles.
//!
//! When the load generator shares a core with the server, any CPU time that it uses slows the server down. The general
//! [`http2::client`] needs stream state, two handles and a task wakeup for each call. In this client, a call is only a
//! slot in a queue. [`Calls::receive`] takes bytes from the socket and reports the completed calls, and
//! [`Calls::output`] holds the bytes to write.
//!
//! Deliberately not supported: requests longer than [`MAX_REQUEST_BYTES`], streaming responses, cancellation, padding,
//! and CONTINUATION frames (no gRPC server sends them for headers of this size). Any protocol violation by the server
//! ends the connection. Calls that exceed the server's stream limit or flow-control window are queued.
//!
//! **Source**: RFC 9113.

use std::collections::VecDeque;
use std::rc::Rc;

use http2::core::frame::*;
use http2::hpack::{Decoder, Encoder};
use http2::{Head, Reason};

/// The maximum size of a request body: one frame of the size that every server accepts.
pub const MAX_REQUEST_BYTES: usize = DEFAULT_FRAME_BYTES as usize;

/// The receive window. The maximum size is safe, because response bodies are discarded unless the caller asked for
/// them.
const WINDOW_BYTES: u32 = MAX_WINDOW_BYTES as u32;
/// After this many bytes have been received, the client gives them back to the connection's HTTP/2 flow-control window.
const RETURN_BYTES: u32 = WINDOW_BYTES / 4;
/// The maximum size of a frame other than DATA. Such frames are buffered until they are complete.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// A call that is in flight or waiting to be sent.
struct Call {
    number: usize,
    wants_body: bool,
    body: Vec<u8>,
}

/// A call that waits until the server's limits allow it to be sent.
struct Held {
    call: Call,
    head: Rc<Head>,
    request: Vec<u8>,
}

/// The part of a DATA frame that has not arrived yet.
struct Data {
    stream: u32,
    left: usize,
    /// Whether the frame ends the stream.
    last: bool,
}

/// The response to a completed call.
#[derive(Debug)]
pub struct Answer<'a> {
    /// The number that the caller assigned to the call.
    pub number: usize,
    /// The trailers of the response, or its headers if it has no trailers. They contain the gRPC status.
    pub last: &'a Head,
    /// The body, if the caller asked for it.
    pub body: &'a [u8],
}

/// An error that makes the connection unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The server sent GOAWAY.
    #[error("the server closed the connection: {0}")]
    Ended(Reason),
    /// The server sent a frame that is invalid or not supported here.
    #[error("the server sent an invalid or unsupported frame")]
    Unexpected,
}

pub struct Calls {
    encoder: Encoder,
    decoder: Decoder,
    output: Vec<u8>,
    /// The start of a frame that has not arrived completely.
    carry: Vec<u8>,
    /// The DATA frame that is being received.
    data: Option<Data>,
    /// The calls in flight, indexed by stream ID starting at `oldest`.
    calls: VecDeque<Option<Call>>,
    oldest: u32,
    open: usize,
    held: VecDeque<Held>,
    /// The limits set by the server: the connection's flow-control window (`window`), each stream's window
    /// (`stream_window`), and the number of concurrent streams (`max_open`).
    window: i64,
    stream_window: i64,
    max_open: usize,
    received: u32,
    /// Body buffers of completed calls, kept for reuse.
    spare: Vec<Vec<u8>>,
}

impl Default for Calls {
    fn default() -> Self {
        let mut calls = Self {
            encoder: Encoder::default(),
            decoder: Decoder::new(MAX_FRAME_BYTES),
            output: PREFACE.to_vec(),
            carry: Vec::new(),
            data: None,
            calls: VecDeque::new(),
            oldest: 1,
            open: 0,
            held: VecDeque::new(),
            window: DEFAULT_WINDOW_BYTES.into(),
            stream_window: DEFAULT_WINDOW_BYTES.into(),
            max_open: usize::MAX,
            received: 0,
            spare: Vec::new(),
        };
        let settings =
            [(ENABLE_PUSH, 0), (INITIAL_WINDOW_SIZE, WINDOW_BYTES), (MAX_FRAME_SIZE, MAX_FRAME_BYTES as u32)];
        let payload: Vec<u8> = settings
            .iter()
            .flat_map(|(id, value)| [&id.to_be_bytes()[..], &value.to_be_bytes()].concat())
            .collect();
        calls.frame(SETTINGS, 0, 0, &payload);
        calls.frame(WINDOW_UPDATE, 0, 0, &(WINDOW_BYTES - DEFAULT_WINDOW_BYTES).to_be_bytes());
        calls
    }
}

impl Calls {
    /// Returns the bytes to write to the socket. The caller removes the bytes that it has written.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Loads the call table and the list of spare buffers into the CPU cache, because handling responses will access
    /// them.
    pub fn prefetch(&self) {
        let (front, back) = self.calls.as_slices();
        [front, back].into_iter().for_each(env::cpu_cache::prefetch);
        env::cpu_cache::prefetch(&self.spare[..]);
    }

    /// Returns the number of calls that have no response yet.
    pub fn unanswered(&self) -> usize {
        self.open + self.held.len()
    }

    /// Starts a call, identified by the caller's `number`. `write` appends the body, at most [`MAX_REQUEST_BYTES`].
    ///
    /// # Panics
    /// If the body is longer.
    pub fn begin(
        &mut self,
        number: usize,
        head: &Rc<Head>,
        wants_body: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let call = Call { number, wants_body, body: self.spare.pop().unwrap_or_default() };
        if self.held.is_empty() && self.may_send(MAX_REQUEST_BYTES) {
            self.send(call, head, write);
        } else {
            let mut request = Vec::new();
            write(&mut request);
            self.held.push_back(Held { call, head: head.clone(), request });
            self.send_held();
        }
    }

    fn may_send(&self, bytes: usize) -> bool {
        self.open < self.max_open && self.window.min(self.stream_window) >= bytes as i64
    }

    fn send_held(&mut self) {
        while self.held.front().is_some_and(|held| self.may_send(held.request.len())) {
            let Some(Held { call, head, request }) = self.held.pop_front() else { return };
            self.send(call, &head, |out| out.extend_from_slice(&request));
        }
    }

    fn send(&mut self, call: Call, head: &Rc<Head>, write: impl FnOnce(&mut Vec<u8>)) {
        let stream = self.oldest + 2 * self.calls.len() as u32;
        self.framed(HEADERS, END_HEADERS, stream, |calls| calls.encoder.encode(head, &mut calls.output));
        let bytes = self.framed(DATA, END_STREAM, stream, |calls| write(&mut calls.output));
        assert!(bytes <= MAX_REQUEST_BYTES, "a request of {bytes} bytes does not fit into one frame");
        self.window -= bytes as i64;
        self.open += 1;
        self.calls.push_back(Some(call));
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.framed(kind, flags, stream, |calls| calls.output.extend_from_slice(payload));
    }

    /// Appends a frame whose payload `write` produces, and returns the length of the payload.
    fn framed(&mut self, kind: u8, flags: u8, stream: u32, write: impl FnOnce(&mut Self)) -> usize {
        let begin = self.output.len();
        self.output.extend_from_slice(&[0; HEADER_LEN]);
        write(self);
        let len = self.output.len() - begin - HEADER_LEN;
        let header = FrameHeader { len, kind, flags, stream };
        self.output[begin..begin + HEADER_LEN].copy_from_slice(&header.write());
        len
    }

    /// Processes bytes from the server, and calls `ended` for each call whose response is complete.
    ///
    /// # Errors
    /// After an error the connection cannot be used any more.
    pub fn receive(&mut self, bytes: &[u8], mut ended: impl FnMut(Answer<'_>)) -> Result<(), Failure> {
        if self.carry.is_empty() {
            let used = self.take_frames(bytes, &mut ended)?;
            self.carry.extend_from_slice(&bytes[used..]);
        } else {
            let mut joined = std::mem::take(&mut self.carry);
            joined.extend_from_slice(bytes);
            let used = self.take_frames(&joined, &mut ended)?;
            joined.drain(..used);
            self.carry = joined;
        }
        self.send_held();
        Ok(())
    }

    /// Consumes all complete frames and any partial DATA frame. Returns the number of bytes consumed.
    fn take_frames(&mut self, bytes: &[u8], ended: &mut impl FnMut(Answer<'_>)) -> Result<usize, Failure> {
        let mut rest = bytes;
        loop {
            if let Some(data) = self.data.take() {
                rest = self.take_data(data, rest, ended);
            }
            let Some((header, after)) = rest.split_first_chunk().filter(|_| self.data.is_none()) else {
                break;
            };
            let header = FrameHeader::read(header);
            if header.kind == DATA && !header.has(PADDED) {
                self.count_received(header.len as u32);
                self.data =
                    Some(Data { stream: header.stream, left: header.len, last: header.has(END_STREAM) });
                rest = after;
                continue;
            }
            if header.len > MAX_FRAME_BYTES {
                return Err(Failure::Unexpected);
            }
            let Some((payload, after)) = after.split_at_checked(header.len) else { break };
            self.take_frame(header, payload, ended)?;
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    fn take_data<'a>(&mut self, data: Data, bytes: &'a [u8], ended: &mut impl FnMut(Answer<'_>)) -> &'a [u8] {
        let Data { stream, left, last } = data;
        let (part, rest) = bytes.split_at(left.min(bytes.len()));
        if let Some(call) = self.call(stream).filter(|call| call.wants_body) {
            call.body.extend_from_slice(part);
        }
        if part.len() < left {
            self.data = Some(Data { stream, left: left - part.len(), last });
        } else if last {
            self.end(stream, &Head::trailers(), ended);
        }
        rest
    }

    fn take_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        ended: &mut impl FnMut(Answer<'_>),
    ) -> Result<(), Failure> {
        let number = |at: usize| match payload.get(at..at + 4) {
            Some(bytes) => Ok(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])),
            None => Err(Failure::Unexpected),
        };
        match header.kind {
            HEADERS if header.has(END_HEADERS) && !header.has(PADDED) && !header.has(WITH_PRIORITY) => {
                let decoded = self.decoder.decode(payload).map_err(|_| Failure::Unexpected)?;
                if header.has(END_STREAM) {
                    self.end(header.stream, &decoded.head, ended);
                }
            }
            RST_STREAM => self.end(header.stream, &Head::trailers(), ended),
            SETTINGS if !header.has(ACK) => {
                self.follow_settings(payload);
                self.frame(SETTINGS, ACK, 0, &[]);
            }
            PING if !header.has(ACK) => self.frame(PING, ACK, 0, payload),
            GOAWAY => return Err(Failure::Ended(Reason(number(4)?))),
            // Only the connection's window (stream 0) is tracked. A stream's own window can be ignored, because its one
            // request always fits into the initial window.
            WINDOW_UPDATE if header.stream == 0 => self.window += i64::from(number(0)?),
            SETTINGS | PING | WINDOW_UPDATE | PRIORITY => {}
            unknown if unknown > CONTINUATION => {}
            _ => return Err(Failure::Unexpected),
        }
        Ok(())
    }

    fn follow_settings(&mut self, payload: &[u8]) {
        for setting in payload.as_chunks::<6>().0 {
            let value = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
            match u16::from_be_bytes([setting[0], setting[1]]) {
                HEADER_TABLE_SIZE => self.encoder.set_peer_limit(value as usize),
                MAX_CONCURRENT_STREAMS => self.max_open = value as usize,
                INITIAL_WINDOW_SIZE => self.stream_window = value.into(),
                _ => {}
            }
        }
    }

    fn count_received(&mut self, bytes: u32) {
        self.received += bytes;
        if self.received >= RETURN_BYTES {
            let returned = std::mem::take(&mut self.received);
            self.frame(WINDOW_UPDATE, 0, 0, &returned.to_be_bytes());
        }
    }

    fn index(&self, stream: u32) -> usize {
        // Client stream IDs increase by 2. For an ID below `self.oldest`, the subtraction wraps around, so the index is
        // out of range and no call is found.
        (stream.wrapping_sub(self.oldest) / 2) as usize
    }

    fn call(&mut self, stream: u32) -> Option<&mut Call> {
        let index = self.index(stream);
        self.calls.get_mut(index)?.as_mut()
    }

    fn end(&mut self, stream: u32, last: &Head, ended: &mut impl FnMut(Answer<'_>)) {
        let index = self.index(stream);
        let Some(mut call) = self.calls.get_mut(index).and_then(Option::take) else { return };
        self.open -= 1;
        while self.calls.pop_front_if(|call| call.is_none()).is_some() {
            self.oldest += 2;
        }
        ended(Answer { number: call.number, last, body: &call.body });
        call.body.clear();
        self.spare.push(call.body);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;
    use http2::core::{Core, Key};
    use http2::{Config, Field};
    use proptest::prelude::*;

    use super::*;

    /// A server that answers each request with its body, twice.
    struct Echo {
        core: Core,
        reading: Vec<(Key, Vec<u8>)>,
    }

    impl Echo {
        fn new(config: Config) -> Self {
            Self { core: Core::server(config), reading: Vec::new() }
        }

        /// Processes bytes from the client, and returns the bytes to send back.
        fn turn(&mut self, bytes: &[u8]) -> Vec<u8> {
            self.core.receive(bytes);
            self.reading.extend(std::iter::from_fn(|| self.core.accept()).map(|key| (key, Vec::new())));
            for (key, mut body) in std::mem::take(&mut self.reading) {
                loop {
                    match self.core.poll_data(key, &Context::from_waker(Waker::noop())) {
                        Poll::Ready(Some(data)) => body.extend_from_slice(&data.unwrap()),
                        Poll::Ready(None) => break self.answer(key, &body),
                        Poll::Pending => break self.reading.push((key, body)),
                    }
                }
            }
            let mut output = Vec::new();
            while self.core.output_len() > 0 {
                let mut slices = [std::io::IoSlice::new(&[]); 8];
                let count = self.core.output_slices(&mut slices, usize::MAX);
                let part = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect::<Vec<u8>>();
                self.core.output_written(part.len());
                output.extend(part);
            }
            output
        }

        fn answer(&mut self, key: Key, body: &[u8]) {
            let trailers = Rc::new(Head::trailers().with(Field::new("grpc-status", "0")));
            self.core.send_head(key, &Rc::new(Head::response(200)), false).unwrap();
            self.core.send_data(key, Bytes::copy_from_slice(body), false).unwrap();
            self.core.send_data(key, Bytes::copy_from_slice(body), false).unwrap();
            self.core.send_trailers(key, &trailers).unwrap();
            self.core.release(key);
            self.core.release(key);
        }
    }

    fn body_of(number: usize, len: usize) -> Vec<u8> {
        vec![number as u8; len]
    }

    /// Makes calls with bodies of these lengths, and transfers `step` bytes at a time. Every second call asks for the
    /// response body.
    fn check(config: Config, lens: &[usize], step: usize) {
        let head = Rc::new(Head::request("POST", "http", "a", "/s/m"));
        let mut server = Echo::new(config);
        let mut calls = Calls::default();
        // Receive the server's SETTINGS before making calls, because the server may refuse streams that exceed its
        // limits.
        let hello = server.turn(&std::mem::take(calls.output()));
        calls.receive(&hello, |_| unreachable!()).unwrap();
        for (number, len) in lens.iter().enumerate() {
            calls.begin(number, &head, number % 2 == 0, |out| out.extend_from_slice(&body_of(number, *len)));
        }
        assert_eq!(calls.unanswered(), lens.len());
        let mut answers = HashMap::new();
        while !calls.output().is_empty() {
            let sent = std::mem::take(calls.output());
            let returned: Vec<u8> = sent.chunks(step).flat_map(|part| server.turn(part)).collect();
            for part in returned.chunks(step) {
                let ended = |answer: Answer<'_>| {
                    assert_eq!(answer.last.get("grpc-status"), Some(&b"0"[..]));
                    assert!(answers.insert(answer.number, answer.body.to_vec()).is_none());
                };
                calls.receive(part, ended).unwrap();
            }
        }
        assert_eq!(calls.unanswered(), 0);
        for (number, len) in lens.iter().enumerate() {
            let expected = if number % 2 == 0 { body_of(number, 2 * len) } else { Vec::new() };
            assert_eq!(answers[&number], expected, "call {number}");
        }
    }

    proptest! {
        /// Each call gets its response, whatever the server's limits are and however the bytes are split.
        #[test]
        fn each_call_has_its_answer(
            lens in prop::collection::vec(0..MAX_REQUEST_BYTES, 1..30),
            step in 1_usize..50_000,
            streams in 1_u32..40,
            window in MAX_REQUEST_BYTES as u32..200_000,
        ) {
            let config = Config {
                max_concurrent_streams: streams,
                stream_window_bytes: window,
                connection_window_bytes: window,
                ..Config::default()
            };
            check(config, &lens, step);
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut calls = Calls::default();
            calls.begin(1, &Rc::new(Head::request("POST", "http", "a", "/")), true, |_| ());
            let _ = calls.receive(&bytes, |_| ());
        }
    }

    #[test]
    fn a_stream_that_is_reset_ends_without_a_status() {
        let mut calls = Calls::default();
        calls.begin(7, &Rc::new(Head::request("POST", "http", "a", "/")), true, |_| ());
        let mut reset = FrameHeader { len: 4, kind: RST_STREAM, flags: 0, stream: 1 }.write().to_vec();
        reset.extend(Reason::REFUSED_STREAM.0.to_be_bytes());
        let mut ended = Vec::new();
        let answer =
            |answer: Answer<'_>| ended.push((answer.number, answer.last.get("grpc-status").is_none()));
        calls.receive(&reset, answer).unwrap();
        assert_eq!(ended, [(7, true)]);
    }

    #[test]
    fn goaway_ends_the_connection() {
        let mut calls = Calls::default();
        let mut goaway = FrameHeader { len: 8, kind: GOAWAY, flags: 0, stream: 0 }.write().to_vec();
        goaway.extend([0, 0, 0, 0, 0, 0, 0, 11]);
        let outcome = calls.receive(&goaway, |_| ());
        assert_eq!(outcome, Err(Failure::Ended(Reason::ENHANCE_YOUR_CALM)));
    }
}
