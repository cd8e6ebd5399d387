//! Clients of a retcd member must not outrun the etcd members.

use std::time::Duration;

use bench::sync_delay::SyncDelay;
use interop::cluster::{Cluster, ask, eventually};
use interop::member::Member;
use interop::programs::{subject_as, upstream};
use proto::etcdserverpb as pb;

/// Grants and revokes a lease through `retcd`, and returns whether `etcd` has applied that by the time of the response.
fn is_revoked_on_both(retcd: &Member, etcd: &Member) -> anyhow::Result<bool> {
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 600 };
    let id = ask::<pb::LeaseGrantResponse>(retcd, "/etcdserverpb.Lease/LeaseGrant", &grant)?.id;
    ask::<pb::LeaseRevokeResponse>(retcd, "/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id })?;

    let applied = |member| interop::cluster::status(member).map(|status| status.raft_applied_index);
    Ok(applied(etcd)? >= applied(retcd)?)
}

#[test]
fn a_revocation_is_answered_once_an_etcd_member_has_applied_it() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject_as("3.7"), &upstream("3.7")], &["--election-timeout=3000"])?;
    let etcd = &mut cluster.members[1];
    etcd.kill()?;
    let ((), disk) = SyncDelay::control(|| etcd.spawn())?;
    etcd.wait_serving()?;

    let [retcd, etcd] = &cluster.members[..] else { unreachable!() };
    disk.slow_down(Duration::from_millis(50));

    for leader in [1, 0] {
        eventually("leadership is transferred", || {
            Ok(cluster.request_transfer(leader).is_ok() && cluster.leader()? == leader)
        })?;
        // The first revocations only make the member look for etcd members.
        eventually("five revocations in a row wait", || {
            (0..5).try_fold(true, |all, _| Ok(all && is_revoked_on_both(retcd, etcd)?))
        })?;
    }
    Ok(())
}
