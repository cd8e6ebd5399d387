//! The loads that the largest Kubernetes clusters publish, at a fixed rate and through several compactions.
//!
//! The number of clients bounds the writes in flight. A server that cannot keep up is therefore saturated, and the
//! achieved rate is the highest that it sustains. Its latencies then include the backlog of the schedule.
//!
//! **Source**: `clusterloader2/testing/etcd` in kubernetes/perf-tests, for the load of `pods`.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::etcdserverpb as pb;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until};

use super::Run;
use super::member::Member;
use crate::compare::client::Client;
use crate::compare::everyday::with_peer_tls;
use crate::compare::small::checked;
use crate::compare::{Scenario, cluster};
use crate::load::fill::{self, FillPlan};
use crate::load::ops::{KeySpace, Workload};
use crate::load::report::Report;
use crate::load::{self, LoadPlan};
use crate::process::{ServerPlan, cpu_time, memory};
use crate::wire::{local_runtime, scheme};

/// The first compaction removes nothing, because every key has only one revision at the start.
const COMPACTIONS: u32 = 4;
const CYCLE_SECONDS: u32 = 90;
/// An estimate of the encoded size of the Pod that perf-tests writes.
const POD_BYTES: usize = 10_000;
const LEASE_BYTES: usize = 500;
/// etcd refuses writes while it has more than 5,000 entries to apply.
const LEASE_CLIENTS: usize = 3000;
/// The number of watches in [`Workload::WatchedTxn`].
const API_SERVERS: f64 = 3.0;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
const COUNTS_PER_LIST: usize = 10;
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);
/// A load is sustained if neither its writes nor its watches are further behind at the end.
const MAX_BEHIND_SECONDS: f64 = 1.0;

pub(super) async fn run(run: &mut Run<'_>, scenario: Scenario) -> anyhow::Result<()> {
    let cycle = Duration::from_secs(run.settings.cycle_seconds.unwrap_or(CYCLE_SECONDS).into());
    let compactions = run.settings.cycles.unwrap_or(COMPACTIONS);
    ensure!(compactions > 0 && !cycle.is_zero(), "--cycles and --cycle-seconds must be at least 1");

    let members = start(run, scenario).await?;
    let addresses: Vec<_> = members.iter().map(|member| member.server.address.clone()).collect();
    let plan = LoadPlan {
        endpoints: addresses.iter().map(|address| format!("{}://{address}", scheme())).collect(),
        pids: members.iter().map(|member| member.server.pid()).collect(),
        // Without a warmup, every write is counted, so the last revision is known.
        warmup: Duration::ZERO,
        duration: cycle * (compactions + 1),
        ..load_of(scenario, run.settings.load)
    };

    let client = Client::connect(&members[0].server.address).await?;
    if plan.workload == Workload::Put {
        // The other workloads write their keys themselves.
        let endpoint = plan.endpoints[0].clone();
        let pods = FillPlan { endpoint, space: plan.space.clone(), first: 0, connections: 4, in_flight: 64 };
        spawn_blocking(move || fill::run(&pods)).await??;
        client.commit_database().await?;
    }

    let background = Background { plan: plan.clone(), addresses, cycle };
    let (report, observed) = spawn_blocking(move || {
        load::run_beside(&background.plan, |end| local_runtime()?.block_on(background.run(end)))
    })
    .await??;

    let written = record_load(run, &plan, &report)?;
    record_background(run, observed)?;
    run.record("database file, GB", members[0].file_gb()?);

    checked(report)?;
    // A new store has revision 1. An update whose comparison fails is answered too, but adds no revision.
    let expected = i64::try_from(1 + plan.space.keys + written)?;
    let revision = client.revision().await?;
    ensure!(revision == expected, "the acknowledged writes lead to revision {expected}, not {revision}");
    check_count(&client, &plan.space).await
}

/// Returns the keys, the clients and the rate, which is multiplied by `factor`.
fn load_of(scenario: Scenario, factor: f64) -> LoadPlan {
    let space = |prefix: &str, keys, value_bytes| KeySpace {
        prefix: prefix.to_owned(),
        keys,
        key_bytes: prefix.len() + 8,
        value_bytes,
        sequential: true,
    };
    // Each node updates its lease every ten seconds.
    let leases = |workload, nodes: u64| LoadPlan {
        workload,
        space: space("/registry/leases/kube-node-lease/node-", nodes, LEASE_BYTES),
        connections: 6,
        clients: LEASE_CLIENTS,
        rate: Some(nodes as f64 / 10.0 * factor),
        ..Default::default()
    };

    match scenario {
        Scenario::Pods => {
            // Each writer has one connection and ten clients, and sends 100 puts per second.
            let writers = (10.0 * factor).ceil() as usize;
            LoadPlan {
                workload: Workload::Put,
                space: space("/registry/pods/default/pod-", 150_000, POD_BYTES),
                connections: writers,
                clients: 10 * writers,
                rate: Some(1000.0 * factor),
                ..Default::default()
            }
        }
        Scenario::Nodes => leases(Workload::WatchedTxn, 100_000),
        Scenario::MillionNodes => leases(Workload::Txn, 1_000_000),
        _ => unreachable!("{scenario:?} is not a sustained load"),
    }
}

async fn start(run: &Run<'_>, scenario: Scenario) -> anyhow::Result<Vec<Member>> {
    let mut plans: Vec<ServerPlan> = match scenario {
        Scenario::Nodes => {
            cluster::plans(run.bench, run.which, &run.dir).into_iter().map(with_peer_tls).collect()
        }
        _ => vec![run.single_member()],
    };
    if scenario == Scenario::Pods {
        plans[0].extra_args.push("--metrics=extensive".to_owned());
    }

    let mut members =
        plans.iter().map(|plan| Member::spawn(plan, None)).collect::<anyhow::Result<Vec<_>>>()?;
    for member in &mut members {
        member.wait_serving().await?;
    }
    Ok(members)
}

/// Returns the number of acknowledged writes.
fn record_load(run: &mut Run<'_>, plan: &LoadPlan, report: &Report) -> anyhow::Result<u64> {
    let rate = plan.rate.expect("a sustained load has a fixed rate");
    let writes = report.class("put").or(report.class("txn")).context("no write was measured")?;
    let mut behind_seconds = report.not_started as f64 / rate;
    run.record("offered writes, per second", rate);
    run.record("achieved writes, per second", writes.per_second);
    run.record("writes behind at the end, s", behind_seconds);
    run.record("failed writes", writes.errors as f64);
    run.record("write p50, ms", writes.p50_us / 1e3);
    run.record("write p99, ms", writes.p99_us / 1e3);

    if plan.workload == Workload::WatchedTxn {
        let events = report.class("event").context("no event was received")?;
        let missing_seconds = (writes.per_second - events.per_second / API_SERVERS).max(0.0) * report.seconds
            / writes.per_second;
        behind_seconds = behind_seconds.max(missing_seconds);
        run.record("watch lag p99, ms", events.p99_us / 1e3);
        run.record("watches behind at the end, s", missing_seconds);
        run.record("failed watches", events.errors as f64);
    }
    run.record("sustained", f64::from(report.errors() == 0 && behind_seconds < MAX_BEHIND_SECONDS));

    let used = report.server.context("the server's resource use was not measured")?;
    run.record("server CPU, cores", used.cores);
    run.record("server CPU per write, µs", used.cpu_us_per_op);
    run.record("RSS at the end, with mapped files, MiB", (used.memory.rss_bytes >> 20) as f64);
    Ok(writes.count)
}

fn record_background(run: &mut Run<'_>, observed: Observed) -> anyhow::Result<()> {
    run.record("load generator CPU, cores", observed.own_cores);
    for (number, mib) in observed.heaps_mib.iter().enumerate() {
        run.record(&format!("largest heap in cycle {}, MiB", number + 1), *mib);
    }
    if let [.., before, last] = observed.heaps_mib[..] {
        run.record("its growth in the last cycle, %", (last / before - 1.0) * 100.0);
    }

    for (what, outcome) in [("compaction", observed.compactions), ("paginated list", observed.lists)] {
        let durations = outcome.with_context(|| format!("a {what} or its check failed"))?;
        if let Some(longest) = durations.iter().max() {
            run.record(&format!("{what}s"), durations.len() as f64);
            run.record(&format!("longest {what}, s"), longest.as_secs_f64());
        }
    }
    Ok(())
}

/// The work and the measurements beside the writes.
struct Background {
    plan: LoadPlan,
    addresses: Vec<String>,
    cycle: Duration,
}

/// A failed compaction or list is kept here, so that the figures of the writes are still reported.
struct Observed {
    own_cores: f64,
    /// The largest sum of the members' heaps in each cycle.
    heaps_mib: Vec<f64>,
    compactions: anyhow::Result<Vec<Duration>>,
    lists: anyhow::Result<Vec<Duration>>,
}

impl Background {
    async fn run(&self, end: Instant) -> anyhow::Result<Observed> {
        let begun = end - self.plan.duration;
        let cpu_before = cpu_time(std::process::id())?;

        let (heaps_mib, compactions, lists) =
            tokio::join!(self.sample_heaps(begun, end), self.compact(begun, end), self.count_and_list(end));

        let own_cores = (cpu_time(std::process::id())? - cpu_before).div_duration_f64(self.plan.duration);
        Ok(Observed { own_cores, heaps_mib: heaps_mib?, compactions, lists })
    }

    async fn sample_heaps(&self, begun: Instant, end: Instant) -> anyhow::Result<Vec<f64>> {
        let mut heaps_mib = Vec::new();
        let mut cycle_end = begun + self.cycle;
        while cycle_end <= end {
            let mut largest = 0;
            while Instant::now() < cycle_end {
                let heaps = self.plan.pids.iter().map(|pid| memory(*pid).map(|used| used.anon_bytes));
                largest = u64::max(largest, heaps.sum::<anyhow::Result<u64>>()?);
                sleep(MEMORY_INTERVAL).await;
            }
            heaps_mib.push((largest >> 20) as f64);
            cycle_end += self.cycle;
        }
        Ok(heaps_mib)
    }

    /// Compacts as Kubernetes does: after each cycle, to the revision at the previous compaction.
    async fn compact(&self, begun: Instant, end: Instant) -> anyhow::Result<Vec<Duration>> {
        let client = Client::connect(&self.addresses[0]).await?;
        let mut revision = client.revision().await?;
        let mut durations = Vec::new();

        let mut due = begun + self.cycle;
        while due.max(Instant::now()) < end {
            sleep_until(due.into()).await;
            let earlier = std::mem::replace(&mut revision, client.revision().await?);

            let started = Instant::now();
            client.compact_physically(earlier).await?;
            durations.push(started.elapsed());
            due += self.cycle;
        }
        Ok(durations)
    }

    /// Reads as the API servers do, from each member in turn. Returns the durations of the lists.
    async fn count_and_list(&self, end: Instant) -> anyhow::Result<Vec<Duration>> {
        let mut durations = Vec::new();
        while self.plan.workload == Workload::WatchedTxn && Instant::now() < end {
            let client = Client::connect(&self.addresses[durations.len() % self.addresses.len()]).await?;
            let started = Instant::now();
            client.list_in_pages(&self.plan.space, client.revision().await?, async |_| Ok(())).await?;
            durations.push(started.elapsed());

            for _ in (0..COUNTS_PER_LIST).take_while(|_| Instant::now() < end) {
                check_count(&client, &self.plan.space).await?;
                sleep(COUNT_INTERVAL).await;
            }
        }
        Ok(durations)
    }
}

async fn check_count(client: &Client<'_>, space: &KeySpace) -> anyhow::Result<()> {
    let request = pb::RangeRequest {
        key: space.key(0),
        range_end: space.end(),
        count_only: true,
        ..Default::default()
    };
    let count = client.call::<pb::RangeResponse>("KV/Range", &request).await?.count;
    ensure!(count as u64 == space.keys, "the server counts {count} keys instead of {}", space.keys);
    Ok(())
}
