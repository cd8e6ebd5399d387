//! Leases, watches and locks behind a load balancer that keeps sending calls to a hung member. Auth tokens expire.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::CompareTarget;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::time::{Instant, sleep, timeout};

use crate::concurrency::Session;
use crate::fake::{self, Call, Reply, say};
use crate::{Client, Code, Event, KeyValue, OpResponse, WatchOptions};

const TOKEN_TTL: Duration = Duration::from_secs(5);
const FORBIDDEN_LEASE: i64 = 0;

/// Repeating patterns that say which of the next calls reach the hung member (`x`): round robin over three and two
/// members, and a run of bad luck.
const ROUTES: [&str; 6] = ["x..", ".x.", "..x", "x.", ".x", "xxxxxx......"];

struct Balancer {
    route: &'static str,
    started_at: Instant,
    call_count: AtomicUsize,
    /// The number of calls before the member hung. All of their streams lead to that member.
    calls_before_hang: OnceLock<usize>,
}

impl Balancer {
    async fn start(
        route: &'static str,
        members: impl Fn(&Call<'_>) -> Reply + Send + Sync + 'static,
    ) -> (Arc<Self>, Client) {
        let balancer = Arc::new(Self {
            route,
            started_at: Instant::now(),
            call_count: AtomicUsize::new(0),
            calls_before_hang: OnceLock::new(),
        });

        let shared = balancer.clone();
        let client = fake::client(1, move |call| shared.intercept(call).unwrap_or_else(|| members(call)));
        (balancer, client.await)
    }

    fn hang(&self) {
        self.calls_before_hang.set(self.call_count.load(Ordering::Relaxed)).unwrap();
    }

    /// Handles the hung member and the tokens. A token is the time of its login in milliseconds.
    fn intercept(&self, call: &Call<'_>) -> Option<Reply> {
        self.call_count.fetch_max(call.number + 1, Ordering::Relaxed);
        let is_hung = self.calls_before_hang.get().is_some_and(|before| {
            let step = call.number.checked_sub(*before);
            step.is_none_or(|step| self.route.as_bytes()[step % self.route.len()] == b'x')
        });

        let now = self.started_at.elapsed().as_millis();
        let is_valid =
            call.header("token").parse().is_ok_and(|login: u128| now - login < TOKEN_TTL.as_millis());
        match call.method {
            _ if is_hung => Some(Reply::Silence),
            "Authenticate" => {
                Some(say(&pb::AuthenticateResponse { token: now.to_string(), ..Default::default() }))
            }
            "Watch" => None,
            _ => (!is_valid).then_some(Reply::Fail(Code::Unauthenticated, "etcdserver: invalid auth token")),
        }
    }
}

fn renew(call: &Call<'_>, ttl: i64) -> Reply {
    match call.request::<pb::LeaseKeepAliveRequest>().id {
        FORBIDDEN_LEASE => Reply::Fail(Code::PermissionDenied, "etcdserver: permission denied"),
        id => say(&pb::LeaseKeepAliveResponse { id, ttl, ..Default::default() }),
    }
}

#[tokio::test(start_paused = true)]
async fn leases_outlive_a_hung_member() {
    for ttl in [60, 9] {
        for route in ROUTES {
            let (balancer, client) = Balancer::start(route, move |call| renew(call, ttl)).await;
            let mut leases: Vec<_> = (1..=3).map(|id| client.keep_alive(id)).collect();

            for round in 0..4 {
                if round == 1 {
                    balancer.hang();
                }
                for lease in &mut leases {
                    assert!(lease.next().await.is_some(), "TTL {ttl}, route {route}, round {round}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_lease_does_not_keep_the_others_on_a_hung_member() {
    let (balancer, client) = Balancer::start("x..", |call| renew(call, 9)).await;
    let mut lease = client.keep_alive(1);
    lease.next().await.unwrap();

    balancer.hang();
    let granted = pb::LeaseGrantResponse { id: FORBIDDEN_LEASE, ttl: 60, ..Default::default() };
    let _forbidden = client.keep_alive_granted(&granted, Instant::now());
    assert!(lease.next().await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_slow_login_completes_and_is_seldom_repeated() {
    let logins = Arc::new(AtomicUsize::new(0));
    let counter = logins.clone();
    let client = fake::client(1, move |call| {
        if call.method != "Authenticate" {
            return renew(call, 60);
        }
        counter.fetch_add(1, Ordering::Relaxed);
        Reply::Late(Duration::from_secs(30), Vec::new())
    });

    let granted = pb::LeaseGrantResponse { id: 1, ttl: 60, ..Default::default() };
    assert!(client.await.keep_alive_granted(&granted, Instant::now()).next().await.is_some());
    assert!(logins.load(Ordering::Relaxed) <= 10, "{logins:?}");
}

/// Answers create requests, and reports the start revision of each valid one.
fn create_watch(call: &Call<'_>, starts: &tokio::sync::mpsc::UnboundedSender<i64>) -> Reply {
    if call.method != "Watch" {
        return say(&());
    }
    let Some(RequestUnion::CreateRequest(request)) = call.request::<pb::WatchRequest>().request_union else {
        return Reply::Silence;
    };

    let canceled = request.key == request.range_end;
    if !canceled {
        starts.send(request.start_revision).unwrap();
    }
    let header = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
    let watch_id = if canceled { -1 } else { 0 };
    say(&pb::WatchResponse { header, watch_id, created: true, canceled, ..Default::default() })
}

#[tokio::test(start_paused = true)]
async fn a_quiet_watch_stays_on_a_working_member_and_leaves_a_hung_one() {
    for route in ROUTES {
        let (sender, mut starts) = tokio::sync::mpsc::unbounded_channel();
        let (balancer, client) = Balancer::start(route, move |call| create_watch(call, &sender)).await;
        let mut watch = client.kv().watch("k", WatchOptions::new()).await.unwrap();

        assert!(timeout(Duration::from_secs(100), watch.message()).await.is_err());
        assert_eq!([starts.try_recv().ok(), starts.try_recv().ok()], [Some(0), None]);

        balancer.hang();
        assert_eq!(timeout(Duration::from_secs(45), starts.recv()).await, Ok(Some(6)), "{route}");
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_take_longer_than_a_heartbeat_arrive() {
    let (sender, _starts) = tokio::sync::mpsc::unbounded_channel();
    let client = fake::client(1, move |call| {
        let request = (call.method == "Watch").then(|| call.request::<pb::WatchRequest>().request_union);
        match request.flatten() {
            Some(RequestUnion::CreateRequest(request)) if request.key == request.range_end => {
                let events = pb::WatchResponse { events: vec![Event::default()], ..Default::default() };
                Reply::Late(Duration::from_secs(40), prost::Message::encode_to_vec(&events))
            }
            _ => create_watch(call, &sender),
        }
    });

    let mut watch = client.await.kv().watch("k", WatchOptions::new()).await.unwrap();
    let response = timeout(Duration::from_secs(200), watch.message()).await.unwrap();
    assert_eq!(response.unwrap().unwrap().events.len(), 1);
}

/// Simulates a cluster in which the session's key exists with an earlier proposal, and is first in the queue.
fn elect(call: &Call<'_>) -> Reply {
    match call.method {
        "LeaseGrant" => say(&pb::LeaseGrantResponse { id: 7, ttl: 600, ..Default::default() }),
        "LeaseKeepAlive" => renew(call, 600),
        "Txn" => {
            let own =
                KeyValue { value: "old".into(), create_revision: 3, mod_revision: 4, ..Default::default() };
            let range = OpResponse::ResponseRange(pb::RangeResponse { kvs: vec![own], ..Default::default() });
            let succeeded = call.request::<pb::TxnRequest>().compare[0].target() == CompareTarget::Mod;
            let responses = vec![pb::ResponseOp { response: Some(range) }; 2];
            say(&pb::TxnResponse { succeeded, responses, ..Default::default() })
        }
        _ => say(&()),
    }
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_session_gets_past_a_hung_member() {
    const LIMIT: Duration = Duration::from_secs(30);

    for route in ROUTES {
        let (balancer, client) = Balancer::start(route, elect).await;
        balancer.hang();

        let session = timeout(LIMIT, Session::new(&client, 600)).await.expect(route).unwrap();
        for _ in 0..4 {
            sleep(TOKEN_TTL).await;
            let guard = timeout(2 * LIMIT, session.campaign("l", "new")).await.expect(route).unwrap();
            timeout(LIMIT, guard.unlock()).await.expect(route).unwrap();
        }
        timeout(LIMIT, session.close()).await.expect(route).unwrap();
    }
}
