//! Tests page checksums, the scrub and the repair from the WAL with real processes, also in turn with upstream etcd.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::ensure;
use interop::cluster::{WAIT_TIMEOUT, ask, ctl, eventually, hash};
use interop::member::Member;
use interop::programs::{Program, oracle, subject};
use interop::scripts::put;
use proto::etcdserverpb::PutResponse;

use crate::space::recovery::value_of;
use crate::support::records;

const MARKER: &str = "a value that is damaged on the disk";

pub fn with_scrub() -> Program {
    let mut program = subject();
    program.args.push("--scrub-interval=200ms".to_owned());
    program
}

pub fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

fn write(member: &Member, prefix: &str) -> anyhow::Result<()> {
    for number in 0..60 {
        let value = "v".repeat(if number % 20 == 0 { 30_000 } else { 700 });
        ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &put(&format!("{prefix}{number}"), &value))?;
    }
    Ok(())
}

pub fn count_records(member: &Member, start: &str) -> usize {
    records(member)
        .iter()
        .filter(|record| record["msg"].as_str().is_some_and(|text| text.starts_with(start)))
        .count()
}

/// Waits until a scrub has run from start to end.
fn wait_for_scrub(member: &Member) -> anyhow::Result<()> {
    let before = count_records(member, "finished scrubbing");
    eventually("a scrub", || Ok(count_records(member, "finished scrubbing") >= before + 2))
}

/// Flips a bit in every copy of `MARKER` in a file, without replacing the file.
fn damage(path: &std::path::Path) -> anyhow::Result<()> {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path)?;
    let mut bytes = vec![0; file.metadata()?.len().min(4 << 20) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    let places: Vec<usize> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(MARKER.as_bytes())).collect();
    ensure!(!places.is_empty(), "the value is not in {}", path.display());
    places.into_iter().try_for_each(|at| Ok(file.write_all_at(&[bytes[at] ^ 1], at as u64)?))
}

#[test]
fn writing_in_turn_with_etcd_raises_no_alarm() -> anyhow::Result<()> {
    let mut member = Member::start(&with_scrub(), &["--snapshot-count=50"])?;
    for round in 0..2 {
        write(&member, &format!("ours {round}/"))?;
        let retcd = hash(&member)?;
        member.stop()?;
        member.use_program(&oracle());
        member.run()?;
        ensure!(hash(&member)? == retcd, "etcd reads the same data");
        write(&member, &format!("theirs {round}/"))?;
        ctl(&member).run(&["del", "--prefix", &format!("ours {round}/1")])?.success()?;
        ctl(&member).run(&["compaction", "--physical", &hash(&member)?.0.to_string()])?.success()?;
        let etcd = hash(&member)?;
        member.kill()?;
        member.use_program(&with_scrub());
        member.run()?;
        eventually("all pages have checksums", || {
            Ok(value_of(&member, "retcd_backend_checksums_complete ")? == 1.0)
        })?;
        wait_for_scrub(&member)?;
        ensure!(hash(&member)? == etcd, "retcd reads the same data");
        for metric in
            ["retcd_backend_damaged_pages ", "retcd_wal_damaged_segments ", "retcd_self_repairs_total "]
        {
            ensure!(value_of(&member, metric)? == 0.0, "{metric}: {}", member.log_tail());
        }
    }
    Ok(())
}

#[test]
fn without_repair_only_the_requests_that_need_a_damaged_page_fail() -> anyhow::Result<()> {
    let mut without_repair = with_scrub();
    without_repair.args.push("--self-repair=off".to_owned());
    let mut member = Member::start(&without_repair, &["--snapshot-count=50"])?;
    write(&member, "before/")?;
    ctl(&member).run(&["put", "marked", MARKER])?.success()?;
    write(&member, "after/")?;
    let snapshot = member.dir().join("snapshot.db").display().to_string();
    // A snapshot commits the database.
    ctl(&member).run(&["snapshot", "save", &snapshot])?.success()?;
    std::fs::remove_file(&snapshot)?;
    damage(&database(&member))?;

    eventually("the scrub finds it", || Ok(count_records(&member, "this member keeps serving") == 1))?;
    ensure!(value_of(&member, "retcd_backend_damaged_pages ")? == 1.0);
    for request in [&["get", "marked"][..], &["put", "marked", "new", "--prev-kv"]] {
        let failed = ctl(&member).run(request)?;
        ensure!(failed.code != 0 && failed.messages().contains("checksum mismatch"), "{}", failed.messages());
    }
    ensure!(ctl(&member).run(&["snapshot", "save", &snapshot])?.code != 0 && !std::fs::exists(&snapshot)?);
    ctl(&member).run(&["compaction", "100"])?.success()?;
    eventually("the compaction stops", || Ok(count_records(&member, "stopped a compaction") == 1))?;
    ctl(&member).run(&["put", "later", "written"])?.success()?;
    ctl(&member).run(&["get", "before/1"])?.success()?;

    member.kill()?;
    member.spawn()?;
    ensure!(!member.wait_end(WAIT_TIMEOUT)?.success());
    ensure!(
        count_records(&member, "this member is damaged and was not repaired") == 1,
        "{}",
        member.log_tail()
    );
    ensure!(records(&member).iter().all(|record| record["level"] != "fatal"), "{}", member.log_tail());

    member.use_program(&with_scrub());
    member.run()?;
    for (key, value) in [("marked", MARKER), ("later", "written")] {
        ensure!(ctl(&member).run(&["get", key, "--print-value-only"])?.success()?.trim_end() == value);
    }
    ensure!(value_of(&member, "retcd_self_repairs_total ")? == 1.0);
    ensure!(database(&member).with_extension("damaged.1").exists());
    ctl(&member).run(&["snapshot", "save", &snapshot])?.success().map(drop)
}
