//! The queue of responses for one client's watch stream. The hub fills it and the stream's task drains it.
//!
//! The queue is bounded, so that a client that stops reading cannot use unlimited memory. It limits both the number of
//! responses, in proportion to the number of watches, and their total size. If it overflows, the stream is closed, and
//! the client reconnects and catches up.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::body::Body;

/// The maximum number of queued responses per watch. A stream without watches may queue as many responses as a stream
/// with one watch.
const RESPONSES_PER_WATCH: usize = 1024;
const MAX_BYTES: usize = 64 << 20;

/// A queued response and the ID of its watch.
pub(crate) type Outgoing = (i64, Arc<Body>);

#[derive(Default)]
struct Waiting {
    responses: VecDeque<Outgoing>,
    bytes: usize,
    watches: usize,
    ended: Option<End>,
    waker: Option<Waker>,
}

impl Waiting {
    /// Marks the stream as ended and discards the queue. Only the first reason is kept.
    fn end(&mut self, end: End) {
        self.ended.get_or_insert(end);
        self.responses.clear();
        self.bytes = 0;
    }
}

/// The response queue of one stream, shared between the hub and the stream's task.
#[derive(Default)]
pub(crate) struct Outlet(Mutex<Waiting>);

/// The reason why the proxy closes a watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The queue overflowed.
    Overrun,
    /// The client requires a leader, and the cluster has none.
    NoLeader,
    /// The client's auth token is no longer valid.
    ExpiredToken,
    /// The client's user may no longer read the range of a watch.
    AccessLost,
}

impl Outlet {
    /// Queues a response. If the queue is full, discards all responses and ends the stream.
    pub(crate) fn push(&self, watch_id: i64, body: &Arc<Body>) {
        let mut waiting = self.0.lock();
        // Consecutive responses for different watches can share one encoded body. Count its size only once.
        let shared = waiting.responses.back().is_some_and(|(_, last)| Arc::ptr_eq(last, body));
        let bytes = waiting.bytes + if shared { 0 } else { body.len() };
        let limit = RESPONSES_PER_WATCH * waiting.watches.max(1);
        // End the stream if the queue has too many responses or bytes. The byte limit does not apply to an empty queue,
        // so that a single large response can always be delivered.
        if waiting.responses.len() >= limit || (bytes > MAX_BYTES && !waiting.responses.is_empty()) {
            waiting.end(End::Overrun);
        }
        if waiting.ended.is_none() {
            waiting.bytes = bytes;
            waiting.responses.push_back((watch_id, body.clone()));
        }
        let waker = waiting.waker.take();
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends the stream and discards the queued responses.
    pub(crate) fn end(&self, end: End) {
        let mut waiting = self.0.lock();
        waiting.end(end);
        let waker = waiting.waker.take();
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Sets the number of watches on the stream, which determines the queue's capacity.
    pub(crate) fn set_watches(&self, count: usize) {
        self.0.lock().watches = count;
    }

    /// Takes all queued responses, waiting until there is at least one.
    pub(crate) fn poll_take(&self, cx: &mut Context<'_>) -> Poll<Result<VecDeque<Outgoing>, End>> {
        let mut waiting = self.0.lock();
        if let Some(end) = waiting.ended {
            return Poll::Ready(Err(end));
        }
        if waiting.responses.is_empty() {
            waiting.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        waiting.bytes = 0;
        Poll::Ready(Ok(std::mem::take(&mut waiting.responses)))
    }

    /// Returns the reason why the stream ended, if it has.
    #[cfg(test)]
    pub(crate) fn ended(&self) -> Option<End> {
        self.0.lock().ended
    }

    /// Takes the currently queued responses.
    #[cfg(test)]
    pub(crate) fn take(&self) -> Vec<Outgoing> {
        std::mem::take(&mut self.0.lock().responses).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb as pb;

    #[test]
    fn a_stream_that_does_not_read_ends() {
        let body = Body::new(&pb::WatchResponse::default());
        let outlet = Outlet::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(outlet.poll_take(&mut cx).is_pending());
        outlet.set_watches(2);
        (0..2 * RESPONSES_PER_WATCH as i64).for_each(|id| outlet.push(id, &body));
        let Poll::Ready(Ok(taken)) = outlet.poll_take(&mut cx) else { panic!("expected queued responses") };
        assert_eq!(taken.len(), 2 * RESPONSES_PER_WATCH);
        assert_eq!(taken[7].0, 7);
        (0..=2 * RESPONSES_PER_WATCH as i64).for_each(|id| outlet.push(id, &body));
        assert_eq!(outlet.poll_take(&mut cx), Poll::Ready(Err(End::Overrun)));
    }

    #[test]
    fn shared_bytes_count_once() {
        let large = || {
            Body::new(&pb::WatchResponse { cancel_reason: "x".repeat(MAX_BYTES / 4), ..Default::default() })
        };
        let (outlet, one) = (Outlet::default(), large());
        (0..100).for_each(|id| outlet.push(id, &one));
        assert_eq!(outlet.take().len(), 100);
        let outlet = Outlet::default();
        (0..4).for_each(|id| outlet.push(id, &large()));
        let mut cx = Context::from_waker(Waker::noop());
        assert_eq!(outlet.poll_take(&mut cx), Poll::Ready(Err(End::Overrun)));
    }
}
