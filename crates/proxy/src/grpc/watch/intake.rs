//! Checks the requests of one client stream in order, and passes them to the hub.
//!
//! Before it adds a watch, the proxy reads the range with the client's auth token. This checks the client's permission.
//! Unless that read reaches the watch's start revision, it also asks the member that serves its watches for the current
//! revision. The proxy can then confirm the watch immediately and attach it to a cluster watch that another client
//! with the same token started.
//!
//! These steps run on the hub's worker, so that none of them has to wake another thread.

use std::sync::Arc;

use api::grpc::Status;
use bytes::Bytes;
use client::Client;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use telemetry::log;
use tokio::sync::{mpsc, oneshot};

use super::body::{Body, View};
use super::cluster_stream::ClusterStream;
use super::groups::{Range, StreamId, Watch};
use super::hub::{Input, Inputs};
use super::outlet::Outlet;
use crate::grpc::upstream::{Upstream, status_of};

/// Dropping it cancels the watches of the stream.
pub(super) struct Intake {
    pub(super) upstream: Arc<Upstream>,
    /// The client of the hub's worker, with the stream's auth token and deadline.
    pub(super) client: Client,
    pub(super) hub: Inputs,
    pub(super) stream: StreamId,
    pub(super) outlet: Arc<Outlet>,
    pub(super) token: Option<Arc<str>>,
    pub(super) needs_leader: bool,
}

impl Intake {
    /// Returns the status with which the stream must end.
    pub(super) async fn run(self, mut requests: mpsc::Receiver<Box<pb::WatchRequest>>) -> Status {
        while let Some(request) = requests.recv().await {
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    if let Err(status) = self.create(create).await {
                        return status;
                    }
                }
                Some(RequestUnion::CancelRequest(cancel)) => {
                    self.send_to_hub(Input::Cancel(self.stream, cancel.watch_id));
                    log::debug!("cancel watcher", "watcherId" => cancel.watch_id);
                }
                Some(RequestUnion::ProgressRequest(_)) => {
                    log::error!("not supported request type by gRPC proxy", "request" => "progress_request:{}");
                }
                None => {}
            }
        }
        Status::canceled()
    }

    /// Adds a watch, or tells the client why it is refused.
    async fn create(&self, request: pb::WatchCreateRequest) -> Result<(), Status> {
        let cluster_stream = self.borrow_stream().await?;

        // A watch without a start revision always needs the probe, which can therefore travel with the permission check.
        let early_probe = async {
            let probed =
                if request.start_revision == 0 { Some(cluster_stream.current_header().await) } else { None };
            Ok::<_, String>(probed)
        };
        let both = tokio::try_join!(self.check(&request), early_probe);
        let (checked, probed) = match both {
            Ok(both) => both,
            Err(reason) => {
                self.send_to_hub(Input::Refuse(self.outlet.clone(), Body::refusal(reason)));
                return Ok(());
            }
        };

        // A partitioned member may have answered the permission check.
        let current = match probed {
            Some(probed) => probed,
            // This watch needs no newer revision, so it need not wait for the stream to create the watches of other ranges.
            None if request.start_revision <= checked.revision + 1 => Ok(checked),
            None => cluster_stream.current_header().await,
        };
        let current = current.map_err(|error| status_of(&error))?;
        let header = std::cmp::max_by_key(checked, current, |header| header.revision);

        // The stream is still borrowed, so the hub opens the watch on the member that has answered.
        self.send_to_hub(Input::Add(self.watch(header, request)));
        Ok(())
    }

    async fn borrow_stream(&self) -> Result<ClusterStream, Status> {
        let (reply, lent) = oneshot::channel();
        self.send_to_hub(Input::Borrow((self.token.clone(), self.needs_leader), reply));
        lent.await.map_err(|_| Status::canceled())
    }

    /// Validates a create request and checks the client's permission. Returns the cluster's response header, or the
    /// cancel reason to send to the client.
    async fn check(&self, request: &pb::WatchCreateRequest) -> Result<pb::ResponseHeader, String> {
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted".to_owned());
        }
        // Choose what to read. For a client with an auth token, read the whole watched range, which checks the client's
        // permission. For an anonymous client, one key is enough to learn the current revision. Its permission needs no
        // check here, because the cluster rejects anonymous watches if authentication is enabled.
        let mut read = pb::RangeRequest {
            key: if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() },
            serializable: true,
            limit: 1,
            ..Default::default()
        };
        if self.token.is_some() {
            read.range_end =
                if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.range_end.clone() };
            read.count_only = true;
        } else {
            read.keys_only = true;
        }
        let answer = self.upstream.range(&self.client, read).await.map_err(|error| error.to_string())?;

        let end = &request.range_end[..];
        if end.is_empty() || end > &request.key[..] || end == b"\0" {
            Ok(answer.header.unwrap_or_default())
        } else {
            Err(String::new())
        }
    }

    fn watch(&self, header: pb::ResponseHeader, request: pb::WatchCreateRequest) -> Watch {
        let view = View::of(&request);
        Watch {
            stream: self.stream,
            id: request.watch_id,
            range: Range {
                key: request.key,
                range_end: request.range_end,
                needs_leader: self.needs_leader,
                token: self.token.clone(),
            },
            start_revision: request.start_revision,
            header,
            progress: request.progress_notify,
            view,
            outlet: self.outlet.clone(),
        }
    }

    fn send_to_hub(&self, input: Input) {
        // This cannot fail, because the hub runs for as long as the proxy does.
        let _ = self.hub.send(input);
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        self.send_to_hub(Input::Gone(self.stream));
    }
}
