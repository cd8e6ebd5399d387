//! The thread that owns an embedded member.
//!
//! Starting and stopping a member blocks, and uses Tokio runtimes that must not be entered or dropped in async code. So
//! one thread starts the member, waits for a reason to stop it, and stops it. Async code only exchanges messages with it.

use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use server::embed::{self, Hooks, Serving};
use server::start::Cancellation;
use tokio::sync::{oneshot, watch};

use crate::{Config, Error, REMOVED, StartError, Url};

const PANICKED: &str = "the member panicked";

/// The reason why a member has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// The program stopped the member.
    #[error("the member was asked to stop")]
    Requested,
    /// The member was removed from its cluster, so its data directory cannot be used again.
    #[error("{REMOVED}")]
    Removed,
    /// The member found its database damaged, and has prepared a sound one. Start it again to install that database.
    #[error("the member must be started again to install a repaired database")]
    RepairPrepared,
    /// The member could not continue, for example after a failed fsync.
    #[error("{0}")]
    Failed(String),
}

/// What is known about a member once it serves clients.
pub(crate) struct Started {
    pub id: u64,
    pub config: Config,
    pub client_urls: Vec<Url>,
    pub peer_urls: Vec<Url>,
}

enum Message {
    Stop { reason: StopReason, drain_timeout: Duration },
    IsLeader(oneshot::Sender<bool>),
}

/// The handle of the thread. Dropping it stops the member, or cancels its start, and joins the thread.
pub(crate) struct Supervisor {
    messages: Sender<Message>,
    cancellation: Cancellation,
    stop_reason: watch::Receiver<Option<StopReason>>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    pub async fn start(config: Config) -> Result<(Self, Started), Error> {
        let (messages, inbox) = mpsc::channel();
        let (report_start, start_result) = oneshot::channel();
        let (report_stop, stop_reason) = watch::channel(None);
        let cancellation = Cancellation::default();

        let task = Task {
            config,
            cancellation: cancellation.clone(),
            messages: messages.clone(),
            inbox,
            report_start,
            report_stop,
        };
        let thread = thread::Builder::new().name("supervisor".to_owned()).spawn(|| task.run())?;
        let supervisor = Self { messages, cancellation, stop_reason, thread: Some(thread) };

        let started = start_result.await.map_err(|_| StartError::Fatal(PANICKED.to_owned()))??;
        Ok((supervisor, started))
    }

    pub async fn is_leader(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        let _ = self.messages.send(Message::IsLeader(reply));
        answer.await.unwrap_or(false)
    }

    /// Asks the member to stop, unless it has stopped already. Open requests have `drain_timeout` to finish.
    pub fn request_stop(&self, drain_timeout: Duration) {
        let _ = self.messages.send(Message::Stop { reason: StopReason::Requested, drain_timeout });
    }

    pub fn stop_reason(&self) -> Option<StopReason> {
        let has_ended = self.stop_reason.has_changed().is_err();
        self.stop_reason
            .borrow()
            .clone()
            .or_else(|| has_ended.then(|| StopReason::Failed(PANICKED.to_owned())))
    }

    pub async fn stopped(&self) -> StopReason {
        let mut receiver = self.stop_reason.clone();
        let reason = receiver.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| StopReason::Failed(PANICKED.to_owned()))
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.cancellation.cancel();
        // Do not wait for clients. They may run on the thread that this call blocks.
        self.request_stop(Duration::ZERO);

        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
    }
}

/// The state of the thread.
struct Task {
    config: Config,
    cancellation: Cancellation,
    messages: Sender<Message>,
    inbox: Receiver<Message>,
    report_start: oneshot::Sender<Result<Started, StartError>>,
    report_stop: watch::Sender<Option<StopReason>>,
}

impl Task {
    fn run(self) {
        let member = match self.start_member() {
            Ok(member) => member,
            Err(error) => return drop(self.report_start.send(Err(error))),
        };

        // If the start has been cancelled in the meantime, a request to stop follows.
        let _ = self.report_start.send(Ok(Started {
            id: member.node().id().0,
            config: member.config().clone(),
            client_urls: member.client_urls().to_vec(),
            peer_urls: member.peer_urls().to_vec(),
        }));

        for message in self.inbox {
            match message {
                Message::IsLeader(reply) => _ = reply.send(member.node().progress().is_leader()),
                Message::Stop { reason, drain_timeout } => {
                    member.stop_after(drain_timeout, &self.cancellation);
                    self.report_stop.send_replace(Some(reason));
                    return;
                }
            }
        }
    }

    fn start_member(&self) -> Result<Serving, StartError> {
        let messages = self.messages.clone();
        let drain_timeout = self.config.request_timeout();
        let stop = move |reason| _ = messages.send(Message::Stop { reason, drain_timeout });
        let stop_for_repair = stop.clone();

        let ended =
            move |text| stop(if text == REMOVED { StopReason::Removed } else { StopReason::Failed(text) });
        let hooks = Hooks {
            ended: Box::new(ended),
            cancellation: Some(self.cancellation.clone()),
            ..Hooks::default()
        };

        let member = embed::start(&self.config, hooks).map_err(|failure| *failure.error)?;
        member.on_repair_prepared(move || stop_for_repair(StopReason::RepairPrepared));
        Ok(member)
    }
}
