//! Converts a JSON value to the protobuf encoding of a message, as the gateway of etcd 3.5 and earlier does.
//!
//! It differs from [`decode`](crate::decode) in these ways:
//! - A field may occur more than once, and the last value wins.
//! - Bytes must be padded standard base64, or an array of numbers.
//! - Integers cannot have exponents, but quoted integers may be surrounded by spaces.
//! - Unknown enum names are rejected.
//! - `null` is accepted as an empty message.
//! - Unpaired `\u` surrogates become replacement characters.
//!
//! The input must be a value produced by [`values`](crate::values).
//!
//! **Source**: `jsonpb/decode.go` in `golang/protobuf` 1.5, and Go's `encoding/json`, including their error messages.

use base64::Engine as _;

use crate::decode::{STANDARD, Wire, write_number, write_text};
use crate::schema::{Field, Kind, MessageId, SCHEMA};
use crate::text::DecodeError;
use crate::values::{Values, is_space};

const MAX_DEPTH: usize = 200;

/// Converts a JSON value to the protobuf encoding of `message`.
pub fn decode(message: MessageId, value: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut wire = Wire::with_capacity(value.len());
    decode_message(value, message, &mut wire, MAX_DEPTH)?;
    Ok(wire.finish())
}

fn decode_message(value: &[u8], id: MessageId, wire: &mut Wire, depth: usize) -> Result<(), DecodeError> {
    let depth = depth.checked_sub(1).ok_or_else(|| DecodeError("exceeded max depth".to_owned()))?;
    if value == b"null" {
        return Ok(());
    }
    if !value.starts_with(b"{") {
        return Err(mismatch(value, "map[string]json.RawMessage"));
    }
    let members = members(value);
    let last = |name: &str| members.iter().rev().find(|(key, _)| key == name).map(|(_, value)| *value);
    for field in &SCHEMA.get(id).fields {
        let Some(value) = last(&field.json_name).or_else(|| last(&field.name)) else { continue };
        if value == b"null" {
            continue;
        }
        if !field.repeated {
            decode_value(value, field, wire, depth)?;
            continue;
        }
        if !value.starts_with(b"[") {
            return Err(mismatch(value, "[]json.RawMessage"));
        }
        for element in elements(value) {
            decode_value(element, field, wire, depth)?;
        }
    }
    Ok(())
}

fn decode_value(value: &[u8], field: &Field, wire: &mut Wire, depth: usize) -> Result<(), DecodeError> {
    match field.kind {
        Kind::Message(id) => {
            let inner = wire.begin_message(field);
            decode_message(value, id, wire, depth)?;
            wire.end_inner(inner);
        }
        Kind::Bool => match value {
            b"true" => write_number(field, 1, wire),
            b"false" | b"null" => write_number(field, 0, wire),
            _ => return Err(mismatch(value, "bool")),
        },
        Kind::Int32 => {
            let number: i32 = integer(unquoted(value), "int32")?;
            write_number(field, i64::from(number) as u64, wire);
        }
        Kind::Int64 => {
            let number: i64 = integer(unquoted(value), "int64")?;
            write_number(field, number as u64, wire);
        }
        Kind::Uint32 => write_number(field, integer::<u32>(unquoted(value), "uint32")?.into(), wire),
        Kind::Uint64 => write_number(field, integer(unquoted(value), "uint64")?, wire),
        Kind::Enum(known) => {
            let number = match value.starts_with(b"\"") {
                true => enum_number(value, known)?,
                false => integer(value, "protoreflect.EnumNumber")?,
            };
            write_number(field, i64::from(number) as u64, wire);
        }
        Kind::String => match value {
            b"null" => write_text(field, b"", wire),
            _ if value.starts_with(b"\"") => write_text(field, text(value).as_bytes(), wire),
            _ => return Err(mismatch(value, "string")),
        },
        Kind::Bytes => write_text(field, &bytes(value)?, wire),
    }
    Ok(())
}

/// Returns Go's error for a JSON value that does not fit the Go type `kind`.
fn mismatch(value: &[u8], kind: &str) -> DecodeError {
    let found = match value.first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "bool",
        _ => "number",
    };
    DecodeError(format!("json: cannot unmarshal {found} into Go value of type {kind}"))
}

/// Parses an integer. If the integer was quoted, `text` is the content of the string and has not been validated yet, so
/// it is first checked to be one valid JSON value.
fn integer<T: std::str::FromStr + Default>(text: &[u8], kind: &str) -> Result<T, DecodeError> {
    let mut values = Values::default();
    values.push(text);
    let syntax = |error: crate::values::SyntaxError| DecodeError(error.to_string());
    let first = match values.next_value().map_err(syntax)? {
        Some(first) => Some(first),
        None => values.finish().map_err(|_| DecodeError("unexpected end of JSON input".to_owned()))?,
    };
    let first = first.ok_or_else(|| DecodeError("unexpected end of JSON input".to_owned()))?;
    let length = text.iter().take_while(|byte| is_space(**byte)).count() + first.len();
    if let Some(next) = text[length..].iter().find(|byte| !is_space(**byte)) {
        return Err(DecodeError(format!(
            "invalid character {} after top-level value",
            crate::values::quote(*next)
        )));
    }
    if first.as_ref() == b"null" {
        return Ok(T::default());
    }
    if !matches!(first.first(), Some(b'-' | b'0'..=b'9')) {
        return Err(mismatch(&first, kind));
    }
    let number = String::from_utf8_lossy(&first);
    let wrong =
        |_| DecodeError(format!("json: cannot unmarshal number {number} into Go value of type {kind}"));
    number.parse().map_err(wrong)
}

fn unquoted(value: &[u8]) -> &[u8] {
    value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(value)
}

fn enum_number(value: &[u8], known: usize) -> Result<i32, DecodeError> {
    let enumeration = SCHEMA.enumeration(known);
    let name = String::from_utf8_lossy(unquoted(value));
    let unknown = || {
        let value = String::from_utf8_lossy(value);
        DecodeError(format!("unknown value {value:?} for enum {}", enumeration.full_name))
    };
    enumeration.number(&name).ok_or_else(unknown)
}

fn bytes(value: &[u8]) -> Result<Vec<u8>, DecodeError> {
    match value.first() {
        Some(b'"') => {
            let text = text(value).replace(['\r', '\n'], "");
            let decoded = STANDARD.decode(&text);
            decoded.map_err(|_| {
                DecodeError(format!("illegal base64 data at input byte {}", first_illegal(text.as_bytes())))
            })
        }
        Some(b'[') => elements(value).into_iter().map(|element| integer(element, "uint8")).collect(),
        Some(b'n') => Ok(Vec::new()),
        _ => Err(mismatch(value, "[]uint8")),
    }
}

/// Returns the offset that Go's base64 decoder reports for invalid input.
fn first_illegal(text: &[u8]) -> usize {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let digits = text.iter().take_while(|byte| is_digit(byte)).count();
    match (text.get(digits), digits % 4) {
        (None, left) => digits - left,
        (Some(b'='), 2) => match text.get(digits + 1) {
            None => text.len(),
            Some(b'=') => digits + 2,
            Some(_) => digits,
        },
        (Some(b'='), 3) => digits + 1,
        (Some(_), _) => digits,
    }
}

/// Returns the names and values of an object's members, in order.
fn members(object: &[u8]) -> Vec<(String, &[u8])> {
    let mut parts = elements(object).into_iter();
    let mut members = Vec::new();
    while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
        members.push((text(name), value));
    }
    members
}

/// Returns the elements of an array, or the alternating names and values of an object.
fn elements(value: &[u8]) -> Vec<&[u8]> {
    let mut elements = Vec::new();
    let mut rest = &value[1..value.len() - 1];
    loop {
        let separators =
            rest.iter().take_while(|byte| is_space(**byte) || matches!(byte, b',' | b':')).count();
        rest = &rest[separators..];
        if rest.is_empty() {
            return elements;
        }
        let (element, after) = rest.split_at(value_len(rest));
        elements.push(element);
        rest = after;
    }
}

/// Returns the length of the JSON value at the start of `text`.
fn value_len(text: &[u8]) -> usize {
    let (mut depth, mut in_string, mut at) = (0_usize, false, 0);
    while let Some(byte) = text.get(at) {
        at += 1;
        match byte {
            b'\\' if in_string => at += 1,
            b'"' => in_string = !in_string,
            _ if in_string => continue,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            // Numbers and literals end at the next separator.
            _ if depth == 0 => {
                let is_end = |byte: &&u8| is_space(**byte) || matches!(byte, b',' | b':' | b']' | b'}');
                return at + text[at..].iter().take_while(|byte| !is_end(byte)).count();
            }
            _ => continue,
        }
        if depth == 0 && !in_string {
            break;
        }
    }
    at.min(text.len())
}

/// Unquotes and unescapes a JSON string.
fn text(quoted: &[u8]) -> String {
    let mut rest = unquoted(quoted);
    let mut text = String::with_capacity(rest.len());
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        text.push_str(&String::from_utf8_lossy(&rest[..at]));
        let mut units = Vec::new();
        rest = &rest[at..];
        while let Some(unit) = code_unit(rest) {
            units.push(unit);
            rest = &rest[6..];
        }
        text.extend(
            char::decode_utf16(units.iter().copied()).map(|read| read.unwrap_or(char::REPLACEMENT_CHARACTER)),
        );
        if units.is_empty() {
            text.push(match rest.get(1) {
                Some(b'b') => '\u{8}',
                Some(b'f') => '\u{c}',
                Some(b'n') => '\n',
                Some(b'r') => '\r',
                Some(b't') => '\t',
                other => char::from(other.copied().unwrap_or(b'\\')),
            });
            rest = rest.get(2..).unwrap_or_default();
        }
    }
    text + &String::from_utf8_lossy(rest)
}

/// Parses a `\uXXXX` escape at the start of `text`.
fn code_unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    // Check the digits explicitly, because `from_str_radix` would also accept a leading `+`.
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use super::*;

    fn to<M: prost::Message + Default>(name: &str, json: &str) -> Result<M, String> {
        let wire =
            decode(SCHEMA.message(name).unwrap(), json.as_bytes()).map_err(|error| error.to_string())?;
        Ok(M::decode(wire.as_slice()).unwrap())
    }

    #[test]
    fn an_escaped_character_has_four_digits() {
        assert_eq!(text(br#""\u0041\ud83d\ude00""#), "A😀");
        assert_eq!(text(br#""\u+041""#), "u+041");
    }

    fn range(json: &str) -> Result<pb::RangeRequest, String> {
        to("etcdserverpb.RangeRequest", json)
    }

    #[test]
    fn all_forms_of_values_are_taken() {
        let expected = pb::RangeRequest {
            key: "ab".into(),
            limit: 10,
            sort_order: 2,
            serializable: true,
            ..Default::default()
        };
        for json in [
            r#"{"key":"YWI=","limit":"10","sort_order":"DESCEND","serializable":true}"#,
            r#" {"key" : [97, 98] , "limit":" 10 ","sortOrder":2, "x":{"a":["}"]},"serializable" : true,"revision":null}"#
                .trim(),
            r#"{"key":"%%","key":"YW\u0049\n=","limit":1,"limit":10,"sort_order":2,"serializable":true}"#,
        ] {
            assert_eq!(range(json).unwrap(), expected, "{json}");
        }
        assert_eq!(range("null").unwrap(), pb::RangeRequest::default());
        let txn: pb::TxnRequest = to(
            "etcdserverpb.TxnRequest",
            r#"{"compare":[null,{"version":"0"}],"success":[{"requestPut":{"key":"YQ=="}}]}"#,
        )
        .unwrap();
        assert_eq!(txn.compare[1].target_union, Some(pb::compare::TargetUnion::Version(0)));
        assert_eq!((txn.compare.len(), txn.success.len()), (2, 1));
        let user: pb::AuthUserAddRequest =
            to("etcdserverpb.AuthUserAddRequest", r#"{"name":"a\ud800\u0041\"\ud83d\ude00\\"}"#).unwrap();
        assert_eq!(user.name, "a\u{fffd}A\"\u{1f600}\\");
    }

    #[test]
    fn refusals_are_those_of_go() {
        for (json, text) in [
            ("[]", "json: cannot unmarshal array into Go value of type map[string]json.RawMessage"),
            (r#"{"key":5}"#, "json: cannot unmarshal number into Go value of type []uint8"),
            (r#"{"key":"%%%"}"#, "illegal base64 data at input byte 0"),
            (r#"{"key":"YQ"}"#, "illegal base64 data at input byte 0"),
            (r#"{"limit":1e1}"#, "json: cannot unmarshal number 1e1 into Go value of type int64"),
            (r#"{"limit":""}"#, "unexpected end of JSON input"),
            (r#"{"limit":"x"}"#, "invalid character 'x' looking for beginning of value"),
            (r#"{"limit":"0x5"}"#, "invalid character 'x' after top-level value"),
            (r#"{"limit":true}"#, "json: cannot unmarshal bool into Go value of type int64"),
            (r#"{"serializable":"true"}"#, "json: cannot unmarshal string into Go value of type bool"),
            (
                r#"{"sort_order":"NOPE"}"#,
                r#"unknown value "\"NOPE\"" for enum etcdserverpb.RangeRequest.SortOrder"#,
            ),
        ] {
            assert_eq!(range(json).unwrap_err(), text, "{json}");
        }
    }
}
