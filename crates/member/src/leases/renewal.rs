//! The steps of one lease renewal on the leader. [`crate::confirmation`] explains what confirms its leadership.
//!
//! A lease might expire while unrelated entries are applied, so the first attempt waits only for its own revocation. That
//! attempt can only succeed. Any other result may depend on an unapplied entry, such as the grant, and is left to a second
//! attempt after all committed entries.
//!
//! ```text
//! first attempt    Confirming ────▶ AwaitingRevocation ─▶ renewed
//!                      ┌─────────────────┘
//! second attempt   Reconfirming ──▶ CatchingUp ─────────▶ renewed, not found, not the leader, timed out
//! ```

use std::sync::atomic::Ordering::Acquire;
use std::time::{Duration, Instant};

use lease::RenewOutcome;
use types::LeaseId;

use super::host::Host;
use crate::RuleBug;
use crate::confirmation::Confirmation;

/// The length of [`Wait::Poll`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Done(Outcome),
    /// Call [`Renewal::resume`] when `round` or `wait` ends, whichever is first. If either fails, so does the renewal.
    Pending {
        round: Round,
        wait: Wait,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Renewed {
        ttl_seconds: i64,
    },
    NotFound,
    /// The caller should ask the next leader.
    NotLeader,
    TimedOut,
}

/// The ReadIndex round that a renewal waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    None,
    /// That of the previous step.
    Same,
    /// The next one, until its index is applied.
    UntilApplied,
    /// The next one, until no unapplied entry up to its index can revoke the lease.
    UntilRevocationApplied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    Poll,
    /// Until this index is applied.
    Applied(u64),
    /// Propose a [`super::checkpoint`] of 0 as the leader of `term`, and wait until it is applied.
    ClearCheckpoint {
        term: u64,
    },
}

/// Which part of a [`Step::Pending`] has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Round,
    Wait,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Confirming,
    AwaitingRevocation,
    Reconfirming,
    CatchingUp,
}

#[derive(Debug)]
pub struct Renewal {
    lease: LeaseId,
    deadline: Instant,
    /// The term and the time at which the current attempt began.
    needed: Confirmation,
    phase: Phase,
}

impl Renewal {
    pub fn begin(lease: LeaseId, host: &impl Host) -> (Self, Step) {
        let needed = Confirmation { term: host.term(), at: host.raft_time() };
        let settings = host.settings();
        let state = host.lease_state();
        let mut renewal =
            Self { lease, deadline: needed.at + settings.request_timeout, needed, phase: Phase::Confirming };

        let step = if host.status().reads_locally() || host.is_blocked_by_wal() {
            renewal.reconfirm(host)
        } else if state.by_round.covers(needed, settings) || state.by_heartbeats.covers(needed, settings) {
            renewal.await_revocation(host)
        } else {
            Step::Pending { round: Round::UntilRevocationApplied, wait: Wait::Poll }
        };
        (renewal, step)
    }

    pub fn resume(&mut self, ended: Ended, host: &impl Host) -> Step {
        let state = host.lease_state();
        match (self.phase, ended) {
            (Phase::Confirming | Phase::Reconfirming, Ended::Wait)
                if !state.by_heartbeats.covers(self.needed, host.settings()) =>
            {
                Step::Pending { round: Round::Same, wait: Wait::Poll }
            }
            (Phase::Confirming, Ended::Wait) => self.await_revocation(host),
            (Phase::Confirming, Ended::Round) => {
                // The request may have queued behind an earlier round, which does not make its answer older.
                let at = host.confirmed_since().unwrap_or(self.needed.at);
                state.by_round.record(Confirmation { at, ..self.needed });
                self.await_revocation(host)
            }
            (Phase::AwaitingRevocation, _) => self.renew_before_applying(host),
            // As in etcd, an unknown lease must not hold up the other renewals of its stream for a slow round.
            (Phase::Reconfirming, Ended::Wait) => {
                self.phase = Phase::CatchingUp;
                Step::Pending { round: Round::Same, wait: Wait::Applied(host.commit_index()) }
            }
            (Phase::Reconfirming, Ended::Round) | (Phase::CatchingUp, _) => self.renew(host),
        }
    }

    fn await_revocation(&mut self, host: &impl Host) -> Step {
        self.phase = Phase::AwaitingRevocation;
        let settings = host.settings();
        let commit = host.commit_index();

        if !settings.fast_keep_alive {
            Step::Pending { round: Round::None, wait: Wait::Applied(commit) }
        } else if host.may_revoke(self.lease, commit) && !settings.planted.is(RuleBug::RenewRevokedLease) {
            Step::Pending { round: Round::UntilRevocationApplied, wait: Wait::Applied(commit) }
        } else {
            self.renew_before_applying(host)
        }
    }

    fn renew_before_applying(&mut self, host: &impl Host) -> Step {
        let term = self.needed.term;
        let mut lessor = host.shared().lessor.lock();
        // In a later term, another leader may have answered the ReadIndex request.
        if host.leads_in(term)
            && let Some(ttl_seconds) =
                super::renew_in_term(&mut lessor, host.status(), term, self.lease, host.lease_time())
        {
            return Step::Done(Outcome::Renewed { ttl_seconds });
        }

        drop(lessor);
        self.reconfirm(host)
    }

    fn reconfirm(&mut self, host: &impl Host) -> Step {
        if host.status().reads_locally() {
            return self.renew(host);
        }
        // Such a member is transferring leadership.
        if host.is_blocked_by_wal() {
            return Step::Done(Outcome::NotLeader);
        }

        // Heartbeat responses count only after a poll, so that a fast round, which is the stronger evidence, comes first.
        self.phase = Phase::Reconfirming;
        self.needed = Confirmation { term: host.term(), at: host.raft_time() };
        Step::Pending { round: Round::UntilApplied, wait: Wait::Poll }
    }

    fn renew(&mut self, host: &impl Host) -> Step {
        self.phase = Phase::CatchingUp;
        let mut lessor = host.shared().lessor.lock();
        let outcome = if host.owns_leases() {
            lessor.renew(self.lease, host.lease_time())
        } else {
            RenewOutcome::NotPrimary
        };

        match outcome {
            RenewOutcome::Renewed(ttl_seconds) => Step::Done(Outcome::Renewed { ttl_seconds }),
            RenewOutcome::NotFound => Step::Done(Outcome::NotFound),
            RenewOutcome::NotPrimary if !host.is_leader() => Step::Done(Outcome::NotLeader),
            // The entry that clears a checkpoint must follow that checkpoint in the Raft log.
            RenewOutcome::ClearCheckpointFirst
                if !host.lease_state().checkpointing().contains(&self.lease.0) =>
            {
                let term = host.status().primary_term.load(Acquire);
                Step::Pending { round: Round::None, wait: Wait::ClearCheckpoint { term } }
            }
            _ if host.raft_time() >= self.deadline => Step::Done(Outcome::TimedOut),
            // These states end with an entry that is on its way: a checkpoint, a revocation, or the first of the term.
            RenewOutcome::ClearCheckpointFirst | RenewOutcome::ExpiredPending | RenewOutcome::NotPrimary => {
                Step::Pending { round: Round::None, wait: Wait::Poll }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::expiry::Expiry;
    use super::super::test_host::{SECOND, TERM, TestHost};
    use super::*;

    const LEASE: LeaseId = LeaseId(1);
    const RENEWED: Step = Step::Done(Outcome::Renewed { ttl_seconds: 60 });

    fn pending(round: Round, wait: Wait) -> Step {
        Step::Pending { round, wait }
    }

    #[test]
    fn a_round_confirms_later_renewals_for_less_than_an_election_timeout() {
        let mut host = TestHost::new(None);
        host.grant(1..=1, 60);

        let (mut renewal, first) = Renewal::begin(LEASE, &host);
        assert_eq!(first, pending(Round::UntilRevocationApplied, Wait::Poll));
        assert_eq!(renewal.resume(Ended::Wait, &host), pending(Round::Same, Wait::Poll));
        assert_eq!(renewal.resume(Ended::Round, &host), RENEWED);

        for expected in [RENEWED, first] {
            host.now += SECOND / 2;
            assert_eq!(Renewal::begin(LEASE, &host).1, expected);
        }
    }

    #[test]
    fn an_unknown_lease_waits_for_committed_entries_but_not_for_a_slow_round() {
        let host = TestHost::new(None);
        host.lease_state().quorum_heard(Confirmation { term: TERM, at: host.raft_time() });

        let (mut renewal, first) = Renewal::begin(LEASE, &host);
        assert_eq!(first, pending(Round::UntilApplied, Wait::Poll));
        assert_eq!(
            renewal.resume(Ended::Wait, &host),
            pending(Round::Same, Wait::Applied(host.commit_index()))
        );
        assert_eq!(renewal.resume(Ended::Wait, &host), Step::Done(Outcome::NotFound));
    }

    #[test]
    fn a_renewal_does_not_wait_for_the_checkpoints_of_other_leases() {
        for others in [1, 1000, 5000] {
            let mut host = TestHost::new(Some(10 * SECOND));
            let mut expiry = Expiry::default();
            host.grant(1..=1, 60);
            host.now = SECOND;
            host.grant(2..=others + 1, 60);

            host.now = 10 * SECOND;
            assert!(expiry.tick(&host).is_some());
            let (mut renewal, _) = Renewal::begin(LEASE, &host);
            renewal.resume(Ended::Round, &host);
            assert_eq!(renewal.resume(Ended::Round, &host), pending(Round::None, Wait::Poll));

            // On a slow disk, the next checkpoint follows before the renewal polls again.
            host.now = 11 * SECOND;
            expiry.checkpoint_ended(&host);
            assert!(expiry.tick(&host).is_some());
            assert_eq!(
                renewal.resume(Ended::Wait, &host),
                pending(Round::None, Wait::ClearCheckpoint { term: TERM })
            );
        }
    }

    #[test]
    fn a_checkpoint_is_cleared_only_after_it_has_entered_the_raft_log() {
        let mut host = TestHost::new(Some(10 * SECOND));
        let mut expiry = Expiry::default();
        host.grant(1..=1, 60);
        host.now = 10 * SECOND;
        assert!(expiry.tick(&host).is_some());

        let (mut renewal, _) = Renewal::begin(LEASE, &host);
        renewal.resume(Ended::Round, &host);
        assert_eq!(renewal.resume(Ended::Round, &host), pending(Round::None, Wait::Poll));

        expiry.checkpoint_ended(&host);
        assert_eq!(
            renewal.resume(Ended::Wait, &host),
            pending(Round::None, Wait::ClearCheckpoint { term: TERM })
        );
        host.shared().lessor.lock().checkpoint(LEASE, 0, false, host.now);
        assert_eq!(renewal.resume(Ended::Wait, &host), RENEWED);
    }
}
