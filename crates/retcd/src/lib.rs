//! Runs an etcd-compatible member inside a Rust program, and connects to etcd or retcd clusters.
//!
//! - [`EmbeddedMember::builder`] configures and starts a member from async code.
//! - [`TestCluster`] runs several members on free ports, in a temporary directory.
//! - [`Client`] is the asynchronous client. The [`client`] module has the rest of its API.
//! - [`start`] is the blocking alternative. It takes a [`Config`] and returns a [`Member`].
//!
//! `docs/rust/embedding.md` has complete examples. The other crates of the workspace are implementation layers that a
//! program should not need to name.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod builder;
mod error;
mod member;
mod supervisor;
mod test_cluster;

pub use builder::{MemberBuilder, SpaceRecovery};
pub use client::{self, Client};
pub use error::Error;
pub use member::EmbeddedMember;
pub use server::config::url::Url;
pub use server::config::{self, Config};
pub use server::embed::{REMOVED, RunError as StartError, Serving as Member, start};
pub use server::{abort_on_panic, log};
pub use supervisor::StopReason;
pub use test_cluster::TestCluster;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/rust/embedding.md")]
struct EmbeddingGuide;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/rust/client.md")]
struct ClientGuide;
