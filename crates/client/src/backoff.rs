//! A delay or a timeout that doubles with each failure.
//!
//! `backon` can neither reset a backoff nor show its current value, and a wrapper that adds both is no shorter.

use std::time::Duration;

pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    current: Duration,
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, current: min }
    }

    pub fn current(&self) -> Duration {
        self.current
    }

    /// Returns the current duration, and doubles the next one.
    pub fn step(&mut self) -> Duration {
        let current = self.current;
        self.current = (current * 2).min(self.max);
        current
    }

    pub fn reset(&mut self) {
        self.current = self.min;
    }
}
