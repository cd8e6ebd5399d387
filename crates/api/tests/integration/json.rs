//! Tests the JSON gateway on an in-memory member: calls, limits, streams, WebSocket, and disabling the gateway.

mod budget;
use api::member::Config;
use proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use types::CompatVersion;

use crate::support::member::{Fixture, start, start_as, start_with};
use crate::support::{WAIT, within};

struct Page {
    status: u16,
    head: String,
    body: String,
}

async fn connect(fixture: &Fixture) -> TcpStream {
    TcpStream::connect(fixture.serving.local_addr().unwrap()).await.unwrap()
}

/// Reads until `end` has been received.
async fn read_until(socket: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(char::from(within(socket.read_u8()).await.unwrap()));
    }
    text
}

async fn post(fixture: &Fixture, path: &str, headers: &str, body: &str) -> Page {
    let mut socket = connect(fixture).await;
    let length = body.len();
    let text = format!(
        "POST {path} HTTP/1.1\r\nhost: h\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    );
    socket.write_all(text.as_bytes()).await.unwrap();
    let mut answer = String::new();
    within(socket.read_to_string(&mut answer)).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Page { status, head: head.to_owned(), body: body.to_owned() }
}

#[tokio::test]
async fn calls_pass_the_same_checks() {
    let fixture = start();
    let put = post(&fixture, "/v3/kv/put", "", r#"{"key":"YQ==","value":"MQ=="}"#).await;
    assert_eq!(put.status, 200, "{}", put.body);
    assert!(put.head.contains("Content-Type: application/json"));
    assert!(put.head.contains("Grpc-Metadata-Content-Type: application/grpc"));
    let range = post(&fixture, "/v3beta/kv/range", "", r#"{"key":"YQ=="}"#).await;
    assert!(range.body.contains(r#""value":"MQ=="}],"count":"1"}"#), "{}", range.body);
    let refused = post(&fixture, "/v3/kv/put", "", "{}").await;
    let text = r#"{"code":3,"message":"etcdserver: key is not provided"}"#;
    assert_eq!((refused.status, refused.body.as_str()), (400, text));
    fixture.member.raft.lock().leader = None;
    let header = "grpc-metadata-hasleader: true\r\n";
    let refused = post(&fixture, "/v3/kv/range", header, r#"{"key":"YQ=="}"#).await;
    assert_eq!(
        (refused.status, refused.body.as_str()),
        (503, r#"{"code":14,"message":"etcdserver: no leader"}"#)
    );
}

/// Patroni and other clients read the field `error`, which etcd's gateway sends up to 3.5.
#[tokio::test]
async fn older_releases_have_other_errors() {
    let fixture = start_as(CompatVersion::V3_5);
    let check = async |path: &str, body: &str, status: u16, text: &str| {
        let page = post(&fixture, path, "", body).await;
        assert_eq!((page.status, page.body.as_str()), (status, text), "{path} {body}");
    };
    let empty =
        r#"{"error":"etcdserver: key is not provided","code":3,"message":"etcdserver: key is not provided"}"#;
    check("/v3/kv/put", "{}", 400, empty).await;
    check("/v3/nosuch", "{}", 404, "Not Found\n").await;
    let form = "content-type: application/x-www-form-urlencoded\r\nx-http-method-override: PUT\r\n";
    let page = post(&fixture, "/v3/kv/put", form, "{}").await;
    assert_eq!((page.status, page.body.as_str()), (405, "Method Not Allowed\n"));
    let lost = r#"{"error":"etcdserver: requested lease not found","code":5,"message":"etcdserver: requested lease not found"}"#;
    check("/v3/lease/revoke", r#"{"ID":5}"#, 404, lost).await;
}

#[tokio::test]
async fn a_body_without_end_is_refused() {
    let fixture = start();
    let mut socket = connect(&fixture).await;
    socket
        .write_all(b"POST /v3/kv/put HTTP/1.1\r\nhost: h\r\ncontent-length: 99999999999\r\n\r\n{\"key\":\"")
        .await
        .unwrap();
    let (mut reader, mut writer) = socket.into_split();
    let sending = tokio::spawn(async move { while writer.write_all(&[b'A'; 1 << 16]).await.is_ok() {} });
    let mut start = [0; 12];
    within(reader.read_exact(&mut start)).await.unwrap();
    assert_eq!(&start, b"HTTP/1.1 429");
    drop(reader);
    within(sending).await.unwrap();
}

#[tokio::test]
async fn streams_end_with_their_client_and_with_the_server() {
    let fixture = start();
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let open = async || {
        let mut socket = connect(&fixture).await;
        let text =
            format!("POST /v3/watch HTTP/1.1\r\nhost: h\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        socket.write_all(text.as_bytes()).await.unwrap();
        let head = read_until(&mut socket, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("Transfer-Encoding: chunked"), "{head}");
        let line = read_until(&mut socket, "}\n").await;
        assert!(line.contains(r#""created":true"#), "{line}");
        socket
    };
    drop(open().await);
    let mut socket = open().await;
    let stopping = fixture.serving.shutdown(std::time::Duration::from_secs(60));
    within(stopping).await;
    let mut rest = String::new();
    within(socket.read_to_string(&mut rest)).await.unwrap();
    assert!(rest.ends_with(&format!("{STOPPED}\n\r\n0\r\n\r\n")), "{rest}");
}

const STOPPED: &str = r#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#;

/// Starts a shutdown, and waits until it has reached the connections.
async fn begin_to_stop(fixture: &Fixture) -> tokio::task::JoinHandle<()> {
    let mut idle = connect(fixture).await;
    idle.write_all(b"POST /v3/maintenance/status HTTP/1.1\r\nhost: h\r\ncontent-length: 2\r\n\r\n{}")
        .await
        .unwrap();
    read_until(&mut idle, "\r\n\r\n").await;

    let serving = fixture.serving.clone();
    let stopping = tokio::spawn(async move { serving.shutdown(std::time::Duration::from_secs(60)).await });
    within(idle.read_to_end(&mut Vec::new())).await.unwrap();
    stopping
}

/// A renewal was answered with `context canceled`, after which Patroni shut down its primary.
#[tokio::test]
async fn a_stopping_member_finishes_a_renewal() {
    let fixture = start();
    post(&fixture, "/v3/lease/grant", "", r#"{"ID":7,"TTL":60}"#).await;
    let barrier = fixture.member.renewals.get_or_init(|| tokio::sync::Barrier::new(2));
    let stop_meanwhile = async {
        let has_begun = async || fixture.member.clients.lock().contains_key("Stream unknown");
        WAIT.until("the renewal has begun", has_begun).await;
        let stopping = begin_to_stop(&fixture).await;
        within(barrier.wait()).await;
        within(stopping).await.unwrap();
    };

    let (renewal, ()) =
        tokio::join!(post(&fixture, "/v3/lease/keepalive", "", r#"{"ID":7}"#), stop_meanwhile);

    assert_eq!(renewal.status, 200, "{}", renewal.body);
    assert!(renewal.body.contains(r#""TTL":"60""#) && !renewal.body.contains("error"), "{}", renewal.body);
}

#[tokio::test]
async fn a_stopping_member_interrupts_renewals_that_have_no_end() {
    let fixture = start();
    let mut socket = connect(&fixture).await;
    let head = "POST /v3/lease/keepalive HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n";
    socket.write_all(format!("{head}8\r\n{{\"ID\":7}}\r\n").as_bytes()).await.unwrap();
    read_until(&mut socket, "}\n").await;

    let stopping = begin_to_stop(&fixture).await;

    assert!(read_until(&mut socket, "}\n").await.contains(STOPPED));
    drop(socket);
    within(stopping).await.unwrap();
}

/// The download used to end early, with status 200 and no error.
#[tokio::test]
async fn a_stopping_member_finishes_a_snapshot() {
    let fixture = start();
    for number in 0..8 {
        let put =
            pb::PutRequest { key: vec![number].into(), value: vec![7; 1 << 20].into(), ..Default::default() };
        fixture.member.apply(pb::InternalRaftRequest { put: Some(put), ..Default::default() }).unwrap();
    }
    let mut socket = connect(&fixture).await;
    socket
        .write_all(b"POST /v3/maintenance/snapshot HTTP/1.1\r\nhost: h\r\ncontent-length: 2\r\n\r\n{}")
        .await
        .unwrap();
    read_until(&mut socket, "\r\n\r\n").await;

    let stopping = begin_to_stop(&fixture).await;
    let mut body = String::new();
    within(socket.read_to_string(&mut body)).await.unwrap();

    assert!(body.len() > 8 << 20 && body.ends_with("\r\n0\r\n\r\n") && !body.contains(r#""error""#));
    within(stopping).await.unwrap();
}

/// Regression test: after an invalid message, the server used to miss the client's disconnect.
#[tokio::test]
async fn a_stream_with_a_wrong_message_ends_with_its_client() {
    let fixture = start();
    let mut socket = connect(&fixture).await;
    let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
    let head = "POST /v3/watch HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n";
    let first = chunk(r#"{"create_request":{"key":"YQ=="}}"#);
    socket.write_all(format!("{head}{first}").as_bytes()).await.unwrap();
    let line = read_until(&mut socket, "}\n").await;
    assert!(line.contains(r#""created":true"#), "{line}");
    socket.write_all(chunk(r#"{"create_request":5}"#).as_bytes()).await.unwrap();
    // The existing watch keeps working.
    put(&fixture).await;
    let line = read_until(&mut socket, "}\n").await;
    assert!(line.contains(r#""events":"#), "{line}");
    drop(socket);
    gone(&fixture).await;
}

async fn put(fixture: &Fixture) {
    let put = post(fixture, "/v3/kv/put", "", r#"{"key":"YQ==","value":"MQ=="}"#).await;
    assert_eq!(put.status, 200, "{}", put.body);
}

/// Waits until all connections have closed.
async fn gone(fixture: &Fixture) {
    within(async {
        while fixture.serving.connections() > 0 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Regression test: the connection used to be reset after the error response, so the client could lose that response.
#[tokio::test]
async fn a_refused_body_may_come_to_its_end() {
    let fixture = start();
    let mut socket = connect(&fixture).await;
    let rest = vec![b' '; 200 << 10];
    for path in ["/v3/kv/put", "/v3/nosuch", "/nosuch"] {
        let length = rest.len() + 4;
        let head = format!("POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: {length}\r\n\r\nnope");
        socket.write_all(head.as_bytes()).await.unwrap();
        let head = read_until(&mut socket, "\r\n\r\n").await;
        let status = if path == "/v3/kv/put" { "400" } else { "404" };
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {head}");
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
        within(socket.read_exact(&mut vec![0; length.parse().unwrap()])).await.unwrap();
        socket.write_all(&rest).await.unwrap();
    }
    // If the body is too large to drain, the response arrives and the connection is then closed.
    let head = "POST /v3/kv/put HTTP/1.1\r\nhost: h\r\ncontent-length: 99999999\r\n\r\nnope";
    socket.write_all(head.as_bytes()).await.unwrap();
    let (mut reader, mut writer) = socket.into_split();
    let sending = tokio::spawn(async move { while writer.write_all(&[b' '; 1 << 16]).await.is_ok() {} });
    let mut start = [0; 12];
    within(reader.read_exact(&mut start)).await.unwrap();
    assert_eq!(&start, b"HTTP/1.1 400");
    within(sending).await.unwrap();
    gone(&fixture).await;
}

#[tokio::test]
async fn it_can_be_turned_off() {
    let fixture = start_with(Config::default(), |http| http.json_gateway = false);
    let page = post(&fixture, "/v3/kv/range", "", "{}").await;
    assert_eq!((page.status, page.body.as_str()), (404, "404 page not found\n"));
}

/// A client that had timed out stayed in the queue for two seconds, and could get the lock meanwhile.
#[tokio::test]
async fn a_contender_leaves_the_queue_when_its_client_closes_the_connection() {
    for path in ["/v3/lock/lock", "/v3/election/campaign", "/v3beta/lock/lock"] {
        let fixture = start();
        let contend = async || {
            let mut socket = connect(&fixture).await;
            let request =
                format!("POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: 15\r\n\r\n{{\"name\":\"YQ==\"}}");
            socket.write_all(request.as_bytes()).await.unwrap();
            socket
        };
        let close = async |mut socket: TcpStream| {
            socket.shutdown().await.unwrap();
            read_until(&mut socket, "}").await
        };
        let has_keys = async |count: usize| {
            let all = post(&fixture, "/v3/kv/range", "", r#"{"key":"AA==","range_end":"AA=="}"#).await;
            all.body.contains(&format!(r#""count":"{count}""#))
        };

        // A call that need not wait is answered, as `nc -N` expects.
        assert!(close(contend().await).await.starts_with("HTTP/1.1 200"), "{path}");

        let waiting = contend().await;
        WAIT.until("the contender is in the queue", async || has_keys(2).await).await;
        assert!(close(waiting).await.contains("context canceled"), "{path}");
        assert!(close(contend().await).await.contains("context canceled"), "{path}");
        WAIT.until("only the holder is left", async || has_keys(1).await).await;
    }
}
