//! Tests of members whose WAL stalls, and of `--leader-priority`. They do not measure time.
//!
//! A stall affects only the WAL, so nothing but the member's own rules keeps its database from getting ahead.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ask, eventually, status};
use interop::ctl::Ctl;
use interop::http;
use interop::member::Member;
use interop::programs::{Program, oracle, retcd_binary, subject};
use interop::scripts::{get, put};
use proto::etcdserverpb as pb;

pub(super) const STALLED: usize = 0;
const REFUSAL: &str = "the disk of this member is stalled";

/// Starts a cluster in which the WAL of the first member can be stalled.
pub(super) fn start(programs: &[&Program], args: &[&str]) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start_with(programs, args, |number, member| {
        if number == STALLED {
            let file = delay_file(member).display().to_string();
            member.set_variables(&[("RETCD_PLAY_SYNC_DELAY_FILE", &file)]);
        }
        Ok(())
    })?;
    cluster.members.iter().try_for_each(|member| write(member, "before", "value"))?;
    Ok(cluster)
}

fn delay_file(member: &Member) -> PathBuf {
    member.dir().join("sync-delay")
}

fn transfer(cluster: &Cluster, leader: usize) -> anyhow::Result<()> {
    eventually("leadership is transferred", || {
        Ok(cluster.request_transfer(leader).is_ok() && cluster.leader()? == leader)
    })
}

/// Makes `leader` the leader, and then stalls the first member's WAL.
pub(super) fn stall(cluster: &Cluster, leader: usize) -> anyhow::Result<()> {
    transfer(cluster, leader)?;
    let member = &cluster.members[STALLED];
    // Hashing commits the database, which waits for the WAL.
    write(member, "before", "value")?;
    ask::<pb::HashResponse>(member, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest::default())?;
    Ok(fs::write(delay_file(member), "60000 wal")?)
}

pub(super) fn resume(cluster: &Cluster) -> anyhow::Result<()> {
    Ok(fs::remove_file(delay_file(&cluster.members[STALLED]))?)
}

/// Waits until another member leads. A stall shows only while a write is pending, so this keeps writing.
fn await_transfer(cluster: &Cluster) -> anyhow::Result<()> {
    eventually("another member leads", || {
        write(&cluster.members[STALLED], "sample", "value")?;
        Ok(cluster.leader()? != STALLED)
    })
}

/// Writes a key. It retries, because a busy machine can cause an election at any time.
pub(super) fn write(member: &Member, key: &str, value: &str) -> anyhow::Result<()> {
    let attempt = || ask::<pb::PutResponse>(member, "/etcdserverpb.KV/Put", &put(key, value));
    eventually("a write succeeds", || Ok(attempt().is_ok()))
}

/// Waits until a linearizable read on `member` finds the key.
fn read(member: &Member, key: &str) -> anyhow::Result<()> {
    let mut found = None;
    eventually("a read succeeds", || {
        found = ask::<pb::RangeResponse>(member, "/etcdserverpb.KV/Range", &get(key)).ok();
        Ok(found.is_some())
    })?;
    ensure!(found.is_some_and(|found| found.count == 1), "{key} is missing");
    Ok(())
}

/// Waits until all members of an idle cluster are connected, and their heartbeat responses have told the leader so.
fn wait_for_reports(cluster: &Cluster) -> anyhow::Result<()> {
    let sum = |member: &Member, name: &str| -> anyhow::Result<f64> {
        let page = String::from_utf8(http::request(&member.authority(), "GET", "/metrics", &[], "")?.body)?;
        let series = page.lines().filter(|line| line.starts_with(name));
        Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    };
    let peers = (cluster.members.len() - 1) as f64;
    for member in &cluster.members {
        eventually("all peers are connected", || Ok(sum(member, "etcd_network_active_peers")? == peers))?;
    }

    let sent = |member| sum(member, "etcd_network_peer_sent_bytes_total");
    for member in cluster.members.iter().cycle().take(4 * cluster.members.len()) {
        let before = sent(member)?;
        eventually("another heartbeat is exchanged", || Ok(sent(member)? > before))?;
    }
    Ok(())
}

fn segment(member: &Member) -> PathBuf {
    member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal")
}

#[test]
fn a_power_cut_during_a_stall_loses_nothing_and_etcd_starts_on_the_directory() -> anyhow::Result<()> {
    let retcd = subject();
    let mut cluster = start(&[&retcd; 3], &["--snapshot-count=10", "--backend-batch-limit=50"])?;
    stall(&cluster, STALLED)?;
    let stalled = &cluster.members[STALLED];
    let synced = fs::read(segment(stalled))?;
    let keys: Vec<_> = (0..60).map(|number| format!("during/{number}")).collect();
    let (as_leader, as_follower) = keys.split_at(keys.len() / 2);
    as_leader.iter().try_for_each(|key| write(stalled, key, "value"))?;
    await_transfer(&cluster)?;
    as_follower.iter().try_for_each(|key| write(stalled, key, "value").and_then(|()| read(stalled, key)))?;
    eventually("the WAL lags", || Ok(stalled.metric("retcd_wal_unsynced_bytes")? > 60.0 * 256.0))?;

    // The worst outcome of a power cut: all writes to the database survive, and no unsynced write to the WAL does.
    cluster.members.iter_mut().try_for_each(Member::kill)?;
    fs::write(segment(&cluster.members[STALLED]), synced)?;
    let file = cluster.members[STALLED].data_dir();
    let check = std::process::Command::new(interop::programs::retcd_binary("etcdutl"))
        .args(["check", "--data-dir"])
        .arg(file)
        .output()?;
    ensure!(check.status.success(), "{}", String::from_utf8_lossy(&check.stdout));
    cluster.members[STALLED].use_program(&oracle());
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
    keys.iter().try_for_each(|key| read(&cluster.members[STALLED], key))?;
    cluster.settle()
}

#[test]
fn at_the_limit_a_member_refuses_requests_until_its_disk_responds() -> anyhow::Result<()> {
    let cluster = start(&[&subject(); 3], &["--max-unsynced-bytes=100000"])?;
    stall(&cluster, 1)?;
    let [stalled, other, _] = &cluster.members[..] else { unreachable!() };
    let readiness = || http::request(&stalled.authority(), "GET", "/readyz", &[], "");
    write(stalled, "below the limit", "value")?;
    eventually("the member is ready", || Ok(readiness()?.status == 200))?;
    (0..20).try_for_each(|number| write(other, &format!("large/{number}"), &"v".repeat(10_000)))?;
    eventually("the member is blocked", || Ok(stalled.metric("retcd_wal_stalled")? == 1.0))?;
    let errors = [
        ask::<pb::PutResponse>(stalled, "/etcdserverpb.KV/Put", &put("refused", "value")).err(),
        ask::<pb::RangeResponse>(stalled, "/etcdserverpb.KV/Range", &get("before")).err(),
    ];
    for error in errors {
        let error: bench::wire::Status = error.context("the request succeeded")?.downcast()?;
        ensure!(error.code == 14 && error.message.contains(REFUSAL), "{error}");
    }
    let page = readiness()?;
    ensure!(page.status == 503 && String::from_utf8(page.body)?.contains(REFUSAL));
    ensure!(http::request(&stalled.authority(), "GET", "/livez", &[], "")?.status == 200);
    resume(&cluster)?;
    read(stalled, "large/19")?;
    eventually("the member is ready", || Ok(readiness()?.status == 200))?;
    cluster.settle()
}

#[test]
fn a_leader_that_cannot_apply_entries_renews_leases() -> anyhow::Result<()> {
    let cluster = start(&[&subject(); 3], &["--backend-batch-limit=2", "--election-timeout=3000"])?;
    let [leader, follower, _] = &cluster.members[..] else { unreachable!() };
    stall(&cluster, STALLED)?;
    resume(&cluster)?;
    let (kept, revoked, ttl) = (7, 8, 600);
    for id in [kept, revoked] {
        ask::<pb::LeaseGrantResponse>(
            leader,
            "/etcdserverpb.Lease/LeaseGrant",
            &pb::LeaseGrantRequest { id, ttl },
        )?;
    }
    let renew = |member, id| {
        ask::<pb::LeaseKeepAliveResponse>(
            member,
            "/etcdserverpb.Lease/LeaseKeepAlive",
            &pb::LeaseKeepAliveRequest { id },
        )
        .map(|renewed| renewed.ttl)
    };
    fs::write(delay_file(leader), "60000 db")?;
    (0..100).try_for_each(|number| write(follower, &format!("unapplied/{number}"), "value"))?;
    let revocation = pb::LeaseRevokeRequest { id: revoked };
    ask::<pb::LeaseRevokeResponse>(follower, "/etcdserverpb.Lease/LeaseRevoke", &revocation)?;
    ensure!((renew(leader, kept)?, renew(follower, kept)?) == (ttl, ttl));
    let local = pb::RangeRequest { serializable: true, ..get("unapplied/99") };
    ensure!(
        ask::<pb::RangeResponse>(leader, "/etcdserverpb.KV/Range", &local)?.count == 0,
        "applying did not wait"
    );
    let renewal_times_out = |id| {
        let error = renew(leader, id).err().context("a revoked lease was renewed")?;
        ensure!(error.to_string().contains("request timed out"), "{error}");
        Ok(())
    };
    renewal_times_out(revoked)?;

    // The member leads again, and has not applied a revocation that it received as a follower.
    transfer(&cluster, 1)?;
    let revocation = pb::LeaseRevokeRequest { id: kept };
    ask::<pb::LeaseRevokeResponse>(follower, "/etcdserverpb.Lease/LeaseRevoke", &revocation)?;
    transfer(&cluster, STALLED)?;
    renewal_times_out(kept)?;
    resume(&cluster)?;
    read(leader, "unapplied/99")?;
    ensure!((renew(leader, kept)?, renew(leader, revoked)?) == (0, 0));
    Ok(())
}

/// With a quorum round trip for each renewal, a client with many leases would lose them on a slow network.
#[test]
fn consecutive_renewals_share_one_confirmation_of_leadership() -> anyhow::Result<()> {
    let mut cluster = start(&[&subject(); 3], &["--election-timeout=6000"])?;
    transfer(&cluster, 0)?;
    let [leader, followers @ ..] = &mut cluster.members[..] else { unreachable!() };
    write(leader, "after", "transfer")?;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    ask::<pb::LeaseGrantResponse>(leader, "/etcdserverpb.Lease/LeaseGrant", &grant)?;
    let request = pb::LeaseKeepAliveRequest { id: grant.id };
    let renew = || ask::<pb::LeaseKeepAliveResponse>(leader, "/etcdserverpb.Lease/LeaseKeepAlive", &request);

    ensure!(renew()?.ttl == grant.ttl);
    for follower in followers {
        follower.kill()?;
    }
    ensure!(renew()?.ttl == grant.ttl);
    Ok(())
}

/// These followers answer heartbeats only after their fsyncs, as etcd does. Each ReadIndex round is then too slow to share.
#[test]
fn renewals_need_no_round_of_their_own_while_followers_have_slow_disks() -> anyhow::Result<()> {
    const RENEWALS: u64 = 30;

    let flags = ["--max-unsynced-bytes=0", "--election-timeout=2000"];
    let cluster = start(&[&subject(); 2], &flags)?;
    transfer(&cluster, 1)?;
    let (follower, leader) = (&cluster.members[STALLED], &cluster.members[1]);
    write(leader, "after", "transfer")?;
    ask::<pb::LeaseGrantResponse>(
        leader,
        "/etcdserverpb.Lease/LeaseGrant",
        &pb::LeaseGrantRequest { id: 7, ttl: 600 },
    )?;
    fs::write(delay_file(follower), "1000 wal")?;

    let renew_all = || {
        write(leader, "during", "slowness")?;
        // An unknown lease must not hold up its stream either.
        for (id, ttl) in [(7, 600), (8, 0)] {
            let fsyncs = || follower.metric("etcd_disk_wal_fsync_duration_seconds_count");
            let before = fsyncs()?;
            for _ in 0..RENEWALS {
                let request = pb::LeaseKeepAliveRequest { id };
                let response: pb::LeaseKeepAliveResponse =
                    ask(follower, "/etcdserverpb.Lease/LeaseKeepAlive", &request)?;
                ensure!(response.ttl == ttl);
            }
            ensure!(fsyncs()? - before < (RENEWALS / 2) as f64, "renewals of lease {id} waited for fsyncs");
        }
        Ok(())
    };

    std::thread::scope(|scope| {
        let renewing = scope.spawn(renew_all);
        // The follower must always have another write pending.
        while !renewing.is_finished() {
            scope.spawn(|| ask::<pb::PutResponse>(leader, "/etcdserverpb.KV/Put", &put("load", "value")));
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        renewing.join().expect("the thread does not panic")
    })
}

/// A leader drops a membership change until it has applied the previous one, which a follower may apply first.
#[test]
fn a_member_is_replaced_through_a_follower_while_the_leader_lags() -> anyhow::Result<()> {
    let args = ["--backend-batch-limit=2", "--strict-reconfig-check=false", "--election-timeout=3000"];
    let mut cluster = start(&[&subject(); 3], &args)?;
    transfer(&cluster, STALLED)?;
    cluster.members[2].kill()?;
    let [leader, follower, _] = &cluster.members[..] else { unreachable!() };
    fs::write(delay_file(leader), "60000 db")?;
    (0..100).try_for_each(|number| write(follower, &format!("unapplied/{number}"), "value"))?;
    let members = |member| {
        let request = pb::MemberListRequest::default();
        ask::<pb::MemberListResponse>(member, "/etcdserverpb.Cluster/MemberList", &request)
            .map(|list| list.members.len())
    };
    let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: follower.client_url() };
    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| tool.run(&["member", "replace", "n2", "--command-timeout=30s"]));
        let removed = eventually("the follower applies the removal", || Ok(members(follower)? == 2));
        let on_leader = members(leader);
        resume(&cluster)?;
        removed?;
        ensure!(on_leader? == 3, "the leader did not lag");
        replacing.join().expect("the thread does not panic")?.success()
    })?;
    ensure!(members(follower)? == 3);
    Ok(())
}

#[test]
fn a_shutdown_during_a_stall_ends_when_the_disk_responds() -> anyhow::Result<()> {
    let mut cluster = start(&[&subject(); 3], &["--snapshot-count=5"])?;
    stall(&cluster, 1)?;
    (0..20).try_for_each(|number| write(&cluster.members[STALLED], &format!("during/{number}"), "value"))?;
    let (stalled, others) = cluster.members.split_first_mut().context("the cluster is empty")?;
    let (file, id) = (delay_file(stalled), status(stalled)?.header.context("no header")?.member_id);
    let inactive = |log: &str| {
        log.lines()
            .filter(|line| line.contains("lost TCP streaming") && line.contains(&format!("{id:x}")))
            .count()
    };
    let log_file = others[0].log_file();
    let before = inactive(&fs::read_to_string(&log_file)?);
    std::thread::scope(|scope| {
        let stopping = scope.spawn(|| stalled.stop());
        // The transport stops after the Raft thread, which can then no longer report the writes as durable.
        eventually("the member disconnects", || Ok(inactive(&fs::read_to_string(&log_file)?) > before))?;
        fs::remove_file(&file)?;
        stopping.join().ok().context("the thread panicked")?
    })?;
    cluster.members[1..].iter_mut().try_for_each(Member::kill)?;
    cluster.members[STALLED].spawn()?;
    cluster.members[1].run()?;
    read(&cluster.members[STALLED], "during/19")
}

#[test]
fn a_stalled_member_serves_beside_etcd_members() -> anyhow::Result<()> {
    let (retcd, etcd) = (subject(), oracle());
    let cluster = start(&[&retcd, &etcd, &etcd], &[])?;
    let stalled = &cluster.members[STALLED];
    for leader in [1, STALLED] {
        stall(&cluster, leader)?;
        write(stalled, &format!("led by {leader}"), "value")?;
        read(stalled, &format!("led by {leader}"))?;
        await_transfer(&cluster)?;
        write(&cluster.members[2], "through etcd", "value")?;
        resume(&cluster)?;
        cluster.settle()?;
    }
    Ok(())
}

#[test]
fn leadership_moves_to_a_member_with_a_higher_priority() -> anyhow::Result<()> {
    let with_priority = |priority| {
        let mut program = subject();
        program.args.push(format!("--leader-priority={priority}"));
        program
    };
    let cluster = start(&[&with_priority(0), &with_priority(0), &oracle()], &[])?;
    eventually("leadership is transferred", || Ok(cluster.request_transfer(0).is_ok()))?;
    eventually("the etcd member leads", || Ok(cluster.leader()? == 2))?;
    write(&cluster.members[0], "led by etcd", "value")?;
    cluster.members.iter().try_for_each(|member| read(member, "led by etcd"))
}

#[test]
fn health_checks_follow_the_oldest_pending_write() -> anyhow::Result<()> {
    let retcd = subject();
    // A single member writes its WAL on the Raft thread. One of two members commits nothing during its stall.
    for size in [1, 2] {
        let cluster = start(&vec![&retcd; size], &["--heartbeat-interval=50", "--election-timeout=400"])?;
        let stalled = &cluster.members[STALLED];
        let check = |path| http::request(&stalled.authority(), "GET", path, &[], "").map(|page| page.status);
        let age = || stalled.metric("retcd_wal_pending_write_age_seconds");
        stall(&cluster, STALLED)?;

        std::thread::scope(|scope| {
            let writing = scope.spawn(|| write(stalled, "pending", "value"));
            let checks = eventually("the write is old", || Ok(age()? > 2.5))
                .and_then(|()| Ok([check("/health")?, check("/readyz")?, check("/livez")?]));
            resume(&cluster)?;
            assert_eq!(checks?, [503, 503, 200]);
            writing.join().expect("the thread does not panic")
        })?;
        eventually("the member is ready", || Ok(check("/readyz")? == 200 && age()? == 0.0))?;
    }
    Ok(())
}

#[test]
fn a_leader_that_stops_skips_a_member_with_priority_zero() -> anyhow::Result<()> {
    let retcd = subject();
    let mut unwilling = subject();
    unwilling.args.push("--leader-priority=0".to_owned());
    let mut cluster = start(&[&retcd, &unwilling, &retcd], &["--election-timeout=2000"])?;
    // The member with priority 0 now has the oldest connection, by which etcd chooses.
    cluster.members[2].stop()?;
    cluster.members[2].run()?;
    transfer(&cluster, 0)?;
    write(&cluster.members[2], "after the restart", "value")?;
    wait_for_reports(&cluster)?;

    cluster.members[0].stop()?;
    ensure!(cluster.members[2].metric("etcd_server_is_leader")? == 1.0);
    Ok(())
}

/// An etcd leader's database grows for as long as a transfer lasts.
#[test]
fn a_stalled_follower_takes_no_snapshot_until_its_disk_responds() -> anyhow::Result<()> {
    abandon_snapshot("600000", &[], "value")
}

#[test]
fn a_follower_that_cannot_apply_takes_no_snapshot_until_its_disk_responds() -> anyhow::Result<()> {
    abandon_snapshot("600000 db", &["--memory-limit=128MiB", "--backend-batch-limit=2"], &"v".repeat(100_000))
}

fn abandon_snapshot(delay: &str, flags: &[&str], value: &str) -> anyhow::Result<()> {
    let (mut retcd, etcd) = (interop::programs::subject_as("3.7"), interop::programs::upstream("3.7"));
    retcd.args.extend(flags.iter().map(|flag| flag.to_string()));
    let cluster = start(&[&retcd, &etcd, &etcd], &["--snapshot-catchup-entries=10"])?;
    let (follower, leader) = (&cluster.members[STALLED], &cluster.members[1]);
    stall(&cluster, 1)?;
    fs::write(delay_file(follower), delay)?;

    eventually("a snapshot is abandoned", || {
        (0..50).try_for_each(|_| write(leader, "key", value))?;
        Ok(fs::read_to_string(follower.log_file())?.contains("failed to save incoming database snapshot"))
    })?;
    eventually("the leader's transfer ends", || {
        let logs = cluster.members[1..].iter().map(|member| fs::read_to_string(member.log_file()));
        Ok(logs.collect::<Result<String, _>>()?.contains("failed to send database snapshot"))
    })?;

    resume(&cluster)?;
    cluster.settle()
}
