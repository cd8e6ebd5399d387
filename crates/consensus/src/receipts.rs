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
//!   Raft log, up to 1 MiB.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, RawNode};

use crate::store::Store;

/// Returns whether a follower may send this message before its pending WAL writes are durable.
pub(crate) fn promises_nothing(message: &Message) -> bool {
    match message.msg_type {
        MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex => true,
        MessageType::MsgAppendResponse => message.reject,
        _ => false,
    }
}

/// Queues a heartbeat response that no heartbeat asked for. [`fill_in`] turns it into a receipt.
pub(crate) fn queue(raw: &mut RawNode<Store>) {
    let raft = &mut raw.raft;
    let (msg_type, from, to, term) = (MessageType::MsgHeartbeatResponse, raft.id, raft.leader_id, raft.term);
    raft.msgs.push(Message { msg_type, from, to, term, ..Default::default() });
}

/// Turns a heartbeat response of the current term into a receipt.
pub(crate) fn fill_in(raw: &RawNode<Store>, message: &mut Message) {
    let (log, term) = (&raw.raft.raft_log, raw.raft.term);
    if message.msg_type == MessageType::MsgHeartbeatResponse && message.term == term {
        // Entries of the current term come from the current leader. Of the others, only the committed ones are known to
        // match its Raft log.
        message.index = if log.last_term() == term { log.last_index() } else { log.committed };
    }
}

/// Lets a leader continue after the entries that a receipt covers. The `raft` crate sends the next append when it
/// handles the message as a heartbeat response.
pub(crate) fn accept(raw: &mut RawNode<Store>, receipt: &Message) {
    let raft = &mut raw.raft;
    if receipt.index == 0 || receipt.term != raft.term || receipt.index > raft.raft_log.last_index() {
        return;
    }
    let Some(progress) = raft.mut_prs().get_mut(receipt.from) else { return };
    match progress.state {
        ProgressState::Replicate => progress.ins.free_to(receipt.index),
        ProgressState::Probe => progress.next_idx = progress.next_idx.max(receipt.index + 1),
        ProgressState::Snapshot => {}
    }
}

/// Returns whether a leader should ignore this acknowledgement. After one, the `raft` crate resumes at the acknowledged
/// index. If the following entry is compacted, it would send a snapshot, although receipts show that the follower has
/// that entry. Compacted entries are committed, so the acknowledgement is not needed.
pub(crate) fn is_superseded(raw: &RawNode<Store>, acknowledgement: &Message) -> bool {
    let (raft, next) = (&raw.raft, acknowledgement.index + 1);
    let is_ahead =
        |progress: &raft::Progress| progress.state == ProgressState::Probe && progress.next_idx > next;
    acknowledgement.term == raft.term
        && next < raft.raft_log.first_index()
        && raft.prs().get(acknowledgement.from).is_some_and(is_ahead)
}

/// Removes the entries up to `commit` from an append that also has later ones. A leader without acknowledgements repeats
/// entries, and the `raft` crate would ignore the whole message.
pub(crate) fn skip_committed(append: &mut Message, commit: u64) {
    let known = usize::try_from(commit.saturating_sub(append.index)).unwrap_or(usize::MAX);
    if (1..append.entries.len()).contains(&known) {
        let mut entries = append.take_entries().into_vec();
        (append.index, append.log_term) = (commit, entries[known - 1].term);
        append.entries = entries.split_off(known).into();
    }
}
