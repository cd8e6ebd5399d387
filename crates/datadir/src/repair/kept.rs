//! Deletes the damaged files that earlier repairs have kept. They take disk space, and hold values that have been deleted
//! since.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use env::disk_space;

use super::install::DAMAGED_PREFIX;
use crate::log;

/// How long an operator has to examine a damaged file.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

struct KeptFile {
    path: PathBuf,
    bytes: u64,
    /// The Unix time of the last change of its status, which is no earlier than when the repair renamed it.
    kept_at: Duration,
}

/// Deletes the kept files in `dir` whose retention has ended at the Unix time `now`.
pub fn expire(dir: &Path, now: Duration) {
    for file in list(dir).iter().filter(|file| now.saturating_sub(file.kept_at) >= RETENTION) {
        delete(file, "it has expired");
    }
}

/// Returns the total size of the kept files in `dir`.
pub fn size_bytes(dir: &Path) -> u64 {
    list(dir).iter().map(|file| file.bytes).sum()
}

/// Returns whether `dir` has `needed` bytes of free space. Deletes kept files if that is what it takes.
pub fn ensure_free_space(dir: &Path, needed: u64) -> bool {
    match disk_space::free_bytes(dir) {
        Some(free) => release(dir, needed.saturating_sub(free)),
        // Nothing is deleted on a guess. A write that finds no space fails.
        None => true,
    }
}

/// Like [`ensure_free_space`], for a starting member. Its database may be truncated or missing, so the kept files also
/// indicate the size of the new one.
pub(super) fn free_space_for_database(snap_dir: &Path) {
    let current = std::fs::metadata(snap_dir.join("db")).map_or(0, |metadata| metadata.len());
    if let Some(newest) = list(snap_dir).last() {
        ensure_free_space(snap_dir, current.max(newest.bytes));
    }
}

/// Deletes the oldest kept files until `bytes` are released. Deletes none if all of them would not be enough.
fn release(dir: &Path, bytes: u64) -> bool {
    let files = list(dir);
    if files.iter().map(|file| file.bytes).sum::<u64>() < bytes {
        return false;
    }

    let mut released = 0;
    for file in &files {
        if released < bytes && delete(file, "another repair needs the disk space") {
            released += file.bytes;
        }
    }
    released >= bytes
}

/// Returns the kept files in `dir`, oldest first. One that cannot be listed is left out, and so is not deleted.
fn list(dir: &Path) -> Vec<KeptFile> {
    let read = |entry: std::fs::DirEntry| {
        if !entry.file_name().to_str().is_some_and(is_kept) {
            return None;
        }
        let metadata = entry.metadata().ok()?;
        let kept_at = Duration::from_secs(metadata.ctime().try_into().ok()?);
        Some(KeptFile { path: entry.path(), bytes: metadata.len(), kept_at })
    };

    let mut files: Vec<KeptFile> =
        std::fs::read_dir(dir).into_iter().flatten().flatten().filter_map(read).collect();
    files.sort_by_key(|file| (file.kept_at, file.path.clone()));
    files
}

fn is_kept(name: &str) -> bool {
    name.strip_prefix(DAMAGED_PREFIX).is_some_and(|number| number.parse::<u32>().is_ok())
        || name.ends_with(".wal.damaged")
}

fn delete(file: &KeptFile, reason: &'static str) -> bool {
    assert!(
        file.path.file_name().and_then(|name| name.to_str()).is_some_and(is_kept),
        "only a kept file may go"
    );
    let path = file.path.display().to_string();
    let removed = std::fs::remove_file(&file.path);
    match &removed {
        Ok(()) => {
            log::warn!("deleted a damaged file that an earlier repair had kept", "path" => path, "reason" => reason)
        }
        Err(error) => {
            log::warn!("failed to delete a damaged file that an earlier repair had kept", "path" => path, "error" => error.to_string())
        }
    }
    removed.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 5] = ["0-0.wal.damaged", "db", "db.damaged.1", "db.damaged.1.saved", "db.damaged.2"];

    fn directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        NAMES.iter().for_each(|name| std::fs::write(dir.path().join(name), [0; 10]).unwrap());
        dir
    }

    fn remaining(dir: &Path) -> Vec<&'static str> {
        NAMES.into_iter().filter(|name| dir.join(name).exists()).collect()
    }

    #[test]
    fn only_kept_files_expire() {
        let dir = directory();
        let files = list(dir.path());

        expire(dir.path(), files[0].kept_at + RETENTION / 2);
        assert_eq!(remaining(dir.path()), NAMES);

        expire(dir.path(), files[2].kept_at + RETENTION);
        assert_eq!(remaining(dir.path()), ["db", "db.damaged.1.saved"]);
    }

    #[test]
    fn files_are_deleted_for_space_only_as_far_as_that_helps() {
        let dir = directory();
        assert!(release(dir.path(), 0));
        assert!(!release(dir.path(), 31));
        assert_eq!(remaining(dir.path()), NAMES);

        assert!(release(dir.path(), 11));
        assert_eq!(remaining(dir.path()), ["db", "db.damaged.1.saved", "db.damaged.2"]);
    }
}
