//! An optional system call that is missing or forbidden fails no operation. An error of the disk does.

use std::process::Command;

use anyhow::ensure;
use interop::cluster::{Cluster, eventually};
use interop::http;
use interop::member::Member;
use interop::programs::{retcd_binary, subject};

use super::filter::{Argument, Call, Filter};
use super::optional_calls::{GETRANDOM, GROUPS, WAIT_BEFORE};
use super::{CLUSTER_FLAGS, run};

const REFUSALS: [i32; 3] = [libc::ENOSYS, libc::EPERM, libc::EINVAL];

/// Runs `etcdctl` or `etcdutl` in the member's directory, and returns its standard output.
fn run_filtered(filter: &Filter, member: &Member, line: &str) -> anyhow::Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    let mut command = Command::new(retcd_binary(words[0]));
    command.args(&words[1..]).current_dir(member.dir());
    command.env("ETCDCTL_ENDPOINTS", member.client_url()).env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    filter.apply_to(&mut command);

    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{line}: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn start_filtered(filter: &Filter, member: &mut Member) -> anyhow::Result<()> {
    member.spawn_with(|command| filter.apply_to(command))?;
    member.wait_serving()
}

fn serve_back_up_and_restore(filter: &Filter) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = format!("file://{}", dir.path().join("archive").display());
    let mut member = Member::prepare(&subject(), &CLUSTER_FLAGS, dir.path())?;
    member.add_args(&[&format!("--backup-url={archive}"), "--memory-limit=1GiB"]);
    start_filtered(filter, &mut member)?;

    let run = |line: &str| run_filtered(filter, &member, line);
    run("etcdctl put key value")?;
    run("etcdctl del key")?;
    run("etcdctl undo key --scratch-dir=. --revisions=3 --yes")?;
    run("etcdctl compaction --physical 3")?;
    run("etcdctl defrag")?;
    run("etcdctl user add someone:secret")?;
    run("etcdctl top --once --sort=bytes")?;
    run("etcdctl snapshot save saved")?;
    eventually("a backup succeeds", || Ok(run("etcdctl backup now").is_ok()))?;
    for path in ["/metrics", "/debug/pprof/profile?seconds=1"] {
        http::request(&member.authority(), "GET", path, &[], "")?;
    }
    member.check_alive()?;
    member.stop()?;

    let run = |line: &str| run_filtered(filter, &member, line);
    ensure!(Command::new("gzip").args(["--keep", "saved"]).current_dir(dir.path()).status()?.success());
    run("etcdutl snapshot status saved.gz")?;
    run("etcdutl snapshot restore saved --data-dir=from-snapshot")?;
    run(&format!("etcdutl backup verify {archive} --scratch-dir=."))?;
    run(&format!("etcdutl backup restore {archive} --data-dir=from-archive"))?;

    for data_dir in ["from-snapshot", "from-archive"] {
        let mut restored = Member::prepare(&subject(), &[], dir.path())?;
        restored.add_args(&[&format!("--data-dir={}", dir.path().join(data_dir).display())]);
        start_filtered(filter, &mut restored)?;

        assert_eq!(run_filtered(filter, &restored, "etcdctl get key")?, "key\nvalue\n", "{data_dir}");
    }
    Ok(())
}

#[test]
fn a_member_works_if_optional_calls_are_missing() -> anyhow::Result<()> {
    GROUPS.iter().try_for_each(|group| {
        serve_back_up_and_restore(&Filter::failing(&[group, &[GETRANDOM][..]].concat(), libc::ENOSYS))
    })
}

#[test]
fn a_member_works_if_optional_calls_are_forbidden() -> anyhow::Result<()> {
    GROUPS.iter().try_for_each(|group| serve_back_up_and_restore(&Filter::failing(group, libc::EPERM)))
}

#[test]
fn a_member_works_if_optional_calls_are_invalid() -> anyhow::Result<()> {
    GROUPS.iter().try_for_each(|group| serve_back_up_and_restore(&Filter::failing(group, libc::EINVAL)))
}

#[test]
fn a_member_reaches_its_peers_without_optional_calls() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject()], &[])?;
    let member = &mut cluster.members[1];

    for errno in REFUSALS {
        member.kill()?;
        start_filtered(&Filter::failing(GROUPS[0], errno), member)?;
        eventually("a write succeeds", || Ok(run(member, "put key value").is_ok()))?;
    }
    Ok(())
}

#[test]
fn a_member_does_not_start_if_preallocation_finds_a_full_or_broken_disk() -> anyhow::Result<()> {
    let fallocate = Call { name: "fallocate", number: libc::SYS_fallocate, arguments: &[] };

    for (errno, reason) in [(libc::ENOSPC, "no space left"), (libc::EIO, "input/output error")] {
        let dir = tempfile::tempdir()?;
        let mut member = Member::prepare(&subject(), &[], dir.path())?;

        let error = start_filtered(&Filter::failing(&[fallocate], errno), &mut member).expect_err(reason);
        ensure!(format!("{error:#}").to_lowercase().contains(reason), "{error:#}");
    }
    Ok(())
}

/// Regression test: every restore failed under gVisor.
#[test]
fn a_restore_ignores_a_refused_write_out_but_no_error_of_the_disk() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    run(&member, &format!("snapshot save {}", member.dir().join("saved").display()))?;
    let restore = |call, errno| {
        let line = format!("etcdutl snapshot restore saved --data-dir=restored-{errno}");
        run_filtered(&Filter::failing(&[call], errno), &member, &line)
    };

    for errno in REFUSALS {
        restore(WAIT_BEFORE, errno)?;
    }

    // A network file system can report a failed write with the number of a refusal, but only for a range with pages.
    const WITH_PAGES: Call = Call { arguments: &[Argument::is(1, 0)], ..WAIT_BEFORE };
    for (call, errno, reason) in [
        (WAIT_BEFORE, libc::EIO, "input/output error"),
        (WAIT_BEFORE, libc::ENOSPC, "no space left"),
        (WITH_PAGES, libc::EACCES, "permission denied"),
    ] {
        let error = restore(call, errno).expect_err(reason).to_string();
        ensure!(error.to_lowercase().contains(reason), "{}: {error}", call.name);
    }
    Ok(())
}
