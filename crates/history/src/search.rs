//! Replays an archive one *interval* at a time: from a full backup to the next, or to the end of the timeline.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use backup::catalog::Stored;
use backup::gap::missing_tail;
use backup::layout::FullName;
use backup::observer::{AppliedRevision, Observer, UNVERIFIED};
use backup::restore::{Event, RestoreError, Restored};
use backup::{Moment, Target};

use crate::database::restore;
use crate::row::read;
use crate::suggestion::Suggester;
use crate::{Action, Archive, Cause, Change, Database, Error, Revisions, Row, Selection, Suggestion, When};

/// Without a period, the search goes backwards and ends after the first interval with a match.
pub struct Query {
    pub selection: Selection,
    pub revisions: Option<Revisions>,
    pub since: Option<Moment>,
    pub until: Option<Moment>,
    pub user: Option<String>,
    pub deletes_only: bool,
}

/// Receives the results as they are found. They are provisional until the search returns its [`Coverage`].
pub trait Sink {
    /// An error ends the search.
    fn row(&mut self, row: &Row<'_>) -> io::Result<()>;

    /// Reports how many bytes of the current interval are done. It starts at 0 for each interval.
    fn progress(&mut self, done: u64, total: u64);
}

/// What a search has covered.
pub struct Coverage {
    /// `first` exceeds `last` if nothing was written after the full backup.
    pub searched: Revisions,
    pub searched_from: When,
    /// The revision of the oldest full backup. Only later changes can be found.
    pub oldest_revision: i64,
    pub rows: u64,
    /// The parts that are missing, damaged or not verified.
    pub problems: Vec<String>,
    pub suggestions: Vec<Suggestion>,
}

impl Query {
    fn has_period(&self) -> bool {
        self.revisions.is_some() || self.since.is_some() || self.until.is_some()
    }

    fn overlaps(&self, revisions: Revisions, when: When) -> bool {
        self.revisions.is_none_or(|wanted| wanted.overlaps(revisions))
            && self.since.is_none_or(|since| since <= when.latest)
            && self.until.is_none_or(|until| when.earliest <= until)
    }

    fn matches(&self, row: &Row<'_>) -> bool {
        // Any user may have made the changes in a gap.
        let is_by_user = self.user.is_none() || self.user == row.user || row.cause == Cause::Gap;
        is_by_user && self.overlaps(row.revisions, row.when)
    }
}

#[derive(Clone, Copy)]
struct Interval<'a> {
    full: &'a Stored<FullName>,
    next: Option<&'a Stored<FullName>>,
}

impl Interval<'_> {
    fn revisions(self) -> Revisions {
        Revisions {
            first: self.full.name.revision + 1,
            last: self.next.map_or(i64::MAX, |next| next.name.revision),
        }
    }

    fn period(self) -> When {
        When {
            earliest: self.full.name.time,
            latest: self.next.map_or(Moment(u64::MAX), |next| next.name.time),
        }
    }
}

/// Searches with temporary databases in `dir`. Dropping the future cancels the search.
pub async fn search(
    archive: &Archive,
    query: &Query,
    dir: &Path,
    sink: &mut dyn Sink,
) -> Result<Coverage, Error> {
    if archive.is_imported && query.since.or(query.until).is_some() {
        return Err(Error::Refused(
            "an imported archive has no times: select a period with --revisions".to_owned(),
        ));
    }

    let fulls = archive.fulls();
    let oldest = fulls[0].name;
    let intervals: Vec<_> = fulls
        .iter()
        .enumerate()
        .map(|(number, full)| Interval { full, next: fulls.get(number + 1) })
        .collect();
    let is_wanted = |interval: &Interval<'_>| query.overlaps(interval.revisions(), interval.period());
    let (Some(mut first), Some(last)) =
        (intervals.iter().position(is_wanted), intervals.iter().rposition(is_wanted))
    else {
        return Err(Error::Refused(format!(
            "the archive has no changes from that period: it begins at revision {} ({})",
            oldest.revision, oldest.time
        )));
    };

    let mut search = Search {
        archive,
        query,
        dir,
        sink,
        is_reporting: true,
        findings: Findings::default(),
        position: Position::default(),
    };
    if query.has_period() {
        for interval in &intervals[first..=last] {
            search.interval(*interval).await?;
        }
    } else {
        first = intervals.len();
        while first > 0 && search.findings.rows == 0 {
            first -= 1;
            search.findings.suggester = Suggester::default();
            search.interval(intervals[first]).await?;
        }
    }
    let suggestions = search.suggest(&intervals[..first]).await?;

    let Findings { rows, problems, last_revision, .. } = search.findings;
    let from = intervals[first].full.name;
    let wanted = query.revisions.unwrap_or(Revisions::ALL);
    Ok(Coverage {
        searched: Revisions {
            first: wanted.first.max(from.revision + 1),
            last: wanted.last.min(last_revision),
        },
        searched_from: period(archive, from.time, from.time),
        oldest_revision: oldest.revision,
        rows,
        problems,
        suggestions,
    })
}

fn period(archive: &Archive, earliest: Moment, latest: Moment) -> When {
    When { earliest: if archive.is_imported { Moment::default() } else { earliest }, latest }
}

#[derive(Default)]
struct Findings {
    rows: u64,
    last_revision: i64,
    problems: Vec<String>,
    unverified: Vec<Revisions>,
    suggester: Suggester,
}

/// The progress within an interval.
#[derive(Default)]
struct Position {
    /// A restore that falls back to an older full backup replays revisions up to this one too.
    base_revision: i64,
    copied_bytes: u64,
    applied_bytes: u64,
    total_bytes: u64,
}

struct Search<'a> {
    archive: &'a Archive,
    query: &'a Query,
    dir: &'a Path,
    sink: &'a mut dyn Sink,
    /// False while the search only looks for the start of a deletion.
    is_reporting: bool,
    findings: Findings,
    position: Position,
}

impl Search<'_> {
    async fn interval(&mut self, interval: Interval<'_>) -> Result<(), Error> {
        let revisions = interval.revisions();
        self.findings.last_revision = self.findings.last_revision.max(revisions.first - 1);
        if revisions.first > revisions.last {
            return Ok(());
        }

        let target = interval.next.map_or(Target::Newest, |next| Target::Index(next.name.index));
        let Some(reached) = self.replay(interval.full, target, "db", revisions).await? else { return Ok(()) };
        match interval.next {
            Some(next) if reached.revision == next.name.revision => {}
            Some(next) if reached.index < next.name.index && reached.revision < next.name.revision => {
                self.bridge(reached, next).await?
            }
            Some(next) => self.distrust(
                revisions,
                format!("their replay ends at revision {}, unlike {}", reached.revision, next.name),
            ),
            None => self.check_end(reached).await?,
        }
        Ok(())
    }

    /// Returns `None` if the archive is too damaged to give a result.
    async fn replay(
        &mut self,
        full: &Stored<FullName>,
        target: Target,
        file: &str,
        revisions: Revisions,
    ) -> Result<Option<Restored>, Error> {
        let archive = self.archive;
        let (catalog, plan) = archive.plan(full, target);
        let total_bytes = full.bytes + plan.logs.iter().map(|log| log.bytes).sum::<u64>();
        self.position = Position { base_revision: full.name.revision, total_bytes, ..Position::default() };
        self.sink.progress(0, total_bytes);

        let is_damage = |error: &RestoreError| match error {
            RestoreError::Replay(error) => error.is_revision_mismatch(),
            error => matches!(error, RestoreError::Damaged { .. }),
        };
        match restore(&archive.store, catalog, plan, &self.dir.join(file), self).await {
            Ok(replayed) if replayed.restored.index < full.name.index => {
                self.distrust(revisions, "their full backup is damaged")
            }
            Ok(replayed) => {
                if replayed.is_unverified {
                    self.distrust(revisions, UNVERIFIED);
                }
                return Ok(Some(replayed.restored));
            }
            Err(Error::Restore(error)) if is_damage(&error) => self.distrust(revisions, error),
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    fn distrust(&mut self, revisions: Revisions, reason: impl std::fmt::Display) {
        self.findings.unverified.push(revisions);
        self.findings.problems.push(format!("revisions {revisions} may be missing or wrong: {reason}"));
    }

    async fn check_end(&mut self, reached: Restored) -> Result<(), Error> {
        let Archive { store, catalog, timeline, .. } = self.archive;
        let has_more = catalog.logs(*timeline).iter().any(|log| log.name.last > reached.index);
        if has_more || missing_tail(store, catalog, *timeline).await?.is_some() {
            self.findings.problems.push(format!(
                "the changes after revision {} are missing from the archive",
                reached.revision
            ));
        }
        Ok(())
    }

    /// Reports the differences between the two sides of a gap as one row.
    async fn bridge(&mut self, reached: Restored, next: &Stored<FullName>) -> Result<(), Error> {
        let revisions = Revisions { first: reached.revision + 1, last: next.name.revision };
        let when = period(self.archive, reached.time, next.name.time);
        if self.is_reporting && !self.query.overlaps(revisions, when) {
            return Ok(());
        }

        self.findings.problems.push(format!(
            "revisions {revisions} are missing from the archive, so at most their combined effect is shown"
        ));
        self.findings.last_revision = self.findings.last_revision.max(revisions.last);
        if self.replay(next, Target::Index(next.name.index), "next.db", revisions).await?.is_none() {
            return Ok(());
        }

        let old = Database::open(&self.dir.join("db"))?;
        let new = Database::open(&self.dir.join("next.db"))?;
        let changes = differences(&old, &new, &self.query.selection)?;
        Ok(self.report(Row {
            revisions,
            when,
            user: None,
            cause: Cause::Gap,
            changes,
            stores: [&old.0, &new.0],
        })?)
    }

    fn report(&mut self, mut row: Row<'_>) -> io::Result<()> {
        row.changes.retain(|change| !self.query.deletes_only || change.action.is_deletion());
        let is_reported = self.is_reporting && !row.changes.is_empty() && self.query.matches(&row);
        self.findings.suggester.observe(&row, &self.query.selection, is_reported)?;

        if is_reported {
            self.findings.rows += 1;
            self.sink.row(&row)?;
        }
        Ok(())
    }

    /// Replays as many of the `earlier` intervals as it takes to find where the suggested deletions began.
    async fn suggest(&mut self, mut earlier: &[Interval<'_>]) -> Result<Vec<Suggestion>, Error> {
        let mut suggester = std::mem::take(&mut self.findings.suggester);
        self.is_reporting = false;
        while suggester.needs_earlier()
            && let Some(interval) = earlier.split_off_last()
        {
            self.interval(*interval).await?;
            suggester.add_earlier(&std::mem::take(&mut self.findings.suggester));
        }

        let checked = suggester.finish().into_iter().map(|suggestion| match suggestion {
            Suggestion::Undo { revisions, .. }
                if self.findings.unverified.iter().any(|range| range.overlaps(revisions)) =>
            {
                Suggestion::Withheld("No undo is suggested, because the replay is not verified.".to_owned())
            }
            suggestion => suggestion,
        });
        Ok(checked.collect())
    }
}

impl Observer for Search<'_> {
    fn notify(&mut self, event: Event<'_>) {
        let position = &mut self.position;
        match event {
            Event::Copied { bytes, .. } => position.copied_bytes = bytes,
            Event::Applied { bytes } => position.applied_bytes += bytes,
            Event::Damaged { object, error } => self.findings.problems.push(format!("{object}: {error}")),
            Event::Unverified { .. } => {}
        }
        self.sink.progress(position.copied_bytes + position.applied_bytes, position.total_bytes);
    }

    fn applied(&mut self, applied: &AppliedRevision<'_>) -> io::Result<()> {
        if applied.events.main <= self.position.base_revision {
            return Ok(());
        }

        self.findings.last_revision = self.findings.last_revision.max(applied.events.main);
        Row::of(applied, &self.query.selection)?.map_or(Ok(()), |row| self.report(row))
    }
}

fn differences(old: &Database, new: &Database, selection: &Selection) -> Result<Vec<Change>, Error> {
    let mut actions = BTreeMap::new();
    old.visit(selection, old.revision(), &mut |kv| {
        if read(&new.0, &kv.key, new.revision())?.is_none() {
            actions.insert(kv.key.to_vec(), Action::Delete);
        }
        Ok(())
    })?;

    new.visit(selection, new.revision(), &mut |kv| {
        let action = match read(&old.0, &kv.key, old.revision())? {
            Some(previous) if previous == kv => return Ok(()),
            Some(previous) => Action::of_update(&kv, || Ok(Some(previous)))?,
            None => Action::Create,
        };
        actions.insert(kv.key.to_vec(), action);
        Ok(())
    })?;
    Ok(actions.into_iter().map(|(key, action)| Change { key: key.into(), action }).collect())
}
