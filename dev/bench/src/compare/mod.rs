//! Compares two server binaries side by side.
//!
//! Every scenario starts each server on a fresh data directory, or on a copy of one with many keys. The rounds are
//! interleaved (A, B, A, B, ...), so that other activity on the machine affects both servers alike. The reported values
//! are medians over all rounds. The load generator always runs on core 1. With placement `one` the server is pinned to
//! core 0, and with `both` it may use both cores.

mod bulk_requests;
pub mod chart;
mod client;
mod cluster;
mod cost;
mod everyday;
mod failover;
mod first_put;
mod json;
mod large;
mod link;
mod memory;
mod operations;
mod production;
mod resume;
mod returning;
mod scale;
mod serial_threads;
mod slow_disk;
mod small;
mod start;
pub mod table;
mod upkeep;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use self::returning::Variant;
use crate::process::{Cores, Server, ServerPlan, require_real_disk, wait_serving, warm_memory};

pub use scale::{ScaleRow, ScaleSettings};

/// The cores on which the server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Placement {
    /// Server on core 0, load on core 1.
    One,
    /// Server on both cores, load on core 1.
    Both,
}

impl Placement {
    fn server_cores(self) -> Cores {
        match self {
            Self::One => Cores(vec![0]),
            Self::Both => Cores(vec![0, 1]),
        }
    }

    /// Returns the name used in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::One => "one core",
            Self::Both => "both cores",
        }
    }
}

/// A workload and the metrics to measure for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Puts from 1,000 clients: throughput and CPU per put.
    Put,
    /// Puts from one client: latency.
    Latency,
    /// Linearizable reads from 64 clients.
    Get,
    /// Serializable reads from 64 clients.
    Serializable,
    /// Kubernetes-style updates.
    Txn,
    /// Kubernetes-style updates mixed with reads, lists and watches.
    Kube,
    /// Lists of 10,000 keys on average.
    List,
    /// Watch fan-out at a fixed event rate.
    Watch,
    /// Three members, with puts from 1,000 clients spread over all of them.
    ClusterPut,
    /// Three members, with linearizable reads from 64 clients on a follower.
    ClusterGet,
    /// Three members, whose leader is killed with SIGKILL: the time until writes resume.
    Failover,
    /// Three members, whose leader's fsyncs stall for 10 seconds: failed puts and the longest wait on that member.
    DiskStall,
    /// The same stall, with the client on a follower.
    DiskStallFollower,
    /// Three members, whose leader's fsyncs take 200 ms longer: put latency on that member.
    SlowDisk,
    /// Three members, all of whose fsyncs take 200 ms longer: elections and put latency.
    SlowDisks,
    /// Many keys: startup time, memory, and put latency during heavy background operations.
    Large,
    /// Startup time with many keys, and with ten times as many.
    Start,
    /// Four kinds of bursts of large requests, under a memory limit of 256 MiB. Needs root.
    MemoryBurst,
    /// Three members with a memory limit of 128 MiB each, and large puts until the quota is reached. It takes three
    /// minutes, and runs only one round. Needs root.
    MemoryCluster,
    /// The latency of small puts while 50 clients fetch large lists from the JSON gateway.
    Json,
    /// A store of 30 GB: 750,000 values of 20 kB on average, and 1,000 updates per second for 40 minutes.
    LargeObjects,
    /// Ten million values of 1 kB, and 10,500 updates per second for 30 minutes.
    ManyObjects,
    /// Saves a snapshot of 8 GB under load and restores it, with the etcdctl and etcdutl beside each server.
    SnapshotRestore,
    /// Restores 8 GB and 3 GB of log from a backup archive. It runs only for B, which must be retcd.
    BackupRestore,
    /// Replaces one of three members with 8 GB each, under load.
    Replace,
    /// 200 watches that resume from revision 1, after 200,000 writes.
    WatchResume,
    /// Kubernetes' mix on three members with mutual TLS, cloud volumes and 1 ms between them. Needs root, --tls
    /// and --separate-http-port.
    Production,
    /// Small puts on one member with such a volume.
    Volume,
    /// What that member writes to its volume for 200 puts of 2 kB per second. Use --seconds 600.
    VolumeBytes,
    /// Two hours in the production profile at 200 requests per second, with backup and short-lived clients. It reports
    /// whether the heap, descriptors, threads, files or latency grow. It runs only for B, which must be retcd.
    Soak,
    /// Three members with TLS between them, at 0, 20 and 200 puts per second: CPU time, wake-ups, bytes and memory.
    Everyday,
    /// Those puts in the production profile: latency beside its physical limit, and the bytes that reach the volumes.
    EverydayProduction,
    /// Saves, restores and exports an idle store of 0.5 GB, with the etcdctl and etcdutl beside each server.
    WholeStore,
    /// Puts and gets of 1 MB, a compaction of 200,000 deleted keys, and the creation of 20,000 watches.
    BulkRequests,
    /// 2,000 clients, each with a lease and a watch, return to a restarted member. They share 20 users. Needs --tls.
    Returning,
    /// The same through the server's grpc-proxy, with a round trip of 40 ms to the member.
    ReturningProxied,
    /// 300 such clients return directly, each with a user of its own, while another client writes. Needs --tls.
    ReturningUsers,
    /// 4,000 puts of 256 bytes and 1,500 puts of 10 kB per second, on a limited volume whose fsyncs are not delayed.
    /// If a server cannot keep up, lower --load.
    VolumeLimit,
    /// The time from the start of a new cluster to its first put: one member, one with peer port 0, and three.
    FirstPut,
    /// Hashes, paginated lists beside writes, get --hex, /metrics, and traffic through the gateway and the grpc-proxy.
    Operations,
    /// A compaction, and 100,000 leases that expire together: their duration, and the p99 of puts before and meanwhile.
    Upkeep,
    /// The same on a cloud volume. Needs root, --tls and --separate-http-port.
    VolumeUpkeep,
    /// etcd's benchmark in kubernetes/perf-tests: 150,000 pods on one member, and 1,000 puts per second times --load.
    Pods,
    /// 10,000 updates per second of 100,000 node leases on three members, with watches, lists and counts. Needs --tls
    /// and --separate-http-port.
    Nodes,
    /// 100,000 updates per second of a million node leases on one member.
    MillionNodes,
}

impl Scenario {
    /// Returns whether the scenario is left out by default, because of its duration or its needs.
    pub fn runs_only_on_request(self) -> bool {
        self.has_large_store() || self.has_volumes() || self == Self::Upkeep
    }

    /// Returns whether the scenario needs many gigabytes.
    fn has_large_store(self) -> bool {
        matches!(
            self,
            Self::LargeObjects
                | Self::ManyObjects
                | Self::SnapshotRestore
                | Self::BackupRestore
                | Self::Replace
                | Self::Pods
                | Self::Nodes
                | Self::MillionNodes
        )
    }

    /// Returns whether the scenario mounts volumes.
    fn has_volumes(self) -> bool {
        matches!(
            self,
            Self::Production
                | Self::EverydayProduction
                | Self::Volume
                | Self::VolumeBytes
                | Self::VolumeLimit
                | Self::VolumeUpkeep
                | Self::Soak
        )
    }

    fn uses_cluster(self) -> bool {
        matches!(self, Self::ClusterPut | Self::ClusterGet | Self::Failover) || self.delays_syncs()
    }

    fn delays_syncs(self) -> bool {
        matches!(self, Self::DiskStall | Self::DiskStallFollower | Self::SlowDisk | Self::SlowDisks)
    }

    /// Returns why the scenario cannot run, if so.
    fn obstacle(self, plan: &ComparePlan) -> Option<String> {
        match self {
            Self::MemoryBurst | Self::Json if plan.tls => {
                Some("its JSON clients do not support --tls".to_owned())
            }
            Self::Returning | Self::ReturningProxied | Self::ReturningUsers if !plan.tls => {
                Some("it needs --tls".to_owned())
            }
            Self::WholeStore | Self::Operations if plan.tls => Some("it does not support --tls".to_owned()),
            Self::Nodes if !plan.tls || !plan.separate_http_port => {
                Some("it needs --tls and --separate-http-port".to_owned())
            }
            Self::Pods | Self::Nodes | Self::MillionNodes => None,
            Self::MemoryBurst | Self::MemoryCluster => memory::obstacle(),
            _ if self.has_volumes() => production::obstacle(plan),
            _ if plan.tls && self.has_large_store() => Some("it does not support --tls".to_owned()),
            _ => None,
        }
    }

    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// The settings of a comparison.
#[derive(Clone, Debug)]
pub struct ComparePlan {
    /// The two server binaries with their extra arguments. The first is the baseline.
    pub programs: [(PathBuf, Vec<String>); 2],
    /// The names of the two servers in the table.
    pub labels: [String; 2],
    /// The parent of the data directories. It must be on a real disk.
    pub dir: PathBuf,
    /// The sets of cores on which to run the servers. All scenarios run once for each set.
    pub placements: Vec<Placement>,
    /// Rounds per scenario.
    pub rounds: usize,
    /// Scenarios to run.
    pub scenarios: Vec<Scenario>,
    /// The length of a measurement window.
    pub window: Duration,
    /// The number of keys in the `large` scenario.
    pub large_keys: u64,
    /// The first of six consecutive ports to use, or of nine with `separate_http_port`.
    pub base_port: u16,
    /// The binary to run as the echo server (`bench` itself). The echo server sends fixed responses and does no other
    /// work, so its throughput is the upper limit that the gRPC transport allows.
    pub echo: Option<PathBuf>,
    /// The bytes of memory to touch before each server start; see [`warm_memory`].
    pub warm_bytes: usize,
    /// Whether clients connect over TLS. The echo server does not support TLS and is then skipped.
    pub tls: bool,
    /// Whether both servers serve HTTP on a separate port (`--listen-client-http-urls`), as etcd's documentation
    /// recommends. When gRPC and HTTP share a TLS port, etcd serves gRPC through Go's much slower HTTP handler.
    pub separate_http_port: bool,
    /// Makes server B's clusters mixed ones. The values are indexes into `programs`: for the leader, for the follower that
    /// clients use, and for the other follower.
    pub mix: Option<[usize; 3]>,
    /// The options of the scenarios with large stores.
    pub scale: ScaleSettings,
}

/// The offset of the first HTTP port from `base_port`. The six lower ports are the client and peer ports of three
/// members.
const HTTP_PORT_OFFSET: u16 = 6;

/// The name of a metric, for example `put.per_second`.
pub type Metric = &'static str;
/// The values measured in one round of a scenario.
pub type Figures = Vec<(Metric, f64)>;

/// All measurements of a comparison.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Results {
    /// The names of servers A and B.
    pub labels: [String; 2],
    /// The measurements by placement and metric: one list for server A and one for server B, each in chronological
    /// order.
    pub values: BTreeMap<Placement, BTreeMap<String, [Vec<f64>; 2]>>,
    /// The median time of one small append and its fsync in the same directory, in microseconds.
    pub sync_us: f64,
    /// Puts and reads per second of the echo server, by placement.
    pub echo: BTreeMap<Placement, [f64; 2]>,
    /// Whether the clients connected over TLS.
    #[serde(default)]
    pub tls: bool,
    /// Whether the servers served HTTP on a separate port.
    #[serde(default)]
    pub separate_http_port: bool,
    /// The figures of the scenarios with large stores.
    #[serde(default)]
    pub scale: BTreeMap<Placement, Vec<ScaleRow>>,
    /// Why any of those scenarios did not complete, which figures of the soak were not flat, and whether hashes differed.
    #[serde(default)]
    pub failures: Vec<String>,
}

impl Results {
    fn add(&mut self, placement: Placement, which: usize, figures: Figures) {
        let metrics = self.values.entry(placement).or_default();
        for (metric, value) in figures {
            metrics.entry(metric.to_owned()).or_default()[which].push(value);
        }
    }

    /// Returns the medians of A and B.
    pub(crate) fn medians(&self, placement: Placement, metric: &str) -> Option<[f64; 2]> {
        let [a, b] = self.values.get(&placement)?.get(metric)?;
        Some([median(a)?, median(b)?])
    }
}

/// Returns the middle value, or the mean of the two middle values.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        length if length % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

/// Runs the comparison, and prints progress to stderr.
pub fn run(plan: &ComparePlan) -> anyhow::Result<Results> {
    ensure!(plan.rounds > 0, "at least one round is needed");
    // These run only on request, so a skipped one must not look like a success.
    for scenario in plan.scenarios.iter().filter(|it| it.runs_only_on_request()) {
        if let Some(reason) = scenario.obstacle(plan) {
            bail!("cannot run the scenario {}: {reason}", scenario.name());
        }
    }

    std::fs::create_dir_all(&plan.dir).with_context(|| format!("cannot create {}", plan.dir.display()))?;
    require_real_disk(&plan.dir)?;
    Cores(vec![1]).pin_this_thread().context("a comparison needs two cores")?;
    let tls = if plan.tls { Some(certificate(&plan.dir)?) } else { None };
    let mut results = Results {
        labels: plan.labels.clone(),
        tls: plan.tls,
        separate_http_port: plan.separate_http_port,
        ..Default::default()
    };
    results.sync_us = sync_probe(&plan.dir)?;
    for &placement in &plan.placements {
        let bench = Bench { plan, placement, tls: tls.clone() };
        if plan.echo.is_some() && !plan.tls {
            let figures = small::echo(&bench)?;
            eprintln!("{:<10} echo: {:.0} puts/s, {:.0} reads/s", placement.name(), figures[0], figures[1]);
            results.echo.insert(placement, figures);
        }
        for &scenario in &plan.scenarios {
            bench.scenario(scenario, &mut results)?;
        }
    }
    Ok(results)
}

/// The state of a comparison while it runs on one set of server cores.
struct Bench<'a> {
    plan: &'a ComparePlan,
    placement: Placement,
    tls: Option<tls::Settings>,
}

/// Creates a CA and one certificate for servers and clients, and enables TLS for all later connections of this process.
fn certificate(dir: &Path) -> anyhow::Result<tls::Settings> {
    let ca = tls::ca::Ca::new("bench")?;
    // `grpc-proxy` refuses a certificate with a common name.
    let leaf = tls::ca::Leaf::new("", &["127.0.0.1", "localhost"]);
    let (cert_file, key_file) = ca.issue(&leaf)?.write(dir, "server")?;
    let files =
        tls::Settings { cert_file, key_file, trusted_ca_file: ca.write(dir, "ca")?, ..Default::default() };
    crate::wire::encrypt(&files)?;
    Ok(files)
}

impl Bench<'_> {
    fn scenario(&self, scenario: Scenario, results: &mut Results) -> anyhow::Result<()> {
        let name = scenario.name();
        if let Some(reason) = scenario.obstacle(self.plan) {
            eprintln!("skipped the scenario {name}: {reason}");
            return Ok(());
        }
        let filled = match scenario {
            _ if scenario.has_large_store() => return scale::run(self, scenario, &name, results),
            _ if scenario.has_volumes() => return production::run(self, scenario, &name, results),
            Scenario::Start => return start::run(self, results),
            Scenario::Operations => return operations::run(self, &name, results),
            Scenario::Large => Some([large::fill(self, 0)?, large::fill(self, 1)?]),
            _ => None,
        };
        if let Some(filled) = &filled {
            for (which, fill) in filled.iter().enumerate() {
                results.add(self.placement, which, fill.figures.clone());
            }
        }
        let rounds = if scenario == Scenario::MemoryCluster { 1 } else { self.plan.rounds };
        self.rounds(&name, rounds, results, |which| match &filled {
            Some(filled) => large::round(self, which, &filled[which].dir),
            None if scenario.uses_cluster() => cluster::round(self, which, scenario),
            None if scenario == Scenario::MemoryBurst => memory::bursts(self, which),
            None if scenario == Scenario::MemoryCluster => memory::steady_writes(self, which),
            None if scenario == Scenario::Everyday => everyday::round(self, which),
            None if scenario == Scenario::FirstPut => first_put::round(self, which),
            None if scenario == Scenario::Upkeep => upkeep::round(self, which),
            None if scenario == Scenario::Json => json::round(self, which),
            None if scenario == Scenario::WatchResume => resume::round(self, which),
            None if scenario == Scenario::WholeStore => scale::whole_store::round(self, which),
            None if scenario == Scenario::BulkRequests => bulk_requests::round(self, which),
            None if scenario == Scenario::Returning => returning::round(self, which, Variant::Direct),
            None if scenario == Scenario::ReturningProxied => returning::round(self, which, Variant::Proxy),
            None if scenario == Scenario::ReturningUsers => returning::round(self, which, Variant::OwnUsers),
            None => small::round(self, which, scenario),
        })?;
        for fill in filled.into_iter().flatten() {
            std::fs::remove_dir_all(&fill.dir)?;
        }
        Ok(())
    }

    /// Measures the two servers in turn, and records their figures.
    fn rounds(
        &self,
        name: &str,
        rounds: usize,
        results: &mut Results,
        measure: impl Fn(usize) -> anyhow::Result<Figures>,
    ) -> anyhow::Result<()> {
        if self.plan.scale.only_b {
            bail!("the scenario {name} compares two servers: leave out --only-b");
        }

        for round in 0..rounds {
            for which in 0..2 {
                let figures = measure(which).with_context(|| {
                    format!("{}, scenario {name}, round {round}", self.plan.labels[which])
                })?;
                let text: Vec<_> =
                    figures.iter().map(|(metric, value)| format!("{metric} {value:.1}")).collect();
                let place = self.placement.name();
                eprintln!(
                    "{place:<10} {name:<12} round {round} {:<10} {}",
                    self.plan.labels[which],
                    text.join("  ")
                );
                results.add(self.placement, which, figures);
            }
        }
        Ok(())
    }

    /// Returns the path of a data directory for one server run, after removing any earlier content.
    fn fresh_dir(&self, which: usize, name: &str) -> anyhow::Result<PathBuf> {
        let dir = self.plan.dir.join(format!("{}-{name}", ["a", "b"][which]));
        match std::fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                bail!("cannot clear {}: {error}", dir.display())
            }
            _ => Ok(dir),
        }
    }

    /// Returns the settings of a single-member cluster.
    fn server_plan(&self, which: usize, data_dir: &Path) -> ServerPlan {
        let (program, extra_args) = &self.plan.programs[which];
        ServerPlan {
            program: program.clone(),
            name: "bench".into(),
            initial_cluster: String::new(),
            extra_args: extra_args.clone(),
            certificate: self.tls.as_ref().map(|files| (files.cert_file.clone(), files.key_file.clone())),
            data_dir: data_dir.to_owned(),
            log_file: self.plan.dir.join(format!("{}.log", ["a", "b"][which])),
            client_port: self.plan.base_port,
            http_port: self.plan.separate_http_port.then(|| self.plan.base_port + HTTP_PORT_OFFSET),
            peer_port: self.plan.base_port + 1,
            cores: self.placement.server_cores(),
        }
    }

    /// Starts a server and waits for its first linearizable read. Also returns how long that took.
    fn start(&self, which: usize, data_dir: &Path) -> anyhow::Result<(Server, Duration)> {
        warm_memory(self.plan.warm_bytes)?;
        // Flush earlier writes and deletions, so that they do not slow this server down.
        rustix::fs::sync();
        let mut server = Server::start(&self.server_plan(which, data_dir))?;
        let (address, started) = (server.address.clone(), server.started);
        let took = wait_serving(&address, started, Duration::from_secs(120), || server.check_alive())?;
        Ok((server, took))
    }
}

/// The time that a server gets to shut down.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the median time to append 2,300 bytes and fsync them, in microseconds.
fn sync_probe(dir: &Path) -> anyhow::Result<f64> {
    use std::os::unix::fs::FileExt;
    const APPEND_BYTES: usize = 2300;
    const APPENDS: usize = 300;
    let path = dir.join("sync-probe");
    let file = std::fs::File::options().create(true).truncate(true).write(true).read(true).open(&path)?;
    file.write_all_at(&vec![0; APPEND_BYTES * APPENDS], 0)?;
    file.sync_all()?;
    let block = vec![1u8; APPEND_BYTES];
    let mut times = Vec::new();
    for number in 0..APPENDS {
        let begun = Instant::now();
        file.write_all_at(&block, (number * APPEND_BYTES) as u64)?;
        file.sync_data()?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    std::fs::remove_file(&path)?;
    median(&times).context("no fsync latency was measured")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
