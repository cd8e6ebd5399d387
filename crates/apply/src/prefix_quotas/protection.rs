//! Finds requests that would change rule keys, which only root may do while authentication is enabled.
//!
//! The check runs before a request is proposed. The applier cannot make it, because etcd members would apply the request.

use auth::AuthError;
use bytes::Bytes;
use mvcc::Store;
use pb::request_op::Request;
use prefix_quota::{RULE_PREFIX, RULE_RANGE_END, is_rule_key};
use proto::etcdserverpb as pb;
use types::KeyRange;

use super::counts::visit_all;
use crate::Shared;
use crate::access::Access;
use crate::auth_requests::identity;

/// Returns whether any branch of the request puts or deletes in the range that is reserved for rules.
pub fn reaches_rule_keys(request: &pb::InternalRaftRequest) -> bool {
    any_write(request, &|_| true)
}

/// Returns whether any branch of the request puts a rule key, or deletes one that exists. A deletion of all keys is
/// therefore restricted only while there are rules.
pub fn changes_rule_keys(store: &Store, request: &pb::InternalRaftRequest) -> bool {
    any_write(request, &|range| {
        let mut is_found = false;
        visit_all(store, range, i64::MAX, |_, _| {
            is_found = true;
            false
        });
        is_found
    })
}

/// Returns whether the user in the request's header has the root role, or authentication is disabled.
pub fn is_from_root(shared: &Shared, request: &pb::InternalRaftRequest) -> bool {
    shared.auth().store().may_administrate(Some(&identity(request))).is_ok()
}

/// Checks the permissions for a put, a deletion or a transaction, as the applier would.
///
/// # Errors
/// Fails if the user in the request's header may not make the request.
pub fn authorize(shared: &Shared, request: &pb::InternalRaftRequest) -> Result<(), AuthError> {
    if !shared.auth().is_enabled() {
        return Ok(());
    }
    let (auth, who, lessor) = (shared.auth().store(), identity(request), shared.lessor.lock());
    let access = Access { auth: &auth, lessor: &lessor, who: &who };
    request.put.iter().try_for_each(|put| access.put(put))?;
    request.delete_range.iter().try_for_each(|delete| access.delete_range(delete))?;
    request.txn.iter().try_for_each(|txn| access.txn(txn))
}

/// Decides whether the deletion of a range of rule keys counts.
type Deletes<'a> = &'a dyn Fn(&KeyRange) -> bool;

fn any_write(request: &pb::InternalRaftRequest, deletes: Deletes<'_>) -> bool {
    request.put.as_ref().is_some_and(|put| is_rule_key(&put.key))
        || request.delete_range.as_ref().and_then(rule_keys_in).is_some_and(|range| deletes(&range))
        || request.txn.as_ref().is_some_and(|txn| any_write_in(txn, deletes))
}

fn any_write_in(txn: &pb::TxnRequest, deletes: Deletes<'_>) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(put)) => is_rule_key(&put.key),
        Some(Request::RequestDeleteRange(delete)) => {
            rule_keys_in(delete).is_some_and(|range| deletes(&range))
        }
        Some(Request::RequestTxn(nested)) => any_write_in(nested, deletes),
        _ => false,
    })
}

/// Returns the part of a deletion that lies in the reserved range.
fn rule_keys_in(delete: &pb::DeleteRangeRequest) -> Option<KeyRange> {
    let start = RULE_PREFIX.max(&delete.key[..]);
    let end = match &delete.range_end[..] {
        [] => return is_rule_key(&delete.key).then(|| KeyRange::Single(delete.key.clone())),
        [0] => RULE_RANGE_END,
        end => end.min(RULE_RANGE_END),
    };
    (start < end).then(|| KeyRange::Span(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end)))
}
