//! The changes that etcd commits at once are answered only when the member's own files hold them.

use std::sync::Arc;

use anyhow::ensure;
use backend::Backend;
use env::real::RealDisk;
use interop::cluster::{ask, eventually, status};
use interop::member::Member;
use interop::programs::subject;
use interop::scripts::get;
use proto::etcdserverpb as pb;

use super::slow_disk::{STALLED, resume, stall, start, write};

fn grant(member: &Member, id: i64, ttl: i64) -> anyhow::Result<()> {
    ask(member, "/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { id, ttl })
}

fn add_user(member: &Member) -> anyhow::Result<()> {
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    let user = pb::AuthUserAddRequest { name: "former".into(), options, ..Default::default() };
    ask(member, "/etcdserverpb.Auth/UserAdd", &user)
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

fn raise_and_disarm_alarm(member: &Member) -> anyhow::Result<()> {
    use pb::alarm_request::AlarmAction;

    [AlarmAction::Activate, AlarmAction::Deactivate].into_iter().try_for_each(|action| {
        let request =
            pb::AlarmRequest { action: action.into(), member_id: 1, alarm: pb::AlarmType::Nospace.into() };
        ask(member, "/etcdserverpb.Maintenance/Alarm", &request)
    })
}

/// Regression test: a member was killed after it had answered the deletion of a user. A restore from its
/// `member/snap/db` brought the user back.
#[test]
fn a_copy_of_the_database_holds_each_answered_change() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--backend-batch-interval=1h"])?;
    let copy = member.dir().join("copy.db");

    for (number, change) in [add_user, delete_user, raise_and_disarm_alarm, compact].into_iter().enumerate() {
        write(&member, "key", "value")?;
        let before = status(&member)?.raft_applied_index;
        change(&member)?;

        std::fs::copy(member.data_dir().join("member/snap/db"), &copy)?;
        let options = backend::Options { read_only: true, ..Default::default() };
        let stored = Backend::open(Arc::new(RealDisk), &copy, options)?.stored_consistent_position().index;
        ensure!(stored > before, "change {number} follows entry {before}, but the file ends at {stored}");
    }
    Ok(())
}

#[test]
fn a_deleted_user_stays_deleted_in_a_forced_cluster_and_only_its_response_waits() -> anyhow::Result<()> {
    let mut cluster = start(&[&subject(); 3], &["--election-timeout=3000"])?;
    let member = &cluster.members[STALLED];
    add_user(member)?;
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
