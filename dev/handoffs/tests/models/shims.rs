//! The names that the product imports, implemented with loom.

use std::cell::{Cell, RefCell};
pub use std::sync::{Arc, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

pub use loom::sync::{Condvar, Mutex, MutexGuard};
pub use member::ReadState;

#[derive(Default)]
pub struct RaftStatus {
    pub applied: atomic::AtomicU64,
}

pub mod atomic {
    pub use loom::sync::atomic::{AtomicU64, Ordering};

    #[derive(Debug, Default)]
    pub struct AtomicBool(loom::sync::atomic::AtomicBool);

    impl AtomicBool {
        /// loom lets a swap overwrite a concurrent store that it has not read, which the memory model forbids. Two swaps
        /// are ordered correctly.
        pub fn store(&self, value: bool, order: Ordering) {
            self.swap(value, order);
        }

        pub fn swap(&self, value: bool, order: Ordering) -> bool {
            self.0.swap(value, order)
        }
    }
}

pub mod parking_lot {
    pub struct Mutex<T>(super::Mutex<T>);

    impl<T> Mutex<T> {
        pub fn new(value: T) -> Self {
            Self(super::Mutex::new(value))
        }

        pub fn lock(&self) -> super::MutexGuard<'_, T> {
            self.0.lock().unwrap()
        }

        pub fn get_mut(&mut self) -> &mut T {
            self.0.get_mut().unwrap()
        }
    }
}

/// Like the real type, it orders a registration and a wake-up by acquire and release.
#[derive(Debug, Default)]
pub struct AtomicWaker(Mutex<Option<Waker>>);

impl AtomicWaker {
    pub fn register(&self, waker: &Waker) {
        *self.0.lock().unwrap() = Some(waker.clone());
    }

    pub fn take(&self) -> Option<Waker> {
        self.0.lock().unwrap().take()
    }

    pub fn wake(&self) {
        self.take().into_iter().for_each(Waker::wake);
    }
}

thread_local! {
    /// All threads of a model share this, because loom runs them on one thread of the system.
    pub static NOW: Cell<Instant> = const { Cell::new(Instant(0)) };
}

/// The seconds of a clock that only a model advances.
#[derive(Clone, Copy)]
pub struct Instant(pub u64);

impl Instant {
    pub fn now() -> Self {
        NOW.get()
    }

    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        Duration::from_secs(self.0.saturating_sub(earlier.0))
    }
}

macro_rules! const_thread_local {
    ($($(#[$doc:meta])* static $name:ident: $type:ty = const { $value:expr };)*) => {
        $(loom::thread_local!(static $name: $type = $value);)*
    };
}
pub(crate) use const_thread_local;

/// The methods that loom's thread-local variables lack.
pub trait LocalRefCell<T> {
    fn with_borrow_mut<R>(&'static self, work: impl FnOnce(&mut T) -> R) -> R;

    fn replace(&'static self, value: T) -> T {
        self.with_borrow_mut(|current| std::mem::replace(current, value))
    }
}

impl<T> LocalRefCell<T> for loom::thread::LocalKey<RefCell<T>> {
    fn with_borrow_mut<R>(&'static self, work: impl FnOnce(&mut T) -> R) -> R {
        self.with(|cell| work(&mut cell.borrow_mut()))
    }
}
