//! Regression tests: a watch or an Observe call kept receiving values after its user had lost the permission.

use pb::watch_request::RequestUnion;

use super::*;
use crate::support::{Incoming, within};

const UNAVAILABLE: u32 = 14;

/// An open streaming call.
struct Stream {
    body: h2::SendStream<bytes::Bytes>,
    incoming: Incoming,
}

impl Stream {
    async fn open(client: &Client, token: Option<&str>, path: &str, first: &impl prost::Message) -> Self {
        let head = token.into_iter().fold(request(path), |head, token| head.header("token", token));
        let is_only_request = path.ends_with("Observe");

        let mut send = client.send.clone().ready().await.unwrap();
        let (response, mut body) = send.send_request(head.body(()).unwrap(), false).unwrap();
        body.send_data(frame(first), is_only_request).unwrap();
        Self { body, incoming: Incoming::new(within(response).await.unwrap().into_body()) }
    }

    /// Opens a stream with one watcher for each key.
    async fn watch(client: &Client, token: Option<&str>, keys: &[&'static str]) -> Self {
        let create = |key: &'static str| {
            let request = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
            pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
        };

        let mut stream = Self::open(client, token, "/etcdserverpb.Watch/Watch", &create(keys[0])).await;
        for key in &keys[1..] {
            stream.body.send_data(frame(&create(key)), false).unwrap();
        }
        for _ in keys {
            let created: pb::WatchResponse = stream.incoming.next().await.unwrap();
            assert!(created.created && !created.canceled, "{created:?}");
        }
        stream
    }

    async fn expect_event(&mut self, key: &str) {
        let response: pb::WatchResponse = self.incoming.next().await.expect("the stream has ended");
        assert_eq!(response.events[0].kv.as_ref().unwrap().key, key);
    }

    async fn expect_end(&mut self) {
        assert_eq!(self.incoming.next::<()>().await, None, "a forbidden event was delivered");
        assert_eq!(
            self.incoming.status().await,
            (UNAVAILABLE, text("the user may no longer read a watched range"))
        );
    }
}

/// Applies a request as root.
fn apply(fixture: &Fixture, set: impl FnOnce(&mut pb::InternalRaftRequest)) {
    let auth_revision = api::Member::shared(&*fixture.member).auth().revision();
    let header = pb::RequestHeader { id: 0, username: "root".into(), auth_revision };

    let mut request = pb::InternalRaftRequest { header: Some(header), ..Default::default() };
    set(&mut request);
    fixture.member.apply(request).unwrap();
}

fn put(fixture: &Fixture, key: &'static str) {
    apply(fixture, |request| request.put = Some(pb::PutRequest { key: key.into(), ..Default::default() }));
}

fn grant(request: &mut pb::InternalRaftRequest, key: &'static str, range_end: &'static str) {
    let perm = Some(authpb::Permission { perm_type: 0, key: key.into(), range_end: range_end.into() });
    request.auth_role_grant_permission =
        Some(pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm }.into());
}

fn revoke_permission(request: &mut pb::InternalRaftRequest) {
    let revoke =
        pb::AuthRoleRevokePermissionRequest { role: "r".into(), key: "a".into(), range_end: "c".into() };
    request.auth_role_revoke_permission = Some(revoke.into());
}

fn revoke_role(request: &mut pb::InternalRaftRequest) {
    request.auth_user_revoke_role =
        Some(pb::AuthUserRevokeRoleRequest { name: "u".into(), role: "r".into() }.into());
}

fn delete_role(request: &mut pb::InternalRaftRequest) {
    request.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role: "r".into() }.into());
}

fn delete_user(request: &mut pb::InternalRaftRequest) {
    request.auth_user_delete = Some(pb::AuthUserDeleteRequest { name: "u".into() }.into());
}

#[tokio::test]
async fn a_watch_ends_in_place_of_the_first_forbidden_event() {
    for take_away in [revoke_permission, revoke_role, delete_role, delete_user] {
        let (fixture, client) = fixture(CompatVersion::V3_7).await;
        let mut stream = Stream::watch(&client, Some(&login(&client, "u").await), &["a"]).await;
        put(&fixture, "a");
        stream.expect_event("a").await;

        apply(&fixture, take_away);
        put(&fixture, "a");
        stream.expect_end().await;
    }
}

#[tokio::test]
async fn a_quiet_watch_survives_a_permission_that_is_granted_again() {
    let (fixture, client) = fixture(CompatVersion::V3_7).await;
    apply(&fixture, |request| grant(request, "busy", ""));
    let mut stream = Stream::watch(&client, Some(&login(&client, "u").await), &["a", "busy"]).await;

    apply(&fixture, revoke_permission);
    put(&fixture, "busy");
    stream.expect_event("busy").await;

    apply(&fixture, |request| grant(request, "a", "c"));
    put(&fixture, "a");
    stream.expect_event("a").await;
}

#[tokio::test]
async fn a_quiet_watch_does_not_pass_to_a_new_user_of_the_same_name() {
    let (fixture, client) = fixture(CompatVersion::V3_7).await;
    let mut stream = Stream::watch(&client, Some(&login(&client, "u").await), &["a"]).await;

    apply(&fixture, delete_user);
    let add = pb::AuthUserAddRequest { name: "u".into(), password: "new".into(), ..Default::default() };
    apply(&fixture, |request| request.auth_user_add = Some(add.into()));
    let role = pb::AuthUserGrantRoleRequest { user: "u".into(), role: "r".into() };
    apply(&fixture, |request| request.auth_user_grant_role = Some(role.into()));

    put(&fixture, "a");
    stream.expect_end().await;
}

#[tokio::test]
async fn a_watch_outlives_its_token_its_password_and_other_users() {
    let (fixture, client) = fixture(CompatVersion::V3_7).await;
    let token = login(&client, "u").await;
    let mut stream = Stream::watch(&client, Some(&token), &["a"]).await;

    *fixture.member.now.lock() += Duration::from_secs(301);
    let get = pb::RangeRequest { key: "a".into(), ..Default::default() };
    assert_eq!(call(&client, Some(&token), "etcdserverpb.KV/Range", &get).await.code(), 16);

    let password =
        pb::AuthUserChangePasswordRequest { name: "u".into(), password: "new".into(), ..Default::default() };
    apply(&fixture, |request| request.auth_user_change_password = Some(password.into()));
    let other = pb::AuthUserAddRequest { name: "other".into(), password: "new".into(), ..Default::default() };
    apply(&fixture, |request| request.auth_user_add = Some(other.into()));

    put(&fixture, "a");
    stream.expect_event("a").await;
}

/// Enabling authentication does not change the auth revision.
#[tokio::test]
async fn enabling_authentication_ends_only_the_anonymous_watches() {
    let (fixture, client) = fixture(CompatVersion::V3_7).await;
    let mut known = Stream::watch(&client, Some(&login(&client, "u").await), &["a"]).await;
    apply(&fixture, |request| request.auth_disable = Some(Default::default()));
    let mut anonymous = Stream::watch(&client, None, &["a"]).await;
    put(&fixture, "a");
    known.expect_event("a").await;
    anonymous.expect_event("a").await;

    apply(&fixture, |request| request.auth_enable = Some(Default::default()));
    put(&fixture, "a");
    known.expect_event("a").await;
    anonymous.expect_end().await;
}

#[tokio::test]
async fn an_observer_ends_in_place_of_the_first_forbidden_value() {
    let (fixture, client) = fixture(CompatVersion::V3_7).await;
    put(&fixture, "a/1");
    let election = v3electionpb::LeaderRequest { name: "a".into() };
    let token = login(&client, "u").await;
    let mut stream = Stream::open(&client, Some(&token), "/v3electionpb.Election/Observe", &election).await;
    assert!(stream.incoming.next::<v3electionpb::LeaderResponse>().await.is_some());

    put(&fixture, "a/1");
    assert!(stream.incoming.next::<v3electionpb::LeaderResponse>().await.is_some());

    apply(&fixture, revoke_role);
    put(&fixture, "a/1");
    stream.expect_end().await;
}
