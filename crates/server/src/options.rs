//! The runtime options of a member. [`Options::new`] derives them from its configuration.

use std::time::Duration;

use crate::bootstrap;
use crate::config::gates::FeatureGates;
use crate::memory::Shares;

/// The runtime options of a member.
#[derive(Clone, Debug)]
pub struct Options {
    /// The settings for bootstrapping the member.
    pub bootstrap: bootstrap::Options,
    /// Whether the member joins a running cluster (`--initial-cluster-state=existing`).
    pub join_existing: bool,
    /// The settings for v3 discovery, if it is used.
    pub discovery: Option<crate::config::Discovery>,
    /// Whether to shorten the first election timeout after startup (`--initial-election-tick-advance`).
    pub initial_election_tick_advance: bool,
    /// Whether an election starts at once when the leader's process is gone (`--fast-failover`).
    pub fast_failover: bool,
    /// How far the WAL may lag behind the quorum while the member keeps applying entries (`--max-unsynced-bytes`). 0 makes
    /// every entry wait for the local fsync.
    pub max_unsynced_bytes: u64,
    /// The preference for this member as the leader (`--leader-priority`).
    pub leader_priority: u32,
    /// The sizes of the buffers, if the member has a memory limit (`--memory-limit`).
    pub memory: Option<Shares>,
    /// The source address of peer connections, if one was chosen.
    pub local_address: Option<std::net::IpAddr>,
    /// The read timeout of peer connections (`--raft-read-timeout`).
    pub raft_read_timeout: Duration,
    /// The write timeout of peer connections (`--raft-write-timeout`).
    pub raft_write_timeout: Duration,
    /// Whether to reject membership changes that would cause a loss of quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// `--client-cert-auth`.
    pub client_cert_auth: bool,
    /// Whether local callers may use the Auth service without credentials (recovery mode, enabled by an empty
    /// `--auth-token`).
    pub auth_recovery: bool,
    /// Whether local callers may use the Auth service in recovery mode if they present the recovery password, which
    /// the member writes to a file in its data directory.
    pub auth_recovery_by_password: bool,
    /// `--advertise-client-urls`.
    pub advertise_client_urls: Vec<String>,
    /// The number of worker threads, or 0 for one per core.
    pub workers: usize,
    /// Largest encoded request in bytes.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// Longest time before a backend batch is committed.
    pub backend_batch_interval: Duration,
    /// The commit interval that applies while little is written.
    pub small_batch_interval: Duration,
    /// The pause between two compaction steps, or `None` if the member chooses it.
    pub compaction_pause: Option<Duration>,
    /// Requests that take longer than this to apply or read are logged.
    pub slow_apply: Duration,
    /// The number of applied entries between two Raft snapshots.
    pub snapshot_count: u64,
    /// The number of WAL files to keep, or 0 to keep all.
    pub max_wals: usize,
    /// The number of snapshot files to keep, or 0 to keep all.
    pub max_snapshots: usize,
    /// Time between progress notifications of idle watchers.
    pub watch_progress_interval: Duration,
    /// The history that automatic compaction keeps, or `None` to disable it.
    pub auto_compaction: Option<Retention>,
    /// The configuration file to watch for quota changes.
    pub config_file: Option<String>,
    /// Whether the member frees space automatically when the database reaches its quota.
    pub space_recovery: Recovery,
    /// The settings for page checksums and automatic repair.
    pub integrity: bootstrap::Integrity,
    /// How often the database and the WAL are read from the disk and verified, if at all.
    pub scrub_interval: Option<Duration>,
    /// The state of the feature gates.
    pub feature_gates: FeatureGates,
    /// Whether to compare the data with the peers' before serving.
    pub initial_corrupt_check: bool,
    /// How often the leader compares the data of all members, if at all.
    pub corrupt_check_interval: Option<Duration>,
    /// How often the leader compares the hashes of compactions, if at all.
    pub compact_hash_check_interval: Option<Duration>,
    /// How often the leader checks whether a downgrade is complete, if at all.
    pub downgrade_check_interval: Option<Duration>,
    /// The settings of continuous backup, if it is configured. The member opens the archive in the background.
    pub backup: Option<backup_agent::Settings>,
}

/// The history that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Keeps the history of this period.
    Period(Duration),
    /// Keeps this many revisions.
    Revisions(i64),
}

/// The value of `--space-recovery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// Enabled unless the cluster has an upstream etcd member.
    Auto,
    /// Always enabled.
    On,
    /// Disabled. An administrator must compact and disarm the alarm.
    Off,
}
