//! Tells the operator what to do if a member cannot start because its database or WAL is damaged.
//!
//! The advice is a log record of its own, so that the error keeps etcd's text.

use super::StartError;
use super::run_error::RunError;
use crate::bootstrap::Error as BootstrapError;
use crate::config::Config;
use crate::log;

/// Logs the ways to recover, if `error` means that the member's files are damaged.
pub fn advise(config: &Config, error: &RunError) {
    if matches!(error, RunError::Start(StartError::Bootstrap(error)) if is_damage(error)) {
        log::warn!(
            "the member's files are damaged or incomplete; keep them. If the other members have a quorum, replace \
             this member. Otherwise restore a backup with `etcdutl backup restore` or `etcdutl snapshot restore`. If \
             there is no recent backup, `etcdutl salvage DATA-DIR --data-dir NEW` creates a new member from what is \
             still readable",
            "data-dir" => &config.data_dir
        );
    }
}

/// Returns `false` for errors that are cured without touching the data, such as a full disk or a locked file.
pub(super) fn is_damage(error: &BootstrapError) -> bool {
    use apply::restore::RestoreError;
    match error {
        BootstrapError::Wal(error) => error.is_damage(),
        BootstrapError::Backend(error)
        | BootstrapError::Store(mvcc::ReadError::Backend(error))
        | BootstrapError::Restore(RestoreError::Backend(error)) => is_damaged_database(error),
        BootstrapError::Store(_)
        | BootstrapError::Restore(_)
        | BootstrapError::Metadata { .. }
        | BootstrapError::ConfChange { .. }
        | BootstrapError::BackendMissing { .. }
        | BootstrapError::BackendBehind { .. }
        | BootstrapError::EntriesLost { .. }
        | BootstrapError::LogBehind { .. } => true,
        _ => false,
    }
}

fn is_damaged_database(error: &backend::Error) -> bool {
    use bolt::OpenError::{Corrupt, Invalid, Truncated};
    matches!(
        error,
        backend::Error::Open(Corrupt { .. } | Invalid { .. } | Truncated { .. })
            | backend::Error::Bolt(bolt::Error::Corrupt(_))
            | backend::Error::RecordKey(_)
            | backend::Error::NestedBucket
            | backend::Error::MalformedValue { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damage_gets_the_advice() {
        let open = |error| BootstrapError::Backend(backend::Error::Open(error));
        assert!(is_damage(&open(bolt::OpenError::Truncated { path: "db".into(), bytes: 1, needed: 2 })));
        assert!(is_damage(&wal::Error::MissingSegment { dir: "wal".into(), missing: 1 }.into()));
        assert!(!is_damage(&open(bolt::OpenError::LockTimeout { path: "db".into() })));
        assert!(!is_damage(&wal::Error::Locked { path: "wal".into() }.into()));
    }
}
