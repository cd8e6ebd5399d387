//! Preserves the database of a member whose data differ from a quorum's.
//!
//! The quorum may be the wrong side, and its deletes, compactions and snapshots would destroy the only other copy. The
//! file `member/outvoted.db` has the format of `etcdctl snapshot save`. A later quarantine renames it to
//! `outvoted.<number>.db`. Only an operator deletes these files.

use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use backend::{Backend, StoredState};
use env::pacing::PacedWriter;
use env::{Disk, OpenMode};
use types::MemberId;

use super::{Marker, Refusal, failed, install};

/// Returns the path of the preserved database.
pub fn path(member_dir: &Path) -> PathBuf {
    member_dir.join("outvoted.db")
}

/// Returns whether the member is outvoted, and its database is still the only copy of its data. Either is assumed if the
/// lookup fails.
pub fn is_unpreserved(disk: &dyn Disk, member_dir: &Path) -> bool {
    let is_outvoted = Marker::is_outvoted(disk, member_dir).unwrap_or(true);
    is_outvoted && !disk.exists(&path(member_dir)).unwrap_or(false)
}

/// Records that `quorum` has other data, unless a quarantine is recorded already.
pub fn record(disk: &dyn Disk, member_dir: &Path, quorum: Vec<MemberId>) -> Result<(), Refusal> {
    if Marker::is_outvoted(disk, member_dir).map_err(failed("look for", &Marker::path(member_dir)))? {
        return Ok(());
    }

    // The file of an earlier quarantine must not pass for a copy of the current data.
    let exists = |path: &Path| disk.exists(path).map_err(failed("look for", path));
    if exists(&path(member_dir))? {
        let numbered = |number: u64| member_dir.join(format!("outvoted.{number}.db"));
        let mut number = 1;
        while exists(&numbered(number))? {
            number += 1;
        }
        install::rename(disk, &path(member_dir), &numbered(number))?;
    }

    Marker::WrongHash(quorum).save(disk, member_dir).map_err(failed("write", &Marker::path(member_dir)))
}

/// Deletes the record of the quarantine, and keeps the preserved database.
pub fn forget(disk: &dyn Disk, member_dir: &Path) -> Result<(), Refusal> {
    Marker::remove(disk, member_dir).map_err(failed("remove", &Marker::path(member_dir)))
}

/// Copies all that the member has applied to [`path`].
pub fn preserve(disk: &dyn Disk, member_dir: &Path, backend: &Backend) -> Result<(), Refusal> {
    backend.commit()?;

    // A start deletes what a crash leaves under this name.
    let temporary = member_dir.join("snap/db.tmp.outvoted");
    write_snapshot(disk, &temporary, &backend.committed_state())
        .and_then(|()| install::rename(disk, &temporary, &path(member_dir)))
        .inspect_err(|_| drop(disk.remove_file(&temporary)))
}

fn write_snapshot(disk: &dyn Disk, path: &Path, state: &StoredState) -> Result<(), Refusal> {
    let file = disk.open(path, OpenMode::Truncate(0o600)).map_err(failed("create", path))?;
    let mut writer = PacedWriter::new(file.clone());
    let mut digest = Context::new(&SHA256);

    state.copy_to(&mut |bytes| {
        digest.update(bytes);
        writer.append(bytes)
    })?;
    writer.append(digest.finish().as_ref()).map_err(failed("write", path))?;
    file.sync_all().map_err(failed("sync", path))
}
