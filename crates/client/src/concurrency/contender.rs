//! A session's key in the queue of one lock or election, and the requests that concern it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::session::{Session, SessionState};
use crate::watch::cancel_error;
use crate::{
    Client, CompareResult, Condition, Error, FilterType, GetOptions, Op, PutOptions, SortOrder, SortTarget,
    Txn, WatchOptions,
};

/// A member with a stalled disk can answer requests, but leave its watches silent. So a waiter also reads the keys once
/// per TTL, but not more often than this.
const MIN_REREAD_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Contender {
    pub session: Arc<SessionState>,
    pub prefix: Bytes,
    pub key: Bytes,
}

impl Contender {
    pub fn new(session: &Session, name: &[u8]) -> Self {
        let prefix = queue_prefix(name);
        let key = [&prefix[..], format!("{:x}", session.lease()).as_bytes()].concat();
        Self { session: session.state.clone(), prefix, key: key.into() }
    }

    pub fn client(&self) -> &Client {
        &self.session.client
    }

    pub fn is_created_at(&self, revision: i64) -> pb::Compare {
        Condition::create_revision(&self.key, CompareResult::Equal, revision)
    }

    pub fn put_request(&self, value: Bytes) -> pb::PutRequest {
        PutOptions::new().with_lease(self.session.lease).into_request(self.key.clone(), value)
    }

    pub async fn proclaim(&self, create_revision: i64, proposal: Bytes) -> Result<(), Error> {
        let txn = Txn::new().when(self.is_created_at(create_revision)).and_then(self.put_request(proposal));
        if self.client().kv().txn(txn).await?.succeeded { Ok(()) } else { Err(Error::NotLeader) }
    }

    /// Returns whether the key still had `mod_revision`. Because of that comparison, a delayed attempt changes nothing.
    pub async fn replace_value(&self, mod_revision: i64, value: Bytes) -> Result<bool, Error> {
        let is_unchanged = Condition::mod_revision(&self.key, CompareResult::Equal, mod_revision);
        let txn = Txn::new().when(is_unchanged).and_then(self.put_request(value));
        Ok(self.client().call_while(txn.build(), |_| true).await?.succeeded)
    }

    /// Waits until all older keys in the queue have been deleted. Fails if this contender's key is deleted first.
    pub async fn wait_turn(&self, create_revision: i64) -> Result<pb::ResponseHeader, Error> {
        let own_and_previous = GetOptions::new()
            .with_prefix()
            .with_max_create_revision(create_revision)
            .with_sort(SortTarget::Create, SortOrder::Descend)
            .with_limit(2)
            .into_request(self.prefix.clone());

        loop {
            let response = self.client().read_with_retries(own_and_previous.clone()).await?;
            let header = response.header.unwrap_or_default();
            if response.kvs.first().is_none_or(|own| own.create_revision != create_revision) {
                tracing::warn!(
                    lease = self.session.lease,
                    "a key in the queue of a lock or an election was deleted"
                );
                return Err(Error::SessionExpired);
            }
            let Some(previous) = response.kvs.get(1) else { return Ok(header) };

            tokio::select! {
                result = self.wait_event(&previous.key, header.revision, FilterType::Noput) => result?,
                result = self.wait_event(&self.key, header.revision, FilterType::Noput) => result?,
            }
        }
    }

    /// Waits until the key's create revision differs from `known`, and returns it. `None` stands for a missing key.
    pub async fn wait_change(&self, known: Option<i64>) -> Result<Option<i64>, Error> {
        let filter = if known.is_some() { FilterType::Noput } else { FilterType::Nodelete };
        loop {
            let response = self.client().read_with_retries(Op::get(&self.key)).await?;
            let current = response.kvs.first().map(|kv| kv.create_revision);
            if current != known {
                return Ok(current);
            }

            self.wait_event(&self.key, response.header.unwrap_or_default().revision, filter).await?;
        }
    }

    /// Returns when `key` may have had an event after `revision`. The caller must read it again.
    async fn wait_event(&self, key: &Bytes, revision: i64, filter: FilterType) -> Result<(), Error> {
        let options = WatchOptions::new().with_start_revision(revision + 1).with_filters([filter]);
        let mut watch = self.client().watch_with_failover(options.into_request(key.clone()));

        let reread_interval = self.session.ttl.max(MIN_REREAD_INTERVAL);
        let Ok(response) = tokio::time::timeout(reread_interval, watch.next()).await else { return Ok(()) };
        match cancel_error(&response.ok_or(Error::WatchLost)??) {
            Some(error) if !error.is_compacted() => Err(error),
            _ => Ok(()),
        }
    }
}

/// Returns the prefix of the keys of all contenders for the lock or election `name`.
pub(super) fn queue_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns a request for the key that holds the lock.
pub(super) fn holder_request(prefix: &Bytes) -> pb::RangeRequest {
    let options = GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
    options.with_limit(1).into_request(prefix.clone())
}

impl fmt::Debug for Contender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Contender").field(&self.key).finish()
    }
}
