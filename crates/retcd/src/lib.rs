//! Runs an etcd-compatible member inside a Rust program, and connects to etcd or retcd clusters.
//!
//! - [`EmbeddedMember::builder`] configures and starts a member from async code.
//! - [`TestCluster`] runs several members on free ports, in a temporary directory.
//! - [`Client`] is the asynchronous client. The [`client`] module has the rest of its API.
//! - [`start`] is the blocking alternative. It takes a [`Config`] and returns a [`Member`].
//!
//! `docs/rust/embedding.md` has complete examples. Apart from `client`, the other crates of the workspace are
//! internal.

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
pub use server::embed::{REMOVED, RunError as StartError, Serving as Member};
pub use server::{abort_on_panic, log};
pub use supervisor::StopReason;
pub use test_cluster::TestCluster;

use server::embed::{self, Hooks};

/// Starts a member and returns once it serves clients. If the member has to stop later, `ended` is called with the
/// reason: [`REMOVED`] or a failure. Call [`Member::stop`] then to stop its threads; that call blocks while the disk
/// is stalled.
///
/// If no data directory is configured, its name is derived from the member's name. For a listen port of 0 the operating
/// system chooses a port (see [`Member::client_urls`]).
///
/// This function blocks, so it must not be called in async code. The members of a new cluster wait for each other, so
/// start each one on its own thread.
///
/// # Errors
/// The member failed to start, or had to stop before it served clients.
pub fn start(config: &Config, ended: impl FnOnce(String) + Send + 'static) -> Result<Member, StartError> {
    let hooks = Hooks { ended: Box::new(ended), ..Hooks::default() };
    embed::start(config, hooks).map_err(|failure| *failure.error)
}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/rust/embedding.md")]
struct EmbeddingGuide;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/rust/client.md")]
struct ClientGuide;
