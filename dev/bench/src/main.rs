//! The `bench` command: load, fill, echo server, and comparison of two servers. The library documents how each works.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use bench::compare::{self, ComparePlan, Placement, Scenario, table};
use bench::load::fill::{self, FillPlan};
use bench::load::ops::{KeySpace, Workload};
use bench::load::{self, LoadPlan};
use bench::logins::{self, LoginPlan};
use bench::{echo, process, wire};
use clap::{Args, Parser, Subcommand, ValueEnum};

// This crate only enables Cargo features.
use features as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Generates load for any etcd-compatible server, and measures its throughput, latency and resource use.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one workload.
    Load(LoadArgs),
    /// Write many keys, once each.
    Fill(FillArgs),
    /// Run a server that answers Put, Range and Txn with fixed responses, to measure the maximum rate of retcd's gRPC
    /// transport.
    Echo {
        /// Address to listen on.
        #[arg(long, default_value = "127.0.0.1:2379")]
        listen: SocketAddr,
        /// Number of threads, each with its own runtime.
        #[arg(long, default_value_t = 1)]
        threads: usize,
        /// Size of the value in Range responses, in bytes.
        #[arg(long, default_value_t = 100)]
        value_size: usize,
    },
    /// Start a server with users, and measure the login rate and the effect of first logins on other users' puts.
    Logins(LoginArgs),
    /// Run two server binaries side by side and print the ratios.
    Compare(CompareArgs),
    /// Print the results of earlier comparisons as one table.
    Table {
        /// Files written by `compare --json`.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Print a chart of the request rates instead, as an SVG image.
        #[arg(long)]
        svg: bool,
    },
}

#[derive(Args)]
struct SpaceArgs {
    /// Prefix of every key.
    #[arg(long, default_value = "bench/")]
    prefix: String,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// Length of a key in bytes.
    #[arg(long, default_value_t = 24)]
    key_size: usize,
    /// Length of a value in bytes.
    #[arg(long, default_value_t = 100)]
    value_size: usize,
    /// Use the keys in order instead of at random.
    #[arg(long)]
    sequential: bool,
}

impl SpaceArgs {
    fn space(&self) -> KeySpace {
        KeySpace {
            prefix: self.prefix.clone(),
            keys: self.keys,
            key_bytes: self.key_size,
            value_bytes: self.value_size,
            sequential: self.sequential,
        }
    }
}

#[derive(Args)]
struct LoadArgs {
    /// The operations that the clients perform.
    workload: Workload,
    /// Client URLs, comma separated.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    endpoints: Vec<String>,
    #[command(flatten)]
    space: SpaceArgs,
    /// Number of connections.
    #[arg(long, default_value_t = 100)]
    connections: usize,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 1000)]
    clients: usize,
    /// Number of load threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Cores to pin the load threads to, comma separated.
    #[arg(long, value_delimiter = ',')]
    cores: Vec<usize>,
    /// Length of the measurement in seconds.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Length of the warmup before the measurement, in seconds.
    #[arg(long, default_value_t = 1.0)]
    warmup: f64,
    /// Operations per second (open loop). Without this flag, each client waits for a response before it sends again.
    #[arg(long)]
    rate: Option<f64>,
    /// Keys per range read.
    #[arg(long, default_value_t = 500)]
    range_limit: i64,
    /// Number of watchers in the watch workload.
    #[arg(long, default_value_t = 1000)]
    watchers: usize,
    /// Number of streams that the watchers are spread over.
    #[arg(long, default_value_t = 50)]
    watch_streams: usize,
    /// IDs of the server processes to measure, comma separated. Their CPU time and memory are summed.
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// CA certificate for verifying https:// endpoints. Without it, server certificates are not verified.
    #[arg(long, default_value = "")]
    cacert: String,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct FillArgs {
    /// Client URL.
    #[arg(long, default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    #[command(flatten)]
    space: SpaceArgs,
    /// Number of the first key.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Number of connections.
    #[arg(long, default_value_t = 100)]
    connections: usize,
    /// Number of concurrent puts.
    #[arg(long, default_value_t = 1000)]
    in_flight: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PlacementArg {
    One,
    Both,
    All,
}

#[derive(Args)]
struct CompareArgs {
    /// Path of server binary A, the baseline.
    #[arg(long)]
    a: PathBuf,
    /// Path of server binary B.
    #[arg(long)]
    b: PathBuf,
    /// Extra arguments for A, separated by spaces.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    a_args: String,
    /// Extra arguments for B, separated by spaces.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    b_args: String,
    /// Name of A in the table.
    #[arg(long, default_value = "A")]
    a_label: String,
    /// Name of B in the table.
    #[arg(long, default_value = "B")]
    b_label: String,
    /// Directory for the servers' data. It must be on a real disk.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
    /// Run the server on one core (one), on two cores (both), or once in each way (all).
    #[arg(long, default_value = "all")]
    placement: PlacementArg,
    /// Number of interleaved rounds per scenario.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Scenarios to run, comma separated. The default is all except upkeep and those with large stores or volumes.
    #[arg(long, value_delimiter = ',')]
    scenario: Vec<Scenario>,
    /// Length of each measurement in seconds.
    #[arg(long, default_value_t = 8.0)]
    seconds: f64,
    /// Number of keys in the large and start scenarios.
    #[arg(long, default_value_t = 1_000_000)]
    large_keys: u64,
    /// First of six consecutive ports to use, or of nine with --separate-http-port.
    #[arg(long, default_value_t = 25300)]
    port: u16,
    /// Do not measure the echo server.
    #[arg(long)]
    no_echo: bool,
    /// MiB of memory to touch before each server start, so that the host of a virtual machine does not have to supply
    /// pages during the measurement. 0 disables this.
    #[arg(long, default_value_t = 2048)]
    warm_mib: usize,
    /// Connect to the servers over TLS, with generated certificates.
    #[arg(long)]
    tls: bool,
    /// Start both servers with a separate --listen-client-http-urls, as etcd's documentation recommends. Use this with
    /// --tls for a fair comparison: on a TLS port that also serves HTTP, etcd handles gRPC much more slowly.
    #[arg(long)]
    separate_http_port: bool,
    /// Use mixed clusters in place of B's. Give a or b for the leader, for the follower that clients use, and for the other
    /// follower, as in baa.
    #[arg(long, value_parser = parse_mix)]
    mix: Option<[usize; 3]>,
    /// Also write all measurements to this file, as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
    #[command(flatten)]
    scale: compare::ScaleSettings,
}

#[derive(Args)]
struct LoginArgs {
    /// Path of the server binary.
    #[arg(long)]
    server: PathBuf,
    /// Extra arguments for the server, separated by spaces.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    server_args: String,
    /// Directory for the server's data. It must be empty or not exist yet, and be on a real disk.
    #[arg(long, default_value = "target/bench/logins")]
    dir: PathBuf,
    /// First of two consecutive ports to use.
    #[arg(long, default_value_t = 25300)]
    port: u16,
    /// Number of users that log in at once.
    #[arg(long, default_value_t = 100)]
    users: usize,
    /// The bcrypt cost for hashing passwords.
    #[arg(long, default_value_t = 10)]
    cost: u32,
    /// Puts per second by another user.
    #[arg(long, default_value_t = 2000.0)]
    rate: f64,
    /// Number of rounds, each with a quiet window and a burst of logins.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of a quiet window in seconds.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
}

/// Stops the allocator from returning freed memory to the OS. The load generator would need that memory again
/// immediately, and the time spent on the page faults would be measured as server latency.
fn keep_freed_memory() {
    // SAFETY: options may be set at any time.
    unsafe {
        libmimalloc_sys::mi_option_set_default(libmimalloc_sys::mi_option_purge_delay, -1);
        libmimalloc_sys::mi_option_set_default(libmimalloc_sys::mi_option_remap_threshold, 0);
    }
}

fn main() -> anyhow::Result<()> {
    keep_freed_memory();
    match Cli::parse().command {
        Command::Load(args) => run_load(&args),
        Command::Fill(args) => run_fill(&args),
        Command::Echo { listen, threads, value_size } => echo::serve(listen, threads, value_size),
        Command::Logins(args) => run_logins(args),
        Command::Compare(args) => run_compare(args),
        Command::Table { files, svg } => {
            let runs = files.iter().map(read_results).collect::<anyhow::Result<Vec<_>>>()?;
            print!("{}", if svg { compare::chart::svg(&runs) } else { table::render(&runs) });
            Ok(())
        }
    }
}

fn read_results(file: &PathBuf) -> anyhow::Result<compare::Results> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_str(&text)
        .with_context(|| format!("{} was not written by compare --json", file.display()))
}

fn seconds(value: f64) -> anyhow::Result<Duration> {
    Duration::try_from_secs_f64(value).with_context(|| format!("{value} is not a valid duration in seconds"))
}

fn run_load(args: &LoadArgs) -> anyhow::Result<()> {
    if !args.cacert.is_empty() || args.endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
        wire::encrypt(&tls::Settings {
            trusted_ca_file: args.cacert.clone(),
            insecure_skip_verify: args.cacert.is_empty(),
            ..Default::default()
        })?;
    }
    process::Cores(args.cores.clone()).pin_this_thread()?;
    let report = load::run(&LoadPlan {
        endpoints: args.endpoints.clone(),
        workload: args.workload,
        space: args.space.space(),
        connections: args.connections,
        clients: args.clients,
        threads: args.threads,
        warmup: seconds(args.warmup)?,
        duration: seconds(args.seconds)?,
        rate: args.rate,
        range_limit: args.range_limit,
        watchers: args.watchers,
        watch_streams: args.watch_streams,
        pids: args.pid.clone(),
    })?;
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&report)?),
        false => print!("{report}"),
    }
    ensure!(report.errors() == 0, "{} operations failed", report.errors());
    Ok(())
}

fn run_fill(args: &FillArgs) -> anyhow::Result<()> {
    let took = fill::run(&FillPlan {
        endpoint: args.endpoint.clone(),
        space: args.space.space(),
        first: args.first,
        connections: args.connections,
        in_flight: args.in_flight,
    })?;
    let rate = args.space.keys as f64 / took.as_secs_f64();
    println!("{} keys in {:.1} s, {rate:.0} per second", args.space.keys, took.as_secs_f64());
    Ok(())
}

fn run_logins(args: LoginArgs) -> anyhow::Result<()> {
    let report = logins::run(&LoginPlan {
        program: args.server,
        extra_args: args.server_args.split_whitespace().map(str::to_owned).collect(),
        dir: args.dir,
        port: args.port,
        users: args.users,
        cost: args.cost,
        rate: args.rate,
        rounds: args.rounds,
        window: seconds(args.seconds)?,
    })?;
    print!("{report}");
    Ok(())
}

fn parse_mix(text: &str) -> Result<[usize; 3], &'static str> {
    let programs: Option<Vec<usize>> = text.chars().map(|letter| "ab".find(letter)).collect();
    programs.and_then(|programs| programs.try_into().ok()).ok_or("give three letters, each a or b")
}

fn run_compare(args: CompareArgs) -> anyhow::Result<()> {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    let results = compare::run(&ComparePlan {
        programs: [(args.a, words(&args.a_args)), (args.b, words(&args.b_args))],
        labels: [args.a_label, args.b_label],
        dir: args.dir,
        placements: match args.placement {
            PlacementArg::One => vec![Placement::One],
            PlacementArg::Both => vec![Placement::Both],
            PlacementArg::All => vec![Placement::One, Placement::Both],
        },
        rounds: args.rounds,
        scenarios: match args.scenario.is_empty() {
            true => Scenario::value_variants()
                .iter()
                .copied()
                .filter(|scenario| !scenario.runs_only_on_request())
                .collect(),
            false => args.scenario,
        },
        window: seconds(args.seconds)?,
        large_keys: args.large_keys,
        base_port: args.port,
        echo: if args.no_echo { None } else { Some(std::env::current_exe()?) },
        warm_bytes: args.warm_mib << 20,
        tls: args.tls,
        separate_http_port: args.separate_http_port,
        mix: args.mix,
        scale: args.scale,
    })?;
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_string_pretty(&results)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    print!("{}", table::render(std::slice::from_ref(&results)));
    ensure!(results.failures.is_empty(), "{}", results.failures.join("\n"));
    Ok(())
}
