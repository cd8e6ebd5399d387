//! The scenario with many keys. It measures startup time, memory, and put latency during heavy background operations.
//!
//! The keys are written once for each server and core placement, and each round works on a copy of that data directory.
//!
//! A shared disk stalls for 10 to 50 ms every few seconds, which would dominate the p99.9 of a single short
//! measurement. Measurements with and without a background operation therefore alternate several times. Defragmentation
//! is measured only once, at the end.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, RangeRequest,
    RangeResponse, SnapshotRequest,
};
use tokio::task::LocalSet;

use super::small::checked;
use super::{Bench, Figures, Metric, STOP_TIMEOUT};
use crate::load::fill::{self, FillPlan};
use crate::load::ops::KeySpace;
use crate::load::{self, LoadPlan};
use crate::process::{Memory, memory};
use crate::wire::{Channel, Duplex, Method};

/// The put rate while latency is measured. It is far below the capacity of either server.
const PUTS_PER_SECOND: f64 = 1000.0;
/// How many times a round repeats the measurements in [`STEPS`].
const CYCLES: usize = 3;
/// Before a compaction, one in this many keys is overwritten, so that there are old revisions to remove.
const OVERWRITTEN: u64 = 5;
const MIB: f64 = (1 << 20) as f64;

/// A data directory that contains all keys, and the measurements taken while filling it.
pub(super) struct Filled {
    pub(super) dir: PathBuf,
    pub(super) figures: Figures,
}

pub(super) fn space(keys: u64) -> KeySpace {
    KeySpace { prefix: "large/".into(), keys, key_bytes: 24, value_bytes: 100, sequential: true }
}

/// Starts a server, writes the keys and stops the server.
pub(super) fn fill(bench: &Bench<'_>, which: usize) -> anyhow::Result<Filled> {
    let dir = bench.fresh_dir(which, "filled")?;
    let (mut server, _) = bench.start(which, &dir)?;
    let endpoint = format!("{}://{}", crate::wire::scheme(), server.address);
    let keys = bench.plan.large_keys;
    let took = write_keys(endpoint, keys)?;
    let rss = settled_memory(server.pid())?.rss_bytes as f64 / MIB;
    server.check_alive()?;
    server.stop(STOP_TIMEOUT)?;
    let rate = keys as f64 / took.as_secs_f64();
    eprintln!(
        "{:<10} fill {}: {rate:.0} puts/s, {rss:.0} MiB",
        bench.placement.name(),
        bench.plan.labels[which]
    );
    Ok(Filled { dir, figures: vec![("large.fill_per_second", rate), ("large.rss_after_fill_mib", rss)] })
}

/// Writes the given number of keys, starting at key 0.
fn write_keys(endpoint: String, keys: u64) -> anyhow::Result<Duration> {
    fill::run(&FillPlan { endpoint, space: space(keys), first: 0, connections: 100, in_flight: 1000 })
}

/// Waits until a server's memory use has settled after startup or load, and returns it. Gives up waiting after one
/// minute. Settled means a change of at most 1% over eleven seconds. That period is just longer than the ten-second
/// interval at which retcd returns freed memory to the OS.
fn settled_memory(pid: u32) -> anyhow::Result<Memory> {
    const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
    const STEADY_SAMPLES: u32 = 55;
    const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
    let begun = Instant::now();
    let (mut used, mut steady_at, mut samples) = (memory(pid)?, 0, 0);
    while samples < STEADY_SAMPLES && begun.elapsed() < SETTLE_TIMEOUT {
        std::thread::sleep(SAMPLE_INTERVAL);
        if samples == 0 {
            steady_at = used.rss_bytes;
        }
        used = memory(pid)?;
        let moved = used.rss_bytes.abs_diff(steady_at) > steady_at / 100;
        samples = if moved { 0 } else { samples + 1 };
    }
    Ok(used)
}

/// The background operation that runs while put latency is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Background {
    Nothing,
    Snapshots,
    Ranges,
    Compaction,
    Defragmentation,
}

/// The measurements that a round repeats. Each entry has a background operation and the names of two metrics: the put
/// latency during that operation, and the number of times that the operation completed.
const STEPS: [(Background, Metric, Metric); 4] = [
    (Background::Nothing, "large.idle_p999_us", "large.idle_count"),
    (Background::Snapshots, "large.snapshot_p999_us", "large.snapshot_count"),
    (Background::Ranges, "large.range_p999_us", "large.range_count"),
    (Background::Compaction, "large.compaction_p999_us", "large.compaction_count"),
];

/// Runs one round on a copy of the filled directory.
pub(super) fn round(bench: &Bench<'_>, which: usize, filled: &Path) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "copy")?;
    copy_dir(filled, &dir)?;
    let (mut server, took) = bench.start(which, &dir)?;
    let used = settled_memory(server.pid())?;
    let mut figures = vec![
        ("large.start_ms", took.as_secs_f64() * 1e3),
        ("large.rss_after_start_mib", used.rss_bytes as f64 / MIB),
        ("large.anon_after_start_mib", used.anon_bytes as f64 / MIB),
    ];
    let address = server.address.clone();
    let puts = |background| {
        measure_puts(bench, &address, background)
            .with_context(|| format!("puts with background operation {background:?}"))
    };
    for (background, latency, count) in std::iter::repeat_n(STEPS, CYCLES).flatten() {
        let (p999, _, times) = puts(background)?;
        figures.extend([(latency, p999), (count, times)]);
        server.check_alive()?;
    }
    let (p999, max, _) = puts(Background::Defragmentation)?;
    figures.extend([("large.defrag_p999_us", p999), ("large.defrag_max_us", max)]);
    server.stop(STOP_TIMEOUT)?;
    std::fs::remove_dir_all(&dir)?;
    Ok(figures)
}

/// Returns the p99.9 and the maximum of the put latency, and how often the background operation completed.
fn measure_puts(bench: &Bench<'_>, address: &str, background: Background) -> anyhow::Result<(f64, f64, f64)> {
    let endpoint = format!("{}://{address}", crate::wire::scheme());
    if background == Background::Compaction {
        write_keys(endpoint.clone(), bench.plan.large_keys / OVERWRITTEN)?;
    }
    let plan = LoadPlan {
        endpoints: vec![endpoint],
        space: KeySpace { sequential: false, ..space(bench.plan.large_keys) },
        connections: 16,
        clients: 256,
        rate: Some(PUTS_PER_SECOND),
        duration: bench.plan.window,
        ..Default::default()
    };
    let stop = Arc::new(AtomicBool::new(false));
    let times = Arc::new(AtomicU64::new(0));
    let background_thread = std::thread::spawn({
        let (address, stop, times, warmup) = (address.to_owned(), stop.clone(), times.clone(), plan.warmup);
        let keys = space(bench.plan.large_keys);
        move || run_background(&address, background, warmup, &keys, &stop, &times)
    });
    let report = load::run(&plan);
    stop.store(true, Ordering::Relaxed);
    background_thread.join().map_err(|_| anyhow::anyhow!("the background thread panicked"))??;
    let report = checked(report?)?;
    let put = report.class("put").context("no put was measured")?;
    Ok((put.p999_us, put.max_us, times.load(Ordering::Relaxed) as f64))
}

fn run_background(
    address: &str,
    background: Background,
    warmup: Duration,
    keys: &KeySpace,
    stop: &AtomicBool,
    times: &AtomicU64,
) -> anyhow::Result<()> {
    if background == Background::Nothing {
        return Ok(());
    }
    // Lower this thread's priority, because it shares a core with the load generator and must not delay it.
    rustix::process::nice(19)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        tokio::time::sleep(warmup).await;
        let channel = Channel::connect(address).await?;
        match background {
            Background::Nothing => {}
            Background::Compaction => compact(address, &channel, times).await?,
            Background::Defragmentation => {
                let method = Method::new(address, "/etcdserverpb.Maintenance/Defragment")?;
                channel.call::<DefragmentResponse>(&method, &DefragmentRequest {}).await?;
                times.fetch_add(1, Ordering::Relaxed);
            }
            Background::Snapshots => {
                let method = Method::new(address, "/etcdserverpb.Maintenance/Snapshot")?;
                while !stop.load(Ordering::Relaxed) {
                    let stream = channel.server_stream(&method, &SnapshotRequest {}).await?;
                    read_all(stream, stop, times).await?;
                }
            }
            Background::Ranges => {
                let method = Method::new(address, "/etcdserverpb.KV/Range")?;
                let request = RangeRequest {
                    key: keys.prefix.clone().into(),
                    range_end: keys.end(),
                    ..Default::default()
                };
                while !stop.load(Ordering::Relaxed) {
                    let stream = channel.server_stream(&method, &request).await?;
                    read_all(stream, stop, times).await?;
                }
            }
        }
        Ok(())
    })
}

async fn compact(address: &str, channel: &Channel, times: &AtomicU64) -> anyhow::Result<()> {
    let range = Method::new(address, "/etcdserverpb.KV/Range")?;
    let probe = RangeRequest { key: "probe".into(), ..Default::default() };
    let answer: RangeResponse = channel.call(&range, &probe).await?;
    let revision = answer.header.context("the response has no header")?.revision;
    let method = Method::new(address, "/etcdserverpb.KV/Compact")?;
    let request = CompactionRequest { revision, physical: true };
    channel.call::<CompactionResponse>(&method, &request).await?;
    times.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Reads a stream until it ends or `stop` is set.
async fn read_all(mut stream: Duplex, stop: &AtomicBool, times: &AtomicU64) -> anyhow::Result<()> {
    let begun = Instant::now();
    let mut bytes = 0;
    while let Some(chunk) = stream.chunk().await? {
        bytes += chunk.len();
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
    }
    ensure!(bytes > 0, "empty response after {:?}", begun.elapsed());
    times.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_dir(&entry.path(), &target)?,
            false => drop(std::fs::copy(entry.path(), &target)?),
        }
    }
    Ok(())
}
