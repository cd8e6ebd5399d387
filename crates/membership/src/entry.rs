//! Decodes the payload of a normal Raft entry, in the current format and in that of etcd 3.5.
//!
//! etcd 3.5 proposes member attributes and the cluster version as a bare v2 `Request`. As in etcd, a payload that
//! cannot be decoded as an `InternalRaftRequest` is treated as a `Request`. A `Request` never decodes as an
//! `InternalRaftRequest` by accident. Its field 3 is a path that starts with `/`. In an `InternalRaftRequest`, field 3
//! is a `RangeRequest`, which cannot start with that byte.
//!
//! Legacy entries are translated to the equivalent request of later versions, so no other code needs to handle them.
//!
//! Every request that a member of etcd can propose must be readable, because a member cannot skip an entry. prost decodes
//! the usual ones, and [`lenient`] the others. A transaction of etcd can be nested so deeply that even dropping it would
//! overflow a thread's stack, so [`with_request`] lends it to a closure that runs on a large enough one.
//!
//! **Source**: etcd `server/etcdserver/{server,apply_v2}.go` of 3.5 and 3.6.

mod lenient;
mod payload;

use bytes::{Buf, Bytes};
use prost::Message;
use proto::etcdserverpb::legacy::Request;
use proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use proto::membershippb::{
    Attributes as ProtoAttributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest,
};
use types::{MemberId, Version};

use crate::json::JsonError;
use crate::member::Attributes;
pub use payload::Payload;

/// How many levels of transactions a client may nest in a transaction. prost cannot decode the entry of a deeper one, so it
/// would stop a member of retcd 0.9.0.
pub const MAX_NESTED_LEVELS: usize = 48;

/// The stack that the closure of [`with_request`] may use for each level of nested transactions, and besides them.
const STACK_BYTES_PER_LEVEL: usize = 8 << 10;
const BASE_STACK_BYTES: usize = 2 << 20;

/// A Raft entry cannot be interpreted by this release.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    #[error("entry of {len} bytes cannot be decoded as a request")]
    Undecodable {
        /// The length of the entry in bytes.
        len: usize,
        /// The error from trying to decode the entry as an `InternalRaftRequest`.
        #[source]
        source: prost::DecodeError,
    },
    /// The entry is a v2 request from a client, rather than one that etcd 3.5 generates internally.
    #[error(
        "entry holds a v2 request that is not supported: {method} {path}; start etcd 3.5 once on this data directory to apply it"
    )]
    V2Request { method: String, path: String },
    /// The value of a v2 request cannot be parsed.
    #[error("entry holds a v2 request whose value cannot be read: {path}")]
    V2Value {
        path: String,
        /// The JSON parse error. It is `None` if this kind of value is not JSON.
        #[source]
        source: Option<JsonError>,
    },
}

/// The request in a normal entry. It is `None` if there is nothing to apply: the entry is empty (as the first entry of each
/// term is), or it is a v2 `SYNC` or `QGET`, which concern only v2 keys.
pub type Decoded = Result<Option<InternalRaftRequest>, EntryError>;

/// Decodes the data of a normal entry, and passes the result to `read`.
///
/// `read` may recurse over nested transactions. It must not return them, because its caller's stack may be too small.
pub fn with_request<T>(data: &Bytes, read: impl FnOnce(Decoded) -> T) -> T {
    let strict_error = match decode_strictly(data) {
        Ok(decoded) => return read(decoded),
        Err(error) => error,
    };
    let undecodable = |_| EntryError::Undecodable { len: data.len(), source: strict_error.clone() };

    let (request, txn) = match lenient::split(data) {
        Ok(lenient::Parts { request, txn: Some(txn) }) => (request, txn),
        other => return read(other.map(|parts| Some(parts.request)).map_err(undecodable)),
    };
    let levels = match lenient::nested_levels(txn) {
        Ok(levels) => levels,
        Err(malformed) => return read(Err(undecodable(malformed))),
    };

    stacker::grow(BASE_STACK_BYTES + levels * STACK_BYTES_PER_LEVEL, || {
        let txn = lenient::txn(txn).map_err(undecodable);
        read(txn.map(|txn| Some(InternalRaftRequest { txn: Some(txn), ..request })))
    })
}

/// Like [`with_request`], for a caller that does not look into transactions. A transaction is returned as an empty one.
pub fn decode_outline(data: &Bytes) -> Decoded {
    with_request(data, |decoded| {
        let Some(request) = decoded? else { return Ok(None) };
        Ok(Some(InternalRaftRequest { txn: request.txn.map(|_| TxnRequest::default()), ..request }))
    })
}

/// Fails if the entry is damaged, or if only [`lenient`] can read it.
fn decode_strictly(data: &Bytes) -> Result<Decoded, prost::DecodeError> {
    if data.is_empty() {
        return Ok(Ok(None));
    }
    match read(data)? {
        Form::Current(request) => Ok(Ok(Some(request))),
        Form::V2(request) => Ok(translate(request)),
    }
}

/// Builds the request with which a member publishes its name and client URLs.
pub fn publication(member: MemberId, attributes: Attributes) -> InternalRaftRequest {
    let Attributes { name, client_urls } = attributes;
    let member_attributes = Some(ProtoAttributes { name, client_urls });
    let set = ClusterMemberAttrSetRequest { member_id: member.0, member_attributes };
    InternalRaftRequest { cluster_member_attr_set: Some(Box::new(set)), ..Default::default() }
}

/// Builds the request with which the leader sets the cluster version.
pub fn version_change(version: Version) -> InternalRaftRequest {
    let set = ClusterVersionSetRequest { ver: version.to_string() };
    InternalRaftRequest { cluster_version_set: Some(Box::new(set)), ..Default::default() }
}

/// Returns the request in a normal entry if it is a v2 request.
pub(crate) fn v2_request(data: &Bytes) -> Option<Request> {
    match read(data) {
        Ok(Form::V2(request)) => Some(request),
        _ => None,
    }
}

#[expect(
    clippy::large_enum_variant,
    reason = "the value is short-lived, and boxing would cost an allocation per entry"
)]
enum Form {
    Current(InternalRaftRequest),
    V2(Request),
}

fn read(data: &Bytes) -> Result<Form, prost::DecodeError> {
    match InternalRaftRequest::decode(data.clone()) {
        Ok(request) if is_empty_request(&request) => {
            Ok(wrapped_v2_request(data.clone()).map_or(Form::Current(request), Form::V2))
        }
        Ok(request) => Ok(Form::Current(request)),
        Err(source) => match decode_v2(data.clone()) {
            Ok(request) if request.method.is_some() => Ok(Form::V2(request)),
            _ => Err(source),
        },
    }
}

/// Decodes a v2 request. Go allows any bytes in its key and values, so invalid UTF-8 is replaced instead of rejected.
fn decode_v2(mut data: Bytes) -> Result<Request, prost::DecodeError> {
    use prost::encoding::{self, DecodeContext};
    let mut request = Request::default();
    while data.has_remaining() {
        let (tag, wire_type) = encoding::decode_key(&mut data)?;
        let field = match tag {
            3 => &mut request.path,
            4 => &mut request.val,
            6 => &mut request.prev_value,
            _ => {
                request.merge_field(tag, wire_type, &mut data, DecodeContext::default())?;
                continue;
            }
        };
        let mut raw = Bytes::new();
        encoding::bytes::merge(wire_type, &mut raw, &mut data, DecodeContext::default())?;
        *field = Some(String::from_utf8_lossy(&raw).into_owned());
    }
    Ok(request)
}

fn is_empty_request(request: &InternalRaftRequest) -> bool {
    request.header.is_none() && *request == InternalRaftRequest { id: request.id, ..Default::default() }
}

/// Extracts the v2 request that etcd up to 3.6 may wrap in field 2 of an `InternalRaftRequest`.
fn wrapped_v2_request(mut data: Bytes) -> Option<Request> {
    use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
    while data.has_remaining() {
        let (tag, wire_type) = decode_key(&mut data).ok()?;
        if (tag, wire_type) == (2, WireType::LengthDelimited) {
            let len = usize::try_from(decode_varint(&mut data).ok()?).ok()?;
            return (len <= data.len()).then(|| decode_v2(data.split_to(len)).ok())?;
        }
        skip_field(wire_type, tag, &mut data, DecodeContext::default()).ok()?;
    }
    None
}

fn translate(v2: Request) -> Decoded {
    let method = v2.method.unwrap_or_default();
    let path = v2.path.unwrap_or_default();
    let value = v2.val.unwrap_or_default();
    let request = match (method.as_str(), path.as_str()) {
        ("SYNC" | "QGET", _) => return Ok(None),
        ("PUT", "/0/version") => match value.parse() {
            Ok(version) => version_change(version),
            Err(_) => return Err(EntryError::V2Value { path, source: None }),
        },
        ("PUT", _) => {
            let Some(member) = attributes_path(&path) else {
                return Err(EntryError::V2Request { method, path });
            };
            match Attributes::from_json(value.as_bytes()) {
                Ok(attributes) => publication(member, attributes),
                Err(source) => return Err(EntryError::V2Value { path, source: Some(source) }),
            }
        }
        _ => return Err(EntryError::V2Request { method, path }),
    };
    Ok(Some(InternalRaftRequest { id: v2.id.unwrap_or_default(), ..request }))
}

/// Parses the member ID from `/0/members/<hex id>/attributes`.
fn attributes_path(path: &str) -> Option<MemberId> {
    path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::{PutRequest, RequestHeader};

    /// The data of entries 3 and 4 in the fixture `clean-3.5.30`.
    const ATTRIBUTES: &[u8] = b"\x08\x81\xdc\xca\x92\xd1\xbf\xa8\x90@\x12\x03PUT\x1a&/0/members/f1805392ad554020/attributes\"6{\"name\":\"fx1\",\"clientURLs\":[\"http://127.0.0.1:22379\"]}(\x002\x008\x00H\x00P\x00X\x00`\x00h\x00p\x00x\x00\x80\x01\x00";
    const VERSION: &[u8] = b"\x08\x82\xdc\xca\x92\xd1\xbf\xa8\x90@\x12\x03PUT\x1a\n/0/version\"\x053.5.0(\x002\x008\x00H\x00P\x00X\x00`\x00h\x00p\x00x\x00\x80\x01\x00";

    fn decode(data: &[u8]) -> Decoded {
        with_request(&Bytes::copy_from_slice(data), |decoded| decoded)
    }

    fn v2(method: &str, path: &str, val: &str) -> Vec<u8> {
        let text = |text: &str| Some(text.to_owned());
        Request { id: Some(7), method: text(method), path: text(path), val: text(val), ..Default::default() }
            .encode_to_vec()
    }

    #[test]
    fn recorded_legacy_entries_become_current_requests() {
        let request = decode(ATTRIBUTES).unwrap().unwrap();
        assert_eq!(request.id, 4_620_871_325_988_335_105); // the top 16 bits are the member ID's low 16 bits
        let set = request.cluster_member_attr_set.unwrap();
        assert_eq!(MemberId(set.member_id).to_string(), "f1805392ad554020");
        let attributes = set.member_attributes.unwrap();
        assert_eq!(
            (attributes.name.as_str(), &attributes.client_urls[..]),
            ("fx1", &["http://127.0.0.1:22379".to_owned()][..])
        );

        let request = decode(VERSION).unwrap().unwrap();
        assert_eq!(request.cluster_version_set.unwrap().ver, "3.5.0");
    }

    #[test]
    fn current_requests_pass_through() {
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id: 9, ..Default::default() }),
            put: Some(PutRequest { key: "k".into(), ..Default::default() }),
            ..Default::default()
        };
        assert_eq!(decode(&request.encode_to_vec()).unwrap(), Some(request));
        assert_eq!(decode(b"").unwrap(), None);
    }

    #[test]
    fn a_wrapped_v2_request_is_understood() {
        let mut data = vec![0x08, 5, 0x12, VERSION.len() as u8];
        data.extend_from_slice(VERSION);
        assert_eq!(decode(&data).unwrap().unwrap().cluster_version_set.unwrap().ver, "3.5.0");
        data.truncate(20);
        assert!(decode(&data).is_err());
    }

    #[test]
    fn other_v2_requests_are_named() {
        assert_eq!(decode(&v2("SYNC", "/", "")).unwrap(), None);
        assert_eq!(decode(&v2("QGET", "/1/x", "")).unwrap(), None);
        for (method, path, value, text) in [
            ("DELETE", "/1/x", "", "entry holds a v2 request that is not supported: DELETE /1/x"),
            ("PUT", "/1/x", "", "entry holds a v2 request that is not supported: PUT /1/x"),
            ("PUT", "/0/members/zz/attributes", "{}", "not supported: PUT /0/members/zz/attributes"),
            ("PUT", "/0/version", "x", "whose value cannot be read: /0/version"),
            ("PUT", "/0/members/1/attributes", "[", "whose value cannot be read: /0/members/1/attributes"),
        ] {
            let error = decode(&v2(method, path, value)).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
        assert!(matches!(decode(b"\xff\xff"), Err(EntryError::Undecodable { len: 2, .. })));
    }

    #[test]
    fn a_v2_write_may_hold_invalid_utf8() {
        // The key, the value and the previous value each hold the byte 0xff.
        let error = decode(b"\x08\x07\x12\x03PUT\x1a\x04/1/\xff\x22\x01\xff\x32\x01\xff").unwrap_err();
        assert!(matches!(&error, EntryError::V2Request { path, .. } if path == "/1/\u{fffd}"), "{error}");
    }
}
