//! The server side of the WebSocket protocol. `tungstenite` encodes frames and decodes their headers.
//!
//! - A client's frames are masked, and a server's are not. Extensions are not supported.
//! - A message may be split into several frames, with control frames between them.
//! - After an error, the connection must be closed with the error's close code.
//!
//! `tungstenite::WebSocket` is not used, because the memory budget could not count its buffers. It allocates the size that a
//! header announces before any payload arrives, and keeps a buffer as large as the largest response until the connection
//! closes. It also disconnects a client whose text is not UTF-8, which etcd does not.
//!
//! **Source**: RFC 6455.

use std::io::Cursor;

use bytes::{Buf, Bytes, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

pub use tungstenite::handshake::derive_accept_key;

/// The maximum payload size of a control frame.
const CONTROL_BYTES: usize = 125;

/// The close code for a normal closure.
pub const CLOSE_NORMAL: u16 = 1000;
/// The close code for a protocol error.
pub(crate) const CLOSE_PROTOCOL: u16 = 1002;
/// The close code for a message that is too large.
pub const CLOSE_TOO_BIG: u16 = 1009;

/// A message or control frame received from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A complete text or binary message.
    Message(Bytes),
    /// A ping, whose payload must be sent back in a pong.
    Ping(Bytes),
    /// A close frame, with its close code if it has one.
    Close(Option<u16>),
}

/// An error that requires closing the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A frame violates the protocol.
    #[error("invalid WebSocket frame")]
    Protocol,
    /// A message exceeds the size limit.
    #[error("WebSocket message is too large")]
    TooBig,
}

impl FrameError {
    /// Returns the close code to send to the client.
    pub fn close_code(self) -> u16 {
        match self {
            Self::Protocol => CLOSE_PROTOCOL,
            Self::TooBig => CLOSE_TOO_BIG,
        }
    }
}

/// Buffers the bytes from a client and parses them into events.
#[derive(Debug)]
pub struct Frames {
    buffer: BytesMut,
    /// The payload received so far of a fragmented message.
    message: Option<BytesMut>,
    max_bytes: usize,
}

impl Frames {
    /// Creates a parser that accepts messages of up to `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Self { buffer: BytesMut::new(), message: None, max_bytes }
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next event, or `None` if it is not complete yet.
    pub fn next_event(&mut self) -> Result<Option<Event>, FrameError> {
        while let Some((header, payload)) = self.next_frame()? {
            match (header.opcode, &mut self.message) {
                (OpCode::Control(Control::Ping), _) => return Ok(Some(Event::Ping(payload.freeze()))),
                (OpCode::Control(Control::Pong), _) => continue,
                (OpCode::Control(Control::Close), _) => {
                    return Ok(Some(Event::Close(payload.first_chunk().copied().map(u16::from_be_bytes))));
                }
                (OpCode::Data(Data::Text | Data::Binary), None) => self.message = Some(payload),
                (OpCode::Data(Data::Continue), Some(message)) => {
                    if message.len() + payload.len() > self.max_bytes {
                        return Err(FrameError::TooBig);
                    }
                    message.unsplit(payload);
                }
                _ => return Err(FrameError::Protocol),
            }

            if header.is_final {
                return Ok(self.message.take().map(|message| Event::Message(message.freeze())));
            }
        }
        Ok(None)
    }

    /// Removes the next frame from the buffer, and unmasks its payload.
    fn next_frame(&mut self) -> Result<Option<(FrameHeader, BytesMut)>, FrameError> {
        let mut cursor = Cursor::new(&self.buffer[..]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| FrameError::Protocol)?;
        let Some((header, len)) = parsed else { return Ok(None) };

        let mask = header.mask.ok_or(FrameError::Protocol)?;
        let is_control = matches!(header.opcode, OpCode::Control(_));
        let has_extension = header.rsv1 || header.rsv2 || header.rsv3;
        if has_extension || (is_control && (!header.is_final || len > CONTROL_BYTES as u64)) {
            return Err(FrameError::Protocol);
        }
        if len > self.max_bytes as u64 {
            return Err(FrameError::TooBig);
        }
        if cursor.remaining() < len as usize {
            return Ok(None);
        }

        self.buffer.advance(cursor.position() as usize);
        let mut payload = self.buffer.split_to(len as usize);
        payload.iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        Ok(Some((header, payload)))
    }
}

/// Encodes a text frame.
pub fn text(payload: &[u8]) -> Vec<u8> {
    frame(OpCode::Data(Data::Text), payload)
}

/// Encodes the reply to a ping.
pub fn pong(payload: &[u8]) -> Vec<u8> {
    frame(OpCode::Control(Control::Pong), &payload[..payload.len().min(CONTROL_BYTES)])
}

/// Encodes a close frame.
pub fn close(code: u16) -> Vec<u8> {
    frame(OpCode::Control(Control::Close), &code.to_be_bytes())
}

fn frame(opcode: OpCode, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    let header = FrameHeader { opcode, is_final: true, ..FrameHeader::default() };
    header.format(payload.len() as u64, &mut frame).expect("writing to a vector cannot fail");
    frame.extend_from_slice(payload);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a masked frame, as a client sends it.
    fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut bytes = text(payload);
        bytes[0] = first;
        bytes[1] |= 0x80;
        let head = bytes.len() - payload.len();
        let mask = [1, 2, 3, 4];
        let body = payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask);
        let mut made = bytes[..head].to_vec();
        made.extend_from_slice(&mask);
        made.extend(body);
        made
    }

    fn events(bytes: &[u8], size: usize) -> (Vec<Event>, Option<FrameError>) {
        let (mut frames, mut found) = (Frames::new(1000), Vec::new());
        for piece in bytes.chunks(size) {
            frames.push(piece);
            loop {
                match frames.next_event() {
                    Ok(Some(event)) => found.push(event),
                    Ok(None) => break,
                    Err(error) => return (found, Some(error)),
                }
            }
        }
        (found, None)
    }

    #[test]
    fn the_handshake_of_the_standard() {
        assert_eq!(derive_accept_key(b"dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn messages_come_in_frames() {
        let long = vec![b'x'; 300];
        let bytes = [
            masked(0x81, b"abc"),
            masked(0x02, b"de"),
            masked(0x89, b"ping"),
            masked(0x00, b"f"),
            masked(0x8a, b"pong"),
            masked(0x80, b"g"),
            masked(0x81, &long),
            masked(0x88, &[3, 0xe8, b'!']),
        ]
        .concat();
        let expected = vec![
            Event::Message("abc".into()),
            Event::Ping("ping".into()),
            Event::Message("defg".into()),
            Event::Message(long.into()),
            Event::Close(Some(1000)),
        ];
        for size in [1, 7, 10_000] {
            assert_eq!(events(&bytes, size), (expected.clone(), None), "pieces of {size}");
        }
        assert_eq!(events(&masked(0x88, b""), 9), (vec![Event::Close(None)], None));
    }

    #[test]
    fn invalid_frames_are_rejected() {
        for bytes in [
            text(b"without a mask"),
            masked(0xc1, b"reserved bit"),
            masked(0x83, b"unknown"),
            masked(0x09, b"a ping in parts"),
            masked(0x80, b"stray continuation"),
            [masked(0x01, b"a"), masked(0x01, b"b")].concat(),
            masked(0x89, &[0; 126]),
        ] {
            assert_eq!(events(&bytes, 5).1, Some(FrameError::Protocol), "{bytes:?}");
        }
        assert_eq!(events(&masked(0x81, &[0; 1001]), 50).1, Some(FrameError::TooBig));
        let parts = [masked(0x01, &[0; 600]), masked(0x80, &[0; 600])].concat();
        assert_eq!(events(&parts, 50).1, Some(FrameError::TooBig));
    }
}
