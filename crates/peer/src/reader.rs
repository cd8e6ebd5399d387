//! The reader for an incoming stream. It connects to the peer, decodes and delivers messages, and reconnects when the
//! stream ends.
//!
//! Like etcd, it dials once every 100 ms, except for a few quicker attempts after a stream has ended, and slower ones
//! while the peer refuses the stream ([`crate::backoff`]). It closes a stream
//! on which nothing arrives within the read timeout, because a healthy peer sends three link heartbeats in that time.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/stream.go` (streamReader).

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message as _;
use telemetry::log::Field;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use types::MemberId;

use crate::backoff::{Backoff, REDIAL_INTERVAL};
use crate::codec::{AppendDecoder, DecodeError, Decoder, MessageDecoder, is_link_heartbeat};
use crate::context::Shared;
use crate::down::DownDetector;
use crate::identity::{CLUSTER_ID, PreconditionFailed, RAFT_TO, has_streams, text};
use crate::link::{Link, LinkError, full, read_body};
use crate::log::Fields;
use crate::metrics::PeerMetrics;
use crate::outbox::StreamKind;
use crate::status::{Failure, PeerStatus};
use crate::url::{PeerUrl, UrlPicker};

/// The number and the interval of the attempts that follow the end of a stream. A dying process may close its listener
/// last, so the first attempt can be accepted and then reset. Only a later one shows that the peer is down.
const QUICK_REDIALS: usize = 5;
const QUICK_REDIAL_INTERVAL: Duration = Duration::from_millis(10);
/// While the member is backlogged, one read of entries is delayed by at most the read timeout divided by this number,
/// so that the pause is not mistaken for a dead connection.
const MAX_PAUSE_DIVISOR: u32 = 5;
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The size limit for the body of an error response.
const MAX_REFUSAL_BYTES: usize = 4096;

/// The sender ID under which the received bytes of link heartbeats (stream keepalives) are counted in the metrics.
/// These messages have no sender, so etcd counts them under ID 0.
const NO_SENDER: MemberId = MemberId(0);

/// An error opening a stream. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("unsupported stream type")]
    Unsupported,
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("peer {peer} failed to find local node {local}")]
    Unknown { peer: MemberId, local: MemberId },
    #[error(transparent)]
    Precondition(#[from] PreconditionFailed),
    #[error("unhandled http status {0}")]
    Status(u16),
}

/// The reason why a stream ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("EOF")]
    Eof,
    #[error("no data received for {0:?}")]
    ReadTimeout(Duration),
    #[error("{0}")]
    Broken(#[from] hyper::Error),
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// A task that reads one kind of stream from one peer until it is dropped.
pub(crate) struct StreamReader {
    pub(crate) kind: StreamKind,
    pub(crate) peer: MemberId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) picker: Arc<UrlPicker>,
    pub(crate) status: Arc<PeerStatus>,
    pub(crate) metrics: Arc<PeerMetrics>,
    pub(crate) down: Arc<DownDetector>,
    /// Signalled when the peer opens a stream from this member, and therefore knows it.
    pub(crate) attached: Arc<Notify>,
    /// While this is set, received messages are discarded.
    pub(crate) paused: Arc<AtomicBool>,
}

impl StreamReader {
    pub(crate) async fn run(self) {
        self.shared.log().info("started stream reader with remote peer", &self.fields());
        let mut link = Link::new(self.shared.config.dialer.clone(), self.shared.stream_limits());
        let mut quick_redials = 0;
        let mut backoff = Backoff::default();

        loop {
            let dialed = Instant::now();
            let attached = self.attached.notified();
            let mut pause = REDIAL_INTERVAL;
            match self.dial(&mut link).await {
                Ok(body) => {
                    self.read(body).await;
                    quick_redials = QUICK_REDIALS;
                    pause = pause.saturating_sub(dialed.elapsed());
                }
                Err(error @ (DialError::Unknown { .. } | DialError::Precondition(_))) => {
                    self.status.deactivate(self.failure("dial"), error);
                    let peer_changed = async {
                        tokio::select! {
                            () = attached => {}
                            () = link.closed() => {}
                        }
                    };
                    backoff.pause(peer_changed).await;
                    if backoff.is_at_maximum() {
                        // The peer's host name may have another address by now.
                        link.close();
                    }
                    continue;
                }
                Err(DialError::Unsupported) => {}
                Err(error) => {
                    self.status.deactivate(self.failure("dial"), error);
                    if quick_redials > 0 {
                        quick_redials -= 1;
                        pause = QUICK_REDIAL_INTERVAL;
                    }
                }
            }

            backoff = Backoff::default();
            link.close();
            sleep(pause).await;
        }
    }

    async fn dial(&self, link: &mut Link) -> Result<Incoming, DialError> {
        let url = self.picker.pick();
        let result = self.dial_url(link, &url).await;
        if let Err(error) = &result {
            let is_refused = matches!(error, DialError::Link(LinkError::Dial(error)) if error.kind() == ErrorKind::ConnectionRefused);
            self.down.dial_failed(&url, is_refused);
            self.picker.unreachable(&url);
        }
        result
    }

    async fn dial_url(&self, link: &mut Link, url: &PeerUrl) -> Result<Incoming, DialError> {
        let identity = &self.shared.config.identity;
        let path = format!("{}/{}", self.kind.path(), identity.id);
        let request = || {
            identity
                .request(Method::GET, url, &path)
                .header(RAFT_TO, self.peer.to_string())
                .body(full(""))
                .expect("the URL and headers were validated earlier")
        };
        let response = link.send(url, request).await?;
        if !has_streams(response.headers()) {
            return Err(DialError::Unsupported);
        }
        if let Some(version) = identity.old_version(response.headers()) {
            self.shared.handler().report_old_peer(self.peer, version);
        }
        let local = identity.id;
        let is_from_member = identity.is_from_member(response.headers());
        match response.status() {
            StatusCode::OK if is_from_member => Ok(response.into_body()),
            StatusCode::GONE if is_from_member => {
                self.shared.handler().removed_from_cluster();
                Err(DialError::Removed)
            }
            StatusCode::NOT_FOUND => {
                // An unread body would close the connection.
                read_body(response.into_body(), MAX_REFUSAL_BYTES, self.shared.config.read_timeout, url)
                    .await?;
                Err(DialError::Unknown { peer: self.peer, local })
            }
            StatusCode::PRECONDITION_FAILED => {
                let cluster = text(response.headers(), &CLUSTER_ID).to_owned();
                let read_timeout = self.shared.config.read_timeout;
                let body = read_body(response.into_body(), MAX_REFUSAL_BYTES, read_timeout, url).await?;
                Err(self.refused(&body, cluster))
            }
            status => Err(DialError::Status(status.as_u16())),
        }
    }

    fn refused(&self, body: &[u8], cluster: String) -> DialError {
        let failed = PreconditionFailed::read(body);
        match failed {
            PreconditionFailed::Incompatible => self.shared.log().warn(
                "request sent was ignored by remote peer due to server version incompatibility",
                &[
                    ("local-member-id", self.shared.id().into()),
                    ("remote-peer-id", self.peer.into()),
                    ("error", failed.to_string().into()),
                ],
            ),
            PreconditionFailed::ClusterMismatch => self.shared.log().warn(
                "request sent was ignored by remote peer due to cluster ID mismatch",
                &[
                    ("remote-peer-id", self.peer.into()),
                    ("remote-peer-cluster-id", cluster.into()),
                    ("local-member-id", self.shared.id().into()),
                    ("local-member-cluster-id", self.shared.config.identity.cluster_id.into()),
                    ("error", failed.to_string().into()),
                ],
            ),
            PreconditionFailed::Unknown(_) => {}
        }
        failed.into()
    }

    /// Reads a stream until it ends.
    async fn read(&self, body: Incoming) {
        let _open = self.down.stream_opened();
        let incoming = self.status.incoming_stream_opened();
        self.shared.log().info("established TCP streaming connection with remote peer", &self.fields());
        let end = match self.kind {
            StreamKind::Append => self.pump(body, &mut AppendDecoder::new(self.shared.id(), self.peer)).await,
            StreamKind::Message => self.pump(body, &mut MessageDecoder::default()).await,
        };
        let mut fields = self.fields().to_vec();
        fields.push(("error", end.to_string().into()));
        self.shared.log().warn("lost TCP streaming connection with remote peer", &fields);
        drop(incoming);
        if !matches!(end, StreamEnd::Eof) {
            self.status.deactivate(self.failure("read"), end);
        }
    }

    async fn pump(&self, mut body: Incoming, decoder: &mut impl Decoder) -> StreamEnd {
        let read_timeout = self.shared.config.read_timeout;
        let mut last_read = Instant::now();
        loop {
            if self.kind == StreamKind::Append {
                self.wait_while_backlogged(last_read + read_timeout / MAX_PAUSE_DIVISOR).await;
            }
            let read = timeout(read_timeout, body.frame()).await;
            // If this process was suspended for longer than the read timeout, the socket may hold stale messages. They
            // must not be delivered: the peer has abandoned the connection by now, and has told its clients that the
            // requests in those messages failed.
            let idle = last_read.elapsed();
            if idle > read_timeout {
                return StreamEnd::ReadTimeout(read_timeout);
            }
            last_read += idle;
            let frame = match read {
                Err(_) => return StreamEnd::ReadTimeout(read_timeout),
                Ok(None) => return StreamEnd::Eof,
                Ok(Some(Err(error))) => return error.into(),
                Ok(Some(Ok(frame))) => frame,
            };
            let Ok(bytes) = frame.into_data() else { continue };
            self.status.heard_at(last_read);
            self.metrics.received_bytes.add(bytes.len() as u64);
            decoder.feed(&bytes);
            let delivered = self.deliver_all(decoder);
            self.shared.handler().end_batch();
            if let Err(error) = delivered {
                self.metrics.received_failures.inc();
                return error.into();
            }
        }
    }

    async fn wait_while_backlogged(&self, deadline: Instant) {
        while self.shared.handler().is_backlogged() && Instant::now() < deadline {
            tokio::time::sleep(BACKLOG_POLL_INTERVAL).await;
        }
    }

    fn deliver_all(&self, decoder: &mut impl Decoder) -> Result<(), DecodeError> {
        while let Some(message) = decoder.next()? {
            if is_link_heartbeat(&message) {
                self.shared.metrics.peer(NO_SENDER).received_bytes.add(message.encoded_len() as u64);
                continue;
            }
            if self.paused.load(Ordering::Relaxed) {
                continue;
            }
            let kind = message.r#type();
            if let Err(error) = self.shared.deliver(message) {
                self.shared.report_undelivered(kind, self.peer, self.status.is_active(), error);
            }
        }
        Ok(())
    }

    fn failure(&self, action: &'static str) -> Failure {
        Failure { source: self.kind.name(), action }
    }

    fn fields(&self) -> [Field<'static>; 3] {
        [
            ("stream-reader-type", self.kind.name().into()),
            ("local-member-id", self.shared.id().into()),
            ("remote-peer-id", self.peer.into()),
        ]
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        let fields: &Fields<'_> = &self.fields();
        self.shared.log().info("stopped stream reader with remote peer", fields);
    }
}
