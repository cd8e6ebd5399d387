//! How much of the WAL may be kept beyond `--max-wals`.
//!
//! Lagging followers and the backup archive share this budget: each needs the newest part of the same files.
//!
//! The budget is at most half of the disk space that is free after a reserve and a copy of the database. A separate
//! WAL disk needs no space for that copy.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use env::disk_space;

use crate::bootstrap;

/// The WAL that is kept may be twice as large as the database, or this large if that is more. A link that is faster than
/// the writes transfers the database before they reach its size. The rest is for the time of the installation.
const MIN_LIMIT_BYTES: u64 = 4 << 30;
/// This much of the WAL's disk stays free. It covers the entries that are still in memory, and the writes until a purge.
const RESERVE_BYTES: u64 = 1 << 30;

pub(super) struct WalBudget {
    wal_dir: PathBuf,
    shares_disk_with_database: bool,
    /// The last successful measurement of the WAL's disk.
    free_bytes: Cell<Option<u64>>,
}

impl WalBudget {
    pub fn new(setup: &bootstrap::Options) -> Self {
        let [wal, database] =
            [setup.wal_dir(), setup.snap_dir()].map(|dir| dir.metadata().map(|found| found.dev()).ok());
        Self {
            wal_dir: setup.wal_dir(),
            shares_disk_with_database: wal.zip(database).is_none_or(|(wal, database)| wal == database),
            free_bytes: Cell::new(None),
        }
    }

    /// Returns the current budget. It is 0 while the free space has never been known, so that the WAL cannot fill the disk.
    pub fn bytes(&self, database_bytes: u64) -> u64 {
        self.known_bytes(database_bytes).unwrap_or(0)
    }

    /// Returns the current budget, or `None` if the free space has never been known.
    pub fn known_bytes(&self, database_bytes: u64) -> Option<u64> {
        // One failed measurement must not release the kept segments.
        if let Some(measured) = disk_space::free_bytes(&self.wal_dir) {
            self.free_bytes.set(Some(measured));
        }
        Some(self.limit_bytes(database_bytes, self.free_bytes.get()?))
    }

    /// What is kept is no longer free, so it takes at most half of the available space.
    fn limit_bytes(&self, database_bytes: u64, free_bytes: u64) -> u64 {
        // A received snapshot, a defragmentation and a repair each write a copy of the database.
        let copy_bytes = if self.shares_disk_with_database { database_bytes } else { 0 };
        (2 * database_bytes).max(MIN_LIMIT_BYTES).min(free_bytes.saturating_sub(copy_bytes + RESERVE_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_database_and_leaves_free_space() {
        let budgets = [true, false].map(|shares_disk_with_database| WalBudget {
            wal_dir: PathBuf::new(),
            shares_disk_with_database,
            free_bytes: Cell::new(None),
        });
        for (database, free, limits) in [
            (0, 100, [4, 4]),
            (30, 100, [60, 60]),
            (30, 41, [10, 40]),
            (30, 11, [0, 10]),
            (30, 1, [0, 0]),
            (30, 0, [0, 0]),
        ] {
            assert_eq!(
                budgets.each_ref().map(|budget| budget.limit_bytes(database << 30, free << 30) >> 30),
                limits
            );
        }
    }

    #[test]
    fn a_failed_measurement_keeps_the_last_budget() {
        let dir = tempfile::tempdir().unwrap();
        let wal_dir = dir.path().join("missing");
        let budget = WalBudget { wal_dir, shares_disk_with_database: true, free_bytes: Cell::new(None) };
        assert_eq!((budget.known_bytes(0), budget.bytes(0)), (None, 0));

        budget.free_bytes.set(Some(100 << 30));
        assert_eq!(budget.bytes(0), MIN_LIMIT_BYTES);
    }
}
