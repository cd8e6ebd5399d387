//! Where in the history a step of a deletion has happened.

use std::cmp::Reverse;

use crate::Revisions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Position {
    Revision(i64),
    /// The Raft index of a request that only a WAL shows. Its revision is unknown.
    WalIndex(u64),
}

/// Orders the positions of all sources in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence {
    /// For a WAL's request, the last revision of the unknown period that includes it.
    pub(crate) revision: i64,
    /// 0 for a revision.
    pub(crate) wal_index: u64,
}

/// Orders deleted keys as candidates of an election that the oldest key wins. The last winner comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seniority {
    /// A key that has outlived an older one has succeeded it.
    pub(crate) deleted: Reverse<Sequence>,
    pub(crate) created: Sequence,
}

impl Position {
    /// The inverse of [`Self::number`].
    pub(crate) fn of(number: i64) -> Self {
        match Revisions::only(number).wal_indexes() {
            Some(indexes) => Self::WalIndex(indexes.first as u64),
            None => Self::Revision(number),
        }
    }

    /// Returns what stands for it in a journal, and in [`Revisions`].
    pub fn number(self) -> i64 {
        match self {
            Self::Revision(revision) => revision,
            Self::WalIndex(index) => Revisions::at_wal_index(index),
        }
    }
}
