//! An open WAL: appending, fsyncing, cutting (starting a new segment) and releasing old segments.
//!
//! Each operation is ordered so that it is safe to crash at any point:
//! - An *append* writes all its frames at once, and is durable after [`Wal::sync`]. A crash before that loses or tears
//!   the write, and the next open removes what is left of it.
//! - A *cut* follows a write that reaches the segment size. It truncates the segment to its records and fsyncs it. It
//!   then writes CRC, metadata and hard state records to the spare file, fsyncs and renames that file, and fsyncs the
//!   directory. Until the rename is durable, the old segment is complete and is still the last one.
//! - *Creation* writes the first segment under a temporary name and then renames it, so that segment always has its
//!   three initial records. The directory is never replaced: it may be a mount point or a symbolic link, or hold other
//!   files.
//!
//! A single thread owns the WAL. A failed write or fsync poisons it, because the contents of the disk are then unknown.
//!
//! **Source**: etcd `server/storage/wal/wal.go`.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use env::{Disk, File, LockKind, OpenMode, cpu_cache};
use types::LogPosition;
use types::raft::{Entry, HardState};

use crate::blocks::{BlockWriter, block_end, write_zeros};
use crate::error::{Context, Error};
use crate::format::{Encoder, WalSnapshot};
use crate::repair;
use crate::replay::{Replay, Replayed};
use crate::scrub::{Scrubber, WrittenEnd};
use crate::segment::{SegmentName, exists, path_of, select};
use crate::spare::{self, Preparer, Space};
use crate::tail::{TailHandle, TailSegment};

/// The size at which the WAL starts a new segment. It is 64,000,000 bytes, as in etcd.
pub const SEGMENT_BYTES: u64 = 64_000_000;
/// The buffer capacity that the encoder keeps between appends.
const KEPT_BUFFER: usize = 4 << 20;
/// While one entry is encoded, this many following entries are prefetched into the CPU cache.
const ENTRIES_AHEAD: usize = 6;

/// Options for opening a WAL.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size in bytes at which the WAL starts a new segment. Tests use small values.
    pub segment_bytes: u64,
    /// Do not fsync records (`--unsafe-no-fsync`).
    pub no_sync: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES, no_sync: false }
    }
}

/// The records to append in one write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// The entries, in order. If the first entry's index is already in the WAL, these entries replace all existing
    /// entries from that index onwards.
    pub entries: &'a [Entry],
    /// The hard state to write after the entries, if it changed.
    pub hard_state: Option<HardState>,
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Whether the caller must call [`Wal::sync`] to make the batch durable. It is false in two cases: only the commit
    /// index changed, which need not be durable; or the append started a new segment, which fsyncs everything.
    pub needs_sync: bool,
    /// Bytes written.
    pub bytes: u64,
    /// The path of the new segment, if the append filled the previous one.
    pub cut: Option<PathBuf>,
}

/// A WAL that is open for appending.
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    metadata: Bytes,
    hard_state: HardState,
    /// The index of the last entry written.
    last_index: u64,
    encoder: Encoder,
    blocks: BlockWriter,
    /// The locked segments, oldest first. Records are appended to the last one.
    segments: VecDeque<Segment>,
    /// The index of a [`Wal::release_to`] that has not taken effect yet.
    pending_release: Option<u64>,
    /// End of the records in the last segment.
    offset: u64,
    /// A copy of [`Wal::position`] for other threads.
    written: WrittenEnd,
    tail_handle: TailHandle,
    space: Arc<Space>,
    /// The end of the space reserved for appends, which the background [`Preparer`] does not touch. `offset <=
    /// reserved`.
    reserved: u64,
    poisoned: bool,
    /// `durable_commit <= hard_state.commit`.
    durable_commit: u64,
}

struct Segment {
    name: SegmentName,
    path: PathBuf,
    file: Arc<dyn File>,
}

impl Segment {
    /// Returns a writer that appends at `offset`. This enables direct I/O, so the segment must not be read afterwards.
    fn blocks(&self, offset: u64) -> Result<BlockWriter, Error> {
        let blocks = BlockWriter::new(&*self.file, offset).context("read", &self.path)?;
        self.file.avoid_cache();
        Ok(blocks)
    }

    /// Writes zeros from `offset` to `reserved`, the space for the first appends, because fsync is faster on blocks
    /// that have been written before. The background [`Preparer`] does this only for the space after `reserved`.
    fn zero_ahead(&self, offset: u64, reserved: u64) -> Result<(), Error> {
        write_zeros(&*self.file, offset, reserved).context("write", &self.path)?;
        self.file.sync_data().context("sync", &self.path)
    }
}

/// A WAL that has been locked and read, but not yet modified.
#[non_exhaustive]
pub struct LockedWal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segments: VecDeque<Segment>,
    metadata: Bytes,
    hard_state: HardState,
    last_index: u64,
    crc: u32,
    /// The end of the valid records in the last segment.
    offset: u64,
    is_torn: bool,
}

impl Wal {
    /// Creates a WAL in `dir`, whose parent directory must exist. Other files in `dir` are kept.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path, metadata: &[u8], options: Options) -> Result<Wal, Error> {
        let dir: &Path = &dir.components().collect::<PathBuf>();
        check_no_wal(&*disk, dir)?;
        make_dir(&*disk, dir)?;

        let name = SegmentName { sequence: 0, first_index: 0 };
        let path = dir.join(name.file_name() + ".tmp");
        let file = disk.open(&path, OpenMode::CreateIfMissing(0o600)).context("create", &path)?;
        lock(&*file, &path)?;
        // Another process may have finished a WAL before this one got the lock.
        check_no_wal(&*disk, dir)?;

        file.set_len(0).context("truncate", &path)?;
        file.allocate(options.segment_bytes).context("preallocate", &path)?;
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        encoder.metadata(metadata);
        encoder.snapshot(&WalSnapshot::default());
        file.write_at(encoder.bytes(), 0).context("write", &path)?;
        file.sync_all().context("sync", &path)?;

        let segment = Segment { name, path: path_of(dir, name), file };
        disk.rename(&path, &segment.path).context("rename", &path)?;
        disk.sync_dir(dir).context("sync", dir)?;

        let metadata = Bytes::copy_from_slice(metadata);
        Self::assemble(disk, dir, options, metadata, encoder, segment)
    }

    fn assemble(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
        metadata: Bytes,
        mut encoder: Encoder,
        segment: Segment,
    ) -> Result<Wal, Error> {
        let offset = encoder.bytes().len() as u64;
        encoder.clear(KEPT_BUFFER);
        let space = Space::new(disk.clone(), dir.to_owned(), options.segment_bytes);
        let blocks = segment.blocks(offset)?;
        let reserved = space.set_tail(segment.path.clone(), offset, None);
        segment.zero_ahead(offset, reserved.min(options.segment_bytes))?;
        let wal = Wal {
            disk,
            dir: dir.to_owned(),
            options,
            metadata,
            hard_state: HardState::default(),
            last_index: 0,
            encoder,
            blocks,
            written: WrittenEnd::new((segment.name, offset)),
            tail_handle: TailHandle::new(TailSegment::new(&segment.path, &segment.file)),
            segments: VecDeque::from([segment]),
            pending_release: None,
            offset,
            space,
            reserved,
            durable_commit: 0,
            poisoned: false,
        };
        wal.assert_invariants();
        Ok(wal)
    }

    /// Opens the WAL for appending, and returns its contents after the snapshot `from`.
    ///
    /// This locks all segments from the one that contains `from` onwards. If the last segment ends in a torn write, it
    /// is copied to `<segment>.broken` and the torn write is removed. A WAL that fails validation is not modified.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        from: LogPosition,
        options: Options,
    ) -> Result<(Wal, Replayed), Error> {
        Self::open_visiting(disk, dir, from, options, &mut |_| {})
    }

    /// Like [`Wal::open`], but calls `on_entry` after each entry is read, with all entries that are collected so far.
    /// It may discard payloads that the caller does not need, so that they are never all in memory.
    pub fn open_visiting(
        disk: Arc<dyn Disk>,
        dir: &Path,
        from: LogPosition,
        options: Options,
        on_entry: &mut dyn FnMut(&mut [Entry]),
    ) -> Result<(Wal, Replayed), Error> {
        let (locked, replayed) = Self::lock_and_read(disk, dir, from, on_entry)?;
        let (wal, repaired) = Self::open_locked(locked, options)?;
        Ok((wal, Replayed { repaired, ..replayed }))
    }

    /// The first half of [`Wal::open_visiting`], which changes no file.
    pub fn lock_and_read(
        disk: Arc<dyn Disk>,
        dir: &Path,
        from: LogPosition,
        on_entry: &mut dyn FnMut(&mut [Entry]),
    ) -> Result<(LockedWal, Replayed), Error> {
        let names = select(&*disk, dir, from.index)?;
        let mut replay = Replay::new(from, &names);
        replay.on_entry = Some(on_entry);
        let mut segments = VecDeque::with_capacity(names.len());
        for name in &names {
            let path = path_of(dir, *name);
            let file = disk.open(&path, OpenMode::ReadWrite).context("open", &path)?;
            lock(&*file, &path)?;
            segments.push_back(Segment { name: *name, path, file });
        }
        for (position, segment) in segments.iter().enumerate() {
            replay.segment(&*segment.file, &segment.path, position + 1 == segments.len())?;
        }
        replay.check_snapshot()?;

        let locked = LockedWal {
            disk,
            dir: dir.to_owned(),
            segments,
            metadata: replay.result.metadata.clone(),
            hard_state: replay.result.hard_state,
            last_index: replay.last_index,
            crc: replay.crc,
            offset: replay.offset,
            is_torn: replay.result.torn,
        };
        Ok((locked, replay.result))
    }

    /// The second half of [`Wal::open_visiting`]. Also returns the path of the `.broken` copy, if it removed a torn write.
    pub fn open_locked(locked: LockedWal, options: Options) -> Result<(Wal, Option<PathBuf>), Error> {
        let LockedWal { disk, dir, segments, metadata, hard_state, last_index, crc, offset, is_torn } =
            locked;
        let Some(tail) = segments.back() else {
            return Err(Error::NoSegments { dir });
        };

        spare::remove_leftovers(&*disk, &dir);
        let copy = is_torn.then(|| repair::keep_copy(&*disk, &*tail.file, &tail.path)).transpose()?;
        repair::zero_to_end(&*tail.file, &tail.path, offset, options.segment_bytes)?;
        let blocks = tail.blocks(offset)?;

        let space = Space::new(disk.clone(), dir.clone(), options.segment_bytes);
        let reserved = space.set_tail(tail.path.clone(), offset, None);
        tail.zero_ahead(offset, reserved.min(options.segment_bytes))?;
        let mut wal = Wal {
            disk,
            dir,
            options,
            metadata,
            hard_state,
            last_index,
            encoder: Encoder::new(crc),
            blocks,
            written: WrittenEnd::new((tail.name, offset)),
            tail_handle: TailHandle::new(TailSegment::new(&tail.path, &tail.file)),
            segments,
            pending_release: None,
            offset,
            space,
            reserved,
            durable_commit: 0,
            poisoned: false,
        };
        if wal.offset == 0 {
            // A crash left the last segment without its initial CRC and metadata records. Write them, so that a replay
            // can start at this segment.
            wal.encode_head();
            wal.write()?;
            wal.sync()?;
        }
        wal.assert_invariants();
        Ok((wal, copy))
    }

    /// Appends a batch with a single write. It is durable after [`Wal::sync`]; see [`Appended`]. A batch that changes
    /// only the commit index need not be durable, so it is buffered until the next write or fsync.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<Appended, Error> {
        self.check()?;
        let hard_state = batch.hard_state.filter(|state| !state.is_empty());
        let vote = |state: &HardState| (state.term, state.vote);
        let voted = hard_state.is_some_and(|state| vote(&state) != vote(&self.hard_state));
        let needs_sync = voted || !batch.entries.is_empty();
        for entry in
            cpu_cache::ahead(batch.entries, ENTRIES_AHEAD, |entry| cpu_cache::prefetch(&entry.data[..]))
        {
            self.encoder.entry(entry);
            self.last_index = entry.index;
        }
        if let Some(state) = hard_state {
            self.encoder.state(&state);
            self.hard_state = state;
        }
        if !needs_sync {
            return Ok(Appended { needs_sync: false, bytes: 0, cut: None });
        }
        let bytes = self.write()?;
        let cut =
            if bytes > 0 && self.offset >= self.options.segment_bytes { Some(self.cut()?) } else { None };
        Ok(Appended { needs_sync: cut.is_none(), bytes, cut })
    }

    /// Returns the size of the records that are appended but not yet written. They change only the commit index.
    pub fn buffered_bytes(&self) -> u64 {
        self.encoder.bytes().len() as u64
    }

    /// Makes all appended records durable.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.check()?;
        self.write()?;
        assert_eq!(self.buffered_bytes(), 0, "an fsync would miss buffered records");
        if !self.options.no_sync {
            let tail = self.tail_segment();
            let result = tail.file.sync_data().context("sync", &tail.path);
            self.guard(result)?;
        }
        self.durable_commit = self.hard_state.commit;
        self.release_if_committed();
        Ok(())
    }

    /// Returns the commit index as of the last [`Wal::sync`], or 0 before the first.
    pub fn durable_commit(&self) -> u64 {
        self.durable_commit
    }

    /// Writes the buffered records without an fsync. They then survive the end of the process, but not a power failure.
    pub fn flush(&mut self) -> Result<(), Error> {
        self.check()?;
        self.write()?;
        Ok(())
    }

    /// Writes and fsyncs a snapshot record. The WAL can then be replayed from that snapshot.
    pub fn save_snapshot(&mut self, snapshot: &WalSnapshot) -> Result<(), Error> {
        self.check()?;
        let index = snapshot.position.index;
        if index > 0 && snapshot.conf_state.is_none() {
            return Err(Error::MissingConfState { index });
        }
        self.encoder.snapshot(snapshot);
        self.last_index = self.last_index.max(index);
        self.write()?;
        self.sync()
    }

    /// Closes the open segment although it is not full, and returns the name of the new one.
    pub fn start_segment(&mut self) -> Result<SegmentName, Error> {
        self.check()?;
        self.write()?;
        self.cut()?;
        Ok(self.tail_segment().name)
    }

    /// Unlocks the segments that a replay from `index` does not need, so that they can be purged. The last segment that
    /// starts before `index` and all later segments stay locked.
    ///
    /// Call this after [`Wal::save_snapshot`]. A restart ignores a snapshot above the stored commit index and needs the
    /// older segments, so they stay locked until the fsync that commits the snapshot.
    pub fn release_to(&mut self, index: u64) {
        self.pending_release = Some(index);
        self.release_if_committed();
    }

    fn release_if_committed(&mut self) {
        let is_committed = |index: &mut u64| self.last_index.min(*index) <= self.hard_state.commit;
        let Some(index) = self.pending_release.take_if(is_committed) else { return };

        let first_above = self.segments.iter().position(|segment| segment.name.first_index >= index);
        let kept_from = first_above.unwrap_or(self.segments.len()).saturating_sub(1);
        self.segments.drain(..kept_from);

        self.assert_invariants();
        assert!(
            kept_from == 0 || self.segments[0].name.first_index < index,
            "a segment that a restart needs was released"
        );
    }

    /// Returns a worker that prepares disk space for this WAL on another thread.
    pub fn preparer(&self) -> Preparer {
        Preparer::new(self.space.clone())
    }

    /// Sets whether [`Preparer::step_if_needed`] leaves out the zeros, because they cost more than they save under the
    /// current load.
    pub fn skip_zeros(&self, skips: bool) {
        self.space.skip_zeros(skips);
    }

    /// Returns a worker that verifies the segments on another thread.
    pub fn scrubber(&self) -> Scrubber {
        Scrubber::new(self.disk.clone(), self.dir.clone(), self.written.clone())
    }

    /// Returns a handle through which another thread can examine the last segment.
    pub fn tail_handle(&self) -> TailHandle {
        self.tail_handle.clone()
    }

    /// Fsyncs and closes the WAL, and removes the file that was being prepared as the next segment.
    pub fn close(mut self) -> Result<(), Error> {
        self.sync()?;
        self.space.close()
    }

    /// Returns the payload of the WAL's metadata record.
    pub fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    /// Returns the index of the last entry written, or of a later snapshot record if that is higher.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Returns the last hard state that was appended.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the name of the open segment and the offset at which its records end.
    pub fn position(&self) -> (SegmentName, u64) {
        (self.tail_segment().name, self.offset)
    }

    /// Returns whether an earlier failure has made the WAL unusable.
    pub fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    /// Checks the state after each change to the list of segments. No content of a file can violate these conditions:
    /// opening reports a gap between segments as an error, and writes missing initial records.
    fn assert_invariants(&self) {
        assert!(!self.segments.is_empty(), "the open segment was released");
        for (older, newer) in self.segments.iter().zip(self.segments.iter().skip(1)) {
            assert_eq!(
                older.name.sequence.wrapping_add(1),
                newer.name.sequence,
                "the locked segments have a gap"
            );
        }

        assert!(self.offset > 0, "the open segment lacks its initial records");
        assert!(block_end(self.offset) <= self.reserved, "records lie outside the reserved space");
        assert_eq!(self.written.get(), self.position(), "a scrub would read to the wrong offset");
    }

    fn check(&self) -> Result<(), Error> {
        if self.poisoned { Err(Error::Poisoned { dir: self.dir.clone() }) } else { Ok(()) }
    }

    /// Returns `result`. If it is an error, also marks the WAL as poisoned, so that all further writes are rejected.
    fn guard<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        self.poisoned |= result.is_err();
        result
    }

    fn tail_segment(&self) -> &Segment {
        self.segments.back().expect("the open segment is never released")
    }

    /// Writes the encoder's buffered frames after the last record.
    fn write(&mut self) -> Result<u64, Error> {
        assert!(!self.poisoned, "the WAL is written after a failed write or fsync");
        let bytes = self.buffered_bytes();
        if bytes == 0 {
            return Ok(0);
        }
        let end = block_end(self.offset + bytes);
        if end > self.reserved {
            self.reserved = self.space.reserve(end);
        }
        assert!(end <= self.reserved, "preallocation could overwrite these records with zeros");
        let tail = self.segments.back().expect("the open segment is never released");
        let written = self.blocks.append(&*tail.file, self.encoder.bytes(), self.offset);
        let result = written.context("write", &tail.path);
        self.guard(result)?;
        self.offset += bytes;
        self.written.set(self.position());
        self.encoder.clear(KEPT_BUFFER);
        Ok(bytes)
    }

    fn encode_head(&mut self) {
        self.encoder.crc_record();
        self.encoder.metadata(&self.metadata);
        if !self.hard_state.is_empty() {
            self.encoder.state(&self.hard_state);
        }
    }

    /// Closes the open segment and starts a new one. Afterwards, all appended records are durable.
    fn cut(&mut self) -> Result<PathBuf, Error> {
        let result = self.try_cut();
        self.guard(result)
    }

    fn try_cut(&mut self) -> Result<PathBuf, Error> {
        assert_eq!(self.buffered_bytes(), 0, "a segment is closed before its last records are written");
        self.space.end_tail();
        let tail = self.tail_segment();
        tail.file.set_len(self.offset).context("truncate", &tail.path)?;
        self.sync()?;

        let spare = self.space.take_spare()?;
        self.encode_head();
        spare.file.avoid_cache();
        self.blocks.append(&*spare.file, self.encoder.bytes(), 0).context("write", &spare.path)?;
        let head_len = self.encoder.bytes().len() as u64;
        self.encoder.clear(KEPT_BUFFER);
        if !self.options.no_sync {
            spare.file.sync_data().context("sync", &spare.path)?;
        }
        let name =
            SegmentName { sequence: self.tail_segment().name.sequence + 1, first_index: self.last_index + 1 };
        let path = path_of(&self.dir, name);
        self.disk.rename(&spare.path, &path).context("rename", &spare.path)?;
        self.disk.sync_dir(&self.dir).context("sync", &self.dir)?;

        self.segments.push_back(Segment { name, path: path.clone(), file: spare.file.clone() });
        self.tail_handle.set(TailSegment::new(&path, &spare.file));
        self.offset = head_len;
        self.written.set(self.position());
        self.reserved = self.space.set_tail(path.clone(), head_len, Some(spare));
        self.assert_invariants();
        Ok(path)
    }
}

fn check_no_wal(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    if exists(disk, dir)? { Err(Error::Exists { dir: dir.to_owned() }) } else { Ok(()) }
}

/// Creates `dir` if it is missing, and makes its name durable.
fn make_dir(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    use std::io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};

    let existed = disk.exists(dir).context("look up", dir)?;
    disk.create_dir_all(dir, 0o700).context("create", dir)?;

    let parent = disk.parent_of(dir);
    match disk.sync_dir(&parent) {
        // The parent of a mount point may be unreadable, or on a file system without fsync.
        Err(error)
            if existed && matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) =>
        {
            Ok(())
        }
        synced => synced.context("sync", &parent),
    }
}

fn lock(file: &dyn File, path: &Path) -> Result<(), Error> {
    match file.try_lock(LockKind::OfdExclusive).context("lock", path)? {
        true => Ok(()),
        false => Err(Error::Locked { path: path.to_owned() }),
    }
}
