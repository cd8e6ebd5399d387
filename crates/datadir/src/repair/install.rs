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
use types::{HardState, Snapshot};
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
        let (disk, snap_dir, wal_dir) = (&**self.disk, self.options.snap_dir(), self.options.wal_dir());
        let snapshot = approved.snapshot();
        match approved.wal_change() {
            WalChange::None => replace_database(disk, &snap_dir, approved.path()),
            WalChange::Extend { newest_snapshot, stored } => {
                // The open WAL takes the lock again.
                drop(lock);
                let options = wal_options(self.options);
                let (mut wal, _) = Wal::open_visiting(
                    self.disk.clone(),
                    &wal_dir,
                    *newest_snapshot,
                    options,
                    &mut discard_write,
                )?;
                wal::snap::save(disk, &snap_dir, snapshot)?;
                wal.save_snapshot(&record(snapshot))?;
                let (term, commit) = (stored.term.max(snapshot.position.term), snapshot.position.index);
                let vote = if term == stored.term { stored.vote } else { 0 };
                wal.append(&wal::Batch { entries: &[], hard_state: Some(HardState { term, vote, commit }) })?;
                wal.sync()?;
                replace_database(disk, &snap_dir, approved.path())
            }
            WalChange::Replace(ids) => {
                let member_dir = self.options.member_dir();
                let saved = Marker::LostEntries.save(disk, &member_dir);
                saved.map_err(failed("write", &Marker::path(&member_dir)))?;
                let kept = replace_database(disk, &snap_dir, approved.path())?;
                wal::snap::save(disk, &snap_dir, snapshot)?;
                let position = snapshot.position;
                let state = HardState { term: position.term, vote: ids.member.0, commit: position.index };
                wal::start_over(
                    disk,
                    &wal_dir,
                    &wal::format::encode_metadata(ids),
                    &record(snapshot),
                    state,
                )?;
                Ok(kept)
            }
        }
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
    let (ready, db) = (dir.join(READY_NAME), dir.join("db"));
    let entries = disk.list(dir).map_err(failed("list", dir))?;
    let numbers = entries.iter().filter_map(|entry| entry.name.strip_prefix(DAMAGED_PREFIX)?.parse().ok());
    let mut numbers: Vec<u32> = numbers.collect();
    numbers.sort_unstable();
    let damaged = |number: u64| dir.join(format!("{DAMAGED_PREFIX}{number}"));

    rename(disk, building, &ready)?;
    let next = numbers.last().map_or(1, |last| u64::from(*last) + 1);
    let kept = entries.iter().any(|entry| entry.name == "db").then(|| damaged(next));
    if let Some(kept) = &kept {
        rename(disk, &db, kept)?;
    }
    rename(disk, &ready, &db)?;
    for number in numbers.iter().rev().skip(KEPT_FILES - usize::from(kept.is_some())) {
        // The repair is complete. A file that cannot be removed now is removed by the next repair.
        let _ = disk.remove_file(&damaged(u64::from(*number)));
    }
    Ok(kept)
}

/// Completes a repair that a crash interrupted after the damaged database had been moved aside.
pub(crate) fn finish_interrupted(disk: &dyn Disk, snap_dir: &Path) -> io::Result<()> {
    let (ready, db) = (snap_dir.join(READY_NAME), snap_dir.join("db"));
    if disk.exists(&ready)? && !disk.exists(&db)? {
        disk.rename(&ready, &db)?;
        disk.sync_dir(snap_dir)?;
        log::warn!("finished a repair of the database that was interrupted", "path" => db.display().to_string());
    }
    Ok(())
}
