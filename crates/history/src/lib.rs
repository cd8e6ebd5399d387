//! Searches snapshots, a WAL and a backup archive for changes to keys, and reads their earlier values. This crate is
//! internal to the `history` and `undo` commands and the console. It never runs on a member.
//!
//! ```text
//! sources ──▶ segments ──▶ journal ──▶ rows
//!                             └──────▶ deletions ──▶ incidents
//! ```
//!
//! A *segment* is a run of revisions from one source: the uncompacted history of a database, or a replay. A WAL and an
//! archive hold requests, and only applying them shows which branch of a transaction ran, and which keys a lease removed.
//! The *journal* joins the segments, from the newest backwards. Nothing after it depends on the kind of source.
//! A WAL that cannot be replayed exactly is no segment: [`Findings::search_wal`] adds its unverified rows and deletions.
//!
//! Invariants:
//! - Each revision is reported at most once, in ascending order.
//! - Users and times filter the joined journal, never a single source.
//! - Whatever could not be read or verified is named in [`Coverage::problems`].
//! - No undo is suggested from a replay that is not verified.
//! - A Raft index never takes the place of a revision unnoticed: see [`Revisions::at_wal_index`].
//! - Each deletion is ordinary churn, or belongs to exactly one incident.

#![forbid(unsafe_code)]

mod archive;
mod area;
mod churn;
mod clock;
mod database;
mod deletion;
mod findings;
mod fingerprint;
pub mod helm;
mod incident;
mod journal;
mod lineage;
mod marks;
mod narrowing;
mod overwrites;
mod query;
mod row;
mod scope;
mod search;
mod segment;
mod selection;
mod snapshot;
mod spool;
#[cfg(test)]
mod tests;
mod trust;
mod value;
mod wal_replay;
mod wal_search;

pub use archive::{Archive, States};
pub use churn::is_lock;
pub use database::{Database, Keys, require_space};
pub use deletion::{Before, Deletion, Deletions, Grouping, Position, Seniority, Sequence, WalEvidence};
pub use findings::{Coverage, Findings, Suggestion};
pub use incident::{Incident, UNDER_WAY, under_way_warning};
pub use journal::Journal;
pub use lineage::Lineage;
pub use marks::find_marks;
pub use overwrites::Overwrites;
pub use query::{Purpose, Query};
pub use row::{Action, Cause, Change, Row, When, count_keys};
pub use scope::{Scope, container, folder};
pub use search::{Download, MemberArchive, Sink, Sources, search};
pub use selection::{Revisions, Selection, Selector};
pub use snapshot::Snapshot;
pub use value::{Shown, decode_object, escaped};

/// Why a source cannot be searched or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Restore(Box<backup::restore::RestoreError>),
    #[error(transparent)]
    Store(#[from] backup::store::StoreError),
    #[error(transparent)]
    Scratch(#[from] scratch::Error),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error(transparent)]
    Read(#[from] mvcc::ReadError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{}", wal_replay::describe(.0))]
    Wal(#[from] wal::HistoryError),
    /// Why a replay has ended early, or adds nothing.
    #[error("{0}")]
    Replay(String),
    #[error("{0}")]
    Refused(String),
}
