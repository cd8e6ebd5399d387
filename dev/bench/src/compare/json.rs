//! The scenario that measures small puts while many clients fetch large lists from the JSON gateway.
//!
//! Such clients keep the machine's cores busy, which delays any process. To separate that from the delay inside the
//! server, the puts are measured three times: alone, while the clients use a second server on the same cores, and while
//! they use the measured server.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;

use super::small::checked;
use super::{Bench, Figures, STOP_TIMEOUT};
use crate::heavy::{self, Heavy};
use crate::load::{self, LoadPlan};
use crate::process::{Server, ServerPlan, wait_serving};
use crate::wire::local_runtime;

const JSON_CLIENTS: usize = 50;
const PUTS_PER_SECOND: f64 = 200.0;
const SETTLE_WINDOWS: u32 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one round on two new servers.
pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let measured = bench.server_plan(which, &bench.fresh_dir(which, "data")?);
    let other = ServerPlan {
        data_dir: bench.fresh_dir(which, "other")?,
        client_port: measured.client_port + 2,
        peer_port: measured.peer_port + 2,
        http_port: measured.http_port.map(|port| port + 1),
        ..measured.clone()
    };
    let (server, neighbour) = (start_filled(&measured)?, start_filled(&other)?);
    let puts = LoadPlan {
        endpoints: vec![format!("http://{}", server.address)],
        connections: 16,
        clients: 256,
        rate: Some(PUTS_PER_SECOND),
        duration: bench.plan.window,
        ..Default::default()
    };
    settle(&puts)?;
    let idle = p99_us(&puts)?;
    let (control, _) = beside_lists(&puts, &other.http_address())?;
    neighbour.stop(STOP_TIMEOUT)?;
    settle(&puts)?;
    let (loaded, lists_per_second) = beside_lists(&puts, &measured.http_address())?;
    server.stop(STOP_TIMEOUT)?;
    std::fs::remove_dir_all(&measured.data_dir)?;
    std::fs::remove_dir_all(&other.data_dir)?;
    Ok(vec![
        ("json.put_p99_us", loaded),
        ("json.idle_p99_us", idle),
        ("json.control_p99_us", control),
        ("json.times_idle", loaded / idle),
        ("json.times_control", loaded / control),
        ("json.lists_per_second", lists_per_second),
    ])
}

fn start_filled(plan: &ServerPlan) -> anyhow::Result<Server> {
    let mut server = Server::start(plan)?;
    let address = server.address.clone();
    wait_serving(&address, server.started, START_TIMEOUT, || server.check_alive())?;
    local_runtime()?.block_on(heavy::fill_list(&address))?;
    Ok(server)
}

/// Runs the puts without measuring them. A server preallocates WAL files when it starts and deletes one when it stops,
/// and either can stall a virtual disk for all its users.
fn settle(puts: &LoadPlan) -> anyhow::Result<()> {
    rustix::fs::sync();
    p99_us(&LoadPlan { duration: puts.duration * SETTLE_WINDOWS, ..puts.clone() }).map(drop)
}

fn p99_us(puts: &LoadPlan) -> anyhow::Result<f64> {
    Ok(checked(load::run(puts)?)?.class("put").context("no put was measured")?.p99_us)
}

/// Returns the p99 of the puts while the JSON clients use the server at `address`, and their lists per second.
fn beside_lists(puts: &LoadPlan, address: &str) -> anyhow::Result<(f64, f64)> {
    let stop = AtomicBool::new(false);
    let lists = || {
        // Lower this thread's priority, because it shares a core with the load generator and must not delay it.
        rustix::process::nice(19)?;
        let begun = Instant::now();
        let run = Heavy::JsonList.run(address, JSON_CLIENTS, |_| !stop.load(Ordering::Relaxed));
        anyhow::Ok(local_runtime()?.block_on(run)? as f64 / begun.elapsed().as_secs_f64())
    };
    std::thread::scope(|scope| {
        let lists = scope.spawn(lists);
        let p99 = p99_us(puts);
        stop.store(true, Ordering::Relaxed);
        let rate = lists.join().map_err(|_| anyhow::anyhow!("the thread of the JSON clients panicked"))?;
        Ok((p99?, rate?))
    })
}
