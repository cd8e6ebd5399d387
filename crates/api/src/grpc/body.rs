//! The bodies of plain HTTP requests and responses, for both HTTP versions.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Frame};

use super::leftover::Http1Body;

/// The body of a plain HTTP response.
pub type HttpBody = UnsyncBoxBody<Bytes, std::convert::Infallible>;

/// The body of a request that is not gRPC.
pub enum RequestBody {
    /// An HTTP/1 body.
    Http1(Http1Body),
    /// An HTTP/2 body. It is shared with the connection, which drains it after the response.
    Http2(Rc<RefCell<http2::Body>>),
}

impl RequestBody {
    /// Lets the client send `bytes` more without waiting.
    pub(crate) fn widen_window(&mut self, bytes: usize) {
        if let Self::Http2(body) = self {
            body.borrow_mut().widen_window(bytes);
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        Poll::Ready(match self.get_mut() {
            Self::Http1(body) => ready!(body.poll_frame(cx)).map(|frame| frame.map_err(io::Error::other)),
            Self::Http2(body) => ready!(body.borrow_mut().poll_data(cx))
                .map(|data| data.map(Frame::data).map_err(io::Error::other)),
        })
    }
}
