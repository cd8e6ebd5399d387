//! The Watch service. It serves the watches of all clients with as few watches on the cluster as possible.
//!
//! ```text
//!  any worker │ first worker
//!      stream ──▶ intake ──Add, Cancel──▶ hub ──Open, Close──▶ watch on the cluster
//!             ◀── outlet ◀────────────── groups ◀─── responses ───────┘
//! ```
//!
//! As in etcd's proxy, responses are never fragmented, and progress requests are not supported. Unlike etcd's proxy,
//! this one keeps the watch ID that a client chooses, and closes the stream of a client
//! that requires a leader when the member serving its watch has none. Such watches use a separate stream to the
//! cluster, which also requires a leader.
//!
//! **Source**: etcd `server/proxy/grpcproxy/watch.go`.

mod body;
mod cluster_stream;
mod groups;
mod hub;
mod intake;
mod outlet;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use api::grpc::{CallContext, Code, Requests, Responses, Status};
use bytes::{Bytes, BytesMut};
use proto::etcdserverpb as pb;
use telemetry::log;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Proxy;
use super::leader::NO_LEADER;
use super::payloads::Payloads;
use groups::StreamId;
use intake::Intake;
use outlet::{End, Outlet};

pub(crate) use hub::{Hub, Inputs};

/// Encoded responses are passed to the connection once they reach this size.
const SEND_BYTES: usize = 256 << 10;

pub(crate) async fn watch(
    proxy: &Proxy,
    context: &CallContext,
    requests: Requests<pb::WatchRequest>,
    responses: &mut Responses,
) -> Result<(), Status> {
    static STREAMS: AtomicU64 = AtomicU64::new(0);
    let stream = Stream { outlet: Arc::default(), payloads: Payloads::of(context, proxy.has_payload_log) };
    let intake = Intake {
        upstream: proxy.upstream.clone(),
        client: proxy.upstream.first_client_for(context),
        hub: proxy.hub.clone(),
        stream: StreamId(STREAMS.fetch_add(1, Ordering::Relaxed)),
        outlet: stream.outlet.clone(),
        token: context.token().map(Into::into),
        needs_leader: context.requires_leader(),
    };

    // The queue is short, so that a client cannot send requests faster than they are checked.
    let (to_intake, queue) = mpsc::channel(1);
    // The set aborts the task when the stream ends.
    let mut task = JoinSet::new();
    task.spawn_on(intake.run(queue), &proxy.first_worker);

    tokio::select! {
        ended = stream.take_requests(requests, to_intake) => ended,
        ended = stream.send_responses(responses) => ended,
        Some(ended) = task.join_next() => Err(ended.unwrap_or_else(|_| Status::canceled())),
    }
}

struct Stream {
    outlet: Arc<Outlet>,
    payloads: Payloads,
}

impl Stream {
    async fn take_requests(
        &self,
        mut requests: Requests<pb::WatchRequest>,
        intake: mpsc::Sender<Box<pb::WatchRequest>>,
    ) -> Result<(), Status> {
        while let Some(request) = requests.next().await {
            let request = request.inspect_err(|status| self.payloads.receives_no_more(Some(status)))?;
            self.payloads.received(&request);
            // This fails only if the intake has ended, and its status then ends the stream.
            let _ = intake.send(Box::new(request)).await;
        }
        self.payloads.receives_no_more(None);
        // The client will send no more requests, but its watches must keep delivering events. Never complete, so that
        // the stream stays open.
        std::future::pending().await
    }

    async fn send_responses(&self, responses: &mut Responses) -> Result<(), Status> {
        responses.send_headers()?;
        loop {
            let taken = poll_fn(|cx| {
                if let Poll::Ready(taken) = self.outlet.poll_take(cx) {
                    return Poll::Ready(Some(taken));
                }
                responses.poll_gone(cx).map(|()| None)
            });
            let Some(taken) = taken.await else { return Err(Status::canceled()) };
            let taken = taken.map_err(|end| match end {
                End::Overrun => {
                    log::error!(
                        "failed to put a watch response on the watcher's proxy stream channel,err is timeout"
                    );
                    Status::new(Code::Unavailable, "grpc proxy: the watch stream fell too far behind")
                }
                End::NoLeader => Status::new(Code::Unavailable, NO_LEADER),
                // Clients treat `Unavailable` like a broken connection, so they log in again and reconnect.
                End::ExpiredToken => Status::new(Code::Unavailable, "grpc proxy: the auth token has expired"),
                End::AccessLost => {
                    Status::new(Code::Unavailable, "grpc proxy: the user may no longer read a watched range")
                }
            })?;
            let (mut frames, mut count) = (BytesMut::new(), 0);
            for (watch_id, body) in taken {
                body.write(watch_id, &mut frames);
                count += 1;
                if frames.len() >= SEND_BYTES {
                    self.send(responses, frames.split().freeze(), count).await?;
                    count = 0;
                }
            }
            if count > 0 {
                self.send(responses, frames.freeze(), count).await?;
            }
        }
    }

    async fn send(&self, responses: &mut Responses, frames: Bytes, count: u64) -> Result<(), Status> {
        let sent = responses.send_frames(frames.clone(), count).await;
        self.payloads.sent(&frames, &sent);
        sent
    }
}
