//! Finds expired leases and due checkpoints on the primary lessor, builds the Raft requests for them, and renews leases.
//!
//! Only the leader expires leases. Each decision carries the term in which the member became primary and is proposed
//! with [`crate::machine::Event::ProposeLeading`]. A deposed leader's decisions are thus discarded, since it does not know about
//! later renewals.

pub mod expiry;
pub mod host;
pub mod renewal;
pub mod route;
#[cfg(test)]
mod test_host;

use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use lease::Lessor;
use proto::etcdserverpb as pb;
use types::LeaseId;

use crate::RaftStatus;

/// The interval at which the leader checks for expired leases and due checkpoints.
pub const INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of leases in one checkpoint request.
const CHECKPOINTS_PER_REQUEST: usize = 1000;

/// The lease revocations and checkpoints that the leader should propose.
#[derive(Debug)]
pub struct Decided {
    /// The term in which this member became the leader and took over lease expiry.
    pub term: u64,
    /// The expired leases. Revoke each of them with [`revocation`].
    pub over: Vec<LeaseId>,
    /// A request that records the remaining TTLs, if any checkpoints are due.
    pub checkpoint: Option<pb::InternalRaftRequest>,
}

/// Returns the expired leases and due checkpoints, or `None` if this member is not the primary lessor (the leader).
pub fn decide(lessor: &mut Lessor, status: &RaftStatus, now: Duration) -> Option<Decided> {
    decide_up_to(CHECKPOINTS_PER_REQUEST, lessor, status, now)
}

fn decide_up_to(
    max_checkpoints: usize,
    lessor: &mut Lessor,
    status: &RaftStatus,
    now: Duration,
) -> Option<Decided> {
    if !lessor.is_primary() {
        return None;
    }

    // This term cannot change during the call, because `primary_term` is written only under the lessor's lock, which
    // the caller holds.
    let term = status.primary_term.load(Acquire);
    let over = lessor.expired(now, lease::REVOKES_PER_ROUND);
    let remaining = lessor.due_checkpoints(now, max_checkpoints);

    Some(Decided { term, over, checkpoint: (!remaining.is_empty()).then(|| checkpoint(remaining)) })
}

/// Renews a lease if this member took over the leases in `term`. Returns the TTL in seconds, or `None` if the lease was
/// not renewed. The caller must check that this member is the leader in `term`.
pub(crate) fn renew_in_term(
    lessor: &mut Lessor,
    status: &RaftStatus,
    term: u64,
    id: LeaseId,
    now: Duration,
) -> Option<i64> {
    // The lessor may still be the primary of an earlier term, after which another leader has revoked the lease.
    if status.primary_term.load(Acquire) != term {
        return None;
    }

    match lessor.renew(id, now) {
        lease::RenewOutcome::Renewed(ttl_seconds) => Some(ttl_seconds),
        _ => None,
    }
}

/// Builds the request that revokes a lease and deletes its keys.
pub fn revocation(id: LeaseId) -> pb::InternalRaftRequest {
    let lease_revoke = Some(pb::LeaseRevokeRequest { id: id.0 });
    pb::InternalRaftRequest { lease_revoke, ..Default::default() }
}

/// Builds the request that records the remaining TTL of leases, in seconds. 0 stands for the full TTL.
pub fn checkpoint(remaining: impl IntoIterator<Item = (LeaseId, i64)>) -> pb::InternalRaftRequest {
    let checkpoints = remaining
        .into_iter()
        .map(|(id, remaining_ttl)| pb::LeaseCheckpoint { id: id.0, remaining_ttl })
        .collect();
    let lease_checkpoint = Some(Box::new(pb::LeaseCheckpointRequest { checkpoints }));
    pb::InternalRaftRequest { lease_checkpoint, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Release;

    use super::*;

    #[test]
    fn only_a_primary_expires_leases_and_only_in_its_term() {
        let mut lessor = Lessor::new(lease::Options::default());
        let status = RaftStatus::default();
        lessor.grant(LeaseId(7), 5, Duration::ZERO).unwrap();
        let late = Duration::from_secs(60);
        assert!(decide(&mut lessor, &status, late).is_none());
        lessor.promote(Duration::ZERO, Duration::ZERO);
        status.primary_term.store(3, Release);
        let decided = decide(&mut lessor, &status, late).unwrap();
        assert_eq!((decided.term, decided.over), (3, vec![LeaseId(7)]));
    }

    #[test]
    fn a_primary_of_an_earlier_term_renews_no_lease() {
        let mut lessor = Lessor::new(lease::Options::default());
        let status = RaftStatus::default();
        lessor.grant(LeaseId(7), 5, Duration::ZERO).unwrap();
        lessor.promote(Duration::ZERO, Duration::ZERO);
        status.primary_term.store(3, Release);
        let mut renew = |term, id| renew_in_term(&mut lessor, &status, term, LeaseId(id), Duration::ZERO);
        assert_eq!((renew(5, 7), renew(3, 7), renew(3, 8)), (None, Some(5), None));
    }

    #[test]
    fn a_due_checkpoint_records_the_remaining_ttl() {
        let checkpoint_interval = Some(Duration::from_secs(10));
        let mut lessor = Lessor::new(lease::Options { checkpoint_interval, ..lease::Options::default() });
        lessor.grant(LeaseId(7), 60, Duration::ZERO).unwrap();
        lessor.promote(Duration::ZERO, Duration::ZERO);
        let status = RaftStatus::default();
        let mut request_at =
            |seconds| decide(&mut lessor, &status, Duration::from_secs(seconds)).unwrap().checkpoint;

        assert_eq!(request_at(9), None);
        let checkpoints = request_at(10).unwrap().lease_checkpoint.unwrap().checkpoints;
        assert_eq!(checkpoints, [pb::LeaseCheckpoint { id: 7, remaining_ttl: 50 }]);
    }

    #[test]
    fn a_revocation_names_its_lease() {
        assert_eq!(revocation(LeaseId(7)).lease_revoke, Some(pb::LeaseRevokeRequest { id: 7 }));
    }
}
