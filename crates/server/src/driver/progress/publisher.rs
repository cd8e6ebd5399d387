//! The Raft thread's write access to [`Progress`].

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Instant;

use member::Leadership;
use types::MemberId;

use super::Progress;

/// Publishes the facts of the Raft thread, and checks that they only move forward. A member has one.
pub(in crate::driver) struct RaftPublisher {
    progress: Arc<Progress>,
}

impl RaftPublisher {
    pub fn new(progress: Arc<Progress>) -> Self {
        let has_other = progress.raft.has_publisher.swap(true, Relaxed);
        assert!(!has_other, "a member has one Raft thread");
        Self { progress }
    }

    pub fn leadership(&self, leadership: Leadership, early_term: u64) {
        debug_assert!(leadership.term >= self.progress.term(), "the term has decreased");
        debug_assert!(!leadership.is_leader || leadership.leader.0 != 0, "the leader does not know itself");

        self.progress.early_term.store(early_term, Release);
        self.progress.set_leadership(leadership);
    }

    pub fn only_member(&self, is_only_member: bool) {
        self.progress.only_member.store(is_only_member, Release);
    }

    pub fn successors(&self, successors: Vec<MemberId>) {
        *self.progress.raft.successors.lock() = successors;
    }

    pub fn handed_out(&self, index: u64) {
        debug_assert!(index > self.progress.raft.handed_out.load(Relaxed), "entry {index} is applied again");
        self.progress.raft.handed_out.store(index, Release);
    }

    pub fn commit(&self, index: u64) {
        debug_assert!(index >= self.progress.raft.commit.load(Relaxed), "the commit index has decreased");
        debug_assert!(
            index >= self.progress.raft.handed_out.load(Relaxed),
            "an uncommitted entry is applied"
        );
        self.progress.raft.commit.store(index, Release);
    }

    pub fn blocked_by_wal(&self, is_blocked: bool) {
        self.progress.raft.is_blocked_by_wal.store(is_blocked, Relaxed);
    }

    /// Publishes when the oldest WAL write that is not durable yet was requested.
    pub fn write_pending_since(&self, time: Option<Instant>) {
        *self.progress.raft.write_pending_since.lock() = time;
    }

    pub fn wal_needed_from(&self, index: Option<u64>) {
        *self.progress.raft.wal_needed_from.lock() = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "one Raft thread")]
    fn there_is_no_second_publisher() {
        let progress = Arc::new(Progress::default());
        RaftPublisher::new(progress.clone());
        RaftPublisher::new(progress);
    }
}
