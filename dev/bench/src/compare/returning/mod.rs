//! Clients with TLS, a password, a lease and a watch that all return to a restarted member at once.

mod clients;
mod control;
mod writer;

use std::time::Duration;

use anyhow::Context;

use self::clients::Clients;
use self::writer::Writer;
use super::cost::Cost;
use super::link::Link;
use super::{Bench, Figures, Metric, STOP_TIMEOUT};
use crate::process::{Server, wait_serving};
use crate::wire::local_runtime;

const CLIENTS: f64 = 2000.0;
const SHARED_USERS: usize = 20;
const CLIENTS_WITH_OWN_USERS: f64 = 300.0;
/// Half of the round trip between the proxy and the member.
const PROXY_DISTANCE: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How the clients reach the member, and as whom.
#[derive(Clone, Copy)]
pub(super) enum Variant {
    Direct,
    /// Through the server's own `grpc-proxy`, which has just started too.
    Proxy,
    /// Directly, with one user per client, while another client writes.
    OwnUsers,
}

impl Variant {
    fn metrics(self) -> [Metric; 4] {
        match self {
            Self::Direct => ["return.ms", "return.cpu_ms", "return.errors", "return.control_ms"],
            Self::Proxy => ["proxied.ms", "proxied.cpu_ms", "proxied.errors", "proxied.control_ms"],
            Self::OwnUsers => ["users.ms", "users.cpu_ms", "users.errors", "users.control_ms"],
        }
    }
}

/// Measures the time until the last client is served. It begins when the member, or its proxy, has answered a read.
pub(super) fn round(bench: &Bench<'_>, which: usize, variant: Variant) -> anyhow::Result<Figures> {
    let scaled = |count: f64| (count * bench.plan.scale.load).ceil() as usize;
    let (count, users) = match variant {
        Variant::Direct | Variant::Proxy => (scaled(CLIENTS), SHARED_USERS),
        Variant::OwnUsers => (scaled(CLIENTS_WITH_OWN_USERS), scaled(CLIENTS_WITH_OWN_USERS)),
    };
    let files = bench.tls.as_ref().context("the scenario needs --tls")?;
    let dir = bench.fresh_dir(which, "data")?;
    let plan = bench.server_plan(which, &dir);
    allow_all_descriptors()?;

    let (member, _) = bench.start(which, &dir)?;
    let clients = local_runtime()?.block_on(Clients::register(&member.address, count, users))?;
    member.stop(STOP_TIMEOUT)?;

    let mut servers = vec![bench.start(which, &dir)?.0];
    let link = Link::to(plan.client_port, PROXY_DISTANCE)?;
    if let Variant::Proxy = variant {
        // The client port of a second member is free.
        let port = plan.client_port + 2;
        let mut proxy = Server::start_proxy(&plan, files, port, link.port)?;
        wait_serving(&proxy.address.clone(), proxy.started, START_TIMEOUT, || proxy.check_alive())?;
        servers.push(proxy);
    }

    let address = &servers[servers.len() - 1].address;
    let writer = match variant {
        Variant::Direct | Variant::Proxy => None,
        Variant::OwnUsers => Some(Writer::start(address)?),
    };
    let runtime = local_runtime()?;
    let mut errors = 0;
    let cost = runtime.block_on(Cost::of(&servers, async {
        errors = clients.resume_all(address).await?;
        Ok(())
    }))?;

    let put_p99 = writer.map(Writer::stop).transpose()?;

    drop((runtime, servers));
    std::fs::remove_dir_all(&dir)?;
    let control = control::time(files, &plan.cores, count, users)?;

    let values = [cost.wall_ms, cost.cpu_ms, errors as f64, control.as_secs_f64() * 1e3];
    let put_p99 = put_p99.map(|latency| ("users.put_p99_ms", latency.as_secs_f64() * 1e3));
    Ok(variant.metrics().into_iter().zip(values).chain(put_p99).collect())
}

/// The usual soft limit of 1,024 descriptors is too low for one connection per client.
fn allow_all_descriptors() -> anyhow::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("cannot raise the limit of open files")
}
