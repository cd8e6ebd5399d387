//! What [`super::renewal`], [`super::route`] and [`super::expiry`] read from the member that runs them.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use consensus::Injected;
use types::{LeaseId, MemberId};

use crate::confirmation::Confirmation;
use crate::{Leadership, RaftStatus, RuleBug};

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub election_timeout: Duration,
    pub request_timeout: Duration,
    /// Whether a lease may be renewed while applying lags (feature gate `FastLeaseKeepAlive`).
    pub fast_keep_alive: bool,
    pub planted: Injected<RuleBug>,
}

/// A running member. Other threads may change it between two calls, so the order of the calls matters.
pub trait Host {
    fn settings(&self) -> Settings;

    /// Returns the replicated state, which holds the lessor.
    fn shared(&self) -> &apply::Shared;

    fn status(&self) -> &RaftStatus;

    fn lease_state(&self) -> &LeaseState;

    fn leadership(&self) -> Leadership;

    fn commit_index(&self) -> u64;

    /// See [`crate::machine::Machine::is_blocked_by_wal`].
    fn is_blocked_by_wal(&self) -> bool;

    /// Returns whether an entry up to `index` may revoke `lease` and may not be applied yet.
    fn may_revoke(&self, lease: LeaseId, index: u64) -> bool;

    /// Returns when the latest answered ReadIndex round began.
    fn confirmed_since(&self) -> Option<Instant>;

    /// Returns the time on the clock that [`crate::machine::Machine::step`] is given.
    fn raft_time(&self) -> Instant;

    /// Returns the time on the lessor's clock.
    fn lease_time(&self) -> Duration;

    fn term(&self) -> u64 {
        self.leadership().term
    }

    fn is_leader(&self) -> bool {
        self.leadership().is_leader
    }

    /// Returns the leader's ID, or 0 if no leader is known.
    fn leader(&self) -> MemberId {
        self.leadership().leader
    }

    fn leads_in(&self, term: u64) -> bool {
        let leadership = self.leadership();
        leadership.is_leader && leadership.term == term
    }

    /// Returns whether this member is the leader, and has taken over the leases in the current term. The lessor's own
    /// flag is not enough, because the apply thread clears it, possibly long after leadership was lost.
    fn owns_leases(&self) -> bool {
        self.leads_in(self.status().primary_term.load(Acquire))
    }
}

/// What Raft, the renewals and lease expiry tell one another.
#[derive(Debug, Default)]
pub struct LeaseState {
    /// For how long this leader could not renew leases. Raft adds to it, and expiry takes it.
    pause_micros: AtomicU64,
    /// Written by Raft, and only beside members like etcd.
    pub(super) by_heartbeats: LatestConfirmation,
    /// Written by the renewals.
    pub(super) by_round: LatestConfirmation,
    /// The lease IDs in the checkpoint that is being proposed, and may not be in the Raft log yet. Expiry writes them,
    /// and adds them only under the lessor's lock.
    checkpointing: Mutex<Vec<i64>>,
}

impl LeaseState {
    /// Performs [`crate::machine::Action::PauseLeases`].
    pub fn pause(&self, tick: Duration) {
        self.pause_micros.fetch_add(tick.as_micros() as u64, Relaxed);
    }

    /// Performs [`crate::machine::Action::QuorumHeard`].
    pub fn quorum_heard(&self, confirmation: Confirmation) {
        self.by_heartbeats.record(confirmation);
    }

    pub(super) fn checkpointing(&self) -> MutexGuard<'_, Vec<i64>> {
        self.checkpointing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn take_pause(&self) -> Duration {
        Duration::from_micros(self.pause_micros.swap(0, Relaxed))
    }
}

#[derive(Debug, Default)]
pub(super) struct LatestConfirmation(Mutex<Option<Confirmation>>);

impl LatestConfirmation {
    pub(super) fn record(&self, confirmation: Confirmation) {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *latest = (*latest).max(Some(confirmation));
    }

    pub(super) fn covers(&self, renewal: Confirmation, settings: Settings) -> bool {
        let factor = if settings.planted.is(RuleBug::RenewOnOldConfirmation) { 20 } else { 1 };
        let latest = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        latest.is_some_and(|latest| latest.covers(renewal, factor * settings.election_timeout))
    }
}
