//! Decides which thread frees a database file that a defragmentation or a received snapshot has replaced.
//!
//! The kernel frees such a file inside its last `munmap` or `close`, which can take seconds. By default, that happens to
//! whichever thread ends the last read. A member therefore keeps the file open until a background thread can free it.

use parking_lot::Mutex;

use crate::Backend;

/// `None` unless replaced files are kept.
#[derive(Default)]
pub(crate) struct ReplacedFiles(Mutex<Option<Vec<bolt::Db>>>);

impl ReplacedFiles {
    pub(crate) fn add(&self, db: bolt::Db) {
        if let Some(files) = &mut *self.0.lock() {
            files.push(db);
        }
    }

    /// A replaced file that has no reader cannot get another.
    fn take_unread(&self) -> Vec<bolt::Db> {
        let Some(files) = &mut *self.0.lock() else { return Vec::new() };
        files.extract_if(.., |db| db.stats().open_readers == 0).collect()
    }
}

impl Backend {
    /// Keeps replaced files open from now on. The caller must call [`Backend::free_replaced_files`] periodically.
    pub fn keep_replaced_files(&self) {
        self.shared.replaced.0.lock().get_or_insert_default();
    }

    /// Frees the replaced files that have no reader. This can take seconds, during which it holds no lock.
    pub fn free_replaced_files(&self) {
        for db in self.shared.replaced.take_unread() {
            // This works in steps. One large `munmap` would keep all other threads from mapping memory.
            db.release_resident();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::path::Path;
    use std::sync::Arc;

    use env::sim::SimDisk;
    use env::{Disk, LockKind, OpenMode};

    use crate::{Backend, Options};

    /// Returns a backend, and a function that tells whether its first file is closed.
    fn open() -> (Backend, impl Fn() -> bool) {
        let disk = SimDisk::new();
        let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), Options::default()).unwrap();
        let file = disk.open(Path::new("db"), OpenMode::Read).unwrap();
        (backend, move || file.try_lock(LockKind::FlockShared).unwrap())
    }

    fn install(backend: &Backend) {
        backend.replace_by(backend.open_other(Path::new("received")).unwrap()).unwrap();
    }

    fn defragment(backend: &Backend) {
        backend.defragment().unwrap();
    }

    #[test]
    fn the_last_reader_does_not_free_a_replaced_file() {
        let view = |backend: &Backend| Box::new(backend.view()) as Box<dyn Any>;
        let copy = |backend: &Backend| Box::new(backend.snapshot().unwrap()) as Box<dyn Any>;

        for replace in [install, defragment] {
            for begin_read in [view, copy] {
                let (backend, is_closed) = open();
                backend.keep_replaced_files();
                let reader = begin_read(&backend);

                replace(&backend);
                backend.free_replaced_files();
                drop(reader);
                assert!(!is_closed());

                backend.free_replaced_files();
                assert!(is_closed());
            }
        }
    }

    #[test]
    fn a_defragmentation_frees_files_and_an_installation_does_not() {
        let (backend, is_closed) = open();
        backend.keep_replaced_files();

        install(&backend);
        assert!(!is_closed());

        defragment(&backend);
        assert!(is_closed());
    }

    #[test]
    fn no_commit_can_start_before_a_defragmentation_has_freed_the_old_file() {
        let (backend, is_closed) = open();
        backend.keep_replaced_files();

        std::thread::scope(|scope| {
            // This lock keeps the defragmentation from ending before it has been seen to start.
            let replaced = backend.shared.replaced.0.lock();
            let worker = scope.spawn(|| defragment(&backend));
            while !backend.shared.db.is_locked() && !worker.is_finished() {
                std::thread::yield_now();
            }
            drop(replaced);

            let _commit = backend.shared.db.lock();
            assert!(is_closed());
        });
    }

    #[test]
    fn by_default_no_file_is_kept() {
        let (backend, is_closed) = open();
        install(&backend);
        assert!(is_closed());
    }
}
