//! Tests large requests and responses, over gRPC and JSON, on a member with the smallest possible budget.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{Bounds, Budget};
use bytes::Bytes;
use futures_util::future::join_all;
use json_api::answer::Generation;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::json::{connect, post, read_until};
use crate::support::member::{Fixture, start};
use crate::support::{Client, Incoming, WAIT, collect, frame, raw_frame, request, within};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const TXN: &str = "/etcdserverpb.KV/Txn";
const MIB: usize = 1 << 20;
/// A request for the keys from `k` to `l`.
const JSON_LIST: &str = r#"{"key":"aw==","range_end":"bA=="}"#;
const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";

/// Starts a member that admits one large request and one large response of each kind at a time.
fn limited() -> (Fixture, Arc<Budget>) {
    let (fixture, budget) = (start(), Arc::new(Budget::new(0, 0)));
    fixture.member.budget.set(budget.clone()).unwrap();
    (fixture, budget)
}

fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: vec![b'v'; bytes].into(), ..Default::default() }
}

fn json_put(bytes: usize) -> String {
    format!(r#"{{"key":"YQ==","value":"{}"}}"#, "dnZ2".repeat(bytes / 3))
}

fn fill(fixture: &Fixture, keys: usize, bytes: usize) {
    for number in 0..keys {
        let put = Some(put(&format!("k{number:04}"), bytes));
        fixture.member.apply(pb::InternalRaftRequest { put, ..Default::default() }).unwrap();
    }
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn txn(range: pb::RangeRequest) -> pb::TxnRequest {
    let request = Some(pb::request_op::Request::RequestRange(range));
    pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() }
}

fn descending() -> pb::RangeRequest {
    pb::RangeRequest { sort_order: pb::range_request::SortOrder::Descend as i32, ..list() }
}

/// Starts a call, and leaves its request stream open.
async fn open(
    client: &Client,
    path: &str,
    data: Bytes,
) -> (h2::client::ResponseFuture, h2::SendStream<Bytes>) {
    let mut ready = client.send.clone().ready().await.unwrap();
    let (response, mut body) = ready.send_request(request(path).body(()).unwrap(), false).unwrap();
    body.send_data(data, false).unwrap();
    (response, body)
}

/// Sends an HTTP/1 request whose body may be incomplete.
async fn begin_post(fixture: &Fixture, path: &str, length: usize, body: &str) -> TcpStream {
    let mut socket = connect(fixture).await;
    let text = format!("POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: {length}\r\n\r\n{body}");
    socket.write_all(text.as_bytes()).await.unwrap();
    socket
}

fn without_chunks(mut body: &str) -> String {
    let mut text = String::new();
    loop {
        let (size, rest) = body.split_once("\r\n").expect("the body is complete");
        match usize::from_str_radix(size, 16).unwrap() {
            0 => return text,
            size => {
                text.push_str(&rest[..size]);
                body = &rest[size + 2..];
            }
        }
    }
}

#[tokio::test]
async fn concurrent_large_requests_all_succeed() {
    let (fixture, budget) = limited();
    let (client, body) = (fixture.client().await, json_put(300_000));
    let (client, fixture, body) = (&client, &fixture, &body);
    let grpc = [5000, 16_379, 65_536, 70_000, 700_000, MIB + 1].map(|bytes| async move {
        let key = format!("k{bytes}");
        // The prefix arrives in two frames.
        let mut rest = frame(&put(&key, bytes));
        client.call(request(PUT), vec![rest.split_to(3), rest]).await.only::<pb::PutResponse>();
        let get = pb::RangeRequest { key: key.into(), ..Default::default() };
        assert_eq!(client.unary(RANGE, &get).await.only::<pb::RangeResponse>().kvs[0].value.len(), bytes);
    });
    let json =
        (0..3).map(|_| async move { assert_eq!(post(fixture, "/v3/kv/put", "", body).await.status, 200) });
    tokio::join!(join_all(grpc), join_all(json));
    WAIT.until("the budget is free", async || budget.reserved_bytes() == 0).await;
}

#[tokio::test]
async fn small_requests_pass_while_large_ones_wait_or_are_refused() {
    let (fixture, budget) = limited();
    let client = fixture.client().await;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 60 };
    client.unary("/etcdserverpb.Lease/LeaseGrant", &grant).await.only::<pb::LeaseGrantResponse>();
    // This write keeps its permit, because its proposal is never answered.
    fixture.member.stuck.store(true, std::sync::atomic::Ordering::SeqCst);
    let _stuck = open(&client, PUT, frame(&put("a", MIB))).await;
    WAIT.until("memory is reserved", async || budget.reserved_bytes() >= MIB).await;
    let mut waiting = Vec::new();
    for _ in 0..32 {
        waiting.push(open(&client, PUT, frame(&put("a", 500_000))).await);
    }
    WAIT.until("the calls wait", async || budget.delayed() == 32).await;

    let refused = client.unary(PUT, &put("a", 500_000)).await;
    assert_eq!((refused.code(), refused.text().as_str()), (8, "etcdserver: too many requests"));
    let mut socket = begin_post(&fixture, "/v3/kv/put", 500_000, "{").await;
    assert_eq!(read_until(&mut socket, "\r\n").await, "HTTP/1.1 429 Too Many Requests\r\n");
    let mut bomb = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    bomb.write_all(&put("a", 500_000).encode_to_vec()).unwrap();
    let compressed = vec![raw_frame(1, &bomb.finish().unwrap())];
    assert_eq!(client.call(request(PUT).header("grpc-encoding", "gzip"), compressed).await.code(), 8);

    for key_bytes in [1, 20_000] {
        let get = pb::RangeRequest { key: vec![b'k'; key_bytes].into(), ..Default::default() };
        client.unary(RANGE, &get).await.only::<pb::RangeResponse>();
    }
    assert_eq!(post(&fixture, "/v3/kv/range", "", JSON_LIST).await.status, 200);
    let renewal = frame(&pb::LeaseKeepAliveRequest { id: 7 });
    let (response, _body) = open(&client, "/etcdserverpb.Lease/LeaseKeepAlive", renewal).await;
    let mut renewals = Incoming::new(within(response).await.unwrap().into_body());
    assert_eq!(renewals.next::<pb::LeaseKeepAliveResponse>().await.unwrap().ttl, 60);
}

#[tokio::test]
async fn a_compressed_request_waits_until_there_is_memory_for_its_content() {
    let (fixture, budget) = limited();
    let client = fixture.client().await;
    let mut whole = frame(&put("a", MIB));
    let (response, mut body) = open(&client, PUT, whole.split_to(1000)).await;
    WAIT.until("memory is reserved", async || budget.reserved_bytes() >= MIB).await;
    // The compressed size alone would belong to the queue of medium requests, which is empty.
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(&put("b", 10_000).encode_to_vec()).unwrap();
    let compressed = vec![raw_frame(1, &encoder.finish().unwrap())];
    let finish_the_first = async {
        WAIT.until("the calls wait", async || budget.delayed() == 1).await;
        body.send_data(whole, true).unwrap();
        collect(within(response).await.unwrap()).await.unwrap();
    };
    let (answer, ()) =
        tokio::join!(client.call(request(PUT).header("grpc-encoding", "gzip"), compressed), finish_the_first);
    answer.only::<pb::PutResponse>();
    WAIT.until("the budget is free", async || budget.reserved_bytes() == 0).await;
}

#[tokio::test]
async fn a_grpc_client_that_stops_sending_loses_its_permit() {
    let (fixture, budget) = limited();
    let client = fixture.client().await;
    let (response, _body) = open(&client, PUT, frame(&put("a", MIB)).slice(..1000)).await;
    WAIT.until("memory is reserved", async || budget.reserved_bytes() >= MIB).await;
    client.unary(PUT, &put("b", MIB)).await.only::<pb::PutResponse>();
    let aborted = collect(within(response).await.unwrap()).await.unwrap();
    assert!(aborted.code() == 14 && aborted.text().contains("too slowly"), "{aborted:?}");
}

#[tokio::test]
async fn a_json_client_that_stops_sending_loses_its_permit() {
    let (fixture, budget) = limited();
    let mut stalled = begin_post(&fixture, "/v3/kv/put", MIB, r#"{"key":""#).await;
    WAIT.until("memory is reserved", async || budget.reserved_bytes() >= MIB).await;
    assert_eq!(post(&fixture, "/v3/kv/put", "", &json_put(500_000)).await.status, 200);
    assert_eq!(read_until(&mut stalled, "\r\n").await, "HTTP/1.1 503 Service Unavailable\r\n");
}

#[tokio::test]
async fn large_reads_return_the_same_with_a_budget() {
    let (free, (fixture, budget)) = (start(), limited());
    fill(&free, 300, 4000);
    fill(&fixture, 300, 4000);
    let (expected, client) = (&free.client().await, &fixture.client().await);
    let ranges = [
        list(),
        descending(),
        pb::RangeRequest { limit: 100, ..list() },
        pb::RangeRequest { keys_only: true, ..list() },
    ];
    let mut calls: Vec<_> =
        ranges.iter().flat_map(|range| [(RANGE, frame(range)), (TXN, frame(&txn(range.clone())))]).collect();
    calls.push((RANGE_STREAM, frame(&list())));
    let compare = async |(path, message): &(&str, Bytes)| {
        let answer = client.call(request(path), vec![message.clone()]).await;
        let wanted = expected.call(request(path), vec![message.clone()]).await;
        assert!(answer.code() == 0 && answer.messages == wanted.messages, "{path}: {}", answer.text());
    };
    join_all(calls.iter().chain(&calls).map(compare)).await;
    WAIT.until("the budget is free", async || budget.reserved_bytes() == 0).await;
}

#[tokio::test]
async fn a_paused_range_stream_is_charged_for_one_message() {
    let by_value = pb::RangeRequest { sort_target: 4, limit: 10, ..list() };
    for (range, value_bytes) in [(list(), 200_000), (list(), 400_000), (by_value, 200_000)] {
        let (fixture, budget) = (start(), Arc::new(Budget::new(MIB, 64 * MIB)));
        fixture.member.budget.set(budget.clone()).unwrap();
        fill(&fixture, 12, value_bytes);

        let client = fixture.client().await;
        let _unread = within(open(&client, RANGE_STREAM, frame(&range)).await.0).await.unwrap();
        assert_eq!(budget.reserved_bytes() / value_bytes, 10);
    }
}

#[tokio::test]
async fn an_aborted_range_stream_can_be_retried() {
    let (fixture, _) = limited();
    fill(&fixture, 12, 300_000);
    let (stalled, client) = (fixture.client().await, fixture.client().await);
    let unread = within(open(&stalled, RANGE_STREAM, frame(&list())).await.0).await.unwrap();

    assert_eq!(client.unary(RANGE, &descending()).await.only::<pb::RangeResponse>().kvs.len(), 12);
    assert_eq!(within(collect(unread)).await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
}

#[tokio::test]
async fn a_grpc_client_that_stops_reading_loses_its_permit_and_delays_no_small_read() {
    let (fixture, budget) = limited();
    fill(&fixture, 300, 10_000);
    let (stalled, client) = (fixture.client().await, fixture.client().await);
    let mut unread = Vec::new();
    for (path, message) in [(TXN, frame(&txn(list()))), (RANGE, frame(&list()))] {
        unread.push(within(open(&stalled, path, message).await.0).await.unwrap());
    }
    assert_eq!(budget.reserved_bytes() / 1_000_000, 4);

    let keys = pb::RangeRequest { keys_only: true, ..list() };
    assert_eq!(client.unary(RANGE, &keys).await.only::<pb::RangeResponse>().kvs.len(), 300);
    client.unary(TXN, &txn(pb::RangeRequest { limit: 1, ..descending() })).await.only::<pb::TxnResponse>();
    assert_eq!(budget.delayed(), 0);

    for answer in join_all([list(), descending()].iter().map(|range| client.unary(RANGE, range))).await {
        assert_eq!(answer.only::<pb::RangeResponse>().kvs.len(), 300);
    }
    for response in unread {
        assert_eq!(within(collect(response)).await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
    }
}

#[tokio::test]
async fn a_json_response_that_is_aborted_does_not_look_complete() {
    let (fixture, budget) = limited();
    // The response must be larger than the buffers of the socket.
    fill(&fixture, 24, 1_000_000);
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    let mut stalled = socket.connect(fixture.serving.local_addr().unwrap()).await.unwrap();
    let length = JSON_LIST.len();
    let text =
        format!("POST /v3/kv/range HTTP/1.1\r\nhost: h\r\ncontent-length: {length}\r\n\r\n{JSON_LIST}");
    stalled.write_all(text.as_bytes()).await.unwrap();
    assert_eq!(read_until(&mut stalled, "\r\n").await, "HTTP/1.1 200 OK\r\n");
    let get = pb::RangeRequest { key: "k0000".into(), ..Default::default() };
    let client = fixture.client().await;
    // This may take longer than other steps, because the response first has to fill those buffers.
    let answer =
        tokio::time::timeout(Duration::from_secs(60), client.try_call(request(RANGE), vec![frame(&get)]));
    answer.await.unwrap().unwrap().only::<pb::RangeResponse>();
    assert_eq!(budget.refused(), 1);
    let mut rest = Vec::new();
    within(stalled.read_to_end(&mut rest)).await.unwrap();
    assert!(!rest.ends_with(LAST_CHUNK));
}

#[tokio::test]
async fn large_json_responses_are_streamed_with_and_without_a_budget() {
    for fixture in [start(), limited().0] {
        fill(&fixture, 200, 3000);
        fill(&fixture, 2, 300_001);
        let json_txn = format!(r#"{{"success":[{{"request_range":{JSON_LIST}}}]}}"#);
        let client = fixture.client().await;
        for (path, body, method, message) in [
            ("/v3/kv/range", JSON_LIST, RANGE, frame(&list())),
            ("/v3/kv/txn", &json_txn, TXN, frame(&txn(list()))),
        ] {
            let wire = client.call(request(method), vec![message]).await.messages.remove(0);
            let expected =
                Generation::Second.message(json_api::routes::find(path).unwrap().response, &wire).unwrap();
            let page = post(&fixture, path, "", body).await;
            assert!(page.status == 200 && page.head.contains("Transfer-Encoding: chunked"), "{}", page.head);
            assert!(without_chunks(&page.body).as_bytes() == expected, "{path}");
        }
    }
}

#[tokio::test]
async fn large_and_small_watch_events_keep_their_order() {
    let (fixture, _) = limited();
    let sizes = [10, 100_000, 20, 30_000, 40_000, 30];
    let create = pb::WatchCreateRequest { key: "k0000".into(), ..Default::default() };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let (response, _body) = open(&fixture.client().await, "/etcdserverpb.Watch/Watch", frame(&create)).await;
    let mut responses = Incoming::new(within(response).await.unwrap().into_body());
    assert!(responses.next::<pb::WatchResponse>().await.unwrap().created);
    sizes.iter().for_each(|bytes| fill(&fixture, 1, *bytes));
    let mut received = Vec::new();
    while received.len() < sizes.len() {
        let events = responses.next::<pb::WatchResponse>().await.unwrap().events;
        received.extend(events.into_iter().map(|event| event.kv.unwrap().value.len()));
    }
    assert_eq!(received, sizes);
}

#[tokio::test]
async fn the_unread_response_to_a_write_is_charged_and_is_not_marked_as_repeatable() {
    let (fixture, budget) = limited();
    fill(&fixture, 6, 1_000_000);
    let (stalled, client) = (fixture.client().await, fixture.client().await);
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "k0003".into(), prev_kv: true };
    let unread =
        within(open(&stalled, "/etcdserverpb.KV/DeleteRange", frame(&delete)).await.0).await.unwrap();
    assert_eq!(budget.reserved_bytes() / 1_000_000, 3);

    client.unary(RANGE, &descending()).await.only::<pb::RangeResponse>();
    assert_eq!(within(collect(unread)).await.unwrap_err().reason(), Some(h2::Reason::INTERNAL_ERROR));
}

#[tokio::test]
async fn leases_watchers_and_streams_are_bounded() {
    const WATCH: &str = "/etcdserverpb.Watch/Watch";
    use pb::watch_request::RequestUnion::{CancelRequest, CreateRequest};

    // This allows one stream of each kind, 16 leases and 7 watchers.
    let fixture = start();
    fixture.member.bounds.set(Arc::new(Bounds::new(16 << 10))).unwrap();
    let client = fixture.client().await;
    for id in 1..=17 {
        let answer =
            client.unary("/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { id, ttl: 60 }).await;
        assert_eq!(answer.text().contains("too many leases"), id == 17);
    }

    let framed = |request| frame(&pb::WatchRequest { request_union: Some(request) }).to_vec();
    let create = framed(CreateRequest(pb::WatchCreateRequest { key: "k".into(), ..Default::default() }));
    let requests = [create.repeat(8), framed(CancelRequest(Default::default())), create].concat();
    let (response, _body) = open(&client, WATCH, requests.into()).await;
    let mut responses = Incoming::new(within(response).await.unwrap().into_body());
    for number in 1..=10 {
        let response = responses.next::<pb::WatchResponse>().await.unwrap();
        assert_eq!(response.cancel_reason.contains("too many watchers"), number == 8);
    }

    assert!(client.unary(RANGE_STREAM, &list()).await.text().contains("too many streams"));
    let renewal =
        client.unary("/etcdserverpb.Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: 7 }).await;
    assert_eq!(renewal.only::<pb::LeaseKeepAliveResponse>().ttl, 60);
}

#[tokio::test]
async fn a_paused_watcher_of_small_events_outlasts_a_shortage_of_memory() {
    let (fixture, budget) = limited();
    let create = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let (response, _body) = open(&fixture.client().await, "/etcdserverpb.Watch/Watch", frame(&create)).await;
    let mut responses = Incoming::new(within(response).await.unwrap().into_body());
    assert!(responses.next::<pb::WatchResponse>().await.unwrap().created);
    fill(&fixture, 600, 3000);

    let client = fixture.client().await;
    let _stalled = open(&client, PUT, frame(&put("a", MIB)).slice(..1000)).await;
    WAIT.until("memory is reserved", async || budget.reserved_bytes() >= MIB).await;
    client.unary(PUT, &put("b", MIB)).await.only::<pb::PutResponse>();

    let mut events = 0;
    while events < 600 {
        events += responses.next::<pb::WatchResponse>().await.unwrap().events.len();
    }
    assert_eq!(budget.refused(), 1);
}

#[tokio::test]
async fn a_write_does_not_wait_for_the_memory_of_a_branch_that_it_does_not_take() {
    let (fixture, budget) = limited();
    fill(&fixture, 3, 1_000_000);
    let _unread = within(open(&fixture.client().await, RANGE, frame(&list())).await.0).await.unwrap();

    let failure = txn(pb::RangeRequest { key: "k0000".into(), ..Default::default() }).success;
    let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put("a", 1))) }];
    let write = pb::TxnRequest { success, failure, ..Default::default() };
    assert!(fixture.client().await.unary(TXN, &write).await.only::<pb::TxnResponse>().succeeded);
    assert_eq!(budget.delayed(), 0);
}
