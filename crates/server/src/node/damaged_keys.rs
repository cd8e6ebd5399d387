//! Refuses a write that would need a damaged page, before it is proposed.
//!
//! A committed entry must be applied exactly, so a member exits if it cannot read a record that the entry needs. A
//! member that knows of damage therefore reads those records first, and fails only the request.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::CompareTarget;
use proto::etcdserverpb::request_op::Request;
use types::LeaseId;

use super::{Error, Node};

/// Reads the records that applying `request` may read.
pub(super) fn check(node: &Node, request: &pb::InternalRaftRequest) -> Result<(), Error> {
    request.put.iter().try_for_each(|put| check_put(node, put))?;
    request.delete_range.iter().try_for_each(|delete| read_keys(node, &delete.key, &delete.range_end))?;
    request.txn.iter().try_for_each(|txn| check_txn(node, txn))?;
    let revoked =
        request.lease_revoke.as_ref().and_then(|revoke| node.shared().lessor.lock().keys(LeaseId(revoke.id)));
    revoked.iter().flatten().try_for_each(|key| read_keys(node, key, &Bytes::new()))
}

/// A put needs the old record only for these options, or to detach the key from its lease.
fn check_put(node: &Node, put: &pb::PutRequest) -> Result<(), Error> {
    let is_leased = node.shared().lessor.lock().lease_of(&put.key).is_some();
    match put.prev_kv || put.ignore_value || put.ignore_lease || is_leased {
        true => read_keys(node, &put.key, &Bytes::new()),
        false => Ok(()),
    }
}

/// Checks both branches, because the outcome of the comparisons is not known yet.
fn check_txn(node: &Node, txn: &pb::TxnRequest) -> Result<(), Error> {
    let reads_records =
        |compare: &&pb::Compare| matches!(compare.target(), CompareTarget::Value | CompareTarget::Lease);
    for compare in txn.compare.iter().filter(reads_records) {
        read_keys(node, &compare.key, &compare.range_end)?;
    }
    let requests = txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref());
    requests.into_iter().try_for_each(|request| match request {
        Request::RequestRange(range) => read(node, range),
        Request::RequestPut(put) => check_put(node, put),
        Request::RequestDeleteRange(delete) => read_keys(node, &delete.key, &delete.range_end),
        Request::RequestTxn(nested) => check_txn(node, nested),
    })
}

fn read_keys(node: &Node, key: &Bytes, range_end: &Bytes) -> Result<(), Error> {
    read(node, &pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() })
}

/// Fails only because of damage. Any other error is for the state machine to report.
fn read(node: &Node, range: &pb::RangeRequest) -> Result<(), Error> {
    match node.parts().store.range(&apply::range::query(range, node.compat())) {
        Err(mvcc::ReadError::Backend(error)) if error.damaged_page().is_some() => {
            Err(Error::Backend(error.to_string()))
        }
        _ => Ok(()),
    }
}
