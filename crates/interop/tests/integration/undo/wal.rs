//! `etcdctl undo` with only a WAL that cannot be replayed. `tools/check-accidents` waits for a real purge.

use anyhow::{Context as _, ensure};
use interop::member::Member;
use interop::programs::oracle;

use crate::backup::import::{restore_upstream, save};
use crate::backup::{assert_has, ctl, expect, facts};
use crate::undo::sources::{commands, grant, run_all, scratch_files, search, values};

/// Returns a member whose WAL begins after the put of `a/old`, and the flag that names the WAL.
fn member_with_short_wal() -> anyhow::Result<(Member, String)> {
    let mut member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/old 1; put b 1")?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;

    let wal = format!("--source-wal-dir={}/member/wal", member.data_dir().display());
    Ok((member, wal))
}

fn compact(member: &Member) -> anyhow::Result<()> {
    run_all(member, &format!("put c 1; compaction {} --physical", facts(member)?.revision + 1))
}

#[test]
fn unverified_values_need_their_own_consent_and_replace_nothing() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "put a/1 1; put a/2 2; put a/3 3; del a/1; del a/2; del a/3; del a/old; put a/2 later")?;
    compact(&member)?;

    let first = search(&member, 0, "undo --prefix=a/ --dry-run")?;
    let hint = first.lines().find_map(|line| line.split_once("run: etcdctl ")).context("the next command")?.1;
    let next = hint.replace("DATA_DIR", &member.data_dir().to_string_lossy());
    let found = expect(&member, 2, &next)?;
    assert_has(&found, "! a/old   the WAL has no value\n? a/1   unverified");
    ensure!(!found.contains("? a/2"), "{found}");

    assert_has(&search(&member, 2, &format!("history --exact-key=a/3 --diff {wal}"))?, "\n  | 3\n");
    assert_has(&expect(&member, 2, &format!("{next} -w json"))?, r#""unverified":["YS8x","YS8z"]"#);
    assert_eq!(scratch_files(&member)?.len(), 2);

    for flags in ["--yes", "--yes --deletes-only --revisions=7-10", "--yes --force --revisions=7"] {
        search(&member, 1, &format!("undo --prefix=a/ {wal} --allow-unverified {flags}"))?;
    }
    expect(&member, 2, &format!("{} --dry-run", commands(&found)[0]))?;
    assert_eq!(values(&member)?, "a/2 later");

    run_all(&member, "put a/3 later")?;
    ensure!(!commands(&found)[0].contains(&wal), "the command must name the copy");
    assert_has(&expect(&member, 2, &format!("{} --force", commands(&found)[0]))?, "Restored 1 key");
    assert_eq!(values(&member)?, "a/1 1 a/2 later a/3 later");
    Ok(())
}

#[test]
fn a_group_is_restored_without_the_keys_that_were_deleted_on_purpose() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "put a/retired 1; del a/retired; put a/1 1; put a/2 2; del a/1; del a/2")?;
    run_all(&member, "put a/temporary 1; del a/temporary")?;
    compact(&member)?;

    let found = search(&member, 2, &format!("undo --prefix=a/ {wal} --dry-run"))?;
    assert_has(&found, "2 keys deleted\n    2 in a/: 1, 2\n");
    let commands = commands(&found);
    assert_eq!(commands.len(), 4, "{found}");
    assert_has(&expect(&member, 2, &format!("{} --dry-run", commands[3]))?, "in 3 separate groups");

    assert_has(&expect(&member, 0, &commands[0])?, "deleted ON PURPOSE return too");
    assert_eq!(values(&member)?, "a/1 1 a/2 2 a/old 1");
    Ok(())
}

#[test]
fn a_saved_copy_that_cannot_be_extended_is_named() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "put a/1 1; del a/1")?;
    compact(&member)?;
    let line = format!("undo --prefix=a/ {wal} --dry-run");
    search(&member, 2, &line)?;

    let copy = scratch_files(&member)?.into_iter().find(|path| path.is_dir()).context("the copy")?;
    let other_search = std::fs::File::open(&copy)?;
    other_search.lock()?;

    let found = search(&member, 2, &line)?;
    assert_has(&found, "? a/1");
    assert_has(&found, &format!("pass --source-wal-dir={}", copy.display()));
    Ok(())
}

#[test]
fn a_deletion_that_names_no_keys_makes_the_list_incomplete() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let lease = grant(&member)?;
    run_all(&member, "put a/single 1; del a/single; put a/range 1; del a/r --prefix")?;
    run_all(&member, &format!("put a/leased 1 --lease={lease}; lease revoke {lease}"))?;
    compact(&member)?;

    for (prefix, code) in [("a/s", 0), ("a/r", 2), ("a/l", 2)] {
        let undo = format!("undo --prefix={prefix} {wal} --accept-wal-values --without-leases --yes");
        assert_eq!(search(&member, code, &undo)?.contains("may be incomplete"), code == 2, "{prefix}");
    }
    assert_eq!(values(&member)?, "a/leased 1 a/old 1 a/range 1 a/single 1");
    Ok(())
}

#[test]
fn only_the_branch_of_a_transaction_that_ran_is_restored() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    for (key, compare) in [
        ("a/1", r#"value("a/1") = "0""#),
        ("a/2", r#"value("a/2") = "1""#),
        ("a/3", r#"version("a/3") < "1""#),
    ] {
        run_all(&member, &format!("put {key} 0"))?;
        let txn = format!("{compare}\n\nput {key} then\n\nput {key} else\n\n");
        ctl(&member).run_with(&["txn"], &[], txn.as_bytes())?.success()?;
        run_all(&member, &format!("del {key}"))?;
    }
    compact(&member)?;

    search(&member, 0, &format!("undo --prefix=a/ {wal} --accept-wal-values --yes"))?;
    assert_eq!(values(&member)?, "a/1 then a/2 else a/3 else a/old 1");
    Ok(())
}
