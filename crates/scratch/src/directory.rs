//! A temporary directory for whole databases, which may hold secrets.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use env::real::RealDisk;
use env::{Disk, File, LockKind, OpenMode};

use crate::{Error, refused};

/// A private temporary directory that is removed on drop.
pub struct Scratch {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    _lock: Arc<dyn File>,
}

/// The lock file that marks a scratch directory as in use.
const LOCK: &str = "verify.lock";

/// Keeps the process from exiting on an error that [`Scratch::remover`] has caused, before the removal is complete.
static REMOVING: Mutex<()> = Mutex::new(());

/// Returns `$TMPDIR`, or else `/var/tmp`. That is on a disk, whereas `/tmp` often takes memory from the member.
pub fn default_parent() -> PathBuf {
    let on_disk = Path::new("/var/tmp");
    match std::env::var_os("TMPDIR") {
        None if on_disk.is_dir() => on_disk.to_owned(),
        _ => std::env::temp_dir(),
    }
}

impl Scratch {
    /// Like [`Scratch::new`], but fails if `parent` is inside one of the directories of a member.
    pub fn outside(member_dirs: &[&Path], parent: &Path, prefix: &str) -> Result<Self, Error> {
        let absolute = std::path::absolute(parent).map_err(refused("resolve", parent))?;
        let existing = absolute.ancestors().find_map(|dir| dir.canonicalize().ok()).unwrap_or_default();
        let mut member_dirs = member_dirs.iter().filter_map(|dir| dir.canonicalize().ok());

        match member_dirs.find(|dir| existing.starts_with(dir)) {
            Some(dir) => Err(Error::InsideSource(dir)),
            None => Self::new(Arc::new(RealDisk), &absolute, prefix),
        }
    }

    /// Returns a function that removes the directory while other threads are still using it.
    pub fn remover(&self) -> impl FnOnce() + Send + use<> {
        let dir = self.dir.clone();
        move || {
            // After the rename, no thread can create another file in it.
            let renamed = dir.with_extension("removed");
            let _removing = REMOVING.lock();
            // A Windows-backed mount refuses the rename while a file in the directory is open.
            let is_renamed = std::fs::rename(&dir, &renamed).is_ok();
            let _ = std::fs::remove_dir_all(if is_renamed { renamed } else { dir });
        }
    }

    /// Creates a directory whose name starts with `prefix`. An empty `parent` means the system's temporary directory.
    pub fn new(disk: Arc<dyn Disk>, parent: &Path, prefix: &str) -> Result<Self, Error> {
        let parent = if parent.as_os_str().is_empty() { std::env::temp_dir() } else { parent.to_owned() };
        disk.create_dir_all(&parent, 0o700).map_err(refused("mkdir", &parent))?;
        remove_abandoned(&*disk, &parent, prefix);

        // Never reuse an existing directory, because another user may own it and could then read the restored data.
        let create = |dir: &Path| DirBuilder::new().mode(0o700).create(dir);
        let made = tempfile::Builder::new().prefix(prefix).disable_cleanup(true).make_in(&parent, create);
        let dir = made.map_err(refused("mkdir in", &parent))?.path().to_owned();

        // Lock the file before it gets its name. Another command would otherwise take the directory for abandoned.
        let path = dir.join("new.lock");
        let lock = disk.open(&path, OpenMode::CreateNew(0o600)).map_err(refused("open", &path))?;
        lock.try_lock(LockKind::OfdExclusive).map_err(refused("lock", &path))?;
        disk.rename(&path, &dir.join(LOCK)).map_err(refused("rename", &path))?;
        Ok(Self { disk, dir, _lock: lock })
    }
}

/// Removes the scratch directories that killed commands left in `parent`. They hold whole databases, and nothing else
/// may ever delete them.
fn remove_abandoned(disk: &dyn Disk, parent: &Path, prefix: &str) {
    let found = disk.list(parent).unwrap_or_default();
    for entry in found.iter().filter(|entry| entry.is_dir && entry.name.starts_with(prefix)) {
        let dir = parent.join(&entry.name);
        let lock = disk.open(&dir.join(LOCK), OpenMode::ReadWrite);
        if lock.is_ok_and(|lock| lock.try_lock(LockKind::OfdExclusive).unwrap_or(false)) {
            // This can fail if the directory belongs to another user. That user's next command removes it.
            let _ = disk.remove_dir_all(&dir);
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _removing = REMOVING.lock();
        // If this fails, the next command removes the directory.
        let _ = self.disk.remove_dir_all(&self.dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_commands_keep_each_others_directories() {
        let parent = tempfile::tempdir().unwrap();
        let use_many = || {
            for _ in 0..200 {
                let scratch = Scratch::new(Arc::new(RealDisk), parent.path(), "test-").unwrap();
                std::fs::write(scratch.dir.join("db"), "").unwrap();
            }
        };

        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(use_many))));
    }

    #[test]
    fn abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let path = |name: &str| parent.path().join(name);
        for dir in ["etcdutl-verify-1", "etcdutl-verify-x"] {
            std::fs::create_dir(path(dir)).unwrap();
            std::fs::write(path(dir).join("made.db"), "keys").unwrap();
        }
        std::fs::write(path("etcdutl-verify-1/verify.lock"), "").unwrap();
        let new = || Scratch::new(Arc::new(RealDisk), parent.path(), "etcdutl-verify-");
        let own = new().unwrap();
        assert!(!path("etcdutl-verify-1").exists() && path("etcdutl-verify-x").exists());
        let other = new().unwrap();
        assert!(own.dir.exists() && other.dir != own.dir);
        let dir = own.dir.clone();
        drop(own);
        assert!(!dir.exists());
    }
}
