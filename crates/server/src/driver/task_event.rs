//! What the apply thread tells the background tasks.

use types::{MemberId, Version};

use super::lanes::Answer;

/// An event that the apply thread passes to the background tasks.
#[derive(Debug)]
pub enum TaskEvent {
    /// The quota was exceeded. The task raises the NOSPACE alarm and then delivers the answer.
    RaiseNoSpace {
        /// The response to the request that exceeded the quota. It is sent to the client only after the alarm has
        /// been raised.
        answer: Option<Answer>,
    },
    /// The cluster version was set.
    ClusterVersionSet {
        /// The previous version.
        previous: Option<Version>,
        /// The new version.
        current: Version,
    },
    /// A member published its name and client URLs.
    AttributesPublished {
        /// The member that published them.
        member: MemberId,
    },
    /// A snapshot from the leader replaced the local state.
    StateReplaced,
    /// This member is the leader and has applied the entries of all earlier terms.
    BecameLeader,
    /// This member was removed from the cluster.
    Removed,
}
