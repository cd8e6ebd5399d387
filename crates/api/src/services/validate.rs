//! Stateless validation of KV requests. The checks run in the same order as in etcd.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/key.go`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use types::CompatVersion;

use crate::error::Error;

pub(crate) fn range(request: &pb::RangeRequest, compat: CompatVersion) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    let known_sort =
        SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if !known_sort && compat >= CompatVersion::V3_6 {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

pub(crate) fn put(request: &pb::PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

pub(crate) fn delete_range(request: &pb::DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Checks the number of operations and each operation, and then that no two writes in a branch overlap.
pub(crate) fn txn(request: &pb::TxnRequest, max_ops: usize, compat: CompatVersion) -> Result<(), Error> {
    txn_operations(request, max_ops, compat)?;
    for branch in [&request.success, &request.failure] {
        if !writes_at_most_once(branch) {
            Writes::collect(branch)?;
            check_kept_keys(branch, None)?;
        }
    }
    Ok(())
}

/// Fails if a put keeps the value or lease of a key that a range without an end may have deleted by then. The check for
/// overlapping writes ignores such a range, and every member of etcd panics at such a put.
///
/// `deleted_from` is the lowest start of the earlier such ranges. Returns its value after the branch.
fn check_kept_keys<'a>(
    operations: &'a [pb::RequestOp],
    mut deleted_from: Option<&'a Bytes>,
) -> Result<Option<&'a Bytes>, Error> {
    for request in operations.iter().filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestPut(put) if put.ignore_value || put.ignore_lease => {
                if deleted_from.is_some_and(|start| *start <= put.key) {
                    return Err(Error::KeyNotFound);
                }
            }
            Request::RequestDeleteRange(delete) if delete.range_end[..] == [0] => {
                deleted_from = deleted_from.into_iter().chain([&delete.key]).min();
            }
            Request::RequestTxn(nested) => {
                let then = check_kept_keys(&nested.success, deleted_from)?;
                let otherwise = check_kept_keys(&nested.failure, deleted_from)?;
                deleted_from = then.into_iter().chain(otherwise).min();
            }
            _ => {}
        }
    }
    Ok(deleted_from)
}

/// Returns whether a branch has at most one put or delete and no nested transaction. Such a branch is common, and needs
/// no check for overlapping writes.
fn writes_at_most_once(operations: &[pb::RequestOp]) -> bool {
    let mut writes = operations.iter().filter(|op| !matches!(op.request, Some(Request::RequestRange(_))));
    let first = writes.next();
    !matches!(first, Some(pb::RequestOp { request: Some(Request::RequestTxn(_)) })) && writes.next().is_none()
}

/// Validates the operations of a transaction. `budget` is the maximum length of each of its three lists: compares,
/// success operations and failure operations. For a nested transaction, the budget is reduced by the length of the
/// parent's longest list.
fn txn_operations(request: &pb::TxnRequest, budget: usize, compat: CompatVersion) -> Result<(), Error> {
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    if count > budget {
        return Err(Error::TooManyOps);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => {
                range(request, compat)?;
                // etcd 3.5 accepts this too, and then panics on every member that executes the range.
                SortTarget::try_from(request.sort_target).map_err(|_| Error::InvalidSortOption)?;
            }
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(request)) => txn_operations(request, budget - count, compat)?,
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that a list of operations writes.
#[derive(Default)]
struct Writes {
    puts: BTreeSet<Bytes>,
    deletes: Intervals,
}

impl Writes {
    /// Collects the writes of a branch and fails on an overlap. The order matters: first the branch's deletes, then
    /// each nested transaction, then the branch's puts.
    fn collect(operations: &[pb::RequestOp]) -> Result<Self, Error> {
        let mut writes = Self::default();
        for op in operations {
            if let Some(Request::RequestDeleteRange(request)) = &op.request {
                writes.deletes.add_request(request);
            }
        }
        for op in operations {
            let Some(Request::RequestTxn(nested)) = &op.request else { continue };
            let then = Self::collect(&nested.success)?;
            let otherwise = Self::collect(&nested.failure)?;
            for key in &then.puts {
                writes.add_put(key)?;
            }
            for key in &otherwise.puts {
                // Both branches of the nested transaction may put the same key, because only one of them runs.
                if !then.puts.contains(key) {
                    writes.add_put(key)?;
                }
            }
            writes.deletes.add_all(then.deletes);
            writes.deletes.add_all(otherwise.deletes);
        }
        for op in operations {
            if let Some(Request::RequestPut(request)) = &op.request {
                writes.add_put(&request.key)?;
            }
        }
        Ok(writes)
    }

    fn add_put(&mut self, key: &Bytes) -> Result<(), Error> {
        if self.puts.contains(key) || self.deletes.contains(key) {
            return Err(Error::DuplicateKey);
        }
        self.puts.insert(key.clone());
        Ok(())
    }
}

/// A set of keys, stored as disjoint intervals that map a start to an exclusive end.
#[derive(Default)]
struct Intervals(BTreeMap<Bytes, Bytes>);

impl Intervals {
    /// Adds the keys that a delete request covers. A `range_end` of `\0` normally means "all keys from `key` on".
    /// Here it is compared like any other key, so such a request adds nothing.
    fn add_request(&mut self, request: &pb::DeleteRangeRequest) {
        match request.range_end.is_empty() {
            true => self.add(request.key.clone(), [&request.key[..], b"\0"].concat().into()),
            false => self.add(request.key.clone(), request.range_end.clone()),
        }
    }

    fn add(&mut self, mut start: Bytes, mut end: Bytes) {
        if end <= start {
            return;
        }
        // Merge the new interval with every stored interval that overlaps or touches it. The stored intervals are
        // visited from right to left, beginning with the last one that starts at or before `end`.
        while let Some((other, other_end)) = self.0.range(..=end.clone()).next_back() {
            if *other_end < start {
                break;
            }
            let (other, other_end) = (other.clone(), other_end.clone());
            self.0.remove(&other);
            start = start.min(other);
            end = end.max(other_end);
        }
        self.0.insert(start, end);
    }

    fn add_all(&mut self, other: Self) {
        other.0.into_iter().for_each(|(start, end)| self.add(start, end));
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.0.range(..=key.clone()).next_back().is_some_and(|(_, end)| key < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put_op(key: &'static str) -> pb::RequestOp {
        op(Request::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() }))
    }

    fn delete_op(key: &'static str, end: &'static str) -> pb::RequestOp {
        op(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        }))
    }

    fn txn_op(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        op(Request::RequestTxn(pb::TxnRequest { compare: vec![], success, failure }))
    }

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    fn check(success: Vec<pb::RequestOp>, expected: Result<(), Error>) {
        let request = pb::TxnRequest { success, ..Default::default() };
        assert_eq!(txn(&request, 128, CompatVersion::V3_7), expected, "{request:?}");
    }

    #[test]
    fn overlapping_writes_are_refused() {
        let duplicate = || Err(Error::DuplicateKey);
        check(vec![put_op("a"), put_op("b")], Ok(()));
        check(vec![put_op("a"), put_op("a")], duplicate());
        check(vec![put_op("b"), delete_op("a", "c")], duplicate());
        check(vec![delete_op("a", "b"), put_op("b")], Ok(()));
        check(vec![delete_op("a", "c"), delete_op("b", "d")], Ok(()));
        // The range end `\0` is taken literally.
        check(vec![delete_op("a", "\0"), put_op("d")], Ok(()));
        // Both branches of one nested transaction may put the same key, but two different transactions may not.
        check(vec![txn_op(vec![put_op("a")], vec![put_op("a")])], Ok(()));
        check(vec![txn_op(vec![put_op("a")], vec![]), txn_op(vec![], vec![put_op("a")])], duplicate());
        check(vec![txn_op(vec![put_op("a")], vec![]), put_op("a")], duplicate());
        check(vec![delete_op("a", ""), txn_op(vec![put_op("a")], vec![])], duplicate());
        // A nested delete conflicts only with puts in later nested transactions and with the parent's own puts.
        check(vec![txn_op(vec![delete_op("a", "")], vec![]), put_op("a")], duplicate());
        check(vec![txn_op(vec![delete_op("a", "")], vec![]), txn_op(vec![put_op("a")], vec![])], duplicate());
        check(vec![txn_op(vec![put_op("a")], vec![]), txn_op(vec![delete_op("a", "")], vec![])], Ok(()));
    }

    #[test]
    fn a_put_cannot_keep_the_value_of_a_deleted_key() {
        let keep = |key: &'static str| {
            op(Request::RequestPut(pb::PutRequest {
                key: key.into(),
                ignore_lease: true,
                ..Default::default()
            }))
        };
        let delete = || delete_op("b", "\0");

        check(vec![delete(), keep("b")], Err(Error::KeyNotFound));
        check(vec![txn_op(vec![], vec![delete()]), txn_op(vec![keep("c")], vec![])], Err(Error::KeyNotFound));
        check(vec![delete(), keep("a")], Ok(()));
        check(vec![keep("b"), delete()], Ok(()));
        check(vec![txn_op(vec![delete()], vec![keep("b")])], Ok(()));
    }

    #[test]
    fn one_write_overlaps_with_nothing() {
        let get = || op(Request::RequestRange(pb::RangeRequest { key: "a".into(), ..Default::default() }));
        for branch in
            [vec![], vec![get(), get()], vec![get(), put_op("a"), get()], vec![delete_op("a", "c"), get()]]
        {
            assert!(writes_at_most_once(&branch) && Writes::collect(&branch).is_ok(), "{branch:?}");
        }
        assert!(!writes_at_most_once(&[put_op("a"), get(), put_op("b")]));
        assert!(!writes_at_most_once(&[put_op("a"), delete_op("b", "")]));
        // A single nested transaction can contain several writes.
        check(vec![get(), txn_op(vec![put_op("a"), put_op("a")], vec![])], Err(Error::DuplicateKey));
    }

    #[test]
    fn intervals_merge() {
        let mut set = Intervals::default();
        for (start, end) in
            [("c", "d"), ("g", "h"), ("a", "b"), ("x", "b"), ("b", "c"), ("f", "k"), ("e", "ea")]
        {
            set.add(start.into(), end.into());
        }
        let merged: Vec<_> = set.0.iter().map(|(start, end)| [&start[..], &end[..]].concat()).collect();
        assert_eq!(merged, [&b"ad"[..], b"eea", b"fk"]);
        for (key, expected) in
            [("a", true), ("cz", true), ("d", false), ("e", true), ("f", true), ("k", false)]
        {
            assert_eq!(set.contains(&key.into()), expected, "{key}");
        }
    }

    #[test]
    fn budgets_shrink_with_depth() {
        let many = |count: usize| {
            (0..count)
                .map(|_| {
                    op(Request::RequestRange(pb::RangeRequest { key: "a".into(), ..Default::default() }))
                })
                .collect::<Vec<_>>()
        };
        check(many(128), Ok(()));
        check(many(129), Err(Error::TooManyOps));
        let mut operations = many(126);
        operations.push(txn_op(many(1), vec![]));
        check(operations.clone(), Ok(()));
        operations.push(txn_op(many(1), vec![]));
        check(operations, Err(Error::TooManyOps));
        check(vec![txn_op(vec![], vec![]); 128], Ok(()));
    }

    #[test]
    fn first_mistake_wins() {
        check(vec![pb::RequestOp { request: None }], Err(Error::KeyNotFound));
        check(vec![put_op("")], Err(Error::EmptyKey));
        let request = pb::PutRequest { ignore_value: true, value: "v".into(), ..Default::default() };
        assert_eq!(put(&request), Err(Error::EmptyKey));
        let request = pb::PutRequest { key: "k".into(), ..request };
        assert_eq!(put(&request), Err(Error::ValueProvided));
        let request = pb::PutRequest { key: "k".into(), ignore_lease: true, lease: 1, ..Default::default() };
        assert_eq!(put(&request), Err(Error::LeaseProvided));
        let request = pb::RangeRequest { key: "k".into(), sort_order: 7, ..Default::default() };
        assert_eq!(range(&request, CompatVersion::V3_6), Err(Error::InvalidSortOption));
        assert_eq!(range(&request, CompatVersion::V3_5), Ok(()));
    }
}
