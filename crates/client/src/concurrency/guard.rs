//! A lock or a leadership as a value, which releases it when it is dropped.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use super::claim::{Goal, Won};
use super::contender::Contender;
use super::session::Session;
use crate::kv::copy;
use crate::{Error, Rpc as _};

/// A lock or a leadership that has been won. It borrows nothing, and keeps its [`Session`] alive.
///
/// The lock can be lost at any time, for example during a long pause of the process. Protect writes with
/// [`LockGuard::fence`], and stop other work when [`LockGuard::lost`] completes.
///
/// Dropping the guard releases the lock in the background. Before the program exits, await [`LockGuard::unlock`].
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
#[non_exhaustive]
pub struct LockGuard {
    // Fields are dropped in this order, so the key is deleted before the session's next guard creates its own.
    won: Won,
    _local_lock: OwnedMutexGuard<()>,
    session: Session,
    /// This channel closes when the key is gone.
    monitor: OnceLock<watch::Receiver<()>>,
}

impl Session {
    /// Waits until the lock with this name is acquired. Guards exclude each other, also within one session.
    ///
    /// Dropping the future leaves the queue in the background, so `tokio::time::timeout` can limit the wait.
    ///
    /// # Errors
    /// Fails with [`Error::SessionExpired`] if the session ends first, or if the server refuses a request. Failed
    /// members and partitions only delay it.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<LockGuard, Error> {
        self.acquire(Contender::new(self, name.as_ref()), Goal::Lock).await
    }

    /// Like [`Session::lock`], but fails with [`Error::Locked`] instead of waiting for another holder.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<LockGuard, Error> {
        let attempt = self.acquire(Contender::new(self, name.as_ref()), Goal::TryLock);
        self.state.client.within_deadline(pb::TxnRequest::PATH, attempt).await
    }

    /// Like [`Session::lock`], but publishes `proposal` for [`Client::election_leader`](crate::Client::election_leader)
    /// and [`Client::observe_election`](crate::Client::observe_election). Releasing the guard resigns.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        proposal: impl AsRef<[u8]>,
    ) -> Result<LockGuard, Error> {
        self.acquire(Contender::new(self, name.as_ref()), Goal::Lead { proposal: copy(proposal) }).await
    }

    async fn acquire(&self, contender: Contender, goal: Goal) -> Result<LockGuard, Error> {
        let mutex = self.state.local_locks.get_or_insert(contender.key.clone(), Mutex::default);
        let local_lock = self.state.until_expired(lock_locally(mutex, &goal)).await?;

        let won = contender.compete(goal).await?;
        Ok(LockGuard { won, _local_lock: local_lock, session: self.clone(), monitor: OnceLock::new() })
    }
}

async fn lock_locally(mutex: Arc<Mutex<()>>, goal: &Goal) -> Result<OwnedMutexGuard<()>, Error> {
    match goal {
        Goal::TryLock => mutex.try_lock_owned().map_err(|_| Error::Locked),
        Goal::Lock | Goal::Lead { .. } => Ok(mutex.lock_owned().await),
    }
}

impl LockGuard {
    /// Returns the key that represents the holder.
    pub fn key(&self) -> &Bytes {
        &self.contender().key
    }

    /// Returns a comparison for [`Txn::when`](crate::Txn::when) that is true only while this guard holds the lock.
    /// The exception is a restore, which can bring back the key of a lost lock. Drop a guard once it is lost.
    pub fn fence(&self) -> pb::Compare {
        self.contender().is_created_at(self.won.create_revision)
    }

    /// Returns a number that is higher for each later holder, with which another system can reject earlier ones.
    pub fn fencing_token(&self) -> i64 {
        self.won.create_revision
    }

    /// Waits until the lock must be regarded as lost: the session has ended, or the key is deleted or may no longer be
    /// read. Drop the guard before you lock again. Dropping the future has no effect.
    pub async fn lost(&self) {
        let mut monitor = self.monitor.get_or_init(|| self.start_monitor()).clone();
        tokio::select! {
            () = self.session.done() => {}
            _ = monitor.changed() => {}
        }
    }

    /// Releases the lock, and waits until the cluster has confirmed that. After an error, or if the future is dropped,
    /// the release continues in the background.
    pub async fn unlock(self) -> Result<(), Error> {
        let contender = self.contender().clone();
        drop(self.monitor);
        drop(self.won);
        contender.confirm_cleanup().await
    }

    fn contender(&self) -> &Contender {
        &self.won.claim.contender
    }

    fn start_monitor(&self) -> watch::Receiver<()> {
        let (sender, receiver) = watch::channel(());
        let contender = self.contender().clone();
        let create_revision = self.won.create_revision;

        self.contender().client().runtime().spawn(async move {
            tokio::select! {
                // A release deletes the key too, and is no loss.
                biased;
                () = sender.closed() => {}
                change = contender.wait_change(Some(create_revision)) => {
                    let lease = contender.session.lease;
                    match change {
                        Ok(_) => tracing::warn!(lease, "a lock or a leadership is lost, because its key was deleted"),
                        Err(error) => {
                            tracing::warn!(lease, %error, "a lock or a leadership is lost, because its key cannot be read");
                        }
                    }
                }
            }
        });
        receiver
    }
}
