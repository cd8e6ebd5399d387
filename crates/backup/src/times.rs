//! Finds the entry at which a restore to a time stops, and notices when a wrong clock makes that uncertain.
//!
//! Entries are committed in the order of their indexes. If their times are out of order, a clock was wrong, and the
//! archive does not show which of the two. An uploader that has a second clock archives a [confirmed](Provenance::Confirmed)
//! time or a [range](Provenance::Bounded), which is then right. The other cases arise with a single clock, and in
//! archives of earlier releases:
//!
//! | The archive shows | Result |
//! |---|---|
//! | A range that ends after the target, and a later entry before the target | The range lies before the target |
//! | A range that contains the target | Uncertain |
//! | The first entry after the target is dated after a later entry, or after a later [`ClockStep`] | Uncertain: its clock may have been ahead |
//! | The last entry before the target is dated before an earlier entry | Uncertain: its clock may have been behind |
//! | The full backup includes an entry that is dated after the target | Uncertain |

use crate::chunk::{Header, Provenance};
use crate::layout::LogName;
use crate::records::ClockStep;
use crate::{Catalog, Moment, Plan, Target};

/// Times that are out of order by no more than this many milliseconds do not contradict each other.
const TOLERANCE_MS: u64 = 2000;

/// A period in which the archive has all changes, but not their times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the times of the changes between {earliest} and {latest} were not recorded, or come from a wrong clock, so the \
     state at the target time is unknown. The state before that period is --to-revision={revision}"
)]
pub struct UncertainPeriod {
    pub earliest: Moment,
    pub latest: Moment,
    pub revision: i64,
}

fn is_well_before(time: Moment, other: Moment) -> bool {
    time.0.saturating_add(TOLERANCE_MS) < other.0
}

/// Returns the log objects after a plan's full backup, without those that are dated before that backup. A clock that
/// was years behind would otherwise contradict every earlier time.
fn later_logs(catalog: &Catalog, plan: &Plan) -> impl Iterator<Item = LogName> {
    let full = plan.full.name;
    let logs = catalog.logs(plan.line).iter().map(|log| log.name);
    logs.filter(move |log| log.last > full.index && !is_well_before(log.time, full.time))
}

fn clock_steps<'a>(catalog: &'a Catalog, plan: &Plan) -> &'a [ClockStep] {
    catalog.report(plan.line).map_or(&[], |report| &report.clock_steps)
}

/// Returns whether a clock step contradicts that entry `index` was applied at `time`. It ignores steps to a time before
/// `start`, like [`later_logs`].
fn precedes_step(steps: &[ClockStep], index: u64, time: Moment, start: Moment) -> bool {
    steps.iter().any(|step| {
        step.index >= index && is_well_before(step.time, time) && !is_well_before(step.time, start)
    })
}

/// Returns whether the names show no contradiction that affects the plan's target time.
pub(crate) fn are_names_ordered(catalog: &Catalog, plan: &Plan) -> bool {
    let Target::Time(wanted) = plan.target else { return true };
    let end = plan.end();

    let is_contradicted = later_logs(catalog, plan)
        .any(|log| log.last > end.index && is_well_before(log.time, end.time))
        || precedes_step(clock_steps(catalog, plan), end.index, end.time, plan.full.name.time);
    let is_ahead = end.time > wanted && is_contradicted;

    let mut setback = Setback::default();
    for log in plan.logs.iter().filter(|log| log.name.time <= wanted) {
        setback.include(log.name.time, log.name.time, 0);
    }
    !is_ahead && setback.doubt(wanted).is_none()
}

/// Notices that the times of the included entries have gone backwards, until they have caught up again.
#[derive(Default)]
struct Setback {
    /// The latest time that an included entry is known to follow.
    highest: Moment,
    /// The time of the last included entry.
    last: Moment,
    /// The revision before the times went backwards.
    before_step: Option<i64>,
}

impl Setback {
    /// Adds entries whose first is dated `first`, and whose last follows `last`. `revision` precedes them.
    fn include(&mut self, first: Moment, last: Moment, revision: i64) {
        self.before_step = is_well_before(first, self.highest).then(|| self.before_step.unwrap_or(revision));
        self.highest = self.highest.max(last);
        self.last = last.max(first);
    }

    /// Returns a period if the clock of the last included entry may have been behind, by any amount.
    fn doubt(&self, wanted: Moment) -> Option<UncertainPeriod> {
        let revision = self.before_step?;
        Some(UncertainPeriod {
            earliest: self.highest.min(wanted),
            latest: self.highest.max(wanted),
            revision,
        })
    }
}

/// Follows a replay to a time, chunk by chunk.
pub(crate) struct TimeSearch {
    wanted: Moment,
    start: Moment,
    /// Pairs of an index and a time before which that entry was applied, from the names of the log objects.
    named: Vec<(u64, Moment)>,
    /// The same from the chunks of the current object.
    read: Vec<(u64, Moment)>,
    steps: Vec<ClockStep>,
    /// The last revision that a name dates before the target and that the full backup includes.
    revision_before: Option<i64>,
    setback: Setback,
    /// Whether the last chunk that was looked at has confirmed times.
    pub is_confirmed: bool,
    uncertain: Option<UncertainPeriod>,
}

impl TimeSearch {
    /// Returns `None` unless the plan's target is a time.
    pub fn new(catalog: &Catalog, plan: &Plan) -> Option<Self> {
        let Target::Time(wanted) = plan.target else { return None };
        let earlier = catalog.logs(plan.line).iter().map(|log| log.name);
        let earlier = earlier.filter(|log| log.last <= plan.full.name.index && log.time <= wanted);

        Some(Self {
            wanted,
            start: plan.full.name.time,
            named: later_logs(catalog, plan).map(|log| (log.last, log.time)).collect(),
            read: Vec::new(),
            steps: clock_steps(catalog, plan).to_vec(),
            revision_before: earlier.filter_map(|log| log.revision).max(),
            setback: Setback::default(),
            is_confirmed: false,
            uncertain: None,
        })
    }

    /// Notes the chunks of the next object.
    pub fn read<'a>(&mut self, headers: impl Iterator<Item = &'a Header>) {
        let bounds = headers
            .flat_map(|header| [(header.first(), header.first_time), (header.last.index, header.last_time)]);
        self.read = bounds.filter(|(_, time)| !is_well_before(*time, self.start)).collect();
    }

    /// Returns the earliest time that the archive gives to an entry after this chunk.
    fn earliest_after(&self, header: &Header) -> Option<Moment> {
        let later = self.named.iter().chain(&self.read).filter(|(index, _)| *index > header.last.index);
        later.map(|(_, time)| *time).min()
    }

    /// Checks a chunk of which the database already has the entries up to `applied`, with `revision`.
    pub fn check_applied(&mut self, header: &Header, applied: u64, revision: i64) {
        let time = if header.last.index <= applied { header.last_time } else { header.first_time };
        let latest = header.provenance.earliest(time);
        if header.first() <= applied && is_well_before(self.wanted, latest) {
            let revision = self.revision_before.unwrap_or(revision);
            self.uncertain.get_or_insert(UncertainPeriod { earliest: self.wanted, latest, revision });
        }
    }

    /// Returns a time up to the target before which the whole chunk was applied, if its own times are a range that
    /// ends after the target.
    pub fn narrower_bound(&self, header: &Header) -> Option<Moment> {
        let Provenance::Bounded { earliest } = header.provenance else { return None };
        if header.last_time <= self.wanted {
            return None;
        }
        self.earliest_after(header).filter(|bound| *bound <= self.wanted && !is_well_before(*bound, earliest))
    }

    /// Records that the entries of a chunk were applied up to the one dated `last`. `revision` precedes the chunk.
    pub fn include(&mut self, header: &Header, last: Moment, revision: i64) {
        self.is_confirmed = header.provenance == Provenance::Confirmed;
        self.setback.include(header.first_time.min(last), header.provenance.earliest(last), revision);
        if self.is_confirmed {
            self.setback.before_step = None;
        }
    }

    /// Records that the replay has stopped at `revision`, before the entry of this chunk that is dated `next`.
    pub fn stop(&mut self, header: &Header, next: Moment, revision: i64) {
        if header.provenance == Provenance::Confirmed {
            self.is_confirmed = true;
            return;
        }

        let stated = header.provenance.earliest(next);
        let is_contradicted = self.earliest_after(header).is_some_and(|later| is_well_before(later, stated))
            || precedes_step(&self.steps, header.first(), stated, self.start);
        let earliest = if is_contradicted { self.setback.last.max(self.start) } else { stated };
        if earliest < self.wanted {
            self.uncertain.get_or_insert(UncertainPeriod { earliest, latest: header.last_time, revision });
        }
    }

    /// Returns the period that makes the result uncertain, if there is one.
    pub fn uncertain(&self) -> Option<UncertainPeriod> {
        self.setback.doubt(self.wanted).or(self.uncertain)
    }
}
