//! Says why writing a Kubernetes object may not bring all of it back.

use std::collections::BTreeMap;

use cli::text::shell_word;
use client::proto::mvccpb::KeyValue;
use history::{Deletion, Keys, Selector, decode_object, escaped, helm};
use kubeobject::{Location, Owner};
use serde_json::{Value, json};

use super::outcome::{Choice, Chosen};
use crate::commands::revert::plan::Plan;

/// Checks the `value` that a plan writes. `afterwards` has the keys as they will be after the undo.
pub fn check_written<'a>(
    choice: &Choice<'a>,
    chosen: &Chosen<'a>,
    value: &KeyValue,
    now: &Keys,
    afterwards: &Keys,
    plan: &mut Plan,
) {
    let Some((object, before)) = choice.locate(chosen).zip(chosen.deletion.before.object.as_ref()) else {
        return;
    };
    let scope = choice.scope;
    let key = escaped(&value.key);
    let is_created = !now.contains_key(&value.key);
    let doubts = &mut plan.doubts;

    if before.is_terminating {
        doubts.add(
            "beginning",
            "No source shows when some deletions began, so some of their finalizers may have run already.",
        );
    }
    let has_late_edit = chosen.last_value.as_ref().is_some_and(|last| is_edited(&chosen.value, last));
    if has_late_edit && is_created && !object.is_any_of(&["pods"]) {
        let history = choice.undo.history_of(&[&value.key], None);
        doubts.add(
            "late edit",
            format!(
                "{key} returns without the changes from while it was terminating. `{history}` shows them."
            ),
        );
    }
    if is_created && chosen.deletion.ended.is_none() && !object.is_any_of(&["namespaces", "pods"]) {
        doubts.add("end", format!(
            "The search has not seen the end of the deletion of {key}, so it may return without its last changes."
        ));
    }
    let has_no_finalizer = |kv: &KeyValue| {
        decode_object(kv).is_some_and(|namespace| namespace["spec"]["finalizers"][0].is_null())
    };
    if object.is_namespace()
        && has_no_finalizer(value)
        && (before.is_terminating || !has_no_finalizer(&chosen.value))
    {
        doubts.add("namespace finalizer", format!(
            "{key} has lost its spec.finalizers, so its next deletion would leave its objects behind. Add `kubernetes` \
             again through its finalize subresource."
        ));
    }

    if is_created
        && object.is_any_of(&["persistentvolumes"])
        && decode_object(value)
            .is_some_and(|volume| volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete")
    {
        doubts.add("erased disk", format!(
            "{key} has the reclaim policy Delete, so its storage driver has probably erased the disk. Check that the disk \
             exists before you start the controllers."
        ));
    }

    let finalizers = scope.object(value).unwrap_or_default().finalizers;
    for lost in before.finalizers.iter().filter(|name| !before.is_terminating && !finalizers.contains(name)) {
        doubts.add(
            "finalizer",
            format!("The finalizer {} of {key} has already run. Check what it has removed.", escaped(lost)),
        );
    }

    let needed = object.definition_key().into_iter().chain(volume_key(&object, value));
    for needed in needed.filter(|needed| choice.is_gone(needed.as_bytes(), afterwards)) {
        doubts.add("needed", format!(
            "Restored objects need {}, which is missing or terminating. Before you start the controllers, undo its deletion \
             with --single-key.",
            escaped(needed)
        ));
    }

    let is_stored = |owner: &Owner| {
        choice.keys_by_uid.contains_key(&*owner.uid)
            || owner.likely_keys(&object).iter().any(|key| afterwards.contains_key(key.as_bytes()))
    };
    if let Some(owner) = before.owners.first()
        && !before.owners.iter().any(is_stored)
    {
        let [kind, name] = [&owner.kind, &owner.name].map(escaped);
        doubts.add(
            "owner",
            format!(
                "The owner {kind} {name} was not found. Without it, Kubernetes deletes its objects again."
            ),
        );
    }

    let containers = object.container_keys().filter_map(|key| afterwards.get(key.as_bytes()));
    if containers.chain([value]).any(|kv| Deletion::is_beginning_hidden(scope, kv)) {
        doubts.add("encryption", 
            "Encryption hides when a deletion began, so some objects return as they were before these revisions. Check \
             with kubectl that none is terminating or outdated, before you start the controllers.",
        );
    }

    let selects_namespace = |selector: &Selector| matches!(selector, Selector::Namespace(name) if name == object.namespace.unwrap_or(object.name));
    if is_created
        && !scope.selects(object.root.as_bytes())
        && !scope.selection.0.iter().any(selects_namespace)
    {
        plan.unchecked.add("dependents", "These objects may have owned others that are not selected. To find those, search with --all-keys.");
    }
}

/// Names the Helm releases that return, or may return, in a state in which Helm refuses to upgrade them.
pub fn check_helm_records(choice: &Choice<'_>, plan: &mut Plan) {
    let mut newest = BTreeMap::new();
    let values = plan.changes.iter().flat_map(|change| &change.then);
    let mut records = Vec::from_iter(values.filter_map(|kv| Some((helm::Record::of(&kv.key)?, kv))));
    records.sort_by_key(|(record, _)| record.number);
    for (record, kv) in records {
        newest.insert([record.namespace, record.release].map(shell_word), (record.number, kv));
    }

    for ([namespace, release], (number, kv)) in newest {
        let repair = format!("`helm rollback --namespace {namespace} {release} {number}`");
        if helm::is_uninstalling(kv) {
            plan.doubts.add(
                "helm",
                format!("The Helm release {release} returns as uninstalling. After the undo, run {repair}."),
            );
        } else if choice.scope.object(kv).is_some_and(|object| object.is_encrypted) {
            // A WAL may have no value from before the uninstall.
            let notes =
                if plan.unverified.contains(&kv.key) { &mut plan.doubts } else { &mut plan.unchecked };
            notes.add("helm", format!(
                "Encryption hides the status of a Helm release. If `helm status --namespace {namespace} {release}` shows \
                 uninstalling or pending after the undo, run {repair}."
            ));
        }
    }
}

/// Names the volume of a claim that was created again. The new claim usually has an empty one.
pub fn check_replaced_claim(object: &Location<'_>, old: &KeyValue, new: &KeyValue, plan: &mut Plan) {
    if let Some(volume) =
        volume_key(object, old).filter(|volume| Some(volume) != volume_key(object, new).as_ref())
    {
        let [claim, volume] = [&old.key[..], volume.as_bytes()].map(escaped);
        plan.doubts
            .add("volume", format!("{claim} is a new claim. The data of the old one were on {volume}."));
    }
}

/// If the object is a bound PersistentVolumeClaim, returns the key of its volume.
pub fn volume_key(object: &Location<'_>, kv: &KeyValue) -> Option<String> {
    let claim = object.is_any_of(&["persistentvolumeclaims"]).then(|| decode_object(kv))??;
    Some(format!("{}persistentvolumes/{}", object.root, claim["spec"]["volumeName"].as_str()?))
}

/// Returns whether two versions of an object differ in more than a deletion changes.
pub fn is_edited(old: &KeyValue, new: &KeyValue) -> bool {
    let [old, new] = [old, new].map(|kv| {
        let mut object = decode_object(kv).filter(Value::is_object)?;
        object["metadata"] = json!([object["metadata"]["labels"], object["metadata"]["annotations"]]);
        object["status"] = Value::Null;
        if object["kind"] == "Namespace" {
            // Its spec has only finalizers.
            object["spec"] = Value::Null;
        }
        Some(object)
    });
    old != new
}
