//! Builds a configuration from the command line, the environment and the configuration file.
//!
//! This module does not log. It returns the records for the caller to write: `early` ones before the logger is
//! configured, and `late` ones after that.

use std::fs;
use std::io;
use std::path::Path;

use gotext::GoDuration;
use types::CompatVersion;

use super::environment::{self, Variables};
use super::validate::{LogError, RuleError, log_settings, rotation_warnings, validate};
use super::{Config, built_in_snapshot_count, cautious, file, flags, ignored, removed};
use telemetry::log::{self, Level, Value};

pub(super) const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";

/// A log record produced while reading the configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    /// The log level.
    pub level: Level,
    /// The log message.
    pub msg: String,
    /// The structured fields of the record.
    pub fields: Vec<(&'static str, Value<'static>)>,
}

impl Notice {
    pub(super) fn info(msg: impl Into<String>) -> Self {
        Self { level: Level::Info, msg: msg.into(), fields: Vec::new() }
    }

    pub(super) fn warn(msg: impl Into<String>) -> Self {
        Self { level: Level::Warn, msg: msg.into(), fields: Vec::new() }
    }

    pub(super) fn field(mut self, name: &'static str, value: impl Into<Value<'static>>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    /// Writes the record to the server log.
    #[track_caller]
    pub fn write(&self) {
        log::log(self.level, &self.msg, &self.fields);
    }
}

/// The reason why the server refuses to start with a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A validation rule is violated. The server logs the warning `failed to verify flags` and exits with status 1.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// A value cannot be parsed. The server logs the warning `failed to verify flags` and exits with status 1.
    #[error("{0}")]
    Invalid(String),
    /// Both an environment variable and its flag are given. The server logs a fatal record and exits with status 1.
    #[error("variable {0} is given together with its flag")]
    Conflict(String),
    /// The server prints this line to stderr and exits with status 1.
    #[error("{0}")]
    Plain(String),
    /// The server prints this line to stderr and exits with status 2, like a Go panic.
    #[error("{0}")]
    Panic(String),
}

/// A loaded configuration, with the log records and the error that loading produced.
#[derive(Debug)]
pub struct Loaded {
    /// The settings. They may be incomplete if `failure` is set.
    pub config: Config,
    /// The records to write before the logger is configured.
    pub early: Vec<Notice>,
    /// The logger settings, or `None` if loading failed before they were validated.
    pub log: Option<log::Settings>,
    /// The records to write after the logger is configured.
    pub late: Vec<Notice>,
    /// The reason why the server must not start, if there is one.
    pub failure: Option<Failure>,
    /// Whether the settings came from a configuration file.
    pub from_file: bool,
}

/// The action that the command line asks for.
#[derive(Debug)]
pub enum Outcome {
    /// Print the usage to stderr and the flags to stdout, and exit with status 0.
    Help,
    /// Print the version of the emulated etcd release, and exit with status 0.
    Version(CompatVersion),
    /// Print this error and the usage to stderr, and exit with status 2. [`super::what_was_meant`] may have a
    /// suggestion.
    Usage(String),
    /// Start a member.
    Start(Box<Loaded>),
}

/// Reads a configuration file.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    fs::read(path)
}

/// Re-reads the configuration file and returns its current `quota-backend-bytes`.
///
/// # Errors
/// Fails if the file cannot be read or is not a valid configuration.
pub fn quota_in_file(path: &str) -> Result<i64, Failure> {
    Ok(reread(path)?.quota_backend_bytes)
}

pub(super) fn reread(path: &str) -> Result<Config, Failure> {
    let mut loaded = Loaded::new(Config::default());
    loaded.read_path(path, &read_file)?;
    Ok(loaded.config)
}

/// Returns the settings of the next start, unless its configuration file no longer loads. Only that file can be read
/// again, so flags and environment variables count as unchanged.
pub fn of_next_start(config: &Config) -> Option<Config> {
    match config.config_file.as_str() {
        "" => Some(config.clone()),
        path => reread(path).ok(),
    }
}

/// Returns whether the next start would have `--force-new-cluster`.
pub fn forces_next_start(config: &Config) -> bool {
    of_next_start(config).is_some_and(|next| next.force_new_cluster)
}

/// Loads the configuration from the arguments after the program name and from the environment. If they name a
/// configuration file, `read_file` is called to read it, and for the host name if `ETCD_NAME` is set.
pub fn load(
    words: &[String],
    variables: &Variables,
    read_file: &dyn Fn(&Path) -> io::Result<Vec<u8>>,
) -> Outcome {
    let mut config = Config::default();
    let mut read = match flags::read(words, &mut config) {
        Ok(read) => read,
        Err(flags::Stop::Help) => return Outcome::Help,
        Err(flags::Stop::Error(line, _)) => return Outcome::Usage(line),
    };
    let mut loaded = Loaded::new(config);
    if let Some((word, why)) = read.stray.take() {
        let message = format!("{} is not a valid flag", gotext::quote(&word));
        loaded.failure = Some(Failure::Invalid(with_advice(message, why)));
        return Outcome::Start(Box::new(loaded));
    }
    if loaded.config.show_version {
        let requested = requested_version(&loaded.config, &read, variables);
        return Outcome::Version(requested.unwrap_or_else(stamp::default_compat));
    }
    let from_variable = environment::get(variables, "ETCD_CONFIG_FILE").map_or("", environment::strip_quotes);
    let path = match loaded.config.config_file.as_str() {
        "" => from_variable.to_owned(),
        path => path.to_owned(),
    };
    let result = match path.as_str() {
        "" => loaded.read_words_and_variables(read, variables),
        path => {
            let from_flags = loaded.config.clone();
            loaded.read_path(path, read_file).map(|()| {
                let mut ignored = ignored::flags(&read, &from_flags, &loaded.config);
                ignored.extend(ignored::variables(
                    variables,
                    &host_name(variables, read_file),
                    &loaded.config,
                ));
                loaded.late.extend(ignored.iter().map(|ignored| ignored.notice(path)));
                loaded.config.ignored = ignored;

                // The flags have no effect, but etcd refuses those that it does not know.
                loaded.config.given_as_flags = read.given;
            })
        }
    };
    if !(loaded.from_file && result.is_err()) {
        loaded.late.extend(loaded.deprecations());
    }
    if loaded.config.compat_version == CompatVersion::V3_5 {
        for notices in [&mut loaded.early, &mut loaded.late] {
            notices.retain(|notice| notice.msg != removed::REPLACED_IN_3_6);
        }
    }
    if let Some(refusal) = super::encryption::refusal(&loaded.config, variables) {
        loaded.config.backup.refusal = Some(refusal);
    }
    loaded.failure = result.err();
    Outcome::Start(Box::new(loaded))
}

/// Returns the name of this machine if `ETCD_NAME` is set, and otherwise an empty string.
fn host_name(variables: &Variables, read_file: &dyn Fn(&Path) -> io::Result<Vec<u8>>) -> String {
    let bytes =
        environment::get(variables, "ETCD_NAME").and_then(|_| read_file(Path::new(HOST_NAME_FILE)).ok());
    String::from_utf8_lossy(&bytes.unwrap_or_default()).trim().to_owned()
}

/// Appends the advice to etcd's error message, separated by a semicolon.
pub(super) fn with_advice(message: String, advice: Option<String>) -> String {
    match advice {
        Some(advice) => format!("{message}; {advice}"),
        None => message,
    }
}

/// Returns the etcd release that `--compat-version` names, or else `ETCD_COMPAT_VERSION`.
fn requested_version(config: &Config, read: &flags::Read, variables: &Variables) -> Option<CompatVersion> {
    if read.given.contains("compat-version") {
        return Some(config.compat_version);
    }
    environment::get(variables, "ETCD_COMPAT_VERSION").and_then(|text| text.parse().ok())
}

impl Loaded {
    fn new(config: Config) -> Self {
        Self { config, early: Vec::new(), log: None, late: Vec::new(), failure: None, from_file: false }
    }

    fn read_words_and_variables(&mut self, words: flags::Read, variables: &Variables) -> Result<(), Failure> {
        let environment = environment::read(variables, &words.given, &mut self.config);
        self.early = environment.notices;
        if let Some(variable) = environment.conflict {
            return Err(Failure::Conflict(variable));
        }
        if let Some(message) = environment.error {
            return Err(Failure::Invalid(message));
        }
        self.config.given =
            words.given.iter().chain(&environment.given).map(|name| (*name).to_owned()).collect();
        self.config.given_as_flags.clone_from(&words.given);
        for (removed, value) in words.removed.iter().chain(&environment.removed) {
            let used_as = removed.apply(&mut self.config, value).map_err(Failure::Invalid)?;
            self.early.push(removed::notice(removed.name, &used_as));
        }
        self.raise_raft_timeouts();
        self.config.apply_cautious_defaults();
        let config = &mut self.config;
        if config.is_given("listen-client-urls") && !config.is_given("advertise-client-urls") {
            config.advertise_client_urls.clear();
        }
        let discovers = !config.discovery_srv.is_empty()
            || !config.discovery_srv_name.is_empty()
            || !config.discovery.endpoints.is_empty();
        if discovers && !config.is_given("initial-cluster") {
            config.initial_cluster.clear();
        }
        if config.discovery_fallback == "proxy" {
            return Err(RuleError::FallbackProxy.into());
        }
        self.check()
    }

    fn read_path(
        &mut self,
        path: &str,
        read_file: &dyn Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<(), Failure> {
        self.from_file = true;
        self.config = Config { config_file: path.to_owned(), ..Config::default() };
        let bytes = read_file(Path::new(path))
            .map_err(|error| Failure::Invalid(format!("open {path}: {}", types::os_reason(&error))))?;
        self.late = file::read(path, &bytes, &mut self.config)?;
        if self.config.cautious {
            // A key without a value counts as given but keeps the default, so read the file again over the new defaults.
            self.config = Config { config_file: path.to_owned(), cautious: true, ..Config::default() };
            self.config.apply_cautious_defaults();
            self.late = file::read(path, &bytes, &mut self.config)?;
        }
        self.config.quota_in_file = Some(self.config.quota_backend_bytes);
        self.check()?;
        self.late.push(
            Notice::info(
                "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided",
            )
            .field("path", path.to_owned()),
        );
        Ok(())
    }

    /// Applies the defaults and validation that are common to all sources of configuration.
    fn check(&mut self) -> Result<(), Failure> {
        if !self.config.is_given("snapshot-count") {
            self.config.snapshot_count = built_in_snapshot_count(self.config.compat_version);
        }
        if self.config.warning_unary_request_duration.is_zero() {
            self.config.warning_unary_request_duration = GoDuration::from_millis(300);
        }
        match log_settings(&self.config) {
            Ok(settings) => self.log = Some(settings),
            Err(LogError::Rule(error)) => return Err(error.into()),
            Err(LogError::Level(error)) => return Err(Failure::Panic(format!("panic: {error}"))),
        }
        self.late.extend(rotation_warnings(&self.config));
        self.late.extend(cautious::notice(&self.config));
        validate(&self.config, &mut self.late)
    }

    fn raise_raft_timeouts(&mut self) {
        let least = GoDuration::from_secs(5);
        let (read, write) = (&mut self.config.raft_read_timeout, &mut self.config.raft_write_timeout);
        for (name, value) in [("raft-read-timeout", read), ("raft-write-timeout", write)] {
            if *value < least {
                *value = least;
                self.early.push(Notice::info(format!("{name} increased to minimum value: {least}")));
            }
        }
    }

    fn deprecations(&self) -> Vec<Notice> {
        let texts = [
            ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
            (
                "v2-deprecation",
                "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.",
            ),
        ];
        if self.log.is_none() {
            return Vec::new();
        }
        let given = texts.into_iter().filter(|(name, _)| self.config.is_given(name));
        given.map(|(_, text)| Notice::warn(text)).collect()
    }
}
