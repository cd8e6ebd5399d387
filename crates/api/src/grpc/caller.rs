//! The client of a plain HTTP request, as its handler sees it. The handler can make in-process gRPC calls for that
//! client, and can take over the connection after an upgrade.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use http2::Head;
use tokio::time::Instant;

use super::bounds::{Hold, Kind};
use super::budget::Budget;
use super::call::Call;
use super::inner::InnerCall;
use super::metadata::{CallContext, Peer};
use super::shared::Shared;

type Next = Pin<Box<dyn Future<Output = ()>>>;

/// The future that takes over an HTTP/1 connection after an upgrade, if the handler has set one.
#[derive(Clone, Default)]
pub(crate) struct Takeover(Rc<RefCell<Option<Next>>>);

impl Takeover {
    pub(crate) fn take(&self) -> Option<Next> {
        self.0.borrow_mut().take()
    }
}

/// Whether a handler has aborted its response, and the task that must then close the stream or the connection.
#[derive(Default)]
struct Abort {
    is_wanted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// The client that sent a plain HTTP request.
#[derive(Clone)]
pub struct Caller {
    shared: Rc<Shared>,
    takeover: Option<Takeover>,
    abort: Rc<Abort>,
}

impl Caller {
    pub(crate) fn new(shared: &Rc<Shared>, takeover: Option<Takeover>) -> Self {
        Self { shared: shared.clone(), takeover, abort: Rc::default() }
    }

    /// Returns the budget for large requests, if the member has a memory limit.
    pub(crate) fn budget(&self) -> Option<&Arc<Budget>> {
        self.shared.budget.as_ref()
    }

    /// Returns a hold for the incomplete requests of a stream.
    pub(crate) fn stream_buffer(&self) -> Hold {
        Hold::empty(self.shared.bounds.as_ref(), Kind::StreamBuffer)
    }

    /// Aborts a response whose status has been sent, so that the client cannot mistake it for a complete one. This
    /// closes an HTTP/1 connection, and resets an HTTP/2 stream. Call it before the response body ends.
    pub(crate) fn abort(&self) {
        self.abort.is_wanted.set(true);
        if let Some(waker) = self.abort.waker.take() {
            waker.wake();
        }
    }

    /// Waits until [`Caller::abort`] is called.
    pub(super) fn poll_aborted(&self, cx: &Context<'_>) -> Poll<()> {
        if self.abort.is_wanted.get() {
            return Poll::Ready(());
        }
        self.abort.waker.borrow_mut().get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        Poll::Pending
    }

    /// Returns information about the client's connection.
    pub fn peer(&self) -> &Rc<Peer> {
        &self.shared.peer
    }

    /// Returns the size limit of a gRPC request message.
    pub fn max_receive_bytes(&self) -> usize {
        self.shared.max_receive_bytes
    }

    /// Starts an in-process gRPC call on behalf of the HTTP client. `headers` contains the path and the metadata. The
    /// call gets no privileges from the connection: its client certificate and its `is_local` flag are dropped.
    /// Otherwise a web page could use those privileges by making the user's browser send a request.
    pub fn call(&self, headers: Head, deadline: Option<Instant>) -> (Call, InnerCall) {
        let Peer { address, secure, .. } = **self.peer();
        let gateway_common_name = self.peer().common_name.clone();
        let peer = Rc::new(Peer { address, secure, gateway_common_name, ..Peer::default() });
        Call::inner(CallContext { headers: Rc::new(headers), deadline, peer }, &self.shared)
    }

    /// Runs `next` in the connection's task after the upgrade response has been sent. Does nothing on HTTP/2, which has
    /// no upgrades.
    pub(crate) fn take_over(&self, next: impl Future<Output = ()> + 'static) {
        if let Some(takeover) = &self.takeover {
            *takeover.0.borrow_mut() = Some(Box::pin(next));
        }
    }

    /// Returns whether the connection supports upgrades.
    pub(crate) fn can_upgrade(&self) -> bool {
        self.takeover.is_some()
    }

    /// Waits until the connection starts to shut down. Long-lived streams must end at that point.
    pub async fn stopping(&self) {
        self.shared.stopping.begun().await;
    }
}
