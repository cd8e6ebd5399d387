//! Keeps entries flowing to a follower whose acknowledgements wait for a slow fsync.
//!
//! Raft uses the acknowledgement of an append for two purposes: commitment and flow control. Without acknowledgements, a
//! leader stops after `max_inflight` messages, and a new leader after one. A *receipt* serves the second purpose only.
//! It is a heartbeat response whose otherwise unused `index` field says how far the follower has received the leader's
//! Raft log, in memory.
//!
//! Invariants:
//! - A receipt changes only which entries the leader sends next, and never the follower's `matched` index. It therefore
//!   commits nothing, and a false or outdated receipt costs one rejected append.
//! - Only messages that promise nothing about the WAL skip the fsync: heartbeat responses, ReadIndex requests and
//!   rejections of appends. A heartbeat response says that the sender has not voted in a later term, which no crash can
//!   make false.
//!
//! To an etcd leader a receipt is an ordinary heartbeat response, because etcd does not read its `index`:
//! - If its window is full, etcd 3.5 frees one slot, so the follower keeps receiving entries. etcd 3.6 and 3.7 send only
//!   empty appends.
//! - If it is still probing the follower, as after an election, it repeats its first append. That message grows with the
//!   Raft log, up to 1 MiB. [`Throttle`] limits how often.

use raft::eraftpb::{Message, MessageType};

use crate::raft_node::RaftNode;

/// An append that repeats more payload than this activates the [`Throttle`].
const MAX_REPEATED_BYTES: usize = 16 << 10;
/// One response fetches new entries, and a second one fetches their commit index.
const THROTTLED_RESPONSES_PER_TICK: usize = 2;

/// Queues a heartbeat response that no heartbeat asked for. [`fill_in`] turns it into a receipt.
pub(crate) fn queue(node: &mut RaftNode) {
    node.queue(Message {
        msg_type: MessageType::MsgHeartbeatResponse,
        to: node.leader(),
        term: node.term(),
        ..Default::default()
    });
}

/// Turns a heartbeat response of the current term into a receipt.
pub(crate) fn fill_in(node: &RaftNode, message: &mut Message) {
    if message.term == node.term() {
        // Entries of the current term come from the current leader. Of the others, only the committed ones are known to
        // match its Raft log.
        message.index = if node.last_term() == node.term() { node.last_index() } else { node.commit() };
    }
}

/// Lets a leader continue after the entries that a receipt covers. The `raft` crate sends the next append when it
/// handles the message as a heartbeat response.
pub(crate) fn accept(node: &mut RaftNode, receipt: &Message) {
    if receipt.term == node.term() && (1..=node.last_index()).contains(&receipt.index) {
        node.continue_after(receipt.from, receipt.index);
    }
}

/// Returns whether a leader should ignore this acknowledgement. After one, the `raft` crate resumes at the acknowledged
/// index. If the following entry is compacted, it would send a snapshot, although receipts show that the follower has
/// that entry. Compacted entries are committed, so the acknowledgement is not needed.
pub(crate) fn is_superseded(node: &RaftNode, acknowledgement: &Message) -> bool {
    let next = acknowledgement.index + 1;
    acknowledgement.term == node.term()
        && next < node.first_index()
        && node.next_probe_index(acknowledgement.from).is_some_and(|probed| probed > next)
}

/// Removes the entries up to `commit` from an append that also has later ones. A leader without acknowledgements repeats
/// entries, and the `raft` crate would ignore the whole message.
pub(crate) fn skip_committed(append: &mut Message, commit: u64) {
    let known = usize::try_from(commit.saturating_sub(append.index)).unwrap_or(usize::MAX);
    if (1..append.entries.len()).contains(&known) {
        let mut entries = append.take_entries().into_vec();
        append.index = commit;
        append.log_term = entries[known - 1].term;
        append.entries = entries.split_off(known).into();
    }
}

/// Limits the heartbeat responses that skip the fsync while the leader repeats entries. Each response makes an etcd leader
/// send all of them again, which at the rate of writes or reads would slow down the whole cluster.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    is_active: bool,
    responses_in_tick: usize,
}

impl Throttle {
    /// Examines an append. `last` is the follower's last index before it.
    pub(crate) fn observe(&mut self, append: &Message, last: u64) {
        let repeated = append.entries.iter().take_while(|entry| entry.index <= last);
        self.is_active = repeated.map(|entry| entry.data.len()).sum::<usize>() > MAX_REPEATED_BYTES;
    }

    pub(crate) fn tick(&mut self) {
        self.responses_in_tick = 0;
    }

    /// Returns whether a heartbeat response may be sent now.
    pub(crate) fn admits_response(&self) -> bool {
        !self.is_active || self.responses_in_tick < THROTTLED_RESPONSES_PER_TICK
    }

    pub(crate) fn count_response(&mut self) {
        if self.is_active {
            self.responses_in_tick += 1;
        }
    }
}
