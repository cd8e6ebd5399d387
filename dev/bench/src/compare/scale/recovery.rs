//! Saving and restoring a large store, and replacing a member.

use std::time::Duration;

use anyhow::{Context, ensure};
use proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep};

use super::member::{Member, run_tool};
use super::traffic::Traffic;
use super::workload::Workload;
use super::{Run, disk};
use crate::compare::cluster;
use crate::process::ServerPlan;

/// etcd refuses membership changes until its peers have been connected for five seconds.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const CONTROL: &str = "control, the slower of a SHA-256 pass and a copy, s";

/// Saves a snapshot to the member's own disk under load, and restores it.
pub(super) async fn snapshot(run: &mut Run<'_>, workload: Workload) -> anyhow::Result<()> {
    let plan = run.single_member();
    let member = Member::start(&plan, None).await?;
    let traffic = Traffic::after_fill(&member.server.address, &workload, 0).await?;
    let file = run.dir.join("snapshot.db");

    run.record("file that is copied, GB", member.file_gb()?);
    let copy = tokio::task::spawn_blocking({
        let database = member.database();
        let file = file.clone();
        move || disk::copy_and_sync(&database, &file)
    });
    let (seconds, p99) = traffic.during(async { Ok(copy.await??) }).await?;
    run.record("plain copy with fsync, s", seconds);
    run.record("write p99 during the plain copy, ms", p99);

    let copied = file.clone();
    traffic
        .during(async { Ok(tokio::task::spawn_blocking(|| std::fs::remove_file(copied)).await??) })
        .await?;

    run.record("file that is saved, GB", member.file_gb()?);
    let revision = traffic.observed.revision.get();
    let name = file.to_string_lossy();
    let (seconds, p99) = traffic.during(run_tool(&plan, "etcdctl", &["snapshot", "save", &name])).await?;
    run.record("snapshot save, s", seconds);
    run.record("write p99 during snapshot save, ms", p99);
    run.record("failed writes", traffic.observed.failed_writes.get() as f64);

    drop(traffic);
    disk::drop_from_cache(&file)?;
    restore(run, member, revision, &["snapshot", "restore", &name]).await
}

/// Restores a full backup and the log of one cycle from a directory.
pub(super) async fn backup(run: &mut Run<'_>, workload: Workload) -> anyhow::Result<()> {
    let mut plan = run.single_member();
    let member = Member::start(&plan, None).await?;
    let revisions = workload.fill(&member.server.address).await?;
    run.record("database file, GB", member.file_gb()?);
    drop(member);

    let url = format!("file://{}", run.dir.canonicalize()?.join("archive").display());
    std::fs::create_dir(run.dir.join("archive"))?;
    plan.extra_args.push(format!("--backup-url={url}"));
    let member = Member::start(&plan, None).await?;
    let traffic = Traffic::start(&member.server.address, &workload, revisions, 0).await?;

    sleep(run.settings.cycle()).await;
    let observed = traffic.observed.clone();
    drop(traffic);
    run.record("write p99 beside the backup, ms", observed.writes.p99_ms(0));
    run.record("log, GB", observed.writes.count() as f64 * workload.mean_value_bytes() as f64 / 1e9);

    let revision = observed.revision.get();
    run_tool(&plan, "etcdctl", &["backup", "mark", "end", "--command-timeout=10m"]).await?;

    // The mark is uploaded before the entries that it covers.
    let command = ["backup", "restore", &url, "--to-mark=end", "--kubernetes=false"];
    while run_tool(&plan, "etcdutl", &[&command[..], &["--dry-run"]].concat()).await.is_err() {
        sleep(Duration::from_secs(1)).await;
    }
    restore(run, member, revision, &command).await
}

/// Replaces the member's data with the result of an `etcdutl` command, and compares the hash at `revision`.
async fn restore(run: &mut Run<'_>, member: Member, revision: i64, command: &[&str]) -> anyhow::Result<()> {
    let hash = member.hash(revision).await?;
    let plan = run.single_member();
    drop(member);
    std::fs::remove_dir_all(&plan.data_dir)?;

    let url = peer_url(&plan);
    let cluster = format!("{}={url}", plan.name);
    let dir = plan.data_dir.to_string_lossy();
    let flags = [
        "--data-dir",
        &dir,
        "--name",
        &plan.name,
        "--initial-cluster",
        &cluster,
        "--initial-advertise-peer-urls",
        &url,
    ];
    let begun = Instant::now();
    run_tool(&plan, "etcdutl", &[command, &flags].concat()).await?;
    run.record("restore, s", begun.elapsed().as_secs_f64());

    let restored = Member::start(&plan, None).await?;
    run.record("restore until the first read, s", begun.elapsed().as_secs_f64());
    ensure!(restored.hash(revision).await? == hash, "the restored data has another hash");
    run.record(CONTROL, disk::time_hash_or_copy(&restored.database())?);
    Ok(())
}

/// Replaces a follower of three members under load.
pub(super) async fn replace(run: &mut Run<'_>, workload: Workload) -> anyhow::Result<()> {
    let plans = cluster::plans(run.bench, run.which, &run.dir);
    let mut members =
        plans.iter().map(|plan| Member::spawn(plan, None)).collect::<anyhow::Result<Vec<_>>>()?;
    members[0].wait_serving().await?;
    let traffic = Traffic::after_fill(&members[0].server.address, &workload, 0).await?;
    sleep(SETTLE_TIME).await;

    let before = members[2].status().await?;
    let old =
        members.remove(if before.leader == before.header.unwrap_or_default().member_id { 1 } else { 2 });
    let id = old.status().await?.header.context("the status has no header")?.member_id;
    let mut plan = old.plan.clone();
    members[0]
        .call::<pb::MemberRemoveResponse>("Cluster/MemberRemove", &pb::MemberRemoveRequest { id })
        .await?;
    drop(old);
    let dir = plan.data_dir.clone();
    tokio::task::spawn_blocking(|| std::fs::remove_dir_all(dir)).await??;
    sleep(SETTLE_TIME).await;

    let term = members[0].status().await?.raft_term;
    let failed = traffic.observed.failed_writes.get();
    run_tool(&members[0].plan, "etcdctl", &["member", "add", &plan.name, "--peer-urls", &peer_url(&plan)])
        .await?;
    // The new member asks any peer for the member list.
    members[1].wait_serving().await?;
    run.record("database file, GB", members[0].file_gb()?);

    plan.extra_args.extend(["--initial-cluster-state=existing", "--log-level=info"].map(str::to_owned));
    plan.log_file = run.dir.join("new-member.log");
    let mut new = Member::spawn(&plan, None)?;
    let (seconds, p99) = traffic.during(new.wait_serving()).await?;
    let snapshots = std::fs::read_to_string(&plan.log_file)?.matches("receiving database snapshot").count();
    run.record("start of the new member until its first read, s", seconds);
    run.record("write p99 meanwhile, ms", p99);
    run.record("failed writes", (traffic.observed.failed_writes.get() - failed) as f64);
    run.record("snapshots", snapshots as f64);
    run.record("elections", (members[0].status().await?.raft_term - term) as f64);

    let revision = traffic.observed.revision.get();
    drop(traffic);
    new.wait_serving().await?;
    ensure!(new.hash(revision).await? == members[0].hash(revision).await?, "the new member has another hash");
    run.record(CONTROL, disk::time_hash_or_copy(&new.database())?);
    Ok(())
}

fn peer_url(plan: &ServerPlan) -> String {
    format!("http://127.0.0.1:{}", plan.peer_port)
}
