//! Reads stdin with a timeout.

use std::io::{self, Read};
use std::time::Duration;

/// Stdin without the standard library's buffer, whose content `poll` cannot see.
#[derive(Default)]
pub struct Unbuffered {
    timeout: Option<Duration>,
}

impl Unbuffered {
    /// From now on, reports the end of the input if nothing arrives for `timeout`.
    pub fn end_after_silence(&mut self, timeout: Duration) {
        self.timeout = Some(timeout);
    }
}

impl Read for Unbuffered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(timeout) = self.timeout
            && !is_readable_within(timeout)?
        {
            return Ok(0);
        }
        Ok(rustix::io::read(io::stdin(), buffer)?)
    }
}

fn is_readable_within(timeout: Duration) -> io::Result<bool> {
    let mut stdin = libc::pollfd { fd: libc::STDIN_FILENO, events: libc::POLLIN, revents: 0 };
    let timeout_millis = timeout.as_millis().try_into().unwrap_or(libc::c_int::MAX);

    // SAFETY: the pointer refers to one initialized `pollfd`, which outlives the call.
    match unsafe { libc::poll(&raw mut stdin, 1, timeout_millis) } {
        -1 => Err(io::Error::last_os_error()),
        ready => Ok(ready > 0),
    }
}
