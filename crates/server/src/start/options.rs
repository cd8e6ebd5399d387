//! Derives a member's runtime options from its configuration.

use std::path::PathBuf;
use std::time::Duration;

use apply::Quota;
use env::Random;
use env::real::OsRandom;
use gotext::GoDuration;

use super::run_error::RunError;
use crate::bootstrap;
use crate::config::gates::Gate;
use crate::config::url::{Url, texts};
use crate::config::{Config, auth_token};
use crate::log;
use crate::memory::{Limit, Shares};
use crate::options::{Options, Recovery, Retention};

/// The interval between two checkpoints of a long lease.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The interval between two backend commits under a light write load. Committing less often saves I/O, because each
/// commit writes whole pages and calls fsync twice. The delay is safe, because the changes are in the WAL and reads see
/// them immediately.
const SMALL_BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The size of a WAL segment in a test cluster. A member preallocates two segments.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;

impl Options {
    /// Derives the options from the configuration.
    ///
    /// # Errors
    /// The auth token, compaction retention or backup settings are invalid.
    pub fn new(config: &Config) -> Result<Self, RunError> {
        let checkpoints = config.feature_gates.enabled(Gate::LeaseCheckpoint);
        let limit = Limit::of(config);
        limit.report();
        let memory = limit.shares();
        Ok(Self {
            bootstrap: bootstrap::Options {
                name: config.name.clone(),
                data_dir: PathBuf::from(&config.data_dir),
                wal_dir: if config.wal_dir.is_empty() { None } else { Some(PathBuf::from(&config.wal_dir)) },
                initial_cluster: config.initial_cluster.clone(),
                initial_cluster_token: config.initial_cluster_token.clone(),
                advertise_peer_urls: texts(&config.advertise_peer_urls),
                compat: config.compat_version,
                quota: Quota::from_flag(config.quota_backend_bytes),
                heartbeat: Duration::from_millis(config.heartbeat_interval_millis),
                election_ticks: u32::try_from(config.election_ticks()).unwrap_or(u32::MAX),
                pre_vote: config.pre_vote,
                catch_up_entries: config.snapshot_catchup_entries(),
                max_learners: usize::try_from(config.max_learners).unwrap_or_default(),
                backend_batch_limit: config.batch_limit(),
                compaction_batch_limit: config.compaction_batch(),
                checkpoint_interval: checkpoints.then_some(CHECKPOINT_INTERVAL),
                persist_checkpoints: config.feature_gates.enabled(Gate::LeaseCheckpointPersist),
                force_new_cluster: config.force_new_cluster,
                no_sync: config.unsafe_no_fsync,
                lock_memory: config.memory_mlock,
                defragment_from_bytes: Some(
                    config.bootstrap_defrag_threshold_megabytes.saturating_mul(1 << 20),
                )
                .filter(|bytes| *bytes > 0),
                shrink_from_bytes: match config.space_recovery.as_str() {
                    "off" => u64::MAX,
                    _ => backend::Options::default().shrink_from_bytes,
                },
                wal_segment_bytes: if config.small_footprint {
                    SMALL_SEGMENT_BYTES
                } else {
                    wal::SEGMENT_BYTES
                },
                seed: OsRandom.next_u64(),
                tokens: auth_token::token_options(
                    &config.auth_token,
                    Duration::from_secs(config.auth_token_ttl_seconds),
                )
                .map_err(|error| RunError::Fatal(error.to_string()))?,
                bcrypt_cost: bcrypt_cost(config.bcrypt_cost),
            },
            initial_election_tick_advance: config.initial_election_tick_advance,
            fast_failover: config.fast_failover,
            max_unsynced_bytes: max_unsynced_bytes(config, memory),
            leader_priority: config.leader_priority,
            memory,
            local_address: local_address(config),
            raft_read_timeout: config.raft_read_timeout.to_std(),
            raft_write_timeout: config.raft_write_timeout.to_std(),
            strict_reconfig_check: config.strict_reconfig_check,
            client_cert_auth: config.client_tls.client_cert_auth,
            auth_recovery: config.auth_token.is_empty() && config.auth_recovery == "on",
            auth_recovery_by_password: config.auth_token.is_empty() && config.auth_recovery == "auto",
            join_existing: !config.is_new_cluster(),
            discovery: Some(config.discovery.clone()).filter(|discovery| !discovery.endpoints.is_empty()),
            advertise_client_urls: texts(&config.advertise_client_urls),
            workers: if config.small_footprint { 1 } else { 0 },
            max_request_bytes: usize::try_from(config.max_request_bytes).unwrap_or(usize::MAX),
            max_txn_ops: usize::try_from(config.max_txn_ops).unwrap_or(usize::MAX),
            backend_batch_interval: config.batch_interval(),
            small_batch_interval: match config.backend_batch_interval.as_nanos() {
                0 => SMALL_BATCH_INTERVAL,
                _ => config.batch_interval(),
            },
            compaction_pause: fixed_compaction_pause(config),
            slow_apply: config.warning_apply_duration.to_std(),
            snapshot_count: config.snapshot_count(),
            max_wals: usize::try_from(config.max_wals).unwrap_or_default(),
            max_snapshots: usize::try_from(config.max_snapshots).unwrap_or_default(),
            watch_progress_interval: config.progress_interval(),
            auto_compaction: retention(config)?,
            config_file: if config.quota_in_file == Some(config.quota_backend_bytes) {
                Some(config.config_file.clone())
            } else {
                None
            },
            space_recovery: match config.space_recovery.as_str() {
                "on" => Recovery::On,
                "off" => Recovery::Off,
                _ => Recovery::Auto,
            },
            integrity: bootstrap::Integrity::new(
                match config.backend_checksums.as_str() {
                    "off" => bolt::Checksums::Off,
                    _ => bolt::Checksums::On,
                },
                config.self_repair != "off",
            ),
            scrub_interval: interval(config.scrub_interval),
            feature_gates: config.feature_gates.clone(),
            initial_corrupt_check: config.feature_gates.enabled(Gate::InitialCorruptCheck),
            corrupt_check_interval: interval(config.corrupt_check_time),
            compact_hash_check_interval: interval(config.compact_hash_check_time)
                .filter(|_| config.feature_gates.enabled(Gate::CompactHashCheck)),
            downgrade_check_interval: interval(config.downgrade_check_time),
            backup: backup_agent::Settings::parse(&backup_config(config, memory))?,
        })
    }
}

/// Returns the value of `--max-unsynced-bytes`. The memory limit lowers the default, but not any other value.
fn max_unsynced_bytes(config: &Config, memory: Option<Shares>) -> u64 {
    let bytes = config.max_unsynced_bytes;
    let is_default = !config.is_given("max-unsynced-bytes") && bytes == Config::default().max_unsynced_bytes;
    memory.filter(|_| is_default).map_or(bytes, |shares| bytes.min(shares.unsynced_bytes()))
}

/// Returns the backup flags. The memory limit lowers the default of `--backup-spool-bytes`, but not any other value.
fn backup_config(config: &Config, memory: Option<Shares>) -> crate::config::Backup {
    let mut backup = config.backup.clone();
    if let Some(shares) = memory
        && !config.is_given("backup-spool-bytes")
        && backup.spool_bytes == Config::default().backup.spool_bytes
    {
        backup.spool_bytes = backup.spool_bytes.min(shares.backup_spool_bytes());
    }
    backup
}

/// Implements the feature gate `SetMemberLocalAddr`: peer connections use the first routable advertised address as
/// their source.
fn local_address(config: &Config) -> Option<std::net::IpAddr> {
    if !config.feature_gates.enabled(Gate::SetMemberLocalAddr) {
        return None;
    }
    let urls = &config.advertise_peer_urls;
    log::info!("searching for a suitable member local address in AdvertisePeerURLs",
        "advertise-peer-urls" => urls);
    let found = reachable_address(urls);
    match found {
        Some(address) => log::info!("setting member local address", "LocalAddr" => address.to_string()),
        None => log::warn!(
            "unable to set a member local address due to lack of suitable local addresses",
            "advertise-peer-urls" => urls
        ),
    }
    found
}

/// Returns the first IP address among these URLs that is neither loopback nor unspecified.
fn reachable_address(urls: &[Url]) -> Option<std::net::IpAddr> {
    let mut addresses = urls.iter().filter_map(|url| url.hostname().parse::<std::net::IpAddr>().ok());
    addresses.find(|address| !address.is_loopback() && !address.is_unspecified())
}

/// Returns the bcrypt cost. As in etcd, an invalid value is replaced by the default.
fn bcrypt_cost(given: u64) -> u32 {
    use auth::password::{DEFAULT_COST, MAX_COST, MIN_COST};
    match u32::try_from(given) {
        Ok(cost) if (MIN_COST..=MAX_COST).contains(&cost) => cost,
        _ => {
            log::warn!(
                "use default bcrypt cost instead of the invalid given cost",
                "min-cost" => MIN_COST, "max-cost" => MAX_COST, "default-cost" => DEFAULT_COST, "given-cost" => given
            );
            DEFAULT_COST
        }
    }
}

/// Converts an interval flag. Zero or a negative value disables the feature.
fn interval(period: GoDuration) -> Option<Duration> {
    (period.as_nanos() > 0).then(|| period.to_std())
}

/// Returns the pause between compaction steps, if the user has set it or their size. A size alone comes with etcd's
/// pause, because small steps are a way to slow a compaction down.
fn fixed_compaction_pause(config: &Config) -> Option<Duration> {
    let is_set = config.compaction_sleep_interval.as_nanos() != 0 || config.compaction_batch_limit > 0;
    is_set.then(|| config.compaction_pause())
}

/// Returns the history that automatic compaction keeps, or `None` if it is disabled.
fn retention(config: &Config) -> Result<Option<Retention>, RunError> {
    let kept = config.compaction_retention().map_err(RunError::Fatal)?;
    Ok(match (kept.as_nanos(), config.auto_compaction_mode.as_str()) {
        (..=0, _) => None,
        (revisions, "revision") => Some(Retention::Revisions(revisions)),
        _ => Some(Retention::Period(kept.to_std())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_of_peer_connections_is_chosen() {
        let urls =
            |hosts: &[&str]| hosts.iter().map(|host| Url::from_parts("http", host)).collect::<Vec<_>>();
        let chosen = |hosts: &[&str]| reachable_address(&urls(hosts)).map(|address| address.to_string());
        assert_eq!(chosen(&["localhost:2380", "127.0.0.1:2380", "0.0.0.0:2380", "[::1]:2380"]), None);
        assert_eq!(
            chosen(&["localhost:2380", "10.0.0.7:2380", "10.0.0.8:2380"]).as_deref(),
            Some("10.0.0.7")
        );
        assert_eq!(chosen(&["[fd00::7]:2380"]).as_deref(), Some("fd00::7"));
    }

    #[test]
    fn a_memory_limit_lowers_only_the_default_of_the_unsynced_bytes() {
        const MIB: u64 = 1 << 20;
        for (limit, flag, expected) in
            [("off", 64 * MIB, 64 * MIB), ("1", 64 * MIB, 2 * MIB), ("1", 9 * MIB, 9 * MIB), ("1", 0, 0)]
        {
            let config =
                Config { memory_limit: limit.to_owned(), max_unsynced_bytes: flag, ..Config::default() };
            assert_eq!(max_unsynced_bytes(&config, Limit::of(&config).shares()), expected, "{limit}");
        }
    }

    #[test]
    fn either_compaction_flag_fixes_the_pause() {
        for (limit, interval_millis, pause_millis) in
            [(0, 0, None), (100, 0, Some(10)), (0, 3, Some(3)), (100, 3, Some(3))]
        {
            let config = Config {
                compaction_batch_limit: limit,
                compaction_sleep_interval: GoDuration::from_nanos(interval_millis * 1_000_000),
                ..Config::default()
            };
            assert_eq!(fixed_compaction_pause(&config), pause_millis.map(Duration::from_millis));
        }
    }

    #[test]
    fn intervals_are_upstreams() {
        let seconds = Duration::from_secs;
        let config = Config::default();
        assert_eq!((config.batch_interval(), config.batch_limit()), (Duration::from_millis(100), 10_000));
        assert_eq!(config.downgrade_check_time.to_std(), seconds(5));
        assert_eq!(config.compact_hash_check_time.to_std(), seconds(60));
        assert_eq!(config.progress_interval(), seconds(600));
        assert_eq!(config.request_timeout(), seconds(7));
        assert_eq!(crate::background::versions::VERSION_INTERVAL, seconds(4));
        assert_eq!(member::leases::INTERVAL, Duration::from_millis(500));
        assert_eq!(crate::background::DESCRIPTOR_INTERVAL, seconds(600));
        assert_eq!(crate::driver::purge::INTERVAL, seconds(30));
        assert_eq!(crate::driver::raft_thread::READ_INDEX_RETRY, Duration::from_millis(500));
        assert_eq!(CHECKPOINT_INTERVAL, seconds(300));
        assert!(
            retention(&config).is_ok_and(|kept| kept.is_none()),
            "automatic compaction is off by default"
        );
        assert!(Options::new(&config).is_ok_and(|options| options.bootstrap.defragment_from_bytes.is_none()));
    }
}
