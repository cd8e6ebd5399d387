//! `EtcdRestore`: a one-time request to restart a cluster from other data.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::Restore;

/// Restores an EtcdCluster in place from an archive, or restarts it from the data of one member.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "retcd.io",
    version = "v1",
    kind = "EtcdRestore",
    plural = "etcdrestores",
    namespaced,
    doc = "Restores an EtcdCluster in place from an archive, or restarts it from the data of one member. Later writes are discarded. It runs once, even if its manifest is applied again.",
    status = "EtcdRestoreStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(
        name = "Complete",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Complete\")].status"
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Complete\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("self == oldSelf").message("spec is immutable: create another EtcdRestore"),
    validation = Rule::new("[has(self.member), has(self.toRevision), has(self.toTime), has(self.toMark)].filter(given, given).size() <= 1")
        .message("choose one of member, toRevision, toTime and toMark"),
    validation = Rule::new("!has(self.member) || !(has(self.url) || has(self.secret) || has(self.line))")
        .message("url, secret and line cannot be combined with member")
)]
#[serde(rename_all = "camelCase")]
pub struct EtcdRestoreSpec {
    /// The name of the EtcdCluster, in the same namespace. Its members keep serving until the restored data is ready.
    /// The PVCs of the old members are kept, so you can undo the restore with another EtcdRestore that names an old
    /// member in `member`.
    #[schemars(length(min = 1, max = 63))]
    pub cluster: String,
    /// Restarts the cluster from this member's data instead of an archive. Use it after a loss of quorum, or to undo a
    /// restore. Writes that only other members hold are discarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub member: Option<String>,
    /// The archive URL. Defaults to the cluster's backup.url.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000), regex(pattern = r"^(s3|gs|az)://[^/?@]+([/?].*)?$"))]
    pub url: Option<String>,
    /// A Secret with the object storage credentials, in the same format as the cluster's backup.secret. Defaults to
    /// that Secret. If the archive is encrypted, put the private age key in the Secret's key `identity`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret: Option<String>,
    /// Restores up to and including this revision. Without toRevision, toTime and toMark, the newest state is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub to_revision: Option<i64>,
    /// Restores the state as of this time, such as `2026-12-20T09:42:07Z`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub to_time: Option<String>,
    /// Restores to this named restore point, such as the name of an EtcdBackup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 100))]
    pub to_mark: Option<String>,
    /// The timeline to restore from, if the archive has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub line: Option<i64>,
}

impl EtcdRestore {
    /// Returns whether the restore is open: it has neither completed nor failed, and is not being deleted.
    pub fn is_open(&self) -> bool {
        let mut conditions = self.status.iter().flat_map(|status| &status.conditions);
        let is_finished =
            conditions.any(|condition| condition.status == "True" || condition.reason == "Failed");
        !is_finished && self.metadata.deletion_timestamp.is_none()
    }
}

impl EtcdRestoreSpec {
    /// Returns the archive and the recovery target.
    pub fn point(&self) -> Restore {
        Restore {
            url: self.url.clone(),
            secret: self.secret.clone(),
            to_revision: self.to_revision,
            to_time: self.to_time.clone(),
            to_mark: self.to_mark.clone(),
            line: self.line,
            if_archive_has_data: false,
        }
    }
}

/// A period in which the operator checked regularly and never found a quorum.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq)]
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct NoQuorumPeriod {
    /// The time of the first check that found no quorum.
    pub from: Time,
    /// The time of the latest check that found no quorum.
    pub until: Time,
}

#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct EtcdRestoreStatus {
    /// The period in which the operator has seen no quorum. If spec.member is set, the operator restarts the cluster
    /// from that member once this period has lasted one minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_majority: Option<NoQuorumPeriod>,
    /// When the restore has succeeded, the condition `Complete` is true with the reason `Done`. With the reason
    /// `Running`, `Waiting` or `NoArchive`, the restore continues automatically. `NoCluster` means that the EtcdCluster
    /// does not exist. `Failed` is final and also sets the condition `Stalled`. If the cluster is serving, a failed
    /// attempt is not retried.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
