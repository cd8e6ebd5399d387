//! Transcoding for the JSON gateway that etcd serves under `/v3/`. This crate does no I/O.
//!
//! - [`routes`] maps HTTP paths to gRPC methods.
//! - [`values`] splits a request body, which may arrive in pieces, into JSON values.
//! - [`decode`](fn@decode) and [`encode`](fn@encode) convert between JSON and the protobuf encoding.
//! - [`streaming`] converts a large response to JSON piece by piece.
//! - [`answer`] formats responses, errors and stream lines, and maps gRPC codes to HTTP statuses.
//! - [`websocket`] reads and writes WebSocket frames.
//!
//! No message structs are built. JSON is converted directly to protobuf bytes and back, guided by the tables in
//! [`schema`], so each value is copied only once. A reflection library such as `prost-reflect` would build every
//! message twice, and its error messages would differ from etcd's.
//!
//! Sockets, HTTP headers, timeouts and the meaning of messages are deliberately left to the caller.
//!
//! **Source**: etcd uses `grpc-gateway/v2`, configured to use proto field names and to omit unset fields. It splits the
//! body with Go's `encoding/json` and maps values with `protojson`. Error messages are copied from those packages,
//! because clients see them.

#![forbid(unsafe_code)]

pub mod answer;
mod decode;
mod encode;
mod number;
pub mod older;
pub mod routes;
pub mod schema;
pub mod streaming;
mod text;
pub mod values;
pub mod websocket;

pub use decode::{DecodeError, decode};
pub use encode::{EncodeError, Form, encode};
