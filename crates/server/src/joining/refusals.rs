//! The errors with which a start reports that the member was not admitted.

use datadir::admission::Notice;

/// Other members run on data that this member does not share, for example after it was restored without them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{notice}")]
pub struct StillRunning {
    pub(crate) notice: Notice,
}

/// The data directory belongs to another member that is running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{notice}")]
pub struct DirectoryInUse {
    pub(crate) notice: Notice,
}

/// The cluster is running without this member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{notice}")]
pub struct ClusterNotLost {
    pub(crate) notice: Notice,
}
