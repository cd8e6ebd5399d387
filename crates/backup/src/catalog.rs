//! The contents of an archive, derived from object names alone.
//!
//! A *run* is a range of a timeline in which every point can be restored. It starts with a full backup and extends as
//! far as consecutive log entries follow. Two runs of a timeline are separated by a gap.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::Moment;
use crate::focus::Scope;
use crate::layout::{FullName, LogName, MarkName, Name};
use crate::records::{Mark, Renewal, Report};

/// A stored object and its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<N> {
    /// The object's name.
    pub name: N,
    /// The object's size in bytes.
    pub bytes: u64,
}

/// A past state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The Raft index of the last applied entry.
    pub index: u64,
    /// The newest revision, if it was known.
    pub revision: Option<i64>,
    /// When the cluster was in this state.
    pub time: Moment,
}

/// A range of a timeline without gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The oldest state that can be restored.
    pub from: Point,
    /// The newest state that can be restored.
    pub to: Point,
    /// The number of full backups in this range of the timeline.
    pub fulls: usize,
}

/// The objects of an archive, grouped by kind.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The full backups, sorted by timeline and index.
    fulls: Vec<Stored<FullName>>,
    /// The log objects, sorted by timeline and first index.
    logs: Vec<Stored<LogName>>,
    /// The timelines that have a record.
    pub lines: BTreeSet<u64>,
    /// The timelines that a user has [accepted](crate::timeline) with `etcdutl backup accept`.
    pub accepted: BTreeSet<u64>,
    /// The marks, which are named restore points.
    pub marks: BTreeSet<MarkName>,
    /// For each timeline that has an [upload claim](crate::claim): the timeline, and the newest epoch (sequence number)
    /// of its claim. Sorted by timeline.
    pub shippers: Vec<(u64, u64)>,
    /// The timeline and the epoch of every upload claim record.
    pub(crate) epochs: Vec<(u64, u64)>,
    /// The newest claim record of each timeline, or `None` if it is listed but cannot be read. A survey reads them
    /// before it lists the log objects, so that every upload that they announce is already stored.
    pub(crate) claims: BTreeMap<u64, Option<Renewal>>,
    /// The mark with the highest index of each timeline, after
    /// [`Store::read_further_signs`](crate::store::Store::read_further_signs).
    pub(crate) newest_marks: BTreeMap<u64, Mark>,
    /// The listed marks that `newest_marks` does not consider, because they are damaged, refused or gone.
    pub unread_marks: Vec<MarkName>,
    /// Whether the caller expects no further uploads. A [proof](crate::proof) then tolerates the usual loss.
    pub has_stopped_growing: bool,
    /// Whether the archive has a manifest.
    pub has_manifest: bool,
    /// The paths of foreign objects, which are not part of the archive's layout.
    pub strangers: Vec<String>,
    /// The time of the newest write, by the clock of the object storage.
    pub(crate) written: Option<Moment>,
    pub(crate) scope: Scope,
}

impl FullName {
    /// Returns the state that this full backup holds.
    pub fn point(&self) -> Point {
        Point { index: self.index, revision: Some(self.revision), time: self.time }
    }
}

impl LogName {
    /// Returns the state after the object's last entry.
    pub fn point(&self) -> Point {
        Point { index: self.last, revision: self.revision, time: self.time }
    }
}

impl Catalog {
    /// Builds a catalog from object paths and sizes.
    pub fn new(objects: impl IntoIterator<Item = (String, u64)>) -> Self {
        let mut catalog = Self::default();
        for (path, bytes) in objects {
            match Name::parse(&path) {
                Some(Name::Manifest) => catalog.has_manifest = true,
                Some(Name::Line(line)) => drop(catalog.lines.insert(line)),
                Some(Name::Accepted(line)) => drop(catalog.accepted.insert(line)),
                Some(Name::Full(name)) => catalog.fulls.push(Stored { name, bytes }),
                Some(Name::Log(name)) => catalog.logs.push(Stored { name, bytes }),
                Some(Name::Mark(name)) => drop(catalog.marks.insert(name)),
                Some(Name::Shipper { line, epoch }) => catalog.epochs.push((line, epoch)),
                Some(Name::Member(_)) => {}
                None => catalog.strangers.push(path),
            }
        }
        catalog.fulls.sort_by_key(|full| (full.name.line, full.name.index, full.name.time));
        catalog.logs.sort_by_key(|log| (log.name.line, log.name.first, log.name.last, log.name.time));
        catalog.epochs.sort_unstable();
        // Collecting into a map keeps the newest epoch of each timeline.
        catalog.shippers = catalog.epochs.iter().copied().collect::<BTreeMap<_, _>>().into_iter().collect();
        catalog
    }

    /// Whether the archive has no manifest, timeline, full backup or log object.
    pub fn is_empty(&self) -> bool {
        !self.has_manifest && self.lines.is_empty() && self.fulls.is_empty() && self.logs.is_empty()
    }

    /// Removes an unusable or deleted object from the catalog.
    pub fn forget(&mut self, name: &Name) {
        match name {
            Name::Full(name) => self.fulls.retain(|full| full.name != *name),
            Name::Log(name) => self.logs.retain(|log| log.name != *name),
            Name::Mark(name) => drop(self.marks.remove(name)),
            _ => {}
        }
    }

    /// [Forgets](Self::forget) many objects in one pass.
    pub fn forget_all(&mut self, names: &[Name]) {
        let names: HashSet<&Name> = names.iter().collect();
        self.fulls.retain(|full| !names.contains(&Name::Full(full.name)));
        self.logs.retain(|log| !names.contains(&Name::Log(log.name)));
        self.marks.retain(|mark| !names.contains(&Name::Mark(mark.clone())));
    }

    /// Removes all log objects, before they are listed again.
    pub(crate) fn forget_logs(&mut self) {
        self.logs.clear();
        self.scope.is_abridged = false;
    }

    /// Adds log objects that are not in the catalog yet.
    pub(crate) fn add_logs(&mut self, logs: Vec<Stored<LogName>>) {
        self.logs.extend(logs);
        self.logs.sort_by_key(|log| (log.name.line, log.name.first, log.name.last, log.name.time));
    }

    /// Returns the timelines that have a record in `lines/` or a full backup. Both are checked, because a lifecycle
    /// rule may have deleted the record.
    pub(crate) fn all_lines(&self) -> BTreeSet<u64> {
        self.restorable_lines().chain(self.lines.iter().copied()).collect()
    }

    /// Returns all full backups, sorted by timeline and index.
    pub fn all_fulls(&self) -> &[Stored<FullName>] {
        &self.fulls
    }

    /// Returns all log objects, sorted by timeline and first index.
    pub fn all_logs(&self) -> &[Stored<LogName>] {
        &self.logs
    }

    /// Returns the highest revision that any timeline is known to have reached.
    pub fn highest_revision(&self) -> i64 {
        let fulls = self.fulls.iter().map(|full| full.name.revision);
        let logs = self.logs.iter().filter_map(|log| log.name.revision);
        let claimed = self.claims.keys().filter_map(|line| self.report(*line)?.revision);
        fulls.chain(logs).chain(claimed).max().unwrap_or_default()
    }

    /// Returns the highest index of any object of a timeline.
    pub(crate) fn last_entry(&self, line: u64) -> u64 {
        let fulls = self.fulls(line).iter().map(|full| full.name.index);
        fulls.chain(self.logs(line).iter().map(|log| log.name.last)).max().unwrap_or_default()
    }

    /// Returns the highest index of a timeline that an object or the claim record states.
    pub(crate) fn last_uploaded(&self, line: u64) -> u64 {
        self.last_entry(line).max(self.claim(line).map_or(0, |record| record.shipper.shipped))
    }

    /// Replaces the claim record of a timeline by what its uploader knows: it has uploaded the entries up to `index`.
    pub fn expect_uploaded(&mut self, line: u64, index: u64) {
        let mut record = Renewal::default();
        record.shipper.shipped = index;
        record.shipper.until = self.claim(line).map(Renewal::last_log).unwrap_or_default();
        self.claims.insert(line, Some(record));
    }

    /// Returns the claim record of a timeline, if it has been read.
    pub(crate) fn claim(&self, line: u64) -> Option<&Renewal> {
        self.claims.get(&line)?.as_ref()
    }

    pub(crate) fn report(&self, line: u64) -> Option<&Report> {
        self.claim(line)?.report.as_ref()
    }

    /// Returns whether a replay from `full` up to entry `index` lacks an offline change that the claim record states.
    pub(crate) fn misses_offline_change(&self, full: &FullName, index: u64) -> bool {
        let mut changes = self.report(full.line).into_iter().flat_map(|report| &report.offline_changes);
        changes.any(|change| {
            let has_change =
                full.index > change.after || (full.index == change.after && change.full == Some(full.time));
            !has_change && index > change.after
        })
    }

    /// Returns the time before which every committed entry of a timeline was uploaded, according to its claim record.
    pub fn complete_until(&self, line: u64) -> Option<Moment> {
        self.claim(line).map(|record| record.shipper.until)
    }

    /// Returns a time until which the cluster is known to have committed no entry after `index`.
    pub(crate) fn quiet_until(&self, line: u64, index: u64) -> Option<Moment> {
        let uploader = self.claim(line).map(|record| &record.shipper);
        let claimed = uploader.filter(|uploader| uploader.shipped <= index).map(|uploader| uploader.until);

        // A later full backup of the same entry shows it too, unless its member was cut off from the cluster.
        let is_in_contact = uploader.is_none_or(|uploader| uploader.hears);
        let fulls = self.fulls(line).iter().filter(|full| is_in_contact && full.name.index == index);
        fulls.map(|full| full.name.time).chain(claimed).max()
    }

    /// Returns the timeline of the object that ends at `point`.
    pub fn line_of(&self, point: &Point) -> Option<u64> {
        let fulls = self.fulls.iter().map(|full| (full.name.line, full.name.point()));
        let mut ends = fulls.chain(self.logs.iter().map(|log| (log.name.line, log.name.point())));
        ends.find(|(_, end)| (end.index, end.time) == (point.index, point.time)).map(|(line, _)| line)
    }

    /// Returns the timelines that have a full backup, oldest first.
    pub fn restorable_lines(&self) -> impl DoubleEndedIterator<Item = u64> {
        let lines: BTreeSet<u64> = self.fulls.iter().map(|full| full.name.line).collect();
        lines.into_iter()
    }

    /// Returns the timelines that have log objects.
    pub(crate) fn logged_lines(&self) -> BTreeSet<u64> {
        self.logs.iter().map(|log| log.name.line).collect()
    }

    /// Returns the full backups of a timeline, sorted by index.
    pub fn fulls(&self, line: u64) -> &[Stored<FullName>] {
        part(&self.fulls, line, |full| full.name.line)
    }

    /// Returns the log objects of a timeline, sorted by first index.
    pub fn logs(&self, line: u64) -> &[Stored<LogName>] {
        part(&self.logs, line, |log| log.name.line)
    }

    /// Returns the log objects that hold the consecutive entries after `index`, up to the first gap.
    pub fn follow(&self, line: u64, index: u64) -> impl Iterator<Item = &Stored<LogName>> {
        chain(self.logs(line), index)
    }

    /// Returns the last state that can be restored from a full backup.
    pub fn end_of(&self, full: &FullName) -> Point {
        let mut end = full.point();
        for log in self.follow(full.line, full.index) {
            let point = log.name.point();
            end = Point { revision: point.revision.or(end.revision), ..point };
        }
        end
    }

    /// Returns the ranges of a timeline that can be restored without a gap, oldest first.
    pub fn runs(&self, line: u64) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        for full in self.fulls(line) {
            match runs.last_mut().filter(|run| full.name.index <= run.to.index) {
                Some(run) => run.fulls += 1,
                None => runs.push(Run { from: full.name.point(), to: self.end_of(&full.name), fulls: 1 }),
            }
        }
        runs
    }
}

/// Selects the objects that hold the consecutive entries after `index`, up to the first gap. `logs` must belong to one
/// timeline and be sorted by first index. Among overlapping objects the one that reaches farthest is chosen, to
/// minimize reads.
pub(crate) fn chain(logs: &[Stored<LogName>], index: u64) -> impl Iterator<Item = &Stored<LogName>> {
    let (mut next, mut seen) = (index + 1, 0);
    let mut farthest: Option<&Stored<LogName>> = None;
    std::iter::from_fn(move || {
        while let Some(log) = logs.get(seen).filter(|log| log.name.first <= next) {
            seen += 1;
            if farthest.is_none_or(|farthest| log.name.last > farthest.name.last) {
                farthest = Some(log);
            }
        }
        let log = farthest.filter(|log| log.name.last >= next)?;
        next = log.name.last + 1;
        Some(log)
    })
}

fn part<T>(sorted: &[T], line: u64, line_of: impl Fn(&T) -> u64) -> &[T] {
    let start = sorted.partition_point(|item| line_of(item) < line);
    let end = sorted.partition_point(|item| line_of(item) <= line);
    &sorted[start..end]
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds timeline 1 from full backups (index) and log objects (level, first, last). Revision and time in seconds
    /// equal the index.
    pub(crate) fn archive(fulls: &[u64], logs: &[(u8, u64, u64)]) -> Catalog {
        let time = |index: u64| Moment(index * 1000);
        let fulls = fulls.iter().map(|index| {
            let (revision, time) = (*index as i64, time(*index));
            Name::Full(FullName { line: 1, index: *index, revision, time, encrypted: false })
        });
        let logs = logs.iter().map(|(level, first, last)| {
            let revision = Some(*last as i64);
            Name::Log(LogName {
                level: *level,
                line: 1,
                first: *first,
                last: *last,
                revision,
                time: time(*last),
            })
        });
        Catalog::new(fulls.chain(logs).map(|name| (name.to_string(), 1)))
    }

    #[test]
    fn gaps_split_a_timeline_into_runs() {
        let catalog = archive(&[10, 15, 50], &[(0, 5, 12), (0, 13, 20), (0, 22, 30), (0, 51, 60)]);
        let found: Vec<_> =
            catalog.runs(1).iter().map(|run| (run.from.index, run.to.index, run.fulls)).collect();
        assert_eq!(found, [(10, 20, 2), (50, 60, 1)]);
        assert!(catalog.runs(2).is_empty());
    }

    #[test]
    fn merged_objects_are_preferred() {
        let catalog = archive(&[10], &[(0, 11, 12), (0, 13, 14), (1, 1, 14), (0, 15, 15), (1, 15, 30)]);
        let found: Vec<_> = catalog.follow(1, 10).map(|log| (log.name.level, log.name.first)).collect();
        assert_eq!(found, [(1, 1), (1, 15)]);
    }

    #[test]
    fn the_newest_epoch_of_each_timeline_is_found() {
        let names = ["shipper/1-2.json", "shipper/2-1.json", "shipper/1-10.json", "what.txt"];
        let catalog = Catalog::new(names.map(|name| (name.to_owned(), 0)));
        assert_eq!(catalog.shippers, [(1, 10), (2, 1)]);
        assert_eq!(catalog.strangers, ["what.txt"]);
        assert!(catalog.is_empty());
    }

    proptest! {
        /// Compares `follow` with a naive check of each entry.
        #[test]
        fn follow_covers_each_entry_up_to_the_first_gap(
            start in 0..30_u64, logs in prop::collection::vec((0..3_u8, 1..40_u64, 0..12_u64), 0..20)
        ) {
            let logs: Vec<_> = logs.into_iter().map(|(level, first, more)| (level, first, first + more)).collect();
            let catalog = archive(&[], &logs);
            let covered = |index: u64| logs.iter().any(|(_, first, last)| (*first..=*last).contains(&index));
            let end = (start + 1..).find(|index| !covered(*index)).unwrap() - 1;
            let mut reached = start;
            for log in catalog.follow(1, start) {
                prop_assert!(log.name.first <= reached + 1 && log.name.last > reached);
                reached = log.name.last;
            }
            prop_assert_eq!(reached, end);
        }
    }
}
