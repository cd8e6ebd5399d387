//! Requests that move or touch much data: large values, a compaction, and many new watches.

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};

use super::client::Client;
use super::cost::Cost;
use super::{Bench, Figures};
use crate::load::ops::filler;
use crate::wire::local_runtime;

const LARGE_VALUE_BYTES: usize = 1_000_000;
const LARGE_PUTS: u64 = 200;
const LARGE_GETS: u64 = 400;
const CALLERS: u64 = 4;
const DELETED_KEYS: u64 = 200_000;
const DELETED_VALUE_BYTES: usize = 200;
const WATCHES: u64 = 20_000;

/// Runs each job once, on a new server.
pub(super) fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let servers = [bench.start(which, &dir)?.0];

    let figures = local_runtime()?.block_on(async {
        let client = Client::connect(&servers[0].address).await?;
        let revision = write_and_delete(&client).await?;

        let compaction = Cost::of(&servers, client.compact_physically(revision)).await?;
        let puts = Cost::of(&servers, put_large_values(&client)).await?;
        client.commit_database().await?;
        let gets = Cost::of(&servers, get_large_values(&client)).await?;
        let watches = Cost::of(&servers, create_watches(&client)).await?;

        anyhow::Ok(vec![
            ("compaction.ms", compaction.wall_ms),
            ("compaction.cpu_ms", compaction.cpu_ms),
            ("large_put.ms", puts.wall_ms),
            ("large_put.cpu_ms", puts.cpu_ms),
            ("large_get.ms", gets.wall_ms),
            ("large_get.cpu_ms", gets.cpu_ms),
            ("new_watches.ms", watches.wall_ms),
            ("new_watches.cpu_ms", watches.cpu_ms),
        ])
    })?;

    drop(servers);
    std::fs::remove_dir_all(&dir)?;
    Ok(figures)
}

fn key(number: u64) -> Bytes {
    format!("/k/{number:08}").into()
}

/// Returns the revision after the deletion.
async fn write_and_delete(client: &Client<'_>) -> anyhow::Result<i64> {
    client.put_all((0..DELETED_KEYS).map(key), &filler(DELETED_VALUE_BYTES)).await?;

    let all = pb::DeleteRangeRequest { key: key(0), range_end: key(DELETED_KEYS), ..Default::default() };
    client.call::<pb::DeleteRangeResponse>("KV/DeleteRange", &all).await?;
    client.commit_database().await?;
    client.revision().await
}

async fn put_large_values(client: &Client<'_>) -> anyhow::Result<()> {
    let value = filler(LARGE_VALUE_BYTES);
    concurrently(LARGE_PUTS, async |number| {
        let put = pb::PutRequest { key: key(number), value: value.clone(), ..Default::default() };
        client.call::<pb::PutResponse>("KV/Put", &put).await.map(drop)
    })
    .await
}

async fn get_large_values(client: &Client<'_>) -> anyhow::Result<()> {
    concurrently(LARGE_GETS, async |number| {
        let get = pb::RangeRequest { key: key(number % LARGE_PUTS), ..Default::default() };
        let response: pb::RangeResponse = client.call("KV/Range", &get).await?;
        let found = response.kvs.first().context("a key is missing")?;
        ensure!(found.value.len() == LARGE_VALUE_BYTES, "a value has another size");
        Ok(())
    })
    .await
}

/// Like etcd's Go client, this waits for each confirmation before it sends the next request on the stream.
async fn create_watches(client: &Client<'_>) -> anyhow::Result<()> {
    let create = |number| pb::WatchCreateRequest {
        key: key(number),
        range_end: key(number + 1),
        ..Default::default()
    };

    let mut stream = client.watch(create(0)).await?;
    for number in 1..WATCHES {
        stream.send(RequestUnion::CreateRequest(create(number)))?;
        ensure!(stream.next().await?.created, "a watch was not confirmed");
    }
    Ok(())
}

async fn concurrently(count: u64, call: impl AsyncFn(u64) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let caller = async |first: u64| {
        for number in (first..count).step_by(CALLERS as usize) {
            call(number).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CALLERS).map(caller)).await.map(drop)
}
