//! Tests members with a memory limit. The limit is given as a setting, so the tests need no cgroup.

use anyhow::{Context, ensure};
use bench::heavy::{self, Heavy};
use bench::process;
use interop::block_on;
use interop::cluster::{Cluster, ask, eventually, hash, status};
use interop::member::Member;
use interop::programs::subject;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, MemberAddRequest, PutRequest, PutResponse, RequestOp, TxnRequest, TxnResponse,
};

use crate::support::said;

const MIB: u64 = 1 << 20;
const PUT: &str = "/etcdserverpb.KV/Put";
/// Keeps the leader, and the requests, from timing out on a loaded machine.
const LONG_TIMEOUT: &str = "--election-timeout=5000";

fn anonymous_bytes(member: &Member) -> anyhow::Result<u64> {
    Ok(process::memory(member.pid().context("the member runs")?)?.anon_bytes)
}

#[test]
fn a_wrong_limit_is_reported_and_the_member_serves() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = Member::prepare(&subject(), &["--memory-limit=plenty", LONG_TIMEOUT], dir.path())?;
    member.set_variables(&[("GOMEMLIMIT", "1KiB")]);
    member.run()?;
    ensure!(said(&member, "ignored an invalid memory limit")[0]["setting"] == "--memory-limit");
    ensure!(said(&member, "sizing buffers for the memory limit")[0]["source"] == "GOMEMLIMIT");
    ensure!(member.metric("retcd_memory_limit_bytes")? == (64 * MIB) as f64);
    for kind in [Heavy::Put, Heavy::JsonPut] {
        block_on(kind.run(&member.authority(), 8, |done| done < 1))?;
    }
    ensure!(member.metric("retcd_memory_refused_requests_total")? == 0.0);
    Ok(())
}

#[test]
fn the_member_warns_about_a_large_index() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--memory-limit=64MiB", LONG_TIMEOUT])?;
    for batch in 0..36 {
        let put = |number| heavy::put(format!("{batch}/{number}/{}", "k".repeat(10_000)), 0);
        let success =
            (0..100).map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) }).collect();
        ask::<TxnResponse>(&member, "/etcdserverpb.KV/Txn", &TxnRequest { success, ..Default::default() })?;
    }
    eventually("the warning is logged", || {
        Ok(std::fs::read_to_string(member.log_file())?.contains("the key index takes more than half"))
    })?;
    ensure!(member.metric("retcd_memory_index_bytes")? > (32 * MIB) as f64);
    Ok(())
}

/// Each request has less than 1 MB, and would take 60 MB or more once it is decoded.
#[test]
fn transactions_with_very_many_operations_are_refused_before_they_are_decoded() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--memory-limit=64MiB", LONG_TIMEOUT])?;
    let repeated = |txn: TxnRequest, count| {
        let operation = RequestOp { request: Some(Request::RequestTxn(txn)) };
        TxnRequest { failure: vec![operation; count], ..Default::default() }
    };
    let compares = TxnRequest { compare: vec![Default::default(); 480_000], ..Default::default() };
    let within_max_txn_ops = [40, 40, 40, 3].into_iter().fold(TxnRequest::default(), repeated);

    for (txn, reason) in
        [(repeated(compares, 1), "too many operations"), (within_max_txn_ops, "request is too large")]
    {
        let outcome = ask::<TxnResponse>(&member, "/etcdserverpb.KV/Txn", &txn);
        ensure!(outcome.is_err_and(|error| error.to_string().contains(reason)), "{reason}");
    }
    let used = anonymous_bytes(&member)?;
    ensure!(used < 40 * MIB, "the member uses {used} bytes");
    Ok(())
}

#[test]
fn small_requests_that_touch_more_data_than_the_limit_do_not_load_them() -> anyhow::Result<()> {
    const TXN: &str = "/etcdserverpb.KV/Txn";

    let member = Member::start(&subject(), &["--memory-limit=64MiB", LONG_TIMEOUT])?;
    let keys: Vec<_> = (0..80).map(|number| format!("key{number}")).collect();
    for key in &keys {
        ask::<PutResponse>(&member, PUT, &heavy::put(key.clone(), 1_000_000))?;
    }

    let keep_value = |key: &String| {
        let put = PutRequest { key: key.clone().into(), ignore_value: true, ..Default::default() };
        RequestOp { request: Some(put.into()) }
    };
    let rewrite = TxnRequest { failure: keys.iter().map(keep_value).collect(), ..Default::default() };
    let outcome = ask::<TxnResponse>(&member, TXN, &rewrite);
    ensure!(outcome.is_err_and(|error| error.to_string().contains("request is too large")));

    let urls = MemberAddRequest { peer_ur_ls: vec![String::new(); 700_000], is_learner: true };
    let outcome = ask::<()>(&member, "/etcdserverpb.Cluster/MemberAdd", &urls);
    ensure!(outcome.is_err_and(|error| error.to_string().contains("request is too large")));

    for target in [CompareTarget::Mod, CompareTarget::Value] {
        let compare = Compare {
            key: "key".into(),
            range_end: "kez".into(),
            target: target.into(),
            result: CompareResult::Greater.into(),
            target_union: None,
        };
        let txn = TxnRequest { compare: vec![compare], ..Default::default() };
        ensure!(ask::<TxnResponse>(&member, TXN, &txn)?.succeeded);
    }

    // Freed memory is returned only in the background, so this is close to the peak.
    let used = anonymous_bytes(&member)?;
    ensure!(used < 80 * MIB, "the member uses {used} bytes");
    Ok(())
}

/// The WAL holds more than the limit, and was written without one.
#[test]
fn a_restart_does_not_load_the_whole_wal() -> anyhow::Result<()> {
    let mut member = Member::start(&subject(), &["--memory-limit=off", LONG_TIMEOUT])?;
    ensure!(member.metric("retcd_memory_limit_bytes")? == 0.0);
    block_on(Heavy::Put.run(&member.authority(), 4, |done| done < 20))?;
    let before = hash(&member)?;
    member.stop()?;
    member.add_args(&["--memory-limit=64MiB"]);
    member.run()?;
    // Freed memory is returned only in the background, so this is close to the peak of the startup.
    let used = anonymous_bytes(&member)?;
    ensure!(used < 64 * MIB, "the member uses {used} bytes");
    ensure!(hash(&member)? == before);
    Ok(())
}

/// One member misses more than the leader keeps in memory, and the others restart with a trimmed Raft log.
#[test]
fn members_with_the_lowest_limit_agree_after_bursts_and_restarts() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(); 3], &["--memory-limit=64MiB", "--election-timeout=2000"])?;
    let leader = cluster.leader()?;
    let (follower, absent) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.members[absent].kill()?;
    let revision = |member: &Member| anyhow::Ok(status(member)?.header.context("no header")?.revision);
    // A burst may fail on a loaded machine, because its requests time out.
    eventually("24 MB are written", || {
        let _ = block_on(Heavy::Put.run(&cluster.members[follower].authority(), 12, |done| done < 1));
        Ok(revision(&cluster.members[follower])? > 24)
    })?;
    for number in [leader, follower] {
        cluster.members[number].kill()?;
    }
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
    eventually("the absent member writes", || {
        Ok(ask::<PutResponse>(&cluster.members[absent], PUT, &heavy::put("last".to_owned(), 100_000)).is_ok())
    })?;
    cluster.settle()?;
    let hashes = cluster.members.iter().map(hash).collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(hashes[0].0 > 25 && hashes.iter().all(|one| *one == hashes[0]), "{hashes:?}");
    Ok(())
}
