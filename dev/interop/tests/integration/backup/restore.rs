//! Tests that `etcdutl backup` either restores the requested data, or refuses and gives the reason.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use interop::cluster::eventually;
use interop::member::Member;
use interop::programs::{retcd_binary, subject_as};
use interop::utl::{Ran, Utl};
use serde_json::{Value, json};

use crate::backup::outage::during_outage;
use crate::backup::place::Place;
use crate::backup::status::wait_error;
use crate::backup::{ctl, run};

/// Runs `etcdutl backup COMMAND URL ...`.
fn utl(place: &Place, command: &str, more: &[&str]) -> anyhow::Result<Ran> {
    place.run(&[&[command, &place.url], more].concat())
}

/// Runs `etcdutl backup COMMAND URL ... -w json`, and returns the exit code and the output.
fn utl_json(place: &Place, command: &str, more: &[&str]) -> anyhow::Result<(i32, Value)> {
    let ran = utl(place, command, &[more, &["-w", "json"]].concat())?;
    Ok((ran.code, serde_json::from_str(&ran.stdout).with_context(|| format!("{ran:?}"))?))
}

fn dry_run(place: &Place, more: &[&str]) -> anyhow::Result<Value> {
    Ok(utl_json(place, "restore", &[more, &["--dry-run"]].concat())?.1)
}

/// Runs the command in the last line of a refusal, as a user would paste it.
fn run_advice(refusal: &Value) -> anyhow::Result<Value> {
    let command = refusal["error"].as_str().and_then(|error| error.lines().last()).context("no refusal")?;
    let command = command.replacen("etcdutl", &retcd_binary("etcdutl").display().to_string(), 1);
    Ok(serde_json::from_slice(&std::process::Command::new("sh").args(["-c", &command]).output()?.stdout)?)
}

/// Writes the keys one at a time, and waits until the timeline has each. Every key therefore gets its own log object.
fn put(place: &Place, member: &Member, line: u64, keys: &[&str]) -> anyhow::Result<()> {
    for key in keys {
        let answer: Value = serde_json::from_str(&run(member, &["put", key, "value", "-w", "json"])?)?;
        eventually("the key is in the archive", || {
            let (_, listed) = utl_json(place, "list", &[])?;
            let found =
                listed["lines"].as_array().and_then(|lines| lines.iter().find(|found| found["line"] == line));
            Ok(found.is_some_and(|found| found["runs"][0]["to"]["revision"] == answer["header"]["revision"]))
        })?;
    }
    Ok(())
}

fn start(place: &Place) -> anyhow::Result<Member> {
    Member::start(&subject_as("3.7"), &["--backup-url", &place.url, "--backup-interval", "100ms"])
}

fn lose_disk(member: &mut Member) -> anyhow::Result<()> {
    // After a kill, the next timeline would wait for the old member's claim to expire.
    member.stop()?;
    member.empty()
}

#[test]
fn an_emptied_cluster_does_not_hide_its_backup() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place)?;
    put(&place, &member, 1, &["a", "b", "c"])?;
    run(&member, &["backup", "mark", "real"])?;
    let before = jiff::Timestamp::now().to_string();
    for line in [2, 3] {
        lose_disk(&mut member)?;
        member.run()?;
        put(&place, &member, line, &["new"])?;
    }
    run(&member, &["backup", "mark", "empty"])?;
    let after = jiff::Timestamp::now().to_string();
    lose_disk(&mut member)?;

    let refused = utl(&place, "restore", &["--data-dir", &member.data_dir().display().to_string()])?;
    ensure!(refused.code == 1 && !member.data_dir().exists(), "{refused:?}");
    for part in
        ["restore URL --timeline 1", "accept URL --timeline 3", "timeline 1: from", "timeline 3: from"]
    {
        ensure!(refused.stderr.contains(part), "{part}: {refused:?}");
    }
    for point in [["--to-time", &after], ["--to-revision", "2"], ["--to-mark", "empty"]] {
        let found = dry_run(&place, &point)?;
        ensure!(
            found["reason"] == "unaccepted-timeline" && found["class"] == "permanent",
            "{point:?}: {found}"
        );
    }
    for point in [["--to-time", &before], ["--to-revision", "4"], ["--to-mark", "real"], ["--timeline", "1"]]
    {
        let found = dry_run(&place, &point)?;
        ensure!(found["line"] == 1 && found["keys"] == 3, "{point:?}: {found}");
    }
    let copy = format!("{}-copy", place.url);
    let commands: [(&str, &[&str]); 5] = [
        ("list", &[]),
        ("show", &[]),
        ("verify", &[]),
        ("prune", &["--retention", "1h"]),
        ("copy", &[&copy]),
    ];
    for (command, more) in commands {
        let (code, found) = utl_json(&place, command, more)?;
        ensure!(
            code == 1 && found["errors"].to_string().contains("timeline 3 is not accepted"),
            "{command}: {found}"
        );
    }

    // Both remedies clear the error: accepting the new timeline (done here in the copy), or restoring the old one.
    ensure!(
        place.run(&["accept", &copy])?.code == 1 && place.run(&["accept", &copy, "--line", "9"])?.code == 1
    );
    ensure!(place.run(&["accept", &copy, "--line", "3"])?.stdout == "Accepted timeline 3.\n");
    let accepted = place.run(&["restore", &copy, "--dry-run"])?;
    ensure!(accepted.stdout.contains("Would restore timeline 3 to revision 2 "), "{accepted:?}");
    place.restore(&member, "m1", &format!("m1=http://{}", member.peer_authority()), &["--line", "1"])?;
    member.run()?;
    put(&place, &member, 4, &["d"])?;
    let found = dry_run(&place, &[])?;
    ensure!(found["line"] == 4 && found["keys"] == 4 && utl(&place, "list", &[])?.code == 0, "{found}");
    Ok(())
}

/// A raised revision is stored as a record with an empty key.
#[test]
fn the_number_of_keys_is_right_after_a_restore_that_raised_the_revision() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place)?;
    put(&place, &member, 1, &["a", "b"])?;
    lose_disk(&mut member)?;

    place.restore(&member, "m1", &format!("m1=http://{}", member.peer_authority()), &["--kubernetes"])?;
    member.run()?;
    run(&member, &["backup", "now"])?;
    let from_full_backup = dry_run(&place, &[])?;
    ensure!(from_full_backup["line"] == 2 && from_full_backup["keys"] == 2, "{from_full_backup}");

    run(&member, &["del", "a"])?;
    put(&place, &member, 2, &["c", "d"])?;
    let replayed = dry_run(&place, &[])?;
    ensure!(replayed["keys"] == 3, "{replayed}");
    Ok(())
}

#[test]
fn only_a_production_restore_raises_the_revision_and_continues_the_archive() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place)?;
    put(&place, &member, 1, &["a", "b"])?;
    let header = |member: &Member| -> anyhow::Result<Value> {
        Ok(serde_json::from_str::<Value>(&run(member, &["get", "a", "-w", "json"])?)?["header"].clone())
    };
    let original = header(&member)?;
    let initial = format!("m1=http://{}", member.peer_authority());

    lose_disk(&mut member)?;
    place.restore(&member, "m1", &initial, &["--inspect"])?;
    member.run()?;
    wait_error(&member, "restored with --inspect")?;
    ensure!(header(&member)?["revision"] == 3 && run(&member, &["get", "a", "--rev=2"])? == "a\nvalue\n");
    ensure!(ctl(&member).run(&["backup", "now"])?.code == 1 && place.list()?["lines"][1].is_null());

    lose_disk(&mut member)?;
    place.restore(&member, "m1", &initial, &[])?;
    member.run()?;
    let restored = header(&member)?;
    ensure!(
        restored["revision"] == 2_000_000_003 && restored["cluster_id"] != original["cluster_id"],
        "{restored}"
    );
    put(&place, &member, 2, &["c"])
}

/// Returns the objects whose names contain `part`, in a folder of the archive and its subfolders.
fn objects(folder: PathBuf, part: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        match entry?.path() {
            path if path.is_dir() => found.extend(objects(path, part)?),
            path if path.file_name().is_some_and(|name| name.to_string_lossy().contains(part)) => {
                found.push(path)
            }
            _ => {}
        }
    }
    Ok(found)
}

#[test]
fn a_restore_says_what_it_restored_and_what_is_missing() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let archive = place.dir().join("archive");
    ensure!(dry_run(&place, &[])?["class"] == "transient", "a missing directory may be a missing mount");
    std::fs::create_dir_all(archive.join("lost+found"))?;
    std::fs::write(archive.join("README.txt"), "not part of the archive")?;
    ensure!(dry_run(&place, &["--to-mark", "x"])?["class"] == "empty");

    let mut member = start(&place)?;
    put(&place, &member, 1, &["a", "b"])?;
    let then = jiff::Timestamp::now().in_tz("Asia/Kolkata")?.strftime("%T%.f%:z").to_string();
    run(&member, &["del", "a"])?;
    put(&place, &member, 1, &["c"])?;
    run(&member, &["backup", "now"])?;
    put(&place, &member, 1, &["d", "e"])?;
    let end = jiff::Timestamp::now().to_string();
    member.stop()?;
    // Merged objects would replace those that are deleted below.
    for level in 1..=3 {
        let _ = std::fs::remove_dir_all(archive.join(format!("log/{level}")));
    }

    let data_dir = place.dir().join("restored").display().to_string();
    let restored = utl(&place, "restore", &["--to-time", &then, "--data-dir", &data_dir])?;
    let last = restored.stdout.lines().last().unwrap_or_default();
    ensure!(last.starts_with("Restored timeline 1 to revision 3 at 2"), "{restored:?}");
    ensure!(last.ends_with("Z (UTC): 2 keys, no gaps"), "{restored:?}");
    let (code, verified) = utl_json(&place, "verify", &[])?;
    ensure!(code == 0 && verified["ok"] == true, "{verified}");
    for (flags, reason) in [
        (["--to-mark", "x"], "no-such-mark"),
        (["--line", "2"], "no-such-timeline"),
        (["--to-revision", "99"], "too-new"),
        (["--to-time", "2001-01-01"], "too-old"),
        (["--to-time", "2999-01-01"], "future-time"),
        (["--to-time", "01/02/2026 10:00"], "invalid-argument"),
    ] {
        let found = dry_run(&place, &flags)?;
        ensure!(found["reason"] == reason && found["class"] == "permanent", "{flags:?}: {found}");
    }

    // Delete an object before the newest full backup, after it, and at the end of the archive.
    for (deleted, revision, gap) in
        [(3, 7, "between revision"), (6, 5, "are lost"), (7, 6, "deleted or never uploaded")]
    {
        let moved = objects(archive.join("log"), &format!("-r{deleted}-"))?;
        moved.iter().try_for_each(|path| std::fs::rename(path, path.with_extension("moved")))?;
        let found = dry_run(&place, &["--refuse-gaps=false"])?;
        ensure!(
            found["revision"] == revision && found["gaps"].to_string().contains(gap),
            "{deleted}: {found}"
        );
        let strict = dry_run(&place, &[])?;
        if revision == 7 {
            ensure!(strict["revision"] == 7, "an earlier gap does not affect the newest state: {strict}");
        } else {
            ensure!(strict["reason"] == "gap" && run_advice(&strict)?["revision"] == revision, "{strict}");
            for (refuses_gaps, code) in [("", 1), ("true", 1), ("false", 0)] {
                let (args, variables) =
                    (["backup", "restore", &place.url, "--dry-run"], [("ETCDUTL_REFUSE_GAPS", refuses_gaps)]);
                let ran =
                    Utl { program: retcd_binary("etcdutl") }.run_with(place.dir(), &args, &variables)?;
                ensure!(ran.code == code, "{refuses_gaps}: {ran:?}");
            }
            ensure!(dry_run(&place, &["--to-time", &end])?["reason"] == "gap", "{deleted}");
        }
        let (code, verified) = utl_json(&place, "verify", &[])?;
        ensure!(code == 1 && verified["errors"].to_string().contains(gap), "{deleted}: {verified}");
        let (_, listed) = utl_json(&place, "list", &[])?;
        ensure!(listed["gaps"].to_string().contains(gap), "{deleted}: {listed}");
        moved.iter().try_for_each(|path| std::fs::rename(path.with_extension("moved"), path))?;
    }
    ensure!(dry_run(&place, &[])?["gaps"] == json!([]));
    std::fs::remove_dir_all(archive.join("full"))?;
    ensure!(dry_run(&place, &[])?["reason"] == "no-full-backup", "lost data is not an empty archive");
    Ok(())
}

/// Regression test: a restore to a time after the end of a stalled archive succeeded with a much older state.
#[test]
fn a_time_after_the_end_of_the_archive_is_refused() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place)?;
    put(&place, &member, 1, &["a"])?;
    let after = |seconds| (jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds)).to_string();
    let idle = dry_run(&place, &["--to-time", &after(0), "--refuse-gaps"])?;
    ensure!(idle["revision"] == 2 && idle["gaps"] == json!([]), "an idle cluster confirms the time: {idle}");
    member.stop()?;
    let (late, just_after) = (after(30), after(0));
    let refused = dry_run(&place, &["--to-time", &late])?;
    ensure!(refused["reason"] == "too-new" && refused["class"] == "permanent", "{refused}");
    ensure!(run_advice(&refused)?["revision"] == 2, "{refused}");
    for flags in [&["--timeline=1", "--to-revision=2"][..], &[], &["--refuse-gaps"]] {
        ensure!(dry_run(&place, flags)?["keys"] == 1, "{flags:?}");
    }
    let usual_loss = dry_run(&place, &["--to-time", &just_after])?;
    ensure!(usual_loss["revision"] == 2 && usual_loss["gaps"] == json!([]), "{usual_loss}");
    Ok(())
}

/// Regression test: a revert to a time before the current timeline used the empty timeline in between, and deleted
/// every key.
#[test]
fn revert_does_not_read_from_an_unaccepted_timeline() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place)?;
    put(&place, &member, 1, &["app/a"])?;
    let real = jiff::Timestamp::now().to_string();
    put(&place, &member, 1, &["app/b"])?;
    lose_disk(&mut member)?;
    member.run()?;
    put(&place, &member, 2, &["other"])?;
    let emptied = jiff::Timestamp::now().to_string();
    lose_disk(&mut member)?;
    place.restore(&member, "m1", &format!("m1=http://{}", member.peer_authority()), &["--line", "1"])?;
    member.run()?;
    put(&place, &member, 3, &["app/c"])?;
    let revert =
        |time| ctl(&member).run(&["backup", "revert", "--prefix=app/", "--dry-run", "--to-time", time]);
    let refused = revert(&emptied)?;
    ensure!(refused.code == 1 && refused.stderr.contains("timeline 2 is not accepted"), "{refused:?}");
    assert_eq!(revert(&real)?.success()?, "- app/b\n- app/c\n");
    Ok(())
}

/// Regression test: a revert took the end of an earlier timeline for the state at any later time.
#[test]
fn a_revert_refuses_a_time_after_the_end_of_an_earlier_timeline() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place)?;
    put(&place, &member, 1, &["app/a"])?;
    let unarchived = during_outage(&place, || {
        // A time up to two seconds after the end of a timeline is not refused.
        let end = jiff::Timestamp::now();
        let allowance = jiff::SignedDuration::from_millis(2100);
        eventually("the allowance has passed", || Ok(jiff::Timestamp::now() > end + allowance))?;

        run(&member, &["put", "app/b", "value"])?;
        let time = jiff::Timestamp::now().to_string();
        member.kill()?;
        Ok(time)
    })?;

    member.empty()?;
    place.restore(
        &member,
        "m1",
        &format!("m1=http://{}", member.peer_authority()),
        &["--timeline=1", "--to-revision=2"],
    )?;
    member.run()?;
    put(&place, &member, 2, &["app/b"])?;

    let refused =
        ctl(&member).run(&["backup", "revert", "--prefix=app/", "--yes", "--to-time", &unarchived])?;
    ensure!(refused.code == 1 && refused.stderr.contains("timeline 1 "), "{refused:?}");

    // A restore accepts the same times.
    let latest = dry_run(&place, &["--timeline=1"])?;
    let end: jiff::Timestamp = latest["completeUntil"].as_str().context("no end")?.parse()?;
    for millis in [1, 1000, 2000] {
        let time = (end + jiff::SignedDuration::from_millis(millis)).to_string();
        let shown = run(&member, &["backup", "revert", "--prefix=app/", "--dry-run", "--to-time", &time])?;
        ensure!(shown == "- app/b\n", "{time}: {shown}");
    }
    Ok(())
}

/// Regression test: the next restore got the revisions and the cluster ID of the lost timeline again.
#[test]
fn a_restore_exceeds_a_timeline_of_which_only_the_claim_is_left() -> anyhow::Result<()> {
    for bump in [&[][..], &["--bump-revision=70000000000", "--mark-compacted"]] {
        let place = Place::directory()?;
        let mut member = start(&place)?;
        put(&place, &member, 1, &["a"])?;
        let cluster = format!("m1=http://{}", member.peer_authority());
        let revision = |member: &Member| {
            let answer: Value = serde_json::from_str(&run(member, &["get", "a", "-w", "json"])?)?;
            answer["header"]["revision"].as_i64().context("no revision")
        };

        lose_disk(&mut member)?;
        place.restore(&member, "m1", &cluster, bump)?;
        member.run()?;
        put(&place, &member, 2, &["b"])?;
        let lost = revision(&member)?;
        lose_disk(&mut member)?;

        for (folder, part) in [("full", "-l2."), ("log/0", "-l2."), ("lines", "2.json")] {
            objects(place.dir().join("archive").join(folder), part)?
                .iter()
                .try_for_each(std::fs::remove_file)?;
        }
        place.restore(&member, "m1", &cluster, &["--timeline=1", "--to-revision=2"])?;
        member.run()?;
        ensure!(revision(&member)? > lost, "{bump:?}: revision {lost} is used again");
    }
    Ok(())
}
