//! A member that is cut off sends its clients to the others (`--redirect-clients`).
//!
//! The tests of `api` cover which calls it refuses, and `tools/check-applications` what real applications notice.

use std::time::Duration;

use anyhow::{Context, ensure};
use client::{Client, Options};
use interop::block_on;
use interop::cluster::{Cluster, WAIT_TIMEOUT, eventually, write_key};
use interop::member::{Member, free_port};
use interop::programs::subject;
use interop::proxy::Net;
use proto::etcdserverpb as pb;

const REDIRECTING: &str = "retcd_redirecting_clients";
const REDIRECTED: &str = "retcd_redirected_calls_total";

fn has_found_a_healthy_member(member: &Member) -> anyhow::Result<bool> {
    Ok(std::fs::read_to_string(member.log_file())?.contains("another member is healthy"))
}

fn wait_for(member: &Member, metric: &str, value: f64) -> anyhow::Result<()> {
    eventually(&format!("{metric} is {value}"), || Ok(member.metric(metric)? == value))
}

#[test]
fn writes_move_once_and_watches_get_only_their_events() -> anyhow::Result<()> {
    const WRITES: i64 = 12;

    let net = Net::start(1)?;
    let cluster = Cluster::start_behind(&net, &[&subject(); 3], &[])?;
    let leader = cluster.leader()?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    net.split(&[leader], &others);
    wait_for(&cluster.members[leader], REDIRECTING, 1.0)?;
    for other in others {
        eventually("the quorum serves", || Ok(write_key(&cluster.members[other], "probe", "").is_ok()))?;
    }

    block_on(async {
        let endpoints = cluster.members.iter().map(Member::client_url);
        // Unlike the builder's client, this one does not look for a leader itself.
        let client = Client::connect(Options::new(endpoints)).await?;
        let mut watches = Vec::new();
        for _ in 0..3 {
            // Each watcher has a stream of its own, on the next member.
            let watcher = client.watcher(false);
            let request =
                pb::WatchCreateRequest { key: "key".into(), start_revision: 1, ..Default::default() };
            watches.push(watcher.watch(request));
        }

        for _ in 0..WRITES {
            client.with_timeout(Duration::from_secs(20)).kv().put("key", "value").await?;
        }
        ensure!(client.kv().get("key").await?.kvs[0].version == WRITES);
        ensure!(cluster.members[leader].metric(REDIRECTED)? > 0.0);

        net.heal();
        for mut watch in watches {
            let mut events = 0;
            while events < WRITES as usize {
                let response = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await?;
                let response = response.context("the watch has ended")??;
                ensure!(!response.events.is_empty(), "{response:?}");
                events += response.events.len();
            }
        }
        anyhow::Ok(())
    })?;

    wait_for(&cluster.members[leader], REDIRECTING, 0.0)?;
    let log = std::fs::read_to_string(cluster.members[leader].log_file())?;
    ensure!(log.contains("sending its clients to the other members"));
    Ok(())
}

#[test]
fn a_healthy_member_is_found_over_tls() -> anyhow::Result<()> {
    let net = Net::start(1)?;
    let cluster = Cluster::start_with(&[&subject(); 3], &["--auto-tls"], |number, member| {
        let secure = format!("https://127.0.0.1:{}", free_port()?);
        let both = format!("{},{secure}", member.client_url());
        member.add_args(&["--listen-client-urls", &both, "--advertise-client-urls", &secure]);
        member.go_behind(&net, number)
    })?;

    net.split(&[0], &[1, 2]);
    eventually("a healthy member is found", || has_found_a_healthy_member(&cluster.members[0]))
}

/// One of the other members is silent, and one answers that it has no leader.
#[test]
fn nothing_moves_without_a_quorum() -> anyhow::Result<()> {
    let net = Net::start(1)?;
    let cluster = Cluster::start_behind(&net, &[&subject(); 3], &[])?;
    let member = &cluster.members[0];
    cluster.members[1].pause()?;
    net.split(&[0], &[1, 2]);
    ensure_nothing_moves(member)
}

/// A URL that all members advertise, like the default one, can lead to another cluster on the same host.
#[test]
fn another_cluster_at_a_shared_url_is_not_taken_for_a_healthy_member() -> anyhow::Result<()> {
    let other_cluster = Cluster::start(&[&subject()], &[])?;
    let shared_url = other_cluster.members[0].client_url();
    let net = Net::start(1)?;
    let cluster = Cluster::start_with(&[&subject(); 3], &[], |number, member| {
        member.add_args(&["--advertise-client-urls", &shared_url]);
        member.go_behind(&net, number)
    })?;

    cluster.members[1].pause()?;
    net.split(&[0], &[1, 2]);
    ensure_nothing_moves(&cluster.members[0])
}

/// Fails unless the member becomes isolated, and then keeps a watch and a read without a deadline.
fn ensure_nothing_moves(member: &Member) -> anyhow::Result<()> {
    wait_for(member, REDIRECTING, 1.0)?;

    block_on(async {
        let client = Client::connect(Options::new([member.client_url()])).await?;
        let request = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
        let watcher = client.watcher(false);
        let mut watch = watcher.watch_and_notify(request);
        ensure!(watch.next().await.context("the watch has ended")??.created);

        // Without a deadline, the read is not refused. It waits for several rounds of health checks.
        let read =
            tokio::time::timeout(Duration::from_secs(3), client.without_timeout().kv().get("key")).await;
        ensure!(read.is_err());
        anyhow::Ok(())
    })?;

    ensure!(member.metric(REDIRECTED)? == 0.0 && !has_found_a_healthy_member(member)?);
    Ok(())
}

/// Fails unless a write through a member without a leader waits for its deadline, and is never refused.
fn ensure_no_redirection(member: &Member) -> anyhow::Result<()> {
    wait_for(member, "etcd_server_has_leader", 0.0)?;
    block_on(async {
        // A redirection would begin within four seconds, and refuse one of the later writes.
        let client = Client::connect(Options::new([member.client_url()])).await?;
        for _ in 0..6 {
            ensure!(client.with_timeout(Duration::from_secs(1)).kv().put("key", "value").await.is_err());
        }
        anyhow::Ok(())
    })?;

    ensure!(member.metric(REDIRECTED)? == 0.0 && member.metric(REDIRECTING)? == 0.0);
    Ok(())
}

#[test]
fn a_member_keeps_its_clients_if_the_others_have_stopped() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(); 3], &[])?;
    cluster.members[1].kill()?;
    cluster.members[2].stop()?;
    ensure_no_redirection(&cluster.members[0])
}

#[test]
fn a_cautious_member_keeps_its_clients() -> anyhow::Result<()> {
    let net = Net::start(1)?;
    let cluster = Cluster::start_behind(&net, &[&subject(); 3], &["--cautious"])?;
    net.split(&[0], &[1, 2]);
    ensure_no_redirection(&cluster.members[0])
}
