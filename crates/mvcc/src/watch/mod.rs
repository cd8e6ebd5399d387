//! Watch: delivers every change, in order, to all watchers of the changed key.
//!
//! ```text
//!  apply ── publish ──▶ inbox ──▶ HubWorker ──▶ queue of each Stream ── take ──▶ services
//!  services ── create, cancel, progress ──▲            │
//!                                          ╰── queue drained ◀──╯
//! ```
//!
//! - [`Hub`] receives committed events from the apply thread and never blocks it. If the inbox is full, the events in
//!   it are discarded, and watchers read them from history.
//! - [`HubWorker`] owns all watchers. It runs only when the server calls [`HubWorker::step`], on one thread at a time,
//!   and is deterministic.
//! - [`Stream`] is the gRPC service's handle. There is one per gRPC stream, with a bounded queue of [`Outgoing`]
//!   responses.
//!
//! Invariants for each watcher:
//! - Events arrive in order of revision and sub-revision, without duplicates or gaps. All events of one revision are in
//!   one response.
//! - `min_revision` is the first revision that the watcher still needs. All earlier events are queued or sent, so the
//!   watcher can resume from history at any time.
//! - A watcher is *synced* (it receives events as they are published), *unsynced* (it reads history until it reaches
//!   the hub's revision) or *stalled* (its stream's queue was full; it becomes unsynced when the queue is drained). A
//!   slow client therefore does not delay other clients.
//! - A progress response at revision R is queued after all events up to R.
//!
//! An event is encoded once for all watchers, and responses with the same events share their bytes. An unsynced watcher
//! starts catching up immediately. History is read in windows of at most 1000 revisions of watched keys, each shared by
//! all watchers that need it. Live events are delivered between the steps of such a read.
//!
//! Watch state does not survive a restart. Clients reconnect and request the next revision that they need.
//!
//! **Source**: etcd `server/storage/mvcc/{watchable_store,watcher,watcher_group}.go`,
//! `server/etcdserver/api/v3rpc/watch.go`.

mod batch;
mod catch_up;
mod history;
mod hub;
mod interval;
mod key_set;
mod matcher;
mod memory;
mod stream;
mod window;
mod worker;

pub use batch::Batch;
pub use history::Scanned;
pub use history::{History, HistoryError};
pub use hub::{Hub, HubStats, WatcherSample};
pub use memory::{Charge, Reader};
pub use stream::Stream;
pub use worker::{HubWorker, Step};

use std::sync::Arc;
use std::time::Duration;

use types::KeyRange;

use crate::event::EventKind;

/// The ID of a watcher, unique within its stream.
pub type WatchId = i64;

/// The watch ID of a progress response that applies to all watchers of a stream.
pub const ALL_WATCHERS: WatchId = -1;

/// The event types that a watcher filters out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Drop puts (`NOPUT`).
    pub no_put: bool,
    /// Drop deletions (`NODELETE`).
    pub no_delete: bool,
}

impl Filters {
    /// Converts the `filters` field of a `WatchCreateRequest`. Unknown values are ignored.
    pub fn from_wire(numbers: impl IntoIterator<Item = i32>) -> Self {
        let mut filters = Self::default();
        for number in numbers {
            filters.no_put |= number == 0;
            filters.no_delete |= number == 1;
        }
        filters
    }

    pub(crate) fn pass(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// A request to create a watcher.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    /// The requested watch ID. With `None` (0 on the wire), the stream assigns one.
    pub id: Option<WatchId>,
    /// The keys to watch. The caller must already have replaced an empty key with `"\0"`.
    pub range: KeyRange,
    /// The first revision to deliver. 0 means the revision after the current one.
    pub start_revision: i64,
    /// The event types to filter out.
    pub filters: Filters,
    /// Whether each event includes the previous key-value pair.
    pub prev_kv: bool,
    /// Whether to send periodic progress notifications while there are no events.
    pub progress_notify: bool,
    /// Whether the client accepts a revision split into fragments. The value is passed through to [`Outgoing::Events`].
    pub fragment: bool,
}

impl WatchRequest {
    /// Creates a request to watch `range` from the next revision on, with default options.
    pub fn new(range: KeyRange) -> Self {
        Self {
            id: None,
            range,
            start_revision: 0,
            filters: Filters::default(),
            prev_kv: false,
            progress_notify: false,
            fragment: false,
        }
    }
}

/// The reason why a watcher cannot be created. The messages are etcd's `cancel_reason` texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    /// The start revision is negative. etcd reports this error before it checks the user's permissions. It reports the
    /// other errors of this enum after that check.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    NegativeStart,
    /// The end of the range is not greater than its start.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The watch ID is already in use on this stream.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
}

/// A response for the client. Responses must be sent in queue order.
#[derive(Clone, Debug)]
pub enum Outgoing {
    /// The watcher was created. Its events follow this response.
    Created {
        id: WatchId,
        /// The current revision, for the response header.
        revision: i64,
    },
    /// Events for one watcher.
    Events {
        id: WatchId,
        /// The revision for the response header. For newly committed events, it is the revision of those events. For
        /// events read from history, it is the latest revision that the watch hub has delivered.
        revision: i64,
        /// Whether the client allows a large response to be split into several messages (`fragment` in the watch
        /// request).
        fragment: bool,
        /// The encoded events.
        batch: Arc<Batch>,
    },
    /// The watcher needs a compacted revision and receives no further events. Its ID stays in use until the client
    /// cancels it. The response header has revision 0.
    Compacted {
        id: WatchId,
        /// The store's compacted revision.
        compact_revision: i64,
    },
    /// All events up to `revision` have been sent.
    Progress {
        /// The watch ID, or [`ALL_WATCHERS`].
        id: WatchId,
        revision: i64,
    },
    /// The watcher was cancelled at the client's request.
    Cancelled {
        id: WatchId,
        /// The current revision, for the response header.
        revision: i64,
    },
}

/// The settings of a [`Hub`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The maximum number of queued responses per stream. The limit grows by two for each watcher on the stream.
    pub queue_responses: usize,
    /// The maximum size of the queued events per stream, in bytes. A single response may exceed it.
    pub queue_bytes: usize,
    /// The maximum number of committed revisions that may wait for delivery to watchers. Beyond this limit, watchers
    /// must read the events from history.
    pub inbox_revisions: usize,
    /// The maximum total size, in bytes, of the committed records that may wait for delivery to watchers.
    pub inbox_bytes: usize,
    /// The interval between progress notifications. Each stream adds a jitter of up to 10%.
    pub progress_interval: Duration,
    /// The seed for the random jitter that is added to `progress_interval`.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            // The queue must hold all responses that the worker produces for a stream in one step on a busy member. If
            // it filled up, the stream's watchers would have to read the events from history, which is more expensive.
            queue_responses: worker::RUN_LENGTH,
            queue_bytes: 4 << 20,
            inbox_revisions: 16_384,
            inbox_bytes: 64 << 20,
            progress_interval: Duration::from_secs(600),
            seed: 0,
        }
    }
}

/// Maps consecutive numbers to well-distributed 64-bit values (SplitMix64).
pub(crate) fn scatter(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
