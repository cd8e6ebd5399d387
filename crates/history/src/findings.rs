//! The result of a search, and the account of what it has not covered.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;

use crate::deletion::find_deletions;
use crate::segment::{Entry, Reader};
use crate::{
    Action, Cause, Deletions, Error, Incident, Journal, Keys, Query, Revisions, Row, Selection, States, When,
};

/// What a search has covered.
pub struct Coverage {
    /// `first` exceeds `last` if the sources have no changes.
    pub searched: Revisions,
    pub searched_from: When,
    /// Only changes after this revision can be found.
    pub oldest_revision: i64,
    pub rows: u64,
    /// The parts that are missing, damaged or not verified.
    pub problems: Vec<String>,
    pub suggestions: Vec<Suggestion>,
}

#[derive(Clone, Debug)]
pub enum Suggestion {
    Undo {
        selection: Selection,
        revisions: Revisions,
    },
    /// Why no range can be suggested.
    Withheld(String),
}

impl Suggestion {
    pub(crate) const UNVERIFIED: &str = "No undo is suggested, because these revisions are not verified. An undo of them needs --allow-unverified.";

    pub(crate) fn new(selection: &Selection, revisions: Revisions, is_verified: bool) -> Self {
        match is_verified {
            true => Self::Undo { selection: selection.clone(), revisions },
            false => Self::Withheld(Self::UNVERIFIED.to_owned()),
        }
    }
}

#[non_exhaustive]
pub struct Findings {
    /// Its suggestions are only for changes other than deletions.
    pub coverage: Coverage,
    /// The time of the journal's last revision.
    pub searched_until: When,
    /// Whether the journal ends with a snapshot that was just saved.
    pub is_current: bool,
    /// Whether the archive has earlier parts, which the query did not need.
    pub has_earlier: bool,
    /// `None` unless a WAL was searched. Why the unverified incidents may lack keys, as also in [`Coverage::problems`].
    pub wal_problems: Option<Vec<String>>,
    /// The requests that only a WAL shows, if the search lists changes.
    pub(crate) wal_entries: Vec<Entry>,
    pub journal: Journal,
    pub deletions: Deletions,
    /// The incidents that have not been undone, the newest first.
    pub incidents: Vec<Incident>,
    /// The number of keys in the other incidents.
    pub present_again: usize,
    /// The number of deletions that belong to no incident.
    pub churn: usize,
    /// Like [`Coverage::problems`], but about the revisions before those that the search had to cover.
    pub warnings: Vec<String>,
}

impl Findings {
    pub(crate) fn new(
        mut journal: Journal,
        reader: Reader<'_>,
        unread_from: i64,
        is_current: bool,
    ) -> Result<Self, Error> {
        let Reader { scope, query, problems, .. } = reader;
        journal.estimate_times();
        let deletions = Deletions::new(scope.clone(), find_deletions(&journal, &scope, query)?);

        let (known, wanted) = (journal.revisions(), query.revisions.unwrap_or(Revisions::ALL));
        let coverage = Coverage {
            searched: Revisions { first: wanted.first.max(known.first), last: wanted.last.min(known.last) },
            searched_from: When::at(journal.times.get(&journal.start.revision).copied()),
            oldest_revision: unread_from.min(journal.start.revision),
            rows: 0,
            problems,
            suggestions: Vec::new(),
        };
        let mut findings = Self {
            coverage,
            searched_until: When::at(journal.end.time),
            is_current,
            wal_problems: None,
            wal_entries: Vec::new(),
            has_earlier: known.first < wanted.first || (known.first > 2 && unread_from < i64::MAX),
            present_again: 0,
            churn: 0,
            journal,
            deletions,
            incidents: Vec::new(),
            warnings: Vec::new(),
        };

        findings.find_incidents(query);
        findings.coverage.suggestions.extend(findings.suggest_last_change(query));
        findings.report_uncertain(query);
        findings.coverage.problems.extend(findings.uncovered(query));
        let mut seen = HashSet::new();
        findings.coverage.problems.retain(|problem| seen.insert(problem.clone()));
        Ok(findings)
    }

    /// Groups the deletions, and counts the results.
    pub(crate) fn find_incidents(&mut self, query: &Query) {
        self.incidents = self.deletions.incidents(&self.journal);
        let undone = self.incidents.extract_if(.., |incident| incident.is_undone);
        self.present_again = HashSet::<_>::from_iter(undone.flat_map(|incident| incident.keys)).len();

        let matching = self.deletions.all.iter().filter(|deletion| deletion.request.matches_query);
        self.churn = matching.filter(|deletion| deletion.grouping.is_churn).count();
        self.coverage.rows = self.rows(query).count() as u64;
    }

    /// Returns the changes that match the query of the search.
    pub fn rows(&self, query: &Query) -> impl DoubleEndedIterator<Item = Row<'_>> {
        let exact = self.journal.entries.iter().filter(move |entry| entry.matches(query));
        self.wal_entries.iter().chain(exact).filter_map(move |entry| {
            let edits = Vec::from_iter(entry.listed_edits(query, &self.deletions.scope));
            (!edits.is_empty()).then(|| Row::new(entry, edits))
        })
    }

    pub fn is_empty(&self) -> bool {
        self.coverage.rows == 0 && self.incidents.is_empty()
    }

    /// Returns the missing keys that belong to no incident only because of another key in their folder.
    pub fn withheld_candidates(&self) -> BTreeSet<&Bytes> {
        let withheld =
            self.deletions.all.iter().filter(|one| one.is_withheld_for_rival(&self.deletions.scope));
        let missing = withheld.filter(|one| one.request.matches_query && !self.journal.has_key(&one.key));
        missing.map(|one| &one.key).collect()
    }

    pub fn has_deletion_under_way(&self) -> bool {
        self.incidents.iter().any(|incident| incident.under_way > 0)
    }

    pub fn under_way_warning(&self) -> Option<String> {
        let terminating = self.incidents.iter().flat_map(|incident| &incident.terminating);
        crate::under_way_warning(&self.deletions.scope, terminating)
    }

    fn suggest_last_change(&self, query: &Query) -> Option<Suggestion> {
        // After a deletion, the last change is probably the repair.
        let has_deletions = query.deletes_only || !self.incidents.is_empty() || self.present_again > 0;
        let row = self.rows(query).next_back().filter(|row| !has_deletions && row.cause != Cause::Gap)?;

        if row.changes.iter().any(|change| self.deletions.scope.roots.locate(&change.key).is_some()) {
            return Some(Suggestion::Withheld(
                "To reverse a change to an object, select it with --single-key, and preview an undo of --revisions from \
                 that change to the object's last status update."
                    .to_owned(),
            ));
        }

        // After an earlier overwrite, the last change may be the repair, or only the end of the accident.
        let is_overwrite = |row: Row<'_>| row.changes.iter().any(|change| change.action == Action::Update);
        if row.replaces_overwrite() || self.rows(query).rev().skip(1).any(is_overwrite) {
            return Some(Suggestion::Withheld(
                "No undo is suggested, because the last change may be a repair. Find the first and the last revision \
                 of the mistake, and preview an undo of --revisions FIRST-LAST. That keeps all later changes."
                    .to_owned(),
            ));
        }

        let is_verified = self.journal.doubt_about(row.revisions).is_none();
        Some(Suggestion::new(&query.selection, row.revisions, is_verified))
    }

    /// Reports the gaps and doubts in the query's period. Without a beginning, that begins with the required sources.
    fn report_uncertain(&mut self, query: &Query) {
        let Self { journal, coverage, warnings, incidents, .. } = self;
        let wanted = query.revisions.unwrap_or(Revisions::ALL);
        let has_beginning = wanted.first > 1 || query.since.is_some();
        let start = journal.required_start.filter(|start| !has_beginning && *start <= wanted.last);

        let gaps = journal.entries.iter().filter(|entry| entry.cause == Cause::Gap && entry.may_match(query));
        let text = "are missing from the sources, so at most their combined effect is shown";
        let gaps = gaps.map(|gap| (gap.revisions, text.to_owned()));
        let doubts = journal.doubts.iter().filter(|(revisions, _)| revisions.overlaps(wanted));
        let doubts =
            doubts.map(|(revisions, reason)| (*revisions, format!("may be missing or wrong: {reason}")));

        let newest_incident = incidents.iter().map(|incident| incident.revisions.first).max();
        for (revisions, text) in gaps.chain(doubts) {
            // The user would take an older incident for an accident that happened in these revisions.
            let may_hide_accident = newest_incident.is_some_and(|newest| newest <= revisions.last);

            if start.is_some_and(|start| revisions.last <= start) && !may_hide_accident {
                coverage.searched.first = coverage.searched.first.max(revisions.last + 1);
                warnings.push(format!(
                    "an earlier search has saved older history, but revisions {revisions} {text}"
                ));
            } else {
                coverage.problems.push(format!("revisions {revisions} {text}"));
            }
        }
    }

    /// Describes what else the journal lacks of the query's period.
    fn uncovered(&self, query: &Query) -> Vec<String> {
        let journal = &self.journal;
        let (known, wanted) = (journal.revisions(), query.revisions.unwrap_or(Revisions::ALL));
        let mut problems = Vec::new();

        let begins_later = (2..known.first).contains(&wanted.first)
            || query
                .since
                .is_some_and(|since| known.first > 2 && journal.times.values().all(|time| since < *time));
        if begins_later {
            problems.push(format!("the sources have no changes before revision {}", known.first));
        }

        let last_wanted = if wanted.last == i64::MAX { wanted.first } else { wanted.last };
        let ends_earlier = known.last < last_wanted
            || journal.end.time.is_some_and(|end| Some(end) < query.until.or(query.since));
        if ends_earlier && !self.is_current {
            problems
                .push(format!("the sources end at revision {}, before the end of the period", known.last));
        }

        if self.rows(query).any(|row| !row.when.is_known() && !query.includes(row.when)) {
            problems.push(
                "only a backup archive records times, so some changes are listed regardless of their time"
                    .to_owned(),
            );
        }
        let anonymous =
            journal.entries.iter().filter(|entry| entry.needs_request(query, &self.deletions.scope));
        if query.user.is_some()
            && let count @ 1.. = anonymous.count()
        {
            problems.push(format!(
                "no source has the user of {}, which --by-user leaves out. Search without that flag to see them",
                gotext::counted(count, "revision")
            ));
        }
        problems
    }

    /// Fails if the query's period ends before the sources begin.
    pub fn require_period(&self, query: &Query) -> Result<(), Error> {
        let Coverage { searched_from, rows, .. } = self.coverage;
        if rows == 0 && query.ends_before((self.journal.revisions(), searched_from)) {
            return Err(Error::Refused(format!(
                "the sources have no changes from that period: they begin at revision {}",
                self.journal.start.revision
            )));
        }
        Ok(())
    }

    /// Returns an error that says why the journal lacks `revision`.
    pub fn lacks(&self, revision: i64) -> Error {
        let advice = if self.journal.is_empty() || revision < self.journal.revisions().first {
            "it is compacted. Pass --archive, or an older --snapshot. With only a member's WAL, pass --source-wal-dir \
             and leave out --revisions"
        } else {
            "check --revisions, or name no source, so that the cluster's own history is read"
        };
        let problems: String =
            self.coverage.problems.iter().flat_map(|problem| ["\nINCOMPLETE: ", problem]).collect();
        Error::Refused(format!("no source has revision {revision}: {advice}{problems}"))
    }

    /// Returns both sides of the selected keys that have changed in the revisions of [`crate::Purpose::Reverse`].
    pub fn states(&self, revisions: Revisions) -> Result<States, Error> {
        if let Some(missing) =
            [revisions.first, revisions.last].into_iter().find(|end| !self.journal.revisions().contains(*end))
        {
            return Err(self.lacks(missing));
        }

        let mut sides = BTreeMap::new();
        let entries = self.journal.entries.iter().filter(|entry| entry.revisions.overlaps(revisions));
        for edit in
            entries.flat_map(|entry| &entry.edits).filter(|edit| self.deletions.scope.selects(&edit.key))
        {
            sides.entry(&edit.key).or_insert((&edit.before, &edit.after)).1 = &edit.after;
        }

        let mut states =
            States { before: Keys::new(), after: Keys::new(), spans_gap: self.journal.has_gap_in(revisions) };
        for (key, (before, after)) in sides {
            for (keys, side) in [(&mut states.before, before), (&mut states.after, after)] {
                if let Some(version) = side {
                    keys.insert(key.clone(), version.read()?);
                }
            }
        }
        Ok(states)
    }
}
