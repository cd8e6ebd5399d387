//! Makes the context of every ReadIndex request unique on the leader.
//!
//! The `raft` crate confirms leadership with heartbeats that carry the request's context, and counts acknowledgements
//! per context. Once a quorum has acknowledged a context, it answers that request and all earlier ones.
//!
//! If a context is used twice, delayed acknowledgements of the first request are counted for the second. The leader may
//! then answer requests that arrived after another leader was elected. Contexts do repeat: followers running etcd
//! before 3.5.28 or 3.6.9 reuse them, and the network may duplicate a request.
//!
//! The leader therefore puts a sequence number in front of each context, and removes it from the answer. The numbers
//! need to be unique within one term only, because acknowledgements of other terms are discarded.
//!
//! **Source**: etcd issue 20418.

use raft::eraftpb::{Message, MessageType};

const TAG_BYTES: usize = size_of::<u64>();

/// Generates the sequence numbers that make ReadIndex contexts unique.
#[derive(Debug, Default)]
pub(crate) struct ReadTags {
    last: u64,
}

impl ReadTags {
    /// Prefixes the context of a request with the next sequence number.
    pub(crate) fn tag(&mut self, request: &mut Message) {
        self.last += 1;
        for entry in request.entries.iter_mut() {
            entry.data = [&self.last.to_be_bytes(), &entry.data[..]].concat().into();
        }
    }
}

/// Restores the sender's context if this outgoing message answers a ReadIndex request.
pub(crate) fn untag(message: &mut Message) {
    if message.msg_type == MessageType::MsgReadIndexResp {
        for entry in message.entries.iter_mut() {
            entry.data = entry.data.slice(TAG_BYTES..);
        }
    }
}

/// Decodes the context in the answer to a ReadIndex request that this member made. If this member is the leader and
/// answered the request itself, the context still starts with the sequence number that the leader adds to make it
/// unique. That number is skipped.
pub(crate) fn own_context(bytes: &[u8]) -> Option<u64> {
    let (tag, context) = bytes.split_last_chunk()?;
    matches!(tag.len(), 0 | TAG_BYTES).then(|| u64::from_be_bytes(*context))
}
