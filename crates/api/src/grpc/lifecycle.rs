//! The shutdown state of a listener, and the registry of its connections.
//!
//! A connection that has not made a request yet can be evicted, so that clients which connect and stay silent cannot
//! use up all connection slots.
//!
//! Checking the state costs only atomic loads per poll of a connection. The lock is taken when a connection starts,
//! makes its first request or ends, and when the phase changes.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit};

/// The progress of a listener's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Serving,
    /// New calls are not accepted, and running unary calls are allowed to finish.
    Draining,
    Closing,
}

/// The shutdown state of one listener and its connections.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    phase: AtomicU8,
    connections: Mutex<Connections>,
    /// Notified when the phase changes and when the last connection ends.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Connections {
    next: u64,
    wakers: HashMap<u64, Option<Waker>>,
    /// The connections that have not made a request yet, oldest first. Setting a connection's flag evicts it, that
    /// is, makes it close so that a new connection can take its slot.
    silent: BTreeMap<u64, Arc<AtomicBool>>,
}

impl Lifecycle {
    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Serving,
            1 => Phase::Draining,
            _ => Phase::Closing,
        }
    }

    /// Advances to `phase` and wakes every connection.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
        let wakers: Vec<Waker> = self.connections.lock().wakers.values().flatten().cloned().collect();
        wakers.into_iter().for_each(Waker::wake);
        self.changed.notify_waiters();
    }

    /// Waits until `phase` or a later one has been entered.
    pub(crate) async fn entered(&self, phase: Phase) {
        self.wait_until(|| self.phase() >= phase).await;
    }

    /// Waits until all connections have closed.
    pub(crate) async fn idle(&self) {
        self.wait_until(|| self.connections.lock().wakers.is_empty()).await;
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.connections.lock().wakers.len()
    }

    async fn wait_until(&self, done: impl Fn() -> bool) {
        loop {
            let mut notified = std::pin::pin!(self.changed.notified());
            notified.as_mut().enable();
            if done() {
                return;
            }
            notified.await;
        }
    }

    pub(crate) fn admit(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> Ticket {
        let mut connections = self.connections.lock();
        let id = connections.next;
        connections.next += 1;
        connections.wakers.insert(id, None);
        let evicted = Arc::new(AtomicBool::new(false));
        connections.silent.insert(id, evicted.clone());
        let lifecycle = self.clone();
        Ticket {
            lifecycle,
            id,
            registered: Cell::new(false),
            silent: Cell::new(true),
            evicted,
            _permit: permit,
        }
    }

    /// Evicts the oldest connection that has not made a request yet, if there is one.
    pub(crate) fn evict_silent(&self) {
        let mut connections = self.connections.lock();
        let Some((id, evicted)) = connections.silent.pop_first() else { return };
        evicted.store(true, Ordering::Release);
        let waker = connections.wakers.get(&id).cloned().flatten();
        drop(connections);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The minimum interval between repetitions of a warning that would otherwise be logged for every new connection.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Limits how often a warning is logged.
#[derive(Debug, Default)]
pub(crate) struct WarningLimiter {
    last_logged: Option<Instant>,
}

impl WarningLimiter {
    /// Returns whether the warning should be logged now, and if so records that it was.
    pub(crate) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self
            .last_logged
            .is_none_or(|last_logged| now.saturating_duration_since(last_logged) >= WARNING_INTERVAL);
        if is_due {
            self.last_logged = Some(now);
        }
        is_due
    }
}

/// A connection's registration in its [`Lifecycle`], and its connection slot. Both are released on drop.
#[derive(Debug)]
pub(crate) struct Ticket {
    lifecycle: Arc<Lifecycle>,
    id: u64,
    registered: Cell<bool>,
    silent: Cell<bool>,
    evicted: Arc<AtomicBool>,
    _permit: OwnedSemaphorePermit,
}

impl Ticket {
    /// Returns the listener's shutdown phase, or `Closing` if this connection was evicted to make room for a new one.
    /// The first call also registers the task's waker, so that the task is woken when the phase changes. Registering
    /// once is enough, because a connection never moves to another task.
    pub(crate) fn phase(&self, cx: &Context<'_>) -> Phase {
        if !self.registered.get() {
            self.registered.set(true);
            self.lifecycle.connections.lock().wakers.insert(self.id, Some(cx.waker().clone()));
        }
        if self.silent.get() && self.evicted.load(Ordering::Acquire) {
            return Phase::Closing;
        }
        self.lifecycle.phase()
    }

    /// Records that the client has made a request, which protects the connection from eviction.
    pub(crate) fn mark_active(&self) {
        // Take the connection off the list of connections that may be evicted. If it is no longer on that list, it
        // has already been evicted and must still close.
        if self.silent.get() && self.lifecycle.connections.lock().silent.remove(&self.id).is_some() {
            self.silent.set(false);
        }
    }

    /// Returns whether the client has made a request on this connection. A request that arrived after the connection
    /// was evicted does not count.
    pub(crate) fn is_active(&self) -> bool {
        !self.silent.get()
    }

    /// Like [`Self::unless_ended`], but a shutdown spares work that has only just begun. A liveness probe that connects at
    /// that moment is then still answered.
    pub(crate) async fn while_opening<F: Future>(&self, work: F) -> Option<F::Output> {
        const GRACE_PERIOD: std::time::Duration = std::time::Duration::from_millis(250);

        let mut work = pin!(work);
        let mut grace = pin!(tokio::time::sleep(GRACE_PERIOD));
        poll_fn(|cx| match self.phase(cx) {
            Phase::Serving => work.as_mut().poll(cx).map(Some),
            Phase::Draining if grace.as_mut().poll(cx).is_pending() => work.as_mut().poll(cx).map(Some),
            _ => Poll::Ready(None),
        })
        .await
    }

    /// Runs `work`. Returns `None` if a shutdown or an eviction comes first.
    pub(crate) async fn unless_ended<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        poll_fn(|cx| match self.phase(cx) {
            Phase::Serving => work.as_mut().poll(cx).map(Some),
            _ => Poll::Ready(None),
        })
        .await
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut connections = self.lifecycle.connections.lock();
        connections.wakers.remove(&self.id);
        if self.silent.get() {
            connections.silent.remove(&self.id);
        }
        let last = connections.wakers.is_empty();
        drop(connections);
        if last {
            self.lifecycle.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_logged_once_a_minute() {
        let (mut limiter, start) = (WarningLimiter::default(), Instant::now());
        let due: Vec<u64> =
            (0..150).filter(|second| limiter.is_due(start + Duration::from_secs(*second))).collect();
        assert_eq!(due, [0, 60, 120]);
    }
}
