//! The multi-version key-value store.
//!
//! Every change to a key gets a revision and is stored as a separate record under that revision, so old values stay
//! readable until they are compacted. An in-memory index maps a key and revision to its record. The records are stored
//! in the [`backend`].
//!
//! - [`Store`] serves reads ([`Store::range`]) on any thread, and one [`WriteTxn`] at a time.
//! - [`Store::compaction_step`] compacts in bounded steps, and [`Store::hash_kv`] computes hashes.
//! - [`RevisionEvents`] holds the events of one revision, either live or from history ([`Store::changes`]).
//! - [`watch`] delivers those events to watchers.
//!
//! This crate has no clock or threads of its own, and accesses the disk only through the backend. It does not manage
//! leases; it only reports which lease a key had.
//!
//! **Source**: etcd `server/storage/mvcc`.

#![forbid(unsafe_code)]

mod compact;
pub mod event;
mod hash;
mod history;
mod index;
mod key_sizes;
mod kvs;
mod range;
pub mod record;
mod restore;
mod store;
mod txn;
mod usage;
pub mod watch;

pub use compact::{CompactionJob, CompactionTicket, Step};
pub use event::{Event, EventKind, RevisionEvents};
pub use hash::HashKv;
pub use key_sizes::KeySize;
pub use kvs::EncodedKvs;
pub use range::{Portion, RangeQuery, RangeResult, SortOrder, SortTarget, UnreadRange};
pub use restore::Threads;
pub use store::{Counters, KeyMeta, ReadError, Received, Restored, Store};
pub use txn::{DeletedKey, Put, TxnOutcome, WriteTxn};
pub use usage::KeyUsage;
