//! `EtcdCluster`: the desired and the observed state of a cluster.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, CSIVolumeSource, ConfigMapVolumeSource, EmptyDirVolumeSource, EnvVar, LocalObjectReference,
    PodSecurityContext, ProjectedVolumeSource, ResourceRequirements, SecretVolumeSource, Toleration,
    TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::{Quota, names};

/// Flags that users may not set, because the operator sets them or they would take a member out of its cluster.
const RESERVED_FLAGS: &str = "['name','data-dir','wal-dir','config-file','listen-peer-urls','listen-client-urls',\
    'listen-client-http-urls','listen-metrics-urls','initial-advertise-peer-urls','advertise-client-urls','initial-cluster',\
    'initial-cluster-state','initial-cluster-token','force-new-cluster','join','discovery','discovery-srv','discovery-token',\
    'discovery-endpoints','cert-file','key-file','trusted-ca-file','client-cert-auth','client-cert-file','client-key-file',\
    'auto-tls','peer-cert-file','peer-key-file','peer-trusted-ca-file','peer-client-cert-auth','peer-client-cert-file',\
    'peer-client-key-file','peer-auto-tls',\
    'peer-skip-client-san-verification','experimental-peer-skip-client-san-verification','compat-version','backup-url','backup-retention','log-outputs',\
    'version']";

const VERSIONS: &str = r"^3\.([67](\.[0-9]{1,3})?|5(\.(1[1-9]|[2-9][0-9]|[1-9][0-9]{2}))?)$";
const SIZES: &str = r"^[1-9][0-9]*(Mi|Gi|Ti|M|G|T)?$";

/// A cluster of etcd members.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "retcd.io",
    version = "v1",
    kind = "EtcdCluster",
    plural = "etcdclusters",
    shortname = "etcd",
    shortname = "retcd",
    namespaced,
    doc = "A cluster of etcd members.",
    status = "EtcdClusterStatus",
    derive = "PartialEq",
    scale(
        spec_replicas_path = ".spec.size",
        status_replicas_path = ".status.members",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Size", type_ = "integer", json_path = ".spec.size"),
    printcolumn(name = "Ready", type_ = "integer", json_path = ".status.ready"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Available", type_ = "string", json_path = ".status.conditions[?(@.type==\"Available\")].status"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.summary"),
    printcolumn(name = "Backup", type_ = "string", json_path = ".status.conditions[?(@.type==\"BackedUp\")].reason"),
    printcolumn(name = "Leader", type_ = "string", json_path = ".status.leader", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$') && !self.metadata.name.endsWith('-peers')")
        .message("the name must begin with a letter, have at most 40 letters, digits and dashes, and not end with -peers"),
    validation = Rule::new("!has(self.spec.adopt) || self.spec.adopt.statefulSet != self.metadata.name")
        .message("the EtcdCluster and the StatefulSet that it adopts must have different names"),
    validation = Rule::new("!has(self.spec.tls) || !has(self.spec.tls.secret) || self.spec.tls.secret != self.metadata.name + '-member'")
        .message("the Secret NAME-member is reserved for the operator: choose another name for tls.secret"),
    validation = Rule::new("!has(self.spec.auth) || !has(self.spec.auth.rootSecret) || self.spec.auth.rootSecret != self.metadata.name + '-operator'")
        .message("the Secret NAME-operator is reserved for the operator: choose another name for auth.rootSecret"),
    validation = Rule::new("!has(self.spec.restore) || (has(self.spec.restore.ifArchiveHasData) && self.spec.restore.ifArchiveHasData) || (has(oldSelf.spec.restore) && self.spec.restore == oldSelf.spec.restore) || !has(self.status) || !has(self.status.clusterId)")
        .message("spec.restore applies only to a new cluster: to restore an existing cluster, create an EtcdRestore")
)]
#[x_kube(
    validation = Rule::new("has(self.tls) == has(oldSelf.tls)")
        .message("tls cannot be switched on or off later: to change it, restore a backup into a new cluster"),
    validation = Rule::new("!has(self.backup) || !has(self.program) || self.program != 'etcd'")
        .message("spec.program is etcd, but continuous backup needs program: retcd. Change spec.program, or remove spec.backup"),
    validation = Rule::new("!has(self.restore) || !has(self.program) || self.program != 'etcd'")
        .message("spec.program is etcd, but restore needs program: retcd. To switch to upstream etcd after the restore, \
            remove spec.restore"),
    validation = Rule::new("!has(self.quotas) || size(self.quotas) == 0 || !has(self.program) || self.program != 'etcd'")
        .message("spec.program is etcd, but only retcd enforces quotas. Change spec.program, or remove spec.quotas"),
    validation = Rule::new("!has(self.restore) || has(self.restore.url) || has(self.backup)")
        .message("restore needs a url: set restore.url or backup.url"),
    validation = Rule::new("!has(self.flags) || (has(self.tls) && has(self.tls.secret)) || ['peer-cert-allowed-cn','peer-cert-allowed-hostname','client-cert-allowed-hostname'].all(name, !(name in self.flags))")
        .message("the names in certificates are set by the operator: to restrict them in spec.flags, use tls.secret"),
    validation = Rule::new("!(has(self.restore) && has(self.adopt))")
        .message("restore and adopt are mutually exclusive"),
    validation = Rule::new("!has(self.adopt) || !has(self.tls) || has(self.tls.secret) || has(self.tls.issuer)")
        .message("to adopt members that use TLS, set tls.secret or tls.issuer so that the new certificates are signed by \
            the same CA as those of the existing members"),
    validation = Rule::new("!has(self.adopt) || (has(oldSelf.adopt) && self.adopt == oldSelf.adopt)")
        .message("adopt is for new clusters: it cannot be added or changed later")
)]
#[serde(rename_all = "camelCase")]
pub struct EtcdClusterSpec {
    /// The number of members. Three members tolerate one failure, and five tolerate two. A size of 0 stops all members
    /// and keeps their volumes.
    #[serde(default = "three")]
    #[schemars(range(min = 0, max = 9))]
    pub size: i32,
    /// The server that the members run: `retcd` or upstream `etcd`.
    #[serde(default)]
    pub program: Program,
    /// The etcd version, such as 3.7 or 3.7.1. Upgrades and downgrades pass through each minor version in between.
    /// retcd emulates this minor version and ignores the patch number. Upstream etcd 3.5 must be 3.5.11 or later.
    #[serde(default = "newest")]
    #[schemars(length(max = 20), regex(pattern = VERSIONS))]
    #[x_kube(validation = Rule::new(format!("self.matches(r'{VERSIONS}')"))
        .message("version must be 3.5, 3.6 or 3.7, optionally with a patch number (3.5.11 or later), and without a leading v"))]
    pub version: String,
    /// The member image. By default the operator chooses it from program and version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 500))]
    pub image: Option<String>,
    #[serde(default)]
    pub storage: Storage,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodSettings>,
    /// Additional labels and annotations for the Services. Changing them restarts no member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Services>,
    /// Enables TLS and client certificate checks for clients and between members. With `{}`, the operator generates a
    /// CA for this cluster. TLS cannot be enabled or disabled after creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Enables etcd authentication, and declares users and roles. Clients must then log in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<Auth>,
    /// Limits the keys and bytes under prefixes. A rule that you remove from this list is deleted, and `[]` deletes all
    /// rules that came from it. If the field is absent, no rule is changed. Rules for other prefixes, which were set with
    /// etcdctl, are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 100), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["prefix"]))]
    pub quotas: Option<Vec<Quota>>,
    /// Additional member flags by name, without the leading `--`: `quota-backend-bytes: "4294967296"`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    #[x_kube(validation = Rule::new(format!("{RESERVED_FLAGS}.all(name, !(name in self))"))
        .message("spec.flags contains a flag that is set by the operator: use the corresponding field of spec"),
        validation = Rule::new("self.all(name, name.matches('^[a-z][a-z0-9-]*$'))")
        .message("names of flags may contain only lowercase letters, digits and dashes"))]
    pub flags: BTreeMap<String, String>,
    /// Enables continuous backup to object storage, which allows point-in-time recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// Bootstraps a new cluster from a backup archive. It is ignored once the cluster has served. If PVCs of an earlier
    /// cluster with this name exist, the cluster resumes from them, unless this field names another archive or a recovery
    /// target that they were not restored to: it then reports `NameTaken`.
    /// To restore a running cluster, create an EtcdRestore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// Migrates a running etcd StatefulSet into this cluster, one member at a time and without downtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopt: Option<Adopt>,
    /// If true, the operator updates the status but changes neither members nor pods.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

fn three() -> i32 {
    3
}

fn newest() -> String {
    "3.7".to_owned()
}

/// The server that members run.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[serde(rename_all = "lowercase")]
pub enum Program {
    #[default]
    Retcd,
    Etcd,
}

/// The volume of each member. PVCs are kept when the cluster is deleted, and a new cluster with the same name resumes
/// from them.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    /// The size of each PVC. Raising it expands existing PVCs if their storage class allows that. Lowering it
    /// corrects an unfinished expansion and applies to new PVCs, but shrinks no volume. Three times the quota plus
    /// 3Gi leaves space for a repair. Twice the quota is the minimum.
    #[serde(default = "eight")]
    #[schemars(length(max = 20), regex(pattern = SIZES))]
    #[x_kube(validation = Rule::new(format!("self.matches('{SIZES}')"))
        .message("size must be a whole number with the unit Mi, Gi, Ti, M, G or T: write 1536Mi for 1.5Gi"))]
    pub size: String,
    /// The storage class of new PVCs. If absent, the default storage class is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub class_name: Option<String>,
    /// Additional labels for new and existing PVCs. The operator's own labels take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations for new and existing PVCs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

fn eight() -> String {
    "8Gi".to_owned()
}

impl Default for Storage {
    fn default() -> Self {
        Self { size: eight(), class_name: None, labels: BTreeMap::new(), annotations: BTreeMap::new() }
    }
}

#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, Default, PartialEq)]
pub struct Services {
    /// The Service NAME, which clients connect to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ExtraMetadata>,
    /// The headless Service NAME-peers, which gives members their DNS names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<ExtraMetadata>,
}

#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, Default, PartialEq)]
pub struct ExtraMetadata {
    /// Additional labels. The operator's own labels take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// Settings for the members' pods. The fields have the same names as in a pod.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[x_kube(validation = Rule::new(
    "!has(self.volumeMounts) || self.volumeMounts.all(mount, has(self.volumes) && self.volumes.exists(volume, volume.name == mount.name))"
).message("each of volumeMounts must name one of volumes"))]
#[serde(rename_all = "camelCase")]
pub struct PodSettings {
    /// Additional pod labels. The operator's own labels take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Additional pod annotations. Changing one causes a rolling restart.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The container's requests and limits. If absent, 100m of CPU and 256Mi of memory are requested, without limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// The affinity rules of the pods. By default, members prefer different nodes and zones. That default does not
    /// apply if you set podAntiAffinity or topologySpreadConstraints, or set this field to `{}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// Topology spread constraints. They replace the default anti-affinity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Labels that a node must have to run a member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// The taints that the pods tolerate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// The PriorityClass of the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    /// The ServiceAccount of the pods, for example for IRSA or Workload Identity. If absent, no ServiceAccount token is
    /// mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_name: Option<String>,
    /// Secrets for pulling the member image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// The pod security context. Unset fields satisfy the `restricted` Pod Security Standard: user and group 65532, and
    /// the runtime's default seccomp profile. With `{}`, the image or the platform chooses the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<PodSecurityContext>,
    /// Additional environment variables for members, restores and verifications. A pod starts even if a referenced
    /// Secret or ConfigMap is missing, unless the reference sets `optional: false`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(variable, !variable.name.startsWith('ETCD_'))")
        .message("ETCD_ variables would override or conflict with the operator's flags: use spec.flags"))]
    pub env: Vec<EnvVar>,
    /// Additional volumes. A pod starts even if the Secret or ConfigMap of a volume is missing, unless the volume sets
    /// `optional: false`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub volumes: Vec<PodVolume>,
    /// Where the additional volumes are mounted in members, restores and verifications.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["mountPath"]))]
    pub volume_mounts: Vec<PodVolumeMount>,
}

/// A volume, written as in a pod.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[x_kube(validation = Rule::new(
    "[has(self.secret), has(self.configMap), has(self.projected), has(self.emptyDir), has(self.csi)].filter(given, given).size() == 1"
).message("choose one of secret, configMap, projected, emptyDir and csi"))]
#[serde(rename_all = "camelCase")]
pub struct PodVolume {
    /// The name of the volume. `data`, `tls`, `archive` and `identity` are reserved.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("!(self in ['data', 'tls', 'archive', 'identity'])")
        .message("the volume names data, tls, archive and identity are reserved"))]
    pub name: String,
    /// A Secret to mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<SecretVolumeSource>,
    /// A ConfigMap to mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map: Option<ConfigMapVolumeSource>,
    /// A projected volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projected: Option<ProjectedVolumeSource>,
    /// A temporary directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_dir: Option<EmptyDirVolumeSource>,
    /// An ephemeral CSI volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csi: Option<CSIVolumeSource>,
}

/// A volume mount, written as in a container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PodVolumeMount {
    /// The name of an entry in volumes.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The absolute path at which to mount the volume. It must not hide a directory that the operator mounts.
    #[schemars(length(min = 2, max = 200))]
    #[x_kube(
        validation = Rule::new("self.matches('^(/[.]?[^/.][^/]*)+/?$')")
            .message("mountPath must be an absolute path without empty, . or .. components"),
        validation = Rule::new("!self.matches('^/(var/lib/etcd|etc/etcd/(tls|archive|identity)|scratch)(/|$)')")
            .message("this mountPath would hide the member's data or the operator's files: choose another directory")
    )]
    pub mount_path: String,
    /// The path within the volume to mount. Defaults to its root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sub_path: Option<String>,
    /// Whether the mount is read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
}

/// The source of certificates: a Secret, cert-manager or, with neither, a CA that the operator generates. A generated
/// CA is rotated before it expires, and whenever the annotation `retcd.io/renew-ca` (or `retcd.io/renew-authority`) of
/// the EtcdCluster gets a new value.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[x_kube(validation = Rule::new("!(has(self.secret) && has(self.issuer))").message("choose one of secret and issuer"),
    validation = Rule::new("!has(self.secret) || !has(self.extraNames) || size(self.extraNames) == 0")
        .message("extraNames cannot be added to the certificate in tls.secret: issue it with those names"))]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    /// A Secret with `tls.crt`, `tls.key` and `ca.crt`. The certificate must allow server and client authentication,
    /// and be valid for `*.NAME-peers.NAMESPACE.svc`, `*.NAME-peers.NAMESPACE.svc.cluster.local` and the DNS names of
    /// the Service NAME.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret: Option<String>,
    /// The cert-manager issuer that signs the member and client certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<Issuer>,
    /// Additional DNS names and IP addresses for the members' certificate, such as those of a load balancer. Changing them
    /// reissues the certificate, and restarts no member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 50), inner(length(max = 253), regex(pattern = r"^(\*\.)?[-a-zA-Z0-9.:]+$")))]
    pub extra_names: Vec<String>,
}

/// A reference to a cert-manager issuer.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Issuer {
    /// The name of the issuer.
    pub name: String,
    /// Issuer or ClusterIssuer.
    #[serde(default)]
    pub kind: IssuerKind,
}

#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IssuerKind {
    #[default]
    Issuer,
    ClusterIssuer,
}

/// Users and roles. If you remove a user or role from these lists, the operator deletes it from etcd. Users and roles
/// created in other ways are not deleted.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[x_kube(validation = Rule::new(
    "!has(self.users) || self.users.all(user, !has(user.roles) || user.roles.all(role, role == 'root' || (has(self.roles) && self.roles.exists(known, known.name == role))))"
).message("a user has a role that is not in roles"))]
#[serde(rename_all = "camelCase")]
pub struct Auth {
    /// A Secret whose key `password` holds the password of root. If absent, the operator generates the Secret
    /// NAME-root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub root_secret: Option<String>,
    /// The users besides root, each with a password from a Secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 50), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub users: Vec<User>,
    /// The roles that users can have, each with its permissions on keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 50), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub roles: Vec<Role>,
}

#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// The user name.
    #[schemars(length(min = 1, max = 100))]
    #[x_kube(validation = Rule::new("self != 'root'").message("the user root is created automatically: set its password with rootSecret"))]
    pub name: String,
    /// A Secret whose key `password` holds the user's password.
    #[schemars(length(min = 1, max = 253))]
    pub password_secret: String,
    /// The user's roles: `root`, or names from auth.roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20), inner(length(max = 100)))]
    pub roles: Vec<String>,
}

#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Role {
    /// The role name.
    #[schemars(length(min = 1, max = 100))]
    #[x_kube(validation = Rule::new("self != 'root'").message("the role root is built in: choose another name"))]
    pub name: String,
    /// The keys that the role may access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 50))]
    pub permissions: Vec<Permission>,
}

/// Access to a key, a range or a prefix.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[x_kube(
    validation = Rule::new("has(self.key) != has(self.prefix)").message("choose one of key and prefix"),
    validation = Rule::new("!has(self.rangeEnd) || has(self.key)").message("rangeEnd requires key")
)]
#[serde(rename_all = "camelCase")]
pub struct Permission {
    /// The permitted operations.
    pub access: Access,
    /// A single key or, with rangeEnd, the first key of a range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub key: Option<String>,
    /// The exclusive end of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub range_end: Option<String>,
    /// A key prefix. The empty string matches all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1000))]
    pub prefix: Option<String>,
}

#[derive(
    Serialize, Deserialize, schemars::JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord,
)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

/// The archive that members upload every change to.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The archive URL: `s3://bucket/path`, `gs://bucket/path` or `az://container/path`. Add `?endpoint=https://…` for
    /// a self-hosted S3 server. Each cluster needs its own path.
    #[schemars(length(min = 1, max = 1000), regex(pattern = r"^(s3|gs|az)://[^/?@]+([/?].*)?$"))]
    pub url: String,
    /// A Secret with the object storage credentials. Its keys are named like the environment variables:
    /// `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`; `AZURE_STORAGE_ACCOUNT` and `AZURE_STORAGE_KEY`; or
    /// `GOOGLE_APPLICATION_CREDENTIALS`, which holds the contents of the credentials file instead of its path. The key
    /// `ca.crt` holds the CA bundle of an object store with a private CA. Changing the Secret causes a rolling restart.
    /// A cluster of one or two members is unavailable during a restart, so it is restarted only if its backup is
    /// failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret: Option<String>,
    /// How far back point-in-time recovery reaches, in hours, days or weeks, such as `30d`. Sets the members'
    /// `--backup-retention`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(0|[0-9]{1,6}[hdw])$"))]
    pub retention: Option<String>,
}

/// A recovery target in an archive; by default the newest state. The restore raises the cluster's revision above every
/// revision that clients have seen, so that they re-list instead of trusting stale caches.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[x_kube(validation = Rule::new("[has(self.toRevision), has(self.toTime), has(self.toMark)].filter(given, given).size() <= 1")
    .message("choose one of toRevision, toTime and toMark"),
    validation = Rule::new("!has(self.ifArchiveHasData) || !self.ifArchiveHasData || !(has(self.toRevision) || has(self.toTime) || has(self.toMark) || has(self.line))")
    .message("ifArchiveHasData restores the newest state: remove toRevision, toTime, toMark and line"))]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// The archive URL. Defaults to backup.url.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000), regex(pattern = r"^(s3|gs|az)://[^/?@]+([/?].*)?$"))]
    pub url: Option<String>,
    /// A Secret with the object storage credentials, in the same format as backup.secret. Defaults to backup.secret. If
    /// the archive is encrypted, put the private age key in the Secret's key `identity`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret: Option<String>,
    /// Restores up to and including this revision.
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
    /// If true, the operator restores the newest state if the archive holds backup data, and starts an empty cluster if
    /// it holds none. If the archive cannot be read, the operator waits instead of starting an empty cluster. This
    /// setting can stay in Git, and can be added to a running cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_archive_has_data: bool,
}

/// An existing cluster to adopt.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Adopt {
    /// The StatefulSet that runs the existing members. It is scaled down as new members replace them. Its PVCs are
    /// kept.
    #[schemars(length(min = 1, max = 253))]
    pub stateful_set: String,
}

/// The observed state of a cluster.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
// Unknown fields are preserved, so that a newer operator loses no state if the CRDs were not upgraded with it.
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct EtcdClusterStatus {
    /// The generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The reason of the most important condition.
    #[serde(default)]
    pub summary: String,
    /// The number of members.
    #[serde(default)]
    pub members: i32,
    /// The number of members that are serving.
    #[serde(default)]
    pub ready: i32,
    /// The label selector for the pods of voting members.
    #[serde(default)]
    pub selector: String,
    /// The name of the Raft leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The lowest version that a member reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The etcd cluster ID in hexadecimal. It is set when the cluster first serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Increases whenever the cluster restarts from other data, after a restore or a promotion. Only members whose
    /// spec.epoch has this value run.
    #[serde(default)]
    pub epoch: i32,
    /// The highest revision that the operator has seen, rounded up to a million. A restore or a promotion continues
    /// above it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision_ceiling: Option<i64>,
    /// The earliest time that a restore can reach on the archive's current timeline, as the members last reported it. Absent
    /// until there is a full backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_restorable_time: Option<Time>,
    /// The last epoch in which authentication was seen enabled without spec.auth. It is removed when a user disables
    /// authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manual_auth_epoch: Option<i32>,
    /// The program, version and image that members run or are being updated to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// The last settings with which a member served, as JSON. A voter with no record of its own restarts with these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_settings: Option<String>,
    /// The member that was last chosen to get the settings in the spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_move: Option<Move>,
    /// The operator installation that manages this cluster, identified by the namespace and name of its Lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// The EtcdRestores that were created for this cluster. One that is created again is not run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<KnownRestore>,
    /// Whether the cluster began with the data of existing PVCs or of an archive. An EtcdRestore that discards writes
    /// then needs this cluster's UID in its annotation `retcd.io/cluster-uid`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherited_data: bool,
    /// Whether spec.auth is still to be applied after a restore or a promotion. The client Service selects no member
    /// until then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_accounts: bool,
    /// Whether the adoption of the StatefulSet is complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopted: bool,
    /// The users and roles that the operator last applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accounts: Option<Accounts>,
    /// The prefixes whose quota rules the operator manages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<String>,
    /// The conditions of the cluster, each with a reason and a message that names the next step.
    /// `Available` is true if a quorum is serving. If it is false, the reason is `Starting`, `Restoring`, `Recovering`,
    /// `Hibernated`, `NotServing` (a quorum runs, but refuses requests), `NoQuorum` (the quorum may return),
    /// `QuorumLost` (too many members lost their data) or `DataLost`.
    /// `Progressing` is true with the reason `Starting`, `Growing`, `Shrinking`, `Replacing`, `Rolling`, `Upgrading`,
    /// `Restoring`, `Recovering`, `Adopting`, `Expanding`, `Waiting` or `Blocked`, and false with `Settled`, `Paused` or `Hibernated`.
    /// `Degraded` is true if a member, a volume or a Secret has a problem, with a reason such as `ImageMissing`,
    /// `Unschedulable`, `OutOfMemory`, `DiskFull`, `VolumeLost`, `Crashing`, `NodeLost`, `QuotaExceeded`,
    /// `NotServing`, `Quarantined`, `Fenced`, `AdoptionRefused`, `MembersUnreachable`, `HealthCheckFailed`, `Unreadable`,
    /// `SecretMissing`, `CertificateExpired`, `UpgradeBlocked`, `RestoreFailed` or `RestoreRetrying`. If it is false,
    /// the reason is `Healthy`.
    /// `BackedUp` is present if spec.backup is set. It is true with the reason `Continuous` if the archive has a full
    /// backup and receives every change. If it is false, the reason is `Starting`, `Failing`, `SecretMissing`,
    /// `SecretInvalid` or `Unknown`.
    /// `QuotasEnforced` is present if spec.quotas is set. It is true with the reason `Enforced`. If it is false, the
    /// reason is `Pending`, `QuotaRuleFailed`, `QuotaRuleConflict` or `QuotaRulesIgnored`.
    /// `Ready` is true if at least spec.size members are serving.
    /// Present only while true: `Reconciling` (a change is in progress), `Stalled` (the change needs user action),
    /// `SharedNode` (the failure of one node would cost the quorum), and `SmallVolume` (storage.size is below twice the
    /// quota).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// The server that members run (retcd or upstream etcd), its etcd version, and its container image.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct Release {
    /// `retcd` or `etcd`.
    #[schemars(with = "String")]
    pub program: Program,
    /// The version of upstream etcd, or the etcd version that retcd emulates.
    pub version: String,
    /// The member image.
    pub image: String,
}

/// The change of one member to the settings in the spec.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq, Eq)]
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct Move {
    /// The name of the member.
    pub member: String,
    /// Whether its pod is still to be replaced. Other members' new pods get the settings with which they last served.
    pub pending: bool,
    /// Whether the member is trying new settings. Until it has been ready for 60 seconds, other voters keep theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<bool>,
}

/// The member settings that can change during the life of a cluster.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Settings {
    pub release: Release,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodSettings>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub flags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
}

impl Settings {
    pub fn of(spec: &EtcdClusterSpec, release: Release) -> Self {
        let EtcdClusterSpec { pod, flags, backup, .. } = spec.clone();
        Self { release, pod, flags, backup }
    }

    /// Returns the last settings with which a member served.
    pub fn noted(cluster: &EtcdCluster) -> Option<Self> {
        serde_json::from_str(cluster.status.as_ref()?.last_settings.as_ref()?).ok()
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns whether the settings differ at most in the annotation that `kubectl etcd restart` sets.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let was_restarted = |settings: &Self| {
            settings.pod.as_ref().is_some_and(|pod| pod.annotations.contains_key(names::RESTARTED_AT))
        };
        if !was_restarted(self) && !was_restarted(other) {
            return self == other;
        }

        let without_restart = |settings: &Self| {
            let mut settings = settings.clone();
            settings.pod.get_or_insert_default().annotations.remove(names::RESTARTED_AT);
            settings
        };
        without_restart(self) == without_restart(other)
    }

    /// Returns a copy of `cluster` whose spec has these settings.
    pub fn applied(&self, cluster: &EtcdCluster) -> EtcdCluster {
        let mut cluster = cluster.clone();
        let Self { pod, flags, backup, .. } = self.clone();
        (cluster.spec.pod, cluster.spec.flags, cluster.spec.backup) = (pod, flags, backup);
        cluster
    }
}

/// An EtcdRestore that the operator has seen.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, PartialEq, Eq)]
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct KnownRestore {
    /// The name of the EtcdRestore, or its generateName.
    pub name: String,
    /// The UID of the EtcdRestore.
    pub uid: String,
    /// A fingerprint of its spec. Absent in the entry of a completed restore, whose name cannot be used with any spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
}

/// The users and roles that the operator created.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct Accounts {
    /// A fingerprint of the spec.auth that was applied, and of the cluster's epoch and ID.
    pub from: String,
    /// The Secret that holds the password of root.
    pub root_secret: String,
    /// Maps each user to the resource version of its password Secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, String>,
    /// The names of the roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// The users that came from spec.auth before the operator marked such users with the role `retcd.io/managed`. A restore
    /// of data from that time does not bring them back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmarked_users: Option<Vec<String>>,
    /// The users that are not in spec.auth, and may have been removed from it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed_users: Vec<String>,
    /// The roles that came from spec.auth before the operator marked each such role with an empty role
    /// `retcd.io/managed/NAME`. A restore of data from that time does not bring them back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmarked_roles: Option<Vec<String>>,
    /// The roles that are not in spec.auth, and may have been removed from it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed_roles: Vec<String>,
}
