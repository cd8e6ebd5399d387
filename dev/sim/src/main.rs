//! The simulator's command line: runs one simulation per seed, and reports the checks that failed.

#![forbid(unsafe_code)]

use std::fmt;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail};
use clap::Parser;
use rustix::time::{ClockId, clock_gettime};
use sim::{Bug, Options, Outcome, Without, run};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates clusters from seeds. Use --for 2h to try new seeds for two hours, or --seed 7 --trace to follow one seed
/// step by step. Exits with status 1 if a check fails.
#[derive(Debug, Parser)]
#[command(after_help = SUMMARY_HELP)]
struct Arguments {
    /// Run this seed. With --for, start at this seed.
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    seed: Option<u64>,
    /// Run seeds for this long, for example 90s, 30m or 2h. The first seed is derived from the current time.
    #[arg(long = "for", value_name = "TIME", value_parser = time, conflicts_with_all = ["seeds", "minutes"])]
    time: Option<Duration>,
    /// Run the seeds in this range, `A..B`. Without --seed, --for or --minutes, the default is 0..100.
    #[arg(long)]
    seeds: Option<String>,
    /// Run seeds for this many minutes, from the start of `--seeds` or from 0.
    #[arg(long)]
    minutes: Option<f64>,
    /// Number of threads that run seeds. The default is the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Print every event of the run (with --seed).
    #[arg(long)]
    trace: bool,
    /// Start printing the trace at this virtual time, in milliseconds.
    #[arg(long, default_value_t = 0)]
    trace_from: u64,
    /// Inject the bug with this name, to verify that the checks detect it.
    #[arg(long)]
    bug: Option<String>,
    /// Change the membership continuously.
    #[arg(long)]
    reconfigure: bool,
    /// Damage the files of some members in every busy run, instead of changing the membership or restoring backups.
    #[arg(long, conflicts_with = "reconfigure")]
    damage: bool,
    /// Disable these faults and parts of the workload, for example crash,watchers.
    #[arg(long, default_value = "", hide_default_value = true, value_parser = without)]
    without: Without,
    /// Continue with the next seed after a check fails.
    #[arg(long)]
    keep_going: bool,
    /// Report findings without minimising them, which repeats each failed run about 35 times.
    #[arg(long)]
    no_minimise: bool,
}

/// From this number of seeds on, every rare combination of events must have been reached.
const SEEDS_FOR_COVERAGE: u64 = 2000;

const SUMMARY_HELP: &str = "\
How to read the summary: simulated time is measured for the whole cluster, not per member. Four out of five seeds give a busy \
run, in which clients send requests continuously and a fault occurs about once a second. The other runs are quiet, like most \
real clusters: they cover hours with few requests, leases and elections, and with faults that last minutes. While a cluster \
only exchanges heartbeats, the simulator skips time, and the summary reports that time as idle. The summary starts with the \
busy hours, because they are the fair measure of how much was tested. Simulated hours and CPU hours of separate invocations \
can be added up. The coverage counters show how often rare combinations of events were reached. If one of them is 0 after \
2,000 seeds or more with the default faults, the simulator exits with status 1.";

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    // A trace includes the members' errors, such as the reason why a repair was refused.
    server::log::set_level(if arguments.trace {
        server::log::Level::Error
    } else {
        server::log::Level::Fatal
    });
    let bug = match &arguments.bug {
        None => None,
        Some(name) => Some(Bug::from_name(name).with_context(|| {
            let names: Vec<_> = Bug::all().map(Bug::name).collect();
            format!("unknown bug {name}; valid names are {}", names.join(", "))
        })?),
    };
    let options = Options {
        trace: arguments.trace,
        trace_from_ms: arguments.trace_from,
        bug,
        reconfigure: arguments.reconfigure,
        damage: arguments.damage,
        without: arguments.without,
    };
    if let (Some(seed), None) = (arguments.seed, arguments.time) {
        let outcome = run(seed, options);
        println!(
            "seed {seed}: trace {:016x}, {:.1} virtual seconds, {:?}",
            outcome.trace,
            outcome.virtual_micros as f64 / 1e6,
            outcome.stats
        );
        report(&outcome, options, &arguments);
        return Ok(if outcome.finding.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS });
    }
    let (from, to) = range(&arguments)?;
    let minutes = arguments.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0));
    let until = arguments.time.or(minutes).map(|time| Instant::now() + time);
    Ok(run_many(from, to, until, Options { trace: false, ..options }, &arguments))
}

/// Parses a duration such as `90s`, `30m` or `2h`.
fn time(text: &str) -> Result<Duration, String> {
    let wrong = || format!("invalid duration {text}; use a value such as 90s, 30m or 2h");
    let unit = text.chars().next_back().ok_or_else(wrong)?;
    let seconds = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3600,
        _ => return Err(wrong()),
    };
    let count: u32 = text[..text.len() - 1].parse().map_err(|_| wrong())?;
    Ok(Duration::from_secs(seconds) * count)
}

fn without(text: &str) -> Result<Without, String> {
    if text.is_empty() { Ok(Without::default()) } else { text.parse() }
}

fn range(arguments: &Arguments) -> anyhow::Result<(u64, u64)> {
    if arguments.time.is_some() {
        let clock = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        // Derive the first seed from the clock, at 1,000 seeds per second. The simulator is slower than that, so a
        // later invocation never repeats a seed.
        let first = arguments.seed.unwrap_or_else(|| clock().as_secs() * 1000);
        println!("starting at seed {first}");
        return Ok((first, u64::MAX));
    }
    let Some(text) = &arguments.seeds else {
        return Ok((0, if arguments.minutes.is_some() { u64::MAX } else { 100 }));
    };
    let Some((from, to)) = text.split_once("..") else {
        bail!("--seeds must have the form A..B, got {text}")
    };
    let to = if to.is_empty() { u64::MAX } else { to.parse().context("--seeds")? };
    Ok((from.parse().context("--seeds")?, to))
}

/// Totals over several runs.
#[derive(Clone, Copy, Default)]
struct Sums {
    seeds: u64,
    virtual_micros: u64,
    rest_micros: u64,
    cpu: Duration,
}

impl Sums {
    fn of(outcome: &Outcome, cpu: Duration) -> Self {
        let Outcome { virtual_micros, rest_micros, .. } = *outcome;
        Self { seeds: 1, virtual_micros, rest_micros, cpu }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            seeds: self.seeds + other.seeds,
            virtual_micros: self.virtual_micros + other.virtual_micros,
            rest_micros: self.rest_micros + other.rest_micros,
            cpu: self.cpu + other.cpu,
        }
    }

    fn hours(self) -> f64 {
        hours(self.virtual_micros)
    }
}

fn hours(micros: u64) -> f64 {
    micros as f64 / 3.6e9
}

impl fmt::Display for Sums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (simulated, cpu) = (self.hours(), self.cpu.as_secs_f64() / 3600.0);
        write!(
            f,
            "{} seeds, {simulated:.2} simulated hours ({:.2} of them idle) in {cpu:.4} CPU hours: {:.0} per CPU hour",
            self.seeds,
            hours(self.rest_micros),
            simulated / cpu.max(f64::MIN_POSITIVE)
        )
    }
}

#[derive(Default)]
struct Totals {
    busy: Sums,
    quiet: Sums,
    findings: u64,
    stats: sim::Stats,
}

/// Returns the CPU time that this thread has used so far.
fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(used.tv_sec.unsigned_abs(), used.tv_nsec as u32)
}

fn run_many(from: u64, to: u64, until: Option<Instant>, options: Options, arguments: &Arguments) -> ExitCode {
    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = arguments.jobs.unwrap_or_else(cores);
    let (next, stop, totals) = (AtomicU64::new(from), AtomicBool::new(false), Mutex::new(Totals::default()));
    let start = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) && until.is_none_or(|until| Instant::now() < until) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= to {
                        return;
                    }
                    let before = cpu_time();
                    let outcome = run(seed, options);
                    let cpu = cpu_time() - before;
                    let mut totals = totals.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    totals.add(&outcome, cpu);
                    drop(totals);
                    if outcome.finding.is_some() {
                        stop.fetch_or(!arguments.keep_going, Ordering::Relaxed);
                        report(&outcome, options, arguments);
                    }
                }
            });
        }
    });
    let totals = totals.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    let all = totals.busy.plus(totals.quiet);
    println!(
        "{:.2} busy simulated hours, {} findings; {} seeds in {minutes:.1} minutes ({:.0} per minute); \
         quiet runs add {:.1} hours, most of them idle",
        totals.busy.hours(),
        totals.findings,
        all.seeds,
        all.seeds as f64 / minutes,
        totals.quiet.hours()
    );
    println!("busy:  {}\nquiet: {}\nall:   {all}", totals.busy, totals.quiet);
    println!("{:?}", totals.stats);

    let missing = blind_spots(&totals.stats, all.seeds, options);
    if !missing.is_empty() {
        println!("these combinations of events were never reached: {}", missing.join(", "));
    }
    ExitCode::from(u8::from(totals.findings > 0 || !missing.is_empty()))
}

/// Returns the rare combinations of events that this many seeds should have reached, but did not.
fn blind_spots(stats: &sim::Stats, seeds: u64, options: Options) -> Vec<String> {
    let is_ordinary = options.bug.is_none()
        && !options.reconfigure
        && !options.damage
        && options.without == Without::default();
    if is_ordinary && seeds >= SEEDS_FOR_COVERAGE { stats.coverage.missing() } else { Vec::new() }
}

impl Totals {
    fn add(&mut self, outcome: &Outcome, cpu: Duration) {
        let kind = if outcome.is_quiet { &mut self.quiet } else { &mut self.busy };
        *kind = kind.plus(Sums::of(outcome, cpu));
        self.findings += u64::from(outcome.finding.is_some());
        self.stats.add(&outcome.stats);
    }
}

fn report(outcome: &Outcome, options: Options, arguments: &Arguments) {
    let Some(finding) = &outcome.finding else { return };
    println!("seed {}: {finding}", outcome.seed);
    println!("  replay: tools/simulate{} --trace", flags(outcome.seed, options));
    if !options.trace && !arguments.no_minimise {
        let smaller = sim::shrink(outcome.seed, options, finding);
        if smaller.without != options.without {
            println!("  minimised: tools/simulate{} --trace", flags(outcome.seed, smaller));
        }
    }
}

/// Returns the command-line flags that reproduce a run.
fn flags(seed: u64, options: Options) -> String {
    let injected = options.bug.map(|bug| format!(" --bug {}", bug.name())).unwrap_or_default();
    let damage = if options.damage { " --damage" } else { "" };
    let reconfigure = if options.reconfigure { " --reconfigure" } else { "" };
    let without = match options.without.to_string() {
        none if none.is_empty() => none,
        parts => format!(" --without {parts}"),
    };
    format!(" --seed {seed}{injected}{reconfigure}{damage}{without}")
}
