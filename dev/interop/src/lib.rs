//! Support code for testing retcd against upstream etcd's servers and tools, and against third-party client libraries.
//!
//! - [`programs`]: locates the binaries.
//! - [`member`]: one member of any server binary, started and stopped by a test.
//! - [`cluster`]: several members, with any mix of retcd and upstream etcd.
//! - [`reconfigure`]: membership changes, retried while the cluster rejects them temporarily.
//! - [`caller`], [`proxy`]: the network between members, which a test can break. They come from the playground.
//! - [`front`]: a gateway or gRPC proxy in front of a cluster.
//! - [`names`]: a DNS server for discovery tests.
//! - [`namespaces`]: a private network and private mounts for one test.
//! - [`ctl`]: runs any `etcdctl`.
//! - [`terminal`]: runs `etcdctl` on a terminal and types passwords.
//! - [`utl`]: runs any `etcdutl`, and restores snapshots with it.
//! - [`clients`]: runs third-party client libraries.
//! - [`http`]: a minimal HTTP/1.1 client.
//! - [`script`], [`scripts`]: scripts that run against two servers, whose responses must be equal.
//! - [`recorded`]: stored transcripts of those scripts.
//! - [`normalise`]: removes the parts of a response that may differ between servers.
//! - [`known`]: the accepted differences, each with its reason.
//! - [`facts`]: all client-visible data of a member, for comparisons across restarts.
//! - [`load`]: clients, watchers and lease holders that keep working through faults and record what they see.
//! - [`traffic`]: that load with puts at a fixed rate, for measuring outages while a cluster is changed.
//! - [`linearizability`]: checks recorded responses against the history of the store.
//! - [`writers`]: clients that remember their acknowledged writes, for crash tests.
//!
//! Nothing here waits for a fixed time; every wait is for a condition and has a timeout. A missing binary fails a test
//! instead of skipping it. `cargo xtask test` fetches what the tests need, and lists those that it cannot run.

#![forbid(unsafe_code)]

pub mod clients;
pub mod cluster;
pub mod ctl;
pub mod facts;
pub mod front;
pub mod http;
pub mod known;
pub mod linearizability;
pub mod load;
pub mod member;
pub mod names;
pub mod namespaces;
pub mod normalise;
pub mod programs;
pub mod reconfigure;
pub mod recorded;
pub mod script;
pub mod scripts;
pub mod terminal;
pub mod traffic;
pub mod utl;
pub mod writers;

use std::future::Future;

use anyhow::Context;
pub use play::{caller, links as proxy};

/// Runs async test code on the current thread, as [`bench::wire`] requires.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("cannot create a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, future)
}

/// Reads a number from an environment variable, or returns `default` if it is not set.
pub fn number(variable: &str, default: u64) -> anyhow::Result<u64> {
    match std::env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable} is not a number")),
        Err(_) => Ok(default),
    }
}
