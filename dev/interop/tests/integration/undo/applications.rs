//! An undo keeps what Kubernetes' watches and Helm rely on.

use anyhow::ensure;
use interop::cluster::write_key;
use serde_json::json;

use crate::backup::{assert_has, expect, facts};
use crate::undo::kubernetes::{DEFINITION, Objects};
use crate::undo::sources::commands;

#[test]
fn each_object_of_a_resource_gets_its_own_revision() -> anyhow::Result<()> {
    for (root, resource) in [("/registry/", "rolebindings"), ("/tenant/", "example.com/widgets")] {
        let mut objects = Objects::start(root)?;
        objects.create(&[DEFINITION], None)?;
        for name in ["a", "b", "c"] {
            objects.create(&[&format!("{resource}/shop/{name}")], None)?;
        }
        expect(&objects.member, 0, &format!("del --prefix {root}{resource}/"))?;

        for (command, revision) in [
            ("undo --deletes-only --revisions=8", 11),
            ("undo --revisions=9-11", 14),
            ("backup revert --to-revision=7", 17),
            ("backup revert --to-revision=4 --force", 20),
        ] {
            let printed = expect(&objects.member, 0, &format!("{command} --prefix={root}{resource}/ --yes"))?;
            assert_eq!(facts(&objects.member)?.revision, revision, "{command}");
            ensure!(!printed.contains("volume"), "{printed}");
        }
    }
    Ok(())
}

/// Each step is `NUMBER=STATUS` for a record, `+RESOURCE` or `-RESOURCE` for an object, or `-NUMBER` for a record.
fn play_helm(objects: &mut Objects, steps: &str, is_encrypted: bool) -> anyhow::Result<()> {
    for step in steps.split(' ') {
        if let Some((number, status)) = step.split_once('=') {
            let metadata = json!({ "uid": format!("record {number}"), "labels": { "status": status } });
            let value = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata });
            let envelope = if is_encrypted { "k8s:enc:aescbc:v1:k:" } else { "" };
            write_key(
                &objects.member,
                format!("/registry/{}", record(number)),
                format!("{envelope}{value}"),
            )?;
            continue;
        }

        match step.split_at(1) {
            ("+", resource) => objects.create(&[&format!("{resource}/shop/web")], None)?,
            (_, number @ ("1" | "2")) => objects.delete(&[&record(number)])?,
            (_, resource) => objects.delete(&[&format!("{resource}/shop/web")])?,
        }
    }
    Ok(())
}

fn record(number: &str) -> String {
    format!("secrets/shop/sh.helm.release.v1.web.v{number}")
}

#[test]
fn a_helm_release_returns_as_deployed() -> anyhow::Result<()> {
    for (steps, newest) in [
        ("1=deployed 1=uninstalling -roles -1", "1"),
        ("1=deployed 2=pending 1=superseded 2=deployed 2=uninstalling -roles -1 -2", "2"),
        ("1=deployed 1=uninstalling +jobs 1=uninstalling -roles 1=uninstalling +pods -1", "1"),
        // These are deleted without Helm, so their last update is no mark.
        ("1=pending +jobs 1=deployed -roles -1", "1"),
        ("1=deployed 2=pending 1=superseded 2=deployed -roles -1 -2", "2"),
    ] {
        for is_encrypted in [false, true] {
            let mut objects = Objects::start("/registry/")?;
            play_helm(&mut objects, &format!("1=pending +roles {steps}"), is_encrypted)?;

            let undone = objects.undo(0, &commands(&objects.search("--all-keys")?)[0])?;
            assert_has(&undone, "+ /registry/roles/shop/web");
            assert_eq!(undone.contains("helm status"), is_encrypted, "{undone}");
            ensure!(objects.stored(&record(newest))?.contains("deployed"), "{steps}, {is_encrypted}");
            ensure!(newest == "1" || objects.stored(&record("1"))?.contains("superseded"), "{steps}");
        }
    }
    Ok(())
}

#[test]
fn a_helm_release_that_stays_marked_is_named_with_its_repair() -> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    play_helm(&mut objects, "+roles 1=deployed 1=uninstalling -roles 1=uninstalled", false)?;
    let undone = objects.undo(0, &commands(&objects.search("--all-keys")?)[0])?;
    objects.undo(0, &commands(&undone)[0])?;
    assert_has(&objects.stored(&record("1"))?, "deployed");

    play_helm(&mut objects, "1=uninstalling -roles -1", false)?;
    let from_live_history = "undo --all-keys --deletes-only --revisions=12-13 --dry-run";
    objects.undo(0, from_live_history)?;
    expect(&objects.member, 0, "compaction 11")?;
    assert_has(&objects.undo(2, from_live_history)?, "helm rollback --namespace shop web 1");
    Ok(())
}

#[test]
fn a_volume_whose_disk_is_probably_erased_is_no_success() -> anyhow::Result<()> {
    let objects = Objects::start("/registry/")?;
    for (policy, code) in [("Retain", 0), ("Delete", 2)] {
        let key = format!("persistentvolumes/{policy}");
        let volume = json!({ "apiVersion": "v1", "kind": "PersistentVolume", "spec": { "persistentVolumeReclaimPolicy": policy } });
        write_key(&objects.member, format!("/registry/{key}"), volume.to_string())?;
        objects.delete(&[&key])?;
        assert_has(&objects.undo(code, &commands(&objects.search("--all-keys")?)[0])?, "storage driver");
    }
    Ok(())
}
