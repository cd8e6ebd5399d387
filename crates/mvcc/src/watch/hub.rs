//! The watch hub's inbox. It holds newly committed events, and commands from watch streams, until the worker that
//! delivers events takes them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::stream::{Slot, Stream, StreamShared, Uid};
use super::worker::HubWorker;
use super::{History, Options, WatchId, WatchRequest};
use crate::event::RevisionEvents;

/// A request from a watch stream to the worker that owns all watchers.
pub(crate) enum Command {
    Register(Arc<StreamShared>),
    Create {
        stream: Arc<StreamShared>,
        slot: Slot,
        id: WatchId,
        request: WatchRequest,
        min_revision: i64,
    },
    Cancel(Uid),
    /// The queue of the stream with this number was full, and the gRPC service has now emptied it. The stream's
    /// watchers can receive events again.
    Drained(u64),
    /// A client requested a progress response. The response must be at `revision` or later.
    Progress {
        stream: u64,
        revision: i64,
    },
    Unregister(u64),
    /// Pass a sample of at most this many watchers to the function.
    Sample(usize, Box<dyn FnOnce(WatcherSample) + Send>),
}

/// A random sample of the hub's watchers.
#[derive(Clone, Debug, Default)]
pub struct WatcherSample {
    /// The number of all watchers.
    pub total: usize,
    /// For each sampled watcher, the [label](Stream::set_label) of its stream and the first key of its range.
    pub sampled: Vec<(bytes::Bytes, bytes::Bytes)>,
}

/// The events and commands that wait for the worker.
#[derive(Default)]
pub(crate) struct Inbox {
    /// Newly committed events that the worker has not taken yet. Their revisions are consecutive and greater than
    /// `skipped_to`.
    pub(crate) events: Vec<Arc<RevisionEvents>>,
    event_bytes: usize,
    /// The highest published revision.
    published: i64,
    /// Events up to this revision were discarded and must be read from history.
    pub(crate) skipped_to: i64,
    pub(crate) commands: Vec<Command>,
    /// The number of watchers, including new watchers that the worker has not processed yet. While there are no
    /// watchers, published events are discarded.
    pub(crate) watchers: usize,
    pub(crate) closed: bool,
    asleep: bool,
    /// Set by [`Hub::wake`], to make the worker's next wait return immediately even if the inbox is empty.
    wake_requested: bool,
}

impl Inbox {
    /// Discards the events up to `revision`, so that watchers must read them from history. Returns the events that were
    /// in the inbox. The caller frees them after releasing the inbox lock.
    fn skip_to(&mut self, revision: i64) -> Vec<Arc<RevisionEvents>> {
        self.skipped_to = revision;
        self.event_bytes = 0;
        std::mem::take(&mut self.events)
    }

    /// Moves the queued events into `into`, which must be empty.
    pub(crate) fn take_events(&mut self, into: &mut Vec<Arc<RevisionEvents>>) {
        self.event_bytes = 0;
        std::mem::swap(&mut self.events, into);
    }
}

pub(crate) struct HubShared {
    pub(crate) history: Arc<dyn History>,
    pub(crate) options: Options,
    pub(crate) inbox: Mutex<Inbox>,
    ready: Condvar,
    uids: AtomicU64,
    streams: AtomicU64,
    pub(crate) counters: Counters,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) watchers: AtomicUsize,
    pub(crate) slow_watchers: AtomicUsize,
    pub(crate) streams: AtomicUsize,
    pub(crate) delivered_events: AtomicU64,
}

/// The hub's statistics as of the worker's last step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// The number of watchers.
    pub watchers: usize,
    /// The number of watchers that are behind, because they are catching up from history or their stream's queue is
    /// full.
    pub slow_watchers: usize,
    /// The number of watch streams.
    pub streams: usize,
    /// The total number of events queued for watchers. An event counts once per watcher.
    pub delivered_events: u64,
}

impl HubShared {
    /// Queues a command that creates `new_watchers` watchers, and wakes the worker.
    pub(crate) fn send(&self, command: Command, new_watchers: usize) {
        let mut inbox = self.inbox.lock();
        inbox.commands.push(command);
        inbox.watchers += new_watchers;
        self.wake(inbox);
    }

    /// Releases the inbox lock, then wakes the worker. If the worker were woken first, it would be next in line for the
    /// lock. The next thread that publishes events would then block until the worker's thread is scheduled.
    fn wake(&self, mut inbox: MutexGuard<'_, Inbox>) {
        let asleep = std::mem::take(&mut inbox.asleep);
        drop(inbox);
        if asleep {
            self.ready.notify_one();
        }
    }

    /// Blocks until the inbox has work, or until `timeout` passes.
    pub(crate) fn wait(&self, timeout: Option<Duration>) {
        let mut inbox = self.inbox.lock();
        let is_empty = inbox.events.is_empty() && inbox.commands.is_empty();
        if is_empty && !inbox.closed && !inbox.wake_requested {
            inbox.asleep = true;
            match timeout {
                Some(timeout) => drop(self.ready.wait_for(&mut inbox, timeout)),
                None => self.ready.wait(&mut inbox),
            }
            inbox.asleep = false;
        }
        inbox.wake_requested = false;
    }

    pub(crate) fn next_uid(&self) -> Uid {
        self.uids.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// The handle for publishing events and opening streams. It is cheap to clone.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<HubShared>,
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

impl Hub {
    /// Creates a hub and its worker, starting at the store's current revision. Create it before the first write that
    /// watchers should see.
    pub fn new(history: Arc<dyn History>, options: Options) -> (Self, HubWorker) {
        let revision = history.current_revision();
        let inbox = Inbox { published: revision, skipped_to: revision, ..Inbox::default() };
        let shared = Arc::new(HubShared {
            history,
            options,
            inbox: Mutex::new(inbox),
            ready: Condvar::new(),
            uids: AtomicU64::new(0),
            streams: AtomicU64::new(0),
            counters: Counters::default(),
        });
        (Self { shared: shared.clone() }, HubWorker::new(shared, revision))
    }

    /// Asks the worker for a sample of at most `most` watchers. `done` runs in the worker's next step, and must not
    /// block.
    pub fn sample_watchers(&self, most: usize, done: impl FnOnce(WatcherSample) + Send + 'static) {
        self.shared.send(Command::Sample(most, Box::new(done)), 0);
    }

    /// Publishes committed revisions, oldest first. The apply thread calls this once per batch, ideally before it
    /// responds to the writers. It never waits for the worker: if the inbox is full, watchers read the events from
    /// history instead.
    pub fn publish(&self, revisions: impl IntoIterator<Item = Arc<RevisionEvents>>) {
        let mut inbox = self.shared.inbox.lock();
        let dropped = self.enqueue(&mut inbox, revisions);
        match inbox.watchers {
            0 => drop(inbox),
            _ => self.shared.wake(inbox),
        }
        drop(dropped);
    }

    /// Like [`Hub::publish`], but avoids waking the worker's thread. Use it if the caller can run [`HubWorker::step`]
    /// itself.
    ///
    /// Returns `true` if the caller must now call [`HubWorker::step`]. Returns `false` in two cases: there are no
    /// watchers, or commands from streams are pending. In the second case, the worker's thread is woken after all.
    pub fn publish_quietly(&self, revisions: impl IntoIterator<Item = Arc<RevisionEvents>>) -> bool {
        let mut inbox = self.shared.inbox.lock();
        let dropped = self.enqueue(&mut inbox, revisions);
        let has_commands = !inbox.commands.is_empty();
        let caller_must_step = inbox.watchers > 0 && !has_commands;
        match has_commands {
            true => self.shared.wake(inbox),
            false => drop(inbox),
        }
        drop(dropped);
        caller_must_step
    }

    /// Adds new revisions to the inbox. Returns discarded events, which the caller drops after releasing the lock.
    fn enqueue(
        &self,
        inbox: &mut Inbox,
        revisions: impl IntoIterator<Item = Arc<RevisionEvents>>,
    ) -> Vec<Arc<RevisionEvents>> {
        let mut dropped = Vec::new();
        for events in revisions {
            let bytes: usize = events.events.iter().map(|event| event.record.len()).sum();
            let options = &self.shared.options;
            let full = inbox.events.len() >= options.inbox_revisions
                || (inbox.event_bytes + bytes > options.inbox_bytes && !inbox.events.is_empty());
            if events.main <= inbox.published {
                continue;
            }
            if events.main > inbox.published + 1 {
                dropped = inbox.skip_to(events.main - 1);
            }
            inbox.published = events.main;
            if inbox.watchers == 0 || full {
                dropped = inbox.skip_to(events.main);
            } else {
                inbox.event_bytes += bytes;
                inbox.events.push(events);
            }
        }
        dropped
    }

    /// Wakes the worker's thread. If it is not waiting yet, its next wait returns immediately.
    pub fn wake(&self) {
        let mut inbox = self.shared.inbox.lock();
        inbox.wake_requested = true;
        self.shared.wake(inbox);
    }

    /// Blocks until the worker has work, [`Hub::wake`] is called, or `timeout` passes.
    pub fn wait(&self, timeout: Option<Duration>) {
        self.shared.wait(timeout);
    }

    /// Call this after a snapshot has replaced the store. All watchers then resume from history, or are cancelled if
    /// their revision is compacted.
    pub fn resync(&self) {
        let revision = self.shared.history.current_revision();
        let mut inbox = self.shared.inbox.lock();
        inbox.published = revision;
        let dropped = inbox.skip_to(revision);
        self.shared.wake(inbox);
        drop(dropped);
    }

    /// Opens a watch stream. `notify` is called, from any thread, when the stream's response queue becomes non-empty.
    /// It is not called again until the caller has taken the queued responses.
    pub fn stream(&self, notify: impl Fn() + Send + Sync + 'static) -> Stream {
        let number = self.shared.streams.fetch_add(1, Ordering::Relaxed);
        Stream::new(self.shared.clone(), number, &self.shared.options, Box::new(notify))
    }

    /// Tells the worker to exit.
    pub fn close(&self) {
        let mut inbox = self.shared.inbox.lock();
        inbox.closed = true;
        self.shared.wake(inbox);
    }

    /// Returns the statistics that are exported as metrics.
    pub fn stats(&self) -> HubStats {
        let counters = &self.shared.counters;
        HubStats {
            watchers: counters.watchers.load(Ordering::Relaxed),
            slow_watchers: counters.slow_watchers.load(Ordering::Relaxed),
            streams: counters.streams.load(Ordering::Relaxed),
            delivered_events: counters.delivered_events.load(Ordering::Relaxed),
        }
    }
}
