//! The hub: the task that runs the [`Groups`] state machine, and opens and closes watches on the cluster as `Groups`
//! directs.
//!
//! The hub runs on the first worker and owns all the state. Client streams on any worker send it requests through
//! their intake, and take their responses from their [`Outlet`].
//!
//! The hub's input queue is unbounded. That is acceptable because a watch request is queued only after a round trip to
//! the cluster, and because responses from the cluster are buffered nowhere else.

use std::collections::HashMap;
use std::sync::Arc;

use client::Client;
use client::internal::{Namespace, Watcher};
use proto::etcdserverpb as pb;
use telemetry::log;
use telemetry::metrics::Families;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::body::Body;
use super::cluster_stream::{ClusterStream, Probes, StreamKey};
use super::groups::{BroadcastId, Effect, Groups, Range, StreamId, Watch};
use super::outlet::Outlet;

/// An input to the hub.
pub(crate) enum Input {
    /// Return a handle to a stream to the cluster.
    Borrow(StreamKey, oneshot::Sender<ClusterStream>),
    /// A [`ClusterStream`] was dropped.
    Release(StreamKey),
    /// Add a watch that has passed the permission check.
    Add(Watch),
    /// Tell a client that its request to create a watch was rejected. This goes through the hub task, like the stream's
    /// other responses, so that the responses stay in order.
    Refuse(Arc<Outlet>, Arc<Body>),
    /// Cancel a watch.
    Cancel(StreamId, i64),
    /// A client's stream has ended.
    Gone(StreamId),
    Response(BroadcastId, Box<pb::WatchResponse>),
    /// The cluster has no leader, so it ended a watch that required one.
    LeaderLost(BroadcastId),
}

/// The sending end of the hub's input queue.
pub(crate) type Inputs = UnboundedSender<Input>;

/// The hub's state.
pub(crate) struct Hub {
    client: Client,
    namespace: Namespace,
    families: Arc<Families>,
    groups: Groups,
    inputs: Inputs,
    open: HashMap<BroadcastId, Open>,
    watchers: HashMap<StreamKey, Shared>,
}

/// A watch that is open on the cluster.
struct Open {
    task: AbortHandle,
    _stream: ClusterStream,
}

/// A stream to the cluster, shared by all watches with the same [`StreamKey`].
struct Shared {
    watcher: Watcher,
    probes: Arc<Probes>,
    handles: usize,
}

impl Hub {
    pub(crate) fn new(
        client: Client,
        namespace: Namespace,
        families: Arc<Families>,
    ) -> (Self, UnboundedReceiver<Input>) {
        let (inputs, queue) = mpsc::unbounded_channel();
        let (groups, open, watchers) = (Groups::default(), HashMap::new(), HashMap::new());
        (Self { client, namespace, families, groups, inputs, open, watchers }, queue)
    }

    pub(crate) fn inputs(&self) -> Inputs {
        self.inputs.clone()
    }

    pub(crate) async fn run(mut self, mut queue: UnboundedReceiver<Input>) {
        while let Some(input) = queue.recv().await {
            self.handle(input);
            for effect in self.groups.take_effects() {
                match effect {
                    Effect::Open { id, range, start_revision } => self.open(id, range, start_revision),
                    Effect::Close { id } => self.close(id),
                }
            }
            self.families.proxy_watchers_coalescing.set(self.groups.coalesced);
            self.families.proxy_events_coalescing.set(self.groups.coalesced_events);
        }
    }

    fn handle(&mut self, input: Input) {
        match input {
            Input::Borrow(key, reply) => drop(reply.send(self.stream(key))),
            Input::Release(key) => self.release(&key),
            Input::Add(watch) => self.add(watch),
            Input::Refuse(outlet, body) => outlet.push(-1, &body),
            Input::Cancel(stream, id) => self.groups.cancel(stream, id),
            Input::Gone(stream) => self.groups.stream_gone(stream),
            Input::Response(id, response) => self.groups.response(id, &response),
            Input::LeaderLost(id) => self.groups.leader_lost(id),
        }
    }

    fn add(&mut self, watch: Watch) {
        let key = String::from_utf8_lossy(&watch.range.key).into_owned();
        let end = String::from_utf8_lossy(&watch.range.range_end).into_owned();
        if let Some(id) = self.groups.add(watch) {
            log::debug!("create watcher", "key" => key, "end" => end, "watcherId" => id);
        }
    }

    fn open(&mut self, id: BroadcastId, range: Range, start_revision: i64) {
        log::debug!("watch", "key" => String::from_utf8_lossy(&range.key).into_owned());
        let Range { mut key, mut range_end, needs_leader, token } = range;
        let stream = self.stream((token, needs_leader));
        self.namespace.add_prefix(&mut key, &mut range_end);
        let mut watch = stream.watcher.watch_and_notify(pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: true,
            prev_kv: true,
            ..Default::default()
        });
        let (inputs, namespace) = (self.inputs.clone(), self.namespace.clone());
        let task = tokio::spawn(async move {
            while let Some(answer) = watch.next().await {
                let input = match answer {
                    Ok(mut response) => {
                        namespace.strip_events(&mut response.events);
                        Input::Response(id, Box::new(response))
                    }
                    Err(error) if needs_leader && error.is_server("no leader") => Input::LeaderLost(id),
                    Err(error) => Input::Response(id, Box::new(ended(&error))),
                };
                // This cannot fail, because the hub outlives this task.
                let _ = inputs.send(input);
            }
        });
        self.open.insert(id, Open { task: task.abort_handle(), _stream: stream });
    }

    fn close(&mut self, id: BroadcastId) {
        let Some(open) = self.open.remove(&id) else { return };
        open.task.abort();
    }

    fn stream(&mut self, key: StreamKey) -> ClusterStream {
        let shared = self.watchers.entry(key.clone()).or_insert_with(|| {
            let (token, needs_leader) = &key;
            let client = match token {
                Some(token) => self.client.with_token(token),
                None => self.client.clone(),
            };
            Shared { watcher: client.watcher(*needs_leader), probes: Arc::default(), handles: 0 }
        });

        shared.handles += 1;
        ClusterStream {
            watcher: shared.watcher.clone(),
            probes: shared.probes.clone(),
            key,
            hub: self.inputs.clone(),
        }
    }

    fn release(&mut self, key: &StreamKey) {
        let shared = self.watchers.get_mut(key).expect("a stream outlives its handles");
        shared.handles -= 1;
        if shared.handles == 0 {
            self.watchers.remove(key);
        }
    }
}

/// Builds the response that cancels client watches after a permanent error on the stream to the cluster.
fn ended(error: &client::Error) -> pb::WatchResponse {
    pb::WatchResponse { canceled: true, cancel_reason: error.to_string(), ..Default::default() }
}
