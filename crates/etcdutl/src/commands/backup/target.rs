//! Turns the flags of a restore into a plan: the target, the timeline, and the known gaps.

use std::time::{Duration, Instant};

use backup::catalog::Point;
use backup::claim;
use backup::gap::{Extent, Gap, missing_tail};
use backup::layout::{MarkName, Name};
use backup::records::{self, Mark};
use backup::store::Store;
use backup::timeline::ChoiceError;
use backup::{Moment, Plan, Target};
use cli::Flags;

use super::archive::Archive;
use super::output::{Reason, Refusal};
use super::{named_timeline, now, shown};
use crate::failure::Failure;
use crate::log;

/// How far `--to-time` may lie in the future, in milliseconds. The user may have read the time from a clock that is
/// ahead of this machine's.
const CLOCK_TOLERANCE: u64 = 60_000;
/// How far `--to-time` may be after the end of the archive, in milliseconds: the default backup interval plus two seconds. A
/// healthy backup can be that far behind when its cluster is lost.
const END_TOLERANCE: u64 = 3000;
/// The longest time that a restore waits for the archive to reach `--to-time`, while a member is active but the
/// archive's end time does not advance.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(300);
/// The environment variable that sets the default of `--refuse-gaps`. Older releases ignore the variable but would
/// reject the flag, so callers can set the variable for any release.
const REFUSE_GAPS: &str = "ETCDUTL_REFUSE_GAPS";

/// The restore target as given by the flags.
pub struct Wanted {
    point: WantedPoint,
    timeline: Option<u64>,
    refuses_gaps: bool,
    /// `--kubernetes` needs the highest revision of all timelines.
    needs_all_ends: bool,
}

enum WantedPoint {
    Target(Target),
    Mark(MarkName),
}

/// A planned restore.
pub struct Choice {
    pub archive: Archive,
    pub plan: Plan,
    /// Whether the archive is known to have every change up to the time given with `--to-time`.
    pub is_complete: bool,
    /// The gaps that are known before any log object is read.
    pub gaps: Vec<String>,
    /// Whether changes after the last restorable point are known to be lost.
    pub has_lost_end: bool,
    /// Whether `--refuse-gaps` is set.
    pub refuses_gaps: bool,
    /// An imported archive has no times.
    pub is_imported: bool,
    /// The mark, if the target is one.
    pub mark: Option<Mark>,
}

/// Describes where an archive ends, if it ends before the time given with `--to-time`.
#[derive(Clone, Copy)]
struct EarlyEnd {
    /// Every change up to this time can be restored.
    time: Moment,
    /// Whether later changes are known to have been made.
    has_lost_changes: bool,
}

impl EarlyEnd {
    /// Returns whether it is worth waiting longer for the archive's end time to advance. `previous` is the end time
    /// before the last wait, and `is_shipped` is whether a member was uploading during that wait.
    fn may_advance(self, previous: Option<Moment>, is_shipped: bool, waited: Duration) -> bool {
        previous < Some(self.time) || (is_shipped && !self.has_lost_changes && waited < CONFIRMATION_TIMEOUT)
    }
}

impl Choice {
    /// Returns where the archive ends if it may not reach `--to-time`. Returns `None` if the target is not a time, or
    /// if the archive is known to reach that time.
    async fn early_end(&self) -> Result<Option<EarlyEnd>, Refusal> {
        let (store, catalog, plan) = (&self.archive.store, &self.archive.catalog, &self.plan);
        if !matches!(plan.target, Target::Time(_)) {
            return Ok(None);
        }
        let time = planned_end(plan).time;
        if plan.uploaded_beyond(store, catalog).await?.is_some() {
            return Ok(Some(EarlyEnd { time, has_lost_changes: true }));
        }
        let time =
            claim::stored_until(store, catalog, plan.line).await?.map_or(time, |until| until.max(time));
        Ok((!self.is_complete).then_some(EarlyEnd { time, has_lost_changes: false }))
    }

    /// With `--refuse-gaps`, refuses to restore the newest state if later changes are known to be lost.
    fn check_lost_end(&self) -> Result<(), Refusal> {
        if !(self.refuses_gaps && self.has_lost_end && self.plan.target == Target::Newest) {
            return Ok(());
        }
        let end = planned_end(&self.plan);
        let flag = match end.revision {
            Some(revision) => format!("--to-revision={revision}"),
            None => "--refuse-gaps=false".to_owned(),
        };
        Err(Reason::Gap.with(format!(
            "the changes after {} are lost, because objects are damaged or missing. To restore the data up to that \
             point anyway, pass --timeline={} and {flag}",
            shown(&end),
            self.plan.line
        )))
    }

    /// Refuses to restore a state that may be older than the time that was asked for.
    fn check_end(&self, end: EarlyEnd) -> Result<(), Refusal> {
        let Target::Time(wanted) = self.plan.target else { return Ok(()) };
        if !self.refuses_gaps && !end.has_lost_changes && wanted.0 <= end.time.0.saturating_add(END_TOLERANCE)
        {
            return Ok(());
        }
        let timeline = self.plan.line;
        let time = end.time;
        let (reason, state) = match end.has_lost_changes {
            true => (Reason::Gap, "are"),
            false => (Reason::TooNew, "may be"),
        };
        let flag = match planned_end(&self.plan).revision {
            Some(revision) => format!("--to-revision={revision}"),
            None => "no --to-time".to_owned(),
        };
        Err(reason.with(format!(
            "timeline {timeline} ends at {time}, so changes between then and --to-time {wanted} {state} missing. To restore the last \
             archived state anyway, pass --timeline={timeline} and {flag}"
        )))
    }
}

/// The end of the last object that a plan reads.
pub fn planned_end(plan: &Plan) -> Point {
    plan.logs.last().map_or(plan.full.name.point(), |log| log.name.point())
}

impl Wanted {
    pub fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        let refuses_gaps = match flags.is_given("refuse-gaps") {
            true => flags.bool("refuse-gaps"),
            false => match std::env::var(REFUSE_GAPS).unwrap_or_default().trim() {
                "" => false,
                value => gotext::parse_bool(value).ok_or_else(|| {
                    Failure::arguments(format!("{REFUSE_GAPS} must be true or false, not {value:?}"))
                })?,
            },
        };
        Ok(Self {
            point: WantedPoint::from_flags(flags)?,
            timeline: named_timeline(flags)?,
            refuses_gaps,
            needs_all_ends: flags.bool("kubernetes"),
        })
    }

    /// Plans the restore. If the archive ends before `--to-time`, this waits as long as a running member may still
    /// extend the archive. The wait is needed because an idle cluster confirms that nothing has changed only every 30
    /// seconds, or less often with a long backup interval.
    pub async fn choose(&self, store: Store) -> Result<Choice, Refusal> {
        let (started, mut previous_end, mut is_shipped) = (Instant::now(), None, false);
        let choice = loop {
            let choice = self.choose_now(store.clone()).await?;
            let Some(end) = choice.early_end().await? else { break choice };
            if !end.may_advance(previous_end.replace(end.time), is_shipped, started.elapsed()) {
                choice.check_end(end)?;
                break choice;
            }
            let timeline = choice.plan.line;
            is_shipped = claim::is_any_shipped(&store, &choice.archive.catalog, timeline..=timeline).await?;
        };
        choice.check_lost_end()?;
        if let Some(unaccepted) = choice.archive.timelines.check(choice.plan.line) {
            log::warn(
                "restoring a timeline that is not accepted",
                &[("reason", unaccepted.to_string().into())],
            );
        }
        Ok(choice)
    }

    /// Lists a large archive only around the target, unless that leaves any doubt.
    async fn choose_now(&self, store: Store) -> Result<Choice, Refusal> {
        let (target, timeline) = match &self.point {
            WantedPoint::Target(target) => (*target, self.timeline),
            WantedPoint::Mark(name) => {
                let record = store.find_object(&Name::Mark(name.clone())).await?.unwrap_or_default();
                records::read(&record)
                    .map_or((Target::Newest, None), |mark: Mark| (Target::Index(mark.index), Some(mark.line)))
            }
        };
        let catalog = store.survey_for(target, timeline).await?;
        let is_whole = !catalog.is_abridged();
        let has_ends =
            !self.needs_all_ends || catalog.restorable_lines().all(|timeline| catalog.lists_end_of(timeline));

        let chosen = self.choose_in(Archive::with_catalog(store.clone(), catalog).await?).await;
        let is_certain = |choice: &Choice| {
            has_ends
                && !choice.has_lost_end
                && choice.archive.catalog.unexpected_gaps().is_empty()
                && choice.archive.catalog.lists_logs_after(&choice.plan.full.name)
        };
        if is_whole || chosen.as_ref().is_ok_and(is_certain) {
            return chosen;
        }
        self.choose_in(Archive::read(store).await?).await
    }

    async fn choose_in(&self, archive: Archive) -> Result<Choice, Refusal> {
        archive.require_data()?;
        self.timeline.map_or(Ok(()), |timeline| archive.require_timeline(timeline))?;
        let (target, timeline, mark) = match &self.point {
            WantedPoint::Target(target) => (*target, self.timeline, None),
            WantedPoint::Mark(name) => {
                let mark = self.find_mark(&archive, name).await?;
                (Target::Index(mark.index), Some(mark.line), Some(mark))
            }
        };
        let is_imported = records::is_imported(&archive.store, &archive.catalog).await?;
        if is_imported && matches!(target, Target::Time(_)) {
            return Err(Reason::InvalidArgument
                .with("an imported archive has no times: pass --to-revision instead of --to-time"));
        }

        check_past(&archive, target)?;
        let plan = plan(&archive, target, timeline)?;
        let is_complete = plan.is_complete(&archive.store, &archive.catalog).await?;
        let gaps = find_gaps(&archive, &plan).await?;
        let has_lost_end = gaps.iter().any(|gap| match gap.extent {
            Extent::Between { .. } => false,
            Extent::Unreachable { .. } | Extent::Tail { .. } => true,
            Extent::NoFullBackup { .. } => self.timeline.is_none() && gap.line > plan.line,
        });
        let mut gaps: Vec<String> = gaps.iter().map(ToString::to_string).collect();
        if !is_complete {
            let last = planned_end(&plan).time;
            gaps.push(format!(
                "the archive ends at {last}, so changes between then and --to-time may be missing"
            ));
        }
        Ok(Choice {
            archive,
            plan,
            is_complete,
            gaps,
            has_lost_end,
            refuses_gaps: self.refuses_gaps,
            is_imported,
            mark,
        })
    }

    async fn find_mark(&self, archive: &Archive, name: &MarkName) -> Result<Mark, Refusal> {
        let store = &archive.store;
        if !archive.catalog.marks.contains(name) {
            let text = format!(
                "{}: there is no mark {name}: `etcdutl backup show` lists the existing marks",
                store.url()
            );
            return Err(Reason::NoSuchMark.with(text));
        }
        let mark = records::read(&store.get(&Name::Mark(name.clone())).await?);
        let mark: Mark = mark.map_err(|error| Reason::Damaged.with(format!("mark {name}: {error}")))?;
        let context = format!("mark {name} is on timeline {}", mark.line);
        match (self.timeline, archive.timelines.check(mark.line)) {
            (Some(timeline), _) if timeline != mark.line => {
                Err(Reason::NoSuchMark.with(format!("{context}, not on timeline {timeline}")))
            }
            (None, Some(unaccepted)) => {
                Err(archive.refuse(Reason::UnacceptedTimeline, format!("{context}, and {unaccepted}")))
            }
            _ => Ok(mark),
        }
    }
}

impl WantedPoint {
    fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        const POINTS: [&str; 3] = ["to-revision", "to-time", "to-mark"];
        let given: Vec<_> = POINTS.into_iter().filter(|name| flags.is_given(name)).collect();
        let target = match given[..] {
            [] => Target::Newest,
            ["to-revision"] => match i64::try_from(flags.uint("to-revision")) {
                Ok(revision) if revision > 0 => Target::Revision(revision),
                _ => return Err(Failure::arguments("--to-revision: the revision must be at least 1")),
            },
            ["to-time"] => {
                let text = flags.text("to-time");
                let wrong = |error| Failure::arguments(format!("--to-time {error}"));
                let time = Moment(cli::time::millis(&text).map_err(wrong)?);

                if cli::time::is_relative(&text) && has_several_members(&flags.text("initial-cluster")) {
                    return Err(wrong(format!(
                        "{text}: each member would be restored to a different time. Pass --to-time {time} on all members"
                    )));
                }
                Target::Time(time)
            }
            ["to-mark"] => {
                let text = flags.text("to-mark");
                let wrong = || Failure::arguments(format!("{text:?}: not a valid mark name"));
                return MarkName::new(&text).map(Self::Mark).ok_or_else(wrong);
            }
            _ => {
                let text = format!("--{} are mutually exclusive: choose one", given.join(", --"));
                return Err(Failure::arguments(text));
            }
        };
        Ok(Self::Target(target))
    }
}

fn has_several_members(initial_cluster: &str) -> bool {
    let mut names = initial_cluster.split(',').map(|member| member.split('=').next());
    let first = names.next();
    names.any(|name| Some(name) != first)
}

/// Refuses a time in the future. Such a time usually comes from a wrong time zone, and restoring to it would include
/// the change that the user wants to undo.
fn check_past(archive: &Archive, target: Target) -> Result<(), Refusal> {
    let Target::Time(time) = target else { return Ok(()) };
    // Compare with the newest timestamp in the archive too, because this machine's clock may be behind the members'
    // clocks.
    let stored = archive.catalog.all_logs().iter().map(|log| log.name.time);
    let stored = stored.chain(archive.catalog.all_fulls().iter().map(|full| full.name.time));
    if time.0 <= stored.fold(now(), Moment::max).0.saturating_add(CLOCK_TOLERANCE) {
        return Ok(());
    }
    Err(Reason::FutureTime.with(format!(
        "--to-time {time} is in the future; it is {} now. Check the time zone, or omit --to-time to restore the newest state",
        now()
    )))
}

fn plan(archive: &Archive, target: Target, timeline: Option<u64>) -> Result<Plan, Refusal> {
    let planned = match timeline {
        Some(_) => archive.catalog.plan(target, timeline).map_err(ChoiceError::Plan),
        None => archive.timelines.plan(&archive.catalog, target),
    };
    planned.map_err(|error| match error {
        ChoiceError::Unaccepted(_) => archive.refuse(Reason::UnacceptedTimeline, error),
        ChoiceError::Plan(error) if archive.catalog.restorable_lines().count() > 1 => {
            archive.refuse(Reason::of_plan(&error), error)
        }
        ChoiceError::Plan(error) => Reason::of_plan(&error).with(error),
    })
}

async fn find_gaps(archive: &Archive, plan: &Plan) -> Result<Vec<Gap>, Refusal> {
    let (store, catalog) = (&archive.store, &archive.catalog);
    let mut gaps = catalog.gaps(plan.line);
    // Leave out the gaps that retention explains. The exception is a gap that no full backup follows: it makes the
    // timeline's last changes unrestorable, so it is always reported.
    gaps.retain(|gap| !gap.is_expected || matches!(gap.extent, Extent::Unreachable { .. }));
    // Also report timelines that have no full backup. They cannot be restored, so the choice of the timeline skipped
    // them, and the user should know that.
    gaps.extend(
        catalog.unexpected_gaps().into_iter().filter(|gap| matches!(gap.extent, Extent::NoFullBackup { .. })),
    );
    gaps.extend(missing_tail(store, catalog, plan.line).await?);
    Ok(gaps)
}

#[cfg(test)]
mod tests {
    use super::super::block_on;
    use super::*;

    #[test]
    fn a_lost_end_is_refused_before_anything_is_restored() {
        let refusal = |target, refuses_gaps| {
            let chosen = block_on(async {
                let store = Store::in_memory();
                for path in [
                    "full/20261220T072503.123Z-r5-i9-l1.db.zst",
                    "log/0/20261220T072603.123Z-r8-i10-14-l1.log",
                    "log/0/20261220T072803.123Z-r18-i20-24-l1.log",
                ] {
                    store.put(&Name::parse(path).unwrap(), "unread".into()).await.unwrap();
                }
                Wanted {
                    point: WantedPoint::Target(target),
                    timeline: Some(1),
                    refuses_gaps,
                    needs_all_ends: false,
                }
                .choose(store)
                .await
            });
            chosen.err().map(|refusal| refusal.reason)
        };
        assert_eq!(refusal(Target::Newest, true), Some(Reason::Gap));
        assert_eq!(refusal(Target::Newest, false), None);
        assert_eq!(refusal(Target::Revision(8), true), None);
    }

    #[test]
    fn the_wait_continues_while_a_member_is_active() {
        let end = EarlyEnd { time: Moment(5), has_lost_changes: false };
        assert!(end.may_advance(None, false, Duration::ZERO));
        assert!(end.may_advance(Some(end.time), true, Duration::ZERO));
        assert!(!end.may_advance(Some(end.time), false, Duration::ZERO));
        assert!(!end.may_advance(Some(end.time), true, CONFIRMATION_TIMEOUT));
        let lost = EarlyEnd { has_lost_changes: true, ..end };
        assert!(!lost.may_advance(Some(end.time), true, Duration::ZERO));
    }
}
