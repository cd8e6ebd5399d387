//! Direct I/O, preallocation, write-back and locks.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, IFlags, OFlags, StatVfsMountFlags};

use crate::is_unavailable;

/// Turns on direct I/O. If that is unsupported, the file keeps using the page cache.
pub(crate) fn enable_direct_io(file: &File) {
    let _ =
        rustix::fs::fcntl_getfl(file).and_then(|flags| rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT));
}

/// Turns off direct I/O. Returns whether it was on.
pub(crate) fn disable_direct_io(file: &File) -> io::Result<bool> {
    let flags = rustix::fs::fcntl_getfl(file)?;
    if flags.contains(OFlags::DIRECT) {
        rustix::fs::fcntl_setfl(file, flags - OFlags::DIRECT)?;
        return Ok(true);
    }
    Ok(false)
}

/// Extends the file to `len` bytes, and reserves the disk space if the file system can.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len).map_err(io::Error::from) {
        // tmpfs abandons the allocation whenever a profiler signal arrives, and a retry would start from the beginning.
        Err(error) if is_unavailable(&error) || error.kind() == io::ErrorKind::Interrupted => {
            file.set_len(len)
        }
        result => result,
    }
}

/// Writes the file's dirty pages to the device, without flushing the device's cache.
pub(crate) fn write_out(file: &File) -> io::Result<()> {
    sync_file_range(file, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER)
}

/// Waits for the pages that are being written, and then starts to write the dirty ones.
pub(crate) fn start_write_out(file: &File) -> io::Result<()> {
    sync_file_range(file, libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE)
}

/// Does nothing if the call or these flags are unavailable. gVisor, for example, refuses only some combinations.
fn sync_file_range(file: &File, flags: libc::c_uint) -> io::Result<()> {
    const PAST_THE_END: i64 = i64::MAX / 2;

    let call_from = |offset| {
        // A length of 0 means the rest of the file.
        // SAFETY: the call takes only integers, and the descriptor is open.
        match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, 0, flags) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    };

    // The kernel reports a failed write only once, so the final fsync would miss an error that is ignored here. A refusal,
    // unlike such an error, recurs for a range without pages.
    match call_from(0) {
        Err(error) if is_unavailable(&error) && call_from(PAST_THE_END).is_err() => Ok(()),
        result => result,
    }
}

/// Returns whether each write to a new file in `dir` is known to wait for the disk, because of the mount option `sync` or
/// of `chattr +S`.
pub fn writes_synchronously(dir: &Path) -> bool {
    let Ok(dir) = File::open(dir) else { return false };

    rustix::fs::fstatvfs(&dir).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::SYNCHRONOUS))
        || rustix::fs::ioctl_getflags(&dir).is_ok_and(|flags| flags.contains(IFlags::SYNC))
}

/// Takes an open file description (OFD) lock on the whole file, and returns whether it was free. Returns `None` if
/// such locks are unavailable.
///
/// rustix 1 offers only process-wide `fcntl` locks, which are released when the process closes any handle of the file.
pub(crate) fn ofd_lock(file: &File) -> Option<io::Result<bool>> {
    let request = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open for the duration of the call and the kernel only reads the
    // fully initialised `flock` structure that F_OFD_SETLK expects.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const request) };
    if result == 0 {
        return Some(Ok(true));
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EAGAIN | libc::EACCES) => Some(Ok(false)),
        _ if is_unavailable(&error) => None,
        _ => Some(Err(error)),
    }
}

/// Returns a path that opens `file` in this process, even if the file has no name.
pub fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
