//! Regression tests: a member whose files were replaced kept writing to the old ones without a report, and its next start
//! lost those writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use interop::cluster::{ask, eventually, write_key};
use interop::member::Member;
use interop::programs::subject;
use proto::{etcdserverpb as pb, retcdpb};

fn restart_obstacle(member: &Member) -> anyhow::Result<String> {
    let response: retcdpb::StateReportResponse = ask(member, "/retcdpb.State/Report", &())?;
    Ok(response.report.and_then(|report| report.health).context("no health")?.restart_obstacle)
}

/// Replaces a path in the data directory with a copy, and later puts the original back. Returns the files that the
/// server log names.
fn reported_after_replacing(path: &str) -> anyhow::Result<Vec<PathBuf>> {
    let member = Member::start(&subject(), &[])?;
    // The member replaces its database itself, which must not be reported.
    ask::<pb::DefragmentResponse>(&member, "/etcdserverpb.Maintenance/Defragment", &())?;

    let (path, copy) = (member.data_dir().join(path), member.dir().join("copy"));
    ensure!(Command::new("cp").arg("-a").arg(&path).arg(&copy).status()?.success());
    exchange(&path, &copy)?;

    eventually("the member reports it", || Ok(restart_obstacle(&member)?.contains("replaced")))?;
    write_key(&member, "key", "value")?;

    exchange(&path, &copy)?;
    eventually("the report ends", || Ok(restart_obstacle(&member)?.is_empty()))?;

    let log = fs::read_to_string(member.log_file())?;
    let records = log.lines().filter(|line| line.contains("was replaced while it is running"));
    let file_of = |line| {
        let record: serde_json::Value = serde_json::from_str(line)?;
        let path = Path::new(record["path"].as_str().context("no path")?);
        Ok(path.strip_prefix(member.data_dir())?.to_owned())
    };
    records.map(file_of).collect()
}

/// Swaps two paths atomically, so that no check finds one of them missing.
fn exchange(one: &Path, other: &Path) -> anyhow::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}

const DATABASE: &str = "member/snap/db";
const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

#[test]
fn a_replaced_directory_is_reported() -> anyhow::Result<()> {
    // The replacement can fall between the checks of the two files, so the first record may lack the database.
    let reported = reported_after_replacing("member")?;
    ensure!(reported.contains(&SEGMENT.into()), "{reported:?}");
    Ok(())
}

#[test]
fn a_replaced_database_is_reported() -> anyhow::Result<()> {
    let reported = reported_after_replacing(DATABASE)?;
    ensure!(reported == [Path::new(DATABASE)], "{reported:?}");
    Ok(())
}

#[test]
fn a_replaced_wal_segment_is_reported() -> anyhow::Result<()> {
    let reported = reported_after_replacing(SEGMENT)?;
    ensure!(reported == [Path::new(SEGMENT)], "{reported:?}");
    Ok(())
}
