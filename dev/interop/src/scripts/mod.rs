//! The scripts that are run against two servers, grouped by topic.

pub mod ctl_auth;
pub mod ctl_cluster;
pub mod ctl_concurrency;
pub mod ctl_data;
pub mod ctl_formats;
pub mod gateway;
pub mod http;
pub mod kv;
pub mod lease;
pub mod locks;
pub mod maintenance;
pub mod txn;
pub mod watch;
pub mod wire;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};

use crate::script::{Script, bytes};

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";

/// Builds a put request.
pub fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

/// Builds a request to read one key.
pub fn get(key: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), ..Default::default() }
}

/// Builds a request to read `[key, end)`.
pub fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), range_end: bytes(end), ..Default::default() }
}

/// Builds a request to delete `[key, end)`, or one key if `end` is empty.
pub fn delete(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(end), ..Default::default() }
}

/// Builds a put operation for a transaction.
pub fn put_op(key: &str, value: &str) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(put(key, value))) }
}

/// Builds a range operation for a transaction.
pub(crate) fn range_op(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestRange(request)) }
}

/// Builds a delete operation for a transaction.
pub fn delete_op(key: &str, end: &str) -> RequestOp {
    RequestOp { request: Some(Request::RequestDeleteRange(delete(key, end))) }
}

/// Builds a nested transaction.
pub fn txn_op(request: TxnRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestTxn(request)) }
}

/// The range end that selects all keys from the start key onwards.
pub(crate) const FROM_KEY: &str = "\0";

impl Script {
    /// Sends a put, and records the response.
    pub async fn put(&mut self, name: &str, request: PutRequest) -> Option<PutResponse> {
        self.call(name, PUT, &request).await.ok()
    }

    /// Sends a range request, and records the response.
    pub async fn range(&mut self, name: &str, request: RangeRequest) -> Option<RangeResponse> {
        self.call(name, RANGE, &request).await.ok()
    }

    /// Sends a delete request, and records the response.
    pub async fn delete(&mut self, name: &str, request: DeleteRangeRequest) -> Option<DeleteRangeResponse> {
        self.call(name, DELETE, &request).await.ok()
    }

    /// Sends a transaction, and records the response.
    pub async fn txn(&mut self, name: &str, request: TxnRequest) -> Option<TxnResponse> {
        self.call(name, TXN, &request).await.ok()
    }

    /// Sends a compaction request, and records the response.
    pub async fn compact(&mut self, name: &str, revision: i64, physical: bool) -> Option<CompactionResponse> {
        self.call(name, COMPACT, &CompactionRequest { revision, physical }).await.ok()
    }

    /// Writes test data without recording the response.
    pub async fn seed(&self, key: impl Into<Bytes>, value: &str) -> anyhow::Result<()> {
        let request = PutRequest { key: key.into(), value: bytes(value), ..Default::default() };
        let _: PutResponse = self.channel.call(&self.method(PUT), &request).await?;
        Ok(())
    }

    /// Returns the current revision.
    pub async fn revision(&self) -> anyhow::Result<i64> {
        let answer: RangeResponse = self.channel.call(&self.method(RANGE), &get("nothing")).await?;
        Ok(answer.header.map_or(0, |header| header.revision))
    }
}
