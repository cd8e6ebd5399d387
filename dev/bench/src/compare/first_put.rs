//! The time from the start of a new cluster until each of its members has acknowledged a put.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::{Bench, Figures, cluster};
use crate::process::{Server, ServerPlan};
use crate::wire::local_runtime;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let single = bench.server_plan(which, &dir);
    let mut any_port = single.clone();
    // The last flag takes effect.
    any_port.extra_args.push("--listen-peer-urls=http://127.0.0.1:0".to_owned());

    let mut figures = Figures::new();
    for (metric, plans) in [
        ("first_put.single_ms", vec![single]),
        ("first_put.any_port_ms", vec![any_port]),
        ("first_put.cluster_ms", cluster::plans(bench, which, &dir)),
    ] {
        rustix::fs::sync();
        let took = local_runtime()?.block_on(measure(&plans))?;
        figures.push((metric, took.as_secs_f64() * 1e3));
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(figures)
}

async fn measure(plans: &[ServerPlan]) -> anyhow::Result<Duration> {
    let mut servers = plans.iter().map(Server::start).collect::<anyhow::Result<Vec<_>>>()?;
    let puts = try_join_all(servers.iter_mut().map(first_put));
    let revisions = timeout(START_TIMEOUT, puts).await.context("no put was acknowledged in time")??;
    let took = servers[0].started.elapsed();

    for server in &servers {
        let current = Client::connect(&server.address).await?.revision().await?;
        let has_all = revisions.iter().all(|revision| (2..=current).contains(revision));
        ensure!(has_all, "a member is at revision {current} after puts with the revisions {revisions:?}");
    }
    Ok(took)
}

/// Returns the revision of the put.
async fn first_put(server: &mut Server) -> anyhow::Result<i64> {
    loop {
        // Connections and calls fail in many different ways while the member starts.
        if let Ok(client) = Client::connect(&server.address).await
            && let Ok(revision) = client.put("first".into(), "put".into()).await
        {
            return Ok(revision);
        }
        server.check_alive()?;
        sleep(RETRY_INTERVAL).await;
    }
}
