//! How the timelines of an archive descend from each other, and which one a restore uses by default.
//!
//! A cluster that restarts on empty data directories has the same cluster ID as before, and begins a new timeline. That
//! timeline is the newest, but holds none of the earlier data. A cluster that was restored from a snapshot file looks the same.
//!
//! A timeline that `etcdutl backup restore` created names the point that it was restored from. Following these references
//! leads to its *root*. A timeline is *unaccepted* if a timeline older than its root has a full backup, and no operator has
//! accepted a timeline with the same root. While the cluster is on an unaccepted timeline,
//! - members and tools report an error,
//! - a restore does not use that timeline unless it is named, and
//! - older timelines are not pruned.
//!
//! A restore from the older timeline ends this state too, because the timeline that it begins has the older root. So do
//! members that return to their old data directories: see [`attach`](crate::attach).
//!
//! Acceptance is an object of its own, `lines/<line>.accepted.json`. Nothing is overwritten, so it works with credentials that cannot
//! delete, and versions that do not know the name ignore it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::gap::{Extent, Gap};
use crate::layout::Name;
use crate::records::{self, Cause, LineRecord, Parent};
use crate::store::{Store, StoreError};
use crate::{Catalog, Moment, Plan, PlanError, Target};

/// The timelines of an archive.
#[derive(Clone, Debug, Default)]
pub struct Timelines {
    /// The record of each timeline. If a record is missing or damaged, the timeline is absent here and its origin is
    /// unknown.
    records: BTreeMap<u64, LineRecord>,
    accepted: BTreeSet<u64>,
    restorable: BTreeSet<u64>,
    /// The timelines that the cluster may currently be writing to: the newest timeline, the newest timeline that has a
    /// full backup, and the timeline with the most recent object.
    current: BTreeSet<u64>,
}

/// A timeline that does not descend from the older data of its archive, and that no operator has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unaccepted {
    /// The timeline.
    pub line: u64,
    /// The first timeline that did not continue the archive's older data, for example because the cluster started again
    /// with an empty data directory. It is `line` itself or one of its ancestors.
    pub root: u64,
    /// When `root` began, if its record can be read.
    pub began: Option<Moment>,
    /// Why `root` began.
    pub cause: Cause,
    /// The timelines before `root` that have a full backup, oldest first.
    pub hidden: Vec<u64>,
    /// The newest timeline in `hidden` that is accepted or needs no acceptance.
    pub previous: u64,
}

/// Why no timeline was chosen for a restore.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    /// The target cannot be reached.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The target is, or may be, on an unaccepted timeline.
    #[error("{0}")]
    Unaccepted(Unaccepted),
    /// The target is, or may be, on a newer timeline than the plan's, and that timeline cannot be restored.
    #[error("{gap}")]
    Unrestorable { gap: Gap, older: Box<Plan> },
}

/// The content of `lines/<line>.accepted.json`. Only the existence of the object has an effect.
#[derive(Serialize)]
struct Acceptance {
    accepted: Moment,
}

/// Checks whether timeline `line` is [`Unaccepted`]: it does not descend from the archive's older data, and no
/// administrator has accepted it. To save requests, this does not list the log objects.
///
/// # Errors
/// The archive cannot be read.
pub async fn check(store: &Store, line: u64) -> Result<Option<Unaccepted>, StoreError> {
    if line <= 1 {
        return Ok(None);
    }
    Ok(Timelines::load(store).await?.check(line))
}

/// Returns whether an operator accepted `line` itself; related timelines are not checked. This costs one request.
///
/// # Errors
/// The archive cannot be read.
pub async fn is_accepted(store: &Store, line: u64) -> Result<bool, StoreError> {
    match store.get(&Name::Accepted(line)).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_missing() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Records that `line` replaces the older timelines: restores use it by default, and retention applies to the older ones again.
///
/// # Errors
/// The archive cannot be written.
pub async fn accept(store: &Store, line: u64, now: Moment) -> Result<(), StoreError> {
    store.create(&Name::Accepted(line), records::write(&Acceptance { accepted: now })).await.map(drop)
}

impl Timelines {
    /// Reads the timelines without listing the log objects.
    ///
    /// # Errors
    /// The archive cannot be read.
    pub async fn load(store: &Store) -> Result<Self, StoreError> {
        Self::read(store, &store.outline().await?).await
    }

    /// Reads the timelines of a catalog that has everything under `lines/` and `full/`. It costs one request for each
    /// timeline, and none if there is only one.
    ///
    /// # Errors
    /// The archive cannot be read.
    pub async fn read(store: &Store, catalog: &Catalog) -> Result<Self, StoreError> {
        let restorable: BTreeSet<u64> = catalog.restorable_lines().collect();
        let is_only_one = catalog.lines.union(&restorable).count() <= 1;
        let mut records = BTreeMap::new();
        for line in catalog.lines.iter().filter(|_| !is_only_one) {
            records.extend(store.find_line(*line).await?.and_then(Result::ok).map(|record| (*line, record)));
        }
        let mut timelines =
            Self { records, accepted: catalog.accepted.clone(), restorable, ..Self::default() };

        let fulls = catalog.all_fulls().iter().map(|full| (full.name.time, full.name.line));
        let logs = catalog.all_logs().iter().map(|log| (log.name.time, log.name.line));
        let written_last = fulls.chain(logs).max().map(|(_, line)| line);
        let newest = timelines.restorable.last().copied();
        let has_ended = |line: &u64| {
            newest.and_then(|newest| timelines.has_continued(catalog, *line, newest)) == Some(false)
        };

        let current = [catalog.lines.last().copied(), newest, written_last.filter(|line| !has_ended(line))];
        timelines.current = current.into_iter().flatten().collect();
        Ok(timelines)
    }

    /// Returns whether `older` got entries after `newer` began, or `None` if the record of `newer` does not show that.
    fn has_continued(&self, catalog: &Catalog, older: u64, newer: u64) -> Option<bool> {
        let end = self.records.get(&newer)?.older_ends.get(&older)?;
        Some(catalog.last_uploaded(older) > *end)
    }

    /// Fails if an older timeline continued after `newer` began, because the choice is then ambiguous.
    fn check_older(&self, catalog: &Catalog, newer: u64) -> Result<(), PlanError> {
        let newer_start = catalog.fulls(newer).iter().map(|full| full.name.time).min().unwrap_or_default();
        for older in self.restorable.range(..newer).copied() {
            let fulls = catalog.fulls(older).iter().map(|full| full.name.time);
            let logs = catalog.logs(older).iter().map(|log| log.name.time);
            let older_end = fulls.chain(logs).chain(catalog.unlisted_end(older)).max().unwrap_or_default();

            // The records of earlier releases leave only the times to compare.
            if self.has_continued(catalog, older, newer).unwrap_or(older_end > newer_start) {
                return Err(PlanError::Ambiguous { older, older_end, newer, newer_start });
            }
        }
        Ok(())
    }

    /// Plans on the first of `lines` that reaches back to the target.
    fn plan_first(
        &self,
        catalog: &Catalog,
        target: Target,
        lines: impl Iterator<Item = u64>,
    ) -> Result<Plan, PlanError> {
        let mut planned = Err(PlanError::Empty { line: None });
        for line in lines {
            self.check_older(catalog, line)?;
            planned = catalog.plan(target, Some(line));

            // A timeline that has lost its first full backup had the revision, which is another state in older ones.
            let had_it = self.is_own_revision(line, target)
                && catalog
                    .logs(line)
                    .iter()
                    .any(|log| log.name.revision.is_some() && !target.is_passed_by(log.name.point()));
            if had_it || !matches!(planned, Err(PlanError::TooOld { .. })) {
                break;
            }
        }
        planned
    }

    /// Returns whether the target is a revision that `line` cannot have inherited from its parent.
    fn is_own_revision(&self, line: u64, target: Target) -> bool {
        matches!(target, Target::Revision(wanted) if self.parent(line).is_none_or(|parent| wanted > parent.revision))
    }

    /// Returns the gap of a timeline after the plan's that may have the target, but has no full backup.
    fn unrestorable_successor(&self, catalog: &Catalog, plan: &Plan) -> Option<Gap> {
        let newer = catalog
            .logged_lines()
            .into_iter()
            .chain(catalog.claims.keys().copied())
            .filter(|line| *line > plan.line);
        newer.flat_map(|line| catalog.gaps(line)).find(|gap| match gap.extent {
            Extent::NoFullBackup { .. } if plan.target == Target::Newest => true,
            Extent::NoFullBackup { .. } => {
                let first = catalog.logs(gap.line).first();
                let begins_later = first.is_some_and(|log| plan.target.is_passed_by(log.name.point()));
                !gap.is_expected && self.is_own_revision(gap.line, plan.target) && !begins_later
            }
            _ => false,
        })
    }

    /// The point that `line` was restored from, if it was restored from this archive.
    pub fn parent(&self, line: u64) -> Option<Parent> {
        self.records.get(&line)?.line.parent.filter(|parent| parent.index > 0 && parent.line < line)
    }

    /// Iterates over `line`, its parent, and so on up to its root.
    fn ancestry(&self, line: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(line), |line| self.parent(*line).map(|parent| parent.line))
    }

    fn root(&self, line: u64) -> u64 {
        self.ancestry(line).last().unwrap_or(line)
    }

    fn is_unaccepted(&self, line: u64) -> bool {
        let root = self.root(line);
        self.restorable.first().is_some_and(|oldest| *oldest < root)
            && !self.accepted.iter().any(|accepted| self.root(*accepted) == root)
    }

    /// Describes `line` if it is unaccepted.
    pub fn check(&self, line: u64) -> Option<Unaccepted> {
        if !self.is_unaccepted(line) {
            return None;
        }
        let root = self.root(line);
        let hidden: Vec<u64> = self.restorable.range(..root).copied().collect();
        // The search cannot fail, because the oldest timeline that has a full backup never needs acceptance.
        let previous = hidden.iter().copied().rfind(|older| !self.is_unaccepted(*older))?;
        let began = self.records.get(&root).map(|record| record.line.created);
        let cause = self.records.get(&root).map(|record| record.cause).unwrap_or_default();
        Some(Unaccepted { line, root, began, cause, hidden, previous })
    }

    /// The unaccepted timeline that the cluster is on, if any.
    pub fn unaccepted(&self) -> Option<Unaccepted> {
        self.current.iter().rev().find_map(|line| self.check(*line))
    }

    /// Returns whether this object is protected from pruning. While the cluster is on an unaccepted timeline, the full
    /// backups and log objects of all timelines except the newest are protected.
    pub fn protects(&self, name: &Name) -> bool {
        let line = match name {
            Name::Full(full) => full.line,
            Name::Log(log) => log.line,
            _ => return false,
        };
        self.current.last() > Some(&line) && self.current.iter().any(|current| self.is_unaccepted(*current))
    }

    /// Plans a restore for which the user did not specify a timeline, and chooses the timeline.
    ///
    /// # Errors
    /// The target cannot be reached, or it is not clear which timeline is meant.
    pub fn plan(&self, catalog: &Catalog, target: Target) -> Result<Plan, ChoiceError> {
        let refuse = |found: Option<Unaccepted>| found.map(ChoiceError::Unaccepted).map_or(Ok(()), Err);
        let newest_first = self.restorable.iter().rev().copied();
        let plan = match target {
            Target::Newest | Target::Index(_) => {
                refuse(self.unaccepted())?;
                self.plan_first(catalog, target, newest_first)?
            }
            Target::Time(time) => {
                let has_begun =
                    |line: &u64| self.records.get(line).is_some_and(|record| record.line.created <= time);
                let live = self.restorable.iter().copied().rfind(has_begun);
                refuse(live.and_then(|line| self.check(line)))?;
                match self.plan_first(catalog, target, newest_first)? {
                    // The plan uses an older timeline than the one that was active at the target time, because the
                    // active timeline no longer reaches back to that time. The older timeline does not have the state
                    // at that time, so plan on the active timeline instead.
                    plan if live > Some(plan.line) => catalog.plan(target, live)?,
                    plan => plan,
                }
            }
            Target::Revision(_) => {
                let planned = self.plan_revision(catalog, target);
                let has_it = |line: &u64| {
                    let planned = catalog.plan(target, Some(*line));
                    !matches!(planned, Err(PlanError::TooOld { .. } | PlanError::TooNew { .. }))
                };
                if planned.is_err()
                    || self.restorable.iter().filter(|line| self.is_unaccepted(**line)).any(has_it)
                {
                    refuse(self.unaccepted())?;
                }
                planned?
            }
        };
        refuse(self.check(plan.line))?;

        match self.unrestorable_successor(catalog, &plan) {
            Some(gap) => Err(ChoiceError::Unrestorable { gap, older: Box::new(plan) }),
            None => Ok(plan),
        }
    }

    /// Plans a restore to a revision. The same revision can occur in unrelated timelines. So this searches only the
    /// newest timeline that is accepted or needs no acceptance, and its ancestors.
    fn plan_revision(&self, catalog: &Catalog, target: Target) -> Result<Plan, PlanError> {
        let newest = self.restorable.iter().copied().rfind(|line| !self.is_unaccepted(*line));
        let ancestry = newest.into_iter().flat_map(|line| self.ancestry(line));
        self.plan_first(catalog, target, ancestry.filter(|line| self.restorable.contains(line)))
    }
}

impl fmt::Display for Unaccepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, root, began, cause, previous, .. } = self;
        write!(f, "timeline {line} is not accepted: ")?;
        match line == root {
            true => write!(f, "it")?,
            false => write!(f, "it descends from timeline {root}, which")?,
        }
        let restore = format!("`etcdutl backup restore URL --timeline {previous}`");
        let accept = format!("`etcdutl backup accept URL --timeline {line}`");
        match (began, cause) {
            (Some(began), Cause::Diverged) => {
                return write!(
                    f,
                    " began at {began} when members continued from older data (--force-new-cluster, kubectl etcd promote, a salvage, or older \
                     data directories), and may lack changes that timeline {previous} has. If that was intended, run {accept}. To \
                     recover those changes instead, run {restore}"
                );
            }
            (Some(began), Cause::Unverified) => {
                return write!(
                    f,
                    " began at {began} on a member that joined while the backup was failing, and could not verify that it continues \
                     timeline {previous}. If the cluster still has its data, run {accept}. If it started empty, run {restore}"
                );
            }
            (Some(began), _) => write!(
                f,
                " began at {began} on empty data directories or from a snapshot file, and does not continue timeline {previous}."
            )?,
            (None, _) => write!(
                f,
                " may not continue timeline {previous}, because {} is missing or damaged.",
                Name::Line(*root)
            )?,
        }
        write!(f, " To recover the earlier data, run {restore}. To keep the new data instead, run {accept}")
    }
}

#[cfg(test)]
mod tests {
    use types::ClusterId;

    use super::*;
    use crate::layout::{FullName, LogName};
    use crate::maintenance::due;
    use crate::mirror::mirror;
    use crate::records::Line;
    use crate::retention::Policy;

    const ACCEPTED: &str = include_str!("../tests/golden/records-format-2/accepted.json");
    const DAY: u64 = 24 * 3600 * 1000;
    /// The parent that a member records when its cluster was not restored from this archive.
    const EMPTY: Option<(u64, u64)> = Some((1, 0));

    /// Adds a timeline that runs on day `10 * line` and the day after. `parent` is a timeline and an index, and each index
    /// equals its revision.
    async fn add(store: &Store, line: u64, parent: Option<(u64, u64)>, [first, last]: [u64; 2]) {
        let parent =
            parent.map(|(line, index)| Parent { line, index, revision: index as i64, raised_by: None });
        let time = Moment(line * 10 * DAY);
        let record = Line { cluster: ClusterId(7), parent, created: time, nonce: String::new() };
        store.put(&Name::Line(line), records::write(&record)).await.unwrap();
        let full = FullName { line, index: first, revision: first as i64, time, encrypted: false };
        let (revision, time) = (Some(last as i64), Moment(time.0 + DAY));
        let log = LogName { level: 3, line, first: first + 1, last, revision, time };
        for name in [Name::Full(full), Name::Log(log)] {
            store.put(&name, "x".into()).await.unwrap();
        }
    }

    /// Timeline 1 with revisions 1 to 50, then an empty cluster that reaches revision 5.
    async fn emptied() -> Store {
        let store = Store::in_memory();
        add(&store, 1, None, [1, 50]).await;
        add(&store, 2, EMPTY, [1, 5]).await;
        store
    }

    /// The timeline that is chosen, or why none is.
    async fn chosen(store: &Store, target: Target) -> String {
        let catalog = store.catalog().await.unwrap();
        match Timelines::read(store, &catalog).await.unwrap().plan(&catalog, target) {
            Ok(plan) => plan.line.to_string(),
            Err(ChoiceError::Unaccepted(found)) => format!("{} hides {}", found.line, found.previous),
            Err(ChoiceError::Plan(PlanError::TooOld { .. })) => "too old".to_owned(),
            Err(ChoiceError::Plan(PlanError::TooNew { .. })) => "too new".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    /// The timelines that lose a full backup to retention.
    async fn pruned(store: &Store) -> Vec<u64> {
        let (catalog, policy) = (store.catalog().await.unwrap(), Policy::parse("1d", "").unwrap());
        let gone = due(store, &catalog, &policy, Moment(900 * DAY)).await.unwrap();
        gone.iter()
            .filter_map(|name| if let Name::Full(full) = name { Some(full.line) } else { None })
            .collect()
    }

    fn day(day: u64) -> Target {
        Target::Time(Moment(day * DAY))
    }

    #[tokio::test]
    async fn an_empty_restart_needs_acceptance() {
        let store = emptied().await;
        assert_eq!(check(&store, 1).await.unwrap(), None);
        assert_eq!(
            check(&store, 2).await.unwrap().unwrap().to_string(),
            "timeline 2 is not accepted: it began at 1970-01-21T00:00:00Z on empty data directories or from a snapshot file, and \
             does not continue timeline 1. To recover the earlier data, run `etcdutl backup restore URL --timeline 1`. To keep the new \
             data instead, run `etcdutl backup accept URL --timeline 2`"
        );
        for target in [Target::Newest, day(22), Target::Revision(3), Target::Revision(51)] {
            assert_eq!(chosen(&store, target).await, "2 hides 1", "{target:?}");
        }
        for target in [day(15), Target::Revision(40)] {
            assert_eq!(chosen(&store, target).await, "1", "{target:?}");
        }
        assert!(pruned(&store).await.is_empty() && !is_accepted(&store, 2).await.unwrap());

        accept(&store, 2, Moment(1000)).await.unwrap();
        let stored = store.get(&Name::Accepted(2)).await.unwrap();
        assert_eq!(stored, ACCEPTED);
        assert!(is_accepted(&store, 2).await.unwrap());
        assert_eq!((check(&store, 2).await.unwrap(), pruned(&store).await), (None, vec![1]));
        assert_eq!(chosen(&store, Target::Newest).await, "2");
        assert_eq!(chosen(&store, Target::Revision(40)).await, "too new");
    }

    #[tokio::test]
    async fn a_second_empty_restart_does_not_hide_the_first() {
        let store = emptied().await;
        add(&store, 3, Some((2, 0)), [1, 2]).await;
        assert_eq!(check(&store, 3).await.unwrap().unwrap().hidden, [1, 2]);
        assert_eq!(chosen(&store, Target::Newest).await, "3 hides 1");
        assert_eq!(chosen(&store, day(25)).await, "2 hides 1");
        accept(&store, 2, Moment(1)).await.unwrap();
        assert_eq!(chosen(&store, Target::Newest).await, "3 hides 2");
        assert!(pruned(&store).await.is_empty());
    }

    #[tokio::test]
    async fn a_restore_from_the_old_timeline_needs_no_acceptance() {
        let store = emptied().await;
        add(&store, 3, Some((1, 50)), [50, 60]).await;
        assert_eq!(Timelines::load(&store).await.unwrap().unaccepted(), None);
        assert_eq!(chosen(&store, Target::Newest).await, "3");
        assert_eq!(chosen(&store, Target::Revision(3)).await, "1", "timeline 2 is not an ancestor");
        assert_eq!(chosen(&store, day(25)).await, "2 hides 1");
        assert_eq!(pruned(&store).await, [1, 2]);
        // The restore was only a trial, and the empty cluster keeps running.
        let log = LogName { level: 0, line: 2, first: 6, last: 6, revision: None, time: Moment(40 * DAY) };
        store.put(&Name::Log(log), "x".into()).await.unwrap();
        assert_eq!(
            (chosen(&store, Target::Newest).await, pruned(&store).await),
            ("2 hides 1".into(), vec![])
        );
    }

    /// Earlier versions restored the empty timeline by default.
    #[tokio::test]
    async fn a_restore_from_the_empty_timeline_still_needs_acceptance() {
        let store = emptied().await;
        add(&store, 3, Some((2, 5)), [5, 9]).await;
        assert_eq!(
            (chosen(&store, Target::Newest).await, pruned(&store).await),
            ("3 hides 1".into(), vec![])
        );
        accept(&store, 3, Moment(1)).await.unwrap();
        assert_eq!(chosen(&store, Target::Revision(3)).await, "2");
    }

    #[tokio::test]
    async fn a_timeline_without_a_readable_record_needs_acceptance() {
        let store = Store::in_memory();
        add(&store, 1, None, [1, 50]).await;
        add(&store, 2, Some((1, 50)), [50, 60]).await;
        store.put(&Name::Line(2), "{".into()).await.unwrap();
        assert_eq!(chosen(&store, Target::Newest).await, "2 hides 1");
        store.delete(&Name::Line(2)).await.unwrap();
        let found = check(&store, 2).await.unwrap().unwrap().to_string();
        assert!(found.contains("because lines/2.json is missing or damaged"), "{found}");
    }

    #[tokio::test]
    async fn a_timeline_that_hides_nothing_needs_no_acceptance() {
        let store = emptied().await;
        for full in store.catalog().await.unwrap().fulls(1) {
            store.delete(&Name::Full(full.name)).await.unwrap();
        }
        assert_eq!(
            (check(&store, 2).await.unwrap(), chosen(&store, Target::Newest).await),
            (None, "2".into())
        );
    }

    #[tokio::test]
    async fn a_pruned_time_is_not_taken_from_an_older_timeline() {
        let store = Store::in_memory();
        add(&store, 1, None, [1, 50]).await;
        add(&store, 2, Some((1, 50)), [50, 60]).await;
        let first = store.catalog().await.unwrap().fulls(2)[0].name;
        store.delete(&Name::Full(first)).await.unwrap();
        let later = FullName { index: 60, revision: 60, time: Moment(28 * DAY), ..first };
        store.put(&Name::Full(later), "x".into()).await.unwrap();
        assert_eq!(
            (chosen(&store, day(25)).await, chosen(&store, day(15)).await),
            ("too old".into(), "1".into())
        );
    }

    #[tokio::test]
    async fn overlapping_timelines_are_ambiguous_until_a_later_one_begins() {
        let store = Store::in_memory();
        add(&store, 1, None, [1, 50]).await;
        add(&store, 2, Some((1, 30)), [30, 60]).await;
        let log = LogName { level: 0, line: 1, first: 51, last: 51, revision: None, time: Moment(25 * DAY) };
        store.put(&Name::Log(log), "x".into()).await.unwrap();
        assert!(chosen(&store, Target::Newest).await.contains("overlapping timelines: timeline 1 ends"));

        add(&store, 3, Some((2, 40)), [40, 45]).await;
        assert_eq!(chosen(&store, Target::Newest).await, "3");
        assert!(
            chosen(&store, Target::Revision(35)).await.contains("overlapping timelines: timeline 1 ends")
        );
    }

    #[tokio::test]
    async fn no_clock_decides_whether_timelines_overlap() {
        for (recorded_end, time, is_ambiguous) in
            [(51, 99 * DAY, false), (50, DAY, true), (50, 99 * DAY, true)]
        {
            let store = Store::in_memory();
            add(&store, 1, None, [1, 50]).await;
            add(&store, 2, Some((1, 30)), [30, 60]).await;
            let mut record = store.find_line(2).await.unwrap().unwrap().unwrap();
            record.older_ends.insert(1, recorded_end);
            store.put(&Name::Line(2), records::write(&record)).await.unwrap();

            let log = LogName { level: 0, line: 1, first: 51, last: 51, revision: None, time: Moment(time) };
            store.put(&Name::Log(log), "x".into()).await.unwrap();
            assert_eq!(chosen(&store, Target::Newest).await != "2", is_ambiguous, "{recorded_end} {time}");
        }
    }

    #[tokio::test]
    async fn a_lost_full_backup_does_not_select_the_same_revision_of_an_older_timeline() {
        for has_later_full in [false, true] {
            let store = Store::in_memory();
            add(&store, 1, None, [1, 50]).await;
            add(&store, 2, Some((1, 30)), [30, 60]).await;
            let first = store.catalog().await.unwrap().fulls(2)[0].name;
            let log =
                LogName { level: 0, line: 2, first: 30, last: 30, revision: Some(30), time: first.time };
            store.put(&Name::Log(log), "x".into()).await.unwrap();
            store.delete(&Name::Full(first)).await.unwrap();
            if has_later_full {
                store
                    .put(&Name::Full(FullName { index: 60, revision: 60, ..first }), "x".into())
                    .await
                    .unwrap();
            }

            assert_eq!(chosen(&store, Target::Revision(20)).await, "1");
            for target in [Target::Revision(40), Target::Newest] {
                assert_ne!(chosen(&store, target).await, "1", "{target:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_newer_timeline_that_has_uploaded_only_its_claim_is_not_ignored() {
        let store = Store::in_memory();
        add(&store, 1, None, [1, 50]).await;
        add(&store, 2, Some((1, 50)), [50, 60]).await;
        let catalog = store.catalog().await.unwrap();
        store.delete(&Name::Full(catalog.fulls(2)[0].name)).await.unwrap();
        store.delete(&Name::Log(catalog.logs(2)[0].name)).await.unwrap();

        for unarchived in [None, Some(records::Unarchived { index: 9, revision: 700 })] {
            let report = Some(records::Report { revision: Some(710), unarchived, ..Default::default() });
            let claim = records::Renewal { report, ..Default::default() };
            store.put(&Name::Shipper { line: 2, epoch: 1 }, records::write(&claim)).await.unwrap();

            let catalog = store.survey().await.unwrap();
            let planned = Timelines::read(&store, &catalog).await.unwrap().plan(&catalog, Target::Newest);
            assert_eq!(matches!(planned, Err(ChoiceError::Unrestorable { .. })), unarchived.is_some());
            assert_eq!(catalog.unexpected_gaps().len(), usize::from(unarchived.is_some()));
            assert_eq!(catalog.highest_revision(), 710);
        }
    }

    #[tokio::test]
    async fn a_copy_of_the_archive_keeps_the_acceptance() {
        let (store, copy) = (emptied().await, Store::in_memory());
        store.put(&Name::Manifest, "{}".into()).await.unwrap();
        mirror(&store, &copy, &mut |_| {}).await.unwrap();
        accept(&store, 2, Moment(1)).await.unwrap();
        mirror(&store, &copy, &mut |_| {}).await.unwrap();
        assert_eq!(chosen(&copy, Target::Newest).await, "2");
    }

    #[tokio::test]
    async fn a_stored_acceptance_is_recognized() {
        let store = emptied().await;
        store.put(&Name::parse("lines/2.accepted.json").unwrap(), ACCEPTED.into()).await.unwrap();
        assert_eq!(chosen(&store, Target::Newest).await, "2");
    }
}
