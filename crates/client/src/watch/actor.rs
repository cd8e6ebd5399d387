//! The task that owns a watch stream, and reopens it when it fails.
//!
//! A `created` response belongs to the only unanswered create request. Other responses are routed by their watch ID.

use std::time::Duration;

use prost::Message as _;
use proto::etcdserverpb as pb;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, sleep_until};

use super::progress::ProgressRequests;
use super::requests::{Request, RequestSender};
use super::silence::{Limit, SilenceLimits};
use super::subs::{Sub, Subs};
use super::{PATH, cancel_error, is_progress};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Error;
use crate::streams;

const DELAYS: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));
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
    pub(super) fn start_shared(client: Client) -> Self {
        Self::start(client, true)
    }

    pub(super) fn start_exclusive(client: Client) -> Self {
        Self::start(client, false)
    }

    fn start(client: Client, is_shared: bool) -> Self {
        let (commands, queue) = mpsc::unbounded_channel();
        client.runtime().spawn(Actor::new(client.clone(), queue, is_shared).run());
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

/// Why a stream has ended.
enum End {
    /// All handles have been dropped.
    Dropped,
    Silent,
    Failed(Error),
}

struct Actor {
    client: Client,
    commands: UnboundedReceiver<Command>,
    subs: Subs,
    delays: Backoff,
    /// Whether all watches of the client use this stream. It then leaves a member that is silent for too long.
    is_shared: bool,
    silence_limits: SilenceLimits,
    /// Whether the caller requests progress. It then receives all notifications, and the task requests none.
    forwards_progress: bool,
}

impl Actor {
    fn new(client: Client, commands: UnboundedReceiver<Command>, is_shared: bool) -> Self {
        Self {
            client,
            commands,
            subs: Subs::default(),
            delays: DELAYS,
            is_shared,
            silence_limits: SilenceLimits::new(),
            forwards_progress: false,
        }
    }

    async fn run(mut self) {
        let mut opener = self.client.clone();

        loop {
            // The next stream creates all watches, so the requests of these commands are discarded.
            let mut unconnected = RequestSender::new(mpsc::unbounded_channel().0);
            while self.subs.by_key.values().all(|sub| sub.is_paused) {
                let Some(command) = self.commands.recv().await else { return };
                self.execute(command, &mut unconnected);
            }

            let token_before = self.client.shared.token();
            let end = self.run_stream(opener).await;
            self.subs.by_key.values_mut().for_each(|sub| sub.was_interrupted = true);

            let error = match end {
                End::Dropped => return,
                // A load balancer that alternates between two members would send each login to the working one, and each
                // stream to the other.
                End::Silent if self.client.shared.token() != token_before => {
                    opener = self.client.with_current_token();
                    continue;
                }
                End::Silent => Error::stream_ended(),
                End::Failed(error) => error,
            };

            tracing::debug!(%error, "the watch stream has failed");
            if !self.client.should_try_voter(&error) {
                self.subs.fail(&error, |sub| !sub.policy.survives(&error));
            }
            opener = self.client.clone();
            tokio::time::sleep(self.delays.step()).await;
        }
    }

    async fn run_stream(&mut self, opener: Client) -> End {
        let (requests, mut responses) = streams::open(opener, PATH);
        let mut request_sender = RequestSender::new(requests);
        self.subs.forget_ids();
        for sub in self.subs.by_key.values().filter(|sub| !sub.is_paused) {
            request_sender.enqueue(Request::Create(sub.key), &self.subs);
        }

        // The time of the last response, or of the request that awaits the next one.
        let mut silent_since = Instant::now();

        loop {
            let limit = request_sender.limit();
            if limit != Limit::Creation {
                self.silence_limits.note_all_created();
            }
            let is_limited = self.is_shared && !self.subs.by_key.is_empty();

            tokio::select! {
                command = self.commands.recv() => {
                    let Some(command) = command else { return End::Dropped };
                    self.execute(command, &mut request_sender);
                    if limit == Limit::Idle && request_sender.limit() != Limit::Idle {
                        silent_since = Instant::now();
                    }
                }
                response = responses.next() => {
                    let response = match response {
                        Ok(response) => response,
                        Err(error) => return End::Failed(error),
                    };
                    if self.needs_new_token(&response, &request_sender) {
                        return End::Failed(Error::stream_ended());
                    }
                    silent_since = Instant::now();
                    self.delays.reset();
                    self.dispatch(response, &mut request_sender);
                }
                () = sleep_until(silent_since + self.silence_limits.of(limit)), if is_limited => {
                    if limit != Limit::Idle {
                        self.silence_limits.note_expired(limit);
                        // The next stream may reuse an expired token, which must not count against the watches.
                        self.subs.by_key.values_mut().for_each(|sub| sub.token_refusals = 0);
                        return End::Silent;
                    }
                    request_sender.enqueue(Request::Heartbeat, &self.subs);
                    silent_since = Instant::now();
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
                    request_sender.enqueue(Request::Create(key), &self.subs);
                }
            }
            Command::Cancel(key) => self.cancel(key, request_sender),
            Command::Progress => {
                self.forwards_progress = true;
                request_sender.progress = None;
                request_sender.enqueue(Request::Progress, &self.subs);
            }
        }
    }

    fn create(&mut self, mut sub: Sub, request_sender: &mut RequestSender) {
        self.client.namespace.add_prefix(&mut sub.request.key, &mut sub.request.range_end);
        // The server would answer an oversized request by ending the stream of all watches.
        if let Err(error) = self.client.check_size(&sub.request) {
            return sub.responses.send(Err(error));
        }

        let key = sub.key;
        self.subs.add(sub);
        request_sender.enqueue(Request::Create(key), &self.subs);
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

        let refused = request_sender.creating().and_then(|key| self.subs.by_key.get_mut(&key));
        let Some(sub) = refused else { return false };
        sub.token_refusals += 1;
        sub.token_refusals <= MAX_TOKEN_REFUSALS
    }

    fn dispatch(&mut self, response: pb::WatchResponse, request_sender: &mut RequestSender) {
        if response.created {
            self.created(response, request_sender);
            request_sender.note_created(&self.subs);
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
        let key = request_sender.creating();
        if key.is_none() {
            self.silence_limits.note_caught_up();
        }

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

        let header = response.header.unwrap_or_default();
        if sub.policy.checks_history && sub.meets_other_history(&header) {
            tracing::info!(
                revision = header.revision,
                "a watch would resume in another history; reading again"
            );
            let compact_revision = sub.next_revision.max(1);
            return self.dispatch(
                pb::WatchResponse { created: false, compact_revision, ..response },
                request_sender,
            );
        }
        if sub.was_interrupted {
            tracing::info!(revision = sub.next_revision, member_id = header.member_id, "resumed a watch");
        }

        // With a password, even a healthy stream is reopened, which must not end its quiet watches.
        let needs_progress = sub.policy.requests_progress || self.client.can_log_in();
        if needs_progress && !self.forwards_progress && request_sender.progress.is_none() {
            let requests = request_sender.requests.clone();
            request_sender.progress = Some(ProgressRequests::start(&self.client, header.member_id, requests));
        }
        request_sender.highest_start = request_sender.highest_start.max(sub.next_revision);
        request_sender.note_revision(header.revision);
        sub.created(response);
    }

    fn progressed(&mut self, response: &pb::WatchResponse, request_sender: &RequestSender) {
        if let Some(progress) = &request_sender.progress {
            progress.note_response();
        }
        request_sender.note_revision(response.header.unwrap_or_default().revision);
        self.silence_limits.note_caught_up();

        for sub in self.subs.by_key.values_mut().filter(|sub| sub.id.is_some()) {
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

#[cfg(test)]
mod tests;
