//! The pipeline, which sends each message in its own `POST /raft` request. It is used for peers without an established
//! stream, and for members that are not in the local member list yet.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/pipeline.go`.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode};
use hyper::body::Incoming;
use prost::Message as _;
use proto::raftpb;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout_at;
use types::MemberId;

use crate::context::Shared;
use crate::identity::{CLUSTER_ID, PreconditionFailed, text};
use crate::link::{Link, LinkError, full, read_body};
use crate::metrics::PeerMetrics;
use crate::outgoing::Outgoing;
use crate::status::{Failure, PeerStatus};
use crate::url::{PeerUrl, UrlPicker};

/// The number of concurrent pipeline connections per peer.
pub(crate) const CONNECTIONS: usize = 4;
/// The capacity of the queue. Under normal traffic it covers a network outage of about one second.
pub(crate) const QUEUE_MESSAGES: usize = 64;
/// The size limit for a response body.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(crate) const NAME: &str = "pipeline";
const PATH: &str = "/raft";

/// An error posting a message or a snapshot. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Precondition(#[from] PreconditionFailed),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("unexpected http status {status} while posting to {}", gotext::quote(url))]
    Status { status: StatusCode, url: String },
}

/// The sending end of a peer's pipeline queue.
pub(crate) type Queue = mpsc::Sender<Outgoing>;

/// A task that posts messages from a queue over one connection, until it is dropped.
pub(crate) struct Pipeline {
    pub(crate) peer: MemberId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) picker: Arc<UrlPicker>,
    pub(crate) status: Arc<PeerStatus>,
    pub(crate) metrics: Arc<PeerMetrics>,
    /// The queue, shared by all pipeline connections to this peer.
    pub(crate) queue: Arc<Mutex<mpsc::Receiver<Outgoing>>>,
}

impl Pipeline {
    pub(crate) async fn run(self) {
        let mut link = Link::new(self.shared.config.dialer.clone(), self.shared.request_limits());
        loop {
            let next = self.queue.lock().await.recv().await;
            let Some(outgoing) = next else { return };
            let Some(deadline) = outgoing.deadline else {
                self.send(&mut link, &outgoing.message).await;
                continue;
            };
            // Apply the deadline to both connecting and sending. If it passes first, close the connection, so that
            // the peer does not receive the rest of the request late.
            if !outgoing.is_expired()
                && timeout_at(deadline, self.send(&mut link, &outgoing.message)).await.is_err()
            {
                link.close();
            }
        }
    }

    async fn send(&self, link: &mut Link, message: &raftpb::Message) {
        let bytes = Bytes::from(message.encode_to_vec());
        let len = bytes.len() as u64;
        match self.post(link, bytes).await {
            Ok(()) => {
                self.status.activate();
                self.metrics.sent_bytes.add(len);
            }
            Err(error) => {
                if matches!(error, PostError::Removed) {
                    self.shared.handler().removed_from_cluster();
                }
                self.status.post_failed(Failure { source: NAME, action: "write" }, error);
                self.metrics.sent_failures.inc();
                self.shared.handler().report_unreachable(self.peer);
            }
        }
    }

    async fn post(&self, link: &mut Link, bytes: Bytes) -> Result<(), PostError> {
        let url = self.picker.pick();
        let result = self.post_to(link, &url, bytes).await;
        if result.is_err() {
            link.close();
            self.picker.unreachable(&url);
        }
        result
    }

    async fn post_to(&self, link: &mut Link, url: &PeerUrl, bytes: Bytes) -> Result<(), PostError> {
        let identity = &self.shared.config.identity;
        let request = || {
            identity
                .request(Method::POST, url, PATH)
                .header(http::header::CONTENT_TYPE, HeaderValue::from_static("application/protobuf"))
                .body(full(bytes.clone()))
                .expect("the URL and headers were validated earlier")
        };
        let response = link.send(url, request).await?;
        check_response(response, &self.shared, self.peer, url, PATH).await
    }
}

/// Converts the response to a posted message or snapshot into a result.
pub(crate) async fn check_response(
    response: Response<Incoming>,
    shared: &Shared,
    peer: MemberId,
    url: &PeerUrl,
    path: &str,
) -> Result<(), PostError> {
    let status = response.status();
    let cluster = text(response.headers(), &CLUSTER_ID).to_owned();
    let is_from_member = shared.config.identity.is_from_member(response.headers());
    let read_timeout = shared.config.read_timeout;
    let body = read_body(response.into_body(), MAX_RESPONSE_BYTES, read_timeout, url).await?;
    match status {
        StatusCode::NO_CONTENT if is_from_member => Ok(()),
        StatusCode::FORBIDDEN if is_from_member => Err(PostError::Removed),
        StatusCode::PRECONDITION_FAILED => {
            let failed = PreconditionFailed::read(&body);
            match failed {
                PreconditionFailed::Incompatible => {
                    shared.log().error("request sent was ignored by peer", &[("remote-peer-id", peer.into())])
                }
                PreconditionFailed::ClusterMismatch => shared.log().error(
                    "request sent was ignored due to cluster ID mismatch",
                    &[
                        ("remote-peer-id", peer.into()),
                        ("remote-peer-cluster-id", cluster.into()),
                        ("local-member-cluster-id", shared.config.identity.cluster_id.into()),
                    ],
                ),
                PreconditionFailed::Unknown(_) => {}
            }
            Err(failed.into())
        }
        status => Err(PostError::Status { status, url: format!("{url}{path}") }),
    }
}
