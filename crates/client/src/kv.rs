//! Helpers for building key-value requests. They are shortcuts for the protobuf messages in `proto`, which can also be
//! used directly. The hidden items take only owned keys, and remain for the programs that use them.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;

use crate::client::Client;
use crate::error::Error;
use crate::request_options::{DeleteOptions, GetOptions, PutOptions};

/// Returns the `range_end` for a prefix: the first key after all keys that begin with `prefix`.
///
/// If the prefix consists only of 0xff bytes, there is no such key. The result is then `"\0"`, which means "no upper
/// bound".
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    types::prefix_end(prefix)
}

/// Returns the `(key, range_end)` pair that selects all keys beginning with `prefix`. An empty prefix selects every
/// key.
#[doc(hidden)]
pub fn with_prefix(prefix: impl Into<Bytes>) -> (Bytes, Bytes) {
    let prefix = prefix.into();
    match prefix.is_empty() {
        true => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        false => {
            let end = prefix_end(&prefix);
            (prefix, end)
        }
    }
}

/// Builds a request that reads one key.
#[doc(hidden)]
pub fn get(key: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..Default::default() }
}

/// Builds a request that writes one key.
#[doc(hidden)]
pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

/// Builds a request that deletes one key.
#[doc(hidden)]
pub fn delete(key: impl Into<Bytes>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), ..Default::default() }
}

/// Constructors for the comparisons of a [`Txn`], from owned keys. Prefer [`Condition`](crate::Condition).
pub struct Compare;

impl Compare {
    /// Compares the revision at which the key was created. It is 0 if the key does not exist.
    pub fn create_revision(key: impl Into<Bytes>, result: CompareResult, revision: i64) -> pb::Compare {
        Self::build(key, result, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision at which the key was last modified.
    pub fn mod_revision(key: impl Into<Bytes>, result: CompareResult, revision: i64) -> pb::Compare {
        Self::build(key, result, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the key's version: the number of writes to it since it was created, starting at 1.
    pub fn key_version(key: impl Into<Bytes>, result: CompareResult, key_version: i64) -> pb::Compare {
        Self::build(key, result, CompareTarget::Version, TargetUnion::Version(key_version))
    }

    /// Compares the key's value.
    pub fn value(key: impl Into<Bytes>, result: CompareResult, value: impl Into<Bytes>) -> pb::Compare {
        Self::build(key, result, CompareTarget::Value, TargetUnion::Value(value.into()))
    }

    /// Compares the ID of the lease that the key is attached to. It is 0 if the key has no lease.
    pub fn lease(key: impl Into<Bytes>, result: CompareResult, lease: i64) -> pb::Compare {
        Self::build(key, result, CompareTarget::Lease, TargetUnion::Lease(lease))
    }

    fn build(
        key: impl Into<Bytes>,
        result: CompareResult,
        target: CompareTarget,
        union: TargetUnion,
    ) -> pb::Compare {
        pb::Compare {
            result: result.into(),
            target: target.into(),
            key: key.into(),
            target_union: Some(union),
            ..Default::default()
        }
    }
}

/// A transaction builder: `Txn::new().when(…).and_then(…).or_else(…)`. Run it with [`Kv::txn`](crate::Kv::txn).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Txn(pb::TxnRequest);

impl Txn {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a comparison. The transaction succeeds if all comparisons are true.
    pub fn when(mut self, compare: pb::Compare) -> Self {
        self.0.compare.push(compare);
        self
    }

    /// Adds an operation to run if all comparisons are true.
    pub fn and_then(mut self, operation: impl Into<Op>) -> Self {
        self.0.success.push(pb::RequestOp { request: Some(operation.into()) });
        self
    }

    /// Adds an operation to run if any comparison is false.
    pub fn or_else(mut self, operation: impl Into<Op>) -> Self {
        self.0.failure.push(pb::RequestOp { request: Some(operation.into()) });
        self
    }

    /// Returns the transaction as a request message.
    pub fn build(self) -> pb::TxnRequest {
        self.0
    }
}

impl From<Txn> for pb::TxnRequest {
    fn from(txn: Txn) -> Self {
        txn.0
    }
}

impl From<Txn> for Op {
    fn from(txn: Txn) -> Self {
        txn.0.into()
    }
}

impl Client {
    /// Reads one key, using a linearizable read.
    #[doc(hidden)]
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<pb::RangeResponse, Error> {
        self.call(get(key)).await
    }

    /// Writes one key.
    #[doc(hidden)]
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<pb::PutResponse, Error> {
        self.call(put(key, value)).await
    }

    /// Deletes one key.
    #[doc(hidden)]
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<pb::DeleteRangeResponse, Error> {
        self.call(delete(key)).await
    }

    /// Reads the keys that `key` and `options` select.
    #[doc(hidden)]
    pub async fn get_with(
        &self,
        key: impl Into<Bytes>,
        options: GetOptions,
    ) -> Result<pb::RangeResponse, Error> {
        self.call(options.into_request(key)).await
    }

    /// Writes one key, with options such as a lease.
    #[doc(hidden)]
    pub async fn put_with(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<pb::PutResponse, Error> {
        self.call(options.into_request(key, value)).await
    }

    /// Deletes the keys that `key` and `options` select.
    #[doc(hidden)]
    pub async fn delete_with(
        &self,
        key: impl Into<Bytes>,
        options: DeleteOptions,
    ) -> Result<pb::DeleteRangeResponse, Error> {
        self.call(options.into_request(key)).await
    }

    /// Discards the history before `revision`.
    pub async fn compact(&self, revision: i64) -> Result<pb::CompactionResponse, Error> {
        self.call(pb::CompactionRequest { revision, physical: false }).await
    }

    /// Runs a transaction.
    #[doc(hidden)]
    pub async fn txn(&self, txn: Txn) -> Result<pb::TxnResponse, Error> {
        self.call(txn.build()).await
    }

    /// Reads a range with the streaming `RangeStream` call, and merges the chunks into one response.
    pub async fn range_stream(&self, mut request: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        const PATH: &str = "/etcdserverpb.KV/RangeStream";
        self.namespace.prefix_request(&mut request);
        let work = async {
            let mut stream = self.server_stream::<_, pb::RangeStreamResponse>(request, PATH).await?;
            let mut whole = pb::RangeResponse::default();
            while let Some(piece) = stream.message().await? {
                let Some(piece) = piece.range_response else { continue };
                whole.kvs.extend(piece.kvs);
                whole.more |= piece.more;
                whole.count += piece.count;
                whole.header = piece.header.or(whole.header);
            }
            self.namespace.strip_kvs(&mut whole.kvs);
            Ok(whole)
        };
        self.within_deadline(PATH, work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends() {
        assert_eq!(prefix_end(b"abc"), "abd");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
        assert_eq!(with_prefix(""), (Bytes::from("\0"), Bytes::from("\0")));
    }

    #[test]
    fn a_transaction_keeps_its_order() {
        let request = Txn::new()
            .when(Compare::create_revision("k", CompareResult::Equal, 0))
            .and_then(Op::RequestPut(put("k", "v")))
            .or_else(Op::RequestRange(get("k")))
            .or_else(Op::RequestDeleteRange(delete("l")))
            .build();
        assert_eq!(request.compare[0].target, CompareTarget::Create as i32);
        assert_eq!(request.success.len(), 1);
        assert!(matches!(request.failure[1].request, Some(Op::RequestDeleteRange(_))));
    }
}
