//! Reads the WAL of a member that has one, and checks it against the database.
//!
//! The *consistent index* is the last entry that the database has applied. The WAL is read from its newest Raft snapshot.
//!
//! | The consistent index is | Result |
//! |---|---|
//! | Before that snapshot | [`Error::BackendBehind`] |
//! | In the WAL | The member starts, and that entry counts as committed |
//! | After the WAL's commit index, in a database that the leader has sent | The member starts, and the leader sends the rest |
//! | Otherwise after the WAL's end, or at an entry that a leader has overwritten | [`Error::LogBehind`] |

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use env::Disk;
use types::{ClusterId, CompatVersion, ConfState, Entry, LogPosition, Snapshot};
use wal::Wal;

use super::{Error, OpenLog, Options, PendingWal, RaftMemory, force_new, io_error};
use crate::replay::Trimmer;
use crate::{log, old_wal};

/// Finishes a snapshot installation that a crash interrupted. In that case the WAL already starts at the snapshot, but
/// the received database has not been renamed yet.
///
/// **Source**: etcd `server/storage/backend.go` (`RecoverSnapshotBackend`).
pub(super) fn adopt_received_db(
    disk: &Arc<dyn Disk>,
    options: &Options,
    db_path: &Path,
    open: &dyn Fn(&Path) -> Result<Backend, backend::Error>,
) -> Result<(), Error> {
    let snap_dir = options.snap_dir();
    let wal_dir = options.wal_dir();
    // Finding the newest snapshot reads at least one WAL segment, so skip it if there is no received database.
    let files = disk.list(&snap_dir).map_err(io_error("list", &snap_dir))?;
    if !files.iter().any(|file| file.name.ends_with(".snap.db")) {
        return Ok(());
    }
    let newest = wal::newest_valid_snapshot(&**disk, &wal_dir, |_| true)?.unwrap_or_default();
    let received = snap_dir.join(wal::snap::db_file_name(newest.position.index));
    if !disk.exists(&received).map_err(io_error("look for", &received))? {
        return Ok(());
    }
    let local = open(db_path)?;
    if local.stored_consistent_position().index >= newest.position.index {
        return Ok(());
    }
    // Install the received database only if it contains all entries up to the snapshot's index. If it does not, the
    // member had already rejected it before the crash, and it must not replace the local database.
    let index = open(&received)?.stored_consistent_position().index;
    if index >= newest.position.index {
        local.expect_received(newest.position.index, index)?;
        disk.rename(&received, db_path).map_err(io_error("rename to the database", &received))?;
        disk.sync_dir(&snap_dir).map_err(io_error("sync", &snap_dir))?;
        log::info!("finished installing the database of a snapshot received from the leader", "snapshot-index" => newest.position.index);
    }
    Ok(())
}

/// Reads the WAL of a restarting member from its newest Raft snapshot. Fails if the database is older than that snapshot.
pub(super) fn open_log(
    disk: Arc<dyn Disk>,
    options: &Options,
    snap_dir: &Path,
    wal_dir: &Path,
    backend: &Backend,
    db_path: &Path,
    memory: Option<RaftMemory>,
) -> Result<OpenLog, Error> {
    let newest = wal::newest_valid_snapshot(&*disk, wal_dir, |_| true)?.unwrap_or_default();
    let consistent = backend.consistent_position();
    if consistent.index < newest.position.index {
        return Err(Error::BackendBehind {
            path: db_path.to_owned(),
            index: consistent.index,
            snapshot: newest.position.index,
        });
    }
    let mut snapshot = if newest.position.index == 0 {
        Snapshot::default()
    } else {
        load_snapshot(&*disk, snap_dir, &newest)?
    };

    // A forced start needs the database's entries in the WAL, because it appends to them.
    let may_be_ahead = backend.was_received_ahead_of(newest.position.index) && !options.force_new_cluster;
    let mut trimmer = match memory {
        Some(memory) if !may_be_ahead => trimmer(backend, &snapshot, memory)?,
        Some(_) | None => Trimmer::default(),
    };
    let (locked, replayed) =
        Wal::lock_and_read(disk.clone(), wal_dir, newest.position, &mut |entries| trimmer.visit(entries))?;
    old_wal::check(&*disk, options, backend, newest.position, &replayed.entries)?;
    check_v2_keys(options.compat, &mut snapshot, &replayed.entries, backend)?;
    let metadata = wal::format::decode_metadata(&replayed.metadata)
        .map_err(|error| Error::Metadata { dir: wal_dir.to_owned(), reason: error.to_string() })?;

    let last = replayed.entries.last().map_or(newest.position.index, |entry| entry.index);
    let mut hard_state = replayed.hard_state;
    // The commit index is written without fsync, so it can be too low after a crash.
    hard_state.commit = hard_state.commit.max(newest.position.index);

    let is_behind_database = may_be_ahead && hard_state.commit < consistent.index;
    if is_behind_database {
        log::info!("the database from the leader is ahead of the WAL; the leader will send the entries in between",
            "consistent-index" => consistent.index, "commit-index" => hard_state.commit);
    } else {
        if let Some(end) = end_before_database(backend, &replayed.entries, last, replayed.hard_state.commit) {
            return Err(Error::LogBehind { path: db_path.to_owned(), index: consistent.index, last: end });
        }
        hard_state.commit = hard_state.commit.max(consistent.index);
        correct_members(backend, &snapshot, &replayed.entries)?;
    }

    // Detect a member that has not run since it was restored from a backup: its WAL ends with a snapshot of term 1.
    // Only a restore writes such a snapshot, because the first elected leader has term 2.
    let is_restored =
        newest.position.term == 1 && last == newest.position.index && !options.force_new_cluster;

    let mut entries = replayed.entries;
    let mut forced = None;
    if options.force_new_cluster {
        let Configuration { conf_state, records, index } =
            configuration(backend, &metadata, &snapshot, options.max_learners)?;
        force_new::drop_replaced(&mut entries, newest.position);
        let added = force_new::start_over(
            metadata.member,
            &mut entries,
            &mut hard_state,
            &conf_state,
            records,
            index,
        )
        .map_err(|source| Error::ConfChange { dir: wal_dir.to_owned(), source })?;
        forced = Some((added, hard_state));
        log::info!(
            "forcing restart member",
            "cluster-id" => metadata.cluster,
            "local-member-id" => metadata.member,
            "wal-commit-index" => replayed.hard_state.commit,
            "commit-index" => hard_state.commit
        );
    } else {
        log::info!(
            "restarting local member",
            "cluster-id" => metadata.cluster,
            "local-member-id" => metadata.member,
            "commit-index" => hard_state.commit
        );
    }

    Ok(OpenLog {
        wal: PendingWal::Existing { locked, forced },
        is_restored,
        is_behind_database,
        member_id: metadata.member,
        cluster_id: metadata.cluster,
        conf_state: snapshot.conf_state.clone(),
        snapshot,
        entries,
        trimmer,
        hard_state,
    })
}

/// Returns where the WAL's valid entries end, if it lacks the entry that the database applied last. `last` and `commit`
/// are the WAL's last index and its stored commit index.
fn end_before_database(backend: &Backend, entries: &[Entry], last: u64, commit: u64) -> Option<u64> {
    let applied = backend.consistent_position();
    if applied.index > last {
        Some(last)
    } else if backend.has_all_checksums() && has_outdated_entry(entries, applied) {
        Some(commit.min(applied.index - 1))
    } else {
        None
    }
}

fn correct_members(backend: &Backend, snapshot: &Snapshot, entries: &[Entry]) -> Result<(), Error> {
    let corrected = apply::restore::correct_members(backend, snapshot, entries)?;
    if corrected > 0 {
        log::info!("corrected the members in the database to match the Raft snapshot and the WAL", "records" => corrected as u64);
    }
    Ok(())
}

/// Returns whether the WAL has an entry of an earlier term in place of the one that the database applied last. It has then
/// lost the records with which a new leader overwrote that entry.
///
/// Use this only for a database with checksums. etcd 3.4 does not update the stored term.
pub(crate) fn has_outdated_entry(entries: &[Entry], applied: LogPosition) -> bool {
    entries.iter().any(|entry| entry.index == applied.index && entry.term < applied.term)
}

/// Returns the trimmer for the WAL replay. Raft continues after the database's last entry only if the database lists
/// the voters. Otherwise it needs all entries after the snapshot.
fn trimmer(backend: &Backend, snapshot: &Snapshot, memory: RaftMemory) -> Result<Trimmer, Error> {
    let cluster = apply::restore::cluster(&backend.view(), ClusterId(0), usize::MAX, &snapshot.data)?;
    if apply::members::conf_state(&cluster).voters.is_empty() {
        return Ok(Trimmer::default());
    }
    Ok(Trimmer::new(backend.consistent_position().index, memory.log_bytes))
}

/// Handles v2 keys, which retcd cannot serve.
/// - When emulating 3.5, the member keeps the v2 keys of the last Raft snapshot, so that etcd 3.5 can still read them.
/// - When emulating 3.6 or later, the member refuses to start, like etcd, because the keys would become inaccessible.
/// - If the cluster version is already above 3.5, the keys are inaccessible anyway. The member keeps them and logs a
///   warning.
fn check_v2_keys(
    compat: CompatVersion,
    snapshot: &mut Snapshot,
    log: &[Entry],
    backend: &Backend,
) -> Result<(), Error> {
    let cluster = apply::restore::cluster(&backend.view(), ClusterId(0), usize::MAX, &snapshot.data)?;
    let is_above_3_5 = cluster.version().is_some_and(|version| (version.major, version.minor) > (3, 5));
    // Only clusters of version 3.5 or older write v2 keys.
    let keys = membership::v2_user_keys(&snapshot.data, if is_above_3_5 { &[] } else { log })?;
    let Some(first) = keys.first() else {
        // There are no v2 keys at the end of the WAL. The snapshot may still hold keys that later entries deleted.
        // Remove those from the snapshot, so that they do not reappear.
        snapshot.data = membership::without_user_part(&snapshot.data).into();
        return Ok(());
    };
    if compat == CompatVersion::V3_5 {
        log::warn!("detected custom v2store content. Etcd v3.5 is the last version allowing to access it using API v2. Please remove the content.",
            "first-key" => first, "keys" => keys.len() as u64, "kept-as-of-index" => snapshot.position.index);
        return Ok(());
    }
    if is_above_3_5 {
        log::warn!("found v2 keys, which are inaccessible because the v2 API was removed; they are kept, and no action is needed",
            "first-key" => first, "keys" => keys.len() as u64);
        return Ok(());
    }
    let error = Error::V2Keys { keys: first.clone(), count: keys.len() };
    log::error!("illegal v2store content", "error" => error.to_string());
    Err(error)
}

/// The voters and learners after the entry `index`.
struct Configuration {
    conf_state: ConfState,
    /// The member records, if the database has any.
    records: Option<membership::Cluster>,
    index: u64,
}

/// Returns the newest stored configuration. It comes from the database or, if that has no members, from the snapshot.
fn configuration(
    backend: &Backend,
    metadata: &wal::Metadata,
    snapshot: &Snapshot,
    max_learners: usize,
) -> Result<Configuration, Error> {
    let consistent = backend.consistent_position().index;
    let cluster = apply::restore::cluster(&backend.view(), metadata.cluster, max_learners, &snapshot.data)?;
    let stored = apply::members::conf_state(&cluster);
    if stored.voters.is_empty() && stored.learners.is_empty() {
        return Ok(Configuration {
            conf_state: snapshot.conf_state.clone(),
            records: None,
            index: snapshot.position.index,
        });
    }
    Ok(Configuration {
        conf_state: stored,
        records: Some(cluster),
        index: consistent.max(snapshot.position.index),
    })
}

/// Loads the snapshot for a WAL record. If its file is missing, builds the snapshot from the record alone.
fn load_snapshot(disk: &dyn Disk, snap_dir: &Path, record: &wal::WalSnapshot) -> Result<Snapshot, Error> {
    let loaded = wal::snap::load_newest(disk, snap_dir, &[record.position])?;
    for (path, reason) in &loaded.broken {
        log::warn!(
            "renamed a broken Raft snapshot file and ignored it",
            "path" => path.display().to_string(),
            "error" => reason.to_string()
        );
    }
    Ok(match loaded.found {
        Some((_, snapshot)) => snapshot,
        None => Snapshot {
            position: record.position,
            conf_state: record.conf_state.clone().unwrap_or_default(),
            ..Snapshot::default()
        },
    })
}
