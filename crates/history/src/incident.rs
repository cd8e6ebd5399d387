//! Groups deletions into incidents.
//!
//! No source records intent, so this is a guess. In doubt it splits: an undo reports the deletions that it has left out,
//! but it cannot know that it has brought back too much.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use crate::segment::{Edit, Version};
use crate::{Action, Deletion, Deletions, Journal, Query, Revisions, Selector, Suggestion, When, count_keys};

/// An incident ends if no deletion follows within this many revisions, or this many milliseconds.
pub(crate) const MAX_PAUSE_REVISIONS: i64 = 100;
const MAX_PAUSE_MILLIS: u64 = 30_000;

pub const UNDER_WAY: &str = "A deletion is under way. If it is the accident, stop kube-controller-manager on every control \
    plane node NOW, and the operators and storage drivers that manage these objects. Do not remove finalizers: a deletion \
    can be cancelled only until it has finished.";

/// A run of deletions that belong together.
pub struct Incident {
    /// No other incident has an origin in these revisions.
    pub revisions: Revisions,
    pub when: When,
    pub keys: BTreeSet<Bytes>,
    /// How many of the keys are absent or terminating at the end of the journal.
    pub missing: usize,
    /// How many of those deletions can still be cancelled.
    pub under_way: usize,
    /// Whether each key exists again with its old value or UID.
    pub(crate) is_undone: bool,
    pub is_in_gap: bool,
    pub is_verified: bool,
    /// The start of the journal or the end of a gap, if it is so close that the incident may have earlier deletions.
    pub may_begin_by: Option<i64>,
}

impl Incident {
    /// Returns a text such as `revisions 9-11: 2 keys deleted`.
    pub fn summary(&self) -> String {
        let mut text = format!("revisions {}", self.revisions);
        if self.when.is_known() {
            text += &format!(", {} UTC", self.when);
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
        let warnings = [
            (
                self.is_in_gap,
                "These revisions are a gap. The values may be outdated, and keys that were rightly deleted return too.",
            ),
            (self.may_begin_by.is_some(), "It may have begun earlier, in revisions that the sources lack."),
            (!self.is_verified, Suggestion::UNVERIFIED),
        ];
        warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
    }

    pub(crate) fn suggestion(&self, query: &Query) -> Suggestion {
        Suggestion::new(query, self.revisions, self.is_verified)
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

struct Run<'a> {
    first: &'a Deletion,
    members: Vec<&'a Deletion>,
    keys: BTreeSet<Bytes>,
    matches_query: bool,
}

impl Deletions {
    /// Returns the incidents that match the query, the newest first.
    pub(crate) fn incidents(&self, journal: &Journal) -> Vec<Incident> {
        let runs = self.runs();
        let mut incidents = Vec::new();
        for (number, run) in runs.iter().enumerate().rev().filter(|(_, run)| run.matches_query) {
            let earlier = runs[..number].last().into_iter().flat_map(|earlier| &earlier.members);
            let bounds = Revisions {
                first: earlier.map(|member| self.origin(member).began + 1).max().unwrap_or(1),
                last: runs.get(number + 1).map_or(i64::MAX, |next| next.first.began - 1),
            };
            incidents.push(self.incident(run, bounds, journal));
        }
        incidents
    }

    fn runs(&self) -> Vec<Run<'_>> {
        let mut listed: Vec<_> = self.all.iter().filter(|deletion| !deletion.is_churn).collect();
        let mut by_origin = HashMap::<_, Vec<&Deletion>>::new();
        listed
            .iter()
            .for_each(|deletion| by_origin.entry(self.origin(deletion).began).or_default().push(deletion));

        // The runs must be created in the order of their origins, even of those that are not listed.
        listed.sort_by_key(|deletion| {
            let origin = self.origin(deletion);
            if origin.is_churn { origin.began } else { origin.began.max(deletion.began) }
        });

        let mut runs: Vec<Run<'_>> = Vec::new();
        let mut run_of_revision = HashMap::new();
        for deletion in listed {
            let origin = self.origin(deletion);
            let number = *run_of_revision.entry(origin.began).or_insert_with(|| {
                let together = &by_origin[&origin.began];
                let matches_query = together.iter().any(|deletion| deletion.matches_query);
                let is_new =
                    |run: &Run<'_>| together.iter().all(|deletion| !run.keys.contains(&deletion.key));
                if !runs.last().is_some_and(|run| {
                    run.matches_query == matches_query && self.continues(run, origin) && is_new(run)
                }) {
                    runs.push(Run {
                        first: origin,
                        members: Vec::new(),
                        keys: BTreeSet::new(),
                        matches_query,
                    });
                }
                runs.len() - 1
            });
            runs[number].members.push(deletion);
            runs[number].keys.insert(deletion.key.clone());
        }
        runs
    }

    fn continues(&self, run: &Run<'_>, next: &Deletion) -> bool {
        let first = run.first;
        let last = run.members.last().unwrap_or(&first);
        let [cluster, next_cluster] =
            [first, next].map(|deletion| Some(self.scope.roots.locate(&deletion.key)?.cluster_root()));

        let is_alike = cluster == next_cluster
            && first.is_bulk == next.is_bulk
            && first.user.as_ref().zip(next.user.as_ref()).is_none_or(|(one, other)| one == other);
        let is_known = |deletion: &Deletion| !deletion.is_in_gap && !deletion.lacks_beginning();
        is_alike
            && is_known(first)
            && is_known(next)
            && first.separators == next.separators
            && is_close(last.began, last.when, next)
    }

    fn incident(&self, run: &Run<'_>, bounds: Revisions, journal: &Journal) -> Incident {
        let Run { first, members, keys, .. } = run;
        // The last update of an encrypted Namespace or CRD is probably the request to delete it.
        let requests = members
            .iter()
            .filter(|member| !member.is_bulk && self.scope.is_container(&member.key))
            .filter_map(|member| {
                member.updates.iter().map(|(revision, _)| *revision).rfind(|revision| *revision < first.began)
            });
        let ends = members.iter().map(|member| member.ended.unwrap_or(member.began));
        let mut revisions = Revisions {
            first: requests.fold(first.began, i64::min).max(bounds.first),
            last: ends.fold(first.began, i64::max).min(bounds.last),
        };
        for gap in journal.gaps().map(|gap| gap.revisions) {
            if gap.overlaps(revisions) {
                revisions =
                    Revisions { first: revisions.first.min(gap.first), last: revisions.last.max(gap.last) };
            }
        }

        let now = |key: &&Bytes| journal.end.keys.get(*key).map(Version::is_terminating);
        let is_found = |selector: &Selector| matches!(selector, Selector::Key(key) if keys.contains(key) && !self.scope.is_container(key));
        let may_begin_by = if first.is_in_gap {
            None
        } else if first.lacks_beginning() {
            (!first.is_open() || self.scope.is_container(&first.key)).then_some(journal.start.revision)
        } else if first.is_bulk || self.scope.selection.0.iter().all(is_found) {
            None
        } else {
            first
                .last_unknown
                .filter(|unknown| is_close(*unknown, When::at(journal.times.get(unknown).copied()), first))
        };
        Incident {
            revisions,
            when: first.when,
            keys: keys.clone(),
            missing: keys.iter().filter(|key| now(key) != Some(false)).count(),
            under_way: keys
                .iter()
                .filter(|key| now(key) == Some(true) && !self.scope.is_any_of(key, &["pods"]))
                .count(),
            is_undone: members.iter().all(|member| {
                journal
                    .end
                    .keys
                    .get(&member.key)
                    .is_some_and(|now| !now.is_terminating() && Some(now.identity) == member.identity)
            }),
            is_in_gap: members.iter().any(|member| member.is_in_gap),
            is_verified: journal.doubt_about(revisions).is_none(),
            may_begin_by: may_begin_by.filter(|revision| *revision > 1),
        }
    }
}

fn is_close(revision: i64, when: When, next: &Deletion) -> bool {
    next.began - revision <= MAX_PAUSE_REVISIONS
        && next.when.earliest.0.saturating_sub(when.latest.0) <= MAX_PAUSE_MILLIS
}
