//! Finds and follows the leader of an election, which needs no session.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::contender::{holder_request, queue_prefix};
use crate::{Client, Error, EventType, KeyValue, Rpc as _, prefix_end};

impl Client {
    /// Returns the key of the leader of the election `name`, whose value is its proposal, or `None` if there is no
    /// candidate. It needs no [`Session`](super::Session), and only the permission to read the election's keys.
    pub async fn election_leader(&self, name: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        Observer { client: self, prefix: queue_prefix(name.as_ref()) }.leader().await
    }

    /// Calls `seen` with the key of the current leader of the election `name`, and again whenever the proposal or the
    /// leader changes. It is not called while there is no candidate. It needs no [`Session`](super::Session).
    ///
    /// Returns only if the server refuses a read or the watch. Dropping the future stops observing.
    pub async fn observe_election(
        &self,
        name: impl AsRef<[u8]>,
        mut seen: impl FnMut(KeyValue),
    ) -> Result<(), Error> {
        let observer = Observer { client: self, prefix: queue_prefix(name.as_ref()) };
        observer.observe(|response| response.kvs.into_iter().for_each(&mut seen)).await
    }
}

pub(super) struct Observer<'a> {
    pub client: &'a Client,
    pub prefix: Bytes,
}

impl Observer<'_> {
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        let read = self.client.read_with_retries(holder_request(&self.prefix));
        Ok(self.client.within_deadline(pb::RangeRequest::PATH, read).await?.kvs.pop())
    }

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
        let key = kv.key.clone();
        let from = header.revision + 1;
        seen(pb::RangeResponse { header: Some(header), kvs: vec![kv], ..Default::default() });
        self.follow(key, from, seen).await
    }

    async fn next_leader(&self) -> Result<(pb::ResponseHeader, KeyValue), Error> {
        let response = self.client.read_with_retries(holder_request(&self.prefix)).await?;
        let header = response.header.unwrap_or_default();
        if let Some(leader) = response.kvs.into_iter().next() {
            return Ok((header, leader));
        }
        let mut watch = self.client.watch_with_failover(pb::WatchCreateRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix),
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
        let mut watch = self.client.watch_with_failover(request);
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
