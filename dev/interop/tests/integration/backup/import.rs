//! `etcdutl backup import` and `backup restore --snapshot-file`, with unmodified etcd.

use std::path::Path;

use anyhow::ensure;
use interop::member::Member;
use interop::programs::{etcd_version, oracle, upstream_binary};
use interop::utl::Utl;

use crate::backup::place::Place;
use crate::backup::{assert_has, expect, facts, with_client};

pub fn save(member: &Member, name: &str) -> anyhow::Result<String> {
    let path = member.dir().join(name).display().to_string();
    expect(member, 0, &format!("snapshot save {path}"))?;
    Ok(path)
}

fn import(place: &Place, code: i32, [older, newer]: [&str; 2], member: &Member) -> anyhow::Result<String> {
    place.expect(
        code,
        &format!(
            "import {older} {newer} --keep-free=1MiB --source-wal-dir={}/member/wal",
            member.data_dir().display()
        ),
    )
}

/// Restarts a member from a snapshot file, with upstream's etcdutl.
pub fn restore_upstream(member: &mut Member, file: &str) -> anyhow::Result<()> {
    member.kill()?;
    member.empty()?;

    let peer = format!("http://{}", member.peer_authority());
    let line = format!(
        "snapshot restore {file} --name=m1 --initial-cluster=m1={peer} --initial-advertise-peer-urls={peer} --data-dir={}",
        member.data_dir().display()
    );
    let ran = Utl { program: upstream_binary(etcd_version(), "etcdutl") }.run_with(
        Path::new("/"),
        &Vec::from_iter(line.split(' ')),
        &[],
    )?;
    ensure!(ran.code == 0, "{}", ran.stderr);
    member.run()
}

#[test]
fn deleted_keys_return_after_a_compaction() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = Member::start(&oracle(), &[])?;
    expect(&member, 0, "put a/1 old")?;
    let nightly = save(&member, "nightly.db")?;
    expect(&member, 0, "put a/2 new")?;
    let good = facts(&member)?;
    for line in ["del a/ --prefix", "put a/1 later", "compaction 5 --physical", "defrag"] {
        expect(&member, 0, line)?;
    }

    let now = save(&member, "now.db")?;
    assert_has(&import(&place, 1, [&now, &nightly], &member)?, "check their order");
    assert_has(
        &import(&place, 0, [&nightly, &now], &member)?,
        "Imported revisions 2 to 5. The replay matches",
    );
    assert_has(&import(&place, 1, [&nightly, &now], &member)?, "is not empty");
    assert_has(&place.expect(0, "history --prefix=a/")?, "--prefix a/ --revisions 4 --dry-run");
    assert_has(&expect(&member, 1, "backup undo --prefix=a/ --revisions=4 --yes")?, "Pass --archive");
    expect(&member, 2, &format!("backup undo --archive={} --prefix=a/ --revisions=4 --yes", place.url))?;
    assert_eq!(expect(&member, 0, "get a/ --prefix --print-value-only")?, "later\nnew\n");

    let file = member.dir().join("out.db").display().to_string();
    assert_has(&place.expect(1, &format!("restore --to-time=10:00 --snapshot-file={file}"))?, "has no times");
    assert_has(&place.expect(1, &format!("restore --snapshot-file={now}"))?, "exists");
    place.expect(0, &format!("restore --to-revision=3 --kubernetes --snapshot-file={file}"))?;
    restore_upstream(&mut member, &file)?;
    assert_eq!(
        with_client(&member, async |client| Ok(client.call(client::Op::get("a/2")).await?.kvs))?,
        good.kvs[1..]
    );
    assert_has(&expect(&member, 0, "get a/1 -w=json")?, "\"revision\":2000000003");
    Ok(())
}

#[test]
fn a_wal_of_another_history_leaves_a_gap() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    expect(&member, 0, "put a/1 old")?;
    let seed = save(&member, "seed.db")?;

    // Both restored members have the same IDs, indexes and terms.
    restore_upstream(&mut member, &seed)?;
    expect(&member, 0, "put a/2 one")?;
    let nightly = save(&member, "nightly.db")?;
    restore_upstream(&mut member, &seed)?;
    for line in ["put a/2 two", "put b 1", "put b 2", "del a/1", "compaction 6"] {
        expect(&member, 0, line)?;
    }
    let now = save(&member, "now.db")?;
    let place = Place::directory()?;
    assert_has(&import(&place, 2, [&nightly, &now], &member)?, "with a gap between them");

    assert_has(
        &place.expect(2, "history --prefix=a/ --deletes-only")?,
        "deleted a/1 between revisions 4 and 6",
    );
    let undo = format!("backup undo --archive={} --exact-key=a/1 --revisions=4-6 --yes", place.url);
    assert_has(&expect(&member, 2, &undo)?, "! a/1   skipped: a gap may hide");
    assert_has(&expect(&member, 0, &format!("{undo} --allow-unverified"))?, "may be outdated");
    assert_eq!(expect(&member, 0, "get a/1 --print-value-only")?, "old\n");

    // This key may have been written after the deletion.
    let undo = format!("backup undo --archive={} --prefix=b --revisions=4-6 --yes", place.url);
    assert_has(&expect(&member, 2, &undo)?, "Nothing was restored: skipped 1");
    assert_has(&expect(&member, 0, &format!("{undo} --force"))?, "Deleted 1 key");

    restore_upstream(&mut member, &seed)?;
    assert_has(
        &import(&Place::directory()?, 2, [&nightly, &now], &member)?,
        "does not connect the snapshots",
    );
    Ok(())
}

#[test]
fn entries_after_the_database_of_a_dead_member_are_unverified() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = Member::start(&oracle(), &[])?;
    expect(&member, 0, "put a/1 1")?;
    let nightly = save(&member, "nightly.db")?;
    expect(&member, 0, "put a/2 2")?;
    member.stop()?;
    let db = member.dir().join("db").display().to_string();
    std::fs::copy(member.data_dir().join("member/snap/db"), &db)?;
    member.run()?;
    for line in ["del a/2", "put b 1", "put b 2"] {
        expect(&member, 0, line)?;
    }

    assert_has(&import(&place, 2, [&nightly, &db], &member)?, "after revision 3 are not verified");
    assert_has(&place.expect(1, "restore --dry-run")?, "--timeline=1 --to-revision=5");
    assert_has(&place.expect(0, "restore --dry-run --timeline=1 --to-revision=5")?, "NOT VERIFIED");
    assert_has(&place.expect(1, "verify")?, "not verified");
    let undo = format!("backup undo --archive={} --prefix=a/ --revisions=4 --yes", place.url);
    assert_has(&expect(&member, 1, &undo)?, "--allow-unverified");
    assert_has(&expect(&member, 0, &format!("{undo} --allow-unverified"))?, "Restored 1 key");
    Ok(())
}

/// Overwrites `length` bytes with zeros wherever `marker` begins in the file.
fn erase(file: &Path, marker: &str, length: usize) -> anyhow::Result<()> {
    let mut bytes = std::fs::read(file)?;
    let searched = 0..bytes.len().min(1 << 20);
    let places: Vec<_> = searched.filter(|at| bytes[*at..].starts_with(marker.as_bytes())).collect();
    ensure!(!places.is_empty(), "{} lacks {marker}", file.display());

    places.into_iter().for_each(|at| bytes[at..at + length].fill(0));
    Ok(std::fs::write(file, bytes)?)
}

#[test]
fn damage_in_the_files_of_a_dead_member_is_reported() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    expect(&member, 0, "put a/1 1")?;
    let nightly = save(&member, "nightly.db")?;
    expect(&member, 0, "put a/2 in-the-database")?;
    member.stop()?;
    let db = member.dir().join("db").display().to_string();
    std::fs::copy(member.data_dir().join("member/snap/db"), &db)?;

    member.run()?;
    for line in [&format!("put a/3 only-in-the-wal{}", "x".repeat(4000)), "put b 1", "put b 2"] {
        expect(&member, 0, line)?;
    }
    member.stop()?;

    let wal = member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
    erase(&wal, "only-in-the-wal", 2048)?;
    let place = Place::directory()?;
    assert_has(&import(&place, 1, [&nightly, &db], &member)?, "after revision 3, pass --allow-damaged-wal");
    let accepted = format!("{db} --allow-damaged-wal");
    assert_has(&import(&place, 2, [&nightly, &accepted], &member)?, "damaged after entry");

    let zeros = std::fs::read(&wal)?.windows(2048).position(|bytes| bytes == [0; 2048]).unwrap_or_default();
    std::fs::File::options().write(true).open(&wal)?.set_len(zeros as u64)?;
    assert_has(&import(&Place::directory()?, 1, [&nightly, &db], &member)?, "damaged after entry");

    erase(Path::new(&db), "in-the-database", 2)?;
    assert_has(&import(&Place::directory()?, 1, [&nightly, &db], &member)?, "may be damaged");
    Ok(())
}

#[test]
fn damage_in_a_compacted_value_of_the_older_snapshot_is_refused() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    expect(&member, 0, "put a balance=1000")?;
    let nightly = save(&member, "nightly.db")?;
    for line in ["del a", "put b 1", "compaction 4 --physical"] {
        expect(&member, 0, line)?;
    }
    let now = save(&member, "now.db")?;
    erase(Path::new(&nightly), "=1000", 2)?;

    let place = Place::directory()?;
    assert_has(&import(&place, 1, [&nightly, &now], &member)?, "checksum");
    Ok(())
}
