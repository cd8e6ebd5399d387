//! Takes memory back from clients that have stopped sending or reading.
//!
//! Socket buffers can make a slow reader look like one that pauses. A client that freezes with many large requests
//! queued delays other large requests by one pause for each, until keepalive closes its connection.
//!
//! A call that is given up fails with `Unavailable`. A JSON response that has started is cut off instead. A write
//! whose response is cut off has taken effect, and Go clients report `Internal`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::budget::{Budget, Permit, Transfer};
use super::status::{Code, Status};

/// How long a client that holds a permit may pause while other calls wait.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The rate at which such a client must send or read on average.
const MIN_BYTES_PER_SECOND: f64 = 16_384.0;
/// How often a call that waits for its client checks whether it must give up.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Detects a client that holds a permit, but sends or reads too slowly while other calls wait.
///
/// The client may fall at most [`MAX_PAUSE`] behind a transfer at [`MIN_BYTES_PER_SECOND`], and cannot get ahead of it.
/// Time that the server itself needs is not counted. As long as no call waits, a client may be arbitrarily slow.
#[derive(Debug)]
pub struct Pace {
    budget: Arc<Budget>,
    /// `None` for a watch stream, whose events hold their own permits.
    permit: Option<Permit>,
    transfer: Transfer,
    behind: Duration,
}

impl Pace {
    pub(crate) fn new(budget: Arc<Budget>, permit: Option<Permit>, transfer: Transfer) -> Self {
        Self { budget, permit, transfer, behind: Duration::ZERO }
    }

    /// Records that the client has sent or read `bytes`.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.behind =
            self.behind.saturating_sub(Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND));
    }

    /// Waits for `client`, which completes when the client makes progress. Fails if the call must give up its permit.
    pub(crate) async fn wait<F: Future>(&mut self, client: F) -> Result<F::Output, Status> {
        self.wait_unless(client, || false).await
    }

    /// Like [`Pace::wait`], but the time does not count while `is_excused` returns true.
    pub(crate) async fn wait_unless<F: Future>(
        &mut self,
        client: F,
        is_excused: impl Fn() -> bool,
    ) -> Result<F::Output, Status> {
        let mut client = pin!(client);
        loop {
            if self.behind >= MAX_PAUSE && self.budget.is_contended() {
                let is_tolerated = self.permit.as_ref().is_some_and(Permit::try_tolerate);
                if !is_tolerated {
                    break;
                }
            }

            let begun = Instant::now();
            let outcome = timeout(CHECK_INTERVAL, client.as_mut()).await;
            // A longer wait means that this thread did not run, which is not the client's fault.
            let waited = begun.elapsed().min(CHECK_INTERVAL);
            if !is_excused() {
                self.behind = (self.behind + waited).min(MAX_PAUSE + CHECK_INTERVAL);
            }
            if let Ok(output) = outcome {
                return Ok(output);
            }
        }
        if !self.budget.is_soft() {
            return Err(self.give_up());
        }

        // The call continues beyond the budget, so that it delays no other call.
        if let Some(permit) = &mut self.permit {
            permit.resize(0);
        }
        Ok(client.await)
    }

    fn give_up(&self) -> Status {
        let text = match self.transfer {
            Transfer::Request | Transfer::Decoded => {
                "the client sent its request too slowly while other requests waited for memory"
            }
            Transfer::Response
            | Transfer::Events
            | Transfer::FirstEvents
            | Transfer::ResumedEvents
            | Transfer::SlowEvents
            | Transfer::Json => {
                "the client read its response too slowly while other requests waited for memory"
            }
        };
        self.budget.refuse(Code::Unavailable, text)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::poll_immediate;
    use tokio::time::sleep;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns whether a client that transfers `bytes` after each `pause` keeps its permit for ten minutes.
    async fn keeps_permit(permit: &Permit, pause: Duration, bytes: usize) -> bool {
        let (mut pace, begun) = (permit.pace(Transfer::Request), Instant::now());
        while begun.elapsed() < Duration::from_secs(600) {
            if pace.wait(sleep(pause)).await.is_err() {
                return false;
            }
            pace.advance(bytes);
        }
        true
    }

    #[tokio::test(start_paused = true)]
    async fn a_soft_budget_delays_calls_and_fails_none() {
        let budget = Arc::new(Budget::new(0, 0).soft());
        let held = budget.admit_request(MIB).await.unwrap();
        let mut waiting = Box::pin(budget.admit_request(MIB));
        assert!(poll_immediate(&mut waiting).await.is_none());

        assert!(budget.admit_received(MIB).is_ok());

        assert!(keeps_permit(&held, Duration::from_secs(100), 1).await);
        assert!(poll_immediate(&mut waiting).await.is_some(), "the slow client is no longer in the way");
        assert_eq!(budget.refused(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_loses_its_permit_only_while_others_wait() {
        let budget = Arc::new(Budget::new(MIB, 0));
        let (moment, second) = (Duration::from_millis(100), Duration::from_secs(1));
        let held = budget.admit_request(MIB).await.unwrap();
        assert!(keeps_permit(&held, 100 * second, 1).await);
        let mut waiting = Box::pin(budget.admit_request(MIB));
        assert!(poll_immediate(&mut waiting).await.is_none());
        assert!(keeps_permit(&held, second, 20 << 10).await);
        assert!(!keeps_permit(&held, 4 * second, 100 * MIB).await, "speed earns no long pause");
        assert!(!keeps_permit(&held, second, 1).await);
        assert!(!keeps_permit(&held, moment, 1).await);
        assert!(!keeps_permit(&held, moment, 1 << 10).await);
        assert_eq!(budget.refused(), 4);

        let mut pace = held.pace(Transfer::Request);
        let mut client = Box::pin(pace.wait(std::future::pending::<()>()));
        assert!(poll_immediate(&mut client).await.is_none());
        tokio::time::advance(100 * second).await;
        assert!(poll_immediate(&mut client).await.is_none(), "a stall of the server must not abort a call");
    }
}
