//! Tests the scripts that users run directly: `tools/run-procfile` in a terminal, and `etcd-backup` from cron.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};
use interop::cluster::eventually;
use interop::member::{Member, free_port};
use interop::programs::{retcd_binary, root, subject, upstream, upstream_binary};
use rustix::process::{Pid, Signal, kill_process_group};

/// Runs a Procfile, and sends one SIGINT for each entry of `when`, after that entry's texts have been printed. Returns
/// the output and the exit code.
fn interrupt(procfile: &str, when: &[&[&str]]) -> anyhow::Result<(String, Option<i32>)> {
    let dir = tempfile::Builder::new().prefix("retcd-runner-").tempdir()?;
    std::fs::create_dir(dir.path().join("tools"))?;
    std::fs::copy(root().join("tools/run-procfile"), dir.path().join("tools/run-procfile"))?;
    std::fs::write(dir.path().join("Procfile"), procfile)?;
    // Replace cargo with a no-op, because there is nothing to build.
    std::os::unix::fs::symlink("/bin/true", dir.path().join("cargo"))?;
    let output = dir.path().join("output");
    let file = File::create(&output)?;
    let mut runner = Command::new(dir.path().join("tools/run-procfile"))
        .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH")?))
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .process_group(0)
        .spawn()?;
    let said = || std::fs::read_to_string(&output).unwrap_or_default();
    let ended = (|| {
        for texts in when {
            let printed = |said: &str| texts.iter().all(|text| said.contains(text));
            eventually(&format!("{texts:?} is printed"), || Ok(printed(&said())))?;
            kill_process_group(Pid::from_child(&runner), Signal::INT)?;
        }
        eventually("the runner ends", || Ok(runner.try_wait()?.is_some()))
    })();
    if ended.is_err() {
        let _ = kill_process_group(Pid::from_child(&runner), Signal::KILL);
    }
    let status = runner.wait()?;
    ended.with_context(said)?;
    Ok((said(), status.code()))
}

/// Returns a Procfile entry for a process that reports when it starts and when it is told to stop, and takes a moment
/// to exit.
fn polite(name: &str) -> String {
    format!(
        "{name}: bash -c 'trap \"echo {name} stops; sleep 0.1; exit 0\" TERM; echo {name} runs; while :; do sleep 0.01; done'\n"
    )
}

#[test]
fn an_interrupt_stops_each_process_once() -> anyhow::Result<()> {
    let procfile = format!("# three\n{}\n{}{}", polite("m1"), polite("m2"), polite("m3"));
    let (said, status) = interrupt(&procfile, &[&["m1 runs", "m2 runs", "m3 runs"]])?;
    for name in ["m1", "m2", "m3"] {
        ensure!(said.matches(&format!("{name} | {name} stops")).count() == 1, "{said}");
        ensure!(said.contains(&format!("run-procfile: {name} ended")), "{said}");
    }
    ensure!(!said.contains("line "), "the shell complains: {said}");
    ensure!(status == Some(0), "{status:?}: {said}");
    Ok(())
}

#[test]
fn a_second_interrupt_does_not_wait() -> anyhow::Result<()> {
    let deaf = "deaf: bash -c 'trap \"echo not me\" TERM; echo runs; while :; do sleep 0.01; done'\n";
    let (said, status) =
        interrupt(&format!("{deaf}{}", polite("m1")), &[&["m1 runs", "deaf | runs"], &["deaf | not me"]])?;
    ensure!(said.contains("run-procfile: deaf ended"), "{said}");
    ensure!(status == Some(0), "{status:?}: {said}");
    Ok(())
}

#[test]
fn a_process_that_fails_is_reported_and_the_others_go_on() -> anyhow::Result<()> {
    let procfile = format!("broken: bash -c 'exit 3'\n{}", polite("m1"));
    let (said, status) = interrupt(&procfile, &[&["run-procfile: broken ended", "m1 runs"]])?;
    ensure!(said.contains("run-procfile: m1 ended"), "{said}");
    ensure!(status == Some(1), "{status:?}: {said}");
    Ok(())
}

fn back_up(etcdctl: &Path, to: &Path, endpoint: &str) -> anyhow::Result<Output> {
    let programs = etcdctl.parent().context("a directory")?;
    let mut script = Command::new(root().join("contrib/backup/etcd-backup"));
    script.arg(to).env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH")?));
    script.env("ETCDCTL_ENDPOINTS", endpoint).env("ETCDCTL_DIAL_TIMEOUT", "10s");
    Ok(script.output()?)
}

/// Cron mails anything that a job prints to standard error.
#[test]
fn a_backup_complains_only_when_it_failed() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    let backups = member.dir().join("backups");
    let ran = back_up(&retcd_binary("etcdctl"), &backups, &member.client_url())?;
    ensure!(ran.status.success() && ran.stderr.is_empty(), "{ran:?}");
    ensure!(std::fs::read_dir(&backups)?.count() == 1, "one file");

    let unreachable_url = format!("http://127.0.0.1:{}", free_port()?);
    let ran = back_up(&retcd_binary("etcdctl"), &backups, &unreachable_url)?;
    let said = String::from_utf8(ran.stderr)?;
    ensure!(!ran.status.success() && said.contains("etcd-backup: failed: etcdctl get"), "{said}");
    ensure!(std::fs::read_dir(&backups)?.count() == 1, "the failed one leaves nothing");
    Ok(())
}

#[test]
fn a_backup_works_with_the_tools_of_etcd_after_a_rollback() -> anyhow::Result<()> {
    for release in ["3.5", "3.6", "3.7"] {
        let member = Member::start(&upstream(release), &[])?;
        let backups = member.dir().join("backups");
        let endpoints = format!("{0},{0}", member.client_url());

        let ran = back_up(&upstream_binary(release, "etcdctl"), &backups, &endpoints)?;

        ensure!(ran.status.success() && ran.stderr.is_empty(), "{release}: {ran:?}");
        ensure!(std::fs::read_dir(&backups)?.count() == 1, "{release} saves one file");
    }
    Ok(())
}
