//! A window is a range of revisions that is read once, and serves all unsynced watchers whose next revision lies in it.
//!
//! It leaves out the keys that no unsynced watcher needs, unless there are hundreds of such watchers. If it supplies a
//! watcher's first response, the revisions that it leaves out do not count towards its size. Otherwise a client that
//! takes one response and then watches again would need many rounds to pass them. All other windows are short, because
//! a full queue makes the worker read them again.

use std::sync::Arc;

use types::KeyRange;

use super::batch::{BatchMaker, EventPosition};
use super::key_set::KeySet;
use super::worker::Watcher;
use super::{History, HistoryError};
use crate::event::{Event, RevisionEvents};

/// A window is full with this many revisions. One step of a scan reads about as many, needed or not.
pub(super) const WINDOW_REVISIONS: usize = 1000;
/// The same limit for the size of the records.
pub(super) const WINDOW_BYTES: usize = 4 << 20;
/// The window for a first response spans about this many revisions at most. That bounds how long its events are held back.
pub(super) const FIRST_SPAN_REVISIONS: i64 = 100_000;
/// The number of revisions requested from the store per call.
const PART_REVISIONS: usize = 32;

/// A window that is still being read. It holds the events of `keys` in the revisions `from..=to`.
pub(super) struct Scan {
    keys: KeySet,
    from: i64,
    to: i64,
    revisions: Vec<Arc<RevisionEvents>>,
    /// The size of the records in `revisions`.
    bytes: usize,
    /// The scan ends with the step that reaches this revision.
    goal: i64,
}

impl Scan {
    pub(super) fn new(keys: KeySet, from: i64, goal: i64) -> Self {
        Self { keys, from, to: from - 1, revisions: Vec::new(), bytes: 0, goal }
    }

    pub(super) fn holds(&self, revision: i64) -> bool {
        (self.from..=self.to).contains(&revision)
    }

    pub(super) fn first_revision(&self) -> i64 {
        self.from
    }

    /// Returns whether `revision` lies beyond the next one to be read.
    pub(super) fn is_behind(&self, revision: i64) -> bool {
        self.to + 1 < revision
    }

    /// Reads a bounded amount of history, up to the revision `newest`. Returns whether the window is complete.
    ///
    /// With a `limit`, the window ends with the revision at which its records reach that size. Otherwise their size is
    /// checked only after several revisions.
    pub(super) fn step(
        &mut self,
        history: &dyn History,
        newest: i64,
        limit: Option<usize>,
    ) -> Result<bool, HistoryError> {
        let mut read_revisions = 0;
        let mut read_bytes = 0;
        while self.to < newest
            && self.revisions.len() < WINDOW_REVISIONS
            && self.bytes < limit.unwrap_or(WINDOW_BYTES)
        {
            if read_revisions >= WINDOW_REVISIONS || read_bytes >= WINDOW_BYTES {
                // An empty window causes no response, so nothing is gained by extending it.
                return Ok(self.revisions.is_empty() || self.to >= self.goal);
            }

            let most = PART_REVISIONS.min(WINDOW_REVISIONS - self.revisions.len());
            let room = limit.map_or(usize::MAX, |limit| limit - self.bytes);
            let part = match history.scan(self.to + 1, newest, most, room, &|key| self.keys.contains(key)) {
                Ok(part) => part,
                // The events so far are delivered. The next window begins with the revision that failed.
                Err(_) if !self.revisions.is_empty() => break,
                Err(error) => return Err(error),
            };
            read_revisions += part.count;
            read_bytes += part.bytes;

            let events = part.revisions.iter().flat_map(|revision| &revision.events);
            self.bytes += events.map(|event| event.record.len()).sum::<usize>();
            self.revisions.extend(part.revisions);
            self.to = part.to;
        }
        Ok(true)
    }
}

/// The events of `keys` in the revisions `from..=to`.
pub(super) struct Window {
    pub(super) keys: KeySet,
    pub(super) from: i64,
    pub(super) to: i64,
    pub(super) revisions: Vec<Arc<RevisionEvents>>,
    /// All events, sorted by key and then by revision.
    by_key: Vec<EventPosition>,
    pub(super) batches: BatchMaker,
}

impl Window {
    pub(super) fn new(Scan { keys, from, to, revisions, .. }: Scan) -> Self {
        let positions =
            |at: usize| (0..revisions[at].events.len()).map(move |event| (at as u32, event as u32));
        let mut by_key: Vec<_> = (0..revisions.len()).flat_map(positions).collect();
        let key = |position: &EventPosition| &event(&revisions, *position).key;
        by_key.sort_unstable_by(|a, b| key(a).cmp(key(b)).then(a.cmp(b)));
        Self { keys, from, to, revisions, by_key, batches: BatchMaker::default() }
    }

    pub(super) fn holds(&self, revision: i64) -> bool {
        (self.from..=self.to).contains(&revision)
    }

    /// Returns the events in this range of revisions that `watcher` needs, in revision order.
    pub(super) fn select(&self, watcher: &Watcher) -> Vec<EventPosition> {
        let key = |position: &EventPosition| &event(&self.revisions, *position).key;
        let start = watcher.range.start();
        let from = self.by_key.partition_point(|position| key(position) < start);
        let rest = &self.by_key[from..];
        let inside = match &*watcher.range {
            KeyRange::Single(only) => rest.partition_point(|position| key(position) == only),
            KeyRange::Span(_, end) => rest.partition_point(|position| key(position) < end),
            KeyRange::From(_) => rest.len(),
        };
        let wanted = |position: &&EventPosition| {
            let event = event(&self.revisions, **position);
            event.revision.main >= watcher.min_revision && watcher.filters.pass(event.kind)
        };
        let mut positions: Vec<_> = rest[..inside].iter().filter(wanted).copied().collect();
        positions.sort_unstable();
        positions
    }
}

pub(super) fn event(revisions: &[Arc<RevisionEvents>], (revision, event): EventPosition) -> &Event {
    &revisions[revision as usize].events[event as usize]
}
