//! The gRPC and HTTP services of the client API.
//!
//! - [`grpc`]: a thin gRPC server on HTTP/2, which knows nothing about etcd.
//! - [`services`]: KV, Lease, Maintenance and the other services, as plain async functions.
//! - [`http`](mod@http): the health, version and metrics endpoints on the same port.
//! - `json`: the JSON gateway, which turns HTTP requests into gRPC calls.
//! - [`top`]: counts traffic and space by prefix, user, client and call.
//! - [`listen`]: resolves listen addresses and binds sockets.
//! - [`cores`]: the number of cores that thread pools use.
//! - [`error`]: etcd's table of errors.
//! - [`member`]: the interface through which the services use the member.
//!
//! This crate deliberately contains no Raft, storage or member timers. The services reach the member only through the
//! [`Member`] trait.

pub mod cores;
pub mod error;
pub mod grpc;
pub mod http;
mod json;
pub mod listen;
pub mod member;
pub mod services;
pub mod top;

pub use error::Error;
pub use member::Member;
pub use services::EtcdService;
