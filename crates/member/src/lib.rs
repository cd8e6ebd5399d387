//! One cluster member as a state machine without I/O.
//!
//! [`Machine::step`] takes the time and an [`Event`], such as a tick, a peer's message, proposals, or a report that
//! entries were persisted or applied. [`Machine::actions`] returns the resulting work as [`Action`]s: write to the WAL,
//! send messages, apply entries, answer reads. The member reads no clock, draws no random numbers, opens no files and
//! takes no locks. The server drives it with threads, and the simulator from one seeded loop.
//!
//! Invariants:
//! - Actions are returned in the order in which they must *start*. A leader may send entries before its own WAL write
//!   completes, but votes and acknowledgements wait for that write.
//! - An entry is returned for applying only after it is committed, exactly once and in order.
//! - An entry may be applied, and its result given to clients, before it is durable in the local WAL, because a quorum has
//!   it on disk. Its effects must stay in memory until [`Actions::durable_index`] reaches it. The caller passes that index
//!   to [`backend::Backend::set_durable_index`], which holds back every commit of the database. Snapshots, backups and
//!   defragmentation start with a commit, so a crash always leaves files that etcd accepts.
//! - The in-memory Raft log is never compacted beyond the applied index or the durable index.
//! - A proposal is neither appended nor forwarded after its deadline.
//!
//! ```text
//!            Propose ┐                      ┌▶ Persist ──(disk)──▶ Event::Persisted
//!   Event::  Message ├─▶ consensus ─ready─▶ ┼▶ Send
//!            Tick    ┘                      ├▶ Apply ──(state machine)──▶ Event::Applied
//!                                           ├▶ ReadReady, Forward, Leadership
//! ```
//!
//! The server and the simulator share more modules. [`log`] groups WAL writes per fsync and orders their steps,
//! [`applying`] orders the side effects of entries and snapshots, [`leases`] renews and expires leases, `requests` decides
//! when a request stops waiting, [`health`] whether a member with damaged data is quarantined, and `repair` when it is
//! repaired.
//!
//! **Source**: the observable behaviour of etcd `server/etcdserver/raft.go`.

#![forbid(unsafe_code)]

pub mod applying;
mod bugs;
pub mod catch_up;
pub mod confirmation;
pub mod durable_commit;
mod followers;
pub mod health;
mod held_messages;
mod leader_placement;
pub mod leases;
pub mod log;
mod log_window;
pub mod machine;
mod membership_check;
mod proposals;
mod raft_status;
pub mod repair;
pub mod requests;
mod successors;
mod transfer_backoff;
mod wal_latency;

use types::{Entry, HardState, MemberId};

pub use bugs::Bug;
pub use bugs::RuleBug;
pub use consensus::{Config, LogState, ReadState};
pub use leader_placement::{Transfer, TransferReason};
pub use log_window::LogWindow;
#[cfg(doc)]
use machine::{Action, Actions, Event, Machine};
pub use proposals::{Forwarded, Proposal};
pub use raft_status::RaftStatus;
pub use successors::DEFAULT_LEADER_PRIORITY;

/// A write to the WAL.
#[derive(Debug, Default)]
pub struct Persist {
    /// The number to report in [`Event::Persisted`].
    pub number: u64,
    /// The entries to append. They may overwrite the tail of the Raft log.
    pub entries: Vec<Entry>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// A snapshot from the leader that replaces the Raft log, if there is one.
    pub snapshot: Option<types::Snapshot>,
}

/// The current term and leader, as seen by this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader's ID, or 0 if no leader is known.
    pub leader: MemberId,
    /// Whether this member is the leader.
    pub is_leader: bool,
}

/// The Raft indexes that the server reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The highest index known to be committed.
    pub commit: u64,
    pub applied: u64,
    /// The first and last index of the Raft log.
    pub log: (u64, u64),
}

#[cfg(test)]
mod tests;
