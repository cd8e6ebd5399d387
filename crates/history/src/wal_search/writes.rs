//! Lists the puts and deletions of a request, including those in both branches of nested transactions.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest};

pub struct Write<'a> {
    pub operation: Operation<'a>,
    /// The branches that lead to it.
    pub branches: Vec<Branch<'a>>,
}

pub enum Operation<'a> {
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
}

/// A branch of a transaction with these comparisons.
#[derive(Clone, Copy)]
pub enum Branch<'a> {
    Success(&'a [Compare]),
    Failure(&'a [Compare]),
}

pub fn writes(request: &InternalRaftRequest) -> Vec<Write<'_>> {
    let put = request.put.as_ref().map(Operation::Put);
    match put.or(request.delete_range.as_ref().map(Operation::Delete)) {
        Some(operation) => vec![Write { operation, branches: Vec::new() }],
        None => request.txn.as_ref().map_or(Vec::new(), |txn| writes_in(txn, &[])),
    }
}

fn writes_in<'a>(txn: &'a TxnRequest, outer: &[Branch<'a>]) -> Vec<Write<'a>> {
    let success = (Branch::Success(&txn.compare), &txn.success);
    let failure = (!txn.compare.is_empty()).then_some((Branch::Failure(&txn.compare), &txn.failure));

    let mut all = Vec::new();
    for (branch, operations) in [success].into_iter().chain(failure) {
        let branches = [outer, &[branch]].concat();
        let write = |operation| Write { operation, branches: branches.clone() };
        for request in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            match request {
                Request::RequestPut(put) => all.push(write(Operation::Put(put))),
                Request::RequestDeleteRange(delete) => all.push(write(Operation::Delete(delete))),
                Request::RequestTxn(nested) => all.extend(writes_in(nested, &branches)),
                Request::RequestRange(_) => {}
            }
        }
    }
    all
}
