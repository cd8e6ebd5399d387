//! Reads large ranges and read-only transactions within the member's [`Budget`].
//!
//! The size of a response is unknown until it has been read. So a read reserves an estimate, and corrects it afterwards.
//! A read never waits before it has been tried with a limit of [`SMALL_RESPONSE_BYTES`], which keeps small reads from
//! waiting behind large ones.

use std::sync::Arc;

use apply::ReadTxnError;
use apply::range::MOST_BYTES;
use mvcc::{RangeQuery, RangeResult, ReadError, Store, UnreadRange};
use prost::Message;
use proto::etcdserverpb as pb;
use types::CompatVersion;

use super::kv::{INLINE_KEYS, off_thread, read, run_read_txn};
use super::parts;
use crate::error::Error;
use crate::grpc::{Budget, Permit, Pool, SMALL_RESPONSE_BYTES};

/// The memory that a streamed range needs at a time: one part, and the buffers between it and the socket.
const STREAMED_BYTES: usize = 1 << 20;
/// The highest estimate for a response that is built at once.
const MAX_WHOLE_ESTIMATE_BYTES: usize = 128 << 20;
/// The factor by which a reservation that was too small grows.
const RETRY_FACTOR: usize = 8;

type Read = (RangeResult, Option<UnreadRange>, Option<Permit>);

/// Reads the first part of a range, or all of it if it cannot be streamed.
pub(super) async fn begin_range(
    budget: &Budget,
    store: &Arc<Store>,
    query: RangeQuery,
) -> Result<Read, Error> {
    let known_bytes = match store.range_within(&query, INLINE_KEYS)? {
        None => None,
        Some(result) => {
            let bytes = result.kvs.range_response_len();
            if bytes <= SMALL_RESPONSE_BYTES {
                return Ok((result, None, None));
            }
            if let Some(permit) = budget.streamed_responses.try_take(bytes) {
                return Ok((result, None, Some(permit)));
            }
            // Free the result while waiting, and read it again afterwards.
            Some(bytes)
        }
    };
    // The box keeps the futures of small reads small.
    Box::pin(begin_large_range(budget, store, query, known_bytes)).await
}

async fn begin_large_range(
    budget: &Budget,
    store: &Arc<Store>,
    query: RangeQuery,
    known_bytes: Option<usize>,
) -> Result<Read, Error> {
    let (pool, estimate) = match known_bytes {
        Some(bytes) => (&budget.streamed_responses, bytes),
        None if query.is_streamable() => (&budget.streamed_responses, STREAMED_BYTES),
        None => (&budget.whole_responses, whole_estimate(&budget.whole_responses)),
    };
    let permit = pool.try_take(estimate);
    if permit.is_none() && known_bytes.is_none() {
        let (store, small) =
            (store.clone(), RangeQuery { most_bytes: SMALL_RESPONSE_BYTES, ..query.clone() });
        match off_thread(move || store.range(&small)).await? {
            Err(ReadError::TooLong { .. }) => {}
            result => return Ok((result?, None, None)),
        }
    }
    let mut permit = match permit {
        Some(permit) => permit,
        None => pool.take(estimate).await,
    };
    let (result, unread) = parts::begin(store, query).await?;
    let bytes = result.kvs.range_response_len();
    if unread.is_none() && bytes <= SMALL_RESPONSE_BYTES {
        return Ok((result, None, None));
    }
    permit.resize(if unread.is_some() { bytes.max(STREAMED_BYTES) } else { bytes });
    Ok((result, unread, Some(permit)))
}

/// Reads one message of a RangeStream call. The read stops when it outgrows its reservation, which starts at
/// `estimate` bytes, and is repeated with a larger one.
pub(super) async fn read_message(
    budget: Option<&Arc<Budget>>,
    store: &Arc<Store>,
    query: RangeQuery,
    estimate: usize,
) -> Result<(RangeResult, Option<Permit>), Error> {
    let Some(budget) = budget else { return Ok((read(store, query).await?, None)) };
    let pool = &budget.streamed_responses;

    let mut reserved = estimate.max(SMALL_RESPONSE_BYTES);
    loop {
        let mut permit = if reserved > SMALL_RESPONSE_BYTES { Some(pool.take(reserved).await) } else { None };
        let most_bytes = if permit.is_some() && reserved >= pool.capacity() { MOST_BYTES } else { reserved };

        let store = store.clone();
        let limited = RangeQuery { most_bytes: most_bytes.min(MOST_BYTES), ..query.clone() };
        match off_thread(move || store.range(&limited)).await? {
            Err(ReadError::TooLong { .. }) if most_bytes < MOST_BYTES => {
                reserved = reserved.saturating_mul(RETRY_FACTOR)
            }
            result => {
                let result = result?;
                if let Some(permit) = &mut permit {
                    permit.resize(result.kvs.range_response_len());
                }
                return Ok((result, permit));
            }
        }
    }
}

/// Runs a read-only transaction.
pub(super) async fn read_txn(
    budget: &Budget,
    store: &Arc<Store>,
    request: &pb::TxnRequest,
    compat: CompatVersion,
) -> Result<(pb::TxnResponse, Option<Permit>), Error> {
    match run_read_txn(store, request, compat, SMALL_RESPONSE_BYTES).await? {
        Err(ReadTxnError::Store(ReadError::TooLong { .. })) => {}
        response => return Ok((response?, None)),
    }
    let mut permit = budget.whole_responses.take(whole_estimate(&budget.whole_responses)).await;
    let response = run_read_txn(store, request, compat, MOST_BYTES).await??;
    permit.resize(response.encoded_len());
    Ok((response, Some(permit)))
}

/// Returns what to reserve for a response of unknown size. In a small pool, only one is built at a time.
fn whole_estimate(pool: &Pool) -> usize {
    (pool.capacity() / 4 * 3).min(MAX_WHOLE_ESTIMATE_BYTES)
}
