//! Batches of encoded events, shared by all responses that contain the same events.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes};

use super::{Charge, History, HistoryError};
use crate::event::{Event, EventKind, RevisionEvents};
use crate::record::{put_bytes_field, put_varint, varint_len};

/// The tag of `WatchResponse.events` (field 11, length-delimited).
const EVENTS_FIELD: u8 = 11 << 3 | 2;
/// The most that an event's type, its three field tags and their lengths take.
const MAX_FRAMING_BYTES: usize = 20;
/// This many previous values are read from the disk at the same time.
pub(crate) const OVERLAPPING_READS: usize = 32;

/// One or more events, encoded as they appear in a `WatchResponse`.
///
/// ```text
/// encoded: (0x5a, length as varint, mvccpb.Event)*        field 11, once per event
/// ends:    the end offset of each of these entries in `encoded`
/// ```
#[derive(Debug)]
pub struct Batch {
    encoded: Bytes,
    /// The end offset of each event in `encoded`. Empty if the batch has only one event.
    ends: Vec<usize>,
    pub(super) charge: OnceLock<Charge>,
}

impl Batch {
    /// Returns all events, encoded as the repeated field `WatchResponse.events`. These bytes can be appended directly
    /// to an encoded response.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Returns the number of events.
    pub fn len(&self) -> usize {
        self.ends.len().max(1)
    }

    /// Returns the key of the first event, or an empty slice if its record is malformed.
    pub fn first_key(&self) -> &[u8] {
        /// Skips the tag and the length of a length-delimited field.
        fn contents(field: &[u8]) -> Option<&[u8]> {
            Some(types::varint::decode(field.get(1..)?).ok()?.1)
        }
        // The type is encoded only for a deletion. The key is the first field of the record that follows it.
        let key = || {
            let event = contents(&self.encoded)?;
            let record = contents(event.strip_prefix(&[0x08, 1]).unwrap_or(event))?;
            let (len, key) = types::varint::decode(record.strip_prefix(&[0x0a])?).ok()?;
            key.get(..usize::try_from(len).ok()?)
        };
        key().unwrap_or_default()
    }

    /// Always returns `false`, because a batch has at least one event.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Returns the encoded events one by one, each with its field tag and length, for splitting a response into
    /// fragments.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let bounds = move |at: usize| match at {
            0 => 0,
            at => self.ends.get(at - 1).copied().unwrap_or(self.encoded.len()),
        };
        (0..self.len()).map(move |at| &self.encoded[bounds(at)..bounds(at + 1)])
    }

    /// Encodes `events`. Previous values are read one at a time, so the batch is their only copy in memory.
    fn new(history: &dyn History, events: &[&Event], prev_kv: bool) -> Result<Self, HistoryError> {
        let mut encoded = Vec::with_capacity(events.iter().map(|event| size(history, event, prev_kv)).sum());
        let mut ends = Vec::with_capacity(if events.len() > 1 { events.len() } else { 0 });
        for group in events.chunks(OVERLAPPING_READS) {
            if prev_kv && group.len() > 1 && history.is_cold() {
                history.load_previous(group);
            }

            for event in group {
                append(&mut encoded, history, event, prev_kv)?;
                if events.len() > 1 {
                    ends.push(encoded.len());
                }
            }
        }
        Ok(Self { encoded: encoded.into(), ends, charge: OnceLock::new() })
    }
}

/// Locates an event: the index of its revision in a list of revisions, and its index within that revision.
pub(crate) type EventPosition = (u32, u32);

/// Builds batches from the events of a list of revisions, and caches them.
///
/// Watchers that need the same events, such as watchers of one key or prefix, share one batch. Only the most recent
/// batches are cached, because older ones are unlikely to be needed again.
#[derive(Default)]
pub(crate) struct BatchMaker {
    cache: Vec<(bool, Vec<EventPosition>, Arc<Batch>)>,
    next: usize,
}

const CACHED_BATCHES: usize = 32;
/// A larger batch that no stream holds is dropped before the next one is built.
const MAX_UNUSED_BYTES: usize = 256 << 10;

impl BatchMaker {
    /// Returns the batch of the events at `positions`, which must be ascending and not empty.
    pub(crate) fn batch(
        &mut self,
        history: &dyn History,
        revisions: &[Arc<RevisionEvents>],
        positions: &[EventPosition],
        prev_kv: bool,
    ) -> Result<Arc<Batch>, HistoryError> {
        let known =
            |(prev, of, _): &&(bool, Vec<EventPosition>, Arc<Batch>)| *prev == prev_kv && of == positions;
        if let Some((_, _, batch)) = self.cache.iter().find(known) {
            return Ok(batch.clone());
        }
        self.cache
            .retain(|(_, _, batch)| batch.encoded.len() <= MAX_UNUSED_BYTES || Arc::strong_count(batch) > 1);

        let event =
            |(revision, event): &EventPosition| &revisions[*revision as usize].events[*event as usize];
        let events: Vec<_> = positions.iter().map(event).collect();
        let batch = Arc::new(Batch::new(history, &events, prev_kv)?);
        let entry = (prev_kv, positions.to_vec(), batch.clone());
        if self.cache.len() < CACHED_BATCHES {
            self.cache.push(entry);
        } else {
            self.cache[self.next] = entry;
            self.next = (self.next + 1) % CACHED_BATCHES;
        }
        Ok(batch)
    }
}

/// Builds a batch that holds one event.
pub(crate) fn single(
    history: &dyn History,
    event: &Event,
    prev_kv: bool,
) -> Result<Arc<Batch>, HistoryError> {
    let mut encoded = Vec::new();
    append(&mut encoded, history, event, prev_kv)?;
    Ok(Arc::new(Batch { encoded: encoded.into(), ends: Vec::new(), charge: OnceLock::new() }))
}

/// Returns an upper bound for the size of `event` in a batch, without reading its previous value.
pub(crate) fn size(history: &dyn History, event: &Event, prev_kv: bool) -> usize {
    let previous = match prev_kv && !event.created {
        // A compaction removes a record from the index before it deletes the record, which the event can still read.
        true if event.previous.is_some() => event.previous_len as usize,
        true => history.record_len_at(&event.key, event.revision.main - 1),
        false => 0,
    };
    MAX_FRAMING_BYTES + event.record.len() + previous
}

fn append(
    encoded: &mut Vec<u8>,
    history: &dyn History,
    event: &Event,
    prev_kv: bool,
) -> Result<(), HistoryError> {
    let previous = match prev_kv && !event.created {
        true => history.previous_record(event)?,
        false => None,
    };
    let field_len = |bytes: &Bytes| 1 + varint_len(bytes.len() as u64) + bytes.len();
    let kind_len = if event.kind == EventKind::Delete { 2 } else { 0 };
    let len = kind_len + field_len(&event.record) + previous.as_ref().map_or(0, field_len);

    encoded.reserve_exact(1 + varint_len(len as u64) + len);
    encoded.put_u8(EVENTS_FIELD);
    put_varint(encoded, len as u64);
    if event.kind == EventKind::Delete {
        encoded.put_slice(&[0x08, 1]);
    }
    put_bytes_field(encoded, 2, &event.record);
    if let Some(previous) = previous {
        put_bytes_field(encoded, 3, &previous);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::history::Echo;
    use types::Revision;

    #[test]
    fn the_single_event_fast_path_encodes_the_same_bytes() {
        let long = Bytes::from(vec![7; 300]);
        for event in [
            Event::put(Revision::new(9, 0), "k".into(), long.clone(), false),
            Event::put(Revision::new(9, 0), "k".into(), long, true),
            Event::delete(Revision::new(9, 0), "k".into()),
        ] {
            let events = [Arc::new(RevisionEvents { main: 9, events: vec![event] })];
            for prev_kv in [false, true] {
                let direct = single(&Echo, &events[0].events[0], prev_kv).unwrap();
                let general = BatchMaker::default().batch(&Echo, &events, &[(0, 0)], prev_kv).unwrap();
                assert_eq!(direct.encoded(), general.encoded());

                let event = &events[0].events[0];
                let wire = if prev_kv {
                    &event.wire_with_previous(|| Echo.record_at(b"k", 8))
                } else {
                    event.wire()
                };
                assert!(direct.encoded().ends_with(wire));
                assert!(direct.encoded().len() <= size(&Echo, event, prev_kv));
                assert_eq!((direct.len(), direct.entries().len()), (1, 1));
            }
        }
    }
}
