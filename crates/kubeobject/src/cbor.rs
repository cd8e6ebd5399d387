//! Converts the CBOR that the API server writes for custom resources to JSON.
//!
//! The API server encodes text as byte strings, and marks binary data, which JSON shows as base64, with tag 22. Map
//! keys are sorted in the output, as in API responses. Features that the API server never uses, such as indefinite
//! lengths, are rejected.
//!
//! **Source**: `k8s.io/apimachinery/pkg/runtime/serializer/cbor/internal/modes`, RFC 8949.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciborium_ll::{Decoder, Header, simple};
use serde_json::Value;

/// The "self-described CBOR" tag, which precedes the first item.
pub(crate) const SELF_DESCRIBED: &[u8] = &[0xd9, 0xd9, 0xf7];

const MAX_DEPTH: usize = 100;
const SHOWN_IN_BASE64: u64 = 22;

/// Converts a complete value to JSON. Returns `None` if any part of it is not something that Kubernetes would write.
pub(crate) fn to_json(value: &[u8]) -> Option<Value> {
    let mut rest = value.strip_prefix(SELF_DESCRIBED)?;
    let json = item(&mut rest, 0)?;
    rest.is_empty().then_some(json)
}

/// Converts the item at the start of `rest`, and removes it from there.
fn item(rest: &mut &[u8], depth: usize) -> Option<Value> {
    if depth > MAX_DEPTH {
        return None;
    }

    Some(match header(rest)? {
        Header::Positive(number) => number.into(),
        Header::Negative(number) => (-1 - i64::try_from(number).ok()?).into(),
        Header::Float(number) => float(number)?,
        Header::Simple(simple::FALSE) => false.into(),
        Header::Simple(simple::TRUE) => true.into(),
        Header::Simple(simple::NULL) => Value::Null,
        Header::Bytes(len) | Header::Text(len) => String::from_utf8_lossy(rest.split_off(..len?)?).into(),
        Header::Array(len) => (0..len?).map(|_| item(rest, depth + 1)).collect::<Option<_>>()?,
        Header::Map(len) => {
            let member = |_| Some((item(rest, depth + 1)?.as_str()?.to_owned(), item(rest, depth + 1)?));
            Value::from_iter((0..len?).map(member).collect::<Option<BTreeMap<_, _>>>()?)
        }
        Header::Tag(SHOWN_IN_BASE64) if let Some(bytes) = byte_string(rest) => BASE64.encode(bytes).into(),
        Header::Tag(_) => item(rest, depth + 1)?,
        Header::Simple(_) | Header::Break => return None,
    })
}

fn header(rest: &mut &[u8]) -> Option<Header> {
    Decoder::from(rest).pull().ok()
}

/// Removes the next item from `rest` only if it is a byte string.
fn byte_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut content = *rest;
    let Header::Bytes(len) = header(&mut content)? else { return None };
    *rest = content.get(len?..)?;
    content.get(..len?)
}

/// Prints whole numbers without a fraction, because JSON does not distinguish them from integers.
fn float(number: f64) -> Option<Value> {
    const EXACT: f64 = (1_u64 << 53) as f64;
    let is_whole = number.fract() == 0.0 && number.abs() < EXACT;
    if is_whole { Some((number as i64).into()) } else { number.is_finite().then(|| number.into()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_kubernetes_never_writes_is_not_read() {
        let read = |items: &[u8]| to_json(&[SELF_DESCRIBED, items].concat());
        assert_eq!(read(b"\x82\x41a\xf6"), Some(json!(["a", null])));
        assert_eq!(read(b"\x82\x41a"), None, "an item is missing");
        assert_eq!(read(b"\xf6\xf6"), None, "a trailing item");
        assert_eq!(read(b"\x9f\xff"), None, "indefinite length");
        assert_eq!(read(b"\xa1\x01\x01"), None, "a key that is not text");
        assert_eq!(read(b"\xf9\x7c\x00"), None, "infinity");
        assert_eq!(read(b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff"), None, "more items than bytes");
        assert_eq!(read(&[0x81; 100_000]), None, "too deep");
        assert_eq!(read(b"\x3b\xff\xff\xff\xff\xff\xff\xff\xff"), None, "out of range for i64");
    }

    #[test]
    fn only_a_tagged_byte_string_is_shown_in_base64() {
        let read = |items: &[u8]| to_json(&[SELF_DESCRIBED, items].concat());
        assert_eq!(read(b"\x83\xd6\x41a\xd6\x61a\xd7\x41a"), Some(json!(["YQ==", "a", "a"])));
        assert_eq!(read(b"\xd6\x42a"), None, "a byte is missing");
    }

    #[test]
    fn numbers_are_the_same_in_json() {
        let read = |items: &[u8]| to_json(&[SELF_DESCRIBED, items].concat()).unwrap();
        assert_eq!(read(b"\x3b\x7f\xff\xff\xff\xff\xff\xff\xff"), json!(i64::MIN));
        assert_eq!(read(b"\xf9\x3e\x00"), json!(1.5));
        assert_eq!(read(b"\xf9\xbc\x00"), json!(-1));
        assert_eq!(read(b"\xf9\x00\x01"), json!(5.960464477539063e-8));
        assert_eq!(read(b"\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a"), json!(1.1));
    }
}
