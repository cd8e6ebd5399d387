//! Reads from the running cluster, with standard etcd requests only.

use std::collections::BTreeSet;

use client::proto::etcdserverpb as pb;
use client::{Client, Code};
use history::{Keys, Selection, Selector};

use super::failed;
use crate::failure::Failure;
use crate::session::Settings;

/// The number of keys per request, with and without their values.
const PAGE_VALUES: i64 = 500;
const PAGE_KEYS: i64 = 10_000;

pub async fn current(client: &Client, selection: &Selection) -> Result<Keys, Failure> {
    let keys = at_revision(client, selection, 0).await?;
    keys.ok_or_else(|| {
        failed("the cluster was compacted while the keys were being read: run the command again")
    })
}

/// Returns `None` if the cluster's history does not have `revision`. 0 means the current revision.
pub async fn at_revision(
    client: &Client,
    selection: &Selection,
    revision: i64,
) -> Result<Option<Keys>, Failure> {
    match read(client, selection, revision).await {
        Err(error) if error.code() == Some(Code::OutOfRange) => Ok(None),
        keys => Ok(Some(keys?)),
    }
}

async fn read(client: &Client, selection: &Selection, mut revision: i64) -> Result<Keys, client::Error> {
    let mut keys = Keys::new();
    for selector in &selection.0 {
        // The objects of a namespace are scattered among all others, so find their keys first.
        let keys_only = matches!(selector, Selector::Namespace(_));
        let limit = if keys_only { PAGE_KEYS } else { PAGE_VALUES };

        for (start, range_end) in selector.ranges() {
            let mut next = Some(start);
            while let Some(key) = next {
                let request = pb::RangeRequest {
                    range_end: range_end.clone(),
                    revision,
                    limit,
                    keys_only,
                    ..client::get(key)
                };
                let page = client.call(request).await?;
                if revision == 0 {
                    revision = page.header.unwrap_or_default().revision;
                }
                next =
                    page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat().into());

                for kv in page.kvs.into_iter().filter(|kv| selector.contains(&kv.key)) {
                    let whole = match keys_only {
                        true => {
                            client.call(pb::RangeRequest { revision, ..client::get(kv.key) }).await?.kvs.pop()
                        }
                        false => Some(kv),
                    };
                    keys.extend(whole.map(|kv| (kv.key.clone(), kv)));
                }
            }
        }
    }
    Ok(keys)
}

/// Returns the existing leases, if any of `keys` needs one. Listing them can require more permissions than the keys do.
pub async fn leases(settings: &Settings, client: &Client, keys: &Keys) -> Result<BTreeSet<i64>, Failure> {
    if keys.values().all(|kv| kv.lease == 0) {
        return Ok(BTreeSet::new());
    }

    let listed = settings.limited(client).call(pb::LeaseLeasesRequest {}).await?;
    Ok(listed.leases.into_iter().map(|lease| lease.id).collect())
}
