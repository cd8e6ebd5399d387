//! The task that owns a watch stream, and reopens it when it fails.
//!
//! A member responds to create requests in order, so each `created` response belongs to the oldest request that has
//! none yet. Other responses are routed by their watch ID. etcd's gRPC proxy responds in any order, so a shared stream
//! has only one unanswered create request, as in Go.

use std::collections::VecDeque;
use std::time::Duration;

use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, sleep_until};

use super::progress::ProgressRequests;
use super::subs::{Sub, Subs};
use super::{PATH, cancel_error, is_progress};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Error;
use crate::streams;

const DELAYS: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));
/// How long a shared stream may be silent while a watch awaits its creation. Without a limit, a member that hangs behind
/// a load balancer would block every later watch of the client.
const CREATE_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
/// A new token can be outdated at once by a change of users or roles, but a watch must not reopen its stream forever.
const MAX_TOKEN_REFUSALS: usize = 5;

pub(super) enum Command {
    Create(Box<Sub>),
    Resume(u64),
    Cancel(u64),
    Progress,
}

/// The handle of the task, which exits when the handle is dropped.
#[derive(Debug)]
pub(crate) struct WatchTask(UnboundedSender<Command>);

impl WatchTask {
    pub(super) fn start(client: Client) -> Self {
        let (commands, queue) = mpsc::unbounded_channel();
        client.runtime().spawn(Actor::new(client.clone(), queue).run());
        Self(commands)
    }

    pub(super) fn send(&self, command: Command) {
        // This fails only while the runtime shuts down.
        let _ = self.0.send(command);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.0.is_closed()
    }
}

struct Actor {
    client: Client,
    commands: UnboundedReceiver<Command>,
    subs: Subs,
    delays: Backoff,
    create_timeouts: Backoff,
    /// Whether the caller requests progress. It then receives all notifications, and the task requests none.
    forwards_progress: bool,
}

impl Actor {
    fn new(client: Client, commands: UnboundedReceiver<Command>) -> Self {
        Self {
            client,
            commands,
            subs: Subs::default(),
            delays: DELAYS,
            create_timeouts: CREATE_TIMEOUTS,
            forwards_progress: false,
        }
    }

    async fn run(mut self) {
        loop {
            // The next stream creates all watches, so the requests of these commands are discarded.
            let mut unconnected = RequestSender::new(mpsc::unbounded_channel().0);
            while self.subs.by_key.values().all(|sub| sub.is_paused) {
                let Some(command) = self.commands.recv().await else { return };
                self.execute(command, &mut unconnected);
            }

            let Err(error) = self.run_stream().await else { return };
            if !self.client.should_try_voter(&error) {
                self.subs.fail(&error, |sub| !sub.policy.survives(&error));
            }
            tokio::time::sleep(self.delays.step()).await;
        }
    }

    /// Runs one stream until it fails. Returns `Ok` if all handles have been dropped.
    async fn run_stream(&mut self) -> Result<(), Error> {
        let (requests, mut responses) = streams::open(self.client.clone(), PATH);
        let mut request_sender = RequestSender::new(requests);
        self.subs.forget_ids();
        self.subs.by_key.values().filter(|sub| !sub.is_paused).for_each(|sub| request_sender.create(sub));

        let is_shared = self.subs.by_key.values().any(|sub| sub.policy.pauses);
        let mut silent_since = Instant::now();

        loop {
            let is_creating = !request_sender.creating.is_empty();
            if !is_creating {
                self.create_timeouts.reset();
            }

            tokio::select! {
                response = responses.next() => {
                    let response = response?;
                    if self.needs_new_token(&response, &request_sender) {
                        return Err(Error::stream_ended());
                    }
                    silent_since = Instant::now();
                    self.delays.reset();
                    self.dispatch(response, &mut request_sender);
                }
                command = self.commands.recv() => {
                    let Some(command) = command else { return Ok(()) };
                    if !is_creating {
                        silent_since = Instant::now();
                    }
                    self.execute(command, &mut request_sender);
                }
                () = sleep_until(silent_since + self.create_timeouts.current()), if is_shared && is_creating => {
                    self.create_timeouts.step();
                    return Err(Error::stream_ended());
                }
            }
        }
    }

    fn execute(&mut self, command: Command, request_sender: &mut RequestSender) {
        match command {
            Command::Create(sub) => self.create(*sub, request_sender),
            Command::Resume(key) => {
                if let Some(sub) = self.subs.by_key.get_mut(&key) {
                    sub.is_paused = false;
                    request_sender.create(sub);
                }
            }
            Command::Cancel(key) => self.cancel(key, request_sender),
            Command::Progress => {
                self.forwards_progress = true;
                request_sender.progress = None;
                request_sender.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            }
        }
    }

    fn create(&mut self, mut sub: Sub, request_sender: &mut RequestSender) {
        self.client.namespace.add_prefix(&mut sub.request.key, &mut sub.request.range_end);
        // The server would answer an oversized request by ending the stream of all watches.
        if let Err(error) = self.client.check_size(&sub.request) {
            return sub.responses.send(Err(error));
        }

        request_sender.create(&sub);
        self.subs.add(sub);
    }

    fn cancel(&mut self, key: u64, request_sender: &RequestSender) {
        if let Some(id) = self.subs.remove(key).and_then(|sub| sub.id) {
            request_sender.cancel(id);
        }
    }

    /// Returns whether a watch was refused that a new stream may create. An open stream cannot change its token.
    fn needs_new_token(&mut self, response: &pb::WatchResponse, request_sender: &RequestSender) -> bool {
        let is_stale = response.created && cancel_error(response).is_some_and(|error| error.is_stale_token());
        if !is_stale || !self.client.can_log_in() {
            return false;
        }

        let refused = request_sender.creating.front().and_then(|key| self.subs.by_key.get_mut(key));
        let Some(sub) = refused else { return false };
        sub.token_refusals += 1;
        sub.token_refusals <= MAX_TOKEN_REFUSALS
    }

    fn dispatch(&mut self, response: pb::WatchResponse, request_sender: &mut RequestSender) {
        if response.created {
            self.created(response, request_sender);
            request_sender.create_next(&self.subs);
        } else if response.watch_id == -1 && is_progress(&response) {
            self.progressed(&response, request_sender);
        } else if response.canceled || response.compact_revision != 0 {
            let Some(sub) = self.subs.remove_id(response.watch_id) else { return };
            // After a compaction error, the server keeps the watch registered until the client cancels it.
            request_sender.cancel(response.watch_id);
            sub.responses.send(Ok(pb::WatchResponse { canceled: true, ..response }));
        } else {
            self.deliver(response, request_sender);
        }
    }

    fn created(&mut self, response: pb::WatchResponse, request_sender: &mut RequestSender) {
        let key = request_sender.creating.pop_front();
        if response.canceled {
            if let Some(sub) = key.and_then(|key| self.subs.remove(key)) {
                sub.responses.send(Ok(response));
            }
            return;
        }

        let Some(sub) = key.and_then(|key| self.subs.assign_id(key, response.watch_id)) else {
            // The caller dropped the watch before the server created it.
            return request_sender.cancel(response.watch_id);
        };

        // With a password, even a healthy stream is reopened, which must not end its quiet watches.
        let needs_progress = sub.policy.requests_progress || self.client.can_log_in();
        if needs_progress && !self.forwards_progress && request_sender.progress.is_none() {
            let member_id = response.header.unwrap_or_default().member_id;
            let requests = request_sender.requests.clone();
            request_sender.progress = Some(ProgressRequests::start(&self.client, member_id, requests));
        }
        sub.created(response);
    }

    fn progressed(&mut self, response: &pb::WatchResponse, request_sender: &RequestSender) {
        if let Some(progress) = &request_sender.progress {
            progress.note_response();
        }

        for sub in self.subs.by_key.values_mut() {
            sub.stream_progressed(response.header.unwrap_or_default().revision);
            if self.forwards_progress {
                sub.responses.send(Ok(response.clone()));
            }
        }
    }

    fn deliver(&mut self, mut response: pb::WatchResponse, request_sender: &RequestSender) {
        let id = response.watch_id;
        let Some(sub) = self.subs.by_id(id) else { return };
        let length = response.encoded_len();
        let limit = self.client.shared.options.max_receive_bytes;

        if length > limit {
            sub.responses.send(Err(Error::response_too_large(length, limit)));
            self.subs.remove_id(id);
            request_sender.cancel(id);
        } else if sub.policy.pauses && sub.responses.is_full() {
            self.subs.pause(id);
            request_sender.cancel(id);
        } else {
            self.client.namespace.strip_events(&mut response.events);
            sub.deliver(response);
        }
    }
}

/// The sending half of the open stream, with its pending create requests.
struct RequestSender {
    requests: UnboundedSender<pb::WatchRequest>,
    /// The local IDs of the watches that are waiting for their `created` response, in the order of their requests. A
    /// watch that is canceled in the meantime stays in the queue, because its response still arrives.
    creating: VecDeque<u64>,
    /// The local IDs of the watches on a shared stream whose requests wait until `creating` is empty.
    unsent: VecDeque<u64>,
    progress: Option<ProgressRequests>,
}

impl RequestSender {
    fn new(requests: UnboundedSender<pb::WatchRequest>) -> Self {
        Self { requests, creating: VecDeque::new(), unsent: VecDeque::new(), progress: None }
    }

    fn send(&self, union: RequestUnion) {
        // A send fails only if the stream is broken, which the receiving half reports.
        let _ = self.requests.send(pb::WatchRequest { request_union: Some(union) });
    }

    fn create(&mut self, sub: &Sub) {
        let is_shared = sub.policy.pauses;
        if is_shared && !self.creating.is_empty() {
            self.unsent.push_back(sub.key);
            return;
        }

        let mut request = sub.request.clone();
        request.start_revision = sub.next_revision;
        self.creating.push_back(sub.key);
        self.send(RequestUnion::CreateRequest(request));
    }

    /// Sends the oldest unsent request whose watch has not been dropped.
    fn create_next(&mut self, subs: &Subs) {
        while self.creating.is_empty()
            && let Some(key) = self.unsent.pop_front()
        {
            if let Some(sub) = subs.by_key.get(&key) {
                self.create(sub);
            }
        }
    }

    fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
    }
}

#[cfg(test)]
mod tests;
