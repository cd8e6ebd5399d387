// Models of the mailbox. A lost wake-up leaves the receiver asleep, which loom reports as a deadlock.

use loom::cell::UnsafeCell;
use loom::thread::spawn;

use crate::shims::NOW;

const DEADLINE: Instant = Instant(1);

/// The handled items. loom fails if two accesses are not ordered, so the mailbox alone must protect them.
#[derive(Default)]
struct Handled(UnsafeCell<Vec<u8>>);

// SAFETY: loom runs one thread at a time, and panics before an access that would race.
unsafe impl Sync for Handled {}

impl Handled {
    fn with<R>(&self, work: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        // SAFETY: as above.
        self.0.with_mut(|items| work(unsafe { &mut *items }))
    }
}

/// The sender is never dropped, because that would wake the receiver.
fn with_stand_in() -> (&'static Sender<u8>, &'static mut Receiver<u8>, Arc<Handled>) {
    NOW.set(Instant(0));
    let (sender, receiver) = Box::leak(Box::new(mailbox()));
    let handled = Arc::new(Handled::default());

    let lent = handled.clone();
    receiver.set_stand_in(Some(Arc::new(move |items| lent.with(|handled| handled.extend(items.drain(..))))));
    (sender, receiver, handled)
}

/// Ends a timed wait, as the kernel would. loom's own timed waits never end.
fn pass_deadline(sender: &Sender<u8>) {
    let state = sender.0.lock();
    NOW.set(DEADLINE);
    if state.has_deadline {
        sender.0.arrived.notify_one();
    }
}

pub fn two_senders_and_a_stand_in() {
    let (sender, receiver, handled) = with_stand_in();
    let first = spawn(|| sender.send_or_handle(0).unwrap());
    spawn(|| {
        sender.send_or_handle(1).unwrap();
        sender.send(2).unwrap();
    });

    while !handled.with(|handled| handled.contains(&2)) {
        let item = receiver.recv().unwrap();
        handled.with(|handled| handled.push(item));
    }

    first.join().unwrap();
    let mut items = handled.with(std::mem::take);
    items.extend(receiver.try_recv());
    assert!(matches!(items[..], [0, 1, 2] | [1, 0, 2] | [1, 2, 0]), "{items:?}");
}

pub fn the_deadline_passes_during_a_loan() {
    let (sender, receiver, handled) = with_stand_in();
    let sending = spawn(|| sender.send_or_handle(1).unwrap());
    spawn(|| pass_deadline(sender));

    let received = receiver.recv_until(DEADLINE);
    let mut items = handled.with(std::mem::take);

    sending.join().unwrap();
    items.extend(received);
    items.extend(receiver.try_recv());
    assert_eq!(items, [1]);
}

pub fn an_item_is_left_for_the_deadline() {
    let (sender, receiver, _) = with_stand_in();
    spawn(|| sender.send_by_deadline(1).unwrap());
    spawn(|| pass_deadline(sender));

    assert_eq!(receiver.recv_until(DEADLINE).ok().or_else(|| receiver.recv()), Some(1));
}

pub fn the_last_sender_leaves() {
    let (sender, mut receiver) = mailbox();
    let other = sender.clone();
    spawn(move || drop(other));
    spawn(move || sender.send_without_waking(1).unwrap());

    assert_eq!(receiver.recv(), Some(1));
    assert_eq!(receiver.recv(), None);
}
