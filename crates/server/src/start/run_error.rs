//! The error of a whole start, from validating the configuration to serving clients.

use super::{StartError, ending};
use crate::config::RuleError;
use crate::config::startup::DataDirError;
use crate::joining::auto_join;
use crate::joining::discovery::names::NamesError;
use crate::security::SecurityError;

/// The message that etcd logs for every failure of v3 discovery, whatever the cause.
pub const TOKEN_USED: &str = "failed to bootstrap; discovery token was already used";

/// The reason why a member failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration is invalid.
    #[error(transparent)]
    Settings(#[from] RuleError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory belongs to a v2 proxy, which is no longer supported.
    #[error("v2 http proxy has already been deprecated in 3.6")]
    ProxyData,
    /// Bootstrapping the member failed.
    #[error(transparent)]
    Start(#[from] StartError),
    /// An address could not be bound.
    #[error("listen {network} {address}: bind: {}", types::os_reason(source))]
    Listen {
        /// `tcp` or `unix`.
        network: &'static str,
        /// The address that could not be bound.
        address: String,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The limit on open file descriptors is too low.
    #[error("file descriptor limit of etcd process is too low; please set higher")]
    Descriptors {
        /// The current limit.
        limit: u64,
        /// The number of descriptors that the member reserves for itself. The limit must be higher.
        recommended: u64,
    },
    /// TLS could not be set up.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// DNS SRV discovery did not yield the initial members.
    #[error(transparent)]
    Names(#[from] NamesError),
    /// Joining a cluster with `--join` failed.
    #[error(transparent)]
    Join(#[from] auto_join::Error),
    /// The backup settings are invalid.
    #[error(transparent)]
    Backup(#[from] backup_agent::SettingsError),
    /// The same address is configured for both gRPC and HTTP clients.
    #[error("cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {0}")]
    SameUrl(String),
    /// The member had to stop, or a setting has an invalid value.
    #[error("{0}")]
    Fatal(String),
}

impl RunError {
    /// Returns the message of the log record that reports this error.
    pub fn record(&self) -> &'static str {
        match self {
            Self::Join(_) => "failed to join the cluster",
            Self::Backup(_) => "invalid backup settings",
            _ if !ending::etcd_refuses_too(self) => "refused to start",
            Self::Security(error) => error.record(),
            Self::Start(StartError::Discovery(_)) => TOKEN_USED,
            _ => "discovery failed",
        }
    }
}
