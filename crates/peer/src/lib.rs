//! The peer protocol that the members of a cluster use to communicate, compatible with etcd's `rafthttp`.
//!
//! ```text
//!  raft thread ── Transport::send ──▶ outbox ─▶ stream writer ─▶ connection ─▶ peer
//!  raft thread ◀── Handler::step ─── reader ◀─ decoder ◀───── connection ◀─ peer
//! ```
//!
//! * Each member has one [`Transport`]. It runs a single-threaded runtime on its own thread, named `peer`, so a busy
//!   worker thread never delays a heartbeat. The sender writes a few small messages itself, if the connection takes them
//!   at once.
//! * Messages travel on streams, which are long-lived HTTP responses. The *receiver* connects and requests a stream,
//!   and the sender writes messages into the response body. Each direction has two streams: one for log entries and one
//!   for all other messages. Until the streams are established, each message is sent in its own POST request. A
//!   snapshot is sent in a POST request together with its database.
//! * The member implements [`Handler`] to receive Raft messages and to serve the non-Raft requests of its peers. It
//!   uses [`Client`] to make such requests itself.
//! * When a peer's streams end and its URLs refuse connections, the transport calls [`Handler::report_down`].
//! * The caller provides TLS by implementing [`net::Security`]. Handshakes run on a second thread, `peer-tls`.
//!
//! # Invariants
//!
//! - The transport never waits for the Raft thread, and the Raft thread never waits for the transport. Every queue is
//!   bounded. A message that does not fit is dropped and reported, and Raft retransmits it if necessary.
//! - A request that a peer may have received is retried only if it is idempotent. Resending a proposal would apply the
//!   write twice.
//! - A length sent by a peer never causes an allocation before the data has arrived.
//! - A received snapshot is written, fsynced and renamed to its final name before Raft learns of it.
//! - A protocol error by a peer closes that connection and never stops this member. Only two messages from a peer stop
//!   it: one that says it was removed from the cluster, and one that shows it is missing entries that it acknowledged.
//!
//! **Source**: etcd 3.5 to 3.7 `server/etcdserver/api/rafthttp`.

#![forbid(unsafe_code)]

mod backoff;
mod callers;
mod client;
pub mod codec;
mod context;
mod down;
mod endpoints;
mod handler;
mod handshakes;
mod identity;
mod link;
mod log;
mod metrics;
pub mod net;
mod outbox;
mod outgoing;
mod peer;
mod pipeline;
mod prober;
mod proxies;
mod reader;
mod repair;
mod reply;
mod series;
mod server;
mod snapshot;
mod status;
mod stream_writer;
mod transport;
mod url;

pub use callers::{Caller, answer_starting_during, listen_for_callers};
pub use client::{AskError, Client, ClusterError, Description, JOIN_TIMEOUT, RemoteCluster, Versions};
pub use context::Config;
pub use handler::{
    Handler, HashKv, HashKvError, LeaseError, LeaseTimes, OutgoingSnapshot, PromoteError, StepError,
};
pub use identity::{Identity, MIN_CLUSTER};
pub use link::LinkError;
pub use log::{Fields, Log};
pub use metrics::{Gauge, Metrics, PeerMetrics, SavedDatabase};
pub use repair::{CopyError, CopyRequest, OutgoingCopy};
pub use series::{Distribution, Series, Value};
pub use status::{Contact, PeerClock};
pub use telemetry::log::Level;
pub use telemetry::metrics::kinds::{Counter, Histogram};
pub use transport::Transport;
pub use url::{BadUrl, PeerUrl, Scheme};
