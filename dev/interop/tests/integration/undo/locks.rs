//! Neither an undo nor a revert changes who holds a lock. A revert once deleted Vault's, which then had two active nodes.

use client::proto::etcdserverpb::LeaseGrantRequest;
use interop::member::Member;
use interop::programs::oracle;
use serde_json::json;

use crate::backup::{assert_has, expect, with_client};
use crate::undo::kubernetes::Objects;
use crate::undo::sources::{commands, run_all, search, values};

/// Two clients have the leases `abc` and `def`.
fn member_with_leases() -> anyhow::Result<Member> {
    let member = Member::start(&oracle(), &[])?;
    with_client(&member, async |client| {
        for id in [0xabc, 0xdef] {
            client.call(LeaseGrantRequest { id, ttl: 1000 }).await?;
        }
        Ok(())
    })?;
    Ok(member)
}

#[test]
fn a_revert_and_a_reversal_leave_locks_with_their_holders() -> anyhow::Result<()> {
    for (code, command) in [(0, "backup revert --to-revision=4 --force"), (2, "undo --revisions=5-9 --force")]
    {
        let member = member_with_leases()?;
        run_all(
            &member,
            "put a/colour blue; put a/election/abc one --lease=abc; put a/primary one --lease=abc",
        )?;
        run_all(
            &member,
            "put a/election/def two --lease=def; del a/election/abc; put a/primary two --lease=def",
        )?;
        run_all(&member, "put a/job two --lease=def; put a/colour red")?;

        let printed = expect(&member, code, &format!("{command} --prefix=a/ --yes"))?;
        for key in ["election/abc", "election/def", "job", "primary"] {
            assert_has(&printed, &format!("! a/{key}   skipped: its lease may hold a lock"));
        }
        assert_eq!(values(&member)?, "a/colour blue a/election/def two a/job two a/primary two");

        assert_has(&expect(&member, 0, "undo --exact-key=a/job --revisions=8 --yes")?, "Deleted 1 key");
    }
    Ok(())
}

#[test]
fn a_lease_object_keeps_its_holder() -> anyhow::Result<()> {
    let mut objects = Objects::start("/tenant/")?;
    let keys = ["leases/shop/operator", "configmaps/shop/settings"];
    objects.create(&keys, None)?;
    for key in keys {
        objects.set(key, "annotations", json!({ "holder": "successor" }))?;
    }

    for (code, command) in [
        (2, "undo --kube-namespace=shop --revisions=6-7"),
        (0, "backup revert --prefix=/tenant/ --to-revision=3"),
    ] {
        assert_has(&objects.undo(code, &format!("{command} --yes"))?, "! /tenant/leases/shop/operator ");
        assert_has(&objects.stored(keys[0])?, "successor");
    }
    assert_eq!(objects.stored(keys[1])?, "");
    Ok(())
}

#[test]
fn an_annotation_keeps_its_leader() -> anyhow::Result<()> {
    for (key, annotation) in [
        ("configmaps/shop/operator", "control-plane.alpha.kubernetes.io/leader"),
        ("services/endpoints/shop/db", "leader"),
    ] {
        let mut objects = Objects::start("/tenant/")?;
        objects.create(&[key], None)?;
        objects.set(key, "annotations", json!({ annotation: "successor" }))?;

        let printed = objects.undo(0, "backup revert --prefix=/tenant/ --to-revision=3 --yes")?;
        assert_has(&printed, &format!("! /tenant/{key} "));
        assert_has(&objects.stored(key)?, "successor");
    }
    Ok(())
}

#[test]
fn a_revert_is_incomplete_if_a_lasting_key_has_gained_a_lease() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/colour blue; put a/size 1; put a/colour red --lease=abc; put a/size 2")?;

    let printed = expect(&member, 2, "backup revert --prefix=a/ --to-revision=3 --yes")?;
    assert_has(&printed, "Reverted 1 key, skipped 1");
    Ok(())
}

#[test]
fn a_deleted_prefix_returns_with_its_registrations_but_without_its_locks() -> anyhow::Result<()> {
    for is_searched in [true, false] {
        let member = member_with_leases()?;
        for key in ["a/members/one", "a/leader", "a/queue/abc", "a/backup.lock.7", "a/leaderElection"] {
            run_all(&member, &format!("put {key} one --lease=abc"))?;
        }
        run_all(&member, "del a/ --prefix")?;

        let undo = match is_searched {
            true => commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?).remove(0),
            false => "undo --prefix=a/ --deletes-only --revisions=7 --yes".to_owned(),
        };
        let undone = expect(&member, 0, &undo)?;
        assert_has(&undone, "4 in a/: backup.lock.7, leader, leaderElection");
        assert_has(&undone, "Restored 1 key. Ordinary churn: 4.");
        assert_eq!(values(&member)?, "a/members/one one");
    }
    Ok(())
}

#[test]
fn a_released_lock_returns_only_if_it_is_named() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(
        &member,
        "put a/data 1 --lease=abc; put a/leader/abc me --lease=abc; del a/data; del a/leader/abc",
    )?;

    let found = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
    assert_has(&expect(&member, 0, &found[0])?, "Restored 1 key. Ordinary churn: 1.");
    for (code, command) in [
        (0, "undo --revisions=4-5 --deletes-only"),
        (2, "undo --revisions=4-5"),
        (0, "backup revert --to-revision=3"),
    ] {
        assert_has(&expect(&member, code, &format!("{command} --prefix=a/ --yes"))?, "lock");
    }
    assert_eq!(expect(&member, 0, "get a/leader/abc")?, "");
    assert_has(
        &expect(&member, 0, "undo a/leader/abc --deletes-only --revisions=5 --yes")?,
        "Restored 1 key",
    );
    Ok(())
}
