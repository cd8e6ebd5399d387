//! `etcdctl undo` and `etcdctl history` on plain keys: incidents, and each source of old values.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use interop::cluster::Cluster;
use interop::member::Member;
use interop::programs::oracle;

use crate::backup::history::archived_member;
use crate::backup::import::{restore_upstream, save};
use crate::backup::place::Place;
use crate::backup::{assert_has, expect, facts};

/// Runs etcdctl commands that are separated by semicolons.
pub fn run_all(member: &Member, lines: &str) -> anyhow::Result<()> {
    lines.split("; ").try_for_each(|line| expect(member, 0, line).map(drop))
}

/// Runs a command that may save a snapshot.
pub fn search(member: &Member, code: i32, line: &str) -> anyhow::Result<String> {
    expect(member, code, &format!("{line} --scratch-dir={}/scratch", member.dir().display()))
}

/// Returns the undo commands that a search has printed, with `--yes`.
pub fn commands(printed: &str) -> Vec<String> {
    let lines = printed.lines().filter_map(|line| line.trim().strip_prefix("etcdctl "));
    let lines = lines.filter(|line| !line.starts_with("history "));
    lines.map(|line| format!("{} --yes", line.trim_end_matches(" --dry-run"))).collect()
}

/// Runs the first `history` command that an undo has printed, and returns its output.
pub fn run_history(member: &Member, code: i32, printed: &str) -> anyhow::Result<String> {
    let line = printed.lines().find_map(|line| line.trim().strip_prefix("etcdctl history "));
    expect(member, code, &format!("history {}", line.context(printed.to_owned())?))
}

pub fn values(member: &Member) -> anyhow::Result<String> {
    Ok(expect(member, 0, "get a/ --prefix")?.trim().replace('\n', " "))
}

pub fn scratch_files(member: &Member) -> anyhow::Result<Vec<PathBuf>> {
    std::fs::read_dir(member.dir().join("scratch"))?.map(|file| Ok(file?.path())).collect()
}

pub fn grant(member: &Member) -> anyhow::Result<String> {
    Ok(expect(member, 0, "lease grant 1000")?.split(' ').nth(1).context("a lease")?.to_owned())
}

#[test]
fn an_incident_is_undone_from_the_saved_snapshot_after_a_compaction() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let lease = grant(&member)?;
    run_all(
        &member,
        &format!("put a/lock 1 --lease={lease}; put a/0 0; del a/0; put a/1 1; put a/2 2; put a/3 3"),
    )?;
    run_all(&member, &format!("del a/1; put b 1; lease revoke {lease}; del a/2; del a/3; put a/3 later"))?;

    assert_has(&search(&member, 1, "undo --prefix=a/ --yes")?, "--yes requires --revisions");

    let found = search(&member, 0, "undo --prefix=a/ --dry-run")?;
    assert_eq!(scratch_files(&member)?.len(), 1);
    assert_has(&found, "Incident 1: revisions 8-12: 3 keys deleted, 1 present again");
    assert_has(&found, "Incident 2: revision 4: 1 key deleted");
    assert_eq!(scratch_files(&member)?[0].metadata()?.permissions().mode() & 0o777, 0o600);
    assert_has(&search(&member, 2, "history --prefix=a/ --since=10m")?, "regardless of their time");

    run_all(&member, "put a/4 later; compaction 14")?;
    assert_has(
        &expect(&member, 2, &commands(&found)[0])?,
        "Restored 2 keys. Present again: 1. Outside this undo: 1. Ordinary churn: 1.",
    );
    assert_eq!(values(&member)?, "a/1 1 a/2 2 a/3 later a/4 later");
    Ok(())
}

#[test]
fn a_search_with_a_mistyped_prefix_keeps_its_snapshot_for_the_second_try() -> anyhow::Result<()> {
    for command in ["undo --dry-run", "history"] {
        let member = Member::start(&oracle(), &[])?;
        run_all(&member, "put a/1 1; del a/1; put b 1")?;

        let printed = search(&member, 0, &format!("{command} --prefix=typo"))?;
        let snapshot = scratch_files(&member)?.pop().context("the snapshot is kept")?;
        assert_has(&printed, "No matching changes");
        assert_has(&printed, &format!("any more: rm {}", snapshot.display()));

        run_all(&member, "compaction 4 --physical")?;
        let found =
            search(&member, 0, &format!("undo --prefix=a/ --dry-run --snapshot={}", snapshot.display()))?;
        expect(&member, 0, &commands(&found)[0])?;
        assert_eq!(values(&member)?, "a/1 1");
    }
    Ok(())
}

#[test]
fn a_widened_range_restores_last_values_and_overwrites_nothing() -> anyhow::Result<()> {
    for uses_snapshot in [false, true] {
        let member = Member::start(&oracle(), &[])?;
        run_all(
            &member,
            "put a/1 old; put a/2 old; put a/3 old; del a/1; put a/2 new; put a/3 new; put a/4 new; del a/2",
        )?;

        let source =
            if uses_snapshot { format!(" --snapshot={}", save(&member, "now.db")?) } else { String::new() };
        search(
            &member,
            if uses_snapshot { 0 } else { 2 },
            &format!("undo --all-keys --deletes-only --revisions=5-9 --force --yes{source}"),
        )?;
        assert_eq!(values(&member)?, "a/1 old a/2 new a/3 new a/4 new");
    }
    Ok(())
}

#[test]
fn an_accident_that_reaches_beyond_the_search_is_not_called_complete() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let empty = save(&member, "empty.db")?;
    run_all(&member, "put a/1 1; put a/2 2; put a/3 3; del a/1; compaction 5; del a/2")?;
    let after_gap = commands(&search(&member, 2, &format!("undo --prefix=a/ --dry-run --snapshot={empty}"))?);
    assert_has(
        &expect(&member, 2, &format!("{} --dry-run", after_gap[0]))?,
        "may have begun before revision 6",
    );

    let found = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
    run_all(&member, "del a/3; put b 1; compaction 8")?;

    let undone = expect(&member, 2, &found[0])?;
    assert_has(&undone, "may have begun before revision 6");
    assert_has(&undone, "Deleted outside this undo: 1 in a/: 3");
    Ok(())
}

#[test]
fn the_new_snapshot_is_deleted_only_if_nothing_else_was_lost() -> anyhow::Result<()> {
    for (prefix, kept) in [("a/ --deletes-only", 0), ("a/1 --deletes-only", 1), ("a/", 1), ("typo", 1)] {
        let member = Member::start(&oracle(), &[])?;
        let older = save(&member, "older.db")?;
        run_all(&member, "put a/1 1; put a/2 2; del a/ --prefix")?;

        search(&member, 0, &format!("undo --prefix={prefix} --revisions=4 --snapshot={older} --yes"))?;
        assert_eq!(scratch_files(&member)?.len(), kept, "{prefix}");
    }
    Ok(())
}

#[test]
fn the_new_snapshot_is_kept_unless_every_deletion_was_undone() -> anyhow::Result<()> {
    for other in ["put a/1 1", "put a/3 3 --lease=LEASE; lease revoke LEASE"] {
        let member = Member::start(&oracle(), &[])?;
        let older = save(&member, "older.db")?;
        run_all(&member, "put a/1 1; put a/2 2; del a/ --prefix")?;
        run_all(&member, &other.replace("LEASE", &grant(&member)?))?;

        search(
            &member,
            0,
            &format!("undo --prefix=a/ --deletes-only --revisions=4 --snapshot={older} --yes"),
        )?;
        assert_eq!(scratch_files(&member)?.len(), 1, "{other}");
    }
    Ok(())
}

#[test]
fn all_keys_are_selected_only_on_purpose() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/1 1; put /b 1; put c 1; del ! --from-key; put c 2; del c")?;
    for (code, selection) in [(128, "--prefix="), (1, "--all-keys="), (128, "--all-keys --prefix=a")] {
        search(&member, code, &format!("undo {selection} --dry-run"))?;
    }

    let found = commands(&search(&member, 0, "history --all-keys")?);
    assert_has(&expect(&member, 2, &found[1])?, "+ /b\n+ a/1\n! c   skipped: deleted after these revisions");
    Ok(())
}

#[test]
fn snapshots_and_a_wal_are_joined() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/0 old; put a/1 old")?;
    let nightly = format!("--snapshot={}", save(&member, "nightly.db")?);
    run_all(&member, "del a/0; put a/1 new; put a/2 new; compaction 6; del a/ --prefix; put a/3 later")?;
    let noon = format!("--snapshot={}", save(&member, "noon.db")?);
    run_all(&member, "put b 1; compaction 8 --physical")?;
    let wal = format!("--source-wal-dir={}/member/wal", member.data_dir().display());

    let exact = "+ a/1\n+ a/2\n";
    for (sources, search_code, undo_code, preview) in [
        (nightly.clone(), 2, 2, "! a/0   skipped: a gap may hide"),
        (format!("{nightly} --allow-unverified"), 2, 2, "+ a/0   may be outdated\n+ a/1   may be outdated\n"),
        (noon.clone(), 0, 0, exact),
        (format!("{noon} {nightly}"), 2, 0, exact),
        (format!("{nightly} {wal}"), 0, 0, exact),
        (format!("{nightly} {noon} {wal}"), 0, 0, exact),
        (wal.clone(), 0, 0, exact),
    ] {
        let found =
            commands(&search(&member, search_code, &format!("undo --prefix=a/ --dry-run {sources}"))?);
        assert_has(&expect(&member, undo_code, &format!("{} --dry-run", found[0]))?, preview);
    }

    let undone = search(&member, 0, &format!("undo --prefix=a/ --revisions=7 --yes {nightly} {wal}"))?;
    assert_has(&undone, "Restored 2 keys");
    assert_eq!(values(&member)?, "a/1 new a/2 new a/3 later");
    Ok(())
}

#[test]
fn a_snapshot_of_another_history_is_not_used() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    run_all(&member, "put b 1")?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;
    run_all(&member, "put a/1 abandoned; del a/1")?;
    let abandoned = save(&member, "abandoned.db")?;

    restore_upstream(&mut member, &seed)?;
    run_all(&member, "put c current; put b 2; put b 3; compaction 5 --physical")?;
    let undo = format!("undo --prefix=a/ --snapshot={abandoned}");
    let found = search(&member, 2, &format!("{undo} --dry-run"))?;
    ensure!(found.contains("another history") && commands(&found).is_empty(), "{found}");
    assert_has(
        &search(&member, 1, &format!("{undo} --deletes-only --revisions=4 --yes"))?,
        "another history",
    );

    // Nothing contradicts a snapshot of another cluster if every record of its revisions is compacted.
    let other = Member::start(&oracle(), &[])?;
    run_all(&other, "put c 1; put c 2; put c 3; put c 4; compaction 5 --physical")?;
    assert_has(
        &search(&other, 1, &format!("{undo} --deletes-only --revisions=4 --yes"))?,
        "--allow-unverified",
    );
    Ok(())
}

#[test]
fn the_clusters_own_archive_continues_the_snapshot() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    run_all(
        &member,
        "put a/1 1; put a/2 2; put a/3 3; del a/1; backup now; del a/2; compaction 6; backup now; del a/3",
    )?;
    place.wait_stored(1, 7)?;

    for flags in ["--since=1h", "--deletes-only", &format!("--archive={}", place.url)] {
        let found = search(&member, 0, &format!("history --prefix=a/ {flags}"))?;
        assert_has(&found, "Incident 1: revisions 5-7, 20");
        assert_has(&expect(&member, 0, &format!("{} --dry-run", commands(&found)[0]))?, "re-create 3 keys");
    }

    for period in
        ["--revisions=2-8", "--revisions=9-", "--since=2200-01-01T00:00:00Z", "--until=2200-01-01T00:00:00Z"]
    {
        assert_has(&place.expect(2, &format!("history --prefix=a/ {period}"))?, "end at revision 7");
    }
    Ok(())
}

#[test]
fn only_the_archive_tells_a_deletion_from_an_expiry() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    let lease = grant(&member)?;
    run_all(&member, &format!("put a/1 1 --lease={lease}; del a/1; lease revoke {lease}"))?;
    place.wait_stored(1, 3)?;

    let found = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
    assert_has(&expect(&member, 2, &found[0])?, "! a/1   skipped: its lease");
    Ok(())
}

#[test]
fn the_newest_timeline_is_the_default() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = archived_member(&place, &[])?;
    for timeline in [2, 3] {
        member.stop()?;
        member.empty()?;
        place.restore(&member, "m1", &format!("m1=http://{}", member.peer_authority()), &[])?;
        member.run()?;
        run_all(&member, "put a/1 1")?;
        place.wait_stored(timeline, facts(&member)?.revision)?;

        run_all(&member, "del a/1")?;
        let revision = facts(&member)?.revision;
        place.wait_stored(timeline, revision)?;
        assert_has(&place.expect(0, "history --prefix=a/")?, &format!("--timeline {timeline} "));
        search(
            &member,
            0,
            &format!("undo --prefix=a/ --revisions={revision} --archive={} --yes", place.url),
        )?;
        assert_eq!(values(&member)?, "a/1 1");
    }
    Ok(())
}

#[test]
fn a_user_without_root_undoes_from_the_live_history() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &["--bcrypt-cost=4"])?;
    let [own, foreign] = [grant(&member)?, grant(&member)?];
    run_all(
        &member,
        &format!(
            "put a/1 1 --lease={own}; put b 1 --lease={foreign}; del a/1; user add root:r; user add app:hunter2"
        ),
    )?;
    run_all(
        &member,
        "role add app; role grant-permission app readwrite a/ --prefix; user grant-role app app; auth enable",
    )?;

    assert_has(&search(&member, 1, "--user=app:hunter2 undo --prefix=a/ --dry-run")?, "needs the root role");
    assert_has(&search(&member, 0, "--user=root:r undo --prefix=a/ --dry-run")?, " --user=root ");
    for (command, row) in [
        ("undo --revisions=4 --exact-key=a/1", "+ a/1"),
        ("undo --revisions=4 --deletes-only --prefix=a/", "+ a/1"),
        ("backup revert --to-revision=3 --prefix=a/", "! a/1"),
    ] {
        assert_has(&expect(&member, 0, &format!("--user=app:hunter2 {command} --dry-run"))?, row);
    }
    Ok(())
}

#[test]
fn a_copied_database_and_the_wal_of_a_later_member_are_accepted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&oracle()], &[])?;
    let first = &mut cluster.members[0];
    run_all(first, "put a/1 1")?;
    first.stop()?;
    let copy = first.dir().join("db").display().to_string();
    std::fs::copy(first.data_dir().join("member/snap/db"), &copy)?;
    first.run()?;

    let joined = cluster.join(&oracle(), &[], &[])?;
    cluster.members[joined].wait_serving()?;
    let member = &cluster.members[joined];
    run_all(member, "del a/1; put b 1; compaction 4")?;
    let wal = format!("--source-wal-dir={}/member/wal", member.data_dir().display());

    let import = format!("import {copy} {} {wal} --keep-free=1MiB", save(member, "now.db")?);
    assert_has(&Place::directory()?.expect(1, &import)?, "--skip-hash-check");
    assert_has(&Place::directory()?.expect(0, &format!("{import} --skip-hash-check"))?, "revisions 2 to 4");
    for ending in ["#1", "?a", "/#"] {
        let mut place = Place::directory()?;
        place.url = format!("file://{}/a{ending}", place.dir().display());
        assert_has(&place.expect(1, &import)?, "ends the path");
    }

    let undo = format!("undo --prefix=a/ --revisions=3 --snapshot={copy} {wal} --yes");
    assert_has(&search(member, 1, &undo)?, "--skip-hash-check");
    assert_has(&search(member, 0, &format!("{undo} --skip-hash-check"))?, "Restored 1 key");
    Ok(())
}
