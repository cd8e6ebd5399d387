//! Prepares WAL space in the background, by writing zeros ahead of the write position and creating the next segment.
//!
//! An fsync of blocks that were only preallocated must also commit the file system's journal, which takes further writes
//! and time. A [`Preparer`] runs on a thread that the caller provides, and writes zeros in small steps. It first fills the
//! open segment, and then a spare file, `{0,1}.tmp`, which becomes the next segment. The preparer is optional: without it,
//! the WAL writer preallocates each new segment when it starts that segment.
//!
//! Invariants:
//! - The WAL writer only writes below `Tail::reserved`, and the preparer only at or above it. This boundary is read and
//!   moved under the lock, so zeros never overwrite a record. Both write whole blocks.
//! - Zeros are only written over bytes that are already zero, so a crash at any point leaves the same WAL.
//! - The preparer fsyncs through its own file handle, so that the WAL's handle still reports any writeback error that
//!   affects its records.
//! - A leftover spare file is removed at the start, or truncated before use, so its contents do not matter.
//!
//! **Source**: etcd `server/storage/wal/file_pipeline.go` for the file names and locks.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use env::{DIRECT_BLOCK_LEN, Disk, File, LockKind, OpenMode};

use crate::blocks::{AlignedBuffer, block_end};
use crate::error::{Context, Error};

/// The maximum number of zero bytes that the background `Preparer` writes in one step. It holds a lock that the WAL
/// writer needs, so this bounds how long the writer can be blocked.
const MAX_STEP_LEN: u64 = 256 << 10;
/// The WAL writer reserves space in the open segment before it writes there, so that the background `Preparer` does not
/// overwrite its records with zeros. It reserves up to this many bytes ahead, so that it rarely needs the lock.
const MAX_RESERVE_LEN: u64 = 1 << 20;
/// The space that the writer adds to its reservation at a time.
const NEXT_RESERVATION_LEN: u64 = 2 * MAX_RESERVE_LEN;
/// The spare files take these names in turn.
const SPARE_NAMES: [&str; 2] = ["0.tmp", "1.tmp"];

/// Frees the space of the spare files that an earlier process has left in `dir`. On a nearly full disk, the next segment
/// needs it. The caller must hold the lock of the last segment.
pub(crate) fn remove_leftovers(disk: &dyn Disk, dir: &Path) {
    for name in SPARE_NAMES {
        // Usually at most one exists. The WAL works even if it stays.
        let _ = disk.remove_file(&dir.join(name));
    }
}

/// Whether a [`Preparer`] has more work to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prepared {
    /// Call [`Preparer::step`] again.
    More,
    /// The open segment and the file for the next segment are both filled with zeros. Call [`Preparer::step`] again
    /// after the WAL has started a new segment.
    Done,
}

/// Prepares disk space for a [`crate::Wal`]. It can be sent to another thread, and may outlive the WAL.
pub struct Preparer {
    space: Arc<Space>,
    zeros: AlignedBuffer,
}

/// The state shared by the thread that writes the WAL and the [`Preparer`], which fills WAL space with zeros in the
/// background.
pub(crate) struct Space {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    state: Mutex<State>,
    /// See [`crate::Wal::skip_zeros`].
    skips_zeros: AtomicBool,
}

#[derive(Default)]
struct State {
    tail: Option<Tail>,
    spare: Option<Spare>,
    spares_made: u64,
    closed: bool,
}

/// What the [`Preparer`] needs to know to fill the unused part of the open segment with zeros.
struct Tail {
    path: PathBuf,
    /// The file handle through which the [`Preparer`] writes zeros. It is separate from the WAL writer's handle.
    filler: Option<Arc<dyn File>>,
    /// The WAL writer only writes below this offset. The offset may exceed the segment size, because the last record of
    /// a segment can extend beyond that size.
    reserved: u64,
    /// The offset up to which zeros have been written.
    zeroed: u64,
}

/// The file that will become the next segment.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    /// The handle that holds the file lock. The WAL takes it over when this file becomes the open segment.
    pub(crate) file: Arc<dyn File>,
    filler: Option<Arc<dyn File>>,
    zeroed: u64,
}

/// A file to which zeros were written and that still needs an fsync.
struct Filled {
    file: Arc<dyn File>,
    path: PathBuf,
}

impl Preparer {
    pub(crate) fn new(space: Arc<Space>) -> Self {
        let step_len = block_end(space.segment_bytes / 128).clamp(DIRECT_BLOCK_LEN, MAX_STEP_LEN);
        Self { space, zeros: AlignedBuffer::zeroed(step_len as usize) }
    }

    /// [`Preparer::step_if_needed`] keeps ahead of the writer if it is called whenever the WAL has grown by this much.
    pub const INTERVAL_BYTES: u64 = MAX_RESERVE_LEN;

    /// Like [`Preparer::step`], but is done once the next segment's file exists and the space that the writer will
    /// reserve next is filled. It fills nothing while [`crate::Wal::skip_zeros`] is in effect.
    pub fn step_if_needed(&mut self) -> Result<Prepared, Error> {
        let mut state = self.space.lock();
        if state.spare.is_none() && state.tail.is_some() {
            // On a full disk, each attempt takes all free space. Make no further one during this segment.
            let made = self.space.make_spare(&mut state.spares_made);
            state.spare = Some(made.inspect_err(|_| state.tail = None)?);
        }
        let is_needed = state.tail.as_ref().zip(state.spare.as_ref()).is_some_and(|(tail, spare)| {
            tail.next().min(self.space.fill_end()) + spare.zeroed < tail.reserved + NEXT_RESERVATION_LEN
        });
        drop(state);

        let is_skipped = self.space.skips_zeros.load(Ordering::Relaxed);
        if is_needed && !is_skipped { self.step() } else { Ok(Prepared::Done) }
    }

    /// Writes and fsyncs one small chunk of zeros, in the open segment or in the file for the next segment. After an
    /// error, no more zeros are written to that file. The WAL itself is not affected.
    pub fn step(&mut self) -> Result<Prepared, Error> {
        let space = self.space.clone();
        let mut state = space.lock();
        if state.closed {
            return Ok(Prepared::Done);
        }
        let end = space.fill_end();
        let filled = if state.tail.as_ref().is_some_and(|tail| tail.next() < end) {
            let result = state.tail.as_mut().map(|tail| tail.fill(&space, self.zeros.bytes()));
            if matches!(result, Some(Err(_))) {
                state.tail = None;
            }
            result.transpose()?
        } else {
            if state.spare.is_none() {
                state.spare = Some(space.make_spare(&mut state.spares_made)?);
            }
            let result = state.spare.as_mut().map(|spare| spare.fill(&space, self.zeros.bytes()));
            if matches!(result, Some(Err(_))) {
                state.spare.as_mut().into_iter().for_each(|spare| spare.zeroed = end);
            }
            result.transpose()?.flatten()
        };
        drop(state);
        match filled {
            None => Ok(Prepared::Done),
            Some(Filled { file, path }) => {
                // Fsync without holding the lock, so that the writer does not have to wait.
                file.sync_data().context("sync", &path)?;
                Ok(Prepared::More)
            }
        }
    }
}

impl Tail {
    fn next(&self) -> u64 {
        self.zeroed.max(self.reserved)
    }

    fn fill(&mut self, space: &Space, zeros: &[u8]) -> Result<Filled, Error> {
        let file = open_filler(&mut self.filler, space, &self.path)?;
        let start = self.next();
        assert!(
            (self.reserved..space.fill_end()).contains(&start),
            "zeros would be written outside the unused space"
        );
        assert_eq!(start, block_end(start), "zeros would share a block with records");

        self.zeroed = (start + zeros.len() as u64).min(space.fill_end());
        file.write_at(&zeros[..(self.zeroed - start) as usize], start).context("write", &self.path)?;
        Ok(Filled { file, path: self.path.clone() })
    }
}

impl Spare {
    fn fill(&mut self, space: &Space, zeros: &[u8]) -> Result<Option<Filled>, Error> {
        if self.zeroed >= space.fill_end() {
            return Ok(None);
        }
        let file = open_filler(&mut self.filler, space, &self.path)?;
        let start = self.zeroed;
        self.zeroed = (start + zeros.len() as u64).min(space.fill_end());
        file.write_at(&zeros[..(self.zeroed - start) as usize], start).context("write", &self.path)?;
        Ok(Some(Filled { file, path: self.path.clone() }))
    }
}

fn open_filler(
    filler: &mut Option<Arc<dyn File>>,
    space: &Space,
    path: &Path,
) -> Result<Arc<dyn File>, Error> {
    if let Some(file) = filler {
        return Ok(file.clone());
    }
    let file = space.disk.open(path, OpenMode::ReadWrite).context("open", path)?;
    file.avoid_cache();
    *filler = Some(file.clone());
    Ok(file)
}

impl Space {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, segment_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            disk,
            dir,
            segment_bytes,
            state: Mutex::default(),
            skips_zeros: AtomicBool::new(false),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore lock poisoning. A panic cannot leave the state half-updated, because it is consistent after every
        // statement.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the offset up to which zeros are written: the segment size, rounded down to whole blocks.
    fn fill_end(&self) -> u64 {
        self.segment_bytes - self.segment_bytes % DIRECT_BLOCK_LEN
    }

    fn reserve_end(&self, wanted: u64) -> u64 {
        let piece = block_end(self.segment_bytes / 32).clamp(DIRECT_BLOCK_LEN, MAX_RESERVE_LEN);
        wanted.next_multiple_of(piece) + piece
    }

    /// Reserves the open segment up to at least offset `wanted` for the WAL writer, so that no zeros are written there
    /// in the background. Returns the offset at which the reserved space ends, which is greater than `wanted`.
    pub(crate) fn reserve(&self, wanted: u64) -> u64 {
        let reserved = self.reserve_end(wanted);
        if let Some(tail) = &mut self.lock().tail {
            tail.reserved = tail.reserved.max(reserved);
        }
        reserved
    }

    /// Makes `path` the open segment, with records up to `offset`. Returns the end of the space reserved for the
    /// writer.
    pub(crate) fn set_tail(&self, path: PathBuf, offset: u64, spare: Option<Spare>) -> u64 {
        let reserved = self.reserve_end(offset);
        let (filler, zeroed) = spare.map_or((None, 0), |spare| (spare.filler, spare.zeroed));
        let previous = self.lock().tail.replace(Tail { path, filler, reserved, zeroed });
        assert!(previous.is_none(), "zeros were still being written to a closed segment");
        reserved
    }

    pub(crate) fn skip_zeros(&self, skips: bool) {
        self.skips_zeros.store(skips, Ordering::Relaxed);
    }

    /// Stops the background [`Preparer`] from writing zeros to the open segment.
    pub(crate) fn end_tail(&self) {
        self.lock().tail = None;
    }

    /// Takes the file that will become the next segment. If the background [`Preparer`] has not created that file yet,
    /// creates it now.
    pub(crate) fn take_spare(&self) -> Result<Spare, Error> {
        let mut state = self.lock();
        assert!(!state.closed, "a closed WAL starts a segment");
        match state.spare.take() {
            Some(spare) => Ok(spare),
            None => self.make_spare(&mut state.spares_made),
        }
    }

    fn make_spare(&self, made: &mut u64) -> Result<Spare, Error> {
        let path = self.dir.join(SPARE_NAMES[*made as usize % SPARE_NAMES.len()]);
        let file = self.disk.open(&path, OpenMode::Truncate(0o600)).context("create", &path)?;
        if !file.try_lock(LockKind::OfdExclusive).context("lock", &path)? {
            return Err(Error::Locked { path });
        }

        if let Err(error) = file.allocate(self.segment_bytes) {
            // A failed attempt keeps the blocks that it got, which were the last free ones.
            let _ = self.disk.remove_file(&path);
            return Err(error).context("preallocate", &path);
        }

        *made += 1;
        Ok(Spare { path, file, filler: None, zeroed: 0 })
    }

    /// Stops the background [`Preparer`], and removes the file that it was preparing as the next segment.
    pub(crate) fn close(&self) -> Result<(), Error> {
        let mut state = self.lock();
        state.closed = true;
        state.tail = None;
        match state.spare.take() {
            Some(spare) => self.disk.remove_file(&spare.path).context("remove", &spare.path),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use env::sim::{Fault, SimDisk};

    use super::*;

    const SEGMENT_BYTES: u64 = 34_000_000;

    fn new_space() -> (Arc<SimDisk>, Arc<Space>, Preparer) {
        let disk = Arc::new(SimDisk::new());
        disk.create_dir_all("wal".as_ref(), 0o700).unwrap();
        let space = Space::new(disk.clone(), "wal".into(), SEGMENT_BYTES);
        (disk, space.clone(), Preparer::new(space))
    }

    /// Returns the end of the writer's reservation.
    fn start_segment(space: &Space) -> u64 {
        space.end_tail();
        let spare = space.take_spare().unwrap();
        space.set_tail(spare.path.clone(), 1, Some(spare))
    }

    #[test]
    fn a_full_disk_gets_one_attempt_per_segment_and_keeps_no_partial_file() {
        let (disk, space, mut preparer) = new_space();
        let mut reserved = start_segment(&space);

        // Creating the file succeeds, and preallocating it fails.
        disk.fail_after(disk.operations() + 2, Fault::DiskFull);
        let error = preparer.step_if_needed().unwrap_err();
        assert!(matches!(error, Error::Io { action: "preallocate", .. }), "{error}");
        assert!(disk.open("wal/1.tmp".as_ref(), OpenMode::ReadWrite).is_err());

        let operations = disk.operations();
        for _ in 0..3 {
            reserved = space.reserve(reserved + 1);
            assert_eq!(preparer.step_if_needed().unwrap(), Prepared::Done);
        }
        assert_eq!(disk.operations(), operations, "the preparer tried again");

        disk.clear_fault();
        start_segment(&space);
        assert_eq!(preparer.step_if_needed().unwrap(), Prepared::More);
        assert!(space.lock().spare.is_some());
    }

    #[test]
    fn skipping_zeros_ends_a_fill_in_progress_but_still_creates_the_next_segment() {
        let (_disk, space, mut preparer) = new_space();
        start_segment(&space);
        assert_eq!(preparer.step_if_needed().unwrap(), Prepared::More);

        space.skip_zeros(true);
        assert_eq!(preparer.step_if_needed().unwrap(), Prepared::Done);
        start_segment(&space);
        assert_eq!(preparer.step_if_needed().unwrap(), Prepared::Done);
        assert!(space.lock().spare.is_some());
        assert_eq!(space.lock().tail.as_ref().unwrap().zeroed, 0);

        space.skip_zeros(false);
        assert_eq!(preparer.step_if_needed().unwrap(), Prepared::More);
    }

    #[test]
    fn zeros_stay_just_ahead_of_the_writer_across_segments() {
        let (_disk, space, mut preparer) = new_space();
        let mut reserved = start_segment(&space);

        while reserved < SEGMENT_BYTES {
            while preparer.step_if_needed().unwrap() == Prepared::More {}
            reserved = space.reserve(reserved + 1);
            assert_eq!(space.lock().tail.as_ref().unwrap().zeroed, reserved.min(space.fill_end()));
        }

        while preparer.step_if_needed().unwrap() == Prepared::More {}
        let zeroed = space.take_spare().unwrap().zeroed;
        assert!((space.reserve_end(1)..SEGMENT_BYTES / 4).contains(&zeroed), "{zeroed}");
    }
}
