//! Loads leases, alarms, auth data and members from the backend, and installs snapshots.
//!
//! A member loads this state at startup, and again when a snapshot from the leader replaces its backend
//! ([`Applier::install`]).

use std::path::Path;

use auth::AuthStore;
use backend::{Backend, BucketId, View, WriteSet};
use bytes::Bytes;
use membership::Cluster;
use mvcc::CompactionJob;
use thiserror::Error;
use types::{ClusterId, Entry, LeaseId, Snapshot, Version};

use crate::members::push;
use crate::{Alarms, Applier};

/// The reason why the stored state cannot be loaded.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The backend cannot be read.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The key-value store cannot be loaded.
    #[error(transparent)]
    Store(#[from] mvcc::ReadError),
    /// A lease record is invalid.
    #[error(transparent)]
    Lease(#[from] lease::DecodeError),
    /// The users or roles cannot be loaded.
    #[error(transparent)]
    Auth(#[from] auth::LoadError),
    /// The members in the backend cannot be loaded.
    #[error(transparent)]
    Members(#[from] membership::LoadError),
    /// The members in the Raft snapshot cannot be loaded.
    #[error(transparent)]
    V2Store(#[from] membership::V2StoreError),
    /// The database is from etcd before 3.6, and the membership cannot be reconstructed from the snapshot and the Raft
    /// log.
    #[error(transparent)]
    History(#[from] membership::HistoryError),
    /// A received database does not match the snapshot that it came with.
    #[error(
        "the database received with the snapshot at index {snapshot} has consistent index {index}: \
         it is incomplete or belongs to another snapshot"
    )]
    WrongDatabase {
        /// The index of the snapshot.
        snapshot: u64,
        /// The consistent index of the database.
        index: u64,
    },
}

/// Loads the lease records.
///
/// # Errors
/// Fails if the backend or a record cannot be read.
pub fn leases(view: &View) -> Result<Vec<lease::Record>, RestoreError> {
    let stored = view.scan(BucketId::Lease)?;
    let decode = |(key, value): &(Bytes, Bytes)| lease::decode_record(key, value);
    Ok(stored.iter().map(decode).collect::<Result<_, _>>()?)
}

/// Loads the active alarms.
///
/// # Errors
/// Fails if the backend cannot be read.
pub fn alarms(view: &View) -> Result<Alarms, RestoreError> {
    let stored = view.scan(BucketId::Alarm)?;
    Ok(Alarms::restore(stored.iter().map(|(key, _)| &key[..])))
}

/// Loads the users, the roles and whether authentication is enabled.
///
/// # Errors
/// Fails if the backend or a record cannot be read.
pub fn auth(view: &View) -> Result<AuthStore, RestoreError> {
    let (auth, users, roles) =
        (view.scan(BucketId::Auth)?, view.scan(BucketId::AuthUsers)?, view.scan(BucketId::AuthRoles)?);
    Ok(AuthStore::load(auth, users, roles)?)
}

/// Loads the membership from the backend. If the backend has no members, as with old etcd releases, loads them from
/// `v2_store`, the data of the Raft snapshot.
///
/// # Errors
/// Fails if the membership cannot be read.
pub fn cluster(
    view: &View,
    id: ClusterId,
    max_learners: usize,
    v2_store: &[u8],
) -> Result<Cluster, RestoreError> {
    let mut cluster = stored_cluster(view, id, max_learners)?;
    if cluster.members().len() == 0 && !v2_store.is_empty() {
        let stored = membership::read_v2_store(v2_store)?;
        cluster = Cluster::from_parts(id, max_learners, stored.members, stored.removed, stored.version);
    }
    cluster.keep_v2_keys(v2_store);
    Ok(cluster)
}

fn stored_cluster(view: &View, id: ClusterId, max_learners: usize) -> Result<Cluster, RestoreError> {
    let (members, removed, versions) =
        (view.scan(BucketId::Members)?, view.scan(BucketId::MembersRemoved)?, view.scan(BucketId::Cluster)?);
    Ok(Cluster::load(id, max_learners, slices(&members), slices(&removed), slices(&versions))?)
}

/// Corrects the members in the backend if the cluster version is below 3.6, or an old tool has just restored it.
/// Returns the number of records that were wrong.
///
/// etcd before 3.6 derives the membership from the Raft snapshot and the entries after it, and often leaves stale
/// member records in the backend. `log` must hold the entries after `snapshot`. Call this before anything else reads
/// the members.
///
/// # Errors
/// Fails if the backend, the snapshot or the entries cannot be read. The membership is then unknown.
pub fn correct_members(backend: &Backend, snapshot: &Snapshot, log: &[Entry]) -> Result<usize, RestoreError> {
    let mut cluster = stored_cluster(&backend.view(), ClusterId::default(), usize::MAX)?;
    let applied = log.partition_point(|entry| entry.index <= backend.consistent_position().index);

    let mut writes = Vec::new();
    // Only a restore writes a snapshot of term 1.
    if snapshot.position.term == 1 && applied == 0 {
        writes = cluster.correct_restored(snapshot)?;
    }
    if may_have_stale_members(&cluster) {
        writes.extend(cluster.correct(snapshot, &log[..applied])?);
    }

    let count = writes.len();
    if count > 0 {
        let mut set = WriteSet::default();
        push(&mut set, writes);
        backend.append(set);
    }
    Ok(count)
}

/// Like [`cluster`], for a database that is ahead of `snapshot` and the entries in `log`. Members that may be stale are
/// replaced by those at the end of `log`, but only in the result.
///
/// # Errors
/// Fails if the backend, the snapshot or the entries cannot be read.
pub fn cluster_after(
    view: &View,
    id: ClusterId,
    max_learners: usize,
    snapshot: &Snapshot,
    log: &[Entry],
) -> Result<Cluster, RestoreError> {
    let mut cluster = cluster(view, id, max_learners, &snapshot.data)?;
    if may_have_stale_members(&cluster) {
        cluster.correct(snapshot, log)?;
    }
    Ok(cluster)
}

fn may_have_stale_members(cluster: &Cluster) -> bool {
    cluster.version().is_none_or(|version| version < Version::new(3, 6, 0))
}

fn slices(pairs: &[(Bytes, Bytes)]) -> impl Iterator<Item = (&[u8], &[u8])> {
    pairs.iter().map(|(key, value)| (&key[..], &value[..]))
}

/// The result of [`Applier::install`].
#[derive(Debug)]
pub struct Installed {
    /// An unfinished compaction in the new database, which the caller must resume.
    pub resume_compaction: Option<CompactionJob>,
    /// The number of keys whose record names a lease that does not exist. These keys are treated as having no lease
    /// until a lease with that ID is granted.
    pub lost_leases: usize,
}

impl Applier {
    /// Replaces this member's state with the database file `db`, received from the leader.
    ///
    /// Call this on the apply thread, after the snapshot's WAL record is on disk and before applying any entry after
    /// the snapshot. Readers see either the old state or the new one. The lessor is demoted, as it is when a member
    /// loses leadership. The caller must then notify the watch hub ([`mvcc::watch::Hub::resync`]), resume any
    /// compaction, and report the snapshot's index to Raft as applied.
    ///
    /// The database may be ahead of the snapshot, and the entries that it already has are then skipped. If the present
    /// database is ahead of the snapshot in this way, it is kept, because the revision must not decrease.
    ///
    /// # Errors
    /// Fails if the database is unusable. The member must then stop.
    pub fn install(&mut self, db: &Path, snapshot: &Snapshot) -> Result<Installed, RestoreError> {
        if self.position.index > snapshot.position.index {
            self.continue_after(snapshot)?;
            return Ok(Installed { resume_compaction: None, lost_leases: 0 });
        }

        let received = self.store.read_received(db)?;
        let position = received.position();
        if position.index < snapshot.position.index {
            let (index, snapshot) = (position.index, snapshot.position.index);
            return Err(RestoreError::WrongDatabase { snapshot, index });
        }

        self.backend.expect_received(snapshot.position.index, position.index)?;
        let restored = self.store.replace_by(received)?;
        self.shared.prefix_quotas().reset(&self.store);
        (self.position, self.restored) = (position, position);

        self.continue_after(snapshot)?;
        let lost_leases = self.replace_shared(restored.attachments)?;
        Ok(Installed { resume_compaction: restored.resume_compaction, lost_leases })
    }

    fn replace_shared(&self, attachments: Vec<(Bytes, LeaseId)>) -> Result<usize, RestoreError> {
        let view = self.backend.view();
        let alarms = alarms(&view)?;
        let auth = auth(&view)?;
        let lost = self.shared.lessor.lock().restore(leases(&view)?, attachments);
        self.shared.change_alarms(|active| *active = alarms);
        self.shared.auth().publish_received(auth);
        Ok(lost)
    }
}
