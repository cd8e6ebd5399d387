//! A bounded, single-threaded queue of bytes. In an in-process call, it replaces one direction of the HTTP/2 stream.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http2::Broken;

use super::pace::Pace;

/// The number of bytes that a queue holds before its writer has to wait.
pub(super) const QUEUE_BYTES: usize = 256 << 10;

#[derive(Default)]
struct Queue {
    pieces: VecDeque<Bytes>,
    bytes: usize,
    /// Whether the writer has been dropped.
    ended: bool,
    /// Whether the writer ended the stream normally before it was dropped.
    complete: bool,
    /// Whether the reader has been dropped.
    abandoned: bool,
    /// Set if the reader must give up when its own client is too slow.
    pace: Option<Pace>,
    /// Whether the reader waits for memory, which is not the fault of its client.
    lacks_memory: Rc<Cell<bool>>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

pub(crate) struct QueueReader(Rc<RefCell<Queue>>);

pub(crate) struct QueueWriter(Rc<RefCell<Queue>>);

pub(super) fn queue() -> (QueueWriter, QueueReader) {
    let queue = Rc::new(RefCell::new(Queue::default()));
    (QueueWriter(queue.clone()), QueueReader(queue))
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl QueueReader {
    pub(super) fn take_pace(&self) -> Option<Pace> {
        self.0.borrow_mut().pace.take()
    }

    pub(super) fn poll_data(&mut self, cx: &Context<'_>) -> Poll<Option<Result<Bytes, Broken>>> {
        let mut queue = self.0.borrow_mut();
        if let Some(piece) = queue.pieces.pop_front() {
            queue.bytes -= piece.len();
            let waker = queue.writer.take();
            drop(queue);
            wake(waker);
            return Poll::Ready(Some(Ok(piece)));
        }
        match (queue.ended, queue.complete) {
            (true, true) => Poll::Ready(None),
            (true, false) => Poll::Ready(Some(Err(Broken::Lost))),
            (false, _) => {
                queue.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for QueueReader {
    fn drop(&mut self) {
        let mut queue = self.0.borrow_mut();
        queue.abandoned = true;
        queue.pieces.clear();
        let waker = queue.writer.take();
        drop(queue);
        wake(waker);
    }
}

impl QueueWriter {
    /// Ends the stream normally. If the writer is just dropped, the reader sees an error instead.
    pub(super) fn close(self) {
        self.0.borrow_mut().complete = true;
    }

    pub(super) fn require_pace(&self, pace: Pace) {
        self.0.borrow_mut().pace = Some(pace);
    }

    pub(super) fn reader_lacks_memory(&self) -> Rc<Cell<bool>> {
        self.0.borrow().lacks_memory.clone()
    }

    pub(super) fn check_wanted(&self) -> Result<(), Broken> {
        if self.0.borrow().abandoned { Err(Broken::Lost) } else { Ok(()) }
    }

    pub(super) fn push(&mut self, piece: Bytes) -> Result<(), Broken> {
        self.check_wanted()?;
        let mut queue = self.0.borrow_mut();
        queue.bytes += piece.len();
        queue.pieces.push_back(piece);
        let waker = queue.reader.take();
        drop(queue);
        wake(waker);
        Ok(())
    }

    pub(super) fn poll_room(&mut self, cx: &Context<'_>) -> Poll<Result<usize, Broken>> {
        let mut queue = self.0.borrow_mut();
        if queue.abandoned {
            return Poll::Ready(Err(Broken::Lost));
        }
        if queue.bytes < QUEUE_BYTES {
            return Poll::Ready(Ok(QUEUE_BYTES - queue.bytes));
        }
        queue.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(super) fn poll_abandoned(&mut self, cx: &Context<'_>) -> Poll<()> {
        let mut queue = self.0.borrow_mut();
        if queue.abandoned {
            return Poll::Ready(());
        }
        queue.writer = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for QueueWriter {
    fn drop(&mut self) {
        let mut queue = self.0.borrow_mut();
        queue.ended = true;
        let waker = queue.reader.take();
        drop(queue);
        wake(waker);
    }
}
