//! What a [`crate::Consensus`] starts from, and its errors.

use types::raft::{ConfState, Entry, HardState};
use types::{Level, LogPosition};

use crate::log_lines::LogLine;

/// The Raft settings of this member.
#[derive(Clone)]
pub struct Config {
    /// The ID of this member. Must not be 0.
    pub id: u64,
    /// The election timeout in ticks. For a value of n, the actual timeout is drawn at random from n..2n.
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    /// Enables pre-vote: a member checks that it could win an election before it starts one.
    pub pre_vote: bool,
    /// Makes the leader step down if it does not hear from a quorum.
    pub check_quorum: bool,
    /// The approximate limit on payload bytes per message. A message can always carry one entry.
    pub max_size_per_msg: u64,
    /// The maximum number of unacknowledged append messages per peer.
    pub max_inflight: usize,
    /// The index of the last applied entry. It is clamped to lie between the snapshot index and the commit index.
    /// Committed entries after it are returned to the caller to be applied. [`LogState::conf_state`] must be the
    /// configuration at this index.
    pub applied: u64,
    /// Receives the `raft` crate's messages for the server log.
    pub log: Option<LogLine>,
    /// The minimum level of the messages passed to `log`.
    pub log_level: Level,
}

impl Config {
    pub fn new(id: u64) -> Self {
        Self {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            max_inflight: 512,
            applied: 0,
            log: None,
            log_level: Level::Info,
        }
    }
}

/// The persisted Raft state to start from. A member that joins an existing cluster uses [`Default`].
#[derive(Clone, Debug, Default)]
pub struct LogState {
    /// The entries after the snapshot, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The term, vote and commit index.
    pub hard_state: HardState,
    /// The configuration at `Config::applied`, or at the snapshot if that is later.
    pub conf_state: ConfState,
    /// The position of the snapshot, after which the Raft log starts.
    pub snapshot: LogPosition,
}

impl LogState {
    /// Checks that the Raft log is complete, and returns the hard state to start with.
    pub(crate) fn checked_hard_state(&self) -> Result<HardState, Error> {
        let mut last = self.snapshot.index;
        for entry in &self.entries {
            if entry.index != last + 1 {
                return Err(Error::Hole { index: entry.index, last });
            }
            last = entry.index;
        }

        // The stored commit index can be lower than the snapshot's after a crash, because a change of only the commit
        // index is written without fsync.
        let commit = self.hard_state.commit.max(self.snapshot.index);
        if commit > last {
            return Err(Error::CommitBehindLog { commit, last });
        }

        let term = self.hard_state.term.max(self.snapshot.term);
        Ok(HardState { term, commit, vote: self.hard_state.vote })
    }
}

/// The persisted state is invalid, or a configuration change cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is a gap between two entries, or between the snapshot and the first entry.
    #[error("raft: entry {index} follows entry {last}: the Raft log has a gap")]
    Hole {
        /// The index of the entry after the gap.
        index: u64,
        /// The last index before the gap.
        last: u64,
    },
    /// The commit index in the hard state is greater than the last index of the Raft log.
    #[error(
        "raft: commit index {commit} is greater than the last Raft log index {last}: the WAL is damaged or was truncated"
    )]
    CommitBehindLog {
        commit: u64,
        /// The last index of the Raft log.
        last: u64,
    },
    /// An error from the `raft` crate.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
}

/// The reason why a proposal was dropped. The caller may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("etcdserver: no leader")]
    NoLeader,
    /// A leadership transfer is in progress.
    #[error("raft: proposal dropped during a leadership transfer")]
    Transferring,
    /// This member is still the leader, but it was removed from the cluster.
    #[error("raft: proposal dropped because this member was removed from the cluster")]
    Removed,
}
