//! Repairs a damaged database at startup from the member's own files, if that loses nothing.
//!
//! The database is a function of the Raft log. Any sound earlier state, plus the committed entries after it, therefore
//! gives exactly the data that the member had. [`rebuild`] finds such a state and builds a new file; this module decides
//! whether to try, and puts the new file in place:
//!
//! 1. Lock the last WAL segment, which excludes a running member and a second repair. The WAL is never modified.
//! 2. Build and fsync `db.tmp.repair`, then record the repair in the [`ledger`].
//! 3. Rename it to `db.tmp.repaired`, rename `db` to `db.damaged.<number>`, and rename that file to `db`.
//!
//! After a crash before the second rename, the next start repeats the repair. After a crash between the second and the
//! third, [`finish_interrupted`] completes it.

mod ledger;
mod rebuild;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use apply::restore::RestoreError;
use bolt::format::MetaError;
use env::{Clock, Disk, File, LockKind, OpenMode};

use super::bootstrap::{self, Integrity, Options};
use crate::log;
use ledger::Ledger;

const BUILDING_NAME: &str = "db.tmp.repair";
const READY_NAME: &str = "db.tmp.repaired";
const DAMAGED_PREFIX: &str = "db.damaged.";
/// The number of damaged databases that are kept.
const KEPT_FILES: usize = 2;

/// Why a damaged database was not repaired.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("--self-repair is off")]
    Off,
    #[error(
        "the database was already repaired {} times in the last 24 hours, so the disk is probably failing. Replace \
         it, or delete {} to allow more repairs",
        ledger::MAX_PER_DAY, .0.display()
    )]
    TooOften(PathBuf),
    #[error("no undamaged state of the database can be brought up to date from the WAL: {}", .0.join("; "))]
    NoSource(Vec<String>),
    #[error(
        "the database had term {} and revision {} at index {index}, but the WAL gives term {} and revision {}: the two \
         do not belong together. Check --wal-dir", stored.0, stored.1, rebuilt.0, rebuilt.1
    )]
    OtherHistory { index: u64, stored: (u64, i64), rebuilt: (u64, i64) },
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error("cannot {action} {}: {}", path.display(), types::os_reason(source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Refusal + 'a {
    move |source| Refusal::Io { action, path: path.to_owned(), source }
}

/// Returns whether a start failed because the database is damaged, missing or out of date.
pub(super) fn is_database_damage(error: &bootstrap::Error) -> bool {
    use bootstrap::Error::{Backend, BackendBehind, BackendMissing, Restore, Store};
    let error = match error {
        BackendMissing { .. } | BackendBehind { .. } => return true,
        Backend(error)
        | Store(mvcc::ReadError::Backend(error))
        | Restore(RestoreError::Backend(error) | RestoreError::Store(mvcc::ReadError::Backend(error))) => {
            error
        }
        _ => return false,
    };
    match error {
        backend::Error::Open(bolt::OpenError::Truncated { .. }) => true,
        // A file of another format version is not damaged.
        backend::Error::Open(bolt::OpenError::Invalid { source, .. }) => *source != MetaError::Version,
        error => error.damaged_page().is_some(),
    }
}

/// Tries to repair the database after a start has failed with `damage`, and logs the outcome. Returns whether it was
/// repaired. If not, the database and the WAL are unchanged.
pub(super) fn repair(
    disk: &Arc<dyn Disk>,
    clock: &dyn Clock,
    (options, integrity): (&Options, Integrity),
    damage: &bootstrap::Error,
) -> bool {
    let repaired = match integrity.self_repair {
        true => try_repair(disk, clock, (options, integrity), damage),
        false => Err(Refusal::Off),
    };
    let Err(refusal) = repaired else { return true };
    log::error!(
        "the database is damaged and was not repaired. In a cluster, replace this member. For a single member, restore \
         a backup (etcdutl backup restore, or etcdutl snapshot restore), or recover what can still be read with etcdutl salvage",
        "path" => options.snap_dir().join("db").display().to_string(),
        "reason" => refusal.to_string()
    );
    false
}

fn try_repair(
    disk: &Arc<dyn Disk>,
    clock: &dyn Clock,
    (options, integrity): (&Options, Integrity),
    damage: &bootstrap::Error,
) -> Result<(), Refusal> {
    let (start, member_dir, snap_dir) = (clock.now(), options.member_dir(), options.snap_dir());
    let _lock = lock_wal(&**disk, &options.wal_dir())?;
    let mut ledger = Ledger::load(&**disk, &member_dir);
    if !ledger.allows_repair(clock.unix()) {
        return Err(Refusal::TooOften(Ledger::path(&member_dir)));
    }
    log::warn!("the database is damaged; trying to repair it from the WAL", "error" => types::error_chain(damage));
    let building = snap_dir.join(BUILDING_NAME);
    let is_outdated = matches!(damage, bootstrap::Error::BackendBehind { .. });
    let (from, to) =
        rebuild::rebuild(disk, (options, integrity), is_outdated, &building).inspect_err(|_| {
            // Free the space at once. If this fails, the next successful start removes the file.
            let _ = disk.remove_file(&building);
        })?;
    ledger.add(clock.unix());
    ledger.save(&**disk, &member_dir).map_err(failed("write", &Ledger::path(&member_dir)))?;
    let kept = install(&**disk, &snap_dir, &building)?;
    log::warn!(
        "repaired the database from the WAL; no write was lost. Check the disk of this member",
        "from-index" => from,
        "to-index" => to,
        "damaged-file" => kept.map(|path| path.display().to_string()).unwrap_or_default(),
        "took" => clock.now().saturating_sub(start)
    );
    Ok(())
}

/// Locks the last segment, as a running member does. The lock is held until the result is dropped.
fn lock_wal(disk: &dyn Disk, dir: &Path) -> Result<Arc<dyn File>, Refusal> {
    let last = wal::segments(disk, dir)?.pop().ok_or(wal::Error::NoSegments { dir: dir.to_owned() })?;
    let path = dir.join(last.file_name());
    let file = disk.open(&path, OpenMode::ReadWrite).map_err(failed("open", &path))?;
    match file.try_lock(LockKind::OfdExclusive).map_err(failed("lock", &path))? {
        true => Ok(file),
        false => Err(wal::Error::Locked { path }.into()),
    }
}

/// Replaces the database with the file `building`. Returns the new path of the damaged database, if there was one.
fn install(disk: &dyn Disk, dir: &Path, building: &Path) -> Result<Option<PathBuf>, Refusal> {
    let rename = |from: &Path, to: &Path| {
        disk.rename(from, to).and_then(|()| disk.sync_dir(dir)).map_err(failed("rename", from))
    };
    let (ready, db) = (dir.join(READY_NAME), dir.join("db"));
    let entries = disk.list(dir).map_err(failed("list", dir))?;
    let numbers = entries.iter().filter_map(|entry| entry.name.strip_prefix(DAMAGED_PREFIX)?.parse().ok());
    let mut numbers: Vec<u32> = numbers.collect();
    numbers.sort_unstable();
    let damaged = |number: u64| dir.join(format!("{DAMAGED_PREFIX}{number}"));

    rename(building, &ready)?;
    let next = numbers.last().map_or(1, |last| u64::from(*last) + 1);
    let kept = entries.iter().any(|entry| entry.name == "db").then(|| damaged(next));
    if let Some(kept) = &kept {
        rename(&db, kept)?;
    }
    rename(&ready, &db)?;
    for number in numbers.iter().rev().skip(KEPT_FILES - usize::from(kept.is_some())) {
        // The repair is complete. A file that cannot be removed now is removed by the next repair.
        let _ = disk.remove_file(&damaged(u64::from(*number)));
    }
    Ok(kept)
}

/// Completes a repair that a crash interrupted after the damaged database had been moved aside.
pub(super) fn finish_interrupted(disk: &dyn Disk, snap_dir: &Path) -> io::Result<()> {
    let (ready, db) = (snap_dir.join(READY_NAME), snap_dir.join("db"));
    if disk.exists(&ready)? && !disk.exists(&db)? {
        disk.rename(&ready, &db)?;
        disk.sync_dir(snap_dir)?;
        log::warn!("finished a repair of the database that was interrupted", "path" => db.display().to_string());
    }
    Ok(())
}

/// Returns the number of repairs of this data directory.
pub(crate) fn count(disk: &dyn Disk, options: &Options) -> u64 {
    Ledger::load(disk, &options.member_dir()).total()
}

#[cfg(test)]
mod tests;
