//! Tests single cases of rejected pods, re-created clusters and moved volumes.

use operator::plan::copies::single_member;
use operator::plan::{PodFailureKind, PodState, Source, restore_text};

use super::settle;
use super::world::Sim;
use super::world::admission::{Admission, Policy};
use super::world::nodes::Shortage;
use super::world::sequence::Sequence;

fn settled(size: usize) -> Sequence {
    let mut sim = Sim::new(size);
    settle(&mut sim);

    let mut cluster = Sequence::new(sim);
    cluster.turns(1);
    cluster
}

fn pods(sim: &Sim) -> Vec<u64> {
    (1..=sim.size).map(|number| sim.pod_of(&format!("demo-{number}"))).collect()
}

#[test]
fn rejected_settings_replace_no_pod_even_after_a_crash() {
    for (size, quota, policy, reason) in [
        (3, Some(6), None, "QuotaExceeded"),
        (1, None, Some(Policy::Settings(1)), "Rejected"),
        (2, None, Some(Policy::Pods), "Rejected"),
    ] {
        let mut cluster = settled(size);
        let before = pods(&cluster.sim);
        cluster.sim.template = 1;
        cluster.sim.admission = Admission { quota, large: vec![1], policy };
        cluster.turns(10);

        cluster.sim.crash("demo-1");
        for _ in 0..20 {
            assert_eq!(cluster.turns(1).stalled(), Some(reason));
        }
        assert_eq!(pods(&cluster.sim), before);

        cluster.sim.admission = Admission::default();
        cluster.converge();
    }
}

/// The refused deletion used to precede every other step, so that no member got a new pod or a replacement.
#[test]
fn a_pvc_that_must_not_be_deleted_holds_up_nothing_else() {
    for (size, wanted) in [(5, 3), (4, 3), (3, 3)] {
        let mut cluster = settled(size);
        cluster.sim.admission.policy = Some(Policy::VolumeDeletions);
        cluster.sim.size = wanted;
        if size == wanted {
            cluster.sim.empty_disk("demo-3");
        }
        cluster.turns(40);

        cluster.sim.lose_pod("demo-1");
        assert!(cluster.turns(10).says("denied by a policy"));
        assert!(cluster.sim.has_quorum());
        assert_eq!(cluster.sim.running(), wanted);

        cluster.sim.size = 0;
        cluster.turns(15);
        assert_eq!(cluster.sim.running(), 0);

        cluster.sim.size = wanted;
        cluster.sim.admission.policy = None;
        cluster.turns(20);
        assert!(cluster.sim.is_as_wanted());
        assert_eq!(cluster.sim.volumes.len(), wanted);
    }
}

#[test]
fn a_step_that_keeps_failing_keeps_no_member_from_getting_a_pod() {
    for policy in [Policy::MemberDeletions, Policy::PodDeletions] {
        let mut cluster = settled(5);
        cluster.sim.admission.policy = Some(policy);
        cluster.sim.size = 3;
        cluster.turns(40);

        for name in ["demo-1", "demo-2", "demo-3"] {
            cluster.sim.lose_pod(name);
            assert!(cluster.turns(10).says("denied by a policy"), "{policy:?}");
            assert!(cluster.sim.has_quorum() && cluster.sim.running() >= 3, "{policy:?}");
        }

        cluster.sim.admission.policy = None;
        cluster.turns(30);
        assert!(cluster.sim.is_as_wanted(), "{policy:?}");
    }
}

#[test]
fn a_step_that_keeps_failing_does_not_keep_an_evicted_pod_from_being_replaced() {
    let mut cluster = settled(5);
    cluster.sim.admission.policy = Some(Policy::MemberDeletions);
    cluster.sim.size = 3;
    cluster.turns(40);

    let running = cluster.sim.running();
    cluster.sim.end_pod("demo-1", true);
    cluster.turns(10);
    assert_eq!(cluster.sim.running(), running);
}

#[test]
fn settings_that_fit_on_no_node_cost_one_member_even_after_a_crash() {
    for (size, room, crashed) in [(3, 0, &["demo-1"][..]), (3, 1, &["demo-1"]), (5, 0, &["demo-1", "demo-5"])]
    {
        let mut cluster = settled(size);
        cluster.sim.template = 1;
        cluster.sim.shortage = Some(Shortage { settings: 1, room });
        cluster.turns(20);
        let before = pods(&cluster.sim);

        crashed.iter().for_each(|name| cluster.sim.crash(name));
        cluster.turns(20);
        assert_eq!(pods(&cluster.sim), before);
        assert_eq!(cluster.sim.running(), size - 1);

        cluster.sim.end_shortage();
        cluster.converge();
    }
}

#[test]
fn a_correction_that_does_not_fit_either_costs_no_second_member() {
    let mut cluster = settled(3);
    cluster.sim.template = 1;
    cluster.sim.shortage = Some(Shortage { settings: 1, room: 0 });
    cluster.turns(20);
    cluster.sim.fail("demo-3", PodFailureKind::Memory);
    cluster.turns(20);
    let others = ["demo-1", "demo-3"].map(|name| cluster.sim.pod_of(name));

    cluster.sim.template = 2;
    cluster.sim.shortage = Some(Shortage { settings: 2, room: 0 });
    cluster.turns(20);

    assert_eq!(["demo-1", "demo-3"].map(|name| cluster.sim.pod_of(name)), others);
}

#[test]
fn new_settings_reach_a_crashing_member_while_the_node_of_another_is_lost() {
    let mut cluster = settled(3);
    cluster
        .sim
        .unplace("demo-1", "1 node(s) had untolerated taint, 2 node(s) had volume node affinity conflict");
    cluster.sim.away = vec!["demo-1".to_owned()];
    cluster.sim.fail("demo-3", PodFailureKind::Memory);
    cluster.turns(10);

    cluster.sim.template = 1;
    cluster.turns(10);
    assert!(cluster.sim.has_quorum());
}

#[test]
fn nodes_that_take_no_new_pod_cost_one_member_even_after_a_crash() {
    for verdict in [
        "3 node(s) were unschedulable",
        "1 node(s) had untolerated taint, 2 node(s) had volume node affinity conflict",
    ] {
        let mut cluster = settled(3);
        cluster.sim.template = 1;
        cluster.turns(3);
        cluster.sim.unplace("demo-2", verdict);
        let before = pods(&cluster.sim);

        cluster.sim.crash_for("demo-1", 15);
        assert!(cluster.turns(10).says("keeps its earlier settings"));
        cluster.turns(20);
        assert_eq!(pods(&cluster.sim), before);
        assert!(cluster.sim.has_quorum());
    }
}

#[test]
fn a_quota_that_the_old_pods_fill_holds_no_restart() {
    let mut cluster = settled(3);
    cluster.sim.template = 1;
    cluster.sim.admission.quota = Some(6);

    for _ in 0..60 {
        assert_eq!(cluster.turns(1).stalled(), None);
    }
    assert!(cluster.sim.is_as_wanted());
}

#[test]
fn a_rejection_that_no_dry_run_shows_costs_one_restart() {
    for size in [1, 3, 5] {
        let mut cluster = settled(size);
        let before = pods(&cluster.sim);
        cluster.sim.template = 1;
        cluster.sim.admission.policy = Some(Policy::SettingsUnlessDryRun(1));
        cluster.turns(10);
        let after = pods(&cluster.sim);
        assert_eq!(after.iter().filter(|pod| !before.contains(pod)).count(), 1);

        cluster.restart_operator();
        cluster.sim.crash("demo-1");
        assert_eq!(cluster.turns(30).stalled(), Some("Rejected"));
        assert_eq!(pods(&cluster.sim), after);

        cluster.sim.edit();
        cluster.converge();
    }
}

#[test]
fn a_change_resumes_once_the_quota_that_rejected_its_pod_is_raised() {
    let mut cluster = settled(3);
    cluster.sim.edit();
    while cluster.sim.settings_of("demo-2").is_some() {
        cluster.turns(1);
    }

    cluster.sim.admission = Admission { quota: Some(6), large: vec![1], policy: None };
    assert!(cluster.turns(20).says("demo-2 has its last working settings"));

    cluster.sim.admission.quota = None;
    cluster.converge();
}

#[test]
fn a_lost_pod_returns_after_another_member_has_taken_the_rest_of_the_quota() {
    let mut cluster = settled(3);
    cluster.sim.template = 1;
    cluster.sim.admission = Admission { quota: Some(7), large: vec![1], policy: None };
    cluster.turns(20);

    for name in ["demo-1", "demo-2", "demo-3"] {
        cluster.sim.lose_pod(name);
        assert_eq!(cluster.turns(16).stalled(), Some("QuotaExceeded"));
        assert_eq!(cluster.sim.running(), 3);
    }
}

#[test]
fn undoing_a_restore_waits_until_its_pod_is_accepted() {
    let mut cluster = settled(3);
    cluster.sim.order(Source::Archive);
    settle(&mut cluster.sim);

    cluster.sim.admission.policy = Some(Policy::Pods);
    cluster.sim.order_member("demo-1");
    assert_eq!(cluster.turns(30).stalled(), Some("Rejected"));
    assert_eq!(cluster.sim.running(), 3);
}

#[test]
fn a_re_created_cluster_is_never_stalled() {
    for (size, restores) in [(1, 0), (5, 0), (3, 2)] {
        let mut cluster = settled(size);
        for _ in 0..restores {
            cluster.sim.order(Source::Archive);
            settle(&mut cluster.sim);
        }

        cluster.sim.make_again();
        for _ in 0..30 {
            assert_eq!(cluster.turns(1).stalled(), None);
        }
        assert!(cluster.sim.is_as_wanted());
    }
}

#[test]
fn copied_volumes_run_only_after_a_promotion_or_a_restore() {
    let promotion = Source::Member { name: "demo-1".to_owned(), has_waited: false };
    for (size, source) in [(1, promotion.clone()), (3, promotion), (5, Source::Archive)] {
        let mut cluster = settled(size);
        match size {
            1 => cluster.sim.copy_volumes(),
            _ => cluster.sim.move_volumes(),
        }
        assert_eq!(cluster.turns(30).stalled(), Some("OtherNamespace"));
        assert_eq!(cluster.sim.running(), 0);

        cluster.sim.order(source);
        cluster.turns(100);
        assert!(cluster.sim.is_as_wanted());
    }
}

#[test]
fn a_promotion_that_cannot_give_a_copy_a_new_identity_fails() {
    let mut cluster = settled(3);
    cluster.sim.move_volumes();
    cluster.sim.raise_failure = Some(PodFailureKind::DiskFull);
    cluster.sim.order_member("demo-2");

    assert_eq!(cluster.turns(60).stalled(), Some("OtherNamespace"));
    assert!(cluster.sim.ended[0].is_err() && cluster.sim.running() == 0);
}

#[test]
fn a_moved_single_member_serves_and_is_guarded_once_it_has_grown() {
    let mut cluster = settled(1);
    cluster.sim.move_volumes();
    cluster.sim.size = 3;

    assert_eq!(cluster.turns(60).condition("Degraded").reason, "Healthy");
    assert!(cluster.sim.is_as_wanted());

    cluster.sim.move_volumes();
    assert_eq!(cluster.turns(30).stalled(), Some("OtherNamespace"));
    assert_eq!(cluster.sim.running(), 0);
}

#[test]
fn only_a_member_that_is_known_to_stay_single_can_be_moved() {
    for (size, wanted, is_movable) in
        [(1, 1, true), (1, 0, true), (1, 3, false), (2, 1, false), (3, 3, false)]
    {
        let mut world = settled(size).sim.world();
        world.wanted.size = wanted;
        assert_eq!(single_member(&world).is_some(), is_movable, "from {size} to {wanted}");

        world.roster = None;
        assert!(single_member(&world).is_none());
    }
}

#[test]
fn a_member_with_an_edited_peer_url_is_not_removed() {
    for size in [1, 3] {
        let mut cluster = settled(size);
        cluster.sim.edited_urls.push(cluster.sim.id_of("demo-1"));

        assert_eq!(cluster.turns(20).condition("Degraded").reason, "Healthy");
        assert_eq!(cluster.sim.volumes.len(), size);
    }
}

#[test]
fn a_restore_on_sound_nodes_names_no_taint_and_gives_its_hint_once() {
    let mut cluster = settled(3);
    cluster.sim.order(Source::Archive);

    for _ in 0..60 {
        let status = cluster.turns(1);
        assert!(status.condition("Progressing").message.matches("To undo").count() <= 1, "{status:?}");

        let mut world = cluster.sim.world();
        for pod in world.members.iter_mut().filter_map(|member| member.pod.as_mut()) {
            pod.state = PodState::Leaving { stuck: false };
        }
        assert!(!restore_text(&world).contains("taint"));
    }
}
