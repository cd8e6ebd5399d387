//! The two directions of a call's byte stream, [`Source`] and [`Sink`]. They hide whether the call arrived over HTTP/2 or is
//! an in-process call.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http2::{Body, Broken, Field, Head, Reason, Sender};

use super::queue::{QueueReader, QueueWriter};
use super::status::{Status, ok_trailers};

/// The source of a call's request bytes.
pub(crate) enum Source {
    Http2(Body),
    Inner(QueueReader),
}

impl Source {
    /// Returns whether the bytes come from this process.
    pub(crate) fn is_inner(&self) -> bool {
        matches!(self, Self::Inner(_))
    }

    /// Lets the client send `bytes` more without waiting.
    pub(super) fn widen_window(&mut self, bytes: usize) {
        if let Self::Http2(body) = self {
            body.widen_window(bytes);
        }
    }

    pub(crate) fn poll_data(&mut self, cx: &Context<'_>) -> Poll<Option<Result<Bytes, Broken>>> {
        match self {
            Self::Http2(body) => body.poll_data(cx),
            Self::Inner(queue) => queue.poll_data(cx),
        }
    }
}

/// The destination of a call's response. A failure to send means that the client has canceled the call or disconnected.
pub(crate) enum Sink {
    Http2(Sender),
    Inner(QueueWriter, Outcome),
}

/// The result of an in-process call, or `None` while it is running.
pub(super) type Outcome = Rc<RefCell<Option<Result<(), Status>>>>;

impl Sink {
    /// Waits until the client cancels the call or disconnects.
    pub(crate) fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Http2(sender) => sender.poll_reset(cx).map(drop),
            Self::Inner(queue, _) => queue.poll_abandoned(cx),
        }
    }

    pub(crate) fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Broken>> {
        match self {
            Self::Http2(sender) => sender.poll_room(cx),
            Self::Inner(queue, _) => queue.poll_room(cx),
        }
    }

    /// Sends the response headers.
    pub(crate) fn send_head(&mut self, heads: &Heads) -> Result<(), Broken> {
        match self {
            Self::Http2(sender) => sender.send_head(&heads.response, false),
            Self::Inner(queue, _) => queue.check_wanted(),
        }
    }

    pub(crate) fn send_data(&mut self, data: Bytes) -> Result<(), Broken> {
        match self {
            Self::Http2(sender) => sender.send_data(data, false),
            Self::Inner(queue, _) => queue.push(data),
        }
    }

    /// Sends a complete successful response.
    pub(crate) fn send_all(mut self, heads: &Heads, data: Bytes) {
        let _ = match &mut self {
            Self::Http2(sender) => sender.send_all(&heads.response, data, &heads.ok),
            Self::Inner(queue, outcome) => {
                *outcome.borrow_mut() = Some(Ok(()));
                queue.push(data)
            }
        };
    }

    /// Ends a response whose headers have been sent.
    pub(crate) fn finish(self, heads: &Heads, outcome: Result<(), Status>) {
        match self {
            Self::Http2(mut sender) => {
                let sent = match outcome {
                    Ok(()) => sender.send_trailers(&heads.ok),
                    Err(status) => sender.send_trailers(&Rc::new(status.add_to(Head::trailers()))),
                };
                if sent.is_err() {
                    sender.reset(Reason::CANCEL);
                }
            }
            Self::Inner(_, slot) => *slot.borrow_mut() = Some(outcome),
        }
    }

    /// Aborts a response in the middle of a message, in a way that makes the client retry. Use it only for requests
    /// without side effects.
    ///
    /// The client must see the code `Unavailable`. Sending that code in trailers does not work: after an incomplete
    /// message, a gRPC-Go client ignores the trailers and reports `Internal`. The stream is therefore reset with
    /// REFUSED_STREAM, the only HTTP/2 error code that gRPC-Go reports as `Unavailable`.
    pub(crate) fn abort_for_retry(self, status: Status) {
        match self {
            Self::Http2(mut sender) => sender.reset(Reason::REFUSED_STREAM),
            Self::Inner(_, slot) => *slot.borrow_mut() = Some(Err(status)),
        }
    }

    /// Ends the call with `status` and no message. On HTTP/2, the status is sent together with the response headers
    /// `head`, as a trailers-only response.
    pub(crate) fn refuse(self, head: Head, status: &Status) {
        match self {
            Self::Http2(mut sender) => {
                let _ = sender.send_head(&Rc::new(status.add_to(head)), true);
            }
            Self::Inner(_, slot) => *slot.borrow_mut() = Some(Err(status.clone())),
        }
    }
}

/// Returns the headers of a gRPC response: the HTTP status and the content type.
fn response_head(http_status: u16) -> Head {
    Head::response(http_status).with(Field::new("content-type", "application/grpc"))
}

/// The headers and trailers of every successful response. Reusing them lets the connection cache their encoding.
#[derive(Clone, Debug)]
pub(crate) struct Heads {
    pub(crate) response: Rc<Head>,
    pub(crate) ok: Rc<Head>,
}

impl Heads {
    pub(crate) fn new() -> Self {
        Self { response: Rc::new(response_head(200)), ok: Rc::new(ok_trailers()) }
    }
}

/// Sends a trailers-only response. Errors are ignored, because they mean that the client has canceled the call or
/// disconnected.
pub(super) fn send_headers_only(respond: Sink, http_status: u16, status: &Status) {
    respond.refuse(response_head(http_status), status);
}
