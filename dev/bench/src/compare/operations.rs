//! Operations that no request rate covers: hashes, paginated lists, `get --hex`, `/metrics`, the gateway and the proxy.

use std::fs::{self, File};
use std::path::Path;
use std::slice;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use proto::mvccpb::event::EventType;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::Client;
use super::cost::Cost;
use super::scale::run_tool_into;
use super::{Bench, Figures, Metric, Results};
use crate::heavy::{self, Heavy};
use crate::load::ops::{KeySpace, filler};
use crate::process::{Server, ServerPlan, wait_serving};
use crate::wire::local_runtime;

const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 256;
/// Each key is written this often.
const REVISIONS_PER_KEY: u64 = 2;
const HASHES: usize = 10;
const CONCURRENT_LISTS: usize = 20;
const PAGES_PER_PUT: u64 = 20;
const SCRAPES: usize = 200;
const LARGE_LISTS: usize = 10;
const LARGE_PUTS: usize = 50;
const WATCHES: u64 = 3000;
const REPLAYED_KEYS: u64 = 10_000;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The result of the last HashKV. It is not shown, but must be the same for both servers.
const HASH: Metric = "hash_kv.value";

pub(super) fn run(bench: &Bench<'_>, name: &str, results: &mut Results) -> anyhow::Result<()> {
    bench.rounds(name, bench.plan.rounds, results, |which| round(bench, which))?;

    let hashes = results.values[&bench.placement][HASH].concat();
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        results.failures.push(format!("scenario {name}: the same writes led to the hashes {hashes:?}"));
    }
    Ok(())
}

/// Runs each job once, on a new server.
fn round(bench: &Bench<'_>, which: usize) -> anyhow::Result<Figures> {
    let dir = bench.fresh_dir(which, "data")?;
    let mut plan = bench.server_plan(which, &dir);
    plan.extra_args.push("--metrics=extensive".to_owned());
    let member = serving(Server::start(&plan)?)?;

    // The client ports of a second and a third member are free.
    let endpoints = ["--endpoints", member.address.as_str()];
    let gateway = serving(Server::start_forwarder(&plan, "gateway", plan.client_port + 2, &endpoints)?)?;
    let proxy = serving(Server::start_forwarder(&plan, "grpc-proxy", plan.client_port + 4, &endpoints)?)?;

    let space = KeySpace {
        prefix: "/k/".into(),
        keys: KEYS,
        key_bytes: 24,
        value_bytes: VALUE_BYTES,
        sequential: true,
    };
    let figures = local_runtime()?.block_on(async {
        let client = Client::connect(&member.address).await?;
        for _ in 0..REVISIONS_PER_KEY {
            client.fill(&space).await?;
        }
        client.commit_database().await?;

        let mut figures = on_member(&member, &client, &plan, &space).await?;
        heavy::fill_list(&member.address).await?;
        figures.extend(through_gateway(&gateway, &client).await?);
        figures.extend(through_proxy(&proxy, &client, &space).await?);
        anyhow::Ok(figures)
    })?;

    drop([proxy, gateway, member]);
    fs::remove_dir_all(&dir)?;
    Ok(figures)
}

fn serving(mut server: Server) -> anyhow::Result<Server> {
    wait_serving(&server.address.clone(), server.started, START_TIMEOUT, || server.check_alive())?;
    Ok(server)
}

async fn on_member(
    member: &Server,
    client: &Client<'_>,
    plan: &ServerPlan,
    space: &KeySpace,
) -> anyhow::Result<Figures> {
    let servers = slice::from_ref(member);

    // These come first, while both servers have the same history.
    let hash_kv = async || {
        let request = pb::HashKvRequest { revision: 0 };
        anyhow::Ok(client.call::<pb::HashKvResponse>("Maintenance/HashKV", &request).await?.hash)
    };
    let hash = async || {
        anyhow::Ok(client.call::<pb::HashResponse>("Maintenance/Hash", &pb::HashRequest {}).await?.hash)
    };
    let kv_hashes = Cost::of(servers, hash_repeatedly(client, &hash_kv)).await?;
    let hashes = Cost::of(servers, hash_repeatedly(client, &hash)).await?;
    let last_hash = hash_kv().await?;

    let one_list = Cost::of(servers, list(client, space, 1)).await?;
    let many_lists = Cost::of(servers, list(client, space, CONCURRENT_LISTS)).await?;

    let output = plan.data_dir.join("hex");
    let get = ["get", "--prefix", space.prefix.as_str(), "--hex", "--command-timeout=10m"];
    let hex = Cost::of(servers, run_tool_into(plan, "etcdctl", &get, File::create(&output)?.into())).await?;
    check_hex(&output, space)?;

    let address = plan.http_address();
    let plain = Cost::of(servers, scrape(&address, "identity", check_plain)).await?;
    let gzip = Cost::of(servers, scrape(&address, "gzip", check_gzip)).await?;

    Ok(vec![
        (HASH, f64::from(last_hash)),
        ("hash_kv.cpu_ms", kv_hashes.cpu_ms),
        ("hash.cpu_ms", hashes.cpu_ms),
        ("pages.ms", one_list.wall_ms),
        ("pages.cpu_ms", one_list.cpu_ms),
        ("many_pages.ms", many_lists.wall_ms),
        ("many_pages.cpu_ms", many_lists.cpu_ms),
        ("hex.cpu_ms", hex.cpu_ms),
        ("metrics.cpu_ms", plain.cpu_ms),
        ("metrics.gzip_cpu_ms", gzip.cpu_ms),
    ])
}

/// Writes a key before each hash, so that a remembered result is wrong.
async fn hash_repeatedly(
    client: &Client<'_>,
    hash: &impl AsyncFn() -> anyhow::Result<u32>,
) -> anyhow::Result<()> {
    let mut seen = Vec::new();
    for _ in 0..HASHES {
        client.put("hashed".into(), "value".into()).await?;
        let current = hash().await?;
        ensure!(!seen.contains(&current), "a put did not change the hash");
        seen.push(current);
    }
    Ok(())
}

/// Runs concurrent lists, each at a revision of its own, while their last key is overwritten.
async fn list(client: &Client<'_>, space: &KeySpace, lists: usize) -> anyhow::Result<()> {
    let value = filler(space.value_bytes);
    let put = async || client.put(space.key(space.keys - 1), value.clone()).await;
    let after_page = async |page: u64| {
        if page.is_multiple_of(PAGES_PER_PUT) {
            put().await?;
        }
        anyhow::Ok(())
    };

    let one = async || client.list_in_pages(space, put().await?, &after_page).await;
    try_join_all((0..lists).map(|_| one())).await.map(drop)
}

fn check_hex(output: &Path, space: &KeySpace) -> anyhow::Result<()> {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<Vec<_>>().concat();
    let value = hex(&filler(space.value_bytes)[..]);
    let text = fs::read_to_string(output)?;

    let expected = (0..space.keys).flat_map(|number| [hex(&space.key(number)[..]), value.clone()]);
    ensure!(text.lines().map(str::to_owned).eq(expected), "get --hex has printed other keys or values");
    Ok(fs::remove_file(output)?)
}

/// Fetches `/metrics` repeatedly, and calls `check` with each body. HTTP/1.0 has no chunks to decode.
async fn scrape(address: &str, encoding: &str, check: fn(&[u8]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\nAccept-Encoding: {encoding}\r\n\r\n");
    for _ in 0..SCRAPES {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        socket.read_to_end(&mut response).await?;

        let head_bytes = response.windows(4).position(|bytes| bytes == b"\r\n\r\n");
        check(&response[head_bytes.context("/metrics sent no response")? + 4..])?;
    }
    Ok(())
}

fn check_plain(body: &[u8]) -> anyhow::Result<()> {
    ensure!(str::from_utf8(body)?.contains("\netcd_server_has_leader 1\n"), "/metrics reports no leader");
    Ok(())
}

/// A gzip stream ends with the size of its content. That is larger than the stream, if it was compressed at all.
fn check_gzip(body: &[u8]) -> anyhow::Result<()> {
    ensure!(body.starts_with(&[0x1f, 0x8b]), "/metrics ignores Accept-Encoding: gzip");

    let content_bytes = body.last_chunk::<4>().map_or(0, |size| u32::from_le_bytes(*size) as usize);
    ensure!(
        (2 * body.len()..100 * body.len()).contains(&content_bytes),
        "/metrics sent an incomplete gzip stream"
    );
    Ok(())
}

async fn through_gateway(gateway: &Server, member: &Client<'_>) -> anyhow::Result<Figures> {
    let lists = transfer(gateway, Heavy::List, LARGE_LISTS).await?;

    let before = member.revision().await?;
    let puts = transfer(gateway, Heavy::Put, LARGE_PUTS).await?;
    ensure!(member.revision().await? == before + LARGE_PUTS as i64, "a put through the gateway is lost");

    Ok(vec![("gateway.lists_cpu_ms", lists.cpu_ms), ("gateway.puts_cpu_ms", puts.cpu_ms)])
}

async fn transfer(forwarder: &Server, kind: Heavy, requests: usize) -> anyhow::Result<Cost> {
    let job = async { kind.run(&forwarder.address, 1, |done| done < requests).await.map(drop) };
    Cost::of(slice::from_ref(forwarder), job).await
}

async fn through_proxy(proxy: &Server, member: &Client<'_>, space: &KeySpace) -> anyhow::Result<Figures> {
    let servers = slice::from_ref(proxy);
    let client = Client::connect(&proxy.address).await?;
    let lists = transfer(proxy, Heavy::List, LARGE_LISTS).await?;

    let history = pb::WatchCreateRequest {
        key: space.key(0),
        range_end: space.key(REPLAYED_KEYS),
        start_revision: 1,
        ..Default::default()
    };
    let replay = Cost::of(servers, async {
        client.watch(history).await?.receive(REPLAYED_KEYS * REVISIONS_PER_KEY, EventType::Put).await
    })
    .await?;

    let watched = KeySpace { prefix: "/w/".into(), keys: WATCHES, ..space.clone() };
    let create = |number: u64| pb::WatchCreateRequest { key: watched.key(number), ..Default::default() };
    let mut stream = client.watch(create(0)).await?;
    let watches = Cost::of(servers, async {
        for number in 1..WATCHES {
            stream.send(RequestUnion::CreateRequest(create(number)))?;
            ensure!(stream.next().await?.created, "a watch was not confirmed");
        }
        member.fill(&watched).await?;
        stream.receive(WATCHES, EventType::Put).await
    })
    .await?;

    Ok(vec![
        ("proxy.lists_cpu_ms", lists.cpu_ms),
        ("proxy.replay_cpu_ms", replay.cpu_ms),
        ("proxy.watches_cpu_ms", watches.cpu_ms),
    ])
}
