//! Raft consensus: wraps the `raft` crate in retcd's own types. This crate does no I/O, reads no clock and starts no
//! thread. Randomness comes from a seed, so the same inputs always produce the same outputs.
//!
//! [`Consensus`] keeps the Raft log since its last compaction in memory, unless the caller evicts entries.
//! Its output is a [`Ready`], which lists the
//! state to persist, the messages to send and the committed entries. The caller reports progress with
//! [`Consensus::persisted`] and [`Consensus::applied`]. Member metadata, entry payloads and the contents of snapshots
//! are handled by other crates.
//!
//! The wrapper also makes the `raft` crate interoperate with etcd's Raft in a mixed cluster. It validates incoming
//! messages ([`StepError`]), translates configuration change types, delays reads until the term has a committed entry,
//! and removes the crate's extra fields from outgoing messages.
//!
//! `docs/develop/invariants.md` lists every change that retcd makes to Raft, with its assumption and its test. Add a row
//! there for each new one.
//!
//! **Source**: etcd raft v3.5 to v3.7 for behaviour on the wire; the `raft` crate 0.7.0.

#![forbid(unsafe_code)]

mod bootstrap;
mod check;
mod commit_notices;
mod config;
mod consensus;
mod convert;
mod evicted;
mod failover;
mod injected;
mod log_lines;
mod raft_node;
mod read_tags;
mod ready;
mod receipts;
mod store;
mod unsynced;
mod wal_health;

pub use bootstrap::bootstrap;
pub use check::StepError;
pub use config::{Config, Error, LogState, ProposeError};
pub use consensus::Consensus;
pub use convert::snapshot_to_wire;
pub use evicted::{EvictedBatch, LoadedBatch};
pub use injected::Injected;
pub use log_lines::LogLine;
pub use ready::{Follower, PeerProgress, ProgressState, ReadState, Ready, Role, SoftState, Status};
pub use types::Level;
