//! Everything that happens to a data directory before a member runs on it.
//!
//! | Module | Question |
//! |---|---|
//! | [`stored`] | What does the directory hold? It is only read |
//! | [`admission`] | May it take part in Raft with the members around it? |
//! | [`bootstrap`] | How does it become the parts of a member? |
//! | [`repair`] | If it is damaged, which database provably continues it? |
//!
//! This crate is internal. Only the items that `server` re-exports are a stable API.

#![forbid(unsafe_code)]

pub mod admission;
pub mod bootstrap;
pub mod defragment;
pub mod eager_purge;
mod old_wal;
pub mod repair;
mod replay;
pub mod stored;

use telemetry::log;
