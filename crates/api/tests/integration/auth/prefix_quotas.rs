//! Tests who may change and see prefix quota rules, and that every way to end a write releases its reservation.

use std::sync::atomic::Ordering::SeqCst;

use api::member::Member;
use apply::prefix_quotas::{Pace, Verdict};
use prefix_quota::{Entry, RATE_REFUSAL, REFUSAL, Rule};
use proto::retcdpb;

use super::*;

const PUT: &str = "etcdserverpb.KV/Put";
const DELETE: &str = "etcdserverpb.KV/DeleteRange";
const TXN: &str = "etcdserverpb.KV/Txn";
const LIST: &str = "retcdpb.Quota/List";

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..Default::default() }
}

fn put_rule(prefix: &str, max_keys: u64) -> pb::PutRequest {
    let rule = Rule { prefix: prefix.into(), max_keys: Some(max_keys), ..Rule::default() };
    pb::PutRequest { key: rule.key().into(), value: rule.value().into(), ..Default::default() }
}

fn put_rate(prefix: &str) -> pb::PutRequest {
    let [_, Entry { key, value }] =
        Rule { prefix: prefix.into(), write_rate: Some(1000), ..Rule::default() }.entries();
    pb::PutRequest { key: key.into(), value: value.unwrap().into(), ..Default::default() }
}

fn no_rate() -> Pace {
    panic!("without a write rate, admission does not read the clock")
}

fn delete(key: &'static str, range_end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
}

/// Wraps an operation in the failure branch of a nested transaction.
fn nested(request: pb::request_op::Request) -> pb::TxnRequest {
    let ops = |request| vec![pb::RequestOp { request: Some(request) }];
    let inner = pb::TxnRequest { failure: ops(request), ..Default::default() };
    pb::TxnRequest { success: ops(pb::request_op::Request::RequestTxn(inner)), ..Default::default() }
}

#[tokio::test]
async fn only_root_changes_rules_even_if_another_user_may_write_all_keys() {
    use pb::request_op::Request::{RequestDeleteRange, RequestPut};
    let (_fixture, client) = fixture(CompatVersion::V3_7).await;
    let root = login(&client, "root").await;
    let perm = authpb::Permission { perm_type: 2, key: "\0".into(), range_end: "\0".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
    assert_eq!(call(&client, Some(&root), "etcdserverpb.Auth/RoleGrantPermission", &grant).await.code(), 0);
    let user = login(&client, "u").await;
    let (root, user) = (Some(&root[..]), Some(&user[..]));

    assert_eq!(call(&client, user, DELETE, &delete("\0", "\0")).await.code(), 0, "there are no rules yet");
    assert_eq!(verdict(&call(&client, user, PUT, &put_rule("", 0)).await), denied());
    assert_eq!(verdict(&call(&client, user, TXN, &nested(RequestPut(put_rule("", 0)))).await), denied());
    assert_eq!(verdict(&call(&client, user, PUT, &put_rate("")).await), denied());
    assert_eq!(call(&client, root, PUT, &put_rule("", 0)).await.code(), 0);
    for covering in [delete("\0", "\0"), delete("_", "a"), delete("__retcd/quota/", "")] {
        assert_eq!(verdict(&call(&client, user, DELETE, &covering).await), denied());
        assert_eq!(verdict(&call(&client, user, TXN, &nested(RequestDeleteRange(covering))).await), denied());
    }
    for other in [delete("\0", "__retcd/quota/"), delete("__retcd/quota/a", "\0")] {
        assert_eq!(call(&client, user, DELETE, &other).await.code(), 0);
    }
    assert_eq!(verdict(&call(&client, user, LIST, &retcdpb::QuotaListRequest::default()).await), denied());

    // A limit of zero on all keys applies to root too, but does not keep root from changing the rules.
    assert_eq!(call(&client, root, PUT, &put("a")).await.code(), 8);
    assert_eq!(call(&client, root, PUT, &put_rule("other", 1)).await.code(), 0);
    assert_eq!(call(&client, root, DELETE, &delete("__retcd/quota/", "")).await.code(), 0);
    assert_eq!(call(&client, user, PUT, &put("a")).await.code(), 0);
}

#[tokio::test]
async fn a_caller_without_permission_learns_nothing_about_rules() {
    let (_fixture, client) = fixture(CompatVersion::V3_7).await;
    let (root, user) = (login(&client, "root").await, login(&client, "u").await);
    let anonymous = verdict(&call(&client, None, PUT, &put("a")).await);
    assert_eq!(call(&client, Some(&root), PUT, &put_rule("", 0)).await.code(), 0);
    assert_eq!(verdict(&call(&client, None, PUT, &put("a")).await), anonymous);
    assert_eq!(verdict(&call(&client, Some(&user), PUT, &put("z")).await), denied());
    assert!(call(&client, Some(&user), PUT, &put("a")).await.text().starts_with(REFUSAL));
    let listed = call(&client, Some(&root), LIST, &retcdpb::QuotaListRequest::default()).await;
    assert_eq!(listed.only::<retcdpb::QuotaListResponse>().rules[0].refused, 1);
}

#[tokio::test]
async fn only_writes_that_are_applied_use_up_a_write_rate() {
    let config = Config { max_request_bytes: 10_000, ..Config::default() };
    let (fixture, client) = fixture_with(config).await;
    let root = login(&client, "root").await;
    let user = login(&client, "u").await;
    let (root, user) = (Some(&root[..]), Some(&user[..]));
    assert_eq!(call(&client, root, PUT, &put_rate("z")).await.code(), 0);

    let large = pb::PutRequest { value: vec![0; 8000].into(), ..put("z") };
    let too_large = pb::PutRequest { value: vec![0; 20_000].into(), ..put("z") };
    let not_taken = nested(pb::request_op::Request::RequestPut(large.clone()));
    for _ in 0..5 {
        assert_eq!(verdict(&call(&client, user, PUT, &large).await), denied());
        assert_eq!(call(&client, None, PUT, &large).await.code(), 3);
        assert_eq!(call(&client, root, PUT, &too_large).await.code(), 3);
        assert_eq!(call(&client, root, PUT, &pb::PutRequest { lease: 9, ..large.clone() }).await.code(), 5);
        assert_eq!(call(&client, root, TXN, &not_taken).await.code(), 0);
    }

    for _ in 0..3 {
        assert_eq!(call(&client, root, PUT, &large).await.code(), 0);
    }
    let refused = call(&client, root, PUT, &large).await;
    assert!(refused.code() == 8 && refused.text().starts_with(RATE_REFUSAL), "{}", refused.text());
    assert_eq!(verdict(&call(&client, user, PUT, &large).await), denied());
    assert_eq!(call(&client, root, DELETE, &delete("z", "")).await.code(), 0);

    *fixture.member.now.lock() += Duration::from_secs(10);
    assert_eq!(call(&client, root, PUT, &large).await.code(), 0);
}

#[tokio::test]
async fn a_failed_compare_an_error_and_a_timeout_release_the_reservation() {
    let fixture = start_with(Config::default(), |_| {});
    let (client, member) = (fixture.client().await, &fixture.member);
    assert_eq!(call(&client, None, PUT, &put_rule("k", 1)).await.code(), 0);
    let is_free = || {
        let request = pb::InternalRaftRequest { put: Some(put("k")), ..Default::default() };
        matches!(
            member.shared().prefix_quotas().admit(member.store(), &request, &no_rate),
            Verdict::Admitted(_)
        )
    };
    let released = || {
        crate::support::within(async {
            while !is_free() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
    };

    let not_taken = nested(pb::request_op::Request::RequestPut(put("k1")));
    assert_eq!(call(&client, None, TXN, &not_taken).await.code(), 0);
    released().await;
    assert_eq!(call(&client, None, PUT, &pb::PutRequest { lease: 9, ..put("k1") }).await.code(), 5);
    released().await;
    member.stuck.store(true, SeqCst);
    let head = request(&format!("/{PUT}")).header("grpc-timeout", "50m");
    let timed_out = client.try_call(head, vec![frame(&put("k1"))]).await;
    assert!(!timed_out.is_ok_and(|answer| answer.code() == 0));
    released().await;

    member.stuck.store(false, SeqCst);
    assert_eq!(call(&client, None, PUT, &put("k1")).await.code(), 0);
    assert_eq!(call(&client, None, PUT, &put("k2")).await.code(), 8);
}

#[tokio::test]
async fn a_write_whose_response_is_delayed_holds_no_reservation() {
    let fixture = start_with(Config::default(), |_| {});
    let (client, member) = (fixture.client().await, &fixture.member);
    assert_eq!(call(&client, None, PUT, &put_rule("k", 3)).await.code(), 0);
    member.delays_responses.send_replace(true);

    let operation = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put("k2"))) };
    let (first, second, deletion) =
        (put("k1"), pb::TxnRequest { success: vec![operation], ..Default::default() }, delete("x", ""));
    let observer = async {
        while member.delays_responses.receiver_count() < 3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        let third = pb::InternalRaftRequest { put: Some(put("k3")), ..Default::default() };
        assert!(matches!(
            member.shared().prefix_quotas().admit(member.store(), &third, &no_rate),
            Verdict::Admitted(_)
        ));
        member.delays_responses.send_replace(false);
    };

    let (first, second, deletion, ()) = tokio::join!(
        call(&client, None, PUT, &first),
        call(&client, None, TXN, &second),
        call(&client, None, DELETE, &deletion),
        crate::support::within(observer)
    );
    assert_eq!([first.code(), second.code(), deletion.code()], [0; 3]);
}
