//! Sends the clients of an isolated member to the other members.
//!
//! The server decides when a member is *isolated*: it has no leader and cannot reach a quorum, which may be serving
//! without it. This module then refuses the calls that need a leader, before they are proposed, if the client is known
//! to repeat them.
//!
//! An isolation is *confirmed* while another member reports that it is healthy. Only then does this module take
//! anything from a client, because a client might get no working replacement in a cluster without a quorum:
//!
//! - It releases each connection that has needed a leader, so that a load balancer can choose another member.
//! - It ends the renewal streams of the known clients.
//!
//! Watches stay, as in etcd. A quiet watch could resume elsewhere only after a progress notification, which programs take for
//! an event. So a connection is not released while it carries a waiting Lock or Campaign, or a watch or Observe that does not
//! require a leader. Behind a load balancer, the client would renew its session on a new connection, while it waits on the old
//! one. It would never learn that it has won a lock, and would block that lock for everybody. For the same reason, no HTTP/1
//! connection is released.
//!
//! The member never knows whether a client has another endpoint. Every delay below is chosen so that a client with
//! nowhere else to go keeps waiting for a quorum, and causes little work.
//!
//! **Source**: the retry rules of etcd's `client/v3/{retry,retry_interceptor,lease}.go`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::access;
use super::methods::path;
use super::quarantine::NOT_PROCESSED;
use crate::grpc::{Call, CallContext, Code, ConnectionHandle, Status};
use crate::member::Member;

/// The error of a refused read, and of an ended stream.
const REASON: &str = "etcdserver: this member has no leader and cannot reach a quorum; use another member";

/// The delay before a refusal is short at first, when clients move, and grows with the age of the isolation.
const MIN_DELAY: Duration = Duration::from_millis(100);
const AGE_DIVISOR: u32 = 8;
/// With this limit, a client's 100 attempts at a call last for more than five minutes.
const MAX_CALL_DELAY: Duration = Duration::from_secs(5);
/// Clients open a stream again without a limit, and log in for each.
const MAX_STREAM_DELAY: Duration = Duration::from_secs(2);

/// A call with a deadline waits at most for this margin and a part of its remaining time. It can then try other members
/// several times, and its attempts still last for nearly all of that time.
const DEADLINE_MARGIN: Duration = Duration::from_millis(50);
const DEADLINE_DIVISOR: u32 = 16;

/// A call with more time than this would run out of attempts before its deadline. Unless the isolation is confirmed, it
/// waits for a leader as in etcd, and Go's client repeats it after the request timeout.
const MAX_UNCONFIRMED_TIME_LEFT: Duration = Duration::from_secs(60);

/// Each waiting call lengthens the delay of later ones by this much, which limits refusals to 2,000 per second.
const DELAY_PER_WAITING_CALL: Duration = Duration::from_micros(500);

/// How many times a client's connection can be released in one isolation, if a load balancer keeps choosing this member.
const RELEASES_PER_CLIENT: u32 = 5;

/// Whether a member is isolated.
#[derive(Debug, Default)]
pub struct Isolation {
    isolated: Phase,
    /// Lies within `isolated`.
    confirmed: Phase,
    /// Follows `isolated`. Every call reads it, because it needs no lock.
    is_isolated: AtomicBool,
    waiting: AtomicU32,
    refused: AtomicU64,
}

impl Isolation {
    /// Begins or ends an isolation.
    pub fn set(&self, is_isolated: bool) {
        // This comes first. The end of an isolation wakes the streams on all workers, and they move if it is still confirmed.
        if !is_isolated {
            self.confirmed.set(false);
        }

        self.is_isolated.store(is_isolated, Relaxed);
        self.isolated.set(is_isolated);
    }

    /// Records whether another member is healthy. This has no effect outside an isolation.
    pub fn confirm(&self, is_another_healthy: bool) {
        self.confirmed.set(is_another_healthy && self.is_isolated());
    }

    pub fn is_confirmed(&self) -> bool {
        self.confirmed.age().is_some()
    }

    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Relaxed)
    }

    /// Returns how many calls and streams were sent to other members.
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Returns whether an error message tells the client to repeat its call. The duration of such a call is deliberate.
    pub fn is_refusal(message: &str) -> bool {
        matches!(message, REASON | NOT_PROCESSED)
    }

    /// Waits for `delay`, or longer under load, unless the isolation ends first.
    async fn pause(&self, delay: Duration) {
        let waiting = Waiting::begin(&self.waiting);
        let delay = delay.max(DELAY_PER_WAITING_CALL * waiting.earlier);
        let _ = timeout(delay, self.isolated.ended()).await;
    }

    fn refuse(&self, message: &'static str) -> Status {
        self.refused.fetch_add(1, Relaxed);
        Status::new(Code::Unavailable, message)
    }

    /// Completes when a connection that is open now should be released.
    ///
    /// Connections are released only in the first `period` of a confirmation, because a client with one endpoint always
    /// comes back.
    async fn release_is_due(&self, period: Duration) {
        let earliest = Instant::now() + period / RELEASES_PER_CLIENT;
        loop {
            let since = self.confirmed.begun().await;
            if earliest < since + period {
                sleep_until(earliest).await;
                if self.is_confirmed() {
                    return;
                }
            }
            self.confirmed.ended().await;
        }
    }
}

/// The time since which a condition has held, if it holds.
#[derive(Debug, Default)]
struct Phase(watch::Sender<Option<Instant>>);

impl Phase {
    fn set(&self, holds: bool) {
        if self.age().is_some() != holds {
            self.0.send_replace(holds.then(Instant::now));
        }
    }

    fn age(&self) -> Option<Duration> {
        self.0.borrow().map(|since| since.elapsed())
    }

    /// Waits until the condition holds, and returns since when.
    async fn begun(&self) -> Instant {
        let mut since = self.0.subscribe();
        let since = *since.wait_for(Option::is_some).await.expect("`self` holds the sender");
        since.expect("the phase has begun")
    }

    async fn ended(&self) {
        self.0.subscribe().wait_for(Option::is_none).await.expect("`self` holds the sender");
    }
}

/// Counts a call that waits for its refusal, until it is dropped.
struct Waiting<'a> {
    count: &'a AtomicU32,
    earlier: u32,
}

impl<'a> Waiting<'a> {
    fn begin(count: &'a AtomicU32) -> Self {
        Self { count, earlier: count.fetch_add(1, Relaxed) }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Relaxed);
    }
}

/// A kind of unary call that needs a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Clients repeat it after any `Unavailable`.
    Read,
    Login,
    /// Clients repeat it only after [`NOT_PROCESSED`].
    Other,
}

impl Kind {
    fn of(method: &str) -> Option<Self> {
        const SERVICES: [&str; 5] = [
            "/etcdserverpb.KV/",
            "/etcdserverpb.Lease/",
            "/etcdserverpb.Auth/",
            "/v3lockpb.Lock/",
            "/v3electionpb.Election/",
        ];

        match method {
            path::LEASE_LEASES => None,
            path::RANGE | path::LEASE_TIME_TO_LIVE => Some(Self::Read),
            path::AUTHENTICATE => Some(Self::Login),
            _ if SERVICES.iter().any(|service| method.starts_with(service)) => Some(Self::Other),
            _ => None,
        }
    }

    /// Returns the delay before a refusal, in an isolation of this age.
    fn delay(self, age: Duration) -> Duration {
        match self {
            Self::Login => growing_delay(age, MAX_STREAM_DELAY),
            Self::Read | Self::Other => growing_delay(age, MAX_CALL_DELAY),
        }
    }
}

/// What must happen before a unary call may wait for a leader.
pub(super) struct Redirect {
    connection: ConnectionHandle,
    kind: Kind,
}

impl Redirect {
    /// Returns `None` if nothing must happen, as for nearly all calls.
    pub(super) fn of<M: Member>(member: &M, call: &Call) -> Option<Self> {
        if !member.isolation()?.is_isolated() && call.has_release_condition() {
            return None;
        }
        Some(Self { kind: Kind::of(call.path())?, connection: call.connection() })
    }

    /// Fails if the client should repeat the call. The handler must not have started.
    pub(super) async fn check<M: Member>(self, member: &M, context: &CallContext) -> Result<(), Status> {
        release_when_isolated(member, &self.connection);
        let Some(isolation) = isolation_for(member, context) else { return Ok(()) };
        let Some(age) = isolation.isolated.age() else { return Ok(()) };

        let time_left = context.deadline.map(|deadline| deadline - Instant::now());
        if !isolation.is_confirmed() && time_left.is_none_or(|time| time > MAX_UNCONFIRMED_TIME_LEFT) {
            return Ok(());
        }

        // As in etcd, even a call that fails keeps its token alive. The client could not get another.
        access::touch_token(member, context);

        // The call is refused even if the isolation ends meanwhile, because its client may have canceled it.
        isolation.pause(within_deadline(self.kind.delay(age), time_left)).await;

        let message = if self.kind == Kind::Read { REASON } else { NOT_PROCESSED };
        Err(isolation.refuse(message))
    }
}

/// Returns the delay of a call or a stream in an isolation of this age.
fn growing_delay(age: Duration, max_delay: Duration) -> Duration {
    (age / AGE_DIVISOR).clamp(MIN_DELAY, max_delay)
}

fn within_deadline(delay: Duration, time_left: Option<Duration>) -> Duration {
    match time_left {
        Some(time_left) => delay.min(DEADLINE_MARGIN + time_left / DEADLINE_DIVISOR),
        None => delay,
    }
}

/// Returns the member's isolation, if it may end this call. A client that requires a leader gets etcd's error instead,
/// and so does the client of a learner.
fn isolation_for<'a, M: Member>(member: &'a M, context: &CallContext) -> Option<&'a Isolation> {
    if !context.repeats_refused_calls() || context.requires_leader() || member.raft().is_learner {
        return None;
    }
    member.isolation().map(Arc::as_ref)
}

/// Records that a connection needs a leader, so that it is released if an isolation is confirmed.
pub(super) fn release_when_isolated<M: Member>(member: &M, connection: &ConnectionHandle) {
    let Some(isolation) = member.isolation().cloned() else { return };
    let period = member.config().election_timeout;
    connection.release_when(async move || isolation.release_is_due(period).await);
}

/// Completes when a renewal stream should move to another member, and returns the error with which it must end.
pub(super) async fn end_of_renewals<M: Member>(member: &M, context: &CallContext) -> Status {
    let Some(isolation) = isolation_for(member, context) else { return std::future::pending().await };
    loop {
        let since = isolation.confirmed.begun().await;
        isolation.pause(growing_delay(since.elapsed(), MAX_STREAM_DELAY)).await;
        if isolation.is_confirmed() {
            return isolation.refuse(REASON);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::OnceLock;
    use std::task::{Context, Wake, Waker};

    use super::*;

    /// Returns how long Go's client keeps trying a member that refuses every attempt, from the start of its isolation.
    fn lifetime(deadline: Option<Duration>, delay: impl Fn(Duration) -> Duration) -> Duration {
        const CLIENT_ATTEMPTS: u32 = 100;
        const CLIENT_BACKOFF: Duration = Duration::from_millis(25);

        let attempt = |age: Duration, _| {
            let time_left = deadline.map(|deadline| deadline.saturating_sub(age));
            age + within_deadline(delay(age), time_left) + CLIENT_BACKOFF
        };
        (0..CLIENT_ATTEMPTS).fold(Duration::ZERO, attempt)
    }

    /// Writes once had a shorter delay. With a deadline of 60 seconds they failed after 10, whereas on etcd they succeed.
    #[test]
    fn a_client_with_one_endpoint_does_not_run_out_of_attempts() {
        for method in [path::RANGE, path::PUT, path::DELETE_RANGE, path::TXN, path::LEASE_GRANT, path::LOCK] {
            let delay = |age| Kind::of(method).unwrap().delay(age);
            for seconds in 1..=300 {
                let deadline = Duration::from_secs(seconds);
                let percent = if deadline <= MAX_UNCONFIRMED_TIME_LEFT { 100 } else { 93 };
                assert!(
                    lifetime(Some(deadline), delay) >= deadline * percent / 100,
                    "{method}, {deadline:?}"
                );
            }
            assert!(lifetime(None, delay) > Duration::from_secs(340), "{method}");
        }
    }

    #[test]
    fn a_stream_that_wakes_at_the_end_of_an_isolation_finds_it_unconfirmed() {
        #[derive(Default)]
        struct Probe {
            isolation: Isolation,
            was_confirmed: OnceLock<bool>,
        }

        impl Wake for Probe {
            fn wake(self: Arc<Self>) {
                self.was_confirmed.get_or_init(|| self.isolation.is_confirmed());
            }
        }

        let probe = Arc::new(Probe::default());
        probe.isolation.set(true);
        probe.isolation.confirm(true);
        let waker = Waker::from(Arc::clone(&probe));
        let mut ended = pin!(probe.isolation.isolated.ended());
        assert!(ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

        probe.isolation.set(false);
        assert_eq!(probe.was_confirmed.get(), Some(&false));
    }

    #[test]
    fn calls_that_inspect_or_repair_a_cluster_are_never_refused() {
        for method in [path::STATUS, path::ALARM, path::MEMBER_LIST, path::MEMBER_REMOVE, path::HEALTH_CHECK]
        {
            assert_eq!(Kind::of(method), None, "{method}");
        }
    }
}
