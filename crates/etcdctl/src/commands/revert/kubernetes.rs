//! The checks and warnings for an undo of Kubernetes objects.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::Client;
use client::proto::mvccpb::KeyValue;
use history::{Keys, escaped};
use kubeobject::{Lifecycle, Location};

use super::failed;
use super::plan::{Change, Plan};
use crate::failure::Failure;

pub const WARNING: &str = "Warning: Kubernetes objects are written as they were stored, which bypasses validation and admission.\n\
    Deleted volumes and load balancers do not return. A Service's address may have been reused.\n\
    Encrypted values need the key that encrypted them, and cannot be checked for a deletionTimestamp or a UID.";
pub const STOP_CONTROLLERS: &str = "running controllers can delete restored objects again. Stop kube-controller-manager on all \
    control plane nodes, and the operators that manage these objects, and then pass --controllers-stopped";

fn lifecycle(kv: &KeyValue) -> Option<Lifecycle> {
    Lifecycle::of(&kv.key, &kv.value)
}

fn is_namespace(key: &[u8]) -> bool {
    Location::of(key).is_some_and(|object| object.is_namespace())
}

pub fn has_objects(plan: &Plan, now: &Keys) -> bool {
    plan.changes
        .iter()
        .any(|change| change.then.as_ref().or(now.get(&change.key)).and_then(lifecycle).is_some())
}

/// Moves restored Namespaces to the front. If one is created again in the meantime, the first transaction fails, and no
/// object ends up in the wrong one.
pub fn order(plan: &mut Plan) {
    plan.changes.sort_by_key(|change| !(change.then.is_some() && is_namespace(&change.key)));
}

/// Fails if the plan restores objects into a namespace that is missing, terminating, or not the one that they were in.
pub async fn check_namespaces(
    client: &Client,
    plan: &Plan,
    before: &Keys,
    first_revision: i64,
) -> Result<(), Failure> {
    if let Some(problem) = find_orphans(client, plan).await? {
        return Err(failed(format!("{problem}: select single objects, or later revisions")));
    }

    let objects = plan.changes.iter().flat_map(|change| &change.then).filter(|kv| lifecycle(kv).is_some());
    let namespaces: BTreeSet<Bytes> = objects
        .filter_map(|kv| {
            if is_namespace(&kv.key) {
                Some(kv.key.clone())
            } else {
                Location::of(&kv.key)?.namespace_key().map(Bytes::from)
            }
        })
        .collect();

    for key in namespaces {
        let current = client.call(client::get(key.clone())).await?.kvs.pop();
        let is_restored =
            plan.changes.iter().any(|Change { key: written, then, .. }| *written == key && then.is_some());
        let problem = match (&current, before.get(&key)) {
            (None, _) if is_restored => continue,
            (None, _) => {
                "does not exist, and would not be restored. Run `etcdutl backup history` with --kube-namespace, and undo the range that it suggests"
            }
            (Some(current), _) if lifecycle(current).is_some_and(|object| object.is_terminating) => {
                "is still terminating. Wait until it is gone, and search the history again"
            }
            (Some(current), Some(old)) if !is_same_object(old, current) => {
                "exists with another UID. To restore single objects into the new namespace, select them with --exact-key"
            }
            (Some(current), None) if current.create_revision >= first_revision => {
                eprintln!(
                    "Warning: the namespace {} was created or restored after these objects existed.",
                    escaped(&key)
                );
                continue;
            }
            (Some(_), _) => continue,
        };
        return Err(failed(format!("the namespace {} {problem}", escaped(&key))));
    }
    Ok(())
}

/// Describes a Namespace or a CRD that the plan would delete without all of its objects.
pub async fn find_orphans(client: &Client, plan: &Plan) -> Result<Option<String>, Failure> {
    let deleted: BTreeSet<_> =
        plan.changes.iter().filter(|change| change.then.is_none()).map(|change| &change.key).collect();

    for key in &deleted {
        let Some(contents) = history::container(key) else { continue };
        if super::live::current(client, &contents).await?.keys().any(|key| !deleted.contains(key)) {
            return Ok(Some(format!("this would delete {} and leave other objects in it", escaped(key))));
        }
    }
    Ok(None)
}

fn is_same_object(old: &KeyValue, current: &KeyValue) -> bool {
    match [old, current].map(|kv| lifecycle(kv)?.uid) {
        [Some(old), Some(current)] => old == current,
        _ => old.create_revision == current.create_revision || old.value == current.value,
    }
}
