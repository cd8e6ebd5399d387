//! Scenarios with stores of many gigabytes. They take up to an hour per server, so they run once, and only on request.
//!
//! If a server fails, its figures so far are kept, and the row `completed` shows 0.

mod disk;
mod member;
mod plain_log;
mod recovery;
mod steady;
mod sustained;
mod traffic;
pub(super) mod whole_store;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

pub(super) use self::member::run_tool_into;
use self::workload::Workload;
use super::{Bench, Results, Scenario};
use crate::process::ServerPlan;

/// The time limit of one server's run, in addition to eight cycles or `--cycles`.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The options of the scenarios with large stores.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Large stores, sustained loads and the soak")]
#[non_exhaustive]
pub struct ScaleSettings {
    /// Gigabytes of live values. The default is 15 for large-objects, 10 for many-objects, 0.5 for whole-store, and
    /// otherwise 7.
    #[arg(long)]
    store_gb: Option<f64>,
    /// Multiplies the rate of updates, the number of returning clients, or the number of keys and leases in upkeep.
    #[arg(long, default_value_t = 1.0)]
    pub(super) load: f64,
    /// Number of compactions. The default is 8 for large-objects, 6 for many-objects, 24 for soak, and 4 for pods,
    /// nodes and million-nodes.
    #[arg(long)]
    pub(super) cycles: Option<u32>,
    /// Seconds between two compactions, and of writes in backup-restore. The default is 90 for pods, nodes and
    /// million-nodes, and otherwise 300.
    #[arg(long)]
    cycle_seconds: Option<u32>,
    /// Run large-objects and many-objects in a cgroup with this many MiB. Needs root.
    #[arg(long)]
    cgroup_mib: Option<u64>,
    /// After large-objects and many-objects, start A on B's data and compare the hashes.
    #[arg(long)]
    roll_back: bool,
    /// Do not run the large stores and the sustained loads for A.
    #[arg(long)]
    pub(super) only_b: bool,
}

impl ScaleSettings {
    pub(super) fn cycle(&self) -> Duration {
        Duration::from_secs(self.cycle_seconds.unwrap_or(300).into())
    }
}

/// One figure of servers A and B.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScaleRow {
    /// The scenario, the figure and its unit.
    pub what: String,
    /// The value of each server that has reached this point.
    pub values: [Option<f64>; 2],
}

/// Runs a scenario for both servers.
pub(super) fn run(
    bench: &Bench<'_>,
    scenario: Scenario,
    name: &str,
    results: &mut Results,
) -> anyhow::Result<()> {
    let settings = &bench.plan.scale;
    ensure!(settings.load >= 0.001, "--load must be at least 0.001");
    ensure!(settings.store_gb.is_none_or(|size| size >= 0.001), "--store-gb must be at least 0.001");

    for which in usize::from(settings.only_b || scenario == Scenario::BackupRestore)..2 {
        let dir = bench.fresh_dir(which, "data")?;
        std::fs::create_dir(&dir)?;
        let mut run = Run {
            bench,
            settings,
            which,
            name,
            dir,
            rows: results.scale.entry(bench.placement).or_default(),
        };

        let limit = TIMEOUT + settings.cycle() * settings.cycles.unwrap_or(8);
        let outcome = crate::wire::local_runtime()?.block_on(async {
            tokio::select! {
                outcome = tokio::time::timeout(limit, run.scenario(scenario)) => outcome.context("timed out")?,
                Err(error) = disk::watch_free_space(&bench.plan.dir) => Err(error),
            }
        });

        run.record("completed", f64::from(outcome.is_ok()));
        if let Err(error) = outcome {
            results.failures.push(format!("{}, scenario {name}: {error:#}", bench.plan.labels[which]));
        }
        bench.fresh_dir(which, "data")?;
    }
    Ok(())
}

/// One scenario for one server.
struct Run<'a> {
    bench: &'a Bench<'a>,
    settings: &'a ScaleSettings,
    which: usize,
    name: &'a str,
    dir: PathBuf,
    rows: &'a mut Vec<ScaleRow>,
}

impl Run<'_> {
    async fn scenario(&mut self, scenario: Scenario) -> anyhow::Result<()> {
        let ScaleSettings { store_gb, load, .. } = *self.settings;
        let large =
            |gigabytes, rate: f64| Workload::large_objects(store_gb.unwrap_or(gigabytes), rate * load);
        match scenario {
            Scenario::LargeObjects => steady::run(self, large(15.0, 1000.0), 8).await,
            Scenario::ManyObjects => {
                steady::run(self, Workload::many_objects(store_gb.unwrap_or(10.0), load), 6).await
            }
            Scenario::SnapshotRestore => recovery::snapshot(self, large(7.0, 500.0)).await,
            Scenario::BackupRestore => recovery::backup(self, large(7.0, 500.0)).await,
            Scenario::Replace => recovery::replace(self, large(7.0, 500.0)).await,
            Scenario::Pods | Scenario::Nodes | Scenario::MillionNodes => sustained::run(self, scenario).await,
            _ => unreachable!("{scenario:?} has no large store"),
        }
    }

    fn single_member(&self) -> ServerPlan {
        self.bench.server_plan(self.which, &self.dir.join("single"))
    }

    fn record(&mut self, figure: &str, value: f64) {
        let what = format!("{}: {figure}", self.name);
        eprintln!("{:<10} {what}: {value:.1}", self.bench.plan.labels[self.which]);

        let position = self.rows.iter().position(|row| row.what == what).unwrap_or_else(|| {
            self.rows.push(ScaleRow { what, values: [None; 2] });
            self.rows.len() - 1
        });
        self.rows[position].values[self.which] = Some(value);
    }
}
