//! The two handles of a stream: [`Body`] receives and [`Sender`] sends.
//!
//! If both handles are dropped before the stream has ended, the stream is reset.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::core::{Broken, Core, Key, Reason};
use crate::head::Head;

/// One of a stream's two handles.
struct Handle {
    core: Rc<RefCell<Core>>,
    key: Key,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.core.borrow_mut().release(self.key);
    }
}

/// Creates the two handles of a new stream.
pub(crate) fn handles(core: &Rc<RefCell<Core>>, key: Key) -> (Body, Sender) {
    let handle = || Handle { core: core.clone(), key };
    (Body(handle()), Sender(handle()))
}

/// The receiving half of a stream.
pub struct Body(Handle);

impl Body {
    /// Polls for the response headers. Only clients use this.
    pub fn poll_head(&mut self, cx: &Context<'_>) -> Poll<Result<Rc<Head>, Broken>> {
        self.0.core.borrow_mut().poll_head(self.0.key, cx)
    }

    /// Waits for the response headers. See [`Body::poll_head`].
    pub async fn head(&mut self) -> Result<Rc<Head>, Broken> {
        poll_fn(|cx| self.poll_head(cx)).await
    }

    /// Polls for the next chunk of data, or `None` at the end of the stream. A chunk contains one or more DATA frames.
    /// Reading it replenishes the flow-control window.
    pub fn poll_data(&mut self, cx: &Context<'_>) -> Poll<Option<Result<Bytes, Broken>>> {
        self.0.core.borrow_mut().poll_data(self.0.key, cx)
    }

    /// Waits for the next chunk of data. See [`Body::poll_data`].
    pub async fn data(&mut self) -> Option<Result<Bytes, Broken>> {
        poll_fn(|cx| self.poll_data(cx)).await
    }

    /// Lets the peer send `bytes` more at once, even if that exceeds the configured window of a stream.
    pub fn widen_window(&mut self, bytes: usize) {
        self.0.core.borrow_mut().widen_window(self.0.key, bytes);
    }

    /// Discards all unread data and all data that arrives later. The flow-control window is still replenished, and the
    /// end of the stream is still reported.
    pub fn discard_data(&mut self) {
        self.0.core.borrow_mut().stop_reading(self.0.key);
    }

    /// Takes the trailers, which are available after the last data.
    pub fn take_trailers(&mut self) -> Option<Rc<Head>> {
        self.0.core.borrow_mut().take_trailers(self.0.key)
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        self.discard_data();
    }
}

/// The sending half of a stream.
pub struct Sender(Handle);

impl Sender {
    /// Sends headers. If `end` is true, they end our side of the stream.
    pub fn send_head(&mut self, head: &Rc<Head>, end: bool) -> Result<(), Broken> {
        self.0.core.borrow_mut().send_head(self.0.key, head, end)
    }

    /// Sends data of any size, and buffers whatever the peer cannot receive yet. Use [`Sender::poll_room`] for
    /// backpressure.
    pub fn send_data(&mut self, data: Bytes, end: bool) -> Result<(), Broken> {
        self.0.core.borrow_mut().send_data(self.0.key, data, end)
    }

    /// Ends our side of the stream with trailers.
    pub fn send_trailers(&mut self, trailers: &Rc<Head>) -> Result<(), Broken> {
        self.0.core.borrow_mut().send_trailers(self.0.key, trailers)
    }

    /// Sends a complete response: headers, data and trailers.
    pub fn send_all(&mut self, head: &Rc<Head>, data: Bytes, trailers: &Rc<Head>) -> Result<(), Broken> {
        let mut core = self.0.core.borrow_mut();
        core.send_head(self.0.key, head, false)?;
        core.send_data(self.0.key, data, false)?;
        core.send_trailers(self.0.key, trailers)
    }

    /// Waits until the stream's send buffer has free space, and returns the number of free bytes.
    pub fn poll_room(&mut self, cx: &Context<'_>) -> Poll<Result<usize, Broken>> {
        self.0.core.borrow_mut().poll_room(self.0.key, cx)
    }

    /// Waits until the stream is aborted, for example by a reset from the peer or by the loss of the connection.
    pub fn poll_reset(&mut self, cx: &Context<'_>) -> Poll<Broken> {
        self.0.core.borrow_mut().poll_reset(self.0.key, cx)
    }

    /// Resets the stream.
    pub fn reset(&mut self, reason: Reason) {
        self.0.core.borrow_mut().reset(self.0.key, reason);
    }
}
