//! Page checksums as the owner of a backend uses them: finding out about damage, adding checksums to the pages of other
//! writers, scrubbing, and reading the earlier states of a damaged file.
//!
//! Reads, commits, snapshots and defragmentation verify pages without any call from here, and fail with an error for
//! which [`Error::damaged_page`] returns the page. A commit that fails in this way has written nothing: its changes stay
//! buffered and visible, and the consistent index in the file does not advance.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bolt::format::{PageError, PageId};
use bolt::{Checksums, ReadTx, Scrub};
use env::{Disk, UncachedFile};
use types::{LogPosition, RecordKey};

use crate::{Backend, BucketId, Error, View, schema};

/// How a backend protects its file against damage. The settings also apply to a file that replaces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Protection {
    /// Whether pages have checksums.
    pub checksums: Checksums,
    /// Whether recent states are kept intact for [`stored_states`].
    pub recovery_points: bool,
}

impl Protection {
    /// Opens a database with these settings.
    pub(crate) fn open(
        self,
        disk: Arc<dyn Disk>,
        path: &Path,
        options: bolt::Options,
    ) -> Result<bolt::Db, Error> {
        let db = bolt::Db::open_with(disk, path, options, self.checksums)?;
        if self.recovery_points {
            db.keep_recovery_points();
        }
        Ok(db)
    }
}

/// The records in one damaged leaf.
#[derive(Debug)]
pub struct DamagedRecords {
    /// A range that contains these records and no others.
    pub keys: Range<RecordKey>,
    leaf: bolt::DamagedLeaf,
}

impl DamagedRecords {
    pub fn page(&self) -> PageId {
        self.leaf.page
    }
}

impl View {
    /// Returns the records at which a scan from `from` fails, if [`Backend::discard`] can delete them.
    pub fn next_damaged_records(&self, from: RecordKey) -> Option<DamagedRecords> {
        let bucket = self.base.bucket(BucketId::Key.name()).ok()??;
        let leaf = bucket.next_damaged_leaf(&from.encode())?;
        let keys = RecordKey::decode(&leaf.keys.start).ok()?..RecordKey::decode(&leaf.keys.end).ok()?;
        Some(DamagedRecords { keys, leaf })
    }
}

impl Backend {
    /// Makes the next commit delete `records`, and remove their page from [`Backend::damage`].
    pub fn discard(&self, records: DamagedRecords) {
        let state = self.shared.state.lock();
        self.shared.pending.store(state.active.discard(records.leaf), Ordering::Relaxed);
    }

    /// Returns the damaged pages that any operation has found in the current file. The list is emptied when a
    /// defragmentation or a snapshot replaces the file.
    pub fn damage(&self) -> Vec<PageError> {
        let db = self.shared.state.lock().db.clone();
        db.damage()
    }

    /// Makes [`Backend::snapshot`] fail from now on. This is for data that are known to be wrong although their
    /// checksums match, and keeps them out of snapshots, backups and other members.
    pub fn withhold_snapshots(&self) {
        self.shared.withholds_snapshots.store(true, Ordering::Relaxed);
    }

    /// Reverses [`Backend::withhold_snapshots`].
    pub fn allow_snapshots(&self) {
        self.shared.withholds_snapshots.store(false, Ordering::Relaxed);
    }

    pub(crate) fn check_not_withheld(&self) -> Result<(), Error> {
        if !self.shared.withholds_snapshots.load(Ordering::Relaxed) {
            return Ok(());
        }
        let source = std::io::Error::other("its data differ from those of the other members");
        Err(Error::Io { action: "copy", path: self.shared.path.clone(), source })
    }

    /// Returns the last committed state. Its pages are not reused while it exists.
    pub fn committed_state(&self) -> StoredState {
        StoredState::new(self.shared.view.load().base.clone())
    }

    /// Returns whether every page in use has a checksum.
    pub fn has_all_checksums(&self) -> bool {
        self.shared.view.load().base.has_all_checksums()
    }

    /// Adds checksums to about `bytes` of the pages that have none, in a commit of its own. Returns whether it added any.
    ///
    /// Nothing is done while another process has the file open. That process may be copying it, and a plain copy of an
    /// idle member's file must be valid.
    pub fn add_checksums(&self, bytes: u64) -> Result<bool, Error> {
        let file = self.shared.db.lock();
        if self.shared.failed.load(Ordering::Relaxed) {
            return Err(Error::Failed);
        }
        if file.db.is_open_elsewhere() == Some(true) || file.db.add_checksums(pages_of(&file.db, bytes))? == 0
        {
            return Ok(false);
        }
        self.publish_file(&file.db);
        self.update_sizes(&file.db);
        Ok(true)
    }

    /// Continues a scrub by reading about `bytes` from the disk. Damaged pages are added to [`Backend::damage`].
    /// Commits wait meanwhile, so `bytes` should be small.
    ///
    /// # Errors
    /// If the file cannot be read for a reason that does not indicate damage. The step can then be repeated.
    pub fn scrub(&self, scrub: &mut Scrub, bytes: u64) -> Result<(), Error> {
        // The lock keeps this process from replacing the file during the step. It also keeps a commit from taking the
        // second handle for another process that copies the file.
        let file = self.shared.db.lock();
        Ok(file.db.scrub(scrub, &self.open_uncached(&file.db)?, pages_of(&file.db, bytes))?)
    }

    /// Reads the pages in [`Backend::damage`] again, and forgets those that verify or are no longer in use. Returns the
    /// forgotten errors. Commits continue meanwhile, because a disk can take seconds to fail a read.
    pub fn recheck_damage(&self) -> Result<Vec<PageError>, Error> {
        let (db, uncached) = {
            let file = self.shared.db.lock();
            (file.db.clone(), self.open_uncached(&file.db)?)
        };
        Ok(db.recheck_damage(&uncached)?)
    }

    fn open_uncached(&self, db: &bolt::Db) -> Result<UncachedFile, Error> {
        let path = &self.shared.path;
        let failed = |source| Error::Io { action: "scrub", path: path.clone(), source };
        let uncached = UncachedFile::open(&*self.shared.disk, path).map_err(failed)?;
        if !db.is_at(path).map_err(failed)? {
            return Err(failed(std::io::Error::other("another file has replaced the open database")));
        }
        Ok(uncached)
    }
}

fn pages_of(db: &bolt::Db, bytes: u64) -> u64 {
    bytes.div_ceil(db.stats().page_size.into())
}

/// One committed state of a database file that may be damaged.
pub struct StoredState {
    view: View,
}

/// Returns the states that a database file still describes, newest first: those of its two meta pages, and its recovery
/// points. The file is not modified.
pub fn stored_states(disk: &dyn Disk, path: &Path) -> Result<Vec<StoredState>, Error> {
    Ok(bolt::stored_states(disk, path)?.into_iter().map(StoredState::new).collect())
}

impl StoredState {
    fn new(base: ReadTx) -> Self {
        Self { view: View { base, sealed: None, active: Arc::default() } }
    }

    /// Returns a view of the state.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the position of the last Raft entry whose effects the state contains.
    pub fn position(&self) -> Result<LogPosition, Error> {
        schema::stored_position(&self.view)
    }

    /// Returns the current revision of the store.
    pub fn revision(&self) -> Result<i64, Error> {
        self.view.stored_revision()
    }

    /// Returns whether every page has a checksum, so that [`StoredState::verify`] covers the whole state.
    pub fn has_all_checksums(&self) -> bool {
        self.view.base.has_all_checksums()
    }

    /// Verifies every page that has a checksum.
    pub fn verify(&self) -> Result<(), PageError> {
        self.view.base.verify_checksums()
    }

    /// Passes a database file that holds this state to `write`, in chunks.
    pub fn copy_to(&self, write: &mut dyn FnMut(&[u8]) -> std::io::Result<()>) -> Result<u64, Error> {
        Ok(self.view.base.copy_to(write)?)
    }

    /// Like [`StoredState::copy_to`], but corrects single flipped bits. See [`ReadTx::copy_corrected_to`].
    pub fn copy_corrected_to(
        &self,
        write: &mut dyn FnMut(&[u8]) -> std::io::Result<()>,
    ) -> Result<Vec<PageId>, Error> {
        Ok(self.view.base.copy_corrected_to(write)?)
    }
}
