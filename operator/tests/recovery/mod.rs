//! Tests recoveries: seeded sequences of user actions and faults, and single cases of each kind.

use std::collections::BTreeSet;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use operator::plan::safety::drain_obstacle;
use operator::plan::{Change, Next, PodState, Source, Step, Timers, World, next, report};

use super::settle;
use super::world::Sim;
use super::world::cases::{Case, Cases};
use super::world::changes::Changes;
use super::world::edits::{Accidents, Edits};
use super::world::sequence::{Faults, Sequence};

/// `SEEDS=5000` runs more sequences, and `SEED=7,9` only those. `--nocapture` shows the cases that each one reaches.
#[test]
fn sequences_keep_the_data_and_the_quorum_and_the_advice_leads_to_a_serving_cluster() {
    let saved = [
        (64, Case::NodeLostDuringPromotion),
        (113, Case::NodeLostBesideTerminatingPvc),
        (143, Case::NodeLostBesideTerminatingPvc),
        (173, Case::RecoveryBesideTerminatingPvc),
        (192, Case::RecoveryBesideTerminatingPvc),
        (230, Case::NodeLostBeforeFirstServing),
        (391, Case::NodeLostBesideTerminatingPvc),
        (418, Case::NodeLostDuringDownload),
        (528, Case::WithdrawnMove),
    ];
    for_each_seed(&saved, |seed| Sequence::run(seed, Faults::Outages));
}

#[test]
fn sequences_with_unready_voters_faulty_learners_and_a_lost_status_do_so_too() {
    let saved = [
        (227, Case::NodeLostBeforeFirstServing),
        (253, Case::UnreadyVoterBesideCutLink),
        (371, Case::UnreadyVoterBesideCutLink),
        (507, Case::ScaleDownWithUnreadyVoterAndTerminatingPvc),
        (589, Case::UnreadyVoterBesideCutLink),
    ];
    for_each_seed(&saved, |seed| Sequence::run(seed, Faults::All));
}

#[test]
fn sequences_with_rejections_moved_volumes_and_foreign_edits_do_so_too() {
    let saved = [559, 576].map(|seed| (seed, Case::RejectedPodReturnsWithOwnSettings));
    for_each_seed(&saved, |seed| Sequence::run(seed, Faults::Neighbours));
}

#[test]
fn sequences_with_full_nodes_and_copied_volumes_do_so_too() {
    let saved = [
        (128, Case::RestoreInCopyThatHasNotServed),
        (202, Case::RestoreInCopyThatHasNotServed),
        (774_000_392, Case::NoRoomBesideTerminatingPvc),
    ];
    for_each_seed(&saved, |seed| Sequence::run(seed, Faults::Crowding));
}

#[test]
fn sequences_with_an_absent_operator_and_repeated_restores_lose_no_write_and_admit_no_removed_user() {
    for_each_seed(&[], |seed| Sequence::run(seed, Faults::Losses));
}

#[test]
fn edits_and_crashes_end_no_quorum_that_a_stateful_set_keeps() {
    for_each_seed(&[(7, Case::WithdrawnMove)], |seed| Edits::run(seed, Accidents::Plain));
}

#[test]
fn edits_that_blame_the_data_or_the_network_cost_neither_a_quorum_nor_a_volume() {
    let saved = [(3, Case::NewSettingsReportDamage), (224, Case::BadSettingsOnTwoVoters)];
    for_each_seed(&saved, |seed| Edits::run(seed, Accidents::Misleading));
}

#[test]
fn changes_complete_on_local_volumes_despite_restores_oom_kills_and_absent_members() {
    let saved = [
        (1, Case::FailingVoterBesideAbsentOne),
        (2, Case::VolumesInTwoPools),
        (3, Case::OomKillWithNewSettings),
        (10, Case::RestoreBesideFailedSettings),
    ];
    for_each_seed(&saved, Changes::run);
}

/// Runs the first seeds and the `saved` ones, each of which must reach its case.
fn for_each_seed(saved: &[(u64, Case)], run: impl Fn(u64) -> Cases + RefUnwindSafe) {
    let count = std::env::var("SEEDS").map_or(100, |count| count.parse().expect("SEEDS is a number"));
    let seeds: BTreeSet<u64> = match std::env::var("SEED") {
        Ok(list) => list.split(',').map(|seed| seed.parse().expect("SEED is a list of numbers")).collect(),
        Err(_) => (1..=count).chain(saved.iter().map(|(seed, _)| *seed)).collect(),
    };

    let check = |seed| {
        let reached = run(seed);
        println!("seed {seed} reaches {reached:?}");

        for (_, case) in saved.iter().filter(|(saved, _)| *saved == seed) {
            assert!(reached.contains(case), "seed {seed} no longer reaches {case:?}: save one that does");
        }
    };
    let failed = Vec::from_iter(seeds.into_iter().filter(|seed| catch_unwind(|| check(*seed)).is_err()));
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Returns a cluster with one member for each letter, which names its node.
pub fn placed(nodes: &str) -> Sequence {
    let mut sim = Sim::new(nodes.len());
    sim.nodes = nodes.chars().map(String::from).collect();
    settle(&mut sim);
    Sequence::new(sim)
}

#[test]
fn terminating_pvcs_hold_a_stop_a_drain_and_a_restore() {
    for (nodes, deleted) in [("a", 1), ("abc", 3), ("abc", 2), ("abcde", 3)] {
        let mut cluster = placed(nodes);
        (1..=deleted).for_each(|number| cluster.sim.delete_claim(&format!("demo-{number}")));
        assert!(drain_obstacle(&cluster.sim.world()).is_some());

        cluster.sim.size = 0;
        assert!(cluster.turns(10).says("set spec.size back"));
        assert_eq!(cluster.sim.running(), nodes.len());

        cluster.sim.size = nodes.len();
        cluster.sim.order(Source::Archive);
        settle(&mut cluster.sim);
        assert!(cluster.sim.ended[0].as_ref().is_err_and(|text| text.contains("is terminating")));
    }
}

#[test]
fn a_recovery_names_the_taint_for_each_lost_node_at_once() {
    let promotion = Source::Member { name: "demo-1".to_owned(), has_waited: false };
    for (nodes, source) in [("abc", promotion.clone()), ("aabbc", promotion), ("abc", Source::Archive)] {
        let mut cluster = placed(nodes);
        cluster.sim.power_off("b");
        cluster.sim.power_off("c");
        cluster.sim.order(source);

        for _ in 0..50 {
            let status = cluster.turns(1);
            let message = status.restore.as_ref().expect("the restore is open");
            assert!(message.contains("taint nodes b ") && message.contains("taint nodes c "), "{message}");
            assert!(!status.says("Next: wait"), "{status:?}");
        }

        cluster.sim.taint("b");
        cluster.sim.taint("c");
        settle(&mut cluster.sim);
    }
}

#[test]
fn scaling_down_leaves_one_member_on_each_node() {
    for nodes in ["abacc", "aabbc", "aaabc", "abbc"] {
        let mut sim = placed(nodes).sim;
        sim.size = 3;
        settle(&mut sim);

        let used: BTreeSet<_> = sim.volumes.keys().map(|name| sim.node_of(name)).collect();
        assert_eq!(used.len(), 3, "{nodes}");
    }
}

#[test]
fn scaling_down_first_removes_a_dead_member_if_the_quorum_needs_a_terminating_pvc() {
    let mut cluster = placed("abc");
    cluster.sim.power_off("b");
    cluster.sim.size = 1;
    cluster.sim.delete_claim("demo-1");

    cluster.turns(300);
    let roster = cluster.sim.world().roster.expect("the cluster has a quorum");
    assert!(roster.peers.iter().all(|peer| peer.name != "demo-2"), "{roster:?}");
}

/// The PVC of a removed member is gone before its EtcdMember.
#[test]
fn a_restart_at_the_end_of_a_scale_down_is_no_loss_of_quorum() {
    let mut sim = placed("ab").sim;
    sim.size = 1;
    settle(&mut sim);
    sim.delete_claim("demo-2");

    sim.lose_pod("demo-1");
    assert_eq!(sim.records.len(), 2);
    assert!(sim.condition("Available").1.ends_with("Next: wait"));
}

#[test]
fn a_last_voter_that_is_marked_as_leaving_gets_a_replacement() {
    for (size, is_terminating) in [(1, true), (1, false), (2, true), (3, true), (3, false)] {
        let mut sim = placed("a").sim;
        let old = sim.id_of("demo-1");
        if is_terminating {
            sim.delete_claim("demo-1");
        }
        sim.take(&Step::ChangeMember { name: "demo-1".to_owned(), change: Change::Leave });

        sim.size = size;
        settle(&mut sim);
        assert!(sim.world().roster.unwrap().peers.iter().all(|peer| peer.id != old));
    }
}

#[test]
fn a_recreated_cluster_whose_last_volume_was_a_learners_can_be_restored() {
    let mut sim = placed("a").sim;
    sim.size = 3;
    while sim.running() == 1 {
        sim.turn();
    }

    sim.delete_claim("demo-1");
    sim.make_again();
    sim.take(&Step::RecallMember { name: "demo-2".to_owned() });
    sim.delete_claim("demo-2");

    sim.order(Source::Archive);
    settle(&mut sim);
    assert!(sim.ended[0].is_ok(), "{:?}", sim.ended);
}

#[test]
fn a_download_whose_node_is_lost_says_how_to_go_on() {
    for nodes in ["a", "abc"] {
        let mut cluster = placed(nodes);
        cluster.sim.order(Source::Archive);
        while cluster.sim.volumes.len() == nodes.len() {
            cluster.turns(1);
        }
        cluster.sim.away.push(format!("demo-{}", nodes.len() + 1));

        assert!(cluster.turns(10).says("delete this EtcdRestore"));
        assert_eq!(cluster.sim.running(), nodes.len());
    }
}

#[test]
fn a_restore_without_a_target_fails_if_the_quorum_returns_before_the_switch() {
    for (nodes, absent) in [("ab", &["b"][..]), ("abc", &["b", "c"]), ("abcde", &["a", "c", "e"])] {
        let mut refusals = 0;

        // The quorum returns after each of the restore's steps.
        for steps in 0..100 {
            let mut sim = placed(nodes).sim;
            absent.iter().for_each(|node| sim.power_off(node));
            sim.lacks_restore_target = true;
            sim.order(Source::Archive);
            (0..steps).for_each(|_| sim.turn());
            if sim.world().epoch() > 1 {
                break;
            }

            absent.iter().for_each(|node| sim.power_on(node));
            sim.tick();
            assert!(sim.has_quorum());

            settle(&mut sim);
            assert!(sim.ended[0].as_ref().is_err_and(|text| text.contains("no recovery target")), "{steps}");
            assert_eq!((sim.world().epoch(), sim.volumes.len()), (1, nodes.len()));
            refusals += 1;
        }
        assert!((4..100).contains(&refusals), "{refusals}");
    }
}

#[test]
fn a_restore_without_a_target_fails_if_the_operator_cannot_reach_the_quorum() {
    for nodes in ["a", "abc", "abcde"] {
        let mut sim = placed(nodes).sim;
        sim.is_filtered = true;
        sim.lacks_restore_target = true;
        sim.order(Source::Archive);
        sim.turn();

        assert!(sim.ended[0].as_ref().is_err_and(|text| text.contains("may be serving")), "{:?}", sim.ended);
        assert_eq!((sim.running(), sim.volumes.len()), (nodes.len(), nodes.len()));
    }
}

#[test]
fn a_stalled_voter_that_names_a_leader_does_not_hold_a_restore_without_a_target() {
    for (nodes, absent) in [("ab", &["b"][..]), ("abc", &["b", "c"]), ("abcde", &["b", "c", "e"])] {
        let mut sim = placed(nodes).sim;
        absent.iter().for_each(|node| sim.power_off(node));
        sim.lacks_restore_target = true;
        sim.order(Source::Archive);

        let mut world = sim.world();
        let answer = world.members.iter_mut().find_map(|member| member.answer.as_mut()).unwrap();
        answer.leader = answer.id;

        assert!(matches!(next(&world), Next::Do(Step::CreateMember { .. }, _)), "{:?}", next(&world));
    }
}

#[test]
fn a_restore_names_the_last_leader() {
    for (nodes, leader) in [("abc", "demo-1"), ("abc", "demo-2"), ("abcde", "demo-4")] {
        let mut cluster = placed(nodes);
        cluster.sim.take(&Step::MoveLeader { to: cluster.sim.id_of(leader), name: leader.to_owned() });
        cluster.sim.order(Source::Archive);

        let advice = format!("promote {leader},");
        assert!(cluster.turns(100).says(&advice));
        assert!(cluster.sim.ended[0].as_ref().is_ok_and(|text| text.contains(&advice)));
    }
}

#[test]
fn missing_evidence_is_reported_only_once_it_lasts() {
    type Fault = fn(&mut World);
    let faults: [(Fault, &str); 5] = [
        (
            |world| world.state.members[1].report.as_mut().unwrap().links = Some(Default::default()),
            "HealthCheckFailed",
        ),
        (|world| world.state.members[1].report.as_mut().unwrap().health = None, "HealthCheckFailed"),
        (|world| world.state.test_entry = doctor::Seen::Unseen("timeout".to_owned()), "HealthCheckFailed"),
        (|world| world.roster = None, "NotServing"),
        (|world| (world.roster, world.members[0].answer) = (None, None), "MembersUnreachable"),
    ];

    for (fault, reason) in faults {
        let mut world = placed("abc").sim.world();
        let (mut timers, start) = (Timers::default(), Instant::now());
        fault(&mut world);

        for (seconds, expected) in [(0, "Healthy"), (30, "Healthy"), (50, reason)] {
            timers.update(&mut world, start + Duration::from_secs(seconds));
            assert_eq!(report::conditions(&world, &next(&world), false, &[])[2].reason, expected);
        }
    }
}

#[test]
fn a_failed_probe_does_not_delay_the_report_of_a_cut_link() {
    for (start, length) in [(0, 5), (6, 2), (6, 40)] {
        let mut cluster = placed("abc");
        cluster.sim.cut_link = Some(["demo-2", "demo-3"].map(|name| cluster.sim.id_of(name)));

        cluster.turns(1 + start);
        cluster.sim.fail_probe("demo-3", length);
        assert!(cluster.turns(10 - start).says("demo-2 and demo-3 are not connected"));
    }
}

#[test]
fn an_absence_counts_from_the_last_evidence_whatever_happens_to_the_pod() {
    for state in [PodState::Running { ready: true }, PodState::Leaving { stuck: false }, PodState::Down(None)]
    {
        let mut world = placed("abc").sim.world();
        let (mut timers, start) = (Timers::default(), Instant::now());
        timers.update(&mut world, start);

        world.roster.as_mut().unwrap().peers[1].serves = false;
        world.members[1].answer = None;
        timers.update(&mut world, start + Duration::from_secs(34));
        assert!(!world.members[1].is_overdue());

        world.members[1].pod.as_mut().unwrap().state = state;
        timers.update(&mut world, start + Duration::from_secs(40));
        assert!(world.members[1].is_overdue());
    }
}

#[test]
fn an_eviction_counts_from_when_it_is_seen() {
    let mut world = placed("abc").sim.world();
    let (mut timers, start) = (Timers::default(), Instant::now());
    timers.update(&mut world, start);

    world.roster.as_mut().unwrap().peers[1].serves = false;
    world.members[1].pod.as_mut().unwrap().state = PodState::Leaving { stuck: false };
    for (seconds, is_overdue) in [(30, false), (69, false), (70, true)] {
        timers.update(&mut world, start + Duration::from_secs(seconds));
        assert_eq!(world.members[1].is_overdue(), is_overdue);
    }
}

#[test]
fn pods_that_only_seem_ready_do_not_make_a_cluster_available() {
    let mut sim = placed("abb").sim;
    let before = sim.world();
    sim.power_off("b");
    let mut world = sim.world();
    world.members[1].pod = before.members[1].pod.clone();

    assert_eq!(report::conditions(&world, &Next::Settled, false, &[])[0].reason, "NoQuorum");
}

#[test]
fn the_data_of_a_minority_can_be_kept_by_fencing_the_others() {
    let mut cluster = placed("abc");
    cluster.sim.fenced = vec!["demo-2".to_owned(), "demo-3".to_owned()];
    cluster.sim.allowed_stops = cluster.sim.fenced.clone();
    cluster.turns(5);

    cluster.sim.order_member("demo-1");
    settle(&mut cluster.sim);
    assert!(cluster.sim.ended[0].is_ok());
    assert_eq!(cluster.sim.volumes.len(), 5);
}

#[test]
fn a_recovery_keeps_a_terminating_pvc_whose_peers_are_on_lost_nodes() {
    for source in [Source::Archive, Source::Member { name: "demo-2".to_owned(), has_waited: false }] {
        let mut cluster = placed("abb");
        cluster.sim.power_off("b");
        cluster.sim.delete_claim("demo-1");
        cluster.sim.order(source);

        cluster.turns(50);
        assert!(cluster.sim.ended[0].as_ref().is_err_and(|text| text.contains("Retain")));
        assert!(cluster.sim.volumes.contains_key("demo-1"));
    }
}

#[test]
fn a_recreated_cluster_does_not_return_to_the_data_before_a_restore() {
    for nodes in ["a", "abc"] {
        let mut sim = placed(nodes).sim;
        sim.order(Source::Archive);
        settle(&mut sim);

        let restored = sim.world();
        restored.current().for_each(|member| sim.delete_claim(&member.name));
        sim.lose_status();
        settle(&mut sim);
        assert_eq!(sim.world().epoch(), restored.epoch());
    }
}

#[test]
fn a_replacement_is_not_removed_while_its_probe_has_yet_to_pass() {
    for (nodes, deleted) in [("a", 1), ("abc", 1), ("abc", 3)] {
        let mut cluster = placed(nodes);
        cluster.sim.probe_turns = 5;
        (1..=deleted).for_each(|number| cluster.sim.delete_claim(&format!("demo-{number}")));

        cluster.turns(100);
        assert!(cluster.sim.is_as_wanted() && drain_obstacle(&cluster.sim.world()).is_none());
    }
}
