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
use replay::Replay;
use scratch::Space;

use crate::churn::is_churn;
use crate::database::RESERVE_BYTES;
use crate::deletion::find_deletions;
use crate::spool::Spool;
use crate::{Deletion, Error, Findings, Position, Purpose, Query, Revisions, Snapshot};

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

        let in_gaps =
            self.deletions.all.iter().filter(|deletion| deletion.is_in_gap && !deletion.grouping.is_churn);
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
            self.wal_entries.retain(|entry| query.user.is_none() || query.user == entry.user);
        }

        let effective = attempts.by_key.iter().map(|(key, all)| {
            let is_older = scope.roots.locate(key).is_some() && bounds.predates_wal(all);
            (key, inference::effective(all, &bounds, is_older, self.journal.has_key(key)))
        });
        let journal = self.journal.with_entries(replay.run(effective, Purpose::Restore).await?);
        let without_period = Query { user: query.user.clone(), ..Query::of(query.selection.clone(), None) };
        let mut from_wal = find_deletions(&journal, scope, &without_period)?;
        for deletion in &mut from_wal {
            deletion.wal.expected_revision =
                attempts.expected_revision(&deletion.key, deletion.began.number());
        }
        self.merge(from_wal, &bounds, bounds.lowest_at(last_read + 1));
        self.find_incidents(query);

        self.coverage.problems.extend(problems.iter().cloned());
        self.wal_problems = Some(problems);
        let has_rows = self.rows(query).next().is_some_and(|row| row.revisions.wal_indexes().is_some());
        let has_incidents = self.incidents.iter().any(|incident| incident.wal_entries.is_some());
        if has_rows || has_incidents || attempts.deletions.iter().any(|at| bounds.unknown_at(*at).is_some()) {
            let problem =
                "what only the WAL shows is unverified, because it records requests without their results";
            self.coverage.problems.push(problem.to_owned());
        }
        Ok(())
    }

    /// Adds each of the WAL's deletions, unless the journal has it exactly. If that is uncertain, both are listed.
    /// The WAL reaches at least to the revision before `first_unread`.
    fn merge(&mut self, from_wal: Vec<Deletion>, bounds: &RevisionBounds, first_unread: i64) {
        let mut by_key = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
        self.deletions.all.drain(..).for_each(|one| by_key.entry(one.key.clone()).or_default().0.push(one));
        from_wal.into_iter().for_each(|one| by_key.entry(one.key.clone()).or_default().1.push(one));

        let mut merged = Vec::new();
        for (key, (mut known, mut found)) in by_key {
            if let Some(request) = found.pop_if(|last| last.is_open())
                && let Some(open) =
                    known.iter_mut().rfind(|one| one.before.identity == request.before.identity)
                && !open.is_dated()
                && let Some(unknown) = bounds.unknown_at(request.began.number())
            {
                open.wal.requested_at = Some(request.unverified(None, unknown.last).sequence());
            }

            // A key that is older than a request has survived it.
            let now = self.journal.end.keys.get(&key);
            let has_removed =
                |end: Position| now.is_none_or(|now| now.create_revision >= bounds.lowest_at(end.number()));
            found.retain(|deletion| deletion.ended.is_some_and(has_removed));

            // Both sources have the key's last deletions, so they are paired from the newest.
            let mut undated = Vec::from_iter(known.extract_if(.., |one| !one.is_dated()));
            let read = known.iter().filter(|one| one.ended.is_some_and(|end| end.number() < first_unread));
            let mut exact = Vec::from_iter(read.map(|one| (one.began.number(), one.before.identity)));
            for deletion in found.into_iter().rev() {
                let unknown = bounds.unknown_at(deletion.began.number());
                let twin = exact.pop_if(|(began, identity)| {
                    unknown.is_none_or(|unknown| unknown.last < *began)
                        && (deletion.before.identity == *identity || !deletion.has_value())
                });
                let (None, Some(unknown)) = (twin, unknown) else { continue };

                // A doubted value needs --allow-unverified, which only an undo of its revisions checks.
                let is_trusted = self.journal.doubt_about(unknown).is_none();
                let position = undated.iter().rposition(|one| {
                    is_trusted && unknown.contains(one.began.number()) && self.may_replace(one, &deletion)
                });
                let mut added = deletion.unverified(position.map(|at| undated.remove(at)), unknown.last);
                let back = now.filter(|now| added.is_undone_by(now));
                added.undone = back.map(|now| Position::Revision(now.create_revision)).or(added.undone);
                known.push(added);
            }
            merged.extend(known.into_iter().chain(undated));
        }
        self.deletions.extend(merged);
    }

    /// Returns whether the WAL's deletion may take the place of one that the journal could not date.
    fn may_replace(&self, undated: &Deletion, found: &Deletion) -> bool {
        // Without a UID, a put may have created a copy unseen. The original must not become churn with it.
        let would_hide = !undated.grouping.is_churn && is_churn(&self.deletions.scope, found, found);
        let is_same = match undated.uid().zip(found.uid()) {
            Some((old, new)) => old == new,
            None => !found.is_created_in_wal() && !would_hide,
        };
        is_same && undated.ended.is_some() && undated.wal.requested_at.is_none()
    }
}
