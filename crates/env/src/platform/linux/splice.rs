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
    /// Creates an empty pipe.
    pub fn new() -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        // If this is refused, the pipe keeps its default size.
        let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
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
