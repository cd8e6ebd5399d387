//! Jobs on all data of an idle member, each with the tool that comes with the server.

use std::path::Path;

use super::disk;
use super::member::{Member, run_tool};
use super::workload::{PREFIX, Workload};
use crate::compare::client::Client;
use crate::compare::cost::Cost;
use crate::compare::{Bench, Figures};
use crate::wire::local_runtime;

const DEFAULT_STORE_GB: f64 = 0.5;
/// About 200 MB. A response cannot exceed 2 GB.
const EXPORT_LIMIT: &str = "--limit=10000";

/// Runs each job once, on a new server.
pub fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    std::fs::create_dir(&dir)?;

    let figures = local_runtime()?.block_on(measure(bench, which, &dir))?;

    std::fs::remove_dir_all(&dir)?;
    Ok(figures)
}

async fn measure(bench: &Bench<'_>, which: usize, dir: &Path) -> anyhow::Result<Figures> {
    let plan = bench.server_plan(which, &dir.join("member"));
    let servers = [Member::start(&plan, None).await?.server];
    let address = &servers[0].address;
    let gigabytes = bench.plan.scale.store_gb.unwrap_or(DEFAULT_STORE_GB);
    Workload::large_objects(gigabytes, 0.0).fill(address).await?;
    Client::connect(address).await?.commit_database().await?;

    let cost = async |tool, args: &[&str]| {
        rustix::fs::sync();
        Cost::of(&servers, run_tool(&plan, tool, args)).await
    };
    let snapshot = dir.join("snapshot.db");
    let file = snapshot.to_string_lossy();
    let restored = format!("--data-dir={}", dir.join("restored").display());

    let export = ["get", "--prefix", PREFIX, EXPORT_LIMIT, "--write-out=json", "--command-timeout=10m"];
    let export = cost("etcdctl", &export).await?;
    let save = cost("etcdctl", &["snapshot", "save", &file]).await?;
    let control_ms = disk::time_hash_or_copy(&snapshot)? * 1e3;
    let restore = cost("etcdutl", &["snapshot", "restore", &file, &restored]).await?;

    Ok(vec![
        ("control.ms", control_ms),
        ("save.ms", save.wall_ms),
        ("save.times_control", save.wall_ms / control_ms),
        ("save.cpu_ms", save.cpu_ms),
        ("restore.ms", restore.wall_ms),
        ("restore.times_control", restore.wall_ms / control_ms),
        ("restore.cpu_ms", restore.cpu_ms),
        ("export.ms", export.wall_ms),
        ("export.cpu_ms", export.cpu_ms),
    ])
}
