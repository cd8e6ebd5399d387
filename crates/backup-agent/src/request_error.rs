//! Why a backup RPC or a verification has failed. The client or the backup status gets the message.

use std::io;
use std::path::PathBuf;

use backup::PlanError;
use backup::chunk::ChunkError;
use backup::keys::KeyMismatch;
use backup::layout::{FullName, MarkName, Name};
use backup::observer::UNVERIFIED;
use backup::proof::Unproven;
use backup::records::RecordError;
use backup::restore::RestoreError;
use backup::store::StoreError;
use backup::timeline::ChoiceError;
use gotext::size;
use tokio::task::JoinError;

use crate::destination::DestinationError;
use crate::full_backup::FullBackupError;

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    // The member cannot do the work now.
    #[error(
        "this member has not attached to a timeline of the archive yet; check etcdctl backup status and try again"
    )]
    NotAttached,
    /// The error that the backup status already shows.
    #[error("{0}")]
    BackupFailing(String),
    #[error(
        "this member is busy with another restore from the archive; try again later, or use another member"
    )]
    Busy,
    #[error(
        "the restore needs {} of free disk space on this member, but only {} is available; run etcdutl backup on another \
         machine instead",
        size(*needed_bytes), size(*free_bytes)
    )]
    NoSpace { needed_bytes: u64, free_bytes: u64 },
    #[error(transparent)]
    Encryption(#[from] KeyMismatch),
    #[error(transparent)]
    NoMemory(io::Error),
    #[error("mkdir {}: {}", path.display(), types::os_reason(source))]
    CreateDirectory { path: PathBuf, source: io::Error },
    #[error("the client has disconnected")]
    Disconnected,
    #[error("internal error in the backup: {0}")]
    Panic(#[from] JoinError),

    // Marks. The Kubernetes operator matches two of these: see `operator/src/member_texts.rs`.
    #[error(
        "{0:?}: a mark name must consist of 1 to 100 letters, digits, dots, dashes and underscores, and must not start with a dot"
    )]
    InvalidMarkName(String),
    #[error("there is no mark {0:?}")]
    NoMark(String),
    #[error("a mark named {0} already exists")]
    MarkExists(MarkName),
    #[error("this member is too busy to create a mark; try again")]
    TooBusyToMark,
    #[error("{url} did not respond in time, so nobody knows whether {object} was created")]
    MarkTimeout { url: String, object: Name },

    // The archive cannot supply the requested point.
    #[error("the archive does not yet have all changes up to the requested point")]
    NotArchivedYet,
    #[error(
        "the archive is too large for a member to find that point; use etcdutl backup restore, or etcdctl backup undo --archive"
    )]
    ArchiveTooLarge,
    #[error(transparent)]
    Unproven(#[from] Box<Unproven>),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Choice(#[from] ChoiceError),

    // What a verification can find.
    #[error("the archive has no full backup yet")]
    NoFullBackup,
    #[error("{object}: {reason}")]
    Damaged { object: String, reason: String },
    #[error("log entries after revision {0} are missing")]
    EntriesMissing(i64),
    #[error("{UNVERIFIED}. Run etcdctl backup now")]
    Unverified,
    #[error("{0} differs from the result of replaying the archived log")]
    Differs(FullName),

    // A lower layer has failed.
    #[error("{object}: {source}")]
    Chunk { object: Name, source: ChunkError },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Destination(#[from] DestinationError),
    #[error(transparent)]
    FullBackup(#[from] FullBackupError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error(transparent)]
    Keys(#[from] mvcc::ReadError),
    #[error(transparent)]
    Decode(Box<dyn std::error::Error + Send + Sync>),
}
