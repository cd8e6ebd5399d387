//! Starts members on volumes, and measures what a load costs them.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::volume::{Volume, Written};
use crate::compare::link::Link;
use crate::compare::small::checked;
use crate::compare::{Bench, cluster};
use crate::load::report::{ClassReport, Report};
use crate::load::{self, LoadPlan};
use crate::process::{Server, ServerPlan, wait_serving};
use crate::sync_delay::SyncDelay;
use crate::wire::{local_runtime, scheme};

pub(super) const FSYNC_DELAY: Duration = Duration::from_millis(1);
/// Half of the round trip between two members.
pub(super) const PEER_DISTANCE: Duration = Duration::from_micros(500);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A running cluster, which is killed on drop.
pub(super) struct Members<'a> {
    pub servers: Vec<Server>,
    pub volumes: &'a [Volume],
    _links: Vec<Link>,
}

/// The result of one load.
pub(super) struct Measured {
    pub report: Report,
    /// The mean of the members.
    pub written: Written,
}

impl Measured {
    pub fn class(&self, name: &str) -> anyhow::Result<&ClassReport> {
        self.report.class(name).with_context(|| format!("no {name} was measured"))
    }

    pub fn cpu_us_per_request(&self) -> anyhow::Result<f64> {
        Ok(self.report.server.context("the server's resource use was not measured")?.cpu_us_per_op)
    }
}

impl<'a> Members<'a> {
    /// Starts a new cluster with one member on each volume, and with mutual TLS for clients and peers.
    pub fn start(
        bench: &Bench<'_>,
        which: usize,
        volumes: &'a [Volume],
        args: &[String],
    ) -> anyhow::Result<Self> {
        Self::start_with(bench, which, volumes, args, |plan| {
            let (server, syncs) = SyncDelay::control(|| Server::start(plan))?;
            syncs.slow_down(FSYNC_DELAY);
            Ok(server)
        })
    }

    /// Like [`Members::start`], but `start_member` decides whether fsyncs are delayed.
    pub fn start_with(
        bench: &Bench<'_>,
        which: usize,
        volumes: &'a [Volume],
        args: &[String],
        start_member: impl Fn(&ServerPlan) -> anyhow::Result<Server>,
    ) -> anyhow::Result<Self> {
        let mut plans = cluster::plans(bench, which, &bench.plan.dir);
        plans.truncate(volumes.len());
        let links = plans
            .iter()
            .map(|plan| Link::to(plan.peer_port, PEER_DISTANCE))
            .collect::<Result<Vec<_>, _>>()?;
        let entries: Vec<_> = plans
            .iter()
            .zip(&links)
            .map(|(plan, link)| format!("{}={}", plan.name, url(link.port)))
            .collect();

        let mut servers = Vec::new();
        for ((plan, link), volume) in plans.into_iter().zip(&links).zip(volumes) {
            let plan = ServerPlan {
                data_dir: volume.dir.join("data"),
                initial_cluster: entries.join(","),
                extra_args: [&tls_args(bench, &plan, link)?, args, &plan.extra_args].concat(),
                ..plan
            };
            if plan.data_dir.exists() {
                std::fs::remove_dir_all(&plan.data_dir)?;
            }

            servers.push(start_member(&plan)?);
        }

        for server in &mut servers {
            wait_serving(&server.address.clone(), server.started, START_TIMEOUT, || server.check_alive())?;
        }
        Ok(Self { servers, volumes, _links: links })
    }

    pub fn measure(&self, plan: &LoadPlan) -> anyhow::Result<Measured> {
        Ok(self.measure_beside(plan, async |_| Ok(()))?.0)
    }

    /// Runs a load on all members. `other` runs during the measurement, and is told when that ends.
    pub fn measure_beside<T: Send>(
        &self,
        plan: &LoadPlan,
        other: impl AsyncFnOnce(Instant) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<(Measured, T)> {
        let plan = LoadPlan {
            endpoints: self
                .servers
                .iter()
                .map(|server| format!("{}://{}", scheme(), server.address))
                .collect(),
            ..plan.clone()
        };
        self.measure_on_endpoints(&plan, other)
    }

    /// Like [`Members::measure_beside`], on the endpoints of `plan`.
    pub fn measure_on_endpoints<T: Send>(
        &self,
        plan: &LoadPlan,
        other: impl AsyncFnOnce(Instant) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<(Measured, T)> {
        let plan = LoadPlan { pids: self.servers.iter().map(Server::pid).collect(), ..plan.clone() };
        let (report, (written, result)) = load::run_beside(&plan, |end| {
            let before = self.written()?;
            let written = async {
                tokio::time::sleep_until(end.into()).await;
                let after = self.written()?;
                Ok(Written { bytes: after.bytes - before.bytes, writes: after.writes - before.writes })
            };
            local_runtime()?.block_on(async { tokio::try_join!(written, other(end)) })
        })?;

        let behind_seconds = plan.rate.map_or(0.0, |rate| report.not_started as f64 / rate);
        ensure!(behind_seconds < 1.0, "the members could not keep up with the fixed rate");
        Ok((Measured { report: checked(report)?, written }, result))
    }

    fn written(&self) -> anyhow::Result<Written> {
        let mut mean = Written::default();
        for volume in self.volumes {
            let written = volume.written()?;
            mean.bytes += written.bytes / self.volumes.len() as f64;
            mean.writes += written.writes / self.volumes.len() as f64;
        }
        Ok(mean)
    }
}

fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}

/// Returns the flags for mutual TLS. They replace the plain peer URLs of `plan`, because the last flag takes effect.
fn tls_args(bench: &Bench<'_>, plan: &ServerPlan, link: &Link) -> anyhow::Result<Vec<String>> {
    let files = bench.tls.as_ref().context("the scenario needs --tls")?;
    Ok(vec![
        "--client-cert-auth".to_owned(),
        "--peer-client-cert-auth".to_owned(),
        format!("--trusted-ca-file={}", files.trusted_ca_file),
        format!("--peer-trusted-ca-file={}", files.trusted_ca_file),
        format!("--peer-cert-file={}", files.cert_file),
        format!("--peer-key-file={}", files.key_file),
        format!("--listen-peer-urls={}", url(plan.peer_port)),
        format!("--initial-advertise-peer-urls={}", url(link.port)),
    ])
}
