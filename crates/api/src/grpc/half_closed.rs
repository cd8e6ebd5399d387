//! Supports HTTP/1 clients that close their sending side and then wait for the response, as `printf ... | nc -N` does.
//!
//! hyper treats EOF as a disconnect and discards any response that it has not written yet. This module therefore hides
//! the EOF from hyper until the response has been written, or until nothing has been written for [`HALF_CLOSED_TIMEOUT`]. The
//! timeout is needed because a client that has really disconnected looks the same until something is sent to it.
//!
//! A call that waits for a lock must not get it for a client that has gone, so it watches [`ClientEof`].
//!
//! **Source**: the behaviour of Go's `net/http`, which also responds to such clients.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

use super::body::HttpBody;

/// How long a half-closed connection stays open without any response data being written.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports that an HTTP/1 client has closed at least its sending side. The default never does.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientEof(Option<watch::Receiver<bool>>);

impl ClientEof {
    pub(crate) async fn reached(&mut self) {
        match &mut self.0 {
            // An error means that the whole connection is closed.
            Some(is_reached) => drop(is_reached.wait_for(|is_reached| *is_reached).await),
            None => std::future::pending().await,
        }
    }
}

/// Tracks the unfinished responses of a connection.
#[derive(Clone, Default)]
pub(super) struct Answers(Arc<Counts>);

#[derive(Default)]
struct Counts {
    pending: AtomicUsize,
    /// Whether bytes of the next request have arrived.
    next_begun: AtomicBool,
}

pub(super) struct PendingResponse(Arc<Counts>);

impl Answers {
    pub(super) fn begin(&self) -> PendingResponse {
        self.0.next_begun.store(false, Ordering::Relaxed);
        self.0.pending.fetch_add(1, Ordering::Relaxed);
        PendingResponse(self.0.clone())
    }

    fn is_any(&self) -> bool {
        self.0.pending.load(Ordering::Relaxed) > 0
    }

    /// Resets the flag that says that a new request has started to arrive. Call this when the bytes just read turned
    /// out to be the rest of the previous request's body.
    pub(super) fn clear_next_request(&self) {
        self.0.next_begun.store(false, Ordering::Relaxed);
    }

    /// Returns whether the client has started, but not finished, sending the headers of a request.
    pub(super) fn has_next_begun(&self) -> bool {
        self.0.next_begun.load(Ordering::Relaxed)
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PendingResponse {
    /// Keeps the response counted as unfinished until its body is dropped.
    pub(super) fn until_sent(self, response: Response<HttpBody>) -> Response<HttpBody> {
        response.map(|inner| TrackedBody { inner, _answer: self }.boxed_unsync())
    }
}

struct TrackedBody {
    inner: HttpBody,
    _answer: PendingResponse,
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// A connection wrapper that delays EOF while a response is pending. See the module documentation.
pub(super) struct HalfClosed<IO> {
    io: IO,
    answers: Answers,
    /// Whether the client has sent data since the last flush. That data may be a request that still needs a response.
    response_due: bool,
    /// Whether the last write found the socket full.
    blocked: bool,
    /// The timer for [`HALF_CLOSED_TIMEOUT`]. It is `None` until the client closes its sending side.
    ended: Option<Pin<Box<Sleep>>>,
    is_at_eof: watch::Sender<bool>,
}

impl<IO> HalfClosed<IO> {
    pub(super) fn new(io: IO, answers: Answers) -> Self {
        Self {
            io,
            answers,
            response_due: false,
            blocked: false,
            ended: None,
            is_at_eof: watch::Sender::new(false),
        }
    }

    pub(super) fn client_eof(&self) -> ClientEof {
        ClientEof(Some(self.is_at_eof.subscribe()))
    }

    fn wrote(&mut self, written: &Poll<io::Result<usize>>) {
        self.blocked = written.is_pending();
        if let (Some(timer), Poll::Ready(Ok(1..))) = (&mut self.ended, written) {
            timer.as_mut().reset(Instant::now() + HALF_CLOSED_TIMEOUT);
        }
    }

    fn is_answering(&self) -> bool {
        self.response_due || self.answers.is_any()
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for HalfClosed<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ended.is_none() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.io).poll_read(cx, buffer))?;
            let has_read = buffer.filled().len() > before;
            self.response_due |= has_read;
            if has_read && !self.answers.is_any() {
                self.answers.0.next_begun.store(true, Ordering::Relaxed);
            }
            if has_read || !self.is_answering() {
                return Poll::Ready(Ok(()));
            }
            self.is_at_eof.send_replace(true);
            self.ended = Some(Box::pin(sleep(HALF_CLOSED_TIMEOUT)));
        }
        let (is_answering, blocked) = (self.is_answering(), self.blocked);
        match &mut self.ended {
            // The response is waiting for space in the socket. Do not apply the half-close timeout: if the client is
            // dead, the kernel detects that and fails the write.
            Some(_) if is_answering && blocked => Poll::Pending,
            Some(timer) if is_answering => timer.as_mut().poll(cx).map(Ok),
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for HalfClosed<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.wrote(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.wrote(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        self.response_due = false;
        if self.ended.is_some() && !self.answers.is_any() {
            // The response has been written, so the EOF can now be reported.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
