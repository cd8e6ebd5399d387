//! The facts that the threads of a member publish. Any thread may read them.
//!
//! | Writer | Facts |
//! |---|---|
//! | The Raft thread or its stand-in, through the only [`RaftPublisher`] | Leadership, the commit index, the state of the WAL, successors |
//! | The thread that applies entries | The applied position, whether this member is a learner, the grace period for requests to a lost leader |
//! | The worker that answers peers | Until when another member compares the data |
//!
//! [`RaftStatus`], [`LeaseState`] and [`Health`] name the writers of their own facts.

mod publisher;

use std::ops::Deref;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64};

use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use member::durable_commit::HeldResponses;
use member::leases::host::LeaseState;
use member::requests::LeaderHistory;
use member::{Leadership, RaftStatus};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use types::MemberId;

use super::health::Health;
use super::purge::ObsoleteDatabases;
pub(super) use publisher::RaftPublisher;

/// The member's [`RaftStatus`], plus the commit index and the history of leadership.
#[derive(Debug, Default)]
pub struct Progress {
    status: RaftStatus,
    raft: RaftFacts,
    /// Whether this member is a learner. Written by the apply thread.
    pub is_learner: AtomicBool,
    history: Mutex<LeaderHistory>,
    /// Announces the end of each grace period that [`Progress::term_began`] starts.
    grace_ends: watch::Sender<Option<Instant>>,
    /// This member does not run the data consistency check before this time, because another member is running it.
    checks_suspended_until: Mutex<Option<Instant>>,
    /// Extended by the wal and apply threads, and taken by the purge thread.
    pub(super) obsolete_databases: ObsoleteDatabases,
    /// Held by the workers, and released by the wal thread.
    pub(super) held_responses: Mutex<HeldResponses<oneshot::Sender<()>>>,
    pub(crate) leases: LeaseState,
    /// What the member knows about damage to its own data.
    pub(crate) health: Health,
}

/// The facts that only the Raft thread writes.
#[derive(Debug, Default)]
struct RaftFacts {
    has_publisher: AtomicBool,
    commit: AtomicU64,
    handed_out: AtomicU64,
    leadership: ArcSwap<Leadership>,
    has_leader: watch::Sender<bool>,
    leader_changes: AtomicU64,
    successors: Mutex<Vec<MemberId>>,
    is_blocked_by_wal: AtomicBool,
    write_pending_since: Mutex<Option<Instant>>,
    wal_needed_from: Mutex<Option<u64>>,
}

impl Deref for Progress {
    type Target = RaftStatus;

    fn deref(&self) -> &RaftStatus {
        &self.status
    }
}

impl Progress {
    /// Returns the highest committed index.
    pub(crate) fn commit(&self) -> u64 {
        self.raft.commit.load(Acquire)
    }

    /// Returns the last index that was passed to the apply thread. It can lag behind [`Progress::commit`], because some
    /// committed entries wait for the local WAL.
    pub(super) fn handed_out(&self) -> u64 {
        self.raft.handed_out.load(Acquire)
    }

    /// Suspends this member's data consistency checks until `time`, because another member runs them.
    pub(crate) fn suspend_checks_until(&self, time: Instant) {
        *self.checks_suspended_until.lock() = Some(time);
    }

    /// Returns whether this member may run the data consistency check.
    pub(crate) fn may_check(&self) -> bool {
        self.checks_suspended_until.lock().is_none_or(|until| until < Instant::now())
    }

    /// Returns the age of the oldest WAL write that is not durable yet, or zero if there is none.
    pub(crate) fn pending_write_age(&self) -> Duration {
        self.raft.write_pending_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns whether a stalled WAL keeps this member from applying entries.
    pub(crate) fn is_blocked_by_wal(&self) -> bool {
        self.raft.is_blocked_by_wal.load(Relaxed)
    }

    /// Returns [`member::machine::Machine::successors`] as of the last tick or change of leadership.
    pub(crate) fn successors(&self) -> Vec<MemberId> {
        self.raft.successors.lock().clone()
    }

    /// Returns the first index that must stay in the WAL for followers.
    pub(super) fn wal_needed_from(&self) -> Option<u64> {
        *self.raft.wal_needed_from.lock()
    }

    /// Records a change of leadership. Called by the Raft thread.
    pub(crate) fn set_leadership(&self, leadership: Leadership) {
        self.status.follow(leadership);
        self.history.lock().follow(leadership, Instant::now());

        let previous = self.raft.leadership.swap(leadership.into());
        if leadership.leader != previous.leader && leadership.leader.0 != 0 {
            self.raft.leader_changes.fetch_add(1, Relaxed);
        }

        let has_leader = leadership.leader.0 != 0;
        self.raft.has_leader.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }

    /// Returns a receiver of whether a leader is known.
    pub(crate) fn has_leader(&self) -> watch::Receiver<bool> {
        self.raft.has_leader.subscribe()
    }

    /// Records that the leader that was just lost is down, and limits the grace period to `grace`.
    pub fn lost_leader_is_down(&self, grace: Duration) {
        self.history.lock().lost_leader_is_down(grace);
    }

    /// Returns a receiver of the time at which each grace period ends.
    pub(super) fn grace_ends(&self) -> watch::Receiver<Option<Instant>> {
        self.grace_ends.subscribe()
    }

    /// Starts the grace period for requests that were sent to the previous leader. The first entry of the current leader
    /// must be applied.
    #[cfg(test)]
    pub(super) fn settle_lost_leader(&self, grace: Duration) {
        let current = self.history.lock().current();
        self.term_began(current, grace);
    }

    /// See [`LeaderHistory::term_began`]. Called by the apply thread.
    pub(super) fn term_began(&self, successor: Leadership, grace: Duration) {
        let mut history = self.history.lock();
        history.term_began(successor, grace, Instant::now());
        self.grace_ends.send_replace(history.grace_period().map(|grace| grace.end));
    }

    /// Returns the time at which the previous leader was lost. The caller can fail any request that was proposed
    /// earlier and is still unanswered. Returns `None` if no leader was lost, or if requests sent to the lost leader
    /// may still be forwarded and answered.
    pub fn lost_before(&self, now: Instant) -> Option<Instant> {
        self.history.lock().lost_before(now)
    }

    /// Returns whether a new leader was elected less than `election` after a request began at `start`.
    pub(crate) fn leader_failed_after(&self, start: Instant, election: Duration) -> bool {
        self.history.lock().elected_within(start, election)
    }

    /// Returns whether a leader was lost after `start`. If so, a request that began at `start` may have reached that
    /// leader.
    pub fn lost_leader_after(&self, start: Instant) -> bool {
        self.history.lock().lost_leader_after(start)
    }

    /// Returns the term, the leader and this member's role, all from the same moment.
    pub(crate) fn leadership(&self) -> Leadership {
        **self.raft.leadership.load()
    }

    /// Returns the leader's ID, or 0 if no leader is known.
    pub fn leader(&self) -> MemberId {
        self.leadership().leader
    }

    /// Returns the current Raft term.
    pub fn term(&self) -> u64 {
        self.leadership().term
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leadership().is_leader
    }

    /// Returns the number of leader changes that this member has seen.
    pub(crate) fn leader_changes(&self) -> u64 {
        self.raft.leader_changes.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led_by(leader: u64, term: u64) -> Leadership {
        Leadership { term, leader: MemberId(leader), is_leader: false }
    }

    #[test]
    fn a_term_is_never_seen_with_the_leader_or_role_of_another() {
        let of_term = |term| Leadership { is_leader: term % 2 == 1, ..led_by(term, term) };
        let progress = Progress::default();

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (1..=10_000).for_each(|term| progress.set_leadership(of_term(term))));
            while !writer.is_finished() {
                let seen = progress.leadership();
                assert_eq!(seen, of_term(seen.term));
            }
        });
        assert_eq!(progress.leader_changes(), 10_000);
    }

    #[test]
    fn the_grace_period_is_short_only_for_a_leader_that_is_down() {
        let (progress, grace) = (Progress::default(), Duration::from_secs(3600));
        progress.set_leadership(led_by(1, 2));
        for (term, is_down) in [(3, true), (4, false)] {
            progress.set_leadership(led_by(0, term - 1));
            if is_down {
                progress.lost_leader_is_down(Duration::ZERO);
            }
            progress.set_leadership(led_by(2, term));
            progress.settle_lost_leader(grace);
            assert_eq!(progress.lost_before(Instant::now()).is_some(), is_down);
        }
    }

    #[test]
    fn requests_to_a_lost_leader_fail_when_its_successor_commits() {
        let (progress, start) = (Progress::default(), Instant::now());
        let grace = Duration::from_secs(1);
        progress.set_leadership(led_by(1, 2));
        progress.settle_lost_leader(grace);
        let later = Instant::now() + grace;
        assert_eq!(progress.lost_before(later), None, "the first leader had no predecessor");
        progress.set_leadership(led_by(0, 2));
        progress.set_leadership(led_by(2, 3));
        assert_eq!(progress.lost_before(Instant::now() + grace), None, "nothing is committed yet");
        progress.settle_lost_leader(grace);
        assert_eq!(progress.lost_before(Instant::now()), None, "it may still come");
        let lost = progress.lost_before(Instant::now() + grace).unwrap();
        assert!(start <= lost && lost <= Instant::now());
        assert!(progress.lost_leader_after(start) && !progress.lost_leader_after(Instant::now()));
        assert!(progress.leader_failed_after(start, grace));
        assert!(!progress.leader_failed_after(Instant::now(), grace), "it began after the election");
        assert!(!progress.leader_failed_after(start, Duration::ZERO), "it began long before");
    }
}
