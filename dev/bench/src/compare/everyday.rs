//! What three members cost at the load of an ordinary control plane. Nothing is batched at these rates, so the cost is
//! in the hand-offs between threads and members.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::small::checked;
use super::{Bench, Figures, Metric, cluster};
use crate::load::fill::{self, FillPlan};
use crate::load::{self, LoadPlan};
use crate::process::{Activity, Memory, Server, ServerPlan, activity, memory, wait_serving};
use crate::wire::scheme;

pub(super) const VALUE_BYTES: usize = 2000;
const STORED_KEYS: u64 = 3000;
const UPDATED_KEYS: u64 = 200;
/// The time in which the members finish the work that their start and the stored keys have caused.
const SETTLING_TIME: Duration = Duration::from_secs(4);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The puts per second, and the metrics for their CPU time, wake-ups and bytes.
const RATES: [(f64, [Metric; 3]); 3] = [
    (0.0, ["idle.millicores", "idle.wake_ups", "idle.kb"]),
    (20.0, ["light.millicores", "light.wake_ups", "light.kb"]),
    (200.0, ["busy.millicores", "busy.wake_ups", "busy.kb"]),
];

/// Runs all rates on a new cluster with TLS between the peers. Each figure is a sum over the members.
pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let plans = cluster::plans(bench, which, &dir).into_iter().map(with_peer_tls);
    let mut servers = plans.map(|plan| Server::start(&plan)).collect::<anyhow::Result<Vec<_>>>()?;
    for server in &mut servers {
        wait_serving(&server.address.clone(), server.started, START_TIMEOUT, || server.check_alive())?;
    }
    let puts = prepare(&servers, bench.plan.window)?;

    let mut figures = Figures::new();
    for (rate, metrics) in RATES {
        let per_second = if rate == 0.0 {
            measure(&servers, Instant::now() + puts.duration)?
        } else {
            let plan = LoadPlan { rate: Some(rate), ..puts.clone() };
            let (report, per_second) = load::run_beside(&plan, |end| measure(&servers, end))?;
            checked(report)?;
            per_second
        };
        figures.extend(metrics.into_iter().zip(per_second));
    }

    let used: Memory = servers.iter().map(|server| memory(server.pid())).sum::<anyhow::Result<_>>()?;
    figures.push(("busy.rss_mib", (used.rss_bytes >> 20) as f64));
    figures.push(("busy.anon_mib", (used.anon_bytes >> 20) as f64));

    drop(servers);
    std::fs::remove_dir_all(&dir)?;
    Ok(figures)
}

/// Stores some keys, and returns a plan for puts through a follower. The caller must set its rate.
pub(super) fn prepare(servers: &[Server], window: Duration) -> anyhow::Result<LoadPlan> {
    let endpoint = format!("{}://{}", scheme(), cluster::find_member(servers, false)?.address);
    let mut puts = LoadPlan {
        endpoints: vec![endpoint.clone()],
        duration: window,
        connections: 1,
        clients: 16,
        ..Default::default()
    };
    puts.space.value_bytes = VALUE_BYTES;

    puts.space.keys = STORED_KEYS;
    fill::run(&FillPlan { endpoint, space: puts.space.clone(), first: 0, connections: 1, in_flight: 64 })?;
    sleep(SETTLING_TIME);

    puts.space.keys = UPDATED_KEYS;
    Ok(puts)
}

/// The added flags replace the plain peer URLs, because the last flag takes effect.
pub(super) fn with_peer_tls(mut plan: ServerPlan) -> ServerPlan {
    let url = format!("https://127.0.0.1:{}", plan.peer_port);
    plan.initial_cluster = plan.initial_cluster.replace("http://", "https://");
    plan.extra_args.extend([
        "--peer-auto-tls".to_owned(),
        format!("--listen-peer-urls={url}"),
        format!("--initial-advertise-peer-urls={url}"),
    ]);
    plan
}

/// Returns the millicores, and the wake-ups and kilobytes per second, from now until `end`.
fn measure(servers: &[Server], end: Instant) -> anyhow::Result<[f64; 3]> {
    let read = || servers.iter().map(|server| activity(server.pid())).collect::<anyhow::Result<Vec<_>>>();
    let (before, start) = (read()?, Instant::now());
    sleep(end.saturating_duration_since(start));
    let (after, seconds) = (read()?, start.elapsed().as_secs_f64());

    let per_second = |count: fn(&Activity, &Activity) -> f64| {
        after.iter().zip(&before).map(|(after, before)| count(after, before)).sum::<f64>() / seconds
    };
    Ok([
        per_second(|after, before| (after.cpu - before.cpu).as_secs_f64() * 1e3),
        per_second(|after, before| after.wake_ups_since(before) as f64),
        per_second(|after, before| (after.written_bytes - before.written_bytes) as f64 / 1e3),
    ])
}
