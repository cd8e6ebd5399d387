//! Reads from the running cluster, with standard etcd requests only.
//!
//! etcd 3.5 loads the values of a range even if only its keys are wanted. So nothing here lists keys outside the selection.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::internal::with_prefix;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::request_op::Request as Op;
use client::proto::etcdserverpb::response_op::Response;
use client::proto::mvccpb::KeyValue;
use client::{Client, Code, Txn};
use history::{Keys, Scope, Selector};
use kubeobject::Location;

use super::failed;
use crate::failure::Failure;

/// The number of keys per request.
const PAGE_KEYS: usize = 500;
pub const TXN_KEYS: usize = 32;
/// The search for key roots looks into this many top folders, and this many levels deep.
const MAX_TOP_FOLDERS: usize = 200;
const MAX_ROOT_DEPTH: usize = 4;

pub fn compacted_meanwhile() -> Failure {
    failed("the cluster was compacted while the keys were being read: run the command again")
}

/// Returns `None` if the cluster's history does not have `revision`. 0 means the current revision.
pub async fn at_revision(client: &Client, scope: &Scope, revision: i64) -> Result<Option<Keys>, Failure> {
    unless_compacted(Reader { client, revision, limit: usize::MAX, keys: Keys::new() }.read(scope).await)
}

/// Like [`at_revision`], but finds nothing if the user may not read the keys, and fails after a compaction.
pub async fn readable_at_revision(client: &Client, scope: &Scope, revision: i64) -> Result<Keys, Failure> {
    let keys = Reader { client, revision, limit: usize::MAX, keys: Keys::new() }.read(scope).await;
    unless_compacted(unless_denied(keys))?.ok_or_else(compacted_meanwhile)
}

/// Returns up to `limit` of the selected keys.
pub async fn sample(client: &Client, scope: &Scope, limit: usize) -> Result<Keys, client::Error> {
    Reader { client, revision: 0, limit, keys: Keys::new() }.read(scope).await
}

pub fn unless_compacted<T>(result: Result<T, client::Error>) -> Result<Option<T>, Failure> {
    match result {
        Err(error) if error.code() == Some(Code::OutOfRange) => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Reads each key at its own revision.
pub async fn get_at(
    client: &Client,
    wanted: &[(Bytes, i64)],
) -> Result<Vec<Option<KeyValue>>, client::Error> {
    let mut found = Vec::new();
    for batch in wanted.chunks(TXN_KEYS) {
        let reads = batch
            .iter()
            .cloned()
            .map(|(key, revision)| pb::RangeRequest { revision, ..client::Op::get(key) });
        let answer =
            client.kv().txn(reads.fold(Txn::new(), |txn, read| txn.and_then(Op::RequestRange(read)))).await?;
        found.extend(answer.responses.into_iter().map(|op| match op.response {
            Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
            _ => None,
        }));
    }
    Ok(found)
}

/// Returns those of the keys that exist at `revision`.
pub async fn get_all(
    client: &Client,
    keys: impl IntoIterator<Item = &Bytes>,
    revision: i64,
) -> Result<Keys, client::Error> {
    let wanted = Vec::from_iter(BTreeSet::from_iter(keys).into_iter().map(|key| (key.clone(), revision)));
    Ok(get_at(client, &wanted).await?.into_iter().flatten().map(|kv| (kv.key.clone(), kv)).collect())
}

/// Returns those leases of these keys that exist. Listing all leases would need permissions for other keys.
pub async fn leases(
    client: &Client,
    kvs: impl IntoIterator<Item = &KeyValue>,
) -> Result<BTreeSet<i64>, Failure> {
    let mut existing = BTreeSet::new();
    for id in BTreeSet::from_iter(kvs.into_iter().map(|kv| kv.lease).filter(|id| *id != 0)) {
        if client.call(pb::LeaseTimeToLiveRequest { id, keys: false }).await?.ttl >= 0 {
            existing.insert(id);
        }
    }
    Ok(existing)
}

/// Looks for the `--etcd-prefix` of API servers above the selected keys. For a namespace, it looks in the top folders.
pub async fn find_roots(client: &Client, scope: &mut Scope) -> Result<(), Failure> {
    for selector in scope.selection.0.clone() {
        let result = match selector {
            Selector::Key(key) | Selector::Single(key) | Selector::Prefix(key) => {
                learn_above(client, scope, &key).await
            }
            Selector::Namespace(_) => learn_top_folders(client, scope).await,
        };
        unless_denied(result)?;
    }
    Ok(())
}

/// Returns the default if the user may not read the keys.
pub fn unless_denied<T: Default>(result: Result<T, client::Error>) -> Result<T, client::Error> {
    match result {
        Err(error) if error.code() == Some(Code::PermissionDenied) => Ok(T::default()),
        result => result,
    }
}

/// Returns the folders above a key, the outermost first.
fn folders(key: &Bytes) -> impl Iterator<Item = Bytes> {
    (0..key.len()).filter(|index| key[*index] == b'/').map(|slash| key.slice(..=slash))
}

async fn learn_above(client: &Client, scope: &mut Scope, key: &Bytes) -> Result<(), client::Error> {
    for folder in folders(key).take(MAX_ROOT_DEPTH) {
        let request = client::Op::get([&folder[..], b"namespaces/kube-system"].concat());
        for kv in unless_denied(client.call(request).await)?.kvs {
            scope.roots.learn(&kv.key, &kv.value);
        }
    }
    Ok(())
}

async fn learn_top_folders(client: &Client, scope: &mut Scope) -> Result<(), client::Error> {
    let mut reader = Reader { client, revision: 0, limit: 0, keys: Keys::new() };
    let (mut next, end) = with_prefix("/");
    for _ in 0..MAX_TOP_FOLDERS {
        let Some(key) = reader.first_key(next, &end).await? else { break };
        learn_above(client, scope, &key).await?;

        let root = scope.roots.locate(&key).map(|object| key.slice(..object.root.len()));
        next = after(root.or(folders(&key).nth(1)), &key);
    }
    Ok(())
}

/// Returns the first possible key after the folder, or without one, after `key`.
fn after(folder: Option<Bytes>, key: &[u8]) -> Bytes {
    folder.map_or_else(|| [key, b"\0"].concat().into(), |folder| with_prefix(folder).1)
}

/// Reads ranges at one revision.
struct Reader<'a> {
    client: &'a Client,
    revision: i64,
    limit: usize,
    keys: Keys,
}

impl Reader<'_> {
    async fn read(mut self, scope: &Scope) -> Result<Keys, client::Error> {
        for selector in &scope.selection.0 {
            if let Selector::Namespace(name) = selector {
                for root in scope.roots.iter() {
                    self.read_namespace(root, name).await?;
                }
            } else {
                self.read_range(selector.ranges().swap_remove(0)).await?;
            }
        }

        self.keys.retain(|key, _| scope.selects(key));
        Ok(self.keys)
    }

    /// Skips from the folder of one resource to the next.
    async fn read_namespace(&mut self, root: &str, name: &[u8]) -> Result<(), client::Error> {
        self.read_range(([root.as_bytes(), b"namespaces/", name].concat().into(), Bytes::new())).await?;

        let (mut next, end) = with_prefix(root.to_owned());
        while let Some(key) = self.first_key(next, &end).await? {
            let mut below = folders(&key).filter(|folder| folder.len() > root.len()).peekable();
            below
                .next_if(|top| Location::is_group(&String::from_utf8_lossy(&top[root.len()..top.len() - 1])));
            let resource = below.next();

            if let Some(resource) = resource.as_ref().filter(|resource| resource[root.len()..] != *b"events/")
            {
                self.read_range(with_prefix([resource, name, b"/"].concat())).await?;
            }
            next = after(resource, &key);
        }
        Ok(())
    }

    async fn read_range(&mut self, (mut next, end): (Bytes, Bytes)) -> Result<(), client::Error> {
        while self.keys.len() < self.limit {
            let page = self.page(next, &end, PAGE_KEYS.min(self.limit - self.keys.len())).await?;
            let last = page.kvs.last().filter(|_| page.more).map(|last| last.key.clone());
            self.keys.extend(page.kvs.into_iter().map(|kv| (kv.key.clone(), kv)));

            let Some(last) = last else { break };
            next = after(None, &last);
        }
        Ok(())
    }

    async fn first_key(&mut self, start: Bytes, end: &Bytes) -> Result<Option<Bytes>, client::Error> {
        Ok(self.page(start, end, 1).await?.kvs.pop().map(|kv| kv.key))
    }

    async fn page(
        &mut self,
        start: Bytes,
        end: &Bytes,
        limit: usize,
    ) -> Result<pb::RangeResponse, client::Error> {
        let request = pb::RangeRequest {
            range_end: end.clone(),
            revision: self.revision,
            limit: limit as i64,
            ..client::Op::get(start)
        };
        let page = self.client.call(request).await?;
        if self.revision == 0 {
            self.revision = page.header.unwrap_or_default().revision;
        }
        Ok(page)
    }
}
