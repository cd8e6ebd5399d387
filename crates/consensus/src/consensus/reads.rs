//! ReadIndex requests, which make reads linearizable.

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};

use super::{Bug, Consensus};
use crate::read_tags::ReadTags;

/// A new leader cannot answer ReadIndex requests until it has committed an entry of its own term. This is the maximum
/// number of requests that it holds until then. Further requests are dropped, and their senders retry.
const MAX_HELD_READS: usize = 4096;

impl Consensus {
    /// Requests a read index for a linearizable read. Returns `false` if there is no leader.
    ///
    /// The response is a [`ReadState`] with the same `ctx`. If the leader changes, there may be no response. Retry with
    /// a new `ctx` in that case, because an etcd leader relies on contexts being unique.
    pub fn read_index(&mut self, ctx: u64) -> bool {
        if self.node.leader() == 0 {
            return false;
        }

        let entry = eraftpb::Entry { data: Bytes::copy_from_slice(&ctx.to_be_bytes()), ..Default::default() };
        let message = eraftpb::Message {
            msg_type: MessageType::MsgReadIndex,
            entries: vec![entry].into(),
            ..Default::default()
        };
        // The caller repeats a request that is dropped.
        let _ = self.step_read(message);
        self.after_input();
        true
    }

    /// Steps a ReadIndex request. If the requesting follower and this leader form a quorum, the request itself confirms
    /// the leadership, and no round of heartbeats is needed.
    ///
    /// This is safe because a leader of a later term would need the vote of one of these two members, and neither had
    /// voted in a later term:
    /// - The follower was still in this term when it sent the request. Otherwise it would not have sent it to this
    ///   leader.
    /// - This member is still in this term now.
    ///
    /// So when the request was sent, no other leader could have committed an entry that this leader does not have.
    pub(super) fn step_read(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        if !self.is_leader() {
            return self.node.step(message);
        }

        // A leader does not know the commit index until it has committed an entry of its own term.
        if !self.has_commit_in_term() {
            self.held_reads.push(message);
            self.held_reads.truncate(MAX_HELD_READS);
            return Ok(());
        }

        if self.injected.is(Bug::RepeatedReadContexts) {
            self.read_tags = ReadTags::default();
        }
        self.read_tags.tag(&mut message);
        if !self.is_quorum_with(message.from) {
            return self.node.step(message);
        }

        self.node.queue(eraftpb::Message {
            msg_type: MessageType::MsgReadIndexResp,
            to: message.from,
            term: self.node.term(),
            index: self.node.commit(),
            entries: message.entries,
            ..Default::default()
        });
        Ok(())
    }

    /// Returns whether this member and `other` are both voters and together form a quorum.
    fn is_quorum_with(&self, other: u64) -> bool {
        let voters = &self.conf_state().voters;
        let own = self.node.id();
        let are_two_enough = voters.len() <= 3 || self.injected.is(Bug::ReadShortcutWithoutQuorum);
        are_two_enough && other != own && voters.contains(&own) && voters.contains(&other)
    }

    /// Processes the requests that waited for the first commit of the term, or drops them if leadership was lost.
    pub(super) fn release_reads(&mut self) {
        if !self.is_leader() {
            self.held_reads.clear();
        } else if self.has_commit_in_term() {
            for message in std::mem::take(&mut self.held_reads) {
                // The sender repeats a request that is dropped.
                let _ = self.step_read(message);
            }
        }
    }
}
