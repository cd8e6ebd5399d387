//! Lets concurrent searches share a saved snapshot.
//!
//! An open [`history::Snapshot`] holds a shared lock on its file. A search that relies on the file also changes its
//! modification time, which outlasts the search. Deleting or replacing the file takes the exclusive lock.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The file that a path named when it was opened.
pub(crate) struct SharedFile {
    pub path: PathBuf,
    file: File,
}

impl SharedFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        // NFS grants an exclusive lock only to a writer.
        Ok(Self { path: path.to_owned(), file: File::options().write(true).open(path)? })
    }

    /// Returns whether no search is reading the file, and none has replaced it. That holds until `self` is dropped.
    pub fn try_claim(&self) -> bool {
        let identity = |file: io::Result<Metadata>| file.ok().map(|file| (file.dev(), file.ino()));
        self.file.try_lock().is_ok()
            && identity(self.file.metadata()).is_some_and(|open| Some(open) == identity(self.path.metadata()))
    }
}

/// Keeps the undo that has saved the file from deleting it. Fails if that has just happened.
pub fn mark_as_needed(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.lock_shared()?;
    file.set_modified(SystemTime::now())?;

    // A replacement needs no mark, because no undo deletes it.
    path.metadata().map(drop)
}

/// Deletes a file that was saved at `saved_at`, unless another search relies on it. Returns whether it is gone.
pub fn delete_unless_needed(path: &Path, saved_at: SystemTime) -> io::Result<bool> {
    let shared = SharedFile::open(path)?;
    let is_unused = shared.try_claim() && shared.file.metadata()?.modified()? == saved_at;
    if is_unused {
        std::fs::remove_file(path)?;
    }
    Ok(is_unused)
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    const SAVED_AT: SystemTime = SystemTime::UNIX_EPOCH;

    fn save(dir: &Path, name: &str) -> io::Result<PathBuf> {
        let path = dir.join(name);
        File::create(&path)?.set_modified(SAVED_AT)?;
        Ok(path)
    }

    #[test]
    fn a_file_is_kept_while_it_is_read_and_after_it_was_marked() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = save(dir.path(), "db")?;

        let reader = File::open(&path)?;
        reader.lock_shared()?;
        assert!(!delete_unless_needed(&path, SAVED_AT)?);
        reader.unlock()?;

        mark_as_needed(&path)?;
        assert!(!delete_unless_needed(&path, SAVED_AT)?);
        assert!(delete_unless_needed(&save(dir.path(), "other")?, SAVED_AT)?);
        Ok(())
    }

    #[test]
    fn a_replacement_is_not_claimed_in_place_of_the_file_that_was_compared() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let compared = SharedFile::open(&save(dir.path(), "db")?)?;

        std::fs::rename(save(dir.path(), "newer")?, &compared.path)?;
        assert!(!compared.try_claim());
        Ok(())
    }

    #[test]
    fn a_mark_and_a_deletion_never_both_succeed() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        for _ in 0..300 {
            let path = save(dir.path(), "db")?;
            let start = Barrier::new(2);
            let (is_marked, is_deleted) = std::thread::scope(|scope| {
                let marker = scope.spawn(|| {
                    start.wait();
                    mark_as_needed(&path).is_ok()
                });

                start.wait();
                let is_deleted = delete_unless_needed(&path, SAVED_AT);
                (marker.join().expect("marking does not panic"), is_deleted)
            });
            assert_ne!(is_marked, is_deleted?);
        }
        Ok(())
    }
}
