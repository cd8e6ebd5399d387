//! Lists the useful part of an archive.
//!
//! Where objects cannot be deleted, `log/0/` holds millions of objects whose entries are also in merged objects. A versioned
//! bucket has as many delete markers there. A survey lists the levels from the highest to the lowest, and uses the time in the
//! object names to skip the ranges that a higher level covers.
//!
//! Skipping assumes that time grows with the log index. If a clock was set back, objects can hide in a skipped range. The
//! survey detects this by comparing its result with the shipper records, and then lists without skipping. That covers only
//! the entries after the newest full backup, so any other gap must pass [`Store::confirm_gaps`] before it is reported.

use std::collections::{BTreeMap, HashSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::catalog::Stored;
use crate::focus::Focus;
use crate::layout::{LogName, Name};
use crate::store::{Listed, Store, StoreError};
use crate::{Catalog, Moment};

/// The highest merge level.
const TOP_LEVEL: u8 = 3;
/// The number of objects in the first page of a listing, which is as many as a bucket returns for one request.
const FIRST_PAGE: usize = 1000;
/// The page size doubles with each page up to this limit. Large pages help with a directory archive, where each page
/// requires reading the whole directory.
const LARGEST_PAGE: usize = 32_000;
/// A listing that skips ahead to a timestamp starts this many milliseconds before it, to allow for clock differences
/// between members.
const MARGIN: u64 = 60_000;
/// When the log objects that follow a full backup are listed, the listing starts this many milliseconds before the
/// backup's timestamp. This is larger than `MARGIN`, because a backup is stamped with the time at which it was taken,
/// not with the time of its last log entry.
const FULL_MARGIN: u64 = 3_600_000;
/// Objects of at least this size do not count towards [`Limits::unmerged`], because they may be too large to merge.
const SMALL_BYTES: u64 = 1 << 20;
/// The number of objects per level that are listed outside the [`Focus`], in addition to [`Limits::covered`].
const UNFOCUSED_OBJECTS: usize = 2000;
/// How many marks are read at a time.
const CONCURRENT_MARKS: usize = 32;
/// The longest period that one object spans, in milliseconds.
const DAY: u64 = 24 * 3_600_000;

/// Limits on the number of log objects that a survey (a partial listing of the archive) returns. They bound its memory
/// use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of already merged log objects to include per merge level, oldest first. A restore does not
    /// need these objects, but pruning must list them in order to delete them.
    pub covered: usize,
    /// The maximum number of small, not yet merged log objects per merge level. The listing of a level stops when it
    /// exceeds this number.
    pub unmerged: usize,
}

impl Limits {
    /// The limits for a survey on a member.
    pub const MEMBER: Self = Self { covered: 0, unmerged: 50_000 };
    pub(crate) const RESTORE: Self = Self { covered: 0, unmerged: usize::MAX };
}

/// The result of a survey, which is a listing of only those objects that a restore needs.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The objects found.
    pub catalog: Catalog,
    /// Whether newer entries may be missing because [`Limits::unmerged`] was reached.
    pub is_partial: bool,
    /// Whether the listing omits some already merged log objects, because their number exceeded [`Limits::covered`].
    pub has_more_covered: bool,
}

impl Store {
    /// Lists the objects that a restore needs. Unlike the full [catalog](Self::catalog), the result omits foreign
    /// objects, log objects whose entries are in a merged object, and log objects that precede every full backup.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn survey(&self) -> Result<Catalog, StoreError> {
        self.confirm_gaps(self.survey_within(Limits::RESTORE).await?.catalog).await
    }

    /// If `catalog` has a gap, and its survey has skipped objects, lists the log objects again without skipping.
    pub(crate) async fn confirm_gaps(&self, mut catalog: Catalog) -> Result<Catalog, StoreError> {
        let has_gap = |line| catalog.runs(line).len() > 1 || !catalog.gaps(line).is_empty();
        if !catalog.scope.has_skipped || !catalog.restorable_lines().any(has_gap) {
            return Ok(catalog);
        }

        catalog.forget_logs();
        let mut scan = Scan::new(self, catalog, Limits::RESTORE, false);
        scan.run().await?;
        Ok(scan.survey.catalog)
    }

    /// Like [`survey`](Self::survey), but limits the number of log objects in the result.
    ///
    /// # Errors
    /// The object storage failed.
    pub(crate) async fn survey_within(&self, limits: Limits) -> Result<Survey, StoreError> {
        self.survey_focused(self.outline().await?, limits, Focus::default()).await
    }

    /// Adds the log objects and the marks to an [outline](Self::outline).
    pub(crate) async fn survey_focused(
        &self,
        mut outline: Catalog,
        limits: Limits,
        focus: Focus,
    ) -> Result<Survey, StoreError> {
        outline.scope.focus = focus;
        outline.marks = Catalog::from_listed(self.list_all("marks/").await?).marks;
        outline.has_manifest = self.find_object(&Name::Manifest).await?.is_some();
        self.read_claims(&mut outline).await?;

        let mut scan = Scan::new(self, outline.clone(), limits, true);
        scan.run().await?;
        let catalog = &scan.survey.catalog;
        let is_whole = |line| {
            let shipped = catalog.claim(line).map_or(0, |record| record.shipper.shipped);
            !catalog.lists_end_of(line) || catalog.reaches(line, shipped)
        };
        if scan.has_skipped && !scan.survey.is_partial && !catalog.restorable_lines().all(is_whole) {
            scan = Scan::new(self, outline, limits, false);
            scan.run().await?;
        }
        Ok(scan.survey)
    }

    /// Adds the newest claim record of each timeline that has a full backup, or that is newer than all of those.
    async fn read_claims(&self, catalog: &mut Catalog) -> Result<(), StoreError> {
        let newest = catalog.restorable_lines().next_back();
        for (line, epoch) in catalog.shippers.clone() {
            if !catalog.fulls(line).is_empty() || newest.is_some_and(|newest| line > newest) {
                // The record was listed, so a reply that it is missing is doubtful.
                let record = match self.find_claim(line, epoch).await? {
                    None => self.find_claim(line, epoch).await?,
                    found => found,
                };
                catalog.claims.insert(line, record.and_then(Result::ok));
            }
        }
        Ok(())
    }

    /// Adds what else may show that the archive lacks changes: a claim record that the listing has left out, and the newest
    /// mark of each timeline. Members do without, because it costs requests.
    pub async fn read_further_signs(&self, catalog: &mut Catalog) -> Result<(), StoreError> {
        for line in Vec::from_iter(catalog.restorable_lines()) {
            let listed = catalog.shippers.iter().find(|(of, _)| *of == line).map_or(0, |(_, epoch)| *epoch);
            if let Some(record) = self.find_claim(line, listed + 1).await? {
                catalog.claims.insert(line, record.ok());
            }
        }

        // All marks are read, because the times of their objects do not show their order, least of all in a copy.
        // The storage refuses one after a move to an archive tier. That must not prevent a restore.
        let read = |name| async move {
            match self.find_mark(name).await {
                Err(error) if error.is_refusal() || error.is_in_archive_tier() => Ok(None),
                found => found.map(|mark| mark.and_then(Result::ok)),
            }
        };
        let reads = Vec::from_iter(catalog.marks.iter().map(read));
        let found: Vec<_> = stream::iter(reads).buffered(CONCURRENT_MARKS).try_collect().await?;

        let unread = catalog.marks.iter().zip(&found).filter(|(_, mark)| mark.is_none());
        catalog.unread_marks = unread.map(|(name, _)| name.clone()).collect();

        let mut marks = Vec::from_iter(found.into_iter().flatten());
        marks.sort_by_key(|mark| mark.index);
        catalog.newest_marks = marks.into_iter().map(|mark| (mark.line, mark)).collect();
        Ok(())
    }

    /// Returns a catalog of only the timelines, the full backups and the newest claim epochs. It lists no log objects.
    pub async fn outline(&self) -> Result<Catalog, StoreError> {
        let mut objects = self.list_all("lines/").await?;
        objects.extend(self.list_all("full/").await?);
        let epochs = self.list("shipper/", None, FIRST_PAGE).await?;
        let has_more_epochs = epochs.len() == FIRST_PAGE;
        objects.extend(epochs);
        let mut catalog = Catalog::from_listed(objects);
        if has_more_epochs {
            catalog.shippers.clear();
            for line in catalog.all_lines() {
                catalog.shippers.extend(self.newest_epoch(line).await?.map(|epoch| (line, epoch)));
            }
        }
        Ok(catalog)
    }

    /// Returns the newest claim epoch of a timeline. A listing sorts epochs as text, not as numbers. But epochs are
    /// consecutive, so a binary search finds the last one.
    async fn newest_epoch(&self, line: u64) -> Result<Option<u64>, StoreError> {
        let page = Catalog::from_listed(self.list(&format!("shipper/{line}-"), None, FIRST_PAGE).await?);
        let Some((_, mut found)) = page.shippers.first().copied() else { return Ok(None) };
        let (mut step, mut is_growing) = (1_u64, true);
        while step > 0 {
            let epoch = found.saturating_add(step);
            let exists = epoch > found && self.find_object(&Name::Shipper { line, epoch }).await?.is_some();
            if exists {
                found = epoch;
            }
            is_growing &= exists;
            step = if is_growing { step.saturating_mul(2) } else { step / 2 };
        }
        Ok(Some(found))
    }

    /// Returns the newest level-0 log objects of a timeline, newest first. The listing starts shortly before `since`,
    /// so older objects are not found.
    pub(crate) async fn recent_logs(&self, line: u64, since: Moment) -> Result<Vec<LogName>, StoreError> {
        /// How many objects are returned. The older ones are fallbacks in case the newest is damaged.
        const KEPT: usize = 16;
        let mut pages = Pages::new(self, folder(0));
        pages.skip_to(before(since, MARGIN));
        let mut newest: Vec<LogName> = Vec::new();
        loop {
            let known = newest.len();
            let page = pages.next().await?;
            newest.extend(page.iter().filter_map(log_of).map(|log| log.name).filter(|log| log.line == line));
            if newest.len() == known {
                return Ok(newest);
            }
            newest.sort_by_key(|log| std::cmp::Reverse((log.last, log.first)));
            newest.truncate(KEPT);
        }
    }

    /// Adds the objects that `merged` was made from, as far as they still exist.
    pub(crate) async fn add_parts(&self, catalog: &mut Catalog, merged: &LogName) -> Result<(), StoreError> {
        let known: HashSet<LogName> = catalog.logs(merged.line).iter().map(|log| log.name).collect();
        let is_part =
            |log: &LogName| log.line == merged.line && log.first <= merged.last && log.last >= merged.first;

        for level in 0..merged.level {
            let mut pages = Pages::new(self, folder(level));
            pages.skip_to(before(merged.time, DAY));
            while !pages.is_done {
                let mut logs: Vec<_> = pages.next().await?.iter().filter_map(log_of).collect();
                pages.is_done |= logs.last().is_some_and(|log| before(log.name.time, DAY) > merged.time);
                logs.retain(|log| is_part(&log.name) && !known.contains(&log.name));
                catalog.add_logs(logs);
            }
        }
        Ok(())
    }

    /// The content of an object, or `None` if it does not exist. An oversized object is returned as empty, so that its
    /// reader treats it like any other damaged one.
    ///
    /// # Errors
    /// The object storage failed.
    pub async fn find_object(&self, name: &Name) -> Result<Option<bytes::Bytes>, StoreError> {
        match self.get(name).await {
            Err(error) if error.is_missing() => Ok(None),
            Err(error) if error.is_oversized() => Ok(Some(bytes::Bytes::new())),
            found => found.map(Some),
        }
    }

    async fn list_all(&self, prefix: &str) -> Result<Vec<Listed>, StoreError> {
        let (mut pages, mut objects) = (Pages::new(self, prefix.to_owned()), Vec::new());
        while !pages.is_done {
            objects.extend(pages.next().await?);
        }
        Ok(objects)
    }
}

impl Catalog {
    /// Returns whether the listed log objects continue from the newest full backup without a gap. They must reach both
    /// the index `shipped` and the last entry of any listed object.
    fn reaches(&self, line: u64, shipped: u64) -> bool {
        let last = self.logs(line).iter().map(|log| log.name.last).fold(shipped, u64::max);
        self.fulls(line).last().is_none_or(|full| self.end_of(&full.name).index >= last)
    }
}

/// Lists the log objects, level by level.
struct Scan<'a> {
    store: &'a Store,
    survey: Survey,
    limits: Limits,
    may_skip: bool,
    has_skipped: bool,
    /// From this time on, objects outside the focus are left out. It carries over to the lower levels, whose objects
    /// would otherwise appear to be unmerged.
    cutoff: Moment,
}

impl<'a> Scan<'a> {
    fn new(store: &'a Store, catalog: Catalog, limits: Limits, may_skip: bool) -> Self {
        let survey = Survey { catalog, is_partial: false, has_more_covered: false };
        Self { store, survey, limits, may_skip, has_skipped: false, cutoff: Moment(u64::MAX) }
    }

    async fn run(&mut self) -> Result<(), StoreError> {
        for level in (0..=TOP_LEVEL).rev() {
            let found = self.level(level).await?;
            self.survey.catalog.add_logs(found);
        }
        self.survey.catalog.scope.has_skipped = self.has_skipped;
        Ok(())
    }

    async fn level(&mut self, level: u8) -> Result<Vec<Stored<LogName>>, StoreError> {
        let coverage = Coverage::new(&self.survey.catalog);
        let mut pages = Pages::new(self.store, folder(level));
        // Skip ahead only on levels 0 and 1. The higher levels have one object per hour or per day, so listing them
        // completely is cheap.
        if self.may_skip && self.limits.covered == 0 && level < 2 {
            self.has_skipped |= pages.skip_to(coverage.first_needed(&self.survey.catalog));
        }
        let (mut found, mut covered, mut unmerged) = (Vec::new(), 0, 0);
        let Focus { from, until } = self.survey.catalog.scope.focus;
        let overhang = if level == TOP_LEVEL { DAY } else { 0 };
        let mut allowance = UNFOCUSED_OBJECTS.saturating_add(self.limits.covered);

        while !pages.is_done {
            let page = pages.next().await?;
            let written = page.iter().map(|object| object.written).max();
            self.survey.catalog.written = self.survey.catalog.written.max(written);
            let mut covered_until = None;
            for log in page.iter().filter_map(log_of) {
                let time = log.name.time;
                let is_unfocused = time < from || before(time, overhang) > until;
                if is_unfocused && (allowance == 0 || time >= self.cutoff) {
                    self.cutoff = self.cutoff.min(time);
                    self.survey.catalog.scope.is_abridged = true;
                    if time > until {
                        return Ok(found);
                    }
                    pages.skip_to(from);
                    continue;
                }

                covered_until = coverage.of(log.name.line, log.name.first, log.name.last);
                match covered_until {
                    Some(_) => covered += 1,
                    None => unmerged += usize::from(log.bytes < SMALL_BYTES),
                }
                if unmerged > self.limits.unmerged {
                    self.survey.is_partial = true;
                    return Ok(found);
                }
                if covered_until.is_none() || covered <= self.limits.covered {
                    allowance -= usize::from(is_unfocused);
                    found.push(log);
                }
            }
            if covered > self.limits.covered {
                self.survey.has_more_covered = true;
                if let Some(time) = covered_until.filter(|_| self.may_skip) {
                    self.has_skipped |= pages.skip_to(before(time, MARGIN));
                }
            }
        }
        Ok(found)
    }
}

/// Records which Raft entries are in the archive. It maps each timeline to its ranges of entries, in ascending order.
/// Only the log objects that have been listed so far count.
struct Coverage(BTreeMap<u64, Vec<Span>>);

struct Span {
    first: u64,
    last: u64,
    /// The time of the last entry.
    time: Moment,
}

impl Coverage {
    fn new(catalog: &Catalog) -> Self {
        let mut lines: BTreeMap<u64, Vec<Span>> = BTreeMap::new();
        for Stored { name, .. } in catalog.all_logs() {
            let spans = lines.entry(name.line).or_default();
            match spans.last_mut().filter(|span| name.first <= span.last.saturating_add(1)) {
                Some(span) if name.last > span.last => (span.last, span.time) = (name.last, name.time),
                Some(_) => {}
                None => spans.push(Span { first: name.first, last: name.last, time: name.time }),
            }
        }
        Self(lines)
    }

    /// Checks whether the log objects found so far hold the entries from `first` to `last` without a gap. If so,
    /// returns the time at which that gapless range ends.
    fn of(&self, line: u64, first: u64, last: u64) -> Option<Moment> {
        let spans = self.0.get(&line)?;
        let span = spans[..spans.partition_point(|span| span.first <= first)].last()?;
        (span.last >= last).then_some(span.time)
    }

    /// Returns the timestamp from which log objects must still be listed. Earlier entries either precede every full
    /// backup, or are in log objects that have already been found.
    fn first_needed(&self, catalog: &Catalog) -> Moment {
        let needed = catalog.restorable_lines().map(|line| {
            let oldest = catalog.fulls(line)[0].name;
            let covered_until = self.of(line, oldest.index.saturating_add(1), oldest.index);
            covered_until.map_or(before(oldest.time, FULL_MARGIN), |time| before(time, MARGIN))
        });
        needed.min().unwrap_or_default()
    }
}

/// A listing in pages.
struct Pages<'a> {
    store: &'a Store,
    prefix: String,
    after: Option<String>,
    size: usize,
    is_done: bool,
}

impl<'a> Pages<'a> {
    fn new(store: &'a Store, prefix: String) -> Self {
        Self { store, prefix, after: None, size: FIRST_PAGE, is_done: false }
    }

    /// Makes the next page start at the objects with this timestamp. Returns whether that moved the listing forward.
    fn skip_to(&mut self, time: Moment) -> bool {
        let after = Some(format!("{}{}", self.prefix, time.stamp()));
        let skips = !self.is_done && time > Moment::default() && after > self.after;
        if skips {
            (self.after, self.size) = (after, FIRST_PAGE);
        }
        skips
    }

    /// The next page; empty at the end.
    async fn next(&mut self) -> Result<Vec<Listed>, StoreError> {
        if self.is_done {
            return Ok(Vec::new());
        }
        let page = self.store.list(&self.prefix, self.after.as_deref(), self.size).await?;
        self.is_done = page.len() < self.size;
        self.after = page.last().map(|object| object.path.clone());
        self.size = (2 * self.size).min(LARGEST_PAGE);
        Ok(page)
    }
}

fn folder(level: u8) -> String {
    format!("log/{level}/")
}

fn before(time: Moment, millis: u64) -> Moment {
    Moment(time.0.saturating_sub(millis))
}

fn log_of(object: &Listed) -> Option<Stored<LogName>> {
    match Name::parse(&object.path)? {
        Name::Log(name) => Some(Stored { name, bytes: object.bytes }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::FullName;
    use crate::records::{self, Shipper};

    /// Entry `n` is applied `n` seconds after this time.
    const START: u64 = 1_800_000_000_000;

    fn log(level: u8, first: u64, last: u64) -> LogName {
        LogName { level, line: 1, first, last, revision: None, time: Moment(START + last * 1000) }
    }

    /// A full backup of entry 1, these log objects, and a shipper record that announces all of them.
    async fn archive(logs: impl IntoIterator<Item = LogName>) -> Store {
        let store = Store::in_memory();
        let full = FullName { line: 1, index: 1, revision: 1, time: Moment(START), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        let mut record = Shipper::default();
        for log in logs {
            record.shipped = record.shipped.max(log.last);
            store.put(&Name::Log(log), "x".into()).await.unwrap();
        }
        store.put(&Name::Shipper { line: 1, epoch: 1 }, records::write(&record)).await.unwrap();
        store
    }

    fn level_0(entries: std::ops::RangeInclusive<u64>) -> impl Iterator<Item = LogName> {
        entries.map(|index| log(0, index, index))
    }

    #[tokio::test]
    async fn covered_objects_are_skipped_and_all_others_are_found() {
        // Entry 3000 was alone in its minute, and 3100 to 3109 were lost.
        let merged = [log(2, 1, 2999), log(1, 3001, 3099), log(2, 3110, 8000)];
        let store = archive(level_0(1..=3099).chain(level_0(3110..=8010)).chain(merged)).await;
        let full =
            FullName { line: 1, index: 3110, revision: 1, time: log(0, 1, 3110).time, encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        let listed = store.requests().list;
        let survey = store.survey_within(Limits::MEMBER).await.unwrap().catalog;
        assert_eq!(store.requests().list - listed, 9, "one page per folder, and a second one of level 0");
        assert_eq!(store.survey().await.unwrap().all_logs(), survey.all_logs(), "the gap is confirmed");
        assert_eq!(survey.all_logs().len(), 3 + 1 + 10);
        assert_eq!(survey.runs(1), store.catalog().await.unwrap().runs(1));
        let pruning = store.survey_within(Limits { covered: 100, ..Limits::MEMBER }).await.unwrap();
        assert_eq!((pruning.catalog.all_logs().len(), pruning.has_more_covered), (14 + 100, true));
        assert_eq!(store.recent_logs(1, log(0, 1, 7990).time).await.unwrap()[0], log(0, 8010, 8010));
    }

    #[tokio::test]
    async fn objects_of_a_clock_that_was_set_back_are_found() {
        let hidden = LogName { time: log(0, 1, 500).time, ..log(0, 3001, 3005) };
        for later in [None, Some(log(0, 3006, 3010))] {
            let store = archive([log(2, 1, 3000), hidden].into_iter().chain(later)).await;
            assert_eq!(store.survey().await.unwrap().runs(1), store.catalog().await.unwrap().runs(1));
        }
    }

    #[tokio::test]
    async fn memory_is_bounded_if_nothing_was_merged() {
        let store = archive(level_0(1..=1500)).await;
        let survey = store.survey_within(Limits { covered: 0, unmerged: 200 }).await.unwrap();
        assert_eq!((survey.catalog.all_logs().len(), survey.is_partial), (200, true));
        assert_eq!(store.survey().await.unwrap().all_logs().len(), 1500);
    }

    #[tokio::test]
    async fn the_newest_of_many_epochs_is_found() {
        let store = archive([]).await;
        for epoch in 700..=2345 {
            store.put(&Name::Shipper { line: 1, epoch }, "{}".into()).await.unwrap();
        }
        assert_eq!(store.outline().await.unwrap().shippers, [(1, 2345)]);
    }

    #[tokio::test]
    async fn a_clock_that_was_set_back_before_the_newest_full_backup_causes_no_gap() {
        const HOUR: u64 = 3_600_000;
        for (hidden, behind) in [(11..=15, 2 * HOUR), (2..=20, 8 * HOUR), (19..=20, START - HOUR)] {
            let misdate = |log: LogName| {
                if hidden.contains(&log.last) {
                    LogName { time: before(log.time, behind), ..log }
                } else {
                    log
                }
            };
            let store = archive(level_0(2..=30).map(misdate)).await;
            let full =
                FullName { line: 1, index: 20, revision: 1, time: log(0, 1, 20).time, encrypted: false };
            store.put(&Name::Full(full), "x".into()).await.unwrap();

            assert_eq!(store.survey().await.unwrap().runs(1).len(), 1, "{hidden:?}");
            let target = crate::Target::Index(*hidden.start());
            assert!(store.survey_for(target, None).await.unwrap().plan(target, None).is_ok(), "{hidden:?}");

            store.delete(&Name::Log(misdate(log(0, 12, 12)))).await.unwrap();
            assert_eq!(store.survey().await.unwrap().unexpected_gaps().len(), 1, "{hidden:?}");
        }
    }
}
