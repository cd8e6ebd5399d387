//! Lists leases with their TTLs, and the locks and elections that use them.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::proto::etcdserverpb as pb;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use web::Refusal;

use crate::sessions::Connection;
use crate::wire::{LeaseId, Long, octets};

/// The number of leases in a page. Each needs its own request.
const PAGE: usize = 100;
/// The maximum number of keys shown per lease.
const KEYS: usize = 20;
/// The maximum number of leases that are searched for locks.
const MAX_LEASES: usize = 1_000;

#[derive(Deserialize)]
pub struct Leases {
    /// The last lease of the previous page.
    after: Option<LeaseId>,
}

async fn ids(connection: &Connection) -> Result<Vec<i64>, Refusal> {
    let answer = connection.ask(pb::LeaseLeasesRequest {}).await?;
    let mut ids: Vec<i64> = answer.leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    Ok(ids)
}

async fn time_to_live(connection: &Connection, id: i64) -> Result<pb::LeaseTimeToLiveResponse, Refusal> {
    connection.ask(pb::LeaseTimeToLiveRequest { id, keys: true }).await
}

/// Returns one page of leases.
pub async fn leases(connection: &Connection, asked: Leases) -> Result<Value, Refusal> {
    let ids = ids(connection).await?;
    let start = asked.after.map_or(0, |after| ids.partition_point(|id| *id <= after.0));
    let page = &ids[start..(start + PAGE).min(ids.len())];
    let looked = join_all(page.iter().map(|id| time_to_live(connection, *id))).await;
    let shown = page.iter().zip(looked).filter_map(|(id, looked)| match looked {
        // The lease expired after it was listed.
        Ok(lease) if lease.ttl < 0 => None,
        Ok(lease) => Some(json!({
            "id": LeaseId(*id),
            "seconds": lease.ttl,
            "granted": lease.granted_ttl,
            "keys": lease.keys.iter().take(KEYS).map(octets).collect::<Vec<_>>(),
            "keyCount": lease.keys.len(),
        })),
        Err(refusal) if refusal.code == "denied" => {
            Some(json!({ "id": LeaseId(*id), "problem": "You may not read all keys of this lease." }))
        }
        Err(refusal) => Some(json!({ "id": LeaseId(*id), "problem": refusal.text })),
    });
    let next = (start + PAGE < ids.len()).then(|| page.last().copied().map(LeaseId));
    Ok(json!({ "leases": shown.collect::<Vec<_>>(), "count": ids.len(), "next": next }))
}

/// Lists the locks and elections. Their keys are recognised by ending with the ID of the lease that they are attached
/// to. The oldest key of a lock holds it, and the other keys are waiting. If the user may not read a lease's keys, that
/// lease is skipped and counted.
pub async fn locks(connection: &Connection) -> Result<Value, Refusal> {
    let ids = ids(connection).await?;
    let mut names: BTreeMap<Bytes, Vec<(i64, Value)>> = BTreeMap::new();
    let mut denied = 0;
    for page in ids[..ids.len().min(MAX_LEASES)].chunks(PAGE) {
        for lease in join_all(page.iter().map(|id| time_to_live(connection, *id))).await {
            if lease.as_ref().is_err_and(|refusal| refusal.code == "denied") {
                denied += 1;
                continue;
            }
            let lease = lease?;
            let end = format!("/{:x}", lease.id);
            for key in lease.keys.iter().filter(|key| key.ends_with(end.as_bytes())) {
                let answer = connection.ask(client::Op::get(key)).await?;
                let Some(kv) = answer.kvs.first() else { continue };
                let holder = json!({
                    "key": octets(key),
                    "lease": LeaseId(lease.id),
                    "seconds": lease.ttl,
                    "created": Long(kv.create_revision),
                });
                let name = Bytes::copy_from_slice(&key[..key.len() - end.len()]);
                names.entry(name).or_default().push((kv.create_revision, holder));
            }
        }
    }
    let lock = |(name, mut holders): (Bytes, Vec<(i64, Value)>)| {
        holders.sort_by_key(|(created, _)| *created);
        json!({ "name": octets(&name), "holders": holders.into_iter().map(|(_, holder)| holder).collect::<Vec<_>>() })
    };
    let locks: Vec<_> = names.into_iter().map(lock).collect();
    let looked = ids.len().min(MAX_LEASES);
    Ok(json!({ "locks": locks, "looked": looked, "denied": denied, "count": ids.len() }))
}
