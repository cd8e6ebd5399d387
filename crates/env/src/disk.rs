//! The file system interface of the storage engines: positioned I/O, fsync, renames, locks and memory maps.
//!
//! The engines rely on this durability contract, and [`crate::sim::SimDisk`] enforces it:
//! - Written bytes are only guaranteed to survive a crash once `sync_data` or `sync_all` on their file has returned.
//! - Until then, each 512-byte sector of a write may or may not survive.
//! - A new file length (from `set_len`, `allocate` or a write past the end) is durable after the file is synced.
//! - Creating, renaming or removing a file is durable after `sync_dir` on its directory.
//! - After a failed sync the contents of the file are unknown, and the caller must stop using it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Opens a file for reading and writing. A missing file is created with these permission bits, subject to the
    /// umask.
    CreateIfMissing(u32),
    /// Creates a file for reading and writing with these permission bits. Fails if the file exists.
    CreateNew(u32),
    /// Like `CreateIfMissing`, but also truncates an existing file.
    Truncate(u32),
}

/// The kinds of advisory lock that etcd uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    /// An exclusive `flock(2)` lock, used for a writable bolt file.
    FlockExclusive,
    /// A shared `flock(2)` lock, used for a read-only bolt file.
    FlockShared,
    /// An open file description (OFD) write lock on the whole file, used for WAL segments. Falls back to `flock` if the
    /// system does not support OFD locks.
    OfdExclusive,
}

/// One entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The file name without its directory. Names that are not UTF-8 are converted lossily.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// The length in bytes, or 0 for a directory.
    pub len: u64,
}

/// A file system.
pub trait Disk: Send + Sync + 'static {
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Creates a directory and its missing parents with these permission bits.
    fn create_dir_all(&self, path: &Path, permissions: u32) -> io::Result<()>;
    /// Renames a file or directory. An existing file at `to` is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its contents.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the entries of a directory, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Returns whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Fsyncs a directory, which makes earlier creations, renames and removals in it durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the directory that contains `path`, or `.` for a bare file name. Suitable for [`Disk::sync_dir`].
    fn parent_of(&self, path: &Path) -> PathBuf {
        match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            _ => PathBuf::from("."),
        }
    }
}

/// The required alignment of the offset, length and buffer address for direct I/O. See [`File::avoid_cache`].
pub const DIRECT_BLOCK_LEN: u64 = 4096;

/// An open file. All positions are absolute; there is no cursor.
pub trait File: Send + Sync {
    /// Fills `buffer` from `offset` and returns the number of bytes read. A short read happens only at the end of the
    /// file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, extending the file if needed.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns the current length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Preallocates space for `len` bytes, extending the file with zeros. Never shortens the file.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Starts writeback of the file's dirty pages and waits for it (`sync_file_range`). This does not make them
    /// durable.
    ///
    /// A long write calls this periodically, so that its final fsync has little to do and the fsyncs of other files do
    /// not queue behind it. It does nothing if the call is unavailable, and has no effect on overlayfs or FUSE. There,
    /// dirty pages pile up until the next fsync.
    ///
    /// # Errors
    /// Returns the same I/O errors as an fsync. Do not ignore them, because a later fsync might not report them again.
    fn write_out(&self) -> io::Result<()>;
    /// Like [`File::write_out`], but may wait only for the writeback that an earlier call has started.
    fn start_write_out(&self) -> io::Result<()> {
        self.write_out()
    }
    /// Makes the contents and length durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the contents, length and other metadata durable (`fsync`).
    fn sync_all(&self) -> io::Result<()>;
    /// Switches this handle to direct I/O (`O_DIRECT`), which bypasses the page cache. Afterwards, the offset, length
    /// and buffer address of each read and write must be multiples of [`DIRECT_BLOCK_LEN`]. Does nothing if the file
    /// system does not support direct I/O.
    fn avoid_cache(&self);
    /// Tries to lock the file, and returns `false` if another handle holds a conflicting lock. Dropping the file
    /// releases the lock.
    fn try_lock(&self, kind: LockKind) -> io::Result<bool>;
    /// Returns whether `path` still refers to this file. Another process may have removed or replaced it.
    fn is_at(&self, path: &Path) -> io::Result<bool>;
    /// Returns `false` if the file is known to have been removed from every directory. Hard links count as names.
    fn has_name(&self) -> bool;
    /// Returns whether the file is also open through another handle, for example by `cp` or `tar` in another process.
    /// Returns `None` if the system cannot tell. The result may be out of date immediately.
    fn is_open_elsewhere(&self) -> Option<bool>;
    /// Maps the first `len` bytes read-only. Later writes to the file are visible in the mapping. `len` may exceed the
    /// file length, but bytes past the end of the file must not be accessed until the file has grown to include them.
    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>>;
}

/// A read-only memory mapping of a file. Later writes to the file are visible in it.
pub trait Mapping: Send + Sync {
    /// Number of mapped bytes.
    fn len(&self) -> usize;
    /// Whether nothing is mapped.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Returns `len` bytes of the mapping, starting at `offset`.
    ///
    /// # Panics
    /// If the range extends past the end of the mapping.
    ///
    /// # Safety
    /// The range must be inside the file, and it must not be written while the slice is alive. bolt meets this
    /// requirement through copy-on-write: it never writes a page that a reader can reach.
    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8];
    /// Advises the kernel to drop this mapping's resident pages (`MADV_DONTNEED`). They are faulted in again on the
    /// next access. Does nothing if unsupported.
    fn release_resident(&self);
    /// Advises the kernel that a range will be read soon (`MADV_WILLNEED`), so that it is read from disk in one go
    /// instead of page by page. A range that extends past the mapping is not an error.
    fn will_need(&self, offset: usize, len: usize);
    /// Returns a bit for each of the 64 blocks of `block_bytes` that start at `offset`. It is set if the block is known
    /// to be in the page cache, so that accessing it needs no disk read.
    fn cached_blocks(&self, _offset: usize, _block_bytes: usize) -> u64 {
        0
    }
    /// Locks the first `len` bytes in memory (`mlock`). They must be inside the file. Missing pages are read now, and
    /// all stay resident until the mapping is unlocked or dropped. Replaces an earlier lock on this mapping.
    ///
    /// # Errors
    /// If the system's limit on locked memory would be exceeded.
    fn lock(&self, len: usize) -> io::Result<()>;
    /// Like [`Mapping::lock`], if the first `locked` bytes are locked already. Its time depends only on the added length.
    fn extend_lock(&self, _locked: usize, len: usize) -> io::Result<()> {
        self.lock(len)
    }
    /// Undoes [`Mapping::lock`].
    fn unlock(&self);
}
