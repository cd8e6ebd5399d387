//! A full quota or a wrong setting may make the cluster reject writes, but must never cost history that a member keeps.

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ctl, eventually};
use interop::member::Member;
use interop::programs::{oracle, subject};

use crate::corruption::page_checksums::database;
use crate::space::recovery::{
    KEPT_BY_RETENTION, QUOTA, compact, fill, is_refused, takes_writes, value_of, with_recovery,
    with_retention,
};
use crate::support::said;

const BLOCKED: &str =
    "space is short, but history is not compacted automatically; correct the cause, or compact with etcdctl";
const NO_RETENTION: &str =
    "writes are refused, and all history is kept because a member has no --auto-compaction-retention";
const COMPACTING: &str = "compacting history, as the database has nearly reached its quota";

/// Writes a key that exists only at revision 2.
fn write_history(member: &Member) -> anyhow::Result<()> {
    ctl(member).run(&["put", "precious", "old"])?.success()?;
    ctl(member).run(&["del", "precious"])?.success().map(drop)
}

fn check_history(member: &Member) -> anyhow::Result<()> {
    let found = ctl(member).run(&["get", "precious", "--rev", "2", "--print-value-only"])?.success()?;
    ensure!(found == "old\n" && said(member, COMPACTING).is_empty(), "history was compacted");
    Ok(())
}

/// Waits until the member has decided not to compact because of `cause`.
fn check_blocked(member: &Member, cause: &str) -> anyhow::Result<()> {
    eventually(cause, || {
        is_refused(member, "more", 500_000);
        let is_logged =
            said(member, BLOCKED).iter().any(|record| record["cause"].to_string().contains(cause));
        Ok(is_logged && value_of(member, "retcd_space_recovery_blocked ")? == 1.0)
    })?;
    check_history(member)
}

/// Waits until the full member has logged why it compacts nothing.
fn check_kept(member: &Member, reason: &str) -> anyhow::Result<()> {
    eventually(reason, || {
        is_refused(member, "more", 500_000);
        Ok(!said(member, reason).is_empty())
    })?;
    check_history(member)
}

/// Starts three retcd members with the test quota and a retention of ten revisions, which their periodic compaction
/// applies only after five minutes. The last member also gets the flags in `last`.
fn cluster_with(last: &[&str]) -> anyhow::Result<Cluster> {
    let retention = ["--auto-compaction-mode=revision", "--auto-compaction-retention=10"];
    let cluster = Cluster::start_with(&[&subject(); 3], &retention, |number, member| {
        member.add_args(&["--quota-backend-bytes", &QUOTA.to_string()]);
        member.add_args(if number == 2 { last } else { &[] });
        Ok(())
    })?;
    write_history(&cluster.members[0])?;
    Ok(cluster)
}

/// A full quota erased all history. Keys that were deleted during the alarm were gone for good a second later.
#[test]
fn without_a_retention_history_stays_until_a_client_compacts() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--quota-backend-bytes", &QUOTA.to_string()])?;
    write_history(&member)?;
    fill(std::slice::from_ref(&member))?;
    ctl(&member).run(&["del", "--prefix", "fill/"])?.success()?;
    check_kept(&member, NO_RETENTION)?;

    compact(&member)?;
    eventually("writes are taken", || takes_writes(&member))?;
    ensure!(said(&member, COMPACTING).is_empty(), "the member has compacted too");
    Ok(())
}

#[test]
fn one_member_without_a_retention_keeps_all_history() -> anyhow::Result<()> {
    let cluster = cluster_with(&["--auto-compaction-retention=0"])?;
    fill(&cluster.members)?;
    check_kept(&cluster.members[0], NO_RETENTION)
}

#[test]
fn the_key_of_kubernetes_counts_as_a_retention_while_it_exists() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &["--quota-backend-bytes", &QUOTA.to_string()])?;
    write_history(&member)?;
    ctl(&member).run(&["put", "compact_rev_key", "0"])?.success()?;
    fill(std::slice::from_ref(&member))?;
    check_kept(&member, KEPT_BY_RETENTION)?;

    ctl(&member).run(&["del", "compact_rev_key"])?.success()?;
    check_kept(&member, NO_RETENTION)
}

#[test]
fn the_last_known_settings_of_a_stopped_member_count_after_restarts() -> anyhow::Result<()> {
    let mut cluster = cluster_with(&["--space-recovery=off"])?;
    for member in &cluster.members[..2] {
        let file = member.data_dir().join("member/space-recovery");
        eventually("the settings are stored", || {
            Ok(std::fs::read_to_string(&file).is_ok_and(|text| text.contains("recovery=off")))
        })?;
    }
    cluster.move_leader(0)?;
    fill(&cluster.members)?;
    check_blocked(&cluster.members[0], "has --space-recovery=off")?;

    // A follower restarts, and the member that disabled recovery stops before the two can communicate.
    cluster.members[1].stop()?;
    cluster.members[2].kill()?;
    let logged = said(&cluster.members[1], BLOCKED).len();
    cluster.members[1].run()?;
    let restarted = &cluster.members[1];
    eventually("it decides again", || {
        is_refused(restarted, "more", 500_000);
        Ok(said(restarted, BLOCKED).len() > logged)
    })?;
    let records = said(restarted, BLOCKED);
    ensure!(records[logged]["cause"].to_string().contains("has --space-recovery=off"), "{records:?}");
    check_history(restarted)
}

#[test]
fn the_retention_of_another_member_is_kept() -> anyhow::Result<()> {
    let cluster = cluster_with(&["--auto-compaction-mode=periodic", "--auto-compaction-retention=72h"])?;
    fill(&cluster.members)?;
    check_kept(&cluster.members[0], KEPT_BY_RETENTION)
}

/// The data directory of a full upstream member, with its NOSPACE alarm, is opened for inspection with a quota that is
/// too small.
#[test]
fn data_that_exceed_the_quota_at_the_start_keep_their_history() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &["--quota-backend-bytes", &QUOTA.to_string()])?;
    write_history(&member)?;
    fill(std::slice::from_ref(&member))?;
    member.stop()?;
    member.use_program(&with_recovery("on"));
    member.add_args(&["--quota-backend-bytes", &(QUOTA / 3).to_string()]);
    member.run()?;
    check_kept(&member, NO_RETENTION)?;

    member.stop()?;
    // Upstream etcd checks its quota against committed data only, so its database can be far larger than the quota.
    let size = std::fs::metadata(database(&member))?.len();
    member.add_args(&["--quota-backend-bytes", &(size * 2).to_string()]);
    member.run()?;
    eventually("the right quota ends the alarm", || takes_writes(&member))
        .with_context(|| member.log_tail())?;
    check_history(&member)
}

#[test]
fn a_full_member_still_recovers_after_a_restart() -> anyhow::Result<()> {
    let program = with_retention(subject());
    let mut member = Member::start(&program, &["--quota-backend-bytes", &QUOTA.to_string()])?;
    fill(std::slice::from_ref(&member))?;
    member.stop()?;
    member.run()?;
    ctl(&member).run(&["del", "--prefix", "fill/"])?.success()?;
    eventually("writes are taken", || takes_writes(&member))
}

/// The quota check sees only committed data, and this member's periodic commit never comes.
#[test]
fn a_burst_of_writes_stops_close_to_the_quota() -> anyhow::Result<()> {
    let args = ["--quota-backend-bytes", &QUOTA.to_string(), "--backend-batch-interval", "10m"];
    let member = Member::start(&subject(), &args)?;
    fill(std::slice::from_ref(&member))?;
    let keys = ctl(&member).run(&["get", "--prefix", "fill/", "--keys-only"])?.success()?;
    let written = keys.split_whitespace().count() as u64 * 100_000;
    ensure!(written < QUOTA + QUOTA / 8, "{written} bytes were accepted");
    Ok(())
}

#[test]
fn a_retention_in_revisions_does_not_wait_for_its_timer() -> anyhow::Result<()> {
    let quota = QUOTA.to_string();
    let args = [
        "--quota-backend-bytes",
        &quota,
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=10",
    ];
    let member = Member::start(&subject(), &args)?;
    for _ in 0..60 {
        eventually("the put is accepted", || Ok(!is_refused(&member, "key", 200_000)))?;
    }
    eventually("it is counted", || Ok(value_of(&member, "retcd_space_recovery_compactions_total ")? > 0.0))?;
    ensure!(said(&member, COMPACTING)[0]["level"] == "warn", "the compaction is not a warning");

    let revision = interop::cluster::status(&member)?.header.map_or(0, |header| header.revision);
    ctl(&member)
        .run(&["get", "key", "--keys-only", "--rev", &(revision - 10).to_string()])?
        .success()
        .map(drop)
}

#[test]
fn the_quota_is_kept_if_the_file_sets_none_or_less_than_the_data_in_use() -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("retcd-quota-").tempdir()?;
    let mut member = Member::prepare(&subject(), &[], dir.path())?;
    let set_quota = crate::space::recovery::configure_by_file(&mut member);
    set_quota(QUOTA)?;
    member.run()?;
    write_history(&member)?;
    for number in 0..3 {
        ensure!(!is_refused(&member, &format!("large/{number}"), 1_000_000), "there is no space");
    }
    eventually("the data are committed", || {
        Ok(value_of(&member, "etcd_mvcc_db_total_size_in_use_in_bytes ")? > 3e6)
    })?;
    set_quota(QUOTA / 4)?;
    eventually("the change is refused", || {
        Ok(value_of(&member, "retcd_quota_changes_refused_total ")? == 1.0)
    })?;
    // A file without the setting is read as 0.
    set_quota(0)?;
    eventually("the default quota is refused", || {
        Ok(value_of(&member, "retcd_quota_changes_refused_total ")? == 2.0)
    })?;
    ensure!(value_of(&member, "etcd_server_quota_backend_bytes ")? == QUOTA as f64, "the quota was lowered");
    ensure!(takes_writes(&member)?, "writes are refused");
    check_history(&member)
}
