//! `EtcdMember`: the operator's persistent record of one member. The operator writes each decision here before it acts
//! on it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{CustomResource, KubeSchema, ResourceExt as _};
use serde::{Deserialize, Serialize};

use super::names;

/// One member of an EtcdCluster, managed by the operator. Its pod and its PVC have the same name.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "retcd.io",
    version = "v1",
    kind = "EtcdMember",
    plural = "etcdmembers",
    namespaced,
    doc = "One member of an EtcdCluster, managed by the operator. Its pod and its PVC have the same name.",
    status = "EtcdMemberStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Role", type_ = "string", json_path = ".status.role"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.summary"),
    printcolumn(name = "Id", type_ = "string", json_path = ".status.memberId", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
// Unknown fields are preserved, so that a newer operator loses no state if the CRDs were not upgraded with it.
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct EtcdMemberSpec {
    /// The name of the EtcdCluster.
    pub cluster: String,
    /// The epoch that the member belongs to. See status.epoch of the EtcdCluster.
    pub epoch: i32,
    /// If the cluster was restarted from this member's data (`kubectl etcd promote`), the epoch that the data comes
    /// from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_epoch: Option<i32>,
    /// How the member got its data: `New`, `Join`, `Restore` or `Recover`.
    #[schemars(with = "String")]
    pub start: Start,
    /// Whether the operator has allowed the member to start. If true, its volume may hold data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub begun: bool,
    /// Whether the member has received data from the cluster. From then on it never starts with an empty volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// Whether the member has ever been a voting member. If such a member loses its data, the operator replaces it
    /// instead of restarting it with an empty volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub voted: bool,
    /// The etcd member ID in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    /// The UID of the member's PVC. Another PVC with the same name is not accepted in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The data directory on the volume; `data` if absent. Each restore or promotion uses a new directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The UID of the EtcdRestore that restarted the cluster from this member, or `birth` if the data was restored
    /// through spec.restore of the EtcdCluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
    /// Whether a restore is still writing to the volume. Until it completes, the member is not part of the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub filling: bool,
    /// Whether the member must start as a single-member cluster (`--force-new-cluster`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub alone: bool,
    /// Whether a promoted member's data must still be copied to a directory with a raised revision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub raising: bool,
    /// Why the member's last promotion could not raise the revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raise_failure: Option<String>,
    /// Whether the member is being removed. This is irreversible: the member leaves the member list, then its pod and
    /// PVC are deleted. In a cluster of fewer than three members, a former voter keeps its PVC as `LeftBehind`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
}

impl EtcdMember {
    /// Returns whether the member was stopped last when a restore or a promotion ended its epoch.
    pub(crate) fn is_last_leader(&self) -> bool {
        self.annotations().get(names::LAST_LEADER) == Some(&self.spec.epoch.to_string())
    }
}

/// How a member got its data.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The member bootstrapped the cluster.
    New,
    /// The member received its data from the other members.
    Join,
    /// The data was restored from an archive.
    Restore,
    /// An EtcdRestore promoted the member to a single-member cluster.
    Recover,
}

/// The observed state of a member.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct EtcdMemberStatus {
    /// `Serving`, `Joining`, `Starting`, `Waiting`, `Stopping`, `Down`, `DataLost`, `Restoring`, `Hibernated`,
    /// `Damaged`, `Quarantined`, `NotServing`, `Fenced` or `LeftBehind`.
    /// A `LeftBehind` member is no longer part of the cluster, but keeps its data until its PVC is
    /// deleted.
    #[serde(default)]
    pub summary: String,
    /// `leader`, `voter` or `learner`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The etcd member ID in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    /// The version that the member reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The member's newest revision. Reported only while there is no quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The member's Raft index. Reported only while there is no quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_index: Option<i64>,
    /// The time when the member became `LeftBehind`. Its volume holds the data as of that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_at: Option<Time>,
    /// The time since which the operator has not seen this voter serve. Absent while it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_serving_since: Option<Time>,
}
