//! A leader election: a lock whose holder publishes a value.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::Session;
use super::claim::Goal;
use super::mutex::Mutex;
use super::observer::Observer;
use crate::{Error, KeyValue};

/// A leader election. The leader publishes a value, called its proposal, that other clients can observe.
///
/// To become the leader, prefer [`Session::campaign`], whose guard reports the loss of the leadership. To find
/// the leader, [`Client::election_leader`](crate::Client::election_leader) needs no session.
#[derive(Debug)]
pub struct Election<'a> {
    mutex: Mutex<'a>,
}

impl<'a> Election<'a> {
    /// Creates a handle for the election with this name. This sends no request.
    pub fn new(session: &'a Session, name: &[u8]) -> Self {
        Self { mutex: Mutex::new(session, name) }
    }

    /// Returns the key that represents this candidate.
    pub fn key(&self) -> &Bytes {
        self.mutex.key()
    }

    /// Becomes a candidate with the given proposal and waits until it is elected. Fails with [`Error::SessionExpired`]
    /// if the session ends first.
    ///
    /// Dropping the future withdraws the candidacy in the background, unless the session leads already.
    /// [`Election::resign`] waits for that.
    pub async fn campaign(&mut self, proposal: Bytes) -> Result<(), Error> {
        self.mutex.acquire(Goal::Lead { proposal }).await.map(drop)
    }

    /// Updates the proposal without a new election. If the future is dropped, the update may still be applied.
    pub async fn proclaim(&mut self, proposal: Bytes) -> Result<(), Error> {
        let create_revision = self.mutex.held.ok_or(Error::NotLeader)?;
        self.mutex.contender.proclaim(create_revision, proposal).await
    }

    /// Gives up the leadership, or withdraws the candidacy. If the future is dropped while it waits, that continues in
    /// the background.
    pub async fn resign(&mut self) -> Result<(), Error> {
        match self.mutex.unlock().await {
            Err(Error::LockReleased) => Ok(()),
            result => result,
        }
    }

    /// Returns the leader's key, whose value is its proposal, or `None` if there is no candidate. Dropping the future
    /// has no effect.
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        self.observer().leader().await
    }

    /// Calls `seen` with the current leader's proposal, and again whenever the proposal or the leader changes. The
    /// argument has the form of a response to reading the leader's key. Returns only if the server refuses a read or
    /// the watch. Dropping the future stops observing.
    pub async fn observe(&self, seen: impl FnMut(pb::RangeResponse)) -> Result<(), Error> {
        self.observer().observe(seen).await
    }

    fn observer(&self) -> Observer<'_> {
        Observer { client: self.mutex.contender.client(), prefix: self.mutex.contender.prefix.clone() }
    }
}
