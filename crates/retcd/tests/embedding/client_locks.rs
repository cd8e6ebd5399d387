//! Locks and elections, with futures that are dropped and keys that are lost.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use anyhow::Result;
use retcd::client::concurrency::{LockGuard, Session};
use retcd::client::internal::{Election, Mutex};
use retcd::client::{Error, GetOptions, Op, Txn};
use retcd::{Client, TestCluster};

use crate::WAIT;

/// It is so long that no test passes through an expiry or a periodic read.
const TTL_SECONDS: i64 = 3_600;

async fn queue_length(client: &Client) -> i64 {
    client.kv().get_with("job/", GetOptions::new().with_prefix()).await.unwrap().count
}

async fn wait_for_queue_length(client: &Client, length: i64) {
    WAIT.until("the queue has its length", async || queue_length(client).await == length).await;
}

async fn can_write(client: &Client, guard: &LockGuard) -> Result<bool> {
    Ok(client.kv().txn(Txn::new().when(guard.fence()).and_then(Op::put("result", ""))).await?.succeeded)
}

/// Polls a future `polls` times, and lets other tasks run in between. Drops it unless it has finished.
async fn drop_after<T>(polls: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..polls {
        tokio::task::yield_now().await;
        if let Poll::Ready(output) = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
            return Some(output);
        }
    }
    None
}

#[tokio::test]
async fn an_attempt_that_is_dropped_at_any_point_leaves_the_queue() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    let _holder = Session::new(&client, TTL_SECONDS).await?.lock("job").await?;
    let session = Session::new(&client, TTL_SECONDS).await?;

    for polls in (0..12).map(|exponent| 1 << exponent) {
        let mut mutex = Mutex::new(&session, b"job");
        assert!(drop_after(polls, mutex.lock()).await.is_none());
        mutex.unlock().await?;
        wait_for_queue_length(&client, 1).await;
        assert_eq!(mutex.unlock().await, Err(Error::LockReleased));

        drop_after(polls, mutex.try_lock()).await;
        drop_after(polls, Election::new(&session, b"job").campaign("me".into())).await;
        drop_after(polls, session.lock("job")).await;
        assert_eq!(session.try_lock("job").await.unwrap_err(), Error::Locked);
        wait_for_queue_length(&client, 1).await;
    }
    Ok(())
}

#[tokio::test]
async fn cleanup_never_releases_a_lock_that_is_held() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    let session = Session::new(&client, TTL_SECONDS).await?;

    for polls in [1, 2, 20, 200] {
        drop_after(polls, session.lock("job")).await;
        let mut holder = Mutex::new(&session, b"job");
        holder.lock().await?;
        drop_after(polls, holder.lock()).await;

        let mut other = Mutex::new(&session, b"job");
        assert!(drop_after(1, other.lock()).await.is_none());
        other.unlock().await?;
        assert_eq!(queue_length(&client).await, 1);

        drop_after(1, holder.unlock()).await;
        wait_for_queue_length(&client, 0).await;
    }
    Ok(())
}

#[tokio::test]
async fn guards_of_one_session_exclude_and_fence_each_other() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    let session = Session::new(&client, TTL_SECONDS).await?;
    let election = Election::new(&session, b"job");

    let first = session.campaign("job", "first").await?;
    let first_token = first.fencing_token();
    let first_fence = first.fence();
    assert_eq!(session.try_lock("job").await.unwrap_err(), Error::Locked);
    assert_eq!(election.leader().await?.unwrap().value, "first");

    let (second, ()) = tokio::try_join!(session.campaign("job", "second"), first.unlock())?;
    assert!(second.fencing_token() > first_token);
    assert!(!client.kv().txn(Txn::new().when(first_fence)).await?.succeeded);
    assert_eq!(election.leader().await?.unwrap().value, "second");

    second.unlock().await?;
    assert_eq!(election.leader().await?, None);
    Ok(())
}

#[tokio::test]
async fn holders_and_waiters_learn_that_their_key_is_gone() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;

    for cause in ["revoke", "delete", "close"] {
        let remove = async |session: &Session| match cause {
            "revoke" => client.revoke(session.lease()).await.map(drop),
            "delete" => client.kv().delete(format!("job/{:x}", session.lease())).await.map(drop),
            _ => session.clone().close().await,
        };
        let holder = Session::new(&client, TTL_SECONDS).await?;
        let waiter = Session::new(&client, TTL_SECONDS).await?;
        let guard = holder.lock("job").await?;
        assert!(drop_after(100, guard.lost()).await.is_none());

        let (waited, removed) = tokio::join!(waiter.lock("job"), async {
            wait_for_queue_length(&client, 2).await;
            remove(&waiter).await
        });
        removed?;
        assert_eq!(waited.unwrap_err(), Error::SessionExpired);
        assert!(can_write(&client, &guard).await?);

        remove(&holder).await?;
        guard.lost().await;
        assert!(!can_write(&client, &guard).await?);
        guard.unlock().await?;
    }
    Ok(())
}
