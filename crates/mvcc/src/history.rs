//! Rebuilds past events from the stored records.

use std::sync::Arc;

use backend::RecordValue;
use bytes::Bytes;
use types::{RecordKey, Revision};

use crate::event::{Event, RevisionEvents};
use crate::record;
use crate::store::{ReadError, Store};
use crate::watch::Scanned;

impl Store {
    /// Returns the events of revisions `from..=to`, oldest first, limited to `max_revisions` revisions.
    ///
    /// `to` is capped at the current revision. `from` may equal the compacted revision, but must not be below it. A
    /// result with fewer than `max_revisions` revisions is complete up to `to`. Revisions without events are omitted.
    pub fn changes(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
        Ok(self.scan(from, to, max_revisions, usize::MAX, &|_| true)?.revisions)
    }

    /// See [`crate::watch::History::scan`].
    pub(crate) fn scan(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
        max_bytes: usize,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Scanned, ReadError> {
        let state = self.state.read();
        if from < state.compacted {
            return Err(ReadError::Compacted);
        }
        let end = Revision::new(to.min(state.current), i64::MAX);
        let view = self.backend.view();
        drop(state);

        let mut scanned = Scanned { revisions: Vec::new(), to, count: 0, bytes: 0 };
        let mut open = RevisionEvents { main: 0, events: Vec::new() };
        for item in view.records(Revision::new(from.max(0), 0), end)? {
            let (position, value) = item?;
            let revision = position.revision;
            let key = record::key_of(&value).map_err(|source| ReadError::Malformed { revision, source })?;
            // Clients cannot address the empty key.
            if key.is_empty() {
                continue;
            }

            if revision.main != open.main {
                close(&mut open, &mut scanned.revisions);
                if scanned.count == max_revisions || scanned.bytes >= max_bytes {
                    return Ok(Scanned { to: revision.main - 1, ..scanned });
                }
                open.main = revision.main;
                scanned.count += 1;
            }

            scanned.bytes += value.len();
            if is_wanted(key) {
                open.events.push(event_of(position, value)?);
            }
        }
        close(&mut open, &mut scanned.revisions);
        Ok(scanned)
    }
}

fn close(open: &mut RevisionEvents, revisions: &mut Vec<Arc<RevisionEvents>>) {
    if !open.events.is_empty() {
        let events = std::mem::take(&mut open.events);
        revisions.push(Arc::new(RevisionEvents { main: open.main, events }));
    }
}

fn event_of(key: RecordKey, value: RecordValue<'_>) -> Result<Event, ReadError> {
    let RecordKey { revision, tombstone } = key;
    let record = value.into_bytes();
    let fields = record::parse(&record).map_err(|source| ReadError::Malformed { revision, source })?;
    let key: Bytes = record.slice_ref(fields.key);
    let created = fields.version == 1;
    Ok(match tombstone {
        true => Event::delete(revision, key),
        false => Event::put(revision, key, record, created),
    })
}
