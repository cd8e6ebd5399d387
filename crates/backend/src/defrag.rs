//! Defragmentation: rewrites the database file without its free pages.
//!
//! Every bucket, including unknown ones, is copied in key order into `db.tmp.<n>` next to the database. That file is
//! then renamed over the database. Reads and appends continue meanwhile and only commits wait, whereas etcd blocks both
//! reads and writes.
//!
//! If a step before the rename fails, the old file stays in use and the new file is removed. If the rename or a later
//! step fails, it is unknown whether a restart would find the old or the new file. The backend then rejects all further
//! commits.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bolt::ReadTx;
use env::OpenMode;

use crate::{Backend, Error, OpenFile, Shared, create_buckets};

/// On a nearly full disk, a defragmentation looks this often for a moment without a read of the old file.
const READER_CHECKS: usize = 200;
const READER_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The database size before and after a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defragmented {
    /// Size of the old file in bytes.
    pub before_bytes: u64,
    /// Size of the new file in bytes.
    pub after_bytes: u64,
}

impl Backend {
    /// Commits, then rewrites the file without its free pages. Reads and appends continue meanwhile, and commits wait.
    pub fn defragment(&self) -> Result<Defragmented, Error> {
        self.defragment_within(&|| u64::MAX)
    }

    /// Like [`Backend::defragment`], on a disk whose free space `free_bytes` returns.
    ///
    /// # Errors
    /// Also if a long read would keep the old file, and the disk has too little space for writing beside it.
    pub fn defragment_within(&self, free_bytes: &dyn Fn() -> u64) -> Result<Defragmented, Error> {
        let mut file = self.shared.db.lock();
        self.commit_locked(&mut file)?;

        let before_bytes = file.db.stats().size_bytes;
        let temporary = self.temporary_path()?;
        self.shared.is_defragmenting.store(true, Ordering::Relaxed);
        let copied = self.copy_to_new_file(&file.db.read(), &temporary);
        let renamed = copied.and_then(|()| self.switch_to_copy(&mut file, &temporary, free_bytes));

        // The copy may have filled the disk. Free the space before the next commit, whose failure would stop the member.
        if renamed.is_err() && self.shared.disk.exists(&temporary).unwrap_or(false) {
            // The old file is still in use. If this removal fails, the next startup removes the temporary file.
            let _ = self.shared.disk.remove_file(&temporary);
        }
        self.free_replaced_files();
        self.shared.is_defragmenting.store(false, Ordering::Relaxed);

        renamed?;
        Ok(Defragmented { before_bytes, after_bytes: file.db.stats().size_bytes })
    }

    fn switch_to_copy(
        &self,
        file: &mut OpenFile,
        path: &Path,
        free_bytes: &dyn Fn() -> u64,
    ) -> Result<(), Error> {
        let Shared { disk, options, protection, .. } = &*self.shared;
        // The limit for locked memory may be too low for both files. The copy is then opened after the rename.
        let mut ready = None;
        if !options.lock_memory {
            let copy = protection.open(disk.clone(), path, options.bolt())?;
            create_buckets(&copy)?;
            ready = Some(copy);
        }

        self.check_space_beside_readers(&file.db, free_bytes())?;
        if let Some(copy) = &ready {
            // A read that began during the rename and its fsync would keep the old file too.
            self.publish_file(copy);
        }
        self.adopt(file, path, ready, false).inspect_err(|_| self.publish_file(&file.db))
    }

    /// A read that outlasts the copy, such as a snapshot download, keeps the old file on the disk. etcd blocks all
    /// writes until that read ends. Here they continue, and a full disk would stop the member. So at least as much space
    /// must be free as the old file takes, which is half or more of the space that was free before the copy.
    fn check_space_beside_readers(&self, old: &bolt::Db, free_bytes: u64) -> Result<(), Error> {
        if free_bytes >= old.stats().size_bytes {
            return Ok(());
        }

        for _ in 0..READER_CHECKS {
            // A view counts as one reader, however many reads share it. So no read may share the current one yet.
            self.publish_file(old);
            if old.stats().open_readers <= 1 {
                return Ok(());
            }
            std::thread::sleep(READER_CHECK_INTERVAL);
        }

        let reason = "a snapshot download or another long read still uses it, and the disk has too little free space for \
                      two copies; nothing was changed, so defragment again when that read has ended";
        let source = io::Error::new(io::ErrorKind::StorageFull, reason);
        Err(Error::Io { action: "replace", path: self.shared.path.clone(), source })
    }

    fn temporary_path(&self) -> Result<PathBuf, Error> {
        for number in 0.. {
            let path = self.shared.disk.parent_of(&self.shared.path).join(format!("db.tmp.{number}"));
            let taken = self.shared.disk.exists(&path);
            if !taken.map_err(|source| Error::Io { action: "check for", path: path.clone(), source })? {
                return Ok(path);
            }
        }
        unreachable!("there is always an unused file name")
    }

    fn copy_to_new_file(&self, from: &ReadTx, path: &Path) -> Result<(), Error> {
        // Fsync once at the end instead of after each transaction, because the file is not used until it is complete.
        let options = bolt::Options {
            no_sync: true,
            lock_memory: false,
            initial_map_bytes: 0,
            read_only: false,
            ..self.shared.options.bolt()
        };
        let to =
            bolt::Db::open_with(self.shared.disk.clone(), path, options, self.shared.protection.checksums)?;
        to.enable_periodic_writeback();
        bolt::compact_into(from, &to)?;
        // If the last meta page is damaged, the file opens at the one before it. That must not be a partial copy.
        to.write()?.commit_even_if_empty()?;
        drop(to);

        let sync = || self.shared.disk.open(path, OpenMode::ReadWrite)?.sync_all();
        sync().map_err(|source| Error::Io { action: "sync", path: path.to_owned(), source })
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::cell::{Cell, OnceCell};
    use std::path::Path;
    use std::sync::Arc;

    use env::Disk as _;
    use env::sim::{Fault, SimDisk};

    use crate::{Backend, BucketId, Change, Options, WriteSet};

    /// Regression test: during a defragmentation, the old and the new file must not be locked in memory at the same
    /// time.
    #[test]
    fn locked_memory_is_that_of_one_file() {
        let disk = SimDisk::new();
        let options = Options { lock_memory: true, ..Options::default() };
        let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), options).unwrap();
        let before = disk.locked_bytes();
        assert!(before > 0);
        disk.limit_locked_bytes(before);
        backend.defragment().unwrap();
        let after = disk.locked_bytes();
        assert!(after > 0 && after <= before, "{after} of {before}");
    }

    /// Above 16 MiB, the file and its memory map grow at different times.
    #[test]
    fn a_growing_file_is_locked_after_every_commit() {
        let disk = SimDisk::new();
        let options = Options { lock_memory: true, ..Options::default() };
        let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), options).unwrap();

        for key in 0..40_u8 {
            let changes = vec![Change::put(BucketId::Auth, vec![key], vec![1; 1 << 20])];
            backend.append(WriteSet { changes, ..WriteSet::default() });
            backend.commit().unwrap();
            assert!(disk.locked_bytes() as u64 >= backend.size_bytes(), "after {key} values");
        }
    }

    #[test]
    fn a_nearly_full_disk_keeps_no_second_copy_for_a_long_read() {
        let view = |backend: &Backend| Box::new(backend.view()) as Box<dyn Any>;
        let download = |backend: &Backend| Box::new(backend.snapshot().unwrap()) as Box<dyn Any>;

        for begin_read in [view, download] {
            let disk = SimDisk::new();
            let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), Options::default()).unwrap();
            let too_little = || backend.size_bytes() - 1;
            let reader = begin_read(&backend);

            let error = backend.defragment_within(&too_little).unwrap_err().to_string();
            assert!(error.contains("too little free space"), "{error}");
            assert!(!disk.exists(Path::new("db.tmp.0")).unwrap());
            assert!(!backend.is_defragmenting() && !backend.has_failed());

            drop(reader);
            backend.defragment_within(&too_little).unwrap();

            let _reader = begin_read(&backend);
            backend.defragment_within(&|| backend.size_bytes()).unwrap();
        }
    }

    /// Regression test: a read that began during the copy shared the current view, and was not counted.
    #[test]
    fn a_read_that_begins_during_the_copy_counts_too() {
        let backend = Backend::open(Arc::new(SimDisk::new()), Path::new("db"), Options::default()).unwrap();
        let reader = OnceCell::new();
        let begin_read = || {
            reader.get_or_init(|| backend.view());
            0
        };

        let error = backend.defragment_within(&begin_read).unwrap_err().to_string();

        assert!(error.contains("too little free space"), "{error}");
    }

    #[test]
    fn a_read_that_has_ended_does_not_count() {
        let backend = Backend::open(Arc::new(SimDisk::new()), Path::new("db"), Options::default()).unwrap();
        let reader = Cell::new(Some(backend.view()));
        let end_read = || {
            reader.take();
            0
        };

        backend.defragment_within(&end_read).unwrap();
    }

    #[test]
    fn a_copy_that_does_not_fit_gives_the_reason_of_the_system() {
        for operation in 1..=6 {
            let disk = SimDisk::new();
            let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), Options::default()).unwrap();
            disk.fail_after(disk.operations() + operation, Fault::DiskFull);

            let error = backend.defragment().unwrap_err().to_string();

            assert!(error.contains(&std::io::ErrorKind::StorageFull.to_string()), "{error}");
        }
    }

    #[test]
    fn either_meta_page_leads_to_all_data() {
        for offset in [0, 4096] {
            let disk: Arc<dyn env::Disk> = Arc::new(SimDisk::new());
            let open = || Backend::open(disk.clone(), Path::new("db"), Options::default()).unwrap();
            let backend = open();
            let changes = vec![Change::put(BucketId::Auth, &b"key"[..], vec![1])];
            backend.append(WriteSet { changes, ..WriteSet::default() });
            backend.defragment().unwrap();
            drop(backend);

            disk.open(Path::new("db"), env::OpenMode::ReadWrite)
                .unwrap()
                .write_at(b"damage", offset + 40)
                .unwrap();
            assert!(open().view().get(BucketId::Auth, b"key").unwrap().is_some());
        }
    }
}
