//! Plans a restore: selects the objects that are needed to reach a target.
//!
//! - A *revision* target includes everything committed before the next revision. To undo revision 501, restore 500:
//!   leases and users that were created between the two are kept.
//! - A *time* target stops before the first entry that was applied later. [`times`](crate::times) handles wrong clocks.
//! - The newest timeline that reaches back to the target is used. [`timeline`](crate::timeline) checks that choice.
//!
//! A plan is no [proof](crate::proof): it ends where the listed objects end.

use crate::Moment;
use crate::catalog::{Catalog, Point, Stored};
use crate::layout::{FullName, LogName};

/// The point to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state.
    Newest,
    /// The state in which this revision was the newest.
    Revision(i64),
    /// The state at this time.
    Time(Moment),
    /// The state after the entry with this Raft index.
    Index(u64),
}

/// The objects that a restore reads, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The timeline.
    pub line: u64,
    /// The point at which the replay stops.
    pub target: Target,
    /// The full backup to start from.
    pub full: Stored<FullName>,
    /// The log objects to replay. They may start before the full backup and extend beyond the target.
    pub logs: Vec<Stored<LogName>>,
}

/// Why a target cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// There is no full backup.
    #[error("there is no full backup{}", of_line(.line))]
    Empty {
        /// The requested timeline, if any.
        line: Option<u64>,
    },
    /// The target is before the oldest full backup.
    #[error("{} is older than the oldest full backup ({})", describe(.target), describe_point(.oldest))]
    TooOld {
        /// The requested target.
        target: Target,
        /// The oldest restorable state.
        oldest: Point,
    },
    /// The target is after the end of the archive.
    #[error("{} is newer than the newest archived state ({})", describe(.target), describe_point(.newest))]
    TooNew {
        /// The requested target.
        target: Target,
        /// The newest restorable state.
        newest: Point,
    },
    /// The target is in a gap between two restorable ranges of the timeline.
    #[error(
        "{} is in a gap in the archive. The last state before the gap is {}, and the first state after it is {}",
        describe(.target), describe_point(.before), describe_point(.behind)
    )]
    Hole {
        /// The requested target.
        target: Target,
        /// The last restorable state before the gap.
        before: Point,
        /// The first restorable state after the gap.
        behind: Point,
    },
    /// Entries before the target are missing, and no full backup follows them.
    #[error(
        "{} cannot be restored: log entry {missing} is missing from the archive. The last state before the gap is {}",
        describe(.target), describe_point(.before)
    )]
    CutOff {
        /// The requested target.
        target: Target,
        /// The last restorable state before the gap.
        before: Point,
        /// The index of the first missing entry.
        missing: u64,
    },
    /// Two clusters uploaded to different timelines at the same time.
    #[error(
        "the archive has two overlapping timelines: timeline {older} ends at {older_end}, and timeline {newer} began \
         at {newer_start}. Choose one with --timeline"
    )]
    Ambiguous {
        /// The timeline that began first.
        older: u64,
        /// When the older timeline ends.
        older_end: Moment,
        /// The timeline that began later.
        newer: u64,
        /// When the newer timeline began.
        newer_start: Moment,
    },
}

impl Plan {
    /// Returns the end of the last object that the plan reads.
    pub fn end(&self) -> Point {
        self.logs.last().map_or(self.full.name.point(), |log| log.name.point())
    }
}

impl PlanError {
    /// Returns the nearest point that can be restored.
    pub fn nearest(&self) -> Option<&Point> {
        match self {
            Self::TooOld { oldest: point, .. }
            | Self::TooNew { newest: point, .. }
            | Self::Hole { before: point, .. }
            | Self::CutOff { before: point, .. } => Some(point),
            Self::Empty { .. } | Self::Ambiguous { .. } => None,
        }
    }
}

fn of_line(line: &Option<u64>) -> String {
    line.map_or_else(String::new, |line| format!(" of timeline {line}"))
}

fn describe(target: &Target) -> String {
    match target {
        Target::Newest => "the newest state".to_owned(),
        Target::Revision(revision) => format!("revision {revision}"),
        Target::Time(time) => time.to_string(),
        Target::Index(index) => format!("log entry {index}"),
    }
}

pub(crate) fn describe_point(point: &Point) -> String {
    match point.revision {
        Some(revision) => format!("revision {revision} at {}", point.time),
        None => format!("log entry {} at {}", point.index, point.time),
    }
}

impl Target {
    /// Whether `point` is after the target.
    pub(crate) fn is_passed_by(self, point: Point) -> bool {
        match self {
            Self::Newest => false,
            Self::Revision(revision) => point.revision.is_some_and(|reached| reached > revision),
            Self::Time(time) => point.time > time,
            Self::Index(index) => point.index > index,
        }
    }

    /// Returns whether a replay that has reached `point` needs no further entries for this target.
    fn is_complete_at(self, point: Point) -> bool {
        match self {
            Self::Index(index) => point.index >= index,
            _ => self.is_passed_by(point),
        }
    }

    /// Returns whether a restore may stop at `point` for this target when the archive has no later entries.
    fn is_newest_at(self, point: Point) -> bool {
        match self {
            Self::Newest => true,
            Self::Revision(revision) => point.revision == Some(revision),
            Self::Time(_) | Self::Index(_) => false,
        }
    }

    /// Returns whether the target lies after `point`, which is the last archived state.
    fn is_beyond(self, point: Point) -> bool {
        match self {
            Self::Newest | Self::Time(_) => false,
            Self::Revision(revision) => point.revision.is_some_and(|reached| reached < revision),
            Self::Index(index) => point.index < index,
        }
    }
}

impl Catalog {
    /// Plans a restore of `target` on the timeline `line`, or by default on the newest timeline that reaches back to
    /// it.
    ///
    /// # Errors
    /// The target cannot be restored.
    pub fn plan(&self, target: Target, line: Option<u64>) -> Result<Plan, PlanError> {
        if let Some(line) = line {
            return self.plan_in(target, line);
        }
        let mut planned = Err(PlanError::Empty { line: None });
        for line in self.restorable_lines().rev() {
            planned = self.plan_in(target, line);
            if !matches!(planned, Err(PlanError::TooOld { .. })) {
                break;
            }
        }
        planned
    }

    fn plan_in(&self, target: Target, line: u64) -> Result<Plan, PlanError> {
        let fulls = self.fulls(line);
        let oldest = fulls.first().ok_or(PlanError::Empty { line: Some(line) })?;
        let passed = self.passed_at(target, line);
        let usable =
            |full: &&Stored<FullName>| full.name.index < passed && !target.is_passed_by(full.name.point());
        let Some(full) = fulls.iter().rev().find(usable) else {
            return Err(PlanError::TooOld { target, oldest: oldest.name.point() });
        };
        let (mut logs, mut end) = (Vec::new(), full.name.point());
        let mut following = self.follow(line, full.name.index);
        while !target.is_complete_at(end) {
            let Some(log) = following.next() else {
                let (before, missing) = (end, end.index + 1);
                let has_more = self.logs(line).iter().any(|log| log.name.last > end.index);
                // If the last name lacks its revision, only the replay can tell whether it reaches the target.
                let may_reach = matches!(target, Target::Revision(_))
                    && logs.last().is_some_and(|log: &Stored<LogName>| log.name.revision.is_none());
                return match fulls.iter().find(|later| later.name.index > end.index) {
                    _ if target.is_newest_at(end) || may_reach => {
                        Ok(Plan { line, target, full: *full, logs })
                    }
                    Some(later) => Err(PlanError::Hole { target, before, behind: later.name.point() }),
                    None if has_more => Err(PlanError::CutOff { target, before, missing }),
                    None if target.is_beyond(end) => Err(PlanError::TooNew { target, newest: end }),
                    None => Ok(Plan { line, target, full: *full, logs }),
                };
            };
            let point = log.name.point();
            end = Point { revision: point.revision.or(end.revision), ..point };
            logs.push(*log);
        }
        Ok(Plan { line, target, full: *full, logs })
    }

    /// Returns the lowest Raft index that lies after the target, as far as object names show. The restore must start
    /// from a full backup before that index. Checking a backup's timestamp is not enough, because the clock may have
    /// been set back.
    fn passed_at(&self, target: Target, line: u64) -> u64 {
        // For a full backup that lies after the target, use the index that follows its last entry. The backup may have
        // been taken long after that entry was applied, so only the next entry is certain to be after the target.
        let fulls =
            self.fulls(line).iter().map(|full| (full.name.point(), full.name.index.saturating_add(1)));
        let logs = self.logs(line).iter().map(|log| (log.name.point(), log.name.last));
        let passed = fulls.chain(logs).filter(|(point, _)| target.is_passed_by(*point));
        passed.map(|(_, index)| index).min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::archive;
    use crate::layout::Name;

    /// Returns the index of the plan's full backup, and the last index of its log objects.
    fn check(catalog: &Catalog, target: Target) -> Result<(u64, u64), PlanError> {
        let plan = catalog.plan(target, None)?;
        Ok((plan.full.name.index, plan.logs.last().map_or(plan.full.name.index, |log| log.name.last)))
    }

    #[test]
    fn a_plan_uses_the_nearest_full_backup_and_only_the_needed_logs() {
        let catalog = archive(&[10, 30], &[(0, 11, 20), (0, 21, 30), (0, 31, 40), (0, 41, 50)]);
        assert_eq!(check(&catalog, Target::Newest), Ok((30, 50)));
        for target in [Target::Revision(25), Target::Index(25), Target::Time(Moment(25_000))] {
            assert_eq!(check(&catalog, target), Ok((10, 30)), "{target:?}");
        }
        // The target revision 40 also includes later entries that create no new revision.
        assert_eq!(check(&catalog, Target::Revision(40)), Ok((30, 50)));
        assert_eq!(check(&catalog, Target::Time(Moment(99_000))), Ok((30, 50)), "nothing happened since");
        assert!(matches!(check(&catalog, Target::Revision(9)), Err(PlanError::TooOld { .. })));
        assert!(matches!(check(&catalog, Target::Time(Moment(9_999))), Err(PlanError::TooOld { .. })));
        let error = check(&catalog, Target::Revision(51)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "revision 51 is newer than the newest archived state (revision 50 at 1970-01-01T00:00:50Z)"
        );
    }

    #[test]
    fn a_gap_is_reported_with_its_bounds() {
        let catalog = archive(&[10, 30], &[(0, 11, 20), (0, 31, 40)]);
        assert_eq!(check(&catalog, Target::Revision(19)), Ok((10, 20)));
        assert_eq!(check(&catalog, Target::Revision(20)), Ok((10, 20)), "the last one before it");
        assert_eq!(check(&catalog, Target::Newest), Ok((30, 40)));
        for target in [Target::Revision(25), Target::Index(25), Target::Time(Moment(25_000))] {
            let error = check(&catalog, target).unwrap_err();
            assert!(
                matches!(&error, PlanError::Hole { before, behind, .. } if (before.index, behind.index) == (20, 30))
            );
        }
    }

    /// A log object was deleted, and no full backup was taken since.
    #[test]
    fn a_target_after_a_gap_is_refused() {
        let catalog = archive(&[10], &[(0, 11, 20), (0, 31, 40)]);
        for target in [Target::Newest, Target::Revision(20)] {
            assert_eq!(check(&catalog, target), Ok((10, 20)), "{target:?}");
        }
        for target in [Target::Revision(40), Target::Index(40), Target::Time(Moment(99_000))] {
            let error = check(&catalog, target).unwrap_err();
            assert!(matches!(error, PlanError::CutOff { missing: 21, .. }), "{error}");
        }
    }

    #[test]
    fn a_plan_for_a_repeated_time_starts_before_its_first_occurrence() {
        let named = |fulls: &[(u64, u64)], logs: &[(u64, u64, u64)]| {
            let fulls = fulls.iter().map(|(index, second)| {
                let (revision, time) = (*index as i64, Moment(second * 1000));
                Name::Full(FullName { line: 1, index: *index, revision, time, encrypted: false })
            });
            let logs = logs.iter().map(|(first, last, second)| {
                let (revision, time) = (Some(*last as i64), Moment(second * 1000));
                Name::Log(LogName { level: 0, line: 1, first: *first, last: *last, revision, time })
            });
            Catalog::new(fulls.chain(logs).map(|name| (name.to_string(), 1)))
        };
        // At entry 20 the clock is set back from second 200 to 100.
        let catalog = named(&[(10, 100), (25, 120)], &[(11, 20, 200), (21, 30, 150)]);
        assert_eq!(check(&catalog, Target::Time(Moment(130_000))), Ok((10, 20)));
        assert_eq!(check(&catalog, Target::Time(Moment(210_000))), Ok((25, 30)));
    }

    #[test]
    fn the_default_timeline_is_the_newest_that_has_the_target() {
        let full = |line, revision, second: u64| {
            let time = Moment(second * 1000);
            Name::Full(FullName { line, index: 5, revision, time, encrypted: false })
        };
        let log = |line, revision, second: u64| {
            let time = Moment(second * 1000);
            Name::Log(LogName { level: 0, line, first: 6, last: 50, revision: Some(revision), time })
        };
        let catalog = |names: &[Name]| Catalog::new(names.iter().map(|name| (name.to_string(), 1)));
        // Timeline 2 began at second 100 from revision 30 of timeline 1, which had reached revision 40 at second 90.
        let restored = catalog(&[full(1, 5, 5), log(1, 40, 90), full(2, 30, 100), log(2, 70, 150)]);
        let line = |target| restored.plan(target, None).map(|plan| plan.line);
        assert_eq!(line(Target::Newest), Ok(2));
        assert_eq!((line(Target::Revision(35)), line(Target::Revision(20))), (Ok(2), Ok(1)));
        assert_eq!((line(Target::Time(Moment(80_000))), line(Target::Time(Moment(100_000)))), (Ok(1), Ok(2)));
        assert_eq!(restored.plan(Target::Revision(35), Some(1)).map(|plan| plan.line), Ok(1));
        assert_eq!(Catalog::default().plan(Target::Newest, None), Err(PlanError::Empty { line: None }));
    }
}
