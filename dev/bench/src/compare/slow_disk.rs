//! The scenarios in which disks stall or become slow while a client writes and keeps a lease alive.
//!
//! Puts are sent at a fixed rate without waiting for each other, so a stall affects every put that falls into it.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb as pb;

use super::cluster::status;
use super::{Figures, Scenario};
use crate::sync_delay::SyncDelay;
use crate::wire::{Channel, Method};

const PUT_INTERVAL: Duration = Duration::from_millis(2);
/// A period that would have more puts than this gets a lower rate. At the full rate, this is one minute.
const MAX_PUTS: u32 = 30_000;
const PUT_TIMEOUT: Duration = Duration::from_secs(30);
const WARM_UP: Duration = Duration::from_secs(1);
const STALL: Duration = Duration::from_secs(10);
/// How long the puts continue after a stall.
const RECOVERY: Duration = Duration::from_secs(4);
/// How much longer each sync takes on a slow disk.
const SLOWDOWN: Duration = Duration::from_millis(200);
const LEASE_TTL_SECONDS: i64 = 5;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The results of the puts of one period.
struct Puts {
    failed: usize,
    /// The time until each put succeeded or failed, in ascending order.
    waits: Vec<Duration>,
}

impl Puts {
    fn percentile_ms(&self, percent: usize) -> f64 {
        self.waits[(self.waits.len() - 1) * percent / 100].as_secs_f64() * 1e3
    }
}

/// Runs a scenario through the member at `client`. `disks` starts with the leader's disk.
pub(super) async fn measure(
    scenario: Scenario,
    client: &str,
    disks: &[SyncDelay],
    window: Duration,
) -> anyhow::Result<Figures> {
    let channel = Channel::connect(client).await?;
    let puts = async |length| puts(&channel, client, length).await;
    let grant = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_SECONDS };
    let lease: pb::LeaseGrantResponse =
        channel.call(&Method::new(client, "/etcdserverpb.Lease/LeaseGrant")?, &grant).await?;
    let workload = async {
        let term = status(client).await?.raft_term;
        ensure!(
            puts(WARM_UP).await?.failed == 0 && status(client).await?.raft_term == term,
            "puts failed or the leader changed before any disk was slow; use a machine that is otherwise idle"
        );
        Ok(match scenario {
            Scenario::DiskStall | Scenario::DiskStallFollower => {
                disks[0].stall(STALL);
                let stalled = puts(STALL + RECOVERY).await?;
                let names = match scenario {
                    Scenario::DiskStall => ["stall.failed", "stall.longest_ms", "stall.leases_lost"],
                    _ => ["stall.follower_failed", "stall.follower_longest_ms", "stall.follower_leases_lost"],
                };
                (vec![(names[0], stalled.failed as f64), (names[1], stalled.percentile_ms(100))], names[2])
            }
            Scenario::SlowDisk => {
                let normal = puts(window).await?.percentile_ms(99);
                disks[0].slow_down(SLOWDOWN);
                let slow = puts(window).await?;
                let (p99, failed) = (slow.percentile_ms(99), slow.failed as f64);
                (
                    vec![("slow.p99_ms", p99), ("slow.p99_factor", p99 / normal), ("slow.failed", failed)],
                    "slow.leases_lost",
                )
            }
            Scenario::SlowDisks => {
                disks.iter().for_each(|disk| disk.slow_down(SLOWDOWN));
                let slow = puts(window).await?;
                let (p99, failed) = (slow.percentile_ms(99), slow.failed as f64);
                let elections = status(client).await?.raft_term - term;
                (
                    vec![
                        ("all_slow.p99_ms", p99),
                        ("all_slow.elections", elections as f64),
                        ("all_slow.failed", failed),
                    ],
                    "all_slow.leases_lost",
                )
            }
            other => bail!("{other:?} is not a scenario with slow disks"),
        })
    };
    let (mut figures, leases_lost) = tokio::select! {
        figures = workload => figures?,
        Err(error) = keep_alive(&channel, client, lease.id) => return Err(error),
    };
    let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: false };
    let left: pb::LeaseTimeToLiveResponse =
        channel.call(&Method::new(client, "/etcdserverpb.Lease/LeaseTimeToLive")?, &request).await?;
    figures.push((leases_lost, f64::from(left.ttl < 0)));
    Ok(figures)
}

/// Renews a lease at a fixed interval until the future is dropped. A renewal that fails or hangs is abandoned.
async fn keep_alive(channel: &Channel, address: &str, id: i64) -> anyhow::Result<()> {
    let method = Method::new(address, "/etcdserverpb.Lease/LeaseKeepAlive")?;
    let (request, mut ticks) = (pb::LeaseKeepAliveRequest { id }, tokio::time::interval(RENEWAL_INTERVAL));
    loop {
        ticks.tick().await;
        let renewal = channel.call::<pb::LeaseKeepAliveResponse>(&method, &request);
        let _ = tokio::time::timeout(RENEWAL_INTERVAL, renewal).await;
    }
}

/// Sends puts for `length`, and waits for all of their results.
async fn puts(channel: &Channel, address: &str, length: Duration) -> anyhow::Result<Puts> {
    let method = Method::new(address, "/etcdserverpb.KV/Put")?;
    let request =
        pb::PutRequest { key: "slow-disk".into(), value: vec![b'v'; 100].into(), ..Default::default() };
    let put = async |started: Instant| {
        let result =
            tokio::time::timeout(PUT_TIMEOUT, channel.call::<pb::PutResponse>(&method, &request)).await;
        (matches!(result, Ok(Ok(_))), started.elapsed())
    };
    let interval = PUT_INTERVAL.max(length / MAX_PUTS);
    let count = (length.div_duration_f64(interval).round() as usize).max(1);
    let (mut ticks, mut pending) = (tokio::time::interval(interval), FuturesUnordered::new());
    let mut puts = Puts { failed: 0, waits: Vec::with_capacity(count) };
    while puts.waits.len() < count {
        let has_unsent = puts.waits.len() + pending.len() < count;
        tokio::select! {
            _ = ticks.tick(), if has_unsent => pending.push(put(Instant::now())),
            Some((is_written, wait)) = pending.next() => {
                puts.failed += usize::from(!is_written);
                puts.waits.push(wait);
            }
        }
    }
    puts.waits.sort();
    Ok(puts)
}
