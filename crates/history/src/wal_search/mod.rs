//! Adds what a WAL shows of the revisions that the journal lacks, if no snapshot lets it be replayed.
//!
//! A WAL holds requests without their results, so everything from here is *unverified*. The first pass collects the
//! [`attempts`] on each key, [`inference`] decides which of them took effect, and the second pass reads the [`values`].
//! Time and memory grow linearly with the WAL.

mod attempts;
mod bounds;
mod entries;
mod inference;
mod values;
mod writes;

use std::collections::BTreeMap;
use std::path::Path;

use attempts::{Attempt, Attempts, Effect};
use bounds::RevisionBounds;
use bytes::Bytes;
use inference::{Loss, Presence};
use proto::mvccpb::KeyValue;
use values::Values;

use crate::area::Area;
use crate::journal::Unknown;
use crate::marks::Edits;
use crate::segment::{Edit, Entry, is_edit};
use crate::{Action, Cause, Deletion, Error, Findings, Purpose, Query, Revisions, Snapshot};

/// The last deletion of a key, in a period that the journal lacks.
struct Found<'a> {
    key: &'a Bytes,
    loss: Loss,
    unknown_until: i64,
    /// The same deletion as the journal has it, without its beginning.
    undated: Option<Deletion>,
}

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
        let scope = self.deletions.scope.clone();
        let end = current.backend.consistent_position();

        let in_gaps = self.deletions.all.iter().filter(|deletion| deletion.is_in_gap && !deletion.is_churn);
        let mut attempts = Attempts::new(&scope, in_gaps.map(|deletion| deletion.key.clone()).collect());
        let entries::Extent { last_index, mut problems } =
            entries::read(dir, end, progress, |index, request| attempts.add(index, request)).await?;
        let mut bounds = RevisionBounds::new(attempts.first_index, end.index, current.revision);
        if problems.is_empty() {
            bounds.tighten(&attempts.by_key, &self.journal.end.keys, last_index);
        }

        if last_index < end.index {
            problems.push(format!(
                "the WAL ends at index {last_index}, but the cluster is at index {}, so later writes and deletions are unknown",
                end.index
            ));
        }
        problems.extend(attempts.problems());

        let unknown = self.journal.unknown();
        let period_of = |index: u64| {
            unknown
                .iter()
                .find(|one| one.indexes.contains(&index) && bounds.lowest_at(index) <= one.revisions.last)
        };
        let found = self.take_losses(&attempts, &bounds, period_of);
        let is_listed = |attempt: &Attempt| purpose.is_listing() && period_of(attempt.id.index).is_some();

        let shown =
            attempts.by_key.values().flatten().filter(|one| purpose == Purpose::Diff && is_listed(one));
        let shown = shown.filter(|one| matches!(one.effect, Effect::Put { .. })).map(|put| (put.id, 0));
        let lost = found.iter().filter_map(|found| Some((found.loss.value?, found.loss.lease)));
        let mut values = Values::wanted(shown.chain(lost), found.iter().map(|found| found.loss.began));
        values.read(dir, end, &scope, scratch, progress).await?;

        let deletions = found.into_iter().map(|found| self.deletion(found, &attempts, &values));
        let deletions = deletions.collect::<Result<_, _>>()?;
        self.deletions.extend(deletions);
        self.wal_entries = requests(&attempts, is_listed, &values);
        self.find_incidents(query);

        self.has_searched_wal = true;
        self.coverage.problems.extend(problems.iter().cloned());
        self.wal_problems = problems;
        if self.incidents.iter().any(|incident| incident.wal_entries.is_some())
            || self.rows(query).next().is_some_and(|row| row.cause == Cause::Unverified)
        {
            let problem =
                "what only the WAL shows is unverified, because it records requests without their results";
            self.coverage.problems.push(problem.to_owned());
        }
        Ok(())
    }

    /// Finds the deletions that the journal does not have exactly, and removes its own account of them.
    fn take_losses<'a, 'u>(
        &mut self,
        attempts: &'a Attempts<'_>,
        bounds: &RevisionBounds,
        period_of: impl Fn(u64) -> Option<&'u Unknown>,
    ) -> Vec<Found<'a>> {
        let mut known = BTreeMap::<Bytes, Vec<Deletion>>::new();
        for deletion in std::mem::take(&mut self.deletions.all) {
            known.entry(deletion.key.clone()).or_default().push(deletion);
        }

        let mut found = Vec::new();
        for (key, on_key) in &attempts.by_key {
            let last = known.get_mut(key).and_then(|known| known.last_mut());
            if let Some(open) = last.filter(|last| last.is_open() && !last.is_dated()) {
                let marked = on_key.iter().rev().take_while(|attempt| attempt.is_terminating());
                open.requested_at = marked.last().map(|first| Revisions::at_wal_index(first.id.index));
            }

            let now = self.journal.end.keys.get(key);
            let before_wal = self.deletions.scope.roots.locate(key).is_some() && bounds.predates_wal(on_key);
            let loss = inference::last_loss(on_key, bounds, Presence { before_wal, now: now.is_some() });
            // A key that is older than the request has survived it.
            let has_survived =
                |loss: &Loss| now.is_some_and(|now| now.create_revision < bounds.lowest_at(loss.ended));
            let Some(loss) = loss.filter(|loss| !has_survived(loss)) else { continue };

            let known = known.entry(key.clone()).or_default();
            let count = known.len();
            match (period_of(loss.began), known.last_mut()) {
                (Some(Unknown { revisions, .. }), last)
                    if last.as_ref().is_none_or(|last| is_within(last, *revisions)) =>
                {
                    // A doubted value needs --allow-unverified, which only an undo of its revisions checks.
                    let is_trusted = self.journal.doubt_about(*revisions).is_none();
                    // Before several deletions, the snapshot has the value of another one.
                    let is_same = |last: &Deletion| loss.earlier == 0 || !last.is_in_gap;
                    let undated = known.pop_if(|last| {
                        is_trusted && is_same(last) && !last.is_dated() && revisions.contains(last.began)
                    });
                    found.push(Found { key, loss, unknown_until: revisions.last, undated });
                }
                (_, Some(last)) => last.is_repeated = loss.earlier >= count,
                (_, None) => {}
            }
        }

        self.deletions.all = known.into_values().flatten().collect();
        found
    }

    fn deletion(
        &self,
        found: Found<'_>,
        attempts: &Attempts<'_>,
        values: &Values,
    ) -> Result<Deletion, Error> {
        let Found { key, loss, unknown_until, undated } = found;
        let scope = &self.deletions.scope;
        let began = Revisions::at_wal_index(loss.began);
        let exact_end = undated.as_ref().and_then(|undated| undated.ended).filter(|end| *end > unknown_until);

        let mut deletion = match (loss.value, undated) {
            (Some(id), undated) => {
                let mut version = values.version(id);
                let puts = attempts.by_key[key].iter().take_while(|attempt| attempt.id <= id);
                version.edits = edits(puts, undated.is_some());
                Deletion::of(scope, &version, began)?
            }
            (None, Some(undated)) => undated,
            (None, None) => {
                let mut unknown =
                    Deletion::new(scope, KeyValue { key: key.clone(), ..KeyValue::default() }, began, None);
                unknown.has_value = false;
                unknown.area = Area::of_object(scope, key);
                unknown
            }
        };

        let separators = attempts.separators.get(&deletion.area).map_or(&[][..], Vec::as_slice);
        let earlier = &separators[..separators.partition_point(|index| *index < loss.began)];
        let now = self.journal.end.keys.get(key);

        deletion.began = began;
        deletion.ended = exact_end.or(Some(Revisions::at_wal_index(loss.ended)));
        deletion.unknown_until = Some(unknown_until);
        deletion.has_expired = loss.has_expired;
        deletion.is_repeated = loss.earlier > 0;
        deletion.matches_query = true;
        deletion.approximate_time = values.time_at(loss.began);
        deletion.last_separator = Revisions::at_wal_index(earlier.last().copied().unwrap_or_default());
        deletion.undone =
            now.filter(|now| Some(now.identity) == deletion.identity).map(|now| now.create_revision);
        Ok(deletion)
    }
}

/// Returns false if the journal's deletion is still under way, or began after the unknown revisions.
fn is_within(deletion: &Deletion, unknown: Revisions) -> bool {
    deletion.began <= unknown.last && deletion.ended.is_some()
}

/// Returns the edits among the attempts since the key's last deletion. `is_older` says that it existed before them.
fn edits<'a>(attempts: impl Iterator<Item = &'a Attempt>, mut is_older: bool) -> Edits {
    let mut edits = Edits::default();
    let mut previous = None;
    for attempt in attempts {
        match attempt.effect {
            Effect::Put { value: Some(new), .. } => {
                let is_update = is_older || attempt.expected_revision() > Some(0);
                let is_edited = match previous.replace(new) {
                    Some(old) => is_edit([old.object, new.object], old.checksum != new.checksum),
                    None => is_update && new.object.is_none_or(|object| object.generation == 0),
                };
                if is_edited {
                    edits = edits.and(Revisions::at_wal_index(attempt.id.index));
                }
            }
            Effect::Put { value: None, .. } => {}
            Effect::Delete | Effect::Expire => (edits, previous, is_older) = (Edits::default(), None, false),
        }
    }
    edits
}

/// Describes the listed requests as if each had succeeded.
fn requests(attempts: &Attempts<'_>, is_listed: impl Fn(&Attempt) -> bool, values: &Values) -> Vec<Entry> {
    let mut by_index = BTreeMap::<_, Vec<_>>::new();
    for (key, on_key) in &attempts.by_key {
        let mut before = None;
        let mut is_absent = false;
        for attempt in on_key.iter().filter(|attempt| is_listed(attempt)) {
            let action = match attempt.effect {
                Effect::Delete | Effect::Expire if is_absent => continue,
                Effect::Delete | Effect::Expire => Action::Delete,
                Effect::Put { value: None, .. } => continue,
                _ if is_absent || attempt.expected_revision() == Some(0) => Action::Create,
                _ if attempt.is_terminating() => Action::RequestDeletion,
                Effect::Put { .. } => Action::Update,
            };
            is_absent = action == Action::Delete;

            let after = (!is_absent).then(|| values.version(attempt.id));
            let edit = Edit {
                key: key.clone(),
                action,
                before: std::mem::replace(&mut before, after.clone()),
                after,
            };
            by_index.entry(Revisions::at_wal_index(attempt.id.index)).or_default().push(edit);
        }
    }

    let entry = |(at, edits)| Entry::new(Revisions::only(at), Cause::Unverified, edits);
    by_index.into_iter().map(entry).collect()
}
