//! Lists keys as a tree, one page of one level at a time, at a fixed revision.
//!
//! etcd has no folders. A folder here is a key prefix that ends with the separator. Once a folder is found, the scan
//! skips to the end of its range. A level with three folders therefore costs a few reads, however many keys they
//! contain.

use std::time::Duration;

use bytes::Bytes;
use client::internal::with_prefix;
use client::prefix_end;
use client::proto::etcdserverpb as pb;
use futures_util::future::join_all;
use memchr::memmem;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;
use web::Refusal;

use super::users::shown;
use crate::sessions::Connection;
use crate::wire::{LeaseId, Long, Octets, Span, octets, successor};

/// The number of entries in a page. Scrolling loads the next page.
const PAGE: usize = 500;
/// The number of keys that the first Range request for a page reads. It is small because the keys may all be in the
/// same folder, and one key is enough to list that folder.
const FIRST_BATCH: i64 = 32;
/// After this time, a page is returned with the entries found so far.
const BUDGET: Duration = Duration::from_millis(150);

/// Returns the latest revision. Without a quorum, it returns one member's revision and marks it as stale.
pub async fn now(connection: &Connection) -> Result<Value, Refusal> {
    let read = pb::RangeRequest { count_only: true, ..client::Op::get("\0") };
    let answer = match connection.ask_briefly(read).await {
        Ok(answer) => (answer.header, None),
        Err(refusal) if refusal.code == "denied" => (header_from_own_account(connection).await?, None),
        Err(refusal) if refusal.code == "no-leader" => (status(connection).await?, Some(refusal.text)),
        Err(refusal) => return Err(refusal),
    };
    let (header, stale) = answer;
    let revision = header.map_or(0, |header| header.revision);
    Ok(json!({ "revision": Long(revision), "stale": stale }))
}

/// Gets a response header, and thus the current revision, for a user who may not read the key that [`now`] queries. It
/// requests the user's own account, which every user may do. A Status request would need the root role before etcd 3.6.
async fn header_from_own_account(connection: &Connection) -> Result<Option<pb::ResponseHeader>, Refusal> {
    match connection.user() {
        Some(name) => Ok(connection.ask(pb::AuthUserGetRequest { name }).await?.header),
        None => status(connection).await,
    }
}

async fn status(connection: &Connection) -> Result<Option<pb::ResponseHeader>, Refusal> {
    Ok(connection.ask(pb::StatusRequest::default()).await?.header)
}

#[derive(Deserialize)]
pub struct Children {
    span: Span,
    /// The folder whose children are listed, as a key prefix.
    prefix: Octets,
    /// The folder separator. Empty means a flat list.
    separator: String,
    revision: Long,
    /// The cursor that the previous page returned.
    after: Option<Octets>,
}

/// Returns one page of one level.
pub async fn children(connection: &Connection, asked: Children) -> Result<Value, Refusal> {
    let (start, mut entries, mut batch) = (Instant::now(), Vec::new(), FIRST_BATCH);
    let mut cursor = asked.after.clone().unwrap_or_else(|| asked.span.from.clone()).0;
    loop {
        let request = pb::RangeRequest {
            key: cursor,
            limit: batch,
            revision: asked.revision.0,
            keys_only: true,
            ..asked.span.request()
        };
        let page = connection.read(request).await?;
        // `next` is the first key after the most recently listed entry. Smaller keys are skipped, because their folder
        // is already listed.
        let mut next = Bytes::new();
        let mut used = 0;
        for kv in &page.kvs {
            if kv.key < next {
                continue;
            }
            used += 1;
            match folder(&kv.key, asked.prefix.0.len(), asked.separator.as_bytes()) {
                Some(folder) => {
                    next = prefix_end(folder);
                    entries.push(json!({
                        "folder": octets(&kv.key.slice(..folder.len())),
                        "span": shown(&within(&asked.span, folder)),
                    }));
                    if next == b"\0"[..] {
                        return Ok(json!({ "entries": entries, "next": null }));
                    }
                }
                None => {
                    next = successor(&kv.key);
                    entries.push(json!({
                        "key": octets(&kv.key),
                        "revision": Long(kv.mod_revision),
                        "lease": LeaseId::of(kv),
                    }));
                }
            }
        }
        // Stop at the end of the range, because the user may lack permission to read beyond it.
        let end = &asked.span.to.0;
        let is_past_end = !end.is_empty() && *end != b"\0"[..] && next >= *end;
        if !page.more || is_past_end {
            return Ok(json!({ "entries": entries, "next": null }));
        }
        cursor = next;
        if entries.len() >= PAGE || (start.elapsed() > BUDGET && !entries.is_empty()) {
            return Ok(json!({ "entries": entries, "next": Octets(cursor) }));
        }
        batch = if used * 2 > page.kvs.len() { (batch * 4).min(PAGE as i64) } else { FIRST_BATCH };
    }
}

/// Returns the subfolder that contains `key`: the key up to and including the first separator after the parent folder,
/// which is `prefix` bytes long. Separators directly after the parent are skipped, so the top folder of
/// `/registry/pods` is `/registry/`, not `/`.
pub fn folder<'a>(key: &'a [u8], prefix: usize, separator: &[u8]) -> Option<&'a [u8]> {
    if separator.is_empty() {
        return None;
    }
    let mut start = prefix.min(key.len());
    while key[start..].starts_with(separator) {
        start += separator.len();
    }
    let end = start + memmem::find(&key[start..], separator)? + separator.len();
    Some(&key[..end])
}

/// Returns the intersection of a folder and a key range.
fn within(span: &Span, folder: &[u8]) -> Span {
    let (from, to) = with_prefix(folder.to_vec());
    let endless = |end: &Bytes| *end == b"\0"[..];
    let to = if endless(&to) || (!endless(&span.to.0) && span.to.0 < to) { span.to.0.clone() } else { to };
    Span { from: Octets(from.max(span.from.0.clone())), to: Octets(to) }
}

#[derive(Deserialize)]
pub struct Counts {
    spans: Vec<Span>,
    revision: Long,
}

/// Returns the number of keys in each range, or null where the count fails.
pub async fn counts(connection: &Connection, asked: Counts) -> Result<Value, Refusal> {
    let count = |span: &Span| {
        let request = pb::RangeRequest { count_only: true, revision: asked.revision.0, ..span.request() };
        async move { connection.read(request).await.ok().map(|answer| answer.count) }
    };
    Ok(json!({ "counts": join_all(asked.spans.iter().map(count)).await }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_end_at_the_separator() {
        for (key, prefix, separator, expected) in [
            ("a/b/c", "", "/", Some("a/")),
            ("a/b/c", "a/", "/", Some("a/b/")),
            ("a/b", "a/", "/", None),
            ("/registry/pods/x", "", "/", Some("/registry/")),
            ("a//b", "a/", "/", None),
            ("a//b/c", "a/", "/", Some("a//b/")),
            ("a/", "", "/", Some("a/")),
            ("a/", "a/", "/", None),
            ("/", "", "/", None),
            ("a::b::c", "", "::", Some("a::")),
            ("a/b", "", "", None),
        ] {
            let found = folder(key.as_bytes(), prefix.len(), separator.as_bytes());
            assert_eq!(
                found.map(|found| std::str::from_utf8(found).unwrap()),
                expected,
                "{key} below {prefix:?}"
            );
        }
    }

    #[test]
    fn a_folder_is_clipped_to_the_readable_range() {
        let span =
            |from: &'static str, to: &'static str| Span { from: Octets(from.into()), to: Octets(to.into()) };
        assert_eq!(within(&Span::everything(), b"a/"), span("a/", "a0"));
        assert_eq!(within(&span("a/b", "a/x"), b"a/"), span("a/b", "a/x"));
        assert_eq!(within(&span("a", "b"), b"a/"), span("a/", "a0"));
        // A partial folder is not marked as a prefix, so its commands name both ends of the range.
        let is_whole = |span: &Span| shown(&within(span, b"a/"))["prefix"] == true;
        assert!(is_whole(&Span::everything()) && !is_whole(&span("a/b", "a/x")));
    }
}
