//! Builds a new database from an earlier state and the committed WAL entries after it.
//!
//! The earlier state is the newest one in the damaged file whose checksums all match, or else an empty database if the
//! WAL still starts at the first entry. The new file is brought up to the newest snapshot record, or to the last entry
//! that the damaged file is known to have applied if that is later. An ordinary start applies the rest.
//!
//! A rebuild is refused if it could lose or change data:
//! - The WAL must hold every entry that the damaged file had applied. Otherwise that file may be their only copy.
//! - The result must have the revision that the damaged file had at the same entry, if that can still be read.
//! - The WAL of a restored member starts at the first entry, but the restored data is not in it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apply::restore::{self, RestoreError};
use apply::{Applier, FatalApplyError, FollowUp, Shared};
use backend::{Backend, BucketId, StoredState, schema};
use env::OpenMode;
use lease::Lessor;
use mvcc::{CompactionJob, Store};
use types::{Entry, LogPosition};

use super::{Integrity, Refusal, Repair, failed};

/// The database is committed after this many bytes of entries, to bound memory use.
const COMMIT_BYTES: usize = 16 << 20;

/// Why one earlier state cannot be used. Another one may still be usable.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("it has pages without checksums")]
    Unchecked,
    #[error("it does not list this member")]
    OtherMember,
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
    /// No other state may be tried.
    #[error(transparent)]
    Final(#[from] Refusal),
}

/// What is to be built, whichever earlier state it starts from.
pub(super) struct Rebuild<'a> {
    repair: Repair<'a>,
    ids: wal::Metadata,
    path: &'a Path,
    /// The last entry to apply.
    target: LogPosition,
    /// Whether the old file opens, but is older than the newest snapshot record.
    pub is_outdated: bool,
    /// A position, and the revision that the damaged file had there.
    pub known_revision: Option<(LogPosition, i64)>,
}

impl<'a> Rebuild<'a> {
    pub fn new(repair: Repair<'a>, ids: wal::Metadata, path: &'a Path, target: LogPosition) -> Self {
        Self { repair, ids, path, target, is_outdated: false, known_revision: None }
    }

    /// Writes and fsyncs a sound database from the first of `starts` that is usable, where `None` is the empty database.
    /// Returns the index at which the replay started.
    pub fn build(&self, starts: &[Option<&StoredState>]) -> Result<u64, Refusal> {
        let mut reasons = Vec::new();
        for start in starts {
            let reason = match self.build_from(*start) {
                Ok(from) => return Ok(from),
                Err(Unusable::Final(refusal)) => return Err(refusal),
                Err(reason) => reason,
            };
            let name = if start.is_some() { "a state in the file" } else { "an empty database" };
            let reason = format!("{name}: {reason}");
            if !reasons.contains(&reason) {
                reasons.push(reason);
            }
        }
        Err(Refusal::NoSource(reasons))
    }

    /// Applies the WAL to the database that the file already holds, which is at `from`.
    pub fn continue_from(&self, from: LogPosition) -> Result<(), Refusal> {
        self.replay(from).map_err(|reason| match reason {
            Unusable::Final(refusal) => refusal,
            reason => Refusal::NoSource(vec![reason.to_string()]),
        })
    }

    fn build_from(&self, start: Option<&StoredState>) -> Result<u64, Unusable> {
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
        self.replay(from)?;
        Ok(from.index)
    }

    fn replay(&self, from: LogPosition) -> Result<(), Unusable> {
        let mut replay = Replay::open(self)?;
        self.read_wal(from, |entry| {
            replay.apply(&entry)?;
            let rebuilt =
                (LogPosition { index: entry.index, term: entry.term }, replay.store.current_revision());
            match self.known_revision {
                Some(known) if known.0.index == entry.index && known != rebuilt => {
                    Err(Refusal::OtherHistory(entry.index).into())
                }
                _ => Ok(()),
            }
        })?;
        replay.store.backend().commit()?;
        drop(replay);
        let file =
            self.repair.disk.open(self.path, OpenMode::ReadWrite).map_err(failed("open", self.path))?;
        Ok(file.sync_all().map_err(failed("sync", self.path))?)
    }

    /// Checks that `start` is sound and that the WAL continues it, before anything is written. Returns its position.
    fn check(&self, start: Option<&StoredState>) -> Result<LogPosition, Unusable> {
        let from = start.map(StoredState::position).transpose()?.unwrap_or_default();
        if let Some(state) = start {
            // A file that is merely out of date is trusted as far as an ordinary start would trust it.
            if !self.is_outdated && !state.has_all_checksums() {
                return Err(Unusable::Unchecked);
            }
            let own = schema::member_key(self.ids.member);
            if self.is_outdated && state.view().get(BucketId::Members, &own)?.is_none() {
                return Err(Unusable::OtherMember);
            }
            state.verify()?;
        }
        self.read_wal(from, |_| Ok(()))?;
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
        visit: impl FnMut(Entry) -> Result<(), Unusable>,
    ) -> Result<(), Unusable> {
        wal::read_committed(&**self.repair.disk, &self.repair.options.wal_dir(), (from, self.target), visit)
    }
}

/// The member's state machine on the new file, with the member's own settings but without Raft.
struct Replay {
    store: Arc<Store>,
    applier: Applier,
    uncommitted_bytes: usize,
}

impl Replay {
    fn open(rebuild: &Rebuild<'_>) -> Result<Self, Unusable> {
        let Rebuild { repair: Repair { disk, options, integrity, .. }, ids, path, .. } = *rebuild;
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
        let cluster = restore::cluster(&view, ids.cluster, options.max_learners, &[])?;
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
        let applier = Applier::new(settings, backend, store.clone(), Arc::new(shared));
        drop(view);
        let replay = Self { store, applier, uncommitted_bytes: 0 };
        restored.resume_compaction.map_or(Ok(()), |job| replay.compact(job))?;
        Ok(replay)
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Unusable> {
        if let Some(FollowUp::Compact(job)) = self.applier.apply(entry, Duration::ZERO)?.follow_up {
            self.compact(job)?;
        }
        self.uncommitted_bytes += entry.data.len();
        if self.uncommitted_bytes >= COMMIT_BYTES || self.store.backend().is_batch_full() {
            self.store.backend().commit()?;
            self.uncommitted_bytes = 0;
        }
        Ok(())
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
