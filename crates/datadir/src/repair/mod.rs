//! Repairs a member's damaged files, if the result continues the data that the member had.
//!
//! 1. **Collect the evidence** that the damaged files still hold (`evidence`).
//! 2. **Build a candidate** (`search`) from the member's own files (`rebuild`), a peer's database, the backup archive
//!    (`copy`), or the damaged file with its flipped bits corrected (`correct`). A running member does this while it
//!    keeps voting ([`Repair::prepare`]), and then restarts.
//! 3. **Check it** against the evidence (`gate`). If it is rejected, try the next source. If all are, change nothing.
//! 4. **Install it** (`install`). This happens only at startup, so no other code sees the data change.
//!
//! A [`Marker`] is a file that records damage which the next start would not find again. A *state* is one of the recent
//! transactions that a database file still holds.
//!
//! Only visible damage is repaired. Sound files that differ from a quorum's are left to the operator (`outvoted`).
//!
//! A member that cannot trust its WAL may have forgotten votes and acknowledgements, so it must not take part in Raft. It
//! stays down, and asks a peer to commit a new entry (the *barrier*) and to send its database afterwards. That copy
//! replaces the database and the WAL. This is safe because a quorum without this member has the barrier:
//! - An entry that this member acknowledged precedes the barrier, and so is in the copy, or can never be committed.
//! - A candidate that got a forgotten vote in a later term lacks the barrier, so it cannot win. In the copy's term, the
//!   member counts as having voted.

mod comparison;
mod copy;
mod correct;
mod evidence;
mod gate;
mod identity;
mod install;
pub mod kept;
mod ledger;
mod marker;
pub mod outvoted;
mod own_log;
mod rebuild;
mod search;
mod summary;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use apply::restore::RestoreError;
use backend::StoredState;
use bolt::format::MetaError;
use env::{Clock, Disk, File, LockKind, OpenMode};
use member::health::Cause;
use types::LogPosition;

use super::bootstrap::{self, Integrity, Options};
use crate::log;
pub use copy::{CopyError, CopyRequest, NoSources, Sources};
use evidence::{DatabaseFile, Evidence};
use gate::{Approved, Objection, Source};
pub(super) use install::finish_interrupted;
pub use ledger::Ledger;
pub use marker::Marker;
use own_log::OwnLog;
use search::Search;
use summary::Summary;

/// The file that a starting member builds. Startup deletes every file whose name starts with `db.tmp`.
const BUILDING_NAME: &str = "db.tmp.repair";
/// A sound database that a running member has built for its next start.
const PREPARED_NAME: &str = "db.replacement";

/// Why damage was not repaired.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Repairs are disabled.
    #[error("--self-repair is off")]
    Off,
    /// The daily limit is reached. The path is that of the file that counts the repairs.
    #[error(
        "this member was already repaired {} times in the last 24 hours, so the disk is probably failing. Replace \
         it, or delete {} to allow more repairs",
        ledger::MAX_PER_DAY, .0.display()
    )]
    TooOften(PathBuf),
    /// No source can be used, for these reasons.
    #[error("no source can supply the data without loss: {}", .0.join("; "))]
    NoSource(Vec<String>),
    /// A database does not belong to the WAL.
    #[error("the database and the WAL differ at index {0}, so they do not belong together. Check --wal-dir")]
    OtherHistory(u64),
    /// The user has probably put an older database in place, which a repair would undo.
    #[error(
        "the database is older than the WAL, and --force-new-cluster is set. To go back to that database, use etcdutl \
         snapshot restore. To get the current data back, start without the flag"
    )]
    ForcedOnOlderDatabase,
    /// The WAL cannot be used.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// A Raft snapshot cannot be saved.
    #[error(transparent)]
    Snap(#[from] wal::snap::Error),
    /// A database cannot be read.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// A file operation failed.
    #[error("cannot {action} {}: {}", path.display(), types::os_reason(source))]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
}

impl Refusal {
    /// Rules out one source.
    fn because(reason: impl std::fmt::Display) -> Self {
        Self::NoSource(vec![reason.to_string()])
    }

    /// Returns why one source is unusable.
    fn into_reason(self) -> String {
        match self {
            Self::NoSource(reasons) => reasons.join("; "),
            refusal => refusal.to_string(),
        }
    }
}

fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Refusal + 'a {
    move |source| Refusal::Io { action, path: path.to_owned(), source }
}

/// Returns whether a start failed because the database or the WAL is damaged, incomplete or out of date.
pub(super) fn is_repairable(error: &bootstrap::Error) -> bool {
    use bootstrap::Error::{Backend, BackendBehind, BackendMissing, LogBehind, Restore, Store, Wal};
    let error = match error {
        BackendMissing { .. } | BackendBehind { .. } | LogBehind { .. } => return true,
        Wal(error) => return error.is_damage(),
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

/// Returns whether a restore or a salvage wrote `state`, and no entry has been applied to it since.
pub(super) fn is_restored(state: &StoredState) -> bool {
    Summary::read(state).is_ok_and(|summary| summary.is_restored())
}

/// What a repair works with.
#[derive(Clone, Copy)]
pub struct Repair<'a> {
    /// The file system.
    pub disk: &'a Arc<dyn Disk>,
    /// The clock for the daily limit.
    pub clock: &'a dyn Clock,
    /// The member's settings.
    pub options: &'a Options,
    /// The settings for checksums and repair.
    pub integrity: Integrity,
    /// The sources outside this member.
    pub sources: &'a dyn Sources,
}

/// What a running member knows when it prepares a replacement for its database.
#[derive(Clone, Debug)]
pub struct Need {
    /// Why the database must be replaced.
    pub cause: Cause,
    /// The IDs of the member and its cluster.
    pub ids: wal::Metadata,
    /// The last entry that the member has applied.
    pub applied: LogPosition,
    /// The peer URLs of the other members that are sound.
    pub peer_urls: Vec<String>,
}

impl Repair<'_> {
    /// Builds the database that the next start installs, and returns its index. Call this while the member runs, and
    /// restart it once it has applied that index.
    ///
    /// # Errors
    /// No source can be used now, or the cause is not a damaged page. The member's files are unchanged.
    pub fn prepare(&self, need: &Need) -> Result<u64, Refusal> {
        self.prepare_with(need, &[], |search| search.while_running(need))
    }

    /// Like [`Repair::prepare`], but compares each candidate with `state`, the member's last commit. Without that, a
    /// wrong candidate is only rejected by the next start.
    pub(crate) fn prepare_from(&self, need: &Need, state: &StoredState) -> Result<u64, Refusal> {
        self.prepare_with(need, std::slice::from_ref(state), |search| search.while_running(need))
    }

    /// Like [`Repair::prepare_from`], for when that has found no source: corrects the flipped bits in `state`.
    pub(crate) fn prepare_corrected(&self, need: &Need, state: &StoredState) -> Result<u64, Refusal> {
        self.prepare_with(need, std::slice::from_ref(state), |search| search.try_correction())
    }

    /// Performs [`member::repair::Step::Prepare`].
    pub fn perform(
        &self,
        attempt: member::repair::Attempt,
        need: &Need,
        state: &StoredState,
    ) -> Result<u64, Refusal> {
        if attempt.needs_sound_wal {
            self.check_wal()?;
        }

        let prepared = self.prepare_from(need, state);
        if !attempt.may_correct {
            return prepared;
        }
        or_else(prepared, || {
            // No peer has sent a copy, so none can be expected to repair the WAL either.
            self.check_wal()?;
            self.prepare_corrected(need, state)
        })
    }

    fn prepare_with(
        &self,
        need: &Need,
        states: &[StoredState],
        find: impl FnOnce(&Search<'_>) -> Result<Approved, Refusal>,
    ) -> Result<u64, Refusal> {
        self.check_limit()?;
        if need.cause != Cause::Pages {
            return Err(Refusal::because(Objection::Outvoted));
        }

        let path = self.building_while_running();
        let evidence = Evidence::while_running(*self, need, states);
        let search = Search { repair: *self, evidence: &evidence, states, path: &path };
        let approved = find(&search).inspect_err(|_| self.discard(&path))?;

        install::rename(&**self.disk, approved.path(), &self.prepared())?;
        Ok(approved.snapshot().position.index)
    }

    /// Deletes the database that [`Repair::prepare`] has built, because the damage has not lasted.
    pub fn cancel(&self) {
        self.discard(&self.prepared());
    }

    /// Fails if the WAL is damaged, because a start would then reject a prepared database. A record that is being written
    /// can look like damage, so a running member must try again.
    pub(crate) fn check_wal(&self) -> Result<(), Refusal> {
        match OwnLog::read(&**self.disk, self.options)? {
            Some(log) if !log.is_torn => Ok(()),
            Some(_) | None => Err(Refusal::because(Objection::WalDamaged)),
        }
    }

    /// Runs the repair that the previous run has asked for, if any.
    ///
    /// # Errors
    /// The WAL is known to lack entries and was not repaired, so the member must not start.
    pub(super) fn before_load(&self) -> Result<(), bootstrap::Error> {
        if self.is_overridden() {
            return Ok(());
        }

        let disk = &**self.disk;
        let member_dir = self.options.member_dir();
        let marker = Marker::load(disk, &member_dir);
        let prepared = self.prepared();
        if self.has_other_data(marker.as_ref()) {
            return self.forget_damage("its data was deleted or restored since");
        }
        if marker == Some(Marker::LostEntries) {
            let error = bootstrap::Error::EntriesLost { path: Marker::path(&member_dir) };
            return if self.after_failure(&error) { Ok(()) } else { Err(error) };
        }
        if disk.exists(&prepared).unwrap_or(false)
            && let Err(refusal) = self.run(DatabaseFile::Present, |search| self.adopt_prepared(search))
        {
            log::warn!("discarding the database that was prepared for a repair", "reason" => refusal.to_string());
            self.discard(&prepared);
        }
        Ok(())
    }

    /// Forgets the recorded damage if the operator has overridden it. A start that fails keeps the record.
    pub(super) fn after_load(&self) -> Result<(), bootstrap::Error> {
        if self.is_overridden() {
            self.forget_damage("--self-repair=off or --force-new-cluster is set")?;
        }
        Ok(())
    }

    fn is_overridden(&self) -> bool {
        !self.integrity.self_repair || self.options.force_new_cluster
    }

    /// Deletes the marker and the prepared database, if there are any.
    fn forget_damage(&self, reason: &'static str) -> Result<(), bootstrap::Error> {
        let member_dir = self.options.member_dir();
        let path = Marker::path(&member_dir);
        if ![&path, &self.prepared()].iter().any(|path| self.disk.exists(path).unwrap_or(false)) {
            return Ok(());
        }

        log::warn!("ignoring the damage that this member recorded earlier", "reason" => reason, "path" => path.display().to_string());
        self.discard(&self.prepared());
        Marker::remove(&**self.disk, &member_dir).map_err(|source| bootstrap::Error::Io {
            action: "remove",
            path,
            source,
        })
    }

    /// Returns whether the user has deleted the database and the WAL that `marker` is about, or replaced them by a
    /// restore. A failed lookup shows neither.
    fn has_other_data(&self, marker: Option<&Marker>) -> bool {
        let disk = &**self.disk;
        if matches!(wal::exists(disk, &self.options.wal_dir()), Ok(false)) {
            return matches!(disk.exists(&self.options.snap_dir().join("db")), Ok(false));
        }
        // A WAL that has lost entries can look like a restored one, so that marker stays.
        matches!(marker, Some(Marker::WrongHash(_)))
            && matches!(OwnLog::read(disk, self.options), Ok(Some(log)) if log.is_restored())
    }

    /// Tries a repair after a start has failed with `damage`, and logs the outcome. Returns whether it succeeded.
    pub(super) fn after_failure(&self, damage: &bootstrap::Error) -> bool {
        let repaired = self.run(DatabaseFile::after(damage), |search| {
            log::warn!("found damage; trying to repair it", "error" => types::error_chain(damage));
            // Without a database, a kept one may be all that is left to salvage.
            if !search.states.is_empty() {
                kept::free_space_for_database(&self.options.snap_dir());
            }
            search.at_start()
        });
        let Err(refusal) = repaired else { return true };
        log::error!(
            "this member is damaged and was not repaired. In a cluster, start the other members or replace this one. For \
             a single member, restore a backup (etcdutl backup restore, or etcdutl snapshot restore), or recover what can \
             still be read with etcdutl salvage",
            "data-dir" => self.options.data_dir.display().to_string(),
            "wal-dir" => self.options.wal_dir().display().to_string(),
            "reason" => refusal.to_string()
        );
        false
    }

    /// Collects the evidence, and installs the database that `find` gets approved.
    fn run(
        &self,
        file: DatabaseFile,
        find: impl FnOnce(&Search<'_>) -> Result<Approved, Refusal>,
    ) -> Result<(), Refusal> {
        let start = self.clock.now();
        let member_dir = self.options.member_dir();
        self.check_limit()?;
        let lock = lock_wal(&**self.disk, &self.options.wal_dir())?;
        // A repair that systemd interrupts starts again from the beginning.
        let _extension = self.sources.extend_start_timeout();

        let states = self.stored_states()?;
        let evidence = Evidence::at_start(*self, file, &states)?;
        let path = self.options.snap_dir().join(BUILDING_NAME);
        let search = Search { repair: *self, evidence: &evidence, states: &states, path: &path };
        let approved = find(&search).inspect_err(|_| self.discard(&path))?;
        drop(states);

        assert_eq!(approved.path(), path, "only the file that was checked may be installed");
        self.count()?;
        let kept = self.install(&approved, lock)?;
        Marker::clear_lost_entries(&**self.disk, &member_dir)
            .map_err(failed("update", &Marker::path(&member_dir)))?;
        self.discard(&self.prepared());

        log::warn!(
            "repaired this member. Check its disk",
            "source" => approved.source().describe(),
            "verified" => &approved.report().verified,
            "not-verified" => &approved.report().unverified,
            "replaced-wal" => approved.source().replaces_wal(),
            "damaged-file" => kept.map(|path| path.display().to_string()).unwrap_or_default(),
            "took" => self.clock.now().saturating_sub(start)
        );
        Ok(())
    }

    /// Presents the database that [`Repair::prepare`] has built. The member's files may have changed since.
    fn adopt_prepared(&self, search: &Search<'_>) -> Result<Approved, Refusal> {
        install::rename(&**self.disk, &self.prepared(), search.path)?;
        search.present(Source::Prepared)
    }

    fn stored_states(&self) -> Result<Vec<StoredState>, Refusal> {
        let db = self.options.snap_dir().join("db");
        if !self.disk.exists(&db).map_err(failed("look for", &db))? {
            return Ok(Vec::new());
        }
        Ok(backend::stored_states(&**self.disk, &db)?)
    }

    /// Fails if repairs are disabled or the daily limit is reached.
    pub fn check_limit(&self) -> Result<(), Refusal> {
        if !self.integrity.self_repair {
            return Err(Refusal::Off);
        }

        let member_dir = self.options.member_dir();
        if !Ledger::load(&**self.disk, &member_dir).allows_repair(self.clock.unix()) {
            return Err(Refusal::TooOften(Ledger::path(&member_dir)));
        }
        Ok(())
    }

    /// Records a repair, and returns the number of repairs of this data directory.
    pub fn count(&self) -> Result<u64, Refusal> {
        let member_dir = self.options.member_dir();
        let mut ledger = Ledger::load(&**self.disk, &member_dir);
        ledger.add(self.clock.unix());
        ledger.save(&**self.disk, &member_dir).map_err(failed("write", &Ledger::path(&member_dir)))?;
        Ok(ledger.total())
    }

    /// Each call returns another path, because a repair from before a restart in the same process may still be running.
    fn building_while_running(&self) -> PathBuf {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        self.options.snap_dir().join(format!("{BUILDING_NAME}.{}", NUMBER.fetch_add(1, Ordering::Relaxed)))
    }

    fn prepared(&self) -> PathBuf {
        self.options.snap_dir().join(PREPARED_NAME)
    }

    /// Deletes a file that is no longer needed. If that fails, a later start does it.
    fn discard(&self, path: &Path) {
        let _ = self.disk.remove_file(path);
    }
}

/// Tries `next` if `first` has found no source, and keeps the reasons of both.
pub fn or_else<T>(
    first: Result<T, Refusal>,
    next: impl FnOnce() -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let Err(Refusal::NoSource(reasons)) = first else { return first };
    match next() {
        Err(Refusal::NoSource(more)) => Err(Refusal::NoSource([reasons, more].concat())),
        result => result,
    }
}

/// Locks the last segment, which excludes a running member and a second repair until the result is dropped.
///
/// The segment is also fsynced. A killed process may have left entries in the page cache only, and the new database must
/// not contain an entry that a power failure can still remove from the WAL.
fn lock_wal(disk: &dyn Disk, dir: &Path) -> Result<Arc<dyn File>, Refusal> {
    let last = wal::segments(disk, dir)?.pop().ok_or(wal::Error::NoSegments { dir: dir.to_owned() })?;
    let path = dir.join(last.file_name());
    let file = disk.open(&path, OpenMode::ReadWrite).map_err(failed("open", &path))?;
    if !file.try_lock(LockKind::OfdExclusive).map_err(failed("lock", &path))? {
        return Err(wal::Error::Locked { path }.into());
    }

    file.sync_data().map_err(failed("sync", &path))?;
    Ok(file)
}

/// Returns the number of repairs of this data directory.
pub fn total(disk: &dyn Disk, options: &Options) -> u64 {
    Ledger::load(disk, &options.member_dir()).total()
}

#[cfg(test)]
mod tests;
