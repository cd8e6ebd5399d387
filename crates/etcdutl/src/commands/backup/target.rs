//! Turns the flags of a restore into a plan: the target, the timeline, and the known gaps. It refuses a target that the
//! listing alone shows to be unproven.

use std::time::{Duration, Instant};

use backup::gap::{Extent, Gap, Sign, survey_after_uploads};
use backup::layout::MarkName;
use backup::proof::{Cause, Evidence, Unproven, prove};
use backup::records::{self, Mark};
use backup::store::Store;
use backup::timeline::ChoiceError;
use backup::{Moment, Plan, Target, claim};
use cli::Flags;

use super::archive::Archive;
use super::output::{Reason, Refusal};
use super::refusal::{Terms, command_without_point};
use super::{named_timeline, now};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::log;

/// How far `--to-time` may lie in the future, in milliseconds. The user may have read the time from a clock that is
/// ahead of this machine's.
const CLOCK_TOLERANCE: u64 = 60_000;
/// The longest time that a restore waits for the archive to reach its target, while a member is active but the
/// archive does not grow.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(300);
/// The environment variable that sets the default of `--refuse-gaps`.
const REFUSE_GAPS: &str = "ETCDUTL_REFUSE_GAPS";

/// The restore target as given by the flags.
pub struct Wanted {
    point: WantedPoint,
    timeline: Option<u64>,
    terms: Terms,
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
    /// The gaps that are known before any log object is read.
    pub gaps: Vec<Gap>,
    pub terms: Terms,
    /// An imported archive has no times.
    pub is_imported: bool,
    /// The mark, if the target is one.
    pub mark: Option<Mark>,
}

impl Choice {
    /// Returns why the listing does not prove the plan, if it does not.
    pub fn unproven(&self) -> Option<Box<Unproven>> {
        prove(&self.plan, Evidence::listed(&self.archive.catalog)).err()
    }

    /// Plans the restore of this entry of the same timeline.
    pub async fn move_to(&self, index: u64) -> Result<Self, Refusal> {
        let wanted = Wanted {
            point: WantedPoint::Target(Target::Index(index)),
            timeline: Some(self.plan.line),
            // The caller refuses an unverified result, with advice of its own.
            terms: Terms { refuses_gaps: false, ..self.terms.clone() },
            needs_all_ends: false,
        };
        wanted.choose(self.archive.store.clone()).await
    }

    /// Returns how far the archive has come, if a running member may yet upload what the proof lacks.
    fn awaited_progress(&self) -> Option<(u64, Moment)> {
        let unproven = self.unproven()?;
        match unproven.cause {
            Cause::EndsBeforeTime { until, .. } => Some((unproven.reached.index, until)),
            Cause::LaterChanges(Gap { extent: Extent::Tail { sign: Sign::Mark { .. }, .. }, .. }) => {
                Some((unproven.reached.index, unproven.reached.time))
            }
            _ => None,
        }
    }

    /// Refuses an unproven plan, unless only a replay can judge it or find the revision to offer instead.
    fn check(&self) -> Result<(), Refusal> {
        match self.unproven().filter(|unproven| unproven.nearest_revision().is_some()) {
            Some(unproven) if !self.terms.accepts(&unproven, self.plan.target) => {
                Err(self.terms.refuse(&unproven, self.plan.target))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Wanted {
    /// `needs_all_ends` says whether the restore derives a revision bump from the archive.
    pub fn new(invocation: &Invocation, needs_all_ends: bool) -> Result<Self, Failure> {
        let flags = &invocation.flags;
        let refuses_gaps = match flags.given_bool("refuse-gaps") {
            Some(given) => given,
            None => match std::env::var(REFUSE_GAPS).unwrap_or_default().trim() {
                "" => true,
                value => gotext::parse_bool(value).ok_or_else(|| {
                    Failure::arguments(format!("{REFUSE_GAPS} must be true or false, not {value:?}"))
                })?,
            },
        };

        let timeline = named_timeline(flags)?;
        let command = command_without_point(invocation);
        let terms = Terms { refuses_gaps, has_named_timeline: timeline.is_some(), command };
        Ok(Self { point: WantedPoint::from_flags(flags)?, timeline, terms, needs_all_ends })
    }

    /// Plans the restore. If the archive ends before `--to-time`, or before its newest mark, this waits as long as a
    /// running member may still extend it. An idle cluster confirms that nothing has changed only every 30 seconds.
    pub async fn choose(&self, store: Store) -> Result<Choice, Refusal> {
        let (started, mut previous, mut is_shipped) = (Instant::now(), None, false);
        let mut choice = loop {
            let choice = match self.choose_now(store.clone()).await {
                // A mark is stored before the entries that precede it.
                Err(refusal)
                    if refusal.reason == Reason::TooNew && matches!(self.point, WantedPoint::Mark(_)) =>
                {
                    survey_after_uploads(&store, now(), || {}).await?;
                    self.choose_now(store.clone()).await?
                }
                chosen => chosen?,
            };
            let Some(progress) = choice.awaited_progress() else { break choice };

            let has_grown = previous.replace(progress) < Some(progress);
            if !has_grown && (!is_shipped || started.elapsed() >= CONFIRMATION_TIMEOUT) {
                break choice;
            }
            let timeline = choice.plan.line;
            is_shipped = claim::is_any_shipped(&store, &choice.archive.catalog, timeline..=timeline).await?;
        };

        choice.archive.catalog.has_stopped_growing = true;
        choice.check()?;
        if let Some(unaccepted) = choice.archive.timelines.check(choice.plan.line) {
            log::warn(
                "restoring a timeline that is not accepted",
                &[("reason", unaccepted.to_string().into())],
            );
        }
        Ok(choice)
    }

    /// Lists a large archive only around the target. If that leaves any doubt, or shows any loss, it lists the whole archive,
    /// so that no refusal rests on a single reply.
    async fn choose_now(&self, store: Store) -> Result<Choice, Refusal> {
        let (target, timeline) = match &self.point {
            WantedPoint::Target(target) => (*target, self.timeline),
            WantedPoint::Mark(name) => match store.find_mark(name).await? {
                Some(Ok(mark)) => (Target::Index(mark.index), Some(mark.line)),
                Some(Err(_)) | None => (Target::Newest, None),
            },
        };
        let catalog = store.survey_for(target, timeline).await?;
        let has_ends =
            !self.needs_all_ends || catalog.restorable_lines().all(|timeline| catalog.lists_end_of(timeline));

        let is_certain = |choice: &Choice| {
            let catalog = &choice.archive.catalog;
            has_ends
                && catalog.lists_logs_after(&choice.plan.full.name)
                && (choice.unproven().is_none() || choice.awaited_progress().is_some())
                && catalog.unexpected_gaps().is_empty()
        };
        match self.choose_in(Archive::with_catalog(store.clone(), catalog).await?).await {
            Ok(choice) if is_certain(&choice) => Ok(choice),
            Err(refusal) if refusal.reason == Reason::Unreadable => Err(refusal),
            Ok(_) | Err(_) => self.choose_in(Archive::read(store).await?).await,
        }
    }

    async fn choose_in(&self, mut archive: Archive) -> Result<Choice, Refusal> {
        archive.require_data()?;
        self.timeline.map_or(Ok(()), |timeline| archive.require_timeline(timeline))?;
        let (target, timeline, mark) = match &self.point {
            WantedPoint::Target(target) => (*target, self.timeline, None),
            WantedPoint::Mark(name) => {
                let mark = self.find_mark(&archive, name).await?;
                (Target::Index(mark.index), Some(mark.line), Some(mark))
            }
        };
        if target == Target::Newest {
            archive.store.read_further_signs(&mut archive.catalog).await?;
        }

        let is_imported = records::is_imported(&archive.store, &archive.catalog).await?;
        if is_imported && matches!(target, Target::Time(_)) {
            return Err(Reason::InvalidArgument
                .with("an imported archive has no times: pass --to-revision instead of --to-time"));
        }
        check_past(&archive, target)?;

        let planned = match timeline {
            Some(_) => archive.catalog.plan(target, timeline).map_err(ChoiceError::Plan),
            None => archive.timelines.plan(&archive.catalog, target),
        };
        let plan = match planned {
            Ok(plan) => plan,
            Err(ChoiceError::Unrestorable { older, .. }) if !self.terms.refuses_gaps => *older,
            Err(error) => return Err(self.terms.refuse_choice(&archive, &error, timeline)),
        };

        let gaps = find_gaps(&archive, &plan);
        Ok(Choice { archive, plan, gaps, terms: self.terms.clone(), is_imported, mark })
    }

    async fn find_mark(&self, archive: &Archive, name: &MarkName) -> Result<Mark, Refusal> {
        let store = &archive.store;
        let Some(mark) = store.find_mark(name).await? else {
            let text = format!(
                "{}: there is no mark {name}: `etcdutl backup show` lists the existing marks",
                store.url()
            );
            return Err(Reason::NoSuchMark.with(text));
        };

        let mark = mark.map_err(|error| Reason::Damaged.with(format!("mark {name}: {error}")))?;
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

fn find_gaps(Archive { catalog, .. }: &Archive, plan: &Plan) -> Vec<Gap> {
    let mut gaps = catalog.gaps(plan.line);
    // Leave out the gaps that retention explains. The exception is a gap that no full backup follows: it makes the
    // timeline's last changes unrestorable, so it is always reported.
    gaps.retain(|gap| !gap.is_expected || matches!(gap.extent, Extent::Unreachable { .. }));
    // Also report timelines that have no full backup. They cannot be restored, so the choice of the timeline skipped
    // them, and the user should know that.
    gaps.extend(
        catalog.unexpected_gaps().into_iter().filter(|gap| matches!(gap.extent, Extent::NoFullBackup { .. })),
    );
    gaps.extend(catalog.missing_tail(plan.line));
    gaps
}

#[cfg(test)]
mod tests {
    use backup::layout::Name;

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

                let terms = Terms { refuses_gaps, has_named_timeline: true, command: "restore".to_owned() };
                Wanted { point: WantedPoint::Target(target), timeline: Some(1), terms, needs_all_ends: false }
                    .choose(store)
                    .await
            });
            chosen.err().map(|refusal| (refusal.reason, refusal.failure.text.unwrap()))
        };

        let (reason, text) = refusal(Target::Newest, true).unwrap();
        assert!(
            reason == Reason::Gap && text.ends_with("\n  restore --timeline=1 --to-revision=8"),
            "{text}"
        );
        assert_eq!(refusal(Target::Newest, false), None);
        assert_eq!(refusal(Target::Revision(8), true), None);
    }
}
