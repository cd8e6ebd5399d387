//! Reads, writes, transactions and watches. Keys and values are any text or bytes, borrowed or owned.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;

use crate::{
    Client, CompareResult, DeleteOptions, Error, GetOptions, ListWatch, PutOptions, WatchError, WatchOptions,
    WatchStream,
};

/// Reads, writes and watches keys. Get it from [`Client::kv`].
///
/// Dropping one of its futures cancels the request. A write may still be applied.
#[derive(Clone, Copy, Debug)]
#[must_use]
#[non_exhaustive]
pub struct Kv<'a> {
    client: &'a Client,
}

impl Client {
    /// Returns the methods for keys. This costs nothing, so store the client and call it for each request.
    pub fn kv(&self) -> Kv<'_> {
        Kv { client: self }
    }
}

impl Kv<'_> {
    /// Reads one key, using a linearizable read. The response's `kvs` is empty if the key does not exist.
    pub async fn get(self, key: impl AsRef<[u8]>) -> Result<pb::RangeResponse, Error> {
        self.client.call(Op::get(key)).await
    }

    /// Reads the keys that `key` and `options` select.
    pub async fn get_with(
        self,
        key: impl AsRef<[u8]>,
        options: GetOptions,
    ) -> Result<pb::RangeResponse, Error> {
        self.client.call(Op::get_with(key, options)).await
    }

    /// Writes one key.
    pub async fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<pb::PutResponse, Error> {
        self.client.call(Op::put(key, value)).await
    }

    /// Writes one key, with options such as a lease.
    pub async fn put_with(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: PutOptions,
    ) -> Result<pb::PutResponse, Error> {
        self.client.call(Op::put_with(key, value, options)).await
    }

    /// Deletes one key.
    pub async fn delete(self, key: impl AsRef<[u8]>) -> Result<pb::DeleteRangeResponse, Error> {
        self.client.call(Op::delete(key)).await
    }

    /// Deletes the keys that `key` and `options` select.
    pub async fn delete_with(
        self,
        key: impl AsRef<[u8]>,
        options: DeleteOptions,
    ) -> Result<pb::DeleteRangeResponse, Error> {
        self.client.call(Op::delete_with(key, options)).await
    }

    /// Runs a transaction of [`Condition`]s and [`Op`]s.
    pub async fn txn(self, txn: Txn) -> Result<pb::TxnResponse, Error> {
        self.client.call(txn.build()).await
    }

    /// Watches the keys that `key` and `options` select. Returns once the server has created the watch, so the stream
    /// has every write that begins afterwards. The client's timeout limits only that wait.
    ///
    /// If its member has no leader, the watch moves to another member.
    pub async fn watch(
        self,
        key: impl AsRef<[u8]>,
        options: WatchOptions,
    ) -> Result<WatchStream, WatchError> {
        WatchStream::create(self.client, copy(key), options).await
    }

    /// Reads all keys under `prefix`, and then follows their changes. The client's timeout limits only the first read.
    pub async fn list_and_watch(self, prefix: impl AsRef<[u8]>) -> Result<ListWatch, Error> {
        ListWatch::start(self.client, copy(prefix)).await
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
    pub fn and_then(mut self, operation: impl Into<Request>) -> Self {
        self.0.success.push(pb::RequestOp { request: Some(operation.into()) });
        self
    }

    /// Adds an operation to run if any comparison is false.
    pub fn or_else(mut self, operation: impl Into<Request>) -> Self {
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

impl From<Txn> for Request {
    fn from(txn: Txn) -> Self {
        txn.0.into()
    }
}

/// Constructors for the operations of a [`Txn`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Op;

impl Op {
    /// Reads one key.
    pub fn get(key: impl AsRef<[u8]>) -> pb::RangeRequest {
        pb::RangeRequest { key: copy(key), ..Default::default() }
    }

    /// Reads the keys that `key` and `options` select.
    pub fn get_with(key: impl AsRef<[u8]>, options: GetOptions) -> pb::RangeRequest {
        options.into_request(copy(key))
    }

    /// Writes one key.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
        pb::PutRequest { key: copy(key), value: copy(value), ..Default::default() }
    }

    /// Writes one key, with options such as a lease.
    pub fn put_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: PutOptions) -> pb::PutRequest {
        options.into_request(copy(key), copy(value))
    }

    /// Deletes one key.
    pub fn delete(key: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest { key: copy(key), ..Default::default() }
    }

    /// Deletes the keys that `key` and `options` select.
    pub fn delete_with(key: impl AsRef<[u8]>, options: DeleteOptions) -> pb::DeleteRangeRequest {
        options.into_request(copy(key))
    }
}

/// Constructors for the comparisons of a [`Txn`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Condition;

impl Condition {
    /// Compares the revision at which the key was created. It is 0 if the key does not exist.
    pub fn create_revision(key: impl AsRef<[u8]>, result: CompareResult, revision: i64) -> pb::Compare {
        compare(key, result, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision at which the key was last modified. It is 0 if the key does not exist.
    pub fn mod_revision(key: impl AsRef<[u8]>, result: CompareResult, revision: i64) -> pb::Compare {
        compare(key, result, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the number of writes to the key since it was created.
    pub fn key_version(key: impl AsRef<[u8]>, result: CompareResult, key_version: i64) -> pb::Compare {
        compare(key, result, CompareTarget::Version, TargetUnion::Version(key_version))
    }

    /// Compares the key's value. The comparison is false if the key does not exist.
    pub fn value(key: impl AsRef<[u8]>, result: CompareResult, value: impl AsRef<[u8]>) -> pb::Compare {
        compare(key, result, CompareTarget::Value, TargetUnion::Value(copy(value)))
    }

    /// Compares the ID of the key's lease. It is 0 if the key has none.
    pub fn lease(key: impl AsRef<[u8]>, result: CompareResult, lease: i64) -> pb::Compare {
        compare(key, result, CompareTarget::Lease, TargetUnion::Lease(lease))
    }
}

fn compare(
    key: impl AsRef<[u8]>,
    result: CompareResult,
    target: CompareTarget,
    value: TargetUnion,
) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: copy(key),
        target_union: Some(value),
        ..Default::default()
    }
}

impl Client {
    /// Discards the history before `revision`.
    pub async fn compact(&self, revision: i64) -> Result<pb::CompactionResponse, Error> {
        self.call(pb::CompactionRequest { revision, physical: false }).await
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

/// Returns the `range_end` for a prefix: the first key after all keys that begin with `prefix`.
///
/// If the prefix consists only of 0xff bytes, there is no such key. The result is then `"\0"`, which means "no upper
/// bound".
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    types::prefix_end(prefix)
}

/// Returns the `(key, range_end)` pair that selects all keys beginning with `prefix`. An empty prefix selects every
/// key.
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

pub(crate) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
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
            .when(Condition::create_revision("k", CompareResult::Equal, 0))
            .and_then(Op::put("k", "v"))
            .or_else(Op::get("k"))
            .or_else(Op::delete("l"))
            .build();
        assert_eq!(request.compare[0].target, CompareTarget::Create as i32);
        assert_eq!(request.success.len(), 1);
        assert!(matches!(request.failure[1].request, Some(Request::RequestDeleteRange(_))));
    }
}
