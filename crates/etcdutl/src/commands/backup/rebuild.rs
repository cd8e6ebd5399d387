//! Builds the restored database from a restore plan, and decides whether it is the state that was asked for.
//! [`super::rebuild_report`] renders the outcome and the rejections.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backend::BucketId;
use backup::layout::Name;
use backup::observer::{AppliedRevision, Observer, Replayed, UncertainPeriod};
use backup::restore::{Event, Restored, restore_observed};
use backup::{Moment, Plan, Target};
use cli::progress::Progress;
use env::Disk;
use types::RecordKey;

use super::output::Refusal;
use super::target::{Choice, planned_end};
use super::{block_on, rebuild_report};
use crate::failure::Failure;
use crate::files;

/// What a restore produced.
pub struct Outcome {
    pub restored: Restored,
    /// The objects that were used. `None` if the target was reached only with the intact part of a damaged object.
    pub(super) plan: Option<Plan>,
    /// See [`Replayed::earliest_time`].
    pub(super) earliest_time: Option<Moment>,
    pub(super) keys: Keys,
    pub(super) gaps: Vec<Gap>,
    /// See [`Event::Unverified`].
    pub(super) is_unverified: bool,
    /// An imported archive has no times.
    pub(super) is_imported: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Keys {
    Counted(usize),
    /// The outcome is only an estimate. The advice says how to get the keys counted.
    Uncounted {
        advice: &'static str,
    },
}

/// Changes that the restored database may lack.
pub(super) enum Gap {
    /// The log objects after this state turned out to be damaged or missing.
    LostEnd(Restored),
    /// One of [`Choice::gaps`].
    Known(String),
    UncertainTimes(UncertainPeriod),
}

/// Whether a replay has produced the state that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Rejected(Rejection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    DamagedBeforeTarget,
    EndsBeforeTarget,
    /// The newest changes are lost, and `--refuse-gaps` is set.
    LostEnd,
    /// Changes before the target time may be missing, and `--refuse-gaps` is set.
    UncertainTimes(UncertainPeriod),
}

/// Writes the database to `db`.
pub fn rebuild(choice: &Choice, disk: &Arc<dyn Disk>, db: &Path) -> Result<Outcome, Refusal> {
    let (replayed, plan, live_keys) = replay(choice, disk, db)?;
    if let Verdict::Rejected(rejection) = judge(&replayed, choice.plan.target, choice.refuses_gaps) {
        return Err(rebuild_report::refusal(rejection, &replayed.restored));
    }

    let gaps = gaps(choice, &replayed);
    gaps.iter().for_each(rebuild_report::warn_gap);

    let passed_mark = passed_mark(choice, plan.as_ref(), disk, db)?;
    passed_mark.into_iter().for_each(rebuild_report::warn_passed_mark);

    Ok(Outcome {
        restored: replayed.restored,
        plan,
        earliest_time: replayed.earliest_time,
        keys: Keys::Counted(live_keys.map_or_else(|| count_keys(disk, db), Ok)?),
        gaps,
        is_unverified: replayed.is_unverified || passed_mark.is_some(),
        is_imported: choice.is_imported,
    })
}

/// Returns the time of the target's mark, if the database may hold a later run of `etcdutl auth`. That tool adds no log
/// entry, so a full backup with its change can have the mark's index. It needs a root user.
fn passed_mark(
    choice: &Choice,
    plan: Option<&Plan>,
    disk: &Arc<dyn Disk>,
    db: &Path,
) -> Result<Option<Moment>, Failure> {
    let Some((mark, plan)) = choice.mark.as_ref().zip(plan) else { return Ok(None) };
    if plan.full.name.index != mark.index || plan.full.name.time <= mark.time {
        return Ok(None);
    }

    let tx = files::open_to_read(disk.clone(), db, Duration::ZERO)?.read();
    let Some(users) = tx.bucket(BucketId::AuthUsers.name())? else { return Ok(None) };
    Ok(users.get(b"root")?.map(|_| mark.time))
}

/// Also returns [`Outcome::plan`], and the number of keys if the replay has created a revision.
fn replay(
    choice: &Choice,
    disk: &Arc<dyn Disk>,
    db: &Path,
) -> Result<(Replayed, Option<Plan>, Option<usize>), Refusal> {
    let Choice { archive, plan, .. } = choice;
    let total_bytes = plan.full.bytes + plan.logs.iter().map(|log| log.bytes).sum::<u64>();
    let mut reporter = Reporter {
        progress: Progress::start("restoring", total_bytes),
        copied_bytes: 0,
        live_keys: None,
        skipped: Vec::new(),
    };

    let mut catalog = archive.catalog.clone();
    let replayed = block_on(async {
        Ok(restore_observed(&archive.store, &mut catalog, plan.clone(), disk.clone(), db, &mut reporter)
            .await?)
    })?;

    catalog.forget_all(&reporter.skipped);
    let used = if reporter.skipped.is_empty() {
        Some(plan.clone())
    } else {
        catalog.plan(plan.target, Some(plan.line)).ok()
    };
    Ok((replayed, used, reporter.live_keys))
}

/// Shows a restore's progress and warnings, and takes the number of keys from its index.
struct Reporter {
    progress: Progress,
    copied_bytes: u64,
    live_keys: Option<usize>,
    skipped: Vec<Name>,
}

impl Observer for Reporter {
    fn notify(&mut self, event: Event<'_>) {
        match event {
            // `bytes` is the total so far for one full backup. It restarts at 0 if that backup is damaged and the restore
            // falls back to an older one.
            Event::Copied { bytes, .. } => {
                self.progress.advance(bytes.saturating_sub(self.copied_bytes));
                self.copied_bytes = bytes;
            }
            Event::Applied { bytes } => self.progress.advance(bytes),
            Event::Unverified { index } => rebuild_report::warn_unverified(index),
            Event::Damaged { object, error } => {
                rebuild_report::warn_damaged(object, error);
                self.skipped.push(object.clone());
            }
        }
    }

    fn applied(&mut self, AppliedRevision { store, events, .. }: &AppliedRevision<'_>) -> io::Result<()> {
        // A restore with --bump-revision writes a record with an empty key to raise the revision.
        let has_empty_key = store.meta(b"", events.main).is_some();
        self.live_keys = Some(store.live_keys() - usize::from(has_empty_key));
        Ok(())
    }
}

/// Without a target, the newest reachable state is accepted, unless gaps are refused.
fn judge(replayed: &Replayed, target: Target, refuses_gaps: bool) -> Verdict {
    let Restored { revision, is_short, .. } = replayed.restored;
    let missed = match target {
        Target::Newest if is_short && refuses_gaps => Some(Rejection::LostEnd),
        Target::Newest => None,
        Target::Revision(wanted) if revision == wanted => None,
        _ if is_short => Some(Rejection::DamagedBeforeTarget),
        Target::Revision(_) => Some(Rejection::EndsBeforeTarget),
        Target::Time(_) | Target::Index(_) => None,
    };

    let uncertain = replayed.uncertain.filter(|_| refuses_gaps).map(Rejection::UncertainTimes);
    missed.or(uncertain).map_or(Verdict::Accepted, Verdict::Rejected)
}

fn gaps(choice: &Choice, replayed: &Replayed) -> Vec<Gap> {
    let mut gaps = known_gaps(choice);
    gaps.extend(replayed.uncertain.map(Gap::UncertainTimes));

    // If the replay has reached the end of its plan, another gap already explains why it ends there.
    let restored = replayed.restored;
    let is_explained = !gaps.is_empty() && restored.index >= planned_end(&choice.plan).index;
    if restored.is_short && !is_explained {
        gaps.insert(0, Gap::LostEnd(restored));
    }
    gaps
}

fn known_gaps(choice: &Choice) -> Vec<Gap> {
    choice.gaps.iter().cloned().map(Gap::Known).collect()
}

/// The number of keys that exist at the newest revision.
fn count_keys(disk: &Arc<dyn Disk>, db: &Path) -> Result<usize, Failure> {
    let tx = files::open_to_read(disk.clone(), db, Duration::ZERO)?.read();
    let Some(records) = tx.bucket(BucketId::Key.name())? else { return Ok(0) };

    let mut live = HashSet::new();
    for record in records.iter() {
        let (revision, value) = record?;
        let is_deleted = RecordKey::decode(revision).map_err(Failure::error)?.tombstone;
        let key = mvcc::record::key_of(value.data().unwrap_or_default()).map_err(Failure::error)?;

        // A restore with --bump-revision writes a record with an empty key to raise the revision.
        if is_deleted {
            live.remove(key);
        } else if !key.is_empty() {
            live.insert(key);
        }
    }
    Ok(live.len())
}

impl Outcome {
    /// Estimates the outcome from object names, without restoring. The estimated point is an upper bound, because the
    /// target may lie inside the last log object.
    pub fn estimate(choice: &Choice, advice: &'static str) -> Self {
        let plan = &choice.plan;
        let end = planned_end(plan);
        let revision =
            plan.logs.iter().rev().find_map(|log| log.name.revision).unwrap_or(plan.full.name.revision);

        let mut restored =
            Restored { line: plan.line, index: end.index, revision, time: end.time, is_short: false };
        match plan.target {
            Target::Newest => {}
            Target::Revision(revision) => restored.revision = revision,
            Target::Time(time) => restored.time = time.min(end.time),
            Target::Index(index) => restored.index = index,
        }

        Self {
            restored,
            plan: Some(plan.clone()),
            earliest_time: None,
            keys: Keys::Uncounted { advice },
            gaps: known_gaps(choice),
            is_unverified: false,
            is_imported: choice.is_imported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Rejection::{DamagedBeforeTarget, EndsBeforeTarget, LostEnd, UncertainTimes};
    use super::Verdict::{Accepted, Rejected};
    use super::*;

    #[test]
    fn every_combination_of_target_damage_and_refused_gaps_has_its_verdict() {
        const DAMAGED: Verdict = Rejected(DamagedBeforeTarget);
        const ENDS: Verdict = Rejected(EndsBeforeTarget);
        let period = UncertainPeriod { earliest: Moment(1), latest: Moment(2), revision: 6 };

        // The replay reaches revision 7. The columns: complete, short, and both again with --refuse-gaps.
        let table = [
            (Target::Newest, [Accepted, Accepted, Accepted, Rejected(LostEnd)]),
            (Target::Revision(7), [Accepted; 4]),
            (Target::Revision(8), [ENDS, DAMAGED, ENDS, DAMAGED]),
            (Target::Time(Moment(3)), [Accepted, DAMAGED, Accepted, DAMAGED]),
            (Target::Index(9), [Accepted, DAMAGED, Accepted, DAMAGED]),
        ];

        for (target, row) in table {
            for (column, expected) in row.into_iter().enumerate() {
                let is_short = column % 2 == 1;
                let refuses_gaps = column >= 2;
                let restored = Restored { line: 1, index: 9, revision: 7, time: Moment(3), is_short };
                let check = |uncertain| {
                    judge(
                        &Replayed { restored, is_unverified: false, uncertain, earliest_time: None },
                        target,
                        refuses_gaps,
                    )
                };
                assert_eq!(check(None), expected, "{target:?}, column {column}");

                let is_refused = refuses_gaps && expected == Accepted;
                let expected = if is_refused { Rejected(UncertainTimes(period)) } else { expected };
                assert_eq!(check(Some(period)), expected, "{target:?}, column {column}, uncertain times");
            }
        }
    }
}
