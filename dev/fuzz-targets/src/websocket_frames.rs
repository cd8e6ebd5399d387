//! The frames that a WebSocket client sends to the JSON gateway. The handshake is covered by [`crate::grpc_bytes`].
//!
//! ```text
//! piece:u8 bytes...     the bytes arrive in pieces of this size
//! ```
//!
//! Properties: no panic; the result does not depend on how the bytes are split; messages and pings stay within their size
//! limits; encoding the events and parsing them again gives the same events.

use json_api::websocket::{self, Event, FrameError, Frames};

use crate::Seed;
use crate::input::{Input, Output};

const MAX_MESSAGE_BYTES: usize = 300;
const MAX_CONTROL_BYTES: usize = 125;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let (piece, bytes) = (usize::from(input.u8()).max(1), input.rest());
    let parsed = parse(bytes, piece);
    assert_eq!(parsed, parse(bytes, usize::MAX));
    let (events, _) = parsed;
    let mut encoded = Vec::new();
    for event in &events {
        encoded.extend(match event {
            Event::Message(message) => {
                assert!(message.len() <= MAX_MESSAGE_BYTES);
                frame(0x81, message)
            }
            Event::Ping(payload) => {
                assert!(payload.len() <= MAX_CONTROL_BYTES && websocket::pong(payload).ends_with(payload));
                frame(0x89, payload)
            }
            Event::Close(None) => frame(0x88, b""),
            Event::Close(Some(code)) => frame(0x88, &code.to_be_bytes()),
        });
    }
    assert_eq!(parse(&encoded, piece), (events, None));
}

fn parse(bytes: &[u8], piece: usize) -> (Vec<Event>, Option<FrameError>) {
    let (mut frames, mut events) = (Frames::new(MAX_MESSAGE_BYTES), Vec::new());
    for part in bytes.chunks(piece) {
        frames.push(part);
        while let Some(event) = frames.next_event().transpose() {
            match event {
                Ok(event) => events.push(event),
                Err(error) => return (events, Some(error)),
            }
        }
    }
    (events, None)
}

/// Builds a masked frame. `first` holds the FIN bit and the opcode.
pub(crate) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    const MASK: [u8; 4] = [1, 2, 4, 8];
    let mut frame = websocket::text(payload);
    frame.truncate(frame.len() - payload.len());
    frame[0] = first;
    frame[1] |= 0x80;
    frame.extend(MASK);
    frame.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

/// Each opcode, each length encoding, and a fragmented message with control frames in between.
pub fn seeds() -> Vec<Seed> {
    let seed = |piece: u8, frames: &[Vec<u8>]| Output::default().u8(piece).bytes(&frames.concat()).0;
    let fragments =
        [frame(0x02, b"ab"), frame(0x89, b"ping"), frame(0x00, b""), frame(0x8a, b""), frame(0x80, b"c")];
    vec![
        ("text", seed(200, &[frame(0x81, br#"{"key":"YQ=="}"#), frame(0x88, b"\x03\xe8bye")])),
        ("fragments", seed(1, &fragments)),
        ("at-the-limit", seed(7, &[frame(0x01, &[0; 150]), frame(0x80, &[0; 150])])),
        ("64-bit-length", seed(3, &[b"\x82\xff\0\0\0\0\0\0\0\x02maskab".to_vec(), frame(0x88, b"")])),
    ]
}
