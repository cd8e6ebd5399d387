//! Whether the member behind a connection can serve.
//!
//! A load balancer that forwards whole connections, such as a Kubernetes Service, hides several members behind one
//! endpoint. Only a new connection can reach another of them.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// A connection is replaced when its member has been unable to serve for this long. An election ends sooner.
pub(crate) const REPLACE_AFTER: Duration = Duration::from_secs(2);
/// How long calls prefer other connections after a failure.
const AVOID_FOR: Duration = Duration::from_secs(2);
/// Failures that are further apart belong to different outages.
const MAX_FAILURE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Health {
    outage: Mutex<Option<Outage>>,
    replacement_wanted: Notify,
}

#[derive(Clone, Copy)]
struct Outage {
    began: Instant,
    last_failure: Instant,
}

impl Health {
    /// Records that the member has been unable to serve since `began`, which is not in the future.
    pub fn note_failure(&self, began: Instant) {
        let now = Instant::now();
        let mut outage = self.outage();
        let began = match *outage {
            Some(earlier) if now - earlier.last_failure <= MAX_FAILURE_INTERVAL => earlier.began.min(began),
            _ => began,
        };
        *outage = Some(Outage { began, last_failure: now });

        if now - began >= REPLACE_AFTER {
            self.replacement_wanted.notify_one();
        }
    }

    pub fn should_be_avoided(&self) -> bool {
        self.outage().is_some_and(|outage| outage.last_failure.elapsed() < AVOID_FOR)
    }

    /// Completes when the endpoint should be dialed again.
    pub async fn replacement_wanted(&self) {
        self.replacement_wanted.notified().await;
    }

    fn outage(&self) -> MutexGuard<'_, Option<Outage>> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Returns whether failures that are this many milliseconds apart get the connection replaced.
    async fn is_replaced_after(intervals: &[u64]) -> bool {
        let health = Health::default();
        health.note_failure(Instant::now());
        for millis in intervals {
            sleep(Duration::from_millis(*millis)).await;
            health.note_failure(Instant::now());
        }
        timeout(Duration::from_secs(60), health.replacement_wanted()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_outage_that_outlasts_an_election_replaces_the_connection() {
        assert!(!is_replaced_after(&[500, 500, 500]).await);
        assert!(!is_replaced_after(&[500, 60_000, 500]).await);
        assert!(is_replaced_after(&[500, 500, 500, 500]).await);
        assert!(is_replaced_after(&[3000]).await);
    }
}
