//! The steps between validating the configuration and starting the member: defaults that depend on the host or the
//! disk, checks of the data directory, and the fields of the `starting an etcd server` log record.

use std::fs;
use std::io;
use std::net::UdpSocket;
use std::path::Path;

use gotext::GoDuration;
use types::RESTORING;

use super::environment::strip_quotes;
use super::gates::Gate;
use super::load::Notice;
use super::url::Url;
use super::{Config, DEFAULT_CLIENT_URL, DEFAULT_NAME, DEFAULT_PEER_URL};
use telemetry::log::{Field, Value};

/// The version of retcd.
pub const OWN_VERSION: &str = stamp::VERSION;
/// The value reported in place of etcd's Go version.
pub const RUNTIME_VERSION: &str = concat!("rust", env!("CARGO_PKG_RUST_VERSION"));
/// The commit that was built, if `RETCD_GIT_SHA` was set at build time. [`stamp::commit`] also knows a commit that was
/// stamped after linking.
pub const GIT_SHA: &str = match option_env!("RETCD_GIT_SHA") {
    Some(sha) => sha,
    None => "Not provided (set RETCD_GIT_SHA when building)",
};
/// The operating system, named as in `GOOS`.
pub const OS: &str = if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS };
/// The CPU architecture, named as in `GOARCH`.
pub const ARCH: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "amd64",
    b"aarch64" => "arm64",
    b"powerpc64" => "ppc64le",
    _ => std::env::consts::ARCH,
};

/// Returns this host's source address for the default route.
///
/// Connecting a UDP socket sends no packet. It only makes the kernel choose a route.
pub fn default_host() -> Result<String, String> {
    let route = || -> io::Result<String> {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect("192.0.2.1:9")?;
        Ok(socket.local_addr()?.ip().to_string())
    };
    match route() {
        Ok(host) if host != "0.0.0.0" => Ok(host),
        _ => Err("could not find default route".to_owned()),
    }
}

/// Fills in the defaults that depend on this machine's address and on the member's name. `host` is the result of
/// [`default_host`].
///
/// If the member listens on `0.0.0.0` and the matching advertise URL has its default value, `localhost` in that URL
/// is replaced by `host`. If `--initial-cluster` has its default value, it is rebuilt with the member's name.
pub fn resolve_default_host(config: &mut Config, host: Result<String, String>) -> Option<Notice> {
    let default_cluster = Config::default().initial_cluster;
    let rename = |config: &mut Config| {
        if config.name != DEFAULT_NAME && config.initial_cluster == default_cluster {
            config.initial_cluster = config.initial_cluster_from_name(&config.name);
        }
    };
    let host = match host {
        Ok(host) => host,
        Err(error) => {
            rename(config);
            return Some(Notice::info("failed to detect default host").field("error", error));
        }
    };
    let mut used =
        advertise(&config.listen_peer_urls, &mut config.advertise_peer_urls, DEFAULT_PEER_URL, &host);
    rename(config);
    used |=
        advertise(&config.listen_client_urls, &mut config.advertise_client_urls, DEFAULT_CLIENT_URL, &host);
    used.then(|| Notice::info("detected default host for advertise").field("host", host))
}

fn advertise(listen: &[Url], advertise: &mut [Url], default: &str, host: &str) -> bool {
    match (listen.first(), advertise) {
        (Some(listen), [url]) if url.as_str() == default && listen.hostname() == "0.0.0.0" => {
            *url = Url::from_parts(url.scheme(), &format!("{host}:{}", listen.port()));
            true
        }
        _ => false,
    }
}

/// The environment variable in which a container image sets its default data directory. It applies only if neither a
/// data directory nor a configuration file is given. An image cannot set `ETCD_DATA_DIR`, because that would conflict
/// with the `--data-dir` flag that kubeadm passes.
pub const IMAGE_DATA_DIR: &str = "RETCD_IMAGE_DATA_DIR";

/// Uses the image's default data directory if neither a data directory nor a configuration file was given.
///
/// etcd's image has no such default, and keeps the data in `<name>.etcd` under the same directory. If only that
/// subdirectory holds a member, it is used, so that swapping the image does not start an empty cluster.
pub fn use_image_data_dir(config: &mut Config, of_image: Option<String>) {
    let Some(directory) = of_image.filter(|directory| !directory.is_empty()) else { return };
    if config.data_dir.is_empty() && config.config_file.is_empty() {
        // A directory that this user cannot read may hold a member, and must lead to an error at startup.
        let has_member = |directory: &str| match Path::new(directory).join("member").metadata() {
            Ok(metadata) => metadata.is_dir(),
            Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
        };
        let upstream = format!("{directory}/{}.etcd", config.name);
        config.data_dir = if has_member(&upstream) && !has_member(&directory) { upstream } else { directory };
    }
}

/// Sets the data directory to `<name>.etcd` if none was given.
pub fn resolve_data_dir(config: &mut Config) -> Option<Notice> {
    if !config.data_dir.is_empty() {
        return None;
    }
    config.data_dir = format!("{}.etcd", config.name);
    Some(Notice::warn("'data-dir' was empty; using default").field("data-dir", config.data_dir.clone()))
}

/// The kind of content found in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirKind {
    /// The directory does not exist or contains no etcd data.
    Empty,
    /// The directory contains a member.
    Member,
    /// The directory contains only data of the v2 proxy of old etcd releases.
    Proxy,
}

impl DirKind {
    /// Returns the name used in log records.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Member => "member",
            Self::Proxy => "proxy",
        }
    }
}

/// The reason why a member cannot start from a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory cannot be listed.
    #[error("open {dir}: {reason}")]
    List {
        /// The path of the directory.
        dir: String,
        /// The error from the operating system.
        reason: String,
    },
    /// The directory contains both a member and a v2 proxy.
    #[error("invalid datadir; both member and proxy directories exist")]
    Both,
    /// The directory contains an unfinished restore.
    #[error(
        "open {0}: a restore was interrupted or is still running. Wait for it or run it again, or remove this directory to start with no data"
    )]
    Restoring(String),
    /// The directory name is surrounded by quotes or whitespace.
    #[error(
        "--{flag} is {}, including the quotes or white space: the member would start empty in a new directory of that \
         name instead of in {meant}. Remove the quotes or white space from the value. Note that a container's --env-file keeps them",
        gotext::quote(.given)
    )]
    Misspelled {
        /// The name of the flag: `data-dir` or `wal-dir`.
        flag: &'static str,
        /// The value as given.
        given: String,
        /// The value without quotes and white space.
        meant: String,
    },
}

/// Detects stray quotes or whitespace in `--data-dir` and `--wal-dir`, which would make the member start empty in a
/// new directory. A name is rejected if it is in quotes, or if it has surrounding whitespace and a directory without
/// that whitespace exists. A member whose data are already in such a directory is allowed to start.
///
/// # Errors
/// The value of `--data-dir` or `--wal-dir` is rejected.
pub fn check_directory_names(config: &Config) -> Result<(), DataDirError> {
    for (flag, given, content) in [("data-dir", &config.data_dir, "member"), ("wal-dir", &config.wal_dir, "")]
    {
        let meant = strip_quotes(given);
        let is_quoted = meant != given.trim();
        let is_suspect = is_quoted || (meant != given && Path::new(meant).exists());
        if is_suspect && !Path::new(given).join(content).exists() {
            return Err(DataDirError::Misspelled { flag, given: given.clone(), meant: meant.to_owned() });
        }
    }
    Ok(())
}

/// Determines what the data directory contains, and returns a warning for each unexpected entry. A directory with an
/// unfinished restore is an error, so that a new, empty cluster is not bootstrapped in it.
pub fn identify_data_dir(dir: &str) -> Result<(DirKind, Vec<Notice>), DataDirError> {
    let list =
        |error: io::Error| DataDirError::List { dir: dir.to_owned(), reason: types::os_reason(&error) };
    let entries = match fs::read_dir(Path::new(dir)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((DirKind::Empty, Vec::new())),
        Err(error) => return Err(list(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry.map_err(list)?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    let unexpected = names.iter().filter(|name| !matches!(name.as_str(), "member" | "proxy"));
    let notices = unexpected
        .map(|name| {
            Notice::warn("found invalid file under data directory")
                .field("filename", name.clone())
                .field("data-dir", dir.to_owned())
        })
        .collect();
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    match (has("member"), has("proxy")) {
        (true, true) => Err(DataDirError::Both),
        (true, false) => Ok((DirKind::Member, notices)),
        (false, true) => Ok((DirKind::Proxy, notices)),
        (false, false) if has(RESTORING) => {
            Err(DataDirError::Restoring(Path::new(dir).join(RESTORING).display().to_string()))
        }
        (false, false) => Ok((DirKind::Empty, notices)),
    }
}

/// The values in the startup log record that are not part of the configuration.
#[derive(Clone, Debug)]
pub struct StartFacts {
    /// Whether the member already has a WAL.
    pub member_initialized: bool,
    /// The number of CPUs that the process may use.
    pub cpus: usize,
    /// The effective `--initial-cluster`. It is empty for an initialized member.
    pub initial_cluster: String,
    /// The parsed `--auto-compaction-retention`.
    pub compaction_retention: GoDuration,
}

/// Returns the fields of the `starting an etcd server` record, in etcd's order, plus `retcd-version`.
pub fn start_fields<'c>(config: &'c Config, facts: &StartFacts) -> Vec<Field<'c>> {
    let millis = |millis: u64| Value::from(std::time::Duration::from_millis(millis));
    let retention = facts.compaction_retention;
    let discovery = &config.discovery;
    vec![
        ("etcd-version", config.compat_version.server_version().to_string().into()),
        ("git-sha", stamp::commit().into()),
        ("retcd-version", OWN_VERSION.into()),
        ("go-version", RUNTIME_VERSION.into()),
        ("go-os", OS.into()),
        ("go-arch", ARCH.into()),
        ("max-cpu-set", facts.cpus.into()),
        ("max-cpu-available", std::thread::available_parallelism().map_or(facts.cpus, usize::from).into()),
        ("member-initialized", facts.member_initialized.into()),
        ("name", (&config.name).into()),
        ("data-dir", (&config.data_dir).into()),
        ("wal-dir", (&config.wal_dir).into()),
        ("wal-dir-dedicated", (&config.wal_dir).into()),
        ("member-dir", config.member_dir().to_string_lossy().into_owned().into()),
        ("force-new-cluster", config.force_new_cluster.into()),
        ("heartbeat-interval", millis(config.heartbeat_interval_millis)),
        ("election-timeout", millis(config.election_ticks() * config.heartbeat_interval_millis)),
        ("initial-election-tick-advance", config.initial_election_tick_advance.into()),
        ("snapshot-count", config.snapshot_count.into()),
        ("max-wals", config.max_wals.into()),
        ("max-snapshots", config.max_snapshots.into()),
        ("snapshot-catchup-entries", config.snapshot_catchup_entries.into()),
        ("initial-advertise-peer-urls", (&config.advertise_peer_urls).into()),
        ("listen-peer-urls", (&config.listen_peer_urls).into()),
        ("advertise-client-urls", (&config.advertise_client_urls).into()),
        ("listen-client-urls", (&config.listen_client_urls).into()),
        ("listen-metrics-urls", (&config.listen_metrics_urls).into()),
        ("local-address", "".into()),
        ("cors", (&config.cors).into()),
        ("host-whitelist", (&config.host_whitelist).into()),
        ("initial-cluster", facts.initial_cluster.clone().into()),
        ("initial-cluster-state", (&config.initial_cluster_state).into()),
        ("initial-cluster-token", (&config.initial_cluster_token).into()),
        ("quota-backend-bytes", config.quota_bytes().into()),
        ("max-request-bytes", config.max_request_bytes.into()),
        ("max-concurrent-streams", config.max_concurrent_streams.into()),
        ("pre-vote", config.pre_vote.into()),
        ("feature-gates", config.feature_gates.to_string().into()),
        ("initial-corrupt-check", config.feature_gates.enabled(Gate::InitialCorruptCheck).into()),
        ("corrupt-check-time-interval", config.corrupt_check_time.into()),
        ("compact-check-time-interval", config.compact_hash_check_time.into()),
        ("auto-compaction-mode", (&config.auto_compaction_mode).into()),
        ("auto-compaction-retention", retention.into()),
        ("auto-compaction-interval", retention.to_string().into()),
        ("discovery-token", (&discovery.token).into()),
        ("discovery-endpoints", discovery.endpoints.join(",").into()),
        ("discovery-dial-timeout", discovery.dial_timeout.into()),
        ("discovery-request-timeout", discovery.request_timeout.into()),
        ("discovery-keepalive-time", discovery.keepalive_time.into()),
        ("discovery-keepalive-timeout", discovery.keepalive_timeout.into()),
        ("discovery-insecure-transport", discovery.insecure_transport.into()),
        ("discovery-insecure-skip-tls-verify", discovery.insecure_skip_tls_verify.into()),
        ("discovery-cert", (&discovery.cert_file).into()),
        ("discovery-key", (&discovery.key_file).into()),
        ("discovery-cacert", (&discovery.ca_file).into()),
        ("discovery-user", (&discovery.user).into()),
        ("downgrade-check-interval", config.downgrade_check_time.into()),
        ("max-learners", config.max_learners.into()),
        ("v2-deprecation", "write-only".into()),
    ]
}

impl Config {
    /// Parses `--auto-compaction-retention` as etcd does. A number without a unit means hours in periodic mode and
    /// revisions in revision mode. A number of revisions is returned as that many nanoseconds.
    pub fn compaction_retention(&self) -> Result<GoDuration, String> {
        let text = match self.auto_compaction_retention.as_str() {
            "" => "0",
            text => text,
        };
        // Like Go's `Atoi`, this accepts only decimal digits with an optional sign.
        if let Ok(number) = text.parse::<i64>()
            && number >= 0
        {
            return Ok(match self.auto_compaction_mode.as_str() {
                "revision" => GoDuration::from_nanos(number),
                _ => GoDuration::from_nanos(number.wrapping_mul(3_600_000_000_000)),
            });
        }
        text.parse().map_err(|error| format!("error parsing CompactionRetention: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A service manager often restarts the member before the operator has repeated the restore.
    #[test]
    fn an_interrupted_restore_is_no_empty_directory() {
        let dir = tempfile::tempdir().unwrap();
        let identify = || identify_data_dir(dir.path().to_str().unwrap()).map(|(kind, _)| kind);
        assert_eq!(identify().unwrap(), DirKind::Empty);
        fs::create_dir(dir.path().join(RESTORING)).unwrap();
        let refused = identify().unwrap_err().to_string();
        let expected = format!("open {}/member.restoring: a restore was interrupted", dir.path().display());
        assert!(refused.starts_with(&expected), "{refused}");
        fs::create_dir(dir.path().join("member")).unwrap();
        assert_eq!(identify().unwrap(), DirKind::Member);
    }
}
