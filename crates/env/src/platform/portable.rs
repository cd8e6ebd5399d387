//! The fallback, which uses only POSIX calls. `linux/` documents what each function is for; the comments here say what
//! is different.

use std::ffi::{CStr, c_int, c_void};
use std::fs::File;
use std::io;
use std::net::SocketAddrV4;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{AddressFamily, SocketType};

use super::{LoadedObject, REGISTERS, STACK_BYTES};

/// Discards the enclosed items, because the fallback of [`crate::platform`] is selected.
#[macro_export]
macro_rules! linux_only {
    ($($item:item)*) => {};
}

fn unsupported<T>(what: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, format!("{what} need Linux")))
}

/// Returns no names, because system call filters are not examined.
pub fn forbidden_calls() -> &'static [&'static str] {
    &[]
}

/// Does nothing: only Linux has that call.
pub fn avoid_forbidden_clone3() {}

pub(crate) fn may_call(_: &str) -> bool {
    true
}

/// Does nothing: all writes go through the page cache.
pub(crate) fn enable_direct_io(_: &File) {}

/// Returns `false`, because direct I/O is never on.
pub(crate) fn disable_direct_io(_: &File) -> io::Result<bool> {
    Ok(false)
}

/// Sets the length without reserving disk space.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    file.set_len(len)
}

/// Does nothing: the next fsync writes all dirty pages.
pub(crate) fn write_out(_: &File) -> io::Result<()> {
    Ok(())
}

/// Does nothing, like [`write_out`].
pub(crate) fn start_write_out(_: &File) -> io::Result<()> {
    Ok(())
}

/// Returns `false`, which stands for "not known".
pub fn writes_synchronously(_dir: &Path) -> bool {
    false
}

/// Returns `None`, so that the caller uses `flock`, as etcd does on macOS.
pub(crate) fn ofd_lock(_: &File) -> Option<io::Result<bool>> {
    None
}

/// Returns `None`: there is no way to tell.
pub(crate) fn is_open_elsewhere(_: &File) -> Option<bool> {
    None
}

/// Returns a path under `/dev/fd`. On macOS, opening it duplicates the descriptor.
pub fn descriptor_path(file: &File) -> PathBuf {
    format!("/dev/fd/{}", file.as_raw_fd()).into()
}

/// Does nothing, because `nice` would lower the priority of the whole process.
pub fn lower_thread_priority(_niceness: i32) {}

/// Does nothing: sleeps keep the system's precision.
pub(crate) fn minimise_timer_slack() {}

/// Does nothing: threads keep the system's time slice.
pub(crate) fn set_time_slice(_: Duration) {}

/// Returns the major page faults of the whole process, which include those of this thread.
pub fn major_page_faults() -> u64 {
    // SAFETY: `rusage` contains only integers, so all zeros is a valid value.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for one `rusage`, and the kernel writes nothing else.
    let _ = unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) };
    usage.ru_majflt as u64
}

/// Fills `bytes` from `getentropy`, which returns at most 256 bytes per call.
pub fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    for chunk in bytes.chunks_mut(256) {
        // SAFETY: the pointer and the length describe `chunk`.
        if unsafe { libc::getentropy(chunk.as_mut_ptr().cast(), chunk.len()) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Returns the result of `gethostname`, or an empty string if that fails.
pub fn host_name() -> String {
    let mut name = [0_u8; 256];
    // SAFETY: the pointer and the length describe `name`.
    if unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) } != 0 {
        return String::new();
    }
    CStr::from_bytes_until_nul(&name).unwrap_or_default().to_string_lossy().into_owned()
}

/// Does nothing: only Linux has transparent huge pages.
pub fn disable_huge_pages() {}

/// Returns no signals.
pub fn extra_signals() -> impl Iterator<Item = c_int> {
    std::iter::empty()
}

/// Does nothing: the process outlives a parent that is killed.
pub fn die_with_parent() -> io::Result<()> {
    Ok(())
}

/// Does nothing: keepalive probes and the system's retransmission limit detect a dead peer.
pub fn set_tcp_user_timeout(_socket: impl AsFd, _limit: Duration) {}

/// Creates the socket and then marks it close-on-exec, so a child that starts in between inherits it.
pub fn tcp_socket() -> rustix::io::Result<OwnedFd> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    Ok(socket)
}

/// Always fails.
pub fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    unsupported("abstract socket addresses")
}

/// Always fails.
pub fn send_as_sealed_file(_socket: &UnixDatagram, _name: &str, _bytes: &[u8]) -> io::Result<()> {
    unsupported("sealed memory files")
}

/// Always fails.
pub fn socket_inode(_local: SocketAddrV4, _remote: SocketAddrV4) -> io::Result<Option<u64>> {
    unsupported("socket lookups")
}

/// A pipe between two sockets, which cannot be created.
pub enum SplicePipe {}

impl SplicePipe {
    /// Always fails, so that the caller copies the data.
    pub fn new() -> io::Result<Self> {
        unsupported("transfers without a copy")
    }

    /// Cannot be called.
    pub fn fill(&self, _socket: impl AsFd) -> io::Result<usize> {
        match *self {}
    }

    /// Cannot be called.
    pub fn drain(&self, _socket: impl AsFd, _len: usize) -> io::Result<usize> {
        match *self {}
    }
}

/// The profiler is unavailable. It checks this first, and never calls the functions that sample threads.
pub const CAN_PROFILE: bool = false;

/// Returns 0, which is no thread's ID.
pub fn thread_id() -> i32 {
    0
}

/// Returns `false` without sending a signal.
pub fn interrupt_thread(_thread: i32) -> bool {
    false
}

/// Runs `work`. None of the sampling functions here changes `errno`.
pub fn preserving_errno(work: impl FnOnce()) {
    work();
}

/// Returns zeros.
///
/// # Safety
/// There are no requirements, because the argument is not used.
pub unsafe fn interrupted_registers(_context: *const c_void) -> (u64, [u64; REGISTERS]) {
    (0, [0; REGISTERS])
}

/// Copies nothing.
pub fn copy_stack(_process: u32, _start: u64, _stack: &mut [u8; STACK_BYTES]) -> usize {
    0
}

/// A timer for one thread, which cannot be created.
pub enum ThreadTimer {}

impl ThreadTimer {
    /// Always fails.
    pub fn start(_thread: i32, _period: Duration) -> io::Result<Self> {
        unsupported("timers for single threads")
    }
}

/// Returns no objects, so addresses have no function names.
pub fn loaded_objects() -> Vec<LoadedObject> {
    Vec::new()
}
