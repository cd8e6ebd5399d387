//! A multi-producer, single-consumer queue that is optimized for latency.
//!
//! General-purpose channels spin and yield before they sleep. When several threads of a member share a core, that costs
//! more than the wake-up it saves, because the spinning thread takes the core from the thread that it waits for. Here
//! the receiver sleeps immediately and takes all queued items under one lock. A sender pays for a wake-up only if the
//! receiver is asleep.
//!
//! Waking a thread can cost more than handling a few items. A receiver may therefore appoint a *stand-in*: a function
//! with which a sender handles the queue itself while the receiver sleeps. Only one thread has the items at a time, so
//! they are still handled in order.
//!
//! The queue is unbounded. See [`crate::driver`] for where backpressure is applied.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The receiver has been dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

/// The reason why no item was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvError {
    /// The deadline has passed.
    Timeout,
    /// All senders have been dropped and the queue is empty.
    Closed,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    arrived: Condvar,
}

/// Handles and removes all the given items, on a sender's thread. It must not block.
pub(super) type StandIn<T> = Arc<dyn Fn(&mut VecDeque<T>) + Send + Sync>;

struct State<T> {
    queue: VecDeque<T>,
    senders: usize,
    /// Cleared as soon as the receiver has a reason to wake up, even if it must still wait for the stand-in.
    receiver_sleeps: bool,
    /// Whether the receiver's sleep ends without a sender.
    has_deadline: bool,
    /// When [`Sender::send_by_deadline`] first left the receiver asleep.
    deferred_at: Option<Instant>,
    stand_in: Option<StandIn<T>>,
    /// Whether a sender is running the stand-in. That sender wakes the receiver afterwards, if necessary.
    is_lent: bool,
    receiver_gone: bool,
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // Ignore a poisoned lock. A thread that panicked while holding it cannot have left the state half updated,
        // because the state is valid after every statement.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        let must_notify = std::mem::take(&mut state.receiver_sleeps) && !state.is_lent;
        drop(state);
        if must_notify {
            self.arrived.notify_one();
        }
    }
}

/// The items that a sender is handling. Dropping it returns the queue to the receiver.
struct Loan<'a, T> {
    shared: &'a Shared<T>,
    items: VecDeque<T>,
    is_handled: bool,
}

impl<T> Drop for Loan<'_, T> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_lent = false;
        // A panic of the stand-in ends the receiver, as a panic on its own thread would.
        state.receiver_gone |= !self.is_handled;
        if self.is_handled && state.queue.is_empty() {
            debug_assert!(self.items.is_empty(), "the stand-in has left items");
            std::mem::swap(&mut state.queue, &mut self.items);
        }

        let is_awaited = !state.receiver_sleeps || state.receiver_gone;
        drop(state);
        if is_awaited {
            self.shared.arrived.notify_one();
        }
    }
}

/// The sending half of the queue.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving half of the queue. Items arrive in the order in which they were sent.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// Items that were taken from the shared queue but not yet returned.
    taken: VecDeque<T>,
}

/// Creates an empty queue.
pub fn mailbox<T>() -> (Sender<T>, Receiver<T>) {
    let state = State {
        queue: VecDeque::new(),
        senders: 1,
        receiver_sleeps: false,
        has_deadline: false,
        deferred_at: None,
        stand_in: None,
        is_lent: false,
        receiver_gone: false,
    };
    let shared = Arc::new(Shared { state: Mutex::new(state), arrived: Condvar::new() });
    (Sender(shared.clone()), Receiver { shared, taken: VecDeque::new() })
}

impl<T> Sender<T> {
    /// Queues `item` and wakes the receiver if it is asleep.
    ///
    /// # Errors
    /// The receiver has been dropped.
    pub fn send(&self, item: T) -> Result<(), Closed> {
        let mut state = self.0.lock();
        if state.receiver_gone {
            return Err(Closed);
        }
        state.queue.push_back(item);
        self.0.wake(state);
        Ok(())
    }

    /// Queues `item`, and wakes the receiver only if it sleeps without a deadline.
    pub(super) fn send_by_deadline(&self, item: T) -> Result<(), Closed> {
        let mut state = self.0.lock();
        if state.receiver_gone {
            return Err(Closed);
        }
        state.queue.push_back(item);
        if state.receiver_sleeps && state.has_deadline {
            state.deferred_at.get_or_insert_with(Instant::now);
        } else {
            self.0.wake(state);
        }
        Ok(())
    }

    /// Like [`Sender::send`], but uses [`Sender::handle_or_wake`].
    pub(crate) fn send_or_handle(&self, item: T) -> Result<(), Closed> {
        self.send_without_waking(item)?;
        self.handle_or_wake();
        Ok(())
    }

    /// Handles the queued items on this thread if the receiver sleeps and has a stand-in. Wakes the receiver otherwise.
    /// The caller must hold no lock that the stand-in needs.
    pub(crate) fn handle_or_wake(&self) {
        let mut state = self.0.lock();
        if state.queue.is_empty() {
            return;
        }
        let is_free = state.receiver_sleeps && !state.is_lent;
        let Some(stand_in) = state.stand_in.as_ref().filter(|_| is_free).cloned() else {
            return self.0.wake(state);
        };

        state.is_lent = true;
        let mut loan = Loan { shared: &self.0, items: std::mem::take(&mut state.queue), is_handled: false };
        drop(state);

        stand_in(&mut loan.items);
        // The receiver's thread must be the last owner of whatever the stand-in holds.
        drop(stand_in);
        loan.is_handled = true;
    }

    /// Returns whether the receiver is asleep and has processed every item.
    pub fn is_idle(&self) -> bool {
        let state = self.0.lock();
        state.receiver_sleeps && !state.is_lent && state.queue.is_empty()
    }

    /// Queues `item` without waking the receiver. The receiver sees it after the next [`Sender::send`] or at its own
    /// deadline.
    ///
    /// # Errors
    /// The receiver has been dropped.
    pub fn send_without_waking(&self, item: T) -> Result<(), Closed> {
        let mut state = self.0.lock();
        if state.receiver_gone {
            return Err(Closed);
        }
        state.queue.push_back(item);
        Ok(())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;
        let last = state.senders == 0;
        drop(state);
        if last {
            self.0.arrived.notify_one();
        }
    }
}

impl<T> std::fmt::Debug for Sender<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Sender")
    }
}

impl<T> Receiver<T> {
    /// Blocks until the next item arrives. Returns `None` once the queue is empty and all senders have been dropped.
    pub fn recv(&mut self) -> Option<T> {
        self.next(None).ok()
    }

    /// Blocks until the next item arrives or `deadline` passes.
    ///
    /// # Errors
    /// No item arrived; see [`RecvError`].
    pub fn recv_until(&mut self, deadline: Instant) -> Result<T, RecvError> {
        self.next(Some(deadline))
    }

    /// Returns when the first item was queued that was left for the deadline since the last call.
    pub(super) fn take_deferred_at(&mut self) -> Option<Instant> {
        self.shared.lock().deferred_at.take()
    }

    /// Appoints or dismisses the stand-in. It only runs while this receiver waits for an item.
    pub(super) fn set_stand_in(&mut self, stand_in: Option<StandIn<T>>) {
        let previous = std::mem::replace(&mut self.shared.lock().stand_in, stand_in);
        drop(previous);
    }

    /// Returns the next item without blocking.
    pub fn try_recv(&mut self) -> Option<T> {
        if self.taken.is_empty() {
            std::mem::swap(&mut self.shared.lock().queue, &mut self.taken);
        }
        self.taken.pop_front()
    }

    fn next(&mut self, deadline: Option<Instant>) -> Result<T, RecvError> {
        if let Some(item) = self.taken.pop_front() {
            return Ok(item);
        }
        let mut state = self.shared.lock();
        loop {
            state.receiver_sleeps = false;
            if state.is_lent {
                state = self.shared.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            if state.receiver_gone {
                return Err(RecvError::Closed);
            }

            std::mem::swap(&mut state.queue, &mut self.taken);
            if let Some(item) = self.taken.pop_front() {
                return Ok(item);
            }
            if state.senders == 0 {
                return Err(RecvError::Closed);
            }

            state.receiver_sleeps = true;
            state.has_deadline = deadline.is_some();
            let Some(deadline) = deadline else {
                state = self.shared.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                state.receiver_sleeps = false;
                return Err(RecvError::Timeout);
            }
            let waited = self.shared.arrived.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.receiver_gone = true;
        // A stand-in may own a sender of this queue.
        let left = (std::mem::take(&mut state.queue), state.stand_in.take());
        drop(state);
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn items_of_all_senders_arrive_once_and_in_their_order() {
        let (sender, mut receiver) = mailbox();
        let threads: Vec<_> = (0..4u64)
            .map(|source| {
                let sender = sender.clone();
                std::thread::spawn(move || {
                    for number in 0..10_000u64 {
                        if number % 3 == 0 {
                            sender.send_without_waking((source, number)).unwrap();
                        } else {
                            sender.send((source, number)).unwrap();
                        }
                    }
                })
            })
            .collect();
        drop(sender);
        let mut next = [0; 4];
        while let Some((source, number)) = receiver.recv() {
            assert_eq!(next[source as usize], number);
            next[source as usize] += 1;
        }
        assert_eq!(next, [10_000; 4]);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }

    #[test]
    fn an_item_sent_without_waking_arrives_at_the_next_receive() {
        let (sender, mut receiver) = mailbox();
        sender.send_without_waking(1).unwrap();
        assert_eq!(receiver.recv_until(Instant::now()), Ok(1));
        assert_eq!(receiver.recv_until(Instant::now() + Duration::from_millis(1)), Err(RecvError::Timeout));
        assert_eq!(receiver.try_recv(), None);
    }

    fn wait_until_idle<T>(sender: &Sender<T>) {
        while !sender.is_idle() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_stand_in_and_the_receiver_handle_all_items_in_order_and_never_at_once() {
        const ITEMS: u64 = 10_000;
        let (sender, mut receiver) = mailbox::<(usize, u64)>();
        let next = Arc::new(Mutex::new([0; 4]));
        let handle = |next: &Mutex<[u64; 4]>, (source, number): (usize, u64)| {
            let mut next = next.try_lock().expect("two threads handle items");
            assert_eq!(next[source], number);
            next[source] += 1;
        };
        let lent = next.clone();
        receiver
            .set_stand_in(Some(Arc::new(move |items| items.drain(..).for_each(|item| handle(&lent, item)))));

        std::thread::scope(|scope| {
            for source in 0..4 {
                let sender = sender.clone();
                scope.spawn(move || {
                    for number in 0..ITEMS {
                        let send = if number % 64 == 0 { Sender::send } else { Sender::send_or_handle };
                        send(&sender, (source, number)).unwrap();
                    }
                });
            }
            drop(sender);

            loop {
                match receiver.recv_until(Instant::now() + Duration::from_micros(50)) {
                    Ok(item) => handle(&next, item),
                    Err(RecvError::Timeout) => {}
                    Err(RecvError::Closed) => break,
                }
            }
        });
        assert_eq!(*next.lock().unwrap(), [ITEMS; 4]);
    }

    #[test]
    fn an_item_that_arrives_while_the_stand_in_runs_wakes_the_receiver_afterwards() {
        let (sender, mut receiver) = mailbox();
        let own = sender.clone();
        receiver.set_stand_in(Some(Arc::new(move |items| {
            assert_eq!(items.drain(..).collect::<Vec<_>>(), [1, 2]);
            own.send_or_handle(3).unwrap();
        })));
        let waiting = std::thread::spawn(move || receiver.recv());

        wait_until_idle(&sender);
        sender.send_without_waking(1).unwrap();
        sender.send_or_handle(2).unwrap();
        assert_eq!(waiting.join().unwrap(), Some(3));
    }

    #[test]
    fn a_panic_of_the_stand_in_ends_the_receiver() {
        let (sender, mut receiver) = mailbox();
        receiver.set_stand_in(Some(Arc::new(|_| panic!("planted"))));
        let waiting = std::thread::spawn(move || receiver.recv());

        wait_until_idle(&sender);
        assert!(std::panic::catch_unwind(|| sender.send_or_handle(1)).is_err());
        assert_eq!(waiting.join().unwrap(), None);
    }

    #[test]
    fn an_item_for_the_deadline_wakes_only_a_receiver_that_has_none() {
        let (sender, mut receiver) = mailbox();
        let far = Instant::now() + Duration::from_secs(3600);
        let waiting = std::thread::spawn(move || {
            (receiver.recv(), receiver.recv_until(far), receiver.take_deferred_at().is_some())
        });

        wait_until_idle(&sender);
        sender.send_by_deadline(1).unwrap();
        wait_until_idle(&sender);
        sender.send_by_deadline(2).unwrap();
        assert!(sender.0.lock().receiver_sleeps);

        sender.handle_or_wake();
        assert_eq!(waiting.join().unwrap(), (Some(1), Ok(2), true));
    }

    #[test]
    fn both_ends_notice_that_the_other_is_gone() {
        let (sender, receiver) = mailbox();
        drop(receiver);
        assert_eq!(sender.send(1), Err(Closed));
        let (sender, mut receiver) = mailbox();
        sender.send(1).unwrap();
        let last = sender.clone();
        drop(sender);
        let waiting = std::thread::spawn(move || (receiver.recv(), receiver.recv()));
        drop(last);
        assert_eq!(waiting.join().unwrap(), (Some(1), None));
    }
}
