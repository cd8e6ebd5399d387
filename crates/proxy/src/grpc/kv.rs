//! The KV service. Reads use the cache, and writes invalidate it.
//!
//! Requests with an auth token are never served from the cache, because the cluster must check their permissions every
//! time.
//!
//! **Source**: etcd `server/proxy/grpcproxy/kv.go`.

use api::grpc::{CallContext, Code, Pieces, Reply, Status, write_prefix};
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;

use super::Proxy;
use super::cache::{Lookup, MAX_ENTRY_BYTES, Span};
use super::upstream::status_of;

/// The response to `KV.Range`.
pub(crate) enum RangeReply {
    Decoded(pb::RangeResponse),
    /// The cluster's message, which is sent on without a copy.
    Encoded(Bytes),
}

impl Reply for RangeReply {
    fn write_framed(&self, buffer: &mut BytesMut) {
        match self {
            Self::Decoded(response) => response.write_framed(buffer),
            Self::Encoded(message) => {
                write_prefix(buffer, message.len());
                buffer.extend_from_slice(message);
            }
        }
    }

    fn into_pieces(self) -> Pieces {
        match self {
            Self::Decoded(response) => response.into_pieces(),
            Self::Encoded(message) => {
                let mut prefix = BytesMut::new();
                write_prefix(&mut prefix, message.len());
                Pieces::Several(vec![prefix.freeze(), message])
            }
        }
    }
}

/// Handles `KV.Range`.
pub(crate) async fn range(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::RangeRequest,
) -> Result<RangeReply, Status> {
    let is_anonymous = context.token().is_none();
    if request.serializable && is_anonymous {
        let found = proxy.cache.lock().get(&request);
        match found {
            Lookup::Hit(answer) => {
                proxy.families.proxy_cache_hits.add(1);
                return Ok(RangeReply::Decoded(answer));
            }
            Lookup::Compacted => {
                proxy.families.proxy_cache_hits.add(1);
                let text = "etcdserver: mvcc: required revision has been compacted";
                return Err(Status::new(Code::OutOfRange, text));
            }
            Lookup::Miss => proxy.families.proxy_cache_misses.add(1),
        }
    }
    // Only responses to anonymous requests are cached. For them, note the cache's epoch now, so that the response is
    // not cached if the cache is cleared in the meantime.
    let epoch = is_anonymous.then(|| proxy.cache.lock().epoch());
    let client = proxy.upstream.client_for(context);
    let answer = match &proxy.leasing {
        Some(leasing) => leasing.range(&client, is_anonymous, request.clone()).await,
        None if proxy.upstream.is_transparent() => {
            let message =
                client.call_without_decoding(request.clone()).await.map_err(|error| status_of(&error))?;
            if message.len() > MAX_ENTRY_BYTES {
                return Ok(RangeReply::Encoded(message));
            }

            let decoded = pb::RangeResponse::decode(message);
            Ok(decoded.map_err(|error| Status::new(Code::Internal, error.to_string()))?)
        }
        None => proxy.upstream.range(&client, request.clone()).await,
    };
    let answer = answer.map_err(|error| status_of(&error))?;
    if let Some(epoch) = epoch {
        let mut cache = proxy.cache.lock();
        cache.add(epoch, &request, &answer);
        proxy.families.proxy_cache_keys.set_count(cache.len() as u64);
    }
    Ok(RangeReply::Decoded(answer))
}

/// Handles `KV.Put`.
pub(crate) async fn put(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::PutRequest,
) -> Result<pb::PutResponse, Status> {
    let guard = WriteGuard::begin(proxy, vec![Span::new(&request.key, b"")]);
    let client = proxy.upstream.client_for(context);
    let response = match &proxy.leasing {
        Some(leasing) => leasing.put(&client, request).await,
        None => proxy.upstream.put(&client, request).await,
    };
    let response = response.map_err(|error| status_of(&error))?;
    guard.done(response.header.as_ref());
    Ok(response)
}

/// Handles `KV.DeleteRange`.
pub(crate) async fn delete_range(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Status> {
    let guard = WriteGuard::begin(proxy, vec![Span::new(&request.key, &request.range_end)]);
    let client = proxy.upstream.client_for(context);
    let response = match &proxy.leasing {
        Some(leasing) => leasing.delete_range(&client, request).await,
        None => proxy.upstream.delete_range(&client, request).await,
    };
    let response = response.map_err(|error| status_of(&error))?;
    guard.done(response.header.as_ref());
    Ok(response)
}

/// Handles `KV.Txn`.
pub(crate) async fn txn(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::TxnRequest,
) -> Result<pb::TxnResponse, Status> {
    let is_anonymous = context.token().is_none();
    let mut spans = Vec::new();
    spans_to_invalidate(&request, &mut spans);
    let guard = WriteGuard::begin(proxy, spans);
    let original = request.clone();
    let epoch = proxy.cache.lock().epoch();
    let client = proxy.upstream.client_for(context);
    let response = match &proxy.leasing {
        Some(leasing) => leasing.txn(&client, is_anonymous, request).await,
        None => proxy.upstream.txn(&client, request).await,
    };
    let response = response.map_err(|error| status_of(&error))?;
    guard.done(response.header.as_ref());
    if is_anonymous {
        cache_ranges(proxy, epoch, &original, &response);
    }
    Ok(response)
}

/// Collects the key ranges whose cache entries a transaction invalidates. These are the keys written in either branch,
/// and also the compared keys. A comparison may fail because the client read a stale value from the cache, and the
/// client's retry must not get that value again.
fn spans_to_invalidate(txn: &pb::TxnRequest, spans: &mut Vec<Span>) {
    spans.extend(txn.compare.iter().map(|compare| Span::new(&compare.key, &compare.range_end)));
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(Request::RequestPut(put)) => spans.push(Span::new(&put.key, b"")),
            Some(Request::RequestDeleteRange(delete)) => {
                spans.push(Span::new(&delete.key, &delete.range_end));
            }
            Some(Request::RequestTxn(txn)) => spans_to_invalidate(txn, spans),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

/// Caches the Range responses inside a transaction, if the executed branch contains only reads. If the branch also
/// writes, a read may show the state before the write, although the response has the revision after it.
fn cache_ranges(proxy: &Proxy, epoch: u64, request: &pb::TxnRequest, response: &pb::TxnResponse) {
    let operations = if response.succeeded { &request.success } else { &request.failure };
    let is_range = |operation: &pb::RequestOp| matches!(operation.request, Some(Request::RequestRange(_)));
    if !operations.iter().all(is_range) {
        return;
    }
    let mut cache = proxy.cache.lock();
    for pair in operations.iter().zip(&response.responses) {
        if let (Some(Request::RequestRange(range)), Some(Response::ResponseRange(answer))) =
            (&pair.0.request, &pair.1.response)
        {
            // The nested headers contain only the revision, so use the transaction's full header.
            let header = response.header.or(answer.header);
            cache.add(epoch, range, &pb::RangeResponse { header, ..answer.clone() });
        }
    }
    proxy.families.proxy_cache_keys.set_count(cache.len() as u64);
}

/// Handles `KV.Compact`.
pub(crate) async fn compact(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Status> {
    let revision = request.revision;
    let response = proxy.upstream.call(context, request).await?;
    proxy.cache.lock().compact(revision);
    Ok(response)
}

/// A guard for a write in progress. It invalidates the affected cache entries whether the write succeeds, fails or is
/// canceled.
struct WriteGuard<'a> {
    proxy: &'a Proxy,
    spans: Vec<Span>,
}

impl<'a> WriteGuard<'a> {
    fn begin(proxy: &'a Proxy, spans: Vec<Span>) -> Self {
        Self { proxy, spans }
    }

    fn done(mut self, header: Option<&pb::ResponseHeader>) {
        let revision = header.map_or(0, |header| header.revision);
        let mut cache = self.proxy.cache.lock();
        for span in std::mem::take(&mut self.spans) {
            cache.written(span, revision);
        }
        self.proxy.families.proxy_cache_keys.set_count(cache.len() as u64);
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if !self.spans.is_empty() {
            let mut cache = self.proxy.cache.lock();
            self.spans.iter().for_each(|span| cache.invalidate(span));
            self.proxy.families.proxy_cache_keys.set_count(cache.len() as u64);
        }
    }
}
