//! Adds what a WAL shows of the revisions that the journal lacks, if no snapshot lets it be replayed exactly.
//!
//! A WAL holds requests without their results, so everything from here is *unverified*. The first pass collects the
//! [`attempts`] on each key, and [`inference`] decides which of them took effect. Their [`replay`] gives a journal, whose
//! deletions are found as in any other. Time and memory grow linearly with the WAL.

mod attempts;
mod bounds;
mod entries;
mod inference;
mod replay;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use attempts::Attempts;
use bounds::RevisionBounds;
use bytes::Bytes;
use replay::Replay;
use scratch::Space;

use crate::churn::is_churn;
use crate::database::RESERVE_BYTES;
use crate::deletion::find_deletions;
use crate::spool::Spool;
use crate::{Deletion, Error, Findings, Journal, Purpose, Query, Revisions, Snapshot};

impl Findings {
    /// The journal must end with the snapshot `current`. Temporary files are in `scratch`.
    pub async fn search_wal(
        &mut self,
        dir: &Path,
        current: &Snapshot,
        (query, purpose): (&Query, Purpose),
        scratch: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), Error> {
        assert_eq!(self.journal.end.revision, current.revision);
        let scope = &self.deletions.scope.clone();
        let end = current.backend.consistent_position();

        let in_gaps = self.deletions.all.iter().filter(|deletion| deletion.is_in_gap && !deletion.is_churn);
        let older = BTreeSet::from_iter(in_gaps.map(|deletion| deletion.key.clone()));
        let mut attempts = Attempts::new(scope, older.clone());
        let (last_index, mut problems) = entries::read(dir, end, progress, |at, request| {
            attempts.add(at, request);
            Ok(())
        })
        .await?;

        let mut bounds =
            RevisionBounds::new(&self.journal, attempts.first, Revisions::at_wal_index(end.index));
        let last_read = Revisions::at_wal_index(last_index);
        if problems.is_empty() {
            bounds.tighten(&attempts.by_key, &self.journal.end.keys, last_read);
        }
        if bounds.has_unknown_after(last_read) {
            problems.push(format!(
                "the WAL ends at index {last_index}, but the cluster is at index {}, so later writes and deletions are unknown",
                end.index
            ));
        }
        let unnamed = attempts.unnamed.iter().filter(|(at, _)| bounds.unknown_at(*at).is_some());
        for cause in BTreeSet::from_iter(unnamed.map(|(_, cause)| cause)) {
            problems.push(format!(
                "the list may be incomplete: the WAL has {cause}, which does not name the keys that it deleted"
            ));
        }

        let space = Space::above_eviction(scratch, RESERVE_BYTES)?;
        let mut replay =
            Replay { dir, end, scope, older, spool: Spool::new(&space, "wal-values")?, progress };
        if purpose.is_listing() {
            // The inference may be wrong, so the rows include the requests that it discards.
            let listed = attempts.by_key.iter().map(|(key, all)| {
                (key, Vec::from_iter(all.iter().filter(|one| bounds.unknown_at(one.at).is_some())))
            });
            self.wal_entries = replay.run(listed, purpose).await?;
        }

        let effective = attempts.by_key.iter().map(|(key, all)| {
            let is_older = scope.roots.locate(key).is_some() && bounds.predates_wal(all);
            (key, inference::effective(all, &bounds, is_older, self.journal.has_key(key)))
        });
        let journal = Journal::of(replay.run(effective, Purpose::Restore).await?);
        self.merge(find_deletions(&journal, scope, &Query::of(query.selection.clone(), None))?, &bounds);
        self.find_incidents(query);

        self.coverage.problems.extend(problems.iter().cloned());
        self.wal_problems = Some(problems);
        let has_rows = self.rows(query).next().is_some_and(|row| row.revisions.wal_indexes().is_some());
        if has_rows || self.incidents.iter().any(|incident| incident.wal_entries.is_some()) {
            let problem =
                "what only the WAL shows is unverified, because it records requests without their results";
            self.coverage.problems.push(problem.to_owned());
        }
        Ok(())
    }

    /// Adds the WAL's last deletion of each key, unless the journal has it exactly. No command could select an earlier one.
    fn merge(&mut self, from_wal: Vec<Deletion>, bounds: &RevisionBounds) {
        let mut by_key = group(std::mem::take(&mut self.deletions.all));
        for (key, mut earlier) in group(from_wal) {
            let known = by_key.entry(key.clone()).or_default();
            let requested = earlier.pop_if(|last| last.is_open());
            if let Some(open) = known.last_mut().filter(|last| last.is_open() && !last.is_dated()) {
                open.requested_at = requested.map(|request| request.began);
            }

            // A key that is older than a request has survived it.
            let now = self.journal.end.keys.get(&key);
            earlier.retain(|deletion| {
                deletion
                    .ended
                    .is_some_and(|end| now.is_none_or(|now| now.create_revision >= bounds.lowest_at(end)))
            });
            let Some(last) = earlier.pop() else { continue };

            if let Some(unknown) = bounds.unknown_at(last.began)
                && known.last().is_none_or(|other| other.began <= unknown.last && other.ended.is_some())
            {
                // A doubted value needs --allow-unverified, which only an undo of its revisions checks.
                let is_trusted = self.journal.doubt_about(unknown).is_none();
                // Before several deletions, or with another UID or use of a lease, the snapshot has another one's value.
                let is_copy = |other: &Deletion| {
                    let has_other_uid = other.uid().zip(last.uid()).is_some_and(|(old, new)| old != new);
                    has_other_uid || (last.has_value() && last.has_lease != other.has_lease)
                };
                let is_same = |other: &Deletion| !other.is_in_gap || (earlier.is_empty() && !is_copy(other));
                let undated = known.pop_if(|other| {
                    is_trusted && is_same(other) && !other.is_dated() && unknown.contains(other.began)
                });

                let mut deletion = last.unverified(undated, unknown.last);
                deletion.undone =
                    now.filter(|now| Some(now.identity) == deletion.identity).map(|now| now.create_revision);
                known.push(deletion);
            } else if last.has_value() {
                // The journal's deletion may be a later one, for example after the end of a saved WAL.
                earlier.push(last);
            }

            let is_repeated = earlier.iter().any(|hidden| {
                let content = (hidden.identity, hidden.has_lease);
                let is_listed = known.iter().any(|other| (other.identity, other.has_lease) == content);
                let is_ordinary = is_churn(&self.deletions.scope, hidden, hidden);
                !is_listed && !is_ordinary && bounds.unknown_at(hidden.began).is_some()
            });
            if let Some(last) = known.last_mut() {
                last.is_repeated = is_repeated;
            }
        }
        self.deletions.extend(by_key.into_values().flatten().collect());
    }
}

fn group(deletions: Vec<Deletion>) -> BTreeMap<Bytes, Vec<Deletion>> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for deletion in deletions {
        by_key.entry(deletion.key.clone()).or_default().push(deletion);
    }
    by_key
}
