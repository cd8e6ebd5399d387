//! Reads one key: its value at a revision, and its earlier versions.

use client::proto::etcdserverpb as pb;
use client::proto::mvccpb::KeyValue;
use kubeobject::Stored;
use serde::Deserialize;
use serde_json::{Value, json};
use web::Refusal;

use crate::kinds::{describe, is_secret};
use crate::sessions::Connection;
use crate::wire::{LeaseId, Long, Octets, octets};

/// The number of versions in a page of history. Each needs its own read.
const VERSIONS: usize = 25;

#[derive(Deserialize)]
pub struct Get {
    key: Octets,
    /// The revision to read. The default is the latest.
    revision: Option<Long>,
    /// Whether to include the value of a Kubernetes Secret.
    #[serde(default)]
    reveal: bool,
}

/// Returns a key with its value; `entry` is null if it does not exist. Without a leader, it falls back to a
/// serializable read and marks the result as stale.
pub async fn get(connection: &Connection, asked: Get) -> Result<Value, Refusal> {
    let request =
        pb::RangeRequest { revision: asked.revision.unwrap_or_default().0, ..client::Op::get(asked.key.0) };
    let (answer, stale) = match request.revision {
        0 => match connection.ask_briefly(request.clone()).await {
            Err(refusal) if refusal.code == "no-leader" => (
                connection.ask(pb::RangeRequest { serializable: true, ..request }).await?,
                Some(refusal.text),
            ),
            answer => (answer?, None),
        },
        _ => (connection.read(request).await?, None),
    };
    let now = answer.header.map_or(0, |header| header.revision);
    let entry = answer.kvs.first().map(|kv| entry(kv, asked.reveal));
    Ok(json!({ "entry": entry, "now": Long(now), "stale": stale }))
}

/// Serializes a key for the page.
pub fn entry(kv: &KeyValue, reveal: bool) -> Value {
    let object = kubeobject::read(&kv.key, &kv.value);
    let hidden = !reveal && is_secret(&kv.key, object.as_ref());
    let kind = describe(object.as_ref());
    let readable = object.filter(|object| !hidden && object.stored != Stored::Json).map(|object| object.json);
    json!({
        "key": octets(&kv.key),
        "value": if hidden { Value::Null } else { octets(&kv.value) },
        "hidden": hidden,
        "kind": kind,
        "shown": readable,
        "size": kv.value.len(),
        "created": Long(kv.create_revision),
        "revision": Long(kv.mod_revision),
        "version": Long(kv.version),
        "lease": LeaseId::of(kv),
    })
}

#[derive(Deserialize)]
pub struct History {
    key: Octets,
    /// The revision to start from, or 0 for the latest.
    revision: Long,
}

/// Returns a key's versions, newest first, back to its creation or the last compaction.
///
/// To find the previous version, the key is read at its mod revision minus one. Each version in the result has a field
/// `at`, the revision at which it was read. Use `at` to fetch the value, because the version's own mod revision may
/// have been compacted.
pub async fn history(connection: &Connection, asked: History) -> Result<Value, Refusal> {
    let (mut versions, mut revision) = (Vec::new(), asked.revision.0);
    while versions.len() < VERSIONS {
        let read = pb::RangeRequest { revision, ..client::Op::get(&asked.key.0) };
        let answer = match connection.read(read).await {
            Err(refusal) if refusal.code == "compacted" => {
                return Ok(json!({ "versions": versions, "next": null, "end": "compacted" }));
            }
            answer => answer?,
        };
        let Some(kv) = answer.kvs.first() else { break };
        let now = answer.header.map_or(0, |header| header.revision);
        versions.push(json!({
            "revision": Long(kv.mod_revision),
            "at": Long(if revision == 0 { now } else { revision }),
            "version": Long(kv.version),
            "size": kv.value.len(),
            "lease": LeaseId::of(kv),
        }));
        revision = kv.mod_revision - 1;
        if kv.version == 1 || revision == 0 {
            return Ok(json!({ "versions": versions, "next": null, "end": "created" }));
        }
    }
    let next = (versions.len() == VERSIONS).then_some(Long(revision));
    Ok(json!({ "versions": versions, "next": next, "end": null }))
}
