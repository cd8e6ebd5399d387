//! A member that stops removes its waiting clients from the queues of locks and elections.

use bench::wire::{Channel, Method};
use interop::block_on;
use interop::cluster::{Cluster, ask, eventually};
use interop::member::Member;
use interop::programs::subject;
use prost::Message;
use proto::{etcdserverpb as pb, v3electionpb, v3lockpb};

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
