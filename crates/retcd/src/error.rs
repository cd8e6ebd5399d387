//! The error of starting an [`EmbeddedMember`](crate::EmbeddedMember) or a [`TestCluster`](crate::TestCluster).

use crate::StartError;

/// The reason why a member did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid. Nothing was written to the data directory.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The member was removed from its cluster, so its data directory cannot be used again.
    #[error("{}", crate::REMOVED)]
    Removed,
    /// The member failed while starting, for example because its port is in use.
    #[error(transparent)]
    Start(StartError),
    /// A thread, a free port or a temporary directory was not available.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Fatal(reason) if reason == crate::REMOVED => Self::Removed,
            other => Self::Start(other),
        }
    }
}
