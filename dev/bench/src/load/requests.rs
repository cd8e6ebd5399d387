//! Encodes requests and decodes responses without building the full protobuf messages. Building them costs a sixth of
//! the load generator's CPU time, which slows the server down when both share a core.

use bytes::BufMut;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use proto::etcdserverpb::compare::CompareTarget;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{ResponseHeader, TxnResponse};

use crate::wire::{Status, undecodable};

/// Appends a `PutRequest`. Keys and values passed to this module must not be empty: it always writes these fields,
/// whereas a protobuf encoder omits empty ones.
pub(super) fn put(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    put_field(out, 1, key);
    put_field(out, 2, value);
}

/// Appends a `RangeRequest` for one key.
pub(super) fn get(out: &mut Vec<u8>, key: &[u8], serializable: bool) {
    put_field(out, 1, key);
    if serializable {
        put_number(out, 7, 1);
    }
}

/// Appends a `TxnRequest` for a Kubernetes-style update: put if the key has this mod revision, otherwise get.
pub(super) fn update(out: &mut Vec<u8>, key: &[u8], mod_revision: i64, value: &[u8]) {
    let mod_revision = mod_revision as u64;
    let key_bytes = field_len(key.len());
    let compare_bytes = number_len(CompareTarget::Mod as u64) + key_bytes + number_len(mod_revision);
    let put_bytes = key_bytes + field_len(value.len());
    // TxnRequest.compare. The result EQUAL is the default and is therefore omitted.
    put_field_head(out, 1, compare_bytes);
    put_number(out, 2, CompareTarget::Mod as u64);
    put_field(out, 3, key);
    put_number(out, 6, mod_revision);
    // TxnRequest.success, RequestOp.request_put
    put_field_head(out, 2, field_len(put_bytes));
    put_field_head(out, 2, put_bytes);
    put(out, key, value);
    // TxnRequest.failure, RequestOp.request_range
    put_field_head(out, 3, field_len(key_bytes));
    put_field_head(out, 1, key_bytes);
    get(out, key, false);
}

/// Returns the key's mod revision from the `TxnResponse` to an update.
pub(super) fn revision(answer: &[u8]) -> Result<i64, Status> {
    let outcome = Outcome::decode(answer).map_err(undecodable)?;
    if outcome.succeeded {
        return Ok(outcome.header.map_or(0, |header| header.revision));
    }
    let answer = TxnResponse::decode(answer).map_err(undecodable)?;
    let response = answer.responses.first().and_then(|op| op.response.as_ref());
    let Some(Response::ResponseRange(range)) = response else { return Ok(0) };
    Ok(range.kvs.first().map_or(0, |kv| kv.mod_revision))
}

/// The fields that are needed from a successful `TxnResponse`. The other fields are skipped.
#[derive(Clone, PartialEq, Message)]
struct Outcome {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

/// Returns the encoded size of a field with a payload of `bytes` bytes. All tags here take one byte.
fn field_len(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

fn number_len(number: u64) -> usize {
    1 + encoded_len_varint(number)
}

fn put_field_head(out: &mut Vec<u8>, tag: u32, bytes: usize) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(bytes as u64, out);
}

fn put_field(out: &mut Vec<u8>, tag: u32, bytes: &[u8]) {
    put_field_head(out, tag, bytes.len());
    out.put_slice(bytes);
}

fn put_number(out: &mut Vec<u8>, tag: u32, number: u64) {
    encode_key(tag, WireType::Varint, out);
    encode_varint(number, out);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
    use proto::etcdserverpb::request_op::Request;
    use proto::etcdserverpb::{
        Compare, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest,
    };
    use proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn requests_are_what_the_messages_encode_to() {
        let written = |write: &dyn Fn(&mut Vec<u8>)| {
            let mut out = Vec::new();
            write(&mut out);
            out
        };
        for (key_bytes, value_bytes, revision) in
            [(1, 1, 0), (40, 1000, 128), (127, 16_384, i64::MAX), (128, 127, 1)]
        {
            let (key, value) = (Bytes::from(vec![b'k'; key_bytes]), Bytes::from(vec![b'v'; value_bytes]));
            let put_request = PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
            assert_eq!(written(&|out| put(out, &key, &value)), put_request.encode_to_vec());
            let get_request = RangeRequest { key: key.clone(), ..Default::default() };
            assert_eq!(written(&|out| get(out, &key, false)), get_request.encode_to_vec());
            let serializable = RangeRequest { serializable: true, ..get_request.clone() };
            assert_eq!(written(&|out| get(out, &key, true)), serializable.encode_to_vec());
            let compare = Compare {
                result: CompareResult::Equal as i32,
                target: CompareTarget::Mod as i32,
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Default::default()
            };
            let txn = TxnRequest {
                compare: vec![compare],
                success: vec![RequestOp { request: Some(Request::RequestPut(put_request)) }],
                failure: vec![RequestOp { request: Some(Request::RequestRange(get_request)) }],
            };
            assert_eq!(written(&|out| update(out, &key, revision, &value)), txn.encode_to_vec());
        }
    }

    fn answer(succeeded: bool, response: Response) -> Vec<u8> {
        let header = Some(ResponseHeader { revision: 7, ..Default::default() });
        let responses = vec![ResponseOp { response: Some(response) }];
        TxnResponse { header, succeeded, responses }.encode_to_vec()
    }

    #[test]
    fn the_revision_is_that_of_the_put_or_of_the_key_found() {
        let put = Response::ResponsePut(PutResponse::default());
        assert_eq!(revision(&answer(true, put)).unwrap(), 7);
        let kvs = vec![KeyValue { mod_revision: 5, ..Default::default() }];
        let found = Response::ResponseRange(RangeResponse { kvs, ..Default::default() });
        assert_eq!(revision(&answer(false, found)).unwrap(), 5);
        let nothing = Response::ResponseRange(RangeResponse::default());
        assert_eq!(revision(&answer(false, nothing)).unwrap(), 0);
        assert_eq!(revision(&[0xff]).unwrap_err().code, 13);
    }
}
