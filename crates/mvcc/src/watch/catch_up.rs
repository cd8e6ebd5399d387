//! Reads history for unsynced watchers.
//!
//! History is read in *windows*. A window is a range of revisions that is read once and serves all watchers whose next
//! revision lies in it. Windows are read alternately for the watcher that lags most and for the watcher that lags
//! least. A watcher that starts at revision 1 therefore does not hold up watchers that have almost caught up.
//!
//! A window holds at most 1000 revisions, or fewer if they are large. It leaves out the keys that no unsynced watcher
//! needs, so it is read again for a watcher of other keys that arrives later.
//!
//! If history cannot be read, the read is retried. After [`GIVE_UP_AFTER`], the watchers that need it are cancelled as if
//! it had been compacted, because that is the response after which clients read the current state and watch again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use types::KeyRange;

use super::HistoryError;
use super::batch::{self, BatchMaker, EventPosition};
use super::key_set::KeySet;
use super::worker::{HubWorker, RETRY_INTERVAL, State, Watcher};
use crate::event::{Event, RevisionEvents};

/// The maximum number of revisions that are read from history at a time. One such read serves all unsynced watchers
/// that need those revisions.
const WINDOW_REVISIONS: usize = 1000;
/// The number of revisions requested from the store per call.
const PART_REVISIONS: usize = 32;
/// When history is read for unsynced watchers, no more revisions are added to the current read once its records total
/// this many bytes.
const WINDOW_BYTES: usize = 4 << 20;
/// With a memory limit, this many lagging streams get responses of the full size. More streams divide that total.
const FULL_SIZE_STREAMS: usize = 16;
/// The maximum number of watchers served in one step.
const WATCHERS_PER_STEP: usize = 512;
/// How long unreadable history is retried. A member that is quarantined or repaired closes its streams sooner.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// The unsynced watchers, which are behind the current revision and read their events from history.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// See [`HubWorker::limit_catch_up`].
    max_bytes: Option<usize>,
    /// See [`HubWorker::limit_revision`].
    max_revision_bytes: Option<usize>,
    /// The unsynced watchers, each as (next revision that it needs, index of the watcher), ordered by revision.
    waiting: BTreeSet<(i64, u32)>,
    window: Option<Window>,
    serve_nearest: bool,
    /// After a failure to read history, the earliest time of the next attempt.
    pub(crate) not_before: Option<Duration>,
    /// The times of the first and the latest failure in the current series of failures.
    failures: Option<(Duration, Duration)>,
}

impl CatchUp {
    pub(crate) fn add(&mut self, min_revision: i64, watcher: u32) {
        self.waiting.insert((min_revision, watcher));
    }

    pub(crate) fn remove(&mut self, min_revision: i64, watcher: u32) {
        self.waiting.remove(&(min_revision, watcher));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the watchers that one step serves from `window`.
    fn due(&self, window: &Window) -> impl Iterator<Item = &(i64, u32)> {
        self.waiting.range((window.from, 0)..=(window.to, u32::MAX)).take(WATCHERS_PER_STEP)
    }

    /// Schedules the next attempt after a failure. Returns whether failures have lasted too long.
    fn fail(&mut self, now: Duration) -> bool {
        self.not_before = Some(now + RETRY_INTERVAL);
        let series = self.failures.filter(|(_, latest)| now < *latest + GIVE_UP_AFTER);
        let first = series.map_or(now, |(first, _)| first);
        self.failures = Some((first, now));
        now >= first + GIVE_UP_AFTER
    }

    /// Returns the revision from which to read history next. Calls alternate between the watcher that lags least and
    /// the watcher that lags most.
    fn pick(&mut self) -> Option<i64> {
        self.serve_nearest = !self.serve_nearest;
        let picked = if self.serve_nearest { self.waiting.last() } else { self.waiting.first() };
        picked.map(|(revision, _)| *revision)
    }
}

/// The events of `keys` in the revisions `from..=to`.
struct Window {
    keys: KeySet,
    from: i64,
    to: i64,
    revisions: Vec<Arc<RevisionEvents>>,
    /// All events, sorted by key and then by revision.
    by_key: Vec<EventPosition>,
    batches: BatchMaker,
}

impl Window {
    fn new(keys: KeySet, from: i64, to: i64, revisions: Vec<Arc<RevisionEvents>>) -> Self {
        let positions =
            |at: usize| (0..revisions[at].events.len()).map(move |event| (at as u32, event as u32));
        let mut by_key: Vec<_> = (0..revisions.len()).flat_map(positions).collect();
        let key = |position: &EventPosition| &event(&revisions, *position).key;
        by_key.sort_unstable_by(|a, b| key(a).cmp(key(b)).then(a.cmp(b)));
        Self { keys, from, to, revisions, by_key, batches: BatchMaker::default() }
    }

    fn holds(&self, revision: i64) -> bool {
        (self.from..=self.to).contains(&revision)
    }

    /// Returns the events in this range of revisions that `watcher` needs, in revision order.
    fn select(&self, watcher: &Watcher) -> Vec<EventPosition> {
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

fn event(revisions: &[Arc<RevisionEvents>], (revision, event): EventPosition) -> &Event {
    &revisions[revision as usize].events[event as usize]
}

/// How many of the events that a watcher needs fit into its next response.
pub(crate) enum Extent {
    All,
    Before {
        revision: i64,
    },
    /// The first revision alone is too large to send.
    Oversized {
        revision: i64,
    },
}

impl HubWorker {
    /// Ends each read of history with the revision at which its records reach `bytes`. Otherwise their size is checked
    /// only after several revisions, and each lagging stream can hold dozens of large values.
    pub fn limit_catch_up(&mut self, bytes: usize) {
        self.catch_up.max_bytes = Some(bytes);
    }

    /// Cancels a watcher, as if its revision were compacted, if the events of one revision and their previous values
    /// exceed `bytes`. This takes effect only together with [`HubWorker::limit_catch_up`].
    #[doc(hidden)]
    pub fn limit_revision(&mut self, bytes: usize) {
        self.catch_up.max_revision_bytes = Some(bytes);
    }

    /// Returns the size at which a response from history ends, if there is a limit.
    fn response_bytes(&self) -> Option<usize> {
        let divisor = self.lagging_streams().div_ceil(FULL_SIZE_STREAMS).max(1);
        self.catch_up.max_bytes.map(|bytes| (bytes / divisor).clamp(1, WINDOW_BYTES))
    }

    /// Limits a response by its previous values. They are not in memory yet, and can be far larger than the events.
    pub(crate) fn extent(
        &self,
        revisions: &[Arc<RevisionEvents>],
        positions: &[EventPosition],
        prev_kv: bool,
    ) -> Extent {
        let Some(limit) = self.response_bytes().filter(|_| prev_kv) else { return Extent::All };
        let size =
            |position: &EventPosition| batch::size(&*self.shared.history, event(revisions, *position), true);

        let mut total = 0;
        for events in positions.chunk_by(|(one, _), (other, _)| one == other) {
            let revision = event(revisions, events[0]).revision.main;
            let bytes: usize = events.iter().map(size).sum();
            let is_oversized =
                events.len() > 1 && self.catch_up.max_revision_bytes.is_some_and(|max| bytes > max);

            if is_oversized && total == 0 {
                return Extent::Oversized { revision };
            }
            if is_oversized || total >= limit {
                return Extent::Before { revision };
            }
            total += bytes;
        }
        Extent::All
    }

    /// Reads one range of revisions from history, and delivers its events to the unsynced watchers that need them.
    pub(crate) fn step_catch_up(&mut self, now: Duration) -> Result<(), HistoryError> {
        if self.catch_up.not_before.is_some_and(|time| now < time) {
            return Ok(());
        }
        self.catch_up.not_before = None;
        if !self.catch_up.is_empty() {
            let compacted = self.shared.history.compacted_revision();
            self.cancel_watchers_before(compacted, compacted);
        }
        let Some(wanted) = self.catch_up.pick() else {
            (self.catch_up.window, self.catch_up.failures) = (None, None);
            return Ok(());
        };
        let cached = self.catch_up.window.take().filter(|window| {
            window.holds(wanted)
                && self.ranges_of(self.catch_up.due(window)).all(|range| window.keys.covers(range))
        });
        let window = match cached {
            Some(window) => window,
            None => match self.read_window(wanted) {
                Ok(window) => window,
                // The revisions were compacted while they were being read. The next step cancels the watchers that need
                // them.
                Err(HistoryError::Compacted) => return Ok(()),
                Err(error) => {
                    if self.catch_up.fail(now) {
                        self.cancel_watchers_before(wanted + 1, self.revision);
                    }
                    return Err(error);
                }
            },
        };
        self.serve(window, now)
    }

    /// Cancels the watchers that need a revision before `first_kept`, and reports `compacted` as the compacted revision.
    fn cancel_watchers_before(&mut self, first_kept: i64, compacted: i64) {
        while let Some((min_revision, at)) = self.catch_up.waiting.first().copied() {
            if min_revision >= first_kept {
                return;
            }
            self.catch_up.waiting.pop_first();
            if !self.cancel_compacted(at, compacted) {
                self.stall(at, min_revision);
            }
        }
    }

    fn ranges_of<'a>(
        &'a self,
        waiting: impl Iterator<Item = &'a (i64, u32)>,
    ) -> impl Iterator<Item = &'a KeyRange> {
        waiting.filter_map(|(_, at)| Some(&*self.watchers[*at as usize].as_ref()?.range))
    }

    fn read_window(&mut self, from: i64) -> Result<Window, HistoryError> {
        // With more watchers, sorting their ranges would cost more than it saves.
        let keys = match self.catch_up.len() <= WATCHERS_PER_STEP {
            true => KeySet::union(self.ranges_of(self.catch_up.waiting.iter())),
            false => KeySet::all(),
        };

        let (mut revisions, mut count, mut bytes, mut to) = (Vec::new(), 0, 0, from - 1);
        let limit = self.response_bytes();
        while to < self.revision && count < WINDOW_REVISIONS && bytes < limit.unwrap_or(WINDOW_BYTES) {
            let most = PART_REVISIONS.min(WINDOW_REVISIONS - count);
            let room = limit.map_or(usize::MAX, |limit| limit - bytes);
            let part =
                self.shared.history.scan(to + 1, self.revision, most, room, &|key| keys.contains(key))?;

            to = part.to;
            count += part.count;
            bytes += part.bytes;
            revisions.extend(part.revisions);
        }
        Ok(Window::new(keys, from, to, revisions))
    }

    /// Serves the watchers that wait for a revision in `window`. A watcher whose previous values cannot be read keeps
    /// waiting or is cancelled, and the error is returned after the others have been served.
    fn serve(&mut self, mut window: Window, now: Duration) -> Result<(), HistoryError> {
        let mut result = Ok(());
        let due: Vec<_> = self.catch_up.due(&window).copied().collect();
        for (min_revision, at) in due {
            self.catch_up.waiting.remove(&(min_revision, at));
            let Some(watcher) = self.watchers[at as usize].as_ref() else { continue };
            let prev_kv = watcher.prev_kv;
            let mut positions = window.select(watcher);
            let next = match self.extent(&window.revisions, &positions, prev_kv) {
                Extent::All => window.to + 1,
                Extent::Before { revision } => {
                    positions.retain(|position| event(&window.revisions, *position).revision.main < revision);
                    revision
                }
                Extent::Oversized { revision } => {
                    if !self.cancel_compacted(at, revision + 1) {
                        self.stall(at, min_revision);
                    }
                    continue;
                }
            };

            if !positions.is_empty() {
                let history = &*self.shared.history;
                let batch = match window.batches.batch(history, &window.revisions, &positions, prev_kv) {
                    Ok(batch) => batch,
                    Err(error) => {
                        if !self.catch_up.fail(now) {
                            self.catch_up.add(min_revision, at);
                        } else if !self.cancel_compacted(at, self.revision) {
                            self.stall(at, min_revision);
                        }
                        result = Err(error);
                        continue;
                    }
                };
                // Clients resume after the revision in the header, so it must not cover events that are still to come.
                if !self.queue_events(at, next - 1, batch, next > self.revision) {
                    self.stall(at, min_revision);
                    continue;
                }
            }
            let Some(watcher) = self.watchers[at as usize].as_mut() else { continue };
            if let Some(last) = positions.last() {
                watcher.resume_revision = event(&window.revisions, *last).revision.main + 1;
            }
            watcher.min_revision = next;
            if watcher.min_revision > self.revision {
                watcher.state = State::Synced;
            } else {
                self.catch_up.add(next, at);
            }
        }
        self.catch_up.window = (!self.catch_up.is_empty()).then_some(window);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;
    use crate::watch::{History, Hub, Options, Outgoing, WatchRequest};

    /// Returns the number of events in each response to a watcher that reads 50 revisions of 1 KB from history.
    fn responses(limit: Option<usize>) -> Vec<usize> {
        let disk = Arc::new(env::sim::SimDisk::new());
        let backend = backend::Backend::open(disk, "db".as_ref(), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend).unwrap().0);
        for _ in 0..50 {
            let mut txn = store.write();
            txn.put("k".into(), vec![7; 1000].into(), types::LeaseId(0)).unwrap();
            txn.commit(backend::WriteSet::default());
        }
        let (hub, mut worker) = Hub::new(store, Options::default());
        if let Some(bytes) = limit {
            worker.limit_catch_up(bytes);
        }
        let stream = hub.stream(|| {});
        let request = WatchRequest { start_revision: 1, ..WatchRequest::new(KeyRange::Single("k".into())) };
        stream.create(request).unwrap();
        while worker.step(Duration::ZERO).busy {}
        let count = |outgoing| match outgoing {
            Outgoing::Events { batch, .. } => Some(batch.len()),
            _ => None,
        };
        stream.take().into_iter().filter_map(count).collect()
    }

    #[test]
    fn a_limited_read_of_history_ends_with_the_revision_that_reaches_the_limit() {
        assert_eq!(responses(None), [50]);
        assert_eq!(responses(Some(0)), [1; 50]);
        assert_eq!(responses(Some(20_000)), [20, 20, 10]);
        assert_eq!(responses(Some(40_000)), [40, 10]);
    }

    /// Writes the watched key, `others` values of `other_bytes` to another key, and the watched key again. Returns the
    /// header revision of each response to a watcher that reads all of that from history.
    fn headers(others: usize, other_bytes: usize, limit: Option<usize>) -> Vec<i64> {
        let disk = Arc::new(env::sim::SimDisk::new());
        let backend = backend::Backend::open(disk, "db".as_ref(), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend).unwrap().0);
        let watched = [("watched", 1)];
        for (key, bytes) in [&watched[..], &vec![("other", other_bytes); others], &watched].concat() {
            let mut txn = store.write();
            txn.put(key.into(), vec![7; bytes].into(), types::LeaseId(0)).unwrap();
            txn.commit(backend::WriteSet::default());
        }

        let (hub, mut worker) = Hub::new(store, Options::default());
        if let Some(bytes) = limit {
            worker.limit_catch_up(bytes);
        }
        let stream = hub.stream(|| {});
        let range = KeyRange::Single("watched".into());
        stream.create(WatchRequest { start_revision: 2, ..WatchRequest::new(range) }).unwrap();
        while worker.step(Duration::ZERO).busy {}

        let header = |outgoing| match outgoing {
            Outgoing::Events { revision, .. } => Some(revision),
            _ => None,
        };
        stream.take().into_iter().filter_map(header).collect()
    }

    /// The first response had the newest revision, so a client that resumed from it lost the second event.
    #[test]
    fn a_header_does_not_cover_events_that_are_still_to_come() {
        assert_eq!(headers(10, 1, None), [13]);
        assert_eq!(headers(1100, 1, None), [1001, 1103]);
        assert_eq!(headers(40, 200_000, None), [33, 43]);
        assert_eq!(headers(3, 1000, Some(1500)), [4, 6]);
    }

    #[test]
    fn a_later_watcher_gets_the_events_that_a_window_left_out() {
        let disk = Arc::new(env::sim::SimDisk::new());
        let backend = backend::Backend::open(disk, "db".as_ref(), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend).unwrap().0);
        for key in ["a", "b", "c"].into_iter().cycle().take(3 * WINDOW_REVISIONS) {
            let mut txn = store.write();
            txn.put(key.into(), "v".into(), types::LeaseId(0)).unwrap();
            txn.commit(backend::WriteSet::default());
        }

        let (hub, mut worker) = Hub::new(store, Options::default());
        let streams = ["a", "b", "c"].map(|key| {
            let stream = hub.stream(|| {});
            stream
                .create(WatchRequest { start_revision: 1, ..WatchRequest::new(KeyRange::Single(key.into())) })
                .unwrap();
            worker.step(Duration::ZERO);
            stream
        });
        while worker.step(Duration::ZERO).busy {}

        let count = |outgoing| if let Outgoing::Events { batch, .. } = outgoing { batch.len() } else { 0 };
        assert_eq!(
            streams.map(|stream| stream.take().into_iter().map(count).sum::<usize>()),
            [WINDOW_REVISIONS; 3]
        );
    }

    /// Deletes 50 values of 1 KB in revisions of the given sizes, from revision 3 on. Returns the number of events in each
    /// response to a watcher with `prev_kv`, or the revision that it is told to be compacted.
    fn deletions(per_revision: &[u8], is_live: bool) -> Vec<Result<usize, i64>> {
        let disk = Arc::new(env::sim::SimDisk::new());
        let backend = backend::Backend::open(disk, "db".as_ref(), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend).unwrap().0);
        let mut txn = store.write();
        for key in 0..50 {
            txn.put(vec![key].into(), vec![7; 1000].into(), types::LeaseId(0)).unwrap();
        }
        txn.commit(backend::WriteSet::default());

        let (hub, mut worker) = Hub::new(store.clone(), Options::default());
        worker.limit_catch_up(20_000);
        worker.limit_revision(40_000);
        let stream = hub.stream(|| {});
        stream
            .create(WatchRequest { prev_kv: true, ..WatchRequest::new(KeyRange::From("".into())) })
            .unwrap();

        let mut end = 0;
        for count in per_revision {
            end += count;
            let mut txn = store.write();
            txn.delete_range(&KeyRange::Span("".into(), vec![end].into())).unwrap();
            txn.commit(backend::WriteSet::default());
        }
        match is_live {
            true => hub.publish(History::changes(&*store, 3, store.current_revision(), 100).unwrap()),
            false => hub.resync(),
        }
        while worker.step(Duration::ZERO).busy {}

        let describe = |outgoing| match outgoing {
            Outgoing::Events { batch, .. } => Some(Ok(batch.len())),
            Outgoing::Compacted { compact_revision, .. } => Some(Err(compact_revision)),
            _ => None,
        };
        stream.take().into_iter().filter_map(describe).collect()
    }

    #[test]
    fn previous_values_count_towards_the_size_of_a_response() {
        assert_eq!(deletions(&[1; 50], false), [Ok(20), Ok(20), Ok(10)]);
        assert_eq!(deletions(&[15, 15, 20], false), [Ok(30), Ok(20)]);
    }

    #[test]
    fn a_revision_that_cannot_be_held_in_memory_cancels_its_watcher() {
        for is_live in [false, true] {
            assert_eq!(deletions(&[30, 20], is_live), [Ok(30), Ok(20)]);
            assert_eq!(deletions(&[50], is_live), [Err(4)]);
            assert_eq!(deletions(&[2, 47, 1], is_live), [Ok(2), Err(5)]);
        }
    }
}
