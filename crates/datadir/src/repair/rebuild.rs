//! Builds a new database from an earlier state and the committed WAL entries after it.
//!
//! This is one source for the repair of a damaged database. The result is a *candidate*, which `gate` approves or rejects.
//!
//! The earlier state is the newest one in the damaged file whose checksums all match, or else an empty database if the
//! WAL still starts at the first entry.
//!
//! A replay knows neither the offline changes to the database nor the flags of earlier runs, so its result is only a
//! candidate. It reports the *ambiguous* entries, whose outcome depends on them.
//!
//! A replay from an empty database is impossible once a segment has been purged, and after a restore, a snapshot
//! from the leader, or a repair of the WAL.

use apply::FatalApplyError;
use apply::replay::{Replayer, Settings};
use apply::restore::RestoreError;
use backend::{Backend, StoredState};
use env::OpenMode;
use types::{Entry, LogPosition};

use super::evidence::DatabaseFile;
use super::gate::{Approved, Objection, Source};
use super::{Integrity, Refusal, Repair, Search, failed};

/// Why one earlier state cannot be used. Another one may still be usable.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("it has pages without checksums")]
    Unchecked,
    #[error("the member was restored from a snapshot, whose data is not in the WAL")]
    Restored,
    #[error(transparent)]
    Page(#[from] bolt::format::PageError),
    #[error(transparent)]
    History(#[from] wal::HistoryError),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Apply(#[from] FatalApplyError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl Unusable {
    fn into_refusal(self) -> Refusal {
        match self {
            Self::Refused(refusal) => refusal,
            reason => Refusal::because(reason),
        }
    }
}

impl Search<'_> {
    /// Presents a replay from each of `states`, and from the empty database, until one is approved.
    pub(super) fn try_own_wal(&self, states: &[StoredState]) -> Result<Approved, Refusal> {
        // A file that is merely out of date may have been copied here from elsewhere. A replay from the empty database
        // shows that, so the file is used only if the WAL alone is not enough.
        let is_outdated = self.evidence.file == DatabaseFile::Outdated;
        // `None` is the empty database.
        let starts: Vec<Option<&StoredState>> = if is_outdated {
            [None].into_iter().chain(states.first().map(Some)).collect()
        } else {
            states.iter().map(Some).chain([None]).collect()
        };

        let mut reasons = Vec::new();
        for start in starts {
            let written = self.write_start(start).map_err(Unusable::into_refusal);
            let verdict = written.and_then(|from| self.complete(Source::OwnWal { from: from.index }, from));
            let reason = match verdict {
                Ok(Ok(approved)) => return Ok(approved),
                Ok(Err(Objection::Differs(_) | Objection::OtherRecord(_))) if is_outdated => {
                    return Err(Refusal::OtherHistory(self.evidence.checkpoint().index));
                }
                Ok(Err(objection)) => objection.to_string(),
                Err(refusal @ Refusal::NoSource(_)) => refusal.into_reason(),
                Err(refusal) => return Err(refusal),
            };

            let name = if start.is_some() { "a state in the file" } else { "an empty database" };
            let reason = format!("a replay from {name}: {reason}");
            if !reasons.contains(&reason) {
                reasons.push(reason);
            }
        }
        Err(Refusal::NoSource(reasons))
    }

    /// Applies the WAL up to `to` to the candidate, which is at `from`. Returns the index of the last ambiguous entry,
    /// which may also be a later one that the member has applied before.
    pub(super) fn replay(&self, from: LogPosition, to: LogPosition) -> Result<Option<u64>, Refusal> {
        let run = || -> Result<Option<u64>, Unusable> {
            let mut replayer = self.open_replayer()?;
            self.read_wal(from, to, |entry| {
                replayer.apply(&entry)?;
                Ok(replayer.commit_if_full()?)
            })?;
            replayer.backend().commit()?;

            // The member may also have applied the entries after the target. Check them, without applying them.
            if to == self.evidence.target()
                && let Some(end) = self.evidence.unconfirmed_end()
            {
                self.read_wal(to, end, |entry| Ok(replayer.preview(&entry)?))?;
            }
            Ok(replayer.last_ambiguous())
        };
        let last_ambiguous = run().map_err(Unusable::into_refusal)?;

        let file =
            self.repair.disk.open(self.path, OpenMode::ReadWrite).map_err(failed("open", self.path))?;
        file.sync_all().map_err(failed("sync", self.path))?;
        Ok(last_ambiguous)
    }

    /// Opens the candidate with the member's own settings.
    fn open_replayer(&self) -> Result<Replayer, Unusable> {
        let Repair { disk, options, integrity, .. } = self.repair;
        // The file is fsynced once, when it is complete.
        let unsynced =
            backend::Options { no_sync: true, shrink_from_bytes: u64::MAX, ..backend::Options::default() };
        // A file is installed only if it can be verified, also under --backend-checksums=off.
        let protection = Integrity { checksums: bolt::Checksums::On, ..integrity }.protection();
        let backend = Backend::open_with(disk.clone(), self.path, unsynced, protection)?;

        let settings = Settings {
            compat: options.compat,
            leases: options.lease_options(),
            max_learners: options.max_learners,
            bcrypt_cost: options.bcrypt_cost,
        };
        Ok(Replayer::open(backend, settings)?)
    }

    /// Writes `start` as the candidate, and returns its position. `None` is the empty database.
    fn write_start(&self, start: Option<&StoredState>) -> Result<LogPosition, Unusable> {
        let from = self.check(start)?;
        let file = self.repair.disk.open(self.path, OpenMode::Truncate(0o600));
        let file = file.map_err(failed("create", self.path))?;
        if let Some(state) = start {
            let mut writer = env::pacing::PacedWriter::new(file.clone());
            let copied = state.copy_to(&mut |bytes| writer.append(bytes));
            copied.map_err(|error| match error {
                backend::Error::Bolt(bolt::Error::Copy(source)) => failed("write", self.path)(source).into(),
                error => Unusable::from(error),
            })?;
        }
        file.sync_all().map_err(failed("sync", self.path))?;
        Ok(from)
    }

    /// Checks that `start` is sound and that the WAL continues it, before anything is written. Returns its position.
    fn check(&self, start: Option<&StoredState>) -> Result<LogPosition, Unusable> {
        let from = start.map(StoredState::position).transpose()?.unwrap_or_default();
        if let Some(state) = start {
            // A file that is merely out of date is trusted as far as an ordinary start would trust it.
            if self.evidence.file != DatabaseFile::Outdated && !state.has_all_checksums() {
                return Err(Unusable::Unchecked);
            }
            state.verify()?;
        }
        self.read_wal(from, self.evidence.target(), |_| Ok(()))?;
        if from.index == 0 {
            // Only a restore writes a snapshot of term 1, because the first elected leader has term 2.
            let snapshots = wal::valid_snapshots(&**self.repair.disk, &self.repair.options.wal_dir());
            if snapshots.map_err(wal::HistoryError::Wal)?.iter().any(|record| record.position.term == 1) {
                return Err(Unusable::Restored);
            }
        }
        Ok(from)
    }

    fn read_wal(
        &self,
        from: LogPosition,
        to: LogPosition,
        visit: impl FnMut(Entry) -> Result<(), Unusable>,
    ) -> Result<(), Unusable> {
        wal::read_committed(&**self.repair.disk, &self.repair.options.wal_dir(), (from, to), visit)
    }
}
