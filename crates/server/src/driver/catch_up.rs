//! The catch-up thread reads entries from the WAL for lagging followers ([`member::catch_up`]), and measures how much of
//! the WAL may be kept for them. No error here stops the member.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use backend::Backend;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use member::catch_up::{CompletedWalRead, WalRead};
use member::machine::Machine;
use types::MemberId;

use super::progress::RaftPublisher;
use super::wal_budget::WalBudget;
use super::{Common, Input};
use crate::bootstrap;
use crate::log;

const LIMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The Raft thread's side. Dropping it stops the catch-up thread.
pub(crate) struct CatchUpHandle {
    reads: Sender<WalRead>,
    completed: Receiver<CompletedWalRead>,
    /// Written by the catch-up thread.
    max_bytes: Arc<AtomicU64>,
    /// The followers that needed the WAL at the last tick.
    followers: Vec<MemberId>,
}

impl CatchUpHandle {
    /// Returns the handle, and the function for the thread to run.
    pub(crate) fn new(
        common: Common,
        setup: &bootstrap::Options,
        backend: Backend,
    ) -> (Self, impl FnOnce() + Send + use<>) {
        let (reads, requested) = unbounded::<WalRead>();
        let (complete, completed) = unbounded();
        let mut wal = wal::EntryLookup::new(common.disk.clone(), &setup.wal_dir());
        let budget = WalBudget::new(setup);

        let max_bytes = Arc::new(AtomicU64::new(0));
        let handle = Self { reads, completed, max_bytes: max_bytes.clone(), followers: Vec::new() };

        let run = move || {
            loop {
                max_bytes.store(budget.bytes(backend.size_bytes()), Relaxed);
                match requested.recv_timeout(LIMIT_INTERVAL) {
                    Ok(read) => {
                        // A send error means that the Raft thread has stopped.
                        let _ = complete.send(read.perform(&mut wal));
                        let _ = common.to_raft.send(Input::Wake);
                    }
                    Err(RecvTimeoutError::Timeout) => wal.forget_recent(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        (handle, run)
    }

    /// Returns how much of the WAL may be kept for followers.
    pub(super) fn max_bytes(&self) -> u64 {
        self.max_bytes.load(Relaxed)
    }

    pub(super) fn start(&self, read: WalRead) {
        let _ = self.reads.send(read);
    }

    pub(super) fn take_completed(&self) -> Option<CompletedWalRead> {
        self.completed.try_recv().ok()
    }

    /// Publishes and logs what the member keeps.
    pub(super) fn tick(&mut self, member: &Machine, common: &Common, publish: &RaftPublisher) {
        let limit = self.max_bytes();

        let status = member.catch_up();
        for id in status.followers.iter().filter(|id| !self.followers.contains(id)) {
            log::info!("keeping WAL segments until a follower has caught up", "remote-peer-id" => *id, "limit-bytes" => limit);
        }
        for id in self.followers.iter().filter(|id| member.has_left_behind(**id)) {
            common.metrics.catch_up.abandoned.inc();
            log::warn!(
                "stopped keeping WAL segments for a follower, which will need another snapshot; check that it is running, \
                 that its network and disk are faster than the writes, and that this member's WAL disk has free space",
                "remote-peer-id" => *id, "kept-bytes" => common.metrics.catch_up.wal_bytes.get(), "limit-bytes" => limit);
        }

        publish.wal_needed_from(status.needed_from);
        common.metrics.catch_up.wal_bytes.set_count(status.wal_bytes);
        self.followers = status.followers;
    }
}
