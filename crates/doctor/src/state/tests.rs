use client::proto::retcdpb::member_report::{Comparison, Links};

use super::*;
use crate::judge::examples::healthy_of;

type Change = fn(&mut Cluster);

/// Returns sound retcd members with the IDs from 1. The first one leads.
fn sound(voters: u64) -> Cluster {
    let member = |id| Member {
        id,
        name: format!("m{id}"),
        is_learner: false,
        contact: Contact::Confirmed,
        report: Some(MemberReport {
            member_id: id,
            product: Product::Retcd.into(),
            leader: 1,
            quota_bytes: Some(1000),
            health: Some(Health::default()),
            links: Some(Links { connected: (1..=voters).collect() }),
            rollback: Some(Default::default()),
            ..MemberReport::default()
        }),
    };
    Cluster { members: (1..=voters).map(member).collect(), test_entry: Seen::Known(()), ..Cluster::default() }
}

fn report(cluster: &mut Cluster, id: usize) -> &mut MemberReport {
    cluster.members[id - 1].report.as_mut().unwrap()
}

fn health(cluster: &mut Cluster, id: usize) -> &mut Health {
    report(cluster, id).health.as_mut().unwrap()
}

fn all_risks() -> Risks {
    Risks { downtime: true, unknown: Fact::ALL.into() }
}

fn verdict(cluster: &Cluster, id: u64, action: Action, risks: &Risks) -> &'static str {
    cluster.obstacles(id, action, risks).first().map_or("safe", |obstacle| obstacle.code)
}

#[test]
fn members_that_cannot_be_examined_need_endpoints_and_not_another_leader() {
    let mut cluster = sound(3);
    for member in &mut cluster.members[1..] {
        member.report = None;
        member.contact = Contact::Hidden("it has no client URL of its own".to_owned());
    }

    let found = cluster.obstacles(1, Action::Stop, &Risks { downtime: false, unknown: vec![Fact::Health] });
    assert_eq!(found[0].code, "links-unknown");
    assert!(found[0].text.contains("--endpoints") && !found[0].text.contains("move-leader"), "{found:?}");
}

#[test]
fn a_faulty_voter_may_be_stopped_but_never_counts_towards_the_remaining_quorum() {
    let faults: [Change; 11] = [
        |cluster| health(cluster, 2).restart_obstacle = "its files are gone".into(),
        |cluster| health(cluster, 2).commit_pending_seconds = 4.0,
        |cluster| health(cluster, 2).wal_pending_seconds = 0.6,
        |cluster| health(cluster, 2).is_blocked_by_wal = true,
        |cluster| health(cluster, 2).damaged_pages = 1,
        |cluster| health(cluster, 2).damaged_wal_segments = 1,
        |cluster| health(cluster, 2).is_repairing = true,
        |cluster| health(cluster, 2).quarantine = 99,
        |cluster| report(cluster, 2).leader = 0,
        |cluster| cluster.members[1].contact = Contact::Failed(String::new()),
        |cluster| cluster.members[1].contact = Contact::Silent(String::new()),
    ];
    for fault in faults {
        let (mut three, mut five) = (sound(3), sound(5));
        fault(&mut three);
        fault(&mut five);

        assert_eq!(three.writes().accepted, Some(true));
        assert_ne!(verdict(&three, 3, Action::Stop, &all_risks()), "safe");
        assert_ne!(verdict(&three, 2, Action::Rollback, &all_risks()), "safe");
        assert_eq!(verdict(&three, 2, Action::Stop, &Risks::default()), "safe");
        assert_eq!(verdict(&five, 3, Action::Stop, &Risks::default()), "safe");
    }
}

#[test]
fn each_action_needs_only_its_own_facts() {
    let cases: [(Change, [&str; 4]); 7] = [
        (
            |cluster| health(cluster, 2).restart_obstacle = "full".into(),
            ["safe", "cannot-restart", "safe", "cannot-restart"],
        ),
        (
            |cluster| health(cluster, 2).set_quarantine(Quarantine::Outvoted),
            ["safe", "safe", "data-differ", "quarantined"],
        ),
        (
            |cluster| report(cluster, 1).comparisons.push(Comparison { peer: 2, ..Comparison::default() }),
            ["safe", "safe", "data-differ", "data-differ"],
        ),
        (|cluster| report(cluster, 2).file_bytes = 900, ["safe", "safe", "safe", "file-near-quota"]),
        (|cluster| report(cluster, 1).file_bytes = 1200, ["safe", "safe", "safe", "file-near-quota"]),
        (|cluster| report(cluster, 2).rollback = None, ["safe", "safe", "safe", "settings-unknown"]),
        (|cluster| cluster.test_entry = Seen::default(), ["no-commit"; 4]),
    ];
    for (change, expected) in cases {
        let mut cluster = sound(3);
        change(&mut cluster);

        let actions = [Action::Stop, Action::Restart, Action::Replace, Action::Rollback];
        assert_eq!(actions.map(|action| verdict(&cluster, 2, action, &Risks::default())), expected);
    }
}

#[test]
fn an_election_needs_the_links_between_the_followers() {
    let mut cluster = sound(3);
    (1..=3).for_each(|id| report(&mut cluster, id).links = None);
    assert_eq!(verdict(&cluster, 2, Action::Stop, &Risks::default()), "safe");
    assert_eq!(verdict(&cluster, 1, Action::Stop, &Risks::default()), "links-unknown");
    assert_eq!(verdict(&cluster, 1, Action::Stop, &all_risks()), "safe");

    report(&mut cluster, 2).links = Some(Links { connected: vec![1, 3] });
    assert_eq!(verdict(&cluster, 1, Action::Stop, &Risks::default()), "safe");

    report(&mut cluster, 3).links = Some(Links { connected: vec![1] });
    assert_eq!(verdict(&cluster, 1, Action::Stop, &all_risks()), "member-unreached");
}

#[test]
fn downtime_is_accepted_only_for_a_member_that_comes_back() {
    let mut cluster = sound(1);
    assert_eq!(verdict(&cluster, 1, Action::Restart, &Risks::default()), "downtime");
    assert_eq!(verdict(&cluster, 1, Action::Restart, &all_risks()), "safe");
    assert_eq!(verdict(&cluster, 1, Action::Replace, &all_risks()), "no-quorum");

    health(&mut cluster, 1).restart_obstacle = "damage".into();
    assert_eq!(verdict(&cluster, 1, Action::Restart, &all_risks()), "cannot-restart");
}

#[test]
fn a_confirmed_read_does_not_prove_that_writes_are_accepted() {
    let changes: [Change; 3] = [
        |cluster| (2..=3).for_each(|id| health(cluster, id).wal_pending_seconds = 2.0),
        |cluster| report(cluster, 1).alarms.push("NOSPACE".into()),
        |cluster| report(cluster, 1).in_use_bytes = 1000,
    ];
    for change in changes {
        let mut cluster = sound(3);
        change(&mut cluster);
        assert_eq!(cluster.writes().accepted, Some(false));
    }
}

#[test]
fn endpoints_of_separate_clusters_give_no_verdict() {
    let mut observed = healthy_of(3);
    observed.endpoints[2].cluster_id = 8;

    assert_eq!(observed.cluster().writes().accepted, None);
    assert_eq!(verdict(&observed.cluster(), 2, Action::Stop, &all_risks()), "other-cluster");
}

#[test]
fn a_member_that_only_its_peers_reach_is_unknown() {
    let mut observed = healthy_of(3);
    observed.peers(&[]);
    observed.close(2, "connection refused");

    let obstacles = observed.cluster().obstacles(2, Action::Stop, &Risks::default());
    assert!(obstacles[0].text.ends_with("--allow-unknown=health"), "{obstacles:?}");
}

/// The reason was once that the member has no client URL.
#[test]
fn a_member_that_was_not_asked_says_why_whether_it_runs_or_not() {
    for runs in [true, false] {
        let mut observed = healthy_of(3);
        observed.peers(if runs { &[] } else { &[[1, 3], [2, 3]] });
        observed.endpoints.truncate(2);
        observed.unasked = vec![observed.roster()[2].id];

        let reason = match (observed.cluster().members.remove(2).contact, runs) {
            (Contact::Hidden(reason), true) | (Contact::Silent(reason), false) => reason,
            other => panic!("{other:?}"),
        };
        assert_eq!(reason, client::internal::CREDENTIALS_WITHHELD);
    }
}

#[test]
fn a_learner_is_no_part_of_the_remaining_quorum() {
    let mut observed = healthy_of(3);
    observed.test_entry = Seen::Known(());
    observed.lists(|members| members[2].is_learner = true);

    assert_eq!(verdict(&observed.cluster(), 2, Action::Stop, &Risks::default()), "downtime");
    assert_eq!(verdict(&observed.cluster(), 3, Action::Stop, &Risks::default()), "safe");
}

#[test]
fn a_status_that_times_out_is_a_fault_and_has_no_override() {
    let mut observed = healthy_of(3);
    observed.endpoints[2].status = Seen::Unseen("context deadline exceeded".to_owned());

    assert_eq!(verdict(&observed.cluster(), 2, Action::Stop, &all_risks()), "member-unhealthy");
}

#[test]
fn no_copy_is_discarded_during_the_corrupt_alarm() {
    let mut cluster = sound(3);
    report(&mut cluster, 2).alarms.push("CORRUPT".into());

    assert_eq!(verdict(&cluster, 1, Action::Replace, &all_risks()), "data-differ");
}

#[test]
fn a_stalled_voter_does_not_bridge_a_broken_link() {
    for (voters, stalled, accepted) in [(3, None, Some(true)), (3, Some(1), None), (5, Some(1), Some(true))] {
        let mut cluster = sound(voters);
        report(&mut cluster, 2).links.as_mut().unwrap().connected.retain(|id| *id != 3);
        if let Some(id) = stalled {
            health(&mut cluster, id).wal_pending_seconds = 1.0;
        }

        assert_eq!(cluster.writes().accepted, accepted, "{voters} voters, {stalled:?} stalled");
    }
}

#[test]
fn metrics_replace_the_report_only_for_releases_that_have_none() {
    for (version, state) in [("0.3.0", State::Sound), ("0.5.0", State::Unknown), ("1.2.0", State::Unknown)] {
        let mut observed = healthy_of(3);
        let page =
            format!("retcd_apply_batch_entries_total 1\nretcd_build_info{{version=\"{version}\"}} 1\n");
        observed.counts(0, &page, &page);

        assert_eq!(observed.cluster().members[0].state(), state, "{version}");
    }
}

#[test]
fn a_report_that_was_not_confirmed_proves_only_faults() {
    for (damaged_pages, state) in [(0, State::Unknown), (1, State::Damaged)] {
        let mut cluster = sound(3);
        health(&mut cluster, 2).damaged_pages = damaged_pages;
        cluster.members[1].report = cluster.members[1].report.take().map(unconfirmed);

        assert_eq!(cluster.members[1].state(), state);
    }
}

#[test]
fn an_unusable_configuration_file_blocks_only_the_start_of_its_member() {
    let mut cluster = sound(3);
    health(&mut cluster, 2).has_unusable_config = true;
    let verdicts = |id| {
        [Action::Stop, Action::Restart, Action::Rollback]
            .map(|action| verdict(&cluster, id, action, &all_risks()))
    };

    assert_eq!(verdicts(2), ["safe", "cannot-restart", "cannot-restart"]);
    assert_eq!(verdicts(3), ["safe"; 3]);
}
