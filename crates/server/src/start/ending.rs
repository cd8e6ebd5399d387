//! Decides whether the error that stops a member is logged at level `fatal`.
//!
//! Start scripts written for etcd, such as Bitnami's, delete the data directory when they see a `fatal` record or
//! `discovery failed`. An error with which etcd would have run must therefore produce neither. This module lists the
//! errors that stop etcd too. Every other error, including any that is added later, is logged at level `error`.
//!
//! Add an error here only if etcd fails in every case that produces it.

use auth::tokens::KeyError;
use backend::schema::VersionError;
use types::CompatVersion;
use wal::Damage;
use wal::format::ScanError;

use super::StartError;
use super::run_error::RunError;
use crate::bootstrap::Error as BootstrapError;
use crate::config::startup::DataDirError;
use crate::security::SecurityError;

/// Whether etcd refuses to start for the same reason.
pub fn etcd_refuses_too(error: &RunError) -> bool {
    match error {
        RunError::DataDir(DataDirError::List { .. } | DataDirError::Both)
        | RunError::ProxyData
        | RunError::Listen { .. }
        | RunError::Descriptors { .. }
        | RunError::Names(_)
        | RunError::SameUrl(_) => true,
        RunError::Security(error) => is_etcd_security_error(error),
        RunError::Start(StartError::Bootstrap(error)) => is_etcd_bootstrap_error(error),
        RunError::Start(
            StartError::Join(_)
            | StartError::AlreadyBootstrapped(_)
            | StartError::Discovery(_)
            | StartError::Incompatible
            | StartError::Corrupt(_),
        ) => true,
        RunError::Fatal(reason) => {
            const SETTINGS: [&str; 2] = ["error parsing CompactionRetention", "auth: invalid auth options"];
            SETTINGS.iter().any(|start| reason.starts_with(start)) || etcd_stops_too(reason)
        }
        _ => false,
    }
}

/// Whether etcd would also stop for this reason while running. That is the case if an operation on the WAL or the
/// database failed.
pub fn etcd_stops_too(reason: &str) -> bool {
    ["wal: cannot ", "snap: cannot ", "backend: cannot ", "backend: database file: cannot "]
        .iter()
        .any(|start| reason.starts_with(start))
}

/// Whether etcd would also fail to set up TLS for this reason. Returns `false` for keys and certificates that only
/// retcd's TLS library rejects.
pub fn is_etcd_tls_error(reason: &str) -> bool {
    const STARTS: [&str; 9] = [
        "open ",
        "cannot listen on TLS for ",
        "KeyFile and CertFile must both be present",
        "ClientKeyFile and ClientCertFile must both be present",
        "AllowedCNs and AllowedHostnames are mutually exclusive",
        "tls: failed to find any PEM data",
        "tls: failed to find certificate PEM data",
        "tls: found a certificate rather than a key",
        "tls: private key does not match public key",
    ];
    const UNREADABLE_KEYS: [&str; 3] =
        ["is encrypted with a passphrase", "is in OpenSSH format", "contains invalid key data"];
    STARTS.iter().any(|start| reason.starts_with(start))
        || reason.starts_with("tls: failed to parse private key")
            && UNREADABLE_KEYS.iter().any(|text| reason.contains(text))
}

fn is_etcd_security_error(error: &SecurityError) -> bool {
    match error {
        SecurityError::Suite(tls::SuiteError::Unknown(_))
        | SecurityError::ClientUrl(_)
        | SecurityError::MetricsUrl
        | SecurityError::PeerUrl(_)
        | SecurityError::SelfSigned { .. } => true,
        SecurityError::Peer(error) | SecurityError::Client(error) => is_etcd_tls_error(&error.to_string()),
        _ => false,
    }
}

fn is_etcd_bootstrap_error(error: &BootstrapError) -> bool {
    // List only the errors that etcd logs at level `fatal`. That excludes a database that is missing, outdated or
    // cannot be opened, for which etcd uses level `panic`.
    //
    // A version error counts only if the data are newer than every release that retcd can emulate. For older data,
    // the cause is a wrong `--compat-version`, and etcd has no such flag.
    let newest = CompatVersion::default().cluster_version();
    match error {
        BootstrapError::Io { .. }
        | BootstrapError::Snap(_)
        | BootstrapError::InitialCluster(_)
        | BootstrapError::Join { .. }
        | BootstrapError::Bootstrap(_)
        | BootstrapError::OtherNames { .. }
        | BootstrapError::TokenKey(KeyError::Missing | KeyError::Mismatch | KeyError::Pem { .. })
        | BootstrapError::TooManyLearners(_) => true,
        BootstrapError::ServerTooOld { cluster: version, .. }
        | BootstrapError::StorageVersion(VersionError::Unsupported(version)) => *version > newest,
        BootstrapError::Wal(error) => matches!(
            error,
            wal::Error::Io { .. }
                | wal::Error::Locked { .. }
                | wal::Error::NoSegmentFor { .. }
                | wal::Error::MissingSegment { .. }
                | wal::Error::SnapshotMismatch { .. }
                | wal::Error::Damaged {
                    source: Damage::Metadata
                        | Damage::Hole { .. }
                        | Damage::Scan(ScanError::Checksum { .. } | ScanError::Torn),
                    ..
                }
        ),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::driver::Fatal;

    fn reason_of(error: impl std::error::Error + 'static) -> String {
        let fatal = Fatal::default();
        fatal.fail(&error);
        fatal.reason().unwrap()
    }

    #[test]
    fn disk_failures_are_fatal_and_unknown_reasons_are_not() {
        let (action, source) = ("sync", || io::Error::from_raw_os_error(5));
        for reason in [
            reason_of(wal::Error::Io { action, path: "wal".into(), source: source() }),
            reason_of(backend::Error::Io { action, path: "db".into(), source: source() }),
            reason_of(backend::Error::Bolt(bolt::Error::Io { action, source: source() })),
        ] {
            assert!(etcd_stops_too(&reason), "{reason}");
        }
        let added_later = RunError::Fatal("a check that etcd does not have".to_owned());
        assert!(!etcd_refuses_too(&added_later));
        assert_eq!(added_later.record(), "refused to start");
    }
}
