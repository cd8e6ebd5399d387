//! Moves data from one socket to another without copying it.
//!
//! **Source**: splice(2), pipe(7).

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};

/// The largest pipe that Linux grants an unprivileged process by default.
const PIPE_BYTES: usize = 1 << 20;

/// A pipe that holds data on its way between two non-blocking sockets. It uses two file descriptors.
pub struct SplicePipe {
    reader: OwnedFd,
    writer: OwnedFd,
}

impl SplicePipe {
    /// Creates an empty pipe of 1 MiB. Fails unless the user's `pipe-user-pages-soft` has room for as much again, because
    /// at that limit every new pipe of the user gets only one or two pages.
    pub fn new() -> io::Result<Self> {
        let _headroom = Self::with_capacity(PIPE_BYTES)?;
        Self::with_capacity(PIPE_BYTES)
    }

    fn with_capacity(bytes: usize) -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        fcntl_setpipe_size(&writer, bytes)?;
        Ok(Self { reader, writer })
    }

    /// Moves data from `socket` into the pipe, which must be empty. Returns the number of bytes, or 0 at the end of the stream.
    pub fn fill(&self, socket: impl AsFd) -> io::Result<usize> {
        Ok(splice(socket, None, &self.writer, None, PIPE_BYTES, SpliceFlags::NONBLOCK)?)
    }

    /// Moves at most `len` bytes from the pipe to `socket`, and returns their number.
    pub fn drain(&self, socket: impl AsFd, len: usize) -> io::Result<usize> {
        Ok(splice(&self.reader, None, socket, None, len, SpliceFlags::NONBLOCK)?)
    }
}

#[cfg(test)]
mod tests {
    use rustix::pipe::fcntl_getpipe_size;

    use super::*;

    #[test]
    fn a_pipe_has_its_full_size_or_is_refused() {
        if let Ok(pipe) = SplicePipe::new() {
            assert_eq!(fcntl_getpipe_size(&pipe.writer).unwrap(), PIPE_BYTES);
        }
        assert!(SplicePipe::with_capacity(usize::MAX).is_err());
    }
}
