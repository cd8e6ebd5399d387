//! The checks and warnings for an undo or a revert of Kubernetes objects.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::proto::mvccpb::KeyValue;
use client::{Client, Error};
use history::{Keys, Scope, Selector, count_keys, decode_object, escaped};

use super::plan::{Change, Controllers, Plan};
use super::schedule::{Schedule, fit_into_transaction};
use super::write::Consent;
use super::{failed, plugin};
use crate::failure::Failure;

const STOP_CONTROLLERS: &str = "Running controllers can delete restored objects again. Stop kube-controller-manager on all \
    control plane nodes, and the operators that manage these objects";
const STORED_WARNING: &str =
    "Kubernetes objects are written as they were stored, which bypasses validation and admission.";
const VOLUME_WARNING: &str = "The data of a volume that its storage driver has deleted do not return.";
const LOAD_BALANCER_WARNING: &str =
    "A deleted load balancer does not return. Its replacement may get another address.";
const SERVICE_WARNING: &str = "The addresses and node ports of these Services may have been reused. The API server reserves \
    them again only at its next check, so create no Service in the next three minutes.";

/// Orders the changes, and adds the warnings about them.
pub fn prepare(plan: &mut Plan, scope: &Scope, now: &Keys) -> Result<(), Failure> {
    require_one_control_plane(plan, scope)?;

    plan.schedule = Schedule::new(&mut plan.changes, scope, now);

    let values = plan.changes.iter().filter_map(|change| change.then.as_ref().or(now.get(&change.key)));
    let objects = Vec::from_iter(values.filter_map(|kv| scope.object(kv)));
    if objects.is_empty() {
        return Ok(());
    }

    // A controller that has begun to empty a Namespace or a CRD does not look at it again.
    let mut replaced = plan.changes.iter().filter_map(|change| now.get(&change.key));
    let is_being_emptied = replaced.any(|kv| scope.is_container(&kv.key) && scope.is_terminating(kv));
    let must_stop =
        is_being_emptied || plan.schedule.needs_stopped_controllers || !fit_into_transaction(&plan.changes);
    if must_stop {
        plan.controllers = Controllers::MustStop;
    } else if !matches!(&plan.changes[..], [only] if scope.is_any_of(&only.key, &["secrets", "configmaps"])) {
        plan.controllers = Controllers::ShouldStop;
    }

    plan.warnings.add("admission", STORED_WARNING);
    let warnings = plan.changes.iter().flat_map(|change| warnings_about(scope, change, now));
    warnings.for_each(|warning| plan.warnings.add("outside etcd", warning));
    if let count @ 1.. = objects.iter().filter(|object| object.is_encrypted).count() {
        plan.warnings.add("encrypted", format!(
            "Encrypted, and so unchecked for a deletionTimestamp and owners: {}. The API server needs their old encryption key.",
            count_keys(count)
        ));
    }
    Ok(())
}

/// Asks or requires that the controllers are stopped, if the plan needs that. Returns the question that confirms it.
pub fn require_stopped_controllers(
    plan: &Plan,
    consent: Consent,
    are_stopped: bool,
) -> Result<&'static str, Failure> {
    match (plan.controllers, consent) {
        (Controllers::Unaffected, _) => {}
        _ if are_stopped => {}
        (_, Consent::Ask) => {
            eprintln!("{STOP_CONTROLLERS}, and then answer.");
            return Ok("Are the controllers stopped, and do you want to continue?");
        }
        (Controllers::MustStop, Consent::Given) => {
            return Err(failed(format!(
                "nothing was written. {STOP_CONTROLLERS}, and then pass --controllers-stopped"
            )));
        }
        _ => eprintln!("Warning: {STOP_CONTROLLERS}, and then pass --controllers-stopped."),
    }
    Ok("Continue?")
}

/// Says what may have become of the things outside etcd that an object refers to.
fn warnings_about(scope: &Scope, change: &Change, now: &Keys) -> Vec<&'static str> {
    let Some((kv, object)) = change.then.as_ref().zip(scope.roots.locate(&change.key)) else {
        return Vec::new();
    };
    let current = now.get(&change.key);
    let spec = |kv| decode_object(kv).and_then(|object| object.get("spec").cloned());

    match (object.group, object.resource) {
        (None, "persistentvolumes" | "persistentvolumeclaims") if current.is_none() => vec![VOLUME_WARNING],
        (Some("services"), "specs") => match spec(kv) {
            Some(old) if old["clusterIP"] == "None" || old["type"] == "ExternalName" => Vec::new(),
            Some(old) if old["type"] == "LoadBalancer" => vec![SERVICE_WARNING, LOAD_BALANCER_WARNING],
            Some(old) if current.and_then(spec).as_ref() == Some(&old) => Vec::new(),
            _ => vec![SERVICE_WARNING],
        },
        _ => Vec::new(),
    }
}

/// Control planes that share an etcd can have namespaces of the same name.
fn require_one_control_plane(plan: &Plan, Scope { selection, roots, .. }: &Scope) -> Result<(), Failure> {
    let used = BTreeSet::from_iter(
        plan.changes.iter().filter_map(|change| Some(roots.locate(&change.key)?.cluster_root())),
    );
    if used.len() > 1 && selection.0.iter().any(|selector| matches!(selector, Selector::Namespace(_))) {
        return Err(failed(format!(
            "that namespace has changed in the control planes {used:?}: narrow --revisions, or select keys with --prefix"
        )));
    }
    Ok(())
}

/// Fails if the plan restores objects into a namespace that is missing, terminating, or not the one that they were in.
pub async fn check_namespaces(
    client: &Client,
    plan: &mut Plan,
    scope: &Scope,
    before: &Keys,
    first_revision: i64,
) -> Result<(), Failure> {
    if let Some(problem) = find_orphans(client, plan, scope).await? {
        return Err(failed(format!("{problem}: select single objects, or later revisions")));
    }

    let objects = plan.changes.iter().flat_map(|change| &change.then).filter(|kv| scope.object(kv).is_some());
    let namespaces: BTreeSet<Bytes> = objects
        .filter_map(|kv| match scope.roots.locate(&kv.key)? {
            object if object.is_namespace() => Some(kv.key.clone()),
            object => object.namespace_key().map(Bytes::from),
        })
        .collect();

    let restored = BTreeSet::from_iter(plan.changes.iter().flat_map(|change| &change.then).map(|kv| &kv.key));
    for key in namespaces {
        let current = client.call(client::Op::get(&key)).await?.kvs.pop();
        let is_restored = restored.contains(&key);
        let problem = match (&current, before.get(&key)) {
            (None, _) if is_restored => continue,
            (None, _) => "does not exist, and would not be restored",
            (Some(current), Some(old)) if !is_same_object(scope, old, current) => "exists with another UID",
            (Some(current), _) if scope.is_terminating(current) && !is_restored => "is still terminating",
            (Some(current), None) if current.create_revision >= first_revision => {
                plan.warnings.add(
                    "newer namespace",
                    format!(
                        "The namespace {} was created or restored after these objects existed.",
                        escaped(&key)
                    ),
                );
                continue;
            }
            (Some(_), _) => continue,
        };
        return Err(failed(format!(
            "the namespace {} {problem}. To undo its deletion, run `{}` with --kube-namespace and without --revisions",
            escaped(&key),
            plugin::command("undo")
        )));
    }
    Ok(())
}

/// Describes a Namespace or a CRD that the plan would delete without all of its objects.
pub async fn find_orphans(client: &Client, plan: &Plan, scope: &Scope) -> Result<Option<String>, Error> {
    let deleted: BTreeSet<_> =
        plan.changes.iter().filter(|change| change.then.is_none()).map(|change| &change.key).collect();

    for key in &deleted {
        let Some(contents) = scope.contents(key) else { continue };
        let cluster_root =
            |key: &Bytes| scope.roots.locate(key).map(|object| object.cluster_root().to_owned());
        let is_left = |other: &Bytes| !deleted.contains(other) && cluster_root(other) == cluster_root(key);
        if super::live::sample(client, &contents, usize::MAX).await?.keys().any(is_left) {
            return Ok(Some(format!("this would delete {} and leave other objects in it", escaped(key))));
        }
    }
    Ok(None)
}

fn is_same_object(scope: &Scope, old: &KeyValue, current: &KeyValue) -> bool {
    match [old, current].map(|kv| scope.object(kv)?.uid) {
        [Some(old), Some(current)] => old == current,
        _ => old.create_revision == current.create_revision || old.value == current.value,
    }
}
