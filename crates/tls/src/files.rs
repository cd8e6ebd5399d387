//! Reads TLS files, and explains why one cannot be read.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use keyfile::Text;

use crate::certificate::Certificate;
use crate::text;

/// The reason why a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The file does not exist.
    #[error("open {path}: no such file or directory")]
    Missing { path: String },
    /// The file cannot be read.
    #[error("open {path}: {reason}")]
    Read {
        path: String,
        /// The operating system's error, with details if permission was denied.
        reason: String,
    },
    /// A certificate, key or CA file has invalid content. The text starts with Go's error message.
    #[error("{0}")]
    Content(String),
}

pub(crate) fn read(path: &str) -> Result<Vec<u8>, FileError> {
    fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => FileError::Missing { path: path.to_owned() },
        _ => FileError::Read { path: path.to_owned(), reason: unreadable(path, &error) },
    })
}

/// Explains why a file could not be read.
pub fn unreadable(path: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => denied(path),
        _ => text::reason(error),
    }
}

pub(crate) fn content<T>(text: impl Into<String>) -> Result<T, FileError> {
    Err(FileError::Content(text.into()))
}

/// Explains a permission error by naming the file's owner and mode, and the user that this process runs as.
fn denied(path: &str) -> String {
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

/// Returns the common name of the first certificate in a file, or an empty string if it has none.
///
/// # Errors
/// Fails if the file cannot be read or contains no certificate.
pub fn common_name(path: &str) -> Result<String, FileError> {
    certificate_of_file(path).map(|certificate| certificate.common_name)
}

/// Reads the first certificate of a file.
pub(crate) fn certificate_of_file(path: &str) -> Result<Certificate, FileError> {
    let text = Text::read(&read(path)?);
    let Some(block) = text.blocks.iter().find(|block| block.is_certificate()) else {
        return content(format!(
            "tls: failed to find any PEM data in certificate input: {path}: {}",
            text.lacks()
        ));
    };
    match Certificate::of_block(block) {
        Ok(certificate) => Ok(certificate),
        Err(error) => content(format!("{path}: {}", error.reason())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
