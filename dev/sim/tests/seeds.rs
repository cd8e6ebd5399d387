//! Runs without an injected bug. No check may fail, and the seed must determine the whole run.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use sim::{Options, Outcome, run};

/// Runs the seeds on all cores, and returns the outcomes in seed order.
fn run_all(seeds: std::ops::Range<u64>, options: Options) -> Vec<Outcome> {
    server::log::set_level(server::log::Level::Fatal);
    let (next, outcomes) = (AtomicU64::new(seeds.start), Mutex::new(Vec::new()));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let outcome = run(seed, options);
                    outcomes.lock().unwrap_or_else(PoisonError::into_inner).push(outcome);
                }
            });
        }
    });
    let mut outcomes = outcomes.into_inner().unwrap_or_else(PoisonError::into_inner);
    outcomes.sort_by_key(|outcome| outcome.seed);
    outcomes
}

/// Formats the findings, each with the command that reproduces it.
fn findings(outcomes: &[Outcome], flags: &str) -> String {
    let found = outcomes.iter().filter_map(|outcome| Some((outcome.seed, outcome.finding.as_ref()?)));
    found
        .map(|(seed, finding)| {
            format!("seed {seed}: {finding}\n  replay: cargo run -p sim -- --seed {seed}{flags} --trace\n")
        })
        .collect()
}

fn total(outcomes: &[Outcome]) -> sim::Stats {
    let mut total = sim::Stats::default();
    outcomes.iter().for_each(|outcome| total.add(&outcome.stats));
    total
}

#[test]
fn three_hundred_seeds_find_nothing() {
    let outcomes = run_all(0..300, Options::default());
    let found = findings(&outcomes, "");
    assert!(found.is_empty(), "{found}");
    // The seeds must exercise the situations that the simulator exists to test.
    let total = total(&outcomes);
    let met = [
        ("answers", total.answers, 150_000),
        ("crashes", total.crashes, 2000),
        ("snapshots installed", total.snapshots, 160),
        ("membership changes", total.reconfigurations, 130),
        ("elections", total.elections, 800),
        ("early elections", total.early_elections, 140),
        ("false reports that the leader is down", total.false_reports, 700),
        ("batches applied ahead of the WAL", total.applied_ahead, 18_000),
        ("crashes with entries applied ahead", total.crashes_ahead, 30),
        ("requests refused because of a stall", total.stall_refusals, 10),
        ("transfers away from a slow disk", total.slow_disk_transfers, 10),
        ("transfers to a preferred member", total.priority_transfers, 40),
        ("watched events", total.watched, 70_000),
        ("leases renewed before earlier entries were applied", total.early_renewals, 100),
        ("expired leases", total.expiries, 500),
        ("compactions", total.compactions, 10_000),
        ("space recovery compactions", total.space_recoveries, 1200),
        ("restored clusters", total.restores, 75),
        ("restored members that were refused", total.kept_out, 20),
        ("version changes", total.releases, 50),
        ("comparisons of prefix quota counts", total.quota_checks, 290_000),
        ("transactions under a prefix quota", total.quota_txns, 14_000),
        ("range deletions under a prefix quota", total.quota_range_deletes, 3000),
        ("expired leases under a prefix quota", total.quota_expiries, 110),
        ("restarts with prefix quotas", total.quota_restarts, 370),
        ("snapshots with prefix quotas", total.quota_snapshots, 35),
        ("damages", total.damages, 150),
        ("quarantines", total.quarantines, 20),
        ("repairs", total.repairs, 80),
        ("replaced WALs", total.wal_replacements, 20),
    ];
    for (what, count, least) in met {
        assert!(count >= least, "{count} {what}, at least {least} were expected: {total:?}");
    }
    assert!(
        total.coverage.missing().is_empty(),
        "some combinations were never reached: {:?}",
        total.coverage
    );
    let quiet = outcomes.iter().filter(|outcome| outcome.is_quiet);
    let (all, skipped) =
        quiet.fold((0, 0), |(all, rest), run| (all + run.virtual_micros, rest + run.rest_micros));
    assert!(all > 50 * 3_600_000_000, "quiet runs must cover more than 50 hours, but covered {all} µs");
    assert!(skipped > all / 2, "only {skipped} of {all} µs were skipped");
}

/// A member was restored by mistake before a stopped peer had ever seen it run, was admitted by that peer, and voted twice.
/// The guard cannot detect this case, so the simulated operator must not produce it.
#[test]
fn a_mistaken_restore_waits_until_every_peer_knows_the_member() {
    let seed = 1_798_296_003_702;
    // These parts would change the course of this run.
    let without = "fast-failover,apply-ahead,early-renewals,wal-catch-up,shared-confirmations,link-reports,forwarding,durable-changes";
    let options = Options { without: without.parse().unwrap(), ..Options::default() };
    assert_eq!(findings(&run_all(seed..seed + 1, options), &format!(" --without {without}")), "");
}

/// In these runs, a single member once restarted with a commit index below an answered request.
#[test]
fn a_single_member_knows_what_it_has_answered() {
    for seed in [1_799_555_071_047, 1_799_570_958_105] {
        assert_eq!(findings(&run_all(seed..seed + 1, Options::default()), ""), "");
    }
}

/// Each of these rare seeds once ended with a finding.
#[test]
fn seeds_of_earlier_findings_find_nothing() {
    // These parts would change the course of these runs.
    let options = Options {
        without: "early-renewals,wal-catch-up,shared-confirmations,link-reports,forwarding,durable-changes"
            .parse()
            .unwrap(),
        ..Options::default()
    };
    for (seed, finding) in [
        (1_798_404_744_129, "a sole voter led the same term twice"),
        (1_798_404_745_711, "a lease checkpoint from before a downgrade came back"),
        (1_798_404_731_996, "the operator downgraded a member that was not ready"),
        (1_798_404_745_599, "the operator never started a voter that it had added"),
        (1_798_421_203_512, "the operator downgraded a member that had not stored the cluster version"),
        (1_798_421_231_577, "two overlapping removals left one voter"),
    ] {
        assert_eq!(
            findings(
                &run_all(seed..seed + 1, options),
                " --without early-renewals,wal-catch-up,shared-confirmations,link-reports,forwarding,durable-changes"
            ),
            "",
            "{finding}"
        );
    }
}

#[test]
fn a_learner_is_forced_to_start_after_its_second_addition_was_rejected() {
    let seed = 1_798_872_898_618;
    let options = Options { without: "durable-changes".parse().unwrap(), ..Options::default() };
    assert_eq!(findings(&run_all(seed..seed + 1, options), " --without durable-changes"), "");
}

#[test]
fn a_thousand_membership_changes_under_load() {
    let outcomes = run_all(0..160, Options { reconfigure: true, ..Options::default() });
    let found = findings(&outcomes, " --reconfigure");
    assert!(found.is_empty(), "{found}");
    let changes = total(&outcomes).reconfigurations;
    assert!(changes >= 1000, "only {changes} membership changes were applied");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let seeds = 7000..7012;
    let first = run_all(seeds.clone(), Options::default());
    let second = run_all(seeds, Options::default());
    for (one, other) in first.iter().zip(&second) {
        assert_eq!(one.trace, other.trace, "seed {}", one.seed);
        assert_eq!(one.stats.events, other.stats.events, "seed {}", one.seed);
    }
    assert_ne!(first[0].trace, first[1].trace, "different seeds must give different traces");
    assert_eq!(findings(&first, ""), "");
}

#[test]
fn a_quarantined_member_does_not_compact_from_its_own_revision() {
    let seed = 1_798_434_313_149;
    let options = Options {
        without: "wal-catch-up,shared-confirmations,link-reports,forwarding,durable-changes".parse().unwrap(),
        ..Options::default()
    };
    assert_eq!(
        findings(
            &run_all(seed..seed + 1, options),
            " --without wal-catch-up,shared-confirmations,link-reports,forwarding,durable-changes"
        ),
        ""
    );
}

#[test]
fn a_stale_rejection_during_a_snapshot_keeps_the_next_index_above_the_matched_one() {
    let options = Options { without: "durable-changes".parse().unwrap(), ..Options::default() };
    assert_eq!(findings(&run_all(1056..1057, options), " --without durable-changes"), "");
}
