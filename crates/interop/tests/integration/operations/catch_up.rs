//! A learner catches up with one snapshot, although more is written during the transfer than the leader keeps in memory.

use anyhow::ensure;
use bench::heavy;
use interop::cluster::{Cluster, ask, ctl, entry, eventually, status};
use interop::member::Member;
use interop::programs::{Program, subject, yardstick};
use interop::proxy::{Link, Net};
use proto::etcdserverpb::PutResponse;

use super::memory_limit::metric;
use super::said;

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
    eventually("the transfer runs", || Ok(metric(leader, "retcd_catch_up_snapshot_remaining_bytes")? > 0))?;

    write_megabytes(leader, 80)?;
    eventually("entries are evicted", || Ok(metric(leader, "retcd_catch_up_wal_bytes")? > 40_000_000))?;

    net.heal();
    let index = status(leader)?.raft_index;
    eventually("the learner has caught up", || {
        Ok(status(&learner).is_ok_and(|status| status.raft_applied_index >= index))
    })?;
    eventually("the WAL is released", || Ok(metric(leader, "retcd_catch_up_wal_bytes")? == 0))?;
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
    catches_up_with_one_snapshot(&yardstick())
}
