//! One connection, for the occasional requests of a scenario.

use anyhow::{Context, ensure};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};

use crate::wire::{Channel, Duplex, Method};

const KEYS_PER_REVISION: usize = 100;

pub(super) struct Client<'a> {
    authority: &'a str,
    channel: Channel,
    token: Option<String>,
}

impl<'a> Client<'a> {
    pub async fn connect(authority: &'a str) -> anyhow::Result<Self> {
        Ok(Self { authority, channel: Channel::connect(authority).await?, token: None })
    }

    /// Makes all later calls as this user.
    pub async fn log_in(&mut self, name: &str, password: &str) -> anyhow::Result<()> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        self.token = Some(self.call::<pb::AuthenticateResponse>("Auth/Authenticate", &request).await?.token);
        Ok(())
    }

    fn method(&self, name: &str) -> anyhow::Result<Method> {
        let method = Method::new(self.authority, &format!("/etcdserverpb.{name}"))?;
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
}
