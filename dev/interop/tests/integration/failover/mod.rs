//! Kills the leader with SIGKILL under load, and measures the time until writes succeed again.
//!
//! | Environment variable | Meaning | Default |
//! |---|---|---|
//! | `RETCD_FAILOVER_ROUNDS` | The number of kills | 3 |
//! | `RETCD_FAILOVER_LIMIT_MS` | The longest allowed outage | 15000 |
//!
//! The goal is 300 ms. Measure that on an idle machine, because disk latency and noise
//! dominate on a busy one. To measure upstream etcd, set `RETCD_SUBJECT=.cache/etcd/3.5/etcd`.

mod cut_off;
mod durable_changes;
mod early;
mod etcd_pace;
mod first_election;
mod slow_disk;
mod waiting_locks;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method};
use interop::cluster::{Cluster, WAIT_TIMEOUT};
use interop::load::{Load, Plan};
use interop::member::Member;
use interop::programs::subject;
use interop::scripts::put;
use interop::{block_on, number};
use proto::etcdserverpb::PutResponse;
use tokio::sync::mpsc;

/// The interval between two probe writes to each surviving member. A probe does not wait for the previous one.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

#[test]
fn writes_are_back_when_leaders_die() -> anyhow::Result<()> {
    let rounds = number("RETCD_FAILOVER_ROUNDS", 3)?;
    let limit = Duration::from_millis(number("RETCD_FAILOVER_LIMIT_MS", 15_000)?);
    let program = subject();
    let mut cluster = Cluster::start(&[&program; 3], &[])?;
    let authorities: Vec<String> = cluster.members.iter().map(Member::authority).collect();
    let load = Load::start(authorities.clone(), Plan { holders: 0, ..Plan::default() }, 1)?;
    let mut outages = Vec::new();
    for round in 0..rounds {
        authorities.iter().try_for_each(|authority| load.more_by(authority, 20))?;
        let leader = cluster.leader()?;
        let survivors: Vec<&String> =
            authorities.iter().enumerate().filter(|(at, _)| *at != leader).map(|(_, name)| name).collect();
        let victim = &mut cluster.members[leader];
        let outage = block_on(outage(&survivors, || victim.kill()));
        outages.push(outage.with_context(|| format!("round {round}"))?);
        cluster.members[leader].run()?;
    }
    let report = load.finish(&authorities)?;
    cluster.settle()?;
    outages.sort();
    let at = |share: usize| outages[(outages.len() - 1) * share / 100].as_millis();
    println!(
        "{rounds} leaders killed, {:?}; writes were back after (ms) min {} p50 {} p90 {} max {}: {:?}",
        report.summary,
        at(0),
        at(50),
        at(90),
        at(100),
        outages.iter().map(Duration::as_millis).collect::<Vec<_>>()
    );
    let worst = outages.last().copied().unwrap_or_default();
    ensure!(worst <= limit, "writes were back only after {worst:?}");
    Ok(())
}

/// Returns the time from the kill to the first acknowledgement of a write that was sent after it.
async fn outage(members: &[&String], kill: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Duration> {
    let (acknowledge, mut acknowledged) = mpsc::unbounded_channel();
    let mut channels = Vec::new();
    for member in members {
        channels.push((Channel::connect(member).await?, Method::new(member, "/etcdserverpb.KV/Put")?));
    }
    let begun = Instant::now();
    kill()?;
    let probe = async {
        let mut ticks = tokio::time::interval(PROBE_INTERVAL);
        loop {
            ticks.tick().await;
            for (channel, method) in channels.clone() {
                let acknowledge = acknowledge.clone();
                tokio::task::spawn_local(async move {
                    let answer: Result<PutResponse, _> = channel.call(&method, &put("probe", "again")).await;
                    if answer.is_ok() {
                        // The receiver needs only the first acknowledgement.
                        let _ = acknowledge.send(begun.elapsed());
                    }
                });
            }
        }
    };
    tokio::select! {
        () = probe => unreachable!("the probes never end"),
        first = tokio::time::timeout(WAIT_TIMEOUT, acknowledged.recv()) => {
            first.context("no write succeeds again")?.context("a probe waits")
        }
    }
}
