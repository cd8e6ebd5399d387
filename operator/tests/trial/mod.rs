//! Tests single cases of the trial of new settings, and of what happens without one.

use operator::plan::{PodFailureKind, Source};

use super::rollout::{STAGES, in_outage, outgrow_settings, settings, settled, stuck};
use super::world::Sim;
use super::world::flaws::{Flaw, Stage};
use super::world::sequence::Sequence;

fn pods(sim: &Sim) -> Vec<u64> {
    sim.records.keys().map(|name| sim.pod_of(name)).collect()
}

/// Returns a cluster in which the last member waits for its node.
fn with_absent_member(size: usize) -> Sequence {
    let mut cluster = settled(size);
    let name = format!("demo-{size}");
    cluster.sim.lose_pod(&name);
    cluster.sim.away.push(name);

    cluster.turns(10);
    cluster
}

#[test]
fn the_next_member_follows_after_a_minute_of_readiness() {
    let mut cluster = settled(3);
    cluster.sim.edit();
    assert!(cluster.turns(10).says("demo-2 must be ready for 60 seconds"));

    // A crash starts the minute again, and a restart of the operator does not.
    cluster.sim.crash_for("demo-2", 1);
    cluster.turns(6);
    cluster.restart_operator();
    cluster.turns(5);
    assert_eq!(settings(&mut cluster), "010");

    cluster.turns(8);
    assert_eq!(settings(&mut cluster), "011");
    cluster.converge();
}

#[test]
fn a_member_that_recovers_just_before_its_repair_gets_a_trial() {
    for stage in [Stage::Waits, Stage::Hangs, Stage::Fails(PodFailureKind::Crash)] {
        let mut cluster = settled(3);
        cluster.sim.crash_for("demo-2", 2);
        cluster.sim.edit_badly(stage);
        cluster.turns(10);

        cluster.sim.crash_for("demo-1", 20);
        cluster.turns(30);
        assert_eq!(settings(&mut cluster), "010", "{stage:?}");
    }
}

#[test]
fn a_restart_with_unchanged_settings_needs_no_trial() {
    for size in [1, 3, 5] {
        let mut cluster = settled(size);

        for _ in 0..2 {
            let before = pods(&cluster.sim);
            cluster.sim.restarts += 1;

            assert_eq!(cluster.turns(6 * size + 2).condition("Progressing").reason, "Settled");
            assert!(pods(&cluster.sim).iter().all(|pod| !before.contains(pod)));
        }
    }
}

#[test]
fn members_on_local_volumes_move_to_other_nodes() {
    for (size, edits_again) in [(3, false), (3, true), (5, false)] {
        let mut cluster = settled(size);
        cluster.sim.move_to_new_pool();

        for _ in 0..size {
            let status = cluster.turns(40);
            assert!(status.says("delete the PVC"), "{status:?}");
            if edits_again {
                cluster.sim.edit();
                cluster.turns(10);
            }

            let world = cluster.sim.world();
            let pending = world.members.iter().find(|member| member.pod_failure().is_some());
            cluster.sim.delete_claim(&pending.expect("one is unschedulable").name);
            if edits_again {
                break;
            }
        }

        cluster.turns(30);
        let on_new_nodes = settings(&mut cluster).matches(&cluster.sim.template.to_string()).count();
        assert_eq!(on_new_nodes, if edits_again { 2 } else { size });
        assert_eq!(cluster.sim.running(), size - usize::from(edits_again));
    }
}

#[test]
fn a_restore_or_its_undoing_waits_for_a_revert_of_failed_settings() {
    let undo = Source::Member { name: "demo-1".to_owned(), has_waited: false };
    let stages = [Stage::Fails(PodFailureKind::Crash), Stage::Waits, Stage::IsKilledOnce(3)];

    for (source, stage) in
        [Source::Archive, undo].iter().flat_map(|source| stages.map(|stage| (source, stage)))
    {
        let mut cluster = settled(3);
        cluster.sim.order(Source::Archive);
        cluster.converge();
        cluster.sim.edit_badly(stage);
        cluster.turns(10);

        cluster.sim.order(source.clone());
        let status = cluster.turns(40);
        assert!(status.restore.as_ref().is_some_and(|text| text.contains("revert the change")), "{status:?}");
        assert!(cluster.sim.has_quorum() && cluster.sim.world().epoch() == 2);

        cluster.sim.template = 0;
        cluster.converge();
        assert!(cluster.sim.ended[1].is_ok());
    }
}

#[test]
fn a_restore_waits_for_a_repair_only_if_that_member_has_a_node() {
    for (kind, waits) in [(PodFailureKind::Crash, true), (PodFailureKind::Schedule, false)] {
        let mut cluster = settled(3);
        cluster.sim.fail("demo-3", kind);
        cluster.sim.edit();
        cluster.sim.flaws.push(Flaw {
            settings: 1,
            stage: Stage::Fails(kind),
            member: Some("demo-3".to_owned()),
        });
        cluster.turns(10);

        cluster.sim.order(Source::Archive);
        assert_eq!(cluster.turns(30).restore.is_some(), waits, "{kind:?}");
    }
}

#[test]
fn a_trial_does_not_hold_the_recovery_from_a_disaster() {
    for source in [Source::Archive, Source::Member { name: "demo-1".to_owned(), has_waited: false }] {
        let mut cluster = settled(3);
        cluster.sim.away.push("demo-2".to_owned());
        cluster.sim.edit();
        cluster.turns(10);

        cluster.sim.lose_volume("demo-3");
        cluster.sim.order(source);
        cluster.converge();
        assert!(cluster.sim.ended[0].is_ok());
    }
}

#[test]
fn an_absent_member_keeps_the_spec_from_no_crashed_one() {
    for (size, crashed, turns) in
        [(3, &["demo-2"][..], 14), (5, &["demo-2"], 5), (5, &["demo-1", "demo-2"], 18)]
    {
        let mut cluster = with_absent_member(size);
        cluster.sim.edit();
        cluster.turns(60);

        crashed.iter().for_each(|name| cluster.sim.kill_for_memory(name, 100));
        cluster.turns(turns);
        assert!(crashed.iter().all(|name| cluster.sim.settings_of(name) == Some(1)), "{size} {crashed:?}");
        assert!(cluster.sim.has_quorum());
    }
}

#[test]
fn a_new_member_with_a_change_keeps_it_from_no_crashed_one() {
    for (from, to) in [(1, 2), (1, 3), (3, 5)] {
        let mut cluster = Sequence::new(Sim::new(from));
        cluster.converge();

        cluster.sim.size = to;
        cluster.sim.edit();
        while cluster.sim.world().current().filter(|member| member.voted).count() == from {
            cluster.turns(1);
        }

        cluster.sim.kill_for_memory("demo-1", 100);
        cluster.turns(14);
        assert_eq!(cluster.sim.settings_of("demo-1"), Some(1), "from {from} to {to}");
    }
}

#[test]
fn the_time_without_a_quorum_does_not_count_against_a_crashed_member() {
    let mut cluster = with_absent_member(3);
    cluster.sim.hang_node("demo-2");
    cluster.sim.edit();
    cluster.turns(20);

    cluster.sim.crash_for("demo-1", 4);
    cluster.turns(20);
    assert_eq!(cluster.sim.settings_of("demo-1"), Some(0));
}

#[test]
fn allow_stop_restarts_a_serving_member_beside_an_absent_one() {
    for size in [3, 5] {
        let mut cluster = with_absent_member(size);
        cluster.sim.edit();
        cluster.turns(20);
        assert_eq!(cluster.sim.settings_of("demo-2"), Some(0));

        cluster.sim.allowed_stops.push("demo-2".to_owned());
        cluster.turns(30);
        assert_eq!(["demo-1", "demo-2"].map(|name| cluster.sim.settings_of(name)), [Some(0), Some(1)]);
        assert!(cluster.sim.has_quorum());
    }
}

#[test]
fn a_node_that_returns_with_an_empty_disk_is_healed_whatever_has_changed() {
    let changes: [fn(&mut Sim); 2] = [|sim| sim.set_image("new"), Sim::edit];

    for (change, size) in changes.into_iter().flat_map(|change| [(change, 3), (change, 5)]) {
        let mut cluster = with_absent_member(size);
        change(&mut cluster.sim);
        cluster.turns(20);

        let name = cluster.sim.away.pop().expect("one is away");
        cluster.sim.empty_disk(&name);
        cluster.converge();
    }
}

#[test]
fn a_change_pauses_after_an_oom_kill_until_the_spec_changes() {
    // The last kill comes after the member's own trial, and during the next one.
    for (size, ready_turns, expected) in [(1, 3, "1"), (3, 1, "010"), (5, 10, "01000"), (3, 20, "011")] {
        let mut cluster = settled(size);
        cluster.sim.edit_badly(Stage::IsKilledOnce(ready_turns));
        cluster.turns(40);

        cluster.restart_operator();
        let status = cluster.turns(60);
        assert_eq!(settings(&mut cluster), expected);
        assert_eq!(
            (status.stalled(), status.condition("Degraded").reason),
            (Some("OutOfMemory"), "OutOfMemory")
        );

        cluster.sim.edit();
        cluster.converge();
    }
}

#[test]
fn allow_stop_repeats_a_trial_after_an_oom_kill() {
    let mut cluster = settled(3);
    cluster.sim.edit();
    cluster.turns(8);
    cluster.sim.kill_for_memory("demo-2", 2);
    assert!(cluster.turns(40).says("annotate pod demo-2 retcd.io/allow-stop=true"));

    cluster.sim.allowed_stops.push("demo-2".to_owned());
    cluster.converge();
}

#[test]
fn a_trial_is_not_repeated_at_the_cost_of_the_quorum() {
    for restarts in [0, 1] {
        let mut cluster = settled(3);
        cluster.sim.edit();
        cluster.turns(8);
        cluster.sim.kill_for_memory("demo-2", 2);
        cluster.turns(10);
        cluster.sim.lose_pod("demo-3");
        cluster.sim.away.push("demo-3".to_owned());
        cluster.turns(30);

        let pod = cluster.sim.pod_of("demo-2");
        cluster.sim.restarts += restarts;
        cluster.sim.allowed_stops.push("demo-2".to_owned());
        cluster.turns(30);
        assert_eq!(cluster.sim.pod_of("demo-2"), pod);
    }
}

/// The deleted pod returns with its earlier settings, and cannot be restarted while another voter is down.
#[test]
fn deleting_the_pod_on_trial_does_not_keep_the_spec_from_a_crashed_voter() {
    let mut cluster = settled(3);
    cluster.sim.edit();
    cluster.turns(8);
    cluster.sim.crash_for("demo-1", 200);
    cluster.sim.lose_pod("demo-2");

    cluster.turns(40);
    assert_eq!(cluster.sim.settings_of("demo-1"), Some(1));
    cluster.converge();
}

#[test]
fn a_restore_waits_for_the_failing_replacement_of_the_member_on_trial() {
    let stages = [Stage::Fails(PodFailureKind::Crash), Stage::Waits, Stage::Ends];

    for (stage, turns) in stages.into_iter().flat_map(|stage| [(stage, 0), (stage, 20)]) {
        let mut cluster = stuck(3, stage);
        cluster.sim.delete_claim("demo-2");
        if turns > 0 {
            cluster.turns(turns);
        }

        cluster.sim.order(Source::Archive);
        assert!(
            cluster.turns(40).restore.is_some_and(|text| text.contains("revert the change")),
            "{stage:?}"
        );
        assert!(cluster.sim.has_quorum() && cluster.sim.world().epoch() == 1);

        cluster.sim.template = 0;
        cluster.converge();
    }
}

#[test]
fn a_restore_waits_until_a_member_has_served_with_the_spec() {
    const CRASH: Stage = Stage::Fails(PodFailureKind::Crash);
    let scale_down_after_trial = || {
        let mut cluster = settled(4);
        cluster.sim.edit_badly(CRASH);
        cluster.turns(20);
        cluster.sim.size = 3;
        cluster
    };
    let replace_member = || {
        let mut cluster = settled(3);
        cluster.sim.lose_volume("demo-1");
        cluster.sim.edit_badly(CRASH);
        cluster
    };
    let edit_only = || {
        let mut cluster = settled(3);
        cluster.sim.edit_badly(CRASH);
        cluster
    };
    let beginnings: [fn() -> Sequence; 3] = [scale_down_after_trial, replace_member, edit_only];

    for (number, begin) in beginnings.into_iter().enumerate() {
        let mut cluster = begin();
        cluster.sim.order(Source::Archive);

        let status = cluster.turns(60);
        assert!(
            status.restore.as_ref().is_some_and(|text| text.contains("revert the change")),
            "{number}: {status:?}"
        );
        assert!(cluster.sim.has_quorum() && cluster.sim.world().epoch() == 1, "{number}");

        cluster.sim.template = 0;
        cluster.converge();
        assert!(cluster.sim.ended[0].is_ok(), "{number}");
    }
}

#[test]
fn a_voter_that_the_quorum_needs_does_not_follow_a_failing_new_member() {
    let stages = [Stage::Fails(PodFailureKind::Crash), Stage::Waits, Stage::Ends];

    for (stage, size) in stages.into_iter().flat_map(|stage| [(stage, 1), (stage, 2)]) {
        let mut cluster = settled(size);
        cluster.sim.size += 1;
        cluster.sim.edit_badly(stage);

        let status = cluster.turns(80);
        assert!(cluster.sim.has_quorum() && status.says("revert the change"), "{stage:?} {size}: {status:?}");

        cluster.sim.template = 0;
        cluster.converge();
    }
}

#[test]
fn a_corrected_image_reaches_a_failing_new_member() {
    let stages = [Stage::Fails(PodFailureKind::Image), Stage::Fails(PodFailureKind::Crash), Stage::Waits];
    let grow: fn(&mut Sim) = |sim| sim.size += 2;
    let replace: fn(&mut Sim) = |sim| sim.delete_claim("demo-2");
    let cases = [(1, grow), (2, grow), (3, grow), (3, replace), (5, replace)];

    for (stage, (size, add_member)) in stages.into_iter().flat_map(|stage| cases.map(|case| (stage, case))) {
        let mut cluster = settled(size);
        cluster.sim.bad_images.insert("mistyped".to_owned(), stage);
        cluster.sim.set_image("mistyped");
        cluster.turns(if size < 3 { 1 } else { 10 });
        add_member(&mut cluster.sim);
        cluster.turns(40);
        assert!(cluster.sim.has_quorum(), "{stage:?} {size}");

        cluster.sim.set_image("corrected");
        cluster.converge();
    }
}

#[test]
fn allow_stop_gives_a_voter_the_spec_beside_a_failing_new_member() {
    for size in [1, 2] {
        let mut cluster = settled(size);
        cluster.sim.class = "none".to_owned();
        cluster.sim.size += 1;
        cluster.turns(20);

        cluster.sim.edit();
        cluster.turns(20);
        assert_eq!(cluster.sim.settings_of("demo-1"), Some(0), "{size}");

        cluster.sim.allowed_stops.push("demo-1".to_owned());
        cluster.turns(20);
        assert_eq!(cluster.sim.settings_of("demo-1"), Some(1), "{size}");
    }
}

#[test]
fn a_restart_passes_a_failing_new_member_only_if_the_quorum_can_spare_a_voter() {
    for size in [1, 2, 3] {
        let mut cluster = settled(size);
        cluster.sim.class = "none".to_owned();
        cluster.sim.size += 1;
        cluster.turns(20);

        let before = cluster.sim.pod_of("demo-1");
        cluster.sim.restarts += 1;
        cluster.turns(40);
        assert_eq!(cluster.sim.pod_of("demo-1") != before, size == 3, "{size}");
    }
}

#[test]
fn an_oom_kill_after_an_edit_that_changes_no_pod_pauses_nothing() {
    for size in [1, 2, 3] {
        let mut cluster = settled(size);
        cluster.sim.has_explicit_default = true;
        cluster.sim.size += 2;
        cluster.converge();
        cluster.turns(20);

        cluster.sim.kill_for_memory(&format!("demo-{}", size + 2), 2);
        assert_eq!(cluster.turns(20).stalled(), None, "{size}");
    }
}

#[test]
fn an_edit_that_changes_no_pod_holds_no_restore() {
    for size in [1, 3, 5] {
        let mut cluster = settled(size);
        let before = pods(&cluster.sim);
        cluster.sim.has_explicit_default = true;
        cluster.turns(20);
        assert_eq!(pods(&cluster.sim), before);

        cluster.sim.order(Source::Archive);
        cluster.converge();
        assert!(cluster.sim.ended[0].is_ok(), "{size}");
    }
}

#[test]
fn an_earlier_oom_kill_does_not_hold_a_revert() {
    let mut cluster = settled(3);
    cluster.sim.kill_for_memory("demo-3", 2);
    cluster.turns(20);
    cluster.sim.edit();
    cluster.turns(8);
    assert_eq!(settings(&mut cluster), "010");

    cluster.sim.template = 0;
    assert_eq!(cluster.turns(20).stalled(), None);
    assert_eq!(settings(&mut cluster), "000");
}

#[test]
fn a_bad_edit_during_an_outage_is_stalled_until_it_is_reverted() {
    for (stage, size) in STAGES.into_iter().flat_map(|stage| [(stage, 3), (stage, 5)]) {
        let mut cluster = in_outage(size, size);
        cluster.sim.edit_badly(stage);

        let status = cluster.turns(70);
        assert!(status.stalled().is_some() && status.says("revert the change"), "{stage:?}: {status:?}");

        cluster.sim.template = 0;
        cluster.converge();
    }
}

#[test]
fn an_upgrade_of_the_operator_restarts_nothing() {
    let releases: [fn(&mut Sim); 2] = [Sim::keep_records_of_0_7, Sim::keep_records_of_0_8];
    let accidents: [fn(&mut Sim); 3] =
        [|_| {}, |sim| sim.crash_for("demo-1", 30), |sim| outgrow_settings(sim, Some("demo-1"))];
    // The earlier operators were already replacing a pod that had ended, and 0.7.0 a member that reported damage.
    let is_at_rest = |stage: &Stage| ![Stage::Ends, Stage::Fails(PodFailureKind::Data)].contains(stage);
    let stages = STAGES.into_iter().filter(is_at_rest).map(Some).chain([None]);

    for (stage, size) in stages.flat_map(|stage| [(stage, 3), (stage, 5)]) {
        for (release, accident) in
            releases.into_iter().flat_map(|release| accidents.map(|one| (release, one)))
        {
            let mut cluster = stage.map_or_else(|| settled(size), |stage| stuck(size, stage));
            accident(&mut cluster.sim);
            release(&mut cluster.sim);
            let before = pods(&cluster.sim);

            let mut upgraded = Sequence::new(cluster.sim);
            assert_eq!(upgraded.turns(45).stalled().is_some(), stage.is_some(), "{stage:?}");
            assert_eq!(pods(&upgraded.sim), before, "{stage:?}");

            upgraded.sim.edit();
            upgraded.converge();
        }
    }
}

#[test]
fn an_upgrade_of_the_operator_restarts_nothing_if_the_change_is_stalled_at_its_second_member() {
    for release in [Sim::keep_records_of_0_7, Sim::keep_records_of_0_8] {
        let mut cluster = settled(5);
        cluster.sim.edit();
        cluster.sim.flaws.push(Flaw { settings: 1, stage: Stage::Waits, member: Some("demo-3".to_owned()) });
        cluster.turns(40);
        release(&mut cluster.sim);
        let before = pods(&cluster.sim);

        let mut upgraded = Sequence::new(cluster.sim);
        upgraded.turns(20);
        upgraded.sim.crash_for("demo-1", 20);
        upgraded.turns(30);
        assert_eq!((settings(&mut upgraded).as_str(), pods(&upgraded.sim)), ("01100", before));
    }
}
