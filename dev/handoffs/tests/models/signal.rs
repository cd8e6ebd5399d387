// Models of signals. The worker polls a task only after its waker was called, as a runtime does.

use std::pin::pin;
use std::task::Wake;

use loom::sync::atomic::AtomicUsize;

struct Task {
    is_woken: Mutex<bool>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        *self.is_woken.lock().unwrap() = true;
    }
}

impl Task {
    fn new() -> Arc<Self> {
        Arc::new(Self { is_woken: Mutex::new(true) })
    }

    fn poll_if_woken(self: &Arc<Self>, poll: impl FnOnce(&mut Context<'_>)) {
        if std::mem::take(&mut *self.is_woken.lock().unwrap()) {
            poll(&mut Context::from_waker(&self.clone().into()));
        }
    }
}

/// Another thread publishes two values, and calls `raise` after each. The task must see the second.
fn publish_twice(raise: fn(&Signal)) {
    let signal = Signal::default();
    let published = Arc::new(AtomicUsize::new(0));
    let mut queue = pin!(run_wake_queue());
    let queue_task = Task::new();
    let waiting_task = Task::new();

    let publisher = loom::thread::spawn({
        let signal = signal.clone();
        let published = published.clone();
        move || {
            for value in 1..=2 {
                published.store(value, Ordering::Relaxed);
                raise(&signal);
            }
        }
    });

    let mut seen = 0;
    let mut run_worker = || {
        queue_task.poll_if_woken(|cx| assert!(queue.as_mut().poll(cx).is_pending()));
        waiting_task.poll_if_woken(|cx| {
            while signal.poll_lower(cx).is_ready() {
                seen = published.load(Ordering::Relaxed);
            }
        });
    };
    run_worker();
    run_worker();
    publisher.join().unwrap();
    run_worker();

    assert_eq!(seen, 2, "lost wake-up");
}

pub fn a_signal_is_raised_twice() {
    publish_twice(Signal::raise);
}

pub fn a_signal_is_raised_in_two_batches() {
    publish_twice(|signal| together(|| signal.raise()));
}
