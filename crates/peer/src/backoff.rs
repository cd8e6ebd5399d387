//! The pauses between the requests for a stream that a running peer refuses.
//!
//! A pause grows to a second, but ends early if the peer asks for a stream itself, or closes the connection on which it
//! refused. So a peer that has died or is starting is still dialed ten times a second. [`crate::down`] and
//! [`crate::callers`] rely on that.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The usual interval between two connection attempts.
pub(crate) const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Backoff {
    last_pause: Duration,
}

impl Backoff {
    /// Waits after a refusal. If `peer_changed` completes, the pause ends as soon as the usual interval is over.
    pub(crate) async fn pause(&mut self, peer_changed: impl Future<Output = ()>) {
        self.last_pause = (2 * self.last_pause).clamp(REDIAL_INTERVAL, MAX_PAUSE);
        sleep(REDIAL_INTERVAL).await;
        let _ = timeout(self.last_pause - REDIAL_INTERVAL, peer_changed).await;
    }

    pub(crate) fn is_at_maximum(&self) -> bool {
        self.last_pause == MAX_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_grows_to_a_second_but_ends_when_the_peer_changes() {
        const NEVER: u64 = 60_000;

        let mut backoff = Backoff::default();
        for (change_ms, pause_ms) in
            [(NEVER, 100), (NEVER, 200), (NEVER, 400), (0, 100), (NEVER, 1000), (250, 250)]
        {
            let begun = Instant::now();
            backoff.pause(sleep(Duration::from_millis(change_ms))).await;
            assert_eq!(begun.elapsed(), Duration::from_millis(pause_ms));
        }
    }
}
