//! Bounds the memory of the large messages that a member with a memory limit has in flight.
//!
//! Requests, responses and watch events all draw on one [`Budget`]. A message holds a [`Permit`] for its size while it is
//! in memory, and waits only if the budget is used up.
//!
//! - Small messages need no permit and take no lock.
//! - Messages wait in order of arrival, in one queue per [`Transfer`] and size class. So none waits behind a much larger one.
//! - Each queue may overdraw the budget by [`OVERDRAFT_DIVISOR`], or by one message. So every message is admitted
//!   eventually, and a call that holds a permit can wait for one of a later [`Transfer`] without a deadlock.
//! - Only watchers that are known to read promptly can use the whole budget, so that the others cannot starve them.
//! - Flow control keeps a waiting request at the client, except for its first [`WINDOW_BYTES`].
//! - A client that holds a permit must keep sending or reading while others wait; see [`Pace`].
//! - A *soft* budget is exceeded instead of refusing a request or aborting a call.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mvcc::watch::Reader;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::pace::Pace;
use super::status::{Code, Status};

/// A request of at most this size needs no permit.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;
/// A request that takes at most this much once it is decoded needs no permit for that.
pub(super) const SMALL_DECODED_BYTES: usize = REQUEST_COPIES * SMALL_REQUEST_BYTES;
/// A response of at most this size needs no permit.
pub(crate) const SMALL_RESPONSE_BYTES: usize = 64 << 10;
/// How much of a request a client can send before the request is admitted.
pub(super) const WINDOW_BYTES: usize = 64 << 10;
/// A write is in memory as a request, a Raft entry, a WAL record, a database record and a database page.
pub(super) const REQUEST_COPIES: usize = 5;
/// The most that the waiting requests of one queue may have sent. All queues together must stay below the limit on a
/// connection's unread data, or the waiting requests could block all other streams of their connection.
const MAX_WAITING_BYTES: usize = 40 << 20;
/// The largest message in each size class but the last.
const CLASS_BYTES: [usize; 2] = [REQUEST_COPIES * WINDOW_BYTES, 2 << 20];
const CLASSES: usize = CLASS_BYTES.len() + 1;
const QUEUES: usize = (Transfer::Json as usize + 1) * CLASSES;
/// A queue may always hold the capacity divided by this.
const OVERDRAFT_DIVISOR: usize = 32;
/// Slow clients may keep half of the capacity beyond this size, even while other calls wait.
const AMPLE_BYTES: usize = 256 << 20;
/// How long a message that could not wait counts as waiting.
const SHORTAGE: Duration = Duration::from_secs(1);

/// What a permit is for, in the order in which a call may take several.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transfer {
    Request,
    /// A request that takes far more memory than its size once it is decoded.
    Decoded,
    Response,
    Events,
    /// Events for a [`Reader::New`].
    FirstEvents,
    /// Events for a [`Reader::Resuming`].
    ResumedEvents,
    /// Events for a [`Reader::Slow`].
    SlowEvents,
    /// The JSON text of one response on a stream.
    Json,
}

impl Transfer {
    fn queue(self, bytes: usize) -> usize {
        self as usize * CLASSES + CLASS_BYTES.partition_point(|largest| *largest < bytes)
    }
}

/// The memory for large messages, which all listeners of a member share.
#[derive(Debug)]
pub struct Budget {
    state: Mutex<State>,
    /// The first message of each queue holds its semaphore.
    turns: [Semaphore; QUEUES],
    released: Notify,
    is_soft: bool,
}

#[derive(Debug, Default)]
struct State {
    capacity: usize,
    held: [usize; QUEUES],
    /// What the waiting calls of each queue may have buffered. It is 0 only if no call waits.
    waiting: [usize; QUEUES],
    /// When a message that cannot wait last found the budget used up.
    short_at: Option<Instant>,
    /// What slow clients have been allowed to keep.
    tolerated: usize,
    delayed: u64,
    refused: u64,
}

impl State {
    fn total(&self) -> usize {
        self.held.iter().fold(0, |total, bytes| total.saturating_add(*bytes))
    }

    fn has_room(&self, queue: usize, bytes: usize) -> bool {
        let usable = match queue / CLASSES {
            transfer if transfer == Transfer::SlowEvents as usize => self.capacity / 2,
            transfer if transfer == Transfer::ResumedEvents as usize => self.capacity / 4 * 3,
            transfer if transfer == Transfer::FirstEvents as usize => self.capacity / 8 * 7,
            _ => self.capacity,
        };

        self.total().saturating_add(bytes) <= usable
            || self.held[queue].saturating_add(bytes) <= self.capacity / OVERDRAFT_DIVISOR
            || self.held[queue] == 0
    }
}

impl Budget {
    /// Creates a budget of both sizes together.
    pub fn new(request_bytes: usize, response_bytes: usize) -> Self {
        Self {
            state: Mutex::new(State {
                capacity: request_bytes.saturating_add(response_bytes),
                ..State::default()
            }),
            turns: std::array::from_fn(|_| Semaphore::new(1)),
            released: Notify::new(),
            is_soft: false,
        }
    }

    /// Makes this budget soft.
    #[must_use]
    pub fn soft(self) -> Self {
        Self { is_soft: true, ..self }
    }

    /// Changes the size of the budget. Permits that are held stay valid.
    pub fn set_capacity(&self, bytes: usize) {
        self.state().capacity = bytes;
        self.released.notify_waiters();
    }

    /// Returns how often a call has had to wait for a permit.
    pub fn delayed(&self) -> u64 {
        self.state().delayed
    }

    /// Returns how many calls were refused, or aborted because their client was too slow.
    pub fn refused(&self) -> u64 {
        self.state().refused
    }

    /// Returns the total size of the permits that are held.
    pub fn reserved_bytes(&self) -> usize {
        self.state().total()
    }

    pub(crate) fn capacity(&self) -> usize {
        self.state().capacity
    }

    pub(crate) fn is_soft(&self) -> bool {
        self.is_soft
    }

    /// Returns whether any message waits for memory.
    pub fn is_contended(&self) -> bool {
        let state = self.state();
        state.waiting != [0; QUEUES] || state.short_at.is_some_and(|at| at.elapsed() < SHORTAGE)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn grant(self: &Arc<Self>, state: &mut State, queue: usize, bytes: usize) -> Permit {
        state.held[queue] += bytes;
        Permit(Arc::new(Charge {
            budget: self.clone(),
            queue,
            bytes: AtomicUsize::new(bytes),
            tolerated: AtomicUsize::new(0),
        }))
    }

    /// Counts a call that fails for lack of memory, and returns its status.
    pub(super) fn refuse(&self, code: Code, text: &'static str) -> Status {
        self.state().refused += 1;
        Status::new(code, text)
    }

    /// Takes a permit if that needs no waiting. It overtakes no call of its queue.
    pub(crate) fn try_take(self: &Arc<Self>, transfer: Transfer, bytes: usize) -> Option<Permit> {
        let queue = transfer.queue(bytes);
        let mut state = self.state();
        (state.waiting[queue] == 0 && state.has_room(queue, bytes))
            .then(|| self.grant(&mut state, queue, bytes))
    }

    /// Waits for a permit. Cancel-safe.
    pub(crate) async fn take(self: &Arc<Self>, transfer: Transfer, bytes: usize) -> Permit {
        match self.try_take(transfer, bytes) {
            Some(permit) => permit,
            None => self.wait(transfer.queue(bytes), bytes, 1).await,
        }
    }

    async fn wait(self: &Arc<Self>, queue: usize, bytes: usize, buffered: usize) -> Permit {
        let _waiting = Waiting::begin(self, queue, buffered);
        let _turn = self.turns[queue].acquire().await;
        loop {
            let released = self.released.notified();
            {
                let mut state = self.state();
                if state.has_room(queue, bytes) {
                    return self.grant(&mut state, queue, bytes);
                }
            }
            released.await;
        }
    }

    /// Waits for a permit to read a request of `len` bytes. Fails if too many requests are waiting already.
    pub(crate) async fn admit_request(self: &Arc<Self>, len: usize) -> Result<Permit, Status> {
        let bytes = len.saturating_mul(REQUEST_COPIES);
        if let Some(permit) = self.try_take(Transfer::Request, bytes) {
            return Ok(permit);
        }

        let queue = Transfer::Request.queue(bytes);
        let max_waiting = (self.capacity() / 2).clamp(32 * WINDOW_BYTES, MAX_WAITING_BYTES);
        if self.state().waiting[queue] >= max_waiting {
            return self.admit_received(len);
        }
        Ok(self.wait(queue, bytes, len.min(WINDOW_BYTES)).await)
    }

    /// Takes a permit for a request that cannot wait. The error is the one by which etcd's clients recognise overload.
    pub(super) fn admit_received(self: &Arc<Self>, len: usize) -> Result<Permit, Status> {
        self.charge(Transfer::Request, len.saturating_mul(REQUEST_COPIES))
            .ok_or_else(|| self.refuse(Code::ResourceExhausted, "etcdserver: too many requests"))
    }

    /// Takes a permit for a response that has been built already.
    pub(super) fn admit_response(self: &Arc<Self>, bytes: usize) -> Result<Permit, Status> {
        self.charge(Transfer::Response, bytes).ok_or_else(|| self.refuse_response())
    }

    pub(super) fn refuse_response(&self) -> Status {
        self.refuse(
            Code::Unavailable,
            "the request was executed, but the member has no memory left for its response",
        )
    }

    /// Takes a permit without waiting. This may overdraw the budget by half.
    fn charge(self: &Arc<Self>, transfer: Transfer, bytes: usize) -> Option<Permit> {
        let queue = transfer.queue(bytes);
        let mut state = self.state();
        if !state.has_room(queue, bytes) {
            state.short_at = Some(Instant::now());
            let excess = state.total().saturating_add(bytes) - state.capacity;
            if !self.is_soft && excess > state.capacity / 2 {
                return None;
            }
        }
        Some(self.grant(&mut state, queue, bytes))
    }

    /// Takes a permit for watch events. If there is none, the watch hub asks again later.
    pub fn admit_events_for(self: &Arc<Self>, reader: Reader, bytes: usize) -> Option<mvcc::watch::Charge> {
        let transfer = match reader {
            Reader::Prompt => Transfer::Events,
            Reader::New => Transfer::FirstEvents,
            Reader::Resuming => Transfer::ResumedEvents,
            Reader::Slow => Transfer::SlowEvents,
        };

        let Some(permit) = self.try_take(transfer, bytes) else {
            let mut state = self.state();
            state.short_at = Some(Instant::now());
            state.delayed += 1;
            return None;
        };
        Some(Box::new(permit))
    }
}

/// Counts a waiting call until it is dropped.
struct Waiting<'a> {
    budget: &'a Budget,
    queue: usize,
    buffered: usize,
}

impl<'a> Waiting<'a> {
    fn begin(budget: &'a Budget, queue: usize, buffered: usize) -> Self {
        let mut state = budget.state();
        state.delayed += 1;
        state.waiting[queue] += buffered;
        Self { budget, queue, buffered }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.budget.state().waiting[self.queue] -= self.buffered;
    }
}

#[derive(Debug)]
struct Charge {
    budget: Arc<Budget>,
    queue: usize,
    bytes: AtomicUsize,
    /// Its part of [`State::tolerated`].
    tolerated: AtomicUsize,
}

impl Charge {
    fn resize(&self, bytes: usize) {
        let mut state = self.budget.state();
        state.held[self.queue] -= self.bytes.swap(bytes, Relaxed);
        state.held[self.queue] += bytes;
        state.tolerated -= self.tolerated.swap(0, Relaxed);
        let is_awaited = state.waiting != [0; QUEUES];
        drop(state);

        if is_awaited {
            self.budget.released.notify_waiters();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A part of the budget. It is returned when the permit and its [`Pace`] have been dropped.
#[derive(Debug)]
pub(crate) struct Permit(Arc<Charge>);

impl Permit {
    /// Returns the pace that the client must keep.
    pub(crate) fn pace(&self, transfer: Transfer) -> Pace {
        Pace::new(self.0.budget.clone(), Some(Self(self.0.clone())), transfer)
    }

    /// Lets a slow client keep this permit, if the budget is large enough for that not to matter.
    pub(super) fn try_tolerate(&self) -> bool {
        let mut state = self.0.budget.state();
        let bytes = self.0.bytes.load(Relaxed);
        let total = state.tolerated - self.0.tolerated.load(Relaxed) + bytes;
        if total > state.capacity.saturating_sub(AMPLE_BYTES) / 2 {
            return false;
        }

        state.tolerated = total;
        self.0.tolerated.store(bytes, Relaxed);
        true
    }

    /// Corrects an estimate once the real size is known.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.0.resize(bytes);
    }

    /// Like [`Permit::resize`], for a request of `len` bytes.
    pub(crate) fn resize_request(&mut self, len: usize) {
        self.resize(len.saturating_mul(REQUEST_COPIES));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::poll_immediate;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn requests_are_admitted_in_order_and_medium_ones_pass_large_ones() {
        let budget = Arc::new(Budget::new(10 * MIB, 0));
        let first = budget.admit_request(MIB).await.unwrap();
        let mut huge = Box::pin(budget.admit_request(100 * MIB));
        assert!(poll_immediate(&mut huge).await.is_none());
        let mut later = Box::pin(budget.admit_request(MIB));
        assert!(poll_immediate(&mut later).await.is_none(), "a later request must not overtake");
        assert!(budget.admit_request(WINDOW_BYTES).now_or_never().unwrap().is_ok());
        drop(first);
        let huge = huge.await.unwrap();
        assert!(poll_immediate(&mut later).await.is_none());
        drop(huge);
        drop(later.await.unwrap());
        assert_eq!((budget.reserved_bytes(), budget.delayed(), budget.refused()), (0, 2, 0));
    }

    #[tokio::test]
    async fn the_number_of_waiting_requests_is_bounded() {
        let budget = Arc::new(Budget::new(MIB, 0));
        let held = budget.admit_request(MIB).await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..2 * MIB / WINDOW_BYTES {
            waiting.push(Box::pin(budget.admit_request(MIB)));
            assert!(poll_immediate(waiting.last_mut().unwrap()).await.is_none());
        }
        assert_eq!(budget.admit_request(MIB).await.unwrap_err().code, Code::ResourceExhausted);
        drop((waiting, held));
        assert_eq!(budget.state().waiting, [0; QUEUES]);
        assert_eq!((budget.reserved_bytes(), budget.refused()), (0, 1));
    }

    #[tokio::test]
    async fn an_empty_budget_admits_one_request_at_a_time() {
        let budget = Arc::new(Budget::new(0, 0));
        for bytes in [1, MIB, usize::MAX] {
            drop(budget.admit_request(bytes).await.unwrap());
        }
    }

    #[test]
    fn a_permit_follows_the_real_size() {
        let budget = Arc::new(Budget::new(0, 4 * MIB));
        let mut permit = budget.try_take(Transfer::Response, 3 * MIB).unwrap();
        for (bytes, reserved) in [(MIB, MIB), (2 * MIB, 2 * MIB), (9 * MIB, 9 * MIB), (0, 0)] {
            permit.resize(bytes);
            assert_eq!(budget.reserved_bytes(), reserved);
        }
    }

    #[test]
    fn any_kind_of_message_can_use_the_whole_budget() {
        for transfer in [Transfer::Request, Transfer::Response, Transfer::Events, Transfer::Json] {
            for bytes in [MIB / 8, MIB, 8 * MIB] {
                let budget = Arc::new(Budget::new(0, 64 * MIB));
                let held: Vec<_> = std::iter::from_fn(|| budget.try_take(transfer, bytes)).collect();
                assert_eq!(held.len() * bytes, 64 * MIB);
            }
        }
    }

    #[test]
    fn lagging_watchers_leave_half_of_the_budget_to_the_others() {
        for bytes in [MIB / 64, MIB, 8 * MIB] {
            let budget = Arc::new(Budget::new(0, 64 * MIB));
            let held = [Reader::Slow, Reader::Resuming, Reader::New, Reader::Prompt]
                .map(|reader| Vec::from_iter(std::iter::from_fn(|| budget.admit_events_for(reader, bytes))));
            assert_eq!(held.map(|charges| charges.len() * bytes / MIB), [32, 16, 8, 8]);
        }
    }

    #[tokio::test]
    async fn requests_that_fill_the_budget_can_still_be_answered() {
        let budget = Arc::new(Budget::new(0, 64 * MIB));
        let _held: Vec<_> = std::iter::from_fn(|| budget.try_take(Transfer::Request, MIB)).collect();
        for bytes in [MIB / 8, MIB, 100 * MIB] {
            assert!(budget.take(Transfer::Response, bytes).now_or_never().is_some());
        }
    }

    #[tokio::test]
    async fn built_responses_overdraw_the_budget_by_half() {
        let budget = Arc::new(Budget::new(0, 64 * MIB));
        let held: Vec<_> = std::iter::from_fn(|| budget.admit_response(MIB).ok()).collect();
        assert_eq!((held.len(), budget.refused(), budget.is_contended()), (96, 1, true));
    }

    #[test]
    fn slow_clients_may_keep_a_part_of_a_large_budget() {
        for (mib, expected) in [(64, 0), (256, 0), (1024, 384)] {
            let budget = Arc::new(Budget::new(0, mib * MIB));
            for _ in 0..2 {
                let held: Vec<_> = std::iter::from_fn(|| budget.try_take(Transfer::Request, MIB)).collect();
                assert_eq!(held.iter().filter(|permit| permit.try_tolerate()).count(), expected);
            }
        }
    }

    #[tokio::test]
    async fn a_larger_capacity_admits_waiting_requests() {
        let budget = Arc::new(Budget::new(0, 0));
        let _held = budget.admit_request(MIB).await.unwrap();
        let mut waiting = Box::pin(budget.admit_request(MIB));
        assert!(poll_immediate(&mut waiting).await.is_none());

        budget.set_capacity(64 * MIB);
        assert!(poll_immediate(&mut waiting).await.is_some());
    }
}
