//! Watches that share a stream, and lists that follow a watch.

use anyhow::Result;
use retcd::client::proto::etcdserverpb::WatchCreateRequest;
use retcd::client::{ErrorKind, EventType, GetOptions, Op, Options, Txn, WatchError, WatchOptions};
use retcd::{Client, TestCluster};

const LARGE_WRITES: i64 = 8;

/// Writes more than a watch may queue, and checks that another watch on the same stream keeps up.
async fn overflow_watches_of(client: &Client, key: &str) -> Result<()> {
    let mut fast = client.kv().watch(key, WatchOptions::new()).await?;
    for _ in 0..LARGE_WRITES {
        client.kv().put(key, vec![0; 1 << 20]).await?;
        assert_eq!(fast.message().await?.unwrap().events.len(), 1);
    }
    Ok(())
}

#[tokio::test]
async fn a_slow_consumer_delays_no_other_and_misses_nothing() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = Client::builder(cluster.client_options().endpoints).namespace("app/").connect().await?;
    let mut slow = client.kv().watch("key", WatchOptions::new()).await?;
    overflow_watches_of(&client, "key").await?;

    let mut versions = Vec::new();
    while versions.last() != Some(&LARGE_WRITES) {
        versions
            .extend(slow.message().await?.unwrap().events.into_iter().map(|event| event.kv.unwrap().version));
    }
    assert_eq!(versions, Vec::from_iter(1..=LARGE_WRITES));
    Ok(())
}

#[tokio::test]
async fn list_and_watch_reports_what_a_compaction_has_hidden() -> Result<()> {
    let cluster = TestCluster::start_with(1, |_, member| member.flag("max-txn-ops", 2_000)).await?;
    let client = cluster.client().await?;
    let kv = client.kv();
    kv.txn((0..1_001).map(|number| Op::put(format!("c/{number}"), "old")).fold(Txn::new(), Txn::and_then))
        .await?;
    let mut list = kv.list_and_watch("c/").await?;
    assert_eq!(list.entries().len(), 1_001);

    overflow_watches_of(&client, "c/large").await?;
    kv.delete("c/1").await?;
    kv.put("c/2", "hidden").await?;
    let revision = kv.put("c/2", "new").await?.header.unwrap().revision;
    client.compact(revision).await?;

    let mut events = Vec::new();
    while list.revision() < revision {
        events = list.next().await?;
    }
    let changes: Vec<_> =
        events.into_iter().map(|event| (event.r#type(), event.prev_kv.unwrap().key)).collect();
    let expected = [(EventType::Put, "c/large"), (EventType::Put, "c/2"), (EventType::Delete, "c/1")];
    assert_eq!(changes, expected.map(|(kind, key)| (kind, key.into())));

    kv.delete("c/large").await?;
    list.next().await?;
    assert!(list.entries().values().eq(&kv.get_with("c/", GetOptions::new().with_prefix()).await?.kvs));
    Ok(())
}

#[tokio::test]
async fn an_unusual_watch_does_not_disturb_the_others() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = Client::connect(Options { max_receive_bytes: 1_000, ..cluster.client_options() }).await?;
    let mut large = client.kv().watch("large", WatchOptions::new()).await?;
    let mut small = client.kv().watch("small", WatchOptions::new()).await?;
    let mut with_id = client.watch(WatchCreateRequest {
        key: "small".into(),
        watch_id: 1,
        start_revision: 1,
        ..Default::default()
    });

    client.kv().put("large", [0; 2_000]).await?;
    let long_key = client.kv().watch(vec![1; 3 << 20], WatchOptions::new()).await;
    for error in [large.message().await.unwrap_err(), long_key.unwrap_err()] {
        assert!(matches!(error, WatchError::Call(error) if error.kind() == ErrorKind::TooLarge));
    }

    client.kv().put("small", "").await?;
    assert_eq!(small.message().await?.unwrap().events.len(), 1);
    assert_eq!(with_id.next().await.unwrap()?.events.len(), 1);
    Ok(())
}
