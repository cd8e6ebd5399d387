//! Tests `--force-new-cluster`, also on data directories that move between retcd and upstream etcd.

use anyhow::ensure;
use interop::cluster::{Cluster, ctl, entry, eventually, write_key};
use interop::member::Member;
use interop::programs::{Program, oracle, subject};

use crate::support::wait_for_log;

fn members_of(member: &Member) -> anyhow::Result<usize> {
    Ok(ctl(member).run(&["member", "list"])?.success()?.lines().count())
}

fn holds(member: &Member, key: &str) -> anyhow::Result<bool> {
    Ok(!ctl(member).run(&["get", "--print-value-only", key])?.success()?.trim().is_empty())
}

/// Kills a three-member cluster of `before`, and recovers it by starting one member as `after` with
/// `--force-new-cluster`.
fn from_to(before: &Program, after: &Program) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[before, before, before], &["--snapshot-count", "50"])?;
    for number in 0..120 {
        write_key(&cluster.members[number % 3], format!("key/{number}"), "value")?;
    }
    cluster.settle()?;
    cluster.members.iter_mut().try_for_each(Member::kill)?;
    let survivor = &mut cluster.members[1];
    survivor.use_program(after);
    survivor.add_args(&["--force-new-cluster"]);
    survivor.run()?;
    wait_for_log(survivor, "forcing restart member")?;
    eventually("the others are gone", || Ok(members_of(survivor)? == 1))?;
    // The commit of the very last entry may not be on disk, in which case etcd drops that entry.
    ensure!(holds(survivor, "key/118")?);
    ctl(survivor).run(&["put", "alone", "now"])?.success()?;
    survivor.kill()?;
    survivor.use_program(before);
    survivor.add_args(&["--force-new-cluster=false"]);
    survivor.run()?;
    ensure!(members_of(survivor)? == 1 && holds(survivor, "alone")? && holds(survivor, "key/0")?);
    Ok(())
}

#[test]
fn retcd_on_what_etcd_left_and_back() -> anyhow::Result<()> {
    from_to(&oracle(), &subject())
}

#[test]
fn etcd_on_what_retcd_left_and_back() -> anyhow::Result<()> {
    from_to(&subject(), &oracle())
}

#[test]
fn the_tail_of_the_wal_is_kept_and_others_can_join() -> anyhow::Result<()> {
    // A long election timeout lets the put below reach the leader before it steps down.
    let patient = ["--election-timeout=5000"];
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &patient)?;
    cluster.put_and_get_anywhere("before")?;
    let leader = cluster.leader()?;
    for number in (0..3).filter(|number| *number != leader) {
        cluster.members[number].kill()?;
    }
    // The leader appends this write to its Raft log before it notices that it has lost quorum.
    let alone = ctl(&cluster.members[leader]);
    let unanswered = alone.run(&["--command-timeout=3s", "put", "tail", "never committed"])?;
    ensure!(unanswered.code != 0, "a put without a quorum was acknowledged");
    cluster.members[leader].kill()?;
    let survivor = &mut cluster.members[leader];
    survivor.add_args(&["--force-new-cluster"]);
    survivor.run()?;
    ensure!(holds(survivor, "tail")? && holds(survivor, "before/0")?);
    survivor.stop()?;
    survivor.add_args(&["--force-new-cluster=false"]);
    survivor.run()?;
    // The result is a normal cluster that can add members. `Cluster::join` would include the old members, so the
    // new one is set up by hand.
    let mut newcomer = Member::prepare(&subject(), &[], &cluster.place(7))?;
    let first = ctl(&cluster.members[leader]);
    let url = format!("--peer-urls=http://{}", newcomer.peer_authority());
    first.change_membership(&["add", "n7", &url])?;
    let both = format!("{},{}", entry(leader, &cluster.members[leader]), entry(7, &newcomer));
    newcomer.add_args(&["--name", "n7", "--initial-cluster", &both, "--initial-cluster-state", "existing"]);
    newcomer.run()?;
    ensure!(holds(&newcomer, "before/0")? && members_of(&newcomer)? == 2);
    Ok(())
}
