//! Tests the backup of a member whose database is changed while it is stopped.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use interop::cluster::{ask, eventually};
use interop::member::{Member, remove_checksums};
use interop::programs::{retcd_binary, subject};
use interop::scripts::put;
use interop::utl::{Ran, Utl};
use proto::etcdserverpb as pb;

use super::outage::during_outage;
use super::place::Place;
use super::run;
use crate::corruption::page_checksums::database;

pub fn enable_auth(member: &Member) -> anyhow::Result<()> {
    let user = pb::AuthUserAddRequest { name: "root".into(), password: "old".into(), ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    ask::<pb::AuthUserAddResponse>(member, "/etcdserverpb.Auth/UserAdd", &user)?;
    ask::<pb::AuthUserGrantRoleResponse>(member, "/etcdserverpb.Auth/UserGrantRole", &grant)?;
    ask::<pb::AuthEnableResponse>(member, "/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {})
        .map(drop)
}

/// Runs retcd's `etcdutl` in the directory that holds the member's `data`.
pub fn etcdutl(member: &Member, args: &[&str]) -> anyhow::Result<Ran> {
    Utl { program: retcd_binary("etcdutl") }.run(member.dir(), args)
}

#[test]
fn an_offline_change_gets_a_full_backup_and_no_replay_crosses_it() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let url = format!("file://{}", archive.path().display());
    let full_backups = || {
        let files = std::fs::read_dir(archive.path().join("full")).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = files.map(|entry| entry.path()).collect();
        paths.retain(|path| path.extension().is_some_and(|kind| kind == "zst"));
        paths.sort();
        paths
    };
    let restore = |member: &Member, point: &[&str]| {
        etcdutl(member, &[&["backup", "restore", &url, "--dry-run"], point].concat())
    };

    let mut member =
        Member::start(&subject(), &["--backup-url", &url, "--bcrypt-cost=4", "--backup-interval=100ms"])?;
    ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put("first", ""))?;
    eventually("the first full backup", || Ok(full_backups().len() == 1))?;
    enable_auth(&member)?;
    member.stop()?;

    let changes: [fn(&Member) -> anyhow::Result<()>; 3] = [
        |member| etcdutl(member, &["auth", "disable", "--data-dir=data"]).map(drop),
        |member| {
            etcdutl(
                member,
                &["auth", "reset-root", "--data-dir=data", "--new-password=new", "--bcrypt-cost=4"],
            )
            .map(drop)
        },
        // This is what any commit by upstream's tools does.
        |member| {
            let mut bytes = std::fs::read(database(member))?;
            remove_checksums(&mut bytes);
            Ok(std::fs::write(database(member), bytes)?)
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let before = full_backups().len();
        change(&member)?;
        member.run()?;
        ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put(&number.to_string(), ""))?;
        eventually("another full backup", || Ok(full_backups().len() > before))?;
        eventually("the write can be restored", || {
            Ok(restore(&member, &[&format!("--to-revision={}", number + 3)])?.code == 0)
        })?;
        member.stop()?;
    }
    let verified = etcdutl(&member, &["backup", "verify", &url])?;
    ensure!(verified.code == 0, "{verified:?}");

    // Release 0.3.0 took none of those full backups.
    full_backups().get(1..).context("full backups")?.iter().try_for_each(std::fs::remove_file)?;
    for ran in [
        restore(&member, &[])?,
        restore(&member, &["--to-revision=3"])?,
        etcdutl(&member, &["backup", "verify", &url])?,
    ] {
        ensure!(
            ran.code == 1 && ran.stderr.contains("The last verified point is --to-revision=2"),
            "{ran:?}"
        );
    }

    // The first change was made at revision 2, so that revision lacks it too.
    let refused = restore(&member, &["--to-revision=2"])?;
    ensure!(refused.code == 1 && refused.stderr.contains("--timeline=1 --to-revision=2"), "{refused:?}");
    let accepted = restore(&member, &["--timeline=1", "--to-revision=2"])?;
    ensure!(accepted.code == 0 && accepted.stdout.contains("NOT VERIFIED"), "{accepted:?}");
    follow_advice_of_verify(&mut member, &url)
}

/// Checks that a verification that fails because of a lost full backup asks for a new one, and then says how long it fails.
fn follow_advice_of_verify(member: &mut Member, url: &str) -> anyhow::Result<()> {
    let failed = etcdutl(member, &["backup", "verify", url])?;
    ensure!(failed.code == 1 && failed.stdout.contains("run `etcdctl backup now`"), "{failed:?}");
    member.run()?;
    run(member, &["--user=root:new", "backup", "now"])?;
    member.stop()?;

    let failed = etcdutl(member, &["backup", "verify", url])?;
    ensure!(failed.code == 1 && failed.stdout.contains("fails until retention deletes"), "{failed:?}");
    Ok(())
}

#[test]
fn a_restore_to_a_mark_includes_no_later_offline_change() -> anyhow::Result<()> {
    let changes = [
        &["auth", "disable", "--data-dir=data"][..],
        &["auth", "reset-root", "--data-dir=data", "--new-password=new", "--bcrypt-cost=4"],
    ];

    for change in changes {
        let place = Place::directory()?;
        let flags = ["--backup-url", &place.url, "--bcrypt-cost=4", "--backup-interval=100ms"];
        let mut member = Member::start(&subject(), &flags)?;
        ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put("secret", ""))?;
        place.wait_stored(1, 2)?;
        enable_auth(&member)?;
        run(&member, &["--user=root:old", "backup", "mark", "before"])?;
        member.stop()?;

        let before = place.expect(0, "restore --dry-run --to-mark=before")?;
        ensure!(!before.contains("NOT VERIFIED"), "{before}");

        etcdutl(&member, change)?;
        member.run()?;
        member.stop()?;

        let after = place.expect(0, "restore --dry-run --to-mark=before")?;

        // The first line of a dry run names the full backup.
        let full_backup = |text: &str| text.split(", then ").next().map(str::to_owned);
        ensure!(
            full_backup(&after) == full_backup(&before) && !after.contains("Not checked"),
            "{before}\n{after}"
        );
    }
    Ok(())
}

#[test]
fn entries_that_no_full_backup_leads_to_are_not_offered() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let flags = ["--backup-url", &place.url, "--bcrypt-cost=4", "--backup-interval=100ms"];
    let mut member = Member::start(&subject(), &flags)?;
    ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put("before", ""))?;
    place.wait_stored(1, 2)?;
    enable_auth(&member)?;
    member.stop()?;
    etcdutl(&member, &["auth", "disable", "--data-dir=data"])?;

    during_outage(&place, || {
        member.run()?;
        for key in ["lost", "in the next full backup"] {
            ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put(key, ""))?;
        }
        member.stop()
    })?;
    member.run()?;
    ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put("after", ""))?;
    eventually("the last write is stored", || {
        Ok(place.list()?["lines"][0]["runs"][1]["to"]["revision"] == 5)
    })?;

    let runs = place.list()?["lines"][0]["runs"].clone();
    ensure!(runs[0]["to"]["revision"] == 2 && runs[1]["from"]["revision"] == 4, "{runs}");
    ensure!(place.expect(1, "restore --dry-run --to-revision=3")?.contains("--timeline=1 --to-revision=2"));
    ensure!(place.expect(0, "restore --dry-run")?.contains("4 keys"));
    Ok(())
}

#[test]
fn a_restore_does_not_bring_back_a_password_that_was_reset() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let flags = ["--backup-url", &place.url, "--bcrypt-cost=4", "--backup-interval=100ms"];
    let mut member = Member::start(&subject(), &flags)?;
    ask::<pb::PutResponse>(&member, "/etcdserverpb.KV/Put", &put("secret", ""))?;
    place.wait_stored(1, 2)?;
    enable_auth(&member)?;
    member.stop()?;

    etcdutl(&member, &["auth", "reset-root", "--data-dir=data", "--new-password=new", "--bcrypt-cost=4"])?;
    member.run()?;
    member.stop()?;
    place.expect(0, "restore --dry-run")?;
    place.expect(0, "verify")?;

    let fulls = std::fs::read_dir(place.dir().join("archive/full"))?.flatten().map(|entry| entry.path());
    std::fs::remove_file(fulls.max().context("no full backup")?)?;
    for command in ["restore --dry-run", "restore --dry-run --to-revision=2", "verify"] {
        ensure!(place.expect(1, command)?.contains("not verified"), "{command}");
    }
    follow_advice_of_verify(&mut member, &place.url)
}
