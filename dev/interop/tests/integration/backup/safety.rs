//! The backup neither stops a member nor loses or exposes data silently.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, eventually};
use interop::member::Member;
use interop::programs::{root, subject_as};

use super::{expect, facts, run};
use crate::backup::place::Place;
use crate::backup::status::{IDENTITY, OTHER_RECIPIENT, RECIPIENT, status, wait_error, wait_healthy};

fn start(url: &str, more: &[&str]) -> anyhow::Result<Member> {
    Member::start(&subject_as("3.7"), &[&["--backup-url", url, "--backup-interval", "100ms"], more].concat())
}

fn restart(member: &mut Member, args: &[&str]) -> anyhow::Result<()> {
    member.stop()?;
    member.add_args(args);
    member.run()
}

#[test]
fn a_member_serves_although_its_backup_cannot_work() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member =
        start(&place.url, &["--backup-encrypt-to", RECIPIENT, "--backup-verify-schedule", "0 5 * * 0"])?;
    wait_error(&member, "--backup-verify-schedule")?;
    let full = run(&member, &["backup", "now"])?;
    ensure!(full.trim_end().ends_with(".age"), "{full}");
    let bucket = format!("s3://bucket/path?endpoint={}", member.client_url());
    let below_a_file = format!("{}/archive", member.log_file().display());
    for (url, error) in [(&bucket, "AWS_ACCESS_KEY_ID"), (&below_a_file, "not a directory")] {
        restart(&mut member, &["--backup-url", url])?;
        wait_error(&member, error)?;
        run(&member, &["put", "a", "b"])?;
    }
    Ok(())
}

/// Opening a FIFO blocks like a hard mount whose server is gone.
#[test]
fn a_member_starts_and_stops_with_a_hung_mount() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let archive = place.dir().join("archive");
    std::fs::create_dir(&archive)?;
    ensure!(Command::new("mkfifo").arg(archive.join("retcd-backup.json")).status()?.success());
    let mut member = start(&place.url, &[])?;
    run(&member, &["put", "a", "b"])?;
    ensure!(status(&member)?.last_full == 0);
    member.stop().map(drop)
}

#[test]
fn a_missing_archive_is_not_replaced_silently() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let (archive, away) = (place.dir().join("archive"), place.dir().join("away"));
    let mut member = start(&place.url, &[])?;
    wait_healthy(&member)?;
    // The mount is missing at the start, and comes back.
    member.stop()?;
    std::fs::rename(&archive, &away)?;
    member.run()?;
    wait_error(&member, "is missing or empty")?;
    run(&member, &["put", "a", "1"])?;
    ensure!(!archive.exists(), "the member created the directory");
    std::fs::rename(&away, &archive)?;
    wait_healthy(&member)?;
    place.wait_stored(1, facts(&member)?.revision)?;
    // The archive is emptied under the running member.
    std::fs::rename(&archive, &away)?;
    std::fs::create_dir(&archive)?;
    run(&member, &["put", "a", "2"])?;
    wait_error(&member, "is missing or empty")?;
    ensure!(run(&member, &["backup", "now"]).is_err() && !archive.join("retcd-backup.json").exists());
    // Both documented ways to begin a new archive work.
    std::fs::remove_file(member.data_dir().join("member/backup-archive.json"))?;
    wait_healthy(&member)?;
    restart(&mut member, &["--backup-url", &format!("{}-new", place.url)])?;
    wait_healthy(&member)?;
    // Another disk is mounted there.
    let new = place.dir().join("archive-new");
    std::fs::rename(&new, place.dir().join("away-new"))?;
    std::fs::rename(&away, &new)?;
    wait_error(&member, "holds a different archive")
}

#[test]
fn an_emptied_cluster_is_an_error_on_every_member_until_it_is_accepted() -> anyhow::Result<()> {
    let (place, program) = (Place::directory()?, subject_as("3.7"));
    let mut cluster = Cluster::start(&[&program; 3], &["--backup-url", &place.url])?;
    run(&cluster.members[0], &["put", "a", "b"])?;
    place.wait_stored(1, 2)?;
    cluster.members.iter().try_for_each(wait_healthy)?;
    cluster.members.iter_mut().try_for_each(|member| member.kill().and_then(|()| member.empty()))?;
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
    cluster.members.iter().try_for_each(|member| wait_error(member, "backup accept"))?;
    eventually("the timeline is accepted", || {
        Ok(place.run(&["accept", &place.url, "--line", "2"])?.code == 0)
    })?;
    cluster.members.iter().try_for_each(wait_healthy)
}

#[test]
fn a_member_without_the_key_does_not_add_to_an_encrypted_archive() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member =
        Member::prepare(&subject_as("3.7"), &["--backup-url", &place.url], &place.dir().join("m"))?;
    member.set_variables(&[("ETCD_BACKUP_ENCRYPT_TO", RECIPIENT)]);
    member.run()?;
    wait_healthy(&member)?;
    member.set_variables(&[]);
    restart(&mut member, &[])?;
    wait_error(&member, "has no --backup-encrypt-to")?;
    ensure!(run(&member, &["backup", "now"]).is_err());
    // A new timeline has no entries that show the encryption.
    member.stop()?;
    member.empty()?;
    member.run()?;
    wait_error(&member, "has no --backup-encrypt-to")?;
    run(&member, &["put", "secret", "x"])?;
    member.stop()?;
    for folder in ["archive/full", "archive/log/0"] {
        for object in std::fs::read_dir(place.dir().join(folder))? {
            let name = object?.file_name();
            ensure!(name.to_string_lossy().contains("-l1."), "{name:?} was uploaded without a key");
        }
    }
    Ok(())
}

/// Only the member that uploads maintains the archive, so it must know the settings of those that never did.
#[test]
fn the_member_that_uploads_knows_the_settings_of_the_others() -> anyhow::Result<()> {
    let (place, program) = (Place::directory()?, subject_as("3.7"));
    let mut cluster =
        Cluster::start_with(&[&program; 3], &["--backup-url", &place.url], |number, member| {
            member.add_args(&["--backup-retention", if number == 0 { "1h" } else { "30d" }]);
            Ok(())
        })?;
    for member in &cluster.members {
        eventually("the member has recorded its settings", || Ok(status(member)?.last_full > 0))?;
    }
    // Maintenance runs at once after a takeover.
    let name = status(&cluster.members[0])?.shipper_name;
    let shipper: usize = name.trim_start_matches('n').parse()?;
    restart(&mut cluster.members[shipper], &[])?;
    eventually("the different retention is logged", || {
        let logs = cluster.members.iter().map(|member| std::fs::read_to_string(member.log_file()));
        Ok(logs.collect::<Result<String, _>>()?.contains("the longest retention applies"))
    })
}

fn restore_with_identity(place: &Place) -> anyhow::Result<String> {
    let identity = place.dir().join("key.txt");
    std::fs::write(&identity, IDENTITY)?;
    place.expect(0, &format!("restore --dry-run --identity {}", identity.display()))
}

#[test]
fn a_member_with_a_wrong_or_empty_key_serves_and_uploads_nothing() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member =
        Member::prepare(&subject_as("3.7"), &["--backup-url", &place.url], &place.dir().join("m"))?;
    for (key, error) in [
        ("", Some("ETCD_BACKUP_ENCRYPT_TO is empty")),
        (RECIPIENT, None),
        (OTHER_RECIPIENT, Some("has no key in common")),
        (RECIPIENT, None),
    ] {
        member.set_variables(&[("ETCD_BACKUP_ENCRYPT_TO", key)]);
        member.run()?;
        run(&member, &["put", "key", "value"])?;
        match error {
            Some(error) => {
                wait_error(&member, error)?;
                ensure!(expect(&member, 1, "backup now")?.contains(error));
            }
            None => wait_healthy(&member)?,
        }
        member.stop()?;
    }

    let said = restore_with_identity(&place)?;
    ensure!(said.contains("to revision 5"), "{said}");

    let archive = place.dir().join("archive");
    for full in std::fs::read_dir(archive.join("full"))? {
        ensure!(full?.file_name().to_string_lossy().ends_with(".age"), "a full backup is not encrypted");
    }
    for object in std::fs::read_dir(archive.join("log/0"))? {
        for chunk in backup::chunk::Chunks::new(std::fs::read(object?.path())?.into()) {
            ensure!(chunk?.header.is_encrypted(), "a log object is not encrypted");
        }
    }
    Ok(())
}

#[test]
fn a_key_rotation_reports_no_error_and_ends_with_only_the_new_key() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member =
        Member::prepare(&subject_as("3.7"), &["--backup-url", &place.url], &place.dir().join("m"))?;
    for keys in [OTHER_RECIPIENT, &format!("{OTHER_RECIPIENT},{RECIPIENT}"), RECIPIENT] {
        member.set_variables(&[("ETCD_BACKUP_ENCRYPT_TO", keys)]);
        member.run()?;
        run(&member, &["put", "key", keys])?;
        if keys.contains(',') {
            run(&member, &["backup", "now"])?;
        }
        wait_healthy(&member)?;
        member.stop()?;

        let log = std::fs::read_to_string(member.log_file())?;
        ensure!(
            !log.lines().any(|line| line.contains(r#""level":"error""#) && line.contains("backup")),
            "{log}"
        );
    }

    let said = restore_with_identity(&place)?;
    ensure!(said.contains("to revision 4"), "{said}");
    Ok(())
}

#[test]
fn a_member_without_a_key_takes_no_full_backup_once_another_one_encrypts() -> anyhow::Result<()> {
    let (place, program) = (Place::directory()?, subject_as("3.7"));
    let mut cluster = Cluster::start_with(&[&program; 3], &["--backup-url", &place.url], |_, _| Ok(()))?;
    cluster.members.iter().try_for_each(wait_healthy)?;

    cluster.members[0].set_variables(&[("ETCD_BACKUP_ENCRYPT_TO", RECIPIENT)]);
    restart(&mut cluster.members[0], &[])?;
    eventually("the member with the key uploads", || Ok(status(&cluster.members[0])?.shipper_name == "n0"))?;
    for member in &cluster.members[1..] {
        let refusal = expect(member, 1, "backup now")?;
        ensure!(refusal.contains("has no --backup-encrypt-to"), "{refusal}");
    }
    run(&cluster.members[0], &["backup", "now"]).map(drop)
}

#[test]
fn a_dry_run_names_the_full_backup_that_it_has_used() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = start(&place.url, &[])?;
    wait_healthy(&member)?;
    run(&member, &["put", "key", "value"])?;
    let stored = run(&member, &["backup", "now"])?;
    member.stop()?;

    let newest = stored.split_whitespace().last().context("the name of the full backup")?;
    std::fs::write(place.dir().join("archive").join(newest), "damaged")?;
    let said = place.expect(0, "restore --dry-run")?;
    ensure!(said.contains("the full backup with revision 1 ") && said.contains("to revision 2"), "{said}");
    Ok(())
}

#[test]
fn members_that_return_to_their_old_data_are_healthy_again() -> anyhow::Result<()> {
    let (place, program) = (Place::directory()?, subject_as("3.7"));
    let mut cluster = Cluster::start(&[&program; 3], &["--backup-url", &place.url])?;
    run(&cluster.members[0], &["put", "old", "x"])?;
    place.wait_stored(1, 2)?;
    let mut restart_all = |change: fn(&Member, &Path) -> anyhow::Result<()>| {
        for member in &mut cluster.members {
            member.kill()?;
            change(member, &member.dir().join("unmounted"))?;
        }
        cluster.members.iter_mut().try_for_each(Member::spawn)?;
        cluster.members.iter_mut().try_for_each(Member::wait_serving)
    };
    restart_all(|member, away| Ok(std::fs::rename(member.data_dir(), away)?))?;
    eventually("the empty timeline hides the data", || {
        let mut fulls = std::fs::read_dir(place.dir().join("archive/full"))?.flatten();
        Ok(fulls.any(|full| full.file_name().to_string_lossy().ends_with("-l2.db.zst")))
    })?;
    restart_all(|member, away| member.empty().and_then(|()| Ok(std::fs::rename(away, member.data_dir())?)))?;
    cluster.members.iter().try_for_each(wait_healthy)?;
    run(&cluster.members[1], &["put", "new", "x"])?;
    place.wait_stored(3, 3)?;
    let restored = place.run(&["restore", &place.url, "--dry-run"])?;
    ensure!(restored.stdout.contains("timeline 3 to revision 3 "), "{restored:?}");
    ensure!(restored.stdout.ends_with("2 keys, no gaps\n"), "{restored:?}");
    Ok(())
}

/// A new member begins a timeline during an outage. The member that held the claim must stop uploading to the old one.
#[test]
fn the_uploading_member_notices_a_timeline_that_began_during_an_outage() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = start(&place.url, &[])?;
    wait_healthy(&member)?;
    let archive = place.dir().join("archive");
    let (logs, away) = (archive.join("log/0"), place.dir().join("away"));
    std::fs::rename(&logs, &away)?;
    std::fs::write(&logs, "in the way")?;
    run(&member, &["put", "a", "b"])?;
    eventually("the upload fails", || Ok(!status(&member)?.errors.is_empty()))?;
    // The member has to find the new timeline and the working archive together.
    member.pause()?;
    let mut record: serde_json::Value =
        serde_json::from_slice(&std::fs::read(archive.join("lines/1.json"))?)?;
    record["parent"] = serde_json::json!({"line": 1, "index": 0, "revision": 0});
    record["cause"] = "unverified".into();
    record["number"] = 2.into();
    std::fs::write(archive.join("lines/2.json"), record.to_string())?;
    std::fs::remove_file(&logs)?;
    std::fs::rename(&away, &logs)?;
    member.resume()?;
    eventually("the member follows", || Ok(status(&member)?.line == 2))?;
    wait_error(&member, "joined while the backup was failing")
}

/// The data of all entries in the level-0 objects of an archive.
fn archived_entries(archive: &Path) -> anyhow::Result<Vec<u8>> {
    let mut data = Vec::new();
    for object in std::fs::read_dir(archive.join("log/0"))? {
        for chunk in backup::chunk::Chunks::new(std::fs::read(object?.path())?.into()) {
            chunk?.entries(&[])?.iter().for_each(|timed| data.extend_from_slice(&timed.entry.data));
        }
    }
    Ok(data)
}

/// The fixture has a data directory and its archive, both written by the first release. The last entry is a login.
#[test]
fn a_released_archive_is_continued_without_tokens() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let fixture = root().join("dev/interop/tests/data/backup-first-release.tar.gz");
    ensure!(Command::new("tar").arg("-xzf").arg(fixture).current_dir(place.dir()).status()?.success());
    let mut member = Member::prepare(&subject_as("3.7"), &["--backup-url", &place.url], place.dir())?;
    let mut tokens = Vec::new();
    // The second start finds a redacted login at the end of the archive.
    for round in 0..2 {
        member.spawn()?;
        eventually("the member serves", || Ok(run(&member, &["--user=root:secret", "get", "old"]).is_ok()))?;
        run(&member, &["--user=root:secret", "put", &format!("new{round}"), "x"])?;
        run(&member, &["--user=root:secret", "backup", "mark", &format!("round{round}")])?;
        let login = r#"{"name":"root","password":"secret"}"#;
        let answer =
            interop::http::request(&member.authority(), "POST", "/v3/auth/authenticate", &[], login)?;
        let answer: serde_json::Value = serde_json::from_slice(&answer.body)?;
        tokens.push(
            answer["token"].as_str().and_then(|token| token.split('.').next()).context("a token")?.to_owned(),
        );
        member.stop()?;
    }
    let entries = String::from_utf8_lossy(&archived_entries(&place.dir().join("archive"))?).into_owned();
    ensure!(entries.contains("new1") && !tokens.iter().any(|token| entries.contains(token)));
    let lines = place.list()?["lines"].clone();
    ensure!(lines[1].is_null() && lines[0]["runs"][1].is_null(), "there is a new timeline or a gap: {lines}");

    let history = place.expect(0, "history --key=old --prefix=new --revisions=1-")?;
    ensure!(history.contains("root          created new1"), "{history}");
    let mut restored = Member::prepare(&subject_as("3.7"), &[], &place.dir().join("restored"))?;
    place.restore(&restored, "m1", &format!("m1=http://{}", restored.peer_authority()), &[])?;
    restored.spawn()?;
    eventually("all keys are restored", || {
        let keys = run(&restored, &["--user=root:secret", "get", "", "--prefix", "--keys-only"]);
        Ok(keys.is_ok_and(|keys| keys.split_whitespace().eq(["new0", "new1", "old"])))
    })
}

/// The restore once refused, and recommended a state from before the mark.
#[test]
fn a_restore_waits_for_the_entries_of_a_fresh_mark() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = Member::start(&subject_as("3.7"), &["--backup-url", &place.url, "--backup-interval=3s"])?;
    run(&member, &["put", "a", "1"])?;
    place.wait_stored(1, 2)?;

    run(&member, &["put", "a", "2"])?;
    run(&member, &["backup", "mark", "fresh"])?;
    let restored = place.expect(0, "restore --dry-run --to-mark=fresh")?;
    ensure!(restored.contains("revision 3"), "{restored}");
    Ok(())
}
