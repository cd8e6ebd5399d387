//! Distributed locks and leader elections, built on the client side from leases, transactions and watches.
//!
//! Each contender writes a key `<name>/<lease id in hex>` that is attached to the lease of its [`Session`]. The key
//! with the lowest create revision holds the lock or is the leader. Every other contender waits for the key just before
//! its own to be deleted, so a release wakes only one waiter.
//!
//! ```no_run
//! use client::concurrency::Session;
//! use client::{Op, Txn};
//!
//! # async fn example(client: &client::Client) -> Result<(), client::Error> {
//! let session = Session::new(client, 10).await?;
//!
//! let guard = session.lock("/locks/nightly-job").await?;
//! let write = Txn::new().when(guard.fence()).and_then(Op::put("/jobs/nightly", "done"));
//! println!("written under the lock: {}", client.kv().txn(write).await?.succeeded);
//! guard.unlock().await?;
//!
//! let leadership = session.campaign("/elections/scheduler", "host-1").await?;
//! leadership.lost().await;
//! # Ok(())
//! # }
//! ```
//!
//! All keys under `<name>/` count as contenders, so store nothing else there, not even another lock.
//!
//! **Source**: etcd `client/v3/concurrency`. The keys and their ordering are the same, so sessions of this client and
//! of the Go client can compete fairly for the same lock.

mod claim;
mod contender;
pub(crate) mod election;
mod guard;
mod key_task;
pub(crate) mod mutex;
mod observer;
mod session;
#[cfg(test)]
mod tests;

pub use guard::LockGuard;
pub use session::Session;
