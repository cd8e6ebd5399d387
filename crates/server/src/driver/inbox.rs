//! Limits the peer messages that wait for the Raft thread.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use super::backlog::Backlog;

/// The maximum number of peer messages that may wait for the Raft thread.
const MAX_WAITING_MESSAGES: usize = 4096;

/// Counts the peer messages that wait for the Raft thread.
#[derive(Debug, Default)]
pub struct Inbox {
    waiting: AtomicUsize,
    /// The unapplied entries of a running member.
    pub(crate) backlog: Option<Backlog>,
    /// Whether the apply thread had a full backlog or an earlier snapshot at the last tick.
    is_applying_late: AtomicBool,
    /// Set until the stall ends. The member answers nothing meanwhile, like etcd, so the leader sends no further snapshot.
    has_abandoned_snapshot: AtomicBool,
}

impl Inbox {
    pub(crate) fn new(backlog: Backlog) -> Self {
        Self { backlog: Some(backlog), ..Self::default() }
    }

    /// Records that the Raft thread has taken a message.
    pub fn taken(&self) {
        let waiting = self.waiting.fetch_sub(1, Relaxed);
        debug_assert!(waiting > 0, "the message was not admitted");
    }

    /// Publishes the state of the apply thread. The Raft thread calls this on each tick.
    pub(super) fn tick(&self, is_installing: bool) {
        let is_backlogged = self.backlog.as_ref().is_some_and(Backlog::should_pause);
        self.is_applying_late.store(is_installing || is_backlogged, Relaxed);
        if let Some(backlog) = &self.backlog {
            backlog.tick();
        }
    }

    /// Returns whether all messages are dropped until the apply thread has caught up.
    pub(crate) fn is_closed(&self) -> bool {
        self.has_abandoned_snapshot() && self.is_applying_late()
    }

    pub(crate) fn is_applying_late(&self) -> bool {
        self.is_applying_late.load(Relaxed)
    }

    pub(crate) fn has_abandoned_snapshot(&self) -> bool {
        self.has_abandoned_snapshot.load(Relaxed)
    }

    /// Called by the peer transport.
    pub(crate) fn set_abandoned_snapshot(&self, has_abandoned: bool) {
        self.has_abandoned_snapshot.store(has_abandoned, Relaxed);
    }

    /// Counts a message for the Raft thread, unless too many are waiting.
    pub(crate) fn admit(&self) -> bool {
        let admitted = self.waiting.fetch_add(1, Relaxed) < MAX_WAITING_MESSAGES;
        if !admitted {
            self.waiting.fetch_sub(1, Relaxed);
        }
        admitted
    }
}
