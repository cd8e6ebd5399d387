//! The task that creates and deletes one key of a session. Callers only send it commands, so dropping their futures
//! never interrupts a write.
//!
//! Invariants:
//! - Commands run in order, so an attempt begins after the cleanup of the previous one.
//! - The key is deleted when it has no claim and is not held, and only then.
//! - A deletion compares the create revision, so a delayed one cannot remove a later key.
//! - A creation whose outcome is unknown can be applied at any later time, which no comparison prevents. After one, the
//!   task watches the unused key until the session ends, and deletes it whenever it appears.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

use super::contender::{Contender, holder_request};
use crate::{Error, ErrorKind, KeyValue, Op, OpResponse, Rpc as _, Txn};

/// The pause before each search for a stray key. It limits the retries if the server refuses them.
const STRAY_KEY_DELAY: Duration = Duration::from_secs(1);

type Reply<T> = oneshot::Sender<Result<T, Error>>;

pub(super) enum Command {
    /// An attempt has begun. The key stays until the matching `Unclaim`.
    Claim,
    Unclaim,
    /// Creates the key, unless it exists.
    Enter {
        value: Bytes,
        reply: Reply<Entered>,
    },
    /// A `Mutex` or an `Election` has won with this create revision. The key stays until `Release`, even without claims.
    Hold(i64),
    Release(i64),
    /// Reports whether the cleanup after all earlier commands has succeeded.
    Confirm(Reply<()>),
}

pub(super) struct Entered {
    pub own: KeyValue,
    pub is_first: bool,
    pub header: pb::ResponseHeader,
}

/// The running tasks of a session, by key. Commands are sent under the lock, so an exiting task misses none.
#[derive(Default)]
pub(super) struct KeyTasks(Mutex<HashMap<Bytes, UnboundedSender<Command>>>);

impl KeyTasks {
    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, UnboundedSender<Command>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contender {
    pub fn send(&self, command: Command) {
        let mut tasks = self.session.key_tasks.lock();
        let commands = tasks.entry(self.key.clone()).or_insert_with(|| Task::start(self));
        // This fails only while the runtime shuts down.
        let _ = commands.send(command);
    }

    /// Waits until the key has been deleted, unless it is still in use.
    pub async fn confirm_cleanup(&self) -> Result<(), Error> {
        let (reply, result) = oneshot::channel();
        self.send(Command::Confirm(reply));

        let confirmed = async { result.await.unwrap_or(Err(Error::Canceled)) };
        self.client().within_deadline(pb::TxnRequest::PATH, confirmed).await
    }
}

struct Task {
    contender: Contender,
    claims: usize,
    /// The create revision of the key, if it is believed to exist.
    created: Option<i64>,
    is_held: bool,
    /// Whether the key can exist, now or later, although `created` is `None`.
    may_be_stray: bool,
    /// The result of the last deletion.
    cleanup: Result<(), Error>,
}

impl Task {
    fn start(contender: &Contender) -> UnboundedSender<Command> {
        let (commands, queue) = mpsc::unbounded_channel();
        let task = Self {
            contender: contender.clone(),
            claims: 0,
            created: None,
            is_held: false,
            may_be_stray: false,
            cleanup: Ok(()),
        };

        contender.client().runtime().spawn(task.run(queue));
        commands
    }

    async fn run(mut self, mut commands: UnboundedReceiver<Command>) {
        let contender = self.contender.clone();
        loop {
            let has_ended = contender.session.has_ended();
            let has_duty = self.claims > 0 || (!has_ended && (self.is_held || self.may_be_stray));
            if !has_duty && self.unregister(&commands) {
                return;
            }

            tokio::select! {
                biased;
                Some(command) = commands.recv() => self.execute(command).await,
                () = contender.session.done(), if !has_ended => {}
                found = find_stray(&contender), if !has_ended && self.may_be_stray && self.is_unused() => {
                    self.created = found;
                }
            }

            if self.is_unused()
                && let Some(create_revision) = self.created.take()
            {
                self.cleanup = self.delete(create_revision).await;
                self.may_be_stray |= self.cleanup.is_err();
            }
        }
    }

    fn is_unused(&self) -> bool {
        self.claims == 0 && !self.is_held
    }

    /// Removes this task from the session, unless a command is waiting.
    fn unregister(&self, commands: &UnboundedReceiver<Command>) -> bool {
        let mut tasks = self.contender.session.key_tasks.lock();
        let is_idle = commands.is_empty();
        if is_idle {
            tasks.remove(&self.contender.key);
        }
        is_idle
    }

    async fn execute(&mut self, command: Command) {
        match command {
            Command::Claim => self.claims += 1,
            Command::Unclaim => self.claims -= 1,
            Command::Enter { reply, .. } if reply.is_closed() => {}
            Command::Enter { value, reply } => {
                let entered = self.enter(value, &reply).await;
                let _ = reply.send(entered);
            }
            Command::Hold(revision) => self.is_held |= self.created == Some(revision),
            Command::Release(revision) => {
                // After the session has ended, a new task can receive this command.
                if *self.created.get_or_insert(revision) == revision {
                    self.is_held = false;
                }
            }
            Command::Confirm(reply) => drop(reply.send(self.cleanup.clone())),
        }
    }

    async fn enter(&mut self, value: Bytes, reply: &Reply<Entered>) -> Result<Entered, Error> {
        let contender = &self.contender;
        let txn = Txn::new()
            .when(contender.is_created_at(0))
            .and_then(contender.put_request(value.clone()))
            .and_then(holder_request(&contender.prefix))
            .or_else(Op::get(&contender.key))
            .or_else(holder_request(&contender.prefix));

        let should_retry = |error: &Error| {
            self.may_be_stray |= !error.is_server("no leader") && error.kind() != ErrorKind::TooManyRequests;
            !reply.is_closed()
        };
        let response = match contender.client().call_while(txn.build(), should_retry).await {
            Ok(response) => response,
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => return Err(Error::SessionExpired),
            Err(error) => {
                // etcd applies the write that exceeds its quota, and a response can be too large for the client.
                self.may_be_stray |= matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::TooLarge);
                return Err(error);
            }
        };

        let header = response.header.unwrap_or_default();
        let written = KeyValue { value, create_revision: header.revision, ..Default::default() };
        let own = first_key(&response, 0).cloned().unwrap_or(written);
        let is_first =
            first_key(&response, 1).is_some_and(|first| first.create_revision == own.create_revision);

        self.is_held &= self.created == Some(own.create_revision);
        self.created = Some(own.create_revision);
        self.cleanup = Ok(());
        Ok(Entered { own, is_first, header })
    }

    async fn delete(&self, create_revision: i64) -> Result<(), Error> {
        let contender = &self.contender;
        let txn =
            Txn::new().when(contender.is_created_at(create_revision)).and_then(Op::delete(&contender.key));
        contender.client().call_while(txn.build(), |_| !contender.session.has_ended()).await.map(drop)
    }
}

/// Waits for the key to exist, and returns its create revision.
async fn find_stray(contender: &Contender) -> Option<i64> {
    tokio::time::sleep(STRAY_KEY_DELAY).await;
    contender.wait_change(None).await.ok().flatten()
}

/// Returns the first key that the operation at `index` has read.
fn first_key(response: &pb::TxnResponse, index: usize) -> Option<&KeyValue> {
    match response.responses.get(index)?.response.as_ref()? {
        OpResponse::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}
