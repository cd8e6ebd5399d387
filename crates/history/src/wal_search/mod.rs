//! Finds deleted keys and their last values in a WAL that cannot be replayed, because no snapshot precedes it.
//!
//! A WAL holds requests without their results, so every value from here is *unverified*. The first pass collects the
//! [`attempts`] on each key, [`inference`] decides which of them took effect, and the second pass reads the values.
//! Time and memory grow linearly with the WAL.

mod attempts;
mod bounds;
mod entries;
mod groups;
mod inference;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use attempts::Attempts;
use bounds::RevisionBounds;
use bytes::Bytes;
pub use groups::WalGroup;
use inference::{Loss, Presence};
use proto::mvccpb::KeyValue;
use writes::{Write, WriteId, visit_writes};

use crate::churn::TRANSIENT;
use crate::{Deletion, Deletions, Error, Findings, Revisions, Scope, Snapshot};

pub struct WalFindings {
    /// The last deletion of each key that has a value. Raft indexes take the place of revisions. Keys that exist
    /// again are included, because they explain the deletions of their dependents.
    pub deletions: Deletions,
    /// The keys of `deletions` that are absent now, without ordinary churn.
    pub unverified: BTreeSet<Bytes>,
    /// Each unverified key is in one group.
    pub groups: Vec<WalGroup>,
    /// The number of keys in the groups that the user has left out.
    pub not_chosen: usize,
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

        // In a later gap, the key may have been deleted again, with a newer value.
        let is_exact = |found: &&Deletion| {
            let later = found.ended.map(|ended| Revisions { first: ended + 1, last: i64::MAX });
            !found.is_in_gap
                && !found.lacks_beginning()
                && !later.is_some_and(|later| known.journal.has_gap_in(later))
        };
        for exact in known.deletions.all.iter().filter(is_exact) {
            attempts.by_key.remove(&exact.key);
        }

        let mut without_value = Vec::new();
        let mut losses = BTreeMap::new();
        for (key, on_key) in attempts.by_key {
            if !on_key.iter().any(|attempt| attempt.is_deletion()) {
                continue;
            }

            let is_present = now.contains_key(&key);
            let before_wal = scope.roots.locate(&key).is_some() && bounds.predates_wal(&on_key);
            let loss = inference::last_loss(&on_key, &bounds, Presence { before_wal, now: is_present });
            losses.extend(loss.map(|loss| (loss.value, loss)));
            without_value.extend((!is_present && loss.is_none()).then_some(key));
        }

        let mut all = read_values(dir, current, scope, losses, progress).await?;
        for deletion in &mut all {
            let indexes = attempts.separators.get(deletion.area()).map_or(&[][..], Vec::as_slice);
            let earlier = &indexes[..indexes.partition_point(|index| (*index as i64) < deletion.began)];
            deletion.last_separator = earlier.last().map_or(0, |index| *index as i64);
        }

        let deletions = Deletions::new(scope.clone(), all);
        let (churn, unverified): (Vec<_>, Vec<_>) = deletions
            .all
            .iter()
            .filter(|found| !now.contains_key(&found.key))
            .partition(|found| found.is_churn);
        let unverified = BTreeSet::from_iter(unverified.into_iter().map(|deletion| deletion.key.clone()));
        let transient =
            without_value.extract_if(.., |key| !scope.names(key) && scope.is_any_of(key, &TRANSIENT));

        Ok(Self {
            churn: churn.len() + transient.count(),
            groups: groups::divide(&deletions, &unverified),
            not_chosen: 0,
            deletions,
            unverified,
            without_value,
            problems,
        })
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
) -> Result<Vec<Deletion>, Error> {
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
    Ok(all)
}
