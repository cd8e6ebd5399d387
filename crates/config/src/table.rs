//! The table of all server settings.
//!
//! Each row has the flag name, the key in the configuration file, the type and field in [`Config`], an optional text to
//! display as the default, and the help text. The environment variable is derived from the flag name. To add a setting,
//! add a row here and a field to [`Config`].
//!
//! Rows in [`Section::FileOnly`] have no flag and no environment variable. Rows in [`Section::Hidden`] are flags that
//! control the binary itself, and are not listed among the settings in the help text.

use gotext::{GoDuration, parse_bool, parse_int, parse_uint, quote};
use types::CompatVersion;

use super::Config;
use super::gates::FeatureGates;
use super::url::{Url, texts};

/// The accessors of one field of [`Config`].
pub struct Field<T: 'static> {
    get: fn(&Config) -> &T,
    get_mut: fn(&mut Config) -> &mut T,
}

macro_rules! at {
    ($($path:ident).+) => {
        Field { get: |config| &config.$($path).+, get_mut: |config| &mut config.$($path).+ }
    };
}

/// The type of a setting, with the field that stores its value.
pub enum Slot {
    /// A string.
    Text(Field<String>),
    /// A boolean. Its flag takes a value only after `=`.
    Bool(Field<bool>),
    /// A Go `uint`.
    Uint(Field<u64>),
    /// A Go `uint64`, which is parsed like `uint`.
    Uint64(Field<u64>),
    /// A Go `uint32`. etcd has its own parser for this type, with different error messages.
    Uint32(Field<u32>),
    /// A Go `int`.
    Int(Field<i64>),
    /// A Go `int64`.
    Int64(Field<i64>),
    /// A Go duration. In a configuration file, a number without a unit means nanoseconds.
    Duration(Field<GoDuration>),
    /// A sorted list of URLs without duplicates. An empty string leaves the value unchanged.
    Urls(Field<Vec<Url>>),
    /// Either `*` or a list of URLs, stored as strings.
    Origins(Field<Vec<String>>),
    /// A sorted set of strings, written as one comma-separated string in a configuration file.
    Names(Field<Vec<String>>),
    /// A sorted set of strings, written as a list in a configuration file.
    SortedList(Field<Vec<String>>),
    /// A list of strings in the given order, written as a list in a configuration file.
    List(Field<Vec<String>>),
    /// One of the listed values.
    Choice(Field<String>, &'static [&'static str]),
    /// Any number of the listed values. Repeating the flag adds to the list.
    Choices(Field<Vec<String>>, &'static [&'static str]),
    /// Feature gates. Repeating the flag merges the values.
    Gates(Field<FeatureGates>),
    /// The etcd release to emulate.
    Compat(Field<CompatVersion>),
}

/// A section of the help text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// Settings that affect only this member.
    Member,
    /// Bootstrap, discovery and other settings that concern the cluster.
    Clustering,
    /// TLS, CORS and allowed host names.
    Security,
    /// Auth tokens and password hashing.
    Auth,
    /// Metrics and profiling.
    Monitoring,
    /// The server log.
    Logging,
    /// Distributed tracing.
    Tracing,
    /// Settings that were experimental in earlier etcd releases.
    Features,
    /// Continuous backup.
    Backup,
    /// Settings that can cause data loss.
    Unsafe,
    /// Keys of the configuration file that have no flag.
    FileOnly,
    /// Flags that control the binary itself: `--config-file` and `--version`.
    Hidden,
}

impl Section {
    /// The sections that appear in the help text, in order.
    pub const LISTED: [Self; 10] = [
        Self::Member,
        Self::Clustering,
        Self::Security,
        Self::Auth,
        Self::Monitoring,
        Self::Logging,
        Self::Tracing,
        Self::Features,
        Self::Backup,
        Self::Unsafe,
    ];

    /// Returns the heading of the section.
    pub const fn title(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and Monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Features => "Features",
            Self::Backup => "Backup",
            Self::Unsafe => "Unsafe feature",
            Self::FileOnly | Self::Hidden => "",
        }
    }
}

/// The definition of one setting.
pub struct Setting {
    /// The section of the help text that lists the setting.
    pub section: Section,
    /// The flag name without leading dashes. For a file-only setting, it is the path of its key.
    pub name: &'static str,
    /// The path of the key in the configuration file, with nested keys separated by dots.
    pub file_key: Option<&'static str>,
    /// The type of the setting and its field in [`Config`].
    pub slot: Slot,
    /// The description in the help text.
    pub help: &'static str,
    shown_default: Option<&'static str>,
}

/// The key of a setting in the configuration file: the same as the flag name, none, or a different path.
enum File {
    Same,
    No,
    At(&'static str),
}

const fn row(
    section: Section,
    name: &'static str,
    file: File,
    slot: Slot,
    shown_default: Option<&'static str>,
    help: &'static str,
) -> Setting {
    let file_key = match file {
        File::Same => Some(name),
        File::No => None,
        File::At(path) => Some(path),
    };
    Setting { section, name, file_key, slot, help, shown_default }
}

/// The flags outside [`Section::Backup`] that etcd does not have.
const RETCD_ONLY: [&str; 14] = [
    "auth-recovery",
    "backend-checksums",
    "cautious",
    "compat-version",
    "fast-failover",
    "join",
    "leader-priority",
    "max-unsynced-bytes",
    "memory-limit",
    "override-refusal",
    "redirect-clients",
    "scrub-interval",
    "self-repair",
    "space-recovery",
];

/// The sentence that marks a retcd extension in the help text and the manual page.
pub const RETCD_ONLY_NOTE: &str = "This flag is a retcd extension; etcd does not have it.";

impl Setting {
    /// Whether the setting is a retcd extension that etcd does not have.
    pub fn is_retcd_only(&self) -> bool {
        self.section == Section::Backup || RETCD_ONLY.contains(&self.name)
    }

    /// Whether the setting has a flag, and therefore also an environment variable.
    pub fn is_flag(&self) -> bool {
        self.section != Section::FileOnly
    }

    /// Whether the flag is a boolean, which takes a value only after `=`.
    pub fn is_bool(&self) -> bool {
        matches!(self.slot, Slot::Bool(_))
    }

    /// Whether the value is an integer.
    pub(super) fn is_number(&self) -> bool {
        use Slot::{Int, Int64, Uint, Uint32, Uint64};
        matches!(self.slot, Uint(_) | Uint64(_) | Uint32(_) | Int(_) | Int64(_))
    }

    /// Returns the name of the setting's environment variable.
    pub fn variable(&self) -> String {
        variable_name(self.name)
    }

    /// Formats the setting's value in `config`.
    pub fn text(&self, config: &Config) -> String {
        match &self.slot {
            Slot::Text(field) | Slot::Choice(field, _) => (field.get)(config).clone(),
            Slot::Bool(field) => (field.get)(config).to_string(),
            Slot::Uint(field) | Slot::Uint64(field) => (field.get)(config).to_string(),
            Slot::Uint32(field) => (field.get)(config).to_string(),
            Slot::Int(field) | Slot::Int64(field) => (field.get)(config).to_string(),
            Slot::Duration(field) => (field.get)(config).to_string(),
            Slot::Urls(field) => texts((field.get)(config)).join(","),
            Slot::Origins(field)
            | Slot::Names(field)
            | Slot::SortedList(field)
            | Slot::List(field)
            | Slot::Choices(field, _) => (field.get)(config).join(","),
            Slot::Gates(field) => (field.get)(config).to_string(),
            Slot::Compat(field) => (field.get)(config).to_string(),
        }
    }

    /// Returns the default as the help text displays it.
    pub fn shown_default(&self, defaults: &Config) -> String {
        self.shown_default.map_or_else(|| self.text(defaults), str::to_owned)
    }

    /// Parses the value of a flag or environment variable and stores it. The error contains only the reason, without
    /// the name.
    pub fn set(&self, config: &mut Config, text: &str) -> Result<(), String> {
        match &self.slot {
            Slot::Text(field) => text.clone_into((field.get_mut)(config)),
            Slot::Bool(field) => *(field.get_mut)(config) = parse_bool(text).ok_or("parse error")?,
            Slot::Uint(field) | Slot::Uint64(field) => {
                *(field.get_mut)(config) = parse_uint(text, 64).map_err(|fault| fault.flag_text())?;
            }
            Slot::Uint32(field) => {
                *(field.get_mut)(config) = gotext::uint(text, 0, 32)? as u32;
            }
            Slot::Int(field) | Slot::Int64(field) => {
                *(field.get_mut)(config) = parse_int(text).map_err(|fault| fault.flag_text())?;
            }
            Slot::Duration(field) => {
                *(field.get_mut)(config) = text.parse().map_err(|_| "parse error")?;
            }
            Slot::Urls(field) => set_urls((field.get_mut)(config), text)?,
            Slot::Origins(field) => *(field.get_mut)(config) = origins(text)?,
            Slot::Names(field) | Slot::SortedList(field) => *(field.get_mut)(config) = sorted_words(text),
            Slot::List(field) => *(field.get_mut)(config) = text.split(',').map(str::to_owned).collect(),
            Slot::Choice(field, words) => match words.contains(&text) {
                true => text.clone_into((field.get_mut)(config)),
                false => return Err("invalid value".to_owned()),
            },
            Slot::Choices(field, words) => {
                let value = (field.get_mut)(config);
                for word in text.split(',') {
                    if !words.contains(&word) {
                        return Err(format!("invalid value {}", quote(word)));
                    }
                    value.push(word.to_owned());
                }
                value.sort();
            }
            Slot::Gates(field) => {
                (field.get_mut)(config).merge(text).map_err(|error| error.to_string())?;
            }
            Slot::Compat(field) => {
                *(field.get_mut)(config) = text.parse().map_err(|_| "must be one of 3.5, 3.6, 3.7")?;
            }
        }
        Ok(())
    }

    /// Returns the setting's field in `config` if the setting is written as a YAML list in the configuration file.
    pub(super) fn list_field<'c>(&self, config: &'c mut Config) -> Option<&'c mut Vec<String>> {
        match &self.slot {
            Slot::List(field) | Slot::SortedList(field) => Some((field.get_mut)(config)),
            _ => None,
        }
    }

    /// Returns the setting's field in `config` if the setting is a list of URLs. The reader of the configuration file
    /// writes to the field directly, because etcd keeps duplicate URLs from a file and the flag parser would remove
    /// them.
    pub(super) fn urls_field<'c>(&self, config: &'c mut Config) -> Option<&'c mut Vec<Url>> {
        match &self.slot {
            Slot::Urls(field) => Some((field.get_mut)(config)),
            _ => None,
        }
    }

    /// Returns the field if the setting is a duration.
    pub(super) fn duration_field<'c>(&self, config: &'c mut Config) -> Option<&'c mut GoDuration> {
        match &self.slot {
            Slot::Duration(field) => Some((field.get_mut)(config)),
            _ => None,
        }
    }
}

/// Returns the environment variable of a flag: `ETCD_` and the name in upper case, with dashes replaced by underscores.
pub fn variable_name(flag: &str) -> String {
    format!("ETCD_{}", flag.replace('-', "_").to_uppercase())
}

/// Returns the setting that has this flag.
pub fn flag(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.is_flag() && setting.name == name)
}

fn set_urls(value: &mut Vec<Url>, text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    let mut urls = Url::parse_list(text).map_err(|error| error.to_string())?;
    urls.dedup_by(|a, b| a.as_str() == b.as_str());
    *value = urls;
    Ok(())
}

fn origins(text: &str) -> Result<Vec<String>, String> {
    if text == "*" {
        return Ok(vec![text.to_owned()]);
    }
    let mut origins = texts(&Url::parse_list(text).map_err(|error| error.to_string())?);
    origins.dedup();
    Ok(origins)
}

fn sorted_words(text: &str) -> Vec<String> {
    let mut words: Vec<String> = text.split(',').map(str::to_owned).collect();
    words.sort();
    words.dedup();
    words
}

/// Every setting, grouped as in the help text.
#[rustfmt::skip]
pub static SETTINGS: &[Setting] = &[
    row(Section::Member, "name", File::Same, Slot::Text(at!(name)), None, "Human-readable name of this member. It must match the member's entry in --initial-cluster."),
    row(Section::Member, "data-dir", File::Same, Slot::Text(at!(data_dir)), Some("${name}.etcd"), "Path of the data directory."),
    row(Section::Member, "wal-dir", File::Same, Slot::Text(at!(wal_dir)), None, "Path of a dedicated directory for the write-ahead log (WAL). If empty, the WAL is stored in the data directory."),
    row(Section::Member, "snapshot-count", File::Same, Slot::Uint64(at!(snapshot_count)), None, "Number of applied entries between Raft snapshots. The default is 100000 with --compat-version=3.5."),
    row(Section::Member, "heartbeat-interval", File::Same, Slot::Uint(at!(heartbeat_interval_millis)), None, "Milliseconds between the leader's heartbeats."),
    row(Section::Member, "election-timeout", File::Same, Slot::Uint(at!(election_timeout_millis)), None, "Milliseconds that a follower waits without hearing from the leader before it starts an election."),
    row(Section::Member, "initial-election-tick-advance", File::Same,
        Slot::Bool(at!(initial_election_tick_advance)), None,
        "Shorten the first election timeout after startup, so that a starting cluster elects a leader sooner."),
    row(Section::Member, "listen-peer-urls", File::Same, Slot::Urls(at!(listen_peer_urls)), None, "URLs to listen on for peer traffic."),
    row(Section::Member, "listen-client-urls", File::Same, Slot::Urls(at!(listen_client_urls)), None, "URLs to listen on for client traffic. They serve gRPC, and also HTTP unless --listen-client-http-urls is set."),
    row(Section::Member, "listen-client-http-urls", File::Same, Slot::Urls(at!(listen_client_http_urls)), None, "URLs to listen on for HTTP clients only. If set, --listen-client-urls serves only gRPC."),
    row(Section::Member, "max-snapshots", File::Same, Slot::Uint(at!(max_snapshots)), None, "Number of Raft snapshot files to keep; 0 keeps all. Deprecated since etcd 3.6, and scheduled for removal in 3.8."),
    row(Section::Member, "max-wals", File::Same, Slot::Uint(at!(max_wals)), None, "Number of WAL files to keep; 0 keeps all."),
    row(Section::Member, "memory-mlock", File::Same, Slot::Bool(at!(memory_mlock)), None, "Lock the database in memory so that it is never paged out."),
    row(Section::Member, "quota-backend-bytes", File::Same, Slot::Int64(at!(quota_backend_bytes)), None, "Size of the data in bytes at which the NOSPACE alarm is raised and writes are refused. 0 means 2 GiB, and a negative value disables the quota."),
    row(Section::Member, "cautious", File::Same, Slot::Bool(at!(cautious)), None,
        "Turn off retcd's main automatic actions, and the protection that they give, for a first rollout. This changes \
         the defaults to --space-recovery=off, --self-repair=off, --backend-checksums=off, --scrub-interval=0s, \
         --fast-failover=false, --redirect-clients=false, --max-unsynced-bytes=0, --memory-limit=off and \
         --auth-recovery=off. A setting that is given explicitly keeps its value."),
    row(Section::Member, "memory-limit", File::Same, Slot::Text(at!(memory_limit)), None,
        "Memory from which the member sizes its buffers, and beyond which large requests wait: a size such as 512MiB, \
         a share of the cgroup's limit such as 50%, auto or off. With auto, it is the lower of the cgroup's limit and \
         the environment variable GOMEMLIMIT, and there is no limit if neither is set."),
    row(Section::Member, "space-recovery", File::Same, Slot::Choice(at!(space_recovery), &["auto", "on", "off"]), None,
        "Automatic recovery of database space: auto, on or off. With on, the member shrinks its database file, \
         compacts the history that --auto-compaction-retention has released when the data approaches the quota, and \
         disarms the NOSPACE alarm when there is free space again. Without a retention it compacts nothing, except \
         that a Kubernetes cluster counts as having one of ten minutes. auto is like on, except that the member only shrinks its file while any member of the cluster \
         runs upstream etcd. off disables all three actions. If members have different values, the most restrictive \
         value decides whether history is compacted and the alarm is disarmed."),
    row(Section::Member, "backend-checksums", File::Same, Slot::Choice(at!(backend_checksums), &["on", "off"]), None,
        "Checksums for the pages of the database: on or off. With on, a request that needs a damaged page fails instead \
         of returning wrong data. With off, the member discards the checksums and, like etcd, may serve damaged data. \
         Damage that exists then cannot be detected later."),
    row(Section::Member, "scrub-interval", File::Same, Slot::Duration(at!(scrub_interval)), None,
        "How often the member slowly reads its database and WAL from the disk, to find damage early. 0 disables this."),
    row(Section::Member, "self-repair", File::Same, Slot::Choice(at!(self_repair), &["on", "off"]), None,
        "Quarantine and automatic repair of a damaged member: on or off. With on, the member replaces a damaged database \
         or WAL from its own files or from a peer if that loses no write, and keeps the damaged files. With off, it \
         changes nothing, and sends no copy of its database to a damaged peer."),
    row(Section::Member, "backend-bbolt-freelist-type", File::Same, Slot::Text(at!(backend_freelist_type)), Some("map"), "Type of the bbolt freelist: array or map."),
    row(Section::Member, "backend-batch-interval", File::Same, Slot::Duration(at!(backend_batch_interval)), None, "Maximum time before a batch of writes is committed to the database. 0 means 100ms, or 1s while there are few writes."),
    row(Section::Member, "backend-batch-limit", File::Same, Slot::Int(at!(backend_batch_limit)), None, "Maximum number of operations in a batch before it is committed to the database; 0 means 10000."),
    row(Section::Member, "max-txn-ops", File::Same, Slot::Uint(at!(max_txn_ops)), None, "Maximum number of operations in one branch of a transaction."),
    row(Section::Member, "max-request-bytes", File::Same, Slot::Uint(at!(max_request_bytes)), None, "Maximum size of a client request in bytes."),
    row(Section::Member, "max-concurrent-streams", File::Same, Slot::Uint32(at!(max_concurrent_streams)), None, "Maximum number of concurrent streams per client connection."),
    row(Section::Member, "grpc-keepalive-min-time", File::Same, Slot::Duration(at!(grpc_keepalive_min_time)), None, "Minimum interval that a client must leave between keepalive pings."),
    row(Section::Member, "grpc-keepalive-interval", File::Same, Slot::Duration(at!(grpc_keepalive_interval)), None, "Interval between the server's keepalive pings to a client; 0 disables them."),
    row(Section::Member, "grpc-keepalive-timeout", File::Same, Slot::Duration(at!(grpc_keepalive_timeout)), None, "How long the server waits for the reply to a keepalive ping before it closes the connection; 0 disables the timeout."),
    row(Section::Member, "socket-reuse-port", File::At("socket-options.reuse-port"), Slot::Bool(at!(socket_reuse_port)), None, "Set SO_REUSEPORT on listeners."),
    row(Section::Member, "socket-reuse-address", File::At("socket-options.reuse-address"), Slot::Bool(at!(socket_reuse_address)), None, "Set SO_REUSEADDR on listeners."),
    row(Section::Member, "enable-grpc-gateway", File::Same, Slot::Bool(at!(enable_grpc_gateway)), None, "Serve the JSON gateway under /v3/."),
    row(Section::Member, "raft-read-timeout", File::No, Slot::Duration(at!(raft_read_timeout)), None, "Read timeout of peer connections. Values below 5s are raised to 5s."),
    row(Section::Member, "raft-write-timeout", File::No, Slot::Duration(at!(raft_write_timeout)), None, "Write timeout of peer connections. Values below 5s are raised to 5s."),
    row(Section::Member, "feature-gates", File::Same, Slot::Gates(at!(feature_gates)), None, "Comma-separated Name=true|false pairs that enable or disable features. The gates are:"),
    row(Section::Member, "compat-version", File::Same, Slot::Compat(at!(compat_version)), None, "Release of etcd that this member emulates: 3.5, 3.6 or 3.7. It determines the version that the member reports and the storage formats that it writes. The default is the release in the name of the archive or image, and otherwise 3.7."),
    row(Section::Clustering, "initial-advertise-peer-urls", File::Same, Slot::Urls(at!(advertise_peer_urls)), None, "Peer URLs that this member advertises to the rest of the cluster."),
    row(Section::Clustering, "initial-cluster", File::Same, Slot::Text(at!(initial_cluster)), None, "Initial members of the cluster, as comma-separated name=peer-url pairs."),
    row(Section::Clustering, "initial-cluster-state", File::Same, Slot::Choice(at!(initial_cluster_state), &["new", "existing"]), None, "Whether to bootstrap a new cluster (new) or to join a running one (existing). Ignored once the member has data."),
    row(Section::Clustering, "join", File::Same, Slot::Text(at!(join)), None, "Client URLs of a running cluster to join, separated by commas. The member adds itself to that cluster, so neither 'etcdctl member add' nor --initial-cluster is needed. Ignored once the member has data."),
    row(Section::Clustering, "initial-cluster-token", File::Same, Slot::Text(at!(initial_cluster_token)), None, "Token that distinguishes clusters that are bootstrapped with the same member names and URLs."),
    row(Section::Clustering, "advertise-client-urls", File::Same, Slot::Urls(at!(advertise_client_urls)), None, "Client URLs that this member advertises. Clients must be able to reach them."),
    row(Section::Clustering, "discovery-token", File::At("discovery-config.token"), Slot::Text(at!(discovery.token)), None, "V3 discovery: token that identifies this cluster in the discovery service."),
    row(Section::Clustering, "discovery-endpoints", File::At("discovery-config.client.endpoints"), Slot::SortedList(at!(discovery.endpoints)), None, "V3 discovery: gRPC endpoints of the discovery service."),
    row(Section::Clustering, "discovery-dial-timeout", File::At("discovery-config.client.dial-timeout"), Slot::Duration(at!(discovery.dial_timeout)), None, "V3 discovery: timeout for connecting."),
    row(Section::Clustering, "discovery-request-timeout", File::At("discovery-config.client.request-timeout"), Slot::Duration(at!(discovery.request_timeout)), None, "V3 discovery: timeout for one request."),
    row(Section::Clustering, "discovery-keepalive-time", File::At("discovery-config.client.keepalive-time"), Slot::Duration(at!(discovery.keepalive_time)), None, "V3 discovery: interval between keepalive pings."),
    row(Section::Clustering, "discovery-keepalive-timeout", File::At("discovery-config.client.keepalive-timeout"), Slot::Duration(at!(discovery.keepalive_timeout)), None, "V3 discovery: how long to wait for the reply to a keepalive ping."),
    row(Section::Clustering, "discovery-insecure-transport", File::At("discovery-config.client.secure.insecure-transport"), Slot::Bool(at!(discovery.insecure_transport)), None, "V3 discovery: connect without TLS."),
    row(Section::Clustering, "discovery-insecure-skip-tls-verify", File::At("discovery-config.client.secure.insecure-skip-tls-verify"), Slot::Bool(at!(discovery.insecure_skip_tls_verify)), None, "V3 discovery: do not verify the certificate of the discovery service. Use only for testing."),
    row(Section::Clustering, "discovery-cert", File::At("discovery-config.client.secure.cert"), Slot::Text(at!(discovery.cert_file)), None, "V3 discovery: path of the client certificate."),
    row(Section::Clustering, "discovery-key", File::At("discovery-config.client.secure.key"), Slot::Text(at!(discovery.key_file)), None, "V3 discovery: path of the client's private key."),
    row(Section::Clustering, "discovery-cacert", File::At("discovery-config.client.secure.cacert"), Slot::Text(at!(discovery.ca_file)), None, "V3 discovery: path of the CA bundle that verifies the discovery service."),
    row(Section::Clustering, "discovery-user", File::At("discovery-config.client.auth.username"), Slot::Text(at!(discovery.user)), None, "V3 discovery: user name."),
    row(Section::Clustering, "discovery-password", File::At("discovery-config.client.auth.password"), Slot::Text(at!(discovery.password)), None, "V3 discovery: password."),
    row(Section::Clustering, "discovery-fallback", File::No, Slot::Choice(at!(discovery_fallback), &["exit", "proxy"]), None, "Action when discovery fails. Only 'exit' is still supported."),
    row(Section::Clustering, "discovery-srv", File::Same, Slot::Text(at!(discovery_srv)), None, "DNS domain whose SRV records list the initial members."),
    row(Section::Clustering, "discovery-srv-name", File::Same, Slot::Text(at!(discovery_srv_name)), None, "Suffix of the service names that DNS discovery queries."),
    row(Section::Clustering, "strict-reconfig-check", File::Same, Slot::Bool(at!(strict_reconfig_check)), None, "Reject membership changes that would cause a loss of quorum."),
    row(Section::Clustering, "pre-vote", File::Same, Slot::Bool(at!(pre_vote)), None, "Enable the Raft pre-vote phase, so that a member that reconnects does not force an election."),
    row(Section::Clustering, "fast-failover", File::Same, Slot::Bool(at!(fast_failover)), None,
        "Start an election without waiting for --election-timeout when the leader's connections close and new ones are \
         refused. The leader is replaced only if a quorum of members observes this. It has no effect with \
         --pre-vote=false."),
    row(Section::Clustering, "redirect-clients", File::Same, Slot::Bool(at!(redirect_clients)), None,
        "Send clients to the other members while this member has no leader and cannot reach a quorum. It asks clients \
         to reconnect, and makes the Go and Rust clients repeat their calls."),
    row(Section::Clustering, "max-unsynced-bytes", File::Same, Slot::Uint64(at!(max_unsynced_bytes)), None,
        "Size in bytes of the committed Raft entries that this member may apply and answer before its own WAL has made \
         them durable. At this limit, a member with a stalled disk refuses requests. 0 makes every entry wait for the \
         local fsync. With a memory limit, the default is at most 1/32 of that limit."),
    row(Section::Clustering, "leader-priority", File::Same, Slot::Uint32(at!(leader_priority)), None,
        "Preference for this member as the leader. A retcd leader transfers leadership to a voting member that has a \
         higher value and keeps up with the cluster. With 0, this member leads only if no other member can."),
    row(Section::Clustering, "auto-compaction-retention", File::Same, Slot::Text(at!(auto_compaction_retention)), None, "How much history automatic compaction keeps; see --auto-compaction-mode for the unit. 0 disables automatic compaction."),
    row(Section::Clustering, "auto-compaction-mode", File::Same, Slot::Text(at!(auto_compaction_mode)), None, "Unit of --auto-compaction-retention: periodic (a duration; a number without a unit means hours) or revision (a number of revisions)."),
    row(Section::Clustering, "v2-deprecation", File::Same, Slot::Choices(at!(v2_deprecation), &["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), Some("write-only"), "Deprecation stage of the v2 store. The value is ignored, and the flag is scheduled for removal in etcd 3.8."),
    row(Section::Security, "cert-file", File::At("client-transport-security.cert-file"), Slot::Text(at!(client_tls.cert_file)), None, "Path of the TLS certificate for client connections."),
    row(Section::Security, "key-file", File::At("client-transport-security.key-file"), Slot::Text(at!(client_tls.key_file)), None, "Path of the private key for --cert-file."),
    row(Section::Security, "client-cert-auth", File::At("client-transport-security.client-cert-auth"), Slot::Bool(at!(client_tls.client_cert_auth)), None, "Require clients to present a certificate signed by a trusted CA."),
    row(Section::Security, "client-cert-file", File::At("client-transport-security.client-cert-file"), Slot::Text(at!(client_tls.client_cert_file)), None, "Path of the certificate that this member presents when it connects to a client URL. If empty, --cert-file is used."),
    row(Section::Security, "client-key-file", File::At("client-transport-security.client-key-file"), Slot::Text(at!(client_tls.client_key_file)), None, "Path of the private key for --client-cert-file."),
    row(Section::Security, "client-crl-file", File::At("ClientTLSInfo.CRLFile"), Slot::Text(at!(client_tls.crl_file)), None, "Path of the revocation list (CRL) for client certificates."),
    row(Section::Security, "client-cert-allowed-hostname", File::At("client-transport-security.allowed-hostname"), Slot::List(at!(client_tls.allowed_hostnames)), None, "Comma-separated host names that are accepted in client certificates."),
    row(Section::Security, "trusted-ca-file", File::At("client-transport-security.trusted-ca-file"), Slot::Text(at!(client_tls.trusted_ca_file)), None, "Path of the CA bundle that verifies client certificates."),
    row(Section::Security, "auto-tls", File::At("client-transport-security.auto-tls"), Slot::Bool(at!(client_tls.auto_tls)), None, "Generate a self-signed certificate for client connections."),
    row(Section::Security, "peer-cert-file", File::At("peer-transport-security.cert-file"), Slot::Text(at!(peer_tls.cert_file)), None, "Path of the TLS certificate for peer connections."),
    row(Section::Security, "peer-key-file", File::At("peer-transport-security.key-file"), Slot::Text(at!(peer_tls.key_file)), None, "Path of the private key for --peer-cert-file."),
    row(Section::Security, "peer-client-cert-auth", File::At("peer-transport-security.client-cert-auth"), Slot::Bool(at!(peer_tls.client_cert_auth)), None, "Require peers to present a certificate signed by a trusted CA."),
    row(Section::Security, "peer-client-cert-file", File::At("peer-transport-security.client-cert-file"), Slot::Text(at!(peer_tls.client_cert_file)), None, "Path of the certificate that this member presents when it connects to a peer. If empty, --peer-cert-file is used."),
    row(Section::Security, "peer-client-key-file", File::At("peer-transport-security.client-key-file"), Slot::Text(at!(peer_tls.client_key_file)), None, "Path of the private key for --peer-client-cert-file."),
    row(Section::Security, "peer-trusted-ca-file", File::At("peer-transport-security.trusted-ca-file"), Slot::Text(at!(peer_tls.trusted_ca_file)), None, "Path of the CA bundle that verifies peer certificates."),
    row(Section::Security, "peer-cert-allowed-cn", File::At("peer-transport-security.allowed-cn"), Slot::List(at!(peer_tls.allowed_cns)), None, "Comma-separated common names (CN) that are accepted in peer certificates."),
    row(Section::Security, "peer-cert-allowed-hostname", File::At("peer-transport-security.allowed-hostname"), Slot::List(at!(peer_tls.allowed_hostnames)), None, "Comma-separated host names that are accepted in peer certificates."),
    row(Section::Security, "peer-auto-tls", File::At("peer-transport-security.auto-tls"), Slot::Bool(at!(peer_tls.auto_tls)), None, "Generate a self-signed certificate for peer connections."),
    row(Section::Security, "self-signed-cert-validity", File::Same, Slot::Uint(at!(self_signed_cert_validity_years)), None, "Validity period of self-signed certificates in years."),
    row(Section::Security, "peer-crl-file", File::At("PeerTLSInfo.CRLFile"), Slot::Text(at!(peer_tls.crl_file)), None, "Path of the revocation list (CRL) for peer certificates."),
    row(Section::Security, "cipher-suites", File::Same, Slot::List(at!(cipher_suites)), None, "Comma-separated TLS 1.2 cipher suites. If empty, the defaults of the TLS library are used."),
    row(Section::Security, "cors", File::Same, Slot::Origins(at!(cors)), None, "Comma-separated origins that are allowed to make cross-origin (CORS) requests; * allows all."),
    row(Section::Security, "host-whitelist", File::Same, Slot::Names(at!(host_whitelist)), None, "Comma-separated host names that are accepted in HTTP requests without TLS; * or an empty value accepts all."),
    row(Section::Security, "tls-min-version", File::Same, Slot::Text(at!(tls_min_version)), None, "Minimum TLS version: TLS1.2 or TLS1.3."),
    row(Section::Security, "tls-max-version", File::Same, Slot::Text(at!(tls_max_version)), None, "Maximum TLS version: TLS1.2 or TLS1.3. If empty, the newest supported version is allowed."),
    row(Section::FileOnly, "client-transport-security.allowed-cn", File::Same, Slot::List(at!(client_tls.allowed_cns)), None, "Common names (CN) that are accepted in client certificates."),
    row(Section::FileOnly, "client-transport-security.skip-client-san-verification", File::Same, Slot::Bool(at!(client_tls.skip_client_san_verification)), None, "Do not check the source address of a client against the SANs of its certificate."),
    row(Section::FileOnly, "discovery-config.client.secure.server-name", File::Same, Slot::Text(at!(discovery.server_name)), None, "V3 discovery: server name expected in the certificate of the discovery service."),
    row(Section::FileOnly, "discovery-config.client.auth.token", File::Same, Slot::Text(at!(discovery.auth_token)), None, "V3 discovery: auth token to use instead of a user name and password."),
    row(Section::FileOnly, "discovery-config.client.max-request-bytes", File::Same, Slot::Int(at!(discovery.max_request_bytes)), None, "V3 discovery: maximum size of a request in bytes."),
    row(Section::FileOnly, "discovery-config.client.max-recv-bytes", File::Same, Slot::Int(at!(discovery.max_recv_bytes)), None, "V3 discovery: maximum size of a response in bytes."),
    row(Section::Auth, "auth-token", File::Same, Slot::Text(at!(auth_token)), None, "Type of auth token: simple, or jwt followed by comma-separated options (sign-method, pub-key, priv-key, ttl)."),
    row(Section::Auth, "auth-recovery", File::Same, Slot::Choice(at!(auth_recovery), &["auto", "on", "off"]), None,
        "Who may reset a lost root password: auto, on or off. This flag takes effect only if --auth-token is set to \
         an empty value. Clients on the member's machine can then manage users and roles, and enable or disable \
         authentication, without root's password. auto allows only local clients that can read the data directory. \
         on allows every local client, and therefore also remote clients that connect through a proxy on this \
         machine. off disables this recovery."),
    row(Section::Auth, "bcrypt-cost", File::Same, Slot::Uint(at!(bcrypt_cost)), None, "Cost factor of bcrypt for hashing passwords, from 4 to 31."),
    row(Section::Auth, "auth-token-ttl", File::Same, Slot::Uint(at!(auth_token_ttl_seconds)), None, "Seconds after which an unused simple token expires."),
    row(Section::Monitoring, "enable-pprof", File::Same, Slot::Bool(at!(enable_pprof)), None, "Serve runtime profiles under /debug/pprof/ on the client URLs."),
    row(Section::Monitoring, "metrics", File::Same, Slot::Text(at!(metrics)), None, "Level of detail of metrics: basic, or extensive to add gRPC latency histograms."),
    row(Section::Monitoring, "listen-metrics-urls", File::Same, Slot::Urls(at!(listen_metrics_urls)), None, "Additional URLs that serve only /metrics and the health endpoints."),
    row(Section::Logging, "logger", File::Same, Slot::Text(at!(log.logger)), None, "Logger implementation. Only 'zap' is supported."),
    row(Section::Logging, "log-outputs", File::Same, Slot::SortedList(at!(log.outputs)), None, "Comma-separated log destinations: default, stderr, stdout, systemd/journal or file paths."),
    row(Section::Logging, "log-level", File::Same, Slot::Text(at!(log.level)), None, "Minimum log level: debug, info, warn, error, panic or fatal."),
    row(Section::Logging, "log-format", File::Same, Slot::Text(at!(log.format)), None, "Log format: json or console."),
    row(Section::Logging, "enable-log-rotation", File::Same, Slot::Bool(at!(log.rotation_enabled)), None, "Rotate the log file. Requires exactly one file in --log-outputs."),
    row(Section::Logging, "log-rotation-config-json", File::Same, Slot::Text(at!(log.rotation_json)), None, "Log rotation settings as JSON: maxsize (MB), maxage (days), maxbackups, localtime and compress."),
    row(Section::Logging, "warning-unary-request-duration", File::Same, Slot::Duration(at!(warning_unary_request_duration)), None, "Unary requests that take longer than this are logged as warnings."),
    row(Section::Tracing, "enable-distributed-tracing", File::Same, Slot::Bool(at!(tracing.enabled)), None, "Export OpenTelemetry traces over OTLP."),
    row(Section::Tracing, "distributed-tracing-address", File::Same, Slot::Text(at!(tracing.address)), None, "Address of the OTLP collector."),
    row(Section::Tracing, "distributed-tracing-service-name", File::Same, Slot::Text(at!(tracing.service_name)), None, "Service name in traces. Use the same value on all members."),
    row(Section::Tracing, "distributed-tracing-instance-id", File::Same, Slot::Text(at!(tracing.instance_id)), None, "Instance ID in traces. Use a different value on each member."),
    row(Section::Tracing, "distributed-tracing-sampling-rate", File::Same, Slot::Int(at!(tracing.sampling_rate_per_million)), None, "Number of spans sampled per million."),
    row(Section::Features, "corrupt-check-time", File::Same, Slot::Duration(at!(corrupt_check_time)), None, "Interval between corruption checks, which compare the data of all members; 0 disables them."),
    row(Section::Features, "compact-hash-check-time", File::Same, Slot::Duration(at!(compact_hash_check_time)), None, "Interval at which the leader compares the compaction hashes of the members."),
    row(Section::Features, "compaction-batch-limit", File::Same, Slot::Int(at!(compaction_batch_limit)), None, "Number of revisions deleted in one step of a compaction; 0 means 1000."),
    row(Section::Features, "compaction-sleep-interval", File::Same, Slot::Duration(at!(compaction_sleep_interval)), None, "Pause between two steps of a compaction; 0 means in proportion to the work of each step, or 10ms if --compaction-batch-limit is set."),
    row(Section::Features, "peer-skip-client-san-verification", File::At("peer-transport-security.skip-client-san-verification"), Slot::Bool(at!(peer_tls.skip_client_san_verification)), None, "Do not check the source address of a peer against the SANs of its certificate."),
    row(Section::Features, "watch-progress-notify-interval", File::Same, Slot::Duration(at!(watch_progress_notify_interval)), None, "Interval between progress notifications to idle watchers; 0 means 10m."),
    row(Section::Features, "downgrade-check-time", File::Same, Slot::Duration(at!(downgrade_check_time)), None, "Interval between checks of the downgrade status."),
    row(Section::Features, "warning-apply-duration", File::Same, Slot::Duration(at!(warning_apply_duration)), None, "Requests that take longer than this to apply are logged as warnings."),
    row(Section::Features, "bootstrap-defrag-threshold-megabytes", File::Same, Slot::Uint(at!(bootstrap_defrag_threshold_megabytes)), None, "Defragment at startup if that frees at least this many megabytes; 0 disables it."),
    row(Section::Features, "max-learners", File::Same, Slot::Int(at!(max_learners)), None, "Maximum number of learners in the cluster."),
    row(Section::Features, "snapshot-catchup-entries", File::Same, Slot::Uint64(at!(snapshot_catchup_entries)), None, "Number of Raft log entries kept after a snapshot so that slow followers can catch up."),
    row(Section::Backup, "backup-url", File::Same, Slot::Text(at!(backup.url)), None, "URL of the archive for continuous backup and point-in-time recovery: s3://bucket/path, gs://bucket/path, az://container/path, or a directory as file:///path, /path or ./path. Set the same URL on every member. Backup is disabled if it is empty."),
    row(Section::Backup, "backup-interval", File::Same, Slot::Duration(at!(backup.interval)), None, "Maximum time between a change and its upload, as a duration such as 1s. This is the recovery point objective (RPO). A shorter interval causes proportionally more requests to the object storage."),
    row(Section::Backup, "backup-full-schedule", File::Same, Slot::Text(at!(backup.full_schedule)), None, "Schedule of full backups, as a five-field cron expression. Times are in UTC unless a time zone follows the fields, as in '0 3 * * * Europe/Berlin'."),
    row(Section::Backup, "backup-verify-schedule", File::Same, Slot::Text(at!(backup.verify_schedule)), None, "Schedule of archive verification, in the format of --backup-full-schedule. The uploading member restores the newest part of the archive into a temporary database. Verification is disabled if it is empty, and is not possible for an encrypted archive."),
    row(Section::Backup, "backup-retention", File::Same, Slot::Text(at!(backup.retention)), None, "How far back point-in-time recovery is possible, in hours, days or weeks, such as 12h, 30d or 4w. Older backup data is deleted. 0 keeps it forever."),
    row(Section::Backup, "backup-keep", File::Same, Slot::Text(at!(backup.keep)), None, "Full backups to keep beyond --backup-retention, such as hourly=24,daily=7,weekly=4. If empty, no additional backups are kept."),
    row(Section::Backup, "backup-encrypt-to", File::Same, Slot::List(at!(backup.encrypt_to)), None, "Comma-separated age public keys (age1...) to encrypt the archive to. A restore then needs one of the private keys. Without this setting, the archive is not encrypted. If it is given without a key, nothing is uploaded."),
    row(Section::Backup, "backup-spool-bytes", File::Same, Slot::Uint(at!(backup.spool_bytes)), None, "Memory limit in bytes for changes that have not been uploaded yet. Changes beyond this limit are read back from the WAL."),
    row(Section::Unsafe, "force-new-cluster", File::Same, Slot::Bool(at!(force_new_cluster)), None, "Restart as a single-member cluster with this member's data. All other members are removed."),
    row(Section::Unsafe, "override-refusal", File::Same, Slot::Text(at!(override_refusal)), None,
        "Comma-separated tokens from the server log. Each lets the member take part in Raft despite the one refusal that \
         printed it, which can lose acknowledged writes. A token has no effect on a later refusal."),
    row(Section::Unsafe, "unsafe-no-fsync", File::Same, Slot::Bool(at!(unsafe_no_fsync)), None, "Disable fsync. A crash or power loss can then lose data."),
    row(Section::Hidden, "config-file", File::No, Slot::Text(at!(config_file)), None, "Path of a YAML or JSON configuration file. If set, all other flags and environment variables are ignored."),
    row(Section::Hidden, "version", File::No, Slot::Bool(at!(show_version)), None, "Print the version and exit."),
];
