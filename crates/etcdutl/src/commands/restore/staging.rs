//! The directories in which a restore builds the member, before it renames them into place.
//!
//! ```text
//! <data-dir>/member.restoring/           the staging directory
//!     restoring.lock                     locked by the restoring process
//!     snap/db, snap/<1>-<n>.snap, wal/   the files of the new member
//! <wal-dir>.restoring/                   the staged WAL, if --wal-dir is outside `member` and does not exist
//! <wal-dir>/wal.restoring/               the staged WAL, if --wal-dir exists: it may be a mount point or a link
//! <data-dir>/member/                     the result: renamed into place after everything is fsynced
//! ```
//!
//! Invariants:
//! - `member` appears complete and durable, or not at all. A server must never find a partial one.
//! - A failed restore leaves nothing behind, and the next attempt removes what a crash left. The exception is a
//!   separate WAL directory that was already renamed into place. Another member may be using it by now, so the user is
//!   asked to check.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::records::RESTORING;
use env::{Disk, File, LockKind, OpenMode};

use crate::failure::Failure;
use crate::files::{MemberFiles, refused};
use crate::log;

/// The name of the lock file in the staging directory.
const LOCK: &str = "restoring.lock";
/// The name of the staging directory inside an existing WAL directory.
const STAGED_WAL: &str = "wal.restoring";

/// Refuses a data or WAL directory that already holds something.
pub(super) fn check_vacant(disk: &dyn Disk, files: &MemberFiles) -> Result<(), Failure> {
    let MemberFiles { data_dir, wal_dir } = files;
    if !is_vacant(disk, data_dir) {
        let text = format!(
            "data-dir \"{}\" not empty or could not be read\nhint: a restore creates a new member: choose \
                 another directory, or stop etcd and move the existing directory away",
            data_dir.display()
        );
        return Err(Failure::error(text));
    }

    if !wal_dir.starts_with(data_dir)
        && disk.exists(wal_dir).map_err(refused("stat", wal_dir))?
        && !is_vacant(disk, wal_dir)
    {
        let hint = match disk.exists(&data_dir.join(RESTORING)) {
            Ok(true) => {
                "\nhint: an interrupted restore may have left this directory: remove it if no member uses it, and try again"
            }
            _ => "",
        };
        return Err(Failure::error(format!("wal-dir \"{}\" exists{hint}", wal_dir.display())));
    }
    Ok(())
}

/// Whether a directory is missing, empty, a new volume, or contains only the leftovers of an interrupted restore.
pub(super) fn is_vacant(disk: &dyn Disk, dir: &Path) -> bool {
    let is_ignored = |entry: &env::DirEntry| {
        entry.is_dir && [RESTORING, STAGED_WAL, "lost+found"].contains(&&entry.name[..])
    };
    match disk.exists(dir) {
        Ok(false) => true,
        Ok(true) => disk.list(dir).is_ok_and(|entries| entries.iter().all(is_ignored)),
        Err(_) => false,
    }
}

/// The staging directories of a restore. They are renamed into place by `finish`, and removed if this is dropped before
/// that.
pub(super) struct Staging {
    disk: Arc<dyn Disk>,
    files: MemberFiles,
    /// The directory that is renamed to `member`.
    pub(super) member: PathBuf,
    /// The directory that becomes the WAL directory.
    pub(super) wal: PathBuf,
    /// Whether the WAL is outside the `member` directory.
    wal_apart: bool,
    /// The segments that have been moved into an existing WAL directory.
    moved_segments: Vec<PathBuf>,
    made_data_dir: bool,
    stage: Stage,
}

enum Stage {
    /// The lock is not held yet, so only empty directories may be removed on drop.
    Unlocked,
    /// This restore holds the lock, for as long as the file is open. All staged files are removed on drop.
    Locked(#[expect(dead_code, reason = "the file is kept open only to hold the lock")] Arc<dyn File>),
    /// The lock file is removed and closed. All staged files are removed on drop.
    Finishing,
    /// Another restore holds the lock, or this one has finished, so nothing is removed on drop.
    Released,
}

impl Staging {
    pub(super) fn begin(disk: Arc<dyn Disk>, files: &MemberFiles) -> Result<Self, Failure> {
        let files =
            MemberFiles { data_dir: normalised(&files.data_dir), wal_dir: normalised(&files.wal_dir) };
        let MemberFiles { data_dir, wal_dir } = &files;
        let made_data_dir = !disk.exists(data_dir).map_err(refused("stat", data_dir))?;
        make_dir(&*disk, data_dir)?;
        let member = data_dir.join(RESTORING);
        let (wal, wal_apart) = match relative_to(wal_dir, &data_dir.join("member")) {
            Some(rest) => (member.join(rest), false),
            None if disk.exists(wal_dir).map_err(refused("stat", wal_dir))? => {
                (wal_dir.join(STAGED_WAL), true)
            }
            None => (with_suffix(wal_dir, ".restoring"), true),
        };
        let found = disk.exists(&member).map_err(refused("stat", &member))?;
        let mut staging = Self {
            disk,
            files,
            member,
            wal,
            wal_apart,
            moved_segments: Vec::new(),
            made_data_dir,
            stage: Stage::Unlocked,
        };
        make_dir(&*staging.disk, &staging.member)?;
        let lock_path = staging.member.join(LOCK);
        let lock = staging
            .disk
            .open(&lock_path, OpenMode::CreateIfMissing(0o600))
            .map_err(refused("open", &lock_path))?;
        if !lock.try_lock(LockKind::OfdExclusive).map_err(refused("lock", &lock_path))? {
            staging.stage = Stage::Released;
            let text = format!(
                "data-dir \"{}\": another restore is running in this directory",
                staging.files.data_dir.display()
            );
            return Err(Failure::error(text));
        }
        staging.stage = Stage::Locked(lock);
        staging.remove_left_overs(found)?;
        Ok(staging)
    }

    /// Removes the files that an interrupted restore left.
    fn remove_left_overs(&self, found: bool) -> Result<(), Failure> {
        if found {
            for entry in self.disk.list(&self.member).map_err(refused("list", &self.member))? {
                let path = self.member.join(&entry.name);
                match (entry.is_dir, &entry.name[..]) {
                    (_, LOCK) => Ok(()),
                    (true, _) => self.disk.remove_dir_all(&path),
                    (false, _) => self.disk.remove_file(&path),
                }
                .map_err(refused("remove", &path))?;
            }
            log::info(
                "removed the files of an interrupted restore",
                &[("path", self.member.as_path().into())],
            );
        }
        if self.wal_apart && self.disk.exists(&self.wal).map_err(refused("stat", &self.wal))? {
            self.disk.remove_dir_all(&self.wal).map_err(refused("remove", &self.wal))?;
        }
        Ok(())
    }

    /// Renames the staging directories into place. A crash before the last rename leaves no member.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let MemberFiles { data_dir, wal_dir } = self.files.clone();
        let disk = self.disk.clone();
        let lock_path = self.member.join(LOCK);
        disk.remove_file(&lock_path).map_err(refused("remove", &lock_path))?;
        // A Windows-backed mount does not rename a directory while a file in it is open.
        self.stage = Stage::Finishing;
        disk.sync_dir(&self.member).map_err(refused("sync", &self.member))?;
        if self.wal_apart {
            // Rename the WAL first. A server that finds only a WAL refuses to start, whereas one that finds only a
            // database would bootstrap a new cluster with it.
            self.place_wal(&wal_dir)?;
            sync_up(&*disk, &wal_dir)?;
        }
        let member = data_dir.join("member");
        disk.rename(&self.member, &member).map_err(refused("rename", &self.member))?;
        // The rename has created the member's directory, so it must not be cleaned up on drop, even if the following
        // fsyncs fail.
        self.stage = Stage::Released;
        disk.sync_dir(&data_dir).map_err(refused("sync", &data_dir))?;
        sync_up(&*disk, &data_dir)
    }

    /// Moves the staged WAL to `wal_dir`. An existing directory is never replaced.
    fn place_wal(&mut self, wal_dir: &Path) -> Result<(), Failure> {
        if self.wal != wal_dir.join(STAGED_WAL) {
            self.disk.rename(&self.wal, wal_dir).map_err(refused("rename", &self.wal))?;
            self.wal = wal_dir.to_owned();
            return Ok(());
        }

        // A member may have started on the directory since the restore began.
        if wal::exists(&*self.disk, wal_dir)? {
            return Err(wal::Error::Exists { dir: wal_dir.to_owned() }.into());
        }
        for name in wal::segments(&*self.disk, &self.wal)? {
            let staged = self.wal.join(name.file_name());
            let target = wal_dir.join(name.file_name());
            self.disk.rename(&staged, &target).map_err(refused("rename", &staged))?;
            self.moved_segments.push(target);
        }

        self.disk.remove_dir_all(&self.wal).map_err(refused("remove", &self.wal))?;
        self.disk.sync_dir(wal_dir).map_err(refused("sync", wal_dir))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Errors are ignored: the next attempt removes or reports whatever is left.
        let is_empty = |path: &Path| self.disk.list(path).is_ok_and(|entries| entries.is_empty());
        match &self.stage {
            Stage::Released => return,
            Stage::Unlocked => {
                if is_empty(&self.member) {
                    let _ = self.disk.remove_dir_all(&self.member);
                }
            }
            Stage::Locked(_) | Stage::Finishing => {
                for segment in &self.moved_segments {
                    let _ = self.disk.remove_file(segment);
                }
                let _ = self.disk.remove_dir_all(&self.member);
                if self.wal_apart && self.disk.exists(&self.wal).unwrap_or(false) {
                    let _ = self.disk.remove_dir_all(&self.wal);
                }
            }
        }
        if self.made_data_dir && is_empty(&self.files.data_dir) {
            let _ = self.disk.remove_dir_all(&self.files.data_dir);
        }
    }
}

/// Removes trailing slashes and dots.
fn normalised(path: &Path) -> PathBuf {
    path.components().collect()
}

/// Returns the rest of `path` if it is under `dir`, even if only one of them is absolute.
fn relative_to(path: &Path, dir: &Path) -> Option<PathBuf> {
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute(path).strip_prefix(absolute(dir)).ok().map(Path::to_owned)
}

/// Appends `suffix` to the last component of `path`.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = normalised(path).into_os_string();
    name.push(suffix);
    name.into()
}

pub(super) fn make_dir(disk: &dyn Disk, path: &Path) -> Result<(), Failure> {
    disk.create_dir_all(path, 0o700).map_err(refused("mkdir", path))
}

/// Fsyncs all ancestors of a directory, so that it is durable even if they were also just created.
fn sync_up(disk: &dyn Disk, path: &Path) -> Result<(), Failure> {
    let mut path = path.to_owned();
    loop {
        let parent = disk.parent_of(&path);
        match disk.sync_dir(&parent) {
            Ok(()) => {}
            // Stop at an ancestor that this process has no permission to open. The restore cannot have created that
            // directory, so it needs no fsync.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            Err(error) => return Err(refused("sync", &parent)(error)),
        }
        if parent == path || parent == Path::new(".") || parent.parent().is_none() {
            return Ok(());
        }
        path = parent;
    }
}
