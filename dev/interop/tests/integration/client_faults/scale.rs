//! One client has more leases and watches than a load balancer allows streams: 100 in HAProxy, and 128 in nginx.

use anyhow::{Context as _, Result};
use client::WatchOptions;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use interop::cluster::Cluster;
use interop::member::Member;
use interop::programs::{Program, oracle, subject};
use interop::{block_on, number};

use super::balancer::Balancer;
use super::enable_auth;

const TTL_SECONDS: i64 = 60;
const CONCURRENT_CALLS: usize = 32;

#[test]
fn retcd_behind_haproxy() -> Result<()> {
    run(&subject(), Balancer::haproxy)
}

#[test]
fn etcd_behind_haproxy() -> Result<()> {
    run(&oracle(), Balancer::haproxy)
}

#[test]
fn retcd_behind_nginx() -> Result<()> {
    run(&subject(), Balancer::nginx)
}

fn run(program: &Program, start_balancer: fn(&[String]) -> Result<Balancer>) -> Result<()> {
    let size = number("RETCD_CLIENT_MEMBERS", 1)? as usize;
    let cluster = Cluster::start(&vec![program; size], &["--bcrypt-cost=4", "--unsafe-no-fsync"])?;
    let balancer = start_balancer(&Vec::from_iter(cluster.members.iter().map(Member::authority)))?;
    block_on(use_many(balancer.authority.clone()))
}

async fn use_many(endpoint: String) -> Result<()> {
    let client = enable_auth(&[endpoint]).await?;
    let mut watches = Vec::new();
    for key in 0..number("RETCD_CLIENT_WATCHES", 150)? {
        watches.push(client.kv().watch(key.to_string(), WatchOptions::new()).await?);
    }

    let mut leases: Vec<_> = stream::iter(0..number("RETCD_CLIENT_LEASES", 150)?)
        .map(|_| client.grant(TTL_SECONDS))
        .buffer_unordered(CONCURRENT_CALLS)
        .map_ok(|lease| client.keep_alive(lease.id))
        .try_collect()
        .await?;
    for _ in 0..number("RETCD_CLIENT_RENEWALS", 1)? {
        for lease in &mut leases {
            lease.next().await.context("a lease was lost")?;
        }
    }

    for (key, watch) in watches.iter_mut().enumerate() {
        client.kv().put(key.to_string(), "").await?;
        let response = watch.message().await?.context("a watch has ended")?;
        assert_eq!(response.events[0].kv.as_ref().unwrap().key, key.to_string());
    }
    Ok(())
}
