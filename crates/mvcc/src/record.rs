//! Encodes and parses stored records (`mvccpb.KeyValue`) directly, without building a prost message.
//!
//! A record in the `key` bucket is exactly the encoded `KeyValue` that clients receive, so an ordinary read copies it
//! without decoding. This module serves the few callers that need individual fields.
//!
//! ```text
//! KeyValue { key=1 bytes, create_revision=2, mod_revision=3, version=4 varints, value=5 bytes, lease=6 varint }
//! ```
//! Fields with a zero value are omitted (proto3). A tombstone holds only `key`. An empty record is valid and parses as
//! the empty key; `etcdutl snapshot restore --bump-revision` writes one.

use bytes::{BufMut, Bytes, BytesMut};
use types::BytesArena;
use types::varint::{self, DecodeError};
pub use types::varint::{encoded_len as varint_len, put as put_varint};

/// The fields of a record, borrowed from its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordFields<'a> {
    pub key: &'a [u8],
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of this record.
    pub mod_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    pub value: &'a [u8],
    /// The ID of the attached lease, or 0 if there is none.
    pub lease: i64,
}

/// A stored record is not a valid `KeyValue` message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record is not a valid KeyValue message: {reason} at byte {offset} of {len}")]
pub struct MalformedRecord {
    /// A description of the defect.
    pub reason: &'static str,
    /// The byte offset at which parsing failed.
    pub offset: usize,
    /// The length of the record in bytes.
    pub len: usize,
}

/// Parses all fields of a record.
pub fn parse(bytes: &[u8]) -> Result<RecordFields<'_>, MalformedRecord> {
    let mut fields = RecordFields::default();
    let mut reader = Reader { bytes, at: 0 };
    while reader.at < bytes.len() {
        let tag = reader.varint()?;
        match (tag >> 3, tag & 7) {
            (1, 2) => fields.key = reader.bytes()?,
            (2, 0) => fields.create_revision = reader.varint()? as i64,
            (3, 0) => fields.mod_revision = reader.varint()? as i64,
            (4, 0) => fields.version = reader.varint()? as i64,
            (5, 2) => fields.value = reader.bytes()?,
            (6, 0) => fields.lease = reader.varint()? as i64,
            (0, _) => return Err(reader.malformed("field number 0")),
            (1..=6, _) => return Err(reader.malformed("wrong wire type")),
            (_, wire_type) => reader.skip(wire_type)?,
        }
    }
    Ok(fields)
}

/// Parses only the key, which is the first field in every record that etcd or retcd writes.
pub fn key_of(bytes: &[u8]) -> Result<&[u8], MalformedRecord> {
    let mut reader = Reader { bytes, at: 0 };
    if bytes.first() == Some(&0x0a) {
        reader.at = 1;
        let key = reader.bytes()?;
        // If the key field (tag 0x0a) occurs a second time, the whole record must be parsed, because in protobuf the
        // last occurrence wins. Neither etcd nor retcd writes such a record.
        if bytes.get(reader.at) != Some(&0x0a) {
            return Ok(key);
        }
    }
    parse(bytes).map(|fields| fields.key)
}

/// Encodes a record into a new allocation.
pub fn encode(fields: &RecordFields<'_>) -> Bytes {
    let mut record = BytesMut::with_capacity(encoded_len(fields));
    write(&mut record, fields);
    record.freeze()
}

/// Encodes a record into memory from `arena`.
pub(crate) fn encode_in(arena: &mut BytesArena, fields: &RecordFields<'_>) -> Bytes {
    arena.build(encoded_len(fields), |out| write(out, fields))
}

/// Appends an encoded record to `out`.
pub fn write(out: &mut impl BufMut, fields: &RecordFields<'_>) {
    if !fields.key.is_empty() {
        put_bytes_field(out, 1, fields.key);
    }
    for (number, value) in [(2, fields.create_revision), (3, fields.mod_revision), (4, fields.version)] {
        put_varint_field(out, number, value);
    }
    if !fields.value.is_empty() {
        put_bytes_field(out, 5, fields.value);
    }
    put_varint_field(out, 6, fields.lease);
}

/// Returns the number of bytes that [`write()`] appends.
pub fn encoded_len(fields: &RecordFields<'_>) -> usize {
    bytes_field_len(fields.key)
        + varint_field_len(fields.create_revision)
        + varint_field_len(fields.mod_revision)
        + varint_field_len(fields.version)
        + bytes_field_len(fields.value)
        + varint_field_len(fields.lease)
}

/// Encodes the stored form of a tombstone into memory from `arena`.
pub(crate) fn encode_tombstone_in(arena: &mut BytesArena, key: &[u8]) -> Bytes {
    encode_in(arena, &RecordFields { key, ..RecordFields::default() })
}

/// Encodes the `KeyValue` that a watcher receives for a deletion.
pub(crate) fn encode_deleted(key: &[u8], mod_revision: i64) -> Bytes {
    encode(&RecordFields { key, mod_revision, ..RecordFields::default() })
}

/// Appends a length-delimited field, even if it is empty.
pub(crate) fn put_bytes_field(out: &mut impl BufMut, number: u32, bytes: &[u8]) {
    put_varint(out, u64::from(number << 3 | 2));
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn put_varint_field(out: &mut impl BufMut, number: u32, value: i64) {
    if value != 0 {
        put_varint(out, u64::from(number << 3));
        put_varint(out, value as u64);
    }
}

fn bytes_field_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { 1 + varint_len(bytes.len() as u64) + bytes.len() }
}

fn varint_field_len(value: i64) -> usize {
    if value == 0 { 0 } else { 1 + varint_len(value as u64) }
}

/// Reads one length-delimited value from the start of `bytes`. Returns its contents and the remaining bytes.
pub(crate) fn split_delimited(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut reader = Reader { bytes, at: 0 };
    let content = reader.bytes().ok()?;
    Some((content, &bytes[reader.at..]))
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn malformed(&self, reason: &'static str) -> MalformedRecord {
        MalformedRecord { reason, offset: self.at, len: self.bytes.len() }
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<u64, MalformedRecord> {
        // Every tag, and most lengths, take one byte.
        if let Some(&byte @ ..0x80) = self.bytes.get(self.at) {
            self.at += 1;
            return Ok(byte.into());
        }
        let (reason, offset) = match varint::decode(&self.bytes[self.at..]) {
            Ok((value, rest)) => {
                self.at = self.bytes.len() - rest.len();
                return Ok(value);
            }
            Err(DecodeError::Truncated) => ("truncated varint", self.bytes.len()),
            Err(DecodeError::Overflow) => ("varint is too long", self.at + varint::MAX_LEN),
        };
        Err(MalformedRecord { reason, offset, len: self.bytes.len() })
    }

    #[inline(always)]
    fn bytes(&mut self) -> Result<&'a [u8], MalformedRecord> {
        let len = self.varint()?;
        let rest = &self.bytes[self.at..];
        if len > rest.len() as u64 {
            return Err(self.malformed("field longer than the record"));
        }
        self.at += len as usize;
        Ok(&rest[..len as usize])
    }

    fn skip(&mut self, wire_type: u64) -> Result<(), MalformedRecord> {
        let fixed = match wire_type {
            0 => return self.varint().map(drop),
            2 => return self.bytes().map(drop),
            1 => 8,
            5 => 4,
            _ => return Err(self.malformed("unknown wire type")),
        };
        if self.bytes.len() - self.at < fixed {
            return Err(self.malformed("truncated field"));
        }
        self.at += fixed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message;
    use proto::mvccpb::KeyValue;

    proptest! {
        #[test]
        fn bytes_are_those_of_prost(
            key in prop::collection::vec(any::<u8>(), 0..200), value in prop::collection::vec(any::<u8>(), 0..200),
            numbers in any::<[i64; 4]>(), zero in 0usize..5,
        ) {
            let mut numbers = numbers;
            if let Some(number) = numbers.get_mut(zero) { *number = 0 }
            let [create_revision, mod_revision, version, lease] = numbers;
            let fields = RecordFields { key: &key, create_revision, mod_revision, version, value: &value, lease };
            let kv = KeyValue {
                key: key.clone().into(), create_revision, mod_revision, version, value: value.clone().into(), lease,
            };
            let record = encode(&fields);
            prop_assert_eq!(&record[..], &kv.encode_to_vec()[..]);
            prop_assert_eq!(record.len(), encoded_len(&fields));
            prop_assert_eq!(parse(&record).unwrap(), fields);
            prop_assert_eq!(key_of(&record).unwrap(), &key[..]);
        }

        #[test]
        fn junk_never_panics_and_agrees_with_prost(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let (Ok(fields), Ok(kv)) = (parse(&bytes), KeyValue::decode(&bytes[..])) {
                prop_assert_eq!(fields.key, &kv.key[..]);
                prop_assert_eq!(fields.lease, kv.lease);
                prop_assert_eq!(key_of(&bytes).unwrap(), &kv.key[..]);
            }
        }
    }

    #[test]
    fn the_zero_byte_record_is_the_empty_key() {
        assert_eq!(parse(b"").unwrap(), RecordFields::default());
        assert_eq!(key_of(b"").unwrap(), b"");
    }
}
