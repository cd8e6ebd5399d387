//! The state that a connection shares with its calls and plain HTTP requests.

use std::cell::{Cell, OnceCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use tokio::task::AbortHandle;

use super::bounds::Bounds;
use super::budget::Budget;
use super::half_closed::ClientEof;
use super::metadata::Peer;
use super::metrics::Shard;
use super::observe::Observation;
use super::stream::Heads;
use crate::top::Account;

/// The state that all calls of a connection share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) max_receive_bytes: usize,
    pub(crate) peer: Rc<Peer>,
    pub(crate) metrics: Arc<Shard>,
    pub(crate) account: Option<Account>,
    pub(crate) budget: Option<Arc<Budget>>,
    pub(crate) bounds: Option<Arc<Bounds>>,
    /// Each unread response of medium size holds a reference to this.
    pub(crate) unread: Arc<()>,
    pub(crate) heads: Heads,
    pub(crate) observation: Option<Observation>,
    /// The number of unfinished unary calls, finite streams and plain HTTP responses. A graceful shutdown waits for these.
    pub(crate) in_flight: Cell<usize>,
    /// The number of streams that end themselves in a graceful shutdown, which waits briefly for them.
    pub(crate) ending_streams: Cell<usize>,
    /// Signals that the connection has started to shut down.
    pub(crate) stopping: Stopping,
    /// Whether the client is asked to reconnect, with GOAWAY or `Connection: close`.
    pub(crate) is_released: Cell<bool>,
    /// The task that sets `is_released` when a condition is met.
    pub(crate) release_task: OnceCell<AbortHandle>,
    /// The number of calls that prevent `release_task` from releasing the connection.
    pub(crate) keeping_calls: Cell<usize>,
    /// Wakes the connection's task. Set only for HTTP/2.
    pub(crate) waker: OnceCell<Waker>,
    /// Set only for HTTP/1.
    pub(crate) client_eof: OnceCell<ClientEof>,
}

impl Shared {
    /// Makes the connection look at this state again.
    pub(super) fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(task) = self.release_task.get() {
            task.abort();
        }
    }
}

/// Counts a plain HTTP response or a finite stream as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight(Rc<Shared>);

impl InFlight {
    pub(crate) fn begin(shared: &Rc<Shared>) -> Self {
        shared.in_flight.set(shared.in_flight.get() + 1);
        Self(shared.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.set(self.0.in_flight.get() - 1);
        self.0.wake();
    }
}

/// A flag that is set when the connection starts to shut down, and that tasks can wait for.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    begun: Cell<bool>,
    changed: tokio::sync::Notify,
}

impl Stopping {
    pub(super) fn begin(&self) {
        self.begun.set(true);
        self.changed.notify_waiters();
    }

    pub(crate) async fn begun(&self) {
        let mut changed = pin!(self.changed.notified());
        changed.as_mut().enable();
        if !self.begun.get() {
            changed.await;
        }
    }
}
