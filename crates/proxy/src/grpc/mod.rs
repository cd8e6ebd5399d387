//! `etcd grpc-proxy`: serves the etcd client API and forwards calls to a cluster.
//!
//! Each worker thread accepts calls with `api::grpc` and has its own client for the cluster. A call passes through
//! these modules:
//!
//! ```text
//! application ─▶ api::grpc ─▶ dispatch ─▶ upstream ─▶ cluster
//! ```
//!
//! Four modules reduce the load on the cluster:
//!
//! - `cache` stores responses, and answers serializable reads from them.
//! - `leasing` claims keys in the cluster, and answers reads of those keys locally.
//! - `watch` merges the watches of many clients into fewer watches on the cluster. This runs on the first worker.
//! - `lease` sends the lease renewals of all clients with the same auth token over one stream.
//!
//! State that is shared between workers is protected by locks, which are held only for short lookups and updates.
//!
//! **Source**: etcd `server/proxy/grpcproxy`, `server/etcdmain/grpc_proxy.go`.

mod cache;
mod cluster;
mod dispatch;
#[cfg(test)]
mod fake;
mod http;
mod kv;
mod leader;
mod lease;
mod leasing;
mod payloads;
mod start;
mod upstream;
mod watch;
#[cfg(test)]
mod whole_tests;

use std::sync::Arc;

use client::Client;
use parking_lot::Mutex;
use telemetry::metrics::Families;
use tokio::runtime::Handle;

pub use cluster::Identity;
pub use http::MetricsText;
pub use start::{RunningProxy, Settings, StartError};

use cache::Cache;
use upstream::Upstream;

pub(crate) struct Proxy {
    upstream: Arc<Upstream>,
    leasing: Option<Arc<leasing::Leasing>>,
    cache: Mutex<Cache>,
    families: Arc<Families>,
    hub: watch::Inputs,
    /// The runtime on which the hub runs.
    first_worker: Handle,
    renewals: lease::Renewals,
    leader: leader::Leader,
    identity: Identity,
    proxies: cluster::Proxies,
    cluster_metrics: http::Metrics,
    own_metrics: MetricsText,
    /// Whether request and response payloads are logged.
    has_payload_log: bool,
    /// A client connected to this proxy's own address, for `/proxy/health`.
    self_client: Option<Client>,
}

/// The service that a listener of the proxy runs.
#[derive(Clone)]
pub(crate) struct ProxyService {
    proxy: Arc<Proxy>,
    /// Whether this listener also serves `/debug/pprof`.
    has_profiles: bool,
}
