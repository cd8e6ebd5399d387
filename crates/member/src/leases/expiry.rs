//! The order and the pace in which a leader proposes lease checkpoints and the revocations of expired leases.
//!
//! The leases that are found together are a round. As in etcd, the rounds take turns, so a lock does not wait for all
//! leases that expired before it. Each lease has its own Raft entry, and the entries of a batch are proposed together.
//! The [`Pace`] decides how large a batch is, and when the next batch and the next round begin.
//!
//! Invariants:
//! - Every tick extends the leases by the time in which they could not be renewed, whatever is in progress. So does the
//!   start of a round between two ticks.
//! - Only one checkpoint is proposed at a time, and no revocation waits for it.
//! - A lease is queued at most once, and only for the term in which it expired.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use consensus::Injected;
use proto::etcdserverpb as pb;
use types::LeaseId;

use super::host::Host;
use super::{CHECKPOINTS_PER_REQUEST, Decided};
use crate::{Bug, RuleBug};

/// The maximum number of batches that are proposed and not yet applied. It slows expiry down if the cluster is slow.
const MAX_IN_FLIGHT: usize = 16;
/// A batch ends once it deletes this many leases and keys, because other writes wait while it is applied.
const BATCH_DELETIONS: usize = 128;
/// The pause after a batch, which leaves most of the apply thread's time and of the disk's fsyncs to other writes.
const BATCH_PAUSE: Duration = Duration::from_millis(3);
/// etcd commits its database for each revocation, which takes this many fsyncs.
const FSYNCS_PER_REVOCATION: u32 = 2;
/// A timer cannot measure less, and etcd expires at most 1,000 leases per second anyway.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// Propose `request` as the leader of `term`. Call [`Expiry::checkpoint_ended`] when it is applied or has failed.
#[derive(Debug)]
pub struct Checkpoint {
    pub term: u64,
    pub request: pb::InternalRaftRequest,
}

/// How fast expired leases are revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// All members run retcd. A batch has many leases, and the next round starts as soon as a full one has ended.
    Retcd,
    /// A member may run etcd. A batch is one lease, and only a tick starts a round.
    Etcd {
        /// While a quorum needs an etcd member, the duration of an fsync of this member's database, and otherwise zero.
        /// Expiry takes as long as etcd would on that disk.
        database_fsync: Duration,
    },
}

impl Pace {
    fn batch_deletions(self) -> usize {
        match self {
            Self::Retcd => BATCH_DELETIONS,
            Self::Etcd { .. } => 1,
        }
    }

    fn pause(self) -> Duration {
        match self {
            Self::Retcd => BATCH_PAUSE,
            Self::Etcd { database_fsync } => FSYNCS_PER_REVOCATION * database_fsync,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Propose a [`super::revocation`] of each lease as the leader of `term`. Call [`Expiry::batch_ended`] when they are
    /// applied or have failed. A lease that still exists is found again later.
    Revoke { term: u64, leases: Vec<LeaseId> },
    /// Ask again after this time.
    Pause(Duration),
    /// Ask again after the next tick, or when a proposal has ended.
    Idle,
}

#[derive(Debug)]
pub struct Expiry {
    /// The term in which the queued leases expired.
    term: u64,
    rounds: VecDeque<VecDeque<LeaseId>>,
    /// The IDs in `rounds`. A round can outlast the interval after which the lessor reports a lease again.
    queued: BTreeSet<i64>,
    /// Whether the last round was full, so that the lessor may have more expired leases.
    has_more: bool,
    in_flight: usize,
    paused_until: Duration,
    planted: Injected<Bug>,
}

impl Default for Expiry {
    fn default() -> Self {
        Self {
            term: 0,
            rounds: VecDeque::new(),
            queued: BTreeSet::new(),
            has_more: false,
            in_flight: 0,
            paused_until: Duration::ZERO,
            planted: Injected::NONE,
        }
    }
}

impl Expiry {
    pub fn plant(&mut self, bug: Bug) {
        self.planted = Injected::new(bug);
    }

    /// Looks for expired leases and due checkpoints. Call this every [`super::INTERVAL`].
    pub fn tick(&mut self, host: &impl Host) -> Option<Checkpoint> {
        self.start_round(host, CHECKPOINTS_PER_REQUEST)
    }

    /// Queues the next expired leases, and returns up to `max_checkpoints` due checkpoints.
    fn start_round(&mut self, host: &impl Host, max_checkpoints: usize) -> Option<Checkpoint> {
        self.has_more = false;
        let state = host.lease_state();
        let now = expiry_time(host);
        let mut lessor = host.shared().lessor.lock();
        lessor.postpone(state.take_pause());

        let mut checkpointing = state.checkpointing();
        let max_checkpoints = if checkpointing.is_empty() { max_checkpoints } else { 0 };
        let Decided { term, over, checkpoint } =
            super::decide_up_to(max_checkpoints, &mut lessor, host.status(), now)?;
        let checkpoint = checkpoint.filter(|_| host.leads_in(term));
        if let Some(due) = checkpoint.as_ref().and_then(|request| request.lease_checkpoint.as_ref()) {
            checkpointing.extend(due.checkpoints.iter().map(|lease| lease.id));
        }
        drop((checkpointing, lessor));

        if std::mem::replace(&mut self.term, term) != term {
            self.clear();
        }
        self.has_more = over.len() == lease::REVOKES_PER_ROUND;
        let round: VecDeque<_> = over.into_iter().filter(|lease| self.queued.insert(lease.0)).collect();
        self.push(round);

        checkpoint.map(|request| Checkpoint { term, request })
    }

    /// Returns what to do next.
    pub fn step(&mut self, host: &impl Host, pace: Pace) -> Step {
        // Raft would drop these proposals silently, and each would stay in flight until its timeout.
        if !host.leads_in(self.term) && !self.planted.is(Bug::DeposedLeaderEndsLeases) {
            self.clear();
        }

        if pace == Pace::Retcd && self.has_more && self.rounds.is_empty() {
            self.start_round(host, 0);
        }
        if self.rounds.is_empty() || self.in_flight == MAX_IN_FLIGHT {
            return Step::Idle;
        }

        let now = host.lease_time();
        if now < self.paused_until {
            return Step::Pause(self.paused_until - now);
        }

        let leases = self.take_batch(host, pace.batch_deletions());
        if leases.is_empty() {
            return Step::Idle;
        }

        let pause = pace.pause();
        if pause >= MIN_PAUSE {
            self.paused_until = now + pause.min(host.settings().election_timeout);
        }
        self.in_flight += 1;
        Step::Revoke { term: self.term, leases }
    }

    pub fn checkpoint_ended(&mut self, host: &impl Host) {
        let leases = std::mem::take(&mut *host.lease_state().checkpointing());
        debug_assert!(!leases.is_empty(), "no checkpoint was proposed");
    }

    pub fn batch_ended(&mut self) {
        debug_assert!(self.in_flight > 0, "no revocation was proposed");
        self.in_flight -= 1;
    }

    /// Takes leases from the queue until they and their keys amount to `wanted_deletions`.
    fn take_batch(&mut self, host: &impl Host, wanted_deletions: usize) -> Vec<LeaseId> {
        let mut leases = Vec::new();
        let mut deletions = 0;
        while deletions < wanted_deletions
            && let Some(lease) = self.pop()
        {
            // Meanwhile, a client may have revoked a lease, and even granted its ID again.
            if let Some(keys) = key_count_if_expired(host, lease) {
                leases.push(lease);
                deletions += 1 + keys;
            }
        }
        leases
    }

    fn push(&mut self, round: VecDeque<LeaseId>) {
        if !round.is_empty() {
            self.rounds.push_back(round);
        }
    }

    fn pop(&mut self) -> Option<LeaseId> {
        let mut round = self.rounds.pop_front()?;
        let lease = round.pop_front()?;
        self.push(round);
        self.queued.remove(&lease.0);
        Some(lease)
    }

    fn clear(&mut self) {
        self.rounds.clear();
        self.queued.clear();
        self.has_more = false;
    }
}

fn expiry_time(host: &impl Host) -> Duration {
    let is_early = host.settings().planted.is(RuleBug::LeaseExpiresEarly);
    host.lease_time() + Duration::from_millis(if is_early { 1500 } else { 0 })
}

fn key_count_if_expired(host: &impl Host, lease: LeaseId) -> Option<usize> {
    // The remaining TTL is rounded towards zero, so it turns negative exactly one second after the expiry.
    let later = expiry_time(host) + Duration::from_secs(1);
    let lessor = host.shared().lessor.lock();
    let remaining_seconds = lessor.time_to_live(lease, later)?.remaining_seconds?;
    if remaining_seconds < 0 { lessor.key_count(lease) } else { None }
}

#[cfg(test)]
mod tests {
    use super::super::INTERVAL;
    use super::super::test_host::{SECOND, TestHost};
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);
    const LOCK: i64 = 9999;

    fn run(expiry: &mut Expiry, host: &mut TestHost, fsync: Duration, end: Duration) -> Vec<(i64, Duration)> {
        run_at(Pace::Etcd { database_fsync: fsync }, expiry, host, end)
    }

    /// Runs expiry until `end`, and returns each revoked lease with its time.
    fn run_at(pace: Pace, expiry: &mut Expiry, host: &mut TestHost, end: Duration) -> Vec<(i64, Duration)> {
        let mut revoked = Vec::new();
        while host.now < end {
            host.now += MILLISECOND;
            if host.now.as_millis().is_multiple_of(INTERVAL.as_millis()) {
                expiry.tick(host);
            }

            while let Step::Revoke { leases, .. } = expiry.step(host, pace) {
                for lease in leases {
                    host.shared().lessor.lock().revoke(lease).unwrap();
                    revoked.push((lease.0, host.now));
                }
                expiry.batch_ended();
            }
        }
        revoked
    }

    fn time_of_lock(revoked: &[(i64, Duration)]) -> Duration {
        revoked.iter().find(|(id, _)| *id == LOCK).unwrap().1
    }

    #[test]
    fn a_lock_does_not_wait_for_earlier_expiries_and_the_rate_stays_the_same() {
        for (count, fsync) in [(450, 10 * MILLISECOND), (1500, 5 * MILLISECOND), (100, 100 * MILLISECOND)] {
            let mut host = TestHost::new(None);
            host.grant(1..=count, 5);
            host.grant(LOCK..=LOCK, 7);

            let revoked = run(&mut Expiry::default(), &mut host, fsync, 30 * SECOND);
            assert!(time_of_lock(&revoked) <= 7 * SECOND + 8 * fsync, "{count} leases");
            assert_eq!(revoked.len() as i64, count + 1);
            assert!(revoked.is_sorted_by(|earlier, later| later.1 - earlier.1 == 2 * fsync));
        }
    }

    #[test]
    fn a_stall_during_a_long_round_or_a_checkpoint_is_not_charged_to_other_leases() {
        for (count, checkpoint_interval) in [(450, None), (1500, None), (1, Some(5 * SECOND))] {
            let mut host = TestHost::new(checkpoint_interval);
            let mut expiry = Expiry::default();
            host.grant(1..=count, 5);
            host.grant(LOCK..=LOCK, 8);
            run(&mut expiry, &mut host, 50 * MILLISECOND, 7 * SECOND);

            host.lease_state().pause(2 * SECOND);
            run(&mut expiry, &mut host, 50 * MILLISECOND, 9 * SECOND);
            let is_checkpointing = !host.lease_state().checkpointing().is_empty();
            assert!(!expiry.rounds.is_empty() || is_checkpointing, "the work is still in progress");

            let times = host.shared().lessor.lock().time_to_live(LeaseId(LOCK), host.now).unwrap();
            assert_eq!(times.remaining_seconds, Some(1));
        }
    }

    #[test]
    fn a_checkpoint_that_is_never_applied_delays_no_revocation() {
        for (count, fsync) in [(1, Duration::ZERO), (100, 10 * MILLISECOND), (450, 5 * MILLISECOND)] {
            let [with, without] = [Some(5 * SECOND), None].map(|checkpoint_interval| {
                let mut host = TestHost::new(checkpoint_interval);
                host.grant(1..=count, 4);
                host.grant(LOCK..=LOCK, 7);

                let revoked = run(&mut Expiry::default(), &mut host, fsync, 10 * SECOND);
                assert_eq!(
                    host.lease_state().checkpointing().len(),
                    usize::from(checkpoint_interval.is_some())
                );
                revoked
            });
            assert_eq!(with.len() as i64, count + 1);
            assert_eq!(with, without);
        }
    }

    #[test]
    fn a_queued_lease_that_is_granted_again_gets_its_whole_ttl() {
        let mut host = TestHost::new(None);
        let mut expiry = Expiry::default();
        host.grant(LOCK - 75..=LOCK, 5);
        run(&mut expiry, &mut host, 10 * MILLISECOND, 5 * SECOND);

        host.shared().lessor.lock().revoke(LeaseId(LOCK)).unwrap();
        host.grant(LOCK..=LOCK, 2);
        assert_eq!(time_of_lock(&run(&mut expiry, &mut host, 10 * MILLISECOND, 9 * SECOND)), 7 * SECOND);
    }

    #[test]
    fn few_batches_are_in_flight_and_none_follows_the_end_of_the_term() {
        for pace in [Pace::Retcd, Pace::Etcd { database_fsync: Duration::ZERO }] {
            let mut host = TestHost::new(None);
            let mut expiry = Expiry::default();
            host.grant(1..=5000, 5);
            host.now = 5 * SECOND;
            expiry.tick(&host);

            let batches = (0..100).position(|_| {
                host.now += BATCH_PAUSE;
                expiry.step(&host, pace) == Step::Idle
            });
            assert_eq!(batches, Some(MAX_IN_FLIGHT));

            expiry.batch_ended();
            host.term += 1;
            assert_eq!(expiry.step(&host, pace), Step::Idle);
        }
    }

    #[test]
    fn only_retcd_members_get_more_than_one_round_per_tick() {
        // A full round takes four batches, so the last of the 40 follows after 39 pauses.
        for (pace, took) in
            [(Pace::Retcd, 39 * BATCH_PAUSE), (Pace::Etcd { database_fsync: Duration::ZERO }, 9 * INTERVAL)]
        {
            let mut host = TestHost::new(None);
            host.grant(1..=5000, 5);

            let revoked = run_at(pace, &mut Expiry::default(), &mut host, 10 * SECOND);
            assert_eq!(revoked.len(), 5000);
            assert_eq!([revoked[0].1, revoked[4999].1], [5 * SECOND, 5 * SECOND + took]);
        }
    }

    #[test]
    fn a_batch_has_fewer_leases_if_they_have_more_keys() {
        for (keys, batch) in [(0, 128), (1, 64), (63, 2), (127, 1)] {
            let mut host = TestHost::new(None);
            host.grant(1..=200, 5);
            for id in 1..=200 {
                for key in 0..keys {
                    host.shared()
                        .lessor
                        .lock()
                        .attach(format!("{id}/{key}").as_bytes(), LeaseId(id))
                        .unwrap();
                }
            }

            let revoked = run_at(Pace::Retcd, &mut Expiry::default(), &mut host, 5 * SECOND);
            assert_eq!(revoked.len(), batch, "{keys} keys");
        }
    }

    #[test]
    fn a_round_between_two_ticks_respects_renewals_and_stalls() {
        let mut host = TestHost::new(None);
        let mut expiry = Expiry::default();
        host.grant(1..=1001, 5);
        host.now = MILLISECOND;
        host.grant(LOCK..=LOCK, 5);

        host.now = 4 * SECOND;
        host.shared().lessor.lock().renew(LeaseId(1001), host.now);
        run_at(Pace::Retcd, &mut expiry, &mut host, 5 * SECOND);
        host.lease_state().pause(2 * SECOND);

        let revoked = run_at(Pace::Retcd, &mut expiry, &mut host, 12 * SECOND);
        assert_eq!(time_of_lock(&revoked), 7 * SECOND + 4 * BATCH_PAUSE, "it follows one full round");
        assert_eq!(revoked.last(), Some(&(1001, 11 * SECOND)));
    }
}
