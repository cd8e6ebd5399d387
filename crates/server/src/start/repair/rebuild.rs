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
use env::{Disk, OpenMode};
use lease::Lessor;
use mvcc::{CompactionJob, Store};
use types::{Entry, LogPosition};

use super::{Refusal, failed};
use crate::start::bootstrap::{Integrity, Options};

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

/// Writes and fsyncs a sound database at `path`. Returns the indexes at which the replay started and ended.
///
/// `is_outdated` means that the old file opens, but is older than the newest snapshot record.
pub(super) fn rebuild(
    disk: &Arc<dyn Disk>,
    (options, integrity): (&Options, Integrity),
    is_outdated: bool,
    path: &Path,
) -> Result<(u64, u64), Refusal> {
    let (wal_dir, db) = (options.wal_dir(), options.snap_dir().join("db"));
    let snapshots: Vec<_> =
        wal::valid_snapshots(&**disk, &wal_dir)?.iter().map(|record| record.position).collect();
    let snapshot = snapshots.iter().copied().max_by_key(|position| position.index).unwrap_or_default();
    let metadata = wal::read(&**disk, &wal_dir, snapshot)?.metadata;
    let ids = wal::format::decode_metadata(&metadata)
        .map_err(|error| Refusal::NoSource(vec![format!("the WAL's metadata is invalid: {error}")]))?;
    let states = match disk.exists(&db).map_err(failed("look for", &db))? {
        true => backend::stored_states(&**disk, &db)?,
        false => Vec::new(),
    };
    let last_applied = states.iter().find_map(|state| Some((state.position().ok()?, state.revision().ok())));
    let (applied, revision) = last_applied.unwrap_or_default();
    let plan = Plan {
        disk,
        options,
        integrity,
        path,
        ids,
        is_outdated,
        // Only a restore writes a snapshot of term 1, because the first elected leader has term 2.
        is_restored: snapshots.iter().any(|position| position.term == 1),
        target: if applied.index > snapshot.index { applied } else { snapshot },
        known_revision: revision.map(|revision| (applied.index, (applied.term, revision))),
    };

    // `None` is the empty database. A file that is merely out of date may have been copied here from elsewhere, so it
    // is used only if the WAL alone is not enough.
    let sources: Vec<Option<&StoredState>> = match is_outdated {
        true => [None].into_iter().chain(states.first().map(Some)).collect(),
        false => states.iter().map(Some).chain([None]).collect(),
    };
    let mut reasons = Vec::new();
    for source in sources {
        let reason = match plan.build(source) {
            Ok(from) => return Ok((from, plan.target.index)),
            Err(Unusable::Final(refusal)) => return Err(refusal),
            Err(reason) => reason,
        };
        let name = if source.is_some() { "a state in the file" } else { "an empty database" };
        let reason = format!("{name}: {reason}");
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
    Err(Refusal::NoSource(reasons))
}

/// What is to be built, whichever earlier state it starts from.
struct Plan<'a> {
    disk: &'a Arc<dyn Disk>,
    options: &'a Options,
    integrity: Integrity,
    path: &'a Path,
    ids: wal::Metadata,
    is_outdated: bool,
    is_restored: bool,
    /// The last entry to apply.
    target: LogPosition,
    /// An index, and the term and revision that the damaged file had there.
    known_revision: Option<(u64, (u64, i64))>,
}

impl Plan<'_> {
    /// Builds the database from `source`, or from nothing. Returns the index at which the replay started.
    fn build(&self, source: Option<&StoredState>) -> Result<u64, Unusable> {
        let from = self.check(source)?;
        let file =
            self.disk.open(self.path, OpenMode::Truncate(0o600)).map_err(failed("create", self.path))?;
        if let Some(state) = source {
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
        let mut replay = Replay::open(self)?;
        wal::read_committed(&**self.disk, &self.options.wal_dir(), (from, self.target), |entry| {
            replay.apply(&entry)?;
            match (self.known_revision, (entry.term, replay.store.current_revision())) {
                (Some((index, stored)), rebuilt) if index == entry.index && stored != rebuilt => {
                    Err(Unusable::Final(Refusal::OtherHistory { index, stored, rebuilt }))
                }
                _ => Ok(()),
            }
        })?;
        replay.store.backend().commit()?;
        drop(replay);
        file.sync_all().map_err(failed("sync", self.path))?;
        Ok(from.index)
    }

    /// Checks that `source` is sound and that the WAL continues it, before anything is written. Returns its position.
    fn check(&self, source: Option<&StoredState>) -> Result<LogPosition, Unusable> {
        let from = source.map(StoredState::position).transpose()?.unwrap_or_default();
        if from.index == 0 && self.is_restored {
            return Err(Unusable::Restored);
        }
        if let Some(state) = source {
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
        wal::read_committed(&**self.disk, &self.options.wal_dir(), (from, self.target), |_| {
            Ok::<_, Unusable>(())
        })?;
        Ok(from)
    }
}

/// The member's state machine on the new file, with the member's own settings but without Raft.
struct Replay {
    store: Arc<Store>,
    applier: Applier,
    uncommitted_bytes: usize,
}

impl Replay {
    fn open(plan: &Plan<'_>) -> Result<Self, Unusable> {
        let Plan { options, ids, .. } = plan;
        // The file is fsynced once, when it is complete.
        let settings =
            backend::Options { no_sync: true, shrink_from_bytes: u64::MAX, ..backend::Options::default() };
        let backend =
            Backend::open_with(plan.disk.clone(), plan.path, settings, plan.integrity.protection())?;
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
