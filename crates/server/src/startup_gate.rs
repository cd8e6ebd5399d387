//! Keeps a started member out of Raft until it is admitted ([`admission`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use datadir::admission::{self, Directory};
use peer::Client;
use types::{MemberId, Version};

use crate::driver::Fatal;
use crate::old_peers::Guard;

/// Drops incoming Raft messages until the peers have confirmed this member's identity. Clones share the state.
#[derive(Clone, Debug)]
pub struct StartupGate(Arc<GateState>);

#[derive(Debug)]
struct GateState {
    is_open: AtomicBool,
    /// The arrival time of the first message that was dropped.
    first_dropped_at: OnceLock<Instant>,
    old_peer_guard: Option<Guard>,
}

impl StartupGate {
    /// Creates a gate that is initially open or closed.
    pub fn new(open: bool) -> Self {
        Self::guarded(open, None)
    }

    /// Like [`StartupGate::new`], but the gate also drops messages once `old_peer_guard` has found a peer of etcd 3.4
    /// or older.
    pub(crate) fn guarded(open: bool, old_peer_guard: Option<Guard>) -> Self {
        Self(Arc::new(GateState {
            is_open: AtomicBool::new(open),
            first_dropped_at: OnceLock::new(),
            old_peer_guard,
        }))
    }

    /// Reports that peer `id` runs etcd 3.4 or older. If this member was started with a guard against such peers, the
    /// guard decides whether the member must stop.
    pub(crate) fn report_old_peer(&self, id: MemberId, version: Version) {
        if let Some(guard) = &self.0.old_peer_guard {
            guard.report(id, version);
        }
    }

    /// Returns whether the gate has been opened.
    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Relaxed)
    }

    /// Returns whether to accept a message that has just arrived, and records the time of the first dropped one.
    pub fn accepts_message(&self) -> bool {
        let is_open = self.is_open();
        if !is_open {
            self.0.first_dropped_at.get_or_init(Instant::now);
        }
        is_open && !self.0.old_peer_guard.as_ref().is_some_and(Guard::has_refused)
    }

    /// Returns the time since the first message was dropped, or zero if none was.
    pub fn dropping_for(&self) -> Duration {
        self.0.first_dropped_at.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Opens the gate permanently.
    pub fn open(&self) {
        self.0.is_open.store(true, Ordering::Relaxed);
    }

    /// Opens the gate once the member is admitted, or stops the member if it is refused.
    pub(crate) async fn open_when_admitted(self, directory: Directory, client: Client, fatal: Fatal) {
        match admission::await_peers(&directory, &client, || self.dropping_for()).await {
            Ok(()) => self.open(),
            Err(notice) => {
                notice.log();
                fatal.set_code(notice.reason.code());
                fatal.stop(notice.to_string());
            }
        }
    }
}
