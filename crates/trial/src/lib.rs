//! Tests retcd's state machine on the writes of an etcd member, without joining its cluster.
//!
//! ```text
//! first snapshot ──▶ replay of the member's WAL ──▶ comparison ◀── second snapshot
//! ```
//!
//! [`online`] follows a running member, and [`offline`] works on copied files. Both write only to a scratch directory.
//! [`extract`] also returns the entries, for `etcdutl backup import`.
//!
//! Invariants:
//! - The two sides are compared at the same Raft index and term.
//! - Only entries that a comparison has followed count as covered.
//! - The verdict is `identical` only without any gap or error, and only if a newly written record was compared.
//! - A report holds names of keys, users and roles, but no values and no passwords.

#![forbid(unsafe_code)]

mod compare;
pub mod extract;
pub mod offline;
pub mod online;
mod replay;
mod report;
#[cfg(test)]
mod tests;
pub mod wal_replay;

use std::path::{Path, PathBuf};

use env::real::RealDisk;
use scratch::Space;
use types::{CompatVersion, Version};

pub use report::{Report, Verdict};

/// The settings of both forms of a trial.
#[derive(Clone, Debug)]
pub struct Settings {
    pub wal_dir: PathBuf,
    pub space: Space,
    /// The member raises shorter TTLs to this number of seconds.
    pub minimum_ttl_seconds: i64,
    /// Whether the member stores lease checkpoints although the cluster version is 3.5.
    pub persist_checkpoints: bool,
}

/// Why a trial, or one of its intervals, ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// retcd has another result than etcd.
    #[error("{0}")]
    Different(String),
    /// Some entries cannot be replayed. The trial can continue from a new snapshot.
    #[error("{0}")]
    Gap(String),
    /// The member or its WAL cannot be read at the moment.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Failed(String),
}

impl From<wal::HistoryError> for Error {
    fn from(error: wal::HistoryError) -> Self {
        match error {
            // The error's own advice is for a member, and this may be only a bad copy.
            wal::HistoryError::Wal(wal::Error::Damaged { path, offset, source }) => {
                Self::Unavailable(format!("wal: {}: damaged at byte {offset}: {source}", path.display()))
            }
            wal::HistoryError::Wal(error) => Self::Unavailable(types::error_chain(&error)),
            wal::HistoryError::Purged(_) => {
                Self::Gap(format!("{error}: the member has purged that segment (see its --max-wals)"))
            }
            wal::HistoryError::Gap(_) => {
                Self::Gap(format!("{error}: the member has probably received a snapshot from the leader"))
            }
            wal::HistoryError::Missing(_) => {
                Self::Gap(format!("{error}: it ends too early, or belongs to another cluster"))
            }
        }
    }
}

macro_rules! failures {
    ($($error:ty),*) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::Failed(types::error_chain(&error))
            }
        }
    )*};
}

failures!(apply::restore::RestoreError, backend::Error, mvcc::ReadError, scratch::Error, wal::Error);

/// Returns the member and the cluster that a WAL belongs to.
pub fn wal_owner(wal_dir: &Path) -> Result<wal::Metadata, Error> {
    let metadata = wal::find_metadata(&RealDisk, wal_dir)?;
    metadata.and_then(|bytes| wal::format::decode_metadata(&bytes).ok()).ok_or_else(|| {
        Error::Failed(format!(
            "{} holds no WAL that this user can read: set --source-wal-dir to the member's --wal-dir, or to member/wal \
             in its data directory",
            wal_dir.display()
        ))
    })
}

/// Returns the compatibility version for an etcd version such as `3.5.16`.
fn compat_of(version: &str) -> Result<CompatVersion, Error> {
    let minor = Version::parse_lenient(version).map(|found| format!("{}.{}", found.major, found.minor));
    let unsupported =
        |_| Error::Failed(format!("a replay needs etcd 3.5, 3.6 or 3.7, but the version is {version}"));
    minor.unwrap_or_default().parse().map_err(unsupported)
}
