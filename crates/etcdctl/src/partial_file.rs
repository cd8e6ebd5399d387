//! The file `<name>.part`, in which a snapshot is written until it is complete.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::real::RealDisk;
use env::{Disk as _, File, LockKind, OpenMode};

/// A locked temporary file that is removed on drop, unless it has been renamed.
///
/// Without the lock, a second save would truncate the file, and the first would then report success for one with a gap.
pub(crate) struct PartialFile {
    path: PathBuf,
    file: Arc<dyn File>,
}

impl PartialFile {
    /// Creates the file, or empties the one that an interrupted save has left.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = RealDisk.open(path, OpenMode::CreateIfMissing(0o600))?;

        // A file system without locks must not prevent a backup. The last owner may have renamed the file meanwhile.
        let is_locked = file.try_lock(LockKind::FlockExclusive).unwrap_or(true);
        if !is_locked || !file.is_at(path)? {
            return Err(io::Error::other(
                "another snapshot save is writing it; wait, or choose another name",
            ));
        }

        let partial = Self { path: path.to_owned(), file };
        if !partial.file.is_empty()? {
            partial.file.set_len(0)?;
        }
        Ok(partial)
    }

    pub fn file(&self) -> &Arc<dyn File> {
        &self.file
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After a rename, the name may belong to the next save.
        if self.file.is_at(&self.path).unwrap_or(false) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_save_leaves_the_file_of_the_first_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.db.part");
        let first = PartialFile::create(&path).unwrap();
        first.file().write_at(b"first", 0).unwrap();

        let error = PartialFile::create(&path).err().unwrap();

        assert!(types::os_reason(&error).starts_with("another snapshot save"));
        assert_eq!(fs::read(&path).unwrap(), b"first");
    }

    #[test]
    fn the_file_of_an_interrupted_save_is_emptied_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.db.part");
        fs::write(&path, "left over").unwrap();

        let partial = PartialFile::create(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"");

        drop(partial);
        assert!(!path.exists());
    }

    #[test]
    fn a_finished_save_does_not_remove_the_file_of_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.db.part");
        let first = PartialFile::create(&path).unwrap();
        fs::rename(&path, dir.path().join("backup.db")).unwrap();

        let _next = PartialFile::create(&path).unwrap();
        drop(first);

        assert!(path.exists());
    }
}
