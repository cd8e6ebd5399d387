//! Bounds the entries that a member holds but has not applied yet.
//!
//! Admitting requests bounds what a member's own clients add. Entries also come from peers, which may have a higher limit
//! or none, and a client that gives up leaves its entry behind. So the Raft thread publishes the size of the unapplied
//! entries, and the other threads act on it:
//!
//! - Above [`Shares::pause_bytes`], a follower pauses the stream that carries entries.
//! - Above [`Shares::full_bytes`], it drops appends that still arrive, and the leader sends them again. Large writes are
//!   refused, or dropped if a peer has forwarded them.
//!
//! Without a hard limit, no write is refused. A follower still drops appends at some point, because the leader can send it
//! many gigabytes while it installs a snapshot.
//!
//! A follower does neither unless it is writing or applying entries. Uncommitted entries may need further entries before
//! they can be committed, so refusing those would be a deadlock. Votes, reads, small proposals and one heartbeat per
//! tick always pass. If the quorum needs this follower, all writes wait until it applies entries again.
//!
//! Large writes of the member's own clients are also refused while a defragmentation keeps many writes from being
//! committed. Otherwise the apply thread would soon have to wait for its end, and so would lease renewals. Forwarded
//! writes still pass, because the other members can apply and answer them.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use api::grpc::SMALL_REQUEST_BYTES;
use proto::raftpb::{EntryType, Message, MessageType};

use super::store_threads::BackendSignal;
use crate::memory::Shares;

/// The member never counts as full with fewer unapplied requests of the maximum size than this.
const MIN_FULL_REQUESTS: u64 = 4;

/// Without a memory limit, a follower pauses above this size. It is the leader's whole window of appends.
const DEFAULT_PAUSE_BYTES: u64 = 512 << 20;

/// The size of the unapplied entries, and the decisions that depend on it.
#[derive(Debug)]
pub(crate) struct Backlog {
    pause_bytes: AtomicU64,
    full_bytes: AtomicU64,
    min_full_bytes: u64,
    has_hard_limit: bool,
    backend: BackendSignal,
    unapplied_bytes: AtomicU64,
    has_local_work: AtomicBool,
    has_passed_heartbeat: AtomicBool,
    refused: AtomicU64,
}

impl Backlog {
    pub(crate) fn new(shares: Option<Shares>, max_request_bytes: usize, backend: BackendSignal) -> Self {
        Self {
            pause_bytes: shares.map_or(DEFAULT_PAUSE_BYTES, Shares::pause_bytes).into(),
            full_bytes: shares.map_or(u64::MAX, Shares::full_bytes).into(),
            min_full_bytes: (max_request_bytes as u64).saturating_mul(MIN_FULL_REQUESTS),
            has_hard_limit: shares.and_then(Shares::hard).is_some(),
            backend,
            unapplied_bytes: AtomicU64::new(0),
            has_local_work: AtomicBool::new(false),
            has_passed_heartbeat: AtomicBool::new(false),
            refused: AtomicU64::new(0),
        }
    }

    /// Follows a changed memory limit.
    pub(crate) fn resize(&self, shares: Shares) {
        self.pause_bytes.store(shares.pause_bytes(), Relaxed);
        self.full_bytes.store(shares.full_bytes(), Relaxed);
    }

    /// Publishes the state of the Raft thread; see [`member::machine::Machine::has_local_work`].
    pub(crate) fn update(&self, unapplied_bytes: u64, has_local_work: bool) {
        self.unapplied_bytes.store(unapplied_bytes, Relaxed);
        self.has_local_work.store(has_local_work, Relaxed);
    }

    /// Returns whether to stop reading entries from the leader for now.
    pub(crate) fn should_pause(&self) -> bool {
        self.unapplied_bytes.load(Relaxed) > self.pause_bytes.load(Relaxed)
            && self.has_local_work.load(Relaxed)
    }

    fn is_full(&self) -> bool {
        let ceiling = 2 * self.pause_bytes.load(Relaxed).max(DEFAULT_PAUSE_BYTES);
        let limit = if self.has_hard_limit { self.full_bytes.load(Relaxed) } else { ceiling };
        self.unapplied_bytes.load(Relaxed) > limit.max(self.min_full_bytes)
    }

    /// Returns whether a client's write of `bytes` may be proposed, and counts it if not.
    pub(crate) fn admits_write(&self, bytes: usize) -> bool {
        self.admits(bytes, || self.is_full() || self.backend.is_held_up())
    }

    fn admits(&self, bytes: usize, is_overloaded: impl FnOnce() -> bool) -> bool {
        let is_refused = self.has_hard_limit && bytes > SMALL_REQUEST_BYTES && is_overloaded();
        if is_refused {
            self.refused.fetch_add(1, Relaxed);
        }
        !is_refused
    }

    fn drops_appends(&self) -> bool {
        self.is_full() && self.has_local_work.load(Relaxed)
    }

    /// Returns whether to ignore a heartbeat. The leader sends one for each round of linearizable reads, and repeats a
    /// dropped append of up to 1 MiB for each response.
    pub(crate) fn is_surplus_heartbeat(&self, message: &Message) -> bool {
        message.r#type() == MessageType::MsgHeartbeat
            && self.drops_appends()
            && self.has_passed_heartbeat.swap(true, Relaxed)
    }

    pub(crate) fn tick(&self) {
        self.has_passed_heartbeat.store(false, Relaxed);
    }

    /// Removes what the member has no memory for from a peer's message. Returns `false` if nothing is left.
    pub(crate) fn filter(&self, message: &mut Message) -> bool {
        match message.r#type() {
            _ if message.entries.is_empty() => true,
            MessageType::MsgApp => !self.drops_appends(),
            MessageType::MsgProp => {
                message.entries.retain(|entry| {
                    entry.r#type() != EntryType::EntryNormal
                        || self.admits(entry.data().len(), || self.is_full())
                });
                !message.entries.is_empty()
            }
            _ => true,
        }
    }

    /// Returns the number of writes that were refused or dropped.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::Backend;
    use env::sim::SimDisk;
    use proto::raftpb::Entry;

    use super::*;

    const MIB: u64 = 1 << 20;
    const LARGE: usize = SMALL_REQUEST_BYTES + 1;

    /// Returns a backlog that pauses above 8 MiB and, with small requests, is full above 16 MiB.
    fn backlog(max_request_bytes: usize) -> Backlog {
        let backend = Backend::open(Arc::new(SimDisk::new()), "db".as_ref(), backend::Options::default());
        Backlog::new(
            Some(Shares::of(64 * MIB)),
            max_request_bytes,
            BackendSignal::new(backend.unwrap(), 10_000),
        )
    }

    /// Returns the number of entries that pass, or `None` if the message is dropped.
    fn passed(backlog: &Backlog, kind: MessageType, sizes: &[usize]) -> Option<usize> {
        let entry = |len: &usize| Entry { data: Some(vec![0; *len].into()), ..Default::default() };
        let entries = sizes.iter().map(entry).collect();
        let mut message = Message { r#type: Some(kind as i32), entries, ..Default::default() };
        backlog.filter(&mut message).then_some(message.entries.len())
    }

    #[test]
    fn a_follower_refuses_entries_only_while_it_has_work_of_its_own() {
        let backlog = backlog(1 << 20);
        for (mib, has_work, pauses, passes) in [
            (8, true, false, true),
            (9, true, true, true),
            (17, true, true, false),
            (900, false, false, true),
        ] {
            backlog.update(mib * MIB, has_work);
            let append = passed(&backlog, MessageType::MsgApp, &[10]);
            assert_eq!((backlog.should_pause(), append.is_some()), (pauses, passes), "{mib} MiB");
        }
    }

    #[test]
    fn a_follower_that_drops_appends_answers_one_heartbeat_per_tick() {
        let backlog = backlog(1 << 20);
        for (mib, kind, expected) in [
            (9, MessageType::MsgHeartbeat, 5),
            (17, MessageType::MsgHeartbeat, 1),
            (90, MessageType::MsgHeartbeat, 1),
            (17, MessageType::MsgVote, 5),
        ] {
            backlog.update(mib * MIB, true);
            backlog.tick();

            let message = Message { r#type: Some(kind as i32), ..Default::default() };
            assert_eq!((0..5).filter(|_| !backlog.is_surplus_heartbeat(&message)).count(), expected);
        }
    }

    #[test]
    fn a_full_member_refuses_only_large_writes() {
        let backlog = backlog(1 << 20);
        assert_eq!(passed(&backlog, MessageType::MsgProp, &[LARGE, 10]), Some(2));
        backlog.update(17 * MIB, true);
        assert_eq!(passed(&backlog, MessageType::MsgProp, &[LARGE, 10]), Some(1));
        assert_eq!(passed(&backlog, MessageType::MsgProp, &[LARGE]), None);
        assert_eq!(passed(&backlog, MessageType::MsgReadIndex, &[8]), Some(1));
        for kind in [MessageType::MsgHeartbeat, MessageType::MsgApp, MessageType::MsgVote] {
            assert_eq!(passed(&backlog, kind, &[]), Some(0));
        }
        assert!(backlog.admits_write(SMALL_REQUEST_BYTES) && !backlog.admits_write(LARGE));
        assert_eq!(backlog.refused(), 3);
    }

    #[test]
    fn without_a_limit_a_follower_bounds_its_entries_but_refuses_no_write() {
        let backlog = Backlog::new(None, 1 << 20, backlog(0).backend);
        for (mib, pauses, append) in [(500, false, Some(1)), (600, true, Some(1)), (1100, true, None)] {
            backlog.update(mib * MIB, true);
            assert_eq!(
                (backlog.should_pause(), passed(&backlog, MessageType::MsgApp, &[10])),
                (pauses, append)
            );
            assert!(backlog.admits_write(LARGE));
        }
    }

    #[test]
    fn one_request_of_the_maximum_size_does_not_fill_the_member() {
        let backlog = backlog(50 << 20);
        backlog.update(50 * MIB, true);
        assert!(backlog.admits_write(LARGE));
    }
}
