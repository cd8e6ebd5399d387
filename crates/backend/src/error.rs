//! The errors of the backend.

use std::io;
use std::path::PathBuf;

use bolt::format::PageError;
use types::ParseRevisionError;

/// The reason why a backend operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is corrupt, or an I/O operation on it failed.
    #[error("backend: {}", types::error_chain(.0))]
    Bolt(#[from] bolt::Error),
    /// The file could not be opened.
    #[error("backend: {}", types::error_chain(.0))]
    Open(#[from] bolt::OpenError),
    /// The `key` bucket contains a key that is not a revision.
    #[error("backend: bucket \"key\": {0}")]
    RecordKey(#[source] ParseRevisionError),
    /// The `key` bucket contains a nested bucket.
    #[error("backend: bucket \"key\" holds a nested bucket where a record is expected")]
    NestedBucket,
    /// The value of a known key is not in the format that etcd writes.
    #[error("backend: bucket {bucket:?}: key {key:?} has a malformed value of {len} bytes")]
    MalformedValue {
        /// Name of the bucket.
        bucket: &'static str,
        /// The key whose value is malformed.
        key: String,
        /// Length of the value.
        len: usize,
    },
    /// A file system operation outside bolt failed, such as a rename or a directory fsync.
    #[error("backend: cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Replacing the database file failed earlier, so it is unknown which file a restart would find.
    #[error(
        "backend: replacing the database file failed earlier, so its state is unknown; restart the member"
    )]
    Failed,
    /// The changes were not committed, because the WAL does not have their entries yet.
    #[error("backend: cannot commit entry {index}, which is not durable in the WAL")]
    AheadOfWal {
        /// The index of the last entry in the commit.
        index: u64,
    },
}

impl Error {
    /// Returns the page and its fault if the operation failed because a page is damaged.
    pub fn damaged_page(&self) -> Option<&PageError> {
        match self {
            Self::Bolt(bolt::Error::Corrupt(page))
            | Self::Open(bolt::OpenError::Corrupt { source: page, .. }) => Some(page),
            _ => None,
        }
    }
}
