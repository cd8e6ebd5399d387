//! The worker that owns all watchers. It creates and removes them, and delivers events and progress responses.
//!
//! Each [`HubWorker::step`] does the following, in order:
//!
//! 1. Process the commands from streams.
//! 2. Deliver a bounded number of live events, and wake the services.
//! 3. Answer progress requests and send the progress notifications that are due.
//! 4. Read a bounded amount of history for unsynced watchers ([`super::catch_up`]).

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use types::KeyRange;

use super::batch::{self, BatchMaker, EventPosition};
use super::catch_up::{CatchUp, Extent};
use super::hub::{Command, HubShared, WatcherSample};
use super::matcher::Matcher;
use super::memory::Memory;
use super::stream::{Offer, Slot, StreamShared, Uid};
use super::{Batch, Filters, HistoryError, Outgoing, WatchId, WatchRequest, scatter};
use crate::event::RevisionEvents;

/// The approximate limit on the work that one step of the worker spends on newly published events. Each event and each
/// queued response counts as one unit of work.
pub(super) const RUN_LENGTH: usize = 4096;

/// The worker counts as lightly loaded if its last delivery woke at most this many streams.
const FEW_STREAMS: usize = 8;

/// The delay before retrying after history could not be read.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How a watcher receives its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The watcher receives events as they are published.
    Synced,
    /// The watcher receives events from history, and is registered in [`CatchUp`].
    Unsynced,
    /// The watcher receives nothing until its stream's queue is drained.
    Stalled,
    /// The watcher needs a compacted revision and receives nothing more.
    Compacted,
}

pub(crate) struct Watcher {
    pub(crate) stream: Arc<StreamShared>,
    pub(crate) slot: Slot,
    pub(crate) id: WatchId,
    /// The watched keys. The range is boxed to keep this struct small, since delivering new events does not read it.
    pub(crate) range: Box<KeyRange>,
    pub(crate) filters: Filters,
    pub(crate) prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    start_revision: i64,
    /// The first revision that the watcher still needs.
    pub(crate) min_revision: i64,
    pub(crate) state: State,
    /// Whether no attempt has been made yet to queue events for the watcher.
    pub(crate) is_new: bool,
    /// Whether the watcher has received no event during the current progress notification interval.
    idle: bool,
    /// `mark` is the last revision with several events that matched this watcher. While that revision is being
    /// delivered, the watcher's events are collected in `Scratch::picked[list]`.
    mark: i64,
    list: usize,
}

struct StreamEntry {
    shared: Arc<StreamShared>,
    watchers: BTreeSet<u32>,
    stalled: BTreeSet<u32>,
    tick: Duration,
    interval: Duration,
    /// The number of watcher creations and cancellations that the worker has processed.
    changes: u64,
    /// Set while a progress request is pending. The response must be at this revision or later.
    progress_requested: Option<i64>,
    /// The revision of the latest request. It must not postpone an earlier one, because clients repeat their requests.
    latest_progress_request: i64,
}

/// The result of [`HubWorker::step`], which tells the caller when to step again.
#[derive(Debug, Default)]
pub struct Step {
    /// More work is ready, so the caller should step again immediately.
    pub busy: bool,
    /// The time at which the caller must step the worker again, even if no new work arrives.
    pub next: Option<Duration>,
    /// History could not be read. Unsynced watchers wait, and a later step retries.
    pub error: Option<HistoryError>,
    /// The hub was closed.
    pub closed: bool,
}

/// Owns all watchers and delivers their events. See the [module documentation](super).
pub struct HubWorker {
    pub(crate) shared: Arc<HubShared>,
    /// The revision up to which synced watchers have received all events.
    pub(crate) revision: i64,
    /// The newly committed events that the worker has taken from the inbox, oldest first.
    backlog: Vec<Arc<RevisionEvents>>,
    /// The index of the first revision in `backlog` that has not been delivered.
    done: usize,
    commands: Vec<Command>,
    pub(crate) watchers: Vec<Option<Watcher>>,
    free: Vec<u32>,
    by_uid: HashMap<Uid, u32>,
    matcher: Matcher,
    streams: HashMap<u64, StreamEntry>,
    ticks: BTreeSet<(Duration, u64)>,
    /// The streams whose progress request is checked in each step. A full stream is left out until it is drained.
    progress_requested: BTreeSet<u64>,
    pub(crate) catch_up: CatchUp,
    pub(crate) memory: Memory,
    stalled: usize,
    /// The number of events queued in this step.
    delivered: u64,
    /// The streams that have new responses, and whose gRPC service must therefore be woken.
    wake: Vec<Arc<StreamShared>>,
    /// The number of streams that were woken the last time that newly committed events were delivered.
    reached: usize,
    scratch: Scratch,
}

/// Scratch buffers that are reused for every revision.
#[derive(Default)]
struct Scratch {
    found: Vec<u32>,
    /// The watchers that match the revision being delivered. The events for `touched[i]` are in `picked[i]`.
    touched: Vec<u32>,
    picked: Vec<Vec<EventPosition>>,
}

impl fmt::Debug for HubWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HubWorker").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl HubWorker {
    pub(crate) fn new(shared: Arc<HubShared>, revision: i64) -> Self {
        Self {
            shared,
            revision,
            backlog: Vec::new(),
            done: 0,
            commands: Vec::new(),
            watchers: Vec::new(),
            free: Vec::new(),
            by_uid: HashMap::new(),
            matcher: Matcher::default(),
            streams: HashMap::new(),
            ticks: BTreeSet::new(),
            progress_requested: BTreeSet::new(),
            catch_up: CatchUp::default(),
            memory: Memory::default(),
            stalled: 0,
            delivered: 0,
            wake: Vec::new(),
            reached: 0,
            scratch: Scratch::default(),
        }
    }

    /// Steps the worker until the hub is closed. `clock` returns the monotonic time, and `report` receives errors from
    /// reading history.
    pub fn run(mut self, clock: impl Fn() -> Duration, mut report: impl FnMut(HistoryError)) {
        loop {
            let step = self.step(clock());
            if let Some(error) = step.error {
                report(error);
            }
            if step.closed {
                return;
            }
            if !step.busy {
                self.wait(step.next.map(|next| next.saturating_sub(clock())));
            }
        }
    }

    /// Returns whether delivering one more event is likely to be quick. That is the case if the last delivery woke few
    /// streams, no events are waiting, no watcher is catching up from history, and previous values are cached.
    pub fn is_lightly_loaded(&self) -> bool {
        self.reached <= FEW_STREAMS
            && self.done == self.backlog.len()
            && self.catch_up.is_empty()
            && !self.memory.is_short()
            && (self.by_uid.is_empty() || !self.shared.history.is_cold())
    }

    /// Returns an upper bound for the number of streams that have fallen behind.
    pub(crate) fn lagging_streams(&self) -> usize {
        (self.stalled + self.catch_up.len()).min(self.streams.len())
    }

    /// Blocks until events or commands arrive, or until `timeout` passes.
    pub fn wait(&self, timeout: Option<Duration>) {
        self.shared.wait(timeout);
    }

    /// Does a bounded amount of work. `now` is a monotonic time with an arbitrary origin.
    pub fn step(&mut self, now: Duration) -> Step {
        let closed = self.take_inbox(now);
        for stream in self.memory.take_due(now) {
            self.handle_command(Command::Drained(stream), now);
        }
        if self.done < self.backlog.len() {
            self.deliver_backlog();
            self.reached = self.wake.len();
        }
        self.wake_services();
        self.answer_progress_requests();
        self.notify_progress(now);
        self.wake_services();
        let error = self.step_catch_up(now).err();
        // A watcher may just have caught up, and no further step may follow.
        self.answer_progress_requests();
        self.wake_services();
        self.update_counters();
        let retry = self.catch_up.not_before.filter(|_| !self.catch_up.is_empty());
        let tick = self.ticks.first().map(|(tick, _)| *tick);
        Step {
            busy: self.done < self.backlog.len()
                || (!self.catch_up.is_empty() && retry.is_none())
                || (self.memory.is_short() && self.memory.retry_at.is_none()),
            next: retry.into_iter().chain(tick).chain(self.memory.retry_at).min(),
            error,
            closed,
        }
    }

    fn take_inbox(&mut self, now: Duration) -> bool {
        let mut commands = std::mem::take(&mut self.commands);
        if self.done == self.backlog.len() {
            self.backlog.clear();
            self.done = 0;
        }
        let mut inbox = self.shared.inbox.lock();
        std::mem::swap(&mut inbox.commands, &mut commands);
        let skipped_to = inbox.skipped_to;
        if skipped_to > self.revision {
            // The inbox has discarded events up to `skipped_to`, so watchers must read them from history. The
            // undelivered events in `backlog` are even older. Drop them, because watchers will read them from history
            // as well.
            self.backlog.clear();
            self.done = 0;
        }
        if self.backlog.is_empty() {
            inbox.take_events(&mut self.backlog);
        }
        let closed = inbox.closed;
        drop(inbox);
        if skipped_to > self.revision {
            self.skip_to(skipped_to);
        }
        let before = self.by_uid.len();
        let mut created = 0;
        for command in commands.drain(..) {
            created += usize::from(matches!(command, Command::Create { .. }));
            self.handle_command(command, now);
        }
        self.commands = commands;
        let ended = before + created - self.by_uid.len();
        if ended > 0 {
            self.shared.inbox.lock().watchers -= ended;
        }
        closed
    }

    fn handle_command(&mut self, command: Command, now: Duration) {
        match command {
            Command::Register(shared) => {
                let number = shared.number;
                let base = self.shared.options.progress_interval.max(Duration::from_millis(1));
                let spread = u64::try_from(base.as_nanos() / 10).unwrap_or(u64::MAX).max(1);
                let jitter = Duration::from_nanos(scatter(self.shared.options.seed ^ number) % spread);
                let interval = base + jitter;
                let tick = now + interval;
                self.ticks.insert((tick, number));
                let (watchers, stalled) = (BTreeSet::new(), BTreeSet::new());
                let entry = StreamEntry {
                    shared,
                    watchers,
                    stalled,
                    tick,
                    interval,
                    changes: 0,
                    progress_requested: None,
                    latest_progress_request: 0,
                };
                self.streams.insert(number, entry);
            }
            Command::Create { stream, slot, id, request, min_revision } => {
                self.create(stream, slot, id, request, min_revision);
            }
            Command::Cancel(uid) => {
                if let Some(at) = self.by_uid.get(&uid).copied() {
                    let watcher = self.watchers[at as usize].as_ref();
                    let stream = watcher.and_then(|watcher| self.streams.get_mut(&watcher.stream.number));
                    if let Some(entry) = stream {
                        entry.changes += 1;
                    }
                    self.remove_watcher(at);
                }
            }
            Command::Drained(stream) => {
                let Some(entry) = self.streams.get_mut(&stream) else { return };
                if entry.progress_requested.is_some() {
                    self.progress_requested.insert(stream);
                }
                for at in std::mem::take(&mut entry.stalled) {
                    self.unstall(at);
                }
            }
            Command::Progress { stream, revision } => {
                if let Some(entry) = self.streams.get_mut(&stream) {
                    entry.progress_requested.get_or_insert(revision);
                    entry.latest_progress_request = revision;
                    self.progress_requested.insert(stream);
                }
            }
            Command::Sample(most, done) => {
                // The order of a hash map is unrelated to the watchers' keys and streams.
                let watchers =
                    self.by_uid.values().filter_map(|at| self.watchers.get(*at as usize)?.as_ref());
                let sampled = watchers.take(most).map(|watcher| {
                    (watcher.stream.label.get().cloned().unwrap_or_default(), watcher.range.start().clone())
                });
                done(WatcherSample { total: self.by_uid.len(), sampled: sampled.collect() });
            }
            Command::Unregister(stream) => {
                let Some(entry) = self.streams.remove(&stream) else { return };
                for at in entry.watchers {
                    self.remove_watcher(at);
                }
                self.ticks.remove(&(entry.tick, stream));
                self.progress_requested.remove(&stream);
            }
        }
    }

    fn create(
        &mut self,
        stream: Arc<StreamShared>,
        slot: Slot,
        id: WatchId,
        request: WatchRequest,
        min_revision: i64,
    ) {
        let Some(entry) = self.streams.get_mut(&stream.number) else { return };
        let at = self.free.pop().unwrap_or_else(|| {
            self.watchers.push(None);
            (self.watchers.len() - 1) as u32
        });
        entry.changes += 1;
        entry.watchers.insert(at);
        self.by_uid.insert(slot.uid, at);
        self.matcher.insert(&request.range, at);
        let mut state = State::Synced;
        if min_revision <= self.revision {
            state = State::Unsynced;
            self.catch_up.add(min_revision, at);
        }
        self.watchers[at as usize] = Some(Watcher {
            stream,
            slot,
            id,
            range: Box::new(request.range),
            filters: request.filters,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            start_revision: request.start_revision,
            min_revision,
            state,
            is_new: true,
            idle: true,
            mark: 0,
            list: 0,
        });
    }

    /// Removes a watcher.
    fn remove_watcher(&mut self, at: u32) {
        let Some(watcher) = self.watchers[at as usize].take() else { return };
        match watcher.state {
            State::Unsynced => self.catch_up.remove(watcher.min_revision, at),
            State::Stalled => self.stalled -= 1,
            State::Synced | State::Compacted => {}
        }
        if watcher.state != State::Compacted {
            self.matcher.remove(&watcher.range, at);
        }
        self.by_uid.remove(&watcher.slot.uid);
        if let Some(entry) = self.streams.get_mut(&watcher.stream.number) {
            entry.watchers.remove(&at);
            if watcher.state == State::Stalled {
                entry.stalled.remove(&at);
            }
        }
        self.free.push(at);
    }

    /// Advances the worker to `revision` after the inbox has discarded the events up to that revision. Watchers that
    /// need those events become unsynced and read them from history.
    fn skip_to(&mut self, revision: i64) {
        let first = self.revision + 1;
        self.revision = revision;
        for (at, watcher) in self.watchers.iter_mut().enumerate() {
            let Some(watcher) = watcher else { continue };
            if watcher.state == State::Synced {
                watcher.min_revision = watcher.min_revision.max(first);
                if watcher.min_revision <= revision {
                    watcher.state = State::Unsynced;
                    self.catch_up.add(watcher.min_revision, at as u32);
                }
            }
        }
    }

    /// Delivers the newly committed events in `backlog`, until it is empty or this step has done `RUN_LENGTH` units of
    /// work.
    fn deliver_backlog(&mut self) {
        let is_cold = self.backlog.len() - self.done > 1 && self.shared.history.is_cold();
        let mut loaded = self.done;
        let mut work = 0;
        while work < RUN_LENGTH && self.done < self.backlog.len() {
            if is_cold && self.done == loaded {
                // Clients must not wait for the disk to receive the events that are already queued.
                self.answer_progress_requests();
                self.wake_services();
                loaded = self.load_previous_values();
            }

            let events = self.backlog[self.done].clone();
            self.done += 1;
            assert_eq!(
                events.main,
                self.revision + 1,
                "newly published events must have consecutive revisions"
            );
            work += events.events.len() + self.deliver(&events);
            self.revision = events.main;
        }
    }

    /// Reads the next previous values that watchers need from the disk, together. Returns the index of the first revision
    /// in `backlog` that this does not cover. A revision with several events reads its own.
    fn load_previous_values(&mut self) -> usize {
        let mut wanted = Vec::new();
        let mut end = self.done;
        let mut work = 0;
        while end < self.backlog.len() && wanted.len() < batch::OVERLAPPING_READS && work < RUN_LENGTH {
            if let [event] = &self.backlog[end].events[..] {
                self.matcher.find(&event.key, &mut self.scratch.found);
                let mut watchers =
                    self.scratch.found.iter().filter_map(|at| self.live(*at, event.revision.main));
                if !event.created
                    && watchers.any(|watcher| watcher.prev_kv && watcher.filters.pass(event.kind))
                {
                    wanted.push(event);
                }
                work += self.scratch.found.len();
            }
            work += 1;
            end += 1;
        }

        self.shared.history.load_previous(&wanted);
        end
    }

    /// Delivers the events of one revision. Returns the number of matching watchers.
    fn deliver(&mut self, events: &Arc<RevisionEvents>) -> usize {
        let mut scratch = std::mem::take(&mut self.scratch);
        let work = match &events.events[..] {
            [_] => self.deliver_single(events, &mut scratch),
            _ => self.deliver_several(events, &mut scratch),
        };
        self.scratch = scratch;
        work
    }

    fn deliver_single(&mut self, events: &Arc<RevisionEvents>, scratch: &mut Scratch) -> usize {
        let event = &events.events[0];
        self.matcher.find(&event.key, &mut scratch.found);
        let mut batches: [Option<Option<Arc<Batch>>>; 2] = [None, None];
        for at in &scratch.found {
            let Some(watcher) = self.live(*at, events.main) else { continue };
            if !watcher.filters.pass(event.kind) {
                continue;
            }
            let prev_kv = watcher.prev_kv;
            let history = &*self.shared.history;
            let batch = batches[usize::from(prev_kv)]
                .get_or_insert_with(|| batch::single(history, event, prev_kv).ok())
                .clone();
            self.queue_live_events(*at, events.main, batch);
        }
        scratch.found.len()
    }

    fn deliver_several(&mut self, events: &Arc<RevisionEvents>, scratch: &mut Scratch) -> usize {
        scratch.touched.clear();
        for (number, event) in events.events.iter().enumerate() {
            self.matcher.find(&event.key, &mut scratch.found);
            for at in &scratch.found {
                let Some(watcher) = self.watchers[*at as usize].as_mut() else { continue };
                let wanted = watcher.state == State::Synced
                    && watcher.min_revision <= events.main
                    && watcher.filters.pass(event.kind);
                if !wanted {
                    continue;
                }
                if watcher.mark != events.main {
                    watcher.mark = events.main;
                    watcher.list = scratch.touched.len();
                    scratch.touched.push(*at);
                    match scratch.picked.get_mut(watcher.list) {
                        Some(list) => list.clear(),
                        None => scratch.picked.push(Vec::new()),
                    }
                }
                scratch.picked[watcher.list].push((0, number as u32));
            }
        }
        let mut maker = BatchMaker::default();
        for (at, positions) in scratch.touched.iter().zip(&scratch.picked) {
            let Some(watcher) = self.live(*at, events.main) else { continue };
            let prev_kv = watcher.prev_kv;
            let history = &*self.shared.history;
            let revisions = std::slice::from_ref(events);
            let batch = match self.extent(revisions, positions, prev_kv) {
                Extent::Oversized { .. } => None,
                _ => maker.batch(history, revisions, positions, prev_kv).ok(),
            };
            self.queue_live_events(*at, events.main, batch);
        }
        scratch.touched.len()
    }

    /// Returns the watcher if it is synced and needs `revision`.
    fn live(&self, at: u32, revision: i64) -> Option<&Watcher> {
        let watcher = self.watchers[at as usize].as_ref()?;
        (watcher.state == State::Synced && watcher.min_revision <= revision).then_some(watcher)
    }

    /// Queues the events of `revision` for a synced watcher. `batch` is `None` if their previous values are unreadable
    /// or too large. The watcher then becomes unsynced, because catching up handles both cases.
    fn queue_live_events(&mut self, at: u32, revision: i64, batch: Option<Arc<Batch>>) {
        let Some(batch) = batch else {
            if let Some(watcher) = self.watchers[at as usize].as_mut() {
                (watcher.state, watcher.min_revision) = (State::Unsynced, revision);
                self.catch_up.add(revision, at);
            }
            return;
        };
        if !self.queue_events(at, revision, batch, true) {
            self.stall(at, revision);
        }
    }

    /// Queues events for a watcher. Returns `false` if the stream's queue is full, or there is no memory for them.
    pub(crate) fn queue_events(&mut self, at: u32, revision: i64, batch: Arc<Batch>, is_last: bool) -> bool {
        let Some(watcher) = self.watchers[at as usize].as_mut() else { return true };
        watcher.is_new = false;
        if !self.memory.try_charge(&batch, &watcher.stream, is_last) {
            return false;
        }

        let (bytes, count) = (batch.encoded().len(), batch.len());
        let response = Outgoing::Events { id: watcher.id, revision, fragment: watcher.fragment, batch };
        match watcher.stream.offer(watcher.slot, response, bytes) {
            Offer::Queued { wake } => {
                watcher.idle = false;
                if wake {
                    self.wake.push(watcher.stream.clone());
                }
                self.delivered += count as u64;
                true
            }
            // The watcher was cancelled or its stream was closed. Treat the events as delivered; the command that
            // removes the watcher will arrive shortly.
            Offer::Gone => true,
            Offer::Full => false,
        }
    }

    /// Marks a watcher as stalled until its stream's queue is drained. `revision` is the next revision that it needs.
    pub(crate) fn stall(&mut self, at: u32, revision: i64) {
        let Some(watcher) = self.watchers[at as usize].as_mut() else { return };
        watcher.state = State::Stalled;
        watcher.min_revision = revision;
        self.stalled += 1;
        if let Some(entry) = self.streams.get_mut(&watcher.stream.number) {
            entry.stalled.insert(at);
        }
    }

    fn unstall(&mut self, at: u32) {
        let Some(watcher) = self.watchers[at as usize].as_mut() else { return };
        assert_eq!(
            watcher.state,
            State::Stalled,
            "a watcher in the list of stalled watchers must be stalled"
        );
        self.stalled -= 1;
        watcher.state = State::Unsynced;
        self.catch_up.add(watcher.min_revision, at);
    }

    /// Tells a watcher that the revision it needs is compacted. Returns `false` if the stream's queue is full.
    pub(crate) fn cancel_compacted(&mut self, at: u32, compact_revision: i64) -> bool {
        let Some(watcher) = self.watchers[at as usize].as_mut() else { return true };
        let response = Outgoing::Compacted { id: watcher.id, compact_revision };
        match watcher.stream.offer(watcher.slot, response, 0) {
            Offer::Full => return false,
            Offer::Gone => {}
            Offer::Queued { wake } => {
                if wake {
                    self.wake.push(watcher.stream.clone());
                }
            }
        }
        watcher.state = State::Compacted;
        self.matcher.remove(&watcher.range, at);
        true
    }

    /// Answers the progress requests that are ready, and drops those that cannot be answered.
    fn answer_progress_requests(&mut self) {
        if self.progress_requested.is_empty() {
            return;
        }
        let progress_requested: Vec<_> = self.progress_requested.iter().copied().collect();
        for stream in progress_requested {
            let Some(entry) = self.streams.get_mut(&stream) else { continue };
            let states = || entry.watchers.iter().filter_map(|at| self.watchers[*at as usize].as_ref());
            let never = entry.watchers.is_empty()
                || states().any(|watcher| {
                    let future = watcher.start_revision > entry.latest_progress_request.max(self.revision);
                    future || watcher.state == State::Compacted
                });
            if !never && !entry.stalled.is_empty() {
                self.progress_requested.remove(&stream);
                continue;
            }

            // Postpone the response until the worker has reached the requested revision and no watcher is still
            // catching up. Also wait if a watcher was created at a revision that the worker has not reached yet.
            // Otherwise the progress response would have an older revision than that watcher's `Created` response.
            let later = Some(self.revision) < entry.progress_requested
                || states().any(|watcher| {
                    watcher.state == State::Unsynced
                        || watcher.start_revision > self.revision
                        || watcher.min_revision > self.revision + 1
                });
            if later && !never {
                continue;
            }
            if !never {
                match entry.shared.offer_progress_of_all(entry.changes, self.revision) {
                    Some(Offer::Queued { wake: true }) => self.wake.push(entry.shared.clone()),
                    Some(Offer::Queued { wake: false } | Offer::Gone) => {}
                    Some(Offer::Full) => {
                        self.progress_requested.remove(&stream);
                        continue;
                    }
                    None => continue,
                }
            }

            entry.progress_requested =
                Some(entry.latest_progress_request).filter(|latest| !never && *latest > self.revision);
            if entry.progress_requested.is_none() {
                self.progress_requested.remove(&stream);
            }
        }
    }

    fn notify_progress(&mut self, now: Duration) {
        while let Some((tick, stream)) = self.ticks.first().copied().filter(|(tick, _)| *tick <= now) {
            self.ticks.remove(&(tick, stream));
            let Some(entry) = self.streams.get_mut(&stream) else { continue };
            entry.tick = tick + entry.interval;
            if entry.tick <= now {
                entry.tick = now + entry.interval;
            }
            self.ticks.insert((entry.tick, stream));
            for at in &entry.watchers {
                let Some(watcher) = self.watchers[*at as usize].as_mut() else { continue };
                if !watcher.progress_notify {
                    continue;
                }
                let current = watcher.state == State::Synced
                    && watcher.start_revision <= self.revision
                    && watcher.min_revision <= self.revision + 1;
                let idle = std::mem::replace(&mut watcher.idle, true);
                let should_notify = idle && current;
                if should_notify && watcher.stream.offer_progress(watcher.slot, watcher.id, self.revision) {
                    self.wake.push(watcher.stream.clone());
                }
            }
        }
    }

    fn wake_services(&mut self) {
        for stream in self.wake.drain(..) {
            stream.notify();
        }
    }

    fn update_counters(&mut self) {
        let counters = &self.shared.counters;
        counters.delivered_events.fetch_add(std::mem::take(&mut self.delivered), Ordering::Relaxed);
        counters.watchers.store(self.by_uid.len(), Ordering::Relaxed);
        counters.slow_watchers.store(self.stalled + self.catch_up.len(), Ordering::Relaxed);
        counters.streams.store(self.streams.len(), Ordering::Relaxed);
    }
}
