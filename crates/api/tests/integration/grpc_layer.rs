//! Tests the gRPC layer on its own over loopback sockets: framing, limits, error messages, streams and shutdown.

use std::io::Write;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{
    self, Call, CallContext, Code, HttpBody, Listener, MethodId, MethodInfo, Metrics, Options, Peer,
    Protocols, Requests, Responses, Service, Serving, Shape, Status, Workers,
};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use proto::etcdserverpb::{PutRequest, PutResponse, WatchRequest, WatchResponse};
use proto::mvccpb::KeyValue;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;

use crate::support::*;

const ECHO: &str = "/test.Test/Echo";
const COUNT: &str = "/test.Test/Count";
const CHAT: &str = "/test.Test/Chat";
const NEVER: &str = "/test.Test/Never";

const fn method(method: &'static str, shape: Shape) -> MethodInfo {
    MethodInfo { service: "test.Test", method, shape }
}

/// A test service. Echo returns the request, Count streams the value as many times as the `lease` field says, Chat
/// responds to each message, and Never waits forever.
#[derive(Clone, Default)]
struct Test {
    abandoned: Arc<std::sync::atomic::AtomicUsize>,
    sent: Arc<std::sync::atomic::AtomicUsize>,
}

fn echoed(request: &PutRequest) -> PutResponse {
    let kv = KeyValue { key: request.key.clone(), value: request.value.clone(), ..Default::default() };
    PutResponse { header: None, prev_kv: Some(kv) }
}

struct OnDrop(Arc<std::sync::atomic::AtomicUsize>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
    }
}

impl grpc::Service for Test {
    const METHODS: &'static [MethodInfo] = &[
        method("Echo", Shape::Unary),
        method("Count", Shape::ServerStream),
        method("Chat", Shape::Bidi),
        method("Never", Shape::Unary),
    ];

    fn grpc(self: &Rc<Self>, call: Call) {
        match call.path() {
            ECHO => call.unary(MethodId(0), async |request: PutRequest, context: CallContext| {
                if request.key == "fail" {
                    return Err(Status::new(Code::DataLoss, "50% lost\n"));
                }
                assert!(context.peer.address.is_some());
                Ok(echoed(&request))
            }),
            COUNT => {
                let sent = self.sent.clone();
                call.server_stream(
                    MethodId(1),
                    async move |request: PutRequest, _, responses: &mut Responses| {
                        for _ in 0..request.lease {
                            responses.send(&echoed(&request)).await?;
                            sent.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                        }
                        match &request.key[..] {
                            b"fail" => Err(Status::new(Code::Aborted, "counted enough")),
                            _ => Ok(()),
                        }
                    },
                )
            }
            CHAT => call.bidi(
                MethodId(2),
                async |mut requests: Requests<WatchRequest>, _, responses: &mut Responses| {
                    let mut count = 0;
                    while let Some(request) = requests.next().await {
                        request?;
                        count += 1;
                        responses.send(&WatchResponse { watch_id: count, ..Default::default() }).await?;
                    }
                    Ok(())
                },
            ),
            NEVER => {
                let guard = OnDrop(self.abandoned.clone());
                call.unary_cancelable(MethodId(3), async move |_: PutRequest, _| {
                    let _guard = guard;
                    std::future::pending::<Result<PutResponse, Status>>().await
                })
            }
            _ => call.refuse_unknown(|service| service == "test.Test"),
        }
    }

    async fn http(
        self: Rc<Self>,
        request: Request<api::grpc::RequestBody>,
        _: grpc::Caller,
    ) -> Response<HttpBody> {
        let text = format!("{} {}\n", request.method(), request.uri().path());
        Response::new(Full::from(text).boxed_unsync())
    }
}

struct Fixture {
    workers: Arc<Workers>,
    serving: Serving,
    service: Test,
}

fn start_with(options: Options) -> Fixture {
    let workers = Arc::new(Workers::start(2, "test").unwrap());
    let listener = Listener::tcp("127.0.0.1:0".parse().unwrap()).unwrap();
    let service = Test::default();
    let serving = grpc::serve(&workers, listener, options, service.clone()).unwrap();
    Fixture { workers, serving, service }
}

fn start() -> Fixture {
    start_with(Options::default())
}

impl Fixture {
    fn address(&self) -> SocketAddr {
        self.serving.local_addr().unwrap()
    }
}

fn put(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value: value.into(), ..Default::default() }
}

#[tokio::test]
async fn unary_calls_answer() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let answer = client.unary(ECHO, &put("k", "v")).await;
    assert_eq!(answer.http_status, 200);
    assert_eq!(answer.headers["content-type"], "application/grpc");
    assert_eq!(answer.only::<PutResponse>().prev_kv.unwrap().value, "v");

    let answer = client.unary(ECHO, &put("fail", "")).await;
    assert_eq!((answer.code(), answer.text()), (15, "50%25 lost%0A".to_owned()));
    assert!(answer.trailers.is_empty(), "an early failure is a trailers-only answer");

    WAIT.until("the calls are counted", async || {
        let echo = fixture.serving.metrics().snapshot()[0];
        (echo.started, echo.received, echo.sent, echo.handled[0], echo.handled[15]) == (2, 2, 2, 1, 1)
    })
    .await;
}

#[tokio::test]
async fn large_messages_cross_frames_both_ways() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let value = Bytes::from(vec![7; 1_500_000]);
    let message = frame(&put("k", value.clone()));
    let answer = client.call(request(ECHO), vec![message.clone()]).await;
    assert_eq!(answer.only::<PutResponse>().prev_kv.unwrap().value, value);
    // Send the same message in odd-sized pieces, which also split its prefix.
    let mut rest = message;
    let mut pieces = vec![rest.split_to(1), rest.split_to(3), rest.split_to(2)];
    while !rest.is_empty() {
        pieces.push(rest.split_to(9_999.min(rest.len())));
    }
    let answer = client.call(request(ECHO), pieces).await;
    assert_eq!(answer.only::<PutResponse>().prev_kv.unwrap().value, value);
}

#[tokio::test]
async fn broken_calls_get_upstreams_texts() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let good = || vec![frame(&put("k", "v"))];
    let gzip = |bytes: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        raw_frame(1, &encoder.finish().unwrap())
    };
    let head = || request(ECHO);
    let bare = |path: &str| Request::post(format!("http://test{path}"));
    let cases = vec![
        (
            head(),
            vec![raw_frame(0, &vec![0; 2_097_153])],
            200,
            8,
            "grpc: received message larger than max (2097153 vs. 2097152)",
        ),
        (head(), vec![raw_frame(0, b"\xff\xff")], 200, 13, "grpc: error unmarshalling request: "),
        (
            head(),
            vec![raw_frame(1, b"x")],
            200,
            13,
            "grpc: compressed flag set with identity or empty encoding",
        ),
        (head(), vec![raw_frame(9, b"x")], 200, 13, "grpc: received unexpected payload format 9"),
        (head(), vec![Bytes::from_static(b"\0\0\0\0\x05ab")], 200, 13, "unexpected EOF"),
        (head(), vec![], 200, 13, "unexpected EOF"),
        (
            head().header("grpc-encoding", "deflate"),
            good(),
            200,
            12,
            "grpc: Decompressor is not installed for grpc-encoding \"deflate\"",
        ),
        (
            head().header("grpc-encoding", "gzip"),
            vec![gzip(&vec![0; 2_097_153])],
            200,
            8,
            "grpc: received message after decompression larger than max 2097152",
        ),
        (
            head().header("grpc-encoding", "gzip"),
            vec![raw_frame(1, b"junk")],
            200,
            13,
            "grpc: failed to read decompressed data: ",
        ),
        (
            head().header("grpc-timeout", "5x"),
            good(),
            400,
            13,
            "malformed grpc-timeout: transport: timeout unit is not recognized: \"5x\"",
        ),
        (
            head().method("GET"),
            good(),
            405,
            13,
            "Received a HEADERS frame with :method \"GET\" which should be POST",
        ),
        (
            bare(ECHO).header("content-type", "text/plain"),
            good(),
            415,
            3,
            "invalid gRPC request content-type \"text/plain\"",
        ),
        (
            bare(ECHO).header("content-type", "application/grpcx"),
            good(),
            415,
            3,
            "invalid gRPC request content-type \"application/grpcx\"",
        ),
        (bare(ECHO), good(), 415, 3, "invalid gRPC request content-type \"\""),
        (request("/test.Test/Nothing"), good(), 200, 12, "unknown method Nothing for service test.Test"),
        (request("/other.Service/X"), good(), 200, 12, "unknown service other.Service"),
        (request("/nonsense"), good(), 200, 12, "malformed method name: \"/nonsense\""),
    ];
    for (head, pieces, http_status, code, text) in cases {
        let answer = client.call(head, pieces).await;
        assert_eq!((answer.http_status.as_u16(), answer.code()), (http_status, code), "{text}");
        assert!(answer.text().starts_with(text), "{:?} against {text:?}", answer.text());
    }
    let answer = client.call(head().header("grpc-encoding", "gzip"), vec![gzip(&[])]).await;
    assert_eq!(answer.only::<PutResponse>(), echoed(&PutRequest::default()));
    let answer = client.call(bare(ECHO).header("content-type", "application/grpc+proto"), good()).await;
    assert_eq!(answer.code(), 0);
}

#[tokio::test]
async fn deadlines_and_cancellation_end_a_handler() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let abandoned = || fixture.service.abandoned.load(std::sync::atomic::Ordering::SeqCst);
    let answer = client.call(request(NEVER).header("grpc-timeout", "20m"), vec![frame(&put("", ""))]).await;
    assert_eq!((answer.code(), answer.text()), (4, "context deadline exceeded".to_owned()));
    WAIT.until("the handler is dropped at the deadline", async || abandoned() == 1).await;

    // If the deadline has passed when the call arrives, the handler does not run.
    for (path, counted) in [(ECHO, 0), (CHAT, 2)] {
        let answer = client.call(request(path).header("grpc-timeout", "0n"), vec![frame(&put("", ""))]).await;
        assert_eq!((answer.code(), answer.text()), (4, "context deadline exceeded".to_owned()));
        WAIT.until("the call is counted", async || {
            let method = fixture.serving.metrics().snapshot()[counted];
            (method.started, method.received, method.handled[4]) == (1, 0, 1)
        })
        .await;
    }

    let mut send = client.send.clone().ready().await.unwrap();
    let (response, mut body) = send.send_request(request(NEVER).body(()).unwrap(), false).unwrap();
    body.send_data(frame(&put("", "")), true).unwrap();
    WAIT.until("the call has begun", async || fixture.serving.metrics().snapshot()[3].received == 2).await;
    body.send_reset(h2::Reason::CANCEL);
    drop(response);
    WAIT.until("the handler is dropped with the call", async || abandoned() == 2).await;
}

#[tokio::test]
async fn streams_end_with_their_status() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let answer = client.unary(COUNT, &PutRequest { lease: 3, ..put("k", "v") }).await;
    assert_eq!((answer.messages.len(), answer.code()), (3, 0));
    let answer = client.unary(COUNT, &PutRequest { lease: 2, ..put("fail", "v") }).await;
    assert_eq!((answer.messages.len(), answer.code(), answer.text()), (2, 10, "counted enough".into()));
    let answer = client.unary(COUNT, &put("k", "")).await;
    assert_eq!((answer.messages.len(), answer.code()), (0, 0));
}

/// A client that creates thousands of watches at once sends a burst of small frames. etcd accepts that, whereas `h2`
/// would close the connection.
#[tokio::test]
async fn ten_thousand_small_messages_may_be_pipelined() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let mut send = client.send.clone().ready().await.unwrap();
    let (response, mut body) = send.send_request(request(CHAT).body(()).unwrap(), false).unwrap();
    for number in 0..10_000 {
        body.send_data(frame(&WatchRequest::default()), number == 9_999).unwrap();
    }
    let answer = within(collect(within(response).await.unwrap())).await.unwrap();
    assert_eq!((answer.messages.len(), answer.code()), (10_000, 0));
}

#[tokio::test]
async fn thousands_of_streams_share_a_connection() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let mut streams = Vec::new();
    for _ in 0..5_000 {
        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) = send.send_request(request(CHAT).body(()).unwrap(), false).unwrap();
        body.send_data(frame(&WatchRequest::default()), false).unwrap();
        streams.push((response, body));
    }
    let mut open = Vec::new();
    for (response, body) in streams {
        let mut incoming = Incoming::new(within(response).await.unwrap().into_body());
        assert_eq!(incoming.next::<WatchResponse>().await.unwrap().watch_id, 1);
        open.push((incoming, body));
    }
    assert_eq!(client.unary(ECHO, &put("k", "v")).await.code(), 0);
    drop(open);
    WAIT.until("all streams end", async || {
        fixture.serving.metrics().snapshot()[2].handled.iter().sum::<u64>() == 5_000
    })
    .await;
}

/// A client that does not read blocks its own stream, and the server buffers only a bounded amount for it.
#[tokio::test]
async fn a_slow_reader_costs_bounded_memory() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let mut send = client.send.clone().ready().await.unwrap();
    let (response, mut body) = send.send_request(request(COUNT).body(()).unwrap(), false).unwrap();
    let wanted = PutRequest { lease: 1_000_000, ..put("k", vec![1; 1024]) };
    body.send_data(frame(&wanted), true).unwrap();
    let mut stalled = within(response).await.unwrap().into_body();
    let sent = || fixture.service.sent.load(std::sync::atomic::Ordering::SeqCst);
    // The server may not send more than HTTP/2's initial window.
    WAIT.until("the window is full", async || stalled.flow_control().used_capacity() == 65_535).await;
    // Other clients are still served.
    assert_eq!(Client::connect(fixture.address()).await.unary(ECHO, &put("k", "v")).await.code(), 0);
    assert!((32..2_000).contains(&sent()), "{} KiB went out unread", sent());
    drop(stalled);
    drop(body);
    WAIT.until("the stream ends", async || fixture.serving.metrics().snapshot()[1].handled[1] == 1).await;
}

async fn raw_exchange(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    // A connection reset is as good as EOF here.
    let _ = within(socket.read_to_end(&mut answer)).await;
    answer
}

#[tokio::test]
async fn both_protocols_and_garbage_share_the_port() {
    let fixture = start();
    let address = fixture.address();
    let answer = raw_exchange(address, b"GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    let answer = String::from_utf8(answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("GET /health\n"), "{answer}");

    // Proxies in front of a member may add many headers.
    let lines: String = (0..300).map(|number| format!("x-{number}: 1\r\n")).collect();
    let request = format!("GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{lines}\r\n");
    let answer = raw_exchange(address, request.as_bytes()).await;
    assert!(answer.starts_with(b"HTTP/1.1 200 OK\r\n"), "{}", String::from_utf8_lossy(&answer));

    let garbage = raw_exchange(address, &[0x16, 3, 1, 0, 200, 1, 0, 0, 0xff, b'\n', b'\r', b'\n']).await;
    assert!(garbage.starts_with(b"HTTP/1.1 400 "), "{garbage:?}");
    assert!(
        raw_exchange(address, b"PRI * HTTP/1.1\r\nconnection: close\r\n\r\n").await.starts_with(b"HTTP/1.1 ")
    );

    // Send the preface followed by invalid frames, such as an oversized frame or a SETTINGS frame of the wrong length.
    for junk in [&b"\xff\xff\xff\0\0\0\0\0\0junk"[..], b"\0\0\x05\x04\0\0\0\0\0abcde", b"\0\0\0\0\0\0\0\0\0"]
    {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        bytes.extend_from_slice(junk);
        raw_exchange(address, &bytes).await;
    }
    drop(TcpStream::connect(address).await.unwrap());
    assert_eq!(Client::connect(address).await.unary(ECHO, &put("k", "v")).await.code(), 0);
    WAIT.until("broken connections go away", async || fixture.serving.connections() == 0).await;
}

#[tokio::test]
async fn a_listener_can_offer_one_protocol_only() {
    let http = b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let grpc_only = start_with(Options { protocols: Protocols::Grpc, ..Default::default() });
    assert_eq!(raw_exchange(grpc_only.address(), http).await, b"");
    assert_eq!(Client::connect(grpc_only.address()).await.unary(ECHO, &put("k", "v")).await.code(), 0);
    let http_only = start_with(Options { protocols: Protocols::Http, ..Default::default() });
    assert!(!raw_exchange(http_only.address(), http).await.is_empty());
    assert_eq!(raw_exchange(http_only.address(), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await, b"");
}

#[tokio::test]
async fn connections_are_limited() {
    let fixture = start_with(Options { max_connections: 1, ..Default::default() });
    let first = Client::connect(fixture.address()).await;
    let mut send = first.send.clone().ready().await.unwrap();
    let (response, mut body) = send.send_request(request(CHAT).body(()).unwrap(), false).unwrap();
    body.send_data(frame(&WatchRequest::default()), false).unwrap();
    let mut chat = Incoming::new(within(response).await.unwrap().into_body());
    chat.next::<WatchResponse>().await.unwrap();

    // The second connection waits until the first one closes, however long that stays active.
    let second = Client::over(TcpStream::connect(fixture.address()).await.unwrap()).await;
    for _ in 0..1000 {
        body.send_data(frame(&WatchRequest::default()), false).unwrap();
        chat.next::<WatchResponse>().await.unwrap();
        assert_eq!(fixture.serving.connections(), 1);
    }
    drop((first, send, chat, body));
    assert_eq!(second.unary(ECHO, &put("k", "v")).await.code(), 0);
}

#[tokio::test]
async fn streams_are_limited() {
    let open = |stream: u8| {
        let head = b"\x83\x86\x04\x0f/test.Test/Chat\x0f\x10\x10application/grpc";
        [&[0, 0, head.len() as u8, 1, 4, 0, 0, 0, stream], &head[..]].concat()
    };
    let bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0", &open(1)[..], &open(3)].concat();
    let refused = b"\0\0\x04\x03\0\0\0\0\x03\0\0\0\x07";
    let fixture = start_with(Options { max_concurrent_streams: 1, ..Default::default() });
    let mut socket = TcpStream::connect(fixture.address()).await.unwrap();
    socket.write_all(&bytes).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(refused) {
        answer.push(within(socket.read_u8()).await.expect("the connection must stay open"));
    }
    // Zero means unlimited.
    let fixture = start_with(Options { max_concurrent_streams: 0, ..Default::default() });
    assert_eq!(Client::connect(fixture.address()).await.unary(ECHO, &put("k", "v")).await.code(), 0);
}

#[tokio::test]
async fn stopping_waits_for_unary_calls_and_not_for_streams() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let stream = Client::connect(fixture.address()).await;
    let mut send = stream.send.clone().ready().await.unwrap();
    let (response, mut body) = send.send_request(request(CHAT).body(()).unwrap(), false).unwrap();
    body.send_data(frame(&WatchRequest::default()), false).unwrap();
    let mut incoming = within(response).await.unwrap().into_body();
    within(incoming.data()).await.unwrap().unwrap();

    let slow = async {
        client.try_call(request(NEVER).header("grpc-timeout", "300m"), vec![frame(&put("", ""))]).await
    };
    let stop = async {
        WAIT.until("the slow call runs", async || fixture.serving.metrics().snapshot()[3].received == 1)
            .await;
        fixture.serving.shutdown(TEST_TIMEOUT).await;
        assert_eq!(fixture.serving.connections(), 0);
    };
    let (answer, ()) = within(async { tokio::join!(slow, stop) }).await;
    assert_eq!(answer.unwrap().code(), 4, "the call must be allowed to finish");
    assert!(TcpStream::connect(fixture.address()).await.is_err(), "the listener is closed");
    while let Some(Ok(_)) = within(incoming.data()).await {}
    // Other listeners on the same workers are not affected.
    let listener = Listener::tcp("127.0.0.1:0".parse().unwrap()).unwrap();
    let next = grpc::serve(&fixture.workers, listener, Options::default(), fixture.service.clone()).unwrap();
    let client = Client::connect(next.local_addr().unwrap()).await;
    assert_eq!(client.unary(ECHO, &put("k", "v")).await.code(), 0);
}

#[tokio::test]
async fn a_silent_peer_is_pinged_and_dropped() {
    let interval = Duration::from_millis(20);
    let ping_timeout = Duration::from_secs(2);
    let options =
        Options { keepalive_interval: interval, keepalive_timeout: ping_timeout, ..Default::default() };
    let fixture = start_with(options);
    // This client sends the preface and an empty SETTINGS frame, and then never answers a ping.
    let mut socket = TcpStream::connect(fixture.address()).await.unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut answer = Vec::new();
    let _ = within(socket.read_to_end(&mut answer)).await;
    assert!(!answer.is_empty());
    // A client that answers is pinged repeatedly and stays connected.
    let mut socket = TcpStream::connect(fixture.address()).await.unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut pings = 0;
    while pings < 10 {
        let mut head = [0; 9];
        within(socket.read_exact(&mut head)).await.unwrap();
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        within(socket.read_exact(&mut payload)).await.unwrap();
        let (ping, acknowledged) = (head[3] == 6, head[4] & 1 == 1);
        if ping && !acknowledged {
            pings += 1;
            head[4] |= 1;
            socket.write_all(&[&head[..], &payload].concat()).await.unwrap();
        }
    }
}

/// Sends the preface and SETTINGS on an in-memory connection, and then runs `client` on it. This allows a paused clock.
async fn in_memory<T>(client: impl AsyncFnOnce(DuplexStream) -> T) -> T {
    let work = async {
        let (mut near, far) = tokio::io::duplex(16 << 10);
        tokio::task::spawn_local(async move {
            let metrics = Metrics::new(Test::METHODS);
            grpc::serve_io(far, Peer::default(), Rc::new(Test::default()), &Options::default(), &metrics)
                .await;
        });
        near.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        client(near).await
    };
    tokio::task::LocalSet::new().run_until(work).await
}

/// Sends a ping. Returns whether the reply came before the connection was closed.
async fn ping(socket: &mut DuplexStream, payload: [u8; 8]) -> bool {
    let reply = [&b"\0\0\x08\x06\x01\0\0\0\0"[..], &payload].concat();
    let exchange = async {
        socket.write_all(&[&b"\0\0\x08\x06\0\0\0\0\0"[..], &payload].concat()).await?;
        let mut received = Vec::new();
        while !received.ends_with(&reply) {
            received.push(socket.read_u8().await?);
        }
        std::io::Result::Ok(())
    };
    within(exchange).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn idle_connections_may_be_pinged_at_the_minimum_interval() {
    // The default minimum is 5 seconds. The fourth early ping is answered, and the connection is then closed.
    for (seconds, expected) in [(5, 20), (6, 20), (30, 20), (300, 20), (4, 4)] {
        let answered = in_memory(async |mut socket| {
            let mut answered = 0;
            while answered < 20 && ping(&mut socket, [0; 8]).await {
                answered += 1;
                tokio::time::sleep(Duration::from_secs(seconds)).await;
            }
            answered
        });
        assert_eq!(answered.await, expected, "every {seconds} s");
    }
}

/// Starting with the tenth BDP ping of a gRPC-Go client, the reply waits for data, which an idle connection never has.
#[tokio::test(start_paused = true)]
async fn a_delayed_ping_reply_is_sent_on_an_idle_connection() {
    in_memory(async |mut socket| {
        for number in 1..=12 {
            let sent = tokio::time::Instant::now();
            assert!(ping(&mut socket, [2, 4, 16, 16, 9, 14, 7, 7]).await);
            assert_eq!(sent.elapsed().as_secs(), if number < 10 { 0 } else { 5 }, "ping {number}");
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
    })
    .await;
}

/// One byte of a request can refer to a long value in the HPACK table.
#[tokio::test]
async fn errors_do_not_repeat_long_header_values() {
    let fixture = start();
    let client = Client::connect(fixture.address()).await;
    let long = "x".repeat(4000);
    for head in [
        request(&format!("/{long}/Method")),
        request(ECHO).header("grpc-encoding", &long),
        request(ECHO).header("grpc-timeout", &long),
        request(ECHO).method(long.as_str()),
        Request::post("http://test/a/b").header("content-type", &long),
    ] {
        let text = client.call(head, Vec::new()).await.text();
        assert!(text.contains("xxxx") && text.len() < 400, "{text}");
    }
}

/// A slow reader receives the ping only after all the data that it has not read yet.
#[tokio::test]
async fn a_slow_reader_is_not_disconnected() {
    let (interval, ping_timeout) = (Duration::from_millis(20), Duration::from_secs(2));
    let options =
        Options { keepalive_interval: interval, keepalive_timeout: ping_timeout, ..Default::default() };
    let fixture = start_with(options);
    let mut socket = TcpStream::connect(fixture.address()).await.unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut pace = tokio::time::interval(ping_timeout / 10);
    for _ in 0..30 {
        pace.tick().await;
        // Enlarge the window by one byte.
        socket.write_all(b"\0\0\x04\x08\0\0\0\0\0\0\0\0\x01").await.unwrap();
    }
    socket.write_all(b"\0\0\x08\x06\0\0\0\0\0mine....").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"mine....") {
        answer.push(within(socket.read_u8()).await.expect("the connection must stay open"));
    }
}

#[tokio::test]
async fn http1_requests_may_be_pipelined() {
    let fixture = start();
    let bytes = b"GET /a HTTP/1.1\r\nhost: x\r\n\r\nGET /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let answer = String::from_utf8(raw_exchange(fixture.address(), bytes).await).unwrap();
    assert_eq!(answer.matches("HTTP/1.1 200 OK").count(), 2);
    let (first, second) = answer.split_once("GET /a\n").expect("the first answer");
    assert!(!first.contains("GET /b") && second.ends_with("GET /b\n"), "{answer}");
}

/// Proxies keep idle connections for hours. Only a client that stalls in the middle of its headers is disconnected.
#[tokio::test(start_paused = true)]
async fn http1_may_be_silent_between_requests() {
    let (mut near, far) = tokio::io::duplex(1 << 16);
    let talk = async {
        tokio::task::spawn_local(async move {
            let (service, metrics) = (Rc::new(Test::default()), Metrics::new(Test::METHODS));
            grpc::serve_io(far, Peer::default(), service, &Options::default(), &metrics).await;
        });
        // One request's body is sent only after its response.
        for (method, body) in [("GET", ""), ("POST", "hello"), ("GET", ""), ("GET", "")] {
            let length = body.len();
            let head = format!("{method} /a HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
            near.write_all(head.as_bytes()).await.unwrap();
            let (mut answer, end) = (Vec::new(), format!("{method} /a\n"));
            while !answer.ends_with(end.as_bytes()) {
                answer.push(near.read_u8().await.expect("the connection must stay open"));
            }
            near.write_all(body.as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_secs(3600)).await;
        }
        near.write_all(b"GET /a HTTP/1.1\r\nho").await.unwrap();
        let end = tokio::time::timeout(Duration::from_secs(301), near.read_to_end(&mut Vec::new())).await;
        end.expect("the connection ends").unwrap();
    };
    tokio::task::LocalSet::new().run_until(talk).await;
}
