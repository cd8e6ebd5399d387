//! Compares a replay with the revisions that the live member recorded in the chunk headers. They differ if the member's
//! database was changed outside the Raft log, and no full backup holds that change.
//!
//! A result that can be neither confirmed nor refuted is reported as not verified. It may well be right, because a
//! client that forgot its credentials leaves the same trace.

use std::path::Path;

use crate::ReplayError;
use crate::layout::LogName;

/// The first chunk after which a replay did not have the member's revision.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the member had revision {recorded} at index {index}, but the replay has revision {replayed}. The member's database \
     was probably changed outside the Raft log, for example by etcdutl auth disable. The last verified point is \
     --to-revision={confirmed}. If the cluster is still running, run etcdctl backup now"
)]
pub struct Mismatch {
    pub(crate) object: LogName,
    index: u64,
    recorded: i64,
    replayed: i64,
    /// The last revision at which they agreed.
    pub confirmed: i64,
}

impl Mismatch {
    pub(crate) fn into_error(self, file: &Path) -> ReplayError {
        ReplayError::RevisionMismatch { path: file.to_owned(), mismatch: self }
    }
}

pub(crate) struct RevisionCheck {
    confirmed: i64,
    /// The last entry after which the revisions were compared.
    pub compared_index: u64,
    pub mismatch: Option<Mismatch>,
}

impl RevisionCheck {
    /// Starts at the revision of a full backup.
    pub fn new(revision: i64) -> Self {
        Self { confirmed: revision, compared_index: 0, mismatch: None }
    }

    /// Compares the revisions after entry `index`. An agreement cancels an earlier mismatch, because a damaged member may
    /// have recorded wrong revisions until another one took over.
    pub fn compare(&mut self, object: LogName, index: u64, recorded: i64, replayed: i64) {
        if recorded == replayed {
            *self = Self::new(recorded);
        } else {
            self.mismatch.get_or_insert(Mismatch {
                object,
                index,
                recorded,
                replayed,
                confirmed: self.confirmed,
            });
        }
        self.compared_index = index;
    }
}
