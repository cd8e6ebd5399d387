//! End-to-end tests of the gRPC proxy in front of a fake cluster.

use std::time::Duration;

use client::Client;
use proto::etcdserverpb as pb;
use tokio::time::timeout;

use super::cache::MAX_ENTRY_BYTES;
use super::fake::{Fake, LARGE_KEY, TEST_TIMEOUT};
use super::{Identity, RunningProxy, Settings};
use crate::discover::SrvQuery;

fn settings(cluster: &Fake) -> Settings {
    Settings {
        listen: "127.0.0.1:0".to_owned(),
        metrics_url: String::new(),
        endpoints: vec![cluster.address()],
        sync_interval: Duration::ZERO,
        discovery: SrvQuery::default(),
        dial_keepalive_time: Duration::ZERO,
        dial_keepalive_timeout: Duration::ZERO,
        permit_without_stream: false,
        max_send_bytes: 0,
        max_receive_bytes: 0,
        cluster_tls: tls::Settings::default(),
        caller_tls: tls::Settings::default(),
        auto_tls: false,
        validity_years: 1,
        data_dir: String::new(),
        identity: Identity::default(),
        namespace: String::new(),
        leasing_prefix: String::new(),
        ordering: false,
        payload_log: false,
        keepalive_min_time: Duration::ZERO,
        keepalive_interval: Duration::ZERO,
        keepalive_timeout: Duration::ZERO,
        max_concurrent_streams: u32::MAX,
        enable_pprof: false,
    }
}

async fn start(settings: Settings) -> (RunningProxy, Client) {
    let proxy = tokio::task::spawn_blocking(|| RunningProxy::start(settings)).await.unwrap().unwrap();
    let address = proxy.local_addr().unwrap().to_string();
    (proxy, Client::connect(client::Options::new([address])).await.unwrap())
}

/// Regression test: the revision from the linearizable read at startup was discarded, so the first client read could
/// return older data.
#[tokio::test]
async fn the_order_holds_from_the_start_on() {
    let cluster = Fake::start();
    cluster.revisions([10, 7, 8, 10]);
    let (_proxy, client) = start(Settings { ordering: true, ..settings(&cluster) }).await;
    let read = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let answer = timeout(TEST_TIMEOUT, client.call(read)).await.expect("the request timed out").unwrap();
    assert_eq!(answer.header.unwrap().revision, 10);
}

/// Regression test: the proxy detected leader loss on a separate stream, which could be connected to a different member
/// than the watch.
#[tokio::test]
async fn a_watch_that_requires_a_leader_fails_without_one() {
    let cluster = Fake::start();
    let (proxy, client) = start(settings(&cluster)).await;
    let request = || pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let watchers = [client.watcher(false), client.watcher(true)];
    let mut watches = watchers.each_ref().map(|watcher| watcher.watch_and_notify(request()));
    for watch in &mut watches {
        let created =
            timeout(TEST_TIMEOUT, watch.next()).await.expect("the request timed out").unwrap().unwrap();
        assert!(created.created);
    }
    let mut begun = cluster.watches(2).await;
    begun.sort_unstable();
    assert_eq!(begun, [false, true]);
    cluster.lose_leader();
    let [lenient, strict] = &mut watches;
    let response =
        timeout(TEST_TIMEOUT, strict.next()).await.expect("the client should receive an error").unwrap();
    assert!(response.unwrap_err().is_server("no leader"));
    // The watch that does not require a leader stays open, and more such watches can be created.
    let mut more = watchers[0].watch_and_notify(request());
    assert!(
        timeout(TEST_TIMEOUT, more.next()).await.expect("the request timed out").unwrap().unwrap().created
    );
    assert!(timeout(Duration::ZERO, lenient.next()).await.is_err());
    drop(proxy);
}

/// A partitioned member answered the permission check, and the watch began at its old revision.
#[tokio::test]
async fn a_new_watch_does_not_start_at_the_revision_of_a_lagging_member() {
    let cluster = Fake::start();
    let (_proxy, client) = start(settings(&cluster)).await;
    let watcher = client.watcher(false);
    let mut watches = Vec::new();

    for (key, checked, serving) in [("a", 5, 50), ("b", 5, 60), ("c", 70, 60), ("a", 5, 80)] {
        cluster.watches(watches.len()).await;
        cluster.revisions([checked, serving]);
        let mut watch =
            watcher.watch_and_notify(pb::WatchCreateRequest { key: key.into(), ..Default::default() });

        let created = timeout(TEST_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(created.header.unwrap().revision, checked.max(serving));
        watches.push(watch);
    }
}

#[tokio::test]
async fn a_watch_with_a_start_revision_is_probed_only_after_a_lagging_check() {
    const CHECKED: i64 = 50;
    const SERVING: i64 = 60;

    for (start_revision, confirmed) in [(7, CHECKED), (CHECKED + 1, CHECKED), (CHECKED + 2, SERVING)] {
        let cluster = Fake::start();
        let (_proxy, client) = start(settings(&cluster)).await;
        cluster.revisions([CHECKED, SERVING]);

        let request = pb::WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
        let mut watch = client.watcher(false).watch_and_notify(request);

        let created = timeout(TEST_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(created.header.unwrap().revision, confirmed, "from revision {start_revision}");
    }
}

#[tokio::test]
async fn requests_are_answered_in_order_after_the_client_has_stopped_sending() {
    use pb::watch_request::RequestUnion;

    let cluster = Fake::start();
    let (_proxy, client) = start(settings(&cluster)).await;
    let create = |watch_id, range_end: &'static str| {
        let request = pb::WatchCreateRequest {
            key: "k".into(),
            range_end: range_end.into(),
            watch_id,
            ..Default::default()
        };
        RequestUnion::CreateRequest(request)
    };
    let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 7 });
    let requests = [create(7, ""), cancel, create(8, "a"), create(9, "l")]
        .map(|request| pb::WatchRequest { request_union: Some(request) });

    let path = api::services::methods::path::WATCH;
    let mut responses: client::internal::Streaming<pb::WatchResponse> =
        client.open_stream(tokio_stream::iter(requests), path, false).await.unwrap();

    for expected in [(7, true, false), (7, false, true), (-1, true, true), (9, true, false)] {
        let response = timeout(TEST_TIMEOUT, responses.message()).await.unwrap().unwrap().unwrap();
        assert_eq!((response.watch_id, response.created, response.canceled), expected);
    }
}

#[tokio::test]
async fn a_response_that_is_too_large_for_the_cache_arrives_whole_and_without_the_namespace() {
    for namespace in ["", "team/"] {
        let cluster = Fake::start();
        let (_proxy, client) =
            start(Settings { namespace: namespace.to_owned(), ..settings(&cluster) }).await;

        let read = pb::RangeRequest { key: LARGE_KEY.into(), ..Default::default() };
        let response = timeout(TEST_TIMEOUT, client.call(read)).await.unwrap().unwrap();

        assert_eq!(response.header.unwrap().revision, 1);
        assert_eq!(response.kvs[0].key, LARGE_KEY);
        assert!(response.kvs[0].value == vec![7_u8; MAX_ENTRY_BYTES]);
    }
}
