//! Watches. Any number of watches can share one gRPC stream, and they resume when the stream is lost.
//!
//! A [`Watcher`] owns a task, which owns the stream. The server responds to create requests in order, so each `created`
//! response belongs to the oldest watch that has no ID yet.
//!
//! Invariants for each watch:
//! - `next_revision` is the first revision that has not been delivered. A new stream resumes there, so no event is lost
//!   or repeated. The value 0 means "all changes after creation", and occurs only before the first `created` response.
//! - The events of one revision are delivered in one response, because fragments are reassembled first.
//!
//! Responses are routed by a lookup of their watch ID, without scanning the other watches.
//!
//! As in the Go client, each watch has an unbounded response queue. A caller that does not read its responses uses more
//! and more memory, but does not block the other watches on the stream.
//!
//! **Source**: etcd `client/v3/watch.go`.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::Event;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::client::Client;
use crate::error::{Code, Error};

pub(crate) const PATH: &str = "/etcdserverpb.Watch/Watch";
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(100);

type WatchResult = Result<pb::WatchResponse, Error>;

/// Returns the reason why the server canceled a watch, or `None` if `response` is not a cancellation.
pub fn cancel_error(response: &pb::WatchResponse) -> Option<Error> {
    let server = |code, text: &str| Error::Rpc { code, message: format!("etcdserver: {text}") };
    match response {
        response if response.compact_revision != 0 => {
            Some(server(Code::OutOfRange, "mvcc: required revision has been compacted"))
        }
        response if !response.canceled => None,
        response if response.cancel_reason.is_empty() => {
            Some(server(Code::OutOfRange, "mvcc: required revision is a future revision"))
        }
        response => {
            Some(Error::Rpc { code: Code::FailedPrecondition, message: response.cancel_reason.clone() })
        }
    }
}

/// Returns whether `response` is a progress notification, which says that all events up to its revision have been
/// delivered.
pub fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty()
        && !response.canceled
        && !response.created
        && response.compact_revision == 0
        && response.header.as_ref().is_some_and(|header| header.revision != 0)
}

enum Command {
    Create(Box<Sub>),
    Cancel(u64),
    Progress,
}

struct Sub {
    key: u64,
    request: pb::WatchCreateRequest,
    next_revision: i64,
    id: Option<i64>,
    fragments: Vec<Event>,
    notify_created: bool,
    responses: UnboundedSender<WatchResult>,
}

/// The watches on a stream, ordered by creation and indexed by their server-assigned IDs.
#[derive(Default)]
struct Subs {
    by_key: BTreeMap<u64, Sub>,
    /// Maps a server-assigned watch ID to the key in `by_key`.
    keys: HashMap<i64, u64>,
}

impl Subs {
    fn add(&mut self, sub: Sub) {
        self.by_key.insert(sub.key, sub);
    }

    fn remove(&mut self, key: u64) -> Option<Sub> {
        let sub = self.by_key.remove(&key)?;
        if let Some(id) = sub.id {
            self.keys.remove(&id);
        }
        Some(sub)
    }

    fn remove_id(&mut self, id: i64) -> Option<Sub> {
        let key = *self.keys.get(&id)?;
        self.remove(key)
    }

    fn by_id(&mut self, id: i64) -> Option<&mut Sub> {
        self.by_key.get_mut(self.keys.get(&id)?)
    }

    /// Records the ID that the server assigned to a watch.
    fn assign_id(&mut self, key: u64, id: i64) -> Option<&mut Sub> {
        let sub = self.by_key.get_mut(&key)?;
        sub.id = Some(id);
        self.keys.insert(id, key);
        Some(sub)
    }

    /// Discards the watch IDs and partial responses of the previous stream, which are not valid on a new one.
    fn forget_ids(&mut self) {
        self.keys.clear();
        for sub in self.by_key.values_mut() {
            sub.id = None;
            sub.fragments.clear();
        }
    }

    fn take(&mut self) -> impl Iterator<Item = Sub> + use<> {
        self.keys.clear();
        std::mem::take(&mut self.by_key).into_values()
    }
}

struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A set of watches that share one stream. The stream closes when all clones of the watcher and all its [`Watch`]es
/// have been dropped.
#[derive(Clone)]
pub struct Watcher {
    commands: UnboundedSender<Command>,
    task: Arc<Task>,
    next_key: Arc<std::sync::atomic::AtomicU64>,
}

/// A watch on a key or a range. Dropping it cancels the watch.
pub struct Watch {
    key: u64,
    responses: UnboundedReceiver<WatchResult>,
    watcher: Watcher,
}

impl Watch {
    /// Waits for the next response, which contains events, a progress notification or a cancellation (see
    /// [`cancel_error`]). Returns `None` once the watch has ended.
    pub async fn next(&mut self) -> Option<WatchResult> {
        self.responses.recv().await
    }

    pub(crate) fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchResult>> {
        self.responses.poll_recv(context)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.watcher.commands.send(Command::Cancel(self.key));
    }
}

impl Client {
    /// Creates a watcher, which runs any number of watches on one stream. With `require_leader`, its watches fail if
    /// the member that it is connected to has no leader.
    pub fn watcher(&self, require_leader: bool) -> Watcher {
        let (commands, queue) = mpsc::unbounded_channel();
        let (client, subs) = (self.without_timeout(), Subs::default());
        let actor = Actor { client, require_leader, commands: queue, subs };
        let task = Arc::new(Task(tokio::spawn(actor.run()).abort_handle()));
        Watcher { commands, task, next_key: Arc::default() }
    }

    /// Starts a watch on its own stream.
    pub fn watch(&self, request: pb::WatchCreateRequest) -> Watch {
        self.watcher(false).watch(request)
    }
}

impl Watcher {
    /// Starts a watch and returns immediately. The watch takes effect only when the server has created it. Use
    /// [`Watcher::watch_and_notify`] if you need to know when that has happened.
    pub fn watch(&self, request: pb::WatchCreateRequest) -> Watch {
        self.start(request, false)
    }

    /// Starts a watch whose first response confirms that the server has created it.
    pub fn watch_and_notify(&self, request: pb::WatchCreateRequest) -> Watch {
        self.start(request, true)
    }

    fn start(&self, request: pb::WatchCreateRequest, notify_created: bool) -> Watch {
        let key = self.next_key.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let (sender, responses) = mpsc::unbounded_channel();
        let sub = Sub {
            key,
            next_revision: request.start_revision,
            request,
            id: None,
            fragments: Vec::new(),
            notify_created,
            responses: sender,
        };
        let _ = self.commands.send(Command::Create(Box::new(sub)));
        Watch { key, responses, watcher: self.clone() }
    }

    /// Requests a progress notification for all watches on the stream. The server sends none while any of them is still
    /// catching up.
    pub fn request_progress(&self) {
        let _ = self.commands.send(Command::Progress);
    }

    /// Returns whether the watcher's background task is still running.
    pub fn is_open(&self) -> bool {
        !self.task.0.is_finished()
    }
}

struct Actor {
    client: Client,
    require_leader: bool,
    commands: UnboundedReceiver<Command>,
    subs: Subs,
}

/// The sending half of the open stream, with its pending create requests.
struct RequestSender {
    requests: UnboundedSender<pb::WatchRequest>,
    /// The local IDs of the watches that are waiting for their `created` response, in the order of their requests. A
    /// watch that is canceled in the meantime stays in the queue, because its response still arrives.
    creating: VecDeque<u64>,
}

impl RequestSender {
    fn send(&self, union: RequestUnion) {
        // A send fails only if the stream is broken, which the receiving half reports.
        let _ = self.requests.send(pb::WatchRequest { request_union: Some(union) });
    }

    fn create(&mut self, sub: &Sub) {
        let mut request = sub.request.clone();
        request.start_revision = sub.next_revision;
        self.creating.push_back(sub.key);
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
    }
}

impl Actor {
    async fn run(mut self) {
        let mut backoff = MIN_BACKOFF;
        loop {
            while self.subs.by_key.is_empty() {
                match self.commands.recv().await {
                    Some(Command::Create(sub)) => self.subs.add(*sub),
                    Some(_) => {}
                    None => return,
                }
            }
            let mut delivered = false;
            let Err(error) = self.run_stream(&mut delivered).await else { return };
            if delivered {
                backoff = MIN_BACKOFF;
            }
            if (error.is_final() && !self.client.should_try_voter(&error)) || error.is_server("no leader") {
                for sub in self.subs.take() {
                    let _ = sub.responses.send(Err(error.clone()));
                }
                continue;
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Runs one stream until it fails. Returns `Ok` if all handles have been dropped.
    async fn run_stream(&mut self, delivered: &mut bool) -> Result<(), Error> {
        let (requests, queue) = mpsc::unbounded_channel();
        let mut request_sender = RequestSender { requests, creating: VecDeque::new() };
        self.subs.forget_ids();
        self.subs.by_key.values().for_each(|sub| request_sender.create(sub));
        let requests = UnboundedReceiverStream::new(queue);
        let mut stream: tonic::Streaming<pb::WatchResponse> =
            self.client.open_stream(requests, PATH, self.require_leader).await?;
        loop {
            tokio::select! {
                message = stream.message() => match message? {
                    Some(response) => {
                        *delivered = true;
                        self.dispatch(response, &mut request_sender);
                    }
                    None => {
                        let message = "error reading from server: EOF".to_owned();
                        return Err(Error::Rpc { code: Code::Unavailable, message });
                    }
                },
                command = self.commands.recv() => match command {
                    Some(Command::Create(sub)) => {
                        request_sender.create(&sub);
                        self.subs.add(*sub);
                    }
                    Some(Command::Cancel(key)) => self.cancel(key, &request_sender),
                    Some(Command::Progress) => {
                        request_sender.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    }
                    None => return Ok(()),
                },
            }
        }
    }

    fn cancel(&mut self, key: u64, request_sender: &RequestSender) {
        if let Some(id) = self.subs.remove(key).and_then(|sub| sub.id) {
            request_sender.cancel(id);
        }
    }

    fn dispatch(&mut self, response: pb::WatchResponse, request_sender: &mut RequestSender) {
        if response.created {
            match request_sender.creating.pop_front() {
                Some(key) if self.subs.by_key.contains_key(&key) => self.created(key, response),
                // The caller dropped the watch before the server created it.
                _ if !response.canceled => request_sender.cancel(response.watch_id),
                _ => {}
            }
            return;
        }
        if response.watch_id == -1 && is_progress(&response) {
            for sub in self.subs.by_key.values_mut() {
                sub.progressed(&response);
                let _ = sub.responses.send(Ok(response.clone()));
            }
            return;
        }
        if response.canceled || response.compact_revision != 0 {
            let Some(sub) = self.subs.remove_id(response.watch_id) else { return };
            // Cancel the watch on the server too. After a compaction error, the server keeps the watch registered until
            // the client cancels it.
            request_sender.cancel(response.watch_id);
            let _ = sub.responses.send(Ok(pb::WatchResponse { canceled: true, ..response }));
            return;
        }
        if let Some(sub) = self.subs.by_id(response.watch_id) {
            sub.deliver(response);
        }
    }

    fn created(&mut self, key: u64, response: pb::WatchResponse) {
        if response.canceled {
            if let Some(sub) = self.subs.remove(key) {
                let _ = sub.responses.send(Ok(response));
            }
            return;
        }
        let Some(sub) = self.subs.assign_id(key, response.watch_id) else { return };
        if sub.next_revision == 0 {
            sub.next_revision = response.header.as_ref().map_or(0, |header| header.revision + 1);
        }
        if std::mem::take(&mut sub.notify_created) {
            let _ = sub.responses.send(Ok(response));
        }
    }
}

impl Sub {
    fn progressed(&mut self, response: &pb::WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.next_revision = self.next_revision.max(revision + 1);
    }

    fn deliver(&mut self, mut response: pb::WatchResponse) {
        self.fragments.append(&mut response.events);
        if response.fragment {
            return;
        }
        response.events = std::mem::take(&mut self.fragments);
        match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => self.next_revision = self.next_revision.max(kv.mod_revision + 1),
            None => self.progressed(&response),
        }
        let _ = self.responses.send(Ok(response));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::mvccpb::KeyValue;

    fn response(watch_id: i64, revision: i64, keys: &[&'static str]) -> pb::WatchResponse {
        let event = |key: &&'static str| Event {
            kv: Some(KeyValue { key: (*key).into(), mod_revision: revision, ..Default::default() }),
            ..Default::default()
        };
        pb::WatchResponse {
            header: Some(pb::ResponseHeader { revision, ..Default::default() }),
            watch_id,
            events: keys.iter().map(event).collect(),
            ..Default::default()
        }
    }

    fn sub(key: u64) -> (Sub, UnboundedReceiver<WatchResult>) {
        let (responses, receiver) = mpsc::unbounded_channel();
        let sub = Sub {
            key,
            request: pb::WatchCreateRequest { key: "k".into(), ..Default::default() },
            next_revision: 0,
            id: None,
            fragments: Vec::new(),
            notify_created: false,
            responses,
        };
        (sub, receiver)
    }

    /// Returns an actor with the given watches on an open stream, and a receiver for the requests that it sends.
    fn opened(subs: Vec<Sub>) -> (Actor, RequestSender, UnboundedReceiver<pb::WatchRequest>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let options = crate::Options::new(["127.0.0.1:1"]);
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let (requests, sent) = mpsc::unbounded_channel();
        let mut request_sender = RequestSender { requests, creating: VecDeque::new() };
        subs.iter().for_each(|sub| request_sender.create(sub));
        let (_, commands) = mpsc::unbounded_channel();
        let mut actor = Actor { client, require_leader: false, commands, subs: Subs::default() };
        subs.into_iter().for_each(|sub| actor.subs.add(sub));
        (actor, request_sender, sent)
    }

    fn created(watch_id: i64, revision: i64) -> pb::WatchResponse {
        pb::WatchResponse { created: true, ..response(watch_id, revision, &[]) }
    }

    #[test]
    fn created_answers_belong_to_the_watches_in_order() {
        let ((first, mut first_answers), (second, mut second_answers)) = (sub(0), sub(1));
        let (mut actor, mut request_sender, _sent) = opened(vec![first, second]);
        actor.dispatch(created(0, 5), &mut request_sender);
        actor.dispatch(created(1, 5), &mut request_sender);
        actor.dispatch(response(1, 6, &["b"]), &mut request_sender);
        assert!(first_answers.try_recv().is_err());
        assert_eq!(second_answers.try_recv().unwrap().unwrap().events.len(), 1);
        // These are the revisions at which a new stream would resume. The first watch has received no events.
        assert_eq!(actor.subs.by_key[&0].next_revision, 6);
        assert_eq!(actor.subs.by_key[&1].next_revision, 7);
    }

    #[test]
    fn fragments_arrive_as_one_response() {
        let (watch, mut responses) = sub(0);
        let (mut actor, mut request_sender, _sent) = opened(vec![watch]);
        actor.dispatch(created(0, 5), &mut request_sender);
        actor.dispatch(
            pb::WatchResponse { fragment: true, ..response(0, 7, &["a", "b"]) },
            &mut request_sender,
        );
        assert!(responses.try_recv().is_err());
        // If the stream were lost now, it would resume at revision 6 and receive all of revision 7 again.
        assert_eq!(actor.subs.by_key[&0].next_revision, 6);
        actor.dispatch(response(0, 7, &["c"]), &mut request_sender);
        assert_eq!(responses.try_recv().unwrap().unwrap().events.len(), 3);
        assert_eq!(actor.subs.by_key[&0].next_revision, 8);
    }

    #[test]
    fn progress_moves_the_restart_point_of_every_watch() {
        let (watch, mut responses) = sub(0);
        let (mut actor, mut request_sender, _sent) = opened(vec![watch]);
        actor.dispatch(created(0, 5), &mut request_sender);
        actor.dispatch(response(-1, 20, &[]), &mut request_sender);
        assert!(is_progress(&responses.try_recv().unwrap().unwrap()));
        assert_eq!(actor.subs.by_key[&0].next_revision, 21);
    }

    #[test]
    fn a_compacted_watch_ends_and_is_cancelled_at_the_server() {
        let (watch, mut responses) = sub(0);
        let (mut actor, mut request_sender, mut sent) = opened(vec![watch]);
        actor.dispatch(created(3, 5), &mut request_sender);
        sent.try_recv().unwrap();
        let compacted = pb::WatchResponse { canceled: true, compact_revision: 4, ..response(3, 0, &[]) };
        actor.dispatch(compacted, &mut request_sender);
        let answer = responses.try_recv().unwrap().unwrap();
        let text = cancel_error(&answer).unwrap().to_string();
        assert_eq!(text, "etcdserver: mvcc: required revision has been compacted");
        assert!(actor.subs.by_key.is_empty() && actor.subs.keys.is_empty());
        let cancel = sent.try_recv().unwrap().request_union.unwrap();
        assert_eq!(cancel, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 3 }));
    }

    #[test]
    fn each_of_many_watches_receives_only_its_own_events() {
        const WATCHES: u64 = 1_000;
        let (subs, mut responses): (Vec<_>, Vec<_>) = (0..WATCHES).map(sub).unzip();
        let (mut actor, mut request_sender, _sent) = opened(subs);
        (0..WATCHES as i64).for_each(|id| actor.dispatch(created(id, 5), &mut request_sender));
        (0..WATCHES as i64).for_each(|id| actor.dispatch(response(id, 6 + id, &["k"]), &mut request_sender));
        (0..WATCHES).for_each(|key| actor.cancel(key, &request_sender));
        for (id, responses) in (0..).zip(&mut responses) {
            assert_eq!(responses.try_recv().unwrap().unwrap(), response(id, 6 + id, &["k"]));
            assert!(responses.try_recv().is_err());
        }
        assert!(actor.subs.by_key.is_empty() && actor.subs.keys.is_empty());
    }

    #[test]
    fn ids_of_a_lost_stream_mean_nothing_on_the_next() {
        let ((first, mut first_answers), (second, mut second_answers)) = (sub(0), sub(1));
        let (mut actor, mut request_sender, _sent) = opened(vec![first, second]);
        actor.dispatch(created(0, 5), &mut request_sender);
        actor.dispatch(created(1, 5), &mut request_sender);
        actor.subs.forget_ids();
        actor.dispatch(response(1, 6, &["b"]), &mut request_sender);
        assert!(first_answers.try_recv().is_err() && second_answers.try_recv().is_err());
        request_sender.creating = VecDeque::from([0, 1]);
        actor.dispatch(created(1, 7), &mut request_sender);
        actor.dispatch(response(1, 8, &["a"]), &mut request_sender);
        assert_eq!(first_answers.try_recv().unwrap().unwrap().events.len(), 1);
        assert!(second_answers.try_recv().is_err());
    }

    #[test]
    fn a_watch_dropped_before_creation_is_cancelled_when_its_id_is_known() {
        let (watch, _answers) = sub(0);
        let (mut actor, mut request_sender, mut sent) = opened(vec![watch]);
        actor.cancel(0, &request_sender);
        sent.try_recv().unwrap();
        assert!(sent.try_recv().is_err());
        actor.dispatch(created(9, 5), &mut request_sender);
        let cancel = sent.try_recv().unwrap().request_union.unwrap();
        assert_eq!(cancel, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 9 }));
    }
}
