//! Searches a backup archive for changes to keys, and reads their earlier values. This crate is internal to `etcdutl
//! backup history`, `etcdctl backup undo` and the console. It never runs on a member.
//!
//! An archive holds requests. Only applying them shows which branch of a transaction ran, and which keys a lease
//! removed. A search is therefore an ordinary restore with an observer.
//!
//! Invariants:
//! - Each revision is reported at most once, in ascending order.
//! - Whatever could not be replayed or verified is named in [`Coverage::problems`].
//! - No undo is suggested from a replay that is not verified.

#![forbid(unsafe_code)]
#![doc(hidden)]

mod archive;
mod database;
mod row;
mod search;
mod selection;
mod suggestion;
mod value;

pub use archive::{Archive, States};
pub use database::{Database, Keys, require_space};
pub use row::{Action, Cause, Change, Row, When, count_keys};
pub use search::{Coverage, Query, Sink, search};
pub use selection::{Revisions, Selection, Selector};
pub use suggestion::{Suggestion, container};
pub use value::{Shown, escaped};

/// Why an archive cannot be searched or read.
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
    #[error("{0}")]
    Refused(String),
}
