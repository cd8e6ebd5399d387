//! Reads large ranges and read-only transactions within the member's [`Budget`].
//!
//! The size of a response is unknown until it has been read. So a read stops when it outgrows its permit, and is repeated
//! with a larger one. The permit then shrinks to the real size. A read never waits before it has been tried with a limit
//! of [`SMALL_RESPONSE_BYTES`].

use std::sync::Arc;

use apply::ReadTxnError;
use apply::range::MOST_BYTES;
use mvcc::watch::History;
use mvcc::{RangeQuery, RangeResult, ReadError, UnreadRange};
use pb::request_op::Request;
use prost::Message;
use proto::etcdserverpb as pb;

use super::kv::{INLINE_KEYS, off_thread, read, run_read_txn};
use super::parts;
use crate::error::Error;
use crate::grpc::{Budget, Permit, Reserved, SMALL_RESPONSE_BYTES, Transfer};
use crate::member::Member;

/// The memory that a streamed range needs at a time: one part, and the buffers between it and the socket.
const STREAMED_BYTES: usize = 1 << 20;
/// The factor by which a permit that was too small grows.
const RETRY_FACTOR: usize = 4;
/// If the budget divided by this is free, a read takes that much at once, so that it is rarely repeated.
const GENEROUS_DIVISOR: usize = 16;
/// A response that cannot be streamed may take the memory limit divided by this. It is in memory twice while it is encoded.
const WHOLE_DIVISOR: usize = 3;

type Read = (RangeResult, Option<UnreadRange>, Option<Permit>);

/// Reads the first part of a range, or all of it if it cannot be streamed.
pub(super) async fn begin_range<M: Member>(
    member: &M,
    budget: &Arc<Budget>,
    query: RangeQuery,
) -> Result<Read, Error> {
    let known_bytes = match member.store().range_within(&query, INLINE_KEYS)? {
        None => None,
        Some(result) => {
            let bytes = result.kvs.range_response_len();
            if bytes <= SMALL_RESPONSE_BYTES {
                return Ok((result, None, None));
            }
            if let Some(permit) = budget.try_take(Transfer::Response, bytes) {
                return Ok((result, None, Some(permit)));
            }
            // Free the result while waiting, and read it again afterwards.
            Some(bytes)
        }
    };
    // The box keeps the futures of small reads small.
    Box::pin(begin_large_range(member, budget, query, known_bytes)).await
}

async fn begin_large_range<M: Member>(
    member: &M,
    budget: &Arc<Budget>,
    query: RangeQuery,
    known_bytes: Option<usize>,
) -> Result<Read, Error> {
    if known_bytes.is_some() || !query.is_streamable() {
        let (result, permit) = read_message(member, query, known_bytes.unwrap_or(0)).await?;
        return Ok((result, None, permit));
    }

    let permit = match budget.try_take(Transfer::Response, STREAMED_BYTES) {
        Some(permit) => permit,
        None => match range_up_to(member, &query, SMALL_RESPONSE_BYTES).await? {
            Some(result) => return Ok((result, None, None)),
            None => budget.take(Transfer::Response, STREAMED_BYTES).await,
        },
    };

    let (result, unread) = parts::begin(member.store(), query).await?;
    let bytes = result.kvs.range_response_len();
    let permit = fitted(Some(permit), if unread.is_some() { bytes.max(STREAMED_BYTES) } else { bytes });
    Ok((result, unread, permit))
}

/// Reads a range as one message of about `estimate` bytes.
pub(super) async fn read_message<M: Member>(
    member: &M,
    query: RangeQuery,
    estimate: usize,
) -> Result<(RangeResult, Option<Permit>), Error> {
    let Some(budget) = member.budget() else { return Ok((read(member.store(), query).await?, None)) };

    let read = async |most_bytes| range_up_to(member, &query, most_bytes).await;
    let (result, permit) = read_growing(member, budget, estimate, read).await?;
    let permit = fitted(permit, result.kvs.range_response_len());
    Ok((result, permit))
}

/// Runs a read-only transaction.
pub(super) async fn read_txn<M: Member>(
    member: &M,
    budget: &Arc<Budget>,
    request: &pb::TxnRequest,
) -> Result<(pb::TxnResponse, Option<Permit>), Error> {
    let read =
        async |most_bytes| match run_read_txn(member.store(), request, member.config().compat, most_bytes)
            .await?
        {
            Err(ReadTxnError::Store(ReadError::TooLong { .. })) => Ok::<_, Error>(None),
            response => Ok(Some(response?)),
        };
    if let Some(response) = read(SMALL_RESPONSE_BYTES).await? {
        return Ok((response, None));
    }

    let (response, permit) = read_growing(member, budget, RETRY_FACTOR * SMALL_RESPONSE_BYTES, read).await?;
    let permit = fitted(permit, response.encoded_len());
    Ok((response, permit))
}

/// Takes a permit before a response is encoded. If it has to wait, it frees the response and reads it again afterwards.
pub(super) async fn reread<M: Member, R: Message>(
    member: &M,
    read: impl AsyncFn() -> Result<R, Error>,
) -> Result<Reserved<R>, Error> {
    let response = read().await?;
    let bytes = response.encoded_len();
    let Some(budget) = member.budget().filter(|_| bytes > SMALL_RESPONSE_BYTES) else {
        return Ok(Reserved(response, None));
    };
    if let Some(permit) = budget.try_take(Transfer::Response, bytes) {
        return Ok(Reserved(response, Some(permit)));
    }

    drop(response);
    let permit = budget.take(Transfer::Response, bytes).await;
    let response = read().await?;
    let permit = fitted(Some(permit), response.encoded_len());
    Ok(Reserved(response, permit))
}

/// Waits for the memory of the stored values that a write will return. Once it is proposed, it can no longer wait.
///
/// # Errors
/// Fails if the values that a transaction keeps with `ignore_value` are too large, because every member loads them.
pub(super) async fn before_write<M: Member>(
    member: &M,
    request: &pb::InternalRaftRequest,
) -> Result<Option<Permit>, Error> {
    let Some(budget) = member.budget() else { return Ok(None) };
    let stored = StoredBytes(member);

    if let Some(txn) = &request.txn
        && let Some(bounds) = member.bounds()
        && !budget.is_soft()
        && stored.kept_by(txn) > bounds.limit_bytes() / WHOLE_DIVISOR
    {
        return Err(Error::RequestTooLarge);
    }

    let bytes = request.put.as_ref().map_or(0, |put| stored.of_put(put))
        + request.delete_range.as_ref().map_or(0, |delete| stored.of_delete(delete))
        + request.txn.as_ref().map_or(0, |txn| stored.of_txn(txn));

    if bytes <= SMALL_RESPONSE_BYTES {
        return Ok(None);
    }

    // The apply thread reads the values, and a worker encodes a second copy.
    Ok(Some(Box::pin(budget.take(Transfer::Response, 2 * bytes)).await))
}

/// Estimates what a write reads from the store. Of a range, only the start key is counted.
struct StoredBytes<'a, M>(&'a M);

impl<M: Member> StoredBytes<'_, M> {
    fn of_key(&self, key: &bytes::Bytes) -> usize {
        let store = self.0.store();
        store.record_len_at(key, store.current_revision())
    }

    fn of_put(&self, put: &pb::PutRequest) -> usize {
        if put.prev_kv || put.ignore_value { self.of_key(&put.key) } else { 0 }
    }

    fn of_delete(&self, delete: &pb::DeleteRangeRequest) -> usize {
        if delete.prev_kv { self.of_key(&delete.key) } else { 0 }
    }

    /// Counts the values of puts with `ignore_value`, in the larger branch. The compares may change before they are applied.
    fn kept_by(&self, txn: &pb::TxnRequest) -> usize {
        let of_op = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestPut(put)) if put.ignore_value => self.of_key(&put.key),
            Some(Request::RequestTxn(nested)) => self.kept_by(nested),
            _ => 0,
        };
        let [success, failure] = [&txn.success, &txn.failure].map(|ops| ops.iter().map(of_op).sum::<usize>());
        success.max(failure)
    }

    fn of_txn(&self, txn: &pb::TxnRequest) -> usize {
        let of_op = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestRange(range)) if !range.keys_only && !range.count_only => {
                self.of_key(&range.key)
            }
            Some(Request::RequestPut(put)) => self.of_put(put),
            Some(Request::RequestDeleteRange(delete)) => self.of_delete(delete),
            Some(Request::RequestTxn(nested)) => self.of_txn(nested),
            _ => 0,
        };
        let [success, failure] = [&txn.success, &txn.failure].map(|ops| ops.iter().map(of_op).sum::<usize>());
        if success.max(failure) <= SMALL_RESPONSE_BYTES
            || txn.compare.iter().any(|compare| !compare.range_end.is_empty())
        {
            return success.max(failure);
        }

        // Count the branch that would run now.
        let compares = pb::TxnRequest { compare: txn.compare.clone(), ..Default::default() };
        let response = apply::read_txn_within(self.0.store(), &compares, self.0.config().compat, MOST_BYTES);
        if response.is_ok_and(|response| response.succeeded) { success } else { failure }
    }
}

/// Repeats `read` with a growing size limit until it returns a result.
async fn read_growing<M: Member, T>(
    member: &M,
    budget: &Arc<Budget>,
    estimate: usize,
    read: impl AsyncFn(usize) -> Result<Option<T>, Error>,
) -> Result<(T, Option<Permit>), Error> {
    let most_bytes =
        member.bounds().map_or(MOST_BYTES, |bounds| MOST_BYTES.min(bounds.limit_bytes() / WHOLE_DIVISOR));
    let mut wanted = estimate.max(SMALL_RESPONSE_BYTES).min(most_bytes);
    loop {
        let generous = wanted.max(budget.capacity() / GENEROUS_DIVISOR).min(most_bytes);
        let (permit, bytes) = match budget.try_take(Transfer::Response, generous) {
            Some(permit) => (Some(permit), generous),
            None if wanted <= SMALL_RESPONSE_BYTES => (None, wanted),
            None => (Some(budget.take(Transfer::Response, wanted).await), wanted),
        };

        match read(bytes).await? {
            Some(result) => return Ok((result, permit)),
            None if bytes == most_bytes => return Err(ReadError::TooLong { most_bytes }.into()),
            None => wanted = bytes.saturating_mul(RETRY_FACTOR).min(most_bytes),
        }
    }
}

/// Returns `None` if the range has more than `most_bytes`.
async fn range_up_to<M: Member>(
    member: &M,
    query: &RangeQuery,
    most_bytes: usize,
) -> Result<Option<RangeResult>, Error> {
    let store = member.store().clone();
    let query = RangeQuery { most_bytes, ..query.clone() };
    match off_thread(move || store.range(&query)).await? {
        Err(ReadError::TooLong { .. }) => Ok(None),
        // The store does not limit the size of a single key.
        result => Ok(Some(result?).filter(|result| result.kvs.range_response_len() <= most_bytes)),
    }
}

/// Returns the permit for a response of `bytes`, if it needs one.
fn fitted(permit: Option<Permit>, bytes: usize) -> Option<Permit> {
    let mut permit = permit.filter(|_| bytes > SMALL_RESPONSE_BYTES)?;
    permit.resize(bytes);
    Some(permit)
}
