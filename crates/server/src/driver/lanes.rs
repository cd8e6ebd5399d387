//! Routes proposals from the worker threads to the Raft thread, and their answers back.
//!
//! Each worker thread runs a single-threaded runtime and has a *lane*: a private request queue with its own request
//! IDs, table of waiters and *port*, the inbox for its answers. A request ID identifies its lane, so workers share no
//! state when they propose. The apply thread puts all answers of a batch into the ports and wakes each lane once.
//!
//! ```text
//!  handler ── register waiter, queue proposal ─┐  worker thread (lane n)
//!  flusher ── one send for all that queued ────┼──▶ raft thread ─▶ … ─▶ apply thread
//!  port    ◀── all answers of a batch ─────────┘◀──── Lanes::answer + Lanes::flush ──┘
//! ```
//!
//! A waiter is a closure, so a client's write needs no task. For a future, the closure sends on a channel.
//!
//! A request that was sent to a leader that has since been lost does not wait for its timeout. It fails shortly after
//! the new leader's first entry is applied, because no answer can arrive after that.
//!
//! A waiter gives up if its future is dropped, its client's deadline passes or the request times out. It then withdraws
//! its proposal. A proposal that has already reached a leader is still applied, and its answer is discarded. Any other
//! proposal is dropped.
//!
//! While a slow entry is being applied, such as the deletion of millions of keys, the request timeout is extended for
//! requests that may already be committed. They will take effect, so the client should get the real result.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::{Duration, Instant};

use api::grpc::{Signal, Workers};
use apply::{ApplyError, Reply};
use bytes::{Bytes, BytesMut};
use env::cpu_cache;
use futures_util::StreamExt;
use futures_util::future::join3;
use futures_util::stream::FuturesUnordered;
use member::Proposal;
use member::requests::RequestTimeout;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use types::{BytesArena, MemberId, RequestId, RequestIdGenerator};

use super::mailbox::Sender;
use super::progress::Progress;
use super::{Common, Input};
use crate::lane_index;

pub(crate) use crate::lane_index::LANE_COUNT;
pub use crate::lane_index::current;

/// The maximum total payload size of one worker thread's unanswered proposals. This bounds the memory that proposals
/// use in all queues.
const MAX_BYTES_IN_FLIGHT: usize = 128 << 20;
/// The interval between two scans for proposals that have exceeded the request timeout.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum interval between two scans for proposals whose client deadline has passed.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The number of answers whose waiters are looked up together, so that their cache misses overlap.
const GROUP_ANSWERS: usize = 16;

/// The result of applying a proposal.
#[derive(Debug)]
pub struct Answer {
    /// The ID of the request.
    pub id: RequestId,
    /// The result from the state machine.
    pub result: Result<Reply, ApplyError>,
    /// The times at which applying began and ended, on the member's clock.
    pub applied: (Duration, Duration),
}

impl Answer {
    /// Prefetches the part of the result that the apply thread allocated on the heap.
    fn prefetch(&self) {
        if let Ok(Reply::Txn(response)) = &self.result {
            cpu_cache::prefetch(&response.responses[..]);
        }
    }
}

/// The reason why a proposal got no answer from the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The unanswered proposals of this worker thread already total too many bytes.
    TooManyRequests,
    /// The request timed out.
    Timeout,
    /// The leader that received the request was lost.
    LeaderLost,
    /// The member is stopping.
    Stopped,
}

#[derive(Default)]
struct Port {
    answers: Mutex<Vec<Answer>>,
    ready: Signal,
}

/// One inbox per worker thread for the results of its proposals. The apply thread fills the inboxes, and each worker
/// reads its own.
pub struct Lanes {
    member: MemberId,
    started_unix_ms: u64,
    ports: Box<[Port]>,
}

impl Lanes {
    /// Creates the ports of a member that started at this wall-clock time.
    pub fn new(member: MemberId, started_unix_ms: u64) -> Arc<Self> {
        let ports = (0..LANE_COUNT).map(|_| Port::default()).collect();
        Arc::new(Self { member, started_unix_ms, ports })
    }

    /// Delivers a single answer, from any thread.
    pub fn answer(&self, answer: Answer) {
        let port = &self.ports[Self::index_of(answer.id)];
        port.answers.lock().push(answer);
        port.ready.raise();
    }

    fn index_of(id: RequestId) -> usize {
        (id.0 % u64::from(LANE_COUNT)) as usize
    }
}

/// Collects the answers of a batch on the apply thread.
pub struct Answers {
    lanes: Arc<Lanes>,
    collected: Vec<Vec<Answer>>,
}

impl Answers {
    /// Creates a collector that delivers to `lanes`.
    pub fn new(lanes: Arc<Lanes>) -> Self {
        let collected = (0..LANE_COUNT).map(|_| Vec::new()).collect();
        Self { lanes, collected }
    }

    /// Adds an answer. Answers to the requests of other members are dropped.
    pub fn push(&mut self, answer: Answer) {
        if answer.id.0 >> 48 == self.lanes.member.0 & 0xffff {
            self.collected[Lanes::index_of(answer.id)].push(answer);
        }
    }

    /// Delivers the collected answers. Each worker that receives answers is woken once.
    pub fn flush(&mut self) {
        for (port, answers) in self.lanes.ports.iter().zip(&mut self.collected) {
            if !answers.is_empty() {
                port.answers.lock().append(answers);
                port.ready.raise();
            }
        }
    }
}

/// A fast hasher for sequential request IDs. Clients cannot choose them, so collision attacks are no concern.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

/// The outcome of a proposal: either its answer and its total latency, or the reason why it got no answer.
pub type Outcome = Result<(Answer, Duration), Unanswered>;

/// The callback for an outcome. It receives `None` if the client's deadline has passed.
type Then = Box<dyn FnOnce(Option<Outcome>)>;

struct Waiter {
    then: Then,
    started: Instant,
    timeout: RequestTimeout,
    wanted_until: Option<Instant>,
    bytes: usize,
}

/// The request queue of one worker thread, with the proposals that are waiting for their answers. Only that thread
/// accesses it.
struct Lane {
    ids: RequestIdGenerator,
    waiters: RefCell<HashMap<u64, Waiter, BuildHasherDefault<IdHasher>>>,
    bytes_in_flight: Cell<usize>,
    arena: RefCell<BytesArena>,
    outbox: RefCell<Vec<Proposal>>,
    outbox_ready: Notify,
    /// Whether the timeout scan is paused because there are no waiters.
    is_sweep_paused: Cell<bool>,
    first_waiter: Notify,
    /// The time of the next scan for waiters whose client deadline has passed.
    next_deadline_check: Cell<Option<Instant>>,
    deadline_check_changed: Notify,
    to_raft: Sender<Input>,
    progress: Arc<Progress>,
}

thread_local! {
    static LANE: OnceCell<Rc<Lane>> = const { OnceCell::new() };
}

/// Starts a lane (a private queue for proposals and their answers) on each worker thread.
pub(crate) fn start(workers: &Workers, common: &Common) {
    for worker in 0..workers.count() {
        let (lanes, to_raft, progress) =
            (common.lanes.clone(), common.to_raft.clone(), common.progress.clone());
        let lane = u8::try_from(worker).unwrap_or_default();
        workers.spawn_on(worker, move || enter(&lanes, lane, to_raft, progress));
    }
}

/// Sets up lane `index` on the calling thread. A lane is a worker thread's private queue for proposals and their
/// answers. The returned future serves the lane, and must run on the thread's runtime for as long as the worker
/// lives.
///
/// # Panics
/// If the thread already has a lane, or `index` is not below [`LANE_COUNT`].
pub fn enter(
    lanes: &Arc<Lanes>,
    index: u8,
    to_raft: Sender<Input>,
    progress: Arc<Progress>,
) -> impl Future<Output = ()> + use<> {
    let ids = RequestIdGenerator::with_lane(lanes.member, lanes.started_unix_ms, index, LANE_COUNT);
    let lane = Rc::new(Lane {
        ids,
        waiters: RefCell::default(),
        bytes_in_flight: Cell::new(0),
        arena: RefCell::default(),
        outbox: RefCell::default(),
        outbox_ready: Notify::new(),
        is_sweep_paused: Cell::new(false),
        first_waiter: Notify::new(),
        next_deadline_check: Cell::new(None),
        deadline_check_changed: Notify::new(),
        to_raft,
        progress,
    });
    let entered = LANE.with(|cell| cell.set(lane.clone()).is_ok());
    assert!(entered, "the thread already serves a lane");
    lane_index::set(index);
    let lanes = lanes.clone();
    async move {
        let _last = ForgetWaiters(&lane);
        // Poll `flush` first, so that the Raft thread gets new work before this thread builds responses.
        let (flush, deliver) = (lane.flush_outbox(), lane.deliver(&lanes.ports[usize::from(index)]));
        // Put the timer loops into a `FuturesUnordered`, which polls a future only after that future was woken.
        // Otherwise `join3` would poll all timers for every proposal and every answer.
        let timers =
            join3(lane.sweep(), lane.expire_client_deadlines(), lane.fail_requests_to_lost_leaders());
        let timed = FuturesUnordered::from_iter([timers]);
        join3(flush, deliver, timed.count()).await;
    }
}

/// Returns a new request ID. The ID encodes the calling worker thread's lane (its request queue), so that the answer
/// is routed back to this thread.
///
/// # Panics
/// If the thread serves no lane.
pub fn next_id() -> RequestId {
    LANE.with(|lane| lane.get().expect("called on a worker thread").ids.next())
}

/// Allocates `len` bytes for the payload of a proposal from this worker thread's arena, and calls `write` to fill
/// them.
///
/// # Panics
/// If the thread serves no lane.
pub(crate) fn build_payload(len: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    LANE.with(|lane| {
        let mut arena = lane.get().expect("called on a worker thread").arena.borrow_mut();
        let payload = arena.build(len, write);
        cpu_cache::prefetch(arena.spare_capacity(len));
        payload
    })
}

/// Proposes an encoded request and waits up to `timeout` for its answer. `started` must be the current time.
///
/// The proposal is sent in one batch with all others that this thread queues before it becomes idle.
///
/// # Panics
/// If the thread serves no lane.
pub async fn propose(id: RequestId, payload: Bytes, started: Instant, timeout: Duration) -> Outcome {
    let (waiting, then) = Waiting::new(id);
    propose_then(id, payload, Timeouts { started, timeout, wanted_until: None }, then);
    waiting.outcome().await
}

/// The time limits for waiting for an answer.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The time of the proposal.
    pub started: Instant,
    /// The request timeout, counted from `started`.
    pub timeout: Duration,
    /// The client's deadline, if it has one.
    pub wanted_until: Option<Instant>,
}

/// Like [`propose`], but with a callback, which must not block. `then` is called on this thread with the outcome, or
/// with `None` once the client's deadline has passed. If the lane stops first, `then` is dropped.
///
/// # Panics
/// If the thread serves no lane.
pub fn propose_then<F: FnOnce(Option<Outcome>) + 'static>(
    id: RequestId,
    payload: Bytes,
    timeouts: Timeouts,
    then: F,
) {
    // Limit the size of the callback, because thousands can wait at once. This compile-time check catches a callback
    // that captures a whole request.
    const { assert!(size_of::<F>() <= 320) };
    LANE.with(|lane| {
        let lane = lane.get().expect("called on a worker thread");
        let bytes = payload.len();
        if lane.bytes_in_flight.get() + bytes > MAX_BYTES_IN_FLIGHT {
            return then(Some(Err(Unanswered::TooManyRequests)));
        }
        lane.wait(id, timeouts, bytes, Box::new(then));
        let mut outbox = lane.outbox.borrow_mut();
        // Use the request timeout here, not the client's deadline. Proposals that are forwarded to the leader together
        // all expire at the earliest deadline among them, so one short client deadline would affect the others.
        outbox.push(Proposal { id, payload, deadline: timeouts.started + timeouts.timeout });
        if outbox.len() == 1 {
            lane.outbox_ready.notify_one();
        }
    });
}

/// Registers a request that the caller then sends to the Raft thread itself. The result waits up to `timeout` for its
/// answer.
///
/// # Panics
/// If the thread serves no lane.
pub fn expect_outcome(id: RequestId, timeout: Duration) -> impl Future<Output = Outcome> {
    let (waiting, then) = Waiting::new(id);
    LANE.with(|lane| {
        let lane = lane.get().expect("called on a worker thread");
        let timeouts = Timeouts { started: Instant::now(), timeout, wanted_until: None };
        lane.wait(id, timeouts, 0, Box::new(then));
    });
    waiting.outcome()
}

/// A handle for awaiting the answer to a proposal. Dropping it withdraws the proposal.
struct Waiting {
    id: RequestId,
    receiver: oneshot::Receiver<Outcome>,
}

impl Waiting {
    fn new(id: RequestId) -> (Self, impl FnOnce(Option<Outcome>)) {
        let (sender, receiver) = oneshot::channel();
        let then = move |outcome| {
            if let Some(outcome) = outcome {
                // This send cannot fail: dropping the receiver also unregisters this callback, so the receiver still
                // exists.
                drop(sender.send(outcome));
            }
        };
        (Self { id, receiver }, then)
    }

    async fn outcome(mut self) -> Outcome {
        (&mut self.receiver).await.unwrap_or(Err(Unanswered::Stopped))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // At thread exit, the lane may already have been destroyed.
        let _ = LANE.try_with(|lane| {
            if let Some(lane) = lane.get() {
                lane.leave(self.id);
            }
        });
    }
}

/// A guard that drops the callbacks of all unanswered proposals when the worker thread's lane stops. The callbacks'
/// destructors may use thread-local variables, so they must run before the thread exits and destroys those variables.
struct ForgetWaiters<'a>(&'a Lane);

impl Drop for ForgetWaiters<'_> {
    fn drop(&mut self) {
        drop(self.0.waiters.take());
    }
}

impl Lane {
    fn wait(&self, id: RequestId, timeouts: Timeouts, bytes: usize, then: Then) {
        let Timeouts { started, timeout, wanted_until } = timeouts;
        let timeout = RequestTimeout::new(started + timeout);
        self.bytes_in_flight.set(self.bytes_in_flight.get() + bytes);
        let waiter = Waiter { then, started, timeout, wanted_until, bytes };
        self.waiters.borrow_mut().insert(id.0, waiter);
        if self.is_sweep_paused.take() {
            self.first_waiter.notify_one();
        }
        if let Some(until) = wanted_until {
            let check_at = until.max(started + DEADLINE_CHECK_INTERVAL);
            if self.next_deadline_check.get().is_none_or(|next| check_at < next) {
                self.next_deadline_check.set(Some(check_at));
                self.deadline_check_changed.notify_one();
            }
        }
    }

    fn leave(&self, id: RequestId) {
        if self.remove(id.0).is_some() {
            self.withdraw(id);
        }
    }

    /// Removes the waiter (the result callback) of request `id` and returns it. The borrow of the `waiters` table
    /// ends before this function returns. That is necessary because running or dropping the callback may add or
    /// remove other waiters.
    fn remove(&self, id: u64) -> Option<Waiter> {
        let waiter = self.waiters.borrow_mut().remove(&id)?;
        self.bytes_in_flight.set(self.bytes_in_flight.get() - waiter.bytes);
        Some(waiter)
    }

    /// Withdraws a proposal, so that it does not enter the Raft log unless it has already been sent to a leader.
    fn withdraw(&self, id: RequestId) {
        let mut outbox = self.outbox.borrow_mut();
        let queued = outbox.len();
        outbox.retain(|proposal| proposal.id != id);
        if outbox.len() == queued {
            // The proposal has already been passed to the Raft thread, so withdraw it there. The thread need not be
            // woken, because it handles this input before any later one. A send error is ignored, because it means
            // that the thread has exited.
            let _ = self.to_raft.send_without_waking(Input::Withdraw(id));
        }
    }

    /// Fails a waiter, if it still exists. A `reason` of `None` means that the client's deadline has passed.
    fn fail(&self, id: u64, reason: Option<Unanswered>) {
        if let Some(waiter) = self.remove(id) {
            self.withdraw(RequestId(id));
            (waiter.then)(reason.map(Err));
        }
    }

    async fn deliver(&self, port: &Port) {
        let mut waiters = Vec::with_capacity(GROUP_ANSWERS);
        loop {
            poll_fn(|cx| port.ready.poll_lower(cx)).await;
            let answers = std::mem::take(&mut *port.answers.lock());
            let now = Instant::now();
            let mut answers = answers.into_iter();
            while answers.len() > 0 {
                let group = answers.as_slice().iter().take(GROUP_ANSWERS);
                waiters
                    .extend(group.inspect(|answer| answer.prefetch()).map(|answer| self.remove(answer.id.0)));
                waiters.iter().flatten().for_each(|waiter| cpu_cache::prefetch(&*waiter.then));
                for (waiter, answer) in waiters.drain(..).zip(&mut answers) {
                    if let Some(waiter) = waiter {
                        (waiter.then)(Some(Ok((answer, now.saturating_duration_since(waiter.started)))));
                    }
                }
            }
        }
    }

    async fn flush_outbox(&self) {
        loop {
            self.outbox_ready.notified().await;
            let proposals = std::mem::take(&mut *self.outbox.borrow_mut());
            if proposals.is_empty() {
                continue;
            }
            if self.to_raft.send_or_handle(Input::Propose(proposals)).is_err() {
                // The Raft thread has exited, so no answer will arrive.
                let waiting: Vec<u64> = self.waiters.borrow().keys().copied().collect();
                waiting.into_iter().for_each(|id| self.fail(id, Some(Unanswered::Stopped)));
            }
        }
    }

    async fn sweep(&self) {
        loop {
            if self.waiters.borrow().is_empty() {
                self.is_sweep_paused.set(true);
                self.first_waiter.notified().await;
            }
            // Read the applied index before sleeping, not after. The answers to the entries up to this index may
            // still be on their way to this thread, and the sleep gives them time to arrive before their requests are
            // checked for a timeout.
            let answered = self.progress.applied.load(Acquire);
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let now = Instant::now();
            let handed_out = self.progress.handed_out();
            self.fail_all(Unanswered::Timeout, |waiter| waiter.timeout.is_over(now, handed_out, answered));
        }
    }

    /// At the end of the grace period after each leader change, fails the requests that began under the old leader.
    async fn fail_requests_to_lost_leaders(&self) {
        let (mut grace_ends, mut end) = (self.progress.grace_ends(), None::<Instant>);
        loop {
            tokio::select! {
                // A new grace period replaces the current one. It can end sooner, and covers the same requests too.
                Ok(()) = grace_ends.changed() => end = *grace_ends.borrow_and_update(),
                () = tokio::time::sleep_until(end.unwrap_or_else(Instant::now).into()), if end.is_some() => {
                    if let Some(lost) = end.take().and_then(|end| self.progress.lost_before(end)) {
                        self.fail_all(Unanswered::LeaderLost, |waiter| waiter.started < lost);
                    }
                }
                else => return,
            }
        }
    }

    fn fail_all(&self, reason: Unanswered, mut is_due: impl FnMut(&mut Waiter) -> bool) {
        let due: Vec<u64> = self
            .waiters
            .borrow_mut()
            .iter_mut()
            .filter_map(|(id, waiter)| is_due(waiter).then_some(*id))
            .collect();
        due.into_iter().for_each(|id| self.fail(id, Some(reason)));
    }

    /// Removes waiters whose client deadline has passed.
    async fn expire_client_deadlines(&self) {
        loop {
            let changed = self.deadline_check_changed.notified();
            let Some(next) = self.next_deadline_check.get() else {
                changed.await;
                continue;
            };
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                () = changed => continue,
            }
            let now = Instant::now();
            let (mut left, mut next) = (Vec::new(), None::<Instant>);
            for (id, waiter) in &*self.waiters.borrow() {
                match waiter.wanted_until {
                    Some(until) if until <= now => left.push(*id),
                    Some(until) => next = Some(next.map_or(until, |next| next.min(until))),
                    None => {}
                }
            }
            self.next_deadline_check.set(next.map(|next| next.max(now + DEADLINE_CHECK_INTERVAL)));
            left.into_iter().for_each(|id| self.fail(id, None));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::driver::mailbox::{Receiver, mailbox};

    /// Runs `test` on a new thread with a lane, and stops the lane afterwards.
    fn on_a_lane<F: Future<Output = ()>>(
        test: impl FnOnce(Arc<Lanes>, Receiver<Input>) -> F + Send + 'static,
    ) {
        let thread = std::thread::spawn(move || {
            let (lanes, (to_raft, raft)) = (Lanes::new(MemberId(7), 0), mailbox());
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(async {
                let service = enter(&lanes, 0, to_raft, Arc::default());
                tokio::select! {
                    biased;
                    () = service => panic!("the lane stopped before the test"),
                    () = test(lanes, raft) => {}
                }
            });
        });
        thread.join().unwrap();
    }

    fn next(raft: &mut Receiver<Input>) -> Input {
        raft.recv_until(Instant::now() + Duration::from_secs(60)).expect("something was sent")
    }

    fn propose_for(id: RequestId, wanted_for: Option<Duration>) -> oneshot::Receiver<Option<Outcome>> {
        let (sender, receiver) = oneshot::channel();
        let started = Instant::now();
        let wanted_until = wanted_for.map(|time| started + time);
        let timeouts = Timeouts { started, timeout: Duration::from_secs(600), wanted_until };
        propose_then(id, Bytes::from_static(b"write"), timeouts, |outcome| sender.send(outcome).unwrap());
        receiver
    }

    #[test]
    fn answers_reach_their_waiters() {
        on_a_lane(async |lanes, mut raft| {
            let ids = [next_id(), next_id()];
            let [first, second] = ids.map(|id| propose_for(id, None));
            let third = propose(next_id(), Bytes::new(), Instant::now(), Duration::from_secs(600));
            let answer = |id| Answer { id, result: Ok(Reply::Empty), applied: Default::default() };
            lanes.answer(answer(ids[1]));
            assert_eq!(second.await.unwrap().unwrap().unwrap().0.id, ids[1]);
            lanes.answer(answer(ids[0]));
            assert_eq!(first.await.unwrap().unwrap().unwrap().0.id, ids[0]);
            let Input::Propose(proposals) = next(&mut raft) else { panic!("they were proposed") };
            assert_eq!(proposals.iter().map(|proposal| proposal.id).collect::<Vec<_>>(), ids, "together");
            drop(third);
            assert!(
                raft.recv_until(Instant::now()).is_err(),
                "answered, or never begun: nothing to withdraw"
            );
        });
    }

    #[test]
    fn a_proposal_is_withdrawn_at_its_client_deadline() {
        on_a_lane(async |_lanes, mut raft| {
            let id = next_id();
            let mut unexpired = propose_for(next_id(), Some(Duration::from_secs(600)));
            let later = propose_for(next_id(), Some(Duration::from_millis(50)));
            assert!(propose_for(id, Some(Duration::from_millis(1))).await.unwrap().is_none());
            assert!(matches!(next(&mut raft), Input::Propose(proposals) if proposals.len() == 3));
            assert!(matches!(next(&mut raft), Input::Withdraw(withdrawn) if withdrawn == id));
            assert!(later.await.unwrap().is_none());
            assert_eq!(unexpired.try_recv().unwrap_err(), TryRecvError::Empty);
        });
    }

    #[test]
    fn a_short_grace_period_does_not_wait_for_an_earlier_long_one() {
        on_a_lane(async |_lanes, _raft| {
            let progress = LANE.with(|lane| lane.get().unwrap().progress.clone());
            let follow = |term, leader| {
                progress.set_leadership(member::Leadership {
                    term,
                    leader: MemberId(leader),
                    is_leader: false,
                });
            };
            let long = Duration::from_secs(3600);
            follow(2, 1);
            follow(3, 2);
            progress.settle_lost_leader(long);
            let forwarded = propose_for(next_id(), None);
            // Let the lane begin to wait for the end of the long period.
            tokio::task::yield_now().await;
            follow(3, 0);
            progress.lost_leader_is_down(Duration::ZERO);
            follow(4, 3);
            progress.settle_lost_leader(long);
            let outcome = tokio::time::timeout(Duration::from_secs(60), forwarded).await.unwrap();
            assert_eq!(outcome.unwrap().unwrap().unwrap_err(), Unanswered::LeaderLost);
        });
    }

    #[test]
    fn timeouts_work_after_the_lane_was_idle() {
        on_a_lane(async |_lanes, _raft| {
            for _ in 0..2 {
                assert!(LANE.with(|lane| lane.get().unwrap().is_sweep_paused.get()));
                let outcome = propose(next_id(), Bytes::new(), Instant::now(), Duration::from_millis(1));
                let outcome = tokio::time::timeout(Duration::from_secs(60), outcome).await;
                assert_eq!(outcome.unwrap().unwrap_err(), Unanswered::Timeout);
            }
        });
    }

    /// The destructor of a waiter may need thread-local state.
    #[test]
    fn a_stopping_lane_drops_its_waiters_before_its_thread_exits() {
        struct Witness(std::sync::mpsc::Sender<bool>);
        impl Drop for Witness {
            fn drop(&mut self) {
                self.0.send(LANE.try_with(|_| ()).is_ok()).unwrap();
            }
        }
        let (sender, receiver) = std::sync::mpsc::channel();
        on_a_lane(async move |_, _| {
            let (witness, started) = (Witness(sender), Instant::now());
            let timeouts = Timeouts { started, timeout: Duration::from_secs(600), wanted_until: None };
            propose_then(next_id(), Bytes::new(), timeouts, move |_| drop(witness));
        });
        assert_eq!(receiver.recv(), Ok(true));
    }
}
