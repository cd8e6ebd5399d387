//! Finds the settings that an etcd release does not have, and the values that it refuses.
//!
//! etcd refuses to start with such a flag, and ignores such an environment variable or file key. Those need a
//! change only if the release has the setting under another name.
//!
//! The tests `migration::rollback_settings` in `interop` start each release on what this module approves.

use std::ops::RangeInclusive;

use types::CompatVersion;

use super::Config;
use super::gates::Gate;
use super::removed::{Handling, REMOVED, Removed};
use super::table::SETTINGS;
use super::url::{Url, split_host_port};

/// The flags that etcd 3.6 added, apart from `--feature-gates`, v3 discovery and renamed experimental flags.
const NEW_IN_3_6: [&str; 3] = ["log-format", "max-learners", "warning-unary-request-duration"];
const GATES_NEW_IN_3_7: [Gate; 2] = [Gate::FastLeaseKeepAlive, Gate::PriorityRequest];
/// The `--discovery-*` flags that are not part of v3 discovery.
const OLD_DISCOVERY: [&str; 3] = ["discovery-fallback", "discovery-srv", "discovery-srv-name"];

/// What to do with one setting before a rollback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub setting: &'static str,
    /// An instruction such as `remove --self-repair`. It contains no values.
    pub text: String,
}

impl Change {
    fn new(setting: &'static str, replacements: &[&str], config: &Config) -> Option<Self> {
        let text = match replacements {
            [] if !config.given_as_flags.contains(setting) => return None,
            [] => format!("remove --{setting}"),
            names => format!("replace --{setting} with --{}", names.join(" and --")),
        };
        Some(Self { setting, text })
    }
}

/// A value that the loader has accepted, although etcd refuses it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct LenientValue {
    change: Change,
    /// The releases that refuse it.
    releases: RangeInclusive<CompatVersion>,
}

impl LenientValue {
    pub(super) fn new(setting: &'static str, text: String) -> Self {
        Self { change: Change { setting, text }, releases: CompatVersion::V3_5..=CompatVersion::V3_7 }
    }

    /// Describes a value that the releases after `last` accept.
    pub(super) fn until(self, last: CompatVersion) -> Self {
        Self { releases: *self.releases.start()..=last, ..self }
    }

    /// Describes a value of a removed setting, which matters only to the releases that still have that setting.
    pub(super) fn of_removed(removed: &Removed, text: String, config: &Config) -> Option<Self> {
        let mut releases = [CompatVersion::V3_6, CompatVersion::V3_5].into_iter();
        let last = releases.find(|release| exists_in(*release, removed, config))?;
        Some(Self::new(removed.name, text).until(last))
    }

    /// Describes a setting that is also given under its new name. Only etcd 3.6 has both names, and it refuses the pair.
    pub(super) fn superseded(removed: &Removed, successor: &str) -> Self {
        let text = format!("remove {}, because {successor} is set too", removed.name);
        Self { releases: CompatVersion::V3_6..=CompatVersion::V3_6, ..Self::new(removed.name, text) }
    }

    /// Describes a former default of `setting`, which was found in the variable or key `place`.
    pub(super) fn old_default(setting: &'static str, place: &str) -> Self {
        let since = if setting == "logger" { CompatVersion::V3_5 } else { CompatVersion::V3_6 };
        Self { releases: since..=CompatVersion::V3_7, ..Self::new(setting, format!("remove {place}")) }
    }
}

/// Returns the changes after which `release` accepts this configuration, whichever release the member emulates.
#[doc(hidden)]
pub fn changes_for(config: &Config, release: CompatVersion) -> Vec<Change> {
    changes(&Config { compat_version: release, ..config.clone() })
}

/// Like [`changes_for`], but reads the configuration file again, as the next start will.
#[doc(hidden)]
pub fn current_changes(config: &Config, release: CompatVersion) -> Vec<Change> {
    if config.config_file.is_empty() {
        return changes_for(config, release);
    }

    match super::load::reread(&config.config_file) {
        Ok(current) => {
            changes_for(&Config { given_as_flags: config.given_as_flags.clone(), ..current }, release)
        }
        // The error may quote a value.
        Err(_) => vec![Change {
            setting: "config-file",
            text: "correct the configuration file, which no longer loads (`etcd preflight` says why)"
                .to_owned(),
        }],
    }
}

/// Returns the changes after which the emulated release accepts this configuration.
pub fn changes(config: &Config) -> Vec<Change> {
    let is_3_5 = config.compat_version == CompatVersion::V3_5;
    let mut changes = Vec::new();

    for setting in SETTINGS.iter().filter(|setting| is_given_directly(config, setting.name)) {
        let name = setting.name;
        let is_v3_discovery = name.starts_with("discovery-") && !OLD_DISCOVERY.contains(&name);
        let former = former_names(name).find(|former| exists(former, config));
        match former {
            Some(former) if is_3_5 => changes.extend(Change::new(name, &[former.name], config)),
            _ if setting.is_retcd_only() || (is_3_5 && (is_v3_discovery || NEW_IN_3_6.contains(&name))) => {
                changes.extend(Change::new(name, &[], config));
            }
            _ => {}
        }
    }

    // etcd 3.6 refuses a former flag of a gate if `--feature-gates` mentions that gate, or one with a similar name.
    let has_gates = config.compat_version == CompatVersion::V3_6 && config.is_given("feature-gates");
    for removed in REMOVED.iter().filter(|removed| is_given_directly(config, removed.name)) {
        let is_conflict = has_gates && matches!(removed.handling, Handling::Gate(_));
        if exists(removed, config) && !is_conflict {
            continue;
        }

        let replacement = match removed.handling {
            Handling::Becomes(name) if is_3_5 && NEW_IN_3_6.contains(&name) => None,
            Handling::Becomes(name) => {
                let former = former_names(name).find(|former| is_3_5 && exists(former, config));
                Some(former.map_or(name, |former| former.name))
            }
            Handling::Gate(_) => Some("feature-gates"),
            Handling::DebugLevel => Some("log-level"),
            _ => None,
        };
        changes.extend(Change::new(removed.name, replacement.as_slice(), config));
    }

    if is_given_directly(config, "feature-gates") {
        changes.extend(gate_changes(config));
    }

    changes.extend(value_changes(config));

    let refused =
        config.lenient_values.iter().filter(|value| value.releases.contains(&config.compat_version));
    changes.extend(refused.map(|value| value.change.clone()));
    changes
}

/// Returns the changes of values that the emulated release refuses, wherever they are set.
fn value_changes(config: &Config) -> Vec<Change> {
    let is_3_5 = config.compat_version == CompatVersion::V3_5;
    let is_before_3_7 = config.compat_version < CompatVersion::V3_7;
    let mut changes = Vec::new();
    let mut require = |setting, text: &str| changes.push(Change { setting, text: text.to_owned() });

    if is_3_5 && config.v2_deprecation.iter().any(|stage| stage == "write-only-skip-check") {
        require("v2-deprecation", "remove --v2-deprecation");
    }

    if config.cipher_suites.iter().any(String::is_empty) {
        require("cipher-suites", "remove the empty name from --cipher-suites, or the whole setting");
    }
    if config.cipher_suites.iter().any(|name| name.trim() != name) {
        require("cipher-suites", "remove the spaces from --cipher-suites");
    }

    if !is_3_5 && config.max_learners < 0 {
        require("max-learners", "set --max-learners to 0");
    }

    if is_before_3_7 && config.log.level.eq_ignore_ascii_case("warning") {
        require("log-level", "set --log-level to warn");
    }

    // etcd parses the path of a log file as a URL. Since 3.6 it takes an absolute path as it is, unless it rotates the file.
    let is_misread = |output: &String| {
        let is_url = output.to_ascii_lowercase().starts_with("file:/");
        let is_literal = output.starts_with('/') && !is_3_5 && !config.log.rotation_enabled;
        let has_scheme = output.split('/').next().is_some_and(|first| first.contains(':'));
        !is_url && !is_literal && (has_scheme || output.contains(['?', '#', '%']))
    };
    if config.log.outputs.iter().any(is_misread) {
        require("log-outputs", "use paths without the characters :?#% in --log-outputs");
    }

    if is_3_5 && let Some(options) = config.auth_token.strip_prefix("jwt,") {
        let option = |prefix: &str| options.split(',').find_map(|option| option.strip_prefix(prefix));
        if option("sign-method=") == Some("EdDSA") {
            require(
                "auth-token",
                "replace EdDSA and its keys in --auth-token on all members, for example with ES256",
            );
        }

        let public_key = option("pub-key=").and_then(|path| textfile::read(path).ok());
        if public_key.is_some_and(|pem| pem.contains("BEGIN RSA PUBLIC KEY")) {
            require(
                "auth-token",
                "convert the pub-key of --auth-token from PKCS #1 to PKIX (BEGIN PUBLIC KEY)",
            );
        }
    }

    // Only Unix sockets can lack a host or a port.
    let lacks_host = |url: &Url| !split_host_port(url.host()).is_ok_and(|(host, _)| !host.is_empty());
    for (setting, urls) in [
        ("advertise-client-urls", &config.advertise_client_urls),
        ("initial-advertise-peer-urls", &config.advertise_peer_urls),
    ] {
        if is_before_3_7 && urls.iter().any(lacks_host) {
            require(setting, &format!("use only URLs with a host and a port in --{setting}"));
        }
    }

    changes
}

fn gate_changes(config: &Config) -> Vec<Change> {
    let setting = "feature-gates";
    let is_chosen = |gate: &Gate| config.feature_gates.is_chosen(*gate);
    match config.compat_version {
        CompatVersion::V3_5 => {
            let sets_gate =
                |removed: &&Removed| matches!(&removed.handling, Handling::Gate(gate) if is_chosen(gate));
            let names: Vec<_> = REMOVED.iter().filter(sets_gate).map(|removed| removed.name).collect();
            Change::new(setting, &names, config).into_iter().collect()
        }
        CompatVersion::V3_6 => {
            let remove =
                |gate: Gate| Change { setting, text: format!("remove {} from --{setting}", gate.name()) };
            GATES_NEW_IN_3_7.into_iter().filter(is_chosen).map(remove).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the flags that retcd accepts although they have no row in [`SETTINGS`], so that a test can try them on etcd.
#[doc(hidden)]
pub fn former_flags() -> impl Iterator<Item = &'static str> {
    REMOVED.iter().map(|removed| removed.name).chain(super::flags::IGNORED)
}

fn former_names(name: &str) -> impl Iterator<Item = &'static Removed> {
    REMOVED.iter().filter(move |removed| matches!(removed.handling, Handling::Becomes(new) if new == name))
}

/// Unlike [`Config::is_given`], this is false for a setting that was given only under a former name.
fn is_given_directly(config: &Config, name: &str) -> bool {
    let is_implied = former_names(name).any(|former| config.is_given(former.name));
    config.given_as_flags.contains(name) || (config.is_given(name) && !is_implied)
}

/// Returns whether the emulated release still has a setting that etcd 3.7 has removed.
fn exists(removed: &Removed, config: &Config) -> bool {
    exists_in(config.compat_version, removed, config)
}

fn exists_in(release: CompatVersion, removed: &Removed, config: &Config) -> bool {
    let name = removed.name;
    let is_file = !config.config_file.is_empty();
    match (name, release) {
        (_, CompatVersion::V3_7) => false,
        ("experimental-snapshot-catch-up-entries", _) => is_file,
        ("experimental-snapshot-catchup-entries", _) => !is_file,
        ("experimental-warning-unary-request-duration", release) => release == CompatVersion::V3_6,
        ("experimental-backend-bbolt-freelist-type", _) => false,
        (_, release) if name.starts_with("proxy") || name.contains("enable-v2") => {
            release == CompatVersion::V3_5
        }
        _ => name.starts_with("experimental-") || name.starts_with("discovery"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Outcome, load};

    fn advice(words: &str, variables: &[(&str, &str)], release: CompatVersion) -> Vec<String> {
        let words: Vec<_> = words.split_whitespace().map(str::to_owned).collect();
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let Outcome::Start(loaded) = load(&words, &variables, &|_| Ok(b"name: m1".to_vec())) else {
            panic!("{words:?}")
        };

        assert_eq!(loaded.failure, None);
        changes_for(&loaded.config, release).into_iter().map(|change| change.text).collect()
    }

    #[test]
    fn the_advice_is_for_the_given_release_and_not_for_the_emulated_one() {
        for (flag, accepts, refuses) in [
            ("--experimental-initial-corrupt-check", CompatVersion::V3_5, CompatVersion::V3_7),
            ("--experimental-compaction-batch-limit=5", CompatVersion::V3_6, CompatVersion::V3_7),
            ("--max-learners=2", CompatVersion::V3_6, CompatVersion::V3_5),
        ] {
            assert_eq!(advice(flag, &[], accepts), [""; 0]);
            assert_eq!(advice(flag, &[], refuses).len(), 1, "{flag}");
        }
    }

    /// The check approved `--log-level=warning`, on which etcd 3.5 and 3.6 panic.
    #[test]
    fn a_value_is_named_for_the_releases_that_refuse_it() {
        let releases = [CompatVersion::V3_5, CompatVersion::V3_6, CompatVersion::V3_7];
        for (name, value, counts) in [
            ("log-level", "warning", [1, 1, 0]),
            ("log-level", "WARNING", [1, 1, 0]),
            ("log-level", "Warn", [0, 0, 0]),
            ("log-outputs", "etcd-10:30.log", [1, 1, 1]),
            ("log-outputs", "/var/log/100%.log", [1, 0, 0]),
            ("log-outputs", "file:///var/log/my%20etcd-10:30.log", [0, 0, 0]),
            ("auth-token", "jwt,priv-key=k,sign-method=EdDSA", [1, 0, 0]),
            ("auth-token", "jwt,priv-key=k,sign-method=ES256", [0, 0, 0]),
            ("advertise-client-urls", "unix:///run/etcd.sock", [1, 1, 0]),
            ("advertise-client-urls", "unix://localhost:2379", [0, 0, 0]),
            ("initial-advertise-peer-urls", "unix:peer.sock", [1, 1, 0]),
            ("cipher-suites", "TLS_AES_128_GCM_SHA256, TLS_AES_256_GCM_SHA384", [1, 1, 1]),
        ] {
            let variable = crate::table::variable_name(name);
            let changes = releases.map(|release| advice("", &[(&variable, value)], release));

            assert_eq!(changes.each_ref().map(Vec::len), counts, "{name}={value}");
            assert!(changes.iter().flatten().all(|text| text.contains(name)), "{changes:?}");
        }
    }

    #[test]
    fn etcd_3_5_needs_a_public_key_in_pkix_form() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let flag = format!("--auth-token=jwt,sign-method=RS256,pub-key={}", file.path().display());

        for (label, count) in [("RSA PUBLIC KEY", 1), ("PUBLIC KEY", 0)] {
            std::fs::write(&file, format!("-----BEGIN {label}-----\n")).unwrap();
            assert_eq!(advice(&flag, &[], CompatVersion::V3_5).len(), count, "{label}");
            assert_eq!(advice(&flag, &[], CompatVersion::V3_6), [""; 0]);
        }
    }

    #[test]
    fn etcd_refuses_unknown_flags_beside_a_configuration_file() {
        assert_eq!(
            advice("--config-file=f --self-repair=off", &[], CompatVersion::V3_7),
            ["remove --self-repair"]
        );
    }

    #[test]
    fn a_former_variable_must_change_only_for_the_releases_without_it() {
        let variables = [("ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "5")];
        let rename = "replace --experimental-compaction-batch-limit with --compaction-batch-limit";

        assert_eq!(advice("", &variables, CompatVersion::V3_5), [""; 0]);
        assert_eq!(advice("", &variables, CompatVersion::V3_7), [rename]);
    }

    #[test]
    fn a_file_with_a_retention_needs_a_mode_for_etcd_3_5() {
        for (file, count) in [
            ("auto-compaction-retention: 1h", 1),
            ("auto-compaction-retention: '1'", 1),
            ("auto-compaction-retention: 5m\nauto-compaction-mode:", 1),
            ("auto-compaction-retention: 1h\nauto-compaction-mode: periodic", 0),
            ("auto-compaction-retention: '0'", 0),
            // From etcd 3.5's sample file.
            ("proxy: 'off'\nproxy-failure-wait: 5000\ndiscovery:\ndiscovery-proxy:\nenable-v2: true", 0),
        ] {
            let words = ["--config-file=f".to_owned()];
            let Outcome::Start(loaded) = load(&words, &[], &|_| Ok(file.into())) else { panic!("{file}") };

            assert_eq!(changes_for(&loaded.config, CompatVersion::V3_5).len(), count, "{file}");
            assert!(changes_for(&loaded.config, CompatVersion::V3_6).is_empty(), "{file}");
        }
    }

    #[test]
    fn variables_that_only_retcd_accepts_are_named() {
        let variables =
            [("ETCD_MAX_WALS", "5\r"), ("ETCD_SELF_REPAIR", "'off'"), ("ETCD_V2_DEPRECATION", "not-yet")];
        let unquote = "remove the quotes or whitespace around the value of ETCD_MAX_WALS";

        assert_eq!(advice("", &variables, CompatVersion::V3_5), [unquote]);
        assert_eq!(advice("", &variables, CompatVersion::V3_7), [unquote, "remove ETCD_V2_DEPRECATION"]);
    }
}
