//! The Lease service. Renewals from all clients with the same auth token share one stream to the cluster. Concurrent
//! renewals of the same lease share one request.
//!
//! etcd's proxy keeps renewing a lease for up to one TTL after its owner has stopped. This proxy renews a lease only
//! when a client asks for it.
//!
//! **Source**: etcd `server/proxy/grpcproxy/lease.go`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{CallContext, Reply, Requests, Responses, Status};
use client::Client;
use client::internal::Streaming;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::Proxy;
use super::payloads::Payloads;
use super::upstream::broken;

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// The delay before a failed stream is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to wait for a member's response to a lease renewal before trying another member. It is short because a TTL
/// can be just a few seconds, and many clients' leases are renewed over one stream.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A stream that has been idle for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of pending renewals per client stream.
const MAX_PENDING_RENEWALS: usize = 1024;

/// Handles `Lease.LeaseTimeToLive`. Returns only the keys that are inside the namespace.
pub(crate) async fn time_to_live(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    let mut response = proxy.upstream.call(context, request).await?;
    proxy.upstream.namespace.strip_lease_keys(&mut response.keys);
    Ok(response)
}

/// Handles `Lease.LeaseKeepAlive`.
pub(crate) async fn keep_alive(
    proxy: &Proxy,
    context: &CallContext,
    requests: Requests<pb::LeaseKeepAliveRequest>,
    responses: &mut Responses,
) -> Result<(), Status> {
    tokio::select! {
        ended = renew_all(proxy, context, requests, responses) => ended,
        lost = proxy.leader.lost_for(context) => Err(lost),
    }
}

async fn renew_all(
    proxy: &Proxy,
    context: &CallContext,
    mut requests: Requests<pb::LeaseKeepAliveRequest>,
    responses: &mut Responses,
) -> Result<(), Status> {
    let payloads = Payloads::of(context, proxy.has_payload_log);
    let mut waiting = FuturesOrdered::new();
    let mut open = true;
    while open || !waiting.is_empty() {
        tokio::select! {
            request = requests.next(), if open && waiting.len() < MAX_PENDING_RENEWALS => match request {
                Some(request) => {
                    let request = request.inspect_err(|status| payloads.receives_no_more(Some(status)))?;
                    payloads.received(&request);
                    waiting.push_back(proxy.renewals.renew(context.token(), request.id));
                }
                None => {
                    payloads.receives_no_more(None);
                    open = false;
                }
            },
            Some(answer) = waiting.next(), if !waiting.is_empty() => {
                // The reply channel closes without an answer only if the renewal task is gone. That should not happen,
                // because the task answers every request before it exits.
                let answer = answer.unwrap_or_else(|_| Err(Status::canceled()));
                let frame = answer?.into_frame();
                let sent = responses.send_frames(frame.clone(), 1).await;
                payloads.sent(&frame, &sent);
                sent?;
            }
        }
    }
    Ok(())
}

type RenewalResult = Result<pb::LeaseKeepAliveResponse, Status>;
type Renewal = (i64, oneshot::Sender<RenewalResult>);

/// The keepalive streams to the cluster, one for each auth token.
pub(crate) struct Renewals {
    client: Client,
    runtime: tokio::runtime::Handle,
    streams: Mutex<HashMap<Option<Arc<str>>, UnboundedSender<Renewal>>>,
}

impl Renewals {
    /// Creates an empty set of streams. Call this on the thread that owns `client`, because the streams will run there.
    pub(crate) fn new(client: Client) -> Self {
        Self { client, runtime: tokio::runtime::Handle::current(), streams: Mutex::default() }
    }

    fn renew(&self, token: Option<&str>, id: i64) -> oneshot::Receiver<RenewalResult> {
        let (reply, answer) = oneshot::channel();
        let token: Option<Arc<str>> = token.map(Into::into);
        let mut streams = self.streams.lock();
        let unsent = match streams.get(&token) {
            Some(stream) => stream.send((id, reply)).err().map(|unsent| unsent.0),
            None => Some((id, reply)),
        };
        if let Some(renewal) = unsent {
            streams.retain(|_, stream| !stream.is_closed());
            let client = match &token {
                Some(token) => self.client.with_token(token),
                None => self.client.clone(),
            };
            // The queue can be unbounded because each client has a limited number of pending renewals.
            let (sender, queue) = mpsc::unbounded_channel();
            // This cannot fail, because the receiver was just created.
            let _ = sender.send(renewal);
            self.runtime.spawn(RenewalTask { client, queue, waiting: HashMap::new() }.run());
            streams.insert(token, sender);
        }
        answer
    }
}

/// The task that owns one keepalive stream to the cluster. It reopens the stream for as long as renewals are pending.
struct RenewalTask {
    client: Client,
    queue: UnboundedReceiver<Renewal>,
    waiting: HashMap<i64, Vec<oneshot::Sender<RenewalResult>>>,
}

impl RenewalTask {
    async fn run(mut self) {
        loop {
            match timeout(IDLE_TIMEOUT, self.queue.recv()).await {
                Ok(Some(renewal)) => self.serve(renewal).await,
                Ok(None) => return,
                // No renewal has arrived for `IDLE_TIMEOUT`, so close the queue to end this task. Requests that are
                // already queued are still served, and later requests start a new task.
                Err(_) => self.queue.close(),
            }
        }
    }

    /// Renews leases until no more renewals are pending.
    async fn serve(&mut self, renewal: Renewal) {
        self.enqueue(renewal);
        while !self.waiting.is_empty() {
            let Err(error) = self.stream().await else { return };
            if !matches!(error.code(), Some(client::Code::Unavailable)) {
                let status = broken(error);
                let waiting = self.waiting.drain().flat_map(|(_, waiting)| waiting);
                // Ignore send errors: the client may have disconnected.
                waiting.for_each(|reply| drop(reply.send(Err(status.clone()))));
                return;
            }
            self.waiting.values_mut().for_each(|waiting| waiting.retain(|reply| !reply.is_closed()));
            self.waiting.retain(|_, waiting| !waiting.is_empty());
            sleep(RETRY_DELAY).await;
        }
    }

    /// Records that a client waits for the renewal of a lease. Returns `true` if the caller must send a request to the
    /// cluster, and `false` if a request for this lease is already pending.
    fn enqueue(&mut self, (id, reply): Renewal) -> bool {
        let waiting = self.waiting.entry(id).or_default();
        waiting.push(reply);
        waiting.len() == 1
    }

    /// Renews leases on one stream to the cluster.
    ///
    /// Returns an error if the stream fails or times out, in which case the caller opens a new stream to the next
    /// member. Returns `Ok` when no renewal is pending and the queue is either closed or has been idle for
    /// `IDLE_TIMEOUT`.
    async fn stream(&mut self) -> Result<(), client::Error> {
        let (sender, requests) = mpsc::unbounded_channel();
        // Ignore send errors: the receiving half reports a closed stream.
        let ask = |id| {
            let _ = sender.send(pb::LeaseKeepAliveRequest { id });
        };
        self.waiting.keys().for_each(|id| ask(*id));
        let requests = UnboundedReceiverStream::new(requests);
        let opening = self.client.open_stream(requests, PATH, true);
        let mut stream: Streaming<pb::LeaseKeepAliveResponse> =
            timeout(RENEWAL_TIMEOUT, opening).await.unwrap_or_else(|_| Err(unresponsive()))?;
        let mut open = true;
        // The time at which the wait for the next response began.
        let mut since = Instant::now();
        while open || !self.waiting.is_empty() {
            tokio::select! {
                answer = stream.message() => match answer? {
                    Some(answer) => {
                        since = Instant::now();
                        let waiting = self.waiting.remove(&answer.id).unwrap_or_default();
                        // Ignore send errors: the client may have disconnected.
                        waiting.into_iter().for_each(|reply| drop(reply.send(Ok(answer))));
                    }
                    None => return Err(unresponsive()),
                },
                renewal = self.queue.recv(), if open => match renewal {
                    Some(renewal) => {
                        if self.waiting.is_empty() {
                            since = Instant::now();
                        }
                        let id = renewal.0;
                        if self.enqueue(renewal) {
                            ask(id);
                        }
                    }
                    None => open = false,
                },
                () = sleep_until(since + RENEWAL_TIMEOUT), if !self.waiting.is_empty() => return Err(unresponsive()),
                () = sleep(IDLE_TIMEOUT), if self.waiting.is_empty() => return Ok(()),
            }
        }
        Ok(())
    }
}

/// Returns the error for a member that closed the stream or stopped responding.
fn unresponsive() -> client::Error {
    let message = "error reading from server: EOF".to_owned();
    client::Error::Rpc { code: client::Code::Unavailable, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::fake::{Fake, TEST_TIMEOUT};

    /// Regression test: on the idle timeout, the queue was dropped together with newly arrived renewals, and their
    /// clients received `Canceled`.
    #[tokio::test]
    async fn renewals_queued_at_the_idle_timeout_are_served() {
        let cluster = Fake::start();
        let (sender, mut queue) = mpsc::unbounded_channel();
        let answers: Vec<_> = [7, 8, 7]
            .map(|id| {
                let (reply, answer) = oneshot::channel();
                assert!(sender.send((id, reply)).is_ok());
                answer
            })
            .into();
        queue.close();
        let renewing = RenewalTask { client: cluster.client().await, queue, waiting: HashMap::new() };
        timeout(TEST_TIMEOUT, renewing.run()).await.expect("the task should exit after serving all renewals");
        for (answer, id) in answers.into_iter().zip([7, 8, 7]) {
            assert_eq!(
                answer.await.expect("the task should reply").expect("the renewal should succeed").id,
                id
            );
        }
    }
}
