//! The changes made by one revision, as watchers see them.
//!
//! A committed write transaction produces one [`RevisionEvents`], and `Store::changes` rebuilds the same values from
//! history. In both cases all watchers share the value through an `Arc`. Each event is encoded at most once, on first
//! use.
//!
//! **Source**: etcd `server/storage/mvcc/watchable_store_txn.go`; `mvccpb.Event{type=1, kv=2, prev_kv=3}`.

use std::sync::OnceLock;

use bytes::{BufMut, Bytes, BytesMut};
use types::{BytesArena, Revision};

use crate::index::Stamp;
use crate::record::{self, RecordFields, varint_len};

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or overwritten.
    Put,
    /// The key was deleted.
    Delete,
}

/// A change to one key.
#[derive(Debug)]
pub struct Event {
    pub kind: EventKind,
    /// The revision of the transaction (main) and the position of this change within it (sub).
    pub revision: Revision,
    pub key: Bytes,
    /// The encoded `mvccpb.KeyValue` that watchers receive as `kv`. For a put, it is the stored record. For a delete,
    /// it holds only the key and the mod revision.
    pub record: Bytes,
    /// Whether this is a put that created the key, and therefore has no previous value.
    pub created: bool,
    /// The length of the record that this event replaced or deleted. It is 0 if the key did not exist, and in events
    /// that were rebuilt from history.
    pub previous_len: u32,
    /// The revision of the key's record before this transaction, if it is known without the index.
    pub(crate) previous: Option<Revision>,
    wire: OnceLock<Bytes>,
}

impl Event {
    /// Creates a put event. `record` is the stored `KeyValue`.
    pub fn put(revision: Revision, key: Bytes, record: Bytes, created: bool) -> Self {
        Self::new(EventKind::Put, revision, key, record, created)
    }

    /// Creates a delete event for `key`.
    pub fn delete(revision: Revision, key: Bytes) -> Self {
        let record = record::encode_deleted(&key, revision.main);
        Self::new(EventKind::Delete, revision, key, record, false)
    }

    /// Like [`Event::delete`], but allocates the record in `arena`.
    pub(crate) fn delete_in(arena: &mut BytesArena, revision: Revision, key: Bytes) -> Self {
        let fields = RecordFields { key: &key, mod_revision: revision.main, ..RecordFields::default() };
        let record = record::encode_in(arena, &fields);
        Self::new(EventKind::Delete, revision, key, record, false)
    }

    fn new(kind: EventKind, revision: Revision, key: Bytes, record: Bytes, created: bool) -> Self {
        Self { kind, revision, key, record, created, previous_len: 0, previous: None, wire: OnceLock::new() }
    }

    /// Records the length and the revision of the key's previous record.
    pub(crate) fn replacing(mut self, previous: Option<Stamp>) -> Self {
        self.previous_len = previous.map_or(0, |stamp| stamp.record_len() as u32);
        self.previous = previous.map(Stamp::revision).filter(|previous| previous.main < self.revision.main);
        self
    }

    /// Returns the encoded `mvccpb.Event` without `prev_kv`. The result is cached.
    pub fn wire(&self) -> &Bytes {
        self.wire.get_or_init(|| self.encode(None))
    }

    /// Returns the encoded `mvccpb.Event` with `prev_kv`. Tests compare the encoding of watch batches with it.
    ///
    /// `previous` must return the key's raw record at `revision.main - 1`, if there is one. It is not called if the
    /// event created the key.
    #[cfg(test)]
    pub(crate) fn wire_with_previous(&self, previous: impl FnOnce() -> Option<Bytes>) -> Bytes {
        let previous = if self.created { None } else { previous() };
        self.encode(previous.as_deref())
    }

    fn encode(&self, previous: Option<&[u8]>) -> Bytes {
        let field_len = |bytes: &[u8]| 1 + varint_len(bytes.len() as u64) + bytes.len();
        let mut wire = BytesMut::with_capacity(2 + field_len(&self.record) + previous.map_or(0, field_len));
        if self.kind == EventKind::Delete {
            wire.put_slice(&[0x08, 1]);
        }
        record::put_bytes_field(&mut wire, 2, &self.record);
        if let Some(previous) = previous {
            record::put_bytes_field(&mut wire, 3, previous);
        }
        wire.freeze()
    }
}

/// All changes of one revision, in sub-revision order.
#[derive(Debug)]
pub struct RevisionEvents {
    pub main: i64,
    /// The changes. This list is never empty.
    pub events: Vec<Event>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use proto::mvccpb;

    #[test]
    fn wire_forms_decode_with_prost() {
        let kv = mvccpb::KeyValue { key: "k".into(), mod_revision: 7, version: 1, ..Default::default() };
        let record = Bytes::from(kv.encode_to_vec());
        let put = Event::put(Revision::new(7, 0), "k".into(), record.clone(), false);
        let decoded = mvccpb::Event::decode(put.wire().clone()).unwrap();
        assert_eq!(
            (decoded.r#type(), decoded.kv, decoded.prev_kv),
            (mvccpb::event::EventType::Put, Some(kv.clone()), None)
        );

        let delete = Event::delete(Revision::new(9, 0), "k".into());
        let decoded = mvccpb::Event::decode(delete.wire_with_previous(|| Some(record))).unwrap();
        assert_eq!(decoded.r#type(), mvccpb::event::EventType::Delete);
        let gone = mvccpb::KeyValue { key: "k".into(), mod_revision: 9, ..Default::default() };
        assert_eq!((decoded.kv, decoded.prev_kv), (Some(gone), Some(kv)));
    }
}
