//! Refuses to start a restored database on the WAL from before the restore.
//!
//! This happens if a member has `--wal-dir`, and the restore did not. The start would apply the old entries to the
//! restored data, including the mistake that the restore was meant to undo.

use std::io;

use backend::Backend;
use types::{Entry, LogPosition};

use super::bootstrap::{Error, Options};
use super::repair;

/// The source of the [`Error::Io`] with which the start is refused.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is older than the restore that wrote the database. Move this WAL away, and restore again with the member's \
     --wal-dir"
)]
pub(super) struct OldWal;

/// Checks the WAL whose newest Raft snapshot is at `snapshot`, and is followed by `entries`.
pub(super) fn check(
    options: &Options,
    backend: &Backend,
    snapshot: LogPosition,
    entries: &[Entry],
) -> Result<(), Error> {
    let position = backend.consistent_position();
    if position.term != 1 || entries.is_empty() || !repair::is_restored(&backend.committed_state()) {
        return Ok(());
    }

    // A restore writes a snapshot record at the database's position. As in etcd, the WAL of an earlier restore passes too
    // until its first snapshot, because it has the same record.
    if snapshot == position {
        return Ok(());
    }

    Err(Error::Io {
        action: "cannot use the WAL in",
        path: options.wal_dir(),
        source: io::Error::other(OldWal),
    })
}
