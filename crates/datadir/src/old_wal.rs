//! Refuses to start a restored database on the WAL from before the restore.
//!
//! This happens if a member has `--wal-dir`, and the restore did not. The start would apply the old entries to the
//! restored data, including the mistake that the restore was meant to undo.
//!
//! The WAL of an earlier restore can start with the same records as the right one. So if the restore's own WAL lies unused
//! in the data directory, another one must be empty at the first start. The empty file `member/wal-accepted` records that.

use backend::Backend;
use env::{Disk, small_file};
use types::{Entry, LogPosition};

use super::bootstrap::{Error, Options};
use super::{log, repair};

const ACCEPTED_NAME: &str = "wal-accepted";

/// Checks the WAL whose newest Raft snapshot is at `snapshot`, and is followed by `entries`.
///
/// | The first that applies | Outcome |
/// |---|---|
/// | The database has run since any restore | Start |
/// | The WAL has no entries | Start. If the restore's own WAL is unused, record that this one replaces it |
/// | The WAL continues from the restored position, and the restore has left no other | Start |
/// | Otherwise | Refuse |
pub(super) fn check(
    disk: &dyn Disk,
    options: &Options,
    backend: &Backend,
    snapshot: LogPosition,
    entries: &[Entry],
) -> Result<(), Error> {
    // A restore leaves the database in term 1, and the first election raises the term.
    let position = backend.consistent_position();
    if position.term != 1 || !repair::is_restored(&backend.committed_state()) {
        return Ok(());
    }

    let accepted = options.member_dir().join(ACCEPTED_NAME);
    // etcd makes no such check, so a failure must not keep the member from starting.
    let must_be_empty = has_unused_restore(disk, options).unwrap_or_else(|error| {
        log::warn!("failed to check whether --wal-dir holds the WAL from before the restore", "error" => error.to_string());
        false
    });
    if must_be_empty && entries.is_empty() {
        return small_file::replace(disk, &accepted, &[]).map_err(|source| Error::Io {
            action: "write",
            path: accepted,
            source,
        });
    }

    // A restore writes a snapshot record at the database's position.
    if entries.is_empty() || (snapshot == position && !must_be_empty) {
        return Ok(());
    }

    Err(Error::OldWal { dir: options.wal_dir() })
}

/// Returns whether the data directory holds the untouched WAL of a restore, and no start has accepted another one instead.
pub(super) fn has_unused_restore(disk: &dyn Disk, options: &Options) -> Result<bool, wal::Error> {
    let dir = options.member_dir().join("wal");
    if options.wal_dir() == dir || !wal::exists(disk, &dir)? {
        return Ok(false);
    }

    let path = options.member_dir().join(ACCEPTED_NAME);
    if disk.exists(&path).map_err(|source| wal::Error::Io { action: "look up", path, source })? {
        return Ok(false);
    }

    let Some(snapshot) = wal::newest_valid_snapshot(disk, &dir, |_| true)? else { return Ok(false) };
    Ok(snapshot.position.term == 1 && wal::read(disk, &dir, snapshot.position)?.entries.is_empty())
}
