//! Writes log records to a pipe, socket or terminal without ever waiting for its reader.
//!
//! While the reader keeps up, the logging thread writes each record itself, so a crash loses nothing. When the
//! destination is full, records wait in a bounded queue that a background thread drains. When the queue overflows, the
//! oldest records are dropped and replaced by a record that gives their count. The newest records are kept because they
//! explain why the process exited, and [`flush`] waits for them. Protected records are dropped last, because any client can
//! cause a flood of others.
//!
//! The file descriptor is not switched to non-blocking mode, because that would also affect other processes that have
//! inherited it.

use std::collections::VecDeque;
use std::io::IsTerminal;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::{Arc, Once, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::fs::FileType;
use rustix::io::Errno;

/// The maximum total size of the queued records.
const QUEUE_BYTES: usize = 256 << 10;
/// Protected records are safe from others while they take at most this much of the queue.
const PROTECTED_BYTES: usize = QUEUE_BYTES / 4 * 3;
/// A flush gives up when the reader has read nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum total duration of a flush.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Every stream of the process, for [`flush`].
static STREAMS: Mutex<Vec<Weak<Stream>>> = Mutex::new(Vec::new());

/// A destination and its queue of records.
pub(super) struct Stream {
    descriptor: Box<dyn AsFd + Send + Sync>,
    kind: Kind,
    state: Mutex<State>,
    /// Notified when the background thread has written a record or has finished.
    progress: Condvar,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A regular file. Records are written directly, because there is no reader that could block the write.
    File,
    /// A pipe or socket. When `poll` reports it as writable, it accepts `PIPE_BUF` bytes without blocking.
    Pipe,
    /// A terminal. A write can block even after `poll` reports the terminal as writable, so only the background thread
    /// writes to it.
    Terminal,
}

/// Decides which records a full queue drops first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    Protected,
}

#[derive(Default)]
struct State {
    /// The unwritten end of a record that was only partly written. It is kept outside the queue so that it is never
    /// dropped, which would leave an incomplete line in the output.
    remainder: Vec<u8>,
    queue: VecDeque<(Vec<u8>, Priority)>,
    queued_bytes: usize,
    /// The part of `queued_bytes` that protected records take.
    protected_bytes: usize,
    dropped: u64,
    is_draining: bool,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("kind", &self.kind).finish_non_exhaustive()
    }
}

impl Stream {
    pub fn new(descriptor: impl AsFd + Send + Sync + 'static) -> Arc<Self> {
        let file_type = rustix::fs::fstat(&descriptor).map(|stat| FileType::from_raw_mode(stat.st_mode));
        let kind = match file_type {
            Ok(FileType::Fifo | FileType::Socket) => Kind::Pipe,
            _ if descriptor.as_fd().is_terminal() => Kind::Terminal,
            _ => Kind::File,
        };
        let descriptor = Box::new(descriptor);
        let stream = Arc::new(Self { descriptor, kind, state: Mutex::default(), progress: Condvar::new() });
        let mut streams = STREAMS.lock();
        streams.retain(|stream| stream.strong_count() > 0);
        streams.push(Arc::downgrade(&stream));
        stream
    }

    /// Writes or queues one record. A record that the destination refuses with an error is lost.
    pub fn write(self: &Arc<Self>, record: &[u8]) {
        self.write_with(record, Priority::Normal);
    }

    pub fn write_with(self: &Arc<Self>, record: &[u8], priority: Priority) {
        if self.kind == Kind::File {
            return write_blocking(self.descriptor.as_fd(), record);
        }
        let mut state = self.state.lock();
        if self.kind == Kind::Pipe && !state.is_draining && state.is_empty() {
            let remainder = write_available(self.descriptor.as_fd(), record);
            if remainder.is_empty() {
                return;
            }
            state.remainder = remainder.to_vec();
        } else {
            state.push(record, priority);
        }
        if !state.is_draining {
            flush_at_exit();
            let stream = self.clone();
            // Start the thread that writes the queued records. If that fails, it is tried again when the next record is
            // logged.
            state.is_draining =
                std::thread::Builder::new().name("log".to_owned()).spawn(move || stream.drain()).is_ok();
        }
    }

    fn drain(&self) {
        let mut state = self.state.lock();
        while let Some(record) = state.pop() {
            MutexGuard::unlocked(&mut state, || write_blocking(self.descriptor.as_fd(), &record));
            self.progress.notify_all();
        }
        state.is_draining = false;
        self.progress.notify_all();
    }

    fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let mut state = self.state.lock();
        while state.is_draining {
            if self.progress.wait_until(&mut state, deadline.min(Instant::now() + STALL_TIMEOUT)).timed_out()
            {
                return;
            }
        }
    }
}

impl State {
    fn is_empty(&self) -> bool {
        self.remainder.is_empty() && self.queue.is_empty()
    }

    fn push(&mut self, record: &[u8], priority: Priority) {
        while self.queued_bytes + record.len() > QUEUE_BYTES && self.remove(self.next_to_drop()).is_some() {
            self.dropped += 1;
            super::DROPPED_RECORDS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        }

        self.queued_bytes += record.len();
        if priority == Priority::Protected {
            self.protected_bytes += record.len();
        }
        self.queue.push_back((record.to_vec(), priority));
    }

    fn next_to_drop(&self) -> usize {
        if self.protected_bytes > PROTECTED_BYTES {
            return 0;
        }
        self.queue.iter().position(|(_, priority)| *priority == Priority::Normal).unwrap_or(0)
    }

    fn remove(&mut self, position: usize) -> Option<Vec<u8>> {
        let (record, priority) = self.queue.remove(position)?;

        self.queued_bytes -= record.len();
        if priority == Priority::Protected {
            self.protected_bytes -= record.len();
        }
        Some(record)
    }

    /// Returns the next bytes to write.
    fn pop(&mut self) -> Option<Vec<u8>> {
        if !self.remainder.is_empty() {
            return Some(std::mem::take(&mut self.remainder));
        }
        if self.dropped > 0 {
            let message = "log records were dropped because the reader of the log output was too slow";
            return Some(super::dropped_line(message, std::mem::take(&mut self.dropped)).into_bytes());
        }
        self.remove(0)
    }
}

/// Waits until all queued records have been written. It gives up on a destination after 2 s without progress, or after
/// 10 s in total.
///
/// This runs automatically at `exit`. Call it explicitly before the process terminates in any other way, and before
/// printing directly to standard error.
pub fn flush() {
    let streams: Vec<_> = STREAMS.lock().iter().filter_map(Weak::upgrade).collect();
    streams.iter().for_each(|stream| stream.flush());
}

fn flush_at_exit() {
    extern "C" fn handler() {
        flush();
    }
    static REGISTERED: Once = Once::new();
    // SAFETY: the handler is a plain function that neither unwinds nor calls `exit`.
    REGISTERED.call_once(|| _ = unsafe { libc::atexit(handler) });
}

/// Writes as much as a pipe accepts without blocking, and returns the rest.
fn write_available<'b>(descriptor: BorrowedFd<'_>, mut bytes: &'b [u8]) -> &'b [u8] {
    while !bytes.is_empty() && poll_writable(descriptor, 0) {
        match rustix::io::write(descriptor, &bytes[..bytes.len().min(libc::PIPE_BUF)]) {
            Ok(written) => bytes = &bytes[written..],
            Err(Errno::INTR | Errno::AGAIN) => break,
            Err(_) => return &[],
        }
    }
    bytes
}

fn write_blocking(descriptor: BorrowedFd<'_>, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match rustix::io::write(descriptor, bytes) {
            Ok(written @ 1..) => bytes = &bytes[written..],
            // Wait until the descriptor is writable, then retry. EAGAIN occurs if this process inherited the descriptor
            // in non-blocking mode.
            Err(Errno::INTR | Errno::AGAIN) => _ = poll_writable(descriptor, -1),
            Ok(0) | Err(_) => return,
        }
    }
}

/// Returns whether a write would make progress or fail immediately. A negative timeout waits indefinitely.
fn poll_writable(descriptor: BorrowedFd<'_>, timeout_millis: libc::c_int) -> bool {
    let mut request = libc::pollfd { fd: descriptor.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    // SAFETY: the pointer refers to one initialized `pollfd` that outlives the call.
    unsafe { libc::poll(&raw mut request, 1, timeout_millis) > 0 }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Writes far more than the buffers can hold while nothing is being read. Then checks that each record either
    /// arrives intact and in order, or is counted as dropped.
    fn overflow(reader: impl Read, writer: OwnedFd, width: usize) {
        let stream = Stream::new(writer);
        let total = 8 * QUEUE_BYTES / width;
        for number in 0..total {
            stream.write(format!("{number:0width$}\n").as_bytes());
        }
        drop(stream);
        let (mut next, mut dropped) = (0, 0);
        for line in BufReader::new(reader).lines().map(Result::unwrap) {
            if line.starts_with('{') {
                let notice: serde_json::Value = serde_json::from_str(&line).unwrap();
                let count = notice["records"].as_u64().unwrap() as usize;
                (next, dropped) = (next + count, dropped + count);
            } else {
                assert_eq!(line, format!("{next:0width$}"));
                next += 1;
            }
        }
        assert_eq!(next, total);
        assert!(dropped > 0);
    }

    #[test]
    fn an_unread_pipe_drops_and_counts_the_oldest_records() {
        for width in [100, 3 * libc::PIPE_BUF] {
            let (reader, writer) = std::io::pipe().unwrap();
            overflow(reader, writer.into(), width);
        }
    }

    #[test]
    fn an_unread_socket_does_so_in_either_mode() {
        for is_nonblocking in [false, true] {
            let (reader, writer) = UnixStream::pair().unwrap();
            writer.set_nonblocking(is_nonblocking).unwrap();
            overflow(reader, writer.into(), 100);
        }
    }

    #[test]
    fn a_flood_drops_no_protected_record_within_their_share_of_the_queue() {
        const RECORD_BYTES: usize = 1024;
        const SHARE: usize = PROTECTED_BYTES / RECORD_BYTES;

        for count in [1, SHARE, 3 * SHARE] {
            let mut state = State::default();
            for (byte, priority, count) in
                [(b'p', Priority::Protected, count), (b'n', Priority::Normal, 1000)]
            {
                (0..count).for_each(|_| state.push(&[byte; RECORD_BYTES], priority));
            }

            assert_eq!(state.queued_bytes, QUEUE_BYTES);
            let written = std::iter::from_fn(|| state.pop());
            assert_eq!(written.filter(|record| record[0] == b'p').count(), count.min(SHARE));
        }
    }

    #[test]
    fn a_closed_pipe_queues_nothing() {
        let (_, writer) = std::io::pipe().unwrap();
        let stream = Stream::new(writer);
        stream.write(b"lost\n");
        assert!(stream.state.lock().is_empty());
    }
}
