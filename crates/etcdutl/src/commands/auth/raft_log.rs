//! Keeps an offline change apart from the Raft entries around it.
//!
//! - Entries that the database has not applied will be applied after the change, although clients may have their results.
//! - Entries that it has applied must never be sent to another member, which would replay them without the change. A
//!   Raft snapshot prevents that: etcd and retcd load only later entries, and send the database in place of the others.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::sync::Arc;

use apply::replay::{Replayer, Settings, changes_auth};
use backend::Backend;
use env::Disk;
use proto::etcdserverpb::InternalRaftRequest;
use types::{CompatVersion, Entry, EntryKind, HardState, Snapshot, Version};
use wal::{LockedWal, Wal};

use crate::commands::v2store;
use crate::failure::Failure;
use crate::files::{MemberFiles, refused};

/// The locked WAL of a stopped member.
pub(super) struct RaftLog {
    wal: LockedWal,
    unapplied: Vec<Entry>,
    /// The Raft snapshot at the database's position, or why none can be recorded. `None` if it exists already.
    snapshot: Result<Option<Snapshot>, Failure>,
}

impl RaftLog {
    pub(super) fn read(
        disk: &Arc<dyn Disk>,
        files: &MemberFiles,
        backend: &Backend,
    ) -> Result<Self, Failure> {
        let newest = v2store::newest_snapshot(&**disk, files)?;
        let (wal, mut log) = Wal::lock_and_read(disk.clone(), &files.wal_dir, newest.position, &mut |_| {})?;

        let applied = backend.consistent_position().index;
        let last = log.entries.last().map_or(newest.position.index, |entry| entry.index);
        if !(newest.position.index..=last).contains(&applied) {
            return Err(Failure::error(format!(
                "the WAL in {} does not belong to the database",
                files.wal_dir.display()
            )));
        }

        let unapplied = log.entries.split_off(log.entries.partition_point(|entry| entry.index <= applied));
        Ok(Self { wal, unapplied, snapshot: next_snapshot(backend, &newest, &log) })
    }

    /// Returns whether no client request and no membership change is left to apply.
    pub(super) fn is_applied(&self) -> bool {
        self.unapplied.iter().all(|entry| entry.kind == EntryKind::Normal && client_request(entry).is_none())
    }

    /// Returns whether an entry that is left to apply changes the members, the users or the roles, or would be denied.
    /// Any other entry has the same result without authentication. `backend` must be read-only.
    pub(super) fn depends_on_auth(&self, backend: Backend) -> Result<bool, Failure> {
        if self.is_applied() {
            return Ok(false);
        }

        let settings =
            Settings { bcrypt_cost: auth::password::MIN_COST, ..Settings::offline(CompatVersion::default()) };
        // This fails if a compaction was interrupted, and the results are then unknown.
        let Ok(mut replayer) = Replayer::open(backend, settings) else { return Ok(true) };
        for entry in &self.unapplied {
            let is_denied = replayer.preview_is_denied(entry).map_err(Failure::error)?;
            if entry.kind != EntryKind::Normal
                || client_request(entry).is_some_and(|request| is_denied || changes_auth(&request))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Records the Raft snapshot. The database must be durable. The snapshot is valid with or without the offline change,
    /// and its file is ignored until the WAL refers to it, so a crash is harmless.
    pub(super) fn record_snapshot(self, disk: &dyn Disk, files: &MemberFiles) -> Result<(), Failure> {
        let Some(snapshot) = self.snapshot? else { return Ok(()) };
        let path = wal::snap::save(disk, &files.snap_dir(), &snapshot)?;
        copy_owner(&files.db(), &path).map_err(refused("chown", &path))?;

        // A start ignores a snapshot above the stored commit index, which can lag behind the database.
        let (mut wal, _) = Wal::open_locked(self.wal, wal::Options::default())?;
        let commit = wal.hard_state().commit.max(snapshot.position.index);
        wal.append(&wal::Batch { entries: &[], hard_state: Some(HardState { commit, ..wal.hard_state() }) })?;
        wal.save_snapshot(&wal::WalSnapshot {
            position: snapshot.position,
            conf_state: Some(snapshot.conf_state),
        })?;
        Ok(wal.close()?)
    }
}

/// Builds the snapshot after the entries of `log`, which follow the snapshot `newest`.
fn next_snapshot(
    backend: &Backend,
    newest: &Snapshot,
    log: &wal::Replayed,
) -> Result<Option<Snapshot>, Failure> {
    let Some(last) = log.entries.last() else { return Ok(None) };
    let position = backend.consistent_position();
    if log.torn {
        return Err(Failure::error("the WAL ends with an incomplete record"));
    }
    if last.term != position.term {
        return Err(Failure::error("the database and the WAL have different terms"));
    }
    if !membership::v2_user_keys(&newest.data, &log.entries).map_err(Failure::error)?.is_empty() {
        return Err(Failure::error("the member has keys of the v2 API"));
    }

    let ids = wal::format::decode_metadata(&log.metadata).map_err(Failure::error)?;
    let mut cluster =
        apply::restore::cluster(&backend.view(), ids.cluster, usize::MAX, &[]).map_err(Failure::error)?;
    if cluster.version().is_none_or(|version| version < Version::new(3, 6, 0)) {
        // These releases do not keep the members in the database up to date.
        cluster.correct(newest, &log.entries).map_err(Failure::error)?;
    }
    if cluster.member(ids.member).is_none() {
        return Err(Failure::error("the database does not list the member that wrote the WAL"));
    }

    let conf_state = apply::members::conf_state(&cluster);
    Ok(Some(Snapshot { position, conf_state, data: cluster.to_v2_store().into() }))
}

/// Returns the request in an entry, unless it is a login or was sent by a starting member.
fn client_request(entry: &Entry) -> Option<InternalRaftRequest> {
    membership::decode_outline(&entry.data).ok()?.filter(|request| {
        request.authenticate.is_none()
            && request.cluster_member_attr_set.is_none()
            && request.cluster_version_set.is_none()
    })
}

/// Gives a new file to the owner of the database, because the tool often runs as root.
pub(super) fn copy_owner(db: &Path, path: &Path) -> std::io::Result<()> {
    match (db.metadata(), path.metadata()) {
        (Ok(db), Ok(new)) if db.uid() != new.uid() => lchown(path, Some(db.uid()), Some(db.gid())),
        _ => Ok(()),
    }
}
