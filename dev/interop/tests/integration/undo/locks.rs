//! Neither an undo nor a revert changes who holds a lock. A revert once deleted Vault's, which then had two active nodes.

use client::proto::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use interop::member::Member;
use interop::programs::oracle;
use serde_json::json;

use crate::backup::import::{restore_upstream, save};
use crate::backup::{assert_has, expect, with_client};
use crate::undo::kubernetes::Objects;
use crate::undo::sources::{commands, run_all, search, values};
use crate::undo::wal::compact;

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
        &expect(&member, 0, "undo --exact-key=a/leader/abc --deletes-only --revisions=5 --yes")?,
        "Restored 1 key",
    );
    Ok(())
}

/// `undo KEY` once counted as `--exact-key`, and so did the commands that it printed.
#[test]
fn a_key_as_the_argument_takes_no_lock() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/job one --lease=abc; put a/job two --lease=def")?;
    run_all(&member, "put a/leader one --lease=abc; del a/leader; put a/size 1; del a/size")?;

    for command in [
        "undo a/job --revisions=3 --force --yes",
        "undo a/leader --revisions=5 --yes",
        "undo a/leader --revisions=5 --deletes-only --yes",
    ] {
        assert_has(&expect(&member, 2, command)?, "--exact-key");
    }
    assert_eq!(commands(&search(&member, 0, "undo a/leader --dry-run")?), [""; 0]);

    let found = search(&member, 0, "undo a/size --dry-run")?;
    assert_has(&found, " a/size --revisions 7");
    assert!(!found.contains("--exact-key"), "{found}");
    expect(&member, 0, &commands(&found)[0])?;
    assert_eq!(values(&member)?, "a/job two a/size 1");
    Ok(())
}

#[test]
fn a_lock_with_a_neutral_name_is_known_by_its_lease_or_its_handover() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/shard one --lease=abc; del a/shard; put a/shard two --lease=def")?;
    run_all(&member, "put a/queue/0000000000000abc one --lease=abc")?;
    run_all(&member, "put a/nodes/same one --lease=def; del a/nodes/same; put a/nodes/same new --lease=def")?;

    // This service has restarted with another address.
    with_client(&member, async |client| Ok(client.call(LeaseGrantRequest { id: 1, ttl: 1000 }).await?))?;
    run_all(&member, "put a/nodes/web old --lease=1; lease revoke 1; put a/nodes/web new --lease=abc")?;
    run_all(&member, "del a/ --prefix")?;

    let found = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
    assert_has(&expect(&member, 0, &found[0])?, "2 in a/: queue/0000000000000abc, shard");
    assert_eq!(values(&member)?, "a/nodes/same new a/nodes/web new");
    Ok(())
}

/// The oldest key wins such an election. Two keys that an undo had created in one revision both did.
#[test]
fn candidates_with_neutral_names_return_in_their_order_and_behind_a_successor() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/q/z one --lease=abc; put a/q/y two --lease=def; put a/q/x one --lease=abc")?;

    for (deletion, successor, expected) in [(5, None, "z y x"), (9, Some("a/q/w"), "w z y x")] {
        run_all(&member, "del a/ --prefix")?;
        if let Some(key) = successor {
            run_all(&member, &format!("put {key} two --lease=def"))?;
        }
        expect(&member, 0, &format!("undo --prefix=a/ --deletes-only --revisions={deletion} --yes"))?;
        assert_eq!(candidates(&member)?, expected);
    }
    Ok(())
}

/// Returns the names in `a/q/`, the winner first.
fn candidates(member: &Member) -> anyhow::Result<String> {
    let request = RangeRequest { range_end: "a/q0".into(), ..client::Op::get("a/q/") };
    let mut kvs = with_client(member, async |client| Ok(client.call(request).await?.kvs))?;
    kvs.sort_by_key(|kv| kv.create_revision);
    kvs.dedup_by_key(|kv| kv.create_revision);
    Ok(Vec::from_iter(kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key[4..]))).join(" "))
}

#[test]
fn a_deposed_winner_returns_behind_its_successor() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/q/x one --lease=abc; put a/q/z one --lease=abc; put a/q/y two --lease=def")?;
    run_all(&member, "del a/q/x; del a/q/ --prefix")?;

    expect(&member, 0, "undo --prefix=a/ --deletes-only --revisions=5-6 --yes")?;
    assert_eq!(candidates(&member)?, "z y x");
    Ok(())
}

#[test]
fn candidates_from_a_snapshot_return_before_those_from_a_wal() -> anyhow::Result<()> {
    let mut member = member_with_leases()?;
    run_all(&member, "put a/q/z one --lease=abc; put a/q/y two --lease=def")?;
    let old = save(&member, "old.db")?;
    run_all(&member, "put b 1")?;
    let seed = save(&member, "seed.db")?;
    restore_upstream(&mut member, &seed)?;
    // A restore resets the Raft index, whereas a purge does not.
    run_all(&member, &["put c 1"; 10].join("; "))?;
    run_all(&member, "put a/q/x one --lease=abc; put a/q/y renewed --lease=def; del a/ --prefix")?;
    compact(&member)?;

    let data = member.data_dir();
    let sources = format!("--snapshot={old} --source-wal-dir={}/member/wal", data.display());
    search(&member, 2, &format!("undo --prefix=a/ {sources} --accept-wal-values --yes"))?;
    assert_eq!(candidates(&member)?, "z y x");
    Ok(())
}

#[test]
fn a_waiting_candidate_does_not_return_without_the_winner() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    // This lock was released before the registration in its folder began.
    run_all(&member, "put a/nodes/lock one --lease=abc; del a/nodes/lock; put a/nodes/web one --lease=abc")?;
    run_all(
        &member,
        "put a/q/x old --lease=def; del a/q/x; put a/q/x one --lease=abc; put a/q/y two --lease=def",
    )?;
    run_all(&member, "put a/r/primary one --lease=abc; put a/r/standby two --lease=def; del a/ --prefix")?;

    let found = commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?);
    assert_has(&expect(&member, 0, &found[0])?, "4 in a/: q/x, q/y, r/primary, ...");
    assert_eq!(values(&member)?, "a/nodes/web one");
    Ok(())
}

/// A search once counted all these keys as ordinary churn, and named neither them nor a way to restore them.
#[test]
fn a_search_names_the_registrations_that_it_takes_for_candidates() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/n/master-1 one --lease=abc; put a/n/worker-1 two --lease=def; del a/ --prefix")?;

    let found = search(&member, 0, "undo --prefix=a/ --dry-run")?;
    assert_has(&found, "undo them with --exact-key");
    assert_has(&found, "1 in a/: n/worker-1");
    assert_eq!(commands(&found), [""; 0]);

    expect(&member, 0, &commands(&search(&member, 0, "undo --exact-key=a/n/worker-1 --dry-run")?)[0])?;
    assert_eq!(values(&member)?, "a/n/worker-1 two");
    Ok(())
}

#[test]
fn a_search_for_expired_keys_names_those_that_it_takes_for_candidates() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(
        &member,
        "put a/n/web one --lease=abc; put a/n/db two --lease=def; lease revoke abc; del a/n/db",
    )?;

    assert_has(&search(&member, 0, "undo --prefix=a/n/w --without-leases --dry-run")?, "1 in a/: n/web");
    Ok(())
}

#[test]
fn a_single_candidate_returns_only_if_it_was_the_winner() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/q/x one --lease=abc; put a/q/y two --lease=def; del a/ --prefix")?;

    for loser in ["a/q/y", "--prefix=a/q/y"] {
        assert_eq!(commands(&search(&member, 0, &format!("undo {loser} --dry-run"))?), [""; 0]);
        let undo = format!("undo {loser} --deletes-only --revisions=4 --yes");
        assert_has(&expect(&member, 2, &undo)?, "1 in a/: q/y");
    }
    expect(&member, 0, &commands(&search(&member, 0, "undo a/q/x --dry-run")?)[0])?;
    assert_eq!(candidates(&member)?, "x");
    Ok(())
}

#[test]
fn a_released_lock_with_a_constant_value_stays_released() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put a/size 1; put a/job busy --lease=abc; del a/job; put a/job busy --lease=def")?;
    run_all(&member, "del a/job; del a/ --prefix")?;

    expect(&member, 0, &commands(&search(&member, 0, "undo --prefix=a/ --dry-run")?)[0])?;
    assert_eq!(values(&member)?, "a/size 1");
    Ok(())
}

#[test]
fn a_command_that_history_prints_changes_no_leader() -> anyhow::Result<()> {
    let member = member_with_leases()?;
    run_all(&member, "put --lease=abc -- -leader one; put --lease=def -- -leader two")?;

    for selection in ["--exact-key=-leader", "-- -leader"] {
        let history = format!("history --scratch-dir={}/scratch {selection}", member.dir().display());
        let found = commands(&expect(&member, 0, &history)?);
        assert_has(&expect(&member, 2, &found[0])?, "! -leader   skipped");
    }
    Ok(())
}

#[test]
fn a_command_that_an_undo_prints_changes_no_leader() -> anyhow::Result<()> {
    let (leader, settings) = ("configmaps/shop/operator", "configmaps/shop/settings");
    let mut objects = Objects::start("/tenant/")?;
    objects.create(&[leader, settings], None)?;
    objects.set(leader, "annotations", json!({ "control-plane.alpha.kubernetes.io/leader": "successor" }))?;
    run_all(&objects.member, &format!("del /tenant/{settings}"))?;

    let found = objects.search("--prefix=/tenant/")?;
    let undone = objects.undo(0, &commands(&found)[0])?;
    assert_has(&objects.undo(2, &commands(&undone)[0])?, &format!("! /tenant/{leader} "));
    assert_has(&objects.stored(leader)?, "successor");
    Ok(())
}
