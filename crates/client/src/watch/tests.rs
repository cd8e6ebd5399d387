//! Watches against scripted members.

use std::panic::{RefUnwindSafe, UnwindSafe};

use proto::etcdserverpb::watch_request::RequestUnion;

use super::*;
use crate::fake::{self, Reply, say};
use crate::{WatchError, WatchOptions, WatchStream};

const fn assert_released_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
const _: () = assert_released_traits::<(Watch, Watcher, WatchStream)>();

fn response(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse {
        header: Some(pb::ResponseHeader { revision, ..Default::default() }),
        ..Default::default()
    }
}

fn created() -> pb::WatchResponse {
    pb::WatchResponse { created: true, ..response(5) }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_refused_for_its_token_gets_a_new_stream() {
    for text in ["invalid auth token", "revision of auth store is old", "user name is empty"] {
        let logins = AtomicU64::new(0);
        let client = fake::client(1, move |call| {
            if call.method == "Authenticate" {
                let token = (logins.fetch_add(1, Ordering::Relaxed) + 1).to_string();
                return say(&pb::AuthenticateResponse { token, ..Default::default() });
            }
            let Some(RequestUnion::CreateRequest(request)) = call.request::<pb::WatchRequest>().request_union
            else {
                return Reply::Silence;
            };

            let canceled = request.key == "never" || (request.key == "late" && call.header("token") == "1");
            let cancel_reason = format!("rpc error: code = Unauthenticated desc = etcdserver: {text}");
            say(&pb::WatchResponse { canceled, cancel_reason, ..created() })
        })
        .await;

        let _early = client.kv().watch("early", WatchOptions::new()).await.unwrap();
        let _late = client.kv().watch("late", WatchOptions::new()).await.unwrap();
        let never = client.kv().watch("never", WatchOptions::new()).await;
        assert!(matches!(never, Err(WatchError::Canceled { reason }) if reason.ends_with(text)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_quiet_watch_resumes_at_the_progress_of_a_member_that_reports_it_reliably() {
    for (version, expected) in [("3.7.0-rc.1", 21), ("3.5.13", 21), ("3.5.9", 6), ("3.4.23", 6), ("", 6)] {
        let (starts, mut seen) = tokio::sync::mpsc::unbounded_channel();
        let client = fake::client(1, move |call| match call.method {
            "Status" => say(&pb::StatusResponse { version: version.into(), ..Default::default() }),
            "Watch" => match call.request::<pb::WatchRequest>().request_union.unwrap() {
                RequestUnion::CreateRequest(request) if request.key == "quiet" => {
                    starts.send(request.start_revision).unwrap();
                    say(&created())
                }
                RequestUnion::ProgressRequest(_) => say(&pb::WatchResponse { watch_id: -1, ..response(20) }),
                _ => Reply::Fail(Code::Unavailable, "etcdserver: no leader"),
            },
            _ => say(&()),
        })
        .await;

        let mut quiet = client.kv().watch("quiet", WatchOptions::new()).await.unwrap();
        assert!(tokio::time::timeout(3 * progress::INTERVAL, quiet.message()).await.is_err());

        // This ends the shared stream, but only the watch that has asked for an error.
        assert!(client.kv().watch("strict", WatchOptions::new().with_require_leader()).await.is_err());
        assert_eq!([seen.recv().await, seen.recv().await], [Some(0), Some(expected)], "{version}");
    }
}

/// The member ignores progress requests while a watch starts after its revision. The client then asked ever more rarely, and
/// a quiet watch failed after a compaction.
#[tokio::test(start_paused = true)]
async fn progress_is_requested_often_beside_a_watch_that_starts_in_the_future() {
    // Only silence without such a watch, as behind a gRPC proxy, slows the requests down.
    for (order, expected) in
        [("list quiet", 59..=60), ("quiet list", 59..=60), ("future quiet", 59..=60), ("quiet", 5..=6)]
    {
        let requests = Arc::new(AtomicU64::new(0));
        let counter = requests.clone();
        let client = fake::client(1, move |call| match call.method {
            "Status" => say(&pb::StatusResponse { version: "3.7.0".into(), ..Default::default() }),
            "Range" => say(&pb::RangeResponse { header: created().header, ..Default::default() }),
            "Watch" => match call.request::<pb::WatchRequest>().request_union.unwrap() {
                RequestUnion::CreateRequest(request) => {
                    say(&pb::WatchResponse { canceled: request == heartbeat(), ..created() })
                }
                RequestUnion::ProgressRequest(_) => {
                    counter.fetch_add(1, Ordering::Relaxed);
                    Reply::Silence
                }
                RequestUnion::CancelRequest(_) => Reply::Silence,
            },
            _ => say(&()),
        })
        .await;

        // With a password, even a list would start the requests.
        let client = client.with_token("token");
        let mut lists = Vec::new();
        let mut watches = Vec::new();
        for kind in order.split(' ') {
            let options = WatchOptions::new().with_start_revision(if kind == "future" { 90 } else { 0 });
            if kind == "list" {
                lists.push(client.kv().list_and_watch(kind).await.unwrap());
            } else {
                watches.push(client.kv().watch(kind, options).await.unwrap());
            }
        }

        tokio::time::sleep(std::time::Duration::from_secs(600)).await;
        let count = requests.load(Ordering::Relaxed);
        assert!(expected.contains(&count), "{order}: {count} requests");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_watch_moves_the_shared_stream_away_from_a_member_that_hangs() {
    // The member hangs at the login, at the first watch, or at the second.
    for answers in 0..3 {
        let requests = AtomicU64::new(0);
        let client = fake::client(2, move |call| match call.method {
            _ if call.member == 0 && requests.fetch_add(1, Ordering::Relaxed) >= answers => Reply::Silence,
            "Watch" => say(&created()),
            _ => say(&()),
        });
        let client = client.await.with_timeout(std::time::Duration::from_secs(5));

        let _first = client.kv().watch("a", WatchOptions::new()).await.unwrap();
        assert!(client.kv().watch("b", WatchOptions::new()).await.is_ok());
    }
}
