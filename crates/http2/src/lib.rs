//! A minimal HTTP/2 implementation for gRPC, in which each connection is confined to one thread.
//!
//! - [`core`](mod@core): the protocol state machine, without I/O.
//! - [`frame`](crate::core::frame), [`hpack`]: the wire formats of frames and header lists, which can be used on their
//!   own.
//! - [`server`], [`client`]: connections that drive the state machine on a socket, and handles for their streams.
//! - [`Head`], [`Field`]: header lists, which cost one pointer when they are repeated.
//!
//! This crate is used instead of `h2` because it needs less CPU. As a general-purpose library, `h2` shares each stream
//! between threads behind a mutex, turns each header list into a hash map, and passes each frame through a queue. The
//! table shows CPU time per call, including kernel time, for 1,000 clients on 100 connections, with one core each for
//! the clients and the server:
//!
//! | | `h2` | this crate |
//! |---|---:|---:|
//! | echo server (`bench echo`): put of 100 bytes | 4.7 µs | 1.05 µs |
//! | echo server: Kubernetes-style update of 1,000 bytes | 7.1 µs | 1.8 µs |
//! | member: put | 9.4 µs | 4.4 µs |
//! | member: update | 16.3 µs | 10.2 µs |
//!
//! Tests, tonic and hyper still use `h2`, so it serves as an independent check of this crate. The whole `h2spec` suite
//! also passes against `cargo run -p http2 --example hello`. A member's client port differs in two ways:
//! - The first bytes select the protocol, even after ALPN. An invalid preface therefore gets an HTTP/1 response with
//!   status 400 before the connection is closed (`h2spec` case `http2/3.5/2`). With TLS, all other cases pass.
//! - Without TLS, HTTP/2 carries only gRPC, as in etcd. The requests of `h2spec` get status 415 and their streams are
//!   closed at once, so cases that need a response body or an open stream can fail or be skipped.
//!
//! Invariants:
//! - A connection and all its handles stay on one thread (`Rc`, no locks). Handles never block.
//! - Memory use is bounded whatever the peer does. Unread data is limited by the stream windows and by a limit per
//!   connection. Header lists are limited by an allowance per stream and a budget per connection. Unsent data is
//!   limited by [`Config::send_buffer_bytes`] per stream. Everything else is limited because reading stops while the
//!   output of [`core`](mod@core) is full.
//! - An idle connection holds no buffer.
//! - Frames produced in one iteration of the runtime are written together, up to 252 KiB per write.
//!
//! The following are deliberately not supported: HTTP/1 and upgrades from it, server push, priorities (parsed and
//! ignored), Huffman coding of outgoing headers, and CONNECT tunnels. The crate has no timers, so the code that drives
//! a connection must schedule its keepalive pings.
//!
//! **Source**: RFC 9113 (HTTP/2) and RFC 7541 (HPACK).

#![forbid(unsafe_code)]

pub mod client;
pub mod core;
mod driver;
mod handles;
mod head;
pub mod hpack;
pub mod server;

pub use self::core::{Broken, Reason};
pub use handles::{Body, Sender};
pub use head::Head;
pub use hpack::Field;

/// The limits of one endpoint of a connection.
#[derive(Clone, Debug)]
pub struct Config {
    /// The receive window of each stream.
    pub stream_window_bytes: u32,
    /// The flow-control window for receiving on the whole connection. It is replenished as soon as data arrives, even
    /// if no handler has read the data yet. Replenishing stops when the streams hold eight times this amount of unread
    /// data.
    pub connection_window_bytes: u32,
    /// The number of streams that the peer may have open at the same time.
    pub max_concurrent_streams: u32,
    /// The size limit of one header list, using HPACK's definition of size. In addition, all unusually large header
    /// lists of a connection may together use at most 32 times this size. Beyond that total, new streams with a large
    /// list are refused.
    pub max_header_list_bytes: u32,
    /// The size limit of a received frame's payload.
    pub max_frame_bytes: u32,
    /// The amount of unsent data that a stream may buffer before [`Sender::poll_room`] waits.
    pub send_buffer_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            stream_window_bytes: 1 << 20,
            connection_window_bytes: 16 << 20,
            max_concurrent_streams: u32::MAX,
            max_header_list_bytes: 256 << 10,
            max_frame_bytes: 16_384,
            send_buffer_bytes: 256 << 10,
        }
    }
}
