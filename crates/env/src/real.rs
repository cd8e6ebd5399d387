//! The implementations of the disk, clock and randomness traits that use the operating system.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::fs::FlockOperation;
use rustix::process::{Resource, Rlimit};

use crate::{Clock, DirEntry, Disk, File, LockKind, Mapping, OpenMode, Random, is_unavailable, platform};

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::CreateIfMissing(bits) => options.write(true).create(true).truncate(false).mode(bits),
            OpenMode::CreateNew(bits) => options.write(true).create_new(true).mode(bits),
            OpenMode::Truncate(bits) => options.write(true).create(true).truncate(true).mode(bits),
        };
        Ok(Arc::new(RealFile { file: options.open(path)? }))
    }

    fn create_dir_all(&self, path: &Path, permissions: u32) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(permissions).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                // Another thread has just purged or renamed the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let is_dir = metadata.is_dir();
            let len = if is_dir { 0 } else { metadata.len() };
            entries.push(DirEntry { name: entry.file_name().to_string_lossy().into_owned(), is_dir, len });
        }
        entries.sort();
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }
}

struct RealFile {
    file: fs::File,
}

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Direct I/O is unsupported or needs a larger alignment, or a short read at the end of the file has
                // left the offset unaligned. Continue through the page cache.
                Err(error) if is_unavailable(&error) && platform::disable_direct_io(&self.file)? => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.file.write_all_at(bytes, offset) {
            // The file system accepted the `O_DIRECT` flag, but does not support direct I/O or needs a larger
            // alignment. Retry the write through the page cache.
            Err(error) if is_unavailable(&error) && platform::disable_direct_io(&self.file)? => {
                self.file.write_all_at(bytes, offset)
            }
            result => result,
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.len()? >= len {
            return Ok(());
        }
        platform::allocate(&self.file, len)
    }

    fn write_out(&self) -> io::Result<()> {
        platform::write_out(&self.file)
    }

    fn start_write_out(&self) -> io::Result<()> {
        platform::start_write_out(&self.file)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let here = self.file.metadata()?;
        match fs::metadata(path) {
            Ok(there) => Ok((there.dev(), there.ino()) == (here.dev(), here.ino())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn has_name(&self) -> bool {
        !self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }

    fn is_open_elsewhere(&self) -> Option<bool> {
        platform::is_open_elsewhere(&self.file)
    }

    fn avoid_cache(&self) {
        platform::enable_direct_io(&self.file);
    }

    fn try_lock(&self, kind: LockKind) -> io::Result<bool> {
        let flock = |operation| lock_acquired(rustix::fs::flock(&self.file, operation));
        match kind {
            LockKind::FlockExclusive => flock(FlockOperation::NonBlockingLockExclusive),
            LockKind::FlockShared => flock(FlockOperation::NonBlockingLockShared),
            LockKind::OfdExclusive => match platform::ofd_lock(&self.file) {
                Some(result) => result,
                None => flock(FlockOperation::NonBlockingLockExclusive),
            },
        }
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        // SAFETY: the mapping is only read through `Mapping::slice`, whose contract restricts callers to bytes that are
        // inside the file and are not being written. Other processes do not write, because the file's owner holds its
        // lock.
        let map = unsafe { memmap2::MmapOptions::new().len(len).map(&self.file)? };
        // With `MADV_RANDOM`, a page fault loads only the page that was accessed, and not its neighbours as well.
        let _ = map.advise(memmap2::Advice::Random);
        Ok(Arc::new(RealMapping { map }))
    }
}

/// Returns whether this process has a limit on its address space.
pub fn is_address_space_limited() -> bool {
    resource_limit(Resource::As).is_some_and(|limit| limit.current.is_some())
}

/// Returns a limit of this process, or `None` if the call is refused. rustix's `getrlimit` assumes that it never is.
pub fn resource_limit(resource: Resource) -> Option<Rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid for one `rlimit`.
    if unsafe { libc::getrlimit(resource as _, &raw mut limit) } != 0 {
        return None;
    }

    let finite = |value: libc::rlim_t| (value != libc::RLIM_INFINITY).then_some(value as _);
    Some(Rlimit { current: finite(limit.rlim_cur), maximum: finite(limit.rlim_max) })
}

fn lock_acquired(result: rustix::io::Result<()>) -> io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

struct RealMapping {
    map: memmap2::Mmap,
}

impl Mapping for RealMapping {
    fn len(&self) -> usize {
        self.map.len()
    }

    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        &self.map[offset..offset + len]
    }

    fn release_resident(&self) {
        /// Other threads of the process cannot map memory during a call, so each call is kept short.
        const STEP_BYTES: usize = 64 << 20;

        for start in (0..self.map.len()).step_by(STEP_BYTES) {
            let len = STEP_BYTES.min(self.map.len() - start);
            // SAFETY: the mapping is shared, file-backed and never written through, so dropped pages are read back from
            // the file with the same contents.
            let _ =
                unsafe { self.map.unchecked_advise_range(memmap2::UncheckedAdvice::DontNeed, start, len) };
        }
    }

    fn will_need(&self, offset: usize, len: usize) {
        /// Linux ignores the part of a request that exceeds the device's largest transfer, which is rarely below this.
        const MAX_REQUEST_BYTES: usize = 256 << 10;

        let end = offset.saturating_add(len).min(self.map.len());
        for start in (offset..end).step_by(MAX_REQUEST_BYTES) {
            let _ =
                self.map.advise_range(memmap2::Advice::WillNeed, start, MAX_REQUEST_BYTES.min(end - start));
        }
    }

    fn cached_blocks(&self, offset: usize, block_bytes: usize) -> u64 {
        if !platform::may_call("mincore") {
            return 0;
        }

        let page_bytes = page_bytes();
        let len = self.map.len().saturating_sub(offset).min(64 * block_bytes);
        let mut pages = vec![0_u8; len.div_ceil(page_bytes)];
        let start = self.map.as_ptr().wrapping_add(offset).cast_mut();
        // SAFETY: the kernel checks the range, and `pages` has one byte for each page in it.
        if unsafe { libc::mincore(start.cast(), len, pages.as_mut_ptr().cast()) } != 0 {
            return 0;
        }

        let is_cached = |block: &usize| {
            let range = block * block_bytes / page_bytes..((block + 1) * block_bytes).div_ceil(page_bytes);
            pages[range].iter().all(|state| state & 1 == 1)
        };
        (0..len / block_bytes).filter(is_cached).fold(0, |bits, block| bits | 1 << block)
    }

    fn lock(&self, len: usize) -> io::Result<()> {
        self.extend_lock(0, len)
    }

    fn extend_lock(&self, locked: usize, len: usize) -> io::Result<()> {
        let end = len.min(self.map.len());
        let start = locked.min(end);
        let added = &self.map[start - start % page_bytes()..end];
        // SAFETY: the range is inside the mapping, which lives as long as `self`. Locking does not change its contents.
        Ok(unsafe { rustix::mm::mlock(added.as_ptr().cast_mut().cast(), added.len()) }?)
    }

    fn unlock(&self) {
        // Ignore errors. If unlocking fails, the pages merely stay in memory for longer.
        // SAFETY: the same as in `lock`.
        let _ = unsafe { rustix::mm::munlock(self.map.as_ptr().cast_mut().cast(), self.map.len()) };
    }
}

fn page_bytes() -> usize {
    // SAFETY: `sysconf` has no preconditions.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// The operating system's clock.
#[derive(Clone, Copy, Debug)]
pub struct RealClock {
    start: Instant,
}

impl Default for RealClock {
    fn default() -> Self {
        Self { start: Instant::now() }
    }
}

impl Clock for RealClock {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn unix(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

/// Random bits from the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsRandom;

impl Random for OsRandom {
    fn next_u64(&mut self) -> u64 {
        let mut bytes = [0; 8];
        if let Err(error) = platform::fill_random(&mut bytes) {
            panic!("cannot get random bytes from the operating system: {error}");
        }
        u64::from_ne_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_exclude_a_second_open_of_the_same_process() {
        let dir = tempfile::tempdir().unwrap();
        for kind in [LockKind::FlockExclusive, LockKind::OfdExclusive] {
            let path = dir.path().join(format!("{kind:?}"));
            let first = RealDisk.open(&path, OpenMode::CreateNew(0o600)).unwrap();
            let second = RealDisk.open(&path, OpenMode::ReadWrite).unwrap();
            assert!(first.try_lock(kind).unwrap());
            assert!(!second.try_lock(kind).unwrap(), "{kind:?}");
            drop(first);
            assert!(second.try_lock(kind).unwrap(), "{kind:?}");
        }
    }

    #[test]
    fn a_map_shows_later_writes() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("f"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(b"before", 0).unwrap();
        let map = file.map(1 << 20).unwrap();
        file.write_at(b"after!", 0).unwrap();
        map.release_resident();
        // SAFETY: the file has six bytes, and there are no concurrent writes.
        assert_eq!(unsafe { map.slice(0, 6) }, b"after!");
        map.lock(file.len().unwrap() as usize).unwrap();
        map.unlock();
    }

    #[test]
    fn a_directory_can_be_listed_while_its_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths: Vec<_> = (0..1000).map(|number| dir.path().join(number.to_string())).collect();
        paths.iter().for_each(|path| fs::write(path, "").unwrap());

        let remover = std::thread::spawn(move || paths.iter().try_for_each(fs::remove_file));
        while !remover.is_finished() {
            RealDisk.list(dir.path()).unwrap();
        }
        assert_eq!(RealDisk.list(dir.path()).unwrap(), []);
    }
}
