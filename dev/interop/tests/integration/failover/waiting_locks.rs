//! A member that stops removes its waiting clients from the queues of locks and elections.

use bench::wire::{Channel, Method};
use interop::block_on;
use interop::cluster::{Cluster, ask, eventually};
use interop::member::Member;
use interop::programs::subject;
use prost::Message;
use proto::{etcdserverpb as pb, v3electionpb, v3lockpb};
use serde_json::json;

/// Starts a call that waits until its member has stopped.
fn start_waiting(member: &Member, path: &'static str, request: impl Message + 'static) {
    let authority = member.authority();
    std::thread::spawn(move || {
        block_on(async {
            let channel = Channel::connect(&authority).await?;
            let () = channel.call(&Method::new(&authority, path)?, &request).await?;
            anyhow::Ok(())
        })
    });
}

/// The member exited before it had deleted their keys, which then blocked the lock while their leases lived.
#[test]
fn a_stopping_member_deletes_the_keys_of_its_waiters() -> anyhow::Result<()> {
    const WAITERS: i64 = 40;

    let mut cluster = Cluster::start(&[&subject(); 3], &[])?;
    let leader = cluster.leader()?;
    let follower = (leader + 1) % 3;
    let queue = pb::RangeRequest { key: "name/".into(), range_end: "name0".into(), ..Default::default() };
    let length = |member: &Member| {
        anyhow::Ok(ask::<pb::RangeResponse>(member, "/etcdserverpb.KV/Range", &queue)?.count)
    };

    interop::cluster::write_key(&cluster.members[leader], "name/holder", "")?;
    for lease in 1..=WAITERS {
        let member = &cluster.members[follower];
        let grant = pb::LeaseGrantRequest { id: lease, ttl: 600 };
        ask::<pb::LeaseGrantResponse>(member, "/etcdserverpb.Lease/LeaseGrant", &grant)?;

        if lease % 2 == 0 {
            start_waiting(
                member,
                "/v3lockpb.Lock/Lock",
                v3lockpb::LockRequest { name: "name".into(), lease },
            );
        } else {
            let campaign = v3electionpb::CampaignRequest { name: "name".into(), lease, ..Default::default() };
            start_waiting(member, "/v3electionpb.Election/Campaign", campaign);
        }
    }
    eventually("all are waiting", || Ok(length(&cluster.members[follower])? == 1 + WAITERS))?;

    cluster.members[follower].stop()?;
    eventually("only the holder is left", || Ok(length(&cluster.members[leader])? == 1))
}

/// The client repeated its call on another member and found its old key, which the stopping member then deleted.
#[test]
fn a_waiter_gets_its_error_only_after_its_key_is_deleted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(); 3], &[])?;
    let leader = cluster.leader()?;
    let follower = (leader + 1) % 3;
    let post = |authority: &str, path: &str, body: serde_json::Value| {
        let answer =
            interop::http::request(authority, "POST", &format!("/v3/{path}"), &[], &body.to_string())?;
        anyhow::Ok(serde_json::from_slice::<serde_json::Value>(&answer.body)?)
    };
    let [at_leader, at_follower] = [leader, follower].map(|index| cluster.members[index].authority());

    // In base64, these are the name `abc`, and its keys for the leases 1 and 2.
    let waiters = [("lock/lock", 1, "YWJjLzE="), ("election/campaign", 2, "YWJjLzI=")];
    let exists = |key: &str| anyhow::Ok(post(&at_leader, "kv/range", json!({"key": key}))?["count"] == "1");
    interop::cluster::write_key(&cluster.members[leader], "abc/holder", "")?;

    std::thread::scope(|scope| {
        let mut calls = Vec::new();
        for (path, lease, key) in waiters {
            post(&at_leader, "lease/grant", json!({"ID": lease, "TTL": 600}))?;
            let at_follower = &at_follower;
            calls.push(scope.spawn(move || {
                let error = post(at_follower, path, json!({"name": "YWJj", "lease": lease}))?;
                anyhow::Ok(json!([error["code"], error["message"], exists(key)?]))
            }));
            eventually("the waiter has a key", || exists(key))?;
        }

        cluster.members[follower].stop()?;
        for call in calls {
            assert_eq!(
                call.join().expect("it does not panic")?,
                json!([14, "etcdserver: server stopped", false])
            );
        }
        Ok(())
    })
}
