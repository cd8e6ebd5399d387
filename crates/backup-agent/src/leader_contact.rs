//! Tracks up to which time this member is known to have applied everything that the cluster committed.
//!
//! A partitioned member receives no entries, and by itself cannot tell that from an idle cluster. Only a ReadIndex
//! confirmed by the leader shows that nothing is missing.

use std::sync::Arc;
use std::time::Duration;

use backup::Moment;
use tokio::sync::oneshot::{self, error::TryRecvError};
use types::MemberId;

use crate::Host;

/// The interval between two ReadIndex requests.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for the response to a ReadIndex request.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a request that timed out. It is long because the server logs warnings for as long as a request is
/// pending.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Sends ReadIndex requests and polls for their responses, without blocking.
pub(crate) struct LeaderContact {
    host: Arc<dyn Host>,
    /// When the unanswered request was sent, and its response.
    pending: Option<(Timestamp, oneshot::Receiver<()>)>,
    /// When the next request is due.
    next: Duration,
    /// The Raft term at the last poll.
    term: u64,
    /// This member has applied everything that was committed before this time.
    known: Timestamp,
    /// The wall-clock part of `known` as it was at the start of the last poll. It therefore lags `known` by one poll.
    confirmed_until: Moment,
}

/// An instant on the monotonic clock, and the lower bound of its time.
#[derive(Clone, Copy, Default)]
struct Timestamp {
    at: Duration,
    time: Moment,
}

impl LeaderContact {
    /// Creates a tracker that has no confirmation from a leader yet.
    pub fn new(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            pending: None,
            next: Duration::ZERO,
            term: 0,
            known: Timestamp::default(),
            confirmed_until: Moment::default(),
        }
    }

    /// Collects the pending response if it has arrived, and sends the next request when it is due.
    pub fn poll(&mut self) {
        self.confirmed_until = self.known.time;
        let now = Timestamp { at: self.host.now(), time: self.host.clocks().now().earliest };
        if self.host.reads_locally() {
            self.pending = None;
            self.known = now;
            return;
        }
        if self.host.leader() == MemberId(0) {
            return self.start_over();
        }

        // After a term change, send a new request, because the previous leader may never answer the pending one.
        let term = self.host.term();
        if term != self.term {
            self.term = term;
            self.start_over();
        }

        if let Some((sent, response)) = &mut self.pending {
            match response.try_recv() {
                Ok(()) => {
                    self.known = *sent;
                    self.next = sent.at + INTERVAL;
                }
                Err(TryRecvError::Empty) if now.at.saturating_sub(sent.at) < READ_INDEX_TIMEOUT => return,
                Err(_) => self.next = now.at + RETRY_DELAY,
            }
            self.pending = None;
        }

        if now.at >= self.next {
            self.pending = Some((now, self.host.read_index()));
        }
    }

    /// Abandons the pending request, and makes the next one due at once.
    fn start_over(&mut self) {
        self.pending = None;
        self.next = Duration::ZERO;
    }

    /// Returns whether this member has applied everything that was committed before `at` on the monotonic clock.
    pub fn has_applied_all_before(&self, at: Duration) -> bool {
        self.known.at > at
    }

    /// Returns whether a leader has recently confirmed that this member is up to date.
    pub fn is_in_contact(&self) -> bool {
        self.known.time > Moment::default()
            && self.host.now().saturating_sub(self.known.at) < 2 * READ_INDEX_TIMEOUT
    }

    /// Returns a wall-clock time such that this member has applied every entry that was committed before it.
    pub fn applied_until(&self) -> Moment {
        self.known.time
    }

    /// Like [`applied_until`](Self::applied_until), but a confirmation shows in this value one call of `poll` later.
    pub fn confirmed_until(&self) -> Moment {
        self.confirmed_until
    }
}
