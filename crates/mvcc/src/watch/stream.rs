//! One watch stream: its watch IDs and its response queue.
//!
//! Two parties share this state. The gRPC service creates and cancels watchers and takes responses, and the worker
//! offers responses. One lock guards it and is held only briefly. Lock order: the stream first, then the hub's inbox.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use types::KeyRange;

use super::hub::{Command, HubShared};
use super::{ALL_WATCHERS, CreateError, Options, Outgoing, WatchId, WatchRequest};

/// The fixed number of bytes that each response counts against the queue's size limit, in addition to its events.
const RESPONSE_COST: usize = 64;
/// After a burst, a stream's queue keeps room for at most this many responses.
const MAX_KEPT_CAPACITY: usize = 2048;

/// Identifies a watcher within the hub, and is never reused. 0 means no watcher.
pub(crate) type Uid = u64;

/// Refers to a watcher in its stream's table of watchers. Table entries are reused, so the watcher is active only as
/// long as the entry at `index` still holds this `uid`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot {
    pub(crate) uid: Uid,
    pub(crate) index: u32,
}

/// The result of offering a response to a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    /// The response was queued.
    Queued {
        /// Whether the caller must wake the gRPC service so that it sends the response. This is `true` only for the
        /// first response since the service last emptied the queue.
        wake: bool,
    },
    /// The queue is full.
    Full,
    /// The watcher was cancelled, or the stream was closed.
    Gone,
}

/// The part of a stream that is shared with the worker.
pub(crate) struct StreamShared {
    pub(crate) number: u64,
    pub(crate) label: OnceLock<Bytes>,
    /// See [`Stream::set_prompt`].
    pub(crate) is_prompt: Mutex<Option<bool>>,
    notify: Box<dyn Fn() + Send + Sync>,
    state: Mutex<StreamState>,
}

#[derive(Default)]
struct StreamState {
    queue: Vec<Outgoing>,
    queued_bytes: usize,
    queue_responses: usize,
    queue_byte_bound: usize,
    /// Whether the gRPC service has been notified of the queued responses.
    signalled: bool,
    /// Whether a response was rejected because the queue was full, at any time since the gRPC service last emptied it.
    starved: bool,
    ids: HashMap<WatchId, u32>,
    slots: Vec<Uid>,
    free: Vec<u32>,
    next_id: WatchId,
    /// The number of watcher creations and cancellations so far.
    changes: u64,
}

impl StreamState {
    fn bound(&self) -> usize {
        self.queue_responses + 2 * self.ids.len()
    }

    fn push(&mut self, response: Outgoing, bytes: usize) -> bool {
        self.queue.push(response);
        self.queued_bytes += bytes;
        !std::mem::replace(&mut self.signalled, true)
    }

    fn assign_slot(&mut self, id: WatchId, uid: Uid) -> Slot {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(0);
            (self.slots.len() - 1) as u32
        });
        self.changes += 1;
        self.slots[index as usize] = uid;
        self.ids.insert(id, index);
        Slot { uid, index }
    }
}

impl StreamShared {
    /// Queues a response for one watcher, unless the queue is full or the watcher is gone.
    pub(crate) fn offer(&self, slot: Slot, response: Outgoing, event_bytes: usize) -> Offer {
        let mut state = self.state.lock();
        if state.slots.get(slot.index as usize) != Some(&slot.uid) {
            return Offer::Gone;
        }
        let bytes = event_bytes + RESPONSE_COST;
        let too_big = state.queued_bytes + bytes > state.queue_byte_bound && !state.queue.is_empty();
        if too_big || state.queue.len() >= state.bound() {
            state.starved = true;
            return Offer::Full;
        }
        Offer::Queued { wake: state.push(response, bytes) }
    }

    /// Queues a progress notification for one watcher, or drops it if the queue is full. Returns whether the caller
    /// must wake the gRPC service.
    pub(crate) fn offer_progress(&self, slot: Slot, id: WatchId, revision: i64) -> bool {
        let mut state = self.state.lock();
        let gone = state.slots.get(slot.index as usize) != Some(&slot.uid);
        if gone || state.queue.len() >= state.bound() {
            return false;
        }
        state.push(Outgoing::Progress { id, revision }, RESPONSE_COST)
    }

    /// Queues a progress response for all watchers of the stream, unless the queue is full.
    ///
    /// `changes` is the number of watcher creations and cancellations that the worker has processed. If the stream has
    /// created or cancelled more watchers than that, nothing is queued and the result is `None`. The worker should
    /// retry after processing those changes. Responding earlier would be wrong for two reasons:
    /// - The worker does not know whether a watcher that it has not seen yet is up to date.
    /// - The client may have replaced a cancelled watcher with one that starts at an earlier revision, and would apply
    ///   the progress response to that new watcher.
    pub(crate) fn offer_progress_of_all(&self, changes: u64, revision: i64) -> Option<Offer> {
        let mut state = self.state.lock();
        if state.changes != changes {
            return None;
        }
        if state.queue.len() >= state.bound() {
            state.starved = true;
            return Some(Offer::Full);
        }
        Some(Offer::Queued {
            wake: state.push(Outgoing::Progress { id: ALL_WATCHERS, revision }, RESPONSE_COST),
        })
    }

    pub(crate) fn notify(&self) {
        (self.notify)();
    }
}

/// The gRPC service's handle to a watch stream. Dropping it cancels all its watchers.
pub struct Stream {
    hub: Arc<HubShared>,
    shared: Arc<StreamShared>,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("number", &self.shared.number).finish_non_exhaustive()
    }
}

impl Stream {
    pub(crate) fn new(
        hub: Arc<HubShared>,
        number: u64,
        options: &Options,
        notify: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let state = StreamState {
            queue_responses: options.queue_responses,
            queue_byte_bound: options.queue_bytes,
            ..StreamState::default()
        };
        let shared = Arc::new(StreamShared {
            number,
            label: OnceLock::new(),
            is_prompt: Mutex::new(None),
            notify,
            state: Mutex::new(state),
        });
        hub.send(Command::Register(shared.clone()), 0);
        Self { hub, shared }
    }

    /// Sets the bytes that identify this stream in a [`WatcherSample`](super::WatcherSample), unless they are set
    /// already.
    pub fn set_label(&self, label: Bytes) {
        self.shared.label.get_or_init(|| label);
    }

    /// Creates a watcher. Its [`Outgoing::Created`] is queued before this returns.
    pub fn create(&self, request: WatchRequest) -> Result<WatchId, CreateError> {
        if request.start_revision < 0 {
            return Err(CreateError::NegativeStart);
        }
        if request.range.is_empty() {
            return Err(CreateError::EmptyRange);
        }
        let revision = self.hub.history.current_revision();
        let mut state = self.shared.state.lock();
        let id = match request.id {
            Some(id) if state.ids.contains_key(&id) => return Err(CreateError::DuplicateId),
            Some(id) => id,
            None => {
                while state.ids.contains_key(&state.next_id) {
                    state.next_id += 1;
                }
                state.next_id += 1;
                state.next_id - 1
            }
        };
        let slot = state.assign_slot(id, self.hub.next_uid());
        let wake = state.push(Outgoing::Created { id, revision }, RESPONSE_COST);
        let min_revision = if request.start_revision > 0 { request.start_revision } else { revision + 1 };
        let request = WatchRequest { id: Some(id), range: own_range(&request.range), ..request };
        let command = Command::Create { stream: self.shared.clone(), slot, id, request, min_revision };
        self.hub.send(command, 1);
        drop(state);
        if wake {
            self.shared.notify();
        }
        Ok(id)
    }

    /// Cancels a watcher and queues [`Outgoing::Cancelled`], which is its last response. Returns `false` if no watcher
    /// has this ID.
    pub fn cancel(&self, id: WatchId) -> bool {
        let revision = self.hub.history.current_revision();
        let mut state = self.shared.state.lock();
        let Some(index) = state.ids.remove(&id) else { return false };
        let uid = std::mem::take(&mut state.slots[index as usize]);
        state.free.push(index);
        state.changes += 1;
        let wake = state.push(Outgoing::Cancelled { id, revision }, RESPONSE_COST);
        self.hub.send(Command::Cancel(uid), 0);
        drop(state);
        if wake {
            self.shared.notify();
        }
        true
    }

    /// Requests one [`Outgoing::Progress`] response for all watchers of the stream. It is queued once they have all
    /// caught up. No response is sent if any watcher starts at a future revision or needs a compacted revision.
    pub fn request_progress(&self) {
        let revision = self.hub.history.current_revision();
        self.hub.send(Command::Progress { stream: self.shared.number, revision }, 0);
    }

    /// Takes all queued responses, in order.
    pub fn take(&self) -> Vec<Outgoing> {
        let mut taken = Vec::new();
        self.take_into(&mut taken);
        taken
    }

    /// Like [`Stream::take`], but swaps the queue with `taken` to reuse its allocation. `taken` must be empty.
    pub fn take_into(&self, taken: &mut Vec<Outgoing>) {
        debug_assert!(taken.is_empty());
        taken.shrink_to(MAX_KEPT_CAPACITY);

        let mut state = self.shared.state.lock();
        std::mem::swap(&mut state.queue, taken);
        state.queued_bytes = 0;
        state.signalled = false;
        let starved = std::mem::take(&mut state.starved);
        drop(state);
        if starved {
            self.hub.send(Command::Drained(self.shared.number), 0);
        }
    }

    /// Returns the number of queued responses.
    pub fn waiting(&self) -> usize {
        self.shared.state.lock().queue.len()
    }

    /// Records whether the client read its last charged events promptly. Such a client falls behind only in a burst, and
    /// does not compete for memory with those that lag.
    pub fn set_prompt(&self, is_prompt: bool) {
        *self.shared.is_prompt.lock() = Some(is_prompt);
    }

    /// Returns whether any waiting response is charged to the memory budget.
    pub fn has_charged_events(&self) -> bool {
        self.shared.state.lock().queue.iter().any(Outgoing::is_charged)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        let queue = std::mem::take(&mut state.queue);
        state.ids.clear();
        state.slots.clear();
        drop(state);
        drop(queue);
        self.hub.send(Command::Unregister(self.shared.number), 0);
    }
}

/// Copies a range, so that it does not keep the client's whole request buffer alive.
fn own_range(range: &KeyRange) -> KeyRange {
    let own = |key: &Bytes| Bytes::copy_from_slice(key);
    match range {
        KeyRange::Single(key) => KeyRange::Single(own(key)),
        KeyRange::Span(start, end) => KeyRange::Span(own(start), own(end)),
        KeyRange::From(start) => KeyRange::From(own(start)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::Hub;
    use crate::watch::history::Echo;
    use std::time::Duration;

    fn progress(id: WatchId) -> Outgoing {
        Outgoing::Progress { id, revision: 9 }
    }

    /// The worker may be about to offer a response while the service cancels the watcher, or even reuses its ID.
    #[test]
    fn a_cancelled_watcher_is_offered_nothing() {
        let (hub, mut worker) = Hub::new(Arc::new(Echo), Options::default());
        let stream = hub.stream(|| {});
        let request = WatchRequest { id: Some(5), ..WatchRequest::new(KeyRange::From(Bytes::new())) };
        stream.create(request.clone()).unwrap();
        worker.step(Duration::ZERO);
        let old = worker.watchers[0].as_ref().unwrap().slot;
        assert!(matches!(stream.shared.offer(old, progress(5), 0), Offer::Queued { wake: false }));
        stream.cancel(5);
        stream.create(request).unwrap();
        assert!(matches!(stream.shared.offer(old, progress(5), 0), Offer::Gone));
        assert!(!stream.shared.offer_progress(old, 5, 9));
        let last = stream.take();
        assert!(matches!(last[..], [_, _, Outgoing::Cancelled { .. }, Outgoing::Created { .. }]));
        let shared = stream.shared.clone();
        drop(stream);
        assert!(matches!(shared.offer(old, progress(5), 0), Offer::Gone));
    }

    /// The worker must not report progress for a watcher that it has not seen yet.
    #[test]
    fn progress_of_all_waits_for_the_newest_watcher() {
        let (hub, _worker) = Hub::new(Arc::new(Echo), Options::default());
        let stream = hub.stream(|| {});
        stream.create(WatchRequest::new(KeyRange::From(Bytes::new()))).unwrap();
        assert_eq!(stream.shared.offer_progress_of_all(0, 1), None);
        assert_eq!(
            stream.shared.offer_progress_of_all(1, 1),
            Some(Offer::Queued { wake: false }),
            "the creation already woke the service"
        );
        stream.take();
        assert_eq!(stream.shared.offer_progress_of_all(1, 1), Some(Offer::Queued { wake: true }));
    }

    /// Regression test. A client applied the progress response of a cancelled watcher to the watcher that replaced it.
    #[test]
    fn progress_of_all_is_not_sent_for_cancelled_watchers() {
        let (hub, mut worker) = Hub::new(Arc::new(Echo), Options::default());
        let stream = hub.stream(|| {});
        let id = stream.create(WatchRequest::new(KeyRange::From(Bytes::new()))).unwrap();
        worker.step(Duration::ZERO);
        stream.cancel(id);
        assert_eq!(stream.shared.offer_progress_of_all(1, 1), None);
        stream.take();
        stream.request_progress();
        worker.step(Duration::ZERO);
        assert!(stream.take().is_empty(), "no watcher is left");
        stream.create(WatchRequest::new(KeyRange::From(Bytes::new()))).unwrap();
        stream.request_progress();
        worker.step(Duration::ZERO);
        let responses = stream.take();
        assert!(matches!(
            responses[..],
            [Outgoing::Created { .. }, Outgoing::Progress { id: ALL_WATCHERS, .. }]
        ));
    }
}
