//! The settings of the client's builder, and the errors that a program sees.

use std::time::Duration;

use anyhow::Result;
use retcd::client::concurrency::Session;
use retcd::client::tls::ca::{Ca, Leaf};
use retcd::client::{
    ClientBuilder, CompareResult, Condition, DeleteOptions, ErrorKind, GetOptions, Op, OpResponse, Txn,
    WatchOptions,
};
use retcd::{Client, TestCluster, Url};

use crate::{WAIT, single_member};

const LONG: Duration = Duration::from_secs(30);

fn builder(cluster: &TestCluster) -> ClientBuilder {
    ClientBuilder::from(cluster.client_options()).dial_timeout(LONG)
}

#[tokio::test]
async fn a_namespace_confines_borrowed_keys_transactions_watches_and_locks() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let plain = cluster.client().await?;
    let client = builder(&cluster).namespace("app/").connect().await?;
    let key = String::from("key");
    let mut watch = client.kv().watch("", WatchOptions::new().with_prefix()).await?;
    plain.kv().put("outside", "").await?;

    client.kv().put(key.as_str(), key.as_bytes()).await?;
    assert_eq!(plain.kv().get("app/key").await?.count, 1);
    assert_eq!(watch.message().await?.unwrap().events[0].kv.as_ref().unwrap().key, key);
    assert_eq!(client.range_stream(Op::get(&key)).await?.kvs[0].key, key);
    assert_eq!(client.kv().put("", "").await.unwrap_err().kind(), ErrorKind::InvalidArgument);

    let guard = Session::new(&client, 600).await?.lock("job").await?;
    let txn = Txn::new()
        .when(guard.fence())
        .when(Condition::value(&key, CompareResult::Equal, &key))
        .and_then(Op::get_with("", GetOptions::new().with_range_end(&key)))
        .and_then(Txn::new().and_then(retcd::client::Op::put("nested", "")));
    let response = client.kv().txn(txn).await?.responses.remove(0).response;
    assert!(matches!(response, Some(OpResponse::ResponseRange(range)) if range.kvs[0].key == guard.key()));

    assert_eq!(client.kv().delete_with("", DeleteOptions::new().with_from_key()).await?.deleted, 3);
    assert_eq!(plain.kv().get("outside").await?.count, 1);
    Ok(())
}

#[tokio::test]
async fn server_errors_have_kinds_and_a_bad_token_never_runs_as_another_user() -> Result<()> {
    let cluster = TestCluster::start_with(1, |_, member| member.flag("bcrypt-cost", 4)).await?;
    let root = builder(&cluster).password("root", "secret").connect().await?;
    root.user_add("root", "secret").await?;
    root.user_add("app", "secret").await?;
    root.user_grant_role("root", "root").await?;
    root.auth_enable().await?;
    let app = builder(&cluster).password("app", "secret").connect().await?;
    root.compact(1).await?;

    for (error, kind) in [
        (root.compact(1).await.unwrap_err(), ErrorKind::Compacted),
        (root.compact(9).await.unwrap_err(), ErrorKind::FutureRevision),
        (root.revoke(9).await.unwrap_err(), ErrorKind::LeaseNotFound),
        (root.user_get("none").await.unwrap_err(), ErrorKind::NotFound),
        (root.user_add("app", "x").await.unwrap_err(), ErrorKind::AlreadyExists),
        (root.kv().put("k", vec![0; 1_600_000]).await.unwrap_err(), ErrorKind::TooLarge),
        (Session::new(&app, 600).await?.lock("job").await.unwrap_err(), ErrorKind::PermissionDenied),
        (builder(&cluster).password("app", "x").connect().await.unwrap_err(), ErrorKind::Unauthenticated),
        (builder(&cluster).token("t\n").connect().await.unwrap_err(), ErrorKind::Unauthenticated),
    ] {
        assert_eq!(error.kind(), kind, "{error}");
    }

    let _own_stream = root.kv().watch("k", WatchOptions::new()).await?;
    for token in ["wrong", "wrong\n", "wrong\r\n", "\0"] {
        let other = root.with_token(token);
        assert_eq!(other.kv().get("k").await.unwrap_err().kind(), ErrorKind::Unauthenticated);
        assert!(other.kv().watch("k", WatchOptions::new()).await.is_err());
    }
    Ok(())
}

#[tokio::test]
async fn tls_is_configured_from_memory() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let ca = Ca::new("ca")?;
    let issued = ca.issue(&Leaf::new("member", &["127.0.0.1"]))?;
    let (cert_file, key_file) = issued.write(directory.path(), "member")?;
    let member = single_member(&directory.path().join("data"))
        .client_url(Url::from_parts("https", "127.0.0.1:0"))
        .flag("cert-file", cert_file)
        .flag("key-file", key_file)
        .flag("trusted-ca-file", ca.write(directory.path(), "ca")?)
        .start()
        .await?;

    let windows_text = format!("\u{feff}{}", ca.pem().replace('\n', "\r\n"));
    let trusting = ClientBuilder::from(member.client_options()).dial_timeout(LONG).ca_pem(windows_text);
    trusting.clone().identity_pem(&issued.cert, &issued.key).connect().await?.kv().put("k", "v").await?;

    for invalid in [
        trusting.clone().identity_pem(&issued.key, &issued.cert),
        trusting.ca_pem("ca.crt"),
        Client::builder([member.peer_urls()[0].as_str()]).ca_pem(ca.pem()),
    ] {
        assert_eq!(invalid.connect().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
    Ok(())
}

#[tokio::test]
async fn a_timeout_names_the_connection_error() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let short = Duration::from_millis(50);
    let wrong_scheme = Client::builder([cluster.client_options().endpoints[0].replace("http", "https")])
        .ca_pem(Ca::new("ca")?.pem())
        .dial_timeout(4 * short);
    WAIT.until("the handshake is blamed", async || {
        wrong_scheme.clone().connect().await.unwrap_err().to_string().contains("handshake failed")
    })
    .await;

    let client = builder(&cluster).call_timeout(short).connect().await?;
    cluster.members()[0].stop().await;
    WAIT.until("the port is blamed", async || {
        let error = client.kv().get("k").await.unwrap_err();
        error.kind() == ErrorKind::Timeout && error.to_string().contains("connection refused")
    })
    .await;
    assert_eq!(Session::new(&client, 5).await.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(client.kv().list_and_watch("").await.unwrap_err().kind(), ErrorKind::Timeout);
    Ok(())
}

#[tokio::test]
async fn endpoint_sync_finds_the_other_members() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let first = ClientBuilder::from(cluster.members()[0].client_options());
    let client = first.dial_timeout(LONG).sync_endpoints(Duration::from_millis(100)).connect().await?;

    WAIT.until("the second member answers", async || {
        client.status().await.unwrap().header.unwrap().member_id == cluster.members()[1].id()
    })
    .await;
    Ok(())
}
