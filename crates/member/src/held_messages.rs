//! The messages that wait for a WAL write: votes, acknowledgements, and those of a leader whose term is not durable yet.
//!
//! A stalled WAL can hold back any number of messages. Most of them are redundant by the time they are sent, and so
//! many at once would overflow the queue to the peer. Large groups are therefore reduced to the messages that still
//! matter. This is safe because Raft tolerates the loss of any message.

use std::collections::VecDeque;

use proto::raftpb::{Message, MessageType};

/// Groups of up to this many messages are left as they are.
const MAX_UNREDUCED: usize = 64;

#[derive(Debug)]
struct Group {
    /// The number of the write that the messages wait for.
    write: u64,
    messages: Vec<Message>,
}

#[derive(Debug, Default)]
pub(crate) struct HeldMessages {
    /// Ordered by their writes.
    groups: VecDeque<Group>,
}

impl HeldMessages {
    pub(crate) fn hold(&mut self, write: u64, messages: Vec<Message>) {
        debug_assert!(self.groups.back().is_none_or(|last| last.write <= write));

        match self.groups.back_mut() {
            Some(last) if last.write == write => {
                last.messages.extend(messages);
                reduce(&mut last.messages);
            }
            _ => self.groups.push_back(Group { write, messages }),
        }
    }

    /// Removes and returns the messages that waited for the writes up to `write`.
    pub(crate) fn release(&mut self, write: u64) -> Option<Vec<Message>> {
        let count = self.groups.partition_point(|group| group.write <= write);
        let mut groups = self.groups.drain(..count);
        let mut released = groups.next()?.messages;
        released.extend(groups.flat_map(|group| group.messages));

        reduce(&mut released);
        Some(released)
    }
}

/// Keeps, per recipient and term, only the highest acknowledgement and the last rejection, heartbeat and heartbeat
/// response.
fn reduce(messages: &mut Vec<Message>) {
    if messages.len() <= MAX_UNREDUCED {
        return;
    }

    let kind = |message: &Message| (message.r#type(), message.to(), message.term(), message.reject());
    for message in std::mem::take(messages) {
        let is_repeated = matches!(
            message.r#type(),
            MessageType::MsgAppResp | MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResp
        );
        match is_repeated.then(|| messages.iter_mut().rfind(|kept| kind(kept) == kind(&message))).flatten() {
            Some(kept) if message.reject() || message.index() >= kept.index() => *kept = message,
            Some(_) => {}
            None => messages.push(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: MessageType, term: u64, index: u64) -> Message {
        Message { r#type: Some(kind as i32), term: Some(term), index: Some(index), ..Message::default() }
    }

    #[test]
    fn a_long_stall_releases_one_acknowledgement_per_term_and_every_vote() {
        let ack = |term, index| message(MessageType::MsgAppResp, term, index);
        let vote = message(MessageType::MsgVoteResp, 3, 0);
        let mut held = HeldMessages::default();
        for write in 1..=1000 {
            held.hold(write, vec![ack(2, write), ack(2, 1)]);
        }
        held.hold(1001, vec![vote.clone(), ack(3, 900)]);
        for _ in 0..1000 {
            held.hold(1002, vec![ack(3, 1001)]);
        }
        assert_eq!(held.release(0), None);
        assert_eq!(held.release(1001), Some(vec![ack(2, 1000), vote, ack(3, 900)]));
        assert!(held.release(1002).is_some_and(|rest| rest.len() <= MAX_UNREDUCED));
    }

    #[test]
    fn a_long_stall_releases_the_last_heartbeat_per_recipient() {
        let heartbeat = |to, commit| Message {
            to: Some(to),
            commit: Some(commit),
            ..message(MessageType::MsgHeartbeat, 2, 0)
        };
        let mut held = HeldMessages::default();
        held.hold(1, (0..1000).map(|count| heartbeat(7 + count % 2, count)).collect());
        assert_eq!(held.release(1), Some(vec![heartbeat(7, 998), heartbeat(8, 999)]));
    }
}
