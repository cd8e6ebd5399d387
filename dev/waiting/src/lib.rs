//! Lets a test poll for a condition, with a deadline.

#![forbid(unsafe_code)]

use std::panic::Location;
use std::time::{Duration, Instant};

/// How long and how often a test suite polls.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    timeout: Duration,
    interval: Duration,
}

impl Wait {
    /// Polls every two milliseconds.
    pub const fn up_to(timeout: Duration) -> Self {
        Self { timeout, interval: Duration::from_millis(2) }
    }

    /// Sets the pause between two polls.
    pub const fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Blocks until `holds` returns `true` or fails. The error after the timeout has `what` and the caller's location.
    #[track_caller]
    pub fn block_until(
        self,
        what: &str,
        mut holds: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + self.timeout;
        while !holds()? {
            anyhow::ensure!(
                Instant::now() < deadline,
                "timed out after {:?} waiting until {what} (at {})",
                self.timeout,
                std::panic::Location::caller()
            );
            std::thread::sleep(self.interval);
        }
        Ok(())
    }

    /// Waits until `holds` returns `true`. After the timeout, it panics with `what` and the caller's location.
    #[track_caller]
    pub fn until(self, what: &str, mut holds: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
        let caller = Location::caller();
        let polling = async move {
            while !holds().await {
                tokio::time::sleep(self.interval).await;
            }
        };

        async move {
            let outcome = tokio::time::timeout(self.timeout, polling).await;
            assert!(outcome.is_ok(), "{caller}: timed out after {:?}: {what}", self.timeout);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_that_never_holds_is_named_in_the_error() {
        let error = Wait::up_to(Duration::ZERO).block_until("a leader exists", || Ok(false)).unwrap_err();
        let expected = concat!("timed out after 0ns waiting until a leader exists (at ", file!());
        assert!(error.to_string().starts_with(expected), "{error}");
    }

    #[tokio::test]
    #[should_panic(expected = "a leader exists")]
    async fn a_probe_that_hangs_fails_the_test() {
        Wait::up_to(Duration::ZERO).until("a leader exists", std::future::pending).await;
    }
}
