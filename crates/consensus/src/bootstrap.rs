//! The initial Raft state of a new cluster.
//!
//! Every member of a new cluster builds the same Raft log: one committed configuration change of term 1 per member, in
//! ascending order of member ID. The first election is for term 2.
//!
//! **Source**: etcd raft `bootstrap.go`.

use bytes::Bytes;
use types::LogPosition;
use types::raft::{ConfState, Entry, EntryKind, HardState};

use crate::LogState;

/// Builds the Raft log of a new cluster. Each member is given as its ID and an encoded `raftpb.ConfChange`.
///
/// The caller must write the entries and the hard state to the WAL before it starts Raft with them.
pub fn bootstrap(members: impl IntoIterator<Item = (u64, Bytes)>) -> LogState {
    let mut members: Vec<_> = members.into_iter().collect();
    members.sort_by_key(|(id, _)| *id);

    let entries: Vec<_> = members
        .iter()
        .zip(1..)
        .map(|((_, change), index)| Entry {
            index,
            term: 1,
            kind: EntryKind::ConfChange,
            data: change.clone(),
        })
        .collect();

    LogState {
        hard_state: HardState { term: 1, vote: 0, commit: entries.len() as u64 },
        conf_state: ConfState::new(members.iter().map(|(id, _)| *id).collect(), Vec::new()),
        snapshot: LogPosition::default(),
        entries,
    }
}
