//! Reads history for unsynced watchers.
//!
//! History is read in [windows](super::window), alternately for the watcher that lags most and for the watcher that lags
//! least. A watcher that starts at revision 1 therefore does not hold up watchers that have almost caught up. Reading a
//! window takes several steps if it skips many other keys. A watcher of such keys that arrives later needs a new window,
//! and may first wait for the rest of those steps.
//!
//! If history cannot be read, the read is retried. After [`GIVE_UP_AFTER`], the watchers that need it are cancelled as if
//! it had been compacted, because that is the response after which clients read the current state and watch again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use types::KeyRange;

use super::HistoryError;
use super::batch::{self, EventPosition};
use super::key_set::KeySet;
use super::window::{FIRST_SPAN_REVISIONS, Scan, WINDOW_BYTES, WINDOW_REVISIONS, Window, event};
use super::worker::{HubWorker, RETRY_INTERVAL, State};
use crate::event::RevisionEvents;

/// With a memory limit, this many lagging streams get responses of the full size. More streams divide that total.
const FULL_SIZE_STREAMS: usize = 16;
/// One scan for the watcher that lags most, and one for the watcher that lags least.
const MAX_SCANS: usize = 2;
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
    /// The last window that was served.
    window: Option<Window>,
    /// The windows that are being read, ordered by their first revisions. There are at most [`MAX_SCANS`].
    scans: Vec<Scan>,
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

    /// Removes the scan that this turn continues. Returns `None` if a new one should begin at `wanted`.
    fn take_scan(&mut self, wanted: i64) -> Option<Scan> {
        let of_this_turn = if self.serve_nearest { MAX_SCANS - 1 } else { 0 };
        let holding = self.scans.iter().position(|scan| scan.holds(wanted));
        let index = holding.or((self.scans.len() == MAX_SCANS).then_some(of_this_turn))?;
        Some(self.scans.remove(index))
    }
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

    /// Takes one step of reading a window. Once it is complete, delivers its events to the watchers that need them.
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
            (self.catch_up.window, self.catch_up.scans, self.catch_up.failures) = (None, Vec::new(), None);
            return Ok(());
        };
        let cached = self.catch_up.window.take().filter(|window| {
            window.holds(wanted)
                && self.ranges_of(self.catch_up.due(window)).all(|range| window.keys.covers(range))
        });
        let window = match cached {
            Some(window) => window,
            None => match self.read_window(wanted) {
                Ok(Some(window)) => window,
                Ok(None) => return Ok(()),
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

    /// Takes one step towards a window for the watchers that wait at `wanted`. Returns a window once one is complete.
    fn read_window(&mut self, wanted: i64) -> Result<Option<Window>, HistoryError> {
        let mut scan = self.catch_up.take_scan(wanted).unwrap_or_else(|| self.begin_scan(wanted));

        // A watcher that is further ahead does not wait for this scan, which ends early instead.
        if scan.is_behind(wanted) || scan.step(&*self.shared.history, self.revision, self.response_bytes())? {
            return Ok(Some(Window::new(scan)));
        }
        self.catch_up.scans.push(scan);
        self.catch_up.scans.sort_by_key(Scan::first_revision);
        Ok(None)
    }

    fn begin_scan(&self, from: i64) -> Scan {
        // With more watchers, sorting their ranges would cost more than it saves.
        let keys = match self.catch_up.len() <= WATCHERS_PER_STEP {
            true => KeySet::union(self.ranges_of(self.catch_up.waiting.iter())),
            false => KeySet::all(),
        };

        let nearby = self.catch_up.waiting.range((from, 0)..(from + WINDOW_REVISIONS as i64, 0));
        let mut watchers =
            nearby.take(WATCHERS_PER_STEP).filter_map(|(_, at)| self.watchers[*at as usize].as_ref());
        let span = if watchers.any(|watcher| watcher.is_new) { FIRST_SPAN_REVISIONS } else { 0 };
        Scan::new(keys, from, from + span)
    }

    /// Serves the watchers that wait for a revision in `window`. A watcher whose previous values cannot be read keeps
    /// waiting or is cancelled, and the error is returned after the others have been served.
    fn serve(&mut self, mut window: Window, now: Duration) -> Result<(), HistoryError> {
        let mut result = Ok(());
        let due: Vec<_> = self.catch_up.due(&window).copied().collect();
        for (min_revision, at) in due {
            let watcher = self.watchers[at as usize].as_ref();
            // A watcher of other keys may have arrived while the window was being read.
            if watcher.is_some_and(|watcher| !window.keys.covers(&watcher.range)) {
                continue;
            }
            self.catch_up.waiting.remove(&(min_revision, at));
            let Some(watcher) = watcher else { continue };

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
    use crate::watch::{History, Hub, Options, Outgoing, Stream, WatchRequest};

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

    /// Returns a store with one revision for each key and value size, from revision 2 on.
    fn store_with(writes: &[&[(&'static str, usize)]]) -> Arc<Store> {
        let disk = Arc::new(env::sim::SimDisk::new());
        let backend = backend::Backend::open(disk, "db".as_ref(), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend).unwrap().0);
        for (key, bytes) in writes.concat() {
            let mut txn = store.write();
            txn.put(key.into(), vec![7; bytes].into(), types::LeaseId(0)).unwrap();
            txn.commit(backend::WriteSet::default());
        }
        store
    }

    fn watch(hub: &Hub, key: &'static str, start_revision: i64) -> Stream {
        let stream = hub.stream(|| {});
        stream
            .create(WatchRequest { start_revision, ..WatchRequest::new(KeyRange::Single(key.into())) })
            .unwrap();
        stream
    }

    /// Takes the queued responses. Returns the header revision and the number of events of each.
    fn take_events(stream: &Stream) -> Vec<(i64, usize)> {
        let describe = |outgoing| match outgoing {
            Outgoing::Events { revision, batch, .. } => Some((revision, batch.len())),
            _ => None,
        };
        stream.take().into_iter().filter_map(describe).collect()
    }

    /// Returns the responses to a watcher that reads all of `writes` to the key "watched" from history.
    fn catch_up(writes: &[&[(&'static str, usize)]], limit: Option<usize>) -> Vec<(i64, usize)> {
        let (hub, mut worker) = Hub::new(store_with(writes), Options::default());
        if let Some(bytes) = limit {
            worker.limit_catch_up(bytes);
        }
        let stream = watch(&hub, "watched", 2);

        // Taking the responses after each step keeps the queue from filling.
        let mut responses = take_events(&stream);
        while worker.step(Duration::ZERO).busy {
            responses.extend(take_events(&stream));
        }
        [responses, take_events(&stream)].concat()
    }

    /// A client that resumes from a header with the newest revision would lose the later events.
    #[test]
    fn a_header_does_not_cover_events_that_are_still_to_come() {
        assert_eq!(catch_up(&[&[("watched", 1); 1100]], None), [(1001, 1000), (1101, 100)]);
        assert_eq!(catch_up(&[&[("watched", 200_000); 40]], None), [(33, 32), (41, 8)]);
        assert_eq!(catch_up(&[&[("watched", 1000); 3]], Some(1500)), [(3, 2), (4, 1)]);
    }

    #[test]
    fn other_keys_do_not_count_towards_the_size_of_the_first_response() {
        let watched = &[("watched", 1)];
        assert_eq!(catch_up(&[watched, &[("other", 1); 3500], watched], None), [(3503, 2)]);
        assert_eq!(catch_up(&[watched, &[("other", 200_000); 80], watched], None), [(83, 2)]);
        assert_eq!(catch_up(&[watched, &[("other", 1000); 30], watched], Some(1500)), [(33, 2)]);
    }

    /// A long window would be read again each time that a slow client's queue is full.
    #[test]
    fn later_responses_come_from_short_windows() {
        let sparse = [&[("other", 1); 1500][..], &[("watched", 1)]].concat();
        let responses = catch_up(&[&[("watched", 1); 1000], &sparse, &sparse, &sparse], None);
        assert_eq!(responses.iter().map(|(_, events)| *events).collect::<Vec<_>>(), [1000, 1, 1, 1]);
    }

    #[test]
    fn an_event_is_not_held_back_until_a_very_long_history_has_been_read() {
        let watched = &[("watched", 1)];
        let responses = catch_up(&[watched, &vec![("other", 0); 102_000], watched], None);
        assert!(matches!(responses[..], [(100_002..102_003, 1), (102_003, 1)]), "{responses:?}");
    }

    #[test]
    fn watchers_that_lag_by_different_amounts_each_get_one_response() {
        let others = &[("other", 1); 3000];
        let store = store_with(&[&[("a", 1)], others, &[("a", 1), ("b", 1)], others, &[("a", 1), ("b", 1)]]);
        let (hub, mut worker) = Hub::new(store, Options::default());
        let far = watch(&hub, "a", 2);
        let near = watch(&hub, "b", 3000);

        while worker.step(Duration::ZERO).busy {}
        assert_eq!((take_events(&far), take_events(&near)), (vec![(6006, 3)], vec![(6006, 2)]));
    }

    #[test]
    fn a_long_scan_does_not_hold_up_a_watcher_that_has_almost_caught_up() {
        let store = store_with(&[&[("a", 1)], &[("other", 1); 9000], &[("a", 1), ("b", 1)]]);
        let (hub, mut worker) = Hub::new(store, Options::default());
        let far = watch(&hub, "a", 2);
        worker.step(Duration::ZERO);

        let near = watch(&hub, "b", 9000);
        for _ in 0..3 {
            worker.step(Duration::ZERO);
        }
        assert_eq!(take_events(&near), [(9004, 1)]);

        while worker.step(Duration::ZERO).busy {}
        assert_eq!(take_events(&far), [(9004, 2)]);
    }

    #[test]
    fn a_watcher_that_arrives_during_a_scan_gets_the_events_that_it_skipped() {
        let store = store_with(&[&[("a", 1), ("b", 1)], &[("other", 1); 3000], &[("a", 1), ("b", 1)]]);
        let (hub, mut worker) = Hub::new(store, Options::default());
        let first = watch(&hub, "a", 2);
        worker.step(Duration::ZERO);
        let second = watch(&hub, "b", 2);

        while worker.step(Duration::ZERO).busy {}
        assert_eq!((take_events(&first), take_events(&second)), (vec![(3005, 2)], vec![(3005, 2)]));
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
