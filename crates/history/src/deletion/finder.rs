//! Follows each key through a journal, and collects its deletions.

use std::collections::{HashMap, HashSet};
use std::io;

use bytes::Bytes;

use super::{Deletion, Position, Request, WITHOUT_FINALIZERS};
use crate::area::Area;
use crate::churn::TRANSIENT;
use crate::helm::Releases;
use crate::marks::Edits;
use crate::segment::{Edit, Entry, Version};
use crate::spool::Value;
use crate::{Action, Cause, Journal, Query, Scope};

pub(crate) fn find_deletions(journal: &Journal, scope: &Scope, query: &Query) -> io::Result<Vec<Deletion>> {
    let mut finder = Finder {
        journal,
        scope,
        query,
        all: Vec::new(),
        latest: HashMap::new(),
        updates: HashMap::new(),
        last_unknown: journal.start.revision,
        last_separators: HashMap::new(),
        releases: Releases::at(scope, &journal.start),
    };
    for version in journal.start.keys.values().filter(|version| version.is_terminating()) {
        let began = version.record.main;
        let mut deletion = Deletion::of(scope, version, began)?;
        deletion.request.matches_query =
            query.user.is_none() && query.revisions.is_none_or(|wanted| wanted.contains(began));
        finder.push(deletion);
    }

    journal.entries.iter().try_for_each(|entry| finder.read(entry))?;
    mark_contested_keys(&mut finder.all, journal);
    Ok(finder.all)
}

/// Recognises a lock by its history: a client that is still alive has given the key up, and another one has then
/// created it with its own lease. A service that registers again has lost its earlier lease.
/// A copy with the same value that has expired is taken for an attempted repair.
fn mark_contested_keys(deletions: &mut [Deletion], journal: &Journal) {
    let mut leased = Vec::from_iter(deletions.iter_mut().filter(|deletion| deletion.before.lease != 0));
    let mut previous = HashMap::new();
    let mut contested = HashSet::new();
    for Deletion { key, before, request, .. } in leased.iter().map(|deletion| &**deletion) {
        if let Some((lease, identity)) = previous.insert(key.clone(), (before.lease, before.identity))
            && lease != before.lease
            && (identity != before.identity || !request.has_expired)
            && !journal.is_lease_gone(lease)
        {
            contested.insert(key.clone());
        }
    }

    for deletion in &mut leased {
        deletion.before.is_lock |= contested.contains(&deletion.key);
    }
}

struct Finder<'a> {
    journal: &'a Journal,
    scope: &'a Scope,
    query: &'a Query,
    all: Vec<Deletion>,
    /// The last deletion of each key.
    latest: HashMap<Bytes, usize>,
    /// What becomes [`super::Before::updates`].
    updates: HashMap<Bytes, Vec<(i64, Value)>>,
    last_separators: HashMap<Area, i64>,
    last_unknown: i64,
    releases: Releases,
}

impl Finder<'_> {
    fn push(&mut self, deletion: Deletion) {
        self.latest.insert(deletion.key.clone(), self.all.len());
        self.all.push(deletion);
    }

    fn latest(&mut self, edit: &Edit) -> Option<&mut Deletion> {
        self.latest.get(&edit.key).map(|index| &mut self.all[*index])
    }

    fn read(&mut self, entry: &Entry) -> io::Result<()> {
        let separated = Vec::from_iter(entry.edits.iter().filter_map(|edit| self.separated_area(edit)));

        for edit in &entry.edits {
            if edit.removes() {
                self.begin(entry, edit, edit.before.as_ref())?.ended =
                    Some(Position::of(entry.revisions.last));
            }

            // The terminating value is closer to the deletion than one from before a gap.
            let before = edit.before.as_ref().filter(|_| entry.cause != Cause::Gap);
            match &edit.after {
                Some(after) if after.is_terminating() => {
                    self.begin(entry, edit, before.or(Some(after)))?.before.last_value = after.value.clone()
                }
                Some(after) => self.written(entry.revisions.last, edit, after)?,
                None => {}
            }
            self.follow_releases(entry, edit)?;
        }

        self.last_separators.extend(separated.into_iter().map(|area| (area, entry.revisions.last)));
        if entry.cause == Cause::Gap {
            self.last_unknown = entry.revisions.last;
        }
        Ok(())
    }

    /// Returns the area in which the edit ends an incident.
    fn separated_area(&self, edit: &Edit) -> Option<Area> {
        // Controllers and GitOps tools create objects again while an accident is still going on.
        let is_repair = self.latest.contains_key(&edit.key) && self.scope.roots.locate(&edit.key).is_some();
        let is_separator = edit.separates_incidents()
            && !is_repair
            && self.scope.selects(&edit.key)
            && !self.scope.is_any_of(&edit.key, &TRANSIENT);
        let after = edit.after.as_ref().filter(|_| is_separator)?;
        Some(Area::of_version(self.scope, &edit.key, after))
    }

    fn follow_releases(&mut self, entry: &Entry, edit: &Edit) -> io::Result<()> {
        let revision = entry.revisions.first;
        let is_restored =
            self.latest(edit).is_some_and(|deletion| deletion.undone == Some(Position::of(revision)));
        let mark = self.releases.read(self.scope, revision, edit, is_restored)?;

        // Helm deletes one object in each revision.
        match mark.filter(|_| entry.edits.len() == 1).zip(self.latest(edit)) {
            Some((mark, deletion)) => deletion.join_uninstall(&mark),
            None => Ok(()),
        }
    }

    /// Returns the key's open deletion, which it adds if there is none.
    fn begin(&mut self, entry: &Entry, edit: &Edit, before: Option<&Version>) -> io::Result<&mut Deletion> {
        if !self.latest(edit).is_some_and(|deletion| deletion.is_open()) {
            let deletion = self.describe(entry, edit, before)?;
            self.push(deletion);
        }

        let deletion = &mut self.all[self.latest[&edit.key]];
        deletion.request.matches_query |= entry.matches(self.query);
        Ok(deletion)
    }

    /// Returns the deletion that begins with the edit.
    fn describe(&mut self, entry: &Entry, edit: &Edit, before: Option<&Version>) -> io::Result<Deletion> {
        let began = entry.revisions.first;
        let mut deletion = match before {
            Some(before) => Deletion::of(self.scope, before, began)?,
            None => Deletion::without_value(edit.key.clone(), began, Area::of_object(self.scope, &edit.key)),
        };

        deletion.is_in_gap = entry.cause == Cause::Gap;
        if deletion.is_in_gap {
            deletion.before.edits = Edits::default();
        }
        deletion.before.updates = self.updates.remove(&edit.key).unwrap_or_default();

        let is_lease_gone = before.is_some_and(|old| self.journal.is_lease_gone(old.lease));
        deletion.request = Request {
            when: entry.when,
            approximate_time: entry.approximate_time,
            user: entry.user.clone(),
            has_expired: entry.cause == Cause::Lease || (deletion.is_in_gap && is_lease_gone),
            matches_query: false,
        };

        let last_separator = self.last_separators.get(&deletion.grouping.area).copied().unwrap_or(i64::MIN);
        deletion.grouping.last_separator = last_separator;
        deletion.grouping.last_unknown = (last_separator <= self.last_unknown).then_some(self.last_unknown);
        Ok(deletion)
    }

    fn written(&mut self, revision: i64, edit: &Edit, after: &Version) -> io::Result<()> {
        let Some(object) = after.object else { return Ok(()) };
        if let Some(deletion) = self.latest(edit)
            && (deletion.is_undone_by(after) || deletion.is_open())
        {
            deletion.undone.get_or_insert(Position::of(revision));
        }

        if let Some(before) =
            edit.before.as_ref().filter(|_| object.is_encrypted && edit.action == Action::Update)
            && !self.scope.is_any_of(&edit.key, &WITHOUT_FINALIZERS)
        {
            self.updates.entry(edit.key.clone()).or_default().push((revision, before.kept()?.clone()));
        }
        Ok(())
    }
}
