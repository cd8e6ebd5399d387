//! The framing of the two streams that a peer sends. What a member does with a message is covered by [`crate::raft_message`].
//!
//! ```text
//! kind:u8 (even: message stream, odd: msgapp stream) piece:u8 bytes...     the bytes arrive in pieces of this size
//! ```
//!
//! Properties: no panic; the result does not depend on how the bytes are split.

use peer::codec::{
    AppendDecoder, AppendEncoder, Batch, DecodeError, Decoder, MessageDecoder, encode_message, link_heartbeat,
};
use proto::raftpb::{Entry, Message, MessageType};
use types::MemberId;

use crate::Seed;
use crate::input::{Input, Output};

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let (kind, piece, bytes) = (input.u8(), usize::from(input.u8()).max(1), input.rest());
    let decode = |piece| match kind % 2 {
        0 => decode(MessageDecoder::default(), bytes, piece),
        _ => decode(AppendDecoder::new(MemberId(1), MemberId(2)), bytes, piece),
    };
    assert_eq!(decode(piece), decode(usize::MAX));
}

fn decode(mut decoder: impl Decoder, bytes: &[u8], piece: usize) -> (Vec<Message>, Option<DecodeError>) {
    let mut messages = Vec::new();
    for part in bytes.chunks(piece) {
        decoder.feed(part);
        while let Some(message) = decoder.next().transpose() {
            match message {
                Ok(message) => messages.push(message),
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}

/// A heartbeat and two consecutive appends in each format.
pub fn seeds() -> Vec<Seed> {
    let append = |index: u64| Message {
        r#type: Some(MessageType::MsgApp.into()),
        from: Some(2),
        to: Some(1),
        term: Some(3),
        log_term: Some(3),
        index: Some(index),
        entries: vec![Entry {
            term: Some(3),
            index: Some(index + 1),
            data: Some("data".into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let (mut messages, mut appends, mut encoder) = (Batch::new(), Batch::new(), AppendEncoder::default());
    for message in [link_heartbeat(), append(5), append(6)] {
        encode_message(&message, &mut messages);
        encoder.encode(message, &mut appends);
    }
    let seed = |kind: u8, mut batch: Batch| Output::default().u8(kind).u8(5).bytes(&batch.take().concat()).0;
    vec![("messages", seed(0, messages)), ("appends", seed(1, appends))]
}
