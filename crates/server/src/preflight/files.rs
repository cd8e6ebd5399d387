//! Checks that the member's files exist, and that this user may write them. Nothing is opened for writing.

use std::path::Path;

use env::real::RealDisk;
use rustix::fs::{Access, access};
use scratch::Space;

use super::{Report, Stop};
use crate::config::Config;
use crate::log;

/// Fails unless the settings name the directories of a member that has run before.
pub(super) fn require_member(config: &Config) -> Result<(), Stop> {
    let (database, wal_dir) = (config.backend_path(), config.wal_path());
    let reason = match (wal::exists(&RealDisk, &wal_dir)?, database.try_exists().unwrap_or(true)) {
        (true, true) => return Ok(()),
        (true, false) => format!("{} does not exist: check --data-dir", database.display()),
        (false, true) => format!("{} holds no WAL: check --wal-dir", wal_dir.display()),
        (false, false) => format!(
            "{} holds no member, so retcd would start without your data: check --data-dir, or use --pid",
            config.data_dir
        ),
    };
    Err(Stop::Blocked(reason))
}

/// etcd ignores these records. It would serve a quarantined member's data, and vote although entries are lost.
pub(super) fn check_fault_records(config: &Config, report: &mut Report) {
    let records = ["quarantine", "lost-entries"].map(|name| config.member_dir().join(name));
    for record in records {
        match record.try_exists() {
            Ok(false) => {}
            Ok(true) => report.block(format!(
                "{} records that this member's data cannot be trusted, which etcd would ignore. Keep retcd on it, and run `etcdctl doctor`",
                record.display()
            )),
            Err(error) => {
                report.block(format!("cannot look for {}: {}", record.display(), types::os_reason(&error)));
            }
        }
    }
}

pub(super) fn check_permissions(config: &Config, report: &mut Report) {
    let wal_dir = config.wal_path();
    let segments = wal::segments(&RealDisk, &wal_dir).unwrap_or_default();
    let mut paths = vec![
        config.data_dir.clone().into(),
        config.member_dir(),
        config.snap_dir(),
        config.backend_path(),
        wal_dir.clone(),
    ];
    paths.extend(segments.iter().map(|segment| wal_dir.join(segment.file_name())));
    for path in paths {
        check_writable(&path, report);
    }

    let is_file = |output: &&String| {
        !["default", "stderr", "stdout", "systemd/journal"].contains(&output.as_str())
            && !output.starts_with("/dev/")
    };
    for output in config.log.outputs.iter().filter(is_file) {
        match log::output_path(output) {
            Ok(path) if Path::new(&path).is_dir() => {
                report.block(format!("--log-outputs must name a file, but {path} is a directory"))
            }
            Ok(path) => check_writable(Path::new(&path), report),
            Err(reason) => report.block(format!("invalid --log-outputs: {reason}")),
        }
    }
}

/// Copies the certificates that `--auto-tls` and `--peer-auto-tls` have generated, because a start reuses them.
pub(super) fn copy_generated_certificates(config: &Config, space: &Space) -> Result<(), Stop> {
    for (dir, tls) in [("fixtures/client", &config.client_tls), ("fixtures/peer", &config.peer_tls)] {
        let (source, target) = (Path::new(&config.data_dir).join(dir), space.dir().join(dir));
        for name in ["cert.pem", "key.pem"] {
            if tls.auto_tls && source.join(name).try_exists().unwrap_or(true) {
                std::fs::create_dir_all(&target)?;
                space.copy(&source.join(name), &target.join(name), u64::MAX)?;
            }
        }
    }
    Ok(())
}

/// Checks that a file can be written or, if it does not exist, created.
pub(super) fn check_writable(path: &Path, report: &mut Report) {
    let existing = if path.exists() { path.to_owned() } else { env::Disk::parent_of(&RealDisk, path) };
    // With a dot at its end, the path must be a directory that the user may search.
    let checked = if existing == path { existing.clone() } else { existing.join(".") };
    if let Err(error) = access(&checked, Access::WRITE_OK) {
        report.block(format!(
            "user {} cannot write to {}: {}. Check its owner and mode, and run preflight as the member's user",
            rustix::process::getuid().as_raw(),
            existing.display(),
            types::os_reason(&error.into())
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_record_that_cannot_be_looked_up_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().display().to_string(), ..Config::default() };
        std::fs::create_dir(config.member_dir()).unwrap();
        std::os::unix::fs::symlink("quarantine", config.member_dir().join("quarantine")).unwrap();

        let mut report = Report::default();
        check_fault_records(&config, &mut report);
        assert_eq!(report.exit_status(), 1);
    }
}
