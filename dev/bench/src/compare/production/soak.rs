//! Looks for leaks: hours of Kubernetes' load with continuous backup, while connections, watches and leases come and go.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use proto::{etcdserverpb as pb, retcdpb};
use tokio::time::{sleep, timeout};

use super::members::Members;
use super::volume::Volume;
use crate::compare::client::Client;
use crate::compare::small::plan_of;
use crate::compare::{Bench, Results, ScaleRow, Scenario, median};
use crate::load::LoadPlan;
use crate::process::memory;
use crate::wire::{Channel, Method};

const CYCLES: u32 = 24;
const REQUESTS_PER_SECOND: f64 = 200.0;
const VISIT_INTERVAL: Duration = Duration::from_millis(200);
const LEASE_SECONDS: i64 = 10;
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How far the archive may be behind the cluster at the end of a cycle.
const MAX_BACKUP_LAG: Duration = Duration::from_secs(60);

/// Something that is measured once in each cycle.
struct Figure {
    name: &'static str,
    /// The figure is flat if it grows by at most this factor from the third quarter of the run to the fourth.
    max_growth: f64,
    /// Growth by up to this amount is within the spread of a healthy run.
    noise: f64,
}

/// All but the latency are sums over the members.
const FIGURES: [Figure; 5] = [
    Figure { name: "heap, MiB", max_growth: 1.1, noise: 0.0 },
    Figure { name: "descriptors", max_growth: 1.05, noise: 0.0 },
    Figure { name: "threads", max_growth: 1.1, noise: 0.0 },
    Figure { name: "files", max_growth: 1.1, noise: 0.0 },
    Figure { name: "update p99, ms", max_growth: 1.25, noise: 5.0 },
];

type Sample = [f64; FIGURES.len()];

/// Runs server B, and reports the median of each figure in the last two quarters of the run. A figure that is not flat
/// is recorded as a failure.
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

    let begun = SystemTime::now();
    let mut samples = Vec::new();
    for cycle in 1..=cycles {
        let (measured, [heap, descriptors, threads, files]) = members.measure_beside(&plan, async |end| {
            let client = Client::connect(&members.servers[0].address).await?;
            let (halfway, revision) = (end - settings.cycle() / 2, client.revision().await?);
            let visits = async {
                churn(&members, halfway).await?;
                let held = resources(&members)?;
                client.compact(revision).await?;
                churn(&members, end).await?;
                Ok(held)
            };
            let watched = &members.servers[cycle % members.servers.len()].address;
            let (held, ()) = tokio::try_join!(visits, watch_all_revisions(watched, end))?;

            check_backup(&members, begun).await?;
            Ok(held)
        })?;

        let sample = [heap, descriptors, threads, files, measured.class("txn")?.p99_us / 1e3];
        let shown: Vec<_> =
            FIGURES.iter().zip(sample).map(|(figure, value)| format!("{} {value:.0}", figure.name)).collect();
        eprintln!("soak cycle {cycle}: {}", shown.join("; "));
        samples.push(sample);
    }

    judge(&samples, results.scale.entry(bench.placement).or_default(), &mut results.failures);

    drop(members);
    Ok(fs::remove_dir_all(archive)?)
}

fn judge(samples: &[Sample], rows: &mut Vec<ScaleRow>, failures: &mut Vec<String>) {
    let (third, fourth) = samples[samples.len() / 2..].split_at(samples.len() / 4);
    for (at, Figure { name, max_growth, noise }) in FIGURES.iter().enumerate() {
        let [before, after] = [third, fourth].map(|quarter| {
            let values: Vec<_> = quarter.iter().map(|sample| sample[at]).collect();
            median(&values).expect("a quarter has at least one cycle")
        });

        for (quarter, value) in [("third", before), ("fourth", after)] {
            rows.push(ScaleRow {
                what: format!("soak, {quarter} quarter: {name}"),
                values: [None, Some(value)],
            });
        }
        if after > before * max_growth && after > before + noise {
            failures.push(format!("scenario soak: {name} grew from {before:.0} to {after:.0}"));
        }
    }
}

/// Watches all keys until `end`, and fails if a revision is missing.
async fn watch_all_revisions(address: &str, end: Instant) -> anyhow::Result<()> {
    let client = Client::connect(address).await?;
    let mut last = client.revision().await?;
    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: last + 1,
        ..Default::default()
    };
    let mut watch = client.watch(create).await?;

    while Instant::now() < end {
        let Ok(response) = timeout(EVENT_TIMEOUT, watch.next()).await else {
            // The writes stop at `end`.
            ensure!(Instant::now() >= end, "a watch of all keys stopped at revision {last}");
            break;
        };
        for kv in response?.events.iter().flat_map(|event| &event.kv) {
            ensure!((last..=last + 1).contains(&kv.mod_revision), "a watch missed revision {}", last + 1);
            last = kv.mod_revision;
        }
    }
    Ok(())
}

/// Fails unless every member reports a backup that is healthy, up to date, and without a gap since `begun`.
async fn check_backup(members: &Members<'_>, begun: SystemTime) -> anyhow::Result<()> {
    for server in &members.servers {
        let channel = Channel::connect(&server.address).await?;
        let method = Method::new(&server.address, "/retcdpb.Backup/Status")?;
        let status: retcdpb::BackupStatusResponse =
            channel.call(&method, &retcdpb::BackupStatusRequest {}).await?;
        ensure!(status.errors.is_empty(), "the backup fails: {}", status.errors.join("; "));
        ensure!(status.last_full > 0, "the archive has no full backup");

        let stored_until = SystemTime::UNIX_EPOCH + Duration::from_millis(status.stored_until);
        let lag = stored_until.elapsed().unwrap_or_default();
        ensure!(lag <= MAX_BACKUP_LAG, "the backup is {} s behind", lag.as_secs());

        // The full backup after a gap clears the error, and starts a new window.
        let window_start = SystemTime::UNIX_EPOCH + Duration::from_millis(status.window_start);
        ensure!(window_start <= begun + MAX_BACKUP_LAG, "the archive cannot restore the whole run");
    }
    Ok(())
}

/// Runs short-lived clients. Each writes and watches a key with a lease, and leaves without cleaning up.
async fn churn(members: &Members<'_>, end: Instant) -> anyhow::Result<()> {
    for server in members.servers.iter().cycle().take_while(|_| Instant::now() < end) {
        let client = Client::connect(&server.address).await?;
        let grant = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease = client.call::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await?.id;
        let put = pb::PutRequest { key: format!("visitors/{lease}").into(), lease, ..Default::default() };

        let mut watch =
            client.watch(pb::WatchCreateRequest { key: put.key.clone(), ..Default::default() }).await?;
        let written = client.call::<pb::PutResponse>("KV/Put", &put).await?.header.unwrap_or_default();

        let response = timeout(EVENT_TIMEOUT, watch.next()).await.context("a watch got no event")??;
        let revisions: Vec<_> =
            response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).collect();
        ensure!(revisions == [written.revision], "a watch missed its event");
        sleep(VISIT_INTERVAL).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(descriptors: [f64; 8]) -> Vec<String> {
        let samples = descriptors.map(|descriptors| [100.0, descriptors, 60.0, 40.0, 12.0]);
        let mut failures = Vec::new();
        judge(&samples, &mut Vec::new(), &mut failures);
        failures
    }

    #[test]
    fn only_growth_in_the_second_half_fails() {
        assert_eq!(failures([50.0, 100.0, 150.0, 200.0, 200.0, 201.0, 199.0, 202.0]), [""; 0]);
        assert_eq!(
            failures([100.0, 110.0, 120.0, 130.0, 140.0, 150.0, 160.0, 170.0]),
            ["scenario soak: descriptors grew from 145 to 165"]
        );
    }
}
