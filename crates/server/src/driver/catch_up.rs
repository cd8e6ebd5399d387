//! The catch-up thread reads entries from the WAL for lagging followers ([`member::catch_up`]), and decides how much of
//! the WAL may be kept for them. No error here stops the member.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use backend::Backend;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use member::catch_up::{CompletedWalRead, WalRead};
use member::machine::Machine;
use types::MemberId;

use super::{Common, Input};
use crate::log;

/// The WAL that is kept may be twice as large as the database, or this large if that is more. A link that is faster than
/// the writes transfers the database before they reach its size. The rest is for the time of the installation.
const MIN_LIMIT_BYTES: u64 = 4 << 30;
/// This much of the WAL's disk stays free. It covers the entries that are still in memory, and the writes until a purge.
const RESERVE_BYTES: u64 = 1 << 30;
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The Raft thread's side. Dropping it stops the catch-up thread.
pub(crate) struct CatchUpHandle {
    reads: Sender<WalRead>,
    completed: Receiver<CompletedWalRead>,
    /// The followers that needed the WAL at the last tick.
    followers: Vec<MemberId>,
}

impl CatchUpHandle {
    /// Returns the handle, and the function for the thread to run.
    pub(crate) fn new(common: Common, wal_dir: PathBuf, backend: Backend) -> (Self, impl FnOnce() + Send) {
        let (reads, requested) = unbounded::<WalRead>();
        let (complete, completed) = unbounded();
        let mut wal = wal::EntryLookup::new(common.disk.clone(), &wal_dir);

        let run = move || {
            loop {
                common
                    .progress
                    .max_catch_up_bytes
                    .store(limit_bytes(backend.size_bytes(), free_bytes(&wal_dir)), Relaxed);
                match requested.recv_timeout(LIMIT_INTERVAL) {
                    Ok(read) => {
                        // A send error means that the Raft thread has stopped.
                        let _ = complete.send(read.perform(&mut wal));
                        let _ = common.to_raft.send(Input::WAKE);
                    }
                    Err(RecvTimeoutError::Timeout) => wal.forget_recent(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        (Self { reads, completed, followers: Vec::new() }, run)
    }

    pub(super) fn start(&self, read: WalRead) {
        let _ = self.reads.send(read);
    }

    pub(super) fn take_completed(&self) -> Option<CompletedWalRead> {
        self.completed.try_recv().ok()
    }

    /// Publishes and logs what the member keeps.
    pub(super) fn tick(&mut self, member: &Machine, common: &Common) {
        let limit = common.progress.max_catch_up_bytes.load(Relaxed);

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

        *common.progress.wal_needed_from.lock() = status.needed_from;
        common.metrics.catch_up.wal_bytes.set_count(status.wal_bytes);
        self.followers = status.followers;
    }
}

/// Returns how much may be kept. What is kept is no longer free, so it takes at most half of the available space.
fn limit_bytes(database_bytes: u64, free_bytes: u64) -> u64 {
    (2 * database_bytes).max(MIN_LIMIT_BYTES).min(free_bytes.saturating_sub(RESERVE_BYTES))
}

/// Returns the free space of the file system, or 0 if it is unknown.
fn free_bytes(dir: &Path) -> u64 {
    rustix::fs::statvfs(dir).map_or(0, |stats| stats.f_bavail.saturating_mul(stats.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_database_and_leaves_free_space() {
        for (database, free, limit) in [(0, 100, 4), (30, 100, 60), (30, 11, 10), (30, 1, 0), (30, 0, 0)] {
            assert_eq!(limit_bytes(database << 30, free << 30), limit << 30);
        }
    }
}
