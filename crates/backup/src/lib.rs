//! Continuous backup and point-in-time recovery. An archive in object storage holds full backups of the database, and
//! the Raft log entries that were committed after each.
//!
//! ```text
//! member ──entries, times──▶ chunk ──▶ store ──listing──▶ catalog ──▶ plan ──▶ replay ──▶ restored database
//! ```
//!
//! - [`layout`] and [`chunk`] define the format. Old archives must stay readable, so both have golden tests.
//! - [`Catalog`] describes the contents of an archive, and [`Plan`] lists the objects that restore a given point.
//! - [`proof`] decides whether a restore point is proven, and [`times`] notices the times of a wrong clock.
//! - [`Replay`] applies entries to a full backup with a member's state machine.
//! - [`maintenance`] merges and prunes: [`merge`] combines small objects, [`retention`] decides which objects expire,
//!   and [`members`] combines the retention settings of all members.
//! - [`attach`] decides which timeline a member continues, and [`claim`] elects the member that uploads.
//! - [`keys`] decides whether a member's encryption keys fit the archive.
//! - [`joining`] finds the restore point for a member whose restored cluster is already running.
//! - [`timeline`] finds timelines that began from an empty cluster, and chooses the timeline for a restore.
//! - [`gap`] finds changes that the archive should hold and cannot restore.
//! - [`store`] accesses objects on S3, Google Cloud Storage, Azure, or in a directory.
//!
//! This crate runs no background tasks. The server decides when to upload, and `etcdutl` turns a restored database into
//! a data directory.

#![forbid(unsafe_code)]

pub mod age;
pub mod attach;
mod background_writer;
pub mod catalog;
pub mod chunk;
pub mod claim;
mod focus;
pub mod full;
mod full_download;
pub mod gap;
pub mod joining;
pub mod keys;
pub mod layout;
pub mod maintenance;
pub mod members;
pub mod merge;
pub mod mirror;
mod moment;
pub mod observer;
mod plan;
mod prefetch;
pub mod proof;
pub mod records;
pub mod redact;
mod replay;
pub mod restore;
pub mod retention;
mod revision_check;
mod schedule;
pub mod snapshot_file;
pub mod store;
pub mod survey;
pub mod timeline;
pub mod times;
pub mod verify;

pub use catalog::Catalog;
pub use moment::Moment;
pub use plan::{Plan, PlanError, Target};
pub use replay::{Progress, Replay, ReplayError};
pub use schedule::{Schedule, ScheduleError};

/// The version of the archive format. It starts at 2, because version 1 denotes etcd's own file formats.
pub const FORMAT: u16 = 2;
/// The format of the manifest and the log objects of an imported archive, and the newest that this version reads.
/// Readers of format 2 would take the time of the import for that of the entries, and trust unverified entries.
const IMPORT_FORMAT: u16 = 3;
