//! The sending half of a watch stream.
//!
//! etcd's gRPC proxy answers create requests in any order, and a `created` response does not name its request. So a
//! stream has only one unanswered create request, as in Go.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc::UnboundedSender;

use super::progress::ProgressRequests;
use super::silence::Limit;
use super::subs::Subs;

#[derive(Clone, Copy)]
pub(super) enum Request {
    /// Creates the watch with this local ID.
    Create(u64),
    Heartbeat,
    Progress,
}

pub(super) struct RequestSender {
    pub requests: UnboundedSender<pb::WatchRequest>,
    /// The request that awaits its `created` response. That still arrives if the watch is dropped in the meantime.
    unanswered: Option<Request>,
    /// The requests that wait for that response.
    unsent: VecDeque<Request>,
    pub progress: Option<ProgressRequests>,
    /// The highest start revision of the watches that the server has created on this stream.
    pub highest_start: i64,
}

impl RequestSender {
    pub fn new(requests: UnboundedSender<pb::WatchRequest>) -> Self {
        Self { requests, unanswered: None, unsent: VecDeque::new(), progress: None, highest_start: 0 }
    }

    pub fn enqueue(&mut self, request: Request, subs: &Subs) {
        self.unsent.push_back(request);
        self.send_unsent(subs);
    }

    /// Returns the local ID of the watch to which the next `created` response belongs.
    pub fn creating(&self) -> Option<u64> {
        match self.unanswered? {
            Request::Create(key) => Some(key),
            Request::Heartbeat | Request::Progress => None,
        }
    }

    pub fn note_created(&mut self, subs: &Subs) {
        self.unanswered = None;
        self.send_unsent(subs);
    }

    /// Records the member's revision. The member ignores progress requests while a watch starts after it.
    pub fn note_revision(&self, revision: i64) {
        if let Some(progress) = &self.progress {
            progress.set_future_watch(self.highest_start > revision);
        }
    }

    /// Returns which limit applies to the stream's silence.
    pub fn limit(&self) -> Limit {
        match self.unanswered {
            None => Limit::Idle,
            Some(Request::Heartbeat) if self.unsent.is_empty() => Limit::Heartbeat,
            Some(_) => Limit::Creation,
        }
    }

    pub fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
    }

    fn send_unsent(&mut self, subs: &Subs) {
        while self.unanswered.is_none()
            && let Some(request) = self.unsent.pop_front()
        {
            let create = match request {
                Request::Create(key) => {
                    let Some(sub) = subs.by_key.get(&key) else { continue };
                    pb::WatchCreateRequest { start_revision: sub.next_revision, ..sub.request.clone() }
                }
                Request::Heartbeat => heartbeat(),
                Request::Progress => {
                    self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    continue;
                }
            };

            self.unanswered = Some(request);
            self.send(RequestUnion::CreateRequest(create));
        }
    }

    fn send(&self, union: RequestUnion) {
        // A send fails only if the stream is broken, which the receiving half reports.
        let _ = self.requests.send(pb::WatchRequest { request_union: Some(union) });
    }
}

/// Returns a request for an empty range, which every server and proxy refuses. A progress request may get no response
/// at all. With a negative revision, etcd 3.7 does not check the stream's token, which may have expired.
pub(crate) fn heartbeat() -> pb::WatchCreateRequest {
    let key = Bytes::from_static(b"heartbeat");
    pb::WatchCreateRequest { key: key.clone(), range_end: key, start_revision: -1, ..Default::default() }
}
