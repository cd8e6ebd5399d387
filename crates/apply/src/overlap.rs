//! Follows the membership through the entries that a received database has beyond its Raft snapshot.
//!
//! etcd does not flush a commit index that no entry follows. After a kill, an etcd leader therefore sends a snapshot that is
//! older than its database, until it commits another entry. It may need the receiver for that.
//!
//! Raft continues from the snapshot, so it delivers these entries again. They change no data. Raft must still learn their
//! membership changes, and before cluster version 3.6, they are needed to correct the members in the database.

use prost::Message;
use proto::raftpb::{self, ConfChangeType};
use types::{Entry, EntryKind, LogPosition, MemberId, Snapshot};

use crate::restore::{self, RestoreError};
use crate::{Applied, Applier, FatalApplyError, FollowUp};

/// How far Raft has got from a snapshot towards the last entry of the database.
pub(crate) struct Overlap {
    snapshot: Snapshot,
    /// The entries after the snapshot that concern the membership.
    entries: Vec<Entry>,
    position: LogPosition,
}

impl Applier {
    /// Returns the position of the last entry or snapshot that Raft has delivered, while that is before
    /// [`position`](Self::position).
    pub fn position_behind_database(&self) -> Option<LogPosition> {
        self.overlap.as_ref().map(|overlap| overlap.position)
    }

    /// Loads the membership for a Raft log that continues after `snapshot`. The database may have later entries.
    ///
    /// # Errors
    /// Fails if the membership cannot be read.
    pub fn continue_after(&mut self, snapshot: &Snapshot) -> Result<(), RestoreError> {
        self.advance(Overlap { snapshot: snapshot.clone(), entries: Vec::new(), position: snapshot.position })
    }

    /// Skips the next entry of `overlap`.
    pub(crate) fn skip(&mut self, mut overlap: Overlap, entry: &Entry) -> Result<Applied, FatalApplyError> {
        let undecodable = |source| FatalApplyError::Undecodable { index: entry.index, source };

        overlap.position = LogPosition { index: entry.index, term: entry.term };
        if concerns_members(entry) {
            overlap.entries.push(entry.clone());
        } else if entry.index < self.position.index {
            self.overlap = Some(overlap);
            return Ok(Applied::nothing());
        }
        self.advance(overlap).map_err(|error| undecodable(error.into()))?;

        if entry.kind == EntryKind::Normal {
            return Ok(Applied::nothing());
        }
        let change =
            raftpb::ConfChange::decode(entry.data.clone()).map_err(|error| undecodable(error.into()))?;
        Ok(Applied::follow_up(FollowUp::ConfChange { change: self.outcome_of(change) }))
    }

    /// Sets the membership to that at the position of `overlap`. Corrections are stored only at the last entry of the
    /// database, because an earlier one could undo a later entry.
    fn advance(&mut self, overlap: Overlap) -> Result<(), RestoreError> {
        let Overlap { snapshot, entries, position } = &overlap;
        assert!(position.index <= self.position.index, "the database lacks entry {}", position.index);

        let old = self.shared.cluster();
        let is_complete = position.index == self.position.index;
        let new = if is_complete {
            restore::correct_members(&self.backend, snapshot, entries)?;
            restore::cluster(&self.backend.view(), old.id(), old.max_learners(), &snapshot.data)?
        } else {
            restore::cluster_after(&self.backend.view(), old.id(), old.max_learners(), snapshot, entries)?
        };

        self.shared.change_cluster(|cluster| *cluster = new);
        self.overlap = (!is_complete).then_some(overlap);
        Ok(())
    }

    /// Returns the change that gives a member the role in Raft that it has in the membership. The entry itself does not say
    /// whether `change` was accepted.
    fn outcome_of(&self, mut change: raftpb::ConfChange) -> raftpb::ConfChange {
        if change.r#type() != ConfChangeType::ConfChangeUpdateNode {
            change.set_type(match self.shared.cluster().member(MemberId(change.node_id())) {
                None => ConfChangeType::ConfChangeRemoveNode,
                Some(member) if member.is_learner => ConfChangeType::ConfChangeAddLearnerNode,
                Some(_) => ConfChangeType::ConfChangeAddNode,
            });
        }
        change
    }
}

fn concerns_members(entry: &Entry) -> bool {
    let request = || membership::decode_outline(&entry.data).ok().flatten();
    entry.kind != EntryKind::Normal
        || request().is_some_and(|request| {
            request.cluster_member_attr_set.is_some() || request.cluster_version_set.is_some()
        })
}
