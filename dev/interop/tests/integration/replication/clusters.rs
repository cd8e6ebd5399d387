//! Tests multi-process clusters of retcd, alone and mixed with upstream etcd.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Context, ensure};
use bench::process::Cores;
use bench::wire::{Channel, Method};
use interop::block_on;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ctl, eventually, status};
use interop::member::Member;
use interop::programs::{catch_up_flag, etcd_version, oracle, subject};
use interop::writers::{kill_under_load, read_all};
use proto::etcdserverpb::{MemberRemoveRequest, MemberRemoveResponse};

#[test]
fn three_members_serve_anywhere_and_lose_nothing_with_their_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &[])?;
    cluster.put_and_get_anywhere("first")?;
    let lease = ctl(&cluster.members[2]).run(&["lease", "grant", "600"])?.success()?;
    let lease = lease.split(' ').nth(1).context("a grant names its lease")?.to_owned();
    for member in &cluster.members {
        ctl(member).run(&["lease", "keep-alive", "--once", &lease])?.success()?;
        let times = ctl(member).run(&["lease", "timetolive", &lease])?.success()?;
        ensure!(times.contains("granted with TTL(600s)"), "{times}");
    }
    let leader = cluster.leader()?;
    let ledgers = kill_under_load(&mut cluster, leader)?;
    let survivor = (leader + 1) % 3;
    eventually("the others go on", || {
        Ok(ctl(&cluster.members[survivor]).run(&["put", "after", "the kill"])?.code == 0)
    })?;
    let (kvs, _) = block_on(read_all(&cluster.members[survivor].authority()))?;
    ledgers.iter().try_for_each(|ledger| ledger.check(&kvs))?;
    cluster.members[leader].run()?;
    cluster.put_and_get_anywhere("second")?;
    cluster.settle()?;
    // Simulate a power failure of all members.
    cluster.members.iter_mut().try_for_each(Member::kill)?;
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
    let (kvs, _) = block_on(read_all(&cluster.members[survivor].authority()))?;
    ledgers.iter().try_for_each(|ledger| ledger.check(&kvs))?;
    cluster.put_and_get_anywhere("third")
}

/// Regression test: the response to a membership change was sent before the Raft thread knew that the change was
/// applied. The leader then silently dropped an immediately following change as "pending". This happened only on a busy
/// CPU core.
#[test]
fn a_change_of_members_follows_the_one_before_at_once() -> anyhow::Result<()> {
    // Processes that are started from here on inherit this CPU affinity.
    Cores(vec![0]).pin_this_thread()?;
    let member = Member::start(&subject(), &[])?;
    let over = Arc::new(AtomicBool::new(false));
    for _ in 0..3 {
        let over = over.clone();
        std::thread::spawn(move || while !over.load(Relaxed) {});
    }
    let authority = member.authority();
    let outcome = block_on(async {
        let channel = Channel::connect(&authority).await?;
        let remove = Method::new(&authority, "/etcdserverpb.Cluster/MemberRemove")?;
        for round in 0..100 {
            let answer = channel.call::<MemberRemoveResponse>(&remove, &MemberRemoveRequest { id: 5 }).await;
            let refusal = answer.err().map(|status| status.message);
            ensure!(refusal.as_deref() == Some("etcdserver: member not found"), "{round}: {refusal:?}");
        }
        Ok(())
    });
    over.store(true, Relaxed);
    outcome
}

#[test]
fn a_learner_joins_is_promoted_leads_and_is_removed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject()], &[])?;
    ctl(&cluster.members[0]).run(&["put", "before", "the others"])?.success()?;
    let learner = cluster.join(&subject(), &["--learner"], &[])?;
    let first = ctl(&cluster.members[0]);
    eventually("the learner holds the data", || {
        let read = ctl(&cluster.members[learner]).run(&["get", "before", "--consistency=s"])?;
        Ok(read.stdout.contains("the others"))
    })?;
    let refused = ctl(&cluster.members[learner]).run(&["put", "a", "b"])?;
    ensure!(refused.messages().contains("rpc not supported for learner"), "{}", refused.messages());
    let id = format!("{:x}", status(&cluster.members[learner])?.header.context("a header")?.member_id);
    first.change_membership(&["promote", &id])?;
    cluster.members[learner].wait_serving()?;
    cluster.put_and_get_anywhere("two")?;
    cluster.move_leader(learner)?;
    cluster.put_and_get_anywhere("led by the newcomer")?;
    // A removed leader transfers leadership, logs its removal, and exits with status 0.
    first.change_membership(&["remove", &id])?;
    let ended = cluster.members[learner].wait_end(WAIT_TIMEOUT)?;
    ensure!(ended.success(), "a member that was removed ended with {ended}");
    eventually("the other goes on", || Ok(first.run(&["put", "alone", "again"])?.code == 0))
}

#[test]
fn a_member_that_was_away_gets_a_snapshot() -> anyhow::Result<()> {
    let args = ["--snapshot-count", "50", catch_up_flag(etcd_version()), "10"];
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &args)?;
    away_and_back(&mut cluster, 0)?;
    let leader = cluster.leader()?;
    away_and_back(&mut cluster, leader)
}

fn away_and_back(cluster: &mut Cluster, away: usize) -> anyhow::Result<()> {
    cluster.members[away].stop()?;
    let writer = ctl(&cluster.members[(away + 1) % cluster.members.len()]);
    for number in 0..150 {
        writer.run(&["put", &format!("away/{number}"), &"x".repeat(100)])?.success()?;
    }
    cluster.members[away].run()?;
    cluster.settle()?;
    let log = std::fs::read_to_string(cluster.members[away].log_file())?;
    ensure!(log.contains("applied snapshot"), "the log was enough: nothing was tested");
    Ok(())
}

#[test]
fn retcd_and_etcd_form_a_cluster() -> anyhow::Result<()> {
    let args = ["--snapshot-count", "50", catch_up_flag(etcd_version()), "10"];
    let mut cluster = Cluster::start(&[&oracle(), &oracle(), &subject()], &args)?;
    cluster.put_and_get_anywhere("mixed")?;
    cluster.settle()?;
    // An upstream leader sends a snapshot to retcd, and then a retcd leader sends one to upstream etcd.
    cluster.move_leader(0)?;
    away_and_back(&mut cluster, 2)?;
    cluster.move_leader(2)?;
    cluster.put_and_get_anywhere("led by ours")?;
    away_and_back(&mut cluster, 1)?;
    cluster.put_and_get_anywhere("after the snapshots")?;
    cluster.settle()
}
