//! How calls with bulk data (snapshots, long ranges) share a worker with everybody else.
//!
//! Each time that the tasks of a worker have their turns, it hands over [`BULK_TURN_BYTES`] for each such call. Several do
//! not all take that each time, since every write wakes a reader, which costs as much as the copying: they stand in a line,
//! and the first takes the shares of all who are in it. Neither they nor the others get more or less by that.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use tokio::task::yield_now;

/// The share of one call. With the headers of its frames it fits one packet: see the driver of `http2`.
pub(crate) const BULK_TURN_BYTES: usize = 62 << 10;
/// Calls in one line, whose shares leave together. For more there are more lines.
const LINE_CALLS: usize = 4;

type Line = RefCell<VecDeque<Rc<RefCell<Waker>>>>;

thread_local!(static LINES: RefCell<Vec<Rc<Line>>> = const { RefCell::new(Vec::new()) });

/// Ends a call's turn and waits for its next one; returns how many bytes that has. A call that waits for anything else,
/// as for its reader, stands in no line and holds up nobody.
pub(super) async fn next_turn() -> usize {
    let place = LINES.with_borrow_mut(Place::take);
    if place.position() == 0 {
        yield_now().await;
    }
    poll_fn(|cx| place.poll_first(cx)).await;
    place.line.borrow().len() * BULK_TURN_BYTES
}

/// A call stands in a line until this is dropped.
struct Place {
    line: Rc<Line>,
    waker: Rc<RefCell<Waker>>,
}

impl Place {
    fn take(lines: &mut Vec<Rc<Line>>) -> Self {
        let line = lines.iter().find(|line| line.borrow().len() < LINE_CALLS).cloned().unwrap_or_else(|| {
            let line = Rc::default();
            lines.push(Rc::clone(&line));
            line
        });
        let waker = Rc::new(RefCell::new(Waker::noop().clone()));
        line.borrow_mut().push_back(waker.clone());
        Self { line, waker }
    }

    fn position(&self) -> usize {
        self.line.borrow().iter().take_while(|other| !Rc::ptr_eq(other, &self.waker)).count()
    }

    fn poll_first(&self, cx: &Context<'_>) -> Poll<()> {
        if self.position() == 0 {
            return Poll::Ready(());
        }
        self.waker.borrow_mut().clone_from(cx.waker());
        Poll::Pending
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let position = self.position();
        let mut line = self.line.borrow_mut();
        line.remove(position);
        if let Some(next) = line.front().filter(|_| position == 0) {
            // Woken as if it had yielded itself: when the runtime has looked at its sockets. A wake and then a yield would
            // send it through the queue of tasks twice, and halve the shares on a busy worker.
            let _ = pin!(yield_now()).poll(&mut Context::from_waker(&next.borrow()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;
    use std::task::Wake;

    use super::*;

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    /// A call that always has more to send.
    struct Sender {
        turn: Pin<Box<dyn Future<Output = usize>>>,
        woken: Arc<Woken>,
    }

    impl Sender {
        /// The shares that it takes now.
        fn poll(&mut self) -> usize {
            let waker = Waker::from(self.woken.clone());
            let Poll::Ready(bytes) = self.turn.as_mut().poll(&mut Context::from_waker(&waker)) else {
                return 0;
            };
            self.turn = Box::pin(next_turn());
            assert_eq!(self.poll(), 0, "others go first");
            bytes / BULK_TURN_BYTES
        }
    }

    fn waiting(count: usize) -> Vec<Sender> {
        let sender = |_| Sender { turn: Box::pin(next_turn()), woken: Arc::new(Woken(true.into())) };
        let mut senders: Vec<_> = (0..count).map(sender).collect();
        assert_eq!(round(&mut senders), vec![0; count]);
        senders
    }

    /// Once through the queue of tasks: who is woken meanwhile waits for the next round.
    fn round(senders: &mut [Sender]) -> Vec<usize> {
        let woken: Vec<_> = senders.iter().map(|sender| sender.woken.0.swap(false, Relaxed)).collect();
        senders.iter_mut().zip(woken).map(|(sender, woken)| if woken { sender.poll() } else { 0 }).collect()
    }

    #[test]
    fn one_alone_takes_its_share_each_time() {
        let mut senders = waiting(1);
        assert_eq!([(); 2].map(|()| round(&mut senders)), [[1], [1]]);
    }

    #[test]
    fn several_take_the_shares_of_all_one_after_the_other() {
        let mut senders = waiting(3);
        assert_eq!([(); 4].map(|()| round(&mut senders)), [[3, 0, 0], [0, 3, 0], [0, 0, 3], [3, 0, 0]]);
    }

    #[test]
    fn many_have_a_share_each_in_turns_that_are_no_longer() {
        let mut senders = waiting(9);
        let rounds = [(); 4].map(|()| round(&mut senders));
        assert_eq!(rounds[0], [4, 0, 0, 0, 4, 0, 0, 0, 1]);
        assert!(rounds.iter().all(|shares| shares.iter().sum::<usize>() == 9), "{rounds:?}");
        assert!((0..9).all(|sender| rounds.iter().map(|shares| shares[sender]).sum::<usize>() == 4));
    }

    #[test]
    fn who_is_dropped_leaves_its_line() {
        let mut senders = waiting(4);
        drop((senders.remove(2), senders.remove(0)));
        assert_eq!([(); 2].map(|()| round(&mut senders)), [[2, 0], [0, 2]]);
    }
}
