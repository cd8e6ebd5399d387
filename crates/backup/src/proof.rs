//! Decides whether an archive proves a restore point. Every command that restores, offers or verifies a point asks
//! [`prove`], with the evidence that it has read.
//!
//! A proof is an unbroken chain of log entries from a full backup to the target. That an object was not found is no
//! evidence that the archive ends there, so each kind of target needs something more:
//!
//! | Target | Also needs |
//! |---|---|
//! | A revision or a mark | Nothing |
//! | A time | An entry after that time, or the uploader's word that there was none. The [times](crate::times) around it must agree |
//! | The latest state | No sign of [later changes](Catalog::later_changes) |

use std::fmt;

use crate::catalog::Point;
use crate::gap::Gap;
use crate::observer::{Replayed, UNVERIFIED};
use crate::plan::describe_point;
use crate::times::{self, UncertainPeriod};
use crate::{Catalog, Moment, Plan, Target};

/// A target time may be this many milliseconds after the end of an archive that has stopped growing. The result is then
/// as precise as any restore to a time.
const USUAL_LOSS_MS: u64 = 2000;

/// What the caller has read. It must have at least one of the two.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// The listing from which the plan was made.
    pub catalog: Option<&'a Catalog>,
    /// The result of executing the plan.
    pub replayed: Option<&'a Replayed>,
}

impl<'a> Evidence<'a> {
    /// The evidence before any log object is read.
    pub fn listed(catalog: &'a Catalog) -> Self {
        Self { catalog: Some(catalog), replayed: None }
    }
}

/// A restore point that the evidence proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// For the latest state: it has every change that was committed before this time.
    pub complete_until: Option<Moment>,
    pub unchecked: Vec<Unchecked>,
}

/// A check for which the archive has no evidence, for example because an earlier release wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unchecked {
    #[error("the archive has no record of the last upload, so a missing end would not be noticed")]
    End,
    #[error(
        "{0} of the archive's marks cannot be read, so a later change that only they record would not be noticed"
    )]
    Marks(usize),
    #[error("no second clock confirms the times in this part of the archive")]
    Clock,
    #[error(
        "the only usable full backup was taken after the mark, so it includes any run of etcdutl auth in between"
    )]
    OfflineChange,
}

/// A restore point that the evidence does not prove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unproven {
    pub line: u64,
    /// The point at which the chain ends.
    pub reached: Point,
    pub cause: Cause,
}

/// Why a restore point is not proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The archive knows of changes after the end of the chain, and the target may include them.
    LaterChanges(Gap),
    /// The replay found that objects of the chain are damaged or missing.
    Damaged,
    /// The chain ends before the target revision.
    EndsBeforeRevision,
    /// The archive is known to be complete only until a time before the target.
    EndsBeforeTime {
        until: Moment,
        wanted: Moment,
    },
    /// The object names around the target time are out of order. Only a replay can tell which of them is right.
    UnorderedTimes,
    UncertainTimes(UncertainPeriod),
    /// See [`Replayed::is_unverified`]. It is reported only if there is no other cause.
    Unverified,
}

/// Returns the proof that `plan` restores exactly its target.
///
/// # Errors
/// The evidence does not prove that.
pub fn prove(plan: &Plan, evidence: Evidence<'_>) -> Result<Proof, Box<Unproven>> {
    let Evidence { catalog, replayed } = evidence;
    assert!(catalog.is_some() || replayed.is_some(), "a proof needs evidence");

    let reached = replayed.map_or_else(|| plan.end(), |replayed| replayed.restored.point());
    let cause = missing_changes(plan, reached, evidence).or_else(|| doubt(plan, evidence));
    if let Some(cause) = cause {
        return Err(Box::new(Unproven { line: plan.line, reached, cause }));
    }

    let mut proof = Proof { complete_until: None, unchecked: Vec::new() };
    match (plan.target, catalog, replayed) {
        (Target::Newest, Some(catalog), _) if !replayed.is_some_and(|replayed| replayed.is_imported) => {
            let until = catalog.complete_until(plan.line);
            proof.unchecked.extend(until.is_none().then_some(Unchecked::End));
            if !catalog.unread_marks.is_empty() {
                proof.unchecked.push(Unchecked::Marks(catalog.unread_marks.len()));
            }

            // The time of the last entry counts too, because the uploader renews its record only now and then. That of a
            // full backup does not, because a member that is cut off takes it without the latest writes.
            let until = until.filter(|until| *until > Moment::default());
            let earliest = replayed.and_then(|replayed| replayed.earliest_time).unwrap_or(reached.time);
            proof.complete_until = until.max((until.is_none() || !plan.logs.is_empty()).then_some(earliest));
        }
        (Target::Time(_), _, Some(replayed)) if !replayed.is_time_confirmed => {
            proof.unchecked.push(Unchecked::Clock);
        }
        _ => {}
    }
    Ok(proof)
}

/// Returns why a chain that ends at `reached` may lack changes that the target includes.
fn missing_changes(
    plan: &Plan,
    reached: Point,
    Evidence { catalog, replayed }: Evidence<'_>,
) -> Option<Cause> {
    let is_short = replayed.is_some_and(|replayed| replayed.restored.is_short);
    let later_changes = || catalog?.later_changes(plan.line).filter(|gap| gap.starts_by(reached.index));

    match plan.target {
        // Without a replay, planning has shown that the chain reaches these two.
        Target::Revision(_) | Target::Index(_) if replayed.is_none() => None,
        Target::Revision(wanted) if reached.revision == Some(wanted) => None,
        Target::Revision(_) if !is_short => Some(Cause::EndsBeforeRevision),
        Target::Revision(_) => Some(Cause::Damaged),
        Target::Index(wanted) => (is_short || reached.index != wanted).then_some(Cause::Damaged),
        Target::Newest => later_changes().map(Cause::LaterChanges).or(is_short.then_some(Cause::Damaged)),
        Target::Time(wanted) => {
            let has_later_entry =
                replayed.map_or(reached.time > wanted, |replayed| replayed.has_passed_target);
            if has_later_entry {
                return None;
            }
            if is_short {
                return Some(Cause::Damaged);
            }

            let catalog = catalog?;
            let until = catalog.quiet_until(plan.line, reached.index);
            if until > Some(wanted) {
                return None;
            }
            let until = until.map_or(reached.time, |until| until.max(reached.time));
            let is_usual_loss =
                catalog.has_stopped_growing && wanted.0 <= until.0.saturating_add(USUAL_LOSS_MS);
            let ends_early = (!is_usual_loss).then_some(Cause::EndsBeforeTime { until, wanted });
            later_changes().map(Cause::LaterChanges).or(ends_early)
        }
    }
}

/// Returns why a whole chain may still give another state than the target.
fn doubt(plan: &Plan, Evidence { catalog, replayed }: Evidence<'_>) -> Option<Cause> {
    match replayed {
        Some(Replayed { uncertain: Some(period), .. }) => Some(Cause::UncertainTimes(*period)),
        Some(replayed) => replayed.is_unverified.then_some(Cause::Unverified),
        None => (!times::are_names_ordered(catalog?, plan)).then_some(Cause::UnorderedTimes),
    }
}

impl Unproven {
    /// Returns the revision of the nearest point that can be restored, unless only a replay can tell it.
    pub fn nearest_revision(&self) -> Option<i64> {
        match self.cause {
            Cause::UncertainTimes(period) => Some(period.revision),
            Cause::UnorderedTimes => None,
            _ => self.reached.revision,
        }
    }
}

impl fmt::Display for Unproven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, reached, cause } = self;
        let reached = describe_point(reached);
        match cause {
            Cause::LaterChanges(gap) => gap.fmt(f),
            Cause::Damaged => {
                write!(f, "the changes after {reached} are lost, because objects are damaged or missing")
            }
            Cause::EndsBeforeRevision => write!(f, "timeline {line} ends before the target, with {reached}"),
            Cause::EndsBeforeTime { until, wanted } => write!(
                f,
                "timeline {line} ends at {until}, so changes between then and {wanted} may be missing"
            ),
            Cause::UnorderedTimes => f.write_str(
                "the times in the archive are out of order around the target, because a clock was wrong. Select the \
                 point with --to-revision",
            ),
            Cause::UncertainTimes(period) => period.fmt(f),
            Cause::Unverified => f.write_str(UNVERIFIED),
        }
    }
}

impl std::error::Error for Unproven {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::archive;
    use crate::layout::Name;
    use crate::records::{Mark, Renewal, Report, Shipper, Unarchived};
    use crate::restore::Restored;

    /// Entry `n` has revision `n`, and is applied at second `n`. The chain ends with entry 20.
    fn chain(record: Option<Renewal>) -> Catalog {
        let mut catalog = archive(&[10], &[(0, 11, 15), (0, 16, 20)]);
        catalog.claims.extend(record.map(|record| (1, Some(record))));
        catalog
    }

    fn record(shipped: u64, until_second: u64, report: Report) -> Renewal {
        let shipper =
            Shipper { shipped, until: Moment(until_second * 1000), hears: true, ..Shipper::default() };
        Renewal { shipper, report: Some(report), ..Renewal::default() }
    }

    fn verdict(catalog: &Catalog, target: Target) -> Result<Proof, String> {
        let plan = catalog.plan(target, None).unwrap();
        prove(&plan, Evidence::listed(catalog)).map_err(|unproven| unproven.to_string())
    }

    #[test]
    fn any_sign_of_later_changes_refuses_the_latest_state() {
        let error = |text: &str| Report { errors: vec![text.to_owned()], ..Report::default() };
        let behind = Report { unarchived: Some(Unarchived { index: 54, revision: 50 }), ..Report::default() };
        let mut marked = chain(Some(record(20, 20, Report::default())));
        marked.newest_marks.insert(1, Mark { line: 1, index: 21, revision: 21, time: Moment(0) });
        let mut unreadable = chain(None);
        unreadable.claims.insert(1, None);

        for (catalog, expected) in [
            (archive(&[10], &[(0, 11, 20), (0, 25, 30)]), "log entry 21 is missing"),
            (chain(Some(record(21, 21, Report::default()))), "reached log entry 21"),
            (chain(Some(record(20, 20, behind))), "reached revision 50"),
            (chain(Some(record(20, 20, error("s3://b: cannot write log/0/x.log: 413")))), "failed to upload"),
            (chain(Some(record(15, 15, error("uploads are more than 60 seconds late")))), "failed to upload"),
            (marked, "has a mark at revision 21"),
            (unreadable, "cannot be read"),
        ] {
            let refusal = verdict(&catalog, Target::Newest).unwrap_err();
            assert!(refusal.contains(expected) && refusal.contains("after revision 20"), "{refusal}");
            assert!(verdict(&catalog, Target::Revision(20)).is_ok(), "{expected}");
            assert!(verdict(&catalog, Target::Time(Moment(17_000))).is_ok(), "{expected}");
        }
    }

    #[test]
    fn the_latest_state_is_proven_up_to_a_time() {
        let error = |text: &str| Report { errors: vec![text.to_owned()], ..Report::default() };
        let caught_up =
            Report { unarchived: Some(Unarchived { index: 20, revision: 20 }), ..Report::default() };

        for (case, record, second) in [
            ("idle", Some(record(20, 90, Report::default())), 90),
            ("killed between two renewals", Some(record(12, 12, Report::default())), 20),
            ("caught up after the renewal", Some(record(15, 15, caught_up)), 20),
            ("recovered after the renewal", Some(record(15, 15, error("cannot write log/0/x.log"))), 20),
            ("pruning fails", Some(record(20, 30, error("cannot delete log/0/x.log"))), 30),
            ("no record", None, 20),
        ] {
            let unchecked = Vec::from_iter(record.is_none().then_some(Unchecked::End));
            let expected = Proof { complete_until: Some(Moment(second * 1000)), unchecked };
            assert_eq!(verdict(&chain(record), Target::Newest), Ok(expected), "{case}");
        }
    }

    #[test]
    fn a_time_after_the_last_entry_needs_a_confirmation() {
        let is_proven =
            |catalog: &Catalog, second: u64| verdict(catalog, Target::Time(Moment(second * 1000))).is_ok();
        let idle = chain(Some(record(20, 30, Report::default())));
        assert!(is_proven(&idle, 29) && !is_proven(&idle, 30));
        let mut lost = idle.clone();
        lost.has_stopped_growing = true;
        assert!(is_proven(&lost, 32) && !is_proven(&lost, 33));
        assert!(!is_proven(&chain(Some(record(25, 30, Report::default()))), 22), "the end was deleted");

        // A later full backup of the same entry confirms it too, unless its member may have been cut off.
        let names =
            ["full/19700101T000010.000Z-r5-i9-l1.db.zst", "full/19700101T000020.000Z-r5-i9-l1.db.zst"];
        let mut catalog = Catalog::new(names.map(|name| (Name::parse(name).unwrap().to_string(), 1)));
        assert!(is_proven(&catalog, 15) && !is_proven(&catalog, 25));
        for hears in [true, false] {
            let mut record = record(9, 11, Report::default());
            record.shipper.hears = hears;
            catalog.claims.insert(1, Some(record));
            assert_eq!(is_proven(&catalog, 15), hears);
        }
    }

    #[test]
    fn a_replay_must_reach_its_target() {
        use Cause::{Damaged, EndsBeforeRevision};
        let catalog = chain(None);
        let period = UncertainPeriod { earliest: Moment(1), latest: Moment(2), revision: 6 };

        // The replay reaches entry 17. The columns: it is complete, and it is short.
        for (target, row) in [
            (Target::Newest, [None, Some(Damaged)]),
            (Target::Revision(17), [None, None]),
            (Target::Revision(18), [Some(EndsBeforeRevision), Some(Damaged)]),
            (Target::Time(Moment(17_500)), [None, Some(Damaged)]),
            (Target::Index(17), [None, Some(Damaged)]),
            (Target::Index(18), [Some(Damaged), Some(Damaged)]),
        ] {
            let plan = catalog.plan(target, None).unwrap();
            for (is_short, expected) in [false, true].into_iter().zip(row) {
                let restored = Restored { line: 1, index: 17, revision: 17, time: Moment(17_000), is_short };
                let cause = |uncertain, is_unverified| {
                    let replayed = Replayed { uncertain, is_unverified, ..Replayed::exact(restored) };
                    let evidence = Evidence { catalog: Some(&catalog), replayed: Some(&replayed) };
                    prove(&plan, evidence).err().map(|unproven| unproven.cause)
                };

                assert_eq!(cause(None, false), expected, "{target:?}");
                assert_eq!(cause(None, true), expected.or(Some(Cause::Unverified)), "{target:?}");
                assert_eq!(cause(Some(period), true), expected.or(Some(Cause::UncertainTimes(period))));
            }
        }
    }
}
