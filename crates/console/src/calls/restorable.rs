//! Decides whether an old version of a key may be restored. The dialog and the change both ask here.
//!
//! A restore never changes who holds a lock or wins an election, and never makes a key with a lease permanent.

use client::proto::etcdserverpb as pb;
use client::proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde_json::{Value, json};
use web::Refusal;

use super::objects;
use crate::sessions::Connection;
use crate::wire::{LeaseId, Long, Octets};

#[derive(Deserialize)]
pub struct Restore {
    pub key: Octets,
    /// The revision from which to read the value.
    revision: Long,
    /// The mod revision that the user saw, or 0 if the key did not exist.
    pub seen: Long,
}

/// Returns the lease that the restored key would have, or the reason why it cannot be restored.
pub async fn preview(connection: &Connection, asked: Restore) -> Result<Value, Refusal> {
    Ok(json!({ "lease": LeaseId::of(&old_version(connection, &asked).await?) }))
}

/// Returns the version whose value and lease are to be written.
pub async fn old_version(connection: &Connection, asked: &Restore) -> Result<KeyValue, Refusal> {
    let refuse = |reason: &str| Err(Refusal::new("failed", format!("Nothing was restored: {reason}")));
    let request = pb::RangeRequest { revision: asked.revision.0, ..client::Op::get(&asked.key.0) };
    let Some(old) = connection.read(request).await?.kvs.into_iter().next() else {
        return refuse(&format!("the key did not exist at revision {}.", asked.revision.0));
    };

    let scope = objects::scope_above(connection, &old.key).await?;
    if scope.is_terminating(&old) {
        return refuse(
            "this value has a deletionTimestamp, so Kubernetes would delete the object again. \
             Use etcdctl backup undo, from the revision that requested the deletion.",
        );
    }

    let is_election = scope.is_election(&old) && scope.object(&old).is_some();
    if history::is_lock(&old) || is_election {
        return refuse(
            "this looks like the key of a lock or an election, which could then have two holders. \
             The application creates the key again when it needs it.",
        );
    }

    if asked.seen.0 != 0 {
        let current = connection.ask(client::Op::get(&old.key)).await?.kvs;
        if current.iter().chain([&old]).any(|kv| kv.lease != 0) {
            return refuse(
                "this key has or had a lease, so its value may name the holder of a lock. \
                 To change it anyway, copy the old value and use Edit.",
            );
        }
    } else if old.lease != 0 && has_expired(connection, old.lease).await? {
        return refuse(&format!(
            "the key's lease has expired or was revoked, so the key would never expire. To create it anyway, \
             copy its value from Keys at revision {}, and use New key.",
            asked.revision.0
        ));
    }
    Ok(old)
}

async fn has_expired(connection: &Connection, id: i64) -> Result<bool, Refusal> {
    Ok(connection.ask(pb::LeaseTimeToLiveRequest { id, keys: false }).await?.ttl < 0)
}
