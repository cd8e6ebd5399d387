//! Watches that resume from an old revision.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;

use super::client::Client;
use super::cost::Cost;
use super::{Bench, Figures};
use crate::load::LoadPlan;
use crate::load::ops::filler;
use crate::process::Server;
use crate::wire::local_runtime;

const KEYS: u64 = 200_000;
const VALUE_BYTES: usize = 200;
const WATCHES: u64 = 200;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Writes many keys to a new server, and then watches each of the last ones from revision 1.
pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let (server, _) = bench.start(which, &dir)?;
    let space = LoadPlan::default().space;

    local_runtime()?.block_on(async {
        let client = Client::connect(&server.address).await?;
        client.put_all((0..KEYS).map(|number| space.key(number)), &filler(VALUE_BYTES)).await?;
        client.commit_database().await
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
        let client = Client::connect(&server.address).await?;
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

    let all = async { tokio::time::timeout(TIMEOUT, try_join_all(servers.iter().map(resume_on))).await };
    let job = async { all.await.context("the watches did not catch up")?.map(drop) };
    local_runtime()?.block_on(Cost::of(servers, job))
}
