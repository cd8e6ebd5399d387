//! Decides which parts of the sources are read, and in which order.
//!
//! The part that reaches the newest revision always comes next. A replay can end earlier than planned, so a part waits in
//! the queue again after it has been read. Another source can then fill what it lacks.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;

use scratch::Space;

use crate::database::RESERVE_BYTES;
use crate::deletion::find_deletions;
use crate::segment::{Reader, Segment, Source};
use crate::spool::Spool;
use crate::{
    Archive, Cause, Coverage, Deletions, Error, Findings, Incident, Journal, Purpose, Query, Revisions, Row,
    Scope, Snapshot, Suggestion, wal_replay,
};

/// Receives the progress of a search, and then its rows.
pub trait Sink {
    /// An error ends the search.
    fn row(&mut self, row: &Row<'_>) -> io::Result<()>;

    /// Reports how many bytes of the current step are done.
    fn progress(&mut self, done: u64, total: u64);
}

/// A local copy of one full backup and its log objects, or `None` if the timeline has no earlier ones.
pub type Download<'a> = Pin<Box<dyn Future<Output = Result<Option<Archive>, String>> + 'a>>;

/// The cluster's own archive, whose objects a member passes on.
pub trait MemberArchive {
    /// The newest revision that is wanted from it.
    fn last_revision(&self) -> i64;

    /// Downloads the objects that restore `revision`, or else an earlier one.
    fn download(&self, revision: i64) -> Download<'_>;
}

#[derive(Default)]
pub struct Sources<'a> {
    /// A snapshot that was just saved. No other source can overrule it.
    pub current: Option<&'a Snapshot>,
    pub snapshots: Vec<&'a Snapshot>,
    pub wal_dir: Option<&'a Path>,
    pub archive: Option<&'a Archive>,
    pub member_archive: Option<&'a dyn MemberArchive>,
}

/// Searches an archive, with temporary files in `dir`. Dropping the future cancels the search.
pub async fn search(
    archive: &Archive,
    query: &Query,
    dir: &Path,
    sink: &mut dyn Sink,
) -> Result<Coverage, Error> {
    let sources = Sources { archive: Some(archive), ..Sources::default() };
    let scope = Scope::new(query.selection.clone());
    let mut findings = sources
        .search(query, scope, Purpose::Diff, dir, &mut |done, total| sink.progress(done, total))
        .await?;

    findings.rows(query).try_for_each(|row| sink.row(&row))?;
    let suggest = |one: &Incident| Suggestion::new(&one.selection, one.revisions, one.is_verified);
    findings.coverage.suggestions.extend(findings.incidents.iter().map(suggest));
    Ok(findings.coverage)
}

impl Sources<'_> {
    /// Searches with temporary files in `dir`, which the result does not need. Dropping the future cancels the search.
    pub async fn search(
        &self,
        query: &Query,
        scope: Scope,
        purpose: Purpose,
        dir: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Findings, Error> {
        if query.has_times() && self.archive.is_some_and(|archive| archive.is_imported) {
            return Err(Error::Refused(
                "an imported archive has no times: select a period with --revisions".to_owned(),
            ));
        }

        let Self { current, snapshots, wal_dir, archive, member_archive } = self;
        let others = [current.is_some(), wal_dir.is_some(), archive.is_some(), member_archive.is_some()];
        let compares_sources = snapshots.len() + others.into_iter().filter(|is_named| *is_named).count() > 1;
        let space = Space::above_eviction(dir, RESERVE_BYTES)?;
        let spool = Spool::new(&space, "values")?;
        let reader = Reader {
            scope,
            query,
            purpose,
            compares_sources,
            space: &space,
            spool,
            progress,
            problems: Vec::new(),
        };

        let mut search =
            Search { reader, journal: Journal::default(), queue: Vec::new(), has_replayed: false };
        search.queue_sources(self)?;
        let unread_from = search.run().await?;
        Findings::new(search.journal, search.reader, unread_from, self.current.is_some())
    }
}

enum Part<'a> {
    /// The uncompacted history of a full backup, by its number in the archive.
    Full(Rc<Archive>, usize),
    /// The log objects after a full backup.
    Replay(Rc<Archive>, usize),
    Download {
        from: &'a dyn MemberArchive,
        revision: i64,
    },
    Snapshot(&'a Snapshot),
    Wal {
        dir: &'a Path,
        older: Option<&'a Snapshot>,
        newer: &'a Snapshot,
        is_expected: bool,
    },
    Read(Box<Segment>),
}

impl Part<'_> {
    /// The newest revision that it may have.
    fn last_revision(&self) -> i64 {
        match self {
            Self::Full(archive, number) => archive.fulls()[*number].name.revision,
            Self::Replay(archive, number) => archive.interval(*number).0.last,
            // The last log object usually reaches the next full backup.
            Self::Download { from, revision } => from.last_revision().min(revision + 1),
            Self::Snapshot(snapshot) | Self::Wal { newer: snapshot, .. } => snapshot.revision,
            Self::Read(segment) => segment.end.revision,
        }
    }

    /// Of the parts with the same last revision, that with the highest rank comes first.
    fn rank(&self) -> u8 {
        match self {
            Self::Read(_) => 3,
            Self::Snapshot(_) => 2,
            Self::Replay(..) | Self::Download { .. } => 1,
            Self::Full(..) | Self::Wal { .. } => 0,
        }
    }
}

struct Search<'a, 'r> {
    reader: Reader<'r>,
    journal: Journal,
    queue: Vec<Part<'a>>,
    /// Whether a revision has been replayed from an archive.
    has_replayed: bool,
}

impl<'a> Search<'a, '_> {
    fn queue_sources(&mut self, sources: &Sources<'a>) -> Result<(), Error> {
        if let Some(current) = sources.current {
            let segment = self.read_snapshot(current)?;
            self.journal.join(segment, &mut self.reader)?;
        }
        for &snapshot in &sources.snapshots {
            // This holds even if another snapshot makes it unnecessary.
            self.journal.require_from(snapshot, snapshot.compacted);
            self.queue.push(Part::Snapshot(snapshot));
        }

        if let Some(dir) = sources.wal_dir {
            let mut snapshots = Vec::from_iter(sources.snapshots.iter().copied().chain(sources.current));
            snapshots.sort_by_key(|snapshot| snapshot.revision);
            let mut older = None::<&Snapshot>;
            for &newer in &snapshots {
                // The WAL of a young or idle cluster still begins with its first write. If not, a search without
                // revisions continues with `Findings::search_wal`.
                let needs_replay = self.reader.query.revisions.is_some() || sources.current.is_none();
                let is_expected = match older {
                    Some(older) => needs_replay || !older.is_optional,
                    None => needs_replay && snapshots.len() == 1,
                };
                self.queue.push(Part::Wal { dir, older: older.replace(newer), newer, is_expected });
            }
        }

        if let Some(archive) = sources.archive {
            self.queue_archive(archive.clone());
        }
        self.queue.extend(
            sources.member_archive.map(|from| Part::Download { from, revision: from.last_revision() }),
        );
        Ok(())
    }

    fn queue_archive(&mut self, archive: Archive) {
        let archive = Rc::new(archive);
        for number in 0..archive.fulls().len() {
            self.queue.push(Part::Full(archive.clone(), number));

            let interval @ (revisions, _) = archive.interval(number);
            // Beside a newer source, the skipped revisions become a gap, whose time is not exact.
            let Reader { query, purpose, compares_sources, .. } = self.reader;
            let may_skip = purpose != Purpose::Restore && !(compares_sources && query.has_times());
            if may_skip && query.ends_before(interval) {
                break;
            }
            if revisions.first <= revisions.last {
                self.queue.push(Part::Replay(archive.clone(), number));
            }
        }
    }

    /// Returns a lower bound for the revisions in the parts of an archive that were not needed.
    async fn run(&mut self) -> Result<i64, Error> {
        let mut unread_from = i64::MAX;
        let mut wants_earlier = self.wants_earlier()?;
        loop {
            self.queue.sort_by_key(|part| (part.last_revision(), part.rank()));
            match self.queue.pop() {
                None => return Ok(unread_from),
                Some(Part::Read(segment)) => {
                    self.journal.join(*segment, &mut self.reader)?;
                    wants_earlier = self.wants_earlier()?;
                }
                Some(part) if wants_earlier || self.is_needed_anyway(&part) => {
                    let segment = self.read(part).await?;
                    self.queue.extend(segment.map(|segment| Part::Read(Box::new(segment))));
                }
                Some(part @ Part::Full(..)) => unread_from = unread_from.min(part.last_revision()),
                Some(Part::Download { .. }) => unread_from = 1,
                Some(_) => {}
            }
        }
    }

    /// Returns whether the query needs revisions before the journal's first.
    fn wants_earlier(&self) -> Result<bool, Error> {
        let Self { journal, reader: Reader { query, scope, purpose, .. }, .. } = self;
        if journal.is_empty() || journal.start.revision <= 1 || self.queue.is_empty() {
            return Ok(journal.is_empty());
        }
        if let Purpose::Reverse(wanted) = purpose {
            return Ok(wanted.first <= journal.start.revision);
        }

        let incidents =
            Deletions::new(scope.clone(), find_deletions(journal, scope, query)?).incidents(journal);
        let lacks_matches = if query.has_period() {
            self.may_be_in_period(journal.start.revision)
        } else if query.deletes_only {
            incidents.iter().all(|incident| incident.missing == 0)
        } else {
            let matching = journal.entries.iter().filter(|entry| entry.matches(query));
            !matching.flat_map(|entry| &entry.edits).any(|edit| scope.selects(&edit.key))
        };
        Ok(lacks_matches
            || incidents.iter().any(|incident| incident.may_begin_by == Some(journal.start.revision)))
    }

    /// Returns false if the revision is known to precede the period.
    fn may_be_in_period(&self, revision: i64) -> bool {
        let query = self.reader.query;
        query.revisions.is_none_or(|wanted| wanted.first <= revision)
            && query
                .since
                .is_none_or(|since| self.journal.times.range(revision..).all(|(_, time)| since <= *time))
    }

    /// The files that the user has named are always searched, and so is the archive as far as it adds wanted
    /// times, users or causes.
    fn is_needed_anyway(&self, part: &Part<'_>) -> bool {
        if self.queue.iter().any(|older| matches!(older, Part::Read(_))) {
            // Leaving it out would open a gap.
            return true;
        }

        let Reader { query, purpose, .. } = self.reader;
        let adds_times = matches!(part, Part::Replay(..) | Part::Download { .. });
        if self.adds_wanted_requests(part) {
            return true;
        }

        if query.has_period() {
            let shows_times = purpose.is_listing() || query.revisions.is_none();
            return adds_times && shows_times && self.may_be_in_period(part.last_revision());
        }

        let is_file = |part: &Part<'_>| matches!(part, Part::Snapshot(_) | Part::Wal { .. });
        is_file(part) || self.queue.iter().any(is_file) || (adds_times && !self.has_replayed)
    }

    /// Returns whether the part may have the user of a row, or show that a seeming expiry was a deletion.
    fn adds_wanted_requests(&self, part: &Part<'_>) -> bool {
        let replayed = match part {
            Part::Replay(archive, number) => archive.interval(*number).0,
            Part::Download { .. } => Revisions { first: 1, last: part.last_revision() },
            _ => return false,
        };

        let Reader { query, scope, purpose, .. } = &self.reader;
        let is_restoring = *purpose == Purpose::Restore && query.revisions.is_some();
        let mut entries = self.journal.entries.iter().filter(|entry| replayed.overlaps(entry.revisions));
        entries.any(|entry| {
            (purpose.is_listing() || (is_restoring && entry.cause == Cause::Lease))
                && entry.needs_request(query, scope)
        })
    }

    async fn read(&mut self, part: Part<'a>) -> Result<Option<Segment>, Error> {
        let has = |revision| !self.journal.is_empty() && self.journal.start.revision <= revision;
        match part {
            Part::Read(segment) => Ok(Some(*segment)),
            Part::Snapshot(snapshot) if has(snapshot.compacted) => Ok(None),
            Part::Snapshot(snapshot) => self.read_snapshot(snapshot).map(Some),
            Part::Full(..) if has(1) => Ok(None),
            Part::Full(archive, number) => {
                Ok(archive.restore(number, None, &mut self.reader).await?.map(|(segment, _)| segment))
            }
            Part::Replay(archive, number) => self.replay(&archive, number).await,
            Part::Download { from, revision } => {
                self.download(from, revision).await;
                Ok(None)
            }
            Part::Wal { older, .. } if has(older.map_or(1, |older| older.revision)) => Ok(None),
            Part::Wal { dir, older, newer, is_expected } => {
                match wal_replay::replay(dir, older, newer, &mut self.reader).await {
                    Err(reason @ (Error::Wal(_) | Error::Replay(_))) => {
                        let from = older.map_or("the cluster's first write", |older| &older.name);
                        let problem = format!("the WAL cannot be replayed from {from}: {reason}");
                        self.reader.problems.extend(is_expected.then_some(problem));
                        Ok(None)
                    }
                    replayed => replayed.map(Some),
                }
            }
        }
    }

    fn read_snapshot(&mut self, snapshot: &Snapshot) -> Result<Segment, Error> {
        Ok(self.reader.begin(snapshot, snapshot.compacted)?.finish(Source::Snapshot, snapshot.clone()))
    }

    async fn replay(&mut self, archive: &Archive, number: usize) -> Result<Option<Segment>, Error> {
        let Some(segment) = archive.replay(number, &mut self.reader).await? else { return Ok(None) };

        // A full backup that the replay has reached adds nothing. Neither does one after all wanted revisions.
        let is_complete =
            matches!(self.reader.purpose, Purpose::Reverse(wanted) if wanted.last <= segment.end.revision);
        let replaced = segment.start.revision + 1..=if is_complete { i64::MAX } else { segment.end.revision };
        self.queue
            .retain(|part| !(matches!(part, Part::Full(..)) && replaced.contains(&part.last_revision())));

        self.has_replayed |= segment.start.revision < segment.end.revision;
        Ok(Some(segment))
    }

    async fn download(&mut self, from: &'a dyn MemberArchive, revision: i64) {
        match from.download(revision).await {
            Ok(Some(archive)) => {
                let earlier = archive.fulls()[0].name.revision.min(revision) - 1;
                self.queue.extend((earlier >= 1).then_some(Part::Download { from, revision: earlier }));
                self.queue_archive(archive);
            }
            Ok(None) => {}
            Err(reason) => self.reader.problems.push(reason),
        }
    }
}
