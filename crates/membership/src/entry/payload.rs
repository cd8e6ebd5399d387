//! Encodes an `InternalRaftRequest` to the same bytes as prost, but faster for simple transactions.
//!
//! prost recomputes the length of a message at every enclosing level, which is four times for a put in a transaction.
//! For a *simple* transaction (a few compares and operations, without nesting), this module computes each length once
//! and reuses it. Most writes from Kubernetes are simple transactions. All other requests are encoded by prost.
//!
//! The request is always re-encoded, although the result rarely differs from the bytes that the client sent. Reusing
//! the client's bytes would be unsafe, because they may contain a field that retcd ignores but another member
//! interprets. Even equal lengths do not rule that out: a client can encode a negative enum in five bytes instead of
//! ten, and hide a field in the other five.

use bytes::BytesMut;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

/// The maximum total number of compares and operations in a transaction that this module encodes itself (a *simple*
/// transaction). Larger transactions are encoded by prost.
const MAX_PARTS: usize = 8;

/// A request whose encoded length is known, ready to be written.
pub struct Payload<'a> {
    txn: Option<(pb::TxnRequest, Lengths)>,
    /// The part of the request that prost encodes. If the request's transaction was moved to `txn`, only the request
    /// header remains here, and it is written after the transaction.
    rest: &'a pb::InternalRaftRequest,
    length: usize,
}

impl<'a> Payload<'a> {
    /// Computes the encoded length of a request, which must have a header and one operation. If the operation is a
    /// small transaction without nesting, it is moved out of `request` so that it can be encoded faster than prost
    /// would.
    pub fn new(request: &'a mut pb::InternalRaftRequest) -> Self {
        let lengths = request.txn.as_ref().and_then(Lengths::of);
        let txn = lengths.and_then(|lengths| Some((request.txn.take()?, lengths)));
        let taken = txn.as_ref().map_or(0, |(_, lengths)| field_length(lengths.total));
        Self { txn, length: taken + request.encoded_len(), rest: request }
    }

    /// Returns the number of bytes that [`Payload::write`] appends.
    pub fn length(&self) -> usize {
        self.length
    }

    pub fn write(&self, out: &mut BytesMut) {
        if let Some((txn, lengths)) = &self.txn {
            begin_field(6, lengths.total, out);
            lengths.write(txn, out);
        }
        self.rest.encode_raw(out);
    }
}

/// The encoded lengths of the messages in a small transaction without nesting. They are computed once and reused while
/// encoding.
#[derive(Default)]
struct Lengths {
    /// The lengths of the compares, then of the operations of both branches, excluding their `RequestOp` wrappers.
    parts: [usize; MAX_PARTS],
    total: usize,
}

impl Lengths {
    /// Computes the encoded lengths of a transaction's parts. Returns `None` if the transaction is too large or too
    /// complex for this module's encoder, for example if it has nested transactions.
    fn of(txn: &pb::TxnRequest) -> Option<Self> {
        let mut lengths = Self::default();
        let mut parts = lengths.parts.iter_mut();
        for compare in &txn.compare {
            let length = compare.encoded_len();
            *parts.next()? = length;
            lengths.total += field_length(length);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            let length = match op.request.as_ref()? {
                Request::RequestRange(range) => range.encoded_len(),
                Request::RequestPut(put) => put.encoded_len(),
                Request::RequestDeleteRange(delete) => delete.encoded_len(),
                Request::RequestTxn(_) => return None,
            };
            *parts.next()? = length;
            lengths.total += field_length(field_length(length));
        }
        Some(lengths)
    }

    /// Appends `txn`, which must be the transaction that was measured.
    fn write(&self, txn: &pb::TxnRequest, out: &mut BytesMut) {
        let mut parts = self.parts.iter();
        for (compare, length) in txn.compare.iter().zip(&mut parts) {
            begin_field(1, *length, out);
            compare.encode_raw(out);
        }
        for (tag, branch) in [(2, &txn.success), (3, &txn.failure)] {
            for (op, length) in branch.iter().zip(&mut parts) {
                begin_field(tag, field_length(*length), out);
                write_operation(op, *length, out);
            }
        }
    }
}

fn write_operation(op: &pb::RequestOp, length: usize, out: &mut BytesMut) {
    match &op.request {
        Some(Request::RequestRange(range)) => {
            begin_field(1, length, out);
            range.encode_raw(out);
        }
        Some(Request::RequestPut(put)) => {
            begin_field(2, length, out);
            put.encode_raw(out);
        }
        Some(Request::RequestDeleteRange(delete)) => {
            begin_field(3, length, out);
            delete.encode_raw(out);
        }
        Some(Request::RequestTxn(_)) | None => {
            unreachable!("a simple transaction has no nested or empty operations")
        }
    }
}

/// Returns the encoded length of a field that holds a message of this length. All field numbers here are below 16, so
/// the tag takes one byte.
fn field_length(message: usize) -> usize {
    1 + encoded_len_varint(message as u64) + message
}

fn begin_field(tag: u32, length: usize, out: &mut BytesMut) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn bytes() -> impl Strategy<Value = bytes::Bytes> {
        prop_oneof![vec(any::<u8>(), 0..4), vec(any::<u8>(), 100..300), vec(any::<u8>(), 16_300..16_400)]
            .prop_map(bytes::Bytes::from)
    }

    fn put() -> impl Strategy<Value = pb::PutRequest> {
        (bytes(), bytes(), any::<i64>(), any::<[bool; 3]>()).prop_map(|(key, value, lease, flags)| {
            let [prev_kv, ignore_value, ignore_lease] = flags;
            pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
        })
    }

    fn compare() -> impl Strategy<Value = pb::Compare> {
        use pb::compare::TargetUnion;
        let target = prop_oneof![
            Just(None),
            any::<i64>().prop_map(|revision| Some(TargetUnion::ModRevision(revision))),
            bytes().prop_map(|value| Some(TargetUnion::Value(value))),
        ];
        (-1..4, 0..5, bytes(), bytes(), target).prop_map(|(result, target, key, range_end, target_union)| {
            pb::Compare { result, target, key, range_end, target_union }
        })
    }

    fn operation() -> impl Strategy<Value = pb::RequestOp> {
        let range = (bytes(), any::<i64>(), any::<bool>()).prop_map(|(key, limit, keys_only)| {
            pb::RangeRequest { key, limit, keys_only, ..Default::default() }
        });
        let delete = (bytes(), bytes(), any::<bool>())
            .prop_map(|(key, range_end, prev_kv)| pb::DeleteRangeRequest { key, range_end, prev_kv });
        let nested = put().prop_map(|put| {
            let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
            pb::TxnRequest { success, ..Default::default() }
        });
        prop_oneof![
            8 => put().prop_map(|put| Some(Request::RequestPut(put))),
            8 => range.prop_map(|range| Some(Request::RequestRange(range))),
            8 => delete.prop_map(|delete| Some(Request::RequestDeleteRange(delete))),
            1 => nested.prop_map(|txn| Some(Request::RequestTxn(txn))),
            1 => Just(None),
        ]
        .prop_map(|request| pb::RequestOp { request })
    }

    fn request() -> impl Strategy<Value = pb::InternalRaftRequest> {
        let txn = (vec(compare(), 0..4), vec(operation(), 0..4), vec(operation(), 0..4))
            .prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure });
        let operation = prop_oneof![
            4 => txn.prop_map(|txn| pb::InternalRaftRequest { txn: Some(txn), ..Default::default() }),
            1 => put().prop_map(|put| pb::InternalRaftRequest { put: Some(put), ..Default::default() }),
        ];
        (operation, any::<u64>(), "[a-z]{0,3}").prop_map(|(request, id, username)| {
            let header = Some(pb::RequestHeader { id, username: username.into(), auth_revision: 0 });
            pb::InternalRaftRequest { header, ..request }
        })
    }

    proptest! {
        #[test]
        fn payloads_are_what_prost_writes(mut request in request()) {
            let expected = request.encode_to_vec();
            let payload = Payload::new(&mut request);
            let mut written = BytesMut::new();
            payload.write(&mut written);
            prop_assert_eq!(payload.length(), expected.len());
            prop_assert!(written == expected);
        }
    }

    /// Shows why the client's original bytes are not copied into the Raft log.
    #[test]
    fn an_unknown_field_can_hide_in_a_message_of_the_expected_length() {
        // Field 1 is -1 encoded in five bytes, followed by an unknown field 99 with two bytes of data.
        let sent = [0x08, 0xff, 0xff, 0xff, 0xff, 0x0f, 0x9a, 0x06, 2, b'a', b'b'];
        let decoded = pb::Compare::decode(&sent[..]).unwrap();
        assert_eq!(decoded, pb::Compare { result: -1, ..Default::default() });
        assert_eq!(decoded.encoded_len(), sent.len());
    }

    #[test]
    fn the_usual_transaction_is_simple() {
        let op = |request| vec![pb::RequestOp { request: Some(request) }];
        let mut txn = pb::TxnRequest {
            compare: vec![pb::Compare::default()],
            success: op(Request::RequestPut(pb::PutRequest::default())),
            failure: op(Request::RequestRange(pb::RangeRequest::default())),
        };
        assert!(Lengths::of(&txn).is_some());
        txn.compare = vec![pb::Compare::default(); MAX_PARTS - 1];
        assert!(Lengths::of(&txn).is_none(), "too long");
    }
}
