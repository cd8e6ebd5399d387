//! Proposing entries on the leader, and forwarding them from a follower.

use std::convert::Infallible;

use bytes::Bytes;
use proto::raftpb;
use raft::eraftpb::{self, MessageType};
use types::raft::{Entry, EntryKind};

use super::Consensus;
use crate::config::ProposeError;
use crate::convert::{entry_to_crate, message_from_crate};
use crate::ready::Role;

impl Consensus {
    /// Proposes a payload. The proposal may be lost; it has succeeded only when it is returned as a committed entry.
    pub fn propose(&mut self, data: Bytes) -> Result<(), ProposeError> {
        self.propose_entries(vec![proposal(EntryKind::Normal, data)])
    }

    /// Proposes several payloads in order, using few messages. Either all of them are accepted or none.
    pub fn propose_batch(&mut self, payloads: impl IntoIterator<Item = Bytes>) -> Result<(), ProposeError> {
        // The leader turns each proposal message into one append message per follower. Split the payloads into
        // batches, so that those append messages stay within the size limit.
        let limit = self.max_size_per_msg;
        in_batches(limit, EntryKind::Normal, payloads, |entries| self.propose_entries(entries))
    }

    /// Builds the messages that forward payloads to the leader. Call this only on a follower that knows the leader.
    ///
    /// This is faster than [`Consensus::propose`], whose messages on a follower wait for any pending WAL fsync. That
    /// wait is needed only for messages that acknowledge entries or grant votes, so the returned messages can be sent
    /// at once.
    pub fn forward(
        &self,
        kind: EntryKind,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Vec<raftpb::Message> {
        let from = self.node.id();
        let to = self.node.leader();

        let mut messages = Vec::new();
        let Ok(()) = in_batches(self.max_size_per_msg, kind, payloads, |entries| {
            let msg_type = MessageType::MsgPropose;
            let message =
                eraftpb::Message { msg_type, from, to, entries: entries.into(), ..Default::default() };
            messages.push(message_from_crate(message));
            Ok::<_, Infallible>(())
        });
        messages
    }

    /// Proposes a configuration change, given as an encoded `raftpb.ConfChange`. If another change is still pending,
    /// Raft replaces the new change with an empty entry.
    pub fn propose_conf_change(&mut self, change: Bytes) -> Result<(), ProposeError> {
        self.propose_entries(vec![proposal(EntryKind::ConfChange, change)])
    }

    fn propose_entries(&mut self, entries: Vec<eraftpb::Entry>) -> Result<(), ProposeError> {
        let message = eraftpb::Message {
            msg_type: MessageType::MsgPropose,
            from: self.node.id(),
            entries: entries.into(),
            ..Default::default()
        };
        let result = self.step_proposal(message);
        self.after_input();

        result.map_err(|_| match self.node.role() {
            Role::Leader if self.is_transferring_leadership() => ProposeError::Transferring,
            Role::Leader => ProposeError::Removed,
            _ => ProposeError::NoLeader,
        })
    }

    pub(super) fn step_proposal(&mut self, message: eraftpb::Message) -> raft::Result<()> {
        let is_change = |entry: &eraftpb::Entry| entry.entry_type == eraftpb::EntryType::EntryConfChange;
        if self.is_removed_leader() && message.entries.iter().any(is_change) {
            return Err(raft::Error::ProposalDropped);
        }
        self.node.step_proposal(message)
    }
}

/// Converts payloads to entries and passes them to `take` in batches of at most `limit` bytes. A batch always holds at
/// least one entry.
fn in_batches<E>(
    limit: u64,
    kind: EntryKind,
    payloads: impl IntoIterator<Item = Bytes>,
    mut take: impl FnMut(Vec<eraftpb::Entry>) -> Result<(), E>,
) -> Result<(), E> {
    let payloads = payloads.into_iter();
    let mut entries = Vec::with_capacity(payloads.size_hint().0);
    let mut size = 0;

    for data in payloads {
        if size + data.len() as u64 > limit && !entries.is_empty() {
            take(std::mem::take(&mut entries))?;
            size = 0;
        }
        size += data.len() as u64;
        entries.push(proposal(kind, data));
    }

    if entries.is_empty() { Ok(()) } else { take(entries) }
}

fn proposal(kind: EntryKind, data: Bytes) -> eraftpb::Entry {
    entry_to_crate(Entry { kind, data, ..Entry::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_filled_up_to_the_limit() {
        let payloads = [4, 6, 1, 20, 5, 5].map(|length| Bytes::from(vec![0; length]));
        let mut lengths = Vec::new();
        let result = in_batches(10, EntryKind::Normal, payloads, |batch| {
            lengths.push(batch.len());
            Ok::<(), ()>(())
        });
        assert_eq!((result, lengths), (Ok(()), vec![2, 1, 1, 2]));
    }
}
