//! A member with peers, whose clock the test sets. It begins as the leader.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use apply::{Alarms, Shared};
use consensus::Injected;
use lease::Lessor;
use membership::Cluster;
use types::{ClusterId, LeaseId, MemberId};

use super::host::{Host, LeaseState, Settings};
use crate::{Leadership, RaftStatus};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The term in which the member took over the leases.
pub(super) const TERM: u64 = 3;
pub(super) const OWN_ID: MemberId = MemberId(1);

pub(super) struct TestHost {
    pub(super) now: Duration,
    pub(super) term: u64,
    pub(super) leader: MemberId,
    started: Instant,
    shared: Shared,
    status: RaftStatus,
    state: LeaseState,
}

impl TestHost {
    pub(super) fn new(checkpoint_interval: Option<Duration>) -> Self {
        let mut lessor = Lessor::new(lease::Options { checkpoint_interval, ..Default::default() });
        lessor.promote(Duration::ZERO, Duration::ZERO);

        Self {
            now: Duration::ZERO,
            term: TERM,
            leader: OWN_ID,
            started: Instant::now(),
            shared: Shared::new(Cluster::new(ClusterId(7), 1), Alarms::default(), lessor),
            status: RaftStatus { primary_term: TERM.into(), ..Default::default() },
            state: LeaseState::default(),
        }
    }

    pub(super) fn grant(&self, ids: RangeInclusive<i64>, ttl_seconds: i64) {
        for id in ids {
            self.shared.lessor.lock().grant(LeaseId(id), ttl_seconds, self.now).unwrap();
        }
    }
}

impl Host for TestHost {
    fn settings(&self) -> Settings {
        Settings {
            election_timeout: SECOND,
            request_timeout: 7 * SECOND,
            fast_keep_alive: true,
            planted: Injected::NONE,
        }
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn status(&self) -> &RaftStatus {
        &self.status
    }

    fn lease_state(&self) -> &LeaseState {
        &self.state
    }

    fn leadership(&self) -> Leadership {
        Leadership { term: self.term, leader: self.leader, is_leader: self.leader == OWN_ID }
    }

    fn commit_index(&self) -> u64 {
        100
    }

    fn is_blocked_by_wal(&self) -> bool {
        false
    }

    fn may_revoke(&self, _: LeaseId, _: u64) -> bool {
        false
    }

    fn confirmed_since(&self) -> Option<Instant> {
        None
    }

    fn raft_time(&self) -> Instant {
        self.started + self.now
    }

    fn lease_time(&self) -> Duration {
        self.now
    }
}
