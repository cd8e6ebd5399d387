//! Decodes the requests that etcd proposes and prost rejects.
//!
//! [`goproto`] copes with their fields. This module adds transactions of any depth, because etcd's only limit is
//! `--max-txn-ops` of the member that proposes.

use goproto::{Field, Malformed, Value, decode_from_client, decode_from_member, fields};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest};

/// Field numbers of `InternalRaftRequest`, `TxnRequest` and `RequestOp`.
const TXN: u32 = 6;
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const NESTED_TXN: u32 = 4;

/// A request whose transaction is still encoded.
pub(super) struct Parts<'a> {
    /// The request without its transaction.
    pub request: InternalRaftRequest,
    pub txn: Option<&'a [u8]>,
}

/// Decodes everything but the transaction of an entry.
pub(super) fn split(entry: &[u8]) -> Result<Parts<'_>, Malformed> {
    let mut txn = None;
    let mut others = Vec::new();
    for field in fields(entry)? {
        match field {
            Field { number: TXN, value: Value::Delimited(content) } => txn = Some(content),
            other => others.push(other),
        }
    }

    Ok(Parts { request: decode_from_member(".etcdserverpb.InternalRaftRequest", others)?, txn })
}

/// Returns how many levels of transactions are nested in this one, without recursion.
pub(super) fn nested_levels(txn: &[u8]) -> Result<usize, Malformed> {
    let mut deepest = 0;
    let mut pending = vec![(txn, 0)];

    while let Some((txn, level)) = pending.pop() {
        deepest = deepest.max(level);

        for field in fields(txn)? {
            if let Field { number: SUCCESS | FAILURE, value: Value::Delimited(operation) } = field
                && let Some(nested) = nested_txn(operation)?
            {
                pending.push((nested, level + 1));
            }
        }
    }
    Ok(deepest)
}

/// Decodes a transaction. The stack must have room for its [`nested_levels`].
pub(super) fn txn(encoded: &[u8]) -> Result<TxnRequest, Malformed> {
    let mut txn = TxnRequest::default();
    for field in fields(encoded)? {
        let Value::Delimited(content) = field.value else { continue };
        match field.number {
            COMPARE => txn.compare.push(decode_from_client(".etcdserverpb.Compare", content)?),
            SUCCESS => txn.success.push(operation(content)?),
            FAILURE => txn.failure.push(operation(content)?),
            _ => {}
        }
    }
    Ok(txn)
}

fn operation(encoded: &[u8]) -> Result<RequestOp, Malformed> {
    match nested_txn(encoded)? {
        Some(nested) => Ok(RequestOp { request: Some(Request::RequestTxn(txn(nested)?)) }),
        None => decode_from_client(".etcdserverpb.RequestOp", encoded),
    }
}

/// Returns the transaction in an operation. etcd writes at most one request into each operation.
fn nested_txn(operation: &[u8]) -> Result<Option<&[u8]>, Malformed> {
    Ok(fields(operation)?.into_iter().find_map(|field| match field {
        Field { number: NESTED_TXN, value: Value::Delimited(nested) } => Some(nested),
        _ => None,
    }))
}
