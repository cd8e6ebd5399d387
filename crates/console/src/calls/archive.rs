//! The calls `archive/…`. The archive holds all keys regardless of roles, so each call requires the root role.

use client::proto::etcdserverpb as pb;
use history::{Query, Revisions, Selection, Selector};
use serde::Deserialize;
use serde_json::{Value, json};
use web::Refusal;

use super::read;
use crate::Console;
use crate::sessions::Connection;
use crate::wire::Octets;

#[derive(Deserialize)]
struct Start {
    key: Octets,
    #[serde(default)]
    prefix: bool,
    #[serde(default)]
    deletions: bool,
    /// Whether to search the whole timeline, instead of going back only to the first match.
    #[serde(default)]
    everything: bool,
    /// Whether to include the values of Kubernetes Secrets.
    #[serde(default)]
    reveal: bool,
}

#[derive(Deserialize)]
struct Started {
    id: u64,
}

pub async fn call(
    console: &Console,
    connection: &Connection,
    name: &str,
    input: Value,
) -> Result<Value, Refusal> {
    let search = console
        .archive
        .as_ref()
        .ok_or_else(|| Refusal::new("failed", "The console was started without --archive."))?;
    let cluster_id = require_root(connection).await?;

    match name {
        "start" => {
            let Start { key, prefix, deletions, everything, reveal } = read(input)?;
            let selector = if prefix { Selector::Prefix(key.0) } else { Selector::Single(key.0) };
            let query = Query {
                selection: Selection::new(vec![selector])
                    .map_err(|_| Refusal::new("input", "Enter a prefix to search the archive."))?,
                revisions: everything.then_some(Revisions::ALL),
                since: None,
                until: None,
                user: None,
                deletes_only: deletions,
            };
            Ok(json!({ "id": search.start(query, cluster_id, reveal)? }))
        }
        "poll" => search.poll(read::<Started>(input)?.id).await,
        "cancel" => {
            search.cancel(read::<Started>(input)?.id).await;
            Ok(json!({}))
        }
        _ => Err(Refusal::unknown(name)),
    }
}

/// Lets the cluster decide, with a request that only root may make while authentication is enabled. Returns the cluster ID.
async fn require_root(connection: &Connection) -> Result<u64, Refusal> {
    match connection.ask(pb::AuthRoleListRequest {}).await {
        Err(refusal) if refusal.code == "denied" => {
            Err(Refusal::new("denied", "Searching the archive requires the root role."))
        }
        roles => Ok(roles?.header.unwrap_or_default().cluster_id),
    }
}
