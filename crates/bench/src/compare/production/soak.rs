//! Looks for leaks: hours of Kubernetes' load with continuous backup, while connections, watches and leases come and go.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use proto::etcdserverpb as pb;

use super::members::Members;
use super::volume::Volume;
use crate::compare::client::Client;
use crate::compare::small::plan_of;
use crate::compare::{Bench, Results, ScaleRow, Scenario, median};
use crate::load::LoadPlan;
use crate::process::memory;

const CYCLES: u32 = 24;
const REQUESTS_PER_SECOND: f64 = 200.0;
const VISIT_INTERVAL: Duration = Duration::from_millis(200);
const LEASE_SECONDS: i64 = 10;
/// The figures of a cycle. All but the latency are sums over the members.
const FIGURES: [&str; 5] = ["heap, MiB", "descriptors", "threads", "files", "update p99, ms"];

/// Runs server B, and reports the median of each figure in the last two quarters of the run.
pub(super) fn run(bench: &Bench<'_>, volumes: &[Volume], results: &mut Results) -> anyhow::Result<()> {
    let settings = &bench.plan.scale;
    let cycles = settings.cycles.unwrap_or(CYCLES) as usize;
    ensure!(cycles >= 4, "the soak needs at least four --cycles");

    let archive = std::path::absolute(bench.fresh_dir(1, "archive")?)?;
    fs::create_dir(&archive)?;
    let members = Members::start(bench, 1, volumes, &[format!("--backup-url={}", archive.display())])?;
    let plan = LoadPlan {
        rate: Some(REQUESTS_PER_SECOND * settings.load),
        ..plan_of(Scenario::Kube, settings.cycle())
    };

    let mut samples = Vec::new();
    for cycle in 1..=cycles {
        let (measured, [heap, descriptors, threads, files]) = members.measure_beside(&plan, async |end| {
            let client = Client::connect(&members.servers[0].authority).await?;
            let (halfway, revision) = (end - settings.cycle() / 2, client.revision().await?);
            churn(&members, halfway).await?;

            let held = resources(&members)?;
            client.compact(revision).await?;
            churn(&members, end).await?;
            Ok(held)
        })?;

        let sample = [heap, descriptors, threads, files, measured.class("txn")?.p99_us / 1e3];
        let shown: Vec<_> =
            FIGURES.iter().zip(sample).map(|(name, value)| format!("{name} {value:.0}")).collect();
        eprintln!("soak cycle {cycle}: {}", shown.join("; "));
        samples.push(sample);
    }

    let (third, fourth) = samples[cycles / 2..].split_at(cycles / 4);
    for (at, figure) in FIGURES.iter().enumerate() {
        for (name, quarter) in [("third", third), ("fourth", fourth)] {
            let value = median(&quarter.iter().map(|sample| sample[at]).collect::<Vec<_>>());
            let row = ScaleRow { what: format!("soak, {name} quarter: {figure}"), values: [None, value] };
            results.scale.entry(bench.placement).or_default().push(row);
        }
    }

    drop(members);
    Ok(fs::remove_dir_all(archive)?)
}

/// Runs short-lived clients. Each writes and watches a key with a lease, and leaves without cleaning up.
async fn churn(members: &Members<'_>, end: Instant) -> anyhow::Result<()> {
    for server in members.servers.iter().cycle().take_while(|_| Instant::now() < end) {
        let client = Client::connect(&server.authority).await?;
        let grant = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease = client.call::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await?.id;
        let put = pb::PutRequest { key: format!("visitors/{lease}").into(), lease, ..Default::default() };

        let mut watch =
            client.watch(pb::WatchCreateRequest { key: put.key.clone(), ..Default::default() }).await?;
        client.call::<pb::PutResponse>("KV/Put", &put).await?;
        ensure!(watch.next().await?.events.len() == 1, "a watch missed its event");
        tokio::time::sleep(VISIT_INTERVAL).await;
    }
    Ok(())
}

/// Returns the first four [`FIGURES`].
fn resources(members: &Members<'_>) -> anyhow::Result<[f64; 4]> {
    let count = |dir: &Path| fs::read_dir(dir).map(|entries| entries.count() as f64);
    let [mut heap, mut descriptors, mut threads, mut files] = [0.0; 4];

    for (server, volume) in members.servers.iter().zip(members.volumes) {
        let process = Path::new("/proc").join(server.pid().to_string());
        heap += (memory(server.pid())?.anon_bytes >> 20) as f64;
        descriptors += count(&process.join("fd"))?;
        threads += count(&process.join("task"))?;
        for dir in ["data/member", "data/member/snap", "data/member/wal"] {
            files += count(&volume.dir.join(dir))?;
        }
    }
    Ok([heap, descriptors, threads, files])
}
