//! Watches that resume from an old revision.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb::{self as pb, request_op::Request};

use super::client::Client;
use super::{Bench, Figures};
use crate::load::LoadPlan;
use crate::load::ops::filler;
use crate::process::{Server, cpu_time};
use crate::wire::local_runtime;

const KEYS: u64 = 200_000;
const KEYS_PER_REVISION: u64 = 100;
const VALUE_BYTES: usize = 200;
const WATCHES: u64 = 200;
const TIMEOUT: Duration = Duration::from_secs(120);

/// What it took until all watches had caught up.
pub(super) struct Cost {
    pub wall_ms: f64,
    pub cpu_ms: f64,
}

/// Writes many keys to a new server, and then watches each of the last ones from revision 1.
pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let (server, _) = bench.start(which, &dir)?;
    let (space, value) = (LoadPlan::default().space, filler(VALUE_BYTES));

    local_runtime()?.block_on(async {
        let client = Client::connect(&server.authority).await?;
        let put = |number| {
            let put = pb::PutRequest { key: space.key(number), value: value.clone(), ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        for first in (0..KEYS).step_by(KEYS_PER_REVISION as usize) {
            let success = (first..first + KEYS_PER_REVISION).map(put).collect();
            client
                .call::<pb::TxnResponse>("KV/Txn", &pb::TxnRequest { success, ..Default::default() })
                .await?;
        }
        // This makes both servers commit their writes, which would otherwise count towards the watches.
        client.call::<pb::HashResponse>("Maintenance/Hash", &pb::HashRequest {}).await
    })?;

    let watch =
        |number| pb::WatchCreateRequest { key: space.key(number), start_revision: 1, ..Default::default() };
    let cost = catch_up(&[server], &(KEYS - WATCHES..KEYS).map(watch).collect::<Vec<_>>(), 1)?;

    std::fs::remove_dir_all(&dir)?;
    Ok(vec![("resume.ms", cost.wall_ms), ("resume.cpu_ms", cost.cpu_ms)])
}

/// Connects to each server, creates the watches one after another, and reads `events` events from each watch.
pub(super) fn catch_up(
    servers: &[Server],
    watches: &[pb::WatchCreateRequest],
    events: usize,
) -> anyhow::Result<Cost> {
    let resume_on = async |server: &Server| {
        let client = Client::connect(&server.authority).await?;
        let mut streams = Vec::new();
        for create in watches {
            streams.push(client.watch(create.clone()).await?);
        }

        for stream in &mut streams {
            let mut received = 0;
            while received < events {
                received += stream.next().await?.events.len();
            }
            ensure!(received == events, "a watch received {received} events instead of {events}");
        }
        Ok(())
    };
    let cpu = || servers.iter().map(|server| cpu_time(server.pid())).sum::<anyhow::Result<Duration>>();

    let (begun, before) = (Instant::now(), cpu()?);
    let all = async { tokio::time::timeout(TIMEOUT, try_join_all(servers.iter().map(resume_on))).await };
    local_runtime()?.block_on(all).context("the watches did not catch up")??;
    Ok(Cost {
        wall_ms: begun.elapsed().as_secs_f64() * 1e3,
        cpu_ms: cpu()?.saturating_sub(before).as_secs_f64() * 1e3,
    })
}
