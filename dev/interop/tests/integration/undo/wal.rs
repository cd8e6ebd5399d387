//! `etcdctl undo` with only a WAL that cannot be replayed. `tools/check-accidents` waits for a real purge.

use anyhow::{Context as _, ensure};
use interop::member::Member;
use interop::programs::oracle;
use serde_json::json;

use crate::backup::import::{restore_upstream, save};
use crate::backup::{assert_has, ctl, expect, facts};
use crate::undo::kubernetes::Objects;
use crate::undo::sources::{commands, grant, run_all, run_history, scratch_files, search, values};

/// Returns a member whose WAL begins after the put of `a/old`, and the flag that names the WAL.
pub fn member_with_short_wal() -> anyhow::Result<(Member, String)> {
    let mut member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/old 1; put b 1")?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;

    let wal = format!("--source-wal-dir={}/member/wal", member.data_dir().display());
    Ok((member, wal))
}

pub fn compact(member: &Member) -> anyhow::Result<()> {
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
    assert_has(&found, ": 4 keys deleted, 1 present again\n    4 in a/: 1, 2, 3, ...\n    Unverified");

    assert_has(&search(&member, 2, &format!("history --exact-key=a/3 --diff {wal}"))?, "\n-3\n");
    assert_has(&expect(&member, 2, &format!("{next} -w json"))?, r#""unverified":["YS8x","YS8z"]"#);
    assert_eq!(scratch_files(&member)?.len(), 2);

    for flags in ["--yes", "--yes --deletes-only --revisions=7-10", "--yes --force --revisions=7"] {
        search(&member, 1, &format!("undo --prefix=a/ {wal} --allow-unverified {flags}"))?;
    }
    let preview = expect(&member, 2, &format!("{} --dry-run", commands(&found)[0]))?;
    assert_has(&preview, "+ a/1   unverified\n+ a/3   unverified\n= a/2   kept");
    assert_has(&preview, "! a/old   skipped: no source has its value");
    assert_eq!(values(&member)?, "a/2 later");

    run_all(&member, "put a/3 later")?;
    ensure!(!commands(&found)[0].contains(&wal), "the command must name the copy");
    assert_has(&expect(&member, 2, &format!("{} --force", commands(&found)[0]))?, "Restored 1 key");
    assert_eq!(values(&member)?, "a/1 1 a/2 later a/3 later");
    Ok(())
}

#[test]
fn an_unverified_incident_is_restored_without_the_keys_that_were_deleted_on_purpose() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "put a/retired 1; del a/retired; put a/1 1; put a/2 2; del a/1; del a/2")?;
    run_all(&member, "put a/temporary 1; del a/temporary")?;
    compact(&member)?;

    let found = search(&member, 2, &format!("undo --prefix=a/ {wal} --dry-run"))?;
    assert_has(&found, "2 keys deleted\n    2 in a/: 1, 2\n");
    let commands = commands(&found);
    assert_eq!(commands.len(), 3, "{found}");

    assert_has(&expect(&member, 0, &commands[1])?, "restored values are unverified");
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
    assert_has(&found, "1 in a/: 1");
    assert_has(&found, &format!("pass --source-wal-dir={}", copy.display()));
    Ok(())
}

#[test]
fn only_a_deletion_that_can_hide_selected_keys_makes_the_result_incomplete() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    let old_lease = grant(&member)?;
    run_all(&member, "put b 1")?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;
    let wal = format!("--source-wal-dir={}/member/wal", member.data_dir().display());

    let lease = grant(&member)?;
    run_all(
        &member,
        "put a/single 1; del a/single; put a/range 1; put a/rest 1; put a/route 1; del a/r --prefix",
    )?;
    run_all(
        &member,
        &format!("put a/leased 1 --lease={lease}; lease revoke {lease}; lease revoke {old_lease}"),
    )?;
    compact(&member)?;

    for (selection, code) in [
        ("--prefix=a/s", 0),
        ("--exact-key=a/rest", 0),
        ("--single-key=a/route", 2),
        ("--prefix=a/ra", 2),
        ("--prefix=a/l --without-leases", 2),
    ] {
        let undone = search(&member, code, &format!("undo {selection} {wal} --accept-wal-values --yes"))?;
        assert_eq!(undone.contains("may be incomplete"), code == 2, "{selection}");
    }
    assert_eq!(values(&member)?, "a/leased 1 a/range 1 a/rest 1 a/route 1 a/single 1");
    Ok(())
}

#[test]
fn what_the_uncompacted_history_has_is_not_missing_from_the_wal() -> anyhow::Result<()> {
    for (before_search, after_search, code) in [
        ("put b 3", "put b 4", 0),
        ("put b 3", "put b 4; lease grant 100; put a/2 later", 0),
        ("put b 3; del a/none --prefix", "get b", 0),
        ("put b 3", "put a/1 hidden; del a/1; put b 4; compaction 11", 2),
    ] {
        let (member, wal) = member_with_short_wal()?;
        run_all(&member, "put a/1 1; del a/1")?;
        compact(&member)?;
        run_all(&member, &format!("put b 2; {before_search}"))?;
        let found = search(&member, 2, &format!("undo --prefix=a/ {wal} --dry-run"))?;

        run_all(&member, after_search)?;
        let undone = expect(&member, code, &commands(&found)[0])?;
        assert_has(&undone, "Restored 1 key.");
        assert_eq!(undone.contains("the WAL ends at"), code == 2, "{undone}");
    }
    Ok(())
}

#[test]
fn a_copy_that_was_deleted_too_does_not_pass_for_the_original() -> anyhow::Result<()> {
    for (key, is_copy_compacted) in
        [("secrets/shop/db", true), ("configmaps/shop/db", true), ("secrets/shop/db", false)]
    {
        let (member, wal) = member_with_short_wal()?;
        let mut objects = Objects::on(member, "/registry/")?;
        objects.create(&[key], None)?;
        objects.set(key, "labels", json!({ "version": "the-original" }))?;
        objects.delete(&[key])?;
        objects.create(&[key], None)?;
        compact(&objects.member)?;
        objects.delete(&[key])?;

        let undo = format!("undo --kube-namespace=shop {wal}");
        if is_copy_compacted {
            compact(&objects.member)?;
            let undone = search(&objects.member, 2, &format!("{undo} --accept-wal-values --yes"))?;
            let history =
                undone.split('`').find_map(|part| part.strip_prefix("etcdctl ")).context("a command")?;
            assert_has(&expect(&objects.member, 2, history)?, "the-original");
        } else {
            let found = search(&objects.member, 2, &format!("{undo} --dry-run"))?;
            assert_has(&found, "Incident 1: revision");
            assert_has(&found, "Incident 2: WAL index");
        }
    }
    Ok(())
}

#[test]
fn a_copy_that_has_expired_or_returned_does_not_hide_the_original() -> anyhow::Result<()> {
    let skipped = "! a/1   skipped: deleted after these revisions";
    for (original, before_search, after_search, row) in [
        ("", "put a/1 copy --lease=ID; lease revoke ID", "get b", skipped),
        ("", "put a/1 original --lease=ID; lease revoke ID", "get b", skipped),
        (" --lease=ID", "put a/1 original --lease=ID; lease revoke ID", "get b", skipped),
        (" --lease=ID", "get b", "put a/1 original --lease=ID; lease revoke ID", skipped),
        ("", "put a/1 copy; del a/1; put a/1 copy", "get b", "= a/1   kept"),
        ("", "get b", "put a/1 copy; del a/1; put a/1 copy", "= a/1   kept"),
    ] {
        let (member, wal) = member_with_short_wal()?;
        run_all(&member, &format!("put a/1 original{original}; del a/1").replace("ID", &grant(&member)?))?;
        run_all(&member, &before_search.replace("ID", &grant(&member)?))?;
        compact(&member)?;
        let found = search(&member, 2, &format!("undo --prefix=a/ {wal} --dry-run"))?;

        run_all(&member, &after_search.replace("ID", &grant(&member)?))?;
        assert_has(&expect(&member, 2, &commands(&found)[0])?, row);
    }
    Ok(())
}

#[test]
fn an_undo_of_two_deletions_of_a_key_is_incomplete_if_their_values_differ() -> anyhow::Result<()> {
    for (second, code) in [("copy", 2), ("original", 0)] {
        let (member, wal) = member_with_short_wal()?;
        run_all(&member, &format!("put a/1 original; del a/1; put a/1 {second}; del a/1"))?;
        let snapshot = save(&member, "both.db")?;
        let exact =
            format!("undo --prefix=a/ --snapshot={snapshot} --deletes-only --revisions=5-7 --dry-run");
        assert_has(&search(&member, code, &exact)?, "a/1 was deleted more than once");
        compact(&member)?;

        let late = format!("undo --prefix=a/ {wal} --scratch-dir={}/late", member.dir().display());
        let records = expect(&member, 2, &format!("{late} --dry-run -w json"))?;
        assert_has(&records, r#""unverified":["YS8x"]"#);
        let undone = expect(&member, code, &format!("{late} --accept-wal-values --yes"))?;
        assert_has(&undone, "a/1 was deleted more than once");
        assert_eq!(values(&member)?, format!("a/1 {second} a/old 1"));
    }
    Ok(())
}

#[test]
fn a_copy_does_not_hide_an_original_that_only_a_snapshot_has() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    let lease = grant(&member)?;
    run_all(&member, &format!("put a/1 original; put a/2 original --lease={lease}; put a/3 original"))?;
    run_all(&member, &format!("put kept/1 original; put kept/2 original --lease={lease}"))?;
    let nightly = save(&member, "nightly.db")?;
    run_all(&member, "del a/ --prefix; put b 1")?;
    compact(&member)?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;
    // A restore resets the Raft index, whereas a purge does not.
    run_all(&member, &["put c 1"; 20].join("; "))?;

    let expiry = "put a/1 copy --lease=ID; put a/2 copy --lease=ID; lease revoke ID";
    run_all(&member, &expiry.replace("ID", &grant(&member)?))?;
    ctl(&member).run_with(&["txn"], &[], b"create(\"a/3\") = \"0\"\n\nput a/3 copy\n\n\n")?.success()?;
    run_all(&member, &format!("del a/3; put kept/1 newer --lease={lease}; put kept/2 newer"))?;
    run_all(&member, "del kept/1; del kept/2")?;
    compact(&member)?;

    let wal = member.data_dir().join("member/wal");
    let undo = format!("undo --snapshot={nightly} --source-wal-dir={}", wal.display());
    assert_has(&search(&member, 2, &format!("{undo} --prefix=a/ --dry-run"))?, "3 in a/: 1, 2, 3\n");
    let preview = search(&member, 2, &format!("{undo} --prefix=a/ --accept-wal-values --dry-run"))?;
    assert_has(&preview, "Deleted outside this undo: 2 in a/: 1, 2\n");

    // These keys have only gained or lost a lease.
    search(&member, 0, &format!("{undo} --prefix=kept/ --accept-wal-values --yes"))?;
    assert_has(&expect(&member, 0, "get kept/ --prefix")?, "kept/1\nnewer\nkept/2\nnewer");
    Ok(())
}

#[test]
fn an_expired_original_is_named_if_expired_keys_are_wanted() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let writes = "put a/1 original --lease=ID; lease revoke ID; put a/1 copy; del a/1";
    run_all(&member, &writes.replace("ID", &grant(&member)?))?;
    compact(&member)?;

    let undo = format!("undo --prefix=a/ --without-leases {wal} --accept-wal-values --yes");
    assert_has(&search(&member, 2, &undo)?, "a/1 was deleted more than once");
    Ok(())
}

#[test]
fn an_expired_copy_does_not_return_with_a_new_lease_of_the_same_id() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let grant_fixed_id = || -> anyhow::Result<()> {
        let body = r#"{"TTL":1000,"ID":7}"#;
        let answer = interop::http::request(&member.authority(), "POST", "/v3/lease/grant", &[], body)?;
        assert_eq!(answer.status, 200);
        Ok(())
    };

    grant_fixed_id()?;
    run_all(&member, "put a/1 original; del a/1; put a/1 copy --lease=7; lease revoke 7")?;
    grant_fixed_id()?;
    compact(&member)?;

    let undone = search(&member, 2, &format!("undo --prefix=a/ {wal} --accept-wal-values --yes"))?;
    assert_has(&undone, "! a/1   skipped: deleted after these revisions");
    assert_eq!(values(&member)?, "a/old 1");
    Ok(())
}

#[test]
fn a_pod_that_was_replaced_before_the_accident_leaves_no_doubt() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let mut objects = Objects::on(member, "/registry/")?;
    let owner = "statefulsets/shop/web";
    let pod = "pods/shop/web-0";
    objects.create(&[owner], None)?;
    objects.create(&[pod], Some(owner))?;
    objects.delete(&[pod])?;
    objects.create(&[pod], Some(owner))?;
    objects.delete(&[owner, pod])?;
    compact(&objects.member)?;

    let undo = format!("undo --kube-namespace=shop {wal}");
    let undone = search(&objects.member, 0, &format!("{undo} --accept-wal-values --yes"))?;
    assert_has(&undone, "Restored 2 keys");

    // A search cannot verify what it infers about the deletions in the WAL.
    assert_has(&search(&objects.member, 2, &format!("{undo} --dry-run"))?, "No matching changes");
    Ok(())
}

#[test]
fn a_put_that_keeps_the_value_or_the_lease_is_restored_as_it_was_stored() -> anyhow::Result<()> {
    for puts in [
        "put a/1 last; put a/1 --ignore-value --lease=ID",
        "put a/1 first --lease=ID; put a/1 last --ignore-lease",
        "put a/1 first; put a/1 last; put a/1 --ignore-value; put a/1 --ignore-value --lease=ID",
    ] {
        let (member, wal) = member_with_short_wal()?;
        run_all(&member, &format!("{puts}; del a/1").replace("ID", &grant(&member)?))?;
        compact(&member)?;

        let undone = search(&member, 0, &format!("undo a/1 {wal} --accept-wal-values --yes"))?;
        assert_has(&undone, "gets its old lease back");
        assert_eq!(values(&member)?, "a/1 last a/old 1");
    }
    Ok(())
}

#[test]
fn a_wal_gives_the_same_incidents_and_rows_as_the_live_history() -> anyhow::Result<()> {
    for accident in [
        "put a/1 1; put a/2 2; put a/n 1 --lease=ID; lease revoke ID; del a/1; del a/2",
        "put a/1 1; put a/2 2; put a/n 1 --lease=ID; put a/m 1 --lease=ID; del a/1; lease revoke ID; del a/2; put a/2 new",
        "put a/1 1; put a/2 2; put a/3 3; del a/3; put a/4 4; del a/1; del a/2; put a/1 1",
        "put a/1 1; put a/2 2; del a/1; del a/2; put a/1 copy --lease=ID; lease revoke ID",
    ] {
        let (member, wal) = member_with_short_wal()?;
        run_all(&member, &accident.replace("ID", &grant(&member)?))?;
        let outline = |code, search: &str| -> anyhow::Result<Vec<String>> {
            let found = expect(&member, code, search)?;
            let preview =
                ctl(&member).run(&Vec::from_iter(commands(&found)[0].split(' ').chain(["--dry-run"])))?;

            let counts = found.lines().filter(|line| line.starts_with("Incident") || line.contains("churn"));
            let counts = counts.filter_map(|line| line.rsplit(": ").next());
            let rows = preview.stdout.lines().filter(|line| line.starts_with(['+', '=', '!']));
            let rows = rows.map(|row| row.trim_end_matches("   unverified"));
            Ok(counts.chain(rows).map(str::to_owned).chain([preview.code.to_string()]).collect())
        };

        let undo = format!("undo --prefix=a/ --dry-run --scratch-dir={}", member.dir().display());
        let exact = outline(0, &format!("{undo}/exact"))?;
        compact(&member)?;
        assert_eq!(outline(2, &format!("{undo}/late {wal}"))?, exact, "{accident}");
    }
    Ok(())
}

#[test]
fn objects_that_were_created_again_are_named_with_their_old_values() -> anyhow::Result<()> {
    for (key, field, old) in [
        ("secrets/shop/db", "data", json!({ "password": "old-value" })),
        ("persistentvolumeclaims/shop/db", "spec", json!({ "volumeName": "old-value" })),
        ("configmaps/shop/db", "data", json!({ "mode": "old-value" })),
    ] {
        let (member, wal) = member_with_short_wal()?;
        let mut objects = Objects::on(member, "/registry/")?;
        objects.create(&[key, "roles/shop/by-hand"], None)?;
        objects.written.get_mut(key).context("the object")?[field] = old;
        objects.set(key, "labels", json!({}))?;
        objects.request_deletion("namespaces/shop")?;
        objects.delete(&[key, "roles/shop/by-hand", "namespaces/shop"])?;
        objects.create(&["namespaces/shop", key], None)?;
        let copy = objects.stored(key)?;
        compact(&objects.member)?;

        let found = search(&objects.member, 2, &format!("undo --kube-namespace=shop {wal} --dry-run"))?;
        let undone = objects.undo(2, &format!("{} --force", commands(&found)[0]))?;
        assert_has(&undone, "Restored 1 key. Present again: 2.");
        assert_has(&undone, &format!("= /registry/{key}   kept"));
        assert_eq!(undone.contains("were on /registry/persistentvolumes/old-value"), field == "spec");
        ensure!(commands(&undone).is_empty(), "{undone}");

        assert_has(&run_history(&objects.member, 2, &undone)?, "old-value");
        assert_eq!(objects.stored(key)?, copy);
    }
    Ok(())
}

#[test]
fn a_stuck_namespace_returns_with_what_it_has_lost_in_the_wal() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let mut objects = Objects::on(member, "/registry/")?;
    objects.create(&["roles/shop/retired", "secrets/shop/a"], None)?;
    objects.delete(&["roles/shop/retired"])?;
    objects.request_deletion("namespaces/shop")?;
    objects.delete(&["secrets/shop/a"])?;
    compact(&objects.member)?;

    let found = search(&objects.member, 2, &format!("undo --kube-namespace=shop {wal} --dry-run"))?;
    assert_has(&found, "2 keys deleted, 1 still terminating");
    let stuck =
        commands(&found).into_iter().find(|command| !command.contains("retired")).context("a command")?;
    assert_has(&objects.undo(2, &stuck)?, "Restored 2 keys.");
    assert_eq!(objects.stored("roles/shop/retired")?, "");
    Ok(())
}

#[test]
fn a_stuck_namespace_is_not_confused_with_its_predecessor_in_the_wal() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let mut objects = Objects::on(member, "/registry/")?;
    let namespace = "namespaces/shop";
    objects.create(&["roles/shop/retired"], None)?;
    objects.request_deletion(namespace)?;
    objects.delete(&["roles/shop/retired", namespace])?;
    objects.create(&[namespace, "secrets/shop/a"], None)?;
    objects.request_deletion(namespace)?;
    objects.delete(&["secrets/shop/a"])?;
    compact(&objects.member)?;

    let found = search(&objects.member, 2, &format!("undo --kube-namespace=shop {wal} --dry-run"))?;
    let (newer, older) = found.split_once("Incident 2").context("two incidents")?;
    let row = "\n    1 in /registry/namespaces/: shop\n    1 in /registry/";
    assert_has(newer, &format!("2 keys deleted, 1 still terminating{row}secrets/: shop/a\n"));
    assert_has(older, &format!("2 keys deleted{row}roles/: shop/retired\n"));
    assert_has(&objects.undo(2, &format!("{} --dry-run", commands(&found)[0]))?, "cancels its deletion");
    Ok(())
}

#[test]
fn a_deletion_that_is_under_way_is_numbered_by_its_request() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let mut objects = Objects::on(member, "/registry/")?;
    let key = "secrets/shop/a";
    objects.create(&[key], None)?;
    objects.delete(&[key])?;
    objects.create(&[key], None)?;
    objects.request_deletion(key)?;
    objects.create(&["roles/ci/later"], None)?;
    objects.delete(&["roles/ci/later"])?;

    let undo = format!("undo --all-keys --dry-run --scratch-dir={}", objects.member.dir().display());
    let exact = expect(&objects.member, 0, &format!("{undo}/exact"))?;
    compact(&objects.member)?;
    let late = expect(&objects.member, 2, &format!("{undo}/late {wal}"))?;
    for found in [exact, late] {
        let incidents = found.lines().filter(|line| line.starts_with("Incident"));
        let are_terminating = Vec::from_iter(incidents.map(|line| line.ends_with("still terminating")));
        assert_eq!(are_terminating, [false, true, false], "{found}");
    }
    Ok(())
}

#[test]
fn incidents_that_no_command_can_separate_say_so() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "put a/1 original; del a/1; put a/1 copy; del a/1; put a/2 1; del a/2")?;
    run_all(&member, "put a/3 1; del a/3; put a/3 1; del a/3; put a/3 1")?;
    compact(&member)?;

    let found = search(&member, 2, &format!("undo --prefix=a/ {wal} --dry-run"))?;
    let warned = found.split("\nIncident ").skip(1).map(|incident| incident.contains("It shares keys"));
    assert_eq!(Vec::from_iter(warned), [false, true, true], "{found}");
    assert_has(&found, "present again with the same value or UID: 1 key.");
    Ok(())
}

#[test]
fn a_key_that_is_older_than_the_wal_is_named_if_it_was_created_again() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "del a/old; put a/old new")?;
    compact(&member)?;

    assert_has(
        &search(&member, 2, &format!("undo a/old {wal} --accept-wal-values --yes"))?,
        "= a/old   kept",
    );
    Ok(())
}

#[test]
fn history_lists_the_overwritten_values_in_a_wal() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(
        &member,
        "put a/1 good; put a/1 bad; put a/old good; put a/old bad; put a/2 good; del a/2; put a/2 bad",
    )?;
    compact(&member)?;
    run_all(&member, "put a/1 exact")?;

    for key in ["a/1", "a/old", "a/2"] {
        let listed = search(&member, 2, &format!("history {key} --diff {wal}"))?;
        assert_has(&listed, &format!("{key} (unverified)"));
        assert_has(&listed, "\n-good\n");
        assert_eq!(listed.matches("\n+exact\n").count(), usize::from(key == "a/1"), "{listed}");
    }

    let records = search(&member, 2, &format!("history a/2 --diff {wal} -w json"))?;
    assert_eq!(records.matches(r#"{"type":"unverified-change","index":"#).count(), 3, "{records}");
    Ok(())
}

#[test]
fn a_snapshot_and_a_wal_that_does_not_reach_it_give_one_plan() -> anyhow::Result<()> {
    for accident in ["del a/1; del a/2; del a/3", "del a/ --prefix", "del a/3; del a/1 a/3"] {
        let mut member = Member::start(&oracle(), &[])?;
        run_all(&member, "put b 1; put a/retired 1; put a/1 nightly; put a/2 nightly")?;
        let nightly = save(&member, "nightly.db")?;
        run_all(&member, if accident.contains("prefix") { "put c 1" } else { "del a/retired" })?;
        let seed = save(&member, "seed.db")?;
        restore_upstream(&mut member, &seed)?;
        // A restore resets the Raft index, whereas a purge does not.
        run_all(&member, &["put c 1"; 10].join("; "))?;
        run_all(&member, &format!("put a/2 newer; put a/3 newer; {accident}"))?;
        compact(&member)?;

        let wal = member.data_dir().join("member/wal");
        let undo = format!("undo --prefix=a/ --snapshot={nightly} --source-wal-dir={}", wal.display());
        let found = search(&member, 2, &format!("{undo} --dry-run"))?;
        for command in commands(&found).iter().filter(|command| command.contains("--revisions")) {
            assert_has(
                &expect(&member, 2, &format!("{command} --allow-unverified --dry-run"))?,
                "would re-create 1 key.",
            );
        }

        let undone = search(&member, 2, &format!("{undo} --accept-wal-values --yes"))?;
        ensure!(undone.matches("Restored").count() == 1 && !undone.contains("no source has"), "{undone}");
        let retired = if accident.contains("prefix") { " a/retired 1" } else { "" };
        assert_eq!(values(&member)?, format!("a/1 nightly a/2 newer a/3 newer{retired}"));
    }
    Ok(())
}

#[test]
fn each_value_from_a_snapshot_is_marked_unless_its_deletion_confirms_it() -> anyhow::Result<()> {
    let mut member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/current old; put a/rotated old; put a/unknown old; put a/twice old")?;
    let nightly = save(&member, "nightly.db")?;
    run_all(&member, "put a/rotated new; put a/twice new; put a/twice newer")?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;
    // A restore resets the Raft index, whereas a purge does not.
    run_all(&member, &["put c 1"; 10].join("; "))?;

    for (key, revision) in [("a/current", 2), ("a/rotated", 6), ("a/twice", 8)] {
        let txn = format!("mod(\"{key}\") = \"{revision}\"\n\ndel {key}\n\n\n");
        ctl(&member).run_with(&["txn"], &[], txn.as_bytes())?.success()?;
    }
    run_all(&member, "del a/unknown")?;
    compact(&member)?;

    let wal = member.data_dir().join("member/wal");
    let undo = format!(
        "undo --prefix=a/ --snapshot={nightly} --source-wal-dir={} --accept-wal-values",
        wal.display()
    );
    let records = search(&member, 2, &format!("{undo} --dry-run -w json"))?;
    assert_eq!(["yes", "maybe"].map(|is| records.matches(&format!(r#""outdated":"{is}""#)).count()), [2, 1]);

    let undone = search(&member, 2, &format!("{undo} --yes"))?;
    for line in [
        "+ a/current   unverified\n",
        "+ a/rotated   unverified, OUTDATED\n",
        "+ a/twice   unverified, OUTDATED\n",
        "+ a/unknown   unverified, may be outdated\n",
        "a/rotated returns with its OUTDATED value of revision 3. It was changed in revision 6,",
    ] {
        assert_has(&undone, line);
    }
    Ok(())
}

#[test]
fn a_failed_write_cannot_make_a_search_report_that_nothing_was_deleted() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let txn = |text: &str| ctl(&member).run_with(&["txn"], &[], text.as_bytes())?.success();

    // The first attempt fails, because the key is older than the WAL.
    let create_if_absent = "version(\"a/old\") = \"0\"\n\nput a/old default\n\n\n";
    txn(create_if_absent)?;
    run_all(&member, "del a/old; put a/kept 1")?;
    txn(create_if_absent)?;

    // The key seems to expire with the lease.
    let lease = grant(&member)?;
    run_all(&member, "put a/guarded 1")?;
    txn(&format!("value(\"b\") = \"other\"\n\nput a/guarded 2 --lease={lease}\n\n\n"))?;
    run_all(&member, &format!("lease revoke {lease}; del a/guarded"))?;
    compact(&member)?;

    for keys in ["--prefix=a/old", "--prefix=a/guarded"] {
        for consent in ["--dry-run", "--accept-wal-values --yes"] {
            assert_has(&search(&member, 2, &format!("undo {keys} {wal} {consent}"))?, "unverified");
        }
    }
    search(&member, 0, &format!("undo --prefix=a/kept {wal} --dry-run"))?;

    let listed = search(&member, 2, &format!("history --exact-key=a/guarded --deletes-only {wal}"))?;
    assert_eq!(listed.matches("deleted a/guarded").count(), 2, "{listed}");
    Ok(())
}

#[test]
fn a_plain_key_that_seems_to_be_back_is_unverified_however_it_is_named_or_deleted() -> anyhow::Result<()> {
    let like_object = "/registry/services/pay/config";
    for (key, range_end) in [("a/old", "a/p"), (like_object, "")] {
        let (member, wal) = member_with_short_wal()?;
        let create_if_absent = format!("version(\"{key}\") = \"0\"\n\nput {key} default\n\n\n");
        let create = || ctl(&member).run_with(&["txn"], &[], create_if_absent.as_bytes())?.success();

        create()?;
        run_all(&member, format!("del {key} {range_end}").trim_end())?;
        create()?;
        compact(&member)?;

        assert_has(&search(&member, 2, &format!("undo {key} {wal} --dry-run"))?, "unverified");
    }
    Ok(())
}

#[test]
fn failed_updates_do_not_hide_the_deletion_of_a_key_that_is_older_than_the_wal() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    run_all(&member, "del a/old")?;
    for _ in 0..3 {
        let update_if_present = b"version(\"a/old\") > \"0\"\n\nput a/old update\n\n\n";
        ctl(&member).run_with(&["txn"], &[], update_if_present)?.success()?;
    }
    run_all(&member, "put a/old default")?;
    compact(&member)?;

    assert_has(&search(&member, 2, &format!("undo --prefix=a/ {wal} --dry-run"))?, "unverified");
    Ok(())
}

#[test]
fn a_failed_write_does_not_hide_the_expiry_of_a_named_key() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let lease = grant(&member)?;
    run_all(&member, &format!("put a/1 custom --lease={lease}"))?;
    let failing = b"value(\"b\") = \"other\"\n\nput a/1 default\n\n\n";
    ctl(&member).run_with(&["txn"], &[], failing)?.success()?;
    run_all(&member, &format!("lease revoke {lease}; put a/1 default"))?;
    compact(&member)?;

    for (keys, code) in [("a/1", 2), ("--prefix=a/ --without-leases", 2), ("--prefix=a/", 0)] {
        search(&member, code, &format!("undo {keys} {wal} --dry-run"))?;
    }
    Ok(())
}

#[test]
fn a_copy_under_a_lease_does_not_replace_a_permanent_key() -> anyhow::Result<()> {
    let (member, wal) = member_with_short_wal()?;
    let lease = grant(&member)?;
    run_all(&member, &format!("put a/1 1; del a/1; put a/1 1 --lease={lease}"))?;

    let undo = format!("undo --prefix=a/ --dry-run --scratch-dir={}", member.dir().display());
    let exact = expect(&member, 0, &format!("{undo}/exact"))?;
    assert_has(&expect(&member, 2, &commands(&exact)[0])?, "= a/1   kept");

    compact(&member)?;
    let late = expect(&member, 2, &format!("{undo}/late {wal}"))?;
    assert_has(&expect(&member, 2, &commands(&late)[0])?, "= a/1   kept");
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
