//! Requests whose keys and values are any text or bytes, borrowed or owned.
//!
//! The older, hidden methods of [`Client`] take `impl Into<Bytes>`, which rejects a borrowed `&str`. No wider bound accepts both that
//! and callers that are generic over `Into<Bytes>`, so these types exist beside them.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use crate::{
    Client, Compare, CompareResult, DeleteOptions, Error, GetOptions, ListWatch, PutOptions, Txn, WatchError,
    WatchOptions, WatchStream,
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
        self.client.txn(txn).await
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
        let fails_over = !options.requires_leader;
        WatchStream::create(self.client, copy(key), options.with_require_leader(), fails_over).await
    }

    /// Reads all keys under `prefix`, and then follows their changes. The client's timeout limits only the first read.
    pub async fn list_and_watch(self, prefix: impl AsRef<[u8]>) -> Result<ListWatch, Error> {
        ListWatch::start(self.client, copy(prefix)).await
    }
}

/// Constructors for the operations of a [`Txn`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Op;

impl Op {
    /// Reads one key.
    pub fn get(key: impl AsRef<[u8]>) -> pb::RangeRequest {
        crate::get(copy(key))
    }

    /// Reads the keys that `key` and `options` select.
    pub fn get_with(key: impl AsRef<[u8]>, options: GetOptions) -> pb::RangeRequest {
        options.into_request(copy(key))
    }

    /// Writes one key.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
        crate::put(copy(key), copy(value))
    }

    /// Writes one key, with options such as a lease.
    pub fn put_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: PutOptions) -> pb::PutRequest {
        options.into_request(copy(key), copy(value))
    }

    /// Deletes one key.
    pub fn delete(key: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
        crate::delete(copy(key))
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
        Compare::create_revision(copy(key), result, revision)
    }

    /// Compares the revision at which the key was last modified. It is 0 if the key does not exist.
    pub fn mod_revision(key: impl AsRef<[u8]>, result: CompareResult, revision: i64) -> pb::Compare {
        Compare::mod_revision(copy(key), result, revision)
    }

    /// Compares the number of writes to the key since it was created.
    pub fn key_version(key: impl AsRef<[u8]>, result: CompareResult, key_version: i64) -> pb::Compare {
        Compare::key_version(copy(key), result, key_version)
    }

    /// Compares the key's value. The comparison is false if the key does not exist.
    pub fn value(key: impl AsRef<[u8]>, result: CompareResult, value: impl AsRef<[u8]>) -> pb::Compare {
        Compare::value(copy(key), result, copy(value))
    }

    /// Compares the ID of the key's lease. It is 0 if the key has none.
    pub fn lease(key: impl AsRef<[u8]>, result: CompareResult, lease: i64) -> pb::Compare {
        Compare::lease(copy(key), result, lease)
    }
}

pub(crate) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
