//! One member under a steady load, through several compactions, a long list, a crash and a cold start.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::member::Member;
use super::plain_log::PlainLog;
use super::traffic::Traffic;
use super::workload::Workload;
use super::{Run, disk};
use crate::cgroup::Cgroup;
use crate::process::ServerPlan;

const WATCHERS: usize = 3;
const AFTER_LOAD: Duration = Duration::from_secs(15);
const LIST_BYTES: u64 = 2_000_000_000;
/// The growth of the file is measured over this many final cycles.
const SETTLED_CYCLES: usize = 3;

pub(super) async fn run(run: &mut Run<'_>, workload: Workload, cycles: u32) -> anyhow::Result<()> {
    let group = run.settings.cgroup_mib.map(|mib| Cgroup::create(mib << 20)).transpose()?;
    let plan = run.single_member();
    let member = Member::start(&plan, group.as_ref()).await?;
    let traffic = Traffic::after_fill(&member.server.address, &workload, WATCHERS).await?;
    let observed = traffic.observed.clone();
    run.record("bulk load, s", member.server.started.elapsed().as_secs_f64());

    sleep(AFTER_LOAD.min(run.settings.cycle())).await;
    run.record("write p99 after the bulk load, ms", observed.writes.p99_ms(0));
    run.record("heap after the bulk load, MiB", member.heap_mib()?);

    compact_periodically(run, &member, &traffic, run.settings.cycles.unwrap_or(cycles)).await?;
    run.record("write p99, ms", observed.writes.p99_ms(0));
    run.record("watch progress p99, ms", observed.progress.p99_ms(0));

    let first = workload.keys.saturating_sub(LIST_BYTES / workload.mean_value_bytes());
    let (seconds, p99) = traffic.during(member.stream_from(first)).await?;
    run.record("RangeStream of up to 2 GB, s", seconds);
    run.record("write p99 during that RangeStream, ms", p99);
    run.record("failed writes", observed.failed_writes.get() as f64);
    run.record("failed watches", observed.failed_watches.get() as f64);

    eprintln!("killing the member; the writes in flight will fail");
    let database = member.database();
    drop(member);
    drop(traffic);
    run.record("plain read of the file, s", disk::time_cold_read(&database)?);

    let member = Member::start(&plan, group.as_ref()).await?;
    run.record("cold start after a kill, s", member.server.started.elapsed().as_secs_f64());
    let revisions = observed.revisions.borrow().clone();
    member.check_revisions(&revisions).await?;

    if run.settings.roll_back && run.which == 1 {
        roll_back(run, member).await?;
    } else {
        drop(member);
    }
    measure_disk_alone(run, &workload, &database)
}

/// The controls for the write latency during a compaction and after the bulk load. Removes the database.
fn measure_disk_alone(run: &mut Run<'_>, workload: &Workload, database: &Path) -> anyhow::Result<()> {
    let log = PlainLog::create(&run.dir, workload.updated_bytes_per_second())?;
    disk::drop_from_cache(database)?;
    run.record("p99 without a server, during a plain read, ms", log.p99_ms_during(|| disk::read(database))?);

    std::fs::remove_file(database)?;
    disk::write_and_sync(&run.dir.join("plain-load"), workload.keys * workload.mean_value_bytes())?;
    let after_load = AFTER_LOAD.min(run.settings.cycle());
    let p99 = log.p99_ms_during(|| {
        std::thread::sleep(after_load);
        Ok(())
    })?;
    run.record("p99 without a server, after a plain bulk write, ms", p99);
    Ok(())
}

/// Compacts as Kubernetes does: at the end of each cycle, to the revision of its start.
async fn compact_periodically(
    run: &mut Run<'_>,
    member: &Member,
    traffic: &Traffic,
    cycles: u32,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let mut revision = traffic.observed.revision.get();
    let mut sizes = vec![member.file_gb()?];
    let mut longest: f64 = 0.0;
    let mut worst_p99: f64 = 0.0;
    let mut heap_mib: f64 = 0.0;

    for cycle in 1..=cycles {
        let answered = traffic.observed.progress.count();
        sleep_until(begun + run.settings.cycle() * cycle).await;
        heap_mib = heap_mib.max(member.heap_mib()?);

        let earlier = std::mem::replace(&mut revision, traffic.observed.revision.get());
        let (seconds, p99) = traffic.during(member.compact(earlier)).await?;
        longest = longest.max(seconds);
        worst_p99 = worst_p99.max(p99);
        sizes.push(member.file_gb()?);
        eprintln!(
            "compaction {cycle}: {seconds:.1} s, write p99 {p99:.1} ms, watch progress p99 {:.0} ms, {:.2} GB",
            traffic.observed.progress.p99_ms(answered),
            member.file_gb()?
        );
    }

    let settled = sizes[sizes.len().saturating_sub(SETTLED_CYCLES + 1)];
    run.record("database file, GB", member.file_gb()?);
    run.record("its growth in the last three cycles, %", (member.file_gb()? / settled - 1.0) * 100.0);
    run.record("largest heap at the end of a cycle, MiB", heap_mib);
    run.record("longest compaction, s", longest);
    run.record("worst write p99 during a compaction, ms", worst_p99);
    Ok(())
}

/// Starts server A on server B's data.
async fn roll_back(run: &mut Run<'_>, member: Member) -> anyhow::Result<()> {
    let hash = member.hash(0).await?;
    let database = member.database();
    let (program, extra_args) = run.bench.plan.programs[0].clone();
    let plan = ServerPlan { program, extra_args, ..member.plan.clone() };
    drop(member);
    disk::drop_from_cache(&database)?;

    let other = Member::start(&plan, None).await?;
    run.record(
        "cold start of the other server on this file, s",
        other.server.started.elapsed().as_secs_f64(),
    );
    run.record("heap of the other server on this file, MiB", other.heap_mib()?);
    anyhow::ensure!(other.hash(0).await? == hash, "the other server computes another hash");
    Ok(())
}
