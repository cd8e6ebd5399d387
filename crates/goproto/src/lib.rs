//! Decodes the protobuf messages that etcd accepts and prost rejects.
//!
//! etcd keeps the fields of a client's request that it does not know, and writes them into Raft entries and user records.
//! Try prost first, and use this crate only if that fails, because it is slow. It differs from prost in these ways:
//!
//! - Unknown fields may have any form that some release of etcd accepts.
//! - A field of a client's message is ignored if it has the wrong wire type. etcd 3.7 treats it as an unknown field.
//! - Invalid UTF-8 in a text field is replaced, as Go does when it stores a member's name or URLs as JSON.
//!
//! A message is named as in its descriptor, such as `.authpb.User`. The functions recurse over its schema, so the caller must
//! take out a field that can nest without limit.

#![forbid(unsafe_code)]

mod wire;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

pub use wire::{Field, Malformed, Value, fields};

/// The schema of each message, by its full name.
static SCHEMAS: LazyLock<BTreeMap<String, DescriptorProto>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(proto::DESCRIPTORS).expect("the generated descriptors are valid");
    let mut schemas = BTreeMap::new();
    for file in &set.file {
        for message in &file.message_type {
            schemas.insert(format!(".{}.{}", file.package(), message.name()), message.clone());
        }
    }
    schemas
});

/// Decodes a message that a client has sent.
///
/// # Errors
/// Fails if etcd could not decode it either.
pub fn decode_from_client<M: Message + Default>(type_name: &str, encoded: &[u8]) -> Result<M, Malformed> {
    M::decode(&known_fields(type_name, encoded)?[..]).map_err(|_| Malformed)
}

/// Decodes a message that a member has built around the messages of a client.
///
/// # Errors
/// Also fails if one of its own fields has the wrong wire type, which can only be damage.
pub fn decode_from_member<M: Message + Default>(
    type_name: &str,
    fields: Vec<Field<'_>>,
) -> Result<M, Malformed> {
    let mut known = Vec::new();
    for field in fields {
        if let Copied::WrongType = copy(type_name, field, &mut known)? {
            return Err(Malformed);
        }
    }
    M::decode(&known[..]).map_err(|_| Malformed)
}

/// Encodes a message again, with only the fields that match its schema.
fn known_fields(type_name: &str, encoded: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut known = Vec::new();
    for field in fields(encoded)? {
        copy(type_name, field, &mut known)?;
    }
    Ok(known)
}

enum Copied {
    Known,
    Unknown,
    WrongType,
}

/// Appends a field of a message to `out`, if it matches the message's schema.
fn copy(type_name: &str, field: Field<'_>, out: &mut Vec<u8>) -> Result<Copied, Malformed> {
    let Field { number, value } = field;
    let schema = SCHEMAS[type_name].field.iter().find(|known| known.number().cast_unsigned() == number);
    let Some(schema) = schema else { return Ok(Copied::Unknown) };

    let content = match (schema.r#type(), value) {
        (Type::Message, Value::Delimited(message)) => known_fields(schema.type_name(), message)?,
        (Type::String, Value::Delimited(text)) => replace_invalid_utf8(text).into_bytes(),
        (Type::Bytes, Value::Delimited(bytes)) => bytes.to_vec(),
        (Type::Bool | Type::Enum | Type::Int64 | Type::Uint64, Value::Varint(value)) => {
            encode_key(number, WireType::Varint, out);
            encode_varint(value, out);
            return Ok(Copied::Known);
        }
        _ => return Ok(Copied::WrongType),
    };

    prost::encoding::bytes::encode(number, &content, out);
    Ok(Copied::Known)
}

/// Go replaces each invalid byte, whereas Rust replaces an incomplete sequence as a whole.
fn replace_invalid_utf8(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}
