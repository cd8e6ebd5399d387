//! Sends a snapshot and its database to a peer.

use std::io::{self, Read};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use gotext::size;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use proto::raftpb;
use telemetry::log::Field;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use types::MemberId;

use super::{BUFFERED_CHUNKS, CHUNK_BYTES, PATH};
use crate::codec::{Batch, encode_message};
use crate::context::Shared;
use crate::handler::OutgoingSnapshot;
use crate::link::{Link, LinkLimits};
use crate::metrics::PeerMetrics;
use crate::pipeline::{PostError, check_response};
use crate::status::{Failure, PeerStatus};
use crate::url::{PeerUrl, UrlPicker};

/// A transfer that makes no progress for this long is aborted. The timeout is long because the receiver fsyncs the
/// whole file before it responds.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// An error sending a snapshot.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("cannot create the snapshot: {0}")]
    Open(String),
    #[error(transparent)]
    Post(#[from] PostError),
    #[error("the transfer made no progress for {STALL_TIMEOUT:?}")]
    Stalled,
}

/// Sends snapshots to one peer.
#[derive(Clone)]
pub(crate) struct SnapshotSender {
    pub(crate) peer: MemberId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) picker: Arc<UrlPicker>,
    pub(crate) status: Arc<PeerStatus>,
    pub(crate) metrics: Arc<PeerMetrics>,
}

/// Counts a transfer in the in-flight gauge until it finishes or is cancelled.
struct InFlight<'s>(&'s SnapshotSender);

impl<'s> InFlight<'s> {
    fn begin(sender: &'s SnapshotSender) -> Self {
        sender.metrics.snapshot_send_inflights.add(1);
        Self(sender)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.metrics.snapshot_send_inflights.add(-1);
    }
}

impl SnapshotSender {
    /// Opens the snapshot for this message, sends it, and reports the result to Raft.
    pub(crate) async fn run(self, message: raftpb::Message) {
        let started = Instant::now();
        let snapshot = match self.open(message).await {
            Ok(snapshot) => snapshot,
            Err(error) => return self.failed(&[], error),
        };
        let fields = self.fields(&snapshot);
        let bytes = snapshot.bytes;
        self.shared.log().info("sending database snapshot", &fields);
        let in_flight = InFlight::begin(&self);
        let url = self.picker.pick();
        let result = self.post(&url, snapshot).await;
        drop(in_flight);
        match result {
            Ok(()) => {
                self.status.activate();
                self.shared.handler().report_snapshot(self.peer, true);
                self.shared.log().info("sent database snapshot", &fields);
                self.metrics.sent_bytes.add(bytes);
                self.metrics.snapshot_send_success.inc();
                self.metrics.snapshot_send_duration.observe(started.elapsed());
            }
            Err(error) => {
                self.picker.unreachable(&url);
                self.failed(&fields, error);
            }
        }
    }

    async fn open(&self, message: raftpb::Message) -> Result<OutgoingSnapshot, SendError> {
        let shared = self.shared.clone();
        let open = move || shared.handler().open_snapshot(message);
        match tokio::task::spawn_blocking(open).await {
            Ok(result) => result.map_err(SendError::Open),
            Err(error) => Err(SendError::Open(error.to_string())),
        }
    }

    fn failed(&self, fields: &[Field<'static>], error: SendError) {
        let mut fields = fields.to_vec();
        if fields.is_empty() {
            fields.push(("remote-peer-id", self.peer.into()));
        }
        fields.push(("error", error.to_string().into()));
        self.shared.log().warn("failed to send database snapshot", &fields);
        if matches!(error, SendError::Post(PostError::Removed)) {
            self.shared.handler().removed_from_cluster();
        }
        // A local failure to create the snapshot does not mean that the peer is unreachable.
        if !matches!(error, SendError::Open(_)) {
            self.status.post_failed(Failure { source: "sendMsgSnap", action: "post" }, error);
            self.shared.handler().report_unreachable(self.peer);
        }
        self.shared.handler().report_snapshot(self.peer, false);
        self.metrics.sent_failures.inc();
        self.metrics.snapshot_send_failures.inc();
    }

    async fn post(&self, url: &PeerUrl, snapshot: OutgoingSnapshot) -> Result<(), SendError> {
        // A slow disk on the receiver can block writes for longer than the normal write timeout.
        let limits = LinkLimits { write: STALL_TIMEOUT, response: Duration::MAX };
        let mut link = Link::new(self.shared.config.dialer.clone(), limits);
        let last_sent = Arc::new(Mutex::new(Instant::now()));
        let body = Mutex::new(Some(content(snapshot, last_sent.clone())));
        let identity = &self.shared.config.identity;
        let request = || {
            // The snapshot body can be taken only once, which is enough. `Link::send` calls this closure a second
            // time only to retry after a reused connection has failed, and this link is new.
            let body = body.lock().take().map_or_else(|| crate::link::full(""), BodyExt::boxed_unsync);
            identity
                .request(Method::POST, url, PATH)
                .header(http::header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"))
                .body(body)
                .expect("the URL and headers were validated earlier")
        };
        let exchange = async {
            let response = link.send(url, request).await.map_err(PostError::from)?;
            Ok(check_response(response, &self.shared, self.peer, url, PATH).await?)
        };
        let mut exchange = std::pin::pin!(exchange);
        loop {
            let before = *last_sent.lock();
            match timeout_at(before + STALL_TIMEOUT, &mut exchange).await {
                Ok(result) => return result,
                Err(_) if *last_sent.lock() == before => return Err(SendError::Stalled),
                Err(_) => {}
            }
        }
    }

    fn fields(&self, snapshot: &OutgoingSnapshot) -> [Field<'static>; 4] {
        let metadata = snapshot.message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        [
            ("snapshot-index", metadata.map_or(0, raftpb::SnapshotMetadata::index).into()),
            ("remote-peer-id", self.peer.into()),
            ("bytes", snapshot.bytes.into()),
            ("size", size(snapshot.bytes).into()),
        ]
    }
}

/// A request body that is read from the snapshot on a dedicated thread while it is being sent.
struct Content {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    last_sent: Arc<Mutex<Instant>>,
}

fn content(snapshot: OutgoingSnapshot, last_sent: Arc<Mutex<Instant>>) -> Content {
    let (to_body, chunks) = mpsc::channel(BUFFERED_CHUNKS);
    tokio::task::spawn_blocking(move || read_chunks(snapshot, &to_body));
    Content { chunks, last_sent }
}

/// Reads the snapshot until it ends or the request body is dropped.
fn read_chunks(mut snapshot: OutgoingSnapshot, to_body: &mpsc::Sender<io::Result<Bytes>>) {
    let mut head = Batch::new();
    encode_message(&snapshot.message, &mut head);
    for chunk in head.take() {
        if to_body.blocking_send(Ok(chunk)).is_err() {
            return;
        }
    }
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        let chunk = match snapshot.content.read(&mut chunk) {
            Ok(0) => return,
            Ok(len) => {
                chunk.truncate(len);
                Ok(Bytes::from(chunk))
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
        let failed = chunk.is_err();
        if to_body.blocking_send(chunk).is_err() || failed {
            return;
        }
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = io::Error;

    /// A read error aborts the connection, so that the receiver does not mistake a partial database for a complete one.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let chunk = self.chunks.poll_recv(cx);
        chunk.map(|chunk| {
            *self.last_sent.lock() = Instant::now();
            chunk.map(|chunk| chunk.map(Frame::data))
        })
    }
}
