//! The server's configuration: flags, environment variables and the configuration file.
//!
//! * [`Config`] holds the parsed settings.
//! * [`table`] defines every setting: its flag, environment variable, file key, type, field in [`Config`] and help
//!   text. The parsers, the help text and the reference page are all driven by this table.
//! * [`load()`] reads the command line, the environment and the file. It returns the configuration and the log records
//!   that reading produced. It does no I/O except through the reader it is given, and it never logs or exits: that is
//!   left to the caller.
//!
//! Precedence: if a configuration file is named, it is the only source. Otherwise each setting comes from its flag, its
//! environment variable or its default. Giving both the flag and the variable is an error.
//!
//! Source: behaviour of etcd 3.7.1 `server/embed/config.go`, `server/etcdmain`, `pkg/flags`.

#![warn(missing_docs)]

mod advice;
pub mod auth_token;
mod cautious;
mod decode;
mod encryption;
mod environment;
mod file;
mod flags;
pub mod gates;
#[doc(hidden)]
pub mod ignored;
mod load;
mod removed;
#[doc(hidden)]
pub mod rollback;
pub mod startup;
mod suggest;
pub mod table;
pub mod url;
mod usage;
mod validate;
mod yaml;

use std::collections::BTreeSet;
use std::path::PathBuf;

use gotext::GoDuration;
use types::CompatVersion;

use gates::FeatureGates;
use url::Url;

pub use flags::what_was_meant;
// Programs need these types for the fields of `Config`, and reach them as `retcd::config::duration`.
pub use gotext::{self as scalars, duration};
pub use load::{Failure, Loaded, Notice, Outcome, load, quota_in_file, read_file};
#[doc(hidden)]
pub use load::{forces_next_start, of_next_start};
pub use telemetry::otlp::Tracing;
pub use telemetry::secrets;
pub use usage::{USAGE_LINES, flags_text, version_text};
pub use validate::RuleError;

/// The TLS settings for either client or peer connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The path of the listener's certificate.
    pub cert_file: String,
    /// The path of the listener's private key.
    pub key_file: String,
    /// The path of the certificate that this member presents on outgoing connections.
    pub client_cert_file: String,
    /// The path of the private key for `client_cert_file`.
    pub client_key_file: String,
    /// Whether incoming connections must present a certificate.
    pub client_cert_auth: bool,
    /// The path of the CA bundle that verifies the remote certificate.
    pub trusted_ca_file: String,
    /// The path of the certificate revocation list.
    pub crl_file: String,
    /// The accepted common names. An empty list accepts all.
    pub allowed_cns: Vec<String>,
    /// The accepted host names. An empty list accepts all.
    pub allowed_hostnames: Vec<String>,
    /// Whether to skip checking the source address of a connection against the SANs of its certificate.
    pub skip_client_san_verification: bool,
    /// Whether to generate a self-signed certificate.
    pub auto_tls: bool,
}

/// The connection settings for the v3 discovery service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    /// The token that identifies this cluster in the discovery service.
    pub token: String,
    /// The gRPC endpoints of the discovery service.
    pub endpoints: Vec<String>,
    /// The timeout for one connection attempt.
    pub dial_timeout: GoDuration,
    /// The timeout for one request.
    pub request_timeout: GoDuration,
    /// The interval between keepalive pings.
    pub keepalive_time: GoDuration,
    /// How long to wait for the reply to a keepalive ping.
    pub keepalive_timeout: GoDuration,
    /// Whether to connect without TLS.
    pub insecure_transport: bool,
    /// Whether to skip verifying the certificate of the discovery service.
    pub insecure_skip_tls_verify: bool,
    /// The path of the client certificate.
    pub cert_file: String,
    /// The path of the client's private key.
    pub key_file: String,
    /// The path of the CA bundle that verifies the discovery service.
    pub ca_file: String,
    /// The server name expected in the service's certificate. Can be set only in the configuration file.
    pub server_name: String,
    /// The user name for authentication.
    pub user: String,
    /// The password for authentication.
    pub password: String,
    /// An auth token to use instead of a password. Can be set only in the configuration file.
    pub auth_token: String,
    /// The maximum size of a request. Can be set only in the configuration file.
    pub max_request_bytes: i64,
    /// The maximum size of a response. Can be set only in the configuration file.
    pub max_recv_bytes: i64,
}

/// The settings of continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The archive URL. Backup is disabled if it is empty.
    pub url: String,
    /// The maximum time between a change and its upload.
    pub interval: GoDuration,
    /// The cron schedule of full backups, such as `0 3 * * *`.
    pub full_schedule: String,
    /// The cron schedule of archive verification. Verification is disabled if it is empty.
    pub verify_schedule: String,
    /// The memory limit for changes that have not been uploaded yet.
    pub spool_bytes: u64,
    /// The `age` public keys to encrypt the archive to.
    pub encrypt_to: Vec<String>,
    /// The window for point-in-time recovery, such as `30d`.
    pub retention: String,
    /// The full backups to keep beyond the retention period, such as `daily=7`.
    pub keep: String,
    /// Why the member must upload nothing: a setting that may ask for encryption has no effect. [`load`] sets it.
    pub refusal: Option<String>,
}

/// The settings of the server log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    /// The name of the logging library. Only `zap` is accepted.
    pub logger: String,
    /// The destinations: `default`, `stderr`, `stdout`, `systemd/journal` or file paths.
    pub outputs: Vec<String>,
    /// The minimum level of the records that are written.
    pub level: String,
    /// The record format: `json` or `console`.
    pub format: String,
    /// Whether to rotate the log file.
    pub rotation_enabled: bool,
    /// The rotation settings as JSON.
    pub rotation_json: String,
}

/// The settings of one member. A numeric field has its unit in its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The etcd release that this member emulates.
    pub compat_version: CompatVersion,

    /// The human-readable name of this member.
    pub name: String,
    /// The directory that contains `member/`. If it was not given, it is empty until [`startup::resolve_data_dir`] sets
    /// it.
    pub data_dir: String,
    /// The WAL directory. If it is empty, the WAL is inside `data_dir`.
    pub wal_dir: String,
    /// The number of applied entries between Raft snapshots. 0 selects the default; see [`Config::snapshot_count`].
    pub snapshot_count: u64,
    /// The number of Raft log entries kept after a snapshot so that slow followers can catch up. 0 means 5,000.
    pub snapshot_catchup_entries: u64,
    /// The number of Raft snapshot files to keep. 0 keeps all.
    pub max_snapshots: u64,
    /// The number of WAL segments to keep. 0 keeps all.
    pub max_wals: u64,
    /// The interval between heartbeats, which is also the length of a Raft tick.
    pub heartbeat_interval_millis: u64,
    /// How long a follower waits without hearing from the leader before it starts an election.
    pub election_timeout_millis: u64,
    /// Whether to skip most of the first election timeout after startup.
    pub initial_election_tick_advance: bool,

    /// The maximum time before a backend batch is committed. 0 means 100 ms.
    pub backend_batch_interval: GoDuration,
    /// The maximum number of operations in a backend batch. 0 means 10,000.
    pub backend_batch_limit: i64,
    /// The bbolt freelist type: `array`, or any other value for `map`.
    pub backend_freelist_type: String,
    /// The size at which the NOSPACE alarm is raised. 0 means 2 GiB, and a negative value disables the quota.
    pub quota_backend_bytes: i64,
    /// Whether `--cautious` is set. Only the loader and the builder of an embedded member act on it.
    #[doc(hidden)]
    pub cautious: bool,
    /// The memory from which the member sizes its buffers: `auto`, `off`, or a size such as `512MiB`.
    pub memory_limit: String,
    /// Whether the member recovers database space automatically: `auto`, `on` or `off`.
    pub space_recovery: String,
    /// Whether the pages of the database have checksums: `on` or `off`.
    pub backend_checksums: String,
    /// How often the database and the WAL are read from the disk and verified. 0 disables this.
    pub scrub_interval: GoDuration,
    /// Whether a damaged database is repaired automatically: `on` or `off`.
    pub self_repair: String,
    /// The maximum number of operations in one branch of a transaction.
    pub max_txn_ops: u64,
    /// The maximum size of a client request.
    pub max_request_bytes: u64,
    /// The maximum number of concurrent HTTP/2 streams per client connection.
    pub max_concurrent_streams: u32,
    /// The minimum interval that a client must leave between keepalive pings.
    pub grpc_keepalive_min_time: GoDuration,
    /// The interval between the server's keepalive pings.
    pub grpc_keepalive_interval: GoDuration,
    /// How long the server waits for the reply to a keepalive ping.
    pub grpc_keepalive_timeout: GoDuration,
    /// Whether to set SO_REUSEPORT on listeners.
    pub socket_reuse_port: bool,
    /// Whether to set SO_REUSEADDR on listeners.
    pub socket_reuse_address: bool,
    /// The read timeout of peer connections.
    pub raft_read_timeout: GoDuration,
    /// The write timeout of peer connections.
    pub raft_write_timeout: GoDuration,
    /// Whether to lock the database in memory with `mlock`.
    pub memory_mlock: bool,

    /// The URLs to listen on for peer traffic.
    pub listen_peer_urls: Vec<Url>,
    /// The URLs to listen on for client traffic. They serve gRPC, and also HTTP if `listen_client_http_urls` is empty.
    pub listen_client_urls: Vec<Url>,
    /// The URLs to listen on for HTTP clients only.
    pub listen_client_http_urls: Vec<Url>,
    /// Additional URLs that serve only metrics and health checks.
    pub listen_metrics_urls: Vec<Url>,
    /// The peer URLs that this member advertises to the cluster.
    pub advertise_peer_urls: Vec<Url>,
    /// The client URLs that this member advertises to the cluster.
    pub advertise_client_urls: Vec<Url>,

    /// The initial members of the cluster, as `name=url,…`.
    pub initial_cluster: String,
    /// Whether the member bootstraps a `new` cluster or joins an `existing` one.
    pub initial_cluster_state: String,
    /// The client URLs of a running cluster that this member joins automatically.
    pub join: String,
    /// The token that is hashed into the cluster ID and the member IDs.
    pub initial_cluster_token: String,
    /// The settings of v3 discovery.
    pub discovery: Discovery,
    /// The domain for DNS SRV discovery.
    pub discovery_srv: String,
    /// The suffix of the service names for DNS SRV discovery.
    pub discovery_srv_name: String,
    /// The action when discovery fails. Only `exit` is still supported.
    pub discovery_fallback: String,
    /// The name that peer certificates must contain, regardless of the peer's address. If it is empty, the host of each
    /// peer URL is used. DNS discovery sets this field; there is no flag for it.
    pub peer_server_name: String,
    /// Whether to reject membership changes that would cause a loss of quorum.
    pub strict_reconfig_check: bool,
    /// Whether Raft uses the pre-vote phase.
    pub pre_vote: bool,
    /// Whether an election starts at once when the leader's process is gone. It requires `pre_vote`.
    pub fast_failover: bool,
    /// Whether a member that has no leader and cannot reach a quorum sends its clients to the other members.
    pub redirect_clients: bool,
    /// The size in bytes of the committed entries that the member may apply before its own fsync. 0 disables that.
    pub max_unsynced_bytes: u64,
    /// The preference for this member as the leader. A leader transfers leadership to a voter with a higher value.
    pub leader_priority: u32,
    /// How `auto_compaction_retention` is interpreted: `periodic` or `revision`.
    pub auto_compaction_mode: String,
    /// How much history automatic compaction keeps; see [`Config::compaction_retention`].
    pub auto_compaction_retention: String,
    /// The value of `--v2-deprecation`, which is accepted but has no effect.
    pub v2_deprecation: Vec<String>,

    /// The TLS settings for client connections.
    pub client_tls: TlsFiles,
    /// The TLS settings for peer connections.
    pub peer_tls: TlsFiles,
    /// The validity period of self-signed certificates.
    pub self_signed_cert_validity_years: u64,
    /// The allowed TLS 1.2 cipher suites.
    pub cipher_suites: Vec<String>,
    /// The minimum TLS version.
    pub tls_min_version: String,
    /// The maximum TLS version. If it is empty, the newest supported version is allowed.
    pub tls_max_version: String,
    /// The origins allowed by CORS.
    pub cors: Vec<String>,
    /// The `Host` header values that are accepted on connections without TLS.
    pub host_whitelist: Vec<String>,

    /// The auth token type and its options.
    pub auth_token: String,
    /// Which local callers may manage users while `auth_token` is empty: `auto` allows those that can read the data
    /// directory, `on` allows all, and `off` allows none.
    pub auth_recovery: String,
    /// The bcrypt cost for hashing passwords.
    pub bcrypt_cost: u64,
    /// How long an unused simple token stays valid.
    pub auth_token_ttl_seconds: u64,

    /// Whether to serve `/debug/pprof/`.
    pub enable_pprof: bool,
    /// The level of detail of metrics: `basic` or `extensive`.
    pub metrics: String,
    /// The settings of the server log.
    pub log: Logging,
    /// Unary requests that take longer than this are logged as warnings.
    pub warning_unary_request_duration: GoDuration,
    /// The settings of distributed tracing.
    pub tracing: Tracing,

    /// Whether to serve the JSON gateway under `/v3/`.
    pub enable_grpc_gateway: bool,
    /// The gates set by `--feature-gates`.
    pub feature_gates: FeatureGates,
    /// The interval between corruption checks, which compare the data of all members. 0 disables them.
    pub corrupt_check_time: GoDuration,
    /// The interval between comparisons of the members' compaction hashes.
    pub compact_hash_check_time: GoDuration,
    /// The number of revisions deleted per compaction step. 0 means 1,000.
    pub compaction_batch_limit: i64,
    /// The pause between two compaction steps. 0 lets the member choose it, or means 10 ms if
    /// `compaction_batch_limit` is set.
    pub compaction_sleep_interval: GoDuration,
    /// The interval between watch progress notifications. 0 means 10 minutes.
    pub watch_progress_notify_interval: GoDuration,
    /// The interval between checks of the downgrade status.
    pub downgrade_check_time: GoDuration,
    /// Requests that take longer than this to apply are logged as warnings.
    pub warning_apply_duration: GoDuration,
    /// The member defragments at startup if that frees at least this much space. 0 disables it.
    pub bootstrap_defrag_threshold_megabytes: u64,
    /// The maximum number of learners in the cluster.
    pub max_learners: i64,
    /// The settings of continuous backup.
    pub backup: Backup,

    /// Whether to skip every fsync, which loses data in a crash.
    pub unsafe_no_fsync: bool,
    /// Whether to restart as a single-member cluster with the existing data.
    pub force_new_cluster: bool,
    /// The tokens of the refusals to override, separated by commas.
    pub override_refusal: String,

    /// The path of the configuration file that was read, or empty if there was none.
    pub config_file: String,
    /// The value of `quota-backend-bytes` in the configuration file when it was loaded. The member normally reloads
    /// the quota when the file changes. If `quota_backend_bytes` differs from this value, a program that embeds the
    /// server has set its own quota, and the member does not reload it.
    pub quota_in_file: Option<i64>,
    /// The settings that were given explicitly, by flag name or top-level file key.
    pub given: BTreeSet<String>,
    /// The settings that were given on the command line, even if a configuration file overrides them.
    pub given_as_flags: BTreeSet<&'static str>,
    /// The values that were accepted in a form that etcd refuses.
    #[doc(hidden)]
    pub lenient_values: Vec<rollback::LenientValue>,
    /// The flags and environment variables that the configuration file has overridden with other values.
    #[doc(hidden)]
    pub ignored: Vec<ignored::Ignored>,
    /// Whether the member has one worker and small WAL segments, so that many fit into the process of a test.
    #[doc(hidden)]
    pub small_footprint: bool,

    /// Whether `--version` was given.
    pub show_version: bool,
}

const DEFAULT_PEER_URL: &str = "http://localhost:2380";
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
const DEFAULT_NAME: &str = "default";
pub(crate) const DEFAULT_ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;
const SNAPSHOT_COUNT_3_5: u64 = 100_000;

impl Default for Config {
    fn default() -> Self {
        let peer = vec![Url::from_parts("http", "localhost:2380")];
        let client = vec![Url::from_parts("http", "localhost:2379")];
        Self {
            compat_version: stamp::default_compat(),
            name: DEFAULT_NAME.to_owned(),
            data_dir: String::new(),
            wal_dir: String::new(),
            snapshot_count: built_in_snapshot_count(stamp::default_compat()),
            snapshot_catchup_entries: 5_000,
            max_snapshots: 5,
            max_wals: 5,
            heartbeat_interval_millis: 100,
            election_timeout_millis: 1_000,
            initial_election_tick_advance: true,
            backend_batch_interval: GoDuration::ZERO,
            backend_batch_limit: 0,
            backend_freelist_type: String::new(),
            quota_backend_bytes: 0,
            cautious: false,
            memory_limit: "auto".to_owned(),
            space_recovery: "auto".to_owned(),
            backend_checksums: "on".to_owned(),
            scrub_interval: GoDuration::from_secs(24 * 3600),
            self_repair: "on".to_owned(),
            max_txn_ops: 128,
            max_request_bytes: 1_572_864,
            max_concurrent_streams: u32::MAX,
            grpc_keepalive_min_time: GoDuration::from_secs(5),
            grpc_keepalive_interval: GoDuration::from_secs(7_200),
            grpc_keepalive_timeout: GoDuration::from_secs(20),
            socket_reuse_port: false,
            socket_reuse_address: false,
            raft_read_timeout: GoDuration::from_secs(5),
            raft_write_timeout: GoDuration::from_secs(5),
            memory_mlock: false,
            listen_peer_urls: peer.clone(),
            listen_client_urls: client.clone(),
            listen_client_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            advertise_peer_urls: peer,
            advertise_client_urls: client,
            initial_cluster: format!("{DEFAULT_NAME}={DEFAULT_PEER_URL}"),
            initial_cluster_state: "new".to_owned(),
            join: String::new(),
            initial_cluster_token: "etcd-cluster".to_owned(),
            discovery: Discovery::default(),
            discovery_srv: String::new(),
            discovery_srv_name: String::new(),
            discovery_fallback: "exit".to_owned(),
            peer_server_name: String::new(),
            strict_reconfig_check: true,
            pre_vote: true,
            fast_failover: true,
            redirect_clients: true,
            max_unsynced_bytes: 64 << 20,
            leader_priority: 1,
            auto_compaction_mode: "periodic".to_owned(),
            auto_compaction_retention: "0".to_owned(),
            v2_deprecation: Vec::new(),
            client_tls: TlsFiles::default(),
            peer_tls: TlsFiles::default(),
            self_signed_cert_validity_years: 1,
            cipher_suites: Vec::new(),
            tls_min_version: "TLS1.2".to_owned(),
            tls_max_version: String::new(),
            cors: vec!["*".to_owned()],
            host_whitelist: vec!["*".to_owned()],
            auth_token: "simple".to_owned(),
            auth_recovery: "auto".to_owned(),
            bcrypt_cost: 10,
            auth_token_ttl_seconds: 300,
            enable_pprof: false,
            metrics: "basic".to_owned(),
            log: Logging::default(),
            warning_unary_request_duration: GoDuration::from_millis(300),
            tracing: Tracing::default(),
            enable_grpc_gateway: true,
            feature_gates: FeatureGates::default(),
            corrupt_check_time: GoDuration::ZERO,
            compact_hash_check_time: GoDuration::from_secs(60),
            compaction_batch_limit: 0,
            compaction_sleep_interval: GoDuration::ZERO,
            watch_progress_notify_interval: GoDuration::ZERO,
            downgrade_check_time: GoDuration::from_secs(5),
            warning_apply_duration: GoDuration::from_millis(100),
            bootstrap_defrag_threshold_megabytes: 0,
            max_learners: 1,
            backup: Backup::default(),
            unsafe_no_fsync: false,
            force_new_cluster: false,
            override_refusal: String::new(),
            config_file: String::new(),
            quota_in_file: None,
            given: BTreeSet::new(),
            given_as_flags: BTreeSet::new(),
            lenient_values: Vec::new(),
            ignored: Vec::new(),
            small_footprint: false,
            show_version: false,
        }
    }
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            url: String::new(),
            interval: GoDuration::from_secs(1),
            full_schedule: "0 3 * * *".to_owned(),
            verify_schedule: String::new(),
            spool_bytes: 64 << 20,
            encrypt_to: Vec::new(),
            retention: "30d".to_owned(),
            keep: String::new(),
            refusal: None,
        }
    }
}

impl Default for Discovery {
    fn default() -> Self {
        Self {
            token: String::new(),
            endpoints: Vec::new(),
            dial_timeout: GoDuration::from_secs(2),
            request_timeout: GoDuration::from_secs(5),
            keepalive_time: GoDuration::from_secs(2),
            keepalive_timeout: GoDuration::from_secs(6),
            insecure_transport: true,
            insecure_skip_tls_verify: false,
            cert_file: String::new(),
            key_file: String::new(),
            ca_file: String::new(),
            server_name: String::new(),
            user: String::new(),
            password: String::new(),
            auth_token: String::new(),
            max_request_bytes: 0,
            max_recv_bytes: 0,
        }
    }
}

impl Default for Logging {
    fn default() -> Self {
        Self {
            logger: "zap".to_owned(),
            outputs: vec!["default".to_owned()],
            level: "info".to_owned(),
            format: "json".to_owned(),
            rotation_enabled: false,
            rotation_json: DEFAULT_ROTATION.to_owned(),
        }
    }
}

impl Config {
    /// Returns `<data-dir>/member`.
    pub fn member_dir(&self) -> PathBuf {
        PathBuf::from(&self.data_dir).join("member")
    }

    /// Returns the directory that contains the Raft snapshots and the database file.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// Returns the path of the database file.
    pub fn backend_path(&self) -> PathBuf {
        self.snap_dir().join("db")
    }

    /// Returns the WAL directory.
    pub fn wal_path(&self) -> PathBuf {
        match self.wal_dir.as_str() {
            "" => self.member_dir().join("wal"),
            dir => PathBuf::from(dir),
        }
    }

    /// Returns the election timeout in Raft ticks.
    pub fn election_ticks(&self) -> u64 {
        self.election_timeout_millis / self.heartbeat_interval_millis.max(1)
    }

    /// Returns the number of applied entries between Raft snapshots, with 0 replaced by the default of the emulated
    /// release.
    pub fn snapshot_count(&self) -> u64 {
        match self.snapshot_count {
            0 => built_in_snapshot_count(self.compat_version),
            count => count,
        }
    }

    /// Returns the number of Raft log entries kept for slow followers, with 0 replaced by 5,000.
    pub fn snapshot_catchup_entries(&self) -> u64 {
        match self.snapshot_catchup_entries {
            0 => 5_000,
            count => count,
        }
    }

    /// Returns the quota, with 0 replaced by 2 GiB. A negative value means that there is no quota.
    pub fn quota_bytes(&self) -> i64 {
        match self.quota_backend_bytes {
            0 => 2 << 30,
            bytes => bytes,
        }
    }

    /// Returns the maximum time before a backend commit, with 0 replaced by 100 ms.
    pub fn batch_interval(&self) -> std::time::Duration {
        or_default(self.backend_batch_interval, 100)
    }

    /// Returns the maximum number of operations in a backend batch, with 0 replaced by 10,000.
    pub fn batch_limit(&self) -> usize {
        match usize::try_from(self.backend_batch_limit) {
            Ok(limit) if limit > 0 => limit,
            _ => 10_000,
        }
    }

    /// Returns the number of revisions deleted per compaction step, with 0 replaced by 1,000.
    pub fn compaction_batch(&self) -> usize {
        match usize::try_from(self.compaction_batch_limit) {
            Ok(limit) if limit > 0 => limit,
            _ => 1_000,
        }
    }

    /// Returns the pause between compaction steps, with 0 replaced by 10 ms.
    pub fn compaction_pause(&self) -> std::time::Duration {
        or_default(self.compaction_sleep_interval, 10)
    }

    /// Returns the interval between watch progress notifications, with 0 replaced by 10 minutes. It is at least 100 ms.
    pub fn progress_interval(&self) -> std::time::Duration {
        or_default(self.watch_progress_notify_interval, 600_000).max(std::time::Duration::from_millis(100))
    }

    /// Returns the timeout of a client request: 5 s plus two election timeouts.
    pub fn request_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_millis(5_000 + 2 * self.election_timeout_millis)
    }

    /// Whether `--initial-cluster-state` is `new`.
    pub fn is_new_cluster(&self) -> bool {
        self.initial_cluster_state == "new"
    }

    /// Whether a setting was given by a flag, an environment variable or the configuration file.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains(name)
    }

    /// Returns the `--initial-cluster` value for a single member with this name and the advertised peer URLs.
    pub fn initial_cluster_from_name(&self, name: &str) -> String {
        let name = if name.is_empty() { DEFAULT_NAME } else { name };
        let entries: Vec<String> =
            self.advertise_peer_urls.iter().map(|url| format!("{name}={url}")).collect();
        entries.join(",")
    }
}

fn or_default(span: GoDuration, default_millis: u64) -> std::time::Duration {
    match span.as_nanos() {
        nanos if nanos <= 0 => std::time::Duration::from_millis(default_millis),
        _ => span.to_std(),
    }
}

/// Returns the default of `--snapshot-count`.
#[doc(hidden)]
pub fn built_in_snapshot_count(compat: CompatVersion) -> u64 {
    match compat {
        CompatVersion::V3_5 => SNAPSHOT_COUNT_3_5,
        _ => DEFAULT_SNAPSHOT_COUNT,
    }
}

#[cfg(test)]
mod tests {
    use telemetry::log::Rotation;

    use super::*;

    #[test]
    fn help_shows_the_rotation_that_is_the_default() {
        assert_eq!(Rotation::from_json(DEFAULT_ROTATION), Rotation::default());
    }
}
