//! Divides the memory limit among the buffers.
//!
//! A share only lowers the size that a buffer has without a limit, except for the shares of unapplied entries.
//! Several buffers hold two or three copies of their
//! data, and the shares leave room for that. If all were full at once, they would take most of the limit. A single kind
//! of load fills less than half of it, which leaves the rest to the key index and the page cache.

use api::grpc::Budget;
use datadir::bootstrap::RaftMemory;

use super::Setting;

/// The approximate size of a full Raft append message.
const APPEND_BYTES: usize = 1 << 20;
/// The memory of the process itself, of its connections, and of what the allocator has not returned yet.
const BASE_BYTES: u64 = 64 << 20;
/// The allocator keeps about an eighth of this for each worker that has handled values of many sizes.
const BYTES_PER_WORKER: u64 = 64 << 20;
/// A member without a hard limit bounds its watchers, leases and so on as if it had this one.
const ASSUMED_LIMIT_BYTES: u64 = 64 << 30;

/// The sizes of the buffers of a member that has a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    limit_bytes: u64,
    /// The limit for whose sake requests may fail. It is higher or absent if `limit_bytes` is only `GOMEMLIMIT`.
    hard_limit_bytes: Option<u64>,
    /// What the user has set, to combine with a changed limit of the cgroup.
    pub(super) setting: Option<Setting>,
}

impl Shares {
    pub(crate) fn of(limit_bytes: u64) -> Self {
        Self { limit_bytes, hard_limit_bytes: Some(limit_bytes), setting: None }
    }

    pub(super) fn with_hard_limit(self, hard_limit_bytes: Option<u64>) -> Self {
        Self { hard_limit_bytes, ..self }
    }

    /// Returns the shares beyond which requests fail, or `None` if the limit is soft.
    pub(crate) fn hard(self) -> Option<Self> {
        self.hard_limit_bytes.map(Self::of)
    }

    /// Returns the limit that the shares are taken from.
    pub fn limit_bytes(self) -> u64 {
        self.limit_bytes
    }

    fn fraction(self, divisor: u64) -> usize {
        usize::try_from(self.limit_bytes / divisor).unwrap_or(usize::MAX)
    }

    /// Returns how many workers to start on a machine with this many cores.
    pub(crate) fn workers(self, cores: usize) -> usize {
        cores.min(self.fraction(BYTES_PER_WORKER).max(2))
    }

    /// Returns the budget for large messages.
    pub(crate) fn budget(self) -> Budget {
        let budget = Budget::new(self.budget_bytes(0), 0);
        if self.hard().is_some() { budget } else { budget.soft() }
    }

    /// Returns the size of that budget: a third of what the key index and [`BASE_BYTES`] leave.
    pub(crate) fn budget_bytes(self, index_bytes: u64) -> usize {
        let limit = self.hard_limit_bytes.unwrap_or(self.limit_bytes);
        let taken = index_bytes + BASE_BYTES.min(limit / 4);
        Self::of(limit.saturating_sub(taken).max(limit / 4)).fraction(3)
    }

    /// Returns the limit from which the [`api::grpc::Bounds`] of a member are derived.
    pub(crate) fn bounded_bytes(shares: Option<Self>) -> usize {
        shares.and_then(Self::hard).unwrap_or(Self::of(ASSUMED_LIMIT_BYTES)).fraction(1)
    }

    /// Returns the limits of the in-memory Raft log.
    pub(crate) fn raft(self) -> RaftMemory {
        let log_bytes = self.fraction(8);
        RaftMemory { log_bytes, catch_up_bytes: self.fraction(4), max_inflight: log_bytes / APPEND_BYTES }
    }

    /// Returns the size of the unapplied entries above which a follower stops reading entries.
    pub(crate) fn pause_bytes(self) -> u64 {
        self.fraction(8) as u64
    }

    /// Returns the size of the unapplied entries above which large writes are refused. It is more than the large requests
    /// that three members with this limit admit together.
    pub(crate) fn full_bytes(self) -> u64 {
        self.hard().map_or(u64::MAX, |hard| hard.fraction(4) as u64)
    }

    /// Returns the size of the applied entries that may wait for a database commit. Their data is in memory up to three
    /// times: in the active buffer, in the buffer that is being committed, and in that commit's pages.
    pub(crate) fn uncommitted_bytes(self) -> usize {
        self.fraction(32)
    }

    /// Returns the upper bound for the default of `--max-unsynced-bytes`. A larger value would gain nothing: the changes of
    /// unsynced entries cannot be committed, so applying stops at [`Shares::uncommitted_bytes`] anyway.
    pub(crate) fn unsynced_bytes(self) -> u64 {
        self.uncommitted_bytes() as u64
    }

    /// Returns the higher limit that applies during a defragmentation, when no commit is possible. Reaching it would
    /// stop all writes, so a soft limit does not count.
    pub(crate) fn uncommitted_bytes_during_defragmentation(self) -> usize {
        self.hard().map_or(usize::MAX, |hard| hard.fraction(4))
    }

    /// Returns the size of the events that wait for one watch stream, and of one read of history for it.
    pub(crate) fn watch_stream_bytes(self) -> usize {
        self.fraction(256)
    }

    /// Returns the size of one revision's events and previous values above which their watcher is cancelled.
    pub(crate) fn watch_revision_bytes(self) -> usize {
        self.hard().map_or(usize::MAX, |hard| hard.fraction(4))
    }

    pub(crate) fn limit_watch(self, options: mvcc::watch::Options) -> mvcc::watch::Options {
        // Responses of up to this size are not charged to the budget, so their number limits a stalled stream's memory.
        const UNCHARGED_EVENT_BYTES: usize = 4 << 10;
        const MIN_RESPONSES: usize = 1024;

        let responses = (self.watch_stream_bytes() / UNCHARGED_EVENT_BYTES).max(MIN_RESPONSES);
        mvcc::watch::Options {
            queue_responses: options.queue_responses.min(responses),
            inbox_bytes: options.inbox_bytes.min(self.fraction(32)),
            queue_bytes: options.queue_bytes.min(self.watch_stream_bytes()),
            ..options
        }
    }

    /// Returns the upper bound for the default of `--backup-spool-bytes`.
    pub(crate) fn backup_spool_bytes(self) -> u64 {
        self.fraction(16) as u64
    }

    /// Returns the size of the key index above which the member warns.
    pub(crate) fn index_warning_bytes(self) -> u64 {
        self.limit_bytes / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MIN_LIMIT_BYTES;

    #[test]
    fn a_small_limit_on_a_large_machine_starts_few_workers() {
        for (limit_mib, cores, workers) in [(256, 16, 4), (64, 192, 2), (512, 1, 1), (1024, 16, 16)] {
            assert_eq!(Shares::of(limit_mib << 20).workers(cores), workers);
        }
    }

    #[test]
    fn a_generous_limit_changes_no_default() {
        let watch = mvcc::watch::Options::default();
        for shares in [4 << 30, u64::MAX].map(Shares::of) {
            assert!(shares.raft().max_inflight >= member::Config::new(1).max_inflight);
            let limited = shares.limit_watch(watch);
            assert_eq!((limited.inbox_bytes, limited.queue_bytes), (watch.inbox_bytes, watch.queue_bytes));
            assert_eq!(limited.queue_responses, watch.queue_responses);
            assert_eq!(shares.budget().reserved_bytes(), 0);
        }
    }

    #[test]
    fn a_tight_limit_shortens_the_queues_of_watch_streams() {
        for (limit_mib, responses) in [(256, 1024), (1024, 1024), (2048, 2048)] {
            let limited = Shares::of(limit_mib << 20).limit_watch(mvcc::watch::Options::default());
            assert_eq!(limited.queue_responses, responses);
        }
    }

    #[test]
    fn the_lowest_limit_still_pipelines_appends() {
        assert_eq!(Shares::of(MIN_LIMIT_BYTES).raft().max_inflight, 8);
    }
}
