//! Compares with etcd how each kind of call ends, over gRPC and JSON: on a healthy member, in a network partition, in a
//! planned stop, and without a quorum.
//!
//! Clients decide from these details whether they repeat a call, move, or give up. The calls here come from a client that
//! retcd does not know, so a member that is cut off must answer them as etcd does.

mod calls;

use anyhow::{Context, anyhow, ensure};
use futures_util::FutureExt;
use futures_util::future::join_all;
use interop::block_on;
use interop::cluster::{Cluster, ask, eventually, status, write_key};
use interop::known::Known;
use interop::member::Member;
use interop::programs::{Program, oracle, subject};
use interop::proxy::Net;
use interop::script::{Entry, compare};
use proto::etcdserverpb as pb;
use serde_json::json;
use tokio::task::{JoinHandle, spawn_blocking, spawn_local};

use calls::{Call, Protocol};

const PROTOCOLS: [Protocol; 2] = [Protocol::Grpc, Protocol::Json];
const OWNER_LEASE: i64 = 1;
const WAITER_LEASE: i64 = 2;

/// The keys and names in these calls are base64 for `k`, `free`, `lock` and `held`.
fn calls_that_end() -> Vec<Call> {
    let key = json!({ "key": "aw==" });
    let lease = json!({ "ID": OWNER_LEASE });
    vec![
        Call::new("put", "kv/put", &key),
        Call::new("invalid put", "kv/put", &json!({})),
        Call::new("range", "kv/range", &key),
        Call::new("range that requires a leader", "kv/range", &key).requiring_leader(),
        Call::new("serializable range", "kv/range", &json!({ "key": "aw==", "serializable": true })),
        Call::new("transaction", "kv/txn", &json!({ "success": [{ "request_put": key }] })),
        Call::new("grant", "lease/grant", &json!({ "TTL": 600 })),
        Call::new("renewal", "lease/keepalive", &lease),
        Call::new("time to live", "lease/timetolive", &lease),
        Call::new("login", "auth/authenticate", &json!({ "name": "user", "password": "password" })),
        Call::new("campaign", "election/campaign", &json!({ "name": "ZnJlZQ==", "lease": OWNER_LEASE })),
        Call::new("lock", "lock/lock", &json!({ "name": "bG9jaw==", "lease": OWNER_LEASE })),
        Call::new("status", "maintenance/status", &json!({})),
        Call::new("snapshot", "maintenance/snapshot", &json!({})),
    ]
}

fn watch() -> Call {
    Call::new("watch", "watch", &json!({ "create_request": { "key": "aGVsZA==" } }))
}

/// Each of these has a first response, which shows that it has begun.
fn calls_without_end() -> Vec<Call> {
    vec![watch(), Call::new("observe", "election/observe", &json!({ "name": "aGVsZA==" }))]
}

/// A call in progress, with the name of its entry.
struct Running {
    name: String,
    ending: JoinHandle<String>,
}

async fn begin(member: &Member, calls: Vec<Call>) -> anyhow::Result<Vec<Running>> {
    let mut running = Vec::new();
    for call in calls {
        for protocol in PROTOCOLS {
            let ending = call.start(protocol, &member.authority()).await?;
            running
                .push(Running { name: format!("{protocol:?} {}", call.name), ending: spawn_local(ending) });
        }
    }
    Ok(running)
}

async fn endings(phase: &str, running: Vec<Running>) -> anyhow::Result<Vec<Entry>> {
    let entry = async |call: Running| {
        Ok(Entry { name: format!("ending/{phase}/{}", call.name), answer: call.ending.await? })
    };
    join_all(running.into_iter().map(entry)).await.into_iter().collect()
}

/// Waits on another thread, so that the open calls keep reading.
async fn wait_for_metric(member: &Member, name: &'static str, value: f64) -> anyhow::Result<()> {
    let authority = member.authority();
    let has_value = move || Ok(interop::http::metric(&authority, "/metrics", name)? == value);
    spawn_blocking(move || eventually(&format!("{name} is {value}"), has_value)).await?
}

fn prepare(member: &Member) -> anyhow::Result<()> {
    write_key(member, "k", "v")?;
    for id in [OWNER_LEASE, WAITER_LEASE] {
        let grant = pb::LeaseGrantRequest { id, ttl: 600 };
        ask::<pb::LeaseGrantResponse>(member, "/etcdserverpb.Lease/LeaseGrant", &grant)?;
    }

    let campaign =
        proto::v3electionpb::CampaignRequest { name: "held".into(), lease: OWNER_LEASE, value: "v".into() };
    ask::<proto::v3electionpb::CampaignResponse>(member, "/v3electionpb.Election/Campaign", &campaign)?;
    Ok(())
}

/// Records the calls on a healthy follower, and then while that follower is cut off.
async fn healthy_and_cut(cluster: &Cluster, net: &Net, number: usize) -> anyhow::Result<Vec<Entry>> {
    let member = &cluster.members[number];
    let mut entries = endings("healthy", begin(member, calls_that_end()).await?).await?;

    let endless = begin(member, calls_without_end()).await?;
    let mut running =
        begin(member, vec![watch().named("watch that requires a leader").requiring_leader()]).await?;
    wait_for_metric(member, "etcd_debugging_mvcc_watcher_total", 6.0).await?;

    net.split(&[number], &[(number + 1) % 3, (number + 2) % 3]);
    wait_for_metric(member, "etcd_server_has_leader", 0.0).await?;
    running.extend(begin(member, calls_that_end()).await?);
    entries.extend(endings("cut", running).await?);

    for Running { name, mut ending } in endless {
        let answer = (&mut ending).now_or_never().transpose()?.unwrap_or_else(|| "still open".to_owned());
        entries.push(Entry { name: format!("ending/cut/{name}"), answer });
        ending.abort();
    }
    Ok(entries)
}

/// Records the calls without a quorum, and then the calls that are open when the last member stops.
async fn lost_quorum_and_stop(
    cluster: &mut Cluster,
    number: usize,
    leader: usize,
) -> anyhow::Result<Vec<Entry>> {
    let waiting_lock = json!({ "name": "aGVsZA==", "lease": WAITER_LEASE });
    let mut open = calls_without_end();
    open.push(Call::new("waiting lock", "lock/lock", &waiting_lock));
    let open = begin(&cluster.members[number], open).await?;
    wait_for_metric(&cluster.members[number], "etcd_debugging_mvcc_watcher_total", 6.0).await?;

    // The leader goes last, so that this member cannot be elected in between.
    let mut others = [(number + 1) % 3, (number + 2) % 3];
    others.sort_by_key(|other| *other == leader);
    others.into_iter().try_for_each(|other| cluster.members[other].kill())?;
    let member = &mut cluster.members[number];
    wait_for_metric(member, "etcd_server_has_leader", 0.0).await?;
    let mut entries = endings("no quorum", begin(member, calls_that_end()).await?).await?;

    member.stop_while_busy().await?;
    entries.extend(endings("stop", open).await?);
    Ok(entries)
}

fn record(program: &Program) -> anyhow::Result<Vec<Entry>> {
    let net = Net::start(1)?;
    let mut cluster = Cluster::start_behind(&net, &[program; 3], &[])?;
    let follower = (cluster.leader()? + 1) % 3;
    prepare(&cluster.members[follower])?;

    let mut entries = block_on(healthy_and_cut(&cluster, &net, follower))?;
    net.heal();
    let member = &cluster.members[follower];
    eventually("the follower is back", || {
        Ok(status(member)?.leader != 0 && write_key(member, "k", "v").is_ok())
    })?;
    eventually("the watchers are gone", || Ok(member.metric("etcd_debugging_mvcc_watcher_total")? == 0.0))?;

    let leader = cluster.leader()?;
    entries.extend(block_on(lost_quorum_and_stop(&mut cluster, follower, leader))?);
    Ok(entries)
}

#[test]
fn calls_end_as_on_etcd() -> anyhow::Result<()> {
    let (expected, found) = std::thread::scope(|scope| {
        let expected = scope.spawn(|| record(&oracle()));
        let found = record(&subject());
        (expected.join().unwrap_or_else(|_| Err(anyhow!("the thread panicked"))), found)
    });
    let expected = expected.context("the real server")?;
    let found = found.context("the server under test")?;

    ensure!(found.iter().any(|entry| entry.answer.contains("etcdserver: no leader")), "no call was cut off");
    compare(&expected, &found, &Known::nothing())
}
