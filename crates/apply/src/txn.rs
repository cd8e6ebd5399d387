//! Transactions: evaluates the compares, validates the chosen branches, and executes them.
//!
//! - All compares, including nested ones, see the state before the transaction.
//! - All operations in the chosen branches are validated before anything is written, so a failed check leaves the store
//!   unchanged.
//! - Operations run in request order, and each sees the writes of earlier ones.
//!
//! **Source**: etcd `server/etcdserver/txn/txn.go`.

use lease::Lessor;
use membership::MAX_NESTED_LEVELS;
use mvcc::{KeyMeta, RangeQuery, RangeResult, ReadError, Store};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;
use proto::{etcdserverpb as pb, mvccpb};
use types::{CompatVersion, KeyRange, LeaseId};

use crate::outcome::ApplyError;
use crate::range;

/// The maximum number of attempts for a read-only transaction. The transaction is retried if the revision that it reads
/// is compacted while it runs.
const MAX_ATTEMPTS: usize = 10;

/// A compare reads its range in pages, because every member evaluates it and the range may be larger than its memory.
const RECORDS_PER_PAGE: i64 = 8;
const KEYS_PER_PAGE: i64 = 1024;

/// Read access to the store, for compares and validation.
pub(crate) trait View {
    fn range(&self, query: &RangeQuery) -> Result<RangeResult, ReadError>;
    fn meta(&self, key: &[u8]) -> Option<KeyMeta>;
    fn revision(&self) -> i64;
    fn compacted_revision(&self) -> i64;
}

/// The reason why a transaction did not complete.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The transaction was rejected and had no effect.
    Refused(ApplyError),
    /// The store failed.
    Store(ReadError),
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        Self::Store(error)
    }
}

impl From<ApplyError> for Failure {
    fn from(error: ApplyError) -> Self {
        Self::Refused(error)
    }
}

/// The branch taken by a transaction and by each nested transaction, in execution order. `true` is the success branch.
pub(crate) struct Path(Vec<bool>);

/// Evaluates the compares of a transaction and of the nested transactions in its chosen branches.
pub(crate) fn choose_path(view: &impl View, txn: &pb::TxnRequest) -> Result<Path, ReadError> {
    let mut path = Vec::with_capacity(1);
    extend_path(view, txn, &mut path)?;
    Ok(Path(path))
}

fn extend_path(view: &impl View, txn: &pb::TxnRequest, path: &mut Vec<bool>) -> Result<(), ReadError> {
    let mut succeeded = true;
    for compare in &txn.compare {
        if !holds(view, compare)? {
            succeeded = false;
            break;
        }
    }
    path.push(succeeded);
    for op in branch(txn, succeeded) {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            extend_path(view, nested, path)?;
        }
    }
    Ok(())
}

fn branch(txn: &pb::TxnRequest, succeeded: bool) -> &[pb::RequestOp] {
    if succeeded { &txn.success } else { &txn.failure }
}

/// Returns whether every key in the compare's range satisfies the compare.
fn holds(view: &impl View, compare: &pb::Compare) -> Result<bool, ReadError> {
    let target = CompareTarget::try_from(compare.target);
    let needs_record = matches!(target, Ok(CompareTarget::Value | CompareTarget::Lease));
    if compare.range_end.is_empty() && !needs_record {
        // For a single key, the index has the revisions and the version, so no record needs to be read.
        let meta = view.meta(&compare.key).unwrap_or_default();
        let kv = mvccpb::KeyValue {
            create_revision: meta.create_revision,
            mod_revision: meta.mod_revision,
            version: meta.version,
            ..Default::default()
        };
        return Ok(record_satisfies(compare, &kv));
    }

    let range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
    let mut query = RangeQuery {
        limit: if needs_record { RECORDS_PER_PAGE } else { KEYS_PER_PAGE },
        without_total: true,
        keys_only: !needs_record,
        keys_only_from_index: !needs_record,
        ..RangeQuery::new(range)
    };

    let mut page = view.range(&query)?.kvs.decode()?;
    if page.is_empty() {
        // No key exists in the range. A comparison of the value always fails in that case, because a request cannot
        // express "no value". The version, the revisions and the lease are treated as 0.
        let default = mvccpb::KeyValue::default();
        return Ok(target != Ok(CompareTarget::Value) && record_satisfies(compare, &default));
    }

    while page.iter().all(|kv| record_satisfies(compare, kv)) {
        let Some(last) = page.get(query.limit as usize - 1) else { return Ok(true) };
        query.range = KeyRange::from_wire([&last.key[..], b"\0"].concat().into(), compare.range_end.clone());
        page = view.range(&query)?.kvs.decode()?;
    }
    Ok(false)
}

/// Evaluates a compare for one key-value pair. If the request sets the operand for a different target (for example a
/// version, although the target is the value), the operand is treated as 0 or empty. With an unknown target, both sides
/// count as equal. With an unknown operator, the compare succeeds.
fn record_satisfies(compare: &pb::Compare, kv: &mvccpb::KeyValue) -> bool {
    use std::cmp::Ordering::{Equal, Greater, Less};
    let union = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => match union {
            Some(TargetUnion::Value(value)) => kv.value.cmp(value),
            _ => kv.value[..].cmp(&[]),
        },
        Ok(CompareTarget::Create) => kv.create_revision.cmp(&match union {
            Some(TargetUnion::CreateRevision(number)) => *number,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => kv.mod_revision.cmp(&match union {
            Some(TargetUnion::ModRevision(number)) => *number,
            _ => 0,
        }),
        Ok(CompareTarget::Version) => kv.version.cmp(&match union {
            Some(TargetUnion::Version(number)) => *number,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => kv.lease.cmp(&match union {
            Some(TargetUnion::Lease(number)) => *number,
            _ => 0,
        }),
        Err(_) => Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering == Equal,
        Ok(CompareResult::NotEqual) => ordering != Equal,
        Ok(CompareResult::Greater) => ordering == Greater,
        Ok(CompareResult::Less) => ordering == Less,
        Err(_) => true,
    }
}

/// Validates every operation in the chosen branches against the state before the transaction.
///
/// Unlike etcd, this also rejects a put with `ignore_value` or `ignore_lease` on a key that an earlier operation of the
/// same transaction deletes. Such a transaction crashes every upstream etcd member.
pub(crate) fn check(
    view: &impl View,
    lessor: Option<&Lessor>,
    txn: &pb::TxnRequest,
    path: &Path,
) -> Result<(), ApplyError> {
    let mut walk = Check { view, lessor, deleted: Vec::new() };
    walk.branch(txn, &mut path.0.iter().copied())
}

struct Check<'a, V> {
    view: &'a V,
    lessor: Option<&'a Lessor>,
    /// The ranges deleted by earlier operations.
    deleted: Vec<KeyRange>,
}

impl<V: View> Check<'_, V> {
    fn branch(
        &mut self,
        txn: &pb::TxnRequest,
        path: &mut std::iter::Copied<std::slice::Iter<'_, bool>>,
    ) -> Result<(), ApplyError> {
        let succeeded = path.next().unwrap_or_default();
        for op in branch(txn, succeeded) {
            match &op.request {
                Some(Request::RequestRange(range)) => check_revision(self.view, range.revision)?,
                Some(Request::RequestPut(put)) => {
                    check_put(self.view, self.lessor, put)?;
                    let needs_previous = put.ignore_value || put.ignore_lease;
                    if needs_previous && self.deleted.iter().any(|range| range.contains(&put.key)) {
                        return Err(ApplyError::KeyNotFound);
                    }
                }
                Some(Request::RequestTxn(nested)) => self.branch(nested, path)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.deleted.push(KeyRange::from_wire(delete.key.clone(), delete.range_end.clone()));
                }
                None => {}
            }
        }
        Ok(())
    }
}

/// Validates the revision of a range operation in a transaction. A negative revision that is below the compacted
/// revision is rejected as compacted. This differs from a standalone range request, which treats every negative
/// revision as the current revision.
fn check_revision(view: &impl View, revision: i64) -> Result<(), ApplyError> {
    if revision == 0 {
        Ok(())
    } else if revision > view.revision() {
        Err(ApplyError::FutureRevision)
    } else if revision < view.compacted_revision() {
        Err(ApplyError::Compacted)
    } else {
        Ok(())
    }
}

/// Validates a put against the current state: first its lease, then its key.
pub(crate) fn check_put(
    view: &impl View,
    lessor: Option<&Lessor>,
    put: &pb::PutRequest,
) -> Result<(), ApplyError> {
    let lease = LeaseId(put.lease);
    if lease != LeaseId::default() && !lessor.is_some_and(|lessor| lessor.contains(lease)) {
        return Err(ApplyError::LeaseNotFound(lease));
    }
    if (put.ignore_value || put.ignore_lease) && view.meta(&put.key).is_none() {
        return Err(ApplyError::KeyNotFound);
    }
    Ok(())
}

/// Runs the operations of a transaction.
pub(crate) trait Execute {
    fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Failure>;
    fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, Failure>;
    fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, Failure>;
}

/// Executes a validated transaction. The response has an empty header.
pub(crate) fn execute(
    target: &mut impl Execute,
    txn: &pb::TxnRequest,
    path: &Path,
) -> Result<pb::TxnResponse, Failure> {
    execute_from(target, txn, 0, &mut path.0.iter().copied())
}

fn execute_from(
    target: &mut impl Execute,
    txn: &pb::TxnRequest,
    level: usize,
    path: &mut std::iter::Copied<std::slice::Iter<'_, bool>>,
) -> Result<pb::TxnResponse, Failure> {
    let succeeded = path.next().unwrap_or_default();
    let ops = branch(txn, succeeded);
    let mut responses = Vec::with_capacity(ops.len());
    for op in ops {
        let response = match &op.request {
            Some(Request::RequestRange(request)) => Some(Response::ResponseRange(target.range(request)?)),
            Some(Request::RequestPut(request)) => Some(Response::ResponsePut(target.put(request)?)),
            Some(Request::RequestDeleteRange(request)) => {
                Some(Response::ResponseDeleteRange(target.delete_range(request)?))
            }
            Some(Request::RequestTxn(nested)) => {
                let response = execute_from(target, nested, level + 1, path)?;
                // Only etcd proposes a deeper transaction, so no client waits for this response here. Dropping all of its
                // levels could overflow the stack of the thread that receives it.
                if level < MAX_NESTED_LEVELS { Some(Response::ResponseTxn(response)) } else { None }
            }
            None => None,
        };
        responses.push(pb::ResponseOp { response });
    }
    Ok(pb::TxnResponse { header: Some(pb::ResponseHeader::default()), succeeded, responses })
}

/// Returns whether both branches contain only range requests. A nested transaction counts as a write.
pub fn is_read_only(txn: &pb::TxnRequest) -> bool {
    let is_range = |op: &pb::RequestOp| matches!(op.request, Some(Request::RequestRange(_)));
    txn.success.iter().chain(&txn.failure).all(is_range)
}

/// Returns whether every operation is a serializable range. This is also true for a transaction with only compares.
pub fn is_serializable(txn: &pb::TxnRequest) -> bool {
    let serializable =
        |op: &pb::RequestOp| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable);
    txn.success.iter().chain(&txn.failure).all(serializable)
}

/// The reason why a read-only transaction failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadTxnError {
    /// The transaction was rejected.
    #[error(transparent)]
    Refused(ApplyError),
    /// The store failed.
    #[error(transparent)]
    Store(ReadError),
}

/// Runs a read-only transaction at the store's current revision, on the calling thread.
///
/// # Errors
/// Fails if a range reads a compacted or future revision, the response is too large, or the store is damaged.
pub fn read(
    store: &Store,
    txn: &pb::TxnRequest,
    compat: CompatVersion,
) -> Result<pb::TxnResponse, ReadTxnError> {
    read_within(store, txn, compat, range::MOST_BYTES)
}

/// Like [`read`], with a lower limit on the size of the key-value pairs in the response.
///
/// # Errors
/// As for [`read`]. A larger response fails with [`ReadError::TooLong`].
pub fn read_within(
    store: &Store,
    txn: &pb::TxnRequest,
    compat: CompatVersion,
    most_bytes: usize,
) -> Result<pb::TxnResponse, ReadTxnError> {
    for _ in 0..MAX_ATTEMPTS {
        let revision = store.current_revision();
        let outcome = read_at(store, revision, txn, compat, most_bytes);
        // If `revision` was compacted during the read, the result may lack keys. Retry in that case.
        if store.compacted_revision() <= revision {
            return outcome;
        }
    }
    Err(ReadTxnError::Refused(ApplyError::Compacted))
}

fn read_at(
    store: &Store,
    revision: i64,
    txn: &pb::TxnRequest,
    compat: CompatVersion,
    most_bytes: usize,
) -> Result<pb::TxnResponse, ReadTxnError> {
    let mut view = Pinned { store, revision, compat, most_bytes };
    let mut run = || {
        let path = choose_path(&view, txn)?;
        check(&view, None, txn, &path)?;
        execute(&mut view, txn, &path)
    };
    match run() {
        Ok(mut response) => {
            response.header = Some(range::header(view.revision));
            Ok(response)
        }
        Err(Failure::Refused(error)) => Err(ReadTxnError::Refused(error)),
        Err(Failure::Store(error)) => Err(match ApplyError::from_read(&error) {
            Some(refused) => ReadTxnError::Refused(refused),
            None => ReadTxnError::Store(error),
        }),
    }
}

/// A read-only view of the store at a fixed revision.
struct Pinned<'a> {
    store: &'a Store,
    revision: i64,
    compat: CompatVersion,
    /// The number of bytes that may still be added to the response before it reaches its size limit.
    most_bytes: usize,
}

impl View for Pinned<'_> {
    fn range(&self, query: &RangeQuery) -> Result<RangeResult, ReadError> {
        let revision = if query.revision <= 0 { self.revision } else { query.revision };
        self.store.range(&RangeQuery { revision, ..query.clone() })
    }

    fn meta(&self, key: &[u8]) -> Option<KeyMeta> {
        self.store.meta(key, self.revision)
    }

    fn revision(&self) -> i64 {
        self.revision
    }

    fn compacted_revision(&self) -> i64 {
        self.store.compacted_revision()
    }
}

impl Execute for Pinned<'_> {
    fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Failure> {
        let query = RangeQuery { most_bytes: self.most_bytes, ..range::query(request, self.compat) };
        let too_long = || ReadError::TooLong { most_bytes: range::MOST_BYTES };
        let result = View::range(self, &query).map_err(|error| match error {
            ReadError::TooLong { .. } => too_long(),
            other => other,
        })?;
        // The store does not enforce `most_bytes` when it reads a single key, so check the size limit here as well.
        self.most_bytes =
            self.most_bytes.checked_sub(result.kvs.range_response_len()).ok_or_else(too_long)?;
        let mut response = range::response(&result)?;
        response.header = Some(range::header(self.revision));
        Ok(response)
    }

    fn put(&mut self, _: &pb::PutRequest) -> Result<pb::PutResponse, Failure> {
        unreachable!("a read-only transaction has no puts")
    }

    fn delete_range(&mut self, _: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, Failure> {
        unreachable!("a read-only transaction has no deletes")
    }
}
