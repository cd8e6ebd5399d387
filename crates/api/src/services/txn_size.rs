//! Measures a transaction before it is decoded, in one pass over its bytes that allocates nothing.
//!
//! An operation of two bytes takes over a hundred once it is decoded, so the size of a request says little about the memory
//! that it needs.

use membership::MAX_NESTED_LEVELS;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::etcdserverpb as pb;

use crate::error::Error;
use crate::grpc::{Code, Status, unmarshalling_failed};

/// The field numbers of the three lists of a `TxnRequest`, and of the transaction in a `RequestOp`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const NESTED_TXN: u32 = 4;

/// The smallest capacity that a vector allocates.
const MIN_CAPACITY: usize = 4;
/// A transaction that needs at most this much is decoded even if it has too many operations. Its validation can then report
/// the first of several faults, as etcd does.
const HARMLESS_BYTES: usize = 1 << 20;

/// Returns the memory that the decoded transaction and its response need, apart from their keys and values.
///
/// # Errors
/// Fails if the transaction is malformed or nested too deeply, or if it is large and has too many operations.
pub(super) fn measure(txn: &[u8], max_ops: usize) -> Result<usize, Status> {
    let size = Size::of(txn, 0)?;
    if size.counted_ops > max_ops && size.bytes > HARMLESS_BYTES {
        return Err(Error::TooManyOps.status());
    }
    Ok(size.bytes)
}

#[derive(Default)]
struct Size {
    bytes: usize,
    /// What etcd compares with `--max-txn-ops`: the length of the longest list, plus the highest such count of a nested
    /// transaction.
    counted_ops: usize,
}

impl Size {
    fn of(mut txn: &[u8], level: usize) -> Result<Self, Status> {
        if level > MAX_NESTED_LEVELS {
            let text = format!("transactions may be nested at most {MAX_NESTED_LEVELS} levels deep");
            return Err(Status::new(Code::InvalidArgument, text));
        }

        let mut lengths = [0_usize; 3];
        let mut nested = Self::default();
        while let Some((number, mut content)) = next_message(&mut txn)? {
            if let COMPARE..=FAILURE = number {
                lengths[(number - COMPARE) as usize] += 1;
            }
            if !matches!(number, SUCCESS | FAILURE) {
                continue;
            }

            // Decoding merges the transactions of one operation, so an operation may be longer than is counted here. Its
            // memory is counted in any case, and the validation has the last word.
            while let Some((number, content)) = next_message(&mut content)? {
                if number == NESTED_TXN {
                    let size = Self::of(content, level + 1)?;
                    nested.bytes += size.bytes;
                    nested.counted_ops = nested.counted_ops.max(size.counted_ops);
                }
            }
        }

        let [compares, successes, failures] = lengths;
        let bytes = capacity(compares) * size_of::<pb::Compare>()
            + (capacity(successes) + capacity(failures)) * size_of::<pb::RequestOp>()
            + successes.max(failures) * size_of::<pb::ResponseOp>();
        let longest = compares.max(successes).max(failures);
        Ok(Self { bytes: bytes + nested.bytes, counted_ops: longest + nested.counted_ops })
    }
}

/// Returns the capacity of a vector that has grown to this length.
fn capacity(length: usize) -> usize {
    if length == 0 { 0 } else { length.next_power_of_two().max(MIN_CAPACITY) }
}

/// Returns the number and content of the next length-delimited field.
fn next_message<'a>(fields: &mut &'a [u8]) -> Result<Option<(u32, &'a [u8])>, Status> {
    while !fields.is_empty() {
        let (number, wire_type) = decode_key(fields).map_err(unmarshalling_failed)?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, number, fields, DecodeContext::default()).map_err(unmarshalling_failed)?;
            continue;
        }

        let length = decode_varint(fields).map_err(unmarshalling_failed)?;
        let content = usize::try_from(length).ok().and_then(|length| fields.split_off(..length));
        return Ok(Some((number, content.ok_or_else(|| unmarshalling_failed("unexpected EOF"))?)));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use pb::request_op::Request;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::Message;
    use types::CompatVersion;

    use super::super::validate;
    use super::*;

    fn containing(txn: pb::TxnRequest) -> pb::RequestOp {
        pb::RequestOp { request: Some(Request::RequestTxn(txn)) }
    }

    fn nested(levels: usize) -> Vec<u8> {
        let wrap = |txn, _| pb::TxnRequest { failure: vec![containing(txn)], ..Default::default() };
        (0..levels).fold(pb::TxnRequest::default(), wrap).encode_to_vec()
    }

    fn allocated(txn: &pb::TxnRequest) -> usize {
        let inner = txn.success.iter().chain(&txn.failure).map(|operation| match &operation.request {
            Some(Request::RequestTxn(nested)) => allocated(nested),
            _ => 0,
        });
        txn.compare.capacity() * size_of::<pb::Compare>()
            + (txn.success.capacity() + txn.failure.capacity()) * size_of::<pb::RequestOp>()
            + inner.sum::<usize>()
    }

    fn transaction() -> impl Strategy<Value = pb::TxnRequest> {
        Just(pb::TxnRequest::default()).prop_recursive(4, 200, 10, |inner| {
            let compare = pb::Compare { key: "k".into(), ..Default::default() };
            let branch = || vec(inner.clone().prop_map(containing), 0..10);
            (vec(Just(compare), 0..10), branch(), branch())
                .prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure })
        })
    }

    #[test]
    fn the_deepest_transaction_has_48_nested_levels() {
        assert!(measure(&nested(48), 128).is_ok());
        for levels in [49, 50, 127, 300] {
            assert_eq!(measure(&nested(levels), 1000).unwrap_err().code, Code::InvalidArgument);
        }
    }

    #[test]
    fn long_lists_are_refused_without_decoding() {
        for empty_part in [b"\x0a\x00", b"\x12\x00", b"\x1a\x00"] {
            assert_eq!(measure(&empty_part.repeat(100_000), 128), Err(Error::TooManyOps.status()));
            assert!(measure(&empty_part.repeat(100_000), 100_000).unwrap() > 10_000_000);
        }
    }

    /// prost notices this only after it has decoded the whole nested transaction.
    #[test]
    fn a_transaction_cannot_hide_beyond_the_end_of_its_operation() {
        let txn = [&b"\x12\x02\x22\x64"[..], &b"\x12\x00".repeat(50)].concat();
        assert_eq!(measure(&txn, 128).unwrap_err().code, Code::Internal);
    }

    proptest! {
        #[test]
        fn the_size_agrees_with_the_decoded_transaction(txn in transaction(), max_ops in 0..30_usize) {
            let encoded = txn.encode_to_vec();
            let size = Size::of(&encoded, 0).unwrap();
            let decoded = pb::TxnRequest::decode(&encoded[..]).unwrap();

            prop_assert!(size.bytes >= allocated(&decoded));
            prop_assert_eq!(size.counted_ops <= max_ops, validate::txn(&decoded, max_ops, CompatVersion::V3_7).is_ok());
        }
    }
}
