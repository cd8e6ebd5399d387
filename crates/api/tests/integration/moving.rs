//! Tests how an isolated or stopping member lets its clients move to another one.

use std::time::Duration;

use api::Member;
use api::services::methods::path;
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::member::{Fixture, start};
use crate::support::{Answer, Client, Incoming, WAIT, frame, request, within};

const REASON: &str = "etcdserver: this member has no leader and cannot reach a quorum; use another member";
const NOT_PROCESSED: &str = "there is no connection available";

/// Returns the headers with which etcd's Go client calls a method.
fn from_go(method: &str) -> http::request::Builder {
    request(method).header("user-agent", "grpc-go/1.83.2").header("client-api-version", "3.7")
}

/// Makes a call on a new connection. An isolated member asks for each to be replaced.
async fn call(fixture: &Fixture, head: http::request::Builder, message: &impl Message) -> Answer {
    fixture.client().await.call(head.header("grpc-timeout", "20S"), vec![frame(message)]).await
}

fn status(answer: &Answer) -> (u32, String) {
    (answer.code(), answer.text())
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..Default::default() }
}

fn range(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: "key".into(), serializable, ..Default::default() }
}

fn read_only_txn(serializable: bool) -> pb::TxnRequest {
    let request = Some(pb::request_op::Request::RequestRange(range(serializable)));
    pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() }
}

fn write(fixture: &Fixture, key: &'static str) {
    fixture.member.apply(pb::InternalRaftRequest { put: Some(put(key)), ..Default::default() }).unwrap();
}

/// Isolates the member while another one is healthy.
fn isolate(fixture: &Fixture) {
    fixture.member.isolation.set(true);
    fixture.member.isolation.confirm(true);
}

/// An open stream.
struct Stream {
    incoming: Incoming,
    _outgoing: h2::SendStream<Bytes>,
}

async fn open(fixture: &Fixture, head: http::request::Builder, message: &impl Message) -> Stream {
    open_on(&fixture.client().await, head, message).await
}

async fn open_on(client: &Client, head: http::request::Builder, message: &impl Message) -> Stream {
    let mut sender = client.send.clone().ready().await.unwrap();
    let is_one_request = head.uri_ref().unwrap().path() == path::OBSERVE;
    let (response, mut outgoing) = sender.send_request(head.body(()).unwrap(), false).unwrap();
    outgoing.send_data(frame(message), is_one_request).unwrap();
    Stream { incoming: Incoming::new(within(response).await.unwrap().into_body()), _outgoing: outgoing }
}

fn create(key: &'static str, start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

async fn watch(
    fixture: &Fixture,
    head: http::request::Builder,
    key: &'static str,
    start_revision: i64,
) -> Stream {
    let mut stream = open(fixture, head, &create(key, start_revision)).await;
    assert!(stream.incoming.next::<pb::WatchResponse>().await.unwrap().created);
    stream
}

/// Returns the header revision and the number of events of each remaining response, and the final status.
async fn rest(mut stream: Stream) -> (Vec<(i64, usize)>, (u32, String)) {
    let mut responses = Vec::new();
    while let Some(response) = stream.incoming.next::<pb::WatchResponse>().await {
        responses.push((response.header.unwrap().revision, response.events.len()));
    }
    (responses, stream.incoming.status().await)
}

#[tokio::test]
async fn an_isolated_member_refuses_calls_that_need_a_leader_before_it_proposes_them() {
    let fixture = start();
    isolate(&fixture);
    let lock = proto::v3lockpb::LockRequest { name: "lock".into(), lease: 0 };
    let put = put("key");
    let linearizable = range(false);
    let txn = read_only_txn(false);
    let login = pb::AuthenticateRequest::default();

    let answers = tokio::join!(
        call(&fixture, from_go(path::PUT), &put),
        call(&fixture, from_go(path::TXN), &txn),
        call(&fixture, from_go(path::LOCK), &lock),
        call(&fixture, from_go(path::AUTHENTICATE), &login),
        call(&fixture, from_go(path::RANGE), &linearizable),
    );

    for answer in [answers.0, answers.1, answers.2, answers.3] {
        assert_eq!(status(&answer), (14, NOT_PROCESSED.to_owned()));
    }
    assert_eq!(status(&answers.4), (14, REASON.to_owned()));
    assert_eq!(fixture.member.raft().applied_index, 0);
    assert_eq!(fixture.member.isolation.refused(), 5);
}

#[tokio::test]
async fn an_isolated_member_refuses_no_other_call() {
    let fixture = start();
    isolate(&fixture);

    assert_eq!(call(&fixture, from_go(path::RANGE), &range(true)).await.code(), 0);
    assert_eq!(call(&fixture, from_go(path::TXN), &read_only_txn(true)).await.code(), 0);
    assert_eq!(call(&fixture, from_go(path::STATUS), &pb::StatusRequest {}).await.code(), 0);
    assert_eq!(call(&fixture, from_go(path::LEASE_LEASES), &pb::LeaseLeasesRequest {}).await.code(), 0);
    // The fake member applies whatever reaches it.
    assert_eq!(call(&fixture, request(path::PUT), &put("key")).await.code(), 0);

    fixture.member.raft.lock().leader = None;
    let answer = call(&fixture, from_go(path::PUT).header("hasleader", "true"), &put("key")).await;
    assert_eq!(status(&answer), (14, "etcdserver: no leader".to_owned()));
    assert_eq!(fixture.member.isolation.refused(), 0);
}

#[tokio::test]
async fn only_connections_that_needed_a_leader_are_released() {
    let fixture = start();
    let writer = fixture.client().await;
    let reader = fixture.client().await;
    let read = async |client: &Client| client.try_call(request(path::RANGE), vec![frame(&range(true))]).await;
    assert_eq!(writer.unary(path::PUT, &put("key")).await.code(), 0);
    read(&reader).await.unwrap();

    isolate(&fixture);
    WAIT.until("one connection is closed", async || fixture.serving.connections() == 1).await;

    assert!(read(&writer).await.is_err());
    assert_eq!(read(&reader).await.unwrap().code(), 0);
}

#[tokio::test]
async fn an_isolated_member_ends_renewal_streams_and_sends_nothing_to_watchers() {
    let fixture = start();
    write(&fixture, "quiet");
    let from_now = watch(&fixture, from_go(path::WATCH), "quiet", 0).await;
    let resumed = watch(&fixture, from_go(path::WATCH), "quiet", 3).await;
    let unknown = watch(&fixture, request(path::WATCH), "quiet", 0).await;
    write(&fixture, "other");

    isolate(&fixture);
    let late = watch(&fixture, from_go(path::WATCH), "quiet", 0).await;
    for _ in 0..3 {
        let mut renewals =
            open(&fixture, from_go(path::LEASE_KEEP_ALIVE), &pb::LeaseKeepAliveRequest { id: 1 }).await;
        while renewals.incoming.next::<pb::LeaseKeepAliveResponse>().await.is_some() {}
        assert_eq!(renewals.incoming.status().await, (14, REASON.to_owned()));
    }

    write(&fixture, "quiet");
    for mut stream in [from_now, resumed, unknown, late] {
        assert_eq!(stream.incoming.next::<pb::WatchResponse>().await.unwrap().events.len(), 1);
    }
}

/// Returns whether an isolation makes the client use another connection for its next calls.
async fn is_released(fixture: &Fixture, client: &Client) -> bool {
    let reaches_member = async |client: &Client| {
        client.try_call(request(path::STATUS), vec![frame(&pb::StatusRequest {})]).await.is_ok()
    };

    // The control began to need a leader later than `client`, so its release is due later.
    let control = fixture.client().await;
    assert_eq!(control.unary(path::PUT, &put("control")).await.code(), 0);
    isolate(fixture);
    WAIT.until("the control is released", async || !reaches_member(&control).await).await;

    let is_released = !reaches_member(client).await;
    fixture.member.isolation.set(false);
    is_released
}

/// Behind a load balancer, a waiter renewed its session on a new connection, and never learned that it had won the lock.
#[tokio::test]
async fn a_connection_stays_while_it_carries_a_watch_that_requires_no_leader() {
    let fixture = start();
    let client = fixture.client().await;
    let mut watching = open_on(&client, from_go(path::WATCH), &create("key", 0)).await;
    assert!(watching.incoming.next::<pb::WatchResponse>().await.unwrap().created);
    assert!(!is_released(&fixture, &client).await);

    drop(watching);
    WAIT.until("a later isolation releases it", async || is_released(&fixture, &client).await).await;
}

#[tokio::test]
async fn a_connection_is_released_if_its_watch_requires_a_leader() {
    let fixture = start();
    let client = fixture.client().await;
    let head = from_go(path::WATCH).header("hasleader", "true");
    let mut watching = open_on(&client, head, &create("key", 0)).await;
    assert!(watching.incoming.next::<pb::WatchResponse>().await.unwrap().created);

    assert!(is_released(&fixture, &client).await);
}

/// A JSON client waited for a lock on one connection, while its renewals moved to another member on a second one.
#[tokio::test]
async fn an_http1_connection_stays() {
    let fixture = start();
    let mut socket = TcpStream::connect(fixture.serving.local_addr().unwrap()).await.unwrap();
    let put = |connection: &str| {
        let body = r#"{"key":"a2V5"}"#;
        let head = format!("host: x\r\nconnection: {connection}\r\ncontent-length: {}", body.len());
        format!("POST /v3/kv/put HTTP/1.1\r\n{head}\r\n\r\n{body}")
    };
    socket.write_all(put("keep-alive").as_bytes()).await.unwrap();
    WAIT.until("the put is applied", async || fixture.member.store().current_revision() == 2).await;

    let client = fixture.client().await;
    assert_eq!(
        client.unary(path::PUT, &pb::PutRequest { key: "key".into(), ..Default::default() }).await.code(),
        0
    );
    assert!(is_released(&fixture, &client).await);

    // A released connection would close after the first of these.
    socket.write_all((put("keep-alive") + &put("close")).as_bytes()).await.unwrap();
    let mut responses = String::new();
    within(socket.read_to_string(&mut responses)).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), 3, "{responses}");
}

#[tokio::test]
async fn a_connection_stays_while_it_observes_an_election() {
    let fixture = start();
    let client = fixture.client().await;
    assert_eq!(client.unary(path::PUT, &put("election/1")).await.code(), 0);
    let election = proto::v3electionpb::LeaderRequest { name: "election".into() };
    let mut observing = open_on(&client, from_go(path::OBSERVE), &election).await;
    assert!(observing.incoming.next::<proto::v3electionpb::LeaderResponse>().await.is_some());

    assert!(!is_released(&fixture, &client).await);
}

#[tokio::test]
async fn a_connection_stays_while_it_waits_for_a_lock_or_in_a_campaign() {
    let lock = proto::v3lockpb::LockRequest { name: "name".into(), lease: 7 };
    let campaign =
        proto::v3electionpb::CampaignRequest { name: "name".into(), lease: 7, ..Default::default() };

    for (method, message) in [(path::LOCK, frame(&lock)), (path::CAMPAIGN, frame(&campaign))] {
        let fixture = start();
        let client = fixture.client().await;
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
        assert_eq!(client.unary(path::LEASE_GRANT, &grant).await.code(), 0);
        write(&fixture, "name/holder");

        let waiting = client.call(from_go(method), vec![message]);
        let meanwhile = async {
            WAIT.until("the waiter has a key", async || fixture.member.store().current_revision() == 3).await;
            assert!(!is_released(&fixture, &client).await, "{method}");

            let holder = pb::DeleteRangeRequest { key: "name/holder".into(), ..Default::default() };
            assert_eq!(client.unary(path::DELETE_RANGE, &holder).await.code(), 0);
        };
        let (answer, ()) = tokio::join!(waiting, meanwhile);
        assert_eq!(answer.code(), 0, "{method}");
    }
}

/// A deletion that took effect late removed the key with which a repeated call had won.
#[tokio::test]
async fn a_failed_lock_has_deleted_its_key_and_a_failed_campaign_keeps_it() {
    let lock = proto::v3lockpb::LockRequest { name: "name".into(), lease: 7 };
    let campaign =
        proto::v3electionpb::CampaignRequest { name: "name".into(), lease: 7, ..Default::default() };

    for (method, message, keys) in [(path::LOCK, frame(&lock), 0), (path::CAMPAIGN, frame(&campaign), 1)] {
        let fixture = start();
        let client = fixture.client().await;
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
        assert_eq!(client.unary(path::LEASE_GRANT, &grant).await.code(), 0);
        write(&fixture, "name/holder");
        fixture.member.fails_reads.store(true, std::sync::atomic::Ordering::SeqCst);

        let answer = client.call(request(method), vec![message]).await;
        assert_eq!(answer.text(), "etcdserver: request timed out", "{method}");

        let own = pb::RangeRequest { key: "name/7".into(), serializable: true, ..Default::default() };
        assert_eq!(client.unary(path::RANGE, &own).await.only::<pb::RangeResponse>().count, keys, "{method}");
    }
}

/// Without a quorum, clients found no member behind their load balancer, or opened their streams on dead connections.
#[tokio::test]
async fn connections_and_streams_stay_unless_another_member_is_healthy() {
    let fixture = start();
    let writer = fixture.client().await;
    assert_eq!(writer.unary(path::PUT, &put("other")).await.code(), 0);
    let mut watching = watch(&fixture, from_go(path::WATCH), "key", 0).await;
    let renewal = pb::LeaseKeepAliveRequest { id: 1 };
    let _renewing = open(&fixture, from_go(path::LEASE_KEEP_ALIVE), &renewal).await;

    // These refusals take longer than the move of a stream or a connection would.
    fixture.member.isolation.set(true);
    for _ in 0..5 {
        assert_eq!(call(&fixture, from_go(path::PUT), &put("key")).await.text(), NOT_PROCESSED);
    }

    assert_eq!(fixture.member.isolation.refused(), 5);
    assert_eq!(writer.unary(path::PUT, &put("key")).await.code(), 0);
    assert_eq!(watching.incoming.next::<pb::WatchResponse>().await.unwrap().events.len(), 1);
}

#[tokio::test]
async fn a_call_that_could_run_out_of_attempts_is_refused_only_if_another_member_is_healthy() {
    let fixture = start();
    fixture.member.isolation.set(true);

    for (is_another_healthy, code) in [(false, 0), (true, 14)] {
        fixture.member.isolation.confirm(is_another_healthy);
        for head in [from_go(path::RANGE), from_go(path::RANGE).header("grpc-timeout", "2M")] {
            let answer = fixture.client().await.call(head, vec![frame(&range(false))]).await;
            assert_eq!(answer.code(), code);
        }
    }
}

#[tokio::test]
async fn a_stopping_member_ends_watches_without_a_progress_notification() {
    let fixture = start();
    let quiet = watch(&fixture, from_go(path::WATCH), "quiet", 0).await;
    let mut busy = watch(&fixture, from_go(path::WATCH), "busy", 0).await;
    for key in ["other", "other", "other", "busy"] {
        write(&fixture, key);
    }
    assert_eq!(busy.incoming.next::<pb::WatchResponse>().await.unwrap().events.len(), 1);
    let compaction = pb::CompactionRequest { revision: 4, physical: false };
    assert_eq!(call(&fixture, request(path::COMPACT), &compaction).await.code(), 0);

    let ((), quiet, busy) =
        tokio::join!(fixture.serving.shutdown(Duration::from_secs(60)), rest(quiet), rest(busy));

    let stopped = (14, "etcdserver: server stopped".to_owned());
    assert_eq!(quiet, (vec![], stopped.clone()));
    assert_eq!(busy, (vec![], stopped));
}

/// Go's client logs in before it resumes a watch, and gives the watch up after any of etcd's errors.
#[tokio::test]
async fn a_login_that_fails_for_a_temporary_reason_is_repeated() {
    let fixture = start();
    let login = pb::AuthenticateRequest::default();

    for failure in [api::Error::Timeout, api::Error::TimeoutLeaderFailure, api::Error::TooManyRequests] {
        *fixture.member.failure.lock() = Some(failure.clone());
        assert_eq!(call(&fixture, from_go(path::AUTHENTICATE), &login).await.text(), NOT_PROCESSED);
        assert_eq!(call(&fixture, request(path::AUTHENTICATE), &login).await.text(), failure.to_string());
        // A write may have been proposed.
        assert_eq!(call(&fixture, from_go(path::PUT), &put("key")).await.text(), failure.to_string());
    }

    *fixture.member.failure.lock() = None;
    let answer = call(&fixture, from_go(path::AUTHENTICATE), &login).await;
    assert_eq!(answer.text(), "etcdserver: authentication is not enabled");
}

/// Enables authentication, and returns a token of root.
async fn log_in(fixture: &Fixture) -> String {
    let add = pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    assert_eq!(call(fixture, request(path::USER_ADD), &add).await.code(), 0);
    assert_eq!(call(fixture, request(path::USER_GRANT_ROLE), &grant).await.code(), 0);
    assert_eq!(call(fixture, request(path::AUTH_ENABLE), &pb::AuthEnableRequest {}).await.code(), 0);

    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    call(fixture, request(path::AUTHENTICATE), &login).await.only::<pb::AuthenticateResponse>().token
}

#[tokio::test]
async fn a_refused_call_keeps_its_token_alive() {
    let fixture = start();
    let token = log_in(&fixture).await;
    isolate(&fixture);

    for _ in 0..2 {
        *fixture.member.now.lock() += Duration::from_secs(200);
        let answer = call(&fixture, from_go(path::PUT).header("token", &token), &put("key")).await;
        assert_eq!(answer.text(), NOT_PROCESSED);
    }

    assert_eq!(call(&fixture, from_go(path::RANGE).header("token", &token), &range(true)).await.code(), 0);
}

#[tokio::test]
async fn a_stopping_member_finishes_a_renewal() {
    let fixture = start();
    let barrier = fixture.member.renewals.get_or_init(|| tokio::sync::Barrier::new(2));
    let idle = fixture.client().await;
    assert_eq!(idle.unary(path::STATUS, &pb::StatusRequest {}).await.code(), 0);

    let release_after_goaway = async {
        let has_begun = async || fixture.member.clients.lock().contains_key("Stream unknown");
        WAIT.until("the renewal has begun", has_begun).await;
        let release = async {
            WAIT.until("the idle connection is closed", async || fixture.serving.connections() <= 1).await;
            within(barrier.wait()).await;
        };
        tokio::join!(fixture.serving.shutdown(Duration::from_secs(60)), release);
    };
    let renewal = pb::LeaseKeepAliveRequest { id: 7 };
    let (answer, ()) =
        tokio::join!(call(&fixture, request(path::LEASE_KEEP_ALIVE), &renewal), release_after_goaway);

    assert_eq!(answer.only::<pb::LeaseKeepAliveResponse>().id, 7);
}
