//! Deletes Kubernetes objects as an API server does, one in each revision. A client whose watch ends within a revision
//! resumes after it, and would never learn of the other deletions.

use std::collections::HashMap;

use bytes::Bytes;
use client::Txn;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::request_op::Request;
use client::proto::etcdserverpb::response_op::Response;
use futures_util::future::join_all;
use history::{Scope, Selection};
use web::Refusal;

use crate::sessions::Connection;
use crate::wire::Span;

const PAGE_KEYS: i64 = 10_000;
const MAX_ROOT_DEPTH: usize = 4;
const MAX_CONCURRENT_DELETIONS: usize = 16;

/// Returns a scope that knows the `--etcd-prefix` above the key, if there is one.
pub async fn scope_above(connection: &Connection, key: &[u8]) -> Result<Scope, Refusal> {
    let mut scope = Scope::new(Selection(Vec::new()));
    for slash in (0..key.len()).filter(|index| key[*index] == b'/').take(MAX_ROOT_DEPTH) {
        learn_root(connection, &mut scope, [&key[..=slash], b"namespaces/kube-system"].concat().into())
            .await?;
    }
    Ok(scope)
}

async fn learn_root(connection: &Connection, scope: &mut Scope, key: Bytes) -> Result<(), Refusal> {
    if scope.roots.candidate(&key).is_some() {
        match connection.ask(client::Op::get(key)).await {
            Ok(found) => found.kvs.iter().for_each(|kv| scope.roots.learn(&kv.key, &kv.value)),
            Err(refusal) if refusal.code == "denied" => {}
            Err(refusal) => return Err(refusal),
        }
    }
    Ok(())
}

/// Returns the number of deleted keys. Those that are not objects are deleted in one revision.
pub async fn delete_span(connection: &Connection, span: Span) -> Result<i64, Refusal> {
    let keys = list(connection, &span).await?;
    let mut scope = scope_above(connection, &span.from.0).await?;
    for key in keys.iter().filter(|key| key.ends_with(b"/namespaces/kube-system")) {
        learn_root(connection, &mut scope, key.clone()).await?;
    }

    let objects = objects_among(connection, &scope, &keys).await?;
    if objects.is_empty() {
        let request = pb::DeleteRangeRequest { key: span.from.0, range_end: span.to.0, prev_kv: false };
        return Ok(connection.ask(request).await?.deleted);
    }

    let mut deleted = delete_others(connection, &keys, &objects).await?;
    let (containers, contents): (Vec<_>, Vec<_>) =
        objects.into_iter().partition(|key| scope.is_container(key));
    for concurrent in contents.chunks(MAX_CONCURRENT_DELETIONS).chain(containers.chunks(1)) {
        let answers = join_all(concurrent.iter().map(|key| connection.ask(client::Op::delete(key)))).await;
        deleted += answers.iter().flatten().map(|answer| answer.deleted).sum::<i64>();

        if let Some(refusal) = answers.into_iter().find_map(Result::err) {
            let text = format!("{deleted} of {} keys were deleted. {}", keys.len(), refusal.text);
            return Err(Refusal { text, ..refusal });
        }
    }
    Ok(deleted)
}

async fn list(connection: &Connection, span: &Span) -> Result<Vec<Bytes>, Refusal> {
    let mut keys = Vec::<Bytes>::new();
    let mut request = pb::RangeRequest { keys_only: true, limit: PAGE_KEYS, ..span.request() };
    loop {
        let page = connection.ask(request.clone()).await?;
        keys.extend(page.kvs.into_iter().map(|kv| kv.key));

        let Some(last) = keys.last().filter(|_| page.more) else { return Ok(keys) };
        request.key = [&last[..], b"\0"].concat().into();
    }
}

/// Other applications use `/registry/` too, so the first value of each resource decides.
async fn objects_among(
    connection: &Connection,
    scope: &Scope,
    keys: &[Bytes],
) -> Result<Vec<Bytes>, Refusal> {
    let mut has_objects = HashMap::new();
    let mut objects = Vec::new();
    for key in keys {
        let Some(resource) = scope.roots.locate(key).map(|location| location.resource_id()) else { continue };
        if !has_objects.contains_key(&resource) {
            let found = connection.ask(client::Op::get(key)).await?;
            has_objects.extend(found.kvs.first().map(|kv| (resource, scope.object(kv).is_some())));
        }
        if has_objects.get(&resource) == Some(&true) {
            objects.push(key.clone());
        }
    }
    Ok(objects)
}

/// Deletes the ranges between the objects. Both lists are sorted.
async fn delete_others(connection: &Connection, keys: &[Bytes], objects: &[Bytes]) -> Result<i64, Refusal> {
    let mut txn = Txn::new();
    for run in keys.split(|key| objects.binary_search(key).is_ok()) {
        if let Some((first, last)) = run.first().zip(run.last()) {
            let range_end = [&last[..], b"\0"].concat().into();
            txn = txn.and_then(Request::RequestDeleteRange(pb::DeleteRangeRequest {
                range_end,
                ..client::Op::delete(first)
            }));
        }
    }

    let answers = connection.ask(txn.build()).await?.responses;
    let counts = answers.into_iter().map(|answer| match answer.response {
        Some(Response::ResponseDeleteRange(range)) => range.deleted,
        _ => 0,
    });
    Ok(counts.sum())
}
