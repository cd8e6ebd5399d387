//! Finds gaps: changes that cannot be restored from an archive, because a member failed to upload them or their objects
//! were deleted.

use std::fmt;
use std::time::Duration;

use crate::catalog::Point;
use crate::records::Renewal;
use crate::store::{Store, StoreError};
use crate::{Catalog, Moment};

const MINUTE: u64 = 60 * 1000;
/// One hour in milliseconds, which is the shortest possible retention period.
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The seconds between two listings while the log has not reached the newest full backup. They grow, because each
/// listing of a bucket costs requests.
const UPLOAD_PAUSES: [u64; 6] = [1, 2, 4, 8, 16, 32];

/// A part of a timeline that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The timeline.
    pub line: u64,
    /// Where the gap is.
    pub extent: Extent,
    /// Whether the gap is a normal result of retention or of a lifecycle rule. For example, gaps are expected between
    /// old full backups that are kept longer than the log objects.
    pub is_expected: bool,
}

/// The position of a [`Gap`]. `before` is the last restorable point before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Log entries are missing, and a full backup follows them.
    Between {
        /// The last point before the gap.
        before: Point,
        /// The next full backup.
        after: Point,
    },
    /// Log entries are missing, and only log objects follow them.
    Unreachable {
        /// The last point before the gap.
        before: Point,
        /// The end of the last log object.
        last: Point,
    },
    /// The newest log entries are missing. Object names alone cannot show this.
    Tail {
        /// The last point before the gap.
        before: Point,
        /// What shows that there were later entries.
        sign: Sign,
    },
    /// The timeline has log entries and no full backup to apply them to.
    NoFullBackup {
        /// The end of the last log object, or else the state that the claim record reports.
        last: Point,
    },
}

/// What shows that a timeline had entries after its last object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    /// The claim record states that the entries up to this index were uploaded.
    Uploaded { index: u64 },
    /// The claim record states that uploads failed or were overdue. Older releases do not state the revision.
    NotUploaded { revision: Option<i64> },
    /// A mark names a later point. Its entries may still be uploaded.
    Mark { revision: i64 },
    /// The claim record exists but cannot be read, so it may state either of the first two.
    UnreadableClaim,
}

impl Gap {
    /// Returns whether a chain that ends with entry `index` has reached this gap.
    pub(crate) fn starts_by(&self, index: u64) -> bool {
        match self.extent {
            Extent::Between { before, .. }
            | Extent::Unreachable { before, .. }
            | Extent::Tail { before, .. } => before.index <= index,
            Extent::NoFullBackup { .. } => true,
        }
    }
}

/// Returns what a claim record says about entries after `last_entry`.
fn sign_in(record: &Renewal, last_entry: u64) -> Option<Sign> {
    if record.shipper.shipped > last_entry {
        return Some(Sign::Uploaded { index: record.shipper.shipped });
    }

    let report = record.report.as_ref()?;
    if let Some(unarchived) = report.unarchived {
        return (unarchived.index > last_entry)
            .then_some(Sign::NotUploaded { revision: Some(unarchived.revision) });
    }

    // Releases up to 0.9.0 state it only in the words of an error. A failed upload may have succeeded since.
    let shows_backlog = |error: &String| {
        error.starts_with("uploads are more than")
            || (error.contains("cannot write log/0/") && record.shipper.shipped == last_entry)
    };
    report.errors.iter().any(shows_backlog).then_some(Sign::NotUploaded { revision: None })
}

impl Catalog {
    /// Returns the gap at the end of a timeline, if the archive holds or knows of changes that cannot be restored.
    pub fn later_changes(&self, line: u64) -> Option<Gap> {
        let unreachable =
            self.gaps(line).pop().filter(|gap| matches!(gap.extent, Extent::Unreachable { .. }));
        unreachable.or_else(|| self.missing_tail(line))
    }

    /// Returns a gap if a record shows that the timeline had entries after its last object.
    pub fn missing_tail(&self, line: u64) -> Option<Gap> {
        let before = self.runs(line).last().filter(|_| self.lists_end_of(line))?.to;
        let last_entry = self.last_entry(line);

        let claimed = match self.claims.get(&line) {
            Some(Some(record)) => sign_in(record, last_entry),
            Some(None) => Some(Sign::UnreadableClaim),
            None => None,
        };
        let mark = self.newest_marks.get(&line).filter(|mark| mark.index > last_entry);
        let sign = claimed.or(mark.map(|mark| Sign::Mark { revision: mark.revision }))?;

        // Changes that never reached the archive are no fault of it, once the cluster has been restored without them.
        let has_successor = self.restorable_lines().next_back() > Some(line);
        let is_expected = has_successor && matches!(sign, Sign::NotUploaded { .. } | Sign::Mark { .. });
        Some(Gap { line, extent: Extent::Tail { before, sign }, is_expected })
    }

    /// Returns the gaps in a timeline that can be found from object names alone, oldest first.
    pub fn gaps(&self, line: u64) -> Vec<Gap> {
        let logs = self.logs(line);
        let last = logs.iter().map(|log| log.name.point()).max_by_key(|point| point.index);
        let Some(last) = last.or_else(|| self.claimed_without_objects(line)) else {
            return Vec::new();
        };
        let fulls = self.all_fulls().iter().map(|full| full.name.time);
        let newest = fulls.chain(self.all_logs().iter().map(|log| log.name.time)).max().unwrap_or_default();
        let is_older = |point: Point, millis: u64| point.time.0.saturating_add(millis) <= newest.0;
        // Find where the oldest remaining log object ends. Expiry deletes log objects oldest first, so it can explain
        // only gaps before that object. Leave out the timeline's last object, because retention always keeps it.
        let oldest = logs.iter().map(|log| log.name.last).filter(|index| *index < last.index).min();
        let has_log_until = |point: Point| oldest.is_some_and(|oldest| oldest <= point.index);
        let runs = self.runs(line);
        let between = runs.windows(2).map(|pair| {
            let (before, after) = (pair[0].to, pair[1].from);
            // Decide whether the gap is a normal result of expiry. There are two cases. Retention deletes all log
            // objects up to a full backup, so none remains up to the end of the gap. A bucket's lifecycle rule can stop
            // at any object, so none remains before the gap, and the gap must be at least a day old.
            let may_have_expired = !has_log_until(after) || (!has_log_until(before) && is_older(before, DAY));
            // Nothing after the last log object can have expired before that object is older than any retention.
            let follows_recent_log = before.index >= last.index && !is_older(last, HOUR);
            (Extent::Between { before, after }, may_have_expired && !follows_recent_log)
        });
        let has_ended = self.restorable_lines().next_back() > Some(line);
        let end = match runs.last() {
            None => Some((Extent::NoFullBackup { last }, has_ended)),
            Some(run) if run.to.index < last.index => {
                let is_expected = has_ended && oldest.is_none() && is_older(last, HOUR);
                Some((Extent::Unreachable { before: run.to, last }, is_expected))
            }
            Some(_) => None,
        };

        let is_listed = |(extent, _): &(Extent, bool)| match extent {
            Extent::Between { before, .. } | Extent::Unreachable { before, .. } => {
                let full = self.fulls(line).iter().rfind(|full| full.name.index <= before.index);
                full.is_none_or(|full| self.lists_logs_after(&full.name))
            }
            Extent::Tail { .. } | Extent::NoFullBackup { .. } => true,
        };
        between
            .chain(end)
            .filter(is_listed)
            .map(|(extent, is_expected)| Gap { line, extent, is_expected })
            .collect()
    }

    /// Returns the last state that the claim record of a timeline states, if no object of that timeline was stored.
    fn claimed_without_objects(&self, line: u64) -> Option<Point> {
        let record =
            self.claim(line).filter(|record| self.last_entry(line) == 0 && sign_in(record, 0).is_some())?;
        let unarchived = record.report.as_ref().and_then(|report| report.unarchived);
        let index = unarchived.map_or(record.shipper.shipped, |state| state.index);
        Some(Point { index, revision: unarchived.map(|state| state.revision), time: record.renewed })
    }

    /// Returns the gaps in all timelines, except those that retention or a lifecycle rule explains.
    pub fn unexpected_gaps(&self) -> Vec<Gap> {
        let mut lines = self.logged_lines();
        lines.extend(self.restorable_lines().chain(self.claims.keys().copied()));
        lines.into_iter().flat_map(|line| self.gaps(line)).filter(|gap| !gap.is_expected).collect()
    }

    /// Returns the newest timeline, and the index and time of a full backup or mark that is ahead of its log.
    fn ahead_of_log(&self) -> Option<(u64, u64, Moment)> {
        let line = self.restorable_lines().next_back()?;
        let last_logged = self.logs(line).iter().map(|log| log.name.last).max()?;

        let full = self.fulls(line).last().map(|full| (full.name.index, full.name.time));
        let mark = self.newest_marks.get(&line).map(|mark| (mark.index, mark.time));
        let (index, time) = full.max(mark).filter(|(index, _)| *index > last_logged)?;
        Some((line, index, time))
    }
}

/// Lists an archive for a report of its gaps.
///
/// A full backup or a mark is often stored before the log entries that precede it, which looks like a gap until they
/// follow. If the upload claim shows that they still can, this calls `on_wait` and waits for them until that object is
/// about a minute old. The claim of a cluster that has crashed therefore delays no later recovery.
///
/// # Errors
/// The archive cannot be read.
pub async fn survey_after_uploads(
    store: &Store,
    mut now: Moment,
    on_wait: impl FnOnce(),
) -> Result<Catalog, StoreError> {
    let survey = async || {
        let mut catalog = store.survey().await?;
        store.read_further_signs(&mut catalog).await?;
        Ok(catalog)
    };
    let mut catalog = survey().await?;
    let mut on_wait = Some(on_wait);

    // One fast clock must not end the wait.
    now = store.clock().map_or(now, |storage| storage.latest.min(now));

    for pause in UPLOAD_PAUSES {
        let Some((line, index, time)) = catalog.ahead_of_log() else { break };
        let may_upload = |record: &Renewal| !record.shipper.ended && record.shipper.shipped < index;
        if now.0.saturating_sub(time.0) >= MINUTE || !catalog.claim(line).is_some_and(may_upload) {
            break;
        }

        if let Some(on_wait) = on_wait.take() {
            on_wait();
        }
        tokio::time::sleep(Duration::from_secs(pause)).await;
        now.0 += pause * 1000;
        catalog = survey().await?;
    }
    Ok(catalog)
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use crate::plan::describe_point;
        write!(f, "timeline {} ", self.line)?;
        match &self.extent {
            Extent::Between { before, after } => write!(
                f,
                "cannot be restored to a point between {} and {}, because log objects are missing",
                describe_point(before),
                describe_point(after)
            ),
            Extent::Unreachable { before, last } => write!(
                f,
                "reached {}, but the changes after {} are lost, because log entry {} is missing",
                describe_point(last),
                describe_point(before),
                before.index + 1
            ),
            Extent::Tail { before, sign } => {
                let missing = format!("the changes after {}", describe_point(before));
                match sign {
                    Sign::Uploaded { index } => write!(
                        f,
                        "reached log entry {index}, but {missing} are missing: they were deleted or never uploaded"
                    ),
                    Sign::NotUploaded { revision: Some(revision) } => {
                        write!(f, "reached revision {revision}, but the cluster failed to upload {missing}")
                    }
                    Sign::NotUploaded { revision: None } => {
                        write!(f, "is incomplete: the cluster failed to upload {missing}")
                    }
                    Sign::Mark { revision } => {
                        write!(f, "has a mark at revision {revision}, but {missing} are missing")
                    }
                    Sign::UnreadableClaim => {
                        write!(f, "may lack {missing}, because the record of its last upload cannot be read")
                    }
                }
            }
            Extent::NoFullBackup { last } => {
                write!(
                    f,
                    "reached {}, but cannot be restored, because its full backup is missing",
                    describe_point(last)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::archive;
    use crate::layout::Name;
    use crate::records::{self, Shipper};
    use crate::retention::Policy;

    fn gaps(catalog: &Catalog) -> Vec<(&'static str, u64)> {
        let brief = |gap: Gap| match gap.extent {
            Extent::Between { before, .. } => ("between", before.index),
            Extent::Unreachable { before, .. } => ("unreachable", before.index),
            Extent::Tail { before, .. } => ("tail", before.index),
            Extent::NoFullBackup { last } => ("no full backup", last.index),
        };
        catalog.unexpected_gaps().into_iter().map(brief).collect()
    }

    #[test]
    fn deleted_objects_leave_gaps() {
        let logs = [(0, 11, 15), (0, 16, 20), (0, 21, 25), (0, 26, 30)];
        let without = |position: usize| [&logs[..position], &logs[position + 1..]].concat();
        assert_eq!(gaps(&archive(&[10, 20], &logs)), []);
        assert_eq!(gaps(&archive(&[10, 20], &without(0))), [("between", 10)]);
        assert_eq!(gaps(&archive(&[10, 20], &without(1))), [("between", 15)]);
        assert_eq!(gaps(&archive(&[10, 20], &without(2))), [("unreachable", 20)]);
        assert_eq!(gaps(&archive(&[], &logs)), [("no full backup", 30)]);
        assert_eq!(gaps(&archive(&[10, 20], &logs[..1])), [("between", 15)]);
    }

    const SECOND_FULL_TIME: Moment = Moment(20_000);

    /// An archive whose log ends at entry 15, before its second full backup.
    async fn log_behind_a_full_backup(uploader: Option<Shipper>) -> Store {
        let store = Store::in_memory();
        put_objects(&store, &archive(&[10, 20], &[(0, 11, 12), (0, 13, 15)])).await;
        if let Some(uploader) = uploader {
            store.put(&Name::Shipper { line: 1, epoch: 1 }, records::write(&uploader)).await.unwrap();
        }
        store
    }

    async fn put_objects(store: &Store, catalog: &Catalog) {
        let fulls = catalog.all_fulls().iter().map(|full| Name::Full(full.name));
        for name in fulls.chain(catalog.all_logs().iter().map(|log| Name::Log(log.name))) {
            store.put(&name, "unread".into()).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn log_entries_that_follow_their_full_backup_leave_no_gap() {
        let store = log_behind_a_full_backup(Some(Shipper { shipped: 15, ..Shipper::default() })).await;
        let (waits, is_waiting) = tokio::sync::oneshot::channel();
        let upload = async {
            is_waiting.await.unwrap();
            put_objects(&store, &archive(&[], &[(0, 16, 22)])).await;
        };

        let survey = survey_after_uploads(&store, SECOND_FULL_TIME, || waits.send(()).unwrap());
        let (catalog, ()) = tokio::join!(survey, upload);

        assert_eq!(gaps(&catalog.unwrap()), []);
    }

    #[tokio::test(start_paused = true)]
    async fn log_entries_that_never_arrive_leave_a_gap() {
        let behind = Shipper { shipped: 15, ..Shipper::default() };
        for (uploader, age, should_wait) in [
            (Some(behind.clone()), 0, true),
            (Some(behind.clone()), MINUTE, false),
            (Some(Shipper { ended: true, ..behind.clone() }), 0, false),
            (Some(Shipper { shipped: 20, ..behind.clone() }), 0, false),
            (None, 0, false),
        ] {
            let store = log_behind_a_full_backup(uploader.clone()).await;
            let (now, mut has_waited) = (Moment(SECOND_FULL_TIME.0 + age), false);

            let catalog = survey_after_uploads(&store, now, || has_waited = true).await.unwrap();

            assert_eq!(gaps(&catalog), [("between", 15)], "{uploader:?}");
            assert_eq!(has_waited, should_wait, "{uploader:?}, {age} ms after the full backup");
        }
    }

    /// The last renewal of a killed member's claim can be 30 seconds older than its last upload.
    #[test]
    fn an_old_claim_does_not_excuse_missing_entries_before_a_full_backup() {
        for (fulls, shipped) in [(&[10, 20][..], 12), (&[10, 20], 15), (&[10, 13, 30], 12)] {
            let mut catalog = archive(fulls, &[(0, 11, 12), (0, 13, 15)]);
            let report = Some(records::Report::default());
            let shipper = Shipper { shipped, ..Shipper::default() };
            catalog.claims.insert(1, Some(Renewal { shipper, report, ..Renewal::default() }));

            assert_eq!(gaps(&catalog), [("between", 15)], "{fulls:?} {shipped}");
        }
    }

    #[test]
    fn a_lifecycle_rule_that_keeps_full_backups_longer_leaves_no_gaps() {
        let logs = [(2, 50_001, 100_000), (2, 100_001, 150_000)];
        assert_eq!(gaps(&archive(&[10, 100_000], &logs)), []);
    }

    #[test]
    fn retention_leaves_no_gaps() {
        // In this test, entry `n` is applied at second `n`.
        const HOUR: u64 = 3600;
        let fulls: Vec<u64> = (1..8).map(|hour| hour * HOUR).collect();
        let logs: Vec<_> = (1..16).map(|half| (2, half * HOUR / 2 + 1, (half + 1) * HOUR / 2)).collect();
        let first = archive(&fulls, &logs);
        for has_ended in [false, true] {
            let fulls = first.all_fulls().iter().map(|full| full.name.to_string());
            let logs = first.all_logs().iter().map(|log| log.name.to_string());
            let second = has_ended.then(|| "full/19700101T090000.000Z-r1-i1-l2.db.zst".to_owned());
            let mut catalog = Catalog::new(fulls.chain(logs).chain(second).map(|name| (name, 1)));
            for hour in 1..14 {
                for name in
                    catalog.expired(&Policy::parse("2h", "hourly=3").unwrap(), Moment(hour * HOUR * 1000))
                {
                    catalog.forget(&name);
                }
                assert_eq!(gaps(&catalog), [], "hour {hour}");
            }
            assert!(catalog.runs(1).len() > 1, "single full backups are left");
        }
    }
}
