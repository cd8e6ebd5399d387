//! Builds the Kubernetes objects of a cluster, without I/O.

pub mod ca;
pub mod certificate;
pub(crate) mod copy;
pub mod credentials;
pub(crate) mod drift;
mod extras;
pub mod job;
pub mod pod;
pub mod promotion;
pub(crate) mod resource_quota;
pub mod services;
pub(crate) mod undo;
pub mod volume;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource as _, ResourceExt as _};
use sha2::{Digest as _, Sha256};

use crate::api::{EtcdCluster, ExtraMetadata, names};

/// Returns the name, labels and owner reference for an object that is garbage-collected with its cluster.
pub fn metadata(cluster: &EtcdCluster, name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: cluster.namespace(),
        labels: Some(labels(cluster)),
        owner_references: Some(cluster.controller_owner_ref(&()).into_iter().collect()),
        ..ObjectMeta::default()
    }
}

fn labels(cluster: &EtcdCluster) -> BTreeMap<String, String> {
    let name = cluster.name_any();
    let labels = [
        ("app.kubernetes.io/name", "etcd"),
        ("app.kubernetes.io/managed-by", names::MANAGER),
        (names::CLUSTER, name.as_str()),
    ];
    labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Returns the user's labels and annotations without the keys that belong to the operator.
fn permitted(cluster: &EtcdCluster, mut extra: ExtraMetadata) -> ExtraMetadata {
    let own = labels(cluster);
    extra.labels.retain(|key, _| !own.contains_key(key));
    extra.annotations.remove(names::MEMBER);
    extra.annotations.remove(names::NAMESPACE);
    extra
}

/// Adds labels and annotations. Without any, the metadata stays exactly as it is.
fn extended(mut metadata: ObjectMeta, extra: ExtraMetadata) -> ObjectMeta {
    for (key, value) in extra.labels {
        metadata.labels.get_or_insert_default().insert(key, value);
    }
    for (key, value) in extra.annotations {
        metadata.annotations.get_or_insert_default().insert(key, value);
    }
    metadata
}

/// Returns a short hash of `parts`.
pub fn fingerprint(parts: &[&[u8]]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.len().to_le_bytes());
        hash.update(part);
    }
    gotext::hex(&hash.finalize()[..8])
}
