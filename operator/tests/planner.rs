//! Tests the planner in a simulation with faults. Whatever happens between two steps, the cluster must reach its
//! desired state, the planner must never cost it the quorum, and the last volume with acknowledged writes must never be
//! deleted.
//!
//! Each step is one write and the planner has no memory, so every turn also simulates an operator restart. In addition,
//! steps fail, a second operator's steps arrive late, pods and volumes are lost, and users change the spec.

mod losses;
mod neighbours;
mod recovery;
mod rollout;
mod safety;
mod trial;
mod world;

use std::collections::HashSet;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use operator::api::Program;
use operator::plan::{Next, PodFailureKind, RolloutSlots, Run, Source, Step, Why, next};
use world::scramble::scramble;
use world::{Random, Sim};

/// The number of turns within which the cluster must reach its desired state.
const MAX_TURNS: usize = 600;

fn settle(sim: &mut Sim) {
    for _ in 0..MAX_TURNS {
        sim.tick();
        match sim.plan() {
            Next::Do(step, _) => sim.take(&step),
            Next::Settled if sim.is_as_wanted() => return,
            Next::Wait(_) if sim.size == 0 && sim.is_as_wanted() => return,
            _ => {}
        }
    }
    panic!("it does not come to an end: {:?}\n{sim:#?}", sim.plan());
}

/// A violated invariant would block the cluster. In tests it panics.
#[test]
fn no_observed_state_fails_an_assertion_of_the_planner() {
    let changes: [fn(&mut Sim); 5] = [
        |sim| sim.size = 3,
        |sim| sim.lose_volume("demo-2"),
        |sim| sim.order(Source::Archive),
        |sim| sim.order_member("demo-1"),
        |sim| sim.size = 1,
    ];
    let mut random = Random(1);
    let mut sim = Sim::new(1);
    let mut steps = HashSet::new();

    for change in changes {
        settle(&mut sim);
        change(&mut sim);

        for _ in 0..30 {
            sim.turn();
            let observed = sim.world();

            for _ in 0..20 {
                let mut world = observed.clone();
                for _ in 0..8 {
                    scramble(&mut world, &mut random);
                    if let Next::Do(step, _) = next(&world) {
                        steps.insert(discriminant(&step));
                    }
                }
            }
        }
    }

    let asserted = [
        Step::CreatePod { name: String::new(), run: Run::Member, voter: true, as_before: true },
        Step::DeleteVolume { name: String::new(), uid: String::new() },
        Step::RemoveMember { name: String::new(), id: 0 },
        Step::Promote { name: String::new(), id: 0 },
    ];
    for step in asserted {
        assert!(steps.contains(&discriminant(&step)), "no state has led to {step:?}");
    }
}

#[test]
fn a_cluster_begins_grows_and_shrinks() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    for size in [5, 3, 1, 2, 4, 1, 0, 3] {
        sim.size = size;
        settle(&mut sim);
        assert_eq!(sim.condition("Progressing").0, if size == 0 { "Hibernated" } else { "Settled" });
        assert_eq!(sim.condition("Degraded").0, "Healthy");
    }
    assert!(sim.written > 0);
}

#[test]
fn a_lost_volume_is_replaced_and_a_lost_pod_comes_back() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    let before = sim.id_of("demo-2");
    sim.lose_pod("demo-2");
    settle(&mut sim);
    assert_eq!(sim.id_of("demo-2"), before, "the same member");
    sim.lose_volume("demo-2");
    settle(&mut sim);
    assert_ne!(sim.id_of("demo-2"), before, "another member");
}

#[test]
fn deleted_records_are_recreated() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    let before = sim.id_of("demo-1");
    sim.records.clear();
    settle(&mut sim);
    assert_eq!(sim.id_of("demo-1"), before);
}

#[test]
fn releases_go_one_by_one_up_and_down_and_from_program_to_program() {
    let mut sim = Sim::new(3);
    sim.release(Program::Etcd, "3.5.30");
    settle(&mut sim);
    for (program, version) in [
        (Program::Etcd, "3.7.1"),
        (Program::Retcd, "3.7.1"),
        (Program::Etcd, "3.5.30"),
        (Program::Retcd, "3.7"),
        (Program::Retcd, "3.5"),
        (Program::Etcd, "3.6.14"),
    ] {
        sim.release(program, version);
        settle(&mut sim);
    }
    assert_eq!(sim.refused, 0);
}

#[test]
fn no_release_is_skipped_because_a_pod_does_not_run() {
    for kind in
        [PodFailureKind::Schedule, PodFailureKind::Memory, PodFailureKind::Image, PodFailureKind::Crash]
    {
        let mut sim = Sim::new(1);
        sim.release(Program::Etcd, "3.5.30");
        settle(&mut sim);
        sim.bad_release = Some((6, kind));
        sim.release(Program::Etcd, "3.7.1");
        wait(&mut sim);
        assert!(!sim.has_quorum());
        sim.bad_release = None;
        sim.template += 1;
        settle(&mut sim);
    }
}

#[test]
fn a_failing_release_is_rolled_back_without_a_quorum() {
    let mut sim = Sim::new(3);
    sim.release(Program::Etcd, "3.6.14");
    settle(&mut sim);
    sim.bad_release = Some((7, PodFailureKind::Image));
    sim.release(Program::Etcd, "3.7.1");
    wait(&mut sim);
    let name = sim.ready().expect("two serve");
    sim.away = vec![name.clone()];
    sim.lose_pod(&name);
    wait(&mut sim);
    assert!(!sim.has_quorum());
    sim.release(Program::Etcd, "3.6.14");
    wait(&mut sim);
    assert!(sim.has_quorum());
}

#[test]
fn a_pod_that_exits_immediately_is_replaced_after_a_delay() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    let before = sim.pod_of("demo-2");
    sim.end_pod("demo-2", false);
    wait(&mut sim);
    assert_eq!(sim.pod_of("demo-2"), before);
    assert_eq!(sim.condition("Degraded").0, "Unschedulable");
    sim.end_pod("demo-2", true);
    settle(&mut sim);
}

/// The scheduler reports on all nodes. That some cannot reach a disk does not mean that the disk is lost.
#[test]
fn deleting_the_pvc_is_not_advised_for_a_full_node() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    let conflict = "2 node(s) had volume node affinity conflict";
    for (others, deletes) in [
        ("1 Insufficient cpu", false),
        ("1 node(s) were unschedulable", false),
        ("1 node(s) had untolerated taint {node.kubernetes.io/unreachable: }", true),
    ] {
        sim.unplace("demo-2", &format!("0/3 nodes are available: {others}, {conflict}."));
        let (reason, message) = sim.condition("Degraded");
        assert_eq!((reason, message.contains("delete the PVC")), ("Unschedulable", deletes), "{message}");
    }
}

#[test]
fn an_image_that_does_not_exist_stops_one_member_until_it_is_corrected() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.bad_template = Some(sim.template + 1);
    sim.template += 1;
    for _ in 0..50 {
        sim.turn();
    }
    assert_eq!(sim.running(), 2, "the others keep running");
    assert_eq!(sim.condition("Available").0, "Serving");
    let (reason, message) = sim.condition("Degraded");
    assert_eq!(reason, "ImageMissing");
    assert!(message.contains("no such image. Next: correct spec.image"), "{message}");
    // Another member that restarts meanwhile must not get the broken image.
    sim.restart("demo-3");
    wait(&mut sim);
    assert_eq!(sim.running(), 2);
    sim.template += 1;
    settle(&mut sim);
}

/// Otherwise a node drain would cost the quorum, because the evicted member would get the missing image.
#[test]
fn a_lost_pod_gets_the_previous_settings_while_new_ones_fail() {
    for kind in [PodFailureKind::Image, PodFailureKind::Config, PodFailureKind::Crash] {
        let mut sim = Sim::new(3);
        sim.release(Program::Etcd, "3.6.14");
        settle(&mut sim);
        sim.bad_release = Some((7, kind));
        sim.release(Program::Etcd, "3.7.1");
        wait(&mut sim);
        for _ in 0..4 {
            let name = sim.ready().expect("two serve");
            sim.lose_pod(&name);
            wait(&mut sim);
            assert!(sim.has_quorum() && sim.running() == 2);
        }
        (sim.bad_release, sim.template) = (None, 1);
        settle(&mut sim);
    }
}

#[test]
fn an_unbound_pvc_is_recreated_with_the_corrected_class() {
    for size in [0, 1] {
        let mut sim = Sim::new(size);
        settle(&mut sim);
        (sim.class, sim.size) = ("fsat".to_owned(), 3);
        wait(&mut sim);
        let (reason, message) = sim.condition("Degraded");
        assert!(reason == "Unschedulable" && message.contains("correct storage.className"), "{message}");
        // Some users delete the cluster and create it again.
        if size == 0 {
            sim.make_again();
        }
        sim.class = "fast".to_owned();
        settle(&mut sim);
        assert_eq!(sim.volumes.len(), 3);
    }
}

#[test]
fn the_bootstrap_pod_is_replaced_before_clients_use_it() {
    for size in [1, 2, 3] {
        let mut sim = Sim::new(size);
        while sim.condition("Available").0 != "Serving" {
            sim.turn();
        }
        let before = sim.pod_of("demo-1");
        settle(&mut sim);
        assert_eq!(sim.pod_of("demo-1"), before);
        assert!(sim.are_all_started_by_nodes());
    }
}

/// Replacing these pods interrupts a small cluster, and an operator upgrade would do that to all of them.
#[test]
fn small_clusters_keep_the_pods_that_they_have() {
    for size in [1, 2] {
        let mut sim = Sim::new(size);
        settle(&mut sim);
        sim.age_pods();
        let before = sim.pod_of("demo-1");
        assert_eq!(sim.plan(), Next::Settled);
        wait(&mut sim);
        assert_eq!(sim.pod_of("demo-1"), before);
    }
}

#[test]
fn a_member_that_does_not_get_ready_takes_corrected_settings() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.slow_template = Some(sim.template + 1);
    sim.template += 1;
    wait(&mut sim);
    assert_eq!(sim.condition("Available").1, "2 of 3 members are serving");
    sim.template += 1;
    settle(&mut sim);
}

#[test]
fn a_claim_and_its_pod_that_are_deleted_one_after_the_other_are_replaced() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.delete_claim("demo-3");
    for _ in 0..3 {
        sim.turn();
    }
    sim.lose_pod("demo-3");
    settle(&mut sim);
}

#[test]
fn a_stuck_pvc_does_not_block_new_members() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.delete_claim("demo-3");
    sim.hangs = true;
    sim.lose_pod("demo-3");
    for _ in 0..MAX_TURNS {
        sim.turn();
    }
    assert_eq!((sim.running(), sim.condition("Available").1.as_str()), (3, "3 of 3 members are serving"));
}

#[test]
fn waiting_restores_fail_when_another_completes() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.away = vec!["demo-1".to_owned(), "demo-3".to_owned()];
    sim.lose_pod("demo-1");
    sim.lose_pod("demo-3");
    sim.order_member("demo-2");
    sim.order_member("demo-3");
    settle(&mut sim);
    let outcomes: Vec<_> = sim.ended.iter().map(Result::is_ok).collect();
    assert_eq!(outcomes, [false, true], "{:?}", sim.ended);
}

#[test]
fn the_next_choice_does_not_wait_for_the_node_of_the_first() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.away = vec!["demo-1".to_owned(), "demo-2".to_owned()];
    sim.deaf = vec!["demo-2".to_owned()];
    sim.lose_pod("demo-1");
    sim.hang_node("demo-2");
    sim.order_member("demo-2");
    wait(&mut sim);
    sim.order_member("demo-3");
    for _ in 0..MAX_TURNS {
        sim.turn();
    }
    assert_eq!((sim.running(), ended(&sim)), (3, ""));
}

#[test]
fn a_failing_promotion_is_superseded_by_the_next() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.away = vec!["demo-1".to_owned(), "demo-3".to_owned()];
    sim.lose_pod("demo-1");
    sim.lose_pod("demo-3");
    sim.order_member("demo-1");
    for _ in 0..MAX_TURNS {
        sim.turn();
    }
    assert!(!sim.has_quorum());
    sim.order_member("demo-2");
    settle(&mut sim);
    assert_eq!((sim.running(), ended(&sim)), (3, ""));
}

#[test]
fn an_archive_that_cannot_be_read_for_long_is_no_surprise_later() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.archive_works = false;
    sim.order(Source::Archive);
    wait(&mut sim);
    sim.age_orders();
    settle(&mut sim);
    assert!(ended(&sim).contains("for an hour"), "{}", ended(&sim));
    assert_eq!(sim.volumes.len(), 3);
}

/// Lets time pass in which nothing should happen.
fn wait(sim: &mut Sim) {
    for _ in 0..50 {
        sim.turn();
    }
}

fn ended(sim: &Sim) -> &str {
    match sim.ended.last().expect("an EtcdRestore has ended") {
        Ok(_) => "",
        Err(text) => text,
    }
}

#[test]
fn after_a_loss_of_quorum_the_operator_waits_for_the_user() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    for name in ["demo-1", "demo-3"] {
        sim.lose_volume(name);
    }
    wait(&mut sim);
    assert!(sim.volumes.contains_key("demo-2"));
    assert!(!sim.has_quorum());
    let (reason, message) = sim.condition("Available");
    assert_eq!(reason, "QuorumLost");
    assert!(message.contains("Remaining: demo-2 revision ") && message.contains("promote"), "{message}");
    sim.order_member("demo-2");
    settle(&mut sim);
    assert_eq!((sim.running(), ended(&sim)), (3, ""));
}

#[test]
fn a_member_is_not_promoted_while_the_quorum_may_return() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    let before = sim.id_of("demo-1");
    sim.order_member("demo-2");
    settle(&mut sim);
    assert!(ended(&sim).contains("has a quorum"), "{}", ended(&sim));
    // A refused restore stays refused at the next loss of quorum.
    sim.size = 0;
    settle(&mut sim);
    sim.size = 3;
    settle(&mut sim);
    assert_eq!(sim.id_of("demo-1"), before);
    // A restore that is created while the cluster is stopped waits for it to start.
    sim.size = 0;
    settle(&mut sim);
    sim.order_member("demo-2");
    wait(&mut sim);
    sim.size = 3;
    settle(&mut sim);
    assert!(ended(&sim).contains("has a quorum"), "{}", ended(&sim));
    assert_eq!(sim.id_of("demo-1"), before);
}

#[test]
fn a_restore_takes_the_old_members_away_when_the_data_are_there_and_keeps_their_volumes() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    let before = sim.id_of("demo-1");
    sim.archive_works = false;
    sim.order(Source::Archive);
    for _ in 0..50 {
        sim.turn();
        assert!(sim.has_quorum(), "the old members keep serving");
    }
    sim.archive_works = true;
    settle(&mut sim);
    assert_eq!((sim.running(), sim.volumes.len(), ended(&sim)), (3, 6, ""));
    let (_, message) = sim.condition("Progressing");
    assert!(message.contains("demo-1, demo-2, demo-3 hold data from before"), "{message}");
    // The user requests another restore before the first has had any effect.
    sim.archive_works = false;
    sim.order(Source::Archive);
    wait(&mut sim);
    sim.cancel();
    settle(&mut sim);
    assert_eq!(sim.volumes.len(), 6);
    // The restore was a mistake: return to the previous data.
    sim.order_member("demo-1");
    settle(&mut sim);
    assert_eq!((sim.id_of("demo-1"), ended(&sim)), (before, ""));
    for name in ["demo-2", "demo-3", "demo-4"] {
        sim.lose_volume(name);
    }
    settle(&mut sim);
    assert!(!sim.records.contains_key("demo-4"), "the record is deleted with its PVC");
}

#[test]
fn an_ordinary_restore_or_its_undoing_is_not_reported_as_a_loss_of_quorum() {
    for size in [1, 3, 5] {
        let mut sim = Sim::new(size);
        settle(&mut sim);
        let undo = Source::Member { name: "demo-1".to_owned(), has_waited: false };
        for (source, expected) in [(Source::Archive, "Restoring"), (undo, "Recovering")] {
            sim.order(source);
            let mut reasons = std::collections::BTreeSet::new();
            for _ in 0..MAX_TURNS {
                sim.turn();
                let (reason, message) = sim.condition("Available");
                assert!(!message.contains("promote"), "{reason}: {message}");
                reasons.insert(reason);
            }
            assert!(sim.is_as_wanted());
            assert_eq!(Vec::from_iter(reasons), [expected, "Serving"]);
        }
    }
}

#[test]
fn a_restore_continues_when_its_settings_are_corrected() {
    let mut sim = Sim::new(1);
    settle(&mut sim);
    sim.archive_works = false;
    sim.order(Source::Archive);
    wait(&mut sim);
    let before = sim.pod_of("demo-2");
    sim.filler += 1;
    wait(&mut sim);
    assert_ne!(sim.pod_of("demo-2"), before);
    sim.archive_works = true;
    settle(&mut sim);
}

#[test]
fn a_new_cluster_waits_for_old_members_that_could_form_a_quorum() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.deaf = vec!["demo-1".to_owned(), "demo-3".to_owned()];
    sim.order(Source::Archive);
    wait(&mut sim);
    assert!(sim.has_quorum(), "only the two on unreachable nodes keep serving");
    assert_eq!(sim.condition("Degraded").0, "NodeLost");
    sim.mend_nodes();
    settle(&mut sim);
    // An older member is not promoted while the restored members may still be running.
    sim.deaf = vec!["demo-5".to_owned(), "demo-6".to_owned()];
    sim.order_member("demo-1");
    wait(&mut sim);
    sim.mend_nodes();
    settle(&mut sim);
    sim.order_member("demo-5");
    settle(&mut sim);
    // A single member cannot acknowledge writes.
    sim.deaf = vec!["demo-5".to_owned()];
    sim.order(Source::Archive);
    for _ in 0..MAX_TURNS {
        sim.turn();
    }
    assert_eq!((sim.running(), ended(&sim)), (3, ""));
}

#[test]
fn volumes_outlive_their_cluster() {
    let mut sim = Sim::new(3);
    sim.release(Program::Etcd, "3.5.30");
    settle(&mut sim);
    let before = sim.id_of("demo-2");
    sim.make_again();
    // None of this may bootstrap an empty cluster or skip a version.
    sim.restore = true;
    sim.release(Program::Retcd, "3.7");
    settle(&mut sim);
    assert_eq!(sim.id_of("demo-2"), before);
    // Members from before a restore are still recognized.
    sim.order(Source::Archive);
    settle(&mut sim);
    let now = sim.id_of("demo-5");
    sim.make_again();
    settle(&mut sim);
    assert_eq!((sim.id_of("demo-5"), sim.volumes.len()), (now, 6));
}

#[test]
fn claims_that_are_deleted_at_once_cost_no_copy() {
    for size in [1, 3, 5] {
        let mut sim = Sim::new(size);
        settle(&mut sim);
        for name in sim.volumes.keys().cloned().collect::<Vec<_>>() {
            sim.delete_claim(&name);
        }
        for _ in 0..MAX_TURNS {
            sim.turn();
            assert!(sim.copies() >= size, "{} of {size} copies are left", sim.copies());
        }
        settle(&mut sim);
        assert!(!sim.volumes.contains_key("demo-1"));
    }
}

#[test]
fn a_member_whose_disk_comes_back_empty_is_replaced() {
    for name in ["demo-1", "demo-2", "demo-3"] {
        let mut sim = Sim::new(3);
        settle(&mut sim);
        let before = sim.id_of(name);
        sim.empty_disk(name);
        settle(&mut sim);
        assert!(!sim.volumes.contains_key(name) || sim.id_of(name) != before);
    }
}

#[test]
fn a_manually_removed_member_keeps_its_data() {
    let mut sim = Sim::new(3);
    settle(&mut sim);
    sim.remove_by_hand("demo-2");
    for _ in 0..MAX_TURNS {
        sim.turn();
    }
    assert!(sim.volumes.contains_key("demo-2"));
    let (reason, message) = sim.condition("Degraded");
    assert_eq!(reason, "RemovedByOthers");
    assert!(message.contains("delete the PVC demo-2"), "{message}");
    assert_eq!(sim.running(), 4, "another one takes its place");
    sim.delete_claim("demo-2");
    settle(&mut sim);
    assert!(!sim.records.contains_key("demo-2"));
}

#[test]
fn a_new_cluster_can_begin_with_an_archive() {
    let mut sim = Sim::new(3);
    sim.restore = true;
    settle(&mut sim);
    assert_eq!((sim.running(), sim.volumes.len()), (3, 3));
    // `spec.restore` applies only to bootstrap.
    sim.restore = false;
    settle(&mut sim);
    sim.restore = true;
    settle(&mut sim);
    assert_eq!(sim.volumes.len(), 3);
}

#[test]
fn members_are_adopted_one_by_one() {
    let mut sim = Sim::adopting(3, 3);
    sim.release(Program::Retcd, "3.7");
    settle(&mut sim);
    assert_eq!((sim.running(), sim.adopted), (3, Some(0)));
    let mut sim = Sim::adopting(1, 3);
    settle(&mut sim);
    assert_eq!((sim.running(), sim.adopted), (1, Some(0)));
    // If members cannot be matched to pods, no pod is stopped until the last old member has left.
    let mut sim = Sim::adopting(3, 3);
    sim.are_alike = true;
    settle(&mut sim);
    assert_eq!((sim.running(), sim.adopted), (3, Some(0)));
    // The StatefulSet starts a new, unrelated cluster.
    sim.adopted = Some(2);
    wait(&mut sim);
    assert_eq!(sim.adopted, Some(2));
}

/// Clusters that all get new settings at the same time.
struct Fleet {
    clusters: Vec<Sim>,
    turns: RolloutSlots,
    now: Instant,
    /// The clusters whose conditions report a rolling restart.
    rolling: Vec<String>,
}

impl Fleet {
    fn new(size: usize, bad_template: Option<u32>) -> Self {
        let cluster = |number| {
            let mut sim = Sim::new(number % 3 + 1);
            settle(&mut sim);
            (sim.template, sim.bad_template) = (1, bad_template);
            sim
        };
        let clusters = (0..size).map(cluster).collect();
        Self { clusters, turns: RolloutSlots::default(), now: Instant::now(), rolling: Vec::new() }
    }

    /// Reconciles each cluster once. Returns the number of clusters that are in a rolling restart.
    fn minute(&mut self) -> usize {
        self.now += Duration::from_secs(60);
        self.rolling.clear();
        for (number, sim) in self.clusters.iter_mut().enumerate() {
            let uid = number.to_string();
            let next = sim.turn_among(&mut self.turns, &uid, self.now);
            if let Next::Do(_, doing) | Next::Wait(doing) = next
                && doing.why == Why::Rolling
            {
                self.rolling.push(uid);
            }
        }
        self.clusters.iter().filter(|sim| sim.is_in_between()).count()
    }

    fn restart_operator(&mut self) {
        self.turns = RolloutSlots::after(self.rolling.drain(..), self.now);
    }
}

/// However long a rollout takes, few clusters restart at a time, and each finishes before it releases its slot.
#[test]
fn concurrent_rolling_restarts_are_limited() {
    for restarts in [false, true] {
        let mut fleet = Fleet::new(30, None);
        let mut minutes = 0;
        while !fleet.clusters.iter().all(Sim::is_as_wanted) {
            assert!(fleet.minute() <= 5, "after {minutes} minutes");
            if restarts {
                fleet.restart_operator();
            }
            minutes += 1;
            assert!(minutes < MAX_TURNS);
        }
        assert!(minutes > 20, "{minutes}");
    }
}

#[test]
fn clusters_that_are_stuck_keep_the_others_waiting_for_a_while() {
    let mut fleet = Fleet::new(12, Some(1));
    for _ in 0..9 {
        assert!(fleet.minute() <= 5);
    }
    for _ in 0..9 {
        fleet.minute();
    }
    assert_eq!(fleet.minute(), 10);
    fleet.clusters.iter_mut().for_each(|sim| sim.template = 2);
    for _ in 0..MAX_TURNS {
        fleet.minute();
    }
    assert!(fleet.clusters.iter().all(Sim::is_as_wanted));
}

/// Combines all faults, for many seeds.
#[test]
fn the_cluster_converges_under_random_faults() {
    for seed in 1..=300 {
        let mut random = Random(seed);
        let mut sim = Sim::new(random.below(5) + 1);
        sim.seed = seed;
        sim.dns_turns = seed % 3 * 4;
        let mut late: Vec<(Step, u64)> = Vec::new();
        for turn in 0..250 {
            // An operator that has lost the Lease exits soon.
            if turn % 40 == 0 {
                late.clear();
            }
            sim.tick();
            if let Next::Do(step, _) = sim.plan() {
                // One of two operators may be slow. `CancelDowngrade` is never delayed: in the middle of a downgrade it
                // would keep a single member from starting, and in reality the request completes or times out before
                // the Lease changes hands.
                if random.below(6) == 0 && step != Step::CancelDowngrade {
                    late.push((step.clone(), sim.version_of(&step)));
                }
                if random.below(8) != 0 {
                    sim.take(&step);
                }
            }
            if random.below(10) == 0 && !late.is_empty() {
                let (step, version) = late.remove(random.below(late.len()));
                // The API server rejects writes based on a stale resource version.
                if sim.version_of(&step) == version {
                    sim.is_late = true;
                    sim.take(&step);
                    sim.is_late = false;
                }
            }
            match random.below(60) {
                0 => sim.size = random.below(6),
                1 => sim.template += 1,
                2 => sim.end_some_pod(&mut random),
                3 => sim.lose_some_volume(&mut random),
                4 => {
                    let version = ["3.5", "3.6", "3.7"][random.below(3)];
                    let program = [Program::Retcd, Program::Etcd][random.below(2)];
                    sim.release(program, version);
                }
                5 => sim.archive_works = !sim.archive_works,
                6 => sim.order(Source::Archive),
                7 => sim.order_member(&format!("demo-{}", random.below(8) + 1)),
                8 => sim.cancel(),
                9 => {
                    sim.make_again();
                    // Only volumes have no owner.
                    late.retain(|(step, _)| {
                        matches!(step, Step::CreateVolume { .. } | Step::DeleteVolume { .. })
                    });
                }
                _ => {}
            }
        }
        sim.archive_works = true;
        sim.size = sim.size.max(1);
        settle(&mut sim);
    }
}
