//! One connection, for the occasional requests of a scenario.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use proto::mvccpb::event::EventType;
use tokio::time::timeout;

use crate::load::ops::{KeySpace, filler};
use crate::wire::{Channel, Duplex, Method};

const KEYS_PER_REVISION: usize = 100;
/// The API server's page size.
const PAGE_KEYS: u64 = 500;
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Client<'a> {
    address: &'a str,
    channel: Channel,
    token: Option<String>,
}

impl<'a> Client<'a> {
    pub async fn connect(address: &'a str) -> anyhow::Result<Self> {
        Ok(Self { address, channel: Channel::connect(address).await?, token: None })
    }

    /// Makes all later calls as this user.
    pub async fn log_in(&mut self, name: &str, password: &str) -> anyhow::Result<()> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        self.token = Some(self.call::<pb::AuthenticateResponse>("Auth/Authenticate", &request).await?.token);
        Ok(())
    }

    fn method(&self, name: &str) -> anyhow::Result<Method> {
        let method = Method::new(self.address, &format!("/etcdserverpb.{name}"))?;
        Ok(match &self.token {
            Some(token) => method.with_header("token", token),
            None => method,
        })
    }

    /// Calls a method that is named like `KV/Range`.
    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> anyhow::Result<R> {
        self.channel.call(&self.method(method)?, request).await.with_context(|| method.to_owned())
    }

    /// Opens a bidirectional stream.
    pub async fn open(&self, method: &str) -> anyhow::Result<Duplex> {
        Ok(self.channel.open(&self.method(method)?).await?)
    }

    /// Returns the current revision, by a linearizable read.
    pub async fn revision(&self) -> anyhow::Result<i64> {
        let probe = pb::RangeRequest { key: "probe".into(), ..Default::default() };
        let response: pb::RangeResponse = self.call("KV/Range", &probe).await?;
        Ok(response.header.context("the response has no header")?.revision)
    }

    /// Returns the revision of the put.
    pub async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<i64> {
        let put = pb::PutRequest { key, value, ..Default::default() };
        let response: pb::PutResponse = self.call("KV/Put", &put).await?;
        Ok(response.header.context("the response has no header")?.revision)
    }

    /// Writes each key once.
    pub async fn fill(&self, space: &KeySpace) -> anyhow::Result<()> {
        self.put_all((0..space.keys).map(|number| space.key(number)), &filler(space.value_bytes)).await
    }

    /// Lists all keys at one revision as Kubernetes does, and checks each page. Calls `after_page` with its number.
    pub async fn list_in_pages(
        &self,
        space: &KeySpace,
        revision: i64,
        after_page: impl AsyncFn(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut request = pb::RangeRequest {
            key: space.prefix.clone().into(),
            range_end: space.end(),
            limit: PAGE_KEYS as i64,
            revision,
            ..Default::default()
        };

        for first in (0..space.keys).step_by(PAGE_KEYS as usize) {
            let page: pb::RangeResponse = self.call("KV/Range", &request).await?;
            let remaining = space.keys - first;
            let is_complete = page.count as u64 == remaining
                && page.more == (remaining > PAGE_KEYS)
                && page.kvs.len() as u64 == remaining.min(PAGE_KEYS);
            ensure!(is_complete, "the page from key {first} on has a wrong length or count");

            for (number, kv) in (first..).zip(&page.kvs) {
                let is_right = kv.key == space.key(number)
                    && kv.mod_revision <= revision
                    && kv.value.len() == space.value_bytes;
                ensure!(is_right, "key {number} is wrong in a list at revision {revision}");
            }

            let last = page.kvs.last().expect("a complete page has a key");
            request.key = [&last.key[..], &b"\0"[..]].concat().into();
            after_page(first / PAGE_KEYS).await?;
        }
        Ok(())
    }

    /// Writes the keys in transactions of [`KEYS_PER_REVISION`].
    pub async fn put_all(&self, keys: impl Iterator<Item = Bytes>, value: &Bytes) -> anyhow::Result<()> {
        let put = |key| {
            let put = pb::PutRequest { key, value: value.clone(), ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };

        for puts in keys.map(put).collect::<Vec<_>>().chunks(KEYS_PER_REVISION) {
            let request = pb::TxnRequest { success: puts.to_vec(), ..Default::default() };
            self.call::<pb::TxnResponse>("KV/Txn", &request).await?;
        }
        Ok(())
    }

    /// Makes the server commit its buffered writes, so that they do not count towards the next measurement.
    pub async fn commit_database(&self) -> anyhow::Result<()> {
        self.call::<pb::HashResponse>("Maintenance/Hash", &pb::HashRequest {}).await.map(drop)
    }

    pub async fn compact(&self, revision: i64) -> anyhow::Result<pb::CompactionResponse> {
        self.call("KV/Compact", &pb::CompactionRequest { revision, physical: false }).await
    }

    /// Compacts, waits until the records are deleted, and checks that the revision before can no longer be read.
    pub async fn compact_physically(&self, revision: i64) -> anyhow::Result<()> {
        let request = pb::CompactionRequest { revision, physical: true };
        self.call::<pb::CompactionResponse>("KV/Compact", &request).await?;

        let probe = pb::RangeRequest { key: "probe".into(), revision: revision - 1, ..Default::default() };
        let outcome = self.call::<pb::RangeResponse>("KV/Range", &probe).await;
        let is_compacted =
            outcome.is_err_and(|error| error.root_cause().to_string().ends_with("has been compacted"));
        ensure!(is_compacted, "a read before the compacted revision {revision} was not refused as compacted");
        Ok(())
    }

    /// Creates a watch on a stream of its own, and waits until the server has confirmed it.
    pub async fn watch(&self, create: pb::WatchCreateRequest) -> anyhow::Result<Watch> {
        let mut watch = Watch(self.open("Watch/Watch").await?);
        watch.send(RequestUnion::CreateRequest(create))?;
        watch.next().await?;
        Ok(watch)
    }
}

pub(super) struct Watch(Duplex);

impl Watch {
    pub fn send(&mut self, request: RequestUnion) -> anyhow::Result<()> {
        Ok(self.0.send(&pb::WatchRequest { request_union: Some(request) })?)
    }

    pub async fn next(&mut self) -> anyhow::Result<pb::WatchResponse> {
        let response: pb::WatchResponse = self.0.receive().await?.context("the watch stream ended")?;
        ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
        Ok(response)
    }

    /// Waits for exactly `count` events, which must all be of this kind.
    pub async fn receive(&mut self, count: u64, kind: EventType) -> anyhow::Result<()> {
        let mut received = 0;
        while received < count {
            let response = timeout(EVENT_TIMEOUT, self.next())
                .await
                .with_context(|| format!("only {received} of {count} events arrived"))??;
            ensure!(
                response.events.iter().all(|event| event.r#type == kind as i32),
                "an event is no {kind:?}"
            );
            received += response.events.len() as u64;
        }

        ensure!(received == count, "{received} events arrived instead of {count}");
        Ok(())
    }
}
