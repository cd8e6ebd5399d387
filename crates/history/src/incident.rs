//! Groups deletions into incidents.
//!
//! No source records intent, so this is a guess. In doubt it splits: an undo reports the deletions that it has left out,
//! but it cannot know that it has brought back too much.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

use backup::Moment;
use bytes::Bytes;

use crate::area::Area;
use crate::overwrites::{LastEdits, kept_helm_record};
use crate::segment::Edit;
use crate::{
    Action, Deletion, Deletions, Journal, Overwrites, Revisions, Scope, Selection, Selector, Suggestion,
    When, clock, count_keys,
};

/// An incident ends if no deletion follows within this many revisions, or this many milliseconds.
pub(crate) const MAX_PAUSE_REVISIONS: i64 = 100;
const MAX_PAUSE_MILLIS: u64 = 30_000;

pub const UNDER_WAY: &str = "A deletion is under way. If it is the accident, stop kube-controller-manager on every control \
    plane node NOW, and the operators and storage drivers that manage these objects. Do not remove finalizers: a deletion \
    can be cancelled only until it has finished.";
const SHARES_KEYS: &str = "It shares keys with other incidents. --accept-wal-values undoes them together, with the \
    last values. To undo only this one, choose it on a terminal.";

/// Returns [`UNDER_WAY`] with the names of the terminating objects, if there are any.
pub fn under_way_warning<'k>(
    scope: &Scope,
    terminating: impl IntoIterator<Item = &'k Bytes>,
) -> Option<String> {
    let kinds = scope.describe(terminating);
    (!kinds.is_empty()).then(|| format!("{UNDER_WAY} Terminating: {}", kinds.join("; ")))
}

/// A run of deletions that belong together.
pub struct Incident {
    /// No other incident of its area has an origin in these revisions.
    pub revisions: Revisions,
    /// The entries of the deletions that only a WAL shows. If there are any, `revisions` must not be shown.
    pub wal_entries: Option<Revisions>,
    pub(crate) area: Area,
    /// Indexes into [`Deletions::all`].
    pub(crate) origins: Vec<usize>,
    /// Selects its keys, and no other incident in its revisions.
    pub selection: Selection,
    pub when: When,
    /// The time according to Kubernetes objects, if `when` is unknown.
    pub approximate_time: Option<Moment>,
    pub overwrites: Vec<Overwrites>,
    pub keys: BTreeSet<Bytes>,
    /// How many of the keys are absent or terminating at the end of the journal.
    pub missing: usize,
    /// How many of those deletions can still be cancelled.
    pub under_way: usize,
    pub(crate) terminating: Vec<Bytes>,
    /// How many of the missing keys were meant to last, unlike Pods, Jobs and what they own.
    pub missing_lasting: usize,
    /// Whether each key exists again with its old value or UID.
    pub(crate) is_undone: bool,
    pub is_in_gap: bool,
    /// Whether it is unverified, and so is another incident with one of its keys. No selection separates those.
    shares_keys: bool,
    pub is_verified: bool,
    /// The start of the journal or the end of a gap, if it is so close that the incident may have earlier deletions.
    pub may_begin_by: Option<i64>,
}

impl Incident {
    /// Returns a text such as `revisions 9-11: 2 keys deleted`.
    pub fn summary(&self) -> String {
        let mut text = self.wal_entries.unwrap_or(self.revisions).in_words();
        if self.when.is_known() {
            text += &format!(", {} UTC", self.when);
        } else if self.approximate_time.is_some() {
            text += &format!(", approximately {} UTC", When::at(self.approximate_time));
        }

        text += &format!(": {} deleted", count_keys(self.keys.len()));
        for (count, state) in
            [(self.under_way, "still terminating"), (self.keys.len() - self.missing, "present again")]
        {
            if count > 0 {
                text += &format!(", {count} {state}");
            }
        }
        text
    }

    /// Returns what a user must know before choosing it.
    pub fn warnings(&self) -> impl Iterator<Item = &'static str> {
        let is_from_wal = self.wal_entries.is_some();
        let warnings = [
            (is_from_wal, "Unverified: only the WAL shows it."),
            (self.shares_keys, SHARES_KEYS),
            (self.is_in_gap && is_from_wal, "Some values are from an older snapshot, and may be outdated."),
            (
                self.is_in_gap && !is_from_wal,
                "These revisions are a gap. The values may be outdated, and some keys may have been deleted on purpose, so an \
                 undo needs --allow-unverified.",
            ),
            (self.may_begin_by.is_some(), "It may have begun earlier, in revisions that the sources lack."),
            (!self.is_verified, Suggestion::UNVERIFIED),
        ];
        warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
    }
}

impl Edit {
    /// Returns whether a client has gone on with other work. Controllers write owned objects and updates at any time.
    pub(crate) fn separates_incidents(&self) -> bool {
        self.after.as_ref().is_some_and(|after| {
            after.lease == 0
                && after.object.is_none_or(|object| self.action == Action::Create && !object.has_owner)
        })
    }
}

pub(crate) struct Run<'a> {
    first: &'a Deletion,
    pub members: Vec<&'a Deletion>,
    pub keys: BTreeSet<Bytes>,
    matches_query: bool,
    /// The revisions between the origins of its neighbours in the same area.
    bounds: Revisions,
}

impl Deletions {
    /// Returns the incidents that match the query, the newest first.
    pub(crate) fn incidents(&self, journal: &Journal) -> Vec<Incident> {
        let edits = LastEdits::new(journal, &self.scope);
        let mut runs = Vec::from_iter(self.runs().into_iter().rev().filter(|run| run.matches_query));
        runs.sort_by_key(|run| Reverse(run.first.wal.requested_at.unwrap_or(run.first.sequence())));
        let mut incidents = Vec::from_iter(runs.iter().map(|run| self.incident(run, journal, &edits)));

        if incidents.iter().any(|incident| incident.wal_entries.is_some()) {
            let open = incidents.iter().filter(|incident| !incident.is_undone);
            let all = self.count(&open.flat_map(|incident| incident.keys.clone()).collect());

            let mut unverified = Vec::from_iter(incidents.iter_mut().zip(&runs));
            unverified.retain(|(incident, _)| incident.wal_entries.is_some() && !incident.is_undone);
            let mut seen = HashSet::new();
            let keys = unverified.iter().flat_map(|(_, run)| &run.keys);
            let shared = HashSet::<_>::from_iter(keys.filter(|key| !seen.insert(*key)));
            for (incident, run) in unverified {
                incident.selection = self.narrowed_among(run, &all);
                incident.shares_keys = run.keys.iter().any(|key| shared.contains(key));
            }
        }
        incidents
    }

    fn runs(&self) -> Vec<Run<'_>> {
        let mut listed: Vec<_> = self.all.iter().filter(|deletion| !deletion.grouping.is_churn).collect();
        let mut by_origin = HashMap::<_, Vec<&Deletion>>::new();
        for deletion in &listed {
            let origin = self.origin(deletion);
            by_origin.entry((origin.began, origin.area())).or_default().push(deletion);
        }

        // The runs must be created in the order of their origins, even of those that are not listed.
        listed.sort_by_key(|deletion| {
            let origin = self.origin(deletion);
            if origin.grouping.is_churn {
                origin.sequence()
            } else {
                origin.sequence().max(deletion.sequence())
            }
        });

        let mut runs: Vec<Run<'_>> = Vec::new();
        let mut run_of_origin = HashMap::new();
        let mut last_of_area = HashMap::new();
        for deletion in listed {
            let origin = self.origin(deletion);
            let number = *run_of_origin.entry((origin.began, origin.area())).or_insert_with_key(|id| {
                // Raft indexes and revisions cannot be compared.
                let area = (origin.area(), origin.is_unverified());
                let last = last_of_area.get(&area).copied();
                let number = self.continue_or_begin(&mut runs, last, &by_origin[id]);
                last_of_area.insert(area, number);
                number
            });
            runs[number].members.push(deletion);
            runs[number].keys.insert(deletion.key.clone());
        }
        runs
    }

    /// Returns the run for the deletions that one revision has caused. `last` is the last run of their area.
    fn continue_or_begin<'a>(
        &'a self,
        runs: &mut Vec<Run<'a>>,
        last: Option<usize>,
        together: &[&Deletion],
    ) -> usize {
        let origin = self.origin(together[0]);
        let matches_query = together.iter().any(|deletion| deletion.request.matches_query);
        let mut bounds = Revisions::ALL;

        if let Some(number) = last {
            let run = &mut runs[number];
            let is_new = together.iter().all(|deletion| !run.keys.contains(&deletion.key));
            if is_new && run.matches_query == matches_query && self.continues(run, origin) {
                return number;
            }
            run.bounds.last = origin.began.number() - 1;
            bounds.first =
                run.members.iter().map(|member| self.origin(member).began.number() + 1).fold(1, i64::max);
        }

        runs.push(Run { first: origin, members: Vec::new(), keys: BTreeSet::new(), matches_query, bounds });
        runs.len() - 1
    }

    fn continues(&self, run: &Run<'_>, next: &Deletion) -> bool {
        let first = run.first;
        let last = run.members.last().unwrap_or(&first);
        let [cluster, next_cluster] =
            [first, next].map(|deletion| Some(self.scope.roots.locate(&deletion.key)?.cluster_root()));

        let users = first.request.user.as_ref().zip(next.request.user.as_ref());
        let is_alike = cluster == next_cluster
            && first.grouping.is_bulk == next.grouping.is_bulk
            && users.is_none_or(|(one, other)| one == other);
        let is_uninterrupted = next.grouping.last_separator < first.began.number()
            && is_close(last.began.number(), last.request.when, next);
        // With --wait, Helm deletes its records long after the objects.
        let ends_uninstall = next.grouping.uninstall_began.is_some()
            && run
                .members
                .iter()
                .any(|member| member.grouping.uninstall_began == next.grouping.uninstall_began);
        is_alike && first.is_dated() && next.is_dated() && (is_uninterrupted || ends_uninstall)
    }

    fn revisions_of(&self, run: &Run<'_>, journal: &Journal) -> Revisions {
        let Run { first, members, bounds, .. } = run;
        if first.is_unverified() {
            let origins = members.iter().map(|member| self.origin(member).began.number());
            return Revisions {
                first: first.began.number(),
                last: origins.fold(first.began.number(), i64::max),
            };
        }

        // The last update of an encrypted Namespace or CRD is probably the request to delete it.
        let requests = members
            .iter()
            .filter(|member| !member.grouping.is_bulk && self.scope.is_container(&member.key))
            .filter_map(|member| {
                member
                    .before
                    .updates
                    .iter()
                    .map(|(revision, _)| *revision)
                    .rfind(|revision| *revision < first.began.number())
            });
        let ends = members.iter().map(|member| member.ended.unwrap_or(member.began).number());
        let mut revisions = Revisions {
            first: requests.fold(first.began.number(), i64::min).max(bounds.first),
            last: ends.fold(first.began.number(), i64::max).min(bounds.last),
        };
        for gap in journal.gaps() {
            if gap.overlaps(revisions) {
                revisions = revisions.spanning(gap);
            }
        }
        revisions
    }

    fn may_begin_by(&self, Run { first, keys, .. }: &Run<'_>, journal: &Journal) -> Option<i64> {
        let is_found = |selector: &Selector| matches!(selector, Selector::Key(key) | Selector::Single(key) if keys.contains(key) && !self.scope.is_container(key));
        if first.is_in_gap || first.is_unverified() {
            None
        } else if first.lacks_beginning() {
            (!first.is_open() || self.scope.is_container(&first.key)).then_some(journal.start.revision)
        } else if first.grouping.is_bulk || self.scope.selection.0.iter().all(is_found) {
            None
        } else {
            first
                .grouping
                .last_unknown
                .filter(|unknown| is_close(*unknown, When::at(journal.times.get(unknown).copied()), first))
        }
    }

    fn incident(&self, run: &Run<'_>, journal: &Journal, edits: &LastEdits<'_>) -> Incident {
        let Run { first, members, keys, .. } = run;
        let revisions = self.revisions_of(run, journal);

        let now = |key: &Bytes| journal.end.keys.get(key).filter(|version| !version.is_terminating());
        let is_missing = |key: &Bytes| now(key).is_none();
        let is_lasting = |one: &Deletion| {
            one.grouping.is_bulk || !self.scope.is_any_of(&self.origin(one).key, &["pods", "jobs"])
        };
        let is_back = |one: &&Deletion| now(&one.key).is_some_and(|now| one.is_undone_by(now));
        let open = members.iter().filter(|one| one.is_open() && !self.scope.is_any_of(&one.key, &["pods"]));
        let terminating = Vec::from_iter(open.map(|one| one.key.clone()));

        let uninstalls =
            BTreeSet::from_iter(members.iter().filter_map(|member| member.grouping.uninstall_began));
        let kept_records = uninstalls.into_iter().filter_map(|mark| kept_helm_record(journal, mark));
        let unverified = members.iter().filter(|member| member.is_unverified());
        Incident {
            revisions,
            wal_entries: unverified
                .map(|member| Revisions::only(member.began.number()))
                .reduce(Revisions::spanning),
            area: first.area().clone(),
            origins: members.iter().map(|member| member.grouping.origin).collect(),
            selection: self.narrowed_within(run, revisions),
            when: first.request.when,
            approximate_time: approximate_time(first).filter(|_| !first.request.when.is_known()),
            overwrites: kept_records.chain(edits.around(first.area(), revisions, run.bounds.first)).collect(),
            keys: keys.clone(),
            missing: keys.iter().filter(|key| is_missing(key)).count(),
            missing_lasting: members.iter().filter(|one| is_missing(&one.key) && is_lasting(one)).count(),
            under_way: terminating.len(),
            terminating,
            is_undone: members.iter().all(is_back),
            is_in_gap: members.iter().any(|member| member.is_in_gap),
            shares_keys: false,
            is_verified: journal.doubt_about(revisions).is_none(),
            may_begin_by: self.may_begin_by(run, journal).filter(|revision| *revision > 1),
        }
    }
}

fn approximate_time(deletion: &Deletion) -> Option<Moment> {
    deletion.request.approximate_time.or_else(|| {
        let last = deletion.last_value().ok()?.or_else(|| deletion.value(Revisions::ALL).ok())?;
        deletion.before.object.as_ref().and(clock::deletion_time(&last))
    })
}

fn is_close(revision: i64, when: When, next: &Deletion) -> bool {
    next.began.number() - revision <= MAX_PAUSE_REVISIONS
        && next.request.when.earliest.0.saturating_sub(when.latest.0) <= MAX_PAUSE_MILLIS
}
