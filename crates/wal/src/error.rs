//! The errors of the WAL. Their messages are written for operators.

use std::io;
use std::path::{Path, PathBuf};

use types::LogPosition;

use crate::format::ScanError;

/// The reason why a WAL operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error("wal: cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed, such as "write" or "sync".
        action: &'static str,
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// There is no segment in the directory.
    #[error("wal: no segment in {}", dir.display())]
    NoSegments {
        /// The WAL directory.
        dir: PathBuf,
    },
    /// A WAL cannot be created because one already exists.
    #[error("wal: {} already contains a WAL", dir.display())]
    Exists {
        /// The WAL directory.
        dir: PathBuf,
    },
    /// No segment starts at or before the requested index.
    #[error("wal: file not found which matches the snapshot index '{index}' in {}", dir.display())]
    NoSegmentFor {
        /// The WAL directory.
        dir: PathBuf,
        /// The index of the requested snapshot.
        index: u64,
    },
    /// There is a gap in the sequence of segments.
    #[error("wal: segment {missing} is missing in {}", dir.display())]
    MissingSegment {
        /// The WAL directory.
        dir: PathBuf,
        /// The sequence number of the missing segment.
        missing: u64,
    },
    /// Another process holds the lock on a segment.
    #[error("wal: {} is locked by another process", path.display())]
    Locked {
        /// The path of the segment.
        path: PathBuf,
    },
    /// A segment is corrupt.
    #[error("wal: {}: damaged at byte {offset}: {source}: restore the member from a peer or a snapshot", path.display())]
    Damaged {
        /// The path of the segment.
        path: PathBuf,
        /// The offset of the first invalid frame.
        offset: u64,
        /// The reason why that frame is invalid.
        source: Damage,
    },
    /// The WAL has a snapshot record with the requested index but a different term.
    #[error("wal: snapshot mismatch: wanted index {} of term {}, the WAL has term {found}", wanted.index, wanted.term)]
    SnapshotMismatch {
        /// The requested snapshot.
        wanted: LogPosition,
        /// The term in the WAL's snapshot record.
        found: u64,
    },
    /// The WAL has no record of the requested snapshot.
    #[error("wal: snapshot not found: no snapshot record with index {} and term {}", wanted.index, wanted.term)]
    SnapshotNotFound {
        /// The requested snapshot.
        wanted: LogPosition,
    },
    /// A snapshot record has no `ConfState`, which is required except at index 0.
    #[error("wal: the snapshot record at index {index} has no cluster configuration (ConfState)")]
    MissingConfState {
        /// The index of the snapshot.
        index: u64,
    },
    /// An earlier write or fsync failed, so the contents of the disk are unknown.
    #[error("wal: cannot write to {} because an earlier write or fsync failed", dir.display())]
    Poisoned {
        /// The WAL directory.
        dir: PathBuf,
    },
}

impl Error {
    /// Returns whether records are invalid or missing, as opposed to a failed system call or a locked file.
    pub fn is_damage(&self) -> bool {
        if let Self::Io { action: "read", source, .. } = self {
            return env::is_media_error(source);
        }

        matches!(
            self,
            Self::Damaged { .. }
                | Self::MissingSegment { .. }
                | Self::NoSegmentFor { .. }
                | Self::SnapshotMismatch { .. }
                | Self::SnapshotNotFound { .. }
        )
    }
}

/// The reason why a frame or record is invalid.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// The frame, checksum or record envelope is invalid.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The payload cannot be decoded as the record's type.
    #[error("cannot decode the record's payload: {0}")]
    Payload(#[from] crate::format::DecodeError),
    /// The metadata differs from that of an earlier segment.
    #[error("conflicting metadata found")]
    Metadata,
    /// There is a gap between an entry and the previous one.
    #[error("slice bounds out of range: entry {index} follows entry {last}")]
    Hole {
        /// The index of the entry.
        index: u64,
        /// The index of the previous entry.
        last: u64,
    },
}

pub(crate) trait Context<T> {
    /// Adds the failed operation and its path to an I/O error.
    fn context(self, action: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::Io { action, path: path.to_owned(), source })
    }
}
