//! Limits a survey to the period that its caller needs, so that its cost does not grow with the age of the archive.
//!
//! The log objects of a busy cluster are too large to merge, and there is one for each second. Outside its *focus*, a
//! survey lists only the oldest few thousand. Most archives have fewer, and are listed whole. Otherwise the catalog is
//! *abridged*: it has all full backups, but the absence of a log object outside the focus means nothing.

use crate::layout::{FullName, Name};
use crate::records::Renewal;
use crate::store::{Store, StoreError};
use crate::survey::Limits;
use crate::{Catalog, Moment, PlanError, Target, claim};

/// Allows for clock differences, for objects that span an hour, and for merged parts that await the hourly pruning.
const MARGIN_MS: u64 = 3 * 3600 * 1000;
const NO_END: Moment = Moment(u64::MAX);

/// The period in which a survey lists all log objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Focus {
    pub from: Moment,
    pub until: Moment,
}

impl Default for Focus {
    fn default() -> Self {
        Self { from: Moment::default(), until: NO_END }
    }
}

impl Focus {
    pub fn around(from: Moment, until: Option<Moment>) -> Self {
        let until = until.unwrap_or(NO_END).max(from);
        Self {
            from: Moment(from.0.saturating_sub(MARGIN_MS)),
            until: Moment(until.0.saturating_add(MARGIN_MS)),
        }
    }

    /// Covers everything since the newest full backup.
    pub fn newest(outline: &Catalog) -> Self {
        outline.all_fulls().last().map_or_else(Self::default, |full| Self::around(full.name.time, None))
    }

    /// Also covers the log objects that lead to the newest full backup, and to those of the hours before it.
    pub fn leading_to_newest(outline: &Catalog) -> Self {
        let Some(newest) = outline.all_fulls().last().map(|full| full.name) else { return Self::default() };
        let fulls = outline.fulls(newest.line);
        let start = fulls.iter().rfind(|full| full.name.time.0.saturating_add(MARGIN_MS) <= newest.time.0);
        Self::around(start.unwrap_or(&fulls[0]).name.time.min(newest.time), None)
    }
}

/// What a catalog knows about the log objects that it leaves out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    pub focus: Focus,
    pub is_abridged: bool,
    /// Whether periods were skipped whose objects are needed only if a clock was set back.
    pub has_skipped: bool,
}

impl Catalog {
    pub fn is_abridged(&self) -> bool {
        self.scope.is_abridged
    }

    /// Returns whether the log objects from `full` to the next full backup, or to the end of its timeline, were listed.
    pub fn lists_logs_after(&self, full: &FullName) -> bool {
        let end = self.full_after(full).map(|next| next.time).or(self.unlisted_end(full.line));
        let Focus { from, until } = self.scope.focus;
        !self.is_abridged() || (from <= full.time && end.unwrap_or(NO_END) <= until)
    }

    /// Returns whether the last log objects of a timeline were listed.
    pub fn lists_end_of(&self, line: u64) -> bool {
        self.fulls(line).last().is_none_or(|full| self.lists_logs_after(&full.name))
    }

    /// Returns when a timeline of an abridged catalog ends, if that is known.
    pub(crate) fn unlisted_end(&self, line: u64) -> Option<Moment> {
        let successor = self.all_fulls().iter().find(|full| full.name.line > line).map(|full| full.name.time);
        let claimed = self.claim(line).filter(|record| record.shipper.shipped > 0).map(Renewal::last_log);
        claimed.or(successor).filter(|_| self.is_abridged())
    }

    fn full_after(&self, full: &FullName) -> Option<FullName> {
        self.fulls(full.line).iter().map(|next| next.name).find(|next| next.index > full.index)
    }
}

impl Store {
    /// Lists what a restore of `target` needs, on `line` or on the newest timeline that reaches back to it. Check the
    /// resulting plan with [`Catalog::lists_logs_after`].
    pub async fn survey_for(&self, target: Target, line: Option<u64>) -> Result<Catalog, StoreError> {
        let outline = self.outline().await?;
        let fulls = line.map_or(outline.all_fulls(), |line| outline.fulls(line));
        let focus = match fulls.iter().map(|full| full.name).rfind(|full| !target.is_passed_by(full.point()))
        {
            Some(full) => {
                let mut until = outline.full_after(&full).map(|next| next.time);
                if until.is_none() && outline.restorable_lines().next_back() > Some(full.line) {
                    until =
                        claim::last_renewal(self, &outline, full.line).await?.map(|record| record.last_log());
                }
                Focus::around(full.time, until)
            }
            None => Focus::newest(&outline),
        };
        let catalog = self.survey_focused(outline, Limits::RESTORE, focus).await?.catalog;

        // A restore reports no gap that retention explains, unless its target is in it.
        let is_in_gap = matches!(catalog.plan(target, line), Err(PlanError::Hole { .. }));
        if is_in_gap || !catalog.unexpected_gaps().is_empty() {
            return self.confirm_gaps(catalog).await;
        }
        Ok(catalog)
    }

    /// Adds the log objects that lead to `full` from the previous full backup, if the catalog may lack them.
    pub async fn extend_before(&self, catalog: &mut Catalog, full: &FullName) -> Result<(), StoreError> {
        let Some(previous) = catalog.fulls(full.line).iter().rfind(|other| other.name.index < full.index)
        else {
            return Ok(());
        };
        catalog.scope.focus.from = catalog.scope.focus.from.min(Focus::around(previous.name.time, None).from);

        if catalog.is_abridged() {
            let mut wider = self.survey_again(catalog).await?;
            let forgotten = wider.all_fulls().iter().filter(|full| !catalog.all_fulls().contains(full));
            let forgotten: Vec<_> = forgotten.map(|full| Name::Full(full.name)).collect();
            wider.forget_all(&forgotten);
            *catalog = wider;
        }
        Ok(())
    }

    /// Repeats the survey that has produced `catalog`.
    pub(crate) async fn survey_again(&self, catalog: &Catalog) -> Result<Catalog, StoreError> {
        let survey = self.survey_focused(self.outline().await?, Limits::RESTORE, catalog.scope.focus).await?;
        self.confirm_gaps(survey.catalog).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::LogName;
    use crate::maintenance::maintain_and_check;
    use crate::records::{self, Shipper};
    use crate::retention::Policy;

    const PER_DAY: u64 = 1440;

    /// One entry is applied each minute.
    fn time(index: u64) -> Moment {
        Moment(1_700_000_000_000 + index * 60_000)
    }

    async fn add_full(store: &Store, line: u64, index: u64) {
        let full = FullName { line, index, revision: index as i64, time: time(index), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
    }

    /// Returns an archive with daily full backups, in which nothing is merged.
    async fn archive(days: u64) -> Store {
        let store = Store::in_memory();
        let last = days * PER_DAY;
        for index in 1..=last {
            let log = LogName {
                level: 0,
                line: 1,
                first: index,
                last: index,
                revision: Some(index as i64),
                time: time(index),
            };
            store.put(&Name::Log(log), "x".into()).await.unwrap();
            if index % PER_DAY == 1 {
                add_full(&store, 1, index).await;
            }
        }

        let claim = Shipper { shipped: last, until: time(last), ..Shipper::default() };
        store.put(&Name::Shipper { line: 1, epoch: 1 }, records::write(&claim)).await.unwrap();
        store
    }

    #[tokio::test]
    async fn a_focused_survey_gives_the_same_plan_and_no_false_gaps() {
        let store = archive(8).await;
        let whole = store.survey().await.unwrap();

        for target in [Target::Newest, Target::Revision(5000), Target::Time(time(100)), Target::Index(8000)] {
            let mut catalog = store.survey_for(target, None).await.unwrap();
            let plan = catalog.plan(target, None).unwrap();
            assert!(catalog.all_logs().len() < 4000, "{target:?}");
            assert!(catalog.lists_logs_after(&plan.full.name));
            assert_eq!(plan, whole.plan(target, None).unwrap());
            assert_eq!(catalog.gaps(1), []);
            assert_eq!(catalog.missing_tail(1), None);

            let mut without_full = whole.clone();
            without_full.forget(&Name::Full(plan.full.name));
            catalog.forget(&Name::Full(plan.full.name));
            store.extend_before(&mut catalog, &plan.full.name).await.unwrap();
            assert_eq!(catalog.plan(target, None), without_full.plan(target, None));
        }
    }

    #[tokio::test]
    async fn nothing_expires_because_it_was_not_listed() {
        let store = archive(4).await;
        add_full(&store, 2, 6 * PER_DAY).await;
        let whole = store.survey().await.unwrap();
        let abridged = store.survey_for(Target::Newest, None).await.unwrap();
        assert!(abridged.is_abridged());

        for retention in ["1d", "60h", "3d"] {
            let policy = Policy::parse(retention, "").unwrap();
            let [allowed, expired] = [&whole, &abridged].map(|catalog| {
                catalog
                    .expired(&policy, time(6 * PER_DAY))
                    .into_iter()
                    .collect::<std::collections::HashSet<_>>()
            });
            assert!(expired.len() > 1000 && expired.is_subset(&allowed), "{retention}");
        }
    }

    #[tokio::test]
    async fn a_pass_finds_a_gap_before_a_full_backup_that_it_has_not_checked() {
        let last = 5 * PER_DAY;
        for (lost, new_fulls) in [
            (last - 1000, &[last - 10][..]),
            (last - 11, &[last - 10]),
            (last - 600, &[last - 30, last - 20, last - 10]),
        ] {
            let store = archive(5).await;
            let revision = Some(lost as i64);
            let log = LogName { level: 0, line: 1, first: lost, last: lost, revision, time: time(lost) };
            store.delete(&Name::Log(log)).await.unwrap();
            for index in new_fulls {
                add_full(&store, 1, *index).await;
            }

            // Nothing is due for a merge at this time.
            let pass = async |checked| {
                let pass = maintain_and_check(&store, &Policy::default(), time(0), false, checked).await;
                pass.unwrap().catalog.unwrap()
            };
            let first = pass(None).await;
            assert!(first.is_abridged());
            assert_eq!(first.gaps(1).len(), 1, "entry {lost}");

            let routine = pass(first.all_fulls().last().map(|full| full.name)).await;
            assert!(routine.all_logs().len() + 1000 < first.all_logs().len());
        }
    }
}
