//! Scenarios with a cluster of three members on this machine.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse};
use tokio::task::LocalSet;

use super::serial_threads::Sample;
use super::small::{checked, figures_of, plan_of};
use super::{Bench, Figures, STOP_TIMEOUT, Scenario, failover, slow_disk};
use crate::load;
use crate::process::{Server, ServerPlan, wait_serving, warm_memory};
use crate::sync_delay::SyncDelay;
use crate::wire::{Channel, Method, local_runtime, scheme};

const MEMBERS: u16 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one round of a scenario on a new cluster.
pub(super) fn round(bench: &Bench<'_>, which: usize, scenario: Scenario) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let plans = plans(bench, which, &dir);
    warm_memory(bench.plan.warm_bytes)?;
    let (mut servers, mut disks) = (Vec::new(), Vec::new());
    for plan in &plans {
        if scenario.delays_syncs() {
            let (server, disk) = SyncDelay::control(|| Server::start(plan))?;
            servers.push(server);
            disks.push(disk);
        } else {
            servers.push(Server::start(plan)?);
        }
    }
    for server in &mut servers {
        let (address, started) = (server.address.clone(), server.started);
        wait_serving(&address, started, START_TIMEOUT, || server.check_alive())?;
    }
    if bench.plan.mix.is_some() || scenario.delays_syncs() {
        let leader = find_member(&servers, true)?;
        local_runtime()?.block_on(move_leader(&leader.address, &servers[0].address))?;
    }
    if scenario.delays_syncs() {
        let client = &servers[usize::from(scenario == Scenario::DiskStallFollower)].address;
        let figures =
            local_runtime()?.block_on(slow_disk::measure(scenario, client, &disks, bench.plan.window))?;
        servers.iter_mut().try_for_each(Server::check_alive)?;
        drop(servers);
        std::fs::remove_dir_all(&dir)?;
        return Ok(figures);
    }
    if scenario == Scenario::Failover {
        let (leader, follower) = (find_member(&servers, true)?, find_member(&servers, false)?);
        let figures = local_runtime()?.block_on(failover::measure(leader.pid(), &follower.address))?;
        drop(servers);
        std::fs::remove_dir_all(&dir)?;
        return Ok(figures);
    }
    let mut plan = plan_of(scenario, bench.plan.window);
    plan.pids = servers.iter().map(Server::pid).collect();
    plan.endpoints = match scenario {
        Scenario::ClusterGet => vec![format!("{}://{}", scheme(), find_member(&servers, false)?.address)],
        _ => servers.iter().map(|server| format!("{}://{}", scheme(), server.address)).collect(),
    };
    let leader = find_member(&servers, true)?;
    let before = Sample::take(leader)?;
    let report = load::run(&plan)?;
    let leader_figures = match scenario {
        Scenario::ClusterPut => Sample::take(leader)?.per_put_since(&before)?,
        _ => Vec::new(),
    };

    // An etcd member refuses its own clients' puts while it cannot apply entries as fast as retcd commits them.
    let is_expected = report.first_error.as_ref().is_none_or(|error| error.contains("too many requests"));
    let figures = if bench.plan.mix.is_some() && scenario == Scenario::ClusterPut && is_expected {
        let failed = report.errors() as f64 / bench.plan.window.as_secs_f64();
        [figures_of(scenario, &report)?, vec![("cluster.failed_per_second", failed)]].concat()
    } else {
        figures_of(scenario, &checked(report)?)?
    };
    for mut server in servers {
        server.check_alive()?;
        server.stop(STOP_TIMEOUT)?;
    }
    std::fs::remove_dir_all(&dir)?;
    Ok([figures, leader_figures].concat())
}

pub(super) fn plans(bench: &Bench<'_>, which: usize, dir: &std::path::Path) -> Vec<ServerPlan> {
    let single = bench.server_plan(which, dir);
    let port = |member: u16| bench.plan.base_port + 2 * member;
    let entry = |member| format!("m{member}=http://127.0.0.1:{}", port(member) + 1);
    let initial_cluster = (0..MEMBERS).map(entry).collect::<Vec<_>>().join(",");
    let program = |member| match bench.plan.mix.filter(|_| which == 1) {
        Some(mix) => &bench.plan.programs[mix[usize::from(member)]],
        None => &bench.plan.programs[which],
    };
    let member = |member: u16| ServerPlan {
        program: program(member).0.clone(),
        extra_args: program(member).1.clone(),
        name: format!("m{member}"),
        initial_cluster: initial_cluster.clone(),
        data_dir: dir.join(format!("m{member}")),
        client_port: port(member),
        http_port: single.http_port.map(|first| first + member),
        peer_port: port(member) + 1,
        ..single.clone()
    };
    (0..MEMBERS).map(member).collect()
}

/// Returns the leader or a follower.
pub(super) fn find_member(servers: &[Server], is_leader: bool) -> anyhow::Result<&Server> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        for server in servers {
            let status = LocalSet::new().block_on(&runtime, status(&server.address))?;
            let own = status.header.as_ref().context("the status response has no header")?.member_id;
            if status.leader != 0 && (status.leader == own) == is_leader {
                return Ok(server);
            }
        }
        ensure!(Instant::now() < deadline, "the members did not elect a leader in time");
    }
}

async fn move_leader(from: &str, to: &str) -> anyhow::Result<()> {
    let target_id = status(to).await?.header.context("the status response has no header")?.member_id;
    let method = Method::new(from, "/etcdserverpb.Maintenance/MoveLeader")?;
    let _: MoveLeaderResponse =
        Channel::connect(from).await?.call(&method, &MoveLeaderRequest { target_id }).await?;
    Ok(())
}

pub(super) async fn status(address: &str) -> anyhow::Result<StatusResponse> {
    let channel = Channel::connect(address).await?;
    let method = Method::new(address, "/etcdserverpb.Maintenance/Status")?;
    Ok(channel.call(&method, &StatusRequest::default()).await?)
}
