//! The failover scenario: kills the leader's process while a client writes through a follower.
//!
//! It measures two times, both from the kill:
//! - Until the cluster accepts writes again. Probe writes are sent at a fixed interval, without waiting for each other.
//! - Until a client that sends one write at a time succeeds again. Its write is usually on the way to the dead leader,
//!   so this includes the wait for that write's error.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb::{PutRequest, PutResponse};
use rustix::process::{Pid, Signal, kill_process};

use super::Figures;
use crate::wire::{Channel, Method};

const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// How long the client writes before the kill.
const WARM_UP: Duration = Duration::from_secs(1);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Kills the process `leader`, and measures the outage at the member whose client address is `follower`.
pub(super) async fn measure(leader: u32, follower: &str) -> anyhow::Result<Figures> {
    let leader = i32::try_from(leader).ok().and_then(Pid::from_raw).context("process id out of range")?;
    let channel = Channel::connect(follower).await?;
    let method = Method::new(follower, "/etcdserverpb.KV/Put")?;
    let request = PutRequest { key: "failover".into(), value: "value".into(), ..Default::default() };
    let put = async || channel.call::<PutResponse>(&method, &request).await.is_ok();
    let killed = Cell::new(None::<Instant>);
    let client = async {
        loop {
            // A write that began before the kill may have been committed by the old leader.
            let since = killed.get();
            match (put().await, since) {
                (true, Some(killed)) => return anyhow::Ok(killed.elapsed()),
                (true, None) => {}
                (false, _) => tokio::time::sleep(PROBE_INTERVAL).await,
            }
        }
    };
    let probes = async {
        tokio::time::sleep(WARM_UP).await;
        let now = Instant::now();
        kill_process(leader, Signal::KILL)?;
        killed.set(Some(now));
        let (mut ticks, mut pending) = (tokio::time::interval(PROBE_INTERVAL), FuturesUnordered::new());
        loop {
            tokio::select! {
                _ = ticks.tick() => pending.push(put()),
                Some(is_written) = pending.next() => if is_written { return Ok(now.elapsed()) },
            }
        }
    };
    let both = tokio::time::timeout(RECOVERY_TIMEOUT, futures_util::future::try_join(probes, client));
    let (resumed, client) = both.await.context("writes did not resume")??;
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    Ok(vec![("failover.resume_ms", millis(resumed)), ("failover.client_ms", millis(client))])
}
