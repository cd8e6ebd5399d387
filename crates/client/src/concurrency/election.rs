//! A leader election: a lock whose holder publishes a value.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::claim::Goal;
use super::{Mutex, Session};
use crate::{Error, EventType, KeyValue, Rpc as _, prefix_end};

/// A leader election. The leader publishes a value, called its proposal, that other clients can observe.
///
/// To become the leader, prefer [`Session::campaign`], whose guard reports the loss of the leadership.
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
        let client = self.mutex.contender.client();
        let read = client.read_with_retries(self.mutex.contender.holder_request());
        Ok(client.within_deadline(pb::RangeRequest::PATH, read).await?.kvs.pop())
    }

    /// Calls `seen` with the current leader's proposal, and again whenever the proposal or the leader changes. The
    /// argument has the form of a response to reading the leader's key. Returns only if the server refuses a read or
    /// the watch. Dropping the future stops observing.
    pub async fn observe(&self, mut seen: impl FnMut(pb::RangeResponse)) -> Result<(), Error> {
        let mut last = None;
        let mut seen = |response: pb::RangeResponse| {
            let this = response.kvs.first().map(|kv| (kv.key.clone(), kv.mod_revision));
            if this != last {
                last = this;
                seen(response);
            }
        };
        loop {
            match self.observe_one(&mut seen).await {
                // The watch fell behind a compaction, so some changes were missed. Start again from the current leader.
                Err(error) if error.is_compacted() => {}
                result => result?,
            }
        }
    }

    async fn observe_one(&self, seen: &mut impl FnMut(pb::RangeResponse)) -> Result<(), Error> {
        let (header, kv) = self.next_leader().await?;
        let (key, from) = (kv.key.clone(), header.revision + 1);
        seen(pb::RangeResponse { header: Some(header), kvs: vec![kv], ..Default::default() });
        self.follow(key, from, seen).await
    }

    async fn next_leader(&self) -> Result<(pb::ResponseHeader, KeyValue), Error> {
        let client = self.mutex.contender.client();
        let response = client.read_with_retries(self.mutex.contender.holder_request()).await?;
        let header = response.header.unwrap_or_default();
        if let Some(leader) = response.kvs.into_iter().next() {
            return Ok((header, leader));
        }
        let mut watch = client.watch_with_failover(pb::WatchCreateRequest {
            key: self.mutex.contender.prefix.clone(),
            range_end: prefix_end(&self.mutex.contender.prefix),
            start_revision: header.revision,
            ..Default::default()
        });
        while let Some(response) = watch.next().await {
            let response = response?;
            if let Some(error) = crate::watch::cancel_error(&response) {
                return Err(error);
            }
            let mut header = response.header.unwrap_or_default();
            let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put);
            if let Some(kv) = put.and_then(|event| event.kv) {
                header.revision = kv.mod_revision;
                return Ok((header, kv));
            }
        }
        Err(Error::WatchLost)
    }

    /// Reports the proposals of one leader until its key is deleted.
    async fn follow(
        &self,
        key: Bytes,
        from: i64,
        seen: &mut impl FnMut(pb::RangeResponse),
    ) -> Result<(), Error> {
        let request = pb::WatchCreateRequest { key, start_revision: from, ..Default::default() };
        let mut watch = self.mutex.contender.client().watch_with_failover(request);
        while let Some(response) = watch.next().await {
            let response = response?;
            if let Some(error) = crate::watch::cancel_error(&response) {
                return Err(error);
            }
            for event in response.events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                let header = response.header;
                seen(pb::RangeResponse { header, kvs: event.kv.into_iter().collect(), ..Default::default() });
            }
        }
        Err(Error::WatchLost)
    }
}
