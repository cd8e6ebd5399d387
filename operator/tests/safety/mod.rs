//! Tests that steps and advice follow the members' reports.

use std::time::Duration;

use doctor::Seen;
use doctor::state::{Health, MemberReport, Quarantine};
use operator::plan::safety::drain_obstacle;
use operator::plan::{Grow, Next, PodFailureKind, Source, Step, Volume, World, next, report};

use super::world::Sim;
use super::{settle, wait};

const LONG: Duration = Duration::from_secs(600);

type Change = fn(&mut World);

fn settled(size: usize) -> Sim {
    let mut sim = Sim::new(size);
    settle(&mut sim);
    sim
}

fn give(sim: &mut Sim, name: &str, health: Health) {
    sim.faults.insert(sim.id_of(name), health);
}

fn quarantined(reason: Quarantine) -> Health {
    Health { quarantine: reason.into(), ..Health::default() }
}

fn stalled() -> Health {
    Health { wal_pending_seconds: 5.0, ..Health::default() }
}

fn report_of(world: &mut World, index: usize) -> &mut MemberReport {
    world.state.members[index].report.as_mut().expect("the member runs")
}

/// Returns all conditions as `kind reason: message`.
fn status(world: &World) -> String {
    let conditions = report::conditions(world, &next(world), false, &[]);
    conditions.iter().map(|found| format!("{} {}: {}\n", found.kind, found.reason, found.message)).collect()
}

/// The simulation asserts a connected quorum after each stop.
#[test]
fn restarts_and_drains_wait_for_links_while_dns_is_cached() {
    for (size, dns_turns, drains) in [(3, 10, false), (5, 40, false), (3, 25, true), (4, 15, true)] {
        let mut sim = settled(size);
        (sim.dns_turns, sim.template) = (dns_turns, 1);

        for _ in 0..100 {
            sim.turn();
            let world = sim.world();
            if drains && world.is_complete() && drain_obstacle(&world).is_none() {
                sim.take(&Step::EvictPod {
                    name: "demo-1".to_owned(),
                    uid: sim.pod_of("demo-1").to_string(),
                });
            }
        }
        settle(&mut sim);
    }
}

#[test]
fn a_restart_is_an_eviction_unless_the_cluster_has_no_budget() {
    for size in 1..=5 {
        let mut sim = settled(size);
        sim.template += 1;
        sim.turn();

        let Next::Do(step, _) = sim.plan() else { panic!("nothing is restarted") };
        assert_eq!(matches!(step, Step::EvictPod { .. }), size > 2, "{step:?}");
    }
}

#[test]
fn every_kind_of_stop_needs_evidence_and_only_a_deletion_cannot_be_overridden() {
    let doubts: [Change; 4] = [
        |world| report_of(world, 0).links = Some(Default::default()),
        |world| report_of(world, 0).health = Some(stalled()),
        |world| report_of(world, 0).health = None,
        |world| world.state.test_entry = Seen::Unseen("timeout".to_owned()),
    ];
    let stops: [(Change, bool); 3] = [
        (|world| world.wanted.template = Some("new".to_owned()), true),
        (|world| world.wanted.fenced = vec!["demo-3".to_owned()], true),
        (|world| world.wanted.size = 2, false),
    ];

    for (doubt, (stop, can_override)) in doubts.into_iter().flat_map(|doubt| stops.map(|stop| (doubt, stop)))
    {
        let mut world = settled(3).world();
        stop(&mut world);
        assert!(matches!(next(&world), Next::Do(..)));

        doubt(&mut world);
        assert!(matches!(next(&world), Next::Wait(_)), "{}", status(&world));
        assert!(drain_obstacle(&world).is_some());
        assert!(!status(&world).contains("--allow"), "{}", status(&world));

        world.wanted.allowed_stops = vec!["demo-3".to_owned()];
        assert_eq!(matches!(next(&world), Next::Do(..)), can_override);
    }
}

#[test]
fn a_member_that_might_not_start_again_is_reported_and_left_running() {
    for (size, wanted, obstacle, reason) in [
        (1, 1, "its database is damaged", "DataDamaged"),
        (1, 0, "its WAL is damaged", "DataDamaged"),
        (2, 2, "its files have been deleted or moved", "DataDamaged"),
        (3, 3, "its disk is nearly full", "DiskFull"),
    ] {
        let mut sim = settled(size);
        let pod = sim.pod_of("demo-1");
        give(&mut sim, "demo-1", Health { restart_obstacle: obstacle.to_owned(), ..Health::default() });
        (sim.size, sim.template) = (wanted, 1);

        wait(&mut sim);
        assert_eq!((sim.pod_of("demo-1"), sim.condition("Degraded").0), (pod, reason));
        assert!(drain_obstacle(&sim.world()).is_some());

        sim.faults.clear();
        settle(&mut sim);
    }
}

#[test]
fn a_quarantined_member_is_replaced_only_for_lasting_damage_beside_a_sound_quorum() {
    let repairing = Health { is_repairing: true, ..quarantined(Quarantine::Damage) };
    for (health, other, is_replaced) in [
        (quarantined(Quarantine::Damage), Health::default(), true),
        (quarantined(Quarantine::Damage), stalled(), false),
        (repairing, Health::default(), false),
        (quarantined(Quarantine::Outvoted), Health::default(), false),
        (quarantined(Quarantine::Rival), Health::default(), false),
    ] {
        let mut sim = settled(3);
        let id = sim.id_of("demo-2");
        give(&mut sim, "demo-2", health);
        give(&mut sim, "demo-3", other);

        wait(&mut sim);
        assert_eq!(sim.id_of("demo-2"), id);
        assert!(sim.condition("Degraded").1.contains("demo-2 is quarantined"));

        sim.absence = LONG;
        wait(&mut sim);
        assert_eq!(sim.id_of("demo-2") != id, is_replaced);
    }
}

#[test]
fn scaling_down_deletes_no_data_that_differs_or_is_fenced() {
    let causes: [fn(&mut Sim); 3] = [
        |sim| give(sim, "demo-2", quarantined(Quarantine::Outvoted)),
        |sim| sim.fail("demo-2", PodFailureKind::Refused),
        |sim| sim.fenced = vec!["demo-2".to_owned()],
    ];
    for cause in causes {
        let mut sim = settled(5);
        cause(&mut sim);
        sim.size = 3;

        wait(&mut sim);
        assert!(sim.volumes.contains_key("demo-2"));
        assert!(sim.condition("Progressing").1.contains("demo-2 cannot be removed yet"));
    }
}

#[test]
fn no_deletion_is_advised_without_a_sound_quorum() {
    let causes: [fn(&mut Sim); 3] = [
        |sim| sim.fail("demo-3", PodFailureKind::DiskFull),
        |sim| give(sim, "demo-3", stalled()),
        |sim| sim.delete_claim("demo-3"),
    ];
    let occasions: [fn(&mut Sim); 3] = [
        |sim| sim.unplace("demo-2", "2 node(s) had volume node affinity conflict"),
        |sim| sim.fail("demo-2", PodFailureKind::Data),
        |sim| sim.remove_by_hand("demo-2"),
    ];

    for (cause, occasion) in causes.into_iter().flat_map(|cause| occasions.map(|occasion| (cause, occasion)))
    {
        let mut sim = settled(3);
        occasion(&mut sim);
        cause(&mut sim);
        let mut world = sim.world();
        world.members[0].volume = Volume::Here { uid: "1".to_owned(), grow: Grow::Refused("no".to_owned()) };

        let status = status(&world);
        assert!(!status.contains("delete") && !status.contains("replaces"), "{status}");
    }
}

#[test]
fn a_damaged_member_keeps_its_pvc_only_until_a_quorum_has_lasting_ones() {
    for (size, is_kept) in [(3, true), (5, false)] {
        let mut sim = settled(size);
        sim.fail("demo-2", PodFailureKind::Data);
        sim.delete_claim("demo-3");
        let damaged = sim.world().member("demo-2").unwrap().volume.clone();

        let new = format!("demo-{}", size + 1);
        sim.away = vec![new.clone()];
        wait(&mut sim);
        assert_eq!(sim.world().members.iter().any(|member| member.volume == damaged), is_kept);

        // A quota that allows one replacement is enough.
        sim.away.clear();
        sim.lose_pod(&new);
        for _ in 0..100 {
            sim.turn();
            assert!(sim.volumes.len() <= size + 1);
        }
        settle(&mut sim);
    }
}

#[test]
fn a_refused_promotion_does_not_call_a_kept_pvc_empty() {
    let mut sim = settled(3);
    sim.order_member("demo-2");
    let mut world = sim.world();
    (world.roster, world.members[1].leaving) = (None, true);

    let Next::Do(Step::EndRestore { outcome, .. }, _) = next(&world) else { panic!("it is not refused") };
    assert!(outcome.is_err_and(|text| text.contains("keep its PVC")));
}

#[test]
fn a_removed_member_keeps_its_pvc_while_a_voter_stops_on_a_terminating_one() {
    let mut sim = settled(3);
    sim.fail("demo-2", PodFailureKind::Data);
    sim.delete_claim("demo-3");
    sim.away = vec!["demo-4".to_owned()];
    wait(&mut sim);

    let mut world = sim.world();
    assert!(world.was_removed(world.member("demo-2").unwrap()));
    world.roster.as_mut().unwrap().peers.iter_mut().find(|peer| peer.name == "demo-3").unwrap().serves =
        false;

    assert!(!matches!(next(&world), Next::Do(Step::DeleteVolume { .. }, _)));
}

#[test]
fn a_lost_member_is_removed_although_the_eviction_for_a_fence_is_refused() {
    let losses: [fn(&mut Sim); 2] =
        [|sim| sim.fail("demo-2", PodFailureKind::Data), |sim| sim.lose_volume("demo-2")];
    for lose in losses {
        let mut sim = settled(5);
        let id = sim.id_of("demo-2");
        lose(&mut sim);
        sim.fenced = vec!["demo-3".to_owned()];

        for _ in 0..20 {
            match sim.plan() {
                Next::Do(Step::EvictPod { .. }, _) | Next::Wait(_) | Next::Settled => sim.tick(),
                Next::Do(step, _) => sim.take(&step),
            }
        }

        assert!(sim.world().state.member(id).is_none());
        assert!(matches!(sim.plan(), Next::Do(Step::EvictPod { .. }, _)));
    }
}

#[test]
fn a_promotion_continues_if_the_copy_fails_in_a_pod_that_does_not_end() {
    let mut sim = settled(1);
    sim.order(Source::Archive);
    settle(&mut sim);

    sim.away = vec!["demo-1".to_owned()];
    sim.order_member("demo-1");
    wait(&mut sim);
    sim.away.clear();
    sim.fail("demo-1", PodFailureKind::Crash);

    settle(&mut sim);
    assert!(sim.ended[1].as_ref().is_ok_and(|message| message.contains("could not be raised")));
}

#[test]
fn a_voter_that_does_not_serve_is_reported_whatever_the_cause() {
    let causes: [fn(&mut Sim); 3] = [
        |sim| sim.lose_pod("demo-2"),
        |sim| sim.restart("demo-2"),
        |sim| sim.slow_template = Some(sim.template),
    ];
    for cause in causes {
        let mut sim = settled(3);
        cause(&mut sim);
        assert_eq!(sim.condition("Degraded").0, "Healthy");

        sim.absence = Duration::from_secs(40);
        assert_eq!(sim.condition("Degraded").0, "NotServing");
    }
}

#[test]
fn the_status_names_what_differs_from_the_spec() {
    let cases: [(Change, &str); 7] = [
        (|world| report_of(world, 0).alarms = vec!["CORRUPT".to_owned()], "Available NotServing"),
        (|world| world.roster.as_mut().unwrap().peers[0].serves = false, "Available Starting"),
        (|world| world.wanted.quota_bytes = Some(8 << 30), "SmallVolume"),
        (|world| world.wanted.volume_bytes = 1 << 30, "SmallVolume"),
        (|world| world.wanted.fenced = vec!["demo-9".to_owned()], "There is no member demo-9"),
        (
            |world| world.members[0].volume = Volume::Here { uid: String::new(), grow: Grow::UnderWay },
            "Progressing Expanding",
        ),
        (
            |world| {
                world.members[0].volume = Volume::Other { uid: String::new() };
                (world.roster, world.members[0].pod, world.members[0].answer) = (None, None, None);
            },
            "kubectl delete etcdmember demo-1",
        ),
    ];
    for (change, expected) in cases {
        let mut world = settled(1).world();
        assert!(!status(&world).contains(expected));

        change(&mut world);
        assert!(status(&world).contains(expected), "{expected}: {}", status(&world));
    }
}

#[test]
fn a_member_makes_way_for_its_replacement_only_if_that_helps_and_is_safe() {
    for (size, message, makes_way) in [
        (3, "3 node(s) didn't match pod anti-affinity rules", true),
        (5, "5 node(s) didn't match pod topology spread constraints", true),
        (3, "unbound immediate PersistentVolumeClaims", false),
        (2, "2 node(s) didn't match pod anti-affinity rules", false),
    ] {
        let mut sim = settled(size);
        let new = format!("demo-{}", size + 1);
        sim.away = vec![new.clone()];
        sim.delete_claim("demo-1");
        sim.delete_claim("demo-2");
        wait(&mut sim);

        sim.unplace(&new, message);
        wait(&mut sim);
        assert_eq!(sim.running(), size - usize::from(makes_way), "{message}");

        sim.away.clear();
        sim.lose_pod(&new);
        settle(&mut sim);
    }
}

#[test]
fn fenced_members_stop_as_far_as_the_quorum_allows_and_return_with_their_data() {
    for (size, running) in [(1, 0), (3, 2), (5, 3)] {
        let mut sim = settled(size);
        let id = sim.id_of("demo-1");
        sim.fenced = sim.volumes.keys().cloned().collect();
        sim.absence = LONG;

        wait(&mut sim);
        assert_eq!(
            (sim.running(), sim.volumes.len(), sim.condition("Degraded").0),
            (running, size, "Fenced")
        );

        sim.fenced.clear();
        settle(&mut sim);
        assert_eq!(sim.id_of("demo-1"), id);
    }
}

#[test]
fn a_promotion_completes_and_warns_if_the_revision_cannot_be_raised() {
    for failure in [None, Some(PodFailureKind::DiskFull), Some(PodFailureKind::Memory)] {
        let mut sim = settled(3);
        sim.order(Source::Archive);
        settle(&mut sim);

        sim.raise_failure = failure;
        sim.order_member("demo-2");
        settle(&mut sim);

        let message = sim.ended.pop().expect("it has ended").expect("it has succeeded");
        assert_eq!(message.contains("restart all clients"), failure.is_some(), "{message}");
        assert!(message.contains("BackedUp"), "{message}");
    }
}

#[test]
fn an_adoption_that_would_lose_something_neither_begins_nor_continues() {
    let cases: [(Change, &str); 6] = [
        (|world| report_of(world, 0).file_bytes = 3 << 30, "raise quota-backend-bytes"),
        (|world| report_of(world, 0).quota_bytes = Some(4 << 30), "4294967296"),
        (|world| report_of(world, 0).alarms = vec!["NOSPACE".to_owned()], "NOSPACE"),
        (
            |world| (report_of(world, 0).file_bytes, world.wanted.volume_bytes) = (1 << 30, 1 << 30),
            "half of a new volume",
        ),
        (|world| world.adoption.missing_flags = vec!["max-txn-ops".to_owned()], "max-txn-ops"),
        (|world| world.adoption.has_hidden_settings = true, "envFrom"),
    ];

    let mut sim = Sim::adopting(3, 3);
    while sim.adopted > Some(1) {
        sim.turn();
        for (change, expected) in cases {
            let mut world = sim.world();
            change(&mut world);

            let next = next(&world);
            let continues = matches!(
                next,
                Next::Do(Step::CreateMember { .. } | Step::AddLearner { .. } | Step::RemoveMember { .. }, _)
            );
            assert!(!continues, "{next:?}");
            assert!(status(&world).contains("AdoptionRefused") && status(&world).contains(expected));
        }
    }
}

#[test]
fn an_adoption_waits_for_a_cluster_version_and_for_the_clients() {
    let mut sim = Sim::adopting(3, 3);
    for minor in [0, 4] {
        let mut world = sim.world();
        world.roster.as_mut().expect("it serves").minor = Some(minor);
        assert!(matches!(next(&world), Next::Wait(_)));
    }

    sim.adoption.services = vec!["clients".to_owned()];
    wait(&mut sim);
    wait(&mut sim);
    assert_eq!(sim.adopted, Some(1));
    assert!(sim.condition("Progressing").1.contains("kubectl set selector service clients"));

    sim.adoption.member_services = std::mem::take(&mut sim.adoption.services);
    wait(&mut sim);
    assert_eq!(sim.adopted, Some(1));
    assert!(sim.condition("Progressing").1.contains("remove the client port from clients"));

    sim.adoption.member_services.clear();
    settle(&mut sim);
}

#[test]
fn a_serving_cluster_is_not_stopped_for_the_promotion_of_a_fenced_member() {
    let mut sim = settled(3);
    sim.order(Source::Archive);
    settle(&mut sim);

    sim.fenced = vec!["demo-1".to_owned()];
    sim.order_member("demo-1");
    wait(&mut sim);
    assert_eq!(sim.running(), 3);

    sim.fenced.clear();
    settle(&mut sim);
}

#[test]
fn a_cluster_of_three_keeps_its_quorum_while_it_has_only_two_voters() {
    let mut sim = settled(3);
    sim.fenced = vec!["demo-2".to_owned()];
    sim.lose_volume("demo-3");
    for _ in 0..100 {
        sim.turn();
        assert!(sim.has_quorum());
    }
    assert_eq!((sim.running(), sim.condition("Degraded").0), (2, "Fenced"));

    // The PVC of the replacement is refused, and new settings are waiting.
    let mut sim = settled(3);
    sim.lose_volume("demo-3");
    while !matches!(sim.plan(), Next::Do(Step::CreateVolume { .. }, _)) {
        sim.turn();
    }
    sim.template += 1;
    let mut world = sim.world();
    world.members[2].volume = Volume::Leaving { uid: String::new() };
    assert!(status(&world).contains("is held: the cluster has not reached its size"), "{}", status(&world));
}

#[test]
fn an_unready_leader_stays_while_the_followers_cannot_elect_another() {
    let reasons: [fn(&mut Sim); 2] = [|sim| sim.template += 1, |sim| sim.delete_claim("demo-1")];

    for reason in reasons {
        let mut sim = settled(3);
        sim.take(&Step::MoveLeader { to: sim.id_of("demo-1"), name: "demo-1".to_owned() });
        sim.cut_link = Some([sim.id_of("demo-2"), sim.id_of("demo-3")]);
        sim.fail_probe("demo-1", 30);
        reason(&mut sim);

        let pod = sim.pod_of("demo-1");
        (0..20).for_each(|_| sim.turn());
        assert!(sim.has_quorum() && sim.pod_of("demo-1") == pod);

        sim.cut_link = None;
        settle(&mut sim);
    }
}

#[test]
fn a_running_member_that_might_not_start_again_is_not_moved_for_being_unready() {
    for (obstacle, moves) in [("", true), ("its files have been deleted or moved", false)] {
        let mut sim = settled(3);
        give(&mut sim, "demo-2", Health { restart_obstacle: obstacle.to_owned(), ..Health::default() });
        sim.fail_probe("demo-2", 100);
        sim.template = 1;

        wait(&mut sim);
        assert_eq!(sim.settings_of("demo-2") == Some(1), moves);
    }
}

#[test]
fn a_quorum_is_not_made_to_depend_on_a_faulty_learner() {
    let full = Health { restart_obstacle: "its disk is nearly full".to_owned(), ..Health::default() };

    for (from, fault, voters) in [(1, stalled(), 1), (1, full.clone(), 1), (2, full, 3)] {
        let mut sim = settled(from);
        (sim.size, sim.learner_fault) = (3, Some(fault));
        wait(&mut sim);
        assert_eq!(sim.world().roster.unwrap().voters().count(), voters);

        sim.faults.clear();
        settle(&mut sim);
    }

    let mut sim = settled(1);
    (sim.size, sim.learner_fault) = (3, Some(quarantined(Quarantine::Damage)));
    settle(&mut sim);
    assert!(sim.world().roster.unwrap().peers.iter().all(|peer| !sim.faults.contains_key(&peer.id)));
}

#[test]
fn a_learner_is_not_promoted_while_it_is_cut_off_from_the_leader() {
    for (from, to) in [(1, 3), (2, 3), (3, 5)] {
        let mut sim = settled(from);
        sim.size = to;
        let learner = loop {
            sim.tick();
            match sim.plan() {
                Next::Do(Step::Promote { id, .. }, _) => break id,
                Next::Do(step, _) => sim.take(&step),
                next => assert!(!matches!(next, Next::Settled)),
            }
        };

        sim.cut_link = Some([learner, sim.id_of(&sim.leader().unwrap())]);
        wait(&mut sim);
        assert_eq!(sim.world().roster.unwrap().voters().count(), from);
        assert!(sim.condition("Progressing").1.ends_with("check the network between them"));

        sim.cut_link = None;
        settle(&mut sim);
    }
}

#[test]
fn a_removed_member_keeps_its_pvc_while_a_quorum_has_lost_its_persistent_volumes() {
    let mut sim = settled(4);
    sim.size = 3;
    let is_about_to_delete = (0..100).any(|_| {
        sim.turn();
        matches!(sim.plan(), Next::Do(Step::DeleteVolume { .. }, _))
    });
    assert!(is_about_to_delete);

    let mut world = sim.world();
    world.members[..2].iter_mut().for_each(|member| member.volume = Volume::Other { uid: "lost".to_owned() });
    assert!(!matches!(next(&world), Next::Do(Step::DeleteVolume { .. }, _)));
}
