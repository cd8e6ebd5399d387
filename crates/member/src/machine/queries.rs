//! What a driver can read from the [`Machine`].

use std::time::Duration;

use types::{ConfState, LogPosition, MemberId};

use super::{Machine, duration_of};
use crate::{Bug, Leadership, Progress, membership_check};

impl Machine {
    /// Returns the ID of this member.
    pub fn id(&self) -> MemberId {
        self.id
    }

    pub fn progress(&self) -> Progress {
        let log = (self.consensus.first_index(), self.consensus.last_index());
        Progress { commit: self.consensus.hard_state().commit, applied: self.applied, log }
    }

    /// Returns the size in memory of the entries that are not applied yet. It takes time linear in their number. Entries
    /// that are applied but not durable do not count, because [`super::Settings::max_unsynced_bytes`] limits them.
    pub fn unapplied_bytes(&self) -> u64 {
        self.window.bytes_after(self.applied)
    }

    /// Returns whether entries are being written to the WAL or applied. That work ends without any further message.
    pub fn has_local_work(&self) -> bool {
        self.pending_persist.is_some() || self.applied < self.consensus.hard_state().commit
    }

    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Returns the current term. It can be ahead of [`Machine::leadership`], which only [`Machine::actions`] updates.
    pub fn term(&self) -> u64 {
        self.consensus.hard_state().term
    }

    /// Returns the value for [`crate::RaftStatus::early_term`].
    pub fn early_term(&self) -> u64 {
        self.consensus.early_term()
    }

    /// See [`consensus::Consensus::abstains_through`].
    pub fn abstains_through(&self) -> Option<u64> {
        self.consensus.abstains_through()
    }

    /// See [`consensus::Consensus::loss_shown_by`].
    pub fn loss_shown_by(&self) -> Option<MemberId> {
        self.consensus.loss_shown_by().map(MemberId)
    }

    /// Returns the Raft configuration.
    pub fn conf_state(&self) -> ConfState {
        self.consensus.conf_state().clone()
    }

    /// Returns `false` if Raft's voters differ from the stored ones because a snapshot disagreed with its own database.
    /// `stored` is the state machine's current membership. Nothing is compared while the state machine may be changing
    /// it, so both sides are as of the same index. Call this directly after [`Machine::actions`].
    ///
    /// # Panics
    /// Panics on any other difference, because a minority could then commit writes.
    pub fn check_membership(&self, stored: &ConfState) -> bool {
        let is_changing = self.applied < self.base_index || self.consensus.has_unapplied_conf_change();
        is_changing || membership_check::compare(&self.base_conf_state, self.consensus.conf_state(), stored)
    }

    /// Returns the other voters, with the best next leader first. The list is empty unless this member has been the
    /// leader for two ticks, in which it learns about them.
    pub fn successors(&self) -> Vec<MemberId> {
        self.placement.successors(&self.consensus).iter().map(|successor| MemberId(successor.id)).collect()
    }

    /// Returns all other voters and learners in the configuration.
    pub fn peers(&self) -> impl Iterator<Item = MemberId> {
        let conf = self.consensus.conf_state();
        let all =
            conf.voters.iter().chain(&conf.learners).chain(&conf.voters_outgoing).chain(&conf.learners_next);
        all.map(|member| MemberId(*member)).filter(|member| *member != self.id)
    }

    /// Returns whether the configuration contains any other member.
    pub fn has_peers(&self) -> bool {
        self.peers().next().is_some()
    }

    /// Returns the index up to which committed entries are durable in the local WAL.
    pub(crate) fn durable_index(&self) -> u64 {
        match self.planted.get() {
            Some(Bug::DatabaseAheadOfWal) => self.consensus.hard_state().commit,
            _ => self.consensus.durable_index(),
        }
    }

    /// Returns the size of the committed entries that are not yet durable in the local WAL.
    pub fn unsynced_bytes(&self) -> u64 {
        self.consensus.unsynced_bytes()
    }

    /// Returns whether the WAL has stalled, and this member cannot apply further entries until it resumes. Requests
    /// should then fail at once, so that clients use another member.
    pub fn is_blocked_by_wal(&self) -> bool {
        self.consensus.is_blocked_by_wal()
    }

    /// Returns whether this member is still the leader although the quorum has left its stalled WAL behind.
    pub fn has_stalled(&self) -> bool {
        self.consensus.has_stalled()
    }

    /// Returns whether this member has stopped sending or answering heartbeats, because its WAL is stalled.
    pub fn is_silent(&self) -> bool {
        self.consensus.is_silent()
    }

    /// Returns the age of the oldest WAL write that is not durable yet. `heartbeat` is the length of a tick.
    pub fn pending_write_age(&self, heartbeat: Duration) -> Option<Duration> {
        // The first tick can come immediately after the write.
        self.consensus.pending_write_ticks().map(|ticks| duration_of(ticks.saturating_sub(1), heartbeat))
    }

    /// Returns the detailed Raft status. On the leader, it includes the progress of each peer.
    pub fn status(&self) -> consensus::Status {
        self.consensus.status()
    }

    /// Returns the index and term of the entry at `index`, if it is in memory.
    pub fn position_of(&self, index: u64) -> Option<LogPosition> {
        self.consensus.term(index).map(|term| LogPosition { index, term })
    }
}
