//! Compares the 3.5 output of etcdctl and etcdutl with upstream's, and checks how it is selected. `output_formats` covers
//! the read-only commands on a healthy cluster, in the run against 3.5.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use interop::ctl::{Ctl, Ran};
use interop::member::Member;
use interop::programs::{retcd_binary, root, upstream, upstream_binary};
use interop::utl::Utl;

const VARIABLE: &str = "RETCD_OUTPUT_VERSION";
const FORMATS: [&str; 4] = ["simple", "json", "fields", "table"];

fn run(program: &Path, member: &Member, output: &str, line: &str) -> anyhow::Result<Ran> {
    let ctl = Ctl { program: program.to_owned(), endpoint: member.client_url() };
    let args: Vec<_> = line.split(' ').chain(["--command-timeout=60s"]).collect();
    ctl.run_with(&args, &[(VARIABLE, output)], b"")
}

fn run_upstream(member: &Member, line: &str) -> anyhow::Result<Ran> {
    run(&upstream_binary("3.5", "etcdctl"), member, "", line)
}

fn assert_same(member: &Member, line: &str) -> anyhow::Result<()> {
    let expected = run_upstream(member, line)?;
    let found = run(&retcd_binary("etcdctl"), member, "3.5", line)?;

    assert_eq!((found.code, found.stdout), (expected.code, expected.stdout), "{line}");
    Ok(())
}

/// Copies a tool into `dir`, and stamps it as the variant for `version`.
fn variant(tool: &str, version: &str, dir: &Path) -> anyhow::Result<PathBuf> {
    let copy = dir.join(tool);

    // If this process wrote the file, another test's child could inherit the descriptor and make the file busy.
    ensure!(Command::new("cp").arg(retcd_binary(tool)).arg(&copy).status()?.success());
    let stamped = Command::new(root().join("tools/stamp")).arg(&copy).args(["--compat", version]).status()?;
    ensure!(stamped.success());
    Ok(copy)
}

#[test]
fn alarms_learners_and_long_cells_match_upstream() -> anyhow::Result<()> {
    // A 3.7 server sends fields that etcdctl 3.5 does not know.
    for server in ["3.5", "3.7"] {
        let member = Member::start(&upstream(server), &["--quota-backend-bytes=1"])?;
        run_upstream(&member, "role add root")?.success()?;

        let line = "member add m2 --learner --peer-urls=http://127.0.0.1:1,http://127.0.0.1:2";
        let added = run(&retcd_binary("etcdctl"), &member, "3.5", line)?.success()?;
        ensure!(added.contains(" added to cluster "), "{added}");

        let refused = run_upstream(&member, "put k v")?;
        ensure!(refused.stderr.contains("database space exceeded"), "{refused:?}");

        // Defragmenting also commits the database, so that its size is stable for `endpoint status`.
        assert_same(&member, &format!("snapshot save {}", member.dir().join("s.db").display()))?;
        assert_same(&member, "defrag")?;

        for command in [
            "endpoint status",
            "endpoint hashkv",
            "endpoint hashkv --rev=1000",
            "member list",
            "member list --hex",
            "alarm list",
            "role get root",
            "watch z a",
        ] {
            for format in FORMATS {
                assert_same(&member, &format!("{command} -w {format}"))?;
            }
        }
    }
    Ok(())
}

#[test]
fn snapshot_status_of_the_3_5_variant_matches_upstream() -> anyhow::Result<()> {
    let member = Member::start(&upstream("3.5"), &[])?;
    let dir = member.dir();
    run_upstream(&member, "put k v")?.success()?;
    run_upstream(&member, &format!("snapshot save {}", dir.join("s.db").display()))?.success()?;

    for tool in ["etcdctl", "etcdutl"] {
        let etcd = Utl { program: upstream_binary("3.5", tool) };
        let retcd = Utl { program: variant(tool, "3.5", dir)? };

        for format in FORMATS {
            let args = ["snapshot", "status", "s.db", "-w", format];
            let found = retcd.run(dir, &args)?;
            assert_eq!((found.code, found.stdout), (0, etcd.run(dir, &args)?.stdout), "{tool} {format}");
        }
    }
    Ok(())
}

#[test]
fn the_variable_overrides_the_variant() -> anyhow::Result<()> {
    let member = Member::start(&upstream("3.5"), &[])?;

    for (version, default_column) in [("3.5", 5), ("3.6", 9), ("3.7", 9)] {
        let program = variant("etcdctl", version, member.dir())?;

        for (output, leader_column) in [("", default_column), ("3.5", 5), ("3.5\r", 5), ("3.7", 9)] {
            let ran = run(&program, &member, output, "endpoint status")?;
            let index = ran.stdout.split(", ").position(|cell| cell == "true").context("no leader")?;

            assert_eq!(index + 1, leader_column, "variant {version}, output {output:?}");
            ensure!(!ran.stderr.contains(VARIABLE), "{ran:?}");
        }
    }
    Ok(())
}

#[test]
fn an_invalid_output_version_fails_before_the_request() -> anyhow::Result<()> {
    let member = Member::start(&upstream("3.5"), &[])?;

    for output in ["3.6", "3.5.30", "old"] {
        let ran = run(&retcd_binary("etcdctl"), &member, output, "put k v")?;
        assert_eq!(ran.code, 128);
        ensure!(ran.stderr.contains("RETCD_OUTPUT_VERSION: set it to 3.5 or 3.7"), "{ran:?}");
    }

    assert_eq!(run_upstream(&member, "get k")?.success()?, "");
    Ok(())
}
