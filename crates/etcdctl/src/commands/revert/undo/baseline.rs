//! Finds out from the running cluster which of some known keys have been deleted since.
//!
//! It bisects the revisions for each such key. A watch would have to transfer every value to show where the deletion of
//! a Kubernetes object began.

use std::collections::BTreeMap;

use client::Client;
use client::proto::mvccpb::KeyValue;
use history::{Deletion, Keys, Position, Scope, helm};

use super::cluster::Cluster;
use super::later::Removal;
use crate::commands::revert::live;
use crate::failure::Failure;

/// Keys that existed at a revision, and were not terminating.
pub struct Baseline {
    pub revision: i64,
    pub keys: Keys,
}

/// A deletion that began after `intact_at`, and no later than `deleted_at`.
struct Bounds {
    value: KeyValue,
    intact_at: i64,
    deleted_at: i64,
    /// Whether the key is absent at `deleted_at`, and not just terminating.
    is_removed: bool,
}

impl Baseline {
    /// Moves to the current revision, and returns the deletions since. They are in a gap if that history is compacted.
    pub async fn advance(&mut self, cluster: &Cluster, scope: &Scope) -> Result<Vec<Deletion>, Failure> {
        let (client, revision) = (cluster.client(), cluster.header().await?.revision);
        let now = live::unless_compacted(live::get_all(&client, self.keys.keys(), revision).await)?;
        let mut now = now.ok_or_else(live::compacted_meanwhile)?;

        let mut deleted = Vec::new();
        for (key, value) in std::mem::take(&mut self.keys) {
            let mut bounds =
                Bounds { value, intact_at: self.revision, deleted_at: revision, is_removed: false };
            bounds.narrow(scope, revision, now.remove(&key));
            if bounds.intact_at == revision {
                self.keys.insert(key, bounds.value);
            } else {
                deleted.push(bounds);
            }
        }
        self.revision = revision;

        live::unless_compacted(bisect(&client, scope, &mut deleted).await)?;
        for bounds in &mut deleted {
            live::unless_compacted(rewind_uninstall(&client, &mut bounds.value).await)?;
        }

        let deletions = deleted.into_iter().map(|bounds| {
            let is_in_gap = bounds.middle().is_some();
            let ended = bounds.is_removed.then_some(bounds.deleted_at);
            let mut deletion = Deletion::new(scope, bounds.value, bounds.intact_at + 1, ended);
            deletion.is_in_gap = is_in_gap;
            deletion
        });
        Ok(deletions.collect())
    }
}

/// Returns the deletions that have ended with these removals, apart from those that are `known`.
pub async fn further_deletions(
    client: &Client,
    scope: &Scope,
    known: &[Deletion],
    mut removals: Vec<Removal>,
) -> Result<Vec<Deletion>, Failure> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    known.iter().for_each(|deletion| by_key.entry(&deletion.key).or_default().push(deletion));
    let of_key = |removal: &Removal| by_key.get(&removal.key).map_or(&[][..], Vec::as_slice);
    removals.retain(|removal| {
        of_key(removal).iter().all(|one| one.ended != Some(Position::Revision(removal.revision)))
    });

    let wanted = Vec::from_iter(removals.iter().map(|removal| (removal.key.clone(), removal.revision - 1)));
    let values =
        live::unless_compacted(live::get_at(client, &wanted).await)?.ok_or_else(live::compacted_meanwhile)?;

    let mut found = Vec::new();
    for (removal, value) in removals.iter().zip(values) {
        let Some(mut value) = value else { continue };
        let lifetime = value.create_revision..=removal.revision;
        if of_key(removal).iter().any(|one| !one.is_undone() && lifetime.contains(&one.began.number())) {
            continue;
        }

        let mut began = removal.revision;
        while scope.is_terminating(&value) {
            let earlier =
                live::unless_compacted(live::get_all(client, [&value.key], value.mod_revision - 1).await)?;
            let Some((_, earlier)) = earlier.and_then(|mut keys| keys.pop_first()) else { break };
            began = value.mod_revision;
            value = earlier;
        }
        found.push(Deletion::new(scope, value, began, Some(removal.revision)));
    }
    Ok(found)
}

/// Gives a Helm record its value from before it was marked as uninstalling.
async fn rewind_uninstall(client: &Client, record: &mut KeyValue) -> Result<(), client::Error> {
    while helm::is_uninstalling(record) {
        let mut found = live::get_all(client, [&record.key], record.mod_revision - 1).await?;
        let Some((_, earlier)) = found.pop_first() else { break };
        *record = earlier;
    }
    Ok(())
}

async fn bisect(client: &Client, scope: &Scope, deleted: &mut [Bounds]) -> Result<(), client::Error> {
    // The first step tries the next revision, which settles a deletion by a single request.
    let mut is_first = true;
    loop {
        let open = deleted.iter_mut().filter_map(|bounds| Some((bounds.middle()?, bounds)));
        let open = Vec::from_iter(
            open.map(|(middle, bounds)| (if is_first { bounds.intact_at + 1 } else { middle }, bounds)),
        );
        if open.is_empty() {
            return Ok(());
        }

        let wanted =
            Vec::from_iter(open.iter().map(|(revision, bounds)| (bounds.value.key.clone(), *revision)));
        for ((revision, bounds), found) in open.into_iter().zip(live::get_at(client, &wanted).await?) {
            bounds.narrow(scope, revision, found);
        }
        is_first = false;
    }
}

impl Bounds {
    fn middle(&self) -> Option<i64> {
        (self.intact_at + 1 < self.deleted_at).then(|| self.intact_at.midpoint(self.deleted_at))
    }

    fn narrow(&mut self, scope: &Scope, revision: i64, found: Option<KeyValue>) {
        match found.filter(|kv| kv.create_revision == self.value.create_revision) {
            Some(kv) if !scope.is_terminating(&kv) => {
                self.intact_at = revision;
                let may_be_uninstalling = helm::Record::of(&kv.key).is_some()
                    && scope.object(&kv).is_some_and(|record| record.is_encrypted);
                if !may_be_uninstalling && !Deletion::is_beginning_hidden(scope, &kv) {
                    self.value = kv;
                }
            }
            found => (self.deleted_at, self.is_removed) = (revision, found.is_none()),
        }
    }
}
