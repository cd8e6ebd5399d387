use super::*;

const OWN: MemberId = MemberId(1);
const OTHER: MemberId = MemberId(2);
const USUAL: Settings = Settings { recovery: Recovery::Auto, quota: Quota::Bytes(1000), retention: None };
const ON: Settings = Settings { recovery: Recovery::On, ..USUAL };
const OFF: Settings = Settings { recovery: Recovery::Off, ..USUAL };

fn second(number: u64) -> Duration {
    Duration::from_secs(number)
}

fn reported(settings: Settings) -> Known {
    Known::Retcd(Report { settings, lowest_bytes: 0 })
}

fn keeping(retention: Retention) -> Settings {
    Settings { retention: Some(retention), ..USUAL }
}

/// A member whose data go from `from` to `to` bytes within 1,000 seconds, with one revision a second.
fn grown(settings: Settings, other: Option<Known>, from: u64, to: u64) -> Policy {
    let stored = other.map(|known| (OTHER, known)).into_iter().collect();
    let mut policy = Policy::new(OWN, settings, stored, from, second(0));
    for now in 0..=1000 {
        policy.observe(second(now), settings.quota, from + (to - from) * now / 1000, now as i64);
    }
    policy
}

fn restarted(policy: &Policy, settings: Settings, in_use_bytes: u64) -> Policy {
    let mut policy = Policy::new(OWN, settings, policy.known(), in_use_bytes, second(0));
    policy.observe(second(1), settings.quota, in_use_bytes, 1000);
    policy
}

#[test]
fn recent_history_is_kept_while_writes_are_accepted() {
    assert_eq!(grown(USUAL, None, 0, 890).compaction(false), Ok(None));
    let policy = grown(USUAL, Some(reported(USUAL)), 0, 950);
    assert_eq!(policy.compaction(false), Ok(Some(690)));
    assert_eq!(policy.compaction(true), Ok(Some(1000)));
}

#[test]
fn the_longest_retention_of_any_member_is_kept() {
    let (revisions, period) = (keeping(Retention::Revisions(10)), keeping(Retention::Period(second(500))));
    for (own, other, nearly_full, full) in [
        (revisions, revisions, Some(990), Some(990)),
        (USUAL, revisions, Some(690), Some(990)),
        (revisions, period, Some(500), Some(500)),
        (USUAL, keeping(Retention::Period(second(72 * 3600))), None, None),
        (USUAL, keeping(Retention::Revisions(5000)), None, None),
    ] {
        let policy = grown(own, Some(reported(other)), 0, 990);
        assert_eq!(
            [false, true].map(|is_full| policy.compaction(is_full)),
            [Ok(nearly_full), Ok(full)],
            "{other:?}"
        );
    }
}

#[test]
fn the_most_restrictive_member_decides() {
    let with_quota = |quota| reported(Settings { quota, ..USUAL });
    for (own, other, compaction, may_disarm) in [
        (ON, reported(OFF), Err(Obstacle::Off(OTHER)), false),
        (OFF, reported(ON), Err(Obstacle::Off(OWN)), false),
        (USUAL, Known::Etcd, Err(Obstacle::NotBesideEtcd(OWN)), false),
        (ON, Known::Etcd, Ok(Some(1000)), true),
        (ON, Known::Unreported, Err(Obstacle::Unknown(OTHER)), true),
        (ON, with_quota(Quota::Bytes(8000)), Err(Obstacle::QuotaDiffers(OTHER)), true),
        (USUAL, with_quota(Quota::Off), Err(Obstacle::QuotaDiffers(OTHER)), true),
    ] {
        let policy = grown(own, Some(other), 0, 1000);
        assert_eq!(
            (policy.compaction(true), policy.may_disarm()),
            (compaction, may_disarm),
            "{own:?} {other}"
        );
        assert_eq!(
            restarted(&policy, own, 1000).compaction(true),
            compaction,
            "the last known settings count"
        );
    }
}

#[test]
fn a_member_that_never_answered_prevents_compaction_but_not_disarming() {
    let mut policy = Policy::new(OWN, USUAL, BTreeMap::new(), 0, second(0));
    policy.others.insert(OTHER, None);
    for (now, may_disarm) in [(10, false), (400, true)] {
        policy.observe(second(now), USUAL.quota, 1000, 7);
        assert_eq!(
            (policy.compaction(true), policy.may_disarm()),
            (Err(Obstacle::Unknown(OTHER)), may_disarm)
        );
    }
    policy.set_members(std::iter::empty());
    assert_eq!(policy.compaction(true), Ok(Some(7)), "it was removed");
}

#[test]
fn data_that_did_not_grow_into_the_quota_keep_their_history() {
    for (from, to) in [(2500, 2500), (2500, 3000), (950, 1000), (910, 1100), (860, 870)] {
        assert_eq!(grown(ON, None, from, to).compaction(true), Err(Obstacle::NotGrown), "{from} to {to}");
    }
    assert_eq!(grown(USUAL, None, 850, 1000).compaction(true), Ok(Some(1000)));
    let newcomer = grown(USUAL, Some(reported(USUAL)), 990, 1000);
    assert_eq!(newcomer.compaction(true), Ok(Some(1000)), "another member saw the data grow");
    let far_above = grown(USUAL, Some(reported(USUAL)), 2500, 2500);
    assert_eq!(far_above.compaction(true), Err(Obstacle::NotGrown), "the other member's report is outdated");

    let mut lowered = grown(USUAL, None, 0, 500);
    lowered.observe(second(1001), Quota::Bytes(510), 500, 1000);
    assert_eq!(lowered.compaction(true), Err(Obstacle::NotGrown));
}

#[test]
fn growth_counts_after_a_restart_unless_the_settings_look_like_a_mistake() {
    let with_quota = |bytes| Settings { quota: Quota::Bytes(bytes), ..USUAL };
    for (before, after, in_use_bytes, compacts) in [
        (USUAL, USUAL, 1000, true),
        (USUAL, with_quota(1010), 1000, true),
        (OFF, ON, 1000, true),
        (USUAL, with_quota(990), 1000, false),
        (OFF, USUAL, 1000, false),
        (keeping(Retention::Period(second(3600))), USUAL, 1000, false),
        // etcd ran on the directory in between, with a larger quota.
        (USUAL, USUAL, 5000, false),
    ] {
        let policy = restarted(&grown(before, None, 0, 1000), after, in_use_bytes);
        assert_eq!(policy.compaction(true).is_ok(), compacts, "{before:?} to {after:?}");
    }
}

#[test]
fn the_size_of_a_quarantined_member_is_no_evidence_of_growth() {
    for (is_quarantined, lowest_bytes) in [(true, 950), (false, 100)] {
        let mut policy = grown(USUAL, None, 950, 950);
        policy.set_quarantined(is_quarantined);
        policy.observe(second(1001), USUAL.quota, 100, 1001);
        assert_eq!(policy.report().lowest_bytes, lowest_bytes);
    }
}

#[test]
fn a_quarantined_member_compacts_nothing_but_may_disarm() {
    let mut policy = grown(USUAL, None, 0, 1000);
    policy.set_quarantined(true);
    assert_eq!((policy.compaction(true), policy.may_disarm()), (Ok(None), true));
    policy.set_quarantined(false);
    assert_eq!(policy.compaction(true), Ok(Some(1000)));
}
