//! Finds the start of the *recovery window*: the period up to now in which every point can be restored.
//!
//! A *run* is a full backup and the entries that follow it without a gap, so the window is the archive's last run. But the
//! listing of a busy archive has only the oldest and the newest log objects, and the ones that it omits look like a gap.
//! The start that was reported before then decides.
//!
//! Invariant: the log objects between two full backups in the window were listed at least once. The first pass after a
//! takeover or a new full backup lists those that lead to it. Only the tools notice a later loss of such an object.
//!
//! | The log objects before the last run | Reported start | The window starts |
//! |---|---|---|
//! | Were listed, or no full backup precedes the run | Any | With the last run |
//! | Were not listed | None | With the last run, which may be later than the true start |
//! | Were not listed | Known | At the reported start, or later if pruning has deleted the entries there |

use backup::layout::FullName;
use backup::{Catalog, Moment};

/// Returns the start of the window, or `None` if the timeline has no full backup. `lists_logs_after` says whether
/// `catalog` has all log objects between a full backup and the next one.
pub(super) fn window_start(
    catalog: &Catalog,
    timeline: u64,
    reported: Option<Moment>,
    lists_logs_after: impl Fn(&FullName) -> bool,
) -> Option<Moment> {
    let runs = catalog.runs(timeline);
    let last_run_start = runs.last()?.from;

    let preceding_full = catalog.fulls(timeline).iter().rfind(|full| full.name.index < last_run_start.index);
    if preceding_full.is_none_or(|full| lists_logs_after(&full.name)) {
        return Some(last_run_start.time);
    }
    let Some(reported) = reported else { return Some(last_run_start.time) };

    // Pruning deletes the oldest log objects, and may keep the full backups before them.
    let oldest_entry = catalog.logs(timeline).first().map_or(last_run_start.index, |log| log.name.first);
    let oldest_unpruned_run = runs.iter().find(|run| run.from.index + 1 >= oldest_entry);
    let earliest = oldest_unpruned_run.map_or(last_run_start.time, |run| run.from.time);

    // The last run is certainly in the window. `clamp` would panic if a clock has been set back between the two runs.
    Some(reported.max(earliest).min(last_run_start.time))
}

#[cfg(test)]
mod tests {
    use backup::layout::{LogName, Name};

    use super::*;

    /// Returns the start for full backups and log objects of ten entries, by first index. Each time equals its index.
    fn start(fulls: &[u64], logs: &[u64], reported: Option<u64>, is_listed: bool) -> Option<u64> {
        let fulls = fulls.iter().map(|&index| {
            Name::Full(FullName { line: 1, index, revision: 1, time: Moment(index * 1000), encrypted: false })
        });
        let logs = logs.iter().map(|&first| {
            let last = first + 9;
            Name::Log(LogName { level: 0, line: 1, first, last, revision: None, time: Moment(last * 1000) })
        });
        let catalog = Catalog::new(fulls.chain(logs).map(|name| (name.to_string(), 1)));

        let reported = reported.map(|time| Moment(time * 1000));
        window_start(&catalog, 1, reported, |_| is_listed).map(|time| time.0 / 1000)
    }

    #[test]
    fn a_complete_listing_decides_alone() {
        for reported in [None, Some(5), Some(70)] {
            assert_eq!(start(&[], &[11], reported, true), None);
            assert_eq!(start(&[10, 20], &[11, 21], reported, true), Some(10));
            assert_eq!(start(&[10, 50], &[11, 51], reported, true), Some(50));
        }
    }

    #[test]
    fn the_reported_start_stands_in_for_unlisted_log_objects() {
        for (case, oldest_log, reported, expected) in [
            ("nothing was reported", 11, None, 50),
            ("no change", 11, Some(10), 10),
            ("after an earlier gap", 11, Some(30), 30),
            ("pruned up to a full backup", 31, Some(10), 30),
            ("pruned beyond a full backup", 35, Some(10), 50),
            ("reported after the last run's start", 11, Some(70), 50),
        ] {
            assert_eq!(start(&[10, 30, 50], &[oldest_log, 51], reported, false), Some(expected), "{case}");
        }
    }
}
