//! Handles blocks that the disk cannot read. File I/O fails on them with `EIO`, and a memory map with `SIGBUS`.

use std::io;

use crate::{DIRECT_BLOCK_LEN, File, is_media_error};

/// How long the message about a `SIGBUS` may wait for a full pipe.
const WRITE_TIMEOUT_SECONDS: u32 = 3;

const BUS_ERROR_MESSAGE: &str = "SIGBUS: a mapped file cannot be read. The disk probably has a read error in the \
    database, or the file was truncated. Check the kernel log, and start the member again: it then tries to repair itself\n";

/// Like [`File::read_at`], but returns zeros for unreadable blocks. The caller must verify a checksum of what it uses.
pub fn read_or_zeros(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    match file.read_at(buffer, offset) {
        Err(error) if is_media_error(&error) => {}
        result => return result,
    }

    let len = file.len()?.saturating_sub(offset).min(buffer.len() as u64) as usize;
    let mut filled = 0;
    while filled < len {
        let position = offset + filled as u64;
        let end = len.min(filled + (DIRECT_BLOCK_LEN - position % DIRECT_BLOCK_LEN) as usize);
        let block = &mut buffer[filled..end];
        match file.read_at(block, position) {
            Ok(count) => block[count..].fill(0),
            Err(error) if is_media_error(&error) => block.fill(0),
            Err(error) => return Err(error),
        }
        filled = end;
    }
    Ok(len)
}

/// Makes the process explain a `SIGBUS` on standard error before the signal ends it.
pub fn explain_bus_errors() {
    extern "C" fn handle(signal: libc::c_int) {
        // SAFETY: these calls are async-signal-safe, and the message is static.
        unsafe {
            // The server ignores this signal, as etcd does.
            libc::signal(libc::SIGALRM, libc::SIG_DFL);
            libc::alarm(WRITE_TIMEOUT_SECONDS);
            libc::write(libc::STDERR_FILENO, BUS_ERROR_MESSAGE.as_ptr().cast(), BUS_ERROR_MESSAGE.len());
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
    }

    // SAFETY: the handler touches no state of the process.
    unsafe { libc::signal(libc::SIGBUS, handle as extern "C" fn(libc::c_int) as libc::sighandler_t) };
}
