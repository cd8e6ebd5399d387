//! The receive path: splits the input into frames and handles each frame type.

use bytes::{Bytes, BytesMut};

use super::frame::*;
use super::streams::{Stream, wake};
use super::{
    Broken, Core, Fault, KEEPALIVE_PING, Key, MAX_GAPS, MAX_ORPHAN_LIMIT, MAX_UNREAD_WINDOWS,
    MAX_WINDOW_CHANGES, MIN_ORPHAN_LIMIT, PartialBlock, SHUTDOWN_PING, Shutdown,
};
use crate::head::Role;
use crate::hpack::Decoded;

/// The maximum number of CONTINUATION frames in a header block. This is far more than a legitimate peer needs: the
/// largest allowed header list fits in sixteen full frames.
const MAX_CONTINUATIONS: usize = 256;
/// The initial capacity of the buffer in which a stream collects further DATA frames while its handler has not read the
/// first frame yet.
const MORE_BYTES: usize = 1024;

/// The payload of a frame. `owned` is set if the frame is in a separate buffer rather than the shared read buffer.
struct Payload<'a> {
    bytes: &'a [u8],
    owned: Option<Bytes>,
}

impl Core {
    /// Processes bytes read from the socket. They must be passed in order, but may be split at any position.
    pub fn receive(&mut self, mut bytes: &[u8]) {
        if self.closed.is_some() {
            return;
        }
        if self.preface_left > 0 {
            let (received, rest) = bytes.split_at(self.preface_left.min(bytes.len()));
            let begin = PREFACE.len() - self.preface_left;
            if received != &PREFACE[begin..begin + received.len()] {
                return self.shut_down(Reason::PROTOCOL_ERROR);
            }
            self.preface_left -= received.len();
            bytes = rest;
        }
        if !self.partial_frame.is_empty() && !self.complete_partial_frame(&mut bytes) {
            return;
        }
        while let Some((head, rest)) = bytes.split_first_chunk::<HEADER_LEN>() {
            let header = FrameHeader::read(head);
            if header.len > self.config.max_frame_bytes as usize {
                return self.shut_down(Reason::FRAME_SIZE_ERROR);
            }
            let Some((payload, after)) = rest.split_at_checked(header.len) else { break };
            self.take_frame(header, Payload { bytes: payload, owned: None });
            if self.closed.is_some() {
                return;
            }
            bytes = after;
        }
        if !bytes.is_empty() {
            // Keep the incomplete frame for the next call, and reserve space for all of it. If its header is complete,
            // the loop above has already checked that the length is within the limit.
            let len = bytes.first_chunk().map_or(0, |head| FrameHeader::read(head).len);
            self.partial_frame.reserve(HEADER_LEN + len);
            self.partial_frame.extend_from_slice(bytes);
        }
    }

    /// Adds bytes to a partially received frame. Returns true if the frame was completed and handled, and the
    /// connection is still open.
    fn complete_partial_frame(&mut self, bytes: &mut &[u8]) -> bool {
        let mut fill = |partial_frame: &mut BytesMut, target: usize| {
            let (part, rest) = bytes.split_at((target - partial_frame.len().min(target)).min(bytes.len()));
            partial_frame.extend_from_slice(part);
            *bytes = rest;
            partial_frame.len() >= target
        };
        if !fill(&mut self.partial_frame, HEADER_LEN) {
            return false;
        }
        let Some(head) = self.partial_frame.first_chunk() else { return false };
        let header = FrameHeader::read(head);
        if header.len > self.config.max_frame_bytes as usize {
            self.shut_down(Reason::FRAME_SIZE_ERROR);
            return false;
        }
        if !fill(&mut self.partial_frame, HEADER_LEN + header.len) {
            return false;
        }
        let frame = std::mem::take(&mut self.partial_frame).freeze();
        let owned = frame.slice(HEADER_LEN..);
        self.take_frame(header, Payload { bytes: &owned, owned: Some(owned.clone()) });
        self.closed.is_none()
    }

    fn take_frame(&mut self, header: FrameHeader, payload: Payload<'_>) {
        let result = match (&self.partial_block, header.kind) {
            (Some(partial_block), CONTINUATION) if partial_block.stream == header.stream => {
                self.on_continuation(header, payload.bytes)
            }
            (Some(_), _) | (None, CONTINUATION) => Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
            (None, SETTINGS) => self.on_settings(header, payload.bytes),
            _ if !self.settings_seen => Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
            (None, DATA) => self.on_data(header, payload),
            (None, HEADERS) => self.on_headers(header, payload.bytes),
            (None, PRIORITY) => on_priority(header, payload.bytes),
            (None, RST_STREAM) => self.on_reset(header, payload.bytes),
            (None, PUSH_PROMISE) => Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
            (None, PING) => self.on_ping(header, payload.bytes),
            (None, GOAWAY) => self.on_goaway(header, payload.bytes),
            (None, WINDOW_UPDATE) => self.on_window_update(header, payload.bytes),
            _ => Ok(()),
        };
        match result {
            Ok(()) => {}
            Err(Fault::Connection(reason)) => self.shut_down(reason),
            Err(Fault::Stream(id, reason)) => {
                self.reset_frame(id, reason);
                if let Some(key) = self.streams.find(id) {
                    self.break_stream(key, Broken::ByUs(reason));
                }
            }
        }
        // Close the connection if too many handlers are still running for streams that were reset. Only a server needs
        // this limit, because a client opens all its streams itself.
        if self.server
            && self.orphans
                > (self.config.max_concurrent_streams as usize).clamp(MIN_ORPHAN_LIMIT, MAX_ORPHAN_LIMIT)
        {
            self.shut_down(Reason::ENHANCE_YOUR_CALM);
        }
    }

    /// Returns the receive window of a new stream.
    fn stream_window(&self) -> i64 {
        let window = self.config.stream_window_bytes;
        i64::from(if self.settings_acknowledged { window } else { window.max(DEFAULT_WINDOW_BYTES) })
    }

    /// Creates the state of a new stream. It starts with two handles, one for receiving and one for sending.
    pub(super) fn new_stream(&self, id: u32) -> Stream {
        Stream {
            id,
            handles: 2,
            receive_window: self.stream_window(),
            send_window: self.peer.stream_window,
            ..Stream::default()
        }
    }

    /// Returns whether the stream ID has never been used.
    fn is_idle(&self, id: u32) -> bool {
        match (id % 2 == 1) == self.server {
            // The peer opens streams with these IDs. After this endpoint has sent its final GOAWAY, IDs that the peer
            // has not used yet count as closed rather than unused.
            true => id > self.last_stream && self.shutdown != Shutdown::Final,
            false => id >= self.next_stream,
        }
    }

    fn on_data(&mut self, header: FrameHeader, payload: Payload<'_>) -> Result<(), Fault> {
        if header.stream == 0 || self.is_idle(header.stream) {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        let counted = header.len;
        self.receive_window -= counted as i64;
        if self.receive_window < 0 {
            return Err(Fault::Connection(Reason::FLOW_CONTROL_ERROR));
        }
        let (begin, end) = strip_padding(header, payload.bytes)?;
        let Some(key) = self.streams.find(header.stream) else {
            self.renew_connection_window();
            return self.on_closed_stream(header.stream);
        };
        let data = &payload.bytes[begin..end];
        let stream = &mut self.streams[key];
        let reason = match () {
            () if stream.receive_ended => Some(Reason::STREAM_CLOSED),
            // The client received DATA before the response headers, which is a protocol error.
            () if !self.server && !stream.answered => Some(Reason::PROTOCOL_ERROR),
            () if stream.receive_window < counted as i64 => Some(Reason::FLOW_CONTROL_ERROR),
            () => stream.count_content(data.len(), header.has(END_STREAM)).err(),
        };
        if let Some(reason) = reason {
            self.renew_connection_window();
            return Err(Fault::Stream(header.stream, reason));
        }
        stream.receive_window -= counted as i64;
        let mut kept = data.len();
        if stream.discarding {
            kept = 0;
        } else if stream.first.is_empty() && stream.more.is_empty() {
            stream.first = match payload.owned {
                Some(owned) => owned.slice(begin..end),
                None => Bytes::copy_from_slice(data),
            };
        } else {
            if stream.more.capacity() == 0 {
                stream.more.reserve(MORE_BYTES.max(data.len()));
            }
            stream.more.extend_from_slice(data);
        }
        let ended = header.has(END_STREAM);
        stream.receive_ended |= ended;
        wake(&mut stream.on_receive);
        self.unread_bytes += kept;
        self.renew_connection_window();
        if counted > kept {
            self.replenish_stream_window(key, counted - kept);
        }
        if ended {
            self.received_end(key);
        }
        Ok(())
    }

    /// Handles DATA or HEADERS on a closed stream. If the peer had ended or reset the stream, the frame is an error,
    /// which is reported once. Otherwise the frame may have been in flight when we reset the stream, and is ignored
    /// (RFC 9113, sections 5.1 and 5.4.2).
    fn on_closed_stream(&mut self, id: u32) -> Result<(), Fault> {
        let Some(ended) = self.ended.iter_mut().find(|ended| ended.id == id && !ended.is_reset_sent) else {
            return Ok(());
        };
        ended.is_reset_sent = true;
        Err(Fault::Stream(id, Reason::STREAM_CLOSED))
    }

    /// Called when the peer ends its side of a stream. Closes the stream if our side has ended too.
    fn received_end(&mut self, key: Key) {
        if self.streams[key].send_ended {
            self.close(key);
        }
    }

    /// Records that `count` buffered bytes of a stream were read or discarded.
    pub(super) fn consumed(&mut self, key: Key, count: usize) {
        self.unread_bytes -= count;
        self.renew_connection_window();
        self.replenish_stream_window(key, count);
    }

    /// Adds `count` consumed bytes back to the stream's window. To save frames, WINDOW_UPDATE is sent only after half
    /// of the window has been consumed.
    fn replenish_stream_window(&mut self, key: Key, count: usize) {
        let stream = &mut self.streams[key];
        if stream.receive_ended || stream.broken.is_some() {
            return;
        }
        stream.returned += count as u32;
        if stream.returned >= self.config.stream_window_bytes / 2 {
            let more = std::mem::take(&mut stream.returned);
            stream.receive_window += i64::from(more);
            let id = stream.id;
            self.output.frame(WINDOW_UPDATE, 0, id, &more.to_be_bytes());
            self.wake_task();
        }
    }

    /// Raises the stream's window, so that the peer can send `bytes` more without waiting for a WINDOW_UPDATE.
    pub fn widen_window(&mut self, key: Key, bytes: usize) {
        let stream = &mut self.streams[key];
        // Reading data that has already arrived raises the window further, so stay well below the protocol's limit.
        let wanted = i64::try_from(bytes).unwrap_or(i64::MAX).min(MAX_WINDOW_BYTES / 4);
        let more = wanted - stream.receive_window.max(0);
        if more > 0 && !stream.receive_ended && stream.broken.is_none() {
            stream.receive_window += more;
            let id = stream.id;
            self.output.frame(WINDOW_UPDATE, 0, id, &(more as u32).to_be_bytes());
            self.wake_task();
        }
    }

    /// Refills the connection's flow-control window when half of it is used, whether or not the handlers have read the
    /// data. A stream whose handler does not read therefore does not block the other streams. To bound memory use, the
    /// window is refilled only partly when the unread data of all streams approaches its limit.
    fn renew_connection_window(&mut self) {
        let full = i64::from(self.config.connection_window_bytes.max(DEFAULT_WINDOW_BYTES));
        let target = full.min(MAX_UNREAD_WINDOWS * full - self.unread_bytes as i64);
        if 2 * self.receive_window <= target && target > 0 && self.closed.is_none() {
            let more = (target - self.receive_window) as u32;
            self.receive_window = target;
            self.output.frame(WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
            self.wake_task();
        }
    }

    /// Discards the stream's unread data.
    pub(super) fn discard(&mut self, key: Key) {
        let stream = &mut self.streams[key];
        let count = stream.received_bytes();
        stream.first = Bytes::new();
        stream.more = BytesMut::new();
        if count > 0 {
            self.consumed(key, count);
        }
    }

    fn on_headers(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        if header.stream == 0 {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        let (mut begin, end) = strip_padding(header, payload)?;
        let mut depends_on_itself = false;
        if header.has(WITH_PRIORITY) {
            let dependency =
                payload[begin..end].get(..5).ok_or(Fault::Connection(Reason::FRAME_SIZE_ERROR))?;
            depends_on_itself = read_u32(dependency) & MAX_STREAM_ID == header.stream;
            begin += 5;
        }
        if depends_on_itself {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        let block = &payload[begin..end];
        if header.has(END_HEADERS) {
            return self.on_block(header.stream, header.has(END_STREAM), block);
        }
        self.partial_block = Some(PartialBlock {
            stream: header.stream,
            end_stream: header.has(END_STREAM),
            block: block.to_vec(),
            frames: 0,
        });
        Ok(())
    }

    fn on_continuation(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        let Some(mut partial_block) = self.partial_block.take() else { return Ok(()) };
        partial_block.frames += 1;
        let len = partial_block.block.len() + payload.len();
        if partial_block.frames > MAX_CONTINUATIONS || len > self.config.max_header_list_bytes as usize {
            return Err(Fault::Connection(Reason::ENHANCE_YOUR_CALM));
        }
        partial_block.block.extend_from_slice(payload);
        if header.has(END_HEADERS) {
            return self.on_block(partial_block.stream, partial_block.end_stream, &partial_block.block);
        }
        self.partial_block = Some(partial_block);
        Ok(())
    }

    /// Handles a complete header block.
    fn on_block(&mut self, id: u32, end: bool, block: &[u8]) -> Result<(), Fault> {
        let decoded = self.decoder.decode(block).map_err(|_| Fault::Connection(Reason::COMPRESSION_ERROR))?;
        if let Some(key) = self.streams.find(id) {
            return self.on_further_block(key, end, decoded);
        }
        if !self.server || id.is_multiple_of(2) {
            // These headers are not on an open stream and cannot start a new one. A client ignores them if it opened
            // the stream earlier, because they may have been in flight when it reset the stream. Any other case is a
            // protocol error.
            let known = !self.server && !self.is_idle(id) && !id.is_multiple_of(2);
            return if known { Ok(()) } else { Err(Fault::Connection(Reason::PROTOCOL_ERROR)) };
        }
        if id <= self.last_stream {
            let skipped = self.gaps.iter().any(|&(first, after)| (first..after).contains(&id));
            let is_complete = self.ended.iter().any(|ended| ended.id == id && ended.is_complete);
            return match skipped {
                true => Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
                false if is_complete => Err(Fault::Connection(Reason::STREAM_CLOSED)),
                false => self.on_closed_stream(id),
            };
        }
        if self.shutdown == Shutdown::Final {
            // Ignore the new stream. This endpoint has already sent its final GOAWAY, which tells the peer that later
            // streams will not be processed.
            return Ok(());
        }
        self.note_opened(id);
        if self.streams.open() >= self.config.max_concurrent_streams as usize {
            return Err(Fault::Stream(id, Reason::REFUSED_STREAM));
        }
        let Decoded { head, too_large } = decoded;
        if too_large {
            // Respond with status 431 (Request Header Fields Too Large). The bytes encode `:status: 431` as an HPACK
            // literal without indexing, which leaves the HPACK table unchanged.
            self.output.frame(HEADERS, END_HEADERS | END_STREAM, id, b"\x08\x03431");
            return Err(Fault::Stream(id, Reason::NO_ERROR));
        }
        if self.decoder.is_over_budget(&head) {
            return Err(Fault::Stream(id, Reason::REFUSED_STREAM));
        }
        let wrong_length = end && head.content_length().is_some_and(|length| length > 0);
        if !head.is_well_formed(Role::Request) || wrong_length {
            return Err(Fault::Stream(id, Reason::PROTOCOL_ERROR));
        }
        let content_left = head.content_length();
        let new_stream = self.new_stream(id);
        let key =
            self.streams.insert(Stream { head: Some(head), receive_ended: end, content_left, ..new_stream });
        self.accepted.push_back(key);
        Ok(())
    }

    fn note_opened(&mut self, id: u32) {
        let expected = self.last_stream + if self.last_stream == 0 { 1 } else { 2 };
        if id > expected {
            if self.gaps.len() == MAX_GAPS {
                self.gaps.pop_front();
            }
            self.gaps.push_back((expected, id));
        }
        self.last_stream = id;
    }

    /// Handles a header block on an existing stream: response headers, or trailers.
    fn on_further_block(&mut self, key: Key, end: bool, decoded: Decoded) -> Result<(), Fault> {
        let Decoded { head, too_large } = decoded;
        let stream = &mut self.streams[key];
        let id = stream.id;
        if stream.receive_ended {
            return Err(Fault::Stream(id, Reason::STREAM_CLOSED));
        }
        if too_large || self.decoder.is_over_budget(&head) {
            return Err(Fault::Stream(id, Reason::ENHANCE_YOUR_CALM));
        }
        if !self.server && !stream.answered {
            if !head.is_well_formed(Role::Response) {
                return Err(Fault::Stream(id, Reason::PROTOCOL_ERROR));
            }
            if head.status() < 200 {
                // This is an informational (1xx) response. The final response follows.
                return if end { Err(Fault::Stream(id, Reason::PROTOCOL_ERROR)) } else { Ok(()) };
            }
            stream.answered = true;
            stream.content_left = head.content_length();
            stream.head = Some(head);
        } else {
            if !end || !head.is_well_formed(Role::Trailers) {
                return Err(Fault::Stream(id, Reason::PROTOCOL_ERROR));
            }
            stream.trailers = Some(head);
        }
        if end {
            if let Err(reason) = stream.count_content(0, self.server) {
                return Err(Fault::Stream(id, reason));
            }
            stream.receive_ended = true;
        }
        wake(&mut stream.on_receive);
        if end {
            self.received_end(key);
        }
        Ok(())
    }

    fn on_reset(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        let Ok(code) = <[u8; 4]>::try_from(payload) else {
            return Err(Fault::Connection(Reason::FRAME_SIZE_ERROR));
        };
        if header.stream == 0 || self.is_idle(header.stream) {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        if let Some(key) = self.streams.find(header.stream) {
            self.break_stream(key, Broken::ByPeer(Reason(u32::from_be_bytes(code))));
        }
        Ok(())
    }

    fn on_settings(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        let ack = header.has(ACK);
        if header.stream != 0 || (ack && !self.settings_seen) {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        if ack && !payload.is_empty() || !payload.len().is_multiple_of(6) {
            return Err(Fault::Connection(Reason::FRAME_SIZE_ERROR));
        }
        if ack {
            self.on_settings_acknowledged();
            return Ok(());
        }
        self.settings_seen = true;
        for setting in payload.as_chunks::<6>().0 {
            let id = u16::from_be_bytes([setting[0], setting[1]]);
            self.apply_setting(id, read_u32(&setting[2..])).map_err(Fault::Connection)?;
        }
        self.output.frame(SETTINGS, ACK, 0, &[]);
        self.wake_task();
        self.pump();
        Ok(())
    }

    /// Called when the peer acknowledges this endpoint's SETTINGS. An initial window size below the protocol's default
    /// takes effect only now, so the receive windows of the open streams are reduced. Some of them may become negative.
    fn on_settings_acknowledged(&mut self) {
        let before = self.stream_window();
        self.settings_acknowledged = true;
        let difference = self.stream_window() - before;
        if difference != 0 {
            for key in self.streams.keys() {
                self.streams[key].receive_window += difference;
            }
        }
    }

    fn apply_setting(&mut self, id: u16, value: u32) -> Result<(), Reason> {
        match id {
            HEADER_TABLE_SIZE => self.encoder.set_peer_limit(value as usize),
            ENABLE_PUSH if value > 1 || (!self.server && value > 0) => return Err(Reason::PROTOCOL_ERROR),
            MAX_CONCURRENT_STREAMS => self.peer.concurrent_streams = value as usize,
            INITIAL_WINDOW_SIZE => return self.set_stream_window(value.into()),
            MAX_FRAME_SIZE if !(DEFAULT_FRAME_BYTES..1 << 24).contains(&value) => {
                return Err(Reason::PROTOCOL_ERROR);
            }
            MAX_FRAME_SIZE => self.peer.frame_bytes = value as usize,
            _ => {}
        }
        Ok(())
    }

    /// Adjusts the send windows of all streams to a new initial window size. Some may become negative.
    fn set_stream_window(&mut self, window: i64) -> Result<(), Reason> {
        if window > MAX_WINDOW_BYTES {
            return Err(Reason::FLOW_CONTROL_ERROR);
        }
        let difference = window - self.peer.stream_window;
        self.peer.stream_window = window;
        if difference == 0 {
            return Ok(());
        }
        self.window_changes += self.streams.open();
        if self.window_changes > MAX_WINDOW_CHANGES {
            return Err(Reason::ENHANCE_YOUR_CALM);
        }
        for key in self.streams.keys() {
            let stream = &mut self.streams[key];
            stream.send_window += difference;
            if stream.send_window > MAX_WINDOW_BYTES {
                return Err(Reason::FLOW_CONTROL_ERROR);
            }
            self.enqueue(key);
        }
        Ok(())
    }

    fn on_ping(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        if header.stream != 0 {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        if payload.len() != 8 {
            return Err(Fault::Connection(Reason::FRAME_SIZE_ERROR));
        }
        if !header.has(ACK) {
            if self.pings.count == 0 {
                self.pings.forgiven = self.sent_since_ping;
                self.pings.idle = self.streams.open() == 0;
            }
            self.pings.count = self.pings.count.saturating_add(1);
            self.sent_since_ping = false;
            self.answer_ping(payload);
        } else if payload == KEEPALIVE_PING {
            self.pong = true;
        } else if payload == SHUTDOWN_PING && self.shutdown == Shutdown::Announced {
            self.finish();
        }
        Ok(())
    }

    fn on_goaway(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        if header.stream != 0 {
            return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
        }
        if payload.len() < 8 {
            return Err(Fault::Connection(Reason::FRAME_SIZE_ERROR));
        }
        let (last, reason) = (read_u32(payload) & MAX_STREAM_ID, Reason(read_u32(&payload[4..])));
        self.peer_goaway = Some(reason);
        if !self.server {
            for key in self.streams.keys() {
                if self.streams[key].id > last {
                    self.break_stream(key, Broken::GoAway(reason));
                }
            }
        }
        self.openers.drain(..).for_each(std::task::Waker::wake);
        self.wake_task();
        Ok(())
    }

    fn on_window_update(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
        if payload.len() != 4 {
            return Err(Fault::Connection(Reason::FRAME_SIZE_ERROR));
        }
        let more = i64::from(read_u32(payload) & MAX_STREAM_ID);
        if header.stream == 0 {
            self.send_window += more;
            match () {
                () if more == 0 => return Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
                () if self.send_window > MAX_WINDOW_BYTES => {
                    return Err(Fault::Connection(Reason::FLOW_CONTROL_ERROR));
                }
                () => {}
            }
        } else {
            if self.is_idle(header.stream) {
                return Err(Fault::Connection(Reason::PROTOCOL_ERROR));
            }
            let Some(key) = self.streams.find(header.stream) else { return Ok(()) };
            if more == 0 {
                return Err(Fault::Stream(header.stream, Reason::PROTOCOL_ERROR));
            }
            let stream = &mut self.streams[key];
            stream.send_window += more;
            if stream.send_window > MAX_WINDOW_BYTES {
                return Err(Fault::Stream(header.stream, Reason::FLOW_CONTROL_ERROR));
            }
            self.enqueue(key);
        }
        self.pump();
        Ok(())
    }
}

impl Stream {
    /// Checks the amount of received data against `content-length`.
    fn count_content(&mut self, len: usize, end: bool) -> Result<(), Reason> {
        let Some(left) = self.content_left else { return Ok(()) };
        let left = left.checked_sub(len as u64).ok_or(Reason::PROTOCOL_ERROR)?;
        self.content_left = Some(left);
        if end && left > 0 { Err(Reason::PROTOCOL_ERROR) } else { Ok(()) }
    }
}

fn on_priority(header: FrameHeader, payload: &[u8]) -> Result<(), Fault> {
    match () {
        () if header.stream == 0 => Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
        () if payload.len() != 5 => Err(Fault::Stream(header.stream, Reason::FRAME_SIZE_ERROR)),
        () if read_u32(payload) & MAX_STREAM_ID == header.stream => {
            Err(Fault::Stream(header.stream, Reason::PROTOCOL_ERROR))
        }
        () => Ok(()),
    }
}

/// Returns the start and end offsets of the payload without its padding.
fn strip_padding(header: FrameHeader, payload: &[u8]) -> Result<(usize, usize), Fault> {
    if !header.has(PADDED) {
        return Ok((0, payload.len()));
    }
    let padding = usize::from(*payload.first().ok_or(Fault::Connection(Reason::FRAME_SIZE_ERROR))?);
    match (payload.len() - 1).checked_sub(padding) {
        Some(len) => Ok((1, 1 + len)),
        None => Err(Fault::Connection(Reason::PROTOCOL_ERROR)),
    }
}

/// Reads a big-endian `u32` from the first four bytes. Returns 0 if there are fewer.
fn read_u32(bytes: &[u8]) -> u32 {
    bytes.first_chunk().map_or(0, |first| u32::from_be_bytes(*first))
}
