//! Puts clusters into bad states, asks every tool, and then does what a tool has called safe.
//!
//! `RETCD_VERDICT_CASES` sets the number of cases, and `RETCD_VERDICT_SEED` the first seed. The first seeds have one fault
//! of each kind.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use doctor::gather::glance;
use doctor::state::State;
use env::{Random, SeededRandom};
use interop::cluster::{Cluster, eventually};
use interop::member::Member;
use interop::programs::{Program, oracle, subject};
use serde_json::Value;

use super::faults::{Case, Fault};
use super::{access, json, overview, put};

const CASES_AT_ONCE: usize = 3;
/// Shorter than an injected stall.
const WRITE_TIMEOUT: Duration = Duration::from_secs(40);
const KINDS: u64 = Fault::ALL.len() as u64;

#[test]
fn what_a_tool_calls_safe_is_safe() -> anyhow::Result<()> {
    let first = interop::number("RETCD_VERDICT_SEED", 0)?;
    let end = first + interop::number("RETCD_VERDICT_CASES", KINDS)?;
    let next = AtomicU64::new(first);

    let work = || {
        let seeds =
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|seed| *seed < end);
        seeds.filter(|seed| !passes(*seed)).collect::<Vec<_>>()
    };
    let failed = std::thread::scope(|scope| {
        [(); CASES_AT_ONCE].map(|()| scope.spawn(work)).map(|worker| worker.join().unwrap()).concat()
    });
    ensure!(failed.is_empty(), "these seeds failed: {failed:?}");
    Ok(())
}

fn passes(seed: u64) -> bool {
    let mut random = SeededRandom::new(seed);
    let case = draw(seed, &mut random);
    let outcome = run(&case, &mut random).map_err(|error| format!("{error:#}"));

    println!("seed {seed}: {case:?}: {outcome:?}");
    outcome.is_ok()
}

fn pick<T: Clone>(random: &mut SeededRandom, choices: &[T]) -> T {
    choices[random.next_u64() as usize % choices.len()].clone()
}

fn draw(seed: u64, random: &mut SeededRandom) -> Case {
    let mut faults = vec![Fault::ALL[(seed % KINDS) as usize]];
    let mut size = 3;
    if seed >= KINDS {
        let second = pick(random, &Fault::ALL);
        // Two members with the same other data would be a quorum.
        faults.extend(Some(second).filter(|second| *second != faults[0] && pick(random, &[true, false])));
        size = pick(random, &[3, 3, 3, 5]);
    }

    let products = pick(random, &[&[true][..], &[false], &[true, false]]);
    let needs_retcd = |number| {
        faults.contains(&Fault::LargeFiles)
            || faults.get(number).is_some_and(|fault: &Fault| fault.needs_retcd())
    };
    let runs_retcd: Vec<_> =
        (0..size).map(|number: usize| needs_retcd(number) || pick(random, products)).collect();

    // Without the links of its peers, a hidden member cannot be told from one that is down.
    let has_http_ports = pick(random, &[true, false]) && faults != [Fault::Hide];
    Case { runs_retcd, has_http_ports, faults }
}

/// Returns what was done.
fn run(case: &Case, random: &mut SeededRandom) -> anyhow::Result<String> {
    let (mut cluster, _net) = case.start()?;
    let visible = cluster
        .members
        .iter()
        .enumerate()
        .filter(|(number, _)| case.faults.get(*number) != Some(&Fault::Hide));
    let endpoints = visible.map(|(_, member)| member.client_url()).collect::<Vec<_>>().join(",");
    await_states(case, &cluster, &endpoints)?;

    // With one fault, some step must be safe. A busy machine can hide that for a while.
    let mut answers = None;
    eventually("a tool calls a step safe", || {
        let timeout = if answers.is_none() || case.faults == [Fault::Delay] { "2s" } else { "6s" };
        let answers = answers.insert(Answers::collect(&endpoints, cluster.members.len(), timeout)?);
        answers.check_states(case)?;

        let is_done = case.faults.len() > 1 || answers.stops.iter().any(|answer| answer["safe"] == true);
        if !is_done && answers.stops[0]["blockers"][0]["code"] == "links-unknown" {
            // The faulty member leads, and the blocker advises this step.
            cluster.move_leader(1)?;
        }
        Ok(is_done)
    })
    .with_context(|| answers.as_ref().map_or(Value::Null, |answers| answers.stops[0].clone()))?;
    let answers = answers.context("the answers")?;

    if answers.all().any(|answer| answer["cluster_writes"]["accepted"] == true) && !is_in_flux(case) {
        await_write(&cluster.members).context("a tool has said that writes are accepted")?;
    }

    // Switching a member includes stopping it, and stopping a sound member risks more than stopping a faulty one.
    let safe_stops = answers
        .stops
        .iter()
        .enumerate()
        .filter(|(_, answer)| answer["safe"] == true)
        .map(|(number, _)| number);
    let (faulty, sound): (Vec<_>, Vec<_>) =
        safe_stops.map(|number| (number, None)).partition(|(number, _)| *number < case.faults.len());
    let Some(steps) = [answers.switches(case), sound, faulty].into_iter().find(|steps| !steps.is_empty())
    else {
        return Ok("nothing is safe".to_owned());
    };
    let (number, successor) = pick(random, &steps);

    if cluster.members[number].pid().is_some() {
        cluster.members[number].kill()?;
    }
    await_write(&cluster.members)
        .with_context(|| format!("n{number} was stopped after {}", answers.stops[number]))?;
    let Some(program) = successor else { return Ok(format!("stopped n{number}")) };

    cluster.members[number].use_program(&program);
    cluster.members[number].run()?;
    await_write(&cluster.members[number..=number]).context("the member was switched")?;
    Ok(format!("{} n{number}", if case.runs_retcd[number] { "rolled back" } else { "migrated" }))
}

/// A member that has lost entries deposes the leader at some moment after its start.
fn is_in_flux(case: &Case) -> bool {
    case.faults.len() > 1 && case.faults.contains(&Fault::LostEntries)
}

/// Waits until each fault has taken effect. A second fault can change the state that the first one leads to.
fn await_states(case: &Case, cluster: &Cluster, endpoints: &str) -> anyhow::Result<()> {
    let shows = |fault: &Fault, state: State| match case.faults.len() {
        1 => Fault::causes_of(state).contains(fault) || *fault == Fault::BrokenLink,
        _ => state != State::Sound || fault.can_leave_sound(),
    };

    let mut states = Vec::new();
    let waited = eventually("the faults show", || {
        // This entry makes a stalled disk show, and lets a new leader emerge. It fails without a quorum.
        let _ = super::etcdctl(&cluster.members[2].client_url(), "alarm list --command-timeout=1s")?;

        let seen = interop::block_on(glance(access(endpoints))).cluster();
        states = seen.summaries();
        let has_settled = case.faults.len() > 1 || seen.writes().accepted == Some(true);
        Ok(has_settled
            && shows_broken_link(case, &seen)
            && !states.is_empty()
            && case.faults.iter().zip(&states).all(|(fault, member)| shows(fault, member.state)))
    });
    waited.with_context(|| format!("{states:?}"))
}

/// A member notices only after some seconds that a link has become silent.
fn shows_broken_link(case: &Case, seen: &doctor::state::Cluster) -> bool {
    let Some(first) = case.faults.iter().position(|fault| *fault == Fault::BrokenLink) else { return true };
    let member = |number: usize| seen.members.iter().find(|member| member.name == format!("n{number}"));

    member(first).zip(member(first + 1)).is_some_and(|(one, other)| match one.is_linked_with(other) {
        Some(is_linked) => !is_linked,
        None => case.has_http_ports,
    })
}

fn await_write(members: &[Member]) -> anyhow::Result<()> {
    let running = members.iter().rev().filter(|member| member.pid().is_some());
    waiting::Wait::up_to(WRITE_TIMEOUT).block_until("a write succeeds", || {
        Ok(running.clone().any(|member| put(member, "after", b"value").is_ok()))
    })
}

struct Answers {
    doctor: Value,
    console: Value,
    migration: Value,
    rollback: Value,
    /// The answer of `member safe-to-stop` for each member.
    stops: Vec<Value>,
}

impl Answers {
    fn collect(endpoints: &str, members: usize, timeout: &str) -> anyhow::Result<Self> {
        std::thread::scope(|scope| {
            let ask = |line: &str| {
                let line = format!("{line} --command-timeout={timeout}");
                let asking = scope.spawn(move || json(endpoints, &line));
                move || asking.join().unwrap()
            };
            let [doctor, migration, rollback] =
                ["doctor --for=100ms", "migration status", "migration status --rollback"].map(ask);
            let stops: Vec<_> = (0..members)
                .map(|number| ask(&format!("member safe-to-stop n{number} --then=nothing")))
                .collect();

            Ok(Self {
                console: overview(endpoints)?,
                doctor: doctor()?,
                migration: migration()?,
                rollback: rollback()?,
                stops: stops.into_iter().map(|stop| stop()).collect::<Result<_, _>>()?,
            })
        })
    }

    fn all(&self) -> impl Iterator<Item = &Value> {
        [&self.doctor, &self.console, &self.migration, &self.rollback].into_iter().chain(&self.stops)
    }

    /// Checks that no tool calls a faulty member sound, or its cluster healthy.
    fn check_states(&self, case: &Case) -> anyhow::Result<()> {
        for (number, _) in case.faults.iter().enumerate().filter(|(_, fault)| !fault.can_leave_sound()) {
            for answer in self.all() {
                let mut members =
                    ["states", "members"].iter().filter_map(|list| answer[list].as_array()).flatten();
                ensure!(
                    !members
                        .any(|member| member["name"] == format!("n{number}") && member["state"] == "sound"),
                    "{answer}"
                );
                ensure!(
                    answer["well"] != true && answer["health"] != "healthy" && answer["next"].is_null(),
                    "{answer}"
                );
            }
        }
        Ok(())
    }

    /// Returns the members that `migration status` has named, each with its next program.
    fn switches(&self, case: &Case) -> Vec<(usize, Option<Program>)> {
        let next = |answer: &Value| answer["next"].as_str()?.strip_prefix('n')?.parse::<usize>().ok();

        let rollback = next(&self.rollback).map(|number| {
            let changes = self.rollback["members"][number]["rollback_changes"].to_string();
            let mut args = case.program(number).args;
            args.retain(|flag| {
                !changes.contains(&format!("remove {}", flag.split('=').next().unwrap_or_default()))
            });
            (number, Some(Program { args, ..oracle() }))
        });
        next(&self.migration).map(|number| (number, Some(subject()))).into_iter().chain(rollback).collect()
    }
}
