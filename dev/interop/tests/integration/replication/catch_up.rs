//! Members catch up through snapshots. A learner needs only one, although more is written during the transfer than the leader
//! keeps in memory.

use anyhow::ensure;
use bench::heavy;
use interop::cluster::{Cluster, ask, ctl, entry, eventually, hash, status, write_key};
use interop::member::Member;
use interop::programs::{Program, catch_up_flag, oracle, subject, subject_as, upstream};
use interop::proxy::{Link, Net};
use proto::etcdserverpb::PutResponse;

use crate::support::said;

/// With this limit, the leader keeps at most 32 MiB of its Raft log in memory.
const LEADER_FLAGS: [&str; 3] =
    ["--memory-limit=128MiB", "--snapshot-catchup-entries=5", "--election-timeout=10000"];

fn write_megabytes(member: &Member, count: usize) -> anyhow::Result<()> {
    for number in 0..count {
        ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &heavy::put(format!("key/{number}"), 1_000_000))?;
    }
    Ok(())
}

fn catches_up_with_one_snapshot(program: &Program) -> anyhow::Result<()> {
    let net = Net::start(1)?;
    let mut cluster = Cluster::start_behind(&net, &[&subject()], &LEADER_FLAGS)?;
    let leader = &cluster.members[0];
    write_megabytes(leader, 20)?;

    // At this rate, the snapshot does not end before the link is restored.
    net.set(0, 1, Link { bytes_per_second: 100_000, ..Link::GOOD });
    let mut learner =
        Member::prepare(program, &["--name=n1", "--initial-cluster-state=existing"], &cluster.place(1))?;
    learner.go_behind(&net, 1)?;
    let url = format!("--peer-urls=http://{}", learner.peer_authority());
    ctl(leader).run(&["member", "add", "n1", "--learner", &url])?.success()?;
    learner.add_args(&["--initial-cluster", &format!("{},{}", cluster.initial(), entry(1, &learner))]);
    learner.spawn()?;
    eventually("the transfer runs", || Ok(leader.metric("retcd_catch_up_snapshot_remaining_bytes")? > 0.0))?;

    write_megabytes(leader, 80)?;
    eventually("entries are evicted", || Ok(leader.metric("retcd_catch_up_wal_bytes")? > 40_000_000.0))?;

    net.heal();
    let index = status(leader)?.raft_index;
    eventually("the learner has caught up", || {
        Ok(status(&learner).is_ok_and(|status| status.raft_applied_index >= index))
    })?;
    eventually("the WAL is released", || Ok(leader.metric("retcd_catch_up_wal_bytes")? == 0.0))?;
    ensure!(said(leader, "sending database snapshot").len() == 1, "{}", leader.log_tail());

    // Only a voter computes a hash.
    let id = format!("{:x}", status(&learner)?.header.unwrap_or_default().member_id);
    ctl(leader).change_membership(&["promote", &id])?;
    cluster.members.push(learner);
    cluster.settle()
}

#[test]
fn a_retcd_learner_catches_up_from_the_wal() -> anyhow::Result<()> {
    catches_up_with_one_snapshot(&subject())
}

#[test]
fn an_etcd_learner_catches_up_from_the_wal() -> anyhow::Result<()> {
    catches_up_with_one_snapshot(&oracle())
}

/// Returns two etcd members and a retcd member, all stopped. The third needs a snapshot, and `last_entry` has written the
/// last entry through the first.
///
/// etcd does not flush a commit index that no entry follows. After a kill, its database is therefore ahead of the index that
/// it puts into a snapshot, until a quorum commits another entry.
fn killed_after(
    net: &Net,
    version: &str,
    last_entry: impl FnOnce(&Member) -> anyhow::Result<()>,
) -> anyhow::Result<Cluster> {
    let (etcd, retcd) = (upstream(version), subject_as(version));
    let flags = ["--snapshot-count=40", catch_up_flag(version), "1", "--strict-reconfig-check=false"];
    let mut cluster = Cluster::start_behind(net, &[&etcd, &etcd, &retcd], &flags)?;
    cluster.move_leader(0)?;
    let [leader, other, lagging] = &mut cluster.members[..] else { unreachable!() };

    lagging.kill()?;
    (0..50).try_for_each(|number| write_eventually(leader, &format!("key{number}")))?;
    last_entry(leader)?;
    crate::corruption::repair::commit(leader)?;

    leader.kill()?;
    other.kill()?;
    Ok(cluster)
}

fn write_eventually(member: &Member, key: &str) -> anyhow::Result<()> {
    eventually("a write succeeds", || Ok(write_key(member, key, "value").is_ok()))
}

/// Checks that `member` completes the quorum of `leader`, has the same data, and has needed no repair.
fn completes_the_quorum(leader: &Member, member: &mut Member) -> anyhow::Result<()> {
    member.wait_serving()?;
    write_eventually(member, "last")?;
    eventually("the data are equal", || Ok(hash(leader)? == hash(member)?))?;

    ensure!(member.data_dir().join("member/snap/ahead-of-wal").exists(), "the database was not ahead");
    ensure!(!member.data_dir().join("member/repairs").exists(), "{}", member.log_tail());
    member.check_alive()
}

#[test]
fn a_member_completes_the_quorum_of_a_killed_etcd_leader_through_a_snapshot() -> anyhow::Result<()> {
    for version in ["3.5", "3.7"] {
        let net = Net::start(1)?;
        let mut cluster = killed_after(&net, version, |leader| {
            let add = ["member", "add", "absent", "--learner", "--peer-urls=http://127.0.0.1:1"];
            ctl(leader).run(&add)?.success().map(drop)
        })?;
        let [leader, _, lagging] = &mut cluster.members[..] else { unreachable!() };

        leader.spawn()?;
        lagging.spawn()?;
        completes_the_quorum(leader, lagging)?;

        let list = |member: &Member| ctl(member).run(&["member", "list"])?.success();
        ensure!(list(lagging)? == list(leader)?, "beside etcd {version}");
    }
    Ok(())
}

#[test]
fn a_member_that_is_killed_before_it_has_the_entries_of_its_database_still_completes_the_quorum()
-> anyhow::Result<()> {
    let net = Net::start(1)?;
    let mut cluster = killed_after(&net, "3.7", |leader| write_megabytes(leader, 1))?;
    let [leader, _, lagging] = &mut cluster.members[..] else { unreachable!() };

    // At this rate, the last entry arrives three seconds after the database.
    net.set(0, 2, Link { bytes_per_second: 330_000, ..Link::GOOD });
    leader.spawn()?;
    lagging.spawn()?;
    eventually("the database is installed", || Ok(!said(lagging, "applied snapshot").is_empty()))?;
    lagging.kill()?;

    net.heal();
    lagging.spawn()?;
    completes_the_quorum(leader, lagging)
}
