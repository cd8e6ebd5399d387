//! Connects a [`Core`] to a socket, and reads and writes in bounded steps called turns.
//!
//! A turn writes what the stream handles have queued since the previous turn, then reads and processes frames. Any
//! output that results from these frames is written in the next turn, together with the responses of the handlers that
//! the frames woke. The amount read and written in one turn is limited, so that other connections are not starved.
//!
//! Small writes are deferred until the runtime has polled for I/O events. On a busy thread, several responses then
//! share one system call. That matters because a system call costs as much CPU time as producing several responses. On
//! an idle thread, deferring costs one additional poll.
//!
//! All connections of a thread share one read buffer, which is empty between polls. A frame that extends past the end
//! of a read is copied into a separate buffer of the frame's size.

use std::cell::{RefCell, RefMut};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use env::scheduler::YieldTimer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::core::Core;

/// The size of one read, and roughly the amount that a connection reads before it yields to other tasks.
const READ_BYTES: usize = 64 << 10;
/// Roughly the number of bytes that a connection writes before it yields to other tasks. Without this limit, a
/// connection whose peer reads quickly could monopolize the thread.
const TURN_WRITE_BYTES: usize = 256 << 10;
/// The size limit of most writes. It is slightly less than 64 KiB, because 64 KiB does not fit into one kernel packet:
/// the remainder would be sent as a second packet and wake the peer again.
///
/// The limit also applies to the first write after the socket was full. A larger write could take milliseconds on a
/// virtual machine, and any thread that wakes up on the same CPU would have to wait until the system call returns.
const PACKET_BYTES: usize = 63 << 10;
/// The size limit of the first write in each round of writing and reading. The limit is high because one large write
/// wakes the peer only once. If the socket was full at the previous write, the lower limit `PACKET_BYTES` applies
/// instead.
const FIRST_WRITE_BYTES: usize = 4 * PACKET_BYTES;
/// Writes of at least this many bytes count as large. Smaller output is briefly deferred, so that several responses can
/// share one write. After a large write, the thread occasionally yields the CPU, because the kernel might otherwise let
/// other threads wait until the next timer tick.
const LARGE_WRITE_BYTES: usize = 32 << 10;
/// The maximum number of buffers in one vectored write. It is enough to write [`FIRST_WRITE_BYTES`] bytes at once if
/// the frames have the default size.
const SLICES: usize = 40;

thread_local! {
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
}

/// Whether a small write is being deferred until the runtime has polled for I/O events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deferred {
    No,
    /// The write was deferred during the current poll of the task.
    Now,
    /// The write was deferred during an earlier poll and is now due.
    Before,
}

pub(crate) struct Driver<IO> {
    io: IO,
    core: Rc<RefCell<Core>>,
    deferred: Deferred,
    /// Whether the last write stopped before the output was empty.
    blocked: bool,
    /// Whether the current poll of the task has reached its read limit.
    has_read: bool,
    /// Whether written bytes may still be buffered in `io`. A TLS stream buffers; a plain socket does not.
    unflushed: bool,
    cpu_yield: YieldTimer,
    /// Whether the peer has shown that it is alive, either by sending data or by reading enough to unblock a write to
    /// the full socket.
    peer_active: bool,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Driver<IO> {
    pub(crate) fn new(io: IO, core: Core) -> Self {
        Self {
            io,
            core: Rc::new(RefCell::new(core)),
            deferred: Deferred::No,
            blocked: false,
            has_read: false,
            unflushed: false,
            cpu_yield: YieldTimer::default(),
            peer_active: false,
        }
    }

    /// See [`crate::server::Connection::take_signs_of_life`].
    pub(crate) fn take_signs_of_life(&mut self) -> bool {
        std::mem::take(&mut self.peer_active)
    }

    pub(crate) fn core(&self) -> &Rc<RefCell<Core>> {
        &self.core
    }

    pub(crate) fn core_mut(&self) -> RefMut<'_, Core> {
        self.core.borrow_mut()
    }

    /// Ends the current poll of the task. Call this after the last [`Driver::poll_turn`], before the task returns
    /// `Pending`. From then on, new output wakes the task.
    pub(crate) fn end_poll(&mut self) {
        if self.deferred == Deferred::Now {
            self.deferred = Deferred::Before;
        }
        self.has_read = false;
        self.core_mut().end_turn();
    }

    /// Runs one round of socket I/O (a turn): writes the pending output, then reads and processes input. One poll of
    /// the task may run several turns before it calls [`Driver::end_poll`]. Returns `Ready` when the connection has
    /// ended and as much output as possible has been written.
    pub(crate) fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_read {
            // This poll has already read as much as it may, and has yielded to other tasks. The task will be woken
            // after they have run.
            return Poll::Pending;
        }
        self.core_mut().begin_turn(cx);
        self.core.borrow().prefetch();
        if !self.defers_write(cx) {
            self.deferred = Deferred::No;
            self.blocked = self.poll_write(cx).is_pending();
        }
        let mut read = 0;
        while read < READ_BYTES && self.core.borrow().wants_input() {
            match self.poll_read(cx) {
                Poll::Pending => break,
                Poll::Ready(Ok(count)) if count > 0 => {
                    self.peer_active = true;
                    read += count;
                }
                Poll::Ready(_) => {
                    // The read hit EOF or failed. Try to write the remaining output anyway, because a peer that closed
                    // only its sending side can still read it.
                    let _ = self.poll_write(cx);
                    self.core_mut().lost();
                    return Poll::Ready(());
                }
            }
        }
        let (closed, empty) = {
            let core = self.core.borrow();
            (core.is_closed(), core.output_len() == 0)
        };
        if closed {
            ready!(self.poll_write(cx));
            // Ignore errors, because the connection has already ended.
            let _ = ready!(Pin::new(&mut self.io).poll_shutdown(cx));
            self.core_mut().lost();
            return Poll::Ready(());
        }
        if read >= READ_BYTES {
            self.has_read = true;
            yield_to_other_tasks(cx);
        } else if !self.blocked && !empty && !self.defers_write(cx) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns whether to defer writing the output. If so, the task is woken when the write is due.
    fn defers_write(&mut self, cx: &mut Context<'_>) -> bool {
        let waiting = self.core.borrow().output_len();
        let is_small = (1..LARGE_WRITE_BYTES).contains(&waiting) && !self.blocked;
        match self.deferred {
            Deferred::No if is_small => {
                self.deferred = Deferred::Now;
                yield_to_other_tasks(cx);
                true
            }
            Deferred::Now => is_small,
            _ => false,
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        READ_BUFFER.with_borrow_mut(|bytes| {
            let mut buffer = ReadBuf::new(bytes);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer))?;
            self.core.borrow_mut().receive(buffer.filled());
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Reads once and discards the data. Returns `Ready(false)` at EOF or on an error.
    pub(crate) fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        READ_BUFFER.with_borrow_mut(|bytes| {
            let mut buffer = ReadBuf::new(bytes);
            let read = ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer));
            Poll::Ready(read.is_ok() && !buffer.filled().is_empty())
        })
    }

    /// Writes and flushes the output. Returns `Pending` if the socket is full or the write limit of this turn is
    /// reached.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut left = TURN_WRITE_BYTES;
        let mut core = self.core.borrow_mut();
        while core.output_len() > 0 && left > 0 {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let most =
                if left == TURN_WRITE_BYTES && !self.blocked { FIRST_WRITE_BYTES } else { PACKET_BYTES };
            let count = core.output_slices(&mut slices, most);
            let io = Pin::new(&mut self.io);
            let written = match count {
                1 => io.poll_write(cx, &slices[0]),
                _ => io.poll_write_vectored(cx, &slices[..count]),
            };
            match written {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(written)) if written > 0 => {
                    core.output_written(written);
                    self.peer_active |= std::mem::take(&mut self.blocked);
                    left = left.saturating_sub(written);
                    if written >= LARGE_WRITE_BYTES {
                        self.cpu_yield.yield_if_due();
                    }
                }
                Poll::Ready(_) => {
                    // The write failed, so discard the output. The next read will also report the failure.
                    core.lost();
                    return Poll::Ready(());
                }
            }
            self.unflushed = true;
        }
        let is_left = core.output_len() > 0;
        drop(core);
        if self.unflushed {
            // Ignore a flush error here, because the next read from the socket will report the failure.
            let _ = ready!(Pin::new(&mut self.io).poll_flush(cx));
            self.unflushed = false;
        }
        if is_left {
            yield_to_other_tasks(cx);
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

/// Schedules this task to run again, but only after the runtime has polled for I/O events and run the tasks that became
/// ready. Calling the waker directly would not achieve that: the runtime would poll this task dozens of times before
/// checking its sockets again.
fn yield_to_other_tasks(cx: &mut Context<'_>) {
    let _ = pin!(tokio::task::yield_now()).poll(cx);
}

impl<IO> Drop for Driver<IO> {
    /// Aborts all streams, because their handles may outlive the socket.
    fn drop(&mut self) {
        self.core.borrow_mut().lost();
    }
}
