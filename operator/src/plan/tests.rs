//! Tests the checks that follow every rule, with rules that are wrong on purpose.

use std::sync::Arc;
use std::time::Duration;

use super::versions::Images;
use super::*;
use crate::api::{Program, Settings, Start};

/// Returns a cluster of three voters, of which demo-3 is down.
fn world() -> World {
    let images = Images { retcd: "retcd".to_owned(), etcd: "etcd".to_owned() };
    let release = images.release(Program::Retcd, "3.7", None);
    let settings = Settings { release: release.clone(), pod: None, flags: [].into(), backup: None };
    let wanted = Wanted {
        size: 3,
        release,
        own_image: false,
        images,
        settings: Arc::new(settings),
        template: Some(String::new()),
        filler: String::new(),
        restore: false,
        adopt: false,
        may_roll: true,
        fenced: Vec::new(),
        allowed_stops: Vec::new(),
        quota_bytes: None,
        volume_bytes: 8 << 30,
    };
    let peer = |id| Peer {
        id,
        name: format!("demo-{id}"),
        foreign: false,
        place: None,
        learner: false,
        serves: id < 3,
    };
    let peers = Vec::from_iter((1..=3).map(peer));

    World {
        cluster: "demo".to_owned(),
        wanted,
        noted: Noted { epoch: 1, born: true, ..Noted::default() },
        members: peers.iter().map(member).collect(),
        strays: Vec::new(),
        taken: Vec::new(),
        conflicting_volumes: Vec::new(),
        stray_pods: Vec::new(),
        roster: Some(Roster { peers, leader: 1, ..Roster::default() }),
        state: doctor::state::Cluster::default(),
        fault_age: None,
        adopted_pods: None,
        adoption: Adoption::default(),
        order: None,
    }
}

fn member(peer: &Peer) -> Member {
    let pod = Pod {
        uid: peer.name.clone(),
        run: Run::Member,
        template: String::new(),
        voter: true,
        state: if peer.serves { PodState::Running { ready: true } } else { PodState::Down(None) },
        is_cut_off: false,
        node: None,
        age: Duration::ZERO,
        ready_for: Duration::ZERO,
        was_oom_killed: false,
        settings: None,
        rejection: None,
    };

    Member {
        name: peer.name.clone(),
        epoch: 1,
        start: Start::Join,
        begun: true,
        joined: true,
        voted: true,
        id: Some(peer.id),
        restore: None,
        filling: false,
        alone: false,
        raising: false,
        raise_failure: None,
        leaving: false,
        is_retired: false,
        is_last_leader: false,
        release: None,
        volume: Volume::Here { uid: peer.name.clone(), grow: Grow::Done },
        pod: Some(pod),
        answer: None,
        absence: None,
        down_for: Duration::ZERO,
        delay: Duration::ZERO,
        served_settings: None,
    }
}

fn choose(world: &World, step: &Step) -> Next {
    let rule = |_: &World| Some(Decision::Do(step.clone(), step::doing(Why::Starting, "")));
    first_decision(world, &Constraints::default(), &[&rule])
}

#[test]
fn a_violated_invariant_blocks_the_cluster_and_is_reported() {
    let world = world();
    let name = || "demo-1".to_owned();

    for step in [
        Step::DeleteVolume { name: name(), uid: name() },
        Step::CreatePod { name: name(), run: Run::Member, voter: true, as_before: true },
        Step::CreatePod { name: "demo-9".to_owned(), run: Run::Member, voter: true, as_before: true },
        Step::RemoveMember { name: name(), id: 1 },
        Step::Note(Note::Epoch(1, None)),
    ] {
        let next = choose(&world, &step);
        assert!(matches!(next, Next::Wait(_)), "{step:?}");

        let conditions = report::conditions(&world, &next, false, &[]);
        let change = kstatus::of_cluster(&world, &conditions).expect("a change is in progress");
        assert_eq!((change.kind, change.reason), ("Stalled", "InternalError"), "{step:?}");
    }
}

#[test]
fn no_rule_can_stop_a_member_that_the_quorum_needs() {
    type Edit = fn(&mut World);
    let cases: [(&str, Edit, bool); 7] = [
        ("demo-1", |_| {}, false),
        ("demo-1", |world| world.roster = None, false),
        ("demo-3", |_| {}, true),
        ("demo-1", |world| world.wanted.allowed_stops = vec!["demo-1".to_owned()], true),
        ("demo-1", |world| world.wanted.size = 0, true),
        ("demo-1", |world| world.noted.epoch = 2, true),
        ("demo-1", |world| world.wanted.size = 1, false),
    ];

    for (index, (name, edit, is_stopped)) in cases.into_iter().enumerate() {
        let mut world = world();
        edit(&mut world);

        for step in [
            Step::DeletePod { name: name.to_owned(), uid: name.to_owned() },
            Step::EvictPod { name: name.to_owned(), uid: name.to_owned() },
        ] {
            assert_eq!(matches!(choose(&world, &step), Next::Do(..)), is_stopped, "case {index}");
        }
    }
}
