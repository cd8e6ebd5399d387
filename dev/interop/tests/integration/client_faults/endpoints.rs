//! Endpoints that hide several members, lead to another cluster, or return with another history. The servers are etcd's,
//! which do not help the client.

use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use client::{Client, GetOptions};
use interop::block_on;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ctl, eventually, status, write_key};
use interop::member::Member;
use interop::programs::oracle;
use interop::proxy::Net;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

async fn connect(endpoints: impl IntoIterator<Item = String>) -> Result<Client> {
    Ok(Client::builder(endpoints).dial_timeout(WAIT_TIMEOUT).call_timeout(WAIT_TIMEOUT).connect().await?)
}

/// Forwards each new connection to the address that `target` holds at that time, like a Kubernetes Service.
async fn start_tcp_balancer(target: Arc<Mutex<String>>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();

    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let target = target.lock().unwrap().clone();
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut near, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    Ok(address)
}

#[test]
fn a_lease_moves_to_another_member_behind_a_tcp_load_balancer() -> Result<()> {
    let net = Net::start(1)?;
    let cluster = Cluster::start_behind(&net, &[&oracle(); 3], &[])?;
    let leader = cluster.leader()?;
    let follower = (leader + 1) % 3;
    let leader_id = status(&cluster.members[leader])?.header.context("no header")?.member_id;
    let target = Arc::new(Mutex::new(cluster.members[follower].authority()));

    block_on(async {
        let client = connect([start_tcp_balancer(target.clone()).await?]).await?;
        let mut renewals = client.keep_alive(client.grant(30).await?.id);
        renewals.next().await.context("no first renewal")?;

        *target.lock().unwrap() = cluster.members[leader].authority();
        net.split(&[follower], &[leader, (leader + 2) % 3]);

        let renewal = renewals.next().await.context("the lease is lost")?;
        ensure!(renewal.header.context("no header")?.member_id == leader_id);
        client.kv().put("key", "value").await?;
        Ok(())
    })
}

#[test]
fn a_client_does_not_mix_two_clusters() -> Result<()> {
    let members = [Member::start(&oracle(), &[])?, Member::start(&oracle(), &[])?];

    block_on(async {
        let client = connect(members.iter().map(Member::client_url)).await?;
        for number in 0..30 {
            client.kv().put(format!("/data/{number}"), "value").await?;
        }

        let mut counts = Vec::new();
        for member in &members {
            let direct = connect([member.client_url()]).await?;
            counts.push(direct.kv().get_with("/data/", GetOptions::new().with_prefix()).await?.count);
        }
        counts.sort_unstable();
        ensure!(counts == [0, 30], "{counts:?}");
        Ok(())
    })
}

/// The stream stayed open, and with it every connection that the client had replaced.
#[test]
fn asking_for_the_cluster_id_leaves_no_stream_open() -> Result<()> {
    let cluster = Cluster::start(&[&oracle(); 2], &[])?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let client = runtime.block_on(connect(cluster.members.iter().map(Member::client_url)))?;
    runtime.block_on(client.kv().put("key", "value"))?;

    for member in &cluster.members {
        let started = r#"grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
        eventually("the client has asked", || Ok(member.metric(started)? >= 1.0))?;
        eventually("the stream is closed", || {
            Ok(member.metric("etcd_debugging_mvcc_watch_stream_total")? == 0.0)
        })?;
    }
    Ok(())
}

/// A learner refuses the request that tells the cluster ID. Its connection was used for writes after the promotion.
#[test]
fn a_promoted_learner_of_another_cluster_gets_no_write() -> Result<()> {
    let own = Member::start(&oracle(), &[])?;
    let mut other = Cluster::start(&[&oracle()], &[])?;
    let learner = other.join(&oracle(), &["--learner"], &[])?;
    eventually("the learner responds", || Ok(status(&other.members[learner]).is_ok()))?;
    let learner_id = status(&other.members[learner])?.header.context("no header")?.member_id;

    block_on(async {
        let client = connect([own.client_url(), other.members[learner].client_url()]).await?;
        ctl(&other.members[0]).change_membership(&["promote", &format!("{learner_id:x}")])?;
        connect([other.members[0].client_url()]).await?.kv().put("probe", "").await?;

        for _ in 0..30 {
            client.kv().put("key", "value").await?;
        }
        let direct = connect([own.client_url()]).await?;
        ensure!(direct.kv().get("key").await?.kvs[0].version == 30);
        Ok(())
    })
}

#[test]
fn list_and_watch_follows_a_cluster_that_has_lost_its_history() -> Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    (0..5).try_for_each(|_| write_key(&member, "/config/mode", "broken"))?;

    // The client's tasks run only inside `block_on`, so it reconnects after the new cluster has been written to.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let client = runtime.block_on(connect([member.client_url()]))?;
    let mut config = runtime.block_on(client.kv().list_and_watch("/config/"))?;
    write_key(&member, "/config/mode", "still broken")?;
    runtime.block_on(config.next())?;

    member.kill()?;
    member.empty()?;
    member.run()?;
    write_key(&member, "/config/added", "1")?;

    runtime.block_on(async { timeout(WAIT_TIMEOUT, config.next()).await })??;
    ensure!(config.entries().keys().eq(["/config/added"]), "{:?}", config.entries());
    Ok(())
}
