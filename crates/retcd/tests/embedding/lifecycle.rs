//! Starting, cancelling, stopping and dropping members.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::Result;
use futures_util::FutureExt as _;
use retcd::{Error, MemberBuilder, StartError, StopReason, TestCluster};
use tokio::net::TcpListener;

use crate::{single_member, url};

#[tokio::test]
async fn a_member_that_is_dropped_in_async_code_keeps_its_data() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let member = single_member(directory.path()).start().await?;
    let client = member.client().await?;
    client.kv().put("key", "value").await?;
    let database = File::open(member.config().backend_path())?;
    assert!(database.try_lock().is_err());

    drop(member);
    database.try_lock()?;
    drop(database);

    let member = single_member(directory.path()).start().await?;
    assert_eq!(member.client().await?.kv().get("key").await?.kvs[0].value, "value");
    Ok(())
}

#[tokio::test]
async fn a_start_without_a_quorum_can_be_cancelled_and_repeated() -> Result<()> {
    let mut cluster = TestCluster::start(2).await?;
    cluster.client().await?.kv().put("key", "value").await?;
    for member in cluster.members() {
        assert_eq!(member.stop().await, StopReason::Requested);
        assert!(!member.is_leader().await);
    }

    let alone = MemberBuilder::from(cluster.members()[0].config().clone());
    assert!(tokio::time::timeout(Duration::from_secs(1), alone.start()).await.is_err());

    cluster.restart_stopped().await?;
    assert_eq!(cluster.client().await?.kv().get("key").await?.count, 1);
    Ok(())
}

#[tokio::test]
async fn a_start_that_waits_for_a_locked_database_can_be_cancelled() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let owner = single_member(directory.path()).start().await?;

    let second = single_member(directory.path()).start();
    assert!(tokio::time::timeout(Duration::from_millis(200), second).await.is_err());
    assert!(single_member(directory.path()).start().now_or_never().is_none());
    assert_eq!(owner.stop_reason(), None);
    Ok(())
}

#[tokio::test]
async fn a_start_that_waits_for_discovery_or_a_join_can_be_cancelled() -> Result<()> {
    for flag in ["discovery-endpoints", "join"] {
        let directory = tempfile::tempdir()?;
        let silent = TcpListener::bind("127.0.0.1:0").await?;
        let mut builder =
            single_member(directory.path()).name("new").flag(flag, url(silent.local_addr()?.port()));
        if flag != "join" {
            builder = builder.flag("discovery-token", "token");
        }

        tokio::select! {
            result = builder.start() => panic!("the start with --{flag} did not wait: {result:?}"),
            connection = silent.accept() => drop(connection?),
        }
        assert!(!directory.path().join("member/wal").exists());
    }
    Ok(())
}

#[tokio::test]
async fn a_cluster_reports_the_member_that_cannot_start() -> Result<()> {
    let occupied = TcpListener::bind("127.0.0.1:0").await?;
    let port = occupied.local_addr()?.port();

    let result = TestCluster::start_with(2, |index, member| match index {
        0 => member,
        _ => member.client_url(url(port)),
    });
    assert!(matches!(result.await, Err(Error::Start(StartError::Listen { .. }))));
    Ok(())
}

#[tokio::test]
async fn a_removed_member_says_why_it_stopped() -> Result<()> {
    let mut cluster =
        TestCluster::start_with(3, |_, member| member.flag("strict-reconfig-check", false)).await?;
    let leader = cluster.leader().await;
    let index = cluster.members().iter().position(|member| member.id() != leader.id()).unwrap();
    let follower = &cluster.members()[index];

    leader.client().await?.member_remove(follower.id()).await?;
    assert_eq!(follower.stopped().await, StopReason::Removed);

    cluster.restart_stopped().await?;
    assert_eq!(cluster.members()[index].stop().await, StopReason::Removed);
    Ok(())
}

#[tokio::test]
async fn a_damaged_member_stops_and_is_repaired_by_the_next_start() -> Result<()> {
    // A short value would be stored in the root page, which every commit needs. The member would then fail instead.
    const VALUE: &[u8] = &[b'a'; 2000];
    let mut cluster = TestCluster::start_with(1, |_, member| member.flag("scrub-interval", "1s")).await?;
    cluster.client().await?.kv().put("key", VALUE).await?;
    // Stopping commits the value to the database file.
    cluster.members()[0].stop().await;
    cluster.restart_stopped().await?;

    let path = cluster.members()[0].config().backend_path();
    let database = File::options().write(true).open(&path)?;
    for (offset, bytes) in (0..).zip(fs::read(&path)?.windows(VALUE.len())) {
        if bytes == VALUE {
            database.write_all_at(b"A", offset)?;
        }
    }
    assert_eq!(cluster.members()[0].stopped().await, StopReason::RepairPrepared);

    cluster.restart_stopped().await?;
    assert_eq!(cluster.client().await?.kv().get("key").await?.kvs[0].value, VALUE);
    Ok(())
}
