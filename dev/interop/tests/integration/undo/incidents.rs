//! How `etcdctl undo` selects, groups and presents an accident amid other changes.

use anyhow::ensure;
use interop::cluster::write_key;
use interop::member::Member;
use interop::programs::oracle;
use serde_json::json;

use crate::backup::{assert_has, expect};
use crate::undo::kubernetes::{DEFINITION, Objects};
use crate::undo::sources::{commands, run_all, search};

#[test]
fn an_accident_amid_other_deletions_is_shown_first_and_undone_alone() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let lost = ["secrets/shop/a", "roles/shop/a", "clusterroles/a", "secrets/shop/b"];
    objects.create(&lost, None)?;
    objects.set("clusterroles/a", "annotations", json!({ "meta.helm.sh/release-namespace": "shop" }))?;
    objects.create(&["namespaces/ci"], None)?;
    let lease = json!({ "apiVersion": "v1", "kind": "Lease", "spec": { "renewTime": "2026-03-04T05:06:07.000008Z" } });
    write_key(&objects.member, "/registry/leases/kube-system/scheduler", lease.to_string())?;

    for number in 0..12 {
        objects.delete(lost.get(number).copied().as_slice())?;
        for key in [format!("secrets/ci/{number}"), format!("clusterroles/{number}")] {
            objects.create(&[&key], None)?;
            objects.delete(&[&key])?;
        }
    }

    for (selection, count) in [
        ("--all-keys", 4),
        ("--kube-namespace=shop --kube-namespace=ci", 3),
        ("--prefix=/registry/secrets/", 2),
    ] {
        let found = objects.search(selection)?;
        assert_has(
            &found,
            &format!("shown first.\n    {}", if count == 4 { "cluster-scoped" } else { "namespace shop" }),
        );
        assert_has(&found, "namespace ci: 12 deletions in 12 incidents");
        assert_has(&found, &format!("approximately 2026-03-04 05:06:07 UTC: {count} keys deleted"));

        let preview = objects.undo(0, &format!("{} --dry-run", commands(&found)[0]))?;
        let restored = Vec::from_iter(preview.lines().filter_map(|line| line.strip_prefix("+ /registry/")));
        ensure!(restored.len() == count && restored.iter().all(|key| lost.contains(key)), "{preview}");
    }
    Ok(())
}

#[test]
fn an_owner_or_a_definition_joins_namespaces() -> anyhow::Result<()> {
    for (origin, owner) in [(DEFINITION, None), ("clusterroles/a", Some("clusterroles/a"))] {
        let mut objects = Objects::start("/registry/")?;
        let [first, second] = ["example.com/widgets/shop/a", "example.com/widgets/kube-system/a"];
        objects.create(&[DEFINITION, "clusterroles/a", "roles/shop/unwanted"], None)?;
        objects.create(&[first, second], owner)?;
        objects.request_deletion(origin)?;
        objects.delete(&[first, "roles/shop/unwanted", second, origin])?;

        assert_has(&objects.undo(0, &commands(&objects.search("--all-keys")?)[1])?, "Restored 3 keys.");
        assert_eq!(objects.stored("roles/shop/unwanted")?, "");
    }
    Ok(())
}

#[test]
fn an_incident_that_was_undone_causes_no_warning() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let keys = ["roles/shop/a", "roles/shop/b"];
    objects.create(&keys, None)?;
    for lost in [&keys[..], &keys[..1]] {
        objects.delete(lost)?;
        let undone = objects.undo(0, &commands(&objects.search("--all-keys")?)[0])?;
        ensure!(!undone.contains("outside") && !undone.contains("more than once"), "{undone}");
    }
    Ok(())
}

#[test]
fn what_churn_deletes_is_churn() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    objects.create(&["cronjobs/shop/a"], None)?;
    for chain in [
        ["pods/shop/a", "example.com/widgets/shop/a", "secrets/shop/a"],
        ["jobs/shop/b", "pods/shop/b", "resourceclaims/shop/b"],
        ["leases/shop/c", "configmaps/shop/c", "secrets/shop/c"],
    ] {
        for (key, owner) in chain.into_iter().zip(["cronjobs/shop/a", chain[0], chain[1]]) {
            objects.create(&[key], Some(owner))?;
        }
        objects.delete(&chain)?;
    }

    let found = objects.search("--kube-namespace=shop")?;
    ensure!(found.contains("replaced Pods): 9 keys") && !found.contains("Incident"), "{found}");
    Ok(())
}

#[test]
fn printed_commands_reverse_overwrites_and_keep_a_key_that_was_created_again() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/1 old; put a/2 old; put a/3 old; put a/4 old; put a/5 old")?;
    run_all(
        &member,
        "put a/1 bad; put a/2 bad; put a/5 old; put a/6 new; put a/6 bad; del a/3 a/5; put a/2 later; put a/4 again",
    )?;

    let found = search(&member, 0, "undo --prefix=a/ --dry-run")?;
    assert_has(&found, "Overwritten just before or during it: 2 in a/: 1, 6");
    run_all(&member, "compaction 14")?;
    for command in commands(&expect(&member, 2, &commands(&found)[0])?) {
        expect(&member, 0, &command)?;
    }
    assert_eq!(
        expect(&member, 0, "get a/ --prefix --print-value-only")?,
        "old\nlater\nold\nagain\nold\nnew\n"
    );
    Ok(())
}

#[test]
fn history_suggests_no_undo_of_a_change_that_may_be_a_repair() -> anyhow::Result<()> {
    for (changes, is_suggested) in [
        ("put a/1 bad", true),
        ("put a/1 bad; put a/2 bad; put a/1 repaired", false),
        ("put a/1 bad; put a/3 by-another-client", false),
        ("put a/1 bad; put b 1; compaction 5 --physical; put a/1 repaired", false),
    ] {
        let member = Member::start(&oracle(), &[])?;
        run_all(&member, &format!("put a/1 good; put a/2 good; {changes}"))?;

        let listed = search(&member, 0, "history --prefix=a/ --keys")?;
        assert_eq!(commands(&listed).len(), usize::from(is_suggested), "{listed}");
        assert_eq!(listed.contains("may be a repair"), !is_suggested, "{listed}");
        ensure!(!listed.contains("\n  changed a/1"), "a key is listed twice: {listed}");
    }
    Ok(())
}

#[test]
fn endpoints_belong_to_the_incident_of_their_service() -> anyhow::Result<()> {
    for origin in [DEFINITION, "clusterroles/a", "namespaces/kube-system"] {
        let mut objects = Objects::start("/registry/")?;
        let [service, endpoints] = ["services/specs/shop/web", "services/endpoints/shop/web"];
        objects.create(&[DEFINITION, "clusterroles/a", endpoints], None)?;
        objects.create(&[service], Some(origin))?;
        objects.delete(&[origin, service, endpoints])?;

        let found = objects.search("--all-keys")?;
        ensure!(found.contains(": 3 keys deleted") && !found.contains("Incident 2"), "{found}");
    }
    Ok(())
}

#[test]
fn a_status_update_is_no_overwrite_and_does_not_hide_one() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let apply = |objects: &Objects, name: &str, generation: i64, status: &str| {
        let object = json!({ "kind": "Deployment", "metadata": { "uid": name, "generation": generation }, "status": status });
        write_key(&objects.member, format!("/registry/deployments/shop/{name}"), object.to_string())
    };
    objects.create(&["secrets/shop/a"], None)?;
    for (name, generation, status) in
        [("web", 1, "good"), ("db", 1, "new"), ("db", 1, "good"), ("web", 2, "new")]
    {
        apply(&objects, name, generation, status)?;
    }
    objects.delete(&["secrets/shop/a"])?;
    objects.create(&["secrets/shop/a"], None)?;
    let secret = objects.stored("secrets/shop/a")?;
    apply(&objects, "web", 2, "failing")?;

    let undone = objects.undo(2, &commands(&objects.search("--all-keys")?)[0])?;
    assert_has(&undone, "not reversed: 1 in /registry/deployments/: shop/web");
    for command in commands(&undone) {
        objects.undo(0, &command)?;
    }
    assert_has(&objects.stored("deployments/shop/web")?, "good");
    assert_eq!(objects.stored("secrets/shop/a")?, secret, "no printed command replaces a key that is back");

    objects.undo(0, "undo --exact-key=/registry/secrets/shop/a --revisions=9 --force --yes")?;
    assert_has(&objects.stored("secrets/shop/a")?, r#""uid":"3""#);
    Ok(())
}

#[test]
fn many_kept_keys_are_counted() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let write_all = |value: &'static str| {
        (10..31).try_for_each(|number| write_key(&member, format!("a/{number}"), value))
    };
    write_all("old")?;
    run_all(&member, "del a/ --prefix")?;
    write_all("new")?;

    let undo = "undo a/ --prefix --deletes-only --revisions=23 --dry-run";
    assert_has(&expect(&member, 2, undo)?, "= 21 in a/: 10, 11, 12, ...   kept");
    assert_has(&expect(&member, 2, &format!("{undo} --keys"))?, "= a/30   kept");
    assert_has(
        &expect(&member, 2, &undo.replace(" --deletes-only", ""))?,
        "! 21 in a/: 10, 11, 12, ...   kept",
    );
    Ok(())
}

#[test]
fn keys_are_selected_as_for_del() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a 1; put ab 2; del a --prefix")?;
    for (code, line, part) in [
        (0, "undo a --prefix --dry-run --revisions=4 --yes", "re-create 2 keys. Nothing was written"),
        (0, "backup undo --revisions 4 a --dry-run --prefix", "re-create 2 keys"),
        (0, "undo --prefix a --dry-run", "2 keys deleted"),
        (0, "history a", "revision 4: 1 key deleted"),
        (1, "undo --prefix --dry-run a --revisions=4 --yes", "expected `KEY`"),
        (1, "undo a --prefix b", "expected `KEY`"),
        (128, "undo  --prefix --dry-run", "--all-keys"),
        (128, "undo a", "pass --dry-run"),
        (1, "undo --namespace shop", "use: --kube-namespace"),
        (1, "udno", "\tundo"),
    ] {
        assert_has(&search(&member, code, line)?, part);
    }
    assert_eq!(expect(&member, 0, "get a --prefix")?, "");
    Ok(())
}
