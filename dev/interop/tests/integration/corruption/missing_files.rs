//! Tests data directories in which some files are missing, moved or inaccessible. The member must exit with a helpful
//! message.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{retcd_binary, subject};

use crate::support::said;

/// Returns a stopped member that has data.
fn used() -> anyhow::Result<Member> {
    let mut member = Member::start(&subject(), &[])?;
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.authority() };
    for number in 0..5 {
        ctl.run(&["put", &format!("k{number}"), "v"])?.success()?;
    }
    member.stop()?;
    Ok(member)
}

/// Checks that the start fails, and that the reason in the log record `message` contains all `parts`.
fn refuses(member: &mut Member, message: &str, parts: &[&str]) -> anyhow::Result<()> {
    member.spawn()?;
    let status = member.wait_end(Duration::from_secs(20))?;
    ensure!(!status.success(), "{status}");
    let records = said(member, message);
    let error = records.last().with_context(|| member.log_tail())?["error"].to_string();
    for part in parts {
        ensure!(error.contains(part), "{part:?} is missing in {error}");
    }
    Ok(())
}

/// With a new WAL and an old database, writes would hang until the new log reached the database's index.
#[test]
fn a_lost_log_is_not_begun_anew() -> anyhow::Result<()> {
    let mut member = used()?;
    fs::remove_dir_all(member.data_dir().join("member/wal"))?;
    refuses(&mut member, "refused to start", &["no WAL in", "--wal-dir", "etcdutl snapshot restore"])?;

    restore_database(&member)
}

/// `tar` may copy the WAL before the database.
#[test]
fn a_wal_older_than_the_database_is_refused_with_a_way_out() -> anyhow::Result<()> {
    let mut member = used()?;
    let segment = member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
    let older = member.dir().join("older.wal");
    fs::copy(&segment, &older)?;
    member.run()?;
    member.stop()?;
    fs::rename(&older, &segment)?;
    refuses(
        &mut member,
        "refused to start",
        &["but the WAL ends at", "etcdutl snapshot restore", "--skip-hash-check"],
    )?;
    restore_database(&member)
}

/// Runs the command that the refusals recommend.
fn restore_database(member: &Member) -> anyhow::Result<()> {
    let db = member.data_dir().join("member/snap/db");
    let restored = member.dir().join("restored");
    let arguments = ["snapshot", "restore", "--skip-hash-check", "--data-dir"];
    let tool = std::process::Command::new(retcd_binary("etcdutl"))
        .args(arguments)
        .arg(&restored)
        .arg(&db)
        .output()?;
    ensure!(tool.status.success(), "{tool:?}");
    Ok(())
}

/// The member is configured with a different WAL directory.
#[test]
fn another_log_directory_is_no_new_log() -> anyhow::Result<()> {
    let mut member = used()?;
    let elsewhere = member.dir().join("elsewhere");
    member.add_args(&["--wal-dir", &elsewhere.to_string_lossy()]);
    refuses(&mut member, "refused to start", &["no WAL in", "elsewhere", "--wal-dir"])
}

/// The error includes the operating system's reason, not only the operation that failed.
#[test]
fn a_database_that_cannot_be_opened_says_why() -> anyhow::Result<()> {
    let mut member = used()?;
    let db = member.data_dir().join("member/snap/db");
    fs::remove_file(&db)?;
    fs::create_dir(&db)?;
    refuses(&mut member, "refused to start", &["member/snap/db", "is a directory"])
}
