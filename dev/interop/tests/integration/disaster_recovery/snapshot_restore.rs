//! Disaster recovery drills. A three-member cluster is backed up under load and then destroyed with its data
//! directories. The cluster that is restored from the snapshot must have exactly the snapshot's data.
//!
//! The tests combine retcd and upstream etcd in all three roles: saving the snapshot, restoring it, and serving it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, ctl, entry, eventually, hash, write_key};
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{Program, etcd_version, oracle, retcd_binary, subject, subject_as, upstream_binary};
use interop::utl::Utl;

/// An acknowledged put.
#[derive(Clone, Debug)]
struct Put {
    key: String,
    value: String,
    revision: i64,
}

/// Runs `etcdctl put` in a loop until `stop` is set.
fn load(ctl: Ctl, stop: Arc<AtomicBool>, done: Arc<Mutex<Vec<Put>>>) -> anyhow::Result<()> {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let (key, value) = (format!("load/{:02}", number % 20), format!("value {number}"));
        let answer = ctl.run(&["put", &key, &value, "-w", "json"])?.success()?;
        let json: serde_json::Value = serde_json::from_str(&answer)?;
        let revision = json["header"]["revision"].as_i64().context("a revision")?;
        done.lock().map_err(|_| anyhow::anyhow!("a thread panicked"))?.push(Put { key, value, revision });
    }
    Ok(())
}

/// A snapshot and the state that it must contain.
struct Backup {
    file: PathBuf,
    revision: i64,
    hash: u32,
    puts: Vec<Put>,
    _dir: tempfile::TempDir,
}

/// Starts three members, writes data, saves a snapshot under load, and destroys the cluster.
fn backup(from: &Program) -> anyhow::Result<Backup> {
    let cluster = Cluster::start(&[from, from, from], &["--snapshot-count", "50"])?;
    let tool = ctl(&cluster.members[0]);
    for number in 0..30 {
        write_key(&cluster.members[0], format!("key/{number}"), "x".repeat(number * 100))?;
    }
    tool.run(&["del", "--prefix", "key/1"])?.success()?;
    tool.run(&["compaction", "20", "--physical"])?.success()?;
    tool.run(&["lease", "grant", "5000"])?.success()?;

    let dir = tempfile::Builder::new().prefix("retcd-backup-").tempdir()?;
    let file = dir.path().join("backup.db");
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let writer = std::thread::spawn({
        let (ctl, stop, done) = (ctl(&cluster.members[0]), stop.clone(), done.clone());
        move || load(ctl, stop, done)
    });
    let count = || done.lock().map_or(0, |puts| puts.len());
    eventually("some puts are acknowledged", || Ok(count() >= 20))?;
    ctl(&cluster.members[1]).run(&["snapshot", "save", &file.display().to_string()])?.success()?;
    let saved_at = count();
    eventually("puts go on", || Ok(count() >= saved_at + 10))?;
    stop.store(true, Ordering::Relaxed);
    writer.join().map_err(|_| anyhow::anyhow!("the writer panicked"))??;

    let status = Utl { program: retcd_binary("etcdutl") }
        .run(dir.path(), &["snapshot", "status", "-w", "json", "backup.db"])?;
    let status: serde_json::Value = serde_json::from_str(&status.stdout)?;
    let revision = status["revision"].as_i64().context("a revision")?;
    // Record the original cluster's hash at the revision of the snapshot.
    let answer = ctl(&cluster.members[2]).run(&[
        "endpoint",
        "hashkv",
        "--rev",
        &revision.to_string(),
        "-w",
        "json",
    ])?;
    let answer: serde_json::Value = serde_json::from_str(&answer.success()?)?;
    let hash = answer[0]["HashKV"]["hash"].as_u64().context("a hash")?.try_into()?;
    let puts = done.lock().map_err(|_| anyhow::anyhow!("a thread panicked"))?.clone();
    Ok(Backup { file, revision, hash, puts, _dir: dir })
}

/// Restores and starts three members from a snapshot.
fn restore(backup: &Backup, tool: &Utl, to: &Program, more: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::start_from(
        &[to, to, to],
        &[],
        |_, _| Ok(()),
        |number, member, cluster| tool.restore(&backup.file, member, &format!("n{number}"), cluster, more),
    )
}

fn drill(from: &Program, tool: PathBuf, to: &Program) -> anyhow::Result<()> {
    let backup = backup(from)?;
    let cluster = restore(&backup, &Utl { program: tool }, to, &[])?;
    for member in &cluster.members {
        let (revision, found, _) = hash(member)?;
        ensure!(revision == backup.revision, "revision {revision}, the backup has {}", backup.revision);
        ensure!(found == backup.hash, "HashKV {found}, the lost cluster had {}", backup.hash);
    }
    check_puts(&backup, &cluster.members[1])?;
    let members = ctl(&cluster.members[0]).run(&["member", "list"])?.success()?;
    ensure!(members.lines().filter(|line| line.contains(", started, n")).count() == 3, "{members}");
    ensure!(ctl(&cluster.members[0]).run(&["lease", "list"])?.success()?.starts_with("found 1 leases"));
    cluster.put_and_get_anywhere("after the disaster")?;
    cluster.settle()
}

/// Checks that each key has the value of its last acknowledged put within the snapshot.
fn check_puts(backup: &Backup, member: &Member) -> anyhow::Result<()> {
    let covered: Vec<_> = backup.puts.iter().filter(|put| put.revision <= backup.revision).collect();
    ensure!(!covered.is_empty(), "the backup covers no put of the load");
    ensure!(covered.len() < backup.puts.len(), "no put came after the backup");
    for put in &covered {
        let newest = covered.iter().rfind(|other| other.key == put.key).context("a put of this key")?;
        let found = ctl(member).run(&["get", "--print-value-only", &put.key])?.success()?;
        ensure!(found.trim_end() == newest.value, "{}: {found:?} instead of {:?}", put.key, newest.value);
    }
    Ok(())
}

#[test]
fn retcd_restored_by_retcd() -> anyhow::Result<()> {
    drill(&subject(), retcd_binary("etcdutl"), &subject())
}

#[test]
fn retcd_restored_by_retcd_for_etcd() -> anyhow::Result<()> {
    drill(&subject(), retcd_binary("etcdutl"), &oracle())
}

#[test]
fn etcd_restored_by_retcd_for_retcd() -> anyhow::Result<()> {
    drill(&oracle(), retcd_binary("etcdutl"), &subject())
}

#[test]
fn etcd_restored_by_the_upstream_tool_for_retcd() -> anyhow::Result<()> {
    drill(&oracle(), upstream_binary(etcd_version(), "etcdutl"), &subject())
}

#[test]
fn retcd_as_3_7_restored_by_retcd() -> anyhow::Result<()> {
    drill(&subject_as("3.7"), retcd_binary("etcdutl"), &subject_as("3.7"))
}

/// With a bumped revision, clients of the lost cluster never see a revision number reused. Every revision that they
/// remember counts as compacted.
fn raised(to: &Program) -> anyhow::Result<()> {
    let backup = backup(&subject())?;
    let tool = Utl { program: retcd_binary("etcdutl") };
    let cluster = restore(&backup, &tool, to, &["--bump-revision", "1000000", "--mark-compacted"])?;
    let tool = ctl(&cluster.members[2]);
    let raised = backup.revision + 1_000_000;
    for member in &cluster.members {
        ensure!(hash(member)?.0 == raised, "revision {}, wanted {raised}", hash(member)?.0);
    }
    check_puts(&backup, &cluster.members[0])?;
    let old = tool.run(&["get", "key/2", "--rev", &backup.revision.to_string()])?;
    ensure!(old.messages() == "Error: etcdserver: mvcc: required revision has been compacted", "{old:?}");
    let watch = tool.run(&["watch", "key/2", "--rev", &backup.revision.to_string()])?;
    ensure!(
        watch.code == 5 && watch.messages().contains("required revision has been compacted"),
        "{watch:?}"
    );
    let put = tool.run(&["put", "new", "one", "-w", "json"])?.success()?;
    ensure!(put.contains(&format!("\"revision\":{}", raised + 1)), "{put}");
    cluster.settle()
}

#[test]
fn a_raised_revision_on_retcd() -> anyhow::Result<()> {
    raised(&subject())
}

#[test]
fn a_raised_revision_on_etcd() -> anyhow::Result<()> {
    raised(&oracle())
}

/// One of two members is restored separately, as a different cluster. No leader can be elected, and the server log
/// explains why.
#[test]
fn one_against_one_is_told() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject()], &[])?;
    let tool = ctl(&cluster.members[0]);
    tool.run(&["put", "a", "b"])?.success()?;
    let dir = tempfile::Builder::new().prefix("retcd-backup-").tempdir()?;
    let file = dir.path().join("backup.db");
    tool.run(&["snapshot", "save", &file.display().to_string()])?.success()?;
    let initial = [0, 1].map(|number| entry(number, &cluster.members[number])).join(",");
    let member = &mut cluster.members[1];
    member.kill()?;
    member.empty()?;
    let token = ["--initial-cluster-token", "another"];
    Utl { program: retcd_binary("etcdutl") }.restore(&file, member, "n1", &initial, &token)?;
    member.spawn()?;
    eventually("the log says why there is no leader", || {
        Ok(std::fs::read_to_string(member.log_file())?
            .contains("no quorum shows which cluster is the right one"))
    })
}
