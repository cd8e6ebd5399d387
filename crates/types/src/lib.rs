//! Basic types shared by all crates. Values that would be dangerous to confuse have their own newtypes.
//!
//! This crate depends only on `bytes` and `gotext`. Raft terms and log indexes are plain `u64` values in fields named
//! `term` and `index`. A pair of them is a [`LogPosition`].

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod arena;
mod causes;
mod ids;
mod level;
mod os;
pub mod patch_releases;
mod proxy;
pub mod quorum;
pub mod raft;
mod range;
mod revision;
pub mod varint;
mod version;

pub use arena::BytesArena;
pub use causes::error_chain;
pub use ids::{ClusterId, LeaseId, MemberId, ParseIdError, RequestId, RequestIdGenerator};
pub use level::{Level, ParseLevelError};
pub use os::os_reason;
pub use proxy::{Proxy, ProxyRules};
pub use raft::{ConfState, Entry, EntryKind, HardState, Snapshot};
pub use range::KeyRange;
pub use range::prefix_end;
pub use revision::{ParseRevisionError, RecordKey, Revision};
pub use version::{CompatVersion, ParseVersionError, Version};

/// The directory in which `etcdutl` builds a member before renaming it to `member`. A server that finds it refuses to
/// start.
pub const RESTORING: &str = "member.restoring";

/// The index and term of an entry in the Raft log.
///
/// Positions are compared by index, and then by term. Within one log, the position with the higher index never has a
/// lower term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// The log index. The first entry has index 1, and 0 means "before the first entry".
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}
