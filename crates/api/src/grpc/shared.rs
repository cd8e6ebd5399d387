//! The state that a connection shares with its calls and plain HTTP requests.

use std::cell::{Cell, OnceCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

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
    /// The number of unfinished unary calls and plain HTTP responses. A graceful shutdown waits for these.
    pub(crate) in_flight: Cell<usize>,
    /// Signals that the connection has started to shut down. Streamed HTTP responses end when they see this signal.
    pub(crate) stopping: Stopping,
    /// Whether the client is asked to reconnect, with GOAWAY or `Connection: close`.
    pub(crate) is_released: Cell<bool>,
    /// Set only for HTTP/1.
    pub(crate) client_eof: OnceCell<ClientEof>,
}

/// Counts a plain HTTP response as in flight until it is dropped.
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
