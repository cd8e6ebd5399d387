//! Private temporary directories, and copies of the files of a running member.
//!
//! A member's files are only read with `pread`. They are never locked, because etcd's WAL purge needs the lock, and
//! never mapped, because the member may truncate them.

#![forbid(unsafe_code)]

mod directory;
pub mod live_copy;
pub mod member_copy;
mod ownership;
mod space;
mod wal_copy;

use std::io;
use std::path::{Path, PathBuf};

pub use directory::{Scratch, default_parent};
pub use ownership::Ownership;
pub use space::{Space, Writer};
pub use wal_copy::OpenWal;

/// Why a temporary file could not be written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("{action} {}: {reason}", path.display())]
    Io { action: &'static str, path: PathBuf, reason: String },
    #[error("the scratch directory must not be inside {}: choose another --scratch-dir", .0.display())]
    InsideSource(PathBuf),
    #[error(
        "not enough scratch space in {}: {} is free, but {} is needed in order to keep {} free. Choose another --scratch-dir",
        dir.display(), gotext::size(*free), gotext::size(needed.saturating_add(*reserve)), gotext::size(*reserve)
    )]
    NoSpace { dir: PathBuf, free: u64, needed: u64, reserve: u64 },
    #[error("{} changes too fast to be copied: use `etcdctl snapshot save`", .0.display())]
    TooBusy(PathBuf),
    #[error("{} cannot be read: {reason}", path.display())]
    Unreadable { path: PathBuf, reason: String },
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    OpenCopy(#[from] bolt::OpenError),
    #[error(transparent)]
    WriteCopy(#[from] bolt::Error),
}

/// Returns a function that adds the action and the path to an I/O error.
pub fn refused(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Io { action, path: path.to_owned(), reason: types::os_reason(&error) }
}
