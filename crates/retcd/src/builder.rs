//! Builds the configuration of an [`EmbeddedMember`].
//!
//! Every method sets a server flag through the table that parses the command line, so both accept the same values.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use crate::config::{built_in_snapshot_count, table};
use crate::{Config, EmbeddedMember, Error, Url};

/// Whether a member frees space automatically when its database nears the quota. See `--space-recovery`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpaceRecovery {
    /// Like `On`, but only shrinks the file while any member of the cluster runs upstream etcd.
    #[default]
    Auto,
    /// Compacts the history that the retention has released, shrinks the database file and disarms the NOSPACE alarm.
    On,
    /// Leaves all of that to the operator, as etcd does.
    Off,
}

/// The settings of a member. The defaults are those of the `etcd` binary.
///
/// Create it with [`EmbeddedMember::builder`], or from a [`Config`]. [`MemberBuilder::start`] reports invalid settings.
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct MemberBuilder {
    config: Config,
    first_error: Option<String>,
}

impl From<Config> for MemberBuilder {
    fn from(config: Config) -> Self {
        Self { config, first_error: None }
    }
}

impl MemberBuilder {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let builder = Self::from(Config::default());
        match data_dir.to_str() {
            Some(path) => builder.flag("data-dir", path),
            None => builder.fail(format!("the data directory's name is not UTF-8: {}", data_dir.display())),
        }
    }

    /// Sets the member's name, which must be unique in its cluster. The default is `default`.
    pub fn name(self, name: &str) -> Self {
        self.flag("name", name)
    }

    /// Listens for clients on `url`, and advertises it. The default is `http://localhost:2379`.
    ///
    /// Port 0 selects a free port, which only [`EmbeddedMember::client_urls`] reports.
    pub fn client_url(self, url: Url) -> Self {
        self.client_urls(url.clone(), url)
    }

    /// Listens for clients on one URL, such as `http://0.0.0.0:2379`, and advertises another.
    pub fn client_urls(self, listen: Url, advertise: Url) -> Self {
        self.flag("listen-client-urls", listen).flag("advertise-client-urls", advertise)
    }

    /// Listens for other members on `url`, and advertises it. The default is `http://localhost:2380`.
    ///
    /// Port 0 selects a free port that other members cannot find, so it suits only a single member.
    pub fn peer_url(self, url: Url) -> Self {
        self.peer_urls(url.clone(), url)
    }

    /// Listens for other members on one URL, and advertises another.
    pub fn peer_urls(self, listen: Url, advertise: Url) -> Self {
        self.flag("listen-peer-urls", listen).flag("initial-advertise-peer-urls", advertise)
    }

    /// Lists the names and peer URLs of all members of a new cluster. By default, this member is the only one.
    pub fn initial_cluster(self, members: impl IntoIterator<Item = (impl Display, Url)>) -> Self {
        let entries: Vec<_> = members.into_iter().map(|(name, url)| format!("{name}={url}")).collect();
        self.flag("initial-cluster", entries.join(","))
    }

    /// Sets the interval between a leader's heartbeats. The default is 100 ms.
    pub fn heartbeat_interval(self, interval: Duration) -> Self {
        self.flag("heartbeat-interval", interval.as_millis())
    }

    /// Sets the election timeout, which must be at least five heartbeat intervals. The default is 1 s.
    pub fn election_timeout(self, timeout: Duration) -> Self {
        self.flag("election-timeout", timeout.as_millis())
    }

    /// Sets the database size at which the member refuses writes. The default is 2 GiB.
    pub fn quota_bytes(self, bytes: u64) -> Self {
        self.flag("quota-backend-bytes", bytes)
    }

    /// Sets the memory from which the member sizes its buffers. The default is the limit of the whole process.
    pub fn memory_limit_bytes(self, bytes: u64) -> Self {
        self.flag("memory-limit", bytes)
    }

    /// Sets whether the member frees space automatically. The default is [`SpaceRecovery::Auto`].
    pub fn space_recovery(self, mode: SpaceRecovery) -> Self {
        let value = match mode {
            SpaceRecovery::Auto => "auto",
            SpaceRecovery::On => "on",
            SpaceRecovery::Off => "off",
        };
        self.flag("space-recovery", value)
    }

    /// Sets whether the member quarantines and repairs itself if its data is damaged. The default is `true`.
    pub fn self_repair(self, is_enabled: bool) -> Self {
        self.flag("self-repair", if is_enabled { "on" } else { "off" })
    }

    /// Sets a server flag by its name without leading dashes, as in `flag("max-txn-ops", 256)`. To let a cluster of
    /// version 3.5 rise directly to 3.7, set `compat-version` this way.
    ///
    /// The flags that apply to a whole process are refused: `config-file`, `version`, and those of the server log.
    pub fn flag(mut self, name: &str, value: impl Display) -> Self {
        let Some(setting) = table::flag(name) else {
            return self.fail(format!("unknown flag {name:?}"));
        };
        if matches!(name, "config-file" | "version" | "logger" | "enable-log-rotation")
            || name.starts_with("log-")
        {
            return self.fail(format!("--{name} does not apply to an embedded member"));
        }

        let value = value.to_string();
        if let Err(reason) = setting.set(&mut self.config, &value) {
            return self.fail(format!("cannot set --{name} to {value:?}: {reason}"));
        }
        self.config.given.insert(name.to_owned());
        self
    }

    /// Starts the member, and returns once it serves clients. That needs a quorum, so start the members of a cluster
    /// concurrently.
    ///
    /// Dropping the future cancels the start, and blocks until the member has released its ports and files. A step that
    /// ends by itself, such as loading the database or a request to a peer, is finished first.
    pub async fn start(self) -> Result<EmbeddedMember, Error> {
        EmbeddedMember::start(self.into_config()?).await
    }

    pub(crate) fn small_footprint(mut self) -> Self {
        self.config.small_footprint = true;
        self
    }

    fn into_config(self) -> Result<Config, Error> {
        if let Some(error) = self.first_error {
            return Err(Error::Config(error));
        }

        // Derive defaults as the command line does, but keep the fields that a `Config` has changed directly.
        let defaults = Config::default();
        let mut config = self.config;
        if !config.is_given("initial-cluster") && config.initial_cluster == defaults.initial_cluster {
            let uses_discovery = !config.discovery_srv.is_empty() || !config.discovery.endpoints.is_empty();
            config.initial_cluster =
                if uses_discovery { String::new() } else { config.initial_cluster_from_name(&config.name) };
        }

        if config.is_given("listen-client-urls")
            && !config.is_given("advertise-client-urls")
            && config.advertise_client_urls == defaults.advertise_client_urls
        {
            config.advertise_client_urls.clear();
        }
        if !config.is_given("snapshot-count") && config.snapshot_count == defaults.snapshot_count {
            config.snapshot_count = built_in_snapshot_count(config.compat_version);
        }
        config.apply_cautious_defaults();

        config.validate().map_err(|failure| Error::Config(failure.to_string()))?;
        Ok(config)
    }

    fn fail(mut self, error: String) -> Self {
        self.first_error.get_or_insert(error);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_derived_as_on_the_command_line() {
        let with = |name, value| MemberBuilder::new(Path::new("data")).flag(name, value).into_config();
        assert_eq!(with("compat-version", "3.5").unwrap().snapshot_count, 100_000);
        assert_eq!(with("cautious", "true").unwrap().self_repair, "off");

        let error = with("listen-client-urls", "http://127.0.0.1:0").err().unwrap();
        assert!(error.to_string().contains("--advertise-client-urls"), "{error}");
    }
}
