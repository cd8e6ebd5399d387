//! Applying committed entries ahead of the local WAL.
//!
//! A committed entry is durable on a quorum, so this member may apply it before its own fsync completes
//! ([`Consensus::set_max_unsynced_bytes`]). These invariants keep that safe:
//! - Votes and acknowledgements of entries still wait for the fsync, so commitment means what it means in Raft.
//!   [`crate::receipts`] lists the messages that do not wait.
//! - Nothing that is derived from an entry after [`Consensus::durable_index`] may be written to disk. A crash then loses
//!   the entry together with its effects, and the member receives it again.
//! - A configuration change is applied only when it is durable locally. So is every entry after a snapshot from the
//!   leader, until that snapshot is durable.
//! - The same holds for all entries until the member has made one entry durable since it started. Otherwise a member
//!   that was restored from a backup could become known to its peers while its WAL still looks unused.
//! - The `raft` crate is never told an applied index above its persisted index, so unsynced entries stay in memory.
//! - When the committed but unsynced entries reach the limit, no more entries are applied ahead, and a follower with a
//!   stalled WAL accepts no more entries. The quorum does not depend on that follower, because it has committed those
//!   entries without it.

use raft::eraftpb::{self, MessageType};
use types::raft::{Entry, EntryKind};

use super::{Bug, Consensus};
use crate::receipts;

impl Consensus {
    /// Sets how far the local WAL may lag behind the quorum, in bytes of committed entries, while this member keeps
    /// applying entries. With 0, which is the default, entries are applied and messages are sent only after the local
    /// fsync, and a follower accepts as many entries as the leader sends.
    pub fn set_max_unsynced_bytes(&mut self, bytes: u64) {
        self.max_unsynced_bytes = bytes;
    }

    /// Returns the size of the committed entries that are not yet durable in the local WAL.
    pub fn unsynced_bytes(&self) -> u64 {
        self.unsynced.committed_bytes(self.node.commit())
    }

    pub(super) fn is_at_unsynced_limit(&self) -> bool {
        self.max_unsynced_bytes > 0 && self.unsynced_bytes() >= self.max_unsynced_bytes
    }

    /// Returns whether this follower drops the entries of appends. While its WAL completes writes, it takes the leader's
    /// whole window beyond the limit. Otherwise a follower that is catching up would need most entries several times.
    fn drops_entries(&self) -> bool {
        let window_bytes = self.max_size_per_msg.saturating_mul(self.max_inflight as u64);
        self.is_at_unsynced_limit()
            && (!self.wal.health().is_sound()
                || self.unsynced_bytes() - self.max_unsynced_bytes >= window_bytes)
    }

    /// Returns whether the local WAL has been stalled for an election timeout, and this member cannot apply the
    /// entries that the quorum commits until it resumes.
    pub fn is_blocked_by_wal(&self) -> bool {
        self.wal.health().is_blocked()
    }

    /// Returns the index up to which the entries are committed and would be in the local WAL after a crash.
    pub fn durable_index(&self) -> u64 {
        self.committed_in_store().min(self.unsynced.untouched_until())
    }

    /// Returns the index up to which the committed entries have been part of a [`Ready`].
    fn committed_in_store(&self) -> u64 {
        if self.node.has_unstored_snapshot() {
            return self.handed_out;
        }
        self.node.commit().min(self.node.first_unstored_index() - 1)
    }

    /// Returns the committed entries that may be applied although they are not yet durable in the local WAL. They follow
    /// the entries of all earlier [`Ready`]s, and later `Ready`s omit them. Call this when there is no `Ready` left.
    pub fn take_committed_ahead(&mut self) -> Vec<Entry> {
        let indexes = self.handed_out + 1..=self.committed_in_store();
        if indexes.is_empty()
            || self.max_unsynced_bytes == 0
            || self.unsynced.synced_term() == 0
            || self.unsynced.has_snapshot()
            || self.is_at_unsynced_limit()
        {
            return Vec::new();
        }

        let is_normal = |entry: &&Entry| entry.kind == EntryKind::Normal;
        let entries: Vec<_> =
            indexes.map_while(|index| self.entry(index).filter(is_normal).cloned()).collect();
        self.hand_out(&entries);
        entries
    }

    /// Steps an append on a member that applies ahead of its WAL, and sends a receipt if the leader may need one.
    pub(super) fn step_append(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        let last_index = self.last_index();
        let last_term = self.node.last_term();
        self.throttle.observe(&message, last_index);
        if self.drops_entries() {
            // The leader sends these entries again after a later append has been rejected.
            message.entries = Default::default();
        }
        receipts::skip_committed(&mut message, self.node.commit());

        self.node.step(message)?;
        if self.last_index() == last_index && self.node.last_term() == last_term {
            return Ok(());
        }

        self.unsynced.count_append();
        // A new leader waits for the first acknowledgement of its term. Later it waits only when its window is full.
        let is_awaited = self.unsynced.synced_term() != self.node.term()
            || !self.wal.health().is_sound()
            || self.unsynced.appends() >= self.max_inflight / 2;
        if is_awaited && self.wants_entries() {
            receipts::queue(&mut self.node);
        }
        Ok(())
    }

    /// Returns whether this follower asks for entries beyond the leader's flow control. Uncommitted entries count too, so
    /// that its memory stays bounded when all disks stall.
    fn wants_entries(&self) -> bool {
        self.unsynced.bytes() < self.max_unsynced_bytes
    }

    /// Moves the messages that need not wait for the pending WAL writes from `held` to `now`.
    pub(super) fn send_before_fsync(
        &mut self,
        held: &mut Vec<eraftpb::Message>,
        now: &mut Vec<eraftpb::Message>,
    ) {
        // Usually there are only acknowledgements, and nothing has to move.
        if !held.iter().any(|message| self.may_skip_fsync(message)) {
            return;
        }

        for mut message in std::mem::take(held) {
            if !self.may_skip_fsync(&message) {
                held.push(message);
                continue;
            }

            if message.msg_type == MessageType::MsgHeartbeatResponse {
                self.throttle.count_response();
                if self.wants_entries() {
                    receipts::fill_in(&self.node, &mut message);
                }
            }
            now.push(message);
        }
    }

    /// Returns whether a follower may send this message before its pending WAL writes are durable.
    fn may_skip_fsync(&self, message: &eraftpb::Message) -> bool {
        match message.msg_type {
            MessageType::MsgReadIndex => true,
            MessageType::MsgHeartbeatResponse => !self.is_silent() && self.throttle.admits_response(),
            // A rejection makes the leader send entries again at once, and shows it that this follower is active.
            MessageType::MsgAppendResponse if message.reject => !self.drops_entries() && !self.is_silent(),
            MessageType::MsgAppendResponse => self.injected.is(Bug::EarlyAcknowledgements),
            _ => false,
        }
    }
}
