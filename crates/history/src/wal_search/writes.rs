//! Lists the puts and deletions of a request, including those in both branches of nested transactions.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest};

pub enum Write<'a> {
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId {
    pub index: u64,
    /// Its position among the writes of that entry.
    pub position: u32,
}

/// A branch of a transaction with these comparisons.
pub enum Branch<'a> {
    Success(&'a [Compare]),
    Failure(&'a [Compare]),
}

/// Passes on each write with the branches that lead to it.
pub fn visit_writes<'a>(
    index: u64,
    request: &'a InternalRaftRequest,
    visit: &mut impl FnMut(WriteId, Write<'a>, &[Branch<'a>]),
) {
    let mut position = 0;
    let mut visit_next = |write: Write<'a>, branches: &[Branch<'a>]| {
        visit(WriteId { index, position }, write, branches);
        position += 1;
    };

    if let Some(put) = &request.put {
        visit_next(Write::Put(put), &[]);
    } else if let Some(delete) = &request.delete_range {
        visit_next(Write::Delete(delete), &[]);
    } else if let Some(txn) = &request.txn {
        visit_transaction(txn, &mut Vec::new(), &mut visit_next);
    }
}

fn visit_transaction<'a>(
    txn: &'a TxnRequest,
    branches: &mut Vec<Branch<'a>>,
    visit: &mut impl FnMut(Write<'a>, &[Branch<'a>]),
) {
    let success = (Branch::Success(&txn.compare), &txn.success);
    let failure = (!txn.compare.is_empty()).then_some((Branch::Failure(&txn.compare), &txn.failure));

    for (branch, operations) in [success].into_iter().chain(failure) {
        branches.push(branch);
        for request in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            match request {
                Request::RequestPut(put) => visit(Write::Put(put), branches),
                Request::RequestDeleteRange(delete) => visit(Write::Delete(delete), branches),
                Request::RequestTxn(nested) => visit_transaction(nested, branches, visit),
                Request::RequestRange(_) => {}
            }
        }
        branches.pop();
    }
}
