//! The PVC of a member.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::job::is_own_newest_state;
use super::{extended, fingerprint, metadata, permitted};
use crate::api::{EtcdCluster, EtcdMemberSpec, ExtraMetadata, Release, Storage, names};

/// The contents of the annotation on a member's PVC. The operator can re-create the EtcdMember from it, even after the
/// EtcdCluster was deleted and created again with the same name.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct VolumeRecord {
    /// The name of the PVC.
    #[serde(default)]
    pub name: String,
    pub record: EtcdMemberSpec,
    /// The release that the member was last started with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// The requested storage class; empty for the default class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Set when a restore onto this volume has completed. It is the fingerprint of the archive and the recovery target
    /// of that restore: see [`order`](super::job::order).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filled: Option<String>,
    /// Whether the member's peer URL uses https.
    pub encrypted: bool,
    /// The `spec.restore` that the cluster began with:
    ///
    /// - `Some(fingerprint)`: it named an archive or a recovery target.
    /// - `Some("")`: it was absent, or named no particular data.
    /// - `None`: unknown, because operators before 0.6.0 did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The epoch in which the member was removed and kept this PVC. A promotion gives it another epoch, and so ends that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retired: Option<i32>,
    /// The keys that came from `storage.labels`, so that they can be removed again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<String>,
    /// The same for `storage.annotations`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub annotations: Vec<String>,
}

impl VolumeRecord {
    /// Reads the annotation. Returns `None` if it is invalid or was copied from another PVC.
    pub fn of(volume: &PersistentVolumeClaim) -> Option<Self> {
        let memo = serde_json::from_str(volume.annotations().get(names::MEMBER)?).ok();
        memo.filter(|_| !is_copy(volume))
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Returns whether a PVC was copied from another member's PVC, including its annotations. Starting members on both PVCs
/// would let one member ID vote twice.
pub fn is_copy(volume: &PersistentVolumeClaim) -> bool {
    let memo =
        volume.annotations().get(names::MEMBER).and_then(|memo| serde_json::from_str::<Value>(memo).ok());
    let name = memo.as_ref().and_then(|memo| memo["name"].as_str()).unwrap_or_default();
    !name.is_empty() && name != volume.name_any()
}

/// Returns the PVC of a member. It has no owner, so it is kept when the cluster is deleted.
pub fn volume(cluster: &EtcdCluster, name: &str, record: &EtcdMemberSpec) -> PersistentVolumeClaim {
    let mut metadata = metadata(cluster, name);
    metadata.owner_references = None;
    let encrypted = cluster.spec.tls.is_some();
    let class = Some(cluster.spec.storage.class_name.clone().unwrap_or_default());
    let extra = extra_metadata(cluster);
    let memo = VolumeRecord {
        name: name.to_owned(),
        record: record.clone(),
        release: None,
        class,
        filled: None,
        retired: None,
        encrypted,
        target: Some(restore_target(cluster)),
        labels: extra.labels.keys().cloned().collect(),
        annotations: extra.annotations.keys().cloned().collect(),
    };
    metadata.annotations = Some([(names::MEMBER.to_owned(), memo.text())].into());
    PersistentVolumeClaim {
        metadata: extended(metadata, extra),
        spec: Some(claim_spec(&cluster.spec.storage)),
        status: None,
    }
}

pub(super) fn extra_metadata(cluster: &EtcdCluster) -> ExtraMetadata {
    let Storage { labels, annotations, .. } = cluster.spec.storage.clone();
    permitted(cluster, ExtraMetadata { labels, annotations })
}

/// Returns the merge patch that brings the labels and annotations of a PVC up to date, if one is needed.
pub(crate) fn metadata_patch(cluster: &EtcdCluster, volume: &PersistentVolumeClaim) -> Option<Value> {
    let old = VolumeRecord::of(volume)?;
    let extra = extra_metadata(cluster);

    let mut new = old.clone();
    new.labels = extra.labels.keys().cloned().collect();
    new.annotations = extra.annotations.keys().cloned().collect();
    // A cluster that an older operator has restored must still resume when it is re-created from the same manifest.
    let has_served = cluster.status.as_ref().is_some_and(|status| status.cluster_id.is_some());
    let target = restore_target(cluster);
    if old.target.is_none() && has_served && !target.is_empty() {
        new.target = Some(target);
    }

    let labels = changes(volume.labels(), &old.labels, extra.labels);
    let mut annotations = changes(volume.annotations(), &old.annotations, extra.annotations);
    if new != old {
        annotations.insert(names::MEMBER.to_owned(), Some(new.text()));
    }

    let metadata =
        json!({"resourceVersion": volume.resource_version(), "labels": labels, "annotations": annotations});
    (!labels.is_empty() || !annotations.is_empty()).then(|| json!({"metadata": metadata}))
}

/// Returns the entries to set, and `None` for each of the `managed` keys to remove.
fn changes(
    current: &BTreeMap<String, String>,
    managed: &[String],
    wanted: BTreeMap<String, String>,
) -> BTreeMap<String, Option<String>> {
    let mut changes: BTreeMap<_, _> = managed.iter().map(|key| (key.clone(), None)).collect();
    changes.extend(wanted.into_iter().map(|(key, value)| (key, Some(value))));
    changes.retain(|key, value| current.get(key) != value.as_ref());
    changes
}

/// Returns the fingerprint of the data that `spec.restore` asks for. It is empty for the cluster's own newest state, which
/// existing PVCs have too. PVCs store it, so it must not change between releases.
pub(crate) fn restore_target(cluster: &EtcdCluster) -> String {
    let Some(restore) = cluster.spec.restore.as_ref().filter(|restore| !restore.if_archive_has_data) else {
        return String::new();
    };
    if is_own_newest_state(cluster, restore) {
        return String::new();
    }

    let point =
        [json!(restore.line), json!(restore.to_revision), json!(restore.to_time), json!(restore.to_mark)];
    fingerprint(&[json!([restore.url, point]).to_string().as_bytes()])
}

/// Returns whether a PVC holds other data than a cluster that has not served yet is to be restored to.
pub(crate) fn has_other_target(cluster: &EtcdCluster, volume: &PersistentVolumeClaim) -> bool {
    let status = cluster.status.as_ref();
    let epoch = status.map_or(0, |status| status.epoch);
    // An EtcdRestore or a promotion clears the cluster ID for a while. Both lead to an epoch after the first.
    let has_served = status.is_some_and(|status| status.cluster_id.is_some()) || epoch > 1;
    let wanted = restore_target(cluster);
    if wanted.is_empty() || has_served {
        return false;
    }

    let Some(stored) = VolumeRecord::of(volume).filter(|stored| !stored.record.filling) else { return false };
    match stored.target {
        Some(target) => target != wanted,
        // An older operator created the PVC. If the cluster has an epoch, that operator has already accepted it.
        None => epoch == 0,
    }
}

pub(super) fn claim_spec(storage: &Storage) -> PersistentVolumeClaimSpec {
    let requests = [("storage".to_owned(), Quantity(storage.size.clone()))];
    PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
        storage_class_name: storage.class_name.clone(),
        resources: Some(VolumeResourceRequirements {
            requests: Some(requests.into()),
            ..VolumeResourceRequirements::default()
        }),
        ..PersistentVolumeClaimSpec::default()
    }
}

/// Converts a size such as `10Gi` to bytes. Returns 0 if the size is invalid.
pub fn bytes(size: &str) -> u64 {
    let digits = size.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit: u64 = match &size[digits.len()..] {
        "" => 1,
        "k" => 1_000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "T" => 1_000_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        "Ti" => 1 << 40,
        _ => 0,
    };
    digits.parse::<u64>().unwrap_or(0).saturating_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_compared_as_bytes() {
        assert!(bytes("1Gi") > bytes("1G") && bytes("1025Mi") > bytes("1Gi"));
        assert_eq!((bytes("1000"), bytes("x"), bytes("1Zi")), (1000, 0, 0));
    }

    #[test]
    fn the_stored_fingerprint_of_a_restore_target_does_not_change() {
        let spec = json!({"restore": {"url": "s3://b/p", "secret": "keys", "toMark": "m", "line": 2}});
        let cluster = EtcdCluster::new("demo", serde_json::from_value(spec).unwrap());

        assert_eq!(restore_target(&cluster), "5fd6030d41374ce4");
    }
}
