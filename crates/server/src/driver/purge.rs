//! Removes WAL, snapshot and database files that are no longer needed.
//!
//! A purge frees space in small steps, to spare the WAL's fsyncs. It does not if the member is stopping or the disk is
//! nearly full.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};

use backend::Backend;
use crossbeam_channel::Receiver;
use env::disk_space;
use env::{Disk, OpenMode};

use super::Common;
use super::archive_hold::{self, ArchiveHold, Hold};
use super::progress::Progress;
use super::threads::Threads;
use super::wal_budget::WalBudget;
use crate::log;
use crate::options::Options;

/// See [`backup_agent::Agent::archived_index`].
pub(crate) type ArchivedIndex = Box<dyn Fn() -> u64 + Send>;

/// The interval between two purges.
pub const INTERVAL: Duration = Duration::from_secs(30);
/// The interval between two purges while the WAL's disk has less than [`LOW_SPACE_BYTES`] of free space.
const LOW_SPACE_INTERVAL: Duration = Duration::from_secs(1);
const LOW_SPACE_BYTES: u64 = 512 << 20;
/// How long [`before_start`] waits for another process to release the database.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// The databases received from a leader that will never be installed, because this member is past their index.
#[derive(Debug, Default)]
pub(super) struct ObsoleteDatabases {
    /// 0 if there is nothing new to remove.
    below_index: AtomicU64,
}

impl ObsoleteDatabases {
    /// Has the databases below `index` removed.
    pub(super) fn extend_to(&self, index: u64) {
        self.below_index.fetch_max(index, Release);
    }

    fn remove(&self, disk: &dyn Disk, snap_dir: &Path) {
        let index = self.below_index.swap(0, Acquire);
        if index > 0
            && let Err(error) = wal::snap::remove_db_files_below(disk, snap_dir, index)
        {
            log::warn!("failed to remove an obsolete database snapshot received from the leader",
                "error" => error.to_string());
        }
    }
}

/// Purges the WAL of a member that has not opened its files yet, if the disk is nearly full or the segments for the backup
/// archive exceed their budget. Opening the files needs free space. Otherwise nothing is removed, because a repair may
/// need the old segments.
pub(crate) fn before_start(disk: &Arc<dyn Disk>, options: &Options) {
    let setup = &options.bootstrap;
    let db = setup.snap_dir().join("db");
    let exceeds_budget = options.backup.is_some() && {
        let budget = WalBudget::new(setup).known_bytes(db.metadata().map_or(0, |file| file.len()));
        match (archive_hold::segments(&**disk, &setup.wal_dir(), options.max_wals), budget) {
            (Ok(segments), Some(budget)) => {
                ArchiveHold::default().decide(0, &segments, budget) == Hold::Exceeded
            }
            // The purge thread decides once the member runs.
            (Err(_), _) | (_, None) => false,
        }
    };

    if exceeds_budget || is_space_low(&setup.wal_dir()) {
        purge_closed_wal(disk, &db, &setup.wal_dir(), options.max_wals);
    }
}

fn purge_closed_wal(disk: &Arc<dyn Disk>, db: &Path, dir: &Path, keep: usize) {
    let segments = wal::segments(&**disk, dir).unwrap_or_default();
    let Some(last) = segments.last().filter(|_| keep > 0 && segments.len() > keep) else { return };

    // The start reports or repairs whatever cannot be read here.
    let read_only = backend::Options {
        read_only: true,
        initial_map_bytes: 0,
        lock_timeout: Some(LOCK_TIMEOUT),
        ..backend::Options::default()
    };
    let Ok(backend) = Backend::open(disk.clone(), db, read_only) else { return };
    let Ok(Some(snapshot)) = wal::newest_valid_snapshot(&**disk, dir, |_| true) else { return };
    if backend.consistent_position().index < snapshot.position.index {
        return;
    }

    // The last run may have ended before it fsynced the snapshot record or its commit index.
    if disk.open(&dir.join(last.file_name()), OpenMode::ReadWrite).and_then(|file| file.sync_data()).is_ok() {
        remove_old(&**disk, dir, ".wal", keep, Some(snapshot.position.index), &|| true);
    }
}

fn is_space_low(dir: &Path) -> bool {
    disk_space::free_bytes(dir).is_some_and(|free| free < LOW_SPACE_BYTES)
}

/// Starts the purge thread, which runs until `ending` is closed.
pub fn start(
    common: &Common,
    options: &Options,
    backend: Backend,
    archived: Option<ArchivedIndex>,
    ending: Receiver<()>,
    threads: &mut Threads,
) -> io::Result<()> {
    let disk = common.disk.clone();
    let progress = common.progress.clone();
    let options = options.clone();
    backend.keep_replaced_files();
    threads.start("purge", move || run(&*disk, &progress, &options, &backend, archived, &ending), || {})
}

fn run(
    disk: &dyn Disk,
    progress: &Progress,
    options: &Options,
    backend: &Backend,
    archived: Option<ArchivedIndex>,
    ending: &Receiver<()>,
) {
    log_purges(options);
    let wal_dir = options.bootstrap.wal_dir();
    let is_urgent =
        || ending.try_recv().is_err_and(|error| error.is_disconnected()) || is_space_low(&wal_dir);

    let budget = WalBudget::new(&options.bootstrap);
    let mut archive_hold = ArchiveHold::default();
    let mut decide = || {
        let Some(archived) = &archived else { return Ok(Hold::Nothing) };
        let segments = archive_hold::segments(disk, &wal_dir, options.max_wals)?;
        Ok(archive_hold.decide(archived(), &segments, budget.bytes(backend.size_bytes())))
    };

    purge(disk, progress, options, decide(), &is_urgent);
    let mut purged_at = Instant::now();
    while ending.recv_timeout(LOW_SPACE_INTERVAL).is_err_and(|error| error.is_timeout()) {
        backend.free_replaced_files();
        progress.obsolete_databases.remove(disk, &options.bootstrap.snap_dir());

        let is_due = purged_at.elapsed() >= INTERVAL;
        let hold = decide();
        if is_due || matches!(hold, Ok(Hold::Exceeded)) || is_space_low(&wal_dir) {
            purge(disk, progress, options, hold, &is_urgent);
        }

        if is_due {
            // Reduce resident memory. Pages of the memory-mapped database would otherwise stay mapped into this process
            // after a single read. Releasing them is cheap: a page that is read again costs only one minor page fault.
            backend.release_resident();
            purged_at = Instant::now();
        }
    }
}

fn purge(
    disk: &dyn Disk,
    progress: &Progress,
    options: &Options,
    hold: Result<Hold, wal::Error>,
    is_urgent: &dyn Fn() -> bool,
) {
    let setup = &options.bootstrap;
    let is_exceeded = matches!(hold, Ok(Hold::Exceeded));
    let is_urgent = &|| is_exceeded || is_urgent();

    purge_wal(disk, &setup.wal_dir(), options.max_wals, progress.wal_needed_from(), hold, is_urgent);
    remove_old(disk, &setup.snap_dir(), ".snap", options.max_snapshots, None, is_urgent);
    remove_old(disk, &setup.snap_dir(), ".snap.db", options.max_snapshots, None, is_urgent);
}

fn purge_wal(
    disk: &dyn Disk,
    dir: &Path,
    keep: usize,
    for_followers: Option<u64>,
    hold: Result<Hold, wal::Error>,
    is_urgent: &dyn Fn() -> bool,
) {
    let needed = match hold {
        Ok(Hold::From(index)) => Some(index.min(for_followers.unwrap_or(index))),
        Ok(Hold::Nothing | Hold::Exceeded) => for_followers,
        // The archive may need any segment, so all of them stay until the next round.
        Err(error) => {
            log::warn!("failed to purge old files", "error" => error.to_string());
            return;
        }
    };
    remove_old(disk, dir, ".wal", keep, needed, is_urgent);
}

fn log_purges(options: &Options) {
    let (snap, wal) = (options.bootstrap.snap_dir(), options.bootstrap.wal_dir());
    for (dir, suffix, keep) in [
        (&snap, "snap.db", options.max_snapshots),
        (&snap, "snap", options.max_snapshots),
        (&wal, "wal", options.max_wals),
    ] {
        if keep > 0 {
            log::info!(
                "started to purge file",
                "dir" => dir.display().to_string(),
                "suffix" => suffix,
                "max" => keep,
                "interval" => INTERVAL
            );
        }
    }
}

fn remove_old(
    disk: &dyn Disk,
    dir: &Path,
    suffix: &str,
    keep: usize,
    needed: Option<u64>,
    is_urgent: &dyn Fn() -> bool,
) {
    if keep == 0 {
        return;
    }
    match wal::purge(disk, dir, suffix, keep, needed, is_urgent) {
        Ok(removed) => {
            for path in removed {
                log::info!("purged", "path" => path.display().to_string());
            }
        }
        Err(error) => log::warn!("failed to purge old files", "error" => error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use env::sim::{Fault, SimDisk};
    use types::{ConfState, Entry, EntryKind, HardState, LogPosition};
    use wal::{Batch, Wal, WalSnapshot};

    use super::*;

    const SNAPSHOT: LogPosition = LogPosition { index: 6, term: 2 };

    #[test]
    fn only_databases_below_the_highest_reported_index_are_removed() {
        let disk = SimDisk::new();
        let dir = Path::new("snap");
        disk.create_dir_all(dir, 0o700).unwrap();
        let paths = [3, 6, 7, 9].map(|index| dir.join(wal::snap::db_file_name(index)));
        for path in &paths {
            disk.open(path, OpenMode::CreateNew(0o600)).unwrap();
        }

        let obsolete = ObsoleteDatabases::default();
        obsolete.extend_to(7);
        obsolete.extend_to(4);
        obsolete.remove(&disk, dir);
        assert_eq!(paths.map(|path| disk.exists(&path).unwrap()), [false, false, true, true]);
    }

    /// Writes the entries 1 to 8 into a segment each, and purges on a full disk. Returns the number of segments left.
    fn left_after_purge(applied: u64, commit: u64, keep: usize) -> usize {
        let simulated = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
        let (db, dir) = (Path::new("db"), Path::new("wal"));

        let mut log =
            Wal::create(disk.clone(), dir, b"", wal::Options { segment_bytes: 4096, no_sync: false })
                .unwrap();
        for index in 1..=8 {
            let entries = [Entry { index, term: 2, kind: EntryKind::Normal, data: vec![1; 5000].into() }];
            let hard_state = Some(HardState { term: 2, vote: 1, commit: commit.min(index) });
            log.append(&Batch { entries: &entries, hard_state }).unwrap();
        }
        log.save_snapshot(&WalSnapshot {
            position: SNAPSHOT,
            conf_state: Some(ConfState::new(vec![1], Vec::new())),
        })
        .unwrap();
        drop(log);

        let options = backend::Options { initial_map_bytes: 1 << 20, ..backend::Options::default() };
        let backend = Backend::open(disk.clone(), db, options).unwrap();
        backend.append(backend::WriteSet {
            applied: Some(LogPosition { index: applied, term: 2 }),
            ..Default::default()
        });
        backend.commit().unwrap();
        drop(backend);

        simulated.fail_after(simulated.operations() + 1, Fault::DiskFull);
        purge_closed_wal(&disk, db, dir, keep);
        assert_eq!(wal::read(&*disk, dir, SNAPSHOT).unwrap().entries.len(), 2);
        wal::segments(&*disk, dir).unwrap().len()
    }

    #[test]
    fn a_start_on_a_full_disk_removes_only_segments_that_it_does_not_need() {
        assert_eq!(left_after_purge(8, 8, 5), 5);
        assert_eq!(left_after_purge(8, 8, 1), 4, "the start reads from the snapshot on");
        assert_eq!(left_after_purge(8, 8, 0), 9, "0 keeps all");
        assert_eq!(left_after_purge(3, 8, 1), 9, "the database is older than the snapshot");
        assert_eq!(left_after_purge(8, 5, 1), 9, "the snapshot is not committed");
    }

    /// Regression test: a failed listing counted as an empty WAL, which released the segments that the archive lacked.
    #[test]
    fn no_segment_is_removed_in_a_round_whose_hold_is_unknown() {
        let disk = SimDisk::new();
        let dir = Path::new("wal");
        disk.create_dir_all(dir, 0o700).unwrap();
        for number in 0..5 {
            let name = format!("{number:016x}-{:016x}.wal", 100 * number);
            disk.open(&dir.join(name), OpenMode::CreateNew(0o600)).unwrap();
        }
        let left_after_round = |listed: &SimDisk| {
            let segments = archive_hold::segments(listed, dir, 1);
            let hold = segments.map(|segments| ArchiveHold::default().decide(250, &segments, u64::MAX));
            purge_wal(&disk, dir, 1, None, hold, &|| true);
            wal::segments(&disk, dir).unwrap().len()
        };

        assert_eq!(left_after_round(&SimDisk::new()), 5, "the listing fails on a disk without the directory");
        assert_eq!(left_after_round(&disk), 4);
    }
}
