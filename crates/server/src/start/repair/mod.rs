//! Repairs a member's damaged files, if that loses nothing.
//!
//! The database is a function of the Raft log. Any sound state of it, plus the committed entries after that state,
//! therefore gives exactly the data that the member had. A repair has two parts:
//!
//! 1. **Build a sound file** from the first source that works: the member's own files (`rebuild`), a peer's
//!    database, the backup archive (`copy`), or the damaged file with its flipped bits corrected (`correct`). A running
//!    member does this while it keeps voting ([`Repair::prepare`]), and then restarts.
//! 2. **Install it** (`install`). This happens only at startup, so no other code sees the data change.
//!
//! A member whose WAL is damaged may have forgotten votes and acknowledgements, so it must not take part in Raft. It
//! stays down, and asks a peer to commit a new entry (the *barrier*) and to send its database afterwards. That copy
//! replaces the database and the WAL. This is safe because a quorum without this member has the barrier:
//! - An entry that this member acknowledged precedes the barrier, and so is in the copy, or can never be committed.
//! - A candidate that got a forgotten vote in a later term lacks the barrier, so it cannot win. In the copy's term, the
//!   member counts as having voted.

mod copy;
mod correct;
mod install;
mod ledger;
mod marker;
mod own_log;
mod rebuild;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use apply::restore::RestoreError;
use backend::StoredState;
use bolt::format::MetaError;
use env::{Clock, Disk, File, LockKind, OpenMode};
use member::health::Cause;
use types::{HardState, LogPosition, MemberId};

use super::bootstrap::{self, Integrity, Options};
use crate::log;
pub(crate) use copy::RemoteSources;
pub use copy::{CopyError, CopyRequest, NoSources, Sources};
pub(super) use install::finish_interrupted;
pub use ledger::Ledger;
pub use marker::Marker;
use own_log::OwnLog;
use rebuild::Rebuild;

/// The file that a starting member builds. Startup deletes every file whose name starts with `db.tmp`.
const BUILDING_NAME: &str = "db.tmp.repair";
/// A sound database that a running member has built for its next start.
const PREPARED_NAME: &str = "db.replacement";
const WAL_IS_DAMAGED: &str = "the WAL is damaged or incomplete";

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
    /// No source can be used now. The member's files are unchanged.
    pub fn prepare(&self, need: &Need) -> Result<u64, Refusal> {
        self.check_limit()?;
        let snap_dir = self.options.snap_dir();
        let building = self.building_while_running();
        let rebuild = Rebuild::new(*self, need.ids, &building, need.applied);
        let from_peer = |sources: &[MemberId]| {
            let catch_up = |position: LogPosition| match position.index < need.applied.index {
                true => rebuild.continue_from(position),
                false => Ok(()),
            };
            let copy = self.copy(&need.peer_urls, &request(need.ids, false, sources), &building, catch_up)?;
            Ok(copy.snapshot.position.index.max(need.applied.index))
        };
        let built = match &need.cause {
            Cause::Hash { agreeing } => from_peer(agreeing),
            Cause::Pages => {
                let built = or_else(rebuild.build(&[None]).map(|_| need.applied.index), || from_peer(&[]));
                or_else(built, || {
                    self.restore(need.ids, need.applied, &building).map(|()| need.applied.index)
                })
            }
        };
        let index = built.inspect_err(|_| self.discard(&building))?;
        install::rename(&**self.disk, &building, &snap_dir.join(PREPARED_NAME))?;
        Ok(index)
    }

    /// Like [`Repair::prepare`], for when that has found no source: corrects the flipped bits in `state`, which the
    /// running member has committed.
    pub(crate) fn prepare_corrected(&self, state: &StoredState, ids: wal::Metadata) -> Result<u64, Refusal> {
        let building = self.building_while_running();
        let position = self.correct(Some(state), ids, &building).inspect_err(|_| self.discard(&building))?;
        install::rename(&**self.disk, &building, &self.prepared())?;
        Ok(position.index)
    }

    /// Fails if the WAL is damaged, because a start would then reject a prepared database. A record that is being written
    /// can look like damage, so a running member must try again.
    pub(crate) fn check_wal(&self) -> Result<(), Refusal> {
        let log = OwnLog::read(&**self.disk, self.options)?;
        log.map(drop).ok_or_else(|| Refusal::NoSource(vec![WAL_IS_DAMAGED.to_owned()]))
    }

    /// Runs the repair that the previous run has asked for, if any.
    ///
    /// # Errors
    /// The WAL is known to lack entries and was not repaired, so the member must not start.
    pub(super) fn before_load(&self) -> Result<(), bootstrap::Error> {
        let (disk, member_dir) = (&**self.disk, self.options.member_dir());
        let (marker, prepared) = (Marker::load(disk, &member_dir), self.prepared());
        if marker.is_none() && !disk.exists(&prepared).unwrap_or(false) {
            return Ok(());
        }
        let is_overridden = !self.integrity.self_repair || self.options.force_new_cluster;
        if is_overridden || self.has_other_data(marker.as_ref()) {
            let reason = match is_overridden {
                true => "--self-repair=off or --force-new-cluster is set",
                false => "its data was deleted or restored since",
            };
            log::warn!("ignoring the damage that this member recorded earlier", "reason" => reason, "path" => Marker::path(&member_dir).display().to_string());
            self.discard(&prepared);
            let source = Marker::remove(disk, &member_dir).err();
            let path = Marker::path(&member_dir);
            return source
                .map_or(Ok(()), |source| Err(bootstrap::Error::Io { action: "remove", path, source }));
        }
        if marker == Some(Marker::LostEntries) {
            let error = bootstrap::Error::EntriesLost { path: Marker::path(&member_dir) };
            return if self.after_failure(&error) { Ok(()) } else { Err(error) };
        }
        if disk.exists(&prepared).unwrap_or(false)
            && let Err(refusal) = self.run(|_| self.adopt_prepared())
        {
            log::warn!("discarding the database that was prepared for a repair", "reason" => refusal.to_string());
            self.discard(&prepared);
        }
        Ok(())
    }

    /// Returns whether the user has deleted the database and the WAL that `marker` is about, or replaced them by a
    /// restore.
    fn has_other_data(&self, marker: Option<&Marker>) -> bool {
        let disk = &**self.disk;
        if wal::exists(disk, &self.options.wal_dir()).is_ok_and(|exists| !exists) {
            return disk.exists(&self.options.snap_dir().join("db")).is_ok_and(|exists| !exists);
        }
        // Only a restore writes a snapshot of term 1, and the first election ends that term. A WAL that has lost entries
        // can look the same, so that marker stays.
        let is_restored = |log: OwnLog| log.snapshot.position.term == 1 && log.hard_state.term <= 1;
        matches!(marker, Some(Marker::WrongHash(_)))
            && OwnLog::read(disk, self.options).is_ok_and(|log| log.is_some_and(is_restored))
    }

    /// Tries a repair after a start has failed with `damage`, and logs the outcome. Returns whether it succeeded.
    pub(super) fn after_failure(&self, damage: &bootstrap::Error) -> bool {
        let repaired = self.run(|marker| {
            log::warn!("found damage; trying to repair it", "error" => types::error_chain(damage));
            self.build(damage, marker)
        });
        let Err(refusal) = repaired else { return true };
        log::error!(
            "this member is damaged and was not repaired. In a cluster, start the other members or replace this one. For \
             a single member, restore a backup (etcdutl backup restore, or etcdutl snapshot restore), or recover what can \
             still be read with etcdutl salvage",
            "data-dir" => self.options.data_dir.display().to_string(),
            "reason" => refusal.to_string()
        );
        false
    }

    /// Installs the database that `build` writes to [`Repair::building`].
    fn run(&self, build: impl FnOnce(Option<Marker>) -> Result<Built, Refusal>) -> Result<(), Refusal> {
        let (start, disk, member_dir) = (self.clock.now(), &**self.disk, self.options.member_dir());
        self.check_limit()?;
        let lock = lock_wal(disk, &self.options.wal_dir())?;
        let built = build(Marker::load(disk, &member_dir)).inspect_err(|_| self.discard(&self.building()))?;
        self.count()?;
        let kept = self.install(&built, lock)?;
        Marker::remove(disk, &member_dir).map_err(failed("remove", &Marker::path(&member_dir)))?;
        self.discard(&self.prepared());
        log::warn!(
            "repaired this member; no acknowledged write was lost. Check its disk",
            "source" => built.source,
            "replaced-wal" => matches!(built.wal, WalChange::Replace(..)),
            "damaged-file" => kept.map(|path| path.display().to_string()).unwrap_or_default(),
            "took" => self.clock.now().saturating_sub(start)
        );
        Ok(())
    }

    /// Chooses the sources that the damage allows, and tries them in order.
    fn build(&self, damage: &bootstrap::Error, marker: Option<Marker>) -> Result<Built, Refusal> {
        let is_outdated = matches!(damage, bootstrap::Error::BackendBehind { .. });
        if is_outdated && self.options.force_new_cluster {
            return Err(Refusal::ForcedOnOlderDatabase);
        }
        let states = self.stored_states()?;
        let applied = states.iter().find_map(|state| state.position().ok()).unwrap_or_default();
        let log = OwnLog::read(&**self.disk, self.options)?;
        let log = log.filter(|log| !log.is_behind(&states) && marker != Some(Marker::LostEntries));
        let Some(log) = log else { return self.build_without_wal(&states) };
        let urls = self.peer_urls(log.ids.member, &states, Some(&log));
        let from_peer = |sources: &[MemberId]| {
            let align = |position| self.align(&log, position, applied.index);
            let copy = self.copy(&urls, &request(log.ids, false, sources), &self.building(), align)?;
            let position = copy.snapshot.position;
            let wal = match position.index < log.snapshot.position.index || log.has(position) {
                true => WalChange::None,
                false => WalChange::Extend(copy.snapshot, log.snapshot.position, log.hard_state),
            };
            Ok(Built { source: copy.url, wal })
        };
        if let Some(Marker::WrongHash(agreeing)) = marker {
            return from_peer(&agreeing);
        }
        let built = self.rebuild(&log, &states, is_outdated);
        let built = or_else(or_else(built, || from_peer(&[])), || {
            self.restore(
                log.ids,
                log.position_at(log.hard_state.commit.max(applied.index)),
                &self.building(),
            )?;
            Ok(Built { source: "the backup archive and its own WAL".to_owned(), wal: WalChange::None })
        });
        or_else(built, || {
            self.align(&log, self.correct(states.first(), log.ids, &self.building())?, u64::MAX)?;
            Ok(Built {
                source: "its own database, with flipped bits corrected".to_owned(),
                wal: WalChange::None,
            })
        })
    }

    /// Builds the database from a state in the damaged file, or from an empty one, and the WAL.
    fn rebuild(&self, log: &OwnLog, states: &[StoredState], is_outdated: bool) -> Result<Built, Refusal> {
        let known = states.iter().find_map(|state| Some((state.position().ok()?, state.revision().ok())));
        let (applied, revision) = known.unwrap_or_default();
        let target =
            if applied.index > log.snapshot.position.index { applied } else { log.snapshot.position };
        let building = self.building();
        let mut rebuild = Rebuild::new(*self, log.ids, &building, target);
        (rebuild.is_outdated, rebuild.known_revision) = (is_outdated, revision.map(|known| (applied, known)));
        // A file that is merely out of date may have been copied here from elsewhere, so it is used only if the WAL
        // alone is not enough.
        let starts: Vec<Option<&StoredState>> = match is_outdated {
            true => [None].into_iter().chain(states.first().map(Some)).collect(),
            false => states.iter().map(Some).chain([None]).collect(),
        };
        let from = rebuild.build(&starts)?;
        Ok(Built { source: format!("its own WAL after index {from}"), wal: WalChange::None })
    }

    /// Fetches a copy that also replaces the WAL. See the module documentation.
    fn build_without_wal(&self, states: &[StoredState]) -> Result<Built, Refusal> {
        let reason = |text: &str| Refusal::NoSource(vec![text.to_owned()]);
        let metadata = wal::find_metadata(&**self.disk, &self.options.wal_dir())?;
        let ids = metadata.and_then(|metadata| wal::format::decode_metadata(&metadata).ok());
        let ids = ids.ok_or_else(|| reason("the WAL no longer shows which member it belongs to"))?;
        let urls = self.peer_urls(ids.member, states, None);
        let copy = || self.copy(&urls, &request(ids, true, &[]), &self.building(), |_| Ok(()));
        let copy = or_else(Err(reason(WAL_IS_DAMAGED)), copy)?;
        Ok(Built { source: copy.url, wal: WalChange::Replace(copy.snapshot, ids) })
    }

    /// Takes the database that [`Repair::prepare`] has built, if the WAL continues it.
    fn adopt_prepared(&self) -> Result<Built, Refusal> {
        // If the old database is ahead of the WAL, it proves that the WAL has lost entries, so it must stay.
        let states = self.stored_states()?;
        let log = OwnLog::read(&**self.disk, self.options)?.filter(|log| !log.is_behind(&states));
        let log = log.ok_or_else(|| Refusal::NoSource(vec![WAL_IS_DAMAGED.to_owned()]))?;
        install::rename(&**self.disk, &self.prepared(), &self.building())?;
        let position = self.verify(&self.building(), log.ids)?.position;
        self.align(&log, position, u64::MAX)?;
        Ok(Built {
            source: "the database that it prepared before the restart".to_owned(),
            wal: WalChange::None,
        })
    }

    /// Makes sure that the member can start on the new file at `position`: the file is brought up to the WAL's newest
    /// snapshot, and must not contradict the WAL up to its commit index or `applied`.
    fn align(&self, log: &OwnLog, position: LogPosition, applied: u64) -> Result<(), Refusal> {
        if position.index < log.snapshot.position.index {
            let building = self.building();
            return Rebuild::new(*self, log.ids, &building, log.snapshot.position).continue_from(position);
        }
        match log.has(position) || position.index > log.hard_state.commit.max(applied) {
            true => Ok(()),
            false => Err(Refusal::OtherHistory(position.index)),
        }
    }

    fn stored_states(&self) -> Result<Vec<StoredState>, Refusal> {
        let db = self.options.snap_dir().join("db");
        match self.disk.exists(&db).map_err(failed("look for", &db))? {
            true => Ok(backend::stored_states(&**self.disk, &db)?),
            false => Ok(Vec::new()),
        }
    }

    /// Fails if repairs are disabled or the daily limit is reached.
    pub(crate) fn check_limit(&self) -> Result<(), Refusal> {
        let member_dir = self.options.member_dir();
        match self.integrity.self_repair {
            false => Err(Refusal::Off),
            true if Ledger::load(&**self.disk, &member_dir).allows_repair(self.clock.unix()) => Ok(()),
            true => Err(Refusal::TooOften(Ledger::path(&member_dir))),
        }
    }

    /// Records a repair, and returns the number of repairs of this data directory.
    pub(crate) fn count(&self) -> Result<u64, Refusal> {
        let member_dir = self.options.member_dir();
        let mut ledger = Ledger::load(&**self.disk, &member_dir);
        ledger.add(self.clock.unix());
        ledger.save(&**self.disk, &member_dir).map_err(failed("write", &Ledger::path(&member_dir)))?;
        Ok(ledger.total())
    }

    fn building(&self) -> PathBuf {
        self.options.snap_dir().join(BUILDING_NAME)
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

/// A sound database in [`Repair::building`].
struct Built {
    /// Where it came from, for the server log.
    source: String,
    wal: WalChange,
}

/// What the WAL needs so that the member can start on a new database.
enum WalChange {
    None,
    /// The database is ahead of the WAL, so it is recorded like a snapshot from the leader. The other fields are the
    /// WAL's newest snapshot and its hard state.
    Extend(types::Snapshot, LogPosition, HardState),
    /// The WAL is replaced by one that starts at the database.
    Replace(types::Snapshot, wal::Metadata),
}

fn request(ids: wal::Metadata, after_barrier: bool, sources: &[MemberId]) -> CopyRequest {
    CopyRequest { cluster: ids.cluster, member: ids.member, after_barrier, sources: sources.to_vec() }
}

/// Tries `next` if `first` has found no source, and keeps the reasons of both.
pub(crate) fn or_else<T>(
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
    match file.try_lock(LockKind::OfdExclusive).map_err(failed("lock", &path))? {
        true => file.sync_data().map(|()| file).map_err(failed("sync", &path)),
        false => Err(wal::Error::Locked { path }.into()),
    }
}

/// Returns the number of repairs of this data directory.
pub(crate) fn total(disk: &dyn Disk, options: &Options) -> u64 {
    Ledger::load(disk, &options.member_dir()).total()
}

#[cfg(test)]
mod tests;
