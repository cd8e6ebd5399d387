//! Puts a sound database in place, and changes the WAL to match it. Each step survives a crash:
//!
//! | Crash | The next start |
//! |---|---|
//! | After the WAL was extended | Finds the old database damaged or behind, and repeats the repair |
//! | After `db` was renamed to `db.damaged.<number>` | Completes the replacement ([`finish_interrupted`]) |
//! | Before the WAL is completely replaced | Finds [`Marker::LostEntries`], and repeats the repair |

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, File};
use types::{HardState, LogPosition, Snapshot};
use wal::{Wal, WalSnapshot};

use super::gate::{Approved, WalChange};
use super::{Marker, Refusal, Repair, failed};
use crate::bootstrap::wal_options;
use crate::log;
use crate::replay::discard_write;

const READY_NAME: &str = "db.tmp.repaired";
pub(super) const DAMAGED_PREFIX: &str = "db.damaged.";
/// The number of damaged databases that are kept.
const KEPT_FILES: usize = 2;

impl Repair<'_> {
    /// Installs `approved`. `lock` is the lock on the WAL. Returns the new path of the damaged database, if there was one.
    pub(super) fn install(
        &self,
        approved: &Approved,
        lock: Arc<dyn File>,
    ) -> Result<Option<PathBuf>, Refusal> {
        match approved.wal_change() {
            WalChange::None => replace_database(&**self.disk, &self.options.snap_dir(), approved.path()),
            WalChange::Extend { newest_snapshot, stored } => {
                // The open WAL takes the lock again.
                drop(lock);
                self.install_and_extend_wal(approved, *newest_snapshot, *stored)
            }
            WalChange::Replace(ids) => self.install_and_replace_wal(approved, ids),
        }
    }

    fn install_and_extend_wal(
        &self,
        approved: &Approved,
        newest_snapshot: LogPosition,
        stored: HardState,
    ) -> Result<Option<PathBuf>, Refusal> {
        let snap_dir = self.options.snap_dir();
        let snapshot = approved.snapshot();
        let (mut wal, _) = Wal::open_visiting(
            self.disk.clone(),
            &self.options.wal_dir(),
            newest_snapshot,
            wal_options(self.options),
            &mut discard_write,
        )?;
        wal::snap::save(&**self.disk, &snap_dir, snapshot)?;
        wal.save_snapshot(&record(snapshot))?;

        // A vote counts only in its own term.
        let term = stored.term.max(snapshot.position.term);
        let vote = if term == stored.term { stored.vote } else { 0 };
        let hard_state = HardState { term, vote, commit: snapshot.position.index };
        wal.append(&wal::Batch { entries: &[], hard_state: Some(hard_state) })?;
        wal.sync()?;

        replace_database(&**self.disk, &snap_dir, approved.path())
    }

    fn install_and_replace_wal(
        &self,
        approved: &Approved,
        ids: &wal::Metadata,
    ) -> Result<Option<PathBuf>, Refusal> {
        let disk = &**self.disk;
        let member_dir = self.options.member_dir();
        let snap_dir = self.options.snap_dir();
        let snapshot = approved.snapshot();

        Marker::LostEntries.save(disk, &member_dir).map_err(failed("write", &Marker::path(&member_dir)))?;
        let kept = replace_database(disk, &snap_dir, approved.path())?;
        wal::snap::save(disk, &snap_dir, snapshot)?;

        // The member may have forgotten a vote in this term, so it counts as having voted.
        let position = snapshot.position;
        let hard_state = HardState { term: position.term, vote: ids.member.0, commit: position.index };
        let metadata = wal::format::encode_metadata(ids);
        wal::start_over(disk, &self.options.wal_dir(), &metadata, &record(snapshot), hard_state)?;
        Ok(kept)
    }
}

fn record(snapshot: &Snapshot) -> WalSnapshot {
    WalSnapshot { position: snapshot.position, conf_state: Some(snapshot.conf_state.clone()) }
}

/// Renames a file within its directory, durably.
pub(super) fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Refusal> {
    disk.rename(from, to).and_then(|()| disk.sync_dir(&disk.parent_of(to))).map_err(failed("rename", from))
}

/// Replaces the database with the file `building`. Returns the new path of the damaged database, if there was one.
fn replace_database(disk: &dyn Disk, dir: &Path, building: &Path) -> Result<Option<PathBuf>, Refusal> {
    let ready = dir.join(READY_NAME);
    let db = dir.join("db");
    let entries = disk.list(dir).map_err(failed("list", dir))?;
    let numbers = entries.iter().filter_map(|entry| entry.name.strip_prefix(DAMAGED_PREFIX)?.parse().ok());
    let mut numbers: Vec<u32> = numbers.collect();
    numbers.sort_unstable();
    let damaged = |number: u64| dir.join(format!("{DAMAGED_PREFIX}{number}"));

    rename(disk, building, &ready)?;
    let mut kept = None;
    if entries.iter().any(|entry| entry.name == "db") {
        let path = damaged(numbers.last().map_or(1, |last| u64::from(*last) + 1));
        rename(disk, &db, &path)?;
        kept = Some(path);
    }
    rename(disk, &ready, &db)?;

    let earlier_to_keep = if kept.is_some() { KEPT_FILES - 1 } else { KEPT_FILES };
    for number in numbers.iter().rev().skip(earlier_to_keep) {
        // The repair is complete. A file that cannot be removed now is removed by the next repair.
        let _ = disk.remove_file(&damaged(u64::from(*number)));
    }
    Ok(kept)
}

/// Completes a repair that a crash interrupted after the damaged database had been moved aside.
pub(crate) fn finish_interrupted(disk: &dyn Disk, snap_dir: &Path) -> io::Result<()> {
    let ready = snap_dir.join(READY_NAME);
    let db = snap_dir.join("db");
    if disk.exists(&ready)? && !disk.exists(&db)? {
        disk.rename(&ready, &db)?;
        disk.sync_dir(snap_dir)?;
        log::warn!("finished a repair of the database that was interrupted", "path" => db.display().to_string());
    }
    Ok(())
}
