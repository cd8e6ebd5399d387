use super::*;
use crate::judge::examples::healthy_of;
use crate::observed::{Alarm, Hash, Seen};

const RETCD: &str = r#"retcd_apply_batch_entries_total 1
etcd_network_active_peers{Remote="1"} 1
etcd_network_active_peers{Remote="2"} 1
etcd_network_active_peers{Remote="3"} 1
"#;

/// Three members. m1 leads, and m2 runs retcd.
fn mixed() -> Observed {
    let mut observed = healthy_of(3);
    observed.counts(1, "", RETCD);
    observed
}

/// Returns the next member, `complete`, or the code of the first blocker.
fn outcome(observed: &Observed, goal: &Goal) -> String {
    let is_auth_enabled = observed.is_auth_enabled.or(Some(false));
    let observed = &Observed { test_entry: Seen::Known(()), is_auth_enabled, ..observed.clone() };
    let mut status = Status::without_data(observed, goal);
    status.conclude(observed, goal);

    assert_eq!(status.safe, status.complete || status.next.is_some());
    status
        .next
        .unwrap_or_else(|| status.blockers.first().map_or("complete", |blocker| blocker.code).to_owned())
}

#[test]
fn the_leader_is_last_and_a_rollback_reverses_the_direction() {
    let mut observed = mixed();
    assert_eq!(outcome(&observed, &Goal { is_rollback: true, ..Goal::default() }), "m2");
    assert_eq!(
        outcome(&observed, &Goal { expected: vec!["all".to_owned()], ..Goal::default() }),
        "not-switched"
    );
    assert_eq!(
        outcome(&observed, &Goal { expected: vec!["m9".to_owned()], ..Goal::default() }),
        "no-such-member"
    );

    for (number, next) in [(1, "m3"), (2, "m1"), (0, "complete")] {
        observed.counts(number, "", RETCD);
        assert_eq!(outcome(&observed, &Goal::default()), next);
    }
}

#[test]
fn each_fault_blocks_the_next_step() {
    let check = |code, fault: fn(&mut Observed)| {
        let mut observed = mixed();
        fault(&mut observed);
        assert_eq!(outcome(&observed, &Goal::default()), code);
    };

    check("member-unhealthy", |observed| observed.close(1, "connection refused"));
    check("member-unhealthy", |observed| observed.status(1).leader = 0);
    check("member-unhealthy", |observed| observed.endpoints[1].read_seconds = Seen::default());
    check("member-unhealthy", |observed| observed.endpoints[1].metrics = Seen::default());
    check("member-unhealthy", |observed| observed.counts(1, "", "retcd_wal_pending_write_age_seconds 3"));
    check("old-patch-release", |observed| observed.is_auth_enabled = Some(true));
    check("alarm", |observed| observed.status(0).alarms.push(Alarm::default()));
    check("wrong-variant", |observed| observed.status(1).version = "3.7.1".to_owned());
    check("mixed-versions", |observed| observed.status(2).version = "3.7.1".to_owned());
    check("data-differ", |observed| {
        observed.endpoints[1].hash = Seen::Known(Hash { revision: 500, compact_revision: 100, hash: 6 })
    });
    check("data-uncompared", |observed| observed.endpoints[1].hash = Seen::Unseen("timeout".to_owned()));
    check("data-differ", |observed| {
        observed.endpoints[2].hash = Seen::Unseen("is a future revision".to_owned())
    });
    check("data-uncompared", |observed| {
        *observed = healthy_of(3);
        observed.endpoints[2].hash = Seen::Unseen("permission denied".to_owned());
    });
    check("downtime", |observed| *observed = healthy_of(2));
    check("no-members", |observed| observed.endpoints.clear());
}

#[test]
fn without_http_the_storage_version_reveals_the_wrong_variant() {
    let mut observed = healthy_of(1);
    observed.counts(0, "", RETCD);
    observed.status(0).storage_version = "3.5.0".to_owned();

    assert_eq!(outcome(&observed, &Goal::default()), "wrong-variant");
}

#[test]
fn a_rollback_continues_although_a_restored_etcd_3_5_knows_no_cluster_version() {
    for (release, cluster_versions, expected) in [
        ("3.5.36", ["3.5.0", "3.5.0", "not_decided"], "m2"),
        ("3.5.36", ["not_decided"; 3], "cluster-version"),
        ("3.6.14", ["3.6.0", "3.6.0", "not_decided"], "cluster-version"),
    ] {
        let mut observed = mixed();
        observed.statuses(|status| status.version = release.to_owned());
        for (endpoint, version) in observed.endpoints.iter_mut().zip(cluster_versions) {
            endpoint.cluster_version = version.to_owned();
        }

        let goal = Goal { is_rollback: true, ..Goal::default() };
        assert_eq!(outcome(&observed, &goal), expected, "{cluster_versions:?}");
    }
}

#[test]
fn no_rollback_is_promised_to_the_placeholder_version_of_a_new_cluster() {
    for (version, expected) in [("3.5.0", Some("3.5")), ("3.0.0", None)] {
        let mut observed = mixed();
        for endpoint in &mut observed.endpoints {
            endpoint.cluster_version = version.to_owned();
        }

        assert_eq!(Status::without_data(&observed, &Goal::default()).rollback_to.as_deref(), expected);
    }
}

#[test]
fn large_etcd_members_are_judged_by_what_retcd_reports() {
    let mut observed = mixed();
    observed.statuses(|status| status.in_use_bytes = 1 << 30);
    observed.endpoints.iter_mut().for_each(|endpoint| endpoint.hash = Seen::default());
    observed.now = 3750;
    observed.counts(2, "", "process_start_time_seconds 100");
    assert_eq!(observed.servers().iter().map(data::must_not_hash).collect::<Vec<_>>(), [true, false, true]);

    let series = |id, result, time| {
        format!(
            "retcd_member_last_compared_timestamp_seconds{{result=\"{result}\",server_id=\"{id}\"}} {time}\n"
        )
    };
    for (of_m3, expected) in [
        (String::new(), "data-uncompared"),
        (series(3, "same", 50), "data-uncompared"),
        (series(3, "same", 120), "data-uncompared"),
        (series(3, "same", 200), "m3"),
        (series(3, "different", 50), "data-differ"),
    ] {
        observed.counts(1, "", &format!("{RETCD}{}{of_m3}", series(1, "same", 200)));
        assert_eq!(outcome(&observed, &Goal::default()), expected, "{of_m3}");

        let is_diagnosed =
            crate::judge::judge(&observed).iter().any(|finding| finding.cause.code == "data-differ");
        assert_eq!(is_diagnosed, expected == "data-differ");
    }
}

#[test]
fn an_old_patch_release_blocks_only_a_step_that_leaves_it_beside_retcd() {
    for (release, is_auth_enabled, voters, expected) in [
        ("3.5.16", true, 3, "old-patch-release"),
        ("3.6.10", true, 3, "old-patch-release"),
        ("3.5.2", false, 3, "old-patch-release"),
        ("3.5.16", false, 3, "m2"),
        ("3.5.30", true, 3, "m2"),
        ("3.5.16", true, 1, "m1"),
    ] {
        let mut observed = Observed { is_auth_enabled: Some(is_auth_enabled), ..healthy_of(voters) };
        observed.statuses(|status| status.version = release.to_owned());

        let goal = Goal { allows_downtime: true, ..Goal::default() };
        assert_eq!(outcome(&observed, &goal), expected, "{release}");
        assert_ne!(outcome(&observed, &Goal { allows_old_etcd: true, ..goal }), "old-patch-release");
    }
}
