//! The state for one peer: two streams in each direction, the pipeline, the snapshot sender and the probers.
//!
//! | message | route |
//! |---|---|
//! | `MsgApp` | the msgapp stream, falling back to the message stream and then the pipeline |
//! | `MsgSnap` | `POST /raft/snapshot` |
//! | all others | the message stream, falling back to the pipeline |
//!
//! A member that is not in the local member list yet ([`Remote`]) has only a pipeline. That is enough to reply to it
//! until the Raft log entry that adds it has been applied.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/{peer,remote}.go`.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use proto::raftpb::{self, MessageType};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use types::MemberId;

use crate::context::Shared;
use crate::down::DownDetector;
use crate::log::Limiter;
use crate::metrics::PeerMetrics;
use crate::outbox::{Offer, Outbox, OutgoingStream, StreamKind};
use crate::outgoing::Outgoing;
use crate::pipeline::{self, Pipeline};
use crate::prober::{self, Prober};
use crate::reader::StreamReader;
use crate::snapshot::send::SnapshotSender;
use crate::status::{Contact, PeerClock, PeerStatus};
use crate::stream_writer::StreamWriter;
use crate::url::{PeerUrl, UrlPicker};

/// The state common to [`Peer`] and [`Remote`].
struct Base {
    id: MemberId,
    shared: Arc<Shared>,
    runtime: Handle,
    picker: Arc<UrlPicker>,
    status: Arc<PeerStatus>,
    metrics: Arc<PeerMetrics>,
    pipeline: pipeline::Queue,
    tasks: Mutex<Vec<AbortHandle>>,
    full_queue_log_limiter: Limiter,
}

impl Base {
    fn new(shared: &Arc<Shared>, runtime: &Handle, id: MemberId, urls: Vec<PeerUrl>) -> Self {
        let metrics = shared.metrics.peer(id);
        let (pipeline, queue) = mpsc::channel(pipeline::QUEUE_MESSAGES);
        let base = Self {
            id,
            shared: shared.clone(),
            runtime: runtime.clone(),
            picker: Arc::new(UrlPicker::new(urls)),
            status: Arc::new(PeerStatus::new(id, shared.log().clone(), metrics.clone())),
            metrics,
            pipeline,
            tasks: Mutex::default(),
            full_queue_log_limiter: Limiter::default(),
        };
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        for _ in 0..pipeline::CONNECTIONS {
            let pipeline = Pipeline {
                peer: id,
                shared: shared.clone(),
                picker: base.picker.clone(),
                status: base.status.clone(),
                metrics: base.metrics.clone(),
                queue: queue.clone(),
            };
            base.spawn(pipeline.run());
        }
        base
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.runtime.spawn(task).abort_handle();
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task);
    }

    fn post(&self, message: Outgoing) {
        if let Err(error) = self.pipeline.try_send(message) {
            self.dropped(&error.into_inner().message, pipeline::NAME);
        }
    }

    /// Handles a message that was dropped because its queue is full. Raft is notified and retransmits later.
    fn dropped(&self, message: &raftpb::Message, route: &str) {
        self.metrics.sent_failures.inc();
        self.shared.handler().report_unreachable(self.id);
        let Some(suppressed) = self.full_queue_log_limiter.pass() else { return };
        self.shared.log().warn(
            "dropped internal Raft message since sending buffer is full",
            &[
                ("message-type", message.r#type().as_str_name().into()),
                ("local-member-id", self.shared.id().into()),
                ("from", MemberId(message.from()).into()),
                ("remote-peer-id", self.id.into()),
                ("remote-peer-name", route.into()),
                ("remote-peer-active", self.status.is_active().into()),
                ("lines-held-back", suppressed.into()),
            ],
        );
    }
}

impl Drop for Base {
    fn drop(&mut self) {
        for task in self.tasks.get_mut().drain(..) {
            task.abort();
        }
    }
}

/// The local member's connections to another member of the cluster.
pub(crate) struct Peer {
    base: Base,
    append: Arc<Outbox>,
    message: Arc<Outbox>,
    down: Arc<DownDetector>,
    /// See [`StreamReader::attached`].
    attached: Arc<Notify>,
    paused: Arc<AtomicBool>,
    /// Whether a snapshot is currently being sent to this peer.
    sends_snapshot: Arc<AtomicBool>,
}

impl Peer {
    /// Starts the stream readers, pipeline and probers for a member.
    pub(crate) fn start(shared: &Arc<Shared>, runtime: &Handle, id: MemberId, urls: Vec<PeerUrl>) -> Self {
        shared.log().info("starting remote peer", &[("remote-peer-id", id.into())]);
        let base = Base::new(shared, runtime, id, urls);
        let outbox = |kind| Outbox::new(kind, id, shared.clone(), base.status.clone(), base.metrics.clone());
        let peer = Self {
            append: outbox(StreamKind::Append),
            message: outbox(StreamKind::Message),
            down: DownDetector::new(id, shared.clone(), base.picker.clone()),
            attached: Arc::default(),
            paused: Arc::default(),
            sends_snapshot: Arc::default(),
            base,
        };
        for kind in [StreamKind::Append, StreamKind::Message] {
            peer.read_stream(kind);
        }
        for name in [prober::RAFT_MESSAGES, prober::SNAPSHOTS] {
            peer.probe(name);
        }
        shared.log().info("started remote peer", &[("remote-peer-id", id.into())]);
        peer
    }

    fn read_stream(&self, kind: StreamKind) {
        let reader = StreamReader {
            kind,
            peer: self.base.id,
            shared: self.base.shared.clone(),
            picker: self.base.picker.clone(),
            status: self.base.status.clone(),
            metrics: self.base.metrics.clone(),
            down: self.down.clone(),
            attached: self.attached.clone(),
            paused: self.paused.clone(),
        };
        self.base.spawn(reader.run());
    }

    fn probe(&self, name: &'static str) {
        let prober = Prober {
            name,
            peer: self.base.id,
            shared: self.base.shared.clone(),
            picker: self.base.picker.clone(),
            metrics: self.base.metrics.clone(),
            status: self.base.status.clone(),
        };
        self.base.spawn(prober.run());
    }

    /// Queues a message for the peer without blocking. It may not be sent until [`Peer::flush`] is called.
    pub(crate) fn send(&self, message: Outgoing) {
        if self.paused.load(Ordering::Relaxed) {
            return;
        }
        let offer = match message.message.r#type() {
            MessageType::MsgSnap => return self.send_snapshot(message.message),
            MessageType::MsgApp => match self.append.offer(message) {
                Offer::NoStream(message) => (self.message.offer(message), "streamMsg"),
                other => (other, "streamMsgAppV2"),
            },
            _ => (self.message.offer(message), "streamMsg"),
        };
        match offer {
            (Offer::Taken, _) => {}
            (Offer::Full(message), route) => self.base.dropped(&message.message, route),
            (Offer::NoStream(message), _) => self.base.post(message),
        }
    }

    /// Has the messages sent that [`Peer::send`] has queued, without blocking.
    pub(crate) fn flush(&self) {
        self.append.flush();
        self.message.flush();
    }

    fn send_snapshot(&self, message: raftpb::Message) {
        if self.sends_snapshot.swap(true, Ordering::AcqRel) {
            // A snapshot is already being sent to this peer, and only one is sent at a time. Report the new snapshot
            // to Raft as failed. The running transfer cannot stand in for it, because that transfer may have been
            // requested in an older term.
            return self.base.shared.handler().report_snapshot(self.base.id, false);
        }
        let sender = SnapshotSender {
            peer: self.base.id,
            shared: self.base.shared.clone(),
            picker: self.base.picker.clone(),
            status: self.base.status.clone(),
            metrics: self.base.metrics.clone(),
        };
        let done = ClearOnDrop(self.sends_snapshot.clone());
        self.base.spawn(async move {
            let _done = done;
            sender.run(message).await;
        });
    }

    /// Attaches a stream that the peer has requested.
    pub(crate) fn attach(&self, kind: StreamKind, writer: StreamWriter) -> OutgoingStream {
        self.attached.notify_waiters();
        let open = self.down.stream_opened();
        match kind {
            StreamKind::Append => self.append.attach(writer, open),
            StreamKind::Message => self.message.attach(writer, open),
        }
    }

    pub(crate) fn update(&self, urls: Vec<PeerUrl>) {
        self.base.picker.update(urls);
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        self.base.status.active_since()
    }

    pub(crate) fn clock(&self) -> Option<PeerClock> {
        self.base.status.clock()
    }

    pub(crate) fn contact(&self) -> Contact {
        // A peer sends three link heartbeats per read timeout, so this allows one to be missed.
        let silence = self.base.shared.config.read_timeout * 2 / 3;

        if self.down.was_down() {
            Contact::Down
        } else if self.base.status.last_heard().is_some_and(|heard| heard.elapsed() < silence) {
            Contact::Heard
        } else {
            Contact::Silent
        }
    }

    /// Sets whether all messages to and from the peer are discarded.
    pub(crate) fn pause(&self, paused: bool) {
        self.paused.store(paused, Ordering::Relaxed);
    }
}

/// Clears a flag when a task finishes or is cancelled.
struct ClearOnDrop(Arc<AtomicBool>);

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let id = [("remote-peer-id", self.base.id.into())];
        self.base.shared.log().info("stopping remote peer", &id);
        self.append.close();
        self.message.close();
        self.base.shared.log().info("stopped remote peer", &id);
    }
}

/// A member of this cluster that is not in the local member list yet.
pub(crate) struct Remote {
    base: Base,
}

impl Remote {
    pub(crate) fn start(shared: &Arc<Shared>, runtime: &Handle, id: MemberId, urls: Vec<PeerUrl>) -> Self {
        Self { base: Base::new(shared, runtime, id, urls) }
    }

    /// Sends a message through the pipeline (one POST request per message). A snapshot is not sent and is reported to
    /// Raft as failed, because only members in the local member list receive snapshots.
    pub(crate) fn send(&self, message: Outgoing) {
        if message.message.r#type() == MessageType::MsgSnap {
            return self.base.shared.handler().report_snapshot(self.base.id, false);
        }
        self.base.post(message);
    }

    /// Lets the already queued messages be sent after this `Remote` has been replaced by a [`Peer`].
    ///
    /// The queue may hold a learner's acknowledgement to the leader. If the acknowledgement were lost, the leader would
    /// consider the learner to be lagging until the next heartbeat.
    pub(crate) fn finish(&self) {
        // Drop the task handles without aborting the tasks. The tasks then send the remaining messages, and exit when
        // this `Remote` has been dropped and the queue is empty.
        self.base.tasks.lock().clear();
    }
}
