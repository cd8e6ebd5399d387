//! etcd's storage backend on top of `bolt`: write batching, read views and the consistent index.
//!
//! Writers append [`WriteSet`]s, which are buffered in memory. A commit writes all buffered sets to the file in one
//! transaction, and only the caller of [`Backend::commit`] waits for the disk. This crate starts no threads. The server
//! calls `commit` every 100 ms, or sooner if [`Backend::pending`] reaches the batch limit.
//!
//! Invariants:
//! - A write set is committed atomically, in the same transaction as its Raft log position. After a crash, the file
//!   therefore contains exactly the effects of the entries up to its consistent index.
//! - The consistent index never decreases.
//! - The file never contains the effects of an entry that is not durable in the WAL ([`Backend::set_durable_index`]).
//! - A view contains everything that was appended before it was taken (see [`View`]).
//! - A page with a wrong checksum causes an error in the operation that needs it, and is listed by [`Backend::damage`].
//!
//! Lock order: first `db` (held during a commit, defragmentation or replacement), then `state` (held for a few
//! instructions), then a segment's lock.
//!
//! **Source**: etcd `server/storage/backend`, `server/storage/schema`, `server/etcdserver/cindex`.

pub mod ahead_of_wal;
mod bucket;
mod crc;
mod defrag;
mod error;
mod integrity;
pub mod offline;
mod raft_handle;
mod replaced;
pub mod schema;
mod segment;
mod shrink;
mod view;
mod wal_gate;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use env::{Clock, Disk};
use parking_lot::Mutex;
use types::LogPosition;

pub use bucket::BucketId;
pub use crc::RecordCrc;
pub use defrag::Defragmented;
pub use error::Error;
pub use integrity::DamagedRecords;
pub use integrity::{Protection, StoredState, stored_states};
pub use raft_handle::RaftHandle;
pub use segment::{Change, WriteSet};
pub use view::{RecordReader, RecordValue, Records, View};

use replaced::ReplacedFiles;
use segment::Segment;
use shrink::Shrink;

/// The fill factor for pages that are written in ascending key order.
const SEQUENTIAL_FILL: f32 = 0.9;

/// Options for opening a backend.
#[derive(Clone)]
pub struct Options {
    /// The number of pending operations at which the caller should commit without waiting for the batch interval.
    pub batch_limit: usize,
    /// The initial size of the memory map. A large value avoids remapping as the file grows.
    pub initial_map_bytes: u64,
    /// The page size for a new file.
    pub page_size: u32,
    /// Never fsync. Used by tests and `--unsafe-no-fsync`.
    pub no_sync: bool,
    /// Lock the whole file in memory (`mlock`).
    pub lock_memory: bool,
    /// Open the file read-only. Missing buckets are not created, and commits fail.
    pub read_only: bool,
    /// How long to wait for the file lock. `None` waits indefinitely.
    pub lock_timeout: Option<Duration>,
    /// Called once if the file lock has not been acquired after 10 seconds.
    pub on_lock_wait: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Check the whole file after each commit.
    pub verify: bool,
    /// The clock that measures the durations in [`CommitStats`]. It also limits how often pages are moved to shrink the
    /// file.
    pub clock: Option<Arc<dyn Clock>>,
    /// The minimum free space at which the file starts to shrink automatically. `u64::MAX` disables shrinking.
    pub shrink_from_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            batch_limit: 10_000,
            initial_map_bytes: 10 << 30,
            page_size: 4096,
            no_sync: false,
            lock_memory: false,
            read_only: false,
            lock_timeout: None,
            on_lock_wait: None,
            verify: false,
            clock: None,
            // By default, shrinking starts at 16 MiB of free space. This is also the amount by which the file grows at
            // a time.
            shrink_from_bytes: 16 << 20,
        }
    }
}

impl Options {
    fn bolt(&self) -> bolt::Options {
        let on_lock_wait = self.on_lock_wait.clone();
        bolt::Options {
            page_size: self.page_size,
            initial_map_bytes: self.initial_map_bytes,
            read_only: self.read_only,
            no_sync: self.no_sync,
            lock_memory: self.lock_memory,
            lock_timeout: self.lock_timeout,
            verify: self.verify,
            clock: self.clock.clone(),
            on_lock_wait: on_lock_wait.map(|call| Box::new(move || call()) as Box<dyn Fn() + Send>),
            no_freelist_sync: true,
        }
    }
}

/// Statistics of one commit.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitStats {
    /// The number of operations written, excluding the consistent index, term and conf state.
    pub operations: usize,
    /// Whether there was anything to write.
    pub committed: bool,
    /// Whether the file is shrinking, in which case the next commits will move more pages.
    pub is_shrinking: bool,
    /// Statistics of the last bolt transaction.
    pub bolt: bolt::CommitStats,
}

/// A handle to a member's database. It is cheap to clone.
#[derive(Clone)]
pub struct Backend {
    shared: Arc<Shared>,
}

struct Shared {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    options: Options,
    protection: Protection,
    /// The open database file. The lock is held during a commit, a defragmentation or the replacement of the file.
    db: Mutex<OpenFile>,
    state: Mutex<State>,
    view: ArcSwap<View>,
    pending: AtomicUsize,
    /// The database size excluding free pages, as of the last commit.
    in_use: AtomicU64,
    /// The part of `in_use`, in bytes, that consists of freed pages that older read transactions still need.
    pinned: AtomicU64,
    /// Set if replacing the database file failed. It is then unknown whether a restart would find the old or the new
    /// file.
    failed: AtomicBool,
    /// See [`Backend::withhold_snapshots`].
    withholds_snapshots: AtomicBool,
    is_defragmenting: AtomicBool,
    is_shrinking_paused: AtomicBool,
    fsync_time: Mutex<Duration>,
    raft: Arc<RaftHandle>,
    replaced: ReplacedFiles,
}

struct OpenFile {
    db: bolt::Db,
    shrink: Shrink,
}

struct State {
    active: Arc<Segment>,
    /// The buffer of changes that a commit is writing to the file. If the commit fails, the buffer stays here for the
    /// next attempt.
    sealed: Option<Arc<Segment>>,
    /// The Raft log position of the last appended write set. `stored` is the position of the last committed write set,
    /// so `stored <= applied`.
    applied: LogPosition,
    stored: LogPosition,
    /// A second handle to the open database, for reading statistics without the `db` lock.
    db: bolt::Db,
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backend").field("path", &self.shared.path).finish_non_exhaustive()
    }
}

impl Backend {
    /// Opens or creates the database at `path`, and creates any missing buckets.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, options: Options) -> Result<Self, Error> {
        Self::open_with(disk, path, options, Protection::default())
    }

    /// Like [`Backend::open`], which uses page checksums and keeps no recovery points, but with other settings.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: Options,
        protection: Protection,
    ) -> Result<Self, Error> {
        let db = protection.open(disk.clone(), path, options.bolt())?;
        if !options.read_only {
            create_buckets(&db)?;
        }
        let active = Arc::new(Segment::default());
        let view = View { base: db.read(), sealed: None, active: active.clone() };
        let stored = schema::stored_position(&view)?;
        let state = State { active, sealed: None, applied: stored, stored, db: db.clone() };
        let shrink = Shrink::new(options.shrink_from_bytes, options.clock.clone());
        let in_use = AtomicU64::new(in_use_bytes(&db.stats()));
        let raft = Arc::new(RaftHandle::default());
        raft.publish(view.base.size_bytes(), stored.index);

        Ok(Self {
            shared: Arc::new(Shared {
                disk,
                path: path.to_owned(),
                options,
                protection,
                db: Mutex::new(OpenFile { db, shrink }),
                state: Mutex::new(state),
                view: ArcSwap::from_pointee(view),
                pending: AtomicUsize::new(0),
                in_use,
                pinned: AtomicU64::new(0),
                failed: AtomicBool::new(false),
                withholds_snapshots: AtomicBool::new(false),
                is_defragmenting: AtomicBool::new(false),
                is_shrinking_paused: AtomicBool::new(false),
                fsync_time: Mutex::default(),
                raft,
                replaced: ReplacedFiles::default(),
            }),
        })
    }

    /// Opens a second database file on the same disk with the same options. This lets the caller read the new database
    /// before it replaces the current database.
    ///
    /// # Errors
    /// If the file cannot be opened or is not a valid database.
    pub fn open_other(&self, path: &Path) -> Result<Self, Error> {
        let options = Options { lock_memory: false, ..self.shared.options.clone() };
        Self::open_with(self.shared.disk.clone(), path, options, self.shared.protection)
    }

    /// Buffers a write set for the next commit. This does no disk I/O.
    ///
    /// # Panics
    /// If the set's records are not in ascending order, or not newer than all earlier records.
    pub fn append(&self, set: WriteSet) {
        let mut state = self.shared.state.lock();
        let applied = set.applied.filter(|applied| applied.index > state.applied.index);
        if let Some(applied) = applied {
            state.applied = applied;
        }
        let operations = state.active.append(set, applied);
        self.shared.pending.store(operations, Ordering::Relaxed);
    }

    /// Returns a view that contains everything appended so far.
    pub fn view(&self) -> Arc<View> {
        self.shared.view.load_full()
    }

    /// Returns `false` if the open file was deleted, moved or replaced by another process.
    ///
    /// # Errors
    /// If the path cannot be examined.
    pub fn is_at_its_path(&self) -> io::Result<bool> {
        let db = self.shared.state.lock().db.clone();
        if db.is_at(&self.shared.path)? {
            return Ok(true);
        }

        // The backend may be replacing the file itself, which it does under this lock.
        self.shared.db.lock().db.is_at(&self.shared.path)
    }

    /// Returns whether a defragmentation is in progress. Commits block until it finishes.
    pub fn is_defragmenting(&self) -> bool {
        self.shared.is_defragmenting.load(Ordering::Relaxed)
    }

    /// Returns whether shrinking is paused because another process may be copying the file.
    pub fn is_shrinking_paused(&self) -> bool {
        self.shared.is_shrinking_paused.load(Ordering::Relaxed)
    }

    /// Returns how long the database's disk took to fsync a single page in the last commit.
    pub fn fsync_time(&self) -> Duration {
        *self.shared.fsync_time.lock()
    }

    /// Returns the number of operations that are waiting to be committed.
    pub fn pending(&self) -> usize {
        self.shared.pending.load(Ordering::Relaxed)
    }

    /// Returns whether the batch limit has been reached. If so, the caller should commit without waiting for the batch
    /// interval.
    pub fn is_batch_full(&self) -> bool {
        self.pending() >= self.shared.options.batch_limit
    }

    /// Writes all buffered changes to the file, on the caller's thread. The commit also makes pages reusable if the
    /// read transactions that needed them have ended. If the file has a lot of free space, the commit performs one step
    /// of shrinking it. The commit first waits until its entries are durable in the WAL.
    ///
    /// After an error, the changes stay buffered and remain visible to readers. Whether a retry can succeed depends on
    /// the `bolt` error. After a failed write or fsync, every retry fails.
    pub fn commit(&self) -> Result<CommitStats, Error> {
        self.commit_locked(&mut self.shared.db.lock())
    }

    /// Returns whether an earlier disk error makes every further commit fail. Waits for a commit that is in progress.
    pub fn has_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Relaxed) || self.shared.db.lock().db.is_poisoned()
    }

    fn commit_locked(&self, file: &mut OpenFile) -> Result<CommitStats, Error> {
        if self.shared.failed.load(Ordering::Relaxed) {
            return Err(Error::Failed);
        }
        let mut stats = CommitStats::default();
        loop {
            let (segment, leftover) = self.seal();
            let Some(segment) = segment else {
                self.idle_maintenance(file)?;
                return Ok(CommitStats { is_shrinking: file.shrink.is_in_progress(), ..stats });
            };
            let position = segment.read().applied;
            self.shared.raft.wal_gate.pass(position.map_or(0, |position| position.index))?;
            let data = segment.read();
            let bolt = write_segment(file, &data)?;
            *self.shared.fsync_time.lock() = file.db.last_meta_sync();
            self.shared.is_shrinking_paused.fetch_or(file.shrink.is_paused(), Ordering::Relaxed);
            let operations = stats.operations + data.operations;
            stats =
                CommitStats { operations, committed: true, is_shrinking: file.shrink.is_in_progress(), bolt };
            let base = file.db.read();
            let mut state = self.shared.state.lock();
            if let Some(applied) = data.applied {
                assert!(state.stored.index < applied.index, "the consistent index must increase");
                state.stored = applied;
            }
            state.sealed = None;
            self.publish(&state, base);
            drop(state);
            self.update_sizes(&file.db);
            self.cut(&file.db)?;
            if !leftover {
                // Changes that were appended during this commit are left for the next one.
                return Ok(stats);
            }
        }
    }

    /// Runs when there is nothing to commit. Makes pages that readers no longer need reusable, and continues shrinking
    /// the file. Another process that has the file open might be copying it, so pages are moved only if the operating
    /// system confirms that there is no such process.
    fn idle_maintenance(&self, file: &mut OpenFile) -> Result<(), Error> {
        file.db.free_pending_pages();
        let stats = file.db.stats();
        let is_planned = file.shrink.plan(&stats, || file.db.is_open_elsewhere() != Some(false));
        self.shared.is_shrinking_paused.store(file.shrink.is_paused(), Ordering::Relaxed);
        if is_planned {
            let mut tx = file.db.write()?;
            file.shrink.add_to(&mut tx, &stats);
            file.shrink.adjust_budget(&tx.commit()?);
            self.publish_file(&file.db);
        }
        self.update_sizes(&file.db);
        if file.shrink.is_paused() { Ok(()) } else { self.cut(&file.db) }
    }

    /// Makes new views read the newest state of the file, after a commit that wrote none of the buffered changes.
    fn publish_file(&self, db: &bolt::Db) {
        self.publish(&self.shared.state.lock(), db.read());
    }

    /// Makes new views combine `base` with the buffers of `state`.
    fn publish(&self, state: &State, base: bolt::ReadTx) {
        self.shared.raft.publish(base.size_bytes(), state.stored.index);
        self.shared.view.store(Arc::new(View {
            base,
            sealed: state.sealed.clone(),
            active: state.active.clone(),
        }));
    }

    fn cut(&self, db: &bolt::Db) -> Result<(), Error> {
        if self.shared.options.shrink_from_bytes < u64::MAX {
            db.cut()?;
        }
        Ok(())
    }

    fn update_sizes(&self, db: &bolt::Db) {
        let stats = db.stats();
        self.shared.in_use.store(in_use_bytes(&stats), Ordering::Relaxed);
        self.shared.pinned.store(stats.pending_pages * u64::from(stats.page_size), Ordering::Relaxed);
    }

    /// Returns the buffer of uncommitted changes for writing, and starts an empty buffer for new changes. If an earlier
    /// commit failed, returns the buffer of that commit instead, and the second result is `true`.
    fn seal(&self) -> (Option<Arc<Segment>>, bool) {
        let mut state = self.shared.state.lock();
        let leftover = state.sealed.is_some();
        if !leftover {
            if state.active.read().is_empty() {
                return (None, false);
            }
            state.sealed = Some(std::mem::take(&mut state.active));
            self.shared.pending.store(0, Ordering::Relaxed);
            // Publish a view that includes the new, empty buffer before releasing the lock. Otherwise changes could be
            // appended to a buffer that readers cannot see yet.
            let base = self.shared.view.load().base.clone();
            self.publish(&state, base);
        }
        (state.sealed.clone(), leftover)
    }

    /// Returns the database size up to the high-water mark, including free pages, as of the last commit. Takes no lock.
    pub fn size_bytes(&self) -> u64 {
        self.shared.raft.size_bytes()
    }

    /// Returns the database size excluding free pages, as of the last commit. Freed pages that open read transactions
    /// still need count as in use. Takes no lock.
    pub fn size_in_use_bytes(&self) -> u64 {
        // During a commit, `in_use` and the total size can briefly belong to different commits. Never report more space
        // in use than the total size.
        self.shared.in_use.load(Ordering::Relaxed).min(self.size_bytes())
    }

    /// Returns the size that counts against the quota. Takes no lock.
    ///
    /// This is the size in use, minus the freed pages that open read transactions still need. A long backup is such a
    /// transaction, and counting its pages could make the cluster reject writes. At most half of the size in use is
    /// subtracted, so that several long backups cannot fill the disk.
    pub fn size_of_data_bytes(&self) -> u64 {
        let in_use = self.size_in_use_bytes();
        in_use.saturating_sub(self.shared.pinned.load(Ordering::Relaxed)).max(in_use / 2)
    }

    /// Returns the number of open read transactions. Each one prevents the pages that it can see from being reused.
    pub fn open_readers(&self) -> usize {
        self.shared.state.lock().db.stats().open_readers
    }

    /// Returns the Raft log position of the last applied entry, even if its changes are only buffered and not yet
    /// committed to the file.
    pub fn consistent_position(&self) -> LogPosition {
        self.shared.state.lock().applied
    }

    /// Returns the Raft log position of the last entry whose changes are committed to the file.
    pub fn stored_consistent_position(&self) -> LogPosition {
        self.shared.state.lock().stored
    }

    /// Commits, then returns a consistent copy of the database that can be read while writes continue.
    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        self.check_not_withheld()?;
        self.commit()?;
        let base = self.shared.view.load().base.clone();
        let reader = base.copy_reader();
        let view = View { base, sealed: None, active: Arc::default() };
        let (position, revision) = (schema::stored_position(&view)?, view.stored_revision()?);
        Ok(Snapshot { size: view.base.size_bytes(), position, revision, reader, pacer: Default::default() })
    }

    /// Commits, then hashes the name, keys and values of every bucket.
    ///
    /// The keys in `meta` that may differ between members are excluded: the consistent index, term and storage version.
    pub fn hash(&self) -> Result<u32, Error> {
        self.commit()?;
        let base = self.shared.view.load().base.clone();
        let mut crc = RecordCrc::default();
        for bucket in base.buckets() {
            let (name, bucket) = bucket?;
            crc.update(name);
            for item in bucket.iter() {
                let (key, value) = item?;
                let Some(value) = value.data() else { continue };
                if name != BucketId::Meta.name() || !schema::UNHASHED_META_KEYS.contains(&key) {
                    crc.update(key);
                    crc.update(value);
                }
            }
        }
        Ok(crc.finish())
    }

    /// Replaces the database with the file `new_db`, by renaming it, fsyncing the directory and opening it. Buffered
    /// changes belong to the old state and are discarded.
    ///
    /// Existing views keep reading the old file.
    pub fn replace(&self, new_db: &Path) -> Result<(), Error> {
        self.adopt(&mut self.shared.db.lock(), new_db, None, true)
    }

    /// Like [`Backend::replace`], but for a database opened by [`Backend::open_other`]. The open handle is reused,
    /// because opening the file again would require a walk over all of its pages.
    ///
    /// # Errors
    /// If an I/O operation fails.
    pub fn replace_by(&self, other: Self) -> Result<(), Error> {
        let mut file = self.shared.db.lock();
        let path = other.shared.path.clone();
        // With `lock_memory`, reopen the file instead of reusing the handle, because a file can only be locked in
        // memory (`mlock`) when it is opened. `other` was opened without `mlock`, since the locked memory limit may be
        // too low for both databases at once.
        let opened = (!self.shared.options.lock_memory).then(|| other.shared.db.lock().db.clone());
        drop(other);
        self.adopt(&mut file, &path, opened, true)
    }

    /// Renames `file` over the database and switches to it. If `ready` holds a handle to that file, the handle is
    /// reused; otherwise the file is opened. A failure before the rename changes nothing.
    fn adopt(
        &self,
        open: &mut OpenFile,
        file: &Path,
        ready: Option<bolt::Db>,
        drop_pending: bool,
    ) -> Result<(), Error> {
        let Shared { disk, path, options, protection, .. } = &*self.shared;
        let io = |action, path: &Path| {
            let path = path.to_owned();
            move |source| Error::Io { action, path, source }
        };
        disk.rename(file, path).map_err(io("rename to the database", file))?;
        open.db.unlock_memory();
        let opened = || -> Result<_, Error> {
            let directory = disk.parent_of(path);
            disk.sync_dir(&directory).map_err(io("sync", &directory))?;
            let opened = match ready {
                Some(opened) => opened,
                None => {
                    let opened = protection.open(disk.clone(), path, options.bolt())?;
                    create_buckets(&opened)?;
                    opened
                }
            };
            let empty = View { base: opened.read(), sealed: None, active: Arc::default() };
            Ok((schema::stored_position(&empty)?, opened))
        };
        let (stored, opened) = opened().inspect_err(|_| self.shared.failed.store(true, Ordering::Relaxed))?;
        let mut state = self.shared.state.lock();
        if drop_pending {
            (state.active, state.sealed, state.applied) = (Arc::default(), None, stored);
            self.shared.pending.store(0, Ordering::Relaxed);
        }
        state.stored = stored;
        state.db = opened.clone();
        self.publish(&state, opened.read());
        drop(state);

        self.update_sizes(&opened);
        let shrink = Shrink::new(options.shrink_from_bytes, options.clock.clone());
        let replaced = std::mem::replace(open, OpenFile { db: opened, shrink });
        self.shared.replaced.add(replaced.db);
        Ok(())
    }

    /// Advises the kernel to drop the pages of the memory-mapped database file from this process's resident memory.
    /// Each page is verified again on its next use.
    pub fn release_resident(&self) {
        // Unmapping gigabytes is slow, and each write needs the lock.
        let db = self.shared.state.lock().db.clone();
        db.release_resident();
    }

    /// Checks the consistency of the file as of the last commit. Returns a description of each fault.
    pub fn check(&self) -> Vec<String> {
        let base = self.shared.view.load().base.clone();
        base.check().into_iter().map(|fault| fault.to_string()).collect()
    }
}

/// A consistent copy of the database, which can be read while the backend continues to accept writes. Reading
/// fails before the end of a damaged page, so a damaged copy is always incomplete.
pub struct Snapshot {
    size: u64,
    position: LogPosition,
    revision: i64,
    reader: bolt::CopyReader,
    pacer: env::pacing::Pacer,
}

impl Snapshot {
    /// Returns the total length of the copy in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the position of the last Raft entry whose effects the copy contains.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns the current revision of the store in the copy.
    pub fn revision(&self) -> i64 {
        self.revision
    }
}

impl io::Read for Snapshot {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pacer.pause();
        self.reader.read(buffer)
    }
}

fn in_use_bytes(file: &bolt::Stats) -> u64 {
    file.size_bytes - u64::from(file.page_size) * file.free_pages
}

fn create_buckets(db: &bolt::Db) -> Result<(), Error> {
    let present = db.read();
    let mut missing = Vec::new();
    for bucket in BucketId::ALL {
        if present.bucket(bucket.name())?.is_none() {
            missing.push(bucket);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let mut tx = db.write()?;
    for bucket in missing {
        tx.create_bucket_if_missing(bucket.name())?;
    }
    tx.commit()?;
    Ok(())
}

/// Writes a buffer of changes to the database file in one transaction.
fn write_segment(file: &mut OpenFile, data: &segment::SegmentData) -> Result<bolt::CommitStats, Error> {
    file.db.free_pending_pages();
    let before = file.db.stats();
    let mut tx = file.db.write()?;
    if !data.records.is_empty() || !data.record_deletes.is_empty() || !data.discarded_leaves.is_empty() {
        let mut bucket = tx.create_bucket_if_missing(BucketId::Key.name())?;
        bucket.set_fill_percent(SEQUENTIAL_FILL);
        for (key, value) in &data.records {
            bucket.put_shared(&key.encode(), value)?;
        }
        for leaf in &data.discarded_leaves {
            bucket.discard(leaf)?;
        }
        for key in &data.record_deletes {
            bucket.delete(&key.encode())?;
        }
    }
    let mut changes = data.changes.iter().peekable();
    while let Some(((id, _), _)) = changes.peek() {
        let id = *id;
        let mut bucket = tx.create_bucket_if_missing(id.name())?;
        while let Some(((_, key), value)) = changes.next_if(|((other, _), _)| *other == id) {
            match value {
                Some(value) => bucket.put(key, value)?,
                None => drop(bucket.delete(key)?),
            }
        }
    }
    let mut meta = tx.create_bucket_if_missing(BucketId::Meta.name())?;
    for (key, value) in schema::position_entries(data.applied) {
        meta.put(key, &value)?;
    }
    if let Some(conf_state) = &data.conf_state {
        meta.put(schema::CONF_STATE, conf_state)?;
    }
    if file.shrink.plan(&before, || file.db.is_open_elsewhere() == Some(true)) {
        file.shrink.add_to(&mut tx, &before);
    }
    let stats = tx.commit()?;
    file.shrink.adjust_budget(&stats);
    Ok(stats)
}
