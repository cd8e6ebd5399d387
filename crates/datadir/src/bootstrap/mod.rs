//! Loads or creates a data directory and builds the parts of a member, before any thread starts.
//!
//! ```text
//! <data-dir>/member/snap/db        backend database
//! <data-dir>/member/snap/*.snap    Raft snapshots
//! <data-dir>/member/wal/*.wal      WAL (or --wal-dir)
//! ```
//!
//! If the directory has WAL segments, the member is restarting: its IDs come from the WAL metadata, and
//! `--initial-cluster` is ignored. Otherwise it joins an existing cluster with an empty WAL, or starts a new cluster.
//! Every member of a new cluster writes the same initial entries, one conf change per member.
//!
//! **Source**: etcd `server/etcdserver/bootstrap.go`, `server/storage/storage.go`.

mod assemble;
mod error;
mod first_start;
mod force_new;
mod index_threads;
mod load_progress;
mod options;
mod resolve;
mod restart;

use std::io;
use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use env::{Clock, Disk};
use membership::InitialCluster;
use types::{ClusterId, ConfState, Entry, HardState, MemberId, Snapshot};
use wal::Wal;

use crate::defragment::defragment_at_start;
use crate::log;
use crate::repair::{self, Repair, Sources};
use crate::replay::Trimmer;
use assemble::assemble;
use error::io_error;
use first_start::{create_empty_log, create_log};
use restart::{adopt_received_db, open_log};

pub use assemble::Parts;
pub use error::Error;
pub use first_start::{Existing, check_initial_cluster, check_join, with_names};
pub use options::{Integrity, Options, RaftMemory};
pub(crate) use restart::has_outdated_entry;

/// The settings of [`open`].
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The member's settings.
    pub options: &'a Options,
    /// The settings for checksums and repair.
    pub integrity: Integrity,
    /// Where a repair may get a sound database.
    pub sources: &'a dyn Sources,
    /// The limits of the Raft log, if the member has a memory limit.
    pub memory: Option<RaftMemory>,
    /// The number of cores on which the key index is built.
    pub cores: usize,
}

/// Builds the parts of a member from its data directory, creating the directory if necessary.
/// If the member's files are damaged and a repair can be verified, the member
/// starts on the repaired files.
///
/// # Errors
/// The member cannot start. The message says what to do.
pub fn open(
    disk: Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    settings: Settings<'_>,
    existing: Option<&Existing>,
    on_lock_wait: Arc<dyn Fn() + Send + Sync>,
) -> Result<Parts, Error> {
    let Settings { options, integrity, sources, .. } = settings;
    let repair = Repair { disk: &disk, clock: &**clock, options, integrity, sources };
    let load = || load(disk.clone(), clock, settings, existing, on_lock_wait.clone());
    repair.before_load()?;
    let parts = match load() {
        Err(error) if repair::is_repairable(&error) && repair.after_failure(&error) => load(),
        result => result,
    }?;
    repair.after_load()?;
    Ok(parts)
}

fn load(
    disk: Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    settings @ Settings { options, integrity, memory, .. }: Settings<'_>,
    existing: Option<&Existing>,
    on_lock_wait: Arc<dyn Fn() + Send + Sync>,
) -> Result<Parts, Error> {
    let snap_dir = options.snap_dir();
    let wal_dir = options.wal_dir();
    make_dir(&*disk, &options.data_dir)?;
    check_writable(&*disk, &options.data_dir)?;
    make_dir(&*disk, &options.member_dir())?;
    make_dir(&*disk, &snap_dir)?;

    let restart = wal::exists(&*disk, &wal_dir)?;
    let db_path = snap_dir.join("db");
    repair::finish_interrupted(&*disk, &snap_dir).map_err(io_error("finish the repair of", &db_path))?;
    if restart && is_missing(&*disk, &db_path).map_err(io_error("look for", &db_path))? {
        if integrity.self_repair {
            // A repair rebuilds the database too, and checks the result.
            return Err(Error::BackendMissing { path: db_path });
        }
        check_db_can_be_rebuilt(&*disk, &wal_dir, &db_path)?;
    }
    let initial = match (restart, existing) {
        (true, _) => None,
        (false, Some(existing)) => Some(Initial::Join(existing.clone())),
        (false, None) => Some(Initial::New(InitialCluster::parse(&options.initial_cluster)?)),
    };

    let backend_options = backend::Options {
        batch_limit: options.backend_batch_limit,
        initial_map_bytes: initial_map_bytes(options.quota),
        no_sync: options.no_sync,
        lock_memory: options.lock_memory,
        shrink_from_bytes: options.shrink_from_bytes,
        clock: Some(clock.clone()),
        on_lock_wait: Some(on_lock_wait),
        ..backend::Options::default()
    };
    let open =
        |path: &Path| Backend::open_with(disk.clone(), path, backend_options.clone(), integrity.protection());
    if restart {
        adopt_received_db(&disk, options, &db_path, &open)?;
    }
    let start = clock.now();
    let backend = open(&db_path)?;
    // Delete temporary files that an earlier run left behind. This is safe now, because opening the database took its
    // lock, so no other process is using this directory.
    for path in wal::snap::remove_left_overs(&*disk, &snap_dir)? {
        log::info!("found orphaned defragmentation file; deleting", "path" => path.display().to_string());
    }
    log::info!(
        "opened backend db",
        "path" => db_path.display().to_string(),
        "took" => clock.now().saturating_sub(start)
    );

    let index = backend.consistent_position().index;
    log::info!("restore consistentIndex", "index" => index);
    if !restart && index > 0 {
        return Err(Error::LogMissing { wal_dir, path: db_path, index });
    }

    let log = match initial {
        Some(Initial::New(initial)) => create_log(disk.clone(), options, &wal_dir, &initial)?,
        Some(Initial::Join(joined)) => create_empty_log(disk.clone(), options, &wal_dir, &joined)?,
        None => open_log(disk.clone(), options, &snap_dir, &wal_dir, &backend, &db_path, memory)?,
    };
    // This discards the earlier states in the file, so the WAL must have been accepted first.
    if let Some(threshold) = options.defragment_from_bytes {
        defragment_at_start(&backend, &db_path, threshold)?;
    }
    assemble(&*disk, settings, backend, log)
}

/// Returns a map size that covers the quota and a tenth more, as in etcd. Replacing the map of a large file unmaps all
/// its pages, which delays requests.
fn initial_map_bytes(quota: apply::Quota) -> u64 {
    /// A huge quota must not exhaust the address space, which is 512 GiB on some arm64 kernels.
    const MAX_BYTES: u64 = 64 << 30;

    let quota = u64::try_from(quota.reported_bytes()).unwrap_or(0);
    (quota + quota / 10).clamp(backend::Options::default().initial_map_bytes, MAX_BYTES)
}

/// Returns whether opening the database would create a new one.
fn is_missing(disk: &dyn Disk, db_path: &Path) -> io::Result<bool> {
    if !disk.exists(db_path)? {
        return Ok(true);
    }

    // A file of up to four pages without meta pages counts as one whose creation was interrupted.
    let page_bytes = u64::from(backend::Options::default().page_size);
    let is_blank = |file: Arc<dyn env::File>| {
        let mut meta_pages = vec![0; 2 * page_bytes as usize];
        file.read_at(&mut meta_pages, 0)?;
        Ok(file.len()? <= 4 * page_bytes && meta_pages.iter().all(|byte| *byte == 0))
    };
    // Opening the database reports a file that cannot be read, and may lead to its repair.
    Ok(disk.open(db_path, env::OpenMode::Read).and_then(is_blank).unwrap_or(false))
}

/// Checks that a missing database can be rebuilt. That is possible if the WAL has no snapshot, and so starts at the
/// first entry.
fn check_db_can_be_rebuilt(disk: &dyn Disk, wal_dir: &Path, db_path: &Path) -> Result<(), Error> {
    let path = db_path.to_owned();
    match wal::newest_valid_snapshot(disk, wal_dir, |_| true)? {
        Some(snapshot) if snapshot.position.index > 0 => Err(Error::BackendMissing { path }),
        _ => {
            log::warn!("database file is missing; rebuilding it from the WAL", "path" => path.display().to_string());
            Ok(())
        }
    }
}

/// The WAL of a starting member. An existing one is modified only after everything else has been loaded, because what
/// looks like a torn write may be damage, and a repair or a salvage then needs the records after it.
enum PendingWal {
    Created(Box<Wal>),
    Existing {
        locked: wal::LockedWal,
        /// What `--force-new-cluster` appends.
        forced: Option<(Vec<Entry>, HardState)>,
    },
}

impl PendingWal {
    fn open(self, options: &Options) -> Result<Wal, Error> {
        let (locked, forced) = match self {
            Self::Created(wal) => return Ok(*wal),
            Self::Existing { locked, forced } => (locked, forced),
        };

        let (mut wal, copy) = Wal::open_locked(locked, wal_options(options))?;
        if let Some(copy) = copy {
            log::warn!(
                "repaired a torn write at the end of the WAL, probably from a crash; the segment was copied and then truncated \
                 after the last complete record",
                "copy" => copy.display().to_string()
            );
        }

        if let Some((entries, hard_state)) = forced {
            wal.append(&wal::Batch { entries: &entries, hard_state: Some(hard_state) })?;
            wal.sync()?;
        }
        Ok(wal)
    }
}

/// A locked WAL and the state that was read from it.
struct OpenLog {
    wal: PendingWal,
    is_restored: bool,
    /// Whether the leader has sent a database with entries that the WAL does not have as committed yet.
    is_behind_database: bool,
    member_id: MemberId,
    cluster_id: ClusterId,
    snapshot: Snapshot,
    entries: Vec<Entry>,
    /// Knows which of `entries` were read without their payloads.
    trimmer: Trimmer,
    hard_state: HardState,
    conf_state: ConfState,
}

/// How a member starts for the first time.
enum Initial {
    /// As one of the initial members of a new cluster.
    New(InitialCluster),
    /// By joining an existing cluster.
    Join(Existing),
}

pub(crate) fn wal_options(options: &Options) -> wal::Options {
    wal::Options { no_sync: options.no_sync, segment_bytes: options.wal_segment_bytes }
}

fn make_dir(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    disk.create_dir_all(path, 0o700).map_err(io_error("create directory", path))
}

/// Creates and removes a file, to detect a read-only directory before the first real write.
fn check_writable(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    let path = dir.join(".touch");
    disk.open(&path, env::OpenMode::Truncate(0o600)).map_err(io_error("cannot write to", dir))?;
    disk.remove_file(&path).map_err(io_error("remove", &path))
}

#[cfg(test)]
mod tests;
