//! The open loop, in which operations become due at a fixed rate whether or not earlier ones have been answered.
//!
//! Latency is measured from the moment at which an operation became due, so it includes the wait for a free client (no
//! coordinated omission). A kernel timer is used because the runtime's own timer has a resolution of one millisecond.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// The times at which operations become due. They are computed, so a backlog takes no memory.
pub(crate) struct Schedule {
    timer: AsyncFd<OwnedFd>,
    /// Whether the timer is set for the next operation.
    is_waiting: bool,
    start: Instant,
    end: Instant,
    per_second: f64,
    /// The number of operations that become due together.
    burst: u64,
    taken: u64,
    remaining: u64,
}

impl Schedule {
    pub(crate) fn new(per_second: f64, burst: u64, start: Instant, end: Instant) -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
        // SAFETY: the `OwnedFd` refers to the same open file until it is dropped, and only `AsyncFd` drops it.
        let timer = unsafe { AsyncFd::register(timer) }?;

        let remaining = (end.saturating_duration_since(start).as_secs_f64() * per_second).round() as u64;
        Ok(Self { timer, is_waiting: false, start, end, per_second, burst, taken: 0, remaining })
    }

    /// Returns the number of operations that have not been taken.
    pub(crate) fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Waits for an operation, and returns the time at which it became due. Returns `None` after the last one, and if
    /// the caller is still behind at the end.
    pub(crate) async fn take(&mut self) -> io::Result<Option<Instant>> {
        poll_fn(|cx| self.poll_take(cx)).await
    }

    pub(crate) fn poll_take(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Instant>>> {
        let mut now = Instant::now();
        if self.remaining == 0 || (now >= self.end && !self.is_waiting) {
            return Poll::Ready(Ok(None));
        }

        let first_of_burst = self.taken - self.taken % self.burst;
        let due = self.start + Duration::from_secs_f64(first_of_burst as f64 / self.per_second);
        while now < due {
            if !self.is_waiting {
                self.set_timer(due - now)?;
                self.is_waiting = true;
            }
            // Setting the timer resets it, so it does not have to be read.
            ready!(self.timer.poll_read_ready(cx))?.clear_ready();
            now = Instant::now();
        }

        self.is_waiting = false;
        self.taken += 1;
        self.remaining -= 1;
        Poll::Ready(Ok(Some(due)))
    }

    fn set_timer(&self, time: Duration) -> io::Result<()> {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().max(1) as _ };
        timerfd_settime(
            self.timer.get_ref(),
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: zero, it_value: value },
        )?;
        Ok(())
    }
}

/// The operations of one load thread that are due to start, but that no client has taken yet.
#[derive(Clone, Default)]
pub struct DueQueue {
    due: Rc<RefCell<VecDeque<Instant>>>,
    arrived: Rc<Notify>,
}

impl DueQueue {
    /// Waits for an operation, and returns the time at which it became due.
    pub async fn take(&self) -> Instant {
        loop {
            if let Some(instant) = self.due.borrow_mut().pop_front() {
                return instant;
            }
            self.arrived.notified().await;
        }
    }

    fn push(&self, instant: Instant) {
        self.due.borrow_mut().push_back(instant);
        self.arrived.notify_one();
    }

    /// Returns the number of operations that no client has taken yet.
    pub fn waiting(&self) -> usize {
        self.due.borrow().len()
    }
}

/// Adds `per_second` operations per second to the queue, from `start` until `end`.
pub async fn feed(queue: DueQueue, per_second: f64, start: Instant, end: Instant) -> io::Result<()> {
    let mut schedule = Schedule::new(per_second, 1, start, end)?;
    while let Some(due) = schedule.take().await? {
        queue.push(due);
        if schedule.remaining().is_multiple_of(64) {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn operations_become_due_in_bursts() {
        let start = Instant::now();
        let mut schedule = Schedule::new(1024.0, 2, start, start + Duration::from_secs(1000)).unwrap();

        for nanos in [0, 0, 1_953_125, 1_953_125, 3_906_250] {
            let due = schedule.take().await.unwrap().unwrap();
            assert_eq!(due - start, Duration::from_nanos(nanos));
            assert!(due <= Instant::now());
        }
        assert_eq!(schedule.remaining(), 1_023_995);
    }

    #[tokio::test]
    async fn a_backlog_is_not_started_after_the_end() {
        let end = Instant::now();
        let mut schedule = Schedule::new(500.0, 1, end - Duration::from_secs(1), end).unwrap();

        assert_eq!(schedule.take().await.unwrap(), None);
        assert_eq!(schedule.remaining(), 500);
    }
}
