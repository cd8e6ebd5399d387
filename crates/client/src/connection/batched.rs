//! Lets the frames of a request share one write.
//!
//! `h2` writes a request's headers before the task that sends its body has run. A second system call and packet cost more
//! than letting that task run first. Nothing is buffered here: `h2` keeps its frames while a write is pending.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that yields to the other tasks once before each write.
pub(super) struct BatchedWrites<S> {
    stream: S,
    has_yielded: bool,
}

impl<S> BatchedWrites<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, has_yielded: false }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchedWrites<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !self.has_yielded {
            self.has_yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        self.has_yielded = false;
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn other_work_runs_before_each_write() {
        let mut stream = BatchedWrites::new(Vec::new());

        for bytes in [b"one", b"two"] {
            let has_other_run = Cell::new(false);
            let write = async {
                stream.write_all(bytes).await.unwrap();
                assert!(has_other_run.get());
            };
            tokio::join!(biased; write, async { has_other_run.set(true) });
        }

        assert_eq!(stream.stream, b"onetwo");
    }
}
