//! The Raft status of a member that all threads can read without a lock.

use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::Leadership;

/// The applied position and leadership flags of a member. The documentation of each field names the thread that writes
/// it.
#[derive(Debug, Default)]
pub struct RaftStatus {
    /// The highest applied index. The apply thread writes it after the entry's changes are visible to readers.
    pub applied: AtomicU64,
    /// The term of the last applied entry. Written by the apply thread.
    pub applied_term: AtomicU64,
    /// The term in which this member last became the leader and took over lease expiry. Written by the apply thread.
    pub primary_term: AtomicU64,
    /// The latest term whose leader may have been elected by fast failover, or 0. The Raft thread copies it from
    /// [`crate::machine::Machine::early_term`] when it handles [`crate::machine::Action::Leadership`].
    pub early_term: AtomicU64,
    /// Whether this member is the leader and has applied the first entry of its term, and thus all entries of earlier
    /// terms. The apply thread sets this flag. Both the apply thread and the Raft thread can clear it.
    pub leads_and_caught_up: AtomicBool,
    /// Whether this is the only member of the cluster. If so, every write that was acknowledged to a client has been
    /// applied here. Learners count as members, because a learner may apply and acknowledge an entry before the only
    /// voter does. The Raft thread sets this field when it handles [`crate::machine::Action::OnlyMember`].
    pub only_member: AtomicBool,
}

impl RaftStatus {
    /// Returns whether a linearizable read can skip ReadIndex, because every acknowledged write is applied on this
    /// member.
    pub fn reads_locally(&self) -> bool {
        self.leads_and_caught_up.load(Acquire) && self.only_member.load(Acquire)
    }

    /// Clears `leads_and_caught_up` if this member is not the leader. The Raft thread calls this, because it learns of
    /// a leadership change before the apply thread does.
    pub fn follow(&self, leadership: Leadership) {
        if !leadership.is_leader {
            self.leads_and_caught_up.store(false, Release);
        }
    }
}
