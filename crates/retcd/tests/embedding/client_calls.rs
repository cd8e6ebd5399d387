//! The client's options builders, named methods and watch streams.

use anyhow::Result;
use futures_util::StreamExt as _;
use retcd::client::{
    Credentials, DeleteOptions, FilterType, GetOptions, Permission, PutOptions, SortOrder, SortTarget,
    WatchError, WatchOptions,
};
use retcd::{Client, TestCluster};
use tokio::net::TcpListener;

#[tokio::test]
async fn get_options_select_and_order_keys() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    // These writes have the revisions 2 to 6.
    for key in ["a", "ab", "b", "c", "a"] {
        client.kv().put(key, "value").await?;
    }

    let all = || GetOptions::new().with_prefix();
    for (key, options, expected) in [
        ("a", GetOptions::new().with_serializable(), "a"),
        ("a", GetOptions::new().with_prefix(), "a ab"),
        ("a", GetOptions::new().with_range("c"), "a ab b"),
        ("", GetOptions::new().with_range("b"), "a ab"),
        ("b", GetOptions::new().with_from_key(), "b c"),
        ("", GetOptions::new().with_from_key(), "a ab b c"),
        ("", all().with_revision(3), "a ab"),
        ("", all().with_sort(SortTarget::Mod, SortOrder::Descend).with_limit(2), "a c"),
        ("", all().with_min_mod_revision(4).with_max_mod_revision(5), "b c"),
        ("", all().with_min_create_revision(3).with_max_create_revision(4), "ab b"),
        ("", all().with_count_only(), ""),
    ] {
        let response = client.kv().get_with(key, options.clone()).await?;
        let keys: Vec<_> = response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key)).collect();
        assert_eq!(keys.join(" "), expected, "{options:?}");
    }
    assert_eq!(client.kv().get_with("a", all().with_keys_only()).await?.kvs[0].value, "");
    Ok(())
}

#[tokio::test]
async fn put_and_delete_options_keep_and_return_earlier_state() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    let lease = client.grant(600).await?.id;

    client.kv().put("key", "first").await?;
    client.kv().put_with("key", "", PutOptions::new().with_ignore_value().with_lease(lease)).await?;
    let replaced =
        client.kv().put_with("key", "second", PutOptions::new().with_ignore_lease().with_prev_key()).await?;
    assert_eq!(replaced.prev_kv.unwrap().value, "first");

    let deleted = client.kv().delete_with("k", DeleteOptions::new().with_prefix().with_prev_key()).await?;
    assert_eq!(deleted.prev_kvs[0].value, "second");
    assert_eq!(deleted.prev_kvs[0].lease, lease);
    Ok(())
}

#[tokio::test]
async fn a_watch_stream_delivers_events_and_reports_a_compaction_as_an_error() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    let options = WatchOptions::new().with_prefix().with_prev_key().with_filters([FilterType::Noput]);
    let mut deletions = client.kv().watch("k", options).await?;

    client.kv().put("key", "value").await?;
    client.kv().delete("key").await?;
    let response = deletions.next().await.unwrap()?;
    assert_eq!(response.events[0].prev_kv.as_ref().unwrap().value, "value");

    client.compact(3).await?;
    let late = client.kv().watch("key", WatchOptions::new().with_start_revision(2)).await?;
    assert_eq!(late.collect::<Vec<_>>().await, [Err(WatchError::Compacted { revision: 3 })]);
    Ok(())
}

async fn log_in(cluster: &TestCluster, name: &str, password: &str) -> Result<Client> {
    let mut options = cluster.client_options();
    options.dial_timeout = std::time::Duration::ZERO;
    options.credentials = Credentials::Password { name: name.to_owned(), password: password.to_owned() };
    Ok(Client::connect(options).await?)
}

#[tokio::test]
async fn users_and_roles_control_access() -> Result<()> {
    let cluster = TestCluster::start_with(1, |_, member| member.flag("bcrypt-cost", 4)).await?;
    let anonymous = cluster.client().await?;
    anonymous.user_add("root", "secret").await?;
    anonymous.user_grant_role("root", "root").await?;
    anonymous.auth_enable().await?;

    let root = log_in(&cluster, "root", "secret").await?;
    let permission = Permission::read("/app/").with_prefix();
    root.role_add("reader").await?;
    root.role_grant_permission("reader", permission.clone()).await?;
    root.user_add("app", "old").await?;
    root.user_change_password("app", "new").await?;
    root.user_grant_role("app", "reader").await?;
    assert_eq!(root.role_get("reader").await?.perm, [permission.clone().into()]);

    let app = log_in(&cluster, "app", "new").await?;
    assert_eq!(app.kv().get("/app/key").await?.count, 0);
    assert!(app.kv().put("/app/key", "").await.unwrap_err().is_server("permission denied"));
    let refused = app.kv().watch("/other", WatchOptions::new()).await;
    assert!(matches!(refused, Err(WatchError::Canceled { reason }) if reason.contains("permission denied")));

    root.role_revoke_permission("reader", permission).await?;
    assert!(app.kv().get("/app/key").await.unwrap_err().is_server("permission denied"));
    root.user_revoke_role("app", "reader").await?;
    assert!(root.user_get("app").await?.roles.is_empty());

    root.role_delete("reader").await?;
    root.user_delete("app").await?;
    root.user_add_without_password("service").await?;
    assert!(root.role_list().await?.roles.is_empty());
    assert_eq!(root.user_list().await?.users, ["root", "service"]);

    root.auth_disable().await?;
    assert!(!anonymous.auth_status().await?.enabled);
    Ok(())
}

#[tokio::test]
async fn members_are_added_updated_and_removed() -> Result<()> {
    let cluster = TestCluster::start_with(1, |_, member| member.flag("strict-reconfig-check", false)).await?;
    let client = cluster.client().await?;
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let plain_url = format!("http://{}", silent.local_addr()?);
    let tls_url = plain_url.replace("http", "https");

    let learner = client.member_add_learner([&plain_url]).await?.member.unwrap();
    let refusal = client.member_promote(learner.id).await.unwrap_err();
    assert!(refusal.is_server("can only promote a learner member which is in sync with leader"), "{refusal}");

    let members = client.member_update(learner.id, [&tls_url]).await?.members;
    assert!(members.iter().any(|member| member.peer_ur_ls == [tls_url.as_str()]));
    assert_eq!(client.member_remove(learner.id).await?.members.len(), 1);
    assert!(!client.member_add([tls_url]).await?.member.unwrap().is_learner);
    Ok(())
}

#[tokio::test]
async fn leadership_is_transferred() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let leader = cluster.leader().await;
    let client = leader.client().await?;

    let follower = cluster.members().iter().find(|member| member.id() != leader.id()).unwrap();
    client.move_leader(follower.id()).await?;
    assert_eq!(client.status().await?.leader, follower.id());
    Ok(())
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_fails_without_a_quorum() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let client = cluster.members()[0].client().await?;
    let mut watch = client.kv().watch("key", WatchOptions::new().with_require_leader()).await?;

    cluster.members()[1].stop().await;
    assert_eq!(watch.message().await.unwrap_err().to_string(), "etcdserver: no leader");
    Ok(())
}
