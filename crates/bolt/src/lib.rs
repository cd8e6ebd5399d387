//! A memory-mapped B+tree store in bbolt's file format, with one writer and many readers.
//!
//! - [`format`](mod@format) parses and builds pages, and can be used without opening a database.
//! - [`Db`] is an open file. [`ReadTx`], [`Bucket`] and [`Cursor`] read a committed state without copying.
//! - [`WriteTx`] and [`BucketMut`] modify the database, and [`CommitStats`] describes a commit.
//! - [`ReadTx::check`] checks consistency, [`ReadTx::copy_to`] copies a database that is in use, and [`compact_into`]
//!   defragments it into a new file.
//! - [`Sweep`] and [`Db::cut`] shrink the file while it is in use.
//! - [`Db::add_checksums`] adds checksums to the pages of other writers, [`Db::scrub`] verifies the pages on the disk,
//!   and [`Db::damage`] lists the damaged pages that any operation has found.
//! - [`Db::keep_recovery_points`] and [`stored_states`] give access to earlier states of a damaged file.
//!
//! Invariants:
//! - A page that is reachable from a committed state is never overwritten while a reader or crash recovery could still
//!   need that state.
//! - After a crash, the file opens at the last committed transaction, or at the one whose commit was in progress.
//! - A page with a checksum is verified before its first use, and each time it is rewritten or copied. A commit therefore
//!   never computes a new checksum over damaged bytes that had one.
//! - No file contents can cause a panic, an out-of-bounds read or an infinite loop.
//! - After a failed write or fsync, nothing more is written ([`Error::Poisoned`]).
//!
//! This crate starts no threads, does not log, and reads only a clock that the caller provides. The `backend` crate
//! decides when to shrink the file and batches changes into transactions.
//!
//! Source: bbolt 1.5.

mod check;
mod commit;
mod compact;
mod copy;
mod correct;
mod cursor;
mod db;
mod discard;
mod error;
pub mod format;
mod freelist;
mod node;
mod open;
mod reach;
mod read;
mod rebalance;
mod recovery;
mod scrub;
mod seal;
mod snapshot;
mod sweep;
mod verified;
mod write;
mod write_check;

pub use check::Fault;
pub use commit::CommitStats;
pub use compact::{COMPACT_FILL_PERCENT, compact_into};
pub use copy::CopyReader;
pub use correct::flipped_bit;
pub use cursor::{Cursor, Item, Value};
pub use db::{Checksums, Db, Options, Stats};
pub use discard::DamagedLeaf;
pub use error::{Error, OpenError};
pub use read::{Bucket, Iter, ReadTx};
pub use recovery::stored_states;
pub use scrub::Scrub;
pub use sweep::Sweep;
pub use write::{BucketMut, Visit, WriteTx};
