use super::*;

const OWN: MemberId = MemberId(1);
const OTHER: MemberId = MemberId(2);
const DEFAULT: Settings = Settings { recovery: Recovery::Auto, quota: Quota::Bytes(1000), retention: None };
const AUTO: Settings = keeping(Retention::Revisions(10));
const ON: Settings = Settings { recovery: Recovery::On, ..AUTO };
const OFF: Settings = Settings { recovery: Recovery::Off, ..AUTO };

fn second(number: u64) -> Duration {
    Duration::from_secs(number)
}

const fn keeping(retention: Retention) -> Settings {
    Settings { retention: Some(retention), ..DEFAULT }
}

fn started(settings: Settings, other: Known) -> Policy {
    Policy::new(OWN, settings, BTreeMap::from([(OTHER, other)]), second(0))
}

/// Runs a member for 1,000 seconds, with one revision a second.
fn run(mut policy: Policy, in_use_bytes: u64) -> Policy {
    for now in 0..=1000 {
        policy.observe(second(now), DEFAULT.quota, in_use_bytes, now as i64);
    }
    policy
}

/// Returns the decisions while writes are accepted, and while they are refused.
fn decisions(policy: &Policy) -> [Result<Option<i64>, Obstacle>; 2] {
    [false, true].map(|is_full| policy.compaction(is_full))
}

/// A full quota must not erase history if no retention is set.
#[test]
fn history_stays_unless_every_member_has_a_retention() {
    let on = Settings { recovery: Recovery::On, ..DEFAULT };
    for (own, other) in [
        (DEFAULT, Known::Retcd(DEFAULT)),
        (AUTO, Known::Retcd(DEFAULT)),
        (DEFAULT, Known::Retcd(AUTO)),
        (on, Known::Etcd),
        // No obstacle is reported, because removing it would not help.
        (DEFAULT, Known::Unreported),
    ] {
        let policy = run(started(own, other), 1000);
        assert_eq!(decisions(&policy), [Ok(None); 2], "{own:?} {other}");
        assert!(policy.keeps_all_history() && policy.may_disarm(), "{own:?} {other}");
    }
}

#[test]
fn history_is_compacted_only_if_space_is_short() {
    let with_bytes = |in_use_bytes| decisions(&run(started(AUTO, Known::Retcd(AUTO)), in_use_bytes));
    assert_eq!(with_bytes(890), [Ok(None), Ok(Some(990))]);
    assert_eq!(with_bytes(900), [Ok(Some(990)); 2]);
}

#[test]
fn the_longest_retention_of_any_member_is_kept() {
    for (retention, revision) in [
        (Retention::Revisions(5), Some(990)),
        (Retention::Revisions(300), Some(700)),
        (Retention::Period(second(500)), Some(500)),
        (Retention::Period(second(72 * 3600)), None),
        (Retention::Revisions(5000), None),
    ] {
        let policy = run(started(AUTO, Known::Retcd(keeping(retention))), 990);
        assert_eq!(decisions(&policy), [Ok(revision); 2], "{retention:?}");
    }
}

#[test]
fn kubernetes_counts_as_ten_minutes_for_each_member_without_a_retention() {
    for (own, other, revision) in [
        (DEFAULT, DEFAULT, Some(360)),
        (AUTO, DEFAULT, Some(360)),
        (AUTO, AUTO, Some(990)),
        (DEFAULT, keeping(Retention::Period(second(3600))), None),
    ] {
        let mut policy = started(own, Known::Retcd(other));
        policy.set_kubernetes(true);
        assert_eq!(decisions(&run(policy, 1000)), [Ok(revision); 2], "{own:?} {other:?}");
    }
}

#[test]
fn the_ten_minutes_of_kubernetes_begin_when_its_key_appears() {
    let mut policy = run(started(DEFAULT, Known::Retcd(DEFAULT)), 1000);
    policy.set_kubernetes(true);

    for (now, revision) in [(1599, None), (1600, Some(1000))] {
        policy.observe(second(now), DEFAULT.quota, 1000, 1001);
        assert_eq!(policy.compaction(true), Ok(revision));
    }
}

#[test]
fn the_most_restrictive_member_decides() {
    for (own, other, compaction, may_disarm) in [
        (ON, Known::Retcd(OFF), Err(Obstacle::Off(OTHER)), false),
        (OFF, Known::Retcd(ON), Err(Obstacle::Off(OWN)), false),
        (AUTO, Known::Etcd, Err(Obstacle::NotBesideEtcd(OWN)), false),
        (ON, Known::Etcd, Ok(Some(990)), true),
        (ON, Known::Unreported, Err(Obstacle::Unknown(OTHER)), true),
        (AUTO, Known::Retcd(Settings { quota: Quota::Off, ..AUTO }), Ok(Some(990)), true),
    ] {
        let policy = run(started(own, other), 1000);
        assert_eq!(
            (policy.compaction(true), policy.may_disarm()),
            (compaction, may_disarm),
            "{own:?} {other}"
        );

        let restarted = run(Policy::new(OWN, own, policy.known(), second(0)), 1000);
        assert_eq!(restarted.compaction(true), compaction, "the last known settings apply");
    }
}

#[test]
fn a_member_that_never_answered_prevents_compaction_but_not_disarming() {
    let mut policy = Policy::new(OWN, AUTO, BTreeMap::new(), second(0));
    policy.others.insert(OTHER, None);
    for (now, may_disarm) in [(10, false), (400, true)] {
        policy.observe(second(now), AUTO.quota, 1000, 17);
        assert_eq!(
            (policy.compaction(true), policy.may_disarm()),
            (Err(Obstacle::Unknown(OTHER)), may_disarm)
        );
    }
    policy.set_members(std::iter::empty());
    assert_eq!(policy.compaction(true), Ok(Some(7)), "it was removed");
}

#[test]
fn a_quarantined_member_compacts_nothing_but_may_disarm() {
    let mut policy = run(started(AUTO, Known::Retcd(AUTO)), 1000);
    policy.set_quarantined(true);
    assert_eq!((policy.compaction(true), policy.may_disarm()), (Ok(None), true));
    policy.set_quarantined(false);
    assert_eq!(policy.compaction(true), Ok(Some(990)));
}
