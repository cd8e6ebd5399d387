//! The errors with which a start reports that the member was not admitted.

use datadir::admission::Notice;
use types::MemberId;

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

/// The other members were restored from a backup, but this one was not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{data_dir} holds the data from before the other members were restored from a backup. Keep a copy of it if it may contain the newest \
     data. Then restore this member from the same backup, or replace it: etcdctl member remove {member}, empty the directory, etcdctl \
     member add, start with --initial-cluster-state=existing"
)]
pub struct NotRestored {
    pub data_dir: String,
    pub member: MemberId,
}
