//! The write-ahead log (WAL) and the snapshot files, in etcd's formats.
//!
//! [`mod@format`] encodes and decodes records. [`Wal`] is a member's open WAL: the segment files in
//! `<data-dir>/member/wal`, to which a single thread appends. [`snap`] manages the `.snap` files next to the backend
//! database. This crate contains no policy: the caller decides what to append, when to fsync and when to take a
//! snapshot.
//!
//! ```text
//! <dir>/<sequence:016x>-<first index:016x>.wal    segments; the last one is preallocated
//! <dir>/{0,1}.tmp                                 the next segment, while it is being prepared
//! <dir>/<segment>.tmp                             the first segment, while it is being created
//! <dir>/<segment>.broken                          copy of a segment from before a torn write was removed
//! <dir>/<segment>.damaged                         a segment that a repair took out of the WAL
//! ```
//!
//! **Source**: etcd `server/storage/wal`, `server/etcdserver/api/snap`.

#![forbid(unsafe_code)]

mod blocks;
mod committed;
mod error;
pub mod format;
mod lookup;
mod purge;
mod repair;
mod replace;
mod replay;
mod scrub;
mod segment;
pub mod snap;
mod spare;
mod survey;
mod tail;
mod wal;

pub use committed::{CommittedReader, read_committed_range};
pub use committed::{HistoryError, read_committed};
pub use error::{Damage, Error};
pub use format::{Metadata, WalSnapshot};
pub use lookup::EntryLookup;
pub use purge::purge;
pub use replace::{find_metadata, set_aside_through, start_over};
pub use replay::{Replayed, newest_valid_snapshot, read, read_visiting, valid_snapshots};
pub use scrub::Scrubber;
pub use segment::open_segment;
pub use segment::{SegmentName, exists, segments};
pub use spare::{Prepared, Preparer};
pub use survey::{Survey, survey};
pub use tail::{TailHandle, TailSegment};
pub use wal::{Appended, Batch, LockedWal, Options, SEGMENT_BYTES, Wal};
