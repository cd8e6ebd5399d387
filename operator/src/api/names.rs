//! The names, labels and annotations of the objects that the operator creates.
//!
//! They must not change: the chart, dashboards and users' scripts rely on them.

/// Label: the cluster that an object belongs to.
pub const CLUSTER: &str = "retcd.io/cluster";
/// Pod label: `voter`, `learner`, or `job` for a pod that runs `etcdutl` or `etcdctl`.
pub const ROLE: &str = "retcd.io/role";
/// Pod label: the pod's name, by which a PodDisruptionBudget can exempt it. It is set before an eviction.
pub const POD_NAME: &str = "retcd.io/pod-name";
/// PVC annotation: a copy of the EtcdMember's spec, from which the operator can re-create the EtcdMember.
pub const MEMBER: &str = "retcd.io/member";
/// PVC annotation: the namespace in the peer URLs that the volume stores.
pub(crate) const NAMESPACE: &str = "retcd.io/namespace";
/// EtcdMember annotation: the settings with which this member last served.
pub(crate) const LAST_SETTINGS: &str = "retcd.io/last-settings";
/// Pod annotation: the settings that the pod was created from.
pub(crate) const SETTINGS: &str = "retcd.io/settings";
/// Pod annotation: the pod template that the API server rejected for this member, and its reason.
pub(crate) const REJECTED: &str = "retcd.io/rejected";
/// Pod annotation: when `kubectl etcd restart` last ran.
pub(crate) const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
/// Pod annotation: the fingerprint of the pod template.
pub const TEMPLATE: &str = "retcd.io/template";
/// Pod annotation: the fingerprint of the archive's Secret when the pod was created.
pub const CREDENTIALS: &str = "retcd.io/credentials";
/// Pod annotation: the pod's purpose, which is `first`, `member`, `alone`, `raise` or `restore`.
pub const RUN: &str = "retcd.io/run";
/// EtcdCluster annotation: each new value makes the operator rotate the CA that it generated.
pub const RENEW_CA: &str = "retcd.io/renew-ca";
/// The original name of [`RENEW_CA`]. A new value in either annotation rotates the CA.
pub const RENEW_AUTHORITY: &str = "retcd.io/renew-authority";
/// EtcdCluster annotation: the comma-separated names of members that must stay stopped and keep their volumes.
pub const FENCED: &str = "retcd.io/fenced";
/// Pod annotation: with the value `true`, the operator may stop this pod although that is not known to be safe.
pub const ALLOW_STOP: &str = "retcd.io/allow-stop";
/// EtcdMember annotation: the epoch at whose end this member was stopped last, normally as the leader.
pub const LAST_LEADER: &str = "retcd.io/last-leader";
/// EtcdRestore annotation: the UID of the EtcdCluster that it was written for.
pub const CLUSTER_UID: &str = "retcd.io/cluster-uid";
/// PodDisruptionBudget annotation: why it currently allows no ready voter to be evicted.
pub const BLOCKED_BY: &str = "retcd.io/blocked-by";
/// Label of the pod and the PVC of `kubectl etcd history` and `kubectl etcd undo`: the cluster that they are for.
pub const UNDO: &str = "retcd.io/undo";
/// Annotation of the operator's Lease: the default image of retcd members.
pub const DEFAULT_IMAGE: &str = "retcd.io/default-image";

pub const MANAGER: &str = "retcd-operator";

pub const CLIENT_PORT: i32 = 2379;
pub const PEER_PORT: i32 = 2380;
pub const METRICS_PORT: i32 = 2381;

/// Returns the name of the headless Service that gives members their DNS names.
pub fn peers(cluster: &str) -> String {
    format!("{cluster}-peers")
}

/// Returns the name of the Secret with the members' certificate.
pub fn member_secret(cluster: &str) -> String {
    format!("{cluster}-member")
}

/// Returns the name of the Secret with the client certificate.
pub fn client_secret(cluster: &str) -> String {
    format!("{cluster}-client")
}

/// Returns the name of the Secret with the generated CA.
pub fn ca_secret(cluster: &str) -> String {
    format!("{cluster}-authority")
}

/// Returns the name of the Secret with the generated password of root.
pub fn root_secret(cluster: &str) -> String {
    format!("{cluster}-root")
}

/// Returns the name of the pod and the PVC of `kubectl etcd history` and `kubectl etcd undo`.
pub fn undo(cluster: &str) -> String {
    format!("{cluster}-undo")
}

pub fn member(cluster: &str, number: u32) -> String {
    format!("{cluster}-{number}")
}

/// Returns the number at the end of a member's name, or `None` if the name does not belong to this cluster.
pub fn number(cluster: &str, member: &str) -> Option<u32> {
    member.strip_prefix(cluster)?.strip_prefix('-')?.parse().ok()
}

/// Returns the DNS name of a member.
pub fn host(cluster: &str, namespace: &str, member: &str) -> String {
    format!("{member}.{}.{namespace}.svc", peers(cluster))
}

pub fn peer_url(cluster: &str, namespace: &str, member: &str, encrypted: bool) -> String {
    let scheme = if encrypted { "https" } else { "http" };
    format!("{scheme}://{}:{PEER_PORT}", host(cluster, namespace, member))
}

/// Returns the label selector for all objects of a cluster.
pub fn selector(cluster: &str) -> String {
    format!("{CLUSTER}={cluster}")
}
