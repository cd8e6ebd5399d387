//! Runs clusters under random schedules with lost, duplicated and reordered messages, slow fsyncs, crashes that lose
//! unsynced writes, partitions, pauses, snapshots, membership changes and reverted disks.
//!
//! Throughout the run, members must agree on every committed entry, no committed entry may be lost, and a read must see
//! everything that was committed when it was requested. At the end the faults stop, and the cluster must converge and
//! make progress. `CHAOS_SEEDS=10000` tries more seeds.

mod reverts;
mod schedules;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use world::World;

/// A control: with one of these bugs, some run must fail.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    NoAbstention,
    AcknowledgingReceipts,
    ReadShortcutWithoutQuorum,
}

fn seeds(default_count: u64) -> Range<u64> {
    0..std::env::var("CHAOS_SEEDS").map_or(default_count, |count| count.parse().unwrap())
}

fn cluster_size(seed: u64) -> u64 {
    3 + seed % 2 * 2
}

fn run_steps(seed: u64, members: u64, steps: u64) -> World {
    let mut world = World::new(seed, members, None);
    (0..steps).for_each(|_| world.step());
    world.recover();
    world
}

fn run_rounds(seed: u64, bug: Option<Bug>) -> World {
    let mut world = World::new(seed, cluster_size(seed), bug);
    world.loss_percent = [0, 2, 10][(seed % 3) as usize];
    for _ in 0..400 {
        world.change_faults();
        world.round();
    }
    world
}

/// Checks that all seeds pass, and that together they have exercised each of `events`.
fn check(seeds: Range<u64>, run: fn(u64) -> World, events: &[&str]) {
    let mut totals: BTreeMap<&str, usize> = BTreeMap::new();
    let mut failed = Vec::new();
    for seed in seeds {
        let Ok((committed, counts)) = catch_unwind(|| {
            let world = run(seed);
            (world.committed.len(), world.counts)
        }) else {
            println!("seed {seed} failed");
            failed.push(seed);
            continue;
        };
        for (event, count) in counts.into_iter().chain([("commits", committed)]) {
            *totals.entry(event).or_default() += count;
        }
    }

    println!("{totals:?}");
    assert!(failed.is_empty(), "these seeds failed, see above: {failed:?}");
    for event in events {
        assert!(totals.get(event).is_some_and(|total| *total > 100), "too few {event}");
    }
}

#[test]
fn members_never_disagree_and_recover() {
    let run = |seed| run_steps(seed, cluster_size(seed), 3000);
    check(seeds(60), run, &["commits", "reads", "snapshots", "crashes", "changes"]);
}

#[test]
fn reverts_and_membership_changes_lose_no_entry() {
    let run = |seed| {
        let mut world = run_rounds(seed, None);
        world.recover();
        world
    };
    let events = [
        "additions",
        "removals",
        "entries applied ahead",
        "reverts",
        "reverts to another membership",
        "rounds of voting among two",
    ];
    check(seeds(500), run, &events);
}

#[test]
fn every_planted_bug_fails_a_run() {
    for bug in [Bug::NoAbstention, Bug::AcknowledgingReceipts, Bug::ReadShortcutWithoutQuorum] {
        let fails = |seed, bug| catch_unwind(move || drop(run_rounds(seed, bug))).is_err();
        let seed =
            seeds(500).find(|seed| fails(*seed, Some(bug))).unwrap_or_else(|| panic!("{bug:?} passes"));

        println!("{bug:?} fails with seed {seed}");
        assert!(!fails(seed, None), "seed {seed} also fails without {bug:?}");
    }
}

#[test]
fn a_single_member_survives_crashes() {
    for seed in 0..20 {
        let world = run_steps(seed, 1, 1500);
        assert!(world.committed.len() > 20, "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let trace = |seed| {
        let world = run_steps(seed, 3, 2000);
        (
            world.committed,
            world.counts,
            world.nodes.values().map(|node| node.raft.status()).collect::<Vec<_>>(),
        )
    };
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5).0, trace(6).0);
}
