//! Leaves out the response to an append that only announces a commit index.
//!
//! After each commit, a leader sends its followers an empty append, so that they apply the entry at once. Their responses
//! repeat an earlier acknowledgement. A retcd leader waives them, in the otherwise unused `vote` field of its heartbeats.
//! etcd ignores that field and never sets it, so an etcd leader gets every response.
//!
//! Invariant: a response is left out only if the append was accepted, had no entries, and raised the commit index. To Raft,
//! that is a lost message. If the earlier acknowledgement was lost too, the leader repeats the empty append after the next
//! heartbeat. It then raises nothing, and is answered.

use proto::raftpb::{Message, MessageType};
use raft::eraftpb;

use crate::raft_node::RaftNode;

/// Marks an outgoing message if it is a heartbeat.
pub(crate) fn waive(message: &mut Message) {
    if message.r#type() == MessageType::MsgHeartbeat {
        message.vote = Some(1);
    }
}

/// What a follower knows about its leader.
#[derive(Debug, Default)]
pub(crate) struct Waiver {
    /// The term whose leader has waived the responses, or 0.
    term: u64,
}

impl Waiver {
    pub(crate) fn observe(&mut self, message: &Message) {
        if message.r#type() == MessageType::MsgHeartbeat && message.vote() != 0 {
            self.term = self.term.max(message.term());
        }
    }

    /// Returns whether `append` needs no response if it raises the commit index.
    pub(crate) fn covers(&self, append: &eraftpb::Message, node: &RaftNode) -> bool {
        append.entries.is_empty() && append.term == self.term && append.term == node.term()
    }
}
