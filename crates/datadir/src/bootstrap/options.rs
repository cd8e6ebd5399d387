//! The settings with which a data directory is opened.

use std::path::PathBuf;
use std::time::Duration;

use apply::Quota;
use types::CompatVersion;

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

    pub(crate) fn lease_options(&self) -> lease::Options {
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
    pub fn new(checksums: bolt::Checksums, self_repair: bool) -> Self {
        Self { checksums, self_repair }
    }

    pub(crate) fn protection(self) -> backend::Protection {
        let mut protection = backend::Protection::default();
        protection.checksums = self.checksums;
        protection.recovery_points = self.self_repair;
        protection
    }
}

/// The limits of the in-memory Raft log.
#[derive(Clone, Copy, Debug)]
pub struct RaftMemory {
    /// Its size while no follower is catching up.
    pub log_bytes: usize,
    /// Its size while one is.
    pub catch_up_bytes: usize,
    /// The number of appends that may wait for a slow follower. They keep their entries in memory.
    pub max_inflight: usize,
}

#[cfg(test)]
impl Options {
    /// Returns the settings of a single member in the directory `d`.
    pub(crate) fn example() -> Self {
        Self {
            name: "m".into(),
            data_dir: "d".into(),
            wal_dir: None,
            initial_cluster: "m=http://127.0.0.1:2380".into(),
            initial_cluster_token: "etcd-cluster".into(),
            advertise_peer_urls: vec!["http://localhost:2380".into()],
            compat: CompatVersion::default(),
            quota: Quota::from_flag(0),
            heartbeat: Duration::from_millis(100),
            election_ticks: 10,
            pre_vote: true,
            catch_up_entries: 5000,
            max_learners: 1,
            backend_batch_limit: 10_000,
            compaction_batch_limit: 1000,
            checkpoint_interval: None,
            persist_checkpoints: false,
            force_new_cluster: false,
            no_sync: false,
            lock_memory: false,
            defragment_from_bytes: None,
            shrink_from_bytes: backend::Options::default().shrink_from_bytes,
            wal_segment_bytes: 16 << 10,
            seed: 1,
            tokens: Default::default(),
            bcrypt_cost: 4,
        }
    }
}
