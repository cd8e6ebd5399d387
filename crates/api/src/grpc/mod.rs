//! A thin gRPC server built on the `http2` crate, which also serves HTTP/1 on the same port.
//!
//! It puts as little as possible between the socket and a handler. It deliberately has no middleware, boxed handlers or
//! response compression.
//!
//! ```text
//! socket -> [TLS ->] connection (HTTP/2 if it starts with the preface, otherwise HTTP/1)
//!             HTTP/2 -> Call (headers validated) -> Service::grpc matches on the path
//!                         -> Call::unary | server_stream | bidi: one local task per waiting call.
//!                            A put or transaction that waits for Raft has no task, only an Answering.
//!                       with TLS, requests that are not gRPC -> Service::http
//!             HTTP/1 -> Service::http
//!             Service::http -> Caller::call -> Service::grpc (in-process calls)
//! ```
//!
//! # Module order
//!
//! A module imports only from modules that come before it in this table: in an earlier row, or further left in its own row.
//! This file only re-exports. If an earlier module needs a type from a later one, move the type to an earlier module.
//!
//! | layer | modules |
//! |---|---|
//! | building blocks | `status`, `metadata`, `queue`, `task`, `bulk`, `signal`, `lifecycle`, `leftover`, `body` |
//! | memory | `budget`, `pace`, `bounds` |
//! | bytes and messages | `stream`, `message`, `inner`, `admission` |
//! | state and settings | `metrics`, `observe`, `options`, `shared`, `handle` |
//! | one call | `responses`, `answering`, `call`, `caller`, `service` |
//! | one connection | `keepalive`, `half_closed`, `web`, `connection`, `secure` |
//! | listeners and workers | `server` |

mod admission;
mod answering;
mod body;
mod bounds;
mod budget;
mod bulk;
mod call;
mod caller;
mod connection;
mod half_closed;
mod handle;
mod handshakes;
mod inner;
mod keepalive;
mod leftover;
mod lifecycle;
mod message;
mod metadata;
mod metrics;
mod observe;
mod options;
mod pace;
mod queue;
mod responses;
mod secure;
mod server;
mod service;
mod shared;
mod signal;
mod status;
mod stream;
mod task;
mod web;

pub use answering::{Answering, Ending, Eventually};
pub use body::{HttpBody, RequestBody};
pub use bounds::Bounds;
pub(crate) use bounds::{Hold, Kind};
pub use budget::{Budget, SMALL_REQUEST_BYTES};
pub(crate) use budget::{Permit, SMALL_RESPONSE_BYTES, Transfer};
pub(crate) use bulk::BULK_TURN_BYTES;
pub use call::{Call, Requests};
pub(crate) use call::{Measure, unmeasured};
pub use caller::Caller;
pub(crate) use half_closed::ClientEof;
pub(crate) use handle::ConnectionHandle;
pub use handshakes::Handshakes;
pub(crate) use inner::InnerPieces;
#[cfg(test)]
pub(crate) use inner::loopback;
pub use inner::{InnerCall, InnerRequests};
pub use leftover::Http1Body;
pub(crate) use message::Reserved;
pub(crate) use message::guarded;
pub(crate) use message::unmarshalling_failed;
pub use message::{Answer, PREFIX_LEN, Pieces, Reply, Rest, write_prefix};
pub(crate) use metadata::nanos_in;
pub use metadata::{CallContext, Peer};
pub use metrics::{HANDLING_BOUNDS, Handling, MethodCounts, MethodId, MethodInfo, Metrics, Shape};
pub(crate) use observe::note_found;
pub use observe::{
    Ended, Found, Observation, Observer, SentReply, Stages, TRACE_THRESHOLD, note_stages, wants_stages,
};
pub use options::{Options, Protocols, Security};
pub use pace::Pace;
pub use responses::Responses;
pub use server::{Listener, Serving, Workers, serve, serve_counted, serve_io};
pub use service::Service;
pub use signal::{Signal, together};
pub use status::{Code, Status};
pub use telemetry::otlp::Span;
