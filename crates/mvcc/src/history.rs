//! Rebuilds past events from the stored records.

use std::sync::Arc;

use backend::RecordValue;
use bytes::Bytes;
use types::{RecordKey, Revision};

use crate::event::{Event, RevisionEvents};
use crate::record;
use crate::store::{ReadError, Store};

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
        Ok(self.changes_within(from, to, max_revisions, usize::MAX)?.0)
    }

    /// Like [`Store::changes`], but also stops after the revision with which the records reach `max_bytes`. The second
    /// result is `true` if the first is known to be complete up to `to`.
    pub(crate) fn changes_within(
        &self,
        from: i64,
        to: i64,
        max_revisions: usize,
        max_bytes: usize,
    ) -> Result<(Vec<Arc<RevisionEvents>>, bool), ReadError> {
        let state = self.state.read();
        if from < state.compacted {
            return Err(ReadError::Compacted);
        }
        let to = to.min(state.current);
        let view = self.backend.view();
        drop(state);
        let mut revisions: Vec<Arc<RevisionEvents>> = Vec::new();
        let mut open = RevisionEvents { main: 0, events: Vec::new() };
        let mut bytes = 0;
        for item in view.records(Revision::new(from.max(0), 0), Revision::new(to, i64::MAX))? {
            let (key, value) = item?;
            let Some(event) = event_of(key, value)? else { continue };
            if event.revision.main != open.main {
                close(&mut open, &mut revisions);
                if revisions.len() == max_revisions || bytes >= max_bytes {
                    return Ok((revisions, false));
                }
                open.main = event.revision.main;
            }
            bytes += event.record.len();
            open.events.push(event);
        }
        close(&mut open, &mut revisions);
        let is_complete = revisions.len() < max_revisions;
        Ok((revisions, is_complete))
    }
}

fn close(open: &mut RevisionEvents, revisions: &mut Vec<Arc<RevisionEvents>>) {
    if !open.events.is_empty() {
        let events = std::mem::take(&mut open.events);
        revisions.push(Arc::new(RevisionEvents { main: open.main, events }));
    }
}

/// Converts a record to an event. Returns `None` for the empty key, which clients cannot address.
fn event_of(key: RecordKey, value: RecordValue<'_>) -> Result<Option<Event>, ReadError> {
    let RecordKey { revision, tombstone } = key;
    let record = value.into_bytes();
    let fields = record::parse(&record).map_err(|source| ReadError::Malformed { revision, source })?;
    if fields.key.is_empty() {
        return Ok(None);
    }
    let key: Bytes = record.slice_ref(fields.key);
    let created = fields.version == 1;
    Ok(Some(match tombstone {
        true => Event::delete(revision, key),
        false => Event::put(revision, key, record, created),
    }))
}
