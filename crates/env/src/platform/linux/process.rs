//! Settings and facts of the whole process.

use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Read as _};
use std::sync::OnceLock;

use rustix::io::Errno;
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::is_unavailable;

/// Fills `bytes` with random data that is suitable for secrets.
pub fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while filled < bytes.len() {
        match getrandom(&mut bytes[filled..], GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(error) if is_unavailable(&error.into()) => return read_urandom(bytes),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Linux before 3.17 lacks `getrandom`. The device stays open, so that a later lack of descriptors does no harm.
fn read_urandom(bytes: &mut [u8]) -> io::Result<()> {
    static DEVICE: OnceLock<File> = OnceLock::new();

    let mut device = match DEVICE.get() {
        Some(device) => device,
        None => {
            let opened = File::open("/dev/urandom")?;
            DEVICE.get_or_init(|| opened)
        }
    };
    device.read_exact(bytes)
}

/// Returns the name of this host, or an empty string if it is unknown.
pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Disables transparent huge pages for this process, unless the kernel refuses.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Returns the signals that only this system has, and that terminate a process by default.
pub fn extra_signals() -> impl Iterator<Item = c_int> {
    std::iter::once(libc::SIGPWR).chain(libc::SIGRTMIN()..=libc::SIGRTMAX())
}

/// Has the kernel kill this process when the thread that started it exits, unless that is unavailable. It may be called
/// between fork and exec.
pub fn die_with_parent() -> io::Result<()> {
    match set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from) {
        Err(error) if is_unavailable(&error) => Ok(()),
        result => result,
    }
}
