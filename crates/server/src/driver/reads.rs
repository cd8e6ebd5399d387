//! Batches linearizable reads into rounds that share one read index request.
//!
//! A linearizable read needs an index that the leader has confirmed, and must wait until that index is applied locally.
//! A round serves all reads that arrived before it began. Later reads join the next round, which begins when the
//! current one is answered. If no answer arrives, because there is no leader or a message was lost, the Raft thread
//! repeats the request. Each retry has a new context, because an etcd leader that sees a context twice may confirm it
//! with old acknowledgements. An answer to any context of the round completes it.
//!
//! Reads that begin in the same turn of a worker's event loop join as one ([`share_turn`]). Waking a thread costs a
//! system call, so each thread is woken once per round instead of once per read.
//!
//! ```text
//!  worker ── join ──▶ joining ── round begins ──▶ round ── ReadReady ──▶ confirmed ── applied ──▶ done
//! ```

use std::cell::RefCell;
use std::sync::atomic::Ordering::{Acquire, SeqCst};
use std::sync::atomic::{AtomicBool, fence};
use std::time::Instant;

use member::{RaftStatus, ReadState};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::{Entry, LeaseId, MemberId};

use super::revocations::Revocations;

type Waiters = Vec<Waiter>;

struct Waiter {
    sender: oneshot::Sender<()>,
    until: Until,
}

impl Waiter {
    fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    fn wake(self) {
        // A reader may stop waiting at any time, so ignore send errors.
        let _ = self.sender.send(());
    }
}

/// How long a caller waits after the leader has confirmed the read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Until this member has applied that index.
    Applied,
    /// Like `Applied`, but ends early once the leader knows that no unapplied entry revokes this lease.
    RevocationApplied(LeaseId),
}

/// Wakes and removes the renewals whose lease no unapplied entry up to `index` can revoke.
fn wake_renewals(waiters: &mut Waiters, index: u64, revocations: &Revocations) {
    let is_ready = |waiter: &mut Waiter| match waiter.until {
        Until::Applied => false,
        Until::RevocationApplied(lease) => !revocations.may_revoke(lease, index),
    };
    waiters.extract_if(.., is_ready).for_each(Waiter::wake);
}

/// Resolves when a read may proceed.
pub type Confirmed = oneshot::Receiver<()>;

/// The reason why a read got no read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unconfirmed {
    /// There is no leader, or the leader did not answer in time.
    Timeout,
    /// The member is stopping.
    Stopped,
}

/// The result channels of linearizable reads that began together on one worker thread and share one read index.
type Turn = Vec<oneshot::Sender<Result<(), Unconfirmed>>>;

thread_local! {
    /// The linearizable reads that began on this thread in the current iteration of its event loop, and for which no
    /// read index has been requested yet.
    static TURN: RefCell<Turn> = const { RefCell::new(Vec::new()) };
}

/// Waits for a read index together with all reads that begin in the same iteration of this thread's event loop. `ask`
/// must obtain a read index. Only the first read's `ask` is called, after all the reads have begun, and its result is
/// given to all of them.
///
/// # Panics
/// If called outside a `LocalSet`.
pub(crate) async fn share_turn<A>(ask: impl FnOnce() -> A + 'static) -> Result<(), Unconfirmed>
where
    A: Future<Output = Result<(), Unconfirmed>>,
{
    let (sender, receiver) = oneshot::channel();
    let is_first = TURN.with_borrow_mut(|turn| {
        turn.push(sender);
        turn.len() == 1
    });
    if is_first {
        tokio::task::spawn_local(async move {
            // Yield first, so that the other reads that are ready to start on this thread can join this batch.
            tokio::task::yield_now().await;
            let turn = TURN.take();
            let outcome = ask().await;
            for waiter in turn {
                // The reader may have stopped waiting.
                let _ = waiter.send(outcome);
            }
        });
    }
    receiver.await.unwrap_or(Err(Unconfirmed::Stopped))
}

/// All reads that wait for a read index. See the module documentation.
pub struct Reads {
    state: Mutex<State>,
    /// Whether any read is waiting for an index to be applied. If not, the apply thread does not need to lock `state`
    /// after applying entries.
    waits_for_apply: AtomicBool,
}

struct State {
    last_context: u64,
    joining: Waiters,
    /// The ReadIndex request in progress: its context (a number that identifies it) and the reads that wait for it.
    /// Each retry of the request uses the next higher context, so all numbers from this one to `last_context` belong
    /// to it.
    round: Option<(u64, Waiters)>,
    /// When the latest round began, and when the latest answered one did.
    begun_at: Option<Instant>,
    answered_begun_at: Option<Instant>,
    virtual_time: Option<Instant>,
    confirmed: Vec<(u64, Waiters)>,
    /// The context of the ReadIndex request that was unanswered at the previous call of [`Reads::count_slow`].
    waited: Option<u64>,
    /// The number of times that a ReadIndex request was still unanswered after a whole retry interval.
    slow: u64,
    revocations: Revocations,
}

impl State {
    fn begin(&mut self) -> Option<u64> {
        if self.round.is_some() || self.joining.is_empty() {
            return None;
        }
        self.last_context += 1;
        self.begun_at = Some(self.virtual_time.unwrap_or_else(Instant::now));
        self.round = Some((self.last_context, std::mem::take(&mut self.joining)));
        Some(self.last_context)
    }
}

impl Reads {
    /// Creates the state for a member that started at this wall-clock time. The leader identifies requests only by
    /// their context, so contexts must be unique across members and across restarts.
    pub fn new(member: MemberId, started_unix_ms: u64) -> Self {
        let last_context = (member.0 & 0xffff) << 48 | (started_unix_ms & 0xff_ffff_ffff) << 8;
        let state = State {
            last_context,
            joining: Vec::new(),
            round: None,
            begun_at: None,
            answered_begun_at: None,
            virtual_time: None,
            confirmed: Vec::new(),
            waited: None,
            slow: 0,
            revocations: Revocations::default(),
        };
        Self { state: Mutex::new(state), waits_for_apply: AtomicBool::new(false) }
    }

    /// Registers a read for the next ReadIndex request, and returns a receiver that resolves when the read may
    /// proceed. If no request is in progress, also returns the context for a new request, which the caller must send
    /// to the Raft thread.
    pub fn join(&self) -> (Confirmed, Option<u64>) {
        self.join_until(Until::Applied)
    }

    /// Like [`Reads::join`], for a caller that may not need the read index to be applied.
    pub fn join_until(&self, until: Until) -> (Confirmed, Option<u64>) {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        state.joining.push(Waiter { sender, until });
        (receiver, state.begin())
    }

    /// Notes the revocations among committed entries. A leader must call this before it passes them to the apply thread.
    pub fn committed(&self, entries: &[Entry], status: &RaftStatus) {
        let State { revocations, confirmed, .. } = &mut *self.state.lock();
        revocations.examine(entries, status.applied.load(Acquire));
        // A read index can be confirmed before its entry is passed to the apply thread.
        for (index, waiters) in confirmed {
            wake_renewals(waiters, *index, revocations);
        }
    }

    /// Returns whether an entry up to `index` may revoke `lease` and may not be applied yet. Only a leader can tell.
    pub fn may_revoke(&self, lease: LeaseId, index: u64) -> bool {
        self.state.lock().revocations.may_revoke(lease, index)
    }

    /// Replaces the real clock, for the simulator.
    pub fn set_virtual_time(&mut self, now: Instant) {
        self.state.get_mut().virtual_time = Some(now);
    }

    /// Returns when the latest answered round began. A quorum has confirmed the leader since.
    pub fn confirmed_since(&self) -> Option<Instant> {
        self.state.lock().answered_begun_at
    }

    /// Handles the leader's answer to a read index request. If the next round begins now, returns its context. The
    /// caller must then request a read index with that context.
    pub fn answered(&self, read: ReadState, status: &RaftStatus) -> Option<u64> {
        let mut state = self.state.lock();
        if state.round.as_ref().is_none_or(|(first, _)| !(*first..=state.last_context).contains(&read.ctx)) {
            return None;
        }
        let mut waiters = state.round.take().map(|(_, waiters)| waiters).unwrap_or_default();
        state.answered_begun_at = state.begun_at;
        wake_renewals(&mut waiters, read.index, &state.revocations);
        state.confirmed.push((read.index, waiters));
        self.waits_for_apply.store(true, SeqCst);
        // The fence prevents a lost wake-up: either the apply thread sees `waits_for_apply`, or this thread sees the
        // new applied index.
        fence(SeqCst);
        self.release(&mut state, status.applied.load(Acquire));
        state.begin()
    }

    /// Returns a receiver that resolves when the entry at `index` is applied.
    pub fn wait_applied(&self, index: u64, status: &RaftStatus) -> Confirmed {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        state.confirmed.push((index, vec![Waiter { sender, until: Until::Applied }]));
        self.waits_for_apply.store(true, SeqCst);
        fence(SeqCst);
        self.release(&mut state, status.applied.load(Acquire));
        receiver
    }

    /// Detects a slow ReadIndex request. If the request in progress was already unanswered at the previous call,
    /// counts it as slow and returns its context. Call this once per retry interval.
    pub(crate) fn count_slow(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let waits = state.round.as_ref().map(|(context, _)| *context);
        let slow = waits.filter(|_| waits == state.waited);
        state.slow += u64::from(slow.is_some());
        state.waited = waits;
        slow
    }

    /// Returns the context that the ReadIndex request in progress had before any retry.
    pub fn first_context(&self) -> Option<u64> {
        self.state.lock().round.as_ref().map(|(context, _)| *context)
    }

    /// Returns the number of times that a ReadIndex request was still unanswered after a whole retry interval.
    pub fn slow(&self) -> u64 {
        self.state.lock().slow
    }

    /// Returns a new context with which to retry the unanswered ReadIndex request, or `None` if no read is waiting
    /// any more.
    pub fn unanswered(&self) -> Option<u64> {
        let mut state = self.state.lock();
        state.joining.retain(|waiter| !waiter.is_closed());
        if let Some((_, waiters)) = &mut state.round {
            waiters.retain(|waiter| !waiter.is_closed());
            if waiters.is_empty() {
                state.round = None;
            }
        }
        if state.round.is_none() {
            return state.begin();
        }
        state.last_context += 1;
        Some(state.last_context)
    }

    /// Releases the reads that wait for `index` or an earlier one. The apply thread calls this after it has published
    /// the index.
    pub fn applied(&self, index: u64) {
        fence(SeqCst);
        if self.waits_for_apply.load(SeqCst) {
            self.release(&mut self.state.lock(), index);
        }
    }

    fn release(&self, state: &mut State, applied: u64) {
        state.confirmed.retain_mut(|(index, waiters)| {
            // Drop readers that have stopped waiting.
            waiters.retain(|waiter| !waiter.is_closed());
            let waits = *index > applied && !waiters.is_empty();
            if !waits {
                waiters.drain(..).for_each(Waiter::wake);
            }
            waits
        });
        self.waits_for_apply.store(!state.confirmed.is_empty(), SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;
    use std::sync::atomic::Ordering::Release;

    use super::*;

    #[test]
    fn a_round_serves_only_reads_that_arrived_before_it() {
        let (reads, status) = (Reads::new(MemberId(7), 1), RaftStatus::default());
        let (mut first, begun) = reads.join();
        let (mut second, joins) = reads.join();
        let context = begun.unwrap();
        assert_eq!(joins, None);

        status.applied.store(9, Release);
        assert_eq!(reads.answered(ReadState { ctx: context + 5, index: 9 }, &status), None);
        let next = reads.answered(ReadState { ctx: context, index: 10 }, &status);
        assert_eq!(next, Some(context + 1));
        assert!(first.try_recv().is_err(), "entry 10 is not applied");
        reads.applied(10);
        assert_eq!((first.try_recv(), second.try_recv().is_err()), (Ok(()), true));

        assert_eq!(reads.answered(ReadState { ctx: context + 1, index: 10 }, &status), None);
        assert!(second.try_recv().is_err(), "the shared index counts, not what apply said before");
        status.applied.store(10, Release);
        reads.applied(10);
        assert_eq!(second.try_recv(), Ok(()));
    }

    #[test]
    fn a_renewal_that_is_confirmed_early_waits_only_until_its_entry_is_examined() {
        let (reads, status) = (Reads::new(MemberId(7), 1), RaftStatus::default());
        let (mut renewal, begun) = reads.join_until(Until::RevocationApplied(LeaseId(8)));
        reads.answered(ReadState { ctx: begun.unwrap(), index: 1 }, &status);
        let mut read = reads.wait_applied(1, &status);
        assert!(renewal.try_recv().is_err(), "entry 1 may be a revocation");
        reads.committed(&[Entry { index: 1, ..Entry::default() }], &status);
        assert_eq!(renewal.try_recv(), Ok(()));
        assert!(read.try_recv().is_err(), "entry 1 is not applied");
    }

    #[test]
    fn each_retry_has_a_new_context_and_any_of_them_completes_the_round() {
        for answered in 0..3 {
            let (reads, status) = (Reads::new(MemberId(7), 1), RaftStatus::default());
            let (mut reader, begun) = reads.join();
            let contexts = [begun, reads.unanswered(), reads.unanswered()].map(Option::unwrap);
            assert!(contexts.is_sorted_by(|earlier, later| earlier < later), "{contexts:?}");
            let (mut later_reader, _) = reads.join();

            let next = reads.answered(ReadState { ctx: contexts[answered], index: 0 }, &status);
            assert_eq!(reader.try_recv(), Ok(()));
            assert!(next.is_some_and(|next| next > contexts[2]));
            for ctx in contexts {
                reads.answered(ReadState { ctx, index: 0 }, &status);
            }
            assert!(later_reader.try_recv().is_err(), "it began after these requests were sent");
        }
    }

    #[test]
    fn reads_of_a_turn_ask_once_and_later_ones_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let asked = Rc::new(Cell::new(0));
            let began = Rc::new(Cell::new(0));
            let read = || {
                let (asked, began_so_far) = (asked.clone(), began.clone());
                began.set(began.get() + 1);
                share_turn(move || async move {
                    asked.set(asked.get() + 1);
                    assert_eq!(began_so_far.get() % 3, 0, "asked before the last one began");
                    Err(Unconfirmed::Timeout)
                })
            };
            for round in 1..=2 {
                let outcomes = futures_util::future::join3(read(), read(), read()).await;
                assert_eq!(outcomes, (Err(Unconfirmed::Timeout), outcomes.0, outcomes.0));
                assert_eq!(asked.get(), round);
            }
        });
    }

    #[test]
    fn a_round_without_readers_is_dropped() {
        let reads = Reads::new(MemberId(7), 1);
        let (receiver, begun) = reads.join();
        assert!(begun.is_some());
        drop(receiver);
        assert_eq!(reads.unanswered(), None);
        assert!(reads.join().1.is_some());
    }

    #[test]
    fn a_confirmation_dates_from_the_start_of_its_round() {
        let (reads, status) = (Reads::new(MemberId(1), 0), RaftStatus::default());
        let (_first, context) = reads.join();
        let _queued = reads.join();
        assert_eq!(reads.confirmed_since(), None);

        let between = Some(Instant::now());
        let next = reads.answered(ReadState { ctx: context.unwrap(), index: 0 }, &status);
        assert!(reads.confirmed_since().is_some() && reads.confirmed_since() <= between);

        reads.answered(ReadState { ctx: next.unwrap(), index: 0 }, &status);
        assert!(reads.confirmed_since() >= between);
    }
}
