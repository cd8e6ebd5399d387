//! The snapshots that searches keep: which ones are used again, kept and deleted.

use std::fs::{File, Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::ensure;
use interop::member::Member;
use interop::programs::oracle;

use crate::backup::import::{restore_upstream, save};
use crate::backup::{assert_has, expect};
use crate::undo::sources::{commands, run_all, scratch_files, search, values};

const SEARCH: &str = "undo --prefix=a/ --dry-run";

#[test]
fn searches_share_one_snapshot_and_use_it_after_a_compaction() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/1 1; put a/2 2; del a/1")?;
    let first = commands(&search(&member, 0, SEARCH)?);

    for change in ["get a/1", "put a/2 wrong", "compaction 5 --physical"] {
        run_all(&member, change)?;
        let modified = scratch_files(&member)?[0].metadata()?.modified()?;
        let found = search(&member, 0, SEARCH)?;
        assert_eq!(commands(&found), first, "{change}");

        let files = scratch_files(&member)?;
        assert_eq!(files.len(), 1, "{change}");
        assert_ne!(files[0].metadata()?.modified()?, modified, "not marked as needed after {change}");
        assert_has(&found, &format!("B  {}\n", files[0].display()));
    }

    expect(&member, 0, &first[0])?;
    search(&member, 0, "undo --exact-key=a/2 --revisions=5 --yes")?;
    assert_eq!(values(&member)?, "a/1 1 a/2 2");
    Ok(())
}

#[test]
fn a_snapshot_that_is_not_trusted_is_only_named() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put b 1; put a/1 1; del a/1")?;
    search(&member, 0, SEARCH)?;
    let file = scratch_files(&member)?.remove(0);
    let chmod = |path: &Path, mode| set_permissions(path, Permissions::from_mode(mode));
    let expect_unused = |reason: &str| {
        let found = search(&member, 2, SEARCH)?;
        assert_has(&found, reason);
        assert_has(&found, &format!("pass --snapshot={}", file.display()));
        ensure!(commands(&found).is_empty(), "{found}");

        // Only an undo that finds nothing would claim a false success.
        for line in ["history --prefix=a/", "undo --prefix=new/ --dry-run"] {
            assert_has(&search(&member, 0, line)?, reason);
        }
        Ok(())
    };

    run_all(&member, "put c 1; compaction 5 --physical; put new/1 1; del new/1")?;
    assert_eq!(commands(&search(&member, 2, SEARCH)?).len(), 1);

    for path in [&file, &member.dir().join("scratch")] {
        chmod(path, 0o777)?;
        expect_unused("another user can write it")?;
        chmod(path, 0o700)?;
    }

    run_all(&member, "put b 2; compaction 8 --physical; put new/2 1; del new/2")?;
    expect_unused("shares no data")?;

    std::fs::write(&file, &std::fs::read(&file)?[1..])?;
    expect_unused("checksum")
}

#[test]
fn an_unrelated_snapshot_does_not_make_a_search_incomplete() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put b 1")?;
    search(&member, 0, SEARCH)?;
    run_all(&member, "put c 1; put c 2; compaction 4 --physical; put a/1 1; del a/1")?;

    for line in [SEARCH, "history --prefix=a/", "undo --all-keys --dry-run"] {
        assert_has(&search(&member, 0, line)?, "Searched revisions 5 to 6");
    }
    assert_eq!(scratch_files(&member)?.len(), 2);
    Ok(())
}

#[test]
fn a_gap_after_an_earlier_snapshot_is_a_problem_only_if_its_period_was_requested() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put b 1; put a/0 0; del a/0")?;
    search(&member, 0, SEARCH)?;
    let earlier = format!("--snapshot={}", scratch_files(&member)?[0].display());
    run_all(&member, "put c 1; put c 2; compaction 6 --physical")?;
    let named = format!("--snapshot={}", save(&member, "named.db")?);
    run_all(&member, "put a/1 1; del a/1")?;

    for line in [SEARCH, "history --prefix=a/", &format!("{SEARCH} {named}")] {
        let found = search(&member, 0, line)?;
        assert_has(&found, "Searched revisions 7 to 8");
        assert_has(
            &found,
            "Warning: an earlier search has saved older history, but revisions 5-6 are missing",
        );
        assert_eq!(commands(&found).len(), 2, "{line}");
    }

    for line in ["history --prefix=a/ --revisions=3-8", &format!("{SEARCH} {earlier}")] {
        assert_has(&search(&member, 2, line)?, "INCOMPLETE: revisions 5-6 are missing");
    }
    let older = &commands(&search(&member, 0, SEARCH)?)[1];
    assert_has(&expect(&member, 2, older)?, "Nothing was restored: skipped 1 key");
    assert_has(&expect(&member, 2, &format!("{older} --allow-unverified"))?, "Restored 1 key");
    Ok(())
}

#[test]
fn a_gap_after_the_newest_incident_makes_the_search_incomplete() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put b 1; put a/0 old; del a/0")?;
    search(&member, 0, SEARCH)?;
    run_all(&member, "put a/0 new; del a/0; put c 1; put c 2; compaction 8 --physical")?;

    assert_has(&search(&member, 2, SEARCH)?, "INCOMPLETE: revisions 5-8 are missing");
    Ok(())
}

#[test]
fn a_snapshot_that_another_search_is_reading_is_not_replaced() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/1 1; del a/1")?;
    search(&member, 0, SEARCH)?;

    let reader = File::open(&scratch_files(&member)?[0])?;
    reader.lock_shared()?;
    for change in ["put b 1", "put b 2"] {
        run_all(&member, change)?;
        search(&member, 0, SEARCH)?;
        assert_eq!(scratch_files(&member)?.len(), 2, "{change}");
    }
    Ok(())
}

#[test]
fn explicit_revisions_work_in_a_shared_scratch_directory() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/1 1; del a/1")?;
    let found = commands(&search(&member, 0, SEARCH)?);
    run_all(&member, "put b 1; compaction 4 --physical; put b 2")?;

    for mode in [0o777, 0o775, 0o770] {
        set_permissions(member.dir().join("scratch"), Permissions::from_mode(mode))?;
        assert_has(&expect(&member, 0, &format!("{} --dry-run", found[0]))?, "+ a/1");
        search(&member, 0, "history --exact-key=b --revisions=5")?;
    }
    Ok(())
}

#[test]
fn a_snapshot_from_before_a_restore_is_neither_used_nor_replaced() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    run_all(&member, "put b 1; put b 2; put b 3; put b 4")?;
    let seed = save(&member, "seed.db")?;
    run_all(&member, "put a/1 abandoned; del a/1")?;
    search(&member, 0, SEARCH)?;
    let abandoned = scratch_files(&member)?.remove(0);

    restore_upstream(&mut member, &seed)?;
    for change in ["put c 1", "put c 2", "put c 3; compaction 8 --physical"] {
        run_all(&member, change)?;
        let found = search(&member, 0, SEARCH)?;
        ensure!(commands(&found).is_empty(), "{found}");
        assert_has(&found, &format!("{} (not used)", abandoned.display()));
    }
    Ok(())
}

#[test]
fn a_snapshot_with_overwritten_values_is_kept() -> anyhow::Result<()> {
    for (accident, revision) in
        [("put a/2 wrong; del a/1", 6), ("del a/1; put a/2 wrong", 5), ("put b wrong; del a/1", 6)]
    {
        let member = Member::start(&oracle(), &[])?;
        let empty = save(&member, "empty.db")?;
        run_all(&member, &format!("put a/1 1; put a/2 2; put b 1; {accident}"))?;

        search(
            &member,
            0,
            &format!("undo --prefix=a/ --deletes-only --revisions={revision} --snapshot={empty} --yes"),
        )?;
        assert_eq!(scratch_files(&member)?.len(), 1, "{accident}");
    }
    Ok(())
}
