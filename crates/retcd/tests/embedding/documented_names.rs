//! Compiles only while the API has the names that `docs/rust/` and the crate's overview mention outside their examples.

use std::time::Duration;

use retcd::client::concurrency::{LockGuard, Session};
use retcd::client::{ClientBuilder, ErrorKind, PutOptions, WatchError, WatchOptions};
use retcd::{
    Client, Config, EmbeddedMember, Member, MemberBuilder, StartError, StopReason, TestCluster, log,
};

/// Type-checks a future without running it.
fn check(_: impl Future<Output = anyhow::Result<()>>) {}

const _: fn(ClientBuilder, &Client) = |builder, client| {
    check(async {
        builder.call_timeout(Duration::ZERO).sync_endpoints(Duration::ZERO).connect().await?;

        client.kv().list_and_watch("prefix").await?.next().await?;
        let watched = client.kv().watch("key", WatchOptions::new()).await?.message().await;
        let _ = matches!(watched, Err(WatchError::Compacted { .. }));

        let session = Session::new(client, 10).await?;
        client.kv().put_with("key", "value", PutOptions::new().with_lease(session.lease())).await?;
        let guard: LockGuard = session.campaign("name", "value").await?;
        let _: i64 = guard.fencing_token();
        guard.lost().await;
        session.done().await;
        Ok(())
    });
};

const _: fn(&retcd::client::Error) -> bool = |error| {
    use ErrorKind::{LeaseNotFound, Other, PermissionDenied, SessionExpired, Timeout, Unavailable};

    matches!(error.kind(), PermissionDenied | LeaseNotFound | Timeout | Unavailable | Other | SessionExpired)
};

const _: fn(MemberBuilder, &TestCluster) = |builder, cluster| {
    check(async {
        let _: Vec<String> = cluster.client_options().endpoints;

        let member: EmbeddedMember =
            builder.flag("cert-file", "server.crt").memory_limit_bytes(1 << 30).start().await?;
        let _ = member.stopped().await == StopReason::RepairPrepared;
        Ok(())
    });
};

const _: fn(&log::Settings) = |settings| {
    retcd::abort_on_panic();
    log::set_level(log::Level::Warn);
    let _ = log::configure(settings);
};

const _: fn(String) -> Result<Member, StartError> =
    |name| retcd::start(&Config { name, ..Config::default() }, drop);
