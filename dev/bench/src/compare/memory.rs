//! Scenarios in which each server runs in a cgroup with a memory limit. The servers get no flag that tells them about it.

use std::time::Duration;

use anyhow::Context;
use tokio::time::{interval, timeout};

use super::{Bench, Figures, cluster};
use crate::cgroup::Cgroup;
use crate::heavy::{self, Heavy};
use crate::process::{Server, ServerPlan, wait_serving};
use crate::wire::{Channel, Method, local_runtime};

const BURST_LIMIT_BYTES: u64 = 256 << 20;
/// The number of clients in a burst, and the number of requests that each sends.
const PUT_BURST: (usize, usize) = (64, 4);
const LIST_BURST: (usize, usize) = (32, 2);
const BURST_TIMEOUT: Duration = Duration::from_secs(300);
const START_TIMEOUT: Duration = Duration::from_secs(120);

const CLUSTER_LIMIT_BYTES: u64 = 128 << 20;
/// The quota is four times the memory limit, and is reached after three minutes.
const QUOTA_BYTES: usize = 512 << 20;
const VALUE_BYTES: usize = 100_000;
const PUT_INTERVAL: Duration = Duration::from_micros(33_333);
const PUT_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns why these scenarios cannot run on this machine, if so.
pub(super) fn obstacle() -> Option<String> {
    Cgroup::create(BURST_LIMIT_BYTES).err().map(|error| format!("{error:#}; run it as root"))
}

/// Sends each kind of burst to a new server. The server survives a burst if every request succeeds.
pub(super) fn bursts(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let mut survived = 0;
    for kind in Heavy::ALL {
        let dir = bench.fresh_dir(which, "data")?;
        let plan = bench.server_plan(which, &dir);
        let group = Cgroup::create(BURST_LIMIT_BYTES)?;
        let mut server = Server::start_in(&plan, &group)?;
        let address = server.address.clone();
        wait(&mut server, START_TIMEOUT)?;
        let burst = async {
            let (clients, requests) = if kind.is_list() { LIST_BURST } else { PUT_BURST };
            if kind.is_list() {
                heavy::fill_list(&address).await?;
            }
            let target = if kind.is_json() { plan.http_address() } else { address.clone() };
            timeout(BURST_TIMEOUT, kind.run(&target, clients, |done| done < requests)).await?
        };
        match local_runtime()?.block_on(burst) {
            Ok(_) => survived += 1,
            Err(error) => eprintln!("{} did not survive {kind:?}: {error:#}", bench.plan.labels[which]),
        }
        drop(server);
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(vec![("memory.bursts_survived", f64::from(survived))])
}

/// Writes new keys to three members, until the quota is reached or a write fails or a member exits. Then kills
/// and restarts them under the same limit.
pub(super) fn steady_writes(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let mut plans = cluster::plans(bench, which, &dir);
    let groups =
        plans.iter().map(|_| Cgroup::create(CLUSTER_LIMIT_BYTES)).collect::<anyhow::Result<Vec<_>>>()?;
    for plan in &mut plans {
        plan.extra_args.push(format!("--quota-backend-bytes={QUOTA_BYTES}"));
    }
    let mut servers = start_all(&plans, &groups)?;
    servers.iter_mut().try_for_each(|server| wait(server, START_TIMEOUT))?;
    let mut written = 0;
    let percent = match local_runtime()?.block_on(write_until_quota(&mut servers, &mut written)) {
        Ok(()) => 100.0,
        Err(error) => {
            let reason = error.to_string();
            let reason = reason.lines().next().unwrap_or_default();
            eprintln!("{} stopped serving after {written} bytes: {reason}", bench.plan.labels[which]);
            written as f64 * 100.0 / QUOTA_BYTES as f64
        }
    };
    drop(servers);
    let mut servers = start_all(&plans, &groups)?;
    let restarted = servers.iter_mut().filter_map(|server| wait(server, RESTART_TIMEOUT).ok()).count();
    drop(servers);
    std::fs::remove_dir_all(&dir)?;
    Ok(vec![("memory.quota_percent", percent), ("memory.restarted", restarted as f64)])
}

fn start_all(plans: &[ServerPlan], groups: &[Cgroup]) -> anyhow::Result<Vec<Server>> {
    plans.iter().zip(groups).map(|(plan, group)| Server::start_in(plan, group)).collect()
}

fn wait(server: &mut Server, timeout: Duration) -> anyhow::Result<()> {
    let (address, started) = (server.address.clone(), server.started);
    wait_serving(&address, started, timeout, || server.check_alive()).map(drop)
}

async fn write_until_quota(servers: &mut [Server], written: &mut usize) -> anyhow::Result<()> {
    let address = servers[0].address.clone();
    let (channel, method) =
        (Channel::connect(&address).await?, Method::new(&address, "/etcdserverpb.KV/Put")?);
    let mut ticks = interval(PUT_INTERVAL);
    loop {
        ticks.tick().await;
        let put = heavy::put(format!("steady/{written:010}"), VALUE_BYTES);
        let outcome = timeout(PUT_TIMEOUT, channel.call_unread(&method, &put)).await;
        servers.iter_mut().try_for_each(Server::check_alive)?;
        match outcome.context("a put got no response")? {
            Ok(()) => *written += VALUE_BYTES,
            Err(status) if status.message.ends_with("database space exceeded") => return Ok(()),
            Err(status) => return Err(status.into()),
        }
    }
}
