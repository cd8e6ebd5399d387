//! When a restored member may publish its client URLs.

use std::sync::atomic::Ordering;

use member::RaftStatus;

/// Returns whether the member may publish its client URLs. A member that was restored from a backup must first apply
/// an entry from a leader that was elected after the restore. Published client URLs are how peers tell that a member
/// has run before. If the member published them earlier and then restarted, it would wrongly conclude that its peers
/// were never restored.
pub fn may_publish(status: &RaftStatus) -> bool {
    // A restore writes term 1, so an entry of term 2 or higher comes from a leader that was elected afterwards.
    status.applied_term.load(Ordering::Acquire) >= 2
}
