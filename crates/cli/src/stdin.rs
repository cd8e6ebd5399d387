//! Reads stdin with a timeout, or up to a limit.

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

/// A reader that fails if its input exceeds a limit, as a file that was redirected by mistake may.
pub struct Bounded<R> {
    input: io::Take<R>,
    limit_bytes: u64,
}

impl<R: Read> Bounded<R> {
    pub fn new(input: R, limit_bytes: u64) -> Self {
        Self { input: input.take(limit_bytes.saturating_add(1)), limit_bytes }
    }

    pub fn get_mut(&mut self) -> &mut R {
        self.input.get_mut()
    }
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if self.input.limit() == 0 {
            return Err(too_large(self.limit_bytes));
        }
        Ok(count)
    }
}

/// Returns the error for input that exceeds a limit.
pub fn too_large(limit_bytes: u64) -> io::Error {
    let reason = format!("the input has more than {limit_bytes} bytes: check that it is the right file");
    io::Error::new(io::ErrorKind::FileTooLarge, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_read_up_to_the_limit_and_never_cut_short() {
        let read = |len| io::read_to_string(Bounded::new(io::repeat(b'a').take(len), 100));

        assert_eq!(read(100).unwrap().len(), 100);
        for len in [101, u64::MAX] {
            assert_eq!(read(len).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        }
    }
}
