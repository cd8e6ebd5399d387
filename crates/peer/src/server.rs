//! The HTTP server on the peer port. It accepts connections and routes requests.
//!
//! An idle connection is closed after the read timeout, as upstream etcd members expect. A stream takes over its
//! connection ([`crate::stream_writer`]).
//!
//! **Source**: etcd `server/etcdserver/api/etcdhttp/peer.go`, `rafthttp/http.go`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use prost::Message as _;
use proto::raftpb;
use telemetry::log::Value;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use types::MemberId;

use crate::codec::MAX_MESSAGE_BYTES;
use crate::endpoints;
use crate::identity::{CLUSTER_ID, PEER_URLS, RAFT_TO, SERVER_FROM, SERVER_VERSION, text as header};
use crate::net::{Acceptor, BoxIo, Timed};
use crate::outbox::StreamKind;
use crate::peer::Peer;
use crate::reply::{Reply, empty, not_found, text, typed, wrong_method};
use crate::stream_writer::StreamWriter;
use crate::transport::{Inner, UrlSource};
use crate::{prober, repair, snapshot};

/// The maximum number of concurrent connections per listener. Each peer normally uses four or five, and one more for
/// each lease request that it is forwarding. Those must not keep Raft's connections out.
const MAX_CONNECTIONS: usize = 65_536;
/// The maximum number of concurrent TLS handshakes per listener. Handshakes are limited separately from established
/// connections, so a client that stalls in its handshake cannot affect connected peers and is unlikely to block new
/// peers.
const MAX_HANDSHAKES: usize = 8192;
/// The delay after a failed `accept`, which usually means that the process is out of file descriptors.
pub(crate) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections until the runtime shuts down.
pub(crate) async fn serve(inner: Arc<Inner>, acceptor: Acceptor) {
    inner.shared.log().info("serving peer traffic", &[("address", acceptor.name.clone().into())]);
    let connection_slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let handshake_slots = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    loop {
        // `acquire_owned` fails only on a closed semaphore, and these semaphores are never closed.
        let Ok(handshake_permit) = handshake_slots.clone().acquire_owned().await else { return };
        match acceptor.accept().await {
            Ok(accepted) => {
                let (inner, connection_slots) = (inner.clone(), connection_slots.clone());
                tokio::spawn(async move {
                    let remote = accepted.remote.clone();
                    let Some(io) = accepted.secure().await else { return };
                    let Ok(_permit) = connection_slots.acquire_owned().await else { return };
                    drop(handshake_permit);
                    serve_connection(inner, io, remote).await;
                });
            }
            Err(error) => {
                inner.shared.log().warn(
                    "failed to accept a peer connection",
                    &[("address", acceptor.name.clone().into()), ("error", error.to_string().into())],
                );
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// A valid request for a stream.
struct StreamRequest {
    peer: Arc<Peer>,
    kind: StreamKind,
    version: http::Version,
}

async fn serve_connection(inner: Arc<Inner>, io: BoxIo, remote: String) {
    let config = &inner.shared.config;
    let io: BoxIo = Box::new(Timed::new(io, config.write_timeout));
    let (streams, mut requested) = mpsc::unbounded_channel();
    let service = service_fn(|request| {
        let (inner, remote, streams) = (inner.clone(), remote.clone(), streams.clone());
        async move { Ok::<_, Infallible>(handle(&inner, request, &remote, &streams).await) }
    });
    let mut connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(config.read_timeout)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(io), service);

    let served = tokio::select! {
        served = &mut connection => served.map_err(|error| error.to_string()),
        Some(StreamRequest { peer, kind, version }) = requested.recv() => {
            let io = connection.into_parts().io.into_inner();
            let stream = peer.attach(kind, StreamWriter::new(io, version, kind, &config.identity));
            // Removing a peer ends its streams by dropping it.
            drop(peer);
            stream.run().await.map_err(|error| error.to_string())
        }
    };
    if let Err(error) = served {
        inner.shared.log().debug(
            "peer connection closed with an error",
            &[("remote-addr", remote.clone().into()), ("error", error.into())],
        );
    }
}

async fn handle(
    inner: &Arc<Inner>,
    request: Request<Incoming>,
    remote: &str,
    streams: &mpsc::UnboundedSender<StreamRequest>,
) -> Response<Reply> {
    let path = request.uri().path().to_owned();
    if let Some(version) = inner.shared.config.identity.old_version(request.headers())
        && let Ok(from) = header(request.headers(), &SERVER_FROM).parse()
    {
        inner.shared.handler().report_old_peer(from, version);
    }
    match path.as_str() {
        "/raft" => pipeline(inner, request, remote).await,
        prober::PATH => typed(HeaderValue::from_static("text/plain; charset=utf-8"), prober::response_body()),
        snapshot::PATH => receive_snapshot(inner, request, remote).await,
        repair::DATABASE_PATH | repair::COMPARE_PATH => repair::handle(&inner.shared, request, remote).await,
        _ if path.starts_with("/raft/stream/") => match check_stream(inner, &request) {
            Ok(stream) => {
                // The receiver lives as long as this connection. It takes the connection and drops this future.
                let _ = streams.send(stream);
                std::future::pending().await
            }
            Err(refusal) => with_stream_headers(inner, *refusal),
        },
        _ if path.starts_with("/raft/") => not_found(),
        _ => endpoints::handle(&inner.shared, request).await,
    }
}

/// Handles `POST /raft`, which carries a single message.
async fn pipeline(inner: &Arc<Inner>, request: Request<Incoming>, remote: &str) -> Response<Reply> {
    let mut response = match check_post(inner, &request) {
        Err(refusal) => refusal,
        Ok(()) => take_message(inner, request.into_body(), remote).await,
    };
    add_cluster_id(inner, response.headers_mut());
    response
}

async fn take_message(inner: &Inner, body: Incoming, remote: &str) -> Response<Reply> {
    let shared = &inner.shared;
    let refuse = |line: &str, error: &dyn std::fmt::Display, reason: &str| {
        shared
            .log()
            .warn(line, &[("local-member-id", shared.id().into()), ("error", error.to_string().into())]);
        shared.metrics.request_failed(remote);
        text(StatusCode::BAD_REQUEST, reason)
    };
    let read_timeout = shared.config.read_timeout;
    let bytes = match read_whole(body, MAX_MESSAGE_BYTES, read_timeout).await {
        Ok(bytes) => bytes,
        Err(error) => return refuse("failed to read Raft message", &error, "error reading raft message"),
    };
    let len = bytes.len() as u64;
    let message = match raftpb::Message::decode(bytes) {
        Ok(message) => message,
        Err(error) => {
            return refuse("failed to unmarshal Raft message", &error, "error unmarshalling raft message");
        }
    };
    let from = MemberId(message.from());
    shared.metrics.peer(from).received_bytes.add(len);
    let delivered = shared.deliver(message);
    shared.handler().end_batch();
    match delivered {
        Ok(()) => empty(StatusCode::NO_CONTENT),
        Err(error) => {
            shared.log().warn(
                "failed to process Raft message",
                &[("local-member-id", shared.id().into()), ("error", error.to_string().into())],
            );
            let mut response = text(StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message");
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            response
        }
    }
}

async fn receive_snapshot(inner: &Arc<Inner>, request: Request<Incoming>, remote: &str) -> Response<Reply> {
    let mut response = match check_post(inner, &request) {
        Err(refusal) => {
            inner.shared.metrics.snapshot_refused();
            refusal
        }
        Ok(()) => snapshot::receive::receive(&inner.shared, request.into_body(), remote).await,
    };
    add_cluster_id(inner, response.headers_mut());
    response
}

/// Validates the method and identity headers of a POST request. If the sender is not in the local member list,
/// registers its URLs so that it can receive replies.
fn check_post(inner: &Inner, request: &Request<Incoming>) -> Result<(), Response<Reply>> {
    if request.method() != Method::POST {
        return Err(wrong_method(&Method::POST));
    }
    let shared = &inner.shared;
    if let Err(refusal) = shared.config.identity.check(request.headers(), shared.log()) {
        return Err(text(StatusCode::PRECONDITION_FAILED, refusal.text()));
    }
    if let Ok(from) = header(request.headers(), &SERVER_FROM).parse() {
        add_remote(inner, from, request.headers());
    }
    Ok(())
}

/// Registers a sender that is not a known member yet, so that replies go to the URLs in its headers.
fn add_remote(inner: &Inner, from: MemberId, headers: &HeaderMap) {
    let urls = header(headers, &PEER_URLS);
    if urls.is_empty() || inner.shared.handler().is_removed(from) {
        return;
    }
    let urls: Vec<_> = urls.split(',').collect();
    if let Err(error) = inner.add_remote(from, &urls, UrlSource::RequestHeaders) {
        inner.shared.log().warn(
            "ignored invalid peer URLs sent by an unknown member",
            &[("remote-peer-id", from.into()), ("error", error.to_string().into())],
        );
    }
}

fn with_stream_headers(inner: &Inner, mut response: Response<Reply>) -> Response<Reply> {
    let version = inner.shared.config.identity.compat.server_version().to_string();
    if let Ok(version) = HeaderValue::from_str(&version) {
        response.headers_mut().insert(SERVER_VERSION, version);
    }
    add_cluster_id(inner, response.headers_mut());
    response
}

/// Validates a request for a stream. The error is the response.
fn check_stream(inner: &Inner, request: &Request<Incoming>) -> Result<StreamRequest, Box<Response<Reply>>> {
    let shared = &inner.shared;
    let refuse = |status, reason: &str| Err(Box::new(text(status, reason)));
    if request.method() != Method::GET {
        return Err(Box::new(wrong_method(&Method::GET)));
    }
    if let Err(refusal) = shared.config.identity.check(request.headers(), shared.log()) {
        return refuse(StatusCode::PRECONDITION_FAILED, refusal.text());
    }
    let path = request.uri().path();
    let Some((kind, from)) = stream_of(path) else {
        return refuse(StatusCode::NOT_FOUND, "invalid path");
    };
    let local =
        [("local-member-id", shared.id().into()), ("remote-peer-id-stream-handler", shared.id().into())];
    let warn = |line: &str, name: &'static str, value: Value<'_>| {
        let [first, second] = local.clone();
        shared.log().warn(line, &[first, second, (name, value)]);
    };
    let Ok(from) = from.parse::<MemberId>() else {
        warn("failed to parse path into ID", "path", from.into());
        return refuse(StatusCode::NOT_FOUND, "invalid from");
    };
    if shared.handler().is_removed(from) {
        let line = "rejected stream from remote peer because it was removed";
        warn(line, "remote-peer-id-from", from.into());
        return refuse(StatusCode::GONE, "removed member");
    }
    let Some(peer) = inner.peer(from) else {
        add_remote(inner, from, request.headers());
        inner.record_unknown_caller(from, header(request.headers(), &PEER_URLS));
        warn("failed to find remote peer in cluster", "remote-peer-id-from", from.into());
        return refuse(StatusCode::NOT_FOUND, "error sender not found");
    };
    let to = header(request.headers(), &RAFT_TO);
    if to != shared.id().to_string() {
        warn("ignored streaming request; ID mismatch", "remote-peer-id-header", to.into());
        return refuse(StatusCode::PRECONDITION_FAILED, "to field mismatch");
    }
    Ok(StreamRequest { peer, kind, version: request.version() })
}

/// Parses a stream path into the stream kind and the requesting member's ID.
fn stream_of(path: &str) -> Option<(StreamKind, &str)> {
    let (stream, from) = path.rsplit_once('/')?;
    let kind = [StreamKind::Append, StreamKind::Message].into_iter().find(|kind| kind.path() == stream)?;
    Some((kind, from))
}

pub(crate) fn add_cluster_id(inner: &Inner, headers: &mut HeaderMap) {
    let id = inner.shared.config.identity.cluster_id.to_string();
    if let Ok(id) = HeaderValue::from_str(&id) {
        headers.insert(CLUSTER_ID, id);
    }
}

/// An error reading a request body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("{0}")]
    Broken(#[from] hyper::Error),
    #[error("no data received within the read timeout")]
    ReadTimeout,
    #[error("http: request body too large")]
    TooLong,
}

/// Reads a whole request body of at most `limit` bytes. Each chunk must arrive within `read_timeout`.
pub(crate) async fn read_whole(
    mut body: Incoming,
    limit: u64,
    read_timeout: Duration,
) -> Result<Bytes, BodyError> {
    let mut whole = BytesMut::new();
    while let Some(frame) = timeout(read_timeout, body.frame()).await.map_err(|_| BodyError::ReadTimeout)? {
        if let Ok(data) = frame?.into_data() {
            if (whole.len() + data.len()) as u64 > limit {
                return Err(BodyError::TooLong);
            }
            whole.extend_from_slice(&data);
        }
    }
    Ok(whole.freeze())
}
