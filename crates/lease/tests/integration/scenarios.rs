//! Scenario tests for the lessor.

use std::time::Duration;

use lease::*;
use types::LeaseId;

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn lessor() -> Lessor {
    Lessor::new(Options::default())
}

fn primary() -> Lessor {
    let mut lessor = lessor();
    lessor.promote(s(0), s(0));
    lessor
}

#[test]
fn minimum_ttl_is_one_and_a_half_elections() {
    assert_eq!(minimum_ttl_seconds(10, ms(100)), 2);
    assert_eq!(minimum_ttl_seconds(10, ms(1000)), 15);
    assert_eq!(minimum_ttl_seconds(5, ms(100)), 1);
    assert_eq!(minimum_ttl_seconds(20, ms(100)), 3);
}

#[test]
fn grants_are_checked_in_upstreams_order() {
    let mut lessor = lessor();
    assert_eq!(lessor.grant(LeaseId(0), 10, s(0)), Err(GrantError::ZeroId));
    lessor.grant(LeaseId(-7), MAX_TTL_SECONDS, s(0)).unwrap();
    let too_large = lessor.grant(LeaseId(-7), MAX_TTL_SECONDS + 1, s(0));
    assert_eq!(too_large, Err(GrantError::TtlTooLarge));
    assert_eq!(too_large.unwrap_err().to_string(), "too large lease TTL");
    assert_eq!(lessor.grant(LeaseId(-7), 5, s(0)), Err(GrantError::Exists));
    for ttl in [-3, 0, 1] {
        let record = lessor.grant(LeaseId(100 + ttl), ttl, s(0)).unwrap();
        assert_eq!(record, Record { id: LeaseId(100 + ttl), ttl_seconds: 2, remaining_ttl_seconds: 0 });
    }
}

#[test]
fn only_the_primary_lets_leases_expire() {
    let mut lessor = lessor();
    lessor.grant(LeaseId(1), 10, s(0)).unwrap();
    assert_eq!(lessor.expired(s(1_000_000), 500), []);
    assert_eq!(lessor.next_event(s(0)), None);
    assert_eq!(lessor.renew(LeaseId(1), s(0)), RenewOutcome::NotPrimary);
    assert_eq!(
        lessor.time_to_live(LeaseId(1), s(5)),
        Some(TimeToLive { granted_seconds: 10, remaining_seconds: None })
    );

    lessor.promote(s(100), s(1));
    assert_eq!(lessor.next_event(s(100)), Some(s(11)));
    assert_eq!(
        lessor.time_to_live(LeaseId(1), ms(100_500)),
        Some(TimeToLive { granted_seconds: 10, remaining_seconds: Some(10) })
    );
    assert_eq!(lessor.expired(ms(110_999), 500), []);
    assert_eq!(lessor.expired(s(111), 500), [LeaseId(1)]);

    lessor.demote();
    assert_eq!(lessor.expired(s(1_000_000), 500), []);
    assert_eq!(lessor.renew(LeaseId(1), s(1)), RenewOutcome::NotPrimary);
}

#[test]
fn an_expired_lease_is_offered_again_until_it_is_revoked() {
    let mut lessor = primary();
    lessor.grant(LeaseId(1), 10, s(0)).unwrap();
    lessor.attach(b"b", LeaseId(1)).unwrap();
    lessor.attach(b"a", LeaseId(1)).unwrap();
    assert_eq!(lessor.expired(s(10), 500), [LeaseId(1)]);
    assert_eq!(lessor.renew(LeaseId(1), s(11)), RenewOutcome::ExpiredPending);
    assert_eq!(lessor.expired(s(16), 500), []);
    assert_eq!(lessor.expired(s(17), 500), [LeaseId(1)]);
    assert_eq!(lessor.time_to_live(LeaseId(1), s(13)).unwrap().remaining_seconds, Some(-3));

    assert_eq!(lessor.revoke(LeaseId(1)).unwrap(), ["a", "b"]);
    assert_eq!(lessor.lease_of(b"a"), None);
    assert_eq!(lessor.revoke(LeaseId(1)), None);
    assert_eq!(lessor.renew(LeaseId(1), s(18)), RenewOutcome::NotFound);
    assert_eq!(lessor.expired(s(100), 500), []);
}

#[test]
fn renewals_hold_a_lease_and_rounds_are_limited() {
    let mut lessor = primary();
    for id in 1..=1200 {
        lessor.grant(LeaseId(id), 10, s(0)).unwrap();
    }
    assert_eq!(lessor.renew(LeaseId(7), s(9)), RenewOutcome::Renewed(10));
    let first = lessor.expired(s(10), REVOKES_PER_ROUND);
    let second = lessor.expired(s(10), REVOKES_PER_ROUND);
    let third = lessor.expired(s(10), REVOKES_PER_ROUND);
    assert_eq!((first.len(), second.len(), third.len()), (500, 500, 199));
    assert_eq!(lessor.expired(s(10), REVOKES_PER_ROUND), []);
    assert!(!first.contains(&LeaseId(7)));
    assert_eq!(lessor.expired(ms(16_999), 2000), []);
    assert_eq!(lessor.expired(s(17), 2000).len(), 1199);
    assert_eq!(lessor.expired(s(19), 2000), [LeaseId(7)]);
}

#[test]
fn a_promotion_spreads_what_would_end_together() {
    let mut lessor = lessor();
    for id in 1..=5000 {
        lessor.grant(LeaseId(id), 60, s(0)).unwrap();
    }
    lessor.grant(LeaseId(9999), 3600, s(0)).unwrap();
    lessor.promote(s(10), s(1));
    let mut ended = 0;
    for second in 71..78 {
        let now = lessor.expired(s(second), 5000).len();
        assert!(now <= EXPIRIES_PER_SECOND, "{now} leases ended at {second}");
        ended += now;
    }
    assert_eq!(ended, 5000);
    assert_eq!(lessor.time_to_live(LeaseId(9999), s(11)).unwrap().remaining_seconds, Some(3600));
}

#[test]
fn few_leases_are_not_spread() {
    let mut lessor = lessor();
    for id in 1..=999 {
        lessor.grant(LeaseId(id), 60, s(0)).unwrap();
    }
    lessor.promote(s(0), s(1));
    assert_eq!(lessor.expired(s(61), 5000).len(), 999);
}

#[test]
fn a_key_is_attached_to_one_lease() {
    let mut lessor = lessor();
    for id in [1, 2] {
        lessor.grant(LeaseId(id), 60, s(0)).unwrap();
    }
    lessor.attach(b"k", LeaseId(1)).unwrap();
    lessor.attach(b"k", LeaseId(2)).unwrap();
    assert_eq!(lessor.attach(b"k", LeaseId(3)), Err(UnknownLease(LeaseId(3))));
    assert_eq!(lessor.lease_of(b"k"), Some(LeaseId(2)));
    assert_eq!(lessor.keys(LeaseId(1)).unwrap(), [] as [&str; 0]);
    assert_eq!(lessor.keys(LeaseId(2)).unwrap(), ["k"]);
    assert_eq!(lessor.revoke(LeaseId(1)).unwrap(), [] as [&str; 0]);
    assert_eq!(lessor.lease_of(b"k"), Some(LeaseId(2)));
    assert_eq!(lessor.detach(b"k"), Some(LeaseId(2)));
    assert_eq!(lessor.detach(b"k"), None);
}

#[test]
fn checkpoints_are_taken_applied_and_cleared() {
    let options = Options { checkpoint_interval: Some(s(300)), ..Options::default() };
    let mut lessor = Lessor::new(options);
    lessor.promote(s(0), s(0));
    lessor.grant(LeaseId(1), 1000, s(0)).unwrap();
    lessor.grant(LeaseId(2), 300, s(0)).unwrap(); // not longer than the interval
    assert_eq!(lessor.due_checkpoints(s(299), 1000), []);
    assert_eq!(lessor.due_checkpoints(ms(300_200), 1000), [(LeaseId(1), 700)]);
    assert_eq!(lessor.due_checkpoints(s(301), 1000), []);

    assert_eq!(lessor.checkpoint(LeaseId(9), 700, true, s(301)), None);
    assert_eq!(lessor.checkpoint(LeaseId(1), 700, false, s(301)), None);
    let record = lessor.checkpoint(LeaseId(1), 700, true, s(301)).unwrap();
    assert_eq!(record, Record { id: LeaseId(1), ttl_seconds: 1000, remaining_ttl_seconds: 700 });
    assert_eq!(lessor.due_checkpoints(s(601), 1000), [(LeaseId(1), 399)]);

    // The checkpoint must be cleared first, or it could undo the renewal.
    assert_eq!(lessor.renew(LeaseId(1), s(700)), RenewOutcome::ClearCheckpointFirst);
    lessor.checkpoint(LeaseId(1), 0, true, s(701));
    assert_eq!(lessor.renew(LeaseId(1), s(702)), RenewOutcome::Renewed(1000));

    // The next leader starts from the checkpointed remaining TTL, if there is one.
    lessor.checkpoint(LeaseId(1), 500, true, s(703));
    let mut next = Lessor::new(options);
    next.restore([Record { id: LeaseId(1), ttl_seconds: 1000, remaining_ttl_seconds: 500 }], []);
    next.promote(s(0), s(1));
    assert_eq!(next.time_to_live(LeaseId(1), s(0)).unwrap().remaining_seconds, Some(501));
}

/// Returns a primary that has just proposed a checkpoint of 700 seconds for lease 1, whose TTL is 1000 seconds.
fn with_proposed_checkpoint() -> Lessor {
    let mut lessor = Lessor::new(Options { checkpoint_interval: Some(s(300)), ..Options::default() });
    lessor.promote(s(0), s(0));
    lessor.grant(LeaseId(1), 1000, s(0)).unwrap();
    assert_eq!(lessor.due_checkpoints(s(300), 1000), [(LeaseId(1), 700)]);
    lessor
}

/// Found by the simulator: the checkpoint was applied after the renewal, and the next leader used its shorter TTL.
#[test]
fn a_renewal_clears_a_checkpoint_that_is_not_yet_applied() {
    let mut lessor = with_proposed_checkpoint();
    assert_eq!(lessor.renew(LeaseId(1), s(300)), RenewOutcome::ClearCheckpointFirst);
    lessor.checkpoint(LeaseId(1), 700, true, s(301));
    assert_eq!(lessor.renew(LeaseId(1), s(301)), RenewOutcome::ClearCheckpointFirst);
    lessor.checkpoint(LeaseId(1), 0, true, s(302));
    assert_eq!(lessor.renew(LeaseId(1), s(302)), RenewOutcome::Renewed(1000));

    lessor.demote();
    lessor.promote(s(310), s(0));
    assert_eq!(lessor.time_to_live(LeaseId(1), s(310)).unwrap().remaining_seconds, Some(1000));
}

/// Found by the simulator in a 3.5 cluster, which does not persist checkpoints: the leader had restarted and forgotten
/// a checkpoint that the next leader still knew.
#[test]
fn the_first_renewal_under_a_new_leader_clears_checkpoints_of_other_members() {
    let mut lessor = Lessor::new(Options { checkpoint_interval: Some(s(300)), ..Options::default() });
    let record = |id, ttl_seconds| Record { id: LeaseId(id), ttl_seconds, remaining_ttl_seconds: 0 };
    lessor.restore([record(1, 1000), record(2, 300)], []);
    lessor.promote(s(0), s(0));
    assert_eq!(
        lessor.renew(LeaseId(2), s(1)),
        RenewOutcome::Renewed(300),
        "it is too short for a checkpoint"
    );
    assert_eq!(lessor.renew(LeaseId(1), s(1)), RenewOutcome::ClearCheckpointFirst);
    lessor.checkpoint(LeaseId(1), 0, false, s(2));
    assert_eq!(lessor.renew(LeaseId(1), s(2)), RenewOutcome::Renewed(1000));
}

/// Found by the simulator: a checkpoint that was stored before a downgrade to 3.5 came back after a restart, and shortened
/// a lease that had been renewed since.
#[test]
fn a_renewal_clears_a_stored_checkpoint_although_checkpoints_are_no_longer_stored() {
    let mut lessor = with_proposed_checkpoint();
    let mut stored = lessor.checkpoint(LeaseId(1), 700, true, s(300)).unwrap();
    assert_eq!(lessor.checkpoint(LeaseId(1), 400, false, s(600)), None);
    assert_eq!(lessor.renew(LeaseId(1), s(601)), RenewOutcome::ClearCheckpointFirst);
    stored = lessor.checkpoint(LeaseId(1), 0, false, s(602)).unwrap_or(stored);
    assert_eq!(lessor.renew(LeaseId(1), s(602)), RenewOutcome::Renewed(1000));

    lessor.restore([stored], []);
    lessor.promote(s(610), s(0));
    assert_eq!(lessor.time_to_live(LeaseId(1), s(610)).unwrap().remaining_seconds, Some(1000));
}

#[test]
fn a_lost_checkpoint_does_not_block_renewals() {
    let mut lessor = with_proposed_checkpoint();
    assert_eq!(lessor.renew(LeaseId(1), s(400)), RenewOutcome::ClearCheckpointFirst);
    lessor.checkpoint(LeaseId(1), 0, true, s(401));
    assert_eq!(lessor.renew(LeaseId(1), s(401)), RenewOutcome::Renewed(1000));
}

#[test]
fn no_remaining_ttl_is_proposed_while_a_renewal_waits() {
    let mut lessor = with_proposed_checkpoint();
    lessor.checkpoint(LeaseId(1), 700, true, s(300));
    assert_eq!(lessor.renew(LeaseId(1), s(599)), RenewOutcome::ClearCheckpointFirst);
    assert_eq!(lessor.due_checkpoints(s(600), 1000), [(LeaseId(1), 0)]);
    lessor.checkpoint(LeaseId(1), 0, true, s(601));
    assert_eq!(lessor.renew(LeaseId(1), s(601)), RenewOutcome::Renewed(1000));
    assert_eq!(lessor.due_checkpoints(s(901), 1000), [(LeaseId(1), 700)]);
}

#[test]
fn a_restore_raises_short_ttls_and_counts_strays() {
    let mut lessor = primary();
    let record = |id, ttl_seconds| Record { id: LeaseId(id), ttl_seconds, remaining_ttl_seconds: 0 };
    let strays = lessor.restore(
        [record(1, 1), record(2, 60)],
        [("k".into(), LeaseId(2)), ("l".into(), LeaseId(3)), ("m".into(), LeaseId(1))],
    );
    assert_eq!(strays, 1);
    assert!(!lessor.is_primary());
    let listed: Vec<_> = lessor.leases().into_iter().map(|info| (info.id.0, info.ttl_seconds)).collect();
    assert_eq!(listed, [(1, 2), (2, 60)]);
    assert_eq!(lessor.lease_of(b"k"), Some(LeaseId(2)));
    assert_eq!(lessor.lease_of(b"l"), None);
}

/// A member that restarts later attaches the key to the lease, so running members must do the same.
#[test]
fn keys_of_a_missing_lease_are_attached_once_it_is_granted() {
    let mut lessor = primary();
    let keys = ["a", "b", "c", "d"].map(|key| (key.into(), LeaseId(7)));
    assert_eq!(lessor.restore([], keys), 4);
    lessor.grant(LeaseId(8), 60, s(0)).unwrap();
    lessor.attach(b"b", LeaseId(8)).unwrap();
    assert_eq!(lessor.detach(b"c"), None, "the key was overwritten without a lease");
    lessor.grant(LeaseId(7), 60, s(0)).unwrap();
    assert_eq!(lessor.lease_of(b"a"), Some(LeaseId(7)));
    assert_eq!(lessor.lease_of(b"b"), Some(LeaseId(8)));
    assert_eq!(lessor.revoke(LeaseId(7)).unwrap(), ["a", "d"]);
}

#[test]
fn dead_queue_entries_do_not_pile_up() {
    let mut lessor = Lessor::new(Options { checkpoint_interval: Some(s(300)), ..Options::default() });
    lessor.promote(s(0), s(0));
    for id in 1..=20_000 {
        lessor.grant(LeaseId(id), 86_400, s(0)).unwrap();
        lessor.checkpoint(LeaseId(id), 0, false, s(0));
        lessor.revoke(LeaseId(id)).unwrap();
    }
    assert_eq!(lessor.len(), 0);
    let text = format!("{lessor:?}");
    assert!(text.len() < 100_000, "the queues still hold {} bytes of text", text.len());
}
