//! Follows some keys from the end of the sources to the present revision.
//!
//! An absent key may have been created again since its accident, and then deleted on purpose. No read at a single
//! revision shows that, so this watches the deletions in the cluster's own history. That needs no root role, and
//! transfers no values.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::internal::{Watch, Watcher, cancel_error, has_reliable_progress, is_progress};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::watch_create_request::FilterType;
use history::{Journal, Revisions, Scope};
use tokio::time::{Instant, timeout};

use super::cluster::Cluster;
use crate::commands::revert::{failed, live};
use crate::failure::Failure;

/// A member ignores a request for progress while a watch catches up, so it is repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// A gRPC proxy never reports progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How much is known about the revisions after an accident.
pub struct LaterHistory {
    /// The last revision of the sources.
    pub sources_end: i64,
    /// The last revision that is in a gap: neither the sources nor the cluster show what it has changed.
    pub unknown_until: i64,
    followed_until: i64,
}

/// The revision that has removed a key.
pub struct Removal {
    pub key: Bytes,
    pub revision: i64,
}

impl LaterHistory {
    /// Begins after a revision that was read from the cluster.
    pub fn after(revision: i64) -> Self {
        Self { sources_end: revision, unknown_until: 0, followed_until: revision }
    }

    pub fn after_journal(journal: &Journal) -> Self {
        Self { unknown_until: journal.exact_from() - 1, ..Self::after(journal.revisions().last) }
    }

    /// Moves to the revision `now`, and returns the removals of these keys on the way.
    pub async fn advance(
        &mut self,
        cluster: &Cluster,
        scope: &Scope,
        keys: &BTreeSet<Bytes>,
        now: i64,
    ) -> Result<Vec<Removal>, Failure> {
        let since = std::mem::replace(&mut self.followed_until, now);
        if keys.is_empty() || since >= now {
            return Ok(Vec::new());
        }

        // A single revision cannot both create and delete a key.
        let oldest = cluster.oldest_of(Revisions { first: since, last: now }).await?;
        if oldest > since + 1 {
            self.unknown_until = oldest;
        }
        if oldest == now {
            return Ok(Vec::new());
        }

        let removals = watch(cluster, scope, keys, Revisions { first: oldest + 1, last: now }).await?;
        if removals.is_none() {
            eprintln!(
                "Warning: the endpoint cannot confirm what became of the keys after revision {oldest}. That needs a member, not a proxy, with retcd or etcd 3.5.13 or later."
            );
            self.unknown_until = now;
        }
        Ok(removals.unwrap_or_default())
    }
}

/// Returns `None` unless the member confirms that it has sent every removal.
async fn watch(
    cluster: &Cluster,
    scope: &Scope,
    keys: &BTreeSet<Bytes>,
    revisions: Revisions,
) -> Result<Option<Vec<Removal>>, Failure> {
    let client = cluster.client();
    let status = live::unless_denied(cluster.settings.limited(&client).call(pb::StatusRequest {}).await)?;
    if !status.version.is_empty() && !has_reliable_progress(&status.version) {
        return Ok(None);
    }

    // The user may lack the permission to read between two selectors.
    let selector_of = |key: &Bytes| scope.selection.0.iter().position(|selector| selector.contains(key));
    let sorted = Vec::from_iter(keys);
    let watcher = client.watcher(true);
    let watches = sorted.chunk_by(|one, next| selector_of(one) == selector_of(next)).map(|range| {
        watcher.watch(pb::WatchCreateRequest {
            key: range[0].clone(),
            range_end: [&range[range.len() - 1][..], b"\0"].concat().into(),
            start_revision: revisions.first,
            filters: vec![FilterType::Noput.into()],
            ..Default::default()
        })
    });

    // All watches stay open until the end, so that they catch up together.
    let (mut watches, mut removals) = (Vec::from_iter(watches), Vec::new());
    for watch in &mut watches {
        let Some(found) = read_until(&watcher, watch, revisions.last).await? else { return Ok(None) };
        removals.extend(
            found.into_iter().filter(|one| keys.contains(&one.key) && revisions.contains(one.revision)),
        );
    }
    Ok(Some(removals))
}

async fn read_until(
    watcher: &Watcher,
    watch: &mut Watch,
    revision: i64,
) -> Result<Option<Vec<Removal>>, Failure> {
    let mut removals = Vec::new();
    let mut last_event = Instant::now();
    while last_event.elapsed() < RESPONSE_TIMEOUT {
        let Ok(response) = timeout(PROGRESS_INTERVAL, watch.next()).await else {
            watcher.request_progress();
            continue;
        };

        let response = response
            .ok_or_else(|| failed("the watch for later deletions has ended: run the command again"))??;
        match cancel_error(&response) {
            Some(_) if response.compact_revision != 0 => return Err(live::compacted_meanwhile()),
            Some(error) => return Err(error.into()),
            None if is_progress(&response) && response.header.unwrap_or_default().revision >= revision => {
                return Ok(Some(removals));
            }
            None => {}
        }

        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            // On a busy cluster, new events may never leave a pause in which to ask for progress.
            if kv.mod_revision > revision {
                return Ok(Some(removals));
            }
            removals.push(Removal { key: kv.key, revision: kv.mod_revision });
            last_event = Instant::now();
        }
    }
    Ok(None)
}
