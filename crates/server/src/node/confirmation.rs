//! Lets lease renewals share a recent confirmation of leadership.
//!
//! An etcd follower forwards the renewals of a stream one at a time. If each waited for a quorum, a client with many
//! leases would lose them on a slow network.
//!
//! A successor is elected only after the confirmation was requested, and it gives every lease its TTL plus one election
//! timeout. A renewal within an election timeout of that request therefore promises nothing that the successor breaks.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A ReadIndex request that a quorum has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Confirmation {
    pub(super) term: u64,
    pub(super) requested_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct LatestConfirmation(Mutex<Option<Confirmation>>);

impl LatestConfirmation {
    pub(super) fn record(&self, confirmation: Confirmation) {
        let mut latest = self.0.lock();
        *latest = (*latest).max(Some(confirmation));
    }

    /// Returns whether a renewal needs no confirmation of its own.
    pub(super) fn covers(&self, renewal: Confirmation, election_timeout: Duration) -> bool {
        // The last quarter is a margin for the difference between the members' clock rates.
        let valid_for = election_timeout * 3 / 4;
        self.0.lock().is_some_and(|latest| {
            latest.term == renewal.term && renewal.requested_at < latest.requested_at + valid_for
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_covers_less_than_an_election_timeout_of_its_term() {
        let start = Instant::now();
        let at = |term, millis| Confirmation { term, requested_at: start + Duration::from_millis(millis) };
        let latest = LatestConfirmation::default();
        let covers = |term, millis| latest.covers(at(term, millis), Duration::from_secs(1));
        assert!(!covers(2, 0));

        latest.record(at(2, 100));
        latest.record(at(2, 0));
        assert_eq!([covers(2, 849), covers(2, 850), covers(3, 101)], [true, false, false]);
    }
}
