//! Mutation tests. The checks must detect every injected bug; otherwise a run without findings would prove nothing.
//!
//! They have a binary of their own, because they replace the panic hook of the process.

use std::sync::Mutex;

use sim::{Bug, Options, run};

/// The number of seeds within which each bug must be detected.
const MAX_SEEDS: usize = 1000;

/// Returns the seeds to try for this bug. A first seed other than 0 is known to find a rare bug. If a change alters the
/// course of the runs, the search only takes longer.
fn seeds(bug: Bug) -> impl Iterator<Item = u64> {
    let (first, step) = match bug {
        // Every sixteenth run concentrates on the message order that this bug needs.
        Bug::Member(member::Bug::RepeatReadContext) => (17934, 16),
        Bug::Member(member::Bug::ReadBeforeCaughtUp) => (85, 1),
        Bug::Member(member::Bug::SnapshotTooEarly) => (50, 1),
        Bug::CopyWithoutBarrier => (238, 1),
        Bug::ForgetVote => (104, 1),
        Bug::CopyFromQuarantinedPeer => (589, 1),
        Bug::AdmitRestored => (34, 1),
        Bug::Rule(member::RuleBug::RenewRevokedLease) => (68, 1),
        Bug::Rule(member::RuleBug::RenewOnOldConfirmation) => (65, 1),
        Bug::Rule(member::RuleBug::CommitIndexWithoutFsync) => (36, 1),
        Bug::Rule(member::RuleBug::LeadInQuarantine) => (95, 1),
        Bug::CountRevokedKeysTwice => (23, 1),
        Bug::ForgetQuarantine => (15, 1),
        Bug::Rule(member::RuleBug::AnswerBeforeDurableCommit) => (14, 1),
        Bug::Rule(member::RuleBug::NeverRetryRepair) => (766, 1),
        Bug::Rule(member::RuleBug::WaitForReplacedLeader) => (16, 1),
        _ => (0, 1),
    };
    (first..).step_by(step).take(MAX_SEEDS)
}

fn options(bug: Bug) -> Options {
    let mut options = Options { bug: Some(bug), damage: bug.needs_damage(), ..Options::default() };
    if bug != Bug::Rule(member::RuleBug::AnswerBeforeDurableCommit) {
        // This part would change the course of the known seeds.
        options.without = "durable-changes".parse().unwrap();
    }
    options
}

#[test]
fn every_injected_bug_is_detected() {
    server::log::set_level(server::log::Level::Fatal);
    // Some bugs trigger an assertion. The panic counts as a finding, so do not print it.
    std::panic::set_hook(Box::new(|_| {}));
    let (todo, missed) = (Mutex::new(Bug::all().collect::<Vec<_>>()), Mutex::new(Vec::new()));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let Some(bug) = todo.lock().unwrap().pop() else { return };
                    let options = options(bug);
                    let found = seeds(bug).find_map(|seed| Some((seed, run(seed, options).finding?)));
                    let is_found = found.is_some_and(|(seed, finding)| {
                        println!("{}: seed {seed}: {finding}", bug.name());
                        // The seed alone must reproduce the finding.
                        run(seed, options).finding == Some(finding)
                    });
                    if !is_found {
                        missed.lock().unwrap().push(bug);
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found within {MAX_SEEDS} seeds: {missed:?}");
}

#[test]
fn bug_names_round_trip() {
    for bug in Bug::all() {
        assert_eq!(Bug::from_name(&bug.name()), Some(bug));
    }
    assert_eq!(Bug::from_name("forget-vote"), Some(Bug::ForgetVote));
}
