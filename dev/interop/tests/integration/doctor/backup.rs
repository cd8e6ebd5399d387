//! Diagnoses failing or inconsistently configured backups, and checks that need a login.

use anyhow::ensure;
use interop::cluster::{Cluster, ctl, eventually};
use interop::member::{Member, free_port};
use interop::programs::subject_as;

use crate::doctor::{examine, expect, expect_well, programs, run};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test")];

fn expect_failing(member: &Member) -> anyhow::Result<()> {
    let seen = expect(&member.client_url(), &[], "backup-failing")?;
    ensure!(seen.ran.code == 1 && seen.report["well"] == false, "{seen:?}");
    Ok(())
}

#[test]
fn object_storage_that_is_unreachable() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let url = format!("s3://bucket/path?endpoint=http://127.0.0.1:{}", free_port()?);
    let mut member = Member::prepare(&subject_as("3.7"), &["--backup-url", &url], dir.path())?;
    member.set_variables(&KEYS);
    member.run()?;
    expect_failing(&member)
}

#[test]
fn an_archive_directory_that_becomes_unusable() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    std::fs::create_dir(&archive)?;
    let member =
        Member::start(&subject_as("3.7"), &["--backup-url", &format!("file://{}", archive.display())])?;
    let seen = examine(&member.client_url(), &["--only", "backup"])?;
    ensure!(seen.roots().is_empty(), "it has just started: {seen:?}");
    eventually("a full backup is stored", || {
        let tool = interop::ctl::Ctl {
            program: interop::programs::retcd_binary("etcdctl"),
            endpoint: member.client_url(),
        };
        Ok(tool.run(&["backup", "now"])?.code == 0)
    })?;
    expect_well(&member.client_url(), &[])?;

    // The member may re-create the directory between the two steps.
    let mut attempt = 0;
    eventually("a file replaces the directory", || {
        attempt += 1;
        std::fs::rename(&archive, dir.path().join(format!("moved-{attempt}")))?;
        Ok(std::fs::write(&archive, "").is_ok())
    })?;
    ctl(&member).run(&["put", "key", "value"])?.success()?;
    expect_failing(&member)
}

#[test]
fn members_with_different_backup_settings() -> anyhow::Result<()> {
    let archives = [tempfile::tempdir()?, tempfile::tempdir()?];
    let program = subject_as("3.7");
    let cluster = Cluster::start_with(&[&program, &program, &program], &[], |number, member| {
        if let Some(archive) = archives.get(number) {
            member.add_args(&["--backup-url", &format!("file://{}", archive.path().display())]);
        }
        Ok(())
    })?;
    let seen = expect(&cluster.members[2].client_url(), &["--only", "backup"], "backup-urls-differ")?;
    ensure!(seen.roots() == ["backup-urls-differ", "backup-partial"], "{seen:?}");
    ensure!(seen.report["findings"][1]["members"] == serde_json::json!(["n2"]), "{seen:?}");
    Ok(())
}

#[test]
fn checks_that_are_refused_do_not_pass() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &["--bcrypt-cost", "4"])?;
        let url = member.client_url();
        for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
            ctl(&member).run(&command.split(' ').collect::<Vec<_>>())?.success()?;
        }
        for user in [&[][..], &["--user", "root:wrong"]] {
            ensure!(expect(&url, user, "login-wanted")?.ran.code == 1);
            let ran = run(&url, &[user, &["--only", "members"]].concat())?;
            ensure!(!ran.stdout.contains("nothing wrong"), "{ran:?}");
        }
        let is_well = |seen: &super::Diagnosis| seen.report["well"] == true && seen.ran.code == 0;
        super::examine_until(&url, &["--user", "root:secret"], "all checks pass", is_well)?;
    }
    Ok(())
}
