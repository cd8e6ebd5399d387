//! A fake cluster for tests, with scripted responses.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{
    Call, CallContext, Caller, Code, HttpBody, Listener, MethodInfo, Options, RequestBody, Requests,
    Responses, Service, Serving, Status, Workers,
};
use api::services::methods::{CLIENT_METHODS, id, path};
use client::Client;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::KeyValue;
use tokio::sync::watch;

use super::cache::MAX_ENTRY_BYTES;

/// The only key that exists, in any namespace. Its value is too large for the proxy's cache.
pub(crate) const LARGE_KEY: &[u8] = b"large";
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct Cluster {
    /// The revisions of the next responses. The last one is repeated.
    revisions: Arc<Mutex<VecDeque<i64>>>,
    /// Whether the cluster has a leader.
    leader: watch::Sender<bool>,
    /// For each watch created so far, whether its stream required a leader.
    watches: watch::Sender<Vec<bool>>,
}

/// A fake member that runs on its own thread.
pub(crate) struct Fake {
    cluster: Cluster,
    serving: Serving,
    _workers: Arc<Workers>,
}

impl Fake {
    pub(crate) fn start() -> Self {
        let cluster = Cluster {
            revisions: Arc::new(Mutex::new(VecDeque::from([1]))),
            leader: watch::Sender::new(true),
            watches: watch::Sender::default(),
        };
        let workers = Arc::new(Workers::start(1, "fake").unwrap());
        let listener = Listener::tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let serving = api::grpc::serve(&workers, listener, Options::default(), cluster.clone()).unwrap();
        Self { cluster, serving, _workers: workers }
    }

    pub(crate) fn address(&self) -> String {
        self.serving.local_addr().unwrap().to_string()
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(client::Options::new([self.address()])).await.unwrap()
    }

    /// Sets the revisions of the next responses. The last one is repeated.
    pub(crate) fn revisions<const N: usize>(&self, revisions: [i64; N]) {
        *self.cluster.revisions.lock() = revisions.into();
    }

    /// Simulates the loss of the leader.
    pub(crate) fn lose_leader(&self) {
        self.cluster.leader.send_replace(false);
    }

    /// Waits until `count` watches have been created, and returns for each whether its stream required a leader.
    pub(crate) async fn watches(&self, count: usize) -> Vec<bool> {
        let mut watches = self.cluster.watches.subscribe();
        let begun = watches.wait_for(|begun| begun.len() >= count);
        tokio::time::timeout(TEST_TIMEOUT, begun)
            .await
            .expect("too few watches were created")
            .unwrap()
            .clone()
    }
}

impl Cluster {
    fn header(&self) -> Option<pb::ResponseHeader> {
        let mut revisions = self.revisions.lock();
        let revision = if revisions.len() > 1 { revisions.pop_front() } else { revisions.front().copied() };
        revision.map(|revision| pb::ResponseHeader { revision, ..Default::default() })
    }

    async fn watch(
        self,
        mut requests: Requests<pb::WatchRequest>,
        context: CallContext,
        responses: &mut Responses,
    ) -> Result<(), Status> {
        let mut leader = self.leader.subscribe();
        loop {
            let lost = async {
                match context.requires_leader() {
                    // This cannot fail, because `self` holds the sender.
                    true => drop(leader.wait_for(|there| !there).await),
                    false => std::future::pending().await,
                }
            };
            let request = tokio::select! {
                () = lost => return Err(Status::new(Code::Unavailable, "etcdserver: no leader")),
                request = requests.next() => request,
            };
            let Some(request) = request else { std::future::pending().await };
            if let Some(RequestUnion::CreateRequest(create)) = request?.request_union {
                let header = self.header();
                if create.key == create.range_end {
                    let refusal = pb::WatchResponse {
                        header,
                        watch_id: -1,
                        created: true,
                        canceled: true,
                        ..Default::default()
                    };
                    responses.send(&refusal).await?;
                    continue;
                }

                self.watches.send_modify(|watches| watches.push(context.requires_leader()));
                let watch_id = self.watches.borrow().len() as i64;
                responses
                    .send(&pb::WatchResponse { header, watch_id, created: true, ..Default::default() })
                    .await?;
            }
        }
    }
}

impl Service for Cluster {
    const METHODS: &'static [MethodInfo] = CLIENT_METHODS;

    fn grpc(self: &Rc<Self>, call: Call) {
        let cluster = Self::clone(self);
        match call.path() {
            path::RANGE => call.unary(id::RANGE, async move |request: pb::RangeRequest, _| {
                let mut response = pb::RangeResponse { header: cluster.header(), ..Default::default() };
                if request.key.ends_with(LARGE_KEY) {
                    let value = vec![7_u8; MAX_ENTRY_BYTES].into();
                    response.kvs.push(KeyValue { key: request.key, value, ..Default::default() });
                }
                Ok(response)
            }),
            path::TXN => call.unary(id::TXN, async move |_: pb::TxnRequest, _| {
                Ok(pb::TxnResponse { header: cluster.header(), ..Default::default() })
            }),
            path::LEASE_KEEP_ALIVE => call.bidi(
                id::LEASE_KEEP_ALIVE,
                async move |mut requests: Requests<pb::LeaseKeepAliveRequest>,
                            _,
                            responses: &mut Responses| {
                    while let Some(request) = requests.next().await {
                        let answer =
                            pb::LeaseKeepAliveResponse { id: request?.id, ttl: 60, ..Default::default() };
                        responses.send(&answer).await?;
                    }
                    Ok(())
                },
            ),
            path::WATCH => call.bidi(id::WATCH, async move |requests, context, responses: &mut Responses| {
                cluster.watch(requests, context, responses).await
            }),
            _ => call.refuse_unknown(|_| true),
        }
    }

    async fn http(self: Rc<Self>, _: Request<RequestBody>, _: Caller) -> Response<HttpBody> {
        Response::new(Empty::new().boxed_unsync())
    }
}
