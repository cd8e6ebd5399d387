//! The changes that etcd commits at once are answered only when `--force-new-cluster` would keep them.

use anyhow::ensure;
use interop::cluster::{ask, eventually};
use interop::member::Member;
use interop::programs::subject;
use interop::scripts::get;
use proto::etcdserverpb as pb;

use super::slow_disk::{STALLED, resume, stall, start, write};

fn grant(member: &Member, id: i64, ttl: i64) -> anyhow::Result<()> {
    ask(member, "/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { id, ttl })
}

fn delete_user(member: &Member) -> anyhow::Result<()> {
    ask(member, "/etcdserverpb.Auth/UserDelete", &pb::AuthUserDeleteRequest { name: "former".into() })
}

fn revoke(member: &Member) -> anyhow::Result<()> {
    ask(member, "/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 7 })
}

fn compact(member: &Member) -> anyhow::Result<()> {
    ask(member, "/etcdserverpb.KV/Compact", &pb::CompactionRequest { revision: 3, physical: false })
}

/// Returns whether all users, all leases and revision 2 are gone.
fn has_all_changes(member: &Member) -> anyhow::Result<bool> {
    let users: pb::AuthUserListResponse = ask(member, "/etcdserverpb.Auth/UserList", &())?;
    let leases: pb::LeaseLeasesResponse = ask(member, "/etcdserverpb.Lease/LeaseLeases", &())?;
    let old = ask::<()>(member, "/etcdserverpb.KV/Range", &pb::RangeRequest { revision: 2, ..get("before") });

    let is_compacted = old.is_err_and(|error| error.to_string().contains("compacted"));
    Ok(users.users.is_empty() && leases.leases.is_empty() && is_compacted)
}

#[test]
fn a_deleted_user_stays_deleted_in_a_forced_cluster_and_only_its_response_waits() -> anyhow::Result<()> {
    let mut cluster = start(&[&subject(); 3], &["--election-timeout=3000"])?;
    let member = &cluster.members[STALLED];
    let user = pb::AuthUserAddRequest {
        name: "former".into(),
        options: Some(proto::authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    ask::<()>(member, "/etcdserverpb.Auth/UserAdd", &user)?;
    grant(member, 7, 600)?;
    stall(&cluster, 1)?;

    std::thread::scope(|scope| {
        let changes = [delete_user, revoke, compact].map(|change| scope.spawn(move || change(member)));
        eventually("the changes are applied", || has_all_changes(member))?;
        write(member, "during", "the stall")?;
        ensure!(changes.iter().all(|change| !change.is_finished()), "a response did not wait for the WAL");

        resume(&cluster)?;
        changes.into_iter().try_for_each(|change| change.join().expect("the thread does not panic"))
    })?;

    cluster.members.iter_mut().try_for_each(Member::kill)?;
    let member = &mut cluster.members[STALLED];
    member.add_args(&["--force-new-cluster"]);
    member.run()?;
    ensure!(has_all_changes(member)?);
    Ok(())
}

#[test]
fn during_a_stall_leases_expire_and_a_revocation_times_out() -> anyhow::Result<()> {
    let cluster = start(&[&subject(); 3], &[])?;
    let member = &cluster.members[STALLED];
    stall(&cluster, 1)?;

    std::thread::scope(|scope| {
        let revocation = scope.spawn(|| revoke(member));
        eventually("a lease is granted", || Ok(grant(member, 0, 1).is_ok()))?;
        eventually("the lease expires", || {
            let listed = ask::<pb::LeaseLeasesResponse>(member, "/etcdserverpb.Lease/LeaseLeases", &());
            Ok(listed.is_ok_and(|listed| listed.leases.is_empty()))
        })?;

        let result = revocation.join().expect("the thread does not panic");
        ensure!(
            result.as_ref().is_err_and(|error| error.to_string().contains("request timed out")),
            "{result:?}"
        );
        Ok(())
    })
}
