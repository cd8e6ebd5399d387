//! Bounds the memory of the large requests and responses that a member with a memory limit has in flight.
//!
//! A large message needs a [`Permit`] for its size from one of four pools, and waits for it in order of arrival. The
//! pools are separate so that a message never waits behind much larger ones:
//!
//! | pool | holds | from | until |
//! |---|---|---|---|
//! | medium requests | up to [`WINDOW_BYTES`] | before the request is read | its response starts |
//! | large requests | all larger ones | the same | the same |
//! | streamed responses | ranges that are read in parts | before the range is read | it has been sent |
//! | whole responses | ranges and transactions that are built at once | the same | the same |
//!
//! - Small messages, and the requests of streaming calls such as lease renewals, need no permit and take no lock.
//! - A message that is larger than its pool takes the whole pool, so every message is admitted eventually.
//! - The holder of a response permit never waits for another permit, so there is no deadlock.
//! - Flow control keeps a waiting request at the client, except for its first [`WINDOW_BYTES`]. If those add up to twice
//!   the size of the pool for large requests, further requests are refused.
//! - A client that holds a permit must keep sending or reading while others wait for the same pool; see [`Pace`].
//! - A *soft* budget is exceeded instead of refusing a request or aborting a call.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::status::{Code, Status};

/// A request of at most this size needs no permit.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;
/// A response of at most this size needs no permit.
pub(crate) const SMALL_RESPONSE_BYTES: usize = 64 << 10;
/// How much of a request a client can send before the request is admitted.
pub(super) const WINDOW_BYTES: usize = 64 << 10;
/// The most that the waiting requests of one pool may have sent. Both pools together must stay below the limit on a
/// connection's unread data, or the waiting requests could block all other streams of their connection.
const MAX_WAITING_BYTES: usize = 48 << 20;
/// The unit in which pools count, because a semaphore hands out at most `u32::MAX` permits at once.
const UNIT_BYTES: usize = 1 << 10;
/// How long a client that holds a permit may pause while other calls wait.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The rate at which such a client must send or read on average.
const MIN_BYTES_PER_SECOND: f64 = 16_384.0;
/// How often a call that waits for its client checks whether it must give up.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pools of a member, which all its listeners share.
#[derive(Debug)]
pub struct Budget {
    medium_requests: Pool,
    large_requests: Pool,
    pub(crate) streamed_responses: Pool,
    pub(crate) whole_responses: Pool,
    /// What the requests that wait for one pool may have sent.
    max_waiting_bytes: usize,
    refused: AtomicU64,
}

impl Budget {
    /// Creates a budget with `request_bytes` for large requests and `response_bytes` for whole responses. Medium requests
    /// and streamed responses each get half of the respective size in addition.
    pub fn new(request_bytes: usize, response_bytes: usize) -> Self {
        Self {
            medium_requests: Pool::new(request_bytes / 2),
            large_requests: Pool::new(request_bytes),
            streamed_responses: Pool::new(response_bytes / 2),
            whole_responses: Pool::new(response_bytes),
            max_waiting_bytes: request_bytes.saturating_mul(2).clamp(WINDOW_BYTES, MAX_WAITING_BYTES),
            refused: AtomicU64::new(0),
        }
    }

    /// Makes this budget soft.
    #[doc(hidden)]
    #[must_use]
    pub fn soft(mut self) -> Self {
        let Self { medium_requests, large_requests, streamed_responses, whole_responses, .. } = &mut self;
        for pool in [medium_requests, large_requests, streamed_responses, whole_responses] {
            pool.contention = Arc::new(Contention { is_soft: true, ..Contention::default() });
        }
        self
    }

    /// Returns how often a call has had to wait for a permit.
    pub fn delayed(&self) -> u64 {
        self.pools().iter().map(|pool| pool.delayed.load(Relaxed)).sum()
    }

    /// Returns how many calls were refused, or aborted because their client was too slow.
    pub fn refused(&self) -> u64 {
        let aborted: u64 = self.pools().iter().map(|pool| pool.contention.aborted.load(Relaxed)).sum();
        self.refused.load(Relaxed) + aborted
    }

    /// Returns the total size of the permits that are held.
    pub fn reserved_bytes(&self) -> usize {
        self.pools().iter().map(|pool| pool.capacity() - pool.free.available_permits() * UNIT_BYTES).sum()
    }

    /// Returns the memory that auth tokens may take. It equals the size of the pool for large requests.
    pub(crate) fn token_bytes(&self) -> usize {
        self.large_requests.capacity()
    }

    fn pools(&self) -> [&Pool; 4] {
        [&self.medium_requests, &self.large_requests, &self.streamed_responses, &self.whole_responses]
    }

    /// Waits for a permit to read a request that needs `bytes`. Fails if too many requests are waiting already.
    pub(crate) async fn admit_request(&self, bytes: usize) -> Result<Permit, Status> {
        let pool = self.request_pool(bytes);
        if let Some(permit) = pool.try_take(bytes) {
            return Ok(permit);
        }
        if pool.contention.waiting_bytes.load(Relaxed) >= self.max_waiting_bytes {
            return self.overflow(pool);
        }
        Ok(pool.take(bytes).await)
    }

    /// Takes a permit for a request that is in memory already, or fails. Waiting would not save anything.
    pub(super) fn admit_received(&self, bytes: usize) -> Result<Permit, Status> {
        let pool = self.request_pool(bytes);
        pool.try_take(bytes).map_or_else(|| self.overflow(pool), Ok)
    }

    fn request_pool(&self, bytes: usize) -> &Pool {
        if bytes <= WINDOW_BYTES { &self.medium_requests } else { &self.large_requests }
    }

    /// Handles a request that cannot wait for `pool`. The error is the one by which etcd's clients recognise overload.
    fn overflow(&self, pool: &Pool) -> Result<Permit, Status> {
        if pool.contention.is_soft {
            return Ok(pool.permit(None));
        }

        self.refused.fetch_add(1, Relaxed);
        Err(Status::new(Code::ResourceExhausted, "etcdserver: too many requests"))
    }
}

/// An amount of memory that is handed out in order of arrival.
#[derive(Debug)]
pub(crate) struct Pool {
    free: Arc<Semaphore>,
    units: u32,
    contention: Arc<Contention>,
    delayed: AtomicU64,
}

/// The state that a pool shares with the holders of its permits.
#[derive(Debug, Default)]
struct Contention {
    /// What the waiting calls may have buffered. It is 0 only if no call waits.
    waiting_bytes: AtomicUsize,
    /// The number of calls that lost their permit because their client was too slow.
    aborted: AtomicU64,
    is_soft: bool,
}

impl Contention {
    fn is_anyone_waiting(&self) -> bool {
        self.waiting_bytes.load(Relaxed) > 0
    }
}

impl Pool {
    fn new(bytes: usize) -> Self {
        let units = units(bytes).max(1);
        let free = Arc::new(Semaphore::new(units as usize));
        Self { free, units, contention: Arc::default(), delayed: AtomicU64::new(0) }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.units as usize * UNIT_BYTES
    }

    /// Takes a permit if that needs no waiting. It never overtakes a waiting call.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<Permit> {
        let units = self.free.clone().try_acquire_many_owned(units(bytes).min(self.units)).ok()?;
        Some(self.permit(Some(units)))
    }

    /// Waits for a permit. Cancel-safe.
    pub(crate) async fn take(&self, bytes: usize) -> Permit {
        if let Some(permit) = self.try_take(bytes) {
            return permit;
        }
        self.delayed.fetch_add(1, Relaxed);
        let _waiting = Waiting::begin(&self.contention.waiting_bytes, bytes.min(WINDOW_BYTES));
        let taken = self.free.clone().acquire_many_owned(units(bytes).min(self.units)).await;
        self.permit(Some(taken.expect("the semaphore is never closed")))
    }

    fn permit(&self, units: Option<OwnedSemaphorePermit>) -> Permit {
        Permit { units: Arc::new(Mutex::new(units)), contention: self.contention.clone() }
    }
}

/// Converts a size to units. The result fits into a semaphore on every platform.
fn units(bytes: usize) -> u32 {
    bytes.div_ceil(UNIT_BYTES).min(1 << 28) as u32
}

/// Counts a waiting call until it is dropped.
struct Waiting<'a> {
    total: &'a AtomicUsize,
    bytes: usize,
}

impl<'a> Waiting<'a> {
    fn begin(total: &'a AtomicUsize, bytes: usize) -> Self {
        total.fetch_add(bytes, Relaxed);
        Self { total, bytes }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

/// What a call holds of a pool, or `None` if it runs beyond a soft budget.
type Units = Mutex<Option<OwnedSemaphorePermit>>;

/// A part of a pool, which is returned on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    units: Arc<Units>,
    contention: Arc<Contention>,
}

impl Permit {
    /// Returns the pace that the client must keep while its call holds this permit.
    pub(crate) fn pace(&self, transfer: Transfer) -> Pace {
        Pace {
            units: Arc::downgrade(&self.units),
            contention: self.contention.clone(),
            transfer,
            behind: Duration::ZERO,
        }
    }

    /// Corrects an estimate once the real size is known. The permit grows only as far as the pool has free space.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let mut guard = self.units.lock();
        let Some(own) = guard.as_mut() else { return };

        let (held, wanted) = (own.num_permits(), units(bytes) as usize);
        if wanted <= held {
            drop(own.split(held - wanted));
            return;
        }
        let free = own.semaphore().clone();
        let more = (wanted - held).min(free.available_permits());
        if let Ok(more) = free.try_acquire_many_owned(more as u32) {
            own.merge(more);
        }
    }
}

/// The direction in which a client transfers a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transfer {
    Request,
    Response,
}

/// Detects a client that holds a permit, but sends or reads too slowly while other calls wait for the same pool.
///
/// The client may fall at most [`MAX_PAUSE`] behind a transfer at [`MIN_BYTES_PER_SECOND`], and cannot get ahead of it.
/// Time that the server itself needs is not counted. As long as no call waits, a client may be arbitrarily slow.
#[derive(Debug)]
pub struct Pace {
    units: Weak<Units>,
    contention: Arc<Contention>,
    transfer: Transfer,
    behind: Duration,
}

impl Pace {
    /// Records that the client has sent or read `bytes`.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.behind =
            self.behind.saturating_sub(Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND));
    }

    /// Waits for `client`, which completes when the client makes progress. Fails if the call must give up its permit.
    pub(crate) async fn wait<F: Future>(&mut self, client: F) -> Result<F::Output, Status> {
        let mut client = pin!(client);
        while self.behind < MAX_PAUSE || !self.contention.is_anyone_waiting() {
            let begun = Instant::now();
            let outcome = timeout(CHECK_INTERVAL, client.as_mut()).await;
            // A longer wait means that this thread did not run, which is not the client's fault.
            let waited = begun.elapsed().min(CHECK_INTERVAL);
            self.behind = (self.behind + waited).min(MAX_PAUSE + CHECK_INTERVAL);
            if let Ok(output) = outcome {
                return Ok(output);
            }
        }
        if !self.contention.is_soft {
            return Err(self.give_up());
        }

        // The call continues beyond the budget, so that it delays no other call.
        if let Some(units) = self.units.upgrade() {
            *units.lock() = None;
        }
        Ok(client.await)
    }

    fn give_up(&self) -> Status {
        self.contention.aborted.fetch_add(1, Relaxed);
        let text = match self.transfer {
            Transfer::Request => {
                "the client sent its request too slowly while other requests waited for memory"
            }
            Transfer::Response => {
                "the client read its response too slowly while other requests waited for memory"
            }
        };
        Status::new(Code::Unavailable, text)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::poll_immediate;
    use tokio::time::sleep;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn requests_are_admitted_in_order_and_medium_ones_pass_large_ones() {
        let budget = Budget::new(2 * MIB, 0);
        let first = budget.admit_request(MIB).await.unwrap();
        let mut huge = Box::pin(budget.admit_request(100 * MIB));
        assert!(poll_immediate(&mut huge).await.is_none());
        let mut later = Box::pin(budget.admit_request(MIB));
        assert!(poll_immediate(&mut later).await.is_none(), "a later request must not overtake");
        assert!(budget.admit_request(WINDOW_BYTES).now_or_never().unwrap().is_ok());
        drop(first);
        let huge = huge.await.unwrap();
        assert!(poll_immediate(&mut later).await.is_none());
        drop(huge);
        drop(later.await.unwrap());
        assert_eq!((budget.reserved_bytes(), budget.delayed(), budget.refused()), (0, 2, 0));
    }

    #[tokio::test]
    async fn the_number_of_waiting_requests_is_bounded() {
        let budget = Budget::new(MIB, 0);
        let held = budget.admit_request(MIB).await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..2 * MIB / WINDOW_BYTES {
            waiting.push(Box::pin(budget.admit_request(MIB)));
            assert!(poll_immediate(waiting.last_mut().unwrap()).await.is_none());
        }
        assert_eq!(budget.admit_request(MIB).await.unwrap_err().code, Code::ResourceExhausted);
        drop((waiting, held));
        assert!(!budget.large_requests.contention.is_anyone_waiting());
        assert_eq!((budget.reserved_bytes(), budget.refused()), (0, 1));
    }

    #[tokio::test]
    async fn an_empty_budget_admits_one_request_at_a_time() {
        let budget = Budget::new(0, 0);
        for bytes in [1, MIB, usize::MAX] {
            drop(budget.admit_request(bytes).await.unwrap());
        }
    }

    #[test]
    fn a_permit_follows_the_real_size() {
        let budget = Budget::new(0, 4 * MIB);
        let mut permit = budget.whole_responses.try_take(3 * MIB).unwrap();
        for (bytes, reserved) in [(MIB, MIB), (2 * MIB, 2 * MIB), (9 * MIB, 4 * MIB), (0, 0)] {
            permit.resize(bytes);
            assert_eq!(budget.reserved_bytes(), reserved);
        }
    }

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
        let budget = Budget::new(0, 0).soft();
        let held = budget.admit_request(MIB).await.unwrap();
        let mut waiting = Box::pin(budget.admit_request(MIB));
        assert!(poll_immediate(&mut waiting).await.is_none());

        assert!(budget.admit_request(MIB).await.is_ok(), "no further request can wait");
        assert!(budget.admit_received(MIB).is_ok());

        assert!(keeps_permit(&held, Duration::from_secs(100), 1).await);
        assert!(poll_immediate(&mut waiting).await.is_some(), "the slow client is no longer in the way");
        assert_eq!(budget.refused(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_loses_its_permit_only_while_others_wait() {
        let budget = Budget::new(MIB, 0);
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
        let medium = budget.admit_request(WINDOW_BYTES).await.unwrap();
        assert!(
            keeps_permit(&medium, 100 * second, 1).await,
            "a permit of another pool delays no waiting call"
        );

        let mut pace = held.pace(Transfer::Request);
        let mut client = Box::pin(pace.wait(std::future::pending::<()>()));
        assert!(poll_immediate(&mut client).await.is_none());
        tokio::time::advance(100 * second).await;
        assert!(poll_immediate(&mut client).await.is_none(), "a stall of the server must not abort a call");
    }
}
