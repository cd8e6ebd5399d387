//! The retention policy, which decides when objects expire.
//!
//! - Every point within the retention *window* stays restorable. This needs the newest full backup from before the
//!   window, and all entries since.
//! - One more full backup and its entries are kept as a spare. Pruning sees only names, and a member cannot verify an
//!   encrypted archive, so the full backup that the window needs may be damaged.
//! - Before that, only single full backups are kept: the last one of each of a configured number of hours, days and
//!   weeks.
//! - The newest full backup of the newest timeline and all entries after it are always kept, regardless of the clock.
//! - While a timeline has a full backup, its last log object is kept, because its cluster needs that to
//!   [attach](crate::attach).
//! - A full backup is never treated as older than the objects before it, so one that is misdated to 1970 does not
//!   shorten the window.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::catalog::Stored;
use crate::layout::{FullName, Name};
use crate::{Catalog, Moment};

/// The number of old upload claim records (epochs) to keep. A member finds the newest epoch by probing each number
/// after the last one that it saw. A member that was down for a long time therefore needs the records in between.
const KEPT_EPOCHS: u64 = 100;
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// A retention policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// How far back every point stays restorable; `None` keeps everything.
    pub window: Option<Duration>,
    /// How many hourly, daily and weekly full backups to keep from before the retention window, as `(period, count)`.
    /// For example, one day and 7 keep one full backup for each of seven days.
    pub copies: [(Duration, usize); 3],
}

/// An invalid retention setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The retention window is invalid.
    #[error("{0}: write it as 30d, 2w or 72h, or 0 to keep everything")]
    Window(String),
    /// The numbers of full backups to keep are invalid.
    #[error("{0}: write it as hourly=24,daily=7,weekly=4")]
    Copies(String),
}

impl Policy {
    /// Creates a policy. The array holds the numbers of hourly, daily and weekly full backups to keep.
    pub(crate) fn new(window: Option<Duration>, [hourly, daily, weekly]: [usize; 3]) -> Self {
        Self { window, copies: [(HOUR, hourly), (DAY, daily), (WEEK, weekly)] }
    }

    /// Returns a policy that keeps every object that `self` or `other` would keep.
    pub(crate) fn longest(&self, other: &Self) -> Self {
        let window = self.window.zip(other.window).map(|(one, other)| one.max(other));
        Self::new(window, [0, 1, 2].map(|span| self.copies[span].1.max(other.copies[span].1)))
    }

    /// Parses `--backup-retention` (such as `30d`) and `--backup-keep` (such as `hourly=24,daily=7,weekly=4`).
    ///
    /// # Errors
    /// A value is malformed.
    pub fn parse(window: &str, keep: &str) -> Result<Self, PolicyError> {
        let wrong = || PolicyError::Window(window.to_owned());
        let digits = window.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
        let count: u32 = digits.parse().map_err(|_| wrong())?;
        let unit = match &window[digits.len()..] {
            "" if count == 0 => HOUR,
            "h" => HOUR,
            "d" => DAY,
            "w" => WEEK,
            _ => return Err(wrong()),
        };
        let mut counts = [0; 3];
        for part in keep.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let wrong = || PolicyError::Copies(keep.to_owned());
            let (name, count) = part.split_once('=').ok_or_else(wrong)?;
            let position =
                ["hourly", "daily", "weekly"].iter().position(|known| *known == name).ok_or_else(wrong)?;
            counts[position] = count.parse().map_err(|_| wrong())?;
        }
        Ok(Self::new((count > 0).then(|| unit.saturating_mul(count)), counts))
    }
}

impl Catalog {
    /// Returns the objects that `policy` no longer keeps.
    pub fn expired(&self, policy: &Policy, now: Moment) -> Vec<Name> {
        let Some(window) = policy.window else { return Vec::new() };
        let start = Moment(now.0.saturating_sub(window.as_millis() as u64));
        let newest_line = self.restorable_lines().next_back();
        let mut expired = Vec::new();
        let lines: BTreeSet<u64> = self.restorable_lines().chain(self.logged_lines()).collect();
        for line in lines {
            let fulls = self.fulls(line);
            // Find the newest full backup from before the window.
            let is_before = |full: &Stored<FullName>| {
                let time = self.effective_time(&full.name, now);
                // Only the log objects before a misdated full backup show its age.
                let is_misdated = time.0.saturating_sub(full.name.time.0) > HOUR.as_millis() as u64;
                time <= start && !(is_misdated && self.is_abridged())
            };
            let base = fulls.iter().rposition(is_before).unwrap_or(0);
            let spare = base.saturating_sub(1);
            let newest = self
                .logs(line)
                .iter()
                .map(|log| log.name.time)
                .chain(fulls.iter().map(|full| full.name.time))
                .chain(self.unlisted_end(line))
                .max();
            let has_expired = newest.is_none_or(|newest| newest <= start) && newest_line != Some(line);
            // Keep the log objects of a timeline that has no full backup yet, because its first full backup may still
            // be uploading.
            if fulls.is_empty() && (!has_expired || newest_line.is_none_or(|newest| newest < line)) {
                continue;
            }
            let kept = if has_expired { fulls.len() } else { spare };
            let copies = kept_fulls(&fulls[..kept], policy);
            let gone = fulls[..kept].iter().filter(|full| !copies.contains(&full.name.index));
            expired.extend(gone.map(|full| Name::Full(full.name)));
            let first_kept = fulls.get(kept).map_or(u64::MAX, |full| full.name.index);
            let is_left = kept < fulls.len() || !copies.is_empty();
            let newest_entry = self.logs(line).iter().map(|log| log.name.last).max().filter(|_| is_left);
            let logs = self.logs(line).iter();
            let logs = logs.filter(|log| log.name.last <= first_kept && Some(log.name.last) != newest_entry);
            expired.extend(logs.map(|log| Name::Log(log.name)));
        }
        for (line, newest) in &self.shippers {
            let oldest = newest.saturating_sub(KEPT_EPOCHS);
            let known = self.epochs.iter().filter(|(of, epoch)| of == line && *epoch < oldest);
            expired.extend(known.map(|(line, epoch)| Name::Shipper { line: *line, epoch: *epoch }));
        }
        expired
    }

    /// Returns the time that retention uses for a full backup: the latest timestamp among the backup and the objects
    /// that precede it in its timeline. This corrects a backup that a wrong clock dated too early. Timestamps in the
    /// future are ignored, because they also come from a wrong clock.
    fn effective_time(&self, full: &FullName, now: Moment) -> Moment {
        let fulls = self.fulls(full.line).iter().map(|full| full.name.point());
        let logs = self.logs(full.line).iter().map(|log| log.name.point());
        let before = fulls.chain(logs).filter(|point| point.index <= full.index && point.time <= now);
        before.map(|point| point.time).max().unwrap_or(full.time)
    }
}

/// Selects the old full backups that `--backup-keep` retains, and returns their Raft indexes. For example, `daily=7`
/// selects the last full backup of each of the seven newest days that have a full backup.
fn kept_fulls(old: &[Stored<FullName>], policy: &Policy) -> BTreeSet<u64> {
    let mut kept = BTreeSet::new();
    for (span, count) in policy.copies {
        let mut spans = BTreeSet::new();
        for full in old.iter().rev() {
            let number = full.name.time.0 / span.as_millis() as u64;
            if spans.len() < count && spans.insert(number) {
                kept.insert(full.name.index);
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Target;
    use crate::layout::LogName;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// Builds timelines with one full backup and one log object for each of these days.
    fn archive(lines: &[(u64, std::ops::Range<u64>)]) -> Catalog {
        let mut names = Vec::new();
        for (line, days) in lines {
            for day in days.clone() {
                let (time, index) = (Moment(day * DAY_MS + 1000), day * 10 + 10);
                let (line, revision) = (*line, index as i64);
                names.push(Name::Full(FullName { line, index, revision, time, encrypted: false }));
                let (first, last, time) = (index + 1, index + 10, Moment((day + 1) * DAY_MS));
                names.push(Name::Log(LogName { level: 3, line, first, last, revision: None, time }));
            }
        }
        Catalog::new(names.into_iter().map(|name| (name.to_string(), 1)))
    }

    /// Returns the days of the full backups and of the log objects that are kept.
    fn check(catalog: &Catalog, window: &str, keep: &str, day: u64) -> (Vec<u64>, Vec<u64>) {
        let mut left = catalog.clone();
        let now = Moment(day * DAY_MS + 5000);
        for name in catalog.expired(&Policy::parse(window, keep).unwrap(), now) {
            left.forget(&name);
        }
        let fulls = left.all_fulls().iter().map(|full| full.name.index / 10 - 1);
        (fulls.collect(), left.all_logs().iter().map(|log| log.name.first / 10 - 1).collect())
    }

    #[test]
    fn each_point_of_the_window_stays() {
        let catalog = archive(&[(1, 0..20)]);
        let all = |days: std::ops::Range<u64>| days.collect::<Vec<_>>();
        assert_eq!(check(&catalog, "0", "", 20), (all(0..20), all(0..20)));
        assert_eq!(check(&catalog, "3d", "", 20), (all(16..20), all(16..20)));
        assert_eq!(check(&catalog, "72h", "daily=2", 20), (all(14..20), all(16..20)));
        assert_eq!(check(&catalog, "3d", "weekly=2", 20).0, [13, 15, 16, 17, 18, 19]);
        assert_eq!(check(&catalog, "3d", "", 900), (all(18..20), all(18..20)), "the newest two always");
    }

    #[test]
    fn the_window_survives_the_loss_of_any_one_full_backup() {
        for (window, keep, day) in [(3, "", 20), (3, "daily=2", 20), (10, "weekly=1", 19), (3, "", 900)] {
            let mut catalog = archive(&[(1, 0..20)]);
            let policy = Policy::parse(&format!("{window}d"), keep).unwrap();
            catalog.forget_all(&catalog.expired(&policy, Moment(day * DAY_MS + 5000)));

            let start = Target::Time(Moment((day - window) * DAY_MS + 5000));
            for full in catalog.all_fulls() {
                let mut damaged = catalog.clone();
                damaged.forget(&Name::Full(full.name));
                assert!(damaged.plan(start, None).is_ok(), "{window}d {keep} without {}", full.name);
            }
        }
    }

    /// Simulates a machine that boots without a working real-time clock.
    #[test]
    fn a_misdated_full_backup_does_not_shorten_the_window() {
        let mut names: Vec<_> = (1..10).map(|day| (day, day * DAY_MS)).collect();
        (names[7].1, names[3].1) = (1000, 90 * DAY_MS);
        let full = |(index, time): (u64, u64)| {
            Name::Full(FullName { line: 1, index, revision: 1, time: Moment(time), encrypted: false })
        };
        let catalog = Catalog::new(names.into_iter().map(|name| (full(name).to_string(), 1)));
        let gone = catalog.expired(&Policy::parse("6d", "").unwrap(), Moment(10 * DAY_MS));
        let gone: Vec<_> = gone.iter().map(Name::to_string).collect();
        assert_eq!(gone.len(), 2, "those of days 1 and 2: {gone:?}");
    }

    /// The cluster has been idle since it started.
    #[test]
    fn the_last_entries_of_a_timeline_are_kept() {
        let full =
            |day| FullName { line: 1, index: 3, revision: 1, time: Moment(day * DAY_MS), encrypted: false };
        let log = |index, time| {
            let (level, line, first, last) = (0, 1, index, index);
            LogName { level, line, first, last, revision: Some(1), time: Moment(time) }
        };
        let names = [
            Name::Full(full(1)),
            Name::Full(full(9)),
            Name::Log(log(2, 1)),
            Name::Log(log(3, 2)),
            Name::Full(full(10)),
        ];
        let catalog = Catalog::new(names.iter().map(|name| (name.to_string(), 1)));
        let gone = catalog.expired(&Policy::parse("3d", "").unwrap(), Moment(20 * DAY_MS));
        assert_eq!(gone, [names[0].clone(), names[2].clone()]);
    }

    /// An interrupted prune deleted the full backups, but not the log objects.
    #[test]
    fn log_objects_without_a_full_backup_expire() {
        let (old, newer) = (archive(&[(1, 0..2)]), archive(&[(2, 3..5), (3, 3..4)]));
        let names =
            old.all_logs().iter().chain(newer.logs(2)).chain(newer.logs(3)).map(|log| Name::Log(log.name));
        let copies = newer.fulls(2).iter().map(|full| Name::Full(full.name));
        let catalog = Catalog::new(names.chain(copies).map(|name| (name.to_string(), 1)));
        let gone = catalog.expired(&Policy::parse("3d", "").unwrap(), Moment(90 * DAY_MS));
        let left: Vec<_> =
            catalog.all_logs().iter().filter(|log| !gone.contains(&Name::Log(log.name))).collect();
        assert_eq!(left.iter().map(|log| log.name.line).collect::<Vec<_>>(), [2, 2, 3], "{gone:?}");
    }

    #[test]
    fn an_ended_timeline_expires_completely() {
        let catalog = archive(&[(1, 0..10), (2, 30..40)]);
        assert_eq!(check(&catalog, "3d", "", 40), ((36..40).collect(), (36..40).collect()));
        assert_eq!(
            check(&catalog, "33d", "", 40).0,
            [&[6, 7, 8, 9][..], &(30..40).collect::<Vec<_>>()].concat()
        );
    }

    #[test]
    fn policies_are_read() {
        let policy = Policy::parse("2w", "hourly=24, weekly=4").unwrap();
        assert_eq!((policy.window, policy.copies), (Some(2 * WEEK), [(HOUR, 24), (DAY, 0), (WEEK, 4)]));
        assert_eq!(
            Policy::parse("30", "").unwrap_err().to_string(),
            "30: write it as 30d, 2w or 72h, or 0 to keep everything"
        );
        for (window, keep) in
            [("", ""), ("d", ""), ("1m", ""), ("-1d", ""), ("1d", "daily"), ("1d", "yearly=1")]
        {
            assert!(Policy::parse(window, keep).is_err(), "{window} {keep}");
        }
    }
}
