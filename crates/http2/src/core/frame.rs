//! The wire format of frames.
//!
//! ```text
//! length: u24be | kind: u8 | flags: u8 | stream: u32be (top bit ignored) | payload
//! ```
//!
//! **Source**: RFC 9113, sections 4.1, 6 and 7.

// The names and values of the constants come from the RFC.

use std::fmt;

pub const HEADER_LEN: usize = 9;
/// The connection preface, which a client sends before its first frame.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const DEFAULT_WINDOW_BYTES: u32 = 65_535;
pub const DEFAULT_FRAME_BYTES: u32 = 16_384;
pub const MAX_WINDOW_BYTES: i64 = (1 << 31) - 1;
pub(crate) const MAX_STREAM_ID: u32 = (1 << 31) - 1;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 1;
pub const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const PADDED: u8 = 8;
pub const WITH_PRIORITY: u8 = 0x20;

pub const HEADER_TABLE_SIZE: u16 = 1;
pub const ENABLE_PUSH: u16 = 2;
pub const MAX_CONCURRENT_STREAMS: u16 = 3;
pub const INITIAL_WINDOW_SIZE: u16 = 4;
pub const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// The nine-byte header that precedes a frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub len: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl FrameHeader {
    pub fn read(bytes: &[u8; HEADER_LEN]) -> Self {
        let [a, b, c, kind, flags, stream @ ..] = *bytes;
        Self {
            len: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(stream) & MAX_STREAM_ID,
        }
    }

    pub fn write(self) -> [u8; HEADER_LEN] {
        let [_, a, b, c] = (self.len as u32).to_be_bytes();
        let [d, e, f, g] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }

    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// An HTTP/2 error code, which says why a stream or connection was closed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Reason(pub u32);

macro_rules! reasons {
    ($($name:ident $number:literal $text:literal;)*) => {
        impl Reason {
            $(#[doc = $text]
            pub const $name: Self = Self($number);)*

            /// Returns the RFC's name for this code, or `None` if the code is unknown.
            pub fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($number => Some(stringify!($name)),)*
                    _ => None,
                }
            }
        }
    };
}

reasons! {
    NO_ERROR 0 "The stream or connection was closed without an error.";
    PROTOCOL_ERROR 1 "A protocol violation that has no more specific code.";
    INTERNAL_ERROR 2 "The endpoint had an internal error.";
    FLOW_CONTROL_ERROR 3 "The peer violated flow control.";
    SETTINGS_TIMEOUT 4 "A SETTINGS frame was not acknowledged in time.";
    STREAM_CLOSED 5 "A frame arrived on a closed stream.";
    FRAME_SIZE_ERROR 6 "A frame had an invalid size.";
    REFUSED_STREAM 7 "The stream was refused before any processing.";
    CANCEL 8 "The stream is no longer needed.";
    COMPRESSION_ERROR 9 "The HPACK state can no longer be maintained.";
    CONNECT_ERROR 10 "The connection of a CONNECT request was reset.";
    ENHANCE_YOUR_CALM 11 "The peer is generating excessive load.";
    INADEQUATE_SECURITY 12 "The transport does not meet the minimum security requirements.";
    HTTP_1_1_REQUIRED 13 "The request must use HTTP/1.1.";
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.write_str(name),
            None => write!(f, "error code {}", self.0),
        }
    }
}

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
