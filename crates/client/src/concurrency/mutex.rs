//! A lock with the interface of etcd's Go client.

use std::marker::PhantomData;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::claim::Goal;
use super::contender::Contender;
use super::key_task::Command;
use super::session::Session;
use crate::Error;

/// A distributed lock. It is held until it is unlocked or the lease of its [`Session`] ends. Dropping it does not
/// unlock it.
///
/// As in Go, the session is the holder, so a mutex does not exclude other mutexes or guards of its own session. Prefer
/// [`Session::lock`].
#[derive(Debug)]
pub struct Mutex<'a> {
    pub(super) contender: Contender,
    /// The create revision with which this handle has acquired the lock.
    pub(super) held: Option<i64>,
    /// Whether an attempt has begun since the last unlock.
    has_entered: bool,
    session: PhantomData<&'a Session>,
}

impl<'a> Mutex<'a> {
    /// Creates a handle for the lock with this name. This sends no request.
    pub fn new(session: &'a Session, name: &[u8]) -> Self {
        Self {
            contender: Contender::new(session, name),
            held: None,
            has_entered: false,
            session: PhantomData,
        }
    }

    /// Returns the key that represents this contender in the lock's queue.
    pub fn key(&self) -> &Bytes {
        &self.contender.key
    }

    /// Waits until the lock is acquired, and returns the response header with the revision at that time. Fails with
    /// [`Error::SessionExpired`] if the session ends first.
    ///
    /// Dropping the future leaves the queue in the background, unless the session holds the lock already.
    /// [`Mutex::unlock`] waits for that.
    pub async fn lock(&mut self) -> Result<pb::ResponseHeader, Error> {
        self.acquire(Goal::Lock).await
    }

    /// Like [`Mutex::lock`], but fails with [`Error::Locked`] instead of waiting for another session.
    pub async fn try_lock(&mut self) -> Result<pb::ResponseHeader, Error> {
        let result = self.acquire(Goal::TryLock).await;
        self.has_entered = result != Err(Error::Locked);
        result
    }

    /// Releases the lock, or waits until an abandoned attempt has left the queue. If the future is dropped while it
    /// waits, the release continues in the background.
    pub async fn unlock(&mut self) -> Result<(), Error> {
        if !self.has_entered {
            return Err(Error::LockReleased);
        }

        if let Some(create_revision) = self.held {
            self.contender.send(Command::Release(create_revision));
        }
        self.contender.confirm_cleanup().await?;
        self.held = None;
        self.has_entered = false;
        Ok(())
    }

    pub(super) async fn acquire(&mut self, goal: Goal) -> Result<pb::ResponseHeader, Error> {
        self.has_entered = true;
        let won = self.contender.compete(goal).await?;

        self.contender.send(Command::Hold(won.create_revision));
        self.held = Some(won.create_revision);
        Ok(won.header)
    }
}
