//! `etcdctl undo` on objects that are written as an API server stores them. `tools/check-accidents` uses a real one.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use interop::cluster::write_key;
use interop::member::Member;
use interop::programs::oracle;
use serde_json::{Value, json};

use crate::backup::import::save;
use crate::backup::{assert_has, expect, facts, with_client};
use crate::undo::sources::{commands, search};

pub const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";

pub struct Objects {
    pub member: Member,
    root: &'static str,
    pub written: BTreeMap<String, Value>,
    created: usize,
}

impl Objects {
    pub fn start(root: &'static str) -> anyhow::Result<Self> {
        Self::on(Member::start(&oracle(), &[])?, root)
    }

    pub fn on(member: Member, root: &'static str) -> anyhow::Result<Self> {
        let mut objects = Self { member, root, written: BTreeMap::new(), created: 0 };
        objects.create(&["namespaces/kube-system", "namespaces/shop"], None)?;
        Ok(objects)
    }

    pub fn create(&mut self, keys: &[&str], owner: Option<&str>) -> anyhow::Result<()> {
        let owners =
            owner.map(|owner| json!([{ "uid": self.written[owner]["metadata"]["uid"], "controller": true }]));
        for &key in keys {
            let kind = if key.starts_with("namespaces/") { "Namespace" } else { "Thing" };
            let object =
                json!({ "apiVersion": "v1", "kind": kind, "metadata": { "ownerReferences": owners } });
            self.written.insert(key.to_owned(), object);
            self.created += 1;
            self.set(key, "uid", self.created.to_string().into())?;
        }
        Ok(())
    }

    pub fn set(&mut self, key: &str, field: &str, value: Value) -> anyhow::Result<()> {
        let object = self.written.get_mut(key).context("an object")?;
        object["metadata"][field] = value;
        write_key(&self.member, format!("{}{key}", self.root), object.to_string())
    }

    pub fn request_deletion(&mut self, key: &str) -> anyhow::Result<()> {
        self.set(key, "deletionTimestamp", "2026-01-01T00:00:00Z".into())
    }

    pub fn delete(&self, keys: &[&str]) -> anyhow::Result<()> {
        with_client(&self.member, async |client| {
            for key in keys {
                client.call(client::Op::delete(format!("{}{key}", self.root))).await?;
            }
            Ok(())
        })
    }

    pub fn stored(&self, key: &str) -> anyhow::Result<String> {
        expect(&self.member, 0, &format!("get {}{key} --print-value-only", self.root))
    }

    pub fn search(&self, selection: &str) -> anyhow::Result<String> {
        search(&self.member, 0, &format!("undo {selection} --dry-run"))
    }

    pub fn undo(&self, code: i32, command: &str) -> anyhow::Result<String> {
        expect(&self.member, code, &format!("{command} --controllers-stopped"))
    }
}

#[test]
fn an_uninstall_and_its_namespace_return_without_the_churn_under_any_root() -> anyhow::Result<()> {
    for root in ["/registry/", "/tenant/", "/hosted/a/"] {
        let mut objects = Objects::start(root)?;
        objects.create(&["deployments/shop/web", "services/specs/shop/web", "leases/shop/lock"], None)?;
        objects.create(&["pods/shop/old", "pods/shop/new"], Some("deployments/shop/web"))?;
        objects.delete(&["pods/shop/old", "deployments/shop/web", "pods/shop/new"])?;
        objects.request_deletion("namespaces/shop")?;
        objects.delete(&["leases/shop/lock", "services/specs/shop/web", "namespaces/shop"])?;

        let found = commands(&objects.search("--kube-namespace=shop")?);
        let from_live_history = "undo --kube-namespace=shop --deletes-only --revisions=9-15 --dry-run";
        assert_has(&objects.undo(0, from_live_history)?, "re-create 4 keys");
        assert_has(&objects.undo(0, &found[0])?, "Restored 4 keys. Ordinary churn: 2.");
        ensure!(!objects.stored("namespaces/shop")?.contains("deletionTimestamp"));
    }
    Ok(())
}

#[test]
fn a_cancellation_keeps_later_changes_even_if_the_request_is_compacted() -> anyhow::Result<()> {
    for (key, is_compacted) in
        [("persistentvolumes/a", false), ("example.com/widgets/shop/a", false), ("namespaces/a", true)]
    {
        let mut objects = Objects::start("/registry/")?;
        objects.create(&[DEFINITION, key], None)?;
        objects.request_deletion(key)?;
        if is_compacted {
            expect(&objects.member, 0, &format!("compaction {}", facts(&objects.member)?.revision))?;
        }

        let found = objects.search(&format!("--exact-key=/registry/{key}"))?;
        assert_has(&found, "Terminating: 1 in /registry/");
        assert_has(&found, "approximately 2026-01-01 00:00:00 UTC");
        let warning = found.find("A deletion is under way");
        ensure!(warning.is_some() && warning < found.find("Saved a snapshot"), "{found}");

        objects.set(key, "labels", json!({ "written": "later" }))?;
        assert_has(
            &objects.undo(if is_compacted { 2 } else { 0 }, &commands(&found)[0])?,
            "cancels its deletion",
        );
        let stored = objects.stored(key)?;
        ensure!(stored.contains("later") && !stored.contains("deletionTimestamp"), "{stored}");
    }
    Ok(())
}

#[test]
fn what_a_namespace_or_a_definition_loses_after_the_search_returns_too() -> anyhow::Result<()> {
    for container in ["namespaces/shop", DEFINITION] {
        let mut objects = Objects::start("/registry/")?;
        let [first, second, third] = ["a", "b", "c"].map(|name| format!("example.com/widgets/shop/{name}"));
        objects.create(&[DEFINITION, &first, &second, &third], None)?;
        objects.request_deletion(container)?;
        objects.delete(&[&first])?;
        let found = commands(&objects.search(&format!("--exact-key=/registry/{container}"))?);

        objects.set(&second, "labels", json!({ "written": "later" }))?;
        objects.delete(&[&second])?;
        objects.request_deletion(&third)?;
        assert_has(&expect(&objects.member, 1, &found[0])?, "--controllers-stopped");
        assert_has(&objects.undo(0, &found[0])?, "Restored 4 keys.");
        assert_has(&objects.stored(&second)?, "later");
    }
    Ok(())
}

#[test]
fn a_pod_is_not_cancelled_and_a_finished_finalizer_is_named() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let [pod, claim] = ["pods/shop/a", "persistentvolumeclaims/shop/a"];
    objects.create(&[pod, claim], None)?;
    objects.set(claim, "finalizers", json!(["done", "waiting"]))?;
    objects.request_deletion(pod)?;
    objects.request_deletion(claim)?;
    objects.set(claim, "finalizers", json!(["waiting"]))?;

    let undone = objects.undo(2, &commands(&objects.search("--all-keys")?)[0])?;
    assert_has(&undone, "Restored 1 key, skipped 1.");
    assert_has(&undone, "The finalizer done of");
    assert_has(&objects.stored(pod)?, "deletionTimestamp");
    Ok(())
}

#[test]
fn copies_from_a_gitops_tool_neither_hide_the_originals_nor_are_overwritten() -> anyhow::Result<()> {
    for is_copy_deleted in [false, true] {
        let mut objects = Objects::start("/registry/")?;
        let [namespace, web, secret] = ["namespaces/shop", "deployments/shop/web", "secrets/shop/a"];
        objects.create(&[web], None)?;
        objects.create(&["replicasets/shop/a"], Some(web))?;
        objects.create(&["pods/shop/a"], Some("replicasets/shop/a"))?;
        write_key(&objects.member, format!("/registry/{secret}"), "k8s:enc:aescbc:v1:k:x")?;
        let original = objects.stored(web)?;
        objects.request_deletion(namespace)?;
        objects.delete(&["pods/shop/a", web, "replicasets/shop/a", secret, namespace])?;

        objects.create(&[namespace, web], None)?;
        let copy = objects.stored(web)?;
        if is_copy_deleted {
            objects.request_deletion(namespace)?;
            objects.delete(&[web, namespace])?;
        }

        let oldest = commands(&objects.search("--kube-namespace=shop")?).pop().context("an incident")?;
        let undone = objects.undo(2, &oldest)?;
        assert_has(&undone, "unchecked");
        if is_copy_deleted {
            assert_has(&undone, "Restored 5 keys");
            assert_has(&undone, "deleted more than once");
            assert_eq!(objects.stored(web)?, original);
        } else {
            assert_has(&undone, "Restored 1 key, skipped 2. Present again: 2.");
            assert_has(&undone, "replicasets/shop/a   skipped: its owner now has another UID");
            assert_eq!(objects.stored(web)?, copy);
        }
    }
    Ok(())
}

#[test]
fn a_replaced_object_is_not_silently_exchanged_for_its_predecessor() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let secret = "secrets/shop/a";
    objects.create(&[secret], None)?;
    objects.delete(&[secret])?;
    objects.create(&[secret], None)?;
    let newer = objects.stored(secret)?;
    objects.request_deletion("namespaces/shop")?;
    objects.delete(&[secret, "namespaces/shop"])?;

    let found = commands(&objects.search("--kube-namespace=shop")?);
    let preview = |range| {
        objects.undo(2, &found[0].replace("--revisions 7-9", &format!("--dry-run --revisions {range}")))
    };
    assert_has(&preview("5-9")?, "deleted more than once");
    assert_has(&preview("8-9")?, "caused by revision 7");
    objects.undo(0, &found[0])?;
    assert_eq!(objects.stored(secret)?, newer);

    objects.delete(&[secret])?;
    let oldest = commands(&objects.search("--kube-namespace=shop")?).pop().context("an incident")?;
    assert_has(&objects.undo(2, &oldest)?, "deleted after these revisions");
    Ok(())
}

#[test]
fn a_terminating_volume_and_a_late_edit_of_its_claim_are_named() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let [volume, claim] = ["persistentvolumes/a", "persistentvolumeclaims/shop/a"];
    objects.create(&[volume, claim], None)?;
    objects.written.get_mut(claim).context("the claim")?["spec"] = json!({ "volumeName": "a" });
    objects.set(claim, "labels", json!({ "written": "early" }))?;
    objects.request_deletion(claim)?;
    objects.set(claim, "labels", json!({ "written": "late" }))?;
    let before_the_end = commands(&objects.search("--kube-namespace=shop")?);
    objects.delete(&[claim])?;
    assert_has(
        &objects.undo(2, &format!("{} --dry-run", before_the_end[0]))?,
        "may return without its last changes",
    );
    objects.request_deletion(volume)?;

    let undone = objects.undo(2, &commands(&objects.search("--kube-namespace=shop")?)[0])?;
    assert_has(&undone, "/registry/persistentvolumes/a, which is missing or terminating");
    assert_has(&undone, "without the changes from while it was terminating");
    Ok(())
}

#[test]
fn a_terminating_value_outranks_one_from_before_a_gap() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let key = "configmaps/shop/a";
    objects.create(&[key], None)?;
    let nightly = save(&objects.member, "nightly.db")?;
    objects.set(key, "labels", json!({ "written": "today" }))?;
    objects.request_deletion(key)?;
    expect(&objects.member, 0, "compaction 6")?;
    objects.delete(&[key])?;

    let found = search(
        &objects.member,
        2,
        &format!("undo --all-keys --dry-run --snapshot={nightly} --allow-unverified"),
    )?;
    objects.undo(2, &commands(&found)[0])?;
    let stored = objects.stored(key)?;
    ensure!(stored.contains("today") && !stored.contains("deletionTimestamp"), "{stored}");
    Ok(())
}

#[test]
fn a_claim_that_is_deleted_with_a_replaced_pod_is_no_churn() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let [set, pod, claim] = ["statefulsets/shop/a", "pods/shop/a-0", "persistentvolumeclaims/shop/a-0"];
    for (key, owner) in [(set, None), (pod, Some(set)), (claim, Some(pod))] {
        objects.create(&[key], owner)?;
    }
    objects.delete(&[pod, claim])?;

    let undone = objects.undo(2, &commands(&objects.search("--kube-namespace=shop")?)[0])?;
    assert_has(&undone, &format!("{claim}   skipped: its owner is deleted"));
    Ok(())
}

#[test]
fn a_preview_does_not_list_the_keys_of_other_namespaces() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    objects.create(&["configmaps/shop/a"], None)?;
    objects.delete(&["configmaps/shop/a"])?;
    for folder in ["secrets", "services/specs", "example.com/widgets"] {
        for (namespace, len) in [("a", 1), ("other", 100_000), ("shop-staging", 100_000)] {
            objects.create(&[&format!("{folder}/{namespace}/{}", "x".repeat(len))], None)?;
        }
    }

    for flags in ["--revisions=5", "--revisions=5-14", "--revisions=5 --deletes-only"] {
        assert_has(
            &objects.undo(0, &format!("undo --kube-namespace=shop {flags} --dry-run"))?,
            "re-create 1 key",
        );
    }
    let sent = objects.member.metric("etcd_network_client_grpc_sent_bytes_total")?;
    ensure!(sent < 100_000.0, "{sent} bytes");
    Ok(())
}

#[test]
fn a_revert_requires_stopped_controllers_as_an_undo_does() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    objects.create(&["secrets/shop/a"], None)?;
    objects.request_deletion("namespaces/shop")?;
    objects.delete(&["secrets/shop/a"])?;

    let revert = "backup revert --prefix=/registry/ --to-revision=4 --yes";
    assert_has(&expect(&objects.member, 1, revert)?, "--controllers-stopped");
    assert_eq!(facts(&objects.member)?.revision, 6);
    assert_has(&objects.undo(0, revert)?, "Reverted 2 keys");
    Ok(())
}
