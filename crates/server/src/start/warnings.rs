//! Startup warnings about problems that do not prevent the member from running.
//!
//! **Source**: etcd `server/etcdserver/bootstrap.go`, `client/pkg/fileutil`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use gotext::{quote, size};

use crate::config::Config;
use crate::log;

/// A larger `--max-request-bytes` causes a warning.
const RECOMMENDED_REQUEST_BYTES: u64 = 10 << 20;
/// The recommended directory mode, which gives only the owner access.
const PRIVATE: u32 = 0o700;

/// Warns about risky settings and about directories that other users can access.
pub fn warn_of_settings(config: &Config) {
    let bytes = config.max_request_bytes;
    if bytes > RECOMMENDED_REQUEST_BYTES {
        log::warn!(
            "exceeded recommended request limit",
            "max-request-bytes" => bytes,
            "max-request-size" => size(bytes),
            "recommended-request-bytes" => RECOMMENDED_REQUEST_BYTES,
            "recommended-request-size" => size(RECOMMENDED_REQUEST_BYTES)
        );
    }
    let data = Path::new(&config.data_dir);
    for dir in [data.to_owned(), data.join("member"), data.join("member").join("snap"), config.wal_path()] {
        if let Some(text) = permission_fault(&dir) {
            log::warn!("check file permission", "error" => text);
        }
    }
    if let Some(parent) = parent_with_database(data) {
        log::warn!("the parent of the data directory holds another database; if keys are missing, check --data-dir",
            "data-dir" => &config.data_dir, "other-data-dir" => parent.display().to_string());
    }
    if !matches!(config.metrics.as_str(), "basic" | "extensive") {
        log::warn!("unknown value of --metrics; using basic", "metrics" => &config.metrics);
    }
}

/// Many guides keep the data in `/var/lib/etcd`, while the packaged service uses a subdirectory of it.
fn parent_with_database(data_dir: &Path) -> Option<&Path> {
    data_dir.parent().filter(|parent| *parent != Path::new("") && parent.join("member/snap/db").is_file())
}

fn permission_fault(dir: &Path) -> Option<String> {
    let metadata = std::fs::metadata(dir).ok()?;
    let mode = metadata.permissions().mode() & 0o777;
    if mode == PRIVATE {
        return None;
    }
    Some(format!(
        "directory {} exist, but the permission is {}. The recommended permission is {} to prevent possible \
         unprivileged access to the data",
        quote(&*dir.to_string_lossy()),
        quote(mode_text(if metadata.is_dir() { 'd' } else { '-' }, mode)),
        quote(mode_text('-', PRIVATE)),
    ))
}

/// Formats a file mode like `ls -l`.
fn mode_text(kind: char, mode: u32) -> String {
    let letter = |bit: u32| if mode >> bit & 1 == 1 { ['x', 'w', 'r'][bit as usize % 3] } else { '-' };
    std::iter::once(kind).chain((0..9).rev().map(letter)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_others_may_read_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let set = |mode| std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(mode)).unwrap();
        set(0o700);
        assert_eq!(permission_fault(dir.path()), None);
        assert_eq!(permission_fault(&dir.path().join("none")), None);
        set(0o755);
        let want = format!(
            "directory \"{}\" exist, but the permission is \"drwxr-xr-x\". The recommended permission is \
             \"-rwx------\" to prevent possible unprivileged access to the data",
            dir.path().display()
        );
        assert_eq!(permission_fault(dir.path()), Some(want));
    }

    #[test]
    fn a_database_in_the_parent_directory_is_found() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("member/snap")).unwrap();
        assert_eq!(parent_with_database(&dir.path().join("default")), None);

        std::fs::write(dir.path().join("member/snap/db"), "").unwrap();
        for name in ["default", "default.etcd/"] {
            assert_eq!(parent_with_database(&dir.path().join(name)), Some(dir.path()));
        }
        assert_eq!(parent_with_database(dir.path()), None);
    }
}
