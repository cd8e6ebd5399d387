//! `etcdutl salvage` on damaged directories of upstream etcd and of retcd. Upstream etcd must start on the result.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use interop::cluster::ctl;
use interop::member::Member;
use interop::programs::{Program, retcd_binary, subject_as, upstream_binary};
use interop::utl::{Ran, Utl};
use serde_json::Value;

const PAGE: u64 = 4096;
const TRANSACTIONS: usize = 20;
const KEYS_PER_TRANSACTION: usize = 100;
const KEYS: usize = TRANSACTIONS * KEYS_PER_TRANSACTION;

fn upstream() -> Program {
    Program::plain(upstream_binary("3.5", "etcd"))
}

fn filled(program: &Program) -> anyhow::Result<Member> {
    let member = Member::start(program, &["--snapshot-count=5"])?;
    for transaction in 0..TRANSACTIONS {
        let mut input = "\n".to_owned();
        for key in 0..KEYS_PER_TRANSACTION {
            writeln!(input, "put key/{transaction}/{key} {}", "v".repeat(400))?;
        }
        ctl(&member).run_with(&["txn"], &[], format!("{input}\n\n").as_bytes())?.success()?;
    }
    Ok(member)
}

/// Salvages `source` into the data directory of a member of upstream etcd, which is not started yet.
fn salvage(source: &Path, dir: &Path) -> anyhow::Result<(Ran, Member)> {
    let member = Member::prepare(&upstream(), &[], dir)?;
    let (source, target) = (source.display().to_string(), member.data_dir().display().to_string());
    let peer = format!("--initial-advertise-peer-urls=http://{}", member.peer_authority());
    let args = ["salvage", &source, "--data-dir", &target, "--name=m1", &peer, "-w", "json"];
    Ok((Utl { program: retcd_binary("etcdutl") }.run(dir, &args)?, member))
}

fn keys(member: &Member) -> anyhow::Result<BTreeSet<String>> {
    let listed = ctl(member).run(&["get", "--prefix", "--keys-only", "key/"])?;
    Ok(listed.stdout.split_whitespace().map(str::to_owned).collect())
}

fn db(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

#[test]
fn zeroed_pages_without_a_wal_cost_few_keys_and_each_gap_is_named() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut old = filled(&upstream())?;
    let (refused, new) = salvage(&old.data_dir(), dir.path())?;
    assert!(refused.code == 1 && refused.stderr.contains("stop the member first"), "{refused:?}");
    assert!(!new.data_dir().exists());
    old.stop()?;
    std::fs::remove_dir_all(old.data_dir().join("member/wal"))?;
    // Zero three of about 300 pages, and any free page with a copy of them.
    let mut bytes = std::fs::read(db(&old))?;
    for lost in [&b"key/4/50"[..], b"key/10/50", b"key/16/50"] {
        let pages = bytes.chunks_mut(PAGE as usize);
        pages
            .filter(|page| page.windows(lost.len()).any(|window| window == lost))
            .for_each(|page| page.fill(0));
    }
    std::fs::write(db(&old), &bytes)?;

    let (ran, mut new) = salvage(&old.data_dir(), dir.path())?;
    let report: Value = serde_json::from_str(&ran.stdout).with_context(|| format!("{ran:?}"))?;
    assert_eq!((ran.code, report["result"].as_str()), (2, Some("doubtful")));
    assert!(std::fs::read(db(&old))? == bytes, "the source is unchanged");
    assert_eq!(std::fs::read_to_string(new.data_dir().join("member/salvage-report.json"))?, ran.stdout);
    new.run()?;
    let found = keys(&new)?;
    assert!(
        found.len() >= KEYS * 95 / 100 && found.len() < KEYS && report["keys"] == found.len(),
        "{report}"
    );
    let findings = report["findings"].as_array().context("findings")?;
    let gaps = findings.iter().find(|finding| finding["code"] == "revision-gaps").context("gaps")?;
    let gaps = gaps["revisions"].as_array().context("revisions")?;
    for transaction in 0..TRANSACTIONS {
        let is_complete =
            (0..KEYS_PER_TRANSACTION).all(|key| found.contains(&format!("key/{transaction}/{key}")));
        let revision = Some(transaction as u64 + 2);
        let is_named =
            gaps.iter().any(|gap| (gap["first"].as_u64()..=gap["last"].as_u64()).contains(&revision));
        assert_ne!(is_complete, is_named, "revision {revision:?}: {gaps:?}");
    }
    let current = ctl(&new).run(&["get", "key/0/0", "-w", "json"])?;
    assert_eq!(serde_json::from_str::<Value>(&current.stdout)?["header"]["revision"], report["revision"]);
    assert!(ctl(&new).run(&["get", "key/0/0", "--rev=21"])?.stderr.contains("has been compacted"));

    new.stop()?;
    let (again, _) = salvage(&old.data_dir(), dir.path())?;
    assert!(again.code == 1 && again.stderr.contains("not empty"), "{again:?}");
    let (inside, _) = salvage(dir.path(), &dir.path().join("inside"))?;
    assert!(inside.code == 1 && inside.stderr.contains("overlaps with"), "{inside:?}");
    Ok(())
}

#[test]
fn the_new_member_remembers_the_archive_through_two_salvages() -> anyhow::Result<()> {
    let (archive, first, second) = (tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?);
    let json = |path: PathBuf| anyhow::Ok(serde_json::from_slice::<Value>(&std::fs::read(path)?)?);
    let url = format!("--backup-url={}", archive.path().display());
    let mut old = Member::start(&subject_as("3.5"), &[&url])?;
    old.stop()?;

    let (_, once) = salvage(&old.data_dir(), first.path())?;
    let (_, twice) = salvage(&once.data_dir(), second.path())?;

    let origin = json(twice.data_dir().join("member/backup.json"))?;
    assert_eq!(origin["archive"], json(archive.path().join("retcd-backup.json"))?["archive"]);
    assert_eq!(origin["index"], 0);
    Ok(())
}

#[test]
fn a_member_that_cannot_start_names_salvage_which_recovers_every_write() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut old = filled(&subject_as("3.5"))?;
    let expected = keys(&old)?;
    old.kill()?;
    std::fs::OpenOptions::new().write(true).open(db(&old))?.write_all_at(&[0; 5 * PAGE as usize], 0)?;
    // Otherwise the member rebuilds its database from the WAL.
    old.add_args(&["--self-repair=off"]);
    old.spawn()?;
    assert!(!old.wait_end(std::time::Duration::from_secs(60))?.success());
    assert!(old.log_tail().contains("etcdutl salvage"), "{}", old.log_tail());

    let (ran, mut new) = salvage(&old.data_dir(), dir.path())?;
    assert_eq!(ran.code, 0, "{ran:?}");
    new.run()?;
    assert_eq!((expected.len(), keys(&new)?), (KEYS, expected));
    ctl(&new).run(&["put", "new", "write"])?.success()?;
    Ok(())
}
