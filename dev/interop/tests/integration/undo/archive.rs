//! `etcdctl backup undo`. Kubernetes objects are written as an API server stores them in JSON.

use anyhow::{Context as _, ensure};
use serde_json::json;

use crate::backup::history::archived_member;
use crate::backup::place::Place;
use crate::backup::{assert_has, ctl, expect, facts, with_client};

#[test]
fn every_source_gives_the_same_undo_and_later_writes_stay() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    let granted = expect(&member, 0, "lease grant 1000")?;
    let lease = granted.split(' ').nth(1).context("a lease")?;
    let before =
        ["put a/1 good", "put a/2 good", "put a/3 good", &format!("put a/leased good --lease={lease}")];
    let mistake =
        ["del a/1 a/3", "put a/3 bad", "put a/4 bad", "put b other", &format!("lease revoke {lease}")];
    for line in [&before[..], &mistake, &["put a/2 later"]].concat() {
        expect(&member, 0, line)?;
    }

    let undo = |code, flags: &str| {
        expect(&member, code, &format!("backup undo --prefix=a/ --revisions=6-10 {flags}"))
    };
    let preview = undo(2, "--dry-run")?;
    assert_has(&preview, "+ a/1\n~ a/3\n- a/4\n! a/2   kept: written again at revision 11\n! a/leased ");
    expect(&member, 0, "compaction 11")?;
    place.wait_stored(1, 11)?;
    assert_eq!(undo(2, "--dry-run")?, preview);
    assert_eq!(undo(2, &format!("--dry-run --archive={}", place.url))?, preview);

    // Without a scratch directory, a revert lets the member restore.
    let revert = ["backup", "revert", "--prefix=a/leased", "--to-revision=5", "--yes"];
    for variables in [&[][..], &[("TMPDIR", "/dev/null/none")]] {
        assert_has(
            &ctl(&member).run_with(&revert, variables, b"")?.success()?,
            "Nothing can be reverted: skipped 1 key",
        );
    }

    assert_has(
        &undo(2, "--yes")?,
        "Restored 2 keys, deleted 1, skipped 2. To reverse this, preview an undo of --revisions 12.",
    );
    assert_has(&undo(2, "--yes --without-leases --exact-key=a/leased")?, "Restored 1 key, skipped 1.");
    assert_eq!(expect(&member, 0, "get a c --print-value-only")?, "good\nlater\ngood\ngood\nother\n");
    assert_has(&undo(0, "--yes --without-leases --force")?, "~ a/2   discards a later change");

    assert_has(&undo(128, "--yes --prefix=")?, "must not be empty");
    assert_has(&expect(&member, 1, "backup undo --prefix=a/ --revisions=99 --yes")?, "only at revision 14");
    let other = Place::directory()?;
    let _stranger = archived_member(&other, &[])?;
    assert_has(&undo(1, &format!("--yes --archive={}", other.url))?, "belongs to cluster");
    Ok(())
}

fn object(uid: &str, is_terminating: bool) -> String {
    let metadata = json!({ "name": "x", "uid": uid, "deletionTimestamp": is_terminating.then_some("2026-01-01T00:00:00Z") });
    json!({ "apiVersion": "v1", "kind": "Thing", "metadata": metadata }).to_string()
}

#[test]
fn a_namespace_returns_as_it_was_before_its_deletion_began() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    let put = |key: &str, uid: &str, is_terminating| {
        expect(&member, 0, &format!("put /registry/{key} {}", object(uid, is_terminating)))
    };
    let undo = |code, flags: &str| {
        expect(&member, code, &format!("backup undo --kube-namespace=shop --yes {flags}"))
    };
    put("namespaces/shop", "first", false)?;
    with_client(&member, async |client| {
        for number in 0..100 {
            client.kv().put(format!("/registry/pods/shop/{number}"), object("pod", false)).await?;
        }
        Ok(())
    })?;

    // The deletion begins at revision 103, and spans a full backup.
    put("namespaces/shop", "first", true)?;
    put("namespaces/shop-staging", "staging", false)?;
    expect(&member, 0, "backup now")?;
    expect(&member, 0, "del /registry/pods/shop/ --prefix")?;
    assert_has(&undo(1, "--revisions=105")?, "still terminating");
    expect(&member, 0, "del /registry/namespaces/shop")?;
    place.wait_stored(1, 106)?;
    for selection in ["--kube-namespace=shop", "--prefix=/registry/namespaces/shop"] {
        assert_has(
            &place.expect(0, &format!("history {selection}"))?,
            &format!(
                "--timeline 1 --deletes-only {} --revisions 103-106 --dry-run",
                selection.replace('=', " ")
            ),
        );
        for source in [String::new(), format!(" --archive={}", place.url)] {
            let preview = format!("undo {selection} --deletes-only --revisions=103-106 --dry-run{source}");
            assert_has(
                &expect(&member, if source.is_empty() { 2 } else { 0 }, &preview)?,
                "re-create 101 keys",
            );
        }
    }

    assert_has(&undo(1, "--revisions=105-106")?, "would not be restored");
    assert_has(&undo(1, "--revisions=103-106")?, "--controllers-stopped");
    put("namespaces/shop", "second", false)?;
    assert_has(&undo(1, "--revisions=103-106 --controllers-stopped --force")?, "another UID");
    expect(&member, 0, "del /registry/namespaces/shop")?;
    assert_eq!(facts(&member)?.revision, 108, "a refused undo writes nothing");

    // The namespace was deleted again.
    assert_has(&undo(1, "--revisions=103-106 --controllers-stopped")?, "would not be restored");
    assert_has(&undo(0, "--revisions=103-106 --controllers-stopped --force")?, "Restored 101 keys");
    let namespaces = expect(&member, 0, "get /registry/namespaces/ --prefix")?;
    ensure!(
        namespaces.contains(&object("first", false)) && namespaces.contains("shop-staging"),
        "{namespaces}"
    );
    Ok(())
}

#[test]
fn an_undo_leaves_no_object_without_its_namespace_or_definition() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    for key in ["namespaces/shop", "configmaps/shop/later"] {
        expect(&member, 0, &format!("put /registry/{key} {}", object("uid", false)))?;
    }

    let undo = |code, revisions| {
        expect(&member, code, &format!("backup undo --kube-namespace=shop --yes --revisions={revisions}"))
    };
    assert_has(&undo(1, "2")?, "leave other objects in it");
    assert_has(&undo(0, "2-3")?, "Deleted 2 keys");

    let definitions = "/registry/apiextensions.k8s.io/customresourcedefinitions/";
    for key in [&format!("{definitions}things.example.com"), "/registry/example.com/things/later"] {
        expect(&member, 0, &format!("put {key} {}", object("uid", false)))?;
    }
    for (code, command) in [(1, "undo --revisions=5"), (0, "revert --to-revision=4")] {
        let printed = expect(&member, code, &format!("backup {command} --prefix={definitions} --dry-run"))?;
        assert_has(&printed, "leave other objects in it");
    }

    // Only the read of the definition's objects exceeds the limit.
    expect(&member, 0, &format!("put /registry/example.com/things/large {}", "x".repeat(20_000)))?;
    let revert = format!("backup revert --to-revision=4 --prefix={definitions} --yes --max-recv-bytes=10000");
    assert_has(&expect(&member, 1, &revert)?, "- /registry/apiextensions.k8s.io/");
    assert_has(&expect(&member, 0, &format!("get {definitions} --prefix"))?, "things.example.com");
    Ok(())
}

#[test]
fn an_archive_of_another_history_with_the_same_cluster_id_is_refused() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let mut member = archived_member(&place, &[])?;
    for line in ["put a abandoned", "del a"] {
        expect(&member, 0, line)?;
    }
    place.wait_stored(1, 3)?;

    member.stop()?;
    member.empty()?;
    member.run()?;
    for line in ["put a current", "put a newer"] {
        expect(&member, 0, line)?;
    }

    let undo = format!("backup undo --prefix=a --revisions=3 --yes --timeline=1 --archive={}", place.url);
    for line in ["get a", "put a newest", "compaction 4"] {
        expect(&member, 0, line)?;
        assert_has(&expect(&member, 1, &undo)?, "another history");
    }
    Ok(())
}
