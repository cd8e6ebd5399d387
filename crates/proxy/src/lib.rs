//! The two proxies between clients and a cluster: `etcd gateway` and `etcd grpc-proxy`.
//!
//! - [`gateway`] forwards TCP connections to reachable endpoints.
//! - [`grpc`] serves the client API and reduces the load on the cluster: it coalesces watches on the same range and
//!   serves repeated serializable reads from a cache.
//! - [`discover`](mod@discover) finds the endpoints for both in DNS SRV records.
//!
//! Command-line parsing and exit codes are left to the `etcd` binary.
//!
//! **Source**: etcd `server/proxy/{tcpproxy,grpcproxy}`, `server/etcdmain/{gateway,grpc_proxy,util}.go`.

#![forbid(unsafe_code)]

pub mod discover;
pub mod gateway;
pub mod grpc;
