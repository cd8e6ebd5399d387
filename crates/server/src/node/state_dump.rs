//! Describes the member of a process that may hang. Nothing here may wait for a lock.

use std::sync::{Arc, Weak};

use api::member::Member;
use parking_lot::Mutex;

use super::{Inner, Node};

static LATEST: Mutex<Weak<Inner>> = Mutex::new(Weak::new());

pub(crate) fn register(node: &Node) {
    *LATEST.lock() = Arc::downgrade(&node.inner);
}

/// Returns one line about the member that this process started last.
pub fn describe() -> String {
    let Some(inner) = LATEST.try_lock().and_then(|latest| latest.upgrade()) else {
        return "member: not running".to_owned();
    };
    let node = Node { inner };
    let raft = node.raft();

    format!(
        "member {}: leader={} term={} commit-index={} applied-index={} learner={} blocked-by-wal={} quarantined={}",
        node.id(),
        raft.leader.unwrap_or_default(),
        raft.term,
        raft.commit_index,
        raft.applied_index,
        raft.is_learner,
        node.is_blocked_by_wal(),
        node.is_quarantined()
    )
}
