//! Converts a protobuf message to JSON while it arrives, so that neither form is ever in memory as a whole.
//!
//! The result is the same as that of [`encode`](fn@crate::encode). A small field is buffered until it is complete, and
//! converted by that function. A large nested message or bytes field is *opened* instead: its JSON is started at once,
//! and continued as its content arrives.
//!
//! JSON lists fields in declaration order, and the server encodes them in the order of their numbers. A message can
//! therefore be opened only if the two orders agree, which they do for all responses of the KV service. Input in any
//! other order is an error.

use bytes::{Buf, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::encode::{
    EncodeError, Form, MAX_DEPTH, append_base64, encode_value, is_default, is_packed, read_value,
    write_string,
};
use crate::schema::{Field, Kind, MessageId, SCHEMA};

/// A nested message or bytes field of at least this size is opened.
const OPEN_BYTES: usize = 16 << 10;
/// The maximum size of a field's key and its length or number, which are two varints.
const MAX_HEAD_BYTES: usize = 20;

/// The conversion of one message.
#[derive(Debug)]
pub struct Streaming {
    form: Form,
    /// The input that is not converted yet.
    input: BytesMut,
    /// The open messages, outermost first.
    open: Vec<OpenMessage>,
    /// The remaining size of the open bytes field, or 0 if there is none.
    bytes_left: usize,
}

#[derive(Debug)]
struct OpenMessage {
    id: MessageId,
    /// The size of the fields that have not been started yet.
    left: usize,
    /// The field that was written last.
    last: Option<&'static Field>,
}

impl Streaming {
    /// Starts converting a message of `len` bytes. Returns `None` if its type cannot be opened.
    pub(crate) fn new(id: MessageId, len: usize, form: Form) -> Option<Self> {
        let open = vec![OpenMessage { id, left: len, last: None }];
        can_open(id).then(|| Self { form, input: BytesMut::new(), open, bytes_left: 0 })
    }

    /// Returns whether the whole message has been converted.
    pub fn is_complete(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes the next piece of the message, and appends as much JSON as possible to `json`.
    pub fn push(&mut self, piece: &[u8], json: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.input.extend_from_slice(piece);
        json.reserve(self.input.len() * 3 / 2);
        while !self.is_complete() && self.step(json).ok_or(EncodeError)? {}
        if self.is_complete() && !self.input.is_empty() { Err(EncodeError) } else { Ok(()) }
    }

    /// Converts, opens or closes one field. Returns `false` if that needs more input, and `None` if the input is
    /// invalid.
    fn step(&mut self, json: &mut Vec<u8>) -> Option<bool> {
        if self.bytes_left > 0 {
            return Some(self.continue_bytes(json));
        }
        let depth = MAX_DEPTH.checked_sub(self.open.len())?;
        let message = self.open.last_mut()?;
        if message.left == 0 {
            message.close(json);
            self.open.pop();
            return Some(true);
        }
        let input = &self.input[..self.input.len().min(message.left)];
        if input.len() < MAX_HEAD_BYTES.min(message.left) {
            return Some(false);
        }
        let mut content = input;
        let (number, wire_type) = decode_key(&mut content).ok()?;
        let schema = SCHEMA.get(message.id);
        let field = schema.field_numbered(number).map(|index| &schema.fields[index]);
        if wire_type == WireType::LengthDelimited {
            let len = usize::try_from(decode_varint(&mut content).ok()?).ok()?;
            let head = input.len() - content.len();
            let left = (message.left - head).checked_sub(len)?;
            if let Some(field) = field.filter(|field| len >= OPEN_BYTES && can_open_field(field)) {
                message.start_field(field, self.form, json)?;
                message.left = left;
                self.input.advance(head);
                self.open_field(field, len, json);
                return Some(true);
            }
            if content.len() < len {
                return Some(false);
            }
        }
        let mut rest = input;
        if let (Some(field), (_, Some(value))) = (field, read_value(&mut rest)?) {
            if field.repeated || field.oneof.is_some() || !is_default(field, value) {
                message.start_field(field, self.form, json)?;
                encode_value(field.kind, value, self.form, json, depth)?;
            } else if message.last.is_some_and(|last| last.number >= field.number) {
                // This default value could override one that has already been written.
                return None;
            }
        }
        let used = input.len() - rest.len();
        message.left -= used;
        self.input.advance(used);
        Some(true)
    }

    fn open_field(&mut self, field: &Field, len: usize, json: &mut Vec<u8>) {
        if let Kind::Message(id) = field.kind {
            self.open.push(OpenMessage { id, left: len, last: None });
        } else {
            json.push(b'"');
            self.bytes_left = len;
        }
    }

    /// Converts the available part of the open bytes field. Returns whether the field is complete.
    fn continue_bytes(&mut self, json: &mut Vec<u8>) -> bool {
        let is_last = self.input.len() >= self.bytes_left;
        // Base64 encodes groups of three bytes, and pads an incomplete group.
        let len = if is_last { self.bytes_left } else { self.input.len() / 3 * 3 };
        append_base64(&self.input[..len], json);
        self.input.advance(len);
        self.bytes_left -= len;
        if is_last {
            json.push(b'"');
        }
        is_last
    }
}

impl OpenMessage {
    /// Writes what precedes a value of `field`. Returns `None` if the field is out of order.
    fn start_field(&mut self, field: &'static Field, form: Form, json: &mut Vec<u8>) -> Option<()> {
        match self.last.replace(field) {
            None => json.push(b'{'),
            Some(last) if last.number == field.number && field.repeated => {
                json.push(b',');
                return Some(());
            }
            Some(last) if last.number >= field.number => return None,
            Some(last) => json.extend_from_slice(if last.repeated { b"]," } else { b"," }),
        }
        write_string(&field.name, form, json);
        json.extend_from_slice(if field.repeated { b":[" } else { b":" });
        Some(())
    }

    fn close(&self, json: &mut Vec<u8>) {
        json.extend_from_slice(match self.last {
            None => b"{}",
            Some(last) if last.repeated => b"]}",
            Some(_) => b"}",
        });
    }
}

fn can_open(id: MessageId) -> bool {
    let fields = &SCHEMA.get(id).fields;
    fields.is_sorted_by_key(|field| field.number) && !fields.iter().any(is_packed)
}

fn can_open_field(field: &Field) -> bool {
    match field.kind {
        Kind::Message(id) => can_open(id),
        kind => kind == Kind::Bytes,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::response_op::Response;
    use proto::{etcdserverpb as pb, mvccpb};

    use super::*;

    const RANGE: &str = "etcdserverpb.RangeResponse";

    fn streaming(name: &str, len: usize) -> Streaming {
        Streaming::new(SCHEMA.message(name).unwrap(), len, Form::Plain).unwrap()
    }

    fn check(name: &str, message: &impl Message) {
        let wire = message.encode_to_vec();
        let mut expected = Vec::new();
        crate::encode(SCHEMA.message(name).unwrap(), &wire, Form::Plain, &mut expected).unwrap();
        for piece_bytes in [1, 7, 1000, OPEN_BYTES + 1, wire.len()] {
            let (mut streaming, mut json) = (streaming(name, wire.len()), Vec::new());
            for piece in wire.chunks(piece_bytes) {
                assert!(!streaming.is_complete());
                streaming.push(piece, &mut json).unwrap();
                assert!(streaming.input.len() < OPEN_BYTES + MAX_HEAD_BYTES, "too much is buffered");
            }
            assert!(streaming.is_complete() && json == expected, "{name} in pieces of {piece_bytes}");
        }
    }

    #[test]
    fn the_result_does_not_depend_on_the_pieces() {
        let kv = |len: usize| mvccpb::KeyValue {
            key: format!("key {len}").into(),
            mod_revision: 7,
            value: (0..len).map(|number| number as u8).collect::<Vec<_>>().into(),
            lease: len as i64 % 2,
            ..Default::default()
        };
        let kvs = [0, 1, OPEN_BYTES - 9, OPEN_BYTES, OPEN_BYTES + 1, 5, 3 * OPEN_BYTES + 2].map(kv).to_vec();
        let header = Some(pb::ResponseHeader { revision: 9, ..Default::default() });
        let range = pb::RangeResponse { header, kvs: kvs.clone(), more: true, count: 7 };
        check(RANGE, &range);
        check(RANGE, &pb::RangeResponse { kvs: kvs.clone(), ..Default::default() });
        let txn = |responses: Vec<Response>| pb::TxnResponse {
            header,
            succeeded: true,
            responses: responses.into_iter().map(|one| pb::ResponseOp { response: Some(one) }).collect(),
        };
        let nested = txn(vec![
            Response::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted: 7, prev_kvs: kvs }),
            Response::ResponsePut(pb::PutResponse::default()),
            Response::ResponsePut(pb::PutResponse { header, prev_kv: Some(kv(OPEN_BYTES)) }),
        ]);
        check(
            "etcdserverpb.TxnResponse",
            &txn(vec![Response::ResponseTxn(nested), Response::ResponseRange(range)]),
        );
    }

    #[test]
    fn invalid_input_is_an_error() {
        let push = |len, wire: &[u8]| streaming(RANGE, len).push(wire, &mut Vec::new());
        assert_eq!(push(4, &[0x18, 1, 0x20, 2]), Ok(()));
        assert_eq!(push(4, &[0x20, 2, 0x18, 1]), Err(EncodeError), "the fields are out of order");
        assert_eq!(push(2, &[0x18, 1, 0x20, 2]), Err(EncodeError), "there is input after the end");
        assert_eq!(push(3, &[0x12, 9, 0]), Err(EncodeError), "a field is longer than its message");
    }

    #[test]
    fn a_default_value_cannot_override_a_written_field() {
        let push = |wire: &[u8]| streaming(RANGE, wire.len()).push(wire, &mut Vec::new());

        assert_eq!(push(&[0x18, 1, 0x20, 0]), Ok(()), "the default value is in order");
        assert_eq!(push(&[0x20, 2, 0x20, 0]), Err(EncodeError), "it overrides the last field");
        assert_eq!(push(&[0x18, 1, 0x20, 2, 0x18, 0]), Err(EncodeError), "it overrides an earlier field");
    }
}
