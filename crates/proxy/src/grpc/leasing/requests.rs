//! The transactions of the leasing protocol.
//!
//! Each write is wrapped in a transaction that checks the claim keys with the guard `create_revision < claim + 1`. A
//! claim key, `<leasing prefix><key>`, records which proxy owns a key, and `claim` is the create revision of this
//! proxy's claim key, or 0 if it has none. The guard is true if this proxy owns the key or no proxy does. It is false
//! for any other claim, because that claim key was created later. The guard also stops a delayed write whose claim has
//! ended and been replaced by a newer one, even if this proxy holds the newer claim.

use std::collections::HashMap;

use bytes::Bytes;
use client::{Condition, Op, Txn};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::CompareResult;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;

use super::values::{self, KeyState};
use crate::grpc::cache::Span;

/// The value written to a claim key to ask its owner to release the claim.
pub(super) const REVOKE: &[u8] = b"REVOKE";

/// Returns the claim key for `key`: the key under the leasing prefix that records which proxy owns `key`.
pub(super) fn lease_key(prefix: &[u8], key: &[u8]) -> Bytes {
    [prefix, key].concat().into()
}

/// Builds a request that finds out which keys in `span` are owned by a proxy, by reading their claim keys under the
/// leasing prefix.
pub(super) fn lease_range(prefix: &Bytes, span: &Span) -> pb::RangeRequest {
    let range_end = match &span.range_end[..] {
        b"" => Bytes::new(),
        b"\0" => client::prefix_end(prefix),
        end => lease_key(prefix, end),
    };
    pb::RangeRequest { range_end, ..Op::get(lease_key(prefix, &span.key)) }
}

fn created_before(key: Bytes, revision: i64) -> pb::Compare {
    Condition::create_revision(key, CompareResult::Less, revision)
}

/// Builds a transaction that reads a key, and also claims the key if it is unclaimed and has no lease. A key with a
/// lease is never claimed, because it could expire without the proxy noticing.
pub(super) fn acquire(prefix: &Bytes, key: &Bytes, lease: i64) -> pb::TxnRequest {
    let claim = lease_key(prefix, key);
    Txn::new()
        .when(Condition::create_revision(&claim, CompareResult::Equal, 0))
        .when(Condition::lease(key, CompareResult::Equal, 0))
        .and_then(Request::RequestRange(Op::get(key)))
        .and_then(Request::RequestPut(pb::PutRequest { lease, ..Op::put(&claim, Bytes::new()) }))
        .or_else(Request::RequestRange(Op::get(key)))
        .or_else(Request::RequestRange(Op::get(claim)))
        .build()
}

/// Builds a transaction that asks a proxy to give up a key that it owns, by writing `REVOKE` to the claim key `key`. It
/// does nothing unless the claim key still has the create revision `created`.
pub(super) fn revoke(key: &Bytes, created: i64) -> pb::TxnRequest {
    let ask = pb::PutRequest { ignore_lease: true, ..Op::put(key, REVOKE) };
    Txn::new()
        .when(Condition::create_revision(key, CompareResult::Equal, created))
        .and_then(Request::RequestPut(ask))
        .build()
}

/// Builds a transaction that gives up ownership of a key by deleting its claim key, `key`. It does nothing if the claim
/// key was created at or after `revision`, because that is a newer claim.
pub(super) fn rescind(key: Bytes, revision: i64) -> pb::TxnRequest {
    Txn::new()
        .when(created_before(key.clone(), revision))
        .and_then(Request::RequestDeleteRange(Op::delete(key)))
        .build()
}

/// Builds a transaction that applies `operation` only if no other proxy owns any of the written keys. Otherwise the
/// transaction reads the claim keys of the written keys, which tell the caller whose claims to revoke.
pub(super) fn guarded<'a>(
    prefix: &Bytes,
    operation: Request,
    keys: impl Iterator<Item = (&'a Bytes, i64)>,
    ranges: &[(Span, i64)],
) -> pb::TxnRequest {
    let mut txn = Txn::new().and_then(operation);
    for (key, claim) in keys {
        let key = lease_key(prefix, key);
        txn = txn.when(created_before(key.clone(), claim + 1)).or_else(Request::RequestRange(Op::get(key)));
    }
    for (span, newest) in ranges {
        let claims = lease_range(prefix, span);
        let guard = pb::Compare {
            range_end: claims.range_end.clone(),
            ..created_before(claims.key.clone(), newest + 1)
        };
        txn = txn.when(guard).or_else(Request::RequestRange(claims));
    }
    txn.build()
}

/// The keys and ranges that an operation can write, in any branch of its transactions.
#[derive(Clone, Debug, Default)]
pub(super) struct Writes {
    /// The single keys, sorted and without duplicates.
    pub(super) keys: Vec<Bytes>,
    pub(super) ranges: Vec<Span>,
}

impl Writes {
    pub(super) fn of(operation: &Request) -> Self {
        let mut writes = Self::default();
        writes.add(operation);
        writes.keys.sort_unstable();
        writes.keys.dedup();
        writes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    fn add(&mut self, operation: &Request) {
        match operation {
            Request::RequestRange(_) => {}
            Request::RequestPut(put) => self.keys.push(put.key.clone()),
            Request::RequestDeleteRange(delete) if delete.range_end.is_empty() => {
                self.keys.push(delete.key.clone());
            }
            Request::RequestDeleteRange(delete) => {
                self.ranges.push(Span::new(&delete.key, &delete.range_end));
            }
            Request::RequestTxn(txn) => {
                let operations = txn.success.iter().chain(&txn.failure);
                operations.filter_map(|operation| operation.request.as_ref()).for_each(|one| self.add(one));
            }
        }
    }
}

/// The effect of a write on one key.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Effect {
    None,
    Put(pb::PutRequest),
    Deleted,
}

/// The effects of a write, by key. Range deletions are not included.
pub(super) type Effects = HashMap<Bytes, Effect>;

impl Effect {
    /// Applies the effect to the cached value. Returns `None` if the result must not be cached.
    pub(super) fn on(self, before: KeyState, revision: i64) -> Option<KeyState> {
        match self {
            Self::None => Some(before),
            Self::Put(put) => values::after_put(before, &put, revision),
            Self::Deleted => Some(None),
        }
    }
}

/// Determines the effects of an operation, using its response to see which branches ran.
pub(super) fn effects(operation: Request, response: Option<&Response>) -> Effects {
    let mut effects = Effects::new();
    gather(operation, response, &mut effects);
    effects
}

fn gather(operation: Request, response: Option<&Response>, effects: &mut Effects) {
    match (operation, response) {
        (Request::RequestPut(put), _) => drop(effects.insert(put.key.clone(), Effect::Put(put))),
        (Request::RequestDeleteRange(delete), _) if delete.range_end.is_empty() => {
            effects.insert(delete.key, Effect::Deleted);
        }
        (Request::RequestTxn(txn), Some(Response::ResponseTxn(answer))) => {
            let taken = if answer.succeeded { txn.success } else { txn.failure };
            for (operation, response) in taken.into_iter().zip(&answer.responses) {
                if let Some(operation) = operation.request {
                    gather(operation, response.response.as_ref(), effects);
                }
            }
        }
        _ => {}
    }
}

/// Returns the key-value pairs from all reads in a transaction's response.
pub(super) fn found(response: pb::TxnResponse) -> impl Iterator<Item = KeyValue> {
    let ranges = response.responses.into_iter().filter_map(|response| match response.response? {
        Response::ResponseRange(range) => Some(range.kvs),
        _ => None,
    });
    ranges.flatten()
}
