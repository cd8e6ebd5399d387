//! Tests the hash checks that find a member whose data differs from the data of the others.

use std::path::Path;

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ctl, eventually, status};
use interop::member::Member;
use interop::programs::{etcd_version, oracle, subject, subject_as};

use crate::support::{ends_with, log_of, wait_for_log};

const MARKER: &str = "this text is exchanged on the disk of one member";
const OTHER: &str = "that text is exchanged on the disk of one member";
const CHECKS: [&str; 3] =
    ["--corrupt-check-time=1s", "--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"];

/// Modifies a value directly in a member's database file. The page checksums are removed, as a write by etcd
/// would remove them, so that only a comparison with the other members can reveal the change.
fn corrupt(data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path)?;
    let found: Vec<usize> = bytes
        .windows(MARKER.len())
        .enumerate()
        .filter_map(|(at, window)| (window == MARKER.as_bytes()).then_some(at))
        .collect();
    ensure!(!found.is_empty(), "the value is not in {}", path.display());
    for at in found {
        bytes[at..at + OTHER.len()].copy_from_slice(OTHER.as_bytes());
    }
    interop::member::remove_checksums(&mut bytes);
    Ok(std::fs::write(&path, bytes)?)
}

/// Starts a cluster in which the data of member `broken` differs from that of the others.
fn broken_cluster(args: &[&str], broken: usize) -> anyhow::Result<Cluster> {
    let retcd = subject_as("3.7");
    let mut cluster = Cluster::start(&[&retcd, &retcd, &retcd], args)?;
    ctl(&cluster.members[0]).run(&["put", "marked", MARKER])?.success()?;
    cluster.settle()?;
    cluster.members[broken].stop()?;
    corrupt(&cluster.members[broken].data_dir())?;
    Ok(cluster)
}

/// Go's protobuf library separates fields by one space or two, depending on a hash of the etcdctl binary.
fn alarms(member: &Member) -> anyhow::Result<String> {
    Ok(ctl(member).run(&["alarm", "list"])?.success()?.replace("  ", " "))
}

#[test]
fn a_follower_with_other_data_is_found_and_nothing_is_served_any_more() -> anyhow::Result<()> {
    // On a slow machine, a quarantine would otherwise begin during the test, and refuse the reads.
    let mut cluster = broken_cluster(&["--corrupt-check-time=1s", "--self-repair=off"], 2)?;
    cluster.members[2].run()?;
    if cluster.leader()? == 2 {
        cluster.move_leader(0)?;
    }
    let leader = &cluster.members[cluster.leader()?];
    wait_for_log(leader, "enabled corruption checking")?;
    wait_for_log(leader, "same compact revision then hashes must match")?;
    let suspect = status(&cluster.members[2])?.header.context("a header")?.member_id;
    let expected = format!("memberID:{suspect} alarm:CORRUPT");
    for member in &cluster.members {
        eventually("the alarm is known", || Ok(alarms(member)?.contains(&expected)))?;
        // Reads bypass the Raft log, so they still succeed, as in upstream etcd.
        ctl(member).run(&["get", "marked"])?.success()?;
        for command in [&["put", "a", "b"][..], &["del", "marked"], &["lease", "grant", "60"]] {
            let refused = ctl(member).run(command)?;
            ensure!(
                refused.messages().contains("etcdserver: corrupt cluster"),
                "{command:?}: {}",
                refused.messages()
            );
        }
    }
    wait_for_log(leader, "alarm raised")?;
    ctl(leader).run(&["alarm", "disarm"])?.success()?;
    wait_for_log(leader, "alarm disarmed")
}

#[test]
fn a_member_with_other_data_does_not_start() -> anyhow::Result<()> {
    let mut cluster = broken_cluster(&["--feature-gates=InitialCorruptCheck=true"], 1)?;
    cluster.members[1].spawn()?;
    ends_with(&mut cluster.members[1], "found data inconsistency with peers")?;
    let log = log_of(&cluster.members[1])?;
    ensure!(log.contains("found different hash values from remote peer"), "{log}");
    // The other members have identical data, so each of them can restart.
    cluster.members[0].stop()?;
    cluster.members[0].run()?;
    wait_for_log(&cluster.members[0], "initial corruption checking passed; no corruption")
}

#[test]
fn the_minority_of_a_compaction_is_named() -> anyhow::Result<()> {
    let args = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"];
    let mut cluster = broken_cluster(&args, 0)?;
    cluster.members[0].run()?;
    let suspect = status(&cluster.members[0])?.header.context("a header")?.member_id;
    let revision = status(&cluster.members[1])?.header.context("a header")?.revision;
    let writer = ctl(&cluster.members[1]);
    writer.run(&["put", "after", "the marker"])?.success()?;
    writer.run(&["compaction", &(revision + 1).to_string()])?.success()?;
    let leader = &cluster.members[cluster.leader()?];
    wait_for_log(leader, "Detected compaction hash mismatch")?;
    let expected = format!("memberID:{suspect} alarm:CORRUPT");
    eventually("the alarm is known", || Ok(alarms(leader)?.contains(&expected)))
}

/// With all corruption checks enabled, retcd and upstream members report no mismatch, whichever of them is the
/// leader.
#[test]
fn healthy_members_of_both_kinds_raise_no_alarm() -> anyhow::Result<()> {
    let mut etcd = oracle();
    match etcd_version() {
        "3.5" => etcd.args.extend(
            [
                "--experimental-corrupt-check-time=1s",
                "--experimental-compact-hash-check-enabled",
                "--experimental-compact-hash-check-time=1s",
            ]
            .map(str::to_owned),
        ),
        _ => etcd.args.extend(CHECKS.map(str::to_owned)),
    }
    let mut retcd = subject();
    retcd.args.extend(CHECKS.map(str::to_owned));
    let cluster = Cluster::start(&[&etcd, &retcd, &etcd], &[])?;
    for leader in [0, 1] {
        cluster.move_leader(leader)?;
        let leader = &cluster.members[leader];
        let writer = ctl(leader);
        for number in 0..30 {
            writer.run(&["put", &format!("key/{}", number % 7), &format!("value {number}")])?.success()?;
            if number % 5 == 0 {
                writer.run(&["del", "key/1"])?.success()?;
            }
        }
        let revision = status(leader)?.header.context("a header")?.revision;
        writer.run(&["compaction", "--physical", &(revision - 3).to_string()])?.success()?;
        wait_for_log(leader, "successfully checked hash on whole cluster")?;
        let rounds = |log: &str| log.matches("finished peer corruption check").count();
        let before = rounds(&log_of(leader)?);
        eventually("three more checks", || Ok(rounds(&log_of(leader)?) >= before + 3))?;
        ensure!(alarms(leader)?.is_empty(), "{}", alarms(leader)?);
    }
    Ok(())
}
