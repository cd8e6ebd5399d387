//! Granting, revoking and renewing leases.
//!
//! Each lease has a task that requests a renewal immediately, and then after every third of the granted TTL. The
//! renewals of all leases share one stream. The task waits for as long as the lease is certain to be alive, which is
//! one TTL after the last successful request.
//!
//! **Source**: etcd `client/v3/lease.go`.

mod stream;

use std::time::Duration;

use proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

pub(crate) use self::stream::LeaseStream;
use self::stream::Renewed;
use crate::client::Client;
use crate::error::{Code, Error};

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The minimum time that is allowed for a renewal, even if the TTL is very short.
const MIN_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of unread responses that are buffered. Further responses are dropped, but the renewals continue.
const RESPONSE_QUEUE_LEN: usize = 16;

/// A handle to a background task that renews a lease. The task stops when the handle is dropped or the lease is gone.
#[derive(Debug)]
#[must_use = "dropping the handle lets the lease expire"]
pub struct KeepAlive {
    responses: mpsc::Receiver<pb::LeaseKeepAliveResponse>,
    task: AbortHandle,
}

impl KeepAlive {
    /// Waits for the next renewal. Returns `None` if the lease expired, was revoked, or could not be renewed in time.
    /// Dropping the future has no effect, and the renewals continue without this call.
    pub async fn next(&mut self) -> Option<pb::LeaseKeepAliveResponse> {
        self.responses.recv().await
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Client {
    /// Grants a lease with the given TTL. The server chooses the lease ID.
    pub async fn grant(&self, ttl_seconds: i64) -> Result<pb::LeaseGrantResponse, Error> {
        self.call(pb::LeaseGrantRequest { ttl: ttl_seconds, id: 0 }).await
    }

    /// Revokes a lease, which deletes all keys attached to it.
    pub async fn revoke(&self, id: i64) -> Result<pb::LeaseRevokeResponse, Error> {
        self.call(pb::LeaseRevokeRequest { id }).await
    }

    /// Renews a lease once.
    pub async fn keep_alive_once(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Error> {
        let work = async {
            loop {
                match self.renew_once(id).await {
                    Ok(answer) if answer.ttl <= 0 => {
                        let message = "etcdserver: requested lease not found".to_owned();
                        return Err(Error::Rpc { code: Code::NotFound, message });
                    }
                    Err(error) if !error.is_final() || self.should_try_voter(&error) => {
                        tokio::time::sleep(RETRY_DELAY / 20).await
                    }
                    result => return result,
                }
            }
        };
        self.within_deadline(PATH, work).await
    }

    async fn renew_once(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Error> {
        let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
        let mut stream = self.open_stream(request, PATH, false).await?;
        stream.message().await?.ok_or_else(Error::stream_ended)
    }

    /// Keeps a lease alive in the background until the returned handle is dropped.
    pub fn keep_alive(&self, id: i64) -> KeepAlive {
        // The lease's TTL is unknown until the first renewal response arrives. Like etcd's client, wait for that
        // response for the dial timeout plus 1 s, or for 5 s if there is no dial timeout.
        let dial = self.shared.options.dial_timeout;
        let first = if dial.is_zero() { Duration::from_secs(5) } else { dial + Duration::from_secs(1) };
        self.start_renewals(
            id,
            LeaseTiming { expires_at: Instant::now() + first, renewal_timeout: first, is_ttl_unknown: true },
        )
    }

    /// Like [`Client::keep_alive`], for a newly granted lease whose grant was requested at `requested_at`.
    pub(crate) fn keep_alive_granted(
        &self,
        granted: &pb::LeaseGrantResponse,
        requested_at: Instant,
    ) -> KeepAlive {
        let mut timing = LeaseTiming::since(requested_at, granted.ttl);
        // If the grant request was delayed for a long time, the expiry time computed from `requested_at` may already
        // have passed. Always leave enough time for one renewal attempt.
        timing.expires_at = timing.expires_at.max(Instant::now() + timing.renewal_timeout);
        self.start_renewals(granted.id, timing)
    }

    fn start_renewals(&self, id: i64, timing: LeaseTiming) -> KeepAlive {
        let (sender, responses) = mpsc::channel(RESPONSE_QUEUE_LEN);
        let stream = self.shared.lease_streams.get_or_start(self, true, LeaseStream::start);
        let task = self.runtime().spawn(async move { keep_alive(&stream, id, &sender, timing).await });
        KeepAlive { responses, task: task.abort_handle() }
    }
}

/// The timing limits for renewing one lease.
#[derive(Clone, Copy)]
struct LeaseTiming {
    /// The lease certainly exists until this time, unless it is revoked.
    expires_at: Instant,
    /// The time that is allowed for one renewal, and the pause after a member has refused it.
    renewal_timeout: Duration,
    /// If set, `expires_at` only limits the wait for the first response.
    is_ttl_unknown: bool,
}

impl LeaseTiming {
    /// Computes when the lease expires at the earliest, and how long to wait for each renewal. The TTL is counted from
    /// `requested_at`, when the client requested the grant or renewal. The server starts counting later, when it
    /// receives the request, so the lease cannot expire before the computed time.
    fn since(requested_at: Instant, ttl_seconds: i64) -> Self {
        let ttl = Duration::from_secs(ttl_seconds.unsigned_abs());
        Self {
            expires_at: requested_at + ttl,
            renewal_timeout: (ttl / 3).max(MIN_RENEWAL_TIMEOUT),
            is_ttl_unknown: false,
        }
    }
}

async fn keep_alive(
    stream: &LeaseStream,
    id: i64,
    responses: &mpsc::Sender<pb::LeaseKeepAliveResponse>,
    mut timing: LeaseTiming,
) {
    loop {
        let Some(Renewed { requested_at, response }) = renew(stream, id, timing).await else {
            return tracing::warn!(
                lease = id,
                "the lease is lost, because no renewal succeeded within its TTL"
            );
        };
        if response.ttl <= 0 {
            return tracing::warn!(lease = id, "the lease is lost, because it has expired or was revoked");
        }

        timing = LeaseTiming::since(requested_at, response.ttl);
        let next = requested_at + Duration::from_secs(response.ttl.unsigned_abs()) / 3;

        // Ignore send errors. A full queue means that the caller is not reading, so the response is dropped. A closed
        // queue means that this task is about to be aborted.
        let _ = responses.try_send(response);
        sleep_until(next).await;
    }
}

/// Waits for one renewal. Returns `None` once the lease may have expired.
async fn renew(stream: &LeaseStream, id: i64, mut timing: LeaseTiming) -> Option<Renewed> {
    let mut renewal = stream.renew(id, timing);
    loop {
        let count_before = stream.response_count();
        match timeout_at(timing.expires_at, &mut renewal).await {
            Ok(Ok(renewed)) => return Some(renewed),
            Ok(Err(_refused)) => {
                tracing::warn!(lease = id, "the user may not renew this lease");
                sleep_until(timing.expires_at.min(Instant::now() + timing.renewal_timeout)).await;
                if Instant::now() >= timing.expires_at {
                    return None;
                }
                renewal = stream.renew(id, timing);
            }
            // The member is still answering the renewals that were queued before this one.
            Err(_) if timing.is_ttl_unknown && stream.response_count() > count_before => {
                timing.expires_at += timing.renewal_timeout;
            }
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{self, Reply, say};

    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    const TTL: Duration = Duration::from_secs(10);

    fn renewal(ttl: i64) -> Reply {
        say(&pb::LeaseKeepAliveResponse { id: 7, ttl, ..Default::default() })
    }

    fn granted() -> pb::LeaseGrantResponse {
        pb::LeaseGrantResponse { id: 7, ttl: 10, ..Default::default() }
    }

    /// A stream ends when its token expires, when users or roles change, and when the leader changes.
    #[tokio::test(start_paused = true)]
    async fn renewals_survive_any_stream_error() {
        let refusals = [
            (Code::Unauthenticated, "etcdserver: invalid auth token"),
            (Code::InvalidArgument, "etcdserver: revision of auth store is old"),
            (Code::Unknown, "not a primary lessor"),
            (Code::Unknown, "etcdserver: too many requests"),
            (Code::Unavailable, "etcdserver: no leader"),
        ];
        let state = Mutex::new((0, refusals.into_iter()));
        let client = fake::client(1, move |call| {
            let (logins, refusals) = &mut *state.lock().unwrap();
            if call.method == "Authenticate" {
                *logins += 1;
                return say(&pb::AuthenticateResponse { token: logins.to_string(), ..Default::default() });
            }
            // Each stream must use the newest token and must require a leader.
            let headers = [call.header("token"), call.header("hasleader")];
            match refusals.next() {
                _ if headers != [&logins.to_string()[..], "true"] => Reply::Silence,
                Some((code, text)) => Reply::Fail(code, text),
                None => renewal(10),
            }
        });
        let mut renewals = client.await.keep_alive_granted(&granted(), Instant::now());
        for _ in 0..3 {
            assert_eq!(renewals.next().await.expect("the lease should still be alive").ttl, 10);
        }
    }

    /// Waiting indefinitely for an unresponsive member would let the lease expire.
    #[tokio::test(start_paused = true)]
    async fn renewals_fail_over_from_an_unresponsive_member() {
        let dead = Mutex::new(None);
        let client = fake::client(2, move |call| {
            let mut dead = dead.lock().unwrap();
            match call.method {
                _ if *dead == Some(call.member) => Reply::Silence,
                "Authenticate" => say(&pb::AuthenticateResponse { token: "t".into(), ..Default::default() }),
                _ => {
                    // The first member renews once and then stops responding.
                    dead.get_or_insert(call.member);
                    renewal(10)
                }
            }
        });
        let mut renewals = client.await.keep_alive(7);
        renewals.next().await.expect("the first member should renew the lease");
        let start = Instant::now();
        renewals.next().await.expect("the second member should renew the lease");
        assert!(start.elapsed() < TTL, "{:?}", start.elapsed());
    }

    /// The server starts the TTL when it receives the request. If the client counted the TTL from the arrival of a
    /// delayed response, it could keep relying on a lock that another client has already acquired.
    #[tokio::test(start_paused = true)]
    async fn the_client_never_assumes_a_later_expiry_than_the_server() {
        let is_first = AtomicBool::new(true);
        let client = fake::client(1, move |call| match (call.method, renewal(10)) {
            ("Authenticate", _) => say(&pb::AuthenticateResponse { token: "t".into(), ..Default::default() }),
            (_, Reply::Message(answer)) if is_first.swap(false, Ordering::Relaxed) => {
                Reply::Late(Duration::from_secs(3), answer)
            }
            _ => Reply::Silence,
        });
        let client = client.await;
        let start = Instant::now();
        let mut renewals = client.keep_alive_granted(&granted(), Instant::now());
        renewals.next().await.expect("the first renewal should succeed");
        assert_eq!(renewals.next().await, None);
        assert!(start.elapsed() < TTL + RETRY_DELAY, "{:?}", start.elapsed());
    }

    /// A grant request waits for as long as the cluster is unavailable, which can be longer than the TTL.
    #[tokio::test(start_paused = true)]
    async fn a_lease_with_a_delayed_grant_is_renewed() {
        let client = fake::client(1, |call| match call.method {
            "Authenticate" => say(&pb::AuthenticateResponse { token: "t".into(), ..Default::default() }),
            _ => renewal(10),
        });
        let client = client.await;
        let requested_at = Instant::now();
        tokio::time::advance(3 * TTL).await;
        assert!(client.keep_alive_granted(&granted(), requested_at).next().await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn many_leases_on_a_slow_member_need_one_login_and_survive_refused_ones() {
        let has_logged_in = AtomicBool::new(false);
        let client = fake::client(1, move |call| {
            if call.method == "Authenticate" {
                assert!(!has_logged_in.swap(true, Ordering::Relaxed));
                return say(&pb::AuthenticateResponse { token: "t".into(), ..Default::default() });
            }
            match call.request::<pb::LeaseKeepAliveRequest>().id {
                0 | 1 => Reply::Fail(Code::PermissionDenied, "etcdserver: permission denied"),
                id => {
                    let response = pb::LeaseKeepAliveResponse { id, ttl: 60, ..Default::default() };
                    Reply::Late(Duration::from_millis(10), prost::Message::encode_to_vec(&response))
                }
            }
        })
        .await;

        let mut leases: Vec<_> = (0..700).map(|id| client.keep_alive(id)).collect();
        for _ in 0..2 {
            for (id, lease) in (0..).zip(&mut leases) {
                assert_eq!(lease.next().await.map(|response| response.id), (id > 1).then_some(id));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn short_leases_do_not_interrupt_a_slow_login_forever() {
        let client = fake::client(1, |call| match call.method {
            "Authenticate" => Reply::Late(Duration::from_millis(2_500), Vec::new()),
            _ => renewal(30),
        })
        .await;
        let start = move |id, ttl| {
            client.keep_alive_granted(&pb::LeaseGrantResponse { id, ttl, ..granted() }, Instant::now())
        };

        let mut long = start(7, 30);
        tokio::spawn(async move { while start(8, 2).next().await.is_none() {} });
        assert!(long.next().await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_end_with_the_lease() {
        let revoked = fake::client(3, |_| renewal(0)).await;
        assert_eq!(revoked.keep_alive(7).next().await, None);
        // After one TTL without a response, the client must assume that the lease has expired.
        let unreachable = fake::client(3, |_| Reply::Silence).await;
        let start = Instant::now();
        assert_eq!(unreachable.keep_alive_granted(&granted(), Instant::now()).next().await, None);
        let elapsed = start.elapsed();
        assert!(TTL - RETRY_DELAY < elapsed && elapsed < TTL + RETRY_DELAY, "{elapsed:?}");
    }
}
