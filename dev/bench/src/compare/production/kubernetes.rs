//! The load of Kubernetes' API servers: at a fixed rate, when they reconnect, and at saturation.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::time::{sleep, timeout};

use super::members::Members;
use crate::compare::client::Client;
use crate::compare::cost::Cost;
use crate::compare::small::plan_of;
use crate::compare::{Figures, Scenario, resume};
use crate::load::LoadPlan;
use crate::load::fill::{self, FillPlan};
use crate::wire::{local_runtime, scheme};

const REQUESTS_PER_SECOND: f64 = 500.0;
/// The longest time between two compactions. Kubernetes' five minutes would fill a volume at saturation.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The API server repeats a progress request at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Each API server has one watch for each kind of resource.
const RESOURCES: u64 = 100;

pub(super) fn round(members: &Members<'_>, window: Duration) -> anyhow::Result<Figures> {
    let plan = plan_of(Scenario::Kube, window);
    let address = &members.servers[0].address;

    let steady = LoadPlan { rate: Some(REQUESTS_PER_SECOND), ..plan.clone() };
    let (steady, (progress_p99, ())) = members.measure_beside(&steady, async |end| {
        tokio::try_join!(progress_p99(members, end), compact(address, window, end))
    })?;
    let reconnect = reconnect(members, &plan)?;
    let (peak, ()) = members.measure_beside(&plan, async |end| compact(address, window, end).await)?;

    let (steady_updates, peak_updates) = (steady.class("txn")?, peak.class("txn")?);
    Ok(vec![
        ("steady.txn_p50_us", steady_updates.p50_us),
        ("steady.txn_p99_us", steady_updates.p99_us),
        ("steady.get_p99_us", steady.class("get")?.p99_us),
        ("steady.progress_p99_us", progress_p99.as_secs_f64() * 1e6),
        ("steady.cpu_us", steady.cpu_us_per_request()?),
        ("steady.bytes", steady.written.bytes / steady_updates.count as f64),
        ("steady.writes", steady.written.writes * 1e3 / steady_updates.count as f64),
        ("reconnect.ms", reconnect.wall_ms),
        ("reconnect.cpu_ms", reconnect.cpu_ms),
        ("peak.per_second", peak.report.operations_per_second()),
        ("peak.txn_p99_us", peak_updates.p99_us),
        ("peak.cpu_us", peak.cpu_us_per_request()?),
        ("peak.bytes", peak.written.bytes / peak_updates.count as f64),
        ("peak.writes", peak.written.writes * 1e3 / peak_updates.count as f64),
    ])
}

/// Compacts at the end of each interval, to the revision of its start.
async fn compact(address: &str, window: Duration, end: Instant) -> anyhow::Result<()> {
    let client = Client::connect(address).await?;
    let interval = COMPACTION_INTERVAL.min(window / 2);
    while Instant::now() + interval < end {
        let revision = client.revision().await?;
        sleep(interval).await;
        client.compact(revision).await?;
    }
    Ok(())
}

/// Measures what a consistent read from the watch cache waits for: the current revision, and then a progress
/// notification for it.
async fn progress_p99(members: &Members<'_>, end: Instant) -> anyhow::Result<Duration> {
    let mut caches = Vec::new();
    for server in &members.servers {
        let client = Client::connect(&server.address).await?;
        let watch =
            client.watch(pb::WatchCreateRequest { key: "quiet".into(), ..Default::default() }).await?;
        caches.push((client, watch));
    }

    let mut latencies = Vec::new();
    while Instant::now() < end {
        let (client, watch) = &mut caches[latencies.len() % members.servers.len()];
        let begun = Instant::now();
        let wanted = client.revision().await?;

        let mut reached = 0;
        while reached < wanted {
            ensure!(begun.elapsed() < PROGRESS_TIMEOUT, "a progress request got no answer");
            watch.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))?;
            if let Ok(response) = timeout(PROGRESS_INTERVAL, watch.next()).await {
                reached = response?.header.unwrap_or_default().revision;
            }
        }
        latencies.push(begun.elapsed());
        sleep(PROBE_INTERVAL).await;
    }

    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).copied().context("no progress notification was measured")
}

/// Updates every key while no watcher is connected, and then resumes the watches of one API server per member.
fn reconnect(members: &Members<'_>, plan: &LoadPlan) -> anyhow::Result<Cost> {
    let address = &members.servers[0].address;
    let last_seen = local_runtime()?.block_on(async { Client::connect(address).await?.revision().await })?;
    fill::run(&FillPlan {
        endpoint: format!("{}://{address}", scheme()),
        space: plan.space.clone(),
        first: 0,
        connections: 4,
        in_flight: plan.clients,
    })?;

    let keys = plan.space.keys / RESOURCES;
    let watch = |resource| pb::WatchCreateRequest {
        key: plan.space.key(resource * keys),
        range_end: plan.space.key((resource + 1) * keys),
        start_revision: last_seen + 1,
        prev_kv: true,
        ..Default::default()
    };
    resume::catch_up(&members.servers, &(0..RESOURCES).map(watch).collect::<Vec<_>>(), keys as usize)
}
