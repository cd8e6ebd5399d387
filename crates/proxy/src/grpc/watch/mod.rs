//! The Watch service. It serves the watches of all clients with as few watches on the cluster as possible.
//!
//! ```text
//! stream (any worker) ──Add, Cancel──▶ hub (first worker) ──Open, Close──▶ watch on the cluster
//!        ◀──────────── outlet ◀──────── groups ◀───────────── responses ───────┘
//! ```
//!
//! Before it adds a watch, the proxy reads the range with the client's auth token. This checks the client's permission.
//! Unless that read reaches the watch's start revision, it then asks the member that serves its watches for the current
//! revision. The proxy can then confirm the watch immediately and attach it to a cluster watch that another client
//! with the same token started.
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
mod outlet;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use api::grpc::{CallContext, Code, Requests, Responses, Status};
use bytes::{Bytes, BytesMut};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use telemetry::log;
use tokio::sync::oneshot;

use super::Proxy;
use super::leader::NO_LEADER;
use super::payloads::Payloads;
use super::upstream::status_of;
use body::{Body, View};
use groups::{Range, StreamId, Watch};
use outlet::{End, Outlet};

pub(crate) use hub::{Hub, Input, Inputs};

/// Encoded responses are passed to the connection once they reach this size.
const SEND_BYTES: usize = 256 << 10;

pub(crate) async fn watch(
    proxy: &Proxy,
    context: &CallContext,
    requests: Requests<pb::WatchRequest>,
    responses: &mut Responses,
) -> Result<(), Status> {
    static STREAMS: AtomicU64 = AtomicU64::new(0);
    let stream = Stream {
        proxy,
        context,
        id: StreamId(STREAMS.fetch_add(1, Ordering::Relaxed)),
        outlet: Arc::default(),
        token: context.token().map(Into::into),
        payloads: Payloads::of(context, proxy.has_payload_log),
    };
    tokio::select! {
        ended = stream.take_requests(requests) => ended,
        ended = stream.send_responses(responses) => ended,
    }
}

struct Stream<'a> {
    proxy: &'a Proxy,
    context: &'a CallContext,
    id: StreamId,
    outlet: Arc<Outlet>,
    token: Option<Arc<str>>,
    payloads: Payloads,
}

impl Stream<'_> {
    async fn take_requests(&self, mut requests: Requests<pb::WatchRequest>) -> Result<(), Status> {
        while let Some(request) = requests.next().await {
            let request = request.inspect_err(|status| self.payloads.receives_no_more(Some(status)))?;
            self.payloads.received(&request);
            match request.request_union {
                Some(RequestUnion::CreateRequest(request)) => match self.check_request(&request).await {
                    Ok(header) => self.add(header, request).await?,
                    Err(reason) => self.refuse(reason),
                },
                Some(RequestUnion::CancelRequest(request)) => {
                    self.send_to_hub(Input::Cancel(self.id, request.watch_id));
                    log::debug!("cancel watcher", "watcherId" => request.watch_id);
                }
                Some(RequestUnion::ProgressRequest(_)) => {
                    log::error!("not supported request type by gRPC proxy", "request" => "progress_request:{}");
                }
                None => {}
            }
        }
        self.payloads.receives_no_more(None);
        // The client will send no more requests, but its watches must keep delivering events. Never complete, so that
        // the stream stays open.
        std::future::pending().await
    }

    /// Validates a create request and checks the client's permission. Returns the cluster's response header, or the
    /// cancel reason to send to the client.
    async fn check_request(&self, request: &pb::WatchCreateRequest) -> Result<pb::ResponseHeader, String> {
        let (key, end) = (&request.key, &request.range_end);
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted".to_owned());
        }
        // Choose what to read. For a client with an auth token, read the whole watched range, which checks the client's
        // permission. For an anonymous client, one key is enough to learn the current revision. Its permission needs no
        // check here, because the cluster rejects anonymous watches if authentication is enabled.
        let (key, range_end, everything) = match (&self.token, key.is_empty()) {
            (Some(_), false) => (key.clone(), end.clone(), true),
            (Some(_), true) => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"), true),
            (None, false) => (key.clone(), Bytes::new(), false),
            (None, true) => (Bytes::from_static(b"\0"), Bytes::new(), false),
        };
        let read = pb::RangeRequest {
            key,
            range_end,
            serializable: true,
            count_only: everything,
            keys_only: !everything,
            limit: 1,
            ..Default::default()
        };
        let upstream = &self.proxy.upstream;
        let client = upstream.client_for(self.context);
        let answer = upstream.range(&client, read).await.map_err(|error| error.to_string())?;
        let (key, end) = (&request.key[..], &request.range_end[..]);
        match end.is_empty() || end > key || end == b"\0" {
            true => Ok(answer.header.unwrap_or_default()),
            false => Err(String::new()),
        }
    }

    /// Adds a watch. `checked` is the header of its permission check, which a partitioned member may have answered.
    async fn add(&self, checked: pb::ResponseHeader, request: pb::WatchCreateRequest) -> Result<(), Status> {
        // This watch needs no newer revision, so it need not wait for the stream to create the watches of other ranges.
        if (1..=checked.revision + 1).contains(&request.start_revision) {
            self.send_to_hub(Input::Add(self.watch(checked, request)));
            return Ok(());
        }

        let (reply, lent) = oneshot::channel();
        self.send_to_hub(Input::Borrow((self.token.clone(), self.context.requires_leader()), reply));
        let cluster_stream = lent.await.map_err(|_| Status::canceled())?;

        let current = cluster_stream.current_header().await.map_err(|error| status_of(&error))?;
        let header = std::cmp::max_by_key(checked, current, |header| header.revision);
        // The stream is still borrowed, so the hub opens the watch on the member that has answered.
        self.send_to_hub(Input::Add(self.watch(header, request)));
        Ok(())
    }

    fn watch(&self, header: pb::ResponseHeader, request: pb::WatchCreateRequest) -> Watch {
        let view = View::of(&request);
        Watch {
            stream: self.id,
            id: request.watch_id,
            range: Range {
                key: request.key,
                range_end: request.range_end,
                needs_leader: self.context.requires_leader(),
                token: self.token.clone(),
            },
            start_revision: request.start_revision,
            header,
            progress: request.progress_notify,
            view,
            outlet: self.outlet.clone(),
        }
    }

    fn refuse(&self, cancel_reason: String) {
        self.send_to_hub(Input::Refuse(self.outlet.clone(), Body::refusal(cancel_reason)));
    }

    fn send_to_hub(&self, input: Input) {
        // This cannot fail, because the hub runs for as long as the proxy does.
        let _ = self.proxy.hub.send(input);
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

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.send_to_hub(Input::Gone(self.id));
    }
}
