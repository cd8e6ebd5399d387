//! An async Rust client for etcd and retcd clusters, built on Tokio.
//!
//! It uses the etcd v3 gRPC API and follows etcd's Go client in its retry rules, error messages and lock format.
//!
//! # Getting started
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use client::{Client, Options};
//!
//! # async fn example() -> Result<(), client::Error> {
//! let client = Client::connect(Options::new(["127.0.0.1:2379"])).await?;
//! let timeout = Duration::from_secs(5);
//!
//! client.with_timeout(timeout).put("greeting", "hello").await?;
//! let response = client.with_timeout(timeout).get("greeting").await?;
//! for kv in &response.kvs {
//!     println!("{}", String::from_utf8_lossy(&kv.value));
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] is cheap to clone, so create one and share it. **Calls have no timeout by default**: if no member is
//! reachable, a call waits until one is. Use [`Client::with_timeout`] to limit each operation.
//!
//! # Requests and transactions
//!
//! [`Client`] has named methods for keys, users, roles and members. Requests and responses are etcd's protobuf messages,
//! re-exported as [`proto`], and [`Client::call`] sends any unary request. [`Txn`] and [`Compare`] build transactions.
//!
//! ```no_run
//! use client::proto::etcdserverpb::compare::CompareResult;
//! use client::proto::etcdserverpb::request_op::Request;
//! use client::{Compare, GetOptions, Txn};
//!
//! # async fn example(client: &client::Client) -> Result<(), client::Error> {
//! // Read all keys with a prefix.
//! let config = client.get_with("/config/", GetOptions::new().with_prefix()).await?;
//! println!("{} keys", config.count);
//!
//! // Create a key only if it does not exist.
//! let txn = Txn::new()
//!     .when(Compare::create_revision("/config/mode", CompareResult::Equal, 0))
//!     .and_then(Request::RequestPut(client::put("/config/mode", "default")));
//! println!("created: {}", client.txn(txn).await?.succeeded);
//! # Ok(())
//! # }
//! ```
//!
//! # Watches
//!
//! A [`WatchStream`] resumes automatically after a connection failure, without losing or repeating events. It ends with
//! an error if the server cancels it, for example after a compaction. Use a [`Watcher`] to run many watches on one gRPC
//! stream.
//!
//! ```no_run
//! use client::WatchOptions;
//!
//! # async fn example(client: &client::Client) -> Result<(), client::WatchError> {
//! let mut watch = client.watch_stream("/config/", WatchOptions::new().with_prefix()).await?;
//! while let Some(response) = watch.message().await? {
//!     for event in &response.events {
//!         println!("{:?} {:?}", event.r#type(), event.kv);
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Leases, locks and elections
//!
//! [`Client::grant`] creates a lease, and [`Client::keep_alive`] renews it in the background until the returned
//! [`KeepAlive`] is dropped. The [`concurrency`] module provides distributed locks and leader elections.
//!
//! # Connections and retries
//!
//! The client keeps one HTTP/2 connection to each endpoint, reconnects in the background, and distributes calls
//! round-robin over the connections that are up. It runs on the caller's Tokio runtime, which can be single-threaded.
//!
//! A failed call is retried only if that cannot apply a write twice. If a write fails with a timeout or a connection
//! error, it may or may not have been applied.
//!
//! Like gRPC-Go, the client honors the `HTTPS_PROXY` and `NO_PROXY` environment variables.
//!
//! # TLS and authentication
//!
//! `https` endpoints are verified against the system's CAs by default. To use a private CA or a client certificate, set
//! [`Options::tls`] to a [`tls::Connector`] that offers the `h2` protocol. To log in as a user, set
//! [`Options::credentials`]. With a password, the client fetches and renews auth tokens automatically.
//!
//! # Not included
//!
//! The client does not cache values or add a namespace prefix to keys. `etcd grpc-proxy` provides both.
//!
//! **Source**: etcd `client/v3` (behaviour, retry rules, error messages).

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod advertised;
mod auth;
mod call;
mod client;
mod cluster;
pub mod concurrency;
mod connection;
mod discover;
mod encoded;
mod endpoint;
mod error;
#[cfg(test)]
mod fake;
pub mod http1;
mod keys;
mod kv;
mod lease;
mod maintenance;
mod peer_url;
mod preface;
mod request_options;
#[cfg(test)]
mod send_tests;
mod tunnel;
mod watch;
mod watch_stream;

pub use auth::Permission;
pub use call::Rpc;
pub use client::{Client, Credentials, FailedAttempt, Options, PeerUrlHook};
pub use connection::{detect_death, dial};
pub use discover::{DiscoverError, discover, discover_records};
pub use endpoint::{Address, Encryption, Endpoint};
pub use error::{Code, Error};
pub use kv::{Compare, Txn, delete, get, prefix_end, put, with_prefix};
pub use lease::KeepAlive;
pub use maintenance::Snapshot;
pub use request_options::{DeleteOptions, GetOptions, PutOptions, WatchOptions};
pub use watch::{Watch, Watcher, cancel_error, is_progress};
pub use watch_stream::{WatchError, WatchStream};

pub use proto;
pub use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use proto::etcdserverpb::watch_create_request::FilterType;
pub use tls;
pub use tonic::Streaming;
