//! An async Rust client for etcd and retcd clusters, built on Tokio. Its locks, leases and watches continue through
//! failed members, partitions and expired auth tokens.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use client::Client;
//!
//! # async fn example(key: &str) -> Result<(), client::Error> {
//! let client = Client::builder(["127.0.0.1:2379"]).call_timeout(Duration::from_secs(5)).connect().await?;
//!
//! client.kv().put(key, "hello").await?;
//! for kv in client.kv().get(key).await?.kvs {
//!     println!("{}", String::from_utf8_lossy(&kv.value));
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] is cheap to clone, so create one and share it. `docs/rust/client.md` is the guide, and this crate's
//! `examples/` has complete programs.
//!
//! | Task | Start at |
//! |---|---|
//! | TLS, login, timeouts, a key namespace, endpoint sync | [`ClientBuilder`] |
//! | Read, write and watch keys | [`Kv`] |
//! | Transactions | [`Txn`], [`Condition`], [`Op`] |
//! | Keep a copy of a prefix | [`ListWatch`] |
//! | Leases, locks and elections | [`concurrency::Session`] |
//! | Tell errors apart | [`ErrorKind`] |
//! | Users, roles, members, and any other request of [`proto`] | [`Client`], [`Client::call`] |
//!
//! # Connections and retries
//!
//! The client keeps one HTTP/2 connection to each endpoint, reconnects in the background, and distributes calls
//! round-robin over the connections that are up. It runs on the Tokio runtime that created it, which can be
//! single-threaded. Like gRPC-Go, it honors the `HTTPS_PROXY` and `NO_PROXY` environment variables.
//!
//! A failed call is retried only if that cannot apply a write twice. If a write fails with a timeout or a connection
//! error, it may or may not have been applied.
//!
//! Behind HAProxy or nginx, the default limits of the load balancer are enough.
//!
//! # Logging
//!
//! The client emits `tracing` events. `WARN` reports a failed connection, another cluster, and why a session or a lock was
//! lost. `INFO` reports connections and resumed watches, and `DEBUG` each retry.
//!
//! # Dropping a future
//!
//! Every future can be dropped, for example by `tokio::select!`. Unless its method says otherwise, that cancels the
//! request, which the server may still execute.
//!
//! **Source**: etcd `client/v3` (behaviour, retry rules, error messages).

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod advertised;
mod auth;
mod backoff;
#[cfg(test)]
mod balancer_tests;
mod builder;
mod call;
mod client;
mod cluster;
pub mod concurrency;
mod connection;
mod debug;
mod discover;
mod encoded;
mod endpoint;
mod endpoint_sync;
mod error;
mod error_kind;
#[cfg(test)]
mod event_tests;
#[cfg(test)]
mod fake;
mod http_status;
#[doc(hidden)]
pub mod internal;
mod keys;
mod kv;
mod leader_search;
mod lease;
mod list_watch;
mod maintenance;
mod namespace;
mod peer_url;
mod platform;
mod preface;
mod request_options;
mod retry;
#[cfg(test)]
mod send_tests;
mod streams;
mod timeouts;
mod watch;
mod watch_stream;
mod weak_map;

pub use auth::Permission;
pub use builder::ClientBuilder;
pub use call::Rpc;
pub use client::{Client, Credentials, FailedAttempt, Options, PeerUrlHook};
pub use discover::{DiscoverError, discover, discover_records};
pub use error::{Code, Error};
pub use error_kind::ErrorKind;
pub use kv::{Condition, Kv, Op, Txn, prefix_end};
pub use lease::KeepAlive;
pub use list_watch::ListWatch;
pub use maintenance::Snapshot;
pub use request_options::{DeleteOptions, GetOptions, PutOptions, WatchOptions};
pub use watch::is_progress;
pub use watch_stream::{WatchError, WatchStream};

pub use bytes::Bytes;
pub use proto;
pub use proto::etcdserverpb::compare::CompareResult;
pub use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use proto::etcdserverpb::response_op::Response as OpResponse;
pub use proto::etcdserverpb::watch_create_request::FilterType;
pub use proto::mvccpb::event::EventType;
pub use proto::mvccpb::{Event, KeyValue};
pub use tls;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
