//! Moves data directories between retcd and upstream etcd, in both directions: after a clean stop or SIGKILL, and under
//! writes. Also restores each implementation's snapshots with the other.

use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::{cell::Cell, time::Duration};

use anyhow::{Context, ensure};
use interop::cluster::{WAIT_TIMEOUT, write_key};
use interop::ctl::Ctl;
use interop::facts::Facts;
use interop::member::Member;
use interop::programs::{
    Program, etcd_version, oracle, retcd_binary, subject, subject_as, upstream, upstream_binary,
};
use interop::utl::Utl;
use interop::writers::{Ledger, read_all};
use interop::{block_on, http};

const SWAPS: usize = 10;
/// The number of acknowledged writes between two swaps.
const WRITES_PER_SWAP: u64 = 300;

/// Writes every kind of data: history, tombstones, leases, transactions, large values and a compaction.
fn populate(member: &Member) -> anyhow::Result<()> {
    for number in 0..60 {
        write_key(member, format!("key/{:02}", number % 40), format!("value {number}"))?;
    }

    let ctl = ctl(member);
    ctl.run(&["del", "--prefix", "key/1"])?.success()?;
    ctl.run_with(&["txn"], &[], b"\nput txn/a 1\nput txn/b 2\ndel key/02\nput txn/c 3\n\n\n")?.success()?;
    ctl.run(&["put", "big", &"v".repeat(20_000)])?.success()?;
    ctl.run_with(&["put", "binary"], &[], &[0, 1, 255, 254, 10])?.success()?;
    let granted = ctl.run(&["lease", "grant", "7200"])?.success()?;
    let lease = granted.split(' ').nth(1).context("a grant names its lease")?;
    for key in ["leased/1", "leased/2", "leased/3"] {
        ctl.run(&["put", key, "x", "--lease", lease])?.success()?;
    }
    ctl.run(&["put", "leased/2", "detached"])?.success()?;
    ctl.run(&["compaction", "30", "--physical"])?.success()?;
    ctl.run(&["put", "after", "compaction"])?.success()?;
    ctl.run(&["del", "after"])?.success()?;
    Ok(())
}

fn ctl(member: &Member) -> Ctl {
    Ctl { program: upstream_binary(etcd_version(), "etcdctl"), endpoint: member.client_url() }
}

fn facts(member: &Member) -> anyhow::Result<Facts> {
    block_on(Facts::collect(&member.authority()))
}

/// Fills a data directory with one binary, and opens it with the other.
fn one_way(from: &Program, to: &Program, clean: bool) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("retcd-swap-").tempdir()?;
    let mut member = Member::prepare(from, &["--snapshot-count", "50"], dir.path())?;
    member.run()?;
    populate(&member)?;
    let before = facts(&member)?;
    match clean {
        true => drop(member.stop()?),
        false => member.kill()?,
    }
    check_with_tools(&member)?;
    member.use_program(to);
    member.run().context("the other program on the same directory")?;
    before.check_equal(&facts(&member)?)?;
    ctl(&member).run(&["put", "written", "after the swap"])?.success()?;
    Ok(())
}

/// Checks the files with the upstream tools.
fn check_with_tools(member: &Member) -> anyhow::Result<()> {
    let etcdutl = upstream_binary(etcd_version(), "etcdutl");
    let db = member.data_dir().join("member/snap/db");
    let ran = Command::new(etcdutl).args(["snapshot", "status"]).arg(&db).output()?;
    ensure!(ran.status.success(), "etcdutl snapshot status: {}", String::from_utf8_lossy(&ran.stderr));
    Ok(())
}

#[test]
fn etcd_to_retcd_stopped() -> anyhow::Result<()> {
    one_way(&oracle(), &subject(), true)
}

#[test]
fn etcd_to_retcd_killed() -> anyhow::Result<()> {
    one_way(&oracle(), &subject(), false)
}

#[test]
fn retcd_to_etcd_stopped() -> anyhow::Result<()> {
    one_way(&subject(), &oracle(), true)
}

#[test]
fn retcd_to_etcd_killed() -> anyhow::Result<()> {
    one_way(&subject(), &oracle(), false)
}

/// Swaps the binary ten times under writes, alternating SIGTERM and SIGKILL. No acknowledged write is lost.
#[test]
fn back_and_forth_under_writes() -> anyhow::Result<()> {
    let programs = [oracle(), subject()];
    let dir = tempfile::Builder::new().prefix("retcd-swaps-").tempdir()?;
    let mut member = Member::prepare(&programs[0], &["--snapshot-count", "200"], dir.path())?;
    member.run()?;
    let mut ledgers: Vec<_> = (0..8).map(|number| Ledger { number, ..Default::default() }).collect();
    for swap in 0..SWAPS {
        let clean = swap % 4 < 2;
        block_on(write_and_end(&mut member, &mut ledgers, clean)).with_context(|| format!("swap {swap}"))?;
        if !clean {
            // Restart with the same binary first, to see which data survived the kill.
            member.run()?;
            let before = facts(&member)?;
            member.kill()?;
            member.use_program(&programs[(swap + 1) % 2]);
            member.run().with_context(|| format!("start after swap {swap}"))?;
            before.check_equal(&facts(&member)?).with_context(|| format!("swap {swap}"))?;
        } else {
            member.use_program(&programs[(swap + 1) % 2]);
            member.run().with_context(|| format!("start after swap {swap}"))?;
        }
        let (kvs, revision) = block_on(read_all(&member.authority()))?;
        for ledger in &ledgers {
            ledger.check(&kvs).with_context(|| format!("after swap {swap}"))?;
            ensure!(
                revision >= ledger.revision,
                "revision {revision} is below an acknowledged {}",
                ledger.revision
            );
        }
    }
    Ok(())
}

async fn write_and_end(member: &mut Member, ledgers: &mut [Ledger], clean: bool) -> anyhow::Result<()> {
    let authority = member.authority();
    let acknowledged = Rc::new(Cell::new(0));
    let writers = ledgers.iter_mut().map(|ledger| ledger.write(&authority, acknowledged.clone()));
    let writing = futures_util::future::join_all(writers);
    let ending = async {
        while acknowledged.get() < WRITES_PER_SWAP {
            tokio::task::yield_now().await;
        }
        match clean {
            true => member.stop_while_busy().await.map(drop),
            false => member.kill(),
        }
    };
    let both = futures_util::future::join(writing, ending);
    let (_, ended) =
        tokio::time::timeout(Duration::from_secs(60), both).await.context("the writers wait for ever")?;
    ended
}

/// Saves a snapshot from `from`, restores it with `tool`, and serves it with `to`.
fn restored(from: &Program, tool: PathBuf, to: &Program) -> anyhow::Result<()> {
    let source = Member::start(from, &[])?;
    populate(&source)?;
    let before = facts(&source)?;
    let file = source.dir().join("snapshot.db");
    ctl(&source).run(&["snapshot", "save", &file.display().to_string()])?.success()?;
    let dir = tempfile::Builder::new().prefix("retcd-restore-").tempdir()?;
    let mut target = Member::prepare(to, &[], dir.path())?;
    let cluster = format!("m1=http://{}", target.peer_authority());
    Utl { program: tool }.restore(&file, &target, "m1", &cluster, &[])?;
    target.run().context("the other program on the restored directory")?;
    let after = facts(&target)?;
    ensure!(after.kvs == before.kvs, "keys changed by the restore");
    ensure!(after.revision == before.revision, "revision {} became {}", before.revision, after.revision);
    ensure!(after.hash == before.hash, "HashKV {} became {}", before.hash, after.hash);
    ensure!(after.leases == before.leases, "leases changed by the restore");
    Ok(())
}

#[test]
fn snapshot_of_retcd_restored_for_etcd() -> anyhow::Result<()> {
    restored(&subject(), retcd_binary("etcdutl"), &oracle())
}

#[test]
fn snapshot_of_etcd_restored_for_retcd() -> anyhow::Result<()> {
    restored(&oracle(), retcd_binary("etcdutl"), &subject())
}

#[test]
fn snapshot_of_retcd_restored_by_the_upstream_tool_for_retcd() -> anyhow::Result<()> {
    restored(&subject(), upstream_binary(etcd_version(), "etcdutl"), &subject())
}

/// Regression test: v2 API keys, from old Patroni, flannel or confd, exist only in the WAL until the first Raft
/// snapshot, which can take weeks. retcd did not check the WAL, and silently dropped them at startup.
#[test]
fn keys_of_the_v2_api_are_found_in_the_log() -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("retcd-swap-").tempdir()?;
    let mut etcd = upstream("3.5");
    etcd.args.push("--enable-v2".to_owned());
    let mut member = Member::prepare(&etcd, &[], dir.path())?;
    let ask = |member: &Member, verb: &str, key: &str, form: &str| -> anyhow::Result<()> {
        let headers = [("Content-Type", "application/x-www-form-urlencoded")];
        let answer = http::request(&member.authority(), verb, &format!("/v2/keys/{key}"), &headers, form)?;
        ensure!(answer.status < 300, "{verb} {key}: {}", String::from_utf8_lossy(&answer.body));
        Ok(())
    };
    let check = |member: &Member| {
        let data = member.data_dir().display().to_string();
        Utl { program: retcd_binary("etcdutl") }.run(member.dir(), &["check", "v2store", "--data-dir", &data])
    };
    let key = "service/batman/leader";
    member.run()?;
    ask(&member, "PUT", key, "value=node1")?;
    ask(&member, "GET", &format!("{key}?quorum=true"), "")?;
    member.stop()?;
    let found = check(&member)?;
    ensure!(found.code == 1 && found.messages().contains(key), "{found:?}");

    member.use_program(&subject_as("3.7"));
    member.spawn()?;
    ensure!(
        member.wait_end(WAIT_TIMEOUT)?.code() == Some(1) && member.log_tail().contains(key),
        "{}",
        member.log_tail()
    );
    member.use_program(&subject_as("3.5"));
    member.run()?;
    member.stop()?;

    // Following the advice in the error is enough, even though no Raft snapshot is taken.
    member.use_program(&etcd);
    member.run()?;
    ask(&member, "DELETE", "service?recursive=true", "")?;
    member.stop()?;
    ensure!(check(&member)?.stdout == "No custom content found in v2store.\n");
    member.use_program(&subject_as("3.7"));
    member.run()
}
