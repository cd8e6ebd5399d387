//! What the backup commands accept, and what they say while they work or when they cannot.

use anyhow::ensure;
use interop::member::Member;
use interop::programs::{oracle, retcd_binary, subject_as};
use interop::terminal::run_typed;
use interop::utl::Utl;

use super::tool;

#[test]
fn an_archive_may_be_a_relative_path_and_a_time_may_be_relative() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    let member = Member::start(&subject_as("3.7"), &["--backup-url", &archive.to_string_lossy()])?;
    tool(member.client_url()).run(&["backup", "now"])?.success()?;
    drop(member);

    let etcdutl = |args: &[&str]| Utl { program: retcd_binary("etcdutl") }.run(dir.path(), args);
    for args in [&["backup", "copy", "./archive", "./copies/first"][..], &["backup", "list", "copies/first"]]
    {
        let ran = etcdutl(args)?;
        ensure!(ran.code == 0, "{args:?}: {ran:?}");
    }

    for mistake in ["my-bucket/etcd", "backup@nas:/srv/etcd", "10.0.0.5:9000/bucket"] {
        let ran = etcdutl(&["backup", "copy", "archive", mistake])?;
        ensure!(ran.code != 0 && !dir.path().join(mistake).exists(), "{mistake}: {ran:?}");
    }

    let restore = ["backup", "restore", "archive", "--data-dir=restored", "--to-time=5 minutes ago"];
    let ran = etcdutl(
        &[&restore[..], &["--initial-cluster=default=http://localhost:2380,b=http://b:2380"]].concat(),
    )?;
    ensure!(ran.code != 0 && ran.stderr.contains("Pass --to-time 20"), "{ran:?}");
    Ok(())
}

#[test]
fn the_status_says_once_why_there_is_no_backup() -> anyhow::Result<()> {
    for (program, reason) in
        [(subject_as("3.7"), "continuous backup is off"), (oracle(), "has no backup service")]
    {
        let member = Member::start(&program, &[])?;
        let ran = tool(member.client_url()).run(&["backup", "status"])?;
        ensure!(ran.code == 1 && ran.stdout.contains(reason) && ran.stderr.is_empty(), "{ran:?}");
    }
    Ok(())
}

#[test]
fn a_slow_full_backup_shows_a_timer() -> anyhow::Result<()> {
    let silent_store = std::net::TcpListener::bind("127.0.0.1:0")?;
    let url = format!("gs://bucket/path?anonymous=true&endpoint=http://{}", silent_store.local_addr()?);
    let member = Member::start(&subject_as("3.7"), &["--backup-url", &url])?;

    let args = ["backup", "now", "--command-timeout=3s"].map(str::to_owned);
    let (_, screen) = run_typed(&tool(member.client_url()), &args, &[])?;
    ensure!(screen.contains("taking a full backup: "), "{screen:?}");
    Ok(())
}

#[test]
fn a_command_says_that_it_waits_for_a_running_member() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    for line in ["check --data-dir data", "snapshot status data/member/snap/db", "defrag --data-dir data"] {
        let args: Vec<_> = line.split(' ').chain(["--timeout=1200ms"]).collect();
        let ran = Utl { program: retcd_binary("etcdutl") }.run(member.dir(), &args)?;
        ensure!(ran.code != 0 && ran.stderr.contains("Waiting for up to 1.2s"), "{line}: {ran:?}");
    }
    Ok(())
}
