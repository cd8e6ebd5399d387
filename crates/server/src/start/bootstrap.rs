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

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use apply::{Applier, Quota, Shared};
use backend::Backend;
use env::{Clock, Disk};
use gotext::size;
use lease::Lessor;
use member::{LogState, LogWindow, Member};
use membership::{ConfChange, InitialCluster};
use mvcc::Store;
use prost::Message;
use thiserror::Error;
use types::{
    ClusterId, CompatVersion, ConfState, Entry, EntryKind, HardState, LogPosition, MemberId, Snapshot,
    Version,
};
use wal::Wal;

use super::index_threads::IndexThreads;
use super::repair::{NoSources, Repair, Sources};
use super::resolve::same_urls;
use super::{force_new, load_progress, old_wal, repair};
use crate::background::defragment::defragment_at_start;
use crate::log;
use crate::memory::Shares;
use crate::memory::replay::Trimmer;

/// The settings needed to bootstrap a member.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of the member.
    pub name: String,
    /// Data directory.
    pub data_dir: PathBuf,
    /// The WAL directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `--initial-cluster`.
    pub initial_cluster: String,
    /// `--initial-cluster-token`.
    pub initial_cluster_token: String,
    /// `--initial-advertise-peer-urls`.
    pub advertise_peer_urls: Vec<String>,
    /// The etcd release to emulate.
    pub compat: CompatVersion,
    /// The backend quota.
    pub quota: Quota,
    /// The length of a Raft tick.
    pub heartbeat: Duration,
    /// The election timeout in ticks.
    pub election_ticks: u32,
    /// Whether to use Raft's pre-vote phase.
    pub pre_vote: bool,
    /// The number of applied entries that are kept in memory for slow followers.
    pub catch_up_entries: u64,
    /// The maximum number of learners.
    pub max_learners: usize,
    /// The number of operations that triggers a backend commit.
    pub backend_batch_limit: usize,
    /// The number of records that one compaction batch scans.
    pub compaction_batch_limit: usize,
    /// The interval between lease checkpoints, if they are enabled.
    pub checkpoint_interval: Option<Duration>,
    /// Whether to persist lease checkpoints even if the cluster version is below 3.6.
    pub persist_checkpoints: bool,
    /// Whether to restart as a single-member cluster (`--force-new-cluster`).
    pub force_new_cluster: bool,
    /// Whether to skip fsync (`--unsafe-no-fsync`).
    pub no_sync: bool,
    /// Whether to lock the database in memory (`--memory-mlock`).
    pub lock_memory: bool,
    /// The database is defragmented at startup if that frees at least this many bytes.
    pub defragment_from_bytes: Option<u64>,
    /// The database file is shrunk online once it has this many free bytes.
    pub shrink_from_bytes: u64,
    /// The size at which a WAL segment is closed.
    pub wal_segment_bytes: u64,
    /// The seed for randomizing election timeouts.
    pub seed: u64,
    /// The type and settings of auth tokens.
    pub tokens: auth::tokens::TokenOptions,
    /// `--bcrypt-cost`.
    pub bcrypt_cost: u32,
}

impl Options {
    /// Returns the `member` directory inside the data directory.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// Returns the directory of the database and the Raft snapshots.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// Returns the WAL directory.
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// Returns the election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat * self.election_ticks
    }

    /// Returns the request timeout: 5 seconds plus two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout()
    }

    pub(super) fn lease_options(&self) -> lease::Options {
        lease::Options {
            minimum_ttl_seconds: lease::minimum_ttl_seconds(self.election_ticks, self.heartbeat),
            retry_interval: self.request_timeout(),
            checkpoint_interval: self.checkpoint_interval,
            persist_checkpoints: self.persist_checkpoints,
        }
    }
}

/// How a member detects and repairs damage to its database. The default value enables both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Integrity {
    /// `--backend-checksums`.
    pub checksums: bolt::Checksums,
    /// `--self-repair`.
    pub self_repair: bool,
}

impl Default for Integrity {
    fn default() -> Self {
        Self { checksums: bolt::Checksums::On, self_repair: true }
    }
}

impl Integrity {
    pub(super) fn protection(self) -> backend::Protection {
        let mut protection = backend::Protection::default();
        (protection.checksums, protection.recovery_points) = (self.checksums, self.self_repair);
        protection
    }
}

/// The parts of a member, ready to be moved to their threads.
pub struct Parts {
    /// The ID of this member.
    pub member_id: MemberId,
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The members according to the database or, if it has none yet, the WAL.
    pub members: Vec<membership::Member>,
    /// The backend database.
    pub backend: Backend,
    /// The key-value store.
    pub store: Arc<Store>,
    /// Replicated state other than keys: membership, leases, alarms and auth.
    pub shared: Arc<Shared>,
    /// Applies committed entries.
    pub applier: Applier,
    /// The member's Raft state machine.
    pub member: Member,
    /// The open WAL.
    pub wal: Wal,
    /// Whether the WAL is unchanged since a restore from a backup, which means that the member has not run since the
    /// restore.
    pub is_restored: bool,
    /// The index of the last Raft snapshot.
    pub snapshot_index: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// An interrupted compaction that must be resumed.
    pub resume_compaction: Option<mvcc::CompactionJob>,
}

/// Why a member cannot start.
#[derive(Debug, Error)]
pub enum Error {
    /// A file operation failed.
    #[error("{action} {path}: {source}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The WAL cannot be used.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// A snapshot file cannot be used.
    #[error(transparent)]
    Snap(#[from] wal::snap::Error),
    /// The backend cannot be used.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The key-value store cannot be loaded from the backend.
    #[error(transparent)]
    Store(#[from] mvcc::ReadError),
    /// The membership, leases, alarms or auth data cannot be loaded from the backend.
    #[error(transparent)]
    Restore(#[from] apply::restore::RestoreError),
    /// A URL of the initial cluster is not usable.
    #[error(transparent)]
    InitialCluster(#[from] membership::UrlError),
    /// `--initial-cluster` does not match the cluster that is being joined.
    #[error("error validating peerURLs {cluster}: {reason}")]
    Join {
        /// The cluster as a peer reported it.
        cluster: Existing,
        /// How `--initial-cluster` differs from the reported cluster.
        reason: membership::JoinError,
    },
    /// The storage version is not supported.
    #[error(transparent)]
    StorageVersion(#[from] backend::schema::VersionError),
    /// The WAL metadata cannot be decoded.
    #[error("cannot read the metadata record of the WAL in {dir}: {reason}")]
    Metadata {
        /// The WAL directory.
        dir: PathBuf,
        /// The decoding error.
        reason: String,
    },
    /// `--initial-cluster` does not match this member's settings.
    #[error(transparent)]
    Bootstrap(#[from] membership::BootstrapError),
    /// `--initial-cluster` does not contain this member's name.
    #[error("{reason}; --name must be one of those in --initial-cluster: {names}")]
    OtherNames {
        /// The error that etcd reports.
        reason: membership::BootstrapError,
        /// The names in `--initial-cluster`.
        names: String,
    },
    /// Raft rejects the stored state.
    #[error(transparent)]
    Consensus(#[from] consensus::Error),
    /// The database is missing, and was not rebuilt.
    #[error(
        "database file ({path}) of the backend is missing, and cannot be rebuilt from the WAL: replace \
         the member, or restore a backup"
    )]
    BackendMissing {
        /// The expected path of the database.
        path: PathBuf,
    },
    /// The database is older than the snapshot at which the WAL starts.
    #[error(
        "failed to find database snapshot file (snap: snapshot file doesn't exist): database file ({path} \
         index {index}) does not match with snapshot (index {snapshot}); restore the member from a snapshot or \
         from its peers. For a single member without a backup, recover the data in this file and in the WAL with: \
         etcdutl salvage DATA-DIR --data-dir NEW"
    )]
    BackendBehind {
        /// The path of the database.
        path: PathBuf,
        /// The consistent index of the database, which is the index of its last applied entry.
        index: u64,
        /// Index of the snapshot.
        snapshot: u64,
    },
    /// The database has applied entries that are not in the WAL.
    #[error(
        "database file ({path}) holds entries up to index {index} but the WAL ends at {last}: the WAL was truncated, \
         replaced, or copied before the database; restore the member from a snapshot or from its peers. For a single \
         member, or the last one of a cluster, recover all data in this file with: etcdutl snapshot restore {path} \
         --skip-hash-check --data-dir NEW"
    )]
    LogBehind {
        /// The path of the database.
        path: PathBuf,
        /// The consistent index of the database, which is the index of its last applied entry.
        index: u64,
        /// The last index in the WAL, or its commit index if the entries after that are outdated.
        last: u64,
    },
    /// A leader has shown that the WAL lacks entries that this member acknowledged, and no peer could replace it.
    #[error(
        "{path} records that the WAL has lost entries that this member acknowledged, and no other member could replace \
         them. Start the other members and then this one, or replace this member. Starting once with --self-repair=off \
         deletes the record, and may lose acknowledged writes"
    )]
    EntriesLost {
        /// The file that records the loss.
        path: PathBuf,
    },
    /// The database has applied entries, but there is no WAL. A new WAL would start at entry 1, so new writes would be
    /// skipped as already applied until the WAL reached the database's index.
    #[error(
        "no WAL in {wal_dir}, but the database file ({path}) holds entries up to index {index}: was --wal-dir \
         changed, or the WAL deleted? Put the WAL back. If it is lost: in a cluster, remove this member, empty its \
         directory and add it again; recover a single member with etcdutl snapshot restore {path} \
         --skip-hash-check --data-dir NEW"
    )]
    LogMissing {
        /// The expected WAL directory.
        wal_dir: PathBuf,
        /// The path of the database.
        path: PathBuf,
        /// The consistent index of the database, which is the index of its last applied entry.
        index: u64,
    },
    /// The cluster version is newer than the release that this member emulates.
    #[error(
        "invalid downgrade; server version is lower than determined cluster version \
         (current-server-version {server}, determined-cluster-version {cluster}){}",
        compat_advice(*.cluster)
    )]
    ServerTooOld {
        /// The release that this member emulates.
        server: Version,
        /// The cluster version.
        cluster: Version,
    },
    /// The data contain v2 keys, which the emulated release no longer supports.
    #[error(
        "detected disallowed custom content in v2store for stage --v2-deprecation=write-only: {keys} ({count} in all). Read and \
         delete it with etcd 3.5 (--enable-v2, ETCDCTL_API=2 etcdctl), or continue with --compat-version=3.5, which keeps the v2 keys in the \
         last Raft snapshot"
    )]
    V2Keys {
        /// The first v2 key.
        keys: String,
        /// The number of v2 keys.
        count: usize,
    },
    /// The v2 store in a Raft snapshot cannot be read.
    #[error(transparent)]
    V2Store(#[from] membership::V2StoreError),
    /// The keys for signing auth tokens cannot be used.
    #[error(transparent)]
    TokenKey(#[from] auth::tokens::KeyError),
    /// The cluster has more learners than `--max-learners` allows.
    #[error(transparent)]
    TooManyLearners(membership::ChangeError),
    /// A conf change in the WAL cannot be decoded.
    #[error("cannot read a conf change of the WAL in {dir}: {source}")]
    ConfChange {
        /// The WAL directory.
        dir: PathBuf,
        /// The decoding error.
        source: prost::DecodeError,
    },
}

/// A running cluster that a new member joins, as one of its members describes it.
#[derive(Clone, Debug)]
pub struct Existing {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// Its members, including the new one.
    pub members: Vec<membership::Member>,
}

impl fmt::Display for Existing {
    /// Uses the format of etcd's error messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{ClusterID:{} Members:[", self.cluster_id)?;
        for (number, member) in self.members.iter().enumerate() {
            let membership::Member { id, peer_urls, is_learner, attributes } = member;
            let blank = if number > 0 { " " } else { "" };
            write!(
                f,
                "{blank}&{{ID:{id} RaftAttributes:{{PeerURLs:[{}] IsLearner:{is_learner}}} \
                 Attributes:{{Name:{} ClientURLs:[{}]}}}}",
                peer_urls.join(" "),
                attributes.name,
                attributes.client_urls.join(" ")
            )?;
        }
        f.write_str("] RemovedMemberIDs:[]}")
    }
}

/// Builds the parts of a member from its data directory, creating the directory if necessary. Before a first start,
/// call [`check_initial_cluster`] for a new cluster, or [`check_join`] for an `existing` one.
///
/// # Errors
/// The member cannot start. The message says what to do.
pub fn bootstrap(
    disk: Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    options: &Options,
    existing: Option<&Existing>,
    on_lock_wait: Arc<dyn Fn() + Send + Sync>,
) -> Result<Parts, Error> {
    let settings = Settings { options, integrity: Integrity::default(), sources: &NoSources, memory: None };
    bootstrap_with(disk, clock, settings, existing, on_lock_wait)
}

/// The settings of [`bootstrap_with`].
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The settings that [`bootstrap`] takes too.
    pub options: &'a Options,
    /// The settings for checksums and repair.
    pub integrity: Integrity,
    /// Where a repair may get a sound database.
    pub sources: &'a dyn Sources,
    /// The sizes of the buffers, if the member has a memory limit.
    pub memory: Option<Shares>,
}

/// Like [`bootstrap`], with more settings. If the member's files are damaged and a repair can be verified, the member
/// starts on the repaired files.
///
/// # Errors
/// The member cannot start. The message says what to do.
pub fn bootstrap_with(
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
    Settings { options, integrity, memory, .. }: Settings<'_>,
    existing: Option<&Existing>,
    on_lock_wait: Arc<dyn Fn() + Send + Sync>,
) -> Result<Parts, Error> {
    let (snap_dir, wal_dir) = (options.snap_dir(), options.wal_dir());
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
    assemble(&*disk, options, backend, log, memory)
}

/// Returns whether opening the database would create a new one.
fn is_missing(disk: &dyn Disk, db_path: &Path) -> io::Result<bool> {
    // A file of up to four pages without meta pages counts as one whose creation was interrupted.
    let page_bytes = u64::from(backend::Options::default().page_size);
    let is_blank = |file: Arc<dyn env::File>| {
        let mut meta_pages = vec![0; 2 * page_bytes as usize];
        file.read_at(&mut meta_pages, 0)?;
        Ok(file.len()? <= 4 * page_bytes && meta_pages.iter().all(|byte| *byte == 0))
    };
    Ok(!disk.exists(db_path)? || disk.open(db_path, env::OpenMode::Read).and_then(is_blank).unwrap_or(false))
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

/// Validates `--initial-cluster` for a new cluster. Waits a while for host names that do not resolve yet.
///
/// # Errors
/// `--initial-cluster` does not match this member's settings.
pub fn check_initial_cluster(options: &Options) -> Result<(), Error> {
    let initial = InitialCluster::parse(&options.initial_cluster)?;
    let checked = initial.verify_bootstrap(&options.name, &options.advertise_peer_urls, false, same_urls);
    checked.map_err(|reason| with_names(reason, &initial))
}

/// Converts the error, and adds the names in `--initial-cluster` if this member's name is not among them.
pub fn with_names(reason: membership::BootstrapError, initial: &InitialCluster) -> Error {
    match reason {
        membership::BootstrapError::NoLocalName(_) if !initial.is_empty() => {
            let names: Vec<_> = initial.iter().map(|(name, _)| name).collect();
            Error::OtherNames { reason, names: names.join(", ") }
        }
        _ => reason.into(),
    }
}

/// Matches `--initial-cluster` with the cluster that is being joined, taking names from the flag and IDs from the
/// cluster. Waits a while for host names that do not resolve yet.
///
/// # Errors
/// The two do not match.
pub fn check_join(
    options: &Options,
    initial: &InitialCluster,
    existing: &Existing,
) -> Result<Existing, Error> {
    let matched = initial.match_existing(&existing.members, same_urls);
    let members = matched.map_err(|reason| Error::Join { cluster: existing.clone(), reason })?;
    check_learners(options, existing.members.iter())?;
    Ok(Existing { cluster_id: existing.cluster_id, members })
}

/// Enforces `--max-learners`.
fn check_learners<'m>(
    options: &Options,
    members: impl Iterator<Item = &'m membership::Member>,
) -> Result<(), Error> {
    match members.filter(|member| member.is_learner).count() {
        learners if learners > options.max_learners => {
            Err(Error::TooManyLearners(membership::ChangeError::TooManyLearners))
        }
        _ => Ok(()),
    }
}

/// Creates the empty WAL of a joining member, which receives all entries from the leader.
fn create_empty_log(
    disk: Arc<dyn Disk>,
    options: &Options,
    wal_dir: &Path,
    joined: &Existing,
) -> Result<OpenLog, Error> {
    let own = joined.members.iter().find(|member| member.attributes.name == options.name);
    let own = own.ok_or_else(|| membership::BootstrapError::NoLocalName(options.name.clone()))?;
    let (member_id, cluster_id) = (own.id, joined.cluster_id);
    let metadata = wal::format::encode_metadata(&wal::Metadata { member: member_id, cluster: cluster_id });
    let wal = Wal::create(disk, wal_dir, &metadata, wal_options(options))?;
    log::info!("starting local member", "local-member-id" => member_id, "cluster-id" => cluster_id);
    Ok(OpenLog {
        wal: PendingWal::Created(Box::new(wal)),
        is_restored: false,
        member_id,
        cluster_id,
        snapshot: Snapshot::default(),
        entries: Vec::new(),
        trimmer: Trimmer::default(),
        hard_state: HardState::default(),
        conf_state: ConfState::default(),
    })
}

/// Finishes a snapshot installation that a crash interrupted. In that case the WAL already starts at the snapshot, but
/// the received database has not been renamed yet.
///
/// **Source**: etcd `server/storage/backend.go` (`RecoverSnapshotBackend`).
fn adopt_received_db(
    disk: &Arc<dyn Disk>,
    options: &Options,
    db_path: &Path,
    open: &dyn Fn(&Path) -> Result<Backend, backend::Error>,
) -> Result<(), Error> {
    let (snap_dir, wal_dir) = (options.snap_dir(), options.wal_dir());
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
    let index_of = |path: &Path| -> Result<u64, Error> { Ok(open(path)?.stored_consistent_position().index) };
    if index_of(db_path)? >= newest.position.index {
        return Ok(());
    }
    // Install the received database only if it contains all entries up to the snapshot's index. If it does not, the
    // member had already rejected it before the crash, and it must not replace the local database.
    if index_of(&received)? >= newest.position.index {
        disk.rename(&received, db_path).map_err(io_error("rename to the database", &received))?;
        disk.sync_dir(&snap_dir).map_err(io_error("sync", &snap_dir))?;
        log::info!("finished installing the database of a snapshot received from the leader", "snapshot-index" => newest.position.index);
    }
    Ok(())
}

/// Creates the WAL that every member of a new cluster starts with: one conf change per member, all committed in term 1.
fn create_log(
    disk: Arc<dyn Disk>,
    options: &Options,
    wal_dir: &Path,
    initial: &InitialCluster,
) -> Result<OpenLog, Error> {
    let members = initial.members(&options.initial_cluster_token)?;
    let ids: Vec<MemberId> = members.iter().map(|member| member.id).collect();
    let cluster_id = membership::cluster_id(ids.iter().copied());
    let member_id = members
        .iter()
        .find(|member| member.attributes.name == options.name)
        .map(|member| member.id)
        .unwrap_or_default();
    let metadata = wal::format::encode_metadata(&wal::Metadata { member: member_id, cluster: cluster_id });
    let mut wal = Wal::create(disk, wal_dir, &metadata, wal_options(options))?;
    let entries: Vec<Entry> = members
        .iter()
        .zip(1..)
        .map(|(member, index)| {
            let change = ConfChange::Add(member.clone()).encode(0);
            Entry { index, term: 1, kind: EntryKind::ConfChange, data: change.encode_to_vec().into() }
        })
        .collect();
    let hard_state = HardState { term: 1, vote: 0, commit: entries.len() as u64 };
    wal.append(&wal::Batch { entries: &entries, hard_state: Some(hard_state) })?;
    wal.sync()?;
    log::info!(
        "starting local member",
        "local-member-id" => member_id,
        "cluster-id" => cluster_id
    );
    let conf_state = ConfState::new(ids.iter().map(|id| id.0).collect(), Vec::new());
    Ok(OpenLog {
        wal: PendingWal::Created(Box::new(wal)),
        is_restored: false,
        member_id,
        cluster_id,
        snapshot: Snapshot::default(),
        entries,
        trimmer: Trimmer::default(),
        hard_state,
        conf_state,
    })
}

/// Reads the WAL of a restarting member from its newest Raft snapshot. Fails if the database is older than that snapshot.
fn open_log(
    disk: Arc<dyn Disk>,
    options: &Options,
    snap_dir: &Path,
    wal_dir: &Path,
    backend: &Backend,
    db_path: &Path,
    memory: Option<Shares>,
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
    let mut trimmer = trimmer(backend, &snapshot, memory)?;
    let (locked, replayed) =
        Wal::lock_and_read(disk.clone(), wal_dir, newest.position, &mut |entries| trimmer.visit(entries))?;
    old_wal::check(&*disk, options, backend, newest.position, &replayed.entries)?;
    check_v2_keys(options.compat, &mut snapshot, &replayed.entries, backend)?;
    let metadata = wal::format::decode_metadata(&replayed.metadata)
        .map_err(|error| Error::Metadata { dir: wal_dir.to_owned(), reason: error.to_string() })?;
    let last = replayed.entries.last().map_or(newest.position.index, |entry| entry.index);
    if consistent.index > last {
        return Err(Error::LogBehind { path: db_path.to_owned(), index: consistent.index, last });
    }
    if backend.has_all_checksums() && has_outdated_entry(&replayed.entries, consistent) {
        let last = replayed.hard_state.commit.min(consistent.index - 1);
        return Err(Error::LogBehind { path: db_path.to_owned(), index: consistent.index, last });
    }
    let corrected = apply::restore::correct_members(backend, &snapshot, &replayed.entries)?;
    if corrected > 0 {
        log::info!("corrected the members in the database to match the Raft snapshot and the WAL", "records" => corrected as u64);
    }
    // Detect a member that has not run since it was restored from a backup: its WAL ends with a snapshot of term 1.
    // Only a restore writes such a snapshot, because the first elected leader has term 2.
    let is_restored =
        newest.position.term == 1 && last == newest.position.index && !options.force_new_cluster;
    let mut hard_state = replayed.hard_state;
    // Raise the stored commit index to at least the snapshot index and the database's applied index. It can be lower
    // after a crash, because the commit index is written without fsync.
    hard_state.commit = hard_state.commit.max(newest.position.index).max(consistent.index);
    let mut entries = replayed.entries;
    let mut forced = None;
    if options.force_new_cluster {
        let (conf_state, index) = configuration(backend, &metadata, &snapshot)?;
        let added = force_new::start_over(metadata.member, &mut entries, &mut hard_state, &conf_state, index)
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
        member_id: metadata.member,
        cluster_id: metadata.cluster,
        conf_state: snapshot.conf_state.clone(),
        snapshot,
        entries,
        trimmer,
        hard_state,
    })
}

/// Returns whether the WAL has an entry of an earlier term in place of the one that the database applied last. It has then
/// lost the records with which a new leader overwrote that entry.
///
/// Use this only for a database with checksums. etcd 3.4 does not update the stored term.
pub(super) fn has_outdated_entry(entries: &[Entry], applied: LogPosition) -> bool {
    entries.iter().any(|entry| entry.index == applied.index && entry.term < applied.term)
}

/// Returns the trimmer for the WAL replay. Raft continues after the database's last entry only if the database lists
/// the voters. Otherwise it needs all entries after the snapshot.
fn trimmer(backend: &Backend, snapshot: &Snapshot, memory: Option<Shares>) -> Result<Trimmer, Error> {
    let Some(shares) = memory else { return Ok(Trimmer::default()) };
    let cluster = apply::restore::cluster(&backend.view(), ClusterId(0), usize::MAX, &snapshot.data)?;
    Ok(match apply::members::conf_state(&cluster).voters.is_empty() {
        true => Trimmer::default(),
        false => Trimmer::new(backend.consistent_position().index, shares.raft_log_bytes()),
    })
}

/// Says how to run a member in a cluster of this version. Returns nothing if retcd cannot emulate that release.
fn compat_advice(cluster: Version) -> String {
    match format!("{}.{}", cluster.major, cluster.minor).parse::<CompatVersion>() {
        Ok(compat) => format!(
            "; use retcd's archive or image for etcd v{}, or set --compat-version={compat}",
            compat.server_version()
        ),
        Err(_) => String::new(),
    }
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

/// Returns the newest stored Raft configuration and its index. It comes from the database or, if that has no members,
/// from the snapshot.
fn configuration(
    backend: &Backend,
    metadata: &wal::Metadata,
    snapshot: &Snapshot,
) -> Result<(ConfState, u64), Error> {
    let consistent = backend.consistent_position().index;
    let cluster = apply::restore::cluster(&backend.view(), metadata.cluster, usize::MAX, &snapshot.data)?;
    let stored = apply::members::conf_state(&cluster);
    Ok(match stored.voters.is_empty() && stored.learners.is_empty() {
        true => (snapshot.conf_state.clone(), snapshot.position.index),
        false => (stored, consistent.max(snapshot.position.index)),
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

fn assemble(
    disk: &dyn Disk,
    options: &Options,
    backend: Backend,
    mut log: OpenLog,
    memory: Option<Shares>,
) -> Result<Parts, Error> {
    if matches!(options.tokens, auth::tokens::TokenOptions::Simple { .. }) {
        log::warn!("simple token is not cryptographically signed");
    }
    let (store, restored) = crate::eager_purge::during(|| {
        Store::open_in_parallel(backend.clone(), Arc::new(IndexThreads), &mut load_progress::logger())
    })?;
    // Loading the store has read every page of the memory-mapped database. Release those pages to reduce resident
    // memory, because few of them are needed again soon.
    backend.release_resident();
    log::info!("kvstore restored", "current-rev" => store.current_revision());
    log_quota(options.quota);
    let store = Arc::new(store);

    let mut lessor = Lessor::new(options.lease_options());
    let view = backend.view();
    let lost = lessor.restore(apply::restore::leases(&view)?, restored.attachments);
    if lost > 0 {
        log::warn!("found keys attached to leases that do not exist; keeping them without a lease", "count" => lost as i64);
    }
    let alarms = apply::restore::alarms(&view)?;
    let cluster = apply::restore::cluster(&view, log.cluster_id, options.max_learners, &log.snapshot.data)?;
    check_learners(options, cluster.members())?;
    let server = options.compat.server_version();
    if let Some(version) = cluster.version() {
        if membership::is_server_too_old(server, Some(version)) {
            return Err(Error::ServerTooOld { server, cluster: version });
        }
        let text = format!("{}.{}", version.major, version.minor);
        log::info!("set cluster version from store", "cluster-version" => text);
    }
    let members = match cluster.members().cloned().collect::<Vec<_>>() {
        stored if stored.is_empty() => added(&log.entries),
        stored => stored,
    };
    let decided = cluster.version().map(|version| format!("{}.{}", version.major, version.minor));
    log::info!(
        "starting etcd server",
        "local-member-id" => log.member_id,
        "local-server-version" => server.to_string(),
        "cluster-version" => decided.unwrap_or_else(|| "to_be_decided".to_owned())
    );
    backend::schema::validate(&view, options.compat)?;
    let mut users = apply::restore::auth(&view)?;
    drop(view);
    if let Some(record) = users.begin() {
        let changes = vec![apply::auth_change(record)];
        backend.append(backend::WriteSet { changes, ..backend::WriteSet::default() });
    }

    let shared = Shared::new(cluster, alarms, lessor).with_auth(users, options.tokens.build()?);
    let shared = Arc::new(shared);
    let applier = Applier::new(
        apply::Options {
            member: log.member_id,
            compat: options.compat,
            quota: options.quota,
            bcrypt_cost: options.bcrypt_cost,
        },
        backend.clone(),
        store.clone(),
        shared.clone(),
    );
    // Start Raft after the last entry that the database has applied, rather than after the snapshot. Replaying older
    // conf changes would validate them against a membership that already includes them. The Raft configuration at
    // that entry is given by the members stored in the database.
    let consistent = backend.consistent_position().index;
    let (applied, conf_state) = match apply::members::conf_state(&shared.cluster()) {
        stored if consistent > log.snapshot.position.index && !stored.voters.is_empty() => {
            (consistent, stored)
        }
        _ => (log.snapshot.position.index, log.conf_state),
    };
    let mut config = member::Config {
        election_ticks: options.election_ticks as usize,
        pre_vote: options.pre_vote,
        applied,
        log: Some(Arc::new(log_raft_record)),
        ..member::Config::new(log.member_id.0)
    };
    let mut state = LogState {
        entries: log.entries,
        hard_state: log.hard_state,
        conf_state,
        snapshot: log.snapshot.position,
    };
    if may_differ_from_replay(disk, options, &shared, state.snapshot) {
        log.trimmer.discard_through(applied);
    }
    log.trimmer.finish(&mut state);
    let step = options.catch_up_entries.clamp(1, 1000);
    let mut window = LogWindow::new(options.catch_up_entries, step);
    if let Some(shares) = memory {
        (config, window) = (shares.limit_raft(config), shares.limit_log_window(window));
    }
    let member = Member::new(config, state, options.seed, window)?;
    Ok(Parts {
        member_id: log.member_id,
        cluster_id: log.cluster_id,
        members,
        backend,
        store,
        shared,
        applier,
        member,
        wal: log.wal.open(options)?,
        is_restored: log.is_restored,
        snapshot_index: log.snapshot.position.index,
        applied,
        resume_compaction: restored
            .resume_compaction
            .map(|job| job.with_batch(options.compaction_batch_limit)),
    })
}

/// Returns whether `etcdutl auth` may have changed the database since `snapshot`. Another member would not reach this
/// state by applying the same entries, so it must get the database instead.
fn may_differ_from_replay(
    disk: &dyn Disk,
    options: &Options,
    shared: &Shared,
    snapshot: LogPosition,
) -> bool {
    // Releases before 0.4.0 left no record. After the first Raft snapshot, a new member gets the database in any case.
    let may_lack_record = snapshot.term <= 1 && shared.auth().revision() > 1;
    may_lack_record || backend::offline::recorded_auth_revision(disk, &options.member_dir()).is_some()
}

/// Returns the members that the conf changes in `entries` add. This is needed during the first second of a new cluster,
/// when the database has no members yet.
fn added(entries: &[Entry]) -> Vec<membership::Member> {
    let changes = entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
    let changes = changes.filter_map(|entry| proto::raftpb::ConfChange::decode(&entry.data[..]).ok());
    let added = changes.filter_map(|change| match ConfChange::decode(&change) {
        Ok(ConfChange::Add(member)) => Some(member),
        _ => None,
    });
    added.collect()
}

/// The largest recommended quota. A larger one is accepted with a warning.
const MAX_QUOTA_BYTES: i64 = 8 << 30;

/// Logs the effective quota.
fn log_quota(quota: Quota) {
    let bytes = quota.reported_bytes();
    let text = size(u64::try_from(bytes).unwrap_or_default());
    let is_default = bytes == Quota::from_flag(0).reported_bytes();
    let (name, size_field) = (("quota-name", "v3-applier".into()), ("quota-size-bytes", bytes.into()));
    match bytes {
        ..0 => log::info("disabled backend quota", &[name, size_field]),
        _ if is_default => {
            log::info(
                "enabled backend quota with default value",
                &[name, size_field, ("quota-size", text.into())],
            );
        }
        _ => {
            if bytes > MAX_QUOTA_BYTES {
                let most = size(MAX_QUOTA_BYTES as u64);
                log::warn!(
                    "quota exceeds the maximum value",
                    "quota-name" => "v3-applier",
                    "quota-size-bytes" => bytes,
                    "quota-size" => &text,
                    "quota-maximum-size-bytes" => MAX_QUOTA_BYTES,
                    "quota-maximum-size" => most
                );
            }
            log::info("enabled backend quota", &[name, size_field, ("quota-size", text.into())]);
        }
    }
}

/// Logs a record of the Raft implementation under the logger name `raft`, as etcd does.
fn log_raft_record(level: log::Level, text: &str) {
    log::named("raft").log(level, text, &[]);
}

pub(super) fn wal_options(options: &Options) -> wal::Options {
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

fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |source| Error::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
#[path = "bootstrap_tests.rs"]
mod tests;
