//! File metadata, permissions and the system's CAs on Linux and macOS.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

pub(crate) const SYSTEM_FILES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
pub(crate) const SYSTEM_DIRS: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// File metadata that changes whenever the file is modified or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    device: u64,
    inode: u64,
    len: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileVersion {
    pub(crate) fn of(meta: &Metadata) -> Self {
        Self {
            device: meta.dev(),
            inode: meta.ino(),
            len: meta.len(),
            modified: (meta.mtime(), meta.mtime_nsec()),
            changed: (meta.ctime(), meta.ctime_nsec()),
        }
    }
}

pub(crate) fn create_private_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates a file with these permissions, or empties an existing one.
pub(crate) fn create_file(path: &Path, mode: u32) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(mode).open(path)
}

/// Explains a permission error by naming the file's owner and mode, and the user that this process runs as.
pub(crate) fn explain_denial(path: &str) -> String {
    let process_user = user(rustix::process::geteuid().as_raw());
    match fs::metadata(path) {
        Ok(meta) => format!(
            "permission denied: the file belongs to {} with mode {:04o}, and this process runs as {process_user}",
            user(meta.uid()),
            meta.mode() & 0o7777
        ),
        Err(_) => {
            format!(
                "permission denied: this process runs as {process_user}, which cannot access a parent directory"
            )
        }
    }
}

/// Formats a user as `name (id)`, or as `user id` if `/etc/passwd` has no entry for it.
fn user(id: u32) -> String {
    let list = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let named = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then(|| format!("{name} ({id})"))
    };
    list.lines().find_map(named).unwrap_or_else(|| format!("user {id}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unreadable;

    #[test]
    fn permission_errors_name_the_user() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.key");
        fs::write(&file, "").unwrap();
        let process_user = user(rustix::process::geteuid().as_raw());
        let refused = io::Error::from(io::ErrorKind::PermissionDenied);
        let text = unreadable(&file.to_string_lossy(), &refused);
        assert!(
            text.starts_with(&format!("permission denied: the file belongs to {process_user} with mode 0")),
            "{text}"
        );
        let text = unreadable("/nowhere/at/all", &refused);
        assert!(text.contains("cannot access a parent directory"), "{text}");
        assert_eq!((user(0), user(4_000_000_000)), ("root (0)".to_owned(), "user 4000000000".to_owned()));
    }
}
