//! Validates peer messages before they reach the `raft` crate, which trusts its peers and would panic on most of the
//! messages rejected here.

use raft::eraftpb::{EntryType, Message, MessageType};

/// The reason why a peer's message was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// The message type is not one that peers exchange.
    #[error("raft: message type {number} is not valid in a peer message")]
    UnknownType {
        /// The type number in the message.
        number: i32,
    },
    /// The message type is local: a member only sends it to itself.
    #[error("raft: cannot step raft local message")]
    Local,
    /// An entry in the message has an unknown type.
    #[error("raft: unknown entry type {number}")]
    UnknownEntryType {
        /// The type number in the entry.
        number: i32,
    },
    /// The message has missing or inconsistent fields.
    #[error("raft: malformed message of type {kind} from {from:x}: {reason}")]
    Malformed {
        /// The type number in the message.
        kind: i32,
        /// The sender's member ID.
        from: u64,
        /// A description of the defect.
        reason: &'static str,
    },
    /// The message is a response from a peer that is not a member of the cluster.
    #[error("raft: cannot step as peer not found")]
    UnknownPeer,
    /// The message contains a joint-consensus configuration change. etcd never sends one, and retcd cannot apply it.
    #[error("raft: entry {index} from {from:x} is a joint configuration change, which is not supported")]
    JointChange {
        /// The sender's member ID.
        from: u64,
        /// The index of the entry.
        index: u64,
    },
    /// The leader's commit index covers entries that this member once acknowledged but no longer has: its WAL was
    /// truncated, lost or replaced. The member must stop.
    #[error(
        "raft: commit index {commit} from {from:x} covers entries that this member acknowledged but no longer has \
         (its last index is {last}): was the log of this member corrupted, truncated or lost?"
    )]
    LostEntries {
        /// The sender's member ID.
        from: u64,
        /// The commit index in the leader's heartbeat.
        commit: u64,
        /// The last index of this member's Raft log.
        last: u64,
    },
    /// The message is a proposal that cannot be accepted at the moment.
    #[error("raft: proposal dropped")]
    ProposalDropped,
    /// The `raft` crate rejected the message for another reason.
    #[error("raft: {0}")]
    Other(String),
}

/// The largest accepted term or index. No real cluster reaches it, and arithmetic on larger values could overflow.
const MAX_NUMBER: u64 = u64::MAX >> 1;

/// The state of the receiving member, against which a message is validated.
#[derive(Clone, Copy)]
pub(crate) struct Receiver {
    /// The current term.
    pub(crate) term: u64,
    /// The last index of the Raft log.
    pub(crate) last: u64,
    /// The member knows that it has acknowledged no entry to a leader after this term. A heartbeat's commit index covers
    /// only entries that the receiver has acknowledged to the sender, so it must be 0 in a later term.
    pub(crate) acknowledged_through: u64,
    /// Whether the receiving member is the leader. If so, it rejects a follower's acknowledgement of an index above
    /// `last`. A member that is no longer the leader must tolerate such an acknowledgement: as leader, it may have
    /// sent entries before its own fsync and then lost them in a crash.
    pub(crate) is_leader: bool,
}

/// Rejects messages that would make the `raft` crate panic or misbehave.
pub(crate) fn check(message: &Message, receiver: Receiver) -> Result<(), StepError> {
    let Receiver { term, last, acknowledged_through, is_leader } = receiver;
    use MessageType as Kind;
    let refuse = |reason| {
        let kind = message.msg_type as i32;
        Err(StepError::Malformed { kind, from: message.from, reason })
    };

    let forwarded = matches!(message.msg_type, Kind::MsgPropose | Kind::MsgReadIndex);
    let numbers = [message.term, message.log_term, message.index, message.commit, message.reject_hint];
    if numbers.into_iter().any(|number| number > MAX_NUMBER) {
        return refuse("term or index out of range");
    }
    if message.term == 0 && !forwarded {
        return refuse("the message has no term");
    }
    if message.from == 0 {
        return refuse("the message has no sender ID");
    }
    if let Some(entry) = message.entries.iter().find(|entry| entry.entry_type == EntryType::EntryConfChangeV2)
    {
        return Err(StepError::JointChange { from: message.from, index: entry.index });
    }

    let acknowledged_at_most = if message.term > acknowledged_through { 0 } else { last };
    match message.msg_type {
        Kind::MsgHup | Kind::MsgBeat | Kind::MsgUnreachable | Kind::MsgSnapStatus | Kind::MsgCheckQuorum => {
            return Err(StepError::Local);
        }
        Kind::MsgPropose if message.entries.is_empty() => return refuse("the proposal has no entries"),
        Kind::MsgReadIndex | Kind::MsgReadIndexResp
            if message.entries.len() != 1 || message.entries[0].data.is_empty() =>
        {
            return refuse("not exactly one context");
        }
        Kind::MsgAppend => {
            if message.index > 0 && message.log_term == 0 {
                return refuse("no term for the preceding entry");
            }

            let mut index = message.index;
            let mut entry_term = message.log_term;
            for entry in message.entries.iter() {
                if entry.index != index + 1 {
                    return refuse("entry indexes are not consecutive");
                }
                if entry.term < entry_term || entry.term == 0 || entry.term > message.term {
                    return refuse("entry terms are out of order");
                }
                index = entry.index;
                entry_term = entry.term;
            }
        }
        Kind::MsgAppendResponse => {
            if message.reject && message.reject_hint > message.index {
                return refuse("reject hint is greater than the rejected index");
            }
            if !message.reject && is_leader && message.term == term && message.index > last {
                return refuse("the sender acknowledges entries that are not in this leader's Raft log");
            }
        }
        Kind::MsgHeartbeat if message.term >= term && message.commit > acknowledged_at_most => {
            return Err(StepError::LostEntries { from: message.from, commit: message.commit, last });
        }
        Kind::MsgSnapshot => {
            let metadata = message.get_snapshot().get_metadata();
            let conf_state = metadata.get_conf_state();
            if metadata.index == 0 || metadata.term == 0 || metadata.index.max(metadata.term) > MAX_NUMBER {
                return refuse("invalid snapshot index or term");
            }

            let joint = !conf_state.voters_outgoing.is_empty() || !conf_state.learners_next.is_empty();
            if joint || conf_state.auto_leave {
                return refuse("snapshot has a joint configuration");
            }

            let mut ids: Vec<_> = conf_state.voters.iter().chain(&conf_state.learners).collect();
            ids.sort_unstable();
            let distinct = ids.windows(2).all(|pair| pair[0] != pair[1]);
            if conf_state.voters.is_empty() || !distinct || ids.first() == Some(&&0) {
                return refuse("snapshot has no voters, or a zero or duplicate member ID");
            }
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_refuses_an_acknowledgement_beyond_its_raft_log() {
        for (index, reject, is_valid) in [(9, false, true), (10, false, false), (10, true, true)] {
            let msg_type = MessageType::MsgAppendResponse;
            let message = Message { msg_type, from: 2, term: 3, index, reject, ..Default::default() };
            let leader = Receiver { term: 3, last: 9, acknowledged_through: 2, is_leader: true };
            assert_eq!(check(&message, leader).is_ok(), is_valid);
        }
    }
}
