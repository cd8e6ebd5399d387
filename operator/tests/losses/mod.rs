//! Tests single cases in which data or access could differ from what the user has declared.

use operator::plan::{Source, Step};

use super::recovery::placed;
use super::settle;
use super::world::Sim;
use super::world::sequence::Sequence;

fn promotion(name: &str) -> Source {
    Source::Member { name: name.to_owned(), has_waited: false }
}

#[test]
fn scaling_to_fewer_than_three_keeps_every_volume_until_the_user_deletes_it() {
    for (nodes, size) in [("ab", 1), ("abc", 2), ("abc", 1), ("abcde", 1)] {
        let mut cluster = placed(nodes);
        cluster.sim.size = size;
        cluster.converge();
        assert_eq!((cluster.sim.running(), cluster.sim.volumes.len()), (size, nodes.len()));

        // The kept members neither start nor count as voters.
        cluster.sim.make_again();
        cluster.converge();
        cluster.sim.size = 3;
        cluster.converge();
        assert_eq!((cluster.sim.running(), cluster.sim.volumes.len()), (3, 3 + nodes.len() - size));
        assert!(!cluster.turns(20).condition("Degraded").holds);

        cluster.sim.world().left().for_each(|member| cluster.sim.delete_claim(&member.name));
        cluster.turns(20);
        assert_eq!((cluster.sim.records.len(), cluster.sim.volumes.len()), (3, 3));
    }
}

#[test]
fn a_kept_volume_can_be_promoted_whatever_has_become_of_the_last_member() {
    let fates: [fn(&mut Sim); 3] = [
        |_| {},
        |sim| sim.lose_volume("demo-1"),
        |sim| {
            sim.lose_volume("demo-1");
            sim.make_again();
        },
    ];

    for fate in fates {
        let mut cluster = placed("abc");
        let kept = cluster.sim.id_of("demo-2");
        cluster.sim.size = 1;
        cluster.converge();

        fate(&mut cluster.sim);
        cluster.turns(20);
        cluster.sim.order(promotion("demo-2"));
        cluster.converge();

        assert_eq!(cluster.sim.selected_pods(), ["demo-2"]);
        assert_eq!(cluster.sim.id_of("demo-2"), kept);
    }
}

#[test]
fn the_service_selects_no_member_while_its_accounts_cannot_be_applied() {
    for (nodes, source) in [("a", Source::Archive), ("abc", Source::Archive), ("abc", promotion("demo-1"))] {
        let mut cluster = placed(nodes);
        cluster.sim.order(Source::Archive);
        cluster.converge();

        cluster.sim.has_auth = true;
        cluster.sim.refuses_accounts = true;
        cluster.sim.order(source);
        let status = cluster.turns(60);
        assert!(cluster.sim.has_quorum() && cluster.sim.selected_pods().is_empty());
        assert!(!status.condition("Available").holds && status.restore.is_some(), "{status:?}");

        cluster.sim.refuses_accounts = false;
        cluster.converge();
        assert_eq!(cluster.sim.selected_pods().len(), nodes.len());
    }
}

#[test]
fn a_user_can_admit_clients_without_the_accounts() {
    let mut sim = placed("abc").sim;
    sim.has_auth = true;
    sim.order(Source::Archive);
    (0..60).for_each(|_| sim.turn());
    assert!(sim.selected_pods().is_empty());

    sim.take(&Step::MarkVoter { name: "demo-4".to_owned() });
    settle(&mut sim);
    assert!(sim.ended[0].is_ok());
}

#[test]
fn a_restore_of_an_earlier_cluster_runs_only_if_the_quorum_cannot_return() {
    for (source, size, is_lost) in [
        (Source::Archive, 3, false),
        (Source::Archive, 0, false),
        (promotion("demo-1"), 3, false),
        (Source::Archive, 3, true),
    ] {
        let mut cluster = placed("abc");
        cluster.sim.order(Source::Archive);
        cluster.converge();
        cluster.sim.make_again();
        cluster.converge();

        cluster.sim.size = size;
        if is_lost {
            ["demo-4", "demo-5"].into_iter().for_each(|name| cluster.sim.lose_volume(name));
        }
        cluster.turns(10);
        cluster.sim.replay_order(source);
        cluster.turns(10);
        cluster.sim.size = 3;
        cluster.converge();

        assert_eq!(cluster.sim.world().epoch(), if is_lost { 3 } else { 2 });
    }
}

#[test]
fn a_restore_without_a_target_fails_if_a_quorum_has_come_and_gone_unseen() {
    for steps in 1..=5 {
        let mut sim = placed("abb").sim;
        sim.power_off("b");
        sim.lacks_restore_target = true;
        sim.order(Source::Archive);
        (1..steps).for_each(|_| sim.turn());

        sim.power_on("b");
        (0..3).for_each(|_| sim.tick());
        sim.power_off("b");
        (0..20).for_each(|_| sim.turn());

        assert!(sim.ended[0].is_err(), "{steps}");
        assert_eq!((sim.world().epoch(), sim.volumes.len()), (1, 3));
    }
}

#[test]
fn a_leader_that_fails_before_the_old_members_stop_is_not_named_for_the_undo() {
    for (nodes, leader) in [("abc", "demo-1"), ("abc", "demo-3"), ("abcde", "demo-2")] {
        let mut cluster = placed(nodes);
        cluster.sim.take(&Step::MoveLeader { to: cluster.sim.id_of(leader), name: leader.to_owned() });
        cluster.sim.order(Source::Archive);
        let has_switched = (0..100).any(|_| {
            cluster.sim.turn();
            cluster.sim.world().epoch() == 2
        });
        assert!(has_switched);

        cluster.sim.lose_pod(leader);
        (0..3).for_each(|_| cluster.sim.tick());
        cluster.converge();

        let world = cluster.sim.world();
        let named = Vec::from_iter(world.left().filter(|member| member.is_last_leader));
        assert!(named.len() == 1 && named[0].name != leader, "{named:?}");
    }
}

#[test]
fn a_moved_single_member_with_an_archive_starts_only_after_a_promotion() {
    for size in [1, 3] {
        let mut sim = Sim::new(1);
        sim.has_backup = true;
        let mut cluster = Sequence::new(sim);
        cluster.converge();

        cluster.sim.move_volumes();
        cluster.sim.size = size;
        cluster.turns(30);
        assert_eq!(cluster.sim.running(), 0);

        cluster.sim.order(promotion("demo-1"));
        cluster.converge();
    }
}
