//! A whole connection to the client port, starting with its first byte.
//!
//! ```text
//! mode, content
//!   0 bytes         the raw bytes that the client sends
//!   1 bytes         raw bytes after the HTTP/2 preface and an empty SETTINGS frame
//!   2 steps...      well-formed frames after the preface and SETTINGS:
//!     0 method:u8 headers:u8         opens the next stream with a call of an etcd method;
//!                                    bits of headers: 0 deadline, 1 gzip, 2 require leader,
//!                                    3 unknown path, 4 token
//!     1 message:string               sends a gRPC message on that stream
//!     2 message:string               sends a gRPC message and ends the stream
//!     3 reason:u8                    resets the stream
//!     4 kind:u8 flags:u8 payload:string     sends any frame on that stream
//!     5 bytes:string                 sends raw bytes
//! ```
//!
//! Property: whatever the client sends, the server closes the connection after the client has closed its side.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{Metrics, Options, Peer, serve_io};
use api::http::HttpSide;
use api::services::EtcdService;
use prost::Message as _;
use proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, LocalOptions};

use crate::input::{Input, Output};
use crate::read_only_member::{ReadOnlyMember, member};
use crate::{Seed, websocket_frames};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The time after which a connection counts as hung. It is far longer than any input needs.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let bytes = match input.u8() % 3 {
        0 => input.rest().to_vec(),
        1 => [PREFACE, input.rest()].concat(),
        _ => Frames { bytes: PREFACE.to_vec(), stream: 0 }.all(&mut input),
    };
    let runtime = Builder::new_current_thread().enable_time().build_local(LocalOptions::default());
    runtime.expect("cannot create a runtime").block_on(run_connection(bytes));
}

/// Sends the bytes, closes the client's side, and reads until the server has closed its side too.
async fn run_connection(bytes: Vec<u8>) {
    let (client, server) = tokio::io::duplex(16 << 10);
    let serving = tokio::task::spawn_local(async move {
        let texts = || Box::new(String::new);
        let service = EtcdService::new(member().clone(), Arc::new(HttpSide::new(texts(), texts())));
        let metrics = Metrics::new(EtcdService::<ReadOnlyMember>::methods());
        serve_io(server, Peer::default(), Rc::new(service), &Options::default(), &metrics).await;
    });
    let (mut reader, mut writer) = tokio::io::split(client);
    let sending = async {
        // The server may close the connection at any time.
        let _ = writer.write_all(&bytes).await;
        let _ = writer.shutdown().await;
    };
    let receiving = async {
        let mut sink = Vec::new();
        let _ = reader.read_to_end(&mut sink).await;
    };
    let all = async { tokio::join!(sending, receiving, serving).2 };
    let served =
        tokio::time::timeout(CONNECTION_TIMEOUT, all).await.expect("the server did not close the connection");
    served.expect("the server task panicked");
}

/// Builds well-formed frames.
struct Frames {
    bytes: Vec<u8>,
    /// The ID of the most recently opened stream.
    stream: u32,
}

impl Frames {
    fn all(mut self, input: &mut Input<'_>) -> Vec<u8> {
        while !input.is_empty() {
            match input.u8() % 6 {
                0 => self.open(input.u8(), input.u8()),
                1 => self.message(0, input.string()),
                2 => self.message(END_STREAM, input.string()),
                3 => self.frame(RST_STREAM, 0, &u32::from(input.u8()).to_be_bytes()),
                4 => self.frame(input.u8(), input.u8(), input.string()),
                _ => self.bytes.extend(input.string()),
            }
        }
        self.bytes
    }

    fn frame(&mut self, kind: u8, flags: u8, payload: &[u8]) {
        self.bytes.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        self.bytes.extend([kind, flags]);
        self.bytes.extend(self.stream.to_be_bytes());
        self.bytes.extend(payload);
    }

    fn message(&mut self, flags: u8, message: &[u8]) {
        let framed = [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat();
        self.frame(DATA, flags, &framed);
    }

    fn open(&mut self, method: u8, headers: u8) {
        self.stream = if self.stream == 0 { 1 } else { self.stream + 2 };
        let methods = EtcdService::<ReadOnlyMember>::methods();
        let method = methods[usize::from(method) % methods.len()];
        let path = match headers & 8 {
            0 => format!("/{}/{}", method.service, method.method),
            _ => format!("/{}", method.method),
        };
        // Entries 3 and 6 of the HPACK static table: POST and http. The other fields are sent as plain literals.
        let mut block = vec![0x83, 0x86];
        let fields = [
            (true, ":path", &path[..]),
            (true, ":authority", "localhost"),
            (true, "content-type", "application/grpc"),
            (true, "te", "trailers"),
            (headers & 1 != 0, "grpc-timeout", "1m"),
            (headers & 2 != 0, "grpc-encoding", "gzip"),
            (headers & 4 != 0, "hasleader", "true"),
            (headers & 16 != 0, "token", "t"),
        ];
        for (_, name, value) in fields.iter().filter(|(wanted, ..)| *wanted) {
            block.push(0);
            for text in [name, value] {
                block.push(text.len() as u8);
                block.extend(text.as_bytes());
            }
        }
        self.frame(HEADERS, END_HEADERS, &block);
    }
}

/// One call of each kind, HTTP/1 requests, and connections that end early.
pub fn seeds() -> Vec<Seed> {
    let method = |name: &str| {
        let methods = EtcdService::<ReadOnlyMember>::methods();
        methods.iter().position(|method| method.method == name).unwrap_or_default() as u8
    };
    let range = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let range = range.encode_to_vec();
    let put = pb::PutRequest { key: "k1".into(), value: "v".into(), ..Default::default() }.encode_to_vec();
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let watch =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let watch = watch.encode_to_vec();
    let steps = || Output::default().u8(2);
    let call = |name: &str, headers: u8, message: &[u8]| {
        steps().u8(0).u8(method(name)).u8(headers).u8(2).string(message)
    };
    let mut all_methods = steps();
    for (number, _) in EtcdService::<ReadOnlyMember>::methods().iter().enumerate() {
        all_methods = all_methods.u8(0).u8(number as u8).u8(0).u8(2).string(b"");
    }
    let get = b"\0GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let version = b"\0POST /version HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\nabc";
    let json =
        b"\0POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nGrpc-Timeout: 5S\r\nGrpc-Metadata-Hasleader: true\r\n\
        Origin: http://a\r\nContent-Length: 14\r\n\r\n{\"key\":\"azE=\"}";
    let query = b"\0GET /a/../%68ealth?serializable=true&exclude=NOSPACE HTTP/1.1\r\nHost: a\r\n\r\n\
        GET /readyz?verbose&exclude=%64ata_corruption HTTP/1.1\r\nHost: a\r\n\r\n";
    let upgrade = b"\0GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        Sec-WebSocket-Protocol: Bearer, t\r\nCookie: a=b; token=t\r\n\r\n";
    let message = websocket_frames::frame(0x81, br#"{"create_request":{"key":"azE="}}"#);
    vec![
        ("range", call("Range", 0, &range).0),
        ("put", call("Put", 1, &put).0),
        ("stream", call("RangeStream", 4, &range).0),
        ("status", call("Status", 16, b"").0),
        ("snapshot", call("Snapshot", 0, b"").0),
        ("gzip", call("Range", 2, &range).0),
        ("unknown", call("Range", 8, &range).0),
        ("watch", steps().u8(0).u8(method("Watch")).u8(4).u8(1).string(&watch).u8(1).string(&watch).0),
        ("taken-back", steps().u8(0).u8(method("Watch")).u8(0).u8(1).string(&watch).u8(3).u8(8).0),
        ("lock", call("Lock", 0, b"\x0a\x01a").0),
        ("observe", call("Observe", 0, b"\x0a\x01a").0),
        ("all-methods", all_methods.0),
        ("ping", steps().u8(4).u8(6).u8(0).string(&[0; 8]).0),
        ("http1", get.to_vec()),
        ("http1-body", version.to_vec()),
        ("http1-json", json.to_vec()),
        ("http1-query", query.to_vec()),
        ("websocket", [&upgrade[..], &message].concat()),
        ("preface-only", vec![1]),
        ("half-a-preface", b"\0PRI * HTTP/2.0\r\n".to_vec()),
        ("nothing", vec![0]),
    ]
}
