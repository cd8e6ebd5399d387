//! Decodes the Raft messages that pass through the links, so that they can be counted by kind.
//!
//! Members stream messages in long-lived, chunked HTTP responses: the receiver connects to the sender and requests a
//! stream by name ([`peer::codec`]). Only these streams are decoded. Snapshots, messages that are posted before a
//! stream is established, and anything that cannot be parsed are ignored.

use std::sync::{Mutex, PoisonError};

use client::proto::raftpb::{Message, MessageType};
use peer::codec::{AppendDecoder, Decoder, MessageDecoder, is_link_heartbeat};
use types::MemberId;

/// The maximum size of the HTTP response headers. A response with longer headers is not a Raft stream, and is ignored.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// The maximum length of a chunk's size line.
const MAX_LINE_LENGTH: usize = 64;

/// The kinds of Raft messages that the page distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    /// A heartbeat from the leader.
    Heartbeat,
    /// Log entries, or an update of the commit index.
    Entries,
    /// A response to entries or to a heartbeat.
    Answer,
    /// A vote or pre-vote request.
    Asks,
    Yes,
    /// A rejected vote or pre-vote.
    No,
}

impl MessageKind {
    /// Returns the name that the page uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Heartbeat => "heartbeat",
            Self::Entries => "entries",
            Self::Answer => "answer",
            Self::Asks => "asks",
            Self::Yes => "yes",
            Self::No => "no",
        }
    }

    fn of(message: &Message) -> Option<Self> {
        Some(match message.r#type() {
            _ if is_link_heartbeat(message) => return None,
            MessageType::MsgHeartbeat => Self::Heartbeat,
            MessageType::MsgApp | MessageType::MsgProp => Self::Entries,
            MessageType::MsgAppResp | MessageType::MsgHeartbeatResp => Self::Answer,
            MessageType::MsgVote | MessageType::MsgPreVote => Self::Asks,
            MessageType::MsgVoteResp | MessageType::MsgPreVoteResp if message.reject() => Self::No,
            MessageType::MsgVoteResp | MessageType::MsgPreVoteResp => Self::Yes,
            _ => return None,
        })
    }
}

/// Decodes the messages on one connection.
#[derive(Default)]
pub(crate) struct StreamDecoder(Mutex<DecodeState>);

#[derive(Default)]
enum DecodeState {
    /// The connection is ignored: it carries no stream of Raft messages, or the stream cannot be decoded.
    #[default]
    Ignored,
    /// The HTTP response headers are being read.
    Head(Vec<u8>, Box<dyn Decoder + Send>),
    Stream(Chunks, Box<dyn Decoder + Send>),
}

impl StreamDecoder {
    /// Takes bytes from the side that connected, and detects a stream request in them.
    pub fn on_request(&self, bytes: &[u8]) {
        let decoder: Box<dyn Decoder + Send> = if bytes.starts_with(b"GET /raft/stream/message/") {
            Box::new(MessageDecoder::default())
        } else if bytes.starts_with(b"GET /raft/stream/msgapp/") {
            Box::new(AppendDecoder::new(MemberId(0), MemberId(0)))
        } else {
            return;
        };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = DecodeState::Head(Vec::new(), decoder);
    }

    /// Takes bytes of the response, and returns the kinds of the messages that they complete.
    pub(crate) fn on_response(&self, bytes: &[u8]) -> Vec<MessageKind> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut kinds = Vec::new();
        *state = match std::mem::take(&mut *state) {
            DecodeState::Ignored => DecodeState::Ignored,
            DecodeState::Head(mut head, decoder) => {
                head.extend_from_slice(bytes);
                match head.windows(4).position(|end| end == b"\r\n\r\n") {
                    Some(end) => listen(&head[end + 4..], Chunks::default(), decoder, &mut kinds),
                    None if head.len() > MAX_HEAD_BYTES => DecodeState::Ignored,
                    None => DecodeState::Head(head, decoder),
                }
            }
            DecodeState::Stream(chunks, decoder) => listen(bytes, chunks, decoder, &mut kinds),
        };
        kinds
    }
}

fn listen(
    bytes: &[u8],
    mut chunks: Chunks,
    mut decoder: Box<dyn Decoder + Send>,
    kinds: &mut Vec<MessageKind>,
) -> DecodeState {
    if !chunks.open(bytes, |content| decoder.feed(content)) {
        return DecodeState::Ignored;
    }
    loop {
        match decoder.next() {
            Ok(Some(message)) => kinds.extend(MessageKind::of(&message)),
            Ok(None) => return DecodeState::Stream(chunks, decoder),
            Err(_) => return DecodeState::Ignored,
        }
    }
}

/// Decodes a chunked HTTP body. Each chunk is a line with its length in hexadecimal, the data, and a line break.
#[derive(Default)]
struct Chunks {
    line: Vec<u8>,
    left: usize,
}

impl Chunks {
    /// Passes the chunks' data to `take`. Returns false at the end of the body, or if the body is not chunked.
    fn open(&mut self, mut bytes: &[u8], mut take: impl FnMut(&[u8])) -> bool {
        while !bytes.is_empty() {
            if self.left > 0 {
                let (content, rest) = bytes.split_at(self.left.min(bytes.len()));
                take(content);
                self.left -= content.len();
                bytes = rest;
                continue;
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let (line, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
            self.line.extend_from_slice(line);
            bytes = rest;
            if self.line.len() > MAX_LINE_LENGTH {
                return false;
            }
            if end.is_none() {
                return true;
            }
            let line = std::mem::take(&mut self.line);
            let line = line.trim_ascii();
            // An empty line follows each chunk's data.
            if !line.is_empty() {
                let length =
                    std::str::from_utf8(line).ok().and_then(|line| usize::from_str_radix(line, 16).ok());
                match length {
                    None | Some(0) => return false,
                    Some(length) => self.left = length,
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn message(kind: MessageType, reject: bool) -> Vec<u8> {
        let message = Message {
            r#type: Some(kind.into()),
            from: Some(1),
            to: Some(2),
            reject: Some(reject),
            ..Default::default()
        };
        let bytes = message.encode_to_vec();
        [&(bytes.len() as u64).to_be_bytes()[..], &bytes].concat()
    }

    #[test]
    fn a_stream_is_understood_however_it_is_cut() {
        let said = [
            message(MessageType::MsgHeartbeat, false),
            message(MessageType::MsgPreVote, false),
            message(MessageType::MsgVoteResp, true),
        ]
        .concat();
        let mut answer = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n".to_vec();
        for chunk in said.chunks(13) {
            answer.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
            answer.extend_from_slice(&[chunk, b"\r\n"].concat());
        }
        for step in [1, 7, answer.len()] {
            let stream = StreamDecoder::default();
            stream.on_request(b"GET /raft/stream/message/2 HTTP/1.1\r\n\r\n");
            let kinds: Vec<_> = answer.chunks(step).flat_map(|bytes| stream.on_response(bytes)).collect();
            assert_eq!(
                kinds,
                [MessageKind::Heartbeat, MessageKind::Asks, MessageKind::No],
                "in steps of {step}"
            );
        }
    }

    #[test]
    fn other_traffic_is_ignored() {
        let stream = StreamDecoder::default();
        assert!(stream.on_response(b"HTTP/1.1 200 OK\r\n\r\n").is_empty());
        stream.on_request(b"GET /raft/stream/message/2 HTTP/1.1\r\n\r\n");
        assert!(stream.on_response(b"HTTP/1.1 404 Not Found\r\ncontent-length: 5\r\n\r\nnever\n").is_empty());
        assert!(matches!(*stream.0.lock().unwrap(), DecodeState::Ignored));
    }
}
