//! Recognises the updates by which Kubernetes deletes an object that has finalizers or a grace period. The API server
//! first sets `metadata.deletionTimestamp`, and controllers then update the object until it can be removed.
//!
//! **Source**: `runtime.Unknown` and `ObjectMeta` in the `generated.proto` files of `k8s.io/apimachinery`.

use types::varint;

/// The field's name in JSON and CBOR.
const FIELD_NAME: &[u8] = b"deletionTimestamp";
const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// The field numbers of `Unknown.raw`, `metadata` and `deletionTimestamp`.
const PROTOBUF_PATH: [u64; 3] = [2, 1, 9];
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// The most that the timestamp, the grace period, a finalizer and padding add to an encrypted object.
const MAX_ENCRYPTED_GROWTH_BYTES: u64 = 256;

/// Returns whether `value`, which is `growth` bytes longer than its predecessor, may be an object that is being deleted.
pub(super) fn may_be_marked(value: &[u8], growth: u64) -> bool {
    if value.starts_with(ENCRYPTED_PREFIX) {
        return growth <= MAX_ENCRYPTED_GROWTH_BYTES;
    }

    match value.strip_prefix(PROTOBUF_PREFIX) {
        Some(envelope) => PROTOBUF_PATH.into_iter().try_fold(envelope, field).is_some(),
        None => memchr::memmem::find(value, FIELD_NAME).is_some(),
    }
}

/// Returns a length-delimited field. The messages on the path have only such fields and integers.
fn field(mut message: &[u8], number: u64) -> Option<&[u8]> {
    const LENGTH_DELIMITED: u64 = 2;
    loop {
        let (tag, rest) = varint::decode(message).ok()?;
        let (integer, rest) = varint::decode(rest).ok()?;
        let len = if tag & 7 == LENGTH_DELIMITED { usize::try_from(integer).ok()? } else { 0 };

        let (contents, rest) = rest.split_at_checked(len)?;
        if tag == (number << 3) + LENGTH_DELIMITED {
            return Some(contents);
        }
        message = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty `TypeMeta`, and an object whose metadata has a name, a generation and a deletion timestamp.
    const MARKED: &[u8] = b"k8s\0\x0a\0\x12\x0b\x0a\x09\x0a\x01a\x38\x01\x4a\x02\x08\x01";

    #[test]
    fn truncated_and_altered_objects_are_handled() {
        assert!(may_be_marked(MARKED, 1));
        for position in 0..MARKED.len() {
            assert!(!may_be_marked(&MARKED[..position], 1));
            for byte in 0..=u8::MAX {
                let mut altered = MARKED.to_vec();
                altered[position] = byte;
                assert!(!may_be_marked(&altered, 1) || altered.iter().any(|byte| byte & 0x7f == 0x4a));
            }
        }
    }
}
