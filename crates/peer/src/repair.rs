//! The requests with which members help each other to repair damage. etcd answers them with 404.
//!
//! | path | method | purpose |
//! |---|---|---|
//! | `/retcd/database` | POST | returns a copy of the database |
//! | `/retcd/compare` | POST | asks the member to compare its hash with those of its peers now |
//!
//! Both need the cluster ID and the ID of a member in the headers, as Raft messages do. The response to `GET /members`
//! says in a header whether the member knows of damage to its data.

use std::convert::Infallible;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::timeout;
use types::{ClusterId, MemberId};

use crate::context::Shared;
use crate::identity::{CLUSTER_ID, CLUSTER_MISMATCH, SERVER_FROM, bare_request, text as header};
use crate::link::{Link, LinkLimits, full, read_body};
use crate::net::Dialer;
use crate::reply::{Reply, empty, text, wrong_method};
use crate::snapshot::{BUFFERED_CHUNKS, CHUNK_BYTES};
use crate::url::PeerUrl;

pub(crate) const DATABASE_PATH: &str = "/retcd/database";
pub(crate) const COMPARE_PATH: &str = "/retcd/compare";
/// Present in a response if the member knows of damage to its data.
pub(crate) const DAMAGED: HeaderName = HeaderName::from_static("x-retcd-damaged");
/// Present in a request if [`CopyRequest::after_barrier`] is set.
const BARRIER: HeaderName = HeaderName::from_static("x-retcd-barrier");
/// The size limit for the text of a refusal.
const MAX_REFUSAL_BYTES: usize = 4 << 10;

/// A member's request for a copy of a peer's database.
#[derive(Clone, Debug)]
pub struct CopyRequest {
    pub cluster: ClusterId,
    /// The member that asks.
    pub member: MemberId,
    /// Whether the peer must first commit and apply a new Raft entry. The copy then contains every entry that was
    /// acknowledged before the request, and that can still be committed. This needs a quorum.
    pub after_barrier: bool,
    /// The members whose copies are accepted. If it is empty, every member's is.
    pub sources: Vec<MemberId>,
}

/// Why a peer's database was not copied.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// This peer will not provide a copy.
    #[error("{0}")]
    Refused(String),
    /// The copy cannot be stored.
    #[error("cannot store the copy: {0}")]
    Write(io::Error),
}

/// A copy of the database to send.
pub struct OutgoingCopy {
    /// The length of the content in bytes.
    pub bytes: u64,
    /// The database file. It is read on a dedicated thread.
    pub content: Box<dyn Read + Send>,
}

/// Handles a request for one of the two paths.
pub(crate) async fn handle(
    shared: &Arc<Shared>,
    request: Request<Incoming>,
    remote: &str,
) -> Response<Reply> {
    if request.method() != Method::POST {
        return wrong_method(&Method::POST);
    }
    let (cluster, members) = shared.handler().members();
    if header(request.headers(), &CLUSTER_ID) != cluster.to_string() {
        return text(StatusCode::PRECONDITION_FAILED, CLUSTER_MISMATCH);
    }
    let is_peer = |id: &MemberId| *id != shared.id() && members.iter().any(|member| member.id == *id);
    let Some(from) = header(request.headers(), &SERVER_FROM).parse().ok().filter(is_peer) else {
        return text(StatusCode::FORBIDDEN, "the sender is not another member of this cluster");
    };
    if request.uri().path() == COMPARE_PATH {
        shared.handler().compare_data();
        return empty(StatusCode::NO_CONTENT);
    }
    match shared.handler().open_copy(from, request.headers().contains_key(BARRIER)).await {
        Ok(copy) => {
            let fields =
                [("remote-peer-id", from.into()), ("remote", remote.into()), ("bytes", copy.bytes.into())];
            shared.log().info("sending a copy of the database to a member that repairs itself", &fields);
            send(shared.id(), copy)
        }
        Err(CopyError::Refused(reason)) => text(StatusCode::FORBIDDEN, &reason),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
    }
}

/// Builds the response. A read error ends the body before its announced length, so the receiver discards the copy.
fn send(own: MemberId, OutgoingCopy { bytes, mut content }: OutgoingCopy) -> Response<Reply> {
    let (to_body, mut chunks) = mpsc::channel(BUFFERED_CHUNKS);
    tokio::task::spawn_blocking(move || {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = content.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            if !matches!(read, Ok(1..)) || to_body.blocking_send(Bytes::from(chunk)).is_err() {
                return;
            }
        }
    });
    let frames = futures_util::stream::poll_fn(move |context| {
        chunks.poll_recv(context).map(|chunk| chunk.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk))))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
    if let Ok(own) = HeaderValue::from_str(&own.to_string()) {
        response.headers_mut().insert(SERVER_FROM, own);
    }
    response
}

/// Passes the database of the member at `url` to `write`. The peer must answer, and send each chunk, within `limit`.
pub(crate) async fn fetch(
    dialer: &Dialer,
    url: &str,
    request: &CopyRequest,
    limit: Duration,
    write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> Result<(), CopyError> {
    let unavailable = |error: &dyn std::fmt::Display| CopyError::Unavailable(error.to_string());
    let peer = PeerUrl::parse(url).map_err(|error| CopyError::Refused(error.to_string()))?;
    let build = || {
        let mut built = bare_request(Method::POST, &peer, DATABASE_PATH)
            .header(CLUSTER_ID, request.cluster.to_string())
            .header(SERVER_FROM, request.member.to_string());
        if request.after_barrier {
            built = built.header(BARRIER, "true");
        }
        built.body(full("")).expect("the URL and headers were validated earlier")
    };
    let mut link = Link::new(dialer.clone(), LinkLimits { write: limit, response: limit });
    let (head, mut body) = link.send(&peer, build).await.map_err(|error| unavailable(&error))?.into_parts();
    if head.status != StatusCode::OK {
        let reason = read_body(body, MAX_REFUSAL_BYTES, limit, &peer).await.unwrap_or_default();
        return Err(refusal(head.status, String::from_utf8_lossy(&reason).trim_end()));
    }
    check_head(&head.headers, request)?;
    // The HTTP client fails a body that is shorter than its `Content-Length`.
    while let Some(frame) = timeout(limit, body.frame()).await.map_err(|error| unavailable(&error))? {
        if let Ok(data) = frame.map_err(|error| unavailable(&error))?.into_data() {
            write(&data).map_err(CopyError::Write)?;
        }
    }
    Ok(())
}

fn refusal(status: StatusCode, reason: &str) -> CopyError {
    match status {
        StatusCode::NOT_FOUND => CopyError::Refused(
            "it runs etcd or an older retcd, which sends no copy of its database".to_owned(),
        ),
        _ if status.is_server_error() => CopyError::Unavailable(reason.to_owned()),
        _ => CopyError::Refused(reason.to_owned()),
    }
}

fn check_head(headers: &HeaderMap, request: &CopyRequest) -> Result<(), CopyError> {
    let source = header(headers, &SERVER_FROM).parse().ok().filter(|_| headers.contains_key(CONTENT_LENGTH));
    match source {
        Some(source) if request.sources.is_empty() || request.sources.contains(&source) => Ok(()),
        Some(_) => Err(CopyError::Refused("it was not in the quorum that agreed on a hash".to_owned())),
        None => Err(CopyError::Refused("the response is not a copy of a database".to_owned())),
    }
}
