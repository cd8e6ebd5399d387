//! Tests single cases of the rule by which members move to the spec.

use operator::api::Program;
use operator::plan::PodFailureKind;

use super::settle;
use super::world::Sim;
use super::world::admission::Policy;
use super::world::flaws::{Flaw, Stage};
use super::world::sequence::Sequence;

pub(super) const STAGES: [Stage; 9] = [
    Stage::Waits,
    Stage::IsIsolated,
    Stage::Hangs,
    Stage::Ends,
    Stage::ServesFor(2),
    Stage::Fails(PodFailureKind::Schedule),
    Stage::Fails(PodFailureKind::DiskFull),
    Stage::Fails(PodFailureKind::Data),
    Stage::Fails(PodFailureKind::Refused),
];

/// Returns a cluster whose leader is demo-1, and whose members have the settings 0.
pub(super) fn settled(size: usize) -> Sequence {
    let mut sim = Sim::new(size);
    settle(&mut sim);

    let mut cluster = Sequence::new(sim);
    cluster.turns(1);
    cluster
}

/// Returns a cluster in which a bad change has stopped demo-2.
pub(super) fn stuck(size: usize, stage: Stage) -> Sequence {
    let mut cluster = settled(size);
    cluster.sim.edit_badly(stage);
    cluster.turns(12);
    cluster
}

/// Returns the number of each member's settings, or `-` if it has no pod.
pub(super) fn settings(cluster: &mut Sequence) -> String {
    // An ended pod is missing for a moment while it is replaced.
    if cluster.sim.settings_of("demo-2").is_none() {
        cluster.turns(1);
    }

    let numbers = cluster.sim.records.keys().map(|name| cluster.sim.settings_of(name));
    numbers.map(|number| number.map_or("-".to_owned(), |number| number.to_string())).collect()
}

pub(super) fn outgrow_settings(sim: &mut Sim, member: Option<&str>) {
    sim.flaws.push(Flaw { settings: 0, stage: Stage::ServesFor(0), member: member.map(str::to_owned) });
}

/// A memory limit of `512m` and one crash used to stop all three members.
#[test]
fn a_bad_change_reaches_no_second_member_whatever_happens_to_the_others() {
    let accidents: [fn(&mut Sim); 4] = [
        |sim| sim.crash("demo-1"),
        |sim| ["demo-1", "demo-3"].into_iter().for_each(|name| sim.crash_for(name, 20)),
        |sim| ["demo-1", "demo-3"].into_iter().for_each(|name| sim.lose_pod(name)),
        |sim| sim.end_pod("demo-3", true),
    ];

    for (stage, accident) in STAGES.into_iter().flat_map(|stage| accidents.map(|accident| (stage, accident)))
    {
        let mut cluster = stuck(3, stage);
        accident(&mut cluster.sim);
        cluster.turns(40);

        assert_eq!(settings(&mut cluster), "010", "{stage:?}");
        assert!(cluster.sim.has_quorum(), "{stage:?}");
    }
}

#[test]
fn a_corrected_or_reverted_spec_goes_to_the_moved_member() {
    for stage in STAGES {
        let mut cluster = stuck(3, stage);
        cluster.sim.edit_badly(stage);
        cluster.turns(15);
        assert_eq!(settings(&mut cluster), "020", "{stage:?}");

        let others = ["demo-1", "demo-3"].map(|name| cluster.sim.pod_of(name));
        cluster.sim.template = 0;
        cluster.turns(15);
        assert!(cluster.sim.is_as_wanted(), "{stage:?}");
        assert_eq!(["demo-1", "demo-3"].map(|name| cluster.sim.pod_of(name)), others);
    }
}

#[test]
fn a_revert_ends_an_outage_although_another_member_stays_down() {
    for stage in STAGES {
        let mut cluster = stuck(3, stage);
        cluster.sim.unplace("demo-3", "its node is lost");
        cluster.sim.template = 0;

        cluster.turns(15);
        assert!(cluster.sim.has_quorum(), "{stage:?}");
    }
}

#[test]
fn deleting_the_pod_of_a_moved_member_brings_its_own_settings_back() {
    let mut cluster = stuck(3, Stage::Waits);
    cluster.sim.unplace("demo-3", "its node is lost");
    cluster.sim.lose_pod("demo-2");

    cluster.turns(30);
    assert_eq!(cluster.sim.settings_of("demo-2"), Some(0));
    assert!(cluster.sim.has_quorum());
}

#[test]
fn one_crash_moves_no_voter_that_the_quorum_needs() {
    let mut cluster = settled(3);
    cluster.sim.class = "none".to_owned();
    cluster.sim.lose_volume("demo-3");
    cluster.turns(20);
    cluster.sim.edit_badly(Stage::Waits);
    cluster.turns(20);

    cluster.sim.crash_for("demo-2", 4);
    cluster.turns(20);
    assert_eq!(cluster.sim.settings_of("demo-2"), Some(0));
    assert!(cluster.sim.has_quorum());
}

#[test]
fn a_second_bad_edit_goes_to_the_member_that_served_briefly_with_the_first() {
    let mut cluster = stuck(3, Stage::ServesFor(2));
    assert_eq!(settings(&mut cluster), "010");
    cluster.sim.crash_for("demo-1", 30);
    cluster.turns(15);

    cluster.sim.edit_badly(Stage::Waits);
    cluster.turns(40);
    assert_eq!(settings(&mut cluster), "020");
    assert!(cluster.sim.has_quorum());
}

#[test]
fn a_repair_goes_to_a_member_with_a_node_even_if_another_was_moved_last() {
    let mut cluster = settled(3);
    cluster.sim.edit();
    cluster.converge();
    let last = cluster.sim.world().noted.last_move.expect("the members have moved").member;
    let failing = if last == "demo-2" { "demo-3" } else { "demo-2" };

    cluster.sim.unplace(&last, "its node is lost");
    cluster.sim.away = vec![last.clone()];
    cluster.sim.flaws.push(Flaw {
        settings: 1,
        stage: Stage::ServesFor(0),
        member: Some(failing.to_owned()),
    });
    cluster.turns(15);
    cluster.sim.edit();

    cluster.turns(20);
    assert!(cluster.sim.has_quorum());
}

#[test]
fn a_member_that_only_lacks_a_quorum_keeps_its_pod() {
    let mut cluster = settled(3);
    cluster.sim.hang_node("demo-2");
    cluster.sim.hang_node("demo-3");
    cluster.sim.edit();

    cluster.turns(60);
    assert_eq!(settings(&mut cluster), "000");
}

#[test]
fn new_settings_repair_a_cluster_whose_members_all_fail() {
    for size in 1..=5 {
        let mut cluster = settled(size);
        outgrow_settings(&mut cluster.sim, None);
        cluster.turns(10);

        cluster.sim.edit_badly(Stage::Waits);
        cluster.turns(30);

        cluster.sim.edit();
        cluster.converge();
    }
}

/// The operator used to replace one sound member after another.
#[test]
fn damage_that_a_moved_member_reports_costs_its_pvc_only_if_a_revert_confirms_it() {
    for stage in [Stage::Fails(PodFailureKind::Data), Stage::IsQuarantined] {
        for is_real in [false, true] {
            let mut cluster = stuck(3, stage);
            let id = cluster.sim.id_of("demo-2");
            let status = cluster.turns(60);
            assert!(status.stalled().is_some() && status.says("keep its PVC, and revert"), "{status:?}");

            cluster.sim.template = 0;
            cluster.turns(5);
            if is_real {
                cluster.sim.empty_disk("demo-2");
            }
            cluster.turns(40);
            assert!(cluster.sim.is_as_wanted(), "{stage:?}");
            assert_eq!(cluster.sim.id_of("demo-2") != id, is_real, "{stage:?}");
        }
    }
}

#[test]
fn a_revert_reaches_a_member_of_a_small_cluster_that_votes_but_does_not_serve() {
    for size in [1, 2] {
        let mut cluster = stuck(size, Stage::IsQuarantined);
        cluster.sim.template = 0;

        cluster.turns(20);
        assert!(cluster.sim.is_as_wanted(), "{size}");
    }
}

#[test]
fn new_settings_repair_a_cluster_whose_members_all_report_damage() {
    for size in 1..=5 {
        let mut cluster = settled(size);
        cluster.sim.flaws.push(Flaw { settings: 0, stage: Stage::Fails(PodFailureKind::Data), member: None });
        cluster.turns(10);

        cluster.sim.edit();
        cluster.turns(100);
        assert!(cluster.sim.is_as_wanted(), "{size}");
    }
}

/// The damaged member used to move first, and then held back the settings that repair the others.
#[test]
fn new_settings_repair_the_members_beside_a_damaged_one() {
    let outages =
        [(3, &["demo-2"][..]), (3, &["demo-2", "demo-3"]), (5, &["demo-2", "demo-3", "demo-4", "demo-5"])];

    for ((size, failing), delay) in outages.into_iter().flat_map(|outage| [(outage, 1), (outage, 10)]) {
        let mut cluster = settled(size);
        cluster.sim.empty_disk("demo-1");
        failing.iter().for_each(|name| outgrow_settings(&mut cluster.sim, Some(name)));
        cluster.turns(delay);

        cluster.sim.edit();
        let status = cluster.turns(100);
        assert!(cluster.sim.is_as_wanted(), "{failing:?}: {status:?}");
    }
}

/// Returns a cluster whose members are all down. The first `returning` ones start again after 100 seconds.
pub(super) fn in_outage(size: usize, returning: usize) -> Sequence {
    let mut cluster = settled(size);
    for number in 1..=size {
        cluster.sim.crash_for(&format!("demo-{number}"), if number <= returning { 30 } else { 1000 });
    }

    cluster.turns(10);
    cluster
}

/// The earlier image might not open the data, so only the user can decide to return to it.
#[test]
fn an_image_that_breaks_the_links_during_an_outage_stays_until_it_is_reverted_or_corrected() {
    for (changes_settings, remedy) in [(false, "retcd"), (false, "fixed"), (true, "retcd"), (true, "fixed")] {
        let mut cluster = in_outage(3, 3);
        cluster.sim.bad_images.insert("new".to_owned(), Stage::IsIsolated);
        cluster.sim.set_image("new");
        if changes_settings {
            cluster.sim.edit();
        }
        cluster.turns(60);

        let pods = |sim: &Sim| ["demo-1", "demo-2", "demo-3"].map(|name| sim.pod_of(name));
        let before = pods(&cluster.sim);
        let status = cluster.turns(60);
        assert!(status.stalled().is_some() && status.says("correct or revert the change"), "{status:?}");
        assert_eq!(pods(&cluster.sim), before);

        cluster.sim.set_image(remedy);
        cluster.converge();
    }
}

#[test]
fn a_corrected_image_repairs_a_cluster_whose_members_all_fail() {
    for size in 1..=5 {
        let mut cluster = settled(size);
        cluster.sim.bad_images.insert("retcd".to_owned(), Stage::Fails(PodFailureKind::Crash));
        cluster.turns(10);

        cluster.sim.set_image("fixed");
        cluster.converge();
    }
}

/// Members that have only been moved to an image must not wait for each other.
#[test]
fn new_settings_repair_several_members_that_fail_with_a_new_image() {
    let mut cluster = in_outage(7, 0);
    cluster.sim.set_image("new");
    let moved = |sim: &Sim| {
        let releases = sim.world().members.into_iter().filter_map(|member| member.release);
        releases.filter(|release| release.image == "new").count()
    };
    while moved(&cluster.sim) < 3 {
        cluster.turns(1);
    }

    outgrow_settings(&mut cluster.sim, None);
    cluster.turns(10);
    cluster.sim.edit();
    cluster.converge();
}

#[test]
fn allow_stop_repairs_broken_links_one_member_after_another() {
    for (size, pause) in [(3, 5), (3, 60), (5, 5)] {
        let mut cluster = settled(size);
        cluster.sim.flaws.push(Flaw { settings: 0, stage: Stage::IsIsolated, member: None });
        cluster.sim.edit();
        cluster.turns(60);

        for name in (1..=size / 2 + 1).map(|number| format!("demo-{number}")) {
            cluster.turns(pause);
            cluster.sim.allowed_stops.push(name.clone());
            while cluster.sim.settings_of(&name) != Some(1) {
                cluster.turns(1);
            }
            cluster.sim.start_slowly(&name, 4);
        }

        cluster.turns(10);
        assert!(cluster.sim.has_quorum(), "{size} {pause}: {}", settings(&mut cluster));
    }
}

#[test]
fn a_new_member_without_a_volume_holds_back_neither_settings_nor_a_release() {
    let changes: [fn(&mut Sim); 2] = [Sim::edit, |sim| sim.release(Program::Etcd, "3.7.1")];

    for (change, fails) in changes.into_iter().flat_map(|change| [(change, true), (change, false)]) {
        let mut cluster = settled(3);
        cluster.sim.class = "none".to_owned();
        cluster.sim.size = 5;
        cluster.turns(20);

        let voters = ["demo-1", "demo-2", "demo-3"];
        let before = voters.map(|name| cluster.sim.pod_of(name));
        if fails {
            cluster.sim.fail("demo-3", PodFailureKind::Memory);
        }
        change(&mut cluster.sim);

        cluster.turns(70);
        assert!(voters.iter().all(|name| !before.contains(&cluster.sim.pod_of(name))));
        assert_eq!(cluster.sim.running(), 3);
    }
}

#[test]
fn allow_stop_brings_the_spec_past_a_moved_member_whose_node_is_lost() {
    for size in [3, 5] {
        let mut cluster = settled(size);
        cluster.sim.away = vec!["demo-2".to_owned()];
        cluster.sim.edit();
        cluster.turns(10);

        outgrow_settings(&mut cluster.sim, Some("demo-3"));
        assert!(cluster.turns(20).says("annotate pod demo-3 retcd.io/allow-stop=true"));
        assert_eq!(cluster.sim.settings_of("demo-3"), Some(0));

        cluster.sim.allowed_stops.push("demo-3".to_owned());
        cluster.turns(10);
        assert_eq!(cluster.sim.running(), size - 1);
    }
}

#[test]
fn the_spec_reaches_a_member_whose_own_settings_are_rejected() {
    for lost in [&["demo-2"][..], &["demo-1", "demo-2", "demo-3"]] {
        let mut cluster = settled(3);
        cluster.sim.admission.policy = Some(Policy::Settings(0));
        lost.iter().for_each(|name| cluster.sim.lose_pod(name));
        assert_eq!(cluster.turns(5).stalled(), Some("Rejected"));

        cluster.sim.edit();
        cluster.converge();
    }
}

#[test]
fn a_lost_pod_keeps_the_release_that_its_volume_has_seen() {
    let mut cluster = settled(3);
    cluster.sim.release(Program::Etcd, "3.7.1");
    while cluster.sim.world().members[1]
        .release
        .as_ref()
        .is_some_and(|release| release.program == Program::Retcd)
    {
        cluster.turns(1);
    }

    let mut world = cluster.sim.world();
    world.noted.last_move = None;
    let next_pod = |index| operator::plan::settings::for_pod(&world, &world.members[index], true);
    assert_eq!([1, 2].map(|index: usize| next_pod(index).release.program), [Program::Etcd, Program::Retcd]);
}

#[test]
fn a_change_is_stalled_after_three_minutes_whatever_the_cause() {
    for (stage, size) in STAGES.into_iter().flat_map(|stage| [(stage, 1), (stage, 3)]) {
        // An OOM kill is reported at once.
        if stage == Stage::ServesFor(2) {
            continue;
        }
        let mut cluster = settled(size);
        cluster.sim.edit_badly(stage);
        for _ in 0..36 {
            assert_eq!(cluster.turns(1).stalled(), None, "{stage:?}");
        }

        let status = cluster.turns(10);
        assert!(status.stalled().is_some() && status.says("correct or revert the change"), "{status:?}");
        if matches!(stage, Stage::Fails(_)) {
            cluster.restart_operator();
            let status = cluster.turns(1);
            assert!(status.stalled().is_some() && status.says("the pod's own message"), "{status:?}");
        }

        cluster.sim.edit();
        for _ in 0..60 {
            assert_eq!(cluster.turns(1).stalled(), None, "{stage:?}");
        }
        assert!(cluster.sim.is_as_wanted());
    }
}

#[test]
fn an_outage_is_stalled_only_if_a_change_waits_for_it() {
    let mut cluster = settled(3);
    cluster.sim.unplace("demo-3", "its node is cordoned");
    assert_eq!(cluster.turns(60).stalled(), None);

    let mut cluster = settled(3);
    cluster.sim.class = "none".to_owned();
    cluster.sim.size = 5;
    assert_eq!(cluster.turns(60).stalled(), Some("Unschedulable"));
}
