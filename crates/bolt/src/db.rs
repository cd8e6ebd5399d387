//! An open database: its file and file lock, its single writer, and the current state for new readers.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use env::{Clock, Disk, File, LockKind, OpenMode};
use parking_lot::Mutex;

use crate::error::{Error, OpenError};
use crate::format::{PageError, PageFault, Seal, TxId, parse_freelist, valid_page_size};
use crate::freelist::{Freelist, Span};
use crate::node::{Arena, Nodes};
use crate::open::{MetaReadError, choose_meta, initialize, is_uninitialized};
use crate::reach::{PageSet, pages_in_use};
use crate::read::ReadTx;
use crate::snapshot::Snapshot;
use crate::verified::Verified;
use crate::write::WriteTx;
use crate::write_check::WriteCheck;

/// Options for opening a database.
pub struct Options {
    /// The page size for a new file. An existing file keeps its page size.
    pub page_size: u32,
    /// Rebuild the freelist when the file is opened instead of persisting it, as etcd does on Linux.
    pub no_freelist_sync: bool,
    /// The minimum size of the file's memory map.
    pub initial_map_bytes: u64,
    /// Open the file read-only, which allows several processes to open it at once.
    pub read_only: bool,
    /// Never fsync. A crash of the machine may then corrupt the file.
    pub no_sync: bool,
    /// Lock the whole file in memory (`mlock`), so that its pages are never evicted.
    pub lock_memory: bool,
    /// How long to wait for the file lock. `None` waits indefinitely.
    pub lock_timeout: Option<Duration>,
    /// Called once if the file lock has not been acquired after 10 seconds.
    pub on_lock_wait: Option<Box<dyn Fn() + Send>>,
    /// Check the whole file after each commit, and panic if it is inconsistent. Intended for tests.
    pub verify: bool,
    /// The clock that measures the durations in [`crate::CommitStats`].
    pub clock: Option<Arc<dyn Clock>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            page_size: 4096,
            no_freelist_sync: true,
            initial_map_bytes: 0,
            read_only: false,
            no_sync: false,
            lock_memory: false,
            lock_timeout: None,
            on_lock_wait: None,
            verify: false,
            clock: None,
        }
    }
}

/// Whether a database uses page checksums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checksums {
    /// Pages that have a checksum are verified, and every page that is written gets one.
    #[default]
    On,
    /// All pages count as unchecked, as they do for etcd. The first commit discards the existing checksums.
    Off,
}

/// Statistics of an open database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    /// The size up to the high-water mark of the newest state. etcd reports this as the database size.
    pub size_bytes: u64,
    /// The number of pages that are available for reuse.
    pub free_pages: u64,
    /// The number of freed pages that cannot be reused yet, because a reader may still need them.
    pub pending_pages: u64,
    /// Bytes per page.
    pub page_size: u32,
    /// The number of open read transactions, including clones.
    pub open_readers: usize,
    /// The id of the last committed transaction.
    pub txid: u64,
}

/// A handle to an open database. It is cheap to clone, and clones share the database. The file is closed and unlocked
/// when the last handle and the last read transaction have been dropped.
#[derive(Clone)]
pub struct Db {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) file: Arc<dyn File>,
    pub(crate) versions: Mutex<Versions>,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) poisoned: AtomicBool,
    read_only: bool,
    pub(crate) no_sync: bool,
    /// Whether a commit starts writeback periodically while it writes pages.
    pub(crate) periodic_writeback: AtomicBool,
    pub(crate) lock_memory: bool,
    pub(crate) no_freelist_sync: bool,
    pub(crate) verify: bool,
    pub(crate) checksums: Checksums,
    clock: Option<Arc<dyn Clock>>,
    free_pages: AtomicU64,
    pending_pages: AtomicU64,
}

/// The state that only the writer uses.
#[derive(Default)]
pub(crate) struct Writer {
    pub(crate) freelist: Freelist,
    pub(crate) check: Option<WriteCheck>,
    pub(crate) file_len: u64,
    /// The database size in bytes according to the older of the two meta pages. The file must stay at least this long,
    /// because the database is opened from the older meta page if the newer one is corrupt.
    pub(crate) older_bytes: u64,
    /// See [`Db::last_meta_sync`].
    pub(crate) last_meta_sync: Duration,
    /// Buffers that are reused between transactions.
    pub(crate) buffer: Vec<u8>,
    pub(crate) arena: Arena,
}

/// The committed states of the database that read transactions may be using. The mutex around this struct is only ever
/// held for a few instructions.
pub(crate) struct Versions {
    current: Arc<Snapshot>,
    /// Earlier committed states that still have readers, oldest first. New read transactions always use the current
    /// state, so an earlier state can be dropped as soon as its last reader has ended.
    old: Vec<Arc<Snapshot>>,
}

impl Versions {
    /// Makes `snapshot` the current state. Returns the id of the oldest earlier state that still has readers.
    pub(crate) fn publish(&mut self, snapshot: Arc<Snapshot>) -> Option<TxId> {
        let mut before = std::mem::replace(&mut self.current, snapshot);
        if Arc::get_mut(&mut before).is_none() {
            self.old.push(before);
        }
        self.drop_unread();
        self.old.first().map(|snapshot| snapshot.meta.txid)
    }

    /// Returns the ids of the earlier states that still have readers, in ascending order.
    pub(crate) fn reader_txids(&mut self) -> Vec<TxId> {
        self.drop_unread();
        self.old.iter().map(|snapshot| snapshot.meta.txid).collect()
    }

    /// Returns two sizes in bytes. The first is the minimum file length that covers the current state and all earlier
    /// states that still have readers. The second is the length of the current memory map.
    pub(crate) fn extent(&mut self) -> (u64, u64) {
        self.drop_unread();
        let states = self.old.iter().chain([&self.current]);
        let needed = states.map(|snapshot| snapshot.size_bytes()).max().unwrap_or_default();
        (needed, self.current.map.len() as u64)
    }

    fn drop_unread(&mut self) {
        // Keep only the states that still have readers. `Arc::get_mut` also synchronises with the thread that dropped
        // the last reader, which guarantees that its reads finish before the writer reuses the pages.
        self.old.retain_mut(|snapshot| Arc::get_mut(snapshot).is_none());
    }
}

impl Db {
    /// Opens a database, and creates it if it does not exist and `read_only` is not set.
    ///
    /// Opening for writing walks the trees to build the freelist, and rejects a database whose structure is corrupt.
    /// Leaves that have a checksum are not read until they are used; [`ReadTx::verify_checksums`] reads them all.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, options: Options) -> Result<Db, OpenError> {
        Self::open_with(disk, path, options, Checksums::On)
    }

    /// Like [`Db::open`], but can turn page checksums off.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: Options,
        checksums: Checksums,
    ) -> Result<Db, OpenError> {
        let error = |action| {
            let path = path.to_owned();
            move |source| OpenError::Io { path, action, source }
        };
        if !valid_page_size(options.page_size as usize) {
            return Err(OpenError::PageSize { page_size: options.page_size });
        }
        let mode = if options.read_only { OpenMode::Read } else { OpenMode::CreateIfMissing(0o600) };
        let open = || disk.open(path, mode).map_err(error("open the file"));
        let mut file = open()?;
        lock(&*file, path, &options)?;
        for _ in 0..MAX_REOPEN_ATTEMPTS {
            // While this process waited for the lock, the previous lock holder may have replaced the file with a
            // defragmented copy or a received snapshot. In that case, open the file again.
            if file.is_at(path).map_err(error("check whether the file was replaced"))? {
                break;
            }
            file = open()?;
            lock(&*file, path, &options)?;
        }

        let sync = !options.no_sync;
        if !options.read_only
            && is_uninitialized(&*file, options.page_size).map_err(error("read the file"))?
        {
            initialize(&*file, options.page_size, sync).map_err(error("write a new database"))?;
            if sync {
                disk.sync_dir(&disk.parent_of(path)).map_err(error("sync the directory of the file"))?;
            }
        }
        let (meta, seal) = choose_meta(&mut |buffer, offset| file.read_at(buffer, offset)).map_err(
            |source| match source {
                MetaReadError::Io(source) if env::is_media_error(&source) => {
                    OpenError::Corrupt { path: path.to_owned(), source: PageFault::Unreadable.on(0) }
                }
                MetaReadError::Io(source) => error("read the meta pages")(source),
                MetaReadError::Meta(source) => OpenError::Invalid { path: path.to_owned(), source },
            },
        )?;
        let bytes = file.len().map_err(error("read the length of the file"))?;
        let needed = meta.high_water * u64::from(meta.page_size);
        if bytes < needed {
            return Err(OpenError::Truncated { path: path.to_owned(), bytes, needed });
        }
        // Under `ulimit -v`, a reserve could leave no room for threads, or for the database that replaces this one.
        let reserve = if env::real::is_address_space_limited() { 0 } else { options.initial_map_bytes };
        let map =
            file.map(map_len(bytes.max(reserve)) as usize).map_err(error("map the file into memory"))?;
        if needed > map.len() as u64 {
            return Err(error("map the file into memory")(io::Error::from(io::ErrorKind::FileTooLarge)));
        }
        if options.lock_memory {
            map.lock(bytes as usize)
                .map_err(|source| OpenError::LockMemory { path: path.to_owned(), source })?;
        }
        let seal = if checksums == Checksums::On { seal } else { Seal::default() };
        let verified = Verified::new(meta.high_water);
        let snapshot = Arc::new(Snapshot::new(map, Some(file.clone()), (meta, seal), verified));
        let mut writer = Writer { file_len: bytes, older_bytes: bytes, ..Writer::default() };
        if !options.read_only {
            let used = find_used(&snapshot, path)?;
            writer.freelist = Freelist::new(used.gaps());
            writer.check = WriteCheck::new(meta.txid, used);
        }
        let shared = Shared {
            file,
            versions: Mutex::new(Versions { current: snapshot, old: Vec::new() }),
            free_pages: AtomicU64::new(writer.freelist.free_count()),
            pending_pages: AtomicU64::new(0),
            writer: Mutex::new(writer),
            poisoned: AtomicBool::new(false),
            read_only: options.read_only,
            no_sync: options.no_sync,
            periodic_writeback: AtomicBool::new(!options.no_sync),
            lock_memory: options.lock_memory,
            no_freelist_sync: options.no_freelist_sync,
            verify: options.verify,
            checksums,
            clock: options.clock,
        };
        Ok(Db { shared: Arc::new(shared) })
    }

    /// Makes commits start writeback periodically even if `no_sync` is set. Use this for a file that is fsynced only
    /// once, when it is complete.
    pub fn enable_periodic_writeback(&self) {
        self.shared.periodic_writeback.store(true, Ordering::Relaxed);
    }

    /// Starts a read transaction on the newest committed state.
    pub fn read(&self) -> ReadTx {
        ReadTx { snapshot: self.shared.versions.lock().current.clone() }
    }

    /// Returns whether a write or fsync has failed, after which [`Db::write`] always fails.
    pub fn is_poisoned(&self) -> bool {
        self.shared.poisoned.load(Ordering::Acquire)
    }

    /// Starts a write transaction. Blocks until the previous one has ended.
    pub fn write(&self) -> Result<WriteTx<'_>, Error> {
        if self.shared.read_only {
            return Err(Error::ReadOnly);
        }
        let mut writer = self.shared.writer.lock();
        if self.is_poisoned() {
            return Err(Error::Poisoned);
        }
        let base = self.release_unread(&mut writer.freelist);
        writer.freelist.advance_recovery_points(&base);
        let nodes = Nodes::new(base, std::mem::take(&mut writer.arena));
        Ok(WriteTx::new(self, writer, nodes))
    }

    /// Makes freed pages reusable if no open reader needs them any more. The next write transaction would do this too,
    /// but until then the statistics would count the pages as in use.
    pub fn free_pending_pages(&self) {
        if self.shared.pending_pages.load(Ordering::Relaxed) > 0 {
            let mut writer = self.shared.writer.lock();
            self.release_unread(&mut writer.freelist);
            self.count_pages(&writer.freelist);
        }
    }

    /// Makes freed pages reusable if no open reader needs them any more. Returns the newest committed state.
    fn release_unread(&self, freelist: &mut Freelist) -> Arc<Snapshot> {
        let (base, readers) = {
            let mut versions = self.shared.versions.lock();
            (versions.current.clone(), versions.reader_txids())
        };
        freelist.release(&readers);
        base
    }

    /// Returns statistics of the newest state.
    pub fn stats(&self) -> Stats {
        let versions = self.shared.versions.lock();
        let meta = versions.current.meta;
        let holders = versions.old.iter().chain([&versions.current]);
        Stats {
            size_bytes: versions.current.size_bytes(),
            free_pages: self.shared.free_pages.load(Ordering::Relaxed),
            pending_pages: self.shared.pending_pages.load(Ordering::Relaxed),
            page_size: meta.page_size,
            open_readers: holders.map(|snapshot| Arc::strong_count(snapshot) - 1).sum(),
            txid: meta.txid,
        }
    }

    /// Whether the file is open for reading only.
    pub fn is_read_only(&self) -> bool {
        self.shared.read_only
    }

    /// Returns whether another process has the file open, with or without a lock, or `None` if the system cannot tell.
    pub fn is_open_elsewhere(&self) -> Option<bool> {
        self.shared.file.is_open_elsewhere()
    }

    /// Returns whether `path` still refers to the open file.
    pub fn is_at(&self, path: &Path) -> io::Result<bool> {
        self.shared.file.is_at(path)
    }

    /// Undoes [`Options::lock_memory`]. Call this before opening a database that replaces this one, because locking
    /// both files at once may exceed the locked memory limit.
    pub fn unlock_memory(&self) {
        if self.shared.lock_memory {
            self.shared.versions.lock().current.map.unlock();
        }
    }

    /// Advises the kernel to drop the pages of the memory-mapped file from this process's resident memory. They may
    /// then be read from the disk again, so each page is verified again on its next use.
    pub fn release_resident(&self) {
        let (map, verified) = {
            let versions = self.shared.versions.lock();
            (versions.current.map.clone(), versions.current.verified.clone())
        };
        map.release_resident();
        verified.clear();
    }

    /// Returns the damaged pages that were found since the file was opened, in the order in which they were found. The
    /// list has at most [`crate::MAX_DAMAGED_PAGES`] entries.
    pub fn damage(&self) -> Vec<PageError> {
        let verified = self.shared.versions.lock().current.verified.clone();
        verified.damage()
    }

    pub(crate) fn count_pages(&self, freelist: &Freelist) {
        self.shared.free_pages.store(freelist.free_count(), Ordering::Relaxed);
        self.shared.pending_pages.store(freelist.pending_count(), Ordering::Relaxed);
    }

    /// Starts a timer and returns a function that reads it. Without a clock, it always reads zero.
    pub(crate) fn timer(&self) -> impl Fn() -> Duration {
        let clock = self.shared.clock.clone();
        let start = clock.as_ref().map(|clock| clock.now()).unwrap_or_default();
        move || clock.as_ref().map(|clock| clock.now().saturating_sub(start)).unwrap_or_default()
    }

    /// Returns how long the last fsync of a meta page took, or zero without [`Options::clock`]. It waits for an open
    /// write transaction.
    pub fn last_meta_sync(&self) -> Duration {
        self.shared.writer.lock().last_meta_sync
    }

    /// Returns the pages that hold the persisted freelist of `snapshot`, if it has one.
    pub(crate) fn freelist_span(&self, snapshot: &Snapshot) -> Option<Span> {
        let link = snapshot.freelist()?;
        // Reading the freelist page cannot fail: it was either validated when the database was opened, or written by
        // this process.
        snapshot.span(link).ok().map(|pages| (link.id, pages))
    }
}

/// Returns the map size for a file of `bytes` bytes: a power of two from 32 KiB to 1 GiB, and a multiple of 1 GiB above
/// that.
pub(crate) fn map_len(bytes: u64) -> u64 {
    const MIN_LEN: u64 = 32 << 10;
    const STEP: u64 = 1 << 30;
    match bytes <= STEP {
        true => bytes.max(MIN_LEN).next_power_of_two(),
        false => bytes.div_ceil(STEP) * STEP,
    }
}

const LOCK_RETRY: Duration = Duration::from_millis(50);
/// How many times to reopen a file that appears to have been replaced. The limit is needed because some file systems do
/// not report stable inode numbers.
const MAX_REOPEN_ATTEMPTS: usize = 100;
const LOCK_WAIT_REPORTED_AFTER: Duration = Duration::from_secs(10);

fn lock(file: &dyn File, path: &Path, options: &Options) -> Result<(), OpenError> {
    let kind = if options.read_only { LockKind::FlockShared } else { LockKind::FlockExclusive };
    let mut waited = Duration::ZERO;
    let mut reported = false;
    loop {
        let locked = file.try_lock(kind);
        if locked.map_err(|source| OpenError::Io {
            path: path.to_owned(),
            action: "lock the file",
            source,
        })? {
            return Ok(());
        }
        if options.lock_timeout.is_some_and(|timeout| waited + LOCK_RETRY > timeout) {
            return Err(OpenError::LockTimeout { path: path.to_owned() });
        }
        if waited >= LOCK_WAIT_REPORTED_AFTER && !reported {
            reported = true;
            if let Some(report) = &options.on_lock_wait {
                report();
            }
        }
        std::thread::sleep(LOCK_RETRY);
        waited += LOCK_RETRY;
    }
}

/// Returns the reachable pages. All others are free. A persisted freelist is only used as a cross-check: if it lists a
/// page that is in use, the database is corrupt.
fn find_used(snapshot: &Snapshot, path: &Path) -> Result<PageSet, OpenError> {
    let corrupt = |source| OpenError::Corrupt { path: PathBuf::from(path), source };
    let used = pages_in_use(snapshot).map_err(corrupt)?;
    if let Some(link) = snapshot.freelist() {
        let listed =
            snapshot.load(link).and_then(|(_, bytes)| parse_freelist(bytes, link.id)).map_err(corrupt)?;
        if let Some(page) = listed.into_iter().find(|page| used.contains(*page)) {
            return Err(corrupt(PageFault::FreeAndReachable.on(page)));
        }
    }
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_double_up_to_a_gibibyte() {
        assert_eq!(map_len(0), 32 << 10);
        assert_eq!(map_len((32 << 10) + 1), 64 << 10);
        assert_eq!(map_len(1 << 30), 1 << 30);
        assert_eq!(map_len((1 << 30) + 1), 2 << 30);
        assert_eq!(map_len(10 << 30), 10 << 30);
    }
}
