//! Reads TLS files, and explains why one cannot be read.

use std::fs;
use std::io;

use keyfile::Text;

use crate::certificate::Certificate;
use crate::{platform, text};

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
        io::ErrorKind::PermissionDenied => platform::explain_denial(path),
        _ => text::reason(error),
    }
}

pub(crate) fn content<T>(text: impl Into<String>) -> Result<T, FileError> {
    Err(FileError::Content(text.into()))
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
