//! The `reason-code` in the last log record of a failed start. Scripts match on the codes, so they must not change.

use std::error::Error;
use std::io;

use datadir::admission::Reason;

use super::run_error::RunError;
use super::{Running, StartError, damage};
use crate::bootstrap::Error as BootstrapError;

/// The code for settings with which no member can start.
pub const INVALID_SETTINGS: &str = "invalid-settings";
const OTHER: &str = "other";

/// Why a member did not start. The code is not a method of [`RunError`], because it can depend on the member's state,
/// and the variants of that type are part of the Rust API.
#[derive(Debug)]
pub struct FailedStart {
    /// The failure, as `retcd::start` reports it.
    pub error: Box<RunError>,
    /// The `reason-code`.
    pub code: &'static str,
}

impl<E: Into<RunError>> From<E> for FailedStart {
    fn from(error: E) -> Self {
        let error = error.into();
        Self { code: code(&error), error: Box::new(error) }
    }
}

impl FailedStart {
    /// Describes a failure after the member's threads have started.
    pub(crate) fn of_running(error: RunError, running: &Running) -> Self {
        let code = match running.fatal.code() {
            Some(code) => code,
            // Only the next start finds out whether a repair is possible.
            None if !running.node.backend().damage().is_empty() => "damage-found",
            None if matches!(error, RunError::Fatal(_)) => OTHER,
            None => code(&error),
        };
        Self { error: Box::new(error), code }
    }
}

fn code(error: &RunError) -> &'static str {
    let causes = std::iter::successors(Some(error as &dyn Error), |cause| (*cause).source());
    let kind = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind).last();

    match error {
        RunError::Listen { .. } => "listen-failed",
        RunError::Security(_) => "tls",
        _ if matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)) => "disk-full",
        _ if matches!(kind, Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)) => {
            "permission-denied"
        }
        RunError::Settings(_) | RunError::Backup(_) | RunError::SameUrl(_) | RunError::Fatal(_) => {
            INVALID_SETTINGS
        }
        RunError::DataDir(_) | RunError::ProxyData => "unusable-directory",
        RunError::Descriptors { .. } => OTHER,
        RunError::Names(_) | RunError::Join(_) => "join-failed",
        RunError::Start(error) => code_of_start(error),
    }
}

fn code_of_start(error: &StartError) -> &'static str {
    match error {
        StartError::Bootstrap(error) => code_of_bootstrap(error),
        StartError::PeerUrl(_) => INVALID_SETTINGS,
        StartError::Join(_) | StartError::Discovery(_) => "join-failed",
        StartError::AlreadyBootstrapped(_) | StartError::Emptied(_) => Reason::Emptied.code(),
        StartError::OldCluster(_) | StartError::Incompatible => "incompatible-version",
        StartError::Corrupt(_) => "corruption-check",
        StartError::StillRunning(refusal) => refusal.notice.reason.code(),
        StartError::Taken(refusal) => refusal.notice.reason.code(),
        StartError::NotLost(refusal) => refusal.notice.reason.code(),
        StartError::Thread(_) | StartError::Cancelled => OTHER,
    }
}

fn code_of_bootstrap(error: &BootstrapError) -> &'static str {
    match error {
        _ if damage::is_damage(error) => "damaged",
        BootstrapError::ServerTooOld { .. } | BootstrapError::StorageVersion(_) => "incompatible-version",
        BootstrapError::Join { .. } | BootstrapError::TooManyLearners(_) => "join-failed",
        BootstrapError::InitialCluster(_)
        | BootstrapError::Bootstrap(_)
        | BootstrapError::OtherNames { .. }
        | BootstrapError::TokenKey(_) => INVALID_SETTINGS,
        BootstrapError::Io { .. }
        | BootstrapError::OldWal { .. }
        | BootstrapError::Wal(_)
        | BootstrapError::Backend(_) => "unusable-directory",
        _ => OTHER,
    }
}
