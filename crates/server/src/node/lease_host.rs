//! Shows a [`super::Node`] to the lease rules of [`member::leases`].

use std::time::{Duration, Instant};

use apply::Shared;
use consensus::Injected;
use member::leases::host::{Host, LeaseState, Settings};
use member::{Leadership, RaftStatus};
use types::LeaseId;

use super::Inner;

impl Host for Inner {
    fn settings(&self) -> Settings {
        Settings {
            election_timeout: self.api.election_timeout,
            request_timeout: self.api.request_timeout,
            fast_keep_alive: self.fast_lease_keep_alive,
            planted: Injected::NONE,
        }
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn status(&self) -> &RaftStatus {
        &self.common.progress
    }

    fn lease_state(&self) -> &LeaseState {
        &self.common.progress.leases
    }

    fn leadership(&self) -> Leadership {
        self.common.progress.leadership()
    }

    fn commit_index(&self) -> u64 {
        self.common.progress.commit()
    }

    fn is_blocked_by_wal(&self) -> bool {
        self.common.progress.is_blocked_by_wal()
    }

    fn may_revoke(&self, lease: LeaseId, index: u64) -> bool {
        self.common.reads.may_revoke(lease, index)
    }

    fn confirmed_since(&self) -> Option<Instant> {
        self.common.reads.confirmed_since()
    }

    fn raft_time(&self) -> Instant {
        Instant::now()
    }

    fn lease_time(&self) -> Duration {
        self.common.clock.now()
    }
}
