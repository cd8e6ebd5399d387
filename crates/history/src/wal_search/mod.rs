//! Finds deleted keys and their last values in a WAL that cannot be replayed, because no snapshot precedes it.
//!
//! A WAL holds requests without their results, so every value from here is *unverified*. The first pass collects the
//! [`attempts`] on each key, [`inference`] decides which of them took effect, and the second pass reads the values.
//! Time and memory grow linearly with the WAL.

mod attempts;
mod bounds;
mod entries;
mod inference;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use attempts::Attempts;
use bounds::RevisionBounds;
use bytes::Bytes;
use inference::{Loss, Presence};
use proto::mvccpb::KeyValue;
use writes::{Write, WriteId, visit_writes};

use crate::churn::TRANSIENT;
use crate::{Deletion, Deletions, Error, Findings, Scope, Snapshot};

pub struct WalFindings {
    /// The last deletion of each key that has a value. Raft indexes take the place of revisions. Keys that exist
    /// again are included, because they explain the deletions of their dependents.
    pub deletions: Deletions,
    /// The keys of `deletions` that are absent now, without ordinary churn.
    pub unverified: BTreeSet<Bytes>,
    /// The keys that are absent now, and that an entry has tried to delete, but whose values are not in the WAL.
    pub without_value: Vec<Bytes>,
    /// The number of absent keys that are ordinary churn.
    pub churn: usize,
    /// Why keys may be missing from these lists.
    pub problems: Vec<String>,
}

impl WalFindings {
    /// Leaves out the deletions that `known` has exactly. That search must end with the snapshot `current`.
    pub async fn search(
        dir: &Path,
        current: &Snapshot,
        known: &Findings,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Self, Error> {
        assert_eq!(known.journal.end.revision, current.revision);
        let scope = &known.deletions.scope;
        let now = &known.journal.end.keys;
        let end = current.backend.consistent_position();

        let mut attempts = Attempts::new(scope);
        let entries::Extent { last_index, mut problems } =
            entries::read(dir, end, progress, |index, request| attempts.add(index, request)).await?;
        let mut bounds = RevisionBounds::new(attempts.first_index, end.index, current.revision);
        if problems.is_empty() {
            bounds.tighten(&attempts.by_key, now, last_index);
        }

        if last_index < end.index {
            problems.push(format!(
                "the WAL ends at index {last_index}, but the cluster is at index {}, so later writes and deletions are unknown",
                end.index
            ));
        }
        problems.extend(attempts.problems());

        for exact in known.deletions.all.iter().filter(|found| !found.is_in_gap && !found.lacks_beginning()) {
            attempts.by_key.remove(&exact.key);
        }

        let mut absent = BTreeSet::new();
        let mut losses = BTreeMap::new();
        for (key, on_key) in attempts.by_key {
            if !on_key.iter().any(|attempt| attempt.is_deletion()) {
                continue;
            }

            let is_present = now.contains_key(&key);
            let before_wal = scope.roots.locate(&key).is_some() && bounds.predates_wal(&on_key);
            let loss = inference::last_loss(&on_key, &bounds, Presence { before_wal, now: is_present });
            losses.extend(loss.map(|loss| (loss.value, loss)));
            absent.extend((!is_present).then_some(key));
        }

        let deletions = read_values(dir, current, scope, losses, progress).await?;
        Ok(Self::new(deletions, absent, problems))
    }

    fn new(deletions: Deletions, mut absent: BTreeSet<Bytes>, problems: Vec<String>) -> Self {
        let total = absent.len();
        let mut unverified = BTreeSet::new();
        for deletion in &deletions.all {
            unverified.extend(absent.take(&deletion.key).filter(|_| !deletion.is_churn));
        }

        let scope = &deletions.scope;
        absent.retain(|key| scope.names(key) || !scope.is_any_of(key, &TRANSIENT));
        Self {
            churn: total - unverified.len() - absent.len(),
            without_value: absent.into_iter().collect(),
            deletions,
            unverified,
            problems,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.unverified.is_empty() && self.without_value.is_empty() && self.problems.is_empty()
    }
}

async fn read_values(
    dir: &Path,
    current: &Snapshot,
    scope: &Scope,
    mut losses: BTreeMap<WriteId, Loss>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Deletions, Error> {
    let mut all = Vec::new();
    entries::read(dir, current.backend.consistent_position(), progress, |index, request| {
        visit_writes(index, request, &mut |id, write, _| {
            let (Write::Put(put), Some(loss)) = (write, losses.remove(&id)) else { return };

            // The copies do not keep the whole entry in memory.
            let value = KeyValue {
                key: Bytes::copy_from_slice(&put.key),
                value: Bytes::copy_from_slice(&put.value),
                lease: loss.lease,
                ..KeyValue::default()
            };
            all.push(Deletion::new(scope, value, loss.began as i64, Some(loss.ended as i64)));
        });
    })
    .await?;

    if !losses.is_empty() {
        return Err(Error::Refused(format!(
            "a part of {} was purged during the search: copy it now, and name the copy in --source-wal-dir",
            dir.display()
        )));
    }
    Ok(Deletions::new(scope.clone(), all))
}
