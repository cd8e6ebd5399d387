//! Builds a new database from an earlier state and the committed WAL entries after it.
//!
//! The earlier state is the newest one in the damaged file whose checksums all match, or else an empty database if the
//! WAL still starts at the first entry.
//!
//! A replay knows neither the offline changes to the database nor the flags of earlier runs, so its result is only a
//! candidate. It reports the entries whose outcome depends on them.

use std::sync::Arc;
use std::time::Duration;

use apply::restore::{self, RestoreError};
use apply::{Applier, ApplyError, FatalApplyError, FollowUp, Shared};
use backend::{Backend, StoredState};
use env::OpenMode;
use lease::Lessor;
use membership::ConfChange;
use mvcc::{CompactionJob, Store};
use types::{Entry, EntryKind, LogPosition};

use super::evidence::DatabaseFile;
use super::gate::{Approved, Objection, Source};
use super::{Integrity, Refusal, Repair, Search, failed};
use crate::start::stored::conf_change;

/// The database is committed after this many bytes of entries, to bound memory use.
const COMMIT_BYTES: usize = 16 << 20;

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
    Store(#[from] mvcc::ReadError),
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
        let starts: Vec<Option<&StoredState>> = match is_outdated {
            true => [None].into_iter().chain(states.first().map(Some)).collect(),
            false => states.iter().map(Some).chain([None]).collect(),
        };

        let mut reasons = Vec::new();
        for start in starts {
            let written = self.write_start(start).map_err(Unusable::into_refusal);
            let reason =
                match written.and_then(|from| self.complete(Source::OwnWal { from: from.index }, from)) {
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

    /// Applies the WAL up to `to` to the candidate, which is at `from`. Returns the index of the last ambiguous entry.
    pub(super) fn replay(&self, from: LogPosition, to: LogPosition) -> Result<Option<u64>, Refusal> {
        let run = || -> Result<Option<u64>, Unusable> {
            let mut replay = Replay::open(self)?;
            self.read_wal(from, to, |entry| replay.apply(&entry))?;
            replay.store.backend().commit()?;
            Ok(replay.last_ambiguous)
        };
        let last_ambiguous = run().map_err(Unusable::into_refusal)?;

        let file =
            self.repair.disk.open(self.path, OpenMode::ReadWrite).map_err(failed("open", self.path))?;
        file.sync_all().map_err(failed("sync", self.path))?;
        Ok(last_ambiguous)
    }

    /// Writes `start` as the candidate, and returns its position. `None` is the empty database.
    fn write_start(&self, start: Option<&StoredState>) -> Result<LogPosition, Unusable> {
        let from = self.check(start)?;
        let file = self.repair.disk.open(self.path, OpenMode::Truncate(0o600));
        let file = file.map_err(failed("create", self.path))?;
        if let Some(state) = start {
            let mut offset = 0;
            let copied = state.copy_to(&mut |bytes| {
                file.write_at(bytes, offset)?;
                offset += bytes.len() as u64;
                Ok(())
            });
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

/// The member's state machine on the new file, with the member's own settings but without Raft.
struct Replay {
    store: Arc<Store>,
    applier: Applier,
    shared: Arc<Shared>,
    uncommitted_bytes: usize,
    /// The last entry that may have had another outcome when the member first applied it.
    last_ambiguous: Option<u64>,
}

impl Replay {
    fn open(search: &Search<'_>) -> Result<Self, Unusable> {
        let Search { repair: Repair { disk, options, integrity, .. }, evidence, path, .. } = *search;
        // The file is fsynced once, when it is complete.
        let settings =
            backend::Options { no_sync: true, shrink_from_bytes: u64::MAX, ..backend::Options::default() };
        // A file is installed only if it can be verified, also under --backend-checksums=off.
        let protection = Integrity { checksums: bolt::Checksums::On, ..integrity }.protection();
        let backend = Backend::open_with(disk.clone(), path, settings, protection)?;
        let (store, restored) = Store::open(backend.clone())?;
        let store = Arc::new(store);
        let view = backend.view();
        let mut lessor = Lessor::new(options.lease_options());
        lessor.restore(restore::leases(&view)?, restored.attachments);
        let cluster = restore::cluster(&view, evidence.ids.cluster, options.max_learners, &[])?;
        let mut users = restore::auth(&view)?;
        let changes = users.begin().map(apply::auth_change).into_iter().collect();
        backend.append(backend::WriteSet { changes, ..backend::WriteSet::default() });
        let shared =
            Shared::new(cluster, restore::alarms(&view)?, lessor).with_auth(users, auth::Tokens::None);
        // The quota only decides the response to a request and whether an alarm is proposed, never what is stored.
        let settings = apply::Options {
            member: types::MemberId::default(),
            compat: options.compat,
            quota: apply::Quota::Off,
            bcrypt_cost: options.bcrypt_cost,
        };
        let shared = Arc::new(shared);
        let applier = Applier::new(settings, backend, store.clone(), shared.clone());
        drop(view);
        let replay = Self { store, applier, shared, uncommitted_bytes: 0, last_ambiguous: None };
        restored.resume_compaction.map_or(Ok(()), |job| replay.compact(job))?;
        Ok(replay)
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Unusable> {
        let is_ambiguous = self.adds_further_learner(entry) || self.has_later_auth_revision(entry);
        let applied = self.applier.apply(entry, Duration::ZERO)?;
        // A request without a user succeeded if authentication had been disabled offline.
        if is_ambiguous || matches!(applied.result, Err(ApplyError::Auth(auth::AuthError::UserEmpty))) {
            self.last_ambiguous = Some(entry.index);
        }

        if let Some(FollowUp::Compact(job)) = applied.follow_up {
            self.compact(job)?;
        }
        self.uncommitted_bytes += entry.data.len();
        if self.uncommitted_bytes >= COMMIT_BYTES || self.store.backend().is_batch_full() {
            self.store.backend().commit()?;
            self.uncommitted_bytes = 0;
        }
        Ok(())
    }

    /// Whether such an entry was accepted depends on `--max-learners` at that time.
    fn adds_further_learner(&self, entry: &Entry) -> bool {
        matches!(conf_change(entry), Some(ConfChange::Add(member)) if member.is_learner)
            && self.shared.cluster().learners().next().is_some()
    }

    /// Such an entry shows that the auth revision was raised outside the Raft log.
    fn has_later_auth_revision(&self, entry: &Entry) -> bool {
        let auth = self.shared.auth();
        let header = || membership::decode_entry(entry.data.clone()).ok()??.header;
        auth.is_enabled()
            && entry.kind == EntryKind::Normal
            && header().is_some_and(|header| header.auth_revision > auth.revision())
    }

    fn compact(&self, mut job: CompactionJob) -> Result<(), Unusable> {
        loop {
            let step = self.store.compaction_step(&mut job)?;
            if step.commit {
                self.store.backend().commit()?;
            }
            if step.finished {
                return Ok(());
            }
        }
    }
}
