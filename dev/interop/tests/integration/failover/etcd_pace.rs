//! Clients of a retcd member must not outrun the etcd members.

use std::time::Duration;

use bench::sync_delay::SyncDelay;
use interop::cluster::{Cluster, ask, eventually, status};
use interop::member::Member;
use interop::programs::{subject_as, upstream};
use proto::etcdserverpb as pb;
use serde_json::json;

/// Revokes leases through `retcd` from several clients, and returns how many entries `etcd` has left to apply afterwards.
fn lag_after_revocations(retcd: &Member, etcd: &Member) -> anyhow::Result<u64> {
    let grant_and_revoke = || {
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 600 };
        let id = ask::<pb::LeaseGrantResponse>(retcd, "/etcdserverpb.Lease/LeaseGrant", &grant)?.id;
        ask::<pb::LeaseRevokeResponse>(
            retcd,
            "/etcdserverpb.Lease/LeaseRevoke",
            &pb::LeaseRevokeRequest { id },
        )
        .map(drop)
    };
    std::thread::scope(|scope| {
        let clients = [(); 8].map(|()| scope.spawn(|| (0..5).try_for_each(|_| grant_and_revoke())));
        clients.into_iter().try_for_each(|client| client.join().expect("the thread does not panic"))
    })?;

    Ok(status(retcd)?.raft_applied_index.saturating_sub(status(etcd)?.raft_applied_index))
}

/// Lets `count` leases expire together, and returns how many entries `etcd` has left to apply afterwards.
fn lag_after_expiry(retcd: &Member, etcd: &Member, count: usize) -> anyhow::Result<u64> {
    interop::block_on(async {
        let client = client::Client::connect(client::Options::new([retcd.client_url()])).await?;
        futures_util::future::try_join_all((0..count).map(|_| client.grant(1))).await
    })?;

    eventually("the leases expire", || {
        let listed: pb::LeaseLeasesResponse =
            ask(retcd, "/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {})?;
        Ok(listed.leases.is_empty())
    })?;
    Ok(status(retcd)?.raft_applied_index.saturating_sub(status(etcd)?.raft_applied_index))
}

fn control_disk(member: &mut Member) -> anyhow::Result<SyncDelay> {
    member.kill()?;
    let ((), disk) = SyncDelay::control(|| member.spawn())?;
    member.wait_serving()?;
    Ok(disk)
}

#[test]
fn revocations_do_not_outrun_an_etcd_member_that_the_cluster_needs() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject_as("3.7"), &upstream("3.7")], &["--election-timeout=3000"])?;
    let own_disk = control_disk(&mut cluster.members[0])?;
    let disk = control_disk(&mut cluster.members[1])?;

    let [retcd, etcd] = &cluster.members[..] else { unreachable!() };
    disk.slow_down(Duration::from_millis(30));

    for leader in [1, 0] {
        eventually("leadership is transferred", || {
            Ok(cluster.request_transfer(leader).is_ok() && cluster.leader()? == leader)
        })?;

        // The window holds four revocations. Their grants may be unapplied too.
        let lag = lag_after_revocations(retcd, etcd)?;
        anyhow::ensure!(lag <= 16, "etcd is {lag} entries behind");
    }

    // The disk of the leader's database sets the pace of expiry, and that of its WAL does not.
    own_disk.slow_down_only("/db", Duration::from_millis(80));
    let lag = lag_after_expiry(retcd, etcd, 80)?;
    anyhow::ensure!(lag <= 40, "expiry has put etcd {lag} entries behind");

    own_disk.slow_down_only(".wal", Duration::from_millis(80));
    let lag = lag_after_expiry(retcd, etcd, 300)?;
    anyhow::ensure!(lag > 40, "expiry has waited, and etcd is only {lag} entries behind");
    Ok(())
}

#[test]
fn batch_writers_do_not_outrun_an_etcd_leader() -> anyhow::Result<()> {
    let flags = ["--election-timeout=3000", "--backend-batch-limit=500"];
    let mut cluster = Cluster::start(&[&subject_as("3.7"), &upstream("3.7")], &flags)?;
    let disk = control_disk(&mut cluster.members[1])?;
    eventually("etcd leads", || Ok(cluster.request_transfer(1).is_ok() && cluster.leader()? == 1))?;

    let [retcd, etcd] = &cluster.members[..] else { unreachable!() };
    disk.slow_down_only("/db", Duration::from_millis(50));

    let key = |batch: usize, number: usize| format!("{batch:03}/{number:02}");
    let put = |batch| {
        let request = |number| pb::PutRequest { key: key(batch, number).into(), ..Default::default() };
        let operation =
            |number| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(request(number))) };
        let transaction = pb::TxnRequest { success: (0..100).map(operation).collect(), ..Default::default() };
        ask::<pb::TxnResponse>(retcd, "/etcdserverpb.KV/Txn", &transaction).map(drop)
    };
    let delete = |batch| {
        let request = pb::DeleteRangeRequest {
            key: key(batch, 0).into(),
            range_end: key(batch + 1, 0).into(),
            prev_kv: false,
        };
        ask::<pb::DeleteRangeResponse>(retcd, "/etcdserverpb.KV/DeleteRange", &request).map(drop)
    };
    let put_as_json = |_| {
        // Four digits are valid Base64.
        let operations: Vec<_> =
            (0..100).map(|number| json!({"request_put": {"key": format!("{number:04}")}})).collect();
        let body = json!({"success": operations}).to_string();
        let response = interop::http::request(&retcd.authority(), "POST", "/v3/kv/txn", &[], &body)?;
        anyhow::ensure!(response.status == 200, "the transaction failed with status {}", response.status);
        Ok(())
    };

    type Write<'a> = &'a (dyn Fn(usize) -> anyhow::Result<()> + Sync);
    let writes: [(&str, Write<'_>); 3] = [("puts", &put), ("deletions", &delete), ("JSON", &put_as_json)];
    for (kind, write) in writes {
        std::thread::scope(|scope| {
            let clients =
                [0, 80, 160, 240].map(|first| scope.spawn(move || (first..first + 80).try_for_each(write)));
            clients.into_iter().try_for_each(|client| client.join().expect("the thread does not panic"))
        })?;

        // A hundred of these requests may be answered before any response waits.
        let lag = status(retcd)?.raft_applied_index.saturating_sub(status(etcd)?.raft_applied_index);
        anyhow::ensure!(lag <= 130, "after the {kind}, etcd is {lag} entries behind");
    }
    Ok(())
}
