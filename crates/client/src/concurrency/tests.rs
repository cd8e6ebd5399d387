//! Locks and elections against scripted members.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tokio::time::{Instant, timeout};

use super::election::Election;
use super::mutex::Mutex;
use super::session::LOST_LEASE_REVOKE_TIMEOUT;
use super::*;
use crate::fake::{self, Call, Reply, say};
use crate::{Code, CompareResult, Condition, Error, Event, KeyValue, OpResponse};

const TTL: Duration = Duration::from_secs(10);

fn kv(key: &'static str, create_revision: i64) -> KeyValue {
    KeyValue { key: key.into(), create_revision, mod_revision: create_revision, ..Default::default() }
}

fn range(kvs: &[KeyValue]) -> pb::RangeResponse {
    let header = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
    pb::RangeResponse { header, kvs: kvs.to_vec(), ..Default::default() }
}

/// Simulates a cluster in which another session holds the lock. Keepalive requests get `renewal` as the reply.
fn locked(call: &Call<'_>, renewal: Reply) -> Reply {
    match call.method {
        "Authenticate" => say(&pb::AuthenticateResponse { token: "t".into(), ..Default::default() }),
        "LeaseGrant" => say(&pb::LeaseGrantResponse { id: 7, ttl: 10, ..Default::default() }),
        "LeaseKeepAlive" => renewal,
        "Txn" => {
            let owner = OpResponse::ResponseRange(range(&[kv("l/1", 1)]));
            let responses = [OpResponse::ResponsePut(pb::PutResponse::default()), owner];
            let responses = responses.map(|response| pb::ResponseOp { response: Some(response) }).into();
            say(&pb::TxnResponse { header: range(&[]).header, succeeded: true, responses })
        }
        "Range" => say(&range(&[kv("l/7", 5), kv("l/1", 1)])),
        _ => Reply::Silence,
    }
}

/// A waiting contender learns that its session has expired, and can close it although no member responds.
#[tokio::test(start_paused = true)]
async fn a_lost_session_fails_its_locks_and_elections() {
    let client = fake::client(3, |call| locked(call, Reply::Silence)).await;
    let start = Instant::now();
    let session = Session::new(&client, 10).await.unwrap();
    assert_eq!(Mutex::new(&session, b"l").lock().await, Err(Error::SessionExpired));
    assert_eq!(Election::new(&session, b"l").campaign("me".into()).await, Err(Error::SessionExpired));
    assert_eq!(session.close().await, Ok(()));
    assert!(start.elapsed() <= TTL + 2 * LOST_LEASE_REVOKE_TIMEOUT, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn closing_a_session_waits_at_most_one_ttl() {
    let renewal = || say(&pb::LeaseKeepAliveResponse { id: 7, ttl: 10, ..Default::default() });
    let client = fake::client(1, move |call| locked(call, renewal())).await;
    let session = Session::new(&client, 10).await.unwrap();
    let start = Instant::now();
    assert_eq!(session.close().await, Err(Error::DeadlineExceeded));
    assert!(start.elapsed() <= TTL + Duration::from_secs(1), "{:?}", start.elapsed());
}

/// This contender's key was deleted or re-created, whether or not the preceding contender has left.
#[tokio::test(start_paused = true)]
async fn a_contender_that_lost_its_key_does_not_win() {
    for own in [vec![], vec![kv("l/7", 9)], vec![kv("l/1", 1)]] {
        let client = fake::client(1, move |call| match call.method {
            "Range" => say(&range(&own)),
            _ => locked(call, say(&pb::LeaseKeepAliveResponse { id: 7, ttl: 10, ..Default::default() })),
        });
        let session = Session::new(&client.await, 10).await.unwrap();
        assert_eq!(Mutex::new(&session, b"l").lock().await, Err(Error::SessionExpired));
        assert_eq!(Election::new(&session, b"l").campaign("me".into()).await, Err(Error::SessionExpired));
    }
}

/// A watch that resumes after a compaction reports an error even if it has missed no events.
#[tokio::test(start_paused = true)]
async fn a_compaction_does_not_end_the_wait_for_a_lock() {
    let reads = AtomicUsize::new(0);
    let client = fake::client(1, move |call| match call.method {
        "Watch" => {
            let created = pb::WatchResponse { created: true, ..Default::default() };
            say(&pb::WatchResponse { canceled: true, compact_revision: 6, ..created })
        }
        // The first two reads find the owner and the third does not.
        "Range" => match reads.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => say(&range(&[kv("l/7", 5), kv("l/1", 1)])),
            _ => say(&range(&[kv("l/7", 5)])),
        },
        _ => locked(call, Reply::Silence),
    });
    let session = Session::new(&client.await, 10).await.unwrap();
    assert_eq!(Mutex::new(&session, b"l").lock().await.unwrap().revision, 5);
}

fn renewed() -> Reply {
    say(&pb::LeaseKeepAliveResponse { id: 7, ttl: 10, ..Default::default() })
}

#[tokio::test(start_paused = true)]
async fn a_waiter_leaves_members_without_a_leader() {
    for healthy in 0..3 {
        let watches = AtomicUsize::new(0);
        let client = fake::client(3, move |call| match call.method {
            _ if call.member != healthy && call.header("hasleader") == "true" => {
                Reply::Fail(Code::Unavailable, "etcdserver: no leader")
            }
            _ if call.member != healthy => Reply::Silence,
            "Watch" if watches.fetch_add(1, Ordering::Relaxed) == 0 => {
                say(&pb::WatchResponse { created: true, ..Default::default() })
            }
            "Watch" => say(&pb::WatchResponse { events: vec![Event::default()], ..Default::default() }),
            "Range" if watches.load(Ordering::Relaxed) > 0 => say(&range(&[kv("l/7", 5)])),
            _ => locked(call, renewed()),
        });

        let session = Session::new(&client.await, 10).await.unwrap();
        let leadership = timeout(Duration::from_secs(1), session.campaign("l", "me")).await.unwrap().unwrap();
        assert_eq!(leadership.fencing_token(), 5);
    }
}

/// A partition or a paused member can hold a write back for much longer than its caller waits.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_created_long_after_its_attempt_was_dropped_is_deleted() {
    for failure in [None, Some(Code::Unavailable), Some(Code::Unknown)] {
        let (deletions, mut deleted) = tokio::sync::mpsc::unbounded_channel();
        let applied_at = Instant::now() + 6 * TTL;
        let client = fake::client(1, move |call| match call.method {
            "Txn" => {
                let txn: pb::TxnRequest = call.request();
                if matches!(txn.success[0].request, Some(Request::RequestPut(_))) {
                    return failure.map_or(Reply::Silence, |code| Reply::Fail(code, "lost"));
                }
                deletions.send(txn.compare).unwrap();
                say(&())
            }
            "Range" if Instant::now() < applied_at => say(&range(&[])),
            "Range" => say(&range(&[kv("l/7", 9)])),
            _ => locked(call, renewed()),
        });

        let session = Session::new(&client.await, 10).await.unwrap();
        assert!(timeout(Duration::from_secs(1), session.lock("l")).await.is_err());

        let compare = timeout(10 * TTL, deleted.recv()).await.unwrap().unwrap();
        assert_eq!(compare, [Condition::create_revision("l/7", CompareResult::Equal, 9)]);
    }
}

/// Returns a client of a cluster whose lock is free, and whose responses have the ID in the returned variable.
async fn restorable_cluster() -> (crate::Client, Arc<AtomicU64>) {
    let current = Arc::new(AtomicU64::new(1));
    let cluster_id = current.clone();
    let client = fake::client(1, move |call| {
        let cluster_id = cluster_id.load(Ordering::Relaxed);
        let header = Some(pb::ResponseHeader { cluster_id, revision: 5, ..Default::default() });
        match call.method {
            "LeaseGrant" => say(&pb::LeaseGrantResponse { header, id: 7, ttl: 10, ..Default::default() }),
            "LeaseKeepAlive" => say(&pb::LeaseKeepAliveResponse { header, id: 7, ttl: 10 }),
            "Txn" => say(&pb::TxnResponse { header, ..Default::default() }),
            "Range" => say(&pb::RangeResponse { header, ..range(&[kv("l/7", 5)]) }),
            _ => locked(call, Reply::Silence),
        }
    });
    (client.await, current)
}

/// Regression test: after a restore, the former holder found its key again, and two guards held the lock.
#[tokio::test(start_paused = true)]
async fn a_session_wins_nothing_in_a_restored_cluster() {
    let (client, cluster_id) = restorable_cluster().await;
    let locker = Session::new(&client, 10).await.unwrap();
    let candidate = Session::new(&client, 10).await.unwrap();
    locker.lock("l").await.unwrap().unlock().await.unwrap();

    cluster_id.store(2, Ordering::Relaxed);
    assert_eq!(locker.lock("l").await.unwrap_err(), Error::SessionExpired);
    assert_eq!(candidate.campaign("l", "me").await.unwrap_err(), Error::SessionExpired);
    timeout(Duration::ZERO, locker.done()).await.unwrap();

    assert!(Session::new(&client, 10).await.unwrap().lock("l").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_lost_at_the_first_renewal_in_a_restored_cluster() {
    let (client, cluster_id) = restorable_cluster().await;
    let guard = Session::new(&client, 10).await.unwrap().lock("l").await.unwrap();

    // A proxy may report no cluster ID.
    cluster_id.store(0, Ordering::Relaxed);
    assert!(timeout(3 * TTL, guard.lost()).await.is_err());

    cluster_id.store(2, Ordering::Relaxed);
    timeout(TTL / 2, guard.lost()).await.unwrap();
}
