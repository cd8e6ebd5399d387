//! Finds gaps: changes that cannot be restored from an archive, because a member failed to upload them or their objects
//! were deleted.

use std::fmt;
use std::time::Duration;

use crate::catalog::Point;
use crate::layout::FullName;
use crate::store::{Store, StoreError};
use crate::{Catalog, Moment, claim};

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
    /// The newest log entries are missing: the upload claim reports more uploaded entries than the archive has.
    Tail {
        /// The last point before the gap.
        before: Point,
        /// The index of the last uploaded entry, according to the upload claim.
        last_entry: u64,
    },
    /// The timeline has log objects and no full backup to apply them to.
    NoFullBackup {
        /// The end of the last log object.
        last: Point,
    },
}

impl Catalog {
    /// Returns the gaps in a timeline that can be found from object names alone, oldest first.
    pub fn gaps(&self, line: u64) -> Vec<Gap> {
        let logs = self.logs(line);
        let Some(last) = logs.iter().map(|log| log.name.point()).max_by_key(|point| point.index) else {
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

    /// Returns the gaps in all timelines, except those that retention or a lifecycle rule explains.
    pub fn unexpected_gaps(&self) -> Vec<Gap> {
        let mut lines = self.logged_lines();
        lines.extend(self.restorable_lines());
        lines.into_iter().flat_map(|line| self.gaps(line)).filter(|gap| !gap.is_expected).collect()
    }

    fn last_entry(&self, line: u64) -> u64 {
        let fulls = self.fulls(line).iter().map(|full| full.name.index);
        fulls.chain(self.logs(line).iter().map(|log| log.name.last)).max().unwrap_or_default()
    }

    /// Returns the newest full backup of the newest timeline, if that timeline's log ends before it.
    fn full_ahead_of_log(&self) -> Option<FullName> {
        let line = self.restorable_lines().next_back()?;
        let last_logged = self.logs(line).iter().map(|log| log.name.last).max()?;
        self.fulls(line).last().map(|full| full.name).filter(|full| full.index > last_logged)
    }
}

/// Lists an archive for a report of its gaps.
///
/// A full backup is often stored before the log entries that precede it, which looks like a gap until they follow. If
/// the upload claim shows that they still can, this calls `on_wait` and waits for them until that backup is about a
/// minute old. The claim of a cluster that has crashed therefore delays no later recovery.
///
/// # Errors
/// The archive cannot be read.
pub async fn survey_after_uploads(
    store: &Store,
    mut now: Moment,
    on_wait: impl FnOnce(),
) -> Result<Catalog, StoreError> {
    let mut catalog = store.survey().await?;
    let mut on_wait = Some(on_wait);

    for pause in UPLOAD_PAUSES {
        let is_recent = |full: &FullName| now.0.saturating_sub(full.time.0) < MINUTE;
        let Some(full) = catalog.full_ahead_of_log().filter(is_recent) else { break };
        let Some(uploader) = claim::last_shipper(store, &catalog, full.line).await? else { break };
        if uploader.ended || uploader.shipped >= full.index {
            // No more entries will come, but they may have been uploaded since the listing.
            return store.survey().await;
        }

        if let Some(on_wait) = on_wait.take() {
            on_wait();
        }
        tokio::time::sleep(Duration::from_secs(pause)).await;
        now.0 += pause * 1000;
        catalog = store.survey().await?;
    }
    Ok(catalog)
}

/// Returns a gap if the newest log objects of a timeline are missing. Object names alone cannot show this, so the
/// catalog is compared with the upload claim.
///
/// # Errors
/// The archive cannot be read.
pub async fn missing_tail(store: &Store, catalog: &Catalog, line: u64) -> Result<Option<Gap>, StoreError> {
    let recorded = claim::last_shipper(store, catalog, line).await?.map(|record| record.shipped);
    let Some(last_entry) =
        recorded.filter(|recorded| *recorded > catalog.last_entry(line) && catalog.lists_end_of(line))
    else {
        return Ok(None);
    };
    // List the archive again, because the missing objects may have been uploaded after `catalog` was built.
    let catalog = store.survey_again(catalog).await?;
    let before =
        catalog.runs(line).last().map(|run| run.to).filter(|_| last_entry > catalog.last_entry(line));
    Ok(before.map(|before| Gap { line, extent: Extent::Tail { before, last_entry }, is_expected: false }))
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
            Extent::Tail { before, last_entry } => write!(
                f,
                "reached log entry {last_entry}, but the changes after {} are missing: they were deleted or never uploaded",
                describe_point(before)
            ),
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
