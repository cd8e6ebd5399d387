//! How a request's answer finds its way back to the thread that waits for it.
//!
//! Each worker thread (a single-threaded runtime) has a *lane*: its own request ids, its own
//! waiters and its own port. The id alone tells the lane, so nothing is shared on the way out;
//! on the way back the apply thread leaves all answers of a batch in the lane's port and wakes
//! the lane once, however many requests were answered.
//!
//! ```text
//!  handler ── register waiter, queue proposal ─┐  worker thread (lane n)
//!  flusher ── one send for all that queued ────┼──▶ raft thread ─▶ … ─▶ apply thread
//!  port    ◀── all answers of a batch ─────────┘◀──── Lanes::answer + Lanes::flush ──┘
//! ```
//!
//! What went to a leader that is gone by now is answered when its successor has applied an entry and a
//! little more time has passed, instead of at the end of its time: nobody can answer it any more.
//!
//! Who waits is a closure: the answer of a client's write needs no task. For a future it is a channel.
//!
//! A waiter that gives up (its future was dropped, its client wants no answer any more, or its time is over) leaves and
//! withdraws its proposal. What has reached a leader by then goes on, and its answer is dropped in the port; what has not
//! is forgotten. While something long is applied, such as the deletion of millions of keys, the member's own time is not
//! over for a request that may be in the log: it will be carried out, and the truth is its answer.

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
use env::cache;
use futures_util::StreamExt;
use futures_util::future::{join, join3};
use futures_util::stream::FuturesUnordered;
use member::Proposal;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use types::{BytesArena, MemberId, RequestId, RequestIdGenerator};

use super::progress::Progress;
use crate::driver::mailbox::Sender;
use crate::driver::{Common, Input};

/// Number of lanes: an upper bound of worker threads. Ids carry the lane in their low bits.
pub const LANE_COUNT: u16 = 16;
/// Payload bytes that one lane may have under way: bounds the memory of proposals in all queues.
const MAX_BYTES_UNDER_WAY: usize = 128 << 20;
/// How often waiters whose time is over are looked for.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest time between two looks for those whose clients want no answer any more.
const LEAVE_INTERVAL: Duration = Duration::from_millis(10);

/// Answers whose waiters are looked up together: they have all left the processor's cache.
const GROUP_ANSWERS: usize = 16;

/// What became of a proposal.
#[derive(Debug)]
pub struct Answer {
    /// The request.
    pub id: RequestId,
    /// Its result.
    pub result: Result<Reply, ApplyError>,
    /// When it began to be applied, and when it was, by the member's clock.
    pub applied: (Duration, Duration),
}

impl Answer {
    /// Asks the processor for what the apply thread has put elsewhere.
    fn prefetch(&self) {
        if let Ok(Reply::Txn(response)) = &self.result {
            cache::prefetch(&response.responses[..]);
        }
    }
}

/// Why a proposal has no answer from the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// Too much is under way already.
    TooManyRequests,
    /// It took longer than the request timeout.
    Timeout,
    /// The leader that it went to is gone.
    LeaderLost,
    /// The member stops.
    Stopped,
}

#[derive(Default)]
struct Port {
    answers: Mutex<Vec<Answer>>,
    ready: Signal,
}

/// The ports of all lanes, shared by the apply thread and the workers.
pub struct Lanes {
    member: MemberId,
    started_unix_ms: u64,
    ports: Box<[Port]>,
}

impl Lanes {
    /// Ports for a member that started at this wall-clock time.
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

/// The apply thread's side: collects the answers of a batch.
pub struct Answers {
    lanes: Arc<Lanes>,
    collected: Vec<Vec<Answer>>,
}

impl Answers {
    /// A collector that delivers to these lanes.
    pub fn new(lanes: Arc<Lanes>) -> Self {
        let collected = (0..LANE_COUNT).map(|_| Vec::new()).collect();
        Self { lanes, collected }
    }

    /// Takes an answer; ids of other members are dropped.
    pub fn push(&mut self, answer: Answer) {
        if answer.id.0 >> 48 == self.lanes.member.0 & 0xffff {
            self.collected[Lanes::index_of(answer.id)].push(answer);
        }
    }

    /// Delivers what was collected and wakes each lane that got something, once.
    pub fn flush(&mut self) {
        for (port, answers) in self.lanes.ports.iter().zip(&mut self.collected) {
            if !answers.is_empty() {
                port.answers.lock().append(answers);
                port.ready.raise();
            }
        }
    }
}

/// Spreads sequential ids over the table; they need no protection against chosen keys.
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

/// An answer and how long it took to come back to its thread, or why there is none.
pub type Outcome = Result<(Answer, Duration), Unanswered>;

/// What to do with the outcome; with nothing, if it was wanted only until now.
type Then = Box<dyn FnOnce(Option<Outcome>)>;

struct Waiter {
    then: Then,
    started: Instant,
    deadline: Instant,
    wanted_until: Option<Instant>,
    /// Index of the last entry that was being applied when its time was over: its own may be among those.
    last_chance: Option<u64>,
    bytes: usize,
}

/// The worker's side of a lane. Lives on one thread.
struct Lane {
    index: u8,
    ids: RequestIdGenerator,
    waiters: RefCell<HashMap<u64, Waiter, BuildHasherDefault<IdHasher>>>,
    bytes_under_way: Cell<usize>,
    arena: RefCell<BytesArena>,
    outbox: RefCell<Vec<Proposal>>,
    outbox_ready: Notify,
    /// Nobody waited at the last sweep, and there is no other before somebody does.
    is_sweep_resting: Cell<bool>,
    first_waiter: Notify,
    /// When to look for waiters whose clients want no answer any more.
    next_leave: Cell<Option<Instant>>,
    next_leave_changed: Notify,
    to_raft: Sender<Input>,
    progress: Arc<Progress>,
}

thread_local! {
    static LANE: OnceCell<Rc<Lane>> = const { OnceCell::new() };
}

/// Makes each worker the thread of a lane.
pub(crate) fn start(workers: &Workers, common: &Common) {
    for worker in 0..workers.count() {
        let (lanes, to_raft, progress) =
            (common.lanes.clone(), common.to_raft.clone(), common.progress.clone());
        let lane = u8::try_from(worker).unwrap_or_default();
        workers.spawn_on(worker, move || enter(&lanes, lane, to_raft, progress));
    }
}

/// Makes the calling thread the worker of lane `index`. The returned future serves the lane: run
/// it on the thread's runtime for as long as the worker lives.
///
/// # Panics
/// If the thread has a lane already, or `index` is not below [`LANE_COUNT`].
pub fn enter(
    lanes: &Arc<Lanes>,
    index: u8,
    to_raft: Sender<Input>,
    progress: Arc<Progress>,
) -> impl Future<Output = ()> + use<> {
    let ids = RequestIdGenerator::with_lane(lanes.member, lanes.started_unix_ms, index, LANE_COUNT);
    let lane = Rc::new(Lane {
        index,
        ids,
        waiters: RefCell::default(),
        bytes_under_way: Cell::new(0),
        arena: RefCell::default(),
        outbox: RefCell::default(),
        outbox_ready: Notify::new(),
        is_sweep_resting: Cell::new(false),
        first_waiter: Notify::new(),
        next_leave: Cell::new(None),
        next_leave_changed: Notify::new(),
        to_raft,
        progress,
    });
    let entered = LANE.with(|cell| cell.set(lane.clone()).is_ok());
    assert!(entered, "the thread already serves a lane");
    let lanes = lanes.clone();
    async move {
        let _last = ForgetWaiters(&lane);
        // The raft thread gets its work before the answers are made.
        let (flush, deliver) = (lane.flush_outbox(), lane.deliver(&lanes.ports[usize::from(index)]));
        // A set polls only what was woken, so these two cost proposals and answers nothing.
        let timed = FuturesUnordered::from_iter([join(lane.sweep(), lane.dismiss())]);
        join3(flush, deliver, timed.count()).await;
    }
}

/// The next request id of this thread's lane.
///
/// # Panics
/// If the thread serves no lane.
pub fn next_id() -> RequestId {
    LANE.with(|lane| lane.get().expect("called on a worker thread").ids.next())
}

/// Memory for a payload of `len` bytes, filled by `write`.
///
/// # Panics
/// If the thread serves no lane.
pub fn build_payload(len: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    LANE.with(|lane| {
        let mut arena = lane.get().expect("called on a worker thread").arena.borrow_mut();
        let payload = arena.build(len, write);
        cache::prefetch(arena.next_place(len));
        payload
    })
}

/// The lane of this thread, for those who count by worker; 0 on threads without one.
pub fn current() -> usize {
    LANE.with(|lane| lane.get().map_or(0, |lane| lane.index.into()))
}

/// Proposes an encoded request and waits for its answer, at most `timeout` from `started` on, which is now.
/// Returns the answer and how long it took to come back to this thread.
///
/// The proposal goes out with all others that this thread queued before it went idle.
///
/// # Panics
/// If the thread serves no lane.
pub async fn propose(id: RequestId, payload: Bytes, started: Instant, timeout: Duration) -> Outcome {
    let (waiting, then) = Waiting::new(id);
    propose_then(id, payload, Patience { started, timeout, wanted_until: None }, then);
    waiting.outcome().await
}

/// How long an answer is waited for.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Now.
    pub started: Instant,
    /// How long it may take.
    pub timeout: Duration,
    /// From when on nobody wants the answer any more, if that is known.
    pub wanted_until: Option<Instant>,
}

/// As [`propose`], without a future: `then` is called with the outcome on this thread, or with nothing when nobody wants it
/// any more; when the lane ends it is dropped. It must not wait for anything.
///
/// # Panics
/// If the thread serves no lane.
pub fn propose_then<F: FnOnce(Option<Outcome>) + 'static>(
    id: RequestId,
    payload: Bytes,
    patience: Patience,
    then: F,
) {
    // Thousands wait at the same time: whoever holds on to a request notices it here.
    const { assert!(size_of::<F>() <= 320) };
    LANE.with(|lane| {
        let lane = lane.get().expect("called on a worker thread");
        let bytes = payload.len();
        if lane.bytes_under_way.get() + bytes > MAX_BYTES_UNDER_WAY {
            return then(Some(Err(Unanswered::TooManyRequests)));
        }
        lane.wait(id, patience, bytes, Box::new(then));
        let mut outbox = lane.outbox.borrow_mut();
        // The client's own deadline is left out: what is forwarded together is all dropped at the earliest deadline.
        outbox.push(Proposal { id, payload, deadline: patience.started + patience.timeout });
        if outbox.len() == 1 {
            lane.outbox_ready.notify_one();
        }
    });
}

/// Gives the raft thread something beside the proposals of clients and waits for its answer, at
/// most `timeout`.
///
/// # Panics
/// If the thread serves no lane.
pub async fn submit(id: RequestId, input: Input, timeout: Duration) -> Outcome {
    let (waiting, then) = Waiting::new(id);
    LANE.with(|lane| {
        let lane = lane.get().expect("called on a worker thread");
        let patience = Patience { started: Instant::now(), timeout, wanted_until: None };
        lane.wait(id, patience, 0, Box::new(then));
        lane.to_raft.send(input).map_err(|_| Unanswered::Stopped)
    })?;
    waiting.outcome().await
}

/// Somebody who waits for an outcome. Dropped, it gives up.
struct Waiting {
    id: RequestId,
    told: oneshot::Receiver<Outcome>,
}

impl Waiting {
    fn new(id: RequestId) -> (Self, impl FnOnce(Option<Outcome>)) {
        let (tell, told) = oneshot::channel();
        let then = move |outcome| {
            if let Some(outcome) = outcome {
                // Who has given up left the lane, too.
                drop(tell.send(outcome));
            }
        };
        (Self { id, told }, then)
    }

    async fn outcome(mut self) -> Outcome {
        (&mut self.told).await.unwrap_or(Err(Unanswered::Stopped))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // At thread exit the lane may be gone already.
        let _ = LANE.try_with(|lane| {
            if let Some(lane) = lane.get() {
                lane.leave(self.id);
            }
        });
    }
}

/// Drops what waits in a lane that is served no more, while its thread still has all that this holds on to.
struct ForgetWaiters<'a>(&'a Lane);

impl Drop for ForgetWaiters<'_> {
    fn drop(&mut self) {
        drop(self.0.waiters.take());
    }
}

impl Lane {
    fn wait(&self, id: RequestId, patience: Patience, bytes: usize, then: Then) {
        let Patience { started, timeout, wanted_until } = patience;
        let deadline = started + timeout;
        self.bytes_under_way.set(self.bytes_under_way.get() + bytes);
        let waiter = Waiter { then, started, deadline, wanted_until, last_chance: None, bytes };
        self.waiters.borrow_mut().insert(id.0, waiter);
        if self.is_sweep_resting.take() {
            self.first_waiter.notify_one();
        }
        if let Some(until) = wanted_until {
            let look = until.max(started + LEAVE_INTERVAL);
            if self.next_leave.get().is_none_or(|next| look < next) {
                self.next_leave.set(Some(look));
                self.next_leave_changed.notify_one();
            }
        }
    }

    fn leave(&self, id: RequestId) {
        if self.remove(id.0).is_some() {
            self.withdraw(id);
        }
    }

    /// The table is free when the waiter is called or dropped: what it holds may wait, and leave, here too.
    fn remove(&self, id: u64) -> Option<Waiter> {
        let waiter = self.waiters.borrow_mut().remove(&id)?;
        self.bytes_under_way.set(self.bytes_under_way.get() - waiter.bytes);
        Some(waiter)
    }

    /// Nobody waits for this proposal any more: it must not go into the log if it has not left yet.
    fn withdraw(&self, id: RequestId) {
        let mut outbox = self.outbox.borrow_mut();
        let queued = outbox.len();
        outbox.retain(|proposal| proposal.id != id);
        if outbox.len() == queued {
            // The raft thread hears it before anything that comes later; a closed queue means that it ended.
            let _ = self.to_raft.send_without_waking(Input::Withdraw(id));
        }
    }

    /// Tells a waiter that there is no answer, if it has not left. Without a reason nobody wants one.
    fn disappoint(&self, id: u64, reason: Option<Unanswered>) {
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
                waiters.iter().flatten().for_each(|waiter| cache::prefetch(&*waiter.then));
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
            if self.to_raft.send(Input::Propose(proposals)).is_err() {
                // The raft thread is gone: nobody will answer.
                let waiting: Vec<u64> = self.waiters.borrow().keys().copied().collect();
                waiting.into_iter().for_each(|id| self.disappoint(id, Some(Unanswered::Stopped)));
            }
        }
    }

    async fn sweep(&self) {
        loop {
            if self.waiters.borrow().is_empty() {
                self.is_sweep_resting.set(true);
                self.first_waiter.notified().await;
            }
            // Read before the pause: by its end the answers to these entries have arrived.
            let answered = self.progress.applied.load(Acquire);
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let now = Instant::now();
            let lost_before = self.progress.lost_before(now);
            let handed_out = self.progress.handed_out.load(Acquire);
            let verdict = |waiter: &mut Waiter| match waiter.deadline <= now {
                true => {
                    let last = *waiter.last_chance.get_or_insert(handed_out);
                    (answered >= last).then_some(Unanswered::Timeout)
                }
                false => lost_before.filter(|lost| waiter.started < *lost).map(|_| Unanswered::LeaderLost),
            };
            let overdue: Vec<(u64, Unanswered)> = self
                .waiters
                .borrow_mut()
                .iter_mut()
                .filter_map(|(id, waiter)| Some((*id, verdict(waiter)?)))
                .collect();
            for (id, reason) in overdue {
                self.disappoint(id, Some(reason));
            }
        }
    }

    /// Sends those away whose clients want no answer any more.
    async fn dismiss(&self) {
        loop {
            let changed = self.next_leave_changed.notified();
            let Some(next) = self.next_leave.get() else {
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
            self.next_leave.set(next.map(|next| next.max(now + LEAVE_INTERVAL)));
            left.into_iter().for_each(|id| self.disappoint(id, None));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::driver::mailbox::{Receiver, mailbox};

    /// Runs `test` on a thread with a lane, whose service ends with it.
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
                    () = service => panic!("a lane is served for ever"),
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
        let (tell, told) = oneshot::channel();
        let started = Instant::now();
        let wanted_until = wanted_for.map(|time| started + time);
        let patience = Patience { started, timeout: Duration::from_secs(600), wanted_until };
        propose_then(id, Bytes::from_static(b"write"), patience, |outcome| tell.send(outcome).unwrap());
        told
    }

    #[test]
    fn answers_find_who_waits() {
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
    fn what_nobody_wants_any_more_is_withdrawn() {
        on_a_lane(async |_lanes, mut raft| {
            let id = next_id();
            let mut patient = propose_for(next_id(), Some(Duration::from_secs(600)));
            let later = propose_for(next_id(), Some(Duration::from_millis(50)));
            assert!(propose_for(id, Some(Duration::from_millis(1))).await.unwrap().is_none());
            assert!(matches!(next(&mut raft), Input::Propose(proposals) if proposals.len() == 3));
            assert!(matches!(next(&mut raft), Input::Withdraw(withdrawn) if withdrawn == id));
            assert!(later.await.unwrap().is_none());
            assert_eq!(patient.try_recv().unwrap_err(), TryRecvError::Empty);
        });
    }

    #[test]
    fn time_runs_out_for_who_comes_after_the_lane_has_rested() {
        on_a_lane(async |_lanes, _raft| {
            for _ in 0..2 {
                assert!(LANE.with(|lane| lane.get().unwrap().is_sweep_resting.get()));
                let outcome = propose(next_id(), Bytes::new(), Instant::now(), Duration::from_millis(1));
                let outcome = tokio::time::timeout(Duration::from_secs(60), outcome).await;
                assert_eq!(outcome.unwrap().unwrap_err(), Unanswered::Timeout);
            }
        });
    }

    /// What a waiter holds on to may need what belongs to its thread.
    #[test]
    fn a_lane_that_ends_lets_go_of_who_waits_before_its_thread_ends() {
        struct Witness(std::sync::mpsc::Sender<bool>);
        impl Drop for Witness {
            fn drop(&mut self) {
                self.0.send(LANE.try_with(|_| ()).is_ok()).unwrap();
            }
        }
        let (tell, told) = std::sync::mpsc::channel();
        on_a_lane(async move |_, _| {
            let (witness, started) = (Witness(tell), Instant::now());
            let patience = Patience { started, timeout: Duration::from_secs(600), wanted_until: None };
            propose_then(next_id(), Bytes::new(), patience, move |_| drop(witness));
        });
        assert_eq!(told.recv(), Ok(true));
    }
}
